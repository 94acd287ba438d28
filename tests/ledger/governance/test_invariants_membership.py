"""Model-based test of invariant 15 of docs/internals/ledger.md. Members announce nodes with
arbitrary keys, admit, remove and suspend each other, and send arbitrary readiness statements."""

from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from chain.genesis import Genesis, Member, NodeEntry, Parameters
from chain.readiness import Readiness, SignedReadiness
from chain.transport import transport_certificate
from ledger import queries
from ledger.genesis import genesis_writes
from ledger.governance.voting import PROPOSAL_MS
from ledger.schema.consortium import (
    NodeAnnounce,
    OrganizationReinstate,
    OrganizationSuspend,
    ProposalOpen,
    ProposalVote,
    Subject,
    ValidatorAdmit,
    ValidatorRemove,
)
from ledger.schema.fields import Side
from tests.ledger.harness import ENCRYPTION, START_MS, DictState, Harness, key, person, principal
from tests.support.signatures import BLANK_SIGNATURE

MEMBERS = tuple(f"m{number}" for number in range(7))
FOUNDERS = MEMBERS[:3]
"""The members that start with a node, and therefore as validators."""
KEYS = tuple(f"key {number}" for number in range(10))
EXPIRY_MS = PROPOSAL_MS
HEIGHT = 5_000
LONG_AGO_HEIGHTS = 1_500
LONG_AGO_MS = 700_000
SHOWN = ("all", "all", "all", "some", "behind", "late", "none", "stranger", "other key", "twice")
"""The variants of readiness statements that a vote can include."""

SUBJECTS = st.one_of(
    *(st.builds(ValidatorRemove, st.sampled_from(FOUNDERS), st.booleans()) for _ in range(3)),
    st.builds(ValidatorRemove, st.sampled_from(MEMBERS), st.booleans()),
    st.builds(ValidatorAdmit, st.sampled_from(MEMBERS)),
    st.builds(ValidatorAdmit, st.sampled_from(MEMBERS)),
    st.builds(OrganizationSuspend, st.sampled_from(MEMBERS)),
    st.builds(OrganizationReinstate, st.sampled_from(MEMBERS)),
)


def node(member: str, name: str) -> NodeEntry:
    return NodeEntry(key(name).public, transport_certificate(key(member)), ("127.0.0.1:7000",))


def organization(member: str) -> Member:
    staff = (principal(f"admin of {member}", "administrator"),)
    at = node(member, KEYS[MEMBERS.index(member)]) if member in FOUNDERS else None
    return Member(member, member, "hospital", ENCRYPTION, staff, at)


def quorum(n: int) -> int:
    """Finds by search the smallest size at which any two sets share an honest node."""
    faulty = max(f for f in range(n) if 3 * f < n)
    return next(q for q in range(1, n + 1) if 2 * q - n > faulty)


@dataclass
class Proposed:
    """The model of a proposal."""

    name: str
    subject: Subject
    until_ms: int
    votes: dict[str, Side] = field(default_factory=dict)
    decided: bool = False


class Membership(RuleBasedStateMachine):
    """Seven members, three of which start as validators."""

    def __init__(self) -> None:
        super().__init__()
        parameters = Parameters(rules_version=3)
        members = tuple(map(organization, MEMBERS))
        genesis = Genesis("net", START_MS, parameters, members, FOUNDERS[0])
        self.harness = Harness(parameters)
        self.harness.state = DictState(dict(genesis_writes(genesis)))
        self.harness.height = HEIGHT
        self.nodes = {member: KEYS[MEMBERS.index(member)] for member in FOUNDERS}
        self.validators = dict(self.nodes)
        self.suspended: set[str] = set()
        self.proposals: list[Proposed] = []
        self.rotations: list[tuple[str, int]] = []

    def statement(
        self, member: str, name: str, *, behind: int = 0, late_ms: int = 0
    ) -> SignedReadiness:
        block = self.harness.next_block
        height, at_ms = block.height - 1 - behind, block.timestamp_ms - late_ms
        return SignedReadiness(
            Readiness(member, key(name).public, height, at_ms, 3), BLANK_SIGNATURE
        )

    def submit(self, by: str, action: ProposalOpen | ProposalVote | NodeAnnounce) -> str:
        return self.harness.submit(f"admin of {by}", action).code

    # Nodes.

    @rule(
        by=st.sampled_from(MEMBERS),
        name=st.sampled_from(KEYS),
        behind=st.sampled_from((0, 0, LONG_AGO_HEIGHTS)),
        late_ms=st.sampled_from((0, 0, 0, LONG_AGO_MS, -LONG_AGO_MS)),
        acts_for=st.sampled_from((*("itself",) * 6, "another member", "another key")),
    )
    def announce(self, by: str, name: str, behind: int, late_ms: int, acts_for: str) -> None:
        rotates = by in self.validators and self.validators[by] != name
        now_ms = self.harness.next_block.timestamp_ms
        recent = sum(it == by and now_ms - ms < 30 * 86_400_000 for it, ms in self.rotations)
        allowed = (
            by not in self.suspended
            and acts_for == "itself"
            and late_ms == 0
            and not (rotates and (behind or recent == 4))
            and all(taken != name for member, taken in self.nodes.items() if member != by)
        )
        of = MEMBERS[MEMBERS.index(by) - 1] if acts_for == "another member" else by
        under = KEYS[KEYS.index(name) - 1] if acts_for == "another key" else name
        word = self.statement(of, under, behind=behind, late_ms=late_ms)
        code = self.submit(by, NodeAnnounce(node(by, name), word, BLANK_SIGNATURE))
        assert (code == "ok") == allowed, code
        if allowed:
            self.nodes[by] = name
            if rotates:
                self.rotations.append((by, now_ms))
            if by in self.validators:
                self.validators[by] = name

    # Votes.

    def changes(self, subject: Subject) -> bool:
        """Returns True if `subject` is applicable now."""
        member = subject.organization
        match subject:
            case OrganizationSuspend():
                return member not in self.suspended
            case OrganizationReinstate():
                return member in self.suspended
            case ValidatorAdmit():
                able = member in self.nodes and member not in self.suspended
                return able and member not in self.validators
            case ValidatorRemove():
                return member in self.validators and len(self.validators) > 1

    def voters(self, subject: Subject) -> list[str]:
        active = [each for each in MEMBERS if each not in self.suspended]
        others = [each for each in active if each != subject.organization]
        is_needed = 2 * len(others) <= len(MEMBERS)
        return (
            active
            if is_needed and isinstance(subject, ValidatorAdmit | ValidatorRemove)
            else others
        )

    def needed(self, subject: Subject) -> int:
        voters = len(self.voters(subject))
        return next(n for n in range(9) if 3 * n > 2 * voters and 2 * n > len(MEMBERS))

    @rule(by=st.sampled_from(MEMBERS), subject=SUBJECTS)
    def open(self, by: str, subject: Subject) -> None:
        self.opened(by, subject)

    def opened(self, by: str, subject: Subject) -> Proposed | None:
        now, name = self.harness.next_block.timestamp_ms, str(len(self.proposals))
        allowed = (
            by not in self.suspended
            and self.changes(subject)
            and len(self.voters(subject)) >= self.needed(subject)
        )
        code = self.submit(by, ProposalOpen(person(name), subject))
        assert (code == "ok") == allowed, code
        if not allowed:
            return None
        self.proposals.append(Proposed(name, subject, now + EXPIRY_MS))
        return self.proposals[-1]

    @rule(subject=SUBJECTS, shown=st.sampled_from(SHOWN))
    def all_support(self, subject: Subject, shown: str) -> None:
        able = next(each for each in MEMBERS if each not in self.suspended)
        proposal = self.opened(able, subject)
        if proposal is not None:
            self.all_vote(proposal, shown)

    @precondition(lambda self: self.proposals)
    @rule(
        data=st.data(),
        by=st.sampled_from(MEMBERS),
        side=st.sampled_from(("for", "for", "against")),
        shown=st.sampled_from(SHOWN),
    )
    def vote(self, data: st.DataObject, by: str, side: Side, shown: str) -> None:
        self.cast(data.draw(st.sampled_from(self.proposals[-4:])), by, side, shown)

    @precondition(lambda self: self.proposals)
    @rule(data=st.data(), shown=st.sampled_from(SHOWN))
    def all_approve(self, data: st.DataObject, shown: str) -> None:
        self.all_vote(data.draw(st.sampled_from(self.proposals[-4:])), shown)

    def all_vote(self, proposal: Proposed, shown: str) -> None:
        for by in MEMBERS:
            self.cast(proposal, by, "for", shown)

    def cast(self, proposal: Proposed, by: str, side: Side, shown: str) -> None:
        subject = proposal.subject
        asked = self.asked(subject)
        words, true, ready = self.words(asked, shown)
        may = (
            by in self.voters(subject)
            and by not in proposal.votes
            and not proposal.decided
            and self.harness.next_block.timestamp_ms < proposal.until_ms
            and self.changes(subject)
            and true
        )
        votes = {**proposal.votes, by: side}
        outcome = self.outcome(subject, votes) if may else None
        allowed = may and not (outcome == "enacted" and ready < self.ready_needed(subject))
        code = self.submit(by, ProposalVote(person(proposal.name), side, words))
        assert (code == "ok") == allowed, code
        assert (code == "validator.not_ready") == (may and not allowed), code
        if allowed:
            proposal.votes = votes
            proposal.decided = outcome != "open"
        if allowed and outcome == "enacted":
            self.apply(subject)

    def asked(self, subject: Subject) -> dict[str, str]:
        match subject:
            case ValidatorAdmit():
                return {
                    each: name for each, name in self.nodes.items() if each == subject.organization
                }
            case ValidatorRemove():
                return {
                    each: name
                    for each, name in self.validators.items()
                    if each != subject.organization
                }
            case _:
                return {}

    def ready_needed(self, subject: Subject) -> int:
        match subject:
            case ValidatorAdmit():
                return 1
            case ValidatorRemove(forced=False):
                return quorum(len(self.validators) - 1)
            case _:
                return 0

    def words(
        self, asked: dict[str, str], shown: str
    ) -> tuple[tuple[SignedReadiness, ...], bool, int]:
        """Returns the statements to include, whether all are needed, and how many count as
        ready."""
        every = [self.statement(*each) for each in sorted(asked.items())]
        match shown:
            case "all":
                return tuple(every), True, len(every)
            case "some":
                some = every[: len(every) // 2]
                return tuple(some), True, len(some)
            case "none":
                return (), True, 0
            case "behind" | "late":
                behind = LONG_AGO_HEIGHTS if shown == "behind" else 0
                late_ms = LONG_AGO_MS if shown == "late" else 0
                old = [
                    self.statement(*each, behind=behind, late_ms=late_ms)
                    for each in sorted(asked.items())
                ]
                # Every second member's statement is stale.
                mixed = [(every, old)[at % 2][at] for at in range(len(every))]
                return tuple(mixed), True, len(every[::2])
            case "stranger":
                return (*every, self.statement("nobody", KEYS[0])), False, 0
            case _:
                others = [self.statement(each, "none of theirs") for each in sorted(asked)]
                wrong = others if shown == "other key" else every * 2
                return tuple(wrong), not asked, 0

    def outcome(self, subject: Subject, votes: dict[str, Side]) -> str:
        voters, needed = self.voters(subject), self.needed(subject)
        sides = [votes.get(each) for each in voters]
        if sides.count("for") >= needed:
            return "enacted"
        return "declined" if len(voters) - sides.count("against") < needed else "open"

    def apply(self, subject: Subject) -> None:
        member = subject.organization
        match subject:
            case OrganizationSuspend():
                self.suspended.add(member)
            case OrganizationReinstate():
                self.suspended.remove(member)
            case ValidatorAdmit():
                self.validators[member] = self.nodes[member]
            case ValidatorRemove():
                del self.validators[member]

    @rule(days=st.sampled_from((1, 14)))
    def wait(self, days: int) -> None:
        self.harness.pass_time(days * EXPIRY_MS // 14)

    @invariant()
    def validators_match_model(self) -> None:
        validators = queries.validators(self.harness.state)
        found = {each.member: each.public_key for each in validators}
        assert found == {member: key(name).public for member, name in self.validators.items()}

    @invariant()
    def validators_exist_with_distinct_keys(self) -> None:
        assert self.validators
        assert len(set(self.nodes.values())) == len(self.nodes)

    @invariant()
    def validators_use_their_node_keys(self) -> None:
        entries = {each.id: each.node for each in queries.members(self.harness.state)}
        for each in queries.validators(self.harness.state):
            at = entries[each.member]
            assert at is not None
            assert at.consensus_key == each.public_key


TestMembership = pytest.mark.long(Membership.TestCase)
TestMembership.settings = settings(max_examples=30, stateful_step_count=60, deadline=None)
