"""Restocks goods that a member dispensed, wrote off or shipped out of the consortium.

The event has business step `receiving` and disposition `returned`. A member gets back at most what
left its own stock in these ways (invariants 10 and 13 of docs/ledger.md). A recall still finds a
patient who was given the goods, and a dispensed pack counts as used, so it cannot be sold.
"""

from typing import Final

from msgspec.structs import replace

from ledger.authority import organization_of
from ledger.schema.goods import EXPORT_RETURN, HELD_BY_EVENT, DispensingEntry, EventEntry, ItemEntry
from ledger.schema.stock import CardLine, DoseLine
from ledger.schema.supply_fields import Status
from ledger.supply.amounts import amount_of, millionths
from ledger.supply.cards import balance_at, dispensed_after
from ledger.supply.custody import custody_of
from ledger.supply.events.delivering import note_arrival
from ledger.supply.events.event_context import DISPENSER_ROLES, EventContext
from ledger.supply.events.steps import RETURNED, SURPLUS, WARD
from ledger.supply.events.vouching import break_up
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import doses_at, ended, note_doses
from ledger.supply.packed_amounts import containers_at, update_index
from ledger.supply.quality.conditions import is_defect_write_off, is_release
from ledger.supply.quality.holds import place_hold
from ledger.supply.tallies import Tally
from ledger.supply.timeline import events_of, time_of

_RETURNED_FROM: Final[tuple[Status, ...]] = ("dispensed", "decommissioned")
"""When goods without serial numbers are returned within an organization, they are deducted from its
totals of goods with these statuses, in this order."""
RETURNABLE: Final[tuple[Status, ...]] = ("decommissioned", "dispensed", "exported")
"""The final statuses that a return can end. When a stock count finds extra goods, they are deducted
from these totals, starting with the one most likely to have been recorded in error."""


class Restock:
    """Collects the dispensed, written-off or exported goods that a return event puts back in
    stock."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self.is_return = context.action.disposition == RETURNED
        self._order = RETURNABLE if SURPLUS in context.action.conditions else _RETURNED_FROM
        if context.action.vouched:
            self._order = ("exported",)
        elif WARD in context.action.conditions:
            self._order = ("dispensed",)
        self.may_be_shipped = self._order == _RETURNED_FROM
        """False for a surplus, or the return of a named ward or an outside customer."""
        role = organization_of(context.state, context.organization).role
        self.may_await_dispensing = context.action.may_wait and role in DISPENSER_ROLES
        """True if the goods may come from a ward whose dispensing event has yet to arrive."""
        self._taken = Tally()
        self._carried: dict[Status, Tally] = {}
        self.sources: dict[Status, None] = {}
        """The statuses that the goods had."""

    def allows(self, entry: ItemEntry) -> bool:
        """Returns True if the event is a return, and its organization itself dispensed, wrote off
        or exported the unpacked item `entry`, so that the item can come back into stock."""
        is_ours = entry.custodian == self._context.organization
        return self.is_return and is_ours and entry.status in RETURNABLE

    def take(self, item: str, entry: ItemEntry) -> None:
        """Puts a returned item and its contents back in stock. The caller must first check that the
        item may come back (`Restock.allows`)."""
        context = self._context
        if entry.status == "decommissioned":
            hold_if_defective(context, item)
            entry = context.known(item)
        context.tally(item, entry, self._carried.setdefault(entry.status, Tally()))
        self.sources[entry.status] = None
        uses = entry.uses + (entry.status == "dispensed")
        context.write(item, replace(entry, status="active", uses=uses))

    def take_amount(self, item_class: str, wanted: int, unit: str) -> int:
        """Restocks up to `wanted` millionths of `unit` of a lot, from what the member dispensed,
        wrote off or shipped out of the consortium. Returns the amount restocked."""
        context, found = self._context, 0
        for status in self._order:
            source = ended(context.organization, status)
            part = self.free(item_class, status, wanted - found)
            amount = amount_of(part, unit)
            if amount is not None:
                tally = Tally()
                tally.add_amount(item_class, amount)
                if status == "exported":
                    note_arrival(context, context.organization, source, item_class, part)
                context.moves.move_loose(tally, source, context.organization)
                context.note_issued(status, tally, -1)
                self._taken.add_amount(item_class, amount)
                self.sources[status] = None
                found += part
                if status == "decommissioned":
                    HoldLog(context.state, item_class, context.organization).forget_releases()
        return found

    def free(self, lot: str, status: Status, wanted: int) -> int:
        """Returns how much of the `wanted` amount can come back from the goods with `status`. Opens
        dispensed containers as needed, since a ward returns what is left of a case."""
        context, member = self._context, self._context.organization
        source = ended(member, status)
        there, loose = context.moves.after(context.state, lot, source)
        if status == "decommissioned" and self.may_be_shipped and context.action.may_wait:
            loose -= context.card(member, lot).lost  # Late events may yet explain a count's loss.
        if status != "dispensed":
            return max(min(wanted, loose), 0)
        card, at_ms = context.card(member, lot), context.action.event_time_ms
        later = dispensed_after(card, at_ms) if self.may_await_dispensing else 0
        wanted = min(wanted, there - later - balance_at(card, at_ms).drawn)
        if wanted > 0:
            open_dispensed(context, lot, wanted + later, only_plain=self.may_await_dispensing)
        return max(min(wanted, context.moves.after(context.state, lot, source)[1]), 0)

    def close(self) -> None:
        """Moves the returned items from totals such as `dispensed` back into the member's stock."""
        context = self._context
        for status, tally in self._carried.items():
            context.moves.carry(tally, ended(context.organization, status), context.organization)
        context.check_lots(sum(len(tally.classes()) for tally in self._carried.values()))
        self._taken.add(self._carried.get("exported", Tally()).contents())
        for each in self._taken.contents() if context.action.vouched else ():
            if each.amount is not None:
                key = each.item_class, context.organization, context.number
                EXPORT_RETURN.put(context.state, *key, entry=DispensingEntry(0, each.amount))


def hold_if_defective(context: EventContext, item: str) -> None:
    """Holds an item that comes back if it `is_defective`. Its write-off places no hold itself,
    because that would block late events."""
    if is_defective(context, item):
        place_hold(context.state, item, HELD_BY_EVENT)


def is_defective(context: EventContext, item: str) -> bool:
    """Returns True if an item was, or may have been, written off as unusable and not released."""
    events = events_of(context.state, item)
    return events is None or has_defect(events, context.organization)


def has_defect(events: list[EventEntry], member: str) -> bool:
    """Returns True if an item's `events` write it off as unusable, and `member` has not released it
    since."""
    released = (time_of(it) for it in events if is_release(it) and it.organization == member)
    released_ms = max(released, default=-1)
    return any(is_defect_write_off(it) and time_of(it) >= released_ms for it in events)


def complete_return(context: EventContext, member: str, lot: str, line: CardLine) -> None:
    """Gives a ward's return the goods that its card `line` awaits, as far as the wards have any."""
    if member != context.organization:
        return
    source = ended(member, "dispensed")
    wanted = min(line.awaited, balance_at(context.card(member, lot), line.at_ms).ward)
    update_index(context.state)  # The event itself may have dispensed a container.
    open_dispensed(context, lot, wanted)
    if part := min(wanted, context.moves.after(context.state, lot, source)[1]):
        context.moves.move_loose(context.goods(lot, part), source, member)
        context.note(member, lot, CardLine(line.at_ms, awaited=-part))
        context.settle(line.at_ms, is_correction=True)


def open_dispensed(
    context: EventContext, lot: str, wanted: int, spared: str = "", *, only_plain: bool = False
) -> None:
    """Opens containers that the member has dispensed, other than `spared`, until `wanted`
    millionths of a lot are unpacked on its wards. `only_plain` spares those that have items or are
    inside others, because a late dispensing could not undo their opening."""
    member, opened = context.organization, list[str]()
    source = ended(member, "dispensed")
    _, loose = context.moves.after(context.state, lot, source)
    for item, count in containers_at(context.state, lot, source) if loose < wanted else ():
        found = custody_of(context.state, item)
        is_free = found is not None and found.status == "dispensed" and not found.holds
        if found and only_plain and (found.containers or context.container(item).children):
            continue
        if found and is_free and spared not in (item, *found.containers):
            opened += (*reversed(found.containers), item)
            if (loose := loose + count) >= wanted:
                break
    for item in opened:
        break_up(context, item, member, "dispensed")


def reverse_restock(context: EventContext, before: Status) -> None:
    """Reverses a return to stock: gives the goods the status that they had `before`, such as
    `dispensed`."""
    tally = Tally()

    def give_up(item: str) -> None:
        entry = context.in_hand(item)
        context.tally(item, entry, tally)
        uses = max(entry.uses - (before == "dispensed"), 0)
        context.write(item, replace(entry, status=before, uses=uses))

    context.each_subject(give_up)
    target = ended(context.organization, before)
    context.moves.carry(tally, context.organization, target)
    loose = context.amounts(check_held=False)
    context.moves.move_loose(loose, context.organization, target)
    context.note_issued(before, loose, 1)


def return_by_lot(context: EventContext) -> None:
    """Restocks serialized packs that were dispensed by lot and come back by lot, or reverses that
    for an error declaration."""
    action = context.action
    if context.rule.effect != "receive" or action.disposition != RETURNED or action.vouched:
        return
    for quantity in action.quantities if action.parent is None else ():
        lot, count = quantity.item_class, millionths(quantity.amount)
        key, at_ms = (context.organization, lot), action.event_time_ms
        if action.declares_error:
            if lot in context.skipped:
                note_doses(context.request, *key, DoseLine(at_ms, dispensed=count))
        elif count <= doses_at(context.state, *key).issued and not quantity.amount.unit:
            note_doses(context.request, *key, DoseLine(at_ms, dispensed=-count))
            context.skipped[lot] = None
