"""Stock cards: a member's latest movements of a lot without serial numbers, in event time order.

Two rules depend on when things happened, not on when they were reported. A count overrides all
earlier movements, and an administration uses goods that were dispensed earlier before it uses
stock. Each event therefore adds a line to the card, and the stock is corrected to the card's
balance. An error declaration has the time of its event, so their lines cancel out. All quantities
are in millionths of the lot's unit.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import LOT
from ledger.schema.stock import (
    CARD,
    CARD_LINES_MAX,
    COUNTS_MAX,
    HOLD_LOG,
    Balance,
    CardEntry,
    CardLine,
    Draw,
)
from ledger.schema.supply_fields import Status
from ledger.state import EntryReader, Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import NOWHERE, Moves, ask_for_count, ended, loose_at

_BLANK: Final = CardEntry(Balance(0, 0, 0, 0, 0, None), (), 0, 0)
_KEPT: Final[tuple[Status, ...]] = (
    *("dispensed", "administered", "destroyed", "decommissioned", "consumed"),
)
"""The final statuses of goods that a member has not passed on to another company."""


def card_of(state: EntryReader, member: str, lot: str) -> CardEntry:
    return CARD.get(state, member, lot) or _BLANK


def doubted_ms(card: CardEntry) -> int:
    """Returns the latest time for which a card awaits goods that no event has brought, or 0."""
    balance = balance_of(card.opening, card.lines)
    is_overdrawn = card.unverified and balance.stock < balance.packed
    times = (it.at_ms for it in card.lines if it.awaited or (is_overdrawn and it.counted is None))
    resent = (it.until_ms for it in card.voidings)
    loans = (it.at_ms for it in card.loans)
    return max([_unclear_voiding_ms(card, balance), *times, *resent, *loans])


def _unclear_voiding_ms(card: CardEntry, balance: Balance) -> int:
    """Returns the time of a voiding whose goods may explain why the latest count differed from the
    card, or 0. A voiding does not say whether its goods never left, or came back after that count.
    """
    if (counted_ms := balance.counted_ms) is None:
        return 0
    later = [it for it in card.lines if it.voided and it.at_ms > counted_ms]
    if sum([it.voided for it in later]) <= 0:
        return 0
    if before := [it for it in card.lines if it.at_ms <= counted_ms]:
        expected = balance_of(card.opening, [*before[:-1], replace(before[-1], counts=())])
        if expected.stock == before[-1].counted:
            return 0
    return later[-1].at_ms


def departed_ms(card: CardEntry) -> int:
    """Returns when goods last left the stock inside a container, after a draw, or 0."""
    drawn = Counter[int]()
    for draw in card.draws:
        if draw.container is not None:
            drawn[draw.at_ms] += draw.count
    since_ms = min((it.at_ms for it in card.draws), default=0)
    later = (it for it in card.lines if since_ms and it.at_ms >= since_ms)
    left = (it for it in later if max(it.change, it.packed + drawn[it.at_ms]) < it.carried)
    return max((it.at_ms for it in left), default=0)


def balance_of(opening: Balance, lines: Iterable[CardLine]) -> Balance:
    """Returns the balance after `lines`."""
    stock, packed, ward, drawn = opening.stock, opening.packed, opening.ward, opening.drawn
    at_ms, counted_ms = opening.at_ms, opening.counted_ms
    for line in lines:
        packed += line.packed
        ward = max(ward + line.dispensed, 0)
        part = max(min(ward, line.administered), -drawn)
        ward, drawn, at_ms = ward - part, drawn + part, max(at_ms, line.at_ms)
        if counted_ms is None or line.at_ms > counted_ms:
            stock += line.change + part
            if line.counted is not None:
                stock, counted_ms = line.counted, line.at_ms
    return Balance(stock, packed, ward, drawn, at_ms, counted_ms)


def balance_at(card: CardEntry, at_ms: int) -> Balance:
    return balance_of(card.opening, [each for each in card.lines if each.at_ms <= at_ms])


def unpacked_at(card: CardEntry, at_ms: int) -> int:
    """Returns the unpacked stock at `at_ms`, or -1 if the card does not reach back that far."""
    then = balance_at(card, at_ms)
    return min(then.stock - then.packed, LOT_MILLIONTHS_MAX) if at_ms > card.opening.at_ms else -1


def last_surplus(card: CardEntry) -> tuple[int, int]:
    """Returns the time of the latest count that found too much, and that surplus, or zeros."""
    balance, found = card.opening, (0, 0)
    for line in card.lines:
        if line.counted is not None:
            expected = balance_of(balance, [replace(line, counts=())]).stock
            if line.counted > expected:
                found = line.at_ms, line.counted - expected
        balance = balance_of(balance, [line])
    return found


def with_line(card: CardEntry, new: CardLine) -> CardEntry:
    """Returns `card` with the movements of `new`, added to any that have the same time."""
    lines = {each.at_ms: each for each in card.lines}
    old = lines.get(new.at_ms, CardLine(new.at_ms))
    lines[new.at_ms] = CardLine(
        new.at_ms,
        old.change + new.change,
        old.dispensed + new.dispensed,
        old.administered + new.administered,
        old.implied + new.implied,
        (*old.counts, *new.counts)[-COUNTS_MAX:],
        old.packed + new.packed,
        old.carried + new.carried,
        old.awaited + new.awaited,
        min((it.shipped_ms for it in (old, new) if it.shipped_ms is not None), default=None),
        old.issued + new.issued,
        old.voided + new.voided,
    )
    return replace(card, lines=tuple([lines[at_ms] for at_ms in sorted(lines)]))


def without_draw(card: CardEntry, draw: Draw, count: int) -> CardEntry:
    """Returns `card` with `count` less of `draw`, if it still has that draw."""
    if draw not in card.draws:
        return card
    at, rest = card.draws.index(draw), replace(draw, count=draw.count - count)
    draws = (*card.draws[:at], *([rest] if rest.count else []), *card.draws[at + 1 :])
    return replace(card, draws=draws)


def with_confirmation(card: CardEntry, at_ms: int, parts: Mapping[int, int]) -> CardEntry:
    """Returns `card` with implied arrivals of unpacked goods moved to `at_ms`, the time of their
    receipt. `parts` has their amounts by time."""
    lines, moved, shippings = [], 0, []
    for line in card.lines:
        part = min(parts.get(line.at_ms, 0), line.implied)
        lines.append(replace(line, change=line.change - part, implied=line.implied - part))
        moved += part
        if part and line.shipped_ms is not None:
            shippings.append(line.shipped_ms)
    receipt = CardLine(at_ms, moved, shipped_ms=min(shippings, default=None))
    return with_line(replace(card, lines=tuple(lines)), receipt)


def with_receipt(card: CardEntry, at_ms: int, count: int, since_ms: int = 0) -> CardEntry:
    """Returns `card` with up to `count` of the implied arrivals in containers since `since_ms`
    moved to `at_ms`, the time at which the containers really arrived."""
    lines, moved = [], 0
    # An earlier event may have drawn on this delivery because its own was still missing.
    for line in sorted(card.lines, key=lambda each: each.at_ms <= at_ms):
        part = min(line.carried, count - moved) if line.at_ms >= since_ms else 0
        rest = replace(line, carried=line.carried - part, packed=line.packed - part)
        lines.append(replace(rest, change=line.change - part))
        moved += part
    return with_line(replace(card, lines=tuple(lines)), CardLine(at_ms, moved, packed=moved))


def underway(card: CardEntry, at_ms: int) -> dict[int, int]:
    """Returns the amounts, by time, that later receipts took from shipments sent by `at_ms`. These
    may belong to an earlier receipt, if the later ones' own shippings are still missing."""
    return {
        it.at_ms: max(it.change - it.packed - it.implied, 0)
        for it in card.lines
        if it.shipped_ms is not None and it.shipped_ms <= at_ms < it.at_ms
    }


def changed_since(old: CardEntry, new: CardEntry) -> int | None:
    """Returns the time of the first line of `new` that differs from `old`, if there is one."""
    pairs = zip_longest(old.lines, new.lines)
    return next((line.at_ms for was, line in pairs if line != was), None)


def unpacked_levels(card: CardEntry) -> dict[int, int]:
    """Returns the unpacked stock after each line, by time. It is negative while overdrawn."""
    balance, levels = card.opening, {}
    for line in card.lines:
        balance = balance_of(balance, [line])
        levels[line.at_ms] = balance.stock - balance.packed
    return levels


def dispensed_after(card: CardEntry, at_ms: int) -> int:
    """Returns how much of what the wards have was not dispensed until after `at_ms`."""
    count = 0
    for line in [it for it in card.lines if it.at_ms > at_ms]:
        count = max(count + line.dispensed, 0)
    return count


def past_stock(card: CardEntry, at_ms: int) -> int:
    """Returns the most stock that there can have been at `at_ms`, apart from what was packed just
    then. Returns -1 if the card has no later lines or does not reach back that far."""
    later = [each for each in card.lines if each.at_ms > at_ms]
    if not later or at_ms <= card.opening.at_ms:
        return -1
    # A later receipt may have drawn on an earlier delivery, because its own was still missing.
    received = sum([max(each.change, each.implied + each.carried) for each in later])
    before, after = balance_at(card, at_ms - 1), balance_at(card, at_ms)
    return after.stock - after.packed + max(min(before.packed, after.packed), 0) + received


def credit(state: EntryReader, member: str, lot: str, card: CardEntry, at_ms: int) -> int:
    """Returns how much more a late event could have taken at `at_ms`. The result is negative if it
    has taken too much, or is not late."""
    had = past_stock(card, at_ms)
    if at_ms > card.opening.at_ms and any(it.change > 0 for it in card.lines if it.at_ms > at_ms):
        # A later return may have taken what an earlier one, which is still waiting, needs.
        places = (ended(member, "dispensed"), ended(member, "exported"))
        had += sum([Moves().after(state, lot, place)[0] for place in places])
    return had


def peak_stock(card: CardEntry) -> int:
    """Returns the most stock that the card shows at any time."""
    balance, peak = card.opening, card.opening.stock
    for line in card.lines:
        arrived = balance.stock + line.implied + line.carried
        balance = balance_of(balance, [line])
        peak = max(peak, arrived, balance.stock, balance.stock - balance.packed)
    # Implied arrivals may all belong to one delivery.
    return max(peak, sum([it.implied for it in card.lines]))


def kept_by(state: EntryReader, moves: Moves, member: str, lot: str) -> int:
    """Returns how much of a lot a member has, or has used or written off itself, after `moves`."""
    places = (member, *(ended(member, status) for status in _KEPT))
    return sum([moves.after(state, lot, place)[0] for place in places])


def voided_after(card: CardEntry, at_ms: int) -> list[int]:
    """Returns the times of the later voidings, whose goods are dated back to their shippings."""
    lines = (it for it in card.lines if it.at_ms > at_ms)
    return [it.at_ms for it in lines if it.shipped_ms is not None and it.change <= 0]


def held_surplus(state: EntryReader, member: str, lot: str) -> int:
    """Returns how much of a member's unpacked stock its card does not show. Those goods only carry
    the hold of a voiding, because an earlier event has taken the real ones."""
    if HOLD_LOG.get(state, lot, member) is None:
        return 0
    card, (count, loose) = card_of(state, member, lot), Moves().after(state, lot, member)
    return max(min(count - balance_of(card.opening, card.lines).stock, loose), 0)


def post(  # noqa: PLR0913 - the options are keywords
    state: Overlay,
    moves: Moves,
    member: str,
    lot: str,
    card: CardEntry,
    *,
    may_overdraw: bool,
    passed: Collection[int],
    may_refill: bool,
) -> int:
    """Saves a changed `card`, and adds to `moves` whatever brings the stock to its balance. If the
    moves `may_overdraw` the unpacked stock, the shortfall is unverified until goods come in. So are
    the goods that they take from the voidings at the times `passed`, whose holds stay in place.
    With `may_refill`, so are any stand-ins. Returns the member's unverified amount."""
    old, entry = card_of(state, member, lot), LOT.get(state, lot)
    assert entry is not None, "a stocked lot is missing from the state"
    balance, unit = balance_of(card.opening, card.lines), entry.unit or ""
    # Ward stock stays `dispensed` when it is administered, because it may be in a container.
    drawn = balance.drawn - balance_of(old.opening, old.lines).drawn
    moves.shift(lot, drawn, unit, ended(member, "administered"), member)

    written_off, (count, loose) = ended(member, "decommissioned"), moves.after(state, lot, member)
    gain = balance.stock - count
    if loose < 0 and may_overdraw:
        gain = max(gain, -loose)
    left, standing = max(loose + gain, 0), held_surplus(state, member, lot)
    if (standing or passed) and (log := HoldLog(state, lot, member)).held() > left:
        stay = standing if may_refill else min(standing, max(loose - left, 0))
        if (kept := min(log.held() - left, log.held_for(passed) + stay)) > 0:
            gain, standing = left + kept - loose, 0
    if gain > 0:
        there = min(loose_at(state, lot, written_off), moves.after(state, lot, written_off)[1])
        found = min(gain, card.lost, max(there, 0))
        surplus = gain - found
    else:
        # The loss of goods that are still packed waits until they are unpacked.
        loss = min(-gain, max(loose, 0 if may_overdraw else standing))
        surplus = -min(loss, card.unverified)
        found = -loss - surplus
    moves.shift(lot, found, unit, written_off, member)
    moves.shift(lot, surplus, unit, NOWHERE, member)

    unverified = card.unverified + surplus
    if unverified and kept_by(state, moves, member, lot) > LOT_MILLIONTHS_MAX:
        raise Rejected("supply.amount_too_large", "quantities")
    opening = balance_of(card.opening, card.lines[:-CARD_LINES_MAX])
    draws = tuple([each for each in card.draws if each.at_ms > opening.at_ms])
    dropped = [each.at_ms for each in card.draws if each.at_ms <= opening.at_ms]
    forgotten_ms = max([card.forgotten_ms, *dropped])
    loans = tuple([each for each in card.loans if each.at_ms > opening.at_ms])
    voidings = tuple([each for each in card.voidings if each.until_ms > opening.at_ms])
    is_dropped = (loans, voidings) != (card.loans, card.voidings)
    is_awaited = any(it.awaited for it in card.lines[:-CARD_LINES_MAX])
    if is_dropped or is_awaited or _is_out_of_reach(state, moves, member, lot, card):
        ask_for_count(state, member, lot, opening.at_ms)  # The doubt outlasts its line.
    card = CardEntry(
        opening,
        card.lines[-CARD_LINES_MAX:],
        card.lost - found,
        unverified,
        card.barred,
        draws,
        loans,
        forgotten_ms,
        voidings,
        card.substituted,
    )
    _check_range(card)
    if gain > 0 or departed_ms(card) or _unclear_voiding_ms(card, balance):
        ask_for_count(state, member, lot, 0)
    CARD.put(state, member, lot, entry=card)
    return unverified


def _is_out_of_reach(
    state: EntryReader, moves: Moves, member: str, lot: str, card: CardEntry
) -> bool:
    """Returns True if a dispensing or dose is older than all other lines of `card`, and the lines
    that it would have to be matched with may be gone."""
    line = card.lines[0] if card.lines else None
    if line is None or line.at_ms > card.opening.at_ms:
        return False
    # Only the doses that no dispensing has matched count as `administered`.
    unmatched, _ = moves.after(state, lot, ended(member, "administered"))
    dispensed, _ = moves.after(state, lot, ended(member, "dispensed"))
    return bool((line.dispensed and unmatched) or (line.administered and dispensed))


def check_surplus(
    state: EntryReader, moves: Moves, member: str, lot: str, at_ms: int, *, is_late: bool
) -> None:
    """Rejects a member's own event after `post` if the unverified goods that the member has kept,
    or those that it has passed on, exceed the whole lot."""
    card, entry = card_of(state, member, lot), LOT.get(state, lot)
    kept = kept_by(state, moves, member, lot)
    whole = 0 if entry is None or entry.amount is None else millionths(entry.amount)
    if is_late and balance_at(card, at_ms).stock <= whole:
        # Each line can be one more round trip whose return is still missing.
        whole = min(whole * len(card.lines), LOT_MILLIONTHS_MAX)
    if max(min(card.unverified, kept), card.unverified - kept) > whole:
        raise Rejected("supply.unverified", "quantities")


def _check_range(card: CardEntry) -> None:
    """Rejects sums that would overflow, which goods that go back and forth can build up."""
    sums = [
        card.lost,
        card.opening.stock,
        card.opening.packed,
        card.opening.ward,
        card.opening.drawn,
    ]
    for line in card.lines:
        sums += (line.change, line.dispensed, line.administered, line.implied)
        sums += (line.packed, line.carried, line.awaited, line.issued)
    if max(map(abs, sums)) > 4 * LOT_MILLIONTHS_MAX:
        raise Rejected("supply.amount_too_large", "quantities")
