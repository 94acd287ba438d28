"""An importer's recall holds the goods that may have come from it, and no others."""

import pytest

from chain.ownership import owned
from ledger.schema.quality import RecallOpen
from testnet.goods import names
from tests.gateway.epcis.http.market import Market, read, stock
from tests.gateway.epcis.http.stories import IMPORT, event, play

LOT = names.lot(IMPORT, "L1")
SUPPLIED = "W buys 30, W shipping 20 >H, H receiving 20"


async def recall(market: Market) -> None:
    sender = market.third.hospital.staff["administrator"]
    action = RecallOpen(owned(bytes(16), sender.principal), (LOT,), False, "I", None)
    await market.harness.submit(sender, action)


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
        ("W buys 30", "H buys 20", False),
        ("W buys 30, M buys 30, M shipping 20 >H", "H receiving 20", False),
        ("H buys 20, W buys 1, W shipping 1 >H", "M buys 1", False),
        ("H buys 30, H shipping 5 >W, W receiving 5, W buys 1", "H buys 1", False),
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
