"""The simulator's entry point: a cluster with fault injection, clients and invariant checks.

    with Simulation(4, seed=7) as simulation:
        simulation.start()
        simulation.submit("a")
        simulation.partition({"a", "b"}, {"c", "d"})
        simulation.advance(20)
        simulation.heal()
        simulation.until(lambda: simulation.height("c") >= 1)

All methods are synchronous and act at the current virtual time. Only `advance` and `until` let time
pass, and they raise the first `Violation`.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import pairwise, permutations
from types import TracebackType
from typing import Final, Literal, get_args

from chain.genesis import Parameters
from chain.peers import REPLICAS_MAX, node_name
from consensus.messages import Packet, ViewChange
from node.backend import Committed as Place
from node.health.metrics import Metrics
from node.housekeeping import run_housekeeping
from node.operator.errors import OperatorError, UpgradeRequired
from p2p.versions import SoftwareVersion
from simulator.administrators import Administrators
from simulator.adversary import Adversary
from simulator.amendments import Amendments
from simulator.checks.invariants import INVARIANTS
from simulator.checks.observers import Observer
from simulator.clients import Clients, Submission
from simulator.cluster import Cluster, Violation
from simulator.consortium import PARAMETERS, member_names
from simulator.event_dispatcher import EventDispatcher
from simulator.goods import Goods
from simulator.membership import Membership
from simulator.runtime.disk import Loss
from simulator.runtime.filters import Filter
from simulator.runtime.loop import Stuck
from simulator.runtime.machine import Machine, NodeProcess, OldVotes
from simulator.runtime.network import Frame, NetworkConditions
from simulator.runtime.power_loss import PowerCut
from simulator.runtime.shared_results import shared_results
from simulator.runtime.signatures import keyed_hashes
from simulator.runtime.trace import Event, EventKind
from storage.errors import StoreProblem

SAMPLE_S: Final = 1.0
"""The virtual seconds between the periodic checks of invariants (`Observer.sampled`)."""
WAIT_S: Final = 120.0
"""How many virtual seconds `Simulation.until` waits for its condition by default."""


class NotReached(Exception):  # noqa: N818 - named for the condition
    """The condition passed to `until` did not become true in time."""


class Simulation(Cluster):
    """A simulated network of `n` validators. Close it, or use it as a context manager."""

    def __init__(  # noqa: PLR0913 - mostly keyword options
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
        """Creates `n` validators with `first` as the first primary, and `standbys` members that can
        become validators later. `byzantine` maps members to their adversaries. `observers` are told
        about events such as commits, and `invariants` are factories of more observers. `keep_trace`
        keeps all events, not only the latest."""
        # Validate first, while there is nothing to clean up.
        names = member_names(n, standbys)
        unknown = {first}.difference(names[:n]) | {*(byzantine or ())}.difference(names)
        assert not unknown, f"no such member: {sorted(unknown)}"
        with ExitStack() as closing:
            closing.enter_context(keyed_hashes(wanted=not real_signatures))
            closing.enter_context(shared_results())
            super().__init__(
                n,
                seed,
                parameters=parameters,
                first=first,
                standbys=standbys,
                keep_trace=keep_trace,
            )
            closing.callback(self.loop.close)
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
            self.goods = Goods(self.consortium, self.streams["goods"])
            self.observers: list[Observer] = [*(make() for make in invariants), *observers]
            self._listener = EventDispatcher(self, self.observers, self._cut)
            self._clients = Clients(self.loop, self._acknowledged, self.report)
            for name in self.consortium.names:
                self._add_machine(name, name)
            for name, adversary in (byzantine or {}).items():
                self.corrupt(name, adversary)
            for observer in self.observers:
                observer.attach(self)
            self._closing = closing.pop_all()

    @property
    def views_seen(self) -> set[int]:
        """The view numbers seen in a block's certificate or an honest node's ViewChange."""
        return self._listener.views_seen

    def corrupt(self, name: str, adversary: Adversary) -> None:
        """Puts machine `name` under the control of `adversary` from its next start."""
        machine = self.machines[name]
        machine.honest, machine.ignores_own_votes = False, True
        self._adversaries[name] = adversary
        adversary.attach(self, machine, self.streams[f"byzantine/{name}"])

    def runs_during_healing(self, name: str) -> bool:
        """Returns whether machine `name` is Byzantine and keeps attacking once faults end."""
        adversary = self._adversaries.get(name)
        return adversary is not None and adversary.runs_during_healing

    def twin(self, name: str) -> str:
        """Adds a twin, a second machine with the keys of `name`, and returns the twin's name."""
        twin = f"{name}2"
        for machine in (self.machines[name], self._add_machine(twin, name)):
            machine.honest, machine.ignores_own_votes = False, True
        self.show(name, ())
        return twin

    def replica(self, member: str) -> str:
        """Adds a replica of `member`, which is stopped at first, and returns its name."""
        number = 1 + max(
            machine.replica for machine in self.machines.values() if machine.member == member
        )
        if number > REPLICAS_MAX:
            raise ValueError(f"{member} already has {REPLICAS_MAX} replicas")
        return self._add_machine(node_name(member, number), member).name

    def show(self, name: str, to: Collection[str]) -> None:
        """Chooses which of two twins each other machine sees. The machines in `to` connect to the
        machine `name`, and all others connect to its twin."""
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

    # Processes

    def start(self, *names: str) -> None:
        """Starts the given machines, by default all stopped ones. A failed start does not raise."""
        for name in names:
            if self.machines[name].process is not None:
                raise ValueError(f"{name} is already running; crash it before you restart it")
        for name in names or [name for name in self.names if name not in self.running]:
            self._start(self.machines[name])

    restart = start

    def _start(self, machine: Machine) -> None:
        assert machine.process is None, f"{machine.name} is already running"
        machine.failed_to_start = machine.outdated = False
        try:
            process = machine.boot(self.network, self._metrics)
        except (StoreProblem, OSError) as problem:
            machine.failed_to_start = True
            self._end_process(machine, "stop", f"the node refuses to start: {problem}")
            if isinstance(problem, StoreProblem) and machine.is_sound:
                description = f"the node refuses to start although its data is intact: {problem}"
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
        for work in (process.node.run(), run_housekeeping(process.node)):
            task = self.loop.create_task(work, name=machine.name, context=process.context)
            process.tasks.append(task)
            task.add_done_callback(partial(self._task_done, machine, process))
        process.endpoint.stop = partial(self._stopped, machine)
        self.network.join(process.endpoint)
        if adversary is not None:
            adversary.begin()

    def _outdated(self, machine: Machine, error: OperatorError) -> None:
        """Handles a node that stopped with `error` because its software is too old. Reports a
        violation if the software does support the next block's rules."""
        machine.outdated = True
        needed = self.parameters.version_at(machine.height + 1)
        is_due = needed > machine.release.rules_version or not machine.honest
        if not isinstance(error, UpgradeRequired) or not is_due:
            description = f"the node stopped although it supports the next block's rules: {error}"
            self.report(Violation("stopped", machine.name, machine.height, description))

    def install(self, name: str, release: SoftwareVersion) -> None:
        """Installs a software version on `name`, restarting the node if it is running."""
        machine = self.machines[name]
        was_running = machine.process is not None
        if was_running:
            self.crash(name, "kept")
        machine.release = release
        self.fault("install", name, release.name)
        if was_running:
            self.start(name)

    def _restart_running(self, member: str) -> None:
        """Restarts the running machines of `member` so that they reload their keys."""
        for name, machine in self.machines.items():
            if machine.member == member and machine.process is not None:
                self.crash(name, "kept")
                self.start(name)

    def crash(self, name: str, loss: Loss = "lost") -> None:
        """Cuts a machine's power. `loss` says if unsynced writes are `kept`, `lost` or `torn`."""
        machine = self.machines[name]
        if machine.process is None:
            raise ValueError(f"{name} is already down; restart it first")
        if loss not in get_args(Loss):
            raise ValueError(f"{loss!r} is not a kind of data loss; use kept, lost or torn")
        machine.process.power.on = False
        self._loss[name] = loss
        self._cut(machine)

    def crash_after(
        self, name: str, effects: int, kind: str | None = None, loss: Loss = "torn"
    ) -> None:
        """Cuts a machine's power after `effects` more sends, writes, syncs or worker jobs. If
        `kind` is given (`send`, `write`, `sync` or `work`), only operations of that kind count.
        `loss` says whether unsynced writes are `kept`, `lost` or `torn`."""
        process = self.machines[name].process
        assert process is not None, f"{name} is down"
        self._loss[name] = loss
        process.power.crash_after(effects, kind)

    def pause(self, name: str) -> None:
        """Pauses a node, like SIGSTOP."""
        process = self._process(name)
        self.loop.pause(process.owner)
        self.note("pause", name)
        self.network.fall_silent(process.endpoint, lambda: process.alive and process.owner.paused)

    def resume(self, name: str) -> None:
        """Resumes a paused node, like SIGCONT."""
        self.loop.resume(self._process(name).owner)
        self.note("resume", name)
        self.network.dial_all()

    def slow(self, name: str, factor: float) -> None:
        """Slows a machine down by `factor`; 1 restores its normal speed."""
        machine = self.machines[name]
        machine.slowness = factor
        if machine.process is not None:
            machine.process.endpoint.slowness = factor
        self.fault("slow", name, f"{factor:g} times")

    def _cut(self, machine: Machine) -> None:
        """Applies a power loss to the machine's disk and ends its process."""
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
                # Deferred, because the current task may be one of them.
                self.loop.call_soon(task.cancel)
        for observer in self.observers:
            observer.ended(machine, reason)

    def _task_done(self, machine: Machine, process: NodeProcess, task: asyncio.Task[None]) -> None:
        failure = None if task.cancelled() else task.exception()
        if machine.process is not process:
            return  # the process has already ended
        causes = _causes(failure) if failure is not None else []
        reason = (
            "; ".join(f"{type(cause).__name__}: {cause}" for cause in causes)
            or "the node's main task returned"
        )
        if len(causes) == 1 and isinstance(causes[0], UpgradeRequired):
            self._outdated(machine, causes[0])
        elif not causes or not all(isinstance(cause, OSError | StoreProblem) for cause in causes):
            height = process.node.engine.replica.height
            self.report(
                Violation("stopped", machine.name, height, f"the node stopped itself: {reason}")
            )
        self._stopped(machine, reason)

    def _stopped(self, machine: Machine, reason: str) -> None:
        machine.lose_power("kept")
        self._end_process(machine, "stop", reason)

    # Disks and clocks

    def wipe(self, name: str, what: Literal["data", "votes", "all"] = "all") -> None:
        """Deletes a stopped machine's chain ("data"), vote record ("votes") or both ("all")."""
        machine = self._stopped_machine(name)
        if what in {"data", "all"}:
            machine.wipe_data()
        if what in {"votes", "all"}:
            machine.wipe_votes()
        self.fault("wipe", name, what)

    def _stopped_machine(self, name: str) -> Machine:
        machine = self.machines[name]
        assert machine.process is None, f"{name} is running and using its directories"
        return machine

    def back_up(self, name: str) -> None:
        """Saves a copy of a machine's disk for `restore_backup`."""
        self.machines[name].back_up()

    def restore_backup(self, name: str, votes: OldVotes = "kept") -> None:
        """Reverts a stopped machine's disk to its backup. `votes` says how much of the vote record
        reverts with it (see `OldVotes`)."""
        self._stopped_machine(name).restore_backup(votes)
        self.fault("backup restored", name, f"votes {votes}")

    def rot(self, name: str) -> None:
        """Corrupts the vote record or the ledger database of `name`."""
        what = self.machines[name].rot()
        self.fault("bit rot", name, what)

    def fill_disk(self, name: str, *, full: bool = True) -> None:
        """Makes writes fail with ENOSPC, or succeed again if `full` is false."""
        self.machines[name].device.faults.full = full
        self.fault("disk full" if full else "disk space freed", name)

    def fail_syncs(self, name: str, *, fail: bool = True) -> None:
        """Makes syncs fail with EIO, or succeed again if `fail` is false."""
        self.machines[name].device.faults.sync_fails = fail
        self.fault("EIO" if fail else "disk replaced", name)

    def shift_clock(self, name: str, offset_ms: int) -> None:
        """Sets the offset of a machine's wall clock from the true time."""
        self.machines[name].clock.shift(offset_ms)
        self.fault("clock jump", name, f"{offset_ms} ms")

    # Network

    def partition(self, *groups: Collection[str], abrupt: bool = False) -> None:
        """Replaces any partition with one in which each machine reaches only its own group.

        A machine in no group is isolated. Connections time out, or break immediately if `abrupt`.
        """
        group_of: dict[str, int] = {}
        for index, group in enumerate(groups):
            for name in group:
                if group_of.setdefault(self.machines[name].name, index) != index:
                    raise ValueError(f"{name} is in more than one group; list each node once")
        pairs = [
            (name, other)
            for name, other in permutations(self.names, 2)
            if name not in group_of or group_of[name] != group_of.get(other)
        ]
        label = " | ".join("".join(sorted(group)) for group in groups)
        self._cut_links(pairs, label, abrupt=abrupt)

    def isolate(self, *names: str, abrupt: bool = False) -> None:
        """Cuts each of `names` off from all other machines. Connections time out, or break
        immediately if `abrupt`."""
        rest = {name for name in self.names if name not in names}
        self.partition(rest, *({name} for name in names), abrupt=abrupt)

    def cut_one_way(self, source: str, target: str) -> None:
        """Drops frames from `source` to `target`, in addition to any existing partition."""
        self._cut_links([(source, target)], f"{source} ↛ {target}", replace=False)

    def ring(self) -> None:
        """Leaves each machine connected only to its two neighbors."""
        kept = set(map(frozenset, pairwise((*self.names, self.names[0]))))
        pairs = [pair for pair in permutations(self.names, 2) if frozenset(pair) not in kept]
        self._cut_links(pairs, "ring")

    def bridge(self, name: str) -> None:
        """Splits the other machines into two halves that are connected only through `name`."""
        others = [other for other in self.names if other != name]
        half = set(others[: len(others) // 2])
        pairs = [(a, b) for a, b in permutations(others, 2) if (a in half) != (b in half)]
        self._cut_links(pairs, f"bridge {name}")

    def _cut_links(
        self,
        pairs: Sequence[tuple[str, str]],
        label: str,
        *,
        abrupt: bool = False,
        replace: bool = True,
    ) -> None:
        self.trace.faults["partition"] += 1
        self.note("partition", "", note=label)
        if replace:
            self.network.unblock()
        self.network.block(pairs, abrupt=abrupt)

    def heal(self) -> None:
        """Removes all partitions and the message filters added by `drop`."""
        self.network.filters.clear()
        self.network.unblock()
        self.note("heal", "")

    def drop(self, is_lost: Callable[[Frame, Packet | None], bool]) -> None:
        """Drops the frames for which `is_lost` is true, until `heal` is called."""
        self.network.filters.append(lambda frame, _: is_lost(frame, self.network.packet(frame)))
        self.fault("filter", "", str(is_lost) if isinstance(is_lost, Filter) else "")

    # Clients

    def submit(
        self,
        node: str | None = None,
        *,
        raw: bytes | None = None,
        attachments: tuple[bytes, ...] = (),
        attachment_bytes: int = 0,
        supply_event: bool = False,
        by_node_clock: bool = False,
    ) -> Submission:
        """Submits a transaction to `node`, by default a random running one, and does not wait.

        Pass `raw` and `attachments` to submit an existing transaction. Otherwise, one is generated,
        with an attachment if `attachment_bytes` is not 0, or with the next event from `goods` if
        `supply_event` is set. With `by_node_clock`, the client signs with the node's wall time,
        even if that is wrong.
        """
        if node is None:
            if not self.running:
                raise ValueError("all nodes are down; restart one before you submit a transaction")
            node = self.streams["clients"].choice(self.running)
        machine = self.machines[node]
        sender = machine.member
        at_ms = machine.clock.wall_ms() if by_node_clock else self.signing_ms(node)
        if raw is None and supply_event:
            raw, attachments = self.goods.next_transaction(at_ms)
        elif raw is None and attachment_bytes:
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
        """The submissions of clients and administrators that have a receipt, even of a failure."""
        submissions = [*self.submissions, *self.administrators.submissions]
        return [submission for submission in submissions if submission.place is not None]

    # Time

    def advance(self, seconds: float) -> None:
        """Runs the simulation for `seconds` of virtual time. Raises `Violation` if one occurs."""
        self._run(self.loop.now_us + round(seconds * 1e6), None)

    def skip(self, hours: float) -> None:
        """Moves all clocks forward without running anything, which makes long outages cheap.

        Deadlines in the skipped period expire the next time that a node reads its clock.
        """
        self.loop.skipped_us += round(hours * 3_600_000_000)
        self.fault("hours", "", f"{hours:g}")

    def until(self, condition: Callable[[], bool], within_s: float = WAIT_S) -> None:
        """Lets virtual time pass until `condition` is true. Raises `NotReached` after `within_s`,
        or `Violation` if an invariant is violated."""
        if not self._run(self.loop.now_us + round(within_s * 1e6), condition):
            raise self.timeout_error(within_s)

    def timeout_error(self, within_s: float) -> NotReached:
        """Returns the error for a wait that timed out, with a note on which nodes are connected."""
        error = NotReached(
            f"condition not met within {within_s:g} virtual seconds, at {self.now_s:.3f} s"
        )
        for name, machine in self.machines.items():
            if machine.process is None:
                error.add_note(f"{name} is down")
            else:
                peers = ", ".join(machine.process.node.connected())
                error.add_note(f"{name} reaches {peers or 'no other node'}")
        error.add_note(
            f"A block needs {self.validators.current.quorum} connected validators. If there are "
            "fewer, call heal() or restart(). Otherwise, check the condition or raise within_s."
        )
        return error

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
        for submission in self.submissions:
            if submission.state == "pending" and (node := self.machines[submission.node].process):
                self._clients.check_expiry(node, submission)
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
            or signed.sender != machine.peer_name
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

    def close(self) -> None:
        """Stops all nodes, and undoes the patches for fast signatures and cached decoding."""
        with self._closing:
            for machine in self.machines.values():
                if machine.process is not None:
                    machine.process.power.on = False
                    self._end_process(machine, "stop", "the simulation ended")
            with suppress(Stuck):  # already reported as a violation
                self.loop.settle()

    def leaked_tasks(self) -> list[str]:
        """Returns the names of unfinished tasks, which are leaks once all nodes have stopped."""
        return sorted(task.get_name() for task in asyncio.all_tasks(self.loop))

    def __enter__(self) -> Simulation:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()


def _causes(failure: BaseException) -> list[BaseException]:
    """Returns the leaves of an exception group."""
    if isinstance(failure, BaseExceptionGroup):
        return [cause for inner in failure.exceptions for cause in _causes(inner)]
    return [failure]
