"""Keyed hashing and encryption for values that the database administrator must not read."""

import os
from hashlib import blake2b
from typing import Final

from nacl import bindings

SECRET_BYTES: Final = 32
_NONCE_BYTES: Final = bindings.crypto_aead_xchacha20poly1305_ietf_NPUBBYTES


class Keys:
    """Hashes and encrypts database values with keys derived from the vault key.

    The first half of the vault key protects the database. The second half, which survives key
    rotation, is for hashes that must never change, such as those in record IDs.
    """

    def __init__(self, secret: bytes) -> None:
        self._secret, self._id_secret = secret[:SECRET_BYTES], secret[-SECRET_BYTES:]
        self._hash = blake2b(key=self.derive(b"hash"), digest_size=16)
        self._sealing = self.derive(b"seal")

    def derive(self, purpose: bytes) -> bytes:
        """Returns the 32-byte key for `purpose`, a label of at most 16 bytes."""
        return blake2b(key=self._secret, person=purpose, digest_size=32).digest()

    def derive_for_ids(self, purpose: bytes) -> bytes:
        """Returns a key for deriving IDs for `purpose`. Rotating the vault key does not change
        it."""
        return blake2b(key=self._id_secret, person=purpose, digest_size=32).digest()

    def tag(self, *parts: bytes | str) -> bytes:
        """Returns a 16-byte keyed hash of the arguments. ("ab", "c") and ("a", "bc") differ."""
        state = self._hash.copy()
        state.update(_joined(parts))
        return state.digest()

    def number(self, *parts: bytes | str) -> int:
        """Returns a keyed hash of the arguments as a 63-bit integer, for a `bigint` column."""
        return int.from_bytes(self.tag(*parts)[:8]) >> 1

    def seal(self, plain: bytes, *context: bytes | str) -> bytes:
        """Encrypts `plain` with XChaCha20-Poly1305. Pass values that identify its database row as
        further arguments, so that the ciphertext cannot be decrypted in another row."""
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + bindings.crypto_aead_xchacha20poly1305_ietf_encrypt(
            plain, _joined(context), nonce, self._sealing
        )

    def open(self, sealed: bytes, *context: bytes | str) -> bytes:
        """Decrypts `sealed`. Raises `CryptoError` if it was altered, or if the further
        arguments, which identify its database row, differ from those given to `seal`."""
        return bindings.crypto_aead_xchacha20poly1305_ietf_decrypt(
            sealed[_NONCE_BYTES:], _joined(context), sealed[:_NONCE_BYTES], self._sealing
        )


def _joined(parts: tuple[bytes | str, ...]) -> bytes:
    joined = b""
    for part in parts:
        raw = part.encode(errors="surrogatepass") if isinstance(part, str) else part
        joined += len(raw).to_bytes(4) + raw
    return joined
