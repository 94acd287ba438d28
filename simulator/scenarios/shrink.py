"""Searches for the smallest scenario that still violates the same invariant.

The search first reduces the fault profile: fewer members, fewer kinds of fault, less load and less
time. It then records the random faults as events and removes them by delta debugging (Zeller and
Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002). It terminates because every
candidate is smaller, and it also has a time limit.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from itertools import pairwise
from math import ceil
from pathlib import Path
from typing import Any, Final

from chain.peers import REPLICAS_MAX
from simulator.consortium import NAMES
from simulator.faults.swarm import FaultProfile, draw
from simulator.run import Outcome, Run, guarded
from simulator.runtime.network import NetworkConditions
from simulator.scenarios.recorder import ScenarioRecorder
from simulator.scenarios.runner import ScenarioActions, play
from simulator.scenarios.scenario import (
    TIMEOUT_BASE_MS,
    TIMEOUT_MS_MAX,
    Scenario,
    ScenarioEvent,
    replica_names,
    swarm_rates,
)

RUN_S_MAX: Final = 60
"""The time limit for running one reduced scenario, in wall-clock seconds."""
OTHER_SEEDS: Final = 6
"""How many other seeds are tried on a reduced scenario that no longer fails with its own."""
_SIZES: Final = (1, 2, 3, 4, 5, 6, 7, 10)
_IDEAL: Final = NetworkConditions()


class NothingToShrink(Exception):  # noqa: N818 - named for the condition
    """The run to shrink does not violate any invariant."""


@dataclass(slots=True)
class ShrinkResult:
    """The smallest failing scenario found."""

    scenario: Scenario
    outcome: Outcome
    tries: int
    is_finished: bool
    """False if the search for a smaller failing scenario reached its time limit."""


def scenario_for_seed(seed: int) -> Scenario:
    """Returns the scenario that is equivalent to the random run of `seed`."""
    profile = draw(seed)
    return Scenario(
        path=Path(f"seed {seed}"),
        title=f"Reduced from seed {seed}",
        nodes=profile.n,
        seconds=profile.chaos_s,
        timeout_base_ms=TIMEOUT_BASE_MS,
        timeout_ms_max=TIMEOUT_MS_MAX,
        conditions=profile.conditions,
        byzantine=profile.byzantine,
        replicas=profile.replicas,
        events=(),
        expectations={"quorum_recovery" if profile.loses_quorum else "live": True},
        seed=seed,
        swarm=replace(profile, loses_quorum=False),
        standbys=profile.standbys,
    )


def shrink(scenario: Scenario, *, within_s: float, progress: Callable[[str], None]) -> ShrinkResult:
    """Shrinks `scenario` for up to `within_s` wall-clock seconds, passing status lines to
    `progress`. Raises `NothingToShrink` if the scenario's first run violates no invariant."""
    search = _Search(scenario, time.monotonic() + within_s, progress)
    is_finished = True
    try:
        search.descend(_simpler_profiles)
        search.record_events()
        search.remove_events()
        search.descend(_simpler_events)
        search.remove_events()
    except _TimeIsUp:
        is_finished = False
    return ShrinkResult(search.best, search.outcome, search.tries, is_finished)


class _TimeIsUp(Exception):  # noqa: N818 - named for the condition
    """The search for a smaller failing scenario reached its time limit."""


@dataclass(slots=True)
class _Search:
    best: Scenario
    deadline_s: float
    progress: Callable[[str], None]
    tries: int = 0
    outcome: Outcome = field(init=False)
    invariant: str = field(init=False)

    def __post_init__(self) -> None:
        self.outcome = self._run(self.best, ScenarioActions(self.best))
        self.invariant = self.outcome.invariant
        if not self.invariant:
            harness_error = self.outcome.harness_error
            raise NothingToShrink(
                harness_error or f"{self.best.path}: seed {self.best.seed} passes"
            )
        self._report_progress()

    def descend(self, smaller: Callable[[Scenario], Iterator[Scenario]]) -> None:
        """Repeatedly replaces the smallest failing scenario so far with a variant that still fails.
        `smaller` yields the reduced variants of a scenario."""
        while any(self.accepts(candidate) for candidate in smaller(self.best)):
            pass

    def record_events(self) -> None:
        """Replaces the random faults of the smallest failing scenario so far with scripted
        events."""
        if self.best.swarm is None:
            return
        recorder = ScenarioRecorder()
        outcome = self._run(self.best, ScenarioActions(self.best), recorder)
        events = tuple(recorder.events)
        drift = {name: ppm for name, ppm in recorder.drift_ppm.items() if ppm}
        end_s = max(recorder.end_s or outcome.virtual_s, events[-1].at_s or 0.0 if events else 0.0)
        recorded = replace(self.best, events=events, seconds=end_s, drift_ppm=drift, swarm=None)
        self.accepts(recorded)

    def remove_events(self) -> None:
        """Removes the scenario events that the failure does not need. Tries all events with the
        same action first, and then ever smaller chunks of events."""
        if not self.best.events:
            return
        for action in sorted({event.action for event in self.best.events}):
            self._without([event for event in self.best.events if event.action == action])
        size = (len(self.best.events) + 1) // 2
        while size:
            for at in range(len(self.best.events) - size, -size, -size):
                self._without(self.best.events[max(0, at) : at + size])
            size //= 2

    def _without(self, left_out: Sequence[ScenarioEvent]) -> bool:
        kept = [event for event in self.best.events if event not in left_out]
        smaller = replace(self.best, events=_without_dangling(kept))
        return bool(left_out) and self.accepts(smaller)

    def accepts(self, candidate: Scenario) -> bool:
        """Runs the reduced scenario `candidate`. If it fails in the same way, keeps it and returns
        True."""
        is_known = candidate.swarm is None and _members(candidate) == _members(self.best)
        others = () if is_known else range(1, OTHER_SEEDS + 1)
        for seed in dict.fromkeys((candidate.seed, *others)):
            tried = replace(candidate, seed=seed)
            actions = ScenarioActions(tried)
            outcome = self._run(tried, actions)
            if outcome.invariant == self.invariant:
                skipped = [event for event, _ in actions.skipped]
                kept = [event for event in tried.events if event not in skipped]
                self.best = replace(tried, events=_without_dangling(kept))
                self.outcome = outcome
                self._report_progress()
                return True
        return False

    def _run(
        self, scenario: Scenario, actions: ScenarioActions, *observers: ScenarioRecorder
    ) -> Outcome:
        left_s = ceil(self.deadline_s - time.monotonic())
        if left_s < 1:
            raise _TimeIsUp
        self.tries += 1
        make = partial(play, scenario, scenario.seed, actions=actions, observers=observers)
        return guarded(Run(scenario.seed), make, min(RUN_S_MAX, left_s))

    def _report_progress(self) -> None:
        best, profile = self.best, self.best.swarm
        what = f"{len(best.events)} events" if profile is None else _describe(profile)
        self.progress(
            f"try {self.tries}: {self.invariant} with seed {best.seed}, {best.nodes} nodes, "
            f"{best.seconds:.3f} s, {what}"
        )


def _describe(profile: FaultProfile) -> str:
    on = [name for name in swarm_rates() if getattr(profile, name)]
    return f"{len(on)} nonzero rates, {len(profile.byzantine) + len(profile.disk_failures)} faulty"


# Candidate generators, which yield the largest reductions first.


def _simpler_profiles(scenario: Scenario) -> Iterator[Scenario]:
    profile = scenario.swarm
    if profile is None:
        return
    yield from _with_fewer_members(scenario)
    yield from _with_fewer_faults(scenario)
    idle = FaultProfile()
    for name in swarm_rates():
        least = 1 if name == "transactions" else 0
        if getattr(profile, name) > least and name != "torn":
            quiet = replace(profile, **{name: type(getattr(idle, name))(least)})
            yield replace(scenario, swarm=quiet)
    for name in profile.disk_failures:
        yield replace(
            scenario,
            swarm=replace(profile, disk_failures=_without_key(profile.disk_failures, name)),
        )
    if profile.transactions > 1:
        yield replace(scenario, swarm=replace(profile, transactions=profile.transactions // 2))
    if scenario.seconds > 2:
        yield replace(scenario, seconds=round(scenario.seconds / 2, 3))


def _with_fewer_members(scenario: Scenario) -> Iterator[Scenario]:
    for n in (size for size in _SIZES if size < scenario.nodes):
        yield _with_members(scenario, n, scenario.standbys)
    for standbys in range(scenario.standbys):
        yield _with_members(scenario, scenario.nodes, standbys)
    for member in scenario.replicas:
        fewer = replace(scenario, replicas=_without_key(scenario.replicas, member))
        yield _with_members(fewer, scenario.nodes, scenario.standbys)


def _with_fewer_faults(scenario: Scenario) -> Iterator[Scenario]:
    """Yields variants of a scenario with a better network, fewer adversaries or no clock drift."""
    if scenario.conditions != _IDEAL:
        yield replace(scenario, conditions=NetworkConditions())
        for name, usual in asdict(_IDEAL).items():
            if getattr(scenario.conditions, name) != usual:
                yield replace(scenario, conditions=replace(scenario.conditions, **{name: usual}))
    for name in scenario.byzantine:
        left = _without_key(scenario.byzantine, name)
        profile = scenario.swarm
        yield replace(
            scenario, byzantine=left, swarm=replace(profile, byzantine=left) if profile else None
        )
    if scenario.drift_ppm:
        yield replace(scenario, drift_ppm={})


def _simpler_events(scenario: Scenario) -> Iterator[Scenario]:
    yield from _with_fewer_members(scenario)
    yield from _with_fewer_faults(scenario)
    events = scenario.events
    last_s = max((event.at_s or 0.0 for event in events), default=0.0)
    if all(event.at_s is not None for event in events):
        for seconds in (last_s, (last_s + scenario.seconds) / 2):
            if round(seconds, 3) + 0.1 < scenario.seconds:
                yield replace(scenario, seconds=max(0.001, round(seconds + 0.0005, 3)))
    for index, event in enumerate(events):
        for simpler in _simplifications(event):
            yield replace(scenario, events=(*events[:index], simpler, *events[index + 1 :]))
    for digits in (0, 1, 2):
        rounded = tuple(
            replace(event, at_s=round(event.at_s, digits)) if event.at_s is not None else event
            for event in events
        )
        in_order = all((a.at_s or 0) <= (b.at_s or 0) for a, b in pairwise(rounded))
        if rounded != events and in_order and not _is_round(events, digits):
            seconds = max(scenario.seconds, *(event.at_s or 0.0 for event in rounded))
            yield replace(scenario, events=rounded, seconds=seconds)


def _is_round(events: Sequence[ScenarioEvent], digits: int) -> bool:
    return all(event.at_s is None or round(event.at_s, digits) == event.at_s for event in events)


def _simplifications(event: ScenarioEvent) -> Iterator[ScenarioEvent]:
    """Yields variants of `event` with fewer or smaller arguments."""
    arguments = event.arguments
    for name in ("attachment_bytes", "abrupt", "kind", "forced"):
        if arguments.get(name):
            yield replace(event, arguments=_without_key(arguments, name))
    if arguments.get("count", 1) > 1:
        yield replace(event, arguments={**arguments, "count": arguments["count"] // 2})
    for effects in range(arguments.get("after_effects", 0)):
        yield replace(event, arguments={**arguments, "after_effects": effects})
    if event.action == "crash" and arguments.get("loss", "lost") != "lost":
        yield replace(event, arguments=_without_key(arguments, "loss"))


def _with_members(scenario: Scenario, n: int, standbys: int) -> Scenario:
    members = NAMES[: n + standbys]
    replicas = {name: count for name, count in scenario.replicas.items() if name in members}
    names = {*members, *(f"{member}2" for member in members), *replica_names(replicas)}
    byzantine = {name: kind for name, kind in scenario.byzantine.items() if name in names}
    profile = scenario.swarm
    if profile is not None:
        failures = {name: kind for name, kind in profile.disk_failures.items() if name in names}
        profile = replace(
            profile, n=n, standbys=standbys, byzantine=byzantine, disk_failures=failures
        )
        profile.replicas = replicas
    kept = [_restricted_to(event, names) for event in scenario.events]
    return replace(
        scenario,
        nodes=n,
        standbys=standbys,
        byzantine=byzantine,
        replicas=replicas,
        drift_ppm={name: ppm for name, ppm in scenario.drift_ppm.items() if name in names},
        events=_without_dangling([event for event in kept if event is not None]),
        swarm=profile,
    )


def _restricted_to(event: ScenarioEvent, names: set[str]) -> ScenarioEvent | None:
    """Drops nodes outside `names` from `event`. Returns None if the event acts on such a node."""
    arguments = dict(event.arguments)
    members = {*NAMES, *(f"{member}2" for member in NAMES)}
    members |= replica_names(dict.fromkeys(NAMES, REPLICAS_MAX))
    for name in ("node", "source", "target"):
        value = arguments.get(name)
        if isinstance(value, str) and value in members - names:
            return None
        if isinstance(value, list):
            arguments[name] = [node for node in value if node in names]
    if "groups" in arguments:
        groups = [[node for node in group if node in names] for group in arguments["groups"]]
        arguments["groups"] = [group for group in groups if group]
    if "to" in arguments:
        arguments["to"] = [node for node in arguments["to"] if node in names]
    return replace(event, arguments=arguments)


def _without_dangling(events: Sequence[ScenarioEvent]) -> tuple[ScenarioEvent, ...]:
    """Removes the scenario events that refer to a deleted event, and clears unused event IDs."""
    left = list(events)
    while True:
        ids = {event.id for event in left if event.id}
        kept = [
            event
            for event in left
            if (not event.after or event.after in ids)
            and event.arguments.get("again", event.id) in {*ids, event.id}
        ]
        if len(kept) == len(left):
            break
        left = kept
    used = {
        reference for event in left for reference in (event.after, event.arguments.get("again", ""))
    }
    return tuple(replace(event, id=event.id if event.id in used else "") for event in left)


def _members(scenario: Scenario) -> tuple[int, int]:
    return scenario.nodes, scenario.standbys


def _without_key(table: Mapping[str, Any], name: str) -> dict[str, Any]:
    return {key: value for key, value in table.items() if key != name}
