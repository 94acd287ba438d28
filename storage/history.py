"""Stores the history tree (see `chain.history`), so that a root or proof takes O(log n) reads.

Each block is stored with the roots of the complete subtrees that end with it: those of 1, 2, 4 or
more blocks, and two on average. These roots never change.
"""

from functools import lru_cache, partial
from typing import Final

from chain.block import Header
from chain.history import siblings
from chain.merkle import leaf_hash, node_hash
from storage import keyspace
from storage.errors import StoreDamaged
from storage.protocols import KeyValueReader

_HASH_BYTES: Final = 32
_SUBTREES_CACHED_MAX: Final = 128
"""Consecutive blocks need almost the same subtrees, of which a root has at most 63."""


class HistoryTree:
    """Reads the history tree from any thread. Raises `StoreDamaged` if a part of it is missing."""

    def __init__(self, pairs: KeyValueReader) -> None:
        self._subtree = lru_cache(_SUBTREES_CACHED_MAX)(partial(_read_subtree, pairs))

    def change(self, header: Header) -> tuple[bytes, bytes]:
        """Returns the database write that appends the block `header` to the tree."""
        roots, size, width = [leaf_hash(header.hash)], header.height + 1, 1
        while size % (2 * width) == 0:
            roots.append(node_hash(self._subtree(size - width, width), roots[-1]))
            width *= 2
        return keyspace.at_height(keyspace.HISTORY, header.height), b"".join(roots)

    def root(self, start: int, last: Header) -> bytes:
        """Returns the root of the subtree from height `start` through the block `last`, which need
        not be stored yet."""
        digest, stop = leaf_hash(last.hash), last.height
        while stop > start:
            width = stop & -stop  # the largest power of two that divides `stop`
            digest = node_hash(self._subtree(stop, width), digest)
            stop -= width
        return digest

    def path(self, height: int, last: Header) -> tuple[bytes, ...]:
        """Returns the audit path of block `height` in the tree that ends with the block `last`."""
        return tuple(
            self.root(sibling.start, last)
            if last.height in sibling
            else self._subtree(sibling.stop, len(sibling))
            for sibling in siblings(height, last.height + 1)
        )


def _read_subtree(pairs: KeyValueReader, stop: int, width: int) -> bytes:
    """Returns the root over the `width` blocks, a power of two, that precede height `stop`."""
    roots = pairs.get(keyspace.at_height(keyspace.HISTORY, stop - 1)) or b""
    end = width.bit_length() * _HASH_BYTES
    if len(roots) < end:
        raise StoreDamaged("store.history_lost", f"the history tree lacks block {stop - 1}")
    return roots[end - _HASH_BYTES : end]
