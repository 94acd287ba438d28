"""An emergency shows the patient's name, birth date and sex, for the clinician to check."""

from typing import Any

import pytest

from client.wallets.wallet import recipient
from ledger import queries
from ledger.ids import emergency_summary, owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import EmergencyOpen
from ledger.schema.discovery import DiscoverySet
from ledger.schema.record import RECORD
from ledger.state import decoded
from tests.gateway.http.exports import exported
from tests.gateway.http.harness import Harness, patient
from tests.gateway.http.helpers import erase
from tests.gateway.http.patients import duplicates, repaired

EMERGENCY = {"Purpose-Of-Use": "ETREAT"}
CORRECTION = {"Medlock-Correction": "true"}
RESTRICTED = {"meta": {"security": [{"code": "R"}]}}
NAME = {"family": "Liz", "given": ["Anna"]}
DETAILS = {"name": [NAME], "gender": "female", "birthDate": "1970-05-17"}


async def turn(harness: Harness, *, on: bool) -> None:
    setting = DiscoverySet(harness.a.gateway.chain.owner, on)
    await harness.submit(harness.a.staff["administrator"], setting)


async def register(harness: Harness, **more: Any) -> tuple[bytes, Any]:
    await turn(harness, on=True)
    reply = await harness.a.post("/Patient", patient("Liz", **more))
    assert reply.status == 201, reply.body
    return bytes.fromhex(reply.document["id"])[:16], reply.document


async def update(harness: Harness, stored: Any, **changes: Any) -> None:
    reply = await harness.a.put(f"/Patient/{stored['id']}", stored | changes, headers=CORRECTION)
    assert reply.status == 200, reply.body


async def open_emergency(harness: Harness, pseudonym: bytes) -> None:
    doctor = harness.b.staff["clinician"]
    builder = harness.builder(doctor)
    note = builder.note("unconscious", pseudonym, (recipient(doctor),))
    builder.add(EmergencyOpen(builder.new_case(pseudonym), (), note))
    await harness.finish(builder)


async def shown(harness: Harness, path: str) -> list[Any]:
    """Returns the Patients that B's clinician gets in an emergency, without server elements."""
    await harness.settled()
    reply = await harness.b.get(path, headers=EMERGENCY)
    assert reply.status == 200, reply.body
    found = reply.resources if reply.document["resourceType"] == "Bundle" else [reply.document]
    return [
        {name: one[name] for name in one.keys() - {"resourceType", "id", "meta"}}
        for one in found
        if one["resourceType"] == "Patient"
    ]


def in_summary(harness: Harness, pseudonym: bytes) -> list[bytes]:
    """Returns the records of which any unerased version is in the emergency summary."""
    with harness.a.gateway.chain.snapshot() as state:
        return [
            record
            for record, last in RECORD.scan(state, pseudonym)
            if not is_record_erased(state, record)
            and any(
                entry.content and entry.content.category == emergency_summary(pseudonym)
                for entry in queries.record_versions(state, record, last.version)
            )
        ]


@pytest.mark.guarantee("P39")
@pytest.mark.parametrize(
    "path", ["/Patient?_id={}", "/Patient/{}", "/Patient/{}/$everything", "/Patient/{}/$summary"]
)
async def test_emergency_shows_the_details_and_nothing_else(harness: Harness, path: str) -> None:
    names = [NAME | {"extension": [{"url": "urn:x", "valueString": "x"}]}]
    names.append({"use": "old", "family": "Former"})
    liz, _ = await register(harness, name=names, address=[{"city": "Ulm"}])
    await open_emergency(harness, liz)
    assert await shown(harness, path.format(liz.hex())) == [DETAILS]
    assert {entry.basis for entry in harness.accesses(liz)} == {"emergency"}


async def test_details_follow_changes_even_after_the_member_turns_off(harness: Harness) -> None:
    liz, stored = await register(harness)
    await open_emergency(harness, liz)
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == [DETAILS]
    await turn(harness, on=False)
    await update(harness, stored, birthDate="1971-05-17")
    corrected = [DETAILS | {"birthDate": "1971-05-17"}]
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == corrected
    assert await shown(harness, "/Patient?family=Liz") == corrected


async def test_outdated_details_are_not_shown(harness: Harness) -> None:
    liz, stored = await register(harness)
    await open_emergency(harness, liz)
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == [DETAILS]
    content = b'{"resourceType":"Patient","name":[{"family":"Other"}]}'
    await harness.a.gateway.writer.amend(bytes.fromhex(stored["id"]), 2, content)
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == []


async def test_earlier_patient_gets_them_with_the_next_write(harness: Harness) -> None:
    stored = (await harness.a.post("/Patient", patient("Liz"))).document
    liz = bytes.fromhex(stored["id"])[:16]
    await turn(harness, on=True)
    assert in_summary(harness, liz) == []
    await update(harness, stored, active=True)
    await open_emergency(harness, liz)
    assert await shown(harness, f"/Patient/{liz.hex()}/$everything") == [DETAILS]


async def test_details_are_never_a_second_patient(harness: Harness) -> None:
    liz, stored = await register(harness)
    await update(harness, stored, active=True)
    await open_emergency(harness, liz)
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == [DETAILS]
    await harness.grant(harness.wallet(liz))
    await harness.settled()
    (copy,) = in_summary(harness, liz)
    paths = [f"/Patient/{liz.hex()}/$everything", "/Patient?family=Liz"]
    for site in (harness.b, harness.a):
        for path in paths:
            for headers in ({}, EMERGENCY):
                reply = await site.get(path, who="service", headers=headers)
                assert {one["id"] for one in reply.resources} == {stored["id"]}, (path, headers)
        assert copy.hex().encode() not in (await site.get("/Patient/_history", who="service")).body
        assert (await site.get("/Patient?_summary=count", who="service")).document["total"] == 1
    assert len(await exported(harness.a, headers={"Purpose-Of-Use": "TREAT"})) == 1
    assert await duplicates(harness, number=False) == []
    assert (await harness.a.delete(f"/Patient/{copy.hex()}")).status == 404


async def test_restricted_patient_has_none(harness: Harness) -> None:
    liz, _ = await register(harness, **RESTRICTED)
    assert in_summary(harness, liz) == []


async def test_details_become_restricted_with_the_patient(harness: Harness) -> None:
    liz, stored = await register(harness)
    await open_emergency(harness, liz)
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == [DETAILS]
    await update(harness, stored, **RESTRICTED)
    await update(harness, stored, **RESTRICTED, active=True)
    assert in_summary(harness, liz) == []
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == []


async def test_details_are_deleted_with_the_patient(harness: Harness) -> None:
    liz, stored = await register(harness)
    await open_emergency(harness, liz)
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == [DETAILS]
    assert (await harness.a.delete(f"/Patient/{stored['id']}", who="service")).status == 204
    (copy,) = in_summary(harness, liz)
    assert (await harness.b.get(f"/Patient/{copy.hex()}", headers=EMERGENCY)).status == 410
    assert await shown(harness, f"/Patient?_id={liz.hex()}") == []
    for site in (harness.a, harness.b):
        history = await site.get("/Patient/_history", who="service", headers=EMERGENCY)
        assert copy.hex().encode() not in history.body


async def test_details_move_and_are_erased_with_the_patient(harness: Harness) -> None:
    liz, stored = await register(harness)
    await update(harness, stored, active=True)
    reply = await repaired(
        harness, "separate", {"patient": liz.hex(), "other": None, "records": [stored["id"]]}
    )
    assert reply.status == 200, reply.body
    (moved,) = (await harness.a.get("/Patient?family=Liz")).resources
    other = owner_of(bytes.fromhex(moved["id"]))
    assert (other != liz, in_summary(harness, liz)) == (True, [])
    await open_emergency(harness, other)
    assert await shown(harness, f"/Patient?_id={other.hex()}") == [DETAILS]

    (copy,) = in_summary(harness, other)
    await harness.settled()
    await erase(harness, other, bytes.fromhex(moved["id"]))
    assert is_record_erased(decoded(harness.solo.store.state), copy)


async def test_erased_details_do_not_block_the_patients_updates(harness: Harness) -> None:
    liz, stored = await register(harness)
    await erase(harness, liz, category=emergency_summary(liz))
    await update(harness, stored, active=True)
    assert in_summary(harness, liz) == []
