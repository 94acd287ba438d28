"""A write is authorized and attributed, and other members' records have no say in it."""

import json
from typing import Any

import pytest

from chain.exact_json import canonical
from client import endpoints
from client.builder import Provision
from client.crypto.category import Recipient
from ledger import queries
from ledger.schema.care import CarePlanPropose
from ledger.schema.record import RECORD
from tests.gateway.fhir.http.subjects import PUBLIC
from tests.gateway.http.harness import Harness, observation, patient, transaction

A, B = "urn:medlock:organization:hospital-a", "urn:medlock:organization:hospital-b"
MERGE_PATCH = {"Content-Type": "application/merge-patch+json"}


def about(pseudonym: bytes, **more: Any) -> Any:
    return observation(f"Patient/{pseudonym.hex()}", **more)


def binary(pseudonym: bytes, **more: Any) -> Any:
    context = {"reference": f"Patient/{pseudonym.hex()}"}
    content = {"contentType": "text/plain", "data": "YQ==", "securityContext": context}
    return {"resourceType": "Binary", **content, **more}


@pytest.mark.guarantee("P45")
async def test_denied_clinician_changes_nothing_by_any_interaction(harness: Harness) -> None:
    a, (liz, wallet) = harness.a, await harness.liz()
    stored = (await a.post("/Observation", about(liz, identifier=[{"value": "x"}]))).document
    file = (await a.post("/Binary", binary(liz))).document["id"]
    builder = harness.builder(wallet)
    builder.grant_consent(liz, a.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    await harness.settled()
    before = RECORD.page(harness.solo.store.state, liz, 99)
    url, changed = f"/Observation/{stored['id']}", {**stored, "status": "amended"}

    def bundle(method: str, **entry: Any) -> Any:
        request = {"method": method, "url": url[1:]}
        return {**transaction(), "entry": [{"request": request, **entry}]}

    replies = [
        await a.put(url, changed),
        await a.put(url, stored),
        await a.put(url, changed, headers={"If-Match": 'W/"7"'}),
        await a.ask("PATCH", url, resource={"status": "amended"}, headers=MERGE_PATCH),
        await a.delete(url),
        await a.delete(f"/Condition/{stored['id']}"),
        await a.delete(f"/Binary/{file}"),
        await a.post("", bundle("PUT", resource=changed)),
        await a.post("", bundle("DELETE")),
        await a.post("/Patient", patient("Liz")),
        await a.post("/Patient", patient("Liz", active=False)),
    ]
    assert [(each.status, each.reason) for each in replies] == [
        (403, "access.denied.consent.denies")
    ] * len(replies)
    await a.delete(f"/Observation?patient={liz.hex()}&identifier=x")
    await a.delete(f"/Patient/{liz.hex()}", who="service")
    await a.put("/Patient?identifier=urn:hospital-a|Liz-1", patient("Liz", active=False))
    assert RECORD.page(harness.solo.store.state, liz, 99) == before
    assert (await a.put(url, changed, who="service")).status == 200


@pytest.mark.guarantee("P45")
async def test_chain_and_provenance_name_the_writer(harness: Harness) -> None:
    a, (liz, _) = harness.a, await harness.liz()
    clinician, service = (a.staff[each].principal for each in ("clinician", "service"))
    raw = {"Content-Type": "text/plain", "X-Security-Context": f"Patient/{liz.hex()}"}
    assert (await a.ask("POST", "/Binary", data=b"a", headers=raw)).status == 201
    assert (await a.post("/Binary", binary(liz))).status == 201
    made = (await a.post("/Observation", about(liz))).document
    entries = [entry for _, entry in RECORD.page(harness.solo.store.state, liz, 99)]
    assert {(each.actor, each.signer) for each in entries} == {(clinician, service)}
    url = f"/Observation/{made['id']}"
    await a.put(url, {**made, "status": "amended"}, who="service")
    found = (await a.get(f"/Provenance?target={url[1:]}")).resources
    agents = {
        each["target"][0]["reference"][-1]: [
            it["who"]["identifier"]["value"] for it in each["agent"]
        ]
        for each in found
    }
    assert agents == {
        "1": ["hospital-a", clinician.hex(), service.hex()],
        "2": ["hospital-a", service.hex()],
    }
    await a.delete(url)
    last = queries.record(harness.solo.store.state, bytes.fromhex(made["id"]))
    assert last is not None
    assert (last.retracted, last.actor) == (True, clinician)


@pytest.mark.guarantee("G4")
async def test_every_resource_names_its_true_author(harness: Harness) -> None:
    a, b, (liz, wallet) = harness.a, harness.b, await harness.liz()
    forged = {"source": A}
    made = [
        (await b.post("/Observation", about(liz, meta=forged))).document,
        (await b.post("/Binary", binary(liz, meta=forged))).document,
    ]
    # A member with modified software seals whatever it likes.
    content = json.dumps(about(liz, meta=forged)).encode()
    sealed = await b.gateway.writer.put(liz, content)
    builder = harness.builder(wallet)
    key = builder.open_category(liz, (Recipient(liz, None), a.gateway.chain.recipient))
    own = builder.put(content, key).hex()
    builder.grant_consent(liz, a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    await harness.settled()
    theirs = {made[0]["id"], sealed.outcome.hex()}
    paths = [f"/Observation/{each}{rest}" for each in theirs for rest in ("", "/_history/1")]
    paths.append(f"/Binary/{made[1]['id']}")
    accept = {"Accept": "application/fhir+json"}
    made += [(await a.get(each, headers=accept)).document for each in paths]
    made += (await a.get(f"/Observation/{made[0]['id']}/_history")).resources
    made += (await a.get(f"/Provenance?target=Observation/{made[0]['id']}")).resources
    assert [each["meta"]["source"] for each in made] == [B] * 9
    everything = (await a.get(f"/Patient/{liz.hex()}/$everything")).resources
    sources = {each["id"]: each["meta"]["source"] for each in everything}
    assert sources[own] == f"urn:medlock:principal:{liz.hex()}"
    assert {sources[each] for each in theirs} == {B}
    for source, count in ((A, 1), (B, 2)):
        found = await a.get(f"/Observation?patient={liz.hex()}&_source={source}")
        assert [each["meta"]["source"] for each in found.resources] == [source] * count
    for kind, source in (("Consent", sources[own]), ("AuditEvent", A)):
        found = await a.get(f"/{kind}?patient={liz.hex()}")
        assert {each["meta"]["source"] for each in found.resources} == {source}


async def test_conditions_ignore_what_another_member_wrote(harness: Harness) -> None:
    a, b = harness.a, harness.b
    doctor = {"resourceType": "Practitioner", "identifier": [{"system": "urn:npi", "value": "1"}]}
    theirs, query = (await b.post("/Practitioner", doctor)).document["id"], "identifier=urn:npi|1"
    liz, _ = await harness.liz()
    await harness.settled()
    assert [each["id"] for each in (await a.get(f"/Practitioner?{query}")).resources] == [theirs]
    referring = about(liz, performer=[{"reference": f"Practitioner?{query}"}])
    assert (await a.post("", transaction(referring))).status == 412
    ours = await a.post("/Practitioner", doctor, headers={"If-None-Exist": query})
    assert ours.status == 201
    updated = await a.put(f"/Practitioner?{query}", {**doctor, "active": True})
    assert (updated.status, updated.document["id"]) == (200, ours.document["id"])
    assert (await a.delete(f"/Practitioner?{query}")).status == 204


async def test_pseudonym_in_a_write_means_our_own_patient_resource(harness: Harness) -> None:
    a, b, (liz, wallet) = harness.a, harness.b, await harness.liz()
    await b.gateway.writer.put(liz, canonical(patient("Mallory")))
    builder = harness.builder(wallet)
    builder.grant_consent(liz, a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    await harness.settled()
    url = f"/Patient/{liz.hex()}"
    assert len((await a.get(f"{url}/$everything")).resources) == 3
    patched = await a.ask("PATCH", url, resource={"active": True}, headers=MERGE_PATCH)
    assert (patched.status, patched.document["name"][0]["family"]) == (200, "Liz")
    await b.gateway.writer.put(liz, canonical(patient("Mallory")))
    assert len((await a.get(f"{url}/$everything")).resources) == 4
    assert (await a.put(url, patient("Liz", id=liz.hex(), active=False))).status == 200


async def test_device_or_medication_is_public_only_with_a_tag(harness: Harness) -> None:
    a = harness.a
    for kind in ("Device", "Medication"):
        thing = {"resourceType": kind, "identifier": [{"value": "pump of Jane Roe"}]}
        inside = {**thing, "id": "it"}
        holder = {
            "resourceType": "Location",
            "contained": [inside],
            "extension": [{"url": "urn:it", "valueReference": {"reference": "#it"}}],
        }
        made = await a.post(f"/{kind}", {**thing, "meta": PUBLIC})
        url = f"/{kind}/{made.document['id']}"
        for reply in (
            await a.post(f"/{kind}", thing),
            await a.post("", transaction(thing)),
            await a.put(f"/{kind}/it", inside),
            await a.put(url, {**thing, "id": made.document["id"]}),
            await a.post("/Location", holder),
        ):
            assert (reply.status, reply.reason) == (400, "record.not_public")
        assert (await harness.b.get(url)).status == 200


@pytest.mark.guarantee("P47")
async def test_author_without_permission_sees_only_its_own_entries(harness: Harness) -> None:
    a, b, (liz, _) = harness.a, harness.b, await harness.liz()
    plans = {each.member: harness.builder(each.staff["clinician"]).new_case(liz) for each in (a, b)}
    other = (await a.get(f"/Patient/{liz.hex()}")).document["id"]
    own = (await b.post("/Observation", about(liz))).document["id"]
    for each in (a, b):
        await harness.submit(
            each.staff["clinician"], CarePlanPropose(plans[each.member], bytes(32))
        )

    async def get(path: str) -> Any:
        reply = await b.get(b.runner.url + path)
        assert reply.status in {200, 404}, (path, reply.body)
        return reply.document if reply.status == 200 else None

    listings = [each for each in vars(endpoints).values() if isinstance(each, endpoints.Listing)]
    shown = {
        each.path.rpartition("/")[2]: found["items"]
        for each in listings
        if "{owner}" in each.path and (found := await get(each.path.format(owner=liz.hex())))
    }
    assert shown.keys() == {"records", "categories", "careplans"}
    assert [each["id"] for each in shown["records"]] == [own]
    assert [each["author"] for each in shown["categories"]] == [b.gateway.chain.owner.hex()]
    assert [each["id"] for each in shown["careplans"]] == [plans[b.member].hex()]
    category = f"/v1/patients/{liz.hex()}/categories/{shown['categories'][0]['category']}"
    for site, record in ((a, other), (b, own)):
        plan, key = plans[site.member].hex(), f"{category}/{site.gateway.chain.owner.hex()}"
        for path in (
            *(f"/v1/records/{record}{rest}" for rest in ("", "/versions", "/decision")),
            *(f"/v1/careplans/{plan}/{rest}" for rest in ("versions", "goals")),
            key,
            f"{key}/decision",
        ):
            assert (await get(path) is not None) == (site is b), path
    assert (
        await get(f"/v1/records/{own}/decision?actor={a.staff['clinician'].principal.hex()}")
        is None
    )
    assert (await b.get(f"/AuditEvent?patient={liz.hex()}")).resources == []


async def test_contained_resource_cannot_claim_another_author(harness: Harness) -> None:
    liz, _ = await harness.liz()
    forged = about(liz, id="inner", meta={"source": A})
    outer = about(liz, contained=[forged], hasMember=[{"reference": "#inner"}])
    stored = (await harness.b.post("/Observation", outer)).document
    read = (await harness.b.get(f"/Observation/{stored['id']}")).document
    assert read["meta"]["source"] == B
    assert read["contained"] == [about(liz, id="inner")]
