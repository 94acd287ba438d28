"""Rules for requesting, approving and attesting erasures (invariant 6 of docs/ledger.md).

The chain keeps hashes forever, so members delete the attachments instead. An erasure blocks access
to the data and writes a tombstone for each attachment. Each member then confirms the deletion.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.cases import list_case
from ledger.access.decision import keys_cover, target_of
from ledger.authority import acting_for, is_data_controller, organization_of
from ledger.identity.proxies import check_registered, require_patient
from ledger.ids import organization_owner, owner_of
from ledger.records.erasure_scope import START, Found, walk_scope
from ledger.records.legal_holds import is_held
from ledger.records.scopes import check_open, close, is_record_erased, set_tombstone
from ledger.request import Request
from ledger.schema.care import (
    ATTESTATION,
    ERASED_RECORD,
    ERASURE,
    ERASURE_OPEN,
    TOMBSTONE,
    AttestationEntry,
    CaseEntry,
    ErasureApprove,
    ErasureAttest,
    ErasureEntry,
    ErasureRequest,
    ErasureStatus,
    TombstoneEntry,
    Walk,
)
from ledger.schema.fields import Categories
from ledger.schema.identity import OWNER
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader

STEP_HASHES_MAX: Final = 64
"""An `erasure.approve` stops at the entry with which it has erased this many attachments."""
STEP_ENTRIES_MAX: Final = 256
"""The maximum number of state entries that one `erasure.approve` action examines. Later actions do
the rest."""
VERSIONS_CHECKED_MAX: Final = 64
"""The maximum number of versions that the ledger reads to find which categories erasing a record
affects. If a record has more, any legal hold blocks its erasure, and a proxy needs rights to all
categories."""


def request_erasure(request: Request, action: ErasureRequest) -> None:
    """Records an erasure request, unless a legal hold covers the data."""
    patient = owner_of(action.erasure)
    targets = [target_of(request.state, each) for each in action.records]
    if None in targets:
        raise Rejected("record.unknown", "records")
    named: Categories = () if action.category is None else (action.category,)
    named += tuple(each.category for each in targets if each)
    home = _home_of(request.state, patient)
    if _is_organization(request.state, patient):
        # An organization's categories also contain its EPCIS documents, which are evidence.
        is_own = request.organization and request.organization == acting_for(request.state, home)
        if not is_own or not action.records:
            raise Rejected("erasure.not_own_records", "records")
    else:
        _check_patient_may_erase(request, action, named)
    if any(is_record_erased(request.state, each) for each in action.records):
        raise Rejected("scope.erased", "records")
    if ERASURE.get(request.state, action.erasure) is not None:
        raise Rejected("erasure.exists", "erasure")
    entry = ErasureEntry(
        action.category,
        action.records,
        request.sender,
        request.block.timestamp_ms,
        "requested",
        None,
        START,
        0,
        None,
    )
    if is_on_hold(request.state, action.erasure, entry):
        raise Rejected("erasure.on_hold", "erasure")
    ERASURE.put(request.state, action.erasure, entry=entry)
    request.state.write(
        _open_key(home, action.erasure, entry), ERASURE_OPEN, CaseEntry(action.erasure)
    )
    list_case(request, "erasure", action.erasure, home)


def _check_patient_may_erase(request: Request, action: ErasureRequest, named: Categories) -> None:
    patient = owner_of(action.erasure)
    for affected in [_categories_of(request.state, each) for each in action.records] or [named]:
        require_patient(request, patient, "erasure", affected, "erasure")
    # A category can contain any author's records, so provisional keys erase only single records.
    targets = [target_of(request.state, each) for each in action.records]
    is_covered = targets and all(each and keys_cover(request.state, each) for each in targets)
    if check_registered(request.state, patient, "erasure").provisional and not is_covered:
        raise Rejected("identity.provisional", "erasure")
    check_open(request.state, patient, named, "category")


def _is_organization(state: EntryReader, owner: bytes) -> bool:
    return OWNER.get(state, owner) is not None


def _home_of(state: EntryReader, owner: bytes) -> str:
    """Returns the member that approves the erasures of `owner`: a patient's hospital, or the
    organization itself."""
    return (OWNER.get(state, owner) or check_registered(state, owner, "erasure")).organization


def _open_key(home: str, erasure: bytes, entry: ErasureEntry) -> bytes:
    return ERASURE_OPEN.key(organization_owner(home), entry.requested_ms, erasure)


def approve(request: Request, action: ErasureApprove) -> None:
    """Approves an erasure or, if it is already approved, erases its next batch of records."""
    entry = ERASURE.get(request.state, action.erasure)
    if entry is None:
        raise Rejected("erasure.unknown", "erasure")
    home = _home_of(request.state, owner_of(action.erasure))
    is_alone = entry.status == "requested" and request.sender == entry.requested_by
    if is_alone or not is_data_controller(request, home):
        raise Rejected("erasure.not_approver", "erasure")
    if entry.status == "requested":
        entry = _begin(request, action.erasure, entry)
    if entry.status == "examining":
        entry = _examine(request, action.erasure, entry)
    elif entry.status == "erasing":
        entry = _write_tombstones(request, action.erasure, entry)
    else:
        raise Rejected("erasure.not_pending", "erasure")
    ERASURE.put(request.state, action.erasure, entry=entry)
    if entry.ended_ms is not None:
        request.state.write(_open_key(home, action.erasure, entry), ERASURE_OPEN, None)


def is_on_hold(state: EntryReader, erasure: bytes, entry: ErasureEntry) -> bool:
    """Returns True if a legal hold prevents approving this erasure. False once it is approved."""
    patient = owner_of(erasure)
    if entry.status != "requested" or not is_held(state, patient, entry.category):
        return False
    affected = (each for it in entry.records for each in _categories_of(state, it) or (None,))
    return not entry.records or any(is_held(state, patient, each) for each in affected)


def _categories_of(state: EntryReader, record: bytes) -> Categories:
    """Returns the categories that erasing `record` affects. An empty result means all of them."""
    current = RECORD.get(state, record)
    assert current is not None, "the record of an erasure is missing from the state"
    if current.version > VERSIONS_CHECKED_MAX:
        return ()
    # The erasure covers every version, and an amendment can move a record to another category.
    earlier = (RECORD_VERSION.get(state, record, each) for each in range(1, current.version))
    return tuple(it.content.category for it in (current, *earlier) if it and it.content)


def _begin(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Starts an erasure by blocking reads and writes of the data that it covers."""
    if is_on_hold(request.state, erasure, entry):
        raise Rejected("erasure.on_hold", "erasure")
    if not entry.records:
        close(request, owner_of(erasure), entry.category, erased=True)
    for record in entry.records:
        if ERASED_RECORD.get(request.state, record) is None:
            ERASED_RECORD.put(request.state, record, entry=TombstoneEntry(erasure))
    retained = request.parameters.retention_ms > 0
    return _advance(request, entry, "examining" if retained else "erasing", START)


def _examine(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Checks the next batch of an erasure's records for any whose retention period has not ended,
    and returns the updated erasure `entry`. Such a record causes the action to be rejected if it is
    in the first batch, and the erasure to be marked as refused if it is in a later one."""
    walk = entry.walk
    for seen, found in enumerate(walk_scope(request.state, erasure, entry, walk), start=1):
        if _is_retained(request, found):
            if entry.walk == START:
                raise Rejected("erasure.retention_unmet", "erasure")
            return _refuse(request, erasure, entry)
        walk = found.walk
        if seen == STEP_ENTRIES_MAX:
            return _advance(request, entry, "examining", walk)
    return _advance(request, entry, "erasing", START)


def _is_retained(request: Request, found: Found) -> bool:
    """Returns True if `found` is a record that an organization wrote, and the consortium's
    retention period still protects it from erasure."""
    record = found.entry
    if not found.hashes or not isinstance(record, RecordEntry) or record.organization is None:
        return False
    kept_until_ms = record.timestamp_ms + request.parameters.retention_ms
    return request.block.timestamp_ms < kept_until_ms


def _refuse(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    if not entry.records:
        close(request, owner_of(erasure), entry.category, erased=False)
    for record in entry.records:
        if ERASED_RECORD.get(request.state, record) == TombstoneEntry(erasure):
            ERASED_RECORD.put(request.state, record, entry=None)
    return _advance(request, entry, "refused", START)


def _write_tombstones(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Writes tombstones for the next batch of attachments that the erasure covers."""
    walk, hashes = entry.walk, entry.hashes
    for seen, found in enumerate(walk_scope(request.state, erasure, entry, walk), start=1):
        for digest in found.hashes:
            if TOMBSTONE.get(request.state, digest) is None:
                set_tombstone(request, digest, TombstoneEntry(erasure))
                hashes += 1
        walk = found.walk
        if seen == STEP_ENTRIES_MAX or hashes - entry.hashes >= STEP_HASHES_MAX:
            return _advance(request, entry, "erasing", walk, hashes)
    return _advance(request, entry, "erased", walk, hashes)


def _advance(
    request: Request, entry: ErasureEntry, status: ErasureStatus, walk: Walk, hashes: int = 0
) -> ErasureEntry:
    ended = request.block.timestamp_ms if status in {"erased", "refused"} else None
    approver = entry.approved_by or request.member
    return replace(
        entry, status=status, approved_by=approver, walk=walk, hashes=hashes, ended_ms=ended
    )


def attest(request: Request, action: ErasureAttest) -> None:
    """Records a member's attestation that it deleted the erased content."""
    entry = ERASURE.get(request.state, action.erasure)
    if entry is None:
        raise Rejected("erasure.unknown", "erasure")
    if organization_of(request.state, request.member).node is None:
        raise Rejected("erasure.not_storing", "erasure")
    if entry.status != "erased":
        raise Rejected("erasure.not_erased", "erasure")
    if ATTESTATION.get(request.state, action.erasure, request.author) is not None:
        raise Rejected("erasure.attested_already", "erasure")
    now_ms = request.block.timestamp_ms
    attestation = AttestationEntry(request.member, request.sender, now_ms)
    ATTESTATION.put(request.state, action.erasure, request.author, entry=attestation)
