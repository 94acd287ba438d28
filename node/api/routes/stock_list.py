"""A member's stock list: what it can use, how long that lasts, and what will expire unused."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from chain.types import DAY_MS, Role
from client.models.stock import HeldAmount, StockLot, StockRow
from ledger import queries
from ledger.schema.goods import ProductEntry
from ledger.state import StateReader, decoded
from ledger.supply.naming import gtin_of
from ledger.supply.roles import product_of
from supply.view.answers.stock import HeldFor, LotStock, Shelves
from supply.view.answers.usage import Usage, changes_since, period_start_ms, usage_of
from supply.view.facts import ONE

_SUPPLIERS: Final[tuple[Role, ...]] = ("manufacturer", "wholesaler")


@dataclass
class ProductStock:
    """What a member has, expects and uses of one product, in millionths of one `unit`."""

    name: str
    unit: str
    entry: ProductEntry
    lots: list[LotStock] = field(default_factory=list)
    on_the_way: int = 0
    usage: Usage = field(default_factory=Usage)


class _Supply(NamedTuple):
    """The usable `quantity` of a lot, which expires in `life` days."""

    life: float
    lot: str
    quantity: float


class _Forecast(NamedTuple):
    """For how many `days` stock lasts, how much of each lot expires `unused`, and the `points`
    (days from now, usable quantity) of its course."""

    days: float
    unused: dict[str, float]
    points: list[tuple[float, float]]


def product_stocks(state: StateReader, shelves: Shelves, product: str = "") -> list[ProductStock]:
    """Returns the registered products that a member has, uses or expects, or only `product`."""
    stocks: dict[tuple[str, str], ProductStock] = {}
    entries = decoded(state)

    def stock_for(name: str, unit: str) -> ProductStock | None:
        key = (f"01/{gtin_of(name)}", unit)
        if key not in stocks and (entry := product_of(entries, name)):
            stocks[key] = ProductStock(*key, entry)
        return stocks.get(key)

    lots = shelves.lots(product)
    for lot in (*lots, *_emptied_lots(shelves, product, lots)):
        if stock := stock_for(lot.lot, lot.unit):
            stock.lots.append(lot)
    for (name, unit), amount in shelves.on_the_way(product).items():
        if stock := stock_for(name, unit):
            stock.on_the_way = amount
    member = queries.organization(state, shelves.member)
    is_supplier = member is not None and member.role in _SUPPLIERS
    for (name, unit), usage in usage_of(shelves, product, is_supplier=is_supplier).items():
        if stock := stock_for(name, unit):
            stock.usage = usage
    return [stocks[key] for key in sorted(stocks)]


def _emptied_lots(shelves: Shelves, product: str, in_stock: list[LotStock]) -> Iterator[LotStock]:
    """Yields the empty lots of which a recent count has missed some. They stay on the list, so that
    a wrong count can be corrected."""
    since_ms = period_start_ms(shelves.now_ms)
    changes = changes_since(shelves.snapshot, shelves.member, "lost", since_ms, product)
    counted = {lot for lot, _, _ in changes} - {stock.lot for stock in in_stock}
    for lot in sorted(counted):
        if lot in shelves.grades("lost", product):
            terms = shelves.terms(lot)
            yield LotStock(lot, terms.unit, 0, 0, terms)


def stock_rows(
    shelves: Shelves, stocks: Sequence[ProductStock], *, details: bool = False
) -> list[StockRow]:
    """Returns a row for each product, and for each group of interchangeable ones, the fewest days
    of supply first. With `details`, a row also has its lots and a forecast."""
    rows = []
    groups: dict[tuple[str, str], list[ProductStock]] = {}
    for stock in stocks:
        rows.append(_product_row(shelves, stock, details=details))
        if stock.entry.group:
            groups.setdefault((stock.entry.group, stock.unit), []).append(stock)
    for group in groups.values():
        rows.append(_group_row(shelves, group, details=details))
    return sorted(rows, key=lambda row: (row.days_of_supply is None, row.days_of_supply, row.id))


def _product_row(shelves: Shelves, stock: ProductStock, *, details: bool) -> StockRow:
    row, forecast = _totals(shelves, [(stock, 1)], details=details)
    lots = sorted(stock.lots, key=lambda lot: (lot.terms.expires_ms or inf, lot.lot))
    row = replace(row, lot_ids=tuple(lot.lot for lot in lots))
    if not stock.unit:
        row = replace(row, doses=stock.entry.units)
    if details:
        row = replace(row, lots=tuple(_listed(shelves, lot, forecast) for lot in lots))
    return row


def _listed(shelves: Shelves, lot: LotStock, forecast: _Forecast) -> StockLot:
    return StockLot(
        id=lot.lot,
        expires_ms=lot.terms.expires_ms or None,
        holds=lot.terms.holds,
        in_hand=lot.in_hand / ONE,
        usable=lot.usable / ONE,
        will_expire=_exact(forecast.unused.get(lot.lot, 0.0)),
        liftable=lot.usable < lot.in_hand and shelves.can_lift(lot.lot),
        on_the_way=shelves.lot_on_the_way(lot) / ONE,
        held_for=_held_amounts(shelves.held_for(lot)),
    )


def _held_amounts(reasons: Counter[HeldFor]) -> tuple[HeldAmount, ...]:
    return tuple(HeldAmount(reason, amount / ONE) for reason, amount in reasons.most_common())


def _group_row(shelves: Shelves, group: list[ProductStock], *, details: bool) -> StockRow:
    """A group counts doses in place of packs."""
    # It is named after a product in use, because any manufacturer can add a product to it.
    ranked = sorted(group, key=lambda stock: (not stock.usage.used, not stock.lots))
    weighted = [(stock, 1 if stock.unit else stock.entry.units) for stock in ranked]
    row, _ = _totals(shelves, weighted, details=details)
    return replace(row, id=row.group, code="")


def _totals(
    shelves: Shelves, weighted: list[tuple[ProductStock, int]], *, details: bool
) -> tuple[StockRow, _Forecast]:
    """Adds up products, each times its weight, in a row that is named after the first."""
    in_hand = usable = used = on_the_way = 0
    days: set[int] = set()
    supplies = []
    held = Counter[HeldFor]()
    for stock, weight in weighted:
        used += weight * stock.usage.used
        on_the_way += weight * stock.on_the_way
        days |= stock.usage.days
        for lot in stock.lots:
            in_hand += weight * lot.in_hand
            usable += weight * lot.usable
            if lot.usable < lot.in_hand:
                held.update({why: weight * amount for why, amount in shelves.held_for(lot).items()})
            life = ((lot.terms.expires_ms or inf) - shelves.now_ms) / DAY_MS
            if lot.usable:
                supplies.append(_Supply(life, lot.lot, weight * lot.usable / ONE))
    rate = used / ONE / max(len(days), 1)
    forecast = _forecast(supplies, rate)
    first = weighted[0][0]
    row = StockRow(
        organization=shelves.member,
        id=first.name,
        name=first.entry.name,
        code=first.entry.code,
        group=first.entry.group,
        unit=first.unit,
        doses=1,
        usable=usable / ONE,
        held=(in_hand - usable) / ONE,
        on_the_way=on_the_way / ONE,
        use_per_day=_exact(rate),
        days_of_supply=_exact(forecast.days) if rate else None,
        will_expire=_exact(sum(forecast.unused.values())),
        lots=(),
        projection=(),
        held_for=_held_amounts(held),
    )
    if details:
        points = tuple((_exact(day), _exact(left)) for day, left in forecast.points)
        row = replace(row, projection=points)
    return row, forecast


def _forecast(supplies: list[_Supply], rate: float) -> _Forecast:
    """Uses up lots in order of expiry, at `rate` a day."""
    days = 0.0
    left = sum((supply.quantity for supply in supplies), 0.0)
    unused: dict[str, float] = {}
    points = [(days, left)]
    for life, lot, quantity in sorted(supplies):
        lost = 0.0
        if life != inf:
            lost = max(quantity - (life - days) * rate, 0.0)
        if rate:
            days += (quantity - lost) / rate
        left -= quantity
        if lost:
            unused[lot] = lost
            points += [(life, left + lost), (life, left)]
        elif rate:
            points.append((days, left))
    return _Forecast(days, unused, points)


def _exact(value: float) -> float:
    """Rounds a quantity to millionths, the ledger's precision, to remove floating-point errors."""
    return round(value, 6) or 0.0


def with_lots(rows: Iterable[StockRow], is_wanted: Callable[[StockLot], bool]) -> list[StockRow]:
    """Returns the detailed `rows` that have wanted lots, without their other lots."""
    found = []
    for row in rows:
        if lots := tuple(filter(is_wanted, row.lots)):
            found.append(replace(row, lots=lots, projection=()))
    return found
