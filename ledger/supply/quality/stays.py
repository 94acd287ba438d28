"""Finds the goods that were in a container during a period, wherever they are now.

A logger's file or a damage report often arrives after the container has been unpacked. A hold on
the container alone would then leave its former contents usable (ADR 0076).
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from chain.errors import Rejected
from ledger.schema.goods import ItemEntry
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.contradictions import long_timeline
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.fillings import fillings_of, level_at, lots_at
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.events.relocating import ITEM_COST, alert_corrected, holder_of, overtaken
from ledger.supply.holdings import free_at
from ledger.supply.quality.roles import classes_in
from ledger.supply.timeline import LATE_MS, READS_MAX

NEVER: Final = (1 << 63) - 1


class Stay(NamedTuple):
    """The item `goods` was in a container from `since_ms`, or earlier, until `until_ms`. If `goods`
    is a lot, `member` unpacked an `amount` of it, in millionths, at that time."""

    goods: str
    since_ms: int
    until_ms: int
    amount: int = 0
    member: str = ""


def has_changed(context: EventContext, container: str, since_ms: int) -> bool:
    """Returns True if goods may have gone in or out of `container` after `since_ms`."""
    inside = context.container(container)
    return max(inside.changed_ms, inside.ahead_ms) > max(since_ms, context.now_ms - LATE_MS)


def stays_in(context: EventContext, container: str, from_ms: int, to_ms: int) -> list[Stay]:
    """Returns `container` and the goods that have left it, as far as they were inside during a
    period of the last three days. A container that all of them have left is omitted, because it may
    have been refilled. If they are too many to find, their holders get `shipment.corrected`."""
    whole = Stay(container, 0, NEVER)
    if not has_changed(context, container, from_ms):
        return [whole]
    found, from_ms = list[Stay](), max(from_ms, context.now_ms - LATE_MS)
    try:
        _check_budget(context)
        for stay in _Search(context, to_ms).visit(whole._replace(since_ms=from_ms)):
            found.append(stay)
            _check_budget(context)
    except Rejected as rejection:
        if rejection.code != "supply.overtaken":
            raise
        for member in context.timeline.holders(container, from_ms):
            alert_corrected(context, member, container, is_loss=False)
        found = [whole, *(it for it in found if it.goods != container)]
    return found


def _check_budget(context: EventContext) -> None:
    """Ends a search while a heavy event can still place its holds. A rejection would lose them."""
    reads = context.state.history_meter
    is_short = context.action.heavy and reads is not None and reads.left < 2 * READS_MAX
    if is_short or is_nearly_spent(context.state, context.action):
        raise overtaken()


class _Search:
    """Follows goods out of the containers that they had entered by `to_ms`."""

    def __init__(self, context: EventContext, to_ms: int) -> None:
        self._context = context
        self._to_ms = to_ms
        self._timeline = long_timeline(context.state)  # A logger's events can fill a history.

    def visit(self, stay: Stay, levels: int = NESTED_LEVELS_MAX) -> Iterator[Stay]:
        """Yields the stay of an item, and then those of its former contents."""
        context, item, to_ms = self._context, stay.goods, min(stay.until_ms, self._to_ms)
        if not (levels and has_changed(context, item, stay.since_ms)):
            yield stay
            return
        entered = self._entered(item, stay.since_ms, to_ms)
        portions = list(self._portions(stay, to_ms))
        kept = {it for it in entered if _is_in(context.known(it), item)}
        is_vacated = (entered or portions) and not (kept or self._keeps_amounts(item, to_ms))
        if context.known(item).lot or not is_vacated:
            yield stay
        yield from portions
        for each, since_ms in entered.items():
            if each not in kept or has_changed(context, each, since_ms):
                until_ms = min(stay.until_ms, self._left_ms(each, item, since_ms))
                assert context.state.meter is not None, "only events report problems"
                context.state.meter.spend(ITEM_COST)
                yield from self.visit(Stay(each, since_ms, until_ms), levels - 1)

    def _entered(self, container: str, from_ms: int, to_ms: int) -> dict[str, int]:
        """Maps the items that were directly in `container` during a period to when that began."""
        fillings = (it.at_ms for it in self._timeline.after(container, from_ms) if it.is_filling)
        found = dict[str, int]()
        for at_ms in (from_ms, *(it for it in fillings if it <= to_ms)):
            if (items := self._timeline.contents(container, at_ms)) is None:
                raise overtaken()
            found = dict.fromkeys(items, at_ms) | found
        return found

    def _left_ms(self, item: str, container: str, since_ms: int) -> int:
        """Returns when `item` first left `container` after `since_ms`, or `NEVER`."""
        timeline = self._timeline
        exits = [it for it in timeline.after(item, since_ms) if not it.stays_in(container)]
        exits += [*timeline.openings(item, since_ms), *timeline.emptyings(container)]
        return min((it.at_ms for it in exits if it.at_ms > since_ms), default=NEVER)

    def _portions(self, stay: Stay, to_ms: int) -> Iterator[Stay]:
        """Yields the unpackings of the amounts that a container had during its `stay`."""
        context, container = self._context, stay.goods
        for lot in lots_at(context, container, stay.since_ms):
            lines = fillings_of(context, container, lot)
            left = level_at(context, container, lot, stay.since_ms)
            starts = (it.at_ms for it in lines if it.change > 0 and it.at_ms <= stay.since_ms)
            firsts = (it for it in starts if level_at(context, container, lot, it - 1) <= 0)
            since_ms = max(firsts, default=0) if left > 0 else stay.since_ms
            for line in lines:
                if line.at_ms <= stay.since_ms or (line.change > 0 and line.at_ms > to_ms):
                    continue
                count = min(-line.change, left)
                left -= count
                if count > 0 and line.status == "active":
                    until_ms = min(stay.until_ms, line.at_ms)
                    yield Stay(lot, since_ms, until_ms, count, line.member)

    def _keeps_amounts(self, container: str, at_ms: int) -> bool:
        """Returns True if `container` may still have amounts that it had at `at_ms`."""
        context = self._context
        for lot in (it.item_class for it in context.container(container).loose):
            times = (it.at_ms for it in fillings_of(context, container, lot) if it.at_ms > at_ms)
            if all(level_at(context, container, lot, it) > 0 for it in (at_ms, *times)):
                return True
        return False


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
    """Tells the member that has an item, or has used it, that a late report concerns its lots."""
    found = custody(context, item)
    if (holder := holder_of(context, found)) != context.organization or found.status != "active":
        for lot in classes_in(context.state, item, found.entry):
            alert_corrected(context, holder, lot, is_loss=False)
