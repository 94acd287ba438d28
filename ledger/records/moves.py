"""Rules for moving records after a separation or a join (invariant 17 of docs/ledger.md). Moving a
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
from ledger.schema.person import MOVED, MovedEntry, RecordMove
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader


def check_movable(
    request: Request, change: IdentityChangeEntry, records: Iterable[bytes], field: str
) -> None:
    """Checks that `records` can move to another patient: the sender's organization must have
    written them, and the proposer of the separation or join `change` must be able to read them."""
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


def _assigns(state: EntryReader, change: bytes, entry: IdentityChangeEntry, record: bytes) -> bool:
    """Returns True if the completed separation or join `entry`, whose id is `change`, is still in
    effect and requires `record` to be moved."""
    if entry.kind == "join":
        link = persons.join_of(state, owner_of(record))
        return link is not None and link.change == change
    return record in entry.records and persons.are_separated(state, *entry.patients[:2])


def move(request: Request, action: RecordMove) -> None:
    """Erases a record that was filed under the wrong patient id, after its author has written a
    copy under the right one."""
    old, new = (_own(request, *each) for each in ((action.record, "record"), (action.to, "to")))
    change = IDENTITY_CHANGE.get(request.state, action.change)
    patient, other = owner_of(action.record), owner_of(action.to)
    if (
        change is None
        or change.status != "completed"
        or change.patients[1:2] != (other,)  # A change of keys may name only one patient.
        or not _assigns(request.state, action.change, change, action.record)
    ):
        raise Rejected("record.not_separated", "change")
    check_movable(request, change, (action.record,), "record")
    _check_logged(request, action, change)
    if is_record_erased(request.state, action.to):
        raise Rejected("scope.erased", "to")
    if not old.version == new.version == action.version or old.retracted != new.retracted:
        raise Rejected("record.not_copied", "version")
    if MOVED.get(request.state, action.to) is not None:
        raise Rejected("record.not_copied", "to")
    if is_restricted(request.state, action.record) and not is_restricted(request.state, action.to):
        raise Rejected("record.restricted", "to")
    if is_held(request.state, patient, None):
        raise Rejected("erasure.on_hold", "record")
    tombstone = TombstoneEntry(action.to)
    ERASED_RECORD.put(request.state, action.record, entry=tombstone)
    for content in ciphertexts(request.state, action.record, old):
        set_tombstone(request, content, tombstone)
    moved = MovedEntry(action.record, request.block.timestamp_ms)
    MOVED.put(request.state, action.to, entry=moved)


def _check_logged(request: Request, action: RecordMove, change: IdentityChangeEntry) -> None:
    """Rejects the record move `action` unless it cites a logged read of the record by the proposer
    of the separation or join `change`."""
    access = ACCESS.get(request.state, action.access)
    target = target_of(request.state, action.record)
    assert target is not None, "an existing record must have a category"
    if (
        access is None
        or access.flagged
        or (owner_of(action.access), access.actor) != (target.patient, change.proposer.principal)
        or AccessedContent(target.category, target.author) not in access.contents
        or (access.records and action.record not in access.records)
    ):
        raise Rejected("record.move_not_logged", "access")


def ciphertexts(state: EntryReader, record: bytes, current: RecordEntry) -> Iterable[bytes]:
    """Yields the ciphertext hashes of all versions of `record`. `current` is its latest version."""
    for version in range(1, current.version):
        earlier = RECORD_VERSION.get(state, record, version)
        if earlier is not None and earlier.content is not None:
            yield earlier.content.ciphertext
    if current.content is not None:
        yield current.content.ciphertext


def _own(request: Request, record: bytes, field: str) -> RecordEntry:
    """Returns the entry of `record`, which the sender's organization must have written."""
    entry = request.state.read(RECORD.key(record), RECORD)
    if entry is None:
        raise Rejected("record.unknown", field)
    if request.organization is None or request.organization != entry.organization:
        raise Rejected("record.not_author", field)
    return entry
