"""Corrects what a tote left with a customer or a ward, after a late event (ADR 0076).

A tote that is refilled after its sale or dispensing came back empty, unless a return lies in
between. Any of these three events can arrive last, and change what the others mean.
"""

from collections import Counter
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from ledger.authority import organization_of
from ledger.schema.goods import EMPTIED, ITEM, SETTLED, EmptiedEntry, SettledEntry
from ledger.schema.stock import DoseLine, Filling
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.state import Overlay
from ledger.supply.custody import item_of
from ledger.supply.events.event_context import DISPENSER_ROLES, EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.steps import RETURNED, USED, WARD
from ledger.supply.events.vials import is_ward_pack
from ledger.supply.holdings import note_doses
from ledger.supply.late import fillings
from ledger.supply.late.arranging import Late
from ledger.supply.late.handovers import add_contents
from ledger.supply.late.relocating import ITEM_COST, Place, overtaken, relocate
from ledger.supply.late.settling import settle_item
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, LOOK_BACK_MAX, Move, Timeline
from ledger.supply.usage import PIECE


def rearrange(context: EventContext) -> None:
    """Moves the old contents of totes whose refills the stored event has given another meaning."""
    before = context.timeline_before
    is_returned = context.action.disposition == RETURNED
    is_return = context.rule.effect == "receive" and (is_returned or not context.action.vouched)
    for tote in (totes := [it for it in context.unsettled if context.known(it).contains]):
        was, now = before.refills(tote), context.timeline.refills(tote)
        for refill, ending in was.items():
            if is_return and ending not in now.values():
                _bring_back(context, tote, ending, refill)
                # The totes inside came back with their contents too.
                inside = context.timeline.contents(tote, ending.at_ms, lambda it: it.contains)
                totes += [it for it in inside or () if it not in totes]
        for refill, ending in now.items():
            is_done = refill.number == context.number and _emptied_by(context, tote, refill)
            if not is_done and ending not in was.values():
                _leave_behind(context, tote, ending, refill)
        if is_return and is_returned and tote in context.named():
            _close_again(context, tote)
            _restock_dosed(context, tote)


def _restock_dosed(context: EventContext, case: str, levels: int = NESTED_LEVELS_MAX) -> None:
    """Restocks the packs that the event returns from a ward inside a case, if their later partial
    doses have left them on that ward."""
    timeline, member, at_ms = context.timeline, context.organization, context.at_ms
    if not levels or context.container(case).ahead_ms <= at_ms:
        return
    for item in timeline.contents(case, at_ms, lambda it: bool(it.contains or it.uses)) or ():
        later = timeline.after(item, at_ms)
        if later and all(it.rule.is_ward_dose for it in later) and is_ward_pack(context, item):
            was, _ = context.timeline_before.locate(item, context.now_ms)
            now, _ = timeline.locate(item, context.now_ms)
            if was and now and (was.status, now.status) == ("dispensed", "active"):
                relocate(context, item, Place(member, status="dispensed"), Place(member))
                settled = SettledEntry(item, member, None, None, rearranged=True)
                SETTLED.put(context.state, context.number, item, entry=settled)
        _restock_dosed(context, item, levels - 1)


def _close_again(context: EventContext, case: str) -> None:
    """Puts the items back into a case that the event returns from a ward, if the ledger has opened
    it for a later return."""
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
    later = (it for item in items for it in timeline.after(item, context.at_ms))
    may_add = may_add or (context.rule.effect == "pack" and any(it.is_return for it in later))
    cases = _cases_for_wards(context, items)
    items |= cases
    if not (may_add or cases or any(custody(context, it).outer.uses for it in items)):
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
            if not uses and entry.status not in USED:
                context.tally(item, entry, context.revived[custody(context, item).custodian])
        if entry.contains and (real or refuted or item in cases):
            since_ms = context.at_ms - (item in cases)  # The event may have emptied it too.
            inside = [it for it in timeline.contents_since(item, since_ms) if it not in items]
            items |= dict.fromkeys(inside)
            queue += inside
            if item in cases:
                cases |= dict.fromkeys(it for it in inside if context.known(it).contains)


def _cases_for_wards(context: EventContext, items: Collection[str]) -> dict[str, None]:
    """Returns the cases that a late event may have taken off a pallet, or a reversal may have left
    on it, before the pallet went to a ward. `items` are those that the event has settled."""
    timeline, at_ms = context.timeline, context.at_ms
    cases = list(items) if context.is_late else []
    if context.action.declares_error:
        # Only a late pick can have removed uses, and its reversal settles the picked items.
        cases += (*items, *(it for item in items for it in timeline.locate(item, at_ms - 1)[1]))
    return {
        case: None
        for case in dict.fromkeys(cases)
        if context.known(case).contains
        for pallet in timeline.locate(case, at_ms - 1)[1]
        if any(it.status == "dispensed" for it in timeline.after(pallet, at_ms))
    }


def recount_doses(context: EventContext, before: Overlay) -> None:
    """Corrects which packs a ward has named while they were active, so that they count as dispensed
    by lot (`DoseLine`). The stored event may have changed which of them were on a ward."""
    old, changes = Timeline(before), Counter[tuple[str, str, int]]()
    late = dict.fromkeys((*context.unsettled, *context.passed, *context.watched))
    for item, lot in _ward_packs(context, late):
        for timeline, sign in ((old, -1), (context.timeline, 1)):
            for move in _identifications(timeline, item, context.at_ms):
                changes[move.member, lot, move.at_ms] += sign
    for item in late:
        if (entry := item_of(context.state, item)) is None or entry.status != "administered":
            continue
        dose, _ = context.timeline.since_applied(item)
        if dose is None or dose.status != "administered" or dose.at_ms < context.at_ms:
            continue
        was, real = (it.locate(item, dose.at_ms - 1)[0] for it in (old, context.timeline))
        assumed = context.before if dose.number == context.number else was.status if was else None
        if assumed and real and (assumed == "dispensed") != (real.status == "dispensed"):
            goods, sign = Tally(), -1 if real.status == "dispensed" else 1
            context.tally(item, entry, goods)
            for lot, pieces in goods.pieces.items():
                changes[dose.member, lot, dose.at_ms] += sign * pieces
    changed = {key: pieces for key, pieces in changes.items() if pieces}
    context.check_lots(len(changed))
    for (member, lot, at_ms), pieces in changed.items():
        note_doses(context.request, member, lot, DoseLine(at_ms, named_administered=pieces * PIECE))


def _ward_packs(context: EventContext, late: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yields (pack, lot) for the packs whose `_identifications` the event may have changed."""
    action, state = context.action, context.state
    is_from_ward = action.binding and (context.is_on_ward or action.disposition == RETURNED)
    items = dict.fromkeys((*late, *(context.named() if is_from_ward else ())))
    if items and organization_of(state, context.organization).role in DISPENSER_ROLES:
        for item in items:
            if (entry := item_of(state, item)) is None or not entry.lot or entry.contains:
                continue
            # This spares most late events a second reading of the pack's history.
            if is_from_ward or any(_ward_moves(context.timeline, item, context.at_ms)):
                yield item, entry.lot


def _ward_moves(timeline: Timeline, item: str, since_ms: int) -> Iterator[Move]:
    """Yields the moves from `since_ms` on that may be a ward's return, write-off or compounding."""
    for move in timeline.after(item, since_ms - 1):
        is_used = move.status != "active" and WARD in timeline.events(item)[move.number].conditions
        if is_used or (move.is_return and not move.is_intake):
            yield move


def _identifications(timeline: Timeline, item: str, since_ms: int) -> Iterator[Move]:
    """Yields those `_ward_moves` before which the pack seemed to be in stock. It must then have
    gone to the ward by lot, unless it had just come back, which several events may report."""
    for move in _ward_moves(timeline, item, since_ms):
        last, around = timeline.locate(item, move.at_ms - 1)
        if last is None or last.is_underway or last.is_return or last.effect == "void":
            continue
        is_listed = any(move.number in timeline.events(it) for it in around) and move.is_return
        if (last.holder, last.status) == (move.member, "active") and not is_listed:
            yield move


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
        if is_gone and not any(each.is_applied and not each.is_filling for each in later):
            relocate(context, item, Place(member, status=ending.status), Place(member))
            settle_item(context, item)
        elif context.is_named(item):  # The event has restocked it beside the tote.
            context.unsettled[item] = None
    add_contents(context, tote, context.at_ms, items, Tally())
    fillings.restock(context, tote, ending)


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
