"""Deliveries that are reported in another way than expected, and corrections of mistakes."""

from itertools import permutations
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.state import decoded
from ledger.supply.holdings import amount_at
from ledger.supply.naming import in_transit
from ledger.supply.usage import PIECE
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market
from tests.support.outsiders import CUSTOMER, party

Event = dict[str, Any]
START_MS = AT_MS - 3_600_000
WRONG = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
FINAL = {"Medlock-Final": "true"}
with_grace_period = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])


class Story:
    """Tells a story about goods of its own, so that one network serves many stories.

    A step is written as `member.verb.goods`. Its time is its position in the story, and `-2`
    withdraws the second step. A number in the goods is a quantity of bags.
    """

    def __init__(self, market: Market, number: int, steps: str) -> None:
        self.market, self.number, self.steps = market, number, steps.split()
        self.lot = names.lot(PRODUCT, f"B{number}")
        self.items = {it: names.pack(PRODUCT, f"{it}{number}") for it in ("pack", "other", "mix")}
        for index, it in enumerate(("case", "box", "pallet")):
            self.items[it] = names.sscc(10 * number + index, "manufacturer")
        self.items |= {"tote": names.sscc(2 * number, B), "crate": names.sscc(2 * number + 1, B)}
        self.codes: dict[int, str] = {}
        self.error = ""

    async def begin(self, *, at_hospital: bool = False) -> None:
        """Makes two packs and 300 bags. A case and a box have 100 bags each."""
        packs, at_ms = [self.items["pack"], self.items["other"]], START_MS - 1_000
        await self.market.a.captured(
            events.commissioning("manufacturer", packs, f"P{self.number}", "2031-06-30", at_ms),
            events.making("manufacturer", self.lot, "300", "", "2031-06-30", at_ms),
            *(self.event(f"a.fill-{it}.100", 0) for it in ("case", "box")),
            *([self.event("a.ship.pack+other", 0)] if at_hospital else []),
        )
        if at_hospital:
            await self.market.b.captured(self.event("b.receive.pack+other", 0))

    def event(self, step: str, second: int) -> Event:
        who, verb, goods = step.split(".")
        verb, _, parent = verb.partition("-")
        member, peer = {"a": ("manufacturer", B), "b": (B, THIRD), "c": (THIRD, B)}[who]
        items = [self.items[it] for it in goods.split("+") if not it.isdigit()]
        counts = [int(it) for it in goods.split("+") if it.isdigit()]
        amounts = [{"epcClass": names.link(self.lot), "quantity": it} for it in counts]
        at_ms = START_MS + 60_000 * second
        if verb == "fill":
            packing = events.packing(member, self.items[parent], items, at_ms)
            return packing | {"childQuantityList": amounts}
        if verb == "unpack":
            return events.unpacking(member, items[0], at_ms)
        seen = events.receiving(member, items, at_ms) | {"quantityList": amounts}
        if verb == "make":
            return {name: seen[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
                "type": "TransformationEvent",
                "inputEPCList": seen["epcList"],
                "outputEPCList": [names.link(self.items[parent])],
                "ilmd": {"cbvmda:lotNumber": "M", "cbvmda:itemExpirationDate": "2031-06-30"},
            }
        sent = events.shipping(member, items, peer, at_ms) | {"quantityList": amounts}
        sold = sent | party("destination", CUSTOMER)
        return {
            "ship": sent,
            "void": sent | {"bizStep": "void_shipping"},
            "export": sold,
            "cancel": sold | {"bizStep": "void_shipping"},
            "receive": seen,
            "damaged": seen | {"disposition": "damaged"},
            "return": seen | {"disposition": "returned"},
            "buyback": seen | {"disposition": "returned"} | party("source", CUSTOMER),
            "sellable": seen | {"disposition": "sellable_accessible"},
            "hold": seen | {"bizStep": "inspecting", "disposition": "damaged"},
            "dispense": seen | {"bizStep": "dispensing"},
            "administer": seen | {"bizStep": "https://ward.example/administering"},
            "destroy": seen | {"bizStep": "destroying"},
            "decommission": seen | {"bizStep": "decommissioning"},
        }[verb]

    async def send(self, position: int) -> str:
        """Captures a step, and returns the rejection code or an empty string."""
        step, extra = self.steps[position - 1], {}
        if step.startswith("-"):
            position, extra = -int(step), WRONG
            step = self.steps[position - 1]
        client = {"a": self.market.a, "b": self.market.b, "c": self.market.third}[step[0]]
        is_dose = step.split(".")[1] in {"dispense", "administer"}
        headers = {"Medlock-Patient": "Ann"} if is_dose else {}
        sent = document(self.event(step, position) | extra)
        reply = await client.post("/events", sent, headers=headers)
        await self.market.retried()
        if reply.status < 300:
            return ""
        self.error = str(problem(reply))
        return str(problem(reply)["code"])

    def bags(self, location: str) -> float:
        return amount_at(decoded(self.market.harness.solo.store.state), self.lot, location) / PIECE


async def read(market: Market, path: str) -> Any:
    return (await market.b.get(f"{market.b.hospital.runner.url}/v1/{path}")).document


async def in_every_order(market: Market, steps: str, *, at_hospital: bool = False) -> list[Story]:
    """Tells a story once for each order of arrival. Steps before a `|` always come first."""
    await market.register(PRODUCT)
    first, _, rest = steps.rpartition("|")
    count, stories = len(first.split()), list[Story]()
    for order in permutations(range(count + 1, count + len(rest.split()) + 1)):
        stories.append(story := Story(market, len(stories) + 1, f"{first} {rest}"))
        await story.begin(at_hospital=at_hospital)
        story.codes = {it: await story.send(it) for it in (*range(1, count + 1), *order)}
    await market.pass_grace_period()
    return stories


@with_grace_period
@pytest.mark.parametrize(
    "steps",
    [
        "b.fill-tote.pack b.destroy.tote b.destroy.pack -2",
        "b.fill-tote.pack | b.destroy.tote b.decommission.pack -2",
        "b.fill-tote.pack | b.decommission.tote b.destroy.pack -2",
        "b.fill-tote.pack | b.dispense.tote b.destroy.pack -2",
        "b.fill-tote.pack | b.dispense.tote b.dispense.pack -2",
        "b.fill-tote.pack | b.export.tote b.export.pack -2",
        "b.fill-tote.pack | b.ship.tote b.ship.pack -2",
        "b.fill-tote.pack | b.unpack.tote b.destroy.tote b.destroy.pack",
        "b.fill-tote.pack | b.unpack.tote b.destroy.tote b.decommission.pack",
        "b.fill-tote.pack b.fill-crate.tote | b.destroy.crate b.destroy.pack -3",
        "b.fill-tote.pack+other b.destroy.tote b.destroy.pack b.destroy.other -4 | -2",
    ],
)
async def test_a_packs_own_event_outlasts_that_of_its_tote(market: Market, steps: str) -> None:
    for story in await in_every_order(market, steps, at_hospital=True):
        sale = story.event("b.export.pack", 20)
        reply = await market.b.post("/events", document(sale), headers=FINAL)
        assert reply.status >= 400, story.codes


@pytest.mark.parametrize("verb", ["destroy", "ship"])
async def test_both_events_of_a_packed_pack_can_be_withdrawn(market: Market, verb: str) -> None:
    steps = f"b.fill-tote.pack b.{verb}.tote b.{verb}.pack -2 -3 -2 b.export.pack |"
    (story,) = await in_every_order(market, steps, at_hospital=True)
    assert {at: it for at, it in story.codes.items() if it} == {4: "supply.not_undoable"}


@with_grace_period
@pytest.mark.parametrize("verb", ["destroy", "decommission"])
async def test_a_withdrawal_does_not_leave_a_pack_written_off(market: Market, verb: str) -> None:
    await market.register(PRODUCT)
    story = Story(market, 1, f"b.fill-tote.pack b.unpack.tote b.destroy.tote b.{verb}.pack -4")
    await story.begin(at_hospital=True)
    assert [await story.send(it) for it in (1, 3, 4, 2)] == [""] * 4
    sent = document(story.event(story.steps[3], 4) | WRONG)
    reply = await market.b.post("/events", sent, headers=FINAL)
    assert problem(reply)["code"] == "supply.not_undoable"


@with_grace_period
@pytest.mark.parametrize(
    ("steps", "stock", "on_the_way"),
    [
        ("a.ship.case b.receive.100", 100, 0),
        ("a.ship.case+box b.receive.100", 100, 100),
        ("a.ship.case+box b.receive.200", 200, 0),
        ("a.ship.case+50 b.receive.100", 100, 50),
        ("a.ship.case+50 b.receive.150", 150, 0),
        ("a.ship.case+box b.receive.case+100", 100, 100),
        ("a.ship.case+box b.receive.100 b.receive.case", 100, 100),
        ("a.ship.case b.receive.100 b.dispense.10", 90, 0),
        ("a.ship.case b.dispense.10 b.receive.100", 90, 0),
        ("a.ship.case b.receive.100 b.unpack.case", 100, 0),
        ("a.ship.case b.receive.100 b.ship.case", 0, 0),
        ("a.ship.case a.ship.100 b.receive.100", 100, 100),
        ("a.ship.case | a.ship.100 b.receive.100 b.receive.case", 200, 0),
        ("a.fill-pallet.case+box a.ship.pallet | b.receive.100 b.receive.100", 200, 0),
        ("a.fill-pallet.case+box a.ship.pallet | b.receive.100", 100, 100),
        ("a.fill-pallet.case+box a.ship.pallet | b.receive.200 b.receive.pallet", 200, 0),
    ],
)
async def test_a_quantity_is_received_in_its_case(
    market: Market, steps: str, stock: int, on_the_way: int
) -> None:
    for story in await in_every_order(market, steps):
        assert not any(story.codes.values()), story.codes
        assert (story.bags(B), story.bags(in_transit(A, B))) == (stock, on_the_way), story.codes
    page = await read(market, "supply/alerts")
    assert page["attempts"] == []
    assert {it["kind"] for it in page["alerts"]} <= {"shipment.incomplete" if on_the_way else ""}


@pytest.mark.parametrize(
    ("steps", "code", "stock"),
    [
        ("c.receive.100", "not_in_transit", 0),
        ("b.receive.101", "not_in_transit", 0),
        ("b.damaged.100", "not_in_transit", 0),
        ("b.receive.100 b.receive.100", "not_in_transit", 100),
        ("b.receive.40", "not_in_transit", 0),
        ("a.ship.50 b.receive.51", "not_in_transit", 0),
        ("b.dispense.10 b.receive.40", "not_in_transit", 90),
        ("a.void.case b.receive.100", "not_in_transit", 0),
        ("b.receive.100 a.void.case", "not_in_transit", 100),
        ("b.receive.100 b.dispense.10 -3 a.void.case", "not_in_transit", 100),
        ("b.dispense.10 b.receive.100 -2 a.void.case", "not_in_transit", 100),
        ("b.receive.100 -2", "not_undoable", 100),
        ("a.ship.50 b.receive.150 -3", "not_undoable", 150),
        ("b.hold.case b.sellable.100 b.ship.100", "quarantined", 100),
        ("a.ship.50 a.hold.300 b.receive.150 b.export.1", "quarantined", 150),
        ("a.ship.50 b.damaged.50 b.sellable.100 b.ship.150", "quarantined", 150),
    ],
)
async def test_a_receipt_by_quantity_gives_no_more_than_its_case(
    market: Market, steps: str, code: str, stock: int
) -> None:
    (story,) = await in_every_order(market, f"a.ship.case {steps} |")
    *earlier, last = story.codes.values()
    assert (any(earlier), last, story.bags(B)) == (False, f"supply.{code}", stock)


@pytest.mark.parametrize(
    ("steps", "code", "advice"),
    [
        ("a.ship.pack a.receive.pack a.void.pack", "supply.not_receiver", "void_shipping"),
        ("a.ship.case a.receive.case a.void.case", "supply.not_receiver", "void_shipping"),
        ("a.ship.100 a.receive.100 a.void.100", "supply.not_in_transit", "void_shipping"),
        ("a.export.pack a.cancel.pack -1", "facts.receiver", "an error"),
        ("a.export.100 a.cancel.100 -1", "facts.receiver", "an error"),
        ("a.export.pack a.cancel.pack a.buyback.pack", "facts.receiver", "`returned`"),
        ("a.export.100 a.cancel.100 a.buyback.100", "facts.receiver", "`returned`"),
    ],
)
async def test_a_sender_is_told_how_to_take_its_goods_back(
    market: Market, steps: str, code: str, advice: str
) -> None:
    again = steps.partition(" ")[0].replace("export", "ship")
    (story,) = await in_every_order(market, f"{steps} {again} |")
    assert list(story.codes.values()) == ["", code, "", ""]
    assert advice in story.error
    assert (await read(market, "supply/alerts"))["attempts"] == []


async def test_a_transformation_is_corrected_after_its_output_has_left(market: Market) -> None:
    mistake = "a.make-mix.pack a.ship.mix -1 a.make-mix.other"
    (story,) = await in_every_order(market, f"{mistake} -2 -1 a.make-mix.other a.ship.mix |")
    rejected = {at: it for at, it in story.codes.items() if it}
    assert rejected == {3: "supply.not_undoable", 4: "supply.already_commissioned"}
    assert [market.item(story.items[it]).status for it in ("pack", "other")] == [
        "active",
        "consumed",
    ]
    assert (await read(market, "supply/alerts"))["attempts"] == []
