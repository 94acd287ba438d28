"""Works out the holds on a lot's unpacked amounts again, in the order of their event times.

While events are missing, the ledger guesses where holds belong (`ledger.supply.hold_log`), and its
guesses depend on the order of arrival. A replay sets them aside, and starts from what members have
reported. Its result replaces the guesses only if every hold had goods at all times, so that false
dates cannot make a hold vanish. All quantities are in millionths of the lot's unit.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import EVENT
from ledger.schema.stock import (
    CORRECTED,
    DELIVERY_LOG,
    HOLD_LOG,
    DeliveryLine,
    DeliveryLogEntry,
    HoldLine,
)
from ledger.state import Overlay
from ledger.supply.cards import card_of, doubted_ms, unpacked_at, unpacked_levels
from ledger.supply.custody import has_quarantined
from ledger.supply.delivery_log import is_complete, takers_of, with_shares
from ledger.supply.events.delivering import rewrite_deliveries
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.hold_log import HoldLog, fits
from ledger.supply.holdings import (
    hold_logs,
    hold_written_off,
    is_route,
    loose_at,
    parts_of,
    save_held,
)
from ledger.supply.late.returns import lots_of, parties_of
from ledger.supply.quality.verdicts import match_lot, review_freed
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, time_of

_ROUNDS_MAX: Final = 16
"""How many returns in a row a replay follows. False dates can send a hold around in a circle."""


class _GapError(Exception):
    """Events are missing, forgotten, contradictory or too many, so the guesses have to stay."""


def replay_holds(context: EventContext, before: Overlay) -> None:
    """Replaces the guessed holds of the event's lots, if the event has completed their history."""
    for lot in lots_of(context):
        members = [*parties_of(context), *context.corrected]
        # The search reads every member's holds, which is too much for an everyday event.
        is_due = any(_may_complete(context, before, it, lot) for it in members)
        if not is_due or is_nearly_spent(context.state, context.action):
            continue
        logs = _involved(context, lot, members)
        if any(it.has_guesses() for it in logs.values()):
            try:
                replay = _Replay(context, lot, logs)
            except _GapError:
                continue
            replay.save()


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
    """The holds that the locations of `logs` have in time order. Raises `_GapError`."""

    def __init__(self, context: EventContext, lot: str, logs: dict[str, HoldLog]) -> None:
        self._context = context
        self._state = context.state
        self._lot = lot
        receivers = [parts_of(it)[1] or it for it in logs if is_route(it)]
        receivers += [it for log in logs.values() for it in log.passed()]
        receivers += [it for it, log in logs.items() if log.delivered()]
        self._logged = {it: self._read(it) for it in dict.fromkeys(receivers)}
        """The delivery logs before the replay, by receiver."""
        members = dict.fromkeys(parts_of(it)[0] for it in (*logs, *receivers))
        self._stocks = {it: HoldLog(self._state, lot, it) for it in members}
        self._others = {it: log for it, log in logs.items() if it not in members}
        self._causes = self._find_causes(logs)
        self._holds: dict[str, list[HoldLine]] = {it: [] for it in members}
        self._deliveries = self._logged
        self._run()

    def _spend(self, work: int) -> None:
        assert self._state.meter is not None, "only events replay holds"
        # Any member can add to the logs, and that must not get another's event rejected.
        if is_nearly_spent(self._state, self._context.action):
            raise _GapError
        self._state.meter.spend(1 + work)

    def _read(self, receiver: str) -> list[DeliveryLine]:
        log = DELIVERY_LOG.get(self._state, receiver, self._lot) or DeliveryLogEntry((), 0)
        self._spend(len(log.lines))
        if log.forgotten_ms:
            raise _GapError
        return list(log.lines)

    def _find_causes(self, logs: dict[str, HoldLog]) -> set[int]:
        """Returns the causes of the provisional holds whose original holds will be replayed. The
        others have to stay, such as those of a quarantine that a person has since lifted."""
        lines = [it for log in logs.values() for it in log.lines]
        found = {it.caused_by or 0 for it in lines if it.is_surrogate or it.limit is not None}
        found |= {it.caused_by or 0 for log in self._stocks.values() for it in log.unmatched()}
        for cause in sorted({it.caused_by for it in lines if it.caused_by} - found):
            event = EVENT.get(self._state, cause)
            log = self._stocks.get(event.organization) if event and event.holds_stock else None
            if event and log and any(it.at_ms == time_of(event) for it in log.reports_after(-1)):
                found.add(cause)
        return found

    def _run(self) -> None:
        """Starts with returns that carry no holds, so that holds cannot keep each other in place by
        a round trip. Each round then takes the holds one return further."""
        for _ in range(_ROUNDS_MAX):
            self._deliveries = {it: self._deliver(it) for it in self._logged}
            arrived = self._arrivals(self._deliveries)
            holds = {it: self._hold(it, arrived[it]) for it in self._stocks}
            if holds == self._holds and self._is_sound():
                return
            if holds == self._holds:
                break
            self._holds = holds
        raise _GapError

    def _deliver(self, receiver: str) -> list[DeliveryLine]:
        """Returns a receiver's log with the holds that the returns carry so far."""
        lines = list(self._logged[receiver])
        self._spend(len(self._stocks) + len(lines) * len(takers_of(lines, receiver)))
        unused: list[DeliveryLine | None] = [replace(it, held=0) for it in lines]
        for sender, log in self._stocks.items():
            passed = (it.passed for it in self._holds[sender] if it.returned_to == receiver)
            for sent in (it for it in log.lines if it.returned_to == receiver):
                line = DeliveryLine(sent.at_ms, "returned", sender, -sent.change)
                if line not in unused:
                    raise _GapError
                at = unused.index(line)
                # A greater hold has another cause, such as a quarantine of the sender's stock.
                least = lines[at].held if lines[at].held > sent.passed else 0
                lines[at], unused[at] = replace(line, held=max(least, next(passed, 0))), None
        return with_shares(lines, receiver)

    @staticmethod
    def _arrivals(deliveries: dict[str, list[DeliveryLine]]) -> dict[str, list[HoldLine]]:
        """Returns the holds that each member's receipts and voidings bring."""
        found = defaultdict[str, list[HoldLine]](list)
        for receiver, lines in deliveries.items():
            for member, indexes in takers_of(lines, receiver).items():
                held = (lines[it] for it in indexes if lines[it].held)
                found[member] += [HoldLine(it.at_ms, it.held, delivered_ms=it.at_ms) for it in held]
        return found

    def _hold(self, member: str, arrived: list[HoldLine]) -> list[HoldLine]:
        log, card = self._stocks[member], self._context.card(member, self._lot)
        self._spend(len(arrived) + len(log.lines) * (1 + len(card.lines) // 16))
        # Otherwise, a sender could make it seem that a release had no other goods to mean.
        level_at = (lambda _: -1) if self._has_lost_goods(member) else partial(unpacked_at, card)
        return log.replayed(arrived, self._causes, level_at)

    def _has_lost_goods(self, member: str) -> bool:
        """Returns True if another member's late event has ever reduced a member's stock."""
        context, lot = self._context, self._lot
        goods = context.corrected.get(member, Tally())
        change = min(goods.amounts.get(lot, 0), context.net_gains[member, lot])
        earlier = list(self._state.scan(CORRECTED.prefix_for(member, lot), CORRECTED))
        self._spend(len(earlier))
        return (change < 0 and member != context.organization) or any(it.taken for _, it in earlier)

    def _is_sound(self) -> bool:
        """Returns True if the replay accounts for every hold, and each of them has goods."""
        old, new = self._arrivals(self._logged), self._arrivals(self._deliveries)
        if any(old[it] != new[it] for it in {*old, *new} if it not in self._stocks):
            return False
        if any(
            log.delivered() > sum(it.change for it in old[at]) for at, log in self._stocks.items()
        ):
            return False
        return all(map(self._is_delivered, self._logged)) and all(
            map(self._has_goods, self._stocks)
        )

    def _is_delivered(self, receiver: str) -> bool:
        old, new = self._logged[receiver], self._deliveries[receiver]
        changed = (it for was, it in zip(old, new, strict=True) if was != it and it.is_shipping)
        if any(it.at_ms + LATE_MS < self._context.now_ms for it in changed):
            return False
        return not any(it.held for it in new) or is_complete(new, receiver)

    def _has_goods(self, member: str) -> bool:
        log, card = self._stocks[member], self._context.card(member, self._lot)
        lines = self._holds[member]
        if log.is_summarized or log.has_guesses(until_ms=card.opening.at_ms):
            return False
        if not any(it.change > 0 for it in lines):
            return True
        # A hold on a surplus can vanish, and a quarantine may mean the goods that have left.
        is_quarantined = has_quarantined(self._state, member, self._lot) and not log.unmatched()
        if card.unverified or doubted_ms(card) or is_quarantined:
            return False
        opening = {card.opening.at_ms: card.opening.stock - card.opening.packed}
        return fits(
            lines, opening | unpacked_levels(card), loose_at(self._state, self._lot, member)
        )

    def save(self) -> None:
        """Replaces the guesses, and resumes the corrections that they may have blocked."""
        context, state, lot = self._context, self._state, self._lot
        for location, log in self._others.items():
            log.drop(*self._causes)
            save_held(state, lot, location, log)
        changed = [it for it, log in self._stocks.items() if log.lines != self._holds[it]]
        for member in changed:
            log = self._stocks[member]
            delivered, ended = log.delivered(), log.ended()
            log.rewrite(self._holds[member])
            save_held(state, lot, member, log)
            hold_written_off(state, lot, member, log.ended() - ended, context.at_ms)
            if log.delivered() != delivered and member != context.organization:
                alert_corrected(context, member, lot, is_loss=False)
        context.dropped[lot] = 0
        for receiver, lines in self._deliveries.items():
            rewrite_deliveries(context, receiver, lot, lines)
        review_freed(context, lot, [*changed, *self._others])
        for member in [it for it, log in self._stocks.items() if log.unmatched()]:
            match_lot(context, member, lot)
