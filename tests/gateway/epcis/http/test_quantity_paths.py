"""Everyday events about goods without serial numbers leave the stock as it really is."""

from itertools import permutations

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.state import decoded
from ledger.supply.custody import custody_of
from ledger.supply.naming import packaging_levels
from testnet.goods import names
from tests.gateway.epcis.epcis_client import EpcisClient
from tests.gateway.epcis.http.market import PRODUCT, THIRD, A, B, Market, attempts, read, stock
from tests.gateway.epcis.http.stories import (
    IMPORT,
    NESTED,
    PALLET,
    SKEWED,
    WRONG,
    event,
    play,
    play_in_order,
)

SENT = "M commissioning 500, M shipping 50 >H"
DAMAGED = f"{SENT}, H receiving 50, H inspecting 50 damaged, M shipping 50 >H"
PACKS = "M commissioning #abcde, M shipping #abcd >H"
BROKEN = f"{PACKS}, M transporting #a damaged"
STOCKED = f"{PACKS}, H receiving #abcd"
COUNT = "stock_taking 1 completeness_verified"
SOLD = "M commissioning 500, M packing case 100, M packing tote 100"
# Each row has a story, and a member's usable, held and announced stock.
STORIES: dict[str, tuple[str, str, tuple[int, int, int]]] = {
    "good delivery": (f"{DAMAGED}, H receiving 50 sellable_not_accessible", "H", (50, 50, 0)),
    "accepted delivery": (f"{DAMAGED}, H accepting 50 conformant", "H", (50, 50, 0)),
    "put away": (f"{DAMAGED}, H receiving 50, H storing 50 available", "H", (50, 50, 0)),
    "picked": (f"{DAMAGED}, H receiving 50, H picking 10 available", "H", (50, 50, 0)),
    "on its way": (f"{DAMAGED}, H arriving 50 available", "H", (0, 50, 50)),
    "released": (f"{DAMAGED}, H receiving 50, H inspecting 10 conformant", "H", (60, 40, 0)),
    "shelved again": (f"{DAMAGED}, H receiving 50, H storing 10 conformant", "H", (60, 40, 0)),
    "counted": (f"{DAMAGED}, H cycle_counting 50 sellable_accessible", "H", (0, 50, 50)),
    "pack received": (f"{BROKEN}, H receiving #abcd sellable_not_accessible", "H", (3, 1, 0)),
    **{
        f"pack {step} {term}": (f"{BROKEN}, H receiving #abcd, H {step} #ab {term}", "H", expected)
        for step, term, expected in (
            ("stocking", "sellable_accessible", (3, 1, 0)),
            ("picking", "available", (3, 1, 0)),
            ("urn:example:put-away", "sellable_accessible", (3, 1, 0)),
            ("urn:example:qa-release", "conformant", (4, 0, 0)),
            ("cycle_counting", "+available", (3, 1, 0)),
            ("inspecting", "sellable_accessible", (4, 0, 0)),
            ("stocking", "conformant", (4, 0, 0)),
        )
    },
    **{
        f"written off as {term}": (
            f"{STOCKED}, H {step} #a {term}, H receiving #a returned{rest}",
            *("H", expected),
        )
        for step, term, rest, expected in (
            ("decommissioning", "damaged", "", (3, 1, 0)),
            ("decommissioning", "inactive +expired", " +mismatch_quantity", (3, 1, 0)),
            ("inspecting", "DELETE non_sellable_other", "", (3, 1, 0)),
            ("decommissioning", "recalled", ", H inspecting #a conformant", (4, 0, 0)),
            ("decommissioning", "non_conformant", " +conformant", (4, 0, 0)),
            ("decommissioning", "inactive", "", (4, 0, 0)),
            ("decommissioning", "unknown", "", (4, 0, 0)),
            ("decommissioning", "stolen", "", (3, 1, 0)),
            ("decommissioning", "damaged", ", H inspecting #a conformant, H undo 5", (3, 1, 0)),
        )
    },
    "written off by mistake, and lost": (
        (
            f"{STOCKED}, H decommissioning #a damaged, H undo 3, H decommissioning #a unknown, "
            "H receiving #a returned"
        ),
        *("H", (4, 0, 0)),
    ),
    "written off, and found damaged": (
        f"{STOCKED}, H decommissioning #a, H inspecting #a damaged, H receiving #a returned",
        *("H", (3, 1, 0)),
    ),
    "written off twice": (
        f"{STOCKED}, H decommissioning #a damaged, H decommissioning #a, H receiving #a returned",
        *("H", (3, 1, 0)),
    ),
    "written off and sent back": (
        (
            f"{SENT}, H receiving 50, H dispensing 20, H decommissioning 10 damaged, "
            "H receiving 10 returned +mismatch_quantity +damaged, H shipping 10 returned >M, "
            "H administering 20"
        ),
        *("H", (20, 0, 0)),
    ),
    "sample": (f"{DAMAGED}, H receiving 50, H sampling 5 DELETE", "H", (45, 50, 0)),
    "new batch": (
        "M commissioning 50, M inspecting 50 damaged, M commissioning 50 available",
        *("M", (50, 50, 0)),
    ),
    "theft": (f"{DAMAGED}, H receiving 50, H decommissioning 5 stolen", "H", (45, 50, 0)),
    **{
        f"warm {step}": (f"{SENT}, M {step} 50 alarm, H receiving 50", "H", (0, 50, 0))
        for step in ("loading", "departing", "transporting", "arriving", "unloading")
    },
    "warm truck, more sent": (
        f"{SENT}, M transporting 50 alarm, M storing 1, H receiving 50",
        *("H", (0, 50, 0)),
    ),
    "warm truck, marked usable": (
        f"{SENT}, M transporting 50 alarm, H receiving 50 sellable_accessible",
        *("H", (0, 50, 0)),
    ),
    "dropped trolley": (
        f"{SENT}, H receiving 50, H shipping 10 >W, W receiving 10, H transporting 2 damaged",
        *("H", (38, 2, 0)),
    ),
    "warm shelf": (f"{SENT}, M sensor_reporting 50 alarm, H receiving 50", "H", (50, 0, 0)),
    "dock": (f"{SENT}, H arriving 50; H unloading 50; H receiving 50", "H", (50, 0, 0)),
    "gate": ("M commissioning 50, M shipping 50 >H, M departing 50", "H", (0, 0, 50)),
    "second purchase": (
        "W buys 100, W shipping 30 >customer, W buys 100, W receiving 30 returned <customer",
        *("W", (200, 0, 0)),
    ),
    "canceled sale": ("W buys 100, W shipping 30 >customer, H buys 20, W undo 1", "W", (100, 0, 0)),
    "stranger's hold": ("W buys 100, W shipping 30 damaged >supplier, H buys 30", "H", (30, 0, 0)),
    "wrong file": ("H buys 5, H announces 100, H undo 1", "H", (5, 0, 0)),
    "from a named case": (
        f"{SOLD}, M shipping case >supplier, H announces 30 case",
        *("H", (0, 0, 30)),
    ),
    "part of a case back": (
        (
            f"{SOLD}, M shipping case >customer, M receiving case returned <customer, "
            "M shipping 80 >customer"
        ),
        *("M", (420, 0, 0)),
    ),
    "back damaged": (
        f"{SOLD}, M shipping 40 >customer, M receiving 10 returned +damaged <customer",
        *("M", (460, 10, 0)),
    ),
}


@pytest.mark.parametrize("name", STORIES)
async def test_the_stock_matches_reality(market: Market, name: str) -> None:
    story, who, expected = STORIES[name]
    assert [it async for it in play(market, story)] == []
    assert await stock({"M": market.a, "H": market.b, "W": market.third}[who]) == expected
    assert await attempts(market) == []


@pytest.mark.parametrize(
    ("story", "code", "published"),
    [
        (f"{SENT}, W arriving 50", "supply.not_enough", 0),
        ("H buys 10, H dispensing #a", "supply.unknown_item", 0),
        ("H buys 10, H dispensing 10, H administering #a", "supply.unknown_item", 0),
        ("H buys 10, H shipping #a >W", "supply.unknown_item", 1),
        ("H buys #b, H dispensing #a", "supply.unknown_item", 1),
        ("W buys 10, H dispensing #a", "supply.unknown_item", 1),
        (f"{STOCKED}, H shipping #a expired >customer, H destroying #a", "supply.final", 0),
        (f"{STOCKED}, H shipping #a >customer, M destroying #a", "supply.final", 0),
        (f"{STOCKED}, H shipping #a >customer, W destroying #a", "supply.final", 1),
        (f"{STOCKED}, H shipping #a >customer, H shipping #a returned >M", "supply.final", 1),
        (f"{STOCKED}, H dispensing #a, M destroying #a", "supply.not_custodian", 1),
        *(
            (f"{STOCKED}, {story}, H {use}", "supply.final", published)
            for use in ("dispensing #a", "administering #a partially_dispensed")
            for story, published in (
                ("H decommissioning #a inactive", 0),
                ("H decommissioning #a unknown", 0),
                ("H decommissioning #a stolen", 1),
                ("H inspecting #a damaged, H decommissioning #a inactive", 1),
                ("H shipping #a >W, W decommissioning #a inactive", 1),
            )
        ),
        (f"{STOCKED}, H dispensing #a, H decommissioning #a, H dispensing #a", "supply.final", 1),
        (f"{PACKS}, H receiving 4", "supply.not_enough", 0),
        (f"{PACKS}, W receiving 4", "supply.not_enough", 0),
        (f"{PACKS}, H receiving 6", "supply.not_enough", 1),
        (f"{STOCKED}, H shipping #ab 2 >W", "supply.not_enough", 0),
        (f"{STOCKED}, H shipping 4 >W", "supply.not_enough", 0),
        (f"{STOCKED}, H shipping 4 >customer", "supply.not_enough", 0),
        (f"{STOCKED}, H packing bin 2", "supply.not_enough", 0),
        (f"{STOCKED}, H shipping 5 >W", "supply.not_enough", 1),
        (f"{STOCKED}, W shipping 1 >H", "supply.not_enough", 1),
        (f"M commissioning 9, H {COUNT}, H dispensing #z", "supply.unknown_item", 1),
        (f"{SENT}, H {COUNT}, H dispensing #z", "supply.unknown_item", 0),
        (f"{SOLD}, M shipping case >supplier, H announces 100", "supply.sold_in_cases", 0),
        (f"{SOLD}, M shipping case >supplier, H announces 101", "supply.not_manufacturer", 1),
    ],
)
async def test_rejects_unexplained_goods(
    market: Market, story: str, code: str, published: int
) -> None:
    assert [it async for it in play(market, story)] == [code]
    assert len(await attempts(market)) == published


@pytest.mark.parametrize(
    ("story", "step", "published"),
    [
        (STOCKED, "dispensing", 0),
        (DAMAGED, "dispensing", 0),
        (SOLD, "dispensing", 1),
        (DAMAGED, "shipping >W", 1),
    ],
)
async def test_a_dose_without_a_lot_accuses_no_one_that_has_had_the_product(
    market: Market, story: str, step: str, published: int
) -> None:
    assert [it async for it in play(market, story)] == []
    dose = event(f"H {step} 1", PRODUCT, int(market.harness.clock.now_s * 1_000))
    dose["quantityList"][0]["epcClass"] = names.link(f"01/{PRODUCT}")
    await market.b.capture(dose, **{"Medlock-Patient": "4711"})
    assert len(await attempts(market)) == published
    rows = await market.patients(await market.recall(names.lot(PRODUCT, "L1")), ["4711"])
    assert [it["patient"] for it in rows] == ["4711"]


@pytest.mark.parametrize("goods", ["#ab", "10"])
@pytest.mark.parametrize("step", ["shipping {} >H", "shipping {} >H, receiving {}"])
async def test_a_lots_recall_alerts_about_goods_whose_lot_is_unknown(
    market: Market, goods: str, step: str
) -> None:
    await market.register(PRODUCT)
    now_ms = int(market.harness.clock.now_s * 1_000) - 60_000
    for at, line in enumerate(f"commissioning {goods}, {step.format(goods, goods)}".split(", ")):
        is_receipt = line.startswith("receiving")
        sent = event(f"{'MH'[is_receipt]} {line}", PRODUCT, now_ms + at)
        sent.pop("ilmd", None)
        for each in sent.get("quantityList", ()):
            each["epcClass"] = names.link(f"01/{PRODUCT}")
        await (market.b if is_receipt else market.a).captured(sent)

    async def unclear(client: EpcisClient) -> int:
        alerts = (await read(client, "/v1/supply/alerts"))["alerts"]
        return [it["kind"] for it in alerts].count("recall.unclear")

    recall = await market.recall(names.lot(PRODUCT, "L1"))
    assert (await unclear(market.b), await unclear(market.third)) == (1, 0)
    await market.lift(recall)
    assert await unclear(market.b) == 0


@pytest.mark.parametrize("origin", ["made", "compounded", "taken in", "taken in again"])
@pytest.mark.parametrize("is_one_file", [True, False])
async def test_a_late_report_finds_a_pack_that_is_dated_after_its_packing(
    market: Market, origin: str, is_one_file: bool
) -> None:
    await market.register(PRODUCT)
    headers = {"Medlock-Intake": "true"} if origin.startswith("taken") else {}
    who, client, gtin = ("H", market.b, IMPORT) if headers else ("M", market.a, PRODUCT)
    case, now_ms = "bin" if headers else "case", int(market.harness.clock.now_s * 1_000) - 60_000
    lines = ("commissioning #ab fast", f"packing {case} #ab")
    sent = [event(f"{who} {it}", gtin, now_ms + at) for at, it in enumerate(lines)]
    if origin == "compounded":
        await client.captured(event("M commissioning #c", gtin, now_ms - 9))
        del sent[0]["action"]
        sent[0] |= {"type": "TransformationEvent", "outputEPCList": sent[0].pop("epcList")}
        sent[0]["inputEPCList"] = [names.link(names.pack(gtin, "c"))]
    elif origin == "taken in again":
        await client.capture(event("H commissioning #ab", gtin, now_ms - 9), **headers)
        await client.captured(event("H shipping #ab >customer", gtin, now_ms - 8))
    for each in [sent] if is_one_file else [[it] for it in sent]:
        assert (await client.capture(*each, **headers))["errors"] == []
    await client.captured(event(f"{who} unpacking {case} #a", gtin, now_ms + 20_000))
    await client.captured(event(f"{who} inspecting {case} damaged", gtin, now_ms + 10_000))
    assert await stock(client) == (0, 2, 0)


async def test_a_line_can_date_its_reject_before_the_commissioning(market: Market) -> None:
    assert [it async for it in play(market, SKEWED)] == []
    reject = event("M inspecting #a damaged", PRODUCT, market.entry(2).event_time_ms - 1_000)
    await market.a.captured(reject)
    assert await stock(market.b) == (2, 1, 0)


@pytest.mark.parametrize(
    ("shipping", "published"),
    [
        ("#ab >M", []),
        ("#ab >W", ["rejected.held"]),
        ("#ab >customer", ["rejected.held"]),
        ("4 >customer", ["rejected.quantity"]),
    ],
)
async def test_an_unmarked_return_to_the_manufacturer_accuses_no_one(
    market: Market, shipping: str, published: list[str]
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    await market.recall(names.lot(PRODUCT, "L1"))
    await market.pass_time(900)
    now_ms = int(market.harness.clock.now_s * 1_000)
    job = await market.b.capture(event(f"H shipping {shipping} in_transit", PRODUCT, now_ms))
    code = "supply.recalled" if "#" in shipping else "supply.not_enough"
    assert [it["code"] for it in job["errors"]] == [code]
    assert await attempts(market) == published


BACK, AGAIN = "H receiving #a returned", "H decommissioning #a"
LATE_STORIES = {
    f"H inspecting #a conformant, H decommissioning #a damaged, {BACK}": (3, 1, 0),
    f"H decommissioning #a damaged, {BACK}, H decommissioning #a unknown, {BACK}": (3, 1, 0),
    f"H dispensing #a partially_dispensed @4711, H decommissioning #a damaged, {BACK}": (3, 1, 0),
    f"H shipping #a damaged >customer, {BACK} <customer": (3, 1, 0),
    f"H shipping #a damaged >customer, {BACK} <customer, H inspecting #a conformant": (4, 0, 0),
    "H dispensing #ab, H urn:example:cabinet #a @4711, H administering #a @4711": (2, 0, 0),
    "H dispensing 2, H urn:example:cabinet 1 @4711, H administering 1 @4711": (2, 0, 0),
    f"H dispensing #a, {AGAIN} inactive, H administering #a @4711": (3, 0, 0),
    f"H administering #a @4711, {AGAIN} unknown": (3, 0, 0),
}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order"),
    [(it, order) for it in LATE_STORIES for order in permutations(range(it.count(",") + 1))],
    ids=str,
)
async def test_a_pack_leaves_the_stock_once_in_any_order(
    market: Market, story: str, order: tuple[int, ...]
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    await play_in_order(market, story, order)
    assert (await stock(market.b), await attempts(market)) == (LATE_STORIES[story], [])


DOSE = "H administering #a @4711"
DISCARD = "H destroying #a"
# The usable packs that remain if the write-off of an empty pack is reported too.
EMPTY_PACKS = {
    f"{DOSE}, {DISCARD}b": 1,
    f"{DOSE}, {AGAIN} unknown, {DISCARD}": 2,
    f"{DOSE}, {AGAIN} disposed": 2,
    f"{DOSE}, {AGAIN} damaged": 2,
    f"H dispensing 1, {DOSE}, {DISCARD}": 2,
    f"H dispensing case, {DOSE}, {DISCARD}": 1,
    f"H dispensing case, {DOSE}, {AGAIN} unknown": 1,
}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order"),
    [(it, order) for it in EMPTY_PACKS for order in permutations(range(it.count(",") + 1))],
    ids=str,
)
async def test_an_empty_packs_write_off_changes_nothing_in_any_order(
    market: Market, story: str, order: tuple[int, ...]
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, order)
    found = await read(market.b, "/v1/supply/alerts")
    assert ({it["kind"] for it in found["alerts"]}, found["attempts"]) == ({"stock.low"}, [])
    assert await stock(market.b) == (EMPTY_PACKS[story], 0, 0)
    assert market.item(names.pack(PRODUCT, "a")).status == "administered"


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
@pytest.mark.parametrize("first", ["H dispensing #a", "H storing #a"])
@pytest.mark.parametrize("withdrawn", ["1", "2", "12", "21"])
async def test_a_dose_or_its_empty_packs_write_off_can_be_withdrawn(
    market: Market, order: tuple[int, ...], first: str, withdrawn: str
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    story = ", ".join([first, DOSE, DISCARD, *(f"H undo {it}" for it in withdrawn)])
    await play_in_order(market, story, (*order, *range(3, 3 + len(withdrawn))))
    before = "dispensed" if "dispensing" in first else "active"
    status = {"1": "destroyed", "2": "administered"}.get(withdrawn, before)
    assert market.item(names.pack(PRODUCT, "a")).status == status
    assert await stock(market.b) == (3 + (status == "active"), 0, 0)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "published"),
    [
        ("H dispensing #a @p", 0),
        ("H dispensing #ab @p", 0),
        ("H dispensing #a @p, H dispensing #a @q", 1),
        ("H administering #b @p, H dispensing #ab @q", 1),
        ("H dispensing #az @p", 1),
        ("H dispensing #ae @p", 1),
    ],
)
async def test_a_pack_that_turns_up_hides_no_clone(
    market: Market, story: str, published: int
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    await play_in_order(market, f"{AGAIN} inactive, {story}", tuple(range(story.count(",") + 2)))
    assert bool(await attempts(market)) == published


DISCARDED = "H destroying case"
# Each row says whether one of its uses is improper.
DISPOSALS = {
    f"H administering case @p, {DISCARDED}": False,
    f"H administering case @p, {DISCARDED} damaged": False,
    f"H administering case #c @p, {DISCARDED}": False,
    f"H dispensing case, H administering case @p, {DISCARDED}": False,
    f"H dispensing case @p, H administering case @p, {DISCARDED}": False,
    f"H dispensing case, {DOSE}, {DISCARDED}": False,
    f"H dispensing case, {DOSE}, H destroying pallet": False,
    f"{AGAIN} damaged, H inspecting #a conformant, H dispensing #a @p": False,
    f"H administering case @p, H administering case @q, {DISCARDED}": True,
    f"H dispensing case @p, H dispensing case @q, {DISCARDED}": True,
    f"H administering case @p, H dispensing case @q, {DISCARDED}": True,
    f"H dispensing case @p, H dispensing #a @q, {DISCARDED}": True,
    f"H administering case #z @p, {DISCARDED}": True,
    f"{AGAIN} damaged, H decommissioning #b inactive, H administering #ab @p": True,
}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order"),
    [(it, order) for it in DISPOSALS for order in permutations(range(it.count(",") + 1))],
    ids=str,
)
async def test_a_write_off_decides_no_accusation_by_arriving_first(
    market: Market, story: str, order: tuple[int, ...]
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, order)
    alerts = (await read(market.b, "/v1/supply/alerts"))["alerts"]
    if DISPOSALS[story]:  # A use that was accepted before its problem was known raises an alert.
        doubts = {"shipment.unbacked"} | ({"shipment.corrected"} if "damaged" in story else set())
        assert doubts & {it["kind"] for it in alerts} or await attempts(market)
    else:
        assert await attempts(market) == []


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("was", ["recalled", "destroyed"])
async def test_a_destruction_excuses_no_dose_of_unusable_goods(market: Market, was: str) -> None:
    assert [it async for it in play(market, PALLET)] == []
    if was == "recalled":
        await market.recall(names.lot(PRODUCT, "L1"))
        await play_in_order(market, f"H administering case @p, {DISCARDED}", (1, 0))
    else:
        await play_in_order(market, f"{DISCARDED}, H administering case @p", (0, 1))
    assert await attempts(market) == ["rejected.not_free"]


PART = "H administering #a partially_dispensed @4711"


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("late", "repeated", "last"),
    [(PART, PART, DISCARD), ("H dispensing #a", "H cycle_counting #a", DOSE)],
)
async def test_a_long_history_does_not_get_a_late_event_published(
    market: Market, late: str, repeated: str, last: str
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    story = ", ".join([late, *[repeated] * 70, last])
    await play_in_order(market, story, (*range(1, 72), 0), 60_000)
    assert (await stock(market.b), await attempts(market)) == ((3, 0, 0), [])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("late", "repeated", "count", "is_uncertain"),
    [
        ("H dispensing 200", "H administering 1 @p", 120, False),
        ("H dispensing 200", "H administering 1 @p", 140, True),
        ("H administering 50 @p", "H dispensing 1", 140, True),
        ("H dispensing 200", "H dispensing 1 @p", 140, False),
    ],
)
async def test_asks_for_a_count_if_a_dispensing_and_its_doses_are_too_far_apart(
    market: Market, late: str, repeated: str, count: int, is_uncertain: bool
) -> None:
    start = "M commissioning 500, M shipping 500 >H, H receiving 500"
    story = ", ".join([start, late, *[repeated] * count])
    await market.register(PRODUCT)
    await play_in_order(market, story, (0, 1, 2, *range(4, 4 + count), 3), 40_000)
    alerts = (await read(market.b, "/v1/supply/alerts"))["alerts"]
    assert ("stock.uncertain" in [it["kind"] for it in alerts]) == is_uncertain


# The packs that each story uses in the three days since their delivery.
DAILY_USE = {
    f"H dispensing case, {DOSE}": 2,
    f"H dispensing case, {DOSE}, H destroying #b": 1,
    f"H dispensing case, {BACK}": 1,
    f"H dispensing case, {AGAIN} unknown, {DOSE}": 2,
    f"H dispensing #b, {AGAIN} inactive, {DOSE}": 2,
    "H dispensing case, H administering #a partially_dispensed @4711": 2,
}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order"),
    [(it, order) for it in DAILY_USE for order in permutations(range(it.count(",") + 1))],
    ids=str,
)
async def test_daily_use_counts_each_pack_once_in_any_order(
    market: Market, story: str, order: tuple[int, ...]
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, order)
    (row,) = (await read(market.b, "/v1/stock"))["rows"]
    assert row["use_per_day"] == pytest.approx(DAILY_USE[story] / 3, abs=1e-6)


async def test_a_withdrawn_dose_leaves_its_pack_in_the_daily_use_of_its_case(
    market: Market,
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    now_ms, patient = int(market.harness.clock.now_s * 1_000), {"Medlock-Patient": "4711"}
    dose, uses = event("H administering #a", PRODUCT, now_ms), []
    for each in (dose, event("H dispensing case", PRODUCT, now_ms - 1_000), dose | WRONG):
        assert (await market.b.capture(each, **patient))["errors"] == []
        uses += [it["use_per_day"] for it in (await read(market.b, "/v1/stock"))["rows"]]
    assert [it / uses[0] for it in uses] == [1, 2, 2]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    "story",
    [
        f"{AGAIN} damaged, {DOSE}",
        f"{AGAIN} stolen, {DOSE}",
        f"{AGAIN} unknown, H inspecting #a damaged, {DOSE}",
        f"{AGAIN} inactive, {DOSE}, H administering #a @4712",
        f"{DOSE}, {DISCARD}, H administering #a @4712",
        f"{DISCARD}, {DOSE}",
        f"H unpacking case, H decommissioning case, {DOSE.replace('#a', 'case')}",
    ],
)
async def test_a_write_off_excuses_no_unusable_or_second_dose(market: Market, story: str) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, tuple(range(story.count(",") + 1)))
    assert await attempts(market) == ["rejected.not_free"]


EXPORTED = "H shipping pallet damaged >customer, H receiving {} returned <customer"
CONTAINER_STORIES = {
    "H decommissioning case damaged, H unpacking case #a": (1, 2, 0),
    "H decommissioning case stolen, H unpacking case": (1, 2, 0),
    "H decommissioning pallet damaged, H unpacking case, H inspecting #a conformant": (1, 2, 0),
    "H unpacking case, H decommissioning case damaged": (3, 0, 0),
    "H unpacking case #a, H shipping case damaged >customer": (2, 0, 0),
    "H decommissioning case unknown, H unpacking case #a": (1, 2, 0),
    "H decommissioning case damaged, H shipping case returned >W, W receiving case": (1, 0, 0),
    ("H decommissioning pallet damaged, H unpacking case #a, H inspecting pallet conformant"): (
        1,
        2,
        0,
    ),
    "H dispensing pallet, H administering #b @4711": (0, 0, 0),
    "H dispensing pallet, H destroying #b, H receiving pallet returned": (2, 0, 0),
    f"{EXPORTED.format('case')}, H unpacking case #a": (0, 2, 0),
    f"{EXPORTED.format('pallet')}, H unpacking case": (0, 3, 0),
}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order"),
    [(it, order) for it in CONTAINER_STORIES for order in permutations(range(it.count(",") + 1))],
    ids=str,
)
async def test_packs_follow_their_containers_in_any_order(
    market: Market, story: str, order: tuple[int, ...]
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, order)
    assert (await stock(market.b), await attempts(market)) == (CONTAINER_STORIES[story], [])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order", "usable"),
    [
        ("H dispensing case, H decommissioning #a, H undo 1", (1, 0, 2), 1),
        ("H dispensing pallet, H administering #b @4711, H undo 0", (1, 0, 2), 2),
        (
            f"H unpacking case, H decommissioning case damaged, H dispensing #a, {BACK}",
            *((2, 1, 0, 3), 3),
        ),
        (
            "H dispensing case, H decommissioning #a, H undo 0, H undo 1, H shipping #a >W",
            *((1, 0, 2, 3, 4), 2),
        ),
        (
            (
                "H decommissioning case damaged, H dispensing case, H undo 1, "
                "H inspecting case conformant"
            ),
            *((1, 0, 2, 3), 3),
        ),
        (
            f"H decommissioning #a damaged, {AGAIN}, H destroying #a, H undo 2, H undo 1",
            *((0, 1, 2, 3, 4), 2),
        ),
        (
            f"H decommissioning #a stolen, H destroying #a, {AGAIN}, H undo 1, H undo 2",
            *((0, 1, 2, 3, 4), 2),
        ),
        (
            f"H dispensing case, H decommissioning #a, H undo 0, {BACK}, H shipping #a >W",
            *((1, 0, 2, 3, 4), 2),
        ),
        (f"H dispensing #a, {BACK}, H administering #a @1, H undo 2, H undo 1", (0, 2, 1, 3, 4), 2),
        (
            f"H dispensing #a, H decommissioning #a, {BACK}, H undo 2, H undo 1, H undo 0",
            *((0, 2, 1, 3, 4, 5), 3),
        ),
    ],
)
async def test_corrections_follow_late_events(
    market: Market, story: str, order: tuple[int, ...], usable: int
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, order)
    assert (await stock(market.b), await attempts(market)) == ((usable, 0, 0), [])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("pick", ["unpacking case #b", "destroying #b", "unpacking pallet case"])
@pytest.mark.parametrize("back", [BACK, "H receiving pallet returned, H unpacking case #a"])
async def test_a_withdrawn_pick_does_not_make_a_wards_pack_new(
    market: Market, pick: str, back: str
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    story = f"H {pick}, H dispensing pallet, {back}, H undo 0"
    last = story.count(",")
    await play_in_order(market, story, (*range(1, last), 0, last))
    assert market.item(names.pack(PRODUCT, "a")).uses


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order", "wrong"),
    [
        (f"H shipping pallet >W, H void_shipping pallet >W, {AGAIN}", (0, 2, 1), 1),
        ("H destroying #b, H destroying pallet, H destroying #a", (1, 2, 0), 2),
    ],
)
async def test_a_write_off_that_a_late_event_let_take_effect_stands(
    market: Market, story: str, order: tuple[int, ...], wrong: int
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await market.pass_time(7_200)
    start_ms = int(market.harness.clock.now_s * 1_000) - 7_000_000
    sent = [event(it, PRODUCT, start_ms + at) for at, it in enumerate(story.split(", "))]
    for at in order:
        await market.b.captured(sent[at])
    errors = (await market.b.capture(sent[wrong] | WRONG))["errors"]
    assert [it["code"] for it in errors] == ["supply.not_undoable"]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_senders_write_off_refuses_the_receivers_earlier_dose(market: Market) -> None:
    assert [it async for it in play(market, f"{PACKS}, M decommissioning #a unknown")] == []
    dose = event("H administering #a", PRODUCT, int(market.harness.clock.now_s * 1_000) - 300_000)
    errors = (await market.b.capture(dose, **{"Medlock-Patient": "4711"}))["errors"]
    assert [it["code"] for it in errors] == ["supply.quarantined"]


SHIPPED, RESOLD = "H shipping pallet >W", "W shipping #a >customer"
SCANNED = "W receiving pallet, W receiving #a"


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("start", "story", "order", "kept"),
    [
        (PALLET, f"{SHIPPED}, H receiving pallet returned, {RESOLD}", "021", "b"),
        (PALLET, f"{SHIPPED}, H void_shipping #a >W, {RESOLD}", "021", "b"),
        (PALLET, f"H unpacking case #b, {SHIPPED}, H packing case #a, {SCANNED}", "12340", "a"),
        (PALLET, f"H decommissioning case damaged, {SHIPPED}, {SCANNED}, H undo 0", "12304", "a"),
        (NESTED, f"H void_shipping case >W, H dispensing #c, {SHIPPED}, {SCANNED}", "23410", "a"),
    ],
)
async def test_backdating_takes_back_nothing_that_was_opened_or_scanned(
    market: Market, start: str, story: str, order: str, kept: str
) -> None:
    assert [it async for it in play(market, start)] == []
    await play_in_order(market, story, tuple(map(int, order)))
    found = custody_of(decoded(market.harness.solo.store.state), names.pack(PRODUCT, kept))
    assert found is not None
    assert found.custodian == THIRD


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "usable", "held"),
    [
        (f"{AGAIN}, H shipping case >W, H void_shipping #b >W, H undo 2", 1, 0),
        (f"H decommissioning case damaged, {SHIPPED}, W receiving pallet, H undo 0", 0, 2),
    ],
)
async def test_a_reversal_leaves_a_pack_where_its_case_was(
    market: Market, story: str, usable: int, held: int
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, (0, 1, 2, 3))
    assert await stock(market.b) == (usable, held, 0)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("ending", ["destroying", "dispensing"])
async def test_a_false_return_hides_no_sale_of_a_used_up_pack(market: Market, ending: str) -> None:
    assert [it async for it in play(market, PALLET)] == []
    story = f"H {ending} case, {BACK} <customer, H shipping #a >customer"
    await play_in_order(market, story, (1, 2, 0))
    alerts = (await read(market.a, "/v1/supply/alerts"))["alerts"]
    assert "shipment.unbacked" in [it["kind"] for it in alerts]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_backdated_pick_of_a_received_pack_takes_back_no_case(market: Market) -> None:
    assert [it async for it in play(market, PALLET)] == []
    story = "H shipping #b >W, H shipping pallet >W, W receiving #b, W receiving pallet"
    await play_in_order(market, story, (1, 2, 0, 3))
    assert await stock(market.third) == (3, 0, 0)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_pack_that_is_shipped_after_its_write_off_stays_on_hold(market: Market) -> None:
    assert [it async for it in play(market, PALLET)] == []
    story = (
        f"H dispensing #b, H shipping pallet >W, {AGAIN}, H shipping #a >W, W receiving #a, "
        "H decommissioning case stolen"
    )
    await play_in_order(market, story, (1, 2, 5, 3, 0, 4))
    assert market.item(names.pack(PRODUCT, "a")).holds


REFILLED = (
    "H unpacking pallet, H unpacking case, H packing case #c, H decommissioning case damaged, "
    "H unpacking case #c"
)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "order", "expected"),
    [
        (REFILLED, (0, 1, 3, 4, 2), (2, 1, 0)),
        (REFILLED, (0, 1, 4, 3, 2), (2, 1, 0)),
        (
            "H dispensing #a, H decommissioning pallet damaged, H unpacking case #b",
            *((2, 0, 1), (1, 1, 0)),
        ),
        (
            "H unpacking case, H shipping pallet >W, H decommissioning #a damaged, " + BACK,
            *((1, 2, 0, 3), (1, 1, 0)),
        ),
    ],
)
async def test_a_write_off_holds_the_packs_that_it_concerned(
    market: Market, story: str, order: tuple[int, ...], expected: tuple[int, int, int]
) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await play_in_order(market, story, order)
    assert (await stock(market.b), await attempts(market)) == (expected, [])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_late_write_off_that_lists_contents_takes_none_back(market: Market) -> None:
    assert [it async for it in play(market, PALLET)] == []
    story = "H decommissioning case #ab unknown, H shipping case >W, W receiving case"
    await play_in_order(market, story, (1, 2, 0))
    assert await stock(market.third) == (0, 2, 0)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_late_write_off_of_a_case_holds_its_packs_at_once(market: Market) -> None:
    assert [it async for it in play(market, PALLET)] == []
    await market.pass_time(7_200)
    now_ms = int(market.harness.clock.now_s * 1_000)
    await market.b.captured(event("H unpacking case #ab", PRODUCT, now_ms - 900_000))
    await market.b.captured(event("H decommissioning case damaged", PRODUCT, now_ms - 1_800_000))
    assert await stock(market.b) == (1, 2, 0)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("is_final", [False, True])
@pytest.mark.parametrize(
    ("goods", "code"), [("1000", "supply.not_enough"), ("#z", "supply.unknown_item")]
)
async def test_a_mistake_in_a_suppliers_file_is_published_only_if_final(
    market: Market, goods: str, code: str, is_final: bool
) -> None:
    lines = ["H commissioning 10", f"H shipping {goods} <supplier >H"]
    now_ms = int(market.harness.clock.now_s * 1_000)
    file = [event(it, IMPORT, now_ms - 9 + at) for at, it in enumerate(lines)]
    headers = {"Medlock-Intake": "true", "Medlock-Final": str(is_final).lower()}
    assert [it["code"] for it in (await market.b.capture(*file, **headers))["errors"]] == [code]
    assert len(await attempts(market)) == is_final


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("first", ["H dispensing #a @wrong", "H decommissioning #a unknown"])
async def test_a_late_event_does_not_block_a_correction_after_the_return(
    market: Market, first: str
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    story = f"{first}, {BACK}, H destroying #a, H undo 2, H dispensing #a @right"
    await play_in_order(market, story, (1, 2, 0, 3, 4))
    assert (await stock(market.b), await attempts(market)) == ((3, 0, 0), [])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("departure", "gap_ms"),
    [
        ("M shipping #e returned >H", 3_000_000),
        ("M shipping #e >H", 9_000),
        ("H dispensing #a", 9_000),
    ],
)
async def test_a_slow_clock_does_not_cancel_the_write_off_of_returned_goods(
    market: Market, departure: str, gap_ms: int
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    pack = departure.split()[2]
    story = f"{departure}, H decommissioning {pack} inactive, H receiving {pack} returned"
    await play_in_order(market, story, (0, 2, 1), gap_ms)
    verdict = await read(market.b, "/v1/supply/verdict", code=names.pack(PRODUCT, pack[1]))
    assert not verdict["dispensable"]


async def alerted(client: EpcisClient, kind: str) -> list[list[str]]:
    found = (await read(client, "/v1/supply/alerts"))["alerts"]
    return [it["details"] for it in found if it["kind"] == kind]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("order", [(0, 2, 1), (2, 0, 1), (2, 1, 0)], ids=str)
async def test_a_late_report_from_a_ward_alerts_about_the_dose(
    market: Market, order: tuple[int, ...]
) -> None:
    assert [it async for it in play(market, STOCKED)] == []
    story = "H dispensing #a, H inspecting #a damaged, H administering #a @4711"
    await play_in_order(market, story, order)
    assert await alerted(market.b, "shipment.corrected") == [[B]]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("made", [70, 500])
@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
async def test_a_warm_truck_reaches_its_receiver_in_any_order(
    market: Market, order: tuple[int, ...], made: int
) -> None:
    before = f"M commissioning {made}, M shipping 20 >W, W receiving 20"
    assert [it async for it in play(market, before)] == []
    await market.pass_time(7_200)
    start_ms = int(market.harness.clock.now_s * 1_000) - 3_600_000
    trip = ["M shipping 50 >H", "M transporting 50 alarm", "H receiving 50"]
    for at in order:
        client = market.b if trip[at][0] == "H" else market.a
        job = await client.capture(event(trip[at], PRODUCT, start_ms + at * 900_000))
        assert job["success"] or (at == 2 and job["running"]), job
        await market.retried()
    await market.pass_grace_period()
    assert sum(await stock(market.b)) == 50
    assert await alerted(market.b, "shipment.corrected") == [[A]]
    assert await alerted(market.third, "shipment.corrected") == []
    assert await attempts(market) == []


@pytest.mark.parametrize(
    ("story", "is_unbacked"),
    [
        ("H dispensing 4, H shipping #ab >W", True),
        ("H shipping #ab >W, W receiving #ab, H dispensing 3", True),
        ("H dispensing 3, H shipping #ab >customer", True),
        ("H dispensing 2, H shipping #ab >W", False),
        ("H shipping #cd >W, H dispensing 2, H decommissioning #ab", False),
        ("H shipping #cd >W, H dispensing 3, H decommissioning #ab", True),
        ("H dispensing 4, H receiving 2 returned, H shipping #ab >W", False),
        ("H dispensing 4, H shipping #ab >W, H receiving 2 returned", False),
        ("H dispensing 4, H shipping #ab >W, H undo 3", False),
        ("H shipping #ab >W, M shipping #e >H, H dispensing 3", False),
    ],
)
async def test_packs_that_were_given_by_lot_cannot_be_shipped_unnoticed(
    market: Market, story: str, is_unbacked: bool
) -> None:
    assert [it async for it in play(market, f"{PACKS}, H receiving #abcd, {story}")] == []
    for client, is_party in ((market.a, True), (market.b, True), (market.third, ">W" in story)):
        expected = [[B]] if is_unbacked and is_party else []
        assert await alerted(client, "shipment.unbacked") == expected


@pytest.mark.parametrize(
    ("story", "is_unbacked"),
    [
        ("H dispensing 30", True),
        ("H administering 4, H administering 1", True),
        ("H dispensing 30, H undo 3", False),
        ("H dispensing 4, H administering 4", False),
        ("H dispensing 5, M shipping #e >H", False),
    ],
)
async def test_a_member_learns_that_it_has_given_more_packs_by_lot_than_it_had(
    market: Market, story: str, is_unbacked: bool
) -> None:
    assert [it async for it in play(market, f"{STOCKED}, {story}")] == []
    assert await alerted(market.b, "shipment.unbacked") == [[B]] * is_unbacked
    assert await alerted(market.a, "shipment.unbacked") == []


@pytest.mark.parametrize("made", [50, 500])
async def test_a_warm_container_ship_reaches_its_receiver(market: Market, made: int) -> None:
    assert [it async for it in play(market, f"M commissioning {made}, M shipping 50 >H")] == []
    await market.pass_time(20 * 86_400)
    now_ms = int(market.harness.clock.now_s * 1_000)
    await market.b.captured(event("H receiving 50", PRODUCT, now_ms - 900_000))
    await market.a.captured(event("M transporting 50 alarm", PRODUCT, now_ms - 1_800_000))
    assert await alerted(market.b, "shipment.corrected") == [[A]]


@pytest.mark.parametrize(("suffix", "published"), [("/10/L1", 0), ("", 0), ("/10/L2", 1)])
async def test_a_dose_under_its_unit_barcode_is_not_published(
    market: Market, suffix: str, published: int
) -> None:
    assert [it async for it in play(market, f"{STOCKED}, H dispensing #a")] == []
    unit = packaging_levels(f"01/{PRODUCT}")[1]
    dose = event("H administering 1", PRODUCT, int(market.harness.clock.now_s * 1_000))
    dose["quantityList"][0]["epcClass"] = names.link(unit + suffix)
    job = await market.b.capture(dose, **{"Medlock-Patient": "Ann"})
    assert [it["code"] for it in job["errors"]] == ["supply.unknown_item"]
    assert len(await attempts(market)) == published
    rows = await market.patients(await market.recall(names.lot(PRODUCT, "L1")), ["Ann"])
    assert published or "Ann" in [it["patient"] for it in rows]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("order", [(0, 1, 2), (0, 2, 1)], ids=str)
@pytest.mark.parametrize("goods", ["7", "bin"])
@pytest.mark.parametrize("found", [43, 50])
async def test_a_count_before_a_voiding_leaves_no_silent_error(
    market: Market, found: int, goods: str, order: tuple[int, ...]
) -> None:
    """Voided goods may never have left, or may have come back after the count."""
    assert [it async for it in play(market, f"{SENT}, H receiving 50, H packing bin 7")] == []
    count = "H stock_taking {} completeness_verified"
    story = f"H shipping {goods} >W, {count.format(found)}, H void_shipping {goods} >W"
    await play_in_order(market, story, order)
    is_wrong = await stock(market.b) != (50, 0, 0)
    assert len(await alerted(market.b, "stock.uncertain")) == is_wrong
    assert [it async for it in play(market, count.format(50))] == []
    assert (await stock(market.b), await alerted(market.b, "stock.uncertain")) == ((50, 0, 0), [])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize(
    ("story", "expected"),
    [
        ("H shipping bin >W, H shipping 48 >M, W void_shipping bin <H >W", (0, 2, 0)),
        (
            "M shipping 5 >H, H stock_taking 49 completeness_verified, H receiving 5, H undo 2",
            (49, 0, 5),
        ),
    ],
)
async def test_only_a_voiding_after_a_count_asks_for_another(
    market: Market, story: str, expected: tuple[int, int, int]
) -> None:
    assert [it async for it in play(market, f"{SENT}, H receiving 50, H packing bin 7")] == []
    await play_in_order(market, story, tuple(range(story.count(",") + 1)))
    assert (await stock(market.b), await alerted(market.b, "stock.uncertain")) == (expected, [])
