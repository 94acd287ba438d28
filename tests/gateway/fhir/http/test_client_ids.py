"""Client-assigned resource ids."""

import asyncio

from tests.gateway.http.harness import Harness, observation, patient, transaction


async def test_client_id_works_in_urls_references_and_searches(
    harness: Harness,
) -> None:
    liz = {"resourceType": "Patient", "id": "Liz.1"}
    await harness.a.token("clinician")
    both = await asyncio.gather(*(harness.a.put("/Patient/Liz.1", liz) for _ in range(2)))
    assert sorted(each.status for each in both) == [200, 201]
    (fhir_id,) = {each.headers["Location"].split("/")[-3] for each in both}
    assert (await harness.a.put(f"/Patient?_id={fhir_id}", liz)).status == 200
    made = await harness.a.put("/Observation/Liz.1", observation("Patient/Liz.1", id="Liz.1"))
    assert made.document["subject"] == {"reference": f"Patient/{fhir_id}"}
    headers = {"Content-Type": "x/y", "X-Security-Context": "Patient/Liz.1"}
    assert (await harness.a.ask("POST", "/Binary", data=b"x", headers=headers)).status == 201
    await harness.a.gateway.record_index.rebuild()
    assert (await harness.a.get("/Observation/Liz.1")).document == made.document
    for url in (
        "/Patient?_id=Liz.1",
        "/Observation?patient=Liz.1",
        "/Patient/Liz.1/Observation",
        "/Patient/Liz.1/$everything?_type=Patient",
    ):
        assert len((await harness.a.get(url)).resources) == 1, url
    assert (await harness.a.get("/Patient/liz.1")).status == 404
    assert (await harness.a.delete("/Observation/Liz.1")).status == 204
    assert (await harness.a.get("/Observation/Liz.1")).status == 410
    stale = await harness.a.put("/Observation/Liz.1", made.document, headers={"If-Match": 'W/"1"'})
    assert stale.status == 412
    assert (await harness.a.put("/Observation/Liz.1", made.document)).status == 201
    assert (await harness.a.get("/Observation/Liz.1")).status == 200


async def test_client_id_cannot_hijack_other_records(harness: Harness) -> None:
    made = await harness.a.put("/Patient/1", patient("Liz", id="1"))
    liz = made.headers["Location"].split("/")[-3][:32]
    assert (await harness.a.put("/Patient/1", patient("Ann", id="1"))).status == 409
    assert (await harness.a.put("/Patient/2", patient("Liz", id="2"))).reason == "patient.other_id"
    inside = await harness.a.post("", transaction(patient("Ann", id="1"), observation("Patient/1")))
    assert (inside.status, liz in inside.body.decode()) == (200, False)
    foreign = transaction(observation("Patient/1"))
    foreign["entry"][0]["fullUrl"] = "https://other.example/Observation/1"
    assert (await harness.a.post("", foreign)).reason == "reference.unknown"
    # In this harness both gateways have the same key, so B can imitate the ids of A's records.
    place = {"resourceType": "Location", "id": "1"}
    assert (await harness.b.put("/Location/1", place)).status == 201
    await harness.settled()
    assert (await harness.a.get("/Location/1")).status == 404


async def test_conditional_update_with_a_client_id_is_repeatable(harness: Harness) -> None:
    ward = {"resourceType": "Location", "id": "w-3", "identifier": [{"value": "3"}]}
    for status in (201, 200):
        assert (await harness.a.put("/Location?identifier=3", ward)).status == status
    assert (await harness.a.get("/Location/w-3")).status == 200
    other = await harness.a.put("/Location?identifier=3", ward | {"id": "w-4"})
    assert other.reason == "bundle.wrong_id"
