"""Locks and semaphores with a time limit for waiting behind other requests.

Each holder of a lock finishes within its own deadline. Without a limit on waiting, the last of a
hundred waiters could still wait a hundred times that long.
"""

import asyncio
from collections.abc import AsyncIterator, Hashable, Iterable
from contextlib import asynccontextmanager
from typing import Final, Literal

from node.backend import Busy

TURN_S_MAX: Final = 30.0
"""How many seconds a request may wait for a lock. After that, it fails with `Busy`."""


@asynccontextmanager
async def awaiting_turn() -> AsyncIterator[None]:
    """Raises `Busy` if the enclosed wait takes longer than `TURN_S_MAX`."""
    try:
        async with asyncio.timeout(TURN_S_MAX):
            yield
    except TimeoutError:
        raise Busy("gateway.busy", "the gateway is still working on earlier requests") from None


class TimedSemaphore(asyncio.Semaphore):
    """A semaphore that raises `Busy` if a request waits too long to acquire it."""

    async def acquire(self) -> Literal[True]:
        async with awaiting_turn():
            return await super().acquire()


class KeyedLocks:
    """A set of locks, one for each value such as a patient number, so that only requests for the
    same value wait for each other."""

    def __init__(self) -> None:
        self._claimed: set[Hashable] = set()
        self._released = asyncio.Condition()

    @asynccontextmanager
    async def claimed(self, keys: Iterable[Hashable]) -> AsyncIterator[None]:
        """Locks all of `keys` at once. Raises `Busy` after waiting too long."""
        wanted = set(keys)
        async with awaiting_turn(), self._released:
            await self._released.wait_for(lambda: self._claimed.isdisjoint(wanted))
            self._claimed |= wanted
        try:
            yield
        finally:
            self._claimed -= wanted
            async with self._released:
                self._released.notify_all()
