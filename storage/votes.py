"""The vote store, which makes votes durable before they are sent (rules 16 to 18 of
docs/internals/consensus.md). Records and blocks are opaque bytes here. Its directory contains:

    slot-0, slot-1     alternating snapshots: a sequence number, the vote record and its blocks
    log                the entries since the newer snapshot, stored twice: once in each half
    mark               the highest sequence number ever saved
    override-NNNNNN    an operator's decision to vote despite a lost vote record, kept permanently
    switch             the blocks of the new rules that were voted for at the switch (ADR 0048)
    contradicted       exists if the record lacks a vote signed with this node's key
    forgotten          exists if an operator has said that the directory is an old copy

`save` appends an entry and syncs once. The log has a fixed size, so that sync writes no metadata.
If the entry does not fit, `save` writes a snapshot instead, syncs the mark and starts the log over.
An entry's checksum covers the checksum before it, so entries from before a snapshot are ignored.

An entry counts if either copy is intact. If neither is, a crash interrupted its `save`, and nothing
that depends on it was sent. The mark is written after each entry, but is synced only by `flush`. It
is never ahead of the synced log, so a mark above the last readable entry proves a loss.

Lost, damaged or outdated files are reported as "missing", "corrupt" or "behind". An old copy of the
whole directory is detected only when a peer shows a vote that it lacks (`distrust`), unless the
operator reports it (`forget`). In all these cases the replica abstains until `renew`. Only
`medlock init` may call `create`: a lost store that came back empty would let the replica contradict
its earlier votes.

The log exists so that a vote costs one sync. Blocks are written twice like the record, or a torn
write could leave a prepared certificate whose block no node has. Attachments never enter the log,
because they must be erasable. After a power loss, the mark can be a second old, so it does not
reveal a copy of the log from within that second.
"""

from collections.abc import Collection, Mapping
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta

from chain.codec import Codec, Record
from chain.types import BlockHash
from storage.disk import RealDisk
from storage.errors import StoreDamaged, StoreExists, StoreMissing
from storage.marks import NOTE_BYTES, HighWaterMark, Mark
from storage.protocols import Disk, DiskFile

RECORD_BYTES_MAX: Final = 64 << 20
HALF_BYTES: Final = 1 << 20
"""The size of each of the two copies of the vote log. It is part of the file format."""
BLOCKS_MAX: Final = 1_024
_PAGE_BYTES: Final = 4_096
"""Each vote log entry starts on a new page, so that a torn write cannot damage earlier ones."""
_HASH_BYTES: Final = 32
_HEAD_BYTES: Final = _HASH_BYTES + 4
"""The size of the checksum and length that precede each entry in the vote log."""
_SLOTS: Final = ("slot-0", "slot-1")
_LOG: Final = "log"
_MARK: Final = "mark"
_SWITCH: Final = "switch"
_OVERRIDE: Final = "override-"
_MARKERS: Final[tuple[Condition, ...]] = ("forgotten", "contradicted")
"""The reasons to distrust the vote record that are each stored as an empty file of that name."""
_UNFINISHED: Final = ".new"
OVERRIDE_BYTES_MAX: Final = 4_096

_Content = Annotated[bytes, Meta(max_length=RECORD_BYTES_MAX)]
Condition = Literal["ok", "missing", "behind", "corrupt", "contradicted", "forgotten"]


class StoredVotes(NamedTuple):
    """What the vote store has on disk. `record` is None if none was saved or it is untrusted.

    `condition` is `ok`, `missing` (there is no store), `behind` (the newest record was lost),
    `corrupt` (a file is unreadable or truncated), `contradicted` (the record lacks a vote signed
    with this node's key) or `forgotten` (an operator reported that it may be an old copy).
    """

    record: bytes | None
    blocks: Mapping[bytes, bytes]
    condition: Condition


class _Block(Record, frozen=True):
    name: BlockHash
    raw: _Content


class _Entry(Record, frozen=True):
    """An entry of the vote store's log: a vote record, with the blocks that were added and dropped
    since the previous entry. A snapshot is an entry that adds all stored blocks. `record` is None
    before the first save."""

    sequence: Annotated[int, Meta(ge=0)]
    record: _Content | None
    added: Annotated[tuple[_Block, ...], Meta(max_length=BLOCKS_MAX)] = ()
    dropped: Annotated[tuple[BlockHash, ...], Meta(max_length=BLOCKS_MAX)] = ()


_ENTRY: Final = Codec[_Entry](_Entry, name="entry", bytes_max=4 * RECORD_BYTES_MAX)


class VoteStore:
    """The vote store in one directory. It is single-threaded; call `load` before `save`."""

    def __init__(
        self, directory: Path, disk: Disk | None = None, half_bytes: int = HALF_BYTES
    ) -> None:
        self.directory = directory
        self._slots = [directory / name for name in _SLOTS]
        """The snapshot files, with the older one first once they are loaded."""
        self._disk: Disk = disk or RealDisk()
        self._half = half_bytes
        self._mark: HighWaterMark | None = None
        self._log: DiskFile | None = None
        self._blocks: dict[bytes, bytes] = {}
        self._sequence = 0
        self._check = b""
        """The checksum of the latest entry."""
        self._end = half_bytes
        self._usable = False
        self.condition: Condition = "ok"

    def create(self) -> None:
        """Creates an empty vote store, or raises `StoreExists`. Only for a brand-new node."""
        if self._disk.names(self.directory):
            raise StoreExists("votes.exist", f"{self.directory} is not empty")
        self._disk.make_directory(self.directory)
        self._create()

    def _create(self, first: int = 0) -> None:
        self._write(self.directory / _LOG, bytes(2 * self._half))
        for sequence, path in enumerate(self._slots, first):
            self._write(path, _frame(_ENTRY.encode(_Entry(sequence, None))))
        HighWaterMark.create(self._disk, self.directory / _MARK, _mark(first + 1)).close()
        self._disk.sync_directory(self.directory.parent)

    def load(self) -> StoredVotes:
        """Returns the stored vote record and its condition. If it is lost or untrusted, call
        `renew` before saving again."""
        stored = self._load()
        for marker in _MARKERS:
            if self._disk.exists(self.directory / marker):
                self._usable = False
                stored = StoredVotes(None, {}, marker)
        self.condition = stored.condition
        return stored

    def _load(self) -> StoredVotes:
        if not self._disk.names(self.directory):
            return StoredVotes(None, {}, "missing")
        try:
            self._mark = HighWaterMark(self._disk, self.directory / _MARK)
            self._log = self._disk.open(self.directory / _LOG)
        except StoreDamaged, StoreMissing, FileNotFoundError:
            return StoredVotes(None, {}, "corrupt")
        frames = {path: _intact(self._read(path) or b"", 0) for path in self._slots}
        self._slots.sort(key=lambda path: _decode(frames[path]).sequence if frames[path] else -1)
        if not frames[self._slots[1]] or self._log.size() != 2 * self._half:
            return StoredVotes(None, {}, "corrupt")
        entry, blocks = self._replay(frames[self._slots[1]], self._log.read_at(0, 2 * self._half))
        # Strictly `<`: a crash can leave valid entries above the mark.
        if entry.sequence < self._mark.mark.number:
            return StoredVotes(None, {}, "behind")
        # A crash may have left the entry only in the page cache, and the replica will now rely on
        # it. Sync it before the mark: if it were lost after the mark rose, it would look "behind".
        with closing(self._disk.open(self._slots[1])) as slot:
            slot.sync()
        self._log.sync()
        # The next save writes a snapshot, because the last entry may have only one intact copy.
        self._sequence, self._blocks, self._end = entry.sequence, blocks, self._half
        self._usable = True
        self.flush()
        return StoredVotes(entry.record, blocks, "ok")

    def _replay(self, frame: bytes, log: bytes) -> tuple[_Entry, dict[bytes, bytes]]:
        """Applies the vote store's `log` to `frame`, an encoded snapshot. Returns the last intact
        entry, and the blocks that are stored as of that entry, by hash."""
        blocks: dict[bytes, bytes] = {}
        end = 0
        while True:
            entry, check = _decode(frame), frame[:_HASH_BYTES]
            blocks = {name: raw for name, raw in blocks.items() if name not in entry.dropped}
            blocks |= {block.name: block.raw for block in entry.added}
            frame = _intact(log, end, check) or _intact(log, self._half + end, check)
            if not frame:
                return entry, blocks
            end += _whole_pages(len(frame))

    @property
    def lost(self) -> bool:
        """Whether the record cannot be trusted, so that the replica must abstain."""
        return self.condition != "ok"

    def distrust(self) -> None:
        """Durably marks the vote record as untrusted: it lacks a vote made with this node's key."""
        self._give_up("contradicted")

    def forget(self) -> None:
        """Durably marks the vote record as lost, because it may be an old copy."""
        self._disk.make_directory(self.directory)
        self._give_up("forgotten")

    def _give_up(self, marker: Condition) -> None:
        self._write(self.directory / marker, b"")
        self._disk.sync_directory(self.directory)
        self.condition = marker
        self._usable = False

    def renew(self) -> None:
        """Durably replaces a missing or untrusted vote store with an empty one.

        This is safe only once the replica has abstained past every height it may have voted at.
        """
        assert self.lost, "an intact vote record must never be discarded"
        first = 0
        if self._mark is not None:
            # Continue the sequence, or files restored from a backup would pass the new mark. The
            # old mark can be behind by as many entries as the log holds.
            first = self._mark.mark.number + self._half // _PAGE_BYTES + 1
        self.close()
        self._disk.make_directory(self.directory)
        for path in (*self._slots, self.directory / _LOG, self.directory / _MARK):
            self._disk.remove(path)
        # Make the deletions durable first: a crash could otherwise bring back an old slot, which
        # the new mark might accept.
        self._disk.sync_directory(self.directory)
        self._create(first)
        # Remove these last, so that after an earlier crash the store is still lost and is renewed
        # again.
        for marker in _MARKERS:
            self._disk.remove(self.directory / marker)
        self._disk.sync_directory(self.directory)
        assert self.load().condition == "ok", "the new vote record cannot be loaded"

    def accept_loss(self, note: bytes) -> None:
        """Records an operator's decision to vote despite a lost vote record, and resets the store.

        `note` documents the decision and is kept permanently. A later loss needs a new decision. If
        the node crashes before the reset, the operator must repeat the decision.
        """
        assert self.lost, "an intact vote record must never be discarded"
        assert len(note) <= OVERRIDE_BYTES_MAX
        self._disk.make_directory(self.directory)
        names = self._override_names()
        number = 1 + (int(names[-1].removeprefix(_OVERRIDE)) if names else 0)
        self._replace(self.directory / f"{_OVERRIDE}{number:06}", note)
        self.renew()

    def overrides(self) -> tuple[bytes, ...]:
        """Returns the note of each decision to vote despite a lost vote record, oldest first."""
        found = (self._read(self.directory / name) for name in self._override_names())
        return tuple(raw for raw in found if raw is not None)

    def _override_names(self) -> list[str]:
        return [
            name
            for name in self._disk.names(self.directory)
            if name.startswith(_OVERRIDE) and name.removeprefix(_OVERRIDE).isdecimal()
        ]

    def switch_votes(self) -> set[bytes]:
        """Returns the block hashes that `add_switch_votes` has stored."""
        raw = self._read(self.directory / _SWITCH) or b""
        return {raw[start : start + _HASH_BYTES] for start in range(0, len(raw), _HASH_BYTES)}

    def add_switch_votes(self, hashes: set[bytes]) -> None:
        """Durably notes that the blocks with these `hashes` follow the new rules. Call it before
        saving a vote for one of them at the height of the switch."""
        known = self.switch_votes()
        if not hashes <= known:
            self._replace(self.directory / _SWITCH, b"".join(sorted(known | hashes)))

    def save(
        self, record: bytes, blocks: Mapping[bytes, bytes], keep: Collection[bytes] = ()
    ) -> None:
        """Durably replaces the vote record, and stores `blocks` under their hashes.

        `keep` lists other stored blocks that are still needed; the rest are dropped. After an
        `OSError`, no more saves are allowed, because only a restart can tell what reached the disk.
        """
        assert self._usable, "the vote record is not loaded, is lost, or had a write error"
        assert self._mark is not None
        assert self._log is not None
        known = {**blocks, **self._blocks}
        assert known.keys() >= set(keep), "a needed block was never stored"
        wanted = {name: known[name] for name in sorted({*blocks, *keep})}
        assert len(wanted) <= BLOCKS_MAX
        assert max(map(len, (record, *wanted.values()))) <= RECORD_BYTES_MAX
        every, sequence = tuple([_Block(*pair) for pair in wanted.items()]), self._sequence + 1
        added = tuple([block for block in every if block.name not in self._blocks])
        dropped = tuple([name for name in self._blocks if name not in wanted])
        body = _ENTRY.encode(_Entry(sequence, record, added, dropped))
        end = self._end + _whole_pages(_HEAD_BYTES + len(body))
        # Unusable until this completes: after an error, the record on disk is unknown.
        self._usable = False
        if end <= self._half:
            frame = _frame(body, self._check)
            self._log.write_at(self._end, frame)
            self._log.write_at(self._half + self._end, frame)
            self._log.sync()
        else:
            # Overwrite the older slot, so that a torn write cannot destroy the newest record.
            frame, end = _frame(_ENTRY.encode(_Entry(sequence, record, every))), 0
            self._write(self._slots[0], frame)
            self._slots.reverse()
        # A snapshot has only one copy, so only the mark can tell its loss from a torn write.
        self._mark.advance(_mark(sequence), sync=end == 0)
        self._sequence, self._blocks = sequence, wanted
        self._check, self._end = frame[:_HASH_BYTES], end
        self._usable = True

    def flush(self) -> None:
        """Syncs the high-water mark, so that a later loss of any vote record saved so far is
        detected, even after a power failure."""
        if self._usable and self._mark is not None:
            self._mark.advance(_mark(self._sequence))

    def close(self) -> None:
        for file in (self._mark, self._log):
            if file is not None:
                file.close()
        self._mark = self._log = None

    def _read(self, path: Path) -> bytes | None:
        if not self._disk.exists(path):
            return None
        with closing(self._disk.open(path)) as file:
            return file.read_at(0, file.size())

    def _replace(self, path: Path, raw: bytes) -> None:
        """Writes a file atomically and durably."""
        unfinished = path.with_name(path.name + _UNFINISHED)
        self._write(unfinished, raw)
        self._disk.replace(unfinished, path)
        self._disk.sync_directory(self.directory)

    def _write(self, path: Path, raw: bytes) -> None:
        """Overwrites a file in place and syncs it. This is not atomic."""
        with closing(self._disk.open(path, create=True)) as file:
            file.write_at(0, raw)
            file.truncate(len(raw))
            file.sync()


def _mark(sequence: int) -> Mark:
    return Mark(sequence, bytes(NOTE_BYTES))


def _whole_pages(size: int) -> int:
    return -(-size // _PAGE_BYTES) * _PAGE_BYTES


def _frame(body: bytes, previous: bytes = b"") -> bytes:
    """Prefixes the encoded log entry `body` with a checksum and its length. The checksum also
    covers `previous`, the checksum of the entry before it."""
    return sha256(previous + body).digest() + len(body).to_bytes(4, "big") + body


def _intact(raw: bytes, start: int, previous: bytes = b"") -> bytes:
    """Returns the bytes of the log entry at offset `start` of `raw`, header included. Returns empty
    bytes if the entry is damaged, or does not follow the entry whose checksum is `previous`."""
    body = start + _HEAD_BYTES
    frame = raw[start : body + int.from_bytes(raw[start + _HASH_BYTES : body], "big")]
    return frame if frame == _frame(frame[_HEAD_BYTES:], previous) else b""


def _decode(frame: bytes) -> _Entry:
    return _ENTRY.decode(frame[_HEAD_BYTES:])
