"""The clock and worker pools of a simulated machine."""

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final

from simulator.runtime.loop import OWNER, VirtualLoop
from simulator.runtime.power_loss import Power
from simulator.runtime.processor import SIGNATURE_BYTES, Processor

SIGNATURE_S: Final = 100e-6
"""The CPU time that a simulated clock shows for one signature."""
EPOCH_MS: Final = 1_700_000_000_000
"""The Unix time at which every simulation starts, in milliseconds."""


class MachineClock:
    """A simulated `node.clock.Clock`. Its monotonic and wall time drift, and wall time can jump.

    Time added by `Simulation.skip` is not subject to drift.
    """

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.offset_ms = 0
        self.ahead_ms_max = 0
        """The furthest that the wall time has ever been set ahead of the true time."""
        self.drift_ppm = 0
        self.suspended_ms = 0
        """How much of `offset_ms` passed while the machine was suspended, and so is no jump."""

    def monotonic_s(self) -> float:
        loop = self._loop
        return loop.now_us * (1_000_000 + self.drift_ppm) / 1e12 + loop.skipped_us / 1e6

    def wall_ms(self) -> int:
        return self._drifted_ms() + self.offset_ms

    def real_ms(self) -> int:
        return self.wall_ms()

    def boot_ms(self) -> int:
        return self._drifted_ms() + self.suspended_ms

    def cpu_s(self) -> float:
        owner = OWNER.get()
        return 0.0 if owner is None else owner.unpaid_bytes * SIGNATURE_S / SIGNATURE_BYTES

    def latest_ms(self) -> int:
        """Returns an upper bound on the wall times that this clock has shown."""
        return self._drifted_ms() + self.ahead_ms_max

    def shift(self, offset_ms: int) -> None:
        """Sets the offset of the wall time from the true time."""
        self.offset_ms = offset_ms
        self.ahead_ms_max = max(self.ahead_ms_max, offset_ms)

    def _drifted_ms(self) -> int:
        loop = self._loop
        begun_ms = EPOCH_MS + loop.skipped_us // 1_000
        return begun_ms + loop.now_us * (1_000_000 + self.drift_ppm) // 1_000_000_000


class InlineWorkers:
    """A simulated `node.workers.Workers` that runs jobs on the event loop instead of in threads.

    Virtual time may pass before or after a job, so that a crash or another event can occur on
    either side of it.
    """

    def __init__(
        self, power: Power, rng: Random, slowness: Callable[[], float], processor: Processor
    ) -> None:
        """Creates a worker pool whose jobs run on the simulated CPU `processor` until `power` is
        cut. `slowness` returns the factor by which the machine is slowed down, normally 1.0."""
        self._power = power
        self._rng = rng
        self._slowness = slowness
        self._processor = processor

    async def run[T](self, work: Callable[[], T]) -> T:
        if not self._processor.is_free:
            return await self._run_queued(work)
        draw = self._rng.random()
        slowness = self._slowness()
        wait_s = draw * 0.002 * slowness
        if draw < 0.5 and slowness <= 1.0:
            self._power.spend("work")
            return work()
        if draw < 0.75:
            await asyncio.sleep(wait_s)
            self._power.spend("work")
            return work()
        self._power.spend("work")
        result = work()
        await asyncio.sleep(wait_s)
        return result

    async def _run_queued[T](self, work: Callable[[], T]) -> T:
        """Runs `work` on the simulated CPU, with a delay proportional to the bytes it handles."""
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def finish(resolve: Callable[[Any], None], outcome: object) -> None:
            if not done.done():
                resolve(outcome)

        def job() -> Callable[[], None] | None:
            if done.done():
                return None  # the caller was canceled
            try:
                self._power.spend("work")
                return partial(finish, done.set_result, work())
            except BaseException as failure:  # noqa: BLE001 - re-raised in the caller
                return partial(finish, done.set_exception, failure)

        self._processor.take(self, job)
        return await done
