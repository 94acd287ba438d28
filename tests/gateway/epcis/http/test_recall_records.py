"""A recall finds the patients whose FHIR records or HL7 v2 messages name the goods."""

import asyncio
import cProfile
import itertools
import json
import tracemalloc
from base64 import b64encode
from dataclasses import replace
from datetime import UTC
from functools import reduce
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from chain.exact_json import Number
from client.builder import Provision
from client.crypto.category import Recipient
from client.endpoints import SUPPLY_ALERTS
from gateway.core.failures import FailurePosition
from gateway.epcis.service.supply import EpcisSettings
from gateway.fhir.goods import as_used, goods_in
from gateway.fhir.names import extensions
from gateway.fhir.search.extract import Extractor
from gateway.hl7v2.history import MessageHistory
from gateway.hl7v2.message import Rejected, parse
from gateway.index.record_index_follower import RecordIndexUpdater
from gateway.index.search.tables import CURSOR
from gateway.records.writing import Destination
from ledger.access.decision import target_of
from ledger.ids import emergency_summary, owner_of, restricted_category
from ledger.schema.consortium import OrganizationReinstate, OrganizationSuspend
from ledger.schema.identity import PrincipalBlock
from ledger.schema.person import PatientMerge
from ledger.schema.quality import RecallAcknowledge
from ledger.schema.record import RecordRetract
from ledger.state import decoded
from storage.errors import AttachmentDamaged
from supply.epcis.facts import hidden_serial
from testnet.goods import events, names
from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, B, Market, commissioning
from tests.gateway.epcis.http.recorded_goods import (
    ALONE,
    CASE,
    DRUG,
    FIRST,
    FOREIGN,
    GS1,
    LOT,
    MIXTURE,
    NEITHER,
    NO_LOT,
    NO_PRODUCT,
    NO_SERIAL,
    OTHER,
    PUBLIC,
    SECOND,
    SERIAL,
    SUBJECT,
    alert_kinds,
    coded,
    device,
    dispense,
    given,
    implant,
    listed,
    share,
    shot,
    update,
    use,
    write,
)
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.following import paused
from tests.gateway.hl7v2.feeds import ADT, MRN, merge, message, pid
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import patient, transaction
from tests.gateway.http.helpers import erase, save_wallets, vote
from tests.support.waiting import async_until

RESTRICTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}


def noted(code: str = "30959-1", **value: Any) -> Any:
    part = {"code": {"coding": [{"code": code}]}, **value}
    return use("Observation", status="final", code={"text": "Dose"}, component=[part])


def labeled(barcode: str) -> Any:
    return {"identifier": {"type": {"coding": [{"code": "UDI"}]}, "value": barcode}}


def extended(name: str, **value: Any) -> Any:
    lot = {"url": f"https://example.org/{name}", **(value or {"valueString": "L1"})}
    return given({"display": "Heparin"}, extension=[lot])


def around(kind: str, inner: Any, **more: Any) -> Any:
    link = {"url": "https://example.org/part", "valueReference": {"reference": "#i"}}
    return use(kind, code={"text": "x"}, contained=[inner | {"id": "i"}], extension=[link], **more)


RAW_DRUG = {"resourceType": "Medication", "batch": {"lotNumber": f"01{PRODUCT}10L1"}}
BLEND = {"resourceType": "Medication", "ingredient": [{"itemCodeableConcept": coded(PRODUCT)}]}
CHARGE = use("ChargeItem", status="billed", code=coded(""), productCodeableConcept=coded(PRODUCT))
SUPPLY = device(resourceType="SupplyDelivery", suppliedItem={"itemCodeableConcept": coded(PRODUCT)})
SCAN = {"url": "https://example.org/scan", "extension": [{"url": "lotNumber", "valueString": "L1"}]}
BATCH = {"url": "https://example.org/lotNumber", "valueIdentifier": {"value": "L1"}}
STENT = {"manipulated": {"display": "Stent"}, "extension": [BATCH]}
SCREW = {"manipulated": {"display": "Screw", "extension": [BATCH]}}
LOT_IDENTIFIER = {"type": {"coding": [{"code": "LOT"}]}, "value": "L1"}
SCANNED = b64encode(f"]d201{PRODUCT}10L1\x1d21{SERIAL}".encode()).decode()
INFUSION = use("MedicationAdministration", medicationCodeableConcept=coded(PRODUCT))
INFUSION["effectiveDateTime"] = "2023"
SISTER = f"(01){PRODUCT}(10)L2(21)S2"
CARRIERS = [{"carrierHRF": f"(01){PRODUCT}(10)L2"}, {"carrierHRF": f"(01){OTHER}(10)L1"}]
DOSED = given({"reference": "#d"}, contained=[DRUG | {"id": "d"}])
MEDICINE = {"resourceType": "Medication", "id": "d", "extension": [BATCH | {"url": "batch"}]}
INVOICE = use("Invoice", status="issued", extension=[BATCH | {"url": "urn:DAV-Chargenbezeichnung"}])

# Each row has the cautions in a recall of the lot, the product and the pack. None is not listed.
CHARTS: dict[str, tuple[list[Any], str | None, str | None, str | None]] = {
    "Vaccine": ([shot("l1", PRODUCT[1:])], "", "", NO_SERIAL),
    "Restricted": ([shot("L1", PRODUCT, meta={"security": [RESTRICTED]})], "", "", NO_SERIAL),
    "Case": ([shot("L1", CASE)], "", "", NO_SERIAL),
    "Uncoded": ([shot("L1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Competitor": ([shot("L1", OTHER)], None, None, None),
    "Declined": ([shot("L1", PRODUCT, status="not-done")], None, None, None),
    "Printed": ([implant(f"(01){PRODUCT}(10)L1(21){SERIAL}")], "", "", ""),
    "Scanned": ([device(udiCarrier=[{"carrierAIDC": SCANNED}])], "", "", ""),
    "Serialized": ([implant(f"https://id.gs1.org/{PACK}")], "", "", ""),
    "Serial": ([device(serialNumber=SERIAL)], NO_PRODUCT, NO_PRODUCT, NO_PRODUCT),
    "Model": ([device(udiCarrier=[{"deviceIdentifier": PRODUCT}])], NO_LOT, "", NO_SERIAL),
    "Unseparated": ([implant(f"01{PRODUCT}10L121{SERIAL}")], NO_LOT, "", NO_SERIAL),
    "Labeled": ([shot("Lot# L1/D7")], *(f"{NO_PRODUCT} {NO_LOT}",) * 2, NEITHER),
    "Component": ([noted(valueString="L1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Concept": ([noted(valueCodeableConcept={"text": "L1"})], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Identified": ([device(identifier=[LOT_IDENTIFIER])], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Report": ([around("DiagnosticReport", DRUG, status="final")], "", "", NO_SERIAL),
    "Measured": ([around("Observation", DRUG, status="final")], "", "", NO_SERIAL),
    "Ordered": ([around("ServiceRequest", DRUG, intent="order")], None, None, None),
    "Raw": ([shot(f"01{PRODUCT}1740063010L1")], "", "", NO_SERIAL),
    "Stamped": ([device(lotNumber=f"01{PRODUCT}10L1")], "", "", NO_SERIAL),
    "Numbered": ([device(serialNumber=f"01{PRODUCT}21{SERIAL}")], "", "", ""),
    "Batch": ([RAW_DRUG, given(FIRST)], "", "", NO_SERIAL),
    "Hibcc": ([implant("+H123/$$7L1", lotNumber="L1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Contained": ([DOSED], "", "", NO_SERIAL),
    "Mixed": ([DRUG, MIXTURE, given(SECOND)], "", "", NO_SERIAL),
    "Withdrawn": ([DRUG, given(FIRST, status="entered-in-error")], None, None, None),
    "Diluent": ([shot("V7, L1", OTHER)], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Untyped": ([device(identifier=[{"value": f"(01){PRODUCT}(10)L1"}])], "", "", NO_SERIAL),
    "Linked": ([given({"identifier": {"value": f"https://id.gs1.org/{PACK}"}})], "", "", ""),
    "Bedside": ([device(type={"coding": [{"code": f"01{PRODUCT}10L1"}]})], "", "", NO_SERIAL),
    "Referred": ([given({"identifier": LOT_IDENTIFIER})], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Vendor": ([extended("medicationLotNumber")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Slot": ([extended("slot")], None, None, None),
    "Lookalike": (
        [shot("L1", identifier=[{"value": f"01{OTHER}"}])],
        *(NO_PRODUCT, NO_PRODUCT, NEITHER),
    ),
    "Blank": ([shot("N/A", PRODUCT)], NO_LOT, "", NO_SERIAL),
    "Charged": ([CHARGE], NO_LOT, "", NO_SERIAL),
    "Supplied": ([SUPPLY], NO_LOT, "", NO_SERIAL),
    "Blended": ([BLEND, given(FIRST)], NO_LOT, "", NO_SERIAL),
    "Nested": ([given({"display": "x"}, extension=[SCAN])], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Batched": ([given({"display": "x"}, extension=[BATCH])], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Headed": ([device(type=coded(PRODUCT), serialNumber=f"SN{SERIAL}")], NO_LOT, "", NO_SERIAL),
    "Pumped": ([INFUSION | {"device": [labeled(FOREIGN)]}], NO_LOT, "", NO_SERIAL),
    "Sutured": ([use("Procedure", usedReference=[labeled(FOREIGN), labeled(ALONE)])], "", "", ""),
    "Crossed": ([device(udiCarrier=CARRIERS)], None, "", None),
    "Twins": ([device(udiCarrier=[{"carrierHRF": it} for it in (ALONE, FOREIGN)])], "", "", ""),
    "Compound": ([noted("30955-9&30959-1", valueString="L1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Pacemaker": ([noted("720899", valueString=SERIAL)], NO_PRODUCT, NO_PRODUCT, NO_PRODUCT),
    "Paired": ([device(udiCarrier=[{"carrierHRF": it} for it in (ALONE, SISTER)])], "", "", ""),
    "Tilde": ([noted(valueString="L2~L1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Code": ([extended("lotNumber", valueCode="L1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Second": ([device(udiCarrier=CARRIERS, serialNumber=SERIAL)], "", "", ""),
    "Focal": ([use("Procedure", focalDevice=[STENT])], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Deep": ([use("Procedure", focalDevice=[SCREW])], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Lines": ([noted(valueString="Z9\nL1")], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Bare": ([DOSED | {"contained": [MEDICINE]}], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Invoiced": ([INVOICE], NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Abandoned": ([around("Procedure", shot("L1", PRODUCT), status="not-done")], "", "", NO_SERIAL),
    "Unattempted": ([around("Procedure", DRUG, status="not-done")], None, None, None),
    "Struck": ([around("Procedure", shot("L1", PRODUCT, status="not-done"))], None, None, None),
    "Untaken": (
        [DRUG, use("MedicationStatement", status="not-taken", medicationReference=FIRST)],
        *(None, None, None),
    ),
    "Identifier": ([noted("74711-3", valueString=f"{ALONE}^^1.2.3^ISO")], "", "", ""),
    "Careted": ([noted("74711-3", valueString=f"{SISTER}^{ALONE}")], "", "", ""),
    "Assigned": ([noted("74711-3", valueString=f"{SISTER}^^1.2.3^ISO")], None, "", None),
    "Wordy": ([shot("Z9 " * 200 + "L1")], *("partly_indexed",) * 3),
    "Flood": ([shot(",".join(map(str, range(300))))], *("partly_indexed",) * 3),
}


async def recalled_lot(market: Market) -> str:
    await market.register(PRODUCT)
    return await market.recall(LOT)


@pytest.mark.slow
@pytest.mark.parametrize("is_hidden", [False, True])
async def test_finds_goods_wherever_a_record_names_them(market: Market, is_hidden: bool) -> None:
    pack = PACK
    if is_hidden:
        await market.share(secret := await market.hide(), B)
        pack = PACK.replace(SERIAL, hidden_serial(secret, PRODUCT, SERIAL))
    else:
        await market.register(PRODUCT)
    await market.a.captured(commissioning())
    for family, (resources, *_) in CHARTS.items():
        await write(market, family, *resources)
    for column, scope in enumerate((LOT, f"01/{PRODUCT}", pack), 1):
        found, unread = await listed(market, await market.recall(scope))
        cautions = {family: " ".join(record["cautions"]) for family, (record,) in found.items()}
        assert cautions == {
            name: it[column] for name, it in CHARTS.items() if it[column] is not None
        }
        assert unread == 0


@pytest.mark.parametrize(
    "more",
    [
        {"device": [labeled(FOREIGN)]},
        {"usedReference": [{"identifier": {"type": {"coding": [{"code": "SNO"}]}, "value": "7"}}]},
        {"contained": [device(lotNumber="Z9", type=coded(OTHER))]},
        {"extension": [as_used((OTHER, "Z9", "Z8"))]},
    ],
    ids=lambda it: next(iter(it)),
)
def test_another_product_hides_no_goods(more: dict[str, list[Any]]) -> None:
    for family, (resources, *_) in CHARTS.items():
        for each in resources:
            both = each | {name: [*each.get(name, ()), *it] for name, it in more.items()}
            assert set(goods_in(each)) <= set(goods_in(both)), family


async def test_finds_a_lot_in_any_type_of_result(market: Market) -> None:
    results = ["ST|Z9~0012345", "CWE|0012345~Z9", "NM|0012345", "ST|0012345^Pfizer", "EI|0012345^X"]
    await write(market, "Integer", noted(valueInteger=77123))
    expected = {"77123": {"Integer"}, "0012345": set()}
    for at, (kind, each) in enumerate(itertools.product(("ORU^R01", "ADT^A08"), results)):
        obx = "OBX|1|{}|30959-1^^LN||{}||||||F".format(*each.split("|"))
        order = [f"OBR|1||{at}|PANEL"] if kind == "ORU^R01" else []
        data = message(kind, 1, pid(str(at), f"{at}^Al"), *order, obx)
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
        expected["0012345"].add(str(at))
    await market.register(PRODUCT)
    for lot, families in expected.items():
        recall = await market.recall(f"01/{PRODUCT}/10/{quote(lot, safe='')}")
        assert set((await listed(market, recall))[0]) == families


async def test_only_another_known_pack_rules_out_a_hidden_serial_number(market: Market) -> None:
    await market.share(secret := await market.hide(), B)
    for serial in ("0012345", "777"):
        await market.a.captured(commissioning(names.pack(PRODUCT, serial)))
    for family, text in (("Typed", "12345"), ("Spared", "777")):
        await write(market, family, device(type=coded(PRODUCT), lotNumber="L1", serialNumber=text))
    pack = names.pack(PRODUCT, hidden_serial(secret, PRODUCT, "0012345"))
    found, _ = await listed(market, await market.recall(pack))
    assert {name: it["cautions"] for name, (it,) in found.items()} == {"Typed": [NO_SERIAL]}


async def test_a_recalled_component_leads_only_to_its_own_device(market: Market) -> None:
    async def shared(hospital: Any = market.harness.b, **more: Any) -> Any:
        reply = await hospital.post("/Device", {"resourceType": "Device"} | PUBLIC | more)
        assert reply.status == 201, reply.body
        return {"reference": f"Device/{reply.document['id']}"}

    async def operated(family: str, **more: Any) -> Any:
        found = await shared(**more)
        await write(market, family, use("Procedure", focalDevice=[{"manipulated": found}]))
        return found

    recalled: Any = {"lotNumber": "L1", "type": coded(PRODUCT)}
    system = await operated("Affected")
    await shared(parent=await shared(parent=system), **recalled)
    await operated("Sibling", parent=system, lotNumber="L2")
    await shared(parent=await operated("Mistaken"), status="entered-in-error", **recalled)
    await shared(market.harness.a, parent=await operated("Framed"), **recalled)
    await write(market, "Wearer", device(parent=await operated("Bystander"), **recalled))
    found, _ = await listed(market, await recalled_lot(market))
    cautions = {name: it["cautions"] for name, (it,) in found.items()}
    assert cautions == {"Affected": [NO_LOT], "Wearer": []}


def compounding(inputs: Any, bag: str, lot: str) -> Any:
    timed = {name: commissioning()[name] for name in ("eventTime", "eventTimeZoneOffset")}
    outputs = {"outputEPCList": [bag], "ilmd": {"cbvmda:lotNumber": lot}}
    return timed | {"type": "TransformationEvent"} | inputs | outputs


@pytest.mark.parametrize("case", ["shipped", "unreported", "recalled"])
async def test_another_members_bag_needs_the_whole_lot_unless_it_was_shipped_here(
    market: Market, case: str
) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    recall = await market.recall(LOT) if case == "recalled" else ""
    await market.pass_time(3_600)
    shipping = events.shipping("manufacturer", [], B, int(market.harness.clock.now_s * 1_000))
    inputs = {"inputEPCList": [names.link(PACK)], "eventTime": shipping["eventTime"]}
    job = await market.a.capture(compounding(inputs, "urn:bag:1", "2027"))
    assert job["success"] == (case != "recalled")
    if case != "unreported":
        await market.a.capture(shipping | {"epcList": ["urn:bag:1"]})
    for family, lot in (("Whole", "2027"), ("Part", "2027-01-04")):
        await write(market, family, shot(lot))
    found, _ = await listed(market, recall or await market.recall(LOT))
    assert set(found) == ({"Whole", "Part"} if case == "shipped" else {"Whole"})


@pytest.mark.parametrize("is_recalled_first", [False, True])
@pytest.mark.parametrize("used", [PACK, LOT, f"01/{PRODUCT}"])
@pytest.mark.parametrize("steps", [1, 2])
async def test_finds_a_compounded_bag_by_the_lot_on_its_label(
    market: Market, steps: int, used: str, is_recalled_first: bool
) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning(), events.shipping("manufacturer", [PACK], B, AT_MS))
    await market.b.captured(events.receiving(B, [PACK], AT_MS))
    await write(market, "Typed", shot(f"Lot CMP{steps}"))
    await write(market, "Spared", shot("CMP9"), shot(f"CMP{steps}", OTHER))
    data = message("RAS^O17", 1, pid("1"), "ORC|RE", f"RXA|0|1|20230201||1^Bag{'|' * 10}cmp{steps}")
    await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    recall = await market.recall(LOT) if is_recalled_first else ""
    url = market.harness.b.runner.url + SUPPLY_ALERTS.path
    assert "recall.dispensed" not in str((await market.b.get(url)).document)

    inputs: Any = {"inputQuantityList": [{"epcClass": names.link(used), "quantity": 1}]}
    inputs = {"inputEPCList": [names.link(PACK)]} if used == PACK else inputs
    for step in range(1, steps + 1):
        await market.b.capture(compounding(inputs, f"urn:bag:{step}", f"CMP{step}"))
        inputs = {"inputEPCList": [f"urn:bag:{step}"]}
    found, _ = await listed(market, recall or await market.recall(LOT))
    doubts = [NO_PRODUCT] if used in {PACK, LOT} else [NO_PRODUCT, NO_LOT]
    expected = {"Ames": doubts, "Typed": [NO_PRODUCT, NO_LOT]}
    assert {name: it["cautions"] for name, (it,) in found.items()} == expected
    assert "recall.dispensed" in str((await market.b.get(url)).document)


async def test_follows_references_to_shared_drugs_and_devices(market: Market) -> None:
    hospital, shared = market.harness.b, []
    for each in (DRUG, {"resourceType": "Device", "lotNumber": "L1", "serialNumber": "S"}):
        public = {"meta": {"tag": [{"system": "urn:medlock:category", "code": "public"}]}}
        reply = await hospital.post(f"/{each['resourceType']}", each | public)
        assert reply.status == 201, reply.body
        shared.append({"reference": f"{each['resourceType']}/{reply.document['id']}"})
    drug, pump = shared
    uses = {
        "medication.lot=l1": given(drug),
        f"medication.gtin={PRODUCT}": use("MedicationDispense", medicationReference=drug),
        f"medication.lot={PRODUCT}|L1": use("MedicationStatement", medicationReference=drug),
        "device.lot=|L1": use("Procedure", focalDevice=[{"manipulated": pump}]),
        "device.serial=S": use("DeviceUseStatement", device=pump),
        "lot=L1": shot("L1"),
    }
    await write(
        market, "Ordered", use("MedicationRequest", medicationReference=drug, intent="plan")
    )
    for query, each in uses.items():
        await write(market, kind := each["resourceType"], each)
        reply = await hospital.get(f"/{kind}?{query}", who="service")
        assert reply.document.get("total") == 1, reply.body
        assert (await hospital.get(f"/{kind}?{query}0", who="service")).document["total"] == 0
    vaccine = {"url": "https://example.org/administered-product", "valueReference": drug}
    await write(market, "Extended", shot("unknown", extension=[vaccine]))
    found, _ = await listed(market, await recalled_lot(market))
    assert set(found) == {"Extended", *(each["resourceType"] for each in uses.values())}


@pytest.mark.parametrize("author", ["a", "b"])
async def test_a_dose_keeps_its_lot_if_the_shared_drug_changes(market: Market, author: str) -> None:
    harness = market.harness
    drug = DRUG | {"meta": {"tag": [{"system": "urn:medlock:category", "code": "public"}]}}
    hospital, recall = getattr(harness, author), await recalled_lot(market)
    drug |= {"id": (await hospital.post("/Medication", drug)).document["id"]}
    path = f"Medication/{drug['id']}"
    await harness.settled()
    await write(market, "Before", given({"reference": path}))
    reply = await hospital.put(f"/{path}", drug | {"batch": {"lotNumber": "L2"}})
    assert reply.status == 200, reply.body
    await harness.settled()
    await write(market, "After", given({"reference": path}))
    await write(market, "Versioned", given({"reference": f"{path}/_history/1"}))
    # Only its author's own records prevent the deletion of a Medication.
    assert (await hospital.delete(f"/{path}")).status == (204 if author == "a" else 409)
    await harness.settled()
    assert set((await listed(market, recall))[0]) == {"Before", "Versioned"}
    await harness.b.gateway.rebuild.reindex()
    assert set((await listed(market, recall))[0]) == {"Before", "Versioned"}


def nested(levels: int) -> Any:
    inner = {"extension": [nested(levels - 1)]} if levels else {"valueString": "x"}
    return {"url": "urn:x", **inner}


HOSTILE: dict[str, Any] = {
    "nothing": {},
    "deep": {"code": {"text": "Heparin", "extension": [nested(30)]}},
    "recursive": reduce(lambda it, _: {"ingredient": [it]}, range(30), {"code": {"text": "x"}}),
    "null": {"code": None, "form": "x", "ingredient": [{"strength": {"numerator": [[]]}}]},
    "invalid": {"code": {"coding": [{"code": " ", "system": 1}]}},
    "dangling": {
        "code": {"extension": [{"url": "urn:x", "valueReference": {"reference": "Patient/0"}}]}
    },
    "large": {"code": {"text": "x" * 70_000}},
    "no JSON": None,
}


@pytest.mark.parametrize("change", HOSTILE)
async def test_another_members_drug_blocks_no_order_or_dose(market: Market, change: str) -> None:
    async def order(at: int, *segments: str) -> Any:
        data = message("RDE^O11", at, pid("1"), *segments)
        await hospital.gateway.intake.accept(ADT, data, parse(data))
        (entry,) = (await hospital.get("/MedicationRequest", who="service")).document["entry"]
        return entry["resource"]

    hospital, author = market.harness.b, market.harness.a.gateway
    drug = {"reference": await share(market, DRUG, "a")}
    await write(market, "Early", given(drug))
    active = await order(1, "ORC|NW|1", "RXE||7^Heparin")
    del active["medicationCodeableConcept"]
    path = f"/MedicationRequest/{active['id']}"
    assert (await hospital.put(path, active | {"medicationReference": drug})).status == 200
    record = bytes.fromhex(drug["reference"].partition("/")[2])
    to = Destination(owner_of(record), target_of(decoded(author.chain.state), record).category)
    content = b"{" if HOSTILE[change] is None else json.dumps(DRUG | HOSTILE[change]).encode()
    await author.writer.write(
        [to], lambda it: it.amend(to, record, 2, content), actor=author.chain.wallet.principal
    )
    await market.pass_time(3_600)

    assert (await order(40, "ORC|HD|1"))["status"] == "on-hold"
    ended = await order(50, "ORC|DC|1")
    assert (ended["status"], ended["medicationReference"]) == ("stopped", drug)
    chart = await hospital.get(f"/{ended['subject']['reference']}/$everything", who="service")
    assert chart.status == 200
    own = [entry for entry in chart.document["entry"] if entry["search"]["mode"] == "match"]
    assert len(json.dumps(own)) < 20_000
    assert change != "nothing" or b"shared-medication" in chart.body
    late = await write(market, "Late", given(drug))
    assert (await hospital.get(f"/Patient/{late.hex()}/$everything")).status == 200
    recall = await recalled_lot(market)
    (dose,) = (await listed(market, recall))[0]["Early"]
    await update(market, dose["reference"], status="stopped")
    assert "Early" in (await listed(market, recall))[0]


async def test_a_former_lot_is_possible_until_the_reference_changes(market: Market) -> None:
    async def cautions() -> list[list[str]]:
        return [it["cautions"] for it in (await listed(market, recall))[0].get("Ames", ())]

    recall, drug = await recalled_lot(market), await share(market, DRUG)
    await write(market, "Ames", given({"reference": drug}))
    ((record,),) = (await listed(market, recall))[0].values()
    dose = record["reference"]
    assert await cautions() == [[]]
    await update(market, drug, batch={"lotNumber": "L2"})
    assert await cautions() == [[NO_LOT]]
    assert await update(market, dose) == "1"
    assert await update(market, dose, status="stopped") == await update(market, dose) == "2"
    assert await cautions() == [[NO_LOT]]
    await update(market, dose, medicationReference={"reference": f"{drug}/_history/2"})
    assert await cautions() == []


@pytest.mark.parametrize(("count", "more"), [(20, []), (300, ["partly_indexed"])])
async def test_a_dose_keeps_many_lots(market: Market, count: int, more: list[str]) -> None:
    parts = [
        DRUG | {"id": f"d{it}", "batch": {"lotNumber": f"L{it}"}} for it in range(count, 0, -1)
    ]
    used = [{"itemReference": {"reference": f"#{it['id']}"}} for it in parts]
    drug = await share(market, MIXTURE | {"contained": parts, "ingredient": used})
    await write(market, "Ames", given({"reference": drug}))
    await update(market, drug, contained=parts[:1], ingredient=used[:1])
    found, _ = await listed(market, await recalled_lot(market))
    assert [it["cautions"] for it in found["Ames"]] == [[*more, NO_LOT]]


@pytest.mark.parametrize(("kind", "value"), [("LOT", "Z9"), ("UDI", "(10)\t(99)x")])
async def test_new_lots_displace_no_earlier_one(market: Market, kind: str, value: str) -> None:
    recall, drug = await recalled_lot(market), await share(market, DRUG)
    await write(market, "Ames", given({"reference": drug}))
    (dose,) = (await listed(market, recall))[0]["Ames"]
    number = {"type": {"coding": [{"code": kind}]}, "value": value}
    flood = [{"itemReference": {"identifier": number}}] * 257
    bare = {"id": drug.partition("/")[2], "resourceType": "Medication"} | PUBLIC
    for change in ({"ingredient": flood}, {"batch": {"lotNumber": "Z9"}}):
        assert (await market.harness.b.put(f"/{drug}", bare | change)).status == 200
        await update(market, dose["reference"], note=[{"text": next(iter(change))}])
        assert "Ames" in (await listed(market, recall))[0]


async def test_a_shared_drugs_description_cannot_be_searched_or_forged(market: Market) -> None:
    drug = await share(market, DRUG | {"batch": {"lotNumber": "L2"}})
    forged = extensions("shared-medication", as_used((PRODUCT, "L1", "")))
    await write(market, "Ames", given({"reference": drug, "extension": [forged]}))
    assert await listed(market, await recalled_lot(market)) == ({}, 0)
    for query in (f"gtin={PRODUCT}", "lot=L2", "lot:missing=false"):
        url, scope = f"/MedicationAdministration?{query}", "system/MedicationAdministration.rs"
        assert (await market.harness.b.get(url, who="service", scope=scope)).document["total"] == 0


@pytest.mark.parametrize("code", ["30959-1", "30955-9&30959-1", "720899", "720962"])
def test_a_lot_or_serial_number_may_be_a_number(code: str) -> None:
    (goods,) = Extractor(UTC).entry(noted(code, valueInteger=Number("77123"))).goods
    assert "77123" in goods


def test_a_repeated_code_does_not_multiply_the_work() -> None:
    def calls(size: int) -> int:
        code: Any = {"coding": [{"code": "30959-1"}] * size}
        with cProfile.Profile() as profile:
            list(goods_in({"code": code, "valueString": "L1," * size}))
        return sum(each.callcount for each in profile.getstats())

    assert calls(200) < 2.5 * calls(100)


async def test_a_number_that_another_patient_has_is_no_alias(market: Market) -> None:
    numbers = [{"system": "urn:insurer", "value": it} for it in ("7", "8")]
    for bundle in (
        transaction(patient("Ames", identifier=numbers), shot("L1")),
        transaction(patient("Bell", identifier=[{"system": MRN, "value": "7"}])),
    ):
        assert (await market.harness.b.post("", bundle)).status == 200
    url = f"{market.harness.b.runner.url}/v1/recalls/{await recalled_lot(market)}/records"
    (row,) = (await market.b.get(url)).document["items"]
    assert (row["numbers"], row["aliases"]) == (["7", "8"], [row["patient"], "8"])


async def test_follows_references_that_have_only_an_identifier(market: Market) -> None:
    def named(value: str, system: str = "urn:stock") -> Any:
        return {"identifier": {"value": value} | ({"system": system} if system else {})}

    drug, pump = named("drug"), named("pump")
    mixture = {"resourceType": "Medication", "ingredient": [{"itemReference": drug}]}
    suspected = {"resourceType": "AdverseEvent", "actuality": "actual", "subject": SUBJECT}
    charts = {
        "Given": (True, given(drug)),
        "Systemless": (True, given(named("drug", ""))),
        "Dispensed": (True, use("MedicationDispense", medicationReference=drug)),
        "Mixed": (True, mixture, given(FIRST)),
        "Contained": (True, given({"reference": "#d"}, contained=[mixture | {"id": "d"}])),
        "Infused": (True, given(named("saline"), device=[pump])),
        "Worn": (True, use("DeviceUseStatement", device=pump)),
        "Implanted": (True, use("Procedure", focalDevice=[{"manipulated": pump}])),
        "Used": (True, use("Procedure", usedReference=[named("powder")])),
        "Part": (True, device(parent=pump)),
        "Reported": (True, around("DiagnosticReport", given(drug), status="final")),
        "Skipped": (False, around("Observation", given(drug, status="not-done"), status="final")),
        "Planned": (False, around("ServiceRequest", given(drug), intent="plan")),
        "Analyzed": (False, noted(valueString="x") | {"device": pump}),
        "Harmed": (True, suspected | {"suspectEntity": [{"instance": drug}]}),
        "Elsewhere": (False, given(named("drug", "urn:other"))),
        "Namesake": (False, given(named("saline"), performer=[{"actor": drug}])),
        "Withdrawn": (False, given(drug, status="entered-in-error")),
        "Ordered": (False, use("MedicationRequest", medicationReference=drug, intent="plan")),
    }
    powder = {"resourceType": "Substance", "code": coded(PRODUCT)}
    for name, each in {
        "drug": DRUG,
        "pump": {"resourceType": "Device", "lotNumber": "L1"},
        "powder": powder | {"instance": [named("L1")]},
    }.items():
        public = {"meta": {"tag": [{"system": "urn:medlock:category", "code": "public"}]}}
        shared = each | public | {"identifier": [named(name)["identifier"]]}
        reply = await market.harness.b.post(f"/{each['resourceType']}", shared)
        assert reply.status == 201, reply.body
    for family, (_, *resources) in charts.items():
        await write(market, family, *resources)
    found, _ = await listed(market, await recalled_lot(market))
    assert set(found) == {family for family, it in charts.items() if it[0]}
    assert all(NO_LOT in record["cautions"] for (record,) in found.values())


async def test_a_dose_counts_even_in_a_canceled_report(market: Market) -> None:
    report = around("DiagnosticReport", given(FIRST), status="cancelled")
    await write(market, "Ames", DRUG, report)
    found, _ = await listed(market, await recalled_lot(market))
    cautions = {it["reference"].partition("/")[0]: it["cautions"] for it in found["Ames"]}
    assert cautions == {"Medication": [], "DiagnosticReport": [NO_LOT]}


async def test_finds_the_lots_in_hl7_messages_and_follows_merges(market: Market) -> None:
    def vaccination(person: str, *lots: str) -> bytes:
        doses = (f"RXA|0|1|20230201||03^^CVX{'|' * 10}{each}" for each in lots)
        return message("VXU^V04", 1, person, *doses)

    result = ("OBR|1||7|PANEL", f"OBX|1|ST|74711-3^^LN||(01){PRODUCT}(10)L1||||||F")
    for data in (
        vaccination(pid("1"), "L1"),
        vaccination(pid("2"), "DILUENT~L1"),
        vaccination(pid("3", "Bell^Bo"), "L2"),
        vaccination(pid("5", "Dunn^Di"), "L1", "L2"),
        message("ORU^R01", 1, pid("4", "Cole^Cy"), *result),
        merge(2, pid("1"), "2"),
    ):
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    found, _ = await listed(market, recall := await recalled_lot(market))
    assert {name: len(each) for name, each in found.items()} == {"Ames": 2, "Cole": 1, "Dunn": 1}
    # A dispensing may have named the patient by either number or ID, and must not count again.
    page = await market.b.get(f"{market.harness.b.runner.url}/v1/recalls/{recall}/records")
    (merged,) = (it for it in page.document["items"] if it["name"] == "Anna Ames")
    ids = {each["reference"].partition("/")[2][:32] for each in merged["records"]}
    assert set(merged["aliases"]) == {"1", "2", *ids}


@pytest.mark.parametrize("lot", ["L1", "L2"], ids=["also in a record", "only in an event"])
@pytest.mark.parametrize("known", ["1", "12"], ids=["renumbered", "merged"])
async def test_the_command_matches_dispensings_under_former_numbers(
    market: Market, tmp_path: Path, capsys: pytest.CaptureFixture[str], lot: str, known: str
) -> None:
    harness, recall = market.harness, await recalled_lot(market)
    dose = f"RXA|0|1|20230201||03^^CVX{'|' * 10}{lot}"
    doses = (message("VXU^V04", 1, pid(it), dose) for it in known)
    for data in (*doses, merge(2, pid("2"), "1"), merge(2, pid("5", "Bell^Bo"), "4")):
        await harness.b.gateway.intake.accept(ADT, data, parse(data))
    for at_ms, name in enumerate("13", AT_MS):
        body = document(events.dispensing(B, [PACK], at_ms))
        await market.b.post("/events", body, headers={"Medlock-Patient": name})
    harness.clock.follow_real_time()
    (folder := tmp_path / "commands").mkdir()
    save_wallets(folder, harness, [Person("own", harness.b, harness.b.gateway.chain.wallet)])
    with settings(folder, harness.b.runner.url):
        line = ("supply", "recall", "patients", recall, "--as", "own")
        result = await asyncio.to_thread(Terminal(capsys).run, *line)
    assert "1 resolved; the patients of 1 events are unknown" in result.out
    assert "before a merge" in result.out
    assert "Anna Ames" in result.out
    assert ("former number" in result.out) == (lot == "L2")


@pytest.mark.parametrize("case", ["scope", "medication", "restricted", "erased"])
async def test_a_former_number_does_not_bypass_access_rules(market: Market, case: str) -> None:
    harness, hospital, recall = market.harness, market.harness.b, await recalled_lot(market)
    ames = await write(
        market,
        "Ames",
        use("MedicationStatement", status="active", medicationCodeableConcept=coded("")),
    )
    (record,) = hospital.gateway.resources.record_index.own_of_type([ames], "Patient")
    old, builder = await write(market, "Old"), hospital.gateway.chain.builder()
    change = builder.new_case(old)
    builder.add(PatientMerge(change, hospital.staff["clinician"].principal, ames))
    builder.approve_change(change, hospital.staff["auditor"])
    for each in (old, ames):
        builder.approve_by(each, harness.wallet(each).signing_key)
    await hospital.gateway.chain.commit(builder)
    await dispense(market, old.hex())
    url, scope = f"{hospital.runner.url}/v1/recalls/{recall}/records", None
    assert len((await hospital.get(url)).document["items"]) == 1
    if case == "scope":
        scope = "system/Patient.rs"
    elif case == "erased":  # The part for the other ID has yet to be approved.
        await erase(replace(harness, a=hospital, b=harness.a), ames)
    else:
        if case == "restricted":
            body = patient("Ames", id=record.hex(), meta={"security": [RESTRICTED]})
            assert (await hospital.put(f"/Patient/{record.hex()}", body)).status == 200
        category = restricted_category(ames) if case == "restricted" else emergency_summary(ames)
        builder, denial = harness.builder(harness.wallet(ames)), Provision("deny", (), (category,))
        builder.grant_consent(ames, hospital.staff["clinician"].principal, denial)
        await harness.finish(builder)
    page = (await hospital.get(url, scope=scope)).document
    assert (page["items"], page["unread"]) == ([], 1)


async def test_lists_former_numbers_once_and_last(market: Market) -> None:
    recall = await recalled_lot(market)
    for each in range(16):
        number = {"system": "urn:x", "value": f"{each} ", "use": "old"}
        bundle = transaction(patient(f"F{each}", identifier=[number]), shot(f"L{each % 2}"))
        assert (await market.harness.b.post("", bundle)).status == 200
    await dispense(market, *map(str, range(16)))
    page = await market.b.get(f"{market.harness.b.runner.url}/v1/recalls/{recall}/records")
    assert all(it["numbers"][0].strip() in it["aliases"] for it in page.document["items"])
    found, _ = await listed(market, recall)
    assert [it["cautions"] for (it,) in found.values()] == [[NO_PRODUCT]] * 8 + [
        ["former_number"]
    ] * 8


@pytest.mark.parametrize("change", ["nothing", "new patient", "new record", "merge"])
async def test_warns_if_a_patient_moves_to_an_earlier_page(market: Market, change: str) -> None:
    hospital, dose = market.harness.b, f"RXA|0|1|20230201||03^^CVX{'|' * 10}L1"
    url = f"{hospital.runner.url}/v1/recalls/{await recalled_lot(market)}/records"
    for each in "123":
        for data in (message("ADT^A28", 1, pid(each * 2)), merge(2, pid(each), each * 2)):
            await hospital.gateway.intake.accept(ADT, data, parse(data))
    await dispense(market, "11", "22", "33")
    page = (await market.b.get(url, params={"limit": "2"})).document
    shown = [it["numbers"][0][0] for it in page["items"]]
    (last,) = set("123").difference(shown)
    data = {
        "nothing": message("ADT^A08", 3, pid(shown[0])),
        "new patient": message("VXU^V04", 3, pid("4"), dose),
        "new record": message("VXU^V04", 3, pid(last), dose),
        "merge": merge(3, pid(shown[0]), last),
    }[change]
    await hospital.gateway.intake.accept(ADT, data, parse(data))
    page = (await market.b.get(url, params={"after": page["next"]})).document
    assert page["gaps"] == ([] if change == "nothing" else ["changed"]), len(page["items"])


async def test_a_former_number_shows_the_latest_dose(market: Market) -> None:
    recall, times = await recalled_lot(market), set()
    admissions = (message("ADT^A28", 1, pid(it)) for it in "123")
    for data in (*admissions, merge(2, pid("3"), "1"), merge(3, pid("3"), "2")):
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    for number in "12":
        await dispense(market, number)
        times.add((await listed(market, recall))[0]["Ames"][0]["written_ms"])
    assert len(times) == 2


@pytest.mark.slow
async def test_finds_the_barcodes_and_devices_in_hl7_messages(market: Market) -> None:
    def dose(barcode: str, lot: str = "", action: str = "", at: int = 1) -> Any:
        return "VXU^V04", at, f"RXA|0|1|20230201||03^^CVX{'|' * 10}{lot}||||||{action}||||{barcode}"

    def vaccine(code: str, lot: str = "", action: str = "", at: int = 1, barcode: str = "") -> Any:
        kind, _, rxa = dose(barcode, lot, action)
        return kind, at, rxa.replace("^CVX", f"^CVX^{code}^^GTIN" if code else "^CVX")

    def result(equipment: str, *more: str, status: str = "F", at: int = 1) -> Any:
        obx = f"OBX|1|NM|RATE||{at}||||||{status}|||||||{equipment}"
        return "ORU^R01", at, "OBR|1||NUMBER|PANEL", obx, *more

    def administration(lot: str, status: str = "CP", kind: str = "RAS^O17") -> Any:
        return kind, 1, "ORC|RE|1", f"RXA|0|1|20230201||7^Heparin{'|' * 10}{lot}|||||{status}"

    def noting(*barcodes: str, status: str = "F", at: int = 1, local: str = "") -> Any:
        return "ADT^A08", at, f"OBX|1|ST|{local}74711-3^^LN||{'~'.join(barcodes)}||||||{status}"

    bad, good, prt = f"(01){PRODUCT}(10)L1", f"(01){PRODUCT}(10)L2", "PRT|1|AD||EQUIP||||||"
    feeds: dict[str, Any] = {
        "Scanned": ("", dose(bad)),
        "Separated": ("", dose(f"01{PRODUCT}10L1\\X1D\\21S")),
        "Typed": ("", dose(PRODUCT, "L1")),
        "Raw": ("", dose("", f"01{PRODUCT}1740063010L1")),
        "Prefixed": ("", dose("", f"L7~]d201{PRODUCT}1740063010L1")),
        "Divided": ("", dose("", f"]d201{PRODUCT}21S\\X1D\\10L1")),
        "Leading": ("", dose("", f"\\X1D\\01{PRODUCT}21S\\X1d\\10L1")),
        "Turned": ("", dose("", f"\\X1D\\10L1\\X1D\\01{PRODUCT}")),
        "Dated": (NO_LOT, dose(PRODUCT, "\\X1D\\1740063010L1")),
        "Followed": (NO_LOT, dose(PRODUCT, "1740063010L1\\X1D\\21ABC")),
        "Preceded": (NO_LOT, dose(PRODUCT, "21ABC\\X1D\\10L1")),
        "Ended": (NO_LOT, dose(PRODUCT, "L1\\X1D\\")),
        "Innocent": (None, dose(f"\\X1D\\01{PRODUCT}21S\\X1D\\10L2")),
        "Other": ("", dose(bad), dose(good, at=2), dose(good, action="D", at=3)),
        "One": (None, dose(bad), dose(good, at=2), dose(bad, action="D", at=3)),
        "Spared": (None, dose(PRODUCT, "L2")),
        "Mixed": ("", (*dose(bad), dose(good)[2])),
        "Repeated": ("", dose(bad), dose(good, at=2)),
        "Late": ("", dose(good, at=2), dose(bad)),
        "Corrected": (None, dose(bad), dose(good, action="U", at=2)),
        "Deleted": (None, dose(bad), dose("", action="D", at=2)),
        "Encoded": ("", vaccine(bad), vaccine(good, at=2)),
        "Together": ("", (*vaccine(bad), vaccine(good)[2])),
        "Recoded": ("", vaccine(PRODUCT, "L1"), vaccine(OTHER, at=2)),
        "Uncoded": (NO_PRODUCT, vaccine("", "L1"), vaccine(OTHER, at=2)),
        "Omitted": (NO_LOT, vaccine(PRODUCT), vaccine("", action="U", at=2)),
        "Relotted": (None, vaccine(PRODUCT, "L1"), vaccine("", "L2", "U", at=2)),
        "Rescanned": (None, vaccine(bad), vaccine(good, action="U", at=2)),
        "Belated": (NO_LOT, vaccine(OTHER, "L2", at=2), vaccine(PRODUCT)),
        "Undone": (None, vaccine("", "L1"), vaccine(PRODUCT, "L1", "D", at=2)),
        "Diluted": ("", vaccine(FOREIGN, barcode=bad), vaccine(FOREIGN, action="U", at=2)),
        "Unrelated": (NO_LOT, vaccine(PRODUCT), vaccine(OTHER, "L2", "D", at=2)),
        "Unsure": (
            "",
            vaccine("", "L2"),
            vaccine(PRODUCT, "L1", at=2),
            vaccine(PRODUCT, "", "D", 3),
        ),
        "Uncrossed": (None, vaccine(PRODUCT, "L2"), vaccine(OTHER, at=2)),
        "Measured": ("", result(f"ANALYZER~{bad}^^2.16.840.1.113883.3.3719^ISO")),
        "Crossed": (None, result(f"{good}~(01){OTHER}(10)L1")),
        "Finalized": ("", result(bad, status="P"), result("", at=2)),
        "Exchanged": ("", result("", prt + bad), result("", prt + good, at=2)),
        "Overtaken": ("", result("", prt + good, at=2), result("", prt + bad)),
        "Confirmed": ("", result("", prt + bad), result("", prt + good, status="U", at=2)),
        "Outdated": (None, result("", prt + good, status="C", at=2), result("", prt + bad)),
        "Reworded": ("", result("", status="C", at=2), result("", prt + bad)),
        "Amended": (None, result("", prt + bad), result("", prt + good, status="C", at=2)),
        "Misfiled": (None, result("", prt + bad), result("", status="W", at=2)),
        "Second": ("", result("", prt + good, prt + bad)),
        "Parts": ("", result("", f"{prt}||||||{PRODUCT}|||L1|S")),
        "Lot": (NO_PRODUCT, result("", f"{prt}|||||||||L1")),
        "Admitted": ("", ("ADT^A08", 1, prt + bad), ("ADT^A08", 2, prt + bad, prt + good)),
        "Administered": (NO_PRODUCT, administration("L2~L1"), administration("L2")),
        "Charted": ("", administration(bad, "Given")),
        "Refused": (None, administration("L1", "RE")),
        "Visited": (NO_PRODUCT, administration("L1", kind="ADT^A08")),
        "Compounded": (NO_PRODUCT, administration("L2~L1", f"CP|||||{OTHER}")),
        "Given": (NO_PRODUCT, ("RGV^O15", 1, "ORC|RE|1", f"RXG|1|||7^Heparin{'|' * 15}L1")),
        "Labeled": ("", ("RGV^O15", 1, "ORC|RE|1", f"RXG|1|||7^Heparin{'|' * 21}{bad}")),
        "Bedside": ("", ("RAS^O17", 1, "ORC|RE|1", f"RXA|0|1|20230201||{bad}^Heparin")),
        "Noted": (NO_PRODUCT, (*administration(""), "OBX|1|ST|30959-1^^LN||L2~L1||||||F")),
        "Struck": (None, (*administration(""), "OBX|1|ST|30959-1^^LN||L1||||||W")),
        "Operated": (
            "",
            ("MDM^T02", 1, f"TXA|1|OP{'|' * 10}9", f"OBX|1|ST|74711-3^^LN||{bad}||||||F"),
        ),
        "Listed": ("", noting(good, bad)),
        "Twice": ("", noting(bad), noting(good, at=2)),
        "Local": ("", noting(bad, local="UDI^^L^"), noting(good, at=2, local="UDI^^L^")),
        "Mapped": (NO_PRODUCT, (*administration(""), "OBX|1|ST|LOT^^L^30959-1^^LN||L1||||||F")),
        "Alternate": ("", ("RAS^O17", 1, "ORC|RE|1", f"RXA|0|1|20230201||7^Heparin^L^{bad}")),
        "Added": ("", (*administration(""), f"RXC|B|{good}", f"RXC|A|{bad}^Heparin")),
        "Withheld": (None, (*administration("", "RE"), f"RXC|A|{bad}^Heparin")),
        "Ordered": (None, ("RDE^O11", 1, "ORC|NW|1", "RXE||7^Heparin", f"RXC|A|{bad}")),
        "Coded": (NO_LOT, ("RAS^O17", 1, "ORC|RE|1", f"RXA|0|1|20230201||{PRODUCT}^^GTIN")),
        "Vaccinated": (NO_LOT, ("VXU^V04", 1, f"RXA|0|1|20230201||03^^CVX^{PRODUCT}^^GTIN")),
        "Cleared": (None, ("RDS^O13", 1, "ORC|RE|1", f"RXD|1|{PRODUCT}^^GTIN{'|' * 16}L2")),
        "Resent": ("", noting(bad), noting(bad, at=2)),
        "Replaced": ("", noting(bad), noting(good, status="C", at=2)),
        "Retracted": (None, noting(bad), noting(bad, status="W", at=2)),
        "Placeholder": (NO_LOT, ("RDS^O13", 1, f"RXD|1|{PRODUCT}^^GTIN{'|' * 16}N/A")),
        "Relabeled": (NO_LOT, ("RAS^O17", 1, f"RXA|0|1|20230201||{PRODUCT}^^GTIN{'|' * 20}RX7")),
        "Ingredient": (NO_PRODUCT, ("RDS^O13", 1, f"RXD|1|{OTHER}^^GTIN{'|' * 16}L1")),
        "Wrapped": (NO_PRODUCT, ("RDS^O13", 1, f"ORC|RE|1\nRXD|1|7^Heparin{'|' * 16}L1")),
        "Dispensed": (NO_PRODUCT, ("RDS^O13", 1, "ORC|RE|1", f"RXD|1|7^Heparin{'|' * 16}L1")),
    }
    for family, (_, *sent) in feeds.items():
        for kind, at, *segments in sent:
            data = message(kind, at, pid(family, f"{family}^Al"), *segments)
            data = data.replace(b"NUMBER", family.encode())
            await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    found, _ = await listed(market, await recalled_lot(market))
    cautions = {family: " ".join(record["cautions"]) for family, (record,) in found.items()}
    assert cautions == {family: it[0] for family, it in feeds.items() if it[0] is not None}


async def test_another_dose_of_a_lot_is_new_care(market: Market) -> None:
    async def give(day: str) -> list[str]:
        data = message("RAS^O17", 1, pid(), f"RXA|0|1|20230301||7^Heparin{'|' * 10}L1")
        data = data.replace(b"20230301", day.encode())
        await harness.b.gateway.intake.accept(ADT, data, parse(data))
        found, _ = await listed(market, recall)
        return [it["reference"] for it in found.get("Ames", ()) if it["is_new"]]

    harness, recall = market.harness, await recalled_lot(market)
    await harness.b.post("/Patient", patient("Ames", identifier=[{"system": MRN, "value": "1"}]))
    await give("20230301")
    answer = RecallAcknowledge(bytes.fromhex(recall), (), (), 1, 1)
    harness.clock.now_s += 1
    await harness.submit(harness.b.staff["service"], answer)
    harness.clock.now_s += 1
    (second,) = await give("20230302")
    record = bytes.fromhex(second.partition("/")[2])
    harness.a, harness.b = harness.b, harness.a  # `erase` acts for hospital A.
    await erase(harness, record[:16], record)
    harness.a, harness.b = harness.b, harness.a
    await harness.settled()
    assert not await give("20230302")
    assert await give("20230303")


async def test_reads_are_logged_and_unread_records_are_counted(market: Market) -> None:
    harness, recall = market.harness, await recalled_lot(market)
    ames, bell = [await write(market, each, shot("L1")) for each in ("Ames", "Bell")]
    spared = await write(market, "Cole", shot("L1", OTHER))
    await harness.submit(
        harness.b.staff["service"], RecallAcknowledge(bytes.fromhex(recall), (), (), 2, 2)
    )
    harness.clock.now_s += 1
    await write(market, "Dunn", shot("L1"))
    found, _ = await listed(market, recall, who="clinician")
    assert [name for name, (record,) in found.items() if record["is_new"]] == ["Dunn"]
    assert harness.accesses(ames)
    assert not harness.accesses(spared)

    assert await listed(market, recall, scope="system/Patient.rs") == ({}, 3)
    builder = harness.builder(harness.wallet(ames))
    builder.grant_consent(ames, harness.b.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    found, unread = await listed(market, recall, who="clinician")
    assert (set(found), unread) == ({"Bell", "Dunn"}, 1)

    harness.a, harness.b = harness.b, harness.a  # `erase` acts for hospital A.
    await erase(harness, bell)
    harness.a, harness.b = harness.b, harness.a
    assert set((await listed(market, recall))[0]) == {"Ames", "Dunn"}

    url = f"{harness.b.runner.url}/v1/recalls/{recall}/records"
    assert (await market.b.get(url, who="administrator")).status == 403
    assert (await market.b.get(url.replace(recall, "0" * 32))).status == 404


# Each row has the messages, the lots that remain given, and whether the last message is warned.
# An RXA is written as LOT/STATUS/ACTION/ORDER, and `<` marks a message that was overtaken.
DOSES = [
    ("L1//A L2//A", "L1 L2", False),
    ("L2 <L1", "L1 L2", False),
    ("L1/CP/A/1+L2/NA/A/2", "L1", True),
    ("L2/NA/A/1+L1/CP/A/1", "L1", False),
    ("L1/CP/A/1+L2/NA/A/1", "L1", True),
    ("L1/CP/A/1 L2/NA/A/2", "L1", True),
    ("L1 L1/NA", "L1", True),
    ("L1/CP/A/1 /RE/A/2", "L1", True),
    ("L1/CP/A/9999 /RE/A/9999", "L1", True),
    ("/RE L1", "L1", False),
    ("/RE <L1", "L1", False),
    ("L1 /RE /RE/U", "L1", False),
    ("L1 /RE /RE/D", "L1", False),
    ("L1 /RE/D", "L1", True),
    ("L1 L2//D", "L1", True),
    ("L1 UNKNOWN//U", "L1 UNKNOWN", False),
    ('L1 ""//A', "L1", False),
    ("L1/CP/A/1+L2/CP/A/2 L2/CP/D/3", "L1", False),
    ("L1/CP/A/1+L2/CP/A/2 L3/CP/U/3", "L1 L2 L3", True),
    ("L1/CP/A/1+L2/CP/A/1 L3/CP/U/1", "L1 L2 L3", True),
    ("L1+L2 L2//U", "L1 L2", False),
    ("L1+L2 //D", "L1 L2", True),
    ("L1 L1//U+L2//U", "L1 L2", True),
    ("L1/CP/A/1+L1/CP/A/2 L1/CP/D/2", "L1", False),
    ("L1/CP/A/1 L1/CP/U/1+L2/CP/U/1", "L1 L2", True),
    ("L1/CP/A/1+L2/CP/A/2 //D/1 //D/1", "L2", True),
    ("L1/CP/A/1 //D/2", "L1", True),
    ("L1/CP/A/1 /NA/U/2", "L1", True),
    ("L1/CP/A/1+L2/CP/A/2 //D/1 //D/3", "L2", True),
    # Real corrections.
    ("L1/CP/A/1 //D", "", False),
    ("L1 //D/2", "", False),
    ("L1//A L2//U", "L2", False),
    ("L1/CP/A/1 L2/CP/U/2", "L2", False),
    ("L1//A L1//D L2//A", "L2", False),
    ("L1 L1//D+L2//A", "L2", False),
    ("L1 L1 //D", "", False),
    ("L1~L2 //D", "", False),
    ("L1 /RE/U", "", False),
    ("L1//D <L1", "", False),
    ("L1+L2 L1//D", "L2", False),
    ("L1+L2 L1/NA/U", "L2", False),
    ("L1+L2 L1//D L2//D", "", False),
    ("L1/CP/A/1 /NA/A/1", "", False),
    ("L1/CP/A/1+L2/CP/A/2 L3/CP/U/1", "L2 L3", False),
    ("L1/CP/A/1+L2/CP/A/2 //D/1", "L2", False),
]


# Like DOSES, but the first two messages are about two patients, who are then merged.
MERGED_DOSES = [
    ("L1/CP/A/1 L2/CP/A/2 L3/CP/U/1", "L2 L3", False),
    ("L1/CP/A/1 L2/CP/A/2 L3/CP/U/2", "L1 L3", False),
    ("L1/CP/A/1 L2/CP/A/2 //D/1", "L2", False),
    ("L1/CP/A/1 L2/CP/A/2 L2//D/2", "L1", False),
    ("L1/CP/A/1 L2/CP/A/2 L3/CP/U/1+//D/2", "L3", False),
    ("L1/CP/A/1 L2/CP/A/2 L1/CP/A/1+L2/CP/A/2 //D/1 //D/2", "", False),
    ("L1/CP/A/1 L1/CP/A/1 L3/CP/U/1", "L3", False),
    ("L1/CP/A/1 L2/CP/A/2 L3/CP/U/3", "L1 L2 L3", True),
    ("L1 L2 L3", "L1 L2 L3", False),
    ("L1 L2 L3//U", "L1 L2 L3", True),
    ("L1 L2 //D", "L1 L2", True),
    ("L1 L2 /RE/U", "L1 L2", True),
    ("L1 L2 L1//D", "L2", False),
    ("L1 L2 L2//D", "L1", False),
    ("L1 L1 L1//D", "", False),
    ("L1 L2 L2/CP/U/1+L1/RE/U/1", "L1 L2", True),
    ("L1/CP/A/1 L2/CP/A/1 L2//D/1", "L1", False),
    ("L1/CP/A/1 L2/CP/A/1 L1/CP/U/1", "L1 L2", False),
    ("L1/CP/A/1 L2/CP/A/1 //D/1", "L1 L2", True),
]


@pytest.mark.slow
@pytest.mark.parametrize("is_merged", [False, True])
async def test_only_a_correction_of_its_dose_removes_a_lot(market: Market, is_merged: bool) -> None:
    def segments(dose: str) -> str:
        lot, status, action, order = f"{dose}///".split("/")[:4]
        return f"ORC|RE||{order}\rRXA|0|1|20230201||03^^CVX{'|' * 10}{lot}|||||{status}|{action}"

    async def send(data: bytes) -> str:
        return str(await market.harness.b.gateway.intake.accept(ADT, data, parse(data)))

    warned, table = {}, MERGED_DOSES if is_merged else DOSES
    for row, (sent, _, _) in enumerate(table):
        for minute, each in enumerate(sent.split(), 2):
            doses = map(segments, each.lstrip("<").split("+"))
            person = pid(f"X{row}" if is_merged and minute == 2 else str(row), f"{row}^Al")
            data = message("VXU^V04", 1 if "<" in each else minute, person, *doses)
            warned[sent] = "hl7v2.kept_both" in await send(data)
            if is_merged and minute == 3:
                await send(merge(minute, person, f"X{row}"))
    await market.register(PRODUCT)
    lots: list[list[str]] = [[] for _ in table]
    for lot in ("L1", "L2", "L3", "UNKNOWN"):
        for name in (await listed(market, await market.recall(names.lot(PRODUCT, lot))))[0]:
            lots[int(name)].append(lot)
    found = [(it[0], " ".join(lots[row]), warned[it[0]]) for row, it in enumerate(table)]
    assert [each for each in found if each not in table] == []


async def test_a_late_dose_that_cannot_be_replayed_is_listed_from_the_inbox(market: Market) -> None:
    # The withdrawal is not kept, so the older dose of another lot has nothing to be replayed with.
    for minute, lot, action in ((2, "L2", "D"), (1, "L1", "A")):
        dose = f"ORC|RE\rRXA|0|1|20230201||03^^CVX{'|' * 10}{lot}||||||{action}"
        data = message("VXU^V04", minute, pid("1", "Late^Al"), dose)
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    await market.register(PRODUCT)
    recall = await market.recall(names.lot(PRODUCT, "L1"))
    reply = await market.b.get(f"{market.harness.b.runner.url}/v1/recalls/{recall}/records")
    assert reply.document["gaps"] == ["rejected"]
    assert len(reply.document["rejected"]) == 1


@pytest.mark.parametrize("code", [PRODUCT, f"(01){PRODUCT}(10)L1"], ids=["GTIN", "barcode"])
async def test_a_message_keeps_the_goods_in_a_stored_vaccines_code(
    market: Market, code: str
) -> None:
    data = message("ADT^A28", 1, pid("1"))
    await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    (entry,) = (await market.harness.b.get("/Patient?identifier=1", who="service")).document[
        "entry"
    ]
    cvx = {"system": "http://hl7.org/fhir/sid/cvx", "code": "03"}
    stored = {
        "resourceType": "Immunization",
        "status": "completed",
        "patient": {"reference": f"Patient/{entry['resource']['id']}"},
        "occurrenceDateTime": "2023-02-01",
        "vaccineCode": {"coding": [cvx, {"system": GS1, "code": code}]},
    }
    assert (await market.harness.b.post("/Immunization", stored)).status == 201
    data = message("VXU^V04", 2, pid("1"), "RXA|0|1|20230201||03^^CVX")
    await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
    found, _ = await listed(market, await recalled_lot(market))
    assert [it["cautions"] for it in found["Ames"]] == [[NO_LOT] if code == PRODUCT else []]


async def test_a_lot_beside_a_reason_for_refusal_needs_a_status(market: Market) -> None:
    data = message("VXU^V04", 1, pid("1"), f"RXA|0|1|20230201||03^^CVX{'|' * 10}L1|||CP")
    with pytest.raises(Rejected, match="RXA-20"):
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))


async def test_a_dose_keeps_its_lot_after_a_merge_with_the_drugs_owner(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    order = use("MedicationRequest", medicationReference=FIRST, intent="plan")
    ames = await write(market, "Ames", DRUG, order)
    (entry,) = (await hospital.get("/Medication?lot=L1", who="service")).document["entry"]
    drug = f"Medication/{entry['resource']['id']}"
    bell = await write(market, "Bell", given({"reference": drug}))
    (dose,) = (await listed(market, recall))[0]["Bell"]
    await update(market, drug, batch={"lotNumber": "L2"})
    builder = hospital.gateway.chain.builder()
    change = builder.new_case(bell)
    builder.add(PatientMerge(change, hospital.staff["clinician"].principal, ames))
    builder.approve_change(change, hospital.staff["auditor"])
    for each in (bell, ames):
        builder.approve_by(each, market.harness.wallet(each).signing_key)
    await hospital.gateway.chain.commit(builder)
    await update(market, dose["reference"], status="stopped")
    ((found,),) = (await listed(market, recall))[0].values()
    assert found["reference"] == dose["reference"]


async def test_an_erasure_leaves_other_patients_listed_without_the_lot(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    named = DRUG | {"code": DRUG["code"] | {"text": "Mixed for Ames"}}
    ames = await write(market, "Ames", named, given(FIRST))
    (entry,) = (await hospital.get("/Medication?lot=L1", who="service")).document["entry"]
    dose = given({"reference": f"Medication/{entry['resource']['id']}"})
    bell = await write(market, "Bell", dose)
    await erase(replace(market.harness, a=hospital, b=market.harness.a), ames)
    assert set((await listed(market, recall))[0]) == {"Bell"}
    chart = (await hospital.get(f"/Patient/{bell.hex()}/$everything")).body
    assert (b'"L1"' in chart, b"Ames" in chart) == (False, False)


async def test_records_raise_an_alert_for_their_organization_only(market: Market) -> None:
    harness, recall = market.harness, await recalled_lot(market)

    async def kinds(member: str = B, **request: Any) -> list[str]:
        url = harness.b.runner.url + SUPPLY_ALERTS.path
        reply = await market.b.get(url, params={"organization": member}, **request)
        return [each["kind"] for each in reply.document["alerts"]]

    await write(market, "Cole", shot("L1", OTHER))
    harness.b.staff["outsider"] = harness.a.staff["service"]
    for family in ("Ames", "Bell"):
        assert await kinds() == []
        await write(market, family, shot("L1"))
        assert await kinds() == ["recall.dispensed"]
        assert await kinds(THIRD) == await kinds(who="outsider") == []
        harness.clock.now_s += 1
        answer = RecallAcknowledge(bytes.fromhex(recall), (), (), 1, 1)
        await harness.submit(harness.b.staff["service"], answer)


@pytest.mark.parametrize("is_mixture", [False, True])
async def test_correcting_a_shared_drug_renews_the_alert(market: Market, is_mixture: bool) -> None:
    harness, recall = market.harness, await recalled_lot(market)
    correction: Any = {"batch": DRUG["batch"]}
    if is_mixture:
        correction = {"ingredient": [{"itemReference": {"reference": await share(market, DRUG)}}]}
    drug = await share(market, DRUG | {"batch": {"lotNumber": "L2"}})
    await write(market, "Ames", given({"reference": drug}))
    harness.clock.now_s += 1
    await harness.submit(
        harness.b.staff["service"], RecallAcknowledge(bytes.fromhex(recall), (), (), 0, 0)
    )
    assert await alert_kinds(market) == []
    await update(market, drug, **correction)
    assert await alert_kinds(market) == ["recall.dispensed"]
    page = await market.b.get(f"{harness.b.runner.url}/v1/recalls/{recall}/records")
    assert [it["is_new"] for each in page.document["items"] for it in each["records"]] == [True]


async def test_an_incomplete_index_cannot_rule_out_a_recall(market: Market) -> None:
    await recalled_lot(market)
    gateway = market.harness.b.gateway
    with paused(RecordIndexUpdater):
        assert (await market.harness.b.post("/Patient", {"resourceType": "Patient"})).status == 201
        gateway.index_status.note_missed_write()
        assert await alert_kinds(market) == ["recall.unclear"]
    await gateway.indexed()
    assert await alert_kinds(market) == []


async def test_records_that_await_indexing_are_reported(market: Market) -> None:
    url = f"{market.harness.b.runner.url}/v1/recalls/{await recalled_lot(market)}/records"
    assert (await market.b.get(url)).document["gaps"] == []
    await market.harness.b.gateway.failures.add(FailurePosition(CURSOR, 1, 0, 0), b"", "Busy")
    assert (await market.b.get(url)).document["gaps"] == ["unindexed"]


@pytest.mark.parametrize("author", ["a", "b"])
async def test_own_records_with_a_lost_key_are_reported(market: Market, author: str) -> None:
    harness = market.harness
    url = f"{harness.b.runner.url}/v1/recalls/{await recalled_lot(market)}/records"
    sender = getattr(harness, author).staff["service"]
    builder = harness.builder(sender)
    stranger = Recipient(
        sender.principal, harness.a.staff["administrator"].encryption_keys[0].public
    )
    record = builder.put(b"{}", builder.open_category(sender.author, (stranger,)))
    await harness.finish(builder)
    await harness.settled()
    gaps = (await market.b.get(url)).document["gaps"]
    assert gaps == (["undecrypted"] if author == "b" else [])
    await harness.submit(sender, RecordRetract(record, 2, None))
    assert (await market.b.get(url)).document["gaps"] == []


async def test_the_gtin_of_a_parent_or_ingredient_does_not_rule_out_a_lot(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    other = {"identifier": {"system": GS1, "value": OTHER}}
    mixture = {"resourceType": "Medication", "code": {"text": "x"}, "batch": {"lotNumber": "L1"}}
    await write(market, "Part", device(lotNumber="L1", serialNumber=SERIAL, parent=other))
    await write(market, "Mix", mixture | {"ingredient": [{"itemReference": other}]}, given(FIRST))
    await market.settled()
    found, _ = await listed(market, await market.recall(LOT))
    assert len(found) == 2


@pytest.mark.parametrize("packer", ["manufacturer", B])
@pytest.mark.parametrize(
    ("kind", "is_rejected"),
    [("AggregationEvent", False), ("AssociationEvent", False), ("AggregationEvent", True)],
)
@pytest.mark.parametrize("scope", [LOT, f"01/{PRODUCT}", PACK])
async def test_finds_a_kit_that_is_named_instead_of_its_contents(
    market: Market, kind: str, is_rejected: bool, scope: str, packer: str
) -> None:
    kits = [names.pack(OTHER, f"S{number}") for number in range(4)]
    await market.register(PRODUCT)
    await market.register(OTHER)
    await market.a.captured(
        commissioning(),
        events.commissioning("manufacturer", kits[:3], "K1", "2031-06-30", AT_MS),
        events.commissioning("manufacturer", kits[3:], "K2", "2031-06-30", AT_MS),
    )
    packing = events.packing(packer, kits[0], [PACK], AT_MS + (3 if packer == B else 1))
    packings = {packer: [packing | {"type": kind}]}
    goods = [*kits, PACK] if packer == B else kits
    if is_rejected:
        packing["childEPCs"].append(names.link(names.pack(PRODUCT, "UNKNOWN")))
    shipping = events.shipping("manufacturer", goods, B, AT_MS + 2)
    receipt = events.receiving(B, goods, AT_MS + 3)
    sent = await market.a.capture(*packings.get("manufacturer", ()), shipping)
    got = await market.b.capture(receipt, *packings.get(B, ()))
    assert (sent["success"] and got["success"]) != is_rejected
    for name, packs, lot in (("Ann", [], "K1"), ("Bob", [], "K2"), ("Cy", kits[1:2], "")):
        dose = events.dispensing(B, packs, AT_MS + 4)
        if lot:
            dose["quantityList"] = [{"epcClass": names.link(names.lot(OTHER, lot)), "quantity": 1}]
        reply = await market.b.post("/events", document(dose), headers={"Medlock-Patient": name})
        assert reply.status == 201, reply.body
    await write(market, "Lot", shot("K1", OTHER))
    await write(market, "Serial", implant(f"(01){OTHER}(21)S0"))
    await write(market, "Unaffected", shot("K2", OTHER))

    recall = await market.recall(scope)
    (row,) = await market.patients(recall, ["Ann", "Bob", "Cy"])
    assert (row["patient"], row["dispensing"]["cautions"]) == ("Ann", [NO_LOT])
    found, _ = await listed(market, recall)
    cautions = {family: record["cautions"] for family, (record,) in found.items()}
    assert cautions == {"Lot": [NO_LOT], "Serial": [NO_LOT]}


@pytest.mark.parametrize("used", [names.lot(OTHER, "K1"), LOT, f"01/{PRODUCT}"])
@pytest.mark.parametrize("scope", [LOT, PACK])
async def test_finds_a_lot_that_may_have_been_made_from_the_goods(
    market: Market, scope: str, used: str
) -> None:
    kit, made = names.pack(OTHER, "S0"), names.gtin(20_998)
    for each in (PRODUCT, OTHER, made):
        await market.register(each)
    await market.a.captured(
        commissioning(),
        events.commissioning("manufacturer", [kit], "K1", "2031-06-30", AT_MS),
        events.packing("manufacturer", kit, [PACK], AT_MS + 1),
    )
    later = events.receiving(B, [], AT_MS + 2)
    mixing = {name: later[name] for name in ("eventTime", "eventTimeZoneOffset")} | {
        "type": "TransformationEvent",
        "inputQuantityList": [{"epcClass": names.link(used), "quantity": 1}],
        "outputQuantityList": [{"epcClass": names.link(names.lot(made, "M1")), "quantity": 1}],
    }
    await market.a.post("/events", document(mixing))
    await write(market, "Made", shot("M1", made))
    await write(market, "Unaffected", shot("M2", made))
    await write(market, "Spared", shot("L2", PRODUCT))
    assert set((await listed(market, await market.recall(scope)))[0]) == {"Made"}
    reply = await market.b.get(market.harness.b.runner.url + SUPPLY_ALERTS.path)
    assert [each["kind"] for each in reply.document["alerts"]] == ["recall.dispensed"]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_waiting_packing_finds_the_kits_in_hl7_messages(market: Market) -> None:
    harness, kit = market.harness, names.pack(OTHER, "S0")
    await market.register(PRODUCT)
    await market.register(OTHER)
    await market.a.captured(events.commissioning("manufacturer", [kit], "K1", "2031-06-30", AT_MS))
    packing = events.packing("manufacturer", kit, [PACK], AT_MS + 1)
    assert (await market.a.post("/events", document(packing))).status == 202
    people = {pid("1"): "K1", pid("2"): "K1", pid("3", "Bell^Bo"): "K1", pid("4", "Cole^Cy"): "K2"}
    doses = ((it, f"RXA|0|1|20230201||03^^CVX{'|' * 10}{lot}") for it, lot in people.items())
    for data in (*(message("VXU^V04", 1, *it) for it in doses), merge(2, pid("1"), "2")):
        await harness.b.gateway.intake.accept(ADT, data, parse(data))
    found, _ = await listed(market, recall := await market.recall(LOT))
    assert {name: len(each) for name, each in found.items()} == {"Ames": 2, "Bell": 1}
    reply = await market.b.get(harness.b.runner.url + SUPPLY_ALERTS.path)
    assert [each["kind"] for each in reply.document["alerts"]] == ["recall.dispensed"]

    dunn = await write(market, "Dunn", shot("K1"))
    harness.a, harness.b = harness.b, harness.a  # `erase` acts for hospital A.
    await erase(harness, dunn)
    harness.a, harness.b = harness.b, harness.a
    await harness.settled()  # Until the index has dropped the record, it counts as unread.
    assert await listed(market, recall) == (found, 0)
    await market.a.captured(commissioning())
    assert (await market.item(PACK))["containers"] == [kit]
    assert await listed(market, recall) == (found, 0)


@pytest.mark.parametrize(("lot", "status"), [(None, 422), ("L2", 422), ("", 201)])
async def test_a_doubtful_case_does_not_list_the_packs_of_other_lots(
    market: Market, lot: str | None, status: int
) -> None:
    case = names.pack(CASE, "C0")
    await market.register(PRODUCT)
    await market.register(CASE)
    made = events.commissioning("manufacturer", [case], "L2", "2031-06-30", AT_MS)
    if lot:
        await market.a.captured(made)
    elif lot is not None:
        del made["ilmd"]
        await market.a.captured(made, commissioning())
    packing = events.packing("manufacturer", case, [PACK], AT_MS + 1)
    assert (await market.a.post("/events", document(packing))).status == status
    await write(market, "Case", shot("L2", CASE))
    await write(market, "Pack", shot("L2", PRODUCT))
    assert set((await listed(market, await market.recall(LOT)))[0]) == {"Case"}


async def test_a_serial_number_without_a_gtin_alerts_for_its_packs_recalls(market: Market) -> None:
    expected = set[str]()
    # Each row has a product's serial numbers, the recalled one or its lot, and whether it alerts.
    rows: list[tuple[list[str], str, bool]] = [
        (["A%2F7"], "10/L1", True),
        (["A%2F7", *map(str, range(120))], "10/L1", True),
        (["A%2F7"], "10/L2", False),
        (["a%2F7"], "10/L1", False),
        (["8"], "21/a%2F7", True),
        (["7", "8"], "21/7", True),
        *((["7", "8"], it, False) for it in ("10/L1", "21/8") * 2),
    ]
    for number, (serials, scope, is_affected) in enumerate(rows):
        await market.register(product := names.gtin(20_000 + number))
        packs = [names.pack(product, it) for it in serials]
        await market.a.captured(commissioning() | {"epcList": list(map(names.link, packs))})
        recall = await market.recall(f"01/{product}/{scope}")
        expected |= {recall} if is_affected else set()

    async def alerted() -> set[str]:
        reply = await market.b.get(market.harness.b.runner.url + SUPPLY_ALERTS.path)
        return {alert["subject"] for alert in reply.document["alerts"]}

    await write(market, "Ames", *(device(serialNumber=f"S{it}") for it in range(50)))
    assert await alerted() == set()
    await write(market, "Bell", device(serialNumber="A/7"))
    assert await alerted() == expected


async def test_a_lot_number_may_have_only_punctuation(market: Market) -> None:
    await market.register(PRODUCT)
    await write(market, "Ames", device(lotNumber="-", serialNumber="7"))
    await write(market, "Bell", shot("-", PRODUCT))
    found, _ = await listed(market, await market.recall(names.lot(PRODUCT, "-")))
    assert set(found) == {"Ames", "Bell"}


async def test_a_kit_without_a_known_lot_may_be_in_any_record(market: Market) -> None:
    await market.register(PRODUCT)
    await market.register(OTHER)
    await market.a.captured(commissioning())
    packing = events.packing("manufacturer", names.pack(OTHER, "S0"), [PACK], AT_MS + 1)
    assert (await market.a.post("/events", document(packing))).status == 422
    await write(market, "Lot", shot("K1", OTHER))
    await write(market, "Unaffected", shot("K1", names.gtin(20_998)))
    found, _ = await listed(market, await market.recall(LOT))
    assert {it: record["cautions"] for it, (record,) in found.items()} == {"Lot": [NO_LOT]}


def cause(name: str) -> Any:
    """Returns an event after which the lot K1 of `OTHER` may contain `PACK`."""
    kit = names.pack(OTHER, "S0")
    if name == "mixing":
        return {it: commissioning()[it] for it in ("eventTime", "eventTimeZoneOffset")} | {
            "type": "TransformationEvent",
            "inputQuantityList": [{"epcClass": names.link(LOT), "quantity": 1}],
            "outputQuantityList": [{"epcClass": names.link(names.lot(OTHER, "K1")), "quantity": 1}],
        }
    unknown = [names.pack(PRODUCT, "UNKNOWN")] if name == "rejected" else []
    return events.packing("manufacturer", kit, [PACK, *unknown], AT_MS + 1)


@pytest.mark.parametrize(
    ("scope", "before", "after"),
    [
        (LOT, [], [shot("L1")]),
        (LOT, [], [device(serialNumber=SERIAL)]),
        (LOT, [], [shot(",".join(map(str, range(300))))]),
        (LOT, [shot("K1")], ["mixing"]),
        (LOT, [shot("K1")], ["rejected"]),
        (LOT, ["rejected"], [shot("K1")]),
        (LOT, [device(serialNumber="NEW")], ["L1"]),
        (f"01/{PRODUCT}", [shot("L7")], ["L7"]),
        (names.pack(PRODUCT, "NEW"), [shot("L7")], ["L7"]),
    ],
)
async def test_a_recall_alerts_once_a_record_matches(
    market: Market, scope: str, before: list[Any], after: list[Any]
) -> None:
    await market.register(PRODUCT)
    await market.register(OTHER)
    kits = events.commissioning(
        "manufacturer", [names.pack(OTHER, "S0")], "K1", "2031-06-30", AT_MS
    )
    await market.a.captured(commissioning(), kits)
    await write(market, "Spared", shot("M1"))
    await market.recall(scope)
    for steps, kinds in ((before, []), (after, ["recall.dispensed"])):
        for each in steps:
            if isinstance(each, dict):
                await write(market, "Ames", each)
            elif each.startswith("L"):
                new = [names.pack(PRODUCT, "NEW")]
                made = events.commissioning("manufacturer", new, each, "2031-06-30", AT_MS)
                await market.a.captured(made)
            else:
                await market.a.post("/events", document(cause(each)))
        assert await alert_kinds(market) == kinds


async def test_a_search_says_if_it_lacks_the_key_for_serial_numbers(market: Market) -> None:
    secret = await market.hide()
    await market.a.captured(commissioning())
    await write(market, "Ames", device(serialNumber=SERIAL))
    url = f"{market.harness.b.runner.url}/v1/recalls/{await market.recall(LOT)}/records"
    assert (await market.b.get(url)).document["gaps"] == ["product_key"]
    await market.share(secret, B)
    found = (await market.b.get(url)).document
    assert (len(found["items"]), found["gaps"]) == (1, [])


async def test_a_recall_is_checked_again_once_its_product_key_is_readable(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    def damaged(digest: bytes) -> bytes:
        raise AttachmentDamaged(digest.hex())

    secret = await market.hide()
    await market.a.captured(commissioning())
    await write(market, "Ames", device(serialNumber=SERIAL))
    await market.recall(LOT)
    assert await alert_kinds(market) == []
    with monkeypatch.context() as patch:  # A repair writes no block.
        patch.setattr(market.harness.b.gateway.chain, "sealed_key", damaged)
        await market.share(secret, B)
        assert await alert_kinds(market) == []
    assert await alert_kinds(market) == ["recall.dispensed"]


@pytest.mark.parametrize("timing", ["RXG|1||^^^{}", "TQ1|1||||||{}"])
async def test_a_give_order_is_known_by_its_planned_time(market: Market, timing: str) -> None:
    recall = await recalled_lot(market)
    for sent, day, count in ((1, "20230301", 1), (2, "20230301", 1), (3, "20230302", 2)):
        give = timing.format(day) if timing.startswith("RXG") else "RXG|1||"
        more = [] if timing.startswith("RXG") else [timing.format(day)]
        data = message("RGV^O15", sent, pid(), "ORC|RE|1", f"{give}|7^Heparin{'|' * 15}L1", *more)
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
        (records,) = (await listed(market, recall))[0].values()
        assert [it["reference"].partition("/")[0] for it in records] == ["Observation"] * count


async def test_a_lot_in_an_obx_is_new_care_with_each_dose(market: Market) -> None:
    recall, lot = await recalled_lot(market), "OBX|1|ST|30959-1^^LN||L1||||||F"
    for sent, day, count in ((1, "20230301", 1), (2, "20230301", 1), (3, "20230302", 2)):
        data = message("RAS^O17", sent, pid(), f"RXA|0|1|{day}||7^Heparin", lot)
        await market.harness.b.gateway.intake.accept(ADT, data, parse(data))
        (records,) = (await listed(market, recall))[0].values()
        assert len(records) == count
        reply = await market.harness.b.get(f"/{records[0]['reference']}")
        assert reply.document["code"] == {"text": "Goods named in a message"}


async def rejected(market: Market, recall: str) -> dict[str, str]:
    """Returns the label of each rejected write that a recall lists, by its ID."""
    reply = await market.b.get(f"{market.harness.b.runner.url}/v1/recalls/{recall}/records")
    assert ("rejected" in reply.document["gaps"]) == bool(reply.document["rejected"])
    return {each["id"]: each["label"] for each in reply.document["rejected"]}


async def dismiss(market: Market, message: str, **request: Any) -> int:
    path = f"{market.harness.b.runner.url}/v1/rejected-messages/{message}/dismiss"
    return (await market.harness.b.ask("POST", path, **{"who": "service"} | request)).status


@pytest.mark.slow
async def test_finds_in_a_rejected_write_whatever_it_finds_in_a_record(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    recalls = [await market.recall(it) for it in (LOT, f"01/{PRODUCT}", PACK)]
    known = set[tuple[str, str]]()
    for family, (resources, *cautions) in CHARTS.items():
        bundle = transaction(patient(family, gender="?"), *resources)
        assert (await market.harness.b.post("", bundle)).status == 422
        for recall, caution in zip(recalls, cautions, strict=True):
            new = {(recall, it) for it in await rejected(market, recall)} - known
            assert new or caution in {None, "partly_indexed"}, family
            assert not new or family not in {"Ordered", "Slot"}
            known |= new


async def test_lists_writes_whatever_they_were_rejected_for(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    hospital, recall = market.harness.b, await market.recall(LOT)
    numeric = await market.recall(names.lot(PRODUCT, "4711"))
    drug = DRUG | PUBLIC | {"id": "d", "identifier": [{"system": "urn:x", "value": "Ab"}]}
    stored = (await hospital.put("/Medication/d", drug)).headers["Location"]
    mixture = MIXTURE | PUBLIC | {"ingredient": [{"itemReference": {"reference": "Medication/d"}}]}
    assert (await hospital.put("/Medication/m", mixture | {"id": "m"})).status == 201
    dose, patch = json.dumps(shot("L1")), [{"op": "add", "path": "/lotNumber", "value": "L1"}]
    binary = {"resourceType": "Binary", "data": b64encode(json.dumps(patch).encode()).decode()}
    binary["contentType"] = "application/json-patch+json"
    entry = {"request": {"method": "PATCH", "url": "Immunization/7"}, "resource": binary}
    references = (stored, "Medication/d", "Medication/m", "Medication?identifier=urn:x|Ab")
    known = transaction(patient("A"), {"resourceType": "Medication"}, given(FIRST, status="?"))
    known["entry"][1]["request"]["ifNoneExist"] = "identifier=urn:x|Ab"
    writes = [
        *((f"POST /Immunization{it}", dose) for it in ("", "?bogus=1")),
        ("PUT /Immunization/7", dose),
        ("POST /Device", dose),
        ("POST /Immunization", dose.replace("resourceType", "type")),
        ("POST /Immunization", dose.replace('"L1"', '["L2", "L1"]')),
        ("POST /Immunization", dose.replace('"L1"', '"L1", "lotNumber": "L2"')),
        ("POST /Immunization", dose.replace('"L1"', "4711")),
        ("POST /Immunization", dose.replace("May", "M\u00e4rz\n")),
        ("POST /Immunization", dose.replace("L1", "L1,\\ud800")),
        ("PATCH /Immunization/7", patch),
        ("PATCH /Immunization/7", {"lotNumber": f"01{PRODUCT}10L1"}),
        ("POST ", transaction() | {"entry": [entry]}),
        ("POST ", dose),
        ("POST ", known),
        ("POST ", transaction() | {"entry": ["", entry]}),
        ("POST /Immunization?untyped", dose),
        ("PATCH /Device/7", [{"op": "add", "path": "/serialNumber", "value": SERIAL}]),
        ("PATCH /Device/7", {"udiCarrier": [{"deviceIdentifier": PRODUCT}]}),
        ("PATCH /Procedure/7", {"usedReference": [{"identifier": {"value": "Ab"}}]}),
        *(("POST ", transaction(shot("L1"), kind=it)) for it in ("batch", "collection")),
        ("POST ", transaction(*(shot(f"L{it}") for it in range(600)))),
        ("POST /MedicationAdministration", given({"identifier": {"value": "Ab"}})),
        *(("POST /MedicationAdministration", given({"reference": it})) for it in references),
    ]
    missed = []
    for line, body in writes:
        raw = (body if isinstance(body, str) else json.dumps(body)).encode("latin-1")
        headers = {"Content-Type": "" if "untyped" in line else "application/fhir+json"}
        assert (await hospital.ask(*line.split(" "), data=raw, headers=headers)).status < 500
        found = await rejected(market, recall) | await rejected(market, numeric)
        if [await dismiss(market, it) for it in found] != [200]:
            missed.append((line, body))
    assert missed == []


async def test_lists_a_write_with_an_invalid_header(market: Market) -> None:
    recall = await recalled_lot(market)
    for count, name in enumerate(("Accept", "Purpose-Of-Use", "Medlock-Correction"), 1):
        bundle = transaction(patient(name), shot("L1"))
        assert (await market.harness.b.post("", bundle, headers={name: "?"})).status in {400, 406}
        other = transaction(patient("Unwritable"), shot("L1"))
        await market.harness.b.post("", other, headers={name: "?"}, who="auditor")
        assert len(await rejected(market, recall)) == count


@pytest.mark.parametrize("is_suspended", [False, True])
async def test_lists_the_queued_events_of_a_blocked_caller(
    market: Market, is_suspended: bool
) -> None:
    harness, recall, jobs = market.harness, await recalled_lot(market), list[str]()
    staff, captures = harness.b.staff, harness.b.gateway.supply.captures
    mixing = events.receiving(B, [PACK], AT_MS) | {"type": "TransformationEvent"}
    mixing |= {"inputEPCList": mixing.pop("epcList"), "outputEPCList": ["urn:x:mix"]}
    del mixing["action"], mixing["bizStep"]
    harness.b.solo.is_ready = False
    for event in (
        events.receiving(B, [PACK], AT_MS),
        events.shipping(B, [PACK], "wholesaler", AT_MS),
        dose := events.dispensing(B, [PACK], AT_MS),
        events.shipping(B, [PACK], "pharmacy", AT_MS),
        events.packing(B, names.sscc(1, B), [PACK], AT_MS),
        mixing,
    ):
        headers = {"Medlock-Patient": "Ann"} if event is dose else {}
        reply = await market.b.post("/capture", document(event), headers=headers, who="clinician")
        jobs.append(f"EPCIS job {reply.document['captureID']}")
    block = PrincipalBlock(staff["clinician"].principal, blocked=True)
    await harness.submit(staff["administrator"], block)
    if is_suspended:
        await vote(harness, OrganizationSuspend(B))
    harness.b.solo.is_ready = True
    if is_suspended:
        await async_until(lambda: len(captures.queued) <= len(jobs[2:]))
        await vote(harness, OrganizationReinstate(B))
    await async_until(lambda: not captures.queued)
    found = await rejected(market, recall)
    assert set(found.values()) == set(jobs[2:])
    sales = f"{harness.b.runner.url}/v1/recalls/{recall}/dispensings?to=outside"
    for each in found:
        assert (await market.b.get(sales)).document["gaps"] == ["rejected"]
        assert await dismiss(market, each) == 200
    assert not await rejected(market, recall)
    assert (await market.b.get(sales)).document["gaps"] == []


async def test_a_write_stays_listed_until_its_goods_are_stored(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    dose = shot("L1", id="7", patient={"reference": "Patient/p"})
    batch = transaction(patient("Other"), dose, kind="batch")
    await hospital.put("/Immunization/7", dose | {"status": "?"})
    await hospital.post("/Immunization", dose)
    await hospital.post("", batch)
    assert [*(await rejected(market, recall)).values()] == ["Immunization"] * 3
    reply = await hospital.put("/Patient/p", patient("Ames", id="p"), who="service")
    assert reply.status == 201, reply.body
    for method, path, body, left in (
        ("PUT", "/Immunization/7", dose | {"lotNumber": "L2"}, 3),
        ("PUT", "/Immunization/7", dose, 2),
        ("POST", "/Immunization", dose, 1),
        ("POST", "", batch | {"entry": batch["entry"][1:]}, 0),
    ):
        assert (await hospital.ask(method, path, resource=body)).status < 300
        assert len(await rejected(market, recall)) == left


async def test_a_write_is_noted_or_must_be_sent_again(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    bundle = transaction(shot("L1", status="?"))
    assert (await hospital.post("", bundle, scope="system/*.rs")).status == 422
    hospital.solo.is_ready = False
    assert (await hospital.post("", bundle)).status == 503
    assert (await hospital.post("/Patient", patient("A", gender="?"))).status == 422
    hospital.solo.is_ready = True
    assert await rejected(market, recall) == {}
    assert (await hospital.post("", bundle)).status == 422
    (message,) = await rejected(market, recall)
    assert await dismiss(market, message, who="auditor") == 403
    assert [await dismiss(market, message) for _ in range(2)] == [200, 404]
    await hospital.post("", bundle)
    assert [*await rejected(market, recall)] == [message]


async def test_an_import_leaves_only_its_rejections_listed(
    market: Market, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    for name in ("commands", "export"):
        (tmp_path / name).mkdir()
    service = Person("service", hospital, hospital.staff["service"])
    save_wallets(tmp_path / "commands", market.harness, [service])
    importer = Importer(market.harness, Terminal(capsys), tmp_path / "export")
    first, *others = (shot("L1", id=it, patient={"reference": "Patient/p"}) for it in "abc")
    for status, left in (("?", 1), ("completed", 0)):
        importer.write("a.ndjson", [patient("Ames", id="p"), first | {"status": status}, *others])
        with settings(tmp_path / "commands", hospital.runner.url):
            assert (await importer.run()).code == left
        assert len(await rejected(market, recall)) == left


@pytest.mark.parametrize("case", ["patient", "drug", "batch", "condition", "scope"])
async def test_another_write_does_not_hide_a_rejected_dose(market: Market, case: str) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    await hospital.put("/Patient/p", patient("Ames", id="p"), who="service")
    dose, drug = shot("L1", id="7", patient={"reference": "Patient/p"}), DRUG | PUBLIC | {"id": "d"}
    bundle = transaction(patient("Bell"), drug, given(FIRST, status="?"))
    if case == "patient":
        await hospital.put("/Immunization/7", dose | {"patient": {"reference": "Patient/q"}})
        assert (await hospital.put("/Immunization/7", dose)).status == 201
    elif case == "drug":
        bundle["entry"][1]["request"] = {"method": "PUT", "url": "Medication/d"}
        await hospital.post("", bundle)
        assert (await hospital.put("/Medication/d", drug)).status == 201
    elif case == "batch":
        await hospital.post("", bundle | {"type": "batch"})
    elif case == "condition":
        await hospital.put("/Immunization/7", dose | {"lotNumber": "L2"})
        for query, status in (("bogus=1", 400), ("patient=Patient/p", 200)):
            reply = await hospital.post("/Immunization", dose, headers={"If-None-Exist": query})
            assert reply.status == status
    else:
        for scope in ("system/Device.c", None):
            await hospital.post("", transaction(device(lotNumber="L2"), shot("L1")), scope=scope)
    assert len(await rejected(market, recall)) == 1


async def test_a_rejected_reference_does_not_reveal_a_denied_record(market: Market) -> None:
    harness, recall = market.harness, await recalled_lot(market)
    ames = await write(market, "Ames", device(lotNumber="L1"))
    (record,) = (await listed(market, recall))[0]["Ames"]
    builder = harness.builder(harness.wallet(ames))
    builder.grant_consent(ames, harness.b.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    await harness.b.post("", transaction(given({"reference": record["reference"]})))
    assert await rejected(market, recall)
    reply = await harness.b.get(f"{harness.b.runner.url}/v1/recalls/{recall}/records")
    assert (reply.document["rejected"], reply.document["unread"]) == ([], 1)


async def test_limits_the_work_for_a_rejected_write(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    costly = shot("L2", a=[{"reference": f"Device/d{number}"} for number in range(2_001)])
    assert (await hospital.post("/Device", costly)).status == 400
    assert len(await rejected(market, recall)) == 1
    tracemalloc.start()
    try:
        await hospital.post("/Device", shot("L1") | {"a" * 100_000: [{"reference": "b"}] * 1_000})
        assert tracemalloc.get_traced_memory()[1] < 20 << 20
    finally:
        tracemalloc.stop()


async def test_too_many_goods_stay_listed_if_their_repeat_fails(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    dose = shot("L1", patient={"reference": "Patient/p"}, note=[{"text": "," * 100_001}])
    await hospital.post("", batch := transaction(dose, kind="batch"))
    assert len(await rejected(market, recall)) == 1
    height = hospital.gateway.chain.tip().height
    await hospital.post("", batch)
    assert hospital.gateway.chain.tip().height == height


async def test_a_write_that_is_rejected_again_keeps_its_label(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    await hospital.put("/Medication/d", DRUG | PUBLIC | {"id": "d"})
    assert await rejected(market, recall) == {}
    with paused(MessageHistory):
        for status, code in (("?", 422), ("active", 200), ("?", 422)):
            drug = DRUG | PUBLIC | {"id": "d", "status": status}
            assert (await hospital.put("/Medication/d", drug)).status == code
    assert [*(await rejected(market, recall)).values()] == ["Medication"]


async def test_an_erasure_leaves_a_rejected_write_listed(market: Market) -> None:
    hospital, recall = market.harness.b, await recalled_lot(market)
    ames = await write(market, "Ames")
    await erase(replace(market.harness, a=hospital, b=market.harness.a), ames)
    dose = shot("L1", patient={"reference": f"Patient/{ames.hex()}"})
    assert 400 <= (await hospital.post("/Immunization", dose)).status < 500
    assert len(await rejected(market, recall)) == 1
