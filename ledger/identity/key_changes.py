"""What follows when a patient or a proxy gets a new encryption key: every epoch that the old one
opens ends, and what was released to it can be released again (ADR 0040)."""

from typing import Final

from chain.types import PrincipalKind
from ledger.notes import keep_note
from ledger.records.scopes import end_epochs
from ledger.request import Request
from ledger.schema.record import RELEASE, ReleaseEntry
from ledger.schema.recovery import (
    HELD_KEYS,
    HELD_PATIENTS_MAX,
    KEY_CHANGE,
    HeldKeysEntry,
    KeyChangeEntry,
)
from ledger.state import EntryReader

WEIGHT: Final = 3 + HELD_PATIENTS_MAX
"""The writes of `record_change`."""


def record_change(request: Request, person: bytes, kind: PrincipalKind) -> None:
    """Ends the epochs of `person`, and of the patients for whom they have read as a proxy."""
    change = KeyChangeEntry(request.block.timestamp_ms)
    KEY_CHANGE.put(request.state, person, entry=change)
    if kind == "patient":
        end_epochs(request, person, ())
    held = HELD_KEYS.get(request.state, person)
    if held is not None:
        for patient in held.patients:
            end_epochs(request, patient, ())
        HELD_KEYS.put(request.state, person, entry=None)


def record_holder(request: Request, proxy: bytes, patient: bytes) -> None:
    """Records that `proxy` has a category key of `patient`."""
    held = HELD_KEYS.get(request.state, proxy)
    others = [] if held is None else [each for each in held.patients if each != patient]
    if len(others) == HELD_PATIENTS_MAX:
        # The weight of a key change has to be known. Whose epochs have ended needs no entry.
        end_epochs(request, others.pop(0), ())
    HELD_KEYS.put(request.state, proxy, entry=HeldKeysEntry((*others, patient)))


def changed_ms(state: EntryReader, person: bytes) -> int:
    """When `person` last got a new encryption key; 0 if they never did."""
    change = KEY_CHANGE.get(state, person)
    return 0 if change is None else change.changed_ms


def is_released(state: EntryReader, place: bytes, reader: bytes) -> bool:
    """True if the release under the key `place` exists, and is for the reader's present key."""
    release = state.read(place, RELEASE)
    return release is not None and release.released_ms > changed_ms(state, reader)


def write_release(request: Request, patient: bytes, place: bytes, entry: ReleaseEntry) -> None:
    """Writes a release. The erasure of the patient still finds the one that it replaces."""
    replaced = request.state.read(place, RELEASE)
    if replaced is not None:
        keep_note(request, patient, replaced.sealed)
    request.state.write(place, RELEASE, entry)
