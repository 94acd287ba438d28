"""The recall of a large lot on real nodes names every holder, and every scanner refuses its
goods. `--packs` sets the size of the lot; `scripts/bench` measures the speed."""

import time
from collections.abc import Iterator

import pytest

from chain.document import to_document
from client import endpoints
from client.api import Client
from client.builder import BuiltTransaction, TransactionBuilder
from client.errors import ApiError
from ledger.schema.quality import RecallOpen
from testnet.bench.measures import load
from testnet.bench.supply import MANUFACTURER, Goods
from testnet.goods import events, names
from testnet.network import await_agreement, operating
from testnet.state import load_testnet
from tests.network.harness import NODES, Testnet, running
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.network, pytest.mark.long]
PALLETS, PACKS_CASE = 5, 1_000
LOT, EXPIRY = "RECALLED", "2031-12-31"


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(tmp_path_factory.mktemp("recall") / "testnet") as made:
        yield made


class Shipments:
    """A lot in cases on pallets: at the manufacturer, in transit, received and unpacked."""

    def __init__(self, goods: Goods, packs: int) -> None:
        assert packs % (PALLETS * PACKS_CASE) == 0, "--packs must give equal pallets of full cases"
        self.goods = goods
        self.cases_pallet = packs // (PALLETS * PACKS_CASE)
        cases = PALLETS * self.cases_pallet
        self.cases = [names.sscc(number) for number in range(cases)]
        self.pallets = [names.sscc(1_000 + n) for n in range(PALLETS)]
        self.packs = [
            [names.pack(goods.product, f"{case:03}X{n:04}") for n in range(PACKS_CASE)]
            for case in range(cases)
        ]

    async def make(self) -> None:
        """Commissions and packs the lot, and ships four of the five pallets."""
        commissioned = [
            self.sign(events.commissioning(MANUFACTURER, packs, LOT, EXPIRY, now_ms()))
            for packs in self.packs
        ]
        await load(self.goods.testnet, commissioned, PACKS_CASE)
        packed = [
            self.sign(events.packing(MANUFACTURER, case, packs, now_ms()))
            for case, packs in zip(self.cases, self.packs, strict=True)
        ]
        await load(self.goods.testnet, packed, PACKS_CASE)
        for index, pallet in enumerate(self.pallets):
            inside = self.cases[index * self.cases_pallet : (index + 1) * self.cases_pallet]
            await self.capture(MANUFACTURER, events.packing(MANUFACTURER, pallet, inside, now_ms()))
        for pallet, receiver in zip(
            self.pallets[1:], ("wholesaler", "wholesaler", "hospital-a", "hospital-b"), strict=True
        ):
            await self.capture(
                MANUFACTURER, events.shipping(MANUFACTURER, [pallet], receiver, now_ms())
            )
        for pallet, receiver in ((2, "wholesaler"), (3, "hospital-a"), (4, "hospital-b")):
            event = events.receiving(receiver, [self.pallets[pallet]], now_ms())
            await self.capture(receiver, event)
        for container in (self.pallets[4], self.cases[-1]):
            await self.capture("hospital-b", events.unpacking("hospital-b", container, now_ms()))

    def sign(self, event: events.Event) -> BuiltTransaction:
        return self.goods.capture(MANUFACTURER, event).sign(now_ms() + 600_000)

    async def capture(self, member: str, event: events.Event) -> None:
        builder = self.goods.capture(member, event)
        await self.goods.commit(member, builder.sign(now_ms() + 600_000))
        await await_agreement(self.goods.testnet, 0, lambda _: None)

    async def dispense(self, pack: str, at: str) -> str:
        """Dispenses `pack` as hospital B through the node `at`, and returns the result code."""
        event = events.dispensing("hospital-b", [pack], now_ms())
        built = self.goods.capture("hospital-b", event, random_bytes(16)).sign(now_ms() + 600_000)
        async with operating(self.goods.testnet, at, TIMEOUT_S) as transport:
            try:
                submitted = await Client(transport).submit(built.raw, built.attachments)
            except ApiError as error:
                return error.code
        assert submitted.result is not None
        return submitted.result.code


def now_ms() -> int:
    return time.time_ns() // 1_000_000


async def test_a_recall_names_all_holders_and_stops_every_scanner(
    network: Testnet, pytestconfig: pytest.Config
) -> None:
    goods = await Goods.open(load_testnet(network.path))
    shipments = Shipments(goods, pytestconfig.getoption("--packs"))
    await shipments.make()
    loose = shipments.packs[-1]
    assert await shipments.dispense(loose[0], "hospital-b") == "ok"

    lot = names.lot(goods.product, LOT)
    officer = network.wallet(f"{MANUFACTURER}-administrator")
    builder = TransactionBuilder(goods.authors[MANUFACTURER].network, officer, random_bytes)
    recall = builder.new_id()
    builder.add(RecallOpen(recall, (lot,), True, "I", None))
    await goods.commit(MANUFACTURER, builder.sign(now_ms() + 600_000))
    async with operating(goods.testnet, MANUFACTURER, TIMEOUT_S) as transport:
        api = Client(transport)
        recalled = to_document(await api.get(endpoints.RECALL, recall))
        found = to_document(await api.lot(lot))

    pallet = shipments.cases_pallet * PACKS_CASE
    places = ("organization", "receiver", "outcome")
    assert {tuple(each[p] for p in places): each["pieces"] for each in found["holders"]} == {
        (MANUFACTURER, None, "in hand"): pallet,
        (MANUFACTURER, "wholesaler", "in transit"): pallet,
        ("wholesaler", None, "in hand"): pallet,
        ("hospital-a", None, "in hand"): pallet,
        ("hospital-b", None, "in hand"): pallet - 1,
        ("hospital-b", None, "dispensed"): 1,
    }
    held = {each["organization"]: each["held"][0]["mantissa"] for each in recalled["progress"]}
    assert held == {
        MANUFACTURER: pallet,
        "wholesaler": 2 * pallet,
        "hospital-a": pallet,
        "hospital-b": pallet - 1,
    }
    await await_agreement(goods.testnet, 0, lambda _: None)
    for node in NODES:
        async with operating(goods.testnet, node, TIMEOUT_S) as transport:
            verdict = await Client(transport).get(endpoints.VERDICT, code=loose[1])
        assert "recalled" in [finding.code for finding in verdict.findings]
