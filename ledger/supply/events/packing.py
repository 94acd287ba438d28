"""Packs and unpacks containers (invariant 9 of docs/ledger.md).

A container that is itself packed cannot be filled or emptied. As a result, an item has one
container at a time, no container contains itself, and only the outermost one has a custodian. A
container stores its totals by lot, which is all that is needed to move it.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    EMPTIED,
    EVENT,
    HELD_BY_CUSTODIAN,
    HELD_BY_EVENT,
    HELD_EXCURSION,
    ITEM,
    LOT,
    PACKED_ITEMS,
    ContainerEntry,
    EmptiedEntry,
    ItemEntry,
    Packed,
    PackedItemsEntry,
    Vouch,
)
from ledger.schema.quality import EXCURSION, QUARANTINE
from ledger.schema.stock import UNMATCHED
from ledger.schema.supply_fields import LOTS_MAX, NESTED_LEVELS_MAX
from ledger.supply.blocked import count_blocked
from ledger.supply.custody import custody_of, exposure_inside, has_quarantined, holds_on
from ledger.supply.events.commissioning import label
from ledger.supply.events.event_context import EventContext, is_empty
from ledger.supply.events.vouching import break_up
from ledger.supply.late import fillings
from ledger.supply.naming import gtin_of, is_same_trade_item, names_in, packaging_levels
from ledger.supply.outcomes import link, packed_lot
from ledger.supply.quality.cold_chain import check_reporting_gap, place_excursion, worst_of
from ledger.supply.quality.holds import check_bits, save_excursion
from ledger.supply.quality.roles import classes_in, manufacturer_of_class
from ledger.supply.tallies import Tally


def pack(context: EventContext) -> bool:
    """Packs the event's goods into its parent container, which is commissioned if it is unknown.
    Returns True if this is the first time that the container is filled."""
    packer = Packer(context, parent_of(context))
    context.each(context.action.items, "items", packer.add)
    packer.add_amounts(context.amounts(check_held=False))
    packer.close()
    has_long_history = bool(context.known(parent_of(context)).history.pages)
    if (context.action.items or has_long_history) and not context.action.declares_error:
        listed = PackedItemsEntry(tuple(names_in(context.action.items)), packer.had_none)
        PACKED_ITEMS.put(context.state, context.number, entry=listed)
    return packer.is_new


def unpack(context: EventContext) -> None:
    """Unpacks the event's goods from its parent container, or everything if it lists none."""
    if context.action.items or context.action.quantities:
        take_out(context)
    else:
        Unpacker(context, parent_of(context)).empty()


def take_out(context: EventContext) -> None:
    """Unpacks only the goods that the event lists from its parent container."""
    unpacker = Unpacker(context, parent_of(context))
    context.each(context.action.items, "items", unpacker.take)
    unpacker.take_amounts(context.amounts(check_held=False), context.at_ms)
    unpacker.close()


def link_packaging(context: EventContext, change: int, *, is_new: bool = False) -> None:
    """Records that the event packs other products into a case that has a lot of its own.

    The case's lot is linked to the lots inside, so that a recall of the cases reaches their
    contents. A manufacturer's event links only its own products, or it could recall any lot by
    packing one pack of it. An intake from outside the consortium links only packs of the same
    product as the case.

    The case's lot is also marked as packaging, which removes that lot from every member's stock
    figures. So that this cannot hide others' stock, an intake sets the mark only if the member
    itself brought the case in and fills it for the first time (`is_new`).

    A `change` of 1 adds the links and the mark, and -1 removes them. An assembly of parts
    (an association event) is a product, not packaging, so it gets neither.

    Whoever packs a case or an assembly also links the `packed_lot` of its contents to its lot, so
    that a recall of the contents finds the patients whose events or records name only that lot.
    """
    state, member = context.state, context.organization
    parent = context.known(parent_of(context))
    outer, kits = parent.lot, _kits_around(context) if change > 0 else []
    if not (outer or kits):
        return
    named = [each.item_class for each in context.action.quantities]
    lots = dict.fromkeys(each for each in named if each not in context.unmatched)
    for item in names_in(context.action.items):
        lots.update(dict.fromkeys(classes_in(state, item, context.known(item))))
    context.check_lots(len(lots) * len(kits))
    for kit in filter(None, (outer, *kits)):
        levels = packaging_levels(kit)  # A recall covers these anyway.
        for each in (it for it in lots if gtin_of(it) != gtin_of(kit) and it not in levels):
            link(state, [packed_lot(each)], [kit], change)
    is_own = manufacturer_of_class(state, outer) == member
    if not outer or context.action.kind == "association" or not (is_own or context.action.vouched):
        return
    others = [each for each in lots if gtin_of(each) != gtin_of(outer)]
    if is_own:
        inside = [each for each in others if manufacturer_of_class(state, each) == member]
    else:
        inside = [each for each in others if is_same_trade_item(each, outer)]
    link(state, [outer], inside, change)
    lot = LOT.get(state, outer)
    assert lot is not None, "a commissioned pack's lot is missing from the state"
    if lot.from_manufacturer:
        counts = is_own and bool(inside)
    else:
        counts = change < 0 or (is_new and bool(others) and parent.vouch == Vouch(member, None))
    if counts:
        LOT.put(state, outer, entry=replace(lot, packaging=max(lot.packaging + change, 0)))


def _kits_around(context: EventContext) -> list[str]:
    """Returns the lots of the containers that the parent of a late packing has been in since. Their
    own packings arrived too early to link these contents."""
    if (parent := context.borrowed) is None:
        return []
    _, around = context.timeline.locate(parent, context.at_ms)
    later = (it.container for it in context.timeline.moves_since(parent, context.at_ms))
    lots = (context.known(it).lot for it in (*around, *later) if it)
    return list(dict.fromkeys(filter(None, lots)))


def parent_of(context: EventContext) -> str:
    assert context.action.parent is not None, "wellformed"
    return context.action.parent


class Packer:
    """Adds goods to a container, and writes the container once at the end."""

    def __init__(self, context: EventContext, parent: str) -> None:
        self._context = context
        self._parent = parent
        context.at("parent", self._open, self._parent)

    def _open(self, parent: str) -> None:
        context = self._context
        known = context.state.read(ITEM.key(parent), ITEM)
        is_new = known is None or known.status in {"decommissioned", "undone"}
        if is_new and not gtin_of(parent):
            try:
                self._entry = label(context, parent)
            except Rejected:
                if not context.action.may_wait:
                    raise
                # The container has another company's prefix, and its first event may be late.
                raise Rejected("supply.unknown_item") from None
        elif known is not None and self._has_come_back(entry := context.known(parent)):
            break_up(context, parent, entry.custodian, entry.status)
            self._entry = replace(context.known(parent), status="active")
        else:
            self._entry = context.in_hand(parent)
        self.is_new = not self._entry.contains
        self._container = context.container(parent)
        is_latest = max(self._entry.dated_ms, self._container.ahead_ms) <= context.at_ms
        self.had_none = is_latest and not self._container.children
        self._packed = Packed(parent, self._container.generation, self._entry.exposure_ms)
        self._tally = Tally(self._container.contents)
        self._children = self._container.children
        self._levels = self._container.levels
        self._held = self._container.held
        self._worst_ms = None if is_empty(self._container) else self._container.worst_ms

    def _has_come_back(self, entry: ItemEntry) -> bool:
        """Returns True if the container is the member's tote, which left for a ward or a customer
        before this event. It must have come back empty."""
        context = self._context
        if entry.lot or entry.status not in {"dispensed", "administered", "exported", "consumed"}:
            return False
        left = EVENT.get(context.state, entry.history.events[-1])
        is_later = left is not None and left.event_time_ms < context.action.event_time_ms
        return is_later and entry.custodian == context.organization

    def add(self, item: str) -> None:
        if item == self._parent:
            raise Rejected("supply.packed_in_itself")
        context = self._context
        entry = context.in_hand(item)
        if entry.uses and not _is_recalled_or_expired(context, item):
            raise Rejected("supply.in_use")
        levels, inner = 1, None
        if entry.contains:
            inner = context.container(item)
            levels += inner.levels
            self._held += inner.held
            if inner.ahead_ms > self._container.ahead_ms:
                self._container = replace(self._container, ahead_ms=inner.ahead_ms)
        context.tally(item, entry, self._tally)
        if entry.holds:
            self._held += 1
        if levels > self._levels:
            if levels > NESTED_LEVELS_MAX:
                raise Rejected("supply.too_deep")
            self._levels = levels
        worst_ms = worst_of(entry, inner)
        if worst_ms is not None:
            more_ms = worst_ms - self._packed.exposure_ms
            if self._worst_ms is None or more_ms > self._worst_ms:
                self._worst_ms = more_ms
        self._children += 1
        context.write(item, replace(entry, packed=self._packed))

    def add_amounts(self, loose: Tally) -> None:
        """Packs the unserialized amounts in `loose` into the container."""
        context = self._context
        loose = fillings.enter(context, self._parent, loose, 1, context.at_ms)
        context.moves.pack(loose, context.organization)
        contents = loose.contents()
        self._tally.add(contents)
        inside = Tally(self._container.loose)
        inside.add(contents)
        self._loose = inside.contents()

    def close(self) -> None:
        """Saves the container's new contents and totals to the state."""
        context = self._context
        contents = self._tally.contents()
        if len(contents) > LOTS_MAX:
            raise Rejected("supply.too_many_lots", "parent")
        container = replace(
            self._container,
            children=self._children,
            levels=self._levels,
            held=self._held,
            contents=contents,
            blocked=Tally((*self._container.blocked, *self._tally.blocked)).contents(),
            loose=self._loose,
            worst_ms=self._worst_ms or 0,
        )
        if self._entry.holds:
            before = (*self._container.contents, *self._tally.blocked)
            count_blocked(context.state, context.organization, before, -1)
            count_blocked(context.state, context.organization, contents, 1)
        context.save_container(self._parent, container)
        context.write(self._parent, replace(self._entry, contains=True))


class Unpacker:
    """Removes some or all goods from a container, and writes the container once at the end."""

    def __init__(self, context: EventContext, parent: str) -> None:
        self._context = context
        self._parent = parent
        context.at("parent", self._open, self._parent)

    def _open(self, parent: str) -> None:
        context = self._context
        if context.in_hand(parent).contains:
            check_reporting_gap(context, parent)
        self._entry: ItemEntry = context.in_hand(parent)
        self._container: ContainerEntry = context.container(parent)
        self._taken = Tally()
        self._children = self._container.children
        self._held = self._container.held

    def take(self, item: str) -> None:
        """Unpacks one item, which inherits the container's quality holds and its time out of
        temperature range."""
        context, parent = self._context, self._entry
        entry = context.find(item)
        packed = entry.packed
        if packed is None or packed.container != self._parent:
            raise Rejected("supply.not_in_container")
        if entry.holds:
            self._held -= 1
        if entry.contains:
            self._held -= context.container(item).held
        context.tally(item, entry, self._taken)
        self._children -= 1
        cleared_ms = self._container.cleared_ms
        exposure_ms = exposure_inside(entry, packed, parent.exposure_ms, cleared_ms)
        freed = replace(
            entry,
            custodian=context.organization,
            shipment=None,
            packed=None,
            holds=entry.holds | parent.holds,
            exposure_ms=exposure_ms,
            uses=max(entry.uses, parent.uses),
        )
        context.write(item, freed)
        if parent.holds & HELD_EXCURSION:
            excursion = EXCURSION.get(context.state, self._parent)
            if excursion is not None:
                place_excursion(context, item, excursion)

    def take_amounts(self, loose: Tally, at_ms: int) -> None:
        """Unpacks goods that have no serial numbers. They inherit a quality hold that the
        custodian's own event placed on the container. Any other hold causes a rejection, unless
        the event admits it."""
        context = self._context
        inside = Tally(self._container.loose)
        if context.action.despite_hold and self._entry.holds & ~HELD_BY_EVENT:
            # A false dispensing and its reversal must not free these goods for sale.
            context.is_held = True
            for lot, count in loose.amounts.items():
                card = context.card(context.organization, lot)
                context.cards[context.organization, lot] = replace(card, barred=card.barred + count)
        elif context.action.quantities:
            self._check_loose()
        loose = fillings.enter(context, self._parent, loose, -1, at_ms)
        self._free(loose)
        contents = loose.contents()
        inside.add(contents, -1)
        self._taken.add(contents)
        self._loose = inside.contents()

    def close(self) -> None:
        """Saves what is left in the container after the unpacking."""
        left = Tally(self._container.contents)
        left.add(self._taken.contents(), -1)
        blocked = Tally(self._container.blocked)
        blocked.add(tuple(self._taken.blocked), -1)
        container = replace(
            self._container,
            children=self._children,
            held=self._held,
            contents=left.contents(),
            blocked=blocked.contents(),
            loose=self._loose,
        )
        if is_empty(container):
            container = replace(container, levels=0, worst_ms=0)
        self._write(container)

    def empty(self) -> None:
        """Empties the container without updating the entries of its items.

        Writes a snapshot of the container, from which the items' custody is derived later.
        """
        context, container = self._context, self._container
        if container.loose:
            self._check_loose()
        fillings.enter_emptying(context, self._parent)
        self._free(Tally(container.loose))
        emptied = EmptiedEntry(
            context.organization,
            self._entry.holds,
            self._entry.exposure_ms,
            container.cleared_ms,
            context.number,
            uses=self._entry.uses,
            at_ms=context.at_ms,
        )
        EMPTIED.put(context.state, self._parent, container.generation, entry=emptied)
        self._write(container.emptied())

    def _check_loose(self) -> None:
        context, holds = self._context, self._entry.holds & ~HELD_BY_EVENT
        if holds == HELD_BY_CUSTODIAN and context.borrowed == self._parent:
            # Another member's quarantine must not reject the report that these goods never left.
            # The member's own still does, or a backdated event could free them without a person.
            found = context.state.scan(QUARANTINE.prefix_for(self._parent), QUARANTINE)
            placers = [it.organization for _, it in found]
            holds = 0 if placers and context.organization not in placers else holds
        check_bits(holds, "parent")

    def _free(self, loose: Tally) -> None:
        context = self._context
        context.moves.pack(loose, context.organization, -1)
        if not self._entry.holds:
            return
        count_blocked(context.state, context.organization, loose.contents(), -1)
        holder, at_ms = context.borrowed_from, max(context.at_ms, self._entry.dated_ms)
        for lot, count in loose.amounts.items():
            if holder is None or has_quarantined(context.state, holder, lot):
                # If the holder's reports turn out to mean other goods, this hold ends too.
                reports = UNMATCHED.get(context.state, lot, holder) if holder else None
                cause = reports.lines[0].caused_by if reports else None
                context.moves.hold(context.goods(lot, count), context.organization, at_ms, cause)

    def _write(self, container: ContainerEntry) -> None:
        """Saves the container. If it is now empty and is not itself a product with a lot, lifts any
        quality hold caused by a temperature excursion."""
        context, entry = self._context, self._entry
        if not entry.lot and is_empty(container):
            save_excursion(context.state, self._parent, None)
            entry = replace(entry, holds=entry.holds & ~HELD_EXCURSION)
        context.save_container(self._parent, container)
        context.write(self._parent, replace(entry, contains=True))


def _is_recalled_or_expired(context: EventContext, item: str) -> bool:
    """Returns True if a pack has a hold that its custodian cannot lift, so that it cannot be sold
    as new inside a container."""
    found = custody_of(context.state, item)
    holds = holds_on(context.state, found, context.now_ms) if found else ()
    return "recalled" in holds or "expired" in holds
