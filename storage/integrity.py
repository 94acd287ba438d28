"""Creates and opens stores, and checks their integrity at startup.

LevelDB does not report a truncated log, so the chain itself is checked: the hash links of recent
blocks, the tip against a high-water mark kept outside the database, and the state against the tip's
state root.
"""

from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import Final

from chain.block import ZERO_HASH, Header, result_tree
from chain.errors import InvalidMessage
from chain.merkle import MerkleTree
from chain.transaction import SIGNED
from storage.disk import RealDisk
from storage.errors import StoreDamaged, StoreMissing
from storage.leveldb import BLOCK_CACHE_BYTES, Compression, LevelKeyValues
from storage.marks import HighWaterMark, Mark
from storage.protocols import Disk, KeyValues
from storage.segments import Segments
from storage.state import JOURNAL_CHANGES
from storage.store import LedgerStore

CHECKED_BLOCKS_DEFAULT: Final = 1_000
"""How many recent headers have their hash links checked at startup."""
CHECKED_BODIES: Final = 10
"""How many recent blocks have their contents checked against their headers at startup."""


def mark_path(directory: Path) -> Path:
    """Returns the path of the file, outside `directory`, that records the store's highest block."""
    return directory.with_name(directory.name + "-mark")


def create_store(
    directory: Path,
    *,
    compression: Compression = None,
    cache_bytes: int = BLOCK_CACHE_BYTES,
    disk: Disk | None = None,
) -> LedgerStore:
    """Creates a ledger store and its high-water mark, or raises `StoreExists`."""
    pairs = LevelKeyValues.create(directory, compression, cache_bytes)
    try:
        return create_over(pairs, directory, disk or RealDisk())
    except BaseException:
        pairs.close()
        raise


def create_over(
    pairs: KeyValues,
    directory: Path,
    disk: Disk,
    *,
    journal_changes: int = JOURNAL_CHANGES,
) -> LedgerStore:
    """Works like `create_store`, but on the key-value database `pairs`, which is already open.
    The state tree is saved after every `journal_changes` state changes."""
    path = mark_path(directory)
    disk.remove(path)
    mark = HighWaterMark.create(disk, path, Mark(0, ZERO_HASH))
    return LedgerStore.create(pairs, mark, Segments(disk, directory), journal_changes)


def open_store(
    directory: Path,
    genesis_hash: bytes,
    *,
    compression: Compression = None,
    cache_bytes: int = BLOCK_CACHE_BYTES,
    disk: Disk | None = None,
    blocks: int = CHECKED_BLOCKS_DEFAULT,
    quick: bool = True,
) -> LedgerStore:
    """Opens and checks a store for the network `genesis_hash`. Raises `StoreProblem` on failure.

    `blocks` is the number of recent headers to check. With `quick`, the nodes of a large state
    tree are verified only when they are used.
    """
    pairs = LevelKeyValues.open(directory, compression, cache_bytes)
    try:
        return open_over(
            pairs,
            directory,
            genesis_hash,
            disk or RealDisk(),
            blocks=blocks,
            quick=quick,
        )
    except BaseException:
        pairs.close()
        raise


def open_over(
    pairs: KeyValues,
    directory: Path,
    genesis_hash: bytes,
    disk: Disk,
    *,
    blocks: int = CHECKED_BLOCKS_DEFAULT,
    journal_changes: int = JOURNAL_CHANGES,
    quick: bool = False,
) -> LedgerStore:
    """Works like `open_store`, but on the key-value database `pairs`, which is already open.
    The state tree is saved after every `journal_changes` state changes."""
    try:
        mark = HighWaterMark(disk, mark_path(directory))
        store = LedgerStore.open(
            pairs, mark, Segments(disk, directory), journal_changes, quick=quick
        )
        check_store(store, genesis_hash, blocks)
    except InvalidMessage as error:
        raise StoreDamaged("store.undecodable", f"cannot decode a stored value: {error}") from error
    return store


def check_store(
    store: LedgerStore, genesis_hash: bytes, blocks: int = CHECKED_BLOCKS_DEFAULT
) -> None:
    """Raises `StoreDamaged` if the store is inconsistent, or `StoreMissing` if it has no blocks.
    `blocks` is the number of recent headers to check."""
    tip = store.tip()
    if tip is None:
        if store.mark is not None and store.mark.note != ZERO_HASH:
            raise _behind(store.mark, "no block")
        raise StoreMissing("store.no_chain", "the store has no blocks")
    _check_genesis(store, genesis_hash)
    _check_mark(store, tip.header)
    _check_hashes(store, tip.header, blocks)
    _check_bodies(store, tip.header)
    if store.state_root != tip.header.state_root:
        raise StoreDamaged(
            "store.state_root",
            f"the state does not match the state root of block {tip.header.height}",
        )


def _check_genesis(store: LedgerStore, genesis_hash: bytes) -> None:
    genesis = store.genesis()
    if genesis is None or store.header(0) is None:
        raise StoreDamaged("store.genesis_lost", "the genesis block is missing")
    if sha256(genesis).digest() != genesis_hash:
        raise StoreDamaged(
            "store.other_genesis", "the store and the genesis file belong to different networks"
        )


def _behind(mark: Mark, found: str) -> StoreDamaged:
    return StoreDamaged(
        "store.behind_mark",
        f"block {mark.number} had been written to disk, but the store ends at {found}",
    )


def _check_mark(store: LedgerStore, tip: Header) -> None:
    mark = store.mark
    if mark is None:
        return
    if mark.number > tip.height:
        raise _behind(mark, f"block {tip.height}")
    marked = store.header(mark.number)
    if mark.note != ZERO_HASH and (marked is None or marked.hash != mark.note):
        raise StoreDamaged(
            "store.other_history",
            f"block {mark.number} differs from the one that this node stored earlier",
        )


def _check_hashes(store: LedgerStore, tip: Header, blocks: int) -> None:
    """Checks that the last `blocks` headers form a hash chain that ends at the tip."""
    first = max(0, tip.height - blocks + 1)
    headers = store.headers(first, blocks + 1)
    if [header.height for header in headers] != list(range(first, tip.height + 1)):
        raise StoreDamaged(
            "store.headers_lost", f"headers between {first} and {tip.height} are missing"
        )
    for parent, child in pairwise(headers):
        if child.parent_hash != parent.hash:
            raise StoreDamaged(
                "store.chain_broken",
                f"block {child.height} does not name block {parent.height} as its parent",
            )


def _check_bodies(store: LedgerStore, tip: Header) -> None:
    """Checks that the latest blocks, results and certificates match their headers."""
    for height in range(max(1, tip.height - CHECKED_BODIES + 1), tip.height + 1):
        header, block = store.header(height), store.block(height)
        certificate, results = store.certificate(height), store.results(height)
        if header is None or block is None or certificate is None or results is None:
            raise StoreDamaged("store.block_lost", f"part of block {height} is missing")
        signed = [SIGNED.decode(raw) for raw in block.transactions]
        intact = (
            block.header == header
            and certificate.block_hash == header.hash
            and MerkleTree(block.transactions).root == header.transaction_root
            and result_tree(results).root == header.result_root
            and store.transaction_ids(height) == [transaction.id for transaction in signed]
        )
        if not intact:
            raise StoreDamaged("store.block_damaged", f"block {height} does not match its header")
