"""What has become of a single item."""

from collections.abc import Mapping
from typing import Final

from ledger.schema.supply_fields import Status
from supply.view.answers.histories import is_effective
from supply.view.facts import Event
from supply.view.indexes import Naming
from supply.view.names import product_of
from supply.view.rules.cold_chain import limits_of
from supply.view.rules.goods import State
from supply.view.rules.rows import Objection, Unapplied
from supply.view.rules.run import MOVES
from supply.view.rules.tree import Location, Tree, union, warm_times
from supply.view.snapshot import Snapshot

STATUSES: Final[Mapping[State, Status]] = {
    "active": "active",
    "way": "active",
    "dispensed": "dispensed",
    "sold": "dispensed",
    "administered": "administered",
    "consumed": "consumed",
    "destroyed": "destroyed",
    "decommissioned": "decommissioned",
    "exported": "exported",
    "lost": "decommissioned",
}
"""The status that people see for goods in each state."""


def ending_of(snapshot: Snapshot, location: Location) -> Event | None:
    """Returns the event that took an item out of circulation, unless it has been moved since."""
    moved = location.items[-1].moved
    if not moved:
        return None
    fact = snapshot.fact(moved)
    if not isinstance(fact, Event) or fact.step not in MOVES:
        return None
    if (fact.member, MOVES[fact.step].to) != (location.place.member, location.place.state):
        return None
    return fact


def doses_from(snapshot: Snapshot, name: str) -> int:
    """Returns how often a part of an item was given to a patient."""
    unapplied = {key.number for key in snapshot.row_keys(Unapplied, name)}
    doses = 0
    for event in snapshot.events(Naming(name)):
        if event.step != "dose" or event.number in unapplied or not is_effective(snapshot, event):
            continue
        findings = snapshot.row_keys(Objection, event.member, event.number, name)
        if all(finding.code != "final" for finding in findings):
            doses += 1
    return doses


def attachments_of(snapshot: Snapshot, location: Location) -> list[tuple[Event, int]]:
    """Returns an event that attaches each of an item's devices, and the device's index in it."""
    attached = {attachment.device for attachment in location.item.devices}
    if not attached:
        return []
    found = {}
    for event in snapshot.events(Naming(location.names[0])):
        if event.device_change == "attach" and is_effective(snapshot, event):
            for index, device in enumerate(event.devices):
                found[device] = (event, index)
    return [source for device, source in found.items() if device in attached]


def exposure_ms(tree: Tree, location: Location) -> int:
    """Returns the longest time that an item or any of its contents was out of range."""
    spent_ms = warm_times(union(*(item.warm for item in location.items)))
    products = map(product_of, tree.lots(location.names[0]))
    return max((spent_ms[product] for product in products), default=0)


def temperature_range(tree: Tree, name: str) -> tuple[int, int] | None:
    """Returns the strictest range of an item and its contents, or that of a lot, if any."""
    lots = [name]
    if tree.find(name) is not None:
        lots = tree.lots(name)
    found = [limits_of(tree, product) for product in set(map(product_of, lots))]
    limits = [entry for entry in found if entry is not None]
    if not limits:
        return None
    return max(entry.low_mc for entry in limits), min(entry.high_mc for entry in limits)
