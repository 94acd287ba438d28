"""Records random faults as scenario events, which replay the same run with the same seed."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from simulator.checks.observers import Observer
from simulator.cluster import Cluster
from simulator.scenarios.scenario import ScenarioEvent
from simulator.simulation import Simulation

_ACTIONS: Final[dict[str, tuple[str, tuple[str, ...]]]] = {
    "crash": ("crash", ("node", "loss")),
    "crash_after": ("crash", ("node", "after_effects", "kind", "loss")),
    "pause": ("pause", ("node",)),
    "resume": ("resume", ("node",)),
    "slow": ("slow", ("node", "factor")),
    "wipe": ("wipe", ("node", "what")),
    "back_up": ("back_up", ("node",)),
    "restore_backup": ("restore_backup", ("node", "votes")),
    "rot": ("rot", ("node",)),
    "fill_disk": ("fill_disk", ("node",)),
    "fail_syncs": ("fail_syncs", ("node",)),
    "shift_clock": ("shift_clock", ("node", "offset_ms")),
    "cut_one_way": ("cut_one_way", ("source", "target")),
    "ring": ("ring", ()),
    "bridge": ("bridge", ("node",)),
    "heal": ("heal", ()),
    "skip": ("skip", ("hours",)),
    "announce": ("announce", ("node",)),
    "rotate": ("rotate", ("node",)),
    "admit": ("admit", ("node",)),
    "remove": ("remove", ("node", "forced")),
}
"""Maps methods of `Simulation` and `Membership` to their action and arguments in scenario files."""
_MEMBERSHIP_METHODS: Final = ("announce", "rotate", "admit", "remove")
_SUBMIT_OPTIONS: Final = ("attachment_bytes", "supply_event", "by_node_clock")
_OTHER_METHODS: Final = ("start", "submit", "partition", "show", "drop")


class ScenarioRecorder(Observer):
    """Records a simulation's faults and submissions as scenario events, until the faults end."""

    simulation: Simulation

    def __init__(self) -> None:
        self.events: list[ScenarioEvent] = []
        self.end_s: float | None = None
        self._begun = False
        self.drift_ppm: dict[str, int] = {}
        self._depth = 0
        self._submitted: dict[bytes, str] = {}

    def attach(self, simulation: Cluster) -> None:
        super().attach(simulation)
        for name in (*_ACTIONS, *_OTHER_METHODS):
            owner = self.simulation.membership if name in _MEMBERSHIP_METHODS else self.simulation
            setattr(owner, name, self._watched(name, getattr(owner, name)))

    def healing_started(self) -> None:
        self.end_s = self.simulation.now_s

    def _watched(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        def watched(*arguments: Any, **named: Any) -> Any:
            if name == "start" and not self._begun:
                machines = self.simulation.machines.values()
                self.drift_ppm = {machine.name: machine.clock.drift_ppm for machine in machines}
            is_ours = (
                self._begun
                and self.end_s is None
                and not self._depth
                and not self._is_in_callback()
            )
            self._begun = self._begun or name == "start"
            self._depth += 1
            try:
                result = method(*arguments, **named)
            finally:
                self._depth -= 1
            if is_ours:
                self._write(name, arguments, named, result)
            return result

        return watched

    def _is_in_callback(self) -> bool:
        """Returns whether the current call comes from a callback on the simulation's event loop, as
        opposed to the fault injection code that drives the simulation."""
        try:
            return asyncio.get_running_loop() is self.simulation.loop
        except RuntimeError:
            return False

    def _write(self, name: str, given: tuple[Any, ...], named: dict[str, Any], result: Any) -> None:
        if name == "start":
            for node in given:
                self._add("restart", {"node": node})
        elif name == "submit":
            self._write_submission(given[0] if given else result.node, named, result)
        elif name == "partition":
            self._add("partition", {"groups": [sorted(group) for group in given], **named})
        elif name == "show":
            self._add("show_twin", {"node": given[0], "to": list(given[1])})
        elif name == "drop":
            self._add("drop", dict(getattr(given[0], "arguments", {})))
        else:
            action, parameters = _ACTIONS[name]
            arguments = {**dict(zip(parameters, given, strict=False)), **named}
            self._add(
                action,
                {
                    parameter: argument
                    for parameter, argument in arguments.items()
                    if argument is not None
                },
            )

    def _write_submission(self, node: str, named: dict[str, Any], result: Any) -> None:
        again = self._submitted.get(named.get("raw") or b"")
        if again is not None:
            self._add("submit", {"node": node, "again": again})
            return
        event_id = f"t{len(self._submitted) + 1}"
        self._submitted[result.raw] = event_id
        details = {
            parameter: named[parameter] for parameter in _SUBMIT_OPTIONS if named.get(parameter)
        }
        self._add("submit", {"node": node, **details}, event_id)

    def _add(self, action: str, arguments: dict[str, Any], event_id: str = "") -> None:
        line = len(self.events) + 1
        at_s = self.simulation.loop.now_us / 1e6
        self.events.append(ScenarioEvent(line, action, arguments, at_s, id=event_id))
