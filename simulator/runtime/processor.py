"""A simulated CPU on which work takes time in proportion to the bytes that a node handles.

Each connection and worker pool has a queue. The queues are served round robin, as a real machine
shares its time among sockets and threads.
"""

from collections.abc import Callable, Hashable
from contextvars import Context
from typing import Final

from limits.queue import FairQueue
from simulator.runtime.loop import OWNER, Call, Owner, VirtualLoop

FRAME_BYTES: Final = 1_000
"""The measured fixed CPU cost of a frame, which equals that of handling this many bytes."""
SIGNATURE_BYTES: Final = 3_000
_WAITING_MAX: Final = 1 << 60
"""The CPU's queue limit, effectively infinite because connections limit their own queues."""
Finish = Callable[[], None]


def handle_bytes(count: int) -> None:
    """Adds the CPU time for handling `count` bytes to the current simulated process, if any."""
    owner = OWNER.get()
    if owner is not None:
        owner.unpaid_bytes += count


class Processor:
    """The CPU of one node process."""

    def __init__(
        self, loop: VirtualLoop, owner: Owner, context: Context, ms_per_mb: Callable[[], float]
    ) -> None:
        """Creates the CPU of the simulated process `owner`, whose callbacks run in `context`.
        `ms_per_mb` returns the current CPU time per megabyte handled; 0 makes all work instant."""
        self._loop = loop
        self._owner = owner
        self._context = context
        self._ms_per_mb = ms_per_mb
        self._waiting: FairQueue[Hashable, Callable[[], Finish | None]] = FairQueue(_WAITING_MAX)
        self._is_busy = False

    @property
    def is_free(self) -> bool:
        """Whether the CPU is idle and its speed is unlimited, so that work need not be queued."""
        return not (self._is_busy or self._ms_per_mb())

    def take(self, queue: Hashable, job: Callable[[], Finish | None]) -> None:
        """Runs `job` on the simulated CPU, or adds it to `queue` if the CPU is busy. If `job`
        returns a callback, that is called once the job's CPU time has passed."""
        if self._is_busy:
            self._waiting.put(queue, job)
        else:
            self._is_busy = True
            self._owner.unpaid_bytes = 0  # the CPU was idle, so earlier work is free
            self._run(job)

    def _next(self, finish: Finish | None) -> None:
        if finish is not None:
            finish()
        turn = self._waiting.take()
        if turn is None:
            self._is_busy = False
        else:
            self._run(turn[1])

    def _run(self, job: Callable[[], Finish | None]) -> None:
        finish = job()
        # Work done outside a job, such as sending, is charged to the next job.
        handled, self._owner.unpaid_bytes = self._owner.unpaid_bytes, 0
        took_us = round(handled * self._ms_per_mb() / 1_000)
        due_us = self._loop.now_us + took_us
        self._loop.schedule(due_us, Call(self._next, (finish,), self._context))
