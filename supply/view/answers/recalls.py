"""Finds the goods that a recall covers, and the events that gave them out.

*Certain* events come from the rules. *Possible* ones come from a walk over every packing and
transformation that was ever reported, even if it has findings, is parked or was withdrawn.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from operator import itemgetter
from typing import NamedTuple

from ledger.supply.naming import ANY_GOODS, MADE, is_class, is_lot, is_product
from supply.view.answers.doubts import WALK_MAX, TooLongError, Walk
from supply.view.answers.orders import covered_levels, lifted_ms
from supply.view.answers.stays import Stay, Stays, is_retracted
from supply.view.engine.keys import Index, Row
from supply.view.facts import USES, Event, Recall
from supply.view.indexes import (
    MakingLot,
    Naming,
    NamingLot,
    NamingPatient,
    OfJob,
    OfRecall,
    UsingProduct,
)
from supply.view.names import (
    has_gtin,
    lot_for,
    made_items,
    made_lots,
    product_of,
    recall_key,
    without_level,
)
from supply.view.order import number_at, position_of
from supply.view.rules.rows import GivenOut, InCase, OutputOf, Portion, PortionsOf, Unknown, UsedBy
from supply.view.rules.tree import Location
from supply.view.snapshot import Snapshot


class Scope(NamedTuple):
    """The packs, lots and products that a recall names, and whether it includes their outputs.
    `added_ms` has the commit times of the names that were added after its opening."""

    names: tuple[str, ...]
    follows_outputs: bool = True
    added_ms: Mapping[str, int] = frozendict()


class Use(NamedTuple):
    """An event that gave out recalled goods, or may have.

    If it `is_certain`, `portions` are the recalled goods in it. A pack that is recalled by serial
    number stands there in place of a lot. Otherwise, `names` are the event's items and lots that
    may be or contain recalled goods. The recall has listed it since the commit at `listed_ms`, at
    the latest.
    """

    event: Event
    is_certain: bool
    listed_ms: int
    portions: tuple[Portion, ...] = ()
    names: tuple[str, ...] = ()

    @property
    def is_export(self) -> bool:
        return self.event.step == "export"

    @property
    def is_dispensing(self) -> bool:
        return self.event.names_patient or not self.is_export

    @property
    def goods(self) -> tuple[str, ...]:
        """The lots and items for which the recall lists the event."""
        return (*(portion.lot for portion in self.portions), *self.names)


@dataclass
class Covered:
    """What certainly is recalled.

    `named` has the scope at all its packaging levels. `lots` has the lots that these mean, those
    that their cases were filled with, and those made from them. Each lot has the name in `named`
    that leads to it, and `derived` has the ones that are not named themselves. All of these
    goods have been covered since the commit at their `since_ms`.

    `spellings` are among the `lots`, but differ from a named one in upper and lower case, or come
    from such a lot. They are held like the others, but their patients are only possibly affected.
    """

    named: list[str] = field(default_factory=list)
    packs: list[str] = field(default_factory=list)
    lots: dict[str, str] = field(default_factory=dict)
    derived: dict[str, str] = field(default_factory=dict)
    since_ms: dict[str, int] = field(default_factory=dict)
    spellings: set[str] = field(default_factory=set)


@dataclass
class Reach:
    """Whom a recall reaches. `uses` has the events by their number on the chain.

    `doubtful_lots` are kits and outputs that may contain recalled goods, and the lots that were
    ever in a recalled kit. A product there means any of its lots. If the walk `is_cut`, `uses` has
    every use of the products reached. `parked` has the members with parked facts, whose certain
    events may be missing or listed as possible.
    """

    covered: Covered
    uses: dict[int, Use]
    doubtful_lots: set[str]
    is_cut: bool
    parked: set[str]


def parts_of(snapshot: Snapshot, recall: bytes) -> list[Recall]:
    """Returns the facts that have opened and extended a recall."""
    facts = map(snapshot.fact, snapshot.numbers(OfRecall(recall)))
    return [fact for fact in facts if isinstance(fact, Recall)]


def scope_of(snapshot: Snapshot, recall: bytes) -> Scope | None:
    """Returns what a recall names, or None if the view does not know it."""
    parts = parts_of(snapshot, recall)
    if not parts:
        return None
    opening, *extensions = parts
    added_ms: dict[str, int] = {}
    for part in extensions:
        for name in part.scope:
            if name not in opening.scope:
                added_ms.setdefault(name, part.committed_ms)
    return Scope((*opening.scope, *added_ms), opening.follows_outputs, added_ms)


def recalls_in_force(snapshot: Snapshot) -> Iterator[bytes]:
    """Yields the IDs of the recalls that were not lifted. A closed one still holds its goods."""
    for key in snapshot.index_keys(OfRecall):
        if lifted_ms(snapshot, key.recall) is None:
            yield key.recall


def lots_of(snapshot: Snapshot, name: str) -> list[str]:
    """Returns a lot, or a product and all lots of it that events have made or used."""
    if not is_product(name):
        return [name]
    made = [key.lot for key in snapshot.index_keys(MakingLot, name)]
    used = [key.lot for key in snapshot.index_keys(NamingLot, name)]
    return list(dict.fromkeys([name, *made, *used]))


def covered_by(snapshot: Snapshot, scope: Scope) -> Covered:
    """Returns the goods that a recall certainly covers. This does not read the events of packs."""
    step = snapshot.tree().step
    covered = Covered()
    for name in scope.names:
        added_ms = scope.added_ms.get(name, 0)
        if not is_class(name):
            covered.named.append(name)
            covered.packs.append(name)
            covered.since_ms[name] = added_ms
            continue
        for level in covered_levels(step, name, snapshot.next_number):
            if level == name or _is_known(snapshot, level):
                covered.named.append(level)
                for lot in lots_of(snapshot, level):
                    covered.lots[lot] = level
                    covered.since_ms.setdefault(lot, added_ms)
    covered.named = list(dict.fromkeys(covered.named))
    _add_spellings(snapshot, covered)
    sources = [*covered.packs, *covered.lots]
    for source in sources:
        for lot, links in sorted(_leads_to(snapshot, source, scope), key=itemgetter(0)):
            if lot not in covered.lots:
                covered.lots[lot] = covered.derived[lot] = covered.lots.get(source, source)
                linked_ms = max(_first_commit(snapshot, link) for link in links)
                covered.since_ms[lot] = max(covered.since_ms[source], linked_ms)
                if source in covered.spellings:
                    covered.spellings.add(lot)
                sources.append(lot)
    return covered


def _add_spellings(snapshot: Snapshot, covered: Covered) -> None:
    step = snapshot.tree().step
    named = {recall_key(name): name for name in covered.named if is_lot(name)}
    products = set[str]()
    for product in {product_of(name) for name in covered.named if is_lot(name)}:
        products.update(covered_levels(step, product, snapshot.next_number))
    for product in sorted(products):
        for lot in lots_of(snapshot, product):
            name = named.get(recall_key(lot))
            if name is not None and lot not in covered.lots:
                covered.lots[lot] = name
                covered.since_ms[lot] = covered.since_ms[name]
                covered.spellings.add(lot)


def _is_known(snapshot: Snapshot, name: str) -> bool:
    product = product_of(name)
    fields = (product,) if name == product else (product, name)
    tables = (MakingLot, NamingLot)
    is_named = any(any(snapshot.entries(table, *fields)) for table in tables)
    return is_named or bool(snapshot.numbers_under_any(_uses_of(product)))


def _uses_of(product: str) -> list[Index]:
    return [UsingProduct(product), NamingPatient(product)]


def _leads_to(
    snapshot: Snapshot, source: str, scope: Scope
) -> Iterator[tuple[str, list[Row[bool]]]]:
    """Yields each lot that a recall passes on to from `source`, with the rows that link the two."""
    for filled in snapshot.row_keys(InCase, source):
        yield filled.lot, [filled]
    if scope.follows_outputs:
        for used in snapshot.row_keys(UsedBy, source):
            for made in snapshot.row_keys(OutputOf, used.job):
                yield made.lot, [used, made]


def _first_commit(snapshot: Snapshot, row: Row[bool]) -> int:
    first = min(number_at(position) for position, _ in snapshot.values(row))
    return snapshot.fact(first).committed_ms


def reach_of(snapshot: Snapshot, scope: Scope, walk_max: int = WALK_MAX) -> Reach:
    """Returns every event that gave out goods of a recall's scope, or may have."""
    covered = covered_by(snapshot, scope)
    walk = _PossibleUses(snapshot, scope, walk_max)
    is_cut = False
    try:
        walk.start(covered)
    except TooLongError:
        is_cut = True
        walk.give_up(max(covered.since_ms.values(), default=0))
    uses = _merged(list(_certain_uses(snapshot, covered)), walk.found)
    doubtful = walk.doubtful_lots - covered.lots.keys()
    return Reach(covered, uses, doubtful, is_cut, set(snapshot.parked_members()))


def _merged(certain: list[Use], possible: dict[int, Use]) -> dict[int, Use]:
    """Returns all uses by their event's number. If a divided event is certain, its other parts are
    left out, because they list what is inside the same containers."""
    wholes = {(use.event.whole, use.event.is_recording) for use in certain if use.event.whole}
    uses = {
        number: use
        for number, use in possible.items()
        if (use.event.whole, use.event.is_recording) not in wholes
    }
    for use in certain:
        # Only the walk knows when the packings that lead to an event were committed.
        listed_ms = possible.get(use.event.event, use).listed_ms
        uses[use.event.event] = use._replace(listed_ms=listed_ms)
    return uses


def _certain_uses(snapshot: Snapshot, covered: Covered) -> Iterator[Use]:
    portions: dict[int, list[Portion]] = {}
    for lot in covered.lots:
        for position, portion in snapshot.values(GivenOut(lot)):
            portions.setdefault(number_at(position), []).append(portion)
    for pack, number in _uses_of_packs(snapshot, covered):
        portions.setdefault(number, []).append(Portion(pack, 1))
    for number, found in portions.items():
        event = snapshot.event(number)
        if event.step in USES:
            covered_ms = min(covered.since_ms[portion.lot] for portion in found)
            listed_ms = max(covered_ms, event.committed_ms)
            yield Use(event, is_certain=True, listed_ms=listed_ms, portions=tuple(found))


def _uses_of_packs(snapshot: Snapshot, covered: Covered) -> Iterator[tuple[str, int]]:
    """Yields each pack that is recalled without its lot, with the number of each fact that gave out
    the pack itself or a container around it."""

    @cache
    def uses_naming(name: str) -> list[Event]:
        uses = []
        for event in snapshot.events(Naming(name)):
            is_use = event.step in USES and name in event.items
            if is_use and any(snapshot.values(PortionsOf(event.number))):
                uses.append(event)
        return uses

    tree = snapshot.tree()
    for pack in covered.packs:
        location = tree.locate(pack)
        if location is not None and location.item.lot in covered.lots:
            continue
        numbers = {event.number for event in uses_naming(pack)}
        for container in _containers_ever(location):
            for event in uses_naming(container):
                then = snapshot.tree(position=position_of(event)).locate(pack)
                if then is not None and container in then.containers:
                    numbers.add(event.number)
        for number in sorted(numbers):
            yield pack, number


def _containers_ever(location: Location | None) -> set[str]:
    if location is None:
        return set()
    containers = set(location.containers)
    for item in location.items:
        containers.update(container for container, _ in item.former)
    return containers


class _Trail(NamedTuple):
    """Goods that may be or contain recalled ones, during all of `stays`. If they are `by_lot`, a
    lot means only its quantities. If they are `kits`, what was packed into them is recalled too.
    The last fact that leads to them was committed at `since_ms`."""

    names: frozenset[str]
    since_ms: int
    stays: frozenset[Stay] = frozenset()
    by_lot: bool = False
    are_kits: bool = False


class _PossibleUses:
    """Follows goods into containers and outputs, by what events name and not by what they did."""

    def __init__(self, snapshot: Snapshot, scope: Scope, walk_max: int) -> None:
        self._snapshot = snapshot
        self._scope = scope
        self._walk = Walk(snapshot, walk_max)
        self._stays = Stays(snapshot)
        self._tree = snapshot.tree()
        self._trails: list[_Trail] = []
        self._seen: dict[tuple[frozenset[Stay], bool, bool], set[str]] = {}
        self._products: set[str] = {ANY_GOODS}
        self._searched: set[str] = set()
        """The products whose unknown items are being followed."""
        self._opened: set[tuple[str, frozenset[str]]] = set()
        self.found: dict[int, Use] = {}
        self.doubtful_lots: set[str] = set()

    def start(self, covered: Covered) -> None:
        products = {product_of(name) for name in [*covered.named, *covered.lots]}
        self._products.update(products)
        by_time: dict[int, list[str]] = {}
        for name, since_ms in covered.since_ms.items():
            by_time.setdefault(since_ms, []).append(name)
        for since_ms, names in sorted(by_time.items()):
            self._start_from(names, since_ms, covered)
            while self._trails:
                self._follow(self._trails.pop())

    def _start_from(self, names: list[str], since_ms: int, covered: Covered) -> None:
        self._add(names, since_ms, are_kits=True)
        # An event can name the product without a lot, or a recalled pack only by its lot.
        self._add([product_of(name) for name in names if name not in covered.derived], since_ms)
        packs = [self._tree.find(name) for name in names if name not in covered.lots]
        self._add([item.lot for item in packs if item is not None], since_ms, by_lot=True)
        for product in sorted({ANY_GOODS, *map(product_of, names)} - self._searched):
            self._searched.add(product)
            self._add((key.item for key in self._snapshot.row_keys(Unknown, product)), since_ms)
            for event in self._walk.events(self._snapshot.numbers(NamingPatient(product))):
                self._add(self._unknown_items(event, product), since_ms)

    def _unknown_items(self, event: Event, product: str) -> Iterator[str]:
        """Yields an event's items of a product that have no known lot or contents. The rules note
        those only for the steps that move goods."""
        tree = self._snapshot.tree(position=position_of(event) + b"\0")
        for name in (event.parent, *event.items):
            if name and product_of(name) == product and not (tree.find(name) and tree.lots(name)):
                yield name

    def give_up(self, since_ms: int) -> None:
        """Lists every use of the products reached, and of all that was made from those."""
        products = sorted(self._products)
        for product in products:
            for number in sorted(self._snapshot.numbers_under_any(_uses_of(product))):
                event = self._snapshot.event(number)
                if _is_use(event):
                    self._note_use(event, _given_goods(event), since_ms)
                if event.job and self._scope.follows_outputs:
                    made = {product_of(lot) for lot in self._outputs(event.job)}
                    products.extend(made.difference(products))
        self.doubtful_lots.update(product for product in products if has_gtin(product))

    def _add(
        self,
        names: Iterable[str],
        since_ms: int,
        stays: frozenset[Stay] = frozenset(),
        *,
        by_lot: bool = False,
        are_kits: bool = False,
    ) -> None:
        seen = self._seen.setdefault((stays, by_lot, are_kits), set())
        new = frozenset(names) - seen
        if new:
            seen.update(new)
            self._trails.append(_Trail(new, since_ms, stays, by_lot, are_kits))

    def _follow(self, trail: _Trail) -> None:
        if not trail.by_lot:
            self._add_packs(trail)
        numbers = self._snapshot.numbers_under_any(map(Naming, trail.names))
        for event in self._walk.events(sorted(numbers)):
            is_inside = all(stay.may_cover(event) for stay in trail.stays)
            if is_inside and _is_use(event) and (given := _given_goods(event) & trail.names):
                self._note_use(event, given, trail.since_ms)
            if event.step == "pack":
                self._follow_packing(event, _named_goods(event) & trail.names, trail)
            elif is_inside and event.step == "transform" and self._scope.follows_outputs:
                self._follow_outputs(event, trail)

    def _add_packs(self, trail: _Trail) -> None:
        """Follows each lot to the items that any event has made in it."""
        for lot in trail.names:
            if not is_class(lot) and not lot.startswith(MADE):
                continue
            making = self._snapshot.numbers(MakingLot(product_of(lot), lot))
            for event in self._walk.events(making):
                items = [item for item in made_items(event) if lot_for(event, item) == lot]
                since_ms = max(trail.since_ms, event.committed_ms)
                self._add(items, since_ms, trail.stays, are_kits=trail.are_kits)

    def _follow_packing(self, packing: Event, names: set[str], trail: _Trail) -> None:
        container = packing.parent
        since_ms = max(trail.since_ms, packing.committed_ms)
        if trail.are_kits and container in trail.names:
            self._follow_contents(packing, since_ms)
        if not names or not container:
            return
        kit_lot = ""
        if has_gtin(container):  # A use can name a kit only by its lot.
            kit_lot = self._lot_of(container)
            self.doubtful_lots.add(kit_lot)
            self._products.add(product_of(container))
            self._add_companions(container, names, since_ms)
        for stay in self._stays.begun_by(packing, names):
            stays = trail.stays | {stay}
            self._add([container], since_ms, stays)
            if kit_lot:
                self._add([kit_lot], since_ms, stays, by_lot=True)

    def _follow_contents(self, packing: Event, since_ms: int) -> None:
        """Follows what was packed into a recalled kit. A use can name that only by its lot."""
        self._products.update(map(product_of, _named_goods(packing)))
        self._add(packing.items, since_ms, are_kits=True)
        lots = {quantity.lot for quantity in packing.quantities}
        lots.update(filter(None, map(self._lot_of, packing.items)))
        self.doubtful_lots.update(lots)
        self._add(lots, since_ms, by_lot=True)

    def _lot_of(self, name: str) -> str:
        """Returns an item's lot, or its product if the item is unknown. A pallet has neither."""
        item = self._tree.find(name)
        if item is not None:
            return item.lot
        return product_of(name) if has_gtin(name) else ""

    def _add_companions(self, kit: str, names: set[str], since_ms: int) -> None:
        """A dose that names one pack of a kit may have used its other products, such as a
        diluent."""
        products = frozenset(without_level(product_of(name)) for name in names)
        if (kit, products) in self._opened:
            return
        self._opened.add((kit, products))
        for packing in self._walk.naming(kit):
            if packing.step != "pack" or packing.parent != kit:
                continue
            others = [
                item for item in packing.items if products != {without_level(product_of(item))}
            ]
            self._products.update(map(product_of, others))
            self._add(others, max(since_ms, packing.committed_ms), are_kits=True)

    def _follow_outputs(self, transformation: Event, trail: _Trail) -> None:
        for part in self._walk.events(self._snapshot.numbers(OfJob(transformation.job))):
            lots = made_lots(part)
            self.doubtful_lots.update(lots)
            self._products.update(map(product_of, lots))
            since_ms = max(trail.since_ms, transformation.committed_ms, part.committed_ms)
            self._add([*part.outputs, *lots], since_ms)
            if part.names_patient and (given := _given_goods(part)):
                self._note_use(part, given, since_ms)

    def _outputs(self, job: str) -> set[str]:
        return {lot for part in self._snapshot.events(OfJob(job)) for lot in made_lots(part)}

    def _note_use(self, event: Event, names: set[str], since_ms: int) -> None:
        listed_ms = max(since_ms, event.committed_ms)
        known = self.found.get(event.event)
        if known is not None:
            names = names.union(known.names)
            listed_ms = min(listed_ms, known.listed_ms)
        elif is_retracted(self._snapshot, event):
            return
        use = Use(event, is_certain=False, listed_ms=listed_ms, names=tuple(sorted(names)))
        self.found[event.event] = use


def _named_goods(event: Event) -> set[str]:
    return {*event.items, *(quantity.lot for quantity in event.quantities)}


def _is_use(event: Event) -> bool:
    return event.step in USES or event.names_patient


def _given_goods(use: Event) -> set[str]:
    """Returns all that a use names. With a patient, even a packing or transformation is one."""
    made = (quantity.lot for quantity in use.output_quantities)
    return {use.parent, *_named_goods(use), *use.outputs, *made} - {""}
