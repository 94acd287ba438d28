"""The observable state of a simulation: its machines, network, virtual time and chain history."""

from hashlib import sha256

from chain.genesis import Parameters
from simulator.checks.parameter_history import ParameterHistory
from simulator.checks.validator_history import ValidatorHistory
from simulator.checks.violation import Violation
from simulator.consortium import Consortium
from simulator.reports.trace import Event, EventKind, Trace
from simulator.runtime.clocks import EPOCH_MS
from simulator.runtime.loop import VirtualLoop
from simulator.runtime.machine import Machine, NodeProcess
from simulator.runtime.network import Network
from simulator.runtime.streams import Streams


class Cluster:
    """The read-only half of `Simulation`, used by observers, adversaries and administrators."""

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
        self.machines: dict[str, Machine] = {}
        self.violation: Violation | None = None

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all machines, including twins."""
        return tuple(self.machines)

    @property
    def byzantine(self) -> set[str]:
        """The members that have a Byzantine machine."""
        return {each.member for each in self.machines.values() if not each.honest}

    @property
    def running(self) -> list[str]:
        """The machines whose node process is up, including paused ones."""
        return [name for name, each in self.machines.items() if each.process is not None]

    @property
    def now_s(self) -> float:
        """Virtual seconds since the simulation started."""
        return self.loop.time()

    @property
    def now_ms(self) -> int:
        """The true virtual time, in Unix milliseconds."""
        return EPOCH_MS + (self.loop.now_us + self.loop.skipped_us) // 1_000

    def signing_ms(self, *nodes: str) -> int:
        """Returns the timestamp that a client of `nodes` signs with: the true time, or their chain
        time if that is later (ADR 0034)."""
        processes = [self.machines[name].process for name in nodes]
        tips = [process.store.tip() for process in processes if process is not None]
        return max([self.now_ms, *(tip.header.timestamp_ms for tip in tips if tip is not None)])

    def height(self, name: str) -> int:
        """Returns the height of a machine's durable tip, even if the machine is down."""
        return self.machines[name].tip[0]

    def heights(self) -> dict[str, int]:
        return {name: self.height(name) for name in self.names}

    def view(self, name: str) -> int:
        return self._process(name).node.engine.replica.view

    def primary(self, seen_by: str | None = None) -> str:
        """Returns the primary according to `seen_by`, by default the highest running node."""
        if seen_by is None:
            seen_by = max(self.running, key=self.height)
        return self._process(seen_by).node.engine.replica.primary

    def is_abstaining(self, name: str) -> bool:
        """Returns whether a node is running but does not vote because it distrusts its record."""
        process = self.machines[name].process
        return process is not None and process.node.engine.replica.phase == "abstaining"

    def has_transaction(self, name: str, transaction_id: bytes) -> bool:
        """Returns whether a node is running and has committed the transaction."""
        return self.position(name, transaction_id) is not None

    def position(self, name: str, transaction_id: bytes) -> tuple[int, int] | None:
        """Returns a transaction's height and index, or None if the node is down or lacks it."""
        process = self.machines[name].process
        return process.store.find_transaction(transaction_id) if process is not None else None

    def state_digest(self, name: str) -> bytes:
        """Returns a digest of the tip and the entire state of a running node."""
        store = self._process(name).store
        tip = store.tip()
        assert tip is not None, "a running node has a tip"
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
        """Records the first violation, which `advance` and `until` then raise."""
        if self.violation is None:
            self.violation = violation
            self.loop.halt()
            self.note(
                "note", violation.node, note=f"{violation.invariant}: {violation.description}"
            )
