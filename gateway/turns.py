"""Threads for searches, which callers get in turn."""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from node.workers import ThreadWorkers

THREADS: Final = 4
CALLER_THREADS_MAX: Final = 2

T = TypeVar("T")


class Turns:
    """A search can take seconds, so it never runs in the threads that writes and reads need.

    Each caller has at most `CALLER_THREADS_MAX` searches running or in line for a thread, so
    another caller waits for no more than these. What waits here are requests, of which the API
    gives each caller a share.
    """

    def __init__(self) -> None:
        self._workers = ThreadWorkers(THREADS)
        self._places = WeakValueDictionary[bytes, asyncio.Semaphore]()

    async def run(self, caller: bytes, work: Callable[[], T]) -> T:
        """The result of `work()`; its exceptions pass through."""
        places = self._places.setdefault(caller, asyncio.Semaphore(CALLER_THREADS_MAX))
        await places.acquire()

        def release(done: asyncio.Task[T]) -> None:
            places.release()
            if not done.cancelled():
                done.exception()  # Nobody asks for it if the caller has hung up.

        # A caller who hangs up keeps their place for as long as the thread works.
        running = asyncio.create_task(self._workers.run(work))
        running.add_done_callback(release)
        await asyncio.wait([running])
        return running.result()

    def close(self) -> None:
        """Waits for what runs."""
        self._workers.close()
