"""A node's API about goods, as typed calls; as in `client.api`, the node has to be trusted."""

from collections.abc import AsyncIterator
from typing import Any, Final
from urllib.parse import quote

from client.api import Client
from client.transport import unusable

BLOCKS_BACK: Final = 1_000
"""How many blocks are searched for attempts if no height is given."""


class SupplyApi:
    """One node's API about goods. Items may be named as scanners and people do (`epc`)."""

    def __init__(self, api: Client) -> None:
        self._api = api

    async def item(self, epc: str) -> dict[str, Any]:
        """Where an item is, who has it, and whether it may be moved; if not, why."""
        return await self._api.get_json(f"/v1/items/{_named(epc)}")

    async def verdict(self, epc: str, lot: str | None, expires_ms: int | None) -> dict[str, Any]:
        """Whether a pack with this lot and expiry on its label may be dispensed, why not, and what
        to do next."""
        given = {"code": epc, "lot": lot, "expires_ms": expires_ms}
        query = {name: str(value) for name, value in given.items() if value is not None}
        return await self._api.get_json("/v1/supply/verdict", query)

    async def trace(self, epc: str, after: int = 0) -> dict[str, Any]:
        """The history of an item or a lot, after the event number `after`."""
        query = {"after": str(after)} if after else None
        return await self._api.get_json(f"/v1/items/{_named(epc)}/trace", query)

    async def lot(self, epc: str) -> dict[str, Any]:
        """A lot, or a product without lots, with everyone who has some of it."""
        path = f"/v1/lots/{_named(epc)}/holders"
        found = page = await self._api.get_json(path)
        while page["next"] is not None:
            page = await self._api.get_json(path, {"after": page["next"]})
            if not page["holders"]:
                raise unusable("the cursor of the next page does not advance")
            found["holders"] += page["holders"]
        return {**found, "next": None}

    async def product(self, gtin: str) -> dict[str, Any]:
        """Who registered a GTIN, and its limits."""
        return await self._api.get_json(f"/v1/products/{_named(gtin)}")

    async def party(self, gln: str) -> str:
        """The member with a Global Location Number."""
        return str((await self._api.get_json(f"/v1/parties/{_named(gln)}"))["organization"])

    def shipments(self, which: str) -> AsyncIterator[Any]:
        """The shipments that are `open`, or `overdue`."""
        return self._api.pages("/v1/shipments", "shipments", {"state": which})

    def recalls(self) -> AsyncIterator[Any]:
        """All recalls."""
        return self._api.pages("/v1/recalls", "recalls")

    async def recall(self, recall: bytes) -> dict[str, Any]:
        """A recall and its progress."""
        return await self._api.get_json(f"/v1/recalls/{recall.hex()}")

    async def outcomes(self, item_class: str) -> dict[str, Any]:
        """What was made from a lot or a product, directly or in several steps."""
        return await self._api.get_json(f"/v1/lots/{_named(item_class)}/outcomes")

    def dispensings(self, recall: bytes, organization: str) -> AsyncIterator[Any]:
        """The events by which an organization gave goods of a recall to patients."""
        path = f"/v1/recalls/{recall.hex()}/dispensings"
        return self._api.pages(path, "dispensings", {"organization": organization})

    def verifications(self) -> AsyncIterator[Any]:
        """The requests to manufacturers for verification, with their answers."""
        return self._api.pages("/v1/verifications", "verifications")

    async def alerts(
        self, from_height: int | None = None, organization: str | None = None
    ) -> dict[str, Any]:
        """Attempts since block `from_height`, and what an organization (None: the caller's) has to
        deal with."""
        if from_height is None:
            status = await self._api.get_json("/v1/status")
            from_height = max(1, int(status["height"]) - BLOCKS_BACK + 1)
        query = {} if organization is None else {"organization": organization}
        attempts: list[Any] = []
        following: int | None = from_height
        found: dict[str, Any] = {}
        while following is not None:
            asked = {**query, "from": str(following)}
            found = await self._api.get_json("/v1/supply/alerts", asked)
            attempts += found["attempts"]
            if found["next"] is not None and found["next"] <= following:
                raise unusable("the cursor of the next page does not advance")
            following = found["next"]
        return {**found, "attempts": attempts, "from_height": from_height}


def _named(epc: str) -> str:
    return quote(epc, safe="")
