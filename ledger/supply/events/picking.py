"""Takes items out of nested containers without an unpacking event, and puts them back.

Unlike `ledger.supply.events.packing`, this works on a container that is itself packed, and leaves
that container where it is. An item that is taken out keeps its custodian, shipment and status.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    EVENT,
    HELD_EXCURSION,
    IMPLIED,
    RECENT_EVENTS_MAX,
    REMARK,
    ImpliedEntry,
    ItemEntry,
    RemarkEntry,
)
from ledger.schema.quality import EXCURSION
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.blocked import count_blocked
from ledger.supply.custody import Custody, custody_of
from ledger.supply.events.event_context import EventContext, is_empty
from ledger.supply.events.shipping import read_shipment, write_shipment
from ledger.supply.histories import latest
from ledger.supply.quality.cold_chain import check_reporting_gap, place_excursion
from ledger.supply.quality.holds import lift_hold, save_excursion, save_item
from ledger.supply.tallies import Tally


def pick(
    context: EventContext, container: str, items: Sequence[str], *, is_implied: bool = True
) -> None:
    """Unpacks `items`, which are directly in `container`. They inherit the quality holds and the
    time out of range of every container around them. Unless the current event `is_implied` to have
    done this, it does not join their histories."""
    state, around = context.state, custody(context, container)
    chain = (container, *around.containers)
    for name in chain:
        check_reporting_gap(context, name)
    held = [each for each in chain if context.known(each).holds & HELD_EXCURSION]
    excursion = next(filter(None, (EXCURSION.get(state, each) for each in held)), None)
    if context.rule.effect in {"observe", "receive", "accept"}:
        context.note_inside(container, context.at_ms, ())
    found = [custody(context, item) for item in items]
    count_inside(context, around, [(each.item, each.entry) for each in found], -1)
    for each in found:
        freed = replace(
            each.entry,
            custodian=each.custodian,
            shipment=each.shipment,
            packed=None,
            status=each.status,
            holds=each.holds,
            exposure_ms=each.exposure_ms,
            uses=max(each.entry.uses, each.outer.uses),
        )
        if is_implied:
            was = ImpliedEntry(each.entry.packed, each.exposure_ms - each.entry.exposure_ms)
            IMPLIED.put(state, context.number, each.item, entry=was)
            context.write(each.item, freed)
        else:
            save_item(state, each.item, freed)
        if excursion is not None:
            place_excursion(context, each.item, excursion)
    if container in held and not around.entry.lot and is_empty(context.container(container)):
        save_excursion(state, container, None)
        lift_hold(state, container, HELD_EXCURSION)


def put_back(context: EventContext, number: int, container: str, items: Sequence[str]) -> None:
    """Repacks `items` into `container` after event `number`, which implicitly unpacked them, was
    reversed. An item stays unpacked if it or any container involved has had another event since."""
    around = custody(context, container)
    if not all(is_as_left(context, number, each) for each in (container, *around.containers)):
        return
    # `finish_all` has counted a use for each pack that it took from a ward.
    is_used = around.status == "dispensed" and context.rule.disposes
    place = (around.custodian, around.shipment, around.status, around.outer.uses + is_used, None)
    found = [
        (item, it)
        for item, it in ((item, context.known(item)) for item in items)
        if (it.custodian, it.shipment, it.status, it.uses, it.packed) == place
        and is_untouched(context, number, item)
    ]
    count_inside(context, around, found, 1)
    for item, entry in found:
        was = IMPLIED.get(context.state, number, item)
        assert was is not None, "a picked item has no record of its container"
        exposure_ms = max(entry.exposure_ms - was.inherited_ms, 0)
        packed = replace(entry, packed=was.packed, status="active", exposure_ms=exposure_ms, uses=0)
        save_item(context.state, item, packed)


def is_untouched(context: EventContext, number: int, item: str) -> bool:
    """Returns True if `item` has had no event between event `number` and the current one."""
    events = latest(context.state, item, context.known(item).history, 2)
    return all(each <= number or each == context.number for each in events)


def is_as_left(context: EventContext, number: int, container: str) -> bool:
    """Like `is_untouched`, but overlooks the member's earlier or late picks since."""
    state = context.state
    events = latest(state, container, context.known(container).history, RECENT_EVENTS_MAX)
    later = [it for it in events if it > number]
    return len(later) < RECENT_EVENTS_MAX and all(
        (event := EVENT.get(state, it))
        and event.organization == context.organization
        and (event.late or event.event_time_ms < context.at_ms)
        and REMARK.get(state, it, container) == RemarkEntry("unnamed")
        for it in later
        if it != context.number
    )


def count_inside(
    context: EventContext, around: Custody, items: Sequence[tuple[str, ItemEntry]], sign: int
) -> None:
    """Adds `items` to the totals of the container `around` and of all containers that enclose it,
    or subtracts them if `sign` is -1."""
    tally, held, levels = Tally(), 0, 0
    for item, entry in items:
        context.tally(item, entry, tally)
        held += bool(entry.holds) + (context.container(item).held if entry.contains else 0)
        if entry.contains:
            levels = max(levels, context.container(item).levels)
    moved, blocked = tally.contents(), tuple(tally.blocked)
    for name in (around.item, *around.containers):
        container = context.container(name)
        levels = max(container.levels, levels + 1) if sign > 0 and items else container.levels
        if levels > NESTED_LEVELS_MAX:
            raise Rejected("supply.too_deep", "items")
        left, left_blocked = Tally(container.contents), Tally(container.blocked)
        left.add(moved, sign)
        left_blocked.add(blocked, sign)
        counted = replace(
            container,
            children=container.children + (sign * len(items) if name == around.item else 0),
            levels=levels,
            held=container.held + sign * held,
            contents=left.contents(),
            blocked=left_blocked.contents(),
            opened=context.number if sign < 0 else container.opened,
            ahead_ms=max(container.ahead_ms, context.at_ms if sign < 0 else 0),
        )
        context.save_container(name, counted)
        if context.known(name).holds:
            blocked = moved
    if sign > 0 and around.status == "active" and around.shipment is None:
        # The container may have been put on hold since the pick. Add before subtracting, because
        # the counts stop at 0 and do not include this event's moves yet.
        count_blocked(context.state, around.custodian, blocked, 1)
        count_blocked(context.state, around.custodian, tally.blocked, -1)
    if around.shipment is not None:
        shipment = read_shipment(context.state, around.shipment)
        outermost = shipment.items - sign * len(items)
        write_shipment(context.state, around.shipment, replace(shipment, items=outermost))


def custody(context: EventContext, item: str) -> Custody:
    found = custody_of(context.state, item)
    assert found is not None, "a packed item or its container is missing from the state"
    return found
