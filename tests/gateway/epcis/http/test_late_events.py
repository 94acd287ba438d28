"""Tests of events that arrive late, out of order, or with less detail than the ledger has."""

from typing import Any

import pytest

from ledger.schema.goods import EVENT_COUNT, HOLDING, ProductRegister
from ledger.schema.supply_fields import Amount
from ledger.state import decoded
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document, problem
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, Market, commissioning, read

LOT, OTHER_LOT = names.lot(PRODUCT, "L1"), names.lot(PRODUCT, "L2")
NOT_SHARED = "product.key_not_shared"
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(5)]


async def deliver(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS),
        events.making("manufacturer", OTHER_LOT, "30", "", "2031-06-30", AT_MS),
        events.shipping("manufacturer", PACKS, "hospital-b", AT_MS),
        events.shipping_of_amount("manufacturer", OTHER_LOT, "30", "", "hospital-b", AT_MS),
    )
    await market.b.captured(
        events.receiving("hospital-b", PACKS, AT_MS) | quantity(OTHER_LOT, 30),
    )


def quantity(item_class: str, count: int) -> dict[str, Any]:
    return {"quantityList": [{"epcClass": names.link(item_class), "quantity": count}]}


def given(*packs: str, at_ms: int = AT_MS) -> dict[str, Any]:
    return events.dispensing("hospital-b", packs, at_ms)


def count(market: Market) -> int:
    found = EVENT_COUNT.get(decoded(market.harness.solo.store.state))
    return 0 if found is None else found.number


async def give(market: Market, patient: str, event: dict[str, Any]) -> Any:
    return await market.b.post("/events", document(event), headers={"Medlock-Patient": patient})


async def test_a_recall_finds_the_patient_of_every_refused_dispensing(market: Market) -> None:
    await deliver(market)
    recall = await market.recall(LOT)
    unknown_lot = given() | quantity(names.lot(PRODUCT, "TYPO"), 1)
    refused = {
        "late": (given(PACKS[0]), "supply.recalled"),
        "unknown pack": (given(names.pack(PRODUCT, "X")), "supply.unknown_item"),
        "unknown lot": (unknown_lot, "supply.unknown_item"),
        "same event ID": (unknown_lot, "supply.unknown_item"),
        "no lot": (given() | quantity(f"01/{PRODUCT}", 1), "supply.unknown_item"),
        "no amount": (given() | {"quantityList": [{"epcClass": names.link(LOT)}]}, "facts.amount"),
        "huge amount": (given() | quantity(names.lot(PRODUCT, "L3"), 10**14), None),
        "wrong clock": (given(PACKS[1], at_ms=2 * AT_MS), "supply.future_event"),
    }
    before = count(market)
    for patient, (event, code) in (*refused.items(), *list(refused.items())[1:]):
        found = problem(await give(market, patient, event))
        assert found["recorded"] is True, patient
        assert code in {found["code"], None}, patient
    assert (await give(market, "late", given(PACKS[0]))).status == 201
    assert count(market) == before + len(refused), "a resend is recorded once"
    assert [market.item(each).status for each in PACKS[:2]] == ["dispensed", "active"]

    possibly = ["refused", "lot_unknown"]
    rows = await market.patients(recall, refused)
    assert {each["patient"]: each["dispensing"]["cautions"] for each in rows} == {
        **dict.fromkeys(refused, possibly),
        **{each: ["refused"] for each in ("late", "no amount", "wrong clock")},
    }
    assert len(rows) == len(refused)
    rows = await market.patients(await market.recall(OTHER_LOT, LOT), refused, limit=1)
    assert len(rows) == len(refused), "two lots of a product list a patient once"
    evidence = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
    assert "supply.recalled" in evidence.body.decode()


async def test_a_recording_can_be_completed_or_declared_wrong(market: Market) -> None:
    await deliver(market)
    ward = given() | quantity(OTHER_LOT, 20)
    reply = await market.b.post("/events", document(ward), headers={"Medlock-No-Patient": "true"})
    assert reply.status == 201, reply.body
    assert (await give(market, "on the ward", ward)).status == 409

    # The rollback refuses both events, and both were given to somebody.
    job = await market.b.capture(given(PACKS[0]), given(PACKS[1]))
    assert [(each["code"], each["recorded"]) for each in job["errors"]] == [("supply.no_tag", True)]
    assert (await give(market, "completed", given(PACKS[0]))).status == 201

    wrong = given(PACK)
    assert problem(await give(market, "wrong", wrong))["recorded"]
    await market.a.captured(commissioning())
    declaration = {"errorDeclaration": {"declarationTime": wrong["eventTime"]}}
    assert problem(await give(market, "wrong", wrong | declaration))["recorded"]

    recall = await market.recall(f"01/{PRODUCT}")
    rows = await market.patients(recall, ["completed", "wrong", "on the ward"])
    assert [(each["patient"], each["dispensing"]["cautions"]) for each in rows] == [
        (None, ["refused", "no_patient"]),
        ("completed", []),
        (None, ["no_patient"]),
        ("on the ward", ["refused"]),
    ]


async def test_a_hidden_pack_is_recorded_by_product_without_its_key(market: Market) -> None:
    await market.hide()
    for path in ("/events", "/capture"):
        reply = await market.b.post(path, document(given(PACK)), headers={"Medlock-Patient": "P"})
        assert (problem(reply)["code"], problem(reply)["recorded"]) == (NOT_SHARED, True)
    (row,) = await market.patients(await market.recall(LOT), ["P"])
    assert (row["patient"], row["dispensing"]["cautions"]) == ("P", ["refused", "lot_unknown"])
    assert "SERIAL" not in str(row)


async def deliver_hidden_and_plain(market: Market) -> list[str]:
    """Sends B a hidden pack, whose key it lacks, and an ordinary one."""
    await market.hide()
    await market.register(other := names.gtin(20_996))
    packs = [PACK, names.pack(other, "plain")]
    made = [events.commissioning("manufacturer", [it], "L1", "2031-06-30", AT_MS) for it in packs]
    await market.a.captured(*made, events.shipping("manufacturer", packs, "hospital-b", AT_MS))
    return packs


@pytest.mark.parametrize("step", ["damaged", "dispensed"])
async def test_a_missing_key_does_not_hide_the_other_packs_of_an_event(
    market: Market, step: str
) -> None:
    packs = await deliver_hidden_and_plain(market)
    await market.b.captured(events.receiving("hospital-b", packs[1:], AT_MS + 1))
    sent, headers = events.dispensing("hospital-b", packs, AT_MS + 2), {"Medlock-Patient": "P"}
    if step == "damaged":
        sent, headers = sent | {"bizStep": "inspecting", "disposition": "damaged"}, {}
    reply = await market.b.post("/events", document(sent), headers=headers)
    assert (problem(reply)["code"], problem(reply)["recorded"]) == (NOT_SHARED, True)
    if step == "damaged":
        assert market.item(packs[1]).holds
        lot = await read(market.b, "/v1/supply/verdict", code=names.link(LOT))
        assert "quarantined" in [it["code"] for it in lot["findings"]]
    else:
        (row,) = await market.patients(await market.recall(packs[1]), ["P"])
        assert row["dispensing"]["cautions"] == ["refused"]


async def test_a_dose_that_was_recorded_by_product_can_be_withdrawn(market: Market) -> None:
    await market.hide()
    wrong = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
    for dose in (given(PACK), given(PACK) | wrong):
        reply = await market.b.post("/events", document(dose), headers={"Medlock-Patient": "P"})
        assert problem(reply)["code"] == NOT_SHARED
    assert await market.patients(await market.recall(LOT), ["P"]) == []


async def test_only_dispensings_by_a_dispenser_are_recorded(market: Market) -> None:
    await deliver(market)
    before, patient = count(market), {"Medlock-Patient": "P"}
    for client, event, headers in (
        (market.third, given(PACKS[0]), patient),
        (market.b, events.receiving("hospital-b", [PACK], AT_MS), {"Medlock-No-Patient": "true"}),
    ):
        assert "recorded" not in problem(
            await client.post("/events", document(event), headers=headers)
        )
    for headers in ({"Medlock-No-Patient": "yes"}, {"Medlock-No-Patient": "true", **patient}):
        reply = await market.b.post("/events", document(given(PACKS[0])), headers=headers)
        assert problem(reply)["status"] == 400
    assert count(market) == before


async def test_a_drop_shipment_listed_before_its_commissioning_arrives(market: Market) -> None:
    await market.register(PRODUCT)
    shipping = events.shipping("manufacturer", [PACK], "wholesaler", AT_MS + 1) | {
        "destinationList": [
            {"type": "possessing_party", "destination": "urn:epc:id:pgln:0614141.00001"},
            {"type": "owning_party", "destination": names.party("wholesaler")},
            {"type": "location", "destination": names.location("hospital-b")},
        ]
    }
    await market.a.captured(shipping, commissioning())
    await market.b.captured(events.receiving("hospital-b", [PACK], AT_MS + 2))
    assert market.item(PACK).custodian == "hospital-b"


@pytest.mark.slow
async def test_a_large_event_is_captured_in_parts_once(market: Market) -> None:
    await market.register(PRODUCT)
    packs = [names.pack(PRODUCT, str(number)) for number in range(2_001)]
    large = events.commissioning("manufacturer", packs, "L1", "2031-06-30", AT_MS)
    assert (await market.a.post("/events", document(large))).status == 201
    for listed in (large["epcList"], large["epcList"][::-1]):
        job = await market.a.capture(large | {"epcList": listed})
        assert (job["errors"], job["eventsCaptured"], count(market)) == ([], 3, 3)
    assert all(market.item(each).status == "active" for each in packs)


async def test_a_rejected_report_still_holds_the_members_packs(market: Market) -> None:
    """These events would move goods, so the rejection and its evidence must stay."""
    await deliver(market)
    reports = (
        {"bizStep": "decommissioning", "action": "DELETE", "disposition": "stolen"},
        {"bizStep": "destroying"},
        {"bizStep": "receiving", "disposition": "damaged"},
        {"bizStep": "receiving", "persistentDisposition": {"unset": ["conformant"]}},
    )
    before = count(market)
    for pack, report in zip(PACKS, reports, strict=False):
        event = events.receiving("hospital-b", [pack, PACK], AT_MS + 1) | report
        for _ in range(2):
            found = problem(await market.b.post("/events", document(event)))
            assert (found["code"], found["recorded"]) == ("supply.unknown_item", True), report
        assert (market.item(pack).status, bool(market.item(pack).holds)) == ("active", True)
    for client, report in ((market.third, reports[0]), (market.b, {})):
        event = events.receiving("hospital-b", [PACKS[4], PACK], AT_MS + 1) | report
        assert "recorded" not in problem(await client.post("/events", document(event)))
    assert (count(market), market.item(PACKS[4]).holds) == (before + len(reports), 0)
    evidence = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
    assert "rejected.counterfeit" in evidence.body.decode()


async def test_a_rejected_transformation_still_holds_its_damaged_inputs(market: Market) -> None:
    await deliver(market)
    event = {
        "type": "TransformationEvent",
        "eventTime": "2023-11-14T22:13:21Z",
        "eventTimeZoneOffset": "+00:00",
        "disposition": "damaged",
        "inputEPCList": [names.link(PACKS[0]), names.link(PACK)],
        "inputQuantityList": quantity(OTHER_LOT, 5)["quantityList"],
        "outputEPCList": ["urn:own:mixture"],
    }
    found = problem(await market.b.post("/events", document(event)))
    assert (found["code"], found.get("recorded")) == ("supply.unknown_item", True)
    assert market.item(PACKS[0]).holds
    holding = HOLDING.get(decoded(market.harness.solo.store.state), OTHER_LOT, "hospital-b")
    assert holding is not None
    assert holding.held == Amount(5, 0, "")


async def test_a_warm_or_misdated_report_still_holds_the_members_packs(market: Market) -> None:
    await deliver(market)
    cold = ProductRegister(PRODUCT, (2_000, 8_000), 0, None, False, None, None)
    await market.harness.submit(market.harness.a.staff["service"], cold)

    def measured(celsius: int, **fields: str) -> dict[str, Any]:
        report = {"type": "Temperature", "value": celsius, "uom": "CEL", **fields}
        return {"sensorElementList": [{"sensorReport": [report]}]}

    future, stray = "2099-01-01T00:00:00Z", "supply.unknown_item"
    reports = (
        ([PACK], measured(25), stray, True),
        ([], {"disposition": "damaged", "eventTime": future}, "supply.future_event", True),
        ([], measured(25) | {"eventTime": future}, "supply.future_event", True),
        ([], measured(25, time=future) | {"bizStep": "inspecting"}, "supply.future_event", True),
        ([PACK], measured(5), stray, False),
    )
    before = count(market)
    for pack, (strays, report, code, is_held) in zip(PACKS, reports, strict=True):
        event = events.receiving("hospital-b", [pack, *strays], AT_MS + 1) | report
        for _ in range(2):
            found = problem(await market.b.post("/events", document(event)))
            assert (found["code"], found.get("recorded", False)) == (code, is_held), report
        assert bool(market.item(pack).holds) == is_held, report
    assert count(market) == before + 4, "a resend is recorded once"

    release = measured(5) | {"disposition": "conformant", "eventTime": future}
    event = events.receiving("hospital-b", PACKS[:1], AT_MS) | release
    assert problem(await market.b.post("/events", document(event)))["recorded"]
    assert market.item(PACKS[0]).holds, "a rejected event must not lift a hold"


async def test_a_voiding_that_a_receipt_may_have_overtaken_asks_for_a_count(market: Market) -> None:
    def shipping(at_ms: int) -> dict[str, Any]:
        return events.shipping_of_amount("manufacturer", LOT, "20", "", "hospital-b", at_ms)

    await market.register(PRODUCT)
    await market.a.captured(
        events.making("manufacturer", LOT, "30", "", "2031-06-30", AT_MS - 9),
        shipping(AT_MS - 8),
    )
    await market.b.captured(events.receiving("hospital-b", [], AT_MS - 5) | quantity(LOT, 20))
    voiding = shipping(AT_MS - 7) | {"bizStep": "void_shipping"}
    await market.a.captured(voiding)
    page = (await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")).document
    assert [(it["kind"], it["subject"]) for it in page["alerts"]] == [("stock.uncertain", LOT)]


async def test_the_receiver_of_a_copy_is_warned_and_not_blamed(market: Market) -> None:
    case = names.sscc(1)
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS - 9),
        events.packing("manufacturer", case, PACKS, AT_MS - 8),
        events.shipping("manufacturer", PACKS[:1], THIRD, AT_MS - 4),
    )
    await market.a.captured(events.shipping("manufacturer", [case], "hospital-b", AT_MS - 6))
    await market.b.captured(events.receiving("hospital-b", [case], AT_MS - 5))
    given = document(events.dispensing("hospital-b", PACKS[:1], AT_MS))
    reply = await market.b.post("/events", given, headers={"Medlock-Patient": "ann"})
    assert problem(reply)["recorded"]
    page = (await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")).document
    assert [(it["kind"], it["subject"]) for it in page["alerts"]] == [("shipment.unbacked", LOT)]
    assert [it["kind"] for it in page["attempts"]] == ["rejected.disputed"]


async def test_a_late_unpacking_alerts_the_member_that_loses_the_pack(market: Market) -> None:
    case = names.sscc(1)
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS - 9),
        events.packing("manufacturer", case, PACKS, AT_MS - 8),
        events.shipping("manufacturer", [case], "hospital-b", AT_MS - 6),
    )
    await market.b.captured(events.receiving("hospital-b", [case], AT_MS - 5))
    unpacking = events.unpacking("manufacturer", case, AT_MS - 7)
    await market.a.captured(unpacking | {"childEPCs": [names.link(PACKS[0])]})
    page = (await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")).document
    assert [(it["kind"], it["subject"]) for it in page["alerts"]] == [("shipment.corrected", LOT)]

    # The sender lied, and the pack was in the case.
    given = document(events.dispensing("hospital-b", PACKS[:1], AT_MS))
    reply = await market.b.post("/events", given, headers={"Medlock-Patient": "ann"})
    assert problem(reply)["recorded"]
    page = (await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")).document
    assert [it["kind"] for it in page["attempts"]] == ["rejected.disputed"]
    rows = await market.patients(await market.recall(LOT), ["ann"])
    assert [it["patient"] for it in rows] == ["ann"]


async def test_a_late_logger_file_holds_the_packs_of_an_emptied_case(market: Market) -> None:
    product = ProductRegister(PRODUCT, (2_000, 8_000), 0, None, False, None, None)
    await market.harness.submit(market.harness.a.staff["service"], product)
    # The search for this many packs needs a heavy event.
    case, packs = names.sscc(1), [names.pack(PRODUCT, str(it)) for it in range(600)]
    await market.a.captured(
        events.commissioning("manufacturer", packs, "L1", "2031-06-30", AT_MS - 9),
        events.packing("manufacturer", case, packs, AT_MS - 8),
        events.shipping("manufacturer", [case], "hospital-b", AT_MS - 7),
    )
    await market.b.captured(
        events.receiving("hospital-b", [case], AT_MS - 4),
        events.unpacking("hospital-b", case, AT_MS - 3),
    )
    warm = ("25", "25"), (AT_MS - 6, AT_MS - 5)
    await market.a.captured(events.measuring("manufacturer", case, names.asset(1), *warm))
    assert all(market.item(it).holds for it in packs)
    page = (await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")).document
    assert [(it["kind"], it["subject"]) for it in page["alerts"]] == [("shipment.corrected", LOT)]
