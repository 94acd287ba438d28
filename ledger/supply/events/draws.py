"""Takes back the ledger's guesses about where goods without serial numbers came from.

If an event needs more than the unpacked stock, the ledger *draws* on a container or a delivery
(`ledger.supply.events.implied`). A late event can show that the draw was not needed, or that its
container had already left.
"""

from itertools import islice
from operator import itemgetter
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import HELD_BY_CUSTODIAN, ITEM, REMARK, SHIPMENT_LOOSE, RemarkEntry
from ledger.schema.stock import DRAWN, DRAWS_MAX, CardLine, Draw, DrawnEntry, Filling, Loan
from ledger.supply import cards
from ledger.supply.amounts import millionths
from ledger.supply.custody import class_holds
from ledger.supply.events import fillings
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import return_implied
from ledger.supply.events.recounting import had_in_stock, lots_in, recount, review_moved
from ledger.supply.events.relocating import move_to, packed_in, place_in
from ledger.supply.events.settling import place_underway
from ledger.supply.holdings import Moves, free_at, loose_at
from ledger.supply.packed_amounts import containers_at, update_index
from ledger.supply.tallies import Tally
from ledger.supply.timeline import Move

_NEVER: Final = 1 << 63


def note_draw(context: EventContext, member: str, lot: str, draw: Draw) -> None:
    """Remembers a draw by a member."""
    state, card = context.state, context.card(member, lot)
    if card.draws[DRAWS_MAX - 1 :]:
        card = replace(card, forgotten_ms=max(card.forgotten_ms, card.draws[0].at_ms))
    context.cards[member, lot] = replace(card, draws=(*card.draws[1 - DRAWS_MAX :], draw))
    if draw.container is not None:
        for item in (draw.container, *custody(context, draw.container).containers):
            lots = (DRAWN.get(state, item) or DrawnEntry(())).lots
            if lot not in lots:
                DRAWN.put(state, item, entry=DrawnEntry((*lots[1 - DRAWS_MAX :], lot)))


def _drawn_lots(context: EventContext, item: str) -> list[str]:
    """Returns the lots that may have been drawn from `item`, at any depth."""
    lots = (DRAWN.get(context.state, item) or DrawnEntry(())).lots
    older = lots_in(context, item) if len(lots) == DRAWS_MAX else ()
    return list(dict.fromkeys([*lots, *older]))


def refill(context: EventContext, item: str) -> None:
    """Puts back what later events were assumed to have taken out of `item`, at any depth."""
    member, entry = context.organization, context.state.read(ITEM.key(item), ITEM)
    if not (entry and entry.contains) or item in context.skipped:
        return
    for lot in _drawn_lots(context, item):
        if any(it.at_ms > context.at_ms for it in context.card(member, lot).lines[-1:]):
            context.review(member, lot, context.at_ms)
        if context.card(member, lot).forgotten_ms > context.at_ms:
            for each in filter(None, (member, context.action.receiver)):
                cards.ask_for_count(context.state, each, lot, context.now_ms - 1)
        for draw in context.card(member, lot).draws:
            if draw.container is not None and draw.at_ms > context.at_ms:
                found = custody(context, draw.container)
                place = found.outermost, found.custodian, found.shipment, found.status
                if place == (item, member, None, "active"):
                    _put_back(context, member, lot, draw, draw.count)


def yield_to_unpacking(context: EventContext) -> None:
    """Puts back the draws on a container whose goods an unpacking has found inside after all."""
    container, at_ms = context.action.parent, context.at_ms
    if context.rule.effect != "unpack" or container is None:
        return
    for quantity in context.action.quantities:
        lot = quantity.item_class
        short = millionths(quantity.amount) - fillings.level_at(context, container, lot, at_ms)
        for member in context.timeline.holders(container, 0) if short > 0 else ():
            short -= _Review(context, member, lot).release(container, short)


def review(context: EventContext) -> None:
    """Corrects the counts and draws on each card whose past the stored event has changed."""
    review_moved(context)
    while context.unreviewed:
        (member, lot), since_ms = min(context.unreviewed.items(), key=itemgetter(1))
        recount(context, member, lot, since_ms)
        del context.unreviewed[member, lot]
        _Review(context, member, lot).step()
        _close_refilled(context)


class _Review:
    """Checks one card's draws and loans against the unpacked stock at their times."""

    def __init__(self, context: EventContext, member: str, lot: str) -> None:
        self._context = context
        self._member = member
        self._lot = lot
        self._read()

    def _read(self) -> None:
        meter = self._context.state.meter
        assert meter is not None, "only events draw goods"
        self._card = self._context.card(self._member, self._lot)
        meter.spend(1 + len(self._card.lines) // 8)
        self._counts = {it.at_ms for it in self._card.lines if it.counted is not None}
        self._levels = cards.unpacked_levels(self._card)
        # A member must use its own containers before it keeps another member's goods.
        unaided = self._card
        for loan in self._card.loans:
            if loan.listed_in is None:
                unaided = cards.with_line(unaided, CardLine(loan.at_ms, -loan.count))
        self._own_levels = cards.unpacked_levels(unaided) if self._card.loans else self._levels

    def step(self) -> None:
        """Gives back what is spare, or else draws what is missing. Either causes a new review."""
        context, member, lot = self._context, self._member, self._lot
        is_quarantined = class_holds(context.state, lot, member=member).bits & HELD_BY_CUSTODIAN
        if not (is_quarantined or context.action.declares_error):
            self._give_back()
        if (member, lot) not in context.unreviewed:
            self._cover()
        forgotten_ms = 0 if (member, lot) in context.unreviewed else self._card.forgotten_ms
        if forgotten_ms > context.at_ms and self._lowest(self._levels, forgotten_ms, _NEVER) > 0:
            cards.ask_for_count(context.state, member, lot, context.now_ms - 1)

    def release(self, container: str, count: int) -> int:
        """Puts back up to `count` of the draws that `container` lacks at the time of the event, if
        the member may have had other goods. Returns how much."""
        context, left = self._context, count
        emptied = [it.at_ms for it in context.timeline.emptyings(container)]
        since_ms = max([0, *(it for it in emptied if it <= context.at_ms)])
        for draw in self._card.draws[::-1]:
            if draw.container == container and since_ms <= draw.at_ms <= context.at_ms:
                part = self._movable(min(left, draw.count))
                if self._member == context.organization or part <= self._other_goods(draw):
                    self._put_back(draw, part)
                    left -= part
        return count - left

    def _other_goods(self, draw: Draw) -> int:
        """Returns the most that the member can have used instead of a draw."""
        state, lot, member = self._context.state, self._lot, self._member
        coming = state.scan(SHIPMENT_LOOSE.prefix_for(member, lot), SHIPMENT_LOOSE)
        return (
            Moves().after(state, lot, member)[0]
            + sum([max(it.change, 0) for it in self._card.lines if it.at_ms > draw.at_ms])
            + sum([millionths(it.amount) for _, it in islice(coming, DRAWS_MAX)])
        )

    def _put_back(self, draw: Draw, count: int) -> None:
        if count > 0:
            _put_back(self._context, self._member, self._lot, draw, count)
            self._read()

    def _give_back(self) -> None:
        for draw in sorted(self._card.draws, key=lambda it: (it.container is not None, -it.at_ms)):
            self._put_back(draw, self._spare(draw))
        for loan in self._card.loans:
            if (spare := self._repayable(loan)) > 0:
                self._repay(loan, spare)
                self._read()

    def _lowest(self, levels: dict[int, int], from_ms: int, until_ms: int) -> int:
        """Returns the lowest level in a period. A count ends it, because that sets a new level."""
        found = [level for at_ms, level in levels.items() if at_ms <= from_ms][-1:]
        for line in self._card.lines:
            if line.at_ms > from_ms:
                if line.at_ms >= until_ms or line.counted is not None:
                    break
                found.append(levels[line.at_ms])
        return min(found, default=0)

    def _movable(self, count: int) -> int:
        """Returns how much of `count` can leave the unpacked stock without escaping a hold."""
        place = self._context.state, self._lot, self._member
        free = free_at(*place) - self._card.barred
        return max(count if free == loose_at(*place) else min(count, free), 0)

    def _next_move_ms(self, container: str, at_ms: int) -> int:
        timeline = self._context.timeline
        chain = (container, *timeline.locate(container, at_ms)[1])
        return min([_NEVER, *(it.at_ms for each in chain for it in timeline.after(each, at_ms))])

    def _was_at_hand(self, container: str, at_ms: int) -> bool | None:
        """Returns True if the member could use `container` at `at_ms`, or None if that is unknown.
        A delivery can be used before its receipt, but a count does not imply that it arrived."""
        if at_ms in self._counts:
            return had_in_stock(self._context, self._member, container, at_ms)
        last, _ = self._context.timeline.locate(container, at_ms)
        return last and (last.holder, last.status) == (self._member, "active")

    def _spare(self, draw: Draw) -> int:
        context, container, at_ms = self._context, draw.container, draw.at_ms
        if container is None:
            implied = sum([it.implied for it in self._card.lines if it.at_ms == at_ms])
            return self._movable(min(implied, self._lowest(self._own_levels, at_ms, _NEVER)))
        found = custody(context, container)
        if found.holds or found.status != "active":
            return 0
        spare = self._lowest(self._own_levels, at_ms, self._next_move_ms(container, at_ms))
        if self._was_at_hand(container, at_ms) is False:
            spare = draw.count
        # A late unpacking may have left less in the container than was drawn.
        return self._movable(spare) + fillings.missing_at(context, container, self._lot, at_ms)

    def _repayable(self, loan: Loan) -> int:
        context, card = self._context, self._card
        if loan.listed_in is None and loan.at_ms in self._counts:
            spare = loan.count  # These goods were drawn only to be written off.
        elif loan.listed_in is None:
            spare = self._lowest(self._levels, loan.at_ms, loan.booked_ms)
        else:
            lent = sum([it.count for it in card.loans if it.listed_in and it.at_ms == loan.at_ms])
            spare = lent - fillings.missing_at(context, loan.listed_in, self._lot, loan.at_ms)
        return self._movable(min(spare, loan.count))

    def _repay(self, loan: Loan, count: int) -> None:
        context, member, lot = self._context, self._member, self._lot
        loans = [*self._card.loans, replace(loan, count=loan.count - count)]
        loans.remove(loan)
        left = tuple([it for it in loans if it.count])
        context.cards[member, lot] = replace(self._card, loans=left)
        context.moves.move_loose(context.goods(lot, count), member, loan.lender)
        context.redate(loan.lender, lot, count, loan.at_ms, loan.booked_ms)
        context.settle(loan.at_ms, is_correction=True)

    def _shortfalls(self) -> list[int]:
        """Returns the times at which the unpacked stock was overdrawn by more than was underway.
        The true receipt of those goods may be waiting, because a later one has taken them."""
        receipts = [it for it in self._card.lines if it.shipped_ms is not None]
        found = []
        for line in self._card.lines:
            at_ms, level = line.at_ms, self._own_levels[line.at_ms]
            if level < 0 and line.counted is None and not self._card.loans:
                underway = (it for it in receipts if (it.shipped_ms or 0) <= at_ms < it.at_ms)
                level += sum([it.change - it.packed for it in underway])
            if level < 0:
                found.append(at_ms)
        return found

    def _cover(self) -> None:
        """Draws on the member's containers wherever its unpacked stock was overdrawn."""
        context, member, lot = self._context, self._member, self._lot
        if not self._shortfalls():
            return
        update_index(context.state)
        found = list(islice(containers_at(context.state, lot, member), DRAWS_MAX + 1))
        for container, _ in found[:DRAWS_MAX]:
            if draw := self._draw_on(container):
                note_draw(context, member, lot, draw)
                fillings.change(context, container, lot, Filling(draw.at_ms, member, -draw.count))
                self._read()
        if found[DRAWS_MAX:] and (member, lot) not in context.unreviewed:
            for each in (member, *(it.lender for it in self._card.loans)):
                cards.ask_for_count(context.state, each, lot, context.now_ms - 1)

    def _draw_on(self, container: str) -> Draw | None:
        """Returns the draw that covers the first shortfall for which `container` was at hand."""
        context = self._context
        for at_ms in () if custody(context, container).holds else self._shortfalls():
            if not self._was_at_hand(container, at_ms):
                continue
            lack = -self._lowest(self._own_levels, at_ms, self._next_move_ms(container, at_ms))
            if (count := min(lack, fillings.unclaimed(context, container, self._lot, at_ms))) > 0:
                return Draw(at_ms, count, container)
        return None


def _put_back(context: EventContext, member: str, lot: str, draw: Draw, count: int) -> None:
    """Puts back up to `count` of a draw."""
    card, count = context.card(member, lot), min(count, draw.count)
    if count <= 0 or draw not in card.draws:
        return
    at, rest = card.draws.index(draw), replace(draw, count=draw.count - count)
    draws = (*card.draws[:at], *([rest] if rest.count else []), *card.draws[at + 1 :])
    context.cards[member, lot] = replace(card, draws=draws)
    if draw.container is None:
        return_implied(context, lot, replace(draw, count=count))
    else:
        fillings.change(context, draw.container, lot, Filling(draw.at_ms, member, count))
        context.refilled[draw.container] = None
    context.review(member, lot, draw.at_ms)


def _close_refilled(context: EventContext) -> None:
    """Returns containers to their pallets and shipments, if only draws that have been put back
    took them from there. The event must have been stored."""
    timeline = context.timeline
    while context.refilled:
        container, _ = context.refilled.popitem()
        last, around = timeline.locate(container, context.now_ms)
        if last is None or last.status != "active":
            continue
        outer, member = None, custody(context, container).custodian
        for item in (*reversed(around), container):
            if _is_intact(context, item, member):
                _close(context, item, outer, last)
            outer = item


def _is_intact(context: EventContext, item: str, member: str) -> bool:
    """Returns True if `member` was assumed to have opened `item`, and nothing shows that now."""
    found, inside = custody(context, item), context.container(item)
    openings = [it for it in context.timeline.openings(item, 0) if it.member == member]
    place = found.custodian, found.shipment, found.status, found.containers
    if not openings or place != (member, None, "active", ()) or found.holds or inside.held:
        return False
    since_ms = max(openings, key=lambda it: it.number).at_ms
    for lot in (DRAWN.get(context.state, item) or DrawnEntry(())).lots:
        draws = context.card(member, lot).draws
        if any(it.container == item for it in draws):
            return False
    # The member may have taken out packs with serial numbers, which leaves no draw.
    before, after = (context.timeline.contents(item, it) for it in (since_ms - 1, context.now_ms))
    is_full = before is not None and set(before) <= set(after or ())
    return is_full and not context.timeline.is_observed(item, since_ms)


def _close(context: EventContext, item: str, outer: str | None, last: Move) -> None:
    """Retracts the implied openings of `item`. It belongs in `outer`, or where `last` left it."""
    member = custody(context, item).custodian
    for opening in context.timeline.openings(item, 0):
        if opening.member == member:
            REMARK.put(context.state, opening.number, item, entry=RemarkEntry("retracted"))
    context.timeline.refresh()
    if outer is not None:
        place = place_in(context, packed_in(context, outer))
    elif (last.effect, last.holder) == ("ship", member) and (way := place_underway(context, last)):
        place = way
    else:
        return
    amounts = Tally(context.container(item).contents).amounts if place.shipment else {}
    for lot, count in amounts.items():  # The arrival and its reversal cancel out on the card.
        context.cards[member, lot] = cards.with_receipt(
            context.card(member, lot), context.action.event_time_ms, count, is_packed=True
        )
    corrected, is_same_trip = context.corrected, last.holder == member
    context.corrected = {} if is_same_trip else corrected  # Its sender needs no alert.
    move_to(context, item, place, shipment=place.shipment if is_same_trip else None)
    context.corrected = corrected
