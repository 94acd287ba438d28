"""Checks the arguments of the `medlock_simulation` marker."""

import math
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import pytest

from simulator.adversary import Adversary
from simulator.consortium import MEMBERS_MAX, member_names
from simulator.faults.adversaries import ADVERSARIES

_ARGUMENTS: Final = ("validators", "byzantine", "seed", "seeds", "within_s")


class MarkerOptions(NamedTuple):
    validators: int
    byzantine: dict[str, Adversary]
    seed: int
    within_s: float


def marker_options(marker: pytest.Mark | None) -> MarkerOptions:
    """Returns the options that a test's marker sets. Raises `pytest.UsageError` if it is wrong."""
    given = {} if marker is None else dict(marker.kwargs)
    if marker is not None and marker.args:
        raise _wrong("its arguments need names, as in validators=7")
    if "n" in given:
        if "validators" in given:
            raise _wrong("n is another name for validators; pass only one of them")
        given["validators"] = given.pop("n")
    for name in given:
        if name not in _ARGUMENTS:
            raise _wrong(f"unknown argument {name}; use {', '.join(_ARGUMENTS)}")
    validators = given.get("validators", 4)
    if not isinstance(validators, int) or not 1 <= validators <= MEMBERS_MAX:
        raise _wrong(f"validators must be a number from 1 to {MEMBERS_MAX}")
    seeds = given.get("seeds", 0)
    if not isinstance(seeds, int) or seeds < 0:
        raise _wrong("seeds must be a number of runs, as in seeds=3")
    within_s = given.get("within_s", 3_600.0)
    if not isinstance(within_s, int | float) or not 0 < within_s < math.inf:
        raise _wrong("within_s must be a positive number of virtual seconds")
    byzantine = _adversaries(given.get("byzantine", {}), member_names(validators))
    return MarkerOptions(validators, byzantine, given.get("seed", 0), within_s)


def _adversaries(byzantine: Any, nodes: tuple[str, ...]) -> dict[str, Adversary]:
    """Creates the adversaries anew, because one that served another seed has a state."""
    if not isinstance(byzantine, Mapping):
        raise _wrong('byzantine must map nodes to adversaries, as in {"d": "equivocator"}')
    adversaries = {}
    for node, kind in byzantine.items():
        if node not in nodes:
            raise _wrong(f"no node named {node!r}; use one of {', '.join(nodes)}")
        if isinstance(kind, str) and kind in ADVERSARIES:
            adversaries[node] = ADVERSARIES[kind]()
        elif isinstance(kind, type) and issubclass(kind, Adversary):
            adversaries[node] = kind()
        else:
            raise _wrong(
                f"{kind!r} is not an adversary's name or class; "
                f"use a subclass of Adversary, or one of {', '.join(ADVERSARIES)}"
            )
    return adversaries


def _wrong(cause: str) -> pytest.UsageError:
    return pytest.UsageError(f"the marker medlock_simulation is wrong: {cause}")
