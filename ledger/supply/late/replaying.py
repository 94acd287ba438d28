"""Works out the holds on a lot's unpacked amounts again, in the order of their event times.

While events are missing, the ledger guesses where holds belong (`ledger.supply.hold_log`), and its
guesses depend on the order of arrival. A replay sets them aside, and starts from what members have
reported. Its result replaces the guesses only if every hold had goods at all times, so that false
dates cannot make a hold vanish. If the history has a gap, such as a duplicate report or lines that
a log has summed up, only what follows is replayed. Quantities are in millionths of the lot's unit.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import EVENT, NEVER
from ledger.schema.stock import (
    DELIVERY_LOG,
    HOLD_LOG,
    DeliveryLine,
    DeliveryLogEntry,
    HoldLine,
)
from ledger.state import Overlay
from ledger.supply.cards import card_of, doubted_ms, unpacked_levels
from ledger.supply.custody import has_quarantined
from ledger.supply.delivery_log import last_gap, takers_of, with_shares
from ledger.supply.events.delivering import rewrite_deliveries
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.hold_log import HoldLog, shortages, with_passed
from ledger.supply.holdings import (
    hold_logs,
    hold_written_off,
    is_route,
    loose_at,
    parts_of,
    save_held,
)
from ledger.supply.late.renewing import Renewals
from ledger.supply.late.returns import lots_of, parties_of
from ledger.supply.quality.verdicts import match_lot, review_freed
from ledger.supply.timeline import LATE_MS, time_of

_ROUNDS_MAX: Final = 16
"""How many returns in a row a replay follows. False dates can send a hold around in a circle."""
_ATTEMPTS_MAX: Final = 4
"""How often a replay starts, each time after the gaps that it has found."""
_TAKER_COST: Final = 256
"""The most work of correcting one member's holds from one delivery log."""


class _GapError(Exception):
    """Events are missing, forgotten, contradictory or too many, so the guesses up to `at_ms` have
    to stay."""

    def __init__(self, at_ms: int = NEVER) -> None:
        self.at_ms = at_ms


def replay_holds(context: EventContext, before: Overlay) -> None:
    """Replaces the guessed holds of the event's lots, if the event has completed their history."""
    for lot in lots_of(context):
        members = [*parties_of(context), *context.corrected]
        # The search reads every member's holds, which is too much for an everyday event.
        is_due = any(_may_complete(context, before, it, lot) for it in members)
        if is_due and not is_nearly_spent(context.state, context.action):
            _replay(context, before, lot, _involved(context, lot, members))


def _replay(context: EventContext, before: Overlay, lot: str, logs: dict[str, HoldLog]) -> None:
    guesses = [it for log in logs.values() for it in log.guesses()]
    settled = [it for it in guesses if it + LATE_MS < context.at_ms]
    since_ms = max([0, *settled, *(it.forgotten_ms for it in logs.values())])
    for _ in range(_ATTEMPTS_MAX):
        if max(guesses, default=0) <= since_ms:
            return
        try:
            _Replay(context, before, lot, logs, since_ms).save()
        except _GapError as gap:
            since_ms = gap.at_ms
        else:
            return


def _may_complete(context: EventContext, before: Overlay, member: str, lot: str) -> bool:
    """Returns True if the event may have changed a member's holds, or the goods that they had."""
    if (log := HOLD_LOG.get(context.state, lot, member)) is None:
        return False
    old, new = card_of(before, member, lot), context.card(member, lot)
    is_late = any(it.at_ms > context.at_ms for it in log.lines[-1:] + old.lines[-1:])
    is_explained = new.unverified < old.unverified or doubted_ms(new) < doubted_ms(old)
    return is_late or is_explained or log != HOLD_LOG.get(before, lot, member)


def _involved(context: EventContext, lot: str, members: Iterable[str]) -> dict[str, HoldLog]:
    """Returns the logs of the locations that may have exchanged holds with `members`, directly or
    not. A gap in any other member's history must not prevent a replay."""
    logs = hold_logs(context.state, lot)
    if context.dropped[lot] or any(it.is_surrogate for log in logs.values() for it in log.lines):
        return logs  # The hold that has found no goods can be anywhere.
    links = defaultdict[str, set[str]](set)
    for location, log in logs.items():
        member, receiver, _ = parts_of(location)
        links[member].update(parts_of(it)[0] for it in log.passed())
        causes = {it.caused_by for it in (*log.lines, *log.unmatched()) if it.caused_by}
        authors = [event.organization for it in causes if (event := EVENT.get(context.state, it))]
        for other in (receiver or member, *authors, *(parts_of(it)[0] for it in +log.passed())):
            links[member].add(other)
            links[other].add(member)
    found = added = set(members)
    while added := {it for each in added for it in links[each]} - found:
        found = found | added
    return {location: log for location, log in logs.items() if parts_of(location)[0] in found}


class _Replay:
    """The holds that the locations of `logs` have in time order, after `since_ms`. Raises
    `_GapError`."""

    def __init__(
        self,
        context: EventContext,
        before: Overlay,
        lot: str,
        logs: dict[str, HoldLog],
        since_ms: int,
    ) -> None:
        self._since_ms = since_ms
        self._context = context
        self._state = context.state
        self._lot = lot
        receivers = [parts_of(it)[1] or it for it in logs if is_route(it)]
        receivers += [it for log in logs.values() for it in log.passed()]
        receivers += [it for it, log in logs.items() if log.delivered(since_ms)]
        entries = {it: self._read(it) for it in dict.fromkeys(receivers)}
        self._skip(it.forgotten_ms for it in entries.values())
        self._logged = {it: list(entry.lines) for it, entry in entries.items()}
        """The delivery logs before the replay, by receiver."""
        members = dict.fromkeys(parts_of(it)[0] for it in (*logs, *receivers))
        self._stocks = {it: HoldLog(self._state, lot, it) for it in members}
        self._others = {it: log for it, log in logs.items() if it not in members}
        self._skip(it.forgotten_ms for it in self._stocks.values())
        self._renewals = {it: Renewals(context, before, it, lot) for it in members}
        self._causes = self._find_causes(logs)
        self._holds: dict[str, list[HoldLine]] = {it: [] for it in members}
        self._deliveries = self._logged
        self._run()

    def _spend(self, work: int) -> None:
        assert self._state.meter is not None, "only events replay holds"
        # Any member can add to the logs, and that must not get another's event rejected.
        if is_nearly_spent(self._state, self._context.action, work):
            raise _GapError
        self._state.meter.spend(1 + work)

    def _skip(self, times: Iterable[int]) -> None:
        """Ends this attempt, unless the gaps at `times` all precede it."""
        if (at_ms := max(times, default=0)) > self._since_ms:
            raise _GapError(at_ms)

    def _read(self, receiver: str) -> DeliveryLogEntry:
        log = DELIVERY_LOG.get(self._state, receiver, self._lot) or DeliveryLogEntry((), 0)
        self._spend(len(log.lines))
        return log

    def _find_causes(self, logs: dict[str, HoldLog]) -> set[int]:
        """Returns the causes of the provisional holds whose original holds will be replayed. The
        others have to stay, such as those of a quarantine that a person has since lifted."""
        lines = [it for log in logs.values() for it in log.lines]
        moved = [it for it in lines if it.is_surrogate or it.limit is not None]
        found = {it.caused_by or 0 for it in moved}
        found |= {it.caused_by or 0 for log in self._stocks.values() for it in log.unmatched()}
        for cause in sorted({it.caused_by for it in lines if it.caused_by} - found):
            event = EVENT.get(self._state, cause)
            log = self._stocks.get(event.organization) if event and event.holds_stock else None
            if event and log and any(it.at_ms == time_of(event) for it in log.reports_after(-1)):
                found.add(cause)
        if self._context.dropped[self._lot] and self._context.at_ms <= self._since_ms:
            raise _GapError
        lines += [it for log in self._stocks.values() for it in log.unmatched()]
        events = ((it, EVENT.get(self._state, it)) for it in sorted(found))
        kept = {it for it, event in events if it and event and time_of(event) <= self._since_ms}
        kept |= {it.caused_by for it in lines if it.caused_by and it.at_ms <= self._since_ms}
        # Otherwise, a hold would count both in its own place and in the provisional one.
        self._skip(it.at_ms for it in moved if it.caused_by in kept)
        return found - kept

    def _run(self) -> None:
        """Starts with returns that carry no holds, so that holds cannot keep each other in place by
        a round trip. Each round then takes the holds one return further."""
        for _ in range(_ROUNDS_MAX):
            self._deliveries = {it: self._deliver(it) for it in self._logged}
            arrived = self._arrivals(self._deliveries)
            holds = {it: self._hold(it, arrived[it]) for it in self._stocks}
            if holds == self._holds:
                # The later gaps may be only consequences of the first.
                self._skip(sorted(it for it in self._gaps() if it > self._since_ms)[:1])
                return
            self._holds = holds
        raise _GapError

    def _deliver(self, receiver: str) -> list[DeliveryLine]:
        """Returns a receiver's log with the holds that the returns carry so far."""
        lines = list(self._logged[receiver])
        self._spend(len(self._stocks) + len(lines) * len(takers_of(lines, receiver)))
        unused: list[DeliveryLine | None] = [replace(it, held=0) for it in lines]
        for sender, log in self._stocks.items():
            passed = (it.passed for it in self._returns(self._holds[sender], receiver))
            for sent in self._returns(log.lines, receiver):
                line = DeliveryLine(sent.at_ms, "returned", sender, -sent.change)
                if line not in unused:
                    raise _GapError(sent.at_ms)
                at = unused.index(line)
                # A greater hold has another cause, such as a quarantine of the sender's stock.
                least = lines[at].held if lines[at].held > sent.passed else 0
                lines[at], unused[at] = replace(line, held=max(least, next(passed, 0))), None
        return with_shares(lines, receiver)

    def _returns(self, lines: list[HoldLine], receiver: str) -> list[HoldLine]:
        return [it for it in lines if it.returned_to == receiver and it.at_ms > self._since_ms]

    def _arrivals(self, deliveries: dict[str, list[DeliveryLine]]) -> dict[str, list[HoldLine]]:
        """Returns the holds that each member's receipts and voidings bring."""
        found = defaultdict[str, list[HoldLine]](list)
        for receiver, lines in deliveries.items():
            for member, indexes in takers_of(lines, receiver).items():
                taken = (lines[it] for it in indexes)
                held = (it for it in taken if it.held and it.at_ms > self._since_ms)
                found[member] += [HoldLine(it.at_ms, it.held, delivered_ms=it.at_ms) for it in held]
        return found

    def _hold(self, member: str, arrived: list[HoldLine]) -> list[HoldLine]:
        log = self._stocks[member]
        self._spend(len(arrived) + len(log.lines))
        lines = log.replayed(self._since_ms, arrived, self._causes)
        lines = self._renewals[member].added_to(lines, self._since_ms)
        return list(with_passed(lines, self._since_ms))

    def _gaps(self) -> Iterator[int]:
        """Yields the times at which the replay misses a hold, or a hold has no goods."""
        old, new = self._arrivals(self._logged), self._arrivals(self._deliveries)
        if any(old[it] != new[it] for it in {*old, *new} if it not in self._stocks):
            yield NEVER
        for receiver in self._logged:
            yield from self._delivery_gaps(receiver)
        for member, log in self._stocks.items():
            if log.delivered(self._since_ms) > sum(it.change for it in old[member]):
                yield max(it.delivered_ms or 0 for it in (*log.lines, *log.unmatched()))
            yield from self._stock_gaps(member)

    def _delivery_gaps(self, receiver: str) -> Iterator[int]:
        old, new = self._logged[receiver], self._deliveries[receiver]
        for line in (it for was, it in zip(old, new, strict=True) if was != it):
            if line.at_ms <= self._since_ms:
                yield NEVER
            elif line.is_shipping and line.at_ms + LATE_MS < self._context.now_ms:
                yield line.at_ms
        if any(it.held for it in new):
            yield last_gap(new, receiver)

    def _stock_gaps(self, member: str) -> Iterator[int]:
        log, card = self._stocks[member], self._context.card(member, self._lot)
        lines, reports = self._holds[member], log.unmatched()
        last_ms = max((it.at_ms for it in (*lines, *log.lines, *reports)), default=0)
        yield max((it for it in log.guesses() if it <= card.opening.at_ms), default=0)
        if any(
            it.caused_by not in self._causes or (it.delivered_ms or NEVER) <= self._since_ms
            for it in reports
        ):
            yield last_ms
        if last_ms <= self._since_ms or not any(it.change > 0 for it in lines):
            return
        # A quarantine may mean the goods that have left.
        if doubted_ms(card) or (has_quarantined(self._state, member, self._lot) and not reports):
            yield last_ms
        levels = {card.opening.at_ms: card.opening.stock - card.opening.packed}
        # A hold on a surplus can vanish.
        levels[NEVER] = loose_at(self._state, self._lot, member) - card.unverified
        found = shortages(lines, levels | unpacked_levels(card))
        yield min(next((it for it in found if it > self._since_ms), 0), last_ms)

    def save(self) -> None:
        """Replaces the guesses, and resumes the corrections that they may have blocked."""
        context, state, lot = self._context, self._state, self._lot
        freed = {
            at: log
            for at, log in self._others.items()
            if any(it.caused_by in self._causes for it in log.lines)
        }
        # Goods in transit that lose a provisional hold may need a logged one instead.
        receivers = {parts_of(it)[1] or it for it in freed}
        rewritten = {
            at: it
            for at, it in self._deliveries.items()
            if at in receivers or it != self._logged[at]
        }
        takers = sum(len(takers_of(it, at)) for at, it in rewritten.items())
        if is_nearly_spent(state, context.action, _TAKER_COST * takers):
            raise _GapError  # Stopping halfway would lose holds.
        for location, log in freed.items():
            log.drop(*self._causes)
            save_held(state, lot, location, log)
        changed = [it for it, log in self._stocks.items() if log.lines != self._holds[it]]
        for member in changed:
            log = self._stocks[member]
            delivered, ended = log.delivered(self._since_ms), log.ended()
            log.rewrite(self._holds[member], self._since_ms)
            save_held(state, lot, member, log)
            hold_written_off(state, lot, member, log.ended() - ended, context.at_ms)
            if log.delivered(self._since_ms) != delivered and member != context.organization:
                alert_corrected(context, member, lot, is_loss=False)
        context.dropped[lot] = 0
        for receiver, lines in rewritten.items():
            rewrite_deliveries(context, receiver, lot, lines)
        self._resume([*changed, *freed])

    def _resume(self, locations: list[str]) -> None:
        context, state, lot = self._context, self._state, self._lot
        for location in locations:
            if not is_nearly_spent(state, context.action):
                review_freed(context, lot, [location])
        for member, log in self._stocks.items():
            if log.unmatched() and not is_nearly_spent(state, context.action):
                match_lot(context, member, lot)
