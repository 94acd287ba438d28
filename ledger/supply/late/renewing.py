"""Keeps a release that may have meant a withdrawn hold from ending another hold instead.

A member's log remembers the holds that others have placed and withdrawn. If a release, write-off or
return may have meant those, the other holds that it ends are *renewed*, as far as the member had
other goods. Renewals are worked out afresh after each event, so that the order of the member's own
events does not matter. Quantities are in millionths of the lot's unit.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import product, takewhile
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import EVENT
from ledger.schema.stock import CORRECTED, WITHDRAWN_MAX, HoldLine, ShownHold, WithdrawnHolds
from ledger.state import Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.cards import unpacked_levels
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.hold_log import HoldLog, shortages, total
from ledger.supply.holdings import loose_at, save_held
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS

_LINES_PER_WORK: Final = 32


class Renewals:
    """The renewed holds of one member's stock of a lot. `before` is the state before the event."""

    def __init__(self, context: EventContext, before: Overlay, member: str, lot: str) -> None:
        self._context = context
        self._member = member
        self._lot = lot
        self._old = HoldLog(before, lot, member)
        self._log = HoldLog(context.state, lot, member)
        self._imposed_before = self._imposed([*self._old.lines, *self._old.unmatched()])

    def save(self) -> bool:
        """Notes what the event has withdrawn so far, and corrects the renewals. Returns True if
        that changes the log."""
        log, context = self._log, self._context
        placed = [*log.lines, *log.unmatched()]
        withdrawn, imposed = self._withdrawn(placed), self._imposed(placed)
        lines, shown = self._renewed(log.lines, withdrawn), self._shown(imposed)
        # A slow clock can date the release of a hold before that hold, so that it ends another.
        may_mislead = self._member != context.organization or +imposed or log.reports_after(-1)
        if may_mislead and imposed.total() < self._imposed_before.total():
            alert_corrected(context, self._member, self._lot, is_loss=False)
        if is_changed := (lines, withdrawn, shown) != (log.lines, log.withdrawn, log.shown):
            log.renew(lines, withdrawn, shown)
            save_held(context.state, self._lot, self._member, log)
        return is_changed

    def _shown(self, imposed: Counter[HoldLine]) -> tuple[ShownHold, ...]:
        """Returns when the member can first have acted on each of the delivered holds."""
        old, found = self._imposed_before, dict[int, int]()
        # The holds that the event has ended may be the same as its new ones.
        moved = map(self._old.shown_ms, old - imposed)
        new_ms = min([self._log.shown_from(self._context.now_ms), *moved])
        for hold in +imposed:
            if (at_ms := hold.delivered_ms) is not None:
                known_ms = self._old.shown_ms(hold) if old[hold] else new_ms
                # A sender must not get a later time by withdrawing a hold and placing it again.
                again = (it.shown_ms for it in self._old.withdrawn if _is_same_delivery(hold, it))
                found[at_ms] = min(found.get(at_ms, new_ms), known_ms, *again)
        return tuple(ShownHold(*it) for it in sorted(found.items()))

    def _spend(self, work: int) -> None:
        assert self._context.state.meter is not None, "only events renew holds"
        self._context.state.meter.spend(work)

    def added_to(self, lines: list[HoldLine], since_ms: int) -> list[HoldLine]:
        """Returns `lines`, which are replayed after `since_ms`, with their renewals."""
        deferred = [it for it in self._log.unmatched() if (it.delivered_ms or 0) <= since_ms]
        # A renewal that has left with its goods must find others, or else the replay has a gap.
        has_left = _cuts_renewal(self._log.lines, since_ms)
        return self._renewed(lines, self._withdrawn(lines + deferred), must_fit=not has_left)

    def _withdrawn(self, lines: list[HoldLine]) -> tuple[WithdrawnHolds, ...]:
        """Returns all the holds that are withdrawn if the event leaves `lines`."""
        old, new = self._imposed_before, self._imposed(lines)
        lost, gained, found = old - new, new - old, list(self._old.withdrawn)
        self._spend(1 + len(lost))
        for source, target in product(sorted(lost, key=lambda it: bool(it.caused_by)), gained):
            # A hold that has only moved is missing until its new time.
            moved = min(lost[source], gained[target])
            lost[source] -= moved
            gained[target] -= moved
            found += self._missing(source, moved, target.at_ms - 1, lines)
        for hold, index in product(gained, range(len(found))):
            each = found[index]  # The same goods may be on hold again.
            if _is_same_delivery(hold, each) and hold.at_ms <= each.since_ms:
                count = min(each.count, gained[hold])
                found[index] = replace(each, count=each.count - count)
                gained[hold] -= count
        context = self._context
        for hold, count in lost.items():
            found += self._missing(hold, count, context.now_ms, lines)
        if context.action.declares_error and self._member != context.organization:
            # A refusal's hold looks like the member's own.
            count = self._reversed(lines) - self._reversed(self._old.lines)
            found.append(WithdrawnHolds(count, context.at_ms, context.now_ms))
        return _shortened(it for it in found if it.count > 0 and it.since_ms <= it.until_ms)

    def _imposed(self, lines: list[HoldLine]) -> Counter[HoldLine]:
        """Returns the holds that the member has not placed, by their time and cause."""
        found = Counter[HoldLine]()
        own = {None, *(it.caused_by for it in (*self._old.unmatched(), *self._log.unmatched()))}
        for line in (it for it in lines if it.at_ms > self._log.forgotten_ms):
            if line.delivered_ms is not None:
                found[HoldLine(line.at_ms, 0, delivered_ms=line.delivered_ms)] += line.change
            elif line.caused_by not in own:
                found[HoldLine(line.at_ms, 0, caused_by=line.caused_by)] += line.change
        return found

    def _reversed(self, lines: list[HoldLine]) -> int:
        recent = (it for it in lines if it.at_ms >= self._old.last_ms)
        return sum([-it.change for it in recent if it.is_reversal])

    def _missing(
        self, hold: HoldLine, count: int, until_ms: int, lines: list[HoldLine]
    ) -> Iterator[WithdrawnHolds]:
        """Yields the periods in which the member can have known of `count` of a withdrawn hold."""
        since_ms = hold.at_ms
        if count and hold.caused_by and (cause := EVENT.get(self._context.state, hold.caused_by)):
            since_ms = cause.recorded_ms  # Only the ledger tells a member of a provisional hold.
            # A release may come from a slow clock, but not one that the log has before the hold.
            earlier = Counter(takewhile(lambda it: not _has_cause_of(it, hold), self._old.lines))
            for release in (Counter(self._log.releases_of(hold)) - earlier).elements():
                shown = self._old.held_at(release.at_ms - 1, *self._old.unmatched())
                left = total(it for it in lines if it.at_ms < release.at_ms)
                meant = min(count, -release.change, shown - left)
                if meant > 0 and release.at_ms <= min(since_ms - 1, until_ms):
                    yield WithdrawnHolds(meant, release.at_ms, release.at_ms)
                    count -= meant
        if count:
            shown_ms = 0 if hold.delivered_ms is None else self._old.shown_ms(hold)
            yield WithdrawnHolds(count, since_ms, until_ms, hold.delivered_ms, shown_ms)

    def _renewed(
        self, lines: list[HoldLine], withdrawn: tuple[WithdrawnHolds, ...], *, must_fit: bool = True
    ) -> list[HoldLine]:
        since_ms = self._open_ms(withdrawn)
        lines = [it for it in lines if not it.is_renewed or it.at_ms < since_ms]
        endings = {it for it in lines if it.change < 0 and it.at_ms >= since_ms}
        endings = {it for it in endings if any(_may_mean(it, each) for each in withdrawn)}
        if not endings:
            return lines
        self._spend(len(lines) * len(withdrawn) // _LINES_PER_WORK)
        rooms = self._rooms(lines, max(it.at_ms for it in endings))
        rooms = [(stock, room if must_fit else stock) for stock, room in rooms]
        return list(_with_renewals(lines, rooms, endings, withdrawn))

    def _open_ms(self, withdrawn: tuple[WithdrawnHolds, ...]) -> int:
        """Returns the time before which the event cannot change any renewal."""
        known = {*self._old.withdrawn, *self._log.withdrawn, *withdrawn}
        new = known.difference(self._old.withdrawn)
        since_ms = min([self._context.at_ms - LATE_MS, *(it.since_ms for it in new)])
        for each in sorted(known, key=lambda it: -it.until_ms):
            if each.until_ms >= since_ms:
                since_ms = min(since_ms, each.since_ms)
        return max(since_ms, self._log.forgotten_ms + 1)

    def _rooms(self, lines: list[HoldLine], last_ms: int) -> list[tuple[int, int]]:
        """Returns the most that can be on hold after each line, given the stock at its time, and
        given the stock from then on. Nothing is renewed after `last_ms`."""
        state, card = self._context.state, self._context.card(self._member, self._lot)
        self._spend(1 + len(card.lines) // _LINES_PER_WORK)
        levels = [(0, LOT_MILLIONTHS_MAX)]
        known = {card.opening.at_ms: card.opening.stock - card.opening.packed}
        known |= unpacked_levels(card)
        # A sender or a wrong date can make it seem that a release had no other goods to mean.
        if not (self._has_lost_goods() or any(shortages(lines, known))):
            levels += known.items()
        loose = loose_at(state, self._lot, self._member)
        rooms, room, next_ms = [], loose, None
        for index, line in reversed(list(enumerate(lines))):
            while levels[-1][0] > line.at_ms:
                at_ms, level = levels.pop()
                room = room if at_ms == next_ms else min(room, level)
            room = room if line.at_ms == next_ms else min(room, levels[-1][1])
            # The goods that a line releases or takes away are not the ones that stay on hold.
            around = levels[-2:] if levels[-1][0] == line.at_ms else levels[-1:]
            # The goods of a reversed event are no longer on the card.
            stock = max(it for _, it in around) + (0 if line.is_reversal else min(line.change, 0))
            rooms.append((stock, min(room, stock)))
            # What a limit cuts off has left with its goods, as a provisional hold.
            is_cut = line.limit is not None and total(lines[index + 1 :], line.limit) <= loose
            room = LOT_MILLIONTHS_MAX if is_cut else max(room, 0) - line.change
            is_later = line.at_ms > max(last_ms, card.opening.at_ms)
            if is_later and line.change < 0 and not line.is_reversal:
                # A renewal must not grow back when the member releases it.
                had = known[max(it for it in known if it < line.at_ms)]
                room = min(room, max(had, known.get(line.at_ms, had)) + loose - known[max(known)])
            next_ms = line.at_ms
        return rooms[::-1]

    def _has_lost_goods(self) -> bool:
        """Returns True if another member's late event has ever reduced the member's stock."""
        context, member, lot = self._context, self._member, self._lot
        goods = context.corrected.get(member, Tally())
        change = min(goods.amounts.get(lot, 0), context.net_gains[member, lot])
        earlier = list(context.state.scan(CORRECTED.prefix_for(member, lot), CORRECTED))
        self._spend(len(earlier))
        return (change < 0 and member != context.organization) or any(it.taken for _, it in earlier)


def _has_cause_of(line: HoldLine, hold: HoldLine) -> bool:
    return line.change > 0 and line.caused_by == hold.caused_by


def _cuts_renewal(lines: list[HoldLine], since_ms: int) -> bool:
    """Returns True if a limit after `since_ms` takes anything off a renewed hold."""
    held = others = 0
    for line in lines:
        if line.limit is not None and line.at_ms > since_ms and held > max(line.limit, others):
            return True
        held, others = total([line], held), others if line.is_renewed else total([line], others)
    return False


def _is_same_delivery(line: HoldLine, holds: WithdrawnHolds) -> bool:
    return line.delivered_ms is not None and line.delivered_ms == holds.delivered_ms


def _may_be_same(line: HoldLine, holds: WithdrawnHolds) -> bool:
    """Returns True if `line` may hold the very goods whose `holds` were withdrawn. A hold that was
    on a receipt before its own shipping comes again with a later receipt."""
    if line.delivered_ms is None or holds.delivered_ms is None:
        return False
    is_early = holds.delivered_ms < holds.since_ms <= line.delivered_ms
    return is_early or _is_same_delivery(line, holds)


def _may_mean(line: HoldLine, holds: WithdrawnHolds) -> bool:
    # The reversal of a refusal is the withdrawal itself, but that of a receipt can precede one.
    is_withdrawal = line.is_reversal and holds.delivered_ms is None
    # A reversal has the date of its wrong event, which does not tell when the member made it.
    is_unseen = line.at_ms < holds.shown_ms and not line.is_reversal
    return not (is_withdrawal or is_unseen) and holds.since_ms <= line.at_ms <= holds.until_ms


def _with_renewals(
    lines: list[HoldLine],
    rooms: list[tuple[int, int]],
    endings: set[HoldLine],
    withdrawn: tuple[WithdrawnHolds, ...],
) -> Iterator[HoldLine]:
    """Yields `lines`, with a renewal after each of the `endings` that needs one."""
    held, unused = 0, [it.count for it in withdrawn]
    # What is left of a delivery's hold needs no renewal, because its sender could end that too.
    others = [0] * len(withdrawn)
    for line, (stock, room) in zip(lines, rooms, strict=True):
        yield line
        kept, held = held + line.change, total([line], held)
        for index, each in enumerate(withdrawn):
            if line in endings and _may_mean(line, each):
                meant = max(min(unused[index], min(others[index], room) - kept), 0)
                unused[index] -= meant
                kept += meant
            elif line.change > 0 and not _may_be_same(line, each):
                others[index] += line.change
        if line in endings and kept > held:
            yield HoldLine(line.at_ms, kept - held, is_renewed=True)
            held = kept
        for index, each in enumerate(withdrawn):
            others[index] = min(others[index], held)
            if line in endings and each.delivered_ms is not None and _may_mean(line, each):
                unused[index] = min(unused[index], stock - held)  # No more goods are left to mean.


def _shortened(withdrawn: Iterable[WithdrawnHolds]) -> tuple[WithdrawnHolds, ...]:
    """Sorts withdrawn holds by their ends, and combines the oldest if there are too many."""
    found = sorted(withdrawn, key=lambda it: it.until_ms)
    if len(found) > WITHDRAWN_MAX:
        old = found[: 1 - WITHDRAWN_MAX]
        count, since_ms = sum([it.count for it in old]), min(it.since_ms for it in old)
        found[: len(old)] = [WithdrawnHolds(count, since_ms, old[-1].until_ms)]
    return tuple(replace(it, count=min(it.count, LOT_MILLIONTHS_MAX)) for it in found)
