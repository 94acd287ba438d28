"""A recall covers whatever may be its goods, and the scanner refuses goods that are in doubt."""

from typing import Any

import pytest

from gateway.hl7v2.message import parse
from ledger.schema.goods import ProductRegister
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, B, Market, read
from tests.gateway.epcis.http.recorded_goods import (
    KIT,
    NO_LOT,
    given,
    listed,
    share,
    shot,
    update,
    use,
    write,
)
from tests.gateway.epcis.http.stories import event, play
from tests.gateway.hl7v2.feeds import ADT, message, pid

NDC = {"coding": [{"system": "http://hl7.org/fhir/sid/ndc", "code": "52114010125"}]}
LOT = names.lot(PRODUCT, "NOTE2002")


def dose(drug: Any, note: str = "Well tolerated") -> Any:
    more = {"medicationCodeableConcept": drug, "note": [{"text": note}]}
    return use("MedicationAdministration", effectiveDateTime="2023", **more)


async def register_with_code(market: Market) -> None:
    action = ProductRegister(PRODUCT, None, 0, None, False, None, None, code="52114-101-25")
    await market.harness.submit(market.harness.a.staff["service"], action)


async def test_lists_a_products_code_and_a_lot_in_a_note(market: Market) -> None:
    await register_with_code(market)
    await write(market, "Coded", dose(NDC))
    await write(market, "Noted", dose({"text": "Vaccine"}, "Lot NOTE2002, exp 06/40"))
    await write(market, "Another", dose({"text": "Vaccine"}, "Lot NOTE2003, exp 06/40"))
    drug = await share(market, {"resourceType": "Medication", "code": NDC})
    await write(market, "Referring", given({"reference": drug}))
    await update(market, drug, code={"text": "Corrected"})
    found, unread = await listed(market, await market.recall(LOT))
    assert (found.keys(), unread) == ({"Coded", "Noted", "Referring"}, 0)
    assert [(row["gtin"], row["cautions"]) for row in found["Coded"]] == [("", [NO_LOT])]
    assert [row["lot"] for row in found["Noted"]] == ["NOTE2002"]
    searched = await market.harness.b.get("/MedicationAdministration?lot=NOTE2002", who="service")
    assert searched.document["total"] == 0, "a word is not a stated lot"


async def test_lists_a_products_code_in_a_message(market: Market) -> None:
    await register_with_code(market)
    coded = "52114010125^Vaccine^NDC"
    segments = {
        "Given": ("RAS^O17", f"RXA|0|1|20230201||{coded}"),
        "Dispensed": ("RDS^O13", f"RXD|1|7^Vaccine^L^{coded}"),
        "Placeholder": ("RDS^O13", f"RXD|1|{coded}{'|' * 16}N/A"),
        "Cleared": ("RDS^O13", f"RXD|1|{coded}{'|' * 16}NOTE2003"),
        "Refused": ("RAS^O17", f"RXA|0|1|20230201||{coded}{'|' * 15}RE"),
        "Local": ("RAS^O17", "RXA|0|1|20230201||52114010125^Vaccine^L"),
    }
    for family, (kind, segment) in segments.items():
        data = message(kind, 1, pid(family, f"{family}^Al"), "ORC|RE|1", segment)
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    found, _ = await listed(market, await market.recall(LOT))
    assert found.keys() == {"Given", "Dispensed", "Placeholder"}


@pytest.mark.parametrize("rejected", [dose(NDC), dose({"text": "Vaccine"}, "Lot NOTE2002")])
async def test_points_to_such_a_dose_if_it_was_rejected(market: Market, rejected: Any) -> None:
    await register_with_code(market)
    reply = await market.harness.b.post("/MedicationAdministration", rejected | {"status": 1})
    assert reply.status in {400, 422}
    page = await read(market.b, f"/v1/recalls/{await market.recall(LOT)}/records")
    assert "rejected" in page["gaps"]


@pytest.mark.parametrize("goods", ["5", "#a"])
async def test_a_kits_recall_lists_a_record_of_its_contents(market: Market, goods: str) -> None:
    assert not [code async for code in play(market, f"M commissioning {goods}")]
    await market.register(KIT)
    now_ms, tray = int(market.harness.clock.now_s * 1_000), names.pack(KIT, "T")
    packing = event(f"M packing case {goods}", PRODUCT, now_ms)
    packing |= {"type": "AssociationEvent", "parentID": names.link(tray)}
    made = events.commissioning("manufacturer", [tray], "TRAY1", "2031-06-30", AT_MS)
    await market.a.captured(made, packing)
    await write(market, "Inside", shot("L1", PRODUCT))
    await write(market, "Another", shot("L2", PRODUCT))
    found, _ = await listed(market, await market.recall(names.lot(KIT, "TRAY1")))
    assert {name: rows[0]["cautions"] for name, rows in found.items()} == {"Inside": [NO_LOT]}


async def findings(market: Market, name: str) -> list[str]:
    verdict = await read(market.b, "/v1/supply/verdict", code=name)
    return [finding["code"] for finding in verdict["findings"]]


async def test_the_scanner_refuses_a_recalled_lot_in_another_case(market: Market) -> None:
    story = "M commissioning 5, M shipping 5 >H, H receiving 5"
    assert not [code async for code in play(market, story, lot="Mx1001")]
    recalled = names.lot(PRODUCT, "MX1001")
    await market.recall(recalled)
    assert await findings(market, names.lot(PRODUCT, "Mx1001")) == ["recalled"]


async def test_the_scanner_refuses_a_pack_given_with_a_custom_step(market: Market) -> None:
    story = "M commissioning #a, M shipping #a >H, H receiving #a"
    assert not [code async for code in play(market, story)]
    pack, now_ms = names.pack(PRODUCT, "a"), int(market.harness.clock.now_s * 1_000)
    infusing = events.dispensing(B, [pack], now_ms) | {"bizStep": "https://example.org/infusing"}
    reply = await market.b.post("/events", document(infusing), headers={"Medlock-Patient": "ann"})
    assert reply.status == 201, reply.body
    assert await findings(market, pack) == ["administered"]
