"""Keeps the amounts that go in and out of a container in event time order (ADR 0077).

A late packing or unpacking changes what later ones have found in the container. Those are worked
out again, and the members that reported them get the difference. All quantities are in millionths
of the lot's unit.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import CONTAINER, EMPTIED, ITEM
from ledger.schema.stock import (
    COUNTED,
    DRAWN,
    DRAWS_MAX,
    FILLED,
    FILLINGS,
    FILLINGS_MAX,
    CardLine,
    CountedEntry,
    FilledEntry,
    Filling,
    FillingsEntry,
    Loan,
    PackedChange,
)
from ledger.state import EntryReader
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.cards import past_stock
from ledger.supply.custody import has_quarantined
from ledger.supply.events.event_context import EMPTY, EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.restocking import open_dispensed
from ledger.supply.holdings import ask_for_count, ended, free_at, loose_at
from ledger.supply.late.relocating import (
    LOT_COST,
    Place,
    ending_of,
    holder_of,
    leave_at,
    overtaken,
    quarantine_left,
    repack,
)
from ledger.supply.naming import ANY_GOODS
from ledger.supply.packed_amounts import note_change
from ledger.supply.tallies import Tally
from ledger.supply.timeline import Move

_NONE: Final = FillingsEntry(())


def fillings_of(context: EventContext, container: str, lot: str) -> tuple[Filling, ...]:
    return (FILLINGS.get(context.state, container, lot) or _NONE).lines


def is_forgotten(context: EventContext, container: str, lot: str, at_ms: int) -> bool:
    """Returns True if some fillings after `at_ms` may no longer be kept."""
    lines = fillings_of(context, container, lot)
    return len(lines) == FILLINGS_MAX and at_ms < lines[0].at_ms


def latest_ms(context: EventContext, container: str, lot: str) -> int:
    """Returns the time of the event, or of the container's last filling if that is later."""
    return max([context.at_ms, *(it.at_ms for it in fillings_of(context, container, lot))])


def level_in(state: EntryReader, container: str, lot: str, at_ms: int) -> int:
    """Returns how much of a lot was directly in `container` at `at_ms`."""
    lines = (FILLINGS.get(state, container, lot) or _NONE).lines
    later = [it.change for it in lines if it.at_ms > at_ms]
    return Tally((CONTAINER.get(state, container) or EMPTY).loose).amounts.get(lot, 0) - sum(later)


def level_at(context: EventContext, container: str, lot: str, at_ms: int) -> int:
    return level_in(context.state, container, lot, at_ms)


def enter(context: EventContext, container: str, goods: Tally, sign: int, at_ms: int) -> Tally:
    """Notes that the member packed `goods` at `at_ms`, or unpacked them if `sign` is -1. Returns
    the part of them by which the container's present contents change."""
    member, rest = context.organization, Tally()
    inside = Tally(context.container(container).loose).amounts
    for lot, count in goods.amounts.items():
        new = Filling(at_ms, member, sign * count)
        card = context.card(member, lot)
        part = sign * insert(context, container, lot, new, inside.get(lot, 0))
        if part < 0:
            raise overtaken()  # The ledger no longer knows what a later emptying found.
        if sign > 0 and part < count and not context.action.declares_error:
            had = past_stock(card, at_ms)
            if count > max(had, loose_at(context.state, lot, member)):
                raise _not_enough(context, lot)
        if sign > 0:
            FILLED.put(context.state, lot, container, entry=FilledEntry(container))
        rest.amounts[lot], rest.units[lot] = part, goods.units[lot]
    return rest


def enter_emptying(context: EventContext, container: str) -> None:
    """Notes that the member takes out all the amounts that `container` has now."""
    inside = Tally(context.container(container).loose).amounts
    drawn = DRAWN.get(context.state, container)
    for lot in dict.fromkeys([*inside, *(drawn.lots if drawn else ())]):
        packings = [it.at_ms for it in fillings_of(context, container, lot) if it.change > 0]
        new = Filling(max([context.at_ms, *packings]), context.organization, None)
        if new.at_ms > context.at_ms and context.action.may_wait:
            raise overtaken()  # Either a clock is wrong, or the container's return is missing.
        insert(context, container, lot, new, inside.get(lot, 0))
    if drawn:
        DRAWN.put(context.state, container, entry=None)


def change(
    context: EventContext, container: str, lot: str, new: Filling, *, is_correction: bool = True
) -> None:
    """Carries out the packing or unpacking `new`, wherever `container` is now. A correction has
    all of the stock card's draws reviewed."""
    inside = Tally(context.container(container).loose).amounts.get(lot, 0)
    repack(context, container, new.member, lot, insert(context, container, lot, new, inside))
    if new.wanted is not None and new.wanted > 0:
        for handover in context.timeline.handovers(container, new.at_ms, context.now_ms):
            context.enclosed[handover].add(context.goods(lot, new.wanted).contents())
    context.settle(new.at_ms, is_correction=is_correction)


def lots_at(context: EventContext, container: str, at_ms: int) -> list[str]:
    """Returns the lots that may have been directly in `container` at `at_ms`."""
    prefix = FILLINGS.prefix_for(container)
    assert context.state.meter is not None, "only events empty containers"
    lots = []
    for key, entry in context.state.scan(prefix, FILLINGS):
        context.state.meter.spend(1)
        if any(it.wanted or it.at_ms >= at_ms for it in entry.lines[-1:]):
            lots.append(key[len(prefix) :].decode())
    return lots


def amounts_at(context: EventContext, container: str, at_ms: int) -> Tally:
    """Returns the amounts that were directly in `container` at `at_ms`, and `ANY_GOODS` if some
    are no longer known."""
    found = Tally()
    for lot in lots_at(context, container, at_ms):
        found.add(context.goods(lot, level_at(context, container, lot, at_ms)).contents())
        if is_forgotten(context, container, lot, at_ms):
            found.count(ANY_GOODS)
    return found


def empty_late(context: EventContext, container: str, emptying: Filling) -> None:
    """Takes out the amounts that were in `container` at the time of `emptying`."""
    if context.container(container).loose and (
        custody(context, container).holds
        or quarantine_left(context, container, context.organization)
    ):
        raise overtaken()  # Unpacked amounts cannot inherit every kind of hold.
    for lot in lots_at(context, container, emptying.at_ms):
        if emptying.status != "active":
            count = level_at(context, container, lot, emptying.at_ms)
            _leave(context, container, lot, (emptying, emptying), count)
        change(context, container, lot, emptying)


def restock(context: EventContext, container: str, ending: Move) -> None:
    """Puts back the amounts that were assumed to have stayed where `ending` took `container`. If
    that is a ward, `ledger.supply.late.wards` decides that instead."""
    source = ended(ending.member, ending.status)
    for lot in lots_at(context, container, ending.at_ms):
        if is_forgotten(context, container, lot, ending.at_ms):
            raise overtaken()
        count = left_at(context, container, lot, ending)
        if ending.status != "dispensed":
            if count > loose_at(context.state, lot, source):
                raise overtaken()
            bring_back(context, container, lot, ending, context.at_ms)
        elif count:
            context.returned.setdefault(lot, []).append(container)
            context.review(ending.member, lot, ending.at_ms)


def left_at(context: EventContext, container: str, lot: str, ending: Move) -> int:
    """Returns how much of a lot was assumed to have stayed where `ending` took `container`."""
    lines, key = fillings_of(context, container, lot), (ending.at_ms, ending.status)
    return -sum([it.change for it in lines if (it.at_ms, it.status) == key])


def bring_back(context: EventContext, container: str, lot: str, ending: Move, at_ms: int) -> None:
    """Books that the amount `left_at` the place of `ending` came back in `container` at `at_ms`."""
    member, count = ending.member, left_at(context, container, lot, ending)
    lines, key = fillings_of(context, container, lot), (ending.at_ms, ending.status)
    # The assumed emptying becomes an unpacking, which packing the same amount cancels.
    kept = [it for it in lines if (it.at_ms, it.status) != key]
    kept += [Filling(at_ms, member, -count, -count)] if count else []
    kept.sort(key=lambda it: it.at_ms)
    FILLINGS.put(context.state, container, lot, entry=FillingsEntry(tuple(kept)))
    if count:
        context.moves.move_loose(context.goods(lot, count), ended(member, ending.status), member)
        change(context, container, lot, Filling(at_ms, member, count))


def insert(context: EventContext, container: str, lot: str, new: Filling, inside: int) -> int:
    """Puts `new` among the fillings of a container that now has `inside` of a lot, and corrects
    the later ones. Returns by how much `inside` changes."""
    lines = fillings_of(context, container, lot)
    _flag_if_late(context, container, lot, new)
    earlier = [each for each in lines if each.at_ms <= new.at_ms]
    later = list(lines[len(earlier) :])
    if (entry := ITEM.get(context.state, container)) and entry.dated_ms > new.at_ms:
        later = _idle_emptyings(context, container, new.at_ms, later) + later
    level = inside - sum([each.change for each in later])
    if new.wanted is not None and level + new.wanted < 0:
        if context.action.may_wait or inside + new.wanted < 0:
            raise _not_enough(context, lot)
        # No packing has arrived in time to explain this, so a clock is wrong.
        earlier, later, level, new = [*lines], [], inside, replace(new, at_ms=lines[-1].at_ms)
    twin = next((it for it in earlier[::-1] if it.member == new.member), None)
    if twin and twin.at_ms == new.at_ms and twin.wanted and new.wanted:
        # A reversal has the time of its event, and cancels it.
        at = len(earlier) - 1 - earlier[::-1].index(twin)
        level -= sum([it.change for it in earlier[at:]])
        earlier, later = earlier[:at], earlier[at + 1 :] + later
        new = replace(twin, wanted=twin.wanted + new.wanted)
    for line in (new, *sorted(later, key=lambda it: it.at_ms)):
        moved = -level if line.wanted is None else max(line.wanted, -level)
        level += moved
        if max(level, abs(line.wanted or 0)) > LOT_MILLIONTHS_MAX:
            raise Rejected("supply.amount_too_large", "quantities")
        if more := moved - line.change:
            # Goods that stayed with a customer were still in the container when it was sold.
            change_ms = line.at_ms + (line.status != "active")
            note_change(
                context.state, container, context.number, lot, PackedChange(change_ms, more)
            )
        if more and line is not new:
            _correct(context, container, lot, (new, line), -more)
        if line.wanted != 0:
            earlier.append(replace(line, change=moved))
    FILLINGS.put(context.state, container, lot, entry=FillingsEntry(tuple(earlier[-FILLINGS_MAX:])))
    return level - inside


def _flag_if_late(context: EventContext, container: str, lot: str, new: Filling) -> None:
    """Has the cards of a container's users reviewed if `new` changes its past. Asks them to count
    if it may change fillings that are no longer kept."""
    is_late = context.is_late or not new.at_ms == context.at_ms == latest_ms(
        context, container, lot
    )
    if is_late and ITEM.get(context.state, container):
        review_holders(context, container, [lot], new.at_ms)
    if is_forgotten(context, container, lot, new.at_ms):
        lines = fillings_of(context, container, lot)
        holder = holder_of(context, custody(context, container))
        for member in dict.fromkeys([holder, *(it.member for it in (new, *lines))]):
            ask_for_count(context.state, member, lot, context.now_ms - 1)


def _idle_emptyings(
    context: EventContext, container: str, at_ms: int, known: list[Filling]
) -> list[Filling]:
    """Returns the emptyings after `at_ms` that are not `known`, having found none of the lot."""
    times = {each.at_ms for each in known if each.wanted is None}
    refills = context.timeline.refills(container)
    moves = (refills.get(it, it) for it in context.timeline.emptyings(container))
    found = (it for it in moves if it.at_ms > at_ms and it.at_ms not in times)
    return [Filling(it.at_ms, it.member, None, status=it.status) for it in found]


def _correct(
    context: EventContext, container: str, lot: str, pair: tuple[Filling, Filling], gain: int
) -> None:
    """Books that, because of the first filling in `pair`, the second unpacked `gain` more."""
    (new, line), state, goods = pair, context.state, context.goods(lot, gain)
    assert state.meter is not None, "only events fill containers"
    state.meter.spend(LOT_COST)
    if line.status != "active":
        _leave(context, container, lot, pair, gain)
        return
    for _ in held_emptyings(context, container, new.at_ms) if gain > 0 else ():
        context.moves.hold(goods, line.member, line.at_ms)
    if line.member != new.member:
        for member, count in ((new.member, -gain), (line.member, gain)):
            amounts = context.corrected.setdefault(member, Tally()).amounts
            amounts[lot] = amounts.get(lot, 0) + count
        free = 0 if has_quarantined(state, line.member, lot) else free_at(state, lot, line.member)
        if gain < 0 and (line.wanted is not None or free < -gain):
            _lend(
                context, container, lot, line, Loan(line.at_ms, -gain, new.member, context.now_ms)
            )
            context.redate(new.member, lot, gain, new.at_ms, context.now_ms)
            return
        context.moves.move_loose(goods, new.member, line.member)
    context.note(line.member, lot, CardLine(new.at_ms, packed=gain))
    context.note(line.member, lot, CardLine(line.at_ms, packed=-gain))


def held_emptyings(context: EventContext, container: str, since_ms: int) -> Iterator[int]:
    """Yields the times after `since_ms` at which `container` was emptied while it was on hold."""
    for each in range(context.container(container).generation)[-FILLINGS_MAX:]:
        emptied = EMPTIED.get(context.state, container, each)
        later = (it.number for it in context.timeline.after(container, since_ms))
        if emptied is not None and emptied.holds and emptied.event in later:
            yield emptied.at_ms


def _leave(
    context: EventContext, container: str, lot: str, pair: tuple[Filling, Filling], gain: int
) -> None:
    """Like `_correct`, for an emptying that left its goods with a customer or a ward."""
    new, line = pair
    if (line.member, line.status) == (context.organization, "dispensed"):
        # What the ward has returned came from another container.
        open_dispensed(context, lot, -gain, spared=container)
    ending = ending_of(context, container, line.status, line.at_ms)
    leave_at(context, Place(line.member, status=line.status, ending=ending), new.member, lot, gain)


def _lend(context: EventContext, container: str, lot: str, line: Filling, loan: Loan) -> None:
    """Lets a member keep goods that it has used or listed, until a late event shows where it got
    them. That event may depend on the lender's, so the lender loses them only now."""
    card = context.card(line.member, lot)
    drawn = [it.count for it in card.draws if (it.container, it.at_ms) == (container, line.at_ms)]
    is_listed = line.wanted is not None and sum(drawn) < loan.count
    is_refused = context.action.declares_error or (is_listed and not context.action.may_wait)
    if is_refused or len(card.loans) == DRAWS_MAX:
        raise overtaken()
    loan = replace(loan, listed_in=container if is_listed else None)
    context.cards[line.member, lot] = replace(card, loans=(*card.loans, loan))


def missing_at(context: EventContext, container: str, lot: str, at_ms: int) -> int:
    """Returns how much of what was to be unpacked at `at_ms` was not in `container`."""
    lines = fillings_of(context, container, lot)
    return sum([it.change - it.wanted for it in lines if it.at_ms == at_ms and it.wanted])


def review_holders(context: EventContext, container: str, lots: list[str], at_ms: int) -> None:
    """Has the cards of all members reviewed that may have had `container` since `at_ms`."""
    state, found = context.state, custody(context, container)
    members = (found.custodian, *context.timeline.holders(container, at_ms))
    for member in dict.fromkeys(members):
        counted = COUNTED.get(state, member) or CountedEntry(0)
        COUNTED.put(state, member, entry=CountedEntry(counted.at_ms, context.now_ms))
        for lot in lots:
            context.review(member, lot, at_ms)


def _not_enough(context: EventContext, lot: str) -> Rejected:
    lots = [each.item_class for each in context.action.quantities]
    field = f"quantities[{lots.index(lot)}].amount" if lot in lots else "quantities"
    return Rejected("supply.not_enough", field)
