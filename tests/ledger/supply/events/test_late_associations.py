"""Association events, which add parts and sensors to an item, can arrive in any order."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from ledger.state import decoded
from ledger.supply.devices import attachments_of
from tests.ledger.harness import person
from tests.ledger.supply.harness import SupplyHarness, pack, reading

MAKER, CASE, PALLET, SENSOR = "manufacturer", "urn:case", "urn:pallet", "manufacturer-logger"
KEPT, PART = pack("a"), pack("b")


def fill_case(chain: SupplyHarness) -> int:
    """Returns a time after the case was filled."""
    at_ms = chain.timestamp_ms - 9
    assert chain.commission(MAKER, KEPT, PART, event_time_ms=at_ms - 2).ok
    assert chain.pack(MAKER, CASE, KEPT, event_time_ms=at_ms - 1).ok
    return at_ms


def is_attached(chain: SupplyHarness) -> bool:
    return any(it.until_ms is None for it in attachments_of(decoded(chain.state), person(SENSOR)))


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize(("parts", "sensors"), [([PART], []), ([], [SENSOR]), ([PART], [SENSOR])])
def test_a_case_stays_on_its_pallet(parts: list[str], sensors: list[str], is_removed: bool) -> None:
    devices = tuple(map(person, sensors))
    for order in permutations([0, 1, 2, 3] if is_removed else [0, 2, 3]):
        chain = SupplyHarness()
        at_ms, waiting = fill_case(chain), list[int]()
        events = [
            chain.event("association", "ADD", "assembling", parts, parent=CASE, devices=devices),
            chain.event("association", "DELETE", "removing", parts, parent=CASE, devices=devices),
            chain.event("aggregation", "ADD", "packing", [CASE], parent=PALLET),
            chain.event("object", "OBSERVE", "shipping", [PALLET], receiver="hospital"),
        ]
        events = [
            replace(it, event_time_ms=at_ms + n, may_wait=True) for n, it in enumerate(events)
        ]
        for index in order:
            waiting = [
                it for it in sorted([*waiting, index]) if not chain.capture(MAKER, events[it]).ok
            ]
        assert not waiting, order
        assert chain.custody(KEPT).containers == (CASE, PALLET), order
        assert bool(chain.custody(PART).shipment) == bool(parts and not is_removed), order
        assert is_attached(chain) == bool(sensors and not is_removed), order


def test_backdating_attaches_no_sensor_to_goods_that_had_left(chain: SupplyHarness) -> None:
    at_ms = fill_case(chain)
    assert chain.ship(MAKER, "hospital", CASE, event_time_ms=at_ms + 1).ok
    assert chain.receive("hospital", CASE, event_time_ms=at_ms + 2).ok
    assert not chain.attach(MAKER, CASE, SENSOR, event_time_ms=at_ms + 1).ok
    assert not chain.attach("wholesaler", CASE, SENSOR, event_time_ms=at_ms).ok
    assert not is_attached(chain)


@pytest.mark.parametrize("sensors", [[], [SENSOR]])
def test_a_late_removal_leaves_a_later_sensor(chain: SupplyHarness, sensors: list[str]) -> None:
    at_ms = fill_case(chain)
    assert chain.ship(MAKER, "hospital", CASE, event_time_ms=at_ms + 1).ok
    assert chain.attach("hospital", CASE, SENSOR, event_time_ms=at_ms + 2).ok
    items, devices = [KEPT] * len(sensors), tuple(map(person, sensors))
    late = chain.event("association", "DELETE", "removing", items, parent=CASE, devices=devices)
    chain.capture(MAKER, replace(late, event_time_ms=at_ms))
    assert is_attached(chain)


@pytest.mark.parametrize("is_received", [False, True])
@pytest.mark.parametrize("sensors", [[], [SENSOR]])
def test_backdating_removes_no_sensor_that_has_reported_since(
    chain: SupplyHarness, sensors: list[str], is_received: bool
) -> None:
    at_ms = fill_case(chain)
    assert chain.attach(MAKER, CASE, SENSOR, event_time_ms=at_ms).ok
    assert chain.ship(MAKER, "wholesaler", CASE, PART, event_time_ms=at_ms + 1).ok
    assert chain.receive("wholesaler", CASE, PART, event_time_ms=at_ms + 2).ok
    assert chain.ship("wholesaler", "hospital", CASE, event_time_ms=at_ms + 4).ok
    assert not is_received or chain.receive("hospital", CASE, event_time_ms=at_ms + 5).ok
    readings = (reading(SENSOR, at_ms + 3, at_ms + 4),)
    assert chain.observe(MAKER, "sensor_reporting", CASE, readings=readings).ok
    items, devices = [PART] * len(sensors), tuple(map(person, sensors))
    late = chain.event("association", "DELETE", "removing", items, parent=CASE, devices=devices)
    assert not chain.capture("wholesaler", replace(late, event_time_ms=at_ms + 3)).ok
    assert is_attached(chain)
