"""Final events and their restrictions (invariants 11, 13 and 14 of docs/ledger.md)."""

import pytest

from chain.block import OK, Result
from ledger.schema.goods import HELD_BY_EVENT, HELD_EXCURSION, HELD_QUARANTINED, HELD_SUSPECT
from ledger.supply.queries import items
from tests.ledger.supply.harness import GTIN, TAG, SupplyHarness, lot, pack, quantities

PACKS = tuple(pack(str(number)) for number in range(4))
CASE = "00/095211460000000015"
FIELD = "actions[0].items[0].names[0]"


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    """Sets up four packs and ten tablets at the pharmacy, which expire in ten minutes."""
    tablets = quantities((lot(), 10, 0, ""))
    expires_ms = chain.timestamp_ms + 600_000
    assert chain.commission("manufacturer", *PACKS, quantities=tablets, expires_ms=expires_ms) == OK
    assert chain.ship("manufacturer", "pharmacy", *PACKS, quantities=tablets) == OK
    assert chain.receive("pharmacy", *PACKS, quantities=tablets) == OK
    return chain


def places(chain: SupplyHarness) -> dict[str, int]:
    return {place: each.pieces for place, each in items.holders(chain.state, lot(), limit=99)}


def test_dispensed_is_final(made: SupplyHarness) -> None:
    assert made.dispense("pharmacy", PACKS[0]) == OK
    assert made.custody(PACKS[0]).status == "dispensed"
    for step in ("storing", "dispensing", "shipping", "receiving", "void_shipping"):
        result = made.observe("pharmacy", step, PACKS[0], tag=TAG, receiver="manufacturer")
        assert result == Result("supply.final", FIELD)
    assert made.pack("pharmacy", CASE, PACKS[0]).code == "supply.final"
    assert places(made) == {"pharmacy": 3, "pharmacy!dispensed": 1}


def test_only_care_providers_dispense_and_with_a_tag(made: SupplyHarness) -> None:
    assert made.ship("pharmacy", "wholesaler", PACKS[3]) == OK
    assert made.receive("wholesaler", PACKS[3]) == OK
    for step in ("dispensing", "retail_selling", "administering"):
        assert made.observe("wholesaler", step, PACKS[3], tag=TAG) == Result(
            "supply.not_dispenser", "actions[0].step"
        )
        assert made.observe("pharmacy", step, PACKS[0]) == Result("supply.no_tag", "actions[0].tag")
        assert made.observe("hospital", step, PACKS[0], tag=TAG) == Result(
            "supply.not_custodian", FIELD
        )


def test_dispensed_item_can_be_administered(made: SupplyHarness) -> None:
    made.dispense("pharmacy", PACKS[0])
    assert made.observe("pharmacy", "administering", *PACKS[:2], tag=TAG) == OK
    assert places(made) == {"pharmacy": 2, "pharmacy!administered": 2}
    assert made.observe("pharmacy", "administering", PACKS[0], tag=TAG).code == "supply.final"
    assert made.dispense("pharmacy", PACKS[0]).code == "supply.final"


def test_pack_serves_several_patients_until_dispensed(made: SupplyHarness) -> None:
    part = {"disposition": "partially_dispensed"}
    for uses in (1, 2):
        assert made.dispense("pharmacy", PACKS[0], **part) == OK
        custody = made.custody(PACKS[0])
        assert (custody.status, custody.entry.uses) == ("active", uses)
    assert made.dispense("pharmacy", PACKS[0], tag=None, **part).code == "supply.no_tag"
    assert made.dispense("manufacturer", PACKS[0], **part).code == "supply.not_dispenser"
    assert made.observe("pharmacy", "inspecting", PACKS[0]) == OK
    assert made.dispense("pharmacy", PACKS[0]) == OK
    assert made.dispense("pharmacy", PACKS[0], **part) == Result("supply.final", FIELD)


def test_partially_dispensed_pack_cannot_be_sold_or_packed(made: SupplyHarness) -> None:
    part = {"disposition": "partially_dispensed"}
    assert made.dispense("pharmacy", *PACKS[:2], **part) == OK
    assert made.ship("pharmacy", "hospital", PACKS[0]) == Result("supply.in_use", FIELD)
    assert made.ship("pharmacy", None, PACKS[0]).code == "supply.in_use"
    assert made.pack("pharmacy", CASE, PACKS[0]) == Result("supply.in_use", FIELD)
    assert made.ship("pharmacy", "manufacturer", PACKS[0], disposition="returned") == OK
    assert made.observe("pharmacy", "destroying", PACKS[1]) == OK


def test_expiry_ends_partial_dispensing(made: SupplyHarness) -> None:
    part = {"disposition": "partially_dispensed"}
    assert made.dispense("pharmacy", PACKS[0], **part) == OK
    made.pass_time(600_000)
    assert made.dispense("pharmacy", PACKS[0], **part) == Result("supply.expired", FIELD)


def test_unserialized_goods_can_be_partially_dispensed(made: SupplyHarness) -> None:
    part, ten = {"disposition": "partially_dispensed"}, quantities((lot(), 10, 0, ""))
    for _ in range(2):
        assert made.dispense("pharmacy", quantities=ten, **part) == OK
    more = quantities((lot(), 11, 0, ""))
    assert made.dispense("pharmacy", quantities=more, **part) == Result(
        "supply.not_enough", "actions[0].quantities[0].amount"
    )
    assert made.dispense("pharmacy", quantities=ten) == OK


def test_partial_dispensing_requires_unpacking_first(made: SupplyHarness) -> None:
    assert made.pack("pharmacy", CASE, PACKS[0]) == OK
    part = made.dispense("pharmacy", CASE, disposition="partially_dispensed")
    assert part == Result("supply.not_empty", FIELD)


def test_selling_and_deleting_are_final(made: SupplyHarness) -> None:
    sold = made.event("object", "DELETE", "retail_selling", [PACKS[0]], tag=TAG)
    assert made.capture("pharmacy", sold) == OK
    gone = made.event("object", "DELETE", "inspecting", [PACKS[1]])
    assert made.capture("pharmacy", gone) == OK
    for step in ("destroying", "decommissioning"):
        assert made.observe("pharmacy", step, PACKS[2]) == OK
    assert places(made) == {
        "pharmacy": 1,
        "pharmacy!decommissioned": 1,
        "pharmacy!destroyed": 1,
        "pharmacy!dispensed": 1,
    }


def test_tablets_are_dispensed_by_count(made: SupplyHarness) -> None:
    seven = quantities((lot(), 7, 0, ""))
    assert made.dispense("pharmacy", quantities=seven) == OK
    assert made.dispense("pharmacy", quantities=seven) == Result(
        "supply.not_enough", "actions[0].quantities[0].amount"
    )


def test_final_event_includes_the_containers_contents(made: SupplyHarness) -> None:
    made.pack("pharmacy", CASE, *PACKS[:2])
    assert made.observe("pharmacy", "decommissioning", CASE) == OK
    assert (made.custody(CASE).status, made.custody(CASE).holds) == ("active", HELD_BY_EVENT)
    assert made.observe("pharmacy", "destroying", CASE) == OK
    assert made.custody(PACKS[0]).status == "destroyed"
    assert made.observe("pharmacy", "storing", PACKS[0]) == Result("supply.final", FIELD)
    assert made.unpack("pharmacy", CASE) == Result("supply.final", "actions[0].parent")
    assert places(made) == {"pharmacy": 2, "pharmacy!destroyed": 2}


def test_goods_in_transit_are_not_finalized(made: SupplyHarness) -> None:
    made.ship("pharmacy", "manufacturer", PACKS[0])
    assert made.dispense("pharmacy", PACKS[0]) == Result("supply.in_transit", FIELD)
    assert made.observe("hospital", "destroying", PACKS[0]).code == "supply.in_transit"
    assert made.observe("manufacturer", "destroying", PACKS[0]) == OK
    assert made.custody(PACKS[0]).status == "destroyed"


@pytest.mark.parametrize(
    ("bit", "code"),
    [
        (HELD_SUSPECT, "supply.suspect"),
        (HELD_EXCURSION, "supply.excursion"),
        (HELD_QUARANTINED, "supply.quarantined"),
        (HELD_QUARANTINED | HELD_SUSPECT, "supply.suspect"),
    ],
)
def test_held_goods_can_only_be_returned_or_finalized(
    made: SupplyHarness, bit: int, code: str
) -> None:
    made.hold(PACKS[0], bit)
    for step in ("dispensing", "retail_selling", "administering", "shipping"):
        result = made.observe("pharmacy", step, PACKS[0], tag=TAG, receiver="manufacturer")
        assert result == Result(code, FIELD)
    assert made.ship("pharmacy", None, PACKS[0]).code == code
    made.lift(PACKS[0], bit)
    assert made.ship("pharmacy", "manufacturer", PACKS[0]) == OK
    made.hold(PACKS[1], bit)
    assert made.ship("pharmacy", "manufacturer", PACKS[1], disposition="returned") == OK
    assert made.receive("manufacturer", PACKS[1]) == OK
    assert made.observe("manufacturer", "destroying", PACKS[1]) == OK


def test_recall_holds_the_whole_lot_or_product(made: SupplyHarness) -> None:
    made.recall(lot())
    assert made.dispense("pharmacy", PACKS[0]) == Result("supply.recalled", FIELD)
    assert made.dispense("pharmacy", quantities=quantities((lot(), 1, 0, ""))) == Result(
        "supply.recalled", "actions[0].quantities[0].item_class"
    )
    assert made.commission("manufacturer", pack("late")) == OK
    assert made.ship("manufacturer", "pharmacy", pack("late")).code == "supply.recalled"
    made.commission("manufacturer", pack("other"), lot="L2")
    assert made.ship("manufacturer", "pharmacy", pack("other")) == OK
    made.recall(GTIN)
    assert made.receive("pharmacy", pack("other")) == OK
    assert made.dispense("pharmacy", pack("other")).code == "supply.recalled"
    assert made.ship("pharmacy", "manufacturer", pack("other"), disposition="recalled") == OK


def test_a_lot_expires_by_block_time(made: SupplyHarness) -> None:
    assert made.dispense("pharmacy", PACKS[0]) == OK
    made.pass_time(600_000)
    assert made.dispense("pharmacy", PACKS[1]) == Result("supply.expired", FIELD)
    made.recall(lot())
    assert made.dispense("pharmacy", PACKS[1]).code == "supply.recalled"


def test_container_with_held_contents_cannot_move(made: SupplyHarness) -> None:
    made.pack("pharmacy", CASE, *PACKS)
    made.hold(PACKS[0])
    assert made.ship("pharmacy", "manufacturer", CASE) == Result("supply.held_inside", FIELD)
    made.lift(PACKS[0])
    made.recall(lot())
    assert made.ship("pharmacy", "manufacturer", CASE) == Result("supply.recalled", FIELD)
    assert made.ship("pharmacy", "manufacturer", CASE, disposition="returned") == OK


def test_items_unpacked_from_a_held_container_are_held(made: SupplyHarness) -> None:
    made.pack("pharmacy", CASE, *PACKS, quantities=quantities((lot(), 5, 0, "")))
    made.hold(CASE)
    view = items.item(made.state, PACKS[0], made.timestamp_ms)
    assert view is not None
    assert view.holds == ("quarantined",)
    assert made.unpack("pharmacy", CASE, PACKS[0]) == OK
    made.lift(CASE)
    assert made.dispense("pharmacy", PACKS[0]).code == "supply.quarantined"
    made.hold(CASE)
    assert made.unpack("pharmacy", CASE, quantities=quantities((lot(), 5, 0, ""))) == Result(
        "supply.quarantined", "actions[0].parent"
    )
    assert made.unpack("pharmacy", CASE) == Result("supply.quarantined", "actions[0].parent")
    made.lift(CASE)
    assert made.unpack("pharmacy", CASE, quantities=quantities((lot(), 5, 0, ""))) == OK
    made.hold(CASE)
    assert made.unpack("pharmacy", CASE) == OK
    made.lift(CASE)
    assert made.dispense("pharmacy", PACKS[1]).code == "supply.quarantined"
    made.lift(PACKS[1])
    assert made.dispense("pharmacy", PACKS[1]) == OK
