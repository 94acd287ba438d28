"""A simulation for regression tests, with roles instead of names and helpers for faults.

A perturbation varies which node has which role, and the delay, order and duplication of frames.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from random import Random

from chain.block import Block
from chain.certificate import Certificate
from chain.genesis import Parameters
from consensus.messages import Message, Packet, Signed, ViewChange
from consensus.votes import VOTE_RECORD, VoteRecord
from simulator.adversary import Adversary
from simulator.checks.observers import Observer
from simulator.clients import Submission
from simulator.consortium import NAMES, PARAMETERS
from simulator.runtime.machine import Committed, Machine
from simulator.runtime.network import Frame, NetworkConditions
from simulator.simulation import Simulation
from storage.blocks import BlockReader

Kinds = type[Message] | tuple[type[Message], ...]


@dataclass(frozen=True)
class Perturbation:
    """One variant of a regression test. Seed 0 changes nothing."""

    seed: int

    def __str__(self) -> str:
        return f"variant-{self.seed}"

    def rng(self) -> Random:
        return Random(f"perturbation/{self.seed}")

    def first(self, n: int) -> str:
        """Returns the first primary."""
        return NAMES[self.seed % n]

    def conditions(self) -> NetworkConditions:
        if self.seed == 0:
            return NetworkConditions()
        rng = self.rng()
        return NetworkConditions(
            delay_ms_min=rng.choice((0.1, 0.5, 5.0)),
            delay_ms_max=rng.choice((5.0, 15.0, 40.0)),
            reordering=rng.choice((0.0, 0.1, 0.5)),
            duplicates=rng.choice((0.0, 0.05, 0.5)),
        )


class History(Observer):
    """Records what each node committed, sent and last persisted."""

    def __init__(self) -> None:
        self.commits: dict[tuple[str, int], list[Committed]] = {}
        self.records: dict[str, VoteRecord] = {}
        self.sent_messages: dict[str, list[Message]] = {}
        self.penalties: list[tuple[str, str, str]] = []

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        self.records[machine.name] = record

    def sent(self, machine: Machine, signed: Signed) -> None:
        self.sent_messages.setdefault(machine.name, []).append(signed.message)

    def penalized(self, machine: Machine, member: str, reason: str) -> None:
        self.penalties.append((machine.name, member, reason))

    def committed(self, machine: Machine, committed: Committed) -> None:
        key = (machine.name, committed.block.header.height)
        self.commits.setdefault(key, []).append(committed)


class ScriptedSimulation(Simulation):
    """A simulation whose `roles` lists the primaries of views 0, 1, … in order."""

    def __init__(
        self,
        perturbation: Perturbation,
        n: int = 4,
        *,
        parameters: Parameters = PARAMETERS,
        observers: Collection[Observer] = (),
    ) -> None:
        self.history = History()
        first = perturbation.first(n)
        super().__init__(
            n,
            f"regression/{perturbation.seed}",
            parameters=parameters,
            conditions=perturbation.conditions(),
            observers=(self.history, *observers),
            first=first,
        )
        turn = NAMES.index(first)
        self.roles = NAMES[turn:n] + NAMES[:turn]
        self.rng = perturbation.rng()

    def begin(self) -> int:
        """Starts all nodes, commits one block and returns the next height."""
        self.start()
        self.until(lambda: all(self.is_connected(name) for name in self.roles), 5)
        self.commit(by=self.roles[0])
        self.until(lambda: set(self.heights().values()) == {1}, 5)
        assert self.primary() == self.roles[0]
        return 2

    def is_connected(self, name: str) -> bool:
        process = self.machines[name].process
        return (
            process is not None and len(process.node.connected()) == self.validators.current.n - 1
        )

    def needs_no_relay(self, name: str) -> bool:
        """Returns whether all peers of `name` have reported direct links to every node."""
        process = self.machines[name].process
        assert process is not None, f"{name} is down"
        heard = process.node.engine._relay._heard
        everyone = {self.machines[each].member for each in self.roles}
        return len(heard) == len(everyone) - 1 and all(
            reported is not None and everyone <= {*reported, peer}
            for peer, reported in heard.items()
        )

    def honest_running(self) -> list[str]:
        return [name for name in self.running if self.machines[name].honest]

    def commit(
        self, *, by: str | None = None, among: Collection[str] = (), within_s: float = 20.0
    ) -> Submission:
        """Submits a transaction and waits until `among`, by default all honest nodes, commit it."""
        wanted = list(among) or self.honest_running()
        submission = self.submit(by or self.rng.choice(wanted))
        self.until_committed(submission, wanted, within_s)
        return submission

    def until_committed(
        self, submission: Submission, among: Collection[str] = (), within_s: float = 20.0
    ) -> float:
        """Waits until `submission` is committed and returns the elapsed virtual seconds."""
        begun_s = self.now_s
        wanted = list(among) or self.honest_running()

        def is_committed() -> bool:
            assert submission.state != "rejected", submission.error
            return submission.id != b"" and all(
                self.has_transaction(name, submission.id) for name in wanted
            )

        self.until(is_committed, within_s)
        return self.now_s - begun_s

    # Message loss

    def show_only(
        self,
        kinds: Kinds,
        to: Collection[str] = (),
        *,
        height: int | None = None,
        view: int | None = None,
        by: Collection[str] | None = None,
    ) -> None:
        """Delivers the matching messages only to the nodes in `to`, until the network heals."""

        def is_lost(frame: Frame, packet: Packet | None) -> bool:
            if packet is None or frame.target in to:
                return False
            message = packet.signed.message
            return (
                isinstance(message, kinds)
                and height in {None, message.height}
                and view in {None, message.view}
                and (by is None or packet.signed.sender in by)
            )

        self.drop(is_lost)

    # Inspection

    def block(self, name: str, height: int) -> Block:
        block = BlockReader(self.machines[name].ledger.pairs).block(height)
        assert block is not None, f"{name} has no block {height}"
        return block

    def certificate(self, name: str, height: int) -> Certificate:
        certificate = BlockReader(self.machines[name].ledger.pairs).certificate(height)
        assert certificate is not None, f"{name} has no certificate for {height}"
        return certificate

    def prepared(self, name: str) -> bytes | None:
        """Returns the hash of the block that `name` has persisted as prepared at its height."""
        record = self.history.records.get(name)
        if record is None or record.prepared is None or record.height != self.height(name) + 1:
            return None
        return record.prepared.block_hash

    def requested_view(self, name: str) -> int:
        """Returns the highest view that `name` has ever requested."""
        messages = self.history.sent_messages.get(name, [])
        return max((each.view for each in messages if isinstance(each, ViewChange)), default=0)

    def write_record(self, name: str, record: VoteRecord) -> None:
        """Overwrites the vote record of a stopped node."""
        votes = self.machines[name].vote_store(self.machines[name].device)
        assert votes.load().condition == "ok"
        votes.save(VOTE_RECORD.encode(record), {})


def rival_block(adversary: Adversary) -> Block:
    """Returns another valid block for the height that the adversary's node is deciding."""
    process = adversary.machine.process
    assert process is not None
    tip, pool = process.node.engine.tip, process.node.parts.mempool
    now_ms = adversary.machine.clock.wall_ms()
    executor = process.node.proposals._executor
    executed, _ = executor.build(tip.header, tip.validators, list(pool), now_ms, adversary.me)
    return executed.block


RegressionTest = Callable[[Perturbation], None]
