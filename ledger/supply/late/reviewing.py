"""Checks the ledger's guesses again whenever an event has changed a stock card's past (ADR 0077).

The rule is that a draw stands only if the member would otherwise have run short before its
container's next event, and that every such shortfall gets a draw. If members report all their
steps, the earliest draw has a true past and so is not needed. No guess then remains, whatever the
order of arrival. All quantities are in millionths of the lot's unit.
"""

from collections import Counter
from operator import itemgetter
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import NEVER
from ledger.schema.stock import DRAWS_MAX, Draw, Loan
from ledger.state import Overlay
from ledger.supply import cards
from ledger.supply.custody import has_quarantined
from ledger.supply.events.delivering import detach_holds, hold_routes_again, pass_on_holds
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import (
    complete_receipts,
    complete_voidings,
    return_substitutes,
    substitute_shipments,
)
from ledger.supply.holdings import ask_for_count, ended, free_at, loose_at
from ledger.supply.late import fillings
from ledger.supply.late.draws import (
    book_loan,
    close_refilled,
    close_unopened,
    is_changeable,
    lend,
    next_move_ms,
    put_back,
)
from ledger.supply.late.recounting import (
    recount,
    review_moved,
)
from ledger.supply.late.replaying import replay_holds
from ledger.supply.late.returns import update_returns
from ledger.supply.late.sources import Source, Sources
from ledger.supply.late.wards import review_returned, review_wards
from ledger.supply.quality.verdicts import match_reports

_ROUNDS_MAX: Final = 2 * DRAWS_MAX
"""How often a card is checked. Contradictory events can make guesses undo each other forever."""


def review(context: EventContext, before: Overlay) -> None:
    """Corrects the counts and draws on each card whose past the stored event has changed."""
    close_unopened(context)
    review_moved(context)
    review_returned(context)
    _review_cards(context)
    # A hold that returns bring back must be in place before a provisional one can end.
    update_returns(context, before)
    match_reports(context)
    update_returns(context, before)
    _resume(context, before)
    replay_holds(context, before)
    update_returns(context, before)
    _resume(context, before)


def _resume(context: EventContext, before: Overlay) -> None:
    while context.unreviewed:
        _review_cards(context)
        update_returns(context, before)


def _review_cards(context: EventContext) -> None:
    rounds = Counter[tuple[str, str]]()
    while context.unreviewed:
        (member, lot), since_ms = min(context.unreviewed.items(), key=itemgetter(1))
        rounds[member, lot] += 1
        if rounds[member, lot] > _ROUNDS_MAX or is_nearly_spent(context.state, context.action):
            # Rejecting a true event would be worse than leaving some guesses unchecked.
            ask_for_count(context.state, member, lot, context.now_ms - 1)
            del context.unreviewed[member, lot]
            continue
        for complete in (complete_voidings, substitute_shipments):
            if complete(context, member, lot):
                context.settle(is_correction=True)
                pass_on_holds(context)
        return_substitutes(context, member, lot)
        review_wards(context, member, lot, since_ms)
        complete_receipts(context, member, lot)
        recount(context, member, lot, since_ms)
        del context.unreviewed[member, lot]
        _Review(context, member, lot, since_ms).step()
        if (member, lot) in context.unreviewed:
            context.review(member, lot, since_ms)
        close_refilled(context)


class _Review:
    """Checks one card's draws and loans against the unpacked stock at their times."""

    def __init__(self, context: EventContext, member: str, lot: str, since_ms: int) -> None:
        self._context = context
        self._member = member
        self._lot = lot
        self._since_ms = since_ms
        self._past = Sources(context, member, lot, since_ms)

    def step(self) -> None:
        """Gives back what is spare, or else draws what is missing. Either causes a new review."""
        context, member, lot = self._context, self._member, self._lot
        steps = [self._give_back, self._improve_all, self._cover, self._exchange, self._warn]
        if has_quarantined(context.state, member, lot):
            steps = [self._give_back_inside, *steps[2:]]
        for step in steps:
            if (member, lot) not in context.unreviewed:
                step()

    def _give_back(self) -> None:
        for draw in sorted(
            self._past.card.draws, key=lambda it: (it.container is not None, -it.at_ms)
        ):
            if draw.container is None:
                self._give_back_delivered(draw)
                continue
            spare = self._spare(draw, draw.container)
            self._borrow_instead(draw, min(spare, draw.count))
            self._put_back(draw, spare)
        for loan in self._past.card.loans:
            if (spare := self._repayable(loan)) > 0:
                self._repay(loan, spare)
                self._past.read()

    def _give_back_inside(self) -> None:
        """Like `_give_back`, for the member's own containers, which its quarantine covers too.
        Those on its wards count if the event may pass that quarantine."""
        context, member = self._context, self._member
        for draw in self._past.card.draws[::-1]:
            if draw.container is not None and custody(context, draw.container).custodian == member:
                last, _ = context.timeline.locate(draw.container, context.now_ms)
                is_deferred = self._lot in context.onsets.deferred and draw.at_ms <= context.at_ms
                statuses = {"active", "dispensed"} if is_deferred else {"active"}
                if last and last.member == last.holder == member and last.status in statuses:
                    self._put_back(draw, self._spare(draw, draw.container))

    def _give_back_delivered(self, draw: Draw) -> None:
        """Puts what is spare of a draw on a delivery back on its way, along with its hold."""
        context, past, key = self._context, self._past, (self._member, self._lot)
        lowest = past.lowest(past.own_levels, draw.at_ms, past.horizon_ms(draw.at_ms))
        spare = min(lowest, draw.count)
        lost = self._free_loss(draw)
        is_detached = (
            self._movable(spare) + lost < spare
            and not is_nearly_spent(context.state, context.action)
            and detach_holds(context, *key)
        )
        self._put_back(draw, min(self._movable(spare) + lost, spare))
        if is_detached:
            hold_routes_again(context, *key)

    def _spare(self, draw: Draw, container: str) -> int:
        context, at_ms = self._context, draw.at_ms
        if not is_changeable(context, container):
            return 0
        spare = self._past.lowest(
            self._past.own_levels, at_ms, next_move_ms(context, container, at_ms)
        )
        at_hand = self._past.was_at_hand(container, at_ms)
        if at_hand is False or (at_hand and self._past.source_of(container, at_ms) is None):
            spare = draw.count
        # A late unpacking may have left less in the container than was drawn.
        missing = fillings.missing_at(context, container, self._lot, at_ms)
        return min(self._movable(spare, at_ms) + self._free_loss(draw), max(spare, 0)) + missing

    def _put_back(self, draw: Draw, count: int) -> None:
        if count > 0:
            put_back(self._context, self._member, self._lot, draw, count)
            self._past.read()

    def _borrow_instead(self, draw: Draw, count: int) -> None:
        """Has the event's member lend `count`, if its event says that the container of a draw was
        elsewhere. Otherwise, a false date could turn the card's member into a debtor."""
        context, past = self._context, self._past
        if self._member == context.organization or draw.container is None or count <= 0:
            return
        if draw.at_ms in past.counts or past.was_at_hand(draw.container, draw.at_ms) is not False:
            return
        lend(context, self._member, self._lot, draw, count)
        past.read()

    def _repayable(self, loan: Loan) -> int:
        context, card = self._context, self._past.card
        if loan.listed_in is None and loan.at_ms in self._past.counts:
            spare = loan.count  # These goods were drawn only to be written off.
        elif loan.listed_in is None:
            spare = self._past.lowest(self._past.levels, loan.at_ms, loan.booked_ms)
        else:
            lent = sum([it.count for it in card.loans if it.listed_in and it.at_ms == loan.at_ms])
            spare = lent - fillings.missing_at(context, loan.listed_in, self._lot, loan.at_ms)
        return self._movable(min(spare, loan.count))

    def _repay(self, loan: Loan, count: int) -> None:
        loans = [*self._past.card.loans, replace(loan, count=loan.count - count)]
        loans.remove(loan)
        left = tuple([it for it in loans if it.count])
        book_loan(self._context, (self._member, self._lot), loan, left, count)

    def _movable(self, count: int, at_ms: int = NEVER) -> int:
        """Returns how much of `count` can leave the unpacked stock at `at_ms` without escaping a
        hold."""
        state, member, lot, card = self._context.state, self._member, self._lot, self._past.card
        # What a count has written off can make up for the goods that leave.
        is_lost_held = card.lost and self._is_loss_held()
        if card.barred or is_lost_held or self._context.holds_back(member, lot, at_ms):
            count = min(count, free_at(state, lot, member) - card.barred)
        return max(count, 0)

    def _is_loss_held(self) -> bool:
        lost = self._context.state, self._lot, ended(self._member, "decommissioned")
        return free_at(*lost) < loose_at(*lost)

    def _free_loss(self, draw: Draw) -> int:
        """Returns what counts have written off since a draw, unless any of that may be on hold.
        That much of the draw can go back without coming out of the held stock."""
        card, is_counted = self._past.card, any(draw.at_ms <= it for it in self._past.counts)
        if not (card.lost and is_counted) or card.barred or self._is_loss_held():
            return 0
        place = ended(self._member, "decommissioned")
        return min(card.lost, loose_at(self._context.state, self._lot, place))

    def _improve_all(self) -> None:
        for draw in self._past.card.draws:
            if draw.at_ms >= self._since_ms:
                self._improve(draw)

    def _improve(self, draw: Draw) -> None:
        """Replaces a draw, as far as a more likely source had the goods."""
        if draw not in self._past.card.draws:
            return
        kind = self._past.kind_of(draw)
        for source in Source:
            if (
                kind is not None
                and source < kind
                and (found := self._past.take(source, draw.at_ms, draw.count))
            ):
                self._put_back(draw, found)
                return

    def _cover(self) -> None:
        """Draws what the unpacked stock lacked, from the most likely sources first."""
        for at_ms in [at for at, level in self._past.own_levels.items() if level < 0]:
            for source in Source if at_ms >= self._since_ms else [Source.DELIVERY]:
                if self._past.own_levels.get(at_ms, 0) < 0 and (
                    source <= Source.DELIVERY or self._past.needs_container(at_ms)
                ):
                    self._past.take(source, at_ms)

    def _exchange(self) -> None:
        """Corrects the choice of a container, if a later event needs the goods that it took."""
        for at_ms, level in self._past.own_levels.items():
            if at_ms >= self._since_ms and self._past.needs_container(at_ms):
                self._past.exchange(at_ms, -level)
                return

    def _warn(self) -> None:
        """Asks for a count if a limit may have hidden a spare draw or a source, and for as long as
        a shortfall has no source, or a doubtful one."""
        context, at_ms = self._context, self._past.card.forgotten_ms
        if cards.doubted_ms(self._past.card) or any(it.container for it in self._past.card.draws):
            ask_for_count(context.state, self._member, self._lot, 0)
        is_spare = at_ms > context.at_ms and self._past.lowest(self._past.levels, at_ms, NEVER) > 0
        times = (it for it in self._past.own_levels if it >= self._since_ms)
        if is_spare or (self._past.is_cut and any(map(self._past.needs_container, times))):
            for each in (self._member, *(it.lender for it in self._past.card.loans)):
                ask_for_count(context.state, each, self._lot, context.now_ms - 1)
