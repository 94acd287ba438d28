"""Conditions that name other entries of their transaction, and references to deleted resources."""

from base64 import b64encode
from random import Random
from typing import Any
from urllib.parse import quote

from tests.gateway.fhir.http.subjects import about, to, write
from tests.gateway.http.harness import Harness, Reply, observation, patient, transaction
from tests.support.randomness import random_bytes

MERGE_PATCH = {"Content-Type": "application/merge-patch+json"}


def entry(method: str, url: str, resource: Any = None, /, **request: Any) -> dict[str, Any]:
    found = {"request": {"method": method, "url": url, **request}}
    return found if resource is None else found | {"resource": resource}


def bundle(*entries: Any) -> dict[str, Any]:
    return {"resourceType": "Bundle", "type": "transaction", "entry": list(entries)}


def places(reply: Reply) -> list[str]:
    assert reply.status == 200, reply.body
    found = [each["response"]["location"] for each in reply.document["entry"]]
    return [each.partition("/_history")[0] for each in found]


def conditional_writes(random: Random, number: str) -> list[Any]:
    """Returns the entries for a clinic, a patient, a visit and a result. Each names the earlier
    ones in a random way, in its resource and in its condition."""
    entries: list[Any] = []

    def add(resource: Any, **named: str) -> tuple[str, str]:
        kind = resource["resourceType"]
        (identifier,) = resource.setdefault("identifier", [{"system": "urn:x", "value": number}])
        key = f"identifier={identifier['system']}|{identifier['value']}"
        parts = [key, *(f"{name}={random.choice([it, quote(it)])}" for name, it in named.items())]
        query = "&".join(random.sample(parts, len(parts)))
        ways = [
            entry("PUT", f"{kind}?{query}", resource),
            entry("POST", kind, resource, ifNoneExist=query),
        ]
        if kind == "Patient":
            ways.append(entry("POST", kind, resource))  # The number is an implicit condition.
        name = random.choice([f"urn:uuid:{kind}", f"{kind}/e", f"https://ehr.example/{kind}/e"])
        entries.append(random.choice(ways) | {"fullUrl": name})
        return name, random.choice([name, f"{kind}?{key}"])

    clinic, to_clinic = add({"resourceType": "Organization", "name": "Clinic"})
    person, to_person = add(patient("Liz", number, managingOrganization={"reference": to_clinic}))
    encounter = {
        "resourceType": "Encounter",
        "status": "finished",
        "class": {"code": "AMB"},
        "subject": {"reference": to_person},
        "serviceProvider": {"reference": to_clinic},
    }
    visit, to_visit = add(encounter, **{"patient": person, "service-provider": clinic})
    named = random.choice([{"encounter": visit}, {"subject:Patient.organization": clinic}])
    add(observation(to_person, encounter={"reference": to_visit}), subject=person, **named)
    return entries


async def test_sending_conditional_writes_again_changes_nothing(harness: Harness) -> None:
    random = Random(random_bytes(8))
    for number in range(8):
        entries = conditional_writes(random, str(number))
        known = entries[: random.randrange(4)]
        if known:
            places(await harness.a.post("", bundle(*known), who="service"))
        sent = bundle(*random.sample(entries, len(entries)))
        who = random.choice(["service", "clinician"])
        first = places(await harness.a.post("", sent, who=who))
        assert places(await harness.a.post("", sent, who=who)) == first, sent
    history = (await harness.a.get("/_history?_count=100", who="service")).resources
    assert [each["meta"]["versionId"] for each in history] == ["1"] * 32


async def test_conditions_that_cannot_be_resolved_are_rejected(harness: Harness) -> None:
    liz = entry("POST", "Patient", patient("Liz"), ifNoneExist="family=Liz")
    by_name = entry("POST", "Observation", observation("Patient?family=Liz"))
    assert (await harness.a.post("", bundle(liz, by_name))).status in {400, 412}
    ward = {"resourceType": "Location", "identifier": [{"system": "urn:x", "value": "1"}]}
    bed = {"resourceType": "Location", "partOf": {"reference": "Location?identifier=urn:x|1"}}
    assert (await harness.a.post("", transaction(ward, ward, bed))).reason == "condition.several"
    circle = entry("PUT", "Location?partof=urn:uuid:self", ward) | {"fullUrl": "urn:uuid:self"}
    assert (await harness.a.post("", bundle(circle))).reason == "bundle.circular_condition"
    lost = entry("PUT", "Location?partof=urn:uuid:lost", ward)
    assert (await harness.a.post("", bundle(lost))).reason == "bundle.unresolved_reference"


async def test_resource_in_use_cannot_be_deleted(harness: Harness) -> None:
    liz, _ = await harness.liz()
    doctor = {"resourceType": "Practitioner", "id": "p1"}
    await harness.a.put("/Practitioner/p1", doctor)
    to_doctor = {"reference": "Practitioner/p1"}
    delete = entry("DELETE", "Practitioner/p1")
    plain = observation(f"Patient/{liz.hex()}", id="o1")
    # No search parameter covers the author of a note.
    for use in (
        {"performer": [to_doctor]},
        {"note": [{"authorReference": to_doctor, "text": "x"}]},
    ):
        using = entry("PUT", "Observation/o1", plain | use)
        assert (await harness.a.post("", bundle(delete, using))).status == 409
        places(await harness.a.post("", bundle(using)))
        for url in ("/Practitioner/p1", "/Practitioner?_id=p1"):
            reply = await harness.a.delete(url)
            assert (reply.status, reply.reason) == (409, "reference.in_use")
    places(await harness.a.post("", bundle(delete, entry("PUT", "Observation/o1", plain))))
    assert (await harness.a.get("/Practitioner/p1")).status == 410


async def test_attached_binary_cannot_be_deleted(harness: Harness) -> None:
    liz = to(f"Patient/{(await harness.liz())[0].hex()}")
    first, second = await write(harness, about("Binary", liz), about("Binary", liz))
    absolute = f"https://node.example/fhir/R4/{second}/_history/1"
    letter, report = await write(
        harness,
        about("DocumentReference", liz, content=[{"attachment": {"url": first}}]),
        about("DiagnosticReport", liz, presentedForm=[{"url": absolute}]),
    )
    for file in (first, second):
        reply = await harness.a.delete(f"/{file}")
        assert reply.status == 409
        assert reply.reason == "reference.in_use"
    both = bundle(entry("DELETE", first), entry("DELETE", letter))
    assert (await harness.a.post("", both)).status == 200
    for each in (report, second):
        assert (await harness.a.delete(f"/{each}")).status == 204


async def test_condition_of_a_patch_can_name_another_entry(harness: Harness) -> None:
    liz, _ = await harness.liz()
    (result,) = await write(
        harness, observation(f"Patient/{liz.hex()}", identifier=[{"value": "m"}])
    )
    empty = {"resourceType": "Binary", "contentType": MERGE_PATCH["Content-Type"], "data": "e30="}
    amend = empty | {"data": b64encode(b'{"status":"amended"}').decode()}
    patch = entry("PATCH", "Observation?subject=urn:uuid:P&identifier=m", amend)
    for person, status in (
        (entry("POST", "Patient", patient("Liz")), 200),
        (entry("PUT", "Patient?identifier=urn:hospital-a|Liz-1", patient("Liz")), 200),
        (entry("PATCH", "Patient?identifier=urn:hospital-a|Liz-1", empty), 200),
        (entry("POST", "Patient", patient("Bob")), 404),
        (entry("PATCH", "Patient?identifier=urn:hospital-a|Bob-1", empty), 404),
    ):
        reply = await harness.a.post("", bundle(patch, person | {"fullUrl": "urn:uuid:P"}))
        assert reply.status == status, reply.body
    assert (await harness.a.get(f"/{result}")).document["status"] == "amended"


async def test_update_keeps_but_cannot_add_a_reference_to_a_deleted_resource(
    harness: Harness,
) -> None:
    liz, _ = await harness.liz()
    doctor = (await harness.b.post("/Practitioner", {"resourceType": "Practitioner"})).document
    performer = {"performer": [{"reference": f"Practitioner/{doctor['id']}"}]}
    plain = observation(f"Patient/{liz.hex()}")
    using, other = places(await harness.a.post("", transaction(plain | performer, plain)))
    await harness.settled()
    assert (await harness.b.delete(f"/Practitioner/{doctor['id']}")).status == 204
    changes = {"status": "cancelled", **performer}
    replies = [
        await harness.a.ask("PATCH", f"/{using}", resource=changes, headers=MERGE_PATCH),
        await harness.a.ask("PATCH", f"/{other}", resource=changes, headers=MERGE_PATCH),
        await harness.a.post("/Observation", plain | performer),
    ]
    assert [each.status for each in replies] == [200, 422, 422]
