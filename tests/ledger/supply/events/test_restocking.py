"""Goods that a member dispensed, wrote off or exported can come back into its stock, and into no
one else's (invariant 13 of docs/ledger.md)."""

from functools import partial

import pytest

from chain.block import OK, Result
from ledger.schema.goods import DISPENSING
from ledger.schema.stock import CARD_LINES_MAX
from ledger.schema.supply_fields import ClassQuantities
from ledger.supply.queries import items as queries
from tests.ledger.supply.harness import TAG, SupplyHarness, lot, pack, quantities

ONE, TWO, CASE = pack("1"), pack("2"), "urn:case"


def bags(count: int) -> ClassQuantities:
    return quantities((lot("B"), count, 0, ""))


def places(chain: SupplyHarness) -> dict[str, int]:
    found = queries.holders(chain.state, lot("B"), limit=9)
    return {place: each.amount.mantissa for place, each in found if each.amount is not None}


@pytest.fixture
def site(chain: SupplyHarness) -> SupplyHarness:
    """Delivers two packs and 20 of 30 bags to the hospital."""
    assert chain.commission("manufacturer", ONE, TWO, quantities=bags(30)) == OK
    assert chain.ship("manufacturer", "hospital", ONE, TWO, quantities=bags(20)) == OK
    assert chain.receive("hospital", ONE, TWO, quantities=bags(20)) == OK
    return chain


def test_dispensed_bags_come_back_and_the_patient_stays_on_record(site: SupplyHarness) -> None:
    assert site.dispense("hospital", quantities=bags(10)) == OK
    assert site.ship("manufacturer", "hospital", quantities=bags(10)) == OK
    back = site.event("object", "OBSERVE", "receiving", quantities=bags(5), disposition="returned")
    assert site.capture("pharmacy", back).code == "supply.not_in_transit"
    assert site.capture("hospital", back) == OK
    # The ordinary delivery that is on its way is not mistaken for the return.
    assert places(site) == {"hospital": 15, "hospital!dispensed": 5, "manufacturer>hospital": 10}
    assert any(site.state.scan(DISPENSING.prefix_for(lot("B"), "hospital")))
    assert site.receive("hospital", quantities=bags(16), disposition="returned") == Result(
        "supply.not_in_transit", "actions[0].quantities[0].amount"
    )
    assert site.declare("hospital", back) == OK
    assert places(site) == {"hospital": 10, "hospital!dispensed": 10, "manufacturer>hospital": 10}


def test_return_from_a_member_goes_before_written_off_goods(site: SupplyHarness) -> None:
    assert site.observe("manufacturer", "decommissioning", quantities=bags(4)) == OK
    assert site.ship("hospital", "manufacturer", quantities=bags(3), disposition="returned") == OK
    both = site.event("object", "OBSERVE", "receiving", quantities=bags(4), disposition="returned")
    assert site.capture("manufacturer", both) == OK
    assert places(site) == {"hospital": 17, "manufacturer": 10, "manufacturer!decommissioned": 3}
    assert site.declare("manufacturer", both).code == "supply.not_undoable"


def test_surplus_of_a_count_takes_from_write_offs_first_and_never_from_shipments(
    site: SupplyHarness,
) -> None:
    def count(surplus: int) -> Result:
        found = {"disposition": "returned", "conditions": ("mismatch_quantity",)}
        return site.receive("hospital", quantities=bags(surplus), **found)

    assert site.dispense("hospital", quantities=bags(10)) == OK
    assert site.observe("hospital", "decommissioning", quantities=bags(2)) == OK
    assert site.observe("hospital", "destroying", quantities=bags(1)) == OK
    assert site.ship("manufacturer", "hospital", quantities=bags(10), disposition="returned") == OK
    assert count(13).code == "supply.not_in_transit"
    assert count(3) == OK
    assert places(site) == {
        "hospital": 10,
        "hospital!destroyed": 1,
        "hospital!dispensed": 9,
        "manufacturer>hospital": 10,
    }


@pytest.mark.parametrize(
    ("step", "comes_back", "sold"),
    [
        ("dispensing", "", "supply.in_use"),
        ("decommissioning", "", ""),
        ("administering", "supply.final", "supply.final"),
        ("destroying", "supply.final", "supply.final"),
    ],
)
def test_pack_comes_back_only_to_its_last_custodian(
    site: SupplyHarness, step: str, comes_back: str, sold: str
) -> None:
    assert site.observe("hospital", step, ONE, tag=TAG) == OK
    assert site.receive("pharmacy", ONE, disposition="returned").code == "supply.final"
    assert site.receive("hospital", ONE).code == "supply.final"
    assert site.receive("hospital", ONE, disposition="returned").code == (comes_back or OK.code)
    assert site.ship("hospital", "pharmacy", ONE).code == (sold or OK.code)


def test_return_of_a_pack_is_reversed_and_keeps_its_recall(site: SupplyHarness) -> None:
    assert site.dispense("hospital", ONE) == OK
    site.recall(lot())
    back = site.event("object", "OBSERVE", "receiving", [ONE], disposition="returned")
    assert site.capture("hospital", back) == OK
    assert site.dispense("hospital", ONE).code == "supply.recalled"
    assert site.declare("hospital", back) == OK
    assert (site.custody(ONE).status, site.custody(ONE).entry.uses) == ("dispensed", 0)


@pytest.mark.parametrize("named", [(), (ONE,)])
def test_packs_from_a_dispensed_case_cannot_be_sold(
    site: SupplyHarness, named: tuple[str, ...]
) -> None:
    assert site.pack("hospital", CASE, ONE, TWO) == OK
    assert site.dispense("hospital", CASE) == OK
    assert site.receive("hospital", CASE, disposition="returned") == OK
    assert site.unpack("hospital", CASE, *named) == OK
    assert site.ship("hospital", "pharmacy", ONE).code == "supply.in_use"


def test_a_count_still_overrides_earlier_events_after_it_has_left_the_card(
    site: SupplyHarness,
) -> None:
    at_ms = site.timestamp_ms + 10
    count = partial(site.observe, "hospital", "stock_taking", disposition="completeness_verified")
    assert count(quantities=bags(15), event_time_ms=at_ms) == OK
    for later_ms in range(at_ms + 1, at_ms + CARD_LINES_MAX + 1, 2):
        assert site.dispense("hospital", quantities=bags(1), event_time_ms=later_ms) == OK
        assert site.receive(
            "hospital", quantities=bags(1), event_time_ms=later_ms + 1, disposition="returned"
        ).ok
    assert site.dispense("hospital", quantities=bags(5), event_time_ms=at_ms - 1) == OK
    assert places(site) == {"hospital": 15, "hospital!dispensed": 5, "manufacturer": 10}
    assert count(quantities=bags(9), event_time_ms=at_ms - 2).code == "supply.count_too_old"


def test_a_count_waits_for_the_receipt_of_a_case(site: SupplyHarness) -> None:
    count = partial(site.observe, "hospital", "stock_taking", disposition="completeness_verified")
    assert site.pack("manufacturer", CASE, quantities=bags(10)) == OK
    assert site.ship("manufacturer", "hospital", CASE) == OK
    assert count(quantities=bags(30), may_wait=True).code == "supply.not_enough"
    assert site.receive("hospital", CASE) == count(quantities=bags(30), may_wait=True) == OK
    assert count(quantities=bags(9), may_wait=True).code == "supply.count_unclear"
    assert count(quantities=bags(61)).code == "supply.unverified"


def test_only_a_dispensing_of_held_goods_can_admit_a_hold(site: SupplyHarness) -> None:
    assert site.dispense("hospital", ONE, despite_hold=True).code == "supply.not_held"
    site.recall(lot())
    assert site.ship("hospital", "pharmacy", ONE, despite_hold=True).code == "supply.not_held"
    assert site.dispense("pharmacy", ONE, despite_hold=True).code == "supply.not_custodian"


def test_held_packs_cannot_be_compounded_by_naming_only_their_lot(site: SupplyHarness) -> None:
    site.hold(ONE)
    for count, code in ((2, "supply.quarantined"), (1, OK.code)):
        event = site.event(
            "transformation", None, "x", quantities=quantities((lot(), count, 0, ""))
        )
        assert site.capture("hospital", event).code == code
