"""Each unit leaves the stock once, in any order of arrival, and mistakes can be corrected."""

from itertools import permutations
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import LotAmend
from ledger.schema.quality import QuarantinePlace
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market, attempts, read, stock
from tests.gateway.epcis.http.stories import IMPORT, play_in_order

Event = dict[str, Any]
LOT, EXPIRY = names.lot(PRODUCT, "L1"), "2031-06-30"
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(10)]
WARD = {"Medlock-No-Patient": "true"}
WRONG = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
STEPS: dict[str, Event] = {
    "receive": {},
    "dispense": {"bizStep": "dispensing"},
    "sell": {"bizStep": "retail_selling"},
    "administer": {"bizStep": "https://example.org/administering"},
    "destroy": {"bizStep": "destroying"},
    "return": {"disposition": "returned"},
    "count": {"bizStep": "stock_taking", "disposition": "completeness_verified"},
}


def step(text: str, second: int, lot: str = LOT) -> Event:
    """Returns the hospital's event for a text such as "dispense 10"."""
    name, quantity = text.split()
    event = events.receiving(B, [], AT_MS + 1_000 * second) | STEPS[name]
    if quantity == "0":
        return event | {"action": "DELETE", "quantityList": [{"epcClass": names.link(lot)}]}
    return event | {"quantityList": [{"epcClass": names.link(lot), "quantity": int(quantity)}]}


async def send(client: EpcisClient, event: Event, **headers: str) -> str:
    """Captures an event, and returns the rejection code or an empty string."""
    is_given = event["bizStep"].endswith(("dispensing", "selling", "administering"))
    headers = headers or (WARD if is_given else {})
    reply = await client.post("/events", document(event), headers=headers)
    return "" if reply.status == 201 else str(problem(reply)["code"])


async def ship_bags(market: Market, lot: str = LOT) -> Event:
    shipping = events.shipping_of_amount("manufacturer", lot, "100", "", B, AT_MS)
    await market.a.captured(events.making("manufacturer", lot, "100", "", EXPIRY, AT_MS), shipping)
    return shipping


async def deliver(market: Market, *, serialized: bool = False) -> None:
    """Gives the hospital 10 serialized packs, or 100 bags."""
    await market.register(PRODUCT)
    if serialized:
        await market.a.captured(
            events.commissioning("manufacturer", PACKS, "L1", EXPIRY, AT_MS),
            events.shipping("manufacturer", PACKS, B, AT_MS),
        )
        await market.b.captured(events.receiving(B, PACKS, AT_MS))
    else:
        await ship_bags(market)
        await market.b.captured(step("receive 100", 0))


@pytest.mark.parametrize(
    ("history", "left"),
    [
        ("dispense 10, administer 10", 90),
        ("dispense 100, administer 100", 0),
        ("administer 5, dispense 10, administer 12", 83),
        ("sell 10, administer 10", 80),
        ("dispense 10, count 88, dispense 5", 83),
        ("dispense 60, destroy 40, count 0", 0),
        ("count 104, dispense 4, count 97", 97),
        ("dispense 20, count 80, administer 20", 80),
        ("receive 100, count 99, dispense 10", 89),
    ],
)
async def test_any_order_gives_the_same_stock(market: Market, history: str, left: int) -> None:
    await market.register(PRODUCT)
    for number, order in enumerate(permutations(enumerate(history.split(", "), 1)), 1):
        lot = names.lot(PRODUCT, f"L{number}")
        await ship_bags(market, lot)
        if not history.startswith("receive"):
            await market.b.captured(step("receive 100", 0, lot))
        for second, text in order:
            assert await send(market.b, step(text, second, lot)) == "", order
        assert await stock(market.b) == (left * number, 0, 0), order
    assert await attempts(market) == []


@pytest.mark.parametrize(
    ("serialized", "history", "levels"),
    [
        (False, "dispense 20, administer 15, return 5, count 70", [100, 80, 80, 85, 70]),
        (False, "count 104, dispense 104", [100, 104, 0]),
        (True, "dispense 10, administer 6, return 4, administer 1", [10, 0, 0, 4, 3]),
    ],
)
async def test_each_step_can_be_declared_an_error(
    market: Market, serialized: bool, history: str, levels: list[int]
) -> None:
    await deliver(market, serialized=serialized)
    done = [step(text, second) for second, text in enumerate(history.split(", "), 1)]
    undone = [each | WRONG for each in reversed(done)]
    for event, level in zip(done + undone, levels[1:] + levels[-2::-1], strict=True):
        assert await send(market.b, event) == ""
        assert await stock(market.b) == (level, 0, 0)


@pytest.mark.parametrize("behaviour", ["rollback", "proceed"])
async def test_a_document_lists_a_correction_in_any_order(market: Market, behaviour: str) -> None:
    await deliver(market)
    for number, order in enumerate(permutations(range(3))):
        if order.index(2) < order.index(0):
            continue  # A declaration that precedes its event is about an earlier capture.
        left, _, _ = await stock(market.b)
        wrong, right = (
            step(f"dispense {count}", number + 1) | {"eventID": f"urn:example:{number}:{count}"}
            for count in (int(left), 5)
        )
        declaration = WRONG["errorDeclaration"] | {"correctiveEventIDs": [right["eventID"]]}
        listed = [wrong, right, wrong | {"errorDeclaration": declaration}]
        job = await market.b.capture(*(listed[it] for it in order), behaviour=behaviour, **WARD)
        assert (job["success"], job["running"]) == (True, False), (order, job)
        assert await stock(market.b) == (left - 5, 0, 0)


async def test_a_surplus_is_unverified_and_cannot_be_sold(market: Market) -> None:
    await deliver(market)
    assert await send(market.b, step("count 104", 5)) == ""
    found = await read(market.a, f"/v1/lots/{LOT.replace('/', '%2F')}/holders")
    assert [each["unverified"]["mantissa"] for each in found["holders"]] == [4]
    for at_ms in (AT_MS + 1, AT_MS + 9_000):
        sale = events.shipping_of_amount(B, LOT, "101", "", THIRD, at_ms)
        assert await send(market.b, sale) == "supply.unverified"
    assert await send(market.b, step("count 1000", 6)) == "supply.unverified"
    assert await attempts(market) == []


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])
@pytest.mark.parametrize("order", ["01", "0123", "0312"])
async def test_a_count_finds_a_lot_that_no_event_has_brought(market: Market, order: str) -> None:
    await market.register(PRODUCT)
    count = "H stock_taking 3 completeness_verified"
    lines = ["M shipping 3 >H", "H receiving 3"] * (len(order) > 2)
    story = ", ".join(["M commissioning 9", *lines, count])
    await play_in_order(market, story, tuple(map(int, order)))
    assert (await stock(market.b), await attempts(market)) == ((3, 0, 0), [])
    now_ms = int(market.harness.clock.now_s * 1_000)
    sale = events.shipping_of_amount(B, LOT, "1", "", THIRD, now_ms)
    code = await send(market.b, sale, **{"Medlock-Final": "true"})
    assert code == ("" if lines else "supply.unverified")


@pytest.mark.parametrize(
    "doses", ["https://hospital.example/unit-doses/7", names.link(names.lot(IMPORT, "UD"))]
)
async def test_a_dose_of_repackaged_goods_concerns_only_their_source(
    market: Market, doses: str
) -> None:
    await deliver(market)
    bottle = step("administer 1", 5)
    repackaging = {name: bottle[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
        "type": "TransformationEvent",
        "bizStep": "repackaging",
        "inputQuantityList": bottle["quantityList"],
        "outputQuantityList": [{"epcClass": doses, "quantity": 100}],
    }
    dose = step("administer 1", 6) | {"quantityList": [{"epcClass": doses, "quantity": 1}]}
    assert await send(market.b, repackaging) == "supply.unknown_product"
    assert await send(market.b, dose, **{"Medlock-Patient": "Ann"}) == "supply.unknown_item"
    assert await attempts(market) == []
    await market.register(other := names.gtin(20_998))
    for product, listed in ((other, set()), (PRODUCT, {"Ann"})):
        rows = await market.patients(await market.recall(names.lot(product, "L1")), ["Ann"])
        assert {it["patient"] for it in rows} == listed


async def test_either_party_voids_a_shipment(market: Market) -> None:
    await market.register(PRODUCT)
    void = await ship_bags(market) | {"bizStep": "void_shipping"}
    void["quantityList"] = step("receive 40", 0)["quantityList"]
    assert await send(market.third, void) == "supply.not_sender"
    assert await send(market.a, void) == ""
    assert (await stock(market.a), await stock(market.b)) == ((40, 0, 0), (0, 0, 60))
    # The receiver's word does not put goods back on the sender's shelf.
    assert await send(market.b, void) == ""
    assert (await stock(market.a), await stock(market.b)) == ((40, 40, 0), (0, 0, 20))
    for party in (market.b, market.a):
        assert await send(party, void | WRONG) == ""
    assert (await stock(market.a), await stock(market.b)) == ((0, 0, 0), (0, 0, 100))


async def test_a_receiver_voids_packs(market: Market) -> None:
    await deliver(market, serialized=True)
    tote = names.sscc(1, B)
    await market.b.captured(
        events.packing(B, tote, PACKS[:3], AT_MS + 1),
        events.shipping(B, [tote], "manufacturer", AT_MS + 2),
    )
    for voided, held in ((PACKS[:1], 1), (PACKS[1:3], 3)):
        void = events.shipping(B, voided, "manufacturer", AT_MS + 3) | {"bizStep": "void_shipping"}
        assert await send(market.a, void) == ""
        assert await stock(market.b) == (7, held, 0)
    assert (await read(market.a, "/v1/shipments"))["items"] == []


async def test_expiry_is_judged_at_the_time_of_use(market: Market) -> None:
    made = events.making(B, LOT, "100", "", "2023-10-31", AT_MS - 60 * 86_400_000)
    assert await send(market.b, made, **{"Medlock-Intake": "true"}) == ""
    assert await send(market.b, step("dispense 10", -30 * 86_400)) == ""
    assert await attempts(market) == []
    assert await send(market.b, step("dispense 10", 0)) == "supply.expired"
    assert await stock(market.b) == (0, 80, 0)


@pytest.mark.parametrize("final", ["false", "true"])
@pytest.mark.parametrize(
    ("time", "published"),
    [
        ("2023-10-31T18:00:00-08:00", []),
        ("2023-10-31T23:59:59-12:00", []),
        ("2023-11-01T00:00:00-12:00", ["rejected.held"]),
    ],
)
async def test_a_dose_on_its_expiry_date_is_no_attempt_in_any_time_zone(
    market: Market, time: str, published: list[str], final: str
) -> None:
    made = events.making(B, LOT, "100", "", "2023-10-31", AT_MS - 60 * 86_400_000)
    assert await send(market.b, made, **{"Medlock-Intake": "true"}) == ""
    dose = document(step("dispense 10", 0) | {"eventTime": time})
    reply = await market.b.post("/events", dose, headers=WARD | {"Medlock-Final": final})
    assert problem(reply)["code"] == "supply.expired"
    assert await stock(market.b) == (0, 90, 0)
    assert await attempts(market) == published


@pytest.mark.parametrize("goods", ["bags", "damaged bags", "packs", "packs by lot"])
async def test_goods_given_under_a_hold_leave_the_stock(market: Market, goods: str) -> None:
    await deliver(market, serialized="packs" in goods)
    total, code = sum(await stock(market.b)), "supply.recalled"
    if "damaged" in goods:
        code = "supply.quarantined"
        await market.b.captured(step("count 100", 1) | {"disposition": "damaged"})
    else:
        await market.recall(LOT)
    given = step("dispense 2", 2)
    if goods == "packs":
        given = events.dispensing(B, PACKS[:2], AT_MS + 2)
    assert await send(market.b, given) == code
    await send(market.b, given)
    assert await stock(market.b) == (0, total - 2, 0)
    assert await send(market.b, given | WRONG) == ""
    assert await stock(market.b) == (0, total, 0)


async def test_only_packs_that_were_given_by_lot_come_back_by_lot(market: Market) -> None:
    await deliver(market, serialized=True)
    assert await send(market.b, step("dispense 3", 1)) == ""
    assert await send(market.b, step("return 4", 2)) == "supply.not_enough"
    assert await send(market.b, step("return 3", 3)) == ""
    assert await stock(market.b) == (10, 0, 0)


async def test_a_tote_from_a_ward_is_used_again(market: Market) -> None:
    await deliver(market, serialized=True)
    tote = names.sscc(1, B)
    for at in (1, 3):
        assert await send(market.b, events.packing(B, tote, PACKS[at : at + 2], AT_MS + at)) == ""
        assert await send(market.b, events.dispensing(B, [tote], AT_MS + at + 1)) == ""
    assert await stock(market.b) == (6, 0, 0)


async def test_bags_come_back_from_a_case_on_a_ward(market: Market) -> None:
    await deliver(market)
    case, inside = names.sscc(1, B), {"childQuantityList": step("count 30", 0)["quantityList"]}
    await market.b.captured(events.packing(B, case, [], AT_MS + 1) | inside)
    given = events.dispensing(B, [case], AT_MS + 2)
    for event in (given, step("administer 20", 1), step("return 10", 2)):
        assert await send(market.b, event) == ""
    assert await stock(market.b) == (80, 0, 0)


async def test_a_mistyped_expiry_date_binds_only_its_voucher(market: Market) -> None:
    for client, member, expiry in ((market.b, B, "2021-06-30"), (market.third, THIRD, EXPIRY)):
        made = events.making(member, LOT, "50", "", expiry, AT_MS)
        assert await send(client, made, **{"Medlock-Intake": "true"}) == ""
    await market.third.captured(
        events.shipping_of_amount(THIRD, LOT, "20", "", "manufacturer", AT_MS + 1)
    )
    await market.a.captured(step("receive 20", 1))
    members = (market.a, market.b, market.third)
    assert [await stock(each) for each in members] == [(20, 0, 0), (0, 50, 0), (30, 0, 0)]
    amendment = LotAmend(LOT, 1_940_630_400_000, "The year was mistyped")
    await market.harness.submit(market.harness.b.staff["administrator"], amendment)
    assert await stock(market.b) == (50, 0, 0)
    verdict = await read(market.b, "/v1/supply/verdict", code=f"(01){PRODUCT}(17)310630(10)L1")
    assert verdict["findings"] == []


async def test_packs_that_are_compounded_by_lot_leave_the_stock(market: Market) -> None:
    await deliver(market, serialized=True)
    used = step("dispense 3", 1)
    mixed = {name: used[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
        "type": "TransformationEvent",
        "bizStep": "assembling",
        "inputQuantityList": used["quantityList"],
        "outputEPCList": ["urn:example:infusion:1"],
    }
    for event, left in ((mixed, 7), (step("administer 1", 2), 6), (mixed | WRONG, 9)):
        assert await send(market.b, event) == ""
        assert await stock(market.b) == (left, 0, 0)


async def test_a_case_is_not_counted_twice_if_its_receipt_is_late(market: Market) -> None:
    await market.register(PRODUCT)
    case, inside = names.sscc(1), {"childQuantityList": step("count 100", 0)["quantityList"]}
    await market.a.captured(
        events.making("manufacturer", LOT, "100", "", EXPIRY, AT_MS),
        events.packing("manufacturer", case, [], AT_MS) | inside,
        events.shipping("manufacturer", [case], B, AT_MS),
    )
    receipt = events.receiving(B, [case], AT_MS + 1)
    for event in (step("dispense 10", 3), step("count 100", 2), receipt):
        assert await send(market.b, event) == ""
    assert await stock(market.b) == (90, 0, 0)


async def pack_bags(market: Market) -> str:
    """Gives the hospital a pallet with two cases of 50 bags, and returns the pallet."""
    await deliver(market)
    pallet, *cases = (names.sscc(number, B) for number in range(3))
    inside = {"childQuantityList": step("count 50", 0)["quantityList"]}
    await market.b.captured(
        *(events.packing(B, each, [], AT_MS + 1) | inside for each in cases),
        events.packing(B, pallet, cases, AT_MS + 2),
    )
    return pallet


@pytest.mark.parametrize("left", [93, 30, 0])
async def test_a_count_writes_off_a_loss_inside_containers(market: Market, left: int) -> None:
    await pack_bags(market)
    count = step(f"count {left}", 1)
    for event, level in ((count, left), (count | WRONG, 100)):
        assert await send(market.b, event) == ""
        assert await stock(market.b) == (level, 0, 0)


async def test_bags_given_from_a_held_case_leave_the_stock_for_good(market: Market) -> None:
    placed = QuarantinePlace(await pack_bags(market), "other", None)
    await market.harness.submit(market.harness.b.staff["administrator"], placed)
    given = step("dispense 100", 1)
    assert await send(market.b, given) == "supply.quarantined"
    assert await stock(market.b) == (0, 0, 0)
    assert await send(market.b, given | WRONG) == ""
    assert await stock(market.b) == (0, 100, 0)
    released = {"bizStep": "inspecting", "disposition": "conformant"}
    assert await send(market.b, step("count 100", 2) | released) == ""
    sale = events.shipping_of_amount(B, LOT, "1", "", THIRD, AT_MS + 3_000)
    assert await send(market.b, sale) == "supply.unverified"


async def test_backdating_neither_ships_nor_relabels_expired_goods(market: Market) -> None:
    early_ms = AT_MS - 60 * 86_400_000
    made = events.making(B, LOT, "100", "", "2023-10-31", early_ms)
    assert await send(market.b, made, **{"Medlock-Intake": "true"}) == ""
    sale = events.shipping_of_amount(B, LOT, "10", "", THIRD, early_ms + 1)
    mixed = {name: sale[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
        "type": "TransformationEvent",
        "bizStep": "assembling",
        "inputQuantityList": sale["quantityList"],
        "outputEPCList": ["urn:example:infusion:1"],
    }
    assert [await send(market.b, each) for each in (sale, mixed)] == ["supply.expired"] * 2


async def test_correcting_a_count_releases_no_damaged_goods(market: Market) -> None:
    await deliver(market)
    await market.b.captured(step("count 50", 1) | {"disposition": "damaged"})
    for second, (counted, usable, held) in enumerate([(1, 0, 1), (60, 10, 50), (100, 50, 50)], 2):
        assert await send(market.b, step(f"count {counted}", second)) == ""
        assert await stock(market.b) == (usable, held, 0)
