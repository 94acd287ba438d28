"""Merging two pseudonyms of one person, and separating two people who share one."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from chain.exact_json import canonical
from client.crypto.category import CategoryName
from gateway.core.contents import ciphertexts
from gateway.epcis.service.supply import DEFAULTS
from gateway.patients import repairs
from ledger import queries
from ledger.access.decision import is_restricted
from ledger.access.task_queries import identity_changes_open
from ledger.identity.persons import are_separated
from ledger.ids import new_case_id
from ledger.schema.person import PatientSeparate
from ledger.schema.record import RECORD
from ledger.state import decoded
from storage.errors import AttachmentErased
from tests.gateway.http.harness import Harness, hospital, observation, settled, transaction
from tests.gateway.http.helpers import erase
from tests.gateway.http.patients import (
    ROUTES,
    agree,
    approve,
    change_of,
    duplicates,
    person,
    pseudonym,
    repair,
    repaired,
    rewrite,
)


async def shared(harness: Harness) -> tuple[str, str, dict[str, Any]]:
    """Files two people under one pseudonym, as other software might. Returns the id of each Patient
    and each one's observation."""
    father = (await harness.a.post("/Patient", person("Father", "7"))).document["id"]
    writer = harness.a.gateway.writer
    son = person("Son", "8", "2001-01-01")
    written = await writer.put(bytes.fromhex(father[:32]), canonical(son))
    other = written.outcome.hex()
    await harness.settled()
    made = {}
    for name, about in (("father", father), ("son", other)):
        reply = await harness.a.post("/Observation", observation(f"Patient/{about}"))
        assert reply.status == 201, reply.body
        made[name] = reply.document["id"]
    return father, other, made


@pytest.mark.guarantee("P30")
async def test_later_match_is_listed_as_a_duplicate_and_merged(harness: Harness) -> None:
    first = (await harness.a.post("/Patient", person("Ames", "7"))).document
    second = (await harness.a.post("/Patient", person("Ames", None))).document
    ids = [each["id"][:32] for each in (first, second)]
    assert ids[0] != ids[1]
    assert await duplicates(harness) == []
    (alike,) = await duplicates(harness, number=False)
    assert {alike["patient"], alike["other"]} == set(ids)
    url = f"{harness.a.runner.url}{ROUTES}/duplicates"
    assert (await harness.a.get(url)).document["code"] == "search.no_person"
    for patient, expected in ((ids[0], [alike]), (ids[1], [alike]), ("0" * 32, [])):
        reply = await harness.a.get(f"{url}?patient={patient}")
        assert reply.document["duplicates"] == expected
    numbered = person("Ames", "7") | {"id": second["id"]}
    assert (await harness.a.put(f"/Patient/{second['id']}", numbered, who="service")).status == 200
    (found,) = await duplicates(harness)
    assert ({found["patient"], found["other"]}, found["differs"]) == (set(ids), [])
    merged = await repaired(harness, "merge", {"patient": ids[0], "into": ids[1]})
    assert merged.status == 200, merged.body
    assert await duplicates(harness) == await duplicates(harness, number=False) == []
    assert pseudonym(await harness.a.post("/Patient", person("Ames", "7"))) == ids[1]


@pytest.mark.parametrize("limit", [1, 2, 3])
async def test_separation_lists_the_records_that_it_does_not_examine(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    father, son, observations = await shared(harness)
    monkeypatch.setattr(repairs, "RECORDS_MAX", limit)
    body = {"patient": father[:32], "other": None, "records": [son]}
    reply = await repaired(harness, "separate", body)
    assert reply.status == 200, reply.body
    assert son in reply.document["moved"]
    assert observations["son"] in reply.document["moved"] + reply.document["unclear"]
    in_order = [son, father, *sorted(observations.values())]
    assert sorted(reply.document["unclear"]) == sorted(in_order[limit:])


async def test_separates_two_people_who_share_a_pseudonym(harness: Harness) -> None:
    father, son, observations = await shared(harness)
    body = {"patient": father[:32], "other": None, "records": [son]}
    done = (await repaired(harness, "separate", body)).document
    assert set(done["moved"]) == {son, observations["son"]}
    assert done["unclear"] == []
    other = done["other"]
    left = (await harness.a.get(f"/Observation?patient={father}")).resources
    assert [each["id"] for each in left] == [observations["father"]]
    (moved,) = (await harness.a.get(f"/Observation?patient={other}")).resources
    (their,) = (await harness.a.get("/Patient?family=Son")).resources
    assert moved["subject"]["reference"] == f"Patient/{their['id']}"
    assert their["id"][:32] == moved["id"][:32] == other
    gone = await harness.a.get(f"/Observation/{observations['son']}")
    assert gone.status == 410
    assert pseudonym(await harness.a.post("/Patient", person("Son", "8", "2001-01-01"))) == other
    assert pseudonym(await harness.a.post("/Patient", person("Father", "7"))) == father[:32]


async def test_restricted_record_stays_restricted_when_it_moves(harness: Harness) -> None:
    father, son, observations = await shared(harness)
    label = {"meta": {"security": [{"code": "R"}]}}
    labeled = await harness.a.ask("PATCH", f"/Observation/{observations['son']}", resource=label)
    assert labeled.status == 200
    body = {"patient": father[:32], "other": None, "records": [son]}
    other = (await repaired(harness, "separate", body)).document["other"]
    (moved,) = (await harness.a.get(f"/Observation?patient={other}")).resources
    assert is_restricted(decoded(harness.solo.store.state), bytes.fromhex(moved["id"]))


async def merged(harness: Harness) -> tuple[str, str]:
    """Creates two Patients for one person and merges the first into the second."""
    first = (await harness.a.post("/Patient", person("Ames", "7"))).document["id"]
    second = (await harness.a.post("/Patient", person("Ames", None))).document["id"]
    numbered = person("Ames", "7") | {"id": second}
    assert (await harness.a.put(f"/Patient/{second}", numbered, who="service")).status == 200
    pair = {"patient": first[:32], "into": second[:32]}
    assert (await repaired(harness, "merge", pair)).status == 200
    return first, second


async def test_fhir_shows_a_merge_and_finds_both_records(harness: Harness) -> None:
    first, second = await merged(harness)
    observations = [
        (await harness.a.post("/Observation", observation(f"Patient/{each}"))).document["id"]
        for each in (first, second)
    ]
    for each in (first, second):
        _, subject, _, *results = (await harness.a.get(f"/Patient/{each}/$summary")).resources
        assert (subject["id"], {it["id"] for it in results}) == (second, set(observations))
    replaced = (await harness.a.get(f"/Patient/{first}")).document
    assert replaced["link"] == [
        {"other": {"reference": f"Patient/{second[:32]}"}, "type": "replaced-by"}
    ]
    for each in (first, second[:32]):
        found = (await harness.a.get(f"/Observation?patient={each}")).resources
        assert {one["id"] for one in found} == set(observations)
        everything = (await harness.a.get(f"/Patient/{each}/$everything")).resources
        assert {one["id"] for one in everything} == {first, second, *observations}
    # Sending back what was read must not seal the link.
    kept = await harness.a.put(f"/Patient/{first}", replaced)
    assert kept.status == 200, kept.body
    # A condition matches the surviving Patient.
    number = observation("Patient?identifier=urn:hospital-a|-7")
    reply = await harness.a.post("", transaction(number))
    assert reply.status == 200, reply.body
    assert reply.document["entry"][0]["response"]["location"].split("/")[1][:32] == second[:32]


async def test_after_a_merge_a_permission_covers_both_pseudonyms(
    harness: Harness,
) -> None:
    first, second = await merged(harness)
    made = [
        (await harness.a.post("/Observation", observation(f"Patient/{each}"))).document["id"]
        for each in (first, second)
    ]
    await harness.grant(harness.wallet(bytes.fromhex(first[:32])), effect="permit")
    for each in (first, second):
        seen = await harness.b.get(f"/Patient/{each[:32]}/$everything")
        assert {one["id"] for one in seen.resources} == {first, second, *made}
    assert (await harness.b.get(f"/Observation/{made[1]}")).status == 200


@pytest.mark.guarantee("P51")
async def test_after_a_separation_readers_lose_access_to_the_other_person(harness: Harness) -> None:
    """Hospital B may read the shared records, has their key, and has written one itself."""
    father, son, made = await shared(harness)
    one = harness.wallet(bytes.fromhex(father[:32]))
    await harness.grant(one, effect="permit")
    own = (await harness.b.post("/Observation", observation(f"Patient/{father[:32]}"))).document[
        "id"
    ]
    seen = (await harness.b.get(f"/Patient/{father[:32]}/$everything")).resources
    assert {each["id"] for each in seen} == {father, son, own, *made.values()}
    before = {name: epoch(harness, name.owner, name) for name in names(harness, father)}

    body = {"patient": father[:32], "other": None, "records": [son]}
    other = (await repaired(harness, "separate", body)).document["other"]
    await harness.settled()
    after = {name: epoch(harness, name.owner, name) for name in before}
    assert len(before) == 2, "each hospital has its own key"
    assert all(after[name] > before[name] for name in before)
    later = {}
    for name, patient_ in (("father", father[:32]), ("son", other)):
        reply = await harness.a.post("/Observation", observation(f"Patient/{patient_}"))
        later[name] = reply.document["id"]
    seen = (await harness.b.get(f"/Patient/{father[:32]}/$everything")).resources
    assert {each["id"] for each in seen} == {father, own, made["father"], later["father"]}
    assert (await harness.b.get(f"/Observation/{later['son']}")).status == 403
    assert (await harness.b.get(f"/Patient/{other}/$everything")).status == 403


async def test_separated_person_sees_earlier_accesses_to_their_records(harness: Harness) -> None:
    father, son, made = await shared(harness)
    consent = await harness.grant(harness.wallet(bytes.fromhex(father[:32])), effect="permit")
    assert (await harness.b.get(f"/Observation/{made['son']}")).status == 200
    assert (await harness.b.get(f"/Observation/{made['father']}")).status == 200
    assert (await harness.b.get(f"/Patient/{father[:32]}/$everything")).status == 200
    logged = harness.accesses(bytes.fromhex(father[:32]))
    body = {"patient": father[:32], "other": None, "records": [son]}
    other = bytes.fromhex((await repaired(harness, "separate", body)).document["other"])
    # The repeated reads reach the chain only after the records have moved.
    await harness.commit_reads()
    theirs = [each for each in harness.accesses(other) if each.organization == "hospital-b"]
    (moved,) = (await harness.a.get(f"/Observation?patient={other.hex()}")).resources
    await harness.commit_reads()
    assert [len(each.records) for each in theirs] == [1, 2], (
        "one single read, then one read of everything"
    )
    assert theirs[0].records == (bytes.fromhex(moved["id"]),)
    assert {each.cited for each in theirs} == {consent}
    audit = (await harness.a.get(f"/AuditEvent?patient={other.hex()}")).resources
    assert len(audit) == len(harness.accesses(other))
    assert {each["entity"][0]["what"]["reference"] for each in audit} == {f"Patient/{other.hex()}"}
    kept = harness.accesses(bytes.fromhex(father[:32]))
    assert kept[: len(logged)] == logged, "the log is never rewritten"


async def test_another_hospital_moves_the_records_it_wrote(harness: Harness) -> None:
    father, _, _ = await shared(harness)
    theirs = (await harness.b.post("/Observation", observation(f"Patient/{father[:32]}"))).document
    body = {"patient": father[:32], "other": None, "records": []}
    refused = await repair(harness, "separate", body, hospital=harness.b)
    assert (refused.status, refused.document["code"]) == (422, "identity.not_hospital")
    other = (await repaired(harness, "separate", body)).document["other"]
    body = {"patient": father[:32], "other": other, "records": [theirs["id"]]}
    done = await repaired(harness, "separate", body, hospital=harness.b)
    assert done.document["moved"] == [theirs["id"]]
    (moved,) = (await harness.b.get(f"/Observation?patient={other}")).resources
    assert moved["subject"]["reference"] == f"Patient/{other}"


async def test_rejects_merging_people_who_differ(harness: Harness) -> None:
    ids = [
        pseudonym(await harness.a.post("/Patient", each))
        for each in (person("Father", "7"), person("Son", "8", "2001-01-01"))
    ]
    refused = await repaired(harness, "merge", {"patient": ids[0], "into": ids[1]})
    assert (refused.status, refused.document["code"]) == (409, "patient.another_person")
    unknown = await repaired(harness, "merge", {"patient": ids[0], "into": "0" * 32})
    assert unknown.status == 422
    assert (await repaired(harness, "merge", {"patient": ids[0]})).status == 400
    denied = await repair(harness, "merge", {"patient": ids[0], "into": ids[1]}, who="auditor")
    assert denied.status == 403


def names(harness: Harness, patient_: str) -> list[CategoryName]:
    """Returns the names of a patient's category keys."""
    owner = bytes.fromhex(patient_[:32])
    found = queries.categories_of(harness.solo.store.state, owner, 10)
    return [CategoryName(owner, category, author, 0) for category, author, _ in found]


def epoch(harness: Harness, owner: bytes, name: CategoryName) -> int:
    found = queries.category(harness.solo.store.state, owner, name.category, name.author)
    assert found is not None
    return found.epoch


@pytest.mark.threads
async def test_repeated_separation_request_runs_once(harness: Harness) -> None:
    """Simulates a client that retries because it lost the response."""
    father, son, _ = await shared(harness)
    body = {"patient": father[:32], "other": None, "records": [son]}
    both = await asyncio.gather(*(repair(harness, "separate", body) for _ in range(2)))
    again = await repair(harness, "separate", body)
    assert both[0].document == both[1].document == again.document
    await repaired(harness, "separate", body)
    assert len((await harness.a.get("/Patient?family=Son")).resources) == 1


@pytest.mark.long
async def test_earlier_proposals_do_not_hide_a_repeated_separation(harness: Harness) -> None:
    father, son, _ = await shared(harness)
    stranger = bytes.fromhex(pseudonym(await harness.a.post("/Patient", person("Other", "9"))))
    patient, clinician = bytes.fromhex(father[:32]), harness.a.staff["clinician"]
    for first in range(0, 4_096, 32):
        ids = (
            new_case_id(patient, each.to_bytes(16), clinician.principal)
            for each in range(first, first + 32)
        )
        proposals = (PatientSeparate(each, clinician.principal, stranger, ()) for each in ids)
        await harness.submit(clinician, *proposals)
    harness.clock.now_s += 1
    body = {"patient": father[:32], "other": None, "records": [son]}
    replies = [await repair(harness, "separate", body) for _ in range(2)]
    assert replies[0].status < 300, replies[0].body
    assert replies[0].document == replies[1].document


async def test_separation_after_another_merge_runs_again(harness: Harness) -> None:
    one, other = [
        pseudonym(await harness.a.post("/Patient", person("Ames", each))) for each in ("7", "8")
    ]
    for _ in range(2):
        assert (await repaired(harness, "merge", {"patient": other, "into": one})).status == 200
        body = {"patient": one, "other": other, "records": []}
        assert (await repaired(harness, "separate", body)).status == 200
        state = decoded(harness.solo.store.state)
        assert are_separated(state, bytes.fromhex(one), bytes.fromhex(other))


@pytest.mark.guarantee("P49", "P56")
async def test_records_move_only_once_the_separation_is_complete_as_logged_reads(
    harness: Harness,
) -> None:
    father, son, made = await shared(harness)
    await harness.a.put(
        f"/Observation/{made['son']}",
        observation(f"Patient/{son}", id=made["son"], status="amended"),
    )
    await harness.a.delete(f"/Observation/{made['son']}")
    old, clinician = bytes.fromhex(father[:32]), harness.a.staff["clinician"].principal
    before = len(harness.accesses(old))
    body = {"patient": father[:32], "other": None, "records": [son]}
    proposed = (await repair(harness, "separate", body)).document
    await approve(harness, proposed["change"])
    await harness.settled()
    other = bytes.fromhex(proposed["other"])
    assert change_of(harness, proposed["change"]).status == "waiting"
    assert not RECORD.page(harness.solo.store.state, other, 9)

    await agree(harness, proposed["change"])
    await harness.settled()
    moved = RECORD.page(harness.solo.store.state, other, 9)
    assert sorted((each.version, each.retracted) for _, each in moved) == [(1, False), (3, True)]
    choosing, moving = harness.accesses(old)[before:]
    assert (choosing.actor, len(choosing.records)) == (clinician, 4)
    assert (moving.actor, {each.hex() for each in moving.records}) == (
        clinician,
        {son, made["son"]},
    )


async def test_interrupted_move_resumes_after_a_restart(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    father, son, made = await shared(harness)
    monkeypatch.setattr(repairs, "_CHUNK_VERSIONS", 1)
    body = {"patient": father[:32], "other": None, "records": [son]}
    proposed = (await repair(harness, "separate", body)).document
    writer, stuck = harness.a.gateway.writer, asyncio.Event()
    write = writer.write

    async def once(*arguments: Any, **more: Any) -> None:
        await write(*arguments, **more)
        stuck.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(writer, "write", once)
    await approve(harness, proposed["change"])
    await agree(harness, proposed["change"])
    await stuck.wait()
    await harness.a.stop()
    assert len(RECORD.page(harness.solo.store.state, bytes.fromhex(proposed["other"]), 9)) == 1
    restart = (harness.hospitals, tmp_path, harness.solo, "hospital-a", harness.a.session, DEFAULTS)
    async with hospital(*restart) as restarted:
        await settled(restarted)
        (moved,) = (await restarted.get(f"/Observation?patient={proposed['other']}")).resources
        assert (await restarted.get(f"/{moved['subject']['reference']}")).status == 200
        assert (await restarted.get(f"/Observation/{made['son']}")).status == 410


async def test_large_separation_becomes_several_changes_and_keeps_its_references(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    father, son, _ = await shared(harness)
    monkeypatch.setattr(repairs, "MOVED_RECORDS_MAX", 1)
    body = {"patient": father[:32], "other": None, "records": [son]}
    other = (await repaired(harness, "separate", body)).document["other"]
    ((_, second, _),) = identity_changes_open(harness.solo.store.state, "hospital-a", 9)
    await approve(harness, second.hex())
    await agree(harness, second.hex())
    await harness.settled()
    (moved,) = (await harness.a.get(f"/Observation?patient={other}")).resources
    assert (await harness.a.get(f"/{moved['subject']['reference']}")).status == 200


@pytest.mark.parametrize(
    ("count", "is_deleted"), [(256, True), pytest.param(1_560, False, marks=pytest.mark.long)]
)
async def test_long_history_moves_in_steps(harness: Harness, count: int, is_deleted: bool) -> None:
    father, _, made = await shared(harness)
    long, short = sorted(made.values())
    await rewrite(harness.a, long, observation(f"Patient/{father}"), count)
    if is_deleted:
        await harness.a.gateway.writer.retract(bytes.fromhex(long), count + 1)
    body = {"patient": father[:32], "other": None, "records": [long, short]}
    other = (await repaired(harness, "separate", body)).document["other"]
    assert not harness.a.gateway.failures.document()["count"]
    assert len((await harness.a.get(f"/Observation?patient={other}")).resources) == 2 - is_deleted
    state = harness.solo.store.state
    copies = [(it.version, it.retracted) for _, it in RECORD.scan(state, bytes.fromhex(other))]
    assert sorted(copies) == [(1, False), (count + is_deleted, is_deleted)]
    originals = ciphertexts(queries.record_versions(state, bytes.fromhex(long), count))
    assert not any(map(harness.solo.attachments.has, originals))


@pytest.mark.parametrize("extent", ["record", "category", "patient"])
async def test_unfinished_copy_is_hidden_and_erased_with_its_original(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, extent: str
) -> None:
    a, (father, _, made) = harness.a, await shared(harness)
    await rewrite(a, made["son"], observation(f"Patient/{father}"), 5)
    monkeypatch.setattr(repairs, "_CHUNK_VERSIONS", 2)
    body = {"patient": father[:32], "other": None, "records": [made["son"]]}
    proposed = (await repair(harness, "separate", body)).document
    write, paused, resumed = a.gateway.writer.write, asyncio.Event(), asyncio.Event()

    async def pausing(*arguments: Any, **more: Any) -> None:
        await write(*arguments, **more)
        paused.set()
        await resumed.wait()

    monkeypatch.setattr(a.gateway.writer, "write", pausing)
    await approve(harness, proposed["change"])
    await agree(harness, proposed["change"])
    await paused.wait()
    state, old = harness.solo.store.state, bytes.fromhex(made["son"])
    ((copy, _),) = RECORD.scan(state, bytes.fromhex(proposed["other"]))
    copied = list(ciphertexts(queries.record_versions(state, copy, 5)))
    assert [*map(harness.solo.attachments.has, copied)] == [True, True]
    one = f"{a.runner.url}/v1/records/{copy.hex()}"
    urls = one, f"{one}/versions", f"{a.runner.url}/v1/patients/{proposed['other']}/records"
    seen = [await a.get(each, who="service") for each in urls]
    category = queries.record(state, old).content.category if extent == "category" else None
    await erase(harness, old[:16], old if extent == "record" else None, category)
    resumed.set()
    await harness.settled()
    assert not any(map(harness.solo.attachments.has, copied))
    assert (seen[0].status, seen[1].status, seen[2].document["items"]) == (404, 404, [])
    assert not a.gateway.failures.document()["count"]


async def test_wrongly_merged_twins_get_their_own_records_back(harness: Harness) -> None:
    ids = [pseudonym(await harness.a.post("/Patient", person("Ames", each))) for each in "78"]
    assert (await repaired(harness, "merge", {"patient": ids[1], "into": ids[0]})).status == 200
    mistaken = (await harness.a.post("/Patient", person("Ames", "8"))).document["id"]
    assert mistaken[:32] == ids[0]
    made = await harness.a.post("/Observation", observation(f"Patient/{mistaken}"))
    body = {"patient": ids[0], "other": ids[1], "records": [mistaken]}
    assert (await repaired(harness, "separate", body)).status == 200
    assert (await harness.a.get(f"/Observation?patient={ids[0]}")).resources == []
    assert len((await harness.a.get(f"/Observation?patient={ids[1]}")).resources) == 1
    assert (await harness.a.get(f"/Observation/{made.document['id']}")).status == 410
    for number, expected in zip("78", ids, strict=True):
        assert pseudonym(await harness.a.post("/Patient", person("Ames", number))) == expected


async def test_moved_records_are_erased_at_their_old_location(harness: Harness) -> None:
    father, son, made = await shared(harness)
    state = harness.solo.store.state
    entries = [queries.record(state, bytes.fromhex(each)) for each in (son, made["son"])]
    body = {"patient": father[:32], "other": None, "records": [son]}
    assert (await repaired(harness, "separate", body)).status == 200
    await harness.settled()
    for entry in entries:
        assert entry is not None
        assert entry.content is not None
        with pytest.raises(AttachmentErased):
            harness.solo.attachments.read(entry.content.ciphertext)
