"""No write gives one pseudonym to two people, or two pseudonyms to one person."""

import asyncio
from typing import Any

import pytest

from ledger import queries
from ledger.ids import owner_of
from tests.gateway.http.harness import Harness, Reply, observation, transaction
from tests.gateway.http.patients import POLICY, person, pseudonym

SUMMARY_TAG = {"system": "urn:medlock:category", "code": "emergency-summary"}


async def post(harness: Harness, resource: Any, **request: Any) -> Reply:
    return await harness.a.post("/Patient", resource, **request)


async def test_shared_insurance_policy_does_not_prove_identity(harness: Harness) -> None:
    father = pseudonym(await post(harness, person("Father", None)))
    son = pseudonym(await post(harness, person("Son", None, "2001-01-01")))
    assert father != son
    made = await harness.a.post("/Observation", observation(f"Patient/{father}"))
    assert made.status == 201
    assert (await harness.a.get(f"/Observation?patient={son}")).resources == []


async def test_identifier_order_does_not_matter(harness: Harness) -> None:
    first = person("Ames", "7")
    turned = first | {"identifier": first["identifier"][::-1]}
    assert pseudonym(await post(harness, first)) == pseudonym(await post(harness, turned))


@pytest.mark.guarantee("P51")
@pytest.mark.parametrize(
    ("other", "element"),
    [
        ({"birthDate": "2001-01-01"}, "birthDate"),
        ({"gender": "male"}, "gender"),
        ({"name": [{"family": "Son"}]}, "name"),
    ],
)
async def test_rejects_a_known_number_with_different_details(
    harness: Harness, other: dict[str, Any], element: str
) -> None:
    assert (await post(harness, person("Father", "7"))).status == 201
    refused = await post(harness, person("Father", "7") | other)
    assert (refused.status, refused.reason) == (409, "patient.another_person")
    assert refused.issue["expression"] == [f"Patient.{element}"]
    inside = await harness.a.post("", transaction(person("Father", "7") | other, observation()))
    assert (inside.status, inside.reason) == (409, "patient.another_person")
    assert inside.issue["expression"] == [f"Bundle.entry[0].resource.{element}"]
    assert (await harness.a.get("/Patient", who="service")).document["total"] == 1


async def test_two_people_in_one_bundle_cannot_share_a_number(harness: Harness) -> None:
    two = transaction(person("Father", "7"), person("Son", "7", "2001-01-01"))
    refused = await harness.a.post("", two)
    assert (refused.status, refused.reason) == (409, "patient.another_person")
    same = await harness.a.post("", transaction(person("Father", "7"), person("Father", "7")))
    assert len({each["response"]["location"][:40] for each in same.document["entry"]}) == 1


@pytest.mark.threads
async def test_concurrent_creates_yield_one_patient(harness: Harness) -> None:
    same = [post(harness, person("Ames", "7")) for _ in range(4)]
    other = [post(harness, person("Brook", "7")) for _ in range(4)]
    replies = await asyncio.gather(*same, *other)
    made = [each for each in replies if each.status < 400]
    assert sorted(each.status for each in made) == [200, 200, 200, 201], (
        "the first request gets the number"
    )
    assert len({pseudonym(each) for each in made}) == 1
    assert {each.reason for each in replies if each.status >= 400} == {"patient.another_person"}


@pytest.mark.guarantee("P51")
async def test_update_cannot_turn_a_patient_into_another_person(harness: Harness) -> None:
    made = (await post(harness, person("Father", "7"))).document
    path = f"/Patient/{made['id']}"
    son = person("Son", "8", "2001-01-01") | {"id": made["id"]}
    refused = await harness.a.put(path, son)
    assert (refused.status, refused.reason) == (409, "patient.another_person")
    assert refused.issue["expression"] == ["Patient.identifier"]
    read = {"If-Match": 'W/"1"'}
    assert (await harness.a.put(path, son, headers=read)).status == 409

    married = person("Mother", "7") | {"id": made["id"]}
    assert (await harness.a.put(path, married)).status == 409
    assert (await harness.a.put(path, married, headers=read)).status == 200
    assert pseudonym(await post(harness, person("Mother", "7"))) == made["id"][:32]
    assert (await post(harness, person("Father", "7"))).status == 409


async def test_rejects_a_condition_that_matches_another_person(harness: Harness) -> None:
    made = (await post(harness, person("Father", None))).document
    son = person("Son", None, "2001-01-01")
    condition = "identifier=http://insurer.example/policy|P1"
    refused = await post(harness, son, headers={"If-None-Exist": condition})
    assert (refused.status, refused.reason) == (409, "patient.another_person")
    bundle = transaction(son, observation())
    bundle["entry"][0]["request"] = {"method": "PUT", "url": f"Patient?{condition}"}
    refused = await harness.a.post("", bundle)
    assert (refused.status, refused.reason) == (409, "patient.another_person")
    found = await post(harness, person("Father", None), headers={"If-None-Exist": condition})
    assert (found.status, found.document["id"]) == (200, made["id"])


async def test_conditional_reference_needs_an_identifying_number(harness: Harness) -> None:
    assert (await post(harness, person("Father", "7"))).status == 201
    policy = observation("Patient?identifier=http://insurer.example/policy|P1")
    refused = await harness.a.post("", transaction(policy))
    assert (refused.status, refused.reason) == (412, "reference.not_identifying")
    assert refused.issue["expression"] == ["Bundle.entry[0].resource.subject.reference"]
    by_name = await harness.a.post("", transaction(observation("Patient?family=Father")))
    assert by_name.reason == "reference.not_identifying"
    number = observation("Patient?identifier=urn:hospital-a|-7")
    assert (await harness.a.post("", transaction(number))).status == 200


async def test_id_shared_by_two_entries_resolves_to_neither(harness: Harness) -> None:
    father = person("Father", "7") | {"id": "p1"}
    son = person("Son", "8", "2001-01-01") | {"id": "p1"}
    refused = await harness.a.post("", transaction(father, son, observation("Patient/p1")))
    assert refused.reason == "reference.unknown"


async def test_patient_number_can_be_reassigned(harness: Harness) -> None:
    """A number is free again once it is removed from a Patient, or that Patient is deleted."""
    made = (await post(harness, person("Ames", "7"))).document
    path = f"/Patient/{made['id']}"
    moved = person("Ames", "8") | {"id": made["id"]}
    former = person("Ames", "7")["identifier"][1] | {"use": "old"}
    moved["identifier"].append(former)
    assert (await harness.a.put(path, moved, who="service")).status == 200
    other = await post(harness, person("Brook", "7"), who="service")
    assert pseudonym(other) != made["id"][:32]
    assert pseudonym(await post(harness, person("Ames", "8"))) == made["id"][:32]
    await harness.a.delete(f"/Patient/{other.document['id']}", who="service")
    assert pseudonym(await post(harness, person("Cole", "7"), who="service")) not in {
        made["id"][:32],
        pseudonym(other),
    }


@pytest.mark.guarantee("P3", "C22")
async def test_pseudonyms_and_categories_are_independent_of_personal_details(
    harness: Harness,
) -> None:
    """The same details without an identifying number create two different patients."""
    details = {"resourceType": "Patient", "name": [{"family": "Twin"}], "birthDate": "1990-01-01"}
    ids: list[bytes] = []
    for _ in range(2):
        record = bytes.fromhex((await harness.a.post("/Patient", details)).document["id"])
        ids += [owner_of(record), queries.record(harness.solo.store.state, record).content.category]
    assert len({each[:8] for each in ids}) == len({each[8:] for each in ids}) == 4


@pytest.mark.guarantee("G16")
@pytest.mark.parametrize("way", ["update", "second resource", "removal"])
async def test_person_cannot_change_the_numbers_of_a_patient_with_keys(
    harness: Harness, way: str
) -> None:
    """A clinician who is also a patient could otherwise give their own pseudonym a victim's number,
    and then open everything that is written by that number."""
    own = (await post(harness, person("Mallory", "666"))).document
    taken = own | {"identifier": own["identifier"] + person("Victim", "7")["identifier"][1:]}
    method, path, body = {
        "update": ("PUT", f"/Patient/{own['id']}", taken),
        "second resource": ("POST", "/Patient", taken | {"meta": {"tag": [SUMMARY_TAG]}}),
        "removal": ("PUT", f"/Patient/{own['id']}", own | {"identifier": [POLICY]}),
    }[way]
    headers = {"If-Match": 'W/"1"'} if method == "PUT" else {}
    refused = await harness.a.ask(method, path, resource=body, headers=headers)
    assert refused.status == 403
    assert refused.reason == "patient.numbers_protected"
    victim = await post(harness, person("Victim", "7"), who="service")
    assert pseudonym(victim) != own["id"][:32]
    corrected = own | {"identifier": own["identifier"] + person("Mallory", "8")["identifier"][1:]}
    assert (await harness.a.put(f"/Patient/{own['id']}", corrected, who="service")).status == 200
