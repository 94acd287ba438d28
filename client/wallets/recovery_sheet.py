"""The printable recovery code that contains the keys of a patient or proxy.

It is the Base32 encoding of the kind (0 patient, 1 proxy), ID, signing seed, the suite and seed of
each encryption key (newest first), and a three-byte SHA-256 checksum. `web/static/lib/sheet.js`
implements the same format.
"""

import base64
import re
from hashlib import sha256
from textwrap import wrap
from typing import Final

from chain.errors import InvalidMessage
from client.crypto.sealing import PrivateKey, check_private_key
from client.errors import WalletError
from client.wallets.wallet import PRIVATE_KEYS_MAX, Wallet
from ledger.schema.identity import PROXY_KINDS

_HEAD_BYTES: Final = 1 + 16 + 32
_KEY_BYTES: Final = 1 + 32
_CHECK_BYTES: Final = 3
_LOOK_ALIKE: Final = str.maketrans("018", "OIB")


def sheet_code(wallet: Wallet) -> str:
    """Returns the recovery code for a wallet's newest keys, in groups of four characters."""
    key = wallet.encryption_keys[0]
    kind = bytes([PROXY_KINDS.index(wallet.kind)])
    raw = kind + wallet.principal + wallet.signing_seed + bytes([key.suite]) + key.secret
    return " ".join(wrap(base64.b32encode(raw + _check(raw), padded=False).decode(), 4))


def wallet_from_sheet(code: str) -> Wallet:
    """Restores a wallet from a recovery code, ignoring spaces. Raises `WalletError` on a typo."""
    text = re.sub(r"[\s-]", "", code).upper().translate(_LOOK_ALIKE)
    try:
        return _wallet(base64.b32decode(text, padded=False))
    except ValueError, InvalidMessage:
        raise WalletError(
            "sheet.mistyped",
            "this is not a valid recovery code",
            "compare each group of characters with your recovery sheet",
        ) from None


def _wallet(decoded: bytes) -> Wallet:
    raw, check = decoded[:-_CHECK_BYTES], decoded[-_CHECK_BYTES:]
    starts = range(_HEAD_BYTES, len(raw), _KEY_BYTES)
    if check != _check(raw) or not 1 <= len(starts) <= PRIVATE_KEYS_MAX or raw[0] > 1:
        raise ValueError("the recovery code has a wrong checksum or format")
    keys = tuple(PrivateKey(raw[at], raw[at + 1 : at + _KEY_BYTES]) for at in starts)
    for key in keys:
        check_private_key(key, "sheet")
    return Wallet(None, raw[1:17], PROXY_KINDS[raw[0]], raw[17:_HEAD_BYTES], keys)


def _check(raw: bytes) -> bytes:
    return sha256(raw).digest()[:_CHECK_BYTES]
