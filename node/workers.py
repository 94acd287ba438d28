"""Worker threads for work that would block the event loop: cryptography, LevelDB and fsync."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Protocol, TypeVar

T = TypeVar("T")


class Workers(Protocol):
    """An executor for blocking work. The simulator's version runs it inline."""

    async def run(self, work: Callable[[], T]) -> T:
        """Runs `work` and returns its result or raises its exception."""


CHOSEN: Final = ContextVar[Workers]("workers")
"""A context variable that selects another worker pool for the current task's blocking work."""


@contextmanager
def using(workers: Workers) -> Iterator[None]:
    """Makes `Backend.in_thread` use `workers` in the current task and any tasks that it starts."""
    token = CHOSEN.set(workers)
    try:
        yield
    finally:
        CHOSEN.reset(token)


class ThreadWorkers:
    def __init__(self, threads: int) -> None:
        self._pool = ThreadPoolExecutor(threads, thread_name_prefix="medlock")

    async def run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, work)

    def close(self) -> None:
        """Stops accepting work and waits for the running work to finish."""
        self._pool.shutdown(wait=True)
