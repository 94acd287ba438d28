"""The cold chain: applies device readings, and tracks the time that items spend out of range.

A device's readings apply to the item that it is attached to and all of its contents. The item's
*exposure* is its total time outside the strictest temperature range of the products in it.
Overlapping reports count once (see `merge_period`).
Contents inherit the exposure of their container (`ledger.supply.custody`). An item goes on
quality hold when its exposure or a gap between readings exceeds a product's limit (invariant 12 of
docs/ledger.md).
"""

from typing import NamedTuple

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    ATTACHED_DEVICE,
    CONTAINER,
    HELD_EXCURSION,
    ITEM,
    ContainerEntry,
    ItemEntry,
    Span,
)
from ledger.schema.identity import PRINCIPAL
from ledger.schema.quality import EXCURSION, ExcursionEntry
from ledger.schema.supply_fields import OUTSIDE_MAX, Reading
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import container_of, custody_of, gtin_of, item_of, product_of
from ledger.supply.devices import reporting_device
from ledger.supply.events.event_context import FUTURE_MS, EventContext, is_empty
from ledger.supply.events.steps import is_movement
from ledger.supply.naming import names_in
from ledger.supply.quality.holds import place_hold, save_excursion


class Limits(NamedTuple):
    """The strictest temperature range and time limits among the products in a pack or container."""

    low_mc: int
    high_mc: int
    excursion_ms_max: int
    gap_ms_max: int | None


def measure(context: EventContext) -> None:
    """Applies an event's temperature readings to its items.

    Only a reading from an attached device can prove that the goods were in range. Any other reading
    that is out of range counts as the custodian's report that the goods are unusable. A reading
    that does neither is an error, except in a movement or in a report of unusable goods.
    """
    moves = is_movement(context.action)
    around = _around(context) if context.action.readings else {}
    for index, reading in enumerate(context.action.readings):
        field = f"readings[{index}]"
        is_future = reading.to_ms > context.now_ms + FUTURE_MS
        if is_future and not moves:
            raise Rejected("supply.future_event", f"{field}.to_ms")
        device = reading.device
        if device is not None:
            device = reporting_device(context.state, context.organization, device)
        attached = None if device is None else ATTACHED_DEVICE.get(context.state, device)
        is_present = attached is not None and attached.container in around
        if attached is not None and is_present and not is_future and is_signed(context, device):
            if reading.to_ms > attached.since_ms:
                from_ms = max(reading.from_ms, attached.since_ms)
                signed = replace(reading, device=device, from_ms=from_ms)
                take(context, attached.container, signed)
        elif _is_outside(context, reading):
            context.verdict = "hold"
        elif moves or context.is_report:
            continue
        elif is_present:
            raise Rejected("supply.foreign_device", f"{field}.device")
        elif device is not None:
            raise Rejected("supply.device_not_attached", f"{field}.device")


def is_signed(context: EventContext, device: bytes | None) -> bool:
    """Returns True if the device, or a service of its organization, signed the reading."""
    request = context.request
    principal = None if device is None else PRINCIPAL.get(context.state, device)
    assert principal is not None, "an attached device is not an enrolled principal"
    serves = request.principal.kind == "service"
    return request.sender == device or (serves and principal.organization == context.organization)


def is_outside(context: EventContext) -> bool:
    """Returns True if any of the event's readings is out of range for any of its goods."""
    readings = context.action.readings
    if not readings:
        return False
    low_mc, high_mc = min(it.min_mc for it in readings), max(it.max_mc for it in readings)
    return _is_outside(context, replace(readings[0], min_mc=low_mc, max_mc=high_mc))


def _is_outside(context: EventContext, reading: Reading) -> bool:
    if is_outside_for_lots(context, reading):
        return True
    examined: dict[str, None] = {}
    for item in context.named():
        entry = item_of(context.state, item)
        if entry is not None and (entry.contains or entry.lot not in examined):
            examined[entry.lot] = None
            inside = context.container(item) if entry.contains else None
            limits = limits_of(context.state, entry, inside)
            if limits is not None and _exceeds(reading, limits):
                return True
    return False


def is_outside_for_lots(context: EventContext, reading: Reading) -> bool:
    """Returns True if a reading is out of range for the event's unserialized goods or outputs."""
    action = context.action
    classes = [each.item_class for each in action.quantities + action.output_quantities]
    limits = _limits_of_classes(context.state, [*classes, *names_in(action.outputs)])
    return limits is not None and _exceeds(reading, limits)


def _exceeds(reading: Reading, limits: Limits) -> bool:
    return reading.min_mc < limits.low_mc or reading.max_mc > limits.high_mc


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


def limits_of(
    state: EntryReader, entry: ItemEntry, container: ContainerEntry | None
) -> Limits | None:
    """Returns the strictest temperature limits of the item `entry` and its contents, which
    `container` lists. Returns None if none of their products has limits."""
    classes = [entry.lot] if entry.lot else []
    if container is not None:
        classes.extend(content.item_class for content in container.contents)
    return _limits_of_classes(state, classes)


def _limits_of_classes(state: EntryReader, classes: list[str]) -> Limits | None:
    found: Limits | None = None
    for gtin in dict.fromkeys(gtin_of(each) for each in classes):
        product = product_of(state, f"01/{gtin}")
        if product is not None and product.range_mc is not None:
            low_mc, high_mc = product.range_mc
            limits = Limits(low_mc, high_mc, product.excursion_ms_max, product.gap_ms_max)
            found = limits if found is None else _stricter(found, limits)
    return found


def _stricter(left: Limits, right: Limits) -> Limits:
    gaps = [each.gap_ms_max for each in (left, right) if each.gap_ms_max is not None]
    return Limits(
        max(left.low_mc, right.low_mc),
        min(left.high_mc, right.high_mc),
        min(left.excursion_ms_max, right.excursion_ms_max),
        min(gaps, default=None),
    )


def take(context: EventContext, item: str, reading: Reading) -> None:
    """Applies a temperature reading from a device attached to `item`. If a reading for a single
    instant is out of range, the item counts as out of range since the previous reading."""
    state = context.state
    entry, container = item_of(state, item), container_of(state, item)
    assert entry is not None, "the item that a device is attached to is missing"
    limits = limits_of(state, entry, container)
    reported_ms = container.reported_ms
    measured = replace(container, reported_ms=max(reported_ms or 0, reading.to_ms))
    if limits is None:
        CONTAINER.put(state, item, entry=measured)
        return
    gap = _is_gap(limits, reported_ms, reading.from_ms)
    outside = _exceeds(reading, limits)
    since_ms = reading.from_ms
    if outside:
        if reading.from_ms == reading.to_ms and reported_ms is not None:
            since_ms = min(since_ms, reported_ms)
        spans, more_ms = merge_period(container.outside, since_ms, reading.to_ms, entry.exposure_ms)
        measured = replace(measured, outside=spans)
        entry = replace(entry, exposure_ms=entry.exposure_ms + more_ms)
        state.write(ITEM.key(item), ITEM, entry)
    CONTAINER.put(state, item, entry=measured)
    if outside:
        _raise_worst(state, entry, measured)
    _hold_if_exceeded(context, item, reading, limits, outside=outside, gap=gap, since_ms=since_ms)


def _is_gap(limits: Limits, reported_ms: int | None, until_ms: int) -> bool:
    return (
        limits.gap_ms_max is not None
        and reported_ms is not None
        and until_ms > reported_ms + limits.gap_ms_max
    )


def _hold_if_exceeded(
    context: EventContext,
    item: str,
    reading: Reading,
    limits: Limits,
    *,
    outside: bool,
    gap: bool,
    since_ms: int,
) -> None:
    custody, container = custody_of(context.state, item), container_of(context.state, item)
    assert custody is not None, "an item's custody entry is missing from the state"
    around_ms = custody.exposure_ms - custody.entry.exposure_ms
    exposure_ms = around_ms + (worst_of(custody.entry, container) or 0)
    if gap or (outside and exposure_ms > limits.excursion_ms_max):
        excursion = ExcursionEntry(
            custodian=custody.custodian,
            device=reading.device,
            since_ms=since_ms,
            exposure_ms=max(exposure_ms, 0),
            unmeasured=gap,
            disposal=None,
            disposed_ms=None,
        )
        place_excursion(context, item, excursion)


def place_excursion(context: EventContext, item: str, excursion: ExcursionEntry) -> None:
    """Puts an item on quality hold after a temperature excursion or a measurement gap.

    An excursion's entry also stores the manufacturer's decision to release or destroy the item. It
    is replaced only after a release, so that a new excursion cannot undo a decision to destroy.
    """
    known = EXCURSION.get(context.state, item)
    if known is None or known.disposal == "release":
        save_excursion(context.state, item, excursion)
        context.excursion = True
    place_hold(context.state, item, HELD_EXCURSION)


def check_reporting_gap(context: EventContext, item: str) -> None:
    """Puts an item on quality hold if its sensors have not reported for too long."""
    state, now_ms = context.state, context.now_ms
    entry, container = item_of(state, item), CONTAINER.get(state, item)
    if entry is None or container is None or not container.devices:
        return
    limits = limits_of(state, entry, container)
    if limits is not None and _is_gap(limits, container.reported_ms, now_ms):
        assert container.reported_ms is not None, "a monitored container must have a report time"
        since_ms = container.reported_ms
        silent = Reading(container.devices[0], since_ms, now_ms, limits.low_mc, limits.high_mc)
        _hold_if_exceeded(context, item, silent, limits, outside=False, gap=True, since_ms=since_ms)


def merge_period(
    outside: tuple[Span, ...], from_ms: int, to_ms: int, exposure_ms: int
) -> tuple[tuple[Span, ...], int]:
    """Adds a period to the out-of-range periods `outside`. Returns the latest `OUTSIDE_MAX` merged
    periods in order, and the number of milliseconds that `outside` did not already cover.

    Time before the oldest kept period may have been counted already. It counts only as far as it
    exceeds the part of the item's `exposure_ms` whose periods are no longer kept.
    """
    start_ms, end_ms, known_ms = from_ms, to_ms, 0
    if len(outside) == OUTSIDE_MAX:
        forgotten_ms = exposure_ms - sum(span.to_ms - span.from_ms for span in outside)
        known_ms = max(0, min(forgotten_ms, min(to_ms, outside[0].from_ms) - from_ms))
    apart: list[Span] = []
    for span in outside:
        if span.to_ms < start_ms or span.from_ms > end_ms:
            apart.append(span)
        else:
            known_ms += span.to_ms - span.from_ms
            start_ms, end_ms = min(start_ms, span.from_ms), max(end_ms, span.to_ms)
    spans = sorted([*apart, Span(start_ms, end_ms)], key=lambda span: span.from_ms)
    return tuple(spans[-OUTSIDE_MAX:]), end_ms - start_ms - known_ms


def worst_of(entry: ItemEntry, container: ContainerEntry | None) -> int | None:
    """Returns the longest time (ms) that the item `entry`, or any of the contents that `container`
    lists, spent out of temperature range. Returns None for an empty item with no lot of its own."""
    own_ms = entry.exposure_ms if entry.lot else None
    if container is None or is_empty(container):
        return own_ms
    inside_ms = entry.exposure_ms + container.worst_ms
    return inside_ms if own_ms is None else max(own_ms, inside_ms)


def _raise_worst(state: Overlay, entry: ItemEntry, container: ContainerEntry) -> None:
    """Updates the longest time out of range (`worst_ms`) of each container around the item `entry`.
    `container` describes that item's own contents."""
    worst_ms = worst_of(entry, container)
    if worst_ms is None:
        return
    while entry.packed is not None:
        parent = entry.packed.container
        around, outer = container_of(state, parent), item_of(state, parent)
        assert outer is not None, "an item's container is missing from the state"
        more_ms = worst_ms - entry.packed.exposure_ms
        if more_ms <= around.worst_ms:
            return
        CONTAINER.put(state, parent, entry=replace(around, worst_ms=more_ms))
        entry, worst_ms = outer, outer.exposure_ms + more_ms
