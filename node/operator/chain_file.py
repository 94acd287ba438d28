"""Exports the chain to a single file, and verifies such a file.

The file is a stream of MessagePack byte strings: a header that identifies the network, then one
canonical `ChainEntry` per block from height 1. Verification trusts only the genesis file and
an optional checkpoint.
"""

import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, Literal

import msgpack  # type: ignore[import-untyped]  # has no type information

from chain.block import BLOCK_BYTES_MAX, Block, Result, result_tree
from chain.certificate import Certificate, check_certificate
from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import Checkpoint
from chain.signatures import Claim, verdicts
from chain.transaction import signing_payload
from chain.types import ChainId, Hash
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
from node.software import check_software, installed_software
from storage.integrity import create_store
from storage.store import LedgerStore

ENTRY_BYTES_MAX: Final = BLOCK_BYTES_MAX + (1 << 20)
READ_BYTES: Final = 1 << 20
CHECKED: Final = (
    "hash chain from genesis",
    "certificates: a quorum of valid commit signatures for every block",
    "transaction and result roots",
    "transaction signatures, approvals and expiry, each against the state before its block",
    "execution: every state root recomputed",
)
"""The descriptions of the checks that verifying a chain export performs."""


class ChainHead(Record, frozen=True):
    """The header of an exported chain file, which identifies the network."""

    magic: Literal["medlock-chain"]
    chain_id: ChainId
    genesis_hash: Hash


class ChainEntry(Record, frozen=True):
    """One committed block. If the block changes the validator set, `next_validators` is the new
    set's encoding, which allows checking certificates without executing blocks."""

    block: Block
    certificate: Certificate
    results: tuple[Result, ...]
    next_validators: bytes | None


@dataclass(frozen=True, slots=True)
class VerifiedChain:
    """The tip and the transaction counts of a verified chain export. `signers` signed the tip.
    `replaced` says whether their validator set changed before the checkpoint, or is None if that is
    unknown."""

    height: int
    block_hash: bytes
    state_root: bytes
    transactions: int
    rejected: int
    signers: tuple[str, ...]
    replaced: bool | None


_HEAD: Final = Codec[ChainHead](ChainHead, name="head", bytes_max=256)
_ENTRY: Final = Codec[ChainEntry](ChainEntry, name="entry", bytes_max=ENTRY_BYTES_MAX)


class ChainWriter:
    """A writer for chain files. Blocks must be added in order of height."""

    def __init__(self, file: BinaryIO, chain_id: str, genesis_hash: bytes) -> None:
        self._file = file
        self._pack = msgpack.Packer(use_bin_type=True).pack
        self._write(_HEAD.encode(ChainHead("medlock-chain", chain_id, genesis_hash)))

    def add(self, entry: ChainEntry) -> None:
        self._write(_ENTRY.encode(entry))

    def _write(self, raw: bytes) -> None:
        self._file.write(self._pack(raw))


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
    frames = _frames(file, progress)
    _check_head(next(frames, b""), genesis)
    with tempfile.TemporaryDirectory(prefix="medlock-verify-") as scratch:
        store = create_store(Path(scratch) / "state", genesis.parameters.state_buckets)
        try:
            begin_chain(store, genesis)
            return _replay(frames, genesis, store, trusted, checkpoint)
        finally:
            store.close()


def _replay(
    frames: Iterator[bytes],
    genesis: Genesis,
    store: LedgerStore,
    trusted: tuple[int, bytes] | None,
    checkpoint: Checkpoint | None,
) -> VerifiedChain:
    executor = Executor(genesis, store)
    transactions = rejected = 0
    for height, raw in enumerate(frames, 1):
        try:
            entry = _ENTRY.decode(raw)
            executed = _check_block(entry, genesis, store, executor)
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
            raise _invalid_block(trusted[0], "the block differs from the trusted one")
    last, signers = tip.header, () if tip.certificate is None else tip.certificate.signers
    replaced = None if checkpoint is None else checkpoint.has_replaced(last.height)
    return VerifiedChain(
        last.height, last.hash, last.state_root, transactions, rejected, signers, replaced
    )


def _check_block(
    entry: ChainEntry, genesis: Genesis, store: LedgerStore, executor: Executor
) -> Executed:
    header = entry.block.header
    tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    validators = validators_of(store.state)
    executor.check_header(tip.header, validators, entry.block)
    if entry.certificate.block_hash != header.hash or entry.certificate.height != header.height:
        raise InvalidMessage("chain.other_certificate", "certificate")
    check_certificate(entry.certificate, validators, genesis.hash)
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


def _check_head(raw: bytes, genesis: Genesis) -> None:
    try:
        head = _HEAD.decode(raw)
    except InvalidMessage:
        raise VerificationFailed("the file is not a chain export") from None
    if (head.chain_id, head.genesis_hash) != (genesis.chain_id, genesis.hash):
        raise VerificationFailed("the file and the genesis file belong to different networks")


def _frames(file: BinaryIO, progress: Callable[[int], None]) -> Iterator[bytes]:
    """Yields the stream's byte strings. Raises if it is truncated or contains anything else."""
    unpacker = msgpack.Unpacker(
        raw=True, max_buffer_size=ENTRY_BYTES_MAX + READ_BYTES, max_bin_len=ENTRY_BYTES_MAX
    )
    done = whole = 0
    while chunk := file.read(READ_BYTES):
        try:
            unpacker.feed(chunk)
            for frame in unpacker:
                if not isinstance(frame, bytes):
                    raise VerificationFailed("the file contains something that is not a block")
                # Read now: after the loop, `tell` also counts the header of a partial frame.
                whole = unpacker.tell()
                yield frame
        except (ValueError, msgpack.exceptions.UnpackException):
            raise VerificationFailed("the file is not a stream of blocks") from None
        done += len(chunk)
        progress(done)
    if whole != done:
        raise VerificationFailed(f"the file is truncated after byte {whole}")


def _invalid_block(height: int, what: str) -> OperatorError:
    return VerificationFailed(f"block {height}: {what}")
