"""Threads for searches, which callers get in turn."""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from gateway.database import DatabaseProblem
from node.workers import ThreadWorkers

THREADS: Final = 4
CALLER_THREADS_MAX: Final = 2

T = TypeVar("T")


class FairExecutor:
    """A search can take seconds, so it never runs in the threads that writes and reads need.

    Each caller has at most `CALLER_THREADS_MAX` searches running or in line for a thread, so
    another caller waits for no more than these. What waits here are requests, of which the API
    gives each caller a share.
    """

    def __init__(self) -> None:
        self._workers = ThreadWorkers(THREADS)
        self._places = WeakValueDictionary[bytes, asyncio.Semaphore]()
        self._closed = False

    async def run(self, caller: bytes, work: Callable[[], T], share: int = CALLER_THREADS_MAX) -> T:
        """The result of `work()`; its exceptions pass through. `share` is in threads."""
        places = self._places.setdefault(caller, asyncio.Semaphore(share))
        await places.acquire()

        def release(done: asyncio.Task[T]) -> None:
            places.release()
            if not done.cancelled():
                done.exception()  # Nobody asks for it if the caller has hung up.

        # A caller who hangs up keeps their place for as long as the thread works.
        running = asyncio.create_task(self._in_thread(work))
        running.add_done_callback(release)
        await asyncio.wait([running])
        return running.result()

    async def _in_thread(self, work: Callable[[], T]) -> T:
        if self._closed:
            raise DatabaseProblem("database.closed")
        return await self._workers.run(work)

    def close(self) -> None:
        """Waits for what runs; later searches raise `DatabaseProblem`."""
        self._closed = True
        self._workers.close()
