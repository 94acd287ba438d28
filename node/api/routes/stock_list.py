"""A member's stock list: what it can use, how long that lasts, and what will expire unused.

Building the list reads two state entries per lot or product, plus those of any quality holds.
"""

from collections.abc import Iterable, Iterator, Sequence
from math import inf
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias, get_args

from msgspec.structs import replace

from chain.types import DAY_MS
from client.models.stock import Notice, StockLot, StockRow
from ledger.schema.goods import LOT, PRODUCT, STOCKED, ProductEntry
from ledger.schema.stock import BLOCKED, GROUPED, NOTICE, USAGE, NoticeKind, UsageEntry
from ledger.schema.supply_fields import Hold
from ledger.state import StateReader, decoded
from ledger.supply.amounts import millionths
from ledger.supply.custody import gtin_of, holds_of_class, origin_at
from ledger.supply.naming import is_product, product_name
from ledger.supply.usage import PIECE, as_of, measures, usable_until

_KINDS: Final[dict[str, NoticeKind]] = {kind: kind for kind in get_args(NoticeKind)}


_Lot: TypeAlias = tuple[float, str, tuple[Hold, ...], int, int]
"""A lot's expiry time, name, quality holds, quantity in hand and usable quantity. The quantities
are in millionths of a unit."""


class _Product(NamedTuple):
    gtin: str
    entry: ProductEntry
    usage: UsageEntry
    lots: list[_Lot]


def stock_list(
    state: StateReader,
    member: str,
    now_ms: int,
    gtins: Iterable[str] = ("",),
    *,
    details: bool = False,
) -> list[StockRow]:
    """Returns a row for each product that `member` has, uses or expects, and for each group of
    interchangeable products among them. The rows with the fewest days of supply come first.

    `gtins` limits the list to those products. With `details`, each row also has its lots and a
    forecast of its stock.
    """
    rows: list[StockRow] = []
    groups: dict[tuple[str, str], list[_Product]] = {}
    for gtin in gtins:
        for unit, product in _products(state, member, gtin, now_ms):
            rows.append(_row(member, unit, [product], now_ms, details=details, is_group=False))
            if product.entry.group:
                groups.setdefault((product.entry.group, unit), []).append(product)
    for (_, unit), products in groups.items():
        rows.append(_row(member, unit, products, now_ms, details=details, is_group=True))
    return sorted(rows, key=lambda row: (row.days_of_supply is None, row.days_of_supply, row.id))


def _products(
    state: StateReader, member: str, gtin: str, now_ms: int
) -> Iterator[tuple[str, _Product]]:
    """Yields (unit of measure, product with its usage and lots) for the member's product `gtin`, or
    for all of the member's products if `gtin` is empty."""
    reader, start = decoded(state), len(USAGE.prefix_for(member))
    products: dict[tuple[str, str], _Product] = {}
    for key, raw in state.scan(USAGE.prefix_for(member, gtin)):
        found, unit = key[start : start + 14].decode(), key[start + 14 :].decode()
        entry = PRODUCT.get(reader, found)
        if entry is not None:
            products[found, unit] = _Product(found, entry, USAGE.decode(raw), [])
    start = len(BLOCKED.key(member, ""))
    scanned = state.scan(BLOCKED.key(member, product_name(gtin)))
    blocked = {key[start:].decode(): BLOCKED.decode(raw) for key, raw in scanned}
    start, until_ms = len(STOCKED.key(member, "")), dict.fromkeys(products, 0)
    for key, raw in state.scan(STOCKED.key(member, product_name(gtin))):
        name, lot = key[start:].decode(), reader.read(LOT.prefix + key[start:], LOT)
        assert lot is not None, "a stocked lot is missing from the state"
        expires_ms = inf if lot.expires_ms is None else lot.expires_ms
        for unit, in_hand, free in measures(STOCKED.decode(raw), blocked.get(name)):
            product = products.get((lot.gtin or "", unit))
            if product is None or lot.is_packaging:
                continue
            entry = product.entry
            holds: tuple[Hold, ...] = ()
            if lot.holds or lot.recalls or entry.holds or entry.recalls or expires_ms <= now_ms:
                holds = holds_of_class(
                    reader, name, now_ms, origin_at(reader, name, member), member
                )
            product.lots.append((expires_ms, name, holds, in_hand, 0 if holds else free))
            if free and until_ms[product.gtin, unit] <= now_ms:
                end_ms = usable_until(reader, member, name) if holds else now_ms + 1
                until_ms[product.gtin, unit] = max(until_ms[product.gtin, unit], end_ms)
    for (found, unit), product in products.items():
        usage = as_of(product.usage, now_ms, until_ms[found, unit])
        if product.lots or usage.incoming or any(usage.used):
            yield unit, _Product(found, product.entry, usage, product.lots)


def _row(
    member: str,
    unit: str,
    products: Sequence[_Product],
    now_ms: int,
    *,
    details: bool,
    is_group: bool,
) -> StockRow:
    lots: list[tuple[float, float, _Lot]] = []
    in_hand = usable = used = incoming = stocked = 0
    for each in products:
        doses = each.entry.units if is_group and not unit else 1
        for lot in each.lots:
            lots.append((lot[0], doses * lot[4] / PIECE, lot))
            in_hand += doses * lot[3]
            usable += doses * lot[4]
        used += doses * sum(each.usage.used)
        incoming += doses * each.usage.incoming
        stocked |= each.usage.stocked
    rate = used / PIECE / max(stocked.bit_count(), 1)
    days, unused, left = 0.0, 0.0, usable / PIECE
    listed, points = [], [(days, left)]
    for expires_ms, quantity, lot in sorted(lots, key=itemgetter(0)):
        life = (expires_ms - now_ms) / DAY_MS
        lost = 0.0 if life == inf or not quantity else max(quantity - (life - days) * rate, 0.0)
        days += (quantity - lost) / rate if rate else 0.0
        unused += lost
        if not details:
            continue
        if not is_group:
            expiry = None if life == inf else int(expires_ms)
            listed.append(StockLot(lot[1], expiry, lot[2], lot[3] / PIECE, quantity, _exact(lost)))
        if lost:
            points += [(life, left - quantity + lost), (life, left - quantity)]
        elif quantity and rate:
            points.append((days, left - quantity))
        left -= quantity
    # Name a group after a product in use, because any manufacturer can add a product to it.
    first = max(products, key=lambda each: (any(each.usage.used), bool(each.lots))).entry
    return StockRow(
        member,
        first.group if is_group else product_name(products[0].gtin),
        first.name,
        "" if is_group else first.code,
        first.group,
        unit,
        1 if is_group or unit else first.units,
        usable / PIECE,
        (in_hand - usable) / PIECE,
        incoming / PIECE,
        _exact(rate),
        _exact(days) if rate else None,
        _exact(unused),
        tuple(listed),
        tuple([(_exact(at), _exact(quantity)) for at, quantity in points]) if details else (),
    )


def _exact(value: float) -> float:
    """Rounds a quantity to millionths, the ledger's precision, to remove floating-point errors."""
    return round(value, 6) or 0.0


def expiring(rows: Iterable[StockRow], before_ms: int) -> Iterator[StockRow]:
    """Yields the stock `rows` with lots expiring by `before_ms`, leaving out their other lots."""
    for row in rows:
        lots = [it for it in row.lots if it.expires_ms is not None and it.expires_ms <= before_ms]
        if lots:
            yield replace(row, lots=tuple(lots), projection=())


def group_of(state: StateReader, name: str) -> tuple[str, ...]:
    """Returns the GTINs in a group of interchangeable products. `name` is the group, or a lot or
    product in it.

    For a product without a group, returns only its own GTIN. The result is empty if `name` is
    unknown.
    """
    if gtin := gtin_of(name):
        product = PRODUCT.get(decoded(state), gtin)
        if product is None or not product.group:
            return () if product is None else (gtin,)
        name = product.group
    return tuple(gtin.decode() for gtin, _ in GROUPED.scan(state, name.encode() + b"\0"))


def notices(
    state: StateReader, now_ms: int, gtin: str = "", after: bytes = b""
) -> Iterator[tuple[bytes, Notice | None]]:
    """Yields (state key, notice) for the needs, offers and shortages that members have posted for
    the product `gtin` and its lots, or for all products if `gtin` is empty.

    The list starts after the state key `after`. An expired notice yields (state key, None).
    """
    for key, raw in state.scan(NOTICE.prefix + product_name(gtin).encode(), after):
        entry = NOTICE.decode(raw)
        if entry.until_ms <= now_ms:
            yield key, None
            continue
        subject, kind, member = key[len(NOTICE.prefix) :].decode().split("\0")
        product = PRODUCT.get(decoded(state), gtin_of(subject))
        assert product is not None, "a notice's product is missing from the state"
        amount = entry.quantity
        count, unit = (None, "") if amount is None else (millionths(amount), amount.unit)
        if kind == "offer" and count is not None:
            count = min(count, _usable(state, member, subject, unit, now_ms))
        quantity = None if count is None else count / PIECE
        about = (subject, product.name, product.group, member, quantity, unit)
        yield key, Notice(_KINDS[kind], *about, entry.posted_ms, entry.until_ms, entry.text)


def _usable(state: StateReader, member: str, subject: str, unit: str, now_ms: int) -> int:
    product = dict(_products(state, member, gtin_of(subject), now_ms)).get(unit)
    lots = [] if product is None else product.lots
    return sum(lot[4] for lot in lots if is_product(subject) or lot[1] == subject)
