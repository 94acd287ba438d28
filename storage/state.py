"""The state's Merkle tree: hash buckets, which lie elsewhere, and the digests above in memory.

Only what a block wrote is computed again. `chain.state_proof` says what is hashed and how. Must not
know what keys and values mean.
"""

from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final, Protocol

from chain.state_proof import (
    ARITY,
    ARITY_BITS,
    DIGEST_BYTES,
    LEVELS_MAX,
    StateProof,
    bucket_index,
)
from storage.buckets import Pairs, by_bucket, pairs_of
from storage.errors import StoreDamaged

_EMPTY_BUCKET: Final = sha256(b"\0").digest()
_INNER: Final = b"\1"
_CHILDREN: Final = [
    slice(len(_INNER) + position * DIGEST_BYTES, len(_INNER) + (position + 1) * DIGEST_BYTES)
    for position in range(ARITY)
]
"""Where the digest of each child is in a node."""

Digests = list[tuple[int, bytes]]
Nodes = dict[int, bytearray]
"""Nodes of one level by index, each as it is hashed: `_INNER` and the digests of its children. Once
a node is in a tree, it is replaced and never changed."""


class BucketReader(Protocol):
    """Where a tree finds its buckets."""

    def after(self, index: int, changes: Pairs) -> bytes:
        """What `changes` make of the bucket with this number."""
        ...


class StagedTree:
    """Changes and nodes, to be applied to the tree that they were computed from.

    `changes` are the changed pairs by bucket. `levels` are the changed nodes, from those right
    above the buckets to the one below the root.
    """

    __slots__ = ("base", "changes", "levels", "root", "writes")

    def __init__(
        self,
        base: bytes,
        writes: Mapping[bytes, bytes | None],
        changes: Mapping[int, Pairs],
        levels: list[Nodes],
        root: bytes,
    ) -> None:
        self.base = base
        self.writes = writes
        self.changes = changes
        self.levels = levels
        self.root = root


class StateTree:
    """The nodes of all levels above the buckets (2.7 MiB at 65,536 buckets)."""

    def __init__(self, buckets: int) -> None:
        """An empty tree; `buckets` is a power of 16, at most 16^6."""
        self._levels_above = (buckets.bit_length() - 1) // ARITY_BITS
        if buckets != ARITY**self._levels_above or self._levels_above > LEVELS_MAX:
            raise ValueError("the number of buckets is a power of 16, at most 16^6")
        self._levels: list[Nodes] = []
        self._root = _EMPTY_BUCKET
        for height in reversed(range(self._levels_above)):
            empty = bytearray(_INNER + self._root * ARITY)
            self._levels.append(dict.fromkeys(range(ARITY**height), empty))
            self._root = sha256(empty).digest()

    @property
    def root(self) -> bytes:
        """The state root."""
        return self._root

    def load(self, buckets: Iterable[tuple[int, bytes]]) -> None:
        """Computes all digests from the buckets; the tree is still empty."""
        digests = [(index, sha256(b"\0" + bucket).digest()) for index, bucket in buckets]
        self._apply(*self._propagate(digests))

    def stage(self, stored: BucketReader, writes: Mapping[bytes, bytes | None]) -> StagedTree:
        """What `writes` make of the tree, whose buckets are `stored`; changes nothing."""
        # Read first: where the tip moves while buckets are read, `apply` then refuses the outcome.
        base = self.root
        changes = by_bucket(pairs_of(writes), ARITY**self._levels_above)
        after = stored.after
        digests = [
            (index, sha256(b"\0" + after(index, each)).digest()) for index, each in changes.items()
        ]
        return StagedTree(base, writes, changes, *self._propagate(digests))

    def apply(self, staged: StagedTree) -> None:
        """Makes `staged` the tree. Its buckets must be in the store already."""
        assert staged.base == self.root, "staged on another state"
        self._apply(staged.levels, staged.root)

    def prove(self, bucket: bytes, key_digest: bytes) -> StateProof:
        """The proof for a key, given its bucket's pairs."""
        index = self.bucket_index(key_digest)
        if sha256(b"\0" + bucket).digest() != self._bucket_digest(index):
            raise StoreDamaged(
                "store.bucket_damaged",
                "a bucket of the state does not have the digest that the state root covers",
            )
        siblings = []
        for level in self._levels:
            node, own = level[index // ARITY], _CHILDREN[index % ARITY]
            siblings.append(bytes(node[len(_INNER) : own.start] + node[own.stop :]))
            index //= ARITY
        return StateProof(bucket, tuple(siblings))

    def bucket_index(self, key_digest: bytes) -> int:
        """The number of the bucket of a key."""
        return bucket_index(key_digest, self._levels_above)

    def _bucket_digest(self, index: int) -> bytes:
        if not self._levels:
            return self._root
        return bytes(self._levels[0][index // ARITY][_CHILDREN[index % ARITY]])

    def _propagate(self, digests: Digests) -> tuple[list[Nodes], bytes]:
        """The changed nodes of every level and the root, given the changed digests of buckets."""
        changed = []
        for level in self._levels:
            nodes = _parents(level, digests)
            changed.append(nodes)
            digests = [(index, sha256(node).digest()) for index, node in nodes.items()]
        return changed, digests[0][1] if digests else self._root

    def _apply(self, changed: Iterable[Nodes], root: bytes) -> None:
        for level, nodes in zip(self._levels, changed, strict=True):
            level.update(nodes)
        self._root = root


def _parents(level: Nodes, children: Digests) -> Nodes:
    """Copies of the nodes of `level` that are above `children`, with these put in."""
    parents: Nodes = {}
    for index, digest in children:
        parent = index // ARITY
        node = parents.get(parent)
        if node is None:
            node = parents[parent] = level[parent].copy()
        node[_CHILDREN[index % ARITY]] = digest
    return parents
