"""Finds the events that gave out an item, or a container around it, from the item's history.

The dispensing index is by lot, so it cannot answer a recall by serial number, and it lacks the
goods of packings that the ledger rejected.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from ledger.schema.goods import (
    DISPENSING,
    EMPTIED,
    EXPORT,
    ITEM,
    PACKED_ITEMS,
    RECALL_GAP,
    RECORDED_PACK,
    REMARK,
    VOUCHED,
    DispensingEntry,
    EventEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.schema.table import Table
from ledger.state import StateReader, decoded
from ledger.supply.custody import custody_of
from ledger.supply.dispensings import indexes_of
from ledger.supply.events.event_context import FUTURE_MS
from ledger.supply.events.steps import is_packing
from ledger.supply.histories import latest
from ledger.supply.naming import (
    ANY_GOODS,
    MADE,
    SOME_PACKS,
    gtin_of,
    is_lot,
    is_product,
    is_same_trade_item,
    is_under,
    wider_class,
)
from ledger.supply.outcomes import last_linked, outcomes_of, packed_lot, recorded_inputs
from ledger.supply.quality.roles import manufacturer_of_class
from ledger.supply.queries.inventory import lots_of
from ledger.supply.queries.items import event, is_replaced
from ledger.supply.timeline import LOOK_BACK_MAX, Timeline, is_effective, time_of

LAST: Final = (1 << 63) - 1
WORK_MAX: Final = 100_000
"""About how many history entries a query reads to tell when goods were in their containers. Beyond
that, every event that gave out one of the containers is listed."""
STEPS_MAX: Final = 500_000
"""About how many steps a query retraces to tell the routes of different products apart. Beyond
that, a product that reaches the member is assumed to have taken every route that does."""
Index = Table[DispensingEntry, str, str, int]
Row = tuple[int, DispensingEntry]
_T = TypeVar("_T")
_INDEXES: Final = (DISPENSING, EXPORT)


class Kits(NamedTuple):
    """The `lots` of some kits. A product stands for a kit whose lot is unknown. `are_cases` is true
    if they are only other packaging levels of their contents."""

    lots: tuple[str, ...]
    are_cases: bool


def divide_kits(lots: set[str], cases: set[str]) -> tuple[Kits, Kits]:
    """Returns those of the kits' `lots` that are among `cases`, and then the others."""
    inside, outside = tuple(sorted(lots & cases)), tuple(sorted(lots - cases))
    return Kits(inside, are_cases=True), Kits(outside, are_cases=False)


class _Packing(NamedTuple):
    """A recorded packing of `goods`, with the earliest and latest time that it may have had."""

    first_ms: int
    last_ms: int
    goods: DispensingEntry
    is_accepted: bool
    """True for the packing of a kit that a recording had already named."""


class _Step(NamedTuple):
    """A place where goods may have gone. `follow(subject)` yields the places that come next."""

    follow: Callable[[Any], Iterable["_Step"]]
    subject: Any


_GIVEN: Final = _Step(lambda _: (), None)
"""Comes after each step at which the asking member may have given out the goods."""


class _Routes:
    """Finds the steps that lead to `_GIVEN`. It follows each step once, however many searches come
    across it, and keeps only those that lead there."""

    def __init__(self) -> None:
        self._explored = {_GIVEN}
        self._next: dict[_Step, list[_Step]] = {_GIVEN: []}
        self.retraced = 0

    def explore(self, start: _Step) -> None:
        """Follows the steps from `start` on that no earlier call has followed."""
        before, waiting = defaultdict[_Step, list[_Step]](list), [start]
        while waiting:
            if (step := waiting.pop()) not in self._explored:
                self._explored.add(step)
                for it in dict.fromkeys(step.follow(step.subject)):
                    before[it].append(step)
                    waiting.append(it)
        ends = [it for it in before if it in self._next]
        for step in reachable(ends, lambda it: before[it], set()):
            for it in before[step]:
                self._next.setdefault(it, []).append(step)

    def after(self, step: _Step) -> Sequence[_Step]:
        """Returns the steps that lead from an explored `step` toward `_GIVEN`."""
        found = self._next.get(step, ())
        self.retraced += len(found)
        return found

    def origins(self, numbers: Mapping[_Step, int]) -> dict[_Step, int]:
        """Maps each step to the highest of the event `numbers` of the steps that lead to it."""
        newest, seen = sorted(numbers, key=lambda it: -numbers[it]), set[_Step]()
        return {step: numbers[it] for it in newest for step in reachable([it], self.after, seen)}


class _History(NamedTuple):
    """An item's event `numbers`, newest first, and the `members` that took part in them.
    `packings` maps the events that packed the item to their containers."""

    numbers: tuple[int, ...]
    members: set[str]
    packings: dict[int, str]


class RecordedPackings:
    """Follows the packings that are only recorded to the events in which `member` gave out their
    containers. It caches what it reads, so use it for one query only.

    Any member can record packings, so those that never reach `member` must cost no more than one
    pass over them and their containers' histories, however many products and recalls they concern.
    """

    def __init__(self, state: StateReader, member: str) -> None:
        self._state, self._member = decoded(state), member
        self._readers = [it for it in ("", member) if any(state.scan(RECALL_GAP.prefix_for(it)))]
        self._history = cache(partial(_history_of, self._state))
        self._holders = cache(self._find_holders)
        self._given = cache(self._find_given)
        self._is_given = cache(self._find_is_given)
        self._recordings = cache(partial(recordings_of, self._state))
        self._unexplained = cache(self._find_unexplained)
        self._is_settled = cache(self._find_is_settled)
        self._rows = cache(self._find_rows)
        self._kits = cache(self._find_kits)
        self._following = cache(lambda step: set(step.follow(step.subject)))
        self._routes, self._work, self._followed = _Routes(), 0, 0

    def rows(self, index: Index, product: str) -> dict[int, DispensingEntry]:
        """Returns the quantity of `product` that each of the member's events may have given out,
        in a container or in something made from it, by event number."""
        return self._rows(index, product)

    def kits(self, product: str) -> tuple[Kits, Kits]:
        """Returns the cases and the other kits that may have had goods of `product` packed or mixed
        into them, whoever got those."""
        return self._kits(product)

    def products(self) -> Iterator[str]:
        """Yields the products that have such packings, whoever got those."""
        for prefix in map(RECALL_GAP.prefix_for, self._readers):
            after = prefix + ANY_GOODS.encode() + b"\xff"
            while row := next(iter(self._state.scan(prefix, after)), None):
                product = row[0][len(prefix) :].partition(b"\0")[0]
                yield product.decode()
                after = prefix + product + b"\xff"

    def _find_kits(self, product: str) -> tuple[Kits, Kits]:
        if self._followed >= STEPS_MAX and product and any(self._gaps(product)):
            return self._kits("")
        lots = set[str]()
        for step in reachable([_Step(self._product, product)], self._following, set()):
            self._followed += len(self._following(step))
            if step.follow == self._kit or (step.follow == self._lot and is_lot(step.subject)):
                lots.add(step.subject)
        found = set(in_kits(self._state, lots))
        return divide_kits(found, {it for it in found if is_same_trade_item(it, product)})

    def _find_rows(self, index: Index, product: str) -> dict[int, DispensingEntry]:
        self._routes.explore(start := _Step(self._product, product))
        if not self._routes.after(start):
            return {}
        if self._routes.retraced < STEPS_MAX or not product:
            return self._retrace(index, product)
        goods = max(self._gaps(product), key=lambda it: it.added)
        every = self._rows(index, "")  # Each gap is also listed without a product.
        return {number: replace(goods, added=it.added) for number, it in every.items()}

    def _retrace(self, index: Index, product: str) -> dict[int, DispensingEntry]:
        state, rows, packings = self._state, list[Row](), defaultdict[str, list[_Packing]](list)
        for step, goods in self._carried(product):
            if step.follow == self._lot:
                rows += (
                    (it, goods) for it, _ in index_rows(state, index, step.subject, self._member)
                )
            elif step.follow == self._recording and index in self._own_indexes(step.subject):
                rows.append((step.subject, goods))
            elif step.follow == self._event:
                entry = _event_at(state, step.subject)
                for it in self._routes.after(step):
                    if it.follow == self._container:
                        packing = _Packing(*_period_of(entry), goods, entry.binding)
                        packings[it.subject].append(packing)
        rows += self._container_rows(index, packings)
        # The newest packing comes last, because it decides whether alerts are renewed.
        return dict(sorted(rows, key=lambda it: it[1].added))

    def _carried(self, product: str) -> Iterator[tuple[_Step, DispensingEntry]]:
        """Yields the steps from `product` to the member, newest first, each with the quantity that
        was packed and the newest event on the way there."""
        routes, start = self._routes, _Step(self._product, product)
        firsts = routes.origins({it: it.subject for it in routes.after(start)})
        packed = {it.added: it for it in self._gaps(product)}
        events = {it: it.subject for it in firsts if it.follow == self._event}
        lots = (it for it in firsts if it.follow == self._lot)
        events |= {it: last_linked(self._state, it.subject) for it in lots}
        for step, added in routes.origins(events).items():
            yield step, replace(packed[firsts[step]], added=added)

    def _container_rows(self, index: Index, filled: Mapping[str, list[_Packing]]) -> Iterator[Row]:
        """Yields the events that gave out one of the `filled` containers, or one around it."""
        state, member = self._state, self._member
        kits, listed = set[str](), set[str]()
        for container, packings in filled.items():
            newest = packings[0].goods
            if not self._is_given(index, container, NESTED_LEVELS_MAX):
                continue
            if any(it.is_accepted for it in packings):  # Only recordings lack these contents.
                for name in reachable([container], self._outer, kits):
                    yield from ((it, newest) for it, _ in index_rows(state, index, name, member))
            if all(it.is_accepted for it in packings):
                continue
            if self._work < WORK_MAX:
                yield from _rows_after(state, index, container, member, packings)
                for name in reachable([container], self._outer, set()):
                    self._work += len(self._history(name).numbers)
                    self._work += len(self._given(index, name)) * LOOK_BACK_MAX
            else:
                for name in reachable([container], self._outer, listed):
                    yield from ((it, newest) for it in self._given(index, name))

    def _gaps(self, product: str) -> Iterator[DispensingEntry]:
        prefixes = (RECALL_GAP.prefix_for(it, product) for it in self._readers)
        return (RECALL_GAP.decode(raw) for it in prefixes for _, raw in self._state.scan(it))

    def _product(self, product: str) -> Iterator[_Step]:
        return (_Step(self._event, it.added) for it in self._gaps(product))

    def _event(self, number: int) -> Iterator[_Step]:
        """Follows a packing or a transformation to what it filled."""
        it = _event_at(self._state, number)
        if it.kind == "transformation":
            yield _Step(self._ingredient, recorded_inputs(number))
        for container in _filled_by(self._state, number):
            if self._is_credible(number, container):
                yield _Step(self._container, container)
                if not (it.binding and self._is_settled(container)):
                    yield from self._uses(container)
            elif self._recordings(container):
                # The ledger does not know how the member got this kit, but recordings may show
                # where it went.
                yield _Step(self._own_recordings, (container, it.organization))
                yield _Step(self._later_recordings, (container, number))

    def _container(self, name: str) -> Iterator[_Step]:
        if any(self._is_given(it, name, NESTED_LEVELS_MAX) for it in _INDEXES):
            yield _GIVEN

    def _uses(self, container: str) -> list[_Step]:
        # A transformation of many unknown kits is linked only to their product.
        return [_Step(self._ingredient, it) for it in (container, wider_class(container))]

    def _ingredient(self, name: str) -> Iterator[_Step]:
        """Follows a container or its product to what it was made into or packed into."""
        yield from (_Step(self._lot, it) for it in outcomes_of(self._state, name))
        for outer in self._outer(name):
            yield from self._uses(outer)
        if is_product(name):
            yield _Step(self._product, name)
        elif gtin_of(name):
            lot = name if is_lot(name) else lot_of_pack(self._state, name)
            yield _Step(self._kit, lot or wider_class(name))

    def _kit(self, name: str) -> Iterator[_Step]:
        """Follows a kit's lot, or its product if that is unknown, to its uses by lot."""
        return (_Step(self._lot, it + SOME_PACKS) for it in lots_of(self._state, [name]))

    def _lot(self, name: str) -> Iterator[_Step]:
        yield from (_Step(self._lot, it) for it in possible_outcomes(self._state, name))
        if is_product(name):
            yield _Step(self._product, name)
        if any(any(index_rows(self._state, it, name, self._member)) for it in _INDEXES):
            yield _GIVEN

    def _own_recordings(self, subject: tuple[str, str]) -> Iterator[_Step]:
        kit, packer = subject
        for number, it in self._recordings(kit).items():
            if it.organization == packer:
                yield _Step(self._recording, number)

    def _later_recordings(self, subject: tuple[str, int]) -> Iterator[_Step]:
        """Follows a kit from an event to the members that also got it in an unknown way. The event
        could have copied the name from earlier ones. Each leads to the next, so that all events
        about a kit share these steps."""
        kit, number = subject
        numbers = self._unexplained(kit)
        if (position := bisect_right(numbers, number)) < len(numbers):
            yield _Step(self._recording, numbers[position])
            yield _Step(self._later_recordings, (kit, numbers[position]))

    def _recording(self, number: int) -> Iterator[_Step]:
        yield _Step(self._event, number)
        if self._own_indexes(number):
            yield _GIVEN

    def _own_indexes(self, number: int) -> list[Index]:
        it = _event_at(self._state, number)
        return list(indexes_of(it)) if it.organization == self._member else []

    def _is_credible(self, number: int, container: str) -> bool:
        """Returns True if the member of event `number` can have filled `container`. Without this
        check, any member could have every recall list another member's patients."""
        state, packing = self._state, _event_at(self._state, number)
        packer = packing.organization
        if container.startswith((MADE, ANY_GOODS)):
            return False  # The indexes use such names for whole lots.
        if packer in {self._member, manufacturer_of_class(state, container)}:
            return True
        if is_lot(container):
            return VOUCHED.get(state, container, packer) is not None
        is_holder = packer in self._holders(container, NESTED_LEVELS_MAX)
        if not (numbers := self._history(container).numbers):
            return is_holder
        first = _event_at(state, numbers[-1])
        if gtin_of(container) and not first.vouched:
            # Its maker says when it began. Other times prove nothing, as a trip may be missing.
            return is_holder and packing.event_time_ms + FUTURE_MS >= time_of(first)
        # Anyone may have had it before the ledger knew it, if they knew its GS1 key by then.
        is_earlier = _period_of(packing)[0] <= time_of(first)
        return is_holder or (is_earlier and (number < numbers[-1] or is_under(container, ())))

    def _find_unexplained(self, kit: str) -> list[int]:
        holders = self._holders(kit, NESTED_LEVELS_MAX)
        return [
            number for number, it in self._recordings(kit).items() if it.organization not in holders
        ]

    def _find_is_settled(self, kit: str) -> bool:
        """Returns True if the ledger has linked a kit's true lots to all that was made from it."""
        found = custody_of(self._state, kit)
        mixings = (it for it in self._recordings(kit).values() if it.kind == "transformation")
        is_consumed = found is not None and found.status == "consumed"
        return is_consumed and all(is_replaced(self._state, it) for it in mixings)

    def _outer(self, item: str) -> Iterable[str]:
        return self._history(item).packings.values()

    def _find_holders(self, item: str, levels: int) -> set[str]:
        around = (self._holders(it, levels - 1) for it in self._outer(item) if levels)
        found = self._history(item).members.union(*around)
        maker = manufacturer_of_class(self._state, item)
        for it in self._recordings(item).values() if levels else ():
            if it.parent and (it.organization in found or it.organization == maker):
                found |= self._holders(it.parent, levels - 1)
        return found

    def _find_given(self, index: Index, item: str) -> list[int]:
        return _naming(self._state, index, item, self._member, self._history(item).numbers)

    def _find_is_given(self, index: Index, item: str, levels: int) -> bool:
        around = (self._is_given(index, it, levels - 1) for it in self._outer(item) if levels)
        return bool(self._given(index, item)) or any(around)


def possible_outcomes(state: StateReader, name: str) -> list[str]:
    """Returns the names under which events may be indexed that gave out something containing the
    lot or product `name`: its product, the lots made from it, and the kits that it went into."""
    view, lot = decoded(state), name.removesuffix(SOME_PACKS)
    wider = [wider_class(lot) + name.removeprefix(lot)] if is_lot(lot) else []
    kits = (it + SOME_PACKS for it in outcomes_of(view, packed_lot(lot)))
    return [*outcomes_of(view, name), *wider, *kits]


def in_kits(state: StateReader, lots: Iterable[str]) -> Iterator[str]:
    """Yields `lots`, and the lots of the kits and cases that accepted packings have put them in."""
    return reachable(lots, lambda it: outcomes_of(decoded(state), packed_lot(it)), set())


def lot_of_pack(state: StateReader, pack: str) -> str | None:
    entry = ITEM.get(decoded(state), pack)
    return None if entry is None or entry.status == "undone" else entry.lot


def reachable(
    names: Iterable[_T], following: Callable[[_T], Iterable[_T]], seen: set[_T]
) -> Iterator[_T]:
    """Yields `names` and all that follow from them, except those in `seen`, to which it adds."""
    waiting = list(names)
    while waiting:
        if (name := waiting.pop()) not in seen:
            seen.add(name)
            waiting += following(name)
            yield name


def _period_of(packing: EventEntry) -> tuple[int, int]:
    # A clock can be slightly wrong, and one that is far ahead says nothing.
    is_dated = packing.event_time_ms <= packing.recorded_ms + FUTURE_MS
    return (time_of(packing) - FUTURE_MS, time_of(packing)) if is_dated else (0, LAST)


def _filled_by(state: StateReader, number: int) -> Iterable[str]:
    """Returns the container of a packing, or the unlinked outputs of a recorded transformation."""
    if (it := _event_at(state, number)).parent and is_packing(it):
        return [it.parent]
    outputs = PACKED_ITEMS.get(decoded(state), number)
    names = outputs.items if outputs else ()
    # Events that gave out an unknown lot are indexed under its product.
    return dict.fromkeys([*names, *map(wider_class, filter(is_lot, names))])


def recordings_of(state: StateReader, pack: str, member: str = "") -> dict[int, EventEntry]:
    """Returns the recordings that took `pack` for a plain pack, oldest first. With `member`, it
    returns only that member's, and adds its other transformations of the item."""
    if not member and RECORDED_PACK.get(decoded(state), pack, "", 0) is None:
        return {}
    prefix = RECORDED_PACK.prefix_for(pack, member) if member else RECORDED_PACK.prefix_for(pack)
    numbers = sorted(RECORDED_PACK.decode(raw).number for _, raw in state.scan(prefix))
    return {it: _event_at(state, it) for it in numbers if it}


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
    return _History(numbers, members, packings)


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
    inside: list[tuple[int, int, _Packing]] = []
    for at_ms, number, added in sorted((_time_at(state, it[0]), *it) for it in handovers):
        while coming and coming[-1].first_ms <= at_ms:
            packing = coming.pop()
            # The newest one renews alerts. The position breaks ties, as quantities have no order.
            heappush(inside, (-packing.goods.added, len(coming), packing))
        then = Timeline(decoded(state), number)
        emptyings = then.emptyings(container) if inside else []
        ends = [then.refills(container).get(it, it).at_ms for it in emptyings]
        while inside and any(inside[0][-1].last_ms < it < at_ms for it in ends):
            heappop(inside)
        if inside:
            goods = inside[0][-1].goods
            yield number, replace(goods, added=max(goods.added, added))


def index_rows(
    state: StateReader,
    index: Index,
    name: str,
    member: str,
    after: int = 0,
    *,
    with_kit_packs: bool = False,
) -> Iterator[Row]:
    """Yields (event number, quantity) for a member's entries under `name`, after event `after`.
    With `with_kit_packs`, an event that names a kit's contents counts as `SOME_PACKS` of it."""
    lot = name.removesuffix(SOME_PACKS)
    prefix = index.prefix_for(lot, member)
    for key, raw in state.scan(prefix, index.key(lot, member, after)):
        entry = index.decode(raw)
        if lot == name or entry.amount is not None or (with_kit_packs and entry.kit_product):
            yield int.from_bytes(key[len(prefix) :], "big"), entry


def handovers_of(
    state: StateReader, index: Index, item: str, member: str, lot: str | None
) -> Iterator[tuple[int, int]]:
    """Yields the number of each indexed event of a member that names an item or a container around
    it, with that of the latest packing that came late for it, or 0. If `lot` is given, a binding
    event must be indexed under it.

    Of a divided event, it yields the parts that gave out the item when they were accepted. If there
    are none, it yields the last part, and prefers an accepted one.
    """
    view, parts = decoded(state), defaultdict[bytes, list[tuple[bool, int, int, bool]]](list)
    around, packings = _containers_of(state, item)
    stays = dict(_last_stays(state, item, around, packings))
    times = {it: _time_at(state, it) for it in packings}
    for name, numbers in around.items():
        of_lot = [it for it in numbers if not lot or index.get(view, lot, member, it)]
        for number in _naming(state, index, name, member, of_lot):
            at_ms = _time_at(state, number)
            late = [it for it in packings if it > number and times[it] <= at_ms]
            if number in stays.get(name, ()) or _was_in(state, item, name, number, late):
                found, added = _event_at(view, number), 0 if name == item else max(late, default=0)
                if found.whole is None:
                    yield number, added
                else:
                    is_own = not (added or Timeline(view).seemed_inside(name, number))
                    parts[found.whole].append((found.binding, number, added, is_own))
    for each in parts.values():
        given = [(number, added) for binding, number, added, is_own in each if binding and is_own]
        yield from given or [max(each)[1:3]]


def _event_at(state: StateReader, number: int) -> EventEntry:
    found = event(state, number)
    assert found is not None, "an indexed event is missing from the state"
    return found


def _time_at(state: StateReader, number: int) -> int:
    return time_of(_event_at(state, number))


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
