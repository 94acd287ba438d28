"""Keeps requests from using an index that is known to be incomplete.

Otherwise, a search could silently miss an allergy, or a known patient could be registered twice.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from gateway.core.chain import Chain
from gateway.core.follower import READY_POLL_S, wait_until
from gateway.core.retry import run_with_retries
from gateway.database import Database, DatabaseProblem
from gateway.database.cursors import Cursors
from node.backend import Busy

WAIT_S: Final = 10.0
_SEARCHES_MAX: Final = 3
FIRST_LIVE: Final = "first live block"
"""The database key that stores the height from which the record index follows new blocks. Earlier
blocks are indexed as part of a rebuild."""
EVENTS_FIRST_LIVE: Final = "first live block of events"


class IndexStatus:
    """Lets requests wait for a search index to catch up. The waits raise `Busy` on timeout.

    With `by_patient`, a wait is content with a rebuild that has added the Patient resources and
    shared records. The caller may then use only the lookups that check `RecordIndex.coverage`.
    """

    def __init__(
        self,
        chain: Chain,
        database: Database,
        indexed: Callable[[int], int],
        first_live: str,
        changed: asyncio.Event,
    ) -> None:
        """The callback `indexed(needed)` returns the block height that the search index has
        reached, and speeds up indexing if that is below `needed`. `first_live` is the name under
        which `database` stores the height at which the index's initial build ends.
        `changed` is the event that the index's follower sets."""
        self._changed = changed
        self._chain = chain
        self._database = database
        self._cursors = Cursors(database)
        self._indexed = indexed
        self._first_live = first_live
        self._is_loaded = False
        self._rebuilt_at: int | None = None
        self._started_at: int | None = None
        self._missed_at = 0
        self._wanted = 0
        self._has_patients = self._has_records = True

    async def start(self) -> None:
        """Notes the chain's tip at startup as the height that the index must reach to be complete.

        It first waits for the node to catch up with its peers, because the blocks that the node
        lacks may contain this gateway's earlier writes.
        """
        first = await run_with_retries(self._chain, partial(self._cursors.cursor, self._first_live))
        self._rebuilt_at, self._is_loaded = first - 1 if first else None, True
        self._changed.set()
        while self._chain.freshness() != "current":  # noqa: ASYNC110 - the node has no event for it
            await asyncio.sleep(READY_POLL_S)
        tip = self._started_at = self._chain.tip().height
        if not first:
            self._rebuilt_at = tip
            self._changed.set()
            await run_with_retries(
                self._chain, partial(self._cursors.advance, self._first_live, tip + 1)
            )

    def awaited_height(self) -> int:
        """Returns the block height that waiting requests need the search index to reach."""
        return max(self._wanted, self._missed_at, self._or_tip(self._started_at))

    def note_missed_write(self) -> None:
        """Notes that a committed write could not be indexed at once, so that later requests wait
        for the index to reach the current tip."""
        self._missed_at = self._chain.tip().height

    def note_rebuild(self, *, has_patients: bool, has_records: bool) -> None:
        """Notes how far a rebuild that does not replay blocks has come."""
        self._has_patients, self._has_records = has_patients, has_records
        self._changed.set()

    def is_complete(self) -> bool:
        """Returns whether `wait_until_complete` has nothing to wait for. Thread-safe."""
        if not (self._is_loaded and self._has_records):
            return False
        # Asking for height 0 does not speed up indexing, which only the event loop may do.
        return self._indexed(0) >= self._needed(self._missed_at)

    def is_behind(self) -> bool:
        """Returns whether even requests that name a patient must wait for earlier blocks or for a
        rebuild. The brief wait for a recent write does not count. Thread-safe."""
        if self._started_at is None or not self._has_patients:
            return True
        return self._indexed(0) < self._needed(self._started_at)

    async def wait_until_complete(self, *, by_patient: bool = False) -> None:
        """Waits until any rebuild is done and all writes since the gateway started are indexed."""
        await self._wait_for(self._missed_at, by_patient=by_patient)

    async def while_complete[T](
        self, search: Callable[[], Awaitable[T]], *, by_patient: bool = False
    ) -> T:
        """Runs `search` on a complete index, and again if a write went missing in the meantime."""
        for _ in range(_SEARCHES_MAX):
            await self._wait_for(missed_at := self._missed_at, by_patient=by_patient)
            found = await search()
            if missed_at == self._missed_at:
                return found
        raise _behind()

    async def wait_until_resumed(self, *, by_patient: bool = False) -> None:
        """Waits until the search index is complete, including writes from before the last restart.

        A node that has had no quorum since it started cannot tell whether it has all earlier
        blocks, so it waits only for writes that are known to be missing from the index.
        """
        started_at = self._started_at
        if started_at is None:
            started_at = self._chain.tip().height if self._chain.can_commit() else 0
        await self._wait_for(max(self._missed_at, started_at), by_patient=by_patient)

    async def wait_until_current(self, *, by_patient: bool = False) -> None:
        """Waits until the search index has every block up to the current tip."""
        self._wanted = self._chain.tip().height
        await self._wait_for(self._wanted, by_patient=by_patient)

    async def _wait_for(self, height: int, *, by_patient: bool) -> None:
        def is_indexed() -> bool:
            needed = self._needed(height)
            is_rebuilt = self._has_patients if by_patient else self._has_records
            if self._is_loaded and is_rebuilt and self._indexed(needed) >= needed:
                return True
            if (problem := self._database.problem) is not None:
                raise DatabaseProblem(problem.code)
            return False

        self._changed.set()  # Background indexing stops pausing for the `awaited_height`.
        if not await wait_until(is_indexed, self._changed, WAIT_S):
            raise _behind()

    def _needed(self, height: int) -> int:
        """Returns the height at which the index has block `height` and has finished any rebuild."""
        return max(height, self._or_tip(self._rebuilt_at))

    def _or_tip(self, height: int | None) -> int:
        return self._chain.tip().height if height is None else height


def _behind() -> Busy:
    return Busy("gateway.behind", "the gateway is still indexing earlier blocks")
