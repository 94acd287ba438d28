"""The interface through which invariants, coverage goals and scenarios watch a simulation."""

from consensus.messages import Message, Signed
from consensus.votes import VoteRecord
from simulator.cluster import Cluster
from simulator.runtime.machine import Committed, Machine


class Observer:
    """Base class with a hook for each event. Hooks are called synchronously, in event order."""

    simulation: Cluster

    def attach(self, simulation: Cluster) -> None:
        """Called once, before the simulation starts."""
        self.simulation = simulation

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        """Called when a node has started, with the height and hash of its latest stored block."""

    def ended(self, machine: Machine, reason: str) -> None:
        """Called when a node has crashed or stopped."""

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        """Called when a vote record is saved. `durable` is true if it would survive a crash."""

    def signed(self, machine: Machine, message: Message) -> None:
        """Called when a node signs a consensus message other than Status, even if it is not
        sent."""

    def sent(self, machine: Machine, signed: Signed) -> None:
        """Called the first time that a node process sends one of its own consensus messages."""

    def committed(self, machine: Machine, committed: Committed) -> None:
        """Called when a block has become durable."""

    def penalized(self, machine: Machine, member: str, reason: str) -> None:
        """Called when a node penalizes its peer `member` for misbehavior."""

    def contradicted(self, machine: Machine) -> None:
        """Called when a node sees a vote under its own key that conflicts with its vote record."""

    def healing_started(self) -> None:
        """Called when fault injection ends and the network starts to heal."""

    def sampled(self) -> None:
        """Called once per virtual second."""
