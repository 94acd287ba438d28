"""Resources that name goods, and the requests that write them and list their patients."""

from typing import Any

from client.endpoints import SUPPLY_ALERTS
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, B, Market, commissioning
from tests.gateway.http.harness import patient, transaction

LOT, SERIAL, OTHER = names.lot(PRODUCT, "L1"), PACK.rpartition("/")[2], names.gtin(20_999)
CASE = f"1{PRODUCT[1:13]}{(int(PRODUCT[13]) - 3) % 10}"
KIT = names.gtin(20_998)
SUBJECT, FIRST, SECOND = (
    {"reference": f"urn:uuid:00000000-0000-4000-8000-{number:012}"} for number in range(3)
)
GS1 = "https://www.gs1.org/gtin"


def coded(gtin: str) -> Any:
    return {"coding": [{"system": GS1, "code": gtin}]} if gtin else {"text": "Medicine"}


def shot(lot: str, gtin: str = "", **more: Any) -> Any:
    fixed = {"resourceType": "Immunization", "status": "completed", "occurrenceString": "May"}
    return fixed | {"patient": SUBJECT, "vaccineCode": coded(gtin), "lotNumber": lot} | more


def device(**more: Any) -> Any:
    return {"resourceType": "Device", "patient": SUBJECT, **more}


def implant(barcode: str, **more: Any) -> Any:
    return device(udiCarrier=[{"carrierHRF": barcode}], **more)


def use(kind: str, **more: Any) -> Any:
    return {"resourceType": kind, "status": "completed", "subject": SUBJECT, **more}


def given(drug: Any, **more: Any) -> Any:
    more |= {"medicationReference": drug, "effectiveDateTime": "2023"}
    return use("MedicationAdministration", **more)


DRUG = {"resourceType": "Medication", "code": coded(PRODUCT), "batch": {"lotNumber": "L1"}}
MIXTURE = {"resourceType": "Medication", "ingredient": [{"itemReference": FIRST}]}
PUBLIC = {"meta": {"tag": [{"system": "urn:medlock:category", "code": "public"}]}}
ALONE, FOREIGN = f"(01){PRODUCT}(21){SERIAL}", f"(01){OTHER}(10)Z9(21)Z8"
NO_PRODUCT, NO_LOT, NO_SERIAL = "product_unknown", "lot_unknown", "serial_unknown"
NEITHER = f"{NO_PRODUCT} {NO_SERIAL}"


async def write(market: Market, family: str, *resources: Any) -> bytes:
    reply = await market.harness.b.post("", transaction(patient(family), *resources))
    assert reply.status == 200, reply.body
    location = reply.document["entry"][0]["response"]["location"]
    return bytes.fromhex(location.partition("Patient/")[2][:32])


async def listed(market: Market, recall: str, **request: Any) -> tuple[dict[str, Any], int]:
    """Returns the records of each family name, and the number of records that were not read."""
    url = f"{market.harness.b.runner.url}/v1/recalls/{recall}/records"
    found, unread, query = {}, 0, {"limit": "7"}
    while True:
        reply = await market.b.get(url, params=query, **request)
        assert reply.status == 200, reply.body
        for each in reply.document["items"]:
            family = each["name"].split()[-1]
            assert family not in found
            found[family] = each["records"]
        unread += reply.document["unread"]
        if reply.document["next"] is None:
            return found, unread
        query["after"] = reply.document["next"]


async def share(market: Market, drug: Any, author: str = "b") -> str:
    """Creates a shared Medication, and returns its path."""
    reply = await getattr(market.harness, author).post("/Medication", drug | PUBLIC)
    assert reply.status == 201, reply.body
    await market.harness.settled()
    return f"Medication/{reply.document['id']}"


async def update(market: Market, path: str, **changes: Any) -> str:
    """Writes a resource again, and returns its version."""
    stored = (await market.harness.b.get(f"/{path}", who="service")).document
    reply = await market.harness.b.put(f"/{path}", stored | changes)
    assert reply.status == 200, reply.body
    return str(reply.document["meta"]["versionId"])


async def dispense(market: Market, *numbers: str) -> None:
    for each in numbers:
        body = document(events.dispensing(B, [PACK], AT_MS) | {"eventID": f"urn:x:{each}"})
        await market.b.post("/events", body, headers={"Medlock-Patient": each})


async def alert_kinds(market: Market) -> list[str]:
    reply = await market.b.get(market.harness.b.runner.url + SUPPLY_ALERTS.path)
    return [each["kind"] for each in reply.document["alerts"]]


async def recall_a_dose(market: Market) -> str:
    """Returns the path of a recall that lists one dose."""
    await market.register(PRODUCT)
    await market.a.captured(commissioning(), events.shipping("manufacturer", [PACK], B, AT_MS))
    dose = document(events.dispensing(B, [PACK], AT_MS + 1))
    assert (await market.b.post("/events", dose, headers={"Medlock-Patient": "ann"})).status == 201
    return f"/v1/recalls/{await market.recall(names.lot(PRODUCT, 'L1'))}"


def add_visitor(market: Market) -> None:
    """Lets a clinician of a third member sign in at hospital B as "visitor"."""
    there = market.harness.b
    there.staff = {**there.staff, "visitor": market.third.hospital.staff["clinician"]}
