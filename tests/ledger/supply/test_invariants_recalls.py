"""Model-based test of invariant 14 of docs/ledger.md: any recall finds the same patients and
figures as a replay of all events. Goods are serialized or not, and are packed, transformed,
partially dispensed, returned and reversed."""

from collections import Counter
from fractions import Fraction
from itertools import count

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from chain.block import Result
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import ClassQuantities, ClassQuantity, LotFacts, Totals
from ledger.supply.amounts import amount_of
from ledger.supply.queries.recalled import dispensings, progress_of
from tests.ledger.harness import DictState, digest, person
from tests.ledger.supply import brute_force
from tests.ledger.supply.brute_force import Captured, Sheet
from tests.ledger.supply.harness import GTIN, RIVALS, SupplyHarness, groups, lot, pack
from tests.ledger.supply.quality_harness import recall
from tests.support import campaign

MANUFACTURERS = {"manufacturer": GTIN, "rival": RIVALS}
MEMBERS = ("manufacturer", "rival", "pharmacy", "hospital")
SITES = ("pharmacy", "hospital")
LOTS = ("L1", "L2", None)
BULK = {gtin: lot("BULK", gtin) for gtin in MANUFACTURERS.values()}
"""Lots that are measured in liters."""
BOXES = ("urn:box:1", "urn:box:2")
SCOPES = tuple(
    each
    for gtin in MANUFACTURERS.values()
    for each in (f"01/{gtin}", *(lot(name, gtin) for name in ("L1", "L2", "BULK")))
)
SHARE = st.sampled_from((1_000_000, 500_000, 250_001))
"""Amounts in millionths."""
FEW = st.integers(1, 3)


class Recalls(RuleBasedStateMachine):
    """Random actions by two manufacturers and two sites on a few lots."""

    def __init__(self) -> None:
        super().__init__()
        self.chain = SupplyHarness()
        self.events: list[Captured] = []
        self.implying: list[Captured] = []
        self.open: dict[str, tuple[set[str], set[str]]] = {}
        """Each recall's scope, and the lots that it covered when it was opened."""
        self.number = count()
        self.turn = count()

    # Model queries, used to draw plausible actions.

    @property
    def sheet(self) -> Sheet:
        return brute_force.read(self.events)

    def goods(
        self, data: st.DataObject, members: tuple[str, ...] = MEMBERS
    ) -> tuple[str, list[str], ClassQuantities]:
        """Draws one of `members`, with some of its items and possibly an amount."""
        sheet = self.sheet
        busy = set(sheet.ended) | sheet.sent
        free: dict[str, list[str]] = {}
        for item in sorted(sheet.holder):
            # Packed items are drawn too, so that events imply their unpacking.
            holder = sheet.holder[sheet.outermost(item)]
            if not {item, sheet.outermost(item)} & busy and holder in members:
                free.setdefault(holder, []).append(item)
        who = data.draw(st.sampled_from(sorted(free) or members), label="who")
        there = sorted(item for item, amount in sheet.loose[who].items() if amount > 0)
        transferred = data.draw(st.sampled_from([None, *there]), label="amount")
        items = st.sampled_from(free.get(who) or ["urn:nothing"])
        named = data.draw(
            st.lists(items, min_size=transferred is None, max_size=2, unique=True), label="items"
        )
        if transferred is None:
            return who, named, ()
        # The replay does not choose containers for amounts, which test_invariants_amounts covers.
        most = int(sheet.loose[who][transferred] * 1_000_000)
        return who, named, quantity(transferred, min(data.draw(SHARE, label="millionths"), most))

    def submit(self, who: str, event: SupplyCapture) -> Result:
        sheet, named = self.sheet, {event.parent, *brute_force.names(event.items)}
        result = self.chain.capture(who, event)
        if result.ok:
            if event.parent in sheet.sent or (event.step != "unpacking" and named & set(sheet.box)):
                self.implying.append(Captured(who, event))
            self.events.append(Captured(who, event))
        return result

    def name(self) -> str:
        return f"{next(self.number):03}"

    # Actions.

    @initialize()
    def begin(self) -> None:
        """Gives every member goods from both manufacturers."""
        for manufacturer, gtin in MANUFACTURERS.items():
            packs = [pack(self.name(), gtin) for _ in range(9)]
            self.make(manufacturer, packs, "L1", 9_000_000)
            for index, site in enumerate(SITES):
                amount = quantity(BULK[gtin], 3_000_000)
                sent = self.chain.event(
                    *("object", "OBSERVE", "shipping", packs[3 * index : 3 * index + 3]),
                    quantities=amount,
                    receiver=site,
                )
                assert self.submit(manufacturer, sent).ok
        for site in SITES:
            self.receive(site)

    def make(self, who: str, packs: list[str], name: str | None, millionths: int) -> None:
        facts = None if name is None else LotFacts(name, None)
        amount = quantity(BULK[MANUFACTURERS[who]], millionths)
        made = self.chain.event(
            "object", "ADD", "commissioning", packs, quantities=amount, lot=facts
        )
        assert self.submit(who, made).ok

    @rule(
        who=st.sampled_from(tuple(MANUFACTURERS)),
        many=FEW,
        name=st.sampled_from(LOTS),
        amount=SHARE,
    )
    def commission(self, who: str, many: int, name: str | None, amount: int) -> None:
        self.make(who, [pack(self.name(), MANUFACTURERS[who]) for _ in range(many)], name, amount)

    @rule(data=st.data(), box=st.sampled_from(BOXES))
    def fill(self, data: st.DataObject, box: str) -> None:
        if {box, self.sheet.outermost(box)} & set(self.sheet.ended):
            return  # The replay does not know refills, which test_any_order covers.
        who, items, amount = self.goods(data)
        packed = self.chain.event(
            "aggregation", "ADD", "packing", items, quantities=amount, parent=box
        )
        self.submit(who, packed)

    @rule(data=st.data(), box=st.sampled_from(BOXES), everything=st.booleans())
    def empty(self, data: st.DataObject, box: str, everything: bool) -> None:
        sheet = self.sheet
        inside = sorted(each for each, around in sheet.box.items() if around == box)
        if box in sheet.holder:
            out = [] if everything or not inside else [data.draw(st.sampled_from(inside))]
            event = self.chain.event("aggregation", "DELETE", "unpacking", out, parent=box)
            self.submit(sheet.holder[box], event)

    @rule(data=st.data(), to=st.sampled_from(MEMBERS), back=st.booleans())
    def ship(self, data: st.DataObject, to: str, back: bool) -> None:
        who, items, amount = self.goods(data)
        sent = self.chain.event(
            *("object", "OBSERVE", "shipping", items),
            quantities=amount,
            receiver=to,
            disposition="returned" if back else "in_transit",
        )
        self.submit(who, sent)

    @rule(who=st.sampled_from(MEMBERS))
    def receive(self, who: str) -> None:
        """Receives everything that is in transit to a member."""
        sheet = self.sheet
        items = sorted(each for each in sheet.sent if sheet.holder[each] == who)
        pot = {each: amount for each, amount in sheet.coming[who].items() if amount > 0}
        found = tuple(
            quantity(each, int(Fraction(pot[each]) * 1_000_000))[0] for each in sorted(pot)
        )
        if items or found:
            event = self.chain.event("object", "OBSERVE", "receiving", items, quantities=found)
            assert self.submit(who, event).ok

    @rule(data=st.data(), name=st.sampled_from(LOTS), how=st.integers(0, 5))
    def transform(self, data: st.DataObject, name: str | None, how: int) -> None:
        """Makes packs, an amount or a bag without a GTIN, in one event or two."""
        who, items, amount = self.goods(data)
        outputs, transferred = [f"urn:bag:{self.name()}"], ()
        if who in MANUFACTURERS and how % 3:
            outputs = [pack(self.name(), MANUFACTURERS[who])] if how % 3 == 1 else []
            transferred = () if outputs else quantity(BULK[MANUFACTURERS[who]], 1_000_000)
        made = {"outputs": groups(outputs), "output_quantities": transferred}
        facts = None if name is None else LotFacts(name, None)
        if how < 3:
            event = self.chain.event(
                *("transformation", None, "commissioning", items),
                quantities=amount,
                lot=facts,
                **made,
            )
            self.submit(who, event)
            return
        shared = {"transformation": digest(data.draw(st.sampled_from("ab"), label="shared"))}
        parts = [
            self.chain.event(
                "transformation", None, "commissioning", items, quantities=amount, **shared
            ),
            self.chain.event("transformation", None, "commissioning", lot=facts, **made, **shared),
        ]
        for event in parts if data.draw(st.booleans(), label="in order") else reversed(parts):
            self.submit(who, event)

    @rule(
        data=st.data(),
        step=st.sampled_from(("dispensing", "administering")),
        partly=st.booleans(),
        binding=st.sampled_from((True, True, False)),
    )
    def give(self, data: st.DataObject, step: str, partly: bool, binding: bool) -> None:
        who, items, amount = self.goods(data, SITES)
        given = self.chain.event(
            *("object", "OBSERVE", step, items),
            quantities=amount,
            disposition="partially_dispensed" if partly else None,
            tag=person(f"patient {self.name()}"),
            binding=binding,
        )
        self.submit(who, given)

    @rule(data=st.data())
    def destroy(self, data: st.DataObject) -> None:
        who, items, amount = self.goods(data)
        event = self.chain.event("object", "OBSERVE", "destroying", items, quantities=amount)
        self.submit(who, event)

    @rule(back=st.integers(0, 5))
    def reverse(self, back: int) -> None:
        """Reverses a recent event."""
        if back < len(self.events) - 2:
            wrong = self.events[-1 - back]
            # The replay omits reversed events, but the steps that they implied can stand.
            if wrong not in self.implying and self.chain.declare(wrong.who, wrong.event).ok:
                self.events.remove(wrong)

    @rule(scope=st.sets(st.sampled_from(SCOPES), min_size=1, max_size=2))
    def issue_recall(self, scope: set[str]) -> None:
        """Opens a lasting recall, which must stay correct through all later events."""
        if len(self.open) < 2:
            name = f"recall {self.name()}"
            lots = brute_force.covered(self.sheet, scope)
            assert self.chain.submit("regulator-admin", recall(*scope, name=name)).ok
            self.open[name] = scope, lots

    # Invariants.

    def check(self, sheet: Sheet, name: str, lots: set[str]) -> None:
        expected, state = brute_force.answer(sheet, lots), self.chain.state
        progress, cut, _ = progress_of(state, person(name))
        assert not cut
        rows = [
            (member, each.event.tag)
            for member in SITES
            for each in dispensings(state, person(name), member, 999).dispensings
        ]
        assert set(rows) == expected.patients
        assert Counter(member for member, _ in rows) == expected.times
        assert sums(progress, "held") == expected.held
        assert sums(progress, "dispensed") == expected.dispensed
        events = Counter(member for member, _ in expected.patients)  # Each event has its own tag.
        assert +Counter({each.organization: each.dispensings for each in progress}) == events

    @invariant()
    def open_recalls_find_all_patients(self) -> None:
        sheet = self.sheet
        for name, (scope, lots) in self.open.items():
            self.check(sheet, name, lots | brute_force.named(sheet, scope))

    @invariant()
    def any_recall_would_find_all_patients(self) -> None:
        """Checks one scope per step, because each check is expensive."""
        self.would_find(SCOPES[next(self.turn) % len(SCOPES)])

    def teardown(self) -> None:
        for scope in SCOPES:
            self.would_find(scope)

    def would_find(self, scope: str) -> None:
        """Tries a recall on a copy of the state, so that the goods stay free for later steps."""
        sheet, before = self.sheet, self.chain.state
        self.chain.state = DictState(dict(before.entries))
        try:
            assert self.chain.submit("regulator-admin", recall(scope, name=scope)).ok
            self.check(sheet, scope, brute_force.covered(sheet, [scope]))
        finally:  # Otherwise, `teardown` would fail too, and hide the cause.
            self.chain.state = before


def quantity(item_class: str, millionths: int) -> ClassQuantities:
    amount = amount_of(millionths, "LTR")
    assert amount is not None
    return (ClassQuantity(item_class, amount),)


def sums(progress: object, field: str) -> dict[tuple[str, str], Fraction]:
    found = {}
    for each in progress:  # type: ignore[attr-defined]
        totals: Totals = getattr(each, field)
        for total in totals:
            amount = total.mantissa * Fraction(10) ** total.exponent
            found[each.organization, total.unit] = amount
    return found


TestRecalls = pytest.mark.long(Recalls.TestCase)
TestRecalls.settings = campaign.machine(40, steps=30)
