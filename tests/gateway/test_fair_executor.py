"""Tests that no caller can keep others from searching."""

import asyncio
from contextlib import closing
from threading import Event

from gateway.core.fair_executor import CALLER_THREADS_MAX, THREADS, FairExecutor
from tests.gateway.harness import SOON_S
from tests.support.waiting import async_until


async def test_caller_gets_no_extra_threads_by_retrying_or_disconnecting() -> None:
    released, started = Event(), list[None]()

    def slow() -> None:
        started.append(None)
        released.wait()

    with closing(FairExecutor()) as executor:
        greedy = [asyncio.create_task(executor.run(b"greedy", slow)) for _ in range(3 * THREADS)]
        try:
            await async_until(lambda: len(started) >= CALLER_THREADS_MAX)
            for each in greedy[:THREADS]:
                each.cancel()
            for _ in range(3):
                assert await asyncio.wait_for(executor.run(b"other", lambda: 7), SOON_S) == 7
            assert len(started) == CALLER_THREADS_MAX
        finally:
            released.set()
            await asyncio.gather(*greedy, return_exceptions=True)
    assert len(started) == CALLER_THREADS_MAX + 2 * THREADS
