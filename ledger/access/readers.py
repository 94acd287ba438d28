"""The rule by which a reader's organization discloses the reader's name to the patient."""

from chain.errors import Rejected
from ledger.ids import owner_of
from ledger.notes import keep_note
from ledger.records.scopes import check_open
from ledger.request import Request
from ledger.schema.consent import ACCESS, READER, ReaderEntry, ReaderIntroduce


def introduce(request: Request, action: ReaderIntroduce) -> None:
    """Stores the sealed name of the reader of a logged access, replacing an earlier name."""
    access = ACCESS.get(request.state, action.access)
    if access is None:
        raise Rejected("access.unknown", "access")
    if access.organization is None or access.organization != request.organization:
        raise Rejected("reader.not_colleague", "access")
    patient = owner_of(action.access)
    check_open(request.state, patient, (), "access")
    entry = ReaderEntry(access.organization, action.note, request.block.timestamp_ms)
    READER.put(request.state, patient, access.actor, entry=entry)
    keep_note(request, patient, action.note)
