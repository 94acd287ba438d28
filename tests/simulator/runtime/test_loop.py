"""The virtual event loop: time jumps, ordering, pauses and deadlock detection."""

import asyncio
from collections.abc import Iterator
from contextvars import copy_context
from functools import partial

import pytest

from simulator.runtime.loop import OWNER, Owner, Stuck, VirtualLoop


@pytest.fixture
def loop() -> Iterator[VirtualLoop]:
    made = VirtualLoop()
    yield made
    made.close()


def test_hour_passes_without_sleeping(loop: VirtualLoop) -> None:
    task = loop.create_task(asyncio.sleep(3_600, "rested"))
    assert loop.run_until(4_000_000_000, task.done)
    assert loop.time() == pytest.approx(3_600)
    assert task.result() == "rested"


def test_timers_run_by_due_time_then_creation_order(loop: VirtualLoop) -> None:
    seen: list[str] = []
    for name, at in (("c", 2.0), ("a", 1.0), ("b", 1.0)):
        loop.call_at(at, seen.append, name)
    loop.run_until(3_000_000)
    assert seen == ["a", "b", "c"]
    assert loop.now_us == 3_000_000


def test_timer_waits_until_it_is_due(loop: VirtualLoop) -> None:
    seen: list[str] = []
    loop.call_later(1.5, seen.append, "late")
    assert not loop.run_until(1_000_000)
    assert seen == []
    loop.run_until(2_000_000)
    assert seen == ["late"]


def test_canceled_timer_never_runs(loop: VirtualLoop) -> None:
    seen: list[str] = []
    loop.call_later(1, seen.append, "cancelled").cancel()
    loop.run_until(2_000_000)
    assert seen == []


def test_zero_delay_timer_advances_time(loop: VirtualLoop) -> None:
    loop.call_later(0, lambda: None)
    loop.run_until(1_000_000, lambda: loop.now_us > 0)
    assert loop.now_us == 1


def test_paused_owner_resumes_its_callbacks_in_order(loop: VirtualLoop) -> None:
    seen: list[str] = []
    owner, context = Owner("a"), copy_context()
    context.run(OWNER.set, owner)
    loop.call_later(1, seen.append, "its timer", context=context)
    loop.call_later(2, seen.append, "its second timer", context=context)
    loop.call_later(1, seen.append, "another's timer")
    loop.pause(owner)
    loop.run_until(5_000_000)
    assert seen == ["another's timer"]
    loop.resume(owner)
    loop.run_until(5_000_000)
    assert seen == ["another's timer", "its timer", "its second timer"]


def test_deadlock_raises(loop: VirtualLoop) -> None:
    with pytest.raises(Stuck, match="deadlock"):
        loop.run(loop.create_future().done)


def test_livelock_raises(loop: VirtualLoop) -> None:

    def again() -> None:
        loop.call_soon(again)

    again()
    with pytest.raises(Stuck, match="livelock"):
        loop.run_until(1_000_000)


def test_rejects_threads(loop: VirtualLoop) -> None:
    with pytest.raises(RuntimeError, match="threads cannot be used"):
        loop.run_in_executor(None, print)
    with pytest.raises(RuntimeError, match="threads cannot be used"):
        loop.call_soon_threadsafe(print)


async def test_runs_inside_another_loop(loop: VirtualLoop) -> None:
    outer = asyncio.get_running_loop()
    task = loop.create_task(asyncio.sleep(10, asyncio.current_task()))
    loop.run_until(20_000_000)
    assert task.done()
    assert asyncio.get_running_loop() is outer


def test_halt_stops_run_until_but_not_settle(loop: VirtualLoop) -> None:
    seen: list[str] = []
    for callback in (loop.halt, lambda: seen.append("after")):
        loop.call_soon(callback)
    assert loop.run_until(1_000_000)
    assert seen == []
    assert loop.now_us == 0
    loop.call_soon(loop.halt)
    loop.call_soon(seen.append, "last")
    loop.settle()
    assert seen == ["after", "last"]


def test_callback_errors_have_reproducible_messages(
    loop: VirtualLoop,
) -> None:
    """The messages are hashed into the trace, so they must not contain memory addresses."""

    class Machine:
        def fail(self, why: str) -> None:
            raise ValueError(why)

    loop.call_soon(partial(Machine().fail, "broken"))
    loop.run_until(1)
    (failure,) = loop.failures
    assert failure["message"].startswith("exception in callback ")
    assert failure["message"].endswith("Machine.fail")
    assert isinstance(failure["exception"], ValueError)
