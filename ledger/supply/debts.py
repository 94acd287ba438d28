"""Keeps a member from passing on more of a lot than it got (ADR 0077).

A late shipping can take goods that later events have used up, because they came back in between.
Until that return is reported, the sender is in *debt*, and what it shipped is *unbacked*. Unbacked
goods can move between members or be written off, but no one can use or export them. Only events
that happened before the sender ran short can take them to a ward or an outside customer, because
the round trip may have led there. They are the last to leave each location. All quantities are in
millionths of the lot's unit.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.goods import LOT, NumberEntry
from ledger.schema.stock import DEBT_PARTY, DEBTS, DEBTS_MAX, DEBTS_STORED_MAX, Debt, DebtsEntry
from ledger.state import EntryReader, Overlay
from ledger.supply.amounts import millionths
from ledger.supply.cards import card_of, held_surplus, kept_by, peak_stock
from ledger.supply.holdings import Moves, ended, parts_of

_UNUSED: Final = ("active", "decommissioned", "destroyed")
_RETURNABLE: Final = (*_UNUSED, "dispensed", "exported")
_OPEN_TRIPS_MAX: Final = 2
"""How many times a debtor's whole stock can be dispensed or exported without backing."""


def unbacked(state: EntryReader, lot: str, location: str, at_ms: int | None = None) -> int:
    """Returns how much of a lot at `location` is unbacked, or already was at event time `at_ms`."""
    entry = DEBTS.get(state, lot)
    if entry is None or (at_ms is not None and at_ms < entry.due_ms):
        return 0
    return sum([it.count for it in entry.debts if it.location == location])


def exposure_limit(state: EntryReader, lot: str, member: str) -> int:
    """Returns how much of a lot can be used or exported for which `member` may have no backing."""
    entry = LOT.get(state, lot)
    whole = 0 if entry is None or entry.amount is None else millionths(entry.amount)
    # A count can inflate the card, but not the lot.
    return _OPEN_TRIPS_MAX * min(peak_stock(card_of(state, member, lot)), whole)


def pledge(request: Request, lot: str, member: str, *, is_owed: bool) -> None:
    """Notes whether `member` has to get goods back for its own holds, which raises the alert."""
    old = DEBTS.get(request.state, lot) or DebtsEntry(request.block.timestamp_ms, 0, ())
    pledgers = {*old.pledgers, member} if is_owed else {*old.pledgers} - {member}
    _save(request.state, lot, old, replace(old, pledgers=tuple(sorted(pledgers))))


class Debts:
    """Updates the debts in one lot for moves that have been saved. `changes` has the amount that
    each location gained or lost in an event that happened at `at_ms`."""

    def __init__(
        self, state: Overlay, lot: str, changes: Mapping[str, int], at_ms: int, now_ms: int
    ) -> None:
        self._state = state
        self._lot = lot
        self._changes = changes
        self._before = DEBTS.get(state, lot) or DebtsEntry(now_ms, 0, ())
        self._at_ms = at_ms
        self._now_ms = now_ms
        self._due_ms = self._before.due_ms
        self._debts = Counter({(it.debtor, it.location): it.count for it in self._before.debts})

    def settle(self, borrowers: list[str], reclaimed: str | None = None) -> None:
        """Raises `Rejected` if the moves use unbacked goods, or if a member not in `borrowers`
        passes on goods for which there is only its own word. `reclaimed` is a route that gets its
        own goods back from a member."""
        for location, change in self._changes.items():
            if change < 0 and self._debts:
                self._follow(location)
        members = dict.fromkeys(filter(None, (*borrowers, *map(_owner, self._changes))))
        # Those that gain come last, because only then is it known whether their gain is backed.
        for member in sorted(members, key=lambda it: self._changes.get(it, 0) > 0):
            self._balance(member, may_borrow=member in borrowers, must_give=bool(reclaimed))
        for debtor, location in self._debts:
            if _is_out(location) and self._changes.get(location, 0) > 0:
                self._check_limit(debtor)
        if reclaimed:
            self._leave_outside(reclaimed)
        debts = tuple([Debt(*key, count) for key, count in self._debts.items() if count])
        after = replace(self._before, due_ms=self._due_ms, debts=debts)
        # Other members' debts must not keep a receiver from getting its goods back.
        limit = DEBTS_STORED_MAX if reclaimed else DEBTS_MAX
        _save(self._state, self._lot, self._before, after, limit)

    def _leave_outside(self, route: str) -> None:
        """Takes the new debts off goods that are back on their `route`. Those are as real as their
        sender's, so the debtors must have passed on the unbacked ones, to no known place."""
        before = Counter({(it.debtor, it.location): it.count for it in self._before.debts})
        for (debtor, location), count in (self._debts - before).items():
            if location == route and debtor != parts_of(route)[0]:
                self._debts[debtor, route] -= count
                self._debts[debtor, ended(debtor, "exported")] += count

    def relieved(self) -> list[str]:
        """Returns the members that have fewer unbacked goods after `settle`."""
        paid = (it for it in self._before.debts if self._debts[it.debtor, it.location] < it.count)
        return [it.location for it in paid if it.location == _owner(it.location)]

    def _follow(self, source: str) -> None:
        """Moves the unbacked goods that no longer fit at `source` to where the event put goods."""
        here = [key for key in self._debts if key[1] == source]
        left, _ = Moves().after(self._state, self._lot, source)
        excess = min(self._total(here) - left, -self._changes[source])
        allowed = _RETURNABLE if self._at_ms < self._due_ms else _UNUSED
        # A count can move goods from one final status to another, so try the harmless ones first.
        for target in sorted(self._changes, key=lambda it: parts_of(it)[2] not in _UNUSED):
            for (debtor, _), part in self._take(here, min(excess, self._changes[target])):
                if parts_of(target)[2] not in allowed:
                    raise _unverified()
                self._debts[debtor, target] += part
                excess -= part

    def _balance(self, member: str, *, may_borrow: bool, must_give: bool) -> None:
        """Makes a member's debt equal to what it has passed on without having got it."""
        card = card_of(self._state, member, self._lot)
        lacking = held_surplus(self._state, member, self._lot)
        if not (self._debts or card.unverified or card.barred or lacking):
            return
        # Unbacked goods that come back to their debtor are no longer owed to anyone.
        back = {it: n for it, n in self._debts.items() if it[0] == member == _owner(it[1])}
        self._debts -= Counter(back)
        held = [key for key in self._debts if _owner(key[1]) == member]
        owed = [key for key in self._debts if key[0] == member]
        own = kept_by(self._state, Moves(), member, self._lot) - self._total(held)
        short = card.unverified + card.barred - own
        if lacking:
            # The real goods have no hold, so they must be unbacked unless they are still packed.
            count, loose = Moves().after(self._state, self._lot, member)
            short = max(short + lacking, lacking - count + loose)
        # Otherwise, a member could write off a quarantined case and still ship its contents.
        sent = sum([max(n, 0) for way, n in self._changes.items() if _owner(way) != member])
        short = max(short, min(short + self._sealed(member), self._total(owed) + sent))
        short -= self._total(owed)
        self._take(owed, -short)
        if short > 0:
            for way, gain in self._changes.items():
                if (part := min(gain, short)) > 0 and _owner(way) != member:
                    self._debts[member, way] += part
                    short -= part
            if short or (card.barred and not must_give) or not may_borrow:
                raise _unverified()
            self._due_ms = max(self._due_ms, min(card.lines[-1].at_ms, self._now_ms))
        # A debtor pays with the unbacked goods that it gets, so that a circle of debts cancels out.
        for key in [key for key in self._debts if key[0] == member]:
            for (debtor, _), part in self._take(held, self._debts[key]):
                self._debts[key] -= part
                if debtor != _owner(key[1]):
                    self._debts[debtor, key[1]] += part

    def _sealed(self, member: str) -> int:
        """Returns what a member has written off inside containers, which backs no other goods."""
        places = ended(member, "destroyed"), ended(member, "decommissioned")
        amounts = (Moves().after(self._state, self._lot, it) for it in places)
        return sum([count - loose for count, loose in amounts])

    def _check_limit(self, debtor: str) -> None:
        """Rejects moves that put too much of a member's debt on wards or with outside customers."""
        out = self._total([key for key in self._debts if key[0] == debtor and _is_out(key[1])])
        before = [it for it in self._before.debts if it.debtor == debtor and _is_out(it.location)]
        has_grown = out > sum([it.count for it in before])
        if has_grown and out > exposure_limit(self._state, self._lot, debtor):
            raise _unverified()

    def _total(self, keys: list[tuple[str, str]]) -> int:
        return sum([self._debts[key] for key in keys])

    def _take(self, keys: list[tuple[str, str]], count: int) -> list[tuple[tuple[str, str], int]]:
        """Deducts up to `count` from the debts `keys`, and returns the part of each."""
        parts = []
        for key in keys:
            if (part := min(count, self._debts[key])) > 0:
                self._debts[key] -= part
                count -= part
                parts.append((key, part))
        return parts


def _save(
    state: Overlay, lot: str, old: DebtsEntry, new: DebtsEntry, limit: int = DEBTS_MAX
) -> None:
    if len(new.debts) + len(new.pledgers) > max(limit, len(old.debts) + len(old.pledgers)):
        raise _unverified()
    if (new.debts, new.pledgers) != (old.debts, old.pledgers):
        DEBTS.put(state, lot, entry=new if new.debts or new.pledgers else None)
        parties = {it for each in new.debts for it in (each.debtor, *parts_of(each.location)[:2])}
        for member in sorted(filter(None, {*parties, *new.pledgers})):
            DEBT_PARTY.put(state, member, lot, entry=NumberEntry(0))


def _is_out(location: str) -> bool:
    return parts_of(location)[2] not in _UNUSED


def _owner(location: str) -> str | None:
    """Returns the member that has the goods at `location`, or None if it has passed them on."""
    member, receiver, status = parts_of(location)
    return member if receiver is None and status != "exported" else None


def _unverified() -> Rejected:
    return Rejected("supply.unverified", "quantities")
