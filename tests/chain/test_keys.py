"""Signatures are bound to a network and a message kind, and weak keys are rejected."""

import pytest
from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from hypothesis import given
from hypothesis import strategies as st

from chain.errors import InvalidMessage
from chain.keys import (
    ED25519,
    Domain,
    EncryptionKey,
    SigningKey,
    check_encryption_key,
    check_public_key,
    payload,
    verify,
)
from tests.support.encryption import hybrid_key
from tests.support.randomness import random_bytes

KEY = SigningKey(b"k" * 32)
GENESIS = bytes(range(32))

SMALL_ORDER = [
    "0100000000000000000000000000000000000000000000000000000000000000",
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "0000000000000000000000000000000000000000000000000000000000000080",
    "0000000000000000000000000000000000000000000000000000000000000000",
    "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
]
NON_CANONICAL = [
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
]


def test_rfc_8032_vector() -> None:
    key = SigningKey(
        bytes.fromhex("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60")
    )
    assert key.public.hex() == (
        "01d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
    )
    assert key.sign_raw(b"").hex().startswith("01e5564300c360ac729086e2cc806e828a")


@pytest.mark.parametrize("raw", SMALL_ORDER + NON_CANONICAL)
def test_rejects_small_order_and_non_canonical_keys(raw: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        check_public_key(ED25519 + bytes.fromhex(raw), "signing_key")
    assert (caught.value.code, caught.value.field) == ("key.invalid_point", "signing_key")


def test_accepts_a_valid_key() -> None:
    check_public_key(KEY.public, "signing_key")


def test_a_signature_is_bound_to_chain_and_kind() -> None:
    signature = KEY.sign(GENESIS, Domain.PREPARE, b"x")
    assert verify(KEY.public, signature, payload(GENESIS, Domain.PREPARE, b"x"))
    assert not verify(KEY.public, signature, payload(GENESIS, Domain.COMMIT, b"x"))
    assert not verify(KEY.public, signature, payload(bytes(32), Domain.PREPARE, b"x"))
    assert not verify(KEY.public, signature, payload(GENESIS, Domain.PREPARE, b"y"))


@given(st.integers(0, 64), st.integers(1, 255))
def test_a_flipped_signature_never_verifies(place: int, flip: int) -> None:
    signature = bytearray(KEY.sign(GENESIS, Domain.COMMIT, b"x"))
    signature[place] ^= flip
    assert not verify(KEY.public, bytes(signature), payload(GENESIS, Domain.COMMIT, b"x"))


def test_repr_hides_the_secret_key() -> None:
    assert repr(KEY) == "SigningKey(…)"
    assert KEY.seed == b"k" * 32


@pytest.mark.parametrize(
    ("key", "field"),
    [
        (EncryptionKey(9, bytes(32)), "k.suite"),
        (hybrid_key(bytes(31)), "k.public"),
        (EncryptionKey(2, bytes(32)), "k.public"),
    ],
)
def test_rejects_unusable_encryption_keys(key: EncryptionKey, field: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        check_encryption_key(key, "k")
    assert caught.value.field == field


PRIME = 2**255 - 19
ORDER_8 = (
    325606250916557431795983626356110631294008115727848805560023387167927233504,
    39382357235489614581723060781553021112529911719440698176882885853963445705823,
)
ML_KEM = (b"\x00\x0d\xd0" * 384) + bytes(32)
"""A valid ML-KEM key in which all 768 coefficients have the maximum value, 3,328."""


def x25519(coordinate: int) -> bytes:
    return coordinate.to_bytes(32, "little")


def accepts(key: EncryptionKey) -> bool:
    try:
        check_encryption_key(key, "key")
    except InvalidMessage:
        return False
    return True


@pytest.mark.parametrize("coordinate", [0, 1, PRIME - 1, *ORDER_8])
def test_rejects_small_order_x25519_keys(coordinate: int) -> None:
    """OpenSSL also fails on these keys, whatever the private key is."""
    public = X25519PublicKey.from_public_bytes(x25519(coordinate))
    with pytest.raises(ValueError, match="computing shared key"):
        X25519PrivateKey.from_private_bytes(random_bytes(32)).exchange(public)
    assert not accepts(EncryptionKey(2, ML_KEM + x25519(coordinate)))


def test_rejects_non_canonical_x25519_keys() -> None:
    assert accepts(hybrid_key(x25519(9)))
    for coordinate in (*range(PRIME, 2**255), 2**255 + 9, 2**256 - 1):
        assert not accepts(hybrid_key(x25519(coordinate)))


@given(st.integers(0, 767), st.integers(0, 4_095))
def test_ml_kem_validation_matches_fips_203(place: int, number: int) -> None:
    bits = int.from_bytes(ML_KEM[:1_152], "little")
    shift = 12 * place
    changed = bits & ~(0xFFF << shift) | number << shift
    raw = changed.to_bytes(1_152, "little") + bytes(32)
    assert accepts(EncryptionKey(2, raw + x25519(9))) == (number < 3_329)
    if number < 3_329:
        MLKEM768PublicKey.from_public_bytes(raw)
    else:
        with pytest.raises(ValueError, match="public key"):
            MLKEM768PublicKey.from_public_bytes(raw)
