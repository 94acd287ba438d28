"""Keeps requests from relying on an index that is known to lack records.

A search would silently miss an allergy, and a known patient would be registered a second time.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from gateway.database import Database, DatabaseProblem, cursors
from node.backend import Backend, Busy

WAIT_S: Final = 10.0
POLL_S: Final = 0.01
FIRST_LIVE: Final = "first live block"
"""Kept among the cursors: earlier blocks are older than the index. Rewound with it."""


class Readiness:
    """Its coroutines raise `Busy` if they would wait long."""

    def __init__(self, backend: Backend, database: Database, indexed: Callable[[], int]) -> None:
        """`indexed` tells up to which height the records are in the index."""
        self._backend = backend
        self._database = database
        self._indexed = indexed
        self._rebuilt_at: int | None = None
        self._started_at = self._tip_height()
        self._missed_at = 0

    def load(self) -> None:
        """Finds out whether the index is younger than the chain. Blocks."""
        with self._database.writing() as rows:
            first = cursors.height(rows, FIRST_LIVE) or self._tip_height() + 1
            cursors.advance(rows, FIRST_LIVE, first)
        self._rebuilt_at = first - 1

    def missed(self) -> None:
        """A write was committed to the chain, and could not be indexed."""
        self._missed_at = self._tip_height()

    async def whole(self) -> None:
        """Waits until the index is rebuilt, and has every write that this process acknowledged."""
        await self._reach(self._missed_at)

    async def resumed(self) -> None:
        """Also waits for what the last process committed and had no time to index. Without a
        quorum nothing is indexed, and nothing written either."""
        started_at = self._started_at if self._backend.can_commit() else 0
        await self._reach(max(self._missed_at, started_at))

    async def current(self) -> None:
        """Waits for all blocks up to the present tip."""
        await self._reach(self._tip_height())

    async def _reach(self, height: int) -> None:
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + WAIT_S
        while self._rebuilt_at is None or self._indexed() < max(height, self._rebuilt_at):
            if (problem := self._database.problem) is not None:
                raise DatabaseProblem(problem.code)
            if clock() >= deadline_s:
                raise Busy("gateway.behind", "the gateway is still indexing earlier blocks")
            await asyncio.sleep(POLL_S)

    def _tip_height(self) -> int:
        tip = self._backend.store.tip()
        assert tip is not None, "a running node has a genesis block"
        return tip.header.height
