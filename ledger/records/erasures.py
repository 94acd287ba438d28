"""Rules for approving and attesting erasures (invariant 6 of docs/internals/ledger.md).

The chain keeps hashes forever, so members delete the attachments instead. An erasure blocks access
to the data and writes a tombstone for each attachment. Each member then confirms the deletion.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.decision import target_of
from ledger.authority import PRIVACY_OFFICER_KINDS, is_data_controller, organization_of
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.records.erasure_requests import (
    NOT_BEGUN,
    add_part,
    home_of,
    is_partly_held,
    is_record_held,
    is_within_mandate,
    load_part,
    obstacle_of,
    part_id,
    store_part,
)
from ledger.records.erasure_scope import START, Found, walk_scope
from ledger.records.legal_holds import holds_on, last_lifted_ms
from ledger.records.moves import erase_in_copies
from ledger.records.scopes import (
    check_not_erased,
    close,
    finish_erasure,
    is_record_erased,
    set_tombstone,
)
from ledger.records.shared_files import is_kept, note_keeper, records_of_person
from ledger.records.sources import withdraw
from ledger.request import Request
from ledger.schema.care import (
    ATTESTATION,
    ERASED_RECORD,
    ERASURE,
    PART_RECORDS_MAX,
    TOMBSTONE,
    AttestationEntry,
    ErasureApprove,
    ErasureAttest,
    ErasureEntry,
    ErasureStatus,
    TombstoneEntry,
    Walk,
)
from ledger.schema.identity import OWNER, PRINCIPAL
from ledger.schema.record import RECORD, RecordEntry, SourceEntry
from ledger.schema.table import time_bytes
from ledger.state import EntryReader

STEP_HASHES_MAX: Final = 64
"""An `erasure.approve` stops at the entry with which it has erased this many attachments."""
STEP_ENTRIES_MAX: Final = 256
"""The maximum number of state entries that one `erasure.approve` action examines. Later actions do
the rest."""


def approve(request: Request, action: ErasureApprove) -> None:
    """Approves a part of an erasure or, if it is already approved, takes its next step."""
    part, entry = action.erasure, load_part(request.state, action.erasure)
    if not is_data_controller(request, home_of(request.state, part)):
        raise Rejected("erasure.not_approver", "erasure")
    if entry.status in NOT_BEGUN:
        _check_approval(request, part, entry)
    if entry.status == "requested":
        state, owner = request.state, owner_of(part)
        must_keep = is_partly_held(state, owner, entry) or _spares_identity(state, owner, entry)
        if _must_find_keepers(request, part, entry):
            walk = _find_keepers(request, part, entry, is_divided=must_keep)
            if walk is not None:
                store_part(request, part, replace(entry, walk=walk))
                return
        entry = _start_dividing(request, entry) if must_keep else _begin(request, part, entry)
    match entry.status:
        case "dividing":
            entry = _divide(request, part, entry)
        case "examining":
            entry = _examine(request, part, entry)
        case "erasing":
            entry = _write_tombstones(request, part, entry)
        case _:
            raise Rejected("erasure.not_pending", "erasure")
    store_part(request, part, entry)


def _check_approval(request: Request, part: bytes, entry: ErasureEntry) -> None:
    sender = request.principal
    # As for an identity change, the second person must not depend on a key from the gateway.
    is_officer = sender.kind in PRIVACY_OFFICER_KINDS and not sender.leased
    needs_officer = entry.by_staff and OWNER.get(request.state, owner_of(part)) is None
    if request.sender == entry.requested_by or (needs_officer and not is_officer):
        raise Rejected("erasure.not_approver", "erasure")
    match obstacle_of(request.state, part, entry, request.block.timestamp_ms):
        case "void":
            raise Rejected("erasure.void", "erasure")
        case "link":
            raise Rejected("erasure.link_unsettled", "erasure")
        case "hold":
            raise Rejected("erasure.on_hold", "erasure")
        case None:
            pass


def _identity_of(state: EntryReader, owner: bytes) -> bytes | None:
    """Returns the record that says who the patient `owner` is, or None if there is none."""
    registered = PRINCIPAL.get(state, owner)
    return registered.identity if registered else None


def _spares_identity(state: EntryReader, owner: bytes, entry: ErasureEntry) -> bool:
    """Returns True if the records or the category of `entry` include the patient's identity. Only
    the erasure of the whole id may erase it, or the next admission would miss what remains."""
    identity = _identity_of(state, owner)
    if identity is None or is_record_erased(state, identity):
        return False
    target = target_of(state, identity)
    return identity in entry.records or (target is not None and target.category == entry.category)


def _must_find_keepers(request: Request, part: bytes, entry: ErasureEntry) -> bool:
    """Returns True if the records of a part may have files that the request does not cover."""
    if part not in {entry.request, part_id(owner_of(part), entry.request)}:
        return False  # The part that created this one has looked already.
    if not entry.records:
        return entry.category is not None
    for seen, found in enumerate(walk_scope(request.state, part, entry, START), start=1):
        if found.files or seen == STEP_ENTRIES_MAX:
            return True
    return False


def _find_keepers(
    request: Request, part: bytes, entry: ErasureEntry, *, is_divided: bool
) -> Walk | None:
    """Notes the files of the next batch of records that will outlast a part. Returns where to
    continue, or None after the last record."""
    state, patient = request.state, owner_of(part)
    holds, cost = holds_on(state, patient), 0
    spares_later_care = not entry.records and (is_divided or _was_delayed(request, part, entry))
    for record, current in records_of_person(state, patient, entry.walk.after):
        cost += 1
        if current.content and current.files and not is_record_erased(state, record):
            is_covered = record in entry.records or current.content.category == entry.category
            is_later = spares_later_care and entry.requested_ms < current.timestamp_ms
            if not is_covered or is_later or is_record_held(state, holds, record):
                note_keeper(state, record, current)
            cost += current.version + len(current.files) * STEP_ENTRIES_MAX // STEP_HASHES_MAX
        if cost >= STEP_ENTRIES_MAX:
            return Walk(0, record)
    return None


def _start_dividing(request: Request, entry: ErasureEntry) -> ErasureEntry:
    return replace(entry, status="dividing", walk=START, divided_ms=request.block.timestamp_ms)


def _divide(request: Request, part: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Moves the next batch of records that need not be kept to a new part, and returns the updated
    `entry`. The keys and the patient's identity stay, because the other records need them."""
    state, patient = request.state, owner_of(part)
    holds, free, cost = holds_on(state, patient), [], 0
    identity = _identity_of(state, patient)
    for found in walk_scope(state, part, entry, entry.walk):
        cost += 1
        record = _record_in_scope(request, entry, found)
        if record is not None and record != identity:
            assert isinstance(found.entry, RecordEntry)
            cost += found.entry.version
            if not _is_later_care(entry, found) and not is_record_held(state, holds, record):
                free.append(record)
        if cost >= STEP_ENTRIES_MAX or len(free) == PART_RECORDS_MAX:
            result = _advance(request, entry, "dividing", found.walk)
            break
    else:
        # Records that were skipped for a hold that has ended since need another pass.
        is_open = entry.divided_ms <= last_lifted_ms(state, patient)
        is_open = is_open or is_partly_held(state, patient, entry)
        result = _advance(request, entry, "requested" if is_open else "divided", START)
    _add_parts(request, part, entry, free)
    return result


def _add_parts(
    request: Request, part: bytes, entry: ErasureEntry, records: Sequence[bytes]
) -> None:
    """Adds parts for `records` to the request of `part`. They need their own approval."""
    new = replace(entry, category=None, walk=START, divided_ms=0, hashes=0)
    new = replace(new, status="requested", approved_by=None)
    step = part + entry.status.encode() + entry.walk.after + time_bytes(entry.divided_ms)

    def group(record: bytes) -> tuple[bytes, bool]:
        # Files that a proxy may not erase form a void part, which shows that they remain.
        return owner_of(record), is_within_mandate(request.state, entry.mandate, record)

    for (patient, _), own in groupby(sorted(sorted(set(records)), key=group), group):
        while batch := tuple(islice(own, PART_RECORDS_MAX)):
            add_part(request, part_id(patient, step + batch[0]), replace(new, records=batch))


def _remaining_files(request: Request, entry: ErasureEntry, found: Found) -> Iterator[bytes]:
    """Yields the unerased records that hold content of the erased record version `found`, unless
    another record keeps them. An author cannot make an erasure reach another author's or another
    person's records."""
    state, version, owner = request.state, found.entry, owner_of(entry.request)
    if not found.files or not isinstance(version, RecordEntry):
        return
    # A record that has left an erased category still needs its files.
    if not is_record_erased(state, found.record):
        return
    person = person_of(state, owner)
    governed = [person_id for person_id in person.ids if person.authority(owner, person_id)]
    for file in found.files:
        stored = RECORD.get(state, file)
        is_own = stored is not None and stored.organization == version.organization
        is_reached = is_own and owner_of(file) in governed
        if is_reached and not is_record_erased(state, file) and not is_kept(state, file):
            yield file


def _with_files(request: Request, part: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Extends the erasure of some records to their files, as far as one step and one part allow.
    `_write_tombstones` leaves any others, and those that must be kept, to new parts."""
    state, patient = request.state, owner_of(part)
    files, cost = dict[bytes, None](), 0
    for found in walk_scope(state, part, entry, START):
        files |= dict.fromkeys(_remaining_files(request, entry, found))
        cost += 1 + len(found.files)
        if cost >= STEP_ENTRIES_MAX:
            break
    holds, fitting = holds_on(state, patient), islice(files, PART_RECORDS_MAX - len(entry.records))
    free = [
        file
        for file in fitting
        if owner_of(file) == patient
        and file != _identity_of(state, patient)
        and not is_record_held(state, holds, file)
        and is_within_mandate(state, entry.mandate, file)
    ]
    for file in free:
        ERASED_RECORD.put(state, file, entry=TombstoneEntry(part))
    return replace(entry, records=(*entry.records, *free))


def _record_in_scope(request: Request, entry: ErasureEntry, found: Found) -> bytes | None:
    """Returns a record's id if `found` is its current version and `entry` has yet to erase it."""
    if not found.walk.after.startswith(RECORD.prefix):
        return None
    record = found.record
    target = target_of(request.state, record)
    is_covered = target is not None and entry.category in {None, target.category}
    return record if is_covered and not is_record_erased(request.state, record) else None


def _is_later_care(entry: ErasureEntry, found: Found) -> bool:
    """Returns True if `found` is a version that was written after a request for a wide scope."""
    is_later = (
        isinstance(found.entry, RecordEntry) and entry.requested_ms < found.entry.timestamp_ms
    )
    return is_later and bool(found.hashes) and not entry.records


def _was_delayed(request: Request, part: bytes, entry: ErasureEntry) -> bool:
    """Returns True if a request for a wide scope may have waited for a legal hold."""
    return not entry.records and entry.requested_ms < last_lifted_ms(request.state, owner_of(part))


def _begin(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Starts an erasure by blocking reads and writes of the data that it covers."""
    if not entry.records:
        # Otherwise, this erasure could reopen a patient whom another one has erased.
        check_not_erased(request.state, owner_of(erasure), "erasure")
        close(request, owner_of(erasure), entry.category, erased=True)
    for record in entry.records:
        if ERASED_RECORD.get(request.state, record) is None:
            ERASED_RECORD.put(request.state, record, entry=TombstoneEntry(erasure))
    if entry.records:
        entry = _with_files(request, erasure, entry)
    may_keep = request.parameters.retention_ms > 0 or _was_delayed(request, erasure, entry)
    return _advance(request, entry, "examining" if may_keep else "erasing", START)


def _examine(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Checks the next batch of an erasure's records for any whose retention period has not ended,
    and returns the updated erasure `entry`. Such a record causes the action to be rejected if it is
    in the first batch, and the erasure to be marked as refused if it is in a later one.

    An erasure that has waited for a legal hold is divided if it would cover later care.
    """
    walk, was_delayed = entry.walk, _was_delayed(request, erasure, entry)
    for seen, found in enumerate(walk_scope(request.state, erasure, entry, walk), start=1):
        if was_delayed and _is_later_care(entry, found):
            _reopen(request, erasure, entry)
            return _start_dividing(request, entry)
        if _is_retained(request, found):
            if entry.walk == START:
                raise Rejected("erasure.retention_unmet", "erasure")
            _reopen(request, erasure, entry)
            return _advance(request, entry, "refused", START)
        walk = found.walk
        if seen == STEP_ENTRIES_MAX:
            return _advance(request, entry, "examining", walk)
    for record in entry.records:  # Another erasure that has marked it may yet be refused.
        ERASED_RECORD.put(request.state, record, entry=TombstoneEntry(erasure))
    return _advance(request, entry, "erasing", START)


def _is_retained(request: Request, found: Found) -> bool:
    """Returns True if `found` is a record that an organization wrote, and the consortium's
    retention period still protects it from erasure."""
    record = found.entry
    if not found.hashes or not isinstance(record, RecordEntry) or record.organization is None:
        return False
    kept_until_ms = record.timestamp_ms + request.parameters.retention_ms
    return request.block.timestamp_ms < kept_until_ms


def _reopen(request: Request, erasure: bytes, entry: ErasureEntry) -> None:
    if not entry.records:
        close(request, owner_of(erasure), entry.category, erased=False)
    for record in entry.records:
        if ERASED_RECORD.get(request.state, record) == TombstoneEntry(erasure):
            ERASED_RECORD.put(request.state, record, entry=None)


def _write_tombstones(request: Request, erasure: bytes, entry: ErasureEntry) -> ErasureEntry:
    """Writes tombstones for the next batch of attachments that the erasure covers."""
    walk, hashes, cost, files = entry.walk, entry.hashes, 0, list[bytes]()
    status: ErasureStatus = "erased"
    for found in walk_scope(request.state, erasure, entry, walk):
        for digest in found.hashes:
            if TOMBSTONE.get(request.state, digest) is None:
                set_tombstone(request, digest, TombstoneEntry(erasure))
                hashes += 1
        if found.hashes and isinstance(found.entry, RecordEntry):
            versions = (found.entry.version,)
            hashes += erase_in_copies(request, found.record, versions, TombstoneEntry(erasure))
        cost += _withdraw_source(request, entry, found)
        if entry.records or entry.category:  # Otherwise, the request covers all files anyway.
            files += _remaining_files(request, entry, found)
        walk, cost = found.walk, cost + 1 + len(found.files)
        if cost >= STEP_ENTRIES_MAX or hashes - entry.hashes >= STEP_HASHES_MAX:
            status = "erasing"
            break
    _add_parts(request, erasure, entry, files)
    if status == "erased" and entry.category is not None:
        finish_erasure(request, owner_of(erasure), entry.category)
    return _advance(request, entry, status, walk, hashes)


def _withdraw_source(request: Request, entry: ErasureEntry, found: Found) -> int:
    """Withdraws a source message from before a wide request that was divided into records, because
    its unmapped details are in no record. Returns the cost of `found`, as a number of entries."""
    if not isinstance(source := found.entry, SourceEntry):
        return 0
    cost = len(source.records) // 16
    is_stored = source.ciphertext and TOMBSTONE.get(request.state, source.ciphertext) is None
    if is_stored and source.stored_ms <= entry.requested_ms:
        whole = ERASURE.get(request.state, entry.request) or entry
        if not whole.records:
            withdraw(request, source.author, found.source)
            cost += STEP_ENTRIES_MAX // STEP_HASHES_MAX
    return cost


def _advance(
    request: Request, entry: ErasureEntry, status: ErasureStatus, walk: Walk, hashes: int = 0
) -> ErasureEntry:
    ended = request.block.timestamp_ms if status in {"erased", "divided", "refused"} else None
    approver = entry.approved_by or request.member
    return replace(
        entry, status=status, approved_by=approver, walk=walk, hashes=hashes, ended_ms=ended
    )


def attest(request: Request, action: ErasureAttest) -> None:
    """Records a member's attestation that it deleted the erased content."""
    entry = load_part(request.state, action.erasure)
    if organization_of(request.state, request.member).node is None:
        raise Rejected("erasure.not_storing", "erasure")
    if entry.status != "erased":
        raise Rejected("erasure.not_erased", "erasure")
    if ATTESTATION.get(request.state, action.erasure, request.author) is not None:
        raise Rejected("erasure.attested_already", "erasure")
    now_ms = request.block.timestamp_ms
    attestation = AttestationEntry(request.member, request.sender, now_ms)
    ATTESTATION.put(request.state, action.erasure, request.author, entry=attestation)
