"""The nodes of the state tree: how they are read, changed and written.

`chain.state_proof` defines the tree's shape and hashes. A node is never modified, in memory or in
the log (`storage.segments`). A change makes new nodes along one path, and shares all others.

In the log, a bucket is its pairs. A branch is the bytes that are hashed, followed by its children's
addresses and their CRC-32. A node's parent has its digest, which verifies it when it is read.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from hashlib import sha256
from struct import Struct
from typing import Final
from zlib import crc32

import msgspec

from chain.state_proof import (
    ARITY,
    BRANCH_TAG,
    BUCKET_BYTES_MAX,
    BUCKET_ENTRIES_MAX,
    BUCKET_TAG,
    DIGEST_BYTES,
    PAIR_BYTES,
    StateProof,
    path_of,
)
from storage.segments import Segments

RESIDENT_LEVELS: Final = 4
"""How many levels of branches stay in memory once they are written: at most 4,369 branches."""
EMPTY_DIGEST: Final = sha256(BUCKET_TAG).digest()
_DELETED: Final = bytes(DIGEST_BYTES)
"""The placeholder hash that marks a state key as deleted. No known value hashes to it."""
_PAIRS: Final = [Struct(f"{PAIR_BYTES}s" * count) for count in range(BUCKET_ENTRIES_MAX + 1)]
_DIGESTS: Final = [slice(1 + at * DIGEST_BYTES, 1 + (at + 1) * DIGEST_BYTES) for at in range(ARITY)]
"""The byte range of each child's digest within a branch."""
_HALVES: Final = [bytes([(value >> shift) % ARITY for value in range(256)]) for shift in (4, 0)]
_DIGITS: Final = [(byte, half) for byte in range(DIGEST_BYTES) for half in _HALVES]
"""For each level, the byte of a key's hash that selects the child, and the child for each value."""
_HASHED_BYTES: Final = 1 + ARITY * DIGEST_BYTES
_ADDRESS: Final = Struct(">Q")
_ADDRESSES: Final = Struct(f">{ARITY}Q")
_CHECK_BYTES: Final = 4
_BRANCH_BYTES: Final = _HASHED_BYTES + _ADDRESSES.size + _CHECK_BYTES
_KINDS: Final = 256
_BRANCH: Final = _KINDS - 1

Address = int
"""Locates a written node: 256 times its position in the log, plus its number of entries, or plus
255 for a branch. An empty bucket takes no space, and has the address 0."""


class Branch(msgspec.Struct, frozen=True, gc=False):
    """An inner node in memory. `hashed` is its tag and its children's digests. `unwritten` has a
    bit for each child that still has to be written, and `addresses` locates the others."""

    hashed: bytearray
    children: list[Node]
    addresses: bytes | bytearray
    unwritten: int = 0


Node = Branch | bytes | Address
"""A branch, a bucket, or the address of one that is not in memory."""
_EMPTY_BRANCH: Final = Branch(
    bytearray(BRANCH_TAG + EMPTY_DIGEST * ARITY), [0] * ARITY, bytes(_ADDRESSES.size)
)


class Trie:
    """Reads and changes subtrees, each given as a node and its digest. Every method raises
    `StoreDamaged` if it reads a node that does not match its digest."""

    def __init__(self, log: Segments | None) -> None:
        self._log = log

    def load(self, node: Node, digest: bytes | bytearray) -> Branch | bytes:
        """Returns the content of `node`, from the log if it is not in memory."""
        if not isinstance(node, int):
            return node
        if not node:
            return b""
        log, position, kind = self._log, node // _KINDS, node % _KINDS
        assert log is not None, "reading a written node requires the store's segments"
        if kind != _BRANCH:
            bucket = log.read(position, kind * PAIR_BYTES)
            if sha256(BUCKET_TAG + bucket).digest() != digest:
                raise log.damaged(position)
            return bucket
        raw = log.read(position, _BRANCH_BYTES)
        hashed, addresses = raw[:_HASHED_BYTES], raw[_HASHED_BYTES:-_CHECK_BYTES]
        if sha256(hashed).digest() != digest or _check(addresses) != raw[-_CHECK_BYTES:]:
            raise log.damaged(position)
        return Branch(bytearray(hashed), list(_ADDRESSES.unpack(addresses)), addresses)

    def update(
        self, node: Branch | bytes, changes: list[bytes], depth: int = 0
    ) -> tuple[Branch | bytes, bytes, int]:
        """Applies `changes` (see `changes_of`) to the subtree `depth` levels below the root.
        Returns the new node, its digest, and the number of entries that it has gained."""
        if isinstance(node, bytes):
            pairs = _with_changes(node, changes)
            gained = len(pairs) - len(node) // PAIR_BYTES
            if len(pairs) > BUCKET_ENTRIES_MAX:
                branch, digest, _ = self.update(_EMPTY_BRANCH, pairs, depth)
                return branch, digest, gained
            bucket = b"".join(pairs)
            return bucket, sha256(BUCKET_TAG + bucket).digest(), gained
        hashed, children = node.hashed.copy(), node.children.copy()
        unwritten, gained = node.unwritten, 0
        byte, digits = _DIGITS[depth]
        start, count = 0, len(changes)
        while start < count:
            # The changes are sorted, so those of one child are next to each other.
            index, stop = digits[changes[start][byte]], start + 1
            while stop < count and digits[changes[stop][byte]] == index:
                stop += 1
            child, own = children[index], _DIGESTS[index]
            if isinstance(child, int):
                child = self.load(child, hashed[own])
            children[index], hashed[own], more = self.update(child, changes[start:stop], depth + 1)
            unwritten |= 1 << index
            gained += more
            start = stop
        branch = Branch(hashed, children, node.addresses, unwritten)
        digest = sha256(hashed).digest()
        if gained < 0 and _fit_in_bucket(children):
            bucket = b"".join(self.buckets(branch, digest))
            return bucket, sha256(BUCKET_TAG + bucket).digest(), gained
        return branch, digest, gained

    def buckets(self, node: Node, digest: bytes | bytearray) -> Iterator[bytes]:
        """Yields all buckets of a subtree, in order."""
        node = self.load(node, digest)
        if isinstance(node, bytes):
            yield node
        else:
            for child, place in zip(node.children, _DIGESTS, strict=True):
                yield from self.buckets(child, node.hashed[place])

    def prove(self, root: Node, digest: bytes, key: bytes) -> StateProof:
        """Returns the proof of the presence or absence of `key` in a whole tree."""
        node, path, siblings = self.load(root, digest), iter(path_of(key)), []
        while isinstance(node, Branch):
            index = next(path)
            own = _DIGESTS[index]
            siblings.append(bytes(node.hashed[1 : own.start] + node.hashed[own.stop :]))
            node = self.load(node.children[index], node.hashed[own])
        return StateProof(node, tuple(reversed(siblings)))


class Writer:
    """Appends nodes to the log, starting at position `end`. It does not sync them. The top
    branches stay in memory, and so do their buckets if `keep_buckets` is set."""

    def __init__(self, log: Segments, end: int, *, keep_buckets: bool) -> None:
        self.end = end
        self._log = log
        self._keep_buckets = keep_buckets
        self._parts: list[bytes | bytearray] = []

    def write(self, root: Node) -> tuple[Node, Address]:
        """Writes a tree's root and unwritten nodes. Returns the same tree, and its address."""
        start = self.end
        written = self._add(root, 0)
        self._log.write(start, b"".join(self._parts))
        self._parts.clear()
        return written

    def _add(self, node: Node, depth: int) -> tuple[Node, Address]:
        if isinstance(node, bytes):
            size = len(node)
            address = self.end * _KINDS + size // PAIR_BYTES if size else 0
            self._parts.append(node)
            self.end += size
            return node if self._keep_buckets else address, address
        assert isinstance(node, Branch), "an unwritten node is in memory"
        children, addresses = node.children.copy(), bytearray(node.addresses)
        unwritten = node.unwritten
        while unwritten:
            index = unwritten.bit_length() - 1
            unwritten ^= 1 << index
            children[index], address = self._add(children[index], depth + 1)
            _ADDRESS.pack_into(addresses, index * _ADDRESS.size, address)
        address = self.end * _KINDS + _BRANCH
        self._parts += (node.hashed, addresses, _check(addresses))
        self.end += _BRANCH_BYTES
        if depth >= RESIDENT_LEVELS:
            return address, address
        return Branch(node.hashed, children, addresses), address


class Sweep:
    """Visits about `budget` bytes of a written tree in key order, and marks the nodes before
    position `floor` as unwritten, so that a `Writer` moves them to the end of the log."""

    def __init__(self, trie: Trie, floor: int, budget: int) -> None:
        self._load = trie.load
        self._floor = floor * _KINDS
        self._budget = budget

    def visit(self, node: Node, digest: bytes | bytearray, cursor: bytes) -> tuple[Node, bytes]:
        """Sweeps a subtree from `cursor`, a path of child indexes. Returns the same subtree, and
        the path at which to continue, which is empty if the sweep has reached the end."""
        node = self._load(node, digest)
        if isinstance(node, bytes):
            return node, b""
        children, addresses = node.children.copy(), _ADDRESSES.unpack(node.addresses)
        first, unwritten = cursor[0] if cursor else 0, 0
        for index in range(first, ARITY):
            child, kind = children[index], addresses[index] % _KINDS
            if kind != _BRANCH:
                self._budget -= kind * PAIR_BYTES
                if kind and addresses[index] < self._floor:
                    unwritten |= 1 << index
                    if isinstance(child, int):
                        children[index] = self._load(child, node.hashed[_DIGESTS[index]])
                continue
            rest = cursor[1:] if index == first else b""
            if self._budget > 0:
                unwritten |= 1 << index
                children[index], rest = self.visit(child, node.hashed[_DIGESTS[index]], rest)
                if not rest:
                    continue
            return Branch(node.hashed, children, node.addresses, unwritten), bytes([index]) + rest
        self._budget -= _BRANCH_BYTES
        return Branch(node.hashed, children, node.addresses, unwritten), b""


def changes_of(writes: Mapping[bytes, bytes | None]) -> list[bytes]:
    """Returns a sorted list with one change for each write: the key's hash followed by the value's
    hash, or by zeros for a deletion."""
    return sorted(
        [
            sha256(key).digest() + (_DELETED if value is None else sha256(value).digest())
            for key, value in writes.items()
        ]
    )


def last_changes(raw: bytes) -> list[bytes]:
    """Returns the last change to each key among the concatenated changes in `raw`, sorted."""
    changes = (raw[start : start + PAIR_BYTES] for start in range(0, len(raw), PAIR_BYTES))
    return sorted({change[:DIGEST_BYTES]: change for change in changes}.values())


def _with_changes(bucket: bytes, changes: list[bytes]) -> list[bytes]:
    """Returns the pairs of `bucket` after `changes`. As these are sorted, each moves few pairs."""
    pairs = list(_PAIRS[len(bucket) // PAIR_BYTES].unpack(bucket))
    for change in changes:
        key = change[:DIGEST_BYTES]
        at = bisect_left(pairs, key)
        if at < len(pairs) and pairs[at][:DIGEST_BYTES] == key:
            del pairs[at]
        if change[DIGEST_BYTES:] != _DELETED:
            pairs.insert(at, change)
    return pairs


def _fit_in_bucket(nodes: list[Node]) -> bool:
    """Returns whether one bucket has room for all entries of `nodes`. A branch never fits, and its
    address counts as 255 entries."""
    size = 0
    for node in nodes:
        if isinstance(node, Branch):
            return False
        if isinstance(node, bytes):
            size += len(node)
        else:
            size += node % _KINDS * PAIR_BYTES
        if size > BUCKET_BYTES_MAX:
            return False
    return True


def _check(addresses: bytes | bytearray) -> bytes:
    return crc32(addresses).to_bytes(_CHECK_BYTES, "big")
