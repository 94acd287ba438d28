"""Supply chain benchmarks, using real EPCIS documents that are parsed and encrypted in advance."""

import asyncio
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from client import endpoints
from client.api import Client
from client.builder import BuiltTransaction, TransactionBuilder
from client.event_capture import EventToCapture, add_event, standalone
from client.wallets.wallet import Wallet
from ledger.schema.goods import EventContent, ProductRegister, SupplyCapture
from ledger.schema.quality import RecallOpen
from ledger.schema.supply_fields import EventKey
from node.operator.errors import RequestRejected
from supply.epcis.document import parse_document
from supply.epcis.facts import capture_of
from testnet.bench.load import VALID_MS, Author, administrator_of, node_for, open_author
from testnet.bench.measures import WAIT_S, Throughput, load
from testnet.goods import events, names
from testnet.goods.events import Event
from testnet.network import await_agreement, operating
from testnet.state import Testnet

EVENT_ITEMS: Final = 1_000
"""The number of packs that one event commissions."""
MANUFACTURER: Final = "manufacturer"
ROUTE: Final = (
    "wholesaler",
    "hospital-a",
    "hospital-b",
    "wholesaler",
    "hospital-a",
    "hospital-b",
)
"""The members through which the benchmark ships the pack whose trace it measures."""
LEVELS: Final = 3
"""The number of nested containers around the pack whose trace is measured."""
PRODUCT_NUMBER: Final = 30_000
SAMPLES: Final = 3
"""How many times the CPU time per EPCIS event is measured. The median is reported."""
SAMPLE_EVENTS: Final = 20
SAMPLED_ITEMS: Final = SAMPLES * SAMPLE_EVENTS * EVENT_ITEMS
STEP_EVENTS: Final = 50
EXPIRY: Final = "2031-12-31"


@dataclass(frozen=True, slots=True)
class Goods:
    """The members that take part in a supply chain benchmark, each with the key that encrypts its
    events, and the product that they trade."""

    testnet: Testnet
    authors: dict[str, Author]
    product: str
    administrator: Wallet
    lots: list[str] = field(default_factory=list)
    """The lot numbers that the benchmark has commissioned so far, oldest first."""

    @staticmethod
    async def open(testnet: Testnet) -> Goods:
        """Creates a key for each member's EPCIS events, and registers the manufacturer's
        product."""
        authors = {
            member: await open_author(testnet, member)
            for member in (MANUFACTURER, *dict.fromkeys(ROUTE))
        }
        product = names.gtin(PRODUCT_NUMBER)
        goods = Goods(testnet, authors, product, administrator_of(testnet, MANUFACTURER))
        builder = goods.builder(MANUFACTURER)
        builder.add(ProductRegister(product, None, 0, None, True, None, None))
        await goods.commit(MANUFACTURER, _signed(builder))
        return goods

    def commissionings(self, count: int) -> list[BuiltTransaction]:
        """Returns `count` signed transactions that each commission 1,000 packs of one new lot."""
        self.lots.append(os.urandom(4).hex())
        return [
            _signed(self.capture(MANUFACTURER, self.new_packs(self.lots[-1], EVENT_ITEMS)))
            for _ in range(count)
        ]

    def new_packs(self, lot: str, count: int) -> Event:
        """Returns an event that commissions `count` packs of `lot`."""
        packs = [names.pack(self.product, os.urandom(7).hex()) for _ in range(count)]
        return events.commissioning(MANUFACTURER, packs, lot, EXPIRY, _now_ms())

    def capture(self, member: str, event: Event, tag: bytes | None = None) -> TransactionBuilder:
        """Builds a transaction in which `member` captures `event`. If the event gives goods to a
        patient, `tag` is the keyed hash that identifies the patient."""
        builder = self.builder(member)
        raw = msgspec.json.encode(events.document([event], _now_ms()))
        (read,) = parse_document(raw).events
        event_id, document = standalone(read)
        parties = {names.gln(member): member for member in self.authors}

        def facts(named: EventKey, content: EventContent) -> SupplyCapture:
            return capture_of(read, named, content, parties, binding=True, tag=tag)

        add_event(builder, EventToCapture(event_id, document, facts), self.authors[member].key)
        return builder

    async def commit(self, member: str, built: BuiltTransaction) -> None:
        """Submits the transaction `built` to the node of `member`, and raises unless it
        succeeds."""
        async with operating(self.testnet, node_for(self.testnet, member), WAIT_S) as transport:
            submitted = await Client(transport).submit(built.raw, built.attachments)
        if submitted.result is None or not submitted.result.ok:
            code = "timed out" if submitted.result is None else submitted.result.code
            raise RequestRejected(f"a benchmark event was rejected: {code}")

    def builder(self, member: str) -> TransactionBuilder:
        author = self.authors[member]
        return TransactionBuilder(author.network, author.wallet, os.urandom)


async def commission(goods: Goods, count: int) -> Throughput:
    """Commits `count` events that each commission 1,000 packs, and measures their rate and cost."""
    made = await asyncio.to_thread(goods.commissionings, count)
    return await load(goods.testnet, made, EVENT_ITEMS)


async def travel(goods: Goods) -> str:
    """Ships a new pack inside nested containers along a fixed route of members, to give it a
    history to trace. Returns the pack's identifier."""
    pack = names.pack(goods.product, os.urandom(7).hex())
    await _commit_capture(
        goods,
        MANUFACTURER,
        events.commissioning(MANUFACTURER, [pack], "TRACED", EXPIRY, _now_ms()),
    )
    outermost = pack
    for _ in range(LEVELS):
        container = names.sscc(int.from_bytes(os.urandom(4), "big") % 10**9)
        await _commit_capture(
            goods, MANUFACTURER, events.packing(MANUFACTURER, container, [outermost], _now_ms())
        )
        outermost = container
    for sender, receiver in zip((MANUFACTURER, *ROUTE), ROUTE, strict=False):
        await _commit_capture(
            goods, sender, events.shipping(sender, [outermost], receiver, _now_ms())
        )
        await _commit_capture(goods, receiver, events.receiving(receiver, [outermost], _now_ms()))
    return pack


async def _commit_capture(goods: Goods, member: str, event: Event) -> None:
    """Commits `event` as `member`, and waits until all nodes have it, so any member can go next."""
    await goods.commit(member, _signed(goods.capture(member, event)))
    await await_agreement(goods.testnet, 1, lambda _: None, WAIT_S)


async def trace_ms(goods: Goods, pack: str, count: int) -> list[float]:
    """Requests the full history of `pack` from the API `count` times, and returns the response
    times in milliseconds, sorted."""
    taken: list[float] = []
    async with operating(goods.testnet, MANUFACTURER, WAIT_S) as transport:
        api = Client(transport)
        steps = len((await api.get(endpoints.TRACE, pack)).trace.legs[0].steps)
        if steps != 1 + LEVELS + 2 * len(ROUTE):
            raise RequestRejected(f"the benchmark's trace is incomplete: it has {steps} steps")
        for _ in range(count):
            started = time.perf_counter()
            await api.get(endpoints.TRACE, pack)
            taken.append((time.perf_counter() - started) * 1_000)
    return sorted(taken)


async def fill(goods: Goods, present: int, target: int, progress: Callable[[str], None]) -> None:
    """Grows the number of packs on the benchmark's ledger from `present` to at least `target`."""
    while present < target:
        count = min(STEP_EVENTS, -(-(target - present) // EVENT_ITEMS))
        step = await commission(goods, count)
        present += count * EVENT_ITEMS
        progress(
            f"commissioning: {present:,} of {target:,} items, {step.cpu_us / 1_000:.0f} ms per "
            f"event of {EVENT_ITEMS:,}; {step.resident_mb:.0f} MB"
        )


async def recall_s(goods: Goods) -> float:
    """Returns the seconds from recalling the latest lot until the API lists who has stock of it."""
    lot = names.lot(goods.product, goods.lots[-1])
    author = goods.authors[MANUFACTURER]
    builder = TransactionBuilder(author.network, goods.administrator, os.urandom)
    recall = builder.new_id()
    builder.add(RecallOpen(recall, (lot,), True, "I", None))
    built = _signed(builder)
    started = time.perf_counter()
    await goods.commit(MANUFACTURER, built)
    async with operating(goods.testnet, MANUFACTURER, WAIT_S) as transport:
        found = await Client(transport).lot(lot)
    elapsed_s = time.perf_counter() - started
    if not found.holders:
        raise RequestRejected("the benchmark's recalled lot has no holders")
    return elapsed_s


async def event_cost(goods: Goods) -> Throughput:
    """Commits several batches of commissioning events, `SAMPLED_ITEMS` packs in all. Returns the
    measurements of the batch with the median CPU time per event."""
    taken = [await commission(goods, SAMPLE_EVENTS) for _ in range(SAMPLES)]
    return sorted(taken, key=lambda cost: cost.verifications)[SAMPLES // 2]


def _signed(builder: TransactionBuilder) -> BuiltTransaction:
    return builder.sign(_now_ms() + VALID_MS)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
