"""Runs event queries by finding candidates in the index and checking their decrypted documents.

An event is indexed only if the organization was given its key, so no further access check is needed
unless the organization is suspended.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import replace
from decimal import Decimal
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

from gateway.core.chain import Chain
from gateway.core.fair_executor import FairExecutor
from gateway.epcis.model.criteria import OneOf
from gateway.epcis.model.documents import ResultEvent
from gateway.epcis.model.facets import ANY_EPC, Facets, epcs_of, facets_of
from gateway.epcis.model.names import canonical_identifier
from gateway.epcis.model.query import Query
from gateway.epcis.problem import EpcisProblem
from gateway.epcis.service.event_documents import (
    Committed,
    EventDocuments,
    FindKey,
    Missing,
    Opened,
)
from gateway.epcis.service.event_index import Candidate, EventIndex, Position
from ledger.authority import is_organization_suspended
from ledger.state import decoded
from node.backend import Busy

OPEN_BATCH_EVENTS: Final = 64
SCANNED_EVENTS_MAX: Final = 10_000
"""The maximum number of events decrypted for one request. The page then ends early, or a query that
needs all of its results at once fails."""
PAGE_BYTES: Final = 16 << 20
"""A page ends early once the documents of its events reach this size."""
OPEN_BATCH_BYTES: Final = 1 << 20
"""A query stops decrypting a batch of events at this size, and continues with a new batch."""
PARSED_FACTOR: Final = 4
"""Approximately how much more memory an event takes on a page than as a document."""
RETRY_S: Final = 1.0


class Page(NamedTuple):
    """A page of matching events. `next` is where the next page starts, or None on the last page.
    `is_large` says that it ended early at `PAGE_BYTES`."""

    events: tuple[ResultEvent, ...]
    next: Position | None
    is_large: bool = False


class _Item(NamedTuple):
    """An item's canonical `name`, and how it is `written` in the event `number`."""

    number: int
    name: str
    written: str


class Events:
    """The gateway's event query service. Searches share threads fairly among callers, and raise
    `DatabaseProblem` or `TooCostly`."""

    def __init__(
        self,
        chain: Chain,
        documents: EventDocuments,
        index: EventIndex,
        executor: FairExecutor,
    ) -> None:
        self._executor = executor
        self._chain = chain
        self._documents = documents
        self._index = index

    async def is_suspended(self) -> bool:
        """Returns whether the organization is suspended and therefore may not query events."""
        state, member = self._chain.state, self._chain.member
        return await self._chain.in_thread(
            lambda: is_organization_suspended(decoded(state), member)
        )

    async def existing(self, event_id: str, names: Sequence[bytes] = ()) -> list[Opened]:
        """Returns the events and error declarations with this `event_id` that the gateway can read.

        Besides searching the event index, looks on the ledger for events that this gateway captured
        but has not indexed yet: under the ledger keys `names`, or else among the public events.
        """
        names = names or [sha256(event_id.encode()).digest()]
        ours = self._chain.wallet.principal
        behind = [Committed(ours, name, binding) for name in names for binding in (True, False)]

        def look() -> list[int]:
            wanted = Query((OneOf(("eventID",), frozenset({canonical_identifier(event_id)})),))
            found = self._index.find(wanted, None, None, SCANNED_EVENTS_MAX, timed=False)
            return [candidate.position.number for candidate in found] + self._documents.numbers(
                behind
            )

        numbers = await self._chain.in_thread(look)
        return await self.open(list(dict.fromkeys(numbers))) if numbers else []

    async def page(
        self,
        caller: bytes,
        query: Query,
        position: Position | None,
        bound: int | None,
        events_max: int,
        *,
        complete: bool = False,
        reserve: Callable[[int], None] = lambda _: None,
    ) -> Page:
        """Returns up to `events_max` matches of `query`, continuing after `position` (the end of
        the previous page) and ignoring sequence numbers above `bound`.

        The page ends early once `SCANNED_EVENTS_MAX` events have been decrypted. Events that are
        not downloaded yet are skipped. If `complete` is set, they raise `Busy` instead, and the
        search has no time limit. The search counts toward `caller`'s share of the search threads.
        `reserve` receives the page's memory as it grows, and raises an error to stop the search.
        """
        found: list[ResultEvent] = []
        last, size = position, 0
        # Most candidates match, so the first few usually fill the page.
        few = min(max(events_max + 1, OPEN_BATCH_EVENTS), SCANNED_EVENTS_MAX)
        for maximum in (few, SCANNED_EVENTS_MAX - few):
            find = partial(
                self._index.find, query, position, bound, maximum + 1, timed=not complete
            )
            candidates = await self._executor.run(caller, find)
            async for matches in self._matching(query, candidates[:maximum], complete=complete):
                for candidate, opened in matches:
                    if len(found) == events_max or size >= PAGE_BYTES:
                        return Page(tuple(found), last, is_large=len(found) < events_max)
                    found.append(opened.as_result(differs=candidate.differs))
                    last, size = candidate.position, size + len(opened.document)
                reserve(PARSED_FACTOR * size)
            if len(candidates) <= maximum:
                return Page(tuple(found), None)
            position = candidates[:maximum][-1].position if maximum else position
        return Page(tuple(found), position)

    async def next_for_subscriber(
        self, caller: bytes, query: Query, sent: int, bound: int, events_max: int
    ) -> Page:
        """Returns a subscriber's next page of the events numbered above `sent` and up to `bound`,
        in chain order. Rather than skip events, it waits while the database is down, a download is
        pending or the member is suspended."""
        # Bound the work by a range of events, because a time limit could fail on every attempt.
        end = min(bound, sent + SCANNED_EVENTS_MAX)
        query = replace(query, order_by=None)
        # Use a separate quota, so that a caller's requests do not wait for their subscriptions.
        quota_key = b"subscriber " + caller
        while True:
            if await self.is_suspended():
                await asyncio.sleep(RETRY_S)
                continue
            try:
                page = await self.page(
                    quota_key, query, Position(0, sent), end, events_max, complete=True
                )
            except Busy:
                await asyncio.sleep(RETRY_S)
            else:
                return Page(page.events, page.next or (Position(0, end) if end < bound else None))

    async def ordered(
        self, caller: bytes, query: Query, skipped: int, reserve: Callable[[int], None]
    ) -> tuple[list[ResultEvent], int | None]:
        """Returns the page after the first `skipped` matches, sorted by a user-defined field, and
        how many the next page must skip, if there is one. `reserve` is as in `page`.

        Raises `EpcisProblem` if that would take decrypting more than `SCANNED_EVENTS_MAX` events.
        """
        assert query.order_by is not None, "sorting requires a query with orderBy"
        facet = query.order_by
        candidates = await self._find(caller, query, None)
        if len(candidates) > SCANNED_EVENTS_MAX:
            raise too_complex()

        # Keep only the sort keys, because the events may not fit into memory together.
        ranks: dict[Candidate, tuple[int, Decimal, str]] = {}
        async for matches in self._matching(query, candidates):
            reserve(0)
            ranks |= {match: _rank(facets_of(opened.event), facet) for match, opened in matches}
        rest = sorted(ranks, key=ranks.__getitem__, reverse=query.descending)[skipped : query.limit]

        found: list[ResultEvent] = []
        size = 0
        async for matches in self._matching(query, rest[: query.per_page], complete=True):
            found += (opened.as_result(differs=match.differs) for match, opened in matches)
            size += sum(len(opened.document) for _, opened in matches)
            reserve(PARSED_FACTOR * size)
            if size >= PAGE_BYTES:
                break
        return found, skipped + len(found) if len(found) < len(rest) else None

    async def check_count(
        self, caller: bytes, query: Query, maximum: int, reserve: Callable[[int], None]
    ) -> None:
        """Raises `EpcisProblem` if more than `maximum` events match `query`. This enforces the
        query parameter `maxEventCount`."""
        page = await self.page(caller, query, None, None, maximum, reserve=reserve)
        while page.is_large:
            maximum -= len(page.events)
            page = await self.page(caller, query, page.next, None, maximum, reserve=reserve)
        if page.next is None:
            return
        if len(page.events) < maximum:
            raise too_complex()
        raise EpcisProblem(
            413,
            "QueryTooLargeException",
            "epcis.too_many_events",
            "more events match than maxEventCount allows",
            field="maxEventCount",
        )

    async def epcs(self, caller: bytes, after: tuple[int, int], names_max: int) -> EpcPage:
        """Returns up to `names_max` distinct item identifiers from all events, each spelled as it
        was first captured.

        `after` is where the previous page ended: an event number, and how many of that event's
        items were already listed.
        """
        found, following = await self._items_after(caller, after, names_max)
        names = {named.name for named in found}
        first = await self._first_unindexed(caller, ANY_EPC, names)
        new = (
            named.written for named in found if first.get(named.name, named.number) >= named.number
        )
        return EpcPage(tuple(new), following)

    async def has_value(self, caller: bytes, facets: Sequence[str], name: str) -> bool:
        """Returns whether any event has the value `name` in one of the fields `facets`."""
        known = await self._chain.in_thread(partial(self._index.known, facets, [name]))
        return bool(known or await self._first_unindexed(caller, facets, {name}))

    async def _first_unindexed(
        self, caller: bytes, facets: Sequence[str], names: set[str]
    ) -> dict[str, int]:
        """Searches the events that are too large for the index. Maps each of `names` that they have
        in the fields `facets` to the number of the first such event."""
        find = partial(self._index.partly_indexed, facets, SCANNED_EVENTS_MAX + 1)
        numbers = await self._executor.run(caller, find)
        if len(numbers) > SCANNED_EVENTS_MAX:
            raise too_complex()
        first: dict[str, int] = {}
        for number in reversed(numbers):
            (opened,) = await self.open([number], complete=True)
            texts = (await self._executor.run(caller, partial(facets_of, opened.event))).texts
            first |= {
                name: number for facet in facets for name in names if name in texts.get(facet, ())
            }
        return first

    async def _items_after(
        self, caller: bytes, after: tuple[int, int], names_max: int
    ) -> tuple[list[_Item], tuple[int, int] | None]:
        number, skipped = after
        candidates = await self._find(caller, Query(()), Position(0, number - 1))
        numbers = [candidate.position.number for candidate in candidates]
        found: list[_Item] = []
        async for batch in self._batches(numbers[:SCANNED_EVENTS_MAX]):
            for opened in batch:
                new = await self._chain.in_thread(partial(self._new_items, opened))
                for at, item in enumerate(new):
                    if opened.number == number and at < skipped:
                        continue
                    if len(found) == names_max:
                        return found, (opened.number, at)
                    found.append(item)
        if len(numbers) > SCANNED_EVENTS_MAX:
            return found, (numbers[SCANNED_EVENTS_MAX], 0)
        return found, None

    def _new_items(self, opened: Opened) -> list[_Item]:
        items = list(epcs_of(opened.event))
        earlier = self._index.known(ANY_EPC, (name for name, _ in items), opened.number - 1)
        return [_Item(opened.number, name, text) for name, text in items if name not in earlier]

    async def _find(
        self, caller: bytes, query: Query, position: Position | None
    ) -> list[Candidate]:
        find = partial(self._index.find, query, position, None, SCANNED_EVENTS_MAX + 1)
        return await self._executor.run(caller, find)

    async def _matching(
        self, query: Query, candidates: Sequence[Candidate], *, complete: bool = False
    ) -> AsyncIterator[list[tuple[Candidate, Opened]]]:
        """Decrypts `candidates` and yields those that match `query`, in batches. An event that is
        not downloaded yet is skipped, or raises `Busy` if `complete` is true."""
        by_number = {candidate.position.number: candidate for candidate in candidates}
        criteria = query.criteria

        def look(opened: list[Opened]) -> list[tuple[Candidate, Opened]]:
            found = []
            for event in opened:
                facets = facets_of(event.event) if criteria else None
                if facets is None or all(criterion.met(facets) for criterion in criteria):
                    found.append((by_number[event.number], event))
            return found

        async for batch in self._batches(list(by_number), complete=complete):
            yield await self._chain.in_thread(partial(look, await self._without_repeats(batch)))

    async def _without_repeats(self, events: list[Opened]) -> list[Opened]:
        """Omits the events that were recorded before they were accepted. The recording stands for
        both, because subscribers have already received it."""
        earlier = await self._chain.in_thread(partial(self._documents.recordings, events))
        recorded = await self.open(list(earlier.values())) if earlier else []
        known = {
            (event.number, event.entry.facts, event.document)
            for event in recorded
            if not event.entry.error
        }
        return [
            event
            for event in events
            if (earlier.get(event.number), event.entry.facts, event.document) not in known
        ]

    async def open(
        self, numbers: Sequence[int], *, complete: bool = False, find_key: FindKey | None = None
    ) -> list[Opened]:
        """Decrypts the events with these `numbers` that the organization can read. An event that
        is not downloaded yet is skipped, or raises `Busy` if `complete` is true."""
        found: list[Opened | Missing] = await self._documents.open(numbers, list, find_key)
        return _downloaded(found, complete=complete)

    async def _batches(
        self, numbers: Sequence[int], *, complete: bool = False
    ) -> AsyncIterator[list[Opened]]:
        """Yields what `open` returns, in batches of limited size."""
        start = 0
        while part := numbers[start : start + OPEN_BATCH_EVENTS]:
            found, is_cut = await self._documents.open(part, _first_batch)
            if is_cut:
                start += part.index(found[-1].number) + 1
            else:
                start += len(part)
            yield _downloaded(found, complete=complete)


def _first_batch(events: Iterable[Opened | Missing]) -> tuple[list[Opened | Missing], bool]:
    """Returns `events` until they reach `OPEN_BATCH_BYTES`, and whether they did."""
    found, size = [], 0
    for event in events:
        found.append(event)
        if isinstance(event, Opened):
            size += len(event.document)
        if size >= OPEN_BATCH_BYTES:
            return found, True
    return found, False


def _downloaded(found: Sequence[Opened | Missing], *, complete: bool) -> list[Opened]:
    opened = [outcome for outcome in found if isinstance(outcome, Opened)]
    if complete and len(opened) < len(found):
        raise Busy("epcis.not_readable_yet", "this node is still downloading events; try again")
    return opened


class EpcPage(NamedTuple):
    """A page of item identifiers. `next` is where the next page starts, or None if none follows."""

    names: tuple[str, ...]
    next: tuple[int, int] | None


def too_complex(
    why: str = f"the query would have to decrypt more than {SCANNED_EVENTS_MAX} events",
) -> EpcisProblem:
    """Returns the 413 error for a query that is too expensive."""
    return EpcisProblem(
        413,
        "QueryTooComplexException",
        "epcis.too_complex",
        why,
        fix="narrow the query by time, item or business step",
    )


def _rank(facets: Facets, facet: str) -> tuple[int, Decimal, str]:
    """Returns the key that sorts an event, given its `facets`, by the field `facet`. Events without
    the field come first, then those with a number or time, then those with text."""
    if numbers := facets.numbers.get(facet):
        return 1, min(numbers), ""
    if times := facets.times.get(facet):
        return 1, Decimal(min(times)), ""
    texts = facets.texts.get(facet)
    return (2, Decimal(0), min(texts)) if texts else (0, Decimal(0), "")
