"""Verifies a chain export, trusting only the genesis file and an optional checkpoint."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import BinaryIO, Final

from chain.block import Header, result_tree
from chain.certificate import check_certificate
from chain.errors import InvalidMessage, Rejected
from chain.genesis import Genesis
from chain.history import HistoryProof
from chain.lineage import Checkpoint, recovered
from chain.signatures import Claim, verdicts
from chain.transaction import signing_payload
from ledger.execute import admissible
from ledger.prepare import Prepared, check_embedded_signatures, prepare
from ledger.queries import latest_activation
from ledger.queries import parameters as parameters_of
from ledger.queries import validators as validators_of
from ledger.request import BlockContext
from ledger.schema.identity import PARAMETERS
from ledger.state import decoded
from ledger.versions import RULE_SETS
from node.assembly import begin_chain
from node.blocks.chain_file import READ_BYTES, ChainEntry, ChainReader
from node.blocks.execution import Executed, Executor, InvalidBlock
from node.maintenance.certified_blocks import CertifiedBlocks
from node.maintenance.stored_rules import check_state, rules_version_in
from node.operator.directory import describe_invalid
from node.operator.errors import OperatorError, VerificationFailed
from node.operator.software import check_software, installed_software
from storage.integrity import create_store
from storage.store import LedgerStore
from storage.unfinished import UnfinishedStore

CHECKED: Final = (
    "hash chain from genesis",
    "certificates: a quorum of valid commit signatures for every block",
    "transaction and result roots",
    "transaction signatures, approvals and expiry, each against the state before its block",
    "execution: every state root recomputed",
    "the exported state equals the result of the execution",
)
"""The descriptions of the checks that verifying a chain export performs."""
CHECKED_WITHOUT_EXECUTION: Final = (
    *CHECKED[:3],
    "the exported state matches the state root of the last block",
)
"""The checks of a chain that begins with rules that this software does not execute."""
_WRONG_VERSION: Final = "the header of the export has the wrong rules version"


@dataclass(frozen=True, slots=True)
class VerifiedChain:
    """The result of verifying a chain export: its last block and its transaction counts.

    `signers` are the validators that signed the last block. `confirmed` says whether hashes link
    that block to the checkpoint used for verification. Unless `is_executed`, the blocks were
    checked only by their certificates.
    """

    header: Header
    transactions: int
    rejected: int
    signers: tuple[str, ...]
    confirmed: bool = False
    is_executed: bool = True


def verify_chain(
    file: BinaryIO,
    genesis: Genesis,
    progress: Callable[[int], None],
    *,
    checkpoint: Checkpoint | None = None,
    history: HistoryProof | None = None,
) -> VerifiedChain:
    """Verifies an exported chain by executing it from `genesis`, or by its certificates if this
    software lacks its first rules. `progress` gets the bytes read.

    The `history` proof for its last block confirms an export that ends before `checkpoint`. Raises
    `VerificationFailed` for the first block that is invalid or contradicts the checkpoint, or
    `UpgradeRequired` if the chain needs newer software.
    """

    def chunks() -> Iterator[bytes]:
        while chunk := file.read(READ_BYTES):
            yield chunk
            progress(file.tell())

    reader = ChainReader(chunks())
    if genesis.parameters.rules_version < min(RULE_SETS):
        found = _check_certificates(reader, genesis, checkpoint)
    else:
        found = execute_export(reader, genesis, checkpoint)
    if checkpoint is None:
        return found
    try:
        return replace(found, confirmed=checkpoint.confirms(found.header, history))
    except InvalidMessage as error:
        raise _invalid_block(found.header.height, describe_invalid(error)) from None


def _check_certificates(
    reader: ChainReader, genesis: Genesis, checkpoint: Checkpoint | None
) -> VerifiedChain:
    """Verifies an export as an import does. Not even its later blocks can be executed, because an
    export lacks the state that the last block of the earlier rules left."""
    reader.check_network(genesis)
    begin = partial(begin_chain, genesis=genesis)
    with (
        tempfile.TemporaryDirectory(prefix="medlock-verify-") as scratch,
        closing(UnfinishedStore(Path(scratch) / "state", begin, None)) as store,
    ):
        blocks = CertifiedBlocks(store, genesis, checkpoint)
        transactions = rejected = 0
        signers: tuple[str, ...] = ()
        for height, entry in reader.blocks():
            try:
                blocks.add(entry)
            except InvalidMessage as error:
                raise _invalid_block(height, describe_invalid(error)) from None
            transactions += len(entry.results)
            rejected += sum(not result.ok for result in entry.results)
            signers = entry.certificate.signers
        parameters = b""
        for page in reader.state():
            store.add_state(page)
            parameters = dict(page).get(PARAMETERS.key(), parameters)
        if not store.build_tree(lambda _: None):
            raise VerificationFailed(f"the state does not match block {blocks.tip.height}")
        if reader.head.rules_version != rules_version_in(parameters):
            raise VerificationFailed(_WRONG_VERSION)
        check_state(store.state(), reader.head.rules_version)
    return VerifiedChain(blocks.tip, transactions, rejected, signers, is_executed=False)


def execute_export(
    reader: ChainReader,
    genesis: Genesis,
    checkpoint: Checkpoint | None,
    parent: Path | None = None,
) -> VerifiedChain:
    """Verifies a chain export by executing its blocks from `genesis` in a temporary store in the
    directory `parent`. The chain must not contradict `checkpoint`, which may be later than the
    export's last block."""
    reader.check_network(genesis)
    with tempfile.TemporaryDirectory(prefix="medlock-verify-", dir=parent) as scratch:
        store = create_store(Path(scratch) / "state")
        try:
            begin_chain(store, genesis)
            return _replay(reader, genesis, store, checkpoint)
        finally:
            store.close()


def _replay(
    reader: ChainReader,
    genesis: Genesis,
    store: LedgerStore,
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
    exported = (entry for page in reader.state() for entry in page)
    for number, (theirs, ours) in enumerate(zip_longest(exported, store.state.scan(b"")), 1):
        if theirs != ours:
            raise VerificationFailed(f"state entry {number} differs from the executed state")
    if reader.head.rules_version != parameters_of(store.state).rules_version:
        raise VerificationFailed(_WRONG_VERSION)
    signers = () if tip.certificate is None else tip.certificate.signers
    return VerifiedChain(tip.header, transactions, rejected, signers)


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
    for index, transaction in enumerate(prepared):
        _check_signed(transaction, context, genesis, store, f"transactions[{index}]")
    return executor.replay(tip.header, validators, entry.block, prepared)


def _check_signed(
    prepared: Prepared, context: BlockContext, genesis: Genesis, store: LedgerStore, field: str
) -> None:
    covered = signing_payload(prepared.signed, genesis.hash)
    try:
        keys = admissible(decoded(store.state), context, prepared)
    except Rejected as error:
        raise InvalidMessage(error.code, field) from None
    if not any(verdicts([Claim(key, prepared.signature, covered) for key in keys])):
        raise InvalidMessage("transaction.wrong_signature", field)
    check_embedded_signatures(prepared, genesis.hash)
    if store.find_transaction(prepared.id) is not None:
        raise InvalidMessage("transaction.repeated", field)


def _invalid_block(height: int, what: str) -> OperatorError:
    return VerificationFailed(f"block {height}: {what}")
