"""Public encryption keys for tests that never decrypt."""

import msgspec

from chain.keys import ENCRYPTION_SUITE, EncryptionKey


def hybrid_key(x25519: bytes) -> EncryptionKey:
    """Returns a key that is valid if `x25519` is. Its ML-KEM part is all zeros."""
    return EncryptionKey(ENCRYPTION_SUITE, bytes(1_184) + x25519)


def fields(raw: bytes) -> list[bytes]:
    """Returns the byte string fields of an encoded record, skipping its version byte."""
    return [each for each in msgspec.msgpack.decode(raw[1:]) if isinstance(each, bytes)]
