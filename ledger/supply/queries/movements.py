"""Adds up the stock journal by day, for reports such as daily use.

Days are UTC days of event time, and quantities are in millionths of a unit. *Use* is what a member
dispensed or consumed and, for a supplier, what it shipped.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, TypeAlias

from chain.types import DAY_MS
from ledger.ids import TIME_BYTES
from ledger.schema.goods import EVENT
from ledger.schema.identity import ORGANIZATION
from ledger.schema.stock import MOVEMENT
from ledger.state import StateReader, decoded
from ledger.supply.custody import gtin_of
from ledger.supply.histories import next_event

USAGE_DAYS: Final = 28
TAKEN_IN_DAYS: Final = 30
_USED: Final = ("dispensed", "administered", "consumed")


class Day(NamedTuple):
    """One day's net `used` quantity of a lot, and the net change in its `usable` quantity."""

    used: int = 0
    usable: int = 0


Days: TypeAlias = Mapping[int, Day]
"""The days on which a lot moved, by their age. Today is 0."""


class Recent(NamedTuple):
    """A member's recent movements, as of a `day` and a number of `events`.

    `products` maps a GTIN, and then a (lot, unit), to its days. `taken_in` lists the journal keys
    of the goods that the member had exported and another member brought back, and of those that
    another member's late event took away.
    """

    day: int
    events: int
    products: Mapping[str, Mapping[tuple[str, str], Days]]
    taken_in: tuple[bytes, ...]


class Movements:
    """Remembers each member's totals, so that a report reads only the journal's new entries.

    Totals are replaced and never changed, so threads can share an instance.
    """

    def __init__(self) -> None:
        self._members: dict[str, Recent] = {}

    def recent(self, state: StateReader, member: str, now_ms: int) -> Recent:
        """Returns a member's totals in `state`. The first call on each day reads 30 days of that
        member's journal."""
        events, day = next_event(decoded(state)) - 1, now_ms // DAY_MS
        known = self._members.get(member)
        if known is None or known.day != day or known.events > events:
            start_ms = (day - TAKEN_IN_DAYS) * DAY_MS
            older = bisect_left(
                range(1, events + 1), start_ms, key=lambda it: recorded_ms(state, it)
            )
            known = Recent(day, older, {}, ())
        if known.events < events:
            known = _extended(known, state, member, events)
        self._members[member] = known
        return known


def recorded_ms(state: StateReader, number: int) -> int:
    """Returns the block time of the event with this `number`, which must exist."""
    entry = EVENT.get(decoded(state), number)
    assert entry is not None, "a numbered event is missing from the state"
    return entry.recorded_ms


def is_late(state: StateReader, number: int) -> bool:
    """Returns True if event `number` was put before events that had arrived first."""
    entry = EVENT.get(decoded(state), number)
    return entry is not None and entry.late


def event_and_lot(key: bytes) -> tuple[int, str]:
    """Returns the event number and the lot in a key of the journal."""
    rest = key.partition(b"\0")[2]
    return int.from_bytes(rest[:TIME_BYTES]), rest[TIME_BYTES:].decode()


def _extended(known: Recent, state: StateReader, member: str, events: int) -> Recent:
    organization = ORGANIZATION.get(decoded(state), member)
    supplies = organization is not None and organization.role in {"manufacturer", "wholesaler"}
    uses = (*_USED, "shipped", "exported") if supplies else _USED
    changed: dict[str, dict[tuple[str, str], dict[int, Day]]] = {}
    taken_in: dict[bytes, None] = {}
    start = MOVEMENT.prefix_for(member, known.events + 1)
    for key, raw in state.scan(MOVEMENT.prefix_for(member), start):
        entry, (number, lot) = MOVEMENT.decode(raw), event_and_lot(key)
        gtin, age = gtin_of(lot), max(known.day - entry.event_time_ms // DAY_MS, 0)
        if gtin not in changed:
            changed[gtin] = {at: dict(days) for at, days in known.products.get(gtin, {}).items()}
        is_loss = any(each.count < 0 and each.account != "shipped" for each in entry.changes)
        if is_loss and entry.organization != member and is_late(state, number):
            taken_in[key] = None
        for each in entry.changes:
            is_use = each.account in uses
            if each.account == "exported" and entry.organization != member:
                taken_in[key] = None
            elif age < USAGE_DAYS and (is_use or each.account == "usable"):
                days = changed[gtin].setdefault((lot, each.unit), {})
                used, usable = days.get(age, (0, 0))
                days[age] = (
                    Day(used + each.count, usable) if is_use else Day(used, usable + each.count)
                )
    return Recent(known.day, events, {**known.products, **changed}, (*known.taken_in, *taken_in))


def use_of(lots: Iterable[Days]) -> tuple[int, set[int]]:
    """Returns the total use of some lots, and the ages of the days that had any."""
    daily = [0] * USAGE_DAYS
    for days in lots:
        for age, day in days.items():
            daily[age] += day.used
    total = 0
    for used in reversed(daily):
        # A return must not cancel use that is too old to be counted.
        total = max(total + used, 0)
    return total, {age for age, used in enumerate(daily) if used > 0}


def days_in_stock(days: Days, usable: int) -> set[int]:
    """Returns the ages of the days that began or ended with usable goods of a lot. It works
    backward from the quantity that is `usable` now."""
    found = set()
    for age in range(USAGE_DAYS):
        before = usable - days[age].usable if age in days else usable
        if usable > 0 or before > 0:
            found.add(age)
        usable = before
    return found
