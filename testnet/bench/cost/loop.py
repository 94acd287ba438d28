"""An event loop in which nodes with real sockets and files do the same work in every run."""

import asyncio
import selectors
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest.mock import patch

EPOCH_S: Final = 1_767_268_800
"""The time at which the virtual clock starts: noon UTC on January 1, 2026."""
TURN_S: Final = 1e-7
"""The virtual time that one turn of the loop takes, so that no two turns see the same time."""
IDLE_WAIT_S: Final = 0.002
BUSY_WAIT_S: Final = 0.25


class VirtualClock(selectors.DefaultSelector):
    """A selector that skips ahead to the next timer when no socket has anything to report."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 1_000.0
        self.slept_s = 0.0
        """The virtual time that all tasks have spent waiting for timers."""
        self._real_wait_s = IDLE_WAIT_S

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(0 if timeout == 0 else self._real_wait_s)
        self._sleep(0.0 if ready else timeout or 0.0)
        return ready

    def _sleep(self, seconds: float) -> None:
        self.slept_s += seconds
        self.now_s += seconds or TURN_S

    @contextmanager
    def expecting_traffic(self) -> Iterator[None]:
        """Waits longer in real time before skipping ahead. A busy kernel can deliver a packet late,
        which must not count as waiting for a timer."""
        self._real_wait_s = BUSY_WAIT_S
        try:
            yield
        finally:
            self._real_wait_s = IDLE_WAIT_S

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Replaces the clocks of the `time` module with this one."""
        with patch.multiple(
            time,
            sleep=self._sleep,
            monotonic=lambda: self.now_s,
            thread_time=lambda: 0.0,
            time=lambda: EPOCH_S + self.now_s,
            time_ns=lambda: int((EPOCH_S + self.now_s) * 1e9),
        ):
            yield


class OneThreadLoop(asyncio.SelectorEventLoop):
    """Runs the work of worker threads in the loop's next turn, where the profiler sees it."""

    def run_in_executor(  # type: ignore[override]
        self, _: object, work: Callable[..., Any], *arguments: Any
    ) -> asyncio.Future[Any]:
        async def run() -> Any:
            return work(*arguments)

        return self.create_task(run())
