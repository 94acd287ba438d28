"""Finds goods without serial numbers that a member had at a time in the past, and draws on them.

All quantities are in millionths of the lot's unit.
"""

from collections.abc import Iterator
from enum import IntEnum, auto
from itertools import chain, islice

from ledger.schema.goods import NEVER
from ledger.schema.stock import COUNTED, DRAWS_MAX, CardLine, Draw, Filling
from ledger.supply import cards
from ledger.supply.custody import has_quarantined
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import deliveries, imply_arrival, shipping_of
from ledger.supply.late import fillings
from ledger.supply.late.draws import (
    fetch,
    is_changeable,
    next_move_ms,
    note_draw,
    put_back,
)
from ledger.supply.late.recounting import (
    containers_of,
    had_in_stock,
)
from ledger.supply.late.relocating import holder_of
from ledger.supply.packed_amounts import containers_at, incoming, update_index
from ledger.supply.timeline import LATE_MS


class Source(IntEnum):
    """Where the goods can have come from that an event lacked, the most likely first."""

    STOCK = auto()
    """A container that the member had received."""
    SHIPPED = auto()
    """Such a container that has been passed on since, so a draw changes another member's goods."""
    DELIVERY = auto()
    """Unpacked goods that were on their way."""
    INCOMING = auto()
    """A container that was on its way."""
    DEPARTED = auto()
    """A container that was on its way, and has been passed on since."""
    PACKING = auto()
    """The container that the event itself filled."""
    UNSENT = auto()
    """Unpacked goods that had yet to be shipped, unless a clock was wrong."""


class Sources:
    """One member's stock of one lot over time, after an event changed it from `since_ms` on.

    `levels` has the unpacked stock after each line of the `card`, and `own_levels` has it without
    loans. `counts` has the times of the card's counts.
    """

    def __init__(self, context: EventContext, member: str, lot: str, since_ms: int) -> None:
        self._context = context
        self._since_ms = since_ms
        self._member = member
        self._lot = lot
        assert context.state.meter is not None, "only events draw goods"
        self._meter = context.state.meter
        self._found: dict[Source, list[str]] = {}
        self.is_cut = False
        """Whether some containers were left out of a search."""
        self._is_stale = False
        """Whether a draw may have changed which goods a count included."""
        self.read()

    def read(self) -> None:
        """Reads the card, which is necessary after each change to it."""
        self.card = self._context.card(self._member, self._lot)
        self._meter.spend(1 + len(self.card.lines) * (4 + len(self.card.loans)) // 32)
        self.counts = {it.at_ms for it in self.card.lines if it.counted is not None}
        self.levels = cards.unpacked_levels(self.card)
        # A member must use its own containers before it keeps another member's goods.
        unaided = self.card
        for loan in self.card.loans:
            if loan.listed_in is None:
                unaided = cards.with_line(unaided, CardLine(loan.at_ms, -loan.count))
        self.own_levels = cards.unpacked_levels(unaided) if self.card.loans else self.levels

    def lowest(self, levels: dict[int, int], from_ms: int, until_ms: int) -> int:
        """Returns the lowest level in a period. A count ends it, because that sets a new level."""
        self._meter.spend(len(levels) // 32)
        found = [level for at_ms, level in levels.items() if at_ms <= from_ms][-1:]
        for line in self.card.lines:
            if line.at_ms > from_ms:
                if line.at_ms >= until_ms or line.counted is not None:
                    break
                found.append(levels[line.at_ms])
        return min(found, default=0)

    def _lack(self, from_ms: int, until_ms: int) -> int:
        return max(-self.lowest(self.own_levels, from_ms, until_ms), 0)

    def horizon_ms(self, at_ms: int) -> int:
        """Returns until when a draw on a delivery at `at_ms` has to last. Later events may have
        better sources, so they get their own draws while there is room."""
        return at_ms if len(self.card.draws) < DRAWS_MAX // 4 else NEVER

    def needs_container(self, at_ms: int) -> bool:
        """Returns True if more was lacking at `at_ms` than a later receipt explains. A delivery is
        often booked after its goods were put to use."""
        lack = -self.own_levels.get(at_ms, 0)
        if lack <= 0 or at_ms in self.counts or self.card.loans:
            return lack > 0
        return lack > sum(cards.underway(self.card, at_ms).values())

    def was_at_hand(self, container: str, at_ms: int) -> bool | None:
        """Returns True if the member could use `container` at `at_ms`, or None if that is unknown.
        A delivery can be used before its receipt, but a count does not imply that it arrived."""
        if at_ms in self.counts:
            return had_in_stock(self._context, self._member, container, at_ms)
        last, _ = self._context.timeline.locate(container, at_ms)
        if last and last.is_applied and last.holder != self._member:
            moves = self._context.timeline.after(container, 0)
            sent = (it for it in moves if it.is_applied and it.holder == self._member)
            if any(it < last and it.number > last.number for it in sent):
                return None  # The ledger moved it here in spite of `last`, so a clock was wrong.
        return last and (last.holder, last.status) == (self._member, "active")

    def source_of(self, container: str, at_ms: int) -> Source | None:
        """Returns what kind of source `container` was at `at_ms`, or None if it was none."""
        context = self._context
        self._meter.spend(1)
        if not (is_changeable(context, container) and self.was_at_hand(container, at_ms)):
            return None
        moves = context.timeline.after(container, at_ms - 1)
        is_packing = any(it.is_filling and it.at_ms == at_ms for it in moves)
        has_returned = any(it.dispensed < 0 for it in self.card.lines if it.at_ms > at_ms)
        if (is_packing or has_returned) and any(it.status == "dispensed" for it in moves):
            return None  # The ward must have these goods, because an earlier return may be waiting.
        if is_packing:
            return None if any(it.status == "exported" for it in moves) else Source.PACKING
        had = had_in_stock(context, self._member, container, at_ms)
        return Source.STOCK if had else Source.INCOMING

    def kind_of(self, draw: Draw) -> Source | None:
        """Returns what kind of source a draw has used, or None if that was none."""
        if draw.container is not None:
            return self.source_of(draw.container, draw.at_ms)
        is_early = draw.at_ms < shipping_of(self._context.state, draw.shipment).event_time_ms
        if is_early and not any(cards.underway(self.card, draw.at_ms).values()):
            return Source.UNSENT
        return Source.DELIVERY

    def take(self, source: Source, at_ms: int, wanted: int | None = None) -> int:
        """Draws up to `wanted` at `at_ms`, or by default what is lacking. Returns how much."""
        if is_nearly_spent(self._context.state, self._context.action):
            self._is_stale = self.is_cut = True
        if self._is_stale or source is Source.UNSENT:
            return 0
        if source is Source.DELIVERY:
            until_ms = self.horizon_ms(at_ms)
            count = 0 if at_ms in self.counts else wanted or self._lack(at_ms, until_ms)
            return self._take_delivered(at_ms, count)
        context, found = self._context, 0
        for container in self._candidates(source):
            if self._is_stale or found == wanted or not (wanted or self._lack(at_ms, at_ms)):
                break
            if (kind := self.source_of(container, at_ms)) is None or kind > source:
                continue
            until_ms = next_move_ms(context, container, at_ms)
            count = wanted - found if wanted else self._lack(at_ms, until_ms)
            if (count := min(count, self._unclaimed(container, at_ms))) > 0:
                self._draw(container, at_ms, count)
                self._is_stale = bool(self.counts) and (kind, until_ms) != (Source.STOCK, NEVER)
                found += count
        return found

    def exchange(self, at_ms: int, wanted: int) -> None:
        """Refills the containers that the member had at `at_ms` with up to `wanted`, by moving
        earlier draws to containers that had left by then."""
        context, member, lot = self._context, self._member, self._lot
        if wanted <= 0 or self._is_stale or not cards.departed_ms(self.card):
            return
        draws = [
            it
            for it in self.card.draws
            if it.container and it.at_ms < at_ms and self.source_of(it.container, at_ms)
        ]
        if not draws or has_quarantined(context.state, member, lot):
            return
        departed = list(islice(self._departed(min(it.at_ms for it in draws)), DRAWS_MAX))
        for draw in draws:
            found = 0
            for other in departed:
                if wanted <= 0 or is_nearly_spent(context.state, context.action):
                    break
                was_in_stock = self.source_of(other, draw.at_ms) is Source.STOCK
                if not was_in_stock or self.was_at_hand(other, at_ms):
                    continue
                # Goods that anyone has used since are no better a guess.
                left = fillings.level_at(context, other, lot, NEVER)
                count = min(wanted, draw.count - found, left, self._unclaimed(other, draw.at_ms))
                if count > 0:
                    self._draw(other, draw.at_ms, count)
                    found, wanted = found + count, wanted - count
            put_back(context, member, lot, draw, found)
        self.read()

    def _draw(self, container: str, at_ms: int, count: int) -> None:
        context, member, lot = self._context, self._member, self._lot
        note_draw(context, member, lot, Draw(at_ms, count, container))
        fetch(context, member, container, at_ms)
        fillings.change(context, container, lot, Filling(at_ms, member, -count))
        self.read()

    def _take_delivered(self, at_ms: int, wanted: int) -> int:
        """Draws up to `wanted` on what was on its way at `at_ms`. Returns how much."""
        context, member, lot, found = self._context, self._member, self._lot, 0
        underway = sum(cards.underway(self.card, at_ms).values())
        for number, shipped_ms, count in deliveries(context, member, lot):
            there = count if shipped_ms <= at_ms else min(count, underway - found)
            if (part := min(there, wanted - found)) > 0:
                note_draw(context, member, lot, Draw(at_ms, part, None, number))
                imply_arrival(context, lot, number, at_ms, part)
                self.read()
                found += part
        return found + self._bring_forward(at_ms, wanted - found)

    def _bring_forward(self, at_ms: int, wanted: int) -> int:
        """Moves up to `wanted` of the later draws on deliveries to `at_ms`, because the earliest
        need comes first. Returns how much."""
        context, member, lot, found = self._context, self._member, self._lot, 0
        for draw in self.card.draws:
            part = min(draw.count, wanted - found)
            if part <= 0 or draw.container or draw.at_ms <= at_ms:
                continue
            shipped_ms = shipping_of(context.state, draw.shipment).event_time_ms
            if shipped_ms <= at_ms:
                context.cards[member, lot] = cards.without_draw(self.card, draw, part)
                note_draw(context, member, lot, Draw(at_ms, part, None, draw.shipment))
                for line_ms, count in ((draw.at_ms, -part), (at_ms, part)):
                    line = CardLine(line_ms, count, implied=count, shipped_ms=shipped_ms)
                    context.note(member, lot, line)
                context.settle(is_correction=True)
                self.read()
                found += part
        return found

    def _candidates(self, source: Source) -> list[str]:
        """Returns the first containers that may be of the kind `source`."""
        if source is Source.SHIPPED:
            source = Source.DEPARTED
        if source not in self._found:
            state, member = self._context.state, self._member
            update_index(state)
            places = [member, incoming(member)] if source is Source.INCOMING else [member]
            found: Iterator[str] = (
                it for place in places for it, _ in containers_at(state, self._lot, place)
            )
            if source is Source.PACKING:
                found = chain(found, self._candidates(Source.DEPARTED))
            elif source is Source.DEPARTED:
                found = self._departed(self._since_ms)
            first = list(islice(found, DRAWS_MAX + 1))
            self.is_cut = self.is_cut or len(first) > DRAWS_MAX
            drawn = filter(None, (it.container for it in self.card.draws))
            self._found[source] = list(dict.fromkeys([*drawn, *first[:DRAWS_MAX]]))
        return self._found[source]

    def _departed(self, at_ms: int) -> Iterator[str]:
        """Yields the containers that the member has passed on since `at_ms`."""
        context = self._context
        has_shipped = any(it.packed < it.carried for it in self.card.lines if it.at_ms > at_ms)
        # A trip that was reported late may have left no line on the card.
        counted = COUNTED.get(context.state, self._member)
        may_have = context.is_late or has_shipped or (counted and counted.late_ms > at_ms)
        for item in containers_of(context, self._lot) if may_have else ():
            is_moved = custody(context, item).outer.dated_ms > at_ms
            if is_moved and self._member in context.timeline.holders(item, at_ms):
                yield item

    def _unclaimed(self, container: str, at_ms: int) -> int:
        """Returns how much can leave `container` at `at_ms`. Goods that a later unpacking lists
        cannot, nor those that another member has quarantined or has had for three days."""
        context, found = self._context, custody(self._context, container)
        members = {found.custodian, holder_of(context, found)} - {self._member}
        later = context.timeline.after(found.outermost, at_ms) if members else []
        is_closed = any(context.now_ms > it.recorded_ms + LATE_MS for it in later)
        if is_closed or any(has_quarantined(context.state, it, self._lot) for it in members):
            return 0
        level = lowest = fillings.level_at(context, container, self._lot, at_ms)
        for line in fillings.fillings_of(context, container, self._lot):
            if line.at_ms > at_ms:
                if line.wanted is None:
                    return lowest if line.status == "active" else 0  # A ward may have returned it.
                card = context.card(line.member, self._lot)
                draws = [it for it in card.draws if it.container == container]
                level += line.wanted + sum([it.count for it in draws if it.at_ms == line.at_ms])
                lowest = min(lowest, level)
        return lowest
