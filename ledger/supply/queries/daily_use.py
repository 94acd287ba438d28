"""Adds up each member's recent use of its products, in memory and outside consensus.

Days are UTC days of event time, given by their age: today is 0. *Use* is what a member dispensed or
consumed and, for a supplier, what it shipped.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from math import inf
from operator import attrgetter
from types import MappingProxyType
from typing import Final, NamedTuple

from chain.types import DAY_MS
from ledger.schema.goods import EVENT, LOT, EventEntry
from ledger.schema.identity import ORGANIZATION
from ledger.state import DecodedState, StateReader, decoded
from ledger.supply.histories import next_event
from ledger.supply.naming import gtin_of
from ledger.supply.queries.manifests import Manifest
from ledger.supply.queries.movements import EventMovements, Movement, date_of
from ledger.supply.queries.trace import ActionAt
from ledger.supply.timeline import LATE_MS, is_effective, time_of

USAGE_DAYS: Final = 28
_KEPT_DAYS: Final = 30
_DELIVERIES: Final = ("expected", "arrived")


class ProductUse(NamedTuple):
    """A product's `movements` and their totals. `used` has millionths by (lot, unit), and `days`
    the days with any use. `spans` has the first and last day on which the member had each lot."""

    movements: Sequence[Movement]
    used: Mapping[tuple[str, str], int]
    days: set[int]
    spans: Mapping[str, tuple[int, int]]


UNUSED: Final = ProductUse((), {}, set(), {})


class Correctable(NamedTuple):
    """An `event` whose `movements` depend on contents that a late event can correct."""

    event: EventEntry
    movements: list[Movement]


class Recent(NamedTuple):
    """A member's `products` by GTIN, as of a `day` and a number of `events`. `correctable` is
    keyed by event number."""

    day: int
    events: int
    is_supplier: bool
    products: Mapping[str, ProductUse]
    correctable: Mapping[int, Correctable] = MappingProxyType({})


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

        def origin_ms(lot: str) -> int:
            manifest = Manifest(view, action_at, events)
            return date_of(manifest.event(manifest.origin(lot))) if LOT.get(view, lot) else 0

        first = bisect_left(range(events + 1), 1, known.events + 1, key=is_recent)
        correctable = dict(known.correctable)
        changed, outdated = _read(view, action_at, member, first, correctable)
        is_stale = outdated or (known.day, known.is_supplier) != (day, supplies)
        products = dict(known.products)
        for gtin in {**products, **changed} if is_stale else changed:
            old = products.pop(gtin, UNUSED).movements
            found = [*(it for it in old if it.number not in outdated), *changed[gtin]]
            if kept := [it for it in found if it.at_ms >= start_ms]:
                kept.sort(key=attrgetter("number"))
                products[gtin] = totals(kept, day, origin_ms, is_supplier=supplies)
        correctable = {at: it for at, it in correctable.items() if it.event.recorded_ms >= start_ms}
        events = max(events, known.events)
        recent = self._members[member] = Recent(day, events, supplies, products, correctable)
        return recent


def _events_from(
    state: DecodedState, member: str, first: int
) -> tuple[dict[int, EventEntry], set[int], float]:
    """Returns a member's events from number `first` on, the events that were reversed since, and
    the earliest time from which any of those may have corrected contents."""
    events, reversed_events, late_ms = dict[int, EventEntry](), set[int](), inf
    for number, (_, raw) in enumerate(state.scan(EVENT.prefix, EVENT.key(first - 1)), first):
        event = EVENT.decode(raw)
        # The member's own events can change its containers' past without being marked as late.
        if event.late or (event.organization == member and not event.vouched):
            # Once a dose is reversed, the earlier dispensing of its case has to count that pack.
            late_ms = min(late_ms, time_of(event) - (LATE_MS if event.declares_error else 0))
        may_reach_others = event.before == "exported" or event.step == "void_shipping"
        if not (may_reach_others or member in {event.organization, event.receiver}):
            continue
        if event.declares_error and event.error is not None:
            reversed_events.add(event.error)
        elif is_effective(event):
            events[number] = event
    return events, reversed_events, late_ms


def _read(
    state: DecodedState,
    action_at: ActionAt,
    member: str,
    first: int,
    correctable: dict[int, Correctable],
) -> tuple[defaultdict[str, list[Movement]], set[int]]:
    """Returns a member's new and corrected movements by GTIN from event `first` on, and the earlier
    events that have been reversed or corrected since. Updates `correctable`."""
    events, outdated, late_ms = _events_from(state, member, first)
    for number in outdated:
        correctable.pop(number, None)
    to_reread = {at: it.event for at, it in correctable.items() if time_of(it.event) >= late_ms}
    found: defaultdict[str, list[Movement]] = defaultdict(list)
    for number, event in (to_reread | events).items():
        reader = EventMovements(state, action_at, number, event)
        movements = list(reader.of(member))
        if number in to_reread:
            if movements == correctable[number].movements:
                continue
            outdated.add(number)
        if reader.may_change:
            correctable[number] = Correctable(event, movements)
        for each in movements:
            found[gtin_of(each.lot)].append(each)
    return found, outdated


def totals(
    movements: Sequence[Movement],
    day: int,
    origin_ms: Callable[[str], int] = lambda _: 0,
    *,
    is_supplier: bool,
) -> ProductUse:
    """Adds up one product's `movements` as of `day`. `origin_ms` says when a lot was made."""
    uses = ("dispensed", "administered", "consumed", *(("shipped",) if is_supplier else ()))
    used, days, spans = Counter[tuple[str, str]](), set[int](), dict[str, tuple[int, int]]()
    wards: Counter[tuple[str, str, bool]] = Counter()
    movements_by_time = sorted(movements)
    began = {it.lot: it for it in reversed(movements_by_time) if it.kind != "taken_in"}
    # Use before a lot's first delivery shows older stock, unless it even precedes the lot.
    new_lots = {
        lot
        for lot in {it.lot for it in movements if it.kind in _DELIVERIES}
        if began[lot].kind in _DELIVERIES or began[lot].at_ms < origin_ms(lot)
    }
    for each in movements_by_time:
        if each.kind in {"expected", "taken_in"}:
            continue
        age, count = max(day - each.at_ms // DAY_MS, 0), each.quantity
        first = age if each.lot in new_lots else USAGE_DAYS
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
