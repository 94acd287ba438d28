"""Rules for break-glass access, which is committed before use, expires automatically and is
reviewed by another organization (invariant 5 of docs/internals/ledger.md).

Auditors who review their own colleagues tend to approve. The patient's hospital reviews instead,
because it wrote the summary and not every consortium has a regulator. An overdue review blocks no
emergency, or one idle hospital could disable emergency access for the others. Daily limits bound
misuse. A surge raises an alert but withholds no key, because a mass casualty event looks the same.
"""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.genesis import Parameters
from chain.types import DAY_MS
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
from ledger.records.scopes import check_open, end_epochs, keep_note_with_rest
from ledger.request import Request, was_blocked_since
from ledger.schema.care import (
    EMERGENCY,
    EMERGENCY_COUNT,
    EMERGENCY_LATEST,
    EMERGENCY_REVIEW,
    EMERGENCY_SURGE_MS,
    EMERGENCY_UNREVIEWED,
    CaseEntry,
    EmergencyClose,
    EmergencyCountEntry,
    EmergencyEntry,
    EmergencyOpen,
    EmergencyReview,
)
from ledger.schema.identity import PRINCIPAL

SCANNED_MAX: Final = 200
"""The maximum number of entries read to measure a surge, or to find blocked clinicians."""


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
    _check_none_open(request, patient, now_ms)
    # While block time stands still, the day does not end.
    if not request.block.stands_still:
        _check_limits(request)
    for opener in (request.sender, request.author):
        count = _count_today(request, opener)
        _write_count(request, opener, replace(count, opened=count.opened + 1, opened_ms=now_ms))
    entry = EmergencyEntry(
        request.member,
        reviewer_of(request.state, home, request.member),
        _count_recent(request) + 1,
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
    keep_note_with_rest(request, patient, action.note)


def review_transfer(
    request: Request, case: bytes, consent: bytes, receiver: str, reason: bytes
) -> None:
    """Lists a transfer as an emergency that has ended, so that `receiver` must review it, and so
    that it counts toward a surge."""
    now_ms = request.block.timestamp_ms
    entry = EmergencyEntry(
        organization=request.member,
        reviewer=receiver,
        recent=_count_recent(request) + 1,
        opened_by=request.sender,
        opened_ms=now_ms,
        ends_ms=now_ms,
        review_by_ms=now_ms + request.parameters.emergency_review_ms,
        categories=(),
        note=reason,
        closed_by=request.sender,
        outcome=None,
        reviewed_by=None,
        reviewed_ms=None,
        review=None,
        transfer=consent,
    )
    _write(request, case, entry)
    _index_unreviewed(request, case, entry, CaseEntry(case))
    list_case(request, "transfer", case, request.member, receiver)


def _index_unreviewed(
    request: Request, emergency: bytes, entry: EmergencyEntry, case: CaseEntry | None
) -> None:
    """Stores the index entry `case` for an emergency in the indexes of pending reviews, or removes
    the emergency from them if `case` is None."""
    state, opener = request.state, organization_owner(entry.organization)
    reviewer = reviewer_owner(entry.reviewer)
    EMERGENCY_REVIEW.put(state, reviewer, entry.review_by_ms, emergency, entry=case)
    EMERGENCY_UNREVIEWED.put(state, opener, entry.opened_ms, emergency, entry=case)


def clinician_share(parameters: Parameters) -> int:
    """Returns the number of emergencies that one clinician may open in a UTC day."""
    return max(10, parameters.emergencies_max // 10)


def _check_limits(request: Request) -> None:
    """Rejects the action if the sender or their organization has reached the day's limit. Reviews
    play no part, because care must not depend on another organization's paperwork."""
    if _count_today(request, request.sender).opened >= clinician_share(request.parameters):
        raise Rejected("emergency.share_used", "emergency")
    limit = request.parameters.emergencies_max
    excess = _count_today(request, request.author).opened - limit
    # Blocking at most doubles the limit, or an administrator could enroll and block indefinitely.
    if excess >= 0 and excess >= min(limit, _count_blocked(request)):
        raise Rejected("emergency.too_many", "emergency")


def _today(request: Request) -> int:
    return request.block.timestamp_ms // DAY_MS


def _count_today(request: Request, opener: bytes) -> EmergencyCountEntry:
    count = EMERGENCY_COUNT.get(request.state, request.author, _today(request), opener)
    return count or EmergencyCountEntry(0, 0, 0)


def _write_count(request: Request, opener: bytes, count: EmergencyCountEntry) -> None:
    EMERGENCY_COUNT.put(request.state, request.author, _today(request), opener, entry=count)


def _count_blocked(request: Request) -> int:
    """Counts today's emergencies of the clinicians who were blocked after their last one."""
    prefix = EMERGENCY_COUNT.key(request.author, _today(request), request.author)[:-OWNER_BYTES]
    blocked = 0
    for key, count in islice(request.state.scan(prefix, EMERGENCY_COUNT), SCANNED_MAX):
        clinician = PRINCIPAL.get(request.state, key.removeprefix(prefix))
        if clinician is not None and was_blocked_since(request.state, clinician, count.opened_ms):
            blocked += count.opened
    return blocked


def _count_recent(request: Request) -> int:
    """Counts the organization's unreviewed emergencies of the last `EMERGENCY_SURGE_MS`."""
    since_ms = max(0, request.block.timestamp_ms - EMERGENCY_SURGE_MS + 1)
    prefix = EMERGENCY_UNREVIEWED.prefix + request.author
    after = prefix + since_ms.to_bytes(TIME_BYTES, "big")
    listed = request.state.scan(prefix, EMERGENCY_UNREVIEWED, after)
    return sum(1 for _ in islice(listed, SCANNED_MAX))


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
    if entry.opened_by != request.sender and not request.block.stands_still:
        # Limit this, because a colleague who must reopen an emergency uses up their own share.
        count = _count_today(request, request.sender)
        if 2 * count.closed >= clinician_share(request.parameters):
            raise Rejected("emergency.closed_too_many", "emergency")
        _write_count(request, request.sender, replace(count, closed=count.closed + 1))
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
    keep_note_with_rest(request, owner_of(action.emergency), action.note)
    if entry.closed_by is None:
        end_epochs(request, owner_of(action.emergency), entry.categories)


def _read(request: Request, emergency: bytes) -> EmergencyEntry:
    entry = EMERGENCY.get(request.state, emergency)
    if entry is None:
        raise Rejected("emergency.unknown", "emergency")
    return entry


def _write(request: Request, emergency: bytes, entry: EmergencyEntry) -> None:
    EMERGENCY.put(request.state, emergency, entry=entry)
