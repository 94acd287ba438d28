"""Rules for requesting, logging and disputing accesses (invariant 4 of
docs/internals/ledger.md)."""

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final, Protocol

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access import desk, local_log
from ledger.access.cases import list_case
from ledger.access.consents import denials
from ledger.access.decision import (
    Actor,
    Target,
    applicable_consents,
    author_right,
    blocking_reason,
    deciding,
    is_patient,
    is_proxy,
    is_suspended,
    open_emergency,
    permits,
    reader_blocking_reason,
    target_of,
)
from ledger.authority import (
    PRIVACY_OFFICER_KINDS,
    may_review,
    reviewer_of,
    reviewer_owner,
    treats_patients,
)
from ledger.identity.links import counterpart, person_of
from ledger.identity.proxies import check_end, check_registered, require_governor
from ledger.ids import access_id, grantee_of, logged_ms, organization_owner, owner_of
from ledger.notes import keep_note
from ledger.records.scopes import check_not_erased, check_open, keep_note_with_rest
from ledger.request import Request, check_purpose
from ledger.schema.consent import (
    ACCESS,
    ACCESS_REQUEST,
    CONSENT,
    DISPUTE,
    DISPUTE_OPEN,
    LOCAL_LOG,
    READER,
    REQUEST_LATEST,
    STAFF_ACCESS,
    STAFF_ACCESSES,
    AccessDecide,
    AccessDispute,
    AccessedContent,
    AccessEntry,
    AccessLog,
    AccessRequest,
    AccessResolve,
    ConsentEntry,
    DisputedEntry,
    DisputeEntry,
    LatestRequestEntry,
    LocalLogEntry,
    ReaderEntry,
    ReaderIntroduce,
    RequestEntry,
    StaffAccessEntry,
    StaffAccessesEntry,
)
from ledger.schema.fields import BasisKind, Cited, Deferred, LoggedBasis, Purpose
from ledger.schema.identity import PRINCIPAL, PROXY_KINDS
from ledger.schema.record import CATEGORY
from ledger.state import EntryReader

STAFF_ACCESSES_MAX: Final = 1_000_000
"""How many of its staff's latest reads each organization can list."""
DEFERRABLE: Final[tuple[BasisKind, ...]] = ("author", "emergency")
"""The grounds for access that let an organization read while the network has no quorum, and log the
read later: it wrote the records, or it already has the keys for an emergency that it opened."""
REPEAT_MS: Final = 5 * 60_000
"""How long after an on-chain access the same reader's repeated reads may go to the local log."""


def request_access(request: Request, action: AccessRequest) -> None:
    """Records a request for a patient's consent."""
    patient = owner_of(action.request)
    for purpose in action.purposes or ("TREAT",):
        check_purpose(request.principal, purpose, "purposes")
    check_registered(request.state, patient, "request")
    check_open(request.state, patient, "categories")
    check_end(request.block.timestamp_ms, action.valid_until_ms, "valid_until_ms")
    if ACCESS_REQUEST.get(request.state, action.request) is not None:
        raise Rejected("access.exists", "request")
    check_may_ask(request.state, request.sender, request.member, action, request.block.timestamp_ms)
    until_ms = action.valid_until_ms
    if action.signed:
        until_ms = desk.check_request(request, action)
    for case, earlier in _open_requests(request, patient):
        if not action.signed:
            raise Rejected("access.request_open", "request")
        desk.end_request(request, case, replace(earlier, replaced=True), "deny")
    latest = LatestRequestEntry(action.request)
    REQUEST_LATEST.put(request.state, patient, request.author, entry=latest)
    entry = RequestEntry(
        request.member,
        request.sender,
        action.purposes,
        action.categories,
        until_ms,
        action.note,
        request.block.timestamp_ms,
        None,
        None,
        None,
        None,
        action.signed,
    )
    desk.write_request(request, action.request, entry)
    keep_note_with_rest(request, patient, action.note)


def check_may_ask(
    state: EntryReader, requester: bytes, member: str, action: AccessRequest, at_ms: int
) -> None:
    """Rejects an access request if the patient has denied `requester` or their organization,
    `member`. A member that treats patients can still ask for what a denial leaves out."""
    patient, treats = owner_of(action.request), treats_patients(state, member)
    grantees = (requester, organization_owner(member))
    for covering_id, grantee in product(person_of(state, patient).covering(patient), grantees):
        asked = {
            *action.categories,
            *(counterpart(state, category, patient, covering_id) for category in action.categories),
        }
        for denial in denials(state, covering_id, grantee, at_ms):
            is_covered = (
                denial.data_period is None
                and not set(action.purposes).isdisjoint(denial.covered_purposes)
                and not (denial.categories and asked.isdisjoint(denial.categories))
            )
            if is_covered or not treats:
                raise Rejected("access.sender_denied", "request")


def _open_requests(request: Request, patient: bytes) -> Iterator[tuple[bytes, RequestEntry]]:
    """Yields (id, entry) for the open requests of the sender's organization to this person."""
    for person_id in person_of(request.state, patient).ids:
        if latest := REQUEST_LATEST.get(request.state, person_id, request.author):
            entry = ACCESS_REQUEST.get(request.state, latest.request)
            assert entry is not None, "an indexed access request is missing from the state"
            if entry.effect is None and request.block.timestamp_ms < entry.open_until_ms:
                yield latest.request, entry


def decide_request(request: Request, action: AccessDecide) -> None:
    """Records a patient's decision on an access request. Approving must cite a matching consent."""
    entry = ACCESS_REQUEST.get(request.state, action.request)
    if entry is None:
        raise Rejected("access.unknown", "request")
    patient = owner_of(action.request)
    require_governor(request, patient, "consent", entry.categories, "request")
    if entry.effect is not None:
        raise Rejected("access.decided_already", "request")
    if (action.effect == "permit") != (action.consent is not None):
        raise Rejected("access.consent_mismatch", "consent")
    if action.consent is not None:
        _check_cited_consent(request, action.consent, patient, entry)
    desk.end_request(request, action.request, entry, action.effect, action.consent)


def _check_cited_consent(
    request: Request, consent: bytes, patient: bytes, entry: RequestEntry
) -> None:
    """Checks that the consent with which a patient approves an access request is active, and
    permits the requesting organization or one of its clinicians to read."""
    granted = CONSENT.get(request.state, consent)
    if granted is None:
        raise Rejected("consent.unknown", "consent")
    governors = person_of(request.state, patient).governors(patient, request.block.timestamp_ms)
    if owner_of(consent) not in governors or not _permits_now(request, granted):
        raise Rejected("access.consent_mismatch", "consent")
    if grantee_of(consent) == organization_owner(entry.organization):
        return
    clinician = PRINCIPAL.get(request.state, grantee_of(consent))
    if clinician is None or clinician.organization != entry.organization:
        raise Rejected("access.consent_mismatch", "consent")


def _permits_now(request: Request, entry: ConsentEntry) -> bool:
    return entry.effect == "permit" and entry.is_active(request.block.timestamp_ms)


class Claim(Protocol):
    """A reader's stated purpose and grounds for a read of patient records. Both the `access.log`
    action and the stored access log entry have these fields."""

    @property
    def purpose(self) -> Purpose:
        """The reader's purpose of use, such as treatment or research."""
        ...

    @property
    def basis(self) -> LoggedBasis:
        """The claimed grounds for the access: `author`, `patient`, `proxy`, `consent` or
        `emergency`."""
        ...

    @property
    def cited(self) -> Cited | None:
        """The id of the consent or emergency that the reader gives as grounds for the access, if
        any."""
        ...

    @property
    def user(self) -> bytes | None:
        """The id of the person for whom a service reads, if it names one."""
        ...


def log(request: Request, action: AccessLog) -> None:
    """Logs a read that is about to happen, if the grounds that the reader claims (the `basis`, such
    as a consent) permit it. A read from a node's local log has already happened, so it is flagged
    instead of rejected (ADR 0021)."""
    state, patient, now_ms = request.state, owner_of(action.access), request.block.timestamp_ms
    actor = _actor(request, action)
    found = _targets(state, action, patient)
    targets = [target for target in found if target is not None]
    flagged = False
    if action.basis == "lookup":
        _check_lookup(request, actor, patient)
    elif action.deferred is None:
        check_registered(state, patient, "access")
        if None in found:
            raise Rejected("record.unknown", f"records[{found.index(None)}]")
        for target in targets:
            _check_reader(request, actor, target, action.purpose)
            if not basis_permits(state, actor, target, action, now_ms):
                raise Rejected("access.basis_not_active", "basis")
    else:
        _follow_local_log(request, action, action.deferred)
        flagged = None in found or not _was_permitted(request, actor, targets, action)
        if flagged and reader_blocking_reason(state, actor, action.purpose) == "reader.unknown":
            # A gateway must not be able to blame a read on someone outside its organization.
            actor = Actor(request.sender, actor.organization)
    # A dict rather than a set, because the order of the contents is stored in the state.
    contents = dict.fromkeys(AccessedContent(target.category, target.author) for target in targets)
    entry = AccessEntry(
        actor.principal,
        actor.organization,
        request.sender,
        tuple(contents),
        action.records,
        action.purpose,
        action.basis,
        action.cited,
        action.deferred,
        flagged,
        action.user,
    )
    write_access(request, access_id(action.access, now_ms), entry, "access")


def write_access(request: Request, access: bytes, entry: AccessEntry, field: str) -> None:
    """Adds `entry` to the patient's access log, and to the list of the reader's organization."""
    key = ACCESS.key(access)
    if request.state.read(key, ACCESS) is not None:
        raise Rejected("access.exists", field)
    request.state.write(key, ACCESS, entry)
    if entry.organization is not None:
        owner = organization_owner(entry.organization)
        _list_for_staff(request, owner, StaffAccessEntry(access, entry.actor))


def _list_for_staff(request: Request, owner: bytes, entry: StaffAccessEntry) -> None:
    """Adds a read to the list of reads by the organization `owner`. If the list is full, drops the
    oldest read."""
    # Accesses are numbered so that the oldest can be found without a scan. A block can have many
    # accesses, and each scan would iterate over all of the block's changes.
    known = STAFF_ACCESSES.get(request.state, owner)
    number = 0 if known is None else known.count
    STAFF_ACCESS.put(request.state, owner, number, entry=entry)
    STAFF_ACCESSES.put(request.state, owner, entry=StaffAccessesEntry(number + 1))
    last = number - STAFF_ACCESSES_MAX
    if last >= 0:
        STAFF_ACCESS.put(request.state, owner, last, entry=None)


def _actor(request: Request, action: AccessLog) -> Actor:
    """Returns the reader in an access log action: the sender, or the staff member for whom the
    sending gateway signs."""
    kind = request.principal.kind
    if not request.principal.gateway and action.actor != request.sender:
        raise Rejected("access.not_reader", "actor")
    if not request.principal.gateway and action.user is not None:
        raise Rejected("access.not_reader", "user")
    if kind in PROXY_KINDS:
        return Actor(action.actor, None)
    return Actor(action.actor, request.organization)


def _check_lookup(request: Request, actor: Actor, patient: bytes) -> None:
    """Checks that a lookup by record number is by an active privacy officer of the sender's member.
    Officers cannot send `access.log`, so the sender is the gateway, which knows the numbers."""
    check_registered(request.state, patient, "access")
    officer = PRINCIPAL.get(request.state, actor.principal)
    is_officer = officer is not None and officer.kind in PRIVACY_OFFICER_KINDS
    if officer is None or not is_officer or officer.organization != actor.organization:
        raise Rejected("access.not_reader", "actor")
    if is_suspended(request.state, actor):
        raise Rejected("access.reader_suspended", "actor")


def _targets(state: EntryReader, action: AccessLog, patient: bytes) -> list[Target | None]:
    """Returns what `action` reads, with None for each unknown record."""
    if action.category is not None and action.author is not None:
        return [Target(patient, action.category, action.author, None, None)]
    return [target_of(state, record) for record in action.records]


def _check_reader(request: Request, actor: Actor, target: Target, purpose: Purpose) -> None:
    match blocking_reason(request.state, actor, target, purpose):
        case None:
            return
        case "scope.erased":
            raise Rejected("scope.erased", "records")
        case "identity.provisional":
            raise Rejected("identity.provisional", "records")
        case "reader.wrong_purpose":
            raise Rejected("service.wrong_purpose", "purpose")
        case "reader.suspended":
            raise Rejected("access.reader_suspended", "actor")
        case _:
            raise Rejected("access.not_reader", "actor")


def basis_permits(  # noqa: PLR0911 - one visible match
    state: EntryReader, actor: Actor, target: Target, claim: Claim, at_ms: int
) -> bool:
    """Returns True if the grounds given in `claim`, such as a consent or an emergency, let `actor`
    read `target` at block time `at_ms`. Other grounds are ignored, even if they would permit it."""
    if blocking_reason(state, actor, target, claim.purpose) is not None:
        return False
    match claim.basis:
        case "patient":
            return actor.organization is None and is_patient(state, actor, target, at_ms)
        case "proxy":
            return actor.organization is None and is_proxy(state, actor, target, at_ms)
        case _ if actor.organization is None:
            return False
        case "author":
            if organization_owner(actor.organization) != target.author:
                return False
            fitting = applicable_consents(state, actor, target, claim.purpose, at_ms)
            return author_right(state, actor, fitting, claim.purpose) is not None
        case "consent":
            fitting = applicable_consents(state, actor, target, claim.purpose, at_ms)
            named = [match.consent for match in deciding(fitting)]
            return permits(fitting) and claim.cited in named
        case _:
            found = open_emergency(state, actor, target, claim.purpose, at_ms)
            return found is not None and found == claim.cited


def _was_permitted(
    request: Request, actor: Actor, targets: Sequence[Target], action: AccessLog
) -> bool:
    """Returns True if the state confirms the grounds of a read from a node's local log."""
    state, deferred = request.state, action.deferred
    assert deferred is not None, "a line of a local log must be a deferred access"
    if (first := deferred.repeats) is not None:
        contents = repeatable(state, first, actor, action, deferred.accessed_ms)
        for target in targets:
            # A record that has changed since the first access may be in another category now.
            is_changed = (target.recorded_ms or 0) >= logged_ms(first)
            if target.patient != owner_of(first) or not any(
                content.author == target.author
                and (is_changed or content.category == target.category)
                for content in contents
            ):
                return False
        return True
    patient = PRINCIPAL.get(state, owner_of(action.access))
    if patient is None or patient.kind != "patient" or action.basis not in DEFERRABLE:
        return False
    at_ms = min(deferred.accessed_ms, request.block.timestamp_ms)
    return all(basis_permits(state, actor, target, action, at_ms) for target in targets)


def repeatable(
    state: EntryReader, first: bytes, actor: Actor, claim: Claim, at_ms: int
) -> tuple[AccessedContent, ...]:
    """Returns the (category, author) pairs that `actor` may read at `at_ms` without waiting for a
    new access log entry, because the earlier access with the id `first` covers them.

    That access must be under five minutes old, and be by `actor` with the same purpose, grounds
    and user as `claim`.
    """
    entry = ACCESS.get(state, first)
    if (
        entry is None
        or entry.deferred is not None
        or Actor(entry.actor, entry.organization) != actor
        or (entry.purpose, entry.basis, entry.cited) != (claim.purpose, claim.basis, claim.cited)
        or entry.user != claim.user
        or not 0 <= at_ms - logged_ms(first) < REPEAT_MS
    ):
        return ()
    return entry.contents


def _follow_local_log(request: Request, action: AccessLog, deferred: Deferred) -> None:
    """Checks that a read from a local log comes from the gateway and continues its hash chain."""
    if not request.principal.gateway:
        # Any other sender could forge the log's next line, and keep the true one off the chain.
        raise Rejected("access.not_deferrable", "deferred")
    key = LOCAL_LOG.key(local_log.log_name(request.author, deferred.replica))
    known = request.state.read(key, LOCAL_LOG) or local_log.EMPTY
    if deferred.previous != known.head:
        raise Rejected("access.local_log_broken", "deferred.previous")
    # One action can stand for several repeated reads, so only the gateway can check its hash.
    is_merged = deferred.repeats is not None
    if not is_merged and (deferred.lines, deferred.head) != (
        1,
        local_log.next_head(action, deferred),
    ):
        raise Rejected("access.local_log_broken", "deferred.head")
    request.state.write(
        key, LOCAL_LOG, LocalLogEntry(deferred.head, known.entries + deferred.lines)
    )


def dispute(request: Request, action: AccessDispute) -> None:
    """Opens a dispute about a logged access."""
    patient = owner_of(action.access)
    access = ACCESS.get(request.state, action.access)
    if access is None:
        raise Rejected("access.unknown", "access")
    require_governor(request, patient, "consent", None, "access")
    if DISPUTE.get(request.state, action.access) is not None:
        raise Rejected("access.disputed_already", "access")
    now_ms = request.block.timestamp_ms
    home = check_registered(request.state, patient, "access").organization
    resolver = reviewer_of(request.state, home, access.organization)
    entry = DisputeEntry(request.sender, now_ms, action.note, resolver, None, None, None, None)
    DISPUTE.put(request.state, action.access, entry=entry)
    request.state.write(_open_key(action.access, entry), DISPUTE_OPEN, DisputedEntry(action.access))
    list_case(request, "dispute", action.access, home, access.organization)
    keep_note(request, patient, action.note)


def _open_key(access: bytes, entry: DisputeEntry) -> bytes:
    return DISPUTE_OPEN.key(reviewer_owner(entry.resolver), entry.disputed_ms, access)


def resolve(request: Request, action: AccessResolve) -> None:
    """Records whether a disputed access was justified. The reader's organization cannot do this."""
    patient = owner_of(action.access)
    access = ACCESS.get(request.state, action.access)
    entry = DISPUTE.get(request.state, action.access)
    if access is None or entry is None:
        raise Rejected("access.not_disputed", "access")
    if not may_review(request, entry.resolver, access.organization):
        raise Rejected("access.not_resolver", "access")
    if entry.outcome is not None:
        raise Rejected("access.resolved_already", "access")
    resolved = replace(
        entry,
        outcome=action.outcome,
        resolved_by=request.sender,
        resolved_ms=request.block.timestamp_ms,
        resolution=action.note,
    )
    DISPUTE.put(request.state, action.access, entry=resolved)
    request.state.write(_open_key(action.access, entry), DISPUTE_OPEN, None)
    keep_note(request, patient, action.note)


def introduce(request: Request, action: ReaderIntroduce) -> None:
    """Stores a reader's name, encrypted for the patient, to show in the access log."""
    access = ACCESS.get(request.state, action.access)
    if access is None:
        raise Rejected("access.unknown", "access")
    if access.organization != request.member:
        raise Rejected("reader.not_colleague", "access")
    patient = owner_of(action.access)
    check_not_erased(request.state, patient, "access")
    # Any member can log a read of records that it never wrote, and could pass off text as a name.
    is_real = access.basis == "consent" or any(
        CATEGORY.get(request.state, patient, content.category, content.author)
        for content in access.contents
    )
    if (access.flagged or not is_real) and not treats_patients(request.state, request.member):
        raise Rejected("owner.not_permitted", "access")
    entry = ReaderEntry(request.member, action.note, request.block.timestamp_ms)
    READER.put(request.state, patient, access.named, entry=entry)
    keep_note(request, patient, action.note)
