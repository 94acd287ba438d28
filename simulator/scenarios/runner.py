"""Runs a scenario: performs each event at its time or protocol step, then checks expectations."""

from collections.abc import Callable, Iterable
from copy import copy
from dataclasses import replace as with_fields
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from chain.certificate import Commit
from consensus.messages import NewView, Prepare, PrePrepare, Signed, ViewChange
from simulator.checks.observers import Observer
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.consortium import PARAMETERS
from simulator.faults.adversaries import ADVERSARIES
from simulator.faults.chaos import Chaos, repair
from simulator.faults.swarm import TWINS
from simulator.membership import ChangeKind
from simulator.run import (
    DecisionViews,
    Outcome,
    conclude,
    heal_core,
    honest_known_nodes,
    require_clean_shutdown,
    require_convergence,
    require_liveness,
    require_quorum_recovery,
)
from simulator.runtime.filters import Filter
from simulator.runtime.machine import Committed, Machine
from simulator.scenarios.scenario import ROLES, SAME, Scenario, ScenarioEvent, When
from simulator.simulation import Simulation

_STEPS: Final = {
    PrePrepare: "proposed",
    Prepare: "accepted",
    Commit: "prepared",
    ViewChange: "view_change",
    NewView: "new_view",
}
"""The consensus step, as named in scenario files, that sending each message type stands for."""
_NEED_RUNNING_NODE: Final = {"crash", "pause", "resume"}
_NEED_STOPPED_NODE: Final = {"wipe", "restore_backup"}
_VALIDATOR_CHANGES: Final[dict[str, ChangeKind]] = {"admit": "admit", "remove": "remove"}


def play(
    scenario: Scenario,
    seed: int,
    *,
    actions: ScenarioActions | None = None,
    observers: Iterable[Observer] = (),
    keep_trace: bool = False,
    real_signatures: bool = False,
    finished: Callable[[Simulation], None] = lambda _: None,
) -> Outcome:
    """Runs `scenario` with `seed`, and calls `finished` with the simulation before closing it.

    An event that never fires or is impossible at its time makes the run fail. To allow such events,
    pass your own `ScenarioActions` as `actions`, and read them from its `skipped` list.
    """
    views, is_strict = DecisionViews(), actions is None
    actions = actions or ScenarioActions(scenario)
    parameters = replace(
        PARAMETERS,
        timeout_base_ms=scenario.timeout_base_ms,
        timeout_ms_max=max(scenario.timeout_ms_max, scenario.timeout_base_ms),
    )
    simulation = Simulation(
        scenario.nodes,
        seed,
        parameters=parameters,
        conditions=copy(scenario.conditions),
        observers=(views, actions, *observers),
        keep_trace=keep_trace,
        real_signatures=real_signatures,
        standbys=scenario.standbys,
    )
    outcome = Outcome(seed, scenario.nodes, scenario=str(scenario.path))
    expected = str(scenario.expectations.get("violation", ""))
    try:
        _play(simulation, scenario, actions, views)
        if expected:
            outcome.invariant = "expectation"
            outcome.violation = (
                f"{scenario.path}: the expected violation of {expected} did not occur"
            )
    except Violation as violation:
        if violation.invariant != expected:
            outcome.invariant, outcome.violation = violation.invariant, str(violation)
            outcome.last = list(map(str, simulation.trace.last()))
    finally:
        with simulation:
            conclude(simulation, outcome)
            finished(simulation)
    if is_strict and outcome.passed and not expected:
        for event, cause in actions.skipped:
            outcome.harness_error = f"{scenario.path}:{event.line}: {event.action}: {cause}"
            break
    return outcome


def _play(
    simulation: Simulation, scenario: Scenario, actions: ScenarioActions, views: DecisionViews
) -> None:
    if scenario.swarm is not None:
        conditions, chaos_s = copy(scenario.conditions), scenario.seconds
        profile = with_fields(scenario.swarm, conditions=conditions, chaos_s=chaos_s)
        chaos = Chaos(simulation, profile)
        chaos.prepare()
        simulation.start()
        chaos.run()
    else:
        _perform_events(simulation, scenario, actions)
    for observer in simulation.observers:
        observer.healing_started()
    _check_expectations(simulation, scenario, views)


def _perform_events(simulation: Simulation, scenario: Scenario, actions: ScenarioActions) -> None:
    for member, count in scenario.replicas.items():
        for _ in range(count):
            simulation.replica(member)
    for name, kind in scenario.byzantine.items():
        if kind == TWINS:
            simulation.twin(name)
        else:
            simulation.corrupt(name, ADVERSARIES[kind]())
    for name, drift_ppm in scenario.drift_ppm.items():
        simulation.machines[name].clock.drift_ppm = drift_ppm
    simulation.start()
    for event in sorted(
        (event for event in scenario.events if event.at_s is not None),
        key=lambda event: event.at_s or 0.0,
    ):
        assert event.at_s is not None, "a timed event must have a time"
        _advance_to(simulation, event.at_s)
        actions.do(event)
    _advance_to(simulation, scenario.seconds)


def _advance_to(simulation: Simulation, at_s: float) -> None:
    """Advances virtual time to `at_s`. If that time has been reached, runs no callbacks, so that
    nothing happens between scenario events that have the same time."""
    if at_s > simulation.now_s:
        simulation.advance(at_s - simulation.now_s)


def _check_expectations(simulation: Simulation, scenario: Scenario, views: DecisionViews) -> None:
    expected = scenario.expectations
    honest = honest_known_nodes(simulation)
    lowest = min((simulation.height(name) for name in honest), default=0)
    decided = max(views.highest.values(), default=0)
    unanswered = sum(submission.state != "acknowledged" for submission in simulation.submissions)
    receipts = len(simulation.submissions) - unanswered
    undecided = [f"{change.kind} {change.member}" for change in simulation.membership.pending]
    facts: dict[str, tuple[Callable[[Any], bool], str]] = {
        "height_at_least": (lambda most: lowest >= most, f"a running node is at height {lowest}"),
        "acknowledged_at_least": (lambda least: receipts >= least, f"{receipts} receipts"),
        "all_acknowledged": (
            lambda _: unanswered == 0,
            f"{unanswered} transactions have no receipt",
        ),
        "view_at_least": (
            lambda least: max(simulation.views_seen, default=0) >= least,
            f"views {sorted(simulation.views_seen)} were seen",
        ),
        "decided_view_at_most": (lambda most: decided <= most, f"decided in view {decided}"),
        "converged": (
            lambda _: len({simulation.state_digest(name) for name in honest}) <= 1,
            f"the running nodes are at different heights: {simulation.heights()}",
        ),
        "validators": (
            lambda names: sorted(names) == list(simulation.validators.current.members),
            f"the validators are {', '.join(simulation.validators.current.members)}",
        ),
        "changes_decided": (lambda _: not undecided, f"not decided: {', '.join(undecided)}"),
    }
    for name, value in expected.items():
        if name in facts and not facts[name][0](value):
            raise Violation("expectation", "", lowest, f"{name} = {value}: {facts[name][1]}")
    if expected.get("live") or expected.get("quorum_recovery"):
        core = heal_core(simulation)
        require_liveness(simulation, core, views)
        require_convergence(simulation)
        if expected.get("quorum_recovery"):
            require_quorum_recovery(simulation)
        require_clean_shutdown(simulation)


class ScenarioActions(Observer):
    """Performs the events of a scenario, including those triggered by a protocol step."""

    simulation: Simulation

    def __init__(self, scenario: Scenario) -> None:
        self.waiting = [event for event in scenario.events if event.when is not None]
        self._left = list(scenario.events)
        self._followers = [event for event in scenario.events if event.after]
        self._impossible: list[tuple[ScenarioEvent, str]] = []
        self._submitted: dict[str, Submission] = {}
        self.is_over = False

    def healing_started(self) -> None:
        self.is_over = True

    @property
    def skipped(self) -> list[tuple[ScenarioEvent, str]]:
        """The events that were not performed, with the reasons; impossible ones come first."""
        never = "the step that this event waits for was never reached"
        unfollowed = "the event that this one follows fired too late or never"
        left = [(event, never if event.when else unfollowed) for event in self._left]
        return self._impossible + left

    def sent(self, machine: Machine, signed: Signed) -> None:
        step = _STEPS.get(type(signed.message))
        if step is not None and self.waiting:
            self._on_step(machine, step, signed.message.height, signed.message.view)

    def committed(self, machine: Machine, committed: Committed) -> None:
        certificate = committed.certificate
        self._on_step(machine, "committed", certificate.height, certificate.view)

    def _on_step(self, machine: Machine, step: str, height: int, view: int) -> None:
        if self.is_over:
            return
        for event in list(self.waiting):
            when = event.when
            assert when is not None, "a waiting event must have a trigger"
            if _matches(when, machine, step, height, view):
                self.waiting.remove(event)
                self.do(event, machine.name)

    def do(self, event: ScenarioEvent, context_node: str | None = None) -> None:
        """Performs a scenario's `event`.

        `context_node` is the node that triggered the event, or that the preceding event acted on.
        It is used if the scenario file gives the event's node as "same" or "any".
        """
        simulation, arguments = self.simulation, dict(event.arguments)
        self._left.remove(event)
        wanted = arguments.pop("node", None)
        node = self._resolve_node(wanted, context_node) if wanted else ""
        for follower in self._followers:
            if follower.after == event.id:
                # A timer that is due after the scenario ends simply never fires.
                simulation.loop.call_later(
                    follower.delay_s, partial(self._do_later, follower, node)
                )
        action = getattr(self, f"_{event.action}", None)
        if wanted and not node:
            self._impossible.append((event, f"no node is {wanted} at that time"))
        elif cause := self._why_impossible(event.action, node):
            self._impossible.append((event, cause))
        elif event.action == "submit":
            self._submit(node, arguments, event.id)
        elif action is not None:
            action(node, arguments)
        elif node:
            getattr(simulation, event.action)(node, **arguments)
        else:
            getattr(simulation, event.action)(**arguments)

    def _do_later(self, event: ScenarioEvent, context_node: str) -> None:
        if not self.is_over:
            self.do(event, context_node)

    def _why_impossible(self, action: str, node: str) -> str:
        """Returns the reason why `action` is impossible now, or "" if it is possible."""
        machine = self.simulation.machines.get(node)
        if machine is None:
            return ""
        is_up, votes = (
            machine.process is not None,
            machine.member in self.simulation.validators.current,
        )
        causes = (
            (action in _NEED_RUNNING_NODE and not is_up, "is down at that time"),
            (
                action in _NEED_STOPPED_NODE and is_up,
                "is running at that time and using its directories",
            ),
            (action == "restore_backup" and not machine.has_backup, "has no backup at that time"),
            (action in {"restart", "repair"} and is_up, "is running at that time"),
            (action == "admit" and votes, "is already a validator at that time"),
            (action == "remove" and not votes, "is not a validator at that time"),
            (self._exceeds_f(action, machine.member), "could leave more than f validators faulty"),
        )
        return next((f"{node} {cause}" for applies, cause in causes if applies), "")

    def _exceeds_f(self, action: str, member: str) -> bool:
        kind = _VALIDATOR_CHANGES.get(action)
        membership, byzantine = self.simulation.membership, self.simulation.byzantine
        return kind is not None and not membership.allows(kind, member, byzantine)

    def _submit(self, node: str, arguments: dict[str, Any], event_id: str) -> None:
        old = self._submitted.get(arguments.get("again", ""))
        for _ in range(arguments.get("count", 1)):
            if old is not None:
                self.simulation.submit(node, raw=old.raw, attachments=old.attachments)
                continue
            submission = self.simulation.submit(
                node,
                attachment_bytes=arguments.get("attachment_bytes", 0),
                supply_event=arguments.get("supply_event", False),
                by_node_clock=arguments.get("by_node_clock", False),
            )
            if event_id:
                self._submitted.setdefault(event_id, submission)

    def _announce(self, node: str, _: dict[str, Any]) -> None:
        self.simulation.membership.announce(self.simulation.machines[node].member)

    def _rotate(self, node: str, _: dict[str, Any]) -> None:
        self.simulation.membership.rotate(self.simulation.machines[node].member)

    def _admit(self, node: str, _: dict[str, Any]) -> None:
        self.simulation.membership.admit(self.simulation.machines[node].member)

    def _remove(self, node: str, arguments: dict[str, Any]) -> None:
        self.simulation.membership.remove(self.simulation.machines[node].member, **arguments)

    def _restart(self, node: str, _: dict[str, Any]) -> None:
        self.simulation.start(node)

    def _repair(self, node: str, _: dict[str, Any]) -> None:
        repair(self.simulation, node)

    def _partition(self, _: str, arguments: dict[str, Any]) -> None:
        self.simulation.partition(*arguments["groups"], abrupt=arguments.get("abrupt", False))

    def _drop(self, _: str, arguments: dict[str, Any]) -> None:
        self.simulation.drop(Filter(arguments))

    def _show_twin(self, node: str, arguments: dict[str, Any]) -> None:
        self.simulation.show(node, arguments["to"])

    def _crash(self, node: str, arguments: dict[str, Any]) -> None:
        loss = arguments.get("loss", "lost")
        if "after_effects" in arguments:
            self.simulation.crash_after(
                node, arguments["after_effects"], arguments.get("kind"), loss
            )
        else:
            self.simulation.crash(node, loss)

    def _resolve_node(self, name: str, context_node: str | None) -> str:
        """Returns the machine that a scenario means by `name`, or "" if none fits now. `name` can
        also be "primary", "backup", "any" or "same", which stands for `context_node`."""
        simulation = self.simulation
        if name == SAME:
            return context_node or ""
        if name not in ROLES:
            return name
        if not simulation.running:
            return ""
        if name == "any":
            return context_node or simulation.streams["roles"].choice(simulation.running)
        primary = simulation.primary(context_node if context_node in simulation.running else None)
        if name == "primary":
            return primary
        return next((name for name in simulation.running if name != primary), "")


def _matches(when: When, machine: Machine, step: str, height: int, view: int) -> bool:
    if step != when.step or (when.height or height) != height:
        return False
    if when.view is not None and when.view != view:
        return False
    if when.node in {"any", machine.name}:
        return True
    process = machine.process
    if when.node not in {"primary", "backup"} or process is None:
        return False
    replica = process.node.engine.replica
    return (replica.primary == machine.member) == (when.node == "primary")
