"""Staff read records with their own wallet. The gateway checks, logs and opens each read."""

from dataclasses import replace

import pytest

from client.builder import Provision
from client.wallets.wallet import recipient
from gateway.fhir.names import CATEGORY
from gateway.http.records import RECORD_ROUTES
from ledger.schema.care import CarePlanRespond
from storage.packs import PackFiles
from tests.gateway.http.harness import Harness, observation
from tests.gateway.http.helpers import read, record_of
from tests.gateway.http.sample_resources import plan


@pytest.mark.guarantee("C2", "C14")
async def test_clinician_reads_with_consent_and_is_named_in_the_log(harness: Harness) -> None:
    pseudonym, liz = await harness.liz()
    record = record_of(harness, pseudonym)
    before = harness.accesses(pseudonym)
    denied = await read(harness.b, record)
    assert (denied.status, denied.document["code"]) == (403, "access.denied.nothing_permits")
    assert harness.accesses(pseudonym) == before, "nothing was read"

    consent = await harness.grant(liz, purposes=("TREAT",))
    opened = await read(harness.b, record)
    assert opened.status == 200
    assert "resourceType" in opened.document
    last = harness.accesses(pseudonym)[-1]
    reader = harness.b.staff["clinician"].principal
    assert (last.actor, last.basis, last.cited) == (reader, "consent", consent)
    assert last.records == (record,)
    assert (await read(harness.b, record, "?version=1")).body == opened.body
    assert (await read(harness.b, record, "?version=2")).status == 404


async def test_clinician_reads_during_their_own_emergency_access(harness: Harness) -> None:
    pseudonym, liz = await harness.liz()
    tag = {"system": CATEGORY, "code": "emergency-summary"}
    summary = observation(f"Patient/{pseudonym.hex()}", meta={"tag": [tag]})
    reply = await harness.a.post("/Observation", summary)
    assert reply.status == 201, reply.body
    record = bytes.fromhex(reply.document["id"])

    builder = harness.builder(harness.b.staff["clinician"])
    emergency = builder.open_emergency(pseudonym, builder.note("why", pseudonym, (recipient(liz),)))
    await harness.finish(builder)
    assert (await read(harness.b, record)).status == 403, "for another purpose"
    opened = await read(harness.b, record, "?purpose=ETREAT")
    assert (opened.status, opened.document["resourceType"]) == (200, "Observation")
    last = harness.accesses(pseudonym)[-1]
    assert (last.purpose, last.basis, last.cited) == ("ETREAT", "emergency", emergency)


async def test_reads_by_the_authors_own_staff_are_logged(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    before = len(harness.accesses(pseudonym))
    assert (await read(harness.a, record_of(harness, pseudonym))).status == 200
    (last,) = harness.accesses(pseudonym)[before:]
    assert (last.actor, last.basis) == (harness.a.staff["clinician"].principal, "author")


async def test_missing_key_grant_is_a_non_retryable_error(
    harness: Harness,
) -> None:
    pseudonym, liz = await harness.liz()
    await harness.grant(liz)
    await harness.a.stop()
    harness.b.gateway.reader._awaited_keys._grant_timeout_s = 0.01
    reply = await read(harness.b, record_of(harness, pseudonym))
    assert (reply.status, reply.document["code"]) == (424, "key.not_granted")


@pytest.mark.guarantee("P13")
async def test_content_route_access_rules(harness: Harness) -> None:
    """A token for one resource type is not enough, because the type is unknown until opened."""
    route = next(each for each in RECORD_ROUTES if each.name == "readContent")
    url = harness.a.runner.url + route.path.replace("{id}", "0" * 64)
    assert (await harness.a.get(url, scope="system/Observation.rs")).status == 403
    unknown = await harness.a.get(url)
    assert (unknown.status, unknown.document["code"]) == (404, "resource.unknown")
    assert (await harness.a.get(f"{url}?purpose=CURIOSITY")).status == 400
    for who in ("administrator", "auditor"):
        assert (await harness.a.get(url, who=who)).status == 403
    foreign = replace(harness.a, staff=harness.b.staff, tokens={})
    assert (await foreign.get(url)).status == 403, "at the node of another member"


@pytest.mark.guarantee("P13")
async def test_privacy_officer_reads_an_emergency_reason_sealed_to_their_hospital(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, liz = await harness.liz()
    builder = harness.builder(harness.b.staff["clinician"])
    readers = (recipient(liz), harness.a.gateway.chain.recipient)
    reason = builder.note("unconscious", pseudonym, readers)
    builder.open_emergency(pseudonym, reason)
    await harness.finish(builder)
    path = f"/v1/patients/{pseudonym.hex()}/notes/{reason.hex()}"

    opened = await harness.a.get(harness.a.runner.url + path, who="auditor")
    assert (opened.status, opened.document) == (200, {"text": "unconscious"})
    assert (await harness.a.get(harness.a.runner.url + path)).status == 404, "a clinician"
    not_theirs = await harness.b.get(harness.b.runner.url + path, who="auditor")
    foreign = replace(harness.a, staff=harness.b.staff, tokens={})
    elsewhere = await foreign.get(harness.a.runner.url + path, who="auditor")
    assert (not_theirs.status, elsewhere.status) == (404, 404)
    for unknown in (path.replace(reason.hex(), "0" * 64), path.replace(pseudonym.hex(), "0" * 32)):
        assert (await harness.a.get(harness.a.runner.url + unknown, who="auditor")).status == 404
    with monkeypatch.context() as patch:
        patch.setattr(PackFiles, "read", lambda *_: b"")
        for state in ("damaged", "awaited"):
            lost = await harness.a.get(harness.a.runner.url + path, who="auditor")
            assert lost.status == 503, state


async def test_clinician_without_keys_proposes_a_plan_and_reads_the_question(
    harness: Harness,
) -> None:
    pseudonym, liz = await harness.liz()
    own_category = {"meta": {"tag": [{"system": CATEGORY, "code": "c" * 32}]}}
    record = (await harness.a.post("/CarePlan", plan(pseudonym) | own_category)).document["id"]
    path = f"/v1/records/{record}/reference"
    assert (await harness.b.get(harness.b.runner.url + path)).status == 403, (
        "hospital B may not read it"
    )
    reference = (await harness.a.get(harness.a.runner.url + path)).document["reference"]
    clinician = harness.a.staff["clinician"]
    builder = harness.builder(clinician)
    case = builder.propose_plan(pseudonym, bytes.fromhex(reference))
    await harness.finish(builder)
    assert "extension" in (await harness.a.get(f"/CarePlan/{record}")).document

    builder = harness.builder(liz)
    readers = [each.gateway.chain.recipient for each in (harness.a, harness.b)]
    question = builder.note("How often?", pseudonym, readers)
    builder.add(CarePlanRespond(case, 1, "ask", question))
    await harness.finish(builder)
    await harness.grant(liz)
    path = f"/v1/patients/{pseudonym.hex()}/notes/{question.hex()}"
    assert (await harness.a.get(harness.a.runner.url + path)).document == {"text": "How often?"}
    assert (await harness.b.get(harness.b.runner.url + path)).status == 404, "not their plan"
    builder = harness.builder(liz)
    builder.grant_consent(pseudonym, clinician.principal, Provision("deny"))
    await harness.finish(builder)
    assert (await harness.a.get(harness.a.runner.url + path)).status == 404, "denied by name"
