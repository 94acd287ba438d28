"""Over random histories, the stock list equals a calculation from all events."""

import os
from collections import Counter
from typing import Any

from chain.types import DAY_MS
from ledger.schema.goods import HELD_SUSPECT
from ledger.schema.supply_fields import LotFacts
from tests.ledger.supply.harness import GTIN, TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.stock_reference import IN_HAND, StockReference, check_blocked
from tests.support import campaign
from tests.support.randomness import rng

MEMBERS = ("manufacturer", "wholesaler", "hospital")
OUTSIDE = "04012345123456"
"""A product whose manufacturer is not a member."""
STEPS: dict[str, dict[str, Any]] = {
    "commissioning": {},
    "commissioning of an outside product": {"vouched": True},
    "shipping": {},
    "shipping outside": {},
    "void_shipping": {},
    "receiving": {},
    "receiving of a return": {"disposition": "returned"},
    "receiving from a customer": {"disposition": "returned", "vouched": True},
    "receiving of a surplus": {"disposition": "returned", "conditions": ("mismatch_quantity",)},
    "decommissioning of a loss": {"disposition": "unknown"},
    "dispensing": {"tag": TAG},
    "inspecting of a damaged pack": {"disposition": "damaged"},
}


def is_plain(
    reference: StockReference, who: str, step: str, items: list[str], goods: str, fields: Any
) -> bool:
    """Returns False for events that the rules accept as a repetition, a report or a late step."""
    place = reference.packs[items[0]][0] if items and items[0] in reference.packs else None
    if step == "commissioning":
        is_foreign = "vouched" not in fields and who != "manufacturer"
        return not is_foreign and (
            place is None or ("vouched" in fields and place[1] == "exported")
        )
    if step in {"receiving", "void_shipping"}:
        return place != (who, IN_HAND)
    there = reference.amounts[(who, IN_HAND), goods]
    return place == (who, IN_HAND) if items else fields["quantities"][0].amount.mantissa <= there


def boxed(chain: SupplyHarness, reference: StockReference, item: str) -> tuple[str, list[str]]:
    """Returns the box around a pack and all packs in it, or the pack itself if it is unpacked."""
    around = {each: chain.custody(each).containers for each in reference.packs}
    if not around.get(item):
        return item, [item]
    return around[item][0], [each for each in around if around[each] == around[item]]


def pack_some(chain: SupplyHarness, reference: StockReference, who: str, box: str) -> None:
    own = [each for each, (place, _) in reference.packs.items() if place == (who, IN_HAND)]
    if own := [each for each in own if each not in reference.damaged][:2]:
        chain.pack(who, box, *own)


def test_the_stock_list_equals_a_calculation_from_all_events() -> None:  # noqa: C901
    chain, reference, accepted = SupplyHarness(), StockReference(), Counter[str]()
    expiry = {name: chain.timestamp_ms + days * DAY_MS for name, days in (("A", 5), ("B", 11))}
    for number in range(900):
        who, kind, name = rng.choice(MEMBERS), rng.choice(list(STEPS)), rng.choice("AB")
        step, fields = kind.partition(" ")[0], dict(STEPS[kind])
        gtin = rng.choice((GTIN, OUTSIDE))
        if step == "commissioning":
            gtin = OUTSIDE if "vouched" in fields else GTIN
            fields["lot"] = LotFacts(name, expiry[name])
        if kind in {"shipping", "void_shipping"}:
            fields["receiver"] = rng.choice(MEMBERS)
        items, goods = [], lot(name, gtin)
        if "pack" in kind or rng.random() < 0.3:
            items = [pack(f"{name}{rng.randrange(3)}", gtin)]
        else:
            size = rng.randint(1, 30 if step == "commissioning" else 4)
            fields["quantities"] = quantities((goods, size, 0, ""))
        if not is_plain(reference, who, step, items, goods, fields):
            continue
        action: Any = "ADD" if "lot" in fields else "OBSERVE"
        named = items
        if items and step.endswith(("shipping", "receiving", "dispensing")) and rng.random() < 0.7:
            box, items = boxed(chain, reference, items[0])
            named = [box]
        if chain.capture(who, chain.event("object", action, step, named, **fields)).ok:
            unpacked = chain.event("object", action, step, items, **fields)
            reference.add(who, unpacked, chain.timestamp_ms)
            accepted.update([kind, *["box"] * (named != items)])
        if number % 10 == 0:
            pack_some(chain, reference, who, f"urn:box:{number}")
        if number == 700:
            chain.recall(lot("B"))
            reference.recalled[lot("B")] = chain.timestamp_ms
        if number % 25 == 0:
            chain.pass_time(DAY_MS // 5)
            reference.compare(chain)
    if campaign.SEED_VARIABLE not in os.environ:  # Another seed may miss a rare kind of event.
        assert accepted.keys() == {*STEPS, "box"}


def test_a_held_pack_is_counted_once_after_its_shipping_is_reversed() -> None:
    chain, box = SupplyHarness(), "urn:box:1"
    assert chain.commission("manufacturer", pack("a")).ok
    assert chain.pack("manufacturer", box, pack("a")).ok
    chain.hold(box)
    fields: dict[str, Any] = {"receiver": "hospital", "disposition": "returned"}
    shipping = chain.event("object", "OBSERVE", "shipping", [pack("a")], **fields)
    assert chain.capture("manufacturer", shipping).ok
    assert chain.declare("manufacturer", shipping).ok
    check_blocked(chain)


def test_blocked_goods_are_counted_through_any_packing_and_shipping() -> None:  # noqa: C901
    chain, boxes = SupplyHarness(), [f"urn:box:{number}" for number in range(3)]
    packs, some = [pack(str(number)) for number in range(5)], quantities((lot(), 1, 0, ""))
    assert chain.commission("manufacturer", *packs, quantities=quantities((lot(), 99, 0, ""))).ok
    assert chain.commission("manufacturer", *boxes, lot=None).ok
    for _ in range(500):
        item, box = rng.choice(packs + boxes), rng.choice(boxes)
        found, other = chain.custody(item), rng.choice(("manufacturer", "hospital"))
        who, amount = found.custodian, rng.choice(((), some))
        match rng.randrange(10):
            case 0 | 1 | 2 if item != box:
                chain.pack(who, box, item, quantities=amount)
            case 3 if found.containers:
                chain.unpack(who, found.containers[0], item, quantities=amount)
            case 4:
                chain.unpack(who, box)
            case 5:
                chain.ship(who, other, item, disposition="returned")
            case 6:
                chain.receive(other, rng.choice((item, found.outermost)), disposition="returned")
            case 7:
                word = rng.choice(("damaged", "conformant"))
                chain.observe(who, "inspecting", item, disposition=word)
            case 8:
                rng.choice((chain.hold, chain.lift, chain.lift))(item, HELD_SUSPECT)
            case 9:
                event = chain.event("object", "OBSERVE", "destroying", [item])
                if chain.capture(who, event).ok and chain.custody(item).status != "active":
                    check_blocked(chain)
                    chain.declare(who, event)
        check_blocked(chain)


def test_a_delivery_that_comes_back_undelivered_is_not_use() -> None:
    chain, box, packs = SupplyHarness(), "urn:box:1", [pack(name) for name in "abcd"]
    assert chain.commission("manufacturer", *packs).ok
    assert chain.pack("manufacturer", box, *packs[:2]).ok
    assert chain.ship("manufacturer", "hospital", box, *packs[2:]).ok
    for _ in range(2):
        assert chain.receive("manufacturer", box, *packs[1:3], disposition="returned").ok
        assert chain.recent("manufacturer").products[GTIN].used == {(lot(), ""): 1_000_000}
