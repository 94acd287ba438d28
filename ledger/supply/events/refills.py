"""Corrects what a tote left with a customer or a ward, after a late event (ADR 0076).

A tote that is refilled after its sale or dispensing came back empty, unless a return lies in
between. Any of these three events can arrive last, and change what the others mean.
"""

from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import EMPTIED, ITEM, SETTLED, EmptiedEntry, SettledEntry
from ledger.schema.stock import DRAWS_MAX, CardLine, Draw, Filling
from ledger.supply.amounts import millionths
from ledger.supply.cards import balance_at, dispensed_after, lowest_ward
from ledger.supply.events import fillings
from ledger.supply.events.draws import is_changeable, put_back
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.handovers import add_contents
from ledger.supply.events.late import Late
from ledger.supply.events.picking import custody
from ledger.supply.events.recounting import containers_of
from ledger.supply.events.relocating import ITEM_COST, Place, overtaken, relocate
from ledger.supply.events.restocking import open_dispensed
from ledger.supply.events.settling import settle_item
from ledger.supply.events.steps import RETURNED
from ledger.supply.holdings import ended, free_at, routes_to
from ledger.supply.packed_amounts import update_index
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, LOOK_BACK_MAX, Move

_RETURNS_MAX: Final = 8
"""For how many returns a ward's cases are searched."""


def rearrange(context: EventContext) -> None:
    """Moves the old contents of totes whose refills the stored event has given another meaning."""
    before = context.timeline_before
    is_returned = context.action.disposition == RETURNED
    is_return = context.rule.effect == "receive" and (is_returned or not context.action.vouched)
    for tote in [it for it in context.unsettled if context.known(it).contains]:
        was, now = before.refills(tote), context.timeline.refills(tote)
        for refill, ending in was.items():
            if is_return and ending not in now.values():
                _bring_back(context, tote, ending, refill)
        for refill, ending in now.items():
            is_done = refill.number == context.number and _emptied_by(context, tote, refill)
            if not is_done and ending not in was.values():
                _leave_behind(context, tote, ending, refill)
        if is_return and is_returned and tote in context.named():
            _close_again(context, tote)
    is_applied = context.action.binding and not context.action.declares_error
    for case in context.named() if is_return and is_returned and is_applied else ():
        _note_emptied(context, case)


def _note_emptied(context: EventContext, case: str) -> None:
    """Remembers the amounts that earlier returns were assumed to have taken from a case that the
    event returns from a ward."""
    if not (context.container(case).generation and context.timeline.openings(case, 0)):
        return
    ending, around = context.timeline_before.locate(case, context.at_ms)
    if ending is None or around or ending.status != "dispensed":
        return
    for lot in fillings.lots_at(context, case, ending.at_ms):
        if count := fillings.left_at(context, case, lot, ending):
            card = context.card(context.organization, lot)
            emptied = (*card.emptied[1 - DRAWS_MAX :], Draw(context.at_ms, count, case))
            context.cards[context.organization, lot] = replace(card, emptied=emptied)
            context.review(context.organization, lot, context.at_ms)
            context.settle()


def empty_returned(context: EventContext) -> None:
    """Takes what a ward's return lacks out of cases that came back later, as it would in order.
    That is done only once its wait has ended, because a dispensing may supply it instead."""
    action, member, at_ms = context.action, context.organization, context.at_ms
    is_return = context.rule.effect == "receive" and action.disposition == RETURNED
    if not is_return or action.may_wait or action.vouched or action.parent:
        return
    ward = ended(member, "dispensed")
    for quantity in action.quantities:
        lot, wanted = quantity.item_class, millionths(quantity.amount)
        card = context.card(member, lot)
        drawn = balance_at(card, at_ms).drawn + dispensed_after(card, at_ms)
        is_local = action.shipper == member or not routes_to(context.state, lot, member)
        short = wanted + drawn - context.moves.after(context.state, lot, ward)[0]
        # A later return may have taken this one's goods, instead of those of its own case.
        times = [at_ms, *(it.at_ms for it in card.lines if it.dispensed < 0 and it.at_ms > at_ms)]
        for case in containers_of(context, lot) if is_local and short > 0 else ():
            back_ms = custody(context, case).outer.dated_ms
            for return_ms in [it for it in times if it < back_ms][:_RETURNS_MAX]:
                short -= _leave_on_ward(context, case, lot, return_ms) if short > 0 else 0


def _leave_on_ward(context: EventContext, case: str, lot: str, at_ms: int) -> int:
    """Books that a case which was on a ward at `at_ms` came back without its amount of a lot,
    provided that the member has not listed that in an unpacking. Returns the amount."""
    member, found = context.organization, custody(context, case)
    ending, _ = context.timeline.locate(case, at_ms)
    if ending is None or (ending.member, ending.status) != (member, "dispensed"):
        return 0
    moves = context.timeline.moves_since(case, at_ms)
    back_ms = min((it.at_ms for it in moves if it.is_return), default=0)
    place = found.custodian, found.shipment, found.status, found.holds
    count = fillings.level_at(context, case, lot, at_ms)
    later = (it for it in fillings.fillings_of(context, case, lot) if it.at_ms > at_ms)
    drawn = {it.at_ms: it for it in context.card(member, lot).draws if it.container == case}
    is_listed = any((it.wanted or 0) < 0 and it.at_ms not in drawn for it in later)
    if is_listed or not (back_ms and count) or place != (member, None, "active", 0):
        return 0
    for draw in [it for it in drawn.values() if at_ms < it.at_ms < back_ms]:
        put_back(context, member, lot, draw, draw.count)  # The case was still on the ward.
    if fillings.level_at(context, case, lot, back_ms) < count:
        return 0
    if not any(it.dispensed < 0 for it in context.card(member, lot).lines if it.at_ms == back_ms):
        # The dispensing arrived after the return, so neither of them moved any goods.
        context.note(member, lot, CardLine(ending.at_ms, dispensed=count))
        context.note(member, lot, CardLine(back_ms, dispensed=-count))
    fillings.change(context, case, lot, Filling(back_ms, member, -count))
    context.moves.move_loose(context.goods(lot, count), member, ended(member, "dispensed"))
    context.settle(back_ms, is_correction=True)
    return count


def refill_emptied(context: EventContext, member: str, lot: str, since_ms: int) -> None:
    """Refills the cases that came back from a ward at or after `since_ms`, if the wards turn out to
    have had enough other goods for the returns that were taken from them."""
    state, ward = context.state, ended(member, "dispensed")
    for each in context.card(member, lot).emptied if member == context.organization else ():
        case = each.container
        if case is None or each.at_ms < since_ms:
            continue
        # A hold does not matter, because it covers whatever goes into the case.
        if custody(context, case).status != "active" and not is_changeable(context, case):
            continue
        ending, _ = context.timeline.locate(case, each.at_ms - 1)
        back, _ = context.timeline.locate(case, each.at_ms)
        if not (ending and back and back.is_return and ending.member == back.member == member):
            continue
        card, count = context.card(member, lot), fillings.left_at(context, case, lot, ending)
        if count != each.count or lowest_ward(card, ending.at_ms, each.at_ms) < count:
            continue
        update_index(state)  # The event itself may have dispensed a container.
        open_dispensed(context, lot, count, spared=case)
        context.settle(each.at_ms, is_correction=True)
        if free_at(state, lot, ward) >= count:
            card = context.card(member, lot)
            emptied = tuple([it for it in card.emptied if it != each])
            context.cards[member, lot] = replace(card, emptied=emptied)
            fillings.bring_back(context, case, lot, ending, each.at_ms)


def _close_again(context: EventContext, case: str) -> None:
    """Refills a case that the event returns from a ward, if a later return of unpacked goods was
    assumed to have come out of it."""
    for opening in context.timeline.openings(case, context.at_ms):
        ending, _ = context.timeline_before.locate(case, opening.at_ms)
        is_back = ending and ending.status == "dispensed" and ending.at_ms < context.at_ms
        if ending and is_back and _emptied_by(context, case, opening):
            _bring_back(context, case, ending, opening)
            for item in context.timeline.contents(case, context.at_ms) or ():
                _close_again(context, item)


def recount_uses(context: EventContext) -> None:
    """Corrects which items count as used, because the stored event may have changed what came back
    from a ward."""
    timeline, now_ms = context.timeline, context.now_ms
    items = dict.fromkeys((*context.unsettled, *context.passed))
    is_return = context.rule.effect == "receive" and context.action.disposition == RETURNED
    may_add = is_return or context.action.declares_error or context.rule.status == "dispensed"
    later = (it for item in context.passed for it in timeline.after(item, context.at_ms))
    may_add = may_add or (context.rule.effect == "pack" and any(it.is_return for it in later))
    if not (may_add or any(custody(context, it).outer.uses for it in items)):
        return
    assert context.state.meter is not None, "only events use goods"
    for item in (queue := list(items)):
        entry, real = context.known(item), timeline.uses(item, now_ms)
        # A use stays unless this event refutes it, since a wrong clock or a flood can hide it.
        refuted = max(context.timeline_before.uses(item, now_ms) - real, 0) if entry.uses else 0
        is_inherited = entry.packed and real <= timeline.uses(entry.packed.container, now_ms)
        uses = max(entry.uses - refuted, 0 if is_inherited else real)
        if uses != entry.uses:
            context.state.meter.spend(ITEM_COST)
            last, _ = timeline.locate(item, now_ms)
            dated_ms = max(entry.dated_ms, last.at_ms if last and uses else 0)
            ITEM.put(context.state, item, entry=replace(entry, uses=uses, dated_ms=dated_ms))
            if not uses:
                context.tally(item, entry, context.revived)
        if entry.contains and (real or refuted):
            inside = [it for it in timeline.contents_since(item, context.at_ms) if it not in items]
            items |= dict.fromkeys(inside)
            queue += inside


def _old_contents(context: EventContext, tote: str, ending: Move, refill: Move) -> list[str]:
    """Returns the items that left in a tote. Notes that the event can no longer be reversed."""
    items = context.timeline.contents(tote, ending.at_ms)
    is_closed = context.now_ms > refill.recorded_ms + LATE_MS
    if items is None or is_closed or ending.member != context.organization:
        raise overtaken()
    assert context.state.meter is not None, "only events move goods"
    context.state.meter.spend(ITEM_COST * (len(items) + LOOK_BACK_MAX))
    was = SettledEntry(tote, ending.member, None, None, rearranged=True)
    SETTLED.put(context.state, context.number, tote, entry=was)
    context.is_late = True
    return items


def _leave_behind(context: EventContext, tote: str, ending: Move, refill: Move) -> None:
    """Moves the contents of a tote to where `ending` took them, because it came back empty."""
    for item in _old_contents(context, tote, ending, refill):
        if context.timeline.after(item, ending.at_ms):
            context.watch(item)
        else:
            Late(context).check_unseen(item)
        settle_item(context, item)
    emptying = Filling(ending.at_ms, ending.member, None, status=ending.status)
    fillings.empty_late(context, tote, emptying)
    context.handed.pop(ending, None)  # Recalls already find what the tote left with.


def _bring_back(context: EventContext, tote: str, ending: Move, refill: Move) -> None:
    """Restocks the goods that were assumed to have stayed where `ending` took them."""
    items, member = _old_contents(context, tote, ending, refill), ending.member
    if ending.status in {"administered", "consumed"}:
        raise overtaken()
    for generation, emptied in _emptied_by(context, tote, refill):
        if emptied.holds & ~context.known(tote).holds:
            raise overtaken()  # The old contents would escape that hold.
        EMPTIED.put(context.state, tote, generation, entry=replace(emptied, is_refuted=True))
    if ending.status == "dispensed":
        _mark_used(context, tote)
    for item in items:
        entry, later = context.known(item), context.timeline.after(item, context.at_ms)
        is_gone = (entry.custodian, entry.status) == (member, ending.status)
        if is_gone and not any(each.is_applied for each in later):
            relocate(context, item, Place(member, status=ending.status), Place(member))
            settle_item(context, item)
        elif context.is_named(item):  # The event has restocked it beside the tote.
            context.unsettled[item] = None
    add_contents(context, tote, context.at_ms, items, Tally())
    fillings.restock(context, tote, ending, refill)


def _emptied_by(context: EventContext, tote: str, refill: Move) -> list[tuple[int, EmptiedEntry]]:
    """Returns the generation of contents that `refill` ended on arrival, if any, with its entry."""
    generations = range(context.container(tote).generation)[-LOOK_BACK_MAX:]
    found = ((each, EMPTIED.get(context.state, tote, each)) for each in generations)
    return [(each, it) for each, it in found if it is not None and it.event == refill.number]


def _mark_used(context: EventContext, item: str) -> None:
    """Counts the use of an item that the event returns from a ward. Rejects the event if the item
    has been shipped or packed since, which is not allowed for used goods."""
    entry, later = context.known(item), context.timeline.after(item, context.at_ms)
    if any(each.effect == "ship" or each.container for each in later):
        raise overtaken()
    ITEM.put(context.state, item, entry=replace(entry, uses=entry.uses + 1))
