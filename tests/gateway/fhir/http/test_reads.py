"""Versions, histories, and conditional reads."""

from tests.gateway.http.harness import Harness, patient


async def test_reads_versions_and_history(harness: Harness) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    path = f"/Patient/{made['id']}"
    await harness.a.put(path, {**made, "active": True})
    first = await harness.a.get(f"{path}/_history/1")
    assert (first.status, first.headers["ETag"]) == (200, 'W/"1"')
    assert "active" not in first.document
    history = (await harness.a.get(f"{path}/_history")).document
    assert (history["type"], history["total"]) == ("history", 2)
    assert [each["resource"]["meta"]["versionId"] for each in history["entry"]] == ["2", "1"]
    assert [each["request"]["method"] for each in history["entry"]] == ["PUT", "POST"]
    later = await harness.a.get(f"{path}/_history?_since=2999-01-01T00:00:00Z")
    assert later.document["total"] == 0
    for missing in ("3", "0", "x"):
        assert (await harness.a.get(f"{path}/_history/{missing}")).status == 404
    assert (await harness.a.get("/Binary")).status == 405


async def test_not_modified_response_is_authorized_and_logged(harness: Harness) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    owner = bytes.fromhex(made["id"])[:16]
    before = len(harness.accesses(owner))
    reply = await harness.a.get(f"/Patient/{made['id']}", headers={"If-None-Match": 'W/"1"'})
    assert (reply.status, reply.body) == (304, b"")
    assert len(harness.accesses(owner)) == before + 1
    other = await harness.b.get(f"/Patient/{made['id']}", headers={"If-None-Match": 'W/"1"'})
    assert other.status == 403


async def test_wrong_type_or_id_is_not_found(harness: Harness) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    for path in (
        f"/Observation/{made['id']}",
        f"/Patient/{'1' * 64}",
        "/Patient/x",
        "/Patient/x_y",
    ):
        reply = await harness.a.get(path)
        assert (reply.status, reply.reason) == (404, "resource.unknown")


async def test_serves_metadata_and_validate(harness: Harness) -> None:
    reply = await harness.a.get("/metadata", who=None)
    assert reply.status == 200, reply.body
    statement = reply.document
    assert (statement["resourceType"], statement["fhirVersion"]) == (
        "CapabilityStatement",
        "4.0.1",
    )
    assert statement["implementation"]["url"] == harness.a.base
    types = {each["type"] for each in statement["rest"][0]["resource"]}
    assert {"Patient", "Consent", "AuditEvent", "Provenance", "Claim"} <= types
    validated = await harness.a.post("/Patient/$validate", {**patient("x"), "gender": "alien"})
    assert validated.status == 200
    assert validated.issue["expression"] == ["Patient.gender"]
    parameters = {
        "resourceType": "Parameters",
        "parameter": [{"name": "resource", "resource": patient("Liz")}],
    }
    well = await harness.a.post("/Patient/$validate", parameters)
    assert well.document["issue"][0]["severity"] == "information"


async def test_capability_statement_lists_reverse_includes(harness: Harness) -> None:
    """In FHIR R4, an empty list means that the server does not support `_revinclude`."""
    (rest,) = (await harness.a.get("/metadata", who=None)).document["rest"]
    listed = {each["type"]: each.get("searchRevInclude", []) for each in rest["resource"]}
    assert {"Observation:encounter", "List:item", "Provenance:target"} <= set(listed["Encounter"])
    assert not {"Observation:subject", "AuditEvent:entity"} & set(listed["Encounter"])
    assert listed["Consent"] == listed["Binary"] == []
    for each in listed["Encounter"]:
        assert (await harness.a.get(f"/Encounter?_revinclude={each}", who="service")).status == 200
