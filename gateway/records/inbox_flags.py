"""Finds the Flags by which members say that a message about a patient awaits a check there."""

from contextlib import suppress

from client.inbox_flags import flag_ids, is_raised
from gateway.core.errors import ReadError
from gateway.records.permissions import Permissions
from ledger.ids import emergency_summary
from ledger.records.scopes import is_record_erased
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import EntryReader


def current_flag(
    state: EntryReader, patient: bytes, author: bytes
) -> tuple[bytes, RecordEntry | None] | None:
    """Returns the ID of the Flag of `author` for `patient`, and its entry unless it is still to be
    written. Returns None if all of its IDs are used up."""
    for record in flag_ids(patient, author):
        entry = RECORD.get(state, record)
        if entry is None or not (entry.retracted or is_record_erased(state, record)):
            return record, entry
    return None


def flagging_members(permissions: Permissions, patient: bytes) -> set[str]:
    """Returns the members whose Flag for `patient` is raised, if the requester may read it."""
    members = set()
    summary = emergency_summary(patient)
    with suppress(ReadError):  # The patient is unknown to this requester.
        authors = [
            group.author for group in permissions.groups(patient) if group.category == summary
        ]
        for author in authors:
            record, entry = current_flag(permissions.state, patient, author) or (b"", None)
            if entry is None or entry.organization is None or not is_raised(entry):
                continue
            if permissions.sees(patient, summary, author, record):
                members.add(entry.organization)
    return members
