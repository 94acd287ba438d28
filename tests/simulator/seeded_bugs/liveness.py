"""Seeded bugs in liveness, resource limits and penalties. Rule numbers refer to
docs/internals/consensus.md."""

import asyncio
from typing import Final

import pytest

from chain.block import BLOCK
from consensus.abstention import Abstention
from consensus.candidates import Candidates
from consensus.relay import RelayTable
from consensus.replica import Replica
from node.network.replication import Replication
from node.network.sync import Sync
from node.validators.evidence_pool import EvidencePool
from p2p.wire import BlockRange
from simulator.faults.swarm import FaultProfile
from tests.simulator.seeded_bugs.bug import Bug, with_profile
from tests.simulator.seeded_bugs.scripts import (
    clock_off,
    dead_primaries,
    far_view_requests,
    future_votes,
    many_equivocations,
    one_broken_link,
    single_prepare_claim,
    steady_loss,
)


def _timer_never_starts(patch: pytest.MonkeyPatch) -> None:
    arm = Replica._set_timers

    def untimed(self: Replica, now: float) -> None:
        arm(self, now)
        self._timers.view = None

    patch.setattr(Replica, "_set_timers", untimed)


def _no_retransmission(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Replica, "_retransmissions", lambda _: ())


def _no_relay(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RelayTable, "targets", lambda *_: ())


def _jump_on_f(patch: pytest.MonkeyPatch) -> None:
    def patched(self: Replica) -> bool:
        above = self._state.ballots.views_above(self.view, self.me)
        if not self._can_vote or len(above) < max(1, self.tip.validators.f):
            return False
        before = self.view
        self._request_view(above[0])
        return self.view > before

    patch.setattr(Replica, "_jump", patched)


def _unsound_view_changes_count(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("consensus.height_state.is_valid_view_change", lambda *_: True)


def _abstains_forever(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Abstention, "is_over", lambda *_: False)


def _rejection_cached(patch: pytest.MonkeyPatch) -> None:
    check = Candidates.check

    def patched(self: Candidates, block_hash: bytes, now: float, *, fresh: bool) -> bool | None:
        verdict = self._verdicts.get(block_hash)
        return verdict.ok if verdict is not None else check(self, block_hash, now, fresh=fresh)

    patch.setattr(Candidates, "check", patched)


def _late_response_penalized(patch: pytest.MonkeyPatch) -> None:
    on_decided = Sync.on_decided

    def strict(self: Sync, member: str, response: BlockRange) -> None:
        if BLOCK.decode(response.blocks[0].block).header.height != self._height():
            self._mesh.penalize(member, 50, "sync.other_height")
        on_decided(self, member, response)

    patch.setattr(Sync, "on_decided", strict)


def _fetchers_unsupervised(patch: pytest.MonkeyPatch) -> None:
    supervised = Replication.run

    async def run(self: Replication) -> None:
        fetcher = asyncio.create_task(asyncio.Event().wait())
        await supervised(self)
        await fetcher

    patch.setattr(Replication, "run", run)


def _far_heights_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("consensus.future.HEIGHTS_AHEAD_MAX", 1 << 60)


def _all_evidence_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("consensus.evidence.EVIDENCE_AUTHOR_MAX", 1 << 60)
    patch.setattr(
        EvidencePool, "_is_new", lambda self, each: each.slot not in self._known[each.author]
    )


BUGS: Final = (
    Bug(
        "view timer never starts",
        "rule 6: a timeout causes a view change",
        _timer_never_starts,
        "live",
        0,
        dead_primaries,
        "n=7, the first two primaries are down",
    ),
    Bug(
        "no retransmission",
        "rule 11: retransmission",
        _no_retransmission,
        "live",
        0,
        steady_loss,
        "30% of frames are lost, and every remaining node is needed",
    ),
    Bug(
        "no relay",
        "rule 12: messages are relayed to nodes with no link to the author",
        _no_relay,
        "live",
        0,
        one_broken_link,
        "one node is down, and one link between the others is broken",
    ),
    Bug(
        "view jump on f requests",
        "rule 7: a jump needs f+1 requests",
        _jump_on_f,
        "live",
        0,
        far_view_requests,
        "a Byzantine node requests a distant view with every vote",
    ),
    Bug(
        "invalid ViewChange hides the valid ones",
        "rule 8: only the invalid ViewChange is dropped",
        _unsound_view_changes_count,
        "live",
        0,
        single_prepare_claim,
        "a Byzantine node claims a block was prepared with one Prepare",
    ),
    Bug(
        "rejection for a timestamp is permanent",
        "rule 9: a re-proposed block skips the freshness check",
        _rejection_cached,
        "live",
        0,
        clock_off,
        "one clock is wrong, and the primary crashes",
    ),
    Bug(
        "abstention never ends",
        "rule 18: abstention ends after two heights",
        _abstains_forever,
        "live",
        4,
        with_profile(FaultProfile(4, chaos_s=5, transactions=5, disk_failures={"a": "wipe"})),
        "a disk is wiped",
    ),
    Bug(
        "late response is penalized",
        "honest nodes are never penalized",
        _late_response_penalized,
        "blame",
        1,
    ),
    Bug(
        "fetchers outlive the node",
        "no task outlives its node",
        _fetchers_unsupervised,
        "leak",
        0,
        with_profile(FaultProfile(4, chaos_s=2, transactions=2)),
        "any transaction",
    ),
    Bug(
        "votes for far heights are kept",
        "rule 27: votes are kept for at most ten future heights",
        _far_heights_kept,
        "S9",
        0,
        future_votes,
        "a Byzantine node votes for 100 future heights",
    ),
    Bug(
        "all evidence is kept",
        "rule 27: buffers stay within their limits",
        _all_evidence_kept,
        "S9",
        0,
        many_equivocations,
        "a Byzantine node equivocates hundreds of times",
    ),
)
