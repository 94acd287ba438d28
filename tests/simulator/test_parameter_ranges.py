"""No parameter value that a vote can set halts the chain."""

import pytest

from chain.genesis import PARAMETER_RANGES
from simulator.consortium import PARAMETERS
from simulator.runtime.network import NetworkConditions
from simulator.simulation import Simulation
from tests.simulator.upgrades import AMENDED_S, amended

LOWEST = {name: each.lowest for name, each in PARAMETER_RANGES.items()}
HIGHEST = {name: each.highest for name, each in PARAMETER_RANGES.items()}
DISTANT = NetworkConditions(delay_ms_min=20, delay_ms_max=80)
"""Delays at which a height takes longer than the shortest timeout."""


def alone(name: str, value: int) -> dict[str, int]:
    """Returns the setting, plus any dependent parameter that must change with it."""
    values = {name: value}
    for lesser, greater in (
        ("timeout_base_ms", "timeout_ms_max"),
        ("transaction_weight_max", "block_weight_max"),
    ):
        if name == lesser and value > getattr(PARAMETERS, greater):
            values[greater] = value
        if name == greater and value < getattr(PARAMETERS, lesser):
            values[lesser] = value
    return values


def other_than(name: str, value: int) -> int:
    """Returns the genesis value, or the middle of the range if that equals `value`."""
    first: int = getattr(PARAMETERS, name)
    return first if first != value else (LOWEST[name] + HIGHEST[name]) // 2


def decides(simulation: Simulation) -> None:
    node = simulation.running[-1]
    submissions = [simulation.submit(node), simulation.submit(node, attachment_bytes=1_000)]
    simulation.until(lambda: all(each.state != "pending" for each in submissions), AMENDED_S)
    assert [(each.state, each.error) for each in submissions] == [("acknowledged", "")] * 2


def survives(values: dict[str, int]) -> None:
    """Checks that the network commits with `values`, also without its primary, and can undo
    them."""
    others = {name: other_than(name, value) for name, value in values.items()}
    with Simulation(4, conditions=DISTANT) as simulation:
        simulation.start()
        amended(simulation, **others)
        amended(simulation, **values)
        decides(simulation)
        simulation.crash(simulation.primary())
        decides(simulation)
        amended(simulation, **others)
        decides(simulation)


@pytest.mark.long
@pytest.mark.parametrize("end", ["lowest", "highest"])
@pytest.mark.parametrize("name", PARAMETER_RANGES)
def test_chain_survives_each_end_of_each_range(name: str, end: str) -> None:
    survives(alone(name, getattr(PARAMETER_RANGES[name], end)))


def test_chain_survives_all_lowest_values_together() -> None:
    survives(LOWEST)


@pytest.mark.long
def test_chain_survives_all_highest_values_together() -> None:
    survives(HIGHEST)
