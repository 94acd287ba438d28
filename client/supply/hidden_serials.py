"""Converts hidden serial numbers to the keyed hashes that stand for them on the chain.

Queries use only the hashes, so the node never sees a hidden serial number.
"""

from chain.errors import InvalidMessage
from client import endpoints
from client.api import Client
from client.crypto.product_key import open_product_key, sealed_to
from client.errors import NotARecipient, Tampered
from client.supply.scanned import Scanned
from client.wallets.wallet import Wallet
from supply.epcis.events import Event
from supply.epcis.facts import hidden_name, serials_named


class ProductKeys:
    """Fetches and caches the product keys that are sealed to a wallet or its organization. Methods
    raise `Tampered` for an attachment with a wrong hash or seal."""

    def __init__(self, api: Client, wallet: Wallet, chain_id: str) -> None:
        self._api = api
        self._wallet = wallet
        self._chain_id = chain_id
        self._found: dict[str, bytes | None] = {}

    async def key(self, gtin: str) -> bytes | None:
        """Returns the key for a product's serial numbers, or None if they are not hidden.

        Raises `NotARecipient` if the key has not been shared with this wallet.
        """
        if gtin not in self._found:
            self._found[gtin] = await self._fetch(gtin)
        return self._found[gtin]

    async def _fetch(self, gtin: str) -> bytes | None:
        product = await self._api.find(endpoints.PRODUCT, gtin)
        if product is None:
            return None
        digest = sealed_to(product, self._wallet.organization)
        if digest is None:
            return None
        attachment = await self._api.attachment(digest)
        return open_product_key(attachment, gtin, self._chain_id, self._wallet.keyring())

    async def readable(self, event: Event) -> dict[str, bytes | None]:
        """Returns the product key, by GTIN, of each product in `event` whose serial numbers are
        hidden. The value is None if the caller's wallet cannot decrypt that key."""
        found: dict[str, bytes | None] = {}
        for gtin in serials_named(event):
            try:
                secret = await self.key(gtin)
            except NotARecipient, Tampered, InvalidMessage:
                found[gtin] = None
            else:
                if secret is not None:
                    found[gtin] = secret
        return found

    async def ledger_name(self, scanned: Scanned) -> str:
        """Returns the name under which the ledger stores scanned goods, hashing the serial number
        if it is hidden. Raises `NotARecipient` if the wallet lacks the product key."""
        if not scanned.shows_serial:
            return scanned.name
        secret = await self.key(scanned.identifier.gtin)
        return scanned.name if secret is None else hidden_name(scanned.identifier, secret, "item")
