"""The interface for everything that watches a simulation: invariants, goals, scenarios."""

from consensus.messages import Message, Signed
from consensus.votes import VoteRecord
from simulator.cluster import Cluster
from simulator.runtime.machine import Committed, Machine


class Observer:
    """Override the methods that you need. They are called synchronously, in the order of events."""

    simulation: Cluster

    def attach(self, simulation: Cluster) -> None:
        """Called once, before anything happens."""
        self.simulation = simulation

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        """A process is up, on a store with this tip."""

    def ended(self, machine: Machine, reason: str) -> None:
        """A process crashed, or stopped by itself."""

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        """A vote record was saved; `durable` is what the disk says of it."""

    def signed(self, machine: Machine, message: Message) -> None:
        """The machine's node signed `message` (Status aside), which it may never come to send."""

    def sent(self, machine: Machine, signed: Signed) -> None:
        """The machine sends a consensus message of its own, for the first time in this process."""

    def committed(self, machine: Machine, committed: Committed) -> None:
        """A block is durable."""

    def penalized(self, machine: Machine, member: str, reason: str) -> None:
        """The machine's node gave `member` points for misbehaviour."""

    def contradicted(self, machine: Machine) -> None:
        """The machine's node has met a vote under its key that its vote record rules out."""

    def healing_started(self) -> None:
        """The faults are over: from now on the network heals."""

    def sampled(self) -> None:
        """Called once per virtual second, to check whatever can grow."""
