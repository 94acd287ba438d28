"""Seeded bugs that appear only after long outages, under load, or with selective or forging
adversaries. Rule numbers refer to docs/internals/consensus.md."""

from collections import defaultdict
from dataclasses import replace
from typing import Any, Final

import pytest

from consensus.messages import PACKET, Packet
from consensus.replica import Replica
from consensus.timing import Backoff
from node.blocks import authentication
from node.blocks.engine import Engine
from p2p.gossip import Gossip as Protocol
from simulator.faults.swarm import FaultProfile
from simulator.runtime.network import with_byte_costs
from tests.simulator.regressions.switches import expires_by_the_clock_alone, never_insists
from tests.simulator.seeded_bugs.bug import Bug, with_profile
from tests.simulator.seeded_bugs.scripts import selective_sending, slowed


def _never_offered_again(patch: pytest.MonkeyPatch) -> None:
    connected = Protocol.connected
    patch.setattr(Protocol, "connected", lambda self, member, _: connected(self, member))
    patch.setattr(Protocol, "offer", lambda *_, **__: None)


def _decided_blocks_only(patch: pytest.MonkeyPatch) -> None:
    def wait(self: Replica, now: float) -> None:
        if self._catch_up is None:
            interval_s = self._timing.retransmit_s
            self._catch_up = Backoff(now + interval_s, interval_s)
            self._emit(self._state.catch_up())

    patch.setattr(Replica, "_await_block", wait)
    never_insists(patch)


def _prepares_inside_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(authentication, "_prepared", lambda *_: ())


def _view_changes_inside_unchecked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(authentication, "_new_view", lambda *_: ())


def _proofs_unchecked(patch: pytest.MonkeyPatch) -> None:
    async def holds(*_: Any, **__: Any) -> bool:
        return True

    patch.setattr(Engine, "_is_valid_certificate", holds)


def _checked_again(patch: pytest.MonkeyPatch) -> None:
    receive = Engine.receive
    received: defaultdict[Engine, list[Packet]] = defaultdict(list)

    def check_all(self: Engine, member: str, raw: bytes) -> None:
        for packet in received[self]:
            authentication.authenticate(packet, self.tip.validators, self._genesis_hash)
        received[self].append(PACKET.decode(raw))
        receive(self, member, raw)

    patch.setattr(Engine, "receive", check_all)


CHECKED_AGAIN: Final = Bug(
    "earlier packets are verified again for each new one",
    "the work per packet does not grow over time",
    _checked_again,
    "live",
    0,
    slowed(work_ms_per_mb=10_000),
    "slow CPUs and unlimited bandwidth",
)
BUGS: Final = (
    CHECKED_AGAIN,
    Bug(
        "attachments of a prepared block expire",
        "rule 4: an attachment that a vote may need does not expire",
        expires_by_the_clock_alone,
        "held",
        8,
        with_profile(FaultProfile(4, chaos_s=10, transactions=10, outages=20)),
        "hours without a quorum",
    ),
    Bug(
        "certified block is sought only among decided blocks",
        "rule 5: the block is requested by hash from all members",
        _decided_blocks_only,
        "live",
        2,
        selective_sending,
        "a Byzantine node sends selectively, and ViewChanges are lost",
    ),
    *(
        Bug(
            f"transactions are offered only once, n={n}",
            "rule 19: pending transactions are offered again",
            _never_offered_again,
            "live",
            seed,
            with_profile(
                FaultProfile(
                    n,
                    conditions=replace(with_byte_costs(80, 200), loss=0.4),
                    chaos_s=2,
                    transactions=0,
                    bursts=60,
                    slowness=60,
                )
            ),
            f"n={n}, heavy loss, and bursts at a slow node",
        )
        for n, seed in ((10, 1), (13, 2))
    ),
    Bug(
        "Prepares in a ViewChange not verified",
        "rule 14: nested signatures are verified",
        _prepares_inside_unchecked,
        "S6",
        3,
        with_profile(
            FaultProfile(4, chaos_s=8, transactions=5, outages=30, byzantine={"a": "counterfeiter"})
        ),
        "a Byzantine node forges certificates for its own block",
    ),
    Bug(
        "ViewChanges in a NewView not verified",
        "rule 14: nested signatures are verified",
        _view_changes_inside_unchecked,
        "own",
        0,
        with_profile(
            FaultProfile(4, chaos_s=8, transactions=5, outages=30, byzantine={"b": "counterfeiter"})
        ),
        "a Byzantine node forges certificates for its own block",
    ),
    Bug(
        "certificate in a Status not verified",
        "rule 14: a certificate needs a quorum",
        _proofs_unchecked,
        "S5",
        9,
        with_profile(
            FaultProfile(4, chaos_s=10, transactions=20, byzantine={"a": "counterfeiter"})
        ),
        "a Byzantine node forges certificates for its own block",
    ),
)
