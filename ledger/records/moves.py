"""Rules for moving records after a separation (invariant 17 of docs/ledger.md). Moving a
record requires reading it, which is logged as an access by the person who proposed that change."""

from collections.abc import Iterable

from chain.errors import Rejected
from ledger.access.decision import Actor, decide, is_restricted, target_of
from ledger.identity import persons
from ledger.ids import owner_of
from ledger.records.legal_holds import is_held
from ledger.records.scopes import is_record_erased, set_tombstone
from ledger.request import Request
from ledger.schema.care import ERASED_RECORD, TombstoneEntry
from ledger.schema.consent import ACCESS, AccessedContent
from ledger.schema.identity_change import IDENTITY_CHANGE, IdentityChangeEntry
from ledger.schema.person import MOVE_VERSIONS_MAX, MOVED, MovedEntry, RecordMove
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader


def check_movable(
    request: Request, change: IdentityChangeEntry, records: Iterable[bytes], field: str
) -> None:
    """Checks that `records` can move to another patient: the sender's organization must have
    written them, and the proposer of the separation `change` must be able to read them."""
    actor = Actor(change.proposer.principal, change.organization)
    for record in records:
        _own(request, record, field)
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
    old, new = (_own(request, *each) for each in ((action.record, "record"), (action.to, "to")))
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
        MOVED.put(request.state, action.to, entry=MovedEntry(action.record, None, 0))
        return
    if is_restricted(request.state, action.record) and not is_restricted(request.state, action.to):
        raise Rejected("record.restricted", "to")
    moved = MovedEntry(action.record, request.block.timestamp_ms, old.version)
    _erase_versions(request, action, old, moved)
    ERASED_RECORD.put(request.state, action.record, entry=TombstoneEntry(action.to))


def _erase_versions(
    request: Request, action: RecordMove, old: RecordEntry, moved: MovedEntry
) -> None:
    """Erases the newest remaining versions of a moved record, whose last version is `old`."""
    if is_held(request.state, owner_of(action.record), None, request.member):
        raise Rejected("erasure.on_hold", "record")
    left = max(0, moved.unerased - MOVE_VERSIONS_MAX)
    for version in range(left + 1, moved.unerased + 1):
        entry = RECORD_VERSION.get(request.state, action.record, version) or old
        if entry.content is not None:
            set_tombstone(request, entry.content.ciphertext, TombstoneEntry(action.to))
    MOVED.put(request.state, action.to, entry=MovedEntry(moved.record, moved.moved_ms, left))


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


def _own(request: Request, record: bytes, field: str) -> RecordEntry:
    """Returns the entry of `record`, which the sender's organization must have written."""
    entry = request.state.read(RECORD.key(record), RECORD)
    if entry is None:
        raise Rejected("record.unknown", field)
    if request.organization is None or request.organization != entry.organization:
        raise Rejected("record.not_author", field)
    return entry
