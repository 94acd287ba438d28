"""Blank Ed25519 signatures, and ones that only the cofactored rule of ZIP 215 accepts."""

from hashlib import sha512
from typing import Final

from nacl import bindings

from chain.keys import ED25519, SigningKey, without_suite
from chain.signatures import GROUP_ORDER, challenge

BLANK_KEY: Final = ED25519 + bytes(32)
"""A signing key that decodes, but is a point of small order."""
BLANK_SIGNATURE: Final = ED25519 + bytes(64)
"""A signature that decodes, but never verifies."""

_PRIME: Final = 2**255 - 19
_ORDER_EIGHT: Final = 0x7A03AC9277FDC74EC6CC392CFA53202A0F67100D760B3CBA4FD84D3D706A17C7
SMALL_ORDER: Final = tuple(
    (y | sign << 255).to_bytes(32, "little")
    for y in (1, _PRIME - 1, 0, _ORDER_EIGHT, _PRIME - _ORDER_EIGHT, _PRIME, _PRIME + 1)
    for sign in (0, 1)
)
"""All 14 encodings of the eight points of small order. Six of them are not canonical."""


def sign_with_point(key: SigningKey, message: bytes, point: bytes, nonce: int) -> bytes:
    """Signs with R = `point`, which must be `nonce`·B plus a point of small order."""
    secret = int.from_bytes(sha512(key.seed).digest()[:32], "little") & (2**254 - 8) | 2**254
    k = int.from_bytes(challenge(point, without_suite(key.public), message), "little")
    return ED25519 + point + ((nonce + k * secret) % GROUP_ORDER).to_bytes(32, "little")


def sign_with_torsion(key: SigningKey, message: bytes, torsion: bytes) -> bytes:
    """Signs with an R to which the small-order point `torsion` has been added."""
    nonce = int.from_bytes(sha512(key.seed + message).digest(), "little") % GROUP_ORDER
    point = bindings.crypto_scalarmult_ed25519_base_noclamp(nonce.to_bytes(32, "little"))
    return sign_with_point(key, message, bindings.crypto_core_ed25519_add(point, torsion), nonce)
