"""An importer's recall holds the goods that may have come from it, and no others."""

import pytest

from chain.ownership import owned
from ledger.schema.goods import LotAmend, PartyRegister
from ledger.schema.quality import RecallOpen
from testnet.goods import names
from tests.gateway.epcis.http.market import Market, read, stock
from tests.gateway.epcis.http.stories import IMPORT, SITE, WRONG, event, play

LOT, BAG = names.lot(IMPORT, "L1"), "urn:example:bag"
SUPPLIED = "W buys 30, W shipping 20 >H, H receiving 20"


async def recall(market: Market, *lots: str) -> bytes:
    sender = market.third.hospital.staff["administrator"]
    scope = tuple(names.lot(IMPORT, it) for it in lots or ["L1"])
    action = RecallOpen(owned(bytes(16), sender.principal), scope, True, "I", None)
    await market.harness.submit(sender, action)
    return action.recall


async def mix(market: Market, *lots: str) -> None:
    """Has the hospital make a bag."""
    await market.pass_time(900)
    mixing = event("H commissioning", IMPORT, int(market.harness.clock.now_s * 1_000) - 60_000)
    mixing = {name: it for name, it in mixing.items() if name not in {"action", "epcList", "ilmd"}}
    inputs = [{"epcClass": names.link(names.lot(IMPORT, it)), "quantity": 1} for it in lots]
    mixing |= {"type": "TransformationEvent", "inputQuantityList": inputs, "outputEPCList": [BAG]}
    await market.b.captured(mixing)


async def give_bag(market: Market) -> list[str]:
    await market.pass_time(900)
    dose = event("H administering", IMPORT, int(market.harness.clock.now_s * 1_000))
    job = await market.b.capture(dose | {"epcList": [BAG]}, **{"Medlock-Patient": "Ann"})
    return [it["code"] for it in job["errors"]]


@pytest.mark.parametrize(
    ("story", "is_held"),
    [
        (f"{SUPPLIED}, H buys 1", True),
        (f"{SUPPLIED}, M buys 1", True),
        ("W buys 30, W shipping 20 >M, M receiving 20, M shipping 9 >H, H receiving 9", True),
        (
            "W buys 30, W shipping 30 >M, M packing tote 20, M shipping tote >H, H receiving tote",
            True,
        ),
        ("W buys 30, H buys 20", False),
        ("W buys 30, M buys 30, M shipping 20 >H, H receiving 20", False),
        ("H buys 30, H shipping 5 >W, W receiving 5, W buys 1", False),
    ],
)
async def test_a_recall_follows_its_importers_quantity(
    market: Market, story: str, is_held: bool
) -> None:
    assert [code async for code in play(market, story, IMPORT)] == []
    await recall(market)
    verdict = await read(market.b, "/v1/supply/verdict", code=names.link(LOT))
    assert [it["code"] for it in verdict["findings"]] == ["recalled"] * is_held
    usable, *_ = await stock(market.b)
    assert bool(usable) != is_held
    for line in ("H shipping 1 >customer", "H dispensing 1"):
        assert [code async for code in play(market, line, IMPORT)] == ["supply.recalled"] * is_held


async def test_the_stock_list_holds_the_packs_that_the_scanner_rejects(market: Market) -> None:
    story = "W buys #ab, M buys #c, W shipping #ab >H, H receiving #ab"
    assert [it async for it in play(market, story)] == []
    await recall(market)
    assert await stock(market.b) == (0, 2, 0)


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


@pytest.mark.parametrize(("supplier", "is_held"), [("W", True), ("M", False)])
async def test_a_bag_is_held_if_its_ingredient_may_be_the_importers(
    market: Market, supplier: str, is_held: bool
) -> None:
    story = f"W buys 30, M buys 30, {supplier} shipping 20 >H, H receiving 20"
    assert [it async for it in play(market, story)] == []
    await mix(market, "L1")
    await recall(market)
    assert await give_bag(market) == ["supply.recalled"] * is_held


@pytest.mark.parametrize(
    ("story", "is_expired"),
    [("W buys #a, W shipping #a >H", True), ("W buys #b, H buys #a", False)],
)
async def test_a_corrected_date_binds_only_its_importers_goods(
    market: Market, story: str, is_expired: bool
) -> None:
    assert [code async for code in play(market, story)] == []
    await market.harness.submit(market.third.hospital.staff["administrator"], LotAmend(LOT, 1, "?"))
    codes = [code async for code in play(market, "H dispensing #a", IMPORT)]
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
