"""Notes about goods, which are sealed like the author organization's own records."""

import pytest

from client.crypto.category import Recipient
from client.crypto.note import open_note, seal_note
from client.errors import NotARecipient, Tampered
from client.wallets.wallet import Wallet, new_wallet
from ledger.ids import organization_owner
from tests.support.randomness import random_bytes

CHAIN = "net"
MANUFACTURER = organization_owner("manufacturer")
PHARMACY = organization_owner("pharmacy")


def organization() -> Wallet:
    return new_wallet("service", "pharmacy", random_bytes)


def test_note_about_goods_opens_only_for_its_recipients() -> None:
    pharmacy, outsider = organization(), organization()
    reader = Recipient(PHARMACY, pharmacy.encryption_keys[0].public)
    sealed = seal_note("glass in vial 7", CHAIN, MANUFACTURER, (reader,), random_bytes).raw
    keyring = [(PHARMACY, pharmacy.encryption_keys[0])]
    assert open_note(sealed, CHAIN, MANUFACTURER, keyring) == "glass in vial 7"
    with pytest.raises(NotARecipient):
        open_note(
            sealed, CHAIN, MANUFACTURER, [(organization_owner("x"), outsider.encryption_keys[0])]
        )
    with pytest.raises(Tampered):
        open_note(sealed, CHAIN, organization_owner("rival"), keyring)
