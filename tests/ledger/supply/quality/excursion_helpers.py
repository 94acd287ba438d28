"""Helpers that cause temperature excursions."""

from chain.block import OK
from tests.ledger.harness import person
from tests.ledger.supply.harness import SupplyHarness, reading

STEP_MS = 1_500_000
WARM_MC = 12_000


def warm(chain: SupplyHarness, who: str, item: str, steps: int) -> str:
    """Reports `item` as too warm for `steps` intervals, and returns the last event's id."""
    result, event = OK, chain.event("object", "OBSERVE", "sensor_reporting", [item])
    for _ in range(steps):
        from_ms = chain.timestamp_ms
        chain.pass_time(STEP_MS)
        measured = reading(f"{who}-logger", from_ms, from_ms + STEP_MS, WARM_MC, WARM_MC)
        event = chain.event("object", "OBSERVE", "sensor_reporting", [item], readings=(measured,))
        result = chain.capture(who, event)
        assert result == OK
    return event.event.hex()


def attach(chain: SupplyHarness, who: str, item: str) -> None:
    event = chain.event(
        "association", "ADD", "installing", parent=item, devices=(person(f"{who}-logger"),)
    )
    assert chain.capture(who, event) == OK
