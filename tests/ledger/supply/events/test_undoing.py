"""Error declarations restore the previous state, and both events stay in the history."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.types import DAY_MS
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, RECEIPTS_MAX, LotFacts
from ledger.supply.queries import items
from tests.ledger.harness import person
from tests.ledger.supply.harness import (
    COLD,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)

PACKS = tuple(pack(str(number)) for number in range(4))
CASE = "00/095211410000000010"
FIVE = quantities((lot(), 5, 0, ""))


def held(chain: SupplyHarness) -> dict[str, tuple[int, int]]:
    places = items.holders(chain.state, lot(), limit=99)
    return {
        place: (each.pieces, 0 if each.amount is None else each.amount.mantissa)
        for place, each in places
    }


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    assert chain.commission("manufacturer", *PACKS, quantities=quantities((lot(), 10, 0, ""))) == OK
    return chain


def test_reversed_shipment_is_void(made: SupplyHarness) -> None:
    event = made.event("object", "OBSERVE", "shipping", PACKS, receiver="rival", quantities=FIVE)
    assert made.capture("manufacturer", event) == OK
    assert made.declare("manufacturer", event) == OK
    assert held(made) == {"manufacturer": (4, 10)}
    assert items.shipments_to(made.state, "rival", limit=9) == ()
    assert made.receive("rival", PACKS[0]).code == "supply.not_in_transit"
    assert made.receive("rival", quantities=FIVE).code == "supply.not_in_transit"
    shipment, taken, declared = (
        items.shipment(made.state, 2),
        items.event(made.state, 2),
        items.event(made.state, 3),
    )
    assert shipment is not None
    assert taken is not None
    assert declared is not None
    assert shipment.void
    assert (taken.error, declared.error, declared.declares_error) == (3, 2, True)
    assert items.history(made.state, PACKS[0], limit=9) == (3, 2, 1)
    assert made.ship("manufacturer", "wholesaler", *PACKS, quantities=FIVE) == OK


def test_received_shipment_cannot_be_reversed(made: SupplyHarness) -> None:
    event = made.event("object", "OBSERVE", "shipping", PACKS, receiver="rival", quantities=FIVE)
    made.capture("manufacturer", event)
    made.receive("rival", quantities=FIVE)
    assert made.declare("manufacturer", event) == Result("supply.not_undoable", "actions[0].event")
    made.observe("manufacturer", "void_shipping", PACKS[0])
    assert made.declare("manufacturer", event).code == "supply.not_undoable"


def test_reversed_receipt_is_in_transit_again(made: SupplyHarness) -> None:
    made.ship("manufacturer", "rival", *PACKS, quantities=FIVE)
    event = made.event("object", "OBSERVE", "receiving", PACKS[:3], quantities=FIVE)
    made.capture("rival", event)
    assert made.declare("rival", event) == OK
    assert held(made) == {"manufacturer": (0, 5), "manufacturer>rival": (4, 5)}
    assert made.custody(PACKS[0]).shipment == 2
    ((number, shipment),) = items.shipments_to(made.state, "rival", limit=9)
    assert (number, shipment.items, shipment.open) == (2, 4, shipment.shipped)
    assert made.receive("rival", *PACKS, quantities=FIVE) == OK


def test_shipment_can_be_reversed_after_its_receipt_is(
    made: SupplyHarness,
) -> None:
    shipped = made.event("object", "OBSERVE", "shipping", PACKS, receiver="rival", quantities=FIVE)
    received = made.event("object", "OBSERVE", "receiving", PACKS, quantities=FIVE)
    assert made.capture("manufacturer", shipped) == OK
    assert made.capture("rival", received) == OK
    assert made.declare("manufacturer", shipped).code == "supply.not_undoable"
    assert made.declare("rival", received) == OK
    assert made.declare("manufacturer", shipped) == OK
    assert held(made) == {"manufacturer": (4, 10)}
    assert items.shipments_to(made.state, "rival", limit=9) == ()
    assert made.ship("manufacturer", "wholesaler", *PACKS, quantities=FIVE) == OK


def test_unlisted_old_receipt_still_blocks_a_reversal(
    made: SupplyHarness,
) -> None:
    a_tenth = quantities((lot(), 1, -1, ""))
    shipped = made.event("object", "OBSERVE", "shipping", receiver="rival", quantities=FIVE)
    assert made.capture("manufacturer", shipped) == OK
    assert made.ship("manufacturer", "rival", quantities=FIVE) == OK
    receipts = [
        made.event("object", "OBSERVE", "receiving", quantities=a_tenth)
        for _ in range(RECEIPTS_MAX + 1)
    ]
    for receipt in receipts:
        assert made.capture("rival", receipt) == OK
    for receipt in receipts[1:]:
        assert made.declare("rival", receipt) == OK
    assert made.declare("manufacturer", shipped).code == "supply.not_undoable"
    assert made.declare("rival", receipts[0]) == OK
    assert made.declare("manufacturer", shipped) == OK


def test_reversal_does_not_restore_a_label_reused_by_another_member(
    chain: SupplyHarness,
) -> None:
    assert chain.commission("manufacturer", "urn:tote", lot=None) == OK
    taken_off = chain.event("object", "OBSERVE", "decommissioning", ["urn:tote"])
    put_on = chain.event("object", "ADD", "commissioning", ["urn:tote"])
    assert chain.capture("manufacturer", taken_off) == OK
    assert chain.capture("rival", put_on) == OK
    assert chain.declare("rival", put_on) == OK
    assert chain.declare("manufacturer", taken_off).code == "supply.unknown_item"
    assert chain.commission("manufacturer", "urn:tote", lot=None) == OK


def test_receipt_of_two_shipments_cannot_be_reversed(made: SupplyHarness) -> None:
    made.ship("manufacturer", "rival", PACKS[0])
    made.ship("manufacturer", "rival", PACKS[1])
    event = made.event("object", "OBSERVE", "receiving", PACKS[:2])
    assert made.capture("rival", event) == OK
    assert made.declare("rival", event) == Result("supply.not_undoable", "actions[0].event")


def test_site_reverses_a_dispensing_within_the_time_limit(made: SupplyHarness) -> None:
    made.ship("manufacturer", "hospital", *PACKS, quantities=FIVE)
    made.receive("hospital", *PACKS, quantities=FIVE)
    event = made.event("object", "OBSERVE", "dispensing", PACKS[:2], tag=TAG, quantities=FIVE)
    made.capture("hospital", event)
    late = made.event("object", "OBSERVE", "dispensing", PACKS[2:3], tag=TAG)
    made.capture("hospital", late)
    assert made.declare("pharmacy", event) == Result("supply.unknown_event", "actions[0].event")
    assert made.declare("hospital", event) == OK
    assert made.declare("hospital", event) == Result("supply.declared_already", "actions[0].event")
    assert made.custody(PACKS[0]).status == "active"
    assert held(made) == {
        "hospital": (3, 5),
        "hospital!dispensed": (1, 0),
        "manufacturer": (0, 5),
    }
    made.pass_time(31 * DAY_MS)
    assert made.declare("hospital", late) == Result("supply.undo_too_late", "actions[0].event")
    assert made.custody(PACKS[2]).status == "dispensed"


def test_reversed_administration_restores_the_previous_status(made: SupplyHarness) -> None:
    made.ship("manufacturer", "hospital", *PACKS)
    made.receive("hospital", *PACKS)
    made.dispense("hospital", *PACKS[:2])
    event = made.event("object", "OBSERVE", "administering", PACKS[:1], tag=TAG)
    made.capture("hospital", event)
    assert made.declare("hospital", event) == OK
    assert made.custody(PACKS[0]).status == "dispensed"
    mixed = made.event("object", "OBSERVE", "administering", PACKS[1:3], tag=TAG)
    assert made.capture("hospital", mixed) == OK
    assert made.declare("hospital", mixed) == Result("supply.not_undoable", "actions[0].event")


def test_declaration_must_match_its_event(made: SupplyHarness) -> None:
    event = made.event("object", "OBSERVE", "destroying", PACKS[:2])
    made.capture("manufacturer", event)
    other = replace(event, items=groups(PACKS[:1]))
    assert made.declare("manufacturer", other) == Result(
        "supply.declaration_differs", "actions[0].event"
    )
    unknown = made.event("object", "OBSERVE", "destroying", PACKS[:2])
    assert made.declare("manufacturer", unknown) == Result(
        "supply.unknown_event", "actions[0].event"
    )
    again = replace(event, declaration=unknown.event)
    assert made.capture("manufacturer", again) == OK
    assert made.capture("manufacturer", replace(event, declaration=unknown.event)) == Result(
        "supply.event_exists", "actions[0].declaration"
    )
    assert made.capture("manufacturer", event).code == "supply.event_exists"


def test_later_events_block_a_reversal_until_reversed(made: SupplyHarness) -> None:
    packing = made.event("aggregation", "ADD", "packing", PACKS, parent=CASE)
    made.capture("manufacturer", packing)
    shipping = made.event("object", "OBSERVE", "shipping", [CASE], receiver="rival")
    made.capture("manufacturer", shipping)
    assert made.declare("manufacturer", packing).code == "supply.not_undoable"
    assert made.declare("manufacturer", shipping) == OK
    assert made.declare("manufacturer", packing) == OK
    assert made.custody(PACKS[0]).containers == ()
    assert made.ship("manufacturer", "rival", *PACKS) == OK


def test_unpacking_by_name_is_reversible_but_emptying_is_not(made: SupplyHarness) -> None:
    made.pack("manufacturer", CASE, *PACKS, quantities=FIVE)
    named = made.event("aggregation", "DELETE", "x", PACKS[:2], parent=CASE, quantities=FIVE)
    made.capture("manufacturer", named)
    assert made.declare("manufacturer", named) == OK
    assert made.custody(PACKS[0]).containers == (CASE,)
    six = quantities((lot(), 6, 0, ""))
    assert made.ship("manufacturer", "rival", CASE, quantities=six).code == "supply.not_enough"
    emptied = made.event("aggregation", "DELETE", "x", parent=CASE)
    made.capture("manufacturer", emptied)
    assert made.declare("manufacturer", emptied) == Result(
        "supply.not_undoable", "actions[0].event"
    )


def test_a_receiver_cannot_reverse_its_voiding_of_released_goods(made: SupplyHarness) -> None:
    made.ship("manufacturer", "rival", *PACKS)
    event = made.event("object", "OBSERVE", "void_shipping", PACKS, receiver="rival")
    assert made.capture("rival", event).ok
    made.lift(PACKS[0])
    assert made.declare("rival", event).code == "supply.not_undoable"


def test_reversed_commissioning_can_be_repeated(chain: SupplyHarness) -> None:
    expires_ms = chain.timestamp_ms + DAY_MS
    event = chain.event(
        "object",
        "ADD",
        "commissioning",
        [*PACKS, "urn:tote"],
        quantities=FIVE,
        lot=LotFacts("L1", expires_ms),
    )
    assert chain.capture("manufacturer", event) == OK
    assert chain.declare("manufacturer", event) == OK
    assert held(chain) == {}
    entry = items.lot(chain.state, lot())
    assert entry is not None
    assert (entry.pieces, entry.amount, entry.unit, entry.expires_ms) == (0, None, None, None)
    assert chain.ship("manufacturer", "rival", PACKS[0]).code == "supply.unknown_item"
    assert chain.commission("rival", PACKS[0]).code == "supply.not_manufacturer"
    assert chain.commission("manufacturer", *PACKS, expires_ms=expires_ms + 1) == OK
    assert chain.commission("rival", "urn:tote") == OK
    assert items.history(chain.state, PACKS[0], limit=9) == (3, 2, 1)
    assert (
        chain.commission("manufacturer", PACKS[0], lot="L2").code == "supply.already_commissioned"
    )


def test_moved_amounts_cannot_be_uncommissioned(chain: SupplyHarness) -> None:
    event = chain.event("object", "ADD", "commissioning", quantities=FIVE)
    chain.capture("manufacturer", event)
    chain.ship("manufacturer", "rival", quantities=quantities((lot(), 1, 0, "")))
    assert chain.declare("manufacturer", event) == Result(
        "supply.not_undoable", "actions[0].quantities[0].amount"
    )


def test_reversal_restores_inputs_and_removes_outputs(made: SupplyHarness) -> None:
    event = made.event(
        "transformation",
        None,
        "commissioning",
        PACKS[:2],
        quantities=FIVE,
        outputs=groups([pack("out", COLD)]),
        output_quantities=quantities((lot(gtin=COLD), 1, 0, "LTR")),
    )
    assert made.capture("manufacturer", event) == OK
    assert made.declare("manufacturer", event) == OK
    assert held(made) == {"manufacturer": (4, 10)}
    assert made.custody(pack("out", COLD)).status == "undone"
    assert items.holders(made.state, lot(gtin=COLD), limit=9) == ()


def test_export_can_be_reversed(made: SupplyHarness) -> None:
    event = made.event("object", "OBSERVE", "shipping", PACKS)
    made.capture("manufacturer", event)
    assert made.declare("manufacturer", event) == OK
    assert held(made) == {"manufacturer": (4, 10)}
    assert made.ship("manufacturer", "rival", *PACKS) == OK


def test_reversed_observations_and_non_binding_events_are_marked(made: SupplyHarness) -> None:
    seen = made.event("object", "OBSERVE", "storing", PACKS, quantities=FIVE)
    statement = made.event("object", "OBSERVE", "shipping", [pack("unknown")], binding=False)
    accepted = made.event("object", "OBSERVE", "accepting", PACKS)
    for event in (seen, statement, accepted):
        assert made.capture("manufacturer", event) == OK
    made.ship("manufacturer", "rival", *PACKS)
    for event in (seen, statement, accepted):
        assert made.declare("manufacturer", event) == OK
    assert [each and each.error for each in (items.event(made.state, n) for n in (2, 3, 4))] == [
        6,
        7,
        8,
    ]
    assert made.custody(PACKS[0]).shipment == 5


def test_attaching_and_detaching_are_reversible(made: SupplyHarness) -> None:
    attached = made.event("association", "ADD", "x", [PACKS[0]], parent=CASE)
    attached = replace(attached, devices=(person("manufacturer-logger"),))
    assert made.capture("manufacturer", attached) == OK
    assert made.declare("manufacturer", attached) == OK
    assert made.custody(PACKS[0]).containers == ()
    assert made.attach("manufacturer", PACKS[1], "manufacturer-logger") == OK
    off = made.event("association", "DELETE", "x", parent=PACKS[1])
    off = replace(off, devices=(person("manufacturer-logger"),))
    assert made.capture("manufacturer", off) == OK
    assert made.declare("manufacturer", off) == OK
    assert (
        made.attach("manufacturer", PACKS[2], "manufacturer-logger").code
        == "supply.device_attached"
    )


def test_a_reversal_cannot_hide_how_deeply_goods_are_nested(chain: SupplyHarness) -> None:
    boxes = [f"urn:box:{number}" for number in range(NESTED_LEVELS_MAX + 2)]
    assert chain.commission("manufacturer", *boxes, lot=None).ok
    for inner, outer in pairwise(boxes[:-3]):
        assert chain.pack("manufacturer", outer, inner).ok
    deep, case, pallet, truck = boxes[-4:]
    assert chain.pack("manufacturer", case, deep).ok
    assert chain.pack("manufacturer", pallet, case).ok
    mistake = chain.event("aggregation", "ADD", "packing", [deep], parent=pallet)
    assert chain.capture("manufacturer", mistake).ok
    assert chain.declare("manufacturer", mistake).ok
    assert chain.pack("manufacturer", truck, pallet).code == "supply.too_deep"
