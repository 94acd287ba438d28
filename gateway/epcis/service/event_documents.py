"""Decrypts the documents of EPCIS events, given their event numbers on the chain."""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from chain.errors import InvalidMessage
from chain.exact_json import Value, parse
from client.crypto.category import CategoryKey, CategoryName
from client.epcis_reading import document_name
from client.errors import Tampered
from gateway.core.chain import Chain
from gateway.core.contents import Contents
from gateway.core.errors import ReadError, Unavailable
from gateway.epcis.model.documents import ResultEvent
from gateway.keys.keyring import Keyring
from ledger.queries import principal
from ledger.schema.goods import EVENT, EventEntry
from ledger.supply.lookups import event_number, recording_number
from node.backend import Busy
from supply.epcis.document import DOCUMENT_BYTES_MAX

FindKey = Callable[[CategoryName], Awaitable[CategoryKey | None]]
_LOG: Final = logging.getLogger("medlock.gateway")
EVENT_BYTES_MAX: Final = DOCUMENT_BYTES_MAX
"""Maximum size of an event document. Larger documents are ignored."""


@dataclass(frozen=True, slots=True, repr=False)
class Opened:
    """A decrypted EPCIS event, with its sequence number, ledger entry and encryption key."""

    number: int
    entry: EventEntry
    key: CategoryKey
    document: bytes
    event: dict[str, Value]

    def as_result(self, *, differs: bool) -> ResultEvent:
        """Returns the event in the form used for responses. `differs` is true if its decrypted JSON
        contradicts the fields that the ledger has in plaintext."""
        vouched_by = self.entry.organization if self.entry.vouched else None
        return ResultEvent(self.event, self.entry.recorded_ms, differs, vouched_by)


class Committed(NamedTuple):
    """Identifies a committed event. `sender` signed its transaction, and `key` is the hash under
    which the ledger stores it. `binding` is true if it changes the custody or status of goods."""

    sender: bytes
    key: bytes
    binding: bool


class Missing(NamedTuple):
    """An event whose block, document or key this node has not downloaded yet."""

    number: int


class EventDocuments:
    """Reads and decrypts EPCIS event documents from this node's own disk."""

    def __init__(self, chain: Chain, keyring: Keyring) -> None:
        self._chain = chain
        self._keyring = keyring

    def numbers(self, committed: Iterable[Committed]) -> list[int]:
        """Returns the sequence numbers of the `committed` events that this node has. Blocking."""
        with self._chain.snapshot() as state:
            found = []
            for capture in committed:
                sender = principal(state, capture.sender)
                assert sender is not None, "a committed transaction's sender is unknown"
                member = sender.organization
                number = event_number(state, capture.key, member, binding=capture.binding)
                # The ledger stores an event that lacks a right as a recording.
                found.append(number or event_number(state, capture.key, member, binding=False))
        return [number for number in found if number is not None]

    def recordings(self, events: Iterable[Opened]) -> dict[int, int]:
        """Maps the number of each binding event to that of its earlier recording. Blocking."""
        found = {}
        with self._chain.snapshot() as state:
            for event in events:
                first = recording_number(state, event.entry)
                if first is not None and first < event.number:
                    found[event.number] = first
        return found

    async def open[T](
        self,
        numbers: Iterable[int],
        use: Callable[[Iterator[Opened | Missing]], T],
        find_key: FindKey | None = None,
    ) -> T:
        """Returns the result of calling `use`, in a thread, on the decrypted events with these
        `numbers`. An event that is not downloaded yet appears as `Missing`. Events that are invalid
        or that this organization cannot decrypt are skipped. `find_key` replaces its keyring."""
        entries, sealed = await self._chain.in_thread(lambda: self._entries(numbers))
        keys: dict[CategoryName, CategoryKey | None] = {}
        for name, is_here in sealed.items():
            key = await _key(find_key or self._keyring.find, name)
            if key is not None or is_here:
                keys[name] = key

        contents = self._chain.event_contents(filter(None, entries.values()))

        def opened() -> Iterator[Opened | Missing]:
            for number, entry in entries.items():
                if entry is None or (name := document_name(entry)) not in keys:
                    yield Missing(number)
                elif (key := keys[name]) is not None and (
                    event := _open(contents, number, entry, key)
                ):
                    yield event

        with contents.reading():
            return await self._chain.in_thread(lambda: use(opened()))

    def _entries(
        self, numbers: Iterable[int]
    ) -> tuple[dict[int, EventEntry | None], dict[CategoryName, bool]]:
        """Returns the ledger entries of the events with these `numbers` (None if not on this node
        yet), and, for each key that encrypts these events, whether this node has downloaded it."""
        with self._chain.snapshot() as state:
            entries = {number: EVENT.get(state, number) for number in numbers}
        names = {document_name(entry) for entry in entries.values() if entry is not None}
        return entries, {name: self._keyring.is_fetched(name) for name in names}


async def _key(find: FindKey, name: CategoryName) -> CategoryKey | None:
    try:
        return await find(name)
    except Tampered as error:
        _LOG.warning("cannot decrypt events because their sealed key is corrupt: %s", error.code)
        return None


def _open(
    contents: Contents, number: int, entry: EventEntry, key: CategoryKey
) -> Opened | Missing | None:
    try:
        raw = contents.open_event(entry, key, EVENT_BYTES_MAX)
        event = parse(raw)
    except Unavailable, Busy:
        return Missing(number)
    except (ReadError, InvalidMessage) as error:
        _LOG.info("cannot read an event: %s", error.code)
        return None
    if isinstance(event, dict) and isinstance(event.get("type"), str):
        return Opened(number, entry, key, raw, event)
    return None
