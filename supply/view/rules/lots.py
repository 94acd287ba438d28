"""The terms of products and lots: who makes them, their unit, and when they expire."""

from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from supply.view.engine.keys import Cell, Counter
from supply.view.engine.step import Step
from supply.view.facts import EventId, Fact, LotStatement, Registration, StatedLot
from supply.view.indexes import Registering
from supply.view.names import product_of
from supply.view.rules.goods import Annulment, AnnulmentOf, Item


class Lot(Struct, frozen=True, array_like=True, gc=False):
    """A lot's first committed `unit` and date. The date is that of the member `dated_by`.
    `manufactured` is the number of the first statement that was no intake, or 0."""

    unit: str | None = None
    expires_ms: int = 0
    dated_by: str = ""
    manufactured: int = 0


class Amendments(NamedTuple):
    """The latest date from the maker or a regulator, or 0, and the latest from each importer."""

    general_ms: int = 0
    by_importer: tuple[tuple[str, int], ...] = ()

    def replacing(self, expires_ms: int, importer: str) -> int:
        return self.general_ms or dict(self.by_importer).get(importer, expires_ms)


class LotOf(Cell[Lot], frozen=True, tag="lot"):
    lot: str


class OwnDate(Cell[int], frozen=True, tag="own date"):
    """The first date that a member has stated for a lot, or 0 if it has made some without one."""

    lot: str
    member: str


class AmendmentsOf(Cell[Amendments], frozen=True, tag="amended"):
    lot: str


class Importers(Counter[str], frozen=True, tag="importers"):
    """The members that have taken in a lot from outside the consortium."""

    product: str
    lot: str


def registration_of(step: Step[Fact], name: str, before: int) -> Registration | None:
    """Returns the terms that the product of some goods had when the fact `before` was committed."""
    fact = next(step.latest_facts(Registering(product_of(name)), before), None)
    assert fact is None or isinstance(fact, Registration), "another fact is indexed as a product"
    return fact


def manufacturer_of(step: Step[Fact], name: str, before: int) -> str:
    """Returns the member that had registered the product of some goods, or an empty string."""
    registration = registration_of(step, name, before)
    return "" if registration is None else registration.member


def apply_statement(step: Step[Fact], statement: LotStatement) -> None:
    """Statements run in commit order, so the first one sets a lot's unit and date."""
    annulment = step.get(AnnulmentOf(EventId(statement.member, statement.key))) or Annulment()
    if annulment.withdrawn or annulment.struck or annulment.replaced > statement.number:
        return
    for stated in statement.lots:
        step.put(LotOf(stated.lot), _with_statement(step, statement, stated))
        if not step.get(OwnDate(stated.lot, statement.member)):
            step.put(OwnDate(stated.lot, statement.member), stated.expires_ms)
        if statement.is_intake:
            step.add(Importers(product_of(stated.lot), stated.lot), statement.member, 1)


def _with_statement(step: Step[Fact], statement: LotStatement, stated: StatedLot) -> Lot:
    lot = step.get(LotOf(stated.lot)) or Lot()
    if lot.unit is None:
        lot = replace(lot, unit=stated.unit)
    # An importer must not be able to date the goods of a manufacturer that comes later.
    is_first_by_maker = not statement.is_intake and not lot.manufactured
    if stated.expires_ms and (is_first_by_maker or not lot.expires_ms):
        lot = replace(lot, expires_ms=stated.expires_ms, dated_by=statement.member)
    if is_first_by_maker:
        lot = replace(lot, manufactured=statement.number)
    return lot


def unit_of(step: Step[Fact], lot: str) -> str | None:
    """Returns a lot's unit, which is empty for pieces, or None if no one has made the lot."""
    terms = step.get(LotOf(lot))
    if terms is None:
        return None
    return terms.unit or ""


def lot_expiry(step: Step[Fact], lot: str, member: str) -> int:
    """Returns when a member's quantities of a lot expire, or 0 if they do not (convention 10)."""
    terms = step.get(LotOf(lot)) or Lot()
    amendments = step.get(AmendmentsOf(lot)) or Amendments()
    expires_ms = amendments.replacing(terms.expires_ms, terms.dated_by)
    if terms.manufactured or terms.dated_by == member:
        return expires_ms
    # Importers can disagree. None may use goods after the date that it has stated itself.
    own_ms = step.get(OwnDate(lot, member)) or 0
    own_ms = amendments.replacing(own_ms, member)
    return min(filter(None, (expires_ms, own_ms)), default=0)


def item_expiry(step: Step[Fact], item: Item, member: str) -> int:
    """Returns when an item expires, regardless of its contents, or 0 if it does not."""
    if not item.lot:
        return 0
    if not item.expires_ms:
        return lot_expiry(step, item.lot, member)
    amendments = step.get(AmendmentsOf(item.lot)) or Amendments()
    return amendments.replacing(item.expires_ms, item.voucher)
