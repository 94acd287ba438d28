"""Builds a store from a copy of the blocks and the state, without executing any block.

The store is built next to its final directory, and is renamed once its state matches the last
block. Each block is one batch, so an interrupted build continues after its last block. The state,
however, is copied from scratch, because the source node may have committed more blocks, and so
changed its state, since the interruption.
"""

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from hashlib import sha256
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final

from chain.block import Header
from storage import keyspace
from storage.blocks import BlockReader, Changes
from storage.disk import RealDisk
from storage.errors import StoreDamaged, StoreMissing
from storage.integrity import create_store, mark_path
from storage.leveldb import Compression, LevelKeyValues
from storage.marks import HighWaterMark, Mark
from storage.protocols import Store
from storage.segments import Segments
from storage.state import StateTree
from storage.trie import last_changes

PARTS: Final = 256
"""The number of temporary files used to sort the hashes of an imported state."""
CHUNK_BYTES: Final = 64 << 20
"""How much of a temporary file is added to the state tree at once. This limits the memory that
sorting takes, even if someone chose keys whose hashes all go to one file."""
_DELETIONS_MAX: Final = 10_000


class UnfinishedStore(BlockReader):
    """A store that is being built at `path`. The caller verifies the blocks that it adds."""

    def __init__(
        self, target: Path, begin: Callable[[Store], None], compression: Compression
    ) -> None:
        """Opens the partly built store that will become the directory `target`. If it is missing or
        damaged, creates one, and calls `begin` to write its genesis block."""
        self.path = target.with_name(f"{target.name}.part")
        self._target = target
        try:
            self._all = self._open(compression)
        except StoreMissing, StoreDamaged:
            if self.path.exists():
                shutil.rmtree(self.path)
            with closing(create_store(self.path, compression=compression)) as store:
                begin(store)
            self._all = self._open(compression)
        super().__init__(self._all)
        self._resources = ExitStack()
        self._resources.callback(self._all.close)
        self._parts = [
            self._resources.enter_context(TemporaryFile(dir=self.path))  # noqa: SIM115 - see `close`
            for _ in range(PARTS)
        ]

    def genesis(self) -> bytes | None:
        return self._all.get(keyspace.GENESIS)

    def tip(self) -> Header:
        """Returns the header of the last block that was added."""
        header = self.header(int.from_bytes(self._all.get(keyspace.TIP) or b"", "big"))
        assert header is not None, "a block and its height are written in one batch"
        return header

    def add_block(self, header: Header, changes: Changes) -> None:
        """Stores the block of `header`, without a sync. `changes` are the database writes that
        `storage.blocks.block_changes` returns for it."""
        tip = keyspace.TIP, header.height.to_bytes(8, "big")
        self._all.write_batch([*changes, self._history.change(header), tip], sync=False)

    def add_state(self, entries: Sequence[tuple[bytes, bytes]]) -> None:
        """Writes keys and values of the state, without a sync. No key may be added twice."""
        self._all.write_batch([(keyspace.STATE + key, value) for key, value in entries], sync=False)
        for key, value in entries:
            digest = sha256(key).digest()
            self._parts[digest[0]].write(digest + sha256(value).digest())

    def state(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys and values that `add_state` has written, in key order."""
        pairs = self._all.scan(keyspace.STATE, keyspace.after_prefix(keyspace.STATE))
        return ((key.removeprefix(keyspace.STATE), value) for key, value in pairs)

    def build_tree(self, progress: Callable[[int], None]) -> bool:
        """Builds the state tree, and returns whether its root is the last block's state root. The
        state is hashed in `PARTS` steps, and `progress` is called with the number completed."""
        tip, disk = self.tip(), RealDisk()
        with closing(StateTree(self._all, Segments(disk, self.path), journal_changes=1)) as tree:
            for chunk in self._chunks(progress):
                staged = tree.stage_hashed(last_changes(chunk))
                step = tree.step(tip.height, staged)
                self._all.write_batch(step.batch)
                tree.apply(staged, step)
        return tree.root == tip.state_root

    def finish(self) -> None:
        """Durably moves the store to its final directory. `build_tree` must have returned True."""
        tip, disk = self.tip(), RealDisk()
        self.close()
        # The mark comes first, because a store without its mark counts as damaged.
        for stale in (self.path, self._target):
            disk.remove(mark_path(stale))
        HighWaterMark.create(disk, mark_path(self._target), Mark(tip.height, tip.hash)).close()
        disk.replace(self.path, self._target)
        disk.sync_directory(self._target.parent)

    def discard(self) -> None:
        """Closes and deletes the store."""
        self.close()
        shutil.rmtree(self.path)
        RealDisk().remove(mark_path(self.path))

    def close(self) -> None:
        """Closes the database and deletes the temporary files. It can be called repeatedly."""
        self._resources.close()

    def _chunks(self, progress: Callable[[int], None]) -> Iterator[bytes]:
        """Yields the content of the temporary files in pieces of at most `CHUNK_BYTES`."""
        for number, part in enumerate(self._parts, start=1):
            with part:
                part.seek(0)
                while chunk := part.read(CHUNK_BYTES):
                    yield chunk
            progress(number)

    def _open(self, compression: Compression) -> LevelKeyValues:
        """Opens the partly built database, and deletes any state entries that an interrupted import
        left in it."""
        pairs = LevelKeyValues.open(self.path, compression)
        with ExitStack() as on_failure:
            on_failure.callback(pairs.close)
            if pairs.get(keyspace.TIP) is None:
                raise StoreMissing("store.no_chain", "the store has no blocks")
            for prefix in (keyspace.STATE, keyspace.JOURNAL, keyspace.SAVED_TREE):
                stale = pairs.scan(prefix, keyspace.after_prefix(prefix))
                while deletions := [(key, None) for key, _ in islice(stale, _DELETIONS_MAX)]:
                    pairs.write_batch(deletions, sync=False)
            on_failure.pop_all()
        return pairs
