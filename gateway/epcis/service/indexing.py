"""Indexes the events on the chain that the organization can decrypt.

Events are numbered consecutively and the index stores the last number examined, so no event is
missed when blocks are replayed. An event whose document or key has not reached this node yet is
retried later. Indexing continues past it, but subscribers wait for it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from client.capture.planning import REJECTED_PACKING
from client.crypto.category import CategoryKey
from client.event_capture import own_key
from gateway.core.chain import Chain
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.database import DatabaseProblem
from gateway.epcis.service.event_documents import Committed, EventDocuments, Missing, Opened
from gateway.epcis.service.event_index import CURSOR, TERMS_MAX, EventIndex, Listing, Progress
from ledger.actions import Action
from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.supply.events.steps import is_packing
from node.backend import Busy
from node.containment import failing, in_short

_LOG: Final = logging.getLogger("medlock.gateway")
BATCH_EVENTS: Final = 256
RETRY_S: Final = 1.0

Differs = Callable[[bytes, EventEntry, CategoryKey], bool]
"""A function of (decrypted event, ledger entry, encryption key) that returns whether the event
contradicts its entry."""


class EventIndexer(BlockConsumer):
    """Adds the events in new blocks to the event index. Its coroutines raise `DatabaseProblem`."""

    name = CURSOR
    kinds: frozenset[type[Action]] = frozenset({SupplyCapture})

    def __init__(
        self, chain: Chain, documents: EventDocuments, index: EventIndex, differs: Differs
    ) -> None:
        self._chain = chain
        self._documents = documents
        self._index = index
        self._differs = differs
        self.progress = Progress()
        """Subscribers receive only the events before the first one that is still downloading."""
        self._progressed = asyncio.Condition()

    async def load(self) -> None:
        await self._note(await self._chain.in_thread(self._index.progress))

    async def consume(self, block: FollowedBlock) -> None:
        """Indexes all events up to the last one in `block`."""
        numbers = await self._chain.in_thread(lambda: self._documents.numbers(_committed(block)))
        await self.load()
        for part in _parts(self.progress.seen, max(numbers, default=0)):
            await self._add_absent(part, seen=part)

    async def add(self, committed: Sequence[Committed]) -> list[int]:
        """Indexes the newly `committed` events right away, so that the caller can query them.
        Returns their numbers."""
        numbers = await self._chain.in_thread(lambda: self._documents.numbers(committed))
        await self.add_numbers(numbers)
        return numbers

    async def add_numbers(self, numbers: Sequence[int]) -> None:
        """Indexes the events with these `numbers` right away, unless they are indexed already."""
        await self._add_absent(numbers, seen=())

    async def rebuild(self) -> int:
        """Reindexes every event and returns the number of indexed events. Nothing is deleted first,
        so queries and subscribers miss no events during the rebuild or after a crash."""
        await self.load()
        for part in _parts(0, self.progress.seen):
            await self._add(part, seen=())
        return self.progress.indexed

    async def wait_until_settled_past(self, number: int) -> int:
        """Waits until indexing has moved past event `number`. Returns the highest event number up
        to which every event has been indexed or skipped as unreadable."""
        async with self._progressed:
            await self._progressed.wait_for(lambda: self.progress.settled > number)
        return self.progress.settled

    async def run(self) -> None:
        """Retries indexing the events that could not be decrypted yet, until canceled."""
        while True:
            async with self._progressed:
                await self._progressed.wait_for(lambda: self.progress.settled < self.progress.seen)
            # The database reports its own errors, and the next iteration retries.
            with suppress(DatabaseProblem):
                await self._retry()
            await asyncio.sleep(RETRY_S)

    async def _retry(self) -> None:
        await self.load()
        awaited, after = self._index.awaited, 0
        while part := await self._chain.in_thread(partial(awaited, after, BATCH_EVENTS)):
            await self._add_absent(part, seen=part)
            after = part[-1]

    async def _add_absent(self, numbers: Sequence[int], seen: Sequence[int]) -> None:
        await self._add(await self._chain.in_thread(lambda: self._index.absent(numbers)), seen)

    async def _add(self, numbers: Sequence[int], seen: Sequence[int]) -> None:
        """Indexes the events with these `numbers`, and marks the event numbers in `seen` as
        examined. An event in `seen` that cannot be decrypted yet is saved for a retry."""
        listings: dict[int, Listing] = {}
        awaited: set[int] = set()

        def collect(events: Iterable[Opened | Missing]) -> None:
            for event in events:
                if isinstance(event, Opened):
                    if not _is_rejected_packing(event):
                        listings[event.number] = self._listing(event)
                elif event.number in seen:
                    awaited.add(event.number)
                # Flush early to bound memory use and how long other writers wait.
                if sum(len(listing.keys) for listing in listings.values()) >= TERMS_MAX:
                    self._index.add(list(listings.values()))
                    listings.clear()

        async def work(part: Sequence[int]) -> None:
            await self._documents.open(part, collect)

        if numbers:
            for (number,), error in await failing(work, numbers, passing=(Busy,)):
                _LOG.error("cannot index event %d: %s", number, in_short(error))
        keep = partial(self._index.add, list(listings.values()), seen, awaited)
        await self._note(await self._chain.in_thread(keep))

    def _listing(self, opened: Opened) -> Listing:
        number, entry = opened.number, opened.entry
        differs = self._differs(opened.document, entry, opened.key)
        if differs:
            _LOG.warning("the document of event %d contradicts the ledger", number)
        times = entry.event_time_ms, entry.recorded_ms
        return self._index.listing(number, opened.event, *times, differs=differs)

    async def _note(self, progress: Progress) -> None:
        # Take the maximum, because threads may report out of order.
        self.progress = Progress(*map(max, self.progress, progress, strict=False))
        async with self._progressed:
            self._progressed.notify_all()


def _is_rejected_packing(opened: Opened) -> bool:
    is_marked = str(opened.event.get("eventID")).startswith(REJECTED_PACKING)
    return is_marked and not opened.entry.binding and is_packing(opened.entry)


def _parts(after: int, last: int) -> Iterable[range]:
    for first in range(after + 1, last + 1, BATCH_EVENTS):
        yield range(first, min(first + BATCH_EVENTS, last + 1))


def _committed(block: FollowedBlock) -> list[Committed]:
    return [
        Committed(applied.sender, own_key(applied.action), applied.action.binding)
        for applied in block.actions
        if isinstance(applied.action, SupplyCapture)
    ]
