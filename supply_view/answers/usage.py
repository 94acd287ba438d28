"""How much of each product a member has used lately, and on how many days it could have.

*Use* is what a member has dispensed, sold, administered or consumed and, for a supplier, what it
has shipped. Days are UTC days of event time, counted from 1970.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from chain.types import DAY_MS
from supply_view.answers.stock import LotTerms, Shelves
from supply_view.engine.keys import AFTER_ALL, key_decoder, prefix_of
from supply_view.engine.tables import read_amounts, read_value, with_parts
from supply_view.facts import Event
from supply_view.names import product_of
from supply_view.order import number_at, position_at, time_at
from supply_view.rules.goods import HERE, USABLE, Grade, State, Stock
from supply_view.snapshot import Snapshot

USAGE_DAYS: Final = 28
_USED: Final[tuple[State, ...]] = ("dispensed", "sold", "administered", "consumed")
_NO_CHANGE: Final[Mapping[Grade, int]] = {}

# Steps from key to key, so that a member's older additions are never read.
_RECENT_ADDITIONS: Final = """
    WITH RECURSIVE counter (key) AS (
        SELECT min(key) FROM addition WHERE key > :first AND key < :last
        UNION ALL
        SELECT (SELECT min(key) FROM addition WHERE key > counter.key AND key < :last)
        FROM counter WHERE key IS NOT NULL
    )
    SELECT key, position, parts FROM counter CROSS JOIN addition USING (key)
    WHERE position >= :start
"""

_Change = dict[State, Mapping[Grade, int]]
"""What one step has added to a lot in each of a member's places."""


@dataclass
class Usage:
    """The use of one product in one unit. On each of `days`, the member had usable stock or used
    some. `moved_ms` is when its stock last changed."""

    used: int = 0
    days: set[int] = field(default_factory=set)
    moved_ms: int = 0


def period_start_ms(now_ms: int) -> int:
    """Returns when the `USAGE_DAYS` that end today began."""
    return (now_ms // DAY_MS - USAGE_DAYS + 1) * DAY_MS


def changes_since(
    snapshot: Snapshot, member: str, state: State, since_ms: int, product: str = ""
) -> Iterator[tuple[str, bytes, dict[Grade, int]]]:
    """Yields the lot, the position and the amounts of each change to one of a member's places."""
    prefix = prefix_of(Stock, *filter(None, (member, state, product)))
    bounds = {"first": prefix, "last": prefix + AFTER_ALL, "start": position_at(since_ms)}
    for encoded, position, parts in list(snapshot.database.execute(_RECENT_ADDITIONS, bounds)):
        key: Stock = read_value(key_decoder(Stock).decode, encoded)
        yield key.lot, position, with_parts(key, read_amounts(parts))


def usage_of(
    shelves: Shelves, product: str = "", *, is_supplier: bool
) -> dict[tuple[str, str], Usage]:
    """Returns the use in the last `USAGE_DAYS` by product and unit, for the products in use."""
    changes = _changes_by_lot(shelves, product)
    usages = defaultdict[tuple[str, str], Usage](Usage)
    for lot, steps in changes.items():
        _add_use(shelves, lot, steps, usages, is_supplier=is_supplier)
    in_use = {key: usage for key, usage in usages.items() if usage.used}
    stock = shelves.grades("active", product)
    for lot in stock.keys() | changes.keys():
        terms = shelves.terms(lot)
        usable = terms.by_unit(stock.get(lot, _NO_CHANGE), USABLE)
        for unit in {"", terms.unit}:
            if usage := in_use.get((product_of(lot), unit)):
                periods = _usable_periods(shelves, terms, unit, usable[unit], changes.get(lot, {}))
                for from_ms, until_ms in periods:
                    usage.days.update(range(from_ms // DAY_MS, until_ms // DAY_MS + 1))
    return in_use


def _changes_by_lot(shelves: Shelves, product: str) -> dict[str, dict[bytes, _Change]]:
    since_ms = period_start_ms(shelves.now_ms)
    changes: dict[str, dict[bytes, _Change]] = {}
    for state in (*HERE, *_USED):
        found = changes_since(shelves.snapshot, shelves.member, state, since_ms, product)
        for lot, position, amounts in found:
            steps = changes.setdefault(lot, {})
            steps.setdefault(position, {})[state] = amounts
    return changes


def _add_use(
    shelves: Shelves,
    lot: str,
    steps: dict[bytes, _Change],
    usages: defaultdict[tuple[str, str], Usage],
    *,
    is_supplier: bool,
) -> None:
    terms = shelves.terms(lot)
    used = Counter[str]()
    for position, change in sorted(steps.items()):
        at_ms = min(time_at(position), shelves.now_ms)
        here = _total(terms, change, HERE)
        given = _total(terms, change, _USED)
        for unit in here.keys() | given.keys():
            amount = given[unit]
            if amount < 0 and here[unit] <= 0:
                amount = 0  # Used goods have been thrown away, and not returned.
            if is_supplier and not amount and here[unit] and _is_trade(shelves, position):
                amount = -here[unit]
            usage = usages[product_of(lot), unit]
            usage.moved_ms = max(usage.moved_ms, at_ms)
            if amount > 0:
                usage.days.add(at_ms // DAY_MS)
            # A return must not cancel use that is too old to be counted.
            used[unit] = max(used[unit] + amount, 0)
    for unit, amount in used.items():
        usages[product_of(lot), unit].used += amount


def _total(terms: LotTerms, change: _Change, states: tuple[State, ...]) -> Counter[str]:
    total = Counter[str]()
    for state in states:
        if state in change:
            total.update(terms.by_unit(change[state]))
    return total


def _is_trade(shelves: Shelves, position: bytes) -> bool:
    """Returns whether a step is the member's sale of goods, or its voiding of one."""
    fact = shelves.snapshot.fact(number_at(position))
    if not isinstance(fact, Event) or fact.member != shelves.member:
        return False
    if fact.step == "void":
        return not fact.is_refusal
    return fact.step in {"ship", "export"} and not fact.is_unsellable


def _usable_periods(
    shelves: Shelves, terms: LotTerms, unit: str, usable: int, steps: dict[bytes, _Change]
) -> Iterator[tuple[int, int]]:
    """Yields the first and last millisecond of each period in which some of a lot was usable. It
    works backward from the amount that is `usable` by its grade today."""
    start_ms = period_start_ms(shelves.now_ms)
    until_ms = shelves.now_ms
    if terms.held_ms is not None:
        until_ms = min(until_ms, terms.held_ms - 1)
    for position in sorted(steps, reverse=True):
        at_ms = min(time_at(position), shelves.now_ms)
        if usable > 0 and at_ms <= until_ms:
            yield at_ms, until_ms
        usable -= terms.by_unit(steps[position].get("active", _NO_CHANGE), USABLE)[unit]
        until_ms = min(until_ms, at_ms)
    if usable > 0 and start_ms <= until_ms:
        yield start_ms, until_ms
