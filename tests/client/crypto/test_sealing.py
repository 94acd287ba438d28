"""Tests that a sealed key decrypts only for its recipient and in its context."""

import pytest

from chain.errors import InvalidMessage
from chain.keys import EncryptionKey
from client.crypto.sealing import (
    PRIVATE_BYTES,
    PrivateKey,
    Random,
    new_private_key,
    open_sealed,
    seal,
)
from client.errors import Tampered
from tests.support.encryption import hybrid_key

SECRET = b"CANARY-secret-CANARY-secret-1234"


@pytest.fixture
def key(rng: Random) -> PrivateKey:
    return new_private_key(rng)


def test_round_trip(key: PrivateKey) -> None:
    sealed = seal(SECRET, key.public, b"place")
    assert open_sealed(sealed, key, b"place") == SECRET
    assert len(sealed) == 1_168
    assert len(key.public.public) == 1_216
    assert seal(SECRET, key.public, b"place") != sealed


def test_public_key_is_derived_only_once(key: PrivateKey) -> None:
    first = key.public
    assert key.public is first
    assert key == PrivateKey(key.suite, key.secret)


@pytest.mark.guarantee("P17")
def test_wrong_key_fails(key: PrivateKey, rng: Random) -> None:
    other = new_private_key(rng)
    with pytest.raises(Tampered):
        open_sealed(seal(SECRET, other.public, b"place"), key, b"place")


def test_wrong_context_fails(key: PrivateKey) -> None:
    with pytest.raises(Tampered):
        open_sealed(seal(SECRET, key.public, b"place"), key, b"elsewhere")


def test_detects_flipped_bytes(key: PrivateKey) -> None:
    sealed = seal(SECRET, key.public, b"place")
    for index in range(0, len(sealed), 13):
        corrupted = bytearray(sealed)
        corrupted[index] ^= 1
        with pytest.raises(Tampered):
            open_sealed(bytes(corrupted), key, b"place")


def test_detects_truncation(key: PrivateKey) -> None:
    sealed = seal(SECRET, key.public, b"place")
    for size in (0, 1, 31, len(sealed) // 2, len(sealed) - 1):
        with pytest.raises(Tampered):
            open_sealed(sealed[:size], key, b"place")


@pytest.mark.parametrize(
    ("public", "code"),
    [
        (EncryptionKey(3, bytes(32)), "key.unknown_suite"),
        (hybrid_key(bytes(31)), "key.wrong_length"),
        (EncryptionKey(2, bytes(32)), "key.wrong_length"),
        (EncryptionKey(1, b"e" * 32), "key.unknown_suite"),
        (EncryptionKey(2, b"\xff" * 1_216), "key.invalid_point"),
        (EncryptionKey(2, bytes(1_216)), "key.invalid_point"),
    ],
)
def test_rejects_invalid_public_keys(public: EncryptionKey, code: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        seal(SECRET, public, b"place")
    assert caught.value.code == code


def test_rejects_invalid_private_keys() -> None:
    for key in (PrivateKey(9, bytes(32)), PrivateKey(2, bytes(96)), PrivateKey(1, bytes(32))):
        with pytest.raises(InvalidMessage):
            _ = key.public


def test_repr_hides_the_private_key(key: PrivateKey) -> None:
    canary = PrivateKey(key.suite, SECRET.ljust(PRIVATE_BYTES, b"C"))
    assert "CANARY" not in repr(canary) + str(canary) + repr([canary])
    assert SECRET.hex() not in repr(canary)
