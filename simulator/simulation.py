"""A simulation: a consortium's machines, the network between them, virtual time, and the invariants.

    with Simulation(4, seed=7) as simulation:
        simulation.start()
        simulation.submit("a")
        simulation.partition({"a", "b"}, {"c", "d"})
        simulation.advance(20)
        simulation.heal()
        simulation.until(lambda: simulation.height("c") >= 1)

Everything is synchronous: calls act at the present virtual moment, `advance` and `until` let time
pass. They raise the first violated invariant as a `Violation`.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from types import TracebackType
from typing import Final, Literal

from chain.genesis import Parameters
from consensus.messages import Packet, ViewChange
from node.backend import Committed as Place
from node.metrics import Metrics
from node.operator.errors import OperatorError, UpgradeRequired
from p2p.versions import SoftwareVersion
from simulator.administrators import Administrators
from simulator.amendments import Amendments
from simulator.checks.invariants import INVARIANTS
from simulator.checks.observers import Observer
from simulator.checks.violation import Violation
from simulator.clients import Clients, Submission
from simulator.cluster import Cluster
from simulator.consortium import PARAMETERS, member_names
from simulator.event_dispatcher import EventDispatcher
from simulator.faults import topologies
from simulator.faults.byzantine import Adversary
from simulator.faults.filters import Filter
from simulator.membership import Membership
from simulator.reports.trace import Event, EventKind
from simulator.runtime.decoding import packets_decoded_once
from simulator.runtime.disk import Loss
from simulator.runtime.loop import Stuck
from simulator.runtime.machine import Machine, NodeProcess, OldVotes
from simulator.runtime.network import Frame, NetworkConditions
from simulator.runtime.power_loss import PowerCut
from simulator.runtime.signatures import keyed_hashes
from storage.errors import StoreProblem

SAMPLE_S: Final = 1.0
"""How often what grows is looked at."""
WAIT_S: Final = 120.0
"""How long `until` waits unless told otherwise."""


class NotReached(Exception):  # noqa: N818 - what did not happen
    """A condition that `until` waited for did not come."""


class Simulation(Cluster):
    """See the module. Close it, or use it as a context manager."""

    def __init__(  # noqa: PLR0913 - all that a simulation begins with, each by name
        self,
        n: int = 4,
        seed: int | str = 0,
        *,
        parameters: Parameters = PARAMETERS,
        conditions: NetworkConditions | None = None,
        byzantine: Mapping[str, Adversary] | None = None,
        observers: Iterable[Observer] = (),
        invariants: Iterable[Callable[[], Observer]] = INVARIANTS,
        keep_trace: bool = False,
        real_signatures: bool = False,
        first: str = "a",
        standbys: int = 0,
    ) -> None:
        """`byzantine` names the members that lie, and how. `keep_trace` keeps every event. `first`
        is the primary of the first height. `standbys` more members have a machine and no seat; what
        becomes of them is `membership`'s affair."""
        # Before there is anything to close.
        names = member_names(n, standbys)
        unknown = {first}.difference(names[:n]) | {*(byzantine or ())}.difference(names)
        assert not unknown, f"no such member: {sorted(unknown)}"
        self._closing = ExitStack()
        self._closing.enter_context(keyed_hashes(wanted=not real_signatures))
        self._closing.enter_context(packets_decoded_once())
        super().__init__(
            n, seed, parameters=parameters, first=first, standbys=standbys, keep_trace=keep_trace
        )
        self.network.conditions = conditions or NetworkConditions()
        self.network.on_send = self._sent
        self.network.on_penalty = self._penalized
        self.submissions: list[Submission] = []
        self._adversaries: dict[str, Adversary] = {}
        self._metrics = Metrics()
        self._views: dict[str, tuple[int, int]] = {}
        self._loss: dict[str, Loss] = {}
        self._sampled_us = 0
        self.administrators = Administrators(self, self.deliver)
        self.membership = Membership(self, self.administrators, self._restart_running)
        self.amendments = Amendments(self, self.administrators)
        self.observers: list[Observer] = [*(make() for make in invariants), *observers]
        self._listener = EventDispatcher(self, self.observers, self._cut)
        self._clients = Clients(self.loop, self._acknowledged, self.report)
        for name in self.consortium.names:
            self._add_machine(name, name)
        for name, adversary in (byzantine or {}).items():
            self.corrupt(name, adversary)
        for observer in self.observers:
            observer.attach(self)

    # Who there is.

    @property
    def views_seen(self) -> set[int]:
        """The views of all certificates."""
        return self._listener.views_seen

    def corrupt(self, name: str, adversary: Adversary) -> None:
        """`name` lies from its next start on."""
        machine = self.machines[name]
        machine.honest, machine.ignores_own_votes = False, True
        self._adversaries[name] = adversary
        adversary.attach(self, machine, self.streams[f"byzantine/{name}"])

    def runs_during_healing(self, name: str) -> bool:
        """Whether `name` goes on while the rest of the network heals."""
        adversary = self._adversaries.get(name)
        return adversary is not None and adversary.runs_during_healing

    def twin(self, name: str) -> str:
        """A second machine with the same key, as honest as the first; returns its name. Others see
        one of the two each: see `show`."""
        twin = f"{name}2"
        for machine in (self.machines[name], self._add_machine(twin, name)):
            machine.honest, machine.ignores_own_votes = False, True
        self.show(name, ())
        return twin

    def show(self, name: str, to: Collection[str]) -> None:
        """Of the twins `name` and `name`2 the first is seen by `to`, the second by the others."""
        hidden = {frozenset((name, f"{name}2"))}
        for other in self.names:
            if other not in {name, f"{name}2"}:
                hidden.add(frozenset((other, f"{name}2" if other in to else name)))
        self.network.set_apart(hidden)

    def _add_machine(self, name: str, member: str) -> Machine:
        machine = self.machines[name] = Machine(
            name,
            member,
            genesis=self.genesis,
            keyring=self.consortium.keys[member],
            loop=self.loop,
            rng=self.streams[f"machine/{name}"],
            listener=self._listener,
        )
        return machine

    # Processes.

    def start(self, *names: str) -> None:
        """Starts these, or all that are down. One that refuses leaves a "stop" in the trace."""
        for name in names or [each for each in self.names if each not in self.running]:
            self._start(self.machines[name])

    restart = start

    def _start(self, machine: Machine) -> None:
        assert machine.process is None, f"{machine.name} is up"
        machine.failed_to_start = machine.outdated = False
        try:
            process = machine.boot(self.network, self._metrics)
        except (StoreProblem, OSError) as problem:
            machine.failed_to_start = True
            self._end_process(machine, "stop", f"refuses to start: {problem}")
            if isinstance(problem, StoreProblem) and machine.is_sound:
                description = f"refuses to start, though nothing synced was lost: {problem}"
                self.report(Violation("stopped", machine.name, machine.height, description))
            return
        except OperatorError as error:
            self._outdated(machine, error)
            self._end_process(machine, "stop", str(error))
            return
        except PowerCut:
            return
        height, block_hash = machine.tip
        self.note("start", machine.name, height=height)
        for observer in self.observers:
            observer.started(machine, height, block_hash)
        machine.data_lost = False
        adversary = self._adversaries.get(machine.name)
        if adversary is not None:
            process.endpoint.rewrite = adversary.outgoing
        for work in (process.node.run(), process.node.run_housekeeping()):
            task = self.loop.create_task(work, name=machine.name, context=process.context)
            process.tasks.append(task)
            task.add_done_callback(partial(self._task_done, machine, process))
        process.endpoint.stop = partial(self._stopped, machine)
        self.network.join(process.endpoint)
        if adversary is not None:
            adversary.begin()

    def _outdated(self, machine: Machine, error: OperatorError) -> None:
        """The only thing that a simulated node may ask of its operator is a release with the rules
        of its next block."""
        machine.outdated = True
        needed = self.parameters.version_at(machine.height + 1)
        is_due = needed > machine.release.rules_version or not machine.honest
        if not isinstance(error, UpgradeRequired) or not is_due:
            description = f"ended, though it has the rules of its next block: {error}"
            self.report(Violation("stopped", machine.name, machine.height, description))

    def install(self, name: str, release: SoftwareVersion) -> None:
        """`name` has `release` from now on. A node that runs is restarted for it."""
        machine = self.machines[name]
        was_running = machine.process is not None
        if was_running:
            self.crash(name, "kept")
        machine.release = release
        self.fault("install", name, release.name)
        if was_running:
            self.start(name)

    def _restart_running(self, member: str) -> None:
        """So that the machines of `member` load the keys that are there now."""
        for name, machine in self.machines.items():
            if machine.member == member and machine.process is not None:
                self.crash(name, "kept")
                self.start(name)

    def crash(self, name: str, loss: Loss = "lost") -> None:
        """The machine of `name` loses power now. `loss`: what becomes of its unsynced writes."""
        machine = self.machines[name]
        assert machine.process is not None, f"{name} is down already"
        machine.process.power.on = False
        self._loss[name] = loss
        self._cut(machine)

    def crash_after(
        self, name: str, effects: int, kind: str | None = None, loss: Loss = "torn"
    ) -> None:
        """It will lose power right before its effect number `effects` from now (0: the next),
        counting all, or only those of `kind`: "send", "write", "sync", "work"."""
        process = self.machines[name].process
        assert process is not None, f"{name} is down"
        self._loss[name] = loss
        process.power.crash_after(effects, kind)

    def pause(self, name: str) -> None:
        """SIGSTOP."""
        process = self._process(name)
        self.loop.pause(process.owner)
        self.note("pause", name)
        self.network.fall_silent(process.endpoint, lambda: process.alive and process.owner.paused)

    def resume(self, name: str) -> None:
        """SIGCONT."""
        self.loop.resume(self._process(name).owner)
        self.note("resume", name)
        self.network.dial_all()

    def slow(self, name: str, factor: float) -> None:
        """Everything that `name` does takes `factor` times as long; 1 ends it."""
        machine = self.machines[name]
        machine.slowness = factor
        if machine.process is not None:
            machine.process.endpoint.slowness = factor
        self.fault("slow", name, f"{factor:g} times")

    def _cut(self, machine: Machine) -> None:
        """The power is gone: what runs is cleared away, the disk forgets."""
        torn = machine.lose_power(self._loss.pop(machine.name, "torn"))
        if torn:
            self.trace.faults["torn write"] += torn
        self.trace.faults["crash"] += 1
        self._end_process(machine, "crash", "torn" if torn else "")

    def _end_process(self, machine: Machine, kind: EventKind, reason: str) -> None:
        process, machine.process = machine.process, None
        self.note(kind, machine.name, note=reason)
        if process is not None:
            process.power.on = False
            self.loop.resume(process.owner)
            self.network.leave(process.endpoint)
            for task in process.tasks:
                # Later, for this may be one of them.
                self.loop.call_soon(task.cancel)
        for observer in self.observers:
            observer.ended(machine, reason)

    def _task_done(self, machine: Machine, process: NodeProcess, task: asyncio.Task[None]) -> None:
        failure = None if task.cancelled() else task.exception()
        if machine.process is not process:
            return  # it is over, and its tasks are being cleared away
        causes = _causes(failure) if failure is not None else []
        reason = "; ".join(f"{type(each).__name__}: {each}" for each in causes) or "it returned"
        if len(causes) == 1 and isinstance(causes[0], OperatorError):
            self._outdated(machine, causes[0])
        elif not causes or not all(isinstance(each, OSError | StoreProblem) for each in causes):
            height = process.node.engine.replica.height
            self.report(Violation("stopped", machine.name, height, f"ended by itself: {reason}"))
        self._stopped(machine, reason)

    def _stopped(self, machine: Machine, reason: str) -> None:
        machine.lose_power("kept")
        self._end_process(machine, "stop", reason)

    # Disks and clocks.

    def wipe(self, name: str, what: Literal["data", "votes", "all"] = "all") -> None:
        """Deletes directories of a machine that is down."""
        machine = self._stopped_machine(name)
        if what in {"data", "all"}:
            machine.wipe_data()
        if what in {"votes", "all"}:
            machine.wipe_votes()
        self.fault("wipe", name, what)

    def _stopped_machine(self, name: str) -> Machine:
        machine = self.machines[name]
        assert machine.process is None, f"{name} is up: its directories are in use"
        return machine

    def back_up(self, name: str) -> None:
        """A copy of everything on the disk of `name`, as of now, for `restore_backup`."""
        self.machines[name].back_up()

    def restore_backup(self, name: str, votes: OldVotes = "kept") -> None:
        """The disk of a machine that is down becomes what `back_up` copied; see `OldVotes`."""
        self._stopped_machine(name).restore_backup(votes)
        self.fault("backup restored", name, f"votes {votes}")

    def rot(self, name: str) -> None:
        """A bit flips in some file or database of `name`."""
        what = self.machines[name].rot()
        self.fault("bit rot", name, what)

    def fill_disk(self, name: str, *, full: bool = True) -> None:
        """ENOSPC from now on, or no longer."""
        self.machines[name].device.faults.full = full
        self.fault("disk full" if full else "disk has room", name)

    def fail_syncs(self, name: str, *, fail: bool = True) -> None:
        """EIO on every sync from now on, or no longer."""
        self.machines[name].device.faults.sync_fails = fail
        self.fault("EIO" if fail else "disk replaced", name)

    def shift_clock(self, name: str, offset_ms: int) -> None:
        """The wall clock of `name` is that far from the simulation's."""
        self.machines[name].clock.shift(offset_ms)
        self.fault("clock jump", name, f"{offset_ms} ms")

    # The network.

    def partition(self, *groups: Collection[str], abrupt: bool = False) -> None:
        """Only members of one group hear each other; who is in none hears nobody. Replaces earlier
        partitions. `abrupt` breaks connections at once, else they fall silent first."""
        shape = " | ".join("".join(sorted(group)) for group in groups)
        self._cut_links(topologies.apart(self.names, groups), shape, abrupt=abrupt)

    def isolate(self, *names: str, abrupt: bool = False) -> None:
        """Each of these hears nobody and is heard by nobody."""
        rest = {each for each in self.names if each not in names}
        self.partition(rest, *({name} for name in names), abrupt=abrupt)

    def cut_one_way(self, source: str, target: str) -> None:
        """`target` no longer hears `source`; in addition to what is cut already."""
        self._cut_links([(source, target)], f"{source} ↛ {target}", replace=False)

    def ring(self) -> None:
        """Each hears its two neighbours only."""
        self._cut_links(topologies.ring(self.names), "ring")

    def bridge(self, name: str) -> None:
        """Two halves that hear each other only by `name`."""
        self._cut_links(topologies.bridge(self.names, name), f"bridge {name}")

    def _cut_links(
        self,
        pairs: Sequence[tuple[str, str]],
        shape: str,
        *,
        abrupt: bool = False,
        replace: bool = True,
    ) -> None:
        self.trace.faults["partition"] += 1
        self.note("partition", "", note=shape)
        if replace:
            self.network.unblock()
        self.network.block(pairs, abrupt=abrupt)

    def heal(self) -> None:
        """Every partition, block and filter ends."""
        self.network.filters.clear()
        self.network.unblock()
        self.note("heal", "")

    def drop(self, is_lost: Callable[[Frame, Packet | None], bool]) -> None:
        """Frames for which `is_lost` is true never arrive, until `heal`."""
        self.network.filters.append(lambda frame, _: is_lost(frame, self.network.packet(frame)))
        self.fault("filter", "", str(is_lost) if isinstance(is_lost, Filter) else "")

    # Clients.

    def submit(
        self,
        node: str | None = None,
        *,
        raw: bytes | None = None,
        attachments: tuple[bytes, ...] = (),
        attachment_bytes: int = 0,
        by_node_clock: bool = False,
    ) -> Submission:
        """A client hands a transaction to `node` (by default a running one) and waits for the
        receipt while time passes. `raw` and `attachments` repeat one that was signed before.
        `by_node_clock`: the client has the time from where the node has it, however wrong."""
        if node is None:
            node = self.streams["clients"].choice(self.running)
        machine = self.machines[node]
        sender = machine.member
        at_ms = machine.clock.wall_ms() if by_node_clock else self.signing_ms(node)
        if raw is None and attachment_bytes:
            raw, content = self.consortium.with_attachment(sender, at_ms, attachment_bytes)
            attachments = (content,)
        elif raw is None:
            raw = self.consortium.transaction(sender, at_ms)
        self.consortium.signed.add(raw)
        submission = Submission(node, raw, attachments)
        self.submissions.append(submission)
        self.deliver(submission)
        return submission

    def deliver(self, submission: Submission) -> None:
        """A client gives what was signed to its node."""
        self.note("submit", submission.node, note=submission.name)
        process = self.machines[submission.node].process
        if process is None:
            submission.state, submission.error = "unknown", "the node is down"
        else:
            self._clients.deliver(process, submission)

    def _acknowledged(self, submission: Submission, place: Place) -> None:
        self.note("acknowledge", submission.node, height=place.height, note=submission.name)

    @property
    def acknowledged(self) -> list[Submission]:
        """What clients and administrators hold a receipt for."""
        submissions = [*self.submissions, *self.administrators.submissions]
        return [each for each in submissions if each.state == "acknowledged"]

    # Time.

    def advance(self, seconds: float) -> None:
        """Lets time pass. Raises `Violation`."""
        self._run(self.loop.now_us + round(seconds * 1e6), None)

    def skip(self, hours: float) -> None:
        """So much time passes, and nothing happens: all clocks go on, and whatever waits for a
        moment meanwhile finds, once time passes again, that it is over. An outage of days costs no
        more than one of seconds."""
        self.loop.skipped_us += round(hours * 3_600_000_000)
        self.fault("hours", "", f"{hours:g}")

    def until(self, condition: Callable[[], bool], within_s: float = WAIT_S) -> None:
        """Lets time pass until `condition` holds. Raises `NotReached`, `Violation`."""
        if not self._run(self.loop.now_us + round(within_s * 1e6), condition):
            raise NotReached(f"not within {within_s:g} virtual seconds, at {self.now_s:.3f} s")

    def _run(self, until_us: int, condition: Callable[[], bool] | None) -> bool:
        self._check()
        while True:
            stop_us = min(until_us, self._sampled_us + round(SAMPLE_S * 1e6))
            try:
                reached = self.loop.run_until(stop_us, condition)
            except Stuck as stuck:
                self.report(Violation("stuck", "", -1, str(stuck)))
                reached = False
            self._check()
            if reached:
                return True
            if self.loop.now_us >= self._sampled_us + round(SAMPLE_S * 1e6):
                self._sample()
            if self.loop.now_us >= until_us:
                return False

    def _sample(self) -> None:
        self._sampled_us = self.loop.now_us
        for observer in self.observers:
            observer.sampled()
        self._check()

    def _check(self) -> None:
        if self.loop.failures:
            context = self.loop.failures.pop(0)
            failure = context.get("exception")
            if not isinstance(failure, PowerCut):
                description = f"{context.get('message')}: {failure!r}"
                self.report(Violation("stopped", "", -1, description))
        if self.violation is not None:
            raise self.violation

    def _sent(self, frame: Frame, packet: Packet) -> None:
        machine = self.machines[frame.source]
        process, signed = machine.process, packet.signed
        if (
            process is None
            or signed.sender != machine.member
            or signed.signature in process.sent_signatures
        ):
            return
        process.sent_signatures.add(signed.signature)
        message = signed.message
        if isinstance(message, ViewChange) and machine.honest:
            at = (message.height, message.view)
            if self._views.get(machine.name, (0, 0)) < at:
                self._views[machine.name] = at
                self.views_seen.add(message.view)
                self.trace.add(Event(self.loop.now_us, "view", machine.name, "", "", *at))
        for observer in self.observers:
            observer.sent(machine, signed)

    def _penalized(self, by: str, member: str, reason: str) -> None:
        self.trace.faults["penalty"] += 1
        for observer in self.observers:
            observer.penalized(self.machines[by], member, reason)

    # The end.

    def close(self) -> None:
        """Ends every process and gives back what was laid over the libraries."""
        for machine in self.machines.values():
            if machine.process is not None:
                machine.process.power.on = False
                self._end_process(machine, "stop", "the simulation ends")
        with suppress(Stuck):  # it was reported when it came
            self.loop.settle()
        self._closing.close()
        self.loop.close()

    def leaked_tasks(self) -> list[str]:
        """Tasks that still run when every life has ended, whoever began them: leaks."""
        return sorted(task.get_name() for task in asyncio.all_tasks(self.loop))

    def __enter__(self) -> "Simulation":
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()


def _causes(failure: BaseException) -> list[BaseException]:
    """The leaves of an exception group."""
    if isinstance(failure, BaseExceptionGroup):
        return [cause for each in failure.exceptions for cause in _causes(each)]
    return [failure]
