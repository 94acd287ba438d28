"""The node's clock interface, which the simulator replaces with virtual time."""

import time
from typing import Protocol

from chain.block import Header


class Clock(Protocol):
    """A monotonic clock for durations and a wall clock for timestamps."""

    def monotonic_s(self) -> float:
        """Returns seconds since an arbitrary point. The value never decreases."""

    def wall_ms(self) -> int:
        """Returns milliseconds since 1970-01-01 UTC."""

    def cpu_s(self) -> float:
        """Returns the calling thread's CPU time. Compare values only within one blocking call."""


class SystemClock:
    """The operating system's clocks. `offset_ms` skews the wall clock for testing."""

    def __init__(self, offset_ms: int = 0) -> None:
        self._offset_ms = offset_ms

    def monotonic_s(self) -> float:
        return time.monotonic()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self._offset_ms

    def cpu_s(self) -> float:
        return time.thread_time()


def next_block_ms(wall_ms: int, tip: Header) -> int:
    """Returns the timestamp for the block after `tip`. Block time must increase, so if the chain is
    ahead of the clock, it advances by one millisecond per block until the clock catches up."""
    return max(wall_ms, tip.timestamp_ms + 1)
