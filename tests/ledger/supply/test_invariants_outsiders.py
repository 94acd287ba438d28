"""Random histories in which any member tries intakes, exports, returns and counts on any goods."""

from collections import Counter
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.schema.goods import LOT, STOCKED, ClaimDecide, SupplyCapture
from ledger.schema.supply_fields import LotFacts
from ledger.state import decoded
from ledger.supply.amounts import millionths
from ledger.supply.cards import card_of
from ledger.supply.custody import Custody, custody_of
from ledger.supply.events.facts import facts_of
from ledger.supply.queries import items
from ledger.supply.queries.inventory import IN_HAND, IN_TRANSIT, inventory_of
from tests.ledger.harness import START_MS
from tests.ledger.supply.harness import GTIN, TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.stock_reference import check_blocked
from tests.support import campaign
from tests.support.randomness import rng

MEMBERS = ("manufacturer", "wholesaler", "hospital")
GTINS = (GTIN, "04012345123456")
"""A member's product, and one without a manufacturer."""
LOTS = [lot("L1", each) for each in GTINS]
PACKS = [pack(serial, each) for each in GTINS for serial in "abc"]
BOXES = ["urn:box:1", "urn:box:2"]
MADE = {"lot": LotFacts("L1", None)}
STEPS: dict[str, tuple[Any, Any, str, dict[str, Any]]] = {
    "making": ("object", "ADD", "commissioning", MADE),
    "intake": ("object", "ADD", "commissioning", MADE | {"vouched": True}),
    "packing": ("aggregation", "ADD", "packing", {}),
    "supplier's packing": ("aggregation", "ADD", "packing", {"vouched": True}),
    "unpacking": ("aggregation", "DELETE", "unpacking", {}),
    "shipping": ("object", "OBSERVE", "shipping", {}),
    "supplier's shipping": ("object", "OBSERVE", "shipping", {"vouched": True}),
    "export": ("object", "OBSERVE", "shipping", {}),
    "receipt": ("object", "OBSERVE", "receiving", {}),
    "return": ("object", "OBSERVE", "receiving", {"disposition": "returned"}),
    "customer's return": (
        *("object", "OBSERVE", "receiving"),
        {"disposition": "returned", "vouched": True},
    ),
    "surplus": (
        *("object", "OBSERVE", "receiving"),
        {"disposition": "returned", "conditions": ("mismatch_quantity",)},
    ),
    "loss": ("object", "DELETE", "decommissioning", {"disposition": "unknown"}),
    "count": ("object", "OBSERVE", "stock_taking", {"disposition": "completeness_verified"}),
    "dispensing": ("object", "OBSERVE", "dispensing", {"tag": TAG}),
}
Goods = Counter[tuple[str, str, str | None, str]]
"""Quantities by (lot, member, receiver, state)."""


def random_event(chain: SupplyHarness, who: str, name: str) -> SupplyCapture:
    kind, action, step, fixed = STEPS[name]
    fields, named = dict(fixed), []
    if rng.random() < 0.7:
        named = rng.sample(PACKS if "lot" in fields else PACKS + BOXES * 2, rng.choice((1, 1, 2)))
    if not named or rng.random() < 0.1:
        fields["quantities"] = quantities((rng.choice(LOTS), rng.randint(1, 4), 0, ""))
    if kind == "aggregation":
        fields["parent"] = rng.choice(BOXES)
        named = [each for each in named if each != fields["parent"]] or PACKS[:1]
    if name.endswith("shipping"):
        fields["receiver"] = who if "vouched" in fields else rng.choice(MEMBERS)
    return chain.event(kind, action, step, named, **fields)


def existing(chain: SupplyHarness) -> dict[str, Custody]:
    found = (custody_of(decoded(chain.state), each) for each in PACKS)
    return {each.item: each for each in found if each and each.status != "undone"}


def surplus(chain: SupplyHarness, *lots: str) -> int:
    """Returns the amount for which there are only the members' own counts."""
    return sum(card_of(decoded(chain.state), who, it).unverified for who in MEMBERS for it in lots)


def counted(chain: SupplyHarness, packs: dict[str, Custody]) -> Goods:
    """Returns the unserialized amounts. Asserts that each pack is counted once, where it is, and
    that the amounts add up to those of their lots."""
    pieces, amounts, walked = Goods(), Goods(), Goods()
    for name in LOTS:
        for it in inventory_of(chain.state, name):
            key = name, it.member, it.receiver, it.state
            pieces[name, it.member, None, it.state] += it.pieces
            amounts[key] += millionths(it.amount) if it.amount else 0
        entry = LOT.get(decoded(chain.state), name)
        made = millionths(entry.amount) if entry and entry.amount else 0
        made += surplus(chain, name)
        assert sum(count for key, count in amounts.items() if key[0] == name) == made
    for each in packs.values():
        active = IN_HAND if each.shipment is None else IN_TRANSIT
        state = active if each.status == "active" else each.status
        walked[each.entry.lot, each.custodian, None, state] += 1
    for raw, holding in STOCKED.scan(chain.state):
        member, name = raw.decode().split("\0")
        walked[name, member, None, IN_HAND] -= holding.unnamed
        walked[name, member, None, "dispensed"] += holding.unnamed
    assert pieces == walked
    return amounts


def play(accepted: Counter[str]) -> None:  # noqa: C901
    chain, past = SupplyHarness(), list[tuple[str, SupplyCapture]]()
    packs, amounts, made = dict[str, Custody](), Goods(), 0
    for _ in range(300):
        who = rng.choice(MEMBERS)
        name = rng.choice([*STEPS, "intake", "export", "packing", "packing", "correction"])
        if name == "correction" and past:
            who, event = rng.choice(past[-3:])
            result = chain.declare(who, event)
        else:
            name = "making" if name == "correction" else name
            event = random_event(chain, who, name)
            result = chain.capture(who, event)
            past += [(who, event)] * result.ok
        if not result.ok:
            continue
        accepted[name] += 1
        before, amounts_before, packs = packs, amounts, existing(chain)
        amounts = counted(chain, packs)
        made_before, made = made, amounts.total() - surplus(chain, *LOTS)
        if event.step != "commissioning":
            assert (packs.keys(), made) == (before.keys(), made_before)

        for key, count in amounts_before.items():
            if who not in key and not (name == "intake" and key[3] == "exported"):
                assert amounts[key] >= count or (name, key[3]) == ("correction", IN_TRANSIT)
        for item, was in before.items():
            now = packs.get(item)
            if now is None:
                assert (name, was.custodian) == ("correction", who)
            elif was.custodian != who and was.shipment is None:
                is_taken = (now.custodian, now.status) != (was.custodian, was.status)
                assert not is_taken or (was.status == "exported" and event.vouched)
                assert not is_taken or (now.entry.vouch and now.entry.vouch.member == who)
            assert now is None or now.entry.vouch or not was.entry.vouch
        for item in packs.keys() - before.keys():
            assert (packs[item].entry.vouch is not None) == event.vouched
        if any(count for key, count in amounts.items() if key[0] == LOTS[1]):
            assert items.vouchers(chain.state, LOTS[1])
        check_blocked(chain)


@pytest.mark.guarantee("G23")
def test_goods_are_conserved_and_nobody_takes_those_of_another_member() -> None:
    accepted = Counter[str]()
    for _ in range(campaign.rounds(5)):
        play(accepted)
    assert (+accepted).keys() == {*STEPS, "correction"}


def test_upheld_claims_and_late_events_keep_every_count_right() -> None:
    settled = 0
    for _ in range(campaign.rounds(3)):
        chain = SupplyHarness()
        for _ in range(300):
            who, name = rng.choice(MEMBERS), rng.choice([*STEPS, "intake", "packing"])
            event = random_event(chain, who, name)
            if rng.random() < 0.4:
                event = replace(event, event_time_ms=rng.randint(START_MS, chain.timestamp_ms))
            if not chain.capture(who, event).ok:
                continue
            if chain.submit("regulator-admin", ClaimDecide(who, facts_of(event), True)).ok:
                settled += chain.capture(who, event).ok
            if rng.random() < 0.1:
                chain.declare(who, event)
            counted(chain, existing(chain))
            check_blocked(chain)
    assert settled
