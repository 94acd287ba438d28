"""The cold chain: tracks the time that items spend out of range, and holds them if it is too long.

An item's *exposure* is its total time outside the strictest temperature range of the products in
it. Overlapping reports count once (see `merge_period`).
Contents inherit the exposure of their container (`ledger.supply.custody`). An item goes on
quality hold when its exposure or a gap between readings exceeds a product's limit (invariant 12 of
docs/ledger.md).
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ledger.schema.goods import (
    CONTAINER,
    HELD_EXCURSION,
    ITEM,
    Attachment,
    ContainerEntry,
    EventEntry,
    ItemEntry,
    Span,
)
from ledger.schema.identity import PRINCIPAL
from ledger.schema.quality import EXCURSION, ExcursionEntry
from ledger.schema.supply_fields import OUTSIDE_MAX, Reading
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import container_of, custody_of, item_of, product_of
from ledger.supply.devices import attachments_of, reporting_device
from ledger.supply.events.event_context import EventContext, is_empty
from ledger.supply.naming import gtin_of, names_in
from ledger.supply.quality.holds import place_hold, save_excursion
from ledger.supply.timeline import LATE_MS


class Limits(NamedTuple):
    """The strictest temperature range and time limits among the products in a pack or container."""

    low_mc: int
    high_mc: int
    excursion_ms_max: int
    gap_ms_max: int | None


def measured(context: EventContext) -> dict[str, None]:
    """Returns the items whose attached devices took the event's signed readings."""
    found = (attachments_for(context, it) for it in context.action.readings)
    signed = (them for device, them in found if device and them and is_signed(context, device))
    return {it.container: None for them in signed for it in them}


def attachments_for(
    context: EventContext, reading: Reading
) -> tuple[bytes | None, list[Attachment]]:
    """Returns a reading's device, with its present attachment and those that ended in the last
    three days, but not before the event's readings began."""
    if reading.device is None:
        return None, []
    device = reporting_device(context.state, context.organization, reading.device)
    from_ms = max(min(it.from_ms for it in context.action.readings), context.now_ms - LATE_MS)
    found = attachments_of(context.state, device)
    return device, [it for it in found if it.end_ms > from_ms]


def is_signed(context: EventContext, device: bytes) -> bool:
    """Returns True if the device, or a service of its organization, signed the reading."""
    request, principal = context.request, PRINCIPAL.get(context.state, device)
    assert principal is not None, "an attached device is not an enrolled principal"
    serves = request.principal.kind == "service"
    return request.sender == device or (serves and principal.organization == context.organization)


def is_outside(context: EventContext) -> bool:
    """Returns True if any of the event's readings is out of range for any of its goods."""
    readings = context.action.readings
    if not readings:
        return False
    low_mc, high_mc = min(it.min_mc for it in readings), max(it.max_mc for it in readings)
    return is_outside_for_goods(context, replace(readings[0], min_mc=low_mc, max_mc=high_mc))


def is_outside_for_goods(context: EventContext, reading: Reading) -> bool:
    """Returns True if a reading is out of range for the event's goods or what they contain now."""
    if is_outside_for_lots(context, reading):
        return True
    examined: dict[str, None] = {}
    for item in context.named():
        entry = item_of(context.state, item)
        if entry is not None and (entry.contains or entry.lot not in examined):
            examined[entry.lot] = None
            if exceeds(reading, limits_of_item(context, item)):
                return True
    return False


def limits_of_item(context: EventContext, item: str) -> Limits | None:
    entry = context.known(item)
    return limits_of(context.state, entry, context.container(item) if entry.contains else None)


def is_outside_for_lots(context: EventContext, reading: Reading) -> bool:
    """Returns True if a reading is out of range for the event's unserialized goods or outputs."""
    action = context.action
    classes = [each.item_class for each in action.quantities + action.output_quantities]
    limits = limits_of_classes(context.state, [*classes, *names_in(action.outputs)])
    return exceeds(reading, limits)


def exceeds(report: Reading | EventEntry, limits: Limits | None) -> bool:
    """Returns True if a reading, or any reading of a stored event, is out of range."""
    if limits is None or report.min_mc is None or report.max_mc is None:
        return False
    return report.min_mc < limits.low_mc or report.max_mc > limits.high_mc


def limits_of(
    state: EntryReader, entry: ItemEntry, container: ContainerEntry | None
) -> Limits | None:
    """Returns the strictest temperature limits of the item `entry` and its contents, which
    `container` lists. Returns None if none of their products has limits."""
    classes = [entry.lot] if entry.lot else []
    if container is not None:
        classes.extend(content.item_class for content in container.contents)
    return limits_of_classes(state, classes)


def limits_of_classes(state: EntryReader, classes: Iterable[str]) -> Limits | None:
    """Returns the strictest limits of the products of some packs or lots, if any has limits."""
    products = (product_of(state, f"01/{it}") for it in dict.fromkeys(map(gtin_of, classes)))
    return strictest(
        Limits(*it.range_mc, it.excursion_ms_max, it.gap_ms_max)
        for it in products
        if it is not None and it.range_mc is not None
    )


def strictest(limits: Iterable[Limits | None]) -> Limits | None:
    """Returns the limits that satisfy all of `limits`, or None if there are none."""
    if not (found := [it for it in limits if it is not None]):
        return None
    return Limits(
        max(it.low_mc for it in found),
        min(it.high_mc for it in found),
        min(it.excursion_ms_max for it in found),
        min((it.gap_ms_max for it in found if it.gap_ms_max is not None), default=None),
    )


def add_exposure(state: Overlay, item: str, more_ms: int) -> None:
    """Adds to the time that an item and its contents have been out of range."""
    entry = item_of(state, item)
    assert entry is not None, "a measured item is missing from the state"
    entry = replace(entry, exposure_ms=entry.exposure_ms + more_ms)
    state.write(ITEM.key(item), ITEM, entry)
    _raise_worst(state, entry, CONTAINER.get(state, item))


def is_gap(limits: Limits | None, reported_ms: int | None, until_ms: int) -> bool:
    """Returns True if goods may not go unmonitored from `reported_ms` to `until_ms`."""
    return (
        limits is not None
        and limits.gap_ms_max is not None
        and reported_ms is not None
        and until_ms > reported_ms + limits.gap_ms_max
    )


def hold_if_exceeded(
    context: EventContext, item: str, reading: Reading, limits: Limits, *, gap: bool
) -> bool:
    """Puts an item on quality hold if its exposure is beyond `limits` after an out-of-range
    `reading`, or if there was a `gap` in its readings. Returns True if so."""
    custody = custody_of(context.state, item)
    assert custody is not None, "an item's custody entry is missing from the state"
    worst_ms = worst_of(custody.entry, CONTAINER.get(context.state, item))
    exposure_ms = custody.exposure_ms - custody.entry.exposure_ms + (worst_ms or 0)
    if not gap and (worst_ms is None or exposure_ms <= limits.excursion_ms_max):
        return False
    excursion = ExcursionEntry(
        custodian=custody.custodian,
        device=reading.device,
        since_ms=reading.from_ms,
        exposure_ms=max(exposure_ms, 0),
        unmeasured=gap,
        disposal=None,
        disposed_ms=None,
    )
    place_excursion(context, item, excursion)
    return True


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
    """Puts an item on quality hold if its sensors had not reported for too long when the event
    happened. An event's time is believed for three days, and back to the item's shipping."""
    state = context.state
    entry, container = item_of(state, item), CONTAINER.get(state, item)
    if entry is None or container is None or not container.devices:
        return
    limits, since_ms = limits_of(state, entry, container), container.reported_ms
    if limits is None or not is_gap(limits, since_ms, context.now_ms):
        return
    if is_gap(limits, since_ms, at_ms := max(context.scan_time(item), context.now_ms - LATE_MS)):
        assert since_ms is not None, "a monitored container must have a report time"
        silent = Reading(container.devices[0], since_ms, at_ms, limits.low_mc, limits.high_mc)
        hold_if_exceeded(context, item, silent, limits, gap=True)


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


def _raise_worst(state: Overlay, entry: ItemEntry, container: ContainerEntry | None) -> None:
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
