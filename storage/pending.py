"""Tracks uncommitted attachments in memory, and on disk as a log of arrivals and departures.

A sync or a block adds one log entry however many attachments it covers, and the log is compacted
periodically. This module only returns writes, so that the caller can commit them atomically with
the change that they describe.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import filterfalse, starmap
from struct import Struct
from typing import Final

from chain.codec import Value
from limits.budget import FairBudget, Path
from storage import keyspace
from storage.blocks import Changes
from storage.errors import QuotaExceeded
from storage.protocols import KeyValueReader

LOG_KEYS_MAX: Final = 256
"""The log of uncommitted attachments is compacted once it has at least this many entries."""
KEY_ENTRIES_MAX: Final = 4_096
_ARRIVED: Final = b"+"
_DEPARTED: Final = b"-"
_ARRIVAL: Final = Struct(">32sQQ32s")
_HASH_BYTES: Final = 32
PARTY_BYTES: Final = 16
NOBODY: Final = bytes(2 * PARTY_BYTES)
"""The quota account for attachments without a known uploader. Only the total quota limits it."""


class PendingAttachment(Value, frozen=True, order=True):
    """An attachment that is not committed yet. `arrived_ms` is when this node stored it. `owner` is
    the uploader whose quota it uses: a 16-byte ID of a member, followed by a 16-byte ID of one of
    that member's principals."""

    hash: bytes
    size: int
    arrived_ms: int
    owner: bytes = NOBODY


class PendingAttachments:
    """The uncommitted attachments and their byte quota. Changes need `AttachmentStore.lock`."""

    def __init__(self, pairs: KeyValueReader, bytes_max: int) -> None:
        """Restores the uncommitted attachments from their log in the database `pairs`."""
        self.budget = FairBudget(bytes_max)
        self._entries: dict[bytes, bytes] = {}
        """The uncommitted attachments by hash, each packed into bytes to save memory."""
        self._keys: list[bytes] = []
        stop = keyspace.after_prefix(keyspace.PENDING)
        for key, raw in pairs.scan(keyspace.PENDING, stop):
            self._keys.append(key)
            self._replay(raw)
        self._next = int.from_bytes(self._keys[-1][-8:], "big") + 1 if self._keys else 0

    @property
    def used_bytes(self) -> int:
        """The total size of the uncommitted attachments and of the uploads in progress."""
        return self.budget.used

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._entries

    def __iter__(self) -> Iterator[PendingAttachment]:
        return starmap(PendingAttachment, map(_ARRIVAL.unpack, self._entries.values()))

    def others(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Returns the given attachment hashes that are not tracked here as uncommitted."""
        return list(filterfalse(self._entries.__contains__, hashes))

    def add(self, arrived: Iterable[tuple[bytes, int, int, bytes]]) -> None:
        """Tracks uncommitted attachments in memory only. Each is given as (hash, size, arrival time
        in ms, ID of the uploader whose quota it uses)."""
        sizes: dict[bytes, int] = {}
        for digest, size, arrived_ms, owner in arrived:
            self._entries[digest] = _ARRIVAL.pack(digest, size, arrived_ms, owner)
            sizes[owner] = sizes.get(owner, 0) + size
        # A block has thousands of attachments but few owners, so update the budget once per owner.
        for owner, size in sizes.items():
            assert len(owner) == len(NOBODY), "every owner ID in the log must have the same length"
            self.reserve(owner, size)

    def remove(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Stops tracking uncommitted attachments, in memory only. Returns the hashes that were
        tracked."""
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
        """Raises `QuotaExceeded` unless the quota has room for `more`, which maps each uploader's
        ID to a number of additional bytes."""
        taken: list[tuple[bytes, int]] = []
        try:
            for owner, size in more.items():
                if size and size > self.budget.available(_path(owner)):
                    raise QuotaExceeded(
                        f"uncommitted attachments use {self.used_bytes} of {self.budget.total} "
                        "bytes"
                    )
                self.reserve(owner, size)
                taken.append((owner, size))
        finally:
            for owner, size in taken:
                self.release(owner, size)

    def reserve(self, owner: bytes, size: int) -> None:
        """Charges `size` bytes to the quota of uploader `owner`, without checking for room."""
        self.budget.take(_path(owner), size)

    def release(self, owner: bytes, size: int) -> None:
        """Frees `size` bytes in the quota of uploader `owner`."""
        self.budget.give_back(_path(owner), size)

    def arrivals(self, hashes: Iterable[bytes]) -> Changes:
        """Returns the database writes that record these attachments as uncommitted.

        Before applying the writes, sync the content of all uncommitted attachments, not only these.
        If the log on disk is due for compaction, the writes list them all.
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
        """Returns the database writes that record that these attachments are no longer
        uncommitted."""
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


def _parts[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    for start in range(0, len(items), KEY_ENTRIES_MAX):
        yield items[start : start + KEY_ENTRIES_MAX]
