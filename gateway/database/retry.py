"""Helpers that let background tasks wait for the database instead of stopping the node."""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from gateway.database.database import Database
from gateway.database.errors import DatabaseProblem
from node.backend import Backend

RETRY_S_MIN: Final = 0.05
RETRY_S_MAX: Final = 2.0

T = TypeVar("T")


async def watch(backend: Backend, database: Database) -> None:
    """Probes a failed database until it recovers, even if it is otherwise idle. Runs forever."""
    while True:
        await asyncio.sleep(RETRY_S_MAX)
        if (problem := database.problem) is not None and problem.code != "database.damaged":
            await run_with_retries(backend, database.probe)


async def run_with_retries(backend: Backend, work: Callable[[], T]) -> T:
    """Runs `work` in a thread, retrying with backoff after each `DatabaseProblem`. The database
    reports the problem itself, in the log and in its status."""
    pause_s = RETRY_S_MIN
    while True:
        try:
            return await backend.in_thread(work)
        except DatabaseProblem:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)
