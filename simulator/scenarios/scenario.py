"""Reads scenario files (TOML), which describe a network, its events and the expected result.

Unknown keys or nodes, events that can never fire and missing expectations are reported with file,
line and cause. `simulator.scenarios.runner` executes the result.
"""

import re
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from chain.peers import REPLICAS_MAX, node_name
from chain.validators import faults_max
from simulator.consortium import MEMBERS_MAX, NAMES, PARAMETERS
from simulator.faults.adversaries import ADVERSARIES
from simulator.faults.swarm import DISK_FAILURES, TWINS, FaultProfile
from simulator.runtime.network import NetworkConditions

STEPS: Final = ("proposed", "accepted", "prepared", "view_change", "new_view", "committed")
ROLES: Final = ("primary", "backup", "any")
SAME: Final = "same"
"""The name by which a scenario event refers to the node of the event that it follows."""
TIMEOUT_BASE_MS: Final = PARAMETERS.timeout_base_ms
TIMEOUT_MS_MAX: Final = PARAMETERS.timeout_ms_max
SECONDS_MAX: Final = 86_400.0
EVENTS_MAX: Final = 1_000
HEIGHT_MAX: Final = 100_000


class InvalidInput(Exception):  # noqa: N818 - named for the condition
    """An option, scenario file or report given to `medlock simulate` is invalid."""


@dataclass(frozen=True, slots=True)
class When:
    """The consensus step that triggers an event. `node` is a name, `primary`, `backup` or `any`."""

    step: str
    node: str = "any"
    height: int | None = None
    view: int | None = None


@dataclass(frozen=True, slots=True)
class ScenarioEvent:
    """A scripted action. It fires at the time `at_s`, at the consensus step `when`, or `delay_s`
    seconds after the event whose ID is `after`."""

    line: int
    action: str
    arguments: Mapping[str, Any]
    at_s: float | None = None
    when: When | None = None
    after: str = ""
    delay_s: float = 0.0
    id: str = ""


@dataclass(frozen=True, slots=True)
class Scenario:
    """A validated scenario file."""

    path: Path
    title: str
    nodes: int
    seconds: float
    timeout_base_ms: int
    timeout_ms_max: int
    conditions: NetworkConditions
    byzantine: Mapping[str, str]
    events: tuple[ScenarioEvent, ...]
    expectations: Mapping[str, Any]
    seed: int = 1
    """The default seed, which the command line can override."""
    drift_ppm: Mapping[str, int] = field(default_factory=dict)
    """The clock drift of each member; a positive value runs fast."""
    swarm: FaultProfile | None = None
    """The rates of random faults to inject instead of scripted `events`."""
    standbys: int = 0
    """The number of members beyond `nodes` that do not start as validators."""
    replicas: Mapping[str, int] = field(default_factory=dict)
    """How many replicas these members have."""


def replica_names(replicas: Mapping[str, int]) -> set[str]:
    """Returns the names of the replicas, given how many each member has."""
    return {
        node_name(member, number)
        for member, count in replicas.items()
        for number in range(1, count + 1)
    }


_NODES: Final = (str, list)
_ARGUMENTS: Final[dict[str, dict[str, type | tuple[type, ...]]]] = {
    "submit": {
        "node": str,
        "count": int,
        "attachment_bytes": int,
        "supply_event": bool,
        "again": str,
        "by_node_clock": bool,
    },
    "crash": {"node": str, "loss": str, "after_effects": int, "kind": str},
    "restart": {"node": str},
    "pause": {"node": str},
    "resume": {"node": str},
    "slow": {"node": str, "factor": (int, float)},
    "wipe": {"node": str, "what": str},
    "back_up": {"node": str},
    "restore_backup": {"node": str, "votes": str},
    "rot": {"node": str},
    "fill_disk": {"node": str, "full": bool},
    "fail_syncs": {"node": str, "fail": bool},
    "repair": {"node": str},
    "shift_clock": {"node": str, "offset_ms": int},
    "partition": {"groups": list, "abrupt": bool},
    "isolate": {"node": str, "abrupt": bool},
    "cut_one_way": {"source": str, "target": str},
    "ring": {},
    "bridge": {"node": str},
    "drop": {"message": str, "source": _NODES, "target": _NODES, "height": int, "view": int},
    "show_twin": {"node": str, "to": list},
    "announce": {"node": str},
    "rotate": {"node": str},
    "admit": {"node": str},
    "remove": {"node": str, "forced": bool},
    "heal": {},
    "skip": {"hours": (int, float)},
}
_OPTIONAL: Final = {
    "count", "attachment_bytes", "loss", "after_effects", "kind", "what", "abrupt", "message",
    "source", "target", "height", "view", "votes", "again", "full", "fail", "forced",
    "by_node_clock", "supply_event",
}  # fmt: skip
_CHOICES: Final[dict[str, tuple[str, ...]]] = {
    "loss": ("kept", "lost", "torn"),
    "kind": ("send", "write", "sync", "work"),
    "votes": ("kept", "slots", "image", "forgotten"),
    "what": ("data", "votes", "all"),
    "message": (
        "pre-prepare", "prepare", "commit", "view-change", "new-view", "status", "transactions",
        "announce", "request", "block-request", "block-by-hash-request", "block-range",
        "attachment-request", "attachment-chunk", "attachment-have",
    ),
}  # fmt: skip
_EXPECTED: Final[dict[str, type | tuple[type, ...]]] = {
    "height_at_least": int,
    "acknowledged_at_least": int,
    "all_acknowledged": bool,
    "converged": bool,
    "view_at_least": int,
    "decided_view_at_most": int,
    "validators": list,
    "changes_decided": bool,
    "live": bool,
    "quorum_recovery": bool,
    "violation": str,
}
INVARIANT_NAMES: Final = (
    "S1", "S2", "S3", "S4", "S5", "S6", "S7", "S8", "S9", "validator", "valid", "blame", "held",
    "live", "view", "leak", "stopped", "stuck",
)  # fmt: skip
"""The invariants that `expect.violation` can name."""
_TOP: Final = {
    "title", "seed", "nodes", "standbys", "seconds", "timing", "network", "byzantine",
    "replicas", "drift_ppm", "swarm", "event", "expect",
}  # fmt: skip
_EVENT: Final = ("do", "at", "when", "after", "delay_s", "id")
_PREREQUISITES: Final = {"restore_backup": "back_up", "resume": "pause"}
"""Maps a scenario action to the action that must precede it on the same node."""
_NOT_RATES: Final = {
    "n",
    "standbys",
    "chaos_s",
    "conditions",
    "byzantine",
    "disk_failures",
    "loses_quorum",
    "replicas",
}
"""The fault profile's fields that a scenario file cannot set as numbers in its `[swarm]` table."""
RATE_MAX: Final = 100_000
DRIFT_PPM_MAX: Final = 100_000
SEED_MAX: Final = 2**63 - 1


def swarm_rates() -> list[str]:
    """Returns the names of the numeric settings in a scenario file's `[swarm]` table."""
    return [name for name in FaultProfile.__dataclass_fields__ if name not in _NOT_RATES]


def load_scenario(path: Path) -> Scenario:
    """Reads and validates a scenario file. Raises `InvalidInput`."""
    try:
        text = path.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise InvalidInput(f"cannot read {path}: {error}") from None
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        location = re.search(r"at line (\d+)", str(error))
        line = location.group(1) if location else max(1, text.count("\n"))
        raise InvalidInput(f"{path}:{line}: {error}") from None
    return _Reader(path, text).scenario(document)


class _Reader:
    """Validates a scenario. It searches the text for line numbers, which tomllib does not keep."""

    def __init__(self, path: Path, text: str) -> None:
        self._path = path
        self._lines = text.splitlines()
        self._nodes = 0
        self._standbys = 0
        self._twins: set[str] = set()
        self._replicas: dict[str, int] = {}

    def fault(self, line: int, cause: str) -> InvalidInput:
        return InvalidInput(f"{self._path}:{line}: {cause}")

    def scenario(self, document: dict[str, Any]) -> Scenario:
        self._check_keys(document, _TOP, "")
        self._nodes = self._integer(document, "nodes", 1, MEMBERS_MAX)
        self._standbys = self._integer(document, "standbys", 0, MEMBERS_MAX - self._nodes, 0)
        byzantine = self._byzantine(document.get("byzantine", {}))
        self._replicas = self._replica_counts(document.get("replicas", {}))
        self._twins = {name for name, kind in byzantine.items() if kind == TWINS}
        seconds = self._seconds(document)
        timing = document.get("timing", {})
        self._check_keys(timing, {"timeout_base_ms", "timeout_ms_max"}, "timing")
        events = self._events(document.get("event", []), seconds)
        swarm = self._swarm(document, byzantine)
        title = document.get("title", "")
        if not isinstance(title, str) or not title:
            raise self.fault(self._line("title"), "title: expected a description of the scenario")
        return Scenario(
            self._path,
            title,
            self._nodes,
            seconds,
            self._integer(timing, "timeout_base_ms", 10, 60_000, TIMEOUT_BASE_MS),
            self._integer(timing, "timeout_ms_max", 10, 600_000, TIMEOUT_MS_MAX),
            self._conditions(document.get("network", {})),
            byzantine,
            events,
            self._expectations(document.get("expect", {})),
            self._integer(document, "seed", 0, SEED_MAX, 1),
            self._drift(document.get("drift_ppm", {})),
            swarm,
            self._standbys,
            self._replicas,
        )

    def _replica_counts(self, table: object) -> dict[str, int]:
        line = self._line("replicas")
        if not isinstance(table, dict):
            raise self.fault(line, "replicas: expected a table of nodes and numbers")
        for name in table:
            self._node(name, self._line(name, line))
        return {name: self._integer(table, name, 1, REPLICAS_MAX) for name in table}

    def _byzantine(self, table: object) -> dict[str, str]:
        line = self._line("byzantine")
        if not isinstance(table, dict):
            raise self.fault(line, "byzantine: expected a table of nodes and adversaries")
        for name, kind in table.items():
            at = self._line(name, line)
            self._node(name, at)
            if kind not in ADVERSARIES and kind != TWINS:
                known = _suggestions(kind, (*ADVERSARIES, TWINS))
                raise self.fault(at, f"byzantine.{name}: unknown adversary {kind!r}{known}")
        self._check_faulty_count(line, table, "are Byzantine")
        return dict(table)

    def _check_faulty_count(self, line: int, names: Iterable[str], what: str) -> None:
        """Rejects a scenario that starts with more faulty validators (`names`) than the network
        tolerates. `what` describes them in the error message, such as "are Byzantine"."""
        faulty, most = len(set(names).intersection(NAMES[: self._nodes])), faults_max(self._nodes)
        if faulty > most:
            raise self.fault(line, f"{faulty} of {self._nodes} {what}; the limit is {most}")

    def _conditions(self, table: object) -> NetworkConditions:
        line = self._line("network")
        conditions = NetworkConditions()
        if not isinstance(table, dict):
            raise self.fault(line, "network: expected a table")
        for name, value in table.items():
            at = self._line(name, line)
            if name not in NetworkConditions.__dataclass_fields__:
                known = _suggestions(name, NetworkConditions.__dataclass_fields__)
                raise self.fault(at, f"network.{name}: unknown key{known}")
            most = 60_000 if "_ms" in name else 1
            if isinstance(value, bool) or not isinstance(value, int | float):
                raise self.fault(at, f"network.{name}: expected a number")
            if not 0 <= value <= most:
                raise self.fault(at, f"network.{name}: must be between 0 and {most}")
            setattr(conditions, name, float(value))
        return conditions

    def _drift(self, table: object) -> dict[str, int]:
        line = self._line("drift_ppm")
        if not isinstance(table, dict):
            raise self.fault(line, "drift_ppm: expected a table of nodes and numbers")
        for name, value in table.items():
            at = self._line(name, line)
            self._node(name, at)
            if not _is(value, int) or abs(value) > DRIFT_PPM_MAX:
                most = f"{-DRIFT_PPM_MAX} to {DRIFT_PPM_MAX}"
                raise self.fault(at, f"drift_ppm.{name}: expected an integer from {most}")
        return dict(table)

    def _swarm(self, document: dict[str, Any], byzantine: Mapping[str, str]) -> FaultProfile | None:
        """Reads a scenario file's `[swarm]` table of random fault rates. The network size and
        adversaries come from the rest of the file."""
        table, line = document.get("swarm"), self._line("swarm")
        if table is None:
            return None
        if "event" in document:
            raise self.fault(
                line, "a swarm scenario generates its own events; remove all [[event]] tables"
            )
        profile = FaultProfile(self._nodes, byzantine=dict(byzantine), standbys=self._standbys)
        profile.replicas = self._replicas
        self._check_keys(table, {*swarm_rates(), "disk_failures"}, "swarm")
        for name, value in table.items():
            at, default = self._line(name, line), getattr(profile, name)
            if name == "disk_failures":
                self._disk_failures(value, profile, at)
            elif isinstance(default, int) and not _is(value, int):
                raise self.fault(at, f"swarm.{name}: expected an integer")
            elif isinstance(value, bool) or not isinstance(value, int | float):
                raise self.fault(at, f"swarm.{name}: expected a number")
            elif not 0 <= value <= RATE_MAX:
                raise self.fault(at, f"swarm.{name}: must be between 0 and {RATE_MAX}")
            else:
                setattr(profile, name, type(default)(value))
        return profile

    def _disk_failures(self, table: object, profile: FaultProfile, line: int) -> None:
        if not isinstance(table, dict):
            raise self.fault(line, "swarm.disk_failures: expected a table of failures by node")
        for name, kind in table.items():
            self._node(name, line)
            if kind not in DISK_FAILURES:
                known = _suggestions(kind, DISK_FAILURES)
                raise self.fault(line, f"swarm.disk_failures.{name} = {kind!r}{known}")
            profile.disk_failures[name] = kind
        self._check_faulty_count(line, {*profile.byzantine, *profile.disk_failures}, "are faulty")

    def _expectations(self, table: object) -> dict[str, Any]:
        line = self._line("expect")
        if not isinstance(table, dict) or not table:
            raise self.fault(line, "no expectations: add an [expect] table with at least one key")
        for name, value in table.items():
            at = self._line(name, line)
            kind = _EXPECTED.get(name)
            if kind is None:
                known = _suggestions(name, _EXPECTED)
                raise self.fault(at, f"expect.{name}: unknown key{known}")
            if not _is(value, kind):
                raise self.fault(at, f"expect.{name}: expected {_type_name(kind)}")
            if value is False:
                raise self.fault(at, f"expect.{name} = false checks nothing; remove the key")
            if name == "validators":
                self._check_nodes(value, at)
            if name.endswith("_at_least") and value < 1:
                raise self.fault(at, f"expect.{name}: must be at least 1")
            if name.endswith("_at_most") and value < 0:
                raise self.fault(at, f"expect.{name}: must not be negative")
            if name == "violation" and value not in INVARIANT_NAMES:
                known = _suggestions(value, INVARIANT_NAMES)
                raise self.fault(at, f"expect.violation: unknown invariant {value!r}{known}")
        return dict(table)

    def _events(self, tables: object, seconds: float) -> tuple[ScenarioEvent, ...]:
        if not isinstance(tables, list) or len(tables) > EVENTS_MAX:
            raise self.fault(1, f"event: expected at most {EVENTS_MAX} [[event]] tables")
        lines = [
            number
            for number, line in enumerate(self._lines, 1)
            if re.match(r"\s*\[\[\s*event\s*\]\]", line)
        ]
        if len(lines) != len(tables):
            raise self.fault(self._line("event"), "event: write each event as an [[event]] table")
        events = tuple(
            self._event(event, line, seconds) for event, line in zip(tables, lines, strict=True)
        )
        self._check_references(events, seconds)
        return events

    def _check_references(self, events: tuple[ScenarioEvent, ...], seconds: float) -> None:
        """Checks that event IDs are unique and that each event can fire in a run of `seconds`."""
        by_id: dict[str, ScenarioEvent] = {}
        for event in events:
            if event.id in by_id:
                before = by_id[event.id].line
                raise self.fault(event.line, f"id {event.id!r} is already used on line {before}")
            if event.id:
                by_id[event.id] = event
        for event in events:
            again = event.arguments.get("again", "")
            for key, other in (("after", event.after), ("again", again)):
                if other and other not in by_id:
                    at = self._line(key, event.line)
                    known = _suggestions(other, by_id)
                    raise self.fault(at, f"{key}: no event has the id {other!r}{known}")
            if again and by_id[again].action != "submit":
                raise self.fault(
                    self._line("again", event.line),
                    f"again: {again!r} is not the id of a submit event",
                )
        for event in events:
            self._check_chain(event, by_id, seconds)
            self._check_prerequisite(event, events)

    def _check_chain(
        self, event: ScenarioEvent, by_id: dict[str, ScenarioEvent], seconds: float
    ) -> None:
        """Follows the `after` keys from `event` to the events that it waits for. Checks that they
        form no cycle, and that `event` is due within the run's length of `seconds`."""
        chain, delay_s = [event], event.delay_s
        while chain[-1].after:
            before = by_id[chain[-1].after]
            if before in chain:
                cause = f"this can never fire because event {chain[-1].after} waits for itself"
                raise self.fault(event.line, cause)
            chain.append(before)
            delay_s += before.delay_s
        at_s = chain[-1].at_s or 0.0
        if at_s + delay_s > seconds:
            cause = f"this can never fire: it is due at {at_s + delay_s:g} s, but the run ends at"
            raise self.fault(event.line, f"{cause} {seconds:g} s")

    def _check_prerequisite(self, event: ScenarioEvent, events: tuple[ScenarioEvent, ...]) -> None:
        """Checks that a scenario restores a disk only after backing it up, and resumes a node only
        after pausing it."""
        first = _PREREQUISITES.get(event.action)
        if first is None:
            return
        node = event.arguments["node"]
        known = {*NAMES, *(f"{name}2" for name in NAMES)}
        for candidate in events:
            both_named = node in known and candidate.arguments.get("node") in known
            is_other = both_named and candidate.arguments["node"] != node
            is_later = (
                candidate.at_s is not None
                and event.at_s is not None
                and candidate.at_s > event.at_s
            )
            if candidate.action == first and not is_other and not is_later:
                return
        cause = f"{event.action} of {node} can never fire: no {first} comes before it"
        raise self.fault(event.line, cause)

    def _event(self, event: dict[str, Any], line: int, seconds: float) -> ScenarioEvent:
        action = event.get("do")
        if not isinstance(action, str) or action not in _ARGUMENTS:
            raise self.fault(line, f"do = {action!r}{_suggestions(action, _ARGUMENTS)}")
        allowed = _ARGUMENTS[action]
        for name in event:
            if name not in {*_EVENT, *allowed}:
                at = self._line(name, line)
                known = _suggestions(name, (*_EVENT, *allowed))
                raise self.fault(at, f"{name}: unknown key for {action}{known}")
        arguments = {name: event[name] for name in allowed if name in event}
        after, event_id = event.get("after", ""), event.get("id", "")
        for name, value in (("after", after), ("id", event_id)):
            if not isinstance(value, str):
                raise self.fault(self._line(name, line), f"{name}: expected a string")
        self._arguments(action, arguments, line, follows=bool(after))
        if sum(name in event for name in ("at", "when", "after")) != 1:
            cause = (
                "an event needs exactly one of `at` (seconds), `when` (a step) or `after` (an id)"
            )
            raise self.fault(line, cause)
        if "delay_s" in event and not after:
            raise self.fault(self._line("delay_s", line), "delay_s: requires `after`")
        at_s = self._time(event, "at", line, seconds) if "at" in event else None
        delay_s = self._time(event, "delay_s", line, seconds) if "delay_s" in event else 0.0
        when = self._when(event["when"], line) if "when" in event else None
        return ScenarioEvent(line, action, arguments, at_s, when, after, delay_s, event_id)

    def _time(self, event: dict[str, Any], name: str, line: int, seconds: float) -> float:
        value, at = event[name], self._line(name, line)
        if isinstance(value, bool) or not isinstance(value, int | float) or not value >= 0:
            raise self.fault(at, f"{name}: expected 0 or more seconds")
        if value > seconds:
            cause = f"{name} = {value}: this can never fire because the run ends at {seconds:g} s"
            raise self.fault(at, cause)
        return float(value)

    def _arguments(
        self, action: str, arguments: dict[str, Any], line: int, *, follows: bool
    ) -> None:
        for name, kind in _ARGUMENTS[action].items():
            if name == "node" and follows and arguments.get(name) == SAME:
                continue
            if name not in arguments:
                if name in _OPTIONAL and action != "cut_one_way":
                    continue
                raise self.fault(line, f"{action} needs {name}")
            at, value = self._line(name, line), arguments[name]
            if not _is(value, kind):
                raise self.fault(at, f"{name}: expected {_type_name(kind)}")
            self._argument(name, value, at)
        node = arguments.get("node")
        if action == "show_twin" and node not in self._twins:
            at = self._line("node", line)
            raise self.fault(at, f"{node} has no twin: add {node} = {TWINS!r} to [byzantine]")

    def _argument(self, name: str, value: Any, line: int) -> None:
        if name in {"node", "source", "target"} and isinstance(value, str):
            self._node(value, line, role=name == "node")
        elif name in _CHOICES and value not in _CHOICES[name]:
            raise self.fault(line, f"{name} = {value!r}: expected {', '.join(_CHOICES[name])}")
        elif name == "groups":
            if not all(isinstance(group, list) for group in value):
                raise self.fault(line, "groups: expected a list of lists of nodes")
            self._check_nodes([node for group in value for node in group], line)
        elif isinstance(value, list):
            self._check_nodes(value, line)
        elif isinstance(value, int) and name != "offset_ms" and value < 0:
            raise self.fault(line, f"{name}: must not be negative")

    def _check_nodes(self, nodes: list[object], line: int) -> None:
        for index, node in enumerate(nodes):
            self._node(node, line)
            if node in nodes[:index]:
                raise self.fault(line, f"{node} is listed twice")

    def _when(self, table: object, line: int) -> When:
        at = self._line("when", line)
        if not isinstance(table, dict):
            raise self.fault(at, "when: expected a table like {height = 3, step = ...}")
        for name in table:
            if name not in {"height", "view", "step", "node"}:
                known = _suggestions(name, ("height", "view", "step", "node"))
                raise self.fault(at, f"when.{name}: unknown key{known}")
        step, node = table.get("step"), table.get("node", "any")
        height, view = table.get("height"), table.get("view")
        if step not in STEPS:
            raise self.fault(at, f"when.step = {step!r}: expected one of {', '.join(STEPS)}")
        self._node(node, at, role=True)
        for name, value, least in (("height", height, 1), ("view", view, 0)):
            if value is None:
                continue
            if not _is(value, int) or not least <= value <= HEIGHT_MAX:
                raise self.fault(at, f"when.{name} = {value!r}: this can never fire")
        self._check_reachable(step, node, view, at)
        return When(step, node, height, view)

    def _check_reachable(self, step: str, node: str, view: int | None, line: int) -> None:
        """Rejects a scenario event whose trigger, the consensus `step` at `node` in `view`, can
        never occur."""
        if step in {"view_change", "new_view"} and view == 0:
            raise self.fault(line, f"when: this can never fire because view 0 has no {step}")
        if step in {"proposed", "new_view"} and node == "backup":
            raise self.fault(line, "when: this can never fire because a backup never proposes")
        if step == "proposed" and view is not None and view > 0:
            raise self.fault(line, "when: this can never fire; above view 0, use new_view")

    def _node(self, name: object, line: int, *, role: bool = False) -> None:
        names = NAMES[: self._nodes + self._standbys]
        others = {f"{twin}2" for twin in self._twins} | replica_names(self._replicas)
        if name in names or name in others or (role and name in ROLES):
            return
        if role and name == SAME:
            raise self.fault(line, "node = 'same' requires `after`")
        raise self.fault(line, f"unknown node {name!r}; the nodes are {', '.join(names)}")

    def _seconds(self, document: dict[str, Any]) -> float:
        value = document.get("seconds", 60)
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise self.fault(self._line("seconds"), "seconds: expected a number")
        if not 0 < value <= SECONDS_MAX:
            raise self.fault(self._line("seconds"), f"seconds: must be in (0, {SECONDS_MAX:g}]")
        return float(value)

    def _integer(
        self, table: Any, name: str, least: int, most: int, default: int | None = None
    ) -> int:
        value = table.get(name, default)
        if value is None:
            raise self.fault(1, f"{name} is missing; add a line such as {name} = 4 at the top")
        if not _is(value, int) or not least <= value <= most:
            raise self.fault(
                self._line(name), f"{name}: expected an integer from {least} to {most}"
            )
        return int(value)

    def _check_keys(self, table: object, known: set[str], where: str) -> None:
        if not isinstance(table, dict):
            raise self.fault(self._line(where), f"{where}: expected a table")
        for name in table:
            if name not in known:
                location = f"{where}.{name}" if where else name
                listed = _suggestions(name, sorted(known))
                raise self.fault(self._line(name), f"{location}: unknown key{listed}")

    def _line(self, name: str, after: int = 1) -> int:
        """Returns the number of the first line with key `name`, searching from line `after`."""
        pattern = re.compile(rf'(^|[\s{{,\[.])"?{re.escape(name)}"?\s*[=\].]')
        for number in range(after, len(self._lines) + 1):
            if pattern.search(self._lines[number - 1]):
                return number
        return after


def _suggestions(given: object, known: Iterable[str]) -> str:
    """Returns the end of an error message about the invalid value `given`: the most similar of the
    `known` values, followed by all of them."""
    values = list(known)
    close = get_close_matches(str(given), values, 1)
    likely = f"; did you mean {close[0]!r}?" if close else ""
    return f"{likely}; valid values: {', '.join(values)}" if values else likely


def _is(value: object, kind: type | tuple[type, ...]) -> bool:
    """Works like `isinstance`, except that a boolean does not count as a number."""
    return isinstance(value, kind) and (kind is bool or not isinstance(value, bool))


def _type_name(kind: type | tuple[type, ...]) -> str:
    names = {int: "an integer", str: "a string", bool: "true or false", list: "a list"}
    if isinstance(kind, type):
        return names[kind]
    return "a number" if float in kind else " or ".join(names[option] for option in kind)
