"""Helpers that let background tasks wait and retry instead of stopping the node."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from gateway.core.chain import Chain
from gateway.database.database import Database
from gateway.database.errors import DatabaseProblem

RETRY_S_MIN: Final = 0.05
RETRY_S_MAX: Final = 2.0


def backoff(first_s: float, longest_s: float) -> Iterator[float]:
    """Yields the pause before each retry, without end. It doubles from `first_s` to `longest_s`."""
    pause_s = first_s
    while True:
        yield pause_s
        pause_s = min(2 * pause_s, longest_s)


async def watch(chain: Chain, database: Database) -> None:
    """Checks the database periodically, to notice when it fails or recovers while idle. Runs until
    canceled, and then marks the database as stopping, so that nothing waits for it any longer."""
    database.is_stopping = False
    can_commit = False
    try:
        while True:
            await asyncio.sleep(RETRY_S_MAX)
            if database.position is not None:
                # Check twice, because a node that has only just fallen behind can still commit.
                before, can_commit = can_commit, chain.can_commit()
                database.position.is_caught_up = before and can_commit
            with suppress(DatabaseProblem):  # The database reports the problem itself.
                if (problem := database.problem) is not None:
                    if problem.code != "database.damaged":
                        await chain.in_thread(database.probe)
                elif database.engine == "postgresql":
                    await chain.in_thread(database.ping)
    finally:
        database.is_stopping = True


async def run_with_retries[T](chain: Chain, work: Callable[[], T]) -> T:
    """Runs `work` in a thread, retrying with backoff after each `DatabaseProblem`. Nothing is
    logged here, because the database object already logs each error and shows it in the status."""
    pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        try:
            return await chain.in_thread(work)
        except DatabaseProblem:
            await asyncio.sleep(next(pauses))
