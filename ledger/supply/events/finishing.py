"""Final events, for an item and everything in it (invariant 13 of docs/ledger.md), and the use of
one pack for several patients.

Nothing moves an item that was dispensed, administered, destroyed, exported, decommissioned or
consumed, unless the organization takes the event back as an error (`ledger.supply.events.undoing`). An
item of which patients got a part stays in use until one of these events, but cannot be sold again.
"""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import Role
from ledger.authority import organization_of
from ledger.schema.goods import ItemEntry
from ledger.schema.supply_fields import Status
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.custody import custody_of, item_of
from ledger.supply.dispensings import add_dispensing, remove_dispensing
from ledger.supply.events.event_context import EventContext, is_empty
from ledger.supply.events.observing import see_amounts
from ledger.supply.holdings import ended
from ledger.supply.naming import names_in
from ledger.supply.tallies import Tally

DISPENSER_ROLES: Final[tuple[Role, ...]] = ("hospital", "clinic", "pharmacy")


def finish(context: EventContext) -> None:
    """Gives items and unpacked amounts the final status that belongs to the event's step."""
    rule = context.rule
    if rule.who == "dispenser":
        _check_dispenser(context)
    given = finish_all(context, rule.status, rule.before)
    if rule.who == "dispenser":
        add_dispensing(context, given)


def use(context: EventContext) -> None:
    """A patient gets a part of what an event names. The rest stays where it is, for others."""
    _check_dispenser(context)
    used = Tally()

    def take(item: str) -> None:
        entry = context.in_hand(item)
        context.check_free(item, entry)
        # Of which pack in it the patient got a part has to be said, or a recall could not tell.
        if entry.contains and not is_empty(context.container(item)):
            raise Rejected("supply.not_empty")
        context.tally(item, entry, used)
        context.write(item, replace(entry, uses=entry.uses + 1))

    context.each_subject(take)
    context.check_lots(len(used.classes()))
    used.add(see_amounts(context, check_held=True).contents())
    add_dispensing(context, used)


def take_back_use(context: EventContext, number: int) -> None:
    """Takes back that a patient got a part of something, whatever happened to the rest since."""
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
    remove_dispensing(context, number, used)


def state_dispensing(context: EventContext) -> None:
    """Lists an event that is not binding under the lots that it gave to a patient, as far as the
    ledger knows them. It moves nothing."""
    if context.rule.who == "dispenser" and context.action.tag is not None:
        given = _stated(context)
        context.check_lots(len(given.classes()))
        add_dispensing(context, given)


def take_back_statement(context: EventContext, number: int) -> None:
    """Takes back an event that was not binding."""
    if context.rule.who == "dispenser" and context.action.tag is not None:
        remove_dispensing(context, number, _stated(context))


def _stated(context: EventContext) -> Tally:
    given, parent = Tally(), context.action.parent
    # What is named beside a container need not be in it, as far as the ledger knows.
    for item in (*(() if parent is None else (parent,)), *names_in(context.action.items)):
        entry = item_of(context.state, item)
        if entry is not None:
            context.tally(item, entry, given)
    for quantity in context.action.quantities:
        given.pour(quantity.item_class, quantity.amount)
    # Nothing else limits what a statement says.
    if any(count > LOT_MILLIONTHS_MAX for count in given.amounts.values()):
        raise Rejected("supply.amount_too_large", "quantities")
    return given


def _check_dispenser(context: EventContext) -> None:
    role = organization_of(context.state, context.organization).role
    if role not in DISPENSER_ROLES:
        raise Rejected("supply.not_dispenser", "step")
    if context.action.tag is None:
        raise Rejected("supply.no_tag", "tag")


def finish_all(context: EventContext, status: Status, before: tuple[Status, ...]) -> Tally:
    """Gives everything that an event names the final `status`, and returns how much that is.
    `before` are the permitted statuses until then.

    An event that also applies to held goods says something against them. What cannot end yet,
    because it is in a container or in transit, is held instead (`ledger.supply.quality.verdicts`).
    """
    tallies = {each: Tally() for each in before}
    found: dict[Status | None, None] = {}
    finished: dict[str, None] = {}

    def end(item: str) -> None:
        entry = context.known(item)
        tally = tallies.get(entry.status)
        if tally is None:
            raise Rejected("supply.final")
        waits = context.rule.held and _has_to_wait(context, item, entry, finished)
        if not waits:
            context.check_loose(entry)
            if entry.custodian != context.organization:
                raise Rejected("supply.not_custodian")
        if not context.rule.held:
            context.check_free(item, entry)
        if status == "decommissioned" and entry.contains and not is_empty(context.container(item)):
            raise Rejected("supply.not_empty")
        if waits:
            # Without one status before, the event cannot be taken back: what it holds is released.
            found[None] = None
            context.write(item, entry)
            return
        found[entry.status] = finished[item] = None
        context.tally(item, entry, tally)
        context.write(item, replace(entry, status=status))

    context.each_subject(end)
    end_place = ended(context.organization, status)
    for each, tally in tallies.items():
        context.moves.carry(tally, place_of(context.organization, each), end_place)
    context.check_lots(sum(len(tally.classes()) for tally in tallies.values()))
    loose = context.amounts(check_held=not context.rule.held)
    context.moves.pour(loose, context.organization, end_place)
    if len(found) < 2:
        context.before = next(iter(found), "active")
    return _sum(*tallies.values(), loose)


def _has_to_wait(
    context: EventContext, item: str, entry: ItemEntry, finished: Mapping[str, None]
) -> bool:
    """True for an item in the custody of the organization that is in transit or in a container,
    which may be one that the same event has `finished`."""
    if entry.packed is None and entry.shipment is None:
        return False
    found = custody_of(context.state, item)
    assert found is not None, "the caller has read it"
    is_there = found.status == "active" or found.outermost in finished
    return is_there and found.custodian == context.organization


def take_back_finish(context: EventContext, number: int, before: Status) -> None:
    """Takes back final event `number`: everything that it named has the status `before` again."""
    restored = restore_all(context, context.rule.status, before)
    if context.rule.who == "dispenser":
        remove_dispensing(context, number, restored)


def restore_all(context: EventContext, status: Status, before: Status) -> Tally:
    """Gives everything that an event finished as `status` the status `before` again, and returns
    how much that is."""
    tally = Tally()

    def restore(item: str) -> None:
        entry = context.known(item)
        if entry.status != status or entry.custodian != context.organization:
            raise Rejected("supply.not_undoable")
        context.tally(item, entry, tally)
        context.write(item, replace(entry, status=before))

    context.each_subject(restore)
    end_place = ended(context.organization, status)
    context.moves.carry(tally, end_place, place_of(context.organization, before))
    loose = context.amounts(check_held=False)
    context.moves.pour(loose, end_place, context.organization)
    return _sum(tally, loose)


def _sum(*tallies: Tally) -> Tally:
    found = Tally()
    for each in tallies:
        found.add(each.contents())
    return found


def place_of(member: str, status: Status) -> str:
    """The place in which items of `member` with this status are counted."""
    return member if status == "active" else ended(member, status)
