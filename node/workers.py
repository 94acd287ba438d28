"""Worker threads for work that would block the event loop: cryptography, LevelDB and fsync."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from threading import RLock
from typing import Final, Protocol, TypeVar

T = TypeVar("T")


class Workers(Protocol):
    """An executor for blocking work. The simulator's version runs it inline."""

    async def run(self, work: Callable[[], T]) -> T:
        """Runs `work` and returns its result or raises its exception."""


CHOSEN: Final = ContextVar[Workers]("workers")
"""A context variable with the worker pool that the current task uses instead of the default one."""


@contextmanager
def using(workers: Workers) -> Iterator[None]:
    """Makes `Backend.in_thread`, which runs the API's blocking calls, use `workers` in the current
    task and any tasks that it starts."""
    token = CHOSEN.set(workers)
    try:
        yield
    finally:
        CHOSEN.reset(token)


async def run_sized[T](
    workers: Workers, work: Callable[[], T], *, is_small: bool, lock: RLock | None = None
) -> T:
    """Runs `work` in one of the `workers`. If `is_small` is true, runs it directly in the event
    loop instead, which costs less than switching to a thread.

    Small work must take about a millisecond and never sync a file. If the work needs a `lock` that
    another thread holds, a worker runs it after all, so that the event loop never waits.
    """
    if not (is_small and isinstance(workers, ThreadWorkers)):
        return await workers.run(work)
    if lock is None:
        return work()
    if not lock.acquire(blocking=False):
        return await workers.run(work)
    try:
        return work()
    finally:
        lock.release()


class ThreadWorkers:
    def __init__(self, threads: int, name: str = "medlock") -> None:
        self._pool = ThreadPoolExecutor(threads, thread_name_prefix=name)

    async def run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, work)

    def close(self) -> None:
        """Stops accepting work and waits for the running work to finish."""
        self._pool.shutdown(wait=True)
