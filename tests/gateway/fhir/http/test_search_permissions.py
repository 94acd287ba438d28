"""Consent changes affect searches immediately, including totals, which are not rechecked later."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from client.builder import Provision
from gateway.index.visibility import Visibility
from gateway.records import permitted_periods
from ledger.schema.fields import Period
from tests.gateway.fhir.http.categorized import located, patch
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, Hospital, observation, served


@pytest.fixture
async def harness(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Harness]:
    """Disables the background task, as if every search ran before it."""
    monkeypatch.setattr(Visibility, "run", lambda _: asyncio.Event().wait())
    async with served(hospitals, tmp_path) as harness:
        yield harness


async def total(hospital: Hospital, query: str = "code=8302-2", who: str = "service") -> int:
    reply = await hospital.get(f"/Observation?{query}&_summary=count", who=who)
    assert reply.status == 200, reply.body
    return int(reply.document["total"])


@pytest.mark.guarantee("P4", "P23")
async def test_search_right_after_a_revocation_finds_nothing(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    consent = await harness.grant(wallet)
    assert await total(harness.b, f"patient={liz.hex()}") == await total(harness.b) == 1
    await harness.revoke(wallet, consent)
    assert await total(harness.b) == 0


@pytest.mark.guarantee("P23")
async def test_data_period_and_consent_expiry_limit_a_search(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    harness.clock.now_s += 10
    between_ms = harness.clock.now_ms
    await harness.a.post("/Observation", observation(f"Patient/{liz.hex()}"))
    await harness.grant(wallet, valid_until_ms=between_ms + 20_000)
    assert await total(harness.b, f"patient={liz.hex()}") == 2
    await harness.grant(wallet, effect="deny", data_period=Period(0, between_ms))
    assert await total(harness.b) == 1
    assert await total(harness.b, "patient.name=Liz") == 0, "the Patient is in the denied period"
    harness.clock.now_s += 21
    assert await total(harness.b) == 0


@pytest.mark.guarantee("P8", "P23")
async def test_denial_hides_the_hospitals_own_records_from_one_clinician(
    harness: Harness,
) -> None:
    liz, wallet = await harness.liz()
    builder = harness.builder(wallet)
    denial = builder.grant_consent(liz, harness.a.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    assert await total(harness.a, "patient.name=Liz", "clinician") == 0
    assert await total(harness.a, "patient.name=Liz") == 1
    await harness.revoke(wallet, denial)
    assert await total(harness.a, "patient.name=Liz", "clinician") == 1


@pytest.mark.parametrize("permits_new", [True, False])
async def test_an_edit_does_not_change_what_a_permitted_data_period_covers(harness, permits_new):
    liz, wallet = await harness.liz()
    result = observation(f"Patient/{liz.hex()}", code={"text": "Sodium"})
    old = located(await harness.a.post("/Observation", result))
    harness.clock.now_s += 10
    between_ms = harness.clock.now_ms
    new = located(await harness.a.post("/Observation", result))
    for edited in (old, new):
        await patch(harness, edited, status="amended")
    everything = await harness.grant(wallet)
    assert await total(harness.b, f"patient={liz.hex()}&status=amended") == 2
    await harness.revoke(wallet, everything)

    period = Period(between_ms, 2**42) if permits_new else Period(0, between_ms)
    await harness.grant(wallet, data_period=period)
    permitted, closed = (new, old) if permits_new else (old, new)
    for path in ("", "/_history", "/_history/1"):
        assert (await harness.b.get(f"/{closed}{path}")).status == 403
        assert (await harness.b.get(f"/{permitted}{path}")).status == 200
    assert await total(harness.b, "status=amended") == 1
    lists = ("/Observation?status=amended", f"/Patient/{liz.hex()}/$everything")
    for path in (*lists, "/Observation/_history"):
        body = (await harness.b.get(path, who="service")).body.decode()
        assert (permitted in body, closed in body) == (True, False), path

    for deleted in (old, new):
        assert (await harness.a.delete(f"/{deleted}")).status in {200, 204}
    entries = (await harness.b.get("/Observation/_history", who="service")).document["entry"]
    requests = [entry["request"] for entry in entries]
    assert [request["url"] for request in requests if request["method"] == "DELETE"] == [permitted]


async def test_finds_a_patient_with_dozens_of_data_periods(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    for grantee in (harness.a.gateway.chain.owner, harness.a.staff["clinician"].principal):
        for first_ms in (0, 30):
            builder = harness.builder(wallet)
            for start_ms in range(first_ms, first_ms + 30, 2):
                period = Period(start_ms, start_ms + 1)
                builder.grant_consent(liz, grantee, Provision("deny", data_period=period))
            await harness.finish(builder)
    found = await harness.a.get("/Patient?name=Liz")
    assert [each["search"]["mode"] for each in found.document["entry"]] == ["match"]


async def test_search_warns_that_a_patient_was_omitted(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    monkeypatch.setattr(permitted_periods, "GRANTEES_MAX", 0)
    await harness.grant(wallet)
    for path in ("/Patient?name=Liz", f"/Patient/{liz.hex()}/$everything"):
        reply = await harness.a.get(path)
        assert b"search.incomplete" in reply.body
        assert b'"Liz"' not in reply.body
