"""Quarantines and suspect reports on whole lots and products.

They change no cell. Whoever asks about goods looks them up, so placing one recomputes nothing.
"""

from collections.abc import Iterator
from typing import Literal, NamedTuple

from supply.view.engine.step import Step
from supply.view.facts import Decision, Fact
from supply.view.indexes import DecidingClass
from supply.view.rules.lots import manufacturer_of


class ClassHold(NamedTuple):
    """The hold that a `decision` has placed. Unless it `is_general`, it applies only to the goods
    of the decision's member. `until_ms` is None while it lasts."""

    kind: Literal["quarantined", "suspect"]
    decision: Decision
    is_general: bool
    until_ms: int | None


def has_authority(step: Step[Fact], decision: Decision, name: str) -> bool:
    """Returns whether a decision comes from a regulator, or from the manufacturer of goods."""
    if decision.is_from_regulator:
        return True
    return manufacturer_of(step, name, decision.number) in decision.acts_for


def class_holds(step: Step[Fact], name: str, before: int) -> Iterator[ClassHold]:
    """Yields the holds on a lot or product that were committed before a fact, newest first."""
    lifted_ms: dict[str, int] = {}
    cleared_ms: int | None = None
    for decision in step.latest_facts(DecidingClass(name), before):
        assert isinstance(decision, Decision), "another fact is indexed as a decision"
        is_general = has_authority(step, decision, name)
        match decision.kind:
            case "lift":
                lifted_ms[decision.organization] = decision.committed_ms
            case "genuine" if is_general and decision.is_from_quality_unit:
                cleared_ms = decision.committed_ms
            case "suspect" if is_general:
                yield ClassHold("suspect", decision, True, cleared_ms)
            case "quarantine" | "suspect":
                yield ClassHold("quarantined", decision, is_general, lifted_ms.get(decision.member))
