"""The storage interface, and the two interfaces beneath it: a key-value database and a disk.

A `Store` supports one writer thread and any number of readers. All methods block.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple, Protocol

from chain.block import Block, Header, Result
from chain.certificate import Certificate
from chain.history import HistoryProof
from chain.lineage import LineageStep
from chain.state_proof import StateProof


class StoredTip(NamedTuple):
    """The header of the latest committed block, and its certificate (None for genesis)."""

    header: Header
    certificate: Certificate | None


class Position(NamedTuple):
    """The last block processed by a component that follows the chain, such as the attachment store.
    The default value means that it has processed none."""

    height: int = 0
    block_hash: bytes = b""

    def contradicts(self, header: Header) -> bool:
        """Returns whether `header` has the same height but a different hash."""
        return 0 < self.height == header.height and self.block_hash != header.hash


class Proven(NamedTuple):
    """A state key's `value` (None if absent), with its Merkle proof against `header.state_root`."""

    header: Header
    value: bytes | None
    proof: StateProof


class StateView(Protocol):
    """Read access to the state's key-value pairs."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the value, or None if the key is absent."""

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields, in key order, the pairs whose key starts with `prefix` and is above `after`."""


class StateSnapshot(StateView, Protocol):
    """The state as of `header`, unaffected by later commits."""

    header: Header


class StagedState(Protocol):
    """The result of applying writes to the tip's state. It is invalid once the tip moves."""

    root: bytes


class Store(Protocol):
    """The chain and its state."""

    @property
    def state(self) -> StateView:
        """The state at the tip."""

    def tip(self) -> StoredTip | None:
        """Returns the latest block, or None if the genesis block has not been written yet."""

    def genesis(self) -> bytes | None:
        """Returns the encoded genesis file with which the store was initialized."""

    def begin(self, header: Header, genesis: bytes, writes: Mapping[bytes, bytes]) -> None:
        """Writes block 0, the `genesis` file and the first state (`writes`) to an empty store."""

    def stage(self, writes: Mapping[bytes, bytes | None]) -> StagedState:
        """Computes the state root after `writes` (None deletes) without changing the store."""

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
        """Appends a block in one atomic, synced batch.

        `staged` is the result of `stage(writes)`. `validators` is the next height's encoded
        validator set if the block changed it. Passing `transaction_ids` avoids hashing the
        transactions again.
        """

    def written_keys(self, height: int) -> Sequence[bytes] | None:
        """Returns the state keys that a block wrote, or None if it is too old or too large."""

    def advance_mark(self) -> None:
        """Durably sets the high-water mark to the tip. `commit` sets it too, but does not sync."""

    def snapshot(self) -> AbstractContextManager[StateSnapshot]:
        """Returns a snapshot of the state at the tip, for consistent reads."""

    def header(self, height: int) -> Header | None: ...

    def headers(self, first: int, limit: int) -> list[Header]:
        """Returns up to `limit` headers starting at height `first`."""

    def block(self, height: int) -> Block | None: ...

    def block_bytes(self, height: int) -> bytes | None:
        """Returns the encoded block, for sending without decoding it."""

    def certificate(self, height: int) -> Certificate | None: ...

    def certificate_bytes(self, height: int) -> bytes | None:
        """Returns the encoded certificate, for sending without decoding it."""

    def results(self, height: int) -> tuple[Result, ...] | None: ...

    def rejecting_blocks(
        self, first: int, limit: int, *, backwards: bool = False
    ) -> list[tuple[int, int]]:
        """Returns (height, timestamp in milliseconds) for up to `limit` blocks from height `first`
        on that have a rejected transaction. With `backwards`, it returns the newest first."""

    def history_root(self, parent: Header) -> bytes:
        """Returns the history root for the block after `parent`, which need not be stored yet."""

    def history_proof(self, height: int, at: int) -> HistoryProof | None:
        """Returns the proof that block `height` precedes block `at`. Returns None unless `height`
        is below `at` and the store has all blocks below `at`."""

    def height_of(self, block_hash: bytes) -> int | None: ...

    def find_transaction(self, transaction_id: bytes) -> tuple[int, int] | None:
        """Returns a transaction's height and index in its block, or None if it is not committed."""

    def convert(self, rules_version: int) -> None:
        """Converts the store in place to the newest format allowed under `rules_version`. Nothing
        else may use the store in the meantime."""

    def remember_recent(self, window_ms: int) -> None:
        """Builds an in-memory filter of the transactions committed in the last `window_ms` of block
        time, so that `is_recent` rarely needs the disk. This reads each of their IDs once."""

    def is_recent(self, transaction_id: bytes) -> bool:
        """Returns whether a transaction was committed within the period that `remember_recent`
        configures. For an older transaction, the result may be either True or False."""

    def transaction_ids(self, height: int) -> list[bytes]:
        """Returns the IDs of a block's transactions in order; empty for an unknown block."""

    def transaction_ids_since(self, timestamp_ms: int) -> Iterator[bytes]:
        """Yields the transaction IDs of blocks at or after `timestamp_ms`, newest block first."""

    def validators_at(self, height: int) -> bytes | None:
        """Returns the encoded validator set of `height`, or None if it is still the genesis set."""

    def evidence(self) -> list[bytes]:
        """Returns all stored evidence of equivocation, encoded."""

    def keep_evidence(self, key: bytes, raw: bytes) -> None:
        """Durably stores `raw`, encoded evidence of equivocation, under the unique `key`."""

    def lineage(self, below: int) -> list[int]:
        """Returns the ascending heights of the validator set changes before height `below`."""

    def lineage_steps(self, below: int) -> tuple[LineageStep, ...]:
        """Returns the validator set changes that a receipt for height `below` must include."""

    def prove(self, key: bytes) -> Proven:
        """Returns the value of `key` at the tip, or its absence, with a proof."""

    def state_entries(self) -> int:
        """Returns the number of entries in the state."""

    def close(self) -> None:
        """Closes the files, so that another process can open them. Do not use the store again."""


class KeyValueReader(Protocol):
    """Read access to a sorted key-value database. Reading corrupt data raises `StoreDamaged`."""

    def get(self, key: bytes) -> bytes | None: ...

    def scan(
        self, start: bytes, stop: bytes | None, *, backwards: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs with start <= key < stop, in order."""


class KeyValues(KeyValueReader, Protocol):
    """A key-value database: LevelDB, or its in-memory replacement."""

    def write_batch(
        self, changes: Iterable[tuple[bytes, bytes | None]], *, sync: bool = True
    ) -> None:
        """Applies the changes atomically and in order (None deletes); durably if `sync`."""

    def snapshot(self) -> AbstractContextManager[KeyValueReader]:
        """Returns a snapshot that later writes do not affect."""

    def close(self) -> None: ...


class DiskFile(Protocol):
    """An open file. Operations complete fully or raise `OSError`; reads are short only at EOF."""

    def read_at(self, offset: int, size: int) -> bytes: ...

    def write_at(self, offset: int, raw: bytes) -> None: ...

    def size(self) -> int: ...

    def truncate(self, size: int) -> None: ...

    def sync(self) -> None:
        """Flushes content and size to disk. A new file's name also needs `sync_directory`."""

    def close(self) -> None: ...


class Disk(Protocol):
    """The file operations that storage needs. Tests and the simulator inject faults here."""

    def open(self, path: Path, *, create: bool = False) -> DiskFile:
        """Opens a file for reading and writing. It must exist unless `create` is set."""

    def exists(self, path: Path) -> bool: ...

    def names(self, directory: Path) -> list[str]:
        """Returns the sorted entries of a directory, or an empty list if it does not exist."""

    def make_directory(self, path: Path) -> None:
        """Creates a directory and its parents unless they exist."""

    def replace(self, source: Path, target: Path) -> None: ...

    def remove(self, path: Path) -> None:
        """Deletes a file if it exists."""

    def sync_directory(self, path: Path) -> None:
        """Makes the creations, renames and deletions in `path` durable."""
