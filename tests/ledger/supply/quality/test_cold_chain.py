"""Device readings and the quality holds that they cause (invariant 12 of docs/ledger.md)."""

from typing import Literal

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger.ids import device_name, device_of
from ledger.schema.goods import HELD_BY_EVENT, HELD_EXCURSION, Span
from ledger.schema.identity import ORGANIZATION, PrincipalEnroll
from ledger.schema.quality import EXCURSION, ExcursionEntry
from ledger.state import decoded
from ledger.supply.devices import attachments_of
from ledger.supply.quality.cold_chain import merge_period
from tests.ledger.harness import ENCRYPTION, START_MS, key, person
from tests.ledger.supply.harness import (
    COLD,
    SupplyHarness,
    pack,
    quantities,
    reading,
)

PACKS = tuple(pack(str(number), COLD) for number in range(3))
CASE, PALLET = "00/095211411", "00/095211412"
MINUTE = 60_000
LOGGER = "manufacturer-logger"
WARM = {"min_mc": 7_000, "max_mc": 9_000}


@pytest.fixture
def cold(chain: SupplyHarness) -> SupplyHarness:
    """Sets up three refrigerated packs in a case on a pallet with a logger, at `START_MS`."""
    assert chain.commission("manufacturer", *PACKS) == OK
    assert chain.pack("manufacturer", CASE, *PACKS) == OK
    assert chain.pack("manufacturer", PALLET, CASE) == OK
    assert chain.attach("manufacturer", PALLET, LOGGER, event_time_ms=START_MS) == OK
    chain.pass_time(600 * MINUTE)
    return chain


def at(minute: int) -> int:
    return START_MS + minute * MINUTE


def report(chain: SupplyHarness, first: int, last: int, *items: str, **fields: int) -> Result:
    """Reports the logger's readings for a range of minutes. `fields` overrides the temperatures."""
    measured = reading(LOGGER, at(first), at(last), **fields)
    return chain.observe(
        "manufacturer", "sensor_reporting", *(items or (PALLET,)), readings=(measured,)
    )


def excursion(chain: SupplyHarness, item: str) -> ExcursionEntry | None:
    raw = chain.state.entries.get(EXCURSION.key(item))
    return None if raw is None else EXCURSION.decode(raw)


@pytest.mark.guarantee("P72")
def test_exposure_over_the_budget_places_a_hold(cold: SupplyHarness) -> None:
    assert report(cold, 0, 20) == OK
    assert report(cold, 20, 80, **WARM) == OK
    assert cold.custody(PACKS[0]).exposure_ms == 60 * MINUTE
    assert cold.custody(PACKS[0]).holds == 0
    assert report(cold, 80, 81, **WARM) == OK
    assert cold.custody(PACKS[0]).holds == HELD_EXCURSION
    found = excursion(cold, PALLET)
    assert found is not None
    assert (found.custodian, found.device, found.since_ms, found.exposure_ms, found.unmeasured) == (
        "manufacturer",
        person(LOGGER),
        at(80),
        61 * MINUTE,
        False,
    )
    assert cold.ship("manufacturer", "wholesaler", PALLET).code == "supply.excursion"
    assert cold.ship("manufacturer", "wholesaler", PALLET, disposition="destroyed") == OK


def test_range_limits_are_inclusive(cold: SupplyHarness) -> None:
    assert report(cold, 0, 90, min_mc=2_000, max_mc=8_000) == OK
    assert cold.custody(PACKS[0]).exposure_ms == 0
    assert report(cold, 90, 91, min_mc=1_999, max_mc=2_000) == OK
    assert cold.custody(PACKS[0]).exposure_ms == MINUTE


def test_measurement_gap_places_a_hold(cold: SupplyHarness) -> None:
    assert report(cold, 30, 40) == OK
    assert excursion(cold, PALLET) is None
    assert report(cold, 71, 72) == OK
    found = excursion(cold, PALLET)
    assert found is not None
    assert (found.unmeasured, found.exposure_ms) == (True, 0)
    assert cold.custody(PACKS[0]).holds == HELD_EXCURSION


def test_gap_is_detected_before_unpacking(cold: SupplyHarness) -> None:
    assert cold.unpack("manufacturer", PALLET, CASE) == OK
    assert cold.custody(PACKS[0]).holds == HELD_EXCURSION
    assert excursion(cold, CASE) is not None


def test_unpacked_items_keep_exposure_and_hold(cold: SupplyHarness) -> None:
    report(cold, 0, 61, **WARM)
    assert cold.unpack("manufacturer", PALLET) == OK
    assert excursion(cold, PALLET) is None
    assert cold.custody(PALLET).holds == 0
    assert cold.custody(CASE).holds == HELD_EXCURSION
    assert cold.custody(PACKS[1]).exposure_ms == 61 * MINUTE
    assert cold.unpack("manufacturer", CASE, PACKS[0]) == OK
    assert cold.custody(PACKS[0]).entry.holds == HELD_EXCURSION
    assert cold.custody(PACKS[0]).entry.exposure_ms == 61 * MINUTE
    assert cold.ship("manufacturer", "wholesaler", PACKS[0]).code == "supply.excursion"
    assert cold.ship("manufacturer", "wholesaler", CASE).code == "supply.excursion"


def test_container_has_no_limits_of_its_own(cold: SupplyHarness) -> None:
    report(cold, 0, 50, **WARM)
    cold.pass_time(-545 * MINUTE)
    cold.unpack("manufacturer", PALLET)
    cold.commission("manufacturer", pack("fresh", COLD))
    assert cold.pack("manufacturer", PALLET, pack("fresh", COLD)) == OK
    assert cold.custody(pack("fresh", COLD)).exposure_ms == 0
    cold.pass_time(40 * MINUTE)
    assert report(cold, 50, 90, **WARM) == OK
    assert cold.custody(pack("fresh", COLD)).exposure_ms == 40 * MINUTE
    assert cold.custody(PALLET).holds == 0


def test_earlier_exposure_counts_toward_the_budget(cold: SupplyHarness) -> None:
    report(cold, 0, 50, **WARM)
    cold.pass_time(-545 * MINUTE)
    cold.unpack("manufacturer", PALLET)
    cold.pack("manufacturer", "00/095211413", CASE)
    assert cold.detach("manufacturer", PALLET) == OK
    assert cold.attach("manufacturer", "00/095211413", LOGGER, event_time_ms=at(50)) == OK
    assert report(cold, 50, 60, "00/095211413", **WARM) == OK
    assert excursion(cold, "00/095211413") is None
    assert report(cold, 60, 61, "00/095211413", **WARM) == OK
    found = excursion(cold, "00/095211413")
    assert found is not None
    assert found.exposure_ms == 61 * MINUTE


def test_inner_device_updates_the_outer_containers(cold: SupplyHarness) -> None:
    cold.commission("manufacturer", pack("own", COLD))
    cold.attach("manufacturer", pack("own", COLD), "rival-logger", event_time_ms=START_MS)
    cold.pack("manufacturer", "00/095211413", pack("own", COLD))
    cold.pack("manufacturer", "00/095211414", "00/095211413")
    cold.attach("manufacturer", "00/095211414", "hospital-logger", event_time_ms=START_MS)
    inner = reading("rival-logger", at(0), at(50), **WARM)
    assert cold.observe("rival", "x", pack("own", COLD), readings=(inner,)) == OK
    outer = reading("hospital-logger", at(50), at(61), **WARM)
    assert cold.observe("hospital", "x", "00/095211414", readings=(outer,)) == OK
    assert cold.custody(pack("own", COLD)).exposure_ms == 61 * MINUTE
    assert cold.custody("00/095211414").holds == HELD_EXCURSION


def test_overlapping_readings_count_once(cold: SupplyHarness) -> None:
    cold.attach("manufacturer", PALLET, "carrier-logger", event_time_ms=START_MS)
    assert report(cold, 0, 30, **WARM) == OK
    assert report(cold, 0, 30, **WARM) == OK
    second = reading("carrier-logger", at(20), at(40), **WARM)
    assert cold.observe("carrier", "transporting", PALLET, readings=(second,)) == OK
    assert cold.custody(PACKS[0]).exposure_ms == 40 * MINUTE


def test_instant_reading_covers_the_time_since_the_last_report(cold: SupplyHarness) -> None:
    for minute in (10, 20):
        assert report(cold, minute, minute, **WARM) == OK
    assert cold.custody(PACKS[0]).exposure_ms == 20 * MINUTE


def test_device_reports_only_for_its_attached_item(cold: SupplyHarness) -> None:
    field = "actions[0].readings[0].device"
    assert report(cold, 0, 1, PACKS[0]) == OK
    cold.commission("manufacturer", pack("else", COLD))
    assert report(cold, 0, 1, pack("else", COLD)) == Result("supply.device_not_attached", field)
    stray = reading("rival-logger", at(0), at(1))
    assert cold.observe("rival", "x", PALLET, readings=(stray,)) == Result(
        "supply.device_not_attached", field
    )
    ahead = reading(LOGGER, at(0), cold.next_block.timestamp_ms + 11 * MINUTE)
    assert cold.observe("manufacturer", "x", PALLET, readings=(ahead,)) == Result(
        "supply.future_event", "actions[0].readings[0].to_ms"
    )


def test_only_the_device_or_its_organizations_service_reports(cold: SupplyHarness) -> None:
    event = cold.event(
        "object", "OBSERVE", "sensor_reporting", [PALLET], readings=(reading(LOGGER, at(0), at(1)),)
    )
    for who in ("manufacturer-nurse", "carrier-service"):
        assert cold.submit(who, event) == Result(
            "supply.foreign_device", "actions[0].readings[0].device"
        )
    assert cold.submit(LOGGER, event) == OK


def test_device_owner_reports_regardless_of_custody(cold: SupplyHarness) -> None:
    report(cold, 0, 5)
    assert cold.ship("manufacturer", "wholesaler", PALLET) == OK
    assert report(cold, 5, 10) == OK
    assert cold.receive("wholesaler", PALLET) == OK
    assert report(cold, 10, 20) == OK
    cold.commission("wholesaler", "urn:theirs")
    assert report(cold, 20, 21, PALLET, "urn:theirs").code == "supply.not_custodian"
    assert cold.detach("rival", PALLET, LOGGER).code == "supply.not_custodian"
    assert cold.detach("manufacturer", PALLET, LOGGER) == OK
    assert report(cold, 21, 22) == OK
    assert report(cold, 601, 602).code == "supply.device_not_attached"


def test_dispensing_applies_its_own_readings_first(cold: SupplyHarness) -> None:
    cold.commission("manufacturer", pack("own", COLD))
    cold.attach("manufacturer", pack("own", COLD), "hospital-logger", event_time_ms=at(600))
    cold.ship("manufacturer", "hospital", pack("own", COLD))
    cold.receive("hospital", pack("own", COLD))
    cold.pass_time(61 * MINUTE)
    measured = reading("hospital-logger", at(600), at(661), **WARM)
    result = cold.dispense("hospital", pack("own", COLD), readings=(measured,))
    assert result == Result("supply.excursion", "actions[0].items[0].names[0]")


def test_devices_must_be_enrolled_and_attached_only_once(cold: SupplyHarness) -> None:
    field = "actions[0].devices[0]"
    for stranger in ("nobody", "manufacturer-service"):
        assert cold.attach("manufacturer", PALLET, stranger) == Result(
            "supply.unknown_device", field
        )
    cold.commission("manufacturer", "urn:box")
    assert cold.attach("manufacturer", "urn:box", LOGGER) == Result("supply.device_attached", field)
    assert cold.attach("rival", PALLET, "rival-logger").code == "supply.not_custodian"
    assert cold.detach("manufacturer", "urn:box", LOGGER) == Result(
        "supply.device_not_attached", field
    )
    assert cold.detach("manufacturer", PALLET) == OK
    assert cold.attach("manufacturer", "urn:box", LOGGER, event_time_ms=at(9)) == OK
    ended, attached = attachments_of(decoded(cold.state), person(LOGGER))
    assert (ended.container, ended.until_ms is None) == (PALLET, False)
    assert (attached.container, attached.since_ms, attached.until_ms) == ("urn:box", at(9), None)


def test_ignores_readings_from_before_the_attachment(cold: SupplyHarness) -> None:
    cold.commission("manufacturer", pack("own", COLD))
    cold.attach("manufacturer", pack("own", COLD), "rival-logger", event_time_ms=at(100))
    early = reading("rival-logger", at(0), at(100), **WARM)
    half = reading("rival-logger", at(50), at(110), **WARM)
    for measured, minutes in ((early, 0), (half, 10)):
        assert cold.observe("rival", "x", pack("own", COLD), readings=(measured,)) == OK
        assert cold.custody(pack("own", COLD)).exposure_ms == minutes * MINUTE


def test_product_without_a_range_has_no_excursions(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", pack("1"), quantities=quantities())
    chain.attach("manufacturer", pack("1"), LOGGER, event_time_ms=START_MS)
    chain.pass_time(100 * MINUTE)
    assert report(chain, 80, 90, pack("1"), min_mc=90_000, max_mc=99_000) == OK
    assert chain.custody(pack("1")).exposure_ms == 0


def test_assets_are_attached_and_behave_as_children(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", "8004/95211411", "8004/95211412", pack("1", COLD))
    on = chain.event(
        "association", "ADD", "x", ["8004/95211411", "8004/95211412"], parent=pack("1", COLD)
    )
    assert chain.capture("manufacturer", on) == OK
    assert chain.custody("8004/95211411").containers == (pack("1", COLD),)
    off = chain.event("association", "DELETE", "x", ["8004/95211411"], parent=pack("1", COLD))
    assert chain.capture("manufacturer", off) == OK
    assert chain.detach("manufacturer", pack("1", COLD)) == OK
    assert chain.custody("8004/95211412").containers == ()


def test_rejects_too_many_devices(chain: SupplyHarness) -> None:
    names = [f"logger {number}" for number in range(17)]
    for name in names:
        enroll = PrincipalEnroll(person(name), "device", key(name).public, ENCRYPTION)
        assert chain.submit("manufacturer-admin", enroll) == OK
    chain.commission("manufacturer", "urn:box")
    assert chain.attach("manufacturer", "urn:box", *names[:16]) == OK
    assert chain.attach("manufacturer", "urn:box", names[16]) == Result(
        "supply.too_many_devices", "actions[0].devices"
    )


def test_merges_out_of_range_periods() -> None:
    spans: tuple[Span, ...] = ()
    total = 0
    for start, end, more in ((0, 10, 10), (20, 30, 10), (5, 25, 10), (0, 30, 0), (40, 41, 1)):
        spans, longer = merge_period(spans, start, end, total)
        assert longer == more
        total += more
    assert spans == (Span(0, 30), Span(40, 41))


@pytest.mark.parametrize("device", [None, person("manufacturer-logger"), person("nobody")])
def test_custodians_adverse_reading_needs_no_device(
    chain: SupplyHarness, device: bytes | None
) -> None:
    ambient = pack("1")
    assert chain.commission("manufacturer", *PACKS) == OK
    assert chain.commission("manufacturer", ambient) == OK

    def seen(item: str, max_mc: int) -> Result:
        measured = replace(reading(LOGGER, START_MS, START_MS, 4_000, max_mc), device=device)
        return chain.observe("manufacturer", "inspecting", item, readings=(measured,))

    unproven = "ok" if device is None else "supply.device_not_attached"
    assert seen(PACKS[0], 8_000).code == unproven
    assert seen(ambient, 30_000).code == unproven
    assert [chain.custody(each).holds for each in (PACKS[0], ambient)] == [0, 0]
    assert seen(PACKS[0], 8_001) == OK
    assert [chain.custody(each).holds for each in PACKS[:2]] == [HELD_BY_EVENT, 0]
    assert chain.observe("manufacturer", "inspecting", PACKS[0], disposition="conformant") == OK
    assert chain.custody(PACKS[0]).holds == 0


@pytest.mark.parametrize("detacher", ["owner", "custodian"])
@pytest.mark.parametrize("owner", ["manufacturer", "hospital"])
def test_enrolling_anothers_asset_number_gains_nothing(
    cold: SupplyHarness, owner: str, detacher: str
) -> None:
    """The manufacturer attaches its own logger with a vendor's number, or the hospital's logger."""
    entry = ORGANIZATION.decode(cold.state.entries[ORGANIZATION.key(owner)])
    asset = f"8004/{entry.gs1_prefixes[0] if owner == 'hospital' else '7000001'}L1"
    name = device_name(asset)

    def enroll(member: str) -> None:
        action = PrincipalEnroll(device_of(asset, member), "device", key(member).public, ENCRYPTION)
        assert cold.submit(f"{member}-admin", action) == OK

    def associate(member: str, action: Literal["ADD", "DELETE"]) -> str:
        event = cold.event(
            "association", action, "x", parent=PALLET, devices=(name,), event_time_ms=START_MS
        )
        return cold.submit(f"{member}-service", event).code

    def measure(member: str, minute: int = 0) -> bool:
        readings = (replace(reading(LOGGER, at(minute), at(minute + 1)), device=name),)
        event = cold.event("object", "OBSERVE", "sensor_reporting", [PALLET], readings=readings)
        return cold.submit(f"{member}-service", event).ok

    enroll("rival")
    assert associate("manufacturer", "ADD") == "supply.unknown_device"
    members = sorted({"manufacturer", "wholesaler", owner})
    for member in members:
        enroll(member)
    assert associate("manufacturer", "ADD") == "ok"
    assert cold.ship("manufacturer", "wholesaler", PALLET) == OK
    assert cold.receive("wholesaler", PALLET) == OK
    assert [each for each in ("rival", *members) if measure(each)] == [owner]
    assert associate("rival", "DELETE") == "supply.not_custodian"
    assert associate(owner if detacher == "owner" else "wholesaler", "DELETE") == "ok"
    assert not measure(owner, 601)
