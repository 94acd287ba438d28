"""Wards share, compound, discard and send back the goods that were dispensed to them."""

from itertools import permutations
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market
from tests.support import campaign
from tests.support.randomness import rng

Event = dict[str, Any]
LOT, BAGS, CARTON = names.lot(PRODUCT, "L1"), names.lot(PRODUCT, "L2"), names.sscc(1, B)
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(25)]
START_MS = AT_MS - 3_600_000
GIVEN = {"bizStep": "https://ward.example/administering"}
RETURNED = {"disposition": "returned"}
WRONG = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
with_grace_period = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])


def event(step: str, goods: str, second: int) -> Event:
    """Returns the hospital's event for a pack, or for four bags."""
    at_ms, items = START_MS + 1_000 * second, [] if goods == BAGS else [goods]
    amounts = [] if items else [{"epcClass": names.link(BAGS), "quantity": 4}]
    seen = events.receiving(B, items, at_ms)
    if step == "compound":
        return {name: seen[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
            "type": "TransformationEvent",
            "inputEPCList": seen["epcList"],
            "inputQuantityList": amounts,
            "outputEPCList": [f"urn:infusion:{second}:{goods[-3:].strip('/')}"],
        }
    found: Event = {
        "dispense": events.dispensing(B, items, at_ms),
        "administer": seen | GIVEN,
        "share": seen | GIVEN | {"disposition": "partially_dispensed"},
        "destroy": seen | {"bizStep": "destroying"},
        "decommission": seen | {"bizStep": "decommissioning"},
        "damage": seen | {"bizStep": "inspecting", "disposition": "damaged"},
        "release": seen | {"bizStep": "inspecting", "disposition": "conformant"},
        "return": seen | RETURNED,
        "sell": events.shipping(B, items, THIRD, at_ms),
        "send": events.shipping(B, items, THIRD, at_ms) | RETURNED,
        "pack": events.packing(B, CARTON, items, at_ms),
    }[step]
    return found | ({"quantityList": amounts} if amounts else {})


async def send(market: Market, sent: Event) -> str:
    """Captures an event, and returns the rejection code or an empty string."""
    headers = {"Medlock-No-Patient": "true"} if sent.get("bizStep") == "dispensing" else {}
    if sent.get("bizStep") == GIVEN["bizStep"]:
        headers = {"Medlock-Patient": "Ann"}
    reply = await market.b.post("/events", document(sent), headers=headers)
    return "" if reply.status < 300 else str(problem(reply)["code"])


async def read(market: Market, path: str) -> Any:
    return (await market.b.get(f"{market.b.hospital.runner.url}/v1/{path}")).document


async def deliver(market: Market) -> None:
    await market.register(PRODUCT)
    bags = events.shipping_of_amount("manufacturer", BAGS, "4", "", B, START_MS)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", START_MS),
        events.making("manufacturer", BAGS, "4", "", "2031-06-30", START_MS),
        events.shipping("manufacturer", PACKS, B, START_MS),
        bags,
    )
    receipt = events.receiving(B, PACKS, START_MS) | {"quantityList": bags["quantityList"]}
    await market.b.captured(receipt)


@with_grace_period
@pytest.mark.parametrize(
    ("history", "status"),
    [
        ("dispense destroy", "destroyed"),
        ("dispense return destroy", "destroyed"),
        ("decommission destroy", "destroyed"),
        ("dispense compound compound", "consumed"),
        ("dispense share share", "dispensed"),
        ("dispense share destroy", "destroyed"),
        ("dispense return share", "active"),
        ("share dispense compound", "consumed"),
        ("dispense share return send", "active"),
    ],
)
async def test_a_ward_uses_its_pack_in_any_order(market: Market, history: str, status: str) -> None:
    await deliver(market)
    orders = permutations(enumerate(history.split(), 1))
    for count, (pack, order) in enumerate(zip(PACKS, orders, strict=False), 1):
        for second, step in order:
            assert await send(market, event(step, pack, second)) == "", order
            await market.retried()
        assert market.item(pack).status == status, order
        (row,) = (await read(market, "stock"))["rows"]
        is_back = history.endswith("return share")
        assert row["usable"] == len(PACKS) + 4 - (0 if is_back else count), order
    await market.pass_grace_period()
    page = await read(market, "supply/alerts")
    assert page["attempts"] == []
    assert "shipment.unbacked" not in [it["kind"] for it in page["alerts"]]
    rows = await market.patients(await market.recall(LOT), ["Ann"])
    doses = [it["dispensing"]["cautions"] for it in rows if it["patient"]]
    assert doses == [[]] * count * history.count("share")


@pytest.mark.parametrize(("step", "used"), [("destroy", 0), ("compound", 1), ("share", 1)])
async def test_a_wards_event_counts_once_and_can_be_withdrawn(
    market: Market, step: str, used: int
) -> None:
    await deliver(market)
    mistake, daily_use = event(step, PACKS[0], 2), []
    for each in (event("dispense", PACKS[0], 1), mistake, mistake | WRONG):
        assert await send(market, each) == ""
        daily_use += [it["use_per_day"] for it in (await read(market, "stock"))["rows"]]
    assert daily_use == [1, used, 1]
    assert market.item(PACKS[0]).status == "dispensed"


@with_grace_period
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_a_ward_shares_its_bags(market: Market, order: tuple[int, int]) -> None:
    await deliver(market)
    for second in order:
        assert await send(market, event(("dispense", "share")[second], BAGS, second + 1)) == ""
    await market.pass_grace_period()
    assert (await read(market, "supply/alerts"))["attempts"] == []
    rows = await market.patients(await market.recall(BAGS), ["Ann"])
    assert [it["dispensing"]["cautions"] for it in rows if it["patient"]] == [[]]


@pytest.mark.parametrize("use", ["share", "compound", "administer"])
@pytest.mark.parametrize("on_ward", [PACKS[:2], [CARTON]], ids=["loose", "packed"])
async def test_a_ward_can_report_and_release_its_pack(
    market: Market, use: str, on_ward: list[str]
) -> None:
    await deliver(market)
    await market.b.captured(events.packing(B, CARTON, PACKS[:2], START_MS + 1))
    for each in on_ward:
        assert await send(market, event("dispense", each, 700)) == ""
    for pack, history in zip(PACKS, ("damage", "damage release"), strict=False):
        for number, step in enumerate(history.split(), 2):
            assert await send(market, event(step, pack, 700 * number)) == ""
    codes = [await send(market, event(use, it, 3_000)) for it in PACKS[:2]]
    assert codes == ["supply.quarantined", ""]


@pytest.mark.parametrize(("on_ward", "code"), [(PACKS[0], "final"), (CARTON, "in_use")])
async def test_a_withdrawn_destruction_makes_no_dispensed_pack_new(
    market: Market, on_ward: str, code: str
) -> None:
    await deliver(market)
    mistake = event("destroy", PACKS[0], 3) | {"epcList": list(map(names.link, PACKS[:2]))}
    for each in (event("pack", PACKS[0], 1), event("dispense", on_ward, 2), mistake):
        assert await send(market, each) == ""
    assert await send(market, mistake | WRONG) == ""
    codes = [await send(market, event("sell", it, 4)) for it in PACKS[:2]]
    assert codes == [f"supply.{code}", ""]


@pytest.mark.parametrize(
    ("history", "status", "sale"),
    [
        ("dispense:1 compound:2 destroy:3 -2 -3", "dispensed", "supply.final"),
        ("dispense:1 compound:2 compound:3 -2 -3", "dispensed", "supply.final"),
        ("compound:2 dispense:1 -2", "dispensed", "supply.final"),
        ("compound:2 dispense:1 -2 -1", "active", ""),
        ("dispense:1 destroy:2 -2 -1", "active", ""),
        ("destroy:2 decommission:1 -2", "decommissioned", "supply.final"),
        ("dispense:1 destroy:3 return:2 -3", "active", "supply.in_use"),
        ("share:2 dispense:1 -1", "active", "supply.in_use"),
        ("dispense:1 share:2 -1", "active", "supply.in_use"),
        ("share:2 dispense:1 -2 -1", "active", ""),
    ],
)
async def test_a_pack_is_what_its_remaining_events_say(
    market: Market, history: str, status: str, sale: str
) -> None:
    """Each step has its time in seconds. A negative number withdraws the event of that time."""
    await deliver(market)
    sent: dict[int, Event] = {}
    for word in history.split():
        step, _, second = word.rpartition(":")
        if step:
            sent[int(second)] = event(step, PACKS[0], int(second))
        assert await send(market, sent[abs(int(second))] | ({} if step else WRONG)) == "", word
    assert market.item(PACKS[0]).status == status
    assert await send(market, event("sell", PACKS[0], 9)) == sale


@pytest.mark.parametrize("step", ["destroy", "dispense", "compound"])
async def test_the_scanner_names_the_member_that_used_a_pack(market: Market, step: str) -> None:
    await deliver(market)
    returned = events.shipping(B, [PACKS[0]], THIRD, START_MS + 1)
    await market.b.captured(returned)
    await market.third.captured(events.shipping(THIRD, [PACKS[0]], B, START_MS + 3))
    assert await send(market, event(step, PACKS[0], 1)) == ""
    await market.third.captured(events.receiving(THIRD, [PACKS[0]], START_MS + 2))
    verdict = await read(market, f"supply/verdict?code={names.link(PACKS[0])}")
    assert verdict["findings"][0]["message"].endswith("by your own site")


async def test_a_late_compounding_on_a_ward_counts_once(market: Market) -> None:
    await deliver(market)
    for step, second in (("dispense", 1), ("destroy", 3), ("compound", 2)):
        assert await send(market, event(step, PACKS[0], second)) == ""
    assert [it["use_per_day"] for it in (await read(market, "stock"))["rows"]] == [1]


async def test_a_withdrawn_destruction_leaves_a_pack_in_its_wards_carton(market: Market) -> None:
    await deliver(market)
    mistake = event("destroy", PACKS[0], 3)
    for each in (event("pack", PACKS[0], 1), event("dispense", CARTON, 2), mistake):
        assert await send(market, each) == ""
    assert await send(market, mistake | WRONG) == ""
    assert market.item(PACKS[0]).packed


@pytest.mark.parametrize(
    ("history", "goods", "attempt"),
    [
        ("dispense send", PACKS[0], None),
        ("administer send", PACKS[0], None),
        ("decommission send", PACKS[0], None),
        ("dispense destroy", BAGS, None),
        ("dispense compound", BAGS, None),
        ("dispense send", BAGS, None),
        ("dispense sell", PACKS[0], "rejected.not_free"),
        ("decommission sell", PACKS[0], "rejected.not_free"),
        ("decommission compound", PACKS[0], None),
        ("administer compound", PACKS[0], "rejected.not_free"),
        ("administer share", PACKS[0], "rejected.not_free"),
        ("dispense sell", BAGS, "rejected.quantity"),
        ("administer compound", BAGS, "rejected.quantity"),
    ],
)
async def test_an_unreported_return_is_no_attempt(
    market: Market, history: str, goods: str, attempt: str | None
) -> None:
    await deliver(market)
    first, second = (event(it, goods, at) for at, it in enumerate(history.split(), 1))
    assert await send(market, first) == ""
    assert await send(market, second) in {"supply.final", "supply.not_enough"}
    found = [it["kind"] for it in (await read(market, "supply/alerts"))["attempts"]]
    assert found == ([attempt] if attempt else [])


async def test_a_recalled_pack_comes_back_from_a_ward_in_a_carton(market: Market) -> None:
    await deliver(market)
    for second, step in enumerate(("dispense", "return"), 1):
        assert await send(market, event(step, PACKS[0], second)) == ""
    assert await send(market, event("pack", PACKS[0], 3)) == "supply.in_use"
    await market.recall(LOT)
    assert await send(market, event("pack", PACKS[0], 4)) == ""
    assert await send(market, event("send", CARTON, 5)) == ""
    await market.third.captured(events.receiving(THIRD, [CARTON], START_MS + 6_000))
    assert market.item(CARTON).custodian == THIRD


@pytest.mark.slow
@with_grace_period
@pytest.mark.parametrize("number", range(campaign.rounds(2)))
@pytest.mark.parametrize(
    "history",
    [
        "dispense destroy",
        "dispense share destroy",
        "dispense return destroy",
        "decommission destroy",
        "dispense damage destroy",
        "share damage destroy",
        "compound damage destroy",
        "damage destroy",
    ],
)
async def test_a_ward_can_discard_a_pack_that_seems_to_be_in_a_later_case(
    market: Market, history: str, number: int
) -> None:
    maker, case, pack = "manufacturer", names.sscc(1), PACKS[0]
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning(maker, PACKS[:2], "L1", "2031-06-30", START_MS),
        events.packing(maker, case, PACKS[:2], START_MS + 1),
        events.shipping(maker, [case], THIRD, START_MS + 2_600_000),
    )
    await market.third.captured(events.shipping(THIRD, [case], B, START_MS + 2_700_000))
    pick = events.unpacking(maker, case, START_MS + 2) | {"childEPCs": [names.link(pack)]}
    optional = [
        (maker, pick),
        (B, events.receiving(B, [pack], START_MS + 4)),
        (B, events.receiving(B, [case], START_MS + 2_800_000)),
    ]
    # A use passes a later report only if clocks cannot explain their order.
    story = [(B, event(it, pack, 700 * at)) for at, it in enumerate(history.split(), 1)]
    story.append((maker, events.shipping(maker, [pack], B, START_MS + 3)))
    if number:
        story += rng.sample(optional, rng.randint(0, len(optional)))
        rng.shuffle(story)
    order = ", ".join(f"{each.get('bizStep')} {each['eventTime'][-10:]}" for _, each in story)
    for member, each in story:
        if member == B:
            # A pack that is already on hold leaves the stock, although its dispensing is refused.
            assert await send(market, each) in {"", "supply.quarantined"}, order
        else:
            assert (await market.a.post("/events", document(each))).status in {201, 202}, order
        await market.retried()
    await market.pass_grace_period()
    page = await read(market, "supply/alerts")
    assert page["attempts"] == [], order
    assert "shipment.unbacked" not in [it["kind"] for it in page["alerts"]], order
    assert market.item(pack).status == ("consumed" if "compound" in history else "destroyed"), order
    (row,) = (await read(market, "stock"))["rows"]
    assert (row["usable"] + row["on_the_way"], row["held"]) == (1, 0), order


@with_grace_period
@pytest.mark.parametrize("step", ["administer", "compound", "destroy"])
async def test_a_lagging_ward_raises_no_alert_about_its_tote(market: Market, step: str) -> None:
    await deliver(market)
    for second, pack in ((1, PACKS[0]), (4, PACKS[1])):
        assert await send(market, event("pack", pack, second)) == ""
        assert await send(market, event("dispense", CARTON, second + 1)) == ""
    assert await send(market, event(step, PACKS[0], 3)) == ""
    await market.pass_grace_period()
    assert market.item(PACKS[0]).status != "active"
    page = await read(market, "supply/alerts")
    assert (page["alerts"], page["attempts"]) == ([], [])
