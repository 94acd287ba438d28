"""A result that reaches a limit continues on another page, or warns that it is incomplete."""

from typing import Any

import pytest

from gateway.fhir.demographics import NAMES_MAX, NUMBERS_MAX
from tests.gateway.fhir.http.outcomes import warnings
from tests.gateway.http.harness import Harness, observation, transaction

REPORT = {"resourceType": "DiagnosticReport", "status": "final", "code": {"text": "Panel"}}


async def test_includes_every_result_of_a_long_report(harness: Harness) -> None:
    liz = f"Patient/{(await harness.liz())[0].hex()}"
    written = await harness.a.post("", transaction(*[observation(liz)] * 300))
    names = [
        "/".join(each["response"]["location"].split("/")[-4:-2])
        for each in written.document["entry"]
    ]
    report = REPORT | {"subject": {"reference": liz}, "result": [{"reference": it} for it in names]}
    assert (await harness.a.post("/DiagnosticReport", report)).status == 201
    reply = await harness.a.get(f"/DiagnosticReport?patient={liz}&_include=DiagnosticReport:result")
    assert (len(reply.document["entry"]), warnings(reply)) == (301, [])
    assert (await harness.a.ask("DELETE", f"/{names[-1]}")).status == 409


async def test_warns_only_if_a_search_needs_values_that_are_not_indexed(harness: Harness) -> None:
    liz = f"Patient/{(await harness.liz())[0].hex()}"
    report = REPORT | {
        "subject": {"reference": liz},
        "code": {"coding": [{"code": str(each)} for each in range(300)]},
        "result": [{"reference": f"https://lab.example/Observation/{it}"} for it in range(2_100)],
    }
    assert (await harness.a.post("/DiagnosticReport", report)).status == 201
    for query, warns in {
        "DiagnosticReport?code=299": True,
        "DiagnosticReport?code=299&_summary=count": True,
        "DiagnosticReport?_include=DiagnosticReport:result": True,
        "Observation?_revinclude=DiagnosticReport:result": True,
        "Observation?_has:DiagnosticReport:result:status=final": True,
        "DiagnosticReport?code=299&status=partial": False,
        "DiagnosticReport?_include=DiagnosticReport:subject": False,
    }.items():
        reply = await harness.a.get(f"/{query}&patient={liz}")
        assert (reply.status, b"search.partly_indexed" in reply.body) == (200, warns), query
        stranger = await harness.b.get(f"/{query}&patient={liz}")
        assert b"search.partly_indexed" not in stranger.body


async def test_everything_ends_a_page_at_the_byte_limit(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    large = observation(f"Patient/{liz.hex()}", note=[{"text": "x" * 5_000}])
    await harness.a.post("", transaction(*[large] * 14))
    await harness.grant(wallet)
    path = f"/Patient/{liz.hex()}/$everything"
    expected = sorted(each["id"] for each in (await harness.a.get(path)).resources)
    monkeypatch.setattr("gateway.records.read_decisions.WHOLE_BYTES_MAX", 40_000)
    for hospital in (harness.a, harness.b):
        url: str | None = path
        found: list[str] = []
        while url is not None:
            reply = await hospital.get(url)
            assert (warnings(reply), reply.document["total"]) == ([], len(expected))
            assert len(reply.body) < 40_000
            found += [each["id"] for each in reply.resources]
            url = reply.link("next")
        assert sorted(found) == expected


async def test_rejects_a_condition_that_needs_unindexed_values(harness: Harness) -> None:
    liz = f"Patient/{(await harness.liz())[0].hex()}"
    report = REPORT | {"subject": {"reference": liz}}
    codes = {"coding": [{"system": "urn:x", "code": str(each)} for each in range(600)]}
    numbers = [{"value": str(each)} for each in range(257)]
    for identifiers, status in (
        (numbers, 422),
        ([{"type": codes, "value": "1"}], 422),
        (numbers[1:], 201),
    ):
        numbered = report | {"identifier": identifiers, "code": codes}
        assert (await harness.a.post("/DiagnosticReport", numbered)).status == status
    assert (await harness.a.put("/DiagnosticReport?identifier=new", report)).status == 201
    path = f"/DiagnosticReport?patient={liz}&code=299"
    reply = await harness.a.put(path, report)
    assert (reply.status, b"search.partly_indexed" in reply.body) == (412, True)
    assert (await harness.a.put(f"{path}&status=partial", report)).status == 201


async def test_rejects_deleting_the_target_of_an_unindexed_reference(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def create(resource: dict[str, Any]) -> str:
        kind = resource["resourceType"]
        return f"{kind}/{(await harness.a.post(f'/{kind}', resource)).document['id']}"

    monkeypatch.setattr("gateway.fhir.search.extract._VALUES_CUT", (1,))
    liz = f"Patient/{(await harness.liz())[0].hex()}"
    names = [await create(observation(liz)) for _ in range(10)]
    results = [{"reference": each} for each in names]
    report = await create(REPORT | {"subject": {"reference": liz}, "result": results})
    replies = [await harness.a.ask("DELETE", f"/{each}") for each in names]
    assert {each.status for each in replies} == {409}
    assert any(report.split("/")[1].encode() in each.body for each in replies)
    for each in (await create({"resourceType": "Location"}), report, *names):
        assert (await harness.a.ask("DELETE", f"/{each}")).status < 300


async def test_rejects_a_patient_with_more_details_than_are_matched(harness: Harness) -> None:
    numbers = [{"system": "urn:example:card", "value": str(it)} for it in range(NUMBERS_MAX + 1)]
    names = [f"Name{each}" for each in range(NAMES_MAX + 1)]
    for element, values in (
        ("identifier", numbers),
        ("identifier", [each | {"use": "old"} for each in numbers]),
        ("name", [{"family": each} for each in names]),
        ("name", [{"given": [each]} for each in names]),
    ):
        reply = await harness.a.post("/Patient", {"resourceType": "Patient", element: values})
        assert (reply.status, b"patient.too_many_details" in reply.body) == (422, True)
        reply = await harness.a.post("/Patient", {"resourceType": "Patient", element: values[1:]})
        assert reply.status == 201


@pytest.mark.slow
async def test_history_of_a_type_warns_if_it_lacks_old_versions(harness: Harness) -> None:
    for version in range(1, 103):
        ward = {"resourceType": "Organization", "id": "ward", "name": str(version)}
        assert (await harness.a.put("/Organization/ward", ward)).status < 300
        if version > 100:
            first = await harness.a.get("/Organization/_history")
            last = await harness.a.get(str(first.link("next")))
            assert (b"search.truncated" in last.body) == (version == 102)
