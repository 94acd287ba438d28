"""Honest histories of a lot without serial numbers, sent to gateways in any order."""

from collections import Counter
from random import Random
from typing import Any, ClassVar

import pytest

from chain.types import MINUTE_MS
from client.epcis.keys import check_digit
from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import ProductRegister
from ledger.supply.quality.conditions import DISPOSITIONS
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document
from tests.gateway.epcis.http.market import THIRD, A, B, Market
from tests.gateway.harness import Hospitals
from tests.ledger.supply import bags
from tests.support import campaign, outsiders

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

PARTIES = {"H": B, "P": "manufacturer", "W": THIRD}
"""The names under which the `market` fixture has registered the members' GLNs."""


class Dispensers(Hospitals):
    """Both hospitals can dispense here, so the third member makes the goods."""

    roles: ClassVar[Any] = {THIRD: "manufacturer"}


@pytest.fixture(scope="module")
def traders() -> Dispensers:
    return Dispensers()


class Story:
    """Sends the events of `tests.ledger.supply.bags`. Each `number` has its own goods."""

    def __init__(self, market: Market, number: int = 0) -> None:
        self.market = market
        digits = f"0{names.PREFIXES[THIRD][0]}{number:05}"
        self.product = digits + check_digit(digits)
        self.lot = names.lot(self.product, "L1")
        self.start_ms = int(market.harness.clock.now_s * 1_000) - 60 * MINUTE_MS

    def client(self, who: str) -> EpcisClient:
        return {"H": self.market.b, "P": self.market.a, "W": self.market.third}[who]

    async def begin(self) -> None:
        """Gives H its 10 bags."""
        maker = self.client("W")
        action = ProductRegister(self.product, None, 0, None, False, None, None)
        await self.market.harness.submit(maker.hospital.staff["service"], action)
        await maker.captured(events.making(THIRD, self.lot, "10", "", "2041-06-30", 0))
        assert (
            await self.send("W shipping 10 H", -2) == await self.send("H receiving 10", -1) == 201
        )

    def event(self, line: str, minute: int) -> dict[str, Any]:
        who, step, *words = line.split()
        event = events.receiving(PARTIES[who], [], self.start_ms + minute * MINUTE_MS)
        del event["disposition"], event["epcList"]
        event["bizStep"] = step
        for disposition in set(words) & set(DISPOSITIONS):
            event["disposition"] = disposition
        label = f"https://example.com/{self.product}/"
        named = [label + it for it in words if it in bags.CONTAINERS]
        amounts = [
            {"epcClass": names.link(self.lot), "quantity": int(it)} for it in words if it.isdigit()
        ]
        glns = {it: names.gln(name) for it, name in (PARTIES | {"ward": PARTIES[who]}).items()}
        glns |= dict.fromkeys(["outside", "intake"] + ["returned"] * len(named), outsiders.CUSTOMER)
        if words[-1] in glns:
            event |= outsiders.party(
                "source" if step == "receiving" else "destination", glns[words[-1]]
            )
        if step == "stock_taking":
            event["disposition"] = "completeness_verified"
        if step == "administering":
            event["bizStep"] = "https://example.com/administering"
        if step.endswith("packing"):
            event |= {
                "type": "AggregationEvent",
                "action": "ADD" if step == "packing" else "DELETE",
            }
            return event | {
                "parentID": named[0],
                "childEPCs": named[1:],
                "childQuantityList": amounts,
            }
        if step == "compounding":
            del event["action"]
            event |= {"type": "TransformationEvent", "bizStep": "commissioning"}
            event["outputEPCList"] = [f"{label}{minute}"]
            return event | {"inputEPCList": named, "inputQuantityList": amounts}
        return event | {"epcList": named, "quantityList": amounts}

    async def send(self, line: str, minute: int) -> Any:
        """Returns the response's status, or the code of its error."""
        is_given = line.split()[1] in {"dispensing", "administering", "retail_selling"}
        headers = {"Medlock-Patient": "Ann"} if is_given else {}
        body = document(self.event(line, minute))
        reply = await self.client(line[0]).post("/events", body, headers=headers)
        await self.market.retried()
        return reply.status if reply.status < 300 else reply.document["code"]

    async def tell(self, text: str) -> None:
        """Sends a history whose lines start with their place in the order of arrival."""
        rows = [each.split(maxsplit=1) for each in text.split(", ")]
        await self.begin()
        for minute, (_, line) in sorted(enumerate(rows), key=lambda it: int(it[1][0])):
            await self.send(line, minute)

    async def read(self, who: str, path: str) -> Any:
        client = self.client(who)
        return (await client.get(f"{client.hospital.runner.url}/v1/{path}")).document

    async def faults(self, real: bags.Bags) -> list[str]:
        """Returns how the members' lists differ from reality."""
        found = []
        for who in PARTIES:
            rows = (await self.read(who, "stock"))["rows"]
            stock = [(it["usable"], it["held"]) for it in rows if it["id"] == f"01/{self.product}"]
            if (stock or [(0, 0)]) != [(real.total(who) - real.damaged[who], real.damaged[who])]:
                found.append(f"{who} has {stock}")
            waiting = (await self.read(who, "supply/waiting"))["items"]
            found += [f"{who} {it['step']} waits: {it['code']}" for it in waiting]
        attempts = (await self.read("H", "supply/alerts"))["attempts"]
        return found + [f"published: {it['code']}" for it in attempts]


async def tell(market: Market, text: str) -> tuple[Story, bags.Bags]:
    """Like `Story.tell`, and also returns the real outcome."""
    story, real = Story(market), bags.Bags()
    assert all(real.happen(each.split(maxsplit=1)[1]) for each in text.split(", "))
    await story.tell(text)
    return story, real


@pytest.mark.parametrize("seed", range(campaign.rounds(3)))
async def test_a_shuffled_history_gives_the_true_stock(market: Market, seed: int) -> None:
    rng = Random(seed)
    kinds = (
        bags.LOOSE + bags.COUNTS + bags.CASES * 2 + bags.PALLETS + bags.ENDINGS + bags.WRITE_OFFS
    )
    lines, _ = bags.history(rng, kinds, 10)
    text = ", ".join(f"{rng.randrange(100)} {line}" for line in lines)
    story, real = await tell(market, text)
    await market.pass_time(3_601)
    assert await story.faults(real) == [], text


RELEASED = "0 H inspecting 10 damaged, 9 H inspecting 10 conformant"
UNPACKED = "0 H packing case 10, 8 H unpacking case, 1 H inspecting 3 damaged"


@pytest.mark.parametrize(
    "text",
    [
        (
            "5 H packing case 10, 9 H shipping case W, 4 W receiving case, 0 W unpacking case, "
            "3 W decommissioning case, 2 W stock_taking 10, 6 W shipping 10 P, 7 P receiving 10, "
            "1 P shipping 10 W, 8 W receiving 9"
        ),
        f"{RELEASED}, 1 H dispensing 4",
        f"{RELEASED}, 1 H shipping 4 P, 2 P receiving 4, 3 P dispensing 1",
        f"{RELEASED}, 1 H shipping 4 outside, 2 H compounding 1",
        f"{RELEASED}, 1 H packing case 4, 2 H shipping case P, 3 P receiving case",
        f"{UNPACKED}, 2 H compounding 1",
    ],
)
async def test_a_waiting_event_follows_the_missing_one_at_once(market: Market, text: str) -> None:
    story, real = await tell(market, text)
    assert await story.faults(real) == []


VOIDED = "0 H shipping 10 P, 2 H void_shipping 10 P, 3 H packing case 4, 3 H shipping case 6 P"
SOLD = "0 H packing case 4, 2 H shipping case"
GIVEN = "0 H packing case 6, 0 H dispensing case, 3 H dispensing 4"


@pytest.mark.parametrize(
    ("text", "stock"),
    [
        (f"{VOIDED}, 1 P receiving 6, 3 P receiving case", {"P": 10}),
        (f"{VOIDED}, 1 P receiving 6 from H", {"P": 6}),
        (f"{SOLD} 3 outside, 3 H receiving case 3 returned intake, 1 H packing case 3", {"H": 10}),
        (f"{SOLD} outside, 3 H receiving case returned, 2 H packing case 3", {"H": 10}),
        (f"{GIVEN}, 1 H receiving 3 returned ward, 2 H receiving case returned ward", {"H": 9}),
    ],
)
async def test_a_case_and_a_quantity_make_the_same_trip(
    market: Market, text: str, stock: dict[str, int]
) -> None:
    story, real = Story(market), bags.Bags()
    real.bags = Counter(stock)  # The model has no such events.
    await story.tell(text)
    assert await story.faults(real) == []


async def alerted(story: Story, who: str) -> dict[str, list[str]]:
    return {it["kind"]: it["details"] for it in (await story.read(who, "supply/alerts"))["alerts"]}


@pytest.mark.parametrize("is_true", [True, False])
async def test_a_voiding_takes_another_senders_goods_until_they_arrive(
    market: Market, is_true: bool
) -> None:
    story, real = await tell(
        market,
        "0 H shipping 5 W, 1 W receiving 5, 2 H shipping 5 P, 5 H void_shipping 5 P, "
        "3 W shipping 5 P, 4 P receiving 5, 6 H shipping 5 outside",
    )
    if not is_true:
        assert await story.send("P receiving 5", 7) == await story.send("P dispensing 9", 8) == 202
        real.bags["P"] = 1
    await market.pass_grace_period()
    assert await story.faults(real) == []
    assert (await alerted(story, "W")).get("shipment.unbacked") == (None if is_true else [B, A])


@pytest.mark.parametrize("is_true", [True, False])
async def test_a_late_sale_of_held_goods_is_unbacked_until_they_return(
    market: Market, is_true: bool
) -> None:
    story, real = Story(market), bags.Bags()
    await story.begin()
    assert await story.send("H inspecting 8 damaged", 2) == 201
    assert await story.send("H shipping 6 outside", 0) == 201
    assert (await alerted(story, "W"))["shipment.unbacked"] == [B]
    assert await story.send("H receiving 6 returned intake", 1 if is_true else 3) == 201
    await market.pass_grace_period()
    real.damaged["H"] = 8 if is_true else 10
    assert await story.faults(real) == []
    assert ("shipment.unbacked" in await alerted(story, "W")) != is_true


@pytest.mark.parametrize("use", ["dispensing 2", "shipping 2 P"])
async def test_a_quarantine_that_a_late_event_ends_accuses_no_one(market: Market, use: str) -> None:
    story, real = await tell(market, "0 H packing case 10")
    lines = ["H unpacking case", "H inspecting 3 damaged", f"H {use}"]
    assert all(map(real.happen, lines))
    for at, minute in ((1, 2), (2, 62), (0, 1)):  # The use follows the capture of the report.
        await story.send(lines[at], minute)
    assert await story.faults(real) == []


@pytest.mark.parametrize("arrival", ["H void_shipping 4 damaged P", "H accepting 4 damaged"])
async def test_damaged_goods_are_held_once_if_their_arrival_waits(
    market: Market, arrival: str
) -> None:
    text = "0 H shipping 4 P, 1 P receiving 4" if "accepting" in arrival else "0 H storing 1"
    story, _ = await tell(market, text)
    assert await story.send(arrival, 3) == 202
    assert await story.send("P shipping 4 H" if "accepting" in arrival else "H shipping 4 P", 2)
    rows = (await story.read("H", "stock"))["rows"]
    assert {(it["usable"], it["held"]) for it in rows} == {(6, 4)}


@pytest.mark.parametrize(
    ("cause", "kind"),
    [("H shipping 4 damaged P", "rejected.disputed"), ("P inspecting 4 damaged", "rejected.held")],
)
async def test_a_hold_that_a_sender_backdates_does_not_accuse_its_receiver(
    market: Market, cause: str, kind: str
) -> None:
    story, _ = await tell(market, "0 H shipping 4 P, 1 P receiving 4")
    assert await story.send(cause, -0.5 if "shipping" in cause else 2) == 201
    headers = {"Medlock-Patient": "Ann", "Medlock-Final": "true"}
    body = document(story.event("P dispensing 2", 3))
    reply = await story.client("P").post("/events", body, headers=headers)
    assert reply.document["code"] == "supply.quarantined"
    assert [it["kind"] for it in (await story.read("H", "supply/alerts"))["attempts"]] == [kind]


async def test_an_event_is_retried_hourly_although_its_goods_look_the_same(market: Market) -> None:
    story, real = await tell(
        market,
        "3 H packing tote 10, 5 H packing pallet tote, 7 H shipping pallet P, "
        "2 P receiving pallet, 4 P stock_taking 10, 8 P unpacking pallet tote, "
        "0 P shipping tote H, 1 H receiving tote, 6 H unpacking tote 10",
    )
    await market.pass_time(3_601)
    assert await story.faults(real) == []
