"""Verifies a chain export, trusting only the genesis file and an optional checkpoint."""

import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path
from typing import BinaryIO, Final

from chain.block import result_tree
from chain.certificate import check_certificate
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import Checkpoint, recovered
from chain.signatures import Claim, verdicts
from chain.transaction import signing_payload
from ledger.execute import admissible
from ledger.prepare import Prepared, check_embedded_signatures, prepare
from ledger.queries import latest_activation
from ledger.queries import parameters as parameters_of
from ledger.queries import validators as validators_of
from ledger.request import BlockContext
from ledger.state import decoded
from node.assembly import begin_chain
from node.blocks.chain_file import READ_BYTES, ChainEntry, ChainReader
from node.blocks.execution import Executed, Executor, InvalidBlock
from node.operator.directory import describe_invalid
from node.operator.errors import OperatorError, VerificationFailed
from node.operator.software import check_software, installed_software
from storage.integrity import create_store
from storage.store import LedgerStore

CHECKED: Final = (
    "hash chain from genesis",
    "certificates: a quorum of valid commit signatures for every block",
    "transaction and result roots",
    "transaction signatures, approvals and expiry, each against the state before its block",
    "execution: every state root recomputed",
    "the exported state equals the result of the execution",
)
"""The descriptions of the checks that verifying a chain export performs."""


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
