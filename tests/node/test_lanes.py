"""Long work does not keep short work waiting."""

import asyncio
import threading
import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from node.lanes import LONG_REQUESTS_MAX, LONG_S, OVERRUNS_MAX, Lanes, RequestLane
from tests.support.waiting import TIMEOUT_S, async_until

pytestmark = pytest.mark.threads


class Held:
    """Steps that run until the test releases them."""

    def __init__(self) -> None:
        self.started: list[object] = []
        self.released = threading.Event()

    def start(self, lane: Lanes | RequestLane, name: object) -> asyncio.Task:
        def step() -> None:
            self.started.append(name)
            assert self.released.wait(TIMEOUT_S)

        return asyncio.create_task(lane.run(step))


@pytest.fixture
def lanes() -> Iterator[Lanes]:
    with closing(Lanes(1)) as made:
        yield made


def compute() -> None:
    started_s = time.thread_time()
    while time.thread_time() - started_s <= LONG_S:
        pass


async def long_request(lanes: Lanes, caller: object) -> RequestLane:
    lane = RequestLane(lanes, caller)
    await lane.run(compute)
    return lane


async def test_a_short_step_runs_while_all_long_places_are_taken(lanes: Lanes) -> None:
    held = Held()
    known = [await long_request(lanes, caller) for caller in range(LONG_REQUESTS_MAX + 3)]
    tasks = [held.start(lane, "known") for lane in known]
    tasks += [held.start(lanes, "unexpected") for _ in range(OVERRUNS_MAX)]
    await async_until(lambda: len(held.started) == LONG_REQUESTS_MAX + OVERRUNS_MAX)
    assert await RequestLane(lanes, 0).run(lambda: "short") == "short"
    assert not any(task.done() for task in tasks)
    held.released.set()
    await asyncio.gather(*tasks)


async def test_one_callers_long_requests_take_turns_and_delay_no_other_caller(lanes: Lanes) -> None:
    held = Held()
    requests = [await long_request(lanes, "importer") for _ in range(LONG_REQUESTS_MAX)]
    tasks = [held.start(lane, "importer") for lane in requests]
    tasks.append(held.start(await long_request(lanes, "clinician"), "clinician"))
    await async_until(lambda: len(held.started) >= 2)
    assert sorted(held.started) == ["clinician", "importer"]
    held.released.set()
    await asyncio.gather(*tasks)


async def test_a_request_that_has_only_waited_stays_short(lanes: Lanes) -> None:
    held, waited = Held(), RequestLane(lanes, "feed")
    await waited.run(lambda: time.sleep(2 * LONG_S))
    task = held.start(await long_request(lanes, "feed"), "long")
    await async_until(lambda: held.started)
    assert await waited.run(lambda: "short") == "short"
    assert not task.done()
    held.released.set()
    await task


async def test_failed_and_canceled_steps_free_their_places(lanes: Lanes) -> None:
    held, lane = Held(), await long_request(lanes, "importer")
    for workers in (lanes, lane):
        with pytest.raises(ZeroDivisionError):
            await workers.run(lambda: 1 / 0)
        held.started.clear()
        task = held.start(workers, "canceled")
        await async_until(lambda: held.started)
        task.cancel()
        assert await workers.run(lambda: "next") == "next"
    held.released.set()
