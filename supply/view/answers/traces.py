"""Traces an item or lot, and the goods that it was made from or went into."""

from collections.abc import Iterator
from typing import Final, Literal, NamedTuple, TypeAlias

from supply.view.answers.histories import Entry, history, is_effective
from supply.view.facts import Event
from supply.view.indexes import OfJob
from supply.view.names import made_lots
from supply.view.snapshot import Snapshot

STEPS_MAX: Final = 512
"""The most events in a trace, across all items and lots that it follows."""
READINGS_LISTED_MAX: Final = 4_096
"""The most temperature readings on one page of a trace. Further events go on the next page."""
TRANSFORMATIONS_MAX: Final = 8
"""The most transformations in a row that a trace follows, toward ingredients or products."""
LEGS_MAX: Final = 128
"""The most items and lots that a trace follows through transformations."""

Way: TypeAlias = Literal["itself", "origin", "outcome"]


class Leg(NamedTuple):
    """The events of one item or lot, by event time. Each leg but the first is an input or output
    of the leg with the index `of`. It is `cut` if events or related goods were left out."""

    subject: str
    way: Way
    of: int
    entries: list[Entry]
    cut: bool


class Trace(NamedTuple):
    """If the first leg has more events, they follow the one with the chain's number `after`."""

    legs: list[Leg]
    cut: bool
    after: int | None


class _Branch(NamedTuple):
    subject: str
    way: Way
    of: int
    depth: int


class _Job(NamedTuple):
    """The goods of a transformation. `lots` are those of its outputs."""

    inputs: dict[str, None]
    outputs: dict[str, None]
    lots: set[str]


def trace(snapshot: Snapshot, name: str, after: int = 0) -> Trace | None:
    """Traces goods from the first event after the chain's number `after`. Returns None if no event
    has ever named them."""
    entries = history(snapshot, name)
    if not entries:
        return None
    return _Tracer(snapshot).trace(name, [entry for entry in entries if entry.event > after])


class _Tracer:
    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._steps_left = STEPS_MAX
        self._legs: list[Leg] = []
        self._branches: list[_Branch] = []
        self._seen: set[str] = set()
        self._jobs: dict[tuple[str, bool], _Job] = {}

    def trace(self, name: str, entries: list[Entry]) -> Trace:
        self._seen.add(name)
        page = self._with_room_for_readings(self._first(entries))
        self._add_leg(_Branch(name, "itself", 0, 0), page, is_cut=len(page) < len(entries))
        after = page[-1].event if len(page) < len(entries) else None
        for branch in self._branches:
            related = history(self._snapshot, branch.subject)
            kept = self._first(related)
            self._add_leg(branch, kept, is_cut=len(kept) < len(related))
        return Trace(self._legs, any(leg.cut for leg in self._legs), after)

    def _first(self, entries: list[Entry]) -> list[Entry]:
        """Pages go by commit, because a late event would fall between pages that go by time."""
        return sorted(entries, key=lambda entry: entry.event)[: self._steps_left]

    def _with_room_for_readings(self, entries: list[Entry]) -> list[Entry]:
        readings = 0
        for index, entry in enumerate(entries):
            # A declaration repeats the readings of its event, which come with that event.
            fact = self._snapshot.fact(entry.number)
            if isinstance(fact, Event):
                readings += len(fact.readings)
            if readings > READINGS_LISTED_MAX:
                return entries[:index]
        return entries

    def _add_leg(self, branch: _Branch, entries: list[Entry], *, is_cut: bool) -> None:
        self._steps_left -= len(entries)
        has_room = self._steps_left > 0 and branch.depth < TRANSFORMATIONS_MAX
        for subject, way in self._linked(entries, branch.way):
            if subject in self._seen:
                continue
            if not has_room or len(self._seen) == LEGS_MAX:
                is_cut = True
                break
            self._seen.add(subject)
            self._branches.append(_Branch(subject, way, len(self._legs), branch.depth + 1))
        self._legs.append(Leg(branch.subject, branch.way, branch.of, sorted(entries), is_cut))

    def _linked(self, entries: list[Entry], way: Way) -> Iterator[tuple[str, Way]]:
        """Yields the inputs of the transformations that made the goods, and the outputs of those
        that used them. A trace never turns back from its direction so far, `way`."""
        for entry in entries:
            event = self._snapshot.fact(entry.number)
            if not isinstance(event, Event) or not event.job:
                continue
            job = self._job_of(event)
            is_made = entry.subject in job.outputs or entry.subject in job.lots
            if is_made and entry.level == 0 and way != "outcome":
                yield from ((name, "origin") for name in job.inputs)
            if entry.subject in job.inputs and way != "origin":
                yield from ((name, "outcome") for name in job.outputs)

    def _job_of(self, event: Event) -> _Job:
        """A withdrawn part of a transformation is not linked to the parts that stand."""
        stands = is_effective(self._snapshot, event)
        if (event.job, stands) not in self._jobs:
            job = self._jobs[event.job, stands] = _Job({}, {}, set())
            for part in self._snapshot.events(OfJob(event.job)):
                if is_effective(self._snapshot, part) != stands:
                    continue
                used = [quantity.lot for quantity in part.quantities]
                made = [quantity.lot for quantity in part.output_quantities]
                job.inputs.update(dict.fromkeys([*part.items, *used]))
                job.outputs.update(dict.fromkeys([*part.outputs, *made]))
                job.lots.update(made_lots(part))
        return self._jobs[event.job, stands]
