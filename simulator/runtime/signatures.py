"""Replaces Ed25519 with keyed hashes of the same sizes, which are about 1,000 times faster.

The hashes are forgeable, but no simulated adversary exploits that. The replacement is patched in
only while a simulation runs; production code has no such switch.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import lru_cache
from hashlib import blake2b, sha256
from typing import Final

from nacl import bindings
from nacl.exceptions import BadSignatureError

from chain import keys
from simulator.runtime.processor import SIGNATURE_BYTES, handle_bytes

_SIGNATURE_BYTES: Final = 64
_SEED_BYTES: Final = 32
_SIGNATURES_MAX: Final = 4_096
"""The size of the signature cache, which helps because every node verifies each signature."""
_users: Final[set[object]] = set()
"""The open `keyed_hashes` blocks, which can end in any order."""


class KeyedHashes:
    """Fast, insecure stand-ins for the libsodium signature functions that `chain.keys` uses."""

    crypto_sign_BYTES: Final = _SIGNATURE_BYTES  # noqa: N815 - libsodium's name
    crypto_sign_SEEDBYTES: Final = _SEED_BYTES  # noqa: N815 - libsodium's name

    @staticmethod
    def crypto_sign_seed_keypair(seed: bytes) -> tuple[bytes, bytes]:
        public = sha256(seed).digest()
        return public, seed + public

    @staticmethod
    def crypto_sign(message: bytes, secret: bytes) -> bytes:
        handle_bytes(SIGNATURE_BYTES + len(message))
        return _signature(secret[_SEED_BYTES:], message) + message

    @staticmethod
    def crypto_sign_open(signed: bytes, public: bytes) -> bytes:
        handle_bytes(SIGNATURE_BYTES + len(signed))
        message = signed[_SIGNATURE_BYTES:]
        if _signature(public, message) != signed[:_SIGNATURE_BYTES]:
            raise BadSignatureError("the simulated signature does not match")
        return message

    @staticmethod
    def crypto_core_ed25519_is_valid_point(public: bytes) -> bool:
        return len(public) == 32


@lru_cache(maxsize=_SIGNATURES_MAX)
def _signature(public: bytes, message: bytes) -> bytes:
    return blake2b(message, key=public, digest_size=_SIGNATURE_BYTES).digest()


def is_signed(public_key: bytes, signature: bytes, covered: bytes) -> bool:
    """Verifies a signature over the bytes `covered`, without using a node's simulated CPU time."""
    return Context().run(keys.verify, public_key, signature, covered)


@contextmanager
def keyed_hashes(*, wanted: bool = True) -> Iterator[None]:
    """Replaces Ed25519 signatures with fast keyed hashes inside the `with` block, if `wanted`."""
    if not wanted:
        yield
        return
    user = object()
    try:
        _users.add(user)
        vars(keys)["bindings"] = KeyedHashes
        yield
    finally:
        _users.discard(user)
        if not _users:
            vars(keys)["bindings"] = bindings
            _signature.cache_clear()
