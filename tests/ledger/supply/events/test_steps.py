"""The mapping from business steps to effects."""

from typing import get_args

import pytest

from ledger.schema.supply_fields import EventAction, EventKind
from ledger.supply.events.steps import TABLE, Effect, rule_of
from tests.ledger.supply.harness import SupplyHarness


@pytest.mark.parametrize(
    ("kind", "action", "step", "effect", "who"),
    [
        ("object", "ADD", "commissioning", "commission", "manufacturer"),
        ("object", "ADD", "other", "commission", "manufacturer"),
        ("object", "DELETE", "decommissioning", "finish", "custodian"),
        ("object", "DELETE", "dispensing", "finish", "dispenser"),
        ("object", "OBSERVE", "decommissioning", "finish", "custodian"),
        ("object", "OBSERVE", "shipping", "ship", "custodian"),
        ("aggregation", "OBSERVE", "shipping", "ship", "custodian"),
        ("transaction", "OBSERVE", "receiving", "receive", "receiver"),
        ("object", "OBSERVE", "accepting", "accept", "receiver"),
        ("object", "OBSERVE", "void_shipping", "void", "sender"),
        ("object", "OBSERVE", "transporting", "observe", "party"),
        ("object", "OBSERVE", "cycle_counting", "observe", "custodian"),
        ("aggregation", "ADD", "shipping", "pack", "custodian"),
        ("aggregation", "DELETE", "receiving", "unpack", "custodian"),
        ("transaction", "ADD", "shipping", "ship", "custodian"),
        ("transaction", "DELETE", "other", "observe", "custodian"),
        ("transaction", "DELETE", "dispensing", "observe", "custodian"),
        ("transaction", "ADD", "dispensing", "finish", "dispenser"),
        ("transaction", "OBSERVE", "administering", "finish", "dispenser"),
        ("aggregation", "OBSERVE", "destroying", "finish", "custodian"),
        ("association", "ADD", "assembling", "pack", "custodian"),
        ("association", "DELETE", "other", "unpack", "custodian"),
        ("association", "OBSERVE", "shipping", "observe", "custodian"),
        ("transformation", None, "commissioning", "transform", "custodian"),
    ],
)
def test_event_has_the_effect_of_its_row(
    chain: SupplyHarness,
    kind: EventKind,
    action: EventAction | None,
    step: str,
    effect: Effect,
    who: str,
) -> None:
    rule = rule_of(chain.event(kind, action, step))
    assert (rule.effect, rule.who) == (effect, who)


@pytest.mark.parametrize("step", ["administering", "dispensing", "retail_selling"])
def test_partially_dispensed_pack_stays_active(chain: SupplyHarness, step: str) -> None:
    for part in (
        chain.event("object", "OBSERVE", step, disposition="partially_dispensed"),
        chain.event("object", "OBSERVE", step, conditions=("partially_dispensed",)),
    ):
        assert rule_of(part).effect == "use"
    for other in (
        chain.event("object", "DELETE", step, disposition="partially_dispensed"),
        chain.event("object", "OBSERVE", step, disposition="dispensed"),
    ):
        assert rule_of(other).effect == "finish"


def test_every_effect_has_a_row() -> None:
    assert {row.rule.effect for row in TABLE} == set(get_args(Effect))
