"""The record index of a running gateway: time limits, superseded versions and hostile content."""

import asyncio
import json
from collections.abc import AsyncIterator
from itertools import pairwise
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import Mock

import pytest

from client.wallets.wallet import recipient
from gateway.core.contents import name_of
from gateway.core.fair_executor import THREADS
from gateway.database import DatabaseProblem, Rows, cursors
from gateway.database.connection import Connection
from gateway.index import record_index
from gateway.index.record_index_follower import RecordIndexUpdater
from gateway.index.search.matches import Matches
from gateway.records.writing import Destination
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import restricted_category
from node.backend import Busy
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, hide, observation, patient, served
from tests.gateway.http.helpers import erase


@pytest.fixture
async def harness(hospitals: Hospitals, tmp_path: Path, engine: str) -> AsyncIterator[Harness]:
    async with served(hospitals, tmp_path, engine=engine) as harness:
        yield harness


async def put_directly(harness: Harness, pseudonym: bytes, *contents: bytes) -> list[bytes]:
    """Writes as hospital A while bypassing its gateway, which would validate the content."""
    builder = harness.builder(harness.a.staff["service"])
    recipients = (recipient(harness.wallet(pseudonym)), harness.a.gateway.chain.recipient)
    key = builder.open_category(pseudonym, recipients)
    records = [builder.put(each, key) for each in contents]
    await harness.finish(builder)
    return records


async def test_endless_search_is_stopped(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    endless = "WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id FROM n) SELECT id FROM n"
    with monkeypatch.context() as patch:
        patch.setattr(Matches, "select", endless)
        patch.setattr(record_index, "SEARCH_S_MAX", 0.1)
        reply = await harness.a.get("/Observation?_summary=count", who="service")
    assert (reply.status, reply.reason) == (400, "search.too_costly")
    assert reply.issue["code"] == "too-costly"
    assert (await harness.a.get("/Observation", who="service")).document["total"] == 0


@pytest.mark.threads
async def test_conditional_write_does_not_wait_behind_its_callers_searches(
    harness: Harness,
) -> None:
    released, turns = Event(), harness.a.gateway.search_executor
    caller = harness.a.staff["service"].principal
    slow = [asyncio.create_task(turns.run(caller, released.wait)) for _ in range(THREADS)]
    try:
        headers = {"If-None-Exist": "identifier=1"}
        reply = await harness.a.post("/Patient", patient("Conn"), who="service", headers=headers)
    finally:
        released.set()
        await asyncio.gather(*slow)
    assert reply.status == 201


async def test_superseded_version_is_not_counted_while_the_index_lags(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet)
    monkeypatch.setattr(RecordIndexUpdater, "wants", lambda *_: False)

    async def counted() -> Any:
        return (await harness.b.get("/Observation?_summary=count", who="service")).document["total"]

    for method in ("PUT", "DELETE"):
        (found,) = (await harness.b.get(f"/Observation?patient={pseudonym.hex()}")).resources
        assert await counted() == 1
        path, amended = f"/Observation/{found['id']}", found | {"status": "amended"}
        reply = await (harness.a.put(path, amended) if method == "PUT" else harness.a.delete(path))
        assert reply.status in {200, 204}, reply.body
        assert await counted() == 0


@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH"])
async def test_a_condition_finds_an_own_record_whose_update_is_not_indexed_yet(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    """That happens if a write is committed after its timeout, or comes from the command line."""
    doctor = {"resourceType": "Practitioner", "identifier": [{"value": "7"}]}
    stored = (await harness.a.post("/Practitioner", doctor)).document
    await harness.settled()
    monkeypatch.setattr(RecordIndexUpdater, "wants", lambda *_: False)
    content = json.dumps(stored | {"gender": "other"}).encode()
    await harness.a.gateway.writer.amend(bytes.fromhex(stored["id"]), 2, content)
    path, resource, headers = "/Practitioner?identifier=7", doctor, {}
    if method == "POST":
        path, headers = "/Practitioner", {"If-None-Exist": "identifier=7"}
    elif method == "PATCH":
        resource = [{"op": "add", "path": "/active", "value": True}]
        headers = {"Content-Type": "application/json-patch+json"}
    reply = await harness.a.ask(method, path, resource=resource, headers=headers)
    assert (reply.status, reply.document.get("id")) == (200, stored["id"])


async def test_a_condition_finds_an_own_record_that_has_just_changed_its_category(
    harness: Harness,
) -> None:
    pseudonym, _ = await harness.liz()
    (found,) = (await harness.a.get(f"/Observation?patient={pseudonym.hex()}")).resources
    headers = {"If-None-Exist": f"patient={pseudonym.hex()}"}
    assert (await harness.a.post("/Observation", found, headers=headers)).status == 200
    await harness.settled()
    to, record = Destination(pseudonym, restricted_category(pseudonym)), bytes.fromhex(found["id"])
    content = json.dumps(found).encode()
    await harness.a.gateway.writer.write([to], lambda draft: draft.amend(to, record, 2, content))
    reply = await harness.a.post("/Observation", found, headers=headers)
    assert (reply.status, reply.document.get("id")) == (200, found["id"])


async def test_malformed_content_does_not_stop_indexing(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    records = await put_directly(
        harness,
        pseudonym,
        b"not JSON",
        rb'{"resourceType":"Obser\u0000vation"}',
        b'{"resourceType":"%s"}' % (b"X" * 70_000),
        rb'{"resourceType":"Observation","valueString":"\ud800"}',
        rb'{"resourceType":"Observation","id":"\u0000","valueString":"\u0000"}',
        b'{"resourceType":"Observation","valueQuantity":{"value":1e9999}}',
    )
    await harness.settled()
    known = await asyncio.to_thread(harness.a.gateway.record_index.known, records)
    assert [known[each].type for each in records] == [""] * 4 + ["Observation"] * 2
    for query, total in (("value-string=%00", 1), ("_id=%00", 0), ("code:text=%00", 0)):
        reply = await harness.a.get(f"/Observation?{query}&_summary=count", who="service")
        assert (reply.status, reply.document["total"]) == (200, total)


async def test_rows_and_cursor_change_atomically(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, _ = await harness.liz()
    monkeypatch.setattr(RecordIndexUpdater, "wants", lambda *_: False)
    content = json.dumps(observation(f"Patient/{pseudonym.hex()}")).encode()
    records, ours = await put_directly(harness, pseudonym, content), harness.a.gateway.record_index

    def stored() -> tuple[list[bytes], bool]:
        return list(ours.known(records)), harness.a.gateway.vault.cursor(
            record_index.CURSOR
        ) == 1_000

    advance = cursors.advance

    def full(rows: Rows, name: str, height: int) -> None:
        # Background tasks advance other cursors meanwhile, some in a database that cannot fail.
        if name == record_index.CURSOR:
            raise DatabaseProblem("database.full")
        advance(rows, name, height)

    with monkeypatch.context() as patch:
        patch.setattr(cursors, "advance", full)
        with pytest.raises(DatabaseProblem):
            await ours.index(records, 1_000)
    assert await asyncio.to_thread(stored) == ([], False)
    await ours.index(records, 1_000)
    assert await asyncio.to_thread(stored) == (records, True)


async def test_record_whose_key_is_not_fetched_yet_is_not_skipped(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, _ = await harness.liz()
    await harness.settled()
    monkeypatch.setattr(RecordIndexUpdater, "wants", lambda *_: False)
    records, ours = await put_directly(harness, pseudonym, b"{}"), harness.a.gateway.record_index
    await harness.settled()
    await asyncio.to_thread(harness.a.gateway.vault.forget, pseudonym)
    await asyncio.to_thread(harness.a.gateway.persons.forget, pseudonym)
    state = harness.solo.store.state
    name = name_of(records[0], queries.record(state, records[0]))
    epoch = patient_queries.epoch(state, name.owner, name.category, name.author, name.epoch)
    with monkeypatch.context() as patch:
        hide(harness, patch, epoch.seals)
        with pytest.raises(Busy):
            await ours.index(records)
    await ours.index(records)
    assert list(await asyncio.to_thread(ours.known, records)) == records


async def test_large_records_are_indexed_in_batches(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, _ = await harness.liz()
    await harness.settled()
    add = Mock(wraps=harness.a.gateway.record_index.add)
    monkeypatch.setattr(harness.a.gateway.record_index, "add", add)
    monkeypatch.setattr(record_index, "BATCH_BYTES", 2_000)
    await put_directly(harness, pseudonym, *[bytes(1_000)] * 5)
    await harness.settled()
    assert [len(each.args[0]) for each in add.call_args_list] == [2, 2, 1]


@pytest.mark.parametrize("extent", ["patient", "category"])
async def test_other_writes_need_not_wait_for_the_whole_of_a_long_erasure(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, extent: str
) -> None:
    pseudonym, _ = await harness.liz()
    records = await put_directly(harness, pseudonym, *[b'{"resourceType":"Basic"}'] * 5)
    await harness.settled()
    gateway = harness.a.gateway
    index, commit = gateway.record_index._index, gateway.database._commit
    counts = [len(gateway.record_index)]

    def counting(connection: Connection) -> None:
        if connection.changed:  # A reader's snapshot can be older than the last write.
            counts.append(index.count(connection))
        commit(connection)

    monkeypatch.setattr(record_index, "BATCH_RECORDS_MAX", 2)
    monkeypatch.setattr(gateway.database, "_commit", counting)
    category = gateway.record_index.known(records)[records[0]].category
    await erase(harness, pseudonym, category=category if extent == "category" else None)
    await harness.settled()
    assert counts[0] - counts[-1] >= 5
    assert max(before - after for before, after in pairwise(counts)) <= 2
