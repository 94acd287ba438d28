"""What the ledger says to odd values: `try_all`."""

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
    """An odd value in an example: number `number` of `edge_values` for `field`."""

    scenario: ScenarioFactory
    field: str
    number: int

    def change(self, step: Step) -> Step:
        """The example with the odd value in it."""
        *before, action = step.actions
        location = next(each for each in locations_of(action) if each.field == self.field)
        changed = replaced(action, location.steps, edge_values(location)[self.number])
        return step._replace(actions=(*before, changed))


class Trial(NamedTuple):
    """What the ledger said to the odd `value` in an action of kind `tag`."""

    case: Case
    tag: str
    value: Any
    outcome: str


def try_all() -> list[Trial]:
    """Every odd value for every field, in one example: where there are several of a kind, in the
    first one in which the field has a value."""
    harness = EdgeCaseHarness()
    harness.apply(harness.run_until_example(founding(harness)))
    founded, founded_ms = harness.state, harness.timestamp_ms
    examples = []
    for scenario in SCENARIOS:
        # Some ids have the time in them, which must not depend on the stories before.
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
    """The kind of action of an example."""
    return str(type(step.actions[-1]).__struct_config__.tag)


def _try(
    harness: EdgeCaseHarness, scenario: ScenarioFactory, step: Step, location: FieldLocation
) -> Iterator[Trial]:
    for number, value in enumerate(edge_values(location)):
        case = Case(scenario, location.field, number)
        yield Trial(case, tag_of(step), value, harness.outcome(case.change(step)))
