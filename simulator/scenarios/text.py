"""Writes a scenario as TOML that `load_scenario` can read."""

from collections.abc import Mapping
from dataclasses import fields
from typing import Any, Final

from simulator.faults.swarm import FaultProfile
from simulator.runtime.network import NetworkConditions
from simulator.scenarios.scenario import (
    TIMEOUT_BASE_MS,
    TIMEOUT_MS_MAX,
    Scenario,
    ScenarioEvent,
    When,
    swarm_rates,
)

_IDEAL: Final = NetworkConditions()
_IDLE: Final = FaultProfile()


def to_toml(scenario: Scenario, comment: str = "") -> str:
    """Returns the text of the scenario file, starting with `comment`."""
    lines = [f"# {line}".rstrip() for line in comment.splitlines()]
    lines += [
        f"title = {_value(scenario.title)}",
        f"seed = {scenario.seed}",
        f"nodes = {scenario.nodes}",
    ]
    if scenario.standbys:
        lines.append(f"standbys = {scenario.standbys}")
    lines.append(f"seconds = {_value(scenario.seconds)}")
    timing = {
        "timeout_base_ms": (scenario.timeout_base_ms, TIMEOUT_BASE_MS),
        "timeout_ms_max": (scenario.timeout_ms_max, TIMEOUT_MS_MAX),
    }
    lines += _table(
        "timing", {name: now for name, (now, default) in timing.items() if now != default}
    )
    lines += _table(
        "network",
        _non_default(scenario.conditions, _IDEAL, [field.name for field in fields(_IDEAL)]),
    )
    lines += _table("byzantine", scenario.byzantine)
    lines += _table("replicas", scenario.replicas)
    lines += _table("drift_ppm", scenario.drift_ppm)
    if scenario.swarm is not None:
        profile = _non_default(scenario.swarm, _IDLE, swarm_rates())
        lines += ["", "[swarm]", *(f"{name} = {_value(value)}" for name, value in profile.items())]
        lines += _table("swarm.disk_failures", scenario.swarm.disk_failures)
    for event in scenario.events:
        lines += ["", "[[event]]", *_event(event)]
    lines += _table("expect", scenario.expectations)
    return "\n".join(lines) + "\n"


def _non_default(settings: object, default: object, names: list[str]) -> dict[str, Any]:
    values = {name: getattr(settings, name) for name in names}
    return {name: value for name, value in values.items() if value != getattr(default, name)}


def _table(name: str, values: Mapping[str, Any]) -> list[str]:
    if not values:
        return []
    # TOML needs quotes around a replica's name.
    keys = (_value(key) if "/" in key else key for key in values)
    pairs = zip(keys, map(_value, values.values()), strict=True)
    return ["", f"[{name}]", *(f"{key} = {value}" for key, value in pairs)]


def _event(event: ScenarioEvent) -> list[str]:
    entries: dict[str, Any] = {}
    if event.id:
        entries["id"] = event.id
    if event.when is not None:
        entries["when"] = _state(event.when)
    elif event.after:
        entries["after"] = event.after
        if event.delay_s:
            entries["delay_s"] = event.delay_s
    else:
        entries["at"] = event.at_s
    entries |= {"do": event.action, **event.arguments}
    return [f"{name} = {_value(value)}" for name, value in entries.items()]


def _state(when: When) -> dict[str, Any]:
    state = {"height": when.height, "view": when.view, "step": when.step, "node": when.node}
    return {name: value for name, value in state.items() if value is not None}


def _value(value: Any) -> str:
    match value:
        case bool():
            return "true" if value else "false"
        case float():
            return repr(int(value)) if value == int(value) else repr(value)
        case int():
            return repr(value)
        case str():
            return _string(value)
        case list() | tuple():
            return f"[{', '.join(map(_value, value))}]"
        case dict():
            return (
                f"{{ {', '.join(f'{key} = {_value(setting)}' for key, setting in value.items())} }}"
            )
        case _:
            raise AssertionError(f"cannot write {value!r} as TOML")


def _string(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    escaped = "".join(
        character if character.isprintable() else f"\\u{ord(character):04x}"
        for character in escaped[:1_000]
    )
    return f'"{escaped}"'
