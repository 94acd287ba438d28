"""Consensus checks an event's form and rights, and records it whatever has happened to its goods.

It covers the parts of invariants 7 to 10, 12 and 14 of docs/internals/ledger.md that need no view.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.types import DAY_MS
from ledger.rules import weight_of
from ledger.schema.goods import (
    EVENT,
    EVENT_COUNT,
    EVENT_NUMBER,
    EventContent,
    ProductLabel,
    SupplyCapture,
)
from ledger.schema.supply_fields import LOT_AMOUNT_MAX, Reading
from ledger.supply import lookups
from ledger.supply.events.weight import BASE_WEIGHT
from tests.ledger.governance_harness import leave
from tests.ledger.harness import GENERAL, digest, person
from tests.ledger.supply.harness import (
    RIVALS,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
    reading,
)
from tests.ledger.supply.quality_harness import CASE

OUTSIDE = "04012345000016"
"""A GTIN that no member has registered."""
PACK = pack("1")
BULK = quantities((lot(), 5, 0, ""))
TOO_MUCH = quantities((lot(), LOT_AMOUNT_MAX + 1, 0, ""))
NO_GTIN = quantities(("urn:sand", 1, 0, ""))
SHAPES: dict[str, tuple[Any, ...]] = {
    "commission": ("object", "ADD", "commissioning"),
    "pack": ("aggregation", "ADD", "packing"),
    "unpack": ("aggregation", "DELETE", "unpacking"),
    "attach": ("association", "ADD", "installing"),
    "transform": ("transformation", None, "commissioning"),
}
"""The type, action and business step of the events that are not plain observations."""
Fields = dict[str, Any]


def build(chain: SupplyHarness, step: str, fields: Fields) -> SupplyCapture:
    """Builds an event, which is about `PACK` unless `fields` has other items."""
    shape = SHAPES.get(step, ("object", "OBSERVE", step))
    return chain.event(*shape, **{"items": [PACK], **fields})


@pytest.mark.parametrize(
    ("who", "step", "fields"),
    [
        ("manufacturer", "commission", {"items": [PACK, CASE, "urn:tote"], "quantities": BULK}),
        ("hospital", "commission", {"items": ["urn:tote"]}),
        ("hospital", "commission", {"items": [PACK, CASE], "vouched": True}),
        ("hospital", "pack", {"parent": CASE}),
        ("hospital", "unpack", {"parent": CASE}),
        ("hospital", "attach", {"parent": CASE, "devices": (person("carrier-logger"),)}),
        ("hospital", "shipping", {"receiver": "pharmacy"}),
        ("hospital", "shipping", {"receiver": "hospital", "vouched": True}),
        ("hospital", "shipping", {}),
        ("hospital", "receiving", {"quantities": BULK}),
        ("hospital", "receiving", {"disposition": "returned", "vouched": True}),
        ("hospital", "void_shipping", {"quantities": BULK}),
        ("rival", "void_shipping", {"quantities": BULK, "shipper": "carrier", "receiver": "rival"}),
        ("hospital", "administering", {"tag": TAG}),
        ("pharmacy", "dispensing", {"tag": TAG, "event_time_ms": 0}),
        ("pharmacy", "storing", {"event_time_ms": 10**14}),
        ("hospital", "transform", {"outputs": groups(["urn:bag"])}),
        ("rival", "transform", {"outputs": groups([pack("1", RIVALS)])}),
    ],
)
def test_event_is_accepted_without_its_goods(
    chain: SupplyHarness, who: str, step: str, fields: Fields
) -> None:
    event = build(chain, step, fields)

    execution = chain.commit(chain.prepared(f"{who}-service", event))

    assert execution.results == (OK,)
    entry = chain.entry(1)
    assert (entry.organization, entry.event_time_ms) == (who, event.event_time_ms)
    assert (entry.version, entry.binding, entry.failed_right) == (2, True, "")
    prefixes = (EVENT.prefix, EVENT_NUMBER.prefix, EVENT_COUNT.prefix)
    assert [key for key in execution.writes if not key.startswith(prefixes)] == []


@pytest.mark.parametrize(
    ("who", "step", "fields", "code", "field"),
    [
        (
            "rival",
            "commission",
            {"items": [], "quantities": BULK},
            "supply.not_manufacturer",
            "quantities[0].item_class",
        ),
        (
            "manufacturer",
            "commission",
            {"items": [PACK, pack("1", RIVALS)], "quantities": BULK},
            "supply.not_manufacturer",
            "items[1].names[0]",
        ),
        (
            "rival",
            "commission",
            {"items": [pack("1", OUTSIDE)]},
            "supply.unknown_product",
            "items[0].names[0]",
        ),
        (
            "manufacturer",
            "commission",
            {"items": [CASE, "00/095211420000000019"], "quantities": BULK},
            "supply.foreign_prefix",
            "items[0].names[1]",
        ),
        (
            "hospital",
            "commission",
            {"quantities": NO_GTIN, "vouched": True},
            "supply.unknown_product",
            "quantities[0].item_class",
        ),
        ("hospital", "dispensing", {"tag": TAG, "vouched": True}, "supply.not_intake", "step"),
        ("hospital", "receiving", {"vouched": True}, "supply.not_intake", "step"),
        ("hospital", "shipping", {"vouched": True}, "supply.not_intake", "receiver"),
        ("hospital", "dispensing", {}, "supply.no_tag", "tag"),
        ("hospital", "shipping", {"receiver": "nobody"}, "supply.unknown_receiver", "receiver"),
        (
            "hospital",
            "shipping",
            {"receiver": "pharmacy", "due_ms": 10**14},
            "supply.due_too_late",
            "due_ms",
        ),
        (
            "hospital",
            "void_shipping",
            {"quantities": BULK, "shipper": "rival", "receiver": "pharmacy"},
            "supply.not_sender",
            "shipper",
        ),
        ("hospital", "pack", {"parent": PACK}, "supply.packed_in_itself", "parent"),
        (
            "hospital",
            "attach",
            {"parent": CASE, "devices": (person("nobody"),)},
            "supply.unknown_device",
            "devices[0]",
        ),
        (
            "hospital",
            "attach",
            {"parent": CASE, "devices": (person("hospital-nurse"),)},
            "supply.unknown_device",
            "devices[0]",
        ),
        (
            "hospital",
            "receiving",
            {"quantities": TOO_MUCH},
            "supply.amount_too_large",
            "quantities[0].amount",
        ),
        (
            "manufacturer",
            "transform",
            {"output_quantities": TOO_MUCH},
            "supply.amount_too_large",
            "output_quantities[0].amount",
        ),
        (
            "hospital",
            "storing",
            {"content": EventContent(bytes(16), 0, digest("document"), digest("key"))},
            "category.not_open",
            "content.category",
        ),
        (
            "hospital",
            "storing",
            {"content": EventContent(GENERAL, 1, digest("document"), digest("key"))},
            "category.epoch_not_current",
            "content.epoch",
        ),
    ],
)
def test_event_is_rejected_and_not_stored(
    chain: SupplyHarness, who: str, step: str, fields: Fields, code: str, field: str
) -> None:
    assert chain.capture(who, build(chain, step, fields)) == Result(code, f"actions[0].{field}")
    assert lookups.event(chain.state, 1) is None


@pytest.mark.parametrize(
    ("who", "step", "fields", "code"),
    [
        ("wholesaler", "dispensing", {"tag": TAG}, "supply.not_dispenser"),
        ("wholesaler", "installing", {"tag": TAG}, "supply.not_dispenser"),
        ("rival", "commission", {"tag": TAG}, "supply.not_manufacturer"),
        ("hospital", "transform", {"outputs": groups([pack("2")])}, "supply.not_manufacturer"),
        ("hospital", "transform", {"output_quantities": BULK}, "supply.not_manufacturer"),
        ("hospital", "transform", {"output_quantities": NO_GTIN}, "supply.unknown_product"),
        ("hospital", "transform", {"outputs": groups([CASE])}, "supply.foreign_prefix"),
    ],
)
def test_event_that_a_recall_needs_becomes_a_recording_without_its_right(
    chain: SupplyHarness, who: str, step: str, fields: Fields, code: str
) -> None:
    event = build(chain, step, fields)

    assert chain.capture(who, event) == OK

    assert (chain.entry().binding, chain.entry().failed_right) == (False, code)
    assert lookups.event_number(chain.state, event.event, who, binding=False) == 1
    assert chain.capture(who, event).code == code


def test_recording_is_accepted_once_its_member_has_the_right(chain: SupplyHarness) -> None:
    dose = build(chain, "dispensing", {"tag": TAG})
    assert chain.capture("wholesaler", dose) == OK
    assert not lookups.is_replaced(chain.state, chain.entry(1))

    chain.set_role("wholesaler", "pharmacy")
    assert chain.capture("wholesaler", dose) == OK

    assert (chain.entry(2).binding, chain.entry(2).failed_right) == (True, "")
    assert lookups.is_replaced(chain.state, chain.entry(1))
    assert lookups.recording_number(chain.state, chain.entry(2)) == 1


def test_requested_recording_needs_no_right_and_registers_nothing(chain: SupplyHarness) -> None:
    assert chain.commission("hospital", pack("1", OUTSIDE), binding=False, vouched=True) == OK
    assert chain.commission("hospital", PACK, binding=False) == OK
    assert (chain.entry().binding, chain.entry().failed_right) == (False, "")
    assert lookups.product(chain.state, OUTSIDE) is None


@pytest.mark.parametrize("is_same", [True, False])
def test_event_replaces_only_its_own_recording(chain: SupplyHarness, is_same: bool) -> None:
    recording = build(chain, "dispensing", {"tag": TAG, "binding": False})
    event = replace(recording, event=digest("new"), binding=True, replaces=recording.event)
    if not is_same:
        event = replace(event, items=groups([pack("2")]))

    assert chain.submit("hospital-service", recording, event) == OK

    assert lookups.is_replaced(chain.state, chain.entry(1)) == is_same
    assert (chain.entry().replaces == recording.event) == is_same


def test_only_an_existing_recording_is_replaced_and_only_once(chain: SupplyHarness) -> None:
    recording = build(chain, "dispensing", {"tag": TAG, "binding": False})
    early, first, second = (
        replace(recording, event=digest(name), binding=True, replaces=recording.event)
        for name in ("early", "first", "second")
    )

    assert chain.submit("hospital-service", early, recording, first, second) == OK

    assert [chain.entry(number).replaces for number in (1, 3, 4)] == [None, recording.event, None]


def test_event_id_is_used_once_by_each_member(chain: SupplyHarness) -> None:
    event = build(chain, "storing", {})
    other = replace(event, step="picking")
    assert chain.capture("hospital", event) == OK
    assert chain.capture("hospital", other) == Result("supply.event_exists", "actions[0].event")
    assert chain.capture("pharmacy", other) == OK


@pytest.mark.parametrize(
    ("step", "fields", "code", "failed_right"),
    [
        ("pack", {"parent": CASE}, "ok", ""),
        ("pack", {"parent": CASE, "quantities": BULK}, "supply.captured_by_another", ""),
        ("shipping", {"receiver": "hospital"}, "supply.captured_by_another", ""),
        ("shipping", {}, "ok", "supply.captured_by_another"),
        ("dispensing", {"tag": TAG}, "ok", "supply.captured_by_another"),
        ("inspecting", {"disposition": "damaged"}, "ok", ""),
        ("commission", {"vouched": True}, "ok", ""),
    ],
)
def test_copy_of_another_members_event_loses_no_patient_report_or_intake(
    chain: SupplyHarness, step: str, fields: Fields, code: str, failed_right: str
) -> None:
    event = build(chain, step, {**fields, "may_wait": True})
    assert chain.capture("pharmacy", event) == OK

    assert chain.capture("hospital", event).code == code

    assert chain.entry().failed_right == failed_right


@pytest.mark.parametrize(
    ("item", "code"), [(PACK, "supply.not_manufacturer"), (CASE, "supply.foreign_prefix")]
)
def test_commissioning_of_another_members_items_is_only_recorded(
    chain: SupplyHarness, item: str, code: str
) -> None:
    """A seller's file repeats it, and a rejection would take the file's shipping with it."""
    assert chain.commission("wholesaler", item) == OK
    assert (chain.entry().binding, chain.entry().failed_right) == (False, code)


def test_author_can_insist_on_an_event_that_was_copied_first(chain: SupplyHarness) -> None:
    event = build(chain, "shipping", {"receiver": "hospital", "may_wait": True})
    assert chain.capture("rival", event) == OK
    assert chain.capture("manufacturer", event).code == "supply.captured_by_another"
    assert chain.capture("manufacturer", replace(event, may_wait=False)) == OK
    assert (chain.entry().organization, chain.entry().binding) == ("manufacturer", True)


def test_recorded_or_withdrawn_event_blocks_no_other_member(chain: SupplyHarness) -> None:
    event = build(chain, "storing", {"may_wait": True})
    assert chain.capture("carrier", replace(event, binding=False)) == OK
    assert chain.capture("pharmacy", event) == OK
    assert chain.declare("pharmacy", event) == OK
    assert chain.capture("hospital", event) == OK


def test_intake_registers_only_unknown_products(chain: SupplyHarness) -> None:
    bulk_gtin = "04012345000023"
    known = lookups.product(chain.state, RIVALS)
    labels = (ProductLabel(OUTSIDE, "Saline", "1-2"), ProductLabel(RIVALS, "Renamed", ""))
    items = (pack("1", OUTSIDE), pack("1", RIVALS))
    bulk = quantities((lot("L1", bulk_gtin), 1, 0, ""))

    assert chain.commission("hospital", *items, quantities=bulk, vouched=True, labels=labels) == OK

    added = lookups.product(chain.state, OUTSIDE)
    assert added is not None
    assert (added.manufacturer, added.name, added.intake) == (None, "Saline", True)
    assert lookups.product(chain.state, bulk_gtin) == replace(added, name="", code="")
    assert lookups.product(chain.state, RIVALS) == known


@pytest.mark.parametrize(
    ("who", "step", "fields", "is_foreign"),
    [
        ("hospital", "pack", {"parent": CASE}, True),
        ("manufacturer", "pack", {"parent": CASE}, False),
        ("hospital", "pack", {"parent": CASE, "vouched": True}, False),
        ("hospital", "pack", {"parent": "urn:tote"}, False),
        ("hospital", "pack", {"parent": pack("kit")}, False),
        ("hospital", "unpack", {"parent": CASE}, False),
        ("hospital", "pack", {"binding": False}, False),
    ],
)
def test_entry_notes_a_foreign_parent(
    chain: SupplyHarness, who: str, step: str, fields: Fields, is_foreign: bool
) -> None:
    assert chain.capture(who, build(chain, step, fields)) == OK
    assert chain.entry().has_foreign_parent == is_foreign


@pytest.mark.parametrize(
    ("sender", "device", "is_unsigned"),
    [
        ("carrier-logger", "carrier-logger", False),
        ("carrier-service", "carrier-logger", False),
        ("carrier-nurse", "carrier-logger", True),
        ("hospital-service", "carrier-logger", True),
        ("hospital-logger", "carrier-logger", True),
        ("hospital-service", "nobody", True),
    ],
)
def test_entry_notes_unsigned_readings(
    chain: SupplyHarness, sender: str, device: str, is_unsigned: bool
) -> None:
    readings = (Reading(None, 1, 2, 4_000, 5_000), reading(device, 1, 2))
    assert chain.submit(sender, build(chain, "sensor_reporting", {"readings": readings})) == OK
    assert chain.entry().has_unsigned_readings == is_unsigned


@pytest.mark.guarantee("P72")
def test_entry_shows_the_extreme_temperatures(chain: SupplyHarness) -> None:
    readings = (Reading(None, 1, 2, 3_000, 5_000), Reading(None, 2, 3, 4_000, 9_000))
    assert chain.observe("hospital", "sensor_reporting", PACK, readings=readings) == OK
    assert (chain.entry().min_mc, chain.entry().max_mc) == (3_000, 9_000)


@pytest.mark.parametrize(
    ("sender", "fields"), [("hospital-logger", {}), ("hospital-service", {"from_device": True})]
)
def test_device_neither_counts_nor_withdraws(
    chain: SupplyHarness, sender: str, fields: Fields
) -> None:
    event = build(chain, "storing", fields)
    count = replace(event, event=digest("count"), items=(), quantities=BULK, step="stock_taking")

    assert chain.submit(sender, event) == OK

    assert chain.entry().from_device
    for action in (
        replace(event, declaration=digest("declaration")),
        replace(count, disposition="completeness_verified"),
    ):
        assert chain.submit(sender, action) == Result("sender.wrong_kind", "actions[0].step")


def test_shipping_is_due_within_a_year_and_begins_a_shipment(chain: SupplyHarness) -> None:
    due_ms = chain.next_block.timestamp_ms + 366 * DAY_MS
    shipping = build(chain, "shipping", {"receiver": "hospital", "due_ms": due_ms})
    others = (
        replace(shipping, binding=False),
        replace(shipping, declaration=digest("declaration")),
        build(chain, "shipping", {}),
        build(chain, "void_shipping", {"receiver": "hospital"}),
    )

    assert chain.submit("manufacturer-service", shipping, *others) == OK

    assert [chain.entry(number).shipment for number in range(1, 6)] == [1, None, None, None, None]


def test_document_needs_a_new_key_after_a_member_has_left(chain: SupplyHarness) -> None:
    leave(chain, "rival")
    result = chain.observe("hospital", "storing", PACK)
    assert (result.ok, result.field) == (False, "actions[0].content.epoch")


@pytest.mark.parametrize("fields", [{}, {"binding": False}, {"heavy": True}])
def test_weight_grows_with_the_names(chain: SupplyHarness, fields: Fields) -> None:
    items = [pack(str(serial)) for serial in range(100)]
    event = build(chain, "storing", {"items": items, "quantities": BULK, **fields})
    assert weight_of(event) == BASE_WEIGHT + 100 + 5
