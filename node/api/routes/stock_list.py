"""A member's stock list: what it can use, how long that lasts, and what will expire unused.

Building the list reads two state entries per lot or product, plus those of any quality holds
and of the shipments that the member expects, and the stock cards of packed or unbacked quantities.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias, get_args

from msgspec.structs import replace

from chain.types import DAY_MS
from client.models.stock import Notice, StockLot, StockRow
from ledger.schema.goods import PRODUCT, SHIPMENT, SHIPMENT_TO, STOCKED, ProductEntry
from ledger.schema.stock import BLOCKED, DEBTS, NOTICE, NOTICE_END, NoticeKind
from ledger.schema.supply_fields import Hold
from ledger.state import StateReader, decoded
from ledger.supply.amounts import millionths
from ledger.supply.cards import held_surplus
from ledger.supply.custody import holds_of_class, lot_for
from ledger.supply.debts import unbacked
from ledger.supply.naming import gtin_of, is_product, product_name
from ledger.supply.queries.daily_use import UNUSED, USAGE_DAYS, Recent
from ledger.supply.queries.inventory import is_packaging
from ledger.supply.usage import PIECE, measures, usable_until

_GTIN_LENGTH: Final = 14
_KINDS: Final[dict[str, NoticeKind]] = {kind: kind for kind in get_args(NoticeKind)}

GroupLookup: TypeAlias = Callable[[str], tuple[str, ...]]
"""Returns the sorted GTINs in a group of interchangeable products."""
_Lot: TypeAlias = tuple[float, str, tuple[Hold, ...], int, int, int]
"""A lot's expiry time, name, quality holds, quantity in hand, usable quantity, and the quantity
that would be usable without holds on the whole lot. The quantities are in millionths of a unit."""


class _Product(NamedTuple):
    """`stocked` has the ages of the days on which the member had usable stock, or used some."""

    gtin: str
    entry: ProductEntry
    lots: list[_Lot]
    incoming: int
    used: int
    stocked: set[int]


def stock_list(
    state: StateReader,
    member: str,
    now_ms: int,
    recent: Recent,
    gtins: Sequence[str] = (),
    *,
    details: bool = False,
) -> list[StockRow]:
    """Returns a row for each product that `member` has, uses or expects, and for each group of
    interchangeable products among them. The rows with the fewest days of supply come first.

    `gtins` limits the list to those products. With `details`, each row also has its lots and a
    forecast of its stock. `recent` is the member's recent use.
    """
    rows: list[StockRow] = []
    groups: dict[tuple[str, str], list[_Product]] = {}
    for unit, product in _products(decoded(state), member, gtins, now_ms, recent):
        rows.append(_row(member, unit, [product], now_ms, details=details, is_group=False))
        if product.entry.group:
            groups.setdefault((product.entry.group, unit), []).append(product)
    for (_, unit), products in groups.items():
        rows.append(_row(member, unit, products, now_ms, details=details, is_group=True))
    return sorted(rows, key=lambda row: (row.days_of_supply is None, row.days_of_supply, row.id))


def _products(
    state: StateReader, member: str, gtins: Sequence[str], now_ms: int, recent: Recent
) -> Iterator[tuple[str, _Product]]:
    """Yields (unit of measure, product) for the member's products among `gtins`, or for all of
    them if `gtins` is empty."""
    lots: defaultdict[tuple[str, str], list[_Lot]] = defaultdict(list)
    for gtin in gtins or ("",):
        lots.update(_lots(state, member, gtin, now_ms))
    incoming = _incoming(state, member)
    in_use: Counter[tuple[str, str]] = Counter()
    for gtin in gtins or recent.products:
        for (name, unit), count in recent.products.get(gtin, UNUSED).used.items():
            if not is_packaging(state, name):
                in_use[gtin, unit] += count
    for at in sorted({*lots, *(it for it in (*incoming, *in_use) if not gtins or it[0] in gtins)}):
        entry, use = PRODUCT.get(decoded(state), at[0]), recent.products.get(at[0], UNUSED)
        used, stocked = in_use[at], set(use.days)
        if entry is None or not (lots[at] or incoming[at] or used):
            continue
        left = {it[1] for it in lots[at] if it[5]}
        for name in left.union(use.spans):
            if len(stocked) == USAGE_DAYS:
                break
            first, last = use.spans.get(name, (USAGE_DAYS, USAGE_DAYS))
            # A hold without a date is taken to have begun with the lot's last movement.
            if until_ms := usable_until(decoded(state), member, name):
                last = max(0 if name in left else last, now_ms // DAY_MS - (until_ms - 1) // DAY_MS)
            stocked.update(range(last, min(first + 1, USAGE_DAYS)))
        yield at[1], _Product(at[0], entry, lots[at], incoming[at], used, stocked)


def _incoming(state: StateReader, member: str) -> Counter[tuple[str, str]]:
    """Returns the quantities on their way to the member, in millionths, by (GTIN, unit)."""
    found: Counter[tuple[str, str]] = Counter()
    for number, _ in SHIPMENT_TO.scan(state, member.encode() + b"\0"):
        shipment = SHIPMENT.get(decoded(state), int.from_bytes(number))
        assert shipment is not None, "an indexed shipment is missing from the state"
        for each in shipment.open:
            if not is_packaging(state, each.item_class):
                found[gtin_of(each.item_class), ""] += each.pieces * PIECE
                if each.amount is not None:
                    found[gtin_of(each.item_class), each.amount.unit] += millionths(each.amount)
    return found


def _lots(
    state: StateReader, member: str, gtin: str, now_ms: int
) -> dict[tuple[str, str], list[_Lot]]:
    """Returns the member's lots by (GTIN, unit). An empty `gtin` stands for all products."""
    reader, start = decoded(state), len(BLOCKED.key(member, ""))
    scanned = state.scan(BLOCKED.key(member, product_name(gtin)))
    blocked = {key[start:].decode(): BLOCKED.decode(raw) for key, raw in scanned}
    start = len(STOCKED.key(member, ""))
    found: dict[tuple[str, str], list[_Lot]] = {}
    for key, raw in state.scan(STOCKED.key(member, product_name(gtin))):
        name = key[start:].decode()
        lot = lot_for(reader, name, member)
        assert lot is not None, "a stocked lot is missing from the state"
        if lot.gtin is None or lot.is_packaging or not (entry := PRODUCT.get(reader, lot.gtin)):
            continue
        expires_ms = inf if lot.expires_ms is None else lot.expires_ms
        holds: tuple[Hold, ...] = ()
        if lot.holds or lot.recalls or entry.holds or entry.recalls or expires_ms <= now_ms:
            holds = holds_of_class(reader, name, now_ms, member=member)
        holding = STOCKED.decode(raw)
        for unit, total, unheld in measures(holding, blocked.get(name)):
            in_hand, free = total, unheld
            if unit == lot.unit and (holding.packed or DEBTS.get(reader, name)):
                # Refused goods that a late event has packed or shipped still count as unpacked.
                doubled = min(held_surplus(reader, member, name), unheld)
                in_hand -= doubled
                free = max(unheld - doubled - unbacked(reader, name, member), 0)
            if in_hand:
                row = (expires_ms, name, holds, in_hand, 0 if holds else free, free)
                found.setdefault((lot.gtin, unit), []).append(row)
    return found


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
    in_hand = usable = used = incoming = 0
    stocked: set[int] = set()
    for each in products:
        doses = each.entry.units if is_group and not unit else 1
        for lot in each.lots:
            lots.append((lot[0], doses * lot[4] / PIECE, lot))
            in_hand += doses * lot[3]
            usable += doses * lot[4]
        used += doses * each.used
        incoming += doses * each.incoming
        stocked |= each.stocked
    rate = used / PIECE / max(len(stocked), 1)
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
    first = max(products, key=lambda each: (each.used > 0, bool(each.lots))).entry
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


def group_of(state: StateReader, name: str, gtins_in: GroupLookup) -> tuple[str, ...]:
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
    return gtins_in(name)


def notices(
    state: StateReader, now_ms: int, gtin: str = "", after: bytes = b""
) -> Iterator[tuple[bytes, Notice | None]]:
    """Yields (state key, notice) for the active needs, offers and shortages of the product `gtin`
    and its lots, or of all products if `gtin` is empty.

    The list starts after the state key `after`. Each product whose expired notices are skipped
    yields (state key, None).
    """
    while row := next(iter(state.scan(NOTICE_END.prefix_for(gtin), after)), None):
        product = row[0].removeprefix(NOTICE_END.prefix)[:_GTIN_LENGTH].decode()
        start = NOTICE_END.prefix_for(product, now_ms + 1)
        after = max(row[0], start)
        yield after, _notice(state, after[len(start) :], now_ms) if after > start else None


def _notice(state: StateReader, key: bytes, now_ms: int) -> Notice:
    member, kind, subject = key.decode().split("\0")
    entry = NOTICE.get(decoded(state), member, kind, subject)
    assert entry is not None, "an indexed notice is missing from the state"
    product = PRODUCT.get(decoded(state), gtin_of(subject))
    assert product is not None, "a notice's product is missing from the state"
    amount = entry.quantity
    count, unit = (None, "") if amount is None else (millionths(amount), amount.unit)
    if kind == "offer" and count is not None:
        count = min(count, _usable(state, member, subject, unit, now_ms))
    quantity = None if count is None else count / PIECE
    about = (subject, product.name, product.group, member, quantity, unit)
    return Notice(_KINDS[kind], *about, entry.posted_ms, entry.until_ms, entry.text)


def _usable(state: StateReader, member: str, subject: str, unit: str, now_ms: int) -> int:
    lots = _lots(state, member, gtin_of(subject), now_ms).get((gtin_of(subject), unit), [])
    return sum(lot[4] for lot in lots if is_product(subject) or lot[1] == subject)
