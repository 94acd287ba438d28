"""Passes the holds of unpacked amounts in transit on to the members that get those goods.

Each event adds to the receiver's log, from which all of the holds are worked out again
(`ledger.supply.delivery_log`). Only provisional holds move with the goods instead.

Exports count as deliveries from a member to itself, because it can take them back. They have a log
of their own, for which the `receiver` is the location of those exports.
"""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import product, takewhile
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import NEVER
from ledger.schema.stock import (
    DELIVERY_LINES_MAX,
    DELIVERY_LOG,
    DeliveryLine,
    DeliveryLogEntry,
    HoldLine,
)
from ledger.supply.amounts import millionths
from ledger.supply.delivery_log import (
    oldest_first,
    share_holds,
    shipping_times,
    summarize,
    takers_of,
)
from ledger.supply.departures import departures, may_mean
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.steps import is_export
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import (
    ask_for_count,
    ended,
    free_at,
    hold_written_off,
    loose_at,
    parts_of,
    route_of,
    routes_to,
    save_held,
)
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS

_RECEIVER_COST: Final = 16
"""The work of alerting a receiver (`ledger.supply.events.metering`)."""


def begin_delivery(context: EventContext, receiver: str, lot: str) -> None:
    """Takes the logged holds off the goods on their way to `receiver`, until `pass_on_holds`."""
    if (receiver, lot) not in context.delivered:
        cleared = _Deliveries(context, receiver, lot).clear_routes()
        # The same goods must not take both a logged hold and a provisional one. An intake takes
        # the latter first, because its member must have the goods back for that hold to end.
        context.moves.held_last.update((lot, it) for it in cleared if it != receiver)
        context.delivered[receiver, lot] = []


def note_delivery(context: EventContext, receiver: str, lot: str, line: DeliveryLine) -> None:
    """Notes a line before its goods move. One with a negative count takes an arrival back."""
    if line.count:
        begin_delivery(context, receiver, lot)
        lines = [line]
        if line.kind == "marked" and (taken := _provisional(context, receiver, lot, line)):
            # Goods that bring a provisional hold cannot stand for a shipping's hold as well.
            lines = [
                replace(line, count=line.count - taken),
                replace(line, kind="used", count=taken),
            ]
        context.delivered[receiver, lot] += lines


def _provisional(context: EventContext, receiver: str, lot: str, arrival: DeliveryLine) -> int:
    """Returns how much of an `arrival` may be on hold already. Its routes must be cleared."""
    routes = routes_to(context.state, lot, receiver)
    meant = (it for it in routes if arrival.sender in {None, parts_of(it)[0]})
    return max(min(arrival.count, sum(HoldLog(context.state, lot, it).held() for it in meant)), 0)


def note_shipping(context: EventContext, receiver: str, loose: Tally) -> None:
    """Notes the `loose` amounts that the event ships to `receiver`, and the holds they take."""
    member = context.organization
    if context.verdict == "hold":
        # Like a write-off, this takes the earlier holds along, even those that are reported later.
        context.moves.report(loose, member, context.at_ms, -1)
        context.moves.hold(loose, route_of(member, receiver), context.at_ms)
    elif context.returned_to:
        context.moves.report(loose, member, context.at_ms, -1, receiver)
    kind: Final = "returned" if context.returned_to else "shipped"
    for lot, sent in loose.amounts.items():
        note_delivery(context, receiver, lot, DeliveryLine(context.at_ms, kind, member, sent))


def expect_export(context: EventContext) -> None:
    """Takes back the holds that intakes got from later exports only because the event, an export,
    was missing. Those would block it. `pass_on_holds` then puts them on the exported goods."""
    action, member = context.action, context.organization
    exports = ended(member, "exported")
    for each in action.quantities if is_export(action) and action.parent is None else ():
        if held_intakes(context, each.item_class):
            begin_delivery(context, exports, each.item_class)
            line = DeliveryLine(context.at_ms, "shipped", member, millionths(each.amount))
            _Deliveries(context, exports, each.item_class).expect(line)


def held_intakes(context: EventContext, lot: str) -> list[int]:
    """Returns the times at which the event's member took back exported goods with a hold."""
    log = DELIVERY_LOG.get(context.state, ended(context.organization, "exported"), lot)
    return [it.at_ms for it in (log.lines if log else ()) if it.held and not it.is_shipping]


def note_arrival(
    context: EventContext, sender: str | None, receiver: str, lot: str, count: int
) -> None:
    """Notes that the event receives or voids `count`, or reverses that if it is negative."""
    is_void = context.rule.effect == "void"
    line = DeliveryLine(context.at_ms, "voided" if is_void else "received", sender, count)
    if context.verdict == "hold" or (is_void and sender != context.organization):
        line = replace(line, kind="marked")
    note_delivery(context, receiver, lot, line)


def note_reversal(context: EventContext, receiver: str, lot: str, count: int) -> None:
    """Notes that the event takes back a shipping of `count`, before its goods move."""
    kind: Final = "returned" if context.returned_to else "shipped"
    line = DeliveryLine(context.at_ms, kind, context.organization, count)
    if _Deliveries(context, receiver, lot).unship(line):
        context.delivered[receiver, lot] = []
    else:
        note_delivery(context, receiver, lot, replace(line, kind="voided"))


def has_only_returns(context: EventContext, sender: str, receiver: str, lot: str) -> bool:
    """Returns True if all the unpacked goods of a lot that a sender is known to have shipped to a
    receiver were returns."""
    log = DELIVERY_LOG.get(context.state, receiver, lot) or DeliveryLogEntry((), 0)
    kinds = {it.kind for it in log.lines if it.is_shipping and it.sender in {None, sender}}
    return kinds == {"returned"}


def receivers_since(
    context: EventContext, sender: str, name: str, since_ms: int, *, loose: bool, trip_ms: int = 0
) -> Iterator[str]:
    """Yields each member to which `sender` has shipped packs or containers of the lot or product
    `name`, from `since_ms` on and in the last three days, or up to `trip_ms` before that. With
    `loose`, unpacked amounts count too. If there are too many shippings to search, the last member
    is the sender."""
    state, since_ms = context.state, max(max(since_ms, context.now_ms - LATE_MS) - trip_ms, 0)
    found = set[str]()
    assert state.meter is not None, "only events search shippings"
    for sent in departures(state, sender, name, since_ms):
        if is_nearly_spent(state, context.action):  # A rejection would lose the report.
            yield sender
            return
        state.meter.spend(1)
        if (
            sent.receiver
            and sent.receiver not in found
            and may_mean(state, sent, name, loose=loose)
        ):
            state.meter.spend(_RECEIVER_COST)
            found.add(sent.receiver)
            yield sent.receiver


def is_overtaken(context: EventContext, sender: str, lot: str, count: int, sent_ms: int) -> bool:
    """Returns True if a refusal can mean `count` that a sender had on its way at the time, because
    a receipt or use of what it sent at `sent_ms` may have taken those goods first."""
    log = DELIVERY_LOG.get(context.state, context.organization, lot) or DeliveryLogEntry((), 0)
    underway = Counter[str | None]()
    for line in takewhile(lambda it: it.at_ms < context.at_ms, log.lines):
        underway[line.sender] += line.count if line.is_shipping else -line.count
    later = (it for it in log.lines if it.at_ms > sent_ms and it.sender in {None, sender})
    is_taken = any(it.kind in {"received", "implied", "used"} for it in later)
    return is_taken and count <= min(underway[sender], underway.total())


def hold_return(
    context: EventContext, sender: str, lot: str, sent: HoldLine, count: int
) -> int | None:
    """Puts `count` of the return in a sender's line `sent` on hold, instead of what it has passed.
    Returns how much of the holds finds no goods, or None if the receiver's log lacks the return."""
    assert sent.returned_to is not None, "only a return has a receiver"
    return _Deliveries(context, sent.returned_to, lot).hold_return(sender, sent, count)


def detach_holds(context: EventContext, member: str, lot: str) -> bool:
    """Takes the holds that deliveries have brought off a member's stock. If there are any, it
    returns True, and the caller must call `hold_routes_again` once it has put goods back on their
    way. Taking fewer could free no goods, because a limit or a return may have ended those."""
    return _Deliveries(context, member, lot).detach_holds()


def hold_routes_again(context: EventContext, receiver: str, lot: str) -> None:
    """Puts the logged holds back on goods in transit, once those have lost a provisional one."""
    log = DELIVERY_LOG.get(context.state, receiver, lot)
    if log and any(it.held for it in log.lines):
        _Deliveries(context, receiver, lot).extend([])


def rewrite_deliveries(
    context: EventContext, receiver: str, lot: str, lines: list[DeliveryLine]
) -> None:
    """Replaces a receiver's log, and the holds in transit. The members' stock must already have the
    holds that `lines` bring."""
    if log := DELIVERY_LOG.get(context.state, receiver, lot):
        _Deliveries(context, receiver, lot).clear_routes()
        DELIVERY_LOG.put(context.state, receiver, lot, entry=replace(log, lines=tuple(lines)))
        hold_routes_again(context, receiver, lot)


def pass_on_holds(context: EventContext) -> None:
    """Logs the lines that were noted, once their goods have moved, and corrects the holds."""
    for (receiver, lot), lines in context.delivered.items():
        _Deliveries(context, receiver, lot).extend(lines)
    context.delivered.clear()


class _Deliveries:
    """The log of one lot's deliveries to one member."""

    def __init__(self, context: EventContext, receiver: str, lot: str) -> None:
        self._context = context
        self._state = context.state
        self._receiver = receiver
        self._member = parts_of(receiver)[0]
        self._lot = lot
        entry = DELIVERY_LOG.get(context.state, receiver, lot) or DeliveryLogEntry((), 0)
        self._lines = list(entry.lines)
        self._forgotten_ms = entry.forgotten_ms
        self._marked = Counter[str]()
        """The goods that the event itself is about to hold, which can take no other hold."""
        self._dropped = 0
        """The holds for which the stock of the event's own member was too small."""

    def clear_routes(self) -> list[str]:
        """Takes the logged holds off the goods in transit, so that they do not move twice. Returns
        the routes that had any."""
        state, lot, is_held = self._state, self._lot, any(it.held for it in self._lines)
        routes = routes_to(state, lot, self._receiver) if is_held else []
        routes = [it for it in routes if HoldLog(state, lot, it).firm()]
        for route in routes:
            self._hold_route(route, 0)
        return routes

    def unship(self, shipping: DeliveryLine) -> bool:
        """Removes a shipping, and leaves only its hold on its route, to go back with its goods.
        Returns False if that is not possible."""
        route = self._state, self._lot, route_of(self._context.organization, self._receiver)
        free, firm = free_at(*route), HoldLog(*route).firm()
        for line in self._lines[::-1]:
            if replace(line, held=0) == shipping and line.count - free <= line.held <= free + firm:
                self._lines.remove(line)
                self._hold_route(route[2], line.held)
                self._save()
                return True
        return False

    def expect(self, export: DeliveryLine) -> None:
        """Reduces the holds of intakes to what they will be once `export` is in the log."""
        at = sum(it.at_ms < export.at_ms for it in self._lines)
        self._lines.insert(at, export)
        intakes = [index for index, it in enumerate(self._lines) if it.kind == "received"]
        room = free_at(self._state, self._lot, self._receiver) + export.count
        shares, _ = self._share({self._member: intakes}, room)
        kept = {it: min(shares[it], self._lines[it].held) for it in intakes}
        self._hold_stock(self._member, kept, 0)
        del self._lines[at]
        self._save()

    def hold_return(self, sender: str, sent: HoldLine, count: int) -> int | None:
        wanted = DeliveryLine(sent.at_ms, "returned", sender, -sent.change)
        alike = (it for it in self._lines if replace(it, held=0) == wanted)
        held = min((it.held for it in alike if it.held >= sent.passed), default=None)
        if held is None:
            return None
        # A greater hold has another cause, such as a quarantine of the sender's stock.
        line = replace(wanted, held=max(held, count) if held > sent.passed else count)
        self._lines[self._lines.index(replace(wanted, held=held))] = line
        lost = self._correct_holds()
        self._save()
        return lost

    def detach_holds(self) -> bool:
        own = takers_of(self._lines, self._receiver)[self._member]
        if shares := {it: 0 for it in own if self._lines[it].held}:
            self._hold_stock(self._member, shares, 0, reviews=False)
            self._save()
        return bool(shares)

    def extend(self, lines: list[DeliveryLine]) -> None:
        """Adds `lines`, of which there may be none, and corrects the holds."""
        for line in lines:
            self._add(line)
        self._lines.sort(key=lambda it: (it.at_ms, not it.is_shipping, it.kind, it.sender or ""))
        if not lines or any(it.held for it in self._lines):
            lost = self._correct_holds()  # This changes `dropped` too, so `+=` must come after it.
            self._context.dropped[self._lot] += lost
            if any(it.at_ms < self._forgotten_ms for it in lines):
                ask_for_count(self._state, self._member, self._lot, self._context.now_ms - 1)
        self._save()

    def _save(self) -> None:
        kept = [it for it in self._lines if it.count]
        if old := kept[:-DELIVERY_LINES_MAX]:
            kept[: len(old)] = summarize(old)
            self._forgotten_ms = max(self._forgotten_ms, old[-1].at_ms)
        entry = DeliveryLogEntry(tuple(kept), self._forgotten_ms)
        DELIVERY_LOG.put(self._state, self._receiver, self._lot, entry=entry)

    def _add(self, line: DeliveryLine) -> None:
        held = 0
        if line.sender and (line.is_shipping or line.count < 0):
            # The route was cleared, so these goods brought all its holds.
            route = route_of(line.sender, self._receiver)
            held = min(HoldLog(self._state, self._lot, route).firm(), abs(line.count))
        if line.sender and line.kind == "returned":  # Provisional holds can overlap its own.
            held = max(held, HoldLog(self._state, self._lot, line.sender).passed_at(line.at_ms))
        if line.kind == "marked" and self._context.rule.effect != "void":
            member = self._member
            places = member, ended(member, "destroyed"), ended(member, "decommissioned")
            # A receipt cannot hold goods that have left, so it must not take over their holds.
            gone = line.count - sum([loose_at(self._state, self._lot, it) for it in places])
            if gone > 0:
                self._lines.append(replace(line, kind="used", count=gone))
                line = replace(line, count=line.count - gone)
            self._marked[member] += max(line.count, 0)
        if line.count >= 0:
            self._lines.append(replace(line, held=held))
        elif rest := held + self._cancel(line, -line.count - held):
            # Goods that go back with a hold count as shipped again, just after they had arrived.
            times = zip(self._lines, oldest_first(self._lines)[1], strict=True)
            at_ms = max([line.at_ms, *(at for it, at in times if it.at_ms == line.at_ms)])
            self._lines.append(DeliveryLine(at_ms + 1, "shipped", line.sender, rest, held))

    def _cancel(self, arrival: DeliveryLine, count: int) -> int:
        """Takes `count` off the lines that `arrival` may mean. Returns how much was not found."""
        for index, line in self._nearest(arrival.at_ms):
            is_same = (line.at_ms, line.kind) == (arrival.at_ms, arrival.kind)
            # The ledger changes the times of its own guesses.
            is_guess = arrival.kind == "used" and line.kind in {"used", "implied"}
            if is_guess or (is_same and line.sender in {None, arrival.sender}):
                part = min(count, line.count)
                self._lines[index] = replace(line, count=line.count - part)
                count -= part
        return count

    def _nearest(self, at_ms: int) -> list[tuple[int, DeliveryLine]]:
        return sorted(enumerate(self._lines), key=lambda it: abs(it[1].at_ms - at_ms))

    def _correct_holds(self) -> int:
        """Returns how much of the holds finds no goods, because those were used as sound ones."""
        assert self._state.meter is not None, "only events deliver goods"
        takers = takers_of(self._lines, self._receiver)
        self._state.meter.spend(len(self._lines) * (1 + len(takers)))
        self._hold_routes(Counter())
        routes = routes_to(self._state, self._lot, self._receiver)
        room = sum([free_at(self._state, self._lot, it) for it in routes])
        shares, coming = self._share(takers, room)
        for member, indexes in takers.items():
            own = {it: shares[it] for it in indexes}
            coming[None] += self._hold_stock(member, own, max(room - coming[None], 0))
        self._hold_routes(coming)
        self._context.settle()
        return max(coming[None] - room, 0) + self._dropped

    def _share(
        self, takers: dict[str, list[int]], room: int
    ) -> tuple[Counter[int], Counter[str | None]]:
        """Like `share_holds`, for all members. Even with false dates, no hold may vanish, so the
        `takers` also get those that exceed the `room` in transit."""
        lines, everyone = self._lines, [it for each in takers.values() for it in each[::-1]]
        shares, coming = share_holds(lines, takers[self._member])
        for sender in [it for it in takers if it != self._member]:
            free = free_at(self._state, self._lot, sender)
            # A sender can hold more only if it still has goods.
            for index, share in share_holds(lines, takers[sender])[0].items():
                more = min(max(share - lines[index].held, 0), free)
                shares[index] = min(lines[index].held + more, share)
                free -= more
        taken, left = share_holds(lines, sorted(everyone))
        total = taken.total() + left[None]
        # A hold stays where it is before it goes to other goods.
        for may_grow, index in product((False, True), everyone):
            limit = lines[index].count if may_grow else min(lines[index].held, lines[index].count)
            shares[index] += max(min(total - shares.total() - room, limit - shares[index]), 0)
        coming[None] = max(coming[None], total - shares.total())
        return shares, coming

    def _hold_stock(
        self, member: str, shares: dict[int, int], room: int, *, reviews: bool = True
    ) -> int:
        """Gives a member's lines the holds `shares`. If its stock is too small for them, up to
        `room` waits in transit for the next delivery. Returns how much does. `reviews` is false if
        goods are about to leave with the holds that this withdraws."""
        context, state, lot, lines = self._context, self._state, self._lot, self._lines
        log, loose = HoldLog(state, lot, member), loose_at(state, lot, member)
        before, waiting = log.held(), 0
        changes = [(share - lines[index].held, index) for index, share in shares.items()]
        shipped = shipping_times(lines, shares)
        for change, index in sorted(it for it in changes if it[0]):
            log.deliver(lines[index].at_ms, change, shipped[lines[index].at_ms], self._receiver)
            excess = log.held() + self._marked[member] - loose
            part = max(min(change, excess, room - waiting), 0)
            log.deliver(lines[index].at_ms, -part)
            lines[index] = replace(lines[index], held=shares[index] - part)
            waiting += part
        if (short := log.held() - loose) > 0:
            log.append(HoldLine(context.at_ms, 0, loose, context.number))
            since_ms = min((lines[it].at_ms for it in shares if lines[it].held), default=NEVER)
            for buyer in receivers_since(context, member, lot, since_ms, loose=True):
                alert_corrected(context, buyer, lot, is_loss=False, sender=member)
            if member != context.organization:  # The event took the goods that stood in for these.
                goods = context.goods(lot, short)
                context.moves.hold(goods, context.organization, context.at_ms, context.number)
                lost = short - free_at(state, lot, context.organization)
                hold_written_off(
                    state, lot, context.organization, lost, context.at_ms, lost_too=True
                )
            else:
                self._dropped += short
        save_held(state, lot, member, log)
        total = sum([change for change, _ in changes])
        gone = before + total - waiting - log.held()
        hold_gone = partial(hold_written_off, state, lot, member, lost_too=short > 0)
        hold_gone(gone - max(short, 0), context.at_ms)
        # What the limit has cut off comes back if a late event makes room, so it is provisional.
        hold_gone(min(gone, short), context.at_ms, cause=context.number)
        if total < 0 and reviews and context.card(member, lot).draws:
            context.review(member, lot, context.now_ms)  # The holds may have kept spare draws.
        if total and member != context.organization:
            context.corrected.setdefault(member, Tally()).amounts.setdefault(lot, abs(total))
        return waiting

    def _hold_routes(self, coming: Counter[str | None]) -> None:
        state, lot = self._state, self._lot
        routes = routes_to(state, lot, self._receiver)
        shares = {it: min(free_at(state, lot, it), coming[parts_of(it)[0]]) for it in routes}
        if sum(shares.values()) < coming[None]:  # A receipt closed another sender's shipment.
            shares = dict.fromkeys(routes, coming[None])
        for route, share in shares.items():
            self._hold_route(route, share)

    def _hold_route(self, route: str, count: int) -> None:
        key = self._state, self._lot, route
        log = HoldLog(*key)
        log.set_firm(count, loose_at(*key))
        save_held(*key, log)
