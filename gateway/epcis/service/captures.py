"""Commits captured events to the chain, either synchronously or as jobs that survive a restart.

A job's events are stored encrypted until they are committed or rejected. Each caller's jobs run
sequentially, in the order in which they were accepted. After that, a job follows the view: whoever
reads it gets the present findings of its events, and it finishes once none of them waits.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final, NamedTuple

from msgspec.structs import replace

from client.capture.capture import (
    Submission,
    capture_accepted,
    capture_events,
    check_events,
    check_limits,
)
from client.capture.committing import Captured
from client.capture.failures import CaptureFailed
from client.capture.judging import VIEW_WAIT_S, Wait, judge
from client.capture.planning import EVENT_LIST, CaptureOptions, CaptureTooLarge, PlannedEvent
from client.capture.preparing import read_document
from client.capture.recordings import concerns_recalls
from gateway.core.chain import Chain, NoQuorum
from gateway.core.retry import backoff, run_with_retries
from gateway.core.retry_secrets import RetrySecrets
from gateway.epcis.model.documents import ResultEvent
from gateway.epcis.service.events import Events
from gateway.epcis.service.jobs import JOB_ID_BYTES, Behaviour, Job, JobError, JobStore
from gateway.epcis.service.local_ledger import LocalLedger
from gateway.index.inbox import Inbox, Rejection
from ledger import queries
from limits.budget import FairBudget
from limits.usage import Producer, Usage
from node.backend import Busy
from supply.epcis.document import EVENTS_MAX
from supply.epcis.faults import Fault, InvalidDocument

_LOG: Final = logging.getLogger("medlock.gateway")
RUNNING_BYTES_MAX: Final = 256 << 20
"""Memory limit for the events of all queued capture jobs."""
JOB_BYTES_MIN: Final = 1 << 20
"""The minimum size that a job counts toward `RUNNING_BYTES_MAX`, so that this limit also caps the
number of jobs."""
RETRY_S_MIN: Final = 0.2
RETRY_S_MAX: Final = 10.0


class JobStatus(NamedTuple):
    """A job with the errors that it has at present, and why those of its events wait that do."""

    job: Job
    waits: Sequence[Wait] = ()


@dataclass(slots=True, repr=False)
class Queued:
    """The `latest` state of a job that is still being submitted. `number` is its place in the order
    of arrival."""

    number: int
    latest: Job


class Captures:
    """The gateway's EPCIS capture service. Runs in the event loop."""

    def __init__(
        self,
        chain: Chain,
        ledger: LocalLedger,
        events: Events,
        storage: JobStore,
        inbox: Inbox,
    ) -> None:
        self._chain = chain
        self._ledger = ledger
        self._events = events
        self._storage = storage
        self._inbox = inbox
        self._retry_secrets = RetrySecrets(chain.random)
        self._caller_locks: dict[bytes, asyncio.Lock] = {}
        self._queue: asyncio.Queue[Job] = asyncio.Queue()
        self._quota = FairBudget(RUNNING_BYTES_MAX)
        """The memory that each caller's queued capture jobs may use."""
        self._numbers = count(1)
        self.queued: dict[bytes, Queued] = {}
        """The jobs that are still being submitted, by ID."""

    def resume(self, queued: Sequence[Job]) -> None:
        """Queues the capture jobs that had events to submit at the last shutdown."""
        for job in queued:
            self._quota.take((job.caller,), _size(job))
            self._enqueue(job)

    async def capture(
        self, caller: bytes, raw: bytes, options: CaptureOptions
    ) -> tuple[ResultEvent, bool] | JobStatus:
        """Captures the single event in `raw`. Returns the committed event, and whether it ships
        goods out of the consortium. If the event waits, returns a job that follows it. Of a divided
        event, it returns the first part.

        Raises `InvalidDocument`, `CaptureTooLarge`, `CaptureFailed`, `NoQuorum` or `Busy`.
        """
        job = await self._new_job(caller, raw, "rollback", options)
        if len({event.index for event in job.to_do}) > 1:
            raise InvalidDocument((Fault("epcis.one_event", "", "expected exactly one event"),))
        if job.check:
            await check_events(self._ledger, job.to_do)
        submission = await self._submit(job.to_do)
        if submission.failure is not None:
            raise submission.failure
        judgment = await judge(self._ledger, submission.captured)
        if judgment.failures:
            raise judgment.failures[0]
        if judgment.waits:
            job = job.after(submission, job.to_do)
            await self._chain.in_thread(partial(self._storage.add, job, self._inbox.changes))
            return JobStatus(job.judged(judgment), judgment.waits)
        first = submission.captured[0]
        return await self._result(first), first.event.is_export

    async def _result(self, captured: Captured) -> ResultEvent:
        for opened in await self._events.open([captured.number]):
            return opened.as_result(differs=False)
        raise Busy(
            "epcis.not_readable_yet",
            "the event was captured and need not be resent, but this node cannot read it yet; "
            "query for it shortly",
        )

    async def accept(
        self, caller: bytes, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> Job:
        """Stores and queues a job that captures the events of the EPCIS document `raw`. `behaviour`
        says whether the job stops at a rejected event. Raises the errors of `read_document` and
        `check_limits`, or `Busy` if `caller` has too many queued jobs."""
        job = await self._new_job(caller, raw, behaviour, options)
        if len(job.to_do) > EVENTS_MAX:
            cause = f"the request has more than {EVENTS_MAX} events"
            raise CaptureTooLarge("epcis.too_many_events", cause, "send fewer events", EVENT_LIST)
        if behaviour == "rollback":
            await check_limits(self._ledger, job.to_do)
        if self._quota.available((caller,)) < _size(job):
            raise Busy("epcis.jobs_full", "you have too many unfinished capture jobs")
        self._quota.take((caller,), _size(job))
        try:
            await self._chain.in_thread(partial(self._storage.add, job, self._inbox.changes))
        except BaseException:
            self._quota.give_back((caller,), _size(job))
            raise
        self._enqueue(job)
        return job

    async def _new_job(
        self, caller: bytes, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> Job:
        term = queries.term_of(self._chain.state, caller)
        events = await read_document(self._ledger, raw, options)
        entry = queries.principal(self._chain.state, caller)
        if entry and entry.kind == "device":
            # The service signs the events, so it must tell the ledger where they come from.
            events = tuple(replace(event, from_device=True) for event in events)
        name = self._chain.random(JOB_ID_BYTES)
        now_ms = self._chain.clock.wall_ms()
        return Job(
            name, caller, now_ms, None, behaviour, events, 0, (), term=term, check=options.check
        )

    def _enqueue(self, job: Job) -> None:
        self.queued[job.id] = Queued(next(self._numbers), job)
        self._queue.put_nowait(job)

    async def status(self, stored: Job, wait_s: float) -> JobStatus:
        """Returns the present state of a `stored` job, waiting up to `wait_s` for the view. If none
        of its events waits any longer, this finishes the job."""
        if not stored.running:
            return JobStatus(stored)
        if queued := self.queued.get(stored.id):
            # Judging thousands of events for each poll would slow the job down.
            return JobStatus(queued.latest)
        if stored.to_do:
            return JobStatus(stored)  # It has left the queue only since it was loaded.
        judgment = await judge(self._ledger, stored.sent, wait_s)
        job = stored.judged(judgment)
        if not judgment.waits:
            job = replace(job, finished_ms=self._chain.clock.wall_ms())
            await self._chain.in_thread(partial(self._storage.put, job))
        return JobStatus(job, judgment.waits)

    def usage(self) -> Usage:
        return self._quota.usage("capture jobs", Producer.CALLERS)

    async def run(self) -> None:
        """Runs capture jobs until canceled. An interrupted job resumes at the next start."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                job = await self._queue.get()
                tasks.create_task(self._run_job(job), name="capture job")

    async def _run_job(self, job: Job) -> None:
        size = _size(job)
        async with self._caller_locks.setdefault(job.caller, asyncio.Lock()):
            while job.to_do:
                job = await _with_retries(partial(self._advance, job))
                self.queued[job.id].latest = job
            await run_with_retries(self._chain, partial(self._storage.put, job))
            del self.queued[job.id]
        try:
            # This finishes most jobs, even if no one asks for them.
            await self.status(job, VIEW_WAIT_S)
        except Busy as unavailable:
            _LOG.info("a capture job finishes when it is read: %s", unavailable.code)
        finally:
            self._quota.give_back((job.caller,), size)

    async def _advance(self, job: Job) -> Job:
        """Takes the next step of `job`, and returns the job after it. Raises `NoQuorum` or `Busy`
        if that step has to be repeated."""
        try:
            return await self._step(job)
        except NoQuorum, Busy:
            raise
        except Exception as unexpected:  # noqa: BLE001 - one job that fails does not end the node
            kind = type(unexpected).__name__
            _LOG.error("a capture job failed with an unexpected error: %s", kind)
            return job.without(job.next_events, _UNEXPECTED)

    async def _step(self, job: Job) -> Job:
        events = job.next_events
        is_blocked = not queries.is_active(self._chain.state, job.caller, job.term)
        may_send = await self._chain.in_thread(self._chain.may_send)
        if is_blocked or not may_send:
            await self._keep_for_recalls(job, events, may_send=may_send)
        if is_blocked:
            return job.without(events, _BLOCKED)
        if job.check:
            return await self._check(job)
        if job.behaviour == "proceed":
            shared = await self._submit_accepted(job.likely_accepted)
            if shared.captured:
                return job.after(shared, job.to_do[: len(shared.captured)])
        return job.after(await self._submit(events), events)

    async def _check(self, job: Job) -> Job:
        try:
            await check_events(self._ledger, job.to_do)
        except CaptureFailed as failure:
            return job.after(Submission(failure=failure), job.to_do)
        return replace(job, check=False)

    async def _keep_for_recalls(
        self, job: Job, events: Sequence[PlannedEvent], *, may_send: bool
    ) -> None:
        """Makes sure that recalls learn of `events`, which cannot be submitted."""
        if not await self._chain.in_thread(lambda: any(map(concerns_recalls, events))):
            return
        if not may_send:
            raise Busy("capture.queued", "the ledger does not accept this gateway's transactions")
        # Recording the events of a blocked caller would let it keep writing to the chain.
        sender, label = job.caller.hex(), f"EPCIS job {job.id.hex()}"
        dropped = Rejection("epcis", sender, label, "epcis.dropped_job", None, may_have_sales=True)
        await self._inbox.add({self._inbox.id_of(job.id): dropped})

    async def _submit(self, events: Sequence[PlannedEvent]) -> Submission:
        with self._retry_secrets.attempt(self._chain.owner, events[0].id.encode()) as seed:
            return await capture_events(self._ledger.with_seed(seed), events)

    async def _submit_accepted(self, events: Sequence[PlannedEvent]) -> Submission:
        try:
            with self._retry_secrets.attempt(self._chain.owner, events[0].id.encode()) as seed:
                return await capture_accepted(self._ledger.with_seed(seed), events)
        except NoQuorum, Busy:
            raise
        except Exception as unexpected:  # noqa: BLE001 - alone, the event at fault gets the error
            _LOG.error("events could not be captured together: %s", type(unexpected).__name__)
            return Submission()


async def _with_retries[T](work: Callable[[], Awaitable[T]]) -> T:
    """Runs `work`, retrying with exponential backoff while the network or node is unavailable."""
    pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
    while True:
        try:
            return await work()
        except (NoQuorum, Busy) as unavailable:
            _LOG.info("retrying a capture job later: %s", unavailable.code)
        await asyncio.sleep(next(pauses))


def _size(job: Job) -> int:
    size = max(job.size, JOB_BYTES_MIN)
    return min(size, RUNNING_BYTES_MAX // 2)  # Any valid document must fit into an empty queue.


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
