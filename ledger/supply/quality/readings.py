"""Applies an event's temperature readings to the goods that they concern.

A device's readings apply to the item that it was attached to at their time, and to all that this
item contained (`ledger.supply.quality.stays`). `ledger.supply.quality.cold_chain` has the limits.
"""

from collections.abc import Iterable
from functools import cached_property

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import CONTAINER, HELD_EXCURSION, Attachment, Span
from ledger.schema.supply_fields import Reading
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
from ledger.supply.quality.stays import (
    NEVER,
    Stay,
    alert_holder,
    has_changed,
    hold_portion,
    stays_in,
)


def measure(context: EventContext) -> None:
    """Applies an event's temperature readings to its items.

    Only a reading from an attached device can prove that the goods were in range. Any other reading
    that is out of range counts as the custodian's report that the goods are unusable. A reading
    that does neither is an error, except in a movement or in a report of unusable goods.
    """
    if not context.action.readings:
        return
    moves, around = is_movement(context.action), _around(context)
    first_ms = min(it.from_ms for it in context.action.readings)
    opened = [it for it in context.named() if has_changed(context, it, first_ms)]
    cargoes = {it: _Cargo(context, it, first_ms) for it in opened}
    for index, reading in enumerate(context.action.readings):
        field = f"readings[{index}]"
        is_future = reading.to_ms > context.now_ms + FUTURE_MS
        if is_future and not moves:
            raise Rejected("supply.future_event", f"{field}.to_ms")
        device, attachments = attachments_for(context, reading)
        present = [it for it in attachments if it.container in around]
        if device and present and not is_future and is_signed(context, device):
            for each in present:
                _take(context, each, replace(reading, device=device), cargoes)
        elif is_outside_for_goods(context, reading) or any(
            cargoes[it].is_outside(reading) for it in opened
        ):
            context.verdict, context.is_report = "hold", context.rule.effect == "observe"
            context.found_ms = min(context.found_ms, reading.from_ms)
        elif device is not None and not (moves or context.is_report):
            if present:
                raise Rejected("supply.foreign_device", f"{field}.device")
            raise Rejected("supply.device_not_attached", f"{field}.device")
    for cargo in cargoes.values():
        cargo.follow()


def _take(
    context: EventContext,
    attachment: Attachment,
    reading: Reading,
    cargoes: dict[str, "_Cargo"],
) -> None:
    """Applies the part of a reading that falls into its device's `attachment`. A reading for a
    single instant stands for the time since the previous one."""
    state, item, until_ms = context.state, attachment.container, attachment.until_ms or NEVER
    from_ms = since_ms = max(reading.from_ms, attachment.since_ms)
    if reading.from_ms == reading.to_ms:
        since_ms = min(from_ms, attachment.reported_ms)
    if reading.to_ms <= attachment.since_ms or since_ms >= until_ms:
        return
    assert reading.device is not None, "only devices are attached"
    reported_ms = max(attachment.reported_ms, reading.to_ms)
    save_attachment(state, reading.device, replace(attachment, reported_ms=reported_ms))
    container, gap = context.container(item), False
    if attachment.until_ms is None:  # Otherwise, the device's removal has checked for a gap.
        gap = is_gap(limits_of_item(context, item), container.reported_ms, from_ms)
        reported_ms = max(container.reported_ms or 0, reading.to_ms)
        CONTAINER.put(state, item, entry=replace(container, reported_ms=reported_ms))
    span = replace(reading, from_ms=since_ms, to_ms=min(reading.to_ms, until_ms))
    cargo = cargoes.setdefault(item, _Cargo(context, item, since_ms))
    cargo.from_ms = min(cargo.from_ms, since_ms)
    cargo.take(span, gap=gap)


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


class _Cargo:
    """The goods that a `container` had during the readings of one event, from `from_ms` on."""

    def __init__(self, context: EventContext, container: str, from_ms: int) -> None:
        self._context = context
        self._container = container
        self.from_ms = from_ms
        self._known = context.container(container).outside
        self._exposure_ms = context.known(container).exposure_ms
        self._excursions: list[Reading] = []

    @cached_property
    def _stays(self) -> list[Stay]:
        to_ms = max(it.to_ms for it in self._context.action.readings)
        return stays_in(self._context, self._container, self.from_ms, to_ms)

    @cached_property
    def _limits(self) -> Limits | None:
        context = self._context
        lots = limits_of_classes(context.state, [it.goods for it in self._stays if it.amount])
        items = (limits_of_item(context, it.goods) for it in self._stays if not it.amount)
        return strictest([lots, *items])

    def is_outside(self, reading: Reading) -> bool:
        """Returns True if a reading is out of range for any of the goods."""
        former_mc = self._context.container(self._container).former_mc
        former = None if former_mc is None else Limits(*former_mc, 0, None)
        present = limits_of_item(self._context, self._container)
        # Most readings are in range, and those must not cost a search.
        return exceeds(reading, strictest([former, present])) and exceeds(reading, self._limits)

    def take(self, reading: Reading, *, gap: bool) -> None:
        """Applies a reading to the container and its present contents. `gap` means that it came
        too long after the previous one."""
        context, item = self._context, self._container
        limits, is_exposed = limits_of_item(context, item), False
        if self.is_outside(reading):
            self._excursions.append(reading)
            container, exposure_ms = context.container(item), context.known(item).exposure_ms
            spans, more_ms = merge_period(
                container.outside, reading.from_ms, reading.to_ms, exposure_ms
            )
            CONTAINER.put(context.state, item, entry=replace(container, outside=spans))
            if is_exposed := any(it.goods == item for it in self._stays[:1]):
                add_exposure(context.state, item, more_ms)
        if (gap or is_exposed) and (limits := self._limits if is_exposed else limits):
            hold_if_exceeded(context, item, reading, limits, gap=gap)

    def follow(self) -> None:
        """Applies the readings that were out of range to the goods that have left the container."""
        if not self._excursions or (limits := self._limits) is None:
            return
        context, first = self._context, self._excursions[0]
        spans = [*self._known, *(Span(it.from_ms, it.to_ms) for it in self._excursions)]
        added = {self._container: context.known(self._container).exposure_ms - self._exposure_ms}
        is_cleared = bool(context.container(self._container).cleared_ms)
        for stay in (it for it in self._stays if it.goods != self._container):
            before_ms = _covered_ms(self._known, stay.since_ms, stay.until_ms)
            after_ms = _covered_ms(spans, stay.since_ms, stay.until_ms)
            if before_ms == after_ms:
                continue
            if stay.amount:
                # An amount keeps no time of its own, and only the first excursion may hold it.
                was_free = before_ms <= limits.excursion_ms_max or is_cleared
                if was_free and after_ms > limits.excursion_ms_max:
                    hold_portion(context, stay)
            else:
                found = custody(context, stay.goods)
                # The stays are outermost first, and an item inherits what its containers gain.
                more_ms = after_ms - before_ms - sum([added.get(it, 0) for it in found.containers])
                added[stay.goods] = max(more_ms, 0)
                add_exposure(context.state, stay.goods, added[stay.goods])
                is_new = not found.holds & HELD_EXCURSION
                is_held = is_new and hold_if_exceeded(context, stay.goods, first, limits, gap=False)
                if is_held and found.status != "active":
                    alert_holder(context, stay.goods)


def _covered_ms(spans: Iterable[Span], from_ms: int, to_ms: int) -> int:
    """Returns how much of a period `spans` cover. They may overlap."""
    total_ms = 0
    for start_ms, end_ms in sorted((it.from_ms, min(it.to_ms, to_ms)) for it in spans):
        total_ms += max(end_ms - max(start_ms, from_ms), 0)
        from_ms = max(from_ms, end_ms)
    return total_ms
