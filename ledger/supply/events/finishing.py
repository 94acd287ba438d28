"""Events that end an item's life cycle, and partial dispensing of a pack to several patients.

The *final* statuses are dispensed, administered, destroyed, exported, decommissioned and consumed.
They also apply to the item's contents (invariant 13 of docs/ledger.md). Such an item moves again
only if the event is reversed, or the item is returned (`ledger.supply.events.restocking`) or
brought back into the consortium. A partially dispensed item stays active until it gets a final
status, but cannot be sold.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.schema.goods import RECORDED_OUTPUT, REMARK, ItemEntry, RemarkEntry
from ledger.schema.stock import DoseLine
from ledger.schema.supply_fields import Status
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.cards import balance_at
from ledger.supply.custody import claim_on, custody_of, item_of, lot_of
from ledger.supply.dispensings import add_dispensing, indexes_of, remove_dispensing
from ledger.supply.events.delivering import note_shipping
from ledger.supply.events.event_context import DISPENSER_ROLES, EventContext, is_empty
from ledger.supply.events.observing import observe_amounts
from ledger.supply.events.restocking import is_defective
from ledger.supply.events.steps import applies_to, is_export, names_patient, spares_held
from ledger.supply.holdings import (
    ask_for_count,
    doses_at,
    ended,
    location_of,
    note_doses,
)
from ledger.supply.naming import ANY_GOODS, gtin_of, names_in, wider_class
from ledger.supply.outcomes import own_lot
from ledger.supply.quality.conditions import gives_reason
from ledger.supply.quality.reports import Reports
from ledger.supply.quality.roles import may_hold
from ledger.supply.tallies import Tally

_HELD: Final = RemarkEntry("held")


def finish(context: EventContext) -> None:
    """Gives the event's goods the final status for its business step, such as `destroyed`."""
    rule = context.rule
    if rule.who == "dispenser":
        _check_dispenser(context)
    given = finish_all(context, rule.status)
    if rule.who == "dispenser":
        add_dispensing(context, _sum(given, by_lot(context)))
        use_by_lot(context, 1)


def use(context: EventContext) -> None:
    """Records that part of the event's goods was dispensed. The rest stays available."""
    _check_dispenser(context)
    used = Tally()

    def take(item: str) -> None:
        entry = context.in_hand(item)
        context.check_free(item, entry)
        # The event must name the individual pack, or a recall could not find the patient.
        if entry.contains and not is_empty(context.container(item)):
            raise Rejected("supply.not_empty")
        context.tally(item, entry, used)
        context.write(item, replace(entry, uses=entry.uses + 1))

    context.each_subject(take)
    context.check_lots(len(used.classes()))
    used.add(observe_amounts(context, check_held=True).contents())
    add_dispensing(context, _sum(used, by_lot(context)))


def reverse_use(context: EventContext, number: int) -> None:
    """Reverses the partial dispensing event `number`, even if the pack has had later events."""
    context.guard = None
    used = Tally()

    def put_back(item: str) -> None:
        entry = context.known(item)
        if not entry.uses:
            raise Rejected("supply.not_undoable")
        if entry.lot:
            used.count(entry.lot)
        context.write(item, replace(entry, uses=entry.uses - 1))

    context.each_subject(put_back)
    used.add(context.amounts(check_held=False).contents())
    remove_dispensing(context, number, _sum(used, by_lot(context)))


def by_lot(context: EventContext) -> Tally:
    """Returns the quantities that the event dispenses by lot number alone, from lots whose packs
    have serial numbers. The ledger cannot tell which packs these are."""
    given = Tally()
    for quantity in context.action.quantities:
        if quantity.item_class in context.skipped:
            given.add_amount(quantity.item_class, quantity.amount)
    return given


def use_by_lot(context: EventContext, sign: int) -> None:
    """Adds packs that the event dispenses without serial numbers to those that have left the
    stock, or subtracts them if `sign` is -1."""
    given = by_lot(context)
    kind = "sold" if context.action.step == "retail_selling" else context.rule.status
    if context.is_on_ward:
        kind = "administered"  # Like a dose, the ingredient may have been dispensed already.
    for lot, count in given.amounts.items():
        if not given.units[lot]:
            line = DoseLine(context.action.event_time_ms, **{kind: sign * count})
            note_doses(context.request, context.organization, lot, line)


def index_stated(context: EventContext) -> None:
    """Indexes an event for recalls if its own rule does not: a recording of a dispensing or export,
    or an event with any other business step that names a patient."""
    if _is_only_stated(context):
        given = stated(context)
        context.check_lots(len(given.classes()))
        add_dispensing(context, given)


def reverse_stated(context: EventContext, number: int) -> None:
    """Undoes `index_stated` for the event `number`, which is being reversed."""
    if _is_only_stated(context):
        remove_dispensing(context, number, stated(context))


def _is_only_stated(context: EventContext) -> bool:
    action = context.action
    if action.binding:
        return names_patient(action) and context.rule.who != "dispenser" and not is_export(action)
    return bool(list(indexes_of(action)))


def recorded_lot(context: EventContext, name: str) -> str | None:
    """Returns the lot that stands for an output of the member's recorded transformation, if any."""
    found = RECORDED_OUTPUT.get(context.state, context.organization, name)
    return None if found is None else own_lot(found.number)


def stated(context: EventContext) -> Tally:
    """Returns the goods that an event lists, by lot, whether or not they are the member's.

    Unknown and claimed goods are counted under their product, or under `ANY_GOODS` if they have no
    GTIN, so that every recall that may concern them finds the event.
    """
    given, parent = Tally(), context.action.parent
    # The ledger may not know that the listed items are in the container, so count both.
    for item in (*(() if parent is None else (parent,)), *names_in(context.action.items)):
        entry = item_of(context.state, item)
        if entry is not None and entry.status == "undone":
            entry = None
        if made := recorded_lot(context, item):
            given.count(made)
        # The entry of a claimed item is another member's word, and may have a false lot.
        if entry is not None and claim_on(context.state, context.organization, item) is None:
            context.tally(item, entry, given)
            if (entry.contains or not entry.lot) and not context.action.binding:
                given.count(ANY_GOODS)  # A late packing does not update a recording.
        elif made and not gtin_of(item):
            continue
        elif item != parent or not (context.action.items or context.action.quantities):
            given.count(wider_class(item))
    for quantity in context.action.quantities:
        for name in _stated_lots(context, quantity.item_class):
            given.add_amount(name, quantity.amount)
    # No other check bounds the amounts of a non-binding event.
    given.amounts = {name: min(count, LOT_MILLIONTHS_MAX) for name, count in given.amounts.items()}
    return given


def _stated_lots(context: EventContext, name: str) -> Iterator[str]:
    """Yields the names under which `stated` counts a quantity of the lot `name`."""
    if made := recorded_lot(context, name):
        yield made
    if lot_of(context.state, name) is not None:
        yield name
    elif gtin_of(name) or not made:
        yield wider_class(name)


def _check_dispenser(context: EventContext) -> None:
    role = organization_of(context.state, context.organization).role
    if role not in DISPENSER_ROLES:
        raise Rejected("supply.not_dispenser", "step")
    if context.action.tag is None:
        raise Rejected("supply.no_tag", "tag")


def finish_all(context: EventContext, status: Status) -> Tally:
    """Gives the event's goods a final `status`, such as `destroyed`, and returns their quantities.

    Some events, such as destruction, are allowed despite a quality hold. If such an event lists
    goods that the member has already shipped, those goods keep their status and go on hold instead.
    """
    tallies = {each: Tally() for each in context.rule.before}
    found: dict[Status | None, None] = {}
    ward_cases: list[str] = []
    may_be_held = context.ships_held if status == "exported" else context.rule.held

    def end(item: str) -> None:
        entry = context.known(item)
        if not applies_to(context.rule, entry, entry.status):
            raise Rejected("supply.final")
        waits = context.rule.held and _has_to_wait(context, item, entry)
        if not waits:
            context.check_loose(entry)
            if entry.custodian != context.organization:
                raise Rejected("supply.not_custodian")
        if not may_be_held:
            _check_usable(context, item, entry)
        if (status == "decommissioned" and _is_full(context, item)) or waits:
            # With no single prior status, the event is irreversible. Its holds can be lifted.
            found[None if waits else entry.status] = None
            is_deferred = status == "decommissioned" and not entry.contains
            remark = RemarkEntry("held", context.organization if is_deferred else None)
            REMARK.put(context.state, context.number, item, entry=remark)
            context.write(item, entry)
            # The late return or voiding of its containers has to find the item.
            place = custody_of(context.state, item)
            context.note_ahead(place.containers if place else (), context.at_ms)
            return
        found[entry.status] = None
        context.tally(item, entry, tallies[entry.status])
        # A reversal may put a ward's pack in stock (`resuming.resumed`), but it must not be sold.
        is_from_ward = entry.status == "dispensed" and not context.uses_up
        ward_cases.extend([item] if is_from_ward and entry.contains else ())
        context.write(item, replace(entry, status=status, uses=entry.uses + is_from_ward))

    context.each_subject(end)
    end_location = ended(context.organization, status)
    _doubt_contents(context, ward_cases)
    for each, tally in tallies.items():
        context.moves.carry(tally, location_of(context.organization, each), end_location)
    context.check_lots(sum(len(tally.classes()) for tally in tallies.values()))
    loose = context.amounts(check_held=not may_be_held)
    _end_amounts(context, loose, end_location)
    context.note_issued(status, loose, 1)
    if len(found) < 2:
        context.before = next(iter(found), "active")
    elif None not in found and not (context.uses_up or ward_cases):
        context.before = "active"
    return _sum(*tallies.values(), loose)


def _check_usable(context: EventContext, item: str, entry: ItemEntry) -> None:
    """Rejects an item that is on hold, or that was written off as unusable."""
    if entry.status == "decommissioned":
        # A later report, such as that of a waiting destruction, says nothing about a return.
        was_held = Reports(context.state).may_have_been_held(item, entry.holds, context.at_ms)
        if was_held or is_defective(context, item):
            raise Rejected("supply.final")  # Unlike a hold, this lets a dose wait for the return.
    context.check_free(item, entry)


def _end_amounts(context: EventContext, loose: Tally, location: str) -> None:
    """Moves unpacked amounts to their final `location`. A write-off takes those on hold first, and
    so does an export that is marked as returned or unusable."""
    if context.is_on_ward:
        context.moves.move_loose(loose, ended(context.organization, "dispensed"), location)
        context.note_issued("dispensed", loose, -1)
        return
    context.moves.move_loose(loose, context.organization, location)
    if is_export(context.action):
        note_shipping(context, location, loose)
    elif context.rule.held and not spares_held(context.action.step, context.action.disposition):
        context.moves.report(loose, context.organization, context.at_ms, -1)


def _doubt_contents(context: EventContext, cases: list[str]) -> None:
    """Asks for a count if a ward's doses may have come from the `cases` that it destroys."""
    state, member = context.state, context.organization
    lots = dict.fromkeys(it.item_class for case in cases for it in context.container(case).contents)
    context.check_lots(len(lots))
    for lot in lots:
        drawn = balance_at(context.card(member, lot), context.now_ms).drawn
        if drawn or doses_at(state, member, lot).matched:
            ask_for_count(state, member, lot, context.at_ms)


def _is_full(context: EventContext, item: str) -> bool:
    """Returns True if a container that the event decommissions has contents, which then go on hold.
    Unless the event gives a reason, such as theft, it waits for a late unpacking or return."""
    action, entry = context.action, context.known(item)
    is_full = entry.contains and not is_empty(context.container(item))
    if entry.contains and action.may_wait and not gives_reason(action):
        if is_full:
            raise Rejected("supply.not_empty")
        context.check_loose(entry)
    return is_full


def _has_to_wait(context: EventContext, item: str, entry: ItemEntry) -> bool:
    """Returns True if a final status, such as `destroyed`, cannot be given to an item yet because
    the organization has shipped it."""
    if entry.packed is None and entry.shipment is None:
        return False
    found = custody_of(context.state, item)
    assert found is not None, "an item's custody entry is missing from the state"
    return may_hold(context.state, found.outer, context.organization)


def reverse_finish(context: EventContext, number: int, before: Status) -> None:
    """Reverses event `number`, which gave its goods a final status such as `dispensed` or
    `destroyed`. The goods get back the status `before`."""
    restored = restore_all(context, number, context.rule.status, before)
    if context.rule.who == "dispenser":
        remove_dispensing(context, number, _sum(restored, by_lot(context)))
        use_by_lot(context, -1)


def restore_all(context: EventContext, number: int, status: Status, before: Status) -> Tally:
    """Changes the status of the goods of event `number` from `status` back to the earlier one,
    `before`, and returns their quantities."""
    tally = Tally()

    def restore(item: str) -> None:
        entry = context.known(item)
        is_kept = status == "decommissioned" and entry.status != status
        if is_kept and REMARK.get(context.state, number, item) == _HELD:
            context.write(item, entry)  # A full container has only gone on hold.
            return
        if entry.status != status or entry.custodian != context.organization:
            raise Rejected("supply.not_undoable")
        context.tally(item, entry, tally)
        context.write(item, replace(entry, status=before))

    context.each_subject(restore)
    end_location = ended(context.organization, status)
    context.moves.carry(tally, end_location, location_of(context.organization, before))
    loose = context.amounts(check_held=False)
    source: Status = "dispensed" if context.is_on_ward else "active"
    context.moves.move_loose(loose, end_location, location_of(context.organization, source))
    context.note_issued(status, loose, -1)
    context.note_issued(source, loose, 1)
    return _sum(tally, loose)


def _sum(*tallies: Tally) -> Tally:
    found = Tally()
    for each in tallies:
        found.add(each.contents())
    return found
