"""Takes back the ledger's guesses about where goods without serial numbers came from.

If an event needs more than the unpacked stock, the ledger *draws* on a container or a delivery
(`ledger.supply.events.implied`). A late event can show that the draw was not needed, or that its
container had already left.
"""

from collections.abc import Iterator
from enum import IntEnum, auto
from itertools import islice
from operator import itemgetter
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import HELD_BY_CUSTODIAN, ITEM, REMARK, RemarkEntry
from ledger.schema.stock import DRAWN, DRAWS_MAX, CardLine, Draw, DrawnEntry, Filling, Loan
from ledger.supply import cards
from ledger.supply.amounts import millionths
from ledger.supply.custody import class_holds
from ledger.supply.events import fillings
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import complete_receipts, deliveries, imply_arrival
from ledger.supply.events.recounting import (
    containers_of,
    had_in_stock,
    lots_in,
    recount,
    review_moved,
)
from ledger.supply.events.relocating import Place, holder_of, move_to, packed_in, place_in
from ledger.supply.events.settling import place_underway
from ledger.supply.holdings import free_at, loose_at
from ledger.supply.packed_amounts import containers_at, incoming, update_index
from ledger.supply.quality.verdicts import match_reports
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, Move

_NEVER: Final = 1 << 63


class Source(IntEnum):
    """Where the goods can have come from that an event lacked, the most likely first."""

    STOCK = auto()
    """A container that the member had received."""
    DELIVERY = auto()
    """Unpacked goods that were on their way."""
    INCOMING = auto()
    """A container that was on its way."""
    DEPARTED = auto()
    """A container that has been passed on since, so that a draw changes another member's goods."""
    PACKING = auto()
    """The container that the event itself filled."""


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
        if context.precedes(member, lot):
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
    """Puts back the member's draws on a container in which its late unpacking found the goods."""
    member, container, at_ms = context.organization, context.action.parent, context.at_ms
    if context.rule.effect != "unpack" or container is None:
        return
    for quantity in context.action.quantities:
        lot, wanted = quantity.item_class, millionths(quantity.amount)
        for draw in context.card(member, lot).draws[::-1] if context.precedes(member, lot) else ():
            if draw.container == container and draw.at_ms <= at_ms:
                short = wanted - fillings.level_at(context, container, lot, at_ms)
                _put_back(context, member, lot, draw, short)


def review(context: EventContext) -> None:
    """Corrects the counts and draws on each card whose past the stored event has changed."""
    review_moved(context)
    _review_cards(context)
    match_reports(context)
    _review_cards(context)


def _review_cards(context: EventContext) -> None:
    while context.unreviewed:
        if is_nearly_spent(context.state, context.action):
            # Rejecting a true event would be worse than leaving some guesses unchecked.
            for member, lot in context.unreviewed:
                cards.ask_for_count(context.state, member, lot, context.now_ms - 1)
            return
        (member, lot), since_ms = min(context.unreviewed.items(), key=itemgetter(1))
        complete_receipts(context, member, lot)
        recount(context, member, lot, since_ms)
        del context.unreviewed[member, lot]
        _Review(context, member, lot, since_ms).step()
        if (member, lot) in context.unreviewed:
            context.review(member, lot, since_ms)
        _close_refilled(context)


class _Review:
    """Checks one card's draws and loans against the unpacked stock at their times."""

    def __init__(self, context: EventContext, member: str, lot: str, since_ms: int) -> None:
        self._context = context
        self._since_ms = since_ms
        self._member = member
        self._lot = lot
        assert context.state.meter is not None, "only events draw goods"
        self._meter = context.state.meter
        self._found: dict[Source, list[str]] = {}
        self._is_cut = False
        """Whether some containers were left out of a search."""
        self._is_stale = False
        """Whether a draw may have changed which goods a count included."""
        self._read()

    def _read(self) -> None:
        self._card = self._context.card(self._member, self._lot)
        self._meter.spend(1 + len(self._card.lines) // 8)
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
        steps = (self._give_back, self._improve_all, self._cover, self._warn)
        for step in steps[2:] if is_quarantined or context.action.declares_error else steps:
            if (member, lot) not in context.unreviewed:
                step()

    def _improve_all(self) -> None:
        for draw in self._card.draws:
            if draw.at_ms >= self._since_ms:
                self._improve(draw)

    def _warn(self) -> None:
        """Asks for a count if a limit may have hidden a spare draw, or a source."""
        context, at_ms = self._context, self._card.forgotten_ms
        is_spare = at_ms > context.at_ms and self._lowest(self._levels, at_ms, _NEVER) > 0
        times = (it for it in self._own_levels if it >= self._since_ms)
        if is_spare or (self._is_cut and any(map(self._needs_container, times))):
            for each in (self._member, *(it.lender for it in self._card.loans)):
                cards.ask_for_count(context.state, each, self._lot, context.now_ms - 1)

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
            implied = self._implied_at(at_ms)
            return self._movable(min(implied, self._lowest(self._own_levels, at_ms, _NEVER)))
        if not _is_changeable(context, container):
            return 0
        spare = self._lowest(self._own_levels, at_ms, self._next_move_ms(container, at_ms))
        at_hand = self._was_at_hand(container, at_ms)
        if at_hand is False or (at_hand and self._source_of(container, at_ms) is None):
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

    def _cover(self) -> None:
        """Draws what the unpacked stock lacked, from the most likely sources first."""
        for at_ms in [at for at, level in self._own_levels.items() if level < 0]:
            for source in Source if at_ms >= self._since_ms else [Source.DELIVERY]:
                if self._own_levels.get(at_ms, 0) < 0 and (
                    source is Source.DELIVERY or self._needs_container(at_ms)
                ):
                    self._take(source, at_ms)

    def _needs_container(self, at_ms: int) -> bool:
        """Returns True if more was lacking at `at_ms` than a later receipt explains. A delivery is
        often booked after its goods were put to use."""
        lack = -self._own_levels.get(at_ms, 0)
        if lack <= 0 or at_ms in self._counts or self._card.loans:
            return lack > 0
        return lack > sum(cards.underway(self._card, at_ms).values())

    def _take(self, source: Source, at_ms: int, wanted: int | None = None) -> int:
        """Draws up to `wanted` at `at_ms`, or by default what is lacking. Returns how much."""
        if self._is_stale:
            return 0
        if source is Source.DELIVERY:
            count = 0 if at_ms in self._counts else wanted or self._lack(at_ms, _NEVER)
            return self._take_delivered(at_ms, count)
        context, member, lot, found = self._context, self._member, self._lot, 0
        for container in self._candidates(source):
            if self._is_stale or found == wanted or not (wanted or self._lack(at_ms, at_ms)):
                break
            if (kind := self._source_of(container, at_ms)) is None or kind > source:
                continue
            until_ms = self._next_move_ms(container, at_ms)
            count = wanted - found if wanted else self._lack(at_ms, until_ms)
            if (count := min(count, self._unclaimed(container, at_ms))) > 0:
                note_draw(context, member, lot, Draw(at_ms, count, container))
                self._fetch(container, at_ms)
                fillings.change(context, container, lot, Filling(at_ms, member, -count))
                self._read()
                self._is_stale = bool(self._counts) and (kind, until_ms) != (Source.STOCK, _NEVER)
                found += count
        return found

    def _lack(self, from_ms: int, until_ms: int) -> int:
        return max(-self._lowest(self._own_levels, from_ms, until_ms), 0)

    def _candidates(self, source: Source) -> list[str]:
        """Returns the first containers that may be of the kind `source`."""
        if source not in self._found:
            state, member = self._context.state, self._member
            update_index(state)
            places = [member, incoming(member)] if source is Source.INCOMING else [member]
            found = (it for place in places for it, _ in containers_at(state, self._lot, place))
            found = self._departed() if source is Source.DEPARTED else found
            first = list(islice(found, DRAWS_MAX + 1))
            self._is_cut = self._is_cut or len(first) > DRAWS_MAX
            drawn = filter(None, (it.container for it in self._card.draws))
            self._found[source] = list(dict.fromkeys([*drawn, *first[:DRAWS_MAX]]))
        return self._found[source]

    def _source_of(self, container: str, at_ms: int) -> Source | None:
        """Returns what kind of source `container` was at `at_ms`, or None if it was none."""
        context = self._context
        self._meter.spend(1)
        if not (_is_changeable(context, container) and self._was_at_hand(container, at_ms)):
            return None
        moves = context.timeline.after(container, at_ms - 1)
        if any(it.is_filling and it.at_ms == at_ms for it in moves):
            # The ward must have these goods, because their earlier return may be waiting.
            is_dispensed = any(it.status == "dispensed" for it in moves)
            return None if is_dispensed else Source.PACKING
        had = had_in_stock(context, self._member, container, at_ms)
        return Source.STOCK if had else Source.INCOMING

    def _unclaimed(self, container: str, at_ms: int) -> int:
        """Returns how much can leave `container` at `at_ms`. Goods that a later unpacking lists
        cannot, nor those that another member has quarantined or has had for three days."""
        context, found = self._context, custody(self._context, container)
        members = {found.custodian, holder_of(context, found)} - {self._member}
        holds = (class_holds(context.state, self._lot, member=it).bits for it in members)
        later = context.timeline.after(found.outermost, at_ms) if members else []
        is_closed = any(context.now_ms > it.recorded_ms + LATE_MS for it in later)
        if is_closed or any(it & HELD_BY_CUSTODIAN for it in holds):
            return 0
        draws = [it for it in self._card.draws if it.container == container]
        level = lowest = fillings.level_at(context, container, self._lot, at_ms)
        for line in fillings.fillings_of(context, container, self._lot):
            if line.at_ms > at_ms:
                if line.wanted is None:
                    return lowest if line.status == "active" else 0  # A ward may have returned it.
                level += line.wanted + sum([it.count for it in draws if it.at_ms == line.at_ms])
                lowest = min(lowest, level)
        return lowest

    def _departed(self) -> Iterator[str]:
        """Yields the containers that the member has passed on since a shortfall."""
        context, at_ms = self._context, self._since_ms
        has_shipped = any(it.packed < it.carried for it in self._card.lines if it.at_ms > at_ms)
        for item in containers_of(context, self._lot) if context.is_late or has_shipped else ():
            is_moved = custody(context, item).outer.dated_ms > at_ms
            if is_moved and self._member in context.timeline.holders(item, at_ms):
                yield item

    def _take_delivered(self, at_ms: int, wanted: int) -> int:
        """Draws up to `wanted` on what was on its way at `at_ms`. Returns how much."""
        context, member, lot, found = self._context, self._member, self._lot, 0
        underway = sum(cards.underway(self._card, at_ms).values())
        for number, shipped_ms, count in deliveries(context, member, lot):
            there = count if shipped_ms <= at_ms else min(count, underway - found)
            if (part := min(there, wanted - found)) > 0:
                note_draw(context, member, lot, Draw(at_ms, part, None, number))
                imply_arrival(context, lot, number, at_ms, part)
                self._read()
                found += part
        return found

    def _improve(self, draw: Draw) -> None:
        """Replaces a draw, as far as a more likely source had the goods."""
        at_ms, container = draw.at_ms, draw.container
        count = draw.count if container else min(draw.count, self._implied_at(at_ms))
        if count <= 0 or draw not in self._card.draws:
            return
        kind = self._source_of(container, at_ms) if container else Source.DELIVERY
        for source in Source:
            if kind is not None and source < kind and (found := self._take(source, at_ms, count)):
                self._put_back(draw, found)
                return

    def _implied_at(self, at_ms: int) -> int:
        """Returns how much was drawn on deliveries at `at_ms`, and has not been confirmed."""
        return sum([it.implied for it in self._card.lines if it.at_ms == at_ms])

    def _fetch(self, container: str, at_ms: int) -> None:
        """Gives the member a container that has been on its way there since before `at_ms`."""
        context, found = self._context, custody(self._context, container)
        is_incoming = found.shipment is not None and holder_of(context, found) == self._member
        if is_incoming and self._next_move_ms(container, at_ms) == _NEVER:
            _move_quietly(context, container, Place(self._member), found.shipment)
            # Without this date, an earlier event of the container would not be seen as late.
            entry = context.known(container)
            ITEM.put(
                context.state, container, entry=replace(entry, dated_ms=max(entry.dated_ms, at_ms))
            )


def _is_changeable(context: EventContext, container: str) -> bool:
    """Returns True if the ledger may change its guesses about what a container holds."""
    found = custody(context, container)
    if found.holds or found.status == "active":
        return not found.holds
    ending, _ = context.timeline.locate(found.outermost, context.now_ms)
    return ending is not None and ending.status == found.status


def _put_back(context: EventContext, member: str, lot: str, draw: Draw, count: int) -> None:
    """Puts back up to `count` of a draw."""
    card, count = context.card(member, lot), min(count, draw.count)
    if count <= 0 or draw not in card.draws:
        return
    at, rest = card.draws.index(draw), replace(draw, count=draw.count - count)
    draws = (*card.draws[:at], *([rest] if rest.count else []), *card.draws[at + 1 :])
    context.cards[member, lot] = replace(card, draws=draws)
    if draw.container is None:
        imply_arrival(context, lot, draw.shipment, draw.at_ms, -count)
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
            if _is_intact(context, item, member, last):
                _close(context, item, outer, last)
            outer = item


def _is_intact(context: EventContext, item: str, member: str, last: Move) -> bool:
    """Returns True if `member` was assumed to have opened `item`, and nothing shows that now."""
    found, inside = custody(context, item), context.container(item)
    openings = [it for it in context.timeline.openings(item, 0) if it.member == member]
    place = found.custodian, found.shipment, found.status, found.containers
    if place != (member, None, "active", ()) or found.holds or inside.held:
        return False
    since_ms = max(openings, key=lambda it: it.number, default=last).at_ms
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
    if last.holder == member:
        _move_quietly(context, item, place, place.shipment)
    else:
        move_to(context, item, place, shipment=None)


def _move_quietly(context: EventContext, item: str, place: Place, shipment: int | None) -> None:
    """Moves a container between a delivery and its receiver. No member needs an alert for that."""
    corrected, context.corrected = context.corrected, {}
    move_to(context, item, place, shipment=shipment)
    context.corrected = corrected
