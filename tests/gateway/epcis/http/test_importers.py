"""An importer's recall holds the goods that may have come from it, and no others."""

import pytest

from chain.ownership import owned
from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import LotAmend, PartyRegister
from ledger.schema.quality import RECALL, RecallOpen
from ledger.state import decoded
from testnet.goods import names
from tests.gateway.epcis.http.market import Market, read, stock
from tests.gateway.epcis.http.stories import IMPORT, SITE, WRONG, event, play, play_in_order

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

LOT, BAG = names.lot(IMPORT, "L1"), "urn:example:bag"
SUPPLIED = "W buys 30, W shipping 20 >H, H receiving 20"
ANNOUNCED = "H buys 19, W buys 3, W shipping 1 >H"
ONE_MORE = "W shipping 1 >H, H receiving 1 <W"
COUNT = "H stock_taking 20 completeness_verified"


async def recall(market: Market, *lots: str) -> bytes:
    sender = market.third.hospital.staff["administrator"]
    scope = tuple(names.lot(IMPORT, it) for it in lots or ["L1"])
    action = RecallOpen(owned(bytes(16), sender.principal), scope, True, "I", None)
    await market.harness.submit(sender, action)
    return action.recall


async def mix(market: Market, *lots: str, after_recall: bool = False, bag: str = BAG) -> None:
    """Has the hospital make a bag. With `after_recall`, that event arrives after a later recall."""
    await market.pass_time(900)
    mixing = event("H commissioning", IMPORT, int(market.harness.clock.now_s * 1_000) - 60_000)
    mixing = {name: it for name, it in mixing.items() if name not in {"action", "epcList", "ilmd"}}
    inputs = [{"epcClass": names.link(names.lot(IMPORT, it)), "quantity": 1} for it in lots]
    mixing |= {"type": "TransformationEvent", "inputQuantityList": inputs, "outputEPCList": [bag]}
    if after_recall:
        await recall(market)
    await market.b.captured(mixing)


async def give_bag(market: Market) -> list[str]:
    await market.pass_time(900)
    dose = event("H administering", IMPORT, int(market.harness.clock.now_s * 1_000))
    job = await market.b.capture(dose | {"epcList": [BAG]}, **{"Medlock-Patient": "Ann"})
    return [it["code"] for it in job["errors"]]


@pytest.mark.parametrize("is_recall_first", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "is_held"),
    [
        (SUPPLIED, "H buys 1", True),
        (SUPPLIED, "M buys 1", True),
        (
            "W buys 30, M buys 1, W shipping 20 >M, M receiving 20, M shipping 9 >H",
            "H receiving 9",
            True,
        ),
        (
            "M buys 1, W buys 30, W shipping 30 >M, M packing tote 20, M shipping tote >H",
            "H receiving tote",
            True,
        ),
        ("W buys 30, W shipping 20 >H, H dispensing 2", "M buys 1", True),
        ("W buys 30, W shipping 20 >H, M buys 1", "M buys 1", True),
        (
            f"W buys 30, W shipping 20 >H, {COUNT}",
            "M buys 1, M shipping 1 >H, H receiving 1 <M",
            True,
        ),
        (f"W buys 30, M buys 1, W shipping 20 >H, {COUNT}", "M buys 1", True),
        ("W buys 30", "H buys 20", False),
        ("W buys 1, W shipping 1 >H", "H buys 20", False),
        ("H buys 30, H shipping 5 >W, W receiving 5, W undo 2, W buys 1", "H buys 1", False),
        ("W buys 30, M buys 30, M shipping 20 >H", "H receiving 20", False),
        ("H buys 20, W buys 1, W shipping 1 >H", "M buys 1", False),
        ("H buys 30, H shipping 5 >W, W receiving 5, W buys 1", "H buys 1", False),
        (f"{ANNOUNCED}, H receiving 1, H undo 3", "M buys 1", False),
        (f"{ANNOUNCED}, W shipping 2 >H, H receiving 1, H receiving 2, H undo 5", "M buys 1", True),
        (f"{ANNOUNCED}, {COUNT}", "M buys 1", True),
        (f"{ANNOUNCED}, W undo 2, {COUNT}", "M buys 1", False),
        (f"{ANNOUNCED}, {COUNT}, H void_shipping 1 <W >H", "M buys 1", False),
    ],
)
async def test_a_recall_follows_its_importers_quantity(
    market: Market, before: str, after: str, is_held: bool, is_recall_first: bool
) -> None:
    for at, story in enumerate((before, after)):
        assert [it async for it in play(market, story, IMPORT)] == []
        if at != is_recall_first:
            await recall(market)
    verdict = await read(market.b, "/v1/supply/verdict", code=names.link(LOT))
    assert [it["code"] for it in verdict["findings"]] == ["recalled"] * is_held
    usable, *_ = await stock(market.b)
    assert bool(usable) != is_held
    for line in ("H shipping 1 >customer", "H dispensing 1"):
        assert [it async for it in play(market, line, IMPORT)] == ["supply.recalled"] * is_held


async def test_the_stock_list_holds_the_packs_that_the_scanner_rejects(market: Market) -> None:
    story = "W buys #ab, M buys #c, W shipping #ab >H, H receiving #ab"
    assert [it async for it in play(market, story)] == []
    await recall(market)
    assert await stock(market.b) == (0, 2, 0)


async def test_a_shipping_that_preceded_the_recall_arrives_on_hold(market: Market) -> None:
    assert [it async for it in play(market, "W buys 30, M buys 1")] == []
    await market.pass_time(900)
    shipping = event("W shipping 20 >H", IMPORT, int(market.harness.clock.now_s * 1_000) - 60_000)
    await recall(market)
    await market.third.captured(shipping)
    assert [it async for it in play(market, "H receiving 20", IMPORT)] == []
    assert await stock(market.b) == (0, 20, 0)


async def test_a_late_dose_that_needs_a_delivery_makes_its_sender_a_supplier(
    market: Market,
) -> None:
    assert [it async for it in play(market, "W buys 30, H buys 10, W shipping 20 >H")] == []
    await market.pass_time(900)
    now_ms = int(market.harness.clock.now_s * 1_000)
    for line, age_ms in (("H dispensing 7", 1_000), ("H dispensing 8", 2_000)):
        dose = event(line, IMPORT, now_ms - age_ms)
        assert (await market.b.capture(dose, **{"Medlock-Patient": "Ann"}))["success"]
    await recall(market)
    assert (await stock(market.b))[0] == 0


async def test_an_imported_case_does_not_hide_another_importers_packs(market: Market) -> None:
    box = names.link("00/395298760000000010")
    assert [it async for it in play(market, "W buys #a, W shipping #a >H, H receiving #a")] == []
    now_ms = int(market.harness.clock.now_s * 1_000)
    steps = "commissioning #b, packing case #b, shipping <supplier >H, receiving, packing case #a"
    made, packing, shipping, receipt, refill = (
        event(f"H {it}", IMPORT, now_ms - 9 + at) for at, it in enumerate(steps.split(", "))
    )
    parent, listed = {"parentID": box}, {"epcList": [box]}
    file = made, packing | parent, shipping | listed
    assert (await market.b.capture(*file, **{"Medlock-Intake": "true"}))["success"]
    await market.b.captured(receipt | listed, refill | parent)
    await recall(market)
    verdict = await read(market.b, "/v1/supply/verdict", code=box)
    assert [it["code"] for it in verdict["findings"]] == ["recalled"]


@pytest.mark.parametrize("is_recall_first", [False, True])
@pytest.mark.parametrize(("supplier", "is_held"), [("W", True), ("M", False)])
async def test_a_bag_is_held_if_its_ingredient_may_be_the_importers(
    market: Market, supplier: str, is_held: bool, is_recall_first: bool
) -> None:
    story = f"W buys 30, M buys 30, {supplier} shipping 20 >H, H receiving 20"
    assert [it async for it in play(market, story)] == []
    await mix(market, "L1", after_recall=is_recall_first)
    if not is_recall_first:
        await recall(market)
    assert await give_bag(market) == ["supply.recalled"] * is_held


@pytest.mark.parametrize(
    "late", ["W shipping 20 >H, H receiving 20 <W", "W shipping 20 >M, M receiving 20 <W"]
)
async def test_a_bag_is_held_if_its_ingredients_delivery_is_late(market: Market, late: str) -> None:
    story = "W buys 30, M buys 30, M shipping 1 >H, H receiving 1"
    assert [it async for it in play(market, story)] == []
    await mix(market, "L1")
    await recall(market)
    at_ms = int(market.harness.clock.now_s * 1_000) - 600_000
    for at, line in enumerate(late.split(", ")):
        client = {"M": market.a, "H": market.b, "W": market.third}[line[0]]
        await client.captured(event(line, IMPORT, at_ms + at))
    assert await give_bag(market) == ["supply.recalled"]


async def test_a_new_customer_leaves_a_recall_complete(market: Market) -> None:
    story = "W buys 300, M buys 1, W shipping 200 >H, H receiving 200, W shipping 1 >M"
    assert [it async for it in play(market, story)] == []
    for at in range(130):
        await mix(market, "L1", bag=f"{BAG}:{at}")
    for _ in range(2):  # The second action finishes the search.
        name = await recall(market)
    assert [it async for it in play(market, "M receiving 1", IMPORT)] == []
    entry = RECALL.get(decoded(market.harness.solo.store.state), name)
    assert entry is not None
    assert entry.ahead is None


@pytest.mark.parametrize(
    ("story", "order", "usable"),
    [
        ("H unpacking bin 5, H shipping bin >W, W receiving bin", (1, 2, 0), 15),
        ("H shipping 5 >W, W void_shipping 5 <H >W, W receiving 5", (0, 2, 1), 25),
        ("H shipping 5 >W, W receiving 5, W void_shipping 5 <H >W", (0, 2, 1), 25),
    ],
)
async def test_a_correction_does_not_make_a_customer_a_supplier(
    market: Market, story: str, order: tuple[int, ...], usable: int
) -> None:
    assert [it async for it in play(market, "H buys 30, W buys 1, H packing bin 20")] == []
    await play_in_order(market, story, order, gtin=IMPORT)
    await recall(market)
    assert (await stock(market.b))[0] == usable


@pytest.mark.parametrize(
    ("story", "dose", "is_expired"),
    [
        (f"{SUPPLIED}, H dispensing 20, H buys 5", "1", False),
        (f"{SUPPLIED}, H dispensing 20, H buys #a", "#a", False),
        (f"W buys 30, M buys 1, W shipping 20 >H, {COUNT}, H receiving 20", "1", True),
        (f"W buys 1, M buys 20, M shipping 20 >H, {COUNT}, {ONE_MORE}", "1", False),
        (f"M buys 20, M shipping 20 >H, {COUNT}, {SUPPLIED} <W, H undo 5", "1", False),
    ],
)
async def test_a_corrected_date_binds_only_its_importers_goods(
    market: Market, story: str, dose: str, is_expired: bool
) -> None:
    assert [it async for it in play(market, story)] == []
    await market.harness.submit(market.third.hospital.staff["administrator"], LotAmend(LOT, 1, "?"))
    codes = [it async for it in play(market, f"H dispensing {dose}", IMPORT)]
    assert codes == ["supply.expired"] * is_expired


@pytest.mark.parametrize("supplied", ["L1", "L2"])
async def test_any_of_a_bags_recalled_ingredients_holds_it(market: Market, supplied: str) -> None:
    for lot in ("L1", "L2"):
        who = "W" if lot == supplied else "M"
        story = f"W buys 30, M buys 30, {who} shipping 20 >H, H receiving 20"
        assert [it async for it in play(market, story, IMPORT, lot)] == []
    await mix(market, "L1", "L2")
    await recall(market, "L1", "L2")
    assert await give_bag(market) == ["supply.recalled"]


async def test_a_late_packing_makes_a_customer_a_supplier(market: Market) -> None:
    story = "H buys 30, H shipping 5 >W, W receiving 5, W buys 30"
    assert [it async for it in play(market, story)] == []
    assert [it async for it in play(market, "W buys 1, W packing wrap 1", IMPORT, "L2")] == []
    story = "W packing wrap 20, W shipping wrap >H, H receiving wrap"
    await play_in_order(market, story, (1, 2, 0), gtin=IMPORT)
    await recall(market)
    assert await stock(market.b) == (1, 45, 0)


@pytest.mark.parametrize("line", ["W shipping 10 >site", "W receiving 30 <site"])
async def test_a_declaration_stays_private_once_the_partner_has_joined(
    market: Market, line: str
) -> None:
    for story in ("W buys 30", "W announces 30"):
        assert [it async for it in play(market, story, IMPORT)] == []
    await market.third.captured(
        sent := event(line, IMPORT, int(market.harness.clock.now_s * 1_000))
    )
    await market.pass_time(60)
    await market.harness.submit(market.harness.b.staff["service"], PartyRegister(SITE))
    await market.third.captured(sent | WRONG)
    await market.settled()
    assert (await market.a.get(f"/events/{sent['eventID']}")).status == 404
