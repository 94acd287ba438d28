"""A result that reaches a limit continues on another page, or warns that it is incomplete."""

import pytest

from gateway.records import reading
from tests.gateway.fhir.http.test_omitted_records import warnings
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
        "identifier": [{"value": str(each)} for each in range(300)],
        "code": {"coding": [{"code": str(each)} for each in range(300)]},
        "result": [{"reference": f"https://lab.example/Observation/{it}"} for it in range(2_100)],
    }
    assert (await harness.a.post("/DiagnosticReport", report)).status == 201
    for query, warns in {
        "DiagnosticReport?code=299": True,
        "DiagnosticReport?identifier:of-type=urn:x|MR|299": True,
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
    monkeypatch.setattr(reading, "WHOLE_BYTES_MAX", 40_000)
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
