"""Verifies the signatures of transaction senders, alone or in batches.

In the notation of RFC 8032, an Ed25519 signature (R, S) under the key A is valid if S < L, R is a
point on the curve, and 8·(S·B − k·A − R) = 0 (ZIP 215). B is the base point, L is its order, and k
is the hash of R, A and the message. Because of the factor 8, a batch and a single check always
agree. Public keys must already have been validated. Signatures other than a sender's are verified
in `chain.keys`.

Verifying senders is a node's largest cost under load, and a batch takes less than half as long.
Under libsodium's rule, a batch and a single check can disagree on a crafted signature, and nodes
that disagree cannot commit. Only the answer that a whole batch is valid is trusted. After any other
answer, each signature is checked by itself.
"""

from collections.abc import Callable, Sequence
from hashlib import sha512
from typing import Final, NamedTuple

from nacl import bindings
from nacl.exceptions import CryptoError

from chain.keys import ED25519, verify

GROUP_ORDER: Final = 2**252 + 27742317777372353535851937790883648493
"""L, the order of the Ed25519 base point (RFC 8032 §5.1)."""
_NEUTRAL: Final = (1).to_bytes(32, "little")


class Claim(NamedTuple):
    """A signature to verify: a `PublicKey`, a `Signature` and the signed message."""

    key: bytes
    signature: bytes
    message: bytes


BatchVerifier = Callable[[Sequence[Claim]], bool]
"""A function that returns True only if all signatures are valid."""


def verdicts(claims: Sequence[Claim], all_valid: BatchVerifier | None = None) -> list[bool]:
    """Returns whether each signature in `claims` is valid.

    `all_valid` verifies many signatures at once. Passing it saves time but changes no result.
    """
    if all_valid is not None and claims and all_valid(claims):
        return [True] * len(claims)
    # libsodium is faster but stricter, so only the signatures that it rejects need our own check.
    return [verify(*claim) or _satisfies_equation(claim) for claim in claims]


def challenge(point: bytes, key: bytes, message: bytes) -> bytes:
    """Returns the hash value k of the Ed25519 verification equation (RFC 8032 §5.1.7).

    `point` is R, the first half of the signature, and `key` is the signer's public key, both
    without a suite number.
    """
    return bindings.crypto_core_ed25519_scalar_reduce(sha512(point + key + message).digest())


def _satisfies_equation(claim: Claim) -> bool:
    if not claim.key[:1] == claim.signature[:1] == ED25519:
        return False
    key, point, scalar = claim.key[1:], claim.signature[1:33], claim.signature[33:]
    if int.from_bytes(scalar, "little") >= GROUP_ORDER:
        return False
    subtract = bindings.crypto_core_ed25519_sub
    try:
        # libsodium refuses to multiply by zero.
        rest = bindings.crypto_scalarmult_ed25519_base_noclamp(scalar) if any(scalar) else _NEUTRAL
        k = challenge(point, key, claim.message)
        rest = subtract(subtract(rest, point), bindings.crypto_scalarmult_ed25519_noclamp(k, key))
        for _ in range(3):
            rest = bindings.crypto_core_ed25519_add(rest, rest)
    except CryptoError:
        return False
    return rest == _NEUTRAL
