"""The members' administrators: how they open proposals and vote, until that is on the chain.

All of it goes through the shipped ledger, handed to nodes like any transaction; readiness is what
the nodes themselves sign. Administrators see the chain of the honest machine that is furthest, talk
to any node that runs, and know nothing else. What they want is in `simulator.membership` and
`simulator.amendments`.
"""

from collections.abc import Callable, Mapping
from typing import Final

from chain.readiness import SignedReadiness
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.schema.consortium import PROPOSAL, VOTE, ProposalOpen, ProposalVote, Subject, concerned
from ledger.schema.identity import ORGANIZATION
from node.backend import NotReady
from simulator.clients import Submission
from simulator.cluster import Cluster
from storage import keyspace

STEP_S_MIN: Final = 0.1
STEP_S_MAX: Final = 0.8
"""How often an administrator looks whether there is something left to do."""
REJECTED_PAUSE_S: Final = 1.0
"""The pause after a rejection."""
RETRY_S: Final = 3.0
"""How long an administrator waits for a receipt before trying again, perhaps at another node."""

Attempts = dict[str, tuple[float, Submission]]
"""For one matter, by the member that acts: when it last did, and what came of that."""


class Administrators:
    """Those of one cluster. `deliver` gives a submission to its node."""

    def __init__(self, cluster: Cluster, deliver: Callable[[Submission], None]) -> None:
        self._cluster = cluster
        self._deliver = deliver
        self._rng = cluster.streams["membership"]
        self._proposals = 0
        self.submissions: list[Submission] = []
        """All that administrators handed to nodes."""

    # What they do.

    def new_proposal(self) -> bytes:
        """An id that no proposal has."""
        self._proposals += 1
        return b"proposal%08d" % self._proposals

    def schedule(self, callback: Callable[[], None]) -> None:
        """Calls `callback` when an administrator next has time."""
        self._cluster.loop.call_later(self._rng.uniform(STEP_S_MIN, STEP_S_MAX), callback)

    def decide(
        self,
        proposal: bytes,
        subject: Subject,
        get_readiness: Callable[[], tuple[SignedReadiness, ...]],
        attempts: Attempts,
    ) -> None:
        """Takes the next step: one opens the proposal, or all who have not yet voted for it do,
        with the readiness that is `get_readiness`."""
        entry = self.read(PROPOSAL.key(proposal))
        if entry is None:
            proposer = self._rng.choice(self._cluster.consortium.names)
            self.act(proposer, ProposalOpen(proposal, subject), attempts)
        elif PROPOSAL.decode(entry).status == "open":
            for voter in self._voters(proposal, subject):
                self.act(voter, ProposalVote(proposal, "for", get_readiness()), attempts)

    def _voters(self, proposal: bytes, subject: Subject) -> list[str]:
        """Who has not voted yet, in no order."""
        voters = [
            name
            for name in self._cluster.consortium.names
            if name != concerned(subject)
            and self.read(VOTE.key(proposal, organization_owner(name))) is None
        ]
        self._rng.shuffle(voters)
        return voters

    def act(self, member: str, action: Action, attempts: Attempts) -> None:
        """An administrator of `member` signs `action` and submits it to a node, unless an earlier
        attempt is still pending."""
        cluster = self._cluster
        tried_s, last = attempts.get(member, (0.0, None))
        waits_s = RETRY_S if last is not None and last.state == "pending" else REJECTED_PAUSE_S
        if last is not None and cluster.now_s < tried_s + waits_s:
            return
        nodes = [
            name
            for name, machine in cluster.machines.items()
            if machine.process is not None
            and not machine.process.owner.paused
            and self.is_known(machine.member)
        ]
        if not nodes:
            return
        node = self._rng.choice(nodes)
        raw = cluster.consortium.transaction(member, cluster.signing_ms(node), action)
        submission = Submission(node, raw)
        attempts[member] = (cluster.now_s, submission)
        self.submissions.append(submission)
        self._deliver(submission)

    # What they see.

    def readiness(self, keys: Mapping[str, bytes | None]) -> tuple[SignedReadiness, ...]:
        """What the running nodes of these members sign for these keys."""
        found: list[SignedReadiness] = []
        for member, key in keys.items():
            process = self._cluster.machines[member].process
            if process is None or process.owner.paused:
                continue
            try:
                statements = process.node.readiness()
            except NotReady:
                continue
            found += [each for each in statements if each.readiness.consensus_key == key]
        return tuple(found)

    def readiness_of_validators(self, excluding: str | None = None) -> tuple[SignedReadiness, ...]:
        """What those who vote next sign for the keys of their seats."""
        validators = self._cluster.validators.current
        return self.readiness(
            {each.member: each.public_key for each in validators if each.member != excluding}
        )

    def announced_key(self, member: str) -> bytes | None:
        """The consensus key of the member's node; None where the member has announced no node."""
        raw = self.read(ORGANIZATION.key(member))
        node = ORGANIZATION.decode(raw).node if raw is not None else None
        return node.consensus_key if node is not None else None

    def is_known(self, member: str) -> bool:
        """True where others connect with the member's node."""
        standbys = self._cluster.consortium.standbys
        return member not in standbys or self.announced_key(member) is not None

    def read(self, key: bytes) -> bytes | None:
        """An entry of the state, as the furthest honest machine has it."""
        machines = [each for each in self._cluster.machines.values() if each.honest]
        furthest = max(machines, key=lambda each: each.height)
        return furthest.ledger.pairs.get(keyspace.STATE + key)
