"""The vote store, which makes votes durable before they are sent (rules 16 to 18 of
docs/consensus.md). Records are opaque bytes here. Its directory contains:

    slot-0, slot-1     alternating records, each with a sequence number, checksum and small blocks
    mark               the highest sequence number ever acknowledged
    blocks/HASH        one large block, with a checksum
    override-NNNNNN    an operator's acceptance of a loss, kept permanently
    contradicted       exists if a vote is known that the record lacks

`save` writes and syncs, in order: new blocks and their names, the slot with the older record, and
the mark. It then deletes unreferenced blocks. Invariant: the record that the mark refers to is in a
slot, with all its blocks. So `load` takes the newest readable slot, and the mark reveals whether a
newer one was lost.

After a crash:
- Before the slot is complete, the other slot has the older record. `load` deletes stray blocks.
- Between slot and mark, the new record is unacknowledged, but the replica will act on it, so `load`
  syncs it and advances the mark.
- After the mark, the new record is in place.

Lost, damaged or outdated files are reported as "missing", "corrupt" or "behind". An old copy of the
whole directory is detected only when a peer shows a vote that it lacks (`distrust`). In all these
cases the replica abstains until `renew`. Only `init` may call `create`: a lost store that came back
empty would let the replica contradict its earlier votes.
"""

from collections.abc import Collection, Mapping
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.types import BlockHash
from storage.disk import RealDisk
from storage.errors import StoreDamaged, StoreExists, StoreMissing
from storage.marks import NOTE_BYTES, HighWaterMark, Mark
from storage.protocols import Disk

RECORD_BYTES_MAX: Final = 64 << 20
BLOCK_BYTES_INLINE_MAX: Final = 32 << 10
"""Blocks up to this size are stored inside the vote record's file, which saves a sync."""
BLOCKS_MAX: Final = 1_024
_HASH_BYTES: Final = 32
_SLOTS: Final = ("slot-0", "slot-1")
_MARK: Final = "mark"
_BLOCKS: Final = "blocks"
_OVERRIDE: Final = "override-"
_CONTRADICTED: Final = "contradicted"
_UNFINISHED: Final = ".new"
OVERRIDE_BYTES_MAX: Final = 4_096

Condition = Literal["ok", "missing", "behind", "corrupt", "contradicted"]


class StoredVotes(NamedTuple):
    """The result of `load`. `record` is None if none was saved or `condition` is not `ok`.

    `missing`: there is no vote store. `behind`: the newest readable record is older than an
    acknowledged one. `corrupt`: the record or one of its blocks is unreadable. `contradicted`: a
    vote signed with this node's key is not in the record.
    """

    record: bytes | None
    blocks: Mapping[bytes, bytes]
    condition: Condition


class _Small(Record, frozen=True):
    """A block that is small enough to be stored inside the vote record's file."""

    name: BlockHash
    raw: Annotated[bytes, Meta(max_length=BLOCK_BYTES_INLINE_MAX)]


class _Slot(Record, frozen=True):
    """The content of one of the two alternating vote record files. `names` are the hashes of blocks
    stored in separate files; `record` is None before the first save."""

    sequence: Annotated[int, Meta(ge=0)]
    record: Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)] | None
    small: Annotated[tuple[_Small, ...], Meta(max_length=BLOCKS_MAX)]
    names: Annotated[tuple[BlockHash, ...], Meta(max_length=BLOCKS_MAX)]


_SLOT: Final = Codec[_Slot](
    _Slot, name="slot", bytes_max=RECORD_BYTES_MAX + BLOCKS_MAX * (BLOCK_BYTES_INLINE_MAX + 128)
)


class VoteStore:
    """The vote store in one directory. It is single-threaded; call `load` before `save`."""

    def __init__(self, directory: Path, disk: Disk | None = None) -> None:
        self.directory = directory
        self._slots = tuple(directory / name for name in _SLOTS)
        self._disk: Disk = disk or RealDisk()
        self._mark: HighWaterMark | None = None
        self._stored: set[bytes] = set()
        self._small: dict[bytes, bytes] = {}
        self._sequence = 0
        self._usable = False
        self.condition: Condition = "ok"

    def create(self) -> None:
        """Creates an empty vote store, or raises `StoreExists`. Only for a brand-new node."""
        if self._disk.names(self.directory):
            raise StoreExists("votes.exist", f"{self.directory} is not empty")
        self._create()

    def _create(self, first: int = 0) -> None:
        self._disk.make_directory(self.directory / _BLOCKS)
        for sequence in (first, first + 1):
            self._write(self._slots[sequence % 2], _encode(_Slot(sequence, None, (), ())))
        HighWaterMark.create(self._disk, self.directory / _MARK, _mark(first + 1)).close()
        self._disk.sync_directory(self.directory)
        self._disk.sync_directory(self.directory.parent)

    def load(self) -> StoredVotes:
        """Reads the vote record. If its condition is not `ok`, call `renew` before `save`."""
        stored = self._load()
        if stored.condition == "ok" and self._disk.exists(self.directory / _CONTRADICTED):
            self._usable = False
            stored = StoredVotes(None, {}, "contradicted")
        self.condition = stored.condition
        return stored

    def _load(self) -> StoredVotes:
        if not self._disk.names(self.directory):
            return StoredVotes(None, {}, "missing")
        try:
            self._mark = HighWaterMark(self._disk, self.directory / _MARK)
        except (StoreDamaged, StoreMissing):
            return StoredVotes(None, {}, "corrupt")
        slots = [slot for path in self._slots if (slot := self._read_slot(path)) is not None]
        if not slots:
            return StoredVotes(None, {}, "corrupt")
        newest = max(slots, key=lambda slot: slot.sequence)
        # Strictly `<`: a crash between slot and mark leaves a valid slot above the mark.
        if newest.sequence < self._mark.mark.number:
            return StoredVotes(None, {}, "behind")
        blocks = {name: self._read_block(name) for name in newest.names}
        intact = {name: raw for name, raw in blocks.items() if raw is not None}
        if len(intact) != len(blocks):
            return StoredVotes(None, {}, "corrupt")
        # Sync the slot first: if a crash lost it after the mark rose, it would look "behind".
        self._sync_loaded(newest)
        self._mark.advance(_mark(newest.sequence))
        self._sequence = newest.sequence
        self._usable = True
        self._stored = {bytes.fromhex(name) for name in self._disk.names(self._blocks)}
        self._forget_blocks_except(newest.names)
        self._small = {each.name: each.raw for each in newest.small}
        return StoredVotes(newest.record, intact | self._small, "ok")

    @property
    def lost(self) -> bool:
        """Whether the record cannot be trusted, so that the replica must abstain."""
        return self.condition != "ok"

    def distrust(self) -> None:
        """Durably marks the record as untrusted, as it lacks a vote signed with this node's key."""
        self._write(self.directory / _CONTRADICTED, b"")
        self._disk.sync_directory(self.directory)
        self.condition = "contradicted"
        self._usable = False

    def renew(self) -> None:
        """Durably replaces a missing or untrusted vote store with an empty one.

        This is safe only once the replica has abstained past every height it may have voted at.
        """
        assert self.lost, "an intact vote record must never be discarded"
        first = 0
        if self._mark is not None:
            # Continue the sequence, or slots restored from a backup would pass the new mark.
            first = self._mark.mark.number + 1
            self._mark.close()
            self._mark = None
        for path in (*self._slots, self.directory / _MARK):
            self._disk.remove(path)
        for name in self._disk.names(self._blocks):
            self._disk.remove(self._blocks / name)
        # Make the deletions durable first: a crash could otherwise bring back an old slot, which
        # the new mark might accept.
        self._disk.sync_directory(self.directory)
        self._create(first)
        # Remove this last, so that after an earlier crash the store is still lost and is renewed
        # again.
        self._disk.remove(self.directory / _CONTRADICTED)
        self._disk.sync_directory(self.directory)
        assert self.load().condition == "ok", "the new vote record cannot be loaded"

    def accept_loss(self, note: bytes) -> None:
        """Records an operator's decision to vote despite a lost vote record, and resets the store.

        `note` is kept permanently and covers only this loss. If a crash comes before the reset, the
        operator must repeat the override.
        """
        assert self.lost, "an intact vote record must never be discarded"
        assert len(note) <= OVERRIDE_BYTES_MAX
        self._disk.make_directory(self.directory)
        names = self._override_names()
        number = 1 + (int(names[-1].removeprefix(_OVERRIDE)) if names else 0)
        path = self.directory / f"{_OVERRIDE}{number:06}"
        unfinished = path.with_name(path.name + _UNFINISHED)
        self._write(unfinished, note)
        self._disk.replace(unfinished, path)
        self._disk.sync_directory(self.directory)
        self.renew()

    def overrides(self) -> tuple[bytes, ...]:
        """Returns the notes that operators recorded with `accept_loss`, oldest first."""
        found = (self._read(self.directory / name) for name in self._override_names())
        return tuple(raw for raw in found if raw is not None)

    def _override_names(self) -> list[str]:
        return [
            name
            for name in self._disk.names(self.directory)
            if name.startswith(_OVERRIDE) and name.removeprefix(_OVERRIDE).isdecimal()
        ]

    def save(
        self, record: bytes, blocks: Mapping[bytes, bytes], keep: Collection[bytes] = ()
    ) -> None:
        """Durably replaces the vote record and stores the blocks that it refers to.

        `blocks` maps hashes to encoded blocks, and `keep` lists stored blocks that are still
        needed. All others are deleted. After an `OSError`, no more saves are allowed, because only
        a restart can determine what reached the disk.
        """
        assert self._usable, "the vote record is not loaded, is lost, or had a write error"
        assert self._mark is not None
        assert len(record) <= RECORD_BYTES_MAX
        every = sorted({*blocks, *keep})
        assert len(every) <= BLOCKS_MAX
        known = {**self._small, **blocks}
        assert self._stored.union(known).issuperset(every), "a needed block was never stored"
        small = {
            name: known[name]
            for name in every
            if name in known and len(known[name]) <= BLOCK_BYTES_INLINE_MAX
        }
        names = tuple([name for name in every if name not in small])
        # Unusable until this completes: after an error, the record on disk is unknown.
        self._usable = False
        self._save_blocks({name: blocks[name] for name in names if name in blocks})
        sequence = self._sequence + 1
        inline = tuple([_Small(name, raw) for name, raw in small.items()])
        slot = _encode(_Slot(sequence, record, inline, names))
        # Overwrite the older slot, so that a torn write cannot destroy the newest record.
        self._write(self._slots[sequence % 2], slot)
        self._mark.advance(_mark(sequence))
        self._sequence, self._small = sequence, small
        # Delete last: the older record needs its blocks until the new one is durable.
        self._forget_blocks_except(names)
        self._usable = True

    def close(self) -> None:
        if self._mark is not None:
            self._mark.close()

    @property
    def _blocks(self) -> Path:
        return self.directory / _BLOCKS

    def _sync_loaded(self, slot: _Slot) -> None:
        """Syncs the vote record and blocks that were just loaded. A crash may have left them only
        in the page cache, and the replica will now rely on them."""
        for path in (
            self._slots[slot.sequence % 2],
            *(self._blocks / name.hex() for name in slot.names),
        ):
            file = self._disk.open(path)
            try:
                file.sync()
            finally:
                file.close()
        self._disk.make_directory(self._blocks)
        self._disk.sync_directory(self._blocks)

    def _save_blocks(self, blocks: Mapping[bytes, bytes]) -> None:
        fresh = sorted(name for name in blocks if name not in self._stored)
        for name in fresh:
            raw = blocks[name]
            self._write(self._blocks / name.hex(), sha256(raw).digest() + raw)
        if fresh:
            self._disk.sync_directory(self._blocks)
            self._stored.update(fresh)

    def _forget_blocks_except(self, names: Collection[bytes]) -> None:
        """Deletes unreferenced blocks without syncing; `load` deletes any that survive a crash."""
        for name in sorted(self._stored.difference(names)):
            self._disk.remove(self._blocks / name.hex())
            self._stored.discard(name)

    def _read_block(self, name: bytes) -> bytes | None:
        raw = self._read(self._blocks / name.hex())
        if raw is None or sha256(raw[_HASH_BYTES:]).digest() != raw[:_HASH_BYTES]:
            return None
        return raw[_HASH_BYTES:]

    def _read_slot(self, path: Path) -> _Slot | None:
        raw = self._read(path)
        return None if raw is None else _decode(raw)

    def _read(self, path: Path) -> bytes | None:
        try:
            file = self._disk.open(path)
        except FileNotFoundError:
            return None
        try:
            return file.read_at(0, file.size())
        finally:
            file.close()

    def _write(self, path: Path, raw: bytes) -> None:
        """Overwrites a file in place and syncs it. This is not atomic."""
        file = self._disk.open(path, create=True)
        try:
            file.write_at(0, raw)
            file.truncate(len(raw))
            file.sync()
        finally:
            file.close()


def _mark(sequence: int) -> Mark:
    return Mark(sequence, bytes(NOTE_BYTES))


def _encode(slot: _Slot) -> bytes:
    body = _SLOT.encode(slot)
    return body + sha256(body).digest()


def _decode(raw: bytes) -> _Slot | None:
    body, check = raw[:-_HASH_BYTES], raw[-_HASH_BYTES:]
    if sha256(body).digest() != check:
        return None
    try:
        return _SLOT.decode(body)
    except InvalidMessage:
        return None
