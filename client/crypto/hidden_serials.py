"""Hidden serial numbers in a wallet: the product keys of its organization, and the names of packs
on the chain. The node is asked by tag; it never sees a hidden serial number."""

from chain.errors import InvalidMessage
from client import endpoints
from client.api import Client
from client.crypto.product_key import open_product_key, sealed_to
from client.epcis.events import Event
from client.epcis.facts import hidden_name, serials_named
from client.errors import ApiError, NotARecipient, Tampered
from client.scanned import Scanned
from client.wallets.wallet import Wallet


class ProductKeys:
    """Asks a node once for each product, and opens keys that are sealed to the wallet or to its
    organization. Raises `Tampered` for an attachment with a wrong hash or seal."""

    def __init__(self, api: Client, wallet: Wallet, chain_id: str) -> None:
        self._api = api
        self._wallet = wallet
        self._chain_id = chain_id
        self._found: dict[str, bytes | None] = {}

    async def key(self, gtin: str) -> bytes | None:
        """The key for the serial numbers of a product; None if they are not hidden.

        Raises `NotARecipient` if they are, and the key is sealed to others only.
        """
        if gtin not in self._found:
            self._found[gtin] = await self._look(gtin)
        return self._found[gtin]

    async def _look(self, gtin: str) -> bytes | None:
        try:
            product = await self._api.get(endpoints.PRODUCT, gtin)
        except ApiError as error:
            if error.code != "product.unknown":
                raise
            return None
        digest = sealed_to(product, self._wallet.organization)
        if digest is None:
            return None
        attachment = await self._api.attachment(digest)
        return open_product_key(attachment, gtin, self._chain_id, self._wallet.keyring())

    async def of(self, event: Event) -> dict[str, bytes]:
        """The keys that are needed to capture `event`. Raises `NotARecipient`."""
        found = {gtin: await self.key(gtin) for gtin in serials_named(event)}
        return {gtin: secret for gtin, secret in found.items() if secret is not None}

    async def readable(self, event: Event) -> dict[str, bytes | None]:
        """The keys of the products in `event` whose serial numbers are hidden; None for those that
        are sealed to others or cannot be opened."""
        found: dict[str, bytes | None] = {}
        for gtin in serials_named(event):
            try:
                secret = await self.key(gtin)
            except (NotARecipient, Tampered, InvalidMessage):
                found[gtin] = None
            else:
                if secret is not None:
                    found[gtin] = secret
        return found

    async def ledger_name(self, thing: Scanned) -> str:
        """The ledger's name for what a person or a scanner entered. Raises `NotARecipient`."""
        if not thing.shows_serial:
            return thing.name
        secret = await self.key(thing.identifier.gtin)
        return thing.name if secret is None else hidden_name(thing.identifier, secret, "item")
