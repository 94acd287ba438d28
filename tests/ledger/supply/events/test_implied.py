"""A step that the member could have captured itself is implied, and repeating what the ledger knows
about its own goods changes nothing (invariants 7 to 9 of docs/ledger.md)."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger.schema.goods import CONTAINER, DISPENSING, HOLDING, ITEM, SHIPMENT, SupplyCapture
from ledger.schema.supply_fields import LotFacts
from ledger.state import DecodedState
from ledger.supply.events.shipping import DUE_MS_MAX
from ledger.supply.histories import NO_HISTORY
from ledger.supply.queries import items as queries
from ledger.supply.queries.alerts import alerts
from tests.ledger.supply.harness import TAG, SupplyHarness, groups, lot, pack, quantities

PACKS = tuple(pack(str(number)) for number in range(6))
CASES = tuple(f"urn:case:{number}" for number in range(3))
PALLET, TOTE = "urn:pallet", "urn:tote"
FIRST = PACKS[0]
EXPIRY_MS = 1_000_000
Build = Callable[[SupplyHarness], SupplyCapture]


def seen(step: str, *items: str, **fields: Any) -> Build:
    return lambda chain: chain.event("object", "OBSERVE", step, items, **fields)


def nested(action: Any, parent: str, *items: str, kind: Any = "aggregation") -> Build:
    return lambda chain: chain.event(kind, action, "packing", items, parent=parent)


def made(*items: str, name: str = "L1", later_ms: int = 0, **fields: Any) -> Build:
    def build(chain: SupplyHarness) -> SupplyCapture:
        known = queries.lot(chain.state, lot())
        expires_ms = (known and known.expires_ms) or chain.timestamp_ms + EXPIRY_MS
        facts = LotFacts(name, expires_ms + later_ms)
        return chain.event("object", "ADD", "commissioning", items, lot=facts, **fields)

    return build


@pytest.fixture
def sent(chain: SupplyHarness) -> SupplyHarness:
    """Ships a pallet with three cases of two packs to the hospital."""
    assert chain.capture("manufacturer", made(*PACKS)(chain)) == OK
    for index, case in enumerate(CASES):
        assert chain.pack("manufacturer", case, *PACKS[2 * index : 2 * index + 2]) == OK
    assert chain.pack("manufacturer", PALLET, *CASES) == OK
    assert chain.ship("manufacturer", "hospital", PALLET) == OK
    return chain


@pytest.fixture
def site(sent: SupplyHarness) -> SupplyHarness:
    assert sent.receive("hospital", PALLET) == OK
    return sent


def places(chain: SupplyHarness) -> dict[str, int]:
    return {place: each.pieces for place, each in queries.holders(chain.state, lot(), limit=9)}


def goods(chain: SupplyHarness) -> list[Any]:
    """Returns where everything is, what each container holds, and what is in transit."""
    found = [chain.custody(each) for each in (*PACKS, *CASES, PALLET)]
    boxes = [CONTAINER.get(DecodedState(chain.state), each) for each in (*CASES, PALLET)]
    return [
        [(each.containers, each.custodian, each.shipment, each.status) for each in found],
        [each and (each.children, each.held, each.contents) for each in boxes],
        [
            (each.items, each.open)
            for _, each in queries.shipments_between(chain.state, "", "", 2**53, 9)
        ],
        places(chain),
    ]


def entries(chain: SupplyHarness) -> list[Any]:
    """Returns the state of all goods, without their histories."""
    items = [replace(it, history=NO_HISTORY, dated_ms=0) for _, it in ITEM.scan(chain.state)]
    boxes = [replace(it, scanned_ms=0, receipts=()) for _, it in CONTAINER.scan(chain.state)]
    return [items, boxes, *(list(chain.state.scan(it.prefix)) for it in (HOLDING, SHIPMENT))]


EFFECTS = {
    "dispense": (seen("dispensing", FIRST, tag=TAG), {"hospital!dispensed": 1}),
    "administer": (seen("administering", FIRST, tag=TAG), {"hospital!administered": 1}),
    "use": (seen("dispensing", FIRST, tag=TAG, disposition="partially_dispensed"), {}),
    "destroy": (seen("destroying", FIRST), {"hospital!destroyed": 1}),
    "write off": (
        seen("decommissioning", FIRST, PACKS[1], CASES[0]),
        {"hospital!decommissioned": 2},
    ),
    "ship": (seen("shipping", FIRST, CASES[1], receiver="pharmacy"), {"hospital>pharmacy": 3}),
    "ship both": (seen("shipping", FIRST, CASES[0], receiver="pharmacy"), {"hospital>pharmacy": 2}),
    "pack": (nested("ADD", TOTE, FIRST), {}),
    "repack": (nested("ADD", CASES[1], FIRST), {}),
    "attach": (nested("ADD", TOTE, FIRST, kind="association"), {}),
    "unpack": (nested("DELETE", CASES[0], FIRST), {}),
    "transform": (
        lambda chain: chain.event(
            "transformation", None, "x", [FIRST], outputs=groups(["urn:bag"])
        ),
        {"hospital!consumed": 1},
    ),
}


@pytest.mark.parametrize("name", EFFECTS)
def test_unpacking_is_implied_and_reversed_with_its_event(site: SupplyHarness, name: str) -> None:
    build, moved = EFFECTS[name]
    before, event = goods(site), build(site)
    assert site.capture("pharmacy", event).code == "supply.not_custodian"
    assert site.capture("hospital", event) == OK
    assert PALLET not in site.custody(FIRST).containers
    assert site.custody(PACKS[5]).containers == (CASES[2], PALLET)
    assert places(site) == {"hospital": 6 - sum(moved.values()), **moved}
    assert site.declare("hospital", event) == OK
    assert goods(site) == before


@pytest.mark.parametrize("name", EFFECTS)
def test_receipt_is_implied_for_the_named_receiver_only(sent: SupplyHarness, name: str) -> None:
    build, moved = EFFECTS[name]
    assert sent.capture("pharmacy", build(sent)).code == "supply.in_transit"
    assert sent.capture("hospital", build(sent)) == OK
    assert sent.custody(FIRST).custodian == "hospital"
    assert sent.custody(PACKS[5]).shipment is not None
    # The receipt arrives late, and lists the goods at every level.
    late = sent.receive("hospital", PALLET, *CASES, *PACKS, event_time_ms=0)
    assert late == OK
    assert places(sent) == {"hospital": 6 - sum(moved.values()), **moved}
    assert queries.shipments_to(sent.state, "hospital", limit=9) == ()


@pytest.mark.parametrize("step", ["receiving", "accepting", "storing"])
def test_two_of_three_cases_are_received(sent: SupplyHarness, step: str) -> None:
    assert not sent.observe("pharmacy", step, *CASES[:2]).ok
    assert sent.observe("hospital", step, *CASES[:2]) == OK
    assert places(sent) == {"hospital": 4, "manufacturer>hospital": 2}
    for member in ("manufacturer", "hospital"):
        found = alerts(sent.state, member, sent.timestamp_ms, 9).alerts
        assert "shipment.incomplete" in [each.kind for each in found]
    # The emptied case and pallet arrive with the last packs, or the shipment would stay open.
    assert sent.observe("hospital", step, CASES[0], *PACKS[4:]) == OK
    assert places(sent) == {"hospital": 6}
    assert queries.shipments_to(sent.state, "hospital", limit=9) == ()


def test_sender_voids_the_missing_case_but_cannot_use_what_it_shipped(sent: SupplyHarness) -> None:
    assert sent.receive("hospital", CASES[0]) == OK
    assert sent.ship("manufacturer", "pharmacy", PACKS[4]).code == "supply.in_transit"
    assert sent.receive("manufacturer", CASES[1]).code == "supply.not_receiver"
    assert sent.receive("manufacturer", CASES[1], disposition="returned") == OK
    assert sent.observe("hospital", "void_shipping", CASES[2]).code == "supply.not_sender"
    assert sent.observe("manufacturer", "void_shipping", CASES[2]) == OK
    assert places(sent) == {"hospital": 2, "manufacturer": 4}
    assert queries.shipments_to(sent.state, "hospital", limit=9) == ()


def test_reversed_partial_receipt_is_back_on_its_pallet(sent: SupplyHarness) -> None:
    before, event = goods(sent), seen("receiving", FIRST, CASES[1])(sent)
    assert sent.capture("hospital", event) == OK
    assert sent.declare("hospital", event) == OK
    assert goods(sent) == before


def test_shipment_that_was_taken_apart_cannot_be_reversed(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", FIRST) == OK
    assert chain.pack("manufacturer", PALLET, FIRST) == OK
    shipping = seen("shipping", PALLET, receiver="hospital")(chain)
    receipt = seen("receiving", FIRST)(chain)
    assert chain.capture("manufacturer", shipping) == chain.capture("hospital", receipt) == OK
    assert chain.declare("hospital", receipt) == OK
    assert chain.declare("manufacturer", shipping).code == "supply.not_undoable"


def test_receipt_cannot_be_reversed_after_a_pack_left_the_pallet(sent: SupplyHarness) -> None:
    receipt, given = seen("receiving", PALLET)(sent), EFFECTS["dispense"][0](sent)
    assert sent.capture("hospital", receipt) == sent.capture("hospital", given) == OK
    assert sent.declare("hospital", receipt).code == "supply.not_undoable"
    assert sent.declare("hospital", given) == sent.declare("hospital", receipt) == OK


def test_reversal_leaves_a_pack_behind_if_its_case_has_moved(site: SupplyHarness) -> None:
    given = EFFECTS["dispense"][0](site)
    assert site.capture("hospital", given) == site.ship("hospital", "pharmacy", CASES[0]) == OK
    assert site.declare("hospital", given) == OK
    assert places(site) == {"hospital": 5, "hospital>pharmacy": 1}
    assert site.custody(FIRST).containers == ()


@pytest.mark.parametrize("is_received", [True, False])
def test_opened_case_leaves_its_pallet(sent: SupplyHarness, is_received: bool) -> None:
    if is_received:
        assert sent.receive("hospital", PALLET) == OK
    assert sent.dispense("hospital", FIRST) == sent.ship("hospital", "pharmacy", PALLET) == OK
    assert places(sent) == {"hospital": 1, "hospital!dispensed": 1, "hospital>pharmacy": 4}
    assert sent.dispense("hospital", PACKS[1]) == OK


def bags(count: int) -> Any:
    return quantities((lot(), count, 0, ""))


@pytest.fixture
def bulk(chain: SupplyHarness) -> SupplyHarness:
    """Ships 10 loose bags to the hospital, and a pallet with three cases of 10."""
    assert chain.commission("manufacturer", quantities=bags(50)) == OK
    for case in CASES:
        assert chain.pack("manufacturer", case, quantities=bags(10)) == OK
    assert chain.pack("manufacturer", PALLET, *CASES) == OK
    assert chain.ship("manufacturer", "hospital", PALLET, quantities=bags(10)) == OK
    return chain


def test_receipt_and_unpacking_of_quantities_are_implied(bulk: SupplyHarness) -> None:
    assert bulk.dispense("pharmacy", quantities=bags(1)).code == "supply.not_enough"
    assert bulk.ship("manufacturer", "pharmacy", quantities=bags(11)).code == "supply.not_enough"
    assert bulk.dispense("hospital", quantities=bags(41)).code == "supply.not_enough"
    assert bulk.dispense("hospital", quantities=bags(4)) == OK
    assert bulk.dispense("hospital", quantities=bags(9)) == OK
    assert [bulk.custody(each).containers for each in CASES] == [(), (PALLET,), (PALLET,)]
    # The receipt arrives late, and confirms the loose bags only once.
    assert bulk.receive("hospital", PALLET, quantities=bags(10)) == OK
    assert queries.shipments_to(bulk.state, "hospital", limit=9) == ()
    # The case that had left the pallet can still explain a receipt of 10.
    assert bulk.receive("hospital", quantities=bags(11)).code == "supply.not_in_transit"
    # Nothing is taken from a container that the event ships.
    assert bulk.ship("hospital", "pharmacy", PALLET, quantities=bags(8)).code == "supply.not_enough"
    assert bulk.ship("hospital", "pharmacy", PALLET, quantities=bags(7)) == OK
    assert bulk.dispense("pharmacy", quantities=bags(27)) == OK


def test_implied_steps_do_not_free_held_quantities(bulk: SupplyHarness) -> None:
    bulk.hold(PALLET)
    assert bulk.dispense("hospital", quantities=bags(11)).code == "supply.quarantined"
    assert bulk.observe("manufacturer", "holding", quantities=bags(11)) == OK
    assert bulk.dispense("hospital", quantities=bags(1)).code == "supply.quarantined"


def test_packed_item_cannot_be_packed_into_itself(site: SupplyHarness) -> None:
    assert site.pack("hospital", CASES[0], CASES[0], PACKS[2]).code == "supply.packed_in_itself"
    assert site.pack("hospital", FIRST, FIRST, PACKS[1]).code == "supply.packed_in_itself"
    assert site.pack("hospital", CASES[0], CASES[0], PALLET).code == "supply.packed_in_itself"
    assert site.unpack("hospital", PALLET, PALLET, CASES[0]).code == "supply.not_in_container"


def test_implied_unpacking_passes_on_holds(site: SupplyHarness) -> None:
    site.hold(PACKS[2])
    assert site.observe("hospital", "destroying", PACKS[2]) == OK
    assert site.ship("hospital", "hospital", PALLET) == OK
    site.hold(PALLET)
    assert site.dispense("hospital", FIRST).code == "supply.quarantined"
    assert site.pack("hospital", TOTE, FIRST) == OK
    assert site.dispense("hospital", FIRST).code == "supply.quarantined"


def test_implied_receipt_carries_the_senders_stock_quarantine(sent: SupplyHarness) -> None:
    assert sent.observe("manufacturer", "holding", quantities=quantities((lot(), 1, 0, ""))) == OK
    assert sent.dispense("hospital", FIRST).code == "supply.quarantined"


def test_one_pack_comes_back_from_a_dispensed_case(site: SupplyHarness) -> None:
    assert site.dispense("hospital", CASES[0]) == OK
    assert site.dispense("hospital", FIRST).code == "supply.final"
    assert site.receive("pharmacy", FIRST, disposition="returned").code == "supply.final"
    assert site.receive("hospital", FIRST, disposition="returned") == OK
    assert site.receive("hospital", CASES[0], disposition="returned") == OK
    assert places(site) == {"hospital": 6}
    for each in PACKS[:2]:
        assert site.ship("hospital", "pharmacy", each).code == "supply.in_use"


REPEATS = {
    "commission": made(*PACKS, *CASES),
    "commission by lot": made(quantities=quantities((lot(), 2, 0, ""))),
    "pack": nested("ADD", CASES[0], *PACKS[:2]),
    "unpack": nested("DELETE", CASES[2], PACKS[5]),
    "receive": seen("receiving", FIRST, CASES[1]),
    "void": seen("void_shipping", FIRST),
    "ship": seen("shipping", PACKS[4], receiver="pharmacy"),
    "destroy": seen("destroying", PACKS[5]),
}


@pytest.mark.parametrize("name", REPEATS)
def test_repeating_what_is_known_changes_nothing(site: SupplyHarness, name: str) -> None:
    if name != "commission":
        assert site.observe("hospital", "destroying", PACKS[5]) == OK
    assert site.ship("hospital", "pharmacy", PACKS[4]) == OK
    before, event = entries(site), REPEATS[name](site)
    assert not site.capture("wholesaler", event).ok
    assert site.capture("hospital", event) == OK
    assert entries(site) == before
    assert site.declare("hospital", event) == OK
    assert entries(site) == before


def test_commissioning_that_contradicts_the_ledger_is_no_statement(site: SupplyHarness) -> None:
    assert site.dispense("hospital", PACKS[5]) == OK
    too_many = quantities((lot(), 6, 0, ""))
    for build in (
        made(FIRST, name="L2"),
        made(FIRST, later_ms=1),
        made(FIRST, pack("new")),
        made(PACKS[5]),
        made(quantities=too_many),
    ):
        assert site.capture("hospital", build(site)).code == "supply.not_manufacturer"
    assert site.capture("manufacturer", made(FIRST)(site)).code == "supply.already_commissioned"


def test_reversal_skips_the_packs_that_an_event_only_repeated(chain: SupplyHarness) -> None:
    assert chain.capture("manufacturer", made(FIRST)(chain)) == OK
    both = made(*PACKS[:2])(chain)
    assert chain.capture("manufacturer", both) == chain.declare("manufacturer", both) == OK
    assert [chain.custody(each).status for each in PACKS[:2]] == ["active", "undone"]


@pytest.mark.parametrize("disposition", [None, "partially_dispensed"])
def test_dispensing_serialized_packs_by_lot_moves_no_pack(
    site: SupplyHarness, disposition: str | None
) -> None:
    one = quantities((lot(), 1, 0, ""))
    given = seen("dispensing", quantities=one, tag=TAG, disposition=disposition)
    before, event = entries(site), given(site)
    assert not site.capture("pharmacy", event).ok
    assert site.capture("hospital", event) == OK
    assert entries(site)[0] == before[0]
    assert len(list(site.state.scan(DISPENSING.prefix_for(lot(), "hospital")))) == 1
    assert site.declare("hospital", event) == OK
    assert not list(site.state.scan(DISPENSING.prefix))
    assert site.dispense("hospital", PALLET) == site.capture("hospital", given(site)) == OK
    site.recall(lot())
    assert site.capture("hospital", given(site)) == Result(
        "supply.recalled", "actions[0].quantities[0].item_class"
    )


def test_dispensing_by_lot_does_not_need_a_receipt(sent: SupplyHarness) -> None:
    given = seen("dispensing", quantities=quantities((lot(), 1, 0, "")), tag=TAG)
    assert not sent.capture("pharmacy", given(sent)).ok
    assert sent.capture("hospital", given(sent)) == OK
    assert places(sent) == {"manufacturer>hospital": 6}


def test_sender_can_set_a_due_time_within_a_year(site: SupplyHarness) -> None:
    latest_ms = site.next_block.timestamp_ms + DUE_MS_MAX
    too_late = site.ship("hospital", "pharmacy", FIRST, due_ms=latest_ms + 1)
    assert too_late == Result("supply.due_too_late", "actions[0].due_ms")
    assert site.ship("hospital", "pharmacy", FIRST, due_ms=latest_ms) == OK
    ((_, shipment),) = queries.shipments_to(site.state, "pharmacy", limit=9)
    assert shipment.due_ms == latest_ms


def test_number_of_containers_that_one_event_opens_is_limited(chain: SupplyHarness) -> None:
    packs = [pack(f"{number:03}") for number in range(257)]
    assert chain.commission("manufacturer", *packs) == OK
    for first in range(0, len(packs), 32):
        events = [nested("ADD", f"urn:{it[-3:]}", it)(chain) for it in packs[first : first + 32]]
        assert chain.submit("manufacturer-service", *events) == OK
    assert chain.ship("manufacturer", "hospital", *packs).code == "supply.too_many_containers"
    assert chain.ship("manufacturer", "hospital", *packs[1:]) == OK


def test_a_receipt_of_what_the_member_has_packed_waits_and_is_then_a_repeat() -> None:
    chain, item = SupplyHarness(), pack("1")
    assert chain.commission("manufacturer", item).ok
    assert chain.ship("manufacturer", "hospital", item).ok
    assert chain.pack("hospital", "urn:box:1", item).ok
    for may_wait, code in ((True, "supply.not_in_transit"), (False, "ok")):
        receipt = chain.event("object", "OBSERVE", "receiving", [item], may_wait=may_wait)
        assert chain.capture("hospital", receipt).code == code
