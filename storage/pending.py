"""Which attachments wait for a block: in memory, and on disk as a log of arrivals and departures.

A sync adds one key to the log and so does a block, however many attachments they concern; from time
to time the log is written anew. Must not write by itself: changes go into the batch of what they
belong to.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import filterfalse, starmap
from struct import Struct
from typing import Final, TypeVar

from chain.codec import Value
from limits.budget import FairBudget, Path
from storage import keyspace
from storage.blocks import Changes
from storage.errors import QuotaExceeded
from storage.protocols import KeyValueReader

LOG_KEYS_MAX: Final = 256
"""From here on the log is written anew."""
KEY_ENTRIES_MAX: Final = 4_096
_ARRIVED: Final = b"+"
_DEPARTED: Final = b"-"
_ARRIVAL: Final = Struct(">32sQQ32s")
_HASH_BYTES: Final = 32
PARTY_BYTES: Final = 16
NOBODY: Final = bytes(2 * PARTY_BYTES)
"""Owns what was put on nobody's account: it has no share of its own, only the whole is bounded."""

T = TypeVar("T")


class PendingAttachment(Value, frozen=True, order=True):
    """One that no block names yet. `size` in bytes; `arrived_ms` by the store's clock; `owner` is
    on whose account it is here: 16 bytes that name a party, and 16 for who of it."""

    hash: bytes
    size: int
    arrived_ms: int
    owner: bytes = NOBODY


class PendingAttachments:
    """A set of them, bounded in bytes, with a fair share for each owner. The store's lock guards
    it."""

    def __init__(self, pairs: KeyValueReader, bytes_max: int) -> None:
        """Reads the log in `pairs`."""
        self.budget = FairBudget(bytes_max)
        self._entries: dict[bytes, bytes] = {}
        """Each as the log has it (`_ARRIVAL`): one small object instead of several."""
        self._keys: list[bytes] = []
        stop = keyspace.after_prefix(keyspace.PENDING)
        for key, raw in pairs.scan(keyspace.PENDING, stop):
            self._keys.append(key)
            self._replay(raw)
        self._next = int.from_bytes(self._keys[-1][-8:], "big") + 1 if self._keys else 0

    @property
    def used_bytes(self) -> int:
        """Of all that are here or on their way."""
        return self.budget.used

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._entries

    def __iter__(self) -> Iterator[PendingAttachment]:
        """In no order that means anything."""
        return starmap(PendingAttachment, map(_ARRIVAL.unpack, self._entries.values()))

    def others(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Those of `hashes` that do not wait."""
        return list(filterfalse(self._entries.__contains__, hashes))

    def add(self, arrived: Iterable[tuple[bytes, int, int, bytes]]) -> None:
        """They wait from now on; `arrivals` makes that durable. Each has the fields of a
        `PendingAttachment`."""
        sizes: dict[bytes, int] = {}
        for digest, size, arrived_ms, owner in arrived:
            self._entries[digest] = _ARRIVAL.pack(digest, size, arrived_ms, owner)
            sizes[owner] = sizes.get(owner, 0) + size
        # A block has thousands of attachments and few owners: the budget is updated once for each.
        for owner, size in sizes.items():
            assert len(owner) == len(NOBODY), "`remove` gives back to the owner that the log has"
            self.reserve(owner, size)

    def remove(self, hashes: Iterable[bytes]) -> list[bytes]:
        """They wait no longer; returns those that did. `departures` makes that durable."""
        gone = []
        sizes: dict[bytes, int] = {}
        for digest in hashes:
            if (arrival := self._entries.pop(digest, None)) is not None:
                gone.append(digest)
                _, size, _, owner = _ARRIVAL.unpack(arrival)
                sizes[owner] = sizes.get(owner, 0) + size
        for owner, size in sizes.items():
            self.release(owner, size)
        return gone

    def check(self, more: Mapping[bytes, int]) -> None:
        """Raises `QuotaExceeded` where one of the owners has no room for `more` (bytes for
        each)."""
        taken: list[tuple[bytes, int]] = []
        try:
            for owner, size in more.items():
                if size and size > self.budget.available(_path(owner)):
                    raise QuotaExceeded(
                        f"of {self.budget.total} bytes {self.used_bytes} are in use"
                    )
                self.reserve(owner, size)
                taken.append((owner, size))
        finally:
            for owner, size in taken:
                self.release(owner, size)

    def reserve(self, owner: bytes, size: int) -> None:
        """Counts what is on its way against the quota; the caller has checked."""
        self.budget.take(_path(owner), size)

    def release(self, owner: bytes, size: int) -> None:
        """Gives it back."""
        self.budget.give_back(_path(owner), size)

    def arrivals(self, hashes: Iterable[bytes]) -> Changes:
        """What makes the arrival of those of `hashes` durable that wait.

        All others that wait must be durable, or become so in the same batch: where the log has
        grown long, it is written anew with all of them.
        """
        changes: Changes = []
        if len(self._keys) > LOG_KEYS_MAX + 2 * (len(self._entries) // KEY_ENTRIES_MAX):
            changes += [(key, None) for key in self._keys]
            self._keys = []
            hashes = list(self._entries)
        records = list(filter(None, map(self._entries.get, hashes)))
        changes += [self._entry(_ARRIVED + b"".join(part)) for part in _parts(records)]
        return changes

    def departures(self, hashes: Sequence[bytes]) -> Changes:
        """What makes the departure of `hashes` durable, whose arrivals are so already."""
        return [self._entry(_DEPARTED + b"".join(part)) for part in _parts(hashes)]

    def _entry(self, raw: bytes) -> tuple[bytes, bytes]:
        key = keyspace.PENDING + self._next.to_bytes(8, "big")
        self._next += 1
        self._keys.append(key)
        return key, raw

    def _replay(self, raw: bytes) -> None:
        if raw[:1] == _ARRIVED:
            self.add(_ARRIVAL.iter_unpack(raw[1:]))
        else:
            self.remove(raw[at : at + _HASH_BYTES] for at in range(1, len(raw), _HASH_BYTES))


def _path(owner: bytes) -> Path:
    return () if owner == NOBODY else (owner[:PARTY_BYTES], owner)


def _parts(items: Sequence[T]) -> Iterator[Sequence[T]]:
    for start in range(0, len(items), KEY_ENTRIES_MAX):
        yield items[start : start + KEY_ENTRIES_MAX]
