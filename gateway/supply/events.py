"""The events that the organisation may read: indexed in memory, with an encrypted copy of the index
on disk; documents are decrypted when they are requested.

An event is in the index because its key is sealed to the organisation, so no further permission is
needed. The index is never replicated, and can be rebuilt from the chain. Must not know HTTP.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from hashlib import sha256
from pathlib import Path
from threading import Lock
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from chain.codec import Codec
from chain.errors import InvalidMessage
from client.category import CategoryKey, CategoryName
from client.epcis_reading import document_name
from client.errors import Tampered
from client.event_capture import event_key as named_under
from client.fhir_json import Value, parse
from client.redacted import Redacted
from gateway.epcis.criteria import OneOf
from gateway.epcis.documents import Shown
from gateway.epcis.facets import ANY_EPC, Facets, epcs_of, facets_of, listed_of
from gateway.epcis.index import (
    Candidate,
    Columns,
    Index,
    Listed,
    Listing,
    Position,
    columns_of,
)
from gateway.epcis.names import thing
from gateway.epcis.postings import term
from gateway.epcis.problem import EpcisProblem
from gateway.epcis.query import Query
from gateway.keys.keyring import Keyring
from gateway.keys.sealed_file import FileKeys, SealedFile
from gateway.records.contents import Contents
from gateway.refusals import ReadRefused, Unavailable
from gateway.submitter import Submitter
from ledger.queries import principal
from ledger.schema.goods import EVENT, EventEntry, event_key
from ledger.state import DecodedState, decoded
from ledger.supply.queries import event_number
from node.backend import Busy
from storage.errors import StoreProblem
from storage.protocols import Disk

_LOG: Final = logging.getLogger("medlock.gateway")
EVENT_BYTES_MAX: Final = 8 << 20
"""Size of an event's document; larger ones are ignored."""
TERMS_MAX: Final = 65_536
"""Index terms of one event; the rest are ignored."""
OPENED_AT_ONCE: Final = 64
LOOKED_AT_MAX: Final = 10_000
"""Events that one request opens at most."""
COLUMNS_EVENTS_MAX: Final = 256
_FILE: Final = "events.index"
_NEW: Final = "events.new"
_COLUMN_BYTES_MAX: Final = 12 << 20

Bytes = Annotated[bytes, Meta(max_length=_COLUMN_BYTES_MAX)]


class _Kept(Redacted, frozen=True):
    """One frame of the file: some events, as `epcis.index.Columns`."""

    edition: int
    numbers: Bytes
    event_ms: Bytes
    recorded_ms: Bytes
    differs: Bytes
    postings: Bytes
    listed: tuple[tuple[str, str, str], ...]


EDITION: Final = 1
"""The version of the facets; an index with another edition is rebuilt."""
_KEPT: Final = Codec[_Kept](_Kept, name="events", bytes_max=14 << 20)

Differs = Callable[[bytes, EventEntry, CategoryKey], bool]
"""True if a document contradicts what the ledger says about it."""


@dataclass(frozen=True, slots=True, repr=False)
class Opened:
    """An event in plaintext, with its entry in the ledger."""

    number: int
    entry: EventEntry
    key: CategoryKey
    document: bytes
    event: dict[str, Value]

    def shown(self, *, differs: bool) -> Shown:
        """The event for a response."""
        return Shown(self.event, self.entry.recorded_ms, differs)


class Committed(NamedTuple):
    """A committed event: `sender` signed its transaction, `key` is its own key in the ledger."""

    sender: bytes
    key: bytes
    binding: bool


class Page(NamedTuple):
    """Some of the matching events; `next` is None on the last page."""

    events: tuple[Shown, ...]
    next: Position | None


class Events:
    """One per gateway. Methods that are not coroutines block: call them in a thread."""

    def __init__(
        self,
        submitter: Submitter,
        keyring: Keyring,
        disk: Disk,
        folder: Path,
        keys: FileKeys,
        differs: Differs,
    ) -> None:
        self._submitter = submitter
        self._backend = submitter.backend
        self._keyring = keyring
        self._disk = disk
        self._folder = folder
        self._keys = keys
        self._differs = differs
        self._contents = Contents(submitter.backend.attachments, submitter.network.chain_id)
        self._index = Index()
        self._file: SealedFile | None = None
        self._lock = Lock()
        """Protects the index; held for the duration of a search at most."""
        self._changing = Lock()
        """Held while index and file change together."""
        self._settled = 0
        self._arrived = asyncio.Condition()
        disk.make_directory(folder)

    def __len__(self) -> int:
        return len(self._index)

    def load(self) -> bool:
        """Loads the index from disk; False if there is none that can be read, so that it has to be
        rebuilt."""
        path = self._folder / _FILE
        if not self._disk.exists(path):
            self._begin()
            return False
        try:
            sealed, index = self._read(path)
        except (StoreProblem, InvalidMessage, ValueError) as problem:
            _LOG.warning(
                "the index of events cannot be read and is rebuilt: %s", type(problem).__name__
            )
            self._begin()
            return False
        with self._lock:
            self._file, self._index = sealed, index
        return True

    def _read(self, path: Path) -> tuple[SealedFile, Index]:
        """The index in the file; raises `ValueError` if a part of it is missing."""
        sealed, plains, torn_bytes = SealedFile.open(self._disk, path, self._keys)
        if torn_bytes:
            raise ValueError("a part of it is missing")
        index = Index()
        for plain in plains:
            index.add(_columns(_KEPT.decode(plain)))
        return sealed, index

    def _begin(self) -> None:
        new, path = self._folder / _NEW, self._folder / _FILE
        # The file's encryption is bound to its stem, which is the same for both names.
        sealed = SealedFile.write(self._disk, new, self._keys, self._submitter.random, [])
        self._disk.replace(new, path)
        self._disk.sync_directory(self._folder)
        sealed.path = path
        with self._lock:
            self._file, self._index = sealed, Index()

    # Updates.

    async def index(self, committed: Sequence[Committed]) -> int:
        """Opens and indexes those of the events that the organisation can read and that are not in
        the index yet; returns the highest of their numbers.

        Raises `Busy` if a document is not on this node yet.
        """
        numbers = await self._backend.in_thread(lambda: self._numbers(committed))
        await self._index_numbers(numbers)
        return max(numbers, default=0)

    async def settle(self, number: int) -> None:
        """Marks the chain's events up to `number` as indexed: none of them will be added later."""
        self._settled = max(self._settled, number)
        async with self._arrived:
            self._arrived.notify_all()

    def settle_until(self, recorded_ms: int) -> None:
        """The same for events recorded until then; call it before anything runs."""
        with self._lock:
            self._settled = self._index.bound(recorded_ms)

    def settled(self) -> int:
        """The number of the last event up to which nothing will be added to the index any more.
        Subscribers, who get events in the order of the chain, are sent events up to this one."""
        return self._settled

    async def settled_beyond(self, number: int) -> int:
        """`settled`, once it is above `number`."""
        async with self._arrived:
            await self._arrived.wait_for(lambda: self._settled > number)
        return self._settled

    async def rebuild(self) -> int:
        """Rebuilds the index from the chain; returns the number of its events."""
        await self._backend.in_thread(self._emptied)
        number = 0
        while True:
            page = range(number + 1, number + COLUMNS_EVENTS_MAX + 1)
            if not await self._index_numbers(page):
                return len(self)
            number = page[-1]

    def _emptied(self) -> None:
        with self._changing:
            self._begin()

    def _numbers(self, committed: Iterable[Committed]) -> list[int]:
        with self._backend.store.snapshot() as snapshot:
            state = DecodedState(snapshot)
            found = []
            for each in committed:
                sender = principal(state, each.sender)
                assert sender is not None, "a committed transaction has a known sender"
                member = sender.organization
                found.append(event_number(state, each.key, member, binding=each.binding))
        return [number for number in found if number is not None]

    async def _index_numbers(self, numbers: Sequence[int]) -> bool:
        """False if the chain has none of these events."""
        entries = await self._backend.in_thread(lambda: self._entries(numbers))
        fresh = {number: entry for number, entry in entries.items() if not self.has(number)}
        if fresh:
            keys = await self._keys_of(fresh.values())
            await self._backend.in_thread(lambda: self._index_events(fresh, keys))
        return bool(entries)

    def _index_events(
        self, entries: Mapping[int, EventEntry], keys: Mapping[CategoryName, CategoryKey]
    ) -> None:
        opened = list(self._opened(entries, keys, missing=_later))
        found = [self._listed(each) for each in opened]
        listings = [each for each in found if each is not None]
        for each in listings:
            if each.differs:
                _LOG.warning("the document of event %d contradicts the ledger", each.number)
        with self._changing:
            self._keep([each for each in listings if not self.has(each.number)])

    def _listed(self, opened: Opened) -> Listing | None:
        """What the index keeps of an event; None if that fails, because no document of another
        member may stop this node."""
        try:
            return _listing(opened, self._differs(opened.document, opened.entry, opened.key))
        except Exception as error:  # noqa: BLE001 - it is another member's document
            kind = type(error).__name__
            _LOG.error("event %d is not indexed: %s", opened.number, kind)
            return None

    def _keep(self, listings: Sequence[Listing]) -> None:
        assert self._file is not None, "loaded first"
        for start in range(0, len(listings), COLUMNS_EVENTS_MAX):
            columns = columns_of(listings[start : start + COLUMNS_EVENTS_MAX])
            if self._index.is_full:
                raise Busy("events.full", "the index of events is full")
            self._file.append(_KEPT.encode(_kept(columns)), self._submitter.random)
            with self._lock:
                self._index.add(columns)

    # Queries.

    def has(self, number: int) -> bool:
        """True if the event with that number is in the index."""
        with self._lock:
            return self._index.has(number)

    def listed(self, facet: str) -> list[str]:
        """See `Index.listed`."""
        with self._lock:
            return self._index.listed(facet)

    def words(self, facet: str) -> list[str]:
        """See `Index.words`."""
        with self._lock:
            return self._index.words(facet)

    def knows(self, facets: Iterable[str], name: str) -> bool:
        """True if some event has this value in one of `facets`."""
        with self._lock:
            return any(self._index.knows(facet, name) for facet in facets)

    async def existing(self, event_id: str, key: CategoryKey | None = None) -> list[Opened]:
        """The events and error declarations on the chain with that eventID that can be opened.
        Finds the organisation's own ones that all members may read, or that are under `key`, even
        if the index is behind."""
        names = [sha256(event_id.encode()).digest()]
        if key is not None:
            names.append(named_under(event_id, key))
        ours = self._submitter.wallet.principal
        behind = [Committed(ours, name, binding) for name in names for binding in (True, False)]

        def look() -> list[int]:
            wanted = Query((OneOf(("eventID",), frozenset({thing(event_id)})),))
            found = [each.position.number for each in self._find(wanted, None, None)]
            return found + self._numbers(behind)

        numbers = await self._backend.in_thread(look)
        return await self.open(list(dict.fromkeys(numbers)))

    def bound(self) -> int:
        """See `Index.bound`."""
        with self._lock:
            return self._index.bound()

    async def page(
        self, query: Query, position: Position | None, bound: int, events_max: int
    ) -> Page:
        """Up to `events_max` matching events after `position`, with numbers up to `bound`. If
        finding them takes too long, returns fewer, with a next page."""
        candidates = await self._backend.in_thread(lambda: self._find(query, position, bound))
        found: list[Shown] = []
        last = position
        for start in range(0, len(candidates), OPENED_AT_ONCE):
            part = candidates[start : start + OPENED_AT_ONCE]
            for candidate, opened in await self._wanted(query, part):
                if len(found) == events_max:
                    return Page(tuple(found), last)
                found.append(opened.shown(differs=candidate.differs))
                last = candidate.position
            if start + OPENED_AT_ONCE >= LOOKED_AT_MAX and start + OPENED_AT_ONCE < len(candidates):
                return Page(tuple(found), part[-1].position)
        return Page(tuple(found), None)

    async def ordered(self, query: Query, events_max: int) -> tuple[Shown, ...]:
        """All matching events, up to `events_max`, in the order of one of their own fields.

        Raises `EpcisProblem` if more events may match than are opened for one request.
        """
        assert query.order_by is not None, "the caller looked"
        facet = query.order_by
        candidates = await self._backend.in_thread(lambda: self._find(query, None, None))
        if len(candidates) > LOOKED_AT_MAX:
            raise too_complex()
        found: list[tuple[Facets, Shown]] = []
        for start in range(0, len(candidates), OPENED_AT_ONCE):
            part = candidates[start : start + OPENED_AT_ONCE]
            for candidate, opened in await self._wanted(query, part):
                facets = facets_of(opened.event)
                found.append((facets, opened.shown(differs=candidate.differs)))
        found.sort(key=lambda each: _rank(each[0], facet), reverse=query.descending)
        return tuple(shown for _, shown in found[:events_max])

    async def check_count(self, query: Query, most: int) -> None:
        """Raises `EpcisProblem` if more than `most` events match (`maxEventCount`)."""
        page = await self.page(query, None, self.bound(), most)
        if page.next is None:
            return
        if len(page.events) < most:
            raise too_complex()
        raise EpcisProblem(
            413,
            "QueryTooLargeException",
            "epcis.too_many_events",
            "more events than maxEventCount allows",
            field="maxEventCount",
        )

    async def epcs(self, after: tuple[int, int], names_max: int) -> "EpcPage":
        """The distinct items in all events, each as it was first written; after `after`, the number
        of an event and how many of its items came before."""
        number, skipped = after
        numbers = await self._backend.in_thread(lambda: self._in_order(number))
        found: list[str] = []
        for start in range(0, min(len(numbers), LOOKED_AT_MAX), OPENED_AT_ONCE):
            part = numbers[start : start + OPENED_AT_ONCE]
            for each in await self.open(part):
                for at, written in enumerate(self._first_here(each)):
                    if each.number == number and at < skipped:
                        continue
                    if len(found) == names_max:
                        return EpcPage(tuple(found), (each.number, at))
                    found.append(written)
        if len(numbers) > LOOKED_AT_MAX:
            return EpcPage(tuple(found), (numbers[LOOKED_AT_MAX], 0))
        return EpcPage(tuple(found), None)

    def _in_order(self, number: int) -> list[int]:
        """The numbers of the events from `number` on."""
        with self._lock:
            rest = self._index.in_order(number)
        return [number, *rest] if number else rest

    def _first_here(self, opened: Opened) -> list[str]:
        with self._lock:
            return [
                written
                for name, written in epcs_of(opened.event)
                if self._index.first(ANY_EPC, name) == opened.number
            ]

    def _find(self, query: Query, position: Position | None, bound: int | None) -> list[Candidate]:
        with self._lock:
            return self._index.find(query, position, bound, LOOKED_AT_MAX + 1)

    async def _wanted(
        self, query: Query, candidates: Sequence[Candidate]
    ) -> list[tuple[Candidate, Opened]]:
        """Opens `candidates`, and returns those that match `query`."""
        by_number = {each.position.number: each for each in candidates}
        opened = await self.open(list(by_number))
        criteria = query.criteria

        def look() -> list[tuple[Candidate, Opened]]:
            found = []
            for each in opened:
                facets = facets_of(each.event) if criteria else None
                if facets is None or all(criterion.met(facets) for criterion in criteria):
                    found.append((by_number[each.number], each))
            return found

        return await self._backend.in_thread(look)

    async def open(self, numbers: Sequence[int]) -> list[Opened]:
        """Opens these events, as far as possible."""
        entries = await self._backend.in_thread(lambda: self._entries(numbers))
        keys = await self._keys_of(entries.values())
        return await self._backend.in_thread(
            lambda: list(self._opened(entries, keys, missing=_ignore_missing))
        )

    def _entries(self, numbers: Sequence[int]) -> dict[int, EventEntry]:
        with self._backend.store.snapshot() as snapshot:
            state = decoded(snapshot)
            found = [(number, state.read(event_key(number), EVENT)) for number in numbers]
        return {number: entry for number, entry in found if entry is not None}

    async def _keys_of(self, entries: Iterable[EventEntry]) -> dict[CategoryName, CategoryKey]:
        """The keys for the documents of `entries`, as far as they are sealed to us."""
        found: dict[CategoryName, CategoryKey] = {}
        for name in dict.fromkeys(map(document_name, entries)):
            try:
                key = await self._keyring.find(name)
            except Tampered as refusal:
                _LOG.warning(
                    "events cannot be opened, their sealed key is damaged: %s", refusal.code
                )
                continue
            if key is not None:
                found[name] = key
        return found

    def _opened(
        self,
        entries: Mapping[int, EventEntry],
        keys: Mapping[CategoryName, CategoryKey],
        missing: Callable[[Unavailable], None],
    ) -> Iterator[Opened]:
        """Opens what can be opened; calls `missing` for documents that are not on this node."""
        for number, entry in entries.items():
            key = keys.get(document_name(entry))
            if key is None:
                continue
            try:
                raw = self._contents.open_event(entry, key, EVENT_BYTES_MAX)
            except Unavailable as later:
                missing(later)
                continue
            except ReadRefused as refusal:
                _LOG.info("an event cannot be read: %s", refusal.code)
                continue
            event = _event_in(raw)
            if event is not None:
                yield Opened(number, entry, key, raw, event)


class EpcPage(NamedTuple):
    """Some items; `next` is None on the last page."""

    names: tuple[str, ...]
    next: tuple[int, int] | None


def too_complex() -> EpcisProblem:
    """Answering the query would take too long."""
    return EpcisProblem(
        413,
        "QueryTooComplexException",
        "epcis.too_complex",
        f"more than {LOOKED_AT_MAX} events would have to be opened to answer this",
        fix="ask for less: by time, by item, by step",
    )


def _later(missing: Unavailable) -> None:
    raise Busy(missing.code, missing.cause) from None


def _ignore_missing(_: Unavailable) -> None:
    """The event can be read again when this node has its document."""


def _event_in(raw: bytes) -> dict[str, Value] | None:
    """The event in a document; None if its author sealed something else."""
    try:
        event = parse(raw)
    except InvalidMessage:
        return None
    return event if isinstance(event, dict) and isinstance(event.get("type"), str) else None


def _listing(opened: Opened, differs: bool) -> Listing:  # noqa: FBT001 - one of its columns
    terms = [term(facet, value) for facet, value in facets_of(opened.event).pairs()]
    return Listing(
        opened.number,
        opened.entry.event_time_ms,
        opened.entry.recorded_ms,
        differs,
        frozenset(terms[:TERMS_MAX]),
        tuple(Listed(*each) for each in listed_of(opened.event)),
    )


def _rank(facets: Facets, facet: str) -> tuple[int, Decimal, str]:
    """The sort key of an event for a field: events without it first, then numbers and times, then
    texts."""
    if numbers := facets.numbers.get(facet):
        return 1, min(numbers), ""
    if times := facets.times.get(facet):
        return 1, Decimal(min(times)), ""
    texts = facets.texts.get(facet)
    return (2, Decimal(0), min(texts)) if texts else (0, Decimal(0), "")


def _kept(columns: Columns) -> _Kept:
    listed = tuple((each.facet, each.name, each.written) for each in columns.listed)
    return _Kept(EDITION, *columns[:5], listed)


def _columns(kept: _Kept) -> Columns:
    if kept.edition != EDITION:
        raise ValueError("another edition")
    return Columns(
        kept.numbers,
        kept.event_ms,
        kept.recorded_ms,
        kept.differs,
        kept.postings,
        tuple(Listed(*each) for each in kept.listed),
    )
