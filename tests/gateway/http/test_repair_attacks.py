"""No one merges or separates patients alone, unseen, or against a denial."""

import asyncio
from typing import Any

import pytest

from chain.errors import Rejected
from client.builder import Provision
from client.wallets.wallet import card, new_wallet
from gateway.core.follower import FollowedBlock
from ledger.identity.links import person_of
from ledger.ids import emergency_summary, restricted_category
from ledger.schema.care import EmergencyClose
from ledger.schema.identity_change import IdentityCancel, IdentityComplete
from ledger.schema.person import PatientMerge
from ledger.schema.record import CATEGORY, RECORD
from ledger.schema.recovery import PatientActivate
from ledger.state import decoded
from tests.gateway.fhir.http.subjects import about, to, write
from tests.gateway.http.harness import Harness, Hospital, observation, transaction
from tests.gateway.http.patients import (
    ROUTES,
    agree,
    approve,
    change_of,
    person,
    pseudonym,
    repair,
    repaired,
)
from tests.support.randomness import random_bytes

NO_KEYS = {"Prefer": "no-demo-wallet"}
BY_NUMBER = "Patient?identifier=urn:hospital-a|-7"


async def deny(harness: Harness, patient: str, hospital: Hospital | None = None) -> None:
    wallet = harness.wallet(bytes.fromhex(patient[:32]))
    builder = harness.builder(wallet)
    builder.grant_consent(
        wallet.principal, (hospital or harness.a).staff["clinician"].principal, Provision("deny")
    )
    await harness.finish(builder)


async def twins(harness: Harness, **request: Any) -> tuple[str, str]:
    """Registers two patients with the same details and the numbers 7 and 8."""
    one, other = [await harness.a.post("/Patient", person("Ames", it), **request) for it in "78"]
    return pseudonym(one), pseudonym(other)


def are_merged(harness: Harness, one: str, other: str) -> bool:
    return (
        bytes.fromhex(other) in person_of(decoded(harness.solo.store.state), bytes.fromhex(one)).ids
    )


@pytest.mark.guarantee("P49")
async def test_denied_clinician_cannot_take_a_record_by_separating_it(harness: Harness) -> None:
    record = (await harness.a.post("/Patient", person("Ames", "7"))).document["id"]
    await harness.a.post("/Observation", observation(f"Patient/{record}"))
    await deny(harness, record)
    for records, status in (([record], 403), ([], 422)):
        body = {"patient": record[:32], "other": None, "records": records}
        reply = await repair(harness, "separate", body)
        assert reply.status == status, reply.body
    await harness.settled()
    assert not (await harness.a.get("/Patient?family=Ames")).resources
    assert not harness.accesses(bytes.fromhex(record[:32]))
    everything = await harness.a.get(f"/Patient/{record}/$everything", who="service")
    assert everything.document["total"] == 2


@pytest.mark.guarantee("P49")
async def test_one_clinician_cannot_merge_a_patient_into_an_id_whose_keys_they_hold(
    harness: Harness,
) -> None:
    victim, own = await twins(harness)
    reply = await repair(harness, "merge", {"patient": victim, "into": own})
    assert reply.status == 200, reply.body
    await harness.settled()
    written = await harness.a.post("", transaction(observation(BY_NUMBER)))
    assert written.document["entry"][0]["response"]["location"].split("/")[1][:32] == victim
    assert pseudonym(await harness.a.post("/Patient", person("Ames", "7"))) == victim
    assert not are_merged(harness, victim, own)

    # Even with an officer's approval and the other id's keys, the patient can still object.
    change = reply.document["change"]
    await approve(harness, change)
    await harness.submit(
        harness.wallet(bytes.fromhex(own)), IdentityComplete(bytes.fromhex(change))
    )
    await harness.submit(
        harness.wallet(bytes.fromhex(victim)), IdentityCancel(bytes.fromhex(change))
    )
    assert not are_merged(harness, victim, own)
    again = await repair(harness, "merge", {"patient": victim, "into": own})
    assert (again.status, again.document["code"]) == (422, "identity.objected")


async def test_merge_tells_a_denied_clinician_nothing_about_the_patient(harness: Harness) -> None:
    victim, alike = await twins(harness)
    older = person("Ames", "9", "1950-01-01")
    unlike = pseudonym(await harness.a.post("/Patient", older))
    conflict = await repair(harness, "merge", {"patient": victim, "into": unlike})
    assert conflict.status == 409
    (access,) = harness.accesses(bytes.fromhex(victim))
    assert access.actor == harness.a.staff["clinician"].principal

    await deny(harness, victim)
    url = f"{harness.a.runner.url}{ROUTES}"
    for other in (alike, unlike):
        reply = await repair(harness, "merge", {"patient": victim, "into": other})
        assert (reply.status, reply.document["code"]) == (422, "identity.denied")
    assert not (await harness.a.get(f"{url}/duplicates?patient={alike}")).document["duplicates"]


@pytest.mark.guarantee("P49", "P56")
async def test_denials_follow_moved_records(harness: Harness) -> None:
    record = (await harness.a.post("/Patient", person("Ames", "7"))).document["id"]
    made = (await harness.a.post("/Observation", observation(f"Patient/{record}"))).document["id"]
    await deny(harness, record, harness.b)
    body = {"patient": record[:32], "other": None, "records": [made]}
    other = bytes.fromhex((await repaired(harness, "separate", body)).document["other"])
    await harness.grant(harness.wallet(other))
    path = f"/Patient/{other.hex()}/$everything"
    assert (await harness.b.get(path, who="service")).document["total"] == 1
    assert (await harness.b.get(path)).status == 403


async def test_nothing_moves_for_a_proposer_who_is_denied_before_the_move(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    record = (await harness.a.post("/Patient", person("Ames", "7"))).document["id"]
    repairs, denied = harness.a.gateway.repairs, asyncio.Event()
    consume = repairs.consume

    async def late(block: FollowedBlock) -> None:
        await denied.wait()
        await consume(block)

    monkeypatch.setattr(repairs, "consume", late)
    body = {"patient": record[:32], "other": None, "records": [record]}
    proposed = (await repair(harness, "separate", body)).document
    await approve(harness, proposed["change"])
    await agree(harness, proposed["change"])
    await deny(harness, record)
    denied.set()
    await harness.settled()
    assert change_of(harness, proposed["change"]).status == "completed"
    assert not RECORD.page(harness.solo.store.state, bytes.fromhex(proposed["other"]), 9)
    assert not harness.a.gateway.failures.document()["count"]


@pytest.mark.guarantee("P49")
async def test_only_a_configured_feed_merges_at_once_and_only_without_keys(
    harness: Harness,
) -> None:
    one, other = await twins(harness, headers=NO_KEYS)
    pair = {"patient": one, "into": other}
    refused = await repair(harness, "merge", pair, who="service")
    assert (refused.status, refused.document["code"]) == (422, "identity.not_proposer")
    harness.a.gateway.identity_feeds.update(each.principal for each in harness.a.staff.values())
    assert (await repair(harness, "merge", pair)).document["status"] == "proposed"
    keyed = pseudonym(await harness.a.post("/Patient", person("Ames", "9")))
    with_keys = {"patient": one, "into": keyed}
    first, again = [await repair(harness, "merge", with_keys, who="service") for _ in range(2)]
    assert (first.document["status"], again.document) == ("proposed", first.document)
    assert not are_merged(harness, one, keyed)
    foreign = pseudonym(await harness.b.post("/Patient", person("Ames", None), headers=NO_KEYS))
    refused = await repair(harness, "merge", {"patient": foreign, "into": one}, who="service")
    assert (refused.status, refused.document["code"]) == (422, "identity.not_hospital")
    assert not are_merged(harness, one, other)

    merged = (await repair(harness, "merge", pair, who="service")).document
    assert merged["status"] == change_of(harness, merged["change"]).status == "unconfirmed"
    assert are_merged(harness, one, other)

    async def first_keys() -> None:
        clinician, patient = harness.a.staff["clinician"], bytes.fromhex(other)
        phone, builder = new_wallet("patient", None, random_bytes), harness.builder(clinician)
        keys = (card(phone).signing_key, card(phone).encryption_key)
        builder.add(PatientActivate(builder.new_case(patient), clinician.principal, *keys))
        builder.approve_by(patient, phone.signing_key)
        await harness.finish(builder)

    with pytest.raises(Rejected, match=r"identity\.unconfirmed"):
        await first_keys()
    await approve(harness, merged["change"])
    with pytest.raises(Rejected, match=r"identity\.unconfirmed"):
        await first_keys()
    harness.clock.now_s += harness.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    await first_keys()


async def test_no_fhir_write_merges_patients(harness: Harness) -> None:
    one, other = await twins(harness, headers=NO_KEYS)
    harness.a.gateway.identity_feeds.add(harness.a.staff["service"].principal)
    stored = (await harness.a.get(f"/Patient/{one}")).document
    link = [{"other": {"reference": f"Patient/{other}"}, "type": "replaced-by"}]
    numbers = [*stored["identifier"], *person("Ames", "8")["identifier"][1:]]
    renumbered = await harness.a.put(f"/Patient/{stored['id']}", stored | {"identifier": numbers})
    assert (renumbered.status, renumbered.reason) == (403, "patient.numbers_protected")
    for who, allowed in (("clinician", stored["identifier"]), ("service", numbers)):
        changed = stored | {"link": link, "identifier": allowed}
        assert (await harness.a.put(f"/Patient/{stored['id']}", changed, who=who)).status == 200
        operation = await harness.a.post("/Patient/$merge", {"resourceType": "Parameters"}, who=who)
        assert operation.status in {404, 405}
    assert not are_merged(harness, one, other)


async def test_feed_can_repeat_a_merge_but_cannot_undo_a_separation(harness: Harness) -> None:
    one, other = await twins(harness, headers=NO_KEYS)
    harness.a.gateway.identity_feeds.add(harness.a.staff["service"].principal)
    pair, reverse = {"patient": one, "into": other}, {"patient": other, "into": one}
    first, again = [await repair(harness, "merge", pair, who="service") for _ in range(2)]
    assert (again.status, again.document) == (200, first.document)
    refused = await repair(harness, "merge", reverse, who="service")
    assert (refused.status, refused.document["code"]) == (422, "patient.merged_already")

    await repaired(harness, "separate", {"patient": one, "other": other, "records": []})
    assert change_of(harness, first.document["change"]).status == "withdrawn"
    for late in (pair, reverse):
        refused = await repair(harness, "merge", late, who="service")
        assert (refused.status, refused.document["code"]) == (422, "identity.needs_person")
    assert not are_merged(harness, one, other)


@pytest.mark.guarantee("P39")
@pytest.mark.parametrize("scanned", [0, 1])
async def test_emergency_shows_the_allergies_of_all_merged_ids(
    harness: Harness, scanned: int
) -> None:
    ids = await twins(harness)
    for each in ids:
        subject = to(f"Patient/{each}")
        await write(harness, about("AllergyIntolerance", subject), about("Condition", subject))
    await repaired(harness, "merge", {"patient": ids[0], "into": ids[1]})
    patient, clinician = bytes.fromhex(ids[scanned]), harness.b.staff["clinician"]
    builder = harness.builder(clinician)
    note = builder.note("unconscious", patient, (harness.b.gateway.chain.recipient,))
    emergency = builder.open_emergency(patient, note)
    await harness.finish(builder)

    async def seen(path: str) -> list[str]:
        reply = await harness.b.get(path, headers={"Purpose-Of-Use": "ETREAT"})
        return [each["resourceType"] for each in reply.resources]

    search = f"/AllergyIntolerance?patient={patient.hex()}"
    for path in (search, f"/Patient/{patient.hex()}/$everything"):
        assert await seen(path) == ["AllergyIntolerance"] * 2
    owners = [bytes.fromhex(each) for each in ids]
    for each in owners:
        assert emergency in {access.cited for access in harness.accesses(each)}

    for hospital in (harness.a, harness.b):
        assert (await hospital.get(f"/AuditEvent?patient={patient.hex()}")).resources

    def epochs() -> list[int]:
        state, author = decoded(harness.solo.store.state), harness.a.gateway.chain.owner
        found = [CATEGORY.get(state, each, emergency_summary(each), author) for each in owners]
        return [each.epoch for each in found if each is not None]

    before = epochs()
    await harness.submit(clinician, EmergencyClose(emergency))
    assert not await seen(search)
    for each in ids:
        await write(harness, about("AllergyIntolerance", to(f"Patient/{each}")))
    assert [now > then for now, then in zip(epochs(), before, strict=True)] == [True, True]


async def test_denial_of_restricted_records_covers_all_merged_ids(harness: Harness) -> None:
    old, used = await twins(harness)
    wallet = harness.wallet(bytes.fromhex(old))
    builder = harness.builder(wallet)
    denial = Provision("deny", categories=(restricted_category(wallet.principal),))
    builder.grant_consent(wallet.principal, harness.a.staff["clinician"].principal, denial)
    await harness.finish(builder)
    merge = PatientMerge(
        harness.builder(harness.a.staff["administrator"]).new_case(wallet.principal),
        harness.a.staff["administrator"].principal,
        bytes.fromhex(used),
    )
    await harness.submit(harness.a.staff["administrator"], merge)
    await approve(harness, merge.change.hex())
    await agree(harness, merge.change.hex())
    subject, labeled = to(f"Patient/{used}"), {"security": [{"code": "R"}]}
    hidden, plain = await write(
        harness, about("Condition", subject, meta=labeled), about("Condition", subject)
    )
    assert (await harness.a.get(f"/{hidden}")).status == 404
    found = await harness.a.get(f"/Condition?patient={used}")
    assert (found.document["total"], f"Condition/{found.resources[0]['id']}") == (1, plain)
