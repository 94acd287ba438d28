"""Commits captured events to the chain, either synchronously or as jobs that survive a restart.

A job's events are stored encrypted until they are committed or rejected. Captures are idempotent:
an event that is already on the chain with the same ID and content counts as captured. Each caller's
jobs run sequentially, in the order in which they were accepted. Events that lack a predecessor
stay in their job and are tried again until the grace period ends (ADR 0075).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cache, partial
from hashlib import sha256
from itertools import count, takewhile
from typing import Final, TypeVar
from weakref import WeakValueDictionary

from msgspec.structs import replace

from client.epcis.capture import (
    KEEP_CAPTURED,
    WITHDRAWN,
    CaptureFailed,
    Outcome,
    capture_each,
    capture_events,
    check_limits,
    is_captured,
    postpone,
    read_document,
    withdraw_packings,
    withdrawal_of,
)
from client.epcis.document import EVENTS_MAX
from client.epcis.faults import Fault, InvalidDocument
from client.epcis.planning import (
    BEHIND,
    EVENT_LIST,
    HELD,
    CaptureOptions,
    CaptureTooLarge,
    PlannedEvent,
)
from client.supply.pending import Pending, pending_of
from gateway.core.chain import Chain, NoQuorum
from gateway.core.retry import backoff, run_with_retries
from gateway.core.seeds import Seeds
from gateway.core.turns import Claims
from gateway.epcis.model.documents import ResultEvent
from gateway.epcis.problem import to_problem
from gateway.epcis.service.events import Events
from gateway.epcis.service.jobs import (
    JOB_ID_BYTES,
    Behaviour,
    Job,
    JobError,
    JobStore,
    Wait,
)
from gateway.epcis.service.local_ledger import LocalLedger
from gateway.epcis.service.rejections import Rejections
from gateway.epcis.service.waiting import (
    Batch,
    Progress,
    Queued,
    Uptime,
    WaitingEvents,
    declared_in,
    may_be_awaited,
)
from gateway.index.cleared_recalls import MATCH_ANY
from gateway.index.rejected_messages import DROPPED_JOB, Note, RejectedMessages
from ledger import queries
from ledger.schema.goods import EVENT_COUNT
from ledger.state import decoded
from ledger.supply.queries import items
from ledger.supply.queries.evidence import may_await_release
from limits.budget import FairBudget
from limits.usage import Producer, Usage
from node.backend import Busy

T = TypeVar("T")
_LOG: Final = logging.getLogger("medlock.gateway")
RUNNING_BYTES_MAX: Final = 256 << 20
"""Memory limit for the events of all unfinished capture jobs."""
JOB_BYTES_MIN: Final = 1 << 20
"""The minimum size that a job counts toward the memory limit for all unfinished capture jobs
(`RUNNING_BYTES_MAX`), so that this limit also caps the number of jobs."""
_NAME_BYTES: Final = 200
"""The memory that scans need for each item or lot of a queued job."""
RETRY_S_MIN: Final = 0.2
RETRY_S_MAX: Final = 10.0
TOGETHER_MAX: Final = 56
"""How many woken events are sent together. By default, that many fit in one transaction."""
RESENT_RETRIES_MAX: Final = 8
"""How many of a job's batches a repeated request tries again before it is answered."""
UNSAVED_WAIT_MS_MAX: Final = 600_000
"""A retry saves a job that has waited this much longer, so that a restart does not start over."""


class Captures:
    """The gateway's EPCIS capture service. Runs in the event loop."""

    def __init__(
        self,
        chain: Chain,
        ledger: LocalLedger,
        events: Events,
        storage: JobStore,
        rejected: RejectedMessages,
        grace_ms: int,
    ) -> None:
        self._chain = chain
        self._ledger = ledger
        self._events = events
        self._storage = storage
        self._rejected = rejected
        self._seeds = Seeds(chain.random)
        self._caller_locks: dict[bytes, asyncio.Lock] = {}
        self._queue: asyncio.Queue[Job] = asyncio.Queue()
        self._quota = FairBudget(RUNNING_BYTES_MAX)
        """The memory that each caller's unfinished capture jobs may use."""
        self.grace_ms = grace_ms
        self._uptime = Uptime(chain)
        self.waiting = WaitingEvents(chain)
        self.untried: dict[bytes, Queued] = {}
        """The jobs with events that have had no attempt yet, by ID."""
        self._has_waiting = asyncio.Event()
        self._unsaved: set[Progress] = set()
        self._claims = Claims()
        self._numbers = count(1)
        self._running = WeakValueDictionary[bytes, Progress]()

    async def resume(self, unfinished: Sequence[Job]) -> None:
        """Queues the capture jobs that were unfinished at the last shutdown."""
        self._ledger.rejections = Rejections(self._chain, unfinished)
        for job in unfinished:
            if job.waits:
                progress = self._running[job.id] = self._progress(job)
                progress.is_tried = True
                for events, wait in zip(job.batches, job.waits, strict=True):
                    batch = await self._batch(progress, events)
                    batch.pending = await self._pending(events)
                    self.waiting.put(batch, wait)
                self.waiting.count_errors(progress)
                self._schedule(*progress.waiting)
                continue
            queued = self.untried[job.id] = await self._queued(job)
            self._quota.take((job.caller,), _size(job, queued))
            self._queue.put_nowait(job)

    async def capture(
        self, caller: bytes, raw: bytes, options: CaptureOptions
    ) -> tuple[ResultEvent, bool] | Job:
        """Captures the single event in `raw`. Returns the committed event, and whether it ships
        goods out of the consortium. If the event has to wait, returns the job that keeps it. Of a
        divided event, it returns the first part.

        Raises `InvalidDocument`, `CaptureTooLarge`, `CaptureFailed`, `NoQuorum` or `Busy`.
        """
        term = queries.term_of(self._chain.state, caller)
        event, *others = await self._read(caller, raw, options)
        if any(each.index != event.index for each in others):
            raise InvalidDocument((Fault("epcis.one_event", "", "expected exactly one event"),))
        progress = self._progress(self._new_job(caller, term, "rollback", (event, *others)))
        if earlier := await self._resent(progress.job):
            return earlier
        batch = await self._batch(progress, [event, *others])
        async with self._claims.claimed(batch.names):
            outcome = await self._try(batch)
            if batch.is_waiting:
                return await self._keep(batch)
        if outcome.failure is not None:
            raise outcome.failure
        event, key, *_ = outcome.captured[0]
        ours = (self._chain.member, key, event.binding)
        for each in await self._events.existing(event.id, [key]):
            if (each.entry.organization, each.entry.event, each.entry.binding) == ours:
                return each.as_result(differs=False), event.is_export
        raise Busy(
            "epcis.not_readable_yet",
            "the event was captured and need not be resent, but this node cannot read it yet; "
            "query for it shortly",
        )

    async def _keep(self, batch: Batch) -> Job:
        """Stores the job of a single event that has started to wait."""
        job = batch.progress.snapshot(self._chain.clock.wall_ms())
        try:
            await self._chain.in_thread(lambda: self._storage.add(job))
        except BaseException:
            self.waiting.discard(batch)
            raise
        batch.progress.is_tried = True
        self._schedule(batch)
        return job

    async def _attempt(self, job: Job, events: Sequence[PlannedEvent]) -> Outcome:
        with self._seeds.attempt(self._chain.owner, events[0].id.encode()) as seed:
            return await capture_events(self._ledger.for_attempt(job.id, seed), events)

    async def accept(
        self, caller: bytes, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> Job:
        """Stores and queues a job that captures the events of the EPCIS document `raw`. `behaviour`
        says whether the job stops at a rejected event. Raises the errors of `read_document` and
        `check_limits`, or `Busy` if `caller` has too many unfinished jobs."""
        term = queries.term_of(self._chain.state, caller)
        events = await self._read(caller, raw, options)
        if len(events) > EVENTS_MAX:
            cause = f"the request has more than {EVENTS_MAX} events"
            raise CaptureTooLarge("epcis.too_many_events", cause, "send fewer events", EVENT_LIST)
        if behaviour == "rollback":
            await check_limits(self._ledger, events)
        job = self._new_job(caller, term, behaviour, events)
        if earlier := await self._resent(job):
            return earlier
        queued = await self._queued(job)
        if self._quota.available((caller,)) < _size(job, queued):
            raise Busy("epcis.jobs_full", "you have too many unfinished capture jobs")
        self._quota.take((caller,), _size(job, queued))
        try:
            await self._chain.in_thread(lambda: self._storage.add(job))
        except BaseException:
            self._quota.give_back((caller,), _size(job, queued))
            raise
        self.untried[job.id] = queued
        self._queue.put_nowait(job)
        return job

    async def _queued(self, job: Job) -> Queued:
        first = await self._batch(self._progress(job), job.to_do[:1])
        pending = await self._pending(job.to_do, is_tried=False)
        return Queued(first.number, first, len(job.to_do), pending)

    async def _pending(self, events: Sequence[PlannedEvent], *, is_tried: bool = True) -> Pending:
        key = cache(self._ledger.serial_key)

        def is_own(gln: str) -> bool:
            return items.organization_at(self._chain.state, gln) == self._chain.member

        return await self._chain.in_thread(
            lambda: pending_of(events, key, is_own, is_tried=is_tried)
        )

    async def _read(
        self, caller: bytes, raw: bytes, options: CaptureOptions
    ) -> tuple[PlannedEvent, ...]:
        """Plans a document's events. The service signs them, so it must tell the ledger if they
        come from a device."""
        events = await read_document(self._ledger, raw, options, self.waiting.events)
        if (entry := queries.principal(self._chain.state, caller)) and entry.kind == "device":
            return tuple(replace(each, from_device=True) for each in events)
        return events

    def _new_job(
        self, caller: bytes, term: int, behaviour: Behaviour, events: tuple[PlannedEvent, ...]
    ) -> Job:
        digest = sha256(caller + f"{term} {behaviour} {events[0].may_wait}".encode())
        for each in events:
            digest.update(b"".join((each.document, *each.tags[-1:])))
        name, now_ms = self._chain.random(JOB_ID_BYTES), self._chain.clock.wall_ms()
        job = Job(name, caller, now_ms, None, behaviour, events, 0, (), term=term)
        last = EVENT_COUNT.get(decoded(self._chain.state))
        return replace(job, digest=digest.digest(), after_event=last.number if last else 0)

    def _progress(self, job: Job) -> Progress:
        return Progress(job, self._uptime.now_ms() - job.waited_ms)

    async def _resent(self, job: Job) -> Job | None:
        """Returns the waiting job that `job` repeats, unless that job can finish at once or has
        rejected events, which deserve another attempt."""
        for progress in {it.progress for each in job.to_do for it in self.waiting.with_id(each.id)}:
            if progress.job.digest == job.digest and progress.is_tried:
                for batch in progress.waiting:  # The background task takes the rest at once.
                    batch.not_before_s = 0.0
                self._schedule(*progress.waiting)
                await self.retry(list(progress.waiting)[:RESENT_RETRIES_MAX])
                if progress.waiting and not progress.job.errors:
                    return progress.snapshot(job.created_ms)
        return None

    def current(self, stored: Job) -> Job:
        """Returns a `stored` job with its latest counts, which are saved only after each pass over
        its events. The job shows as finished only once that is saved."""
        progress = self._running.get(stored.id)
        if progress is None or not stored.running:
            return stored
        return replace(progress.job, waits=tuple(progress.waiting.values()) if stored.waits else ())

    def usage(self) -> Usage:
        return self._quota.usage("capture jobs", Producer.CALLERS)

    async def run(self) -> None:
        """Runs capture jobs until canceled. An interrupted job resumes at the next start."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch(), name="waiting events")
            while True:
                job = await self._queue.get()
                tasks.create_task(self._run_job(job), name="capture job")

    async def _run_job(self, job: Job) -> None:
        progress = self._running[job.id] = self._progress(job)
        queued = self.untried[job.id]
        async with self._caller_locks.setdefault(job.caller, asyncio.Lock()):
            for events in job.batches:
                queued.first = await self._batch(progress, events)
                await _with_retries(partial(self._advance, queued.first))
                queued.count -= len(events)
                queued.pending = queued.pending._replace(start=len(job.to_do) - queued.count)
            del self.untried[job.id]
            progress.is_tried = True
            self._schedule(*progress.waiting)
            progress.job = replace(progress.job, to_do=())
            await self._save(progress)
            self._quota.give_back((job.caller,), _size(job, queued))

    async def _batch(self, progress: Progress, events: Sequence[PlannedEvent]) -> Batch:
        number, serial_key = next(self._numbers), cache(self._ledger.serial_key)
        return await self._chain.in_thread(partial(Batch, progress, events, number, serial_key))

    async def _save(self, progress: Progress) -> None:
        async with progress.saving:
            self._unsaved.discard(progress)
            self.waiting.count_errors(progress)
            waited_ms = self._waited_ms(progress)
            is_stale = progress.waiting and waited_ms > progress.job.waited_ms + UNSAVED_WAIT_MS_MAX
            # Until all of a job's events have been tried, a restart needs all of them.
            if progress.is_tried and (progress.has_changed or is_stale):
                progress.has_changed = False
                progress.job = replace(progress.job, waited_ms=waited_ms)
                job = progress.snapshot(self._chain.clock.wall_ms())
                await run_with_retries(self._chain, lambda: self._storage.put(job))

    def _schedule(self, *batches: Batch) -> None:
        """Sets the time of the next retry for those of `batches` that wait."""
        now_s = self._chain.clock.monotonic_s()
        for each in batches:
            if each.is_waiting and each.progress.is_tried:
                retry_s = 0.0 if each.is_woken or each.is_unsure else each.recheck_s
                limit_ms = self.grace_ms if each.is_past_half else self.grace_ms / 2
                limit_s = now_s + (limit_ms - self._waited_ms(each.progress)) / 1_000
                self.waiting.agenda.put(each, min(max(retry_s, each.not_before_s), limit_s))
                self._has_waiting.set()

    def _wake_now(self, batches: Iterable[Batch]) -> None:
        for each in batches:
            each.is_woken, each.recheck_s, each.not_before_s = True, 0.0, 0.0
            self._schedule(each)

    async def _watch(self) -> None:
        while True:
            self._has_waiting.clear()
            if not self.waiting:
                await self._has_waiting.wait()
            await _with_retries(self.retry_due)
            await asyncio.sleep(RETRY_S_MIN)

    async def retry_due(self) -> None:
        """Makes one pass over the batches that are due. Raises `NoQuorum` or `Busy`."""
        self._uptime.now_ms()  # An outage must be noticed even if no batch is due.
        self._schedule(*await self.waiting.wake())
        agenda, clock = self.waiting.agenda, self._chain.clock
        # Jobs are saved at the end, so a pass must end even if batches keep becoming due.
        left, size = len(self.waiting), 1
        while left > 0 and (due := agenda.first_due(clock.monotonic_s(), size)):
            tried = await self._try_together(due) or due[:1]
            await self._retry_each(tried)
            left -= len(tried)
            # A rejection wastes the work on the events after it, so groups grow only with success.
            size = 1 if tried[-1].is_waiting else min(2 * len(tried), TOGETHER_MAX)
        await self._save_retried()

    async def retry(self, batches: Iterable[Batch]) -> None:
        """Tries those of the waiting `batches` again whose outcome may have changed. Raises
        `NoQuorum` or `Busy`."""
        await self._retry_each(batches)
        await self._save_retried()

    async def _retry_each(self, batches: Iterable[Batch]) -> None:
        for batch in batches:
            if batch.progress.is_tried:
                try:
                    await self._advance(batch)
                finally:
                    self._schedule(batch)
                    self._unsaved.add(batch.progress)
                if not batch.progress.waiting:
                    await self._save(batch.progress)
                # The events that waited for this one would otherwise need a pass each.
                self._schedule(*await self.waiting.wake())
            await asyncio.sleep(0)

    async def _save_retried(self) -> None:
        for progress in list(self._unsaved):
            await self._save(progress)

    async def _try_together(self, due: Sequence[Batch]) -> list[Batch]:
        """Tries the first few of the `due` batches in shared transactions, because each transaction
        waits for a block. Returns those that it has tried, which may be none."""
        if len(batches := list(self.waiting.in_a_row(due))) < 2:
            return []
        async with self._claims.claimed(name for each in batches for name in each.names):
            # While this waited for the claims, a request may have come or a caller been blocked.
            row = self.waiting.in_a_row(batches)
            if not (batches := list(takewhile(self._is_ordinary, row))):
                return []
            try:
                outcomes = await capture_each(self._ledger, [it.events[0] for it in batches])
                for batch, outcome in zip(batches, outcomes, strict=False):
                    self._unsaved.add(batch.progress)
                    await self._conclude(batch, batch.events, outcome)
            except (NoQuorum, Busy):
                raise
            except Exception as unexpected:  # noqa: BLE001 - `_advance` finds the job to blame
                _LOG.error("woken events failed together: %s", type(unexpected).__name__)
                return batches
        return batches[: len(outcomes)]

    async def _advance(self, batch: Batch) -> None:
        """Tries a job's `batch`, unless that is pointless, and adds the result to the job."""
        progress, error = batch.progress, None
        async with self._claims.claimed(batch.names):
            if progress.is_tried and not batch.is_waiting:
                return
            try:
                is_unrecorded = batch.concerns_recalls and not batch.is_waiting
                if is_unrecorded:
                    await self._check_may_send()
                if self._is_blocked(batch):
                    if is_unrecorded:
                        await self._warn_recalls(progress.job)
                    error = _BLOCKED
                elif batch.is_waiting and not await self._is_due(batch):
                    return
                else:
                    await self._try(batch)
            except (NoQuorum, Busy):
                batch.is_woken = batch.is_waiting
                raise
            except Exception as unexpected:  # noqa: BLE001 - one job that fails does not end the node
                kind = type(unexpected).__name__
                _LOG.error("a capture job failed with an unexpected error: %s", kind)
                error = _UNEXPECTED
            if error is not None:
                self.waiting.discard(batch)
                progress.job = progress.job.with_error(error)

    async def _check_may_send(self) -> None:
        """Keeps a job queued while the ledger would accept neither its events nor a warning."""
        if not await self._chain.in_thread(self._chain.may_send):
            raise Busy("capture.queued", "the ledger does not accept this gateway's transactions")

    async def _warn_recalls(self, job: Job) -> None:
        """Makes all recalls list the `job` of a blocked caller. Recording its events instead would
        let the caller keep writing to the chain."""
        note = Note(job.caller.hex(), f"EPCIS job {job.id.hex()}", {*MATCH_ANY, DROPPED_JOB})
        await self._rejected.add({self._rejected.hash_of(job.id): note})

    def _is_blocked(self, batch: Batch) -> bool:
        job = batch.progress.job
        return not queries.is_active(self._chain.state, job.caller, job.term)

    def _is_ordinary(self, batch: Batch) -> bool:
        """Returns whether `batch` is to be sent as it is, with no reason to end its wait."""
        return not (self._is_blocked(batch) or self._is_overdue(batch))

    def _waited_ms(self, progress: Progress) -> int:
        return self._uptime.now_ms() - progress.since_ms

    def deadline_ms(self, progress: Progress) -> int:
        """Returns the time at which a job's grace period ends, unless there is an outage."""
        return self._chain.clock.wall_ms() + self.grace_ms - self._waited_ms(progress)

    def _is_overdue(self, batch: Batch) -> bool:
        return self._waited_ms(batch.progress) >= self.grace_ms

    async def _divide(self, batch: Batch) -> bool:
        """Lets an atomic `batch` be captured up to the event that waits, if it may have been in a
        deadlock for half the grace period. The other half is for the events that it held back.
        Returns whether the batch has changed."""
        if batch.is_divided or 2 * self._waited_ms(batch.progress) < self.grace_ms:
            return False
        batch.is_past_half = True
        if len(batch.events) == 1:
            return False
        waits = self.waiting.waits()

        def look() -> bool:
            with self._chain.snapshot() as state:
                return may_be_awaited(state, batch, waits)

        if not await self._chain.in_thread(look):
            return False
        batch.is_divided = True
        batch.events = [replace(each, stepwise=True) for each in batch.events]
        return True

    async def _is_due(self, batch: Batch) -> bool:
        """Returns whether anything has happened that could change the outcome of `batch`."""
        self._schedule(*await self.waiting.wake())
        may_have_changed = batch.is_woken or batch.is_unsure
        batch.is_woken = batch.is_unsure = False
        if await self._divide(batch) or self._is_overdue(batch):
            return True
        if any(len(self.waiting.with_id(each.id)) > 1 for each in batch.declarations):
            return True  # The declared event may have arrived and started to wait.
        if self._chain.clock.monotonic_s() >= batch.recheck_s:
            return True
        if batch.progress.waiting[batch].code == BEHIND:
            may_hold = may_have_changed and bool(batch.reported)
            return may_hold or self.waiting.blocked_item(batch) is None
        return may_have_changed

    async def _try(self, batch: Batch) -> Outcome:
        """Captures `batch`, whose names must be claimed. Afterward, it is either waiting or counted
        in the results of its job."""
        await self._withdraw(batch)
        progress = batch.progress
        events = batch.events
        # A hold that an event placed may be newer than the batch, so it accuses no one.
        is_held = batch.is_waiting and progress.waiting[batch].code in HELD
        if self._is_overdue(batch) and not is_held:
            events = [replace(each, may_wait=False) for each in events]
        takes_turn = events[0].may_wait and not events[0].is_intake
        item = self.waiting.blocked_item(batch) if takes_turn else None
        is_final = events[0].binding and not batch.events[0].may_wait
        if is_final and batch.given and not self.waiting.with_id(events[0].id):
            item = min(batch.given & self.waiting.given(), default=None)
        if item is None or await is_captured(self._ledger, events):
            outcome = await self._attempt(progress.job, events)
        else:
            outcome = await postpone(self._ledger, events, item)
        await self._conclude(batch, events, outcome)
        return outcome

    async def _conclude(
        self, batch: Batch, events: Sequence[PlannedEvent], outcome: Outcome
    ) -> None:
        """Lets `batch` wait, or adds the `outcome` of an attempt at its `events` to its job."""
        progress, failure = batch.progress, outcome.failure
        if failure:
            self.waiting.agenda.count_failure(progress.job.caller)
        # This comes first because it can fail, and the next attempt would count the events again.
        unkept = [it for it in outcome.leftovers if not await self._keep_leftover(progress.job, it)]
        refused = await self._refused(batch, outcome)
        progress.has_changed |= bool(outcome.captured)
        progress.job = progress.job.with_outcome(outcome, refused)
        for each in outcome.captured:
            if each.is_new:  # A waiting event with its ID was corrected, or sent twice.
                self._wake_now(self.waiting.with_id(each.event.id))
        if failure and failure.event and (failure.is_early or await self._is_held(batch, failure)):
            if not failure.is_early and await is_captured(self._ledger, [failure.event]):
                # The rest of the document goes on, but the caller must learn of this dose.
                progress.job = progress.job.with_error(_error_of(failure, events))
            if await self._wait(batch, failure, failure.event):
                return
            outcome.failure = _no_room(failure.event, recorded=failure.recorded)
        elif unkept and not failure:
            outcome.failure = _no_room(unkept[0].event, recorded=True)
        self.waiting.discard(batch)
        if outcome.failure is not None:
            error = _error_of(outcome.failure, events)
            if outcome.captured:
                error = replace(error, fix=f"{error.fix} {KEEP_CAPTURED}".lstrip())
            progress.job = progress.job.with_error(error)

    async def _keep_leftover(self, job: Job, leftover: CaptureFailed) -> bool:
        """Lets what a report of `job` has skipped wait in a job of its own, since the report itself
        has succeeded. Returns False if it lacks room."""
        if (event := leftover.event) is None or self.waiting.with_id(event.id):
            return True
        progress = self._progress(self._new_job(job.caller, job.term, "proceed", (event,)))
        batch = await self._batch(progress, [event])
        if has_room := await self._wait(batch, leftover, event):
            await self._keep(batch)
        return has_room

    async def _refused(self, batch: Batch, outcome: Outcome) -> list[int]:
        """Returns the positions of the doses in `outcome` that are on the chain only because they
        were refused since their job was accepted. A crash or timeout can lose that attempt's error,
        so this asks the ledger."""
        doses = [it for it in outcome.captured if not it.is_new and it.event.index in batch.doses]

        def is_refused(key: bytes) -> bool:
            state = self._chain.state
            number = items.event_number(state, key, self._chain.member, binding=True) or 0
            entry = items.event(state, number) if number > batch.progress.job.after_event else None
            return entry is not None and entry.despite_hold

        def look() -> list[int]:
            return [each.event.index for each in doses if is_refused(each.key)]

        return await self._chain.in_thread(look) if doses else []

    async def _wait(self, batch: Batch, failure: CaptureFailed, event: PlannedEvent) -> bool:
        """Lets `batch` wait because of the `failure` of `event`. Returns False if it lacks room."""
        rest, settled = await self._uncaptured(batch), set[str]()
        if rest:
            settled = batch.items.keys() - (await self._batch(batch.progress, rest)).items.keys()
        if rest or not batch.is_waiting:
            batch.pending = await self._pending(rest or batch.events)
        seen = await self.waiting.watches.fingerprint(batch.subject(failure.goods, event.index))
        if not self.waiting.has_room(batch):
            return False
        if not batch.is_waiting:  # An error declaration may wait for one of the events.
            namesakes = {it for each in batch.events for it in self.waiting.with_id(each.id)}
            self._wake_now(each for each in namesakes if each.declarations)
        detail = to_problem(failure).cause
        wait = Wait(event.index, failure.code, detail, failure.goods, failure.recorded, seen)
        self.waiting.put(batch, wait)
        self.waiting.release(batch, settled)
        batch.is_unsure |= bool(settled)
        batch.back_off(self._chain.clock.monotonic_s())
        return True

    async def _uncaptured(self, batch: Batch) -> list[PlannedEvent]:
        """Returns the other events of `batch` if some are on the chain, because it is not atomic
        or another request had them too. That takes long, so it is checked only on a recheck."""
        if len(batch.events) == 1 or self._chain.clock.monotonic_s() < batch.recheck_s:
            return []
        rest = [each for each in batch.events if not await is_captured(self._ledger, [each])]
        return rest if len(rest) < len(batch.events) else []

    async def _is_held(self, batch: Batch, failure: CaptureFailed) -> bool:
        """Returns whether `batch` should wait for an event that releases its goods. A dose has
        nothing to wait for if it has left the stock in spite of the hold."""
        event = failure.event
        if event is None or failure.code not in HELD or not failure.goods:
            return False
        if not event.may_wait or event.is_intake or self._is_overdue(batch):
            return False

        def look() -> bool:
            _, at_ms = batch.steps[event.index]
            with self._chain.snapshot() as state:
                return may_await_release(state, self._chain.member, failure.goods, at_ms)

        may_be_released = await self._chain.in_thread(look)
        return may_be_released and not await is_captured(self._ledger, batch.events)

    async def _withdraw(self, batch: Batch) -> None:
        """Ends the wait of the events that `batch` declares to be errors. They never took effect,
        so their declarations become recordings, which reverse any recordings of the events."""
        for declaration in batch.declarations:
            for other in self.waiting.with_id(declaration.id):
                event = await self._chain.in_thread(partial(declared_in, other, declaration))
                if event is None or event in batch.events:
                    continue
                if await is_captured(self._ledger, [event]):
                    self._wake_now([other])  # The event may have been withdrawn from another job.
                    continue
                recording = await withdrawal_of(self._ledger, declaration)
                batch.events = [recording if it == declaration else it for it in batch.events]
                if (await self._attempt(batch.progress.job, [recording])).failure is None:
                    await withdraw_packings(self._ledger, [declaration])
                    await self._drop(other.progress, event)

    async def _drop(self, progress: Progress, event: PlannedEvent) -> None:
        """Removes `event` from a waiting job, and lets the job's other events go on."""
        async with self._claims.claimed([progress]):
            current = next(it for it in progress.waiting if event in it.events)
            if rest := [each for each in current.events if each is not event]:
                wait = replace(progress.waiting[current], index=rest[0].index)
                batch = await self._batch(progress, rest)
                batch.pending = await self._pending(rest)
                self.waiting.put(batch, wait)
                self._wake_now([batch])
            self.waiting.discard(current)
            progress.job = progress.job.with_error(replace(_WITHDRAWN, index=event.index))
        await self._save(progress)


async def _with_retries(work: Callable[[], Awaitable[T]]) -> T:
    """Runs `work`, retrying with exponential backoff while the network or node is unavailable."""
    pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        try:
            return await work()
        except (NoQuorum, Busy) as unavailable:
            _LOG.info("retrying a capture job later: %s", unavailable.code)
        await asyncio.sleep(next(pauses))


def _no_room(event: PlannedEvent | None, *, recorded: bool) -> CaptureFailed:
    cause = "the event has to wait, but too many of your events are already waiting"
    failure = CaptureFailed(Busy("epcis.waiting_full", cause, 60), event)
    failure.recorded = recorded
    return failure


def _size(job: Job, queued: Queued) -> int:
    size = max(job.size + _NAME_BYTES * len(queued.pending.events), JOB_BYTES_MIN)
    return min(size, RUNNING_BYTES_MAX // 2)  # Any valid document must fit into an empty queue.


def _error_of(failure: CaptureFailed, events: Sequence[PlannedEvent]) -> JobError:
    """Converts `failure` to a `JobError` that says which of `events` failed, if that is known."""
    problem = to_problem(failure)
    event = events[0] if len(events) == 1 else failure.event
    return JobError(
        problem.exception,
        problem.code,
        "Event rejected",
        problem.cause,
        problem.status,
        None if event is None else event.index,
        problem.field,
        problem.fix,
        failure.recorded,
    )


_BLOCKED: Final = JobError(
    "SecurityException",
    "principal.blocked",
    "Events not captured",
    "the caller was blocked before the job ended; query the events to see which were captured",
    403,
    None,
    "",
)
_WITHDRAWN: Final = JobError(
    "ValidationException",
    WITHDRAWN,
    "Event withdrawn",
    "the event was declared an error while it was waiting",
    409,
    None,
    "",
)
_UNEXPECTED: Final = JobError(
    "ImplementationException",
    "node.unexpected",
    "Events not captured",
    "unexpected error on the node; query the events to see which were captured",
    500,
    None,
    "",
)
