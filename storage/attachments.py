"""A content-addressed store for attachments, which are pending until a block commits them.

A LevelDB index maps each hash to its content's location. Writes are unsynced until `sync`, which
flushes the content first, so the index never points to bytes that a crash could lose. Every full
read verifies the hash. Erasure is permanent.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import sha256
from itertools import islice
from pathlib import Path
from threading import Lock, RLock
from typing import Final

from chain.ownership import is_hash_of, owned, untagged
from limits.usage import Producer, Usage
from storage import keyspace
from storage.blocks import Changes
from storage.disk import RealDisk
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMismatch,
    AttachmentMissing,
    ObjectStoreProblem,
    StoreDamaged,
)
from storage.leveldb import Compression, LevelKeyValues
from storage.packs import (
    CHUNK_BYTES,
    LARGE_BYTES_MIN,
    OWN_FILE,
    OWN_OBJECT,
    PACK_BYTES_MAX,
    Location,
    PackFiles,
)
from storage.pending import NOBODY, PARTY_BYTES, PendingAttachment, PendingAttachments
from storage.protocols import Disk, DiskFile, KeyValues, Position

PENDING_BYTES_MAX_DEFAULT: Final = 4 << 30
"""The default quota for uncommitted attachments. It is large enough that an attachment of the
maximum size fits in one member's share."""
UNSYNCED_BYTES_MAX: Final = 64 << 20
"""The attachment store syncs by itself once this many bytes are unsynced."""
INDEX_CACHE_BYTES: Final = 8 << 20
INDEX_BUFFER_BYTES: Final = 8 << 20
"""The size of the attachment index's write buffer. It is small, as the entries are tiny."""
ERASED_BATCH_MAX: Final = 128
"""The maximum number of attachments erased in one batch, which limits how long the store stays
locked."""
_ERASED: Final = b""
"""Stored in place of an attachment's location to mark it as permanently erased."""


class _Pack:
    """A pack file's size at its last sync, and how many attachments it still contains."""

    def __init__(self, size: int, live: int) -> None:
        self.size = size
        self.live = live

    def encode(self) -> bytes:
        return self.size.to_bytes(8, "big") + self.live.to_bytes(4, "big")


class AttachmentStore:
    """Stores attachments on disk by their `attachment_hash`. It is thread-safe."""

    def __init__(
        self,
        pairs: KeyValues,
        files: PackFiles,
        disk: Disk,
        clock_ms: Callable[[], int],
        pending_bytes_max: int,
    ) -> None:
        """Use `create` or `open` instead. `pairs` maps hashes to their locations in `files`."""
        self._index = pairs
        self._files = files
        self._disk = disk
        self._clock_ms = clock_ms
        self.lock = RLock()
        """Held during every change and sync, but not while an erasure overwrites content."""
        self._erasing = Lock()
        self._unsynced: dict[bytes, bytes] = {}
        """The locations of new attachments, which the next `sync` will write to the index."""
        self._unsynced_files: set[int] = set()
        """The numbers of the attachment files that have unsynced data."""
        self._unsynced_bytes = 0
        self._pending = PendingAttachments(pairs, pending_bytes_max)
        self._claimed: set[bytes] = set()
        """The attachments of proposed blocks, which do not expire, and are stored even if the
        quota is used up."""
        self._missing = 0
        self._arrived: set[bytes] = set()
        """The committed attachments that were missing and have arrived since the last `sync`."""
        self.has_remote = next(self._scan(keyspace.REMOTE), None) is not None
        """Whether any committed attachment may have been left to other nodes to store."""
        self._incoming = 0
        self._dropped: list[Path] = []
        self._writers: dict[AttachmentWriter, bytes | None] = {}
        self._packs: dict[int, _Pack] = {}
        self._failed = False
        self.read_object: Callable[[bytes, int, int], bytes] | None = None
        """Reads a range of an attachment from the object store, if the node has one. Every method
        that reads content may therefore raise `ObjectStoreProblem`."""
        raw = pairs.get(keyspace.POSITION) or b""
        self.position = Position(int.from_bytes(raw[:8], "big"), raw[8:])
        """The last block whose attachments are marked as committed or erased."""
        self._read_index()
        self.finish_erasures()
        self._recover()

    @staticmethod
    def create(
        directory: Path,
        clock_ms: Callable[[], int],
        *,
        pending_bytes_max: int = PENDING_BYTES_MAX_DEFAULT,
        compression: Compression = "snappy",
        disk: Disk | None = None,
        pairs: KeyValues | None = None,
    ) -> AttachmentStore:
        """Creates a store. Its index is a new LevelDB, unless a database is passed as `pairs`."""
        disk = disk or RealDisk()
        files = PackFiles(disk, directory)
        files.create()
        pairs = pairs or LevelKeyValues.create(
            directory / "index", compression, INDEX_CACHE_BYTES, INDEX_BUFFER_BYTES
        )
        return AttachmentStore(pairs, files, disk, clock_ms, pending_bytes_max)

    @staticmethod
    def open(
        directory: Path,
        clock_ms: Callable[[], int],
        *,
        pending_bytes_max: int = PENDING_BYTES_MAX_DEFAULT,
        compression: Compression = "snappy",
        disk: Disk | None = None,
        pairs: KeyValues | None = None,
    ) -> AttachmentStore:
        """Opens a store, repairing torn writes and finishing interrupted erasures. Raises
        `StoreProblem` if it is missing, in use or damaged. A database passed as `pairs` replaces
        its LevelDB index."""
        disk = disk or RealDisk()
        pairs = pairs or LevelKeyValues.open(
            directory / "index", compression, INDEX_CACHE_BYTES, INDEX_BUFFER_BYTES
        )
        try:
            files = PackFiles(disk, directory)
            return AttachmentStore(pairs, files, disk, clock_ms, pending_bytes_max)
        except BaseException:
            pairs.close()
            raise

    def has(self, digest: bytes) -> bool:
        """Returns whether the attachment can be read. It is durable only after `sync`."""
        return digest in self._pending or self._holds(digest)

    def lacking(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Returns the hashes, among those given, of attachments that are not stored here."""
        return [digest for digest in self._pending.others(hashes) if not self._holds(digest)]

    def erased(self, digest: bytes) -> bool:
        """Returns whether the attachment was permanently erased."""
        return self._index.get(keyspace.ATTACHMENT + digest) == _ERASED

    def committed(self, hashes: Iterable[bytes]) -> set[bytes]:
        """Returns the given attachment hashes that a block has committed, even if not stored."""
        with self.lock:
            return {digest for digest in self._pending.others(hashes) if self._is_known(digest)}

    def is_awaited(self, digest: bytes) -> bool:
        """Returns whether the attachment is committed, and this node still has to fetch it."""
        # The list is on disk because it can be huge, but it is nearly always empty.
        return (
            self._missing > 0
            and digest not in self._arrived
            and self._index.get(keyspace.AWAITED + digest) is not None
        )

    def awaited_among(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Returns those of the committed attachments in `hashes` that this node has to fetch."""
        return [digest for digest in hashes if self.is_awaited(digest)] if self._missing else []

    def absent_among(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Returns the given attachment hashes that are committed but not stored here, including
        those that this node fetches only on demand."""
        if not self.has_remote:
            return self.awaited_among(hashes)
        return [
            digest
            for digest in hashes
            if self.is_awaited(digest) or self._remote_size(digest) is not None
        ]

    def _remote_size(self, digest: bytes) -> int | None:
        raw = self._index.get(keyspace.REMOTE + digest) if self.has_remote else None
        if raw is None or self._holds(digest) or self.erased(digest):
            return None
        return int.from_bytes(raw, "big")

    @property
    def missing(self) -> int:
        """The number of attachments that are awaited."""
        return self._missing

    def size(self, digest: bytes) -> int:
        """Returns an attachment's size in bytes, which is known even if this node fetches the
        attachment only on demand. Raises `AttachmentMissing` or `AttachmentErased`."""
        return self._remote_size(digest) or self._location(digest).size

    def read(self, digest: bytes) -> bytes:
        """Returns an attachment's content after verifying its hash. Raises `AttachmentMissing`,
        `AttachmentErased` or `AttachmentDamaged`."""
        location = self._location(digest)
        raw = self._read(location, 0, location.size)
        if not is_hash_of(digest, raw):
            raise self._unreadable(digest, location)
        return raw

    def read_range(self, digest: bytes, start: int, size: int) -> bytes:
        """Returns part of an attachment, unverified, for a peer that will verify the whole."""
        location = self._location(digest)
        if location.pack == OWN_OBJECT and start == 0 and size >= location.size:
            return self.read(digest)  # Verify it, or a peer would blame this node for damage.
        return self._read(location, start, size)

    def stream(self, digest: bytes, chunk_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
        """Yields an attachment in chunks. The hash is verified before the last chunk, so corrupt
        content raises `AttachmentDamaged` and is never delivered in full."""
        location = self._location(digest)
        running = sha256()
        held: bytes | None = None
        for start in range(0, location.size, chunk_bytes):
            chunk = self._read(location, start, chunk_bytes)
            if held is not None:
                yield held
            running.update(chunk)
            held = chunk
        if untagged(running.digest()) != untagged(digest):
            raise self._unreadable(digest, location)
        if held is not None:
            yield held

    def put(self, digest: bytes, raw: bytes, owner: bytes = NOBODY) -> None:
        """Stores the attachment `raw` under its hash, unsynced, using uploader `owner`'s quota."""
        self.put_many([(digest, raw)], {digest: owner})

    def put_many(
        self, items: Iterable[tuple[bytes, bytes]], owners: Mapping[bytes, bytes] | None = None
    ) -> set[bytes]:
        """Stores (hash, content) pairs without syncing, and returns the hashes that were new.

        `owners` maps each hash to the uploader whose quota it uses. The caller must have verified
        the hashes. Raises `AttachmentErased` or `QuotaExceeded` without storing anything.
        """
        owners = owners or {}
        with self.lock:
            offered = dict(items)
            fresh = {digest: offered[digest] for digest in self._wanted(offered)}
            more: dict[bytes, int] = {}
            for digest in self._subject_to_quota(fresh):
                owner = owners.get(digest, NOBODY)
                more[owner] = more.get(owner, 0) + len(fresh[digest])
            self._pending.check(more)
            stored = set(fresh)
            large = [digest for digest, raw in fresh.items() if len(raw) >= LARGE_BYTES_MIN]
            for digest in large:
                self._put_large(digest, fresh.pop(digest), owners.get(digest, NOBODY))
            if fresh:
                self._put_small(fresh, owners)
            self._limit_unsynced()
            return stored

    def writer(self, digest: bytes | None, size: int, owner: bytes = NOBODY) -> AttachmentWriter:
        """Returns a writer that streams an attachment into the store, and reserves `size` bytes of
        the quota of uploader `owner`. Pass None as `digest` if the hash is not known yet; it
        then gets the owner tag of the uploading principal. Raises
        `AttachmentErased` or `QuotaExceeded` up front."""
        with self.lock:
            reserved = size
            if digest is not None and not self._subject_to_quota(self._wanted([digest])):
                reserved = 0
            self._pending.check({owner: reserved})
            self._pending.reserve(owner, reserved)
            writer = AttachmentWriter(self, digest, size, self._next_incoming(), (owner, reserved))
            self._writers[writer] = digest
            return writer

    def sync(self) -> None:
        """Makes everything stored so far durable. Does nothing if there is no new data.

        After an `OSError`, every later call fails and the node must stop: the kernel may have
        discarded the unwritten pages, so a retried fsync could falsely succeed.
        """
        with self.lock:
            self._check_usable()
            if not self._unsynced:
                return
            self._failed = True
            large = OWN_FILE in self._unsynced_files
            if large:
                self._disk.sync_directory(self._files.large)
            changes: Changes = []
            if self._unsynced_files != {OWN_FILE}:
                self._files.sync()
                changes.append(self._grown_pack())
            prefix = keyspace.ATTACHMENT
            changes += [(prefix + digest, location) for digest, location in self._unsynced.items()]
            changes += [(keyspace.AWAITED + digest, None) for digest in self._arrived]
            changes += self._pending.arrivals(self._unsynced)
            # Packs are self-describing, so `_recover` can rebuild their unsynced index entries. A
            # large file without an entry would be deleted, so that needs a synced write.
            self._index.write_batch(changes, sync=large)
            self._failed = False
            self._unsynced = {}
            self._unsynced_files = set()
            self._arrived = set()
            self._unsynced_bytes = 0

    def needs_sync(self, hashes: Iterable[bytes]) -> bool:
        """Returns whether any of these attachments is stored but not durable. Takes no lock."""
        return not self._unsynced.keys().isdisjoint(hashes)

    def may_sync(self, size: int) -> bool:
        """Returns whether storing `size` more bytes may make the store sync to disk, which is
        slow."""
        return self._unsynced_bytes + size > UNSYNCED_BYTES_MAX or self._files.end >= PACK_BYTES_MAX

    def mark_committed(
        self,
        hashes: Iterable[bytes],
        block: Position | None = None,
        remote: Mapping[bytes, int] | None = None,
    ) -> list[bytes]:
        """Marks attachments as committed, so that they never expire or use quota. Returns the
        hashes of those that are now awaited.

        `remote` has the sizes, by hash, of attachments that this node fetches only on demand, and
        so does not await. If `block` is given, it is recorded as the last block processed, and the
        write is not synced. After a crash, the caller must repeat this call for all later blocks.
        """
        with self.lock:
            named = dict.fromkeys(hashes)
            if self.needs_sync(named):
                self.sync()
            settled = self._pending.remove(named)
            changes = self._pending.departures(settled)
            if len(settled) < len(named):
                changes += self._await_missing(named, remote or {})
            if block is not None and block.height > self.position.height:
                self.position = block
                raw = block.height.to_bytes(8, "big") + block.block_hash
                changes.append((keyspace.POSITION, raw))
            if changes:
                self._index.write_batch(changes, sync=block is None)
            return self.awaited_among(named)

    def claim(self, hashes: Iterable[bytes]) -> None:
        """Until `release_claims`, keeps a proposal's attachments from expiring, and accepts them
        even if the quota is used up, because the node cannot vote without them."""
        with self.lock:
            self._claimed.update(hashes)

    def release_claims(self) -> None:
        """Stops exempting the attachments of proposed blocks from expiry and the quota."""
        with self.lock:
            self._claimed.clear()

    def expire(self, before_ms: int, named: Container[bytes]) -> None:
        """Deletes uncommitted attachments that arrived before `before_ms`, except those whose hash
        is in `named` or was passed to `claim`."""
        with self.lock:
            old = self.expired(before_ms, named)
            self.drop([digest for digest in old if digest not in self._claimed])
        self.finish_erasures()

    def expired(self, before_ms: int, named: Container[bytes]) -> list[bytes]:
        """Returns the hashes of the uncommitted attachments that arrived before `before_ms`, except
        those in `named`, which the caller still needs."""
        with self.lock:
            old = (pending.hash for pending in self._pending if pending.arrived_ms < before_ms)
            return [digest for digest in old if digest not in named]

    def awaited(self, after: bytes = b"", count_max: int | None = None) -> list[bytes]:
        """Returns up to `count_max` hashes of committed attachments that this node has to fetch,
        in sorted order, starting after the hash `after`."""
        start = keyspace.AWAITED + after + b"\0" if after else keyspace.AWAITED
        with self.lock:
            pairs = self._index.scan(start, keyspace.after_prefix(keyspace.AWAITED))
            hashes = (key[len(keyspace.AWAITED) :] for key, _ in pairs)
            return list(
                islice((digest for digest in hashes if digest not in self._arrived), count_max)
            )

    def stored(self) -> Iterator[bytes]:
        """Yields the hashes of the synced attachments, in sorted order."""
        return (digest for digest, raw in self._scan(keyspace.ATTACHMENT) if raw != _ERASED)

    def pending(self) -> list[PendingAttachment]:
        """Returns the attachments that are not committed yet, oldest first."""
        with self.lock:
            return sorted(self._pending, key=lambda pending: (pending.arrived_ms, pending.hash))

    @property
    def pending_bytes(self) -> int:
        """The bytes that uncommitted attachments and unfinished uploads occupy in the quota."""
        return self._pending.used_bytes

    def usage(self) -> Usage:
        """Returns how much of the quota for uncommitted attachments is used, and its limits."""
        return self._pending.budget.usage("uploads", Producer.MEMBERS | Producer.CALLERS)

    def drop(self, hashes: Iterable[bytes]) -> None:
        """Deletes the given attachments if they are uncommitted. They can be stored again later.
        Small ones are overwritten on disk at once. Overwriting a large one takes seconds, so that
        is left to `finish_erasures`."""
        with self.lock:
            pending = [digest for digest in dict.fromkeys(hashes) if digest in self._pending]
            self._overwrite(self._unlist(pending, marker=None), defers_files=True)

    def erase(self, hashes: Iterable[bytes]) -> None:
        """Marks attachments as erased and overwrites them."""
        self.mark_erased(hashes)
        self.finish_erasures()

    def mark_erased(self, hashes: Iterable[bytes]) -> None:
        """Durably prevents attachments from ever being read or stored, even if they are not here
        yet. Their content is overwritten later, by `finish_erasures` or when the store reopens."""
        with self.lock:
            self._check_usable()
            fresh = [digest for digest in dict.fromkeys(hashes) if not self.erased(digest)]
            self._unlist(fresh, marker=_ERASED)

    def finish_erasures(self) -> None:
        """Overwrites all erased or deleted content that is still on disk. Blocking."""
        with self._erasing:
            with self.lock:
                begun = [
                    writer
                    for writer, digest in self._writers.items()
                    if digest and self.erased(digest)
                ]
            for writer in begun:
                writer.close()
            while self._dropped:
                self._files.wipe(self._dropped[0])
                del self._dropped[0]
            while True:
                with self.lock:
                    self._check_usable()
                    doomed = islice(self._scan(keyspace.DOOMED), ERASED_BATCH_MAX)
                    locations = [Location.decode(key) for key, _ in doomed]
                if not locations:
                    return
                # This can take seconds. It needs no lock, because nothing can store them again.
                self._overwrite(locations)

    def is_moved(self, digest: bytes) -> bool:
        """Returns whether reading the attachment means waiting for the object store."""
        return self._index.get(keyspace.OBJECT + digest) is not None

    def moved(self) -> Iterator[bytes]:
        """Yields the hashes of the attachments that are in the object store, in sorted order."""
        return (digest for digest, _ in self._scan(keyspace.OBJECT))

    def movable(self) -> list[bytes]:
        """Returns the hashes of the large committed attachments on the local disk, which can be
        moved to the object store. This takes no lock, so confirm each hash with `is_movable`."""
        return self._pending.others(map(bytes.fromhex, self._disk.names(self._files.large)))

    def is_movable(self, digest: bytes) -> bool:
        """Returns whether a large attachment is committed and on the local disk."""
        with self.lock:
            return digest not in self._pending and self._holds(digest) and not self.is_moved(digest)

    def mark_moved(self, digest: bytes, size: int) -> None:
        """Durably records that the object store has an intact copy of a committed attachment, and
        zeroes the local copy. Does nothing if the attachment was erased meanwhile."""
        with self.lock:
            self.sync()
            changes: Changes = [
                (keyspace.ATTACHMENT + digest, Location(OWN_OBJECT, 0, size, digest).encode()),
                (keyspace.OBJECT + digest, b""),
            ]
            if self.is_awaited(digest):
                changes.append((keyspace.AWAITED + digest, None))
                self._missing -= 1
            elif self.is_movable(digest):
                changes.append((keyspace.DOOMED + self._location(digest).encode(), b""))
            else:
                return
            self._index.write_batch(changes)
        self.finish_erasures()

    def erased_objects(self) -> list[bytes]:
        """Returns the hashes of up to `ERASED_BATCH_MAX` erased attachments that the object store
        may still have."""
        return [key for key, _ in islice(self._scan(keyspace.ERASED_OBJECT), ERASED_BATCH_MAX)]

    def mark_objects_deleted(self, hashes: Iterable[bytes]) -> None:
        """Records that the object store no longer has these erased attachments."""
        self._index.write_batch([(keyspace.ERASED_OBJECT + digest, None) for digest in hashes])

    def close(self) -> None:
        """Syncs and closes the files, so that another process can open the store."""
        with self.lock:
            try:
                if not self._failed:
                    self.sync()
            finally:
                self._files.close()
                self._index.close()

    def _next_incoming(self) -> Path:
        self._incoming += 1
        return self._files.incoming / f"{self._incoming:08}"

    def _check_usable(self) -> None:
        if self._failed:
            raise OSError("an earlier write of attachments failed")

    def _holds(self, digest: bytes) -> bool:
        return digest in self._unsynced or bool(self._index.get(keyspace.ATTACHMENT + digest))

    def _is_known(self, digest: bytes) -> bool:
        """Returns whether the attachment is stored, erased, or committed but not stored here."""
        if digest in self._unsynced or self._index.get(keyspace.ATTACHMENT + digest) is not None:
            return True
        return bool(self.absent_among([digest]))

    def _location(self, digest: bytes) -> Location:
        raw = self._unsynced.get(digest) or self._index.get(keyspace.ATTACHMENT + digest)
        if raw is None:
            raise AttachmentMissing(digest.hex())
        if raw == _ERASED:
            raise AttachmentErased(digest.hex())
        return Location.decode(raw)

    def _read(self, location: Location, start: int, size: int) -> bytes:
        """Reads a range of the attachment that was at `location`, even if it moves meanwhile."""
        if location.pack != OWN_OBJECT:
            raw = self._files.read(location, start, size)
            # A move overwrites the file only after it has changed the index.
            if location.pack != OWN_FILE or not self.is_moved(location.hash):
                return raw
        if self.read_object is None:
            raise ObjectStoreProblem("objects.left", "storage.objects is not set")
        size = max(min(size, location.size - start), 0)
        raw = self.read_object(location.hash, start, size)
        if len(raw) != size or self.erased(location.hash):
            raise self._unreadable(
                location.hash, Location(OWN_OBJECT, 0, location.size, location.hash)
            )
        return raw

    def _await_missing(self, named: Iterable[bytes], remote: Mapping[bytes, int]) -> Changes:
        changes: Changes = []
        for digest in named:
            if self.has_remote and digest not in remote:
                changes.append((keyspace.REMOTE + digest, None))
            if self._index.get(keyspace.ATTACHMENT + digest) is not None or self.is_awaited(digest):
                continue
            if digest in remote:
                changes.append((keyspace.REMOTE + digest, remote[digest].to_bytes(5, "big")))
                self.has_remote = True
            else:
                changes.append((keyspace.AWAITED + digest, b""))
                self._missing += 1
        return changes

    def _subject_to_quota(self, hashes: Collection[bytes]) -> list[bytes]:
        """Returns the attachment `hashes` that a full quota can keep out: those that no
        proposed or committed block refers to."""
        claimed, absent = self._claimed, set(self.absent_among(hashes))
        return [digest for digest in hashes if digest not in claimed and digest not in absent]

    def _wanted(self, hashes: Iterable[bytes]) -> list[bytes]:
        """Returns those attachment `hashes` whose content is not stored here yet. Raises
        `AttachmentErased` if any was erased."""
        wanted = []
        get, prefix = self._index.get, keyspace.ATTACHMENT
        for digest in self._pending.others(hashes):
            if digest in self._unsynced:
                continue
            known = get(prefix + digest)
            if known is None:
                wanted.append(digest)
            elif known == _ERASED:
                raise AttachmentErased(digest.hex())
        return wanted

    def _put_small(self, items: Mapping[bytes, bytes], owners: Mapping[bytes, bytes]) -> None:
        if self._files.end >= PACK_BYTES_MAX:
            self.sync()
            self._start_pack(self._files.number + 1)
        sizes = {digest: len(raw) for digest, raw in items.items()}
        self._add(self._files.number, self._files.append(items.items()), sizes, owners)

    def _put_large(self, digest: bytes, raw: bytes, owner: bytes) -> None:
        writer = self.writer(digest, len(raw), owner)
        try:
            writer.write(raw)
            writer.finish()
        finally:
            writer.close()

    def _add_one(self, location: Location, owner: bytes) -> None:
        digest = location.hash
        self._add(
            location.pack, {digest: location.encode()}, {digest: location.size}, {digest: owner}
        )

    def _add(
        self,
        pack: int,
        locations: Mapping[bytes, bytes],
        sizes: Mapping[bytes, int],
        owners: Mapping[bytes, bytes],
    ) -> None:
        """Records that attachments were written to file number `pack` but are not yet synced.
        `locations`, `sizes` and `owners` (the uploaders whose quota is used) are keyed by hash."""
        now_ms, committed = self._clock_ms(), set(self.absent_among(locations))
        self._unsynced.update(locations)
        self._unsynced_files.add(pack)
        self._unsynced_bytes += sum(sizes.values())
        if pack != OWN_FILE:
            self._packs[pack].live += len(locations)
        arrived = set(self.awaited_among(locations))
        self._arrived |= arrived
        self._missing -= len(arrived)
        self._pending.add(
            (digest, size, now_ms, owners.get(digest, NOBODY))
            for digest, size in sizes.items()
            if digest not in committed
        )

    def _limit_unsynced(self) -> None:
        if self._unsynced_bytes > UNSYNCED_BYTES_MAX:
            self.sync()

    def _adopt(self, digest: bytes, size: int, path: Path, owner: bytes) -> None:
        """Adds the complete, synced file `path` to the store, in the quota of uploader `owner`."""
        with self.lock:
            location = Location(OWN_FILE, 0, size, digest)
            if self._wanted([digest]):
                self._disk.replace(path, self._files.path(location))
                self._add_one(location, owner)
                self._limit_unsynced()

    def _release(self, owner: bytes, reserved: int) -> None:
        with self.lock:
            self._pending.release(owner, reserved)

    def _unlist(
        self, hashes: Sequence[bytes], marker: bytes | None, *, is_lost: bool = False
    ) -> list[Location]:
        """Removes attachments from the store's index, and returns the locations of their content,
        which `_overwrite` or `finish_erasures` then zeroes. To mark them as erased, pass `_ERASED`
        as `marker`, which replaces each location in the index.

        The locations are durably recorded, so that the content is overwritten even after a crash.
        With `is_lost`, the attachments also become awaited, so that they are fetched again.
        """
        if not hashes:
            return []
        self.sync()
        changes: Changes = []
        locations: list[Location] = []
        for digest in hashes:
            raw = self._index.get(keyspace.ATTACHMENT + digest)
            location = Location.decode(raw) if raw else None
            if location is not None and location.pack == OWN_OBJECT:
                changes.append((keyspace.OBJECT + digest, None))
            elif location is not None:
                locations.append(location)
                changes.append((keyspace.DOOMED + location.encode(), b""))
            # The index may predate an upload, so only a packed attachment is surely not an object.
            may_be_object = location is None or location.pack in {OWN_FILE, OWN_OBJECT}
            if marker == _ERASED and may_be_object and self.read_object is not None:
                changes.append((keyspace.ERASED_OBJECT + digest, b""))
            self._missing += is_lost - self.is_awaited(digest)
            changes.append((keyspace.ATTACHMENT + digest, marker))
            changes.append((keyspace.AWAITED + digest, b"" if is_lost else None))
            if is_lost and self.has_remote:
                changes.append((keyspace.REMOTE + digest, None))
        changes += self._pending.departures(self._pending.remove(hashes))
        self._index.write_batch(changes)
        return locations

    def _overwrite(self, locations: list[Location], *, defers_files: bool = False) -> None:
        if not locations:
            return
        changes: Changes = [(keyspace.DOOMED + location.encode(), None) for location in locations]
        try:
            for doomed in locations:
                if defers_files and doomed.pack == OWN_FILE:
                    # Rename the file, because the same content may arrive again before it is wiped.
                    self._dropped.append(self._files.set_aside(doomed, self._next_incoming()))
            self._files.overwrite(locations)
            with self.lock:
                self.sync()  # A pack's saved count must not include unsynced attachments.
                for number in sorted({location.pack for location in locations} - {OWN_FILE}):
                    pack = self._packs[number]
                    pack.live -= sum(location.pack == number for location in locations)
                    changes.append((keyspace.pack(number), pack.encode()))
                self._index.write_batch(changes)
                self._remove_dead_packs()
        except OSError:
            with self.lock:
                self._failed = True
            raise

    def _remove_dead_packs(self) -> None:
        for number, pack in sorted(self._packs.items()):
            if pack.live == 0 and number != self._files.number:
                self._index.write_batch([(keyspace.pack(number), None)])
                self._files.remove_pack(number)
                del self._packs[number]

    def _unreadable(self, digest: bytes, location: Location) -> Exception:
        """Returns the error to raise when content read from `location` does not match `digest`.
        Corrupt content is deleted and, if it was committed, becomes awaited again."""
        with self.lock:
            try:
                if self._location(digest) != location:
                    return AttachmentMissing(digest.hex())
            except (AttachmentMissing, AttachmentErased) as gone:
                return gone
            is_committed = digest not in self._pending
            self._overwrite(self._unlist([digest], marker=None, is_lost=is_committed))
            return AttachmentDamaged(digest.hex())

    def _grown_pack(self) -> tuple[bytes, bytes]:
        pack = self._packs[self._files.number]
        pack.size = self._files.end
        return keyspace.pack(self._files.number), pack.encode()

    def _start_pack(self, number: int) -> None:
        self._files.append_to(number)
        if number not in self._packs:
            self._packs[number] = _Pack(0, 0)
            self._index.write_batch([(keyspace.pack(number), self._packs[number].encode())])
        self._remove_dead_packs()

    def _read_index(self) -> None:
        for key, raw in self._scan(keyspace.PACK):
            pack = _Pack(int.from_bytes(raw[:8], "big"), int.from_bytes(raw[8:], "big"))
            self._packs[int.from_bytes(key, "big")] = pack
        self._missing = sum(1 for _ in self._scan(keyspace.AWAITED))

    def _scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        pairs = self._index.scan(prefix, keyspace.after_prefix(prefix))
        return ((key[len(prefix) :], raw) for key, raw in pairs)

    def _recover(self) -> None:
        """Reconciles the attachment files with their recorded locations after a stop or crash."""
        for name in self._disk.names(self._files.incoming):
            self._files.wipe(self._files.incoming / name)
        for name in self._disk.names(self._files.large):
            digest = bytes.fromhex(name)
            if not self._holds(digest) or self.is_moved(digest):
                self._files.wipe(self._files.large / name)
        found = self._files.numbers()
        self._check_packs(found)
        for number in set(found) - set(self._packs):
            self._files.remove_pack(number)
        self._start_pack(max(self._packs, default=1))
        pack = self._packs[self._files.number]
        for location in self._files.repair_tail(self._files.number, pack.size):
            if self._index.get(keyspace.ATTACHMENT + location.hash) is None:
                self._add_one(location, NOBODY)
        self._files.append_to(self._files.number)
        self.sync()

    def _check_packs(self, found: Sequence[int]) -> None:
        for number, pack in self._packs.items():
            if number not in found and pack.size == 0:
                continue
            if number not in found or self._files.size(number) < pack.size:
                raise StoreDamaged(
                    "attachments.pack_cut",
                    f"attachment pack {number} has lost data that had been synced",
                )


class AttachmentWriter:
    """Streams an attachment of known size into the store. Call `finish`, then always `close`."""

    def __init__(
        self,
        store: AttachmentStore,
        digest: bytes | None,
        size: int,
        path: Path,
        reserved: tuple[bytes, int],
    ) -> None:
        """Use `AttachmentStore.writer` instead. `path` is the temporary file to write, and
        `reserved` is (uploader ID, bytes reserved in that uploader's quota)."""
        self._store = store
        self._digest = digest
        self._size = size
        self._path = path
        self._owner, self._reserved = reserved
        self._written = 0
        self._running = sha256()
        self._lock = Lock()
        """An erasure may close the writer from another thread."""
        self._file: DiskFile | None = store._disk.open(path, create=True)  # noqa: SLF001

    def write(self, chunk: bytes) -> None:
        """Appends `chunk`. Raises `AttachmentMismatch` if that exceeds the declared size, or
        `AttachmentErased`."""
        with self._open_file() as file:
            if self._written + len(chunk) > self._size:
                raise AttachmentMismatch(f"the attachment exceeds its declared {self._size} bytes")
            self._running.update(chunk)
            file.write_at(self._written, chunk)
            self._written += len(chunk)

    @contextmanager
    def _open_file(self) -> Iterator[DiskFile]:
        with self._lock:
            if self._digest is not None and self._store.erased(self._digest):
                raise AttachmentErased(self._digest.hex())
            assert self._file is not None, "closed"
            yield self._file

    def finish(self) -> bytes:
        """Stores the attachment and returns its hash. Raises `AttachmentMismatch` if the size or
        hash is not as declared, `AttachmentErased` or `QuotaExceeded`."""
        with self._open_file() as file:
            actual = self._running.digest()
            digest = self._digest or owned(actual, self._owner[-PARTY_BYTES:])
            if self._written != self._size or untagged(digest) != untagged(actual):
                raise AttachmentMismatch("the content does not match the declared size and hash")
            if self._size < LARGE_BYTES_MIN:
                raw = file.read_at(0, self._size)
                self._give_back()
                self._store.put(digest, raw, self._owner)
                return digest
            file.sync()
            self._give_back()
            self._store._adopt(digest, self._size, self._path, self._owner)  # noqa: SLF001
            return digest

    def close(self) -> None:
        """Releases the quota reservation. Overwrites the temporary file unless the store has
        adopted it, because a later erasure could not find that copy. Blocking."""
        store = self._store
        with self._lock:
            if self._file is None:
                return
            self._file.close()
            self._file = None
            try:
                store._files.wipe(self._path)  # noqa: SLF001
            finally:
                self._give_back()
                with store.lock:
                    del store._writers[self]  # noqa: SLF001

    def _give_back(self) -> None:
        self._store._release(self._owner, self._reserved)  # noqa: SLF001
        self._reserved = 0
