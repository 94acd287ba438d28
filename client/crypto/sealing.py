"""Seals a secret to one recipient's public key with HPKE (RFC 9180) in base mode.

The only suite, number 2, combines ML-KEM-768 and X25519, so that stored data stays confidential
even if one of them is broken later. It uses HKDF-SHA256 and AES-256-GCM. A raw public key is 1,184
bytes of ML-KEM-768 followed by 32 bytes of X25519. A private key is a 32-byte seed that SHAKE-256
expands to the 64-byte ML-KEM-768 seed and the X25519 key (X-Wing, draft-connolly-cfrg-xwing-kem,
section 5.2).
"""

from collections.abc import Callable
from functools import cached_property
from hashlib import shake_256
from itertools import count
from typing import Annotated, Final, TypeAlias

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey, MLKEM768PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hpke import (
    AEAD,
    KDF,
    KEM,
    MLKEM768X25519PrivateKey,
    MLKEM768X25519PublicKey,
    Suite,
)
from msgspec import Meta

from chain.errors import InvalidMessage
from chain.keys import ENCRYPTION_SUITE, EncryptionKey, check_encryption_key, check_encryption_suite
from chain.types import Unsigned
from client.errors import Tampered
from client.redacted import Redacted

Random: TypeAlias = Callable[[int], bytes]
"""A source of random bytes, such as `os.urandom` or a seeded generator in tests."""

_MLKEM_PUBLIC_BYTES: Final = 1_184
_MLKEM_SEED_BYTES: Final = 64
_X25519_BYTES: Final = 32

PRIVATE_BYTES: Final = 32
SEALED_BYTES_MAX: Final = 2_048
"""The size limit of a sealed key. A 32-byte key seals to 1,168 bytes."""

_HPKE: Final = Suite(KEM.MLKEM768_X25519, KDF.HKDF_SHA256, AEAD.AES_256_GCM)


class PrivateKey(Redacted, frozen=True, dict=True, gc=True):
    """A raw private encryption key. Its `repr` does not reveal the secret."""

    suite: Unsigned
    secret: Annotated[bytes, Meta(min_length=PRIVATE_BYTES, max_length=PRIVATE_BYTES)]

    @cached_property
    def parts(self) -> tuple[MLKEM768PrivateKey, X25519PrivateKey]:
        """The two keys that the seed expands to. Raises `InvalidMessage` if the key is invalid."""
        check_private_key(self, "private_key")
        secret = shake_256(self.secret).digest(_MLKEM_SEED_BYTES + _X25519_BYTES)
        return (
            MLKEM768PrivateKey.from_seed_bytes(secret[:_MLKEM_SEED_BYTES]),
            X25519PrivateKey.from_private_bytes(secret[_MLKEM_SEED_BYTES:]),
        )

    @cached_property
    def public(self) -> EncryptionKey:
        mlkem, x25519 = self.parts
        raw = mlkem.public_key().public_bytes_raw() + x25519.public_key().public_bytes_raw()
        return EncryptionKey(self.suite, raw)


def new_private_key(random: Random) -> PrivateKey:
    return PrivateKey(ENCRYPTION_SUITE, random(PRIVATE_BYTES))


def check_private_key(key: PrivateKey, field: str) -> None:
    """Raises `InvalidMessage` if `key` has an unknown cipher suite or the wrong length."""
    check_encryption_suite(key.suite, field)
    if len(key.secret) != PRIVATE_BYTES:
        raise InvalidMessage("key.wrong_length", field, f"expected a key of {PRIVATE_BYTES} bytes")


def seal(plaintext: bytes, to: EncryptionKey, info: bytes) -> bytes:
    """Encrypts `plaintext` to the public key `to`, bound to the context `info`.

    Returns the encapsulated key followed by the ciphertext (RFC 9180). Raises `InvalidMessage` if
    the public key is invalid.
    """
    check_encryption_key(to, "encryption_key")
    try:
        mlkem = MLKEM768PublicKey.from_public_bytes(to.public[:_MLKEM_PUBLIC_BYTES])
        x25519 = X25519PublicKey.from_public_bytes(to.public[_MLKEM_PUBLIC_BYTES:])
        return _HPKE.encrypt(plaintext, MLKEM768X25519PublicKey(mlkem, x25519), info=info)
    except ValueError:
        raise InvalidMessage("key.invalid_point", "encryption_key", "invalid public key") from None


def open_sealed(sealed: bytes, key: PrivateKey, info: bytes) -> bytes:
    """Decrypts the output of `seal`. `info` must be the HPKE context that was used for sealing.
    Raises `Tampered` if `key` or `info` is wrong, or if `sealed` was modified."""
    try:
        return _HPKE.decrypt(sealed, MLKEM768X25519PrivateKey(*key.parts), info=info)
    except InvalidTag, ValueError:
        raise Tampered(
            "sealing.does_not_open",
            "the sealed key was modified, was made for other data, or was sealed to another key",
            "download the sealed key again from another node",
        ) from None


def seeded(secret: bytes) -> Random:
    """Returns a deterministic source of pseudorandom bytes, seeded with `secret`."""
    calls = count()
    return lambda size: shake_256(next(calls).to_bytes(8) + secret).digest(size)
