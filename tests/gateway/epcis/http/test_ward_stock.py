"""Goods that have left the pharmacy's stock do not leave it again, whatever happens to them."""

from itertools import permutations
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market

Event = dict[str, Any]
LOT, BAGS, CARTON = names.lot(PRODUCT, "L1"), names.lot(PRODUCT, "L2"), names.sscc(1, B)
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(4)]
GOODS = {
    "pack": [PACKS[0]],
    "both": PACKS[:2],
    "kit": [PACKS[2]],
    "carton": [CARTON],
    "mixed": [PACKS[2], PACKS[0]],
}
MAKER = "manufacturer"
START_MS = AT_MS - 3_600_000
GIVEN = "https://ward.example/administering"
SOURCES = {"ward": "https://ward.example/ward_stock"}
WRONG = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
with_grace_period = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])


def event(words: str, second: int, member: str = B) -> Event:
    """Returns the event for words such as `destroy 4 ward`. A number is a quantity of bags, and
    `lot` is a pack without its serial number. A third word is the type of the event's source."""
    step, goods, *source = words.split()
    at_ms, items = START_MS + 1_000 * second, GOODS.get(goods, [])
    lot, count = (BAGS, int(goods)) if goods.isdigit() else (LOT, 1)
    amounts = [] if items else [{"epcClass": names.link(lot), "quantity": count}]
    seen = events.receiving(member, items, at_ms) | {"quantityList": amounts}
    for kind in source:
        seen["sourceList"] = [{"type": SOURCES.get(kind, kind), "source": names.party(member)}]
    if step == "compound":
        kept = {"eventTime", "eventTimeZoneOffset", "sourceList"}
        return {name: seen[name] for name in seen if name in kept} | {
            "type": "TransformationEvent",
            "inputEPCList": seen["epcList"],
            "inputQuantityList": amounts,
            "outputEPCList": [f"urn:infusion:{second}"],
        }
    found: Event = {
        "dispense": seen | {"bizStep": "dispensing"},
        "administer": seen | {"bizStep": GIVEN},
        "install": seen | {"bizStep": "installing"},
        "remove": seen | {"bizStep": "removing"},
        "destroy": seen | {"bizStep": "destroying"},
        "waste": seen | {"bizStep": "decommissioning"},
        "damage": seen | {"bizStep": "inspecting", "disposition": "damaged"},
        "receive": seen,
        "shelve": seen | {"disposition": "sellable_accessible"},
        "return": seen | {"disposition": "returned"},
        "spoil": seen | {"disposition": "damaged"},
        "move": events.shipping(member, items, member, at_ms) | {"quantityList": amounts},
        "sell": events.shipping(member, items, THIRD, at_ms),
        "send": events.shipping(member, items, MAKER, at_ms) | {"disposition": "returned"},
        "assemble": events.packing(member, PACKS[2], items, at_ms) | {"childQuantityList": amounts},
        "fill": events.packing(member, CARTON, items, at_ms) | {"childQuantityList": amounts},
    }[step]
    return found


async def send(market: Market, sent: Event) -> str:
    """Captures a hospital's event, and returns the rejection code or an empty string."""
    headers = {"Medlock-No-Patient": "true"} if sent.get("bizStep") == "dispensing" else {}
    if sent.get("bizStep") in {GIVEN, "installing"}:
        headers = {"Medlock-Patient": "Ann"}
    reply = await market.b.post("/events", document(sent), headers=headers)
    return "" if reply.status < 300 else str(problem(reply)["code"])


async def tell_in_order(market: Market, story: str, order: tuple[int, ...]) -> None:
    """Delivers the goods, and captures all events of a story as they arrive in `order`."""
    await deliver(market)
    for at in order:
        assert await send(market, event(story.split(", ")[at], at + 1)) == ""
        await market.retried()
    assert market.b.hospital.gateway.supply.captures.waiting.in_order() == []


async def tell(market: Market, story: str) -> list[str]:
    """Sends the steps of a story. `-2` withdraws its second step, and `@5` gives a step's time."""
    sent, codes = dict[int, Event](), []
    for number, step in enumerate(story.split(", "), 1):
        words, _, second = step.partition(" @")
        is_withdrawal = step.startswith("-")
        sent[number] = (
            sent[-int(step)] | WRONG if is_withdrawal else event(words, int(second or number))
        )
        codes.append(await send(market, sent[number]))
    return codes


async def read(market: Market, path: str) -> Any:
    return (await market.b.get(f"{market.b.hospital.runner.url}/v1/{path}")).document


async def stock(market: Market, column: str = "usable") -> int:
    (row,) = (await read(market, "stock"))["rows"]
    return int(row[column])


async def alerts(market: Market) -> list[str]:
    """Returns the kinds of all attempts, and of the alerts that `deliver` does not cause."""
    page = await read(market, "supply/alerts")
    kinds = [it["kind"] for it in page["attempts"] + page["alerts"]]
    return [it for it in kinds if it not in {"stock.low", "shipment.incomplete"}]


async def deliver(market: Market) -> None:
    """Gives the hospital 4 packs and 16 bags. Another 4 bags stay on their way to it."""
    await market.register(PRODUCT)
    bags = events.shipping_of_amount("manufacturer", BAGS, "20", "", B, START_MS)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", START_MS),
        events.making("manufacturer", BAGS, "20", "", "2031-06-30", START_MS),
        events.shipping("manufacturer", PACKS, B, START_MS),
        bags,
    )
    await market.b.captured(events.receiving(B, PACKS, START_MS), event("receive 16", 0))


STORIES = [
    ("dispense 10, destroy 4 ward", 10),
    ("dispense 16, waste 4 ward", 4),
    ("dispense 10, compound 4 ward", 10),
    ("dispense 10, destroy 4", 6),
    ("dispense 10, destroy 4 location", 6),
    ("dispense 10, compound 4 location", 6),
    ("dispense 10, move 5, receive 5 location", 10),
    ("dispense 10, destroy 4 ward, administer 8", 8),
    ("dispense 10, compound 4 ward, return 6", 16),
    ("dispense lot, compound lot ward", 19),
    ("fill 10, dispense carton, destroy 4 ward", 10),
    ("dispense 4, receive 4 ward, administer 4", 16),
    ("dispense both, receive both ward, administer pack", 18),
    ("dispense lot, receive lot ward", 19),
    ("dispense lot, return pack ward", 20),
    ("dispense lot, destroy pack ward", 19),
    ("fill both, dispense carton, receive carton ward", 18),
    ("assemble both, dispense kit, destroy kit", 17),
    ("assemble 10, dispense kit, destroy kit", 9),
]


@with_grace_period
@pytest.mark.parametrize(
    ("story", "order", "usable"),
    [
        (story, order, usable)
        for story, usable in STORIES
        for order in permutations(range(story.count(",") + 1))
    ],
    ids=str,
)
async def test_a_wards_goods_leave_the_stock_once(
    market: Market, story: str, order: tuple[int, ...], usable: int
) -> None:
    await tell_in_order(market, story, order)
    assert (await stock(market), await alerts(market)) == (usable, [])


@pytest.mark.parametrize(
    ("story", "code", "usable", "use"),
    [
        ("dispense 10, destroy 4 ward", "", 10, 6),
        ("dispense 10, destroy 4 ward @2, destroy 4 ward @2", "", 10, 6),
        ("dispense 10, compound 4 ward", "", 10, 10),
        ("dispense lot, compound lot ward", "", 19, 1),
        ("dispense 10, destroy 4 ward, -2, return 10", "", 20, 0),
        ("dispense 10, compound 4 ward, -2, -1", "", 20, 0),
        ("dispense lot, compound lot ward, -2", "", 19, 1),
        ("dispense 10, destroy 4 ward, -1", "supply.not_undoable", 10, 6),
        ("dispense 10, destroy 11 ward", "supply.not_enough", 10, 10),
        ("dispense 10, administer 8, compound 4 ward", "supply.not_enough", 10, 10),
        ("dispense 16, destroy 13 ward, return 8", "supply.not_in_transit", 4, 3),
        ("dispense 10, damage 2, destroy 4 ward", "", 8, 6),
        ("dispense 10, damage 2, destroy 4 ward, -3", "", 8, 10),
        ("dispense 10, damage 6, administer 10 @9, destroy 4 ward, -4", "", 4, 10),
        ("dispense 4, damage 2, shelve 4 ward", "", 14, 4),
        ("dispense 4, receive 4 ward, -2, -1", "", 20, 0),
        ("dispense 2, receive 4 ward", "supply.not_in_transit", 18, 2),
        ("dispense 4, spoil 4 ward", "", 16, 0),
        ("dispense 10, spoil 4 ward @2, spoil 4 ward @2, return 6", "", 16, 0),
        ("dispense 10, spoil 4 ward, -2", "", 10, 10),
        ("dispense 16, spoil 4 ward, dispense 1", "supply.quarantined", 4, 13),
        ("dispense 2, spoil 4 ward", "supply.not_in_transit", 14, 2),
        ("waste 4, spoil 4 ward", "supply.not_in_transit", 12, 0),
        ("dispense pack, spoil pack ward, administer pack", "supply.quarantined", 19, 1),
        ("dispense pack, spoil pack ward, -2, administer pack", "supply.quarantined", 19, 1),
        ("fill both, dispense carton, spoil pack ward", "", 18, 1),
        ("administer pack, spoil pack ward", "supply.final", 19, 1),
        ("dispense 4, receive 4 owning_party", "", 20, 4),
        ("dispense pack, receive pack ward, -2, -1", "", 20, 0),
        ("dispense pack, return pack, receive pack ward @1, sell pack", "supply.in_use", 20, 0),
        ("assemble both, dispense kit, destroy kit", "", 17, 0),
        ("assemble both, dispense kit, destroy kit, administer kit", "supply.final", 17, 0),
        ("assemble both, destroy kit @9, dispense kit, -2, sell pack", "supply.final", 17, 3),
        ("fill both, dispense carton, destroy carton", "supply.final", 18, 2),
        ("dispense pack, receive pack", "supply.final", 19, 1),
        ("dispense pack, receive pack ward, sell pack", "supply.final", 19, 1),
        ("assemble both, dispense kit, destroy kit, return kit", "supply.final", 17, 0),
        ("assemble both, dispense kit, destroy kit, administer pack", "supply.final", 17, 0),
        ("assemble both, dispense kit, destroy kit, -3, administer pack", "", 17, 3),
        ("assemble both, dispense kit, destroy kit, -3, sell pack", "supply.final", 17, 3),
        ("assemble both, dispense kit, administer pack, destroy kit", "", 17, 1),
        ("assemble both, dispense kit, destroy kit @9, administer pack", "", 17, 1),
        ("assemble both, dispense kit, destroy kit @9, sell pack", "supply.final", 17, 0),
        (
            "assemble both, dispense kit, destroy kit @9, administer pack, -4, sell pack",
            "supply.final",
            17,
            0,
        ),
        ("assemble 10, dispense kit, destroy mixed, -3", "supply.not_undoable", 8, 11),
    ],
)
async def test_the_last_step_of_a_wards_story(
    market: Market, story: str, code: str, usable: int, use: int
) -> None:
    await deliver(market)
    *codes, last = await tell(market, story)
    assert (set(codes), last) == ({""}, code)
    assert (await stock(market), await stock(market, "use_per_day")) == (usable, use)


@with_grace_period
@pytest.mark.parametrize(
    ("story", "order", "usable", "held"),
    [
        (story, order, usable, held)
        for story, usable, held in [
            ("dispense 10, spoil 4 ward", 10, 4),
            ("dispense 16, spoil 4 ward, administer 12", 4, 4),
            ("dispense 10, spoil 4 ward, destroy 4", 10, 0),
            ("dispense 10, spoil 4 ward, receive 4", 14, 4),
            ("dispense both, spoil pack ward", 18, 1),
            ("dispense lot, spoil pack ward", 19, 1),
            ("fill 10, dispense carton, spoil 4 ward", 10, 4),
            ("fill 10, dispense carton, spoil carton ward", 10, 10),
        ]
        for order in permutations(range(story.count(",") + 1))
    ],
    ids=str,
)
async def test_damaged_goods_come_back_from_a_ward_on_hold(
    market: Market, story: str, order: tuple[int, ...], usable: int, held: int
) -> None:
    await tell_in_order(market, story, order)
    assert (await stock(market), await stock(market, "held")) == (usable, held)
    assert await alerts(market) == []


@pytest.mark.parametrize(
    ("terms", "held"),
    [
        ("expired", 4),
        ("recalled", 4),
        ("non_sellable_other", 4),
        ("dispensed", None),
        ("dispensed expired", 4),
        ("unknown", 4),
        ("stolen", None),
        ("damaged stolen", None),
        ("destroyed", None),
        ("retail_sold", None),
    ],
)
@pytest.mark.parametrize("ward", [names.party(B), "urn:epc:id:sgln:4012345.00002.0"])
async def test_a_ward_returns_unusable_goods(
    market: Market, ward: str, terms: str, held: int | None
) -> None:
    """The ward's GLN need not be registered. Goods that are gone, or only `dispensed`, stay out."""
    await deliver(market)
    await tell(market, "dispense 10")
    source = {"type": SOURCES["ward"], "source": ward}
    disposition, *lasting = terms.split()
    back = event("receive 4", 2) | {"disposition": disposition, "sourceList": [source]}
    if lasting:
        back["persistentDisposition"] = {"set": lasting}
    assert (await send(market, back) == "") == bool(held)
    assert (await stock(market), await stock(market, "held")) == (10, held or 0)
    if held:
        await market.settled()
        assert b"differsFromLedger" not in (await market.b.get("/events")).body


async def test_a_wards_write_off_is_not_told_to_add_its_source(market: Market) -> None:
    await deliver(market)
    reply = await market.b.post("/events", document(event("destroy 4 ward", 1)))
    assert problem(reply)["code"] == "supply.not_enough"
    assert b"add a source" not in reply.body
    assert b"dispensed to wards" in reply.body


@pytest.mark.parametrize(
    ("story", "dispensable", "partly_held"),
    [
        ("dispense 1", True, False),
        ("damage 2", True, True),
        ("damage 2, destroy 2", True, False),
        ("fill 10", True, False),
        ("fill 10, damage carton", True, True),
        ("receive 4, damage 20", False, False),
    ],
)
async def test_the_scanner_says_that_part_of_a_lot_is_on_hold(
    market: Market, story: str, dispensable: bool, partly_held: bool
) -> None:
    await deliver(market)
    assert set(await tell(market, story)) == {""}
    found = await read(market, f"supply/verdict?code={names.link(BAGS)}")
    assert (found["dispensable"], found["partly_held"]) == (dispensable, partly_held)


@pytest.mark.parametrize(("goods", "dose"), [("10", "4"), ("both", "lot")])
async def test_a_destroyed_kit_may_have_given_the_wards_doses(
    market: Market, goods: str, dose: str
) -> None:
    await deliver(market)
    story = f"assemble {goods}, dispense kit, administer {dose}, destroy kit"
    assert set(await tell(market, story)) == {""}
    assert await alerts(market) == ["stock.uncertain"]
    rows = await market.patients(await market.recall(LOT, BAGS), ["Ann"])
    assert [it["patient"] for it in rows if it["patient"]] == ["Ann"]


@pytest.mark.parametrize(
    ("story", "code"),
    [
        ("remove pack, destroy pack", ""),
        ("destroy pack @3, remove pack @2", ""),
        ("damage pack", ""),
        ("destroy both, -2", ""),
        ("remove pack, send both, -3", ""),
        ("remove pack, return pack, install pack", "supply.final"),
        ("remove pack, shelve pack, dispense pack", "supply.final"),
        ("receive pack", "supply.final"),
        ("remove pack, -2, shelve pack", "supply.final"),
        ("remove pack, sell pack", "supply.final"),
        ("remove pack, compound pack", "supply.final"),
        ("destroy pack, -1", "supply.not_undoable"),
        ("send pack, -1", "supply.not_undoable"),
    ],
)
async def test_an_explant_stays_used(market: Market, story: str, code: str) -> None:
    await deliver(market)
    *codes, last = await tell(market, f"install pack, {story}")
    assert (set(codes), last) == ({""}, code)
    assert (market.item(PACKS[0]).status, await stock(market)) == ("administered", 19)
    assert "Ann" in [
        it["patient"] for it in await market.patients(await market.recall(LOT), ["Ann"])
    ]


@with_grace_period
@pytest.mark.parametrize("order", [(0, 1, 2, 3), (3, 2, 1, 0), (2, 0, 3, 1), (1, 3, 0, 2)], ids=str)
async def test_a_recalled_explant_goes_back_to_its_manufacturer(
    market: Market, order: tuple[int, ...]
) -> None:
    await deliver(market)
    await tell(market, "install pack")
    recall = await market.recall(LOT)
    for at in order:
        step, member = (("remove", B), ("send", B), ("return", MAKER), ("destroy", MAKER))[at]
        sent = document(event(f"{step} pack", at + 2, member))
        assert (await (market.b if member == B else market.a).post("/events", sent)).status < 300
        await market.retried()
    for each in (market.a, market.b):
        assert each.hospital.gateway.supply.captures.waiting.in_order() == []
    assert await alerts(market) == ["recall.held", "recall.dispensed"]
    assert [it["patient"] for it in await market.patients(recall, ["Ann"])] == ["Ann"]


@pytest.mark.parametrize("step", ["receive", "destroy", "remove"])
async def test_only_its_receiver_reports_an_explant(market: Market, step: str) -> None:
    await deliver(market)
    assert await tell(market, "install pack, send pack") == ["", ""]
    reply = await market.third.post("/events", document(event(f"{step} pack", 3, THIRD)))
    assert problem(reply)["code"] == "supply.final"


@pytest.mark.parametrize("ward", [names.party(B), "urn:epc:id:sgln:4012345.00002.0"])
async def test_a_ward_returns_usable_goods(market: Market, ward: str) -> None:
    await deliver(market)
    await tell(market, "dispense 10")
    back = event("return 4", 2) | {"sourceList": [{"type": SOURCES["ward"], "source": ward}]}
    assert (await send(market, back), await stock(market)) == ("", 14)


async def test_fractions_of_a_bag_do_not_add_up_to_more(market: Market) -> None:
    await deliver(market)
    for second, quantity in enumerate([18, 2 / 3, 2 / 3, 2 / 3], 1):
        amounts = [{"epcClass": names.link(BAGS), "quantity": quantity}]
        assert await send(market, event("administer 1", second) | {"quantityList": amounts}) == ""
    assert await stock(market) == 4
