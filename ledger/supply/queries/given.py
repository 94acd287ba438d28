"""Finds the events that gave out an item, or a container around it, from the item's history.

The dispensing index is by lot, so it cannot answer a recall by serial number, and it lacks the
goods of packings that the ledger rejected.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from heapq import heappop, heappush
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.schema.goods import (
    EMPTIED,
    ITEM,
    RECORDED_PACKING,
    REMARK,
    DispensingEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.schema.table import Table
from ledger.state import StateReader, decoded
from ledger.supply.dispensings import indexes_of
from ledger.supply.events.event_context import FUTURE_MS
from ledger.supply.histories import latest
from ledger.supply.outcomes import outcomes_of
from ledger.supply.queries.items import event
from ledger.supply.timeline import LOOK_BACK_MAX, Timeline, is_effective, time_of

LAST: Final = (1 << 63) - 1
WORK_MAX: Final = 100_000
"""About how many history entries are read to tell when a product was in its containers. Beyond
that, every event that gave out one of the containers is listed."""
Index = Table[DispensingEntry, str, str, int]
Row = tuple[int, DispensingEntry]


class _Packing(NamedTuple):
    """A recorded packing of `goods`, with the earliest and latest time that it may have had."""

    first_ms: int
    last_ms: int
    goods: DispensingEntry


class _History(NamedTuple):
    """An item's event `numbers`, newest first, and the `members` that took part in them.
    `packings` maps the events that packed the item to their containers."""

    numbers: tuple[int, ...]
    members: frozenset[str]
    packings: dict[int, str]


class RecordedPackings:
    """Follows the packings that are only recorded to the events in which `member` gave out their
    containers. It caches what it reads, so use it for one query only.

    Any member can record packings, so those that never reach `member` must cost no more than one
    pass over their containers' histories.
    """

    def __init__(self, state: StateReader, member: str) -> None:
        self._state, self._member = decoded(state), member
        self._readers = [
            it for it in ("", member) if any(state.scan(RECORDED_PACKING.prefix_for(it)))
        ]
        self._history = cache(partial(_history_of, self._state))
        self._holders = cache(self._find_holders)
        self._given = cache(self._find_given)
        self._is_given = cache(self._find_is_given)
        self._rows: dict[tuple[bytes, str], dict[int, DispensingEntry]] = {}

    def rows(self, index: Index, product: str) -> dict[int, DispensingEntry]:
        """Returns the quantity of `product` that each of the member's events may have given out,
        in a container or in something made from it, by event number."""
        key = index.prefix, product
        if key not in self._rows:
            # The newest packing comes last, because it decides whether alerts are renewed.
            self._rows[key] = dict(sorted(self._follow(index, product), key=lambda it: it[1].added))
        return self._rows[key]

    def _follow(self, index: Index, product: str) -> Iterator[Row]:
        state, member, work = self._state, self._member, 0
        searched, made, listed = set[str](), set[str](), set[str]()
        for container, packings in self._packings(product).items():
            newest = packings[0].goods
            for name in _reachable([container], self._outer, searched):
                for lot in _reachable(outcomes_of(state, name), partial(outcomes_of, state), made):
                    yield from ((it, newest) for it, _ in index_rows(state, index, lot, member))
            if not self._is_given(index, container, NESTED_LEVELS_MAX):
                continue
            if work < WORK_MAX:
                yield from _rows_after(state, index, container, member, packings)
                for name in _reachable([container], self._outer, set()):
                    work += len(self._history(name).numbers)
                    work += len(self._given(index, name)) * LOOK_BACK_MAX
            else:
                for name in _reachable([container], self._outer, listed):
                    yield from ((it, newest) for it in self._given(index, name))

    def _packings(self, product: str) -> dict[str, list[_Packing]]:
        """Returns the recorded packings of `product` by container, newest first. Another member's
        packing counts only if that member has had the container."""
        prefixes = (RECORDED_PACKING.prefix_for(it, product) for it in self._readers)
        rows = {raw for prefix in prefixes for _, raw in self._state.scan(prefix)}
        found: dict[str, list[_Packing]] = {}
        for goods in sorted(map(RECORDED_PACKING.decode, rows), key=lambda it: -it.added):
            it = event(self._state, goods.added)
            assert it is not None, "an indexed event is missing from the state"
            container = it.parent or ""
            if it.organization in {self._member, *self._holders(container, NESTED_LEVELS_MAX)}:
                # A clock can be slightly wrong, and one that is far ahead says nothing.
                is_dated = it.event_time_ms <= it.recorded_ms + FUTURE_MS
                period = (time_of(it) - FUTURE_MS, time_of(it)) if is_dated else (0, LAST)
                found.setdefault(container, []).append(_Packing(*period, goods))
        return found

    def _outer(self, item: str) -> Iterable[str]:
        return self._history(item).packings.values()

    def _find_holders(self, item: str, levels: int) -> frozenset[str]:
        around = (self._holders(it, levels - 1) for it in self._outer(item) if levels)
        return self._history(item).members.union(*around)

    def _find_given(self, index: Index, item: str) -> list[int]:
        return _naming(self._state, index, item, self._member, self._history(item).numbers)

    def _find_is_given(self, index: Index, item: str, levels: int) -> bool:
        around = (self._is_given(index, it, levels - 1) for it in self._outer(item) if levels)
        return bool(self._given(index, item)) or any(around)


def _reachable(
    names: Iterable[str], following: Callable[[str], Iterable[str]], seen: set[str]
) -> Iterator[str]:
    """Yields `names` and all that follow from them, except those in `seen`, to which it adds."""
    waiting = list(names)
    while waiting:
        if (name := waiting.pop()) not in seen:
            seen.add(name)
            waiting += following(name)
            yield name


def _history_of(state: StateReader, item: str) -> _History:
    view = decoded(state)
    entry = ITEM.get(view, item)
    numbers = latest(view, item, entry.history, LAST) if entry else ()
    members, packings = set[str](), dict[int, str]()
    for number in numbers:
        if it := event(view, number):
            members |= {it.organization, it.receiver or it.organization}
            if it.action == "ADD" and it.parent is not None and it.parent != item:
                packings[number] = it.parent
    return _History(numbers, frozenset(members), packings)


def _naming(
    state: StateReader, index: Index, item: str, member: str, numbers: Sequence[int]
) -> list[int]:
    """Returns the events in which a member gave out `item` itself: its recordings, and those among
    `numbers`, which are from the item's history."""
    found = [number for number, _ in index_rows(state, index, item, member)]
    for number in reversed(numbers):
        it = event(state, number)
        if it and it.organization == member and is_effective(it) and index in indexes_of(it):
            remark = REMARK.get(decoded(state), number, item)
            if remark is None or remark.kind not in {"unnamed", "retracted"}:
                found.append(number)
    return found


def _rows_after(
    state: StateReader, index: Index, container: str, member: str, packings: list[_Packing]
) -> Iterator[Row]:
    """Yields the events that gave out a container between one of `packings` and its emptying."""
    handovers = handovers_of(state, index, container, member, None)
    coming = sorted(packings, key=lambda it: it.first_ms, reverse=True)
    inside: list[tuple[int, _Packing]] = []
    for at_ms, number, added in sorted((_time_at(state, it[0]), *it) for it in handovers):
        while coming and coming[-1].first_ms <= at_ms:
            packing = coming.pop()
            heappush(inside, (-packing.goods.added, packing))  # The newest one renews alerts.
        then = Timeline(decoded(state), number)
        emptyings = then.emptyings(container) if inside else []
        ends = [then.refills(container).get(it, it).at_ms for it in emptyings]
        while inside and any(inside[0][1].last_ms < it < at_ms for it in ends):
            heappop(inside)
        if inside:
            goods = inside[0][1].goods
            yield number, replace(goods, added=max(goods.added, added))


def index_rows(
    state: StateReader, index: Index, name: str, member: str, after: int = 0
) -> Iterator[Row]:
    """Yields (event number, quantity) for a member's entries under `name`, after event `after`."""
    prefix = index.prefix_for(name, member)
    for key, raw in state.scan(prefix, index.key(name, member, after)):
        yield int.from_bytes(key[len(prefix) :], "big"), index.decode(raw)


def handovers_of(
    state: StateReader, index: Index, item: str, member: str, lot: str | None
) -> Iterator[tuple[int, int]]:
    """Yields the number of each indexed event of a member that names an item or a container around
    it, with that of the latest packing that came late for it, or 0. If `lot` is given, a binding
    event must be indexed under it."""
    view = decoded(state)
    around, packings = _containers_of(state, item)
    stays = dict(_last_stays(state, item, around, packings))
    times = {it: _time_at(state, it) for it in packings}
    for name, numbers in around.items():
        of_lot = [it for it in numbers if not lot or index.get(view, lot, member, it)]
        for number in _naming(state, index, name, member, of_lot):
            at_ms = _time_at(state, number)
            late = [it for it in packings if it > number and times[it] <= at_ms]
            if number in stays.get(name, ()) or _was_in(state, item, name, number, late):
                yield number, 0 if name == item else max(late, default=0)


def _time_at(state: StateReader, number: int) -> int:
    found = event(state, number)
    assert found is not None, "an indexed event is missing from the state"
    return time_of(found)


def _last_stays(
    state: StateReader, name: str, around: Mapping[str, tuple[int, ...]], packings: list[int]
) -> Iterator[tuple[str, range]]:
    """Yields an item and its last containers, each with the event numbers of its stay inside."""
    view, first, last = decoded(state), 0, LAST
    for _ in range(NESTED_LEVELS_MAX + 1):
        yield name, range(first, last)
        entry = ITEM.get(view, name)
        if entry is None or (packed := entry.packed) is None:
            return
        shared = set(packings).intersection(around.get(name, ()), around.get(packed.container, ()))
        name, first = packed.container, max([first, *shared])
        if emptied := EMPTIED.get(view, name, packed.generation):
            last = min(last, emptied.event)


def _containers_of(state: StateReader, pack: str) -> tuple[dict[str, tuple[int, ...]], list[int]]:
    """Returns the event numbers of a pack and of each container that may ever have been around it,
    and the numbers of the events that packed any of them."""
    view, level = decoded(state), [pack]
    around, packings = dict[str, tuple[int, ...]](), list[int]()
    for _ in range(NESTED_LEVELS_MAX + 1):
        outer = list[str]()
        for name in level:
            history = _history_of(view, name)
            around[name] = history.numbers
            outer += history.packings.values()
            packings += history.packings
        level = [each for each in dict.fromkeys(outer) if each not in around]
    return around, packings


def _was_in(state: StateReader, pack: str, container: str, number: int, late: list[int]) -> bool:
    """Returns True if the ledger ever had a pack in `container` at the time of event `number`, or
    cannot tell. A backdated unpacking therefore hides no patient. `late` has the earlier packings
    that arrived after the event."""
    at_ms = _time_at(state, number)
    # If a clock was wrong, what counts is where the ledger had the pack when an event arrived.
    views: list[tuple[int | None, int]] = [(None, at_ms), (number, at_ms), (number, LAST)]
    views += [(it + 1, then_ms) for it in late for then_ms in (at_ms, LAST)]
    for before, then_ms in views:
        last, around = Timeline(decoded(state), before).locate(pack, then_ms)
        if container in around or (last is None and before is not None):
            return True
    return False
