"""Stores blocks by height, with their headers, certificates, results and indexes.

Headers are also stored separately, so that scanning them does not read the blocks.

Transaction IDs are hashes, so LevelDB would constantly compact a single index of them. They are
therefore indexed by era, and finding an old transaction takes one read for each era.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from struct import Struct
from typing import Annotated, Final

from msgspec import Meta

from chain.block import BLOCK, BLOCK_TRANSACTIONS_MAX, HEADER, Block, Header, Result
from chain.certificate import CERTIFICATE, Certificate
from chain.codec import Codec, Record
from chain.history import HistoryProof
from chain.lineage import LineageStep
from storage import keyspace
from storage.errors import StoreDamaged
from storage.history import HistoryTree
from storage.keyspace import at_height
from storage.protocols import KeyValueReader

Changes = list[tuple[bytes, bytes | None]]
ERA_TRANSACTIONS: Final = 1 << 17
"""The approximate number of transactions in each era, a range of consecutive blocks with its own
section of the transaction ID index. A lookup needs one read per era."""
_POSITION: Final = Struct(">QI")
_ID_BYTES: Final = 32


class BlockResults(Record, frozen=True):
    """The results of a block's transactions, in order."""

    results: Annotated[tuple[Result, ...], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]


RESULTS: Final = Codec[BlockResults](BlockResults, name="results", bytes_max=32 << 20)


def block_changes(
    block: Block,
    certificate: Certificate | None,
    results: Sequence[Result],
    validators: bytes | None,
    transaction_ids: Sequence[bytes],
    transactions_before: int,
) -> Changes:
    """Returns the database writes that store a block, except for the state, history tree and tip.
    `transactions_before` is the number of transactions already on the chain. `validators` is the
    next height's encoded validator set, or None if the block did not change it."""
    height = block.header.height
    assert len(transaction_ids) == len(block.transactions) == len(results)
    prefix = keyspace.transaction(transactions_before // ERA_TRANSACTIONS, b"")
    count = transactions_before + len(transaction_ids)
    pack = _POSITION.pack
    changes: Changes = [
        (prefix + transaction_id, pack(height, index))
        for index, transaction_id in enumerate(transaction_ids)
    ]
    changes += [
        (keyspace.TRANSACTIONS_COUNT, count.to_bytes(8, "big")),
        (at_height(keyspace.HEADER, height), HEADER.encode(block.header)),
        (at_height(keyspace.BLOCK, height), BLOCK.encode(block)),
        (at_height(keyspace.RESULTS, height), RESULTS.encode(BlockResults(tuple(results)))),
        (at_height(keyspace.TRANSACTION_IDS, height), b"".join(transaction_ids)),
        (keyspace.HEIGHT_OF_BLOCK + block.header.hash, height.to_bytes(8, "big")),
    ]
    if not all(result.ok for result in results):
        timestamp = block.header.timestamp_ms.to_bytes(8, "big")
        changes.append((at_height(keyspace.REJECTING, height), timestamp))
    if certificate is not None:
        raw = CERTIFICATE.encode(certificate)
        changes.append((at_height(keyspace.CERTIFICATE, height), raw))
    if validators is not None:
        changes.append((at_height(keyspace.VALIDATORS, height), validators))
    return changes


class BlockReader:
    """Reads stored blocks, headers, certificates and results. Returns None for an unknown block."""

    def __init__(self, pairs: KeyValueReader) -> None:
        self._pairs = pairs
        self._history = HistoryTree(pairs)

    def header(self, height: int) -> Header | None:
        raw = self._pairs.get(at_height(keyspace.HEADER, height))
        return None if raw is None else HEADER.decode(raw)

    def headers(self, first: int, limit: int) -> list[Header]:
        """Returns up to `limit` headers starting at height `first`."""
        start, stop = (at_height(keyspace.HEADER, height) for height in (first, first + limit))
        return [HEADER.decode(raw) for _, raw in self._pairs.scan(start, stop)]

    def block(self, height: int) -> Block | None:
        raw = self.block_bytes(height)
        return None if raw is None else BLOCK.decode(raw)

    def block_bytes(self, height: int) -> bytes | None:
        return self._pairs.get(at_height(keyspace.BLOCK, height))

    def certificate(self, height: int) -> Certificate | None:
        """Returns the certificate of the block at `height`. Genesis has none."""
        raw = self.certificate_bytes(height)
        return None if raw is None else CERTIFICATE.decode(raw)

    def certificate_bytes(self, height: int) -> bytes | None:
        return self._pairs.get(at_height(keyspace.CERTIFICATE, height))

    def results(self, height: int) -> tuple[Result, ...] | None:
        raw = self._pairs.get(at_height(keyspace.RESULTS, height))
        return None if raw is None else RESULTS.decode(raw).results

    def rejecting_blocks(
        self, first: int, limit: int, *, backwards: bool = False
    ) -> list[tuple[int, int]]:
        start = at_height(keyspace.REJECTING, first)
        rows = self._pairs.scan(
            start, keyspace.after_prefix(keyspace.REJECTING), backwards=backwards
        )
        return [(keyspace.height_in(key), int.from_bytes(raw)) for key, raw in islice(rows, limit)]

    def history_root(self, parent: Header) -> bytes:
        """Returns the history root for the block after `parent`, which need not be stored yet."""
        return self._history.root(0, parent)

    def history_proof(self, height: int, at: int) -> HistoryProof | None:
        """Returns the proof that block `height` precedes block `at`, or None if there is none."""
        if height >= at:
            return None
        header, last = self.header(height), self.header(at - 1)
        if header is None or last is None:
            return None
        return HistoryProof(height, header.hash, at, self._history.path(height, last))

    def height_of(self, block_hash: bytes) -> int | None:
        raw = self._pairs.get(keyspace.HEIGHT_OF_BLOCK + block_hash)
        return None if raw is None else int.from_bytes(raw, "big")

    def find_transaction(self, transaction_id: bytes, skip: int = 0) -> tuple[int, int] | None:
        """Returns a committed transaction's block height and index in that block, or None. The
        search may leave out the blocks with the chain's first `skip` transactions."""
        latest = self.transactions_count() // ERA_TRANSACTIONS
        for era in range(latest, skip // ERA_TRANSACTIONS - 1, -1):
            raw = self._pairs.get(keyspace.transaction(era, transaction_id))
            if raw is not None:
                return _POSITION.unpack(raw)
        return None

    def transactions_count(self) -> int:
        return int.from_bytes(self._pairs.get(keyspace.TRANSACTIONS_COUNT) or b"", "big")

    def transaction_ids(self, height: int) -> list[bytes]:
        """Returns the IDs of a block's transactions in order; empty for an unknown block."""
        raw = self._pairs.get(at_height(keyspace.TRANSACTION_IDS, height)) or b""
        return [raw[i : i + _ID_BYTES] for i in range(0, len(raw), _ID_BYTES)]

    def transaction_ids_since(self, timestamp_ms: int) -> Iterator[bytes]:
        """Yields the transaction IDs of blocks at or after `timestamp_ms`, newest block first.

        Timestamps increase with height, so the scan stops at the first older block.
        """
        start, stop = keyspace.HEADER, keyspace.after_prefix(keyspace.HEADER)
        for key, raw in self._pairs.scan(start, stop, backwards=True):
            if HEADER.decode(raw).timestamp_ms < timestamp_ms:
                return
            yield from self.transaction_ids(keyspace.height_in(key))

    def validators_at(self, height: int) -> bytes | None:
        """Returns the encoded validator set of `height`, or None if it is still the genesis set."""
        start, stop = keyspace.VALIDATORS, at_height(keyspace.VALIDATORS, height)
        return next((raw for _, raw in self._pairs.scan(start, stop, backwards=True)), None)

    def evidence(self) -> list[bytes]:
        """Returns all stored evidence of equivocation, encoded."""
        stop = keyspace.after_prefix(keyspace.EVIDENCE)
        return [raw for _, raw in self._pairs.scan(keyspace.EVIDENCE, stop)]

    def lineage(self, below: int) -> list[int]:
        """Returns the ascending heights of the validator set changes before height `below`."""
        stop = at_height(keyspace.VALIDATORS, below)
        pairs = self._pairs.scan(keyspace.VALIDATORS, stop)
        return [keyspace.height_in(key) for key, _ in pairs]

    def lineage_steps(self, below: int) -> tuple[LineageStep, ...]:
        """Returns the proof of each validator set change before height `below`, for receipts."""
        return tuple(self._lineage_step(height) for height in self.lineage(below))

    def _lineage_step(self, height: int) -> LineageStep:
        header, certificate = self.header(height), self.certificate(height)
        validators = self._pairs.get(at_height(keyspace.VALIDATORS, height))
        if header is None or certificate is None or validators is None:
            raise StoreDamaged(
                "store.lineage_broken",
                (
                    f"the header or certificate of block {height}, which changed the validators, "
                    "is missing"
                ),
            )
        return LineageStep(header, certificate, validators)
