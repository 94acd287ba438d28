"""Simulated administrators, who open proposals and vote until the result is on the chain.

They submit ordinary transactions to any running node, and read the state from the honest machine
with the longest chain. `simulator.membership` and `simulator.amendments` decide what they propose.
"""

from collections.abc import Callable, Mapping
from typing import Final

from chain.ownership import owned
from chain.readiness import SignedReadiness
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.schema.consortium import PROPOSAL, VOTE, ProposalOpen, ProposalVote, Subject, concerned
from ledger.schema.identity import ORGANIZATION
from node.backend import NotReady
from simulator.clients import Submission
from simulator.cluster import Cluster
from simulator.consortium import administrator_id
from storage import keyspace

STEP_S_MIN: Final = 0.1
STEP_S_MAX: Final = 0.8
"""The longest random delay between two steps of a simulated administrator."""
REJECTED_PAUSE_S: Final = 1.0
RETRY_S: Final = 3.0
"""How long an administrator waits for a receipt before submitting a transaction again."""

Attempts = dict[str, tuple[float, Submission]]
"""Maps each member to the virtual time and the transaction of its latest governance action."""


class Administrators:
    """Submits proposals and votes for the simulated members. `deliver` sends each transaction."""

    def __init__(self, cluster: Cluster, deliver: Callable[[Submission], None]) -> None:
        self._cluster = cluster
        self._deliver = deliver
        self._rng = cluster.streams["membership"]
        self._proposers: dict[bytes, str] = {}
        self.submissions: list[Submission] = []

    def new_proposal(self) -> bytes:
        """Returns an unused proposal ID, which belongs to a random member."""
        proposer = self._rng.choice(self._cluster.consortium.names)
        proposal = owned(len(self._proposers).to_bytes(16), administrator_id(proposer))
        self._proposers[proposal] = proposer
        return proposal

    def schedule(self, callback: Callable[[], None]) -> None:
        """Calls `callback`, an administrator's next step, after a random delay in virtual time."""
        self._cluster.loop.call_later(self._rng.uniform(STEP_S_MIN, STEP_S_MAX), callback)

    def decide(
        self,
        proposal: bytes,
        subject: Subject,
        get_readiness: Callable[[], tuple[SignedReadiness, ...]],
        attempts: Attempts,
    ) -> None:
        """Opens the proposal with ID `proposal` for the change `subject` or, if it is already open,
        makes the remaining members vote for it. `get_readiness` returns the readiness statements
        for each vote, and `attempts` tracks each member's last submission."""
        entry = self.read(PROPOSAL.key(proposal))
        if entry is None:
            self.act(self._proposers[proposal], ProposalOpen(proposal, subject), attempts)
        elif PROPOSAL.decode(entry).status == "open":
            for voter in self._voters(proposal, subject):
                self.act(voter, ProposalVote(proposal, "for", get_readiness()), attempts)

    def _voters(self, proposal: bytes, subject: Subject) -> list[str]:
        """Returns, in random order, the members that have not voted on `proposal`, except for the
        member that the proposed change, `subject`, is about."""
        voters = [
            name
            for name in self._cluster.consortium.names
            if name != concerned(subject)
            and self.read(VOTE.key(proposal, organization_owner(name))) is None
        ]
        self._rng.shuffle(voters)
        return voters

    def act(self, member: str, action: Action, attempts: Attempts) -> None:
        """Submits `action` in the name of `member` to a random running node, and records it in
        `attempts`. Does nothing if the member's previous attempt was too recent to retry."""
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

    def readiness(self, keys: Mapping[str, bytes | None]) -> tuple[SignedReadiness, ...]:
        """Collects the running nodes' signed statements that they are ready to vote. `keys` maps
        each member to the consensus key that its statement must be for."""
        found: list[SignedReadiness] = []
        for member, key in keys.items():
            process = self._cluster.machines[member].process
            if process is None or process.owner.paused:
                continue
            try:
                statements = process.node.readiness()
            except NotReady:
                continue
            found += [
                statement for statement in statements if statement.readiness.consensus_key == key
            ]
        return tuple(found)

    def readiness_of_validators(self, excluding: str | None = None) -> tuple[SignedReadiness, ...]:
        """Returns the current validators' readiness statements, except that of `excluding`."""
        validators = self._cluster.validators.current
        return self.readiness(
            {
                validator.member: validator.public_key
                for validator in validators
                if validator.member != excluding
            }
        )

    def announced_key(self, member: str) -> bytes | None:
        """Returns the consensus key that `member` has announced, or None if it has no node."""
        raw = self.read(ORGANIZATION.key(member))
        node = ORGANIZATION.decode(raw).node if raw is not None else None
        return node.consensus_key if node is not None else None

    def is_known(self, member: str) -> bool:
        """Returns whether other nodes know about the node of `member` and connect to it."""
        standbys = self._cluster.consortium.standbys
        return member not in standbys or self.announced_key(member) is not None

    def read(self, key: bytes) -> bytes | None:
        """Returns the state value at `key` on the honest machine with the longest chain."""
        machines = [machine for machine in self._cluster.machines.values() if machine.honest]
        furthest = max(machines, key=lambda machine: machine.height)
        return furthest.ledger.pairs.get(keyspace.STATE + key)
