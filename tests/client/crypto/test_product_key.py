"""Tests that a product key decrypts only for its recipients, product and chain."""

from random import Random

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from client.crypto.category import Recipient
from client.crypto.product_key import KEY_BYTES, open_product_key, seal_product_key, sealed_to
from client.crypto.sealing import new_private_key
from client.errors import NotARecipient, Tampered
from client.models.supply import ProductDetails, SerialKeyShare
from ledger.ids import organization_owner
from ledger.schema.goods import ProductEntry

CHAIN = "net"
GTIN = "09521141012345"
MANUFACTURER, PHARMACY = organization_owner("manufacturer"), organization_owner("pharmacy")
KEYS = {each: new_private_key(Random(each).randbytes) for each in (MANUFACTURER, PHARMACY)}
SECRET = b"k" * KEY_BYTES


def sealed(*readers: bytes, secret: bytes = SECRET) -> bytes:
    recipients = [Recipient(each, KEYS[each].public) for each in readers]
    return seal_product_key(secret, GTIN, CHAIN, recipients).raw


def test_each_recipient_can_decrypt() -> None:
    raw = sealed(PHARMACY, MANUFACTURER)
    for reader, key in KEYS.items():
        assert open_product_key(raw, GTIN, CHAIN, [(reader, key)]) == SECRET
    assert SECRET not in raw


def test_non_recipient_cannot_decrypt() -> None:
    with pytest.raises(NotARecipient) as error:
        open_product_key(sealed(MANUFACTURER), GTIN, CHAIN, [(PHARMACY, KEYS[PHARMACY])])
    assert error.value.code == "product.key_not_shared"
    assert f"product share {GTIN}" in error.value.fix
    with pytest.raises(Tampered):
        open_product_key(sealed(MANUFACTURER), GTIN, CHAIN, [(MANUFACTURER, KEYS[PHARMACY])])


@pytest.mark.parametrize(("gtin", "chain"), [("00000000000000", CHAIN), (GTIN, "other")])
def test_seal_is_bound_to_product_and_chain(gtin: str, chain: str) -> None:
    with pytest.raises(Tampered):
        open_product_key(sealed(MANUFACTURER), gtin, chain, [(MANUFACTURER, KEYS[MANUFACTURER])])


@pytest.mark.parametrize("raw", [b"", b"\x00", b"no attachment at all"])
def test_rejects_a_malformed_attachment(raw: bytes) -> None:
    with pytest.raises(InvalidMessage):
        open_product_key(raw, GTIN, CHAIN, [(MANUFACTURER, KEYS[MANUFACTURER])])


def test_detects_a_modified_seal() -> None:
    raw = bytearray(sealed(MANUFACTURER))
    raw[-1] ^= 1
    with pytest.raises(Tampered):
        open_product_key(bytes(raw), GTIN, CHAIN, [(MANUFACTURER, KEYS[MANUFACTURER])])


def test_rejects_duplicate_or_missing_recipients() -> None:
    with pytest.raises(InvalidMessage):
        sealed(MANUFACTURER, MANUFACTURER)
    with pytest.raises(InvalidMessage):
        sealed()


def product(seals: bytes | None = b"aa") -> ProductDetails:
    shares = (SerialKeyShare("pharmacy", b"bb", 1),) if seals else ()
    entry = ProductEntry(*[None] * len(ProductEntry.__struct_fields__))  # type: ignore[arg-type]
    return ProductDetails(GTIN, replace(entry, manufacturer="manufacturer", seals=seals), shares)


def test_finds_the_attachment_for_each_organization() -> None:
    assert sealed_to(product(), "manufacturer") == b"aa"
    assert sealed_to(product(), "pharmacy") == b"bb"
    open_one = product(seals=None)
    assert sealed_to(open_one, "stranger") is None
    for outsider in ("stranger", None):
        with pytest.raises(NotARecipient) as error:
            sealed_to(product(), outsider)
        assert "ask manufacturer" in error.value.fix
