"""An item is in one container at a time, moves with it, and is unpacked by name or with all other
contents (invariant 9 of docs/ledger.md)."""

from typing import Any

import pytest

from chain.block import OK, Result
from ledger.schema.supply_fields import Amount, ClassQuantities, EventKind
from ledger.supply.queries import items as queries
from tests.ledger.supply.harness import COLD, SupplyHarness, lot, pack, quantities

PACKS = tuple(pack(str(number)) for number in range(4))
CASE, PALLET, OTHER = (f"00/09521141000000{number:04}" for number in range(3))


@pytest.fixture
def packed(chain: SupplyHarness) -> SupplyHarness:
    """Sets up four packs in a case on a pallet."""
    assert chain.commission("manufacturer", *PACKS) == OK
    assert chain.pack("manufacturer", CASE, *PACKS) == OK
    assert chain.pack("manufacturer", PALLET, CASE) == OK
    return chain


def test_packed_items_belong_to_the_custodian_of_their_container(packed: SupplyHarness) -> None:
    assert packed.ship("manufacturer", "wholesaler", PALLET) == OK
    assert packed.receive("wholesaler", PALLET) == OK
    refused = Result("supply.not_custodian", "actions[0].items[0].names[0]")
    assert packed.ship("manufacturer", "pharmacy", PACKS[0]) == refused
    assert packed.pack("manufacturer", OTHER, PACKS[0]) == refused
    assert packed.observe("manufacturer", "destroying", PACKS[0]) == refused
    assert packed.receive("manufacturer", CASE).code == "supply.not_in_transit"
    assert packed.unpack("manufacturer", CASE, PACKS[0]) == Result(
        "supply.not_custodian", "actions[0].parent"
    )


def test_packing_requires_known_items_in_custody(packed: SupplyHarness) -> None:
    packed.commission("rival", "urn:theirs")
    assert packed.pack("manufacturer", OTHER, pack("nobody")).code == "supply.unknown_item"
    assert packed.pack("manufacturer", pack("nobody"), "urn:theirs") == Result(
        "supply.unknown_item", "actions[0].parent"
    )
    assert packed.pack("manufacturer", OTHER, "urn:theirs").code == "supply.not_custodian"
    assert packed.pack("rival", PALLET, "urn:theirs") == Result(
        "supply.not_custodian", "actions[0].parent"
    )
    assert packed.pack("manufacturer", PALLET, PALLET).code == "supply.packed_in_itself"
    packed.commission("manufacturer", "urn:gone")
    packed.observe("manufacturer", "destroying", "urn:gone")
    assert packed.pack("manufacturer", "urn:gone", "urn:theirs").code == "supply.final"


def test_containers_never_form_a_cycle(packed: SupplyHarness) -> None:
    for outer, inner in ((CASE, PALLET), (PALLET, CASE)):
        assert packed.pack("manufacturer", outer, inner) == OK
        assert packed.custody(inner).containers == (outer,)


def test_unpacked_item_must_be_in_the_container(packed: SupplyHarness) -> None:
    assert packed.unpack("manufacturer", PALLET, PACKS[0]).code == "supply.not_in_container"
    assert packed.unpack("manufacturer", PALLET, CASE) == OK
    assert packed.unpack("manufacturer", PALLET, PACKS[0]).code == "supply.not_in_container"
    assert packed.unpack("manufacturer", CASE, PACKS[0]) == OK
    assert packed.custody(PACKS[0]).containers == ()
    assert packed.custody(PACKS[1]).containers == (CASE,)


def test_only_the_custodian_unpacks_and_not_in_transit(packed: SupplyHarness) -> None:
    assert packed.unpack("rival", PALLET).code == "supply.not_custodian"
    packed.ship("manufacturer", "wholesaler", PALLET)
    assert packed.unpack("manufacturer", PALLET) == Result("supply.in_transit", "actions[0].parent")
    packed.receive("wholesaler", PALLET)
    assert packed.unpack("manufacturer", PALLET).code == "supply.not_custodian"
    assert packed.unpack("wholesaler", PALLET) == OK


def test_emptying_frees_all_items_without_writing_them(packed: SupplyHarness) -> None:
    assert packed.unpack("manufacturer", PALLET) == OK
    before = dict(packed.state.entries)
    assert packed.unpack("manufacturer", CASE) == OK
    changed = {key for key, value in packed.state.entries.items() if before.get(key) != value}
    assert not any(name.encode() in key for key in changed for name in PACKS)
    assert packed.custody(PACKS[0]).custodian == "manufacturer"
    assert packed.pack("manufacturer", CASE, PACKS[1]) == OK
    assert packed.ship("manufacturer", "wholesaler", CASE) == OK
    assert packed.receive("wholesaler", CASE) == OK
    assert [packed.custody(each).custodian for each in PACKS] == [
        "manufacturer",
        "wholesaler",
        "manufacturer",
        "manufacturer",
    ]
    assert packed.ship("manufacturer", "pharmacy", PACKS[0]) == OK


def test_refilled_container_excludes_its_former_contents(packed: SupplyHarness) -> None:
    packed.unpack("manufacturer", PALLET)
    packed.unpack("manufacturer", CASE)
    packed.pack("manufacturer", CASE, PACKS[0])
    assert packed.ship("manufacturer", "wholesaler", CASE) == OK
    assert packed.receive("wholesaler", CASE) == OK
    assert packed.unpack("wholesaler", CASE, PACKS[1]).code == "supply.not_in_container"


def test_containers_nest_eight_deep(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", PACKS[0])
    names = [f"urn:level:{number}" for number in range(9)]
    inner = PACKS[0]
    for name in names[:8]:
        assert chain.pack("manufacturer", name, inner) == OK
        inner = name
    assert chain.custody(PACKS[0]).containers == tuple(names[:8])
    assert chain.pack("manufacturer", names[8], inner) == Result(
        "supply.too_deep", "actions[0].items[0].names[0]"
    )


def test_case_with_a_gtin_is_both_pack_and_container(chain: SupplyHarness) -> None:
    case = pack("case", COLD)
    chain.commission("manufacturer", *PACKS)
    chain.commission("manufacturer", case)
    assert chain.pack("manufacturer", case, *PACKS) == OK
    assert chain.ship("manufacturer", "wholesaler", case) == OK
    places = [queries.holders(chain.state, each, limit=9) for each in (lot(), lot(gtin=COLD))]
    assert [[(place, held.pieces) for place, held in each] for each in places] == [
        [("manufacturer>wholesaler", 4)],
        [("manufacturer>wholesaler", 1)],
    ]


def test_amounts_are_packed_and_unpacked(chain: SupplyHarness) -> None:
    ten, four = (quantities((lot(), each, 0, "")) for each in (10, 4))
    chain.commission("manufacturer", quantities=ten)
    assert chain.pack("manufacturer", CASE, quantities=four) == OK
    assert chain.ship("manufacturer", "wholesaler", CASE, quantities=ten) == Result(
        "supply.not_enough", "actions[0].quantities[0].amount"
    )
    assert chain.ship("manufacturer", "wholesaler", CASE) == OK
    assert chain.receive("wholesaler", CASE) == OK
    assert chain.pack("wholesaler", "urn:pallet", CASE) == OK
    assert chain.unpack("wholesaler", "urn:pallet", quantities=four).code == "supply.not_enough"
    assert chain.unpack("wholesaler", "urn:pallet") == OK
    assert chain.dispense("pharmacy", quantities=four).code == "supply.not_enough"
    assert chain.observe("wholesaler", "destroying", quantities=ten).code == "supply.not_enough"
    assert chain.unpack("wholesaler", CASE, quantities=four) == OK
    assert chain.observe("wholesaler", "destroying", quantities=four) == OK
    places = queries.holders(chain.state, lot(), limit=9)
    assert [(place, each.amount) for place, each in places] == [
        ("manufacturer", quantities((lot(), 6, 0, ""))[0].amount),
        ("wholesaler!destroyed", four[0].amount),
    ]


def test_emptying_a_container_frees_its_amounts(chain: SupplyHarness) -> None:
    ten = quantities((lot(), 10, 0, ""))
    chain.commission("manufacturer", quantities=ten)
    chain.pack("manufacturer", CASE, quantities=ten)
    assert chain.observe("manufacturer", "storing", quantities=ten) == OK
    assert chain.ship("manufacturer", "rival", CASE, quantities=ten).code == "supply.not_enough"
    assert chain.unpack("manufacturer", CASE) == OK
    assert chain.ship("manufacturer", "rival", CASE, quantities=ten) == OK
    assert chain.observe("manufacturer", "storing", quantities=ten).code == "supply.not_enough"


def test_observed_aggregation_must_match_the_state(packed: SupplyHarness) -> None:
    seen = packed.event("aggregation", "OBSERVE", "storing", PACKS, parent=CASE)
    assert packed.capture("manufacturer", seen) == OK
    assert queries.history(packed.state, PACKS[0], limit=1) == (4,)
    wrong = packed.event("aggregation", "OBSERVE", "storing", PACKS, parent=OTHER)
    assert packed.capture("manufacturer", wrong) == Result(
        "supply.unknown_item", "actions[0].parent"
    )
    packed.unpack("manufacturer", PALLET)
    packed.unpack("manufacturer", CASE, PACKS[0])
    wrong = packed.event("aggregation", "OBSERVE", "shipping", PACKS, parent=CASE, receiver="rival")
    assert packed.capture("manufacturer", wrong) == Result(
        "supply.not_in_container", "actions[0].items[0].names[0]"
    )


@pytest.mark.parametrize("kind", ["aggregation", "transaction"])
def test_amounts_listed_with_a_parent_must_be_inside_it(
    chain: SupplyHarness, kind: EventKind
) -> None:
    """An aggregation lists a pallet's contents, even when the pallet is shipped or received."""
    ten = quantities((lot(), 10, 0, ""))
    assert chain.commission("manufacturer", quantities=quantities((lot(), 15, 0, ""))) == OK
    assert chain.pack("manufacturer", "00/095211411", quantities=ten) == OK

    def whole(who: str, step: str, amounts: ClassQuantities = ten, **more: Any) -> Result:
        event = chain.event(
            kind, "OBSERVE", step, parent="00/095211411", quantities=amounts, **more
        )
        return chain.capture(who, event)

    too_many = quantities((lot(), 11, 0, ""))
    refused = Result("supply.not_in_container", "actions[0].quantities[0].amount")
    assert whole("manufacturer", "shipping", too_many, receiver="hospital") == refused
    assert whole("manufacturer", "storing") == OK
    assert whole("manufacturer", "shipping", receiver="hospital") == OK
    assert whole("hospital", "receiving") == OK
    assert whole("hospital", "destroying") == OK
    held = {place: each.amount for place, each in queries.holders(chain.state, lot(), limit=9)}
    assert held == {"manufacturer": Amount(5, 0, ""), "hospital!destroyed": Amount(10, 0, "")}
