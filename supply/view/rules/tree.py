"""Reads and changes the tree of goods, and keeps its counters right.

Hospitals scan pallets, not packs, so custody is stored once. An item names only what it lies in: a
container, a delivery or a place. Handing over a pallet thus changes one item, and locating a pack
takes one read for each container around it. Containers and places count their contents by lot, so
shipping and stock lists never list packs. Only an outermost container is filled, which rules out
cycles.
"""

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple

from msgspec.structs import replace

from supply.view.engine.step import Step
from supply.view.facts import ONE, Fact
from supply.view.names import product_of
from supply.view.rules.goods import (
    ITEMS,
    PACKS,
    RELEASABLE,
    Boxes,
    Children,
    Contents,
    Delivery,
    Grade,
    Graded,
    HeldBy,
    HeldPacks,
    Hold,
    Holders,
    HoldKind,
    Item,
    ItemOf,
    Leaving,
    Leavings,
    Node,
    OpenDeliveries,
    Place,
    Stock,
    Stop,
    WarmPeriod,
)
from supply.view.rules.rows import ItemHeld

Standing = Literal["holder", "passed", "lost", "stranger"]
"""A member has an item, has passed it on, has lost it by another's word, or never had it."""
_ALERTING: Final[tuple[HoldKind, ...]] = ("quarantine", "suspect", "disputed", "excursion")


class Location(NamedTuple):
    """An item and the containers around it, innermost first. The outermost one lies in `root`,
    which is `place` or a delivery there."""

    names: list[str]
    items: list[Item]
    root: Place | Delivery
    place: Place

    @property
    def item(self) -> Item:
        return self.items[0]

    @property
    def containers(self) -> list[str]:
        return self.names[1:]

    @property
    def delivery(self) -> Delivery | None:
        return self.root if isinstance(self.root, Delivery) else None

    @property
    def holds(self) -> tuple[Hold, ...]:
        return union(*(item.holds for item in self.items))

    @property
    def moved(self) -> int:
        """The number of the latest fact that has moved the item or a container around it."""
        return max(item.moved for item in self.items)

    @property
    def had(self) -> dict[str, int]:
        had: dict[str, int] = {}
        for item in self.items:
            had.update(item.had)
        return had

    def last_passed_ms(self, member: str) -> int:
        """Returns when a member last passed on the item or a container around it, or -1."""
        return max(dict(item.had).get(member, -1) for item in self.items)

    def may_release(self, member: str, hold: Hold) -> bool:
        """A report is its author's to end, and that of a supplier to which the goods came back. A
        hold without an author is its holder's (convention 17)."""
        if hold.kind not in RELEASABLE:
            return False
        if hold.member == member:
            return True
        if self.place.member != member:
            return False
        passed_ms = self.last_passed_ms(member)
        has_come_back = 0 <= passed_ms <= self.last_passed_ms(hold.member)
        return not hold.member or has_come_back


def union[T: tuple[Any, ...]](*groups: Iterable[T]) -> tuple[T, ...]:
    return tuple(sorted(set[T]().union(*groups)))


def _kinds_of(holds: Iterable[Hold], lot: str) -> set[HoldKind]:
    return {hold.kind for hold in holds if hold.kind != "in_use" and hold.covers(lot)}


def grade_under(holds: Iterable[Hold], lot: str, grade: Grade) -> Grade:
    """Returns the grade that goods have if something around them has `holds`."""
    kinds = _kinds_of(holds, lot)
    if not kinds or grade in {"case", "unbacked"}:
        return grade
    if grade in PACKS:
        return "pack_held"
    if "disputed" in kinds:
        return "unbacked"
    if grade == "spoiled" or not kinds.issubset(RELEASABLE):
        return "spoiled"
    return "held"


def excursions_in(warm: tuple[WarmPeriod, ...]) -> list[Hold]:
    """Returns a hold for each product that the sorted periods have kept warm for too long."""
    number = max((period.number for period in warm), default=0)
    spent_ms = warm_times(warm)
    holds = []
    for period in warm:
        if not period.allowed_ms or spent_ms[period.product] > period.allowed_ms:
            holds.append(Hold("excursion", number, period.product))
    return holds


def warm_times(warm: tuple[WarmPeriod, ...]) -> Counter[str]:
    """Adds up the sorted periods by product, and counts overlaps once."""
    spent_ms = Counter[str]()
    ends_ms: dict[str, int] = {}
    for period in warm:
        end_ms = ends_ms.get(period.product, 0)
        spent_ms[period.product] += max(0, period.to_ms - max(period.from_ms, end_ms))
        ends_ms[period.product] = max(period.to_ms, end_ms)
    return spent_ms


def warmed(item: Item, *periods: Iterable[WarmPeriod]) -> Item:
    """Returns the item with further warm periods, and with the holds that they cause."""
    warm = union(item.warm, *periods)
    if not warm:
        return item
    return replace(item, warm=warm, holds=union(item.holds, excursions_in(warm)))


class Tree:
    """The goods as a step sees them. Changes are made for `member`, by the fact `number`."""

    def __init__(self, step: Step[Fact], member: str, at_ms: int, number: int) -> None:
        self.step = step
        self.member = member
        self.at_ms = at_ms
        self.number = number
        self.shelf = Place(member, "active")
        self._locations: dict[str, Location] = {}

    # Reading.

    def find(self, name: str) -> Item | None:
        return self.step.get(ItemOf(name))

    def item(self, name: str) -> Item:
        item = self.step.get(ItemOf(name))
        assert item is not None, "an item in the tree is unknown"
        return item

    def locate(self, name: str) -> Location | None:
        """Returns where an item is, or None if it is unknown."""
        if location := self._locations.get(name):
            return location
        item = self.step.get(ItemOf(name))
        if item is None:
            return None
        names, items = [name], [item]
        while isinstance(item.parent, str):
            names.append(item.parent)
            item = self.item(item.parent)
            items.append(item)
        location = Location(names, items, item.parent, self.place_of(item.parent))
        self._locations[name] = location
        return location

    def location(self, name: str) -> Location:
        location = self.locate(name)
        assert location is not None, "an item in the tree is unknown"
        return location

    def place_of(self, node: Node) -> Place:
        if isinstance(node, str):
            return self.location(node).place
        return node.place if isinstance(node, Delivery) else node

    def has(self, name: str) -> bool:
        """Returns whether an item is in one of the member's places."""
        location = self.locate(name)
        return location is not None and location.place.member == self.member

    def standing(self, location: Location) -> Standing:
        if location.place.member == self.member:
            return "holder"
        passed_ms = location.had.get(self.member, -1)
        for container, taker in union(*(item.former for item in location.items)):
            if taker == self.member:
                continue
            # Another member says that it took the item out of a container that this one got.
            former = self.location(container)
            if former.place.member == self.member or former.last_passed_ms(self.member) > passed_ms:
                return "lost"
        if passed_ms < 0:
            return "stranger"
        return "passed" if passed_ms else "lost"

    def goods(self, name: str, item: Item) -> dict[Graded, int]:
        """Returns an item and its contents, by lot and grade."""
        goods: dict[Graded, int] = {}
        if item.levels:
            goods = self.step.sums(Contents(name))
        if item.lot:
            own = Graded(item.lot, "case" if item.is_case else "pack")
            goods[own] = goods.get(own, 0) + ONE
        return _seen_through(item, goods)

    def lots(self, name: str) -> list[str]:
        """Returns the lots of an item and its contents."""
        item = self.item(name)
        if not item.levels:
            return [item.lot] if item.lot else []
        return sorted({graded.lot for graded in self.goods(name, item)})

    def stock(self, place: Place, lot: str) -> Counter[Grade]:
        stock = Counter(self.step.sums(Stock(place.member, place.state, product_of(lot), lot)))
        del stock["case"]
        return stock

    def is_stopped(self, lot: str) -> bool:
        return bool(self.step.get(Stop(self.member, lot)))

    # Writing.

    def put(self, name: str, item: Item) -> None:
        """Stores a change that affects neither an item's place nor its grade."""
        self.step.put(ItemOf(name), item)
        if item.levels:
            self._locations.clear()
        else:  # Nothing lies in a pack, so no other location has changed.
            self._locations.pop(name, None)

    def write(self, name: str, new: Item) -> None:
        old = self.find(name)
        if old is not None:
            self._book_item(name, old, -1)
        self._book_item(name, new, 1)
        self.put(name, new)
        if new.holds:
            self._note_new_holds(name, new, old)

    def hold(self, name: str, hold: Hold) -> None:
        item = self.item(name)
        self.write(name, replace(item, holds=union(item.holds, [hold])))

    def stop(self, member: str, lot: str) -> None:
        """Holds all that a member has of a lot, until a person lifts that."""
        earlier = self.step.get(Stop(member, lot)) or 0
        self.step.put(Stop(member, lot), max(earlier, self.number))

    def move(self, name: str, target: Node, *, is_implied: bool = False) -> None:
        """Moves an item. It keeps the holds, warm periods and holders of all that was around it."""
        location = self.location(name)
        item = location.item
        if item.parent == target:
            return
        had = location.had
        owner = location.place.member
        if owner != self.place_of(target).member:
            had[owner] = self.at_ms if owner == self.member else 0
        moved = location.moved if is_implied else self.number
        item = replace(item, parent=target, had=tuple(sorted(had.items())), moved=moved)
        if location.containers:
            item = self._taken_out(item, location)
            self.note_leaving(location.containers[0], name)
        self.write(name, item)

    def open_around(self, name: str) -> None:
        """Receives the containers around an item, and takes each out of the next."""
        for container in reversed(self.location(name).containers):
            self.move(container, self.shelf, is_implied=True)

    def open(self, container: str) -> None:
        """Receives a container, and takes it out of all others."""
        self.open_around(container)
        self.move(container, self.shelf, is_implied=True)

    def note_leaving(self, container: str, name: str) -> None:
        # A leaving can result from a backdated move of the container, so it counts as committed no
        # earlier than that move.
        number = max(self.number, self.location(container).moved)
        self.step.add(Leavings(container), Leaving(name, self.member, self.at_ms, number), 1)

    def book(
        self,
        node: Node,
        goods: dict[Graded, int],
        sign: int,
        child: str = "",
        holds: tuple[Hold, ...] = (),
    ) -> None:
        """Counts `goods` into or out of a node and all that is around it. They lie in its `child`,
        which has `holds`, or else directly in it."""
        inner: Delivery | str = child
        while not isinstance(node, Place):
            for graded, amount in goods.items():
                self.step.add(Contents(node), graded, sign * amount)
            self._book_inner(node, inner, holds, goods, sign)
            inner = node
            if isinstance(node, Delivery):
                self.step.add(OpenDeliveries(node.receiver), node, sign * sum(goods.values()))
                node = node.place
            else:
                container = self.item(node)
                goods = _seen_through(container, goods)
                node, holds = container.parent, container.holds
        self._book_inner(node, inner, holds, goods, sign)
        for (lot, grade), amount in goods.items():
            stock, holders = _counters_of(node, lot)
            self.step.add(stock, grade, sign * amount)
            self.step.add(holders, node, sign * amount)

    def _book_inner(
        self,
        node: Node,
        inner: Delivery | str,
        holds: tuple[Hold, ...],
        goods: dict[Graded, int],
        sign: int,
    ) -> None:
        """Notes which child of a node has the quantities, and what holds the packs."""
        if not inner:
            return
        for (lot, grade), amount in goods.items():
            if grade not in ITEMS:
                self.step.add(Boxes(node, lot), inner, sign * amount)
            elif grade == "pack_held" and isinstance(inner, str):
                kinds = tuple(sorted(_kinds_of(holds, lot)))
                held_by = HeldBy(kinds, "" if kinds else inner)
                self.step.add(HeldPacks(node, lot), held_by, sign * amount)

    def _book_item(self, name: str, item: Item, sign: int) -> None:
        self.book(item.parent, self.goods(name, item), sign, name, item.holds)
        if not isinstance(item.parent, Place):
            self.step.add(Children(item.parent), name, sign)

    def _taken_out(self, item: Item, location: Location) -> Item:
        earlier = [around.former for around in location.items]
        former = union(*earlier, [(location.containers[0], self.member)])
        item = replace(item, former=former, holds=location.holds)
        return warmed(item, *(around.warm for around in location.items))

    def _note_new_holds(self, name: str, new: Item, old: Item | None) -> None:
        known = () if old is None else old.holds
        if any(hold.kind in _ALERTING and hold not in known for hold in new.holds):
            self.step.emit(ItemHeld(name), True)


@lru_cache(maxsize=1_024)
def _counters_of(place: Place, lot: str) -> tuple[Stock, Holders]:
    """An event can book thousands of packs of one lot."""
    product = product_of(lot)
    return Stock(place.member, place.state, product, lot), Holders(product, lot)


def _seen_through(container: Item, goods: dict[Graded, int]) -> dict[Graded, int]:
    """Returns the grades that goods have outside a container, whose holds apply to them."""
    if not container.holds:
        return goods
    seen = Counter[Graded]()
    for (lot, grade), amount in goods.items():
        seen[Graded(lot, grade_under(container.holds, lot, grade))] += amount
    return seen
