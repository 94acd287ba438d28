"""How much of each product a member has used lately, and on how many days it could have.

*Use* is what a member has dispensed, sold, administered or consumed and, for a supplier, what it
has shipped. Days are UTC days of event time, counted from 1970.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import Final, TypeAlias

from chain.types import DAY_MS
from supply.view.answers.stock import Shelves
from supply.view.engine.keys import AFTER_ALL, key_decoder, prefix_of
from supply.view.engine.tables import read_amounts, read_value, with_parts
from supply.view.facts import Event
from supply.view.names import product_of
from supply.view.order import number_at, position_at, time_at
from supply.view.rules.goods import HERE, USABLE, Grade, State, Stock
from supply.view.snapshot import Snapshot

USAGE_DAYS: Final = 28
_USED: Final[tuple[State, ...]] = ("dispensed", "sold", "administered", "consumed")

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


@dataclass(slots=True)
class _Step:
    """What one step has added to a member's goods of a lot: to those that are `here`, to those that
    it has `given` out, and to its `usable` stock."""

    here: int = 0
    given: int = 0
    usable: int = 0


_Steps: TypeAlias = dict[bytes, _Step]
"""The steps that have changed a lot in one unit, by position."""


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
) -> Iterator[tuple[str, bytes, Mapping[Grade, int]]]:
    """Yields the lot, the position and the amounts of each change to one of a member's places."""
    prefix = prefix_of(Stock, *filter(None, (member, state, product)))
    bounds = {"first": prefix, "last": prefix + AFTER_ALL, "start": position_at(since_ms)}
    rows = list(snapshot.database.execute(_RECENT_ADDITIONS, bounds))
    decoded: dict[bytes, Mapping[Grade, int]] = {}  # Most doses add the same amount.
    for encoded, additions in groupby(rows, itemgetter(0)):
        key: Stock = read_value(key_decoder(Stock).decode, encoded)
        for _, position, parts in additions:
            if parts not in decoded:
                decoded[parts] = with_parts(key, read_amounts(parts))
            yield key.lot, position, decoded[parts]


def usage_of(
    shelves: Shelves, product: str = "", *, is_supplier: bool
) -> dict[tuple[str, str], Usage]:
    """Returns the use in the last `USAGE_DAYS` by product and unit, for the products in use."""
    changes = _recent_steps(shelves, product)
    usages = defaultdict[tuple[str, str], Usage](Usage)
    for (lot, unit), steps in changes.items():
        _add_use(shelves, steps, usages[product_of(lot), unit], is_supplier=is_supplier)
    in_use = {key: usage for key, usage in usages.items() if usage.used}
    usable = dict.fromkeys(changes, 0)
    for lot, grades in shelves.grades("active", product).items():
        for unit, amount in shelves.terms(lot).by_unit(grades, USABLE).items():
            usable[lot, unit] = amount
    for (lot, unit), amount in usable.items():
        usage = in_use.get((product_of(lot), unit))
        if usage is not None and len(usage.days) < USAGE_DAYS:
            steps = changes.get((lot, unit), {})
            for from_ms, until_ms in _usable_periods(shelves, lot, amount, steps):
                usage.days.update(range(from_ms // DAY_MS, until_ms // DAY_MS + 1))
    return in_use


def _recent_steps(shelves: Shelves, product: str) -> dict[tuple[str, str], _Steps]:
    """Returns the steps by lot and unit."""
    since_ms = period_start_ms(shelves.now_ms)
    changes = defaultdict[tuple[str, str], _Steps](lambda: defaultdict(_Step))
    for state in (*HERE, *_USED):
        found = changes_since(shelves.snapshot, shelves.member, state, since_ms, product)
        for lot, position, amounts in found:
            terms = shelves.terms(lot)
            for grade, amount in amounts.items():
                if grade == "case":
                    continue
                step = changes[lot, terms.unit_for(grade)][position]
                if state in HERE:
                    step.here += amount
                else:
                    step.given += amount
                if state == "active" and grade in USABLE:
                    step.usable += amount
    return changes


def _add_use(shelves: Shelves, steps: _Steps, usage: Usage, *, is_supplier: bool) -> None:
    used = 0
    for position in sorted(steps):
        step = steps[position]
        amount = step.given
        if amount < 0 and step.here <= 0:
            amount = 0  # Used goods have been thrown away, and not returned.
        if is_supplier and not amount and step.here and _is_trade(shelves, position):
            amount = -step.here
        if amount > 0:
            usage.days.add(_time_of(shelves, position) // DAY_MS)
        used = max(used + amount, 0)  # A return must not cancel use that is too old to be counted.
    usage.used += used
    usage.moved_ms = max(usage.moved_ms, _time_of(shelves, max(steps)))


def _time_of(shelves: Shelves, position: bytes) -> int:
    """A step that waits for its next try lies in the future, and counts as of today."""
    return min(time_at(position), shelves.now_ms)


def _is_trade(shelves: Shelves, position: bytes) -> bool:
    """Returns whether a step is the member's sale of goods, or its voiding of one."""
    fact = shelves.snapshot.fact(number_at(position))
    if not isinstance(fact, Event) or fact.member != shelves.member:
        return False
    if fact.step == "void":
        return not fact.is_refusal
    return fact.step in {"ship", "export"} and not fact.is_unsellable


def _usable_periods(
    shelves: Shelves, lot: str, usable: int, steps: _Steps
) -> Iterator[tuple[int, int]]:
    """Yields the first and last millisecond of each period in which some of a lot was usable. It
    works backward from the amount that is `usable` by its grade today."""
    start_ms = period_start_ms(shelves.now_ms)
    until_ms = shelves.now_ms
    held_ms = shelves.terms(lot).held_ms
    if held_ms is not None:
        until_ms = min(until_ms, held_ms - 1)
    for position in sorted(steps, reverse=True):
        at_ms = _time_of(shelves, position)
        if usable > 0 and at_ms <= until_ms:
            yield at_ms, until_ms
        usable -= steps[position].usable
        until_ms = min(until_ms, at_ms)
    if usable > 0 and start_ms <= until_ms:
        yield start_ms, until_ms
