"""Invalid sensor data neither rejects a movement nor hides an excursion."""

import json
from typing import Any

import pytest

from ledger.schema.goods import ProductRegister
from supply.epcis.document import parse_document
from supply.epcis.faults import InvalidDocument
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, B, Market

MAKER = "manufacturer"
COLD = {"type": "Temperature", "value": 5, "uom": "CEL"}
WARM = COLD | {"value": 25}


def sensed(*reports: Any, **metadata: Any) -> list[Any]:
    return [{"sensorMetadata": metadata, "sensorReport": list(reports)}]


USABLE: list[tuple[Any, bool]] = [
    (sensed(COLD, deviceID="TT4-12345"), False),
    (sensed(WARM | {"deviceID": "TT4-12345"}), True),
    (sensed(COLD | {"value": None}, COLD), False),
    (sensed(COLD | {"value": None}, WARM), True),
    (sensed(COLD | {"value": "5.5"}), False),
    (sensed(COLD | {"value": "25"}), True),
    (sensed(COLD | {"uom": "°C"}), False),
    (sensed(COLD | {"uom": "degF"}), True),
    (sensed(COLD | {"type": "temperature", "battery": 80}), False),
    (sensed(COLD | {"alarm": False, "alarmLimit": 8}, reportId="7", tempUnit="C"), False),
    (sensed({"value": 25, "uom": "CEL"}), True),
    (sensed({"type": "Temperature", "value": 25, "unit": "C"}), True),
    (sensed({"type": "Temperature", "value": 5, "UOM": "CEL"}), False),
    (sensed(COLD | {"unit": "F"}), False),
    (sensed(COLD, {"type": "Humidity", "value": 40, "uom": "%", "tempUnit": "C"}), False),
    (sensed(COLD | {"alarm": "false"}), False),  # XML has only text.
    (sensed(COLD | {"alarm": "None"}, COLD | {"alarm": "0"}), False),
    (sensed({"type": "Celsius", "value": 25}), True),
    (sensed({"type": "Fahrenheit", "value": 41}), False),
    (sensed(COLD, {"type": "Humidity", "value": 40, "uom": "%"}), False),
    (sensed(WARM, time="noon", deviceID=names.link(names.asset(1))), True),
    (sensed(WARM, time="0001-01-01T00:00:00+01:00"), True),
    ({"sensorReport": COLD}, False),
    (sensed({"type": "Temperature", "value": 25}), False),  # This is valid, but not measured.
]
UNCLEAR: list[Any] = [
    sensed(COLD, COLD | {"value": "HI"}),
    sensed(COLD | {"maxValue": "25,5"}),
    sensed(COLD | {"uom": "degrees"}),
    sensed({"type": "Temperature", "temp": 25, "uom": "CEL"}),
    sensed(COLD | {"exception": "too warm"}),
    sensed({"value": 25}),
    sensed(COLD | {"maxvalue": "0"}),
    sensed({"type": "Temperature", "value": 25, "unit": "degrees"}),
    [{"sensorReports": [WARM]}],
    "25 C",
    sensed(COLD | {"maxvalue": 25}),
    sensed(COLD | {"Exception": "ALARM_CONDITION"}),
    sensed(COLD, exception="ALARM_CONDITION"),
    [{"sensorReport": [COLD], "sensorReports": [WARM]}],
    sensed({"type": "AmbientTemperature", "value": 25, "uom": "ºC"}),
]


async def ship(market: Market, count: int) -> list[str]:
    product = ProductRegister(PRODUCT, (2_000, 8_000), 0, None, False, None, None)
    await market.harness.submit(market.harness.a.staff["service"], product)
    packs = [names.pack(PRODUCT, f"S{number}") for number in range(count)]
    await market.a.captured(
        events.commissioning(MAKER, packs, "L1", "2031-06-30", AT_MS),
        events.shipping(MAKER, packs, B, AT_MS),
    )
    return packs


@pytest.mark.slow
async def test_a_receipt_is_captured_and_holds_goods_that_may_be_spoiled(market: Market) -> None:
    cases = [*USABLE, *((each, True) for each in UNCLEAR)]
    for pack, (data, is_held) in zip(await ship(market, len(cases)), cases, strict=True):
        receipt = events.receiving(B, [pack], AT_MS + 1) | {"sensorElementList": data}
        for _ in range(2):
            reply = await market.b.post("/events", document(receipt))
            assert reply.status == 201, (data, reply.body)
        item = await market.item(pack)
        assert (item["custodian"], bool(item["holds"])) == (B, is_held), data


async def test_the_event_keeps_and_marks_what_was_invalid(market: Market) -> None:
    data = sensed(COLD | {"value": "5", "uom": "C"}, deviceID="TT4-12345")
    receipt = events.receiving(B, await ship(market, 1), AT_MS + 1) | {"sensorElementList": data}
    await market.b.captured(receipt)
    found = (await market.b.get("/events?EQ_bizStep=receiving")).document
    (event,) = found["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    ((metadata, (report,)),) = [
        (it["sensorMetadata"], it["sensorReport"]) for it in event["sensorElementList"]
    ]
    assert json.loads(metadata.pop("urn:medlock:invalid")) == {"deviceID": "TT4-12345"}
    assert json.loads(report.pop("urn:medlock:invalid")) == {"value": "5", "uom": "C"}
    assert (metadata, report) == ({}, COLD | {"exception": "ERROR_CONDITION"})


async def test_other_movements_are_captured_but_a_mere_report_is_not(market: Market) -> None:
    packs, data = await ship(market, 3), {"sensorElementList": UNCLEAR[0]}
    await market.b.captured(events.receiving(B, packs, AT_MS + 1))
    report = events.receiving(B, packs, AT_MS + 2) | data | {"bizStep": "sensor_reporting"}
    assert problem(await market.b.post("/events", document(report)))["status"] == 400
    await market.b.captured(
        events.shipping(B, packs[:1], MAKER, AT_MS + 3) | data,
        events.packing(B, names.sscc(1, B), packs[1:2], AT_MS + 3) | data,
    )
    dose = document(events.dispensing(B, packs[2:], AT_MS + 3) | data)
    reply = await market.b.post("/events", dose, headers={"Medlock-Patient": "7"})
    assert reply.status == 201, reply.body
    for pack in packs[:2]:
        assert (await market.item(pack))["holds"]


def receipt_with(data: Any) -> bytes:
    receipt = events.receiving(B, [names.pack(PRODUCT, "S")], AT_MS) | {"sensorElementList": data}
    return json.dumps(document(receipt)).encode()


def test_a_reading_whose_time_is_in_an_unknown_field_counts_as_manual() -> None:
    logger, time = names.link(names.asset(1)), "2023-01-01T00:00:00Z"
    data = [
        *sensed(COLD | {"timestamp": time}, deviceID=logger),
        *sensed(COLD | {"deviceID": logger}, Time=time),
        {"sensorReport": [COLD | {"deviceID": logger}], "sensorMetaData": {"time": time}},
        *sensed(COLD | {"time": time, "battery": 80}, deviceID=logger),
        *sensed(COLD | {"battery": 80}, deviceID=logger, time=time),
        *sensed(COLD, deviceID=logger),
    ]
    (event,) = parse_document(receipt_with(data)).events
    assert [it.device is None for it in event.sensor_reports] == [True] * 3 + [False] * 3


@pytest.mark.slow
def test_a_flood_of_invalid_reports_is_not_repaired() -> None:
    with pytest.raises(InvalidDocument, match="expected an object"):
        parse_document(receipt_with(sensed(*["invalid"] * 200_000)))


def test_every_repaired_report_has_the_type_that_gs1s_schema_requires() -> None:
    for data in (*UNCLEAR, None):
        (event,) = parse_document(receipt_with(data)).events
        assert all(each.type for each in event.sensor_reports), data
