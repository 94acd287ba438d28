"""The code on a patient's card: their pseudonym and a fingerprint of their encryption key.

It is short and in upper case, so that it fits a small QR code. Whoever scans it fetches the key
from the ledger; the fingerprint shows whether the patient held that key when the card was made.
It is no secret, and permits nothing.
"""

from hashlib import sha256
from typing import Final

from chain.keys import EncryptionKey

_FINGERPRINT_BYTES: Final = 16


def card_code(patient: bytes, key: EncryptionKey) -> str:
    """`MEDLOCK:PSEUDONYM:FINGERPRINT`, 73 characters."""
    digest = sha256(b"medlock card" + patient + bytes((key.suite,)) + key.public).digest()
    return f"medlock:{patient.hex()}:{digest[:_FINGERPRINT_BYTES].hex()}".upper()
