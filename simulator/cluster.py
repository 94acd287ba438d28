"""The machines of a consortium, the network between them and virtual time, with all that can be
read from them. `simulator.simulation.Simulation` adds what can be done to them."""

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
    """See the module. Observers, adversaries and administrators work on it."""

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
        """For the arguments see `Simulation`."""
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

    # Who there is.

    @property
    def names(self) -> tuple[str, ...]:
        """All machines, twins included."""
        return tuple(self.machines)

    @property
    def byzantine(self) -> set[str]:
        """Members that lie."""
        return {each.member for each in self.machines.values() if not each.honest}

    @property
    def running(self) -> list[str]:
        """Machines whose process is up (paused ones included)."""
        return [name for name, each in self.machines.items() if each.process is not None]

    # Time.

    @property
    def now_s(self) -> float:
        """Virtual seconds since the beginning."""
        return self.loop.time()

    @property
    def now_ms(self) -> int:
        """UTC milliseconds, of a clock that is right."""
        return EPOCH_MS + (self.loop.now_us + self.loop.skipped_us) // 1_000

    def signing_ms(self, *nodes: str) -> int:
        """When a client says that it signs, who asks `nodes` for the time of their chain before: by
        its own clock, or by the chain's time where that is ahead (ADR 0034)."""
        processes = [self.machines[name].process for name in nodes]
        tips = [process.store.tip() for process in processes if process is not None]
        return max([self.now_ms, *(tip.header.timestamp_ms for tip in tips if tip is not None)])

    # What can be seen.

    def height(self, name: str) -> int:
        """The durable tip of `name`, up or down."""
        return self.machines[name].tip[0]

    def heights(self) -> dict[str, int]:
        """All of them."""
        return {name: self.height(name) for name in self.names}

    def view(self, name: str) -> int:
        """The view in which `name` is."""
        return self._process(name).node.engine.replica.view

    def primary(self, seen_by: str | None = None) -> str:
        """The primary, as `seen_by` (by default the highest running node) sees it."""
        if seen_by is None:
            seen_by = max(self.running, key=self.height)
        return self._process(seen_by).node.engine.replica.primary

    def is_abstaining(self, name: str) -> bool:
        """True where `name` runs without trusting its vote record."""
        process = self.machines[name].process
        return process is not None and process.node.engine.replica.phase == "abstaining"

    def has_transaction(self, name: str, transaction_id: bytes) -> bool:
        """True where `name` is up and holds the transaction in a block."""
        return self.position(name, transaction_id) is not None

    def position(self, name: str, transaction_id: bytes) -> tuple[int, int] | None:
        """Height and index of the transaction, where `name` is up and holds it in a block."""
        process = self.machines[name].process
        return process.store.find_transaction(transaction_id) if process is not None else None

    def state_digest(self, name: str) -> bytes:
        """A digest of the whole state and the tip of a running node, by the shipped store."""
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

    # Words.

    def note(self, kind: EventKind, node: str, *, height: int = -1, note: str = "") -> None:
        """Adds an event to the trace."""
        self.trace.add(Event(self.loop.now_us, kind, node, height=height, note=note))

    def fault(self, kind: str, node: str, note: str = "") -> None:
        """Counts a fault that is injected, and adds it to the trace."""
        self.trace.faults[kind] += 1
        self.note("fault", node, note=f"{kind} {note}".rstrip())

    def report(self, violation: Violation) -> None:
        """Remembers the first violation; `advance` and `until` raise it."""
        if self.violation is None:
            self.violation = violation
            self.loop.halt()
            self.note(
                "note", violation.node, note=f"{violation.invariant}: {violation.description}"
            )
