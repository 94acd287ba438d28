"""Ledger entries that are visible through FHIR: a patient's response to a plan, and erasures."""

import json
from itertools import count, islice

import pytest

from gateway.records.permissions import Requester
from gateway.repository.resources import document_reference
from ledger.ids import new_case_id
from ledger.schema.care import (
    CarePlanPropose,
    CarePlanRespond,
    CarePlanRevise,
    ErasureApprove,
    ErasureRequest,
)
from tests.gateway.http.harness import Harness, observation
from tests.gateway.http.sample_resources import plan


async def test_care_plan_shows_the_patients_response(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    made = await harness.a.post("/CarePlan", plan(pseudonym))
    assert made.status == 201, made.body
    path = f"/CarePlan/{made.document['id']}"
    assert "extension" not in (await harness.a.get(path)).document
    gateway = harness.a.gateway
    requester = Requester(harness.a.staff["clinician"].principal, "TREAT")
    record = bytes.fromhex(made.document["id"])
    (opened,) = await gateway.reader.open(requester, [record])
    document = document_reference(gateway.resources, opened)
    assert document is not None
    case = new_case_id(pseudonym, bytes(16), harness.a.staff["clinician"].principal)
    await harness.submit(harness.a.staff["clinician"], CarePlanPropose(case, document))
    await harness.submit(wallet, CarePlanRespond(case, 1, "accept", None))
    read = (await harness.a.get(path)).document
    (extension,) = read["extension"]
    parts = {each["url"]: each for each in extension["extension"]}
    assert parts["answer"]["valueCode"] == "accept"
    assert parts["answeredBy"]["valueReference"]["reference"] == f"Patient/{pseudonym.hex()}"
    again = await harness.a.put(path, {**read, "title": "Less salt"})
    assert again.status == 200, again.body
    assert "extension" not in again.document
    found = await harness.a.get(f"/CarePlan?patient={pseudonym.hex()}")
    assert found.document["total"] == 1


async def test_later_label_keeps_the_response_but_other_changes_do_not(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    made = (await harness.a.post("/CarePlan", plan(pseudonym))).document
    path, case = (
        f"/CarePlan/{made['id']}",
        new_case_id(pseudonym, bytes(16), harness.a.staff["clinician"].principal),
    )
    cited = await harness.a.get(f"{harness.a.runner.url}/v1/records/{made['id']}/reference")
    document = bytes.fromhex(cited.document["reference"])
    await harness.submit(harness.a.staff["clinician"], CarePlanPropose(case, document))
    await harness.submit(wallet, CarePlanRespond(case, 1, "decline", None))
    answered = (await harness.a.get(path)).document
    for code, version in (("R", "2"), ("R", "2"), ("V", "3")):
        labeled = answered | {"meta": {"security": [{"code": code}]}}
        written = (await harness.a.put(path, labeled)).document
        assert (written["meta"]["versionId"], "extension" in written) == (version, False)
        for each in (path, f"{path}/_history/1"):
            assert (await harness.a.get(each)).document["extension"] == answered["extension"]
    claim = [{"url": "document", "valueString": document.hex()}]
    forged = [{"url": "urn:medlock:extension:care-plan", "extension": claim}]
    changed = await harness.a.put(path, labeled | {"title": "Surgery", "extension": forged})
    assert changed.status == 200, changed.body
    assert "extension" not in (await harness.a.get(path)).document


@pytest.mark.parametrize(("others", "same_document"), [(1, True), (300, False)])
async def test_other_proposals_cannot_hide_the_patients_response(
    harness: Harness, others: int, *, same_document: bool
) -> None:
    """A clinician chooses a proposal's ID, and can copy its document hash from the chain to another
    proposal or to a revision."""
    pseudonym, wallet = await harness.liz()
    clinician, url = harness.a.staff["clinician"], harness.a.runner.url
    record = (await harness.a.post("/CarePlan", plan(pseudonym))).document["id"]
    cited = await harness.a.get(f"{url}/v1/records/{record}/reference")
    case, document = (
        new_case_id(pseudonym, b"\x80" * 16, harness.a.staff["clinician"].principal),
        bytes.fromhex(cited.document["reference"]),
    )
    await harness.submit(clinician, CarePlanPropose(case, document))
    builder = harness.builder(wallet)
    note = builder.note("It makes me ill.", pseudonym, [harness.a.gateway.chain.recipient])
    builder.add(CarePlanRespond(case, 1, "decline", note))
    await harness.finish(builder)
    declined = (await harness.a.get(f"/CarePlan/{record}")).document["extension"]
    assert {"url": "answer", "valueCode": "decline"} in declined[0]["extension"]

    for is_lower in (True, False):
        drawn = (new_case_id(pseudonym, each.to_bytes(16), clinician.principal) for each in count())
        ids = list(islice((each for each in drawn if (each < case) == is_lower), others))
        cited_hash = document if same_document else bytes(len(document))
        await harness.submit(clinician, *(CarePlanPropose(each, cited_hash) for each in ids))
    await harness.submit(clinician, CarePlanRevise(case, 2, cited_hash))
    assert (await harness.a.get(f"/CarePlan/{record}")).document["extension"] == declined
    reason = await harness.a.get(f"{url}/v1/patients/{pseudonym.hex()}/notes/{note.hex()}")
    assert reason.document == {"text": "It makes me ill."}


async def test_latest_response_applies_to_a_plan_that_was_proposed_repeatedly(
    harness: Harness,
) -> None:
    pseudonym, wallet = await harness.liz()
    record = (await harness.a.post("/CarePlan", plan(pseudonym))).document["id"]
    cited = await harness.a.get(f"{harness.a.runner.url}/v1/records/{record}/reference")
    document = bytes.fromhex(cited.document["reference"])
    low, high = sorted(
        new_case_id(pseudonym, each * 16, harness.a.staff["clinician"].principal)
        for each in (b"a", b"z")
    )
    proposals = (CarePlanPropose(each, document) for each in (low, high))
    await harness.submit(harness.a.staff["clinician"], *proposals)
    for response in (
        CarePlanRespond(low, 1, "accept", None),
        CarePlanRespond(high, 1, "decline", None),
        CarePlanRespond(low, 1, "accept", None),
    ):
        harness.clock.now_s += 1
        await harness.submit(wallet, response)
        (extension,) = (await harness.a.get(f"/CarePlan/{record}")).document["extension"]
        assert {"url": "answer", "valueCode": response.answer} in extension["extension"]


async def test_author_cannot_forge_the_patients_response(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    key = harness.a.gateway.vault.current_key(pseudonym, harness.a.gateway.persons.categories)
    assert key is not None
    answer = {"url": "answer", "valueCode": "accept"}
    forged = [{"url": "urn:medlock:extension:care-plan", "extension": [answer]}, {"url": []}]
    builder = harness.builder(harness.a.staff["service"])
    record = builder.put(json.dumps(plan(pseudonym) | {"extension": forged}).encode(), key)
    await harness.finish(builder)
    await harness.settled()
    assert (await harness.a.get(f"/CarePlan/{record.hex()}")).document["extension"] == [{"url": []}]


async def test_erased_records_disappear_from_every_response(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    record = (await harness.a.get("/Observation", who="service")).resources[0]["id"]
    erasure = new_case_id(pseudonym, b"e" * 16, pseudonym)
    await harness.submit(wallet, ErasureRequest(erasure, None, ()))
    harness.clock.now_s += 11 * 365 * 86_400
    await harness.submit(harness.a.staff["administrator"], ErasureApprove(erasure))
    await harness.settled()
    harness.a.tokens.clear()
    read = await harness.a.get(f"/Observation/{record}")
    assert read.status == 410, read.body
    assert (await harness.a.get("/Observation", who="service")).document["total"] == 0
    everything = await harness.a.get(f"/Patient/{pseudonym.hex()}/$everything")
    assert everything.status in {404, 410}
    assert len(harness.a.gateway.record_index) == 0
    late = await harness.a.post("/Observation", observation(f"Patient/{pseudonym.hex()}"))
    assert late.status == 410, late.body


async def test_finds_records_written_outside_the_gateway(harness: Harness) -> None:
    """Writes like `record put`: with the organization's wallet and author-chosen ids."""
    pseudonym, _ = await harness.liz()
    key = harness.a.gateway.vault.current_key(pseudonym, harness.a.gateway.persons.categories)
    assert key is not None
    builder = harness.builder(harness.a.staff["service"])
    builder.put(
        b'{"code":{"text":"weight"},"id":"w1","resourceType":"Observation","status":"final"}', key
    )
    builder.put(b"no resource at all", key)
    await harness.finish(builder)
    await harness.settled()
    found = await harness.a.get("/Observation?code:text=weight", who="service")
    assert [each["code"]["text"] for each in found.resources] == ["weight"]
    whole = await harness.a.get(f"/Observation?patient={pseudonym.hex()}")
    assert whole.document["total"] == 2
