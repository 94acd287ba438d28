"""Measures the cost of a state change on a scale model of a state tree of any size.

The model stores one subtree, and puts levels of branches above it whose children are all the same
node. So it has the true depth and the true bucket sizes. Random keys then go through the store's
own code, including the journal, the saves and the sweep. The model leaves out the time that a read
waits for the disk, because its file fits in the page cache, and the deletion of old segments.
"""

import os
import struct
import time
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from chain.state_proof import ARITY, BRANCH_TAG, PAIR_BYTES
from storage import keyspace
from storage.disk import RealDisk
from storage.leveldb import LevelKeyValues
from storage.segments import Segments
from storage.state import SAVED_TREE, SavedTree, StateTree
from storage.trie import Branch, Trie, Writer
from testnet.bench.figure import Figure
from testnet.bench.machine import VerificationMeter

BLOCK_CHANGES: Final = 1_024
CHANGE_V: Final = 3.0
_STORED_ENTRIES_MAX: Final = 100_000


def measure_state_tree(entries: int, blocks: int = 64) -> dict[str, Any]:
    """Benchmarks `blocks` blocks on a tree of `entries` entries, after as many blocks to warm it
    up, and returns the report."""
    with TemporaryDirectory(prefix="medlock-bench-") as name:
        folder = Path(name)
        with closing(LevelKeyValues.create(folder)) as pairs:
            pairs.write_batch([(keyspace.SAVED_TREE, SAVED_TREE.encode(_model(folder, entries)))])
            with closing(StateTree(pairs, Segments(RealDisk(), folder))) as tree:
                for height in range(blocks):
                    _commit(pairs, tree, height)
                before = _log_end(pairs)
                with VerificationMeter() as meter:
                    taken_ms = [_commit(pairs, tree, blocks + block) for block in range(blocks)]
                written = _log_end(pairs) - before
    changes = blocks * BLOCK_CHANGES
    change_v = meter.in_verifications(sum(taken_ms) / changes)
    figures = [
        Figure("CPU time of a state change", change_v, "v", CHANGE_V, at_most=True),
        Figure("written to the tree's files", written / changes, "B/change"),
        Figure(f"longest block of {BLOCK_CHANGES:,} changes", max(taken_ms), "ms"),
    ]
    return {"entries": entries, "figures": [figure.document() for figure in figures]}


def _model(folder: Path, entries: int) -> SavedTree:
    levels, stored = 0, entries
    while stored > _STORED_ENTRIES_MAX:
        levels, stored = levels + 1, stored // ARITY
    pairs = sorted(
        bytes.fromhex("0" * levels + os.urandom(PAIR_BYTES).hex()[levels:]) for _ in range(stored)
    )
    subtree, digest, _ = Trie(None).update(b"", pairs, levels)
    with closing(Segments(RealDisk(), folder)) as log:
        log.begin(0)
        writer = Writer(log, 0, keep_buckets=False)
        _, address = writer.write(subtree)
        for _level in range(levels):
            hashed = bytearray(BRANCH_TAG + digest * ARITY)
            branch = Branch(hashed, [address] * ARITY, struct.pack(">Q", address) * ARITY)
            _, address = writer.write(branch)
            digest = sha256(hashed).digest()
    return SavedTree(digest, address, entries, (0, writer.end), writer.end, b"")


def _commit(pairs: LevelKeyValues, tree: StateTree, height: int) -> float:
    """Adds a block of new keys to the tree, and returns the CPU time in milliseconds."""
    writes = {os.urandom(40): b"value" for _ in range(BLOCK_CHANGES)}
    started_s = time.thread_time()
    staged = tree.stage(writes)
    step = tree.step(height, staged)
    pairs.write_batch(step.batch)
    tree.apply(staged, step)
    return (time.thread_time() - started_s) * 1_000


def _log_end(pairs: LevelKeyValues) -> int:
    return SAVED_TREE.decode(pairs.get(keyspace.SAVED_TREE) or b"").bounds[-1]
