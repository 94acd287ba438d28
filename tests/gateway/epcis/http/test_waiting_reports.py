"""Reports of damage and temperatures that arrive before the events that they depend on."""

from functools import partial
from itertools import permutations
from typing import Any
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from chain.types import MINUTE_MS
from client.wallets.wallet import card, new_wallet
from gateway.epcis.service.supply import EpcisSettings
from gateway.epcis.service.waiting import PROMPT_RETRIES
from ledger.ids import device_of
from ledger.schema.goods import ProductRegister
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient
from tests.gateway.epcis.http import stories
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market, attempts
from tests.support.waiting import async_until

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

MAKER, BAGS, OTHER_BAGS = "manufacturer", names.lot(PRODUCT, "L2"), names.lot(PRODUCT, "L3")
LOST, *PACKS = (names.pack(PRODUCT, f"S{it}") for it in range(PROMPT_RETRIES + 4))
MADE_MS = AT_MS - 600 * MINUTE_MS


async def make(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning(MAKER, [LOST, *PACKS], "L1", "2041-06-30", MADE_MS),
        *(events.making(MAKER, it, "9", "", "2041-06-30", MADE_MS) for it in (BAGS, OTHER_BAGS)),
    )


def seen(step: str, after_ms: int, *packs: str, bags: int = 0) -> dict[str, Any]:
    amounts = {"quantityList": [{"epcClass": names.link(BAGS), "quantity": bags}]} if bags else {}
    return events.receiving(B, packs, MADE_MS + after_ms) | {"bizStep": step} | amounts


def damaged(step: str, *packs: str, bags: int = 0) -> dict[str, Any]:
    return seen(step, 5, *packs, bags=bags) | {"disposition": "damaged"}


async def ship_bags(market: Market, lot: str) -> None:
    await market.a.captured(events.shipping_of_amount(MAKER, lot, "5", "", B, MADE_MS + 1))
    await market.retried()


async def read(client: EpcisClient, path: str, **query: str) -> Any:
    return (await client.get(f"{client.hospital.runner.url}/v1/{path}", params=query)).document


async def findings(market: Market, goods: str) -> list[str]:
    verdict = await read(market.b, "supply/verdict", code=names.link(goods))
    return [each["code"] for each in verdict["findings"]]


async def stock(market: Market) -> list[tuple[int, int]]:
    return [(each["usable"], each["held"]) for each in (await read(market.b, "stock"))["rows"]]


THREE = PACKS[:3]
REPORT = damaged("inspecting", *THREE)
# Each row has documents that keep waiting, and the packs that they report.
WAITING = {
    "receipt": ([[damaged("receiving", LOST, *PACKS)]], PACKS),
    "receipt with bags": ([[damaged("receiving", LOST, *THREE, bags=2)]], THREE),
    "lacks a pack": ([[seen("receiving", 2, LOST), REPORT]], THREE),
    "lacks bags": ([[seen("storing", 2, bags=2), REPORT]], THREE),
    "behind": ([[seen("storing", 2, LOST, *THREE)], [REPORT]], THREE),
    "alone behind": (
        [[seen("storing", 2, LOST, PACKS[0])], [damaged("inspecting", PACKS[0])]],
        PACKS[:1],
    ),
}


@pytest.mark.parametrize("shape", WAITING)
async def test_a_waiting_report_holds_each_delivery(market: Market, shape: str) -> None:
    await make(market)
    documents, reported = WAITING[shape]
    for sent in documents:
        assert (await market.b.capture(*sent))["waiting"]
    await market.retried()
    for each in reported:
        await market.a.captured(events.shipping(MAKER, [each], B, MADE_MS + 1))
        await market.b.hospital.gateway.supply.captures.retry_due()  # This observes the back-off.
        await async_until(partial(findings, market, each))
        assert await findings(market, each) == ["quarantined"]


async def test_a_fast_clock_does_not_end_a_waiting_report(market: Market) -> None:
    await make(market)
    at_ms = int(market.harness.clock.now_s * 1_000) + 5 * MINUTE_MS
    await market.b.capture(events.receiving(B, [LOST, *THREE], at_ms) | {"disposition": "damaged"})
    for each in THREE:
        await market.a.captured(events.shipping(MAKER, [each], B, MADE_MS + 1))
        await market.pass_time(2)
        assert await findings(market, each) == ["quarantined"]


@pytest.mark.parametrize("lacking", ["pack", "bags"])
async def test_a_waiting_document_holds_its_damaged_bags_once(market: Market, lacking: str) -> None:
    await make(market)
    await ship_bags(market, BAGS)
    await market.b.captured(seen("receiving", 2, bags=5))
    first = seen("receiving", 3, LOST)
    if lacking == "bags":
        first = events.shipping_of_amount(B, OTHER_BAGS, "5", "", THIRD, MADE_MS + 3)
    assert (await market.b.capture(first, damaged("inspecting", bags=2)))["waiting"]
    assert await stock(market) == [(3, 2)]
    await market.a.captured(events.shipping(MAKER, [LOST], B, MADE_MS + 1))
    await ship_bags(market, OTHER_BAGS)
    assert (await read(market.b, "supply/waiting"))["items"] == []
    assert await stock(market) == [(3 + (lacking == "pack"), 2)]


# Each row has an event that fails for good, and thereby rolls back the reports in its document.
FAILING = {
    "no destination": seen("shipping", 7, LOST),
    "no patient": seen("dispensing", 3, LOST),
    "unknown product": events.commissioning(
        B, [names.pack(names.gtin(7), "1")], "L1", "2041-06-30", MADE_MS + 7
    ),
    "taken ID": seen("storing", 7, LOST) | {"eventID": "urn:own:receipt"},
    "recalled": events.shipping_of_amount(B, OTHER_BAGS, "1", "", THIRD, AT_MS + 5 * MINUTE_MS),
}


@pytest.mark.parametrize("step", ["inspecting", "shipping", "destroying"])
@pytest.mark.parametrize("failing", FAILING)
async def test_a_rejected_document_still_holds_what_it_reports(
    market: Market, failing: str, step: str
) -> None:
    await make(market)
    await market.a.captured(events.shipping(MAKER, [LOST, *THREE], B, MADE_MS + 1))
    await ship_bags(market, BAGS)
    receipt = seen("receiving", 2, LOST, *THREE, bags=5) | {"eventID": "urn:own:receipt"}
    await market.b.captured(receipt)
    if failing == "recalled":
        await ship_bags(market, OTHER_BAGS)
        await market.recall(OTHER_BAGS)
    report = events.shipping(B, [], MAKER, MADE_MS) | damaged(step, *THREE, bags=2)
    job = await market.b.capture(report, FAILING[failing])
    assert [each.get("recorded") for each in job["errors"]] == [True]
    assert [await findings(market, it) for it in THREE] == [["quarantined"]] * 3
    assert await stock(market) == [(4, 5)]
    await market.b.captured(report)
    assert await stock(market) == [(4, 5 if step == "inspecting" else 0)]


@pytest.mark.parametrize("kind", ["disposal", "amended", "commissioning"])
async def test_a_rejected_event_holds_no_good_stock(market: Market, kind: str) -> None:
    await make(market)
    await ship_bags(market, BAGS)
    await market.b.captured(seen("receiving", 2, bags=5))
    report = damaged("inspecting", bags=1) | {"eventID": "urn:own:report"}
    await market.b.captured(report)
    sent = {
        "disposal": [seen("destroying", 6, bags=3), FAILING["no destination"]],
        "amended": [report | {"bizStep": "holding"}],
        "commissioning": [damaged("commissioning", bags=6) | {"action": "ADD"}],
    }[kind]
    assert (await market.b.capture(*sent))["errors"]
    assert await stock(market) == [(4, 1)]


async def test_a_transformation_does_not_wait_for_its_own_hold(market: Market) -> None:
    await make(market)
    await market.a.captured(events.shipping(MAKER, THREE, B, MADE_MS + 1))
    mixing = seen("commissioning", 5, LOST, *THREE) | {"disposition": "unavailable"}
    mixing |= {"type": "TransformationEvent", "inputEPCList": mixing.pop("epcList")}
    del mixing["action"]
    assert (await market.b.capture(mixing | {"outputEPCList": ["urn:mixture"]}))["waiting"]
    assert await findings(market, THREE[0])
    await market.a.captured(events.shipping(MAKER, [LOST], B, MADE_MS + 1))
    await market.retried()
    assert (await read(market.b, "supply/waiting"))["items"] == []
    assert market.item("urn:mixture").holds


@pytest.mark.parametrize("other_callers", [0, 2])
async def test_a_flood_leaves_room_for_reports(market: Market, other_callers: int) -> None:
    await make(market)
    budget = market.b.hospital.gateway.supply.captures.waiting.budget
    budget.take((market.b.hospital.staff["service"].principal,), budget.total // 2)
    for caller in range(other_callers):
        budget.take((caller,), budget.available((caller,)))
    job = await market.b.capture(seen("receiving", 2, LOST))
    assert [each["code"] for each in job["errors"]] == ["epcis.waiting_full"]
    assert (await market.b.capture(damaged("receiving", *THREE)))["waiting"]


async def test_a_waiting_document_releases_no_bags(market: Market) -> None:
    await make(market)
    await ship_bags(market, BAGS)
    await market.b.captured(damaged("receiving", bags=5))
    release = seen("inspecting", 60 * MINUTE_MS, bags=5) | {"disposition": "conformant"}
    reports = [{"type": "Temperature", "value": 5, "uom": "CEL"}]
    release["sensorElementList"] = [{"sensorReport": reports}]
    assert (await market.b.capture(seen("receiving", 6, LOST), release))["waiting"]
    assert await stock(market) == [(0, 5)]


async def test_scanner_rejects_bags_whose_damaged_receipt_waits(market: Market) -> None:
    await make(market)
    assert (await market.b.capture(damaged("receiving", LOST, bags=5)))["waiting"]
    await ship_bags(market, BAGS)
    assert await findings(market, BAGS) == ["quarantined"]
    await ship_bags(market, BAGS)
    await market.b.captured(seen("receiving", 3, bags=5))
    assert await findings(market, BAGS) == []


CASE, LOGGER, PACK = names.sscc(1), names.asset(1), PACKS[0]
ATTACHING = events.attaching(MAKER, CASE, LOGGER, MADE_MS + 2)


async def make_cold(market: Market) -> None:
    """Enrolls a logger, and makes a pack that may be warm for an hour."""
    harness, staff = market.harness, market.harness.a.staff
    product = ProductRegister(PRODUCT, (2_000, 8_000), 60 * MINUTE_MS, None, False, None, None)
    await harness.submit(staff["service"], product)
    wallet = new_wallet("device", A, harness.hospitals.random)
    builder = harness.builder(staff["administrator"])
    builder.enroll(card(replace(wallet, principal=device_of(LOGGER, A))))
    await harness.finish(builder)
    await market.a.captured(events.commissioning(MAKER, [PACK], "L1", "2041-06-30", MADE_MS))


def logged(celsius: str, first: int, last: int) -> dict[str, Any]:
    span_ms = MADE_MS + first * MINUTE_MS, MADE_MS + last * MINUTE_MS
    return events.measuring(MAKER, CASE, LOGGER, (celsius, celsius), span_ms)


@pytest.mark.parametrize("is_attached", [True, False])
@pytest.mark.parametrize("is_unpacked", [False, True])
async def test_early_readings_hold_at_once_and_count_after_the_attachment(
    market: Market, *, is_attached: bool, is_unpacked: bool
) -> None:
    await make_cold(market)
    await market.a.captured(
        events.packing(MAKER, CASE, [PACK], MADE_MS + 1),
        events.shipping(MAKER, [CASE], B, MADE_MS + 3),
    )
    if is_unpacked:
        await market.b.captured(
            events.receiving(B, [CASE], AT_MS), events.unpacking(B, CASE, AT_MS + 1)
        )
    file = logged("25", 10, 80)
    file["sensorElementList"][:0] = logged("5", 1, 10)["sensorElementList"]
    await market.a.capture(file)
    assert await findings(market, PACK) == ["quarantined"]
    if is_attached:
        await market.a.captured(ATTACHING)
    await market.pass_grace_period()
    assert await findings(market, PACK) == ["excursion"] * is_attached + ["quarantined"]
    page = await read(market.b if is_unpacked else market.a, "supply/alerts")
    assert any(each["kind"] == "excursion" for each in page["alerts"]) == is_attached


async def test_no_event_waits_behind_readings_that_hold_their_goods(market: Market) -> None:
    await make_cold(market)
    await market.a.captured(events.packing(MAKER, CASE, [PACK], MADE_MS + 1))
    assert (await market.a.capture(logged("25", 1, 80)))["waiting"]
    await market.a.captured(events.packing(MAKER, names.sscc(2), [CASE], AT_MS))


@pytest.mark.parametrize("celsius", ["5", "25"])
async def test_warm_readings_do_not_keep_their_goods_packing_waiting(
    market: Market, celsius: str
) -> None:
    await make_cold(market)
    packing = events.packing(MAKER, CASE, [PACK], MADE_MS + 1)
    job = await market.a.capture(packing, logged(celsius, 1, 80))
    verdict = await read(market.a, "supply/verdict", code=names.link(PACK))
    is_held = "quarantined" in [each["code"] for each in verdict["findings"]]
    assert (is_held, job["running"]) == (celsius == "25", celsius == "5")


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
async def test_readings_hold_goods_whose_packing_follows_their_emptying(
    market: Market, order: tuple[int, ...]
) -> None:
    await make_cold(market)
    await market.a.captured(events.packing(MAKER, CASE, [PACK], MADE_MS + 1), ATTACHING)
    await market.a.captured(events.unpacking(MAKER, CASE, MADE_MS + 3))
    trip = (
        events.packing(MAKER, CASE, [PACK], MADE_MS + 4),
        logged("25", 1, 80),
        events.unpacking(MAKER, CASE, AT_MS),
    )
    for each in order:
        await market.a.captured(trip[each])
    verdict = await read(market.a, "supply/verdict", code=names.link(PACK))
    assert {"excursion", "quarantined"} & {each["code"] for each in verdict["findings"]}


def report(step: str, packs: list[str], bags: list[Any], number: int) -> dict[str, Any]:
    """Returns the hospital's event that marks `packs` and `bags` as damaged."""
    at_ms, tote = MADE_MS + 10, names.sscc(number, B)
    if step == "packing":
        event = events.packing(B, tote, packs, at_ms) | {"childQuantityList": bags}
    elif step == "shipping":
        event = events.shipping(B, packs, THIRD, at_ms) | {"quantityList": bags}
    else:
        event = events.receiving(B, packs, at_ms) | {"bizStep": step, "quantityList": bags}
    return event | {"disposition": "damaged"}


@pytest.mark.parametrize(
    ("step", "goods", "cause", "bags"),
    [
        ("inspecting", "pack", "document", "unpacked"),
        ("inspecting", "pack", "behind", "late"),
        ("inspecting", "pack and bags", "lacks", "unpacked"),
        ("inspecting", "pack and bags", "lacks", "packed"),
        ("inspecting", "pack and bags", "behind", "packed"),
        ("inspecting", "pack and bags", "overdue", "unpacked"),
        ("inspecting", "pack and bags", "overdue", "packed"),
        ("inspecting", "pack and bags", "document", "late"),
        ("receiving", "pack", "lacks", "unpacked"),
        ("receiving", "pack", "document", "packed"),
        ("receiving", "bags", "overdue", "unpacked"),
        ("receiving", "bags", "overdue", "packed"),
        ("receiving", "pack and bags", "lacks", "late"),
        ("receiving", "pack and bags", "behind", "unpacked"),
        ("receiving", "pack and bags", "overdue", "unpacked"),
        ("packing", "pack", "behind", "unpacked"),
        ("packing", "bags", "document", "unpacked"),
        ("packing", "bags", "document", "late"),
        ("packing", "pack and bags", "lacks", "unpacked"),
        ("packing", "pack and bags", "document", "packed"),
        ("packing", "pack and bags", "overdue", "unpacked"),
        ("shipping", "pack", "document", "unpacked"),
        ("shipping", "bags", "document", "packed"),
        ("shipping", "pack and bags", "lacks", "packed"),
        ("shipping", "pack and bags", "behind", "unpacked"),
        ("destroying", "pack", "behind", "unpacked"),
        ("destroying", "bags", "document", "packed"),
        ("destroying", "pack and bags", "overdue", "packed"),
        ("destroying", "pack and bags", "document", "late"),
        ("inspecting", "bags", "document", "unpacked"),
        ("inspecting", "bags", "behind", "packed"),
    ],
)
async def test_a_report_that_has_waited_counts_once(
    market: Market, step: str, goods: str, cause: str, bags: str
) -> None:
    """Compares the same events for two products, of which only one has a late shipping."""
    results = []
    for number, is_late in enumerate((False, True), 1):
        await market.register(product := names.gtin(number))
        pack, other = (names.pack(product, it) for it in ("S1", "S2"))
        lot = names.lot(product, "L2")
        nine, two = ([{"epcClass": names.link(lot), "quantity": it}] for it in (9, 2))
        await market.a.captured(
            events.commissioning(MAKER, [pack, other], "L1", "2041-06-30", MADE_MS),
            events.making(MAKER, lot, "11", "", "2041-06-30", MADE_MS),
        )
        is_arrival, is_lacking = step == "receiving", cause in {"lacks", "overdue"}
        if bags != "late":
            await market.a.captured(
                events.shipping(MAKER, [], B, MADE_MS + 1) | {"quantityList": nine}
            )
            await market.b.captured(seen("receiving", 2) | {"quantityList": nine})
        if bags == "packed":
            case = events.packing(B, names.sscc(10 + number, B), [], MADE_MS + 3)
            await market.b.captured(case | {"childQuantityList": nine})
        early, late = ([], [pack, other]) if is_lacking else ([pack], [other])
        if early:
            await market.a.captured(events.shipping(MAKER, early, B, MADE_MS + 3))
        shipping = events.shipping(MAKER, late, B, MADE_MS + 4)
        shipping["quantityList"] = two if is_arrival else nine if bags == "late" else []
        packs = [pack] if "pack" in goods else []
        sent = [report(step, packs, two if "bags" in goods else [], number)]
        before = seen("storing", 5, *([other] if is_arrival else [pack, other]))
        documents = {"document": [[before, *sent]], "behind": [[before], sent]}.get(cause, [sent])
        if not is_arrival and is_lacking:
            documents.insert(0, [seen("receiving", 5, pack)])
        if bags == "late" and not is_arrival:
            documents.insert(0, [seen("receiving", 6) | {"quantityList": nine}])
        for each in documents if is_late else ():
            await market.b.capture(*each)
        if cause == "overdue":
            await market.pass_grace_period()
        await market.a.captured(shipping)
        await market.retried()
        for each in documents if cause == "overdue" or not is_late else ():
            await market.b.captured(*each)
        assert (await read(market.b, "supply/waiting"))["items"] == []
        rows = [(await read(it, "stock"))["rows"] for it in (market.b, market.third)]
        levels = [
            [(it["usable"], it["held"], it["on_the_way"]) for it in each if product in it["id"]]
            for each in rows
        ]
        traced = await read(market.b, f"items/{quote(pack, safe='')}/trace")
        steps = [it["event"]["step"] for it in traced["trace"]["legs"][0]["steps"]]
        results.append((levels, steps))
    assert results[1] == results[0]


async def stock_cold_bags(market: Market) -> None:
    product = ProductRegister(PRODUCT, (2_000, 8_000), 0, None, False, None, None)
    await market.harness.submit(market.harness.a.staff["service"], product)
    await market.a.captured(
        events.commissioning(MAKER, [LOST], "L1", "2041-06-30", MADE_MS),
        events.making(MAKER, BAGS, "9", "", "2041-06-30", MADE_MS),
    )
    await ship_bags(market, BAGS)
    await market.b.captured(seen("receiving", 2, bags=5))


@pytest.mark.parametrize("step", ["inspecting", "sensor_reporting"])
async def test_readings_that_have_waited_hold_their_bags_once(market: Market, step: str) -> None:
    await stock_cold_bags(market)
    reports = [{"type": "Temperature", "value": 40, "uom": "CEL"}]
    warm = seen(step, 5, bags=2) | {"sensorElementList": [{"sensorReport": reports}]}
    assert (await market.b.capture(seen("receiving", 4, LOST), warm))["waiting"]
    assert await stock(market) == [(3, 2)]
    await market.a.captured(events.shipping(MAKER, [LOST], B, MADE_MS + 1))
    await market.retried()
    assert await stock(market) == [(4, 2)]


async def test_a_like_report_does_not_end_the_hold_of_one_that_waits(market: Market) -> None:
    await stock_cold_bags(market)
    first, second = (damaged("inspecting", bags=2) | {"eventID": f"urn:x:{it}"} for it in "12")
    assert (await market.b.capture(seen("receiving", 4, LOST), first))["waiting"]
    await market.b.captured(second)
    await market.pass_grace_period()
    assert await stock(market) == [(1, 4)]


@pytest.mark.parametrize("order", ["0123", "2301", "3120", "0312", "1032"])
async def test_a_return_takes_damaged_bags_first(market: Market, order: str) -> None:
    await make(market)
    await ship_bags(market, BAGS)
    sent = events.shipping_of_amount(B, BAGS, "4", "", THIRD, MADE_MS + 6)
    receipt = events.receiving(THIRD, [], MADE_MS + 7) | {"quantityList": sent["quantityList"]}
    story = [
        (market.b, seen("receiving", 2, bags=5)),
        (market.b, damaged("inspecting", bags=3)),
        (market.b, sent | {"disposition": "returned"}),
        (market.third, receipt),
    ]
    for client, event in (story[int(it)] for it in order):
        await client.capture(event)
        await market.retried()
    await market.pass_grace_period()
    rows = (await read(market.third, "stock"))["rows"]
    assert [(it["usable"], it["held"]) for it in rows] == [(1, 3)]
    assert await stock(market) == [(1, 0)]


@pytest.mark.parametrize(
    "queued", ["H storing case #z, H destroying case", "H storing #bz, H destroying #b"]
)
async def test_a_queued_write_off_keeps_its_goods_from_other_members(
    market: Market, queued: str
) -> None:
    await market.register(PRODUCT)
    story = "M commissioning #bz, M packing case #b, M shipping case >H, H receiving case"
    assert [it async for it in stories.play(market, story)] == []
    now_ms = int(market.harness.clock.now_s * 1_000)
    for at, line in enumerate(queued.split(", ")):
        assert (await market.b.capture(stories.event(line, PRODUCT, now_ms + at)))["waiting"]
    sale = stories.event("H shipping #b >W", PRODUCT, now_ms + 2)
    job = await market.b.capture(sale, **{"Medlock-Final": "true"})
    assert [it["code"] for it in job["errors"]] == ["supply.quarantined"]


MISSING = "H decommissioning #a unknown"
RELEASED = "H decommissioning #a damaged, H inspecting #a conformant"
DAMAGED = "H inspecting #a damaged"


@pytest.mark.parametrize(
    ("story", "order"),
    [
        (story, order)
        for story in (
            f"{RELEASED}, H administering #a @Ann, H destroying #a damaged",
            f"{RELEASED}, H dispensing #a @Ann, {DAMAGED}",
            f"{MISSING}, H receiving #a, H administering #a @Ann, H inspecting #a alarm",
        )
        for order in permutations(range(3, 7))
    ],
)
async def test_a_later_hold_gets_no_dose_published(
    market: Market, story: str, order: tuple[int, ...]
) -> None:
    refusal = "supply.quarantined" if order.index(6) < order.index(5) else ""
    assert await published(market, story, order, refusal) == []


@pytest.mark.parametrize("dose", ["H administering #a @Ann", "H dispensing #a @Ann"])
@pytest.mark.parametrize("order", [(3, 4, 5), (4, 3, 5)])
async def test_an_earlier_hold_gets_a_dose_published(
    market: Market, dose: str, order: tuple[int, ...]
) -> None:
    assert await published(market, f"{MISSING}, {DAMAGED}, {dose}", order) == ["rejected.not_free"]


PACKED = "M commissioning #ab, M packing case #ab, M shipping case >H, H receiving case"
LOOSE = "M commissioning #ab, M shipping #ab >H, H receiving #ab"
MIXED = "M commissioning #a, M commissioning 5, M shipping #a 5 >H, H receiving #a 5"
BESIDE = "M commissioning #ab, M packing case #b, M shipping case #a >H, H receiving case #a"


@pytest.mark.parametrize(
    "story",
    [
        f"{PACKED}, H inspecting case damaged, H administering #a",
        f"{PACKED}, H inspecting case damaged, H administering #a, H unpacking case #a",
        f"{PACKED}, H inspecting case damaged, H administering #a, H destroying case",
        f"{PACKED}, H inspecting case damaged, H dispensing #a, H unpacking case #a, {MISSING}",
        f"{LOOSE}, H inspecting #b damaged, H administering #ab, {DAMAGED}",
        f"{LOOSE}, H inspecting #b damaged, {MISSING}, H administering #ab, {DAMAGED}",
        f"{MIXED}, H inspecting 5 damaged, H administering #a 5, H destroying #a",
        f"{MIXED}, H inspecting 5 damaged, H administering #a 5, H destroying #a, {DAMAGED}",
        f"{BESIDE}, H inspecting #b damaged, {MISSING}, H administering case #a",
        f"{BESIDE}, H inspecting #b damaged, H dispensing case #a, H destroying #a",
        f"M commissioning #a, H administering #a, M shipping #a >H, H receiving #a, {DAMAGED}",
    ],
)
async def test_later_events_excuse_no_improper_dose(market: Market, story: str) -> None:
    """The dose arrives last, as a final request."""
    await market.register(PRODUCT)
    lines = story.split(", ")
    (at,) = (at for at, it in enumerate(lines) if "administering" in it or "dispensing" in it)
    dose_ms = int(market.harness.clock.now_s * 1_000) + 200_000 + at * 900_000
    await stories.play_in_order(market, story, tuple(it for it in range(len(lines)) if it != at))
    headers = {"Medlock-Patient": "Ann", "Medlock-Final": "true"}
    job = await market.b.capture(stories.event(lines[at], PRODUCT, dose_ms), **headers)
    (error,) = job["errors"]
    kind = "rejected.not_free" if error["code"] == "supply.final" else "rejected.held"
    assert await attempts(market) == [kind]


async def published(
    market: Market, story: str, order: tuple[int, ...], refusal: str = ""
) -> list[str]:
    """Returns the attempts after a pack's delivery and a `story`, whose steps count from 3."""
    await market.register(PRODUCT)
    story = f"M commissioning #a, M shipping #a >H, H receiving #a, {story}"
    await stories.play_in_order(market, story, (0, 1, 2, *order), refusal=refusal)
    return await attempts(market)
