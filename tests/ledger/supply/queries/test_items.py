"""Queries about items, lots and shipments, with their order and pagination."""

from chain.block import OK
from chain.types import DAY_MS
from ledger.schema.goods import HELD_SUSPECT
from ledger.supply.queries import items
from ledger.supply.queries.alerts import alerts
from tests.ledger.supply.harness import GTIN, SupplyHarness, lot, pack, quantities

PACKS = tuple(pack(str(number)) for number in range(6))
CASE = "00/095211411"


def test_item_shows_its_location_and_holds(chain: SupplyHarness) -> None:
    expires_ms = chain.timestamp_ms + DAY_MS
    chain.commission("manufacturer", *PACKS, expires_ms=expires_ms)
    chain.pack("manufacturer", CASE, *PACKS)
    chain.ship("manufacturer", "pharmacy", CASE)
    chain.hold(PACKS[0], HELD_SUSPECT)
    chain.hold(CASE)
    chain.recall(lot())
    view = items.item(chain.state, PACKS[0], expires_ms)
    assert view is not None
    assert view.holds == ("recalled", "expired", "suspect", "quarantined")
    assert (view.custody.custodian, view.receiver, view.custody.shipment) == (
        "manufacturer",
        "pharmacy",
        3,
    )
    view = items.item(chain.state, PACKS[1], expires_ms - 1)
    assert view is not None
    assert view.holds == ("recalled", "quarantined")
    assert view.custody.status == "active"


def test_holders_of_a_lot_are_paginated(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", *PACKS, quantities=quantities((lot(), 9, 0, "")))
    chain.commission("manufacturer", pack("other"), lot="L10")
    chain.ship("manufacturer", "pharmacy", *PACKS[:4], quantities=quantities((lot(), 2, 0, "")))
    chain.receive("pharmacy", *PACKS[:3])
    chain.dispense("pharmacy", PACKS[0])
    everything = items.holders(chain.state, lot(), limit=99)
    assert [
        (place, each.member, each.receiver, each.status, each.pieces) for place, each in everything
    ] == [
        ("manufacturer", "manufacturer", None, "active", 2),
        ("manufacturer>pharmacy", "manufacturer", "pharmacy", "active", 1),
        ("pharmacy", "pharmacy", None, "active", 2),
        ("pharmacy!dispensed", "pharmacy", None, "dispensed", 1),
    ]
    assert items.holders(chain.state, lot(), limit=2) == everything[:2]
    assert items.holders(chain.state, lot(), 9, after="manufacturer>pharmacy") == everything[2:]
    assert items.holders(chain.state, f"01/{GTIN}", limit=9) == ()


def test_shipments_are_listed_by_number_and_by_deadline(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", *PACKS)
    for item, receiver in zip(PACKS, ("pharmacy", "rival", "pharmacy"), strict=False):
        assert chain.ship("manufacturer", receiver, item) == OK
    numbers = [number for number, _ in items.shipments_from(chain.state, "manufacturer", limit=9)]
    assert numbers == [2, 3, 4]
    found = items.shipments_from(chain.state, "manufacturer", limit=1, after=2)
    assert [number for number, _ in found] == [3]
    found = items.shipments_to(chain.state, "pharmacy", limit=9)
    assert [number for number, _ in found] == [2, 4]
    found = items.shipments_to(chain.state, "pharmacy", limit=9, after=2)
    assert [number for number, _ in found] == [4]
    far = chain.timestamp_ms + 8 * DAY_MS
    late = items.shipments_between(chain.state, "", "", far, limit=9)
    assert [number for number, _ in late] == [2, 3, 4]
    assert (
        items.shipments_between(chain.state, "", "", far, 9, after=(late[0][1].due_ms, 2))
        == late[1:]
    )
    assert items.shipments_between(chain.state, "", "", late[2][1].due_ms, limit=9) == late[:2]


def test_lots_are_listed_by_expiry(chain: SupplyHarness) -> None:
    day = chain.timestamp_ms + DAY_MS
    for serial, (name, days) in enumerate((("C", 1), ("A", 3), ("B", 2))):
        chain.commission("manufacturer", pack(str(serial)), lot=name, expires_ms=day + days)
    found = alerts(chain.state, "manufacturer", chain.timestamp_ms, 9).alerts
    assert [(each.since_ms - day, each.subject) for each in found] == [
        (1, lot("C")),
        (2, lot("B")),
        (3, lot("A")),
    ]
