"""Consumes inputs and commissions outputs (EPCIS 2.0 transformation events).

Inputs on quality hold are rejected, so that recalled goods cannot be turned into unrecalled ones.
If the event happened before a recall, its outputs are recalled instead.
Outputs with a GTIN must be the organization's own products. The ratio of inputs to outputs is not
checked, because the units of different products are not comparable.

A rejected transformation has still happened, so its recording links the inputs to the outputs. It
reaches only goods that the member made, or else anyone could have another member's goods recalled.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    EVENT,
    IMPLIED,
    ITEM,
    LOT,
    MADE_LABEL,
    PART,
    RECORDED_LINKS,
    RECORDED_OUTPUT,
    REMARK,
    LinksEntry,
    NumberEntry,
    RemarkEntry,
)
from ledger.schema.supply_fields import EVENT_LOTS_MAX, Status
from ledger.state import EntryReader
from ledger.supply.custody import holds_of_class, item_of, lot_of
from ledger.supply.events.commissioning import class_of, make, uncommission
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.finishing import (
    by_lot,
    finish_all,
    recorded_lot,
    restore_all,
    stated,
    use_by_lot,
)
from ledger.supply.histories import numbers_between
from ledger.supply.late.relocating import Place, place_of, relocate
from ledger.supply.lineage import add_sources
from ledger.supply.naming import ANY_GOODS, SOME_PACKS, gtin_of, is_class, is_pack, names_in
from ledger.supply.outcomes import (
    LINKS_MAX,
    link,
    own_lot,
    recorded_inputs,
    shared_lot,
    with_products,
)
from ledger.supply.quality.classes import lot_or_new
from ledger.supply.quality.recalls import recall_outputs
from ledger.supply.quality.roles import manufacturer_of_class
from ledger.supply.timeline import LATE_MS, is_effective, time_of

_LINKED_NAME_MAX: Final = 106
"""The longest name of a pack that GS1 allows. A link from a longer one might not fit a key."""


def transform(context: EventContext) -> None:
    """Consumes the inputs of an event and commissions its outputs."""
    used = finish_all(context, "consumed").classes()
    used += _use_skipped(context, 1)
    context.settle()
    action = context.action
    made = _make_outputs(context)
    if made and action.transformation is not None:
        shared = shared_lot(context.organization, action.transformation)
        context.check_class(shared, "transformation")
    made += _recorded_lots(context)
    _link(context, used, made, 1)
    _note_label(context, made)
    if context.onsets.recalled:
        _extend_recalls(context, list(context.onsets.recalled), made)
    _link_recordings(context, made)
    if context.whole:
        PART.put(context.state, context.whole, context.number, entry=NumberEntry(context.number))
    if action.items:  # Even a plain pack can turn out to have been a kit.
        if action.transformation is not None:
            made = [shared_lot(context.organization, action.transformation)]
        lots = tuple(dict.fromkeys(made))
        if len(lots) <= EVENT_LOTS_MAX:
            RECORDED_LINKS.put(context.state, context.number, entry=LinksEntry((), lots))
        add_inputs(context, context.number, context.passed_goods.classes())


def _make_outputs(context: EventContext) -> list[str]:
    """Commissions the outputs, and returns their lots."""
    action, timeline, member = context.action, context.timeline, context.organization

    def check(item: str) -> None:
        entry = item_of(context.state, item)
        if entry is None or entry.status == "undone":
            return
        if not entry.lot and _is_unmade(context, item):
            context.labels[item] = entry.custodian
        elif action.may_wait and entry.status == "active" and timeline.is_output(item, member):
            raise Rejected("supply.overtaken")  # It may correct an event that is not declared yet.

    context.each(action.outputs, "outputs", check)
    with _borrowing_labels(context):
        made = make(
            context, action.outputs, action.output_quantities, "outputs", "output_quantities"
        )
    for item in names_in(action.outputs):
        remark = RemarkEntry("made", context.labels.get(item))
        REMARK.put(context.state, context.number, item, entry=remark)
    return made


@contextmanager
def _borrowing_labels(context: EventContext) -> Iterator[None]:
    """Hands the member its `EventContext.labels` while they gain or lose their lot, so that the
    change is counted wherever they have gone."""
    here, places = Place(context.organization), dict[str, Place]()
    for item in context.labels:
        context.is_late, places[item] = True, place_of(context, item)
        relocate(context, item, places[item], here, settles=False)
    yield
    for item, place in reversed(places.items()):
        relocate(context, item, here, place, settles=False)


def _is_unmade(context: EventContext, label: str) -> bool:
    """Returns True if the ledger knows a label only because the member has filled it, or attached
    a device to it, after the event. One that has been reused is a tote instead."""
    timeline = context.timeline
    moves = timeline.after(label, -1)
    fillers = {it.member for it in moves if it.is_filling}
    if fillers != {context.organization} or timeline.is_cut(label) or timeline.refills(label):
        return False
    return context.known(label).vouch is None and all(
        context.at_ms <= it.at_ms
        and context.now_ms <= it.recorded_ms + LATE_MS
        and it.effect != "commission"
        for it in moves
    )


def _link_recordings(context: EventContext, made: list[str]) -> None:
    """Passes on to the outputs what rejected events have put into them before they were known."""
    state, own = context.state, own_lot(context.number)
    found = (RECORDED_OUTPUT.get(state, context.organization, it) for it in outputs_of(context))
    numbers = dict.fromkeys(it.number for it in found if it and own in made)
    lots = [own_lot(it) for it in numbers if (event := EVENT.get(state, it)) and not event.error]
    link(state, lots, [own])
    recall_outputs(context.request, lots, [own])


def add_inputs(context: EventContext, number: int, lots: list[str]) -> None:
    """Links `lots` to the outputs of the transformation `number`, and extends their recalls,
    because they were in a container that it consumed."""
    if not lots:
        return
    if (links := RECORDED_LINKS.get(context.state, number)) is None or ANY_GOODS in lots:
        raise Rejected("supply.overtaken", "event_time_ms")
    link(context.state, lots, links.made)
    link(context.state, [lot + SOME_PACKS for lot in lots if is_class(lot)], links.made)
    packs = filter(is_pack, names_in(context.action.items))
    recall_outputs(context.request, [*lots, *packs], links.made)


def reverse_transformation(context: EventContext, number: int, before: Status) -> None:
    """Reverses the transformation `number`: removes its outputs and restores its inputs. A vial
    that has had other uses since stays open, and the next of those becomes its first."""
    action, state = context.action, context.state

    def keep_open(item: str) -> None:
        entry = context.known(item)
        for each in numbers_between(state, item, entry.history, number + 1, context.number):
            if (draw := EVENT.get(state, each)) and is_draw(state, each, item):
                IMPLIED.put(state, each, item, entry=None)
                dated_ms = max(entry.dated_ms, time_of(draw))
                ITEM.put(state, item, entry=replace(entry, dated_ms=dated_ms))
                context.skipped[item] = None
                return

    def keep_label(item: str) -> None:
        if (remark := REMARK.get(state, number, item)) and remark.is_late_making:
            entry = context.known(item)
            if holds_of_class(state, entry.lot, context.now_ms):
                raise Rejected("supply.not_undoable")  # It would lose the holds with its lot.
            others = (it for it in context.timeline.after(item, -1) if it.number != number)
            if any(context.now_ms > it.recorded_ms + LATE_MS for it in others):
                raise Rejected("supply.not_undoable")  # No correction could give it a lot again.
            context.labels[item] = entry.custodian

    context.each(action.items, "items", keep_open)
    context.each(action.outputs, "outputs", keep_label)
    with _borrowing_labels(context):
        made = uncommission(
            context, action.outputs, action.output_quantities, "outputs", "output_quantities"
        )
    context.settle()
    used = restore_all(context, number, "consumed", before).classes()
    _link(context, used + _use_skipped(context, -1), made + _recorded_lots(context), -1)


def is_draw(state: EntryReader, number: int, item: str) -> bool:
    """Returns True if event `number` is an effective transformation that found `item` open."""
    implied, event = IMPLIED.get(state, number, item), EVENT.get(state, number)
    if implied is None or implied.packed or REMARK.get(state, number, item):
        return False
    return event is not None and event.kind == "transformation" and is_effective(event)


def _use_skipped(context: EventContext, sign: int) -> list[str]:
    """Handles the inputs whose status does not change, and returns their lots: packs that are named
    only by lot, and vials that were opened earlier. A `sign` of -1 reverses that."""
    use_by_lot(context, sign)
    used, skipped = by_lot(context), context.skipped

    def draw(item: str) -> None:
        if item in skipped and (entry := context.known(item)).status == "consumed":
            if sign > 0:
                context.check_free(item, entry)
            context.tally(item, entry, used)
            context.write(item, entry)

    if skipped:
        context.skipped, context.guard = {}, None
        context.each(context.action.items, "items", draw)
    return used.classes()


def record(context: EventContext) -> None:
    """Links the inputs of a non-binding transformation to the member's own outputs, and extends the
    inputs' recalls to them."""
    action = context.action
    named = [each.item_class for each in action.quantities if is_class(each.item_class)]
    inputs = dict.fromkeys(stated(context).classes() + named)
    used = [it for it in inputs if it != ANY_GOODS]
    made = list(dict.fromkeys([_output_lot(context, name) for name in outputs_of(context)]))
    context.check_lots(len(used) + len(made))
    sources = [*used, *filter(is_pack, names_in(action.items))]
    if len(with_products(used)) * (1 if action.transformation else len(made)) > LINKS_MAX:
        used = []  # `ledger.supply.events.gaps` lists the event under its products instead.
    for lot in made:
        LOT.put(context.state, lot, entry=lot_or_new(context.request, lot))
    RECORDED_LINKS.put(context.state, context.number, entry=LinksEntry(tuple(used), tuple(made)))
    _link(context, used, made, 1, context.number)
    _note_label(context, made)
    _extend_recalls(context, sources, made)


def _note_label(context: EventContext, made: list[str]) -> None:
    """Stores the event's lot number for those output lots whose generated names omit it."""
    for lot in made if context.action.lot else ():
        if not gtin_of(lot) and MADE_LABEL.get(context.state, lot) is None:
            MADE_LABEL.put(context.state, lot, entry=context.action.lot)
            add_sources(context.state, context.organization, [lot])  # A recording has no stock.


def _extend_recalls(context: EventContext, sources: list[str], made: list[str]) -> None:
    """Extends the recalls of the input packs and lots in `sources` to the output lots `made`."""
    action = context.action
    if action.transformation is not None:
        shared = [shared_lot(context.organization, action.transformation)]
        recall_outputs(context.request, sources, shared)
        sources = shared
    recall_outputs(context.request, sources, made)


def reverse_recording(context: EventContext, number: int) -> None:
    """Removes the links of the recorded transformation `number`. Like any quality hold, a recall
    that has reached its outputs stays in place."""
    links = RECORDED_LINKS.get(context.state, number)
    assert links is not None, "the links of a recorded transformation are missing"
    _link(context, list(links.used), list(links.made), -1, number)


def outputs_of(context: EventContext) -> list[str]:
    """Returns the items and lots that the event produces."""
    action = context.action
    return [*names_in(action.outputs), *[each.item_class for each in action.output_quantities]]


def _recorded_lots(context: EventContext) -> list[str]:
    """Returns the lots under which the member may already have reported giving out the outputs."""
    return [lot for name in outputs_of(context) if (lot := recorded_lot(context, name))]


def _output_lot(context: EventContext, name: str) -> str:
    """Returns the lot of an output if the member made it, or else a new lot without goods."""
    state, member = context.state, context.organization
    item = item_of(state, name)
    lot = name if is_class(name) else "" if item is None or item.status == "undone" else item.lot
    if not lot and (gtin := gtin_of(name)):
        lot = class_of(gtin, context.action.lot)
    if gtin_of(lot):
        if manufacturer_of_class(state, lot) == member:
            return lot
    elif lot:
        making = EVENT.get(state, int(lot.rpartition("/")[2]))
        if making is not None and making.organization == member:
            return lot
    if recorded := recorded_lot(context, name):
        return recorded
    RECORDED_OUTPUT.put(state, member, name, entry=NumberEntry(context.number))
    return own_lot(context.number)


def _link(
    context: EventContext, used: list[str], made: list[str], change: int, recording: int = 0
) -> None:
    """Links the input lots `used`, and the input items, to the output lots `made`, so that recalls
    reach the outputs. A `change` of 1 adds the links, and -1 removes them. `recording` is the
    number of the event if it is only recorded."""
    state, action, made = context.state, context.action, list(dict.fromkeys(made))
    if action.transformation is not None:
        shared = shared_lot(context.organization, action.transformation)
        if lot_of(state, shared) is None:
            LOT.put(state, shared, entry=lot_or_new(context.request, shared))
        link(state, [shared], made, change)
        made = [shared]
    link(state, used, made, change)
    if recording:
        link(state, [recorded_inputs(recording)], made, change)
    items = [it for it in names_in(action.items) if not is_class(it)]
    if len(items) * len(made) > LINKS_MAX or any(len(it) > _LINKED_NAME_MAX for it in items):
        items, unnamed = [], used
    else:
        inside = (it for item in names_in(action.items) for it in context.container(item).contents)
        unnamed = [it.item_class for it in inside] + [it.item_class for it in action.quantities]
    link(state, items, made, change)
    if recording and not used:
        return
    link(state, [lot + SOME_PACKS for lot in unnamed if is_class(lot)], made, change)
