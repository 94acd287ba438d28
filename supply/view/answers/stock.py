"""What a member has of each lot, and how much of that it can use.

Quantities are in millionths. Packs, and quantities without a unit, count together under "".
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from ledger.schema.supply_fields import Hold
from supply.view.answers.orders import Order, Orders, in_force
from supply.view.answers.own_holds import proposed_lift
from supply.view.engine.keys import Cell
from supply.view.facts import ONE
from supply.view.indexes import RecallingPack
from supply.view.names import product_of
from supply.view.order import time_at
from supply.view.rules import lifts
from supply.view.rules.goods import (
    PACKS,
    USABLE,
    Grade,
    HeldPacks,
    HoldKind,
    Node,
    State,
    Stock,
    Stop,
)
from supply.view.rules.lots import AmendmentsOf, LotOf, OwnDate, lot_expiry, unit_of
from supply.view.rules.tree import grade_under
from supply.view.snapshot import Snapshot

_BY_SEVERITY: Final[tuple[Hold, ...]] = ("recalled", "expired", "suspect", "quarantined")
HeldFor: TypeAlias = Literal[Hold, "reported", "unbacked", "spoiled", "disputed", "bad_input"]
"""Why stock is not usable."""
_OF_QUANTITIES: Final[dict[Grade, HeldFor]] = {
    "held": "reported",
    "unbacked": "unbacked",
    "spoiled": "spoiled",
}
_OF_PACKS: Final[dict[HoldKind, HeldFor]] = {
    "suspect": "suspect",
    "condemned": "excursion",
    "excursion": "excursion",
    "disputed": "disputed",
    "quarantine": "quarantined",
    "bad_input": "bad_input",
    "reported": "reported",
}
"""The most serious hold comes first."""


class LotTerms(NamedTuple):
    """What applies to all that a member has of a lot.

    `unit` is that of its quantities, and `expires_ms` is 0 if it does not expire. `orders` are
    those in force. `holds` start with the most serious, and the earliest began at `held_ms`.
    """

    unit: str
    expires_ms: int
    orders: tuple[Order, ...]
    stopped_ms: int | None
    holds: tuple[Hold, ...]
    held_ms: int | None

    def by_unit(self, grades: Mapping[Grade, int], only: tuple[Grade, ...] = ()) -> dict[str, int]:
        """Adds up all `grades` that are stock, or `only` some of them."""
        totals: dict[str, int] = {}
        for grade, amount in grades.items():
            if grade != "case" and (not only or grade in only):
                unit = self.unit_for(grade)
                totals[unit] = totals.get(unit, 0) + amount
        return totals

    def unit_for(self, grade: Grade) -> str:
        if grade in PACKS:
            return ""
        return self.unit


class LotStock(NamedTuple):
    """A member's stock of a lot in one unit."""

    lot: str
    unit: str
    in_hand: int
    usable: int
    terms: LotTerms


def is_current(snapshot: Snapshot, member: str) -> bool:
    """Returns whether the view has every block, and has applied all of a member's facts."""
    return not snapshot.is_behind and member not in snapshot.parked_members()


class Shelves:
    """Reads a member's stock at the time `now_ms`. An empty `product` means all products."""

    def __init__(self, snapshot: Snapshot, member: str, now_ms: int) -> None:
        self.snapshot = snapshot
        self.member = member
        self.now_ms = now_ms
        self._tree = snapshot.tree(member)
        self._orders = Orders(snapshot, self._tree)
        self._terms: dict[str, LotTerms] = {}
        self._never_stopped: set[str] = set()
        self._grades: dict[tuple[State, str], dict[str, Mapping[Grade, int]]] = {}
        self._recalled: dict[str, Counter[str]] = {}

    def grades(self, state: State, product: str = "") -> dict[str, Mapping[Grade, int]]:
        """Returns what is in one of the member's places, by lot."""
        if (state, product) not in self._grades:
            fields = filter(None, (self.member, state, product))
            grades = {key.lot: sums for key, sums in self.snapshot.all_sums(Stock, *fields)}
            self._grades[state, product] = grades
            if state in {"active", "way"}:  # The other places keep lots forever.
                self._read_ahead(grades)
        return self._grades[state, product]

    def _read_ahead(self, lots: Collection[str]) -> None:
        """Reads what `terms` needs for all `lots` at once, instead of ten queries for each."""
        cells: list[Cell[Any]] = []
        for lot in lots:
            cells += LotOf(lot), AmendmentsOf(lot), OwnDate(lot, self.member)
        self._tree.step.read_ahead(self.snapshot.cells(cells))
        self._orders.read_ahead(lots, self.member)
        self._never_stopped |= set(lots) - self.snapshot.in_use(Stop, lots, self.member)

    def lots(self, product: str = "") -> list[LotStock]:
        found = []
        for lot, grades in self.grades("active", product).items():
            terms = self.terms(lot)
            free: dict[str, int] = {}
            if not terms.holds:
                free = terms.by_unit(grades, USABLE)
                free[""] = free.get("", 0) - self._recalled_packs(product_of(lot))[lot]
            for unit, in_hand in terms.by_unit(grades).items():
                if in_hand > 0:
                    usable = min(max(free.get(unit, 0), 0), in_hand)
                    found.append(LotStock(lot, unit, in_hand, usable, terms))
        return found

    def held_for(self, lot: LotStock) -> Counter[HeldFor]:
        """Divides the part of a lot that is not usable by its reason."""
        rest = lot.in_hand - lot.usable
        if not rest:
            return Counter()
        if lot.terms.holds:
            return Counter({lot.terms.holds[0]: rest})
        reasons = Counter[HeldFor]()
        for reason, amount in self._held_parts(lot):
            counted = min(amount, rest)
            reasons[reason] += counted
            rest -= counted
        # Only a recall of their serial numbers can hold the others.
        reasons["recalled"] += rest
        return +reasons

    def _held_parts(self, lot: LotStock) -> Iterator[tuple[HeldFor, int]]:
        grades = self.grades("active", product_of(lot.lot))[lot.lot]
        for grade, reason in _OF_QUANTITIES.items():
            yield reason, lot.terms.by_unit(grades, (grade,)).get(lot.unit, 0)
        if grades.get("pack_held") and not lot.unit:
            yield from self._held_packs(self._tree.shelf, lot.lot)

    def _held_packs(self, node: Node, lot: str) -> Iterator[tuple[HeldFor, int]]:
        for (kinds, container), amount in self.snapshot.sums(HeldPacks(node, lot)).items():
            if container:
                yield from self._held_packs(container, lot)
            else:
                yield next(reason for kind, reason in _OF_PACKS.items() if kind in kinds), amount

    def on_the_way(self, product: str = "") -> Counter[tuple[str, str]]:
        """Returns what is on its way to the member, by product and unit."""
        totals = Counter[tuple[str, str]]()
        for lot, grades in self.grades("way", product).items():
            for unit, amount in self.terms(lot).by_unit(grades).items():
                totals[product_of(lot), unit] += amount
        return +totals

    def lot_on_the_way(self, lot: LotStock) -> int:
        """Returns how much of a lot is on its way to the member, in the unit of `lot`."""
        grades = self.grades("way", product_of(lot.lot)).get(lot.lot, {})
        return max(0, lot.terms.by_unit(grades).get(lot.unit, 0))

    def terms(self, lot: str) -> LotTerms:
        if lot not in self._terms:
            self._terms[lot] = self._read_terms(lot)
        return self._terms[lot]

    def can_lift(self, lot: str) -> bool:
        """Returns whether the member's `quarantine.lift` of a lot would end a hold."""
        lift = proposed_lift(self.snapshot, self.member, lot, self.now_ms)
        return bool(lifts.on_class(lift, self._tree))

    def _read_terms(self, lot: str) -> LotTerms:
        orders = tuple(in_force(self._orders.on_lot(lot, self.member)))
        onsets: list[tuple[Hold, int]] = [(order.kind, order.since_ms) for order in orders]
        expires_ms = lot_expiry(self._tree.step, lot, self.member)
        if 0 < expires_ms <= self.now_ms:
            onsets.append(("expired", expires_ms))
        stopped_ms = self._stopped_ms(lot)
        if stopped_ms is not None:
            onsets.append(("quarantined", stopped_ms))
        kinds = {kind for kind, _ in onsets}
        holds = tuple(kind for kind in _BY_SEVERITY if kind in kinds)
        held_ms = min((since_ms for _, since_ms in onsets), default=None)
        unit = unit_of(self._tree.step, lot) or ""
        return LotTerms(unit, expires_ms, orders, stopped_ms, holds, held_ms)

    def _stopped_ms(self, lot: str) -> int | None:
        """Returns since when the member's lot has been stopped, if it is."""
        if lot in self._never_stopped:
            return None
        since_ms = None
        for position, number in self.snapshot.versions(Stop(self.member, lot)):
            if not number:
                since_ms = None
            elif since_ms is None:
                since_ms = time_at(position)
        return since_ms

    def _recalled_packs(self, product: str) -> Counter[str]:
        """Returns, by lot, the packs in stock that only a recall of their serial number holds."""
        if product not in self._recalled:
            self._recalled[product] = self._find_recalled_packs(product)
        return self._recalled[product]

    def _find_recalled_packs(self, product: str) -> Counter[str]:
        amounts = Counter[str]()
        for key in self.snapshot.index_keys(RecallingPack, product):
            location = self._tree.locate(key.pack)
            if location is None or location.place != self._tree.shelf or location.item.is_case:
                continue
            lot = location.item.lot
            if grade_under(location.holds, lot, "pack") != "pack":
                continue
            if in_force(self._orders.on_item(key.pack, self.member)):
                amounts[lot] += ONE
        return amounts
