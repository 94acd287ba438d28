"""Tries edge-case values in every action field and collects the ledger's responses."""

from collections.abc import Iterator
from copy import copy
from typing import Any, NamedTuple

from tests.ledger.edge_cases.harness import EdgeCaseHarness, Step
from tests.ledger.edge_cases.scenarios import SCENARIOS, ScenarioFactory, founding
from tests.ledger.edge_cases.values import FieldLocation, edge_values, locations_of, replaced
from tests.ledger.harness import (
    DictState,
)


class Case(NamedTuple):
    """An edge case: value `number` of `edge_values` for `field` of a scenario's example."""

    scenario: ScenarioFactory
    field: str
    number: int

    def change(self, step: Step) -> Step:
        """Returns the example with the edge-case value substituted."""
        *before, action = step.actions
        location = next(each for each in locations_of(action) if each.field == self.field)
        changed = replaced(action, location.steps, edge_values(location)[self.number])
        return step._replace(actions=(*before, changed))


class Trial(NamedTuple):
    """The ledger's response to the edge-case `value` in an action with this `tag`."""

    case: Case
    tag: str
    value: Any
    outcome: str


def try_all() -> list[Trial]:
    """Tries every edge-case value for every field. If an action has several examples, each field is
    tried in the first one that sets it."""
    harness = EdgeCaseHarness()
    harness.apply(harness.run_until_example(founding(harness)))
    founded, founded_ms = harness.state, harness.timestamp_ms
    examples = []
    for scenario in SCENARIOS:
        # Some ids contain the block time, which must not depend on earlier scenarios.
        harness.state, harness.timestamp_ms = DictState(founded.entries), founded_ms
        step = harness.run_until_example(scenario(harness, ""))
        assert harness.outcome(step) == "ok", f"{scenario.__name__}: {harness.outcome(step)}"
        examples.append((copy(harness), scenario, step))
    chosen: dict[tuple[str, str], object] = {}
    for wanted in (True, False):
        for _, scenario, step in examples:
            for location in locations_of(step.actions[-1]):
                if not wanted or location.value not in {None, ()}:
                    chosen.setdefault((tag_of(step), location.field), scenario)
    return [
        tried
        for then, scenario, step in examples
        for location in locations_of(step.actions[-1])
        if chosen[tag_of(step), location.field] is scenario
        for tried in _try(then, scenario, step, location)
    ]


def tag_of(step: Step) -> str:
    """Returns the tag of an example's action."""
    return str(type(step.actions[-1]).__struct_config__.tag)


def _try(
    harness: EdgeCaseHarness, scenario: ScenarioFactory, step: Step, location: FieldLocation
) -> Iterator[Trial]:
    for number, value in enumerate(edge_values(location)):
        case = Case(scenario, location.field, number)
        yield Trial(case, tag_of(step), value, harness.outcome(case.change(step)))
