"""Rules for source messages, such as the HL7 v2 messages from which a gateway derived records.

A source is not a record and has no category key, so no consent, grant or custodian can reach it.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.ids import organization_owner, owner_of
from ledger.records.legal_holds import is_held
from ledger.records.moves import own_record
from ledger.records.scopes import is_record_erased, set_tombstone
from ledger.request import Request
from ledger.schema.care import TOMBSTONE, TombstoneEntry
from ledger.schema.record import (
    SOURCE,
    SOURCE_TRANSACTIONS_MAX,
    SourceEntry,
    SourceErase,
    SourcePut,
)
from ledger.succession import acting_for


def put(request: Request, action: SourcePut) -> None:
    """Stores a source under each patient id that it concerns, or extends its list of records."""
    state, owners = request.state, sorted(set(map(owner_of, action.records)))
    if owner_of(action.source) not in owners:
        raise Rejected("record.unknown", "source")
    for record in action.records:
        if own_record(request, record, "records").retracted:
            raise Rejected("record.retracted", "records")
        if is_record_erased(state, record):
            raise Rejected("scope.erased", "records")
    entry = SOURCE.get(state, owner_of(action.source), request.author, action.source)
    if entry is None:
        now_ms = request.block.timestamp_ms
        entry = SourceEntry(
            request.member, action.records, action.ciphertext, action.key_commitment, now_ms, ()
        )
    elif action.ciphertext is not None or not set(entry.records) <= set(action.records):
        raise Rejected("record.exists", "source")
    transactions = (*entry.transactions, request.transaction_id)[:SOURCE_TRANSACTIONS_MAX]
    entry = replace(entry, records=action.records, transactions=transactions)
    for owner in owners:
        SOURCE.put(state, owner, request.author, action.source, entry=entry)


def put_weight(action: SourcePut) -> int:
    """Returns the part of a `source.put` action's weight that depends on its size."""
    return len(set(map(owner_of, action.records))) + len(action.records) // 4


def erase(request: Request, action: SourceErase) -> None:
    """Withdraws a source of the sender's organization, or of a member that it succeeds."""
    if acting_for(request.state, action.author) != request.member:
        raise Rejected("record.not_author", "author")
    withdraw(request, action.author, action.source)


def withdraw(request: Request, author: str, source: bytes) -> None:
    """Makes a source unreadable, and erases its content unless a legal hold keeps it."""
    state, patient, owner = request.state, owner_of(source), organization_owner(author)
    entry = SOURCE.get(state, patient, owner, source)
    if entry is None or entry.ciphertext is None:
        raise Rejected("record.unknown", "source")
    if TOMBSTONE.get(state, entry.ciphertext) is not None:
        return
    if not is_held(state, patient, None, author):
        set_tombstone(request, entry.ciphertext, TombstoneEntry(source))
    elif not entry.withdrawn:
        SOURCE.put(state, patient, owner, source, entry=replace(entry, withdrawn=True))
