"""The buckets of the state tree: where they are, and how they get there (ADR 0032).

The problem: every record changes a bucket, and a bucket grows with the state. Written again with
each block, it would make a transaction dearer the longer the chain is; a database of sorted keys
would even write each of them several times, whenever it merges its levels.

So a bucket is in up to three places, and `after` puts them together:
    the named file      all buckets as they once were (`storage.bucket_files`); never changed
    the journal         the changed pairs of each block, one key a height, in the block's own batch
    the next file       being written from front to back while blocks come; covers the journal up to
                        the height at which it was begun (`_covered`)
`_pending` has, in memory, what of the journal is not yet in the file that a bucket is read from.

Invariant: the file that the store names, with the journal put into it in the order of heights, is
the state at the tip. A pair put twice is a pair put once, so a file may hold more than it covers,
and never less.

The order for a block: `step` writes the next buckets, as they are before the block, and syncs the
file if it is whole; the store writes one batch, which holds the block's pairs and, with a whole
file, its number and the deletion of the journal that it covers; `apply` changes memory.

What a crash leaves:
- before the batch: the block before, and perhaps a file that nobody names, which is deleted when
  the next one is begun;
- after it: the new block, with the file that the batch names.
Must not know digests of buckets, nor what keys and values mean.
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
"""Buckets that are read and written at once."""
_JOURNAL_CYCLES_MAX: Final = 3
_REPEATED_BYTES: Final = 32 * PAIR_BYTES
"""Above so many changes of one bucket, those that later ones undo are dropped."""
_DELETED: Final = bytes(DIGEST_BYTES)
"""The digest of no value that anybody could find."""
_PAIRS: Final = [Struct(f"{PAIR_BYTES}s" * count) for count in range(65)]
_PREFIX: Final = Struct(f">I{PAIR_BYTES - 4}x")
"""Of a pair, the bits that number its bucket."""

Pairs = bytes
"""Changes, one after the other. Each is the digest of a key and that of its value from now on, or
zeros where the key is gone."""


class Step(NamedTuple):
    """What goes into a block's batch, and the file that this batch names."""

    changes: Changes
    height: int
    file: BucketFile | None


class Buckets:
    """Buckets by their numbers. One writer; `get` and `after` from any thread."""

    def __init__(
        self,
        pairs: KeyValueReader,
        count: int,
        folder: BucketFolder | None,
    ) -> None:
        """`count` buckets, a power of 2, over a store that has none yet; `load` reads what one has.
        The digest of a key begins with the number of its bucket.

        Without a `folder`, for stores that live in memory, all that ever changed stays in the
        journal.
        """
        self._stored = pairs
        self._count = count
        self._folder = folder
        self._pending: dict[int, Pairs] = {}
        """By bucket: what has changed in it since it was written, in order."""
        self._file: BucketFile | None = None
        self._retired: BucketFile | None = None
        """The one before, which a reader may still be at."""
        self._next: BucketFile | None = None
        self._covered = -1
        """The tip's height when the first bucket of `_next` was written."""
        self._credit = 0
        """The part of a bucket that is due for what changed, in the cycle's changes."""
        self._journal: dict[int, int] = {}
        """How many changes each height's key in the journal holds, in the order of heights."""
        self._journal_changes = 0

    def get(self, index: int) -> bytes:
        """The bucket as it is at the tip; empty where it has no pairs."""
        return self.after(index, b"")

    def after(self, index: int, changes: Pairs) -> bytes:
        """What `changes` make of the bucket as it is at the tip."""
        # In this order: the writer drops what is pending after the file has it.
        changes = self._pending.get(index, b"") + changes
        file = self._next
        if file is None or index >= file.written:
            file = self._file
        bucket = b"" if file is None else file.read(index)
        return with_changes(bucket, changes) if changes else bucket

    def load(self) -> Iterator[tuple[int, bytes]]:
        """All buckets with pairs as they are at the tip, in order."""
        self._read_journal()
        raw = self._stored.get(keyspace.BUCKET_FILE)
        if raw is not None:
            assert self._folder is not None, "only a store with a folder names a file in it"
            self._file = self._folder.open(int.from_bytes(raw, "big"), self._count)
        for first in range(0, self._count, RUN_BUCKETS):
            run = self._read_run(first, min(first + RUN_BUCKETS, self._count))
            for index, bucket in enumerate(run, first):
                pending = self._pending.get(index)
                now = bucket if pending is None else with_changes(bucket, pending)
                if now:
                    yield index, now

    def step(self, height: int, changes: Mapping[int, Pairs]) -> Step:
        """What the batch of block `height` must hold, which makes `changes` by bucket. Goes on with
        the next file, from what the buckets are before that block; else it changes nothing:
        `apply` does, once the batch is written. `OSError` where the disk refuses; then nothing has
        happened that a second attempt would not do again."""
        journal = b"".join(changes.values())
        # `height - 1`: the block's own changes are not in memory yet, so its journal has to stay.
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
        """The batch of `step` is written, with its `changes`."""
        if step.file is not None:
            self._switch_to(step.file)
        self._add_pending(changes)
        if count := sum(map(len, changes.values())) // PAIR_BYTES:
            self._journal[step.height] = count
            self._journal_changes += count

    def close(self) -> None:
        """Releases the files."""
        for file in (self._file, self._retired, self._next):
            if file is not None:
                file.close()

    def _write_due(self, tip: int, more: int) -> None:
        """Writes as many buckets of the next file as are due when `more` pairs change."""
        if self._folder is None:
            return
        cycle_changes = self._folder.cycle_changes
        self._credit += more * self._count
        due, self._credit = divmod(self._credit, cycle_changes)
        if self._journal_changes + more > _JOURNAL_CYCLES_MAX * cycle_changes:
            due = self._count
        if due and self._next is None:
            self._next = self._folder.create(0 if self._file is None else self._file.number)
            # Set with the first bucket and not raised by later ones: the first ones lack what came
            # after them, so the journal of those heights has to stay.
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
        # In this order: readers look at `_pending` first, and a full disk must leave it as it was.
        file.append(run)
        for index in changed:
            del pending[index]

    def _read_run(self, first: int, stop: int) -> list[bytes]:
        file = self._file
        return [b""] * (stop - first) if file is None else file.read_run(first, stop)

    def _switch_to(self, file: BucketFile) -> None:
        """`file` is the one that the store names. Its predecessor is removed with the next one, so
        that whoever copies a store that runs has the time to find what it names."""
        if self._retired is not None:
            self._retired.close()
        # Assigned from left to right: a reader that finds no next file must find this one named.
        self._retired, self._file, self._next = self._file, file, None
        for height in [each for each in self._journal if each <= self._covered]:
            self._journal_changes -= self._journal.pop(height)

    def _add_pending(self, changes: Mapping[int, Pairs]) -> None:
        """`changes` by bucket are in the journal, and not in its file."""
        pending = self._pending
        for index, more in changes.items():
            before = pending.get(index, b"")
            pairs = before + more
            # At powers of two only: a pair costs the same however many there are.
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
                    "store.journal_damaged",
                    f"the journal of block {height} does not hold whole changes",
                )
            self._journal[height] = count
            self._journal_changes += count
            for change in split(raw):
                found.setdefault(int.from_bytes(change[:4], "big") >> shift, []).append(change)
        self._add_pending({index: b"".join(changes) for index, changes in found.items()})


def pairs_of(writes: Mapping[bytes, bytes | None]) -> list[bytes]:
    """The change that each of `writes` makes; None is for a key that is gone."""
    return [
        sha256(key).digest() + (_DELETED if value is None else sha256(value).digest())
        for key, value in writes.items()
    ]


def by_bucket(changes: Iterable[bytes], count: int) -> dict[int, Pairs]:
    """`changes` of distinct keys, in the order of the `count` buckets that they go into."""
    pairs, shift = b"".join(sorted(changes)), 33 - count.bit_length()
    # Sorted, those of a bucket lie together, and end with the last of them.
    ends = {
        prefix >> shift: number * PAIR_BYTES
        for number, (prefix,) in enumerate(_PREFIX.iter_unpack(pairs), start=1)
    }
    spans = pairwise([0, *ends.values()])
    return {index: pairs[start:end] for index, (start, end) in zip(ends, spans, strict=True)}


def with_changes(bucket: bytes, changes: Pairs) -> bytes:
    """The bucket with pairs put in, replaced, or taken out, one after the other."""
    pairs = split(bucket)
    for change in split(changes):
        key_digest = change[:DIGEST_BYTES]
        # A pair is longer than the digest that it begins with, so it comes after it.
        position = bisect_left(pairs, key_digest)
        if position < len(pairs) and pairs[position][:DIGEST_BYTES] == key_digest:
            del pairs[position]
        if change[DIGEST_BYTES:] != _DELETED:
            pairs.insert(position, change)
    return b"".join(pairs)


def find_value(bucket: bytes, key_digest: bytes) -> bytes | None:
    """The digest of the value that a key has; None where it has none."""
    pairs = split(bucket)
    position = bisect_left(pairs, key_digest)
    if position < len(pairs) and pairs[position].startswith(key_digest):
        return pairs[position][DIGEST_BYTES:]
    return None


def split(pairs: bytes) -> list[bytes]:
    """The pairs of a bucket, each by itself."""
    count = len(pairs) // PAIR_BYTES
    if count <= 1:
        return [pairs] if count else []
    if count < len(_PAIRS):
        return list(_PAIRS[count].unpack(pairs))
    return [pairs[start : start + PAIR_BYTES] for start in range(0, len(pairs), PAIR_BYTES)]
