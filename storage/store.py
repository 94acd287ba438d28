"""The ledger store, which commits block, state and state tree in one atomic batch.

One thread writes (`begin`, `stage`, `commit`) while any number read. Two bitmap filters answer most
lookups of new keys and transaction IDs without a database read.

A commit is synced before its receipts are issued. Replaying it from the vote store would save that
sync, but after a power loss the node could forget a revocation that it had acknowledged.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import sha256
from mmap import MAP_PRIVATE, mmap
from struct import Struct
from threading import Lock
from typing import Final

from chain.block import ZERO_HASH, Block, Header, Result
from chain.certificate import Certificate
from chain.state_proof import PAIR_BYTES, verify_state_proof
from chain.transaction import SIGNED
from storage import formats, keyspace
from storage.blocks import BlockReader, Changes, block_changes
from storage.errors import StoreDamaged, StoreExists
from storage.marks import HighWaterMark, Mark
from storage.protocols import KeyValueReader, KeyValues, Proven, StagedState, StoredTip
from storage.segments import Segments
from storage.state import JOURNAL_CHANGES, StagedTree, StateTree

BITS_DEFAULT: Final = 26
"""The default size of each bitmap that tracks recent transaction IDs: 2^26 bits, or 8 MiB. Its
false-positive rate is 1 in 7 after an hour at 3,000 transactions per second."""
_ID_BITS: Final = 64
_PAGE_BITS: Final = 12
_PAGE_BYTES: Final = 1 << (_PAGE_BITS - 3)
_IN_PAGE: Final = (1 << _PAGE_BITS) - 1

Pages = dict[int, bytearray]


class RecentIds:
    """A filter of recently committed transaction IDs, with no false negatives within `window_ms`.

    It has a current and a previous bitmap, and rotates them after each window of block time. A
    bitmap is allocated piece by piece as needed, so a short chain needs little memory. IDs are
    hashes, so they index the bitmap directly. One thread writes; any number read.
    """

    def __init__(self, window_ms: int, bits: int = BITS_DEFAULT) -> None:
        self.window_ms = window_ms
        self._shift = _ID_BITS - bits
        self._current: Pages = {}
        self._previous: Pages = {}
        self._full_at_ms: int | None = None
        self.forgotten = 0
        """How many of the chain's first transactions the filter does not cover."""
        self.current_count = self._previous_count = 0

    def add(self, ids: Iterable[bytes], timestamp_ms: int) -> None:
        """Records a block's transaction IDs as recently committed. Timestamps must increase."""
        if self._full_at_ms is None:
            self._full_at_ms = timestamp_ms + self.window_ms
        elif timestamp_ms >= self._full_at_ms:
            self._previous, self._current = self._current, {}
            self.forgotten += self._previous_count
            self._previous_count, self.current_count = self.current_count, 0
            self._full_at_ms = timestamp_ms + self.window_ms
        present, shift = self._current, self._shift
        for transaction_id in ids:
            self.current_count += 1
            position = int.from_bytes(transaction_id[:8], "big") >> shift
            page = present.get(position >> _PAGE_BITS)
            if page is None:
                page = present[position >> _PAGE_BITS] = bytearray(_PAGE_BYTES)
            position &= _IN_PAGE
            page[position >> 3] |= 1 << (position & 7)

    def may_contain(self, identifier: bytes) -> bool:
        """Returns False only if the transaction is certainly not among those recently committed."""
        position = int.from_bytes(identifier[:8], "big") >> self._shift
        number, position = position >> _PAGE_BITS, position & _IN_PAGE
        bit, position = 1 << (position & 7), position >> 3
        for pages in (self._current, self._previous):
            page = pages.get(number)
            if page is not None and page[position] & bit:
                return True
        return False


KNOWN_KEYS_BITS: Final = 25
"""The size of the bitmap that tracks which state keys exist: 2^25 bits, or 4 MiB. Its
false-positive rate is 1 in 30 at a million keys and 1 in 4 at ten million."""
KNOWN_KEYS_MAX: Final = 1 << 24
"""Above this many state entries, the bitmap of existing keys is too full to be worth building."""
_PREFIX: Final = Struct(">I")
"""Reads the first four bytes of a state key's hash as a number. That number gives the key's
position in `KnownKeys`, the bitmap that tracks which keys exist."""
_PAIR: Final = Struct(f">I{PAIR_BYTES - _PREFIX.size}x")
"""Reads a (key hash, value hash) pair, and extracts the first four bytes of the key hash. Those
bytes select the key's bit in the bitmap that tracks which state keys exist."""


class KnownKeys:
    """A bitmap of the state keys that may exist, which saves database reads for most absent keys.
    Only one thread may add keys."""

    def __init__(self, bits: int = KNOWN_KEYS_BITS) -> None:
        self._shift = 8 * _PREFIX.size - bits
        # Mapped pages take no memory until they are written, which suits a small state.
        self._map = mmap(-1, 1 << (bits - 3), MAP_PRIVATE)

    def assume_all(self) -> None:
        """Makes `may_contain` return True for every state key."""
        self._map[:] = b"\xff" * len(self._map)

    def add(self, pairs: bytes) -> None:
        """Marks state keys as existing. `pairs` has concatenated (key hash, value hash) pairs."""
        known, shift = self._map, self._shift
        for (prefix,) in _PAIR.iter_unpack(pairs):
            position = prefix >> shift
            known[position >> 3] |= 1 << (position & 7)

    def may_contain(self, key: bytes) -> bool:
        """Returns False only if the state certainly does not contain `key`."""
        position: int = _PREFIX.unpack_from(sha256(key).digest())[0] >> self._shift
        return self._map[position >> 3] >> (position & 7) & 1 == 1


WRITTEN_KEYS_MAX: Final = 1 << 15
"""How many of the state keys that the latest blocks wrote are kept in memory."""
_BLOCK_KEYS_MIN: Final = 512
"""The least that a block counts toward `WRITTEN_KEYS_MAX`, which thereby limits their number."""


class PairsState:
    """Implements `StateView` on a key-value database."""

    def __init__(self, pairs: KeyValueReader, known: KnownKeys) -> None:
        self._get = pairs.get
        self._scan = pairs.scan
        self._may_contain = known.may_contain

    def get(self, key: bytes) -> bytes | None:
        return self._get(keyspace.STATE + key) if self._may_contain(key) else None

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        whole = keyspace.STATE + prefix
        start = keyspace.STATE + after + b"\0" if after >= prefix else whole
        stop = keyspace.after_prefix(whole)
        for key, value in self._scan(start, stop):
            yield key[1:], value


class SnapshotState(PairsState):
    def __init__(self, pairs: KeyValueReader, known: KnownKeys, header: Header) -> None:
        super().__init__(pairs, known)
        self.header = header


class LedgerStore(BlockReader):
    """Implements `storage.protocols.Store`, where the methods are documented."""

    def __init__(
        self,
        pairs: KeyValues,
        tree: StateTree,
        known: KnownKeys,
        mark: HighWaterMark | None = None,
    ) -> None:
        """Use `create` or `open` instead. `known` tracks which state keys the database `pairs` may
        contain, and `mark` is the store's high-water mark."""
        super().__init__(pairs)
        self._all = pairs
        self._tree = tree
        self._known = known
        self._mark = mark
        self._commit_lock = Lock()
        self._tip = self._read_tip(pairs)
        self._count = super().transactions_count()
        self._recent: RecentIds | None = None
        self._written: dict[int, tuple[bytes, ...]] = {}
        self._written_count = 0
        self.state = PairsState(pairs, known)

    @staticmethod
    def create(
        pairs: KeyValues,
        mark: HighWaterMark | None = None,
        log: Segments | None = None,
        journal_changes: int = JOURNAL_CHANGES,
    ) -> LedgerStore:
        """Creates a store without blocks in the key-value database `pairs`. `mark` is the
        high-water mark. The state tree is saved to `log` after every `journal_changes` state
        changes. Only an in-memory store has no log."""
        if pairs.get(keyspace.FORMAT) is not None:
            raise StoreExists("store.exists", "the store already exists")
        pairs.write_batch([(keyspace.FORMAT, bytes([keyspace.FORMAT_VERSION]))])
        return LedgerStore(pairs, StateTree(pairs, log, journal_changes), KnownKeys(), mark)

    @staticmethod
    def open(
        pairs: KeyValues,
        mark: HighWaterMark | None = None,
        log: Segments | None = None,
        journal_changes: int = JOURNAL_CHANGES,
        *,
        quick: bool = False,
    ) -> LedgerStore:
        """Opens the store in the database `pairs`, with the arguments of `create`. Reads the whole
        state tree, unless `quick` is set and the tree has more than `KNOWN_KEYS_MAX` entries.
        Checking the opened store is left to `storage.integrity`."""
        version = pairs.get(keyspace.FORMAT)
        if version is None:
            raise StoreDamaged("store.format_lost", "the format version is missing")
        formats.check_format(version[0])
        if pairs.get(keyspace.TIP) is not None and pairs.get(keyspace.TRANSACTIONS_COUNT) is None:
            raise StoreDamaged("store.count_lost", "the transaction count is missing")
        tree, known = StateTree(pairs, log, journal_changes), KnownKeys()
        if quick and tree.entries > KNOWN_KEYS_MAX:
            known.assume_all()
        else:
            for bucket in tree.buckets():
                known.add(bucket)
        return LedgerStore(pairs, tree, known, mark)

    @property
    def state_root(self) -> bytes:
        """The state root as computed from the stored state, not as recorded in the tip's header."""
        return self._tree.root

    @property
    def mark(self) -> Mark | None:
        """The height and block hash in the synced high-water mark, or None if there is no mark."""
        return None if self._mark is None else self._mark.mark

    def tip(self) -> StoredTip | None:
        return self._tip

    def transactions_count(self) -> int:
        return self._count

    def state_entries(self) -> int:
        return self._tree.entries

    def convert(self, rules_version: int) -> None:
        formats.convert(self._all, rules_version)

    def remember_recent(self, window_ms: int) -> None:
        recent = RecentIds(window_ms)
        with self._commit_lock:
            assert self._tip is not None, "the store has no genesis block"
            time_ms = self._tip.header.timestamp_ms
            recent.add(self.transaction_ids_since(time_ms - window_ms), time_ms)
            recent.forgotten = self._count - recent.current_count
            self._recent = recent

    def is_recent(self, transaction_id: bytes) -> bool:
        recent = self._recent
        if recent is not None and not recent.may_contain(transaction_id):
            return False
        # A false positive of the filter must not cost a search of the whole chain.
        skip = 0 if recent is None else recent.forgotten
        return self.find_transaction(transaction_id, skip) is not None

    def genesis(self) -> bytes | None:
        return self._all.get(keyspace.GENESIS)

    def begin(self, header: Header, genesis: bytes, writes: Mapping[bytes, bytes]) -> None:
        assert self._tip is None, "the store already has a genesis block"
        assert header.height == 0
        assert header.parent_hash == ZERO_HASH
        staged = self.stage(dict(writes))
        assert staged.root == header.state_root, "the state root differs from the header's"
        changes = block_changes(Block(header, ()), None, (), None, (), 0)
        changes.append((keyspace.GENESIS, genesis))
        self._move(changes, staged, StoredTip(header, None), ())

    def stage(self, writes: Mapping[bytes, bytes | None]) -> StagedTree:
        with self._commit_lock:
            return self._tree.stage(writes)

    def commit(
        self,
        block: Block,
        certificate: Certificate,
        results: Sequence[Result],
        writes: Mapping[bytes, bytes | None],
        staged: StagedState,
        validators: bytes | None,
        *,
        transaction_ids: Sequence[bytes] | None = None,
    ) -> None:
        header = block.header
        assert isinstance(staged, StagedTree)
        assert self._tip is not None, "the store has no genesis block"
        assert header.height == self._tip.header.height + 1
        assert header.parent_hash == self._tip.header.hash
        assert certificate.block_hash == header.hash
        assert staged.root == header.state_root, "the state root differs from the header's"
        assert writes is staged.writes or writes == staged.writes, "other writes were staged"
        if transaction_ids is None:
            transaction_ids = [SIGNED.decode(raw).id for raw in block.transactions]
        changes = block_changes(
            block, certificate, results, validators, transaction_ids, self._count
        )
        self._remember_written(header.height, tuple(writes))
        self._move(changes, staged, StoredTip(header, certificate), transaction_ids)

    def written_keys(self, height: int) -> Sequence[bytes] | None:
        return self._written.get(height)

    def _remember_written(self, height: int, keys: tuple[bytes, ...]) -> None:
        self._written[height] = keys
        self._written_count += max(len(keys), _BLOCK_KEYS_MIN)
        while self._written_count > WRITTEN_KEYS_MAX:
            self._written_count -= max(len(self._written.pop(min(self._written))), _BLOCK_KEYS_MIN)

    def _move(
        self, changes: Changes, staged: StagedTree, tip: StoredTip, ids: Sequence[bytes]
    ) -> None:
        prefix = keyspace.STATE
        changes += [(prefix + key, value) for key, value in staged.writes.items()]
        step = self._tree.step(tip.header.height, staged)
        changes += step.batch
        changes.append(self._history.change(tip.header))
        changes.append((keyspace.TIP, tip.header.height.to_bytes(8, "big")))
        # Before the batch: a stored key that the filter lacks would read as absent.
        self._known.add(staged.changes)
        with self._commit_lock:
            self._all.write_batch(changes)
            self._tree.apply(staged, step)
            self._count += len(ids)
            if self._recent is not None:
                self._recent.add(ids, tip.header.timestamp_ms)
            self._tip = tip
        # After the batch: a mark above the tip would make the store look damaged after a crash.
        self.advance_mark(sync=tip.header.height == 0)

    def advance_mark(self, *, sync: bool = True) -> None:
        if self._mark is not None and self._tip is not None:
            self._mark.advance(Mark(self._tip.header.height, self._tip.header.hash), sync=sync)

    def keep_evidence(self, key: bytes, raw: bytes) -> None:
        """Durably stores `raw`, encoded evidence of equivocation, under the unique `key`. Evidence
        is not part of the chain, so any thread may call this."""
        self._all.write_batch([(keyspace.EVIDENCE + key, raw)])

    @contextmanager
    def snapshot(self) -> Iterator[SnapshotState]:
        with self._all.snapshot() as frozen:
            tip, height = self._tip, int.from_bytes(frozen.get(keyspace.TIP) or b"", "big")
            if tip is None or tip.header.height != height:  # A commit is in progress.
                tip = self._read_tip(frozen)
            assert tip is not None, "the store has no genesis block"
            yield SnapshotState(frozen, self._known, tip.header)

    def prove(self, key: bytes) -> Proven:
        with self._commit_lock:
            assert self._tip is not None, "the store has no genesis block"
            header = self._tip.header
            value = self.state.get(key)
            proof, root = self._tree.prove(key), self._tree.root
        shown = verify_state_proof(proof, key, root)
        if shown != (None if value is None else sha256(value).digest()):
            raise StoreDamaged("store.value_damaged", "a state value does not match the state root")
        return Proven(header, value, proof)

    def close(self) -> None:
        self._tree.close()
        self._all.close()
        if self._mark is not None:
            self._mark.close()

    @staticmethod
    def _read_tip(pairs: KeyValueReader) -> StoredTip | None:
        raw = pairs.get(keyspace.TIP)
        if raw is None:
            return None
        height = int.from_bytes(raw, "big")
        blocks = BlockReader(pairs)
        header, certificate = blocks.header(height), blocks.certificate(height)
        if header is None or (certificate is None and height > 0):
            raise StoreDamaged("store.tip_lost", f"the latest block, {height}, is missing")
        return StoredTip(header, certificate)
