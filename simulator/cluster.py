"""The observable state of a simulation: its machines, network, virtual time and chain history."""

from bisect import bisect_right
from hashlib import sha256
from typing import NamedTuple

from chain.genesis import Genesis, Parameters
from chain.validators import ValidatorSet
from ledger.schema.consortium import PROPOSAL, RulesActivate, RulesCancel
from ledger.schema.identity import PARAMETERS
from simulator.consortium import Consortium
from simulator.runtime.clocks import EPOCH_MS
from simulator.runtime.loop import VirtualLoop
from simulator.runtime.machine import Committed, Machine, NodeProcess
from simulator.runtime.network import Network
from simulator.runtime.streams import Streams
from simulator.runtime.trace import Event, EventKind, Trace


class Violation(Exception):  # noqa: N818 - named for the condition
    """Raised when a simulated node violates an invariant. It identifies the node and the height."""

    def __init__(self, invariant: str, node: str, height: int, description: str) -> None:
        super().__init__(f"{invariant} at {node}, height {height}: {description}")
        self.invariant = invariant
        self.node = node
        self.height = height
        self.description = description

    def __reduce__(self) -> tuple[type[Violation], tuple[str, str, int, str]]:
        return Violation, (self.invariant, self.node, self.height, self.description)


class ValidatorHistory:
    """The validator set at each height, taken from the first honest machine to commit the block.

    A separate invariant (S3) checks that all other machines agree.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.decided = 0
        """The highest height that an honest machine has committed."""
        self._since = [1]
        self._sets = [genesis.validators]

    def committed(self, machine: Machine, committed: Committed) -> None:
        height = committed.block.header.height
        if not machine.honest or height <= self.decided:
            return
        self.decided = height
        if committed.validators is not None:
            self._since.append(height + 1)
            self._sets.append(ValidatorSet.decode(committed.validators))

    def at(self, height: int) -> ValidatorSet:
        """Returns the validators at `height`, or the latest known ones for a future height."""
        return self._sets[max(0, bisect_right(self._since, height) - 1)]

    @property
    def current(self) -> ValidatorSet:
        """The validators of the next height."""
        return self._sets[-1]

    @property
    def past(self) -> tuple[ValidatorSet, ...]:
        """All validator sets so far, including the current one."""
        return tuple(self._sets)


class Activation(NamedTuple):
    """A rules activation that the members have approved.

    `decided` is the height of the block with the deciding vote, and `at_ms` is the block time at
    which the new rules are due. `height` is the first height at which they apply, or None until
    then.
    """

    subject: RulesActivate
    decided: int
    at_ms: int
    height: int | None = None

    def is_active(self, height: int) -> bool:
        """Returns whether the new rules are known to apply at `height`."""
        return self.height is not None and height >= self.height


class ParameterHistory:
    """The parameters and rules version at each height, taken from the first honest node to commit
    each block.

    To check the ledger's logic, this class independently computes the height at which new rules
    apply.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.activation: Activation | None = None
        """The most recent rules activation that the members voted for, if any."""
        self._decided = 0
        self._since = [1]
        self._values = [genesis.parameters]

    def committed(self, machine: Machine, committed: Committed) -> None:
        height, now_ms = committed.block.header.height, committed.block.header.timestamp_ms
        if not machine.honest or height <= self._decided:
            return
        self._decided = height
        for raw in committed.written(PARAMETERS.key()):
            self._since.append(height + 1)
            self._values.append(PARAMETERS.decode(raw))
        for entry in map(PROPOSAL.decode, committed.written(PROPOSAL.prefix)):
            if entry.status == "enacted" and isinstance(entry.subject, RulesActivate):
                at_ms = max(now_ms + entry.subject.after_ms, entry.subject.at_ms or 0)
                self.activation = Activation(entry.subject, height, at_ms)
            elif entry.status == "enacted" and isinstance(entry.subject, RulesCancel):
                self.activation = None
        activation = self.activation
        if activation is not None and activation.height is None and activation.at_ms <= now_ms:
            self.activation = activation._replace(height=height + 1)

    def at(self, height: int) -> Parameters:
        """Returns the parameters at `height`, or the latest known ones for a future height."""
        return self._values[max(0, bisect_right(self._since, height) - 1)]

    @property
    def current(self) -> Parameters:
        """The parameters of the next height."""
        return self._values[-1]

    def version_at(self, height: int) -> int:
        """Returns the rules version that applies at `height`."""
        activation = self.activation
        if activation is None:
            return self._values[0].rules_version
        if activation.is_active(height):
            return activation.subject.version
        return self.at(min(height, activation.decided)).rules_version


class Machines(dict[str, Machine]):
    """A cluster's machines by name. Looking up an unknown name raises `ValueError`."""

    def __missing__(self, name: str) -> Machine:
        raise ValueError(f"there is no node named {name!r}; use one of {', '.join(self)}")


class Cluster:
    """The base class of `Simulation`, which lets checkers and adversaries inspect the network."""

    def __init__(
        self,
        n: int,
        seed: int | str,
        *,
        parameters: Parameters,
        first: str,
        standbys: int,
        keep_trace: bool,
    ) -> None:
        self.seed = seed
        self.streams = Streams(seed)
        self.loop = VirtualLoop()
        self.trace = Trace(keep_all=keep_trace)
        self.network = Network(self.loop, self.streams["network"], self.trace)
        self.consortium = Consortium(n, parameters, first, standbys=standbys)
        self.genesis = self.consortium.genesis
        self.validators = ValidatorHistory(self.genesis)
        self.parameters = ParameterHistory(self.genesis)
        self.machines = Machines()
        self.violation: Violation | None = None

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all machines, including twins (second machines that share a member's
        key)."""
        return tuple(self.machines)

    @property
    def byzantine(self) -> set[str]:
        """The members that have a Byzantine machine."""
        return {machine.member for machine in self.machines.values() if not machine.honest}

    @property
    def running(self) -> list[str]:
        """The machines whose node process is up, including paused ones."""
        return [name for name, machine in self.machines.items() if machine.process is not None]

    @property
    def now_s(self) -> float:
        """Virtual seconds since the simulation started."""
        return self.loop.time()

    @property
    def now_ms(self) -> int:
        """The virtual time in Unix milliseconds, unaffected by any machine's clock errors."""
        return EPOCH_MS + (self.loop.now_us + self.loop.skipped_us) // 1_000

    def signing_ms(self, *nodes: str) -> int:
        """Returns the Unix time, in milliseconds, from which a client calculates a transaction's
        expiry. This is the virtual time or, if later, the latest block time on any of the nodes
        named in the arguments (ADR 0034)."""
        processes = [self.machines[name].process for name in nodes]
        tips = [process.store.tip() for process in processes if process is not None]
        return max([self.now_ms, *(tip.header.timestamp_ms for tip in tips if tip is not None)])

    def height(self, name: str) -> int:
        """Returns the height of a machine's durable tip, even if the machine is down."""
        return self.machines[name].height

    def heights(self) -> dict[str, int]:
        return {name: self.height(name) for name in self.names}

    def view(self, name: str) -> int:
        return self._process(name).node.engine.replica.view

    def primary(self, seen_by: str | None = None) -> str:
        """Returns the primary according to node `seen_by`, by default the node that is furthest
        ahead."""
        if seen_by is None:
            seen_by = max(self.running, key=self.height)
        return self._process(seen_by).node.engine.replica.primary

    def is_abstaining(self, name: str) -> bool:
        """Returns whether a running node has stopped voting because its vote record is
        unreliable."""
        process = self.machines[name].process
        return process is not None and process.node.engine.replica.phase == "abstaining"

    def has_transaction(self, name: str, transaction_id: bytes) -> bool:
        """Returns whether a node is running and has committed the transaction."""
        return self.position(name, transaction_id) is not None

    def position(self, name: str, transaction_id: bytes) -> tuple[int, int] | None:
        """Returns a transaction's (block height, index in the block) at node `name`, or None if the
        node is down or has not committed it."""
        process = self.machines[name].process
        return process.store.find_transaction(transaction_id) if process is not None else None

    def state_digest(self, name: str) -> bytes:
        """Returns a digest of the tip and the entire state of a running node."""
        store = self._process(name).store
        tip = store.tip()
        assert tip is not None, "a running node's store has no blocks"
        digest = sha256(tip.header.hash)
        for key, value in store.state.scan(b""):
            digest.update(len(key).to_bytes(4, "big") + key + len(value).to_bytes(4, "big") + value)
        return digest.digest()

    def _process(self, name: str) -> NodeProcess:
        process = self.machines[name].process
        assert process is not None, f"{name} is down"
        return process

    def note(self, kind: EventKind, node: str, *, height: int = -1, note: str = "") -> None:
        self.trace.add(Event(self.loop.now_us, kind, node, height=height, note=note))

    def fault(self, kind: str, node: str, note: str = "") -> None:
        """Counts an injected fault and adds it to the trace."""
        self.trace.faults[kind] += 1
        self.note("fault", node, note=f"{kind} {note}".rstrip())

    def report(self, violation: Violation) -> None:
        """Records a violated invariant and halts the simulation, which then raises it."""
        if self.violation is None:
            self.violation = violation
            self.loop.halt()
            self.note(
                "note", violation.node, note=f"{violation.invariant}: {violation.description}"
            )
