"""Reconstructs what a shipment contained when it was shipped, at every level of packing.

A container's entry has only totals, so its contents come from the packing events in its history.
Goods without serial numbers can be unpacked implicitly, and no event says how many. Their amounts
therefore come from the container's entry, provided that it is unchanged since the shipping.
"""

from collections.abc import Iterator
from dataclasses import dataclass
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
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, ClassQuantity
from ledger.state import StateReader, decoded
from ledger.supply.amounts import amount_of, millionths
from ledger.supply.events.steps import rule_of
from ledger.supply.naming import names_in
from ledger.supply.queries.trace import (
    ActionAt,
    is_effective,
    numbers_before,
    numbers_between,
    stays_packed,
)

_KEEPS_AMOUNTS: Final = ("receive", "accept", "observe")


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
    """Reads the contents of the shipment that event number `shipping` began."""

    def __init__(self, state: StateReader, action_at: ActionAt, shipping: int) -> None:
        self._state = decoded(state)
        self._action_at = action_at
        self._shipping = shipping

    def loads(self) -> Iterator[Load]:
        """Yields the top-level goods, and then each container's contents, outermost first."""
        action = self._action(self.event(self._shipping))
        items = (action.parent,) if action.parent else tuple(names_in(action.items))
        level = [Load("", items, () if action.parent else action.quantities, (self._shipping,))]
        for _ in range(NESTED_LEVELS_MAX + 1):
            yield from level
            inside = (self._load(item) for each in level for item in each.items)
            level = [each for each in inside if each.items or each.amounts]

    def event(self, number: int) -> EventEntry:
        event = EVENT.get(self._state, number)
        assert event is not None, "an event in a history is missing from the state"
        return event

    def origin(self, name: str) -> int:
        """Returns the number of the earliest state-changing (binding) event of the item or lot
        `name` that was not reversed. This is normally the event that commissioned it."""
        numbers = numbers_between(self._state, name, self._history(name), 0, self._shipping)
        return next((each for each in numbers if is_effective(self.event(each))), self._shipping)

    def _load(self, container: str) -> Load:
        items, counts, events = dict[str, None](), dict[tuple[str, str], int](), list[int]()
        emptied = self._last_emptied(container)
        for number, event in self._before(container):
            if number < emptied:
                break
            effect = rule_of(event).effect
            if event.parent != container or effect not in ("pack", "unpack"):
                continue
            action = self._action(event)
            if effect == "pack":
                events.append(number)
                packed = (each for each in names_in(action.items) if self._is_in(each, container))
                items |= dict.fromkeys(packed)
            for each in action.quantities:
                key, sign = (each.item_class, each.amount.unit), 1 if effect == "pack" else -1
                counts[key] = counts.get(key, 0) + sign * millionths(each.amount)
        entry = CONTAINER.get(self._state, container)
        if entry is not None and self._is_unchanged(container):
            counts = {
                (each.item_class, each.amount.unit): millionths(each.amount)
                for each in entry.loose
                if each.amount is not None
            }
        amounts = (
            ClassQuantity(lot, amount)
            for (lot, unit), count in sorted(counts.items())
            if count > 0 and (amount := amount_of(count, unit))
        )
        return Load(container, tuple(sorted(items)), tuple(amounts), tuple(events))

    def _is_unchanged(self, container: str) -> bool:
        """Returns whether `container` has only been received or observed since the shipping."""
        history = self._history(container)
        first, last = self._shipping + 1, history.events[-1]
        later = map(self.event, numbers_between(self._state, container, history, first, last))
        return all(rule_of(each).effect in _KEEPS_AMOUNTS for each in later if each.binding)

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
            if emptied is not None and emptied.event < self._shipping:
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

    def _action(self, event: EventEntry) -> SupplyCapture:
        action = self._action_at(event.transaction, event.action_index)
        if action is None:
            raise BlockMissing
        return action
