"""Reading and searching Consent, AuditEvent and Provenance."""

from base64 import b64decode

import pytest

from chain.receipt import RECEIPT
from client.builder import Provision
from gateway.fhir.identity import provenance_id
from gateway.repository import ledger_resources
from ledger.schema.consent import ACCESS_REQUEST
from tests.gateway.http.harness import Harness
from tests.gateway.http.sample_resources import proposed


async def test_searches_and_reads_consents(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet)
    found = await harness.b.get(f"/Consent?patient={pseudonym.hex()}")
    assert found.document["total"] == 1, found.body
    consent = found.resources[0]
    assert (consent["status"], consent["provision"]["type"]) == ("active", "permit")
    read = await harness.b.get(f"/Consent/{consent['id']}")
    assert read.document == consent
    assert (await harness.b.get(f"/Consent?_id={consent['id']}")).document["total"] == 1
    assert (await harness.b.get("/Consent?status=inactive", who="service")).document["total"] == 0
    assert (await harness.b.get("/Consent", who="service")).document["total"] == 1
    assert (await harness.b.get(f"/Consent/{'A' * 64}")).status == 404


async def test_posted_consent_becomes_an_access_request(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    reply = await harness.b.post("/Consent", proposed(pseudonym))
    assert reply.status == 201, reply.body
    assert reply.document["status"] == "proposed"
    (requested,) = ACCESS_REQUEST.page(harness.solo.store.state, pseudonym, 10)
    assert requested[1].organization == "hospital-b"
    assert (await harness.b.get(f"/Consent/{reply.document['id']}")).status == 200
    assert (await harness.b.get("/Consent?status=proposed", who="service")).document["total"] == 1
    granted = await harness.b.post("/Consent", proposed(pseudonym, status="active"))
    assert (granted.status, granted.reason) == (403, "consent.not_patient")
    reply = await harness.b.post("/Consent", proposed(bytes(16)))
    assert reply.status in {404, 422}, reply.body


async def test_audit_events_are_searchable_and_read_only(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet)
    await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")
    found = await harness.a.get(f"/AuditEvent?patient=Patient/{pseudonym.hex()}&_sort=-date")
    assert found.document["total"] == len(harness.accesses(pseudonym)) > 0, found.body
    event = found.resources[0]
    assert (await harness.a.get(f"/AuditEvent/{event['id']}")).document == event
    assert event["purposeOfEvent"][0]["coding"][0]["code"] == "TREAT"
    posted = await harness.a.post("/AuditEvent", {k: v for k, v in event.items() if k != "id"})
    assert (posted.status, posted.reason) == (405, "fhir.ledger_only")
    deleted = await harness.a.delete(f"/AuditEvent/{event['id']}")
    assert deleted.status == 405


async def test_privacy_officer_finds_accesses_by_their_own_staff(harness: Harness) -> None:
    """Searches by person and time, without naming a patient."""
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet)
    for side in (harness.a, harness.b):
        await side.get(f"/Patient/{pseudonym.hex()}/$everything")
    theirs = [each for each in harness.accesses(pseudonym) if each.organization == "hospital-b"]
    found = await harness.b.get("/AuditEvent", who="auditor")
    assert found.document["total"] == len(theirs) > 0, found.body
    reader = harness.b.staff["clinician"].principal.hex()
    recorded = found.resources[0]["recorded"]
    for query, total in (
        (f"agent:identifier=urn:medlock:principal|{reader}", len(theirs)),
        (f"agent:identifier=urn:medlock:principal|{'0' * 32}", 0),
        (f"date=ge{recorded[:10]}", len(theirs)),
        (f"date=lt{recorded[:10]}", 0),
        ("date=ge2999", 0),
    ):
        found = await harness.b.get(f"/AuditEvent?{query}", who="auditor")
        assert found.document["total"] == total, (query, found.body)
    refused = await harness.b.get("/AuditEvent")
    assert (refused.status, refused.reason) == (403, "search.no_patient"), "a clinician"


async def test_includes_from_ledger_resources_respect_permissions(
    harness: Harness,
) -> None:
    pseudonym, wallet = await harness.liz()
    consent = await harness.grant(wallet)
    await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")
    for requested in (
        f"/Consent?patient={pseudonym.hex()}&_include=Consent:patient",
        f"/AuditEvent?patient={pseudonym.hex()}&_include=AuditEvent:patient:Patient",
    ):
        for side in (harness.a, harness.b):
            logged = len(harness.accesses(pseudonym))
            included = await side.get(requested)
            assert included.status == 200, included.body
            modes = [each["search"]["mode"] for each in included.document["entry"]]
            assert modes == ["match"] * included.document["total"] + ["include"]
            assert included.resources[-1]["resourceType"] == "Patient"
            assert len(harness.accesses(pseudonym)) == logged + 1, "an included record is logged"
    origins = f"/Provenance?patient={pseudonym.hex()}&_include=Provenance:target"
    included = await harness.a.get(origins)
    assert [each["resourceType"] for each in included.resources].count("Provenance") == 2
    assert {"Patient", "Observation"} < {each["resourceType"] for each in included.resources}

    await harness.revoke(wallet, consent)
    hidden = await harness.b.get(f"/Consent?patient={pseudonym.hex()}&_include=Consent:patient")
    assert [each["resourceType"] for each in hidden.resources] == ["Consent"], (
        "the consent names hospital B"
    )
    logged = await harness.b.get(f"/AuditEvent?patient={pseudonym.hex()}")
    assert (logged.document["total"], logged.resources) == (0, [])
    event = (await harness.a.get(f"/AuditEvent?patient={pseudonym.hex()}")).resources[0]
    assert (await harness.b.get(f"/AuditEvent/{event['id']}")).status == 404
    for refused in ("_revinclude=AuditEvent:entity", "_include:iterate=Consent:patient"):
        reply = await harness.a.get(f"/Consent?patient={pseudonym.hex()}&{refused}")
        assert (reply.status, reply.reason) == (400, "search.unsupported"), refused


async def test_provenance_has_the_receipt(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    record = (await harness.a.get("/Observation", who="service")).resources[0]["id"]
    found = await harness.a.get(f"/Provenance?target=Observation/{record}")
    assert found.document["total"] == 1, found.body
    origin = found.resources[0]
    assert origin["target"] == [{"reference": f"Observation/{record}/_history/1"}]
    receipt = RECEIPT.decode(b64decode(origin["signature"][0]["data"]))
    assert receipt.header.height > 0
    assert (await harness.a.get(f"/Provenance/{origin['id']}")).document == origin
    included = await harness.a.get("/Observation?_revinclude=Provenance:target", who="service")
    assert [each["resourceType"] for each in included.resources] == ["Observation", "Provenance"]
    assert (await harness.a.get(f"/Provenance?patient={pseudonym.hex()}")).document["total"] == 2
    assert (await harness.a.get("/Provenance")).status == 400
    assert (await harness.b.get(f"/Provenance/{origin['id']}")).status == 403


async def test_provenance_of_a_long_history_is_never_silently_cut_off(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.liz()
    record = (await harness.a.get("/Observation", who="service")).resources[0]["id"]
    changed = await harness.a.ask("PATCH", f"/Observation/{record}", resource={"status": "amended"})
    assert changed.status == 200
    monkeypatch.setattr(ledger_resources, "LEDGER_SCAN_MAX", 1)
    latest = await harness.a.get(f"/Provenance/{provenance_id(bytes.fromhex(record), 2)}")
    every = await harness.a.get(f"/Provenance?target=Observation/{record}")
    assert (latest.status, every.status) == (200, 403)


async def test_repeated_id_parameters_must_all_match(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    found = await harness.a.get(f"/Provenance?patient={pseudonym.hex()}")
    one, other = (each["id"] for each in found.resources)
    for query, total in ((f"{one}&_id={other}", 0), (f"{one},{other}&_id={one}", 1)):
        assert (await harness.a.get(f"/Provenance?_id={query}")).document["total"] == total


async def test_denied_or_repeated_access_request_is_refused(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    builder = harness.builder(wallet)
    builder.grant_consent(pseudonym, harness.b.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    for who, status in (("clinician", 403), ("service", 201), ("service", 422)):
        reply = await harness.b.post("/Consent", proposed(pseudonym), who=who)
        assert reply.status == status, reply.body
