"""Rules for break-glass access, which is committed before use, expires automatically and is
reviewed by another organization (invariant 5 of docs/ledger.md)."""

from itertools import islice

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.cases import list_case
from ledger.authority import (
    may_review,
    reviewer_of,
    reviewer_owner,
    treats_patients,
)
from ledger.identity.proxies import check_registered
from ledger.ids import (
    OWNER_BYTES,
    TIME_BYTES,
    emergency_summary,
    organization_owner,
    owner_of,
)
from ledger.notes import keep_note
from ledger.records.scopes import check_open, end_epochs
from ledger.request import Request, was_blocked_since
from ledger.schema.care import (
    CLINICIAN_EMERGENCIES_MAX,
    EMERGENCIES_MAX,
    EMERGENCY,
    EMERGENCY_LATEST,
    EMERGENCY_REVIEW,
    EMERGENCY_SURGE_MS,
    EMERGENCY_UNREVIEWED,
    CaseEntry,
    EmergencyClose,
    EmergencyEntry,
    EmergencyOpen,
    EmergencyReview,
)
from ledger.schema.identity import PRINCIPAL
from ledger.state import EntryScanner


def open_emergency(request: Request, action: EmergencyOpen) -> None:
    """Starts break-glass access, which lasts as long as the parameter `emergency_ms` specifies."""
    if request.action_index > 0:
        # This limits a transaction to one emergency, and so to one patient.
        raise Rejected("emergency.not_first", "emergency")
    if not treats_patients(request.state, request.member):
        raise Rejected("emergency.not_treating", "emergency")
    patient = owner_of(action.emergency)
    home = check_registered(request.state, patient, "emergency").organization
    summary = emergency_summary(patient)
    rules, now_ms = request.parameters, request.block.timestamp_ms
    if not set(action.categories) <= {summary} and not rules.emergency_beyond_summary:
        raise Rejected("emergency.beyond_summary", "categories")
    categories = action.categories or (summary,)
    check_open(request.state, patient, "categories")
    if EMERGENCY.get(request.state, action.emergency) is not None:
        raise Rejected("emergency.exists", "emergency")
    # A jump in time makes reviews overdue at once, and afterward no emergency expires.
    is_limited = not request.block.stands_still
    if is_limited and overdue_review(request.state, request.author, now_ms) is not None:
        raise Rejected("emergency.review_overdue", "emergency")
    _check_none_open(request, patient, now_ms)
    if is_limited:
        _check_limits(request)
    entry = EmergencyEntry(
        request.member,
        reviewer_of(request.state, home, request.member),
        len(_unreviewed(request, max(0, now_ms - EMERGENCY_SURGE_MS + 1))) + 1,
        request.sender,
        now_ms,
        now_ms + rules.emergency_ms,
        now_ms + rules.emergency_ms + rules.emergency_review_ms,
        categories,
        action.note,
        None,
        None,
        None,
        None,
        None,
    )
    _write(request, action.emergency, entry)
    named = CaseEntry(action.emergency)
    EMERGENCY_LATEST.put(request.state, patient, request.author, entry=named)
    _index_unreviewed(request, action.emergency, entry, named)
    list_case(request, "emergency", action.emergency, home, request.member)
    keep_note(request, patient, action.note)


def _index_unreviewed(
    request: Request, emergency: bytes, entry: EmergencyEntry, case: CaseEntry | None
) -> None:
    """Stores the index entry `case` for an emergency in the indexes of pending reviews, or removes
    the emergency from them if `case` is None."""
    state, opener = request.state, organization_owner(entry.organization)
    reviewer = reviewer_owner(entry.reviewer)
    EMERGENCY_REVIEW.put(state, reviewer, entry.review_by_ms, emergency, entry=case)
    EMERGENCY_UNREVIEWED.put(state, opener, entry.opened_ms, emergency, entry=case)


def overdue_review(state: EntryScanner, organization: bytes, at_ms: int) -> bytes | None:
    """Returns the id of the emergency whose review by `organization` is most overdue, or None.

    An organization with an overdue review cannot open emergencies. No one else is affected.
    """
    # The first key has the earliest deadline.
    for key, named in state.scan(EMERGENCY_REVIEW.prefix + organization, EMERGENCY_REVIEW):
        start = len(EMERGENCY_REVIEW.prefix) + OWNER_BYTES
        overdue = int.from_bytes(key[start : start + TIME_BYTES], "big") < at_ms
        return named.case if overdue else None
    return None


def _check_limits(request: Request) -> None:
    """Rejects the action if the sender or their organization has too many unreviewed cases."""
    cases = _unreviewed(request)
    if sum(each.opened_by == request.sender for each in cases) >= CLINICIAN_EMERGENCIES_MAX:
        raise Rejected("emergency.share_used", "emergency")
    counted = sum(not _was_opener_blocked(request, each) for each in cases)
    # Without the second limit, an administrator could enroll and block clinicians indefinitely.
    if counted >= request.parameters.emergencies_max or len(cases) == EMERGENCIES_MAX:
        raise Rejected("emergency.too_many", "emergency")


def _unreviewed(request: Request, since_ms: int = 0) -> list[EmergencyEntry]:
    """Returns the unreviewed emergencies that the sender's organization opened at `since_ms` or
    later, up to `EMERGENCIES_MAX` of them."""
    prefix = EMERGENCY_UNREVIEWED.prefix + request.author
    after = prefix + since_ms.to_bytes(TIME_BYTES, "big")
    listed = request.state.scan(prefix, EMERGENCY_UNREVIEWED, after)
    return [_read(request, named.case) for _, named in islice(listed, EMERGENCIES_MAX)]


def _was_opener_blocked(request: Request, case: EmergencyEntry) -> bool:
    """Returns True if the signing keys of the clinician who opened the emergency `case` have since
    been blocked, by an administrator or by a restore of their organization."""
    opener = PRINCIPAL.get(request.state, case.opened_by)
    assert opener is not None, "the clinician who opened an emergency is missing from the state"
    return was_blocked_since(request.state, opener, case.opened_ms)


def _check_none_open(request: Request, patient: bytes, now_ms: int) -> None:
    latest = EMERGENCY_LATEST.get(request.state, patient, request.author)
    if latest is not None and now_ms < _read(request, latest.case).ends_ms:
        raise Rejected("emergency.open_already", "emergency")


def close(request: Request, action: EmergencyClose) -> None:
    """Ends an emergency early. Keys granted during it cannot decrypt records written afterward."""
    entry = _read(request, action.emergency)
    if request.member != entry.organization:
        raise Rejected("emergency.not_opener", "emergency")
    now_ms = request.block.timestamp_ms
    if now_ms >= entry.ends_ms:
        raise Rejected("emergency.not_open", "emergency")
    if entry.opened_by != request.sender:
        # Limit this, because a colleague who must reopen an emergency uses up their own share.
        count = sum(it.closed_by == request.sender != it.opened_by for it in _unreviewed(request))
        if 2 * count >= CLINICIAN_EMERGENCIES_MAX:
            raise Rejected("emergency.closed_too_many", "emergency")
    closed = replace(entry, ends_ms=now_ms, closed_by=request.sender)
    _write(request, action.emergency, closed)
    end_epochs(request, owner_of(action.emergency), entry.categories)


def review(request: Request, action: EmergencyReview) -> None:
    """Records the review of an emergency that has ended."""
    entry = _read(request, action.emergency)
    if not may_review(request, entry.reviewer, entry.organization):
        raise Rejected("emergency.not_reviewer", "emergency")
    now_ms = request.block.timestamp_ms
    if now_ms < entry.ends_ms:
        raise Rejected("emergency.not_ended", "emergency")
    if entry.reviewed_by is not None:
        raise Rejected("emergency.reviewed_already", "emergency")
    reviewed = replace(
        entry,
        outcome=action.outcome,
        reviewed_by=request.sender,
        reviewed_ms=now_ms,
        review=action.note,
    )
    _write(request, action.emergency, reviewed)
    _index_unreviewed(request, action.emergency, entry, None)
    keep_note(request, owner_of(action.emergency), action.note)
    if entry.closed_by is None:
        end_epochs(request, owner_of(action.emergency), entry.categories)


def _read(request: Request, emergency: bytes) -> EmergencyEntry:
    entry = EMERGENCY.get(request.state, emergency)
    if entry is None:
        raise Rejected("emergency.unknown", "emergency")
    return entry


def _write(request: Request, emergency: bytes, entry: EmergencyEntry) -> None:
    EMERGENCY.put(request.state, emergency, entry=entry)
