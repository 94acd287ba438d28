"""Decides whether the events that are pending in a member's gateway leave goods usable.

Those events cannot be executed, because they may lack their predecessors. They therefore count only
against goods: a pending receipt, unpacking or release approves nothing.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NoReturn

from chain.errors import Rejected
from client.models.supply import Finding
from client.supply.pending import Pending, PendingEvent, device_key, report_key, tried_key
from ledger.schema.goods import CONTAINER, NEVER
from ledger.state import Meter, Overlay, StateReader, decoded
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.cards import balance_at, card_of
from ledger.supply.custody import Custody, custody_of, holds_of_class, holds_on, lot_of
from ledger.supply.events.steps import spares_held
from ledger.supply.holdings import free_at, loose_at, routes_to
from ledger.supply.naming import ANY_GOODS, wider_class
from ledger.supply.packed_amounts import containers_at, incoming
from ledger.supply.quality.cold_chain import Limits, exceeds, limits_of_classes
from ledger.supply.quality.roles import classes_in
from ledger.supply.timeline import Timeline

WORK_MAX: Final = 200_000
"""How many pending events one scan may consider. Looking up an item counts as `_ITEM_WORK`."""
_ITEM_WORK: Final = 50
_REPEAT_WORK: Final = 4
"""The work of looking at an item again, as each of a logger's reports requires."""
_GROUPS_PER_WORK: Final = 16
_UNUSABLE: Final = (
    "your site has used, shipped, refused or held the goods, or measured them out of range, "
    "and that event is waiting"
)
_DAMAGED: Final = "your site has reported a delivery as damaged, and that event is still waiting"
_TOO_MANY: Final = "too many of your site's events are waiting to tell if they concern these goods"


def _give_up() -> NoReturn:
    raise Rejected("supply.overtaken")  # As a `Timeline` does at its own limit.


class Outlook:
    """Answers one scan by `member`, whose gateway has the events in `pending`."""

    def __init__(
        self, state: StateReader, member: str, now_ms: int, pending: Sequence[Pending]
    ) -> None:
        self._state = decoded(state)
        self._member = member
        self._now_ms = now_ms
        self._pending = pending
        self._meter = Meter(WORK_MAX, _give_up)
        self._timeline = Timeline(self._state)
        self._found: dict[str, list[PendingEvent]] = {}
        self._custodies: dict[str, Custody | None] = {}

    def findings(self, name: str) -> list[Finding]:
        """Returns the reason, if any, not to dispense a known item or lot."""
        if not self._pending:
            return []
        try:
            found = self._custody(name)
            if not (self._is_unusable(found) if found else self._is_used_up(name)):
                return []
            if not found and self._arrives_damaged(name):
                return [Finding("quarantined", _DAMAGED)]
        except Rejected:
            return [Finding("waiting", _TOO_MANY, self._member)]
        return [Finding("waiting", _UNUSABLE, self._member)]

    def _events(self, *keys: str) -> list[PendingEvent]:
        """Returns the distinct events under any of `keys`."""
        for key in set(keys).difference(self._found):
            self._meter.spend(len(self._pending) // _GROUPS_PER_WORK)
            groups = [it for it in self._pending if key in it.events]
            self._meter.spend(sum(len(it.events[key]) for it in groups))
            self._found[key] = [
                it for each in groups for it in each.events[key] if it.position >= each.start
            ]
        found = [it for key in keys for it in self._found[key]]
        self._meter.spend(len(found))
        return list({it.identity: it for it in found}.values())

    def _custody(self, item: str) -> Custody | None:
        self._meter.spend(_REPEAT_WORK if item in self._custodies else _ITEM_WORK)
        if item not in self._custodies:
            self._custodies[item] = custody_of(self._state, item)
        return self._custodies[item]

    def _lots(self, found: Custody) -> tuple[str, ...]:
        lots = classes_in(self._state, found.item, found.entry)
        self._meter.spend(len(lots))
        return lots

    def _is_unusable(self, found: Custody) -> bool:
        limits = limits_of_classes(self._state, self._lots(found))
        return (
            self._is_lost(found.item, limits)
            or self._was_exposed(found.item, limits)
            or self._has_held_contents(found)
        )

    def _is_lost(self, item: str, limits: Limits | None) -> bool:
        """Returns whether an event takes or holds `item`, or a container that it is or will be in.
        `limits` are those of the scanned goods."""
        names = [item]
        for name in names:
            found, events = self._custody(name), self._about(name)
            if any(it.takes or it.refuses or _spoils(it, limits) for it in events):
                return True
            around = {it.into for it in events if it.into} - {name}
            if any(self._spoils_new_contents(each, limits) for each in around):
                return True
            names += around.union(found.containers if found else ()).difference(names)
        return False

    def _spoils_new_contents(self, container: str, limits: Limits | None) -> bool:
        """Returns whether goods that are packed into `container` will inherit a hold that it has,
        or get one from a report that has had an attempt."""
        found = self._custody(container)
        reports = self._events(*map(tried_key, (container, *(found.containers if found else ()))))
        return bool(found and found.holds) or any(_spoils(it, limits) for it in reports)

    def _loses_new_contents(self, container: str, limits: Limits | None) -> bool:
        return self._spoils_new_contents(container, limits) or self._is_lost(container, limits)

    def _about(self, item: str) -> list[PendingEvent]:
        """Returns the events that name `item`, and the readings of its devices."""
        container = CONTAINER.get(self._state, item)
        logs = self._events(*map(device_key, container.devices)) if container else []
        return self._events(item) + [
            it._replace(takes=False, holds=False, into=None, refuses=False) for it in logs
        ]

    def _was_exposed(self, item: str, limits: Limits | None) -> bool:
        """Returns whether an event reports a container for a time at which `item` was inside."""
        names, packed = [item], set[int]()
        for name in names:
            self._meter.spend(_ITEM_WORK)
            moves = [it for it in self._timeline.after(name, -1) if it.container]
            packed.update(it.at_ms for it in moves)
            names += {it.container for it in moves if it.container}.difference(names)
        for name in names[1:]:
            for event in self._about(name):
                times = {event.at_ms} if event.holds else set()
                for each in (it for it in event.readings if exceeds(it, limits)):
                    times |= {each.from_ms, *(t for t in packed if each.from_ms < t < each.to_ms)}
                self._meter.spend(_REPEAT_WORK * len(times))
                if any(name in self._timeline.locate(item, it)[1] for it in times):
                    return True
        return False

    def _has_held_contents(self, outer: Custody) -> bool:
        """Returns whether a hold will be on an item's lot, or on what it has or gets inside."""
        names, seen = [outer.item], {outer.item}
        for name in names:
            if found := self._custody(name):
                if any(map(self._is_lot_held, self._lots(found))) or self._has_reported(found):
                    return True
                if name != outer.item and self._brings_hold(found):
                    return True
            for event in (it for it in self._events(name) if it.into == name):
                self._meter.spend(len(event.items) + _ITEM_WORK * len(event.amounts))
                if any(self._has_hold(it) or self._is_lot_held(it) for it in event.amounts):
                    return True
                names += [it for it in event.items if it not in seen]
                seen.update(event.items)
        return False

    def _has_hold(self, lot: str) -> bool:
        return bool(holds_of_class(self._state, lot, self._now_ms, member=self._member))

    def _brings_hold(self, found: Custody) -> bool:
        """Returns whether an item that is being packed has a hold, or is about to get one."""
        container, lots = CONTAINER.get(self._state, found.item), self._lots(found)
        if holds_on(self._state, found, self._now_ms) or (container and container.held):
            return True
        limits = limits_of_classes(self._state, lots)
        reports = self._about(found.item)
        return any(map(self._has_hold, lots)) or any(_spoils(it, limits) for it in reports)

    def _has_reported(self, outer: Custody) -> bool:
        """Returns whether an event holds an item inside `outer`. The ledger does not list those
        items, so this looks up the reported items of the same products."""
        container = CONTAINER.get(self._state, outer.item)
        if container is None or not container.children:
            return False
        lots = self._lots(outer)
        products, limits = (
            {ANY_GOODS, *map(wider_class, lots)},
            limits_of_classes(self._state, lots),
        )
        for event in self._events(*map(report_key, products)):
            for item in event.items if _spoils(event, limits) else ():
                found = self._custody(item)
                is_inside = found and outer.item in found.containers
                if found and is_inside and self._spoils_lots(event, *self._lots(found)):
                    return True
        return False

    def _spoils_lots(self, event: PendingEvent, *lots: str) -> bool:
        return _spoils(event, limits_of_classes(self._state, lots) if event.readings else None)

    def _amounts(self, lot: str) -> Iterator[tuple[PendingEvent, int]]:
        """Yields the events about a lot or its product by time, with their amounts in millionths.
        A report whose amount cannot be compared with the stock concerns all of it."""
        entry = lot_of(self._state, lot)
        for event in sorted(self._events(lot, wider_class(lot)), key=lambda it: it.at_ms):
            amount = event.amounts.get(lot)
            if amount and entry and amount.unit == entry.unit:
                yield event, millionths(amount)
            elif event.counts and lot in event.amounts and amount is None:
                yield event, 0
            elif self._spoils_lots(event, lot):
                yield event, LOT_MILLIONTHS_MAX

    def _is_lot_held(self, lot: str) -> bool:
        """Returns whether reports exceed what stays unpacked of a lot, and so may mean any."""
        own = [(it, count) for it, count in self._amounts(lot) if not _is_arrival(it)]
        loose = loose_at(self._state, lot, self._member)
        held = sum(count for it, count in own if self._spoils_lots(it, lot))
        if packed := sum(n for it, n in own if it.into and not self._spoils_lots(it, lot)):
            # An attempt has applied a report before the packing, while the goods were unpacked.
            held += loose - free_at(self._state, lot, self._member)
        return held > max(loose - packed, 0)

    def _arrives_damaged(self, lot: str) -> bool:
        return any(_is_arrival(it) and self._spoils_lots(it, lot) for it in self._events(lot))

    def _is_used_up(self, lot: str) -> bool:
        """Returns whether the events leave no usable amount of a lot."""
        state, limits = self._state, limits_of_classes(self._state, [lot])
        needed, held, counted = self._demand(lot, limits)
        left = free_at(state, lot, self._member) - needed
        # The ledger opens no case or delivery for a dose while unpacked goods are on hold.
        if counted <= 0 or (left <= 0 and ((needed and held) or self._arrives_damaged(lot))):
            return True
        if any(it.into for it, _ in self._amounts(lot)) and self._is_lot_held(lot):
            return True  # The reports may mean the packed goods, so they quarantine the lot.
        overlay = Overlay(state)
        refused = sum(count for it, count in self._amounts(lot) if it.refuses)
        overlay.meter, is_affected = self._meter, needed + refused > 0
        routes = routes_to(overlay, lot, self._member)
        left += max(sum(free_at(state, lot, it) for it in routes) - refused, 0)
        for place in (self._member, incoming(self._member)):
            for item, count in containers_at(overlay, lot, place):
                if left > 0:
                    return False
                found = self._custody(item)
                if found is None or found.holds:
                    continue
                if self._is_lost(item, limits):
                    is_affected = True
                else:
                    left += count
        return is_affected and left <= 0

    def _demand(self, lot: str, limits: Limits | None) -> tuple[int, int, int]:
        """Returns how much of a lot's usable amount the events take or hold, how much is then on
        hold, and the most that can be usable according to their latest count."""
        state, member = self._state, self._member
        balance = balance_at(card_of(state, member, lot), NEVER)
        held = loose_at(state, lot, member) - free_at(state, lot, member)
        ward, needed, limit = balance.ward, 0, LOT_MILLIONTHS_MAX
        for event, count in self._amounts(lot):
            if event.counts:
                if event.at_ms >= balance.at_ms:  # Otherwise, goods may have arrived since.
                    limit = needed + count - held
            elif event.takes and event.rule.status == "administered":
                needed, ward = needed + max(count - ward, 0), max(ward - count, 0)
            elif event.takes and event.holds and not spares_held(*event.terms):
                # Unlike a loss, a write-off takes the goods on hold first.
                needed, held = needed + max(count - held, 0), max(held - count, 0)
            elif event.takes or (event.into and self._loses_new_contents(event.into, limits)):
                needed += count
                ward += count if "dispensing" in event.terms else 0
            elif _spoils(event, limits) and not _is_arrival(event):
                needed, held = needed + count, held + count
        return needed, held, limit - needed


def _spoils(event: PendingEvent, limits: Limits | None) -> bool:
    return event.holds or any(exceeds(it, limits) for it in event.readings)


def _is_arrival(event: PendingEvent) -> bool:
    return event.rule.effect in {"receive", "accept", "void", "unpack"}
