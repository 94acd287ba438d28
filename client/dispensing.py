"""To whom something was dispensed: a keyed tag on the chain, which only the site can resolve.

The tag is a MAC over the event's id and the site's own name for the patient. Nothing is stored:
after a recall, the site computes the tags of its patients and finds those on the recalled packs
(invariant 14 of docs/ledger.md). Without the site's key, a tag reveals nothing, not even whether
two tags are for the same patient.
"""

from collections.abc import Iterable, Sequence
from hmac import compare_digest
from hmac import new as keyed
from typing import Final

from client.wallets.wallet import Wallet

TAG_BYTES: Final = 16
_PURPOSE: Final = b"medlock dispense tags"


def tag_keys(wallet: Wallet) -> tuple[bytes, ...]:
    """The organization's keys for tags, the newest first; none if the wallet does not have the
    organization's keys."""
    return tuple(keyed(key.secret, _PURPOSE, "sha256").digest() for key in wallet.organization_keys)


def tag_of(key: bytes, patient: str, event_id: str) -> bytes:
    """The tag for `patient`, in the spelling that the site always uses, on an event."""
    named = len(patient.encode()).to_bytes(4, "big") + patient.encode() + event_id.encode()
    return keyed(key, named, "sha256").digest()[:TAG_BYTES]


def tags_of(wallet: Wallet, patient: str, event_id: str) -> tuple[bytes, ...]:
    """The tags for `patient` on an event under each of the organization's keys, the newest
    first."""
    return tuple(tag_of(key, patient, event_id) for key in tag_keys(wallet))


def patient_of(
    keys: Sequence[bytes], tag: bytes, event_id: str, patients: Iterable[str]
) -> str | None:
    """The one of `patients` for whom the tag on an event is; None if there is none."""
    for patient in patients:
        for key in keys:
            if compare_digest(tag_of(key, patient, event_id), tag):
                return patient
    return None
