"""Keeps track of the events that wait for an earlier event, and of when to try them again.

Everything here is in memory, and is rebuilt from the unfinished capture jobs at startup (ADR 0075).
"""

import asyncio
from bisect import bisect_left, insort
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import merge
from itertools import chain, islice, takewhile
from operator import itemgetter
from typing import Final

from msgspec.structs import replace

from client.epcis.events import Event
from client.epcis.facts import ledger_name
from client.epcis.identity import event_identity
from client.epcis.keys import Identifier
from client.epcis.planning import BEHIND, HELD, PlannedEvent
from client.models.supply import WaitingEvent
from client.supply.pending import Pending
from gateway.core.chain import Chain
from gateway.epcis.service.jobs import Job, Wait
from gateway.epcis.service.watches import Subject, Watches
from ledger.state import EntryReader
from ledger.supply.custody import custody_of
from ledger.supply.events.steps import is_given, rule_of
from ledger.supply.naming import is_class, wider_class
from ledger.supply.quality.roles import classes_in
from ledger.supply.queries.evidence import CORRECTIVE
from limits.budget import FairBudget
from limits.usage import Producer, Usage

WAITING_BYTES_MAX: Final = 256 << 20
"""Memory limit for all waiting events."""
BATCH_BYTES_MIN: Final = 16 << 10
"""The least that a batch counts toward `WAITING_BYTES_MAX`, which thereby limits their number."""
PROMPT_RETRIES: Final = 8
"""How often a batch is tried again at once. Later retries back off, so that many events which wait
for the same lot are not all tried again after each delivery."""
BACKOFF_S_MAX: Final = 600
TURN_FAILURES: Final = 16
"""After this many failed attempts, a caller's woken batches let those of other callers go first."""
RECHECK_S: Final = 3_600
"""A batch is tried this often even if its fingerprint, which omits histories, stays the same."""
_RESERVE: Final = 16
"""The reports of callers whose share is full may use a further 16th of the limit."""
_ERROR_BYTES: Final = 1_000
_ITEM_BYTES: Final = 400
_WATCH_BYTES: Final = 1_000
_ARRIVALS: Final = ("receiving", "accepting", "unpacking", "void_shipping")
_SENDINGS: Final = ("shipping", "void_shipping")
_COMBINING: Final = ("pack", "transform")
_PLACE: Final = itemgetter(0, 1)
_Place = tuple[float, tuple[int, int], "Batch"]
_Index = Mapping[tuple[str, str], list["Batch"]]


class Uptime:
    """A clock that stands still while the node cannot commit, because the events that others wait
    for may then be unable to arrive. It notices an outage only when it is read."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._total_ms = 0
        self._last_ms: int | None = None

    def now_ms(self) -> int:
        at_ms = round(self._chain.clock.monotonic_s() * 1_000) if self._chain.can_commit() else None
        if at_ms is not None and self._last_ms is not None:
            self._total_ms += at_ms - self._last_ms
        self._last_ms = at_ms
        return self._total_ms


@dataclass(eq=False, repr=False)
class Progress:
    """An unfinished `job` with its results so far, and those of its batches that are `waiting`. It
    `is_tried` once each of its events has had a first attempt, and `has_changed` until saved. Its
    grace period began at the `Uptime` `since_ms`. Its errors take `error_bytes` of the budget."""

    job: Job
    since_ms: int
    waiting: dict["Batch", Wait] = field(default_factory=dict)
    is_tried: bool = False
    has_changed: bool = False
    error_bytes: int = 0
    saving: asyncio.Lock = field(default_factory=asyncio.Lock)

    def snapshot(self, now_ms: int) -> Job:
        """Returns the job with only its waiting events, or as finished if there are none."""
        return replace(
            self.job,
            to_do=tuple(each for batch in self.waiting for each in batch.events),
            waits=tuple(self.waiting.values()),
            finished_ms=None if self.waiting else now_ms,
        )


class Batch:
    """Events that wait together: a `rollback` document, or one event. `number` is its place in the
    order of arrival. `serial_key` returns the key that hides a GTIN's serial numbers, if any.
    Creating a batch parses its events, so do it in a thread."""

    is_woken = False
    """Whether what the batch waits for has changed since its latest attempt."""
    is_unsure = False
    """Whether it may have changed unnoticed. That is less urgent."""
    is_past_half = False
    """Whether the batch was looked at after half the grace period."""
    is_divided = False
    """Whether the events before the waiting one take effect without it."""
    concerns_recalls = False
    """Whether an event says that goods went to a patient or customer, or into other goods."""
    pending = Pending()
    """What scans must know about the events, once the batch waits."""
    not_before_s = 0.0
    recheck_s = 0.0

    def __init__(
        self,
        progress: Progress,
        events: Sequence[PlannedEvent],
        number: int,
        serial_key: Callable[[str], bytes | None],
    ) -> None:
        self.progress = progress
        self.events = events
        self.number = number
        self.items: dict[str, int] = {}
        """The time of the first event about each item. Amounts add up in any order."""
        self.first_events: dict[str, tuple[str, tuple[bytes, ...]]] = {}
        """The ID and patient tag of the first event about each item."""
        self.given: set[str] = set()
        """The ledger's names for the items that go to patients."""
        self.filled: dict[str, str] = {}
        """Maps each container that gets new contents, and those contents, to that container."""
        self._declaring: list[int] = []
        self.goods: dict[int, list[str]] = {}
        """The ledger's names for the items and lots of each event, by its position."""
        self.doses: set[int] = set()
        """The positions of the events that give goods to patients."""
        self.steps: dict[int, tuple[str, int]] = {}
        """The business step and the time of each event, by its position in the document."""
        for position, planned in enumerate(events):
            self._add(position, planned, serial_key)
        self.order = min(time_ms for _, time_ms in self.steps.values()), number
        self.names = {*self.items, *(each.id for each in events)}
        reports = dict.fromkeys(each.index for each in events if each.is_report)
        self.reported = tuple(dict.fromkeys(it for each in reports for it in self.goods[each]))
        """The goods of the batch's reports. Each may have to go on hold as soon as it arrives."""
        self.may_use_reserve = not self.doses.issuperset(reports)
        """False if only doses are reported, which are recorded even if they cannot wait."""
        self.retries = -PROMPT_RETRIES * len(self.reported[1:])  # They can arrive separately.
        self.is_item_report = _is_item_report(events)
        size = sum(len(each.document) + len(each.file) for each in events)
        self.size = max(
            size + _ITEM_BYTES * len(self.items) + _WATCH_BYTES * len(self.reported),
            BATCH_BYTES_MIN,
        )
        if not self.given and all(step in _ARRIVALS for step, _ in self.steps.values()):
            # Arrivals take no turn: on a round trip, an event can depend on a later one.
            self.items = {}
        if events[0].is_intake:
            # The file's history begins before the sale that it awaits, which must not wait for it.
            shipped = [time_ms for step, time_ms in self.steps.values() if step == "shipping"]
            self.items = dict.fromkeys(self.items, max(shipped)) if shipped else {}

    def _add(
        self, position: int, planned: PlannedEvent, serial_key: Callable[[str], bytes | None]
    ) -> None:
        event = planned.parsed()
        outline = planned.outline(event)
        self.steps[planned.index] = outline.step, event.event_time_ms
        names = _items_of(event, serial_key)
        goods = [name for _, name in names] + _lots_of(event)
        self.goods.setdefault(planned.index, []).extend(goods)
        if event.error_declaration is not None:
            self._declaring.append(position)
            return
        if is_dose := is_given(outline) and not planned.is_intake:
            self.doses.add(planned.index)
        if is_dose or planned.tags or planned.is_export or rule_of(outline).effect in _COMBINING:
            self.concerns_recalls = True
        identity = planned.id, planned.tags[-1:]
        for _, name in names:
            self.items.setdefault(name, event.event_time_ms)
            self.first_events.setdefault(name, identity)
            if is_dose:
                self.given.add(name)
        if event.parent and rule_of(outline).effect == "pack":
            tote, *contents = (name for _, name in names)
            self.filled |= {it: tote for it in contents if it not in self.filled} | {tote: tote}

    @property
    def declarations(self) -> list[PlannedEvent]:
        """The error declarations among `events`."""
        return [self.events[position] for position in self._declaring]

    @property
    def is_waiting(self) -> bool:
        return self in self.progress.waiting

    @property
    def waits_at_ms(self) -> int:
        """The time of the event that makes this batch wait."""
        return self.steps[self.progress.waiting[self].index][1]

    def subject(self, goods: str, index: int) -> Subject:
        """Returns what to watch while the event at position `index` waits for `goods`."""
        job, others = self.progress.job, tuple(it for it in self.reported if it != goods)
        # Many events can wait for one lot, and they must share a watch.
        at_ms = self.steps[index][1] if goods and not is_class(goods) else 0
        return Subject(job.caller, job.term, (goods, *others), at_ms)

    def sends(self, event: PlannedEvent) -> bool:
        """Returns whether one of `events` ships goods to a member, or voids a shipping."""
        return self.steps[event.index][0] in _SENDINGS and not (event.is_export or event.is_intake)

    def summary(self, deadline_ms: Callable[[Progress], int]) -> WaitingEvent:
        """Describes the event that makes this batch wait."""
        job, wait = self.progress.job, self.progress.waiting[self]
        return WaitingEvent(
            next(each.id for each in self.events if each.index == wait.index),
            *self.steps[wait.index],
            wait.code,
            wait.detail,
            wait.goods,
            wait.recorded,
            len(self.steps),
            job.id.hex(),
            job.caller,
            deadline_ms(self.progress),
        )

    def back_off(self, now_s: float) -> None:
        """Counts a retry, and sets the earliest time for the next one."""
        self.retries += 1
        self.recheck_s = now_s + RECHECK_S
        if self.retries > PROMPT_RETRIES:
            self.not_before_s = now_s + min(1 << (self.retries - PROMPT_RETRIES), BACKOFF_S_MAX)


@dataclass(repr=False)
class Queued:
    """A job with `count` events that have had no attempt yet, starting with those of `first`.
    `number` is its place in the order of arrival, and `pending` describes the events to scans."""

    number: int
    first: Batch
    count: int
    pending: Pending

    def summary(self, _deadline_ms: Callable[[Progress], int]) -> WaitingEvent:
        """Describes the next event to try."""
        event, job = self.first.events[0], self.first.progress.job
        detail = "the job waits for the network, or for the caller's earlier jobs"
        step = self.first.steps[event.index]
        code, name = "capture.queued", job.id.hex()
        return WaitingEvent(
            event.id, *step, code, detail, "", False, self.count, name, job.caller, None
        )


class Agenda:
    """The waiting batches by the time of their next retry. Of those that are due, the woken ones go
    first, so that they never queue behind routine retries. Otherwise, they go by event time, but
    callers whose woken batches keep failing take turns with the others."""

    def __init__(self) -> None:
        self._later: list[_Place] = []
        self._due: list[_Place] = []
        self._woken = defaultdict[bytes, list[_Place]](list)
        self._failures = Counter[bytes]()
        """How many attempts of each caller have failed since it last had no woken batches."""
        self._places: dict[Batch, tuple[list[_Place], _Place]] = {}

    def put(self, batch: Batch, at_s: float) -> None:
        self._move(batch, self._later, at_s)

    def discard(self, batch: Batch) -> None:
        if batch in self._places:
            queue, place = self._places.pop(batch)
            del queue[bisect_left(queue, _PLACE(place), key=_PLACE)]

    def first_due(self, now_s: float, count: int) -> list[Batch]:
        while self._later and self._later[0][0] <= now_s:
            batch = self._later[0][2]
            is_urgent = batch.is_woken and batch.retries <= PROMPT_RETRIES
            self._move(batch, self._woken[batch.progress.job.caller] if is_urgent else self._due)
        for caller in [caller for caller, queue in self._woken.items() if not queue]:
            del self._woken[caller], self._failures[caller]

        def turn(place: _Place) -> tuple[int, tuple[int, int]]:
            return self._failures[place[2].progress.job.caller] // TURN_FAILURES, place[1]

        due = chain(merge(*self._woken.values(), key=turn), self._due)
        return [batch for _, _, batch in islice(due, count)]

    def count_failure(self, caller: bytes) -> None:
        if caller in self._woken:
            self._failures[caller] += 1

    def _move(self, batch: Batch, queue: list[_Place], at_s: float = 0.0) -> None:
        self.discard(batch)
        self._places[batch] = queue, (place := (at_s, batch.order, batch))
        insort(queue, place)


class Waits:
    """What all waiting batches wait for at one moment. Use it in any thread."""

    def __init__(self, waits: Mapping[Batch, Wait]) -> None:
        self.of = waits
        self._index: _Index | None = None

    def index(self, state: EntryReader) -> _Index:
        """Returns the batches by the goods that they wait for. Blocking, but only once."""
        if self._index is None:
            index = defaultdict[tuple[str, str], list[Batch]](list)
            for batch, wait in self.of.items():
                keys = [("behind", wait.goods)] if wait.code == BEHIND else []
                for name in _awaited(batch, wait):
                    keys += [("name", name), *(("wider", it) for it in _wider(state, name))]
                for key in keys:
                    index[key].append(batch)
            self._index = index
        return self._index


class WaitingEvents:
    """The waiting batches of all callers. Use it only in the event loop."""

    def __init__(self, chain: Chain) -> None:
        self.budget = FairBudget(WAITING_BYTES_MAX)
        self.reserve = FairBudget(WAITING_BYTES_MAX // _RESERVE)
        self.agenda = Agenda()
        self.watches = Watches[Batch](chain)
        self._batches: dict[Batch, FairBudget] = {}
        """The budget that each batch is charged to."""
        self._by_id: dict[str, dict[Batch, None]] = {}
        self._queues: dict[str, list[tuple[int, int, Batch]]] = {}
        """The batches that name each item, sorted by event time and arrival."""
        self._moved: set[str] = set()
        """The items whose first batch has changed since the last call of `wake`."""
        self._waits: Waits | None = None

    def __len__(self) -> int:
        return len(self._batches)

    def usage(self) -> Usage:
        used, total = self.budget.used + self.reserve.used, self.budget.total + self.reserve.total
        return Usage("waiting events", Producer.CALLERS, used, total // 2, total)

    def in_order(self) -> list[Batch]:
        """Returns all batches by event time."""
        return sorted(self._batches, key=lambda each: each.order)

    def has_room(self, batch: Batch) -> bool:
        """Returns whether `batch` may wait. A flood of other events must not displace a report."""
        return batch.is_waiting or self._budget_for(batch) is not None

    def _budget_for(self, batch: Batch) -> FairBudget | None:
        budgets = (self.budget, self.reserve) if batch.may_use_reserve else (self.budget,)
        caller = (batch.progress.job.caller,)
        return next((it for it in budgets if it.available(caller) >= batch.size), None)

    def count_errors(self, progress: Progress) -> None:
        """Charges a job's caller for its errors, which stay in memory for as long as it waits."""
        size = _ERROR_BYTES * len(progress.job.errors) if progress.waiting else 0
        self.budget.take((progress.job.caller,), size - progress.error_bytes)
        progress.error_bytes = size

    def put(self, batch: Batch, wait: Wait) -> None:
        """Adds `batch`, or changes what it waits for."""
        if not batch.is_waiting:
            budget = self._batches[batch] = self._budget_for(batch) or self.budget
            budget.take((batch.progress.job.caller,), batch.size)
            for each in batch.events:
                self._by_id.setdefault(each.id, {})[batch] = None
            for item, time_ms in batch.items.items():
                insort(self._queues.setdefault(item, []), (time_ms, batch.number, batch))
        if batch.progress.waiting.get(batch) != wait:
            batch.progress.has_changed, self._waits = True, None
        batch.progress.waiting[batch] = wait
        self._moved.update(it for it in batch.items if self._queues[it][0][2] is batch)
        # The goods may have changed between the attempt and their fingerprint.
        subject = batch.subject(wait.goods, wait.index)
        batch.is_unsure |= self.watches.put(batch, subject, wait.fingerprint)

    async def wake(self) -> list[Batch]:
        """Marks and returns the batches whose goods have changed, or whose turn has come."""
        found = await self.watches.changed()
        items, self._moved = self._moved, set()
        queued = {each for item in items for _, _, each in self._queues.get(item, ())}
        behind = (it for it in queued if it.progress.waiting[it].code == BEHIND and not it.is_woken)
        found += [each for each in behind if self.blocked_item(each) is None]
        for each in found:
            self._waits = None  # The awaited goods may be in another container now.
            if each.progress.waiting[each].goods:
                each.is_woken = True
            else:  # Any event changes its fingerprint.
                each.is_unsure = True
        return found

    def discard(self, batch: Batch) -> None:
        """Notes that `batch` is done, whether or not it was waiting."""
        batch.progress.has_changed = True
        if batch.progress.waiting.pop(batch, None) is None:
            return
        self._batches.pop(batch).give_back((batch.progress.job.caller,), batch.size)
        self._waits = None
        self.agenda.discard(batch)
        self.watches.discard(batch)
        for event_id in {each.id for each in batch.events}:
            del self._by_id[event_id][batch]
            if not self._by_id[event_id]:
                del self._by_id[event_id]
        self.release(batch, list(batch.items))

    def release(self, batch: Batch, items: Iterable[str]) -> None:
        """Stops `batch` from holding back the later events of `items`."""
        for item in items:
            queue = self._queues[item]
            if queue[0][2] is batch and len(queue) > 1:
                self._moved.add(item)
            del queue[bisect_left(queue, (batch.items.pop(item), batch.number), key=_PLACE)]
            if not queue:
                del self._queues[item]

    def with_id(self, event_id: str) -> list[Batch]:
        return list(self._by_id.get(event_id, ()))

    def events(self, event_id: str) -> list[PlannedEvent]:
        return [it for batch in self.with_id(event_id) for it in batch.events if it.id == event_id]

    def waits(self) -> Waits:
        """Returns the same object until a wait changes, so that routine retries share its index."""
        self._waits = self._waits or Waits({it: it.progress.waiting[it] for it in self._batches})
        return self._waits

    def blocked_item(self, batch: Batch) -> str | None:
        """Returns an item of `batch` for which an earlier event is waiting, if there is one."""
        for item, time_ms in batch.items.items():
            for first_ms, _, first in self._queues.get(item, [])[:1]:
                if first.first_events[item] == batch.first_events[item]:
                    continue  # A corrected event must not wait for the one that it replaces.
                wait = first.progress.waiting[first]
                tote = batch.filled.get(item)
                is_refill = tote in first.items and (item == tote or item not in batch.given)
                if is_refill and wait.code != BEHIND and wait.goods in {"", tote}:
                    continue  # A tote's late sale may wait for this refill to show that it is back.
                is_warm = wait.code == "supply.device_not_attached" and wait.recorded
                if wait.code in HELD or (is_warm and first.is_item_report):
                    continue  # The member must be able to release, return or destroy the item.
                if wait.code in CORRECTIVE:
                    continue  # A typing error must not stop the right event, or a shipping.
                if first.is_item_report and batch.is_item_report and len(batch.reported) > 1:
                    continue  # The report's other items may arrive, even if this one never does.
                # An event with the same time may be the awaited one, unless both give out the item.
                is_rival = item in batch.given and item in first.given
                may_be_needed = first.is_divided and batch.order[0] <= first.waits_at_ms
                is_later = first_ms < time_ms and not (may_be_needed or batch.is_divided)
                # Comparing whole batches too keeps two documents from queuing behind each other.
                if (is_later or is_rival) and first.order < batch.order:
                    return item
        return None

    def in_a_row(self, due: Iterable[Batch]) -> Iterator[Batch]:
        """Yields the first of the `due` batches that need nothing but another attempt at a single
        event, as long as none of them would overtake an event that queues behind an earlier one."""
        behind: list[Batch] = []
        for batch in due:
            event, *others = batch.events
            is_plain = not (others or event.is_intake or batch.declarations)
            if not (is_plain and batch.is_woken and self.with_id(event.id) == [batch]):
                return
            if self.blocked_item(batch) or any(each.order < batch.order for each in behind):
                return
            yield batch
            behind += [it for item in batch.items for _, _, it in self._queues[item][1:2]]

    def given(self) -> set[str]:
        """Returns the items that waiting events dispense or administer."""
        return {item for batch in self._batches for item in batch.given}

    def pending(self) -> list[Pending]:
        return [each.pending for each in self._batches if each.pending.events]


def _is_item_report(events: Sequence[PlannedEvent]) -> bool:
    """Returns whether `events` are a single report that lists only items, and moves none."""
    if len(events) > 1 or not events[0].is_report:
        return False
    event = events[0].parsed()
    return rule_of(events[0].outline(event)).effect == "observe" and not _lots_of(event)


def _items_of(
    event: Event, serial_key: Callable[[str], bytes | None]
) -> list[tuple[Identifier, str]]:
    """Returns the items that `event` names, outputs last, each with the ledger's name for it."""
    named = (event.parent, *event.epcs, *event.children, *event.inputs, *event.outputs)
    return [(it, ledger_name(it, serial_key)) for it in named if it]


def _lots_of(event: Event) -> list[str]:
    transformed = (*event.input_quantities, *event.output_quantities)
    return [it.epc_class.text for it in (*event.quantities, *event.child_quantities, *transformed)]


def may_be_awaited(state: EntryReader, batch: Batch, waits: Waits) -> bool:
    """Returns whether `batch` may itself hold back what it waits for. `waits` has all waiting
    batches. One of the events that it holds back must name the awaited goods, or else send goods,
    since another member's document may wait for those. Blocking."""
    wait = waits.of[batch]
    earlier = list(takewhile(lambda each: each.index != wait.index, batch.events))
    if not earlier or earlier[0].is_intake:
        return False
    if any(map(batch.sends, earlier)):
        return True
    step, until_ms = batch.steps[wait.index]
    awaited = set(_awaited(batch, wait))
    around = {it for name in awaited for it in _wider(state, name)}
    # A dose leaves less of its lot, which helps only a return.
    needs_more = is_class(wait.goods) and step not in _ARRIVALS
    for other in _held_back(state, batch, earlier, waits):
        for each in other.events:
            if other.steps[each.index][1] > until_ms or each.id in batch.names:
                continue
            if other.sends(each):
                return True
            names = () if needs_more and each.index in other.doses else other.goods[each.index]
            if any(it in around or awaited & _wider(state, it) for it in names):
                return True
    return False


def _held_back(
    state: EntryReader, batch: Batch, earlier: list[PlannedEvent], waits: Waits
) -> Iterator[Batch]:
    """Yields the batches that queue behind `batch`, or that wait for the goods of its `earlier`
    events, and in turn for the goods of those batches. Each begins before the event that waits."""
    until_ms, index = batch.steps[waits.of[batch].index][1], waits.index(state)
    pending = [it for item in batch.items for it in index.get(("behind", item), ())]
    names = [name for each in earlier for name in batch.goods[each.index]]
    seen, used = {batch}, set[tuple[str, str]]()
    while pending or names:
        if not pending:
            keys = {("wider", name := names.pop()), *(("name", it) for it in _wider(state, name))}
            pending += [it for key in keys - used for it in index.get(key, ())]
            used |= keys
        elif (other := pending.pop()) not in seen:
            seen.add(other)
            waits_at_ms = other.steps[waits.of[other].index][1]
            if other.order[0] <= until_ms and waits_at_ms >= batch.order[0]:
                yield other
                names += [name for goods in other.goods.values() for name in goods]


def _awaited(batch: Batch, wait: Wait) -> list[str]:
    return [wait.goods] if wait.goods else batch.goods[wait.index]


def _wider(state: EntryReader, name: str) -> set[str]:
    """Returns `name`, the containers around it, and the lots and products that it is or contains.
    Two names can be about the same goods only if one is wider than the other."""
    found = custody_of(state, name)
    lots = (name,) if found is None else classes_in(state, name, found.entry)
    return {name, *lots, *map(wider_class, lots), *(found.containers if found else ())}


def declared_in(batch: Batch, declaration: PlannedEvent) -> PlannedEvent | None:
    """Returns the event of `batch` that `declaration` declares to be an error, if any."""
    wanted = event_identity(declaration.document)._replace(declaration=b"")
    for each in batch.events:
        is_candidate = (each.id, each.tags[-1:]) == (declaration.id, declaration.tags[-1:])
        if is_candidate and event_identity(each.document) == wanted:
            return each
    return None
