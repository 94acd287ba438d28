"""Adds up each member's recent use of its products, in memory and outside consensus.

Days are UTC days of event time, given by their age: today is 0. *Use* is what a member dispensed or
consumed and, for a supplier, what it shipped.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from chain.types import DAY_MS
from ledger.schema.goods import EVENT
from ledger.schema.identity import ORGANIZATION
from ledger.state import DecodedState, StateReader, decoded
from ledger.supply.custody import gtin_of
from ledger.supply.histories import next_event
from ledger.supply.queries.movements import EventMovements, Movement
from ledger.supply.queries.trace import ActionAt
from ledger.supply.timeline import is_effective

USAGE_DAYS: Final = 28
_KEPT_DAYS: Final = 30


class ProductUse(NamedTuple):
    """A product's `movements` and their totals. `used` has millionths by (lot, unit), and `days`
    the days with any use. `spans` has the first and last day on which the member had each lot."""

    movements: Sequence[Movement]
    used: Mapping[tuple[str, str], int]
    days: set[int]
    spans: Mapping[str, tuple[int, int]]


UNUSED: Final = ProductUse((), {}, set(), {})


class Recent(NamedTuple):
    """A member's `products` by GTIN, as of a `day` and a number of `events`."""

    day: int
    events: int
    is_supplier: bool
    products: Mapping[str, ProductUse]


class DailyUse:
    """Remembers each member's totals, so that a report reads only the new events.

    Totals are replaced and never changed, so threads can share an instance.
    """

    def __init__(self) -> None:
        self._members: dict[str, Recent] = {}

    def recent(self, state: StateReader, action_at: ActionAt, member: str, now_ms: int) -> Recent:
        """Returns a member's totals. The first call for each member reads 30 days of events."""
        view, day = decoded(state), now_ms // DAY_MS
        events, start_ms = next_event(view) - 1, (day - _KEPT_DAYS) * DAY_MS
        organization = ORGANIZATION.get(view, member)
        supplies = organization is not None and organization.role in {"manufacturer", "wholesaler"}
        known = self._members.get(member) or Recent(day, 0, supplies, {})

        def is_recent(number: int) -> bool:
            event = EVENT.get(view, number)
            return event is not None and event.recorded_ms >= start_ms

        first = bisect_left(range(events + 1), 1, known.events + 1, key=is_recent)
        changed, reversed_events = _read(view, action_at, member, first)
        is_stale = reversed_events or (known.day, known.is_supplier) != (day, supplies)
        products = dict(known.products)
        for gtin in {**products, **changed} if is_stale else changed:
            found = [*(products.pop(gtin).movements if gtin in products else ()), *changed[gtin]]
            if kept := [
                it for it in found if it.at_ms >= start_ms and it.number not in reversed_events
            ]:
                products[gtin] = totals(kept, day, is_supplier=supplies)
        recent = self._members[member] = Recent(day, max(events, known.events), supplies, products)
        return recent


def _read(
    state: DecodedState, action_at: ActionAt, member: str, first: int
) -> tuple[defaultdict[str, list[Movement]], set[int]]:
    """Returns a member's movements by GTIN from event `first` on, and the events reversed since."""
    found: defaultdict[str, list[Movement]] = defaultdict(list)
    reversed_events = set()
    for number, (_, raw) in enumerate(state.scan(EVENT.prefix, EVENT.key(first - 1)), first):
        event = EVENT.decode(raw)
        may_reach_others = event.before == "exported" or event.step == "void_shipping"
        if not (may_reach_others or member in {event.organization, event.receiver}):
            continue
        if event.declares_error and event.error is not None:
            reversed_events.add(event.error)
        elif is_effective(event):
            for each in EventMovements(state, action_at, number, event).of(member):
                found[gtin_of(each.lot)].append(each)
    return found, reversed_events


def totals(movements: Sequence[Movement], day: int, *, is_supplier: bool) -> ProductUse:
    """Adds up one product's `movements`, which are in chain order, as of `day`."""
    uses = ("dispensed", "administered", "consumed", *(("shipped",) if is_supplier else ()))
    used, days, spans = Counter[tuple[str, str]](), set[int](), dict[str, tuple[int, int]]()
    wards: Counter[tuple[str, str, bool]] = Counter()
    began = {each.lot: each.kind for each in reversed(movements) if each.kind != "taken_in"}
    for each in sorted(movements):
        if each.kind in {"expected", "taken_in"}:
            continue
        age, count = max(day - each.at_ms // DAY_MS, 0), each.quantity
        first = age if began[each.lot] in {"expected", "arrived"} else USAGE_DAYS
        spans[each.lot] = spans.get(each.lot, (first,))[0], age
        if each.kind == "dispensed":
            ward = each.lot, each.unit, each.by_serial
            wards[ward] = max(wards[ward] + count, 0)
        elif each.kind == "administered":
            # A pack that was still active can have been dispensed only by lot.
            for by_serial in (False,) if each.by_serial else (True, False):
                drawn = min(count, wards[each.lot, each.unit, by_serial])
                wards[each.lot, each.unit, by_serial] -= drawn
                count -= drawn
        if each.kind in uses and age < USAGE_DAYS:
            # A return must not cancel use that is too old to be counted.
            used[each.lot, each.unit] = max(used[each.lot, each.unit] + count, 0)
            if count > 0:
                days.add(age)
    return ProductUse(movements, used, days, spans)
