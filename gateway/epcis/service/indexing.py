"""Indexes the captured events on the chain, as far as the organization can open them.

Events are numbered without gaps, and the index keeps the last number that was looked at, so nothing
is missed whichever blocks are handed over again. An event that this node has not fetched yet is
noted and retried. Later ones are indexed meanwhile, but subscribers wait for it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from client.crypto.category import CategoryKey
from client.event_capture import own_key
from gateway.database import DatabaseProblem
from gateway.epcis.service.event_documents import Committed, EventDocuments, Missing, Opened
from gateway.epcis.service.event_index import TERMS_MAX, EventIndex, Listing, Progress
from gateway.follower import FollowedBlock
from ledger.actions import Action
from ledger.schema.goods import EventEntry, SupplyCapture
from node.backend import Backend, Busy
from node.containment import failing, in_short

_LOG: Final = logging.getLogger("medlock.gateway")
BATCH_EVENTS: Final = 256
RETRY_S: Final = 1.0

Differs = Callable[[bytes, EventEntry, CategoryKey], bool]
"""True if a document contradicts what the ledger says about it."""


class EventIndexer:
    """A `gateway.follower.BlockConsumer`. Coroutines raise `DatabaseProblem`."""

    name = "events"
    kinds: frozenset[type[Action]] = frozenset({SupplyCapture})

    def __init__(
        self, backend: Backend, documents: EventDocuments, index: EventIndex, differs: Differs
    ) -> None:
        self._backend = backend
        self._documents = documents
        self._index = index
        self._differs = differs
        self.progress = Progress()
        """As it was last read or written. Subscribers get the events up to `settled`."""
        self._progressed = asyncio.Condition()

    async def load(self) -> None:
        """Reads how far the index is."""
        await self._note(await self._backend.in_thread(self._index.progress))

    def wants(self, block: FollowedBlock) -> bool:
        """True if `block` has captured events."""
        return any(isinstance(each.action, SupplyCapture) for each in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        """Indexes all events up to the last one in `block`."""
        numbers = await self._backend.in_thread(lambda: self._documents.numbers(_committed(block)))
        await self.load()
        for part in _parts(self.progress.seen, max(numbers, default=0)):
            await self._add_absent(part, seen=part)

    async def add(self, committed: Sequence[Committed]) -> None:
        """Indexes events ahead of their turn, so that whoever captured them finds them at once."""
        numbers = await self._backend.in_thread(lambda: self._documents.numbers(committed))
        await self._add_absent(numbers, seen=())

    async def rebuild(self) -> int:
        """Indexes every event again; returns how many the index has. Nothing is deleted first, so
        queries and subscribers miss nothing meanwhile, or after a crash."""
        await self.load()
        for part in _parts(0, self.progress.seen):
            await self._add(part, seen=())
        return self.progress.indexed

    async def wait_until_settled_past(self, number: int) -> int:
        """`progress.settled`, once it is above `number`."""
        async with self._progressed:
            await self._progressed.wait_for(lambda: self.progress.settled > number)
        return self.progress.settled

    async def run(self) -> None:
        """Retries the awaited events until cancelled."""
        while True:
            async with self._progressed:
                await self._progressed.wait_for(lambda: self.progress.settled < self.progress.seen)
            # The database reports its own problems, and the next round repeats this one.
            with suppress(DatabaseProblem):
                await self._retry()
            await asyncio.sleep(RETRY_S)

    async def _retry(self) -> None:
        await self.load()
        awaited, after = self._index.awaited, 0
        while part := await self._backend.in_thread(partial(awaited, after, BATCH_EVENTS)):
            await self._add_absent(part, seen=part)
            after = part[-1]

    async def _add_absent(self, numbers: Sequence[int], seen: Sequence[int]) -> None:
        await self._add(await self._backend.in_thread(lambda: self._index.absent(numbers)), seen)

    async def _add(self, numbers: Sequence[int], seen: Sequence[int]) -> None:
        """Indexes `numbers`; the cursor moves past `seen` together with the last rows."""
        listings: dict[int, Listing] = {}
        awaited: set[int] = set()

        def collect(events: Iterable[Opened | Missing]) -> None:
            for each in events:
                if isinstance(each, Opened):
                    listings[each.number] = self._listing(each)
                elif each.number in seen:
                    awaited.add(each.number)
                # Bounds the memory, and how long other writers wait.
                if sum(len(one.keys) for one in listings.values()) >= TERMS_MAX:
                    self._index.add(list(listings.values()))
                    listings.clear()

        async def work(part: Sequence[int]) -> None:
            await self._backend.in_thread(partial(collect, await self._documents.open(part)))

        if numbers:
            for (number,), error in await failing(work, numbers, passing=(Busy,)):
                _LOG.error("event %d is not indexed: %s", number, in_short(error))
        keep = partial(self._index.add, list(listings.values()), seen, awaited)
        await self._note(await self._backend.in_thread(keep))

    def _listing(self, opened: Opened) -> Listing:
        number, entry = opened.number, opened.entry
        differs = self._differs(opened.document, entry, opened.key)
        if differs:
            _LOG.warning("the document of event %d contradicts the ledger", number)
        times = entry.event_time_ms, entry.recorded_ms
        return self._index.listing(number, opened.event, *times, differs=differs)

    async def _note(self, progress: Progress) -> None:
        # Threads may report out of order.
        self.progress = Progress(*map(max, self.progress, progress))
        async with self._progressed:
            self._progressed.notify_all()


def _parts(after: int, last: int) -> Iterable[range]:
    for first in range(after + 1, last + 1, BATCH_EVENTS):
        yield range(first, min(first + BATCH_EVENTS, last + 1))


def _committed(block: FollowedBlock) -> list[Committed]:
    return [
        Committed(each.sender, own_key(each.action), each.action.binding)
        for each in block.actions
        if isinstance(each.action, SupplyCapture)
    ]
