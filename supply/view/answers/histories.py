"""The events of an item or lot: those that name it, and those of containers while it was inside.

A history shows what was reported. It therefore also has recordings, and the events that are parked,
withdrawn or have findings.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.naming import is_class
from supply.view.answers.stays import annulment_of, is_retracted
from supply.view.engine.keys import AFTER_ALL
from supply.view.facts import Event
from supply.view.indexes import Making, MakingLot, Naming
from supply.view.names import product_of
from supply.view.order import number_at, position_of, time_at
from supply.view.rules.events import withdrawal_of
from supply.view.rules.goods import ItemOf, Pile
from supply.view.snapshot import Snapshot

MEASURED_AMONG_MAX: Final = 512
"""How many events a scan searches for a temperature reading."""


class Entry(NamedTuple):
    """An event in a history. `event` is its number on the chain, and `number` that of its fact.

    It names `subject`, which is the traced goods at `level` 0, their container at level 1, and so
    on. An error declaration has the time of the event that it withdraws.
    """

    at_ms: int
    event: int
    subject: str
    level: int
    number: int


class _Window(NamedTuple):
    """The positions between which the traced goods were in `name`, including both."""

    name: str
    level: int = 0
    start: bytes = b""
    end: bytes = AFTER_ALL

    def covers(self, position: bytes) -> bool:
        return self.start <= position <= self.end


def history(snapshot: Snapshot, name: str) -> list[Entry]:
    """Returns the whole history of an item or lot, by event time."""
    entries: dict[int, Entry] = {}
    # The parts of a divided event repeat its containers, so only those closest to the goods count.
    wholes: dict[bytes, Entry] = {}
    for window, event in _events_around(snapshot, name):
        if event.event in entries:
            continue
        entry = Entry(event.at_ms, event.event, window.name, window.level, event.number)
        if event.whole:
            first = wholes.setdefault(event.whole, entry)
            if window.level and first is not entry and not event.readings:
                continue
        entries[entry.event] = entry
        if withdrawal := withdrawal_of(event, annulment_of(snapshot, event)):
            declaration = snapshot.fact(withdrawal).event
            entries[declaration] = entry._replace(event=declaration, number=withdrawal)
    return sorted(entries.values())


def own_numbers(snapshot: Snapshot, name: str) -> list[int]:
    """Returns the numbers of the facts of the events that name or make goods, in commit order."""
    if is_class(name):
        making = snapshot.numbers(MakingLot(product_of(name), name))
    else:
        making = snapshot.numbers(Making(name))
    return sorted({*making, *snapshot.numbers(Naming(name))})


def latest_events(snapshot: Snapshot, name: str, limit: int) -> list[int]:
    """Returns the chain's numbers of the last events that name an item or withdraw such an event,
    newest first."""
    numbers = []
    for number in own_numbers(snapshot, name):
        event = snapshot.event(number)
        numbers.append(event.event)
        if withdrawal := withdrawal_of(event, annulment_of(snapshot, event)):
            numbers.append(snapshot.fact(withdrawal).event)
    return sorted(set(numbers), reverse=True)[:limit]


def is_effective(snapshot: Snapshot, event: Event) -> bool:
    """Returns False for a recording, and for an event that was withdrawn or struck."""
    if event.is_recording or is_retracted(snapshot, event):
        return False
    return not annulment_of(snapshot, event).struck


def is_unmeasured(snapshot: Snapshot, name: str) -> bool:
    """Returns True if no temperature was ever reported for goods, or for a container while they
    were inside. Returns False if there are too many events to check."""
    if any(islice(snapshot.entries(Naming, name), MEASURED_AMONG_MAX, None)):
        return False
    for count, (_, event) in enumerate(_events_around(snapshot, name)):
        if count == MEASURED_AMONG_MAX or (event.readings and is_effective(snapshot, event)):
            return False
    return True


def _events_around(snapshot: Snapshot, name: str) -> Iterator[tuple[_Window, Event]]:
    """Yields the events of goods, and then those of their containers, level by level."""
    own = _Window(name)
    boxes = set()
    for number in own_numbers(snapshot, name):
        event = snapshot.event(number)
        yield own, event
        if event.step == "pack" and event.parent:
            boxes.add(event.parent)
    windows: list[_Window] = []
    if is_class(name):
        for box in sorted(boxes):
            windows.extend(_stays_of_quantity(snapshot, name, box))
    else:
        windows.extend(_stays_of_item(snapshot, own))
    for window in windows:
        for event in _events_during(snapshot, window):
            yield window, event
        if window.level < NESTED_LEVELS_MAX:
            windows.extend(_stays_of_item(snapshot, window))


def _stays_of_item(snapshot: Snapshot, inner: _Window) -> Iterator[_Window]:
    """Yields the stays of an item in containers, as far as they lie within its own window."""
    moves: list[tuple[bytes, object]] = []
    for position, item in snapshot.versions(ItemOf(inner.name)):
        if not moves or moves[-1][1] != item.parent:
            moves.append((position, item.parent))
    ends = [*(position for position, _ in moves), AFTER_ALL][1:]
    for (since, parent), until in zip(moves, ends, strict=True):
        start, end = max(since, inner.start), min(until, inner.end)
        if isinstance(parent, str) and start < end:
            yield _Window(parent, inner.level + 1, start, end)


def _stays_of_quantity(snapshot: Snapshot, lot: str, container: str) -> Iterator[_Window]:
    """Yields the periods in which some of a lot lay directly in a container."""
    amount, start = 0, b""
    for position, added in snapshot.additions(Pile(container, lot)):
        if not amount:
            start = position
        amount += sum(added.values())
        if not amount:
            yield _Window(container, 1, start, position)
    if amount:
        yield _Window(container, 1, start)


def _events_during(snapshot: Snapshot, window: _Window) -> Iterator[Event]:
    # An event that was tried again has taken effect later than its own position says.
    applied = set()
    for position, _ in snapshot.versions(ItemOf(window.name)):
        if window.covers(position):
            applied.add(number_at(position))
    for number in own_numbers(snapshot, window.name):
        event = snapshot.event(number)
        is_during = number in applied or window.covers(position_of(event))
        if _measures(event, window) or (is_during and _concerns_contents(event, window.name)):
            yield event


def _measures(event: Event, window: _Window) -> bool:
    """A logger is often read after the goods have left its container."""
    for reading in event.readings:
        is_too_late = window.end != AFTER_ALL and reading.from_ms > time_at(window.end)
        if reading.to_ms >= time_at(window.start) and not is_too_late:
            return True
    return False


def _concerns_contents(event: Event, container: str) -> bool:
    """Packing or unpacking other goods does not concern what is in a container."""
    if event.parent != container or event.readings or event.device_change:
        return True
    return event.step == "unpack" and not event.items and not event.quantities
