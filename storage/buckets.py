"""Stores the buckets of the state tree (ADR 0032).

Every write changes a bucket, and buckets grow with the state. Rewriting them with each block would
make transactions more expensive as the chain grows, and LevelDB would rewrite them again at every
compaction. So a bucket's content is spread over three places, which `after` combines:

    the current file    all buckets as of some past height (`storage.bucket_files`); immutable
    the journal         each block's changed pairs, written in the block's own batch
    the next file       written a little with each block; it covers the journal up to the height
                        at which it was started (`_covered`)

`_pending` caches the journal entries that are not yet in the file a bucket is read from.

Invariant: replaying the journal over the current file gives the state at the tip. Replay is
idempotent, so a file may contain more than it covers, but never less.

For each block, `step` appends buckets to the next file and syncs it if it is complete. The store
then writes one batch with the block's pairs and, if the file is complete, its number and the
deletion of the journal that it covers. Finally, `apply` updates memory. A crash before the batch
leaves the previous block and possibly an unreferenced file, which is deleted later. A crash after
it leaves the new block and the file that the batch refers to.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import pairwise
from struct import Struct
from typing import Final, NamedTuple

from chain.state_proof import DIGEST_BYTES, PAIR_BYTES
from storage import keyspace
from storage.blocks import Changes
from storage.bucket_files import BucketFile, BucketFolder
from storage.errors import StoreDamaged
from storage.protocols import KeyValueReader

RUN_BUCKETS: Final = 1_024
"""How many buckets are read or written in one operation."""
_JOURNAL_CYCLES_MAX: Final = 3
_REPEATED_BYTES: Final = 32 * PAIR_BYTES
"""Once a bucket's unwritten changes exceed this size, only the latest for each key is kept."""
_DELETED: Final = bytes(DIGEST_BYTES)
"""The placeholder hash that marks a state key as deleted. No known value hashes to it."""
_PAIRS: Final = [Struct(f"{PAIR_BYTES}s" * count) for count in range(65)]
_PREFIX: Final = Struct(f">I{PAIR_BYTES - 4}x")
"""Extracts the leading bits of a state key's hash, which select its bucket in the state tree."""

Pairs = bytes
"""State changes as one byte string. Each is the hash of a key followed by the hash of its new
value, or by zeros if the key is deleted.
"""


class Step(NamedTuple):
    """The database writes that store a block's state tree changes, and any bucket file it
    completes.
    """

    changes: Changes
    height: int
    file: BucketFile | None


class Buckets:
    """The state tree's buckets (its leaves). One thread writes; any may call `get` and `after`."""

    def __init__(
        self,
        pairs: KeyValueReader,
        count: int,
        folder: BucketFolder | None,
    ) -> None:
        """Starts with `count` empty buckets (a power of 2); `load` reads the stored ones.

        Without a `folder`, as for in-memory stores, all changes stay in the journal.
        """
        self._stored = pairs
        self._count = count
        self._folder = folder
        self._pending: dict[int, Pairs] = {}
        """For each bucket, the changes since it was last written, in order."""
        self._file: BucketFile | None = None
        self._retired: BucketFile | None = None
        """The previous bucket file, kept open because a reader may still be using it."""
        self._next: BucketFile | None = None
        self._covered = -1
        """The height at which the next bucket file was started. It has all changes up to there."""
        self._credit = 0
        """The fraction of a bucket that is still to be written to the next bucket file. It is
        carried over from block to block.
        """
        self._journal: dict[int, int] = {}
        """The number of changes in each height's journal entry, in height order."""
        self._journal_changes = 0

    def get(self, index: int) -> bytes:
        return self.after(index, b"")

    def after(self, index: int, changes: Pairs) -> bytes:
        """Returns one bucket of the state tree as of the tip, with `changes` applied."""
        # Read `_pending` first: the writer clears it only after the file has the changes.
        changes = self._pending.get(index, b"") + changes
        file = self._next
        if file is None or index >= file.written:
            file = self._file
        bucket = b"" if file is None else file.read(index)
        return with_changes(bucket, changes) if changes else bucket

    def load(self) -> Iterator[tuple[int, bytes]]:
        """Loads the journal and yields (index, bucket) for each non-empty bucket at the tip."""
        self._read_journal()
        raw = self._stored.get(keyspace.BUCKET_FILE)
        if raw is not None:
            assert self._folder is not None, "reading a bucket file requires the store's folder"
            self._file = self._folder.open(int.from_bytes(raw, "big"), self._count)
        for first in range(0, self._count, RUN_BUCKETS):
            run = self._read_run(first, min(first + RUN_BUCKETS, self._count))
            for index, bucket in enumerate(run, first):
                pending = self._pending.get(index)
                now = bucket if pending is None else with_changes(bucket, pending)
                if now:
                    yield index, now

    def step(self, height: int, changes: Mapping[int, Pairs]) -> Step:
        """Writes part of the next bucket file and returns the database writes for block `height`.

        Readers see `changes` only after `apply`, so this can be retried after an `OSError`.
        """
        journal = b"".join(changes.values())
        # `height - 1`: the file will not contain this block's changes, so its journal must stay.
        self._write_due(height - 1, len(journal) // PAIR_BYTES)
        batch: Changes = []
        file = self._next
        if file is not None and file.finished:
            batch.append((keyspace.BUCKET_FILE, file.number.to_bytes(8, "big")))
            batch += [
                (keyspace.at_height(keyspace.JOURNAL, each), None)
                for each in self._journal
                if each <= self._covered
            ]
        else:
            file = None
        if journal:
            batch.append((keyspace.at_height(keyspace.JOURNAL, height), journal))
        return Step(batch, height, file)

    def apply(self, step: Step, changes: Mapping[int, Pairs]) -> None:
        """Makes a block's `changes` visible to readers, once its database writes are stored."""
        if step.file is not None:
            self._switch_to(step.file)
        self._add_pending(changes)
        if count := sum(map(len, changes.values())) // PAIR_BYTES:
            self._journal[step.height] = count
            self._journal_changes += count

    def close(self) -> None:
        for file in (self._file, self._retired, self._next):
            if file is not None:
                file.close()

    def _write_due(self, tip: int, more: int) -> None:
        """Writes part of the next bucket file, in proportion to `more`, a block's number of
        changes.
        """
        if self._folder is None:
            return
        cycle_changes = self._folder.cycle_changes
        self._credit += more * self._count
        due, self._credit = divmod(self._credit, cycle_changes)
        if self._journal_changes + more > _JOURNAL_CYCLES_MAX * cycle_changes:
            due = self._count
        if due and self._next is None:
            self._next = self._folder.create(0 if self._file is None else self._file.number)
            # Fixed when the file starts: its first buckets lack all later changes, so the journal
            # of later heights must stay.
            self._covered = tip
        file = self._next
        if file is None or file.finished:
            return
        stop = min(self._count, file.written + due)
        while file.written < stop:
            self._write_run(file, min(stop, file.written + RUN_BUCKETS))
        if stop == self._count:
            file.finish()

    def _write_run(self, file: BucketFile, stop: int) -> None:
        first = file.written
        run = self._read_run(first, stop)
        pending = self._pending
        changed = [index for index in range(first, stop) if index in pending]
        for index in changed:
            run[index - first] = with_changes(run[index - first], pending[index])
        # Append first: readers check `_pending` before the file, and a full disk must lose nothing.
        file.append(run)
        for index in changed:
            del pending[index]

    def _read_run(self, first: int, stop: int) -> list[bytes]:
        file = self._file
        return [b""] * (stop - first) if file is None else file.read_run(first, stop)

    def _switch_to(self, file: BucketFile) -> None:
        """Switches to a completed bucket file. The old one is kept until yet another is started, so
        that a backup of a running store has time to copy it."""
        if self._retired is not None:
            self._retired.close()
        # Assigned left to right, so a reader that finds no next file sees the new current one.
        self._retired, self._file, self._next = self._file, file, None
        for height in [each for each in self._journal if each <= self._covered]:
            self._journal_changes -= self._journal.pop(height)

    def _add_pending(self, changes: Mapping[int, Pairs]) -> None:
        """Keeps `changes` in memory until they are written to a bucket file."""
        pending = self._pending
        for index, more in changes.items():
            before = pending.get(index, b"")
            pairs = before + more
            # Compact only at powers of two, so that the amortized cost per pair is constant.
            if len(pairs) > _REPEATED_BYTES and len(pairs).bit_length() > len(before).bit_length():
                pairs = b"".join({each[:DIGEST_BYTES]: each for each in split(pairs)}.values())
            pending[index] = pairs

    def _read_journal(self) -> None:
        prefix = keyspace.JOURNAL
        shift = 33 - self._count.bit_length()
        found: dict[int, list[bytes]] = {}
        for key, raw in self._stored.scan(prefix, keyspace.after_prefix(prefix)):
            count, rest = divmod(len(raw), PAIR_BYTES)
            height = keyspace.height_in(key)
            if rest:
                raise StoreDamaged(
                    "store.journal_damaged", f"the journal of block {height} is truncated"
                )
            self._journal[height] = count
            self._journal_changes += count
            for change in split(raw):
                found.setdefault(int.from_bytes(change[:4], "big") >> shift, []).append(change)
        self._add_pending({index: b"".join(changes) for index, changes in found.items()})


def pairs_of(writes: Mapping[bytes, bytes | None]) -> list[bytes]:
    """Returns the key's hash followed by the value's hash for each write, with zeros for a
    deletion.
    """
    return [
        sha256(key).digest() + (_DELETED if value is None else sha256(value).digest())
        for key, value in writes.items()
    ]


def by_bucket(changes: Iterable[bytes], count: int) -> dict[int, Pairs]:
    """Groups state changes by the bucket that they affect, in a state tree of `count` buckets."""
    pairs, shift = b"".join(sorted(changes)), 33 - count.bit_length()
    # After sorting, each bucket's changes are contiguous, and the last one marks their end.
    ends = {
        prefix >> shift: number * PAIR_BYTES
        for number, (prefix,) in enumerate(_PREFIX.iter_unpack(pairs), start=1)
    }
    spans = pairwise([0, *ends.values()])
    return {index: pairs[start:end] for index, (start, end) in zip(ends, spans, strict=True)}


def with_changes(bucket: bytes, changes: Pairs) -> bytes:
    """Returns `bucket` with `changes` applied in order."""
    pairs = split(bucket)
    for change in split(changes):
        key_digest = change[:DIGEST_BYTES]
        # A pair sorts after its own key digest, which is a prefix of it.
        position = bisect_left(pairs, key_digest)
        if position < len(pairs) and pairs[position][:DIGEST_BYTES] == key_digest:
            del pairs[position]
        if change[DIGEST_BYTES:] != _DELETED:
            pairs.insert(position, change)
    return b"".join(pairs)


def find_value(bucket: bytes, key_digest: bytes) -> bytes | None:
    """Returns the hash of the value that a bucket stores for a key's hash, or None
    if it has none.
    """
    pairs = split(bucket)
    position = bisect_left(pairs, key_digest)
    if position < len(pairs) and pairs[position].startswith(key_digest):
        return pairs[position][DIGEST_BYTES:]
    return None


def split(pairs: bytes) -> list[bytes]:
    """Splits a byte string into 64-byte entries, each a state key's hash and its value's hash."""
    count = len(pairs) // PAIR_BYTES
    if count <= 1:
        return [pairs] if count else []
    if count < len(_PAIRS):
        return list(_PAIRS[count].unpack(pairs))
    return [pairs[start : start + PAIR_BYTES] for start in range(0, len(pairs), PAIR_BYTES)]
