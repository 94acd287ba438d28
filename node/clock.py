"""The node's clock interface, which the simulator replaces with virtual time."""

import time
from typing import Final, Protocol

from chain.block import Header
from chain.genesis import Parameters

JUMP_MS_MAX: Final = 3_600_000
"""How far a validator's wall clock may jump forward before the validator abstains."""
# Only Linux has CLOCK_BOOTTIME. On macOS, CLOCK_MONOTONIC also counts the time spent asleep.
_SINCE_BOOT: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class Clock(Protocol):
    """A monotonic clock for durations and a wall clock for timestamps."""

    def monotonic_s(self) -> float:
        """Returns seconds since an arbitrary point. The value never decreases."""

    def wall_ms(self) -> int:
        """Returns milliseconds since 1970-01-01 UTC."""

    def real_ms(self) -> int:
        """Returns `wall_ms` without the time that a test network has skipped. Sign-in uses this,
        because it is compared with the clocks of clients and identity providers."""

    def boot_ms(self) -> int:
        """Returns milliseconds since an arbitrary point, including any time that the machine was
        suspended. Setting the wall clock does not affect the value."""

    def cpu_s(self) -> float:
        """Returns the calling thread's CPU time. Compare values only within one blocking call."""


class MovableClock(Protocol):
    """What the API needs to move a development node's clock forward."""

    @property
    def advanced_ms(self) -> int:
        """The total time that the node has skipped."""

    async def advance_to(self, advanced_ms: int) -> None:
        """Sets that total, which must not decrease."""

    async def commit_block(self) -> None:
        """Commits a block at the new time."""


class SystemClock:
    """The operating system's clocks. `offset_ms` skews the wall clock for testing."""

    def __init__(self, offset_ms: int = 0) -> None:
        self._offset_ms = offset_ms
        self.advanced_ms = 0
        """The time that a test network has skipped. It passes like a suspension of the machine, so
        it is no jump."""

    def monotonic_s(self) -> float:
        return time.monotonic()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self._offset_ms + self.advanced_ms

    def real_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self._offset_ms

    def boot_ms(self) -> int:
        return time.clock_gettime_ns(_SINCE_BOOT) // 1_000_000 + self.advanced_ms

    def cpu_s(self) -> float:
        return time.thread_time()


class JumpDetector:
    """Detects that the wall clock has been set far forward since this object was created."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._booted_ms = clock.wall_ms() - clock.boot_ms()

    def has_jumped(self) -> bool:
        """Returns True while the wall clock has gained more than `JUMP_MS_MAX` in total."""
        return self._clock.wall_ms() - self._clock.boot_ms() - self._booted_ms > JUMP_MS_MAX


def next_block_ms(wall_ms: int, tip: Header) -> int:
    """Returns the timestamp for the block after `tip`. Block time must increase, so if the chain is
    ahead of the clock, it advances by one millisecond per block until the clock catches up."""
    return max(wall_ms, tip.timestamp_ms + 1)


def stands_still(wall_ms: int, tip: Header, parameters: Parameters) -> bool:
    """Returns whether block time is further ahead of the clock than a primary alone can push it."""
    return tip.timestamp_ms - wall_ms > parameters.timestamp_drift_ms_max
