"""Patient tags, which link a dispensing to a patient in a way that only the dispenser can read.

A tag is a keyed hash of the dispenser's own ID for the patient, encrypted as one AES block under a
key that depends on the event's ID. No mapping is stored: after a recall, the dispenser decrypts the
tags and looks up the hash of each patient among them (invariant 14 of docs/internals/ledger.md).
Without the dispenser's key, a tag reveals nothing, not even whether two tags belong to the same
patient.
"""

from collections.abc import Mapping, Sequence
from hmac import digest
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from client.wallets.wallet import Wallet

TAG_BYTES: Final = 16
_PURPOSE: Final = b"medlock dispense tags"


def tag_keys(wallet: Wallet) -> tuple[bytes, ...]:
    """Derives the secret keys that patient tags are computed with, one from each organization key
    in the wallet."""
    return tuple(digest(key.secret, _PURPOSE, "sha256") for key in wallet.organization_keys)


def tag_of(key: bytes, patient: str, event_id: str) -> bytes:
    """Returns the patient tag that links an event to `patient` under the secret `key`.
    `patient` is the pharmacy's own ID for the person, and must be the same every time."""
    return _cipher(key, event_id).encryptor().update(_hashed(key, patient))


def tags_of(wallet: Wallet, patient: str, event_id: str) -> tuple[bytes, ...]:
    """Returns the patient tags that could link an event to `patient`: one for each organization key
    in `wallet`, starting with the active key."""
    return tuple(tag_of(key, patient, event_id) for key in tag_keys(wallet))


def patients_of(
    keys: Sequence[bytes], events: Mapping[int, tuple[bytes, str]], patients: Sequence[str]
) -> dict[int, str]:
    """Maps each event number to its patient, if that is one of `patients`. `events` has the
    (patient tag, event ID) of each number, and `keys` are the secrets that may have been used."""
    found: dict[int, str] = {}
    # An export can pad the IDs, whereas HTTP strips the header that named the patient.
    patients = [*patients, *(bare for patient in patients if (bare := patient.strip()) != patient)]
    for key in keys:
        wanted: dict[bytes, list[int]] = {}
        for number in events.keys() - found.keys():
            tag, event_id = events[number]
            wanted.setdefault(_cipher(key, event_id).decryptor().update(tag), []).append(number)
        if not wanted:
            continue
        for patient in patients:
            for number in wanted.get(_hashed(key, patient), ()):
                found[number] = patient
    return found


def _hashed(key: bytes, patient: str) -> bytes:
    return digest(key, b"patient " + patient.encode(), "sha256")[:TAG_BYTES]


def _cipher(key: bytes, event_id: str) -> Cipher[modes.ECB]:
    secret = digest(key, b"event " + event_id.encode(), "sha256")
    return Cipher(algorithms.AES(secret), modes.ECB())  # noqa: S305 - a tag is a single block
