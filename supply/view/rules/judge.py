"""Gives the engine the rule for each kind of fact."""

from collections.abc import Iterable
from typing import Final

from msgspec import json
from msgspec.structs import replace

from supply.view.engine.keys import Index
from supply.view.engine.step import Step
from supply.view.facts import (
    ClaimDecision,
    Decision,
    DeviceReport,
    Event,
    EventId,
    Fact,
    LotStatement,
    Replacement,
    Strike,
    Withdrawal,
)
from supply.view.indexes import indexes_of
from supply.view.order import position_of
from supply.view.rules.cold_chain import apply_report
from supply.view.rules.decisions import apply_decision
from supply.view.rules.events import apply_event
from supply.view.rules.goods import Annulment, AnnulmentOf
from supply.view.rules.lots import apply_statement
from supply.view.rules.rows import Objection, Unjudged

VERSION: Final = 5
"""Increase this whenever the same facts give another view. Each node then rebuilds its own."""
_FACT: Final = json.Decoder(Fact)


class Judge:
    """The rules of the supply chain, as `supply.view.engine.step.Rules`."""

    def position(self, fact: Fact) -> bytes:
        return position_of(fact)

    def indexes(self, fact: Fact) -> Iterable[Index]:
        return indexes_of(fact)

    def decode(self, encoded: bytes) -> Fact:
        fact: Fact = _FACT.decode(encoded)
        return fact

    def apply(self, step: Step[Fact], fact: Fact) -> None:
        """Registrations and recalls have no rule, because they are looked up in their indexes."""
        match fact:
            case Event():
                apply_event(step, fact)
            case Decision():
                apply_decision(step, fact)
            case LotStatement():
                apply_statement(step, fact)
            case DeviceReport():
                apply_report(step, fact)
            case Withdrawal():
                _withdraw(step, fact)
            case Replacement():
                _annul(step, EventId(fact.member, fact.key), replaced=fact.number)
            case Strike(events=events) | ClaimDecision(rivals=events):
                for event in events:
                    _annul(step, event, struck=fact.number)

    def give_up(self, step: Step[Fact], fact: Fact) -> None:
        step.emit(Unjudged(fact.number), True)
        if isinstance(fact, Event):
            subject = next(iter(named_by(fact)), "")
            step.emit(Objection(fact.member, fact.number, subject, "unjudged"), False)


JUDGE: Final = Judge()


def named_by(event: Event) -> list[str]:
    """Returns all items and lots that an event names."""
    names = [event.parent, *event.items, *event.outputs]
    names.extend(quantity.lot for quantity in (*event.quantities, *event.output_quantities))
    return [name for name in names if name]


def _withdraw(step: Step[Fact], withdrawal: Withdrawal) -> None:
    own = step.get(AnnulmentOf(EventId(withdrawal.member, withdrawal.own_key))) or Annulment()
    if own.struck:
        return
    event = EventId(withdrawal.member, withdrawal.key)
    if withdrawal.only_recording:
        _annul(step, event, recording_withdrawn=withdrawal.number)
    else:
        _annul(step, event, withdrawn=withdrawal.number)


def _annul(step: Step[Fact], event: EventId, **numbers: int) -> None:
    annulment = step.get(AnnulmentOf(event)) or Annulment()
    step.put(AnnulmentOf(event), replace(annulment, **numbers))
