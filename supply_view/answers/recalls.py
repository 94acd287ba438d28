"""Finds the goods that a recall covers, and the events that gave them out.

*Certain* events come from the rules. *Possible* ones come from a walk over every packing and
transformation that was ever reported, even if it has findings, is parked or was withdrawn.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ledger.supply.naming import ANY_GOODS, MADE, is_class, is_product
from supply_view.answers.doubts import WALK_MAX, TooLongError, Walk
from supply_view.answers.findings import Finding, order_findings
from supply_view.answers.orders import covered_levels, lifted_ms
from supply_view.answers.stays import Stay, Stays, is_retracted
from supply_view.facts import USES, Decision, Event, Recall
from supply_view.indexes import (
    DecidingClass,
    MakingLot,
    Naming,
    NamingLot,
    OfJob,
    OfRecall,
    UsingProduct,
)
from supply_view.names import has_gtin, lot_for, made_items, made_lots, product_of
from supply_view.order import number_at, position_at
from supply_view.rules.rows import GivenOut, InCase, OutputOf, Portion, PortionsOf, Unknown, UsedBy
from supply_view.snapshot import Snapshot


class Scope(NamedTuple):
    """The packs, lots and products that a recall names, and whether it includes their outputs."""

    names: tuple[str, ...]
    follows_outputs: bool = True


class Use(NamedTuple):
    """An event that gave out recalled goods, or may have.

    If it `is_certain`, `portions` are the recalled goods in it. A pack that is recalled by serial
    number stands there in place of a lot. Otherwise, `names` are the event's items and lots that
    may be or contain recalled goods.
    """

    event: Event
    is_certain: bool
    portions: tuple[Portion, ...] = ()
    names: tuple[str, ...] = ()


@dataclass
class Covered:
    """What certainly is recalled.

    `named` has the scope at all its packaging levels. `lots` has the lots that these mean, those
    that their cases were filled with, and those made from them. Each lot has the name in `named`
    that leads to it, and `derived` has the ones that are not named themselves.
    """

    named: list[str] = field(default_factory=list)
    packs: list[str] = field(default_factory=list)
    lots: dict[str, str] = field(default_factory=dict)
    derived: dict[str, str] = field(default_factory=dict)


@dataclass
class Reach:
    """Whom a recall reaches. `uses` has the events by their number on the chain.

    `doubtful_lots` are kits and outputs that may contain recalled goods. A product there means any
    of its lots. If the walk `is_cut`, `uses` has every use of the products reached. `parked` has
    the members with parked facts, whose certain events may be missing or listed as possible.
    """

    covered: Covered
    uses: dict[int, Use]
    doubtful_lots: set[str]
    is_cut: bool
    parked: set[str]


def scope_of(snapshot: Snapshot, recall: bytes) -> Scope | None:
    """Returns what a recall names, or None if the view does not know it."""
    parts = map(snapshot.fact, snapshot.numbers(OfRecall(recall)))
    recalls = [fact for fact in parts if isinstance(fact, Recall)]
    if not recalls:
        return None
    names = dict.fromkeys(name for part in recalls for name in part.scope)
    return Scope(tuple(names), recalls[0].follows_outputs)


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
        if not is_class(name):
            covered.named.append(name)
            covered.packs.append(name)
            continue
        for level in covered_levels(step, name, snapshot.next_number):
            if level == name or _is_known(snapshot, level):
                covered.named.append(level)
                covered.lots.update(dict.fromkeys(lots_of(snapshot, level), level))
    covered.named = list(dict.fromkeys(covered.named))
    sources = [*covered.packs, *covered.lots]
    for source in sources:
        for lot in _leads_to(snapshot, source, scope):
            if lot not in covered.lots:
                covered.lots[lot] = covered.derived[lot] = covered.lots.get(source, source)
                sources.append(lot)
    return covered


def _is_known(snapshot: Snapshot, name: str) -> bool:
    product = product_of(name)
    fields = (product,) if name == product else (product, name)
    tables = (MakingLot, NamingLot)
    is_named = any(any(snapshot.entries(table, *fields)) for table in tables)
    return is_named or bool(snapshot.numbers(UsingProduct(product)))


def _leads_to(snapshot: Snapshot, source: str, scope: Scope) -> Iterator[str]:
    for filled in snapshot.row_keys(InCase, source):
        yield filled.lot
    if scope.follows_outputs:
        for used in snapshot.row_keys(UsedBy, source):
            yield from (made.lot for made in snapshot.row_keys(OutputOf, used.job))


def reach_of(snapshot: Snapshot, scope: Scope, walk_max: int = WALK_MAX) -> Reach:
    """Returns every event that gave out goods of a recall's scope, or may have."""
    covered = covered_by(snapshot, scope)
    walk = _PossibleUses(snapshot, scope, walk_max)
    is_cut = False
    try:
        walk.start(covered)
    except TooLongError:
        is_cut = True
        walk.give_up()
    uses = {}
    for event, names in walk.found.values():
        uses[event.event] = Use(event, is_certain=False, names=tuple(sorted(names)))
    uses.update(_certain_uses(snapshot, covered))
    doubtful = walk.doubtful_lots - covered.lots.keys()
    return Reach(covered, uses, doubtful, is_cut, set(snapshot.parked().values()))


def _certain_uses(snapshot: Snapshot, covered: Covered) -> dict[int, Use]:
    portions: dict[int, list[Portion]] = {}
    for lot in covered.lots:
        for position, portion in snapshot.values(GivenOut(lot)):
            portions.setdefault(number_at(position), []).append(portion)
    tree = snapshot.tree()
    for pack in covered.packs:
        item = tree.find(pack)
        if item is not None and item.lot in covered.lots:
            continue
        for event in snapshot.events(Naming(pack)):
            if pack in event.items and any(snapshot.values(PortionsOf(event.number))):
                portions.setdefault(event.number, []).append(Portion(pack, 1))
    uses = {}
    for number, found in portions.items():
        event = snapshot.event(number)
        if event.step in USES:
            uses[event.event] = Use(event, is_certain=True, portions=tuple(found))
    return uses


class _Trail(NamedTuple):
    """Goods that may be or contain recalled ones, during all of `stays`. If they are `by_lot`, a
    lot means only its quantities. If they are `kits`, what was packed into them is recalled too."""

    names: frozenset[str]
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
        self.found: dict[int, tuple[Event, set[str]]] = {}
        self.doubtful_lots: set[str] = set()

    def start(self, covered: Covered) -> None:
        products = {product_of(name) for name in [*covered.named, *covered.lots]}
        self._products.update(products)
        self._add([*covered.packs, *covered.named, *covered.lots], are_kits=True)
        # An event can name the product without a lot, or a recalled pack only by its lot.
        named_products = {product_of(name) for name in covered.named}
        self._add(named_products)
        packs = filter(None, map(self._tree.find, covered.packs))
        self._add([item.lot for item in packs], by_lot=True)
        for product in sorted(products | {ANY_GOODS}):
            self._add(key.item for key in self._snapshot.row_keys(Unknown, product))
        while self._trails:
            self._follow(self._trails.pop())

    def give_up(self) -> None:
        """Lists every use of the products reached, and of all that was made from those."""
        products = sorted(self._products)
        for product in products:
            for event in self._snapshot.events(UsingProduct(product)):
                if event.step in USES:
                    self._note_use(event, _named_goods(event))
                elif self._scope.follows_outputs:
                    made = {product_of(lot) for lot in self._outputs(event.job)}
                    products.extend(made.difference(products))
        self.doubtful_lots.update(product for product in products if has_gtin(product))

    def _add(
        self,
        names: Iterable[str],
        stays: frozenset[Stay] = frozenset(),
        *,
        by_lot: bool = False,
        are_kits: bool = False,
    ) -> None:
        seen = self._seen.setdefault((stays, by_lot, are_kits), set())
        new = frozenset(names) - seen
        if new:
            seen.update(new)
            self._trails.append(_Trail(new, stays, by_lot, are_kits))

    def _follow(self, trail: _Trail) -> None:
        if not trail.by_lot:
            self._add_packs(trail)
        numbers = self._snapshot.numbers_under_any(map(Naming, trail.names))
        for event in self._walk.events(sorted(numbers)):
            names = _named_goods(event) & trail.names
            if event.step == "pack":
                self._follow_packing(event, names, trail)
            elif not names or not all(stay.covers(event) for stay in trail.stays):
                continue
            elif event.step in USES:
                self._note_use(event, names)
            elif event.step == "transform" and self._scope.follows_outputs:
                self._follow_outputs(event)

    def _add_packs(self, trail: _Trail) -> None:
        """Follows each lot to the items that any event has made in it."""
        for lot in trail.names:
            if not is_class(lot) and not lot.startswith(MADE):
                continue
            making = self._snapshot.numbers(MakingLot(product_of(lot), lot))
            for event in self._walk.events(making):
                items = [item for item in made_items(event) if lot_for(event, item) == lot]
                self._add(items, trail.stays, are_kits=trail.are_kits)

    def _follow_packing(self, packing: Event, names: set[str], trail: _Trail) -> None:
        container = packing.parent
        if trail.are_kits and container in trail.names:
            self._products.update(map(product_of, _named_goods(packing)))
            self._add(packing.items, are_kits=True)
            self._add([quantity.lot for quantity in packing.quantities], by_lot=True)
        if not names or not container:
            return
        kit_lot = ""
        if has_gtin(container):  # A use can name a kit only by its lot.
            kit = self._tree.find(container)
            kit_lot = product_of(container) if kit is None else kit.lot
            self.doubtful_lots.add(kit_lot)
            self._products.add(product_of(container))
        for stay in self._stays.begun_by(packing, names):
            stays = trail.stays | {stay}
            self._add([container], stays)
            if kit_lot:
                self._add([kit_lot], stays, by_lot=True)

    def _follow_outputs(self, transformation: Event) -> None:
        for part in self._walk.events(self._snapshot.numbers(OfJob(transformation.job))):
            lots = made_lots(part)
            self.doubtful_lots.update(lots)
            self._products.update(map(product_of, lots))
            self._add([*part.outputs, *lots])

    def _outputs(self, job: str) -> set[str]:
        return {lot for part in self._snapshot.events(OfJob(job)) for lot in made_lots(part)}

    def _note_use(self, event: Event, names: set[str]) -> None:
        if event.number in self.found:
            self.found[event.number][1].update(names)
        elif not is_retracted(self._snapshot, event):
            self.found[event.number] = event, set(names)


def _named_goods(event: Event) -> set[str]:
    return {*event.items, *(quantity.lot for quantity in event.quantities)}


def violations(snapshot: Snapshot, since_ms: int) -> list[Finding]:
    """Returns the findings for giving out recalled goods, or goods of a held lot, in the events
    that were committed since a time. The search starts from the orders, which are far fewer."""
    first = snapshot.first_number_since(since_ms)
    numbers: set[int] = set()
    for names, ordered_ms in _orders(snapshot):
        covered = covered_by(snapshot, Scope(tuple(names)))
        packs = filter(None, map(snapshot.tree().find, covered.packs))
        for lot in {*covered.lots, *(item.lot for item in packs)}:
            given = snapshot.values(GivenOut(lot), position_at(ordered_ms))
            numbers.update(number_at(position) for position, _ in given)
    findings: list[Finding] = []
    for number in sorted(numbers):
        if number >= first:
            findings.extend(order_findings(snapshot, snapshot.event(number)))
    return findings


def _orders(snapshot: Snapshot) -> Iterator[tuple[Sequence[str], int]]:
    """Yields the goods that each order names, and when it was committed."""
    for recall in recalls_in_force(snapshot):
        for fact in map(snapshot.fact, snapshot.numbers(OfRecall(recall))):
            assert isinstance(fact, Recall), "another fact is indexed as a recall"
            yield fact.scope, fact.committed_ms
    for key in snapshot.index_keys(DecidingClass):
        for fact in map(snapshot.fact, snapshot.numbers(key)):
            if isinstance(fact, Decision) and fact.kind in {"quarantine", "suspect"}:
                yield [fact.subject], fact.committed_ms
                break
