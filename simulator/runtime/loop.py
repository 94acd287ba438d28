"""A single-threaded event loop with virtual time, which jumps to the next timer when idle.

Each callback belongs to a simulated process (`Owner`), which can be paused as if by SIGSTOP.
"""

import asyncio
from asyncio import events
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from functools import partial
from heapq import heappop, heappush
from math import ceil
from typing import Any, Final, Never

from msgspec import Struct

CALLBACKS_PER_INSTANT_MAX: Final = 200_000
"""Running more callbacks than this without time passing counts as a livelock."""
_US: Final = 1_000_000


class Call(Struct, eq=False):
    """A scheduled callback; a minimal replacement for `asyncio.Handle`."""

    callback: Callable[..., object]
    args: tuple[Any, ...]
    context: Context
    is_cancelled: bool = False

    def cancel(self) -> None:
        self.is_cancelled = True
        self.callback, self.args = _nothing, ()

    @property
    def name(self) -> str:
        """The callback's name, without memory addresses so that traces are reproducible."""
        callback = self.callback
        while isinstance(callback, partial):
            callback = callback.func
        return getattr(callback, "__qualname__", type(callback).__qualname__)


def _nothing() -> None:
    """Takes the place of a canceled callback, which can then be garbage collected."""


class Owner:
    """A simulated process that owns callbacks, so that the loop can pause them together."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.paused = False
        self.unpaid_bytes = 0
        """The bytes that the process has handled but not yet spent simulated CPU time on."""
        self.parked: list[Call] = []


OWNER: Final[ContextVar[Owner | None]] = ContextVar("owner", default=None)


class Stuck(Exception):  # noqa: N818 - named for the condition
    """The loop is in a deadlock or a livelock."""


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop with virtual time in whole microseconds. Timers wait at least 1 microsecond."""

    def __init__(self) -> None:
        super().__init__()
        self.now_us = 0
        self.skipped_us = 0
        """The time that `Simulation.skip` has added to all clocks, on top of `now_us`."""
        self.failures: list[dict[str, Any]] = []
        """Errors passed to the exception handler, such as exceptions raised by callbacks."""
        self._waiting: deque[Call] = deque()
        self._timers: list[tuple[int, int, Call]] = []
        self._sequence = 0
        self._callbacks_this_instant = 0
        self._is_halted = False
        self.set_exception_handler(lambda _, context: self.failures.append(context))

    def time(self) -> float:
        return self.now_us / _US

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Call:
        call = Call(callback, args, context or copy_context())
        self._waiting.append(call)
        return call

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> Call:
        """Schedules a callback at `when` seconds. Simultaneous timers run in creation order."""
        due_us = ceil(when * _US - 0.001)
        return self.schedule(due_us, Call(callback, args, context or copy_context()))

    def schedule(self, due_us: int, call: Call) -> Call:
        """Schedules `call` at a time given in microseconds."""
        if due_us <= self.now_us:
            due_us = self.now_us + 1
        self._sequence += 1
        heappush(self._timers, (due_us, self._sequence, call))
        return call

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> Call:
        return self.call_at(self.now_us / _US + delay, callback, *args, context=context)

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Never:
        del callback, args, context
        raise RuntimeError("threads cannot be used in a simulation")

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Any, *args: Any
    ) -> Never:
        del executor, func, args
        raise RuntimeError("threads cannot be used in a simulation")

    def _refuse_sockets(self, *_: Any, **__: Any) -> Never:
        raise RuntimeError(
            "sockets cannot be used in a simulation, and its nodes have no addresses; "
            "to connect a client to real nodes, use the medlock_network fixture"
        )

    getaddrinfo = sock_connect = create_connection = create_server = _refuse_sockets

    def pause(self, owner: Owner) -> None:
        """Suspends the callbacks of the simulated process `owner`."""
        owner.paused = True

    def resume(self, owner: Owner) -> None:
        """Reschedules the suspended callbacks of the simulated process `owner`, in order."""
        owner.paused = False
        parked, owner.parked = owner.parked, []
        self._waiting.extend(parked)

    def halt(self) -> None:
        """Makes `run_until` return after the current callback."""
        self._is_halted = True

    def run_until(self, until_us: int, condition: Callable[[], bool] | None = None) -> bool:
        """Runs the loop until the virtual time `until_us`, and returns whether it stopped early. It
        stops early if a callback calls `halt` or makes `condition` true. Raises `Stuck` on a
        livelock.
        """
        self._callbacks_this_instant = 0
        self._is_halted = False
        waiting, timers = self._waiting, self._timers
        with self._running():
            while not (self._is_halted or (condition is not None and condition())):
                if waiting:
                    self._run(waiting.popleft())
                elif timers and timers[0][0] <= until_us:
                    self._run(self._next_timer())
                else:
                    self.now_us = max(self.now_us, until_us)
                    return False
            return True

    def settle(self) -> None:
        """Runs all callbacks due at the current virtual time, even if one halts the loop."""
        while self.run_until(self.now_us):
            pass

    def run(self, condition: Callable[[], bool]) -> None:
        """Runs until `condition` is true, with no time limit. Raises `Stuck` on a deadlock."""
        with self._running():
            while not condition():
                if not self._waiting and not self._timers:
                    raise Stuck("deadlock: no callback is ready and no timer is set")
                self._run(self._waiting.popleft() if self._waiting else self._next_timer())

    def _next_timer(self) -> Call:
        """Removes the earliest timer and advances the time to it."""
        due_us, _, call = heappop(self._timers)
        if due_us > self.now_us:
            self.now_us = due_us
            self._callbacks_this_instant = 0
        return call

    def _run(self, call: Call) -> None:
        if call.is_cancelled:
            return
        owner = call.context.get(OWNER)
        if owner is not None and owner.paused:
            owner.parked.append(call)
            return
        self._callbacks_this_instant += 1
        if self._callbacks_this_instant > CALLBACKS_PER_INSTANT_MAX:
            description = f"livelock at {self.time():.6f} s: {call.name} and others never wait"
            raise Stuck(description)
        try:
            call.context.run(call.callback, *call.args)
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as failure:  # noqa: BLE001 - passed to the exception handler
            message = f"exception in callback {call.name}"
            self.call_exception_handler({"message": message, "exception": failure})

    @contextmanager
    def _running(self) -> Iterator[None]:
        """Makes this the running loop, even inside a test that has its own loop."""
        outer = events._get_running_loop()  # noqa: SLF001 - as asyncio's own loops do
        assert outer is not self, "the simulation is already running"
        # A thread can have only one current task, even across loops.
        task = None if outer is None else asyncio.current_task(outer)
        if task:
            asyncio._leave_task(task.get_loop(), task)  # noqa: SLF001
        events._set_running_loop(self)  # noqa: SLF001
        try:
            yield
        finally:
            events._set_running_loop(outer)  # noqa: SLF001
            if task:
                asyncio._enter_task(task.get_loop(), task)  # noqa: SLF001
