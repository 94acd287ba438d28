"""Indexes what a recall needs to follow goods across events that the ledger has not accepted.

These indexes reject no event and place no hold. `ledger.supply.queries.given` follows them.
"""

from msgspec.structs import replace

from ledger.schema.goods import (
    PACKED_ITEMS,
    RECALL_GAP,
    RECORDED_LINKS,
    RECORDED_PACK,
    Content,
    DispensingEntry,
    NumberEntry,
    PackedItemsEntry,
)
from ledger.supply.custody import item_of
from ledger.supply.dispensings import bounded, indexes_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.facts import facts_of
from ledger.supply.events.finishing import stated
from ledger.supply.events.picking import custody
from ledger.supply.events.steps import is_packing
from ledger.supply.events.transforming import outputs_of
from ledger.supply.naming import (
    ANY_GOODS,
    gtin_of,
    is_class,
    names_in,
    packaging_levels,
    wider_class,
)
from ledger.supply.quality.roles import manufacturer_of_class
from ledger.supply.tallies import Tally


def index_gaps(context: EventContext, reversed_event: int | None) -> None:
    """Updates the indexes for the current event, which may have reversed another."""
    state, action = context.state, context.action
    if action.declares_error:
        if reversed_event is not None and not action.binding and is_packing(action):
            _withdraw_packing(context, reversed_event)
        return
    if action.parent is not None and is_packing(action):
        around = custody(context, action.parent).containers if context.is_late else ()
        is_gap = not action.binding or any(
            _is_missed_kit(context, it) for it in (action.parent, *around)
        )
        _index_event(context, is_gap=is_gap)
    is_mixed = context.rule.effect == "transform"
    if is_mixed and action.binding:
        _index_event(context, is_gap=False)
    elif is_mixed:
        if outputs := _unlinked_outputs(context):
            PACKED_ITEMS.put(state, context.number, entry=PackedItemsEntry(outputs))
        links = RECORDED_LINKS.get(state, context.number)
        assert links is not None, "the links of a recorded transformation are missing"
        if outputs or set(stated(context).classes()).difference(links.used):
            _index_event(context, is_gap=True)
    if not action.binding and (is_mixed or is_packing(action) or list(indexes_of(action))):
        named = names_in(action.items) if is_packing(action) else context.named()
        for item in dict.fromkeys(named):
            _note_item(context, item)


def _withdraw_packing(context: EventContext, number: int) -> None:
    """Removes the recorded packing `number`, unless another event still says the same."""
    key = _tally_key(context)
    tally = RECALL_GAP.get(context.state, *key)
    if tally is None or number < tally.added:
        return  # An accepted packing has replaced it.
    if tally.pieces > 1:
        RECALL_GAP.put(context.state, *key, entry=replace(tally, pieces=tally.pieces - 1))
    else:
        _index_event(context, is_gap=False)


def _tally_key(context: EventContext) -> tuple[str, str, str, bytes]:
    """Returns the key of the entry that counts the member's events with the current one's facts."""
    member = context.organization
    return member, "", member, facts_of(replace(context.action, tag=None))


def _note_item(context: EventContext, item: str) -> None:
    state, number = context.state, context.number
    is_plain = gtin_of(item) and not ((entry := item_of(state, item)) and entry.contains)
    if is_plain:
        RECORDED_PACK.put(state, item, "", 0, entry=NumberEntry(0))
    if is_plain or context.rule.effect == "transform":  # The scanner must find every input.
        RECORDED_PACK.put(state, item, context.organization, number, entry=NumberEntry(number))


def _unlinked_outputs(context: EventContext) -> tuple[str, ...]:
    """Returns the outputs to whose lots no link leads. A recall follows them like kits that the
    inputs were packed into."""
    return tuple(it for it in outputs_of(context) if _is_unlinked(context, it))


def _is_unlinked(context: EventContext, name: str) -> bool:
    """Returns True for another company's product, for one whose lot is not stated, and for a label
    that the ledger knows only as a container."""
    entry = item_of(context.state, name)
    if not gtin_of(name):
        return entry is not None and entry.status != "undone" and not entry.lot
    is_own = manufacturer_of_class(context.state, name) == context.organization
    return not (is_own and (context.action.lot or is_class(name) or entry))


def _index_event(context: EventContext, *, is_gap: bool) -> None:
    """Lists the event under the products that it may concern, or removes its earlier recording."""
    state, action, member = context.state, context.action, context.organization
    *_, facts = key = _tally_key(context)
    tally = RECALL_GAP.get(state, *key)
    if not is_gap and tally is None:
        return
    goods = _packed(context)
    # Other events can add inputs to a transformation, and a kit may have been emptied since.
    if action.transformation or not is_gap:
        goods = (Content(ANY_GOODS, 1, None), *goods)
    # A member that only records its events must not make the others' alerts slow. Every recall
    # lists their uses of unknown goods without a GTIN anyway.
    filled = [action.parent] if action.parent else outputs_of(context)
    is_shared = action.was_refused or any(gtin_of(it) or item_of(state, it) for it in filled)
    for it in (Content("", 1, None), *goods):
        row = DispensingEntry(it.pieces, it.amount, context.number) if is_gap else None
        for reader in (member, "") if is_shared or not is_gap or action.binding else (member,):
            RECALL_GAP.put(state, reader, it.item_class, member, facts, entry=row)
    if is_gap and tally and is_packing(action):
        RECALL_GAP.put(state, *key, entry=replace(tally, pieces=tally.pieces + 1))


def _packed(context: EventContext) -> tuple[Content, ...]:
    """Returns the goods that an event packs or consumes, by product."""
    goods = Tally()
    for item in names_in(context.action.items):
        goods.count(wider_class(item))
        if (entry := item_of(context.state, item)) and entry.contains and gtin_of(item):
            goods.count(ANY_GOODS)  # A kit can contain other products.
    for each in context.action.quantities:
        goods.add_amount(wider_class(each.item_class), each.amount)
    context.check_lots(len(goods.classes()))
    return bounded(goods)


def _is_missed_kit(context: EventContext, container: str) -> bool:
    """Returns True if a recording took `container` for a plain pack, and a recall of its contents
    would not cover it as another packaging level."""
    if not gtin_of(container) or RECORDED_PACK.get(context.state, container, "", 0) is None:
        return False
    levels = packaging_levels(context.known(container).lot)
    return any(it.item_class not in levels for it in context.container(container).contents)
