"""Reconstructs what a shipment contained when it was shipped, at every level of packing.

A container's entry has only totals, so its contents come from the packing events in its history.
Goods without serial numbers can be unpacked implicitly, and no event says how many. Their amounts
therefore come from the table `PACKED_AMOUNT`.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from chain.errors import Rejected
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
from ledger.schema.stock import PACKED_AMOUNT, PackedChange
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, ClassQuantity
from ledger.state import StateReader, decoded
from ledger.supply.amounts import amount_of
from ledger.supply.events.steps import is_packing, rule_of
from ledger.supply.histories import next_event, numbers_between
from ledger.supply.naming import names_in
from ledger.supply.queries.trace import ActionAt, numbers_before, stays_packed
from ledger.supply.timeline import Timeline, is_effective, time_of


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

    def top(self) -> Load:
        """Returns the goods that the event itself names."""
        action = self.action(self.event(self._shipping))
        items = (action.parent,) if action.parent else tuple(names_in(action.items))
        return Load("", items, () if action.parent else action.quantities, (self._shipping,))

    def loads(self, top: Load | None = None) -> Iterator[Load]:
        """Yields the top-level goods, or only those in `top`, and then each container's contents,
        outermost first."""
        level = [top or self.top()]
        for _ in range(NESTED_LEVELS_MAX + 1):
            yield from level
            items = (item for each in level for item in each.items)
            inside = (self._load(item) for item in items if CONTAINER.get(self._state, item))
            level = [each for each in inside if each.items or each.amounts]

    def event(self, number: int) -> EventEntry:
        event = EVENT.get(self._state, number)
        assert event is not None, "an event in a history is missing from the state"
        return event

    def origin(self, name: str) -> int:
        """Returns the number of the earliest state-changing (binding) event of the item or lot
        `name` that was not reversed. This is normally the event that commissioned it."""
        numbers = numbers_between(
            self._state, name, self._history(name), 0, next_event(self._state)
        )
        return next((each for each in numbers if is_effective(self.event(each))), self._shipping)

    def _load(self, container: str) -> Load:
        items, events = dict[str, None](), list[int]()
        emptied = self._last_emptied(container)
        for number, event in self._before(container):
            if number < emptied:
                break
            if event.parent == container and is_packing(event):
                events.append(number)
                named = names_in(self.action(event).items)
                items |= dict.fromkeys(each for each in named if self._is_in(each, container))
        amounts = (
            tuple(self._amounts(container, lambda it, _: it <= self._shipping)) if events else ()
        )
        return Load(container, tuple(sorted(items)), amounts, tuple(events))

    def _amount_rows(self, container: str) -> Iterator[tuple[int, str, PackedChange]]:
        """Yields each change to a container's amounts, with its event number and lot."""
        prefix, end = PACKED_AMOUNT.prefix_for(container), len(PACKED_AMOUNT.key(container, 0, ""))
        for key, raw in self._state.scan(prefix):
            number = int.from_bytes(key[len(prefix) : end], "big")
            for change in PACKED_AMOUNT.decode(raw).changes:
                yield number, key[end:].decode(), change

    def _amounts(
        self, container: str, is_earlier: Callable[[int, int], bool]
    ) -> Iterator[ClassQuantity]:
        """Adds up the changes to a container's amounts whose event number and time `is_earlier`."""
        counts = Counter[str]()
        for number, name, change in self._amount_rows(container):
            if is_earlier(number, change.at_ms):
                counts[name] += change.count
        for name, count in sorted((+counts).items()):
            lot = LOT.get(self._state, name)
            if lot and (amount := amount_of(count, lot.unit or "")):
                yield ClassQuantity(name, amount)

    def _is_in(self, item: str, container: str) -> bool:
        """Returns whether `item` was still packed in `container` at the time of shipping."""
        entry = ITEM.get(self._state, item)
        if entry is not None and entry.history.events[-1] < self._shipping:
            return entry.packed is not None and entry.packed.container == container
        for number, event in self._before(item):
            if not stays_packed(self._state, item, number, event):
                return rule_of(event).effect == "pack" and event.parent == container
        return False

    def _last_emptied(self, container: str) -> int:
        """Returns the number of the last event before the shipping that emptied `container`, or 0.
        Besides unpacking, bringing a container back from outside the consortium empties it."""
        entry = CONTAINER.get(self._state, container)
        for generation in reversed(range(0 if entry is None else entry.generation)):
            emptied = EMPTIED.get(self._state, container, generation)
            if emptied is not None and emptied.event < self._shipping and not emptied.is_refuted:
                return emptied.event
        return 0

    def _before(self, item: str) -> Iterator[tuple[int, EventEntry]]:
        """Yields the events of `item` before the shipping event, newest first, omitting those that
        were record-only (non-binding) or have been reversed."""
        for number in numbers_before(self._state, item, self._history(item), self._shipping):
            if is_effective(event := self.event(number)):
                yield number, event

    def _history(self, name: str) -> History:
        entry = ITEM.get(self._state, name) or LOT.get(self._state, name)
        assert entry is not None, "shipped goods are missing from the state"
        return entry.history

    def action(self, event: EventEntry) -> SupplyCapture:
        action = self._action_at(event.transaction, event.action_index)
        if action is None:
            raise BlockMissing
        return action


class CorrectedManifest(Manifest):
    """A manifest that goes by event times for the containers that late events have touched.

    Once the loads are read, `is_reordered` says if there were any. Their contents can be inexact,
    because a long history is not put in order, and implied unpackings of amounts are guesses.
    """

    is_reordered = False

    def _load(self, container: str) -> Load:
        recorded, at_ms = super()._load(container), time_of(self.event(self._shipping))
        emptied = self._last_emptied(container)
        rows = [(number, it.at_ms) for number, _, it in self._amount_rows(container)]
        is_corrected = any(number > self._shipping and then < at_ms for number, then in rows)
        changes = {number for number, _ in rows if number >= emptied}
        changes.update((self._shipping,), self._since(container, emptied))
        changes.update(*(self._since(each, self._shipping) for each in recorded.items))
        if not is_corrected and not any(self._is_misplaced(each, at_ms) for each in changes):
            return recorded
        self.is_reordered = True

        def is_earlier(number: int, then_ms: int) -> bool:
            return (then_ms, number) <= (at_ms, self._shipping)

        try:
            timeline = Timeline(self._state)
            items = timeline.contents(container, at_ms)
            items = items and [it for it in items if not _was_kept(timeline, it, at_ms)]
        except Rejected:  # The container has too many events to put in order.
            items = None
        packings = [
            number
            for number in self._since(container, 0)
            if is_effective(event := self.event(number)) and is_earlier(number, time_of(event))
            if event.parent == container and is_packing(event)
        ]
        if items is None or not packings:
            return recorded
        amounts = tuple(self._amounts(container, is_earlier))
        return Load(container, tuple(sorted(items)), amounts, tuple(reversed(packings)))

    def _is_misplaced(self, number: int, at_ms: int) -> bool:
        """Returns True if an event that precedes the shipping at `at_ms` arrived late."""
        event = self.event(number)
        if not is_effective(event) or rule_of(event).effect in {"observe", "receive", "accept"}:
            return False
        if number > self._shipping:
            return time_of(event) < at_ms
        return event.late

    def _since(self, item: str, first: int) -> Iterator[int]:
        last = next_event(self._state)
        return numbers_between(self._state, item, self._history(item), first, last)


def _was_kept(timeline: Timeline, case: str, at_ms: int) -> bool:
    """Returns True if a member had picked from a case, and then passed its pallet on by `at_ms`.
    A receiver's pick does not count, because a slow clock can date it before the shipping."""
    opening, around = timeline.locate_with_openings(case, at_ms)
    moves = timeline.moves_since(case, opening.at_ms) if opening and not around else ()
    members = (it.member for it in moves if it.at_ms <= at_ms and not it.is_receipt)
    return opening is not None and opening.member in members
