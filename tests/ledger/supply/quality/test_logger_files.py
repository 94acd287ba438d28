"""A logger's file of any size is judged like its readings, and never stops a movement."""

import json
import random
from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from client.epcis.document import parse_document
from client.epcis.facts import capture_of
from client.event_capture import NO_CONTENT
from ledger.schema.goods import HELD_EXCURSION
from ledger.schema.supply_fields import OUTSIDE_MAX, Reading
from testnet.goods import events
from tests.ledger.harness import START_MS, person
from tests.ledger.supply.harness import COLD, SupplyHarness, pack, reading

PACK, LOGGER, MINUTE = pack("1", COLD), "manufacturer-logger", 60_000


@pytest.fixture
def cold(chain: SupplyHarness) -> SupplyHarness:
    """The pack tolerates 60 minutes outside 2 to 8 °C, and 30 minutes without a reading."""
    assert chain.commission("manufacturer", PACK) == OK
    assert chain.attach("manufacturer", PACK, LOGGER, event_time_ms=START_MS) == OK
    chain.pass_time(2_000 * MINUTE)
    return chain


def logged(celsius: dict[int, float]) -> tuple[Reading, ...]:
    """Returns the ledger's readings for a file with these temperatures, by minute."""
    reports: list[Any] = [
        {"type": "Temperature", "uom": "CEL", "value": value, "deviceID": "urn:x:logger"}
        | {"time": datetime.fromtimestamp(START_MS // 1_000 + 60 * minute, UTC).isoformat()}
        for minute, value in celsius.items()
    ]
    event = events.receiving("manufacturer", ["00/395211410000000008"], START_MS)
    event["sensorElementList"] = [{"sensorReport": [each]} for each in reports]
    (parsed,) = parse_document(json.dumps(events.document([event], START_MS)).encode()).events
    action = capture_of(parsed, bytes(32), NO_CONTENT, {}, binding=True)
    return tuple(replace(each, device=person(LOGGER)) for each in action.readings)


@pytest.mark.parametrize("gap", [0, 30])
@pytest.mark.parametrize(("periods", "minutes"), [(0, 0), (1, 60), (1, 61), (20, 3), (61, 1)])
def test_merging_hides_no_excursion_and_no_gap(
    cold: SupplyHarness, periods: int, minutes: int, gap: int
) -> None:
    rng = random.Random(periods)
    celsius = {each: rng.randint(20, 80) / 10 for each in range(1, 1_000)}
    for start in rng.sample(range(1, 700, 5), periods):
        celsius |= dict.fromkeys(range(start, start + minutes), rng.choice([1.9, 8.1, 25]))
    for minute in range(900, 900 + gap):
        celsius[minute] = -999  # A logger's code for a failed measurement.
    assert cold.observe("manufacturer", "sensor_reporting", PACK, readings=logged(celsius)) == OK
    found, true_ms = cold.custody(PACK), periods * minutes * MINUTE
    assert found.exposure_ms == true_ms if periods <= 20 else found.exposure_ms >= true_ms
    assert bool(found.holds) == (gap > 0 or periods * minutes > 60)


@pytest.mark.parametrize("periods", [10, OUTSIDE_MAX + 2])
def test_periods_count_once_but_a_longer_late_one_counts(cold: SupplyHarness, periods: int) -> None:
    def warm(first: int, last: int) -> None:
        one = reading(LOGGER, START_MS + first * MINUTE, START_MS + last * MINUTE, 9_000, 9_000)
        assert cold.observe("manufacturer", "sensor_reporting", PACK, readings=(one,)) == OK

    for start in 2 * [*range(200, 200 + 5 * periods, 5)]:
        warm(start, start + 2)
    assert cold.custody(PACK).exposure_ms == 2 * periods * MINUTE
    warm(0, 100)
    assert cold.custody(PACK).exposure_ms >= (2 * periods + 96) * MINUTE


@pytest.mark.parametrize("max_mc", [5_000, 25_000])
@pytest.mark.parametrize(
    ("device", "minutes"), [(LOGGER, 90), (LOGGER, 9_000), ("nobody", 90)], ids=str
)
def test_readings_never_stop_a_movement(
    cold: SupplyHarness, device: str, minutes: int, max_mc: int
) -> None:
    readings = (reading(device, START_MS, START_MS + minutes * MINUTE, 4_000, max_mc),)
    assert cold.ship("manufacturer", "wholesaler", PACK, readings=readings) == OK
    is_proven = (device, minutes) == (LOGGER, 90)
    assert (cold.custody(PACK).holds == HELD_EXCURSION) == (is_proven and max_mc > 8_000)
    assert cold.observe("wholesaler", "arriving", PACK, readings=readings) == OK
    assert cold.receive("wholesaler", PACK, readings=readings) == OK
    assert bool(cold.custody(PACK).holds) == (max_mc > 8_000)


def test_another_members_device_gives_no_right_to_report_a_movement(cold: SupplyHarness) -> None:
    readings = (reading(LOGGER, START_MS, START_MS + MINUTE),)
    assert not cold.observe("rival", "arriving", PACK, readings=readings).ok
