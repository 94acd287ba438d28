"""Shipments go between two named members, each item is received once, and custody never passes by
timeout (invariant 8 of docs/ledger.md)."""

from functools import partial
from unittest.mock import patch

import pytest

from chain.block import OK, Result
from chain.types import DAY_MS
from ledger.schema.goods import SHIPMENT, SupplyCapture
from ledger.schema.supply_fields import EVENT_LOTS_MAX
from ledger.supply.queries import items as queries
from tests.ledger.supply.harness import SupplyHarness, lot, pack, quantities

PACKS = tuple(pack(str(number)) for number in range(4))
FIELD = "actions[0].items[0].names[0]"


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    """Sets up four packs and ten tablets at their manufacturer."""
    tablets = quantities((lot(), 10, 0, ""))
    assert chain.commission("manufacturer", *PACKS, quantities=tablets) == OK
    return chain


def held(chain: SupplyHarness) -> dict[str, tuple[int, int]]:
    """Returns the lot's pieces and tablets by location."""
    places = queries.holders(chain.state, lot(), limit=99)
    return {
        place: (each.pieces, 0 if each.amount is None else each.amount.mantissa)
        for place, each in places
    }


def test_only_the_custodian_ships(made: SupplyHarness) -> None:
    assert made.ship("wholesaler", "pharmacy", PACKS[0]) == Result("supply.not_custodian", FIELD)
    assert made.ship("manufacturer", "wholesaler", *PACKS) == OK
    assert made.ship("manufacturer", "pharmacy", PACKS[0]) == Result("supply.in_transit", FIELD)
    assert made.ship("rival", "pharmacy", PACKS[0]).code == "supply.in_transit"


def test_receiver_must_be_a_member(made: SupplyHarness) -> None:
    assert made.ship("manufacturer", "nobody", PACKS[0]) == Result(
        "supply.unknown_receiver", "actions[0].receiver"
    )


def test_only_the_named_receiver_receives_and_once(made: SupplyHarness) -> None:
    assert made.receive("wholesaler", PACKS[0]) == Result("supply.not_in_transit", FIELD)
    made.ship("manufacturer", "wholesaler", PACKS[0])
    for other in ("pharmacy", "manufacturer"):
        assert made.receive(other, PACKS[0]) == Result("supply.not_receiver", FIELD)
    assert made.receive("wholesaler", PACKS[0]) == OK
    assert made.receive("pharmacy", PACKS[0]) == Result("supply.not_in_transit", FIELD)
    assert made.custody(PACKS[0]).custodian == "wholesaler"


def test_a_partial_receipt_leaves_the_rest_open(made: SupplyHarness) -> None:
    made.ship("manufacturer", "wholesaler", *PACKS, quantities=quantities((lot(), 10, 0, "")))
    assert made.receive("wholesaler", PACKS[0], quantities=quantities((lot(), 3, 0, ""))) == OK
    assert held(made) == {"manufacturer>wholesaler": (3, 7), "wholesaler": (1, 3)}
    ((number, shipment),) = queries.shipments_to(made.state, "wholesaler", limit=9)
    assert (number, shipment.items, shipment.received) == (2, 3, (3,))
    assert [(each.pieces, each.amount and each.amount.mantissa) for each in shipment.open] == [
        (3, 7)
    ]
    assert queries.shipments_from(made.state, "manufacturer", limit=9) == ((number, shipment),)
    assert made.receive("wholesaler", *PACKS[1:], quantities=quantities((lot(), 7, 0, ""))) == OK
    assert queries.shipments_to(made.state, "wholesaler", limit=9) == ()
    closed = queries.shipment(made.state, 2)
    assert closed is not None
    assert (closed.items, closed.open, closed.received, closed.void) == (0, (), (3, 4), False)


def test_late_shipment_is_overdue_and_stays_in_transit(made: SupplyHarness) -> None:
    made.ship("manufacturer", "wholesaler", PACKS[0])
    due_ms = made.timestamp_ms + 7 * DAY_MS
    assert queries.shipments_between(made.state, "", "", due_ms, limit=9) == ()
    ((number, shipment),) = queries.shipments_between(made.state, "", "", due_ms + 1, limit=9)
    assert (number, shipment.due_ms) == (2, due_ms)
    made.pass_time(30 * DAY_MS)
    assert made.custody(PACKS[0]).shipment == 2
    assert made.receive("wholesaler", PACKS[0]) == OK
    assert queries.shipments_between(made.state, "", "", due_ms + 1, limit=9) == ()


def test_amounts_arrive_from_the_oldest_shipment_first(made: SupplyHarness) -> None:
    for amount in (4, 6):
        made.ship("manufacturer", "wholesaler", quantities=quantities((lot(), amount, 0, "")))
    assert made.receive("wholesaler", quantities=quantities((lot(), 5, 0, ""))) == OK
    shipments = queries.shipments_to(made.state, "wholesaler", limit=9)
    assert [(number, each.open[0].amount) for number, each in shipments] == [
        (3, quantities((lot(), 5, 0, ""))[0].amount)
    ]
    assert made.receive("wholesaler", quantities=quantities((lot(), 6, 0, ""))) == Result(
        "supply.not_in_transit", "actions[0].quantities[0].amount"
    )
    assert made.receive("pharmacy", quantities=quantities((lot(), 5, 0, ""))).code == (
        "supply.not_in_transit"
    )


def test_amounts_must_be_of_known_and_available_lots(made: SupplyHarness) -> None:
    field = "actions[0].quantities[0]"
    for nothing in ("L9", "unknown"):
        assert made.ship(
            "manufacturer", "rival", quantities=quantities((lot(nothing), 1, 0, ""))
        ) == (Result("supply.unknown_item", f"{field}.item_class"))
    assert made.ship(
        "manufacturer", "rival", quantities=quantities((lot(), 1, 0, "KGM"))
    ) == Result("supply.unit_differs", f"{field}.amount.unit")


def test_sender_voids_unreceived_goods(made: SupplyHarness) -> None:
    ten = quantities((lot(), 10, 0, ""))
    made.ship("manufacturer", "wholesaler", *PACKS, quantities=ten)
    made.receive("wholesaler", PACKS[0])
    assert made.observe("wholesaler", "void_shipping", PACKS[1]) == Result(
        "supply.not_sender", FIELD
    )
    assert made.observe("manufacturer", "void_shipping", PACKS[0]).code == "supply.not_in_transit"
    assert (
        made.observe("manufacturer", "void_shipping", quantities=ten).code == "supply.no_receiver"
    )
    assert (
        made.observe(
            "manufacturer", "void_shipping", PACKS[1], receiver="wholesaler", quantities=ten
        )
        == OK
    )
    assert held(made) == {
        "manufacturer": (1, 10),
        "manufacturer>wholesaler": (2, 0),
        "wholesaler": (1, 0),
    }
    assert made.ship("manufacturer", "pharmacy", PACKS[1]) == OK
    assert made.observe("manufacturer", "void_shipping", *PACKS[2:]) == OK
    shipment = queries.shipment(made.state, 2)
    assert shipment is not None
    assert (shipment.void, shipment.open, shipment.received) == (True, (), (3,))


def test_another_senders_loose_amounts_are_not_voided(made: SupplyHarness) -> None:
    five = quantities((lot(), 5, 0, ""))
    made.ship("manufacturer", "wholesaler", quantities=five)
    made.receive("wholesaler", quantities=five)
    made.ship("wholesaler", "pharmacy", quantities=five)
    assert made.observe(
        "manufacturer", "void_shipping", quantities=five, receiver="pharmacy"
    ) == Result("supply.not_in_transit", "actions[0].quantities[0].amount")


def test_accepting_receives_or_observes(made: SupplyHarness) -> None:
    five = quantities((lot(), 5, 0, ""))
    made.ship("manufacturer", "wholesaler", PACKS[0], quantities=five)
    assert made.observe("pharmacy", "accepting", PACKS[0]).code == "supply.not_receiver"
    assert made.observe("wholesaler", "accepting", PACKS[0], quantities=five) == OK
    assert made.observe("wholesaler", "accepting", PACKS[0], quantities=five) == OK
    assert held(made)["wholesaler"] == (1, 5)
    assert made.observe("pharmacy", "accepting", PACKS[0]).code == "supply.not_custodian"
    made.ship("manufacturer", "wholesaler", PACKS[1])
    assert made.observe("wholesaler", "accepting", *PACKS[:3]).code == "supply.not_in_transit"
    assert made.observe("wholesaler", "accepting", *PACKS[:2]) == OK
    assert held(made)["wholesaler"] == (2, 5)


def test_parties_carriers_and_regulators_observe_goods_in_transit(made: SupplyHarness) -> None:
    assert made.observe("carrier", "departing", PACKS[0]) == OK
    assert made.observe("pharmacy", "departing", PACKS[0]).code == "supply.not_custodian"
    made.ship("manufacturer", "wholesaler", PACKS[0])
    for who in ("manufacturer", "wholesaler", "carrier", "regulator"):
        assert made.observe(who, "transporting", PACKS[0]) == OK
    assert made.observe("pharmacy", "arriving", PACKS[0]) == Result("supply.not_custodian", FIELD)
    for who in ("manufacturer", "wholesaler", "carrier"):
        assert made.observe(who, "sampling", PACKS[0]) == Result("supply.in_transit", FIELD)
    assert made.custody(PACKS[0]).shipment == 3


def test_only_the_custodian_observes_goods_at_rest(made: SupplyHarness) -> None:
    assert made.observe("manufacturer", "other", PACKS[0]) == OK
    for who in ("rival", "regulator", "carrier"):
        assert made.observe(who, "inspecting", PACKS[0]) == Result("supply.not_custodian", FIELD)


def test_transaction_and_aggregation_events_can_ship(made: SupplyHarness) -> None:
    made.pack("manufacturer", "00/095211411", *PACKS[:2])
    shipped = made.event(
        "aggregation",
        "OBSERVE",
        "shipping",
        PACKS[:2],
        parent="00/095211411",
        receiver="wholesaler",
    )
    assert made.capture("manufacturer", shipped) == OK
    bought = made.event("transaction", "OBSERVE", "shipping", [PACKS[2]], receiver="wholesaler")
    assert made.capture("manufacturer", bought) == OK
    received = made.event("transaction", "OBSERVE", "receiving", ["00/095211411", PACKS[2]])
    assert made.capture("wholesaler", received) == OK
    entry = queries.event(made.state, 5)
    assert entry is not None
    assert entry.shipment is None
    assert made.custody(PACKS[1]).custodian == "wholesaler"


def test_member_can_ship_to_itself(made: SupplyHarness) -> None:
    assert made.ship("manufacturer", "manufacturer", PACKS[0]) == OK
    assert made.receive("manufacturer", PACKS[0]) == OK
    assert held(made) == {"manufacturer": (4, 10)}


def test_export_is_final(made: SupplyHarness) -> None:
    ten = quantities((lot(), 10, 0, ""))
    made.pack("manufacturer", "00/095211411", *PACKS[:2])
    assert made.ship("manufacturer", None, "00/095211411", quantities=ten) == OK
    assert held(made) == {"manufacturer": (2, 0), "manufacturer!exported": (2, 10)}
    assert made.custody(PACKS[0]).status == "exported"
    assert made.observe("manufacturer", "storing", PACKS[0]).code == "supply.final"
    assert made.ship("manufacturer", "wholesaler", "00/095211411").code == "supply.final"


def test_lots_per_event_are_limited(chain: SupplyHarness) -> None:
    items = [pack(f"{number:03}") for number in range(257)]
    for number, item in enumerate(items):
        assert chain.commission("manufacturer", item, lot=f"L{number}") == OK
    assert chain.ship("manufacturer", "wholesaler", *items) == Result(
        "supply.heavy_event", "actions[0].items"
    )
    assert chain.ship("manufacturer", "wholesaler", *items[:256]) == OK
    assert chain.receive("wholesaler", *items[:256]) == OK


def shipments_read(chain: SupplyHarness, who: str, event: SupplyCapture) -> tuple[int, Result]:
    """Captures an event, and returns the number of shipments that it read and its result."""
    with patch.object(chain.state, "get", wraps=chain.state.get) as get:
        result = chain.capture(who, event)
    return sum(call.args[0].startswith(SHIPMENT.prefix) for call in get.call_args_list), result


def test_voiding_reads_no_shipments_of_other_senders(made: SupplyHarness) -> None:
    one, crumb = quantities((lot(), 1, 0, "")), quantities((lot(), 1, -6, ""))
    assert made.ship("manufacturer", "wholesaler", quantities=one) == OK
    assert made.receive("wholesaler", quantities=one) == OK
    for _ in range(64 + 1):
        assert made.ship("wholesaler", "pharmacy", quantities=crumb) == OK
    assert made.ship("manufacturer", "pharmacy", quantities=one) == OK
    void = partial(made.event, "object", "OBSERVE", "void_shipping", receiver="pharmacy")
    assert shipments_read(made, "manufacturer", void(quantities=one)) == (1, OK)
    read, result = shipments_read(made, "manufacturer", void(quantities=crumb))
    assert (read, result.code) == (0, "supply.not_in_transit")


def test_receiving_stops_reading_shipments_at_the_limit_on_lots(chain: SupplyHarness) -> None:
    lots = [lot(f"L{each}") for each in range(EVENT_LOTS_MAX // 64 + 2)]
    everything = quantities(*[(each, 64, 0, "") for each in lots])
    assert chain.commission("manufacturer", lot=None, quantities=everything) == OK
    ship = partial(chain.event, "object", "OBSERVE", "shipping", receiver="pharmacy")
    for each in lots:
        events = [ship(quantities=quantities((each, 1, 0, ""))) for _ in range(64)]
        assert chain.submit("manufacturer-service", *events) == OK
    receiving = chain.event("object", "OBSERVE", "receiving", quantities=everything)
    read, result = shipments_read(chain, "pharmacy", receiving)
    assert (read, result.code) == (EVENT_LOTS_MAX, "supply.heavy_event")
