"""A recall lists whatever a member reported as given, mixed or sold, even in a rejected event."""

from typing import Any

import pytest

from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, B, Market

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
    assert (market.item(SECOND).status == "administered") == (step == "installing")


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
    assert (await give(market, "bob", BAGS["bob"])).status != 201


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
    for scope, expected in ((SECOND, set()), (vial, {"ann"}), (LOT, {"ann"})):
        assert await found(market, await market.recall(scope)) == expected, scope
