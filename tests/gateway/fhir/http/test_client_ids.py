"""Client-assigned resource ids."""

import asyncio
from typing import Any

import pytest

from gateway.fhir.names import CATEGORY
from tests.gateway.http.harness import Harness, observation, patient, puts, transaction
from tests.gateway.http.helpers import erase
from tests.support.waiting import async_until


@pytest.mark.threads
async def test_client_id_works_in_urls_references_and_searches(
    harness: Harness,
) -> None:
    liz = {"resourceType": "Patient", "id": "Liz.1"}
    await harness.a.token("service")
    both = await asyncio.gather(
        *(harness.a.put("/Patient/Liz.1", liz, who="service") for _ in range(2))
    )
    assert sorted(each.status for each in both) == [200, 201]
    (fhir_id,) = {each.headers["Location"].split("/")[-3] for each in both}
    assert (await harness.a.put(f"/Patient?_id={fhir_id}", liz)).status == 200
    made = await harness.a.put("/Observation/Liz.1", observation("Patient/Liz.1", id="Liz.1"))
    assert made.document["subject"] == {"reference": f"Patient/{fhir_id}"}
    headers = {"Content-Type": "x/y", "X-Security-Context": "Patient/Liz.1"}
    assert (await harness.a.ask("POST", "/Binary", data=b"x", headers=headers)).status == 201
    await harness.a.gateway.rebuild.reindex()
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
    made = await harness.a.put("/Patient/1", patient("Liz", id="1"), who="service")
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


async def records(harness: Harness, *resources: Any) -> list[bytes]:
    reply = await harness.a.post("", puts(*resources), who="service")
    assert reply.status == 200, reply.body
    located = (each["response"]["location"] for each in reply.document["entry"])
    return [bytes.fromhex(each.split("/")[1]) for each in located]


@pytest.mark.guarantee("P66")
async def test_id_of_an_erased_record_is_never_used_again(harness: Harness) -> None:
    liz, first, second = patient("Liz", id="1"), *(observation("Patient/1", id=it) for it in "ab")
    _, record, _ = await records(harness, liz, first, second)

    async def reasons(*resources: Any) -> list[tuple[int, str]]:
        replies = [await harness.a.post("", puts(each), who="service") for each in resources]
        return [(each.status, each.reason) for each in replies]

    await erase(harness, record[:16], record)
    assert await reasons(first) == [(410, "record.erased")]
    await harness.settled()
    assert await reasons(first) == [(410, "record.erased")]
    await records(harness, liz, second)
    await erase(harness, record[:16])
    await harness.settled()
    assert await reasons(liz) == [(410, "patient.erased")]
    again = await harness.a.post("", puts(patient("Liz", id="2"), observation("Patient/2", id="b")))
    assert (again.status, again.reason) == (410, "patient.erased")


@pytest.mark.threads
async def test_creates_under_different_ids_do_not_wait_for_each_other(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer, writing, go = harness.a.gateway.writer, [], asyncio.Event()
    write = writer.write

    async def held(*arguments: Any, **named: Any) -> Any:
        writing.append(None)
        await go.wait()
        return await write(*arguments, **named)

    monkeypatch.setattr(writer, "write", held)
    await harness.a.token("clinician")
    places = [{"resourceType": "Location", "id": name} for name in "abca"]
    replies = asyncio.gather(*(harness.a.put(f"/Location/{it['id']}", it) for it in places))
    try:
        await async_until(lambda: len(writing) == 3, "three writes at once", timeout_s=10)
    finally:
        go.set()
        assert sorted(each.status for each in await replies) == [200, 201, 201, 201]


async def test_private_tag_gives_a_device_to_the_patient_who_uses_it(harness: Harness) -> None:
    meta = {"tag": [{"system": CATEGORY, "code": "private"}]}
    device = {"resourceType": "Device", "id": "d", "meta": meta}
    assert (await harness.a.put("/Device/d", device)).reason == "record.not_public"
    reading = observation("Patient/1", id="o", device={"reference": "Device/d"})
    stored = await records(harness, patient("Liz", id="1"), reading, device)
    assert len({each[:16] for each in stored}) == 1
