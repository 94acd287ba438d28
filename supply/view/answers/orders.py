"""Applies recalls, and holds on whole lots and products, to the goods that someone asks about.

These *orders* change nothing in the view, so opening or lifting one recomputes nothing.

A recall of an ingredient must block everything made from it, even if the transformation is reported
later. So each transformation links its input lots to its output lots, and each question follows the
links back. A whole output lot is recalled, because labels cannot tell which packs contain the
ingredient. Packing links lots only within one manufacturer's products, or a member could recall any
lot by packing one pack of it.
"""

from collections.abc import Collection, Iterator
from typing import Literal, NamedTuple

from ledger.supply.naming import is_class, packaging_levels
from supply.view.engine.step import Step
from supply.view.facts import Fact, Recall
from supply.view.indexes import DecidingClass, LiftingRecall, RecallingClass, RecallingPack
from supply.view.names import has_gtin, product_of, recall_key
from supply.view.rules.goods import Routes
from supply.view.rules.lots import Importers, manufacturer_of
from supply.view.rules.orders import class_holds
from supply.view.rules.rows import CaseOf, InputOf, MadeBy
from supply.view.rules.tree import Location, Tree
from supply.view.snapshot import Snapshot


class Order(NamedTuple):
    """A recall, quarantine or suspect report on the pack, lot or product `subject`. The goods in
    question are `subject`, have it inside or around them, or are `made` from it.

    `number` is that of its fact, and `until_ms` is None while it lasts.
    """

    kind: Literal["recalled", "quarantined", "suspect"]
    subject: str
    member: str
    number: int
    since_ms: int
    until_ms: int | None = None
    reason: str = ""
    recall: bytes | None = None
    is_made: bool = False

    def was_in_force(self, at_ms: int) -> bool:
        """A recall that was lifted was a mistake, and so was never in force."""
        if self.until_ms is None:
            return self.since_ms <= at_ms
        return self.kind != "recalled" and self.since_ms <= at_ms < self.until_ms


class _Goods(NamedTuple):
    """A pack or lot that `member` has. `voucher` is None if no one can tell who took it in."""

    name: str
    member: str
    voucher: str | None = None


def lifted_ms(snapshot: Snapshot, recall: bytes) -> int | None:
    """Returns when a recall was lifted as a mistake, if it was."""
    for number in snapshot.numbers(LiftingRecall(recall)):
        return snapshot.fact(number).committed_ms
    return None


def is_importers(step: Step[Fact], recall: Recall, name: str) -> bool:
    """Returns whether a recall of `name` covers only what its member has taken in."""
    return not recall.is_from_regulator and not manufacturer_of(step, name, recall.number)


def covered_levels(step: Step[Fact], name: str, before: int) -> list[str]:
    """Returns the packaging levels that a recall of a lot or product covers, `name` first. A GTIN
    that another member has registered is a different product."""
    own = manufacturer_of(step, name, before)
    levels = packaging_levels(name)
    return [level for level in levels if manufacturer_of(step, level, before) in {"", own}]


def reached_members(step: Step[Fact], importer: str, lot: str) -> set[str]:
    """Returns an importer of a lot, and the members that its shippings of the lot lead to."""
    if importer not in step.sums(Importers(product_of(lot), lot)):
        return set()
    routes = step.sums(Routes(lot))
    members = [importer]
    for sender in members:
        for route in routes:
            if route.sender == sender and route.receiver not in members:
                members.append(route.receiver)
    return set(members)


class Orders:
    """Finds the orders, including ended ones, that concern goods. `tree` says where those are."""

    def __init__(self, snapshot: Snapshot, tree: Tree) -> None:
        self._snapshot = snapshot
        self._tree = tree
        self._present = snapshot.tree().step
        self._found: dict[_Goods, list[Order]] = {}

    def on_lot(self, lot: str, member: str) -> list[Order]:
        """Returns the orders on a member's quantity of a lot."""
        return self._on(_Goods(lot, member))

    def read_ahead(self, lots: Collection[str], member: str) -> None:
        """Finds, in a few queries, the many `lots` that cannot have an order: they have no source,
        and nothing names them or their product. Keep it in line with `_sources` and `_naming`."""
        in_use = self._snapshot.in_use
        subjects = {*lots, *map(product_of, lots)}
        recalled = in_use(RecallingClass, map(recall_key, subjects))
        concerned = {name for name in subjects if recall_key(name) in recalled}
        concerned |= in_use(DecidingClass, subjects)
        concerned |= in_use(CaseOf, lots) | in_use(MadeBy, lots)
        for lot in lots:
            if lot not in concerned and product_of(lot) not in concerned:
                self._found[_Goods(lot, member)] = []

    def on_item(self, name: str, member: str) -> list[Order]:
        """Returns the orders on an item, its contents, and the kits that it is or was in."""
        location = self._tree.locate(name)
        if location is None:
            return self._on(_Goods(name, member))
        orders: list[Order] = []
        former = [container for item in location.items for container, _ in item.former]
        for around in dict.fromkeys([*location.names, *former]):
            item = self._tree.item(around)
            if has_gtin(around):
                orders.extend(self._naming(_Goods(around, member, item.voucher)))
            if item.lot:
                orders.extend(self._on(_Goods(item.lot, member, item.voucher)))
        if location.item.levels:
            orders.extend(self._on_contents(location, member))
        return list(dict.fromkeys(orders))

    def _on_contents(self, location: Location, member: str) -> Iterator[Order]:
        name = location.names[0]
        lots = self._tree.lots(name)
        for lot in lots:
            if lot != location.item.lot:
                yield from self.on_lot(lot, member)
        for product in sorted(set(map(product_of, lots))):
            for key in self._snapshot.index_keys(RecallingPack, product):
                inner = self._tree.locate(key.pack)
                if inner is not None and name in inner.containers:
                    yield from self._naming(_Goods(key.pack, member, inner.item.voucher))

    def _on(self, goods: _Goods) -> list[Order]:
        if goods not in self._found:
            orders = list(self._naming(goods))
            for source, is_ingredient in self._sources(goods):
                for order in self._naming(source):
                    if self._is_passed_on(order, is_ingredient=is_ingredient):
                        orders.append(order._replace(is_made=is_ingredient))
            self._found[goods] = list(dict.fromkeys(orders))
        return self._found[goods]

    def _is_passed_on(self, order: Order, *, is_ingredient: bool) -> bool:
        """A case passes on only its recalls. An ingredient passes on all orders, unless its recall
        leaves out what was made from it."""
        fact = self._snapshot.fact(order.number)
        if isinstance(fact, Recall):
            return fact.follows_outputs or not is_ingredient
        return is_ingredient

    def _sources(self, goods: _Goods) -> list[tuple[_Goods, bool]]:
        """Returns all that goods were made from, and the lots of the cases that those came in. Each
        comes with whether a transformation lies between."""
        sources = [(goods, False)]
        seen = {goods.name}
        for source, is_ingredient in sources:
            for case in self._snapshot.row_keys(CaseOf, source.name):
                if case.case not in seen:
                    seen.add(case.case)
                    sources.append((source._replace(name=case.case), is_ingredient))
            for made in self._snapshot.row_keys(MadeBy, source.name):
                for used, maker in self._snapshot.rows(InputOf, made.job):
                    if used.name not in seen:
                        seen.add(used.name)
                        sources.append((_Goods(used.name, maker), True))
        return sources[1:]

    def _naming(self, goods: _Goods) -> Iterator[Order]:
        """Yields the orders that name a pack, or a lot or its product."""
        name = goods.name
        if not has_gtin(name):
            return
        if not is_class(name):
            for number in self._snapshot.numbers(RecallingPack(product_of(name), name)):
                yield from self._recall_order(number, name, goods)
            return
        for subject in dict.fromkeys((name, product_of(name))):
            for number in self._snapshot.numbers(RecallingClass(recall_key(subject))):
                yield from self._recall_order(number, subject, goods)
            yield from self._class_orders(subject, goods.member)

    def _recall_order(self, number: int, subject: str, goods: _Goods) -> Iterator[Order]:
        recall = self._snapshot.fact(number)
        assert isinstance(recall, Recall), "another fact is indexed as a recall"
        for name in recall.scope:
            if not self._covers(recall, name, subject, goods):
                continue
            until_ms = lifted_ms(self._snapshot, recall.recall)
            since_ms = recall.committed_ms
            yield Order(
                "recalled", name, recall.member, number, since_ms, until_ms, "", recall.recall
            )

    def _covers(self, recall: Recall, name: str, subject: str, goods: _Goods) -> bool:
        """Returns whether the `name` in a recall means `subject`, and so concerns `goods`."""
        if name != subject:
            if not is_class(subject) or recall_key(name) != recall_key(subject):
                return False
            levels = covered_levels(self._present, product_of(name), self._snapshot.next_number)
            if product_of(subject) not in levels:
                return False
        if not is_importers(self._present, recall, name):
            return True
        if goods.voucher is not None:
            return goods.voucher == recall.member
        if not is_class(goods.name):
            item = self._tree.find(goods.name)
            return item is None or item.voucher == recall.member
        return goods.member in reached_members(self._present, recall.member, goods.name)

    def _class_orders(self, name: str, member: str) -> Iterator[Order]:
        for hold in class_holds(self._present, name, self._snapshot.next_number):
            decision = hold.decision
            if hold.is_general or member in decision.acts_for:
                yield Order(
                    hold.kind,
                    name,
                    decision.member,
                    decision.number,
                    decision.committed_ms,
                    hold.until_ms,
                    decision.reason,
                )


def in_force(orders: list[Order]) -> list[Order]:
    return [order for order in orders if order.until_ms is None]
