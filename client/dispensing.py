"""Patient tags, which link a dispensing to a patient in a way that only the dispenser can read.

A tag is a message authentication code (MAC) over the event's ID and the dispenser's own ID for the
patient. No mapping is stored: after a recall, the dispenser computes its patients' tags and looks
for them on the recalled packs (invariant 14 of docs/ledger.md). Without the dispenser's key, a tag
reveals nothing, not even whether two tags belong to the same patient.
"""

from collections.abc import Iterable, Sequence
from hmac import compare_digest
from hmac import new as keyed
from typing import Final

from client.wallets.wallet import Wallet

TAG_BYTES: Final = 16
_PURPOSE: Final = b"medlock dispense tags"


def tag_keys(wallet: Wallet) -> tuple[bytes, ...]:
    """Derives the secret keys that patient tags are computed with, one from each organization key
    in the wallet."""
    return tuple(keyed(key.secret, _PURPOSE, "sha256").digest() for key in wallet.organization_keys)


def tag_of(key: bytes, patient: str, event_id: str) -> bytes:
    """Returns the patient tag, a hash under the secret `key`, that links an event to `patient`.
    `patient` is the pharmacy's own ID for the person, and must be the same every time."""
    named = len(patient.encode()).to_bytes(4, "big") + patient.encode() + event_id.encode()
    return keyed(key, named, "sha256").digest()[:TAG_BYTES]


def tags_of(wallet: Wallet, patient: str, event_id: str) -> tuple[bytes, ...]:
    """Returns the patient tags that could link an event to `patient`: one for each organization key
    in `wallet`, starting with the active key."""
    return tuple(tag_of(key, patient, event_id) for key in tag_keys(wallet))


def patient_of(
    keys: Sequence[bytes], tag: bytes, event_id: str, patients: Iterable[str]
) -> str | None:
    """Returns the patient in `patients` for whom the event's patient `tag` was computed, or None.
    `keys` are the secrets with which the organization may have computed the tag."""
    for patient in patients:
        for key in keys:
            if compare_digest(tag_of(key, patient, event_id), tag):
                return patient
    return None
