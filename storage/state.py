"""The state tree of a store, and how it survives a crash.

Most blocks change the tree only in memory, and add their changes to a *journal* in the database.
When the journal is full, a block *saves* the tree instead: it appends the changed nodes to the log
and syncs them. The block's own batch then records the saved tree and deletes the journal.

Invariant: the saved tree and the journal add up to the state at the tip. A crash before the batch
leaves only bytes that nothing refers to, and the next save overwrites them.

Each save also continues a *sweep*, which moves the nodes that are still in use out of the older
segments. When the sweep has visited the whole tree, those segments are deleted.

Nodes change at random positions, so LevelDB would compact the whole key space again and again if it
stored them. Rewriting all buckets in order would write fewer bytes than the log, but would need
every branch in memory and a journal that grows with the state. The batch also records the sweep's
position, so a restart loses no work. A copy of a running node's store must be an atomic snapshot.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from chain.codec import Codec, Record
from chain.state_proof import PAIR_BYTES, StateProof
from storage import keyspace
from storage.blocks import Changes
from storage.errors import StoreDamaged
from storage.protocols import KeyValueReader
from storage.segments import Segments
from storage.trie import EMPTY_DIGEST, Node, Sweep, Trie, Writer, changes_of, last_changes

JOURNAL_CHANGES: Final = 32_768
"""The block that would bring the journal to this many state changes saves the tree instead."""
RESIDENT_ENTRIES_MAX: Final = 3 << 19
"""Up to this many entries (96 MiB), buckets stay in memory once they are written."""
_LARGE_TREE_WEIGHT: Final = 8
"""A change to a larger tree rewrites more bytes, so it counts as this many in the journal."""
SEGMENT_BYTES: Final = 1 << 30
"""A save starts a new segment if the last one has reached this size."""


class SavedTree(Record, frozen=True):
    """The tree as it was last saved: its root's digest and address, its number of entries, and the
    bounds of the log. The current sweep began when the log ended at position `floor`, and continues
    at the path `cursor`."""

    root: bytes
    address: int
    entries: int
    bounds: tuple[int, ...]
    floor: int
    cursor: bytes


SAVED_TREE: Final = Codec[SavedTree](SavedTree, name="saved_tree", bytes_max=1 << 20)
_NEVER_SAVED: Final = SavedTree(EMPTY_DIGEST, 0, 0, (0,), 0, b"")


@dataclass(slots=True)
class StagedTree:
    """An update to the state tree that is computed but not applied yet. It can be applied only
    while the tree is still the one with the root node `base`."""

    base: Node
    writes: Mapping[bytes, bytes | None]
    changes: bytes
    node: Node
    root: bytes
    entries: int


class Step(NamedTuple):
    """The database writes that store a staged update, and the tree's root node after them. `saved`
    is None if the update goes to the journal."""

    batch: Changes
    node: Node
    saved: SavedTree | None


class StateTree:
    """The state tree at the tip. One thread calls `step` and `apply`. Other threads may read and
    stage during `step`, but not during `apply`, which lets the next step delete segments."""

    def __init__(
        self,
        pairs: KeyValueReader,
        log: Segments | None = None,
        journal_changes: int = JOURNAL_CHANGES,
    ) -> None:
        """Opens the tree of the database `pairs`, or raises `StoreDamaged`. Without a `log`, as in
        an in-memory store, all changes stay in the journal."""
        self.journal_changes = journal_changes
        self._log = log
        self._trie = Trie(log)
        raw = pairs.get(keyspace.SAVED_TREE)
        self._saved = saved = _NEVER_SAVED if raw is None else SAVED_TREE.decode(raw)
        if log is not None:
            log.open(saved.bounds)
        self._node: Node = saved.address
        self.root, self.entries = saved.root, saved.entries
        journal = dict(pairs.scan(keyspace.JOURNAL, keyspace.after_prefix(keyspace.JOURNAL)))
        for key, changes in journal.items():
            if len(changes) % PAIR_BYTES:
                cause = f"the journal of block {keyspace.height_in(key)} is truncated"
                raise StoreDamaged("store.journal_damaged", cause)
        self._journal_keys = list(journal)
        self._journal_bytes = sum(map(len, journal.values()))
        replayed = self.stage_hashed(last_changes(b"".join(journal.values())))
        self._node, self.root, self.entries = replayed.node, replayed.root, replayed.entries

    def buckets(self) -> Iterator[bytes]:
        """Yields all buckets, and so verifies every node. Raises `StoreDamaged`."""
        return self._trie.buckets(self._node, self.root)

    def prove(self, key: bytes) -> StateProof:
        return self._trie.prove(self._node, self.root, key)

    def stage(self, writes: Mapping[bytes, bytes | None]) -> StagedTree:
        """Computes the effect of `writes` (None deletes) without changing the tree."""
        staged = self.stage_hashed(changes_of(writes))
        staged.writes = writes
        return staged

    def stage_hashed(self, changes: list[bytes]) -> StagedTree:
        """Works like `stage`, for writes in the form that `storage.trie.changes_of` returns."""
        node, root, gained = self._trie.update(self._trie.load(self._node, self.root), changes)
        return StagedTree(self._node, {}, b"".join(changes), node, root, self.entries + gained)

    def step(self, height: int, staged: StagedTree) -> Step:
        """Returns the database writes that store `staged` with block `height`, after saving the
        tree if that is due. Readers see no change, so it can be retried after an `OSError`."""
        # An equal root is not enough: an earlier tree may refer to segments that are gone.
        assert staged.base is self._node, "staged for an earlier block"
        if not staged.changes:
            return Step([], self._node, None)
        waiting = (self._journal_bytes + len(staged.changes)) // PAIR_BYTES
        if staged.entries > RESIDENT_ENTRIES_MAX:
            waiting *= _LARGE_TREE_WEIGHT
        if self._log is not None and waiting >= self.journal_changes:
            return self._save(self._log, staged)
        key = keyspace.at_height(keyspace.JOURNAL, height)
        return Step([(key, staged.changes)], staged.node, None)

    def apply(self, staged: StagedTree, step: Step) -> None:
        """Makes `staged` the current tree. The batch of its `step` must already be durable."""
        self._node, self.root, self.entries = step.node, staged.root, staged.entries
        if step.saved is None:
            self._journal_keys += [key for key, _ in step.batch]
            self._journal_bytes += len(staged.changes)
        else:
            self._saved, self._journal_keys, self._journal_bytes = step.saved, [], 0

    def close(self) -> None:
        if self._log is not None:
            self._log.close()

    def _save(self, log: Segments, staged: StagedTree) -> Step:
        *starts, end = self._saved.bounds
        floor = self._saved.floor
        log.trim(self._saved.bounds)
        if floor == end or end - starts[-1] >= SEGMENT_BYTES:
            log.begin(end)
            starts.append(end)
        writer = Writer(log, end, keep_buckets=staged.entries <= RESIDENT_ENTRIES_MAX)
        node, _ = writer.write(staged.node)
        # Sweeping as much as was written keeps the log within a constant factor of the tree.
        sweep = Sweep(self._trie, floor, budget=writer.end - end)
        node, cursor = sweep.visit(node, staged.root, self._saved.cursor)
        node, address = writer.write(node)
        log.sync()
        if not cursor:
            starts = [start for start in starts if floor <= start < writer.end]
            floor = writer.end
        saved = SavedTree(
            staged.root, address, staged.entries, (*starts, writer.end), floor, cursor
        )
        batch: Changes = [(key, None) for key in self._journal_keys]
        batch.append((keyspace.SAVED_TREE, SAVED_TREE.encode(saved)))
        return Step(batch, node, saved)
