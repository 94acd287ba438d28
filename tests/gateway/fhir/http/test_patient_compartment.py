"""A patient's lists have all of their records and no others, and only for permitted callers."""

import json
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from client.wallets.wallet import Wallet, recipient
from gateway.fhir.names import CATEGORY
from gateway.fhir.search.query import Query
from gateway.records.permissions import Requester
from gateway.settings import GatewaySettings
from ledger.access import patient_queries
from ledger.ids import emergency_summary
from ledger.schema.person import PatientMerge
from tests.gateway.fhir.http.subjects import (
    PUBLIC,
    SENSITIVE,
    TAGGED,
    about,
    entry,
    owner,
    to,
    write,
)
from tests.gateway.harness import Hospitals
from tests.gateway.http import harness as harness_module
from tests.gateway.http.harness import Harness, Hospital, observation, patient


async def listed(hospital: Hospital, url: str) -> set[str]:
    reply = await hospital.get(url)
    assert reply.status == 200, reply.body
    return {each["id"] for each in reply.resources}


def category(harness: Harness, reference: str) -> bytes:
    target = patient_queries.target(harness.solo.store.state, bytes.fromhex(reference[-64:]))
    assert target is not None
    return target.category


async def self_report(harness: Harness, wallet: Wallet, resource: Any) -> str:
    """Writes `resource` as the patient, lets hospital B read it, and returns its id."""
    builder = harness.builder(wallet)
    readers = recipient(wallet), harness.b.gateway.chain.recipient
    key = builder.open_category(wallet.principal, readers)
    record = builder.put(json.dumps(resource).encode(), key)
    await harness.finish(builder)
    await harness.grant(wallet)
    return record.hex()


async def test_self_reports_are_listed_and_do_not_replace_the_patient(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    liz = f"Patient/{pseudonym.hex()}"
    weight = await self_report(harness, wallet, about("Observation", None))
    await self_report(harness, wallet, patient("Other"))
    for url in (f"/{liz}/$everything", f"/Observation?patient={liz}"):
        assert weight in await listed(harness.b, url), url
    assert (await harness.b.get(f"/{liz}")).document["name"][0]["family"] == "Liz"


async def test_forged_subject_adds_nothing_to_another_patients_lists(harness: Harness) -> None:
    _, wallet = await harness.liz()
    (bob,) = await write(harness, patient("Bob"))
    await harness.grant(harness.wallet(bytes.fromhex(owner(bob))))
    for subject in (bob, f"Patient/{owner(bob)}"):
        forged = await self_report(harness, wallet, observation(subject))
        assert (await harness.b.get(f"/Observation/{forged}")).status == 200
    for query in (f"patient={bob}", f"subject={owner(bob)}", "patient.family=Bob"):
        assert await listed(harness.b, f"/Observation?{query}") == set(), query


async def test_another_hospital_finds_the_records_of_a_merged_patient(harness: Harness) -> None:
    old, wallet = await harness.liz()
    (new,) = await write(harness, patient("Liz", "2"))
    await harness.grant(wallet)
    chain, staff = harness.a.gateway.chain, harness.a.staff
    builder = chain.builder()
    change, into = builder.new_case(old), bytes.fromhex(owner(new))
    builder.add(PatientMerge(change, staff["clinician"].principal, into))
    builder.approve_change(change, staff["auditor"])
    for each in (wallet, harness.wallet(into)):
        builder.approve_by(each.principal, each.signing_key)
    await chain.commit(builder)
    assert len(await listed(harness.b, f"/Observation?patient={new}")) == 1


async def test_resource_stays_searchable_during_an_update(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz = (await harness.a.post("/Patient", patient("Liz"))).document
    record_index, totals = harness.a.gateway.record_index, []
    add = record_index.add

    def search_first(*arguments: Any) -> None:
        with record_index.view(Requester(harness.a.staff["service"].principal, "TREAT")) as view:
            totals.append(view.find(Query("Patient", ())).total)
        add(*arguments)

    monkeypatch.setattr(record_index, "add", search_first)
    assert (await harness.a.put(f"/Patient/{liz['id']}", liz | {"active": True})).status == 200
    assert set(totals) == {1}


async def test_create_only_token_cannot_read_an_existing_patient(harness: Harness) -> None:
    await write(harness, patient("Liz", address=[{"city": "Refuge"}]))
    again = await harness.a.post("/Patient", patient("Liz"), scope="system/Patient.c")
    assert (again.status, again.body) == (200, b"")


async def test_shared_device_or_ward_does_not_identify_a_patient(harness: Harness) -> None:
    pump = about("Device", None, identifier=[{"value": "pump"}], meta=PUBLIC)
    device, ward = await write(harness, pump, {"resourceType": "Organization", "name": "Ward"})
    liz, _, scales = await write(
        harness,
        patient("Liz", managingOrganization=to(ward)),
        observation(device=to(device)),
        about("Device", None),
    )
    for url in (
        "/Observation?device.identifier=pump",
        f"/Observation?device={scales}",
        "/Patient?_has:Observation:patient:device.identifier=pump",
        f"/Patient?organization._id={ward[-64:]}",
    ):
        assert (await harness.a.get(url)).reason == "search.no_person", url
    assert len(await listed(harness.a, f"/Observation?device.identifier=pump&patient={liz}")) == 1


async def test_local_day_may_have_25_hours(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    west = partial(GatewaySettings, time_zone=ZoneInfo("America/Los_Angeles"))
    monkeypatch.setattr(harness_module, "GatewaySettings", west)
    async with harness_module.served(hospitals, tmp_path) as harness:
        evening = observation(effectiveDateTime="2019-11-08T18:00:00-08:00")
        await write(harness, patient("Liz", birthDate="2019-11-03"), evening)
        for day, count in (("2019-11-08", 1), ("2019-11-09", 0)):
            url = f"/Observation?patient.birthdate=2019-11-03&date={day}"
            assert len(await listed(harness.a, url)) == count


async def test_medication_takes_the_category_of_its_prescription(harness: Harness) -> None:
    order = about("MedicationRequest", to(entry(0)), medicationReference=to(entry(2)), meta=TAGGED)
    del order["medicationCodeableConcept"]
    *_, drug = await write(harness, patient("Liz"), order, {"resourceType": "Medication"})
    assert category(harness, drug).hex() == SENSITIVE


async def test_client_ids_work_in_every_criterion_and_stay_unresolved_in_links(
    harness: Harness,
) -> None:
    made = await harness.a.put("/Patient/P", patient("Liz", id="P"), who="service")
    liz = made.headers["Location"].split("/")[-3][:32]
    await harness.a.put("/Encounter/E", about("Encounter", to("Patient/P"), id="E"))
    weight = observation("Patient/P", id="E", encounter=to("Encounter/E"), focus=[to("Patient/P")])
    await harness.a.put("/Observation/E", weight)
    for url, count in (
        ("/Observation?patient=P&encounter=E&focus=P", 1),
        ("/Observation?patient._id=P", 1),
        ("/Observation?encounter.subject:Patient=P", 1),
        ("/Patient?_has:Observation:patient:encounter=Encounter/E", 1),
        ("?_type=Encounter,Observation&_id=E", 2),
    ):
        reply = await harness.a.get(url)
        assert reply.document.get("total") == count, (url, reply.body)
        assert liz not in str(reply.link("self"))
    names = ",".join(f"n{each}" for each in range(128))
    assert (await harness.a.get(f"/Observation?focus={names}")).reason == "search.too_complex"


async def test_new_patient_can_start_in_the_emergency_summary(harness: Harness) -> None:
    summary = {"tag": [{"system": CATEGORY, "code": "emergency-summary"}]}
    keyless = {"Prefer": "no-demo-wallet"}
    made = await harness.a.post("/Patient", patient("Liz", meta=summary), headers=keyless)
    liz = f"Patient/{made.document['id']}"
    (weight,) = await write(harness, observation(liz))
    assert len(await listed(harness.a, f"/{liz}/$everything")) == 2
    assert category(harness, liz) == emergency_summary(bytes.fromhex(owner(liz)))
    assert category(harness, weight) != category(harness, liz)
