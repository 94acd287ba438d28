"""Keeps requests from relying on an index that is known to lack records.

A search would silently miss an allergy, and a known patient would be registered a second time.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from gateway.database import Database, DatabaseProblem
from gateway.database.cursors import Cursors
from gateway.database.retry import run_with_retries
from gateway.follower import READY_POLL_S
from node.backend import Backend, Busy

WAIT_S: Final = 10.0
POLL_S: Final = 0.01
FIRST_LIVE: Final = "first live block"
"""Kept among the cursors: earlier blocks are older than the index. Rewound with it."""
EVENTS_FIRST_LIVE: Final = "first live block of events"


class IndexStatus:
    """Its coroutines raise `Busy` if they would wait long."""

    def __init__(
        self, backend: Backend, database: Database, indexed: Callable[[], int], first_live: str
    ) -> None:
        """`indexed` tells up to which height the index is complete. `first_live` is the name under
        which its age is kept."""
        self._backend = backend
        self._database = database
        self._cursors = Cursors(database)
        self._indexed = indexed
        self._first_live = first_live
        self._is_loaded = False
        self._rebuilt_at: int | None = None
        self._started_at: int | None = None
        self._missed_at = 0

    async def start(self) -> None:
        """Finds out whether the index is younger than the chain. Returns when the node has caught
        up: until then, the blocks that it fetches may hold earlier writes of ours."""
        first = await run_with_retries(
            self._backend, partial(self._cursors.cursor, self._first_live)
        )
        self._rebuilt_at, self._is_loaded = first - 1 if first else None, True
        while not self._backend.can_commit():  # noqa: ASYNC110 - the node has no event for it
            await asyncio.sleep(READY_POLL_S)
        tip = self._started_at = self._tip_height()
        if not first:
            self._rebuilt_at = tip
            await run_with_retries(
                self._backend, partial(self._cursors.advance, self._first_live, tip + 1)
            )

    def awaited_height(self) -> int:
        """The height up to which requests may be waiting for the index."""
        return max(self._missed_at, self._or_tip(self._started_at))

    def note_missed_write(self) -> None:
        """A write was committed to the chain, and could not be indexed."""
        self._missed_at = self._tip_height()

    async def wait_until_complete(self) -> None:
        """Waits until the index is rebuilt, and has every write that this process acknowledged."""
        await self._wait_for(self._missed_at)

    async def wait_until_resumed(self) -> None:
        """Also waits for what the last process committed and had no time to index. Without a
        quorum nothing is indexed, and nothing written either."""
        await self._wait_for(
            self.awaited_height() if self._backend.can_commit() else self._missed_at
        )

    async def wait_until_current(self) -> None:
        """Waits for all blocks up to the present tip."""
        await self._wait_for(self._tip_height())

    async def _wait_for(self, height: int) -> None:
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + WAIT_S
        while not self._is_loaded or self._indexed() < max(height, self._or_tip(self._rebuilt_at)):
            if (problem := self._database.problem) is not None:
                raise DatabaseProblem(problem.code)
            if clock() >= deadline_s:
                raise Busy("gateway.behind", "the gateway is still indexing earlier blocks")
            await asyncio.sleep(POLL_S)

    def _or_tip(self, height: int | None) -> int:
        return self._tip_height() if height is None else height

    def _tip_height(self) -> int:
        tip = self._backend.store.tip()
        assert tip is not None, "a running node has a genesis block"
        return tip.header.height
