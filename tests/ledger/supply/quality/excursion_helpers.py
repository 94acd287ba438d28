"""Helpers that cause temperature excursions."""

from chain.block import OK
from tests.ledger.harness import person
from tests.ledger.supply.harness import COLD, SupplyHarness, pack, reading
from tests.ledger.supply.quality_harness import CASE, sold_to

STEP_MS = 1_500_000
WARM_MC = 12_000
ONE, TWO = pack("1", COLD), pack("2", COLD)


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


def held_case(chain: SupplyHarness) -> str:
    """Overheats a case of two packs at the wholesaler, and returns the id of the revealing
    event."""
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, ONE, TWO)
    sold_to(chain, "wholesaler", CASE)
    attach(chain, "wholesaler", CASE)
    event = warm(chain, "wholesaler", CASE, 3)
    assert chain.ship("wholesaler", "pharmacy", CASE).code == "supply.excursion"
    return event
