"""The dispensing index: the events in which each member gave goods from a lot to a patient.

A recall uses it to find patients, whether the goods were tracked by serial number, by amount or
inside a container. Each event has an opaque patient tag that only the dispensing member can match
to a patient (invariant 14 of docs/ledger.md). Shipments out of the consortium have an index of the
same form, with which a recall finds outside customers.
"""

from collections.abc import Iterator

from ledger.schema.goods import (
    DISPENSING,
    EXPORT,
    Content,
    DispensingEntry,
    EventEntry,
    EventNumber,
    SupplyCapture,
)
from ledger.schema.table import Table
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.kits import kits_of
from ledger.supply.events.steps import is_export, is_given, names_patient
from ledger.supply.lineage import ANY_ITEM, add_sources
from ledger.supply.naming import ANY_GOODS, is_pack, wider_class
from ledger.supply.tallies import Tally


def add_dispensing(context: EventContext, given: Tally) -> None:
    """Lists the current event under each lot in `given`, the goods that it gave to a patient or
    shipped out of the consortium, so that a recall finds the recipient.

    If `given` is empty (a container with unknown contents), the event is listed under the wildcard
    `ANY_GOODS`, which every recall searches, unless another part has counted all of its items.
    """
    state, member = context.state, context.organization
    given = _with_passed(context, given)
    kept = (context.timeline.seemed_inside(it, context.number) for it in context.named())
    is_counted = context.whole and context.action.items and all(kept)
    entries = {}
    for lot, packs in kits_of(context).items():
        product, *others = set(map(wider_class, packs))
        entries[lot] = DispensingEntry(len(packs), None, 0, ANY_GOODS if others else product)
    for content in bounded(given) or (() if is_counted else (Content(ANY_GOODS, 1, None),)):
        product = known.kit_product if (known := entries.get(content.item_class)) else ""
        entries[content.item_class] = DispensingEntry(content.pieces, content.amount, 0, product)
    for index in indexes_of(context.action):
        for lot, entry in entries.items():
            index.put(state, lot, member, context.number, entry=entry)
            add_sources(state, member, [lot])
        for item in context.named():
            if not context.action.binding:
                index.put(state, item, member, context.number, entry=DispensingEntry(1, None))
            if not (context.action.binding and is_pack(item)):
                add_sources(state, member, [item, ANY_ITEM])


def remove_dispensing(context: EventContext, number: EventNumber, given: Tally) -> None:
    """Undoes `add_dispensing` for the reversed event `number`, whose goods are in `given`."""
    given = _with_passed(context, given)
    # A non-binding event may have named goods that were commissioned only later.
    names = [*given.classes(), *map(wider_class, given.classes()), ANY_GOODS, *kits_of(context)]
    names += () if context.action.binding else context.named()
    for index in indexes_of(context.action):
        for name in names:
            if index.get(context.state, name, context.organization, number) is not None:
                index.put(context.state, name, context.organization, number, entry=None)


def bounded(given: Tally) -> tuple[Content, ...]:
    """Returns the goods in `given`, with no more than a lot can have. A late event counts goods
    twice if it lists a container and its contents."""
    given.amounts = {name: min(count, LOT_MILLIONTHS_MAX) for name, count in given.amounts.items()}
    return given.contents()


def _with_passed(context: EventContext, given: Tally) -> Tally:
    """Returns `given` and the items that a late event gave without moving them."""
    found = Tally(given.contents())
    found.add(bounded(context.passed_goods))
    context.check_lots(len(found.classes()) - len(given.classes()))
    return found


def indexes_of(
    event: SupplyCapture | EventEntry,
) -> Iterator[Table[DispensingEntry, str, str, int]]:
    """Yields the indexes in which an event belongs."""
    if names_patient(event) or (event.tag is not None and is_given(event)):
        yield DISPENSING
    if is_export(event):
        yield EXPORT
