"""Seeded bugs in block validation and execution. Rule numbers refer to
docs/internals/consensus.md."""

from dataclasses import replace as with_changes
from itertools import count
from typing import Any, Final

import pytest

from chain.block import Block, Header
from chain.genesis import Parameters
from consensus.tip import Tip
from ledger.schema.goods import PartyRegister
from node.backend import Committed
from node.blocks.admission import Admission
from node.blocks.engine import Engine
from node.blocks.execution import Executed, Executor, InvalidBlock
from node.blocks.proposals import Proposals
from node.member import MemberNode
from simulator.cluster import Violation
from simulator.faults.swarm import FaultProfile
from simulator.simulation import Simulation
from storage import keyspace
from storage.attachments import AttachmentStore
from storage.state import StagedTree
from storage.store import LedgerStore
from tests.ledger.planted import plant, raising
from tests.simulator.defects import DEFECTS_ALLOWED, gossip
from tests.simulator.seeded_bugs.bug import Bug, swarm, with_profile
from tests.simulator.seeded_bugs.scripts import (
    ahead,
    ahead_with_byzantine_primary,
    all_locked,
    backdated,
    fabricated,
    honest_blocks,
    isolated_primary,
    postdated,
    scripted,
)


def _roots_unchecked(patch: pytest.MonkeyPatch) -> None:
    def agreed(header: Header, executed: Executed, block: Block) -> Executed:
        return with_changes(executed, block=block, block_hash=header.hash)

    patch.setattr(Executor, "_compare_roots", staticmethod(agreed))


def _time_not_rising(patch: pytest.MonkeyPatch) -> None:
    def extended_by(self: Tip, block: Block) -> bool:
        header = block.header
        return (header.height, header.parent_hash) == (self.header.height + 1, self.hash)

    patch.setattr(Tip, "extended_by", extended_by)
    patch.setattr(Executor, "check_header", lambda *_: None)


def _any_time_taken(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Proposals, "_check_time", lambda *_: None)


def _chain_ahead_stalls(patch: pytest.MonkeyPatch) -> None:
    def by_the_clock(self: Proposals, _: Header, header: Header, parameters: Parameters) -> None:
        drift_ms = header.timestamp_ms - self._clock.wall_ms()
        if abs(drift_ms) > parameters.timestamp_drift_ms_max:
            raise InvalidBlock("block.time_off")

    patch.setattr(Proposals, "_check_time", by_the_clock)


def _chain_ahead_runs_on(patch: pytest.MonkeyPatch) -> None:
    check = Proposals._check_time

    def lenient(self: Proposals, tip: Header, header: Header, parameters: Parameters) -> None:
        if tip.timestamp_ms <= self._clock.wall_ms() + parameters.timestamp_drift_ms_max:
            check(self, tip, header, parameters)

    patch.setattr(Proposals, "_check_time", lenient)


def _executed_in_place(patch: pytest.MonkeyPatch) -> None:
    stage = LedgerStore.stage

    def in_place(self: LedgerStore, writes: Any) -> StagedTree:
        staged = stage(self, writes)
        if self._tip is not None:
            self._all.write_batch(
                [(keyspace.STATE + key, value) for key, value in writes.items()], sync=False
            )
            self._known.add(b"".join(staged.changes.values()))
        return staged

    patch.setattr(LedgerStore, "stage", in_place)


def _clock_in_execution(patch: pytest.MonkeyPatch) -> None:
    ticks = count()
    assemble = Executor._assemble

    def timed(self: Executor, *args: Any) -> Executed:
        args[-1].writes[b"executed at"] = next(ticks).to_bytes(8, "big")
        return assemble(self, *args)

    patch.setattr(Executor, "_assemble", timed)


def _attendance_in_the_state(patch: pytest.MonkeyPatch) -> None:
    move = LedgerStore._move

    def keep_attendance(self: LedgerStore, changes: Any, staged: Any, tip: Any, ids: Any) -> None:
        if tip.certificate is not None:
            names = ",".join(seal.validator for seal in tip.certificate.seals)
            changes.append((keyspace.STATE + b"sealed by", names.encode()))
        move(self, changes, staged, tip, ids)

    patch.setattr(LedgerStore, "_move", keep_attendance)


def _replays_admitted(patch: pytest.MonkeyPatch) -> None:
    class Forgetful:
        def __init__(self, store: Any) -> None:
            self._store = store

        def __getattr__(self, name: str) -> Any:
            return getattr(self._store, name)

        def find_transaction(self, _: bytes) -> None:
            return None

        def is_recent(self, _: bytes) -> bool:
            return False

    for owner in (Admission, Executor):
        patch.setattr(owner, "__init__", _unaware(owner.__init__, Forgetful))


def _unaware(begin: Any, forgetful: Any) -> Any:
    def unaware(self: Any, *args: Any) -> None:
        begin(self, *args)
        self._store = forgetful(self._store)

    return unaware


def _anyone_may_sign(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("chain.signatures.verify", lambda *_: True)


def _acknowledged_when_proposed(patch: pytest.MonkeyPatch) -> None:
    remember = Engine._remember

    def eager(self: Engine, executed: Executed) -> None:
        remember(self, executed)
        waiting = self._host.waiting  # type: ignore[attr-defined]
        places = zip(executed.prepared, executed.results, strict=True)
        for index, (each, result) in enumerate(places):
            for future in waiting._transactions.get(each.id, ()):
                if not future.done():
                    future.set_result(Committed(executed.block.header.height, index, result))

    patch.setattr(Engine, "_remember", eager)


def _attachments_not_held(patch: pytest.MonkeyPatch) -> None:
    async def hold_nothing(*_: Any) -> None:
        return

    patch.setattr(Proposals, "_await_attachments", hold_nothing)
    patch.setattr(MemberNode, "_is_replicated", lambda *_: True)


def _never_marked(patch: pytest.MonkeyPatch) -> None:
    def only_looked_for(self: AttachmentStore, hashes: Any, *_: Any) -> list[bytes]:
        return [each for each in hashes if not self.has(each)]

    patch.setattr(AttachmentStore, "mark_committed", only_looked_for)


def _rule_raises(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("ledger.execute._check_erased", raising(KeyError()))


def _defect_not_contained(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("node.containment.is_local", lambda _: True)


def _only_the_primary_drops(patch: pytest.MonkeyPatch) -> None:
    async def keep_all(*_: Any) -> None:
        return

    patch.setattr(Proposals, "drop_failing", keep_all)


def _failing_transaction(simulation: Simulation, _: object) -> None:
    """Gossips a transaction whose rule raises, while a client waits for it at the last backup."""
    simulation.start()
    simulation.advance(1)
    raw = simulation.consortium.transaction(
        "b", simulation.signing_ms("b"), PartyRegister("1" * 13)
    )
    with plant(PartyRegister, apply=raising(KeyError())):
        gossip(simulation, raw)
        simulation.advance(0.1)
        submission = simulation.submit("d", raw=raw)
        simulation.advance(10)
    if submission.error != "transaction.failed":
        raise Violation("live", "d", -1, "the client was not told that its transaction failed")


_FAILING = scripted(_failing_transaction, invariants=DEFECTS_ALLOWED)
_ATTACHMENTS = with_profile(
    FaultProfile(4, chaos_s=8, transactions=10, attachments=0.8, partitions=10, crashes=10)
)
BUGS: Final = (
    Bug(
        "block roots not verified",
        "rule 3: a proposal's roots match its execution",
        _roots_unchecked,
        "S5",
        0,
        with_profile(FaultProfile(4, chaos_s=3, transactions=5, byzantine={"a": "wrong-roots"})),
        "a primary proposes wrong roots",
    ),
    Bug(
        "block time need not increase",
        "rule 22: a block's timestamp is later than its parent's",
        _time_not_rising,
        "S2",
        0,
        backdated,
        "a primary proposes blocks older than their parents",
    ),
    Bug(
        "any block time is accepted",
        "rule 22: a fresh block has the current time",
        _any_time_taken,
        "S2",
        0,
        postdated,
        "a primary dates its blocks minutes ahead",
    ),
    Bug(
        "chain stalls when ahead of the clocks",
        "rule 22: chain time continues from its current value (ADR 0034)",
        _chain_ahead_stalls,
        "live",
        0,
        ahead,
        "all clocks were an hour ahead",
    ),
    Bug(
        "chain time runs further ahead of the clocks",
        "rule 22: a chain that is ahead advances by the minimum step (ADR 0034)",
        _chain_ahead_runs_on,
        "S2",
        0,
        ahead_with_byzantine_primary,
        "all clocks were an hour ahead, and a primary keeps adding time",
    ),
    Bug(
        "execution writes before the commit",
        "rule 3: execution changes nothing before the commit",
        _executed_in_place,
        "stopped",
        0,
        all_locked,
        "one block is executed and another is decided",
    ),
    Bug(
        "execution reads a clock",
        "execution depends only on the state and the block",
        _clock_in_execution,
        "live",
        0,
        honest_blocks,
        "any transaction",
    ),
    Bug(
        "a rule raises an exception",
        "a rule raises only `Rejected`",
        _rule_raises,
        "defect",
        0,
        with_profile(FaultProfile(4, chaos_s=3, transactions=5)),
        "any transaction",
    ),
    Bug(
        "exception in a rule is not contained",
        "a transaction can fail itself, never a node",
        _defect_not_contained,
        "stopped",
        0,
        _FAILING,
        "a gossiped transaction hits a defect",
    ),
    Bug(
        "only the primary drops a failing transaction",
        "an accepted transaction is committed or rejected with a code",
        _only_the_primary_drops,
        "live",
        0,
        _FAILING,
        "a gossiped transaction hits a defect",
    ),
    Bug(
        "signers are stored in the state",
        "a block has the same effect on every node",
        _attendance_in_the_state,
        "S3",
        0,
        with_profile(FaultProfile(4, chaos_s=5, transactions=10)),
        "any transaction",
    ),
    Bug(
        "committed transactions are admitted again",
        "a transaction executes at most once",
        _replays_admitted,
        "S8",
        0,
        swarm,
    ),
    Bug(
        "transaction signatures not verified",
        "every executed transaction was signed by its sender",
        _anyone_may_sign,
        "valid",
        0,
        fabricated,
        "a Byzantine node gossips forged transactions",
    ),
    Bug(
        "receipt issued for a proposal",
        "an acknowledged transaction is committed at its position",
        _acknowledged_when_proposed,
        "live",
        0,
        isolated_primary,
        "an isolated primary proposes a block",
    ),
    Bug(
        "vote cast without the attachments",
        "rule 3: a node stores the attachments before voting",
        _attachments_not_held,
        "held",
        1,
        _ATTACHMENTS,
        "attachments, partitions, crashes",
    ),
    Bug(
        "committed attachments are not marked",
        "committed attachments never expire",
        _never_marked,
        "held",
        0,
        _ATTACHMENTS,
        "attachments, partitions, crashes",
    ),
)
