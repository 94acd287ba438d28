"""Merkle trees as in RFC 6962 §2.1: SHA-256 with the prefix 0x00 for leaves and 0x01 for nodes.

Trees are built level by level, and an unpaired last node moves up unchanged. That yields the same
tree as the RFC's split at the largest power of two.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final

EMPTY_ROOT: Final = sha256(b"").digest()


def leaf_hash(leaf: bytes) -> bytes:
    return sha256(b"\0" + leaf).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    return sha256(b"\1" + left + right).digest()


@lru_cache(maxsize=1_024)
def root_of_equal(leaf: bytes, count: int) -> bytes:
    """Returns the root of a tree of `count` copies of `leaf`, hashing equal subtrees only once."""
    if count <= 1:
        return leaf_hash(leaf) if count else EMPTY_ROOT
    left = 1 << ((count - 1).bit_length() - 1)  # the largest power of two below `count`
    return node_hash(root_of_equal(leaf, left), root_of_equal(leaf, count - left))


class MerkleTree:
    """A tree over `leaves`. All levels are kept, so an audit path takes O(log n) time."""

    def __init__(self, leaves: Sequence[bytes]) -> None:
        level = [sha256(b"\0" + leaf).digest() for leaf in leaves]
        self._levels = [level]
        while len(level) > 1:
            above = [
                sha256(b"\1" + level[i] + level[i + 1]).digest()
                for i in range(0, len(level) - 1, 2)
            ]
            if len(level) % 2:
                above.append(level[-1])
            self._levels.append(above)
            level = above

    @property
    def root(self) -> bytes:
        """The root hash. For an empty tree it is SHA-256 of no bytes (RFC 6962 §2.1)."""
        return self._levels[-1][0] if self._levels[0] else EMPTY_ROOT

    def path(self, index: int) -> tuple[bytes, ...]:
        """Returns the audit path of leaf `index`, from the leaf up (RFC 6962 §2.1.1)."""
        return tuple(digest for _, digest in self._siblings(index))

    def sides(self, index: int) -> int:
        """Returns a bit mask for a leaf's audit path: bit i is set if sibling i is on the left."""
        return sum(left << i for i, (left, _) in enumerate(self._siblings(index)))

    def _siblings(self, index: int) -> Iterator[tuple[int, bytes]]:
        for level in self._levels[:-1]:
            if (sibling := index ^ 1) < len(level):
                yield index % 2, level[sibling]
            index //= 2


def verify_path(leaf: bytes, sides: int, path: Sequence[bytes], root: bytes) -> bool:
    """Returns whether the audit `path` proves that `leaf` is in the tree with this `root`.

    Bit i of `sides` is set if sibling i is on the left. RFC 9162 §2.1.3.2 uses the leaf index and
    tree size instead, but the size is not signed, so an attacker could change it undetected.
    """
    if sides >> len(path):
        return False
    digest = leaf_hash(leaf)
    for depth, sibling in enumerate(path):
        pair = sibling + digest if sides >> depth & 1 else digest + sibling
        digest = sha256(b"\1" + pair).digest()
    return digest == root
