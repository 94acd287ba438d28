"""The state's Merkle tree. Inner nodes are in memory; `storage.buckets` stores the buckets.

Only the paths that a block changes are recomputed. `chain.state_proof` defines the hashing.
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
"""The byte range of each child's digest within an inner node of the state tree."""

Digests = list[tuple[int, bytes]]
Nodes = dict[int, bytearray]
"""The inner nodes of one level of the state tree, by index. Each is a byte that marks it as an
inner node, followed by its children's digests. Nodes are replaced, never modified."""


class BucketReader(Protocol):
    def after(self, index: int, changes: Pairs) -> bytes:
        """Returns the bucket at `index` with `changes` applied."""


class StagedTree:
    """An update to the state tree that is computed but not applied yet. It can be applied only
    while the tree's root is still `base`.

    `changes` are the changed entries by bucket, and `levels` the changed nodes from the bottom up.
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
    """The inner nodes of the state tree (2.7 MiB for 65,536 buckets)."""

    def __init__(self, buckets: int) -> None:
        """Creates an empty tree. `buckets` must be a power of 16, at most 16^6."""
        self._levels_above = (buckets.bit_length() - 1) // ARITY_BITS
        if buckets != ARITY**self._levels_above or self._levels_above > LEVELS_MAX:
            raise ValueError("the number of buckets must be a power of 16, at most 16^6")
        self._levels: list[Nodes] = []
        self._root = _EMPTY_BUCKET
        for height in reversed(range(self._levels_above)):
            empty = bytearray(_INNER + self._root * ARITY)
            self._levels.append(dict.fromkeys(range(ARITY**height), empty))
            self._root = sha256(empty).digest()

    @property
    def root(self) -> bytes:
        return self._root

    def load(self, buckets: Iterable[tuple[int, bytes]]) -> None:
        """Hashes stored (index, bucket) pairs into the tree."""
        digests = [(index, sha256(b"\0" + bucket).digest()) for index, bucket in buckets]
        self._apply(*self._propagate(digests, self._levels))

    def lowest_nodes(self) -> list[bytearray]:
        """Returns the state tree's lowest inner nodes, which contain the buckets' hashes, in order.
        The caller must not modify them."""
        return list(self._levels[0].values()) if self._levels else []

    def load_nodes(self, raw: bytes) -> None:
        """Fills an empty state tree from `raw`, the concatenated nodes of its lowest inner level,
        so that no bucket has to be hashed. Ignores `raw` if it has the wrong size. The caller must
        verify the resulting root."""
        size = _CHILDREN[-1].stop
        if not self._levels or len(raw) != size * len(self._levels[0]):
            return
        lowest = self._levels[0]
        for index, empty in lowest.items():
            node = raw[index * size : (index + 1) * size]
            lowest[index] = empty if node == empty else bytearray(node)
        digests = [(index, sha256(node).digest()) for index, node in lowest.items()]
        changed, root = self._propagate(digests, self._levels[1:])
        self._apply([{}, *changed], root)

    def stage(self, stored: BucketReader, writes: Mapping[bytes, bytes | None]) -> StagedTree:
        """Computes the effect of `writes` on the `stored` buckets without changing the tree."""
        # Read the root first: if the tip moves while buckets are read, `apply` rejects the result.
        base = self.root
        changes = by_bucket(pairs_of(writes), ARITY**self._levels_above)
        after = stored.after
        digests = [
            (index, sha256(b"\0" + after(index, each)).digest()) for index, each in changes.items()
        ]
        return StagedTree(base, writes, changes, *self._propagate(digests, self._levels))

    def apply(self, staged: StagedTree) -> None:
        """Applies an update computed by `stage`. Its bucket changes must already be stored."""
        assert staged.base == self.root, "the update was staged on a different state"
        self._apply(staged.levels, staged.root)

    def prove(self, bucket: bytes, key_digest: bytes) -> StateProof:
        """Returns the Merkle proof for a state key, given the bucket that contains the key."""
        index = self.bucket_index(key_digest)
        if sha256(b"\0" + bucket).digest() != self._bucket_digest(index):
            raise StoreDamaged(
                "store.bucket_damaged", "a state bucket does not match the state root"
            )
        siblings = []
        for level in self._levels:
            node, own = level[index // ARITY], _CHILDREN[index % ARITY]
            siblings.append(bytes(node[len(_INNER) : own.start] + node[own.stop :]))
            index //= ARITY
        return StateProof(bucket, tuple(siblings))

    def bucket_index(self, key_digest: bytes) -> int:
        """Returns the index of the bucket that contains a key."""
        return bucket_index(key_digest, self._levels_above)

    def _bucket_digest(self, index: int) -> bytes:
        if not self._levels:
            return self._root
        return bytes(self._levels[0][index // ARITY][_CHILDREN[index % ARITY]])

    def _propagate(self, digests: Digests, levels: list[Nodes]) -> tuple[list[Nodes], bytes]:
        """Carries changed hashes up the state tree. `levels` has the inner nodes, lowest level
        first, and `digests` has the (index, new hash) of each changed node just below them. Returns
        the changed nodes of each level, and the new root."""
        changed = []
        for level in levels:
            nodes = _parents(level, digests)
            changed.append(nodes)
            digests = [(index, sha256(node).digest()) for index, node in nodes.items()]
        return changed, digests[0][1] if digests else self._root

    def _apply(self, changed: Iterable[Nodes], root: bytes) -> None:
        for level, nodes in zip(self._levels, changed, strict=True):
            level.update(nodes)
        self._root = root


def _parents(level: Nodes, children: Digests) -> Nodes:
    """Returns updated copies of the nodes in `level` that are parents of `children`, the (index,
    new hash) of each changed node on the level below."""
    parents: Nodes = {}
    for index, digest in children:
        parent = index // ARITY
        node = parents.get(parent)
        if node is None:
            node = parents[parent] = level[parent].copy()
        node[_CHILDREN[index % ARITY]] = digest
    return parents
