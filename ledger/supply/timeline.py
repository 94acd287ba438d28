"""Says where an item was at a past time, from its history in the order of event times."""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise, takewhile
from typing import ClassVar, Final, NamedTuple

from chain.errors import Rejected
from chain.types import DAY_MS, MINUTE_MS
from ledger.schema.goods import (
    CONTAINER,
    EMPTIED,
    EVENT,
    ITEM,
    PACKED_ITEMS,
    RECENT_EVENTS_MAX,
    REMARK,
    EventEntry,
    History,
    ItemEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, Status
from ledger.state import EntryReader, Overlay
from ledger.supply.events.steps import (
    IN_STOCK,
    RETURNED,
    Effect,
    Rule,
    is_ending,
    is_export,
    keeps_packed,
    rule_of,
)
from ledger.supply.histories import NO_HISTORY, latest
from ledger.supply.naming import is_pack
from ledger.supply.quality.conditions import is_unsellable

LATE_MS: Final = 3 * DAY_MS
"""For how long after an event was recorded an earlier one can still be put before it."""
CLOCK_ERROR_MS: Final = 10 * MINUTE_MS
"""By how much the clocks of a member's systems are expected to differ."""
LOOK_BACK_MAX: Final = 64
"""How many of an item's latest events are put in order."""
_LONG_LOOK_BACK: Final = 4_096
READS_MAX: Final = 32_768
"""How many history entries one event may read to be judged, and again to settle its items."""
HANDED_OVER: Final[tuple[Status, ...]] = ("exported", "dispensed", "administered", "consumed")
"""The statuses of goods whose recipients or products a recall has to find."""
USED_UP: Final[tuple[Status, ...]] = (*HANDED_OVER, "destroyed")
_FURTHER_USES: Final = (
    ("administered", "decommissioned"),  # A count cannot find a pack whose dose is reported late.
    ("consumed", "consumed"),
    ("destroyed", "destroyed"),
    ("destroyed", "decommissioned"),
)
_RECOMMISSIONED: Final = ("repeated", "commission")
_STEPS_PER_READ: Final = 4
"""Going through this many moves again, to follow an item, counts as reading one entry."""
_CHAIN_MAX: Final = 32
"""How many totes are followed if each was sold or used inside the next."""


class Move(NamedTuple):
    """What event `number` says about an item: `member` left it with `status`, either in `container`
    or in the hands of, or on its way to, `holder`. Moves sort by time."""

    at_ms: int
    number: int
    effect: Effect
    member: str
    holder: str
    status: Status
    is_packed: bool
    """True if there is a `container`. A packing's moves differ only in that, and must sort."""
    container: str | None
    recorded_ms: int
    is_return: bool
    is_intake: bool
    is_guess: bool
    """True for an implied opening or arrival, which only guesses where the container was."""
    is_rescan: bool
    """True for a receipt or filling that changed nothing, so the item may have stayed packed."""
    is_applied: bool
    """False if the event only joined the item's history, and left the item where it was."""
    is_opened: bool
    """True for a late unpacking that left the item where it was, but did take its contents out."""
    is_sent_back: bool
    """True for a shipping that marked the item as returned or unusable."""
    rule: Rule

    @property
    def is_receipt(self) -> bool:
        return self.effect in {"receive", "accept"}

    @property
    def is_underway(self) -> bool:
        """True if the event shipped the item to a member."""
        return self.effect == "ship" and self.status == "active"

    @property
    def is_filling(self) -> bool:
        """True if the event packed goods into the item."""
        return self.effect == "pack" and self.container is None

    def allows(self, move: "Move") -> bool:
        """Returns True if this move leaves the item at the disposal of the member of `move`."""
        return move.member == self.holder or (move.effect == "void" and move.member == self.member)

    def rules_out(self, move: "Move") -> bool:
        """Returns True if this move used the item up, so that `move` cannot be its next."""
        is_refill = move.is_filling and self.status != "destroyed"
        is_back = self.allows(move) and (move.is_return or is_refill or move.is_rescan)
        goes_on = self.status in move.rule.before or (self.status, move.status) in _FURTHER_USES
        return self.status in USED_UP and not (is_back or goes_on)

    def stays_in(self, container: str) -> bool:
        """Returns True if the event may have left the item in `container`."""
        return self.is_rescan or self.is_filling or self.container == container


def time_of(event: EventEntry) -> int:
    """Returns when an event happened, which cannot be after the ledger recorded it."""
    return min(event.event_time_ms, event.recorded_ms)


def is_effective(event: EventEntry) -> bool:
    """Returns True for a state-changing (binding) event that is neither reversed nor a reversal."""
    return event.binding and event.error is None and not event.declares_error


def is_about(state: EntryReader, number: int, item: str) -> bool:
    """Returns False if an event in an item's history only implied a step for it, such as opening
    it. That event's report or release concerns other goods."""
    remark = REMARK.get(state, number, item)
    return remark is None or remark.kind not in {"unnamed", "retracted"}


def events_of(state: EntryReader, item: str) -> list[EventEntry] | None:
    """Returns the effective events about an item, or None if it has too many to read."""
    entry = ITEM.get(state, item)
    numbers = latest(state, item, entry.history, LOOK_BACK_MAX) if entry else ()
    events = filter(None, (EVENT.get(state, it) for it in numbers if is_about(state, it, item)))
    return list(filter(is_effective, events)) if len(numbers) < LOOK_BACK_MAX else None


def _overrides(move: Move, moves: list[Move]) -> bool:
    """Returns True if the ledger carried out `move` after a later one, as if a clock was wrong. The
    item's place then rests on `move`, so it has to stay in the history."""
    later = (it for it in moves if it > move and it.is_applied)
    return move.is_applied and any(it.number < move.number for it in later)


def _without_paperwork(moves: list[Move]) -> list[Move]:
    """Omits what a member merely booked after it had sold or used the item, and the doses that a
    ward took from it, so that it stays gone."""
    if not any(it.status in HANDED_OVER for it in moves):
        return moves
    kept = moves[:1]
    for move in moves[1:]:
        last = kept[-1]
        is_booking = (move.is_receipt or move.effect == "void") and not move.is_return
        is_idle = not (move.is_applied or move.is_opened)
        is_booking = is_booking or (move.effect == "unpack" and is_idle)
        is_booking = is_booking or (move.rule.is_ward_dose and last.status == "dispensed")
        # An intake's first events are dated before the sale, and its receipt is an ordinary event.
        is_back = last.status == "exported" and (
            move.is_intake or any(it.is_intake and it.number > last.number for it in moves)
        )
        is_gone = last.status in HANDED_OVER and not is_back
        if not (is_gone and is_booking and move.member == last.member):
            kept.append(move)
    return kept


class Timeline:
    """Reads each item's history once. Raises `Rejected` after more than `reads_max` entries. With
    `before`, it ignores the event with that number and those that arrived after it. It reads the
    latest `look_back` events of an item. If it `is_metered`, the running event pays for them."""

    _CLOCK_ERROR: ClassVar[int] = CLOCK_ERROR_MS

    def __init__(
        self,
        state: EntryReader,
        before: int | None = None,
        look_back: int | None = None,
        reads_max: int | None = None,
        *,
        is_metered: bool = True,
    ) -> None:
        self._is_metered = is_metered
        self._reads_max = reads_max or READS_MAX
        self._look_back = look_back or LOOK_BACK_MAX
        self._before = before
        self._state = state
        self._events: dict[int, EventEntry] = {}
        self._shared: dict[tuple[int, str | None, bool], Move | None] = {}
        """The result of `_move` for its arguments. Most of an event's items have the same move."""
        self._histories: dict[str, Sequence[int]] = {}
        self._moves: dict[str, list[Move]] = {}
        self._emptyings: dict[str, list[Move]] = {}
        self._refills: dict[str, dict[Move, Move]] = {}
        self._guesses: dict[str, list[Move]] = {}
        self._carried: dict[str, list[Move]] = {}
        self._deferred: dict[str, dict[int, EventEntry]] = {}
        self._wholes: dict[str, set[bytes]] = {}
        self._ward_doses: dict[str, list[int]] = {}
        """The times of the doses that `_without_paperwork` omits, which still count as uses."""
        self._places: dict[tuple[str, int], tuple[Move | None, list[str]]] = {}
        self._uses: dict[tuple[str, int], int] = {}
        self._cut: set[str] = set()
        self._depth = 0
        self.reads = 0

    def refresh(self) -> None:
        """Forgets what was read, after the current event has been stored."""
        self._events.clear()
        self._shared.clear()
        self._moves.clear()
        self._emptyings.clear()
        self._places.clear()
        self._uses.clear()
        self.reads = 0

    def forget(self, item: str) -> None:
        """Has the history of `item` read again, after one of its moves has changed."""
        self._moves.pop(item, None)
        self._places.clear()

    def after(self, item: str, at_ms: int) -> list[Move]:
        """Returns the moves after `at_ms` that name `item` itself, oldest first."""
        moves = self._moves_of(item)
        return moves[bisect_left(moves, (at_ms + 1,)) :]

    def events(self, item: str) -> dict[int, EventEntry]:
        """Returns the latest events of `item` by number, including those that did not move it."""
        self._moves_of(item)
        return {it: self._events[it] for it in self._histories[item] if it in self._events}

    def deferrals(self, pack: str, at_ms: int, now_ms: int) -> dict[int, EventEntry]:
        """Returns the recent decommissionings of `pack` after `at_ms` that have only put it on
        hold, because it had been shipped. They are not among its moves."""
        self._moves_of(pack)
        return {
            number: it
            for number, it in self._deferred.get(pack, {}).items()
            if is_effective(it) and time_of(it) > at_ms and now_ms <= it.recorded_ms + LATE_MS
        }

    def carried(self, item: str, at_ms: int) -> list[Move]:
        """Returns the moves after `at_ms` that `after` omits, because their events also name a
        container that `item` was in. They count once a late event takes it out of there."""
        return [it for it in self.listings(item) if it.at_ms > at_ms and not it.is_receipt]

    def listings(self, item: str) -> list[Move]:
        """Returns the moves, including receipts, that only list `item` among the contents of a
        container."""
        self._moves_of(item)
        return self._carried[item]

    def whole_of(self, number: int) -> bytes | None:
        event = self._events.get(number) or EVENT.get(self._state, number)
        return event.whole if event else None

    def wholes(self, item: str) -> set[bytes]:
        """Returns the divided events in the history of `item`. Reversed parts count too, or
        reversing only a pallet's part would turn the `listings` of its packs into moves."""
        self._moves_of(item)
        return self._wholes[item]

    def is_output(self, item: str, member: str) -> bool:
        """Returns True if a transformation by `member` has made `item`."""
        own = (
            it for it in self._moves_of(item) if (it.effect, it.member) == ("commission", member)
        )
        return any(REMARK.get(self._state, it.number, item) for it in own)

    def seemed_inside(self, item: str, number: int) -> bool:
        """Returns True if the ledger has had `item` in a container that event `number` names."""
        remark = REMARK.get(self._state, number, item)
        return remark is not None and remark.kind == "repeated" and remark.packed is not None

    def is_listing(self, item: str, number: int) -> bool:
        """Returns True if event `number` is noted as one of the `listings` of `item`, and no late
        event has refuted that. The event may be too old to be put in order."""
        if not self.seemed_inside(item, number):
            return False
        return all(it.number != number or it.is_rescan for it in self._moves_of(item))

    def _until(self, item: str, at_ms: int) -> list[Move]:
        moves = self._moves_of(item)
        return moves[: bisect_left(moves, (at_ms + 1,))]

    def is_only_vouched(self, item: str, member: str) -> bool:
        """Returns True if all of an item's moves come from the files of `member`'s suppliers."""
        return all(it.is_intake and it.member == member for it in self.after(item, -1))

    def is_cut(self, item: str) -> bool:
        """Returns True if `item` may have more events than were read."""
        self._moves_of(item)
        return item in self._cut

    def locate(self, item: str, at_ms: int) -> tuple[Move | None, list[str]]:
        """Returns the move that determined who had `item` at `at_ms`, or None if that is unknown,
        and the containers around it at that time, innermost first."""
        if (item, at_ms) not in self._places:
            self._places[item, at_ms] = self._locate(item, at_ms)
        return self._places[item, at_ms]

    def _locate(self, item: str, at_ms: int) -> tuple[Move | None, list[str]]:
        containers: list[str] = []
        for _ in range(NESTED_LEVELS_MAX + 1):
            moves = self._until(item, at_ms)
            if len(moves) > LOOK_BACK_MAX:
                self._count_reads(len(moves) // (2 * LOOK_BACK_MAX))
            last = next((it for it in reversed(moves) if not it.is_rescan), None)
            if last is not None and last.is_filling:
                # A case that the ledger packed after this filling arrived is still on its pallet.
                outer = max(
                    (it for it in moves if not (it.is_rescan or it.is_filling)), default=last
                )
                last = outer if outer.is_applied and outer.number > last.number else last
            if last is None or last.container is None:
                ward = self._ward_of(item, moves) if last and last.effect == "use" else None
                return ward or (moves[-1] if moves else None), containers
            item = last.container
            if emptying := self._emptying_after(last, at_ms):
                return max(emptying, moves[-1]), containers
            containers.append(item)
        return None, containers

    def _ward_of(self, item: str, moves: list[Move]) -> Move | None:
        """Returns the dispensing of a container from which the last of an item's `moves`, which are
        partial doses, have taken it. The item then stays on that ward."""
        doses = list(takewhile(lambda it: it.rule.is_ward_dose, reversed(moves)))
        if not doses or self._depth > _CHAIN_MAX:
            return None
        self._depth += 1
        last, _ = self.locate(item, doses[-1].at_ms - 1)
        self._depth -= 1
        is_ward = last and (last.status, last.member) == ("dispensed", doses[-1].member)
        return last if is_ward else None

    def locate_with_openings(self, item: str, at_ms: int) -> tuple[Move | None, list[str]]:
        """Like `locate`, but also believes the ledger's guess that an opened case left its pallet.
        A late event must not be judged by that guess, because it may refute it."""
        last, around = self.locate(item, at_ms)
        for level, case in enumerate([item, *around]):
            if not (last and self.openings(case, 0)):
                continue
            moves = [it for it in self._until(case, at_ms) if not it.is_rescan]
            # The outermost counts too if only an emptying has taken it off its pallet.
            moves = moves if level < len(around) else moves[-1:]
            packed_ms = max((it.at_ms for it in moves if it.container), default=at_ms)
            if found := [it for it in self.openings(case, packed_ms) if it.at_ms < last.at_ms]:
                return found[-1], around[:level]
        return last, around

    def has_arrived_packed(self, item: str, member: str, at_ms: int) -> bool:
        """Returns True if `member` had received `item` in a container before `at_ms`, and had left
        it there. The item's own receipt at that time is then only a second scan."""
        last, around = self.locate(item, at_ms - 1)
        return bool(around and last and last.is_receipt and last.member == member)

    def follow(
        self, move: Move, at_ms: int, *, with_openings: bool = False
    ) -> tuple[Move | None, list[str]]:
        """Returns what `locate` would if `move` were the item's last one, or what
        `locate_with_openings` would."""
        if move.container is None:
            return move, []
        if emptying := self._emptying_after(move, at_ms):
            return emptying, []
        locate = self.locate_with_openings if with_openings else self.locate
        last, containers = locate(move.container, at_ms)
        return last, [move.container, *containers]

    def _emptying_after(self, packing: Move, until_ms: int) -> Move | None:
        """Returns the emptying that undid `packing`, or the move that left the goods behind."""
        emptyings = self.emptyings(container := packing.container or "")
        index = bisect_left(emptyings, (packing.at_ms, packing.number + 1))
        if index == len(emptyings) or (first := emptyings[index]).at_ms > until_ms:
            return None
        return self.refills(container).get(first, first)

    def since_applied(self, item: str) -> tuple[Move | None, list[Move]]:
        """Returns the move of `item` that the ledger carried out last, and those dated after it,
        including the implied openings since."""
        moves = self._moves_of(item)
        start = max((it for it in moves if it.is_applied), key=lambda it: it.number, default=None)
        if start is None:
            return None, []
        if start.is_receipt and not start.is_intake:  # A supplier's clock must not undo it.
            moves = [it for it in moves if not (it.is_intake and it.is_applied)]
        guesses = [it for it in self._guesses[item] if it.number > start.number]
        if start.container is not None:  # It cannot have come out before it went in.
            # A late pick concerns the container's earlier pallet.
            early = [it for it in guesses if it < start and not self._events[it.number].late]
            guesses = [*(it._replace(at_ms=start.at_ms) for it in early), *self._guesses[item]]
        ahead = sorted(it for it in (*moves, *guesses) if it > start)
        self._count_reads(len(ahead) // _STEPS_PER_READ)
        return start, ahead

    def is_unreturned(self, item: str, at_ms: int) -> bool:
        """Returns True if `item` itself was sold or used by `at_ms`, and had not come back. If that
        event is dated before the item's delivery, `locate` overlooks it."""
        for move in reversed(self._until(item, at_ms)):
            if move.status in HANDED_OVER or move.is_return or move.is_intake or move.is_filling:
                return move.status in HANDED_OVER
        return False

    def is_observed(self, item: str, at_ms: int, *, by_name: bool = False) -> bool:
        """Returns True if `item` was, or may have been, observed after `at_ms`. With `by_name`,
        an observation of its contents does not count, even if that implied its arrival."""
        openings = self.openings(item, at_ms) if by_name else ()
        implied = [self._events[it.number] for it in openings]
        return self.has_later(
            item, at_ms, lambda it: rule_of(it).effect == "observe" and it not in implied
        )

    def is_stored(self, item: str, member: str, from_ms: int, until_ms: int) -> bool:
        """Returns True if `member` saw, or may have seen, `item` in its stock during a period."""
        return self.has_later(
            item,
            from_ms,
            lambda it: (
                it.step in IN_STOCK and it.organization == member and time_of(it) <= until_ms
            ),
        )

    def has_later(self, item: str, at_ms: int, matches: Callable[[EventEntry], bool]) -> bool:
        """Returns True if `item` has, or may have, an event after `at_ms` that `matches`."""
        entry = ITEM.get(self._state, item)
        if entry is None or (entry.dated_ms <= at_ms and entry.status != "consumed"):
            return False
        numbers = latest(self._state, item, entry.history, LOOK_BACK_MAX)
        self._count_reads(len(numbers))
        events = filter(None, (EVENT.get(self._state, each) for each in numbers))
        # A flood of events must not push that event out of sight.
        return len(numbers) == LOOK_BACK_MAX or any(
            is_effective(it) and time_of(it) > at_ms and matches(it) for it in events
        )

    def is_named_by_others(self, item: str, member: str, at_ms: int) -> bool:
        """Returns True if anyone but `member` has, or may have, named `item` after `at_ms`. So that
        postdating hides no scan, its later holders' events since its last move count too, unless
        they had shipped it on. Implied steps, and observations that count as receipts, do not."""
        entry, (start, _) = ITEM.get(self._state, item), self.since_applied(item)
        if entry is None or start is None or item in self._cut:
            return True
        holders, first = self.holders(item, at_ms), start.number + bool(start.container)
        for number in latest(self._state, item, entry.history, LOOK_BACK_MAX):
            event, remark = EVENT.get(self._state, number), REMARK.get(self._state, number, item)
            kind = remark.kind if remark else None
            if event and kind == "held" and not is_ending(event):
                continue  # The event reported a problem with a container that the item had been in.
            if event and event.organization != member and kind not in {"unnamed", "stocked"}:
                is_since = number >= first and event.organization in holders
                if time_of(event) > at_ms or (is_since and not self._sent_on(item, event, at_ms)):
                    return True
        return False

    def _sent_on(self, item: str, event: EventEntry, until_ms: int) -> bool:
        """Returns True if the member of `event` shipped `item` between then and `until_ms`."""
        own = (
            it for it in self.moves_since(item, time_of(event)) if it.member == event.organization
        )
        sent = (it for it in own if it.is_underway and it.at_ms < until_ms)
        return any(self.locate(item, it.at_ms)[0] == it for it in sent)

    def contents(
        self,
        container: str,
        at_ms: int,
        only: Callable[[ItemEntry], bool] | None = None,
        *,
        with_unclear: bool = False,
    ) -> list[str] | None:
        """Returns the items that were directly in `container` at `at_ms`, or None if some may have
        been packed too many events ago. `with_unclear` adds those whose histories are cut. `only`
        selects items by their entries, which saves reading the others' histories."""
        emptied = [it[:2] for it in self.emptyings(container) if it.at_ms <= at_ms]
        is_complete = bool(emptied) or container not in self._cut
        packed: dict[str, None] = {}
        for move in self._moves_of(container):
            if move.is_filling and move.at_ms <= at_ms and all(it <= move[:2] for it in emptied):
                entry = PACKED_ITEMS.get(self._state, move.number)
                names = dict.fromkeys(entry.items if entry else ())
                self._count_reads((len(names) + 1) // 2 if only else len(names))
                packed |= names
                is_complete = is_complete or (entry is not None and entry.had_none)
        if not is_complete:
            return None
        return [
            each
            for each in packed
            if only is None or ((item := ITEM.get(self._state, each)) and only(item))
            if self.locate(each, at_ms)[1][:1] == [container]
            or (with_unclear and self.is_cut(each))
        ]

    def contents_since(self, container: str, at_ms: int) -> list[str]:
        """Returns the items that are known to have been directly in `container` since `at_ms`."""
        found = dict.fromkeys(self.contents(container, at_ms) or ())
        for move in self.after(container, at_ms):
            if move.is_filling and (listed := PACKED_ITEMS.get(self._state, move.number)):
                self._count_reads(len(listed.items))
                found |= dict.fromkeys(listed.items)
        return list(found)

    def packed_before(self, container: str, at_ms: int) -> list[str]:
        """Returns the items that may have been directly in `container` at `at_ms`. Unlike
        `contents`, it reads as far back as necessary, and includes items that had left."""
        entry, found = ITEM.get(self._state, container), dict[str, None]()
        numbers = latest(self._state, container, entry.history if entry else NO_HISTORY, READS_MAX)
        self._count_reads(len(numbers) // RECENT_EVENTS_MAX)
        for number in numbers:
            listed, event = PACKED_ITEMS.get(self._state, number), EVENT.get(self._state, number)
            self._count_reads(1 + len(listed.items if listed else ()))
            if listed and event and event.parent == container and time_of(event) <= at_ms:
                found |= dict.fromkeys(listed.items)
                if listed.had_none:
                    break
        return list(found)

    def handovers(self, container: str, from_ms: int, until_ms: int) -> list[Move]:
        """Returns the moves that gave `container`, or one around it, to a patient or an outside
        customer in a period, or consumed it. The period ends early if the container is emptied."""
        found: dict[Move, None] = {}
        periods = [(container, from_ms, until_ms)]
        while periods:
            item, start_ms, end_ms = periods.pop()
            moves = [it for it in self.after(item, start_ms) if it.at_ms <= end_ms]
            self._count_reads(LOOK_BACK_MAX)
            for move in moves:
                if move.effect == "use" or move.status in HANDED_OVER:
                    found[move] = None
                if move in self.emptyings(item):
                    break
                if outer := move.container:
                    ends = (it.at_ms for it in moves if it > move and not it.stays_in(outer))
                    periods.append((outer, move.at_ms, next(ends, end_ms)))
        return list(found)

    def holders(self, item: str, at_ms: int) -> list[str]:
        """Returns the members that have had `item` since `at_ms`, or a container that it was in."""
        last, _ = self.locate(item, at_ms)
        found = [last.holder] if last else []
        for move in self.moves_since(item, at_ms):
            found += (move.member, move.holder)
        return list(dict.fromkeys(found))

    def moves_since(self, item: str, at_ms: int) -> Iterator[Move]:
        """Yields the moves after `at_ms` of `item`, and of the containers that it has been in."""
        names = [item, *self.locate(item, at_ms)[1]]
        for name in names:
            moves = self.after(name, at_ms)
            self._count_reads(len(moves) // _STEPS_PER_READ)
            for move in moves:
                yield move
                if move.container is not None and move.container not in names:
                    names.append(move.container)

    def handlings(self, container: str) -> list[Move] | None:
        """Returns the moves and openings of `container`, and the emptyings of the pallets that it
        has been on, which do not name it. Returns None if some may be out of sight."""
        moves = self._moves_of(container)
        pallets = dict.fromkeys(it.container for it in moves if it.container)
        emptyings = [it for each in pallets for it in self.emptyings(each)]
        found = [*moves, *self.openings(container, -1), *emptyings]
        self._count_reads(len(found) // _STEPS_PER_READ)
        return None if any(map(self.is_cut, (container, *pallets))) else found

    def openings(self, container: str, at_ms: int) -> list[Move]:
        """Returns the implied openings of `container` after `at_ms`."""
        if container not in self._moves:
            self._moves_of(container)
        guesses = self._guesses[container]  # Most have none, and this is called for each move.
        return [each for each in guesses if each.at_ms > at_ms] if guesses else []

    def emptyings(self, container: str) -> list[Move]:
        """Returns the moves that took everything out of `container`, oldest first."""
        if container not in self._emptyings:
            entry, moves = CONTAINER.get(self._state, container), self._moves_of(container)
            generations = range(0 if entry is None else entry.generation)[::-1]
            if self._before is None:
                generations = generations[: len(moves)]
            found = [EMPTIED.get(self._state, container, each) for each in generations]
            numbers = [each.event for each in found if each is not None]
            numbers += [it.number for it in moves if self._is_late_emptying(it.number, container)]
            # Any late event can have the ledger open a case on a ward, without reporting that.
            listed = set(numbers) - {it.event for it in found if it and it.status == "dispensed"}
            reported = [it for it in moves if it.number in listed and not it.is_filling]
            # Two containers may each have been in the other, so `follow` can come back here.
            self._emptyings[container], self._refills[container] = reported, {}
            self._depth += 1
            for before, move in pairwise(moves):
                if before.container is not None and self._depth > _CHAIN_MAX:
                    continue  # The stack would overflow, and not on every node alike.
                if move.is_filling and (before.container is None or move.number in numbers):
                    last, _ = self.follow(before, move.at_ms)
                    # If the ledger ended the container after this filling, a clock was wrong.
                    is_ended = last is not None and last.status not in {"active", "destroyed"}
                    if last and is_ended and not (last.is_applied and last.number > move.number):
                        self._refills[container][move] = last
            self._depth -= 1
            self._emptyings[container] = sorted([*reported, *self._refills[container]])
        return self._emptyings[container]

    def refills(self, container: str) -> dict[Move, Move]:
        """Returns the fillings of `container` after it had been sold, used or discarded, each with
        the move that did so. With no return in between, it came back without its contents."""
        self.emptyings(container)
        return self._refills[container]

    def uses(self, item: str, at_ms: int, levels: int = NESTED_LEVELS_MAX) -> int:
        """Returns how often `item` had been partly dispensed, or had come back from a ward, by
        `at_ms`. An item has at least the uses of each container that it was in."""
        if (item, at_ms) not in self._uses:
            moves = self._until(item, at_ms)
            self._count_reads(len(moves) // _STEPS_PER_READ)
            count = 0
            last: Move | None = None
            for move in (*moves, None):
                until_ms = move.at_ms if move else at_ms
                place, around = (
                    self.follow(last, until_ms, with_openings=True) if last else (None, [])
                )
                if place and last and last.container and levels:
                    left_ms = self._opened_ms(item, last, until_ms if around else place.at_ms)
                    count = max(count, self.uses(last.container, left_ms, levels - 1))
                if move is not None:
                    # A pack that a ward has written off can only come back as a used one.
                    leaves = move.is_return or move.status == "decommissioned"
                    is_back = leaves and place is not None and place.status == "dispensed"
                    count += is_back or move.effect == "use"
                    last = last if around and move.is_rescan and not is_back else move
            count += bisect_left(self._ward_doses.get(item, ()), at_ms + 1)
            self._uses[item, at_ms] = count
        return self._uses[item, at_ms]

    def _opened_ms(self, case: str, packing: Move, until_ms: int) -> int:
        """Returns when a pick took a case off the pallet of `packing`, or else `until_ms`. What a
        ward takes out leaves the case there, even if the ledger has guessed otherwise."""
        for opening in self.openings(case, packing.at_ms):
            if opening.at_ms < until_ms:
                last, _ = self.follow(packing, opening.at_ms, with_openings=True)
                if last is None or last.status != "dispensed":
                    return opening.at_ms
        return until_ms

    def _is_late_emptying(self, number: int, container: str) -> bool:
        remark = REMARK.get(self._state, number, container)
        return remark is not None and remark.kind == "emptied"

    def _count_reads(self, count: int) -> None:
        self.reads += count
        if self._is_metered and isinstance(self._state, Overlay) and self._state.history_meter:
            self._state.history_meter.spend(count)
        if self.reads > self._reads_max:
            raise Rejected("supply.overtaken", "items")

    def _numbers(self, item: str, history: History) -> Sequence[int]:
        """Returns the numbers of the events of `item` that are put in order."""
        return latest(self._state, item, history, self._look_back, self._before)

    def _moves_of(self, item: str) -> list[Move]:
        if item not in self._moves:
            entry = ITEM.get(self._state, item)
            numbers = self._numbers(item, entry.history if entry else NO_HISTORY)
            self._histories[item] = numbers
            self._deferred.pop(item, None)
            self._count_reads(len(numbers))
            if len(numbers) == self._look_back:
                self._cut.add(item)
            moves = sorted(filter(None, [self._move_of(item, each) for each in numbers]))
            if made := [it for it in moves[1:] if it.effect == "commission"]:
                moves = self._redated(item, max(made, key=lambda it: it.number), moves)
            self._wholes[item] = set(filter(None, map(self.whole_of, numbers)))
            self._guesses[item] = [each for each in moves if each.is_guess]
            own = self._own_moves(item, moves)
            self._moves[item] = kept = _without_paperwork(own)
            self._ward_doses[item] = [
                it.at_ms for it in own if it.rule.is_ward_dose and it not in kept
            ]
        return self._moves[item]

    def _redated(self, item: str, made: Move, moves: list[Move]) -> list[Move]:
        """Returns `moves`, with the commissioning `made` dated before those that its member has
        reported since. Otherwise, a fast clock on a packaging line would seem to take the item out
        of its case."""
        own = (it for it in moves if (it.member, it.is_intake) == (made.member, made.is_intake))
        first = next(it for it in own if it.number >= made.number)
        is_new = all(it.number >= made.number for it in moves) and item not in self._cut
        # A label, or a pack that is taken in again, can have had an earlier life.
        is_close = made.at_ms <= first.at_ms + self._CLOCK_ERROR
        if first == made or not (is_close or (is_new and is_pack(item))):
            return moves
        # The margin leaves room for still earlier events of the line that have yet to arrive.
        at_ms = max(first.at_ms - (self._CLOCK_ERROR if is_new else 0), 0)
        return sorted([made._replace(at_ms=at_ms), *(it for it in moves if it != made)])

    def _own_moves(self, item: str, moves: list[Move]) -> list[Move]:
        """Sets the `listings` of an item aside, and returns its other `moves`."""
        # Two containers may each have been in the other, so `_is_carried` can come back here.
        self._moves[item], self._carried[item] = kept, carried = list[Move](), list[Move]()
        for move in (it for it in moves if not it.is_guess):
            (carried if self._is_carried(item, move) else kept).append(move)
        standing = [it for it in carried if _overrides(it, kept)]
        self._carried[item] = carried = [it for it in carried if it not in standing]
        # A scan still shows that the item arrived.
        scans = [it._replace(is_rescan=True, is_applied=False) for it in carried if it.is_receipt]
        return sorted(kept + standing + scans)

    def _is_carried(self, item: str, move: Move) -> bool:
        """Returns True if `move` only lists `item` among the contents of a container."""
        if move.is_filling or not keeps_packed(move.effect, move.status):
            return False
        if self._depth > _CHAIN_MAX:  # The stack would overflow, and not on every node alike.
            return self.seemed_inside(item, move.number)
        self._depth += 1
        _, around = self._locate(item, move.at_ms)
        self._depth -= 1
        outer = [it for each in around for it in self.after(each, move.at_ms - 1)]
        self._count_reads(len(outer) // _STEPS_PER_READ)
        is_named = any(it.number == move.number and not it.is_filling for it in outer)
        whole = self.whole_of(move.number)
        may_be_named = (self.is_cut(it) or whole in self.wholes(it) for it in around)
        return is_named or (any(may_be_named) and self.seemed_inside(item, move.number))

    def _move_of(self, item: str, number: int) -> Move | None:
        event = self._events.get(number) or EVENT.get(self._state, number)
        if event is None:
            return None  # The event that is being executed is not stored yet.
        self._events[number] = event
        remark = REMARK.get(self._state, number, item)
        kind, is_child = remark.kind if remark else None, event.parent not in (None, item)
        if remark and remark.is_deferred:
            self._deferred.setdefault(item, {})[number] = event
        if (key := (number, kind, is_child)) not in self._shared:
            self._shared[key] = self._move(number, kind, is_child=is_child)
        if (move := self._shared[key]) and remark and remark.is_late_making:
            return move._replace(is_applied=False)
        return move

    def _move(self, number: int, kind: str | None, *, is_child: bool) -> Move | None:
        """Returns what an event says about an item that has a remark of this `kind`, or none."""
        event = self._events[number]
        rule = rule_of(event)
        if kind == "made":
            rule = rule._replace(effect="commission", status="active")
        elif kind in ("arrived", "stocked") or (kind == "unnamed" and event.step in IN_STOCK):
            rule = rule._replace(effect="accept")
        effect, is_guess = rule.effect, kind == "unnamed"
        if (
            not is_effective(event)
            or effect in ("observe", "detach")
            or kind in ("retracted", "noted")
        ):
            return None
        if (kind == "held" and rule.status != "destroyed") or (kind, effect) == _RECOMMISSIONED:
            return None
        if is_child and effect not in ("pack", "unpack") and not is_guess:
            return None
        if is_child and kind == "taken" and self._is_late_emptying(number, event.parent or ""):
            return None  # An emptying does not say which items were inside.
        if is_guess:
            effect = "unpack"
        is_scan = effect in ("receive", "accept", "void") or (effect == "pack" and not is_child)
        is_packed = is_child and effect == "pack"
        return Move(
            time_of(event),
            number,
            effect,
            event.organization,
            (event.receiver if effect == "ship" else None) or event.organization,
            "active" if is_guess else "exported" if is_export(event) else rule.status,
            is_packed,
            event.parent if is_packed else None,
            event.recorded_ms,
            is_return=effect == "receive" and event.disposition == RETURNED,
            is_intake=event.vouched,
            is_guess=is_guess,
            is_rescan=is_scan and kind == "repeated",
            is_applied=kind in (None, "made", "arrived", "unnamed", "taken"),
            is_opened=effect == "unpack" and kind in ("borrowed", "emptied"),
            is_sent_back=effect == "ship" and is_unsellable(event),
            rule=rule,
        )


def long_timeline(
    state: EntryReader, before: int | None = None, reads_max: int | None = None
) -> Timeline:
    """Returns a timeline that reads far enough to see past a busy logger."""
    return Timeline(state, before, _LONG_LOOK_BACK, reads_max)
