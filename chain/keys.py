"""Ed25519 signatures that are bound to one network and one kind of message.

The signed bytes are `b"medlock/1" ‖ genesis hash ‖ domain ‖ 0x00 ‖ canonical bytes` (pure Ed25519,
RFC 8032), so a signature cannot be replayed on another chain or as another kind of message.

A public key or signature starts with the number of its suite. Ed25519 is the only one (ADR 0062).
"""

from enum import Enum
from hashlib import sha256
from typing import Final

from nacl import bindings
from nacl.exceptions import CryptoError

from chain.codec import UNKNOWN_SUITE, Record
from chain.errors import InvalidMessage
from chain.types import SIGNATURE_BYTES, PublicKey, Unsigned

ED25519: Final = b"\1"
"""The suite number with which Ed25519 public keys and signatures start."""
ENCRYPTION_SUITE: Final = 2
"""The number of the only HPKE cipher suite (RFC 9180): ML-KEM-768 with X25519."""
ENCRYPTION_KEY_BYTES: Final = 1_184 + 32

_PREFIX: Final = b"medlock/1"
_X25519_BYTES: Final = 32
_X25519_PRIME: Final = 2**255 - 19
_X25519_SMALL_ORDER: Final = (
    0,
    1,
    _X25519_PRIME - 1,
    325606250916557431795983626356110631294008115727848805560023387167927233504,
    39382357235489614581723060781553021112529911719440698176882885853963445705823,
)
"""The X25519 public keys of order 1, 2, 4 and 8, on Curve25519 and its twist (RFC 7748, 6.1 and 7).
They are unsafe, because the shared secret is zero for every private key."""
_ML_KEM_VECTOR_BYTES: Final = 1_152
_ML_KEM_MODULUS: Final = 3_329
_ONES: Final = int.from_bytes(b"\1\0\0" * (_ML_KEM_VECTOR_BYTES // 3), "little")
"""A number with a 1 in each 24-bit slot. One slot of an ML-KEM key holds two coefficients."""
_COEFFICIENTS: Final = _ONES * 0xFFF
_HEADROOM: Final = _ONES * (0x1000 - _ML_KEM_MODULUS)
_CARRIES: Final = _ONES * 0x1000


class Domain(bytes, Enum):
    """Domain separators, one for each kind of signed message. Never reuse or change a value."""

    TRANSACTION = b"transaction"
    APPROVAL = b"approval"
    PRE_PREPARE = b"pre-prepare"
    PREPARE = b"prepare"
    COMMIT = b"commit"
    VIEW_CHANGE = b"view-change"
    NEW_VIEW = b"new-view"
    STATUS = b"status"
    READINESS = b"readiness"
    CARD = b"card"
    TRANSPORT_OWNER = b"transport-owner"
    RECOVERY = b"recovery"


class EncryptionKey(Record, frozen=True):
    """A public key to which secret keys are sealed, and the number of its cipher suite."""

    suite: Unsigned
    public: bytes

    @property
    def hash(self) -> bytes:
        """The public key's SHA-256 hash, a short stand-in for a key that can exceed a kilobyte."""
        return sha256(self.public).digest()


def payload(genesis_hash: bytes, domain: Domain, canonical: bytes) -> bytes:
    """Returns the bytes to sign for the encoded message `canonical`: the message, prefixed with the
    network's genesis hash and the kind of message (`domain`)."""
    return b"".join((_PREFIX, genesis_hash, domain, b"\0", canonical))


class SigningKey:
    """A private Ed25519 key. Its `repr` hides the key so that it cannot leak into a log."""

    __slots__ = ("_secret", "public")

    def __init__(self, seed: bytes) -> None:
        """Derives the key from `seed`, 32 bytes from a secure random source."""
        public, self._secret = bindings.crypto_sign_seed_keypair(seed)
        self.public = ED25519 + public

    def sign(self, genesis_hash: bytes, domain: Domain, canonical: bytes) -> bytes:
        """Signs the encoded message `canonical` for one network and one kind of message (`domain`).
        The signature is deterministic (RFC 8032 §5.1.6)."""
        return self.sign_raw(payload(genesis_hash, domain, canonical))

    def sign_raw(self, message: bytes) -> bytes:
        """Signs a message that has its own domain separation, such as a `payload` or a JWT."""
        return ED25519 + bindings.crypto_sign(message, self._secret)[: bindings.crypto_sign_BYTES]

    @property
    def seed(self) -> bytes:
        """The 32-byte secret seed. Store it only in encrypted form."""
        return self._secret[: bindings.crypto_sign_SEEDBYTES]

    def __repr__(self) -> str:
        return "SigningKey(…)"


def verify(public_key: bytes, signature: bytes, message: bytes) -> bool:
    """Returns whether `signature` is a valid signature of `message` under `public_key`.

    libsodium rejects non-canonical encodings and points of small order. It releases the GIL, so
    threads can verify in parallel.
    """
    # Nothing signs a signature's suite number, so it must be that of the key.
    if not (public_key[:1] == signature[:1] == ED25519 and len(signature) == SIGNATURE_BYTES):
        return False
    try:
        bindings.crypto_sign_open(signature[1:] + message, public_key[1:])
    except CryptoError, ValueError:
        return False
    return True


def without_suite(value: bytes) -> bytes:
    """Returns an Ed25519 public key or signature as RFC 8032 encodes it, for formats that name the
    algorithm elsewhere, such as JWT and X.509. Raises `InvalidMessage` for another suite."""
    check_suite(value, "key")
    return value[1:]


def check_suite(value: bytes, field: str) -> None:
    """Raises `InvalidMessage` for a public signing key or signature of an unknown suite. Call it
    when `verify` fails, so that the error does not call a newer algorithm a forgery."""
    if value[:1] != ED25519:
        raise InvalidMessage("key.unknown_suite", field, UNKNOWN_SUITE)


def check_public_key(public_key: PublicKey, field: str) -> None:
    """Raises `InvalidMessage` for a key that is of an unknown suite, off the curve, non-canonical
    or of small order."""
    check_suite(public_key, field)
    if not bindings.crypto_core_ed25519_is_valid_point(public_key[1:]):
        raise InvalidMessage("key.invalid_point", field, "not a valid Ed25519 public key")


def check_encryption_suite(suite: int, field: str) -> None:
    """Raises `InvalidMessage` unless `suite`, that of the encryption key `field`, is known."""
    if suite != ENCRYPTION_SUITE:
        cause = f"unknown encryption suite; expected {ENCRYPTION_SUITE}"
        raise InvalidMessage("key.unknown_suite", f"{field}.suite", cause)


def check_encryption_key(key: EncryptionKey, field: str) -> None:
    """Raises `InvalidMessage` for a key that cannot be sealed to: an unknown suite, a wrong length,
    an X25519 key of small order, or an ML-KEM key that fails FIPS 203, 7.2."""
    check_encryption_suite(key.suite, field)
    if len(key.public) != ENCRYPTION_KEY_BYTES:
        cause = f"expected {ENCRYPTION_KEY_BYTES} bytes"
        raise InvalidMessage("key.wrong_length", f"{field}.public", cause)
    if not (_is_x25519(key.public[-_X25519_BYTES:]) and _is_ml_kem(key.public[:-_X25519_BYTES])):
        raise InvalidMessage("key.invalid_point", f"{field}.public", "weak or malformed public key")


# All nodes must agree on validity, so this uses plain arithmetic instead of a library. OpenSSL, for
# example, accepts any 32 bytes as a key and fails only when sealing to one of small order.
def _is_x25519(public: bytes) -> bool:
    coordinate = int.from_bytes(public, "little")
    return coordinate < _X25519_PRIME and coordinate not in _X25519_SMALL_ORDER


def _is_ml_kem(public: bytes) -> bool:
    """Returns whether the bytes are a valid ML-KEM public key: all 12-bit coefficients must be
    below the modulus. The last 32 bytes are a seed and are not checked."""
    vector = int.from_bytes(public[:_ML_KEM_VECTOR_BYTES], "little")
    # Adding the headroom to a coefficient carries into its 13th bit exactly if it is too large.
    # Two long additions cost far less than a loop over 768 coefficients.
    even, odd = vector & _COEFFICIENTS, (vector >> 12) & _COEFFICIENTS
    return not ((even + _HEADROOM) | (odd + _HEADROOM)) & _CARRIES
