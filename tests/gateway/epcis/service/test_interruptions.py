"""Tests that restarts, outages and late or hostile events lose nothing, on both database
engines."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from aiohttp import web

from client.epcis_reading import document_name
from gateway.database import DatabaseProblem
from gateway.epcis.service import event_index, events, indexing, supply
from gateway.epcis.service.jobs import JOB
from gateway.epcis.service.supply import EpcisSettings
from ledger.access import patient_queries
from ledger.schema.goods import EVENT, EventEntry
from ledger.state import decoded
from tests.gateway.epcis.epcis_client import (
    EpcisClient,
    Harness,
    Receiver,
    document,
    event,
    event_id,
    problem,
    stored,
    subscribed,
)
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Hospital, hide, hospital, served
from tests.support.waiting import async_until

SETTINGS = EpcisSettings(binding=False, hosts=("127.0.0.1",))
THREE = [event_id(1), event_id(2), event_id(3)]


@pytest.fixture
async def harness(
    hospitals: Hospitals, tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Harness]:
    for module, name in ((indexing, "RETRY_S"), (events, "RETRY_S"), (supply, "RETRY_S_MAX")):
        monkeypatch.setattr(module, name, 0.01)
    async with served(hospitals, tmp_path, epcis=SETTINGS, engine=engine) as harness:
        yield harness


def restarted(harness: Harness, path: Path) -> AbstractAsyncContextManager[Hospital]:
    session, engine = harness.b.session, harness.b.gateway.database.engine
    return hospital(
        harness.hospitals, path, harness.solo, "hospital-b", session, SETTINGS, engine=engine
    )


def entry(harness: Harness, number: int) -> EventEntry:
    found = EVENT.get(decoded(harness.solo.store.state), number)
    assert found is not None
    return found


async def test_startup_decrypts_events_only_if_the_database_was_lost(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await EpcisClient(harness.a).captured(*map(stored, (1, 2, 3)))
    await harness.settled()
    await harness.b.stop()
    compared = Mock(return_value=False)
    monkeypatch.setattr(supply.Supply, "_differs", compared)
    for opened in (0, 3):
        async with restarted(harness, tmp_path) as harness.b:
            await harness.settled()
            assert await EpcisClient(harness.b).ids("EQ_bizStep=storing") == THREE
            assert harness.b.gateway.supply.document()["events"] == 3
            assert compared.call_count == opened
        shutil.rmtree(tmp_path / "hospital-b" / "gateway")


async def test_unconfirmed_delivery_is_repeated_after_a_restart_and_rebuild(
    harness: Harness, tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "SCANNED_EVENTS_MAX", 2)
    tried = asyncio.Event()

    async def fail(_: web.Request) -> web.Response:
        tried.set()
        return web.Response(status=500)

    receiver.answer = fail
    await subscribed(EpcisClient(harness.b), receiver)
    await EpcisClient(harness.a).captured(stored(1), event(7), event(8), event(9), stored(2))
    await async_until(tried.is_set)
    await harness.b.stop()
    await EpcisClient(harness.a).captured(stored(3))
    async with restarted(harness, tmp_path) as harness.b:
        await harness.settled()
        with harness.b.gateway.database.writing() as rows:
            rows.run("DELETE FROM event_term WHERE number > 2")
        reindex = harness.b.runner.url + "/v1/gateway/reindex"
        assert (await harness.b.ask("POST", reindex, who="administrator")).document["events"] == 6
        receiver.answer = None
        await async_until(lambda: event_id(3) in receiver.ids)
    assert receiver.ids == THREE


@pytest.mark.parametrize("late", ["document", "key"])
async def test_subscribers_wait_for_a_late_event(
    harness: Harness, tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch, late: str
) -> None:
    await subscribed(EpcisClient(harness.b), receiver)
    await harness.b.stop()
    await EpcisClient(harness.a).captured(stored(1))
    name = document_name(entry(harness, 1))
    place = name.owner, name.category, name.author, name.epoch
    epoch = patient_queries.epoch(harness.solo.store.state, *place)
    assert epoch is not None
    with monkeypatch.context() as patch:
        hide(harness, patch, epoch.seals if late == "key" else entry(harness, 1).content.ciphertext)
        async with restarted(harness, tmp_path) as harness.b:
            await EpcisClient(harness.b).captured(stored(2), stored(3))
            await harness.settled()
            assert await EpcisClient(harness.b).ids("") == THREE[1:]
            assert harness.b.gateway.supply.document()["awaited_event"] == 1
    async with restarted(harness, tmp_path):
        await async_until(lambda: len(receiver.ids) >= 3)
    assert receiver.ids == THREE


async def test_subscribers_wait_for_a_document_lost_after_indexing(
    harness: Harness, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = EpcisClient(harness.a)
    await client.captured(*map(stored, (1, 2, 3)))
    await harness.settled()
    with monkeypatch.context() as patch:
        missed = hide(harness, patch, entry(harness, 2).content.ciphertext)
        await subscribed(client, receiver, initialRecordTime="2000-01-01T00:00:00Z")
        await async_until(lambda: missed.called)
    await async_until(lambda: event_id(3) in receiver.ids)
    assert receiver.ids == THREE


async def test_database_outage_returns_503_and_loses_nothing(
    harness: Harness, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, gateway = EpcisClient(harness.b), harness.b.gateway
    subscription = await subscribed(client, receiver)
    harness.b.solo.is_ready = False
    job = (await client.post("/capture", document(stored(3)))).headers["Location"]
    before = list(gateway.supply.usage())
    with monkeypatch.context() as patch:
        patch.setattr(gateway.database, "_begin", down)
        await EpcisClient(harness.a).captured(stored(1), stored(2))
        harness.b.solo.is_ready = True
        for reply in (
            *[await client.get(each) for each in ("/events", "/epcs", "/bizSteps", job)],
            *[await client.post(each, document(stored(9))) for each in ("/capture", "/events")],
            await client.post("/queries", {"name": "another", "query": {}}),
            await client.post(
                "/queries/stored/subscriptions", {"dest": receiver.url, "stream": True}
            ),
            await client.delete(subscription),
            await client.delete("/queries/stored"),
        ):
            assert (reply.status, problem(reply)["code"]) == (503, "database.unreachable")
        assert list(gateway.supply.usage()) == before
    assert (await client.finished(job))["success"]
    await async_until(lambda: len(receiver.ids) >= 3)
    assert receiver.ids == await client.ids("") == THREE


def down(**_: Any) -> None:
    raise DatabaseProblem("database.unreachable")


async def test_time_limit_applies_to_queries_but_not_to_capture_or_delivery(
    harness: Harness, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_index, "QUERY_S_MAX", 0)
    client = EpcisClient(harness.a)
    await subscribed(client, receiver)
    await client.captured(stored(1))
    for path in ("/events", "/bizSteps", "/epcs"):
        found = problem(await client.get(path))
        assert (found["status"], found["type"]) == (413, "epcisException:QueryTooComplexException")
    await async_until(lambda: receiver.ids == [event_id(1)])


async def test_unindexable_event_does_not_block_others(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def differs(raw: bytes, *_: Any) -> bool:
        if event_id(9).encode() in raw:
            raise OverflowError
        return False

    indexer = harness.b.gateway.supply.indexer
    monkeypatch.setattr(indexer, "_differs", differs)
    monkeypatch.setattr(indexing, "TERMS_MAX", 20)
    await EpcisClient(harness.a).captured(*map(event, (1, 9, 2, 3)))
    await harness.settled()
    assert await EpcisClient(harness.b).ids("") == THREE
    assert indexer.progress == (4, 4, 3)
    assert "cannot index event 4: OverflowError" in caplog.text


async def test_index_and_finished_jobs_contain_no_patient_data(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, there = EpcisClient(harness.a), harness.a.gateway.supply
    added = Mock(wraps=there.index.add)
    monkeypatch.setattr(there.index, "add", added)
    await harness.liz()
    await harness.settled()
    assert not added.called, "blocks without events cause no write"
    given = event(1, bizStep="dispensing", disposition="dispensed")
    reply = await client.post("/capture", document(given), headers={"Medlock-Patient": "Liz Conn"})
    assert (await client.finished(reply.headers["Location"]))["success"]
    (job,) = there.jobs.page(harness.a.staff["service"].principal, None, 9)
    assert not job.to_do
    assert b"Liz Conn" not in JOB.encode(job)
    with harness.a.gateway.database.reading() as rows:
        keys = {key for (key,) in rows.all("SELECT key FROM event_term")}
    assert keys == there.index.listing(1, given, 0, 0, differs=False).keys


async def test_event_with_too_many_values_to_index_is_still_found(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_index, "TERMS_MAX", 20)
    items = [f"urn:example:item:{number}" for number in range(30)]
    client = EpcisClient(harness.a)
    await client.captured(event(1, epcList=items, bizStep="storing"))
    await client.captured(event(2, bizStep="inspecting"))
    for query in ("EQ_bizStep=storing", *(f"MATCH_epc={each}" for each in items)):
        assert await client.ids(query) == THREE[:1]
    assert await client.ids("MATCH_epc=urn:example:item:30") == []
    for path in ("/epcs/urn:example:item:29", "/epcs/urn:example:item:29/events"):
        assert (await client.get(path)).status == 200
        assert (await client.get(path.replace("29", "30"))).status == 404
    for each in items:
        assert (await client.get(f"/epcs/{each}")).status == 200
    await client.captured(event(3, epcList=items))
    listed = (await client.get("/epcs?perPage=100")).document["member"]
    assert [each for each in listed if each in items] == items
    for number in (1, 2):
        assert (
            len(await harness.a.gateway.supply.events.existing(event_id(number), [bytes(32)])) == 1
        )
