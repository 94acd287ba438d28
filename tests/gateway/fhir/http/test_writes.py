"""Creating, updating and deleting a single resource."""

import pytest

from tests.gateway.http.harness import Harness, observation, patient


async def test_create_returns_location_and_version(harness: Harness) -> None:
    reply = await harness.a.post("/Patient", patient("Liz"))
    assert reply.status == 201
    assert reply.headers["ETag"] == 'W/"1"'
    assert reply.headers["Location"].endswith(f"/Patient/{reply.document['id']}/_history/1")
    assert reply.headers["Last-Modified"].endswith("GMT")
    assert reply.document["meta"]["versionId"] == "1"


async def test_prefer_header_selects_the_response_body(harness: Harness) -> None:
    minimal = await harness.a.post("/Patient", patient("A"), headers={"Prefer": "return=minimal"})
    assert (minimal.status, minimal.body) == (201, b"")
    assert "Location" in minimal.headers
    reported = await harness.a.post(
        "/Patient", patient("B"), headers={"Prefer": "return=OperationOutcome"}
    )
    assert (reported.status, reported.document["resourceType"]) == (201, "OperationOutcome")


@pytest.mark.guarantee("C11")
async def test_update_creates_the_next_version_and_honors_if_match(
    harness: Harness,
) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    path = f"/Patient/{made['id']}"
    changed = {**made, "active": True}
    second = await harness.a.put(path, changed, headers={"If-Match": 'W/"1"'})
    assert (second.status, second.headers["ETag"]) == (200, 'W/"2"')
    stale = await harness.a.put(path, changed, headers={"If-Match": 'W/"1"'})
    assert (stale.status, stale.reason) == (412, "record.other_version")
    assert stale.issue["expression"] == ["http.if-match"]
    third = await harness.a.put(path, {**changed, "language": "en"})
    assert third.headers["ETag"] == 'W/"3"'
    wrong = await harness.a.put(path, changed, headers={"If-Match": "3"})
    assert (wrong.status, wrong.reason) == (400, "http.etag")
    found = await harness.a.get("/Patient?active=true", who="service")
    assert [each["meta"]["versionId"] for each in found.resources] == ["3"]


async def test_update_needs_a_matching_id_and_cannot_create_a_server_id(harness: Harness) -> None:
    unknown = await harness.a.put(f"/Patient/{'1' * 64}", {**patient("Liz"), "id": "1" * 64})
    assert (unknown.status, unknown.reason) == (405, "fhir.update_as_create")
    other = await harness.a.put(f"/Patient/{'1' * 64}", patient("Liz"))
    assert (other.status, other.issue["expression"]) == (400, ["Patient.id"])


async def test_record_cannot_change_its_patient(harness: Harness) -> None:
    liz = (await harness.a.post("/Patient", patient("Liz"))).document
    ann = (await harness.a.post("/Patient", patient("Ann"))).document
    made = await harness.a.post("/Observation", observation(f"Patient/{liz['id']}"))
    assert made.status == 201, made.body
    moved = {**made.document, "subject": {"reference": f"Patient/{ann['id']}"}}
    reply = await harness.a.put(f"/Observation/{made.document['id']}", moved)
    assert (reply.status, reply.reason) == (422, "record.owner_changed")
    assert reply.issue["expression"] == ["Observation.subject.reference"]


@pytest.mark.guarantee("C11")
async def test_delete_marks_the_resource_as_entered_in_error(harness: Harness) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    path = f"/Patient/{made['id']}"
    stale = await harness.a.delete(path, headers={"If-Match": 'W/"7"'})
    assert stale.status == 412
    gone = await harness.a.delete(path, who="service")
    assert (gone.status, gone.headers["ETag"]) == (204, 'W/"2"')
    read = await harness.a.get(path)
    assert (read.status, read.reason) == (410, "record.retracted")
    assert (await harness.a.delete(path)).status == 204
    assert (await harness.a.put(path, made)).status == 410
    assert (await harness.a.get("/Patient", who="service")).document["total"] == 0
    unknown = await harness.a.delete(f"/Patient/{'1' * 64}")
    assert (unknown.status, unknown.reason) == (404, "resource.unknown")
    first = await harness.a.get(f"{path}/_history/1")
    assert first.status == 200
    history = (await harness.a.get(f"{path}/_history")).document
    assert [each["request"]["method"] for each in history["entry"]] == ["DELETE", "POST"]


async def test_only_the_author_can_change_a_record(harness: Harness) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    reply = await harness.b.put(f"/Patient/{made['id']}", made)
    assert (reply.status, reply.reason) == (403, "record.not_author")


async def test_reports_the_invalid_elements(harness: Harness) -> None:
    reply = await harness.a.post("/Patient", patient("Liz", gender="alien", colour="red"))
    assert reply.status == 422
    places = {each for issue in reply.document["issue"] for each in issue["expression"]}
    assert "Patient.gender" in places
    assert len(places) == 2
    assert b"alien" not in reply.body
    lost = await harness.a.post("/Observation", observation(f"Patient/{'1' * 32}"))
    assert (lost.status, lost.reason) == (422, "reference.unknown")
    assert lost.issue["expression"] == ["Observation.subject.reference"]
