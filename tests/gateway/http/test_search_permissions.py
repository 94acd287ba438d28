"""Searches follow consents at once, also in totals, which no later check of a page corrects."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from client.builder import Provision
from gateway.records import permitted_periods
from gateway.records.visibility import Visibility
from ledger.schema.fields import Period
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Hospital, World, observation, served


@pytest.fixture
async def world(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[World]:
    """Without the background task, as if each search came before it."""
    monkeypatch.setattr(Visibility, "run", lambda _: asyncio.Event().wait())
    async with served(hospitals, tmp_path) as world:
        yield world


async def total(hospital: Hospital, query: str = "code=8302-2", who: str = "service") -> int:
    reply = await hospital.get(f"/Observation?{query}&_summary=count", who=who)
    assert reply.status == 200, reply.body
    return int(reply.document["total"])


async def test_a_search_right_after_a_revocation_finds_nothing(world: World) -> None:
    liz, wallet = await world.liz()
    consent = await world.grant(wallet)
    assert await total(world.b, f"patient={liz.hex()}") == await total(world.b) == 1
    await world.revoke(wallet, consent)
    assert await total(world.b) == 0


async def test_a_data_period_and_the_end_of_a_consent_bound_a_search(world: World) -> None:
    liz, wallet = await world.liz()
    world.clock.now_s += 10
    between_ms = world.clock.now_ms
    await world.a.post("/Observation", observation(f"Patient/{liz.hex()}"))
    await world.grant(wallet, valid_until_ms=between_ms + 20_000)
    assert await total(world.b, f"patient={liz.hex()}") == 2
    await world.grant(wallet, effect="deny", data_period=Period(0, between_ms))
    assert await total(world.b) == 1
    assert await total(world.b, "patient.name=Liz") == 0, "her Patient is in the period"
    world.clock.now_s += 21
    assert await total(world.b) == 0


async def test_a_denial_hides_the_hospitals_own_records_from_one_clinician(world: World) -> None:
    liz, wallet = await world.liz()
    builder = world.builder(wallet)
    denial = builder.grant_consent(liz, world.a.staff["clinician"].principal, Provision("deny"))
    await world.finish(builder)
    assert await total(world.a, "patient.name=Liz", "clinician") == 0
    assert await total(world.a, "patient.name=Liz") == 1
    await world.revoke(wallet, denial)
    assert await total(world.a, "patient.name=Liz", "clinician") == 1


async def test_a_patient_with_dozens_of_data_periods_is_found_by_name(world: World) -> None:
    liz, wallet = await world.liz()
    builder = world.builder(wallet)
    for grantee in (world.a.gateway.submitter.owner, world.a.staff["clinician"].principal):
        for start_ms in range(0, 60, 2):
            period = Period(start_ms, start_ms + 1)
            builder.grant_consent(liz, grantee, Provision("deny", data_period=period))
    await world.finish(builder)
    found = await world.a.get("/Patient?name=Liz")
    assert [each["search"]["mode"] for each in found.document["entry"]] == ["match"]


async def test_a_search_says_that_a_patient_is_left_out(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await world.liz()
    monkeypatch.setattr(permitted_periods, "GRANTEES_MAX", 0)
    await world.grant(wallet)
    for path in ("/Patient?name=Liz", f"/Patient/{liz.hex()}/$everything"):
        reply = await world.a.get(path)
        assert b"search.incomplete" in reply.body
        assert b'"Liz"' not in reply.body
