"""A recall lists whatever a member reported as given, mixed or sold, even with a finding."""

from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.quality import RecallAcknowledge
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market, read

LOT, OTHER_LOT = names.lot(PRODUCT, "L1"), names.lot(PRODUCT, "L2")
VIAL, SECOND, UNSENT, UNKNOWN = (names.pack(PRODUCT, f"S{number}") for number in range(4))
BAGS = {"ann": "https://hospital.example/bag/1", "bob": "https://hospital.example/bag/2"}


async def deliver(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", [VIAL, SECOND, UNSENT], "L1", "2031-06-30", AT_MS),
        events.shipping("manufacturer", [VIAL, SECOND], B, AT_MS),
    )
    await market.b.captured(events.receiving(B, [VIAL, SECOND], AT_MS))


async def give(market: Market, patient: str, item: str, **fields: Any) -> Any:
    event = events.dispensing(B, [], AT_MS + 9) | {"epcList": [item], **fields}
    del event["disposition"]
    return await market.b.post("/events", document(event), headers={"Medlock-Patient": patient})


async def mix(market: Market, **fields: Any) -> Any:
    timed = events.dispensing(B, [], AT_MS + 1)
    event = {name: timed[name] for name in ("eventTime", "eventTimeZoneOffset")}
    return await market.b.post(
        "/events", document(event | fields | {"type": "TransformationEvent"})
    )


async def found(market: Market, recall: str) -> set[str]:
    return {each["patient"] for each in await market.patients(recall, BAGS, limit=1)}


@pytest.mark.parametrize("step", ["installing", "https://hospital.example/steps/implanting"])
@pytest.mark.parametrize("device", [VIAL, UNSENT, UNKNOWN])
async def test_an_implant_is_found(market: Market, step: str, device: str) -> None:
    await deliver(market)
    await give(market, "ann", names.link(device), bizStep=step)
    await give(market, "bob", names.link(SECOND), bizStep=step)
    assert await found(market, await market.recall(LOT)) == {"ann", "bob"}
    assert await found(market, await market.recall(device)) == {"ann"}
    assert (await market.item(SECOND))["status"] == "administered"


@pytest.mark.parametrize("step", ["installing", "dispensing", "https://ward.example/administering"])
@pytest.mark.parametrize("parent", [None, "urn:epc:id:gsrn:9521143.0000000001"])
async def test_a_pack_that_is_added_to_a_patient_leaves_the_stock(
    market: Market, step: str, parent: str | None
) -> None:
    await deliver(market)
    event = events.dispensing(B, [VIAL], AT_MS + 1) | {"action": "ADD", "bizStep": step}
    if parent:
        event |= {"type": "AssociationEvent", "parentID": parent, "childEPCs": event.pop("epcList")}
    given = await market.b.post("/events", document(event), headers={"Medlock-Patient": "ann"})
    assert given.status == 201, given.body
    path = f"{market.b.hospital.runner.url}/v1/supply/verdict?code={names.link(VIAL)}"
    assert not (await market.b.get(path)).document["dispensable"]
    assert await found(market, await market.recall(VIAL)) == {"ann"}
    await market.settled()
    assert b"differsFromLedger" not in (await market.third.get("/events")).body


@pytest.mark.parametrize("is_open", [False, True])
async def test_an_additive_named_by_lot_reaches_the_bags(market: Market, is_open: bool) -> None:
    await deliver(market)
    recall = await market.recall(LOT) if is_open else None
    batch, additive = "urn:example:batch:1", {"epcClass": names.link(LOT), "quantity": 1}
    await mix(market, transformationID=batch, inputQuantityList=[additive])
    await mix(market, transformationID=batch, outputEPCList=list(BAGS.values()))
    await give(market, "ann", BAGS["ann"])
    assert await found(market, recall or await market.recall(LOT)) == {"ann"}
    assert await found(market, await market.recall(VIAL)) == {"ann"}
    assert await found(market, await market.recall(OTHER_LOT)) == set()
    verdict = await read(market.b, "/v1/supply/verdict", code=BAGS["bob"])
    assert "recalled" in [finding["code"] for finding in verdict["findings"]]


async def test_one_vial_goes_into_two_infusions(market: Market) -> None:
    await deliver(market)
    for patient, bag in BAGS.items():
        mixed = await mix(market, inputEPCList=[names.link(VIAL)], outputEPCList=[bag])
        assert mixed.status == 201, mixed.body
        assert (await give(market, patient, bag)).status == 201
    for scope, expected in ((OTHER_LOT, ()), (SECOND, ()), (VIAL, BAGS), (LOT, BAGS)):
        assert await found(market, await market.recall(scope)) == set(expected), scope


@pytest.mark.parametrize("vial", [UNSENT, UNKNOWN])
async def test_a_rejected_infusion_is_listed_by_its_own_recalls(market: Market, vial: str) -> None:
    await deliver(market)
    await mix(market, inputEPCList=[names.link(vial)], outputEPCList=[BAGS["ann"]])
    await give(market, "ann", BAGS["ann"])
    # An unknown vial may be a misread one, so any recall of its product lists it.
    unsure = {"ann"} if vial == UNKNOWN else set()
    for scope, expected in ((SECOND, unsure), (vial, {"ann"}), (LOT, {"ann"})):
        assert await found(market, await market.recall(scope)) == expected, scope


@pytest.mark.parametrize(("spelling", "is_found"), [("l1", True), ("l10", False), ("l", False)])
async def test_a_lot_is_found_in_either_case(market: Market, spelling: str, is_found: bool) -> None:
    await deliver(market)
    await mix(market, inputEPCList=[names.link(VIAL)], outputEPCList=[BAGS["ann"]])
    await give(market, "ann", BAGS["ann"])
    await give(market, "bob", names.link(SECOND))
    rows = await market.patients(await market.recall(names.lot(PRODUCT, spelling)), BAGS, limit=1)
    cautions = {it["patient"]: it["dispensing"]["cautions"] for it in rows}
    assert cautions == {it: ["lot_unknown"] for it in BAGS if is_found}
    alerts = await market.a.get(f"{market.a.hospital.runner.url}/v1/supply/alerts")
    assert ("recall.held" in {it["kind"] for it in alerts.document["alerts"]}) == is_found


async def test_a_lot_beside_a_product_code_is_checked(market: Market) -> None:
    await market.register(PRODUCT)
    bags = [{"epcClass": names.link(it), "quantity": 5} for it in (LOT, f"01/{PRODUCT}")]
    made = events.commissioning("manufacturer", [], "L1", "2031-06-30", AT_MS)
    del made["ilmd"]
    sent = events.shipping("manufacturer", [], B, AT_MS + 1)
    await market.a.captured(*(it | {"quantityList": bags} for it in (made, sent)))
    await market.recall(LOT)
    url = f"{market.b.hospital.runner.url}/v1/supply/verdict"
    for label, codes in (({}, []), ({"lot": "L1"}, ["recalled"]), ({"lot": "L2"}, ["unknown"])):
        reply = await market.b.get(url, params={"code": f"(01){PRODUCT}", **label})
        assert [it["code"] for it in reply.document["findings"]] == codes


TOTE, CART, BOX = (names.sscc(number, B) for number in range(3))
STRAY_PRODUCT = names.gtin(10_104)
STRAY, STRAY_LOT = names.pack(STRAY_PRODUCT, "S9"), names.lot(STRAY_PRODUCT, "L9")
STRAY_PACKING = events.packing(B, TOTE, [STRAY], AT_MS + 2) | {"eventID": "urn:example:packing"}
DECLARED = {"errorDeclaration": {"declarationTime": STRAY_PACKING["eventTime"]}}
STRAY_AMOUNT = {"childQuantityList": [{"epcClass": names.link(STRAY_LOT), "quantity": 2}]}
with_any_grace_period = pytest.mark.parametrize(
    "market", [EpcisSettings(grace_ms=0), EpcisSettings()], indirect=True, ids=["final", "waiting"]
)


async def fill_tote(market: Market) -> None:
    """Gives the hospital a tote with a vial. The ledger has `STRAY` at its manufacturer."""
    await deliver(market)
    await market.register(STRAY_PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", [STRAY], "L9", "2031-06-30", AT_MS)
    )
    await market.b.captured(events.packing(B, TOTE, [VIAL], AT_MS + 1))


@pytest.mark.parametrize(
    "rejected",
    [
        [STRAY_PACKING],
        [events.packing(B, TOTE, [], AT_MS + 2) | STRAY_AMOUNT],
        [events.packing(B, BOX, [STRAY], AT_MS + 1), events.packing(B, TOTE, [BOX], AT_MS + 2)],
        [events.receiving(B, [UNKNOWN], AT_MS), STRAY_PACKING],
        [STRAY_PACKING | {"type": "AssociationEvent", "bizStep": "assembling"}],
    ],
    ids=["pack", "quantity", "box", "rolled back", "assembled"],
)
async def test_a_rejected_packing_reaches_the_patient(market: Market, rejected: list[Any]) -> None:
    await fill_tote(market)
    assert not (await market.b.capture(*rejected))["success"]
    await give(market, "ann", names.link(TOTE))
    for scope in (STRAY, STRAY_LOT, f"01/{STRAY_PRODUCT}"):
        recall = await market.recall(scope)
        rows = await market.patients(recall, BAGS, limit=1)
        assert (rows[0]["patient"], rows[0]["dispensing"]["cautions"]) == ("ann", ["lot_unknown"])
    shown = await read(market.third, f"/v1/recalls/{recall}")
    assert sum(row["dispensings"] for row in shown["progress"]) == len(rows)


async def test_a_rejected_packing_can_begin_a_refill(market: Market) -> None:
    await fill_tote(market)
    await give(market, "ann", names.link(TOTE))
    await market.b.capture(events.packing(B, TOTE, [STRAY], AT_MS + 10))
    await market.b.captured(events.packing(B, TOTE, [SECOND], AT_MS + 11))
    next_time = events.dispensing(B, [], AT_MS + 12)["eventTime"]
    await give(market, "bob", names.link(TOTE), eventTime=next_time)
    assert "bob" in await found(market, await market.recall(STRAY_LOT))


@with_any_grace_period
@pytest.mark.parametrize("used", [TOTE, CART])
async def test_a_rejected_packing_reaches_what_was_made_from_it(market: Market, used: str) -> None:
    await fill_tote(market)
    await market.b.captured(events.packing(B, CART, [TOTE], AT_MS + 2))
    await market.b.post("/events", document(STRAY_PACKING))
    goods = {"inputEPCList": [names.link(used)], "outputEPCList": [BAGS["ann"]]}
    await mix(market, **goods, eventTime=events.dispensing(B, [], AT_MS + 3)["eventTime"])
    await give(market, "ann", BAGS["ann"])
    assert await found(market, await market.recall(STRAY_LOT)) == {"ann"}


AGAIN = {"eventID": "urn:example:again"}


@with_any_grace_period
@pytest.mark.parametrize("goods", [STRAY, BOX], ids=["pack", "container"])
async def test_a_rejected_packing_counts_even_once_it_is_withdrawn(
    market: Market, goods: str
) -> None:
    await fill_tote(market)
    await give(market, "ann", names.link(TOTE))
    recall = await market.recall(STRAY_LOT)
    for change in ({}, AGAIN, AGAIN | DECLARED, DECLARED):
        packing = STRAY_PACKING | {"childEPCs": [names.link(goods)]}
        await market.b.post("/events", document(packing | change))
        assert await found(market, recall) == {"ann"}
    await market.pass_grace_period()
    assert await found(market, recall) == {"ann"}


@pytest.mark.parametrize("scope", [STRAY, STRAY_LOT])
@pytest.mark.parametrize("is_shipped", [False, True])
async def test_a_late_packing_renews_the_alert(
    market: Market, is_shipped: bool, scope: str
) -> None:
    async def is_alerted() -> bool:
        page = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
        return any(each["kind"] == "recall.dispensed" for each in page.document["alerts"])

    await fill_tote(market)
    if is_shipped:
        await market.a.captured(events.shipping("manufacturer", [STRAY], B, AT_MS + 1))
    await give(market, "ann", names.link(TOTE))
    answer = RecallAcknowledge(bytes.fromhex(await market.recall(scope)), (), (), 0, 0)
    await market.harness.submit(market.b.hospital.staff["service"], answer)
    assert ((await market.b.post("/events", document(STRAY_PACKING))).status == 201) == is_shipped
    assert await is_alerted()
    await market.harness.submit(market.b.hospital.staff["service"], answer)
    assert not await is_alerted()


@pytest.mark.parametrize("kind", ["AggregationEvent", "AssociationEvent"])
async def test_a_rejected_packing_lists_no_unknown_patient(market: Market, kind: str) -> None:
    await fill_tote(market)
    packing = document(STRAY_PACKING | {"type": kind})
    await market.b.post("/events", packing, headers={"Medlock-Patient": "ann"})
    assert await found(market, await market.recall(STRAY_LOT)) == {"ann"}


async def test_a_suppliers_rejected_packing_is_followed(market: Market) -> None:
    await deliver(market)
    await market.register(STRAY_PRODUCT)
    case, pallet = names.sscc(1), names.sscc(2)
    await market.a.capture(events.packing(A, case, [UNSENT], AT_MS + 1))
    await market.a.capture(events.packing(A, case, [STRAY], AT_MS + 2))
    await market.a.capture(events.packing(A, pallet, [case], AT_MS + 3))
    await market.a.capture(events.shipping(A, [pallet], B, AT_MS + 4))
    await give(market, "ann", names.link(pallet))
    assert (await market.item(pallet))["status"] == "dispensed"
    assert await found(market, await market.recall(STRAY_LOT)) == {"ann"}
    page = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
    assert "recall.dispensed" in [each["kind"] for each in page.document["alerts"]]


@with_any_grace_period
async def test_a_wholesaler_fills_an_empty_kit(market: Market) -> None:
    await fill_tote(market)
    await market.a.captured(events.shipping(A, [UNSENT], THIRD, AT_MS + 2))
    await market.third.post("/events", document(events.packing(THIRD, UNSENT, [STRAY], AT_MS + 3)))
    await market.third.post("/events", document(events.shipping(THIRD, [UNSENT], B, AT_MS + 4)))
    await give(market, "ann", names.link(UNSENT))
    assert await found(market, await market.recall(STRAY_LOT)) == {"ann"}


async def test_a_rejected_packing_in_an_intake_is_followed(market: Market) -> None:
    await fill_tote(market)
    bought = names.pack("04012345123456", "S1")
    file = document(
        events.commissioning(B, [bought], "L5", "2031-06-30", AT_MS),
        events.packing(B, BOX, [bought], AT_MS + 1),
        events.packing(B, BOX, [names.pack(STRAY_PRODUCT, "S8")], AT_MS + 2),
    )
    reply = await market.b.post("/capture", file, headers={"Medlock-Intake": "true"})
    assert not (await market.b.finished(reply.headers["Location"]))["success"]
    assert (await give(market, "ann", names.link(BOX))).status == 201
    assert await found(market, await market.recall(STRAY_LOT)) == {"ann"}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
@pytest.mark.parametrize("is_mixed", [False, True])
async def test_an_event_that_waited_leaves_no_doubt(market: Market, is_mixed: bool) -> None:
    await deliver(market)
    case = names.sscc(1)
    late = [events.packing(A, case, [UNSENT], AT_MS), events.shipping(A, [case], B, AT_MS)]
    if is_mixed:
        await mix(market, inputEPCList=[names.link(case)], outputEPCList=[BAGS["ann"]])
    await give(market, "ann", BAGS["ann"] if is_mixed else names.link(case))
    recall = await market.recall(OTHER_LOT)
    assert await found(market, recall) == {"ann"}
    await market.a.captured(*late)
    assert await found(market, recall) == set()
    page = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
    assert "recall.dispensed" not in [each["kind"] for each in page.document["alerts"]]


async def test_a_device_is_found_if_a_part_is_installed_in_it(market: Market) -> None:
    await deliver(market)
    event = events.dispensing(B, [VIAL], AT_MS + 1) | {"action": "ADD", "bizStep": "installing"}
    event |= {"type": "AssociationEvent", "parentID": names.link(SECOND)}
    event["childEPCs"] = event.pop("epcList")
    await market.b.post("/events", document(event), headers={"Medlock-Patient": "ann"})
    for each in (VIAL, SECOND):
        assert await found(market, await market.recall(each)) == {"ann"}
