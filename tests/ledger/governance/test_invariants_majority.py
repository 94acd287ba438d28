"""After any history, a majority can take back control of the consortium, and half of the members
cannot decide anything (invariant 15 of docs/internals/ledger.md). Suspended members count as
members."""

from collections.abc import Iterable, Sequence
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chain.block import OK
from chain.readiness import SignedReadiness
from ledger import queries
from ledger.actions import Action
from ledger.governance.queries import proposal as proposal_of
from ledger.governance.queries import suspended_members
from ledger.governance.voting import PROPOSAL_MS
from ledger.schema.consortium import (
    ProposalOpen,
    ProposalRecount,
    ProposalVote,
    RulesActivate,
    ValidatorAdmit,
    concerned,
)
from ledger.schema.fields import Side
from tests.ledger import governance_harness as build
from tests.ledger.harness import Harness

PERIOD_MS = PROPOSAL_MS
HISTORY_STEPS = 25


class Consortium:
    """Four founders and up to five more members, after a random history of proposals."""

    def __init__(self, rng: Random) -> None:
        self.harness, self.rng, self._names = Harness(), rng, iter(range(10_000))
        self.proposals: list[ProposalOpen] = []
        self.send("regulator", build.announcement(self.harness, "regulator"))
        for _ in range(rng.randint(0, 5)):
            assert self.attempt(self.newcomer(), self.active())
        for _ in range(rng.randint(0, HISTORY_STEPS)):
            self._random_step()

    def members(self) -> list[str]:
        return [each.id for each in queries.members(self.harness.state)]

    def active(self) -> list[str]:
        return sorted(set(self.members()) - set(suspended_members(self.harness.state)))

    def name(self) -> str:
        return f"n{next(self._names)}"

    def newcomer(self) -> ProposalOpen:
        return build.joining(self.name(), build.card_of(self.name()))

    def subjects_about(self, member: str) -> list[ProposalOpen]:
        return [
            build.suspension(self.name(), member),
            build.reinstatement(self.name(), member),
            build.removal(self.name(), member, forced=True),
            build.admission(self.name(), member),
            build.departure(self.name(), member),
        ]

    def send(self, member: str, action: Action) -> bool:
        return self.harness.submit(build.administrator_of(self.harness, member), action) == OK

    def vote(self, proposal: ProposalOpen, members: Iterable[str], side: Side) -> None:
        for member in members:
            self.send(member, ProposalVote(proposal.proposal, side, self._readiness(proposal)))

    def recount(self, proposal: ProposalOpen, member: str) -> None:
        self.send(member, ProposalRecount(proposal.proposal, self._readiness(proposal)))

    def has_passed(self, proposal: ProposalOpen) -> bool:
        entry = proposal_of(self.harness.state, proposal.proposal)
        return entry is not None and entry.status == "enacted"

    def attempt(
        self, proposal: ProposalOpen, supporters: Sequence[str], opponents: Sequence[str] = ()
    ) -> bool:
        """Returns True if `supporters` can pass a proposal, by voting or by a later recount."""
        if not self.send(supporters[0], proposal):
            return False
        self.vote(proposal, opponents, "against")
        self.vote(proposal, supporters, "for")
        if not self.has_passed(proposal):
            self.harness.pass_time(PERIOD_MS)
            self.recount(proposal, supporters[0])
        return self.has_passed(proposal)

    def _readiness(self, proposal: ProposalOpen) -> tuple[SignedReadiness, ...]:
        match proposal.subject:
            case ValidatorAdmit(organization=member):
                return (build.ready(self.harness, member, rules=4),)
            case RulesActivate():
                validators = queries.validators(self.harness.state).members
                return tuple(build.ready(self.harness, each, rules=4) for each in validators)
            case _:
                return ()

    def _random_step(self) -> None:
        rng, active = self.rng, self.active()
        if rng.random() < 0.6 or not self.proposals:
            proposal = rng.choice(
                [
                    *self.subjects_about(rng.choice(self.members())),
                    build.change(self.name(), term_blocks=rng.randint(1, 9)),
                    self.newcomer(),
                ]
            )
            if self.send(rng.choice(active), proposal):
                self.proposals.append(proposal)
        else:
            proposal = rng.choice(self.proposals)
        self.vote(proposal, rng.sample(active, rng.choice((0, 0, 1))), "against")
        self.vote(proposal, rng.sample(active, rng.randint(len(active) // 2, len(active))), "for")
        self.harness.pass_time(rng.choice((0, 0, PERIOD_MS // 2, PERIOD_MS)))
        self.recount(proposal, rng.choice(active))


histories = st.integers(0, 2**32).map(lambda seed: Consortium(Random(seed)))


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(histories)
def test_honest_majority_can_suspend_remove_and_replace_the_others(consortium: Consortium) -> None:
    rng, active, state = consortium.rng, consortium.active(), consortium.harness.state
    honest = rng.sample(active, len(consortium.members()) // 2 + 1)
    others = [each for each in consortium.members() if each not in honest]
    # As many members vote against as still leave the honest ones more than two thirds of the votes.
    hostile = [each for each in others if each in active][: (len(honest) - 1) // 2]

    def passes(proposal: ProposalOpen) -> None:
        assert consortium.attempt(proposal, honest, hostile), proposal.subject

    for member in rng.sample(others, len(others)):
        if member in active:
            passes(build.suspension(consortium.name(), member))
    if not set(queries.validators(state).members) & set(honest):
        passes(build.admission(consortium.name(), honest[0]))
    for member in others:
        if member in queries.validators(state):
            passes(build.removal(consortium.name(), member, forced=True))
        passes(build.departure(consortium.name(), member))
    assert consortium.members() == sorted(honest)

    replacement = consortium.newcomer()
    passes(replacement)
    passes(build.admission(consortium.name(), str(concerned(replacement.subject))))


@pytest.mark.slow
@settings(max_examples=20, deadline=None)
@given(histories)
def test_half_of_the_members_cannot_pass_anything(consortium: Consortium) -> None:
    half = consortium.rng.sample(consortium.active(), len(consortium.members()) // 2)
    for proposal in (
        *(each for member in consortium.members() for each in consortium.subjects_about(member)),
        consortium.newcomer(),
        build.change(consortium.name(), term_blocks=77),
        build.activation(consortium.name(), 4),
    ):
        assert not (half and consortium.attempt(proposal, half)), proposal.subject
