"""A gateway whose database is unreachable, full or deleted, and the traces left by an erasure."""

import asyncio
import shutil
import threading
import traceback
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from gateway.core import follower, index_status, retry
from gateway.core.chain import Chain
from gateway.database import Database, DatabaseProblem
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.supply import QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE, EpcisSettings
from gateway.index.record_index_follower import RecordIndexUpdater
from gateway.keys import key_grants
from ledger.ids import SUFFIX_BYTES
from ledger.schema.record import RECORD
from tests.gateway.epcis.epcis_client import EpcisClient, document, event, event_id
from tests.gateway.following import attested, on_disk
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import (
    Harness,
    Hospital,
    hospital,
    observation,
    patient,
    served,
    transaction,
)
from tests.gateway.http.helpers import erase
from tests.support.databases import all_rows, leave_unencrypted
from tests.support.waiting import async_until

RECORDING = EpcisSettings(binding=False, hosts=("127.0.0.1",))


@pytest.fixture
async def harness(
    hospitals: Hospitals, tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Harness]:
    """A harness that also checks that no transaction runs on the event loop."""
    leave_unencrypted(monkeypatch)
    monkeypatch.setattr(key_grants, "STANDBY_POLL_S", 0.01)
    monkeypatch.setattr(retry, "RETRY_S_MAX", 0.05)
    monkeypatch.setattr(follower, "RETRY_S_MAX", 0.1)
    monkeypatch.setattr(follower, "BUSY_S_MAX", 0.0)
    begin = Database._begin

    def off_the_loop(database: Database, *, writes: bool) -> Any:
        if threading.current_thread() is threading.main_thread():
            assert asyncio.current_task().cancelling(), (
                "allowed only when saving cursors at shutdown"
            )
        return begin(database, writes=writes)

    monkeypatch.setattr(Database, "_begin", off_the_loop)
    async with served(hospitals, tmp_path, epcis=RECORDING, engine=engine) as harness:
        yield harness


@contextmanager
def failing(harness: Harness, code: str) -> Iterator[None]:
    """Makes hospital A's database fail with `code`, including across restarts."""
    begin, ours = Database._begin, type(harness.a.gateway.database)

    def refuse(database: Database, *, writes: bool) -> Any:
        is_ours = isinstance(database, ours) and database is not harness.b.gateway.database
        if is_ours and (writes or code != "database.full"):
            raise DatabaseProblem(code)
        return begin(database, writes=writes)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Database, "_begin", refuse)
        yield


def again(harness: Harness, path: Path) -> AbstractAsyncContextManager[Hospital]:
    a, engine = harness.a, harness.a.gateway.database.engine
    return hospital(
        harness.hospitals, path, harness.solo, a.member, a.session, RECORDING, engine=engine
    )


async def recovered(harness: Harness) -> None:
    await harness.settled()
    await async_until(lambda: harness.a.gateway.database.problem is None)
    assert harness.a.gateway.document()["failures"]["count"] == 0


async def created(site: Hospital, resource: Any, status: int = 201) -> bytes:
    reply = await site.post(f"/{resource['resourceType']}", resource)
    assert reply.status == status, reply.body
    return bytes.fromhex(reply.document["id"])


async def test_gateway_starts_without_its_database_and_grants_keys(
    harness: Harness, tmp_path: Path
) -> None:
    record = await created(harness.a, patient("Liz"))
    await harness.grant(harness.wallet(record[:16]))
    await harness.a.stop()
    async with AsyncExitStack() as running:
        with failing(harness, "database.unreachable"):
            harness.a = await running.enter_async_context(again(harness, tmp_path))
            for reply in (
                await harness.a.get("/Patient?family=Liz"),
                await harness.a.post("/Patient", patient("Liz")),
                await EpcisClient(harness.a).get("/events"),
            ):
                assert (reply.status, reply.headers["Retry-After"]) == (503, "5"), reply.body
                assert b"check that the server is running" in reply.body
                assert b"the request is not at fault" in reply.body
            for site in (harness.a, harness.b):
                assert (await site.get(f"/Patient/{record.hex()}")).status == 200
            assert (await harness.a.get(f"/Observation/{record.hex()}")).status == 404
        await recovered(harness)
        assert len((await harness.a.get("/Patient?family=Liz")).resources) == 1


async def test_erasure_waits_for_the_database_instead_of_failing(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "medlock.gateway")
    pseudonym, _ = await harness.liz()
    with failing(harness, "database.unreachable"):
        case = await erase(harness, pseudonym)
        await async_until(lambda: caplog.text.count("erasure is waiting") > 1)
        assert not attested(harness, case)
    await recovered(harness)
    assert attested(harness, case)


async def test_write_is_acknowledged_and_indexed_later_if_the_database_is_full(
    harness: Harness,
) -> None:
    await harness.liz()
    await harness.settled()
    with failing(harness, "database.full"):
        record = await created(harness.a, patient("Ames", "2"))
        assert (await harness.a.post("/Patient", patient("Ames", "2"))).reason == "database.full"
        assert (await harness.a.get("/Patient?family=Ames")).reason == "database.full"
        assert (await harness.a.get(f"/Patient/{record.hex()}")).status == 200
    await recovered(harness)
    assert len((await harness.a.get("/Patient?family=Ames")).resources) == 1
    assert (await created(harness.a, patient("Ames", "2"), 200)) == record


async def test_deleted_database_is_rebuilt_from_the_chain(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def found() -> list[Any]:
        asked = ("/Patient?given=Anna", "/Observation?code=8302-2&patient.family=Liz")
        return [(await harness.a.get(each)).resources for each in asked]

    liz, _ = await harness.liz()
    erased = (await created(harness.a, patient("Gone", "2")))[:16]
    await erase(harness, erased)
    await EpcisClient(harness.a).captured(event(1))
    await harness.settled()
    before = await found()
    assert list(map(len, before)) == [1, 1]
    await harness.a.stop()
    shutil.rmtree(tmp_path / "hospital-a" / "gateway")
    consume, may_index = RecordIndexUpdater.consume, asyncio.Event()

    async def held(updater: RecordIndexUpdater, block: follower.FollowedBlock) -> None:
        await may_index.wait()
        await consume(updater, block)

    monkeypatch.setattr(RecordIndexUpdater, "consume", held)
    monkeypatch.setattr(index_status, "WAIT_S", 0.1)
    async with again(harness, tmp_path) as harness.a:
        assert (await harness.a.get("/Patient?given=Anna")).reason == "gateway.behind"
        assert (await harness.a.post("/Patient", patient("Liz"))).reason == "gateway.behind"
        assert harness.a.gateway.index_status.is_behind()
        may_index.set()
        await recovered(harness)
        assert not harness.a.gateway.index_status.is_behind()
        assert await found() == before
        assert await EpcisClient(harness.a).ids("") == [event_id(1)]
        assert (await created(harness.a, patient("Liz"), 200))[:16] == liz
        assert (await created(harness.a, patient("Gone", "2")))[:16] != erased


async def test_node_that_also_lost_its_chain_never_serves_a_partial_index(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.liz()
    await EpcisClient(harness.a).captured(event(1))
    await harness.a.stop()
    shutil.rmtree(tmp_path / "hospital-a" / "gateway")
    for consumer in (RecordIndexUpdater, EventIndexer):
        monkeypatch.setattr(consumer, "consume", lambda *_: asyncio.Event().wait())
    async with AsyncExitStack() as running:
        with monkeypatch.context() as fetching:
            harness.solo.is_ready = False
            fetching.setattr(Chain, "tip", lambda chain: chain.header(0))
            harness.a = await running.enter_async_context(again(harness, tmp_path))
            await harness.a.gateway.index_status.wait_until_current()
        harness.solo.is_ready = harness.a.solo.is_ready = True
        monkeypatch.setattr(index_status, "WAIT_S", 0.1)
        for reply in (
            await harness.a.get("/Patient?given=Anna"),
            await harness.a.post("/Patient", patient("Liz")),
            await EpcisClient(harness.a).get("/events"),
        ):
            assert (reply.status, b"still indexing" in reply.body) == (503, True), reply.body


@pytest.mark.parametrize("step", ["_begin", "_commit"], ids=["no effect", "took effect"])
async def test_intermittent_database_stops_no_task(harness: Harness, step: str) -> None:
    """Fails each distinct call stack that runs a transaction, the first time it occurs: either
    before the transaction, or after its commit, as if the server's response had timed out."""
    real, seen = getattr(Database, step), set()
    ours, epcis = harness.a.gateway.database, EpcisClient(harness.a)

    def refuse_once(database: Database, *arguments: Any, **options: Any) -> Any:
        place = tuple((frame.f_code, line) for frame, line in traceback.walk_stack(None))
        if database is ours and place not in seen:
            seen.add(place)
            if step == "_commit":
                arguments[0].commit()
            raise DatabaseProblem("database.unreachable")
        return real(database, *arguments, **options)

    async def retried(ask: Any, *arguments: Any) -> Any:
        async def attempt() -> Any:
            reply = await ask(*arguments)
            return reply.status != 503 and reply

        reply = await async_until(attempt, "a response other than 503", poll_s=0.02)
        assert reply.status < 300, reply.body
        return reply

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Database, step, refuse_once)
        liz = (await retried(harness.a.post, "/Patient", patient("Liz"))).document["id"]
        await retried(harness.a.post, "/Observation", observation(f"Patient/{liz}"))
        await retried(epcis.post, "/capture", document(event(1)))
        await retried(epcis.post, "/queries", {"name": "all", "query": {}})
        hook = {"dest": "http://127.0.0.1:1/", "schedule": {"month": "2", "dayOfMonth": "29"}}
        await retried(epcis.post, "/queries/all/subscriptions", hook)
        wallet = harness.wallet(bytes.fromhex(liz)[:16])
        consent = await harness.grant(wallet, valid_until_ms=harness.clock.now_ms + 86_400_000)
        await retried(harness.b.get, f"/Patient/{liz}")
        await harness.revoke(wallet, consent)
        for search in ("/Patient?family=Liz", f"/Observation?patient={liz}"):
            assert len((await retried(harness.a.get, search)).resources) == 1
        await erase(harness, wallet.principal)
        await async_until(lambda: harness.a.gateway.document()["epcis"]["events"] == 1)
        await recovered(harness)
    assert not harness.a.following.done()
    await async_until(
        lambda: asyncio.to_thread(lambda: not harness.a.gateway.supply.jobs.running())
    )
    stored = await asyncio.to_thread(all_rows, ours)
    assert len(stored["capture_job"]) == 1
    assert sorted(row[1] for row in stored["item"]) == [QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE]


@pytest.mark.guarantee("P60", "C18")
async def test_erasure_leaves_no_rows_and_no_bytes_in_sqlite(
    harness: Harness, tmp_path: Path
) -> None:
    async def tables() -> list[dict[str, list[tuple[Any, ...]]]]:
        for each in (harness.a, harness.b):
            assert (await each.get("/Practitioner?name=x")).status == 200
        await harness.settled()
        both = (harness.a.gateway.database, harness.b.gateway.database)
        return [await asyncio.to_thread(all_rows, each) for each in both]

    def files() -> bytes:
        return b"".join(
            on_disk(tmp_path / each.member / "gateway") for each in (harness.a, harness.b)
        )

    await harness.liz()
    before = await tables()
    notes = [observation(code={"text": f"canary {number}"}) for number in range(40)]
    reply = await harness.a.post("", transaction(patient("canary", "canary"), *notes))
    pseudonym = bytes.fromhex(reply.document["entry"][0]["response"]["location"].split("/")[1])[:16]
    await harness.grant(harness.wallet(pseudonym), valid_until_ms=harness.clock.now_ms + 86_400_000)
    assert (await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")).status == 200
    ours, _ = await tables()
    sealed = {
        row[-1]
        for name in ("category_key", "person", "consent_end")
        for row in ours[name]
        if row not in before[0][name]
    }
    assert len(sealed) == 3
    traces = {b"canary", *sealed}
    if harness.a.gateway.database.engine == "sqlite":
        assert all(each in files() for each in traces)
    await erase(harness, pseudonym)
    await harness.settled()
    assert not any(each in files() for each in (*traces, pseudonym, pseudonym.hex().encode()))
    for was, now in zip(before, await tables(), strict=True):
        assert not any(name.startswith("sqlite_stat") for name in now)
        kept = {name for name in now if len(now[name]) != len(was[name])}
        assert kept <= {"cursor", "erased_name"}
    on_chain = {
        record[-SUFFIX_BYTES:] for record, _ in RECORD.scan(harness.solo.store.state, pseudonym)
    }
    remembered = [{row[0] for row in each["erased_name"]} for each in await tables()]
    assert [len(each - on_chain) for each in remembered] == [1, 0]  # The patient number.
