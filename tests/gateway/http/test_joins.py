"""Hospital B joins its records about a person to the pseudonym on their card from hospital A."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision, ProxyScope
from client.fhir_json import canonical
from client.wallets.wallet import card as wallet_card
from client.wallets.wallet import new_wallet
from gateway.core.contents import ciphertexts
from gateway.epcis.service.supply import DEFAULTS
from gateway.patients import repairs
from gateway.repository.client_ids import ledger_id
from ledger import queries
from ledger.access.patient_queries import erasure
from ledger.ids import emergency_summary, restricted_category
from ledger.schema.care import ErasureApprove, ErasureRequest, HoldPlace
from ledger.schema.record import RECORD
from tests.gateway.http.harness import Harness, Hospital, hospital, observation, patient, settled
from tests.gateway.http.patients import agree, approve, change_of, repair, repaired, rewrite

NO_KEYS = {"headers": {"Prefer": "no-demo-wallet"}}
BY_NUMBER = "Patient?identifier=urn:hospital-a|Liz-b"
NUMBERED = BY_NUMBER.replace("Patient?", "patient.")
MOVED = b"joined to the id on their card"
NOT_MOVED = b"have not moved"
RESTRICTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}


async def admitted(harness: Harness, number: str = "b", **more: Any) -> str:
    """Registers Liz at hospital B, without keys. Returns the ID of her Patient there."""
    resource = patient("Liz", number, id=f"p-{number}", **more)
    resource = {name: value for name, value in resource.items() if value is not None}
    reply = await harness.b.put(f"/Patient/p-{number}", resource, **NO_KEYS)
    assert reply.status == 201, reply.body
    return ledger_id(harness.b.gateway.resources, "Patient", f"p-{number}")


def result(name: str, subject: str = BY_NUMBER, **more: Any) -> Any:
    return observation(subject, id=name, note=[{"text": name}], **more)


async def written(site: Hospital, resource: Any) -> str:
    reply = await site.put(f"/Observation/{resource['id']}", resource)
    assert reply.status in {200, 201}, reply.body
    return ledger_id(site.gateway.resources, "Observation", resource["id"])


async def results(site: Hospital, card: bytes) -> list[str]:
    """Returns the names of B's results under the card's pseudonym, after checking each subject."""
    found = (await site.get(f"/Observation?patient={card.hex()}")).resources
    for each in found:
        assert each["subject"]["reference"].startswith(f"Patient/{card.hex()}")
        assert (await site.get(f"/{each['subject']['reference']}")).status == 200
    return sorted(each["note"][0]["text"] for each in found if "note" in each)


async def warned(card: bytes, *sites: Hospital) -> set[bool]:
    """Returns whether the lists for the card's pseudonym say that records have not moved."""
    person = f"Patient/{card.hex()}"
    paths = (f"/Observation?patient={person}", f"/{person}/$everything", f"/{person}/$summary")
    replies = [await site.get(path) for site in sites for path in paths]
    assert {each.status for each in replies} == {200}
    return {NOT_MOVED in each.body for each in replies}


async def test_join_moves_everything_and_later_writes_follow(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await written(harness.b, result("earlier", status="preliminary"))
    earlier = await written(harness.b, result("earlier"))
    await written(harness.b, result("secret", meta={"security": [RESTRICTED]}))
    allergy = {"resourceType": "AllergyIntolerance", "patient": {"reference": "Patient/p-b"}}
    active = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
    allergy["clinicalStatus"] = {"coding": [{"system": active, "code": "active"}]}
    assert (await harness.b.post("/AllergyIntolerance", allergy)).status == 201
    consent = await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    change = (await repair(harness, "join", pair, hospital=harness.b)).document["change"]
    assert harness.b.staff["clinician"].principal in {it.actor for it in harness.accesses(card)}
    await written(harness.b, result("meanwhile"))
    assert (await repaired(harness, "join", pair, harness.b)).document["change"] == change
    await harness.revoke(wallet, consent)  # B still writes, and reads what it wrote.

    await written(harness.b, result("later"))
    await written(harness.b, result("late", f"Patient/{guest[:32]}"))
    await harness.settled()
    await harness.settled()
    await written(harness.b, result("earlier", "Patient/p-b", status="amended"))
    assert await results(harness.b, card) == ["earlier", "late", "later", "meanwhile", "secret"]
    old = f"Patient/{guest[:32]}"
    for path in (f"/AllergyIntolerance?patient={old}", f"/{old}/$everything", f"/{old}/$summary"):
        assert MOVED in (await harness.b.get(path)).body, path
    by_number = await harness.b.get(f"/AllergyIntolerance?{NUMBERED}")
    assert (by_number.document["total"], b"incomplete" in by_number.body) == (1, False)
    assert (await harness.b.get("/Observation/earlier/_history")).document["total"] == 3
    assert (await harness.b.get(f"/Observation/{earlier}")).status == 410
    records = RECORD.page(harness.solo.store.state, card, 99)
    categories = {entry.content.category for _, entry in records if entry.content}
    assert len(categories - {emergency_summary(card), restricted_category(card)}) == 1
    assert len(categories) == 3

    # Hospital A reads them only by the patient's permission, which omits restricted records.
    path = f"/Patient/{card.hex()}/$everything"
    assert (await harness.a.get(path)).document["total"] == 2
    builder = harness.builder(wallet)
    builder.grant_consent(card, harness.a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    assert (await harness.a.get(path)).document["total"] == 8

    moved = ledger_id(harness.b.gateway.resources, "Patient", "p-b")
    undo = {"patient": card.hex(), "other": guest[:32], "records": [moved]}
    assert (await repaired(harness, "separate", undo, harness.b)).status == 200
    assert (await written(harness.b, result("undone")))[:32] == guest[:32]
    before = len(RECORD.page(harness.solo.store.state, b"", 99))
    assert (await written(harness.b, result("later")))[:32] == guest[:32]
    assert len(RECORD.page(harness.solo.store.state, b"", 99)) == before
    again = await harness.b.put("/Patient/p-b", patient("Liz", "b", id="p-b"))
    assert (again.status, ledger_id(harness.b.gateway.resources, "Patient", "p-b")[:32]) == (
        200,
        guest[:32],
    )
    assert not harness.b.gateway.failures.document()["count"]


async def test_repeated_put_does_not_undo_a_separation(harness: Harness) -> None:
    first, other = await admitted(harness), await admitted(harness, "c", birthDate="1999-09-09")
    misfiled = await written(harness.b, result("misfiled"))
    move = {"patient": first[:32], "other": other[:32], "records": [misfiled]}
    assert (await repaired(harness, "separate", move, harness.b)).status == 200
    assert (await harness.b.put("/Observation/misfiled", result("misfiled"))).status == 422
    assert ledger_id(harness.b.gateway.resources, "Observation", "misfiled")[:32] == other[:32]


async def test_write_during_a_move_is_repeated_and_the_move_resumes_after_a_restart(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    for name in ("one", "two"):
        await written(harness.b, result(name))
    await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    change = (await repair(harness, "join", pair, hospital=harness.b)).document["change"]
    write, stuck = harness.b.gateway.writer.write, asyncio.Event()

    async def once(*arguments: Any, **more: Any) -> None:
        await write(*arguments, **more)
        stuck.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(repairs, "_CHUNK_VERSIONS", 1)
    monkeypatch.setattr(harness.b.gateway.writer, "write", once)
    assert await warned(card, harness.a) == {False}
    await approve(harness, change)
    await agree(harness, change)
    await stuck.wait()
    assert await warned(card, harness.a, harness.b) == {True}
    assert MOVED in (await harness.b.get(f"/Observation?{NUMBERED}")).body
    for subject in (BY_NUMBER, "Patient/p-b"):
        assert (await harness.b.put("/Observation/three", result("three", subject))).status == 503
    assert (await harness.b.post("/Patient", patient("Liz", "b"))).status == 503
    await harness.b.stop()
    restart = (harness.hospitals, tmp_path, harness.solo, "hospital-b", harness.b.session, DEFAULTS)
    async with hospital(*restart) as restarted:
        for _ in range(2):
            await settled(restarted)
        await written(restarted, result("three"))
        assert await results(restarted, card) == ["one", "three", "two"]
        assert await warned(card, harness.a, restarted) == {False}


@pytest.mark.guarantee("P50")
async def test_join_rejects_a_relative_a_revoked_consent_a_hold_and_two_phones(
    harness: Harness,
) -> None:
    card, wallet = await harness.liz()
    consent = await harness.grant(wallet)

    async def rejection(guest: str) -> tuple[int, str, str]:
        pair = {"patient": guest[:32], "into": card.hex()}
        reply = await repair(harness, "join", pair, hospital=harness.b)
        return reply.status, reply.document.get("code"), reply.document.get("field")

    twin = [{"family": "Liz", "given": ["Berta"]}]
    # What hospital B itself writes under the card's pseudonym proves nothing.
    planted = b'{"resourceType":"Patient","birthDate":"1970-05-17","name":[{"family":"Liz",'
    await harness.b.gateway.writer.put(card, planted + b'"given":["Berta"]}]}')
    for number, (details, field) in enumerate(
        (
            ({"name": twin}, "name, body.name.given"),
            ({"name": [{"family": "Liz"}]}, "name"),
            ({"birthDate": "1945-05-17"}, "birthDate"),
            ({"birthDate": "1970"}, "birthDate"),
            ({"birthDate": None}, "birthDate"),
            ({"gender": "male"}, "gender"),
        )
    ):
        relative = await admitted(harness, str(number), **details)
        assert await rejection(relative) == (409, "patient.another_person", f"body.{field}")
    with_phone = (await harness.b.post("/Patient", patient("Liz", "phone"))).document["id"]
    assert (await rejection(with_phone))[:2] == (422, "patient.join_has_keys")
    held, officer = await admitted(harness, "held"), harness.b.staff["administrator"]
    hold = HoldPlace(harness.builder(officer).new_case(bytes.fromhex(held[:32])), None, None)
    await harness.submit(officer, hold)
    assert (await rejection(held))[:2] == (422, "erasure.on_hold")
    await harness.revoke(wallet, consent)
    assert (await rejection(await admitted(harness)))[:2] == (422, "patient.join_not_permitted")


@pytest.mark.guarantee("P50")
async def test_officer_sees_who_made_the_details_fit_the_card(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness, birthDate="1945-05-17")
    for version, more in enumerate(({}, {"active": True}), 1):
        corrected = patient("Liz", "b", id=guest, **more)
        current = {"If-Match": f'W/"{version}"'}
        assert (await harness.b.put(f"/Patient/{guest}", corrected, headers=current)).status == 200
    await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    change = (await repair(harness, "join", pair, hospital=harness.b)).document["change"]
    (correction,) = change_of(harness, change).corrections
    assert correction.principal == harness.b.staff["clinician"].principal


async def test_long_history_hides_no_change_of_details_from_a_join(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest, last = await admitted(harness), 1_024
    await rewrite(harness.b, guest, patient("Liz", "b"), last)
    other = canonical(patient("Liz", "b", birthDate="1945-05-17"))
    await harness.b.gateway.writer.amend(bytes.fromhex(guest), last + 1, other)
    await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    assert (await repair(harness, "join", pair, hospital=harness.b)).status == 409


async def test_colleague_can_repeat_a_join_after_the_patient_resource_has_moved(
    harness: Harness,
) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    first = (await repaired(harness, "join", pair, harness.b)).document["change"]
    again = await repaired(harness, "join", pair, harness.b)
    assert again.status == 200, again.body
    assert again.document["change"] != first
    await written(harness.b, result("late", f"Patient/{guest[:32]}"))
    await harness.settled()
    await harness.settled()
    assert await results(harness.b, card) == ["late"]


@pytest.mark.long
async def test_references_from_other_patients_follow_a_join(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest, _ = await admitted(harness), await admitted(harness, "child", birthDate="2020-01-01")
    by_mother = result("fever", "Patient/p-child", performer=[{"reference": "Patient/p-b"}])
    await written(harness.b, by_mother)
    await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    assert (await repaired(harness, "join", pair, harness.b)).status == 200
    await harness.settled()
    for query in (f"=Patient/{card.hex()}", f":Patient.{BY_NUMBER.removeprefix('Patient?')}"):
        found = await harness.b.get(f"/Observation?performer{query}", who="service")
        assert len(found.resources) == 1, query
    # The mother's ID still finds the child's record if none of her Patients is visible.
    builder = harness.builder(wallet)
    builder.grant_consent(card, harness.b.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    await harness.settled()
    found = await harness.b.get(f"/Observation?patient=p-child&performer=Patient/{card.hex()}")
    assert len(found.resources) == 1


@pytest.mark.long
async def test_proxy_and_erasure_reach_what_was_written_under_both_pseudonyms(
    harness: Harness,
) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await written(harness.b, result("earlier", status="preliminary"))
    await written(harness.b, result("earlier"))
    await written(harness.b, result("secret", meta={"security": [RESTRICTED]}))
    proxy, builder = new_wallet("proxy", None, harness.hospitals.random), harness.builder(wallet)
    builder.appoint_proxy(wallet_card(proxy), proxy.signing_key, ProxyScope(("consent",)), new=True)
    await harness.finish(builder)
    await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": card.hex()}
    assert (await repaired(harness, "join", pair, harness.b)).status == 200
    await written(harness.b, result("late", f"Patient/{guest[:32]}"))
    for _ in range(2):
        await harness.settled()

    assert await results(harness.a, card) == []
    builder = harness.builder(proxy)
    builder.grant_consent(card, harness.a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    assert await results(harness.a, card) == ["earlier", "late"]

    state, attachments = harness.solo.store.state, harness.solo.attachments
    owners = (card, bytes.fromhex(guest[:32]))
    records = [record for each in owners for record, _ in RECORD.page(state, each, 99)]
    digests = ciphertexts(it for each in records for it in queries.record_versions(state, each, 9))
    assert {record[:16] for record in records} == set(owners)
    assert any(map(attachments.has, digests))
    case = harness.builder(wallet).new_case(card)
    await harness.submit(wallet, ErasureRequest(case, None, ()))
    while (entry := erasure(state, case)) and entry.status != "erased":
        await harness.submit(harness.a.staff["administrator"], ErasureApprove(case))
    await harness.settled()
    assert not any(map(attachments.has, digests))
    for site in (harness.a, harness.b):
        assert not site.gateway.record_index.known(records)
        assert not any(site.gateway.persons.patients_of(each) for each in owners)
    assert not (await harness.b.get("/Observation", who="service")).resources
