"""Seeded bugs in persistence and recovery. Rule numbers refer to docs/internals/consensus.md."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.certificate import Commit
from chain.genesis import GENESIS
from consensus.effects import Effect, Persist
from consensus.height_state import HeightState
from consensus.messages import Message, Prepare
from consensus.own_votes import rules_out
from consensus.replica import Replica
from consensus.votes import VoteRecord
from node.assembly import begin_chain
from node.blocks.engine import Engine
from simulator.faults.swarm import FaultProfile
from storage import integrity, keyspace
from storage.integrity import create_over
from storage.protocols import Disk, KeyValues
from storage.segments import Segments
from storage.state import StagedTree, StateTree, Step
from storage.store import LedgerStore
from storage.votes import StoredVotes, VoteStore
from tests.simulator.seeded_bugs.bug import Bug, with_profile
from tests.simulator.seeded_bugs.scripts import (
    all_lost,
    data_lost,
    old_copy,
    restarted_later,
    restarted_primary,
)


def _not_persisted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Engine, "_save", lambda *_: None)


def _sent_first(patch: pytest.MonkeyPatch) -> None:
    conclude = Replica._apply_rules

    def patched(self: Replica, now: float) -> list[Effect]:
        return sorted(conclude(self, now), key=lambda effect: isinstance(effect, Persist))

    patch.setattr(Replica, "_apply_rules", patched)


def _votes_unsynced(patch: pytest.MonkeyPatch) -> None:
    load = VoteStore.load

    def patched(self: VoteStore) -> StoredVotes:
        stored = load(self)
        patch.setattr(self._log, "sync", lambda: None)
        return stored

    patch.setattr(VoteStore, "load", patched)


def _marks_not_restored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("node.member.catch_up_attachments", lambda *_: None)


def _tip_unsynced(patch: pytest.MonkeyPatch) -> None:
    move = LedgerStore._move

    class Unsynced:
        def __init__(self, pairs: KeyValues) -> None:
            self._pairs = pairs

        def __getattr__(self, name: str) -> Any:
            return getattr(self._pairs, name)

        def write_batch(self, changes: Any) -> None:
            self._pairs.write_batch(changes, sync=False)

    def lazy(self: LedgerStore, changes: Any, staged: Any, tip: Any, ids: Any) -> None:
        pairs = self._all
        self._all = pairs if tip.header.height == 0 else Unsynced(pairs)
        try:
            move(self, changes, staged, tip, ids)
        finally:
            self._all = pairs

    patch.setattr(LedgerStore, "_move", lazy)


def _tree_unsynced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Segments, "sync", lambda _: None)


def _journal_short(patch: pytest.MonkeyPatch) -> None:
    step = StateTree.step

    def patched(self: StateTree, height: int, staged: StagedTree) -> Step:
        made = step(self, height, staged)
        return made._replace(batch=[each for each in made.batch if each[0] != keyspace.SAVED_TREE])

    patch.setattr(StateTree, "step", patched)


def _vote_record_ignored(patch: pytest.MonkeyPatch) -> None:
    begin = Replica.__init__

    def forgetful(self: Replica, *args: Any, **options: Any) -> None:
        begin(self, *args[:5], None, {}, **options)

    patch.setattr(Replica, "__init__", forgetful)


def _never_abstains(patch: pytest.MonkeyPatch) -> None:
    begin = Replica.__init__

    def patched(self: Replica, *args: Any, **options: Any) -> None:
        begin(self, *args, **options | {"abstaining": False})

    patch.setattr(Replica, "__init__", patched)


def _votes_below_its_record(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Replica, "is_below_record", False)


def _believes_its_record(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("consensus.replica.rules_out", lambda *_: False)


def _rules_out_lower_views(patch: pytest.MonkeyPatch) -> None:
    def patched(record: VoteRecord, vote: Message) -> bool:
        return rules_out(record, vote) or vote.view < record.view

    patch.setattr("consensus.replica.rules_out", patched)


def _view_forgotten(patch: pytest.MonkeyPatch) -> None:
    resume = HeightState.resume

    def lower(
        self: HeightState, record: VoteRecord, blocks: Iterable[Block]
    ) -> list[Prepare | Commit]:
        fallen = replace(record, view=0, accepted=None, proposal=None, view_change=None)
        return resume(self, fallen, blocks)

    patch.setattr(HeightState, "resume", lower)


def _accepted_forgotten(patch: pytest.MonkeyPatch) -> None:
    resume = HeightState.resume

    def unbound(
        self: HeightState, record: VoteRecord, blocks: Iterable[Block]
    ) -> list[Prepare | Commit]:
        return resume(self, replace(record, accepted=None, proposal=None), blocks)

    patch.setattr(HeightState, "resume", unbound)


def _chain_reset_on_open(patch: pytest.MonkeyPatch) -> None:
    def repair(pairs: KeyValues, directory: Path, _: bytes, disk: Disk) -> LedgerStore:
        genesis = GENESIS.decode(pairs.get(keyspace.GENESIS) or b"")
        pairs.write_batch([(key, None) for key, _ in pairs.scan(b"", None)])
        store = create_over(pairs, directory, disk)
        begin_chain(store, genesis)
        return store

    open_over = integrity.open_over

    def open_or_repair(
        pairs: KeyValues, directory: Path, genesis: bytes, disk: Disk, *, journal_changes: int
    ) -> Any:
        store = open_over(pairs, directory, genesis, disk, journal_changes=journal_changes)
        tip = store.tip()
        is_new = tip is None or tip.header.height == 0
        return store if is_new else repair(pairs, directory, genesis, disk)

    patch.setattr("simulator.runtime.machine.open_over", open_or_repair)


_FEW = with_profile(FaultProfile(4, chaos_s=2, transactions=3))
BUGS: Final = (
    Bug(
        "vote not persisted",
        "rule 16: persist before send",
        _not_persisted,
        "S7",
        0,
        _FEW,
        "any transaction",
    ),
    Bug(
        "vote sent before it is persisted",
        "rule 16: persist before send",
        _sent_first,
        "S7",
        0,
        _FEW,
        "any transaction",
    ),
    Bug(
        "vote record not synced",
        "rule 16: persisting includes an fsync",
        _votes_unsynced,
        "S7",
        0,
        _FEW,
        "any transaction",
    ),
    Bug(
        "block not synced",
        "rule 16: a decided block is durable before the next height",
        _tip_unsynced,
        "S7",
        0,
        _FEW,
        "any transaction",
    ),
    Bug(
        "attachment marks not restored",
        "a start marks the attachments of the blocks whose marks were not synced",
        _marks_not_restored,
        "held",
        0,
        with_profile(FaultProfile(4, chaos_s=5, transactions=40, attachments=0.8, crashes=30)),
        "crashes",
    ),
    Bug(
        "saved tree referenced before it is synced",
        "a file is durable before a block refers to it",
        _tree_unsynced,
        "stopped",
        8,
        with_profile(FaultProfile(4, chaos_s=20, transactions=40, crashes=30)),
        "crashes",
    ),
    Bug(
        "journal dropped before the saved tree has its changes",
        "the saved tree and the journal add up to the state at the tip",
        _journal_short,
        "stopped",
        3,
        with_profile(FaultProfile(4, chaos_s=20, transactions=40, crashes=30)),
        "crashes",
    ),
    Bug(
        "restart ignores the vote record",
        "rule 17: a replica resumes from its persisted state",
        _vote_record_ignored,
        "S4",
        0,
        restarted_primary,
        "a primary proposes, crashes and restarts before the decision",
    ),
    Bug(
        "restart forgets the accepted proposal",
        "rule 3: a persisted proposal counts as accepted",
        _accepted_forgotten,
        "S4",
        0,
        restarted_primary,
        "a primary proposes, crashes and restarts before the decision",
    ),
    Bug(
        "restart falls back to view 0",
        "rule 1: views only increase, even across restarts",
        _view_forgotten,
        "S4",
        0,
        restarted_later,
        "a primary requests view 1, crashes and restarts",
    ),
    Bug(
        "no abstention after a lost vote record",
        "rule 18: a replica without its record abstains until it is safe to vote",
        _never_abstains,
        "S4",
        0,
        all_lost,
        "a primary restarts with an empty disk",
    ),
    Bug(
        "node votes below its vote record",
        "rule 17: a replica is silent below the height of its record",
        _votes_below_its_record,
        "S4",
        0,
        data_lost,
        "a primary restarts without its chain",
    ),
    Bug(
        "restored vote record is trusted",
        "rule 28: a replica abstains on seeing an own vote that its record lacks",
        _believes_its_record,
        "own",
        0,
        old_copy,
        "a backup runs on an old disk image",
    ),
    Bug(
        "own votes from lower views count as conflicts",
        "rule 28: the record has the latest votes and does not rule out earlier ones",
        _rules_out_lower_views,
        "own",
        4,
        with_profile(FaultProfile(4, chaos_s=20, transactions=40, crashes=30)),
        "crashes",
    ),
    Bug(
        "opening the store resets the chain",
        "durable blocks survive a restart",
        _chain_reset_on_open,
        "S2",
        0,
        with_profile(FaultProfile(4, chaos_s=10, transactions=15, crashes=30)),
        "crashes",
    ),
)
