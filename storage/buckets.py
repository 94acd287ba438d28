"""Stores the buckets of the state tree (ADR 0032).

Every state write changes a bucket, and buckets grow with the state. Rewriting them with each block
would make transactions more expensive as the chain grows, and LevelDB would rewrite them again at
every compaction. So a bucket's content is spread over three places, which `Buckets.after` combines:

    the current file    all buckets as of some past height (`storage.bucket_files`); immutable
    the journal         each block's state changes, written in the block's own batch
    the next file       written a little with each block; once complete, it *covers* (has all
                        changes of) the journal up to the height at which it was started

The journal's changes are also kept in memory until they are in a file, so reads need no replay.

Invariant: replaying the journal over the current file gives the state at the tip. Replay is
idempotent, so a file may also contain changes from later blocks than those it covers.

For each block, `Buckets.step` appends buckets to the next file, and syncs the file if it is
complete. The store then writes the block's changes in one batch. If the file is complete, that
batch also makes it the current file and deletes the journal entries that it covers. Finally,
`Buckets.apply` updates memory. A crash before the batch leaves the previous block and possibly an
unreferenced file, which is deleted later. A crash after it leaves the new block and the file that
the batch refers to.
"""

from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import pairwise
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from chain.state_proof import DIGEST_BYTES, PAIR_BYTES
from storage import keyspace
from storage.blocks import Changes
from storage.bucket_files import BucketFile, BucketFolder
from storage.errors import StoreDamaged
from storage.protocols import KeyValueReader

RUN_BUCKETS: Final = 1_024
"""How many buckets are read or written in one operation."""
ENTRIES_PER_CHANGE: Final = 32
"""Each block writes part of the next bucket file: about this many state entries at most for each
of its state changes, so a larger state takes more blocks to rewrite. If the journal has grown too
long, however, one block writes the rest of the file."""
_JOURNAL_CYCLES_MAX: Final = 3
_REPEATED_BYTES: Final = 32 * PAIR_BYTES
"""Once a bucket's changes in memory exceed this size, those that a later change to the same state
key has replaced are dropped."""
_DELETED: Final = bytes(DIGEST_BYTES)
"""The placeholder hash that marks a state key as deleted. No known value hashes to it."""
_PAIRS: Final = [Struct(f"{PAIR_BYTES}s" * count) for count in range(65)]
_FINGERPRINT: Final = Struct(">QQQ")
FINGERPRINT_BYTES: Final = _FINGERPRINT.size
_PREFIX: Final = Struct(f">I{PAIR_BYTES - 4}x")
"""Extracts the leading bits of a state key's hash, which select its bucket in the state tree."""

Pairs = bytes
"""State changes as one byte string. Each is the hash of a key followed by the hash of its new
value, or by zeros if the key is deleted."""


class Step(NamedTuple):
    """The database writes (`changes`) that store one block's changes to the state tree. `file` is
    the bucket file that was completed with this block, if any."""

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
        """Starts with `count` empty buckets (a power of 2). `load` then reads the journal from the
        database `pairs`, and the bucket file from `folder`.

        Without a `folder`, as for in-memory stores, all changes stay in the journal.
        """
        self._stored = pairs
        self._count = count
        self.folder = folder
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
        carried over from block to block."""
        self._journal: dict[int, int] = {}
        """The number of changes in each height's journal entry, in height order."""
        self._journal_changes = 0
        self._journal_checks: dict[int, int] = {}
        """The CRC-32 of each height's journal entry."""

    @property
    def entries(self) -> int:
        """The approximate number of state entries: those in the current bucket file or, until the
        first one is complete, the changes so far."""
        return self._journal_changes if self._file is None else self._file.size // PAIR_BYTES

    def fingerprint(self, height: int) -> bytes:
        """Returns a short value that identifies the stored buckets as of `height`: the bucket
        file's number and a checksum of the journal. The value changes if a newer bucket file takes
        over, or if part of the journal is lost."""
        checks = sum(check for at, check in self._journal_checks.items() if at <= height)
        return _FINGERPRINT.pack(height, 0 if self._file is None else self._file.number, checks)

    def changed_since(self, fingerprint: bytes) -> Iterator[tuple[int, bytes]] | None:
        """Returns (index, bucket) for the buckets that have changed since `fingerprint` was taken
        with the method of that name. Returns None if the journal can no longer tell."""
        height = int.from_bytes(fingerprint[:8], "big")
        if fingerprint != self.fingerprint(height):
            return None
        later = [keyspace.at_height(keyspace.JOURNAL, at) for at in self._journal if at > height]
        changes = [each for key in later for each in split(self._stored.get(key) or b"")]
        return ((index, self.get(index)) for index in by_bucket(changes, self._count))

    def get(self, index: int) -> bytes:
        return self.after(index, b"")

    def after(self, index: int, changes: Pairs) -> bytes:
        """Returns bucket `index` as it would be after further state `changes` on top of the tip."""
        # Read `_pending` first: the writer clears it only after the file has the changes.
        changes = self._pending.get(index, b"") + changes
        file = self._next
        if file is None or index >= file.written:
            file = self._file
        bucket = b"" if file is None else file.read(index)
        return with_changes(bucket, changes) if changes else bucket

    def load(self) -> None:
        """Loads the journal and opens the bucket file."""
        self._read_journal()
        raw = self._stored.get(keyspace.BUCKET_FILE)
        if raw is not None:
            assert self.folder is not None, "reading a bucket file requires the store's folder"
            self._file = self.folder.open(int.from_bytes(raw, "big"), self._count)

    def all(self) -> Iterator[tuple[int, bytes]]:
        """Yields (index, bucket) for each non-empty bucket of the state tree. Use it only at
        startup, before any new block is stored."""
        if self._file is None:
            yield from ((index, bucket) for index in self._pending if (bucket := self.get(index)))
            return
        for first in range(0, self._count, RUN_BUCKETS):
            run = self._read_run(first, min(first + RUN_BUCKETS, self._count))
            for index, bucket in enumerate(run, first):
                pending = self._pending.get(index)
                now = bucket if pending is None else with_changes(bucket, pending)
                if now:
                    yield index, now

    def step(self, height: int, changes: Mapping[int, Pairs]) -> Step:
        """Writes part of the next bucket file and returns the database writes for block `height`.

        `changes` has the block's state changes, by bucket. Readers do not see the changes until
        `apply`, so this call can be retried after an `OSError`.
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
        """Makes a block's state `changes` visible to readers. `step` is what the method of that
        name returned for the block, and its database writes must already be stored."""
        if step.file is not None:
            self._switch_to(step.file)
        self._add_pending(changes)
        if changes:
            self._add_journal(step.height, b"".join(changes.values()))

    def close(self) -> None:
        for file in (self._file, self._retired, self._next):
            if file is not None:
                file.close()

    def _write_due(self, tip: int, more: int) -> None:
        """Appends some buckets to the next bucket file. The work is spread over many blocks, in
        proportion to `more`, the number of state changes in the current block."""
        if self.folder is None:
            return
        cycle_changes = max(
            self.folder.cycle_changes, self._count, self.entries // ENTRIES_PER_CHANGE
        )
        self._credit += more * self._count
        due, self._credit = divmod(self._credit, cycle_changes)
        if self._journal_changes + more > _JOURNAL_CYCLES_MAX * cycle_changes:
            due = self._count
        if due and self._next is None:
            self._next = self.folder.create(0 if self._file is None else self._file.number)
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
            del self._journal_checks[height]

    def _add_journal(self, height: int, changes: Pairs) -> None:
        self._journal[height] = len(changes) // PAIR_BYTES
        self._journal_changes += self._journal[height]
        self._journal_checks[height] = crc32(changes)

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
            height = keyspace.height_in(key)
            if len(raw) % PAIR_BYTES:
                raise StoreDamaged(
                    "store.journal_damaged", f"the journal of block {height} is truncated"
                )
            self._add_journal(height, raw)
            for change in split(raw):
                found.setdefault(int.from_bytes(change[:4], "big") >> shift, []).append(change)
        self._add_pending({index: b"".join(changes) for index, changes in found.items()})


def pairs_of(writes: Mapping[bytes, bytes | None]) -> list[bytes]:
    """Returns the key's hash followed by the value's hash for each write, with zeros for a
    deletion."""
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
    pairs = bytearray(bucket)
    for change in split(changes):
        start, end = _span(pairs, change[:DIGEST_BYTES])
        pairs[start:end] = b"" if change.endswith(_DELETED) else change
    return bytes(pairs)


def find_value(bucket: bytes, key_digest: bytes) -> bytes | None:
    """Returns the hash of the value that a bucket stores for a key's hash, or None."""
    start, end = _span(bucket, key_digest)
    return bucket[start + DIGEST_BYTES : end] or None


def _span(bucket: bytes | bytearray, key_digest: bytes) -> tuple[int, int]:
    """Returns the byte range of the (key hash, value hash) pair for `key_digest` in `bucket`. If
    there is none, returns the empty range where it would be inserted."""
    low, high = 0, len(bucket) // PAIR_BYTES
    while low < high:
        middle = (low + high) // 2
        start = middle * PAIR_BYTES
        found = bucket[start : start + DIGEST_BYTES]
        if found == key_digest:
            return start, start + PAIR_BYTES
        if found < key_digest:
            low = middle + 1
        else:
            high = middle
    return low * PAIR_BYTES, low * PAIR_BYTES


def split(pairs: bytes) -> list[bytes]:
    """Splits a byte string into 64-byte entries, each a state key's hash and its value's hash."""
    count = len(pairs) // PAIR_BYTES
    if count <= 1:
        return [pairs] if count else []
    if count < len(_PAIRS):
        return list(_PAIRS[count].unpack(pairs))
    return [pairs[start : start + PAIR_BYTES] for start in range(0, len(pairs), PAIR_BYTES)]
