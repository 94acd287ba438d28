"""A privacy officer sees who a patient is, and the patient sees that they did."""

from typing import Any

import pytest

from client.builder import Provision
from tests.gateway.http.harness import Harness, Hospital, Reply, patient

RESTRICTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}


async def look_up(at: Hospital, who: str = "auditor", **body: Any) -> Reply:
    return await at.ask("POST", f"{at.runner.url}/v1/gateway/lookups", who=who, json=body)


async def registered(harness: Harness, resource: Any) -> str:
    return (await harness.a.post("/Patient", resource)).document["id"][:32]


def lookups(harness: Harness, pseudonym: str) -> int:
    return [entry.basis for entry in harness.accesses(bytes.fromhex(pseudonym))].count("lookup")


@pytest.mark.guarantee("P13", "G36")
async def test_officer_sees_only_name_birth_date_and_number_and_is_logged(harness: Harness) -> None:
    more = {"birthDate": "1970-01-02", "gender": "female", "address": [{"city": "Ulm"}]}
    liz = await registered(harness, patient("Liz") | more)
    person = {"id": liz, "name": "Anna Liz", "birth_date": "1970-01-02", "number": "Liz-1"}
    person["corrected_ms"] = {}
    asked = [{"patients": [liz]}, {"number": " Liz-1 "}, {"number": liz[:6].upper()}]
    for count, body in enumerate(asked, 1):
        reply = await look_up(harness.a, **body)
        assert reply.document == {"people": [person], "differs": []}, body
        assert lookups(harness, liz) == count


async def test_two_people_are_compared(harness: Harness) -> None:
    first = await registered(harness, patient("Berg") | {"birthDate": "1970-01-02"})
    second = await registered(harness, patient("Burg") | {"birthDate": "1970-02-01"})
    found = (await look_up(harness.a, patients=[first, second])).document
    assert [person["name"] for person in found["people"]] == ["Anna Berg", "Anna Burg"]
    assert found["differs"] == ["birthDate", "name"]
    assert (lookups(harness, first), lookups(harness, second)) == (1, 1)


@pytest.mark.guarantee("G36")
@pytest.mark.parametrize("reason", ["restricted", "denied", "another hospital"])
async def test_details_are_withheld(harness: Harness, reason: str) -> None:
    label = {"meta": {"security": [RESTRICTED]}} if reason == "restricted" else {}
    liz = await registered(harness, patient("Liz") | label)
    other = await registered(harness, patient("Ott"))
    if reason == "denied":
        builder = harness.builder(harness.wallet(bytes.fromhex(liz)))
        denial = Provision(effect="deny")
        builder.grant_consent(bytes.fromhex(liz), harness.a.gateway.chain.owner, denial)
        await harness.finish(builder)
    at = harness.b if reason == "another hospital" else harness.a
    found = (await look_up(at, patients=[liz, other])).document
    nothing = {"name": "", "birth_date": "", "number": "", "corrected_ms": {}}
    assert found["people"][0] == {"id": liz, **nothing}
    assert (found["differs"], lookups(harness, liz)) == ([], 0)


async def test_bad_lookups_reveal_nothing(harness: Harness) -> None:
    liz = await registered(harness, patient("Liz"))
    rows = [
        (harness.a, "clinician", {"patients": [liz]}, 403),
        (harness.a, "administrator", {"patients": [liz]}, 403),
        (harness.a, "service", {"patients": [liz]}, 403),
        (harness.a, "auditor", {}, 400),
        (harness.a, "auditor", {"patients": [liz], "number": "Liz-1"}, 400),
        (harness.a, "auditor", {"patients": [liz] * 3}, 400),
        (harness.a, "auditor", {"number": "Liz-2"}, 404),
        (harness.a, "auditor", {"number": liz[:4]}, 404),
        (harness.b, "auditor", {"number": liz[:6]}, 404),
    ]
    for at, who, body, status in rows:
        reply = await look_up(at, who, **body)
        assert (reply.status, b"Liz" in reply.body) == (status, False), (who, body)
    assert lookups(harness, liz) == 0


async def test_a_number_that_fits_two_people_lists_both(harness: Harness) -> None:
    liz = await registered(harness, patient("Liz"))
    number = {"system": "urn:hospital-a", "value": liz[:6]}
    ott = await registered(harness, patient("Ott") | {"identifier": [number]})
    found = (await look_up(harness.a, number=liz[:6])).document
    assert {person["id"] for person in found["people"]} == {liz, ott}
