"""How far a recall has got: where its goods are, and who has given them out."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, TypeAlias

from supply.view.answers.orders import Order, Orders, is_importers, reached_members
from supply.view.answers.recalls import Covered, Reach, Use, parts_of, reach_of, scope_of
from supply.view.facts import ONE
from supply.view.indexes import MakingLot
from supply.view.names import lot_for, product_of
from supply.view.rules.goods import (
    HERE,
    PACKS,
    Contents,
    Grade,
    Holders,
    OpenDeliveries,
    Place,
    State,
)
from supply.view.rules.lots import Importers, manufacturer_of, unit_of
from supply.view.rules.rows import Objection
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot

Concern: TypeAlias = Literal["held", "incoming", "outgoing", "dispensed", "exported", "unclear"]
"""How a recall concerns a member. It is `unclear` if the member has goods of the product whose lot
is unknown, or if the search was too long to finish."""
RecordSearch: TypeAlias = Callable[[Reach, int], Concern | None]
"""Returns what a member's medical records since a time add to its concerns in a recall."""
GIVEN: Final[tuple[State, ...]] = ("dispensed", "sold", "administered")


class Holding(NamedTuple):
    """An `amount` of the recalled lot or pack `name`, in millionths of `unit`. If it
    `is_claimed`, it comes from a contested intake, and so counts at another member too."""

    name: str
    state: State
    amount: int
    unit: str = ""
    is_at_maker: bool = False
    is_claimed: bool = False


@dataclass
class MemberProgress:
    """A member's part in a recall. Goods on the way are among the `holdings` of their receiver, and
    the `outgoing` names of their sender. `unclear` has the products that it has without a lot."""

    holdings: list[Holding] = field(default_factory=list)
    outgoing: set[str] = field(default_factory=set)
    unclear: set[str] = field(default_factory=set)
    uses: list[Use] = field(default_factory=list)

    def totals(self, states: Sequence[State]) -> Counter[str]:
        """Returns how much the member has in `states`, by unit."""
        totals = Counter[str]()
        for holding in self.holdings:
            if holding.state in states:
                totals[holding.unit] += holding.amount
        return totals

    def count_dispensings(self) -> int:
        """Counts the certain and possible ones, and the parts of a divided event once."""
        events = [use.event for use in self.uses if use.is_dispensing]
        return len({event.whole or event.event for event in events})


class Progress(NamedTuple):
    """A recall's `reach`, and the `members` that it concerns. For an importer's recall, the `reach`
    can have the uses of further members, whose goods seem to come from elsewhere."""

    reach: Reach
    members: dict[str, MemberProgress]

    def concerns(
        self, member: str, acknowledged_ms: int = 0, predecessors: Iterable[str] = ()
    ) -> dict[Concern, list[str]]:
        """Returns what a member must attend to, with the sorted lots or packs of each concern.

        Its acknowledgment answers only for the uses that the recall listed before. It also answers
        for those of its `predecessors`, whose patients it has taken over.
        """
        found: dict[Concern, set[str]] = {}
        if member in self.members:
            found = _about_stock(self.members[member])
            if self.reach.is_cut:
                found["unclear"].update(self.reach.covered.named)
        for name in (member, *predecessors):
            for use in self.members.get(name, MemberProgress()).uses:
                if use.listed_ms < acknowledged_ms:
                    continue
                if use.is_dispensing:
                    found.setdefault("dispensed", set()).update(self._lots_in(use))
                if use.is_export:
                    found.setdefault("exported", set()).update(self._lots_in(use))
        return {concern: sorted(names) for concern, names in found.items() if names}

    def _lots_in(self, use: Use) -> Iterator[str]:
        for name in use.goods:
            if name in self.reach.doubtful_lots or name in self.reach.covered.since_ms:
                yield name
            else:
                yield product_of(name)


def _about_stock(own: MemberProgress) -> dict[Concern, set[str]]:
    return {
        "held": {holding.name for holding in own.holdings if holding.state == "active"},
        "incoming": {holding.name for holding in own.holdings if holding.state == "way"},
        "outgoing": set(own.outgoing),
        "unclear": set(own.unclear),
    }


def progress_of(snapshot: Snapshot, recall: bytes) -> Progress | None:
    """Returns the progress of a recall, even a lifted one, or None if the view does not know it."""
    scope = scope_of(snapshot, recall)
    if scope is None:
        return None
    reach = reach_of(snapshot, scope)
    survey = _Survey(snapshot, recall, reach.covered)
    for lot in reach.covered.lots:
        survey.add_lot(lot)
    for pack in reach.covered.packs:
        survey.add_pack(pack)
    survey.add_outgoing()
    survey.add_claims()
    survey.add_unclear()
    for _, use in sorted(reach.uses.items()):
        survey.add_use(use)
    return Progress(reach, survey.members)


def quantity_of(snapshot: Snapshot, names: Iterable[str]) -> Counter[str]:
    """Returns how much there is or was of some lots and packs, by unit. Mere cases do not count."""
    tree = snapshot.tree()
    totals = Counter[str]()
    for name in names:
        if tree.find(name) is not None:
            totals[""] += ONE
        for place in snapshot.sums(Holders(product_of(name), name)):
            grades = tree.stock(place, name)
            del grades["unbacked"]
            totals.update(_by_unit(tree, name, grades))
    return +totals


def _by_unit(tree: Tree, lot: str, grades: Counter[Grade]) -> Counter[str]:
    unit = unit_of(tree.step, lot) or ""
    totals = Counter[str]()
    for grade, amount in grades.items():
        totals["" if grade in PACKS else unit] += amount
    return totals


class _Survey:
    """Collects each member's part in one recall."""

    def __init__(self, snapshot: Snapshot, recall: bytes, covered: Covered) -> None:
        self._snapshot = snapshot
        self._recall = recall
        self._covered = covered
        self._tree = snapshot.tree()
        self._orders = Orders(snapshot, self._tree)
        self._is_importers = _is_importers(snapshot, recall)
        self._reached: dict[str, bool] = {}
        self.members: dict[str, MemberProgress] = {}

    def add_lot(self, lot: str) -> None:
        for place in self._snapshot.sums(Holders(product_of(lot), lot)):
            if self._reaches_lot(lot, place.member):
                for unit, amount in _by_unit(self._tree, lot, self._tree.stock(place, lot)).items():
                    self._add(place, lot, amount, unit)

    def add_pack(self, pack: str) -> None:
        location = self._tree.locate(pack)
        if location is None or location.item.lot in self._covered.lots:
            return
        if not self._reaches_item(pack, location.place.member):
            return
        self._add(location.place, pack, ONE)
        if location.delivery is not None:
            self._of(location.delivery.sender).outgoing.add(pack)

    def add_outgoing(self) -> None:
        for receiver, progress in list(self.members.items()):
            coming = {holding.name for holding in progress.holdings if holding.state == "way"}
            if not coming:
                continue
            for delivery in self._snapshot.sums(OpenDeliveries(receiver)):
                for graded in self._snapshot.sums(Contents(delivery)):
                    if graded.lot in coming:
                        self._of(delivery.sender).outgoing.add(graded.lot)

    def add_claims(self) -> None:
        """A member whose intake is contested still has those packs on its shelf."""
        packs = set(self._covered.packs)
        lots = {item.lot for item in map(self._tree.find, packs) if item is not None}
        for lot in sorted(lots.union(self._covered.lots)):
            for member, item in self._contested(lot):
                if lot not in self._covered.lots and item not in packs:
                    continue
                name = lot if lot in self._covered.lots else item
                if self._reaches_lot(lot, member) or self._reaches_item(item, member):
                    self._of(member).holdings.append(Holding(name, "active", ONE, is_claimed=True))

    def _contested(self, lot: str) -> Iterator[tuple[str, str]]:
        """Yields each member and item of a lot that it has taken in, but that another one has."""
        if not self._snapshot.sums(Importers(product_of(lot), lot)):
            return
        intakes = self._snapshot.events(MakingLot(product_of(lot), lot))
        disputed: set[str] = set()
        for intake in intakes:
            for objection in self._snapshot.row_keys(Objection, intake.member, intake.number):
                if objection.code == "contested" and lot_for(intake, objection.subject) == lot:
                    disputed.add(objection.subject)
        for intake in intakes:
            for item in sorted(disputed.intersection(intake.items)):
                if self._tree.item(item).maker != intake.member:
                    yield intake.member, item

    def add_unclear(self) -> None:
        products = {product_of(name) for name in self._covered.named if name in self._covered.lots}
        for product in products - self._covered.lots.keys():
            for place in self._snapshot.sums(Holders(product, product)):
                is_in_stock = place.state in HERE and self._tree.stock(place, product).total() > 0
                if is_in_stock and self._reaches_member(place.member):
                    self._of(place.member).unclear.add(product)

    def add_use(self, use: Use) -> None:
        event = use.event
        is_reached = self._reaches_member(event.member)
        # An importer's pack is its own wherever it turns up, even if no shipping leads there.
        if is_reached or any(self._reaches_item(item, event.member) for item in event.items):
            self._of(event.member).uses.append(use)

    def _add(self, place: Place, name: str, amount: int, unit: str = "") -> None:
        if amount <= 0:
            return
        maker = manufacturer_of(self._tree.step, name, self._snapshot.next_number)
        holding = Holding(name, place.state, amount, unit, is_at_maker=place.member == maker)
        self._of(place.member).holdings.append(holding)

    def _of(self, member: str) -> MemberProgress:
        return self.members.setdefault(member, MemberProgress())

    def _reaches_member(self, member: str) -> bool:
        if not self._is_importers or member in self.members:
            return True
        if member not in self._reached:
            self._reached[member] = self._has_got_lots(member)
        return self._reached[member]

    def _has_got_lots(self, member: str) -> bool:
        if any(self._reaches_lot(lot, member) for lot in self._covered.lots):
            return True
        # A member can have given out a recalled pack under the name of its lot.
        for item in filter(None, map(self._tree.find, self._covered.packs)):
            if member in reached_members(self._tree.step, item.voucher, item.lot):
                return True
        return False

    def _reaches_lot(self, lot: str, member: str) -> bool:
        return not self._is_importers or self._is_among(self._orders.on_lot(lot, member))

    def _reaches_item(self, item: str, member: str) -> bool:
        return not self._is_importers or self._is_among(self._orders.on_item(item, member))

    def _is_among(self, orders: list[Order]) -> bool:
        return any(order.recall == self._recall for order in orders)


def _is_importers(snapshot: Snapshot, recall: bytes) -> bool:
    step = snapshot.tree().step
    for part in parts_of(snapshot, recall):
        if any(is_importers(step, part, name) for name in part.scope):
            return True
    return False
