"""Commits captured events to the chain, either synchronously or as jobs that survive a restart.

A job's events are stored encrypted until they are committed or rejected. Captures are idempotent:
an event that is already on the chain with the same ID and content counts as captured. Each caller's
jobs run sequentially, in the order in which they were accepted.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from client.epcis.capture import (
    CaptureFailed,
    Outcome,
    capture_events,
    check_limits,
    event_too_large,
    read_document,
)
from client.epcis.faults import Fault, InvalidDocument
from client.epcis.planning import (
    EVENT_LIST,
    CaptureOptions,
    CaptureTooLarge,
    PlannedEvent,
)
from gateway.core.chain import Chain, NoQuorum
from gateway.core.retry import backoff, run_with_retries
from gateway.core.seeds import Seeds
from gateway.epcis.model.documents import ResultEvent
from gateway.epcis.problem import to_problem
from gateway.epcis.service.events import Events
from gateway.epcis.service.jobs import (
    EVENTS_MAX,
    JOB_ID_BYTES,
    Behaviour,
    Job,
    JobError,
    JobStore,
)
from gateway.epcis.service.local_ledger import LocalLedger
from ledger import queries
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
RETRY_S_MIN: Final = 0.2
RETRY_S_MAX: Final = 10.0


class Captures:
    """The gateway's EPCIS capture service. Runs in the event loop."""

    def __init__(
        self, chain: Chain, ledger: LocalLedger, events: Events, storage: JobStore
    ) -> None:
        self._chain = chain
        self._ledger = ledger
        self._events = events
        self._storage = storage
        self._seeds = Seeds(chain.random)
        self._caller_locks: dict[bytes, asyncio.Lock] = {}
        self._queue: asyncio.Queue[Job] = asyncio.Queue()
        self._quota = FairBudget(RUNNING_BYTES_MAX)
        """The memory that each caller's unfinished capture jobs may use."""

    def resume(self, unfinished: Sequence[Job]) -> None:
        """Queues the capture jobs that were unfinished at the last shutdown."""
        for job in unfinished:
            self._quota.take((job.caller,), _size(job))
            self._queue.put_nowait(job)

    async def capture(self, raw: bytes, options: CaptureOptions) -> tuple[ResultEvent, bool]:
        """Captures the single event in `raw`. Returns the committed event, and whether it ships
        goods out of the consortium.

        Raises `InvalidDocument`, `CaptureTooLarge`, `CaptureFailed`, `NoQuorum` or `Busy`.
        """
        event, *others = await read_document(self._ledger, raw, options)
        if any(each.index != event.index for each in others):
            raise InvalidDocument((Fault("epcis.one_event", "", "expected exactly one event"),))
        if others:
            cause = "the event has too many items; use POST /capture, which splits it"
            raise event_too_large(event, cause)
        outcome = await self._attempt([event])
        if outcome.failure is not None:
            raise outcome.failure
        key = outcome.captured[0].key
        ours = (self._chain.member, key, event.binding)
        for each in await self._events.existing(event.id, [key]):
            if (each.entry.organization, each.entry.event, each.entry.binding) == ours:
                return each.as_result(differs=False), event.is_export
        raise Busy(
            "epcis.not_readable_yet",
            "the event was captured and need not be resent, but this node cannot read it yet; "
            "query for it shortly",
        )

    async def _attempt(self, events: Sequence[PlannedEvent]) -> Outcome:
        with self._seeds.attempt(self._chain.owner, events[0].id.encode()) as seed:
            return await capture_events(self._ledger.with_seed(seed), events)

    async def accept(
        self, caller: bytes, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> Job:
        """Stores and queues a job that captures the events of the EPCIS document `raw`. `behaviour`
        says whether the job stops at a rejected event. Raises the errors of `read_document` and
        `check_limits`, or `Busy` if `caller` has too many unfinished jobs."""
        term = queries.term_of(self._chain.state, caller)
        events = await read_document(self._ledger, raw, options)
        if len(events) > EVENTS_MAX:
            cause = f"the request has more than {EVENTS_MAX} events"
            raise CaptureTooLarge("epcis.too_many_events", cause, "send fewer events", EVENT_LIST)
        if behaviour == "rollback":
            await check_limits(self._ledger, events)
        job = Job(
            self._chain.random(JOB_ID_BYTES),
            caller,
            self._chain.clock.wall_ms(),
            None,
            behaviour,
            events,
            0,
            (),
            term=term,
        )
        if self._quota.available((caller,)) < _size(job):
            raise Busy("epcis.jobs_full", "you have too many unfinished capture jobs")
        self._quota.take((caller,), _size(job))
        try:
            await self._chain.in_thread(lambda: self._storage.add(job))
        except BaseException:
            self._quota.give_back((job.caller,), _size(job))
            raise
        self._queue.put_nowait(job)
        return job

    def usage(self) -> Usage:
        return self._quota.usage("capture jobs", Producer.CALLERS)

    async def run(self) -> None:
        """Runs capture jobs until canceled. An interrupted job resumes at the next start."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                job = await self._queue.get()
                tasks.create_task(self._run_job(job), name="capture job")

    async def _run_job(self, job: Job) -> None:
        async with self._caller_locks.setdefault(job.caller, asyncio.Lock()):
            try:
                captured, errors, record = await self._capture_job(job)
            except Exception as error:  # noqa: BLE001 - one job that fails does not end the node
                kind = type(error).__name__
                _LOG.error("a capture job failed with an unexpected error: %s", kind)
                captured, errors, record = [], [_UNEXPECTED], None
            done = job.finished(self._chain.clock.wall_ms(), len(captured), tuple(errors))
            done = replace(done, exported=sum(each.is_export for each in captured), record=record)
            await run_with_retries(self._chain, lambda: self._storage.put(done))
            self._quota.give_back((job.caller,), _size(job))

    async def _capture_job(
        self, job: Job
    ) -> tuple[list[PlannedEvent], list[JobError], bytes | None]:
        """Commits a job's events. Returns the captured events, errors for the others, and the
        record that keeps the file of an intake."""

        async def attempt(events: Sequence[PlannedEvent]) -> Outcome | None:
            is_active = queries.is_active(self._chain.state, job.caller, job.term)
            return await self._attempt(events) if is_active else None

        captured, errors, record = [], [], None
        for events in [job.to_do] if job.behaviour == "rollback" else [(it,) for it in job.to_do]:
            outcome = await _with_retries(partial(attempt, events))
            if outcome is None:
                errors.append(_BLOCKED)
                break
            captured += [each.event for each in outcome.captured]
            record = outcome.record
            if outcome.failure is not None:
                errors.append(_error_of(outcome.failure, events))
        return captured, errors, record


async def _with_retries(work: Callable[[], Awaitable[T]]) -> T:
    """Runs `work`, retrying with exponential backoff while the network or node is unavailable."""
    pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        try:
            return await work()
        except (NoQuorum, Busy) as unavailable:
            _LOG.info("retrying a capture job later: %s", unavailable.code)
        await asyncio.sleep(next(pauses))


def _size(job: Job) -> int:
    return max(job.size, JOB_BYTES_MIN)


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
_UNEXPECTED: Final = JobError(
    "ImplementationException",
    "node.unexpected",
    "Events not captured",
    "unexpected error on the node; query the events to see which were captured",
    500,
    None,
    "",
)
