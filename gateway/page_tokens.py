"""Pagination tokens that anyone can read but only the gateway can create.

HMAC-SHA-256 binds each token to its context, so it is invalid for any other list or reader.
"""

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import Error
from typing import Final

KEY_BYTES: Final = 32
TOKEN_CHARACTERS_MAX: Final = 400
_MAC_BYTES: Final = 32


def seal_page(body: bytes, key: bytes, *context: bytes) -> str:
    """Returns a pagination token for `body`, valid only with the same `key` and `context`."""
    return urlsafe_b64encode(_mac(body, key, context) + body).decode().rstrip("=")


def open_page(token: str, key: bytes, *context: bytes) -> bytes | None:
    """Returns the body of a token, or None if it was not created with this `key` and `context`."""
    raw = _decode(token)
    mac, body = raw[:_MAC_BYTES], raw[_MAC_BYTES:]
    return body if hmac.compare_digest(mac, _mac(body, key, context)) else None


def _decode(token: str) -> bytes:
    """Decodes a base64 token. Returns empty bytes unless the encoding is canonical."""
    if len(token) > TOKEN_CHARACTERS_MAX or not token.isascii():
        return b""
    try:
        raw = urlsafe_b64decode(token + "=" * (-len(token) % 4))
    except Error:
        return b""
    return raw if urlsafe_b64encode(raw).decode().rstrip("=") == token else b""


def _mac(body: bytes, key: bytes, context: tuple[bytes, ...]) -> bytes:
    assert len(key) == KEY_BYTES
    named = [len(each).to_bytes(4, "big") + each for each in context]
    return hmac.digest(key, b"".join((*named, body)), "sha256")
