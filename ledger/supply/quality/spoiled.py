"""Lets a late report follow its goods into the products that have been made from them.

The search starts at the transformations that consumed those very goods. The links from their lots
would also lead to the products of every other member that has had such a lot.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice
from typing import Final, TypeVar

from chain.errors import Rejected
from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    HELD_BY_EVENT,
    HELD_RECALLED,
    HOLDING,
    RECORDED_LINKS,
    REMARK,
    EventEntry,
    History,
    RemarkEntry,
)
from ledger.schema.quality import QuarantineEntry
from ledger.state import EntryReader
from ledger.succession import acting_for
from ledger.supply.custody import class_holds, item_of, lot_of
from ledger.supply.events.event_context import EventContext, alert_corrected, is_empty
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.histories import newest_first
from ledger.supply.holdings import parts_of
from ledger.supply.late.relocating import ITEM_COST
from ledger.supply.naming import names_in
from ledger.supply.outcomes import next_outcome
from ledger.supply.quality.late_reports import mark_held
from ledger.supply.quality.quarantines import extend
from ledger.supply.quality.roles import classes_in, may_hold
from ledger.supply.timeline import HANDED_OVER, LATE_MS, is_effective, long_timeline, time_of

T = TypeVar("T")

_LINKS_MAX: Final = 2_048
"""How many links a report follows. Any member can add links, which must leave room for holds."""
_SCAN_COST: Final = 32
"""The work of a scan, which goes through all of the block's changes."""


def follow_products(context: EventContext, uses: Collection[int] = ()) -> None:
    """Holds the items that have been made from the goods of a late report, in any number of steps,
    and alerts the members that have or have used their lots. If they are too many, the members that
    used the goods get an alert that names those. `uses` are more transformations to start at."""
    if not (context.spoiled or uses):
        return
    since_ms = min([context.found_ms, *(it.from_ms for it in context.action.readings)])
    lots, is_complete = _derived_lots(context, since_ms, uses)
    # All scans come before the writes, which would slow them down.
    told = [(member, lot) for lot in lots for member in _holders(context, lot)]
    items = [
        item
        for lot, is_recent in lots.items()
        for item in _made_since(context, lot, since_ms)
        if is_recent or may_hold(context.state, custody(context, item).outer, context.organization)
    ]
    for member, lot in told:
        alert_corrected(context, member, lot, is_loss=False)
    for item in _affordable(context, items, ITEM_COST):
        mark_held(context, item)
    if not is_complete or is_nearly_spent(context.state, context.action):
        for member, item in {member: item for item, member in context.spoiled.items()}.items():
            alert_corrected(context, member, item, is_loss=False)


def pass_on_quarantines(context: EventContext) -> None:
    """Extends the quarantines that a late export or transformation has passed to its products.
    Their members get an alert, or else the regulators, because the event's time may be false."""
    state, sender, meter = context.state, context.organization, context.state.meter
    assert meter is not None, "only events pass quarantines"
    for label in context.labels if context.onsets.quarantines else ():
        # The hold would spread to unrelated contents, or miss what the label was made into.
        if not is_empty(context.container(label)) or custody(context, label).status != "active":
            raise Rejected("supply.quarantined", "outputs")
    by_member = dict[str, QuarantineEntry]()
    for name, entries in context.onsets.quarantines.items():
        by_member |= {it.organization: it for it in entries}
        lot = found.lot if (found := item_of(state, name)) else ""
        deciders = (acting_for(state, it.organization) for it in entries)
        others = [it for it in deciders if it and it != sender] or context.onsets.regulators
        for member in dict.fromkeys([sender, *others]):
            meter.spend(1)
            alert_corrected(context, member, lot or name, is_loss=False)
    for entry in by_member.values():
        for made in names_in(context.action.outputs):
            meter.spend(ITEM_COST)
            extend(context.request, made, entry)


def follow_held_contents(context: EventContext, before: EntryReader) -> None:
    """Alerts the regulators, and holds any products, if a late packing adds held goods to the sale
    or use of a container. The ledger accepted that event without knowing of them. `before` is the
    state that the packing arrived to. A recall follows its goods anyway."""
    if context.rule.effect != "pack" or context.action.declares_error or not context.handed:
        return
    assert context.state.meter is not None, "only events pack goods"
    lots, uses = dict.fromkeys(_held_lots(context, before)), dict[int, None]()
    for handover, added in context.handed.items():
        for lot in (it for it in lots if added.pieces.get(it, 0) + added.amounts.get(it, 0) > 0):
            for member in (context.organization, handover.member, *context.onsets.regulators):
                context.state.meter.spend(1)
                alert_corrected(context, member, lot, is_loss=False)
            if handover.status == "consumed":
                uses[handover.number] = None
    context.spoiled.clear()
    follow_products(context, uses)


def _held_lots(context: EventContext, before: EntryReader) -> Iterator[str]:
    """Yields the lots of the event's goods that were on hold in the state `before`."""
    lots = dict.fromkeys(it.item_class for it in context.action.quantities)
    for item in names_in(context.action.items):
        if entry := item_of(before, item):
            inside, own = CONTAINER.get(before, item), classes_in(before, item, entry)
            lots |= dict.fromkeys(own)
            is_held = entry.holds & ~HELD_RECALLED or (inside and inside.held)
            # An item that has come back may have been damaged only since.
            if is_held and custody(context, item).status in HANDED_OVER:
                yield from own
    yield from (it for it in lots if class_holds(before, it, member=context.organization).bits)


def _affordable(context: EventContext, things: Iterable[T], cost: int) -> Iterator[T]:
    """Yields `things` while the event can pay for them. A rejection would lose the report."""
    assert context.state.meter is not None, "only events report problems"
    for each in things:
        if is_nearly_spent(context.state, context.action):
            return
        context.state.meter.spend(cost)
        yield each


def _transformations(
    context: EventContext, subject: str, history: History, since_ms: int
) -> Iterator[tuple[int, EventEntry]]:
    """Yields the transformations of an item or lot since `since_ms`, with their numbers."""
    for number in _affordable(context, newest_first(context.state, subject, history), 1):
        if (it := EVENT.get(context.state, number)) and it.recorded_ms < since_ms:
            return
        if it and it.kind == "transformation" and is_effective(it) and time_of(it) >= since_ms:
            yield number, it


def _uses(context: EventContext, since_ms: int) -> Iterator[tuple[int, bool]]:
    """Yields the transformations that have consumed the spoiled goods since `since_ms`, each with
    True if it is recent. A member can report its open vial at any time, which must not let it hold
    other members' products forever."""
    state, timeline = context.state, long_timeline(context.state)
    for item, member in context.spoiled.items():
        uses = [
            (number, context.now_ms <= it.recorded_ms + LATE_MS or not context.is_open(item))
            for number, it in _transformations(context, item, context.known(item).history, since_ms)
            if it.organization == member
            if not ((remark := REMARK.get(state, number, item)) and remark.kind == "made")
        ]
        # If the item was used inside a tote that has been refilled, only the tote names the event.
        last = None if uses else timeline.locate(item, context.now_ms)[0]
        is_used = last and last.status == "consumed" and last.at_ms >= since_ms
        yield from [(last.number, True)] if last and is_used else uses


def _derived_lots(
    context: EventContext, since_ms: int, uses: Iterable[int]
) -> tuple[dict[str, bool], bool]:
    """Returns the lots that were made from the spoiled goods, each with True if a recent use leads
    to it, and whether that list is complete."""
    lots, is_complete = dict[str, bool](), True
    try:
        for number, is_recent in chain([(it, True) for it in uses], _uses(context, since_ms)):
            outputs = RECORDED_LINKS.get(context.state, number)
            lots |= {it: lots.get(it) or is_recent for it in (outputs.made if outputs else ())}
    except Rejected as rejection:
        if rejection.code != "supply.overtaken":
            raise
        is_complete = False
    links = [(it, "") for it in lots]
    for source, after in _affordable(context, islice(links, _LINKS_MAX), 4):
        lot, is_made = next_outcome(context.state, source, after) or ("", False)
        links += [(source, lot)] if lot else []
        if is_made and (lot not in lots or (lots[source] and not lots[lot])):
            lots[lot] = lots[source]
            links.append((lot, ""))
    return lots, is_complete and len(links) <= _LINKS_MAX


def _holders(context: EventContext, lot: str) -> Iterator[str]:
    """Yields the members that have, expect or have used goods of a lot."""
    for prefix in _affordable(context, [HOLDING.prefix_for(lot)], _SCAN_COST):
        for key, holding in _affordable(context, context.state.scan(prefix, HOLDING), 4):
            member, receiver, _ = parts_of(key[len(prefix) :].decode())
            if holding.pieces or holding.amount:
                yield receiver or member


def _made_since(context: EventContext, lot: str, since_ms: int) -> Iterator[str]:
    """Yields the items of a lot that have been made since `since_ms`, if they need a hold."""
    state, entry = context.state, lot_of(context.state, lot)
    makings = _transformations(context, lot, entry.history, since_ms) if entry else ()
    for number, making in _affordable(context, makings, _SCAN_COST):
        prefix = REMARK.prefix_for(number)
        for key, remark in _affordable(context, state.scan(prefix, REMARK), 1):
            item = key[len(prefix) :].decode()
            # A label can have been commissioned again, for other goods.
            if remark.kind == "made" and (found := item_of(state, item)) and found.lot == lot:
                # Repeats must not fill the history of another member's product. Its maker's have to
                # show there, or its late release of an earlier report would lift this hold too.
                is_own = making.organization == context.organization
                if found.status != "undone" and (is_own or not _is_repeat(context, item)):
                    yield item


def _is_repeat(context: EventContext, item: str) -> bool:
    """Returns True if an item's last event is a late report of the same member that holds it."""
    entry = context.known(item)
    number = entry.history.events[-1]
    last, remark = EVENT.get(context.state, number), REMARK.get(context.state, number, item)
    is_held = bool(entry.holds & HELD_BY_EVENT) and remark == RemarkEntry("held")
    return is_held and last is not None and last.organization == context.organization
