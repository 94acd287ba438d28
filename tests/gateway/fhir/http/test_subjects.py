"""The owner of a resource, for every type and every way to name a subject in FHIR R4."""

from dataclasses import dataclass
from typing import Any

import pytest

from gateway.fhir.ownership import ADMINISTRATIVE_TYPES
from gateway.fhir.supported import SUPPORTED
from gateway.repository.ledger_resources import LEDGER_TYPES
from ledger.access import patient_queries
from tests.gateway.fhir.http.subjects import (
    HOME,
    PERSONAL,
    PUBLIC,
    SENSITIVE,
    TAGGED,
    about,
    entry,
    owner,
    to,
    write,
)
from tests.gateway.http.harness import Harness, Reply, observation, patient, transaction
from tests.gateway.http.sample_resources import LIZ

TYPES = sorted(SUPPORTED.keys() - ADMINISTRATIVE_TYPES - LEDGER_TYPES - {"Bundle", "Patient"})
ELSEWHERE = "https://elsewhere.example/fhir/Patient/1"


def number(family: str, system: str = "urn:hospital-a") -> dict[str, Any]:
    return {"identifier": {"system": system, "value": f"{family}-1"}}


def failure(reply: Reply) -> tuple[int, str]:
    assert reply.status >= 400, reply.body
    return reply.status, reply.reason


@dataclass
class Known:
    """Two patients, one of Liz's encounters, and three resources that the hospital owns."""

    liz: str
    bob: str
    encounter: str
    device: str
    location: str
    group: str


@pytest.fixture
async def known(harness: Harness) -> Known:
    things = about("Device", None, meta=PUBLIC), {"resourceType": "Location"}, about("Group", None)
    people = patient("Liz"), patient("Bob")
    return Known(*await write(harness, *people, about("Encounter", LIZ), *things))


@pytest.mark.slow
async def test_accepts_every_way_to_name_a_known_patient(harness: Harness, known: Known) -> None:
    ways = (
        to(known.liz),
        to(f"Patient/{owner(known.liz)}"),
        to(f"{known.liz}/_history/1"),
        to(f"{harness.a.base}/{known.liz}"),
        to("Patient?identifier=urn:hospital-a|Liz-1"),
        number("Liz"),
        number("Liz") | to(known.liz),
        number("Liz") | to(ELSEWHERE),
    )
    resources = [about(kind, way) for kind in TYPES for way in ways]
    _, *made = await write(harness, patient("New"), *resources)
    assert [each for each in made if owner(each) != owner(known.liz)] == []
    found = await harness.a.get(f"/Observation?patient={known.liz}")
    assert len(found.resources) == len(ways)


async def test_number_names_a_patient_in_the_same_bundle(harness: Harness) -> None:
    weight = about("Observation", number("Bob"))
    _, bob, made = await write(harness, patient("Liz"), patient("Bob"), weight)
    assert owner(made) == owner(bob)


@pytest.mark.guarantee("P24")
@pytest.mark.slow
async def test_rejects_every_ambiguous_subject(harness: Harness, known: Known) -> None:
    contained = {"contained": [{"resourceType": "Patient", "id": "p"}]}
    ways: list[tuple[Any, Any, tuple[int, str]]] = [
        ({"display": "Liz"}, {}, (400, "bundle.no_patient")),
        (to("#p"), contained, (400, "bundle.no_patient")),
        (number("Liz", "urn:insurer"), {}, (400, "bundle.no_patient")),
        (to(ELSEWHERE), {}, (400, "reference.unknown")),
        (to(f"Patient/{owner(known.device)}"), {}, (400, "reference.unknown")),
        (number("Nobody"), {}, (412, "reference.not_identifying")),
        (number("Bob") | to(known.liz), {}, (409, "patient.another_person")),
    ]
    for kind in TYPES:
        for subject, more, expected in ways:
            if kind == "Binary" and more:
                continue  # a Binary cannot contain resources
            resource = about(kind, subject, **more)
            alone = await harness.a.post(f"/{kind}", resource)
            in_bundle = await harness.a.post("", transaction(patient("New"), resource))
            assert failure(alone) == failure(in_bundle) == expected, (kind, subject)


@pytest.mark.guarantee("P24")
@pytest.mark.slow
async def test_clinical_resources_never_belong_to_the_organization(
    harness: Harness, known: Known
) -> None:
    accepted = set()
    for kind in TYPES:
        for subject in (None, *map(to, (known.device, known.location, known.group))):
            reply = await harness.a.post(f"/{kind}", about(kind, subject, meta=PUBLIC))
            if reply.status == 201:
                accepted.add(kind)
            else:
                assert reply.reason in {"bundle.no_patient", "fhir.missing", "fhir.wrong_target"}
    assert accepted == {"Device", "Group", "Schedule"}
    for kind in ("Observation", "Binary"):
        in_bundle = transaction(patient("New"), about(kind, to(known.location)))
        assert failure(await harness.a.post("", in_bundle)) == (400, "bundle.no_patient")


async def test_hospital_device_cannot_be_reassigned_to_a_patient(
    harness: Harness, known: Known
) -> None:
    assert owner(known.device) == harness.a.gateway.chain.owner.hex()
    await write(harness, about("Device", to(known.liz)))
    await harness.settled()
    pump = known.device.partition("/")[2]
    for hospital in (harness.a, harness.b):
        assert [each["id"] for each in (await hospital.get("/Device")).resources] == [pump]
    for subject in (to(known.liz), number("Liz")):
        reply = await harness.a.put(f"/{known.device}", about("Device", subject, id=pump))
        assert failure(reply) == (422, "record.owner_changed")
    named = about("Group", {"display": "Liz"}, id=known.group.partition("/")[2])
    assert failure(await harness.a.put(f"/{known.group}", named)) == (422, "record.owner_changed")


async def test_resource_without_a_subject_follows_its_references(
    harness: Harness, known: Known
) -> None:
    hers = to(known.encounter)
    _, *made = await write(
        harness,
        patient("New"),
        about("DiagnosticReport", None, result=[to(entry(2))]),
        about("Observation", None, encounter=hers),
        about("Binary", hers),
        about("List", None, entry=[{"item": hers}]),
        about("Task", None, focus=hers),
    )
    assert set(map(owner, made)) == {owner(known.liz)}


async def test_resource_without_a_subject_follows_its_referrers(
    harness: Harness, known: Known
) -> None:
    order = about("MedicationRequest", to(known.liz), medicationReference=to(entry(1)))
    del order["medicationCodeableConcept"]
    letter = about("DocumentReference", to(known.liz), content=[{"attachment": {"url": entry(2)}}])
    measured = observation(known.liz, device=to(entry(3)))
    bare = {"resourceType": "Medication"}, about("Binary", None), about("Device", None)
    _, *made = await write(harness, patient("New"), *bare, order, letter, measured)
    assert set(map(owner, made)) == {owner(known.liz)}


async def test_only_patient_in_a_bundle_owns_resources_without_a_subject(
    harness: Harness, known: Known
) -> None:
    bare = about("Observation", None)
    for family in ("New", "Liz"):
        assert len(set(map(owner, await write(harness, patient(family), bare)))) == 1
    for others in (
        (bare, observation(known.bob)),
        (bare | {"performer": [to(known.bob)]},),
        (bare | {"encounter": to("https://elsewhere.example/fhir/Encounter/1")},),
    ):
        reply = await harness.a.post("", transaction(patient("Newer"), *others))
        assert failure(reply) == (400, "bundle.no_patient")


@pytest.mark.guarantee("P24")
async def test_rejects_a_resource_about_several_patients(harness: Harness, known: Known) -> None:
    both = to(known.liz), to(known.bob)
    inner = observation(known.bob, id="o")
    for resource in (
        about("Group", None, member=[{"entity": each} for each in both]),
        about("List", None, entry=[{"item": each} for each in both]),
        about("List", to(known.bob), entry=[{"item": to(known.encounter)}]),
        about("Appointment", None, participant=[{"actor": e, "status": "accepted"} for e in both]),
        about("DiagnosticReport", to(known.liz), contained=[inner], result=[to("#o")]),
    ):
        reply = await harness.a.post(f"/{resource['resourceType']}", resource)
        assert failure(reply) == (400, "bundle.several_patients")


async def test_binary_takes_the_category_of_its_document(harness: Harness, known: Known) -> None:
    content = [{"attachment": {"url": entry(1)}}]
    letter = about("DocumentReference", to(known.liz), content=content)
    attached = letter | {"meta": TAGGED}, about("Binary", None)
    document, *made = await write(harness, *attached, about("Binary", to(entry(0))))
    raw = {"Content-Type": "text/plain", "X-Security-Context": document}
    replies = (
        await harness.a.ask("POST", "/Binary", data=b"x", headers=raw),
        await harness.a.post("/Binary", about("Binary", to(document))),
        await harness.a.post("/Binary", about("Binary", to(known.liz), meta=TAGGED)),
    )
    for each in (*made, *(reply.document["id"] for reply in replies)):
        target = patient_queries.target(harness.solo.store.state, bytes.fromhex(each[-64:]))
        assert target is not None
        assert (target.patient.hex(), target.category.hex()) == (owner(known.liz), SENSITIVE)
    twice = await harness.a.post("", transaction(*attached, letter))
    assert failure(twice) == (422, "binary.several_categories")
    raw["X-Security-Context"] = known.location
    public = await harness.a.ask("POST", "/Binary", data=b"x", headers=raw)
    assert failure(public) == (422, "binary.no_owner")


async def test_resending_a_patient_updates_it(harness: Harness, known: Known) -> None:
    again = await harness.a.post("/Patient", patient("Liz", active=True))
    assert (again.status, f"Patient/{again.document['id']}") == (200, known.liz)
    creating = await harness.a.post("/Patient", patient("Liz"), scope="system/Patient.cr")
    assert (creating.status, creating.document) == (200, again.document), (
        "this token may not update"
    )
    assert await write(harness, patient("Liz"), patient("Liz")) == [known.liz] * 2
    assert len((await harness.a.get("/Patient?family=Liz")).resources) == 1
    (copy,) = await write(harness, patient("Liz", meta=TAGGED))
    assert copy != known.liz
    assert owner(copy) == owner(known.liz)


async def test_patient_with_few_details_cannot_become_two_people(harness: Harness) -> None:
    await write(harness, patient("Liz", gender="unknown"))
    two = transaction(patient("Liz"), patient("Liz", gender="male"))
    assert failure(await harness.a.post("", two)) == (409, "patient.another_person")


async def test_another_hospital_can_write_without_consent_but_gains_no_access(
    harness: Harness, known: Known
) -> None:
    made = await harness.b.post("/Observation", observation(f"Patient/{owner(known.liz)}"))
    assert made.status == 201
    path = f"/Observation/{made.document['id']}"
    assert [(await each.get(path)).status for each in (harness.a, harness.b)] == [403, 200]
    assert (await harness.b.get(f"/{known.encounter}")).status == 403


@pytest.mark.guarantee("P24")
async def test_no_write_shares_what_may_describe_a_patient(harness: Harness, known: Known) -> None:
    a = harness.a
    for each in PERSONAL:
        kind = each["resourceType"]
        for reply in (
            await a.post(f"/{kind}", each),
            await a.put(f"/{kind}/it", each | {"id": "it"}),
            await a.post("", transaction(each)),
        ):
            assert failure(reply) == (400, "record.not_public"), each
        made, _ = await write(harness, each, observation(known.liz, focus=[to(entry(0))]))
        assert owner(made) == owner(known.liz)
    update = HOME | {"id": known.location.partition("/")[2], "meta": PERSONAL[-1]["meta"]}
    assert failure(await a.put(f"/{known.location}", update)) == (400, "record.not_public")
    home, _ = await write(harness, HOME, observation(known.liz, focus=[to(entry(0))]))
    room = {"resourceType": "Location", "partOf": to(home)}
    assert failure(await a.post("/Location", room)) == (400, "bundle.no_patient")
    for shared in await write(harness, HOME | {"mode": "kind"}, HOME | {"meta": PUBLIC}):
        assert (await harness.b.get(f"/{shared}")).status == 200
