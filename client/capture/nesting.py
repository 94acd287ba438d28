"""Finds out which containers the items of an event are in, so that it can be divided."""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping

from client.capture.parts import Around, items_of, outline_of
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.events.steps import keeps_packed, rule_of
from ledger.supply.events.wellformed import ITEM_BYTES_MAX
from supply.epcis.events import Event
from supply.epcis.facts import ledger_name
from supply.epcis.keys import Identifier

_Keys = Mapping[str, bytes | None]


class Nesting:
    """How goods are packed in the view, or will be after the events passed to `expect`. Its
    methods take the product `keys` that hide serial numbers."""

    def __init__(self, containers_of: Callable[[list[str]], Awaitable[list[str | None]]]) -> None:
        self._containers_of = containers_of
        self._packed: dict[str, tuple[str, int] | None] = {}
        """Each item's container, and how many expected emptyings preceded the packing."""
        self._emptyings = Counter[str]()

    async def around(self, items: list[Identifier], keys: _Keys) -> Around:
        """Returns the containers among `items` that each of them is in."""
        if None in keys.values():
            return {}  # A lookup would reveal hidden serial numbers to the node.
        named = {ledger_name(identifier, keys.get): identifier for identifier in items}
        await self._load(named)
        return {
            item: [
                named[container]
                for container in reversed(self._containers(name))
                if container in named
            ]
            for name, item in named.items()
        }

    async def expect(self, event: Event, keys: _Keys) -> None:
        """Notes what `event` will pack or unpack, including the items that it picks from cases."""
        rule = rule_of(outline_of(event))
        if event.error_declaration or rule.effect in {"commission", "observe", "receive", "accept"}:
            return
        if None in keys.values():
            return  # The event will be rejected.
        names = {ledger_name(identifier, keys.get) for identifier in items_of(event)}
        parent, place = ledger_name(event.parent, keys.get) if event.parent else "", None
        if rule.effect == "pack":
            place = parent, self._emptyings[parent]
        elif rule.effect == "unpack" and not (names or event.child_quantities):
            self._emptyings[parent] += 1
        elif rule.effect != "unpack" and parent:
            names = {parent}
        may_stay = keeps_packed(rule.effect, rule.status)
        await self._load(names)
        for name, containers in [(name, self._containers(name)) for name in names]:
            is_repeat = place is not None and self._packed.get(name) == place
            if not (is_repeat or (may_stay and names.intersection(containers))):
                self._packed |= {**dict.fromkeys(containers), name: place}

    async def _load(self, names: Collection[str]) -> None:
        """Looks up those of `names` and of the containers around them that are not known yet."""
        for _ in range(NESTED_LEVELS_MAX):
            new = [
                name for name in names if name not in self._packed and len(name) <= ITEM_BYTES_MAX
            ]
            if new:
                containers = await self._containers_of(new)
                for name, container in zip(new, containers, strict=False):
                    self._packed[name] = (container, 0) if container else None
            names = {place[0] for name in names if (place := self._packed.get(name))}

    def _containers(self, name: str) -> list[str]:
        """Returns the containers around an item, innermost first."""
        found = []
        for _ in range(NESTED_LEVELS_MAX):
            place = self._packed.get(name)
            if place is None or place[1] != self._emptyings[place[0]]:
                break
            found.append(name := place[0])
        return found
