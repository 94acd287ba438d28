"""Derives what an accepted event did to a member's goods, from its transaction and the state.

No rule needs this, so the state does not store it. Quantities are in millionths of a unit.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property
from sys import maxsize
from typing import Literal, NamedTuple

from ledger.schema.goods import (
    CONTAINER,
    EXPORT,
    IMPLIED,
    ITEM,
    REMARK,
    SHIPMENT,
    EventEntry,
    ItemEntry,
)
from ledger.schema.supply_fields import Status
from ledger.state import DecodedState
from ledger.supply.amounts import millionths
from ledger.supply.events.commissioning import class_of
from ledger.supply.events.steps import RETURNED, is_export, is_on_ward, rule_of
from ledger.supply.histories import next_event, numbers_between
from ledger.supply.naming import gtin_of, names_in
from ledger.supply.quality.conditions import verdict_of
from ledger.supply.queries.manifests import Load, Manifest
from ledger.supply.queries.trace import ActionAt
from ledger.supply.timeline import Timeline, time_of
from ledger.supply.usage import PIECE, by_unit

Kind = Literal[
    "expected", "arrived", "seen", "shipped", "consumed", "dispensed", "administered", "taken_in"
]
"""`seen` only says that the member had the lot. `taken_in` says that another member brought back
goods that this member had exported."""


class Movement(NamedTuple):
    """What event `number` did to a lot. The `quantity` of a return is negative. `by_serial` is true
    for packs that left the stock, or came back, under their serial numbers."""

    at_ms: int
    number: int
    kind: Kind
    lot: str
    unit: str = ""
    by_serial: bool = False
    quantity: int = 0


def date_of(event: EventEntry) -> int:
    """Returns when an event's member had its goods, which an outside supplier cannot know."""
    is_suppliers = event.vouched and rule_of(event).effect != "receive"
    return event.recorded_ms if is_suppliers else time_of(event)


class EventMovements:
    """Reads the movements of the binding event `number`, which must not have been reversed."""

    def __init__(
        self, state: DecodedState, action_at: ActionAt, number: int, event: EventEntry
    ) -> None:
        self._state, self._number, self._event = state, number, event
        self._manifest = Manifest(state, action_at, number)
        self._rule = rule_of(event)
        self.may_change = False
        """Whether the movements that were read depend on contents that a late event can correct."""
        self._at_ms = date_of(event)

    def of(self, member: str) -> Iterator[Movement]:
        """Yields the movements of a member's goods."""
        event, effect = self._event, self._rule.effect
        if effect == "void":
            yield from self._voided(member)
        elif effect == "ship" and event.receiver == member:
            yield from self._incoming()
        elif event.organization != member:
            if event.before == "exported" and effect in {"commission", "pack"}:
                yield from self._taken_in(member)
        elif is_export(event):
            yield from self._goods("shipped")
        elif effect == "ship":
            yield from self._shipment("shipped", self._number)
        elif effect in {"receive", "accept"}:
            yield from self._received()
        elif effect in {"commission", "transform"}:
            yield from self._made()
        elif effect == "finish" or event.step == "stock_taking" or verdict_of(event) == "hold":
            yield from self._ended()

    def _incoming(self) -> Iterator[Movement]:
        event = self._event
        is_own = event.organization == event.receiver and not event.vouched
        for each in self._shipment("seen" if is_own else "expected", self._number):
            # The goods may have been used before their supplier's file was captured.
            yield each._replace(at_ms=time_of(event)) if event.vouched else each

    def _ended(self) -> Iterator[Movement]:
        event, status = self._event, self._rule.status
        if status == "dispensed":
            for each in self._goods("dispensed"):
                is_gone = event.step == "retail_selling" and not each.by_serial
                yield each._replace(kind="consumed") if is_gone else each
        elif status == "administered":
            is_first_use = self._before in {"active", "decommissioned"}
            for each in self._goods("administered"):
                yield each if is_first_use else each._replace(by_serial=False)
        else:
            yield from self._taken_from_ward()
            yield from self._goods("seen")

    def _taken_from_ward(self) -> Iterator[Movement]:
        """Cancels the dispensing of the goods that a ward has written off or compounded."""
        event, action = self._event, self._manifest.action(self._event)
        is_marked = is_on_ward(action) and not event.holds_stock
        top = self._manifest.top()
        items = top.items if self._before == "dispensed" else ()
        taken = replace(
            top,
            items=tuple(it for it in items if not self._is_skipped(it)),
            amounts=top.amounts if is_marked else (),
        )
        for each in self._loaded("dispensed", taken):
            yield each._replace(quantity=-each.quantity)

    def _made(self) -> Iterator[Movement]:
        action = self._manifest.action(self._event)
        items, amounts = action.items, action.quantities
        if self._rule.effect == "transform":
            yield from self._taken_from_ward()
            yield from self._goods("consumed")
            items, amounts = action.outputs, action.output_quantities
        lots = [
            class_of(it, action.lot) for it in dict.fromkeys(map(gtin_of, names_in(items))) if it
        ]
        for lot in lots + [each.item_class for each in amounts]:
            yield Movement(self._at_ms, self._number, "arrived", lot)

    def _received(self) -> Iterator[Movement]:
        event = self._event
        if event.disposition == RETURNED:
            top = self._manifest.top()
            voided = replace(top, items=tuple(filter(self._is_undelivered, top.items)), amounts=())
            for each in self._loaded("shipped", voided):
                yield each._replace(quantity=-each.quantity)
        if event.shipment is not None:
            yield from self._shipment("arrived", event.shipment)
            return
        for each in self._goods("seen" if event.disposition == RETURNED else "arrived"):
            is_by_lot = event.disposition == RETURNED and self._is_skipped(each.lot)
            if event.before == "dispensed" or is_by_lot:
                yield each._replace(kind="dispensed", quantity=-each.quantity)
            elif event.before == "exported":
                yield each._replace(kind="shipped", quantity=-each.quantity)
            else:
                yield each

    def _voided(self, member: str) -> Iterator[Movement]:
        event = self._event
        sender, receiver = event.organization, event.receiver
        if shipment := SHIPMENT.get(self._state, event.shipment or 0):
            sender, receiver = shipment.sender, shipment.receiver
        elif sender == receiver:
            sender = self._manifest.action(event).shipper or sender
        if sender == member:
            for each in self._goods("seen" if receiver == member else "shipped"):
                yield each._replace(quantity=-each.quantity)

    def _taken_in(self, member: str) -> Iterator[Movement]:
        """Goods without serial numbers cannot be told apart, so they concern all of the lot's
        exporters. So does a pack whose exporter a later intake has overwritten."""
        state, action = self._state, self._manifest.action(self._event)
        lots = [] if action.parent else [each.item_class for each in action.quantities]
        for item in [action.parent] if action.parent else names_in(action.items):
            if (entry := ITEM.get(state, item)) and entry.lot and entry.vouch:
                later = numbers_between(
                    state, item, entry.history, self._number + 1, next_event(state)
                )
                if entry.vouch.exporter == member or any(
                    self._manifest.event(it).before == "exported" for it in later
                ):
                    lots.append(entry.lot)
        for lot in dict.fromkeys(lots):
            first = next(iter(state.scan(EXPORT.prefix_for(lot, member))), None)
            if first and first[0] < EXPORT.key(lot, member, self._number):
                yield Movement(self._at_ms, self._number, "taken_in", lot)

    def _shipment(self, kind: Kind, number: int) -> Iterator[Movement]:
        shipment = SHIPMENT.get(self._state, number)  # A repeated shipping event has none.
        self.may_change = True
        for each in shipment.shipped if shipment else ():
            amount = (millionths(each.amount), each.amount.unit) if each.amount else (0, "")
            for unit, count in by_unit(each.pieces, *amount).items():
                yield Movement(
                    self._at_ms, self._number, kind, each.item_class, unit, quantity=count
                )

    def _goods(self, kind: Kind) -> Iterator[Movement]:
        """Yields the goods that the event names, and what its containers held at the time."""
        top = self._manifest.top()
        items = [it for it in top.items if ITEM.get(self._state, it) and not self._is_skipped(it)]
        return self._loaded(kind, replace(top, items=tuple(items)))

    def _loaded(self, kind: Kind, top: Load) -> Iterator[Movement]:
        counts: Counter[tuple[str, str, bool]] = Counter()
        self.may_change |= any(CONTAINER.get(self._state, it) for it in top.items)
        for load in self._manifest.loads(top):
            for item in load.items:
                entry = ITEM.get(self._state, item)
                if entry and entry.lot and not self._is_counted_already(item, entry):
                    counts[entry.lot, "", True] += PIECE
            for each in load.amounts:
                # A dose from a serialized pack is not use, because the pack counts when it ends.
                if not (each.amount.unit and self._is_skipped(each.item_class)):
                    counts[each.item_class, each.amount.unit, False] += millionths(each.amount)
        for key, count in counts.items():
            yield Movement(self._at_ms, self._number, kind, *key, count)

    @cached_property
    def _timeline(self) -> Timeline:
        """The histories as they were when the event arrived."""
        return Timeline(self._state, before=self._number, reads_max=maxsize)

    @cached_property
    def _before(self) -> Status | None:
        """The status that the event's items had before it. `EventEntry.before` can be wrong,
        because a late event takes a ward's packs back into stock for a moment."""
        event = self._event
        items = self._manifest.top().items if event.late and event.before == "active" else ()
        lasts = (self._timeline.locate(it, self._at_ms - 1)[0] for it in items)
        is_ward = items and all(it and it.status == "dispensed" for it in lasts)
        return "dispensed" if is_ward else event.before

    def _is_counted_already(self, pack: str, entry: ItemEntry) -> bool:
        """Returns True if the event dispenses a pack whose use, write-off or return had arrived
        first. That event has counted the pack as if it had never been on a ward."""
        if self._rule.status != "dispensed" or entry.dated_ms <= self._at_ms:
            return False
        later = self._timeline.after(pack, self._at_ms)
        return any(it.is_return or it.status != "active" for it in later)

    def _is_undelivered(self, item: str) -> bool:
        """Returns True if a return voided the item's shipping. Other skips leave a remark."""
        return self._is_skipped(item) and not REMARK.get(self._state, self._number, item)

    def _is_skipped(self, name: str) -> bool:
        entry = IMPLIED.get(self._state, self._number, name)
        return entry is not None and entry.packed is None
