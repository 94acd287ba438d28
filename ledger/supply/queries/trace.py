"""Traces an item or lot through its own events, the events of its containers while it was packed,
and the transformations that it came from and went into.

Events are looked up by number, never by scanning. The caller passes in a function, `action_at`,
that loads an event's action, so this module does not depend on where transactions are stored.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from itertools import chain, groupby, islice, pairwise
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta

from chain.codec import Record
from chain.errors import Rejected
from chain.types import Hash, Unsigned
from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    HELD_BY_EVENT,
    HISTORY_PAGE,
    IMPLIED,
    ITEM,
    LOT,
    PART,
    REMARK,
    EventEntry,
    EventNumber,
    History,
    SupplyCapture,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, Reading
from ledger.state import StateReader, decoded
from ledger.supply.events.event_context import PACKING
from ledger.supply.events.facts import key_of, replaces
from ledger.supply.events.steps import NESTING, is_export, is_given, rule_of
from ledger.supply.histories import latest, numbers_between
from ledger.supply.naming import names_in
from ledger.supply.timeline import (
    HANDED_OVER,
    LATE_MS,
    LOOK_BACK_MAX,
    Timeline,
    is_effective,
    time_of,
)

STEPS_MAX: Final = 512
"""The maximum number of events in a trace, across all items and lots that it follows."""
READINGS_LISTED_MAX: Final = 4_096
"""The maximum number of temperature readings on one page of a trace. Further events go on the next
page."""
TRANSFORMATIONS_MAX: Final = 8
"""The maximum number of transformations in a row that a trace follows, toward ingredients or toward
products."""
LEGS_MAX: Final = 128
"""The maximum number of items and lots that a trace follows through transformations."""
_FOREVER: Final = 1 << 62

ActionAt = Callable[[Hash, int], SupplyCapture | None]
"""A function that takes a committed transaction's ID and the index of one of its actions. It
returns that action, or None if the node lacks it or it does not capture an EPCIS event."""


class Step(Record, frozen=True):
    """One event in a trace. `level` is 0 if it is the item's own event, 1 if it is an event of the
    item's container, 2 for the container around that, and so on.

    Temperature `readings` are listed only for the traced goods, not for their inputs or outputs.
    """

    number: EventNumber
    subject: str
    level: int
    event: EventEntry
    readings: tuple[Reading, ...] = ()


Way = Literal["itself", "origin", "outcome"]
"""How goods relate to the item being traced: they are the item, an ingredient, or made from it."""


class Leg(Record, frozen=True):
    """The part of a trace that lists the events of one item or lot, by event time.

    The first leg is the traced item. Each other leg is an input or output of an earlier one, whose
    index in the trace is `of`. `cut` is true if events or related goods were omitted.
    """

    subject: str
    way: Way
    of: Unsigned
    steps: tuple[Step, ...]
    cut: bool


class Trace(Record, frozen=True):
    """The history of an item or lot, and of the goods that it was made from or went into. `cut` is
    true if anything was omitted. `after` is the last event number listed for the item or lot itself
    if the trace can be continued from there, or else None."""

    legs: Annotated[tuple[Leg, ...], Meta(min_length=1, max_length=LEGS_MAX)]
    cut: bool
    after: EventNumber | None


class _Moment(NamedTuple):
    """An event's place in time and on the chain. Moments sort by time."""

    at_ms: int
    number: int
    late: bool = False


_NEVER: Final = _Moment(_FOREVER, _FOREVER)


def _moment(number: int, event: EventEntry) -> _Moment:
    return _Moment(time_of(event), number, event.late)


@dataclass(frozen=True, slots=True)
class _Packing:
    """An item's stay in `container`, from event `start` to event `end` inclusive. `emptied` is true
    if it ended because the whole container was emptied."""

    container: str
    start: _Moment
    end: _Moment
    emptied: bool

    def covers(self, moment: _Moment) -> bool:
        """Returns True if an event belongs to the stay. Unless the ledger found one of the events
        late, their order on the chain counts too, because a member's clock may be wrong."""
        is_between = self.start.number <= moment.number <= self.end.number
        is_late = self.start.late or self.end.late or moment.late
        return self.start <= moment <= self.end or (is_between and not is_late)


@dataclass(frozen=True, slots=True)
class _Branch:
    subject: str
    way: Way
    of: int
    depth: int


_Names = dict[str, None]


@dataclass(slots=True)
class _Tracer:
    state: StateReader
    action_at: ActionAt
    left: int = STEPS_MAX
    legs: list[Leg] = field(default_factory=list)
    cut: bool = False
    _seen: set[str] = field(default_factory=set)
    _has_gap: bool = False
    """True if the current leg may lack events that arrived far out of order."""
    _next: int | None = None
    _parts_left: int = STEPS_MAX
    _goods: dict[tuple[bytes | int, bool], tuple[_Names, _Names]] = field(default_factory=dict)
    """The inputs and outputs of each transformation that has been read."""

    def trace(self, subject: str, after: int) -> Trace:
        self._seen.add(subject)
        waiting = deque([_Branch(subject, "itself", 0, 0)])
        while waiting:
            branch = waiting.popleft()
            waiting += self._leg(branch, after if not self.legs else 0)
        return Trace(tuple(self.legs), self.cut, self._next)

    def _leg(self, branch: _Branch, after: int) -> list[_Branch]:
        """Adds one item or lot, `branch.subject`, to the trace, with its events after number
        `after`. Returns the goods to trace next, which transformations link to that item or lot."""
        steps: dict[int, Step] = {}
        self._has_gap = False
        self._follow(branch.subject, (), after, steps)
        kept = tuple([steps[number] for number in sorted(steps)][: self.left])
        here = len(self.legs)
        if not here:
            kept = tuple(self._with_readings(kept))
        self.left -= len(kept)
        found = self._branches(branch, kept, here)
        cut = len(kept) < len(steps) or (bool(found) and branch.depth >= TRANSFORMATIONS_MAX)
        if branch.depth >= TRANSFORMATIONS_MAX:
            found = []
        more = LEGS_MAX - len(self._seen)
        if len(found) > more or (found and not self.left):
            cut, found = True, found[: max(more, 0) if self.left else 0]
        self._seen.update(each.subject for each in found)
        if cut and kept and not here:
            self._next = kept[-1].number
        cut = cut or self._has_gap  # The next page would not fill a gap.
        self.cut = self.cut or cut
        kept = tuple(sorted(_once(self.state, kept), key=lambda it: _moment(it.number, it.event)))
        self.legs.append(Leg(branch.subject, branch.way, branch.of, kept, cut))
        return found

    def _with_readings(self, steps: tuple[Step, ...]) -> Iterator[Step]:
        """Yields `steps` with their temperature readings added. Stops at the first step that would
        take the total above 4,096 readings."""
        left = READINGS_LISTED_MAX
        for step in steps:
            event, action = step.event, None
            if event.min_mc is not None:
                action = self.action_at(event.transaction, event.action_index)
            readings = action.readings if action else ()
            left -= len(readings)
            if left < 0:
                return
            yield Step(step.number, step.subject, step.level, event, readings)

    def is_unmeasured(self, subject: str) -> bool:
        steps: dict[int, Step] = {}
        self._follow(subject, (), 0, steps)
        measured = (is_effective(it.event) and it.event.min_mc is not None for it in steps.values())
        return len(steps) <= self.left and not any(measured)

    def _branches(self, branch: _Branch, steps: tuple[Step, ...], here: int) -> list[_Branch]:
        found: dict[str, _Branch] = {}
        for step in steps:
            if step.event.kind == "transformation" and step.level == 0:
                for subject, way in self._beyond(branch.subject, step, branch.way):
                    if subject not in self._seen:
                        found.setdefault(subject, _Branch(subject, way, here, branch.depth + 1))
        return list(found.values())

    def _follow(
        self, subject: str, stays: tuple[_Packing, ...], after: int, steps: dict[int, Step]
    ) -> None:
        """Adds the events of `subject` after number `after` to `steps`. If it is a container of
        the traced item, `stays` has the stay at each level up to it."""
        history, mine = history_of(self.state, subject), 0
        if history is None:
            return
        ends = [sorted((each.start.number, each.end.number)) for each in stays]
        first = max([after + 1, *(each[0] for each in ends)])
        last = min([_FOREVER, *(each[1] for each in ends)])
        numbers = latest(decoded(self.state), subject, history, LOOK_BACK_MAX) if stays else ()
        if any(it and it.late for it in (EVENT.get(decoded(self.state), each) for each in numbers)):
            # This container's events arrived out of order, so only their times count.
            stays = tuple(replace(it, start=it.start._replace(late=True)) for it in stays)
        self._has_gap |= bool(stays) and self._misses_events(stays, history, max(ends)[0], last)
        for number, event in self._events(subject, history, first, last):
            moment = _moment(number, event)
            is_within = number > after and all(each.covers(moment) for each in stays)
            if is_within and self._belongs(subject, stays, number, event):
                steps.setdefault(number, Step(number, subject, len(stays), event))
                mine += 1
            if mine > self.left:
                last = number
                break
        if len(stays) < NESTED_LEVELS_MAX:
            for packing in self._packings(subject, history, first, last):
                if all(it.covers(packing.start) or packing.covers(it.start) for it in stays):
                    self._follow(packing.container, (*stays, packing), after, steps)
                if len(steps) > 2 * STEPS_MAX:
                    return

    def _misses_events(
        self, stays: tuple[_Packing, ...], history: History, first: int, last: int
    ) -> bool:
        """Returns True if a container's events beyond the neighbors that `_events` reads may have
        happened during `stays`. Those are recorded between their start and `LATE_MS` after them."""
        state, subject = decoded(self.state), stays[-1].container
        start, end = max(it.start for it in stays), min(it.end for it in stays)
        for numbers in (
            numbers_before(state, subject, history, first),
            numbers_between(state, subject, history, max(first, last + 1), _FOREVER),
        ):
            for count, number in enumerate(islice(numbers, LOOK_BACK_MAX, None)):
                event = EVENT.get(state, number)
                if event is None or not start.at_ms <= event.recorded_ms <= end.at_ms + LATE_MS:
                    break
                if start < _moment(number, event) < end or count == 2 * LOOK_BACK_MAX:
                    return True
        return False

    def _belongs(
        self, subject: str, stays: tuple[_Packing, ...], number: int, event: EventEntry
    ) -> bool:
        remark = _remark(self.state, subject, number)
        if remark == "held" and (
            _takes_others(event) or _is_ended_hold(self.state, subject, event)
        ):
            return False
        if not stays or (stays[-1].emptied and number == stays[-1].end.number):
            return True
        return remark not in {"unnamed", "retracted"} and _concerns_content(event, subject)

    def _packings(
        self, subject: str, history: History, first: int, last: int
    ) -> Iterator[_Packing]:
        """Yields each stay of an item in a container, around event numbers `first` to `last`."""
        for number in numbers_before(self.state, subject, history, first + 1):
            event = EVENT.get(decoded(self.state), number)
            if event and is_effective(event) and not _stayed(self.state, subject, number, event):
                first = number
                break
        changes = [
            (_moment(number, event), self._packed_by(subject, event))
            for number, event in self._events(subject, history, first, last)
            if is_effective(event) and not _stayed(self.state, subject, number, event)
            if _remark(self.state, subject, number) != "retracted"
            # A late emptying ends only a stay in its own container, which `_ended` finds.
            if event.parent in (None, subject) or not _is_late_emptying(self.state, number, event)
        ]
        if any(moment.late for moment, _ in changes):
            changes.sort()
        for (start, container), (end, _) in pairwise([*changes, (_NEVER, None)]):
            if container is not None:
                yield self._ended(_Packing(container, start, end, emptied=False))

    def _packed_by(self, subject: str, event: EventEntry) -> str | None:
        """Returns the container into which `event` packed `subject`, if any."""
        if event.parent in (None, subject) or rule_of(event).effect != "pack":
            return None
        # An event is also in the history of a container that it only takes goods from.
        if CONTAINER.get(decoded(self.state), subject) is not None:
            action = self.action_at(event.transaction, event.action_index)
            if action is not None and subject not in names_in(action.items):
                return None
        return event.parent

    def _ended(self, stay: _Packing) -> _Packing:
        """Returns `stay`, cut short by the first event during it that emptied the container."""
        container, history = stay.container, history_of(self.state, stay.container)
        if history is not None and self._was_emptied(container, history):
            first, last = sorted((stay.start.number, stay.end.number))
            events = [(_moment(*it), it[1]) for it in self._events(container, history, first, last)]
            is_away, start = False, stay.start
            if any(moment.late for moment, _ in events):  # Only their times count.
                stay = replace(stay, start=start._replace(late=True))
            for moment, event in sorted(events, key=lambda it: it[0]):
                if not (is_effective(event) and stay.covers(moment)):
                    continue
                rule, is_parent = rule_of(event), event.parent == container
                if is_parent and is_away and rule.effect == "pack" and moment != start:
                    return replace(stay, end=moment)  # The container came back empty.
                if is_parent and event.action == "DELETE" and not event.only_devices:
                    action = self.action_at(event.transaction, event.action_index)
                    if action is not None and not action.items and not action.quantities:
                        stay = replace(stay, end=moment, emptied=True)
                if _remark(self.state, container, moment.number) not in {"unnamed", "retracted"}:
                    is_away = is_export(event) or rule.status in HANDED_OVER
                    is_away = is_away and not _is_listing(self.state, container, moment.number)
        return stay

    def _was_emptied(self, container: str, history: History) -> bool:
        entry = CONTAINER.get(decoded(self.state), container)
        numbers = latest(decoded(self.state), container, history, LOOK_BACK_MAX)
        remarks = (_remark(self.state, container, each) for each in numbers)
        return entry is not None and (
            entry.generation > 0
            or len(numbers) == LOOK_BACK_MAX
            or not {"emptied", "passed", "borrowed", "repeated"}.isdisjoint(remarks)
        )

    def _events(
        self, subject: str, history: History, first: int, last: int
    ) -> Iterator[tuple[int, EventEntry]]:
        """Yields the events from number `first` to `last`, and their neighbors in the history."""
        state = decoded(self.state)
        before = list(islice(numbers_before(state, subject, history, first), LOOK_BACK_MAX))
        between = numbers_between(decoded(state), subject, history, first, last)
        beyond = numbers_between(decoded(state), subject, history, max(first, last + 1), _FOREVER)
        for number in chain(reversed(before), between, islice(beyond, LOOK_BACK_MAX)):
            event = EVENT.get(state, number)
            if event is not None:
                yield number, event

    def _parts(self, event: EventEntry) -> Iterator[EventEntry]:
        """Yields a transformation, and its other parts if it was divided."""
        yield event
        for _, part in PART.scan(self.state, event.whole) if event.whole else ():
            if not self._parts_left:
                self._has_gap = True
                return
            self._parts_left -= 1
            other = EVENT.get(decoded(self.state), part.number)
            if other and is_effective(other) == is_effective(event):
                yield other

    def _beyond(self, subject: str, step: Step, way: Way) -> Iterator[tuple[str, Way]]:
        """Yields (item or lot, direction) for the goods that the transformation event `step` links
        to `subject`: its inputs ("origin") if it made `subject`, or its outputs ("outcome") if it
        consumed `subject`. A trace never turns back from its direction so far, `way`."""
        key = step.event.whole or step.number, is_effective(step.event)
        is_new = key not in self._goods
        inputs, outputs = self._goods.setdefault(key, ({}, {}))
        for event in self._parts(step.event) if is_new else ():
            if action := self.action_at(event.transaction, event.action_index):
                used = (each.item_class for each in action.quantities)
                made = (each.item_class for each in action.output_quantities)
                inputs |= dict.fromkeys([*names_in(action.items), *used])
                outputs |= dict.fromkeys([*names_in(action.outputs), *made])
        # One name more than a trace can have is enough to mark it as cut.
        if subject in outputs and way != "outcome":
            yield from ((each, "origin") for each in islice(inputs, LEGS_MAX + 1))
        if subject in inputs and way != "origin":
            yield from ((each, "outcome") for each in islice(outputs, LEGS_MAX + 1))


def trace(state: StateReader, subject: str, action_at: ActionAt, after: int = 0) -> Trace | None:
    """Traces an item or lot through up to 512 events, starting after event number `after`. Returns
    None if it is unknown. `action_at` loads an event's action from its transaction."""
    base = decoded(state)
    if history_of(base, subject) is None:
        return None
    return _Tracer(base, action_at).trace(subject, after)


def is_unmeasured(state: StateReader, subject: str, action_at: ActionAt) -> bool:
    """Returns True if no temperature was ever reported for the item or lot `subject`, or for the
    containers that it was in. Returns False if there are more than 512 events to check. `action_at`
    loads an event's action from its transaction."""
    return _Tracer(decoded(state), action_at).is_unmeasured(subject)


def history_of(state: StateReader, subject: str) -> History | None:
    """Returns the history of an item or lot, or None if it is unknown."""
    base = decoded(state)
    item = ITEM.get(base, subject)
    if item is not None:
        return item.history
    lot = LOT.get(base, subject)
    return None if lot is None else lot.history


def numbers_before(state: StateReader, subject: str, history: History, first: int) -> Iterator[int]:
    """Yields the event numbers below `first` in the `history` of `subject`, newest first."""
    base = decoded(state)
    for index in range(history.pages, -1, -1):
        numbers = history.events
        if index < history.pages:
            found = HISTORY_PAGE.get(base, subject, index)
            numbers = () if found is None else found.events
        yield from reversed(numbers[: bisect_left(numbers, first)])


def _once(state: StateReader, steps: tuple[Step, ...]) -> Iterator[Step]:
    """Yields `steps` without the stand-ins whose reports are among them. Of consecutive parts of a
    divided event, it yields only those closest to the goods, so a second use still shows."""
    runs = groupby(
        steps, lambda it: (it.event.whole or it.number, it.event.declares_error, not it.event.error)
    )
    closest = list[Step]()
    for parts in (list(it) for _, it in runs):
        last = min(reversed(parts), key=lambda it: it.level)
        moves = (
            it for it in parts if it.level == last.level and rule_of(it.event).effect != "observe"
        )
        named = [it for it in moves if _remark(state, it.subject, it.number) != "unnamed"]
        closest += named or [last]
    originals = (it.event for it in steps if it.event.stands_for is None)
    reports = {key_of(it.event, it.facts): it for it in originals}
    for each in closest:
        report = reports.get(each.event.stands_for or b"")
        if not (report and replaces(report, each.event)):
            yield each


def _remark(state: StateReader, item: str, number: int) -> str | None:
    entry = REMARK.get(decoded(state), number, item)
    return None if entry is None else entry.kind


def _is_ended_hold(state: StateReader, item: str, event: EventEntry) -> bool:
    """Returns True if a container's event, which has only put `item` on hold, explains a hold that
    has ended. If the item was inside at the time, its trace lists that event as the container's."""
    is_sighting = rule_of(event).effect in {"observe", "receive", "accept"} and event.parent is None
    if not is_sighting or event.declares_error or event.min_mc is not None:
        return False
    entry = ITEM.get(decoded(state), item)
    if entry is None or (entry.holds & HELD_BY_EVENT and entry.status != "destroyed"):
        return False
    # A product's hold can have come from an ingredient.
    numbers = latest(decoded(state), item, entry.history, LOOK_BACK_MAX)
    return len(numbers) < LOOK_BACK_MAX and all(_remark(state, item, n) != "made" for n in numbers)


def _takes_others(event: EventEntry) -> bool:
    """Returns True if an event that has only put an item on hold shipped or gave out other goods.
    The ledger merely noticed then that another event's hold was missing."""
    is_shipping = rule_of(event).effect in {"ship", "void"} and not event.reports_problem
    is_plain = not event.declares_error and event.min_mc is None
    return is_plain and (is_shipping or is_given(event))


def _is_late_emptying(state: StateReader, number: int, event: EventEntry) -> bool:
    return event.late and _remark(state, event.parent or "", number) == "emptied"


def _stayed(state: StateReader, item: str, number: int, event: EventEntry) -> bool:
    """Returns True if, at the time of `event`, `item` stayed in whichever container it was in."""
    implied, effect = IMPLIED.get(decoded(state), number, item), rule_of(event).effect
    if implied is not None and implied.packed is not None:
        return False
    if effect in ("observe", "accept") or (effect in PACKING and event.parent == item):
        return effect not in ("pack", "unpack")
    remark = _remark(state, item, number)
    if remark == "held" and rule_of(event).status != "destroyed":
        return True  # As in `Timeline`, only a destruction can still take effect.
    if effect in PACKING:
        return effect == "pack" and _is_listing(state, item, number)
    return event.parent not in (None, item) or remark == "repeated"


def _is_listing(state: StateReader, item: str, number: int) -> bool:
    try:
        return Timeline(decoded(state)).is_listing(item, number)
    except Rejected:
        return True  # The history is too long to show that the item had left its container.


def _concerns_content(event: EventEntry, container: str) -> bool:
    """Returns True if a container's event belongs in the trace of an item inside it. Packing or
    unpacking other items does not, unless the event has temperature readings."""
    others = event.kind in NESTING and event.parent == container
    return not (others and event.action in {"ADD", "DELETE"}) or event.min_mc is not None
