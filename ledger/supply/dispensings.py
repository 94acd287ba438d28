"""The dispensing index: the events in which each member gave goods from a lot to a patient.

A recall uses it to find patients, whether the goods were tracked by serial number, by amount or
inside a container. Each event has an opaque patient tag that only the dispensing member can match
to a patient (invariant 14 of docs/ledger.md). Shipments out of the consortium have an index of the
same form, with which a recall finds outside customers.
"""

from ledger.schema.goods import (
    DISPENSING,
    EXPORT,
    Content,
    DispensingEntry,
    EventNumber,
)
from ledger.supply.events.event_context import EventContext
from ledger.supply.naming import ANY_GOODS, wider_class
from ledger.supply.tallies import Tally


def add_dispensing(context: EventContext, given: Tally) -> None:
    """Lists the current event under each lot in `given`, the goods that it gave to a patient or
    shipped out of the consortium, so that a recall finds the recipient.

    If `given` is empty (a container with unknown contents), the event is listed under the wildcard
    `ANY_GOODS`, which every recall searches.
    """
    for content in given.contents() or (Content(ANY_GOODS, 1, None),):
        entry = DispensingEntry(content.pieces, content.amount)
        _write(context, content.item_class, context.number, entry)


def remove_dispensing(context: EventContext, number: EventNumber, given: Tally) -> None:
    """Undoes `add_dispensing` for the reversed event `number`, whose goods are in `given`."""
    index = EXPORT if context.rule.effect == "ship" else DISPENSING
    # A non-binding event may have named goods that were commissioned only later.
    for item_class in (*given.classes(), *map(wider_class, given.classes()), ANY_GOODS):
        if index.get(context.state, item_class, context.organization, number) is not None:
            _write(context, item_class, number, None)


def _write(
    context: EventContext, item_class: str, number: EventNumber, entry: DispensingEntry | None
) -> None:
    index = EXPORT if context.rule.effect == "ship" else DISPENSING
    index.put(context.state, item_class, context.organization, number, entry=entry)
