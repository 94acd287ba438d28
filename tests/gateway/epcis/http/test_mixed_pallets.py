"""A wholesaler's pallets of many lots are packed, shipped and received like any others."""

import pytest

from testnet.goods import events, names
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, B, Market


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size", "trips"), [(9, 35, 1), (6, 50, 3)])
async def test_a_pallet_of_mixed_totes_reaches_the_stock(
    market: Market, count: int, size: int, trips: int
) -> None:
    await market.register(PRODUCT)
    pallet, *totes = map(names.sscc, range(count + 1))
    for number, tote in enumerate(totes):
        lots = [names.lot(PRODUCT, f"T{number}L{each}") for each in range(size)]
        amounts = [{"epcClass": names.link(each), "quantity": 2} for each in lots]
        made = events.making("manufacturer", lots[0], "2", "", "2031-06-30", AT_MS)
        del made["ilmd"]
        packed = events.packing("manufacturer", tote, [], AT_MS + 1)
        await market.a.captured(
            made | {"quantityList": amounts}, packed | {"childQuantityList": amounts}
        )
    await market.a.captured(events.packing("manufacturer", pallet, totes, AT_MS + 2))
    steps = ["shipping", "void_shipping", "shipping"][:trips]
    file = [
        events.shipping("manufacturer", [pallet], B, AT_MS + 3 + index) | {"bizStep": step}
        for index, step in enumerate(steps)
    ]
    await market.a.captured(*file)
    await market.a.captured(*file)
    await market.b.captured(events.receiving(B, [pallet], AT_MS + 9))
    (row,) = (await market.b.get(f"{market.b.hospital.runner.url}/v1/stock")).document["rows"]
    assert (row["usable"], row["on_the_way"]) == (2 * count * size, 0)
