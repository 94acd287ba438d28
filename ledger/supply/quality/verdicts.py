"""Places and lifts quality holds based on the custodian's own events.

An event in which the custodian or the named receiver marks goods as unusable (`damaged`, for
example) puts them on hold immediately. The hold ends when an event marks them as usable, or a
person lifts it (`ledger.supply.quality.quarantines`). Other organizations must file a suspect
report.

If the event does not say which goods it means, such as one pack of a serialized lot, it quarantines
the organization's whole stock of the lot. Only a person can lift that, unless a late event shows
that the reported quantity was unpacked and in stock.
"""

from collections import Counter
from itertools import chain, islice, product
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    EVENT,
    HELD_BY_CUSTODIAN,
    HELD_BY_EVENT,
    HELD_BY_WRITE_OFF,
    HOLDING,
    LOT,
    NEVER,
    REMARK,
    Content,
)
from ledger.schema.quality import QUARANTINE
from ledger.schema.stock import (
    DRAWN,
    DRAWS_MAX,
    HOLD_LINES_MAX,
    LOT_REPORT,
    UNMATCHED,
    CardEntry,
    HoldLine,
    HoldLogEntry,
    LotReportEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, ClassQuantity
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.cards import (
    balance_at,
    credit,
    held_surplus,
    past_stock,
    unpacked_at,
    unpacked_levels,
)
from ledger.supply.custody import custody_of, has_quarantined, item_of, lot_of
from ledger.supply.debts import pledge
from ledger.supply.departures import TRIP_MS, forget_report, report_key
from ledger.supply.events.delivering import (
    has_only_returns,
    held_intakes,
    hold_routes_again,
    receivers_since,
)
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.steps import is_export, is_transport, rule_of
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import (
    ended,
    has_goods,
    hold_logs,
    hold_written_off,
    holdings_of,
    loose_at,
    parts_of,
    routes_from,
    save_held,
    unheld,
    within_reach,
)
from ledger.supply.naming import in_transit, is_class, names_in
from ledger.supply.packed_amounts import containers_at, incoming
from ledger.supply.quality.cold_chain import is_outside_for_lots
from ledger.supply.quality.conditions import (
    adverse_term,
    holds_after_return,
    is_defect_write_off,
    is_release,
)
from ledger.supply.quality.holds import lift_hold, place_hold
from ledger.supply.quality.onsets import precedes_quarantine
from ledger.supply.quality.quarantines import impose, withdraw
from ledger.supply.quality.reports import answered_ms
from ledger.supply.quality.roles import classes_in, may_hold
from ledger.supply.tallies import Tally
from ledger.supply.timeline import HANDED_OVER, LATE_MS, Timeline, events_of, long_timeline, time_of

_SIGHTINGS: Final = ("observe", "receive", "accept")
Leaving = dict[str, tuple[int, int | None]]
"""By lot, when the hold on goods from quarantined stock begins, and its cause if provisional."""


def hold_unmatched(context: EventContext) -> None:
    """Quarantines the organization's whole stock of a lot or product if an event reports some of it
    as unusable without identifying which goods. Those quantities are then not moved."""
    action, rule, request = context.action, context.rule, context.request
    # These events must identify their goods, or a recall could not follow them.
    if is_export(action) or rule.who in {"dispenser", "manufacturer"} or rule.effect == "transform":
        return
    manual = [each for each in action.readings if each.device is None]
    if context.verdict != "hold" and not any(is_outside_for_lots(context, it) for it in manual):
        return
    unmatched = [each for each in action.quantities if _is_unmatched(context, each)]
    for quantity in action.quantities if is_transport(action) else unmatched:
        _note_report(context, quantity)
    for quantity in unmatched:
        name = quantity.item_class
        context.unmatched.append(name)
        _await_goods(context, quantity)
        if QUARANTINE.get(context.state, name, request.author) is None:
            impose(request, name, "custodian", adverse_term(action) or "temperature", None)
        if (lot := lot_of(context.state, name)) is not None:
            history = context.history(name, lot.history)
            LOT.put(context.state, name, entry=replace(lot, history=history))


def _note_report(context: EventContext, quantity: ClassQuantity) -> None:
    """Notes a report, so that alerts can follow its goods (`ledger.supply.departures`)."""
    name, member, now_ms = quantity.item_class, context.organization, context.now_ms
    since_ms, loose = max(context.found_ms, now_ms - LATE_MS), not _is_logged(context, quantity)
    underway_ms = context.at_ms if is_transport(context.action) else None
    entry = LotReportEntry(name, member, context.number, since_ms, now_ms, loose, underway_ms)
    LOT_REPORT.put(context.state, *report_key(name, member, context.number, now_ms), entry=entry)


def _is_logged(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if the hold log follows the unpacked amounts that a report may mean."""
    lot = lot_of(context.state, quantity.item_class)
    return bool(lot and lot.amount and lot.unit == quantity.amount.unit)


def _await_goods(context: EventContext, quantity: ClassQuantity) -> None:
    """Remembers an unmatched report if a late event could still match it. Any other report makes
    the quarantine last until a person lifts it."""
    state, name, entry = context.state, quantity.item_class, None
    known, lot = UNMATCHED.get(state, name, context.organization), lot_of(state, name)
    is_open = known is not None or QUARANTINE.get(state, name, context.request.author) is None
    is_loose = context.rule.effect == "observe" and context.action.parent is None
    # Matching a report about a delivery would hold the sender's remaining stock instead.
    is_loose = is_loose and not _is_shipped(context, quantity)
    if is_open and is_loose and lot and lot.amount and lot.unit == quantity.amount.unit:
        count = min(millionths(quantity.amount), LOT_MILLIONTHS_MAX)
        line = HoldLine(context.at_ms, count, caused_by=context.number)
        lines = (*(known.lines if known else ()), line)
        entry = HoldLogEntry(lines) if len(lines) <= HOLD_LINES_MAX else None
    if entry is None:
        HoldLog(state, name, context.organization).drop_reports()
    else:
        UNMATCHED.put(state, name, context.organization, entry=entry)


def defer_holds(context: EventContext) -> None:
    """Lets a late event take goods that were free at its time, although the member's own holds need
    them now, because they may have come back since. Those holds become unmatched reports, which
    quarantine all of its stock of the lot. It shows as unbacked unless that stock covers them."""
    action, effect = context.action, context.rule.effect
    is_dispensing = context.rule.status == "dispensed"
    is_shipping = effect == "ship" and not context.ships_held
    if not (effect == "pack" or is_dispensing or is_shipping) or not action.may_wait:
        return
    if action.vouched or action.despite_hold or context.now_ms > context.at_ms + LATE_MS:
        return
    lots: list[str] = []
    for item in context.named() if effect != "pack" else ():
        drawn = entry.lots if (entry := DRAWN.get(context.state, item)) else ()
        if is_dispensing:
            lots += [
                *(it.item_class for it in context.container(item).contents if it.amount),
                *drawn,
            ]
        else:
            lots += [it for it in drawn if _drawn_later(context, it)]
    # An unpacked amount that goes to another member takes a provisional hold along instead.
    takes_loose = effect == "pack" or (
        action.parent is None and (is_dispensing or is_export(action))
    )
    taken = {it.item_class: it for it in action.quantities if takes_loose}
    for lot in dict.fromkeys([*lots, *taken]):
        _defer(context, lot, taken.get(lot))


def _drawn_later(context: EventContext, lot: str) -> int:
    """Returns what the member's later events were assumed to have taken out of its containers. A
    container that leaves gets that back."""
    draws = context.card(context.organization, lot).draws
    return sum([it.count for it in draws if it.container and it.at_ms > context.at_ms])


def _defer(context: EventContext, lot: str, quantity: ClassQuantity | None) -> None:
    state, member, request = context.state, context.organization, context.request
    log, known = HoldLog(state, lot, member), UNMATCHED.get(state, lot, member)
    if known is None and (not log.held() or QUARANTINE.get(state, lot, request.author)):
        return
    card, lines = context.card(member, lot), [*(known.lines if known else ())]
    # A container would take the quarantine of an earlier report along to its receiver for good.
    since_ms = context.at_ms if context.action.receiver else 0
    earlier = (it for it in lines if it.at_ms <= context.at_ms and not _had_unpacked(card, it))
    # A report about packed goods had already quarantined the whole stock.
    means_packed = any(it.change <= balance_at(card, it.at_ms).stock for it in earlier)
    if means_packed or any(it.at_ms <= since_ms for it in lines):
        return
    held = log.held_at(context.at_ms, *lines)
    wanted = millionths(quantity.amount) if quantity else 0
    had = credit(state, member, lot, card, context.at_ms)
    if log.reports_after(context.at_ms) or any(it.at_ms > context.at_ms for it in lines):
        # A report leaves no line on the card, so `credit` does not know that the event is late.
        had = max(had, unpacked_at(card, context.at_ms))
    if held and had < held + wanted:
        return
    for line in lines:
        log.drop(line.caused_by)  # The quarantine covers the goods that have brought these back.
    drawn = _drawn_later(context, lot)
    staying = max(-context.lack(quantity) if quantity else loose_at(state, lot, member) - drawn, 0)
    passed = context.passed_voidings(card)
    since_ms = max(card.opening.at_ms, since_ms)
    reports = log.reports_after(since_ms, _deferrable(context, lot, log, wanted))
    for line in [it for it in reports if it.at_ms not in passed]:
        if log.held() - log.held_for(passed) > staying and len(lines) < HOLD_LINES_MAX:
            log.reduce(line, line.change)
            lines.append(replace(line, caused_by=context.number))
    if not lines:
        return
    save_held(state, lot, member, log)
    UNMATCHED.put(state, lot, member, entry=HoldLogEntry(tuple(lines)))
    if known is None:
        impose(request, lot, "custodian", "non_conformant", None)
    pledge(request, lot, member, is_owed=True)
    context.onsets.deferred[lot] = None


def _deferrable(context: EventContext, lot: str, log: HoldLog, wanted: int) -> list[int]:
    """Returns the times of the deliveries whose holds an event that takes `wanted` may defer.

    A sender's word must not cost its receiver usable goods, or make it a debtor. Another member's
    hold is therefore deferred only if nothing is packed, and the card lacks goods anyway.
    """
    card = context.card(context.organization, lot)
    later = (level for at_ms, level in unpacked_levels(card).items() if at_ms > context.at_ms)
    if balance_at(card, NEVER).packed or all(it >= wanted for it in later):
        return held_intakes(context, lot)
    return [it.delivered_ms for it in log.lines if it.delivered_ms is not None]


def match_reports(context: EventContext) -> None:
    """Narrows the organization's quarantines to the reported quantities, if the event shows that
    those were unpacked and in stock. Ends the provisional holds that are no longer needed. If a
    receiver voids a shipping, the same applies to its sender."""
    if not context.action.binding:
        return
    sender = context.action.shipper if context.rule.effect == "void" else None
    named = [*(it.item_class for it in context.action.quantities), *context.onsets.deferred]
    lots = [it for it in dict.fromkeys([*named, *context.posted]) if is_class(it)]
    for member, lot in product(dict.fromkeys(filter(None, (context.organization, sender))), lots):
        match_lot(context, member, lot)
    for lot in lots:  # The holds that have ended may have left no goods for others' reports.
        for location in list(context.trimmed[lot]):
            if UNMATCHED.get(context.state, lot, location):
                match_lot(context, location, lot)


def _may_lose_holds(context: EventContext, member: str, lot: str) -> bool:
    """Returns True if a hold could vanish with a member's surplus, and leave real goods free."""
    state = context.state
    if not (surplus := context.card(member, lot).unverified):
        return False
    if known := UNMATCHED.get(state, lot, member):
        return HoldLog(state, lot, member).held(*known.lines) > 0
    return surplus != held_surplus(state, member, lot) or has_quarantined(state, member, lot)


def _end_holds(context: EventContext, member: str, lot: str, needed: dict[int, int]) -> list[str]:
    """Reduces the provisional holds that events of `member` have caused, wherever their goods are
    now, to the amount that is `needed` for each cause. Returns the locations that this changes."""
    state, freed = context.state, Counter[str]()
    logs = hold_logs(state, lot)
    for log in (log for location, log in logs.items() if location != member):
        # One event can cut off the holds of several members.
        if any(it.limit is not None and it.caused_by in needed for it in log.lines):
            more = log.uncovered(0)
            needed = {cause: count + more.get(cause, 0) for cause, count in needed.items()}
    for location, log in sorted(logs.items(), key=lambda it: it[0] == member):
        for line, count in log.spare():
            if line.caused_by in needed:
                kept, held = min(count, needed[line.caused_by]), log.held()
                log.reduce(line, count - kept)
                # Goods that another hold covers too do not count.
                needed[line.caused_by] -= min(kept, log.held() - log.held(replace(line, change=0)))
                save_held(state, lot, location, log)
                freed.update({location: held - log.held()} if kept < count else {})
    context.trimmed[lot].update(freed)
    return list(freed)


def review_freed(context: EventContext, lot: str, locations: list[str]) -> None:
    """Resumes the corrections that holds at `locations` may have blocked."""
    for sender, receiver, status in map(parts_of, dict.fromkeys(locations)):
        member = receiver or sender
        if status != "active":
            continue
        hold_routes_again(context, member, lot)
        if held_surplus(context.state, member, lot):  # Posting the card ends those without a hold.
            context.cards[member, lot] = context.card(member, lot)
            context.settle(is_correction=True)
        card = context.card(member, lot)
        if card.draws or card.loans or any(it.awaited for it in card.lines):
            context.review(member, lot, 0 if member == context.organization else context.now_ms)


def match_lot(context: EventContext, member: str, lot: str) -> None:
    """Like `match_reports`, for one member's stock of a lot."""
    if lot in context.unmatched or _may_lose_holds(context, member, lot):
        return
    known = UNMATCHED.get(context.state, lot, member)
    if known and can_hold(context, member, lot, *known.lines):
        _trim(context, member, lot, 0, *known.lines)  # A spare hold may be on the reports' goods.
    if known and _are_matched(context, member, lot, known.lines):
        withdraw(context.request, lot, member)
        if not has_quarantined(context.state, member, lot):
            needed = {it.caused_by or 0: 0 for it in known.lines}
            freed = _end_holds(context, member, lot, needed)
            review_freed(context, lot, freed + routes_from(context.state, lot, member))
        for line in known.lines:
            forget_report(context.state, lot, member, line.caused_by or 0)
            HoldLog(context.state, lot, member).drop(line.caused_by)
            goods = context.goods(lot, line.change)
            _hold_as_of(context, member, goods, line.at_ms, line.delivered_ms)
            context.review(member, lot, line.at_ms)  # Draws can go back now.
    elif known:
        may_uncover = context.action.declares_error or is_export(context.action)
        if _are_covered(context, member, lot, known.lines):
            pledge(context.request, lot, member, is_owed=False)
        elif may_uncover and _are_deferred(context, known.lines):
            # A reversed return or an export can take away the goods that had covered the reports.
            pledge(context.request, lot, member, is_owed=True)
        return  # The reports may mean the goods that have left.
    checks_all = known or context.card(member, lot).unverified
    _trim(context, member, lot, 0 if checks_all else context.at_ms)


def _trim(context: EventContext, member: str, lot: str, since_ms: int, *reports: HoldLine) -> None:
    """Ends the provisional holds that a member's own goods have made unnecessary."""
    if needed := HoldLog(context.state, lot, member).uncovered(since_ms, *reports):
        review_freed(context, lot, _end_holds(context, member, lot, needed))


def _are_matched(
    context: EventContext, member: str, lot: str, reports: tuple[HoldLine, ...]
) -> bool:
    state = context.state
    log = HoldLog(state, lot, member)
    # Holds that were deferred had goods of their own, apart from any provisional ones.
    is_short = _are_deferred(context, reports) and log.held(*reports) > loose_at(state, lot, member)
    return can_hold(context, member, lot, *reports) and not (is_short or log.cuts_off(*reports))


def _are_deferred(context: EventContext, reports: tuple[HoldLine, ...]) -> bool:
    """Returns True if any of the unmatched `reports` was a hold until a late event needed it."""
    causes = (EVENT.get(context.state, it.caused_by or 0) for it in reports)
    return any(it and not it.holds_stock for it in causes)


def _are_covered(
    context: EventContext, member: str, lot: str, reports: tuple[HoldLine, ...]
) -> bool:
    """Returns True if a member has had enough stock for its holds ever since `reports`, which may
    have meant packed goods."""
    state = context.state
    card, log = context.card(member, lot), HoldLog(state, lot, member)
    times = {it.at_ms for it in reports}
    since_ms = min(times)
    times |= {it.at_ms for it in card.lines if it.at_ms > since_ms}
    assert state.meter is not None, "only events match reports"
    state.meter.spend(len(times))
    if since_ms <= card.opening.at_ms or log.cuts_off(*reports):
        return False
    return all(log.held_at(it, *reports) <= balance_at(card, it).stock for it in times)


def _had_unpacked(card: CardEntry, report: HoldLine) -> bool:
    return report.change <= unpacked_at(card, report.at_ms)


def can_hold(context: EventContext, member: str, lot: str, *reports: HoldLine) -> bool:
    """Returns True if a member had the unpacked goods of late `reports` at their times, and still
    has those that it has not released or written off since."""
    state, card = context.state, context.card(member, lot)
    log = HoldLog(state, lot, member)
    # A report comes before the returns at its own time.
    rests = (replace(it, change=max(it.change - log.returned_at(it.at_ms), 0)) for it in reports)
    # Unlike a report, a delivery's hold cannot have meant packed goods.
    if not all(_had_unpacked(card, it) for it in rests if it.delivered_ms is None):
        return False
    return log.surely_held(*reports) <= loose_at(state, lot, member)


def _hold_as_of(
    context: EventContext, member: str, amounts: Tally, at_ms: int, delivered_ms: int | None = None
) -> None:
    """Puts unpacked amounts of a member's stock on hold, as of `at_ms`."""
    for lot, count in amounts.amounts.items():
        log = HoldLog(context.state, lot, member)
        report = HoldLine(at_ms, count)
        held, loose = log.held(report), loose_at(context.state, lot, member)
        is_short = held > loose or (held == loose and log.cuts_off(report))
        # A later count may have written off the very goods that the event brings.
        lost_too = is_short and context.rule.effect in {"receive", "accept"}
        if gone := log.held() + count - (loose if lost_too else held):
            hold_written_off(context.state, lot, member, gone, at_ms, lost_too=lost_too)
        if lost_too and held > loose:  # Some of the goods were used before their receipt arrived.
            alert_corrected(context, member, lot, is_loss=False)
    context.moves.report(amounts, member, at_ms, 1, delivered_ms=delivered_ms)
    context.settle()


def _release(context: EventContext, amounts: Tally) -> None:
    member = context.organization
    for lot, count in amounts.amounts.items():
        log = HoldLog(context.state, lot, member)
        context.trimmed[lot][member] += log.ended_by(HoldLine(context.at_ms, -count))
    context.moves.report(amounts, member, context.at_ms, -1)
    context.settle()
    for lot in amounts.amounts:
        review_freed(context, lot, [member])


def _is_unmatched(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if `quantity` cannot be matched with particular goods: the organization has some
    of that lot, but those goods have serial numbers or another unit, or are packed or in transit.
    """
    state, member, name = context.state, context.organization, quantity.item_class
    effect, lot, wanted = context.rule.effect, lot_of(state, name), millionths(quantity.amount)
    if lot is None or lot.amount is None or lot.unit != quantity.amount.unit:
        return is_class(name) and (has_goods(state, name, member) or may_be_gone(context, quantity))
    if effect == "observe" and context.action.parent is not None:
        return not context.is_inside_parent(quantity) and has_goods(state, name, member)
    is_loose = effect in {"observe", "finish"} and context.action.parent is None
    if context.is_on_ward or not (is_loose or effect == "pack"):
        return False
    if (is_shipped := _is_shipped(context, quantity)) or context.lack(quantity) <= 0:
        return is_shipped or (effect == "observe" and _means_packed(context, name, wanted))
    holdings = holdings_of(state, name, member)
    if effect == "observe":
        report = HoldLine(context.at_ms, wanted)
        had_any = bool(holdings) or may_be_gone(context, quantity)
        return had_any and not can_hold(context, member, name, report)
    total = sum([millionths(each.amount) for each in holdings if each.amount is not None])
    return wanted <= total and not _can_take(context, quantity)


def _is_shipped(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if an event reports on the transport of a quantity that its member has on its
    way to other members, and that is not on hold yet."""
    state, lot = context.state, quantity.item_class
    if not is_transport(context.action):
        return False
    usable = unheld(state, lot)
    routes = routes_from(state, lot, context.organization)
    return millionths(quantity.amount) <= sum([usable[it] for it in routes])


def _means_packed(context: EventContext, lot: str, count: int) -> bool:
    """Returns True if a late report must mean goods that are still packed. Holding those that have
    come in since would leave the damaged ones usable."""
    card = context.card(context.organization, lot)
    had, balance = unpacked_at(card, context.at_ms), balance_at(card, context.at_ms)
    return had < count <= balance.stock and min(balance.packed, balance_at(card, NEVER).packed) > 0


def may_be_gone(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if an observation may mean goods that its member has used, sold or shipped
    since."""
    state, member, name = context.state, context.organization, quantity.item_class
    if context.rule.effect != "observe" or context.action.parent or not is_class(name):
        return False
    found = [it for each in HANDED_OVER if (it := HOLDING.get(state, name, ended(member, each)))]
    had = balance_at(context.card(member, name), context.at_ms).stock
    used = sum([millionths(it.amount) for it in found if it.amount])
    is_used = any(it.pieces for it in found) or 0 < had <= used
    trip_ms = TRIP_MS if is_transport(context.action) else 0
    loose = bool(trip_ms) or not _is_logged(context, quantity)
    receivers = receivers_since(
        context, member, name, context.found_ms, loose=loose, trip_ms=trip_ms
    )
    return is_used or any(receivers)


def _can_take(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if a write-off or packing can take its goods like any other event: from cases,
    deliveries or the stock at its time. Otherwise, it may mean goods that have been shipped."""
    action, member, lot = context.action, context.organization, quantity.item_class
    if any(context.container(each).contents for each in context.named()):
        return False  # The quantity may only describe those contents.
    places = (containers_at(context.state, lot, it) for it in (member, incoming(member)))
    sealed = 0  # These goods cannot be unpacked, because they would lose their containers' holds.
    for item, count in islice(chain(*places), DRAWS_MAX):
        if (found := custody_of(context.state, item)) and found.holds & ~HELD_BY_EVENT:
            sealed += count
    if action.may_wait and not action.items and context.rule.status == "destroyed" and not sealed:
        return True  # Destroyed goods reach no one, so the event can wait for their return.
    had = past_stock(context.card(member, lot), action.event_time_ms)
    return (
        millionths(quantity.amount) <= max(had, within_reach(context.state, lot, member)) - sealed
    )


def leaving_quarantine(context: EventContext) -> Leaving:
    """Returns the lots that a shipping or receiving event moves out of quarantined stock."""
    is_moving = context.rule.effect in {"ship", "receive", "accept"}
    return quarantined_sources(context) if is_moving else {}


def quarantined_sources(context: EventContext) -> Leaving:
    """Returns the lots that the current event takes from a member's quarantined stock. Only a
    quarantine of the member's whole stock of the lot counts."""
    found: Leaving = {}
    for lot, location in context.moves.sources():
        member, receiver, status = parts_of(location)
        if status == "active" and has_quarantined(context.state, member, lot):
            known = UNMATCHED.get(context.state, lot, member)
            is_delivery = receiver or context.action.receiver
            if is_delivery and precedes_quarantine(context.state, member, lot, context.at_ms):
                continue  # If the goods were still on their way by then, their receipt holds them.
            is_loose = not (context.action.items or context.action.parent)
            if known and receiver and is_loose and has_only_returns(context, member, receiver, lot):
                continue  # These goods already have their part of the reports' holds.
            if known and location != member:
                _await_match(context, member)
            is_marked = context.ships_held and context.rule.effect != "finish"
            if context.verdict != "hold" and not context.action.vouched:
                is_marked = context.excursion  # The word `returned` alone reports no problem.
            if known is None or lot in found or is_marked:
                found[lot] = context.at_ms, None
            else:
                first = min(known.lines, key=lambda it: it.at_ms)
                found[lot] = max(context.at_ms, first.at_ms), first.caused_by
    return found


def _await_match(context: EventContext, sender: str) -> None:
    """Has a receipt of items wait while their sender has unmatched reports, because the items
    would keep the hold even once those are matched."""
    may_wait = context.action.may_wait and context.verdict != "hold"
    for item in context.named() if may_wait else ():
        last, _ = context.timeline.locate(item, context.at_ms)
        if last and last.is_underway and last.member == sender and not context.known(item).holds:
            raise Rejected("supply.overtaken", "event_time_ms")


def hold_lots(context: EventContext, lots: Leaving) -> None:
    """Quarantines the event's goods that belong to `lots`. The caller passes the lots that are
    leaving a member's quarantined stock, so that the goods stay on hold after they move."""
    if lots:
        _apply(context, lots, holds=True)


class WriteOffs:
    """Suspends the holds of write-offs that happened after an event and report no defect, so that
    they neither block it nor pass to what it unpacks."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._timeline = Timeline(context.state)  # The event keeps its own reads.
        self._contents: dict[str, tuple[Content, ...]] = {}

    def suspend(self) -> None:
        """Lifts those holds from the event's items, their containers and their contents."""
        context, action = self._context, self._context.action
        if not action.binding or action.declares_error or action.despite_hold or action.vouched:
            return
        if context.rule.effect == "commission":
            return
        is_checked = not (context.rule.held or context.onsets.passes_contents or context.ships_held)
        try:
            for item in dict.fromkeys(context.named()):
                entry = item_of(context.state, item)
                if entry is None or not (entry.holds or entry.contains or entry.packed):
                    continue
                is_filled = context.rule.effect == "pack" and item == action.parent
                self._lift(item, with_contents=is_checked and not is_filled)
                # An emptied container's items still point to it, so the chain can be any length.
                for _ in range(NESTED_LEVELS_MAX):
                    if entry.packed is None:
                        break
                    self._lift(entry.packed.container, with_contents=False)
                    entry = context.known(entry.packed.container)
        except Rejected as rejection:
            if rejection.code != "supply.overtaken":  # If the reads run out, the other holds stay.
                raise

    def _lift(self, item: str, *, with_contents: bool) -> None:
        context, state = self._context, self._context.state
        if (entry := item_of(state, item)) is None:
            return
        is_only_hold = entry.holds & HELD_BY_EVENT == HELD_BY_WRITE_OFF
        later = self._timeline.after(item, context.at_ms) if is_only_hold else ()
        recent = (it for it in later if context.now_ms <= it.recorded_ms + LATE_MS)
        deferrals = (
            self._timeline.deferrals(item, context.at_ms, context.now_ms) if is_only_hold else {}
        )
        # No alert would show that another member has used a pack that its sender has written off.
        is_deferred = {it.organization for it in deferrals.values()} == {context.organization}
        if is_deferred or any(it.status == "destroyed" for it in recent):
            lift_hold(state, item, HELD_BY_WRITE_OFF)
            self._contents[item] = context.container(item).contents
            if context.hands_over:  # Unless it comes back, one of the two was a copy.
                context.watch(item)
        if not (with_contents and entry.contains and context.container(item).held):
            return
        assert state.meter is not None, "only events suspend holds"
        for each in self._timeline.packed_before(item, context.now_ms):
            state.meter.spend(1)
            if (packed := context.known(each).packed) and packed.container == item:
                self._lift(each, with_contents=True)
                if context.known(each).holds or context.container(each).held:
                    return  # This hold blocks the container, whatever else is inside.

    def restore(self) -> None:
        """Puts the holds back. A change in their packs raises an alert, as it may hide a copy."""
        context = self._context
        for item, before in self._contents.items():
            place_hold(context.state, item, HELD_BY_WRITE_OFF)
            left = set(context.container(item).contents)
            changed = tuple([it for it in before if it not in left])
            context.revived[context.organization].add(changed)


def apply_verdict(context: EventContext) -> None:
    """Places or lifts the quality hold that an event implies, on the organization's goods."""
    if context.verdict is not None:
        _apply(context, None, holds=context.verdict == "hold")


def _apply(context: EventContext, lots: Leaving | None, *, holds: bool) -> None:
    """Puts the event's goods on quality hold if `holds` is true, and otherwise releases them. If
    `lots` is given, only goods of those lots are affected, and the hold is recorded as a quarantine
    by their custodian."""
    if not (lots and context.verdict == "hold"):
        _apply_to_amounts(context, lots, holds=holds)
    # An exported item keeps its hold, because it can come back.
    status = "exported" if is_export(context.action) else "active"
    returned = set(context.passed if holds_after_return(context.action) else ())
    is_used = context.rule.effect in {"finish", "use"} and not returned
    passed = {it for it in context.passed if is_used and not is_only_held(context, it)}
    transforms = context.rule.effect == "transform"
    for item in names_in(context.action.outputs) if transforms else context.named():
        found = custody_of(context.state, item)
        if found is None or found.status not in {status, "active" if item in returned else status}:
            continue
        around = context.timeline.locate(item, context.at_ms)[1] if passed else ()
        if any(it in passed for it in (item, *around)):
            continue  # The item has come back since this event.
        bit = HELD_BY_CUSTODIAN if lots else _flag_for(context, item)
        is_held = found.entry.holds & bit == bit if holds else bool(found.entry.holds & bit)
        if is_held == holds or not may_hold(context.state, found.outer, context.organization):
            continue
        # Neither side of a shipment may lift what the other has reported, and a late release says
        # nothing about what was found after it.
        if is_held and (found.shipment is not None or has_later_problem(context, item)):
            continue
        if lots and not any(each in lots for each in classes_in(context.state, item, found.entry)):
            continue
        context.touch_containers(found.containers)
        if is_held:
            lift_hold(context.state, item, bit)
        elif lots or not _yield_to_release(context, item):
            place_hold(context.state, item, bit)


def _flag_for(context: EventContext, item: str) -> int:
    """Returns the flag of the hold that the event places on `item`, or lifts."""
    remark = REMARK.get(context.state, context.number, item) if context.rule.is_write_off else None
    is_missing = remark and remark.is_deferred and not is_defect_write_off(context.action)
    return HELD_BY_WRITE_OFF if is_missing or context.rule.status == "destroyed" else HELD_BY_EVENT


def is_only_held(context: EventContext, item: str) -> bool:
    """Returns True if a write-off has only put `item` on hold, as it does a full container."""
    remark = REMARK.get(context.state, context.number, item)
    return remark is not None and remark.kind == "held"


def _yield_to_release(context: EventContext, item: str) -> bool:
    """Returns True if the event is a late report about an item that has been released since. Its
    member then gets an alert, because a slow clock must not hide damage silently."""
    entry = context.known(item)
    is_back = holds_after_return(context.action) and context.timeline.after(item, context.at_ms)
    if entry.dated_ms <= context.at_ms or not (context.rule.effect in _SIGHTINGS or is_back):
        return False
    if (released_ms := first_release_ms(context, item, context.at_ms)) == NEVER:
        return False
    last, _ = long_timeline(context.state).locate(item, released_ms)
    if last is not None and last.is_underway:
        return False
    for name in classes_in(context.state, item, entry) or (item,):
        alert_corrected(context, context.organization, name, is_loss=False)
    return True


def first_release_ms(context: EventContext, item: str, since_ms: int) -> int:
    """Returns when the member first released `item` after `since_ms`, or `NEVER`. Another member's
    release does not count, because that member did not know of the problem."""
    dated = answered_ms if context.verdict == "hold" else time_of
    own = (
        it for it in events_of(context.state, item) or () if it.organization == context.organization
    )
    return min(
        (time_of(it) for it in own if is_release(it) and dated(it) > since_ms), default=NEVER
    )


def has_later_problem(context: EventContext, item: str) -> bool:
    """Returns True if a problem with `item` was, or may have been, found after the event."""
    # The write-off of a vial's remainder says nothing about its earlier uses.
    ending = "finish" if context.has_ended(item) else None
    if not context.timeline.has_later(item, context.at_ms, lambda it: it.reports_problem):
        return False
    events = events_of(context.state, item)
    later = (it for it in events or () if it.reports_problem and time_of(it) > context.at_ms)
    return events is None or any(rule_of(it).effect != ending for it in later)


def _apply_to_amounts(context: EventContext, lots: Leaving | None, *, holds: bool) -> None:
    """Puts the event's unpacked goods without serial numbers on quality hold, or releases them if
    `holds` is false. If `lots` is given, only goods of those lots are affected."""
    action, effect, location = context.action, context.rule.effect, context.organization
    if action.parent is not None or effect in {"finish", "use"}:
        # The amounts are either used up, or in a container whose verdict they inherit.
        return
    is_back_with_sender = effect == "void" and action.shipper not in {None, location}
    if is_back_with_sender or not (holds or releases_amounts(context)):
        return
    if effect == "ship":
        receiver = action.receiver
        if not (holds and lots):
            return  # `ship` places its own hold, and those of other shipments must stay.
        location = in_transit(location, receiver) if receiver else ended(location, "exported")
    amounts = Tally()
    for each in action.output_quantities if effect == "transform" else action.quantities:
        if _is_affected(context, each.item_class, lots):
            amounts.add_amount(each.item_class, each.amount)
    if not holds:
        _release(context, amounts)
    elif lots:
        for lot, count in amounts.amounts.items():
            context.moves.hold(context.goods(lot, count), location, *lots[lot])
    else:
        _hold_own(context, amounts)
    context.settle()


def releases_amounts(context: EventContext) -> bool:
    """Returns True if an event lifts the hold on its quantities. Approving new or moving goods
    says nothing about other goods of the lot that are on hold."""
    is_at_rest = context.rule.effect == "observe" and not is_transport(context.action)
    return context.verdict == "release" and is_at_rest


def _hold_own(context: EventContext, amounts: Tally) -> None:
    """Holds `amounts` of the member's stock. If the event is overdue, no known release can end
    that hold, but recent returns still take it."""
    member, at_ms, recent_ms = context.organization, context.at_ms, context.now_ms - LATE_MS
    if at_ms >= recent_ms:
        _hold_as_of(context, member, amounts, at_ms)
        return
    for lot, count in amounts.amounts.items():
        log, goods = HoldLog(context.state, lot, member), context.goods(lot, count)
        if log.last_ms > log.settled_ms and log.last_ms >= recent_ms:
            _hold_as_of(context, member, goods, max(at_ms, log.settled_ms))
        else:
            context.moves.hold(goods, member, at_ms)


def _is_affected(context: EventContext, lot: str, lots: Leaving | None) -> bool:
    if lot in context.unmatched or lots is None:
        return lot not in context.unmatched
    # A return has already taken its part of the unmatched reports, which cause provisional holds.
    return lot in lots and not (context.returned_to and lots[lot][1])
