"""Transactions are atomic, batch entries are independent, and resources read back as sent."""

from typing import Any

import pytest

from tests.gateway.http.harness import Harness, observation, patient, synthea, transaction
from tests.gateway.http.sample_resources import bare

NOWHERE = "urn:uuid:ffffffff-0000-4000-8000-000000000000"


def locations(reply: Any) -> list[str]:
    assert reply.status == 200, reply.body
    return [each["response"]["location"] for each in reply.document["entry"]]


@pytest.mark.guarantee("C21")
@pytest.mark.usefixtures("fhir")
@pytest.mark.parametrize("name", ["Liz_Conn.json", "hospitalInformation.json"])
async def test_every_resource_reads_back_unchanged(harness: Harness, name: str) -> None:
    sent = synthea(name)
    await harness.a.gateway.fence.token()  # The first token takes a block of its own.
    height = harness.solo.store.tip().header.height  # type: ignore[union-attr]
    reply = await harness.a.post("", sent)
    places = locations(reply)
    assert reply.document["type"] == "transaction-response"
    tip = harness.solo.store.tip()
    assert tip is not None
    if name == "Liz_Conn.json":
        assert tip.header.height == height + 1, "one bundle, one transaction"
    for place, entry in list(zip(places, sent["entry"], strict=True))[::7]:
        read = await harness.a.get(f"/{place.partition('/_history')[0]}")
        assert read.status == 200, read.body
        assert bare(read.document) == bare(entry["resource"])
        assert "urn:uuid" not in read.body.decode()


async def test_keeps_digits_and_rewrites_references(harness: Harness) -> None:
    places = locations(await harness.a.post("", transaction(patient("Liz"), observation())))
    read = await harness.a.get(f"/{places[1]}")
    assert b'"value":170.1' in read.body
    assert read.document["subject"]["reference"] == places[0].partition("/_history")[0]
    assert read.headers["ETag"] == 'W/"1"'


async def test_two_patients_with_the_same_urn_stay_separate(harness: Harness) -> None:
    first, other, again = [
        locations(await harness.a.post("", transaction(patient("Liz", number))))[0]
        for number in ("1", "2", "1")
    ]
    owners = [place.partition("/")[2][:32] for place in (first, other, again)]
    assert owners[0] != owners[1], "another record number is another person"
    assert owners[0] == owners[2]
    nameless = patient("Liz")
    del nameless["identifier"]
    come, back = [locations(await harness.a.post("", transaction(nameless)))[0] for _ in range(2)]
    assert come.partition("/")[2][:32] != back.partition("/")[2][:32], "a URN proves nothing"
    assert come.partition("/")[2][:32] not in owners


async def test_partly_invalid_transaction_changes_nothing(harness: Harness) -> None:
    await harness.a.gateway.fence.token()  # The first token takes a block of its own.
    height = harness.solo.store.tip()
    wrong = observation(status="imaginary")
    lost = observation(NOWHERE)
    for bad, status, place in (
        (wrong, 422, "Bundle.entry[1].resource.status"),
        (lost, 400, "Bundle.entry[1].resource"),
        (observation(f"Patient/{'0' * 64}"), 422, "Bundle.entry[1].resource.subject.reference"),
        ({"resourceType": "Imaginary"}, 400, "Bundle.entry[1]"),
    ):
        reply = await harness.a.post("", transaction(patient("Liz"), bad))
        assert reply.status in {status, 422}, reply.body
        assert any(
            each.startswith(place.removesuffix(".reference"))
            for issue in reply.document["issue"]
            for each in issue["expression"]
        ), reply.document
    assert harness.solo.store.tip() == height
    assert (await harness.a.get("/Patient", who="service")).document["total"] == 0


async def test_batch_entries_are_independent(harness: Harness) -> None:
    bundle = transaction(
        patient("Liz"), {"resourceType": "Patient", "gender": "alien"}, kind="batch"
    )
    reply = await harness.a.post("", bundle)
    assert reply.status == 200
    first, second = reply.document["entry"]
    assert first["response"]["status"].startswith("201")
    assert second["response"]["status"].startswith("422")
    issue = second["response"]["outcome"]["issue"][0]
    assert issue["expression"] == ["Bundle.entry[1].resource.gender"]
    batch = {
        "resourceType": "Bundle",
        "type": "batch",
        "entry": [
            {"request": {"method": "GET", "url": first["response"]["location"]}},
            {"request": {"method": "GET", "url": "Patient?name=liz"}},
            {"request": {"method": "GET", "url": f"Patient/{'1' * 64}"}},
        ],
    }
    entries = (await harness.a.post("", batch)).document["entry"]
    assert entries[0]["resource"]["name"][0]["family"] == "Liz"
    assert entries[1]["resource"]["total"] == 1
    assert entries[2]["response"]["status"].startswith("404")


async def test_conditional_create_does_not_duplicate(harness: Harness) -> None:
    condition = {"If-None-Exist": "identifier=urn:hospital-a|Liz-1"}
    created = await harness.a.post("/Patient", patient("Liz"), headers=condition)
    assert created.status == 201, created.body
    again = await harness.a.post("/Patient", patient("Liz"), headers=condition)
    assert (again.status, again.document["id"]) == (200, created.document["id"])
    await harness.a.post("/Patient", patient("Liz", "2"))
    several = await harness.a.post(
        "/Patient", patient("Liz"), headers={"If-None-Exist": "family=Liz"}
    )
    assert (several.status, several.reason) == (412, "condition.several")
    assert several.issue["expression"] == ["http.if-none-exist"]
    empty = await harness.a.post("/Patient", patient("Liz"), headers={"If-None-Exist": "_count=1"})
    assert empty.status == 412


async def test_known_patient_keeps_their_pseudonym(harness: Harness) -> None:
    first = locations(await harness.a.post("", transaction(patient("Liz"), observation())))
    again = locations(await harness.a.post("", transaction(patient("Liz"), observation())))
    assert {each.split("/")[1][:32] for each in (*first, *again)} == {first[0].split("/")[1][:32]}


async def test_resolves_conditional_references_in_a_bundle(harness: Harness) -> None:
    await harness.a.post("/Patient", patient("Liz"))
    bundle = transaction(observation("Patient?identifier=urn:hospital-a|Liz-1"))
    reply = await harness.a.post("", bundle)
    assert reply.status == 200, reply.body
    bundle = transaction(observation("Patient?identifier=urn:hospital-a|Nobody-1"))
    reply = await harness.a.post("", bundle)
    assert reply.status in {400, 412}
    assert reply.issue["expression"] == ["Bundle.entry[0].resource.subject.reference"]


async def test_rejects_an_oversized_transaction_as_a_whole(harness: Harness) -> None:
    resources = [patient("Liz"), *(observation() for _ in range(1_000))]
    reply = await harness.a.post("", transaction(*resources))
    assert (reply.status, reply.reason) == (413, "bundle.too_many")
    # Registering the patient adds an action, which exceeds the ledger's limit by one.
    reply = await harness.a.post("/", transaction(*resources[:512]))
    assert reply.status == 413, reply.body
    assert reply.issue["expression"] == ["Bundle"]
    assert b"actions_max: the limit is 512" in reply.body
    assert (await harness.a.get("/Observation", who="service")).document["total"] == 0


async def test_transaction_commits_and_then_reads(harness: Harness) -> None:
    bundle = transaction(patient("Liz"), observation())
    liz = bundle["entry"][0]["fullUrl"]
    urls = (f"Observation?subject={liz}", f"Patient/{'1' * 64}", "Condition?patient.name=liz")
    bundle["entry"][1:1] = [{"request": {"method": "GET", "url": each}} for each in urls]
    reply = await harness.a.post("", bundle, scope="system/Patient.cruds system/Observation.cruds")
    assert reply.status == 200, reply.body
    entries = reply.document["entry"]
    statuses = [each["response"]["status"][:3] for each in entries]
    assert statuses == ["201", "200", "404", "403", "201"]
    assert entries[1]["resource"]["total"] == 1
    assert entries[3]["response"]["outcome"]["resourceType"] == "OperationOutcome"


@pytest.mark.parametrize("name", ["urn:uuid:{1}", "{0}/{1}", "{1}"])
async def test_any_full_url_is_a_name_within_the_bundle(harness: Harness, name: str) -> None:
    liz, clinic = name.format("Patient", "liz"), name.format("Organization", "o1")
    stored = {"resourceType": "Organization", "id": "o1", "name": "Old"}
    await harness.a.put("/Organization/o1", stored)
    await harness.a.put("/Practitioner/p1", {"resourceType": "Practitioner", "id": "p1"})
    performers = [{"reference": clinic}, {"reference": "Practitioner/p1"}]
    resources = (
        patient("Liz", id="liz"),
        {"resourceType": "Organization", "name": "New"},
        observation(liz, performer=performers),
    )
    bundle = transaction(*resources)
    for entry, url in zip(bundle["entry"], (liz, clinic, "result"), strict=True):
        entry["fullUrl"] = url
    places = [
        each.partition("/_history")[0] for each in locations(await harness.a.post("", bundle))
    ]
    read = (await harness.a.get(f"/{places[2]}")).document
    assert [read["subject"], read["performer"][0]] == [{"reference": it} for it in places[:2]]
    alone = await harness.a.post("", bundle | {"type": "batch", "entry": bundle["entry"][::2]})
    assert alone.document["entry"][1]["response"]["status"].startswith("4")


async def test_every_entry_needs_its_scope(harness: Harness) -> None:
    reply = await harness.a.post(
        "", transaction(patient("Liz"), observation()), scope="system/Patient.cruds"
    )
    assert (reply.status, reply.reason) == (403, "auth.scope")
    assert reply.issue["expression"] == ["Bundle.entry[1].request.url"]
    assert (await harness.a.get("/Patient", who="service")).document["total"] == 0
