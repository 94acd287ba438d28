"""Keeps the amounts that go in and out of a container in event time order (ADR 0077).

A late packing or unpacking changes what later ones have found in the container. Those are worked
out again, and the members that reported them get the difference. All quantities are in millionths
of the lot's unit.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import EMPTIED, ITEM
from ledger.schema.stock import (
    DRAWN,
    DRAWS_MAX,
    FILLED,
    FILLINGS,
    FILLINGS_MAX,
    CardLine,
    FilledEntry,
    Filling,
    FillingsEntry,
    Loan,
    PackedChange,
)
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.cards import ask_for_count, past_stock
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.relocating import (
    LOT_COST,
    changed_contents,
    holder_of,
    overtaken,
    quarantine_left,
    repack,
)
from ledger.supply.holdings import ended, free_at, loose_at
from ledger.supply.packed_amounts import note_change
from ledger.supply.tallies import Tally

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


def level_at(context: EventContext, container: str, lot: str, at_ms: int) -> int:
    """Returns how much of a lot was directly in `container` at `at_ms`."""
    later = [it.change for it in fillings_of(context, container, lot) if it.at_ms > at_ms]
    return Tally(context.container(container).loose).amounts.get(lot, 0) - sum(later)


def enter(context: EventContext, container: str, goods: Tally, sign: int, at_ms: int) -> Tally:
    """Notes that the member packed `goods` at `at_ms`, or unpacked them if `sign` is -1. Returns
    the part of them by which the container's present contents change."""
    member, rest = context.organization, Tally()
    if (
        goods.amounts
        and context.borrowed == container
        and _leave_behind(context, container, goods, sign)
    ):
        return rest
    inside = Tally(context.container(container).loose).amounts
    for lot, count in goods.amounts.items():
        new = Filling(at_ms, member, sign * count)
        part = sign * insert(context, container, lot, new, inside.get(lot, 0))
        if sign > 0 and part < count and not context.action.declares_error:
            had = past_stock(context.card(member, lot), at_ms)
            if count > max(had, loose_at(context.state, lot, member)):
                raise _not_enough(context, lot)
        if sign > 0:
            FILLED.put(context.state, lot, container, entry=FilledEntry(container))
        rest.amounts[lot], rest.units[lot] = part, goods.units[lot]
    return rest


def _leave_behind(context: EventContext, container: str, goods: Tally, sign: int) -> bool:
    """Adds `goods` to the contents that later stayed with a customer or a ward, or subtracts them
    if `sign` is -1. Returns False if the contents of `container` did not end that way."""
    later = [it for it in context.timeline.emptyings(container) if it.at_ms > context.at_ms]
    left = context.timeline.left_behind(container, later[0]) if later else None
    if left is None or context.rule.effect != "pack":
        return False
    generation, emptied = left
    loose = changed_contents(context, emptied.loose, goods.contents(), sign)
    EMPTIED.put(context.state, container, generation, entry=replace(emptied, loose=loose))
    source, target = (context.organization, ended(emptied.custodian, emptied.status))[::sign]
    context.moves.move_loose(goods, source, target)
    context.corrected.setdefault(context.organization, Tally()).add(goods.contents(), -sign)
    if emptied.custodian != context.organization:
        context.corrected.setdefault(emptied.custodian, Tally()).add(goods.contents(), sign)
    return True


def enter_emptying(context: EventContext, container: str) -> None:
    """Notes that the member takes out all the amounts that `container` has now."""
    inside = Tally(context.container(container).loose).amounts
    drawn = DRAWN.get(context.state, container)
    for lot in dict.fromkeys([*inside, *(drawn.lots if drawn else ())]):
        packings = [it.at_ms for it in fillings_of(context, container, lot) if it.change > 0]
        new = Filling(max([context.at_ms, *packings]), context.organization, None)
        insert(context, container, lot, new, inside.get(lot, 0))
    if drawn:
        DRAWN.put(context.state, container, entry=None)


def change(context: EventContext, container: str, lot: str, new: Filling) -> None:
    """Carries out the packing or unpacking `new`, wherever `container` is now."""
    inside = Tally(context.container(container).loose).amounts.get(lot, 0)
    repack(context, container, new.member, lot, insert(context, container, lot, new, inside))
    context.settle(new.at_ms)


def empty_late(context: EventContext, container: str) -> None:
    """Unpacks the amounts that were in `container` at the time of the event."""
    prefix = FILLINGS.prefix_for(container)
    assert context.state.meter is not None, "only events empty containers"
    lots = []
    for key, entry in context.state.scan(prefix, FILLINGS):
        context.state.meter.spend(1)
        if any(it.wanted or it.at_ms > context.at_ms for it in entry.lines[-1:]):
            lots.append(key[len(prefix) :].decode())
    if context.container(container).loose and (
        custody(context, container).holds
        or quarantine_left(context, container, context.organization)
    ):
        raise overtaken()  # Unpacked amounts cannot inherit every kind of hold.
    for lot in lots:
        change(context, container, lot, Filling(context.at_ms, context.organization, None))


def insert(context: EventContext, container: str, lot: str, new: Filling, inside: int) -> int:
    """Puts `new` among the fillings of a container that now has `inside` of a lot, and corrects
    the later ones. Returns by how much `inside` changes."""
    lines = fillings_of(context, container, lot)
    _warn_if_forgotten(context, container, lot, new)
    earlier = [each for each in lines if each.at_ms <= new.at_ms]
    later = list(lines[len(earlier) :])
    if (entry := ITEM.get(context.state, container)) and entry.dated_ms > new.at_ms:
        # A refill can imply an emptying at the same time, which comes first.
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
            note_change(
                context.state, container, context.number, lot, PackedChange(line.at_ms, more)
            )
        if more and line is not new:
            _correct(context, container, lot, (new, line), -more)
        if line.wanted != 0:
            earlier.append(replace(line, change=moved))
    _date_trips(context, container, lot, level - inside, (new.at_ms, context.now_ms))
    FILLINGS.put(context.state, container, lot, entry=FillingsEntry(tuple(earlier[-FILLINGS_MAX:])))
    return level - inside


def _warn_if_forgotten(context: EventContext, container: str, lot: str, new: Filling) -> None:
    """Asks a container's users to count, if `new` may change fillings that are no longer kept."""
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
    found = (it for it in context.timeline.emptyings(container) if it.at_ms not in times)
    return [Filling(it.at_ms, it.member, None) for it in found if it.at_ms > at_ms]


def _correct(
    context: EventContext, container: str, lot: str, pair: tuple[Filling, Filling], gain: int
) -> None:
    """Books that, because of the first filling in `pair`, the second unpacked `gain` more."""
    (new, line), state, goods = pair, context.state, context.goods(lot, gain)
    assert state.meter is not None, "only events fill containers"
    state.meter.spend(LOT_COST)
    generation = context.container(container).generation
    for each in range(generation)[-FILLINGS_MAX:] if gain > 0 else ():
        emptied = EMPTIED.get(state, container, each)
        later = (it.number for it in context.timeline.after(container, new.at_ms))
        if emptied is not None and emptied.holds and emptied.event in later:
            context.moves.hold(goods, line.member, line.at_ms)
    context.note(line.member, lot, CardLine(new.at_ms, packed=gain))
    context.note(line.member, lot, CardLine(line.at_ms, packed=-gain))
    _date_trips(context, container, lot, gain, (new.at_ms, line.at_ms))
    if line.member == new.member:
        return
    if gain < 0 and (line.wanted is not None or free_at(state, lot, line.member) < -gain):
        _lend(context, container, lot, line, Loan(line.at_ms, -gain, new.member, context.now_ms))
    left = gain
    for loan in context.card(line.member, lot).loans:
        if (loan.at_ms, loan.lender) == (line.at_ms, new.member):
            repay(context, line.member, lot, loan, left)
            left -= loan.count
    context.moves.move_loose(goods, new.member, line.member)
    for member, count in ((new.member, -gain), (line.member, gain)):
        amounts = context.corrected.setdefault(member, Tally()).amounts
        amounts[lot] = amounts.get(lot, 0) + count


def _lend(context: EventContext, container: str, lot: str, line: Filling, loan: Loan) -> None:
    """Lets a member keep goods that it has used, until a late event shows where it got them. That
    event may depend on the lender's, so the lender loses them only now, and can overdraw them."""
    card = context.card(line.member, lot)
    drawn = [it.count for it in card.draws if (it.container, it.at_ms) == (container, line.at_ms)]
    is_counted = line.wanted is not None and sum(drawn) < loan.count
    if is_counted or context.action.declares_error or len(card.loans) == DRAWS_MAX:
        raise overtaken()
    context.cards[line.member, lot] = replace(card, loans=(*card.loans, loan))
    _book(context, line.member, lot, loan, loan.count)


def repay(context: EventContext, member: str, lot: str, loan: Loan, count: int) -> None:
    """Gives up to `count` of a member's loan back to the lender."""
    card, count = context.card(member, lot), min(count, loan.count)
    if count > 0 and loan in card.loans:
        loans = [*card.loans, replace(loan, count=loan.count - count)]
        loans.remove(loan)
        context.cards[member, lot] = replace(card, loans=tuple([it for it in loans if it.count]))
        _book(context, member, lot, loan, -count)


def _book(context: EventContext, member: str, lot: str, loan: Loan, count: int) -> None:
    """Moves `count` from the lender to `member`, and dates that on their cards."""
    context.moves.move_loose(context.goods(lot, count), loan.lender, member)
    for who, at_ms, gain in ((member, loan.at_ms, count), (loan.lender, loan.booked_ms, -count)):
        context.note(who, lot, CardLine(context.action.event_time_ms, -gain))
        context.note(who, lot, CardLine(at_ms, gain))


def _date_trips(
    context: EventContext, container: str, lot: str, count: int, period: tuple[int, int]
) -> None:
    """Shows on the stock cards that `count` more traveled in `container` during `period`, so that
    counts along the way include it. Its last holder has it on its card for the whole period."""
    if not count or not (context.is_late or context.at_ms != period[0]):
        return
    (at_ms, end_ms), timeline = period, context.timeline
    stays: list[tuple[str | None, int, int]] = []
    while at_ms < end_ms:
        assert context.state.meter is not None, "only events fill containers"
        context.state.meter.spend(LOT_COST)
        move, around = timeline.locate(container, at_ms)
        times = (it.at_ms for each in (container, *around) for it in timeline.after(each, at_ms))
        until_ms = min([end_ms, *times])
        holder = context.organization if move is None else move.holder
        is_away = move is not None and (move.effect == "ship" or move.status != "active")
        stays.append((None if is_away else holder, at_ms, until_ms))
        at_ms = until_ms
    for member, from_ms, until_ms in stays:
        last = stays[-1][0]
        for who, part in ((member, count), (last, -count)) if member != last else ():
            if who is not None:
                context.note(who, lot, CardLine(from_ms, part, packed=part))
                context.note(who, lot, CardLine(until_ms, -part, packed=-part))


def _not_enough(context: EventContext, lot: str) -> Rejected:
    lots = [each.item_class for each in context.action.quantities]
    field = f"quantities[{lots.index(lot)}].amount" if lot in lots else "quantities"
    return Rejected("supply.not_enough", field)
