"""Keeps recalls complete if a late event changes a container that was sold or used (ADR 0076).

A *handover* is an event that gave a container to a patient or an outside customer, or consumed it.
"""

from collections.abc import Iterable
from functools import partial
from itertools import product
from typing import Final

from ledger.schema.goods import DISPENSING, EXPORT, Content, DispensingEntry, ItemEntry
from ledger.schema.stock import DepartureEntry
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, amount_of, millionths
from ledger.supply.departures import note_departure
from ledger.supply.dispensings import bounded
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.events.transforming import add_inputs
from ledger.supply.late.fillings import amounts_at
from ledger.supply.lineage import add_sources
from ledger.supply.naming import ANY_GOODS, names_in
from ledger.supply.quality.roles import classes_in
from ledger.supply.tallies import Tally
from ledger.supply.timeline import Move

_ENTRY_COST: Final = 4
"""The work of writing an index entry (`ledger.supply.events.metering`)."""


def goods_at(
    context: EventContext, item: str, at_ms: int, levels: int = NESTED_LEVELS_MAX, outside: str = ""
) -> tuple[Content, ...]:
    """Returns an item and what it contained at `at_ms`, by lot. If its history is too long to tell,
    the result includes `ANY_GOODS`. With `outside`, it omits the goods still in that container."""
    entry, goods = context.known(item), Tally()
    is_omitted = outside and outside in (item, *custody(context, item).containers)
    if entry.contains and levels:
        # A pallet has too many packs to read the histories of those that will be omitted.
        only = partial(_may_have_left, context, item) if is_omitted else None
        goods = amounts_at(context, item, at_ms)
        items = context.timeline.contents(item, at_ms, only)
        if items is None:
            goods.count(ANY_GOODS)
        for each in items or ():
            goods.add(goods_at(context, each, at_ms, levels - 1, outside))
        for content in context.container(item).contents if item == outside else ():
            if content.amount is not None:
                goods.amounts.pop(content.item_class, None)
    if entry.lot and not is_omitted:
        goods.count(entry.lot)
    return bounded(goods)


def _may_have_left(context: EventContext, container: str, entry: ItemEntry) -> bool:
    """Returns True unless `entry` is a pack without contents that is now in `container`."""
    link = entry.packed and (entry.packed.container, entry.packed.generation)
    return entry.contains or link != (container, context.container(container).generation)


def add_contents(
    context: EventContext, container: str, at_ms: int, items: Iterable[str], amounts: Tally
) -> None:
    """Adds goods that went into `container` at `at_ms` to its handovers since then. Moving the
    goods does not do that if the container has come back."""
    timeline, names = context.timeline, list(items)
    assert context.state.meter is not None, "only events pack goods"
    for handover in timeline.handovers(container, at_ms, context.now_ms):
        context.state.meter.spend(len(names))
        given, whole = context.enclosed[handover], timeline.whole_of(handover.number)
        given.add(amounts.contents())
        for item in names:
            is_in_part = whole and whole in timeline.wholes(item)
            if is_in_part or timeline.is_listing(item, handover.number):
                continue  # The handover has counted it already.
            if all(it > handover or it.stays_in(container) for it in timeline.after(item, at_ms)):
                given.add(goods_at(context, item, handover.at_ms))


def add_to_shippings(context: EventContext, container: str, amounts: Tally) -> None:
    """Lets reports by lot follow the items and `amounts` of a packing into the later shippings of
    their `container`."""
    state, moves = context.state, context.timeline.moves_since(container, context.at_ms)
    assert state.meter is not None, "only events pack goods"
    if shippings := [it for it in moves if it.effect == "ship"]:
        items = names_in(context.action.items)
        packed = [lot for it in items for lot in classes_in(state, it, context.known(it))]
        for move, lot in product(shippings, dict.fromkeys([*packed, *amounts.classes()])):
            if is_nearly_spent(state, context.action):  # A rejection would lose the packing.
                alert_corrected(context, context.organization, container, is_loss=False)
                return
            state.meter.spend(_ENTRY_COST)
            receiver = None if move.status == "exported" else move.holder
            entry = DepartureEntry(lot, move.at_ms, move.number, receiver, is_loose=False)
            note_departure(state, move.member, entry)


def update_indexes(context: EventContext) -> None:
    """Saves the event's changes to handovers. A patient or a product stays listed for goods that
    were taken out, so that backdating hides nothing from a recall."""
    assert context.state.meter is not None, "only events move goods"
    for item in () if context.action.declares_error else context.labels:
        made = Tally((Content(context.known(item).lot, 1, None),))
        add_contents(context, item, context.at_ms - 1, (), made)
    for handover in context.handed | context.enclosed:
        change, least = context.handed[handover], context.enclosed[handover]
        for counts, lowest in ((change.pieces, least.pieces), (change.amounts, least.amounts)):
            for lot in lowest if handover.status == "exported" else counts | lowest:
                counts[lot] = max(counts.get(lot, 0), lowest.get(lot, 0))
        change.units |= least.units
        lots = [it for it in change.classes() if change.pieces.get(it) or change.amounts.get(it)]
        context.state.meter.spend(_ENTRY_COST * len(lots))
        if handover.status == "consumed":
            add_inputs(context, handover.number, lots)
        else:
            for lot in lots:
                _update(context, handover, lot, change)


def _update(context: EventContext, handover: Move, lot: str, change: Tally) -> None:
    index = EXPORT if handover.status == "exported" else DISPENSING
    key = context.state, lot, handover.member, handover.number
    old = index.get(*key) or DispensingEntry(0, None)
    pieces = max(old.pieces + change.pieces.get(lot, 0), 0)
    amount = old.amount
    if more := change.amounts.get(lot, 0):
        count = more + (millionths(amount) if amount else 0)
        amount = amount_of(min(max(count, 0), LOT_MILLIONTHS_MAX), change.units[lot])
    add_sources(context.state, handover.member, [lot])
    added = context.number if pieces > old.pieces or more > 0 else old.added
    entry = DispensingEntry(pieces, amount, added, old.kit_product)
    index.put(*key, entry=entry if pieces or amount or old.kit_product else None)
