"""What a genuine label can say: the lot number and the expiry dates of a pack or lot."""

from typing import NamedTuple
from urllib.parse import unquote

from ledger.supply.naming import MADE
from supply.view.facts import Decision
from supply.view.names import product_of
from supply.view.order import number_at
from supply.view.rules.goods import Item
from supply.view.rules.lots import AmendmentsOf, Importers, Lot, LotOf, OwnDate
from supply.view.snapshot import Snapshot


class Dates(NamedTuple):
    """Each date that was ever given for some goods, oldest first, and their latest amendment."""

    given_ms: tuple[int, ...]
    amendment: Decision | None


def lot_number_of(snapshot: Snapshot, item: Item) -> str:
    """Returns the lot number on an item's label, or an empty string if it has none."""
    if item.lot.startswith(MADE):
        return unquote(snapshot.event(item.created).lot_number)
    return unquote(item.lot.partition("/10/")[2])


def voucher_of(snapshot: Snapshot, item: Item) -> str | None:
    """Returns the member that has taken in an item from outside the consortium, if any. A container
    without a lot comes in by the packing that first fills it."""
    if item.is_vouched or (not item.lot and snapshot.event(item.created).is_intake):
        return item.maker
    return None


def importers_of(snapshot: Snapshot, lot: str) -> list[str]:
    """Returns the members that have taken in some of a lot from outside the consortium."""
    return sorted(snapshot.sums(Importers(product_of(lot), lot)))


def item_dates(snapshot: Snapshot, item: Item, member: str) -> Dates:
    """A pack has its own date, which only amendments change. One without has its lot's dates."""
    if not item.expires_ms:
        return lot_dates(snapshot, item.lot, member)
    return _amended(snapshot, item.lot, [item.expires_ms], {item.voucher})


def lot_dates(snapshot: Snapshot, lot: str, member: str) -> Dates:
    """Goods without serial numbers can have any date that was stated for their lot, but only some
    amendments concern those of `member`."""
    stated_ms = [terms.expires_ms for _, terms in snapshot.versions(LotOf(lot))]
    importers = importers_of(snapshot, lot)
    stated_ms.extend(snapshot.cell(OwnDate(lot, importer)) or 0 for importer in importers)
    terms = snapshot.cell(LotOf(lot)) or Lot()
    every = _amended(snapshot, lot, stated_ms, set(importers))
    own = _amended(snapshot, lot, [], {terms.dated_by, member})
    return Dates(every.given_ms, own.amendment)


def _amended(snapshot: Snapshot, lot: str, stated_ms: list[int], importers: set[str]) -> Dates:
    """Adds the amendments of the manufacturer, of regulators and of `importers` to some dates."""
    given_ms, latest = list(stated_ms), None
    for position, amendments in snapshot.versions(AmendmentsOf(lot)):
        decision = snapshot.fact(number_at(position))
        assert isinstance(decision, Decision), "another fact has amended a lot"
        if amendments.general_ms or not importers.isdisjoint(decision.acts_for):
            given_ms.append(decision.expires_ms)
            latest = decision
    return Dates(tuple(dict.fromkeys(filter(None, given_ms))), latest)
