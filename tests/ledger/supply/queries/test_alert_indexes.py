"""The indexes that spare a member from reading all recalls and contradictions lose no alert."""

from itertools import product
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.schema.goods import CONTRADICTION, ProductRegister, SupplyCapture
from ledger.schema.quality import INQUIRY, INQUIRY_MEMBERS_MAX, RECALL
from ledger.schema.supply_fields import LOT_NUMBER_CHARACTERS_MAX, LotFacts
from ledger.state import decoded
from ledger.supply.custody import custody_of
from ledger.supply.events.wellformed import ITEM_BYTES_MAX
from ledger.supply.naming import gtin_of, packaging_levels
from ledger.supply.queries.alerts import (
    SupplyAlert,
    View,
    _contradictions,
    _near_recalls,
    _of_contradiction,
    _of_recall,
    _recalls,
)
from ledger.supply.queries.given import RecordedPackings
from ledger.supply.queries.recalled import checked_lots
from ledger.supply.timeline import long_timeline
from node.api.server.limits import STATE_KEY_BYTES_MAX
from tests.ledger.harness import digest
from tests.ledger.supply.events.stories import Ledger, parse
from tests.ledger.supply.harness import (
    COLD,
    GTIN,
    RIVALS,
    ROLES,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality_harness import acknowledgment, closing, quarantine, recall, sold_to
from tests.support.campaign import rounds, seed

CASES, FOREIGN = packaging_levels(f"01/{GTIN}")[1][3:], "00300010123455"
MAKERS = dict.fromkeys((GTIN, COLD, CASES), "manufacturer") | {
    RIVALS: "rival",
    FOREIGN: "wholesaler",
}
PACKS = [pack(*it) for it in product("abc", MAKERS)]
LOTS = [lot(*it) for it in product(("a", "b", "bulk"), MAKERS)]
PRODUCTS = [f"01/{it}" for it in MAKERS]
MEMBERS = ("manufacturer", "rival", "wholesaler", "hospital", "pharmacy")


class History(SupplyHarness):
    """Random events about goods of several products. Some are late, rejected or reversed."""

    def __init__(self, random: Random) -> None:
        super().__init__()
        self.random = random
        self.items = random.sample(PACKS, 6) + [f"urn:{it}" for it in range(random.randrange(4))]
        self.recalls: list[str] = []
        self._accepted: list[tuple[str, SupplyCapture]] = []
        self._recorded_share = random.choice((0, 0.1, 0.5))
        cases = ProductRegister(CASES, None, 1, None, False, None, None)
        assert self.submit("manufacturer-service", cases).ok
        for gtin, maker in MAKERS.items():
            bulk, vouched = quantities((lot("bulk", gtin), 20, 0, "")), gtin == FOREIGN
            assert self.commission(maker, lot="bulk", quantities=bulk, vouched=vouched).ok
            for name in "ab":
                assert self.commission(maker, pack(name, gtin), lot=name, vouched=vouched).ok

    def step(self) -> None:
        random, item = self.random, self.random.choice(self.items)
        goods: dict[str, Any] = {"items": [item]}
        if random.random() < 0.25:
            item = random.choice([*LOTS, *LOTS[-5:] * 3, *PRODUCTS])
            goods = {"quantities": quantities((item, 1, 0, ""))}
        steps = (self._sell, self._pack, self._mix, self._give) * 2 + (self._other,) * 3
        random.choice(steps)(self._holder(item), goods)

    def open_recall(self, name: str) -> None:
        self.recalls.append(str(len(self.recalls)))
        result = self.submit("regulator-admin", recall(name, name=self.recalls[-1]))
        assert result.ok or result.code == "recall.packaging"

    def _holder(self, item: str) -> str:
        found, anyone = custody_of(decoded(self.state), item), self.random.choice(MEMBERS)
        holder = found.custodian if found else MAKERS.get(gtin_of(item), anyone)
        return holder if self.random.random() < 0.85 else anyone

    def _send(self, who: str, event: SupplyCapture) -> None:
        if self.random.random() < 0.2:
            event = replace(event, event_time_ms=self.timestamp_ms - self.random.randrange(20_000))
        is_accepted = self.capture(who, event).ok
        if not is_accepted and self.random.random() < self._recorded_share:
            event = replace(event, binding=False, was_refused=event.kind != "object")
            is_accepted = self.capture(who, event).ok
        self._accepted += [(who, event)] if is_accepted else []

    def _observe(self, who: str, step: str, **fields: Any) -> None:
        self._send(who, self.event("object", "OBSERVE", step, **fields))

    def _sell(self, who: str, goods: dict[str, Any], to: str = "") -> str:
        if (to := to or self.random.choice(MEMBERS)) != who:
            self._observe(who, "shipping", receiver=to, **goods)
            if self.random.random() < 0.85:
                self._observe(to, "receiving", **goods)
        return to

    def _pack(self, who: str, goods: dict[str, Any]) -> None:
        parent = self.random.choice(self.items)
        who = self._sell(who, goods, self._holder(parent))
        self._send(who, self.event("aggregation", "ADD", "packing", parent=parent, **goods))

    def _mix(self, who: str, goods: dict[str, Any]) -> None:
        random, name = self.random, f"made{len(self.items)}"
        gtin = random.choice([*(it for it in MAKERS if MAKERS[it] == who), None, None, RIVALS])
        self.items.append(pack(name, gtin) if gtin else f"urn:{name}")
        made: dict[str, Any] = {"outputs": groups(self.items[-1:])}
        made["lot"] = LotFacts(random.choice("ab"), None) if gtin else None
        if gtin and random.random() < 0.4:
            made = {"output_quantities": quantities((lot("bulk", gtin), 2, 0, ""))}
        made["transformation"] = random.choice((None, None, digest("batch")))
        self._send(who, self.event("transformation", None, "other", **goods, **made))

    def _give(self, who: str, goods: dict[str, Any]) -> None:
        who = self._sell(who, goods, self.random.choice(("hospital", "pharmacy")))
        step = self.random.choice(("dispensing", "dispensing", "inspecting"))
        disposition = self.random.choice((None, None, "partially_dispensed"))
        self._observe(who, step, tag=TAG, disposition=disposition, **goods)

    def _other(self, who: str, goods: dict[str, Any]) -> None:
        random, name = self.random, self.random.choice("abc")
        match random.randrange(8):
            case 0:
                self._observe(who, "shipping", **goods)
            case 1:
                self._observe(who, "receiving", disposition="returned", **goods)
            case 2:
                self.unpack(self._holder(parent := random.choice(self.items)), parent)
            case 3:  # Another member's pack becomes a claim.
                self.commission(who, pack(name, FOREIGN), lot=random.choice("ab"), vouched=True)
            case 4 if self._accepted:
                self.declare(*random.choice(self._accepted[-4:]))
            case 5 if self.recalls:
                self.submit(f"{who}-admin", acknowledgment(name=random.choice(self.recalls)))
            case 6 if self.recalls:
                self.submit("regulator-admin", closing(random.choice(self.recalls)))
            case _:
                self.open_recall(random.choice([*LOTS, *PACKS, *PRODUCTS]))


def of_all_recalls(view: View) -> list[SupplyAlert]:
    found, packings = list[SupplyAlert](), RecordedPackings(view.state, view.member)
    for name, entry in RECALL.scan(view.state):
        if entry.closed_ms is None:
            names, is_cut = checked_lots(view.state, name)
            found += _of_recall(view, name, entry, packings, names, is_cut=is_cut)
    return found


def check_recalls(chain: History) -> set[str]:
    """Recalls all goods and checks each member's alerts. Returns the kinds that the index found."""
    for name in (*LOTS, *PRODUCTS, *filter(gtin_of, chain.items)):
        chain.open_recall(name)
    state, kinds = decoded(chain.state), set[str]()
    for member in MEMBERS:
        view = View(state, member, chain.timestamp_ms)
        found = [it for _, each in _recalls(view, b"") for it in each]
        assert sorted(found) == sorted(of_all_recalls(view)), member
        if _near_recalls(view, RecordedPackings(state, member)) is not None:
            kinds.update(it.kind.removeprefix("recall.") for it in found)
    return kinds


def test_no_recall_alert_is_lost() -> None:
    kinds = set[str]()
    for number in range(20 * rounds(1)):
        chain = History(Random(f"{seed()} {number}"))
        for _ in range(chain.random.choice((8, 16, 32))):
            chain.step()
        kinds |= check_recalls(chain)
    assert kinds == {"held", "incoming", "outgoing", "dispensed", "exported"}


def test_recalls_are_found_for_goods_that_the_member_never_got() -> None:
    chain, dose = History(Random(0)), quantities((lot("bulk", COLD), 1, 0, ""))
    assert chain.dispense("pharmacy", quantities=dose, binding=False).ok
    assert chain.pack("manufacturer", pack("a"), pack("a", RIVALS), binding=False).ok
    sold_to(chain, "hospital", pack("a"))
    assert chain.dispense("hospital", pack("a")).ok
    assert "dispensed" in check_recalls(chain)


def lost_contradictions(chain: SupplyHarness) -> list[tuple[str, str]]:
    """Returns each member and item whose alert only a search of all contradictions finds."""
    state, lost = decoded(chain.state), list[tuple[str, str]]()
    for member in ROLES:
        view = View(state, member, chain.timestamp_ms)
        found = {it.details[-1] for _, each in _contradictions(view, b"") for it in each}
        for _, entry in CONTRADICTION.scan(state):
            if entry.item not in found and _of_contradiction(view, long_timeline(state), entry):
                lost.append((member, entry.item))
    return lost


@pytest.mark.parametrize(
    "story",
    [
        "0 M packing K a, 3 M unpacking K a, 1 M shipping K W, 2 W shipping K H",
        (
            "0 M packing L a, 1 M packing K L, 4 M shipping L W, 5 W packing L a, "
            "3 M packing K a, 2 M shipping K H"
        ),
    ],
)
def test_a_contradiction_alerts_a_member_that_only_had_the_tote(story: str) -> None:
    ledger = Ledger()
    assert ledger.play(parse(story)) == []
    view = View(decoded(ledger.state), "hospital", ledger.timestamp_ms)
    assert pack("a") in {it.details[-1] for _, each in _contradictions(view, b"") for it in each}
    assert lost_contradictions(ledger) == []


def test_a_well_traveled_tote_does_not_multiply_the_writes_of_a_contradiction() -> None:
    clinics = [f"clinic-{it}" for it in range(2 * INQUIRY_MEMBERS_MAX)]
    chain = SupplyHarness(more=dict.fromkeys(clinics, "clinic"))
    maker, tote = "manufacturer", "urn:K"
    assert chain.commission(maker, pack("a")).ok
    assert chain.pack(maker, tote, pack("a")).ok
    for clinic in clinics:
        assert chain.ship(maker, clinic, tote).ok
        assert chain.observe(maker, "void_shipping", tote, receiver=clinic).ok
    assert chain.ship(maker, "hospital", pack("a"), event_time_ms=chain.timestamp_ms + 2).ok
    assert chain.ship(maker, "wholesaler", tote, event_time_ms=chain.timestamp_ms - 999).ok
    assert 0 < len(list(INQUIRY.scan(chain.state))) <= INQUIRY_MEMBERS_MAX
    assert lost_contradictions(chain) == []


def test_the_longest_names_fit_the_key_of_an_inquiry(chain: SupplyHarness) -> None:
    item = pack("").ljust(ITEM_BYTES_MAX, "x")
    assert chain.commission("manufacturer", item, lot="L" * LOT_NUMBER_CHARACTERS_MAX).ok
    assert chain.submit("manufacturer-admin", quarantine(item)).ok
    assert max(len(key) for key, _ in chain.state.scan(INQUIRY.prefix)) <= STATE_KEY_BYTES_MAX
