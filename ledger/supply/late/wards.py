"""Works out which cases came back from a ward without their amounts (ADR 0077).

A ward's return of unpacked goods uses those that were dispensed unpacked, and those of cases that
have not come back. If that is too little, it has opened a case, which then comes back empty. After
a late event, the ledger applies this rule again to all returns in the order of their times. All
quantities are in millionths of the lot's unit.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from ledger.schema.goods import NEVER
from ledger.schema.stock import CardLine, Filling
from ledger.supply.amounts import millionths
from ledger.supply.cards import balance_at, dispensed_after, with_line
from ledger.supply.custody import Custody
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.restocking import open_dispensed
from ledger.supply.events.steps import RETURNED, WARD
from ledger.supply.holdings import ask_for_count, ended, free_at, loose_at, routes_to
from ledger.supply.late import fillings
from ledger.supply.late.draws import is_changeable
from ledger.supply.late.recounting import CONTAINERS_MAX, MOVED_MAX, containers_of, lots_in
from ledger.supply.packed_amounts import update_index
from ledger.supply.timeline import Move


class _Stay(NamedTuple):
    """The time that a `case` spent on a ward, from the move `ending` until it was returned. If it
    was not, `back_ms` is `NEVER`."""

    back_ms: int
    ending: Move
    case: str


def supply_return(context: EventContext) -> None:
    """Takes what a ward's return lacks from the cases and amounts that came back later. That is
    done only once its wait has ended, because a dispensing may supply it instead."""
    action, member, at_ms = context.action, context.organization, context.at_ms
    if not _is_return(context) or action.may_wait or action.vouched or action.parent:
        return
    for quantity in action.quantities:
        lot, wanted = quantity.item_class, millionths(quantity.amount)
        card = context.card(member, lot)
        taken = balance_at(card, at_ms).drawn + dispensed_after(card, at_ms)
        there, _ = context.moves.after(context.state, lot, ended(member, "dispensed"))
        is_named = action.shipper == member or WARD in action.conditions
        if (is_named or not routes_to(context.state, lot, member)) and wanted + taken > there:
            _Wards(context, lot).supply(wanted)


def review_returned(context: EventContext) -> None:
    """Has the cards reviewed whose wards may have opened a case that the stored event returns."""
    for item in context.named() if _is_return(context) and context.action.binding else ():
        ending, _ = context.timeline_before.locate(item, context.at_ms)
        if ending is not None and ending.status == "dispensed":
            for lot in lots_in(context, item):
                context.review(context.organization, lot, ending.at_ms)


def review_wards(context: EventContext, member: str, lot: str, since_ms: int) -> None:
    """Corrects what came back in a member's cases, if its wards' past changed at `since_ms`."""
    if member != context.organization:
        return
    lines = context.card(member, lot).lines
    if any(it.issued < 0 and it.at_ms >= since_ms for it in lines) or _may_refill(context):
        _Wards(context, lot).replay()
    elif lot in context.returned:
        _Wards(context, lot).replay(only_own=True)


def _may_refill(context: EventContext) -> bool:
    """Returns True if the event withdraws a return, or returns a case that has been opened."""
    opened = (context.timeline.openings(it, 0) for it in context.named())
    return _is_return(context) and (context.action.declares_error or any(opened))


def _is_return(context: EventContext) -> bool:
    return context.rule.effect == "receive" and context.action.disposition == RETURNED


def _is_used(found: Custody) -> bool:
    return bool(found.entry.uses or found.outer.uses)


class _Wards:
    """The goods of one lot that the event's member has dispensed."""

    def __init__(self, context: EventContext, lot: str) -> None:
        self._context = context
        self._member = context.organization
        self._lot = lot
        self._place = ended(self._member, "dispensed")

    def supply(self, wanted: int) -> None:
        """Makes sure that the wards have `wanted` for the event's return, if they had it then."""
        context, at_ms = self._context, self._context.action.event_time_ms
        self.replay(CardLine(at_ms, issued=-wanted))
        then = balance_at(context.card(self._member, self._lot), at_ms)
        if wanted <= then.ward:
            there, _ = context.moves.after(context.state, self._lot, self._place)
            self._reclaim(wanted + then.drawn - there, at_ms)

    def replay(self, pending: CardLine | None = None, *, only_own: bool = False) -> None:
        """Empties or refills the cases that came back. `pending` is the event's own return. If the
        search is beyond the limits, or for `only_own`, only the event's cases can be refilled."""
        context, card = self._context, self._context.card(self._member, self._lot)
        lines = {it.at_ms: it for it in (with_line(card, pending) if pending else card).lines}
        since_ms, loose, shut = card.opening.at_ms, card.opening.ward, list[_Stay]()
        own = list(dict.fromkeys(context.returned.get(self._lot, ())))
        cases = None if only_own or (own and context.at_ms <= since_ms) else self._cases(since_ms)
        # Without its older lines, a card cannot show that the wards ran short.
        may_empty = bool(pending) or not since_ms or any(it.awaited for it in card.lines)
        begun, over = defaultdict[int, list[_Stay]](list), defaultdict[int, list[_Stay]](list)
        stays = (it for each in (own if cases is None else cases) for it in self._stays_of(each))
        for stay in [it for it in stays if it.back_ms > since_ms or it.back_ms == context.at_ms]:
            begun[stay.ending.at_ms].append(stay)
            over[stay.back_ms].append(stay)
        for at_ms in sorted({*lines, *begun, *over} - {NEVER}):
            for stay in begun[at_ms]:
                loose += self._count(stay) if at_ms > since_ms else 0
                if stay.back_ms != NEVER:
                    shut.append(stay)
                    loose -= self._count(stay)
            if line := lines.get(at_ms):
                loose = max(loose - max(line.administered, 0), min(loose, 0)) + line.issued
            while loose < 0 and shut:
                shut.remove(opened := max(shut))  # The case that stayed longest is the best guess.
                loose += self._count(opened)
            loose = max(loose, 0)
            for stay in over[at_ms]:
                if stay in shut:
                    shut.remove(stay)
                    self._refill(stay)
                elif may_empty and cases is not None:
                    self._empty(stay)
                else:
                    self._refill_if_spare(stay)

    def _cases(self, since_ms: int) -> list[str] | None:
        """Returns the cases that may have been on a ward since `since_ms`, unless none has come
        back. Returns None if there are too many."""
        context, rows = self._context, containers_of(self._context, self._lot)
        cases = [
            it
            for it in (custody(context, each) for each in rows)
            if (it.custodian, it.shipment) == (self._member, None) and it.outer.dated_ms > since_ms
            if it.status == "dispensed" or _is_used(it) or context.container(it.item).generation
        ]
        is_back = any(map(_is_used, cases))
        if len(rows) <= CONTAINERS_MAX and len(cases) <= MOVED_MAX:
            return [it.item for it in cases if is_back]
        if is_back and (context.is_late or context.precedes(self._member, self._lot)):
            ask_for_count(context.state, self._member, self._lot, context.now_ms - 1)
        return None

    def _stays_of(self, case: str) -> Iterator[_Stay]:
        timeline, ending = self._context.timeline, None
        for at_ms in sorted({it.at_ms for it in timeline.moves_since(case, 0)}):
            last, _ = timeline.locate(case, at_ms)
            if last is None:
                continue
            if (last.member, last.status) == (self._member, "dispensed"):
                ending = ending or last
            elif ending is not None:
                if last.status == "active":
                    yield _Stay(at_ms if last.is_return else NEVER, ending, case)
                ending = None
        if ending is not None:
            yield _Stay(NEVER, ending, case)

    def _count(self, stay: _Stay) -> int:
        key = self._context, stay.case, self._lot
        return fillings.level_at(*key, stay.ending.at_ms) + fillings.left_at(*key, stay.ending)

    def _empty(self, stay: _Stay) -> None:
        """Books that the amount in a case stayed on the ward."""
        context, member, lot, at_ms = self._context, self._member, self._lot, stay.ending.at_ms
        count = fillings.level_at(context, stay.case, lot, at_ms)
        if count <= 0 or not is_changeable(context, stay.case):
            return
        # If the ledger carried out the return, the card has the goods going there and back.
        lines = (it for it in context.card(member, lot).lines if it.at_ms == stay.back_ms)
        back = min(count, sum([max(it.issued + it.awaited - it.dispensed, 0) for it in lines]))
        for line_ms, part in ((at_ms, back), (stay.back_ms, -back)):
            context.note(member, lot, CardLine(line_ms, part, dispensed=-part, packed=part))
        context.moves.move_loose(context.goods(lot, count), member, self._place)
        fillings.change(context, stay.case, lot, Filling(at_ms, member, None, status="dispensed"))

    def _refill_if_spare(self, stay: _Stay) -> None:
        """Refills a case that the event returns if the wards still have its amount. Goods that a
        limit hides may have supplied the returns, and a recall must find its next patient."""
        context, lot = self._context, self._lot
        is_own = stay.back_ms == context.at_ms and stay.case in context.returned.get(lot, ())
        count = fillings.left_at(context, stay.case, lot, stay.ending)
        if is_own and count <= loose_at(context.state, lot, self._place):
            self._refill(stay)

    def _refill(self, stay: _Stay) -> None:
        """Books that the amount in a case came back with it."""
        context, member, lot = self._context, self._member, self._lot
        count = fillings.left_at(context, stay.case, lot, stay.ending)
        # A hold does not matter, because it covers whatever goes into the case. If the case has
        # been used in spite of one, only its own return can add to that use.
        is_open = custody(context, stay.case).status == "active"
        is_open = is_open or stay.case in context.returned.get(lot, ())
        if count <= 0 or not (is_open or is_changeable(context, stay.case)):
            return
        update_index(context.state)  # The event itself may have dispensed a container.
        open_dispensed(context, lot, count, spared=stay.case)
        context.settle(stay.back_ms, is_correction=True)
        short, key = count - free_at(context.state, lot, self._place), (context.state, lot, member)
        # Goods that a later return gives up would lose their hold inside the case.
        if free_at(*key) >= min(short, loose_at(*key)) and self._reclaim(short, stay.back_ms):
            context.settle(is_correction=True)
            fillings.bring_back(context, stay.case, lot, stay.ending, stay.back_ms)

    def _reclaim(self, wanted: int, at_ms: int) -> bool:
        """Has the returns after `at_ms` give up `wanted`, for which they then await a dispensing.
        Returns False if they cannot. The caller must settle the moves."""
        context, member, lot = self._context, self._member, self._lot
        later = (it for it in context.card(member, lot).lines[::-1] if it.at_ms > at_ms)
        taken = {it.at_ms: max(-it.issued - it.awaited, 0) for it in later}
        if sum(taken.values()) < wanted:
            return False
        for line_ms, count in taken.items():
            if (part := min(count, wanted)) > 0:
                context.moves.move_loose(context.goods(lot, part), member, self._place)
                # The move is booked at the time of the event, but belongs to the return.
                context.note(member, lot, CardLine(context.action.event_time_ms, part, -part))
                context.note(member, lot, CardLine(line_ms, -part, part, awaited=part))
                wanted -= part
        return True
