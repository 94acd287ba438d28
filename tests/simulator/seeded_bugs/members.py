"""Seeded bugs in validator set and key changes, with the scripts that expose them.

Rule numbers refer to docs/internals/consensus.md.
"""

from typing import Any, Final

import pytest

from chain.certificate import Commit
from chain.validators import ValidatorSet
from consensus.ballots import Ballots
from consensus.height_state import HeightState
from consensus.tip import Tip
from consensus.vote_signer import VoteSigner
from ledger.governance import membership
from ledger.request import Request
from ledger.schema.consortium import ValidatorAdmit, ValidatorRemove
from node.blocks.engine import Engine
from node.member import MemberNode
from simulator.cluster import Violation
from simulator.faults.adversaries import FormerValidator
from simulator.faults.swarm import FaultProfile
from simulator.run import DecisionViews
from simulator.simulation import NotReached, Simulation
from tests.simulator.seeded_bugs.bug import Bug, with_profile
from tests.simulator.seeded_bugs.scripts import (
    lose,
    require_progress,
    require_progress_without,
    scripted,
    start_connected,
)

TRIED_S: Final = 10.0
"""The time for which administrators attempt a change that must fail."""
FOLLOWED_S: Final = 60.0
"""The time limit for an unobstructed node to catch up."""


def await_changes(simulation: Simulation) -> None:
    """Waits until all pending membership changes are decided."""
    simulation.until(lambda: not simulation.membership.pending)


def add_validator(simulation: Simulation, name: str) -> None:
    """Announces the node of `name` and admits it as a validator."""
    simulation.membership.announce(name)
    await_changes(simulation)
    simulation.membership.admit(name)
    await_changes(simulation)


def require_catch_up(simulation: Simulation, name: str) -> None:
    """Requires `name` to reach the highest height."""
    try:
        simulation.until(
            lambda: simulation.height(name) == max(simulation.heights().values()), FOLLOWED_S
        )
    except NotReached as late:
        raise Violation(
            "live", name, simulation.height(name), f"the node does not catch up: {late}"
        ) from late


# Scripts


def one_more(simulation: Simulation, views: DecisionViews) -> None:
    """Admits a fifth validator."""
    start_connected(simulation)
    add_validator(simulation, "e")
    require_progress(simulation, views)


def one_less(simulation: Simulation, views: DecisionViews) -> None:
    """Removes one of four validators, which keeps running."""
    start_connected(simulation)
    simulation.membership.remove("d")
    await_changes(simulation)
    require_progress(simulation, views)


def byzantine_removed(simulation: Simulation, views: DecisionViews) -> None:
    """Removes a Byzantine node that keeps signing, and drops the Commits of two honest nodes."""
    start_connected(simulation)
    simulation.membership.remove("e", forced=True)
    await_changes(simulation)
    simulation.advance(1)
    lose(simulation, Commit, view=0, of="cd")
    simulation.submit("a")
    simulation.advance(0.5)
    simulation.heal()
    require_progress(simulation, views)


def new_key(simulation: Simulation, views: DecisionViews) -> None:
    """Rotates a validator's key."""
    start_connected(simulation)
    simulation.membership.rotate("b")
    await_changes(simulation)
    require_progress(simulation, views)


def dead_newcomer(simulation: Simulation, views: DecisionViews) -> None:
    """Tries to add a second validator whose machine is down."""
    start_connected(simulation)
    simulation.membership.announce("b")
    await_changes(simulation)
    simulation.crash("b")
    simulation.membership.admit("b")
    simulation.advance(TRIED_S)
    require_progress_without(simulation, views, "b", "c")


def dead_remainder(simulation: Simulation, views: DecisionViews) -> None:
    """Tries to remove one of three validators while another is down."""
    start_connected(simulation)
    simulation.crash("c")
    simulation.membership.remove("b")
    simulation.advance(TRIED_S)
    require_progress_without(simulation, views, "c", "d")


def newcomer_follows(simulation: Simulation, views: DecisionViews) -> None:
    """Announces a node, which must catch up as an observer."""
    start_connected(simulation)
    simulation.membership.announce("e")
    await_changes(simulation)
    require_catch_up(simulation, "e")
    require_progress(simulation, views)


def no_known_key(simulation: Simulation, views: DecisionViews) -> None:
    """Rotates the only validator's key while an observer is cut off, so that it knows no key."""
    start_connected(simulation)
    simulation.membership.announce("b")
    await_changes(simulation)
    require_catch_up(simulation, "b")
    simulation.isolate("b", abrupt=True)
    simulation.membership.rotate("a")
    await_changes(simulation)
    simulation.heal()
    require_catch_up(simulation, "b")
    require_progress_without(simulation, views, "c")


grown = scripted(one_more, standbys=1)
shrunk = scripted(one_less)
former_validator_seals = scripted(
    byzantine_removed, 5, adversaries=lambda: {"e": FormerValidator()}
)
rekeyed = scripted(new_key)
too_early = scripted(dead_newcomer, 1, standbys=2)
too_few_left = scripted(dead_remainder, 3, standbys=1)
announced = scripted(newcomer_follows, standbys=1)
unknown_keys = scripted(no_known_key, 1, standbys=2)


# Bugs


def _one_block_late(patch: pytest.MonkeyPatch) -> None:
    begin = HeightState.__init__
    before: dict[str, tuple[int, ValidatorSet]] = {}

    def late(self: HeightState, me: str, tip: Tip, *rest: Any) -> None:
        begin(self, me, tip, *rest)
        height, validators = before.get(me, (0, tip.validators))
        if height == tip.header.height:
            self.ballots, self.quorum = Ballots(validators), validators.quorum
        before[me] = (self.height, tip.validators)

    patch.setattr(HeightState, "__init__", late)


def _former_members_known(patch: pytest.MonkeyPatch) -> None:
    former: dict[str, bytes] = {}

    def key(self: ValidatorSet, member: str) -> bytes | None:
        former.update(self._keys)
        return former.get(member)

    patch.setattr(ValidatorSet, "key", key)
    patch.setattr(ValidatorSet, "__contains__", lambda self, name: key(self, name) is not None)


def _votes_after_removal(patch: pytest.MonkeyPatch) -> None:
    begin_height = VoteSigner.begin_height

    def keep(self: VoteSigner, validators: ValidatorSet) -> None:
        before = self._sign
        begin_height(self, validators)
        self._sign = self._sign or before

    patch.setattr(VoteSigner, "begin_height", keep)


def _old_key_stays(patch: pytest.MonkeyPatch) -> None:
    begin_height = VoteSigner.begin_height

    def keep(self: VoteSigner, validators: ValidatorSet) -> None:
        before = self._sign
        begin_height(self, validators)
        self._sign = before or self._sign

    patch.setattr(VoteSigner, "begin_height", keep)


def _newcomer_unready(patch: pytest.MonkeyPatch) -> None:
    admit = membership.admit

    def patched(request: Request, subject: ValidatorAdmit, ready: int) -> None:
        del ready
        admit(request, subject, 1)

    patch.setattr(membership, "admit", patched)


def _remainder_unready(patch: pytest.MonkeyPatch) -> None:
    remove = membership.remove

    def patched(request: Request, subject: ValidatorRemove, ready: int) -> None:
        del ready
        remove(request, subject, 100)

    patch.setattr(membership, "remove", patched)


def _unverified_penalized(patch: pytest.MonkeyPatch) -> None:
    class Nothing(Exception):  # noqa: N818 - what is not raised
        pass

    patch.setattr("node.blocks.engine.Unverified", Nothing)


def _initial_peers_kept(patch: pytest.MonkeyPatch) -> None:
    follow = MemberNode.follow_members

    def once(self: MemberNode) -> None:
        if not hasattr(self, "engine"):
            follow(self)

    patch.setattr(MemberNode, "follow_members", once)


def _no_hints(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Engine, "_receive_unverified", lambda *_: [])
    patch.setattr(MemberNode, "poll_peers", lambda _: None)


BUGS: Final = (
    Bug(
        "new validator set applies one block late",
        "rule 24: the validators of h+1 are those in the state after h",
        _one_block_late,
        "S5",
        0,
        grown,
        "a fifth validator is admitted",
    ),
    Bug(
        "seals of former validators are counted",
        "rule 24: a certificate has only seals of its height's validators",
        _former_members_known,
        "S5",
        0,
        former_validator_seals,
        "a removed Byzantine node keeps signing, and two honest Commits are lost",
    ),
    Bug(
        "removed validator keeps voting",
        "rule 24: a non-validator only observes",
        _votes_after_removal,
        "validator",
        0,
        shrunk,
        "one of four validators is removed",
    ),
    Bug(
        "validator keeps signing with its old key",
        "rule 24: a validator signs with its key for that height",
        _old_key_stays,
        "validator",
        0,
        rekeyed,
        "a validator rotates its key",
    ),
    Bug(
        "validator admitted without being ready",
        "rule 25: the deciding vote has the new validator's readiness statement",
        _newcomer_unready,
        "live",
        0,
        too_early,
        "a network of one admits a second validator that is down",
    ),
    Bug(
        "validator removed although the rest are not ready",
        "rule 25: the deciding vote has readiness statements from a remaining quorum",
        _remainder_unready,
        "live",
        0,
        too_few_left,
        "one of three validators is down, and another is being removed",
    ),
    Bug(
        "peer ahead of a validator change is penalized",
        "rule 24: a signature that cannot be verified yet is not an offense",
        _unverified_penalized,
        "blame",
        0,
        with_profile(FaultProfile(4, chaos_s=15, transactions=20, standbys=1, membership=120)),
        "validator and key changes",
    ),
    Bug(
        "peer list is never updated",
        "the peers are the nodes listed in the state",
        _initial_peers_kept,
        "live",
        0,
        announced,
        "a node is announced",
    ),
    Bug(
        "unverifiable messages do not trigger catch-up",
        "rule 24: a node that can verify no peer requests blocks",
        _no_hints,
        "live",
        0,
        unknown_keys,
        "the only validator rotates its key while an observer is cut off",
    ),
)
