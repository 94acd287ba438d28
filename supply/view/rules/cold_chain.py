"""Temperature readings, and the devices that take them."""

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import NamedTuple

from msgspec.structs import replace

from supply.view.engine.keys import Cell
from supply.view.engine.step import Step
from supply.view.facts import DeviceReport, Fact, Limits, Reading
from supply.view.names import product_of
from supply.view.rules.goods import (
    Attachment,
    Children,
    Draw,
    Draws,
    Hold,
    Leavings,
    Products,
    Shipments,
    WarmPeriod,
)
from supply.view.rules.lots import registration_of
from supply.view.rules.run import Run
from supply.view.rules.tree import Location, Tree, excursions_in, union, warmed


class Host(NamedTuple):
    """The item that a device was last attached to. `until_ms` is None while it still is."""

    item: str
    since_ms: int
    until_ms: int | None = None


class Heard(NamedTuple):
    """Until when a device has measured, according to its latest report and to the one before."""

    until_ms: int = 0
    previous_ms: int = 0


class HostOf(Cell[Host], frozen=True, tag="device"):
    device: str


class HeardFrom(Cell[Heard], frozen=True, tag="heard"):
    device: str


def limits_of(tree: Tree, name: str) -> Limits | None:
    registration = registration_of(tree.step, name, tree.number)
    return None if registration is None else registration.limits


def is_out_of_range(run: Run, lot: str) -> bool:
    """Returns whether any of the event's readings is outside the range of a lot's product."""
    if not run.event.readings:
        return False
    limits = limits_of(run, lot)
    return limits is not None and any(map(limits.is_exceeded_by, run.event.readings))


# Devices.


def change_devices(run: Run, host: str) -> None:
    """Attaches the event's devices to the item `host`, or detaches them."""
    event = run.event
    if event.device_change == "attach":
        for device in event.devices:
            _attach(run, host, device)
        return
    hold_if_silent(run, run.location(host))
    attached = [attachment.device for attachment in run.item(host).devices]
    for device in event.devices or attached:
        if device in attached:
            _detach(run, host, device)
        else:
            run.finding("device_not_attached", host)


def _attach(run: Run, host: str, device: str) -> None:
    known = run.step.get(HostOf(device))
    if known is not None and known.until_ms is None:
        if known.item != host:
            run.finding("device_attached", host)
        return
    run.step.put(HostOf(device), Host(host, run.at_ms))
    item = run.item(host)
    run.put(host, replace(item, devices=(*item.devices, Attachment(device, run.at_ms))))


def _detach(run: Run, host: str, device: str) -> None:
    known = run.step.get(HostOf(device))
    assert known is not None, "an attached device has no host"
    run.step.put(HostOf(device), known._replace(until_ms=run.at_ms))
    item = run.item(host)
    kept = tuple(attachment for attachment in item.devices if attachment.device != device)
    run.put(host, replace(item, devices=kept))


def apply_report(step: Step[Fact], report: DeviceReport) -> None:
    """Ends a device's silence. This runs at the time of its first reading, so a logger that is read
    on arrival accounts for the trip before the goods are received."""
    tree = Tree(step, report.member, report.at_ms, report.number)
    host = step.get(HostOf(report.device))
    if host is not None and host.until_ms is None:
        _hold_if_silent(tree, host.item)
    heard = step.get(HeardFrom(report.device)) or Heard()
    if report.until_ms > heard.until_ms:
        step.put(HeardFrom(report.device), Heard(report.until_ms, heard.until_ms))


def hold_if_silent(tree: Tree, location: Location) -> bool:
    """Holds an item or its containers if their devices have not reported for too long. Returns
    whether it did. Call it before goods leave, so that they take the hold with them."""
    is_held = False
    for name, item in zip(location.names, location.items, strict=True):
        if item.devices and _hold_if_silent(tree, name):
            is_held = True
    return is_held


def _hold_if_silent(tree: Tree, name: str) -> bool:
    item = tree.item(name)
    heard_ms = 0
    for attachment in item.devices:
        heard = tree.step.get(HeardFrom(attachment.device)) or Heard()
        heard_ms = max(heard_ms, heard.until_ms, attachment.since_ms)
    is_silent = False
    for product in sorted(set(map(product_of, tree.lots(name)))):
        if _is_gap(limits_of(tree, product), tree.at_ms - heard_ms):
            is_silent = True
            if not any(hold.kind == "excursion" and hold.product == product for hold in item.holds):
                tree.hold(name, Hold("excursion", tree.number, product))
    return is_silent


def _is_gap(limits: Limits | None, silence_ms: int) -> bool:
    return limits is not None and limits.gap_ms_max is not None and silence_ms > limits.gap_ms_max


# Readings.


def measure(run: Run, names: Iterable[str]) -> None:
    """Applies the event's readings to the items that their devices were attached to, and to the
    named items, which the member must have had or be watching over."""
    by_device: dict[str, list[Reading]] = {}
    for reading in sorted(run.event.readings):
        by_device.setdefault(reading.device, []).append(reading)
    for device, readings in by_device.items():
        measured = _measure_host(run, device, readings)
        for name in names:
            if name not in measured and may_report(run, name):
                _expose(run, name, _warm_periods(run, name, readings, None), set())


def may_report(run: Run, name: str) -> bool:
    """Returns whether the member's word about an item's condition counts (convention 14)."""
    location = run.locate(name)
    if location is None:
        return False
    if run.event.is_from_observer and location.place.state == "way":
        return True
    return run.standing(location) != "stranger"


def _measure_host(run: Run, device: str, readings: list[Reading]) -> list[str]:
    """Applies a device's readings to its item. Returns that item and the containers around it."""
    host = run.step.get(HostOf(device)) if device else None
    if host is None:
        return []
    until_ms = run.at_ms if host.until_ms is None else host.until_ms
    during = []
    for reading in readings:
        if reading.to_ms >= host.since_ms and (
            host.until_ms is None or reading.from_ms <= until_ms
        ):
            during.append(reading._replace(from_ms=max(reading.from_ms, host.since_ms)))
    # Only a device's own organization can report for it, which shows in what has been heard.
    heard = run.step.get(HeardFrom(device)) or Heard()
    is_own_report = heard.until_ms == max(reading.to_ms for reading in readings)
    if not during or not (is_own_report or may_report(run, host.item)):
        return []
    previous_ms = None
    if is_own_report:
        previous_ms = max(heard.previous_ms, host.since_ms)
    periods = _warm_periods(run, host.item, during, previous_ms)
    _expose(run, host.item, periods + _gaps(run, host.item, during), set())
    return run.location(host.item).names


def _limits_in(run: Run, name: str) -> dict[str, Limits]:
    """Returns the limits of an item's product, and of all that have ever been packed into it."""
    products = {*run.step.sums(Products(name)), product_of(run.item(name).lot)}
    found = {product: limits_of(run, product) for product in sorted(products)}
    return {product: limits for product, limits in found.items() if limits is not None}


def _warm_periods(
    run: Run, name: str, readings: list[Reading], previous_ms: int | None
) -> list[WarmPeriod]:
    """Returns the periods in which one device's sorted readings were out of range. A reading for
    an instant stands for the time since the one before, or since `previous_ms`. If neither is
    known, the goods may have been warm for any time."""
    periods = []
    for product, limits in _limits_in(run, name).items():
        since_ms = previous_ms
        for reading in readings:
            from_ms, allowed_ms = reading.from_ms, limits.excursion_ms_max
            if reading.from_ms == reading.to_ms and since_ms is None:
                allowed_ms = 0
            elif reading.from_ms == reading.to_ms and since_ms is not None:
                from_ms = min(from_ms, since_ms)
            if limits.is_exceeded_by(reading):
                periods.append(WarmPeriod(product, from_ms, reading.to_ms, allowed_ms, run.number))
            since_ms = reading.to_ms
    return periods


def _gaps(run: Run, name: str, readings: list[Reading]) -> list[WarmPeriod]:
    """Returns the pauses between an attached device's sorted readings that are too long."""
    gaps = []
    for product, limits in _limits_in(run, name).items():
        heard_ms = readings[0].to_ms
        for reading in readings[1:]:
            if _is_gap(limits, reading.from_ms - heard_ms):
                gaps.append(WarmPeriod(product, heard_ms, reading.from_ms, 0, run.number))
            heard_ms = max(heard_ms, reading.to_ms)
    return gaps


def _expose(run: Run, name: str, periods: list[WarmPeriod], seen: set[str]) -> None:
    """Adds warm periods to an item, and to all that has left it since they began."""
    item = run.find(name)
    if not periods or item is None or name in seen:
        return
    seen.add(name)
    run.write(name, warmed(item, periods))
    for container in _containers_in(run, name):
        for leaving in run.step.sums(Leavings(container)):
            _expose(run, leaving.name, _until(periods, leaving.at_ms), seen)
        known = run.item(container).warm
        spoiled = [
            draw
            for draw in run.step.sums(Draws(container))
            if _spoils(draw.lot, _until(periods, draw.at_ms), _until(known, draw.at_ms))
        ]
        _stop_with_receivers(run, spoiled)


def _stop_with_receivers(run: Run, draws: list[Draw]) -> None:
    """Stops each lot at the member that drew it, and wherever it has gone since (convention 11)."""
    pending = [(draw.at_ms, draw.member, draw.lot) for draw in draws]
    heapify(pending)
    stopped = set()
    while pending:
        # A member's earliest time comes first, and covers its later ones.
        since_ms, member, lot = heappop(pending)
        if (member, lot) in stopped:
            continue
        stopped.add((member, lot))
        run.stop(member, lot)
        for shipment in run.step.sums(Shipments(member, lot)):
            if shipment.at_ms >= since_ms:
                heappush(pending, (shipment.at_ms, shipment.receiver, lot))


def _containers_in(run: Run, name: str) -> list[str]:
    """Returns an item if it is a container, and all containers inside it."""
    if not run.item(name).levels:
        return []
    containers = [name]
    for container in containers:
        if run.item(container).levels > 1:
            children = run.step.sums(Children(container))
            containers.extend(child for child in children if run.item(child).levels)
    return containers


def _until(periods: Iterable[WarmPeriod], end_ms: int) -> list[WarmPeriod]:
    """Returns the parts of warm periods that lie before a time."""
    begun = [period for period in periods if period.from_ms < end_ms]
    return [period._replace(to_ms=min(period.to_ms, end_ms)) for period in begun]


def _spoils(lot: str, new: list[WarmPeriod], known: list[WarmPeriod]) -> bool:
    """Returns whether new warm periods concern a lot, and all together are too much for it."""
    if not any(lot.startswith(period.product) for period in new):
        return False
    return any(hold.covers(lot) for hold in excursions_in(union(new, known)))
