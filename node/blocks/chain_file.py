"""Exports the chain and its state as one stream, and verifies such a stream.

The stream consists of MessagePack byte strings: a `ChainHead`, one `ChainEntry` per block, and the
state after the last block as `StatePage`s, of which the last is empty. Verification trusts only the
genesis file and an optional checkpoint.
"""

import tempfile
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path
from typing import Annotated, BinaryIO, Final, Literal, TypeVar

import msgpack  # type: ignore[import-untyped]  # has no type information
from msgspec import Meta

from chain.block import BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX, Block, Result, result_tree
from chain.certificate import Certificate, check_certificate
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import Checkpoint, recovered
from chain.signatures import Claim, verdicts
from chain.transaction import signing_payload
from chain.types import ChainId, Hash, Height
from ledger.execute import admissible
from ledger.prepare import Prepared, check_embedded_signatures, prepare
from ledger.queries import latest_activation
from ledger.queries import parameters as parameters_of
from ledger.queries import validators as validators_of
from ledger.request import BlockContext
from ledger.state import decoded
from node.assembly import begin_chain
from node.blocks.execution import Executed, Executor, InvalidBlock
from node.operator.directory import describe_invalid
from node.operator.errors import OperatorError, VerificationFailed
from node.operator.software import check_software, installed_software
from storage.blocks import RESULTS, BlockReader
from storage.errors import StoreDamaged
from storage.integrity import create_store
from storage.protocols import Store
from storage.store import LedgerStore

T = TypeVar("T")
ENTRY_BYTES_MAX: Final = BLOCK_BYTES_MAX + RESULTS.bytes_max
READ_BYTES: Final = 1 << 20
PAGE_BYTES: Final = 1 << 16
"""The target size of a page of state entries in a chain export. The last entry may exceed it."""
CHECKED: Final = (
    "hash chain from genesis",
    "certificates: a quorum of valid commit signatures for every block",
    "transaction and result roots",
    "transaction signatures, approvals and expiry, each against the state before its block",
    "execution: every state root recomputed",
    "the exported state equals the result of the execution",
)
"""The descriptions of the checks that verifying a chain export performs."""


class ChainHead(Record, frozen=True):
    """The header of an exported chain file, which identifies the network and the last block."""

    magic: Literal["medlock-chain"]
    chain_id: ChainId
    genesis_hash: Hash
    height: Height


class ChainEntry(Record, frozen=True):
    """One committed block in a chain export. If the block changes the validator set,
    `next_validators` is the new set's encoding, which allows checking certificates without
    executing blocks."""

    block: Block
    certificate: Certificate
    results: Annotated[tuple[Result, ...], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]
    next_validators: bytes | None


class StatePage(Record, frozen=True):
    """Consecutive entries of the state, as keys and values in key order."""

    entries: Annotated[tuple[tuple[bytes, bytes], ...], Meta(max_length=PAGE_BYTES)]


@dataclass(frozen=True, slots=True)
class VerifiedChain:
    """The result of verifying a chain export: its last block and its transaction counts.

    `signers` are the validators that signed the last block. `replaced` says whether the validator
    set changed between that block and the checkpoint used for verification. It is None if there was
    no checkpoint or the checkpoint is older than the block.
    """

    height: int
    block_hash: bytes
    state_root: bytes
    transactions: int
    rejected: int
    signers: tuple[str, ...]
    replaced: bool | None


_HEAD: Final = Codec[ChainHead](ChainHead, name="head", bytes_max=256)
_ENTRY: Final = Codec[ChainEntry](ChainEntry, name="entry", bytes_max=ENTRY_BYTES_MAX)
_PAGE: Final = Codec[StatePage](StatePage, name="state", bytes_max=ENTRY_BYTES_MAX)


def export_chain(store: Store, genesis: Genesis, first: int = 1) -> Generator[bytes]:
    """Yields a chain export, as chunks of bytes, from height `first` to the current tip."""
    with store.snapshot() as state:
        heights = range(first, state.header.height + 1)
        yield from export_frames(store, genesis, heights, state.scan(b""))


def export_frames(
    store: Store | BlockReader,
    genesis: Genesis,
    heights: range,
    state: Iterable[tuple[bytes, bytes]],
) -> Iterator[bytes]:
    """Yields a chain export as chunks of bytes: the blocks at `heights`, followed by `state`, the
    keys and values that result from the last block."""
    head = ChainHead("medlock-chain", genesis.chain_id, genesis.hash, heights.stop - 1)
    yield msgpack.packb(_HEAD.encode(head))
    for height in heights:
        block, certificate = store.block(height), store.certificate(height)
        results = store.results(height)
        if block is None or certificate is None or results is None:
            raise StoreDamaged("store.block_lost", f"part of block {height} is missing")
        changes = block.header.next_validators_hash != block.header.validators_hash
        validators = store.validators_at(height + 1) if changes else None
        yield msgpack.packb(_ENTRY.encode(ChainEntry(block, certificate, results, validators)))
    entries: list[tuple[bytes, bytes]] = []
    size = 0
    for key, value in state:
        if size >= PAGE_BYTES:
            yield msgpack.packb(_PAGE.encode(StatePage(tuple(entries))))
            entries, size = [], 0
        entries.append((key, value))
        size += len(key) + len(value)
    for page in (tuple(entries), ()) if entries else ((),):
        yield msgpack.packb(_PAGE.encode(StatePage(page)))


class ChainReader:
    """Reads an export that starts at block `first`: call `blocks`, and then `state`.

    It raises `VerificationFailed` if the export is malformed or incomplete, and checks no hashes.
    `place` names the part that is being read, for error messages.
    """

    def __init__(self, chunks: Iterable[bytes], first: int = 1) -> None:
        self._frames = self._split(chunks)
        self._first = first
        self.place = "the header of the export"
        self.head = self._next(_HEAD)

    def check_network(self, genesis: Genesis) -> None:
        """Raises `VerificationFailed` unless the export claims to start from `genesis`."""
        if (self.head.chain_id, self.head.genesis_hash) != (genesis.chain_id, genesis.hash):
            raise VerificationFailed("the export and the genesis file belong to different networks")

    def blocks(self) -> Iterator[tuple[int, ChainEntry]]:
        """Yields (height, block) pairs. The height is counted here, not read from the block."""
        for height in range(self._first, self.head.height + 1):
            self.place = f"block {height}"
            yield height, self._next(_ENTRY)

    def state(self) -> Iterator[tuple[tuple[bytes, bytes], ...]]:
        """Yields the state's entries in pages. The keys strictly increase."""
        count, previous = 0, b""
        self.place = "the start of the state"
        while entries := self._next(_PAGE).entries:
            for number, (key, _) in enumerate(entries, count + 1):
                if key <= previous:
                    raise VerificationFailed(f"state entry {number} is repeated or out of order")
                previous = key
            count += len(entries)
            self.place = f"the state after entry {count}"
            yield entries
        if next(self._frames, None) is not None:
            raise self.failure("the export continues after its end")

    def failure(self, what: str) -> OperatorError:
        """Returns an error that reports the problem `what`, and the part of the export being
        read."""
        return VerificationFailed(f"{self.place}: {what}")

    def _next(self, codec: Codec[T]) -> T:
        raw = next(self._frames, None)
        if raw is None:
            raise self.failure("the export is truncated")
        try:
            return codec.decode(raw)
        except InvalidMessage as error:
            raise self.failure(describe_invalid(error)) from None

    def _split(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        unpacker = msgpack.Unpacker(
            max_buffer_size=ENTRY_BYTES_MAX + READ_BYTES, max_array_len=0, max_map_len=0
        )
        done = whole = 0
        for chunk in chunks:
            try:
                unpacker.feed(chunk)
                for frame in unpacker:
                    if not isinstance(frame, bytes):
                        raise self.failure("the data is not a chain export")
                    # Read now: after the loop, `tell` also counts the header of a partial frame.
                    whole = unpacker.tell()
                    yield frame
            except (ValueError, msgpack.exceptions.UnpackException):
                raise self.failure("the data is not a chain export") from None
            done += len(chunk)
        if whole != done:
            raise self.failure(f"the export is truncated after byte {whole}")


def verify_chain(
    file: BinaryIO,
    genesis: Genesis,
    progress: Callable[[int], None],
    trusted: tuple[int, bytes] | None = None,
    *,
    checkpoint: Checkpoint | None = None,
) -> VerifiedChain:
    """Verifies an exported chain by executing it from `genesis`. `progress` gets the bytes read.

    `trusted` is a (height, block hash) that the chain must contain. Raises `VerificationFailed` for
    the first block that is invalid or contradicts `checkpoint`, or `UpgradeRequired` if the chain
    needs newer software.
    """

    def chunks() -> Iterator[bytes]:
        while chunk := file.read(READ_BYTES):
            yield chunk
            progress(file.tell())

    return execute_export(ChainReader(chunks()), genesis, trusted, checkpoint)


def execute_export(
    reader: ChainReader,
    genesis: Genesis,
    trusted: tuple[int, bytes] | None,
    checkpoint: Checkpoint | None,
    parent: Path | None = None,
) -> VerifiedChain:
    """Verifies a chain export by executing its blocks from `genesis` in a temporary store in the
    directory `parent`. The chain must contain the `trusted` (height, hash) and must not contradict
    `checkpoint`, which may be later than the export's last block."""
    reader.check_network(genesis)
    with tempfile.TemporaryDirectory(prefix="medlock-verify-", dir=parent) as scratch:
        store = create_store(Path(scratch) / "state", genesis.parameters.state_buckets)
        try:
            begin_chain(store, genesis)
            return _replay(reader, genesis, store, trusted, checkpoint)
        finally:
            store.close()


def _replay(
    reader: ChainReader,
    genesis: Genesis,
    store: LedgerStore,
    trusted: tuple[int, bytes] | None,
    checkpoint: Checkpoint | None,
) -> VerifiedChain:
    executor = Executor(genesis, store, checkpoint=checkpoint)
    transactions = rejected = 0
    for height, entry in reader.blocks():
        try:
            executed = _check_block(entry, genesis, store, executor, recovered(checkpoint))
            if checkpoint is not None:
                checkpoint.check_header(entry.block.header)
        except InvalidMessage as error:
            raise _invalid_block(height, describe_invalid(error)) from None
        except InvalidBlock as error:
            raise _invalid_block(height, str(error)) from None
        following = executed.validators
        changed = entry.block.header.validators_hash != following.hash
        if entry.next_validators != (following.encode() if changed else None):
            raise _invalid_block(height, "chain.other_validators at next_validators")
        store.commit(
            entry.block,
            entry.certificate,
            executed.results,
            executed.writes,
            executed.staged,
            entry.next_validators,
        )
        transactions += len(executed.results)
        rejected += sum(not result.ok for result in executed.results)
    tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    if trusted is not None:
        header = store.header(trusted[0])
        if header is None or header.hash != trusted[1]:
            raise _invalid_block(trusted[0], "the block is missing or lacks the expected hash")
    exported = (each for page in reader.state() for each in page)
    for number, (theirs, ours) in enumerate(zip_longest(exported, store.state.scan(b"")), 1):
        if theirs != ours:
            raise VerificationFailed(f"state entry {number} differs from the executed state")
    last, signers = tip.header, () if tip.certificate is None else tip.certificate.signers
    replaced = None if checkpoint is None else checkpoint.has_replaced(last.height)
    return VerifiedChain(
        last.height, last.hash, last.state_root, transactions, rejected, signers, replaced
    )


def _check_block(
    entry: ChainEntry,
    genesis: Genesis,
    store: LedgerStore,
    executor: Executor,
    vouched: frozenset[bytes],
) -> Executed:
    header = entry.block.header
    tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    validators = validators_of(store.state)
    executor.check_header(tip.header, validators, entry.block)
    if entry.certificate.block_hash != header.hash or entry.certificate.height != header.height:
        raise InvalidMessage("chain.other_certificate", "certificate")
    check_certificate(entry.certificate, validators, genesis.hash, vouched)
    if result_tree(entry.results).root != header.result_root:
        raise InvalidMessage("chain.other_results", "results")
    parameters = parameters_of(store.state)
    check_software(
        installed_software(), parameters.rules_version, latest_activation(decoded(store.state))
    )
    prepared = [prepare(raw, parameters) for raw in entry.block.transactions]
    context = BlockContext(header.height, header.timestamp_ms)
    for index, each in enumerate(prepared):
        _check_signed(each, context, genesis, store, f"transactions[{index}]")
    return executor.replay(tip.header, validators, entry.block, prepared)


def _check_signed(
    prepared: Prepared, context: BlockContext, genesis: Genesis, store: LedgerStore, field: str
) -> None:
    covered = signing_payload(prepared.signed, genesis.hash)
    keys = admissible(decoded(store.state), context, prepared)
    if not any(verdicts([Claim(key, prepared.signature, covered) for key in keys])):
        raise InvalidMessage("transaction.wrong_signature", field)
    check_embedded_signatures(prepared, genesis.hash)
    if store.find_transaction(prepared.id) is not None:
        raise InvalidMessage("transaction.repeated", field)


def _invalid_block(height: int, what: str) -> OperatorError:
    return VerificationFailed(f"block {height}: {what}")
