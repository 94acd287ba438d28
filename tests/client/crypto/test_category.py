"""Tests that only its recipients can decrypt a sealed category key."""

import msgspec
import pytest

from chain.errors import InvalidMessage
from client.crypto.category import (
    SEALS,
    CategoryKey,
    CategoryName,
    Recipient,
    Seals,
    new_category_key,
    open_category_key,
    seal_category_key,
)
from client.crypto.sealing import PrivateKey, Random, new_private_key
from client.errors import NotARecipient, Tampered

NAME = CategoryName(b"o" * 16, b"c" * 16, b"a" * 16, 0)
PATIENT, HOSPITAL, STRANGER = b"p" * 16, b"h" * 16, b"s" * 16


@pytest.fixture
def key(rng: Random) -> CategoryKey:
    return new_category_key(NAME, rng)


@pytest.fixture
def rings(rng: Random) -> dict[bytes, PrivateKey]:
    return {
        PATIENT: new_private_key(rng),
        HOSPITAL: new_private_key(rng),
        STRANGER: new_private_key(rng),
    }


@pytest.fixture
def seals(key: CategoryKey, rings: dict[bytes, PrivateKey]) -> bytes:
    recipients = [Recipient(each, rings[each].public) for each in (PATIENT, HOSPITAL)]
    return seal_category_key(key, "net", recipients).raw


def test_each_recipient_decrypts_with_its_own_key(
    key: CategoryKey, rings: dict[bytes, PrivateKey], seals: bytes
) -> None:
    for each in (PATIENT, HOSPITAL):
        assert open_category_key(seals, NAME, "net", [(each, rings[each])]) == key


def test_non_recipient_cannot_decrypt(rings: dict[bytes, PrivateKey], seals: bytes) -> None:
    with pytest.raises(NotARecipient):
        open_category_key(seals, NAME, "net", [(STRANGER, rings[STRANGER])])
    with pytest.raises(NotARecipient):
        open_category_key(seals, NAME, "net", [])


def test_wrong_private_key_for_a_recipient_fails(
    rings: dict[bytes, PrivateKey], seals: bytes
) -> None:
    with pytest.raises(Tampered):
        open_category_key(seals, NAME, "net", [(HOSPITAL, rings[STRANGER])])


def test_tries_every_key_in_the_keyring(
    key: CategoryKey, rings: dict[bytes, PrivateKey], seals: bytes
) -> None:
    ring = [(HOSPITAL, rings[STRANGER]), (HOSPITAL, rings[HOSPITAL])]
    assert open_category_key(seals, NAME, "net", ring) == key


@pytest.mark.guarantee("P16")
@pytest.mark.parametrize("field", ["owner", "category", "author"])
def test_seal_is_bound_to_owner_category_and_author(
    field: str, rings: dict[bytes, PrivateKey], seals: bytes
) -> None:
    other = msgspec.structs.replace(NAME, **{field: b"x" * 16})
    with pytest.raises(Tampered):
        open_category_key(seals, other, "net", [(PATIENT, rings[PATIENT])])


@pytest.mark.guarantee("P16")
def test_seal_is_bound_to_epoch_and_chain(rings: dict[bytes, PrivateKey], seals: bytes) -> None:
    ring = [(PATIENT, rings[PATIENT])]
    with pytest.raises(Tampered):
        open_category_key(seals, msgspec.structs.replace(NAME, epoch=1), "net", ring)
    with pytest.raises(Tampered):
        open_category_key(seals, NAME, "other", ring)


def test_seal_is_bound_to_its_recipient_id(rings: dict[bytes, PrivateKey], seals: bytes) -> None:
    """Decryption fails even with the right private key, because the ID is authenticated."""
    first, second = SEALS.decode(seals).seals
    renamed = SEALS.encode(Seals((first, msgspec.structs.replace(second, recipient=STRANGER))))
    with pytest.raises(Tampered):
        open_category_key(renamed, NAME, "net", [(STRANGER, rings[PATIENT])])


def test_rejects_duplicate_missing_or_unsorted_recipients(
    key: CategoryKey, rings: dict[bytes, PrivateKey], seals: bytes
) -> None:
    patient = Recipient(PATIENT, rings[PATIENT].public)
    with pytest.raises(InvalidMessage):
        seal_category_key(key, "net", [patient, patient])
    with pytest.raises(InvalidMessage):
        seal_category_key(key, "net", [])
    decoded = SEALS.decode(seals)
    reordered = SEALS.encode(msgspec.structs.replace(decoded, seals=decoded.seals[::-1]))
    with pytest.raises(InvalidMessage) as caught:
        open_category_key(reordered, NAME, "net", [(PATIENT, rings[PATIENT])])
    assert caught.value.code == "seals.order"


@pytest.mark.parametrize("raw", [b"", b"\x01", b"\x02\x90", b"\x01\x91\x90", bytes(100)])
def test_rejects_malformed_seals(raw: bytes) -> None:
    with pytest.raises(InvalidMessage):
        open_category_key(raw, NAME, "net", [])


def test_repr_hides_the_secret() -> None:
    key = CategoryKey(NAME, b"CANARY".ljust(32, b"C"))
    assert "CANARY" not in repr(key) + str(key) + repr({"key": key})
