"""The code on a patient's card: the pseudonym and a fingerprint of the encryption key.

It is short and uppercase to fit a small QR code. A scanner fetches the key from the ledger and
checks it against the fingerprint. The code is not secret and grants no access.
"""

from hashlib import sha256
from typing import Final

from chain.keys import EncryptionKey

_FINGERPRINT_BYTES: Final = 16


def card_code(patient: bytes, key: EncryptionKey) -> str:
    """Returns the 73-character card code `MEDLOCK:PSEUDONYM:FINGERPRINT`."""
    digest = sha256(b"medlock card" + patient + bytes((key.suite,)) + key.public).digest()
    return f"medlock:{patient.hex()}:{digest[:_FINGERPRINT_BYTES].hex()}".upper()
