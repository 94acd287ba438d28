"""Assembles a runnable node from its parts. The daemon and the simulator both use this."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from chain.block import BLOCK, ZERO_HASH, Header, result_tree
from chain.genesis import GENESIS, Genesis
from chain.keys import SigningKey
from chain.merkle import EMPTY_ROOT
from chain.validators import ValidatorSet
from consensus.evidence import EvidenceLog
from consensus.messages import DOMAINS, MESSAGE, Message
from consensus.relay import RelayTable
from consensus.replica import Replica
from consensus.tip import Tip
from consensus.votes import VOTE_RECORD
from ledger.genesis import genesis_writes
from ledger.queries import validators as validators_of
from node.blocks.active_parameters import ActiveParameters
from node.blocks.engine import Certified, Engine
from node.blocks.overrides import latest
from node.member import MemberNode
from node.operator.errors import ValidatorKeepsAll
from node.parts import Parts
from node.validators.lost_quorum import Survivor
from node.validators.sets import check_store
from storage.protocols import Store
from storage.votes import StoredVotes, VoteStore

_LOG: Final = logging.getLogger("medlock.node")


def begin_chain(store: Store, genesis: Genesis) -> None:
    """Writes the genesis block, which every node derives identically and without a vote."""
    writes = genesis_writes(genesis)
    validators_hash = genesis.validators.hash
    header = Header(
        genesis.chain_id,
        0,
        ZERO_HASH,
        genesis.time_ms,
        genesis.first_proposer,
        EMPTY_ROOT,
        result_tree(()).root,
        store.stage(writes).root,
        validators_hash,
        validators_hash,
        EMPTY_ROOT,
    )
    store.begin(header, GENESIS.encode(genesis), writes)


def check_may_keep_less(store: Store, name: str, votes: StoredVotes) -> None:
    """Raises `ValidatorKeepsAll` if the node `name` is known to be a validator."""
    tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    height = tip.header.height
    # An outdated tip may still list this node as a validator, and it must be able to catch up.
    if not height or votes.condition != "ok":
        return
    if votes.record is not None and VOTE_RECORD.decode(votes.record).height > height + 1:
        return
    if name in validators_of(store.state):
        raise ValidatorKeepsAll


def assemble(parts: Parts, keys: Sequence[SigningKey], votes: VoteStore) -> MemberNode:
    """Builds a node from its stores, network and other `parts`. At each height, it votes if the
    validator set lists one of its consensus `keys`, and otherwise acts as an observer.

    If the vote record is lost, the node abstains until voting is safe. Raises `OperatorError` if
    the next block requires a newer software version, if the store contradicts the checkpoint in
    `parts`, or if a validator is set to store only its own member's records.
    """
    checkpoint = parts.checkpoint
    if checkpoint is not None:
        check_store(parts.store, checkpoint)
    active = ActiveParameters(parts.store, parts.software)
    parameters = active.parameters
    parts.store.convert(parameters.rules_version)
    genesis_hash = parts.genesis.hash
    stored = votes.load()
    if stored.condition != "ok":
        _LOG.error(
            (
                "the vote record is %s, so this node abstains until it is past every height at "
                "which it may have voted"
            ),
            stored.condition,
        )
    override = latest(votes.overrides())
    if override is not None:
        # The name is its own argument, because the log replaces a long string with its length.
        _LOG.warning("%s %s", override.operator, override.act(), extra={"reason": override.reason})
    found = parts.store.tip()
    assert found is not None, "the store has no genesis block"
    drift_ms = active.highest.timestamp_drift_ms_max
    tip = Tip(found.header, found.certificate, validators_of(parts.store.state))
    record = VOTE_RECORD.decode(stored.record) if stored.record is not None else None
    if not parts.keeps_all:
        check_may_keep_less(parts.store, parts.name, stored)

    def signer(validators: ValidatorSet) -> Callable[[Message], bytes] | None:
        public_key = validators.key(parts.name)
        key = next((key for key in keys if key.public == public_key), None)
        if key is None or not parts.keeps_all:
            return None
        return lambda message: key.sign(
            genesis_hash, DOMAINS[type(message)], MESSAGE.encode(message)
        )

    replica = Replica(
        parts.name,
        tip,
        active.timing,
        parameters.term_blocks,
        signer,
        record,
        {name: BLOCK.decode(raw) for name, raw in stored.blocks.items()},
        abstaining=stored.condition != "ok",
        first_sequence=parts.clock.wall_ms(),
        unrecorded_ms=0 if override is None else override.time_ms + drift_ms,
    )
    node = MemberNode(parts, active)
    node.keys = tuple(keys)
    node.vote_override = override
    node.engine = Engine(
        me=parts.name,
        genesis_hash=genesis_hash,
        replica=replica,
        tip=tip,
        host=node,
        votes=votes,
        clock=parts.clock,
        workers=parts.workers,
        relay=RelayTable(parts.name),
        evidence=EvidenceLog(),
        checkpoint=checkpoint,
        is_switching=active.is_switching,
    )
    if parts.later_members is not None:
        survivor = Survivor(parts.me, parts.genesis, parts.store, stored)
        if blocks := survivor.blocks_of(parts.later_members):
            node.engine.offer(Certified(blocks, parts.me, asyncio.Event()))
    return node
