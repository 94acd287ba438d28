"""The temperature excursions that an event has revealed."""

from supply.view.facts import Event
from supply.view.order import position_of
from supply.view.rules.cold_chain import HostOf, limits_of
from supply.view.snapshot import Snapshot


def excursions_of(snapshot: Snapshot, event: Event) -> list[str]:
    """Returns the items and containers that an event's readings have put on hold, and the lots of
    its quantities that they found out of range."""
    if not event.readings or event.is_recording:
        return []
    tree = snapshot.tree(event.member, position_of(event) + b"\0")
    hosts = [tree.step.get(HostOf(reading.device)) for reading in event.readings]
    measured = [event.parent, *event.items, *event.outputs]
    measured.extend(host.item for host in hosts if host is not None)
    found = []
    for location in filter(None, map(tree.locate, dict.fromkeys(measured))):
        for name, item in zip(location.names, location.items, strict=True):
            numbers = {hold.number for hold in item.holds if hold.kind == "excursion"}
            if any(snapshot.fact(number).event == event.event for number in numbers):
                found.append(name)
    for quantity in event.quantities:
        limits = limits_of(tree, quantity.lot)
        if limits is not None and any(map(limits.is_exceeded_by, event.readings)):
            found.append(quantity.lot)
    return list(dict.fromkeys(found))
