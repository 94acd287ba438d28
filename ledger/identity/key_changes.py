"""Handles a change of a patient's or proxy's encryption key (ADR 0040). Category keys that the old
key can decrypt are no longer used for new records, and can be granted again to the new key."""

from typing import Final

from msgspec.structs import replace

from chain.types import PrincipalKind
from ledger.notes import keep_note
from ledger.records.scopes import end_epochs, end_epochs_of_id
from ledger.request import Request
from ledger.schema.person import PERSON_IDS_MAX
from ledger.schema.record import KEY_GRANT, KeyGrantEntry
from ledger.schema.recovery import (
    HELD_KEYS,
    HELD_PATIENTS_MAX,
    KEY_CHANGE,
    HeldKeysEntry,
    KeyChangeEntry,
)
from ledger.state import EntryReader

WEIGHT: Final = 2 + PERSON_IDS_MAX + HELD_PATIENTS_MAX
"""The maximum number of state writes that recording a person's key change can cause."""


def record_change(request: Request, person: bytes, kind: PrincipalKind) -> None:
    """Records that `person`, a patient or proxy (`kind`), has a new encryption key. This retires
    the category keys of their own records, and of each patient whose keys they got as a proxy."""
    change = KeyChangeEntry(request.block.timestamp_ms)
    KEY_CHANGE.put(request.state, person, entry=change)
    if kind == "patient":
        end_epochs(request, person, ())
    held = HELD_KEYS.get(request.state, person)
    if held is not None:
        for patient in held.patients:
            end_epochs_of_id(request, patient, ())
        HELD_KEYS.put(request.state, person, entry=None)


def record_holder(request: Request, proxy: bytes, patient: bytes) -> None:
    """Records that `proxy` has category keys of `patient`, so that those keys are rotated if the
    proxy's encryption key changes."""
    held = HELD_KEYS.get(request.state, proxy)
    others = [] if held is None else [other for other in held.patients if other != patient]
    if len(others) == HELD_PATIENTS_MAX:
        # The list must be bounded to bound a key change's weight. Ending epochs frees a slot.
        end_epochs_of_id(request, others.pop(0), ())
    HELD_KEYS.put(request.state, proxy, entry=HeldKeysEntry((*others, patient)))


def changed_ms(state: EntryReader, person: bytes) -> int:
    """Returns the block time at which the person's encryption key last changed, or 0 if never."""
    change = KEY_CHANGE.get(state, person)
    return 0 if change is None else change.changed_ms


def is_granted(state: EntryReader, state_key: bytes, reader: bytes) -> bool:
    """Returns True if a whole key is granted at `state_key`, sealed to `reader`'s current key."""
    key_grant = state.read(state_key, KEY_GRANT)
    if key_grant is None or key_grant.sealed is None:
        return False
    return key_grant.granted_ms > changed_ms(state, reader)


def write_key_grant(
    request: Request, patient: bytes, state_key: bytes, entry: KeyGrantEntry
) -> None:
    """Stores a key grant. If it replaces an earlier grant, that grant's attachment is listed under
    the patient, so that an erasure still deletes it. Its shares stay in the entry."""
    replaced = request.state.read(state_key, KEY_GRANT)
    if replaced is not None:
        keep_note(request, patient, replaced.sealed)
        entry = replace(entry, shares=replaced.shares)
    request.state.write(state_key, KEY_GRANT, entry)
