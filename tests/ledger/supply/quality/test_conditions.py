"""Which terms of an event hold or release its goods."""

from typing import Any

import pytest

from ledger.supply.quality import conditions
from supply.epcis.vocabulary import BIZ_STEPS, DISPOSITIONS, SENSOR_ALERTS
from tests.ledger.supply.harness import SupplyHarness


def test_every_standard_term_is_classified() -> None:
    assert set(conditions.STEPS) == BIZ_STEPS.words
    assert set(conditions.DISPOSITIONS) == DISPOSITIONS.words
    assert set(conditions.ALERTS) == SENSOR_ALERTS.words


@pytest.mark.parametrize(
    ("step", "fields", "verdict"),
    [
        ("storing", {}, None),
        ("holding", {}, "hold"),
        ("storing", {"disposition": "damaged"}, "hold"),
        ("storing", {"conditions": ("damaged",)}, "hold"),
        ("storing", {"conditions": ("-conformant",)}, "hold"),
        ("inspecting", {"conditions": ("ALARM_CONDITION",), "disposition": "conformant"}, "hold"),
        ("storing", {"conditions": ("-damaged",)}, "release"),
        ("storing", {"disposition": "conformant"}, "release"),
        ("inspecting", {"disposition": "sellable_accessible"}, "release"),
        ("receiving", {"disposition": "sellable_accessible"}, None),
        ("inspecting", {"disposition": "conformant", "from_device": True}, None),
    ],
)
def test_terms_decide_the_verdict(
    chain: SupplyHarness, step: str, fields: dict[str, Any], verdict: str | None
) -> None:
    assert conditions.verdict_of(chain.event("object", "OBSERVE", step, **fields)) == verdict
