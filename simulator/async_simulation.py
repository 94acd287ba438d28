"""The async wrapper around `Simulation` that the `medlock_simulation` pytest fixture provides.

The test runs as a task on the virtual event loop, so every `await` lets virtual time pass.
"""

import asyncio
import io
import math
from collections.abc import Callable, Collection, Coroutine, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Final

from consensus.explain import Stage
from ledger.actions import Action
from simulator.adversary import Adversary
from simulator.campaign import current_commit
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.reports.page import PageInfo, write_page
from simulator.runtime.disk import Loss
from simulator.simulation import WAIT_S, NotReached, Simulation

POLL_S: Final = 0.01
"""How often `AsyncSimulation.until` checks its condition, in virtual seconds."""
CONNECTED_S: Final = 5.0
LAST_EVENTS: Final = 20


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node's consensus status. Only the name and height are set for a stopped node."""

    name: str
    running: bool
    height: int
    """The height of the last committed block."""
    view: int = 0
    """The view of the height being decided."""
    phase: Stage | None = None
    primary: str | None = None
    peers: tuple[str, ...] = ()


class AsyncSimulation(AbstractContextManager["AsyncSimulation"]):
    """A simulated network of `n` nodes named `a`, `b` and so on. It is deterministic per seed."""

    def __init__(
        self,
        n: int,
        seed: int,
        *,
        within_s: float,
        reproduce: str,
        byzantine: Mapping[str, Adversary] | None = None,
        keep_trace: bool = False,
    ) -> None:
        """Creates the network. `within_s` limits the test's duration in virtual seconds, and
        `reproduce` is the command that reruns the test. `timeline` needs `keep_trace`."""
        self.simulation = Simulation(n, seed, byzantine=byzantine, keep_trace=keep_trace)
        self.seed = seed
        self._within_s = within_s
        self._reproduce = reproduce
        try:
            self.simulation.start()
            self.simulation.until(self._all_connected, CONNECTED_S)
        except BaseException:
            self.simulation.close()
            raise

    def _all_connected(self) -> bool:
        others = self.simulation.validators.current.n - 1
        processes = (machine.process for machine in self.simulation.machines.values())
        return all(
            process is not None and len(process.node.connected()) == others for process in processes
        )

    @property
    def names(self) -> tuple[str, ...]:
        return self.simulation.names

    @property
    def quorum(self) -> int:
        """The number of validators needed to decide a block."""
        return self.simulation.validators.current.quorum

    @property
    def now_s(self) -> float:
        """Virtual seconds since the network started."""
        return self.simulation.now_s

    def status(self, name: str) -> NodeStatus:
        process, height = self.simulation.machines[name].process, self.simulation.height(name)
        if process is None:
            return NodeStatus(name, running=False, height=height)
        replica = process.node.engine.replica
        return NodeStatus(
            name,
            running=True,
            height=height,
            view=replica.view,
            phase=replica.phase,
            primary=replica.primary,
            peers=tuple(process.node.connected()),
        )

    def has(self, name: str, submission: Submission) -> bool:
        """Returns whether node `name` is running and the transaction has taken effect there."""
        process = self.simulation.machines[name].process
        position = self.simulation.position(name, submission.id) if submission.id else None
        if process is None or position is None:
            return False
        height, index = position
        results = process.store.results(height)
        return results is not None and results[index].ok

    async def partition(self, *groups: Collection[str], abrupt: bool = False) -> None:
        """Replaces any partition with one in which each node reaches only its own group.

        A node in no group is isolated. Connections time out, or break immediately if `abrupt`.
        """
        self.simulation.partition(*groups, abrupt=abrupt)

    async def heal(self) -> None:
        self.simulation.heal()

    async def crash(self, name: str, loss: Loss = "lost") -> None:
        """Cuts a node's power. `loss` says if unsynced writes are `kept`, `lost` or `torn`."""
        self.simulation.crash(name, loss)

    async def restart(self, *names: str) -> None:
        """Starts the nodes named in the arguments, by default all stopped ones. Raises
        `NotReached` if one fails to start."""
        self.simulation.start(*names)
        for name in names or self.names:
            if name not in self.simulation.running:
                last = [event for event in self.simulation.trace.last() if event.node == name][-1]
                raise NotReached(f"{name} did not start ({last.note}); remove that fault first")

    def transaction(self, member: str, *actions: Action) -> bytes:
        """Returns a transaction signed by `member`, with the actions passed as further arguments.
        By default, it has one action, which registers a new principal."""
        at_ms = self.simulation.signing_ms(*self.simulation.running)
        sender = self.simulation.machines[member].member
        return self.simulation.consortium.transaction(sender, at_ms, *actions)

    async def submit(
        self,
        node: str | None = None,
        *,
        raw: bytes | None = None,
        attachments: tuple[bytes, ...] = (),
    ) -> Submission:
        """Submits the signed transaction `raw` (by default a new one) to `node` (by default a
        random one).

        Returns immediately. Use `acknowledged` to wait for the receipt.
        """
        return self.simulation.submit(node, raw=raw, attachments=attachments)

    async def acknowledged(self, submission: Submission, within_s: float = WAIT_S) -> Submission:
        """Waits until a transaction has taken effect. Raises `NotReached` on a timeout, a rejection
        or an unknown outcome."""

        def is_over() -> bool:
            return submission.state != "pending"

        await self.until(is_over, within_s)
        if submission.state != "acknowledged":
            raise NotReached(f"the transaction is {submission.state}: {submission.error}")
        return submission

    async def advance(self, seconds: float) -> None:
        """Lets virtual time pass, like `asyncio.sleep`."""
        await asyncio.sleep(seconds)

    async def until(self, condition: Callable[[], bool], within_s: float = WAIT_S) -> None:
        """Lets virtual time pass until `condition` is true. Raises `NotReached` on a timeout."""
        if not math.isfinite(within_s):
            raise ValueError("this wait might never end; pass a finite number as within_s")
        end_s = self.now_s + within_s
        while not condition():
            if self.now_s >= end_s:
                raise self.simulation.timeout_error(within_s)
            await asyncio.sleep(POLL_S)

    def drive(self, test: Coroutine[Any, Any, object]) -> None:
        """Runs `test` on the virtual event loop. A failure shows the command that reproduces it."""
        task = self.simulation.loop.create_task(test, name="test")
        try:
            try:
                self.simulation.until(task.done, self._within_s)
            finally:
                self._end(task)
            task.result()
            self.simulation.advance(0)
        except BaseException as failure:  # `pytest.fail` does not raise an `Exception`.
            failure.add_note(self._failure_note(failure))
            raise

    def timeline(self, test: str, failure: BaseException) -> str:
        """Returns an HTML page with the events of the test named `test`, up to its `failure`."""
        trace = self.simulation.trace
        info = PageInfo(
            title=f"{test}, seed {self.seed}",
            lanes={name: machine.honest for name, machine in self.simulation.machines.items()},
            violation=f"{type(failure).__name__}: {failure}",
            reproduce=self._reproduce,
            commit=current_commit(),
            trace_hash=trace.hash,
            last=[str(event) for event in trace.last()],
        )
        page = io.StringIO()
        write_page(list(trace), info, page)
        return page.getvalue()

    def _end(self, task: asyncio.Task[object]) -> None:
        if not task.done():
            task.cancel()
            self.simulation.loop.settle()

    def _failure_note(self, failure: BaseException) -> str:
        kind = "an invariant was violated" if isinstance(failure, Violation) else "last transitions"
        transitions = [event for event in self.simulation.trace.last() if event.what != "status"]
        events = "\n".join(map(str, transitions[-LAST_EVENTS:]))
        return f"{kind}:\n{events}\nmedlock: seed {self.seed}; reproduce: {self._reproduce}"

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.simulation.close()
