"""Reconstructs what a shipment contained when it was shipped, at every level of packing.

A container's entry has only totals, so its contents come from the packing events in its history.
Goods without serial numbers can be unpacked implicitly, and no event says how many. Their amounts
therefore come from the table `PACKED_AMOUNT`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from sys import maxsize
from typing import Final

from ledger.schema.goods import (
    CONTAINER,
    EMPTIED,
    EVENT,
    ITEM,
    LOT,
    EventEntry,
    History,
    SupplyCapture,
)
from ledger.schema.stock import PACKED_AMOUNT
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, ClassQuantity
from ledger.state import DecodedState, StateReader, decoded
from ledger.supply.amounts import amount_of
from ledger.supply.events.steps import rule_of
from ledger.supply.histories import newest_first, next_event, numbers_between
from ledger.supply.naming import names_in
from ledger.supply.queries.trace import ActionAt
from ledger.supply.timeline import (
    CLOCK_ERROR_MS,
    LOOK_BACK_MAX,
    READS_MAX,
    Move,
    Timeline,
    is_effective,
    time_of,
)

_TICKS: Final = 1 << 64
"""A *moment* is a time multiplied by this, plus an event's number, so no two events share one."""


class BlockMissing(LookupError):  # noqa: N818 - named like the storage errors
    """Raised if this node does not have the block of a packing or shipping event."""


@dataclass(frozen=True, slots=True)
class Load:
    """One level of a shipment's contents: the `items`, and `amounts` without serial numbers, that
    are directly inside `container`.

    `container` is "" for the shipment's top level. `events` has the numbers of the events that put
    the goods there.
    """

    container: str
    items: tuple[str, ...]
    amounts: tuple[ClassQuantity, ...]
    events: tuple[int, ...]


class Manifest:
    """Reads the goods of event number `shipping`, which is usually a shipping event."""

    def __init__(self, state: StateReader, action_at: ActionAt, shipping: int) -> None:
        self._state = decoded(state)
        self._action_at = action_at
        self._shipping = shipping
        self._loads: dict[str, Load | None] = {}
        self._rereads = _Rereads()
        self.is_uncertain = False
        """Whether the loads that were read may be inexact, because events arrived out of order.
        Clocks can be wrong, and implied unpackings are guesses."""

    def top(self) -> Load:
        """Returns the goods that the event itself names."""
        action = self.action(self.event(self._shipping))
        items = (action.parent,) if action.parent else tuple(names_in(action.items))
        return Load("", items, () if action.parent else action.quantities, (self._shipping,))

    def loads(self, top: Load | None = None) -> list[Load]:
        """Returns the top-level goods, or only those in `top`, and then each container's contents,
        outermost first. An item that is named beside its container appears only inside it."""
        top = top or self.top()
        packed = {item for each in self._inside(top) for item in each.items}
        # With false times, two containers can each seem to be in the other.
        top = replace(top, items=tuple(it for it in top.items if it not in packed) or top.items)
        return [top, *self._inside(top)]

    def event(self, number: int) -> EventEntry:
        return _event(self._state, number)

    def origin(self, name: str) -> int:
        """Returns the number of the earliest state-changing (binding) event of the item or lot
        `name` that was not reversed. This is normally the event that commissioned it."""
        numbers = numbers_between(
            self._state, name, _history(self._state, name), 0, next_event(self._state)
        )
        return next((each for each in numbers if is_effective(self.event(each))), self._shipping)

    def _inside(self, top: Load) -> Iterator[Load]:
        level = [top]
        for _ in range(NESTED_LEVELS_MAX):
            items = dict.fromkeys(item for each in level for item in each.items)
            for item in (it for it in items if it not in self._loads):
                self._loads[item] = self._load(item) if CONTAINER.get(self._state, item) else None
            level = [it for it in map(self._loads.get, items) if it and (it.items or it.amounts)]
            yield from level

    def _load(self, container: str) -> Load:
        past = _Past(self._state, container, self._shipping, self._rereads)
        packings = past.packings()
        actions = (self.action(self.event(it.number)) for it in packings)
        named = dict.fromkeys(item for action in actions for item in names_in(action.items))
        numbers = {it.number for it in packings}
        items = [it for it in named if past.has_stayed(it, numbers)]
        amounts = tuple(past.amounts())
        self.is_uncertain |= past.is_uncertain
        events = tuple(it.number for it in packings) or (self._shipping,)
        return Load(container, tuple(sorted(items)), amounts, events)

    def action(self, event: EventEntry) -> SupplyCapture:
        action = self._action_at(event.transaction, event.action_index)
        if action is None:
            raise BlockMissing
        return action


@dataclass(slots=True)
class _Rereads:
    """Limits how much of the long histories that its containers share one manifest reads again.
    It also keeps what is the same for all of them."""

    seen: set[str] = field(default_factory=set)
    left: int = READS_MAX
    events: dict[int, EventEntry] = field(default_factory=dict)
    moves: dict[tuple[str, int], Move | None] = field(default_factory=dict)
    late_ms: dict[str, int] = field(default_factory=dict)


class _Past(Timeline):
    """A timeline of the events between the last emptying of `container` and event `shipping`. Its
    moves have moments instead of times."""

    _CLOCK_ERROR = CLOCK_ERROR_MS * _TICKS

    def __init__(
        self, state: DecodedState, container: str, shipping: int, rereads: _Rereads
    ) -> None:
        super().__init__(state, before=maxsize, look_back=maxsize, reads_max=maxsize)
        self.is_uncertain = False
        self._view, self._container, self._shipping = state, container, shipping
        self._rereads, self._events, self._late_ms = rereads, rereads.events, rereads.late_ms
        self._end = self._moment(shipping)
        self._start = self._last_emptying()

    def packings(self) -> list[Move]:
        """Returns the fillings of the container that no emptying had undone, newest first."""
        emptyings = self.emptyings(self._container)
        fillings = (it for it in reversed(self.after(self._container, -1)) if it.is_filling)
        return [it for it in fillings if not self._is_followed(it, emptyings)]

    def has_stayed(self, item: str, packings: set[int]) -> bool:
        """Returns True if one of the events `packings` put `item` into the container for good."""
        entry = ITEM.get(self._state, item)
        is_idle = entry and entry.history.events[-1] < self._shipping and not self.is_uncertain
        if entry and is_idle and entry.dated_ms * _TICKS < self._end:  # Saves reading its history.
            return entry.packed is not None and entry.packed.container == self._container
        moves = (*self.after(item, -1), *self.openings(item, -1))
        exits = [it for it in moves if not it.is_rescan and it.container != self._container]
        self.is_uncertain |= any(_is_swapped(it.at_ms, self._end) for it in exits)
        own = [it for it in moves if it.number in packings and it.container]
        last = {max(own), max(own, key=lambda it: it.number)} if own else ()
        return not all(self._is_followed(it, exits, item) for it in sorted(last))

    def amounts(self) -> Iterator[ClassQuantity]:
        """Yields the goods without serial numbers that were directly in the container."""
        prefix, counts = PACKED_AMOUNT.prefix_for(self._container), Counter[str]()
        end, previous = len(PACKED_AMOUNT.key(self._container, 0, "")), 0
        for key, raw in self._view.scan(prefix):
            number = int.from_bytes(key[len(prefix) : end], "big")
            for change in PACKED_AMOUNT.decode(raw).changes:
                moment = change.at_ms * _TICKS + number
                if self._is_counted(moment):
                    counts[key[end:].decode()] += change.count
                    self.is_uncertain |= previous > self._start and _is_swapped(previous, moment)
                    previous = moment
        for name, count in sorted((+counts).items()):
            lot = LOT.get(self._state, name)
            if lot and (amount := amount_of(count, lot.unit or "")):
                yield ClassQuantity(name, amount)

    def _is_counted(self, change: int) -> bool:
        """Returns True if an amount's change at this moment was before the shipping, or its own."""
        (at_ms, number), end_ms = divmod(change, _TICKS), self._end // _TICKS
        is_swapped = _is_swapped(change, self._end)
        if not is_swapped and (change <= self._end or at_ms > end_ms):
            return change <= self._end
        event = _event(self._view, number)
        is_correction = time_of(event) != at_ms
        self.is_uncertain |= is_swapped or is_correction
        # A correction has the time of the guess that it cancels, so both must go by their times.
        if is_correction or (is_swapped and event.parent != self._container):
            return at_ms <= end_ms
        return self._precedes(change, self._end)

    def _is_followed(self, move: Move, others: Iterable[Move], *items: str) -> bool:
        return any(self._precedes(move.at_ms, it.at_ms, *items) for it in others)

    def _precedes(self, one: int, other: int, *items: str) -> bool:
        """Compares two moments. If their events arrived the other way around, and the ledger found
        nothing late about the container or `items`, it has assumed that a clock was wrong. The
        order of arrival then counts."""
        if not _is_swapped(one, other):
            return one < other
        events = [_event(self._view, it % _TICKS) for it in (one, other)]
        self.is_uncertain |= all(map(_is_change, events))
        late_ms = max(map(self._last_late_ms, (self._container, *items)))
        is_late = any(it.late for it in events) or late_ms >= min(one, other) // _TICKS
        return one < other if is_late else other < one

    def _last_late_ms(self, item: str) -> int:
        """Returns when the last late event of `item` was recorded, or -1."""
        if item not in self._late_ms:
            numbers = newest_first(self._state, item, _history(self._view, item))
            events = (_event(self._view, it) for it in numbers)
            self._late_ms[item] = next((it.recorded_ms for it in events if it.late), -1)
        return self._late_ms[item]

    def _moment(self, number: int) -> int:
        return time_of(_event(self._view, number)) * _TICKS + number

    def _last_emptying(self) -> int:
        """Returns the moment of the last emptying before the shipping, or 0. Besides unpacking,
        bringing a container back from outside the consortium empties it."""
        entry = CONTAINER.get(self._state, self._container)
        for generation in reversed(range(entry.generation if entry else 0)):
            emptied = EMPTIED.get(self._state, self._container, generation)
            if emptied and not emptied.is_refuted:
                moment = self._moment(emptied.event)
                if self._precedes(moment, self._end):
                    return moment
        return 0

    def _numbers(self, item: str, history: History) -> list[int]:
        found, rereads = list[int](), self._rereads
        is_reread = item in rereads.seen and item != self._container
        rereads.seen.add(item)
        for number in newest_first(self._state, item, history):
            event = self._events[number] = self._events.get(number) or _event(self._view, number)
            if event.recorded_ms < self._start // _TICKS:
                break  # No event happens after it is recorded.
            if is_reread and len(found) >= LOOK_BACK_MAX:
                rereads.left -= 1
                if rereads.left < 0:
                    self._cut.add(item)
                    self.is_uncertain = True
                    break
            moment = time_of(event) * _TICKS + number
            is_earlier = self._precedes(moment, self._end, item)
            if is_earlier and not self._precedes(moment, self._start, item):
                self.is_uncertain |= event.late and _is_change(event)
                found.append(number)
        return found

    def _is_carried(self, item: str, move: Move) -> bool:
        last = earlier[-1] if (earlier := self._moves[item]) else None
        is_loose = last and not (last.is_packed or last.is_rescan or last.is_filling)
        if is_loose and self._depth <= NESTED_LEVELS_MAX:  # Longer chains have their own rule.
            return False
        return super()._is_carried(item, move)

    def _move_of(self, item: str, number: int) -> Move | None:
        moves = self._rereads.moves
        if (item, number) not in moves:
            moves[item, number] = super()._move_of(item, number)
        return moves[item, number]

    def _move(self, number: int, kind: str | None, *, is_child: bool) -> Move | None:
        move = super()._move(number, kind, is_child=is_child)
        return move and move._replace(at_ms=move.at_ms * _TICKS + number)


def _is_swapped(one: int, other: int) -> bool:
    """Returns True if the later of two moments is that of the event which arrived first."""
    return (one - other) * (one % _TICKS - other % _TICKS) < 0


def _is_change(event: EventEntry) -> bool:
    """Returns False for the scans and readings that often arrive late, and rarely move contents."""
    return is_effective(event) and rule_of(event).effect not in {"observe", "receive", "accept"}


def _event(state: DecodedState, number: int) -> EventEntry:
    event = EVENT.get(state, number)
    assert event is not None, "an event in a history is missing from the state"
    return event


def _history(state: DecodedState, name: str) -> History:
    entry = ITEM.get(state, name) or LOT.get(state, name)
    assert entry is not None, "shipped goods are missing from the state"
    return entry.history
