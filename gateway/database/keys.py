"""Keyed hashes and sealing, for values that whoever runs the database must not read."""

import os
from hashlib import blake2b
from typing import Final

from nacl import bindings
from nacl.exceptions import CryptoError

from gateway.database.errors import DatabaseProblem

_NONCE_BYTES: Final = bindings.crypto_aead_xchacha20poly1305_ietf_NPUBBYTES


class Keys:
    """Everything that is derived from the vault key (32 bytes)."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self._hash = blake2b(key=self.derive(b"hash"), digest_size=16)
        self._sealing = self.derive(b"seal")

    def derive(self, purpose: bytes) -> bytes:
        """The 32-byte key for `purpose` (at most 16 bytes)."""
        return blake2b(key=self._secret, person=purpose, digest_size=32).digest()

    def tag(self, *parts: bytes | str) -> bytes:
        """A keyed hash of 16 bytes. The boundaries between `parts` count."""
        state = self._hash.copy()
        state.update(_joined(parts))
        return state.digest()

    def number(self, *parts: bytes | str) -> int:
        """A keyed hash of 63 bits, which fits a `bigint`."""
        return int.from_bytes(self.tag(*parts)[:8]) >> 1

    def seal(self, plain: bytes, *context: bytes | str) -> bytes:
        """Encrypts with XChaCha20-Poly1305. `context` names the row, so that the value cannot be
        moved to another."""
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + bindings.crypto_aead_xchacha20poly1305_ietf_encrypt(
            plain, _joined(context), nonce, self._sealing
        )

    def open(self, sealed: bytes, *context: bytes | str) -> bytes:
        """Reverses `seal`. Raises `DatabaseProblem` if the value was changed or moved."""
        try:
            return bindings.crypto_aead_xchacha20poly1305_ietf_decrypt(
                sealed[_NONCE_BYTES:], _joined(context), sealed[:_NONCE_BYTES], self._sealing
            )
        except (CryptoError, ValueError):
            raise DatabaseProblem("database.damaged") from None


def _joined(parts: tuple[bytes | str, ...]) -> bytes:
    joined = b""
    for part in parts:
        raw = part.encode(errors="surrogatepass") if isinstance(part, str) else part
        joined += len(raw).to_bytes(4) + raw
    return joined
