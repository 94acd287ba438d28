"""Hospital B joins its records about a person to the pseudonym on their card from hospital A."""

from itertools import permutations, product
from typing import Any

import pytest
from msgspec.structs import replace

from chain.exact_json import canonical
from client.builder import Provision, ProxyScope
from client.wallets.wallet import Wallet, new_wallet, recipient
from client.wallets.wallet import card as wallet_card
from gateway.core.contents import ciphertexts
from gateway.fhir.identity import instant
from gateway.repository.client_ids import ledger_id
from ledger import queries
from ledger.access.patient_queries import erasure
from ledger.schema.care import ERASURE, ErasureApprove, ErasureRequest
from ledger.schema.fields import Period
from ledger.schema.identity_change import IdentityComplete
from ledger.schema.record import RECORD
from ledger.schema.recovery import PatientActivate
from tests.gateway.http.exports import allow, exported, manifest
from tests.gateway.http.harness import Harness, Hospital, patient
from tests.gateway.http.joins import (
    BY_NUMBER,
    NO_KEYS,
    admitted,
    allergic,
    join,
    result,
    undo,
    wait_out,
    written,
)
from tests.gateway.http.patients import change_of, repair, repaired, rewrite
from tests.support.randomness import random_bytes

NUMBERED = BY_NUMBER.replace("Patient?", "patient.")
WITHHELD = b"under a linked id"
RESTRICTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}


async def results(site: Hospital, owner: bytes) -> list[str]:
    """Returns the names of the results that a search for the pseudonym `owner` finds."""
    found = (await site.get(f"/Observation?patient={owner.hex()}")).resources
    return sorted(each["note"][0]["text"] for each in found if "note" in each)


async def shown(
    site: Hospital, owner: str, number: str, drug: str = "Penicillin", **options: Any
) -> set[str]:
    """Returns whether the lists of a person's allergies show `drug`, warn, or do neither."""
    by_number = f"identifier=urn:hospital-a|Liz-{number}"
    paths = [f"/Patient/{owner}/{each}" for each in ("$everything", "$summary")]
    paths += [f"/AllergyIntolerance?patient{it}" for it in (f"={owner}", f".{by_number}")]
    paths += [f"/AllergyIntolerance?patient:{by_number}", f"/Patient/$summary?{by_number}"]
    found = set()
    for path, who in product(paths, ("clinician", "service")):
        reply = await site.get(path, who=who, **options)
        assert reply.status == 200, (path, reply.body)
        warns = WITHHELD in reply.body
        assert not (warns and b"No information" in reply.body)
        found.add("shown" if drug.encode() in reply.body else "warned" if warns else "absent")
    return found


async def permit_a(harness: Harness, wallet: Wallet, **provision: Any) -> None:
    builder = harness.builder(wallet)
    builder.grant_consent(wallet.principal, harness.a.gateway.chain.owner, Provision(**provision))
    await harness.finish(builder)


@pytest.mark.slow
async def test_every_list_covers_a_joined_person_until_the_join_is_undone(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    earlier = await written(harness.b, result("earlier"))
    await written(harness.b, result("secret", meta={"security": [RESTRICTED]}))
    await allergic(harness.b, guest)
    await allergic(harness.a, card.hex(), "Latex")
    consent = await join(harness, guest, wallet)
    assert (await written(harness.b, result("later")))[:32] == guest[:32]
    assert await results(harness.b, card) == ["earlier", "later", "secret"]
    assert await shown(harness.b, guest, "b", "Latex") == {"shown"}
    found = (await harness.b.get(f"/Patient/{guest}/$everything?_type=Patient")).resources
    assert {each["id"][:32]: each["link"] for each in found} == {
        one: [{"other": {"reference": f"Patient/{other}"}, "type": "seealso"}]
        for one, other in permutations((card.hex(), guest[:32]))
    }
    assert len((await harness.b.get(f"/Consent?patient={guest}")).resources) == 1
    assert (await harness.b.get(f"/Observation/{earlier}")).status == 200
    await harness.commit_reads()
    assert earlier.encode() in (await harness.b.get(f"/AuditEvent?patient={card.hex()}")).body
    await harness.revoke(wallet, consent)
    assert await shown(harness.b, guest, "b", "Latex") == {"warned"}

    assert await shown(harness.a, card.hex(), "1") == {"warned"}
    await permit_a(harness, wallet)
    assert await shown(harness.a, card.hex(), "1") == {"shown"}
    assert await results(harness.a, card) == ["earlier", "later"]
    assert WITHHELD not in (await harness.a.get(f"/Patient/{card.hex()}/$everything")).body
    for _ in range(2):  # The second read is a repeated one.
        assert (await harness.a.get(f"/Observation/{earlier}")).status == 200

    await undo(harness, guest, card)
    assert await shown(harness.a, card.hex(), "1") == {"absent"}
    assert await shown(harness.b, guest, "b", "Latex") == {"absent"}
    assert (await harness.a.get(f"/Observation/{earlier}")).status == 403
    assert b"Penicillin" not in (await harness.a.get("/AllergyIntolerance", who="service")).body
    assert "link" not in (await harness.b.get(f"/Patient/{guest}")).document
    await harness.commit_reads()
    assert not any(each.flagged for each in harness.accesses(bytes.fromhex(guest[:32])))
    assert not harness.b.gateway.failures.document()["count"]


@pytest.mark.long
async def test_join_of_a_monitored_patient_changes_no_record(harness: Harness) -> None:
    _, wallet = await harness.liz()
    guest = await admitted(harness)
    await allergic(harness.b, guest)
    pulse = await written(harness.b, result("pulse"))
    await rewrite(harness.b, pulse, result("pulse", f"Patient/{guest}"), 1_560)
    before = RECORD.page(harness.solo.store.state, b"", 99)
    await join(harness, guest, wallet)
    assert not harness.b.gateway.failures.document()["count"]
    assert RECORD.page(harness.solo.store.state, b"", 99) == before
    assert await shown(harness.b, guest, "b") == {"shown"}
    await written(harness.b, result("new"))
    assert b'"new"' in (await harness.b.get(f"/Observation?{NUMBERED}")).body


async def test_person_with_two_cards_is_joined_and_either_card_can_deny(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest = (await harness.b.post("/Patient", patient("Liz", "b"))).document["id"]
    await allergic(harness.b, guest)
    await join(harness, guest, wallet)
    await permit_a(harness, wallet)
    assert await shown(harness.a, card.hex(), "1") == {"shown"}
    await permit_a(harness, harness.wallet(bytes.fromhex(guest[:32])), effect="deny")
    assert await shown(harness.a, card.hex(), "1") == {"warned"}


async def test_emergency_for_the_card_opens_the_joined_summary(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await allergic(harness.b, guest)
    await written(harness.b, result("routine"))
    await join(harness, guest, wallet)
    builder = harness.builder(harness.a.staff["clinician"])
    builder.open_emergency(card, builder.note("why", card, (recipient(wallet),)))
    await harness.finish(builder)
    urgent = {"Purpose-Of-Use": "ETREAT"}
    assert await shown(harness.a, card.hex(), "1", headers=urgent) == {"shown"}
    # As for any patient, only the warning of every emergency says that there may be more.
    assert await shown(harness.a, card.hex(), "1", "routine", headers=urgent) == {"absent"}
    await undo(harness, guest, card)
    assert await shown(harness.a, card.hex(), "1", headers=urgent) == {"absent"}


@pytest.mark.parametrize(("opened_for", "is_advised"), [("card", False), ("guest", True)])
async def test_an_emergency_warns_only_of_an_id_that_it_does_not_cover(
    harness: Harness, opened_for: str, is_advised: bool
) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await written(harness.b, result("routine"))
    await harness.revoke(wallet, await join(harness, guest, wallet))
    site, owner = (
        (harness.a, card) if opened_for == "card" else (harness.b, bytes.fromhex(guest[:32]))
    )
    builder = harness.builder(site.staff["clinician"])
    builder.open_emergency(owner, builder.note("why", owner, (recipient(wallet),)))
    await harness.finish(builder)
    path = f"/Observation?patient={owner.hex()}"
    reply = await site.get(path, headers={"Purpose-Of-Use": "ETREAT"})
    assert (WITHHELD in reply.body) == is_advised
    assert (b"open an emergency" in reply.body) == is_advised


async def test_join_passes_over_records_that_are_too_large_to_be_a_patient(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("core.contents", "records.read_decisions"):
        monkeypatch.setattr(f"gateway.{module}.WHOLE_BYTES_MAX", 50_000)
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    for site, owner in ((harness.a, card.hex()), (harness.b, guest[:32])):
        headers = {"Content-Type": "image/png", "X-Security-Context": f"Patient/{owner}"}
        made = await site.ask("POST", "/Binary", data=bytes(60_000), headers=headers)
        assert made.status == 201, made.body
    await join(harness, guest, wallet)
    # Hospital B knows which of its own records are no Patients, and so opens none of them.
    read = {
        record
        for access in harness.accesses(bytes.fromhex(guest[:32]))
        for record in access.records
    }
    assert read == {bytes.fromhex(guest)}


@pytest.mark.parametrize("provision", [{}, {"data_period": Period(1, 1 << 42)}])
async def test_permission_covers_a_merged_duplicate(
    harness: Harness, provision: dict[str, Any]
) -> None:
    card, wallet = await harness.liz()
    duplicate = (await harness.a.post("/Patient", patient("Liz", "q"), **NO_KEYS)).document["id"]
    await allergic(harness.a, duplicate)
    pair = {"patient": duplicate[:32], "into": card.hex()}
    assert (await repaired(harness, "merge", pair)).status == 200
    await harness.grant(wallet, **provision)
    assert await shown(harness.b, card.hex(), "1") == {"shown"}


async def test_card_reaches_other_authors_after_the_waiting_period(harness: Harness) -> None:
    _, wallet = await harness.liz()
    guest = await admitted(harness)
    await allergic(harness.a, guest[:32])
    await join(harness, guest, wallet)
    assert await shown(harness.b, guest, "b") == {"warned"}
    wait_out(harness)
    assert await shown(harness.b, guest, "b") == {"shown"}


async def test_incremental_export_gains_a_joined_record_and_loses_it(harness: Harness) -> None:
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await allergic(harness.b, guest)
    await permit_a(harness, wallet, purposes=("HRESCH",))
    allow(harness.a, "HRESCH")
    path = "/Patient/$export?_type=AllergyIntolerance"
    before = await manifest(harness.a, path)
    assert not before["output"]
    await join(harness, guest, wallet)
    assert len(await exported(harness.a, f"{path}&_since={before['transactionTime']}")) == 1
    await undo(harness, guest, card)
    assert await exported(harness.a, path) == []


async def test_staff_cannot_add_a_number_that_the_card_would_open(harness: Harness) -> None:
    _, wallet = await harness.liz()
    await join(harness, await admitted(harness), wallet)
    resource = patient("Liz", "b", id="p-b")
    resource["identifier"] += patient("Other")["identifier"]
    assert b"patient.numbers_protected" in (await harness.b.put("/Patient/p-b", resource)).body


async def test_repeated_put_does_not_undo_a_separation(harness: Harness) -> None:
    first, other = await admitted(harness), await admitted(harness, "c", birthDate="1999-09-09")
    misfiled = await written(harness.b, result("misfiled"))
    move = {"patient": first[:32], "other": other[:32], "records": [misfiled]}
    assert (await repaired(harness, "separate", move, harness.b)).status == 200
    assert (await harness.b.put("/Observation/misfiled", result("misfiled"))).status == 422
    assert ledger_id(harness.b.gateway.resources, "Observation", "misfiled")[:32] == other[:32]


@pytest.mark.guarantee("P50")
async def test_join_rejects_a_relative_and_a_revoked_consent(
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
    await harness.revoke(wallet, consent)
    assert (await rejection(await admitted(harness)))[:2] == (422, "patient.join_not_permitted")


async def test_join_to_first_keys_says_when_it_will_work(harness: Harness) -> None:
    liz = bytes.fromhex(
        (await harness.a.post("/Patient", patient("Liz"), **NO_KEYS)).document["id"]
    )
    phone = replace(new_wallet("patient", None, random_bytes), principal=liz[:16])
    clinician, keys = harness.a.staff["clinician"], wallet_card(phone)
    builder = harness.builder(clinician)
    change = builder.new_case(phone.principal)
    builder.add(PatientActivate(change, clinician.principal, keys.signing_key, keys.encryption_key))
    builder.approve_by(phone.principal, phone.signing_key)
    builder.approve_change(change, harness.a.staff["auditor"])
    await harness.finish(builder)
    await harness.grant(phone)
    pair = {"patient": (await admitted(harness))[:32], "into": phone.principal.hex()}

    early = await repair(harness, "join", pair, hospital=harness.b)
    assert (early.status, early.document["code"]) == (422, "patient.join_not_permitted")
    assert f"after {instant(change_of(harness, change.hex()).due_ms)}" in early.document["fix"]

    wait_out(harness)
    await harness.submit(harness.a.staff["service"], IdentityComplete(change))
    await harness.settled()
    assert (await repair(harness, "join", pair, hospital=harness.b)).status == 200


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
    wait_out(harness)
    for site, owner in zip((harness.a, harness.b), owners, strict=True):
        for part, _ in ERASURE.page(state, owner, 9):
            while (entry := erasure(state, part)) and entry.status != "erased":
                await harness.submit(site.staff["administrator"], ErasureApprove(part))
    await harness.settled()
    assert not any(map(attachments.has, digests))
    for site in (harness.a, harness.b):
        assert not site.gateway.record_index.known(records)
        assert not any(site.gateway.persons.patients_of(each) for each in owners)
    assert not (await harness.b.get("/Observation", who="service")).resources


async def test_a_permission_for_the_general_category_covers_a_later_join(harness: Harness) -> None:
    card, wallet = await harness.liz()
    entry = queries.principal(harness.a.gateway.chain.state, card)
    assert entry is not None
    await permit_a(harness, wallet, categories=(entry.general,))
    guest = await admitted(harness)
    await written(harness.b, result("general"))
    await written(harness.b, result("secret", meta={"security": [RESTRICTED]}))
    await join(harness, guest, wallet)
    assert await results(harness.a, card) == ["general"]
