"""Derives the events that set aside what a supplier's file makes and does not ship.

A supplier often reports a whole batch, and ships only a part. The other items go on hold. The rest
of a loose quantity is written off, because a hold could not tell it from the goods that did arrive.
A later file that ships such goods releases them, or takes them back. Each event's ID derives from
one in the file, so files that repeat an event count it once.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import count, groupby
from typing import Final, NamedTuple

from msgspec.structs import replace

from chain.exact_json import Number, Value, canonical
from client.capture.duplicates import namesakes_of
from client.capture.ledger import Ledger
from client.capture.parts import derived_id, items_of, parts_of
from client.capture.planning import PlannedEvent
from client.committed_events import only_event
from ledger.supply.events.steps import RETURNED, SURPLUS, rule_of
from supply.epcis.events import Event, Quantity
from supply.epcis.identifiers import Identifier, as_digital_link

_CONTEXT: Final = "https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld"
_ANY_ITEM: Final = "https://id.gs1.org/00/000000000000000000"
"""Makes an event valid of which only the ID matters."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_HOLD: Final[Mapping[str, Value]] = {"action": "OBSERVE", "bizStep": "holding"}
_RELEASE: Final[Mapping[str, Value]] = {
    "action": "OBSERVE",
    "bizStep": "inspecting",
    "disposition": "available",
}
_WRITE_OFF: Final[Mapping[str, Value]] = {
    "action": "DELETE",
    "bizStep": "decommissioning",
    "disposition": "unknown",
}
_FOUND: Final[Mapping[str, Value]] = {
    "action": "OBSERVE",
    "bizStep": "receiving",
    "disposition": RETURNED,
    "persistentDisposition": {"set": [SURPLUS]},
}


class _Lot(NamedTuple):
    name: Identifier
    unit: str

    def listed(self, amount: Decimal) -> dict[str, Value]:
        """Returns the field of an event that names an `amount` of the lot."""
        quantity: dict[str, Value] = {
            "epcClass": as_digital_link(self.name),
            "quantity": Number(f"{amount:f}"),
        }
        if self.unit:
            quantity["uom"] = self.unit
        return {"quantityList": [quantity]}


class _Step(NamedTuple):
    """An event of the file, with its effect."""

    planned: PlannedEvent
    event: Event
    effect: str

    def amounts(self) -> dict[_Lot, Decimal]:
        """Returns the quantities that it makes or moves. A shipped parent already has its own."""
        if self.effect == "ship" and self.event.parent:
            return {}
        return _totals((*self.event.quantities, *self.event.child_quantities))


class _Change(NamedTuple):
    """What a step adds to the quantity of a lot that is neither packed nor shipped."""

    step: _Step
    amount: Decimal


async def unshipped_events(ledger: Ledger, intake: Sequence[PlannedEvent]) -> list[PlannedEvent]:
    """Returns the events to capture after all those of a supplier's file. Other files have none."""
    if not intake[0].is_intake:
        return []
    steps = await ledger.in_thread(lambda: list(_steps(intake)))
    derived = []
    for step in steps:
        if step.planned.declares_error:
            derived += await _withdrawals(ledger, step)
    standing = [step for step in steps if not step.planned.is_declared]
    if not any(step.effect == "ship" for step in standing):
        return derived  # The goods are opening stock.
    left = await ledger.in_thread(lambda: _Leftovers(standing))
    derived += await _releases(ledger, left)
    for source, items in left.items():
        derived += await _holds(ledger, source, items, left.end_ms)
    for lot, changes in left.changes.items():
        derived += await _write_offs(ledger, lot, changes, left.end_ms)
    return derived


def _steps(intake: Sequence[PlannedEvent]) -> Iterator[_Step]:
    for planned in intake:
        if planned.binding:
            event = planned.parsed()
            yield _Step(planned, event, rule_of(planned.outline(event)).effect)


def _totals(quantities: Sequence[Quantity]) -> dict[_Lot, Decimal]:
    totals = defaultdict[_Lot, Decimal](Decimal)
    for quantity in quantities:
        if quantity.quantity is not None:  # Otherwise, the capture refuses the event.
            totals[_Lot(quantity.epc_class, quantity.uom)] += quantity.quantity
    return totals


class _Leftovers:
    """Follows a file's goods to its end, at `end_ms`."""

    def __init__(self, steps: Sequence[_Step]) -> None:
        self.end_ms = max(step.event.event_time_ms for step in steps)
        self.changes = defaultdict[_Lot, list[_Change]](list)
        self.shippings: list[tuple[PlannedEvent, list[Identifier]]] = []
        """Each shipping with its items, including those in containers."""
        self._sources: dict[Identifier, PlannedEvent] = {}
        """The first event that makes or fills each item."""
        self._placed: set[Identifier] = set()
        """The items that are shipped, or in a container."""
        self._children = defaultdict[Identifier, set[Identifier]](set)
        self._packed = defaultdict[Identifier, dict[_Lot, Decimal]](lambda: defaultdict(Decimal))
        for step in steps:
            self._apply(step)

    def items(self) -> Iterator[tuple[PlannedEvent, list[Identifier]]]:
        """Yields the outermost items that are not shipped, by their source. Their contents share
        their hold."""
        left = (item for item in self._sources if item not in self._placed)
        for source, items in groupby(left, self._sources.__getitem__):
            yield source, list(items)

    def shipped_sources(self) -> list[PlannedEvent]:
        """Returns the events that make or fill the shipped items."""
        shipped = (item for _, items in self.shippings for item in items)
        sources = filter(None, map(self._sources.get, shipped))
        return list({source.id: source for source in sources}.values())

    def _with_contents(self, items: Iterable[Identifier]) -> list[Identifier]:
        found = list(dict.fromkeys(items))
        seen = set(found)
        for item in found:
            children = self._children.get(item, set()) - seen
            seen |= children
            found += children
        return found

    def _apply(self, step: _Step) -> None:
        parent, items = step.event.parent, items_of(step.event)
        if step.effect == "commission":
            for item in items:
                self._sources.setdefault(item, step.planned)
            self._change(step, sign=1)
        elif step.effect == "ship":
            shipped = list(filter(None, (parent, *items)))
            self._placed.update(shipped)
            self.shippings.append((step.planned, self._with_contents(shipped)))
            self._change(step, sign=-1)
        elif step.effect == "pack" and parent:
            self._sources.setdefault(parent, step.planned)
            self._placed.update(items)
            self._children[parent].update(items)
            self._change(step, sign=-1)
            for lot, amount in step.amounts().items():
                self._packed[parent][lot] += amount
        elif step.effect == "unpack" and parent:
            self._unpack(step, parent)

    def _change(self, step: _Step, *, sign: int) -> None:
        for lot, amount in step.amounts().items():
            self.changes[lot].append(_Change(step, sign * amount))

    def _unpack(self, step: _Step, parent: Identifier) -> None:
        items, amounts = set(items_of(step.event)), step.amounts()
        if not items and not amounts:
            items, amounts = set(self._children[parent]), dict(self._packed[parent])
        self._placed -= items
        self._children[parent] -= items
        for lot, amount in amounts.items():
            if taken := min(amount, self._packed[parent][lot]):
                self._packed[parent][lot] -= taken
                self.changes[lot].append(_Change(step, taken))


async def _holds(
    ledger: Ledger, source: PlannedEvent, items: list[Identifier], at_ms: int
) -> list[PlannedEvent]:
    holds = await ledger.in_thread(lambda: _of_items(source, "hold", at_ms, _HOLD, items))
    earlier = await _captured(ledger, holds[0])
    if earlier is not None and earlier.event_time_ms != at_ms:
        return []  # Another file has held the rest, and may have shipped these items.
    return holds


async def _releases(ledger: Ledger, left: _Leftovers) -> list[PlannedEvent]:
    """Releases the shipped items that an earlier file has held. A release has the time of that
    hold, so it does not end a report of damage since."""
    held_ms: dict[Identifier, int] = {}
    for source in await ledger.in_thread(left.shipped_sources):
        for _, hold in await _captured_parts(ledger, source, "hold"):
            held_ms |= dict.fromkeys(hold.epcs, hold.event_time_ms)
    releases = []
    for shipping, items in left.shippings:
        if held := sorted(held_ms.keys() & items, key=as_digital_link):
            at_ms = max(held_ms[item] for item in held)
            divide = partial(_of_items, shipping, "release", at_ms, _RELEASE, held)
            releases += await ledger.in_thread(divide)
    return releases


async def _write_offs(
    ledger: Ledger, lot: _Lot, changes: Sequence[_Change], at_ms: int
) -> list[PlannedEvent]:
    making = next((step for step, _ in changes if step.effect == "commission"), None)
    if making is None:
        return []
    if earlier := await _captured(ledger, _namesake(making, lot)):
        return await _after_write_off(ledger, lot, changes, earlier.event_time_ms)
    left = sum((change.amount for change in changes), Decimal())
    return [_of_lot(making, lot, at_ms, _WRITE_OFF, left)] if left > 0 else []


async def _after_write_off(
    ledger: Ledger, lot: _Lot, changes: Sequence[_Change], settled_ms: int
) -> list[PlannedEvent]:
    """Keeps the loose quantity of a lot at zero, after an earlier file has written it off as of
    `settled_ms`. Each later change gets an event of its own, because any file may repeat it."""
    derived = []
    for step, amount in changes:
        at_ms = step.event.event_time_ms
        if at_ms <= settled_ms:
            continue
        if amount < 0:
            derived.append(_of_lot(step, lot, at_ms - 1, _FOUND, -amount))
        elif earlier := await _captured(ledger, _namesake(step, lot)):
            settled_ms = earlier.event_time_ms
        else:
            derived.append(_of_lot(step, lot, at_ms, _WRITE_OFF, amount))
    return derived


async def _withdrawals(ledger: Ledger, declaration: _Step) -> list[PlannedEvent]:
    """Declares a withdrawn event's releases, and what its quantities gave, an error too."""
    captured = await _captured_parts(ledger, declaration.planned, "release")
    for lot in declaration.amounts():
        derived = _namesake(declaration, lot)
        if stored := await _captured(ledger, derived):
            captured.append((derived, stored))
    declared = declaration.event.raw["errorDeclaration"]
    assert isinstance(declared, dict), "a valid error declaration is an object"
    error: Value = {"declarationTime": declared["declarationTime"]}
    withdrawals = []
    for derived, stored in captured:
        document = canonical({**stored.raw, "@context": [_CONTEXT], "errorDeclaration": error})
        withdrawals.append(replace(derived, document=document, declares_error=True))
    return withdrawals


def _of_items(
    source: PlannedEvent,
    label: str,
    at_ms: int,
    fields: Mapping[str, Value],
    items: Sequence[Identifier],
) -> list[PlannedEvent]:
    """Returns as many numbered events as the `items` need."""

    def numbered(number: int, listed: Sequence[Identifier]) -> PlannedEvent:
        links = list[Value](map(as_digital_link, listed))
        return _derived(source, f"{label} {number}", at_ms, {**fields, "epcList": links})

    parts = parts_of(numbered(0, items).parsed())
    return [numbered(number, only_event(part).epcs) for number, (_, part) in enumerate(parts)]


async def _captured_parts(
    ledger: Ledger, source: PlannedEvent, label: str
) -> list[tuple[PlannedEvent, Event]]:
    """Returns each event that the chain has from `_of_items`, after one with its ID."""
    found = []
    for number in count():
        namesake = _derived(source, f"{label} {number}", 0, {**_HOLD, "epcList": [_ANY_ITEM]})
        stored = await _captured(ledger, namesake)
        if stored is None:
            break
        found.append((namesake, stored))
    return found


def _namesake(source: _Step, lot: _Lot) -> PlannedEvent:
    """Returns an event with the ID and the readers of whatever `source` has given for a lot."""
    return _of_lot(source, lot, 0, _WRITE_OFF, Decimal(1))


def _of_lot(
    source: _Step, lot: _Lot, at_ms: int, fields: Mapping[str, Value], amount: Decimal
) -> PlannedEvent:
    label = f"{lot.name.text} {lot.unit}"
    return _derived(source.planned, label, at_ms, {**fields, **lot.listed(amount)})


def _derived(
    source: PlannedEvent, label: str, at_ms: int, fields: Mapping[str, Value]
) -> PlannedEvent:
    """Returns the member's own event with `fields`. Its ID depends on `source` and `label`."""
    event_id = derived_id(source.id, f"unshipped {label}")
    moment = _EPOCH + timedelta(milliseconds=at_ms)
    time = {"eventTime": moment.isoformat(timespec="milliseconds"), "eventTimeZoneOffset": "+00:00"}
    head: dict[str, Value] = {"@context": [_CONTEXT], "type": "ObjectEvent", "eventID": event_id}
    document = canonical({**head, **time, **fields})
    return PlannedEvent(
        source.index,
        event_id,
        document,
        binding=True,
        visibility="parties",
        tags=(),
        place=source.place,
    )


async def _captured(ledger: Ledger, derived: PlannedEvent) -> Event | None:
    """Returns the event that the chain has under the ID of `derived`, if any."""
    for stored in await namesakes_of(ledger, derived, derived.id):
        if stored.document is not None:
            return only_event(stored.document)
    return None
