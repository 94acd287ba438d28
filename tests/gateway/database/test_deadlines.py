"""Every wait for a PostgreSQL server that keeps its connections open but does not respond ends."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from unittest.mock import Mock

import pytest

from gateway.core import retry
from gateway.database import Database, DatabaseProblem, Keys, Rows, engines
from gateway.database.cursors import Cursors
from gateway.database.encrypted_map import EncryptedMap
from tests.support.databases import KEY, server
from tests.support.waiting import TIMEOUT_S, async_until, until

pytestmark = pytest.mark.long
SHORT_S = 0.2


@pytest.fixture
def database() -> Iterator[Database]:
    """A database with an idle connection for reading and another for writing."""
    url = f"{server().new_url()}&connect_timeout=2"
    with closing(engines.PostgresqlDatabase(url, Keys(KEY))) as opened:
        values = EncryptedMap(opened, "values")
        values.put(b"kept", b"1")
        assert len(values) == 1
        yield opened


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(20) as pool:
        yield pool


def code_of(threads: ThreadPoolExecutor, work: Callable[[], object]) -> str:
    """Returns the code of the problem that `work` raises. Fails instead of hanging with it."""
    error = threads.submit(work).exception(TIMEOUT_S)
    assert isinstance(error, DatabaseProblem), error
    return error.code


STEPS: dict[str, Callable[[Rows], object]] = {
    "query": lambda rows: rows.all("SELECT 1"),
    "statement": lambda rows: rows.run("DELETE FROM cursor"),
    "batch": lambda rows: rows.many("INSERT INTO cursor VALUES (?, 1)", [("a",), ("b",)]),
    "full send buffer": lambda rows: rows.all("SELECT length(?)", (bytes(1 << 20),)),
    "commit": lambda _: None,
    "rollback": lambda _: 1 / 0,
}


@pytest.mark.parametrize("step", STEPS)
def test_frozen_server_fails_every_step_of_a_transaction(
    database: Database, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    transaction = database.writing()
    rows = transaction.__enter__()

    def finish() -> None:
        with ExitStack() as stack:
            stack.push(transaction)
            STEPS[step](rows)

    with server().frozen(), monkeypatch.context() as patch:
        patch.setattr(engines, "RESPONSE_S", SHORT_S)
        with pytest.raises(DatabaseProblem, match="unreachable"):
            finish()
    assert database.is_unreachable()
    database.probe()
    assert (database.problem, Cursors(database).cursor("a")) == (None, 0)


async def test_idle_gateway_notices_a_frozen_server_and_its_recovery(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "RETRY_S_MAX", 0.01)
    watching = asyncio.create_task(retry.watch(Mock(in_thread=asyncio.to_thread), database))
    with server().frozen(), monkeypatch.context() as patch:
        patch.setattr(engines, "RESPONSE_S", SHORT_S)
        await async_until(database.is_unreachable)
    await async_until(lambda: database.problem is None)
    watching.cancel()
    await asyncio.wait([watching])


def test_commit_that_waits_for_a_standby_fails_and_can_be_retried(
    database: Database, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = EncryptedMap(database, "values")
    put = partial(values.put, b"late", b"2")
    with server().without_standby():
        with monkeypatch.context() as patch:
            patch.setattr(engines, "RESPONSE_S", SHORT_S)
            assert code_of(threads, put) == "database.unreachable"
        assert values.items() == [(b"kept", b"1")]
        assert database.is_unreachable(), "a successful read must not clear the problem"
        # The first writer waits for the lock of the abandoned commit, and the others give up.
        writers = [threads.submit(put) for _ in range(20)]
        until(lambda: sum(each.done() for each in writers) == 19)
    errors = [each.exception(TIMEOUT_S) for each in writers]
    assert Counter(map(type, errors)) == {DatabaseProblem: 19, type(None): 1}
    assert (values.items(), database.problem) == ([(b"kept", b"1"), (b"late", b"2")], None)


def test_addition_that_failed_but_took_effect_is_undone(
    database: Database, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = EncryptedMap(database, "values")
    with server().without_standby(), monkeypatch.context() as patch:
        patch.setattr(engines, "RESPONSE_S", SHORT_S)
        assert code_of(threads, partial(values.add, b"lost", b"2")) == "database.unreachable"
    until(lambda: values.get(b"lost"), "the abandoned commit")
    values.add(b"retried", b"2")
    database.probe()
    assert values.items() == [(b"kept", b"1"), (b"retried", b"2")]


async def test_stop_cuts_all_waits_short(
    database: Database, threads: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engines, "RESPONSE_S", 10 * TIMEOUT_S)
    monkeypatch.setattr(engines, "STOPPING_RESPONSE_S", SHORT_S)
    connect = Mock(side_effect=database._connect)
    monkeypatch.setattr(database, "_connect", connect)
    watching = asyncio.create_task(retry.watch(Mock(), database))
    await asyncio.sleep(0)
    with server().frozen():
        waiting = [threads.submit(each) for each in (database.ping, database.probe, database.probe)]
        watching.cancel()
        await asyncio.wait([watching])
        assert {type(each.exception(TIMEOUT_S)) for each in waiting} == {DatabaseProblem}
        assert code_of(threads, database.probe) == "database.unreachable"
        threads.submit(database.close).result(TIMEOUT_S)
    assert not connect.called
