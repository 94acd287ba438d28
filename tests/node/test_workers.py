"""The event loop runs small work itself, waits briefly for short steps, and never for a lock."""

import asyncio
import gc
import threading
import time
import weakref
from contextlib import closing, suppress

import pytest

from node import workers as pools
from node.workers import ThreadWorkers, run_sized
from tests.support.waiting import TIMEOUT_S, async_until


async def test_small_work_runs_in_the_event_loop_unless_its_lock_is_taken() -> None:
    workers, lock, here = ThreadWorkers(2), threading.RLock(), threading.get_ident()

    def locked() -> int:
        with lock:
            return threading.get_ident()

    assert await run_sized(workers, locked, is_small=True, lock=lock) == here
    assert await run_sized(workers, locked, is_small=False, lock=lock) != here
    taken, release = threading.Event(), threading.Event()

    def erase() -> None:
        with lock:
            taken.set()
            release.wait()

    erasure = asyncio.ensure_future(workers.run(erase))
    await asyncio.to_thread(taken.wait)
    waiting = asyncio.ensure_future(run_sized(workers, locked, is_small=True, lock=lock))
    await asyncio.sleep(0)  # This would never return if the event loop waited for the lock.
    release.set()
    assert await waiting != here
    await erasure
    workers.close()


@pytest.fixture
def pool():
    with closing(ThreadWorkers(4)) as made:
        yield made


async def test_short_steps_run_one_at_a_time(pool, monkeypatch) -> None:
    monkeypatch.setattr(pools, "STANDSTILL_S", TIMEOUT_S)
    running, counts = set(), []

    def step() -> None:
        running.add(threading.get_ident())
        time.sleep(0.002)
        counts.append(len(running))
        running.remove(threading.get_ident())

    await asyncio.gather(*(pool.run_in_turn(step) for _ in range(8)))
    assert counts == [1] * 8


async def test_steps_that_wait_for_a_server_overlap(monkeypatch) -> None:
    monkeypatch.setattr(pools, "STANDSTILL_S", 2 * TIMEOUT_S)
    both = threading.Barrier(2, timeout=TIMEOUT_S)
    with closing(ThreadWorkers(2, takes_turns=lambda: False)) as pool:
        arrivals = await asyncio.gather(pool.run_in_turn(both.wait), pool.run_in_turn(both.wait))
    assert sorted(arrivals) == [0, 1]


async def test_the_event_loop_turns_between_the_steps_of_a_crowd(pool) -> None:
    done = []

    async def request() -> None:
        for _ in range(20):
            done.append(await pool.run_in_turn(lambda: time.sleep(pools.STANDSTILL_S / 4)))

    crowd, by_turn = asyncio.gather(*(request() for _ in range(3))), [0]
    while not crowd.done():
        await asyncio.sleep(0)
        by_turn.append(len(done) - sum(by_turn))
    assert max(by_turn) <= 8


async def test_the_event_loop_waits_for_no_step_while_one_hangs(pool, monkeypatch) -> None:
    release = threading.Event()
    hung = asyncio.create_task(pool.run_in_turn(release.wait))
    await asyncio.sleep(0)
    monkeypatch.setattr(pools, "STANDSTILL_S", 2 * TIMEOUT_S)
    # Only the event loop can end this step, so waiting for it would make it fail.
    asyncio.get_running_loop().call_soon(release.set)
    assert await pool.run_in_turn(lambda: release.wait(TIMEOUT_S))
    await hung


@pytest.mark.parametrize("fails", [False, True])
async def test_nothing_of_a_step_outlives_its_request(pool, fails) -> None:
    class Plaintext:
        pass

    kept = weakref.WeakSet()

    def step() -> Plaintext:
        plaintext = Plaintext()
        kept.add(plaintext)
        if fails:
            raise LookupError
        return plaintext

    gc.disable()
    try:
        with suppress(LookupError):
            await pool.run_in_turn(step)
        await async_until(lambda: not kept)
    finally:
        gc.enable()
