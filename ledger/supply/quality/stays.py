"""Finds the goods that were in a container during a period, wherever they are now.

A logger's file or a damage report often arrives after the container has been unpacked. A hold on
the container alone would then leave its former contents usable (ADR 0076).
"""

from collections.abc import Iterator

from chain.errors import Rejected
from ledger.schema.goods import ITEM, NEVER, PACKED_ITEMS, ItemEntry
from ledger.schema.stock import Filling
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.holdings import free_at
from ledger.supply.late.fillings import fillings_of, lots_at
from ledger.supply.late.relocating import ITEM_COST, alert_about_lots, holder_of, overtaken
from ledger.supply.quality.reports import Stay, placements
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, READS_MAX, long_timeline


def has_changed(context: EventContext, container: str, since_ms: int) -> bool:
    """Returns True if goods may have gone in or out of `container` after `since_ms`."""
    inside = context.container(container)
    return max(inside.changed_ms, inside.ahead_ms) > max(since_ms, context.now_ms - LATE_MS)


def stays_in(
    context: EventContext, whole: Stay, to_ms: int, *, with_returned: bool = False
) -> list[Stay]:
    """Returns the stay of a container, and those of the goods that have left it in the last three
    days, as far as they were inside between its start and `to_ms`. A container that has none of
    them now is omitted, because it may have been refilled. If they are too many to find, their
    holders get `shipment.corrected`. `with_returned` adds the items that have gone back in."""
    if not has_changed(context, whole.goods, whole.since_ms):
        return [whole]
    found = list[Stay]()
    try:
        check_budget(context)
        for stay in _Search(context, to_ms, with_returned=with_returned).visit(whole):
            if stay.until_ms > context.now_ms - LATE_MS:
                found.append(stay)
            check_budget(context)
    except Rejected as rejection:
        if rejection.code != "supply.overtaken":
            raise
        for member in context.timeline.holders(whole.goods, whole.since_ms):
            alert_corrected(context, member, whole.goods, is_loss=False)
        found = [whole, *(it for it in found if it.goods != whole.goods)]
    return found


def check_budget(context: EventContext) -> None:
    """Ends a search while a heavy event can still place its holds. A rejection would lose them."""
    reads = context.state.history_meter
    is_short = context.action.heavy and reads is not None and reads.left < 2 * READS_MAX
    if is_short or is_nearly_spent(context.state, context.action):
        raise overtaken()


class _Search:
    """Follows goods out of the containers that they had entered by `to_ms`."""

    def __init__(self, context: EventContext, to_ms: int, *, with_returned: bool) -> None:
        self._with_returned = with_returned
        self._context = context
        self._to_ms = to_ms
        self._timeline = long_timeline(context.state)  # A logger's events can fill a history.

    def visit(self, stay: Stay, levels: int = NESTED_LEVELS_MAX) -> Iterator[Stay]:
        """Yields the stay of an item, and then those of its former contents."""
        context, item, to_ms = self._context, stay.goods, min(stay.until_ms, self._to_ms)
        if not (levels and has_changed(context, item, stay.since_ms)):
            yield stay
            return
        inner = list(self._inner(item, stay.since_ms, to_ms))
        kept = {it.goods for it in inner if _is_in(context.known(it.goods), item)}
        loose = Tally(context.container(item).loose).amounts
        lots = {it: fillings_of(context, item, it) for it in lots_at(context, item, stay.since_ms)}
        keeps_amounts = any(_keeps(lots.get(it, ()), loose[it], to_ms) for it in loose)
        # The packing of a new container's goods may have been booked after they went in.
        is_new = not (inner or lots or context.container(item).former_mc)
        if keeps_amounts or is_new or context.known(item).lot:
            yield stay
        elif kept:
            yield stay._replace(since_ms=min(it.since_ms for it in inner if it.goods in kept))
        assert context.state.meter is not None, "only events report problems"
        for lot, lines in lots.items():
            for each in _portions(stay._replace(goods=lot), lines, loose.get(lot, 0), to_ms):
                context.state.meter.spend(ITEM_COST)
                yield each
        for each in inner:
            has_left = each.goods not in kept or (self._with_returned and each.until_ms < NEVER)
            if has_left or has_changed(context, each.goods, each.since_ms):
                context.state.meter.spend(ITEM_COST)
                until_ms = min(stay.until_ms, each.until_ms)
                yield from self.visit(each._replace(until_ms=until_ms), levels - 1)

    def _inner(self, container: str, from_ms: int, to_ms: int) -> Iterator[Stay]:
        """Yields the stays of the items that were directly in `container` during a period."""
        context, timeline = self._context, self._timeline
        assert context.state.history_meter is not None, "only events report problems"
        items = dict.fromkeys(timeline.packed_before(container, from_ms))
        later = timeline.after(container, from_ms)
        if timeline.is_cut(container) and later == timeline.after(container, -1):
            items |= dict.fromkeys(timeline.packed_before(container, to_ms))
        for move in later:
            listed = PACKED_ITEMS.get(context.state, move.number) if move.is_filling else None
            if listed and move.at_ms <= to_ms:
                context.state.history_meter.spend(len(listed.items))
                check_budget(context)
                items |= dict.fromkeys(listed.items)
        for item in items:
            # Most goods in a refrigerator stay or left long ago, so skip their histories.
            if (entry := ITEM.get(context.state, item)) is None or entry.status == "undone":
                continue
            if entry.dated_ms <= from_ms and _is_in(context.known(item), container):
                yield Stay(item, from_ms, NEVER)
            elif entry.dated_ms > from_ms or entry.packed:
                for place, stay in placements(timeline, Stay(item, from_ms, NEVER)):
                    if place == container and stay.since_ms <= to_ms:
                        yield stay


def _portions(stay: Stay, lines: tuple[Filling, ...], level: int, to_ms: int) -> Iterator[Stay]:
    """Yields the unpackings of what a container had of a lot from the start of `stay` to `to_ms`.
    `lines` are its fillings with that lot, which have left it with the amount `level`."""
    left, since_ms = level - sum([it.change for it in lines]), 0
    for line in lines:
        if line.change > 0:
            if line.at_ms <= to_ms:
                since_ms, left = since_ms if left > 0 else line.at_ms, left + line.change
            continue
        count = min(-line.change, left)
        left -= count
        if count > 0 and line.at_ms > stay.since_ms and line.status == "active":
            yield Stay(stay.goods, since_ms, min(stay.until_ms, line.at_ms), count, line.member)


def _keeps(lines: tuple[Filling, ...], level: int, at_ms: int) -> bool:
    """Returns True if a container has had some of a lot ever since `at_ms`. See `_portions`."""
    for line in reversed(lines):
        if line.at_ms > at_ms and (level := level - line.change) <= 0:
            return False
    return True


def _is_in(entry: ItemEntry, container: str) -> bool:
    return entry.packed is not None and entry.packed.container == container


def hold_portion(context: EventContext, stay: Stay) -> None:
    """Puts as much of an unpacked amount on hold as its member can still have."""
    count = min(stay.amount, free_at(context.state, stay.goods, stay.member))
    if count > 0:
        context.moves.hold(context.goods(stay.goods, count), stay.member, context.now_ms)
        context.settle()
    if count < stay.amount or stay.member != context.organization:
        alert_corrected(context, stay.member, stay.goods, is_loss=False)


def alert_holder(context: EventContext, item: str) -> None:
    """Tells the member that has an item, or has used it, that a late report concerns its lots. If
    it was an ingredient, `ledger.supply.quality.spoiled` goes on to its products."""
    found = custody(context, item)
    if (holder := holder_of(context, found)) != context.organization or found.status != "active":
        alert_about_lots(context, holder, item)
    if found.status == "consumed":
        context.spoiled[found.outermost] = holder
