"""Ordinary business is accepted and never called an attempt, and discrepancies raise alerts."""

from datetime import UTC, datetime
from typing import Any

from chain.types import DAY_MS
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market

PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(6)]
PALLET, *CASES = (names.sscc(number) for number in range(4))
LOT, BAGS = names.lot(PRODUCT, "L1"), names.lot(PRODUCT, "BAGS")
EXPIRY = "2031-06-30"


def counted(event: dict[str, Any], lot: str, count: int) -> dict[str, Any]:
    return event | {"quantityList": [{"epcClass": names.link(lot), "quantity": count}]}


async def read(market: Market, path: str, **query: str) -> Any:
    reply = await market.b.get(market.b.hospital.runner.url + path, params=query)
    assert reply.status == 200, reply.body
    return reply.document


async def post(client: EpcisClient, event: dict[str, Any], headers: dict[str, str]) -> None:
    reply = await client.post("/events", document(event), headers=headers)
    assert reply.status == 201, reply.body


async def alerts(market: Market, member: str) -> tuple[list[str], list[str]]:
    """Returns the kinds of the rejected attempts and of the shipment alerts that a member sees."""
    found = await read(market, "/v1/supply/alerts", organization=member)
    kinds = [each["kind"] for each in found["alerts"] if each["kind"].startswith("shipment.")]
    return [each["kind"] for each in found["attempts"]], kinds


async def test_a_pallet_reaches_patients_with_steps_left_out(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(
        events.shipping("manufacturer", [PALLET], THIRD, AT_MS + 2),
        events.commissioning("manufacturer", PACKS, "L1", EXPIRY, AT_MS),
        *(events.packing("manufacturer", CASES[it], PACKS[it::3], AT_MS) for it in range(3)),
        events.packing("manufacturer", PALLET, CASES, AT_MS + 1),
    )
    await market.third.captured(events.receiving(THIRD, CASES[:2], AT_MS + 3))
    for member in (A, THIRD):
        assert await alerts(market, member) == ([], ["shipment.incomplete"])

    # The wholesaler's DSCSA file repeats the commissioning and the packing of what it ships.
    await market.third.captured(
        events.commissioning("manufacturer", PACKS[0::3], "L1", EXPIRY, AT_MS - 1),
        events.packing(THIRD, CASES[0], PACKS[0::3], AT_MS),
        events.shipping(THIRD, CASES[:1], B, AT_MS + 4),
    )
    await market.b.captured(events.receiving(B, CASES[:1], AT_MS + 5))
    await post(market.b, events.dispensing(B, PACKS[:1], AT_MS + 6), {"Medlock-Patient": "P"})
    by_lot = counted(events.dispensing(B, [], AT_MS + 7), LOT, 1)
    await post(market.b, by_lot, {"Medlock-Patient": "Q"})
    await market.third.captured(events.receiving(THIRD, CASES[2:], AT_MS + 8))
    for member in (A, THIRD, B):
        assert await alerts(market, member) == ([], [])
    rows = await market.patients(await market.recall(LOT), "PQ")
    assert [(it["patient"], it["dispensing"]["cautions"]) for it in rows] == [("P", []), ("Q", [])]


async def test_bags_go_to_a_ward_and_come_back_from_a_patient(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(
        events.making("manufacturer", BAGS, "30", "", EXPIRY, AT_MS),
        events.shipping_of_amount("manufacturer", BAGS, "30", "", B, AT_MS),
    )
    await market.b.captured(counted(events.receiving(B, [], AT_MS), BAGS, 30))
    given = events.dispensing(B, [], AT_MS)
    await post(market.b, counted(given, BAGS, 20), {"Medlock-No-Patient": "true"})
    await post(market.b, counted(given, BAGS, 10), {"Medlock-Patient": "P"})
    back = events.receiving(B, [], AT_MS + 1) | {"disposition": "returned"}
    await market.b.captured(counted(back, BAGS, 5))
    too_many = await market.b.post("/events", document(counted(back, BAGS, 26)))
    assert problem(too_many)["code"] == "supply.not_in_transit"
    await market.b.captured(events.shipping_of_amount(B, BAGS, "5", "", THIRD, AT_MS + 2))
    assert await alerts(market, B) == ([], [])
    rows = await market.patients(await market.recall(BAGS), "P")
    assert [each["patient"] for each in rows] == [None, "P"]


async def test_a_pack_that_was_never_shipped_is_unannounced(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "L1", EXPIRY, AT_MS))
    receipt = events.receiving(B, PACKS[:1], AT_MS + 1)
    assert problem(await market.b.post("/events", document(receipt)))["code"] == (
        "supply.not_in_transit"
    )
    assert (await market.item(PACKS[0]))["custodian"] == A
    for member in (A, B):
        assert await alerts(market, member) == ([], ["shipment.unannounced"])
    assert await alerts(market, THIRD) == ([], [])
    await market.a.captured(events.shipping("manufacturer", PACKS[:1], B, AT_MS))
    for member in (A, B):
        assert await alerts(market, member) == ([], [])
    await market.b.captured(receipt)
    await market.b.captured(events.shipping(B, PACKS[:1], THIRD, AT_MS + 2))
    await market.third.captured(events.receiving(THIRD, PACKS[:1], AT_MS + 3))
    for member in (B, THIRD):
        assert await alerts(market, member) == ([], [])


async def receive_unannounced(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "L1", EXPIRY, AT_MS))
    for pack in PACKS:
        assert not (await market.b.capture(events.receiving(B, [pack], AT_MS + 1)))["success"]


async def test_rejections_are_listed_for_30_days(market: Market) -> None:
    await receive_unannounced(market)
    for days, count in ((29, len(PACKS)), (2, 0)):
        await market.pass_time(days * DAY_MS / 1_000)
        found = await read(market, "/v1/supply/alerts")
        assert (len(found["alerts"]), found["next"], found["truncated"]) == (count, None, False)
    assert len((await read(market, "/v1/supply/alerts", **{"from": "0"}))["alerts"]) == len(PACKS)


async def test_a_quantity_is_unannounced_until_its_receipt_is_accepted(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.making("manufacturer", BAGS, "50", "", EXPIRY, AT_MS))
    receipt = counted(events.receiving(B, [], AT_MS + 2), BAGS, 20)
    assert not (await market.b.capture(receipt))["success"]
    assert await alerts(market, B) == ([], ["shipment.unannounced"])
    await market.a.captured(events.shipping_of_amount("manufacturer", BAGS, "20", "", B, AT_MS + 1))
    await market.b.captured(receipt)
    assert await alerts(market, B) == ([], [])


async def test_shipments_are_listed_by_their_parties_and_due_times(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "L1", EXPIRY, AT_MS))
    now_ms = market.entry(1).recorded_ms

    def due(days: int) -> dict[str, str]:
        return {
            "Medlock-Due": datetime.fromtimestamp((now_ms + days * DAY_MS) // 1000, UTC).isoformat()
        }

    async def listed(**query: str) -> list[int]:
        page = await read(market, "/v1/shipments", limit="2", **query)
        rest = await listed(**query | {"after": page["next"]}) if page["next"] else []
        return [each["number"] for each in page["items"]] + rest

    shipped = [events.shipping("manufacturer", [each], B, AT_MS) for each in PACKS]
    for wrong in ("tomorrow", "", "2031-01-01T00:00:00", "1960-01-01T00:00:00Z"):
        reply = await market.a.post("/events", document(shipped[0]), headers={"Medlock-Due": wrong})
        assert problem(reply)["status"] == 400, wrong
    reply = await market.a.post("/events", document(shipped[0]), headers=due(400))
    assert problem(reply)["code"] == "supply.due_too_late"

    for event, headers in zip(shipped, (due(30), {}, due(-1), due(2)), strict=False):
        await post(market.a, event, headers)
    await post(market.a, events.shipping("manufacturer", PACKS[4:], THIRD, AT_MS), due(9))
    await post(market.third, events.shipping(THIRD, PACKS[4:5], B, AT_MS + 1), due(1))
    assert await listed() == [4, 7, 5, 3, 6, 2]
    assert await listed(to=B) == [4, 7, 5, 3, 2]
    assert await listed(**{"from": A}) == [4, 5, 3, 6, 2]
    assert await listed(**{"from": THIRD, "to": B}) == [7]
    assert await listed(to=B, state="overdue") == [4]
    assert await listed(to=A) == await listed(to="nobody") == []
    assert await alerts(market, B) == ([], ["shipment.overdue"])

    # An error declaration need not repeat the due time.
    declaration = {"errorDeclaration": {"declarationTime": shipped[0]["eventTime"]}}
    await post(market.a, shipped[0] | declaration, {})
    assert await listed(to=B) == [4, 7, 5, 3]
