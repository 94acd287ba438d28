"""Model-based test of invariant 10 of docs/ledger.md: unserialized amounts are never lost, created
or moved twice."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from chain.block import Result
from ledger.schema.goods import CONTAINER
from ledger.schema.supply_fields import ClassQuantities, ClassQuantity
from ledger.state import DecodedState
from ledger.supply.amounts import amount_of, millionths
from ledger.supply.queries import items
from ledger.supply.tallies import Tally
from tests.ledger.supply.harness import TAG, SupplyHarness, lot
from tests.ledger.supply.quality_harness import quarantine_lift
from tests.support import campaign

LOTS = (lot("L1"), lot("L2"))
BOXES = ("urn:box:1", "urn:box:2")
MEMBERS = ("manufacturer", "wholesaler", "pharmacy")
AMOUNTS = st.dictionaries(st.sampled_from(LOTS), st.integers(1, 4_000_000), min_size=1)
WHO = st.sampled_from(MEMBERS)

Pot = Counter[str]
"""Millionths by lot."""


class Parcel(NamedTuple):
    """What is left of one shipment of loose goods."""

    route: tuple[str, str]
    pot: Pot


def quantities(pot: dict[str, int]) -> ClassQuantities:
    found = []
    for item_class in sorted(pot):
        amount = amount_of(pot[item_class], "LTR")
        assert amount is not None
        found.append(ClassQuantity(item_class, amount))
    return tuple(found)


class Amounts(RuleBasedStateMachine):
    """Liters of two lots, loose and in two boxes, moving among three members."""

    def __init__(self) -> None:
        super().__init__()
        self.chain = SupplyHarness()
        self.made: Pot = Counter()
        self.loose: dict[str, Pot] = {member: Counter() for member in MEMBERS}
        self.sent: dict[tuple[str, str], Pot] = {
            (sender, receiver): Counter() for sender in MEMBERS for receiver in MEMBERS
        }
        self.held: dict[str, Pot] = {member: Counter() for member in MEMBERS}
        """The part of `loose` that its custodian has put on hold."""
        self.destroyed: dict[str, Pot] = {member: Counter() for member in MEMBERS}
        self.dispensed: Pot = Counter()
        self.parcels: list[Parcel] = []
        self.unconfirmed: dict[str, Pot] = {member: Counter() for member in MEMBERS}
        self.boxes: dict[str, Pot] = {}
        self.where: dict[str, tuple[str, str | None]] = {}
        """Each box's custodian, and its receiver if it is in transit."""

    def known(self, pot: dict[str, int]) -> bool:
        return all(self.made[each] for each in pot)

    def has(self, who: str, box: str) -> bool:
        """Returns True if a member has a box, or may receive it by implication."""
        custodian, receiver = self.where.get(box, (None, None))
        return who == (receiver or custodian)

    def free(self, who: str) -> Pot:
        return self.loose[who] - self.held[who]

    def reachable(self, who: str) -> Pot:
        """Returns all that a member has, is sending or is to receive."""
        found = Counter(self.loose[who])
        for route, pot in self.sent.items():
            found.update(pot if who in route else {})
        for box, pot in self.boxes.items():
            found.update(pot if who in self.where[box] else {})
        return found

    def sources(self, who: str, box: str = "") -> list[Pot]:
        """Returns a member's deliveries and boxes, except `box`."""
        boxes = [pot for it, pot in self.boxes.items() if it != box and self.has(who, it)]
        return [*(self.sent[each, who] for each in MEMBERS), *boxes]

    def take(self, who: str, pot: dict[str, int], act: Callable[[], Result], box: str = "") -> bool:
        """Captures an event that takes `pot` from free stock, and follows the steps that it
        implies. The ledger chooses among the member's own deliveries and boxes, except `box`."""
        boxes = [each for each in self.boxes if each != box and self.has(who, each)]
        allowed = self.known(pot) and Counter(pot) <= sum(self.sources(who, box), self.free(who))
        # Goods on hold count as stock, so they are not replaced by implied steps.
        allowed = allowed and all(
            pot[it] <= self.free(who)[it] for it in +self.held[who] if it in pot
        )
        if not act().ok:
            assert not allowed
            return False
        assert allowed
        lack = Counter(pot) - self.loose[who]
        self.loose[who].update(lack)
        for name in boxes:
            entry = CONTAINER.get(DecodedState(self.chain.state), name)
            assert entry is not None
            if taken := self.boxes[name] - Counter(Tally(entry.loose).amounts):
                self.boxes[name].subtract(taken)
                self.where[name] = (who, None)
                lack.subtract(taken)
        for each, count in lack.items():
            assert count >= 0
            for parcel in self.parcels:
                if parcel.route[1] == who:
                    count -= self.draw(parcel, each, count)  # noqa: PLW2901 - what is left to draw
            assert count == 0
        self.unconfirmed[who].update(lack)
        self.loose[who].subtract(pot)
        return True

    def draw(self, parcel: Parcel, item_class: str, wanted: int) -> int:
        part = min(parcel.pot[item_class], wanted)
        parcel.pot[item_class] -= part
        self.sent[parcel.route][item_class] -= part
        return part

    def release(self, who: str, lots: list[str]) -> None:
        """Lifts the quarantines that an event placed on the member's whole stock of `lots`."""
        for each in lots:
            assert self.chain.submit(f"{who}-admin", quarantine_lift(each, who)).ok
            self.held[who][each] = 0

    @rule(who=WHO, pot=AMOUNTS, against=st.booleans())
    def report_condition(self, who: str, pot: dict[str, int], against: bool) -> None:
        """Reports part of an amount as damaged, or as usable again."""
        there = Counter(self.loose[who])
        for box, inside in self.boxes.items():
            if self.where[box] == (who, None):
                there.update(inside)
        allowed = self.known(pot) and Counter(pot) <= there
        own = Counter({each: pot[each] for each in pot if self.reachable(who)[each]})
        if against:
            allowed = bool(own)  # A report skips the lots that the member does not have.
        word = "damaged" if against else "conformant"
        result = self.chain.observe(who, "inspecting", quantities=quantities(pot), disposition=word)
        assert result.ok == allowed
        if allowed and against:
            self.held[who] = (self.held[who] + own) & self.loose[who]
            self.release(who, list(own - self.loose[who]))
        elif allowed:
            self.held[who] = self.held[who] - Counter(pot)

    @rule(who=WHO, pot=AMOUNTS)
    def destroy(self, who: str, pot: dict[str, int]) -> None:
        """Destroys an amount, starting with the held part. If that needs goods which the member
        has shipped, the lot is quarantined instead."""
        result = self.chain.observe(who, "destroying", quantities=quantities(pot))
        assert result.ok == (Counter(pot) <= self.reachable(who))
        if result.ok:
            unmatched = list(Counter(pot) - sum(self.sources(who), self.loose[who]))
            self.release(who, unmatched)
            pot = {each: pot[each] for each in pot if each not in unmatched}
            self.held[who] = self.held[who] - Counter(pot)
            self.take(who, pot, lambda: result)
            self.destroyed[who].update(pot)

    @rule(who=WHO, pot=AMOUNTS)
    def commission(self, who: str, pot: dict[str, int]) -> None:
        result = self.chain.commission(who, quantities=quantities(pot))
        assert result.ok == (who == "manufacturer")
        if result.ok:
            self.made.update(pot)
            self.loose["manufacturer"].update(pot)

    @rule(who=WHO, receiver=WHO, pot=AMOUNTS)
    def ship(self, who: str, receiver: str, pot: dict[str, int]) -> None:
        if self.take(who, pot, lambda: self.chain.ship(who, receiver, quantities=quantities(pot))):
            self.parcels.append(Parcel((who, receiver), Counter(pot)))
            self.sent[who, receiver].update(pot)

    @rule(sender=WHO, who=WHO, share=st.integers(1, 5))
    def receive(self, sender: str, who: str, share: int) -> None:
        """Receives part of one sender's shipments, or slightly too much, oldest first."""
        pot = {each: max(1, count * share // 4) for each, count in self.sent[sender, who].items()}
        in_transit: Pot = Counter()
        for member in MEMBERS:
            in_transit.update(self.sent[member, who])
        if not pot:
            return
        allowed = self.known(pot) and Counter(pot) <= in_transit + self.unconfirmed[who]
        assert self.chain.receive(who, quantities=quantities(pot)).ok == allowed
        for each in pot if allowed else ():
            left = pot[each]
            for parcel in self.parcels:
                left -= self.draw(parcel, each, left) if parcel.route[1] == who else 0
            self.loose[who][each] += pot[each] - left
            self.unconfirmed[who][each] -= left

    @rule(who=WHO, box=st.sampled_from(BOXES), pot=AMOUNTS)
    def pack(self, who: str, box: str, pot: dict[str, int]) -> None:
        act = partial(self.chain.pack, who, box, quantities=quantities(pot))
        if box in self.where and not self.has(who, box):
            assert not act().ok
        elif self.take(who, pot, act, box):
            self.where[box] = (who, None)
            self.boxes.setdefault(box, Counter()).update(pot)

    @rule(who=WHO, box=st.sampled_from(BOXES), pot=AMOUNTS, everything=st.booleans())
    def unpack(self, who: str, box: str, pot: dict[str, int], everything: bool) -> None:
        inside = self.boxes.get(box, Counter())
        allowed = self.has(who, box)
        if everything:
            assert self.chain.unpack(who, box).ok == allowed
            pot = dict(inside)
        else:
            allowed = allowed and self.known(pot) and Counter(pot) <= inside
            assert self.chain.unpack(who, box, quantities=quantities(pot)).ok == allowed
        if allowed:
            self.where[box] = (who, None)
            inside.subtract(pot)
            self.loose[who].update(pot)

    @rule(who=WHO, receiver=WHO, box=st.sampled_from(BOXES))
    def ship_a_box(self, who: str, receiver: str, box: str) -> None:
        allowed = self.has(who, box) or self.where.get(box) == (who, receiver)
        assert self.chain.ship(who, receiver, box).ok == allowed
        if allowed:
            self.where[box] = (who, receiver)

    @rule(who=WHO, box=st.sampled_from(BOXES))
    def receive_a_box(self, who: str, box: str) -> None:
        allowed = self.has(who, box)
        assert self.chain.receive(who, box).ok == allowed
        if allowed:
            self.where[box] = (who, None)

    @rule(who=WHO, pot=AMOUNTS)
    def dispense(self, who: str, pot: dict[str, int]) -> None:
        act = partial(self.chain.dispense, who, quantities=quantities(pot), tag=TAG)
        if who != "pharmacy":
            assert not act().ok
        elif self.take(who, pot, act):
            self.dispensed.update(pot)

    @rule(who=WHO, pot=AMOUNTS)
    def take_back(self, who: str, pot: dict[str, int]) -> None:
        """Reports a surplus, which only the member's own dispensed amounts can explain."""
        allowed = who == "pharmacy" and Counter(pot) <= self.dispensed
        found = {"disposition": "returned", "conditions": ("mismatch_quantity",)}
        assert self.chain.receive(who, quantities=quantities(pot), **found).ok == allowed
        if allowed:
            self.loose[who].update(pot)
            self.dispensed.subtract(pot)

    def holdings(self) -> Counter[tuple[str, str]]:
        """Returns the stored millionths by lot and location."""
        found: Counter[tuple[str, str]] = Counter()
        for each in LOTS:
            for place, held in items.holders(self.chain.state, each, limit=99):
                assert held.pieces == 0
                found[each, place] = 0 if held.amount is None else millionths(held.amount)
        return found

    @invariant()
    def amounts_match_model(self) -> None:
        expected: Counter[tuple[str, str]] = Counter()
        for each in LOTS:
            for member in MEMBERS:
                expected[each, member] += self.loose[member][each]
                expected[each, f"{member}!destroyed"] += self.destroyed[member][each]
            for (sender, receiver), pot in self.sent.items():
                expected[each, f"{sender}>{receiver}"] += pot[each]
            expected[each, "pharmacy!dispensed"] += self.dispensed[each]
            for box, pot in self.boxes.items():
                custodian, receiver = self.where[box]
                place = custodian if receiver is None else f"{custodian}>{receiver}"
                expected[each, place] += pot[each]
        assert +self.holdings() == +expected
        for each in LOTS:
            entry = items.lot(self.chain.state, each)
            made = 0 if entry is None or entry.amount is None else millionths(entry.amount)
            assert made == self.made[each]

    @invariant()
    def open_shipments_match_model(self) -> None:
        for receiver in MEMBERS:
            expected: Pot = Counter()
            for sender in MEMBERS:
                expected.update(self.sent[sender, receiver])
            for box, pot in self.boxes.items():
                if self.where[box][1] == receiver:
                    expected.update(pot)
            found: Pot = Counter()
            for _, shipment in items.shipments_to(self.chain.state, receiver, limit=999):
                for content in shipment.open:
                    assert content.amount is not None
                    found[content.item_class] += millionths(content.amount)
            assert +found == +expected


TestAmounts = Amounts.TestCase
TestAmounts.settings = campaign.machine(30, steps=40)
