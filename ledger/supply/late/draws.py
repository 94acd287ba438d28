"""Records and takes back the ledger's guesses about where goods without serial numbers came from.

If an event needs more than the unpacked stock, the ledger *draws* on a container or a delivery
(`ledger.supply.events.implied`). A late event can show that the draw was wrong
(`ledger.supply.late.reviewing`).
"""

from itertools import islice

from msgspec.structs import replace

from ledger.schema.goods import ITEM, NEVER, REMARK, RemarkEntry
from ledger.schema.stock import DRAWN, DRAWS_MAX, FOUND, Draw, DrawnEntry, Filling, FoundEntry, Loan
from ledger.supply import cards
from ledger.supply.amounts import millionths
from ledger.supply.custody import has_quarantined
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import deliveries, imply_arrival
from ledger.supply.events.shipping import read_shipment
from ledger.supply.holdings import ask_for_count, free_at, loose_at
from ledger.supply.late import fillings
from ledger.supply.late.openings import is_drawn, picks_from
from ledger.supply.late.recounting import MOVED_MAX, lots_in
from ledger.supply.late.relocating import (
    Place,
    alert_about_lots,
    holder_of,
    move_to,
    overtaken,
    packed_in,
    place_in,
)
from ledger.supply.late.settling import place_underway
from ledger.supply.naming import in_transit
from ledger.supply.packed_amounts import containers_at, incoming, update_index
from ledger.supply.quality.roles import classes_in
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, Move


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


def drawn_from(context: EventContext, item: str) -> Tally:
    """Returns what the member is assumed to have taken out of `item` before the event."""
    found = Tally()
    for lot in _drawn_lots(context, item):
        for draw in context.card(context.organization, lot).draws:
            if draw.container == item and draw.at_ms < context.at_ms:
                found.add(context.goods(lot, draw.count).contents())
    return found


def refill(context: EventContext, item: str) -> None:
    """Puts back what later events were assumed to have taken out of `item`, at any depth."""
    member, entry = context.organization, context.state.read(ITEM.key(item), ITEM)
    if not (entry and entry.contains) or item in context.skipped:
        return
    for lot in _drawn_lots(context, item):
        ask_for_count(context.state, member, lot, 0)  # An earlier draw may be wrong too.
        if context.precedes(member, lot):
            context.review(member, lot, context.at_ms)
        if context.card(member, lot).forgotten_ms > context.at_ms:
            for each in filter(None, (member, context.action.receiver)):
                ask_for_count(context.state, each, lot, context.now_ms - 1)
        for draw in context.card(member, lot).draws:
            if draw.container is not None and draw.at_ms > context.at_ms:
                found = custody(context, draw.container)
                place = found.outermost, found.custodian, found.shipment, found.status
                if place == (item, member, None, "active"):
                    put_back(context, member, lot, draw, draw.count)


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
                put_back(context, member, lot, draw, short)


def yield_to_voiding(context: EventContext) -> None:
    """Puts back the receiver's draws on unpacked goods that either member's late voiding needs. A
    receipt never yields, because the sender could then take back what it has delivered."""
    action = context.action
    sender, receiver = action.shipper or context.organization, action.receiver
    for item in context.named() if context.rule.effect == "void" else ():
        if context.container(item).contents:
            _unfetch(context, item)
    if context.rule.effect != "void" or not action.may_wait or receiver is None or action.parent:
        return
    for quantity in action.quantities:
        lot, way = quantity.item_class, in_transit(sender, receiver)
        short = millionths(quantity.amount) - loose_at(context.state, lot, way)
        for draw in context.card(receiver, lot).draws[::-1] if short > 0 else ():
            if not draw.container and read_shipment(context.state, draw.shipment).sender == sender:
                short -= _yield(context, receiver, lot, draw, min(short, draw.count))


def _yield(context: EventContext, member: str, lot: str, draw: Draw, count: int) -> int:
    """Puts back up to `count` of a member's draw, as far as only later events needed it, and
    returns how much. Another member gets a loan, so that a false date cannot make it a debtor."""
    levels = cards.unpacked_levels(context.card(member, lot))
    until_ms = max(context.at_ms, context.now_ms - LATE_MS)
    count = min([count, *(it for at_ms, it in levels.items() if draw.at_ms <= at_ms <= until_ms)])
    if count <= 0 or (member == context.organization and draw.at_ms <= context.at_ms):
        return 0
    if member != context.organization:
        lend(context, member, lot, draw, count)
        context.corrected.setdefault(member, Tally()).add(context.goods(lot, count).contents(), -1)
    put_back(context, member, lot, draw, count)
    return count


def lend(context: EventContext, member: str, lot: str, draw: Draw, count: int) -> None:
    """Has the event's member lend `count` to another `member`, in place of a draw."""
    loans, lender = context.card(member, lot).loans, context.organization
    # Lent goods go straight into a container or a shipment, where they would lose their hold.
    is_short = free_at(context.state, lot, lender) < count
    if len(loans) == DRAWS_MAX or (is_short and context.holds_back(lender, lot, context.at_ms)):
        raise overtaken()
    loan = Loan(draw.at_ms, count, lender, context.now_ms)
    book_loan(context, (member, lot), loan, (*loans, loan), -count)


def book_loan(
    context: EventContext, key: tuple[str, str], loan: Loan, left: tuple[Loan, ...], count: int
) -> None:
    """Moves `count` to the lender of `loan` from the card of a (member, lot), which then has the
    loans `left`."""
    member, lot = key
    context.cards[key] = replace(context.card(*key), loans=left)
    context.moves.move_loose(context.goods(lot, count), member, loan.lender)
    context.redate(loan.lender, lot, count, loan.at_ms, loan.booked_ms)
    context.settle(loan.at_ms, is_correction=True)


def next_move_ms(context: EventContext, container: str, at_ms: int) -> int:
    """Returns the time of the next event of a container or of one around it, or `NEVER`."""
    timeline = context.timeline
    chain = (container, *timeline.locate(container, at_ms)[1])
    return min([NEVER, *(it.at_ms for each in chain for it in timeline.after(each, at_ms))])


def fetch(context: EventContext, member: str, container: str, at_ms: int) -> None:
    """Gives a member a container that has been on its way there since before `at_ms`."""
    found = custody(context, container)
    is_incoming = found.shipment is not None and holder_of(context, found) == member
    if is_incoming and next_move_ms(context, container, at_ms) == NEVER:
        _move_quietly(context, container, Place(member), found.shipment)
        # Without this date, an earlier event of the container would not be seen as late.
        entry = context.known(container)
        ITEM.put(
            context.state, container, entry=replace(entry, dated_ms=max(entry.dated_ms, at_ms))
        )


def explain_surplus(context: EventContext, lot: str) -> None:
    """Assumes that deliveries had arrived without a receipt, as far as that brings the member's
    stock closer to its count. Otherwise, their goods would be in stock twice. Unpacked goods arrive
    only once the member ships, because withdrawing the count would not put them back."""
    member = context.organization
    at_ms, surplus = cards.last_surplus(context.card(member, lot))
    if not surplus:
        return
    loose = {it: n for it, sent_ms, n in deliveries(context, member, lot) if sent_ms <= at_ms}
    _fetch_counted(context, lot, at_ms, surplus, sum(loose.values()))
    left = context.card(member, lot).unverified if context.rule.effect == "ship" else 0
    for number, count in loose.items():
        if part := min(count, left):
            imply_arrival(context, lot, number, at_ms, part)
            left -= part


def _outermost(context: EventContext, lot: str, place: str) -> list[str]:
    """Returns the outermost containers of a lot at `place`. Asks for a count if it omits any."""
    update_index(context.state)
    cases = list(islice(containers_at(context.state, lot, place), MOVED_MAX + 1))
    if len(cases) > MOVED_MAX:
        ask_for_count(context.state, context.organization, lot, context.action.event_time_ms)
    return [custody(context, it).outermost for it, _ in cases[:MOVED_MAX]]


def _fetch_counted(context: EventContext, lot: str, at_ms: int, surplus: int, loose: int) -> None:
    """Fetches the containers that best match a `surplus`, of which `loose` may be unpacked."""
    state, member = context.state, context.organization
    outer = _outermost(context, lot, incoming(member))
    sizes = {it: Tally(context.container(it).contents).amounts[lot] for it in outer}
    for item in sorted(sizes, key=lambda it: abs(sizes[it] - surplus)):
        if is_nearly_spent(state, context.action):
            break
        found, unexplained = custody(context, item), surplus - loose
        fits = sizes[item] == surplus or max(sizes[item] - surplus, 0) < unexplained
        if not fits or found.shipment is None or next_move_ms(context, item, at_ms) != NEVER:
            continue
        lots = classes_in(state, item, found.entry)
        if any(has_quarantined(state, found.custodian, it) for it in lots):
            continue  # Only a receipt passes the sender's quarantine on.
        FOUND.put(state, found.shipment, item, entry=FoundEntry(at_ms))
        fetch(context, member, item, at_ms)
        for each, count in Tally(context.container(item).contents).amounts.items():
            card = context.card(member, each)
            context.cards[member, each] = cards.with_receipt(card, at_ms, count)
        context.settle(is_correction=True)
        surplus -= sizes[item]


def unfetch_counted(context: EventContext, lot: str) -> None:
    """Undoes `explain_surplus` for the count that the event declares an error."""
    for item in _outermost(context, lot, context.organization):
        _unfetch(context, item)


def _unfetch(context: EventContext, item: str) -> None:
    """Returns a container to its shipment if only a count says that it arrived, and the event
    withdraws that count or voids the shipment."""
    last, _ = context.timeline.locate(item, context.now_ms)
    if last is None or (found := FOUND.get(context.state, last.number, item)) is None:
        return
    action = context.action
    applies = (
        found.at_ms == action.event_time_ms
        if action.declares_error
        else last.member == context.organization
    )
    if applies and _is_intact(context, item, last.holder, last):
        FOUND.put(context.state, last.number, item, entry=None)
        _close(context, item, None, last)
        fillings.review_holders(
            context, item, lots_in(context, item), min(found.at_ms, context.at_ms)
        )


def is_drawn_later(context: EventContext, member: str, container: str) -> bool:
    """Returns True if a member has draws on a container, all recent and dated after the event."""
    draws = (
        it for lot in _drawn_lots(context, container) for it in context.card(member, lot).draws
    )
    first_ms = min((it.at_ms for it in draws if it.container == container), default=0)
    return first_ms > max(context.at_ms, context.now_ms - LATE_MS)


def is_changeable(context: EventContext, container: str) -> bool:
    """Returns True if the ledger may change its guesses about what a container holds."""
    found = custody(context, container)
    if found.holds or found.status == "active":
        return not found.holds
    ending, _ = context.timeline.locate(found.outermost, context.now_ms)
    return ending is not None and ending.status == found.status


def put_back(context: EventContext, member: str, lot: str, draw: Draw, count: int) -> None:
    """Puts back up to `count` of a draw."""
    card, count = context.card(member, lot), min(count, draw.count)
    if count <= 0 or draw not in card.draws:
        return
    context.cards[member, lot] = cards.without_draw(card, draw, count)
    if draw.container is None:
        imply_arrival(context, lot, draw.shipment, draw.at_ms, -count)
    else:
        fillings.change(context, draw.container, lot, Filling(draw.at_ms, member, count))
        context.refilled[draw.container] = None
    context.review(member, lot, draw.at_ms)


def close_unopened(context: EventContext) -> None:
    """Returns containers to their shipments, if they were assumed to have arrived with contents
    that the stored event shows to have left them before."""
    timeline = context.timeline
    for item in context.unsettled:
        if not (context.container(item).receipts or timeline.openings(item, 0)):
            continue
        last, around = timeline.locate(item, context.now_ms)
        if last is None or around or last.effect != "ship" or last.at_ms < context.at_ms:
            continue
        applied, _ = timeline.since_applied(item)
        if applied is not None and applied.member == last.holder and applied.number > last.number:
            continue  # A postdated shipping must not undo what its receiver has reported.
        if _is_intact(context, item, last.holder, last) and _is_unscanned(context, item, last):
            inside = context.container(item)
            receipts = tuple([it for it in inside.receipts if it.at_ms <= last.at_ms])
            context.save_container(item, replace(inside, receipts=receipts))
            _close(context, item, None, last)


def _is_unscanned(context: EventContext, container: str, shipping: Move, closed: str = "") -> bool:
    """Returns True if a container has all that was shipped in it, and none has had events since.
    That omits a case that has been `closed`, because it keeps the date of its implied opening."""
    shipped = context.timeline.contents(container, shipping.at_ms)
    if shipped is None or len(shipped) != context.container(container).children:
        return False
    shipped = [it for it in shipped if it != closed]
    times = [context.known(it).dated_ms for it in shipped]
    for inside in map(context.container, shipped):
        times += (inside.scanned_ms, *(it.at_ms for it in inside.receipts))
    return max(times, default=0) <= shipping.at_ms


def close_refilled(context: EventContext) -> None:
    """Returns containers to their pallets and shipments, if only draws that have been put back
    took them from there. The event must have been stored."""
    timeline = context.timeline
    while context.refilled:
        container, _ = context.refilled.popitem()
        last, around = timeline.locate(container, context.now_ms)
        # Retiring a pallet's label leaves its cases in stock.
        if last is None or last.status == "decommissioned":
            continue
        member, closed = custody(context, container).custodian, ""
        # A tote is intact only once its case is back inside, so the innermost goes first.
        for item, outer in zip((container, *around), (*around, None), strict=True):
            # A pallet that has left the stock must not take goods that have been seen without it.
            may_close = last.status == "active" or _is_as_packed(context, item, closed)
            if may_close and _is_intact(context, item, member, last):
                _close(context, item, outer, last)
                closed = item


def _is_as_packed(context: EventContext, case: str, closed: str) -> bool:
    """Returns True if neither a case nor its contents have had events since it was packed."""
    moves = context.timeline.after(case, -1)
    return bool(moves and moves[-1].container) and _is_unscanned(context, case, moves[-1], closed)


def _is_intact(context: EventContext, item: str, member: str, last: Move) -> bool:
    """Returns True if `member` was assumed to have opened `item`, and nothing shows that now."""
    found, inside = custody(context, item), context.container(item)
    openings = [it for it in context.timeline.openings(item, 0) if it.member == member]
    place = found.custodian, found.shipment, found.status, found.containers
    if place != (member, None, "active", ()) or found.holds or inside.held:
        return False
    since_ms = max(openings, key=lambda it: it.number, default=last).at_ms
    # Draws from an earlier stay with the member say nothing about this delivery.
    sent_ms = last.at_ms if (last.effect, last.holder) == ("ship", member) else 0
    if is_drawn(context, member, item, sent_ms):
        return False
    # The member may have taken out packs with serial numbers, which leaves no draw.
    before, after = (context.timeline.contents(item, it) for it in (since_ms - 1, context.now_ms))
    gone = sorted(set(before or ()) - set(after or ()))
    exits = (next(iter(context.timeline.after(it, since_ms - 1)), last) for it in gone)
    is_full = before is not None and all(it.member != member and it.at_ms < sent_ms for it in exits)
    return is_full and not context.timeline.is_observed(item, since_ms)


def _close(context: EventContext, item: str, outer: str | None, last: Move) -> None:
    """Retracts the implied openings of `item` that no pick needs. It then belongs in `outer`, or
    where `last` left it."""
    member = custody(context, item).custodian
    picks = picks_from(context.timeline, item)
    if outer is not None and any(not context.timeline.after(item, it.at_ms) for it in picks):
        return
    for opening in context.timeline.openings(item, 0):
        if opening.member == member and all(it.number != opening.number for it in picks):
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
            context.card(member, lot), context.action.event_time_ms, count
        )
    if last.status != "active" and member != context.organization:
        alert_about_lots(context, member, item)  # A false shipping could end the member's goods.
    if last.holder == member:
        _move_quietly(context, item, place, place.shipment)
    else:
        move_to(context, item, place, shipment=None)


def _move_quietly(context: EventContext, item: str, place: Place, shipment: int | None) -> None:
    """Moves a container between a delivery and its receiver. No member needs an alert for that."""
    corrected, context.corrected = context.corrected, {}
    move_to(context, item, place, shipment=shipment)
    context.corrected = corrected
