"""Sealed notes: free text of which only the hash is stored on the chain."""

from ledger.request import Request
from ledger.schema.record import NOTE, NoteEntry


def keep_note(request: Request, patient: bytes, note: bytes | None) -> None:
    """Indexes the hash of an encrypted note under its patient, so that an erasure can find it."""
    if note is not None:
        entry = NoteEntry(request.block.timestamp_ms)
        NOTE.put(request.state, patient, note, entry=entry)
