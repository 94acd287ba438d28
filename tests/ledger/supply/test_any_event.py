"""No event raises an exception in the rules, or loses goods, however little sense it makes."""

from collections import Counter
from typing import Any, get_args

import pytest

from ledger.schema.goods import CONTAINER, HELD_SUSPECT, SupplyCapture
from ledger.schema.stock import CARD, CORRECTED
from ledger.schema.supply_fields import Status
from ledger.state import DecodedState, Meter, Overlay
from ledger.supply.amounts import millionths
from ledger.supply.holdings import location_of
from ledger.supply.packed_amounts import containers_at, incoming
from ledger.supply.queries import items
from ledger.supply.timeline import Timeline
from tests.ledger.harness import START_MS
from tests.ledger.supply.harness import ROLES, TAG, SupplyHarness, groups, lot, pack, quantities
from tests.ledger.supply.stock_reference import check_blocked
from tests.support import campaign
from tests.support.randomness import rng

MEMBERS = ("manufacturer", "hospital", "pharmacy")
PACKS = [pack(str(number)) for number in range(4)]
BOXES = [f"urn:box:{number}" for number in range(4)]
STEPS = (
    *("shipping", "receiving") * 3,
    *("accepting", "void_shipping", "storing", "inspecting", "dispensing", "administering"),
    *("destroying", "decommissioning"),
)
DISPOSITIONS = (*(None,) * 9, "returned", "returned", "damaged", "active", "partially_dispensed")


def any_event(chain: SupplyHarness) -> tuple[str, SupplyCapture]:  # noqa: C901
    listed = rng.sample(PACKS + BOXES, rng.choice((0, 0, 1, 1, 1, 2, 3)))
    fields: dict[str, Any] = {"disposition": rng.choice(DISPOSITIONS)}
    if not listed or rng.random() < 0.2:
        fields["quantities"] = quantities((lot(), rng.randint(1, 9), 0, ""))
    who, at_ms = rng.choice(MEMBERS), chain.timestamp_ms
    if rng.random() < 0.5:
        at_ms = rng.choice((*[rng.randint(START_MS, at_ms)] * 9, START_MS, at_ms + 60_000))
    fields |= {"event_time_ms": at_ms, "may_wait": rng.random() < 0.2}
    choice, parent = rng.random(), rng.choice(BOXES * 3 + PACKS)
    if listed and rng.random() < 0.8:
        move, around = Timeline(DecodedState(chain.state)).locate(listed[0], at_ms)
        who = move.holder if move else chain.custody(listed[0]).custodian
        parent = rng.choice((parent, *around[:1]))
    if choice > 0.95:
        fields["disposition"] = "completeness_verified"
        fields["quantities"] = quantities((lot(), rng.randint(1, 45), 0, ""))
        return who, chain.event("object", "OBSERVE", "stock_taking", **fields)
    if choice < 0.04:
        return who, chain.event("aggregation", "DELETE", "x", parent=parent, event_time_ms=at_ms)
    if choice < 0.45:
        kind: Any = rng.choice(("aggregation", "aggregation", "association"))
        action: Any = rng.choice(("ADD", "ADD", "ADD", "DELETE"))
        return who, chain.event(kind, action, "packing", listed, parent=parent, **fields)
    if choice < 0.48:
        fields["outputs"] = groups([f"urn:made:{rng.randrange(999)}"])
        return who, chain.event("transformation", None, "x", listed, **fields)
    step = rng.choice(STEPS)
    if "shipping" in step:
        fields["receiver"] = rng.choice((*MEMBERS * 3, None))
    if step in {"dispensing", "administering"}:
        fields |= {"tag": TAG, "despite_hold": rng.random() < 0.1}
    if choice < 0.55:
        return who, chain.event("aggregation", "OBSERVE", step, listed, parent=parent, **fields)
    return who, chain.event("object", "OBSERVE", step, listed, **fields)


def check_goods(chain: SupplyHarness) -> None:
    holdings = [each for _, each in items.holders(chain.state, lot(), limit=99)]
    made = 40_000_000 + sum(card.unverified for _, card in CARD.scan(chain.state))
    assert sum(each.pieces for each in holdings) == len(PACKS)
    assert sum(millionths(each.amount) for each in holdings if each.amount) == made
    loose = {name: each.loose for name, each in CONTAINER.scan(chain.state) if each.loose}
    state = Overlay(DecodedState(chain.state))
    state.meter = Meter(10**6, pytest.fail)
    places = [location_of(who, status) for who in ROLES for status in get_args(Status)]
    indexed = [
        (item, at)
        for at in (*places, *map(incoming, ROLES))
        for item, _ in containers_at(state, lot(), at)
    ]
    assert sorted(item.encode() for item, _ in indexed) == sorted(loose)
    for item, at in indexed:
        found = chain.custody(item)
        sent = None if found.shipment is None else items.shipment(chain.state, found.shipment)
        assert at == (
            incoming(sent.receiver) if sent else location_of(found.custodian, found.status)
        )
    packed = sum(millionths(it.amount) for each in loose.values() for it in each if it.amount)
    assert sum(millionths(each.packed) for each in holdings if each.packed) == packed
    check_blocked(chain)
    check_totals(chain)


def check_totals(chain: SupplyHarness) -> None:
    """Compares the totals of containers and shipments with the items in them."""
    found = [chain.custody(each) for each in PACKS + BOXES]
    for name, box in CONTAINER.scan(chain.state):
        inside = [it for it in found if name.decode() in it.containers]
        assert box.children == sum(it.containers[0] == name.decode() for it in inside)
        assert sum(it.pieces for it in box.contents) == sum(it.item in PACKS for it in inside)
        assert box.held == sum(bool(it.entry.holds) for it in inside)
        assert all(it.containers.index(name.decode()) < box.levels for it in inside)
    sent = [it for who in MEMBERS for it in items.shipments_to(chain.state, who, limit=99)]
    moving = Counter(it.shipment for it in found if it.shipment and not it.containers)
    assert Counter({number: it.items for number, it in sent}) == moving


def parties(chain: SupplyHarness, item: str) -> set[str]:
    found = chain.custody(item)
    sent = None if found.shipment is None else items.shipment(chain.state, found.shipment)
    return {found.custodian, sent.receiver if sent else found.custodian}


def capture(chain: SupplyHarness, who: str, event: SupplyCapture) -> bool:
    """Captures an event, and checks that it takes no pack from another member unnoticed."""
    before = {each: parties(chain, each) for each in PACKS}
    is_accepted = chain.capture(who, event).ok
    for item, had in before.items():
        for member in () if who in had else had - parties(chain, item):
            told = CORRECTED.get(DecodedState(chain.state), member, lot(), who)
            assert told is not None
            assert told.at_ms == chain.timestamp_ms
    return is_accepted


def test_random_events_are_accepted_or_rejected() -> None:
    outcomes = Counter[bool]()
    for _ in range(campaign.rounds(6)):
        chain, accepted = SupplyHarness(), list[tuple[str, SupplyCapture]]()
        assert chain.commission(
            "manufacturer", *PACKS, quantities=quantities((lot(), 40, 0, ""))
        ).ok
        assert chain.commission("manufacturer", *BOXES, lot=None).ok
        for _ in range(100):
            who, event = any_event(chain)
            is_accepted = capture(chain, who, event)
            outcomes[is_accepted] += 1
            if is_accepted:
                accepted.append((who, event))
                check_goods(chain)
            if accepted and rng.random() < 0.15:
                chain.declare(*accepted.pop(rng.choice((-1, -1, rng.randrange(len(accepted))))))
                check_goods(chain)
            item = rng.choice(PACKS + BOXES)
            if rng.random() < 0.05 and chain.custody(item).status == "active":
                rng.choice((chain.hold, chain.lift))(item, HELD_SUSPECT)
    assert outcomes[True] > outcomes.total() // 10
