"""Applies an event's temperature readings to the goods that they concern.

A device's readings apply to the item that it was attached to at their time, and to all that this
item contained (`ledger.supply.quality.stays`). `ledger.supply.quality.cold_chain` has the limits.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import MINUTE_MS
from ledger.ids import member_owned
from ledger.schema.goods import CONTAINER, HELD_EXCURSION, NEVER, Attachment, Span
from ledger.schema.identity import PRINCIPAL
from ledger.schema.supply_fields import OUTSIDE_MAX, Reading
from ledger.supply.devices import save_attachment
from ledger.supply.events.event_context import FUTURE_MS, EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.steps import is_movement
from ledger.supply.quality.cold_chain import (
    Limits,
    add_exposure,
    attachments_for,
    exceeds,
    hold_if_exceeded,
    is_gap,
    is_outside_for_goods,
    is_signed,
    limits_of_classes,
    limits_of_item,
    merge_period,
    strictest,
)
from ledger.supply.quality.reports import Stay
from ledger.supply.quality.stays import alert_holder, hold_portion, stays_in

_INTERVAL_MS: Final = 30 * MINUTE_MS
"""The longest time that a logger is assumed to wait between two readings."""


def measure(context: EventContext) -> None:
    """Applies an event's temperature readings to its items.

    Only a reading from an attached device can prove that the goods were in range. Any other reading
    that is out of range counts as the custodian's report that the goods are unusable. A reading
    that does neither is an error, except in a movement or in a report of unusable goods.
    """
    if not context.action.readings:
        return
    moves, around = is_movement(context.action), _around(context)
    logs = defaultdict[str, list[tuple[Reading, Attachment]]](list)
    others: dict[Reading, Rejected | None] = {}
    for index, reading in enumerate(context.action.readings):
        field = f"readings[{index}]"
        is_future = reading.to_ms > context.now_ms + FUTURE_MS
        if is_future and not moves:
            raise Rejected("supply.future_event", f"{field}.to_ms")
        device, attachments = attachments_for(context, reading)
        present = [it for it in attachments if it.container in around]
        if device and present and not is_future and is_signed(context, device):
            for each in present:
                logs[each.container].append((replace(reading, device=device), each))
        elif present:
            others[reading] = Rejected("supply.foreign_device", f"{field}.device")
        elif device:
            others[reading] = Rejected("supply.device_not_attached", f"{field}.device")
        else:
            others[reading] = None
    for container, log in logs.items():
        _apply(context, container, _periods(context, log))
    if others:
        _report(context, others)


def _report(context: EventContext, readings: dict[Reading, Rejected | None]) -> None:
    """Makes the event a report of unusable goods if any of the `readings`, which prove nothing, is
    out of range. Each comes with its error for being in range."""
    named = dict.fromkeys(context.named())
    opened = (it for it in named if context.container(it).former_mc)
    limits = strictest(_at_risk(context, it, readings)[1] for it in opened)
    for reading in readings:
        if exceeds(reading, limits) or is_outside_for_goods(context, reading):
            context.verdict, context.is_report = "hold", context.rule.effect == "observe"
            context.found_ms = min(context.found_ms, reading.from_ms)
    for reading, error in () if is_movement(context.action) else readings.items():
        if error and (not context.is_report or _awaits_attachment(context, reading, error)):
            raise error


def _awaits_attachment(context: EventContext, reading: Reading, error: Rejected) -> bool:
    """Returns True if a logger's reading would count once its attachment arrives. Its sender then
    holds the goods with another event (`client.epcis.planning`), and sends this one again."""
    action = context.action
    may_wait = action.may_wait and action.step == "sensor_reporting" and not action.quantities
    if not (may_wait and reading.device and error.code == "supply.device_not_attached"):
        return False
    device = member_owned(reading.device, context.organization)
    return any(PRINCIPAL.get(context.state, it) for it in (device, reading.device))


def _around(context: EventContext) -> dict[str, None]:
    """Returns the event's items and all containers around them."""
    found: dict[str, None] = {}

    def add(item: str) -> None:
        while item not in found:
            entry = context.known(item)
            found[item] = None
            if entry.packed is None:
                return
            item = entry.packed.container

    if context.action.parent is not None:
        context.at("parent", add, context.action.parent)
    context.each(context.action.items, "items", add)
    return found


def _periods(
    context: EventContext, log: list[tuple[Reading, Attachment]]
) -> list[tuple[Reading, int | None]]:
    """Notes that devices have reported, and returns the parts of their readings that fall into
    their attachments. Each comes with the time at which it ended a pause, or None if the device's
    removal has checked for gaps. A reading for an instant stands for the time since the last."""
    found, previous = [], dict[tuple[bytes, Attachment], int]()
    for reading, attachment in log:
        assert reading.device is not None, "only devices are attached"
        key, is_instant = (reading.device, attachment), reading.from_ms == reading.to_ms
        from_ms, to_ms = reading.from_ms, reading.to_ms
        if is_instant and to_ms > attachment.reported_ms:
            from_ms = min(from_ms, max(previous.get(key, 0), attachment.reported_ms))
        elif is_instant and key in previous:
            from_ms = min(from_ms, previous[key])
        elif is_instant:
            from_ms, to_ms = _bridged(context.container(attachment.container).outside, to_ms)
        if reading.to_ms > attachment.since_ms and from_ms < attachment.end_ms:
            previous[key] = max(previous.get(key, 0), reading.to_ms)
            from_ms, to_ms = max(from_ms, attachment.since_ms), min(to_ms, attachment.end_ms)
            resumed_ms = reading.from_ms if attachment.until_ms is None else None
            found.append((replace(reading, from_ms=from_ms, to_ms=to_ms), resumed_ms))
    for (device, attachment), to_ms in previous.items():
        reported = replace(attachment, reported_ms=max(attachment.reported_ms, to_ms))
        save_attachment(context.state, device, reported)
    return found


def _bridged(outside: tuple[Span, ...], at_ms: int) -> tuple[int, int]:
    """Returns the period that an instant stands for if later readings have overtaken it. The one
    before it is unknown, so it joins the nearby periods that were out of range."""
    if any(it.from_ms <= at_ms <= it.to_ms for it in outside):
        return at_ms, at_ms
    edges = (edge for it in outside for edge in (it.from_ms, it.to_ms))
    near = [it for it in edges if abs(it - at_ms) <= _INTERVAL_MS]
    from_ms = max((it for it in near if it < at_ms), default=at_ms)
    return from_ms, min((it for it in near if it > at_ms), default=at_ms)


def limits_ever(context: EventContext, item: str) -> Limits | None:
    """Returns limits whose range suits an item and all that it has ever contained."""
    former_mc = context.container(item).former_mc
    return strictest([former_mc and Limits(*former_mc, NEVER, None), limits_of_item(context, item)])


def limits_of_stays(context: EventContext, stays: Sequence[Stay]) -> Limits | None:
    lots = limits_of_classes(context.state, [it.goods for it in stays if it.amount])
    return strictest([lots, *(limits_of_item(context, it.goods) for it in stays if not it.amount)])


def _at_risk(
    context: EventContext, container: str, readings: Iterable[Reading]
) -> tuple[list[Stay], Limits | None]:
    """Returns the goods that a container had while `readings` may have been out of their range, and
    their limits. Most readings are in range, and those must not cost a search."""
    limits = limits_ever(context, container)
    if not (outside := [it for it in readings if exceeds(it, limits)]):
        return [], None
    whole = Stay(container, min(it.from_ms for it in outside), NEVER)
    stays = stays_in(context, whole, max(it.to_ms for it in outside))
    return stays, limits_of_stays(context, stays)


def _apply(context: EventContext, item: str, periods: list[tuple[Reading, int | None]]) -> None:
    """Applies the `_periods` of its devices to an item, its contents and its former contents."""
    stays, limits = _at_risk(context, item, [it for it, _ in periods])
    before_ms, known = context.known(item).exposure_ms, context.container(item).outside
    present = limits_of_item(context, item)
    filled_ms = min((it.since_ms for it in stays if it.goods == item), default=NEVER)
    for reading, resumed_ms in periods:
        container, more_ms = context.container(item), 0
        gap = resumed_ms is not None and is_gap(present, container.reported_ms, resumed_ms)
        if resumed_ms is not None:
            reported_ms = max(container.reported_ms or 0, reading.to_ms)
            container = replace(container, reported_ms=reported_ms)
        if is_outside := exceeds(reading, limits):
            exposure_ms = context.known(item).exposure_ms
            spans, more_ms = merge_period(
                container.outside, reading.from_ms, reading.to_ms, exposure_ms
            )
            container = replace(container, outside=spans)
        CONTAINER.put(context.state, item, entry=container)
        if limits and is_outside and (reading.from_ms >= filled_ms or reading.to_ms > filled_ms):
            add_exposure(context.state, item, more_ms)
            _hold(context, item, reading, limits, gap=gap)
        elif present and gap:
            _hold(context, item, reading, present, gap=True)
    if limits and (outside := [it for it, _ in periods if exceeds(it, limits)]):
        gained = {item: context.known(item).exposure_ms - before_ms}
        expose(context, [it for it in stays if it.goods != item], limits, outside, gained, known)


def expose(
    context: EventContext,
    stays: Sequence[Stay],
    limits: Limits,
    outside: Sequence[Reading],
    gained: dict[str, int],
    known: tuple[Span, ...] = (),
) -> None:
    """Adds the time that goods spent in the periods `outside`, beyond those already `known`, and
    holds them if it is too long. `gained` has the part that their containers have got already."""
    added = (Span(it.from_ms, it.to_ms) for it in outside)
    spans = sorted([*known, *added], key=lambda it: it.from_ms)
    assert context.state.history_meter is not None, "only events have readings"
    context.state.history_meter.spend(len(stays) * len(spans) // OUTSIDE_MAX)
    gains = Counter[str]()
    for stay in stays:
        before_ms, after_ms = (_covered_ms(it, stay) for it in (known, spans))
        if not stay.amount:
            gains[stay.goods] += after_ms - before_ms
        elif after_ms > max(before_ms, limits.excursion_ms_max):
            # An amount keeps no time of its own, and only the first excursion may hold it.
            is_cleared = any(context.container(it).cleared_ms for it in gained)
            if before_ms <= limits.excursion_ms_max or is_cleared:
                hold_portion(context, stay)
    # An item inherits what its containers gain, so those go first.
    for found in sorted((custody(context, it) for it in +gains), key=lambda it: len(it.containers)):
        inherited_ms = sum([gained.get(it, 0) for it in found.containers])
        gained[found.item] = max(gains[found.item] - inherited_ms, 0)
        add_exposure(context.state, found.item, gained[found.item])
        if not custody(context, found.item).holds & HELD_EXCURSION:
            _hold(context, found.item, outside[0], limits, gap=False)


def _hold(context: EventContext, item: str, reading: Reading, limits: Limits, *, gap: bool) -> None:
    is_held = hold_if_exceeded(context, item, reading, limits, gap=gap)
    if is_held and custody(context, item).status != "active":
        alert_holder(context, item)  # Used goods have no alert for their excursion.


def _covered_ms(spans: Iterable[Span], stay: Stay) -> int:
    """Returns how much of a stay `spans` cover. They are sorted, and may overlap."""
    total_ms, from_ms = 0, stay.since_ms
    for span in spans:
        if span.to_ms > from_ms and span.from_ms < stay.until_ms:
            start_ms, from_ms = max(span.from_ms, from_ms), min(span.to_ms, stay.until_ms)
            total_ms += max(from_ms - start_ms, 0)
    return total_ms
