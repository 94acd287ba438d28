"""Random histories build the largest state, and every rule and route then reads it.

An unexpected error in a rule, a 5xx response, or a response that the client cannot decode fails the
test. `scripts/campaign` tries more histories.
"""

import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from itertools import count, product
from pathlib import Path
from string import ascii_uppercase
from typing import Any, Final, get_args
from urllib.parse import quote

import aiohttp
import pytest
from msgspec import json
from msgspec.structs import replace

from chain.document import from_document
from chain.errors import Rejected
from client import endpoints
from client.api import PAGE_SIZE
from client.transport import RESPONSE_BYTES_MAX
from ledger.actions import Action
from ledger.execute import Execution, check
from ledger.prepare import Prepared
from ledger.queries import sender_keys
from ledger.rules import TABLES
from ledger.schema.goods import PartyRegister, SupplyCapture
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.quality import QualityAction, RecallAcknowledge, RecallMatch
from ledger.schema.supply_fields import (
    CONDITIONS_MAX,
    DEVICES_MAX,
    NESTED_LEVELS_MAX,
    QUANTITIES_MAX,
    READINGS_MAX,
    RECALLED_MAX,
    UNITS_MAX,
    Amount,
    ClassQuantities,
    LotFacts,
)
from ledger.supply.events.steps import Effect, rule_of
from ledger.supply.naming import names_in
from node.api.auth.registered_keys import RegisteredKeys
from node.api.routes import (
    consents,
    discovery,
    items,
    patients,
    privacy,
    recalls,
    records,
    registers,
)
from node.api.routes import consortium as consortium_routes
from node.api.server.app import make_app
from node.api.server.limits import STATE_KEY_BYTES_MAX
from node.blocks.mempool import Entry
from tests.ledger.harness import ENCRYPTION, key, person
from tests.ledger.large_care import LargeCare
from tests.ledger.supply import quality_harness as quality
from tests.ledger.supply.harness import (
    COLD,
    GTIN,
    RIVALS,
    TAG,
    SupplyHarness,
    groups,
    members,
    pack,
    quantities,
    reading,
)
from tests.ledger.supply.large_goods import LARGEST_AMOUNT, loading, long_lots, long_number
from tests.node.api.conftest import Node, open_port
from tests.node.api.solo import Clock, Consortium, Solo, TransactionFactory
from tests.support import campaign
from tests.support.randomness import rng

SELLER, BUYER = "manufacturer", "pharmacy"
GLN: Final = "9521141000003"
UNITS: Final = ["K" + "".join(each) for each in product(ascii_uppercase, repeat=2)]
CONDITIONS: Final = tuple(unit.ljust(64, "x") for unit in UNITS[:CONDITIONS_MAX])
STEPS: Final = 60
Move = tuple[str, Action]
"""A sender and an action."""


class LargeChain(SupplyHarness):
    """A `SupplyHarness` that commits real blocks to a node, and makes moves with large goods."""

    def __init__(self, solo: Solo) -> None:
        self.solo = solo
        self.succeeded: set[object] = set()
        """The kinds of action and the effects of events that some rule has accepted."""
        self.subjects: list[str] = []
        self.lots: list[str] = []
        self.recalls: list[str] = []
        self.loads: dict[str, ClassQuantities] = {}
        """The quantities that were packed into each container, at any depth."""
        self.receivers: dict[str, str] = {}
        """The member that last reported receiving each item."""
        self._numbers = count()
        super().__init__(solo.genesis.parameters)

    def commit(self, *transactions: Prepared) -> Execution:
        solo, block = self.solo, self.next_block
        for each in transactions:
            (public,) = sender_keys(solo.store.state, each.transaction.sender, block.timestamp_ms)
            solo._pool[each.id] = Entry(each, public, "", 0)
        solo.clock.now_s = block.timestamp_ms / 1_000
        self.height, self.timestamp_ms = solo.commit(), block.timestamp_ms
        self.state = solo.store.state  # type: ignore[assignment]
        results = solo.store.results(self.height)
        assert results is not None
        assert len(results) == len(transactions), "a transaction hit a defect; see the log"
        return Execution(tuple(results), {})

    def make(self, move: Move, *, commit: bool = True) -> bool:
        """Executes a move, and returns whether the rules accept it."""
        sender, action = move
        prepared = self.prepared(sender, action)
        with suppress(Rejected):
            check(self.state, self.next_block, prepared)
            self.succeeded.add(type(action))
            if isinstance(action, SupplyCapture):
                self.succeeded.add("reverse" if action.declares_error else rule_of(action).effect)
            if commit and isinstance(action, SupplyCapture) and action.step == "receiving":
                self.receivers |= dict.fromkeys(names_in(action.items), sender.partition("-")[0])
            return not commit or self.commit(prepared).results[0].ok
        return False

    def capture_all(self, who: str, *events: SupplyCapture) -> None:
        assert all(self.make((f"{who}-service", each)) for each in events)

    def container(self) -> str:
        """Returns a new container name of the greatest length."""
        return f"urn:example:{next(self._numbers):04}".ljust(160, "x")

    def load(self, gtin: str, levels: int) -> str:
        """Packs the most lots `levels` deep, and returns the outermost container."""
        lots, outer = long_lots(QUANTITIES_MAX * next(self._numbers), gtin), self.container()
        commissioning, packing = loading(self, outer, lots, rng.choice(UNITS))
        self.capture_all(SELLER, commissioning, packing)
        self.loads[outer] = packing.quantities
        self.lots += [lots[0], lots[-1]]
        self.subjects.append(outer)
        for _ in range(levels - 1):
            inner, outer = outer, self.container()
            self.capture_all(SELLER, self.event("aggregation", "ADD", "x", [inner], parent=outer))
            self.loads[outer] = packing.quantities
        self.subjects.append(outer)
        return outer

    def monitor(self, container: str) -> None:
        """Attaches the most devices to a container."""
        names = [f"device {each}" for each in range(DEVICES_MAX)]
        enrolled = [
            PrincipalEnroll(person(it), "device", key(it).public, ENCRYPTION) for it in names
        ]
        assert self.submit(f"{SELLER}-admin", *enrolled).ok
        devices = tuple(sorted(map(person, names)))
        self.capture_all(
            SELLER, self.event("association", "ADD", "x", parent=container, devices=devices)
        )

    def commission_in_many_units(self) -> None:
        """Commissions lots in more units of measure than one recall's totals can list."""
        for units in (UNITS[:UNITS_MAX], UNITS[UNITS_MAX : 2 * UNITS_MAX]):
            lots = long_lots(QUANTITIES_MAX * next(self._numbers))
            amounts = [(lot, *LARGEST_AMOUNT, unit) for lot, unit in zip(lots, units, strict=True)]
            made = self.event("object", "ADD", "commissioning", quantities=quantities(*amounts))
            self.capture_all(SELLER, made)

    def commission_pack(self) -> str:
        item = pack(long_number(next(self._numbers)))
        facts = LotFacts("L" * 20, self.timestamp_ms + 10**8)
        self.capture_all(SELLER, self.event("object", "ADD", "commissioning", [item], lot=facts))
        self.subjects.append(item)
        return item

    def events(self, item: str) -> Iterator[Move]:
        """Yields an event of every kind about `item`, from the members that might send it."""
        custodian = self.receivers.get(item, SELLER)
        other = BUYER if custodian == SELLER else SELLER
        sender, loose = f"{custodian}-service", self.loads.get(item, ())
        now_ms = self.timestamp_ms
        readings = tuple(
            reading(
                "device 0", now_ms - 2 * back * 10**5, now_ms - (2 * back - 1) * 10**5, 0, 10**7
            )
            for back in range(READINGS_MAX, 0, -1)
        )
        observations: Sequence[tuple[str, str, dict[str, Any]]] = (
            (sender, "shipping", {"receiver": other, "disposition": "returned"}),
            (f"{other}-service", "receiving", {}),
            (f"{other}-service", "accepting", {}),
            (sender, "void_shipping", {}),
            (sender, "s" * 64, {"disposition": "d" * 64, "conditions": CONDITIONS}),
            (sender, "sensor_reporting", {"readings": readings}),
            (sender, "dispensing", {"tag": TAG, "disposition": "partially_dispensed"}),
            (sender, "dispensing", {"tag": TAG}),
            (sender, "destroying", {}),
        )
        for who, step, fields in observations:
            yield who, self.event("object", "OBSERVE", step, [item], **fields)
        for kind in ("aggregation", "association"):
            yield sender, self.event(kind, "ADD", "x", [item], parent=self.container())
            yield sender, self.event(kind, "DELETE", "x", parent=item)
        devices = (person("device 0"),)
        yield sender, self.event("association", "DELETE", "x", parent=item, devices=devices)
        yield sender, self.event("aggregation", "DELETE", "x", parent=item, quantities=loose)
        outputs = groups([self.container()])
        yield sender, self.event("transformation", None, "x", [item], outputs=outputs)

    def quality_actions(self, item: str) -> Iterator[Move]:
        """Yields every quality action about `item` or one of the lots."""
        name, admin = f"case {next(self._numbers)}", f"{SELLER}-admin"
        subject = rng.choice([item, rng.choice(self.lots)])
        scope = [quantity.item_class for quantity in self.loads.get(item, ())]
        recall = rng.choice(self.recalls)
        totals = tuple(Amount(*LARGEST_AMOUNT, unit) for unit in UNITS[:UNITS_MAX])
        yield (
            "regulator-admin",
            quality.recall(*scope[:RECALLED_MAX] or [rng.choice(self.lots)], name=name),
        )
        yield f"{BUYER}-service", RecallMatch(person(recall))
        yield f"{BUYER}-admin", RecallAcknowledge(person(recall), totals, totals, 10**12, 10**12)
        yield "regulator-admin", quality.closing(recall, lift=rng.random() < 0.5)
        yield admin, quality.quarantine(subject)
        yield admin, quality.quarantine_lift(item, SELLER)
        yield admin, quality.suspect_report(subject, name)
        yield admin, quality.disposal(item)
        yield f"{BUYER}-admin", quality.verification_request(item, name)
        yield admin, quality.verification_response("genuine")

    def moves(self, item: str) -> list[Move]:
        return [*self.events(item), *self.quality_actions(item)]

    def read_with_every_rule(self, items: Sequence[str]) -> None:
        """Tries every move for each item against the current state, without committing it."""
        for item in items:
            for move in self.moves(item):
                self.make(move, commit=False)

    def recall_product(self, gtin: str) -> None:
        self.recalls.append(f"recall of {gtin}")
        assert self.make(("regulator-admin", quality.recall(f"01/{gtin}", name=self.recalls[-1])))

    def build(self) -> None:
        """Takes the state to its limits, trying every rule on the way."""
        assert self.make((f"{SELLER}-admin", PartyRegister(GLN)))
        pallets = [self.load(GTIN, levels) for levels in (NESTED_LEVELS_MAX, 1, 2, 3)]
        cold, single = self.load(COLD, 2), self.commission_pack()
        self.monitor(cold)
        self.commission_in_many_units()
        self.recall_product(RIVALS)
        shipping = self.event("object", "OBSERVE", "shipping", pallets, receiver=BUYER)
        self.capture_all(SELLER, shipping)
        assert self.make(
            (f"{SELLER}-service", replace(shipping, declaration=bytes(32))), commit=False
        )
        self.read_with_every_rule(pallets[:1])
        self.capture_all(BUYER, self.event("object", "OBSERVE", "receiving", pallets[:2]))
        quality.sold_to(self, BUYER, single)
        self.read_with_every_rule([pallets[0], single])
        self.capture_all(
            BUYER, self.event("object", "OBSERVE", "dispensing", pallets[1:2], tag=TAG)
        )
        self.pass_time(2 * READINGS_MAX * 10**5)
        assert self.make(next(it for it in self.events(cold) if getattr(it[1], "readings", ())))
        assert self.make((f"{BUYER}-admin", quality.verification_request(single)))
        assert self.make((f"{SELLER}-admin", quality.quarantine(single)))
        self.read_with_every_rule([cold, single])

    def wander(self) -> None:
        """Commits random moves, and sometimes reverses one."""
        for _ in range(STEPS):
            moves = self.moves(rng.choice(self.subjects))
            rng.shuffle(moves)
            sender, action = next(filter(self.make, moves))
            if isinstance(action, SupplyCapture) and rng.random() < 0.3:
                self.make((sender, replace(action, declaration=rng.randbytes(32))))


def requests(chain: LargeChain) -> Iterator[tuple[endpoints.Endpoint[Any], str, dict[str, str]]]:
    """Yields an endpoint, its path argument and a query, for everything that the chain made."""
    products = [f"01/{GTIN}", f"01/{COLD}"]
    for name in dict.fromkeys([*chain.loads, *chain.subjects]):
        yield endpoints.ITEM, name, {}
        yield endpoints.CONTAINERS, "", {"items": name}
    for name in (*dict.fromkeys(chain.subjects), *chain.lots):
        yield endpoints.TRACE, name, {}
        yield endpoints.VERDICT, "", {"code": name}
        yield endpoints.EXPORTS, name, {}
        yield endpoints.GOODS_HOLDS, "", {"subject": name}
    for name in (*chain.lots, *products):
        yield endpoints.HOLDERS, name, {}
        yield endpoints.OUTCOMES, name, {}
    for gtin in (GTIN, COLD):
        yield endpoints.PRODUCT, gtin, {}
    for name in chain.recalls:
        yield endpoints.RECALL, person(name).hex(), {}
        yield endpoints.DISPENSINGS, person(name).hex(), {"organization": BUYER}
    for member in (SELLER, BUYER, "regulator"):
        yield endpoints.SUPPLY_ALERTS, "", {"organization": member}
    yield endpoints.PARTY, GLN, {}
    for listing in (endpoints.SHIPMENTS, endpoints.RECALLS, endpoints.VERIFICATIONS):
        yield listing, "", {}


async def read_endpoint(
    node: Node, endpoint: endpoints.Endpoint[Any], arguments: Sequence[str], query: dict[str, str]
) -> Any:
    """Returns a decoded response. A client must be able to receive a full page of such items."""
    path = re.sub(r"{\w+}", "{}", endpoint.path).format(*(quote(it, safe="") for it in arguments))
    is_audit = endpoint.path.startswith("/v1/organizations/{") and endpoint is not endpoints.STAFF
    is_audit |= endpoint is endpoints.QUESTIONS
    reader = node.cast.auditor if is_audit else node.cast.administrator
    reply = await node.get(path, reader, params=query)
    assert reply.status == 200, (endpoint.path, reply.body)
    response = from_document(endpoint.response, reply.document)
    if isinstance(endpoint, endpoints.Listing):
        largest = max(map(len, map(json.encode, reply.document["items"])), default=0)
        assert largest * PAGE_SIZE <= RESPONSE_BYTES_MAX, endpoint.path
    return response


async def read_with_every_route(node: Node, chain: LargeChain) -> None:
    node.tokens.clear()  # The chain's time has moved on.
    read = set()
    for endpoint, argument, query in requests(chain):
        await read_endpoint(node, endpoint, [argument], query)
        read.add(endpoint.path)
    assert read >= {route.path for module in (items, recalls, registers) for route in module.ROUTES}


@asynccontextmanager
async def large_node(directory: Path) -> AsyncIterator[Node]:
    """Serves a node whose own staff may read everything, and checks its state afterward."""
    consortium, clock = Consortium(), Clock()
    reader = replace(consortium.genesis.members[0], role="regulator")
    consortium.genesis = replace(consortium.genesis, members=(reader, *members()))
    with closing(Solo(consortium, directory, clock)) as solo:
        registered = RegisteredKeys(directory / "clients")
        app = make_app(solo, development=False, clock=clock, registered=registered)
        async with open_port(app) as runner, aiohttp.ClientSession() as session:
            yield Node(solo, TransactionFactory(consortium, clock), runner, session)
        for table in TABLES.values():
            for state_key, raw in solo.store.state.scan(table.prefix):
                assert len(state_key) <= STATE_KEY_BYTES_MAX
                table.decode(raw)


@pytest.mark.slow
@pytest.mark.parametrize("history", range(campaign.rounds(1)))
async def test_largest_state_can_be_read_by_every_rule_and_route(
    tmp_path: Path, history: int
) -> None:
    async with large_node(tmp_path) as node:
        chain = LargeChain(node.solo)
        chain.build()
        chain.wander()
        chain.recall_product(GTIN)
        chain.read_with_every_rule(chain.subjects)
        await read_with_every_route(node, chain)
    assert chain.succeeded >= {*get_args(QualityAction), *get_args(Effect), "reverse"}


@pytest.mark.slow
@pytest.mark.parametrize("history", range(campaign.rounds(1)))
async def test_largest_care_and_governance_state_can_be_read_by_every_rule_and_route(
    tmp_path: Path, history: int
) -> None:
    async def read_everything() -> None:
        node.tokens.clear()  # The chain's time has moved on.
        for endpoint, arguments, query in care.requests():
            response = await read_endpoint(node, endpoint, arguments, query)
            if not isinstance(endpoint, endpoints.Listing) or response.items:
                filled.add(endpoint.path)

    filled: set[str] = set()
    async with large_node(tmp_path) as node:
        chain = LargeChain(node.solo)
        care = LargeCare(chain)
        care.build()
        await read_everything()
        for move in care.moves():
            chain.make(move, commit=False)
        assert chain.succeeded >= {type(action) for _, action in care.moves()}
        for _ in range(STEPS // 3):
            moves = care.moves()
            rng.shuffle(moves)
            next(filter(chain.make, moves))
        care.remove_hospital()
        for move in care.moves():
            chain.make(move, commit=False)
        await read_everything()
    modules = (consents, consortium_routes, discovery, patients, privacy, records)
    assert filled == {route.path for each in modules for route in each.ROUTES}
