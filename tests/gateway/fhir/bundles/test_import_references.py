"""`medlock fhir import`: one bad link does not reject a patient's record."""

from typing import Any

import pytest

from tests.gateway.fhir.bundles.entries import cycle, deletions, made, prescription, to
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.http.harness import Harness, observation, patient, transaction

pytestmark = pytest.mark.slow


async def test_source_may_use_any_id(importer: Importer) -> None:
    ids = ("e" * 88, "e" * 87 + "f", "a_b:c=", "é 1")
    subject = to(f"Patient/{ids[0]}/_history/{ids[1]}")
    allergies = [made(f"AllergyIntolerance/{it}", patient=subject) for it in ids]
    system = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
    status = {"clinicalStatus": {"coding": [{"system": system, "code": "active"}]}}
    importer.write("a.ndjson", [patient("Liz", id=ids[0]), *(it | status for it in allergies)])
    assert await importer.counts() == {"created": 5}
    importer.write("a.ndjson", [deletions(f"AllergyIntolerance/{ids[1]}")])
    importer.date()
    assert await importer.counts() == {"deleted": 1}
    assert len(await importer.stored("AllergyIntolerance")) == 3


async def test_unresolved_references_are_counted_and_later_restored(importer: Importer) -> None:
    number = {"system": "urn:staff", "value": "7"}
    performers = [
        to("Practitioner/d", display="Dr. Lee"),
        to("Practitioner?identifier=urn:staff|7") | {"identifier": number},
        to("urn:uuid:00000000-0000-4000-8000-000000000000"),
        to("https://ehr.example/CodeSystem/unknown"),
        to("not a reference"),
    ]
    note = {"status": "current", "content": [{"attachment": {"url": "Binary/b"}}]}
    lines = [
        patient("Liz", id="1", link=[{"other": to("Patient/2"), "type": "seealso"}]),
        observation("Patient/1", id="o", performer=performers),
        prescription("1", "Patient/1", "Medication/m"),
        made("PractitionerRole/r", practitioner=to("Practitioner/d")),
        made("DocumentReference/n", subject=to("Patient/1"), **note),
    ]
    importer.write("a.ndjson", lines)
    for outcome in ("created", "existing"):
        assert await importer.counts() == {outcome: 5, "unresolved": 9}
    assert set(importer.versions().values()) == {1}
    (result,) = await importer.stored("Observation")
    origin = {"system": "urn:medlock:import:old", "value": "Practitioner/d"}
    assert result["performer"][:2] == [
        {"type": "Practitioner", "identifier": origin, "display": "Dr. Lee"},
        {"identifier": number, "display": "Practitioner that was not imported"},
    ]

    targets = [
        *(made("Practitioner/d", identifier=[number]), made("Medication/m")),
        *(patient("Ann", id="2"), made("Binary/b", contentType="text/plain", data="aGk=")),
    ]
    importer.write("b.ndjson", targets)
    importer.date()
    assert await importer.counts() == {"created": 4, "existing": 5, "unresolved": 3}
    (importer.folder / "b.ndjson").unlink()
    importer.write("a.ndjson", lines[:4])
    assert await importer.counts() == {"existing": 4, "unresolved": 3}
    (doctor,) = await importer.stored("Practitioner")
    (result,) = await importer.stored("Observation")
    assert result["performer"][0] == to(f"Practitioner/{doctor['id']}", display="Dr. Lee")


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_display_of_a_missing_target_stays_at_the_hospital(
    importer: Importer, is_deleted: bool
) -> None:
    harness = importer.harness
    order = prescription("1", "Patient/1", "Medication/m") | {
        "medicationReference": to("Medication/m", display="Prednisone"),
        "requester": to("Practitioner/d", display="Dr. Lee"),
        "encounter": to("Encounter/e"),
        "reasonReference": [to("Condition/c", display="HIV infection")],
    }
    importer.write("a.ndjson", [patient("Liz", id="1"), order])
    if is_deleted:
        importer.write("b.ndjson", [deletions("Condition/c")])
    await importer.counts()
    (stored,) = await importer.stored("MedicationRequest")
    assert "HIV infection" in str(stored)

    await harness.grant(harness.wallet(bytes.fromhex(stored["id"][:32])))
    history = await harness.b.get(f"/MedicationRequest/{stored['id']}/_history")
    for display in (b"Prednisone", b"Dr. Lee", b"Encounter that was not imported"):
        assert display in history.body
    assert b"HIV" not in history.body


async def test_rejection_does_not_spread_to_referrers(importer: Importer) -> None:
    visit, condition = cycle("Patient/1")
    lines = [
        condition | {"recordedDate": "never"},
        observation("Patient/9", id="nobody"),
        observation("Patient/1", id="o", derivedFrom=[to("Observation/nobody")]),
        *(visit, patient("Liz", id="1")),
    ]
    importer.write("a.ndjson", lines)
    counts = (await importer.run()).document
    assert [counts.get(it) for it in ("created", "rejected", "unresolved")] == [3, 2, 2]


async def test_unresolved_reference_publishes_nothing_about_a_patient(importer: Importer) -> None:
    home = to("Location/home", display="Liz's home")
    lines = [made("Location/room", partOf=home), made("PractitionerRole/r", location=[home])]
    importer.write("a.ndjson", lines)
    await importer.counts("a.ndjson:1 reference.unknown")
    (role,) = await importer.stored("PractitionerRole")
    assert "Liz" not in str(role)


@pytest.mark.filterwarnings("ignore:Sending a large body")
async def test_bundle_that_is_too_large_points_to_the_import(harness: Harness) -> None:
    bundles: dict[str, list[Any]] = {
        "bundle.too_many": [observation()] * 1_000,
        "transaction.too_many_actions": [observation()] * 511,
        "http.body_too_large": [observation(note=[{"text": "x" * 900_000}])] * 10,
    }
    for code, resources in bundles.items():
        reply = await harness.a.post("", transaction(patient("Liz"), *resources))
        assert (reply.status, reply.reason) == (413, code)
        assert "medlock fhir import" in reply.issue.get("diagnostics", "")


async def test_absolute_url_finds_a_binary_only_by_a_unique_id(importer: Importer) -> None:
    ids = ("1", "6f1c2a9e-0b7d-4c55-9a31-d2e84f60c7ab")
    content = [{"attachment": {"url": f"https://ehr.example/r4/Binary/{it}"}} for it in ids]
    lines = [
        *(made(f"Binary/{it}", contentType="text/plain", data="aGk=") for it in ids),
        made("DocumentReference/n", subject=to("Patient/1"), status="current", content=content),
        patient("Liz", id="1"),
    ]
    importer.write("a.ndjson", lines)
    await importer.counts("a.ndjson:1 bundle.no_patient")
    (document,) = await importer.stored("DocumentReference")
    foreign, own = document["content"]
    assert foreign == content[0]
    assert (await importer.harness.a.get("/" + own["attachment"]["url"])).body == b"hi"
