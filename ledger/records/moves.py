"""Rules for moving records after a separation (invariant 17 of docs/internals/ledger.md). Moving a
record requires reading it, which is logged as an access by the person who proposed that change.

A record's id starts with its patient's, so its author must write it again under the other id. The
patient's hospital moves only its own records. Other members must retract their misfiled records and
write them again. The access log is never rewritten. An entry maps the old id to the new one, so
that the right patient sees the earlier accesses.
"""

from collections.abc import Iterable, Sequence

from chain.errors import Rejected
from ledger.access.decision import Actor, decide, is_restricted, target_of
from ledger.identity import persons
from ledger.ids import owner_of
from ledger.records.legal_holds import is_held
from ledger.records.scopes import is_record_erased, set_tombstone
from ledger.request import Request
from ledger.schema.care import ERASED_RECORD, TOMBSTONE, TombstoneEntry
from ledger.schema.consent import ACCESS, AccessedContent
from ledger.schema.identity_change import IDENTITY_CHANGE, IdentityChangeEntry
from ledger.schema.person import (
    COPIES,
    MOVE_VERSIONS_MAX,
    MOVED,
    UNFINISHED_COPIES_MAX,
    CopiesEntry,
    MovedEntry,
    RecordMove,
)
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader


def check_movable(
    request: Request, change: IdentityChangeEntry, records: Iterable[bytes], field: str
) -> None:
    """Checks that `records` can move to another patient: the sender's organization must have
    written them, and the proposer of the separation `change` must be able to read them."""
    actor = Actor(change.proposer.principal, change.organization)
    for record in records:
        own_record(request, record, field)
        target = target_of(request.state, record)
        assert target is not None, "an existing record must have a category"
        decision = decide(request.state, actor, target, "TREAT", request.block.timestamp_ms)
        if decision.why == "scope.erased":
            raise Rejected("scope.erased", field)
        if not decision.permit:
            raise Rejected("record.not_readable", field)


def is_unfinished_copy(state: EntryReader, record: bytes) -> bool:
    """Returns True if `record` has only the earlier versions of a record that is being moved."""
    moved = MOVED.get(state, record)
    return moved is not None and moved.moved_ms is None


def move(request: Request, action: RecordMove) -> None:
    """Takes one step of replacing a record that was filed under the wrong patient id with its
    author's copy under the right one."""
    old, new = (
        own_record(request, *named) for named in ((action.record, "record"), (action.to, "to"))
    )
    moved = MOVED.get(request.state, action.to)
    if action.access is None:
        if moved is None or not moved.unerased or moved.record != action.record:
            raise Rejected("record.not_copied", "to")
        if action.version != old.version:
            raise Rejected("record.not_copied", "version")
        _erase_versions(request, action, old, moved)
        return
    change = IDENTITY_CHANGE.get(request.state, action.change)
    patient, other = owner_of(action.record), owner_of(action.to)
    if (
        change is None
        or change.status != "completed"
        or change.patients[1:2] != (other,)  # A change of keys may name only one patient.
        or action.record not in change.records
        or not persons.are_separated(request.state, patient, other)
    ):
        raise Rejected("record.not_separated", "change")
    check_movable(request, change, (action.record,), "record")
    _check_logged(request, action.access, action.record, change)
    if is_record_erased(request.state, action.to):
        raise Rejected("scope.erased", "to")
    is_whole = action.version == old.version
    is_retracted = is_whole and old.retracted
    if not new.version == action.version <= old.version or new.retracted != is_retracted:
        raise Rejected("record.not_copied", "version")
    is_taken = moved is not None and moved.record != action.record
    if is_taken or is_unfinished_copy(request.state, action.record):
        raise Rejected("record.not_copied", "to")
    if not is_whole:
        _mark_copy(request, action, new)
        return
    if is_restricted(request.state, action.record) and not is_restricted(request.state, action.to):
        raise Rejected("record.restricted", "to")
    moved = MovedEntry(action.record, request.block.timestamp_ms, old.version)
    ERASED_RECORD.put(request.state, action.record, entry=TombstoneEntry(action.to))
    _erase_versions(request, action, old, moved)


def _mark_copy(request: Request, action: RecordMove, new: RecordEntry) -> None:
    """Marks the record whose latest version is `new` as an unfinished copy."""
    state = request.state
    copies = _copies_of(state, action.record)
    if action.to in copies:
        return
    first = RECORD_VERSION.get(state, action.to, 1) or new
    # A copy is hidden and is erased with its original, so an older record must not pose as one.
    if first.timestamp_ms != request.block.timestamp_ms or len(copies) == UNFINISHED_COPIES_MAX:
        raise Rejected("record.not_copied", "to")
    COPIES.put(state, action.record, entry=CopiesEntry((*copies, action.to)))
    MOVED.put(state, action.to, entry=MovedEntry(action.record, None, 0))


def _copies_of(state: EntryReader, record: bytes) -> tuple[bytes, ...]:
    entry = COPIES.get(state, record)
    return () if entry is None else entry.records


def erase_in_copies(
    request: Request, record: bytes, versions: Sequence[int], tombstone: TombstoneEntry
) -> int:
    """Erases these `versions` of `record` in its unfinished copies, and returns their number."""
    state, count = request.state, 0
    for copy in _copies_of(state, record):
        if not is_unfinished_copy(state, copy):
            continue
        if is_record_erased(state, record):
            ERASED_RECORD.put(state, copy, entry=tombstone)
        for version in versions:
            entry = RECORD_VERSION.get(state, copy, version) or RECORD.get(state, copy)
            content = entry.content if entry and entry.version == version else None
            if content is not None and TOMBSTONE.get(state, content.ciphertext) is None:
                set_tombstone(request, content.ciphertext, tombstone)
                count += 1
    return count


def _erase_versions(
    request: Request, action: RecordMove, old: RecordEntry, moved: MovedEntry
) -> None:
    """Erases the newest remaining versions of a moved record, whose last version is `old`."""
    if is_held(request.state, owner_of(action.record), None, request.member):
        raise Rejected("erasure.on_hold", "record")
    left = max(0, moved.unerased - MOVE_VERSIONS_MAX)
    versions = range(left + 1, moved.unerased + 1)
    for version in versions:
        entry = RECORD_VERSION.get(request.state, action.record, version) or old
        if entry.content is not None:
            set_tombstone(request, entry.content.ciphertext, TombstoneEntry(action.to))
    MOVED.put(request.state, action.to, entry=MovedEntry(moved.record, moved.moved_ms, left))
    erase_in_copies(request, action.record, versions, TombstoneEntry(action.to))


def _check_logged(
    request: Request, cited: bytes, record: bytes, change: IdentityChangeEntry
) -> None:
    """Rejects a move unless the access `cited` is a logged read of `record` by the proposer of the
    separation `change`."""
    access = ACCESS.get(request.state, cited)
    target = target_of(request.state, record)
    assert target is not None, "an existing record must have a category"
    if (
        access is None
        or access.flagged
        or (owner_of(cited), access.actor) != (target.patient, change.proposer.principal)
        or AccessedContent(target.category, target.author) not in access.contents
        or (access.records and record not in access.records)
    ):
        raise Rejected("record.move_not_logged", "access")


def own_record(request: Request, record: bytes, field: str) -> RecordEntry:
    """Returns the entry of `record`, which the sender's organization must have written."""
    entry = request.state.read(RECORD.key(record), RECORD)
    if entry is None:
        raise Rejected("record.unknown", field)
    if request.organization is None or request.organization != entry.organization:
        raise Rejected("record.not_author", field)
    return entry
