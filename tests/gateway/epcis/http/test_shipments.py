"""Tests that a shipment file describes exactly the goods that were shipped."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import ProductRegister
from supply.epcis.document import parse_document
from supply.epcis.events import Event
from supply.epcis.master_data import ProductData
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document, encoded, problem
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, B, Market, commissioning

MANUFACTURER = "manufacturer"
XML = {"Accept": "application/xml"}
PRIVATE = {"Medlock-Visibility": "parties"}
BULK = names.lot(names.gtin(10_104), "B%2F1")
STATEMENT = ".//{http://epcis.gs1us.org/hc/ns}affirmTransactionStatement"


async def capture(client: EpcisClient, made: Mapping[str, Any], **headers: str) -> str:
    """Captures one event and returns its ID."""
    body = {"@context": list(events.CONTEXT), **made}
    reply = await client.post("/events", body, headers=headers)
    assert reply.status == 201, reply.body
    return str(reply.document["eventID"])


async def shipment_file(client: EpcisClient, event_id: str) -> bytes:
    reply = await client.get(f"/shipments/{encoded(event_id)}", headers=XML)
    assert (reply.status, reply.headers["Content-Type"]) == (200, "application/xml"), reply.body
    return reply.body


def summary(event: Event) -> tuple[str, str, set[str]]:
    """Returns an event's step, its lot or container, and its goods."""
    goods = {each.text for each in (*event.epcs, *event.children)}
    counted = (*event.quantities, *event.child_quantities)
    goods |= {f"{each.quantity} {each.epc_class.text}" for each in counted}
    return event.biz_step, event.parent.text if event.parent else event.lot_number, goods


async def test_file_has_what_was_inside_when_it_was_shipped(market: Market) -> None:
    await market.harness.submit(
        market.harness.a.staff["service"],
        ProductRegister(PRODUCT, None, 0, None, True, None, None, name="A <b> & c", code="1-2"),
        ProductRegister(names.gtin(10_104), None, 0, None, True, None, None),
    )
    kept, taken, emptied, later = (names.pack(PRODUCT, each) for each in ("K", "T", "E", "L"))
    case, pallet = names.sscc(1), names.sscc(2)
    bulk = {"childQuantityList": [{"epcClass": names.link(BULK), "quantity": 4}]}
    ilmd = {"cbvmda:lotNumber": "B/1", "cbvmda:itemExpirationDate": "2030-01-31"}
    for made in (
        events.commissioning(
            MANUFACTURER, [kept, taken, emptied, later], "L1", "2031-06-30", AT_MS - 5
        ),
        events.making(MANUFACTURER, BULK, "100", "", "", AT_MS - 5) | {"ilmd": ilmd},
        events.packing(MANUFACTURER, case, [emptied], AT_MS - 4),
        events.unpacking(MANUFACTURER, case, AT_MS - 4),
        events.packing(MANUFACTURER, case, [taken], AT_MS - 4),
        events.packing(MANUFACTURER, case, [kept], AT_MS - 2) | bulk,
        events.unpacking(MANUFACTURER, case, AT_MS - 3) | {"childEPCs": [names.link(taken)]},
        events.packing(MANUFACTURER, pallet, [case], AT_MS - 2),
    ):
        await capture(market.a, made, **PRIVATE)
    await capture(market.a, events.shipping(MANUFACTURER, [pallet, later], THIRD, AT_MS - 1))
    await capture(market.third, events.receiving(THIRD, [pallet, later], AT_MS - 1))
    sale = await capture(market.third, events.shipping(THIRD, [pallet], B, AT_MS))
    first = parse_document(await shipment_file(market.third, sale))

    assert [summary(each) for each in first.events] == [
        ("commissioning", "L1", {kept}),
        ("commissioning", "B/1", {f"4 {BULK}"}),
        ("commissioning", "", {case}),
        ("commissioning", "", {pallet}),
        ("packing", case, {kept, f"4 {BULK}"}),
        ("packing", pallet, {case}),
        ("shipping", "", {pallet}),
    ]
    assert [str(each.item_expiration) for each in first.events[:2]] == ["2031-06-30", "2030-01-31"]
    times = [each.event_time_ms for each in first.events]
    assert times == sorted(times)
    assert first.products == {PRODUCT: ProductData("A <b> & c", "1-2")}
    assert first.events[-1].event_id == sale

    await capture(market.b, events.receiving(B, [pallet], AT_MS))
    await capture(market.b, events.unpacking(B, pallet, AT_MS))
    await capture(market.b, events.unpacking(B, case, AT_MS + 1))
    await capture(market.b, events.packing(B, pallet, [kept], AT_MS))
    assert parse_document(await shipment_file(market.third, sale)).events == first.events


async def test_only_the_sender_gets_a_file_and_only_of_a_valid_shipping(market: Market) -> None:
    await market.hide()
    made = await capture(market.a, commissioning())
    shipping = events.shipping(MANUFACTURER, [PACK], B, AT_MS) | {"eventID": "urn:own:sale"}
    sale = await capture(market.a, shipping)
    await market.settled()
    raw = await shipment_file(market.a, sale)
    assert b"<epc>urn:epc:id:sgtin:9521141.010103.SERIAL00471</epc>" in raw
    assert ET.fromstring(raw).find(STATEMENT) is None
    assert f"<!--No name and address for GLN {names.gln(B)}".encode() in raw

    async def refused(client: EpcisClient, event_id: str) -> tuple[int, str]:
        reply = await client.get(f"/shipments/{encoded(event_id)}")
        return reply.status, problem(reply)["code"]

    for client, event_id in ((market.b, sale), (market.a, made), (market.a, "urn:own:none")):
        assert await refused(client, event_id) == (404, "epcis.no_such_shipment")
    declared = {"errorDeclaration": {"declarationTime": shipping["eventTime"]}}
    await capture(market.a, shipping | declared)
    assert await refused(market.a, sale) == (404, "epcis.no_such_shipment")

    case = names.sscc(1)
    await capture(market.a, events.packing(MANUFACTURER, case, [PACK], AT_MS), **PRIVATE)
    await capture(market.a, events.shipping(MANUFACTURER, [case], THIRD, AT_MS))
    await capture(market.third, events.receiving(THIRD, [case], AT_MS))
    resale = await capture(market.third, events.shipping(THIRD, [case], B, AT_MS))
    assert await refused(market.third, resale) == (409, "epcis.hidden_serials")


@pytest.mark.parametrize(
    "market", [EpcisSettings(parties_file=Path("parties.json"), affirms=True)], indirect=True
)
async def test_addresses_and_the_statement_come_from_the_configuration(
    market: Market, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    await market.hide()
    await capture(market.a, commissioning())
    sale = await capture(market.a, events.shipping(MANUFACTURER, [PACK], B, AT_MS))
    known = {names.gln(each): {"name": each, "city": "Köln"} for each in (MANUFACTURER, B, THIRD)}
    for text in (None, "{", json.dumps({names.gln(B): {"nmae": "B"}})):
        if text is not None:
            (tmp_path / "parties.json").write_text(text)
        reply = await market.a.get(f"/shipments/{encoded(sale)}")
        assert (reply.status, problem(reply)["code"]) == (409, "epcis.parties_file")
    (tmp_path / "parties.json").write_text(json.dumps(known))
    root = ET.fromstring(await shipment_file(market.a, sale))
    named = root.findall(".//attribute[@id='urn:epcglobal:cbv:mda#name']")
    assert {each.text for each in named} == {MANUFACTURER, B}
    assert root.findtext(STATEMENT) == "true"


@pytest.mark.parametrize("order", ["01234", "12304", "01324"])
async def test_late_events_correct_the_file_and_it_says_so(market: Market, order: str) -> None:
    await market.register(PRODUCT)
    kept, taken, added, sold = packs = [names.pack(PRODUCT, each) for each in "KTAS"]
    case, lot = names.sscc(1), names.lot(PRODUCT, "L2")

    def bags(count: int) -> dict[str, Any]:
        return {"childQuantityList": [{"epcClass": names.link(lot), "quantity": count}]}

    await market.a.captured(
        events.commissioning(MANUFACTURER, packs, "L1", "2031-06-30", AT_MS),
        events.making(MANUFACTURER, lot, "100", "", "2031-06-30", AT_MS),
        events.packing(MANUFACTURER, case, [kept, taken, sold], AT_MS + 1) | bags(10),
    )
    removed = {"childEPCs": [names.link(taken)]} | bags(3)
    story = (
        (market.a, events.unpacking(MANUFACTURER, case, AT_MS + 2) | removed),
        (market.a, events.packing(MANUFACTURER, case, [added], AT_MS + 3) | bags(5)),
        (market.a, events.shipping(MANUFACTURER, [sold], THIRD, AT_MS + 4)),
        (market.a, events.shipping(MANUFACTURER, [case], B, AT_MS + 5)),
        (market.b, events.unpacking(B, case, AT_MS + 6)),
    )
    ids = {each: await capture(*story[int(each)]) for each in order}
    raw = await shipment_file(market.a, ids["3"])
    assert [summary(each) for each in parse_document(raw).events] == [
        ("commissioning", "L1", {kept, added}),
        ("commissioning", "L2", {f"12 {lot}"}),
        ("commissioning", "", {case}),
        ("packing", case, {kept, added, f"12 {lot}"}),
        ("shipping", "", {case}),
    ]
    assert (b"out of order" in raw) == (order != "01234")


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])
async def test_file_warns_of_a_packing_that_waits(market: Market) -> None:
    await market.register(PRODUCT)
    case, unknown = names.sscc(1), names.pack(PRODUCT, "U")
    await market.a.captured(
        events.commissioning(MANUFACTURER, [PACK], "L1", "2031-06-30", AT_MS),
        events.packing(MANUFACTURER, case, [PACK], AT_MS + 1),
    )
    sale = await capture(market.a, events.shipping(MANUFACTURER, [case, PACK], B, AT_MS + 3))
    raw = await shipment_file(market.a, sale)
    assert b"can be inexact" not in raw
    assert [it.text for it in parse_document(raw).events[0].epcs] == [PACK]
    packing = events.packing(MANUFACTURER, case, [unknown], AT_MS + 2)
    assert (await market.a.post("/events", document(packing))).status == 202
    assert b"can be inexact" in await shipment_file(market.a, sale)


async def test_file_of_a_shipping_with_a_finding_has_a_warning(market: Market) -> None:
    await market.register(PRODUCT)
    unknown = names.pack(PRODUCT, "U")
    await capture(market.a, commissioning())
    shipping = events.shipping(MANUFACTURER, [PACK, unknown], B, AT_MS - 3_600_000)
    body = {"@context": list(events.CONTEXT), **shipping, "eventID": "urn:own:sale"}
    assert problem(await market.a.post("/events", body))["recorded"]
    raw = await shipment_file(market.a, "urn:own:sale")
    assert b"can be inexact" in raw
    assert summary(parse_document(raw).events[-1]) == ("shipping", "", {PACK, unknown})
    market.harness.solo.is_view_unavailable = True
    reply = await market.a.get(f"/shipments/{encoded('urn:own:sale')}")
    assert (reply.status, problem(reply)["code"]) == (503, "supply.view_unavailable")
