"""Moves an item straight to another place, to correct the state for a late event.

Nothing here checks who may do that. `ledger.supply.late.arranging` and `.settling` decide.
"""

from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    HELD_BY_CUSTODIAN,
    HELD_BY_EVENT,
    Content,
    Packed,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, Status
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.blocked import count_blocked
from ledger.supply.custody import Custody, has_quarantined
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.picking import count_inside, custody, pick
from ledger.supply.events.shipping import read_shipment, write_shipment
from ledger.supply.holdings import location_of
from ledger.supply.naming import in_transit
from ledger.supply.quality.cold_chain import worst_of
from ledger.supply.quality.holds import place_hold, save_item
from ledger.supply.quality.roles import classes_in, manufacturer_of_class
from ledger.supply.tallies import Tally
from ledger.supply.timeline import HANDED_OVER, Move

LOT_COST: Final = 16
"""The work of moving one lot (`ledger.supply.events.metering`)."""
ITEM_COST: Final = 16
"""The work of updating an item that the event does not list."""


class Place(NamedTuple):
    """Where an item is. `ending` is the move that sold it to an outsider or used it."""

    custodian: str
    shipment: int | None = None
    status: Status = "active"
    packed: Packed | None = None
    ending: Move | None = None


def overtaken() -> Rejected:
    """Returns the rejection of a late event for which the state cannot be corrected."""
    return Rejected("supply.overtaken", "event_time_ms")


def holder_of(context: EventContext, found: Custody) -> str:
    """Returns the member that has an item, or to which it is on its way."""
    if found.shipment is None:
        return found.custodian
    return read_shipment(context.state, found.shipment).receiver


def place_of(context: EventContext, item: str) -> Place:
    """Returns where an item is. Rejects the event if goods cannot be moved to or from there."""
    found = custody(context, item)
    context.touch_containers(found.containers)
    ending = ending_of(context, found.outermost, found.status, context.now_ms)
    return Place(found.custodian, found.shipment, found.status, found.entry.packed, ending)


def ending_of(context: EventContext, item: str, status: Status, at_ms: int) -> Move | None:
    """Returns the move that had sold or used an item with `status` by `at_ms`, if it has one."""
    if status not in HANDED_OVER:
        return None
    ending, _ = context.timeline.locate(item, at_ms)
    if ending is not None and ending.status != status:
        ending, _ = context.timeline.since_applied(item)  # The item has yet to catch up.
    if ending is None or ending.status != status:
        raise overtaken()  # A recall could not find out who got the goods.
    return ending


def packed_in(context: EventContext, container: str) -> Packed:
    """Returns the link to `container` for an item that goes into it now."""
    generation = context.container(container).generation
    return Packed(container, generation, context.known(container).exposure_ms)


def place_in(context: EventContext, packed: Packed) -> Place:
    """Returns the place of an item that is `packed` in a container."""
    context.touch_containers([packed.container])
    return place_of(context, packed.container)._replace(packed=packed)


def quarantine_left(context: EventContext, item: str, taker: str) -> int:
    """Returns the hold flag that an item needs if `taker` gets it out of stock that another member
    has quarantined by lot or product, or else 0."""
    state, found = context.state, custody(context, item)
    holder = holder_of(context, found)
    if found.status != "active" or holder in {taker, context.organization}:
        return 0
    if not any(has_quarantined(state, holder, it) for it in classes_in(state, item, found.entry)):
        return 0
    # Unpacked amounts can inherit only an event's hold.
    return HELD_BY_EVENT if context.container(item).loose else HELD_BY_CUSTODIAN


def move_to(context: EventContext, item: str, target: Place, *, shipment: int | None) -> None:
    """Moves an item to `target`, with the holds of the containers that it leaves. What `shipment`
    lists as shipped does not change, because the item did travel in it."""
    state, source = context.state, place_of(context, item)
    if bit := quarantine_left(context, item, target.custodian):
        place_hold(state, item, bit)
    if source.packed is not None:
        _warn_if_only_scanned(context, item, source.packed.container, target)
        pick(context, source.packed.container, [item], is_implied=False)
    shipped = () if shipment is None else read_shipment(state, shipment).shipped
    relocate(context, item, source._replace(packed=None), target)
    if shipment is not None:
        # A container that goes back into its shipment may have gained goods since it was shipped.
        entry, listed = read_shipment(state, shipment), Tally(shipped)
        left = Tally(entry.open)
        listed.units |= left.units
        for lot, count in left.amounts.items():
            listed.amounts[lot] = max(count, listed.amounts.get(lot, 0))
        write_shipment(state, shipment, replace(entry, shipped=listed.contents()))


def _warn_if_only_scanned(context: EventContext, item: str, container: str, target: Place) -> None:
    """Alerts the members that have scanned an item, if only another member's event takes it out of
    its container. Their stock stays the same, but if the item is really still inside, recalls would
    miss the container's next patient."""
    if context.action.declares_error or (target.packed and target.packed.container == container):
        return
    later, found = context.timeline.after(item, context.at_ms), custody(context, item)
    if later and all(it.is_receipt for it in later):
        members = {holder_of(context, found), *(it.member for it in later)}
        for member in sorted(members - {context.organization}):
            alert_about_lots(context, member, item)


def relocate(
    context: EventContext, item: str, source: Place, target: Place, *, settles: bool = True
) -> None:
    """Moves `item` and its contents from `source`, where it is now, to `target`. Unless it
    `settles`, the caller must save the stock movements."""
    if target.packed and custody(context, target.packed.container).outermost == item:
        raise overtaken()  # The item would contain itself.
    entry, goods = context.known(item), Tally()
    context.tally(item, entry, goods)
    assert context.state.meter is not None, "only events move goods"
    context.state.meter.spend(LOT_COST * (len(goods.classes()) + 1))
    if settles:
        context.settle()
    if source.packed:
        around = custody(context, source.packed.container)
        count_inside(context, around, [(item, entry)], -1)
        if around.holds and source.status == "active" and source.shipment is None:
            # Unlike in an unpacking, the item does not inherit these holds.
            count_blocked(context.state, source.custodian, goods.blocked, 1)
            count_blocked(context.state, source.custodian, goods.contents(), -1)
    _count(context, source, goods, -1)
    _count(context, target, goods, 1)
    is_written_off = (source.status, target.status) == ("dispensed", "decommissioned")
    if is_written_off and source.ending and not _is_spent_on_ward(context, source):
        # A ward's write-off puts nothing back in stock, so it is no sign of a copy.
        context.revived[target.custodian].add(goods.contents(), -1)
    is_foreign = source.custodian not in {context.organization, target.custodian}
    if is_foreign and source.shipment is None and item != context.borrowed:
        # Expecting the goods again does not make up for this, as their sender can void that.
        for lot in goods.classes():
            alert_corrected(context, source.custodian, lot, is_loss=False)
    context.moves.carry(goods, _location(context, source), _location(context, target))
    if settles:
        context.settle()
    entry = replace(entry, custodian=target.custodian, shipment=target.shipment)
    entry = replace(
        entry, packed=target.packed, status="active" if target.packed else target.status
    )
    save_item(context.state, item, entry)
    if target.packed:
        around = custody(context, target.packed.container)
        goods.add(context.container(around.outermost).contents)
        context.check_lots(len(goods.classes()))
        count_inside(context, around, [(item, entry)], 1)
        _raise_bounds(context, item)


def repack(context: EventContext, item: str, member: str, lot: str, count: int) -> None:
    """Moves `count` millionths of a lot from a member's unpacked stock into the container `item`,
    wherever that is, or out of it if `count` is negative."""
    if not count:
        return
    assert context.state.meter is not None, "only events move goods"
    context.state.meter.spend(LOT_COST)
    context.touch_containers([item])
    place, is_blocked = place_of(context, item), False
    goods, sign = context.goods(lot, abs(count)), 1 if count > 0 else -1
    for name in (item, *custody(context, item).containers):
        it = context.container(name)
        changed = partial(changed_contents, context, change=goods.contents(), sign=sign)
        it = replace(
            it,
            contents=changed(it.contents),
            loose=changed(it.loose) if name == item else it.loose,
            blocked=changed(it.blocked) if is_blocked else it.blocked,
            opened=context.number if count < 0 else it.opened,
        )
        context.save_container(name, it)
        is_blocked = is_blocked or bool(context.known(name).holds)
    if is_blocked and _location(context, place) == place.custodian:
        count_blocked(context.state, place.custodian, goods.contents(), sign)
    _count(context, Place(member), goods, -sign)
    _count(context, place, goods, sign, items=0)
    context.moves.pack(goods, member, sign)
    context.moves.carry(context.goods(lot, count), member, _location(context, place))


def leave_at(context: EventContext, place: Place, member: str, lot: str, count: int) -> None:
    """Moves `count` millionths of a lot from a member's unpacked stock to what a container left at
    `place`, such as a ward, or back if `count` is negative."""
    goods, sign = context.goods(lot, abs(count)), 1 if count > 0 else -1
    _count(context, Place(member), goods, -sign)
    _count(context, place, goods, sign)
    context.moves.move_loose(goods, *(member, _location(context, place))[::sign])


def _raise_bounds(context: EventContext, item: str) -> None:
    """Raises the nesting depth and worst exposure of the containers around `item`, as needed."""
    while packed := (entry := context.known(item)).packed:
        inner, outer = context.container(item), context.container(packed.container)
        if inner.levels >= NESTED_LEVELS_MAX:
            raise Rejected("supply.too_deep", "parent")
        outer = replace(outer, levels=max(outer.levels, inner.levels + 1))
        worst_ms = worst_of(entry, inner if entry.contains else None)
        if worst_ms is not None:
            outer = replace(outer, worst_ms=max(outer.worst_ms, worst_ms - packed.exposure_ms))
        item = packed.container
        context.save_container(item, outer)


def note_corrections(context: EventContext) -> None:
    """Records which lots of other members the event has changed, so that they get an alert.
    Rejects the event if it has taken goods out of its own member's quarantined stock."""
    for (member, lot), change in context.net_gains.items():
        if change < 0 and member != context.organization:
            # Goods that went into the member's own shipment, or to a lender, are not counted yet.
            amounts = context.corrected.setdefault(member, Tally()).amounts
            amounts[lot] = amounts.get(lot) or change
    for member, goods in context.corrected.items():
        for lot, change in (*goods.pieces.items(), *goods.amounts.items()):
            if (
                change < 0
                and member == context.organization
                and has_quarantined(context.state, member, lot)
                and not _passes_reports(context, lot)
            ):
                raise overtaken()
            if change and member != context.organization:
                alert_corrected(context, member, lot, is_loss=change < 0)
    # Such a pack may be a copy of the one that was used, even if it stays with the same member.
    for member, goods in context.revived.items():
        for lot in [it for it, count in goods.pieces.items() if count > 0]:
            for told in filter(None, (member, manufacturer_of_class(context.state, lot))):
                alert_corrected(context, told, lot, is_loss=False)


def _passes_reports(context: EventContext, lot: str) -> bool:
    """Returns True if the member's quarantine only stands in for reports that the event may pass,
    and no other member gets the goods, which would arrive without a hold."""
    onsets = context.onsets
    gains = (it.amounts.get(lot, 0) > 0 for it in context.corrected.values())
    return lot in onsets.deferred and not any(gains) and onsets.passes(lot, "quarantined")


def alert_about_lots(context: EventContext, member: str, item: str) -> None:
    """Gives a member the alert `shipment.corrected` for each lot in an item that it keeps."""
    for lot in classes_in(context.state, item, context.known(item)):
        alert_corrected(context, member, lot, is_loss=False)


def _location(context: EventContext, place: Place) -> str:
    if place.shipment is None:
        return location_of(place.custodian, place.status)
    return in_transit(place.custodian, read_shipment(context.state, place.shipment).receiver)


def changed_contents(
    context: EventContext, contents: tuple[Content, ...], change: tuple[Content, ...], sign: int
) -> tuple[Content, ...]:
    """Returns `contents` plus `sign` times `change`. Rejects an amount that is out of range."""
    tally = Tally(contents)
    tally.add(change, sign)
    context.check_lots(len(tally.classes()))
    if min([0, *tally.pieces.values(), *tally.amounts.values()]) < 0:
        raise overtaken()
    if max([0, *tally.amounts.values()]) > LOT_MILLIONTHS_MAX:
        raise overtaken()
    return tally.contents()


def _is_spent_on_ward(context: EventContext, place: Place) -> bool:
    """Returns True if the event uses up goods that were already on its member's wards at `place`.
    They leave that place only for a moment, which is no sign of a copy."""
    rule, ending = context.rule, place.ending
    is_spent = (
        rule.status != "active" and place.status == "dispensed" and "dispensed" in rule.before
    )
    is_own = place.custodian == context.organization and not context.action.declares_error
    return is_spent and is_own and ending is not None and ending.at_ms < context.at_ms


def _count(context: EventContext, place: Place, goods: Tally, sign: int, items: int = 1) -> None:
    """Adds `goods` to the shipment or ending at `place`, or subtracts them if `sign` is -1."""
    state, moved = context.state, goods.contents()
    changed = partial(changed_contents, context, sign=sign)
    # Goods that the event's own member has sent away are no longer part of its stock.
    if place.custodian != context.organization or not (place.shipment or place.ending):
        context.corrected.setdefault(place.custodian, Tally()).add(moved, sign)
    if place.shipment is not None:
        it = read_shipment(state, place.shipment)
        context.corrected.setdefault(it.receiver, Tally()).add(moved, sign)
        it = replace(it, shipped=changed(it.shipped, moved), open=changed(it.open, moved))
        write_shipment(state, place.shipment, replace(it, items=it.items + sign * items))
    if (place.ending or place.status == "destroyed") and not _is_spent_on_ward(context, place):
        context.revived[place.custodian].add(moved, -sign)
    if place.ending is not None:
        context.hand_over(place.ending, moved, sign)
