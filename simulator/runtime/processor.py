"""The processor of a simulated machine: what a node does takes time, by the bytes that it handles.

Frames and work wait for their turn. Each connection and each pool of workers has a queue, and these
are served in turn, as a real machine shares its time among sockets and threads.
"""

from collections.abc import Callable, Hashable
from contextvars import Context
from typing import Final

from limits.queue import FairQueue
from simulator.runtime.loop import OWNER, Owner, VirtualLoop

FRAME_BYTES: Final = 1_000
"""What a frame costs beside its own bytes, and so for the next one: measured on a node, in the time
that it takes for a byte."""
SIGNATURE_BYTES: Final = 3_000
_WAITING_MAX: Final = 1 << 60
"""Connections limit what waits; see `simulator.runtime.network`."""
Finish = Callable[[], None]


def handle_bytes(count: int) -> None:
    """The process that runs now, if any, has received, sent, verified or written so much."""
    owner = OWNER.get()
    if owner is not None:
        owner.unpaid_bytes += count


class Processor:
    """One for each process of a node."""

    def __init__(
        self, loop: VirtualLoop, owner: Owner, context: Context, ms_per_mb: Callable[[], float]
    ) -> None:
        """`ms_per_mb` is asked again and again; while it is 0 nothing takes time."""
        self._loop = loop
        self._owner = owner
        self._context = context
        self._ms_per_mb = ms_per_mb
        self._waiting: FairQueue[Hashable, Callable[[], Finish | None]] = FairQueue(_WAITING_MAX)
        self._is_busy = False

    @property
    def is_free(self) -> bool:
        """True where nothing has to wait, nor takes time."""
        return not (self._is_busy or self._ms_per_mb())

    def take(self, queue: Hashable, job: Callable[[], Finish | None]) -> None:
        """Calls `job` when it is the turn of `queue`, and what `job` returns once the time for it
        has passed."""
        self._waiting.put(queue, job)
        if not self._is_busy:
            self._is_busy = True
            self._owner.unpaid_bytes = 0  # there was time for it
            self._next(None)

    def _next(self, finish: Finish | None) -> None:
        if finish is not None:
            finish()
        turn = self._waiting.take()
        if turn is None:
            self._is_busy = False
            return
        _, job = turn
        finish = job()
        # What the node does besides, such as sending, is paid for by who comes next.
        handled, self._owner.unpaid_bytes = self._owner.unpaid_bytes, 0
        took_us = round(handled * self._ms_per_mb() / 1_000)
        due_us = self._loop.now_us + took_us
        self._loop.call_at_us(due_us, self._next, finish, context=self._context)
