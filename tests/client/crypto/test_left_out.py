"""Tests that a recipient with an unusable key is skipped without affecting the others."""

from collections.abc import Callable, Sequence

import pytest

from chain.errors import InvalidMessage
from chain.keys import EncryptionKey
from client.builder import Network, TransactionBuilder
from client.crypto.category import (
    CategoryKey,
    CategoryName,
    Recipient,
    SealedAttachment,
    open_category_key,
    seal_category_key,
)
from client.crypto.note import open_note, seal_note
from client.crypto.product_key import open_product_key, seal_product_key
from client.crypto.sealing import new_private_key
from client.wallets.wallet import new_wallet
from tests.support.encryption import hybrid_key
from tests.support.randomness import random_bytes

UNUSABLE = {
    "zeros": hybrid_key(bytes(32)),
    "short": hybrid_key(bytes(31)),
    "no such suite": EncryptionKey(9, bytes(32)),
    "X25519 alone": EncryptionKey(1, b"e" * 32),
    "no ML-KEM key": EncryptionKey(2, b"\xff" * 1_216),
}
GOOD, BAD, PATIENT = b"a" * 16, b"b" * 16, b"p" * 16
NAME = CategoryName(PATIENT, bytes(16), GOOD, 0)
SECRET = b"s" * 32
GTIN = "09521141012345"

Seal = Callable[[Sequence[Recipient]], SealedAttachment]
SEALING: dict[str, tuple[Seal, Callable[..., object], object]] = {
    "category key": (
        lambda readers: seal_category_key(CategoryKey(NAME, SECRET), "net", readers),
        lambda raw, keyring: open_category_key(raw, NAME, "net", keyring).secret,
        SECRET,
    ),
    "note": (
        lambda readers: seal_note("words", "net", PATIENT, readers, random_bytes),
        lambda raw, keyring: open_note(raw, "net", PATIENT, keyring),
        "words",
    ),
    "product key": (
        lambda readers: seal_product_key(SECRET, GTIN, "net", readers),
        lambda raw, keyring: open_product_key(raw, GTIN, "net", keyring),
        SECRET,
    ),
}


@pytest.mark.parametrize("fault", UNUSABLE)
@pytest.mark.parametrize("what", SEALING)
def test_unusable_key_skips_only_its_owner(what: str, fault: str) -> None:
    seal, opened, content = SEALING[what]
    key = new_private_key(random_bytes)
    sealed = seal([Recipient(BAD, UNUSABLE[fault]), Recipient(GOOD, key.public)])
    assert sealed.left_out == (BAD,)
    assert opened(sealed.raw, [(GOOD, key)]) == content
    with pytest.raises(InvalidMessage) as error:
        seal([Recipient(BAD, UNUSABLE[fault])])
    assert error.value.code.startswith("key.")


def test_built_transaction_lists_skipped_recipients() -> None:
    doctor = new_wallet("clinician", "hospital-a", random_bytes)
    builder = TransactionBuilder(Network("net", bytes(32)), doctor, random_bytes)
    reader = Recipient(GOOD, doctor.encryption_keys[0].public)
    builder.open_category(PATIENT, (reader, Recipient(BAD, UNUSABLE["zeros"])))
    assert builder.sign(1).left_out == (BAD,)
