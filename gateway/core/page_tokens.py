"""Pagination tokens that only the gateway can read or create.

AES-SIV (RFC 5297) binds each token to its context, so it is invalid for any other list or reader.
"""

from base64 import b64decode, urlsafe_b64encode
from binascii import Error
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

TOKEN_CHARACTERS_MAX: Final = 400


def seal_page(body: bytes, key: bytes, *context: bytes) -> str:
    """Encrypts `body` with `key` into a page token. `*context` identifies the list and reader for
    which the token is valid."""
    return urlsafe_b64encode(AESSIV(key).encrypt(body, _associated(context)), padded=False).decode()


def open_page(token: str, key: bytes, *context: bytes) -> bytes | None:
    """Decrypts a page token with `key`. Returns None if it is invalid, or was created for another
    list or reader than `*context` identifies."""
    try:
        return AESSIV(key).decrypt(_decode(token), _associated(context))
    except InvalidTag:
        return None


def _decode(token: str) -> bytes:
    """Decodes a base64 token. Returns empty bytes unless the encoding is canonical."""
    if len(token) > TOKEN_CHARACTERS_MAX or not token.isascii():
        return b""
    try:
        raw = b64decode(token, b"-_", padded=False, ignorechars=b"")
    except Error:
        return b""
    return raw if urlsafe_b64encode(raw, padded=False).decode() == token else b""


def _associated(context: tuple[bytes, ...]) -> list[bytes]:
    return [b"".join(len(part).to_bytes(4, "big") + part for part in context)]
