"""The gateway divides files and events that are too large for one transaction."""

import json
from itertools import count, takewhile
from typing import Any

import pytest

from ledger.schema.goods import ProductRegister
from ledger.schema.supply_fields import NAMES_MAX
from supply.epcis.document import parse_document
from testnet.goods import events, names
from testnet.goods.truckload import as_xml, truckload
from tests.gateway.epcis.epcis_client import EpcisClient, document
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, Market, commissioning

LOTS = [names.lot(PRODUCT, f"L{number}") for number in range(70)]
AMOUNTS = [{"epcClass": names.link(each), "quantity": 5} for each in LOTS]
MAKING = [events.making("manufacturer", each, "5", "", "2031-06-30", AT_MS) for each in LOTS]


async def upload(client: EpcisClient, raw: bytes, *, intake: bool = False) -> Any:
    headers = {"Content-Type": "application/xml", "Medlock-Intake": str(intake).lower()}
    reply = await client.request("POST", "/capture", data=raw, headers=headers)
    assert reply.status == 202, reply.body
    return await client.finished(reply.headers["Location"])


@pytest.mark.slow
@pytest.mark.parametrize("intake", [False, True])
async def test_a_file_that_fails_halfway_is_completed_in_few_transactions(
    market: Market, *, intake: bool
) -> None:
    client = market.third if intake else market.a
    if not intake:
        await market.register(PRODUCT)
    load = truckload("00614141123452" if intake else PRODUCT, 80, 2, THIRD, AT_MS)
    wrong = events.commissioning(THIRD, [PACK], "L1", "2031-06-30", AT_MS)
    wrong["eventTime"] = load[101]["eventTime"]
    del wrong["ilmd"]["cbvmda:lotNumber"]
    job = await upload(client, as_xml([*load[:101], wrong, *load[102:]]), intake=intake)
    assert (job["eventsCaptured"], [each["eventIndex"] for each in job["errors"]]) == (101, [101])
    job = await upload(client, as_xml(load), intake=intake)
    assert (job["eventsCaptured"], job["errors"]) == (len(load), [])
    entries = list(takewhile(bool, map(market.entry, count(1))))
    accepted, recorded = ([it for it in entries if it.binding == each] for each in (True, False))
    assert len(accepted) == len(load)
    assert len({each.transaction for each in accepted}) <= 4
    packings = [each for each in load[102:] if each["bizStep"] == "packing"]
    assert len(recorded) == len(packings)
    assert len({each.transaction for each in recorded}) <= 1


@pytest.mark.slow
async def test_a_delivery_of_many_lots_is_shipped_filed_and_received(market: Market) -> None:
    await market.register(PRODUCT)
    listed = {"quantityList": AMOUNTS}
    shipping = events.shipping("manufacturer", [], THIRD, AT_MS) | listed | {"eventID": "urn:x:1"}
    await market.a.captured(*MAKING, shipping)
    await market.a.captured(shipping | {"quantityList": AMOUNTS[::-1]})
    filed = parse_document((await market.a.get("/shipments/urn:x:1")).body).events[-1]
    assert filed.event_id == "urn:x:1"
    assert sorted(each.epc_class.text for each in filed.quantities) == sorted(LOTS)
    receiving = events.receiving(THIRD, [], AT_MS + 1) | listed
    assert (await market.third.post("/events", document(receiving))).status == 201
    await market.third.captured(events.shipping(THIRD, [], "hospital-b", AT_MS + 2) | listed)


@pytest.mark.slow
async def test_a_divided_shipping_files_listed_packs_only_in_their_case(market: Market) -> None:
    await market.register(PRODUCT)
    case, packs = names.sscc(1), [names.pack(PRODUCT, f"{it:04}") for it in range(NAMES_MAX)]
    shipping = events.shipping("manufacturer", [case, *packs], THIRD, AT_MS + 2)
    await market.a.captured(
        events.commissioning("manufacturer", packs, "P", "2031-06-30", AT_MS),
        events.packing("manufacturer", case, [packs[0], packs[-1]], AT_MS + 1),
    )
    await market.a.captured(shipping | {"eventID": "urn:x:1"})
    *_, packed, shipped = parse_document((await market.a.get("/shipments/urn:x:1")).body).events
    assert [it.text for it in packed.children] == [packs[0], packs[-1]]
    assert sorted(it.text for it in shipped.epcs) == [case, *packs[1:-1]]


async def test_a_recording_keeps_all_of_its_lots(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(*MAKING)
    given = events.dispensing("hospital-b", [], AT_MS + 1) | {"quantityList": AMOUNTS}
    await market.b.post("/events", document(given), headers={"Medlock-Patient": "ann"})
    for lot in (min(LOTS), max(LOTS)):
        assert len(await market.patients(await market.recall(lot), ["ann"])) == 1


@pytest.mark.parametrize(
    "items",
    [
        [f"urn:example:{number:0140}" for number in range(500)],
        [names.link(names.pack(names.gtin(61_000 + number), "1")) for number in range(300)],
    ],
    ids=["long names", "many products"],
)
async def test_other_large_events_are_divided(market: Market, items: list[str]) -> None:
    made = events.commissioning(THIRD, [], "L1", "2031-06-30", AT_MS) | {"epcList": items}
    assert (await upload(market.third, as_xml([made]), intake=True))["errors"] == []


async def test_an_observed_container_cannot_be_divided(market: Market) -> None:
    await market.register(PRODUCT)
    made, packed, *_ = truckload(PRODUCT, 1, 1, THIRD, AT_MS)
    await market.a.captured(made, packed)
    report = {"action": "OBSERVE", "disposition": "damaged", "childQuantityList": AMOUNTS}
    assert (await market.a.post("/capture", document(packed | report))).status == 413


@pytest.mark.long
def test_a_truckload_is_within_the_limits_of_the_parser() -> None:
    load = truckload(PRODUCT, 1_000, 40, THIRD, AT_MS)
    assert len(parse_document(as_xml(load)).events) == len(load)


def test_a_json_file_may_have_the_byte_order_mark_of_windows_programs() -> None:
    raw = json.dumps(document(commissioning())).encode("utf-8-sig")
    assert len(parse_document(raw).events) == 1


async def test_accepts_the_habits_of_vendors(market: Market) -> None:
    await market.register(PRODUCT)
    bare = "6BA7B810-9dad-11d1-80b4-00c04fd430c8"
    extra = (
        f'<eventID>{bare}</eventID><bizTransactionList><bizTransaction xmlns:v="urn:v" v:line="1" '
        'date="2023-11-14" type="urn:epcglobal:cbv:btt:po">urn:x:po</bizTransaction>'
        '<bizTransaction type="urn:epcglobal:cbv:btt:sap_shp">urn:x:7</bizTransaction>'
        "</bizTransactionList><action>"
    )
    raw = as_xml(truckload(PRODUCT, 1, 1, THIRD, AT_MS)[:1]).replace(b"<action>", extra.encode())
    assert (await upload(market.a, raw))["errors"] == []
    for query in ("po=urn:x:po", "urn:medlock:vendor:btt:sap_shp=urn:x:7"):
        assert await market.a.ids(f"EQ_bizTransaction_{query}") == [f"urn:uuid:{bare}"]


@pytest.mark.parametrize("loggers", [1, 96])
async def test_a_loggers_file_holds_warm_goods(market: Market, loggers: int) -> None:
    product = ProductRegister(PRODUCT, (2_000, 8_000), 0, None, False, None, None)
    await market.harness.submit(market.harness.a.staff["service"], product)
    await market.a.captured(commissioning())
    elements = []
    for number in range(96):
        celsius, at_ms = "25" if 40 <= number < 52 else "5", AT_MS - 900_000 * (95 - number)
        device = names.asset(number % loggers)
        event = events.measuring("manufacturer", PACK, device, (celsius, celsius), (at_ms, at_ms))
        elements += event["sensorElementList"]
    await market.a.captured(event | {"sensorElementList": elements})
    assert (await market.item(PACK))["holds"]


@pytest.mark.slow
async def test_a_shipping_can_name_thousands_of_orders(market: Market) -> None:
    await market.register(PRODUCT)
    orders = [{"type": "po", "bizTransaction": f"urn:x:{number}"} for number in range(5_000)]
    shipping = events.shipping("manufacturer", [PACK], "hospital-b", AT_MS)
    await market.a.captured(commissioning(), shipping | {"bizTransactionList": orders})
    for number in (0, 999, 4_999):
        assert len(await market.a.ids(f"EQ_bizTransaction_po=urn:x:{number}")) == 1
