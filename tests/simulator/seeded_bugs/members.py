"""Bugs in who votes at which height: seats, keys, and what a change of them has to wait for.

With the stages on which they matter: networks whose validators change while a message is late, a
machine dead, or a member that has lost its seat pretends to have it. Rule numbers are those of
docs/consensus.md.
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
"""How long administrators try what has to fail."""
FOLLOWED_S: Final = 60.0
"""How long a node that nothing hinders may take to follow."""


def await_changes(simulation: Simulation) -> None:
    """What administrators want has come to be."""
    simulation.until(lambda: not simulation.membership.pending)


def add_validator(simulation: Simulation, name: str) -> None:
    """It is announced, catches up, and is admitted."""
    simulation.membership.announce(name)
    await_changes(simulation)
    simulation.membership.admit(name)
    await_changes(simulation)


def require_catch_up(simulation: Simulation, name: str) -> None:
    """The node of `name` comes to where the others are."""
    try:
        simulation.until(
            lambda: simulation.height(name) == max(simulation.heights().values()), FOLLOWED_S
        )
    except NotReached as late:
        raise Violation(
            "live", name, simulation.height(name), f"it does not follow: {late}"
        ) from late


# Stages.


def one_more(simulation: Simulation, views: DecisionViews) -> None:
    """A fifth member is admitted; then the others go on."""
    start_connected(simulation)
    add_validator(simulation, "e")
    require_progress(simulation, views)


def one_less(simulation: Simulation, views: DecisionViews) -> None:
    """One of four is removed, and goes on running."""
    start_connected(simulation)
    simulation.membership.remove("d")
    await_changes(simulation)
    require_progress(simulation, views)


def byzantine_removed(simulation: Simulation, views: DecisionViews) -> None:
    """A liar is removed and goes on sealing; of those who are left, two are not heard."""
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
    """A member gets a new key."""
    start_connected(simulation)
    simulation.membership.rotate("b")
    await_changes(simulation)
    require_progress(simulation, views)


def dead_newcomer(simulation: Simulation, views: DecisionViews) -> None:
    """One decides alone; the other two want the second among the voters, whose machine is dead."""
    start_connected(simulation)
    simulation.membership.announce("b")
    await_changes(simulation)
    simulation.crash("b")
    simulation.membership.admit("b")
    simulation.advance(TRIED_S)
    require_progress_without(simulation, views, "b", "c")


def dead_remainder(simulation: Simulation, views: DecisionViews) -> None:
    """Of three one is dead, and all want to be rid of the second: one would be left, and alone."""
    start_connected(simulation)
    simulation.crash("c")
    simulation.membership.remove("b")
    simulation.advance(TRIED_S)
    require_progress_without(simulation, views, "c", "d")


def newcomer_follows(simulation: Simulation, views: DecisionViews) -> None:
    """A node is announced and has to follow, without a seat."""
    start_connected(simulation)
    simulation.membership.announce("e")
    await_changes(simulation)
    require_catch_up(simulation, "e")
    require_progress(simulation, views)


def no_known_key(simulation: Simulation, views: DecisionViews) -> None:
    """The only voter gets a new key while an observer is cut off: it knows no key of anyone when it
    is back."""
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


# Bugs.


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
        "a new set of validators votes one block late",
        "rule 24: the validators of h+1 are those in the state after h",
        _one_block_late,
        "S5",
        0,
        grown,
        "a fifth member is admitted",
    ),
    Bug(
        "seals of former validators count",
        "rule 24: a certificate has seals of its height's validators only",
        _former_members_known,
        "S5",
        0,
        former_validator_seals,
        "a liar is removed and goes on sealing; two of the others are not heard",
    ),
    Bug(
        "votes on without a seat",
        "rule 24: who has no seat observes",
        _votes_after_removal,
        "validator",
        0,
        shrunk,
        "one of four is removed",
    ),
    Bug(
        "votes on with the key of before",
        "rule 24: a seat votes with its key of that height",
        _old_key_stays,
        "validator",
        0,
        rekeyed,
        "a member changes its key",
    ),
    Bug(
        "a newcomer that is not ready is admitted",
        "rule 25: the deciding vote carries the newcomer's readiness",
        _newcomer_unready,
        "live",
        0,
        too_early,
        "one votes, and the second is to vote, whose machine is dead",
    ),
    Bug(
        "removed though the rest is not ready",
        "rule 25: the deciding vote carries the readiness of a quorum of those who remain",
        _remainder_unready,
        "live",
        0,
        too_few_left,
        "of three one is dead and another to be removed",
    ),
    Bug(
        "who is ahead of a change is punished",
        "rule 24: a signature that cannot be verified yet is nobody's fault",
        _unverified_penalized,
        "blame",
        0,
        with_profile(FaultProfile(4, chaos_s=15, transactions=20, standbys=1, membership=120)),
        "members change, and change their keys",
    ),
    Bug(
        "peers stay those of the start",
        "the nodes that the state names are the peers",
        _initial_peers_kept,
        "live",
        0,
        announced,
        "a node is announced",
    ),
    Bug(
        "what strangers say is no hint",
        "rule 24: who cannot verify anybody any more asks for blocks",
        _no_hints,
        "live",
        0,
        unknown_keys,
        "the only voter changes its key while an observer is cut off",
    ),
)
