"""What the ledger says to odd values: `try_all`."""

from collections.abc import Iterator
from copy import copy
from typing import Any, NamedTuple

from tests.ledger.edge_cases.harness import EdgeCaseHarness, Step
from tests.ledger.edge_cases.scenarios import STORIES, Telling, founding
from tests.ledger.edge_cases.values import Spot, odd_values, replaced, spots_of
from tests.ledger.harness import (
    DictState,
)


class Case(NamedTuple):
    """An odd value in an example: number `number` of `odd_values` for `field`."""

    story: Telling
    field: str
    number: int

    def change(self, step: Step) -> Step:
        """The example with the odd value in it."""
        *before, action = step.actions
        spot = next(each for each in spots_of(action) if each.field == self.field)
        odd = replaced(action, spot.steps, odd_values(spot)[self.number])
        return step._replace(actions=(*before, odd))


class Tried(NamedTuple):
    """What the ledger said to the odd `value` in an action of kind `tag`."""

    case: Case
    tag: str
    value: Any
    outcome: str


def try_all() -> list[Tried]:
    """Every odd value for every field, in one example: where there are several of a kind, in the
    first one in which the field has a value."""
    harness = EdgeCaseHarness()
    harness.enact(harness.tell(founding(harness)))
    founded, founded_ms = harness.state, harness.timestamp_ms
    told = []
    for story in STORIES:
        # Some ids have the time in them, which must not depend on the stories before.
        harness.state, harness.timestamp_ms = DictState(founded.entries), founded_ms
        step = harness.tell(story(harness, ""))
        assert harness.outcome(step) == "ok", f"{story.__name__}: {harness.outcome(step)}"
        told.append((copy(harness), story, step))
    chosen: dict[tuple[str, str], object] = {}
    for wanted in (True, False):
        for _, story, step in told:
            for spot in spots_of(step.actions[-1]):
                if not wanted or spot.value not in {None, ()}:
                    chosen.setdefault((tag_of(step), spot.field), story)
    return [
        tried
        for then, story, step in told
        for spot in spots_of(step.actions[-1])
        if chosen[tag_of(step), spot.field] is story
        for tried in _try(then, story, step, spot)
    ]


def tag_of(step: Step) -> str:
    """The kind of action of an example."""
    return str(type(step.actions[-1]).__struct_config__.tag)


def _try(harness: EdgeCaseHarness, story: Telling, step: Step, spot: Spot) -> Iterator[Tried]:
    for number, value in enumerate(odd_values(spot)):
        case = Case(story, spot.field, number)
        yield Tried(case, tag_of(step), value, harness.outcome(case.change(step)))
