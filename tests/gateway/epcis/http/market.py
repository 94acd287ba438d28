"""A manufacturer, a hospital and a wholesaler, each with its own gateway."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, ClassVar

from chain.ownership import owned
from client.writing import organization_recipient
from ledger import queries
from ledger.schema.goods import EVENT, ProductRegister
from ledger.schema.quality import RecallClose, RecallOpen, SuspectReport
from ledger.state import decoded
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import (
    EpcisClient,
    Harness,
    encoded,
)
from tests.gateway.harness import Hospitals
from tests.support.randomness import random_bytes

AT_MS = 1_700_000_000_000
A, B, THIRD = "hospital-a", "hospital-b", "wholesaler"
PRODUCT = names.gtin(10_103)
PACK = names.pack(PRODUCT, "SERIAL00471")


class Traders(Hospitals):
    """Hospital A is a manufacturer here."""

    roles: ClassVar[Any] = {A: "manufacturer", THIRD: "wholesaler"}


@dataclass
class Market:
    """`third` is not a party to the trade between A and B."""

    harness: Harness
    third: EpcisClient

    @property
    def a(self) -> EpcisClient:
        return EpcisClient(self.harness.a)

    @property
    def b(self) -> EpcisClient:
        return EpcisClient(self.harness.b)

    async def settled(self) -> None:
        await self.harness.settled()
        attended = self.third.hospital.gateway.document()
        tip = self.harness.solo.store.tip()
        assert tip is not None
        events_there = self.third.hospital.gateway.supply.indexer
        number = max(
            (number for number in range(1, 100) if self.entry(number) is not None), default=0
        )
        if number:
            assert await events_there.wait_until_settled_past(number - 1) >= number
        assert attended

    async def pass_grace_period(self) -> None:
        """Advances the clock, so that the events which still wait fail."""
        await self.pass_time(self.b.hospital.gateway.supply.grace_ms / 1_000 + 1)

    async def pass_time(self, seconds: float) -> None:
        self.harness.clock.now_s += seconds
        for client in (self.a, self.b, self.third):
            client.hospital.tokens.clear()

    def entry(self, number: int) -> Any:
        return EVENT.get(decoded(self.harness.solo.store.state), number)

    async def item(self, name: str) -> Any:
        """Returns what the API says about an item, or None if it is unknown."""
        reply = await self.a.get(f"{self.a.hospital.runner.url}/v1/items/{encoded(name)}")
        if reply.status == 404:
            return None
        assert reply.status == 200, reply.body
        return reply.document

    async def register(self, product: str) -> None:
        action = ProductRegister(product, None, 0, None, False, None, None)
        await self.harness.submit(self.harness.a.staff["service"], action)

    async def recall(self, *scope: str) -> str:
        """A recalls lots or products; returns the recall's ID."""
        sender = self.harness.a.staff["administrator"]
        action = RecallOpen(
            owned(random_bytes(16), sender.principal), tuple(sorted(scope)), True, "I", None
        )
        await self.harness.submit(sender, action)
        return action.recall.hex()

    async def lift(self, recall: str) -> None:
        action = RecallClose(bytes.fromhex(recall), lift=True)
        await self.harness.submit(self.harness.a.staff["administrator"], action)

    async def suspect(self, member: EpcisClient, item: str) -> None:
        sender = member.hospital.staff["service"]
        action = SuspectReport(owned(random_bytes(16), sender.principal), item, "tampered", None)
        await self.harness.submit(sender, action)

    async def patients(self, recall: str, candidates: Iterable[str], limit: int = 50) -> list[Any]:
        """Returns B's dispensings of recalled goods, matched against `candidates`."""
        url = f"{self.b.hospital.runner.url}/v1/recalls/{recall}/patients"
        rows, query = [], {"limit": str(limit)}
        while True:
            reply = await self.b.post(url, {"patients": list(candidates)}, params=query)
            assert reply.status == 200, reply.body
            rows += reply.document["items"]
            if reply.document["next"] is None:
                return rows
            query["after"] = reply.document["next"]

    async def customers(self, recall: str) -> set[str]:
        """Returns the GLNs of the outside customers to which A and `third` sold recalled goods."""
        found = set()
        for seller in (self.a, self.third):
            url = f"{seller.hospital.runner.url}/v1/recalls/{recall}/dispensings"
            page = (await seller.get(url, params={"to": "outside", "limit": "100"})).document
            assert page["next"] is None
            numbers = sorted({each["number"] for each in page["items"]})
            for each in await seller.hospital.gateway.supply.events.open(numbers):
                event: Any = each.event
                found.add(event["destinationList"][0]["destination"][-13:])
        return found

    async def hide(self) -> bytes:
        """A registers the product; returns the key for its serial numbers."""
        service = self.harness.a.staff["service"]
        builder = self.harness.builder(service)
        action = ProductRegister(PRODUCT, None, 0, None, True, None, None)
        secret = builder.register_product(action, (self.harness.a.gateway.chain.recipient,))
        await self.harness.finish(builder)
        return secret

    async def share(self, secret: bytes, member: str) -> None:
        members = queries.members(self.harness.solo.store.state)
        (reader,) = (each for each in members if each.id == member)
        builder = self.harness.builder(self.harness.a.staff["service"])
        builder.share_product(PRODUCT, secret, member, organization_recipient(reader))
        await self.harness.finish(builder)


def commissioning(pack: str = PACK) -> dict[str, Any]:
    return events.commissioning("manufacturer", [pack], "L1", "2031-06-30", AT_MS)


async def read(client: EpcisClient, path: str, **query: str) -> Any:
    reply = await client.get(client.hospital.runner.url + path, params=query)
    assert reply.status == 200, reply.body
    return reply.document


async def stock(client: EpcisClient) -> tuple[float, ...]:
    rows = (await read(client, "/v1/stock"))["rows"]
    return tuple(sum(row[name] for row in rows) for name in ("usable", "held", "on_the_way"))


async def attempts(market: Market) -> list[str]:
    return [each["kind"] for each in (await read(market.b, "/v1/supply/alerts"))["attempts"]]
