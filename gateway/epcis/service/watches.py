"""Notices when the goods that events wait for change, without looking at the other goods.

Looking at goods reads some keys of the state. Only a block that writes one of those keys can change
the result, and the store remembers which keys its latest blocks wrote.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from hashlib import sha256
from typing import Final, Generic, NamedTuple, TypeVar

from chain.errors import Rejected
from gateway.core.chain import Chain
from ledger import queries
from ledger.schema.goods import CONTAINER, EVENT_COUNT, HOLDING
from ledger.schema.stock import BLOCKED, CARD, HOLD_LOG, UNMATCHED, UNNAMED
from ledger.state import DecodedState, NotingState, Overlay
from ledger.supply.custody import custody_of
from ledger.supply.debts import unbacked
from ledger.supply.holdings import holdings_of, parts_of
from ledger.supply.naming import is_class, is_product
from ledger.supply.quality.roles import classes_in
from ledger.supply.timeline import Timeline

T = TypeVar("T")
FINGERPRINT_BYTES: Final = 8
_READS_MAX: Final = 1_024
"""The most history entries that one look at an item reads."""


class Subject(NamedTuple):
    """The `goods` that a `caller` waits for. The wait also ends with the caller's `term`. If the
    first of them is an item, `at_ms` is the time of the event that waits for it."""

    caller: bytes
    term: int
    goods: tuple[str, ...]
    at_ms: int


class _Watch(Generic[T]):
    def __init__(self, fingerprint: bytes) -> None:
        self.fingerprint = fingerprint
        self.waiters: set[T] = set()
        self.prefixes: set[bytes] = set()


class Watches(Generic[T]):
    """The subjects of all waiters. Use it only in the event loop."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._subjects: dict[T, Subject] = {}
        self._watches: dict[Subject, _Watch[T]] = {}
        self._by_prefix: dict[bytes, set[Subject]] = {}
        self._lengths = Counter[int]()
        """The number of prefixes of each length."""
        self._stale: set[Subject] = set()
        self._height = 0
        self._looking = asyncio.Lock()

    async def fingerprint(self, subject: Subject) -> bytes:
        """Returns a value that changes with `subject`, and stays the same across a restart."""
        ((found, _),) = await self._chain.in_thread(lambda: self._look([subject]))
        return found

    def put(self, waiter: T, subject: Subject, fingerprint: bytes) -> bool:
        """Makes `waiter` wait for `subject` to lose `fingerprint`. Returns False, and changes
        nothing, if it already waits for that subject."""
        if self._subjects.get(waiter) == subject:
            return False
        self.discard(waiter)
        self._subjects[waiter] = subject
        watch = self._watches.setdefault(subject, _Watch(fingerprint))
        watch.waiters.add(waiter)
        if watch.fingerprint != fingerprint:
            watch.fingerprint = b""  # Either one may be outdated.
        self._stale.add(subject)
        return True

    def discard(self, waiter: T) -> None:
        if (subject := self._subjects.pop(waiter, None)) is None:
            return
        self._watches[subject].waiters.remove(waiter)
        if not self._watches[subject].waiters:
            self._follow(subject, set())
            self._stale.discard(subject)
            del self._watches[subject]

    async def changed(self) -> list[T]:
        """Returns the waiters whose subject has changed since the last call."""
        async with self._looking:
            self._read_blocks()
            subjects, self._stale = list(self._stale), set()
            if not subjects:
                return []
            try:
                looks = await self._chain.in_thread(lambda: self._look(subjects))
            except BaseException:
                self._stale.update(it for it in subjects if it in self._watches)
                raise
            found: list[T] = []
            for subject, (fingerprint, prefixes) in zip(subjects, looks, strict=True):
                if watch := self._watches.get(subject):
                    self._follow(subject, prefixes)
                    found += watch.waiters if watch.fingerprint != fingerprint else ()
                    watch.fingerprint = fingerprint
            return found

    def _read_blocks(self) -> None:
        """Marks the subjects that the new blocks may have changed as stale."""
        after, self._height = self._height, self._chain.tip().height
        for height in range(after + 1, self._height + 1):
            if (keys := self._chain.written_keys(height)) is None:
                self._stale.update(self._watches)
                return
            for length in self._lengths:
                for prefix in self._by_prefix.keys() & {key[:length] for key in keys}:
                    self._stale |= self._by_prefix[prefix]

    def _follow(self, subject: Subject, prefixes: set[bytes]) -> None:
        watch = self._watches[subject]
        for each in watch.prefixes - prefixes:
            self._by_prefix[each].remove(subject)
            if not self._by_prefix[each]:
                del self._by_prefix[each]
        for each in prefixes:
            self._by_prefix.setdefault(each, set()).add(subject)
        self._lengths += Counter(map(len, prefixes))
        self._lengths -= Counter(map(len, watch.prefixes))
        watch.prefixes = prefixes

    def _look(self, subjects: Iterable[Subject]) -> list[tuple[bytes, set[bytes]]]:
        """Returns the fingerprint of each subject, and the prefixes of the keys that it covers."""
        found = []
        with self._chain.snapshot() as snapshot:
            for caller, term, named, at_ms in subjects:
                goods = (*named, *_former_containers(snapshot, named[0], at_ms))
                state = DecodedState(noting := NotingState(snapshot))
                is_active = queries.is_active(state, caller, term)
                text = repr((is_active, [_entries(state, self._chain.member, it) for it in goods]))
                found.append((sha256(text.encode()).digest()[:FINGERPRINT_BYTES], noting.prefixes))
        return found


def _former_containers(state: DecodedState, goods: str, at_ms: int) -> list[str]:
    """Returns the containers that an item with later events was in at `at_ms`. Their late events
    decide who had it then, but leave its own entry unchanged."""
    found = custody_of(state, goods) if goods and not is_class(goods) else None
    if found is None or found.entry.dated_ms <= at_ms:
        return []
    try:
        return Timeline(state, reads_max=_READS_MAX).locate(goods, at_ms)[1]
    except Rejected:  # Any former holder can make a history long. The hourly retry still applies.
        return []


def _entries(state: DecodedState, member: str, goods: str) -> object:
    """Returns what changes when an event affects the item `goods`, or `member`'s part of that lot
    or its exports. Without `goods`, it changes with every event."""
    if not goods:
        return EVENT_COUNT.get(state)
    if not is_class(goods):
        found = custody_of(state, goods)
        lots = classes_in(state, goods, found.entry) if found else ()
        return found, CONTAINER.get(state, goods), [UNMATCHED.get(state, it, member) for it in lots]
    prefix = HOLDING.prefix_for(goods)
    holdings = [
        (key, entry)
        for key, entry in Overlay(state).scan(prefix, HOLDING)
        if {member, "exported"} & set(parts_of(key[len(prefix) :].decode()))
    ]
    own = [it.get(state, member, goods) for it in (CARD, UNNAMED, BLOCKED)]
    holds = [it.get(state, goods, member) for it in (UNMATCHED, HOLD_LOG)]
    stock = holdings_of(Overlay(state), goods, member) if is_product(goods) else ()
    return unbacked(state, goods, member), own, holds, holdings, stock
