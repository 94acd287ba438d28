"""Importing an export again does not undo what a feed or a person has written since."""

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.identity import IMPORT_ID_DIGITS, instant
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.hl7v2.feeds import MRN, Ward, message, pid
from tests.gateway.http.harness import Harness, observation, patient


@pytest.mark.slow
@pytest.mark.threads
@pytest.mark.parametrize("writer", ["feed", "person"])
async def test_stopped_prescription_stays_stopped(
    importer: Importer, tmp_path: Path, writer: str
) -> None:
    person = patient("Ames", id="p", identifier=[{"system": MRN, "value": "1"}])
    order = {
        "resourceType": "MedicationRequest",
        "id": "m",
        "identifier": [{"system": "urn:example:orders", "value": "9"}],
        "status": "active",
        "intent": "order",
        "subject": {"reference": "Patient/p"},
        "requester": {"reference": "Practitioner/d"},
        "medicationReference": {"reference": "Medication/w"},
    }

    async def imported(**changes: Any) -> tuple[str, int]:
        importer.write("a.ndjson", [person, order | changes])
        counts = await importer.counts()
        (stored,) = await importer.stored("MedicationRequest")
        return stored["status"], counts.get("kept", 0)

    drug = {"coding": [{"system": "http://www.nlm.nih.gov/research/umls/rxnorm", "code": "11289"}]}
    importer.write("a.ndjson", [{"resourceType": "Medication", "id": "w", "code": drug}])
    await importer.counts()  # The gateway describes a shared drug in the stored prescription.
    assert await imported() == ("active", 0)
    if writer == "feed":
        ward = Ward(importer.harness, tmp_path, AsyncExitStack())
        await ward.accept(message("RDE^O11", 1, pid(), "ORC|DC|9"))
    else:
        (stored,) = await importer.stored("MedicationRequest")
        url = f"/MedicationRequest/{stored['id']}"
        assert (await importer.harness.a.put(url, stored | {"status": "stopped"})).status == 200
    assert await imported() == ("stopped", 1)
    importer.write("b.ndjson", [{"resourceType": "Practitioner", "id": "d"}])
    for time in ("2001-01-01T00:00:00Z", "2999-01-01T00:00:00Z"):
        assert await imported(meta={"lastUpdated": time}) == ("stopped", 1)
    assert await imported(status="on-hold") == ("stopped", 1)  # It may be an even older export.
    deletion = {"request": {"method": "DELETE", "url": "MedicationRequest/m"}}
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [deletion]}
    importer.write("b.ndjson", [bundle])
    assert await imported() == ("stopped", 1)
    importer.write("b.ndjson", [])
    now = instant(importer.harness.clock.now_ms)
    assert await imported(meta={"lastUpdated": now}) == ("active", 0)
    importer.date(now)
    assert await imported(status="completed") == ("completed", 0)


@pytest.mark.slow
@pytest.mark.threads
async def test_deleted_resource_stays_deleted(importer: Importer) -> None:
    async def delete(*types: str) -> None:
        for kind in types:
            for each in await importer.stored(kind):
                assert (
                    await importer.harness.a.ask("DELETE", f"/{kind}/{each['id']}")
                ).status == 204

    result = observation("Patient/p", id="o", device={"reference": "Device/d"})
    device = {"resourceType": "Device", "id": "d", "serialNumber": "1"}
    importer.write("a.ndjson", [patient("Ames", id="p"), result, device])
    assert await importer.counts() == {"created": 3}
    await delete("Observation")
    derived = observation("Patient/p", id="n", derivedFrom=[{"reference": "Observation/o"}])
    importer.write("b.ndjson", [derived])
    assert await importer.counts() == {"created": 1, "existing": 2, "kept": 1}
    now = instant(importer.harness.clock.now_ms)
    importer.write("b.ndjson", [result | {"meta": {"lastUpdated": now}}])
    assert await importer.counts() == {"created": 1, "existing": 2}
    await delete("Observation")
    assert await importer.counts() == {"existing": 2, "kept": 1}
    await delete("Device")
    assert await importer.counts() == {"existing": 1, "kept": 2}
    assert await importer.stored("Observation") == []


@pytest.mark.slow
@pytest.mark.threads
async def test_kept_resource_keeps_what_it_refers_to(importer: Importer) -> None:
    result = observation("Patient/p", id="o", device={"reference": "Device/d"})
    device = {"resourceType": "Device", "id": "d", "serialNumber": "1"}
    importer.write("a.ndjson", [patient("Ames", id="p"), result, device])
    await importer.counts()
    (stored,) = await importer.stored("Observation")
    await importer.harness.a.put(f"/Observation/{stored['id']}", stored | {"status": "amended"})
    entries = [{"request": {"method": "DELETE", "url": it}} for it in ("Observation/o", "Device/d")]
    importer.write(
        "a.ndjson", [{"resourceType": "Bundle", "type": "transaction", "entry": entries}]
    )
    outcome = await importer.run()
    assert [outcome.document[it] for it in ("kept", "deleted", "rejected")] == [1, 0, 1]


@pytest.mark.slow
@pytest.mark.threads
async def test_older_export_does_not_replace_a_newer_one(importer: Importer) -> None:
    def order(status: str, year: int) -> dict[str, Any]:
        return {
            "resourceType": "MedicationRequest",
            "id": "m",
            "meta": {"lastUpdated": f"{year}-01-01T00:00:00Z"},
            "status": status,
            "intent": "order",
            "subject": {"reference": "Patient/p"},
            "medicationCodeableConcept": {"text": "warfarin"},
        }

    async def imported(*lines: dict[str, Any]) -> tuple[list[str], int]:
        importer.write("a.ndjson", [patient("Ames", id="p"), *lines])
        counts = await importer.counts()
        orders = await importer.stored("MedicationRequest")
        return [stored["status"] for stored in orders], counts.get("kept", 0)

    assert await imported(order("stopped", 2002)) == (["stopped"], 0)
    assert await imported(order("active", 2001)) == (["stopped"], 1)
    assert await imported(order("stopped", 2004)) == (["stopped"], 0)
    assert await imported(order("active", 2003)) == (["stopped"], 1)
    assert await imported(order("on-hold", 2006), order("active", 2005)) == (["on-hold"], 0)
    # A wrong clock at the source does not hold back later exports.
    assert await imported(order("active", 2999)) == (["active"], 0)
    assert await imported(order("completed", 2007)) == (["completed"], 0)
    deletion = {"request": {"method": "DELETE", "url": "MedicationRequest/m"}}
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [deletion]}
    importer.date()
    assert await imported(bundle) == ([], 0)
    assert await imported(order("active", 2001)) == ([], 1)


async def test_single_request_with_an_imported_id(harness: Harness) -> None:
    name = "a" * IMPORT_ID_DIGITS
    url, liz = f"/Observation/{name}", (await harness.liz())[0].hex()
    result = observation(f"Patient/{liz}", id=name)
    assert (await harness.a.put(url, result, who="service")).status == 201
    assert (await harness.a.put(url, result | {"status": "amended"})).status == 200
    assert (await harness.a.put(url, result, who="service")).status == 304
    assert (await harness.a.ask("DELETE", url, who="service")).status == 304
    assert (await harness.a.ask("DELETE", url)).status == 204
    assert (await harness.a.put(url, result, who="service")).status == 410
