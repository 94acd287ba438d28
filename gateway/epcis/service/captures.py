"""Captures events: from a request to the chain, at once or as a job that survives a restart.

A job's events are stored encrypted until they are committed or refused. Repeating a capture is
harmless: if an event with the same id and content is already on the chain, it counts as captured,
and is not captured twice. The jobs of one caller run one after the other, in their order. Must not
know HTTP.
"""

import asyncio
import logging
import re
from collections.abc import Sequence
from functools import partial
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.committed_events import comparable, compared
from client.epcis.identity import event_identity
from client.event_capture import CapturedEvent
from gateway.database.retry import run_with_retries
from gateway.epcis.model.documents import Shown
from gateway.epcis.model.problem import EVENT_EXISTS, EpcisProblem, of_rejection
from gateway.epcis.service.composing import CaptureOptions, Composer
from gateway.epcis.service.event_documents import Committed, Opened
from gateway.epcis.service.events import Events
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.job_store import JobStore
from gateway.epcis.service.jobs import JOB_ID_BYTES, Behaviour, Job, JobError, PendingEvent
from gateway.records.writing import Destination, Draft, RecordWriter
from gateway.submitter import NoQuorum, Submitter
from ledger.codes import REJECTIONS
from limits.budget import FairBudget
from limits.usage import Producer, Usage
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
RUNNING_BYTES_MAX: Final = 256 << 20
"""Events of all jobs under way, which are in memory."""
JOB_BYTES_MIN: Final = 1 << 20
"""What a job under way counts for at least: each takes time, however small it is."""
RETRY_S_MIN: Final = 0.2
RETRY_S_MAX: Final = 10.0
_ACTION: Final = re.compile(r"actions\[(\d+)\]\.?")


class Captures:
    """One per gateway. Coroutines, in the event loop."""

    def __init__(
        self,
        submitter: Submitter,
        writer: RecordWriter,
        events: Events,
        composer: Composer,
        storage: JobStore,
        indexer: EventIndexer,
    ) -> None:
        self._submitter = submitter
        self._backend = submitter.backend
        self._writer = writer
        self._events = events
        self._composer = composer
        self._storage = storage
        self._indexer = indexer
        self._caller_locks: dict[bytes, asyncio.Lock] = {}
        self._begun: asyncio.Queue[Job] = asyncio.Queue()
        self._room = FairBudget(RUNNING_BYTES_MAX)
        """Of the callers whose jobs are under way."""

    def resume(self, unfinished: Sequence[Job]) -> None:
        """Has `run` go on with the jobs of an earlier start."""
        for job in unfinished:
            self._room.take((job.caller,), _size(job))
            self._begun.put_nowait(job)

    # A single event.

    async def capture(self, raw: bytes, options: CaptureOptions) -> Shown:
        """Captures the single event in `raw`; returns the event as it is on the chain then, with
        its own context. Raises `EpcisProblem`, `Rejected`, `InvalidMessage`, `NoQuorum` and
        `Busy`."""
        (event,) = await self._backend.in_thread(
            lambda: self._composer.read(raw, options, single=True)
        )
        await self._backend.in_thread(lambda: self._composer.check_fits([event]))
        await self._captured([event])
        (destination,) = await self._destinations([event])
        found = await self._find(event, destination)
        if found is not None:
            return found.shown(differs=False)
        raise Busy("epcis.not_readable_yet", "it was captured, but this node cannot read it yet")

    # Jobs.

    async def accept(
        self, caller: bytes, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> Job:
        """Creates a job, durable at return. Raises `EpcisProblem` if the document is invalid, and
        `Busy`."""
        events = await self._backend.in_thread(lambda: self._read(raw, behaviour, options))
        job = Job(
            self._submitter.random(JOB_ID_BYTES),
            caller,
            self._submitter.clock.wall_ms(),
            None,
            behaviour,
            events,
            0,
            (),
        )
        if self._room.available((caller,)) < _size(job):
            raise Busy("epcis.jobs_full", "you have your share of the capture jobs under way")
        self._room.take((caller,), _size(job))
        try:
            await self._backend.in_thread(lambda: self._storage.put(job))
        except BaseException:
            self._room.give_back((job.caller,), _size(job))
            raise
        self._begun.put_nowait(job)
        return job

    def usage(self) -> Usage:
        """How much is under way."""
        return self._room.usage("capture jobs", Producer.CALLERS)

    def _read(
        self, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> tuple[PendingEvent, ...]:
        events = self._composer.read(raw, options)
        if behaviour == "rollback":
            self._composer.check_fits(events)
        return events

    async def run(self) -> None:
        """Runs the jobs until cancelled; an interrupted job is resumed at the next start."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                job = await self._begun.get()
                tasks.create_task(self._run_job(job), name="capture job")

    async def _run_job(self, job: Job) -> None:
        async with self._caller_locks.setdefault(job.caller, asyncio.Lock()):
            try:
                work = self._capture_all if job.behaviour == "rollback" else self._capture_each
                errors = await work(job)
            except Exception as error:  # noqa: BLE001 - one job that fails does not end the node
                kind = type(error).__name__
                _LOG.error("a capture job failed because of a defect: %s", kind)
                errors = [_UNEXPECTED]
            refused = len(job.to_do) if errors and job.behaviour == "rollback" else len(errors)
            captured = len(job.to_do) - refused
            done = job.finished(self._submitter.clock.wall_ms(), captured, tuple(errors))
            await run_with_retries(self._backend, lambda: self._storage.put(done))
            self._room.give_back((job.caller,), _size(job))

    async def _capture_all(self, job: Job) -> list[JobError]:
        error = await self._capture_with_retries(job.to_do)
        return [] if error is None else [error]

    async def _capture_each(self, job: Job) -> list[JobError]:
        errors = []
        for event in job.to_do:
            try:
                await self._backend.in_thread(partial(self._composer.check_fits, [event]))
            except EpcisProblem as refusal:
                errors.append(error_of(refusal, [event]))
                continue
            error = await self._capture_with_retries([event])
            if error is not None:
                errors.append(error)
        return errors

    async def _capture_with_retries(self, events: Sequence[PendingEvent]) -> JobError | None:
        """Retries with increasing pauses until the events are captured or refused."""
        pause_s = RETRY_S_MIN
        while True:
            try:
                await self._captured(events)
            except (NoQuorum, Busy) as later:
                _LOG.info("a capture job is retried later: %s", later.code)
            except (Rejected, InvalidMessage, EpcisProblem) as refusal:
                return error_of(refusal, events)
            else:
                return None
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)

    # Committing events.

    async def _captured(self, events: Sequence[PendingEvent]) -> None:
        """Ensures that all of `events` are on the chain; commits the missing ones in one
        transaction."""
        fresh = await self._fresh(events)
        while fresh:
            try:
                await self._write(fresh)
            except Rejected as refusal:
                # Another attempt, perhaps our own before a restart, may have captured some of them.
                before, fresh = fresh, await self._fresh(events)
                if refusal.code != EVENT_EXISTS or fresh == before:
                    raise _renumbered(refusal, before) from None
            except InvalidMessage as refusal:
                raise _renumbered(refusal, fresh) from None
            else:
                return

    async def _write(self, events: Sequence[PendingEvent]) -> None:
        destinations = await self._destinations(events)
        corrected = await self._corrected(events)

        def compose(draft: Draft) -> list[CapturedEvent]:
            keys = map(draft.key, destinations)
            keyed = list(zip(events, keys, strict=True))
            return self._composer.add(draft.builder, keyed, corrected)

        written = await self._writer.write(destinations, compose)
        sender, binding = self._submitter.wallet.principal, self._composer.binding
        await self._indexer.add([Committed(sender, each.key, binding) for each in written.outcome])

    async def _corrected(self, events: Sequence[PendingEvent]) -> dict[PendingEvent, bytes]:
        """For each error declaration that only its parties can open, the ledger's key of the wrong
        event: that depends on the epoch in which it was captured."""

        async def declares(document: bytes) -> bool:
            identity = await self._backend.in_thread(lambda: event_identity(document))
            return bool(identity.declaration)

        ours, found = (self._submitter.member, self._composer.binding), {}
        for event in events:
            if event.visibility == "parties" and await declares(event.document):
                for each in await self._events.existing(event.id):
                    is_ours = (each.entry.organization, each.entry.binding) == ours
                    if is_ours and not await declares(each.document):
                        found[event] = each.entry.event
        return found

    async def _destinations(self, events: Sequence[PendingEvent]) -> list[Destination]:
        """Where the documents of `events` are written."""
        return await self._backend.in_thread(lambda: list(map(self._composer.destination, events)))

    async def _fresh(self, events: Sequence[PendingEvent]) -> list[PendingEvent]:
        """The events that are not on the chain yet. Raises what `_find` raises."""
        destinations = await self._destinations(events)
        return [
            each
            for each, destination in zip(events, destinations, strict=True)
            if await self._find(each, destination) is None
        ]

    async def _find(self, event: PendingEvent, destination: Destination) -> Opened | None:
        """The event on the chain, if the organization has captured it already; `destination` is
        where its document belongs.

        Raises `EpcisProblem` (409) if the organization has captured a different one with its id.
        """
        key = None if destination.readers is None else await self._writer.last_key(destination)
        existing = await self._events.existing(event.id, key)
        return await self._backend.in_thread(lambda: self._same(event, existing))

    def _same(self, event: PendingEvent, existing: Sequence[Opened]) -> Opened | None:
        ours = [each for each in existing if each.entry.organization == self._submitter.member]
        if not ours:
            return None
        again = self._composer.recapture(event)
        for binding in comparable(binding=again.binding):
            for each in ours:
                identity = event_identity(each.document)
                # An error declaration has the id of its event, and is another event.
                if (each.entry.binding, identity.declaration) == (
                    binding,
                    again.identity.declaration,
                ):
                    differs = compared(again, each.entry, identity)
                    if differs:
                        raise _exists(event, differs)
                    return each
        return None


def _size(job: Job) -> int:
    return max(job.size, JOB_BYTES_MIN)


def _exists(event: PendingEvent, differs: str) -> EpcisProblem:
    status, exception = of_rejection(EVENT_EXISTS)
    return EpcisProblem(
        status,
        exception,
        EVENT_EXISTS,
        f"an event with this id is on the chain already, and is not the same: {differs}",
        field=f"/epcisBody/eventList/{event.index}/eventID",
        fix=REJECTIONS[EVENT_EXISTS].fix,
    )


def error_of(
    refusal: Rejected | InvalidMessage | EpcisProblem, events: Sequence[PendingEvent]
) -> JobError:
    """Why events were not captured, as the job records it."""
    index, field = _event_at(refusal.field, events)
    explained = REJECTIONS.get(refusal.code)
    fix = explained.fix if explained else ""
    if isinstance(refusal, EpcisProblem):
        detail, exception, status = refusal.detail, refusal.exception, refusal.status
        fix = refusal.fix
    elif isinstance(refusal, InvalidMessage):
        detail, exception, status = refusal.cause, "ValidationException", 400
    else:
        detail = explained.rule if explained else "the ledger's rules refuse this"
        status, exception = of_rejection(refusal.code)
    return JobError(exception, refusal.code, "Event refused", detail, status, index, field, fix)


_UNEXPECTED: Final = JobError(
    "ImplementationException",
    "node.unexpected",
    "Events not captured",
    "an unexpected error on the node; query the events to see which were captured",
    500,
    None,
    "",
)


def _event_at(field: str, events: Sequence[PendingEvent]) -> tuple[int | None, str]:
    """Which event the field is in, and the field."""
    found = re.match(r"/epcisBody/eventList/(\d+)", field)
    if found is not None:
        return int(found[1]), field
    return (events[0].index if len(events) == 1 else None), field


def _renumbered(
    refusal: Rejected | InvalidMessage, events: Sequence[PendingEvent]
) -> Rejected | InvalidMessage:
    """The same refusal with a pointer into the document instead of the transaction."""
    found = _ACTION.match(refusal.field)
    if found is None or int(found[1]) >= len(events):
        return refusal
    rest = refusal.field[found.end() :].replace(".", "/").replace("[", "/").replace("]", "")
    field = f"/epcisBody/eventList/{events[int(found[1])].index}" + (f"/{rest}" if rest else "")
    if isinstance(refusal, Rejected):
        return Rejected(refusal.code, field)
    return InvalidMessage(refusal.code, field, refusal.cause)
