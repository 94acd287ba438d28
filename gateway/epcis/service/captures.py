"""Commits captured events to the chain, either synchronously or as jobs that survive a restart.

A job's events are stored encrypted until they are committed or rejected. Captures are idempotent:
an event that is already on the chain with the same ID and content counts as captured. Each caller's
jobs run sequentially, in the order in which they were accepted.
"""

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from chain.errors import InvalidMessage, Rejected
from client.committed_events import comparable, compared
from client.epcis.document import parse_document
from client.epcis.events import Event
from client.epcis.identity import event_identity
from client.epcis.outsiders import check_return, is_return, with_file
from client.epcis.planning import CaptureOptions, PlannedEvent, transactions
from client.event_capture import CapturedEvent, readers_category
from gateway.core.chain import Chain, NoQuorum
from gateway.core.retry import backoff, run_with_retries
from gateway.epcis.model.documents import ResultEvent
from gateway.epcis.problem import EVENT_EXISTS, EpcisProblem, Recorded, to_problem
from gateway.epcis.service.composing import Composer
from gateway.epcis.service.event_documents import Committed, Opened
from gateway.epcis.service.events import Events
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.jobs import (
    JOB_ID_BYTES,
    Behaviour,
    Job,
    JobError,
    JobStore,
)
from gateway.records.writing import Destination, Draft, RecordWriter
from ledger.codes import REJECTIONS
from ledger.schema.record import RECORD
from ledger.schema.supply_fields import Amount
from ledger.state import decoded
from ledger.supply.queries import items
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
_REJECTIONS: Final = (Rejected, InvalidMessage, EpcisProblem)
_ACTION: Final = re.compile(r"actions\[(\d+)\]\.?")


class Captures:
    """The gateway's EPCIS capture service. Runs in the event loop."""

    def __init__(
        self,
        chain: Chain,
        writer: RecordWriter,
        events: Events,
        composer: Composer,
        storage: JobStore,
        indexer: EventIndexer,
    ) -> None:
        self._chain = chain
        self._writer = writer
        self._events = events
        self._composer = composer
        self._storage = storage
        self._indexer = indexer
        self._caller_locks: dict[bytes, asyncio.Lock] = {}
        self._queue: asyncio.Queue[Job] = asyncio.Queue()
        self._quota = FairBudget(RUNNING_BYTES_MAX)
        """The memory that each caller's unfinished capture jobs may use."""

    def resume(self, unfinished: Sequence[Job]) -> None:
        """Queues the capture jobs that were unfinished at the last shutdown."""
        for job in unfinished:
            self._quota.take((job.caller,), _size(job))
            self._queue.put_nowait(job)

    # Single events.

    async def capture(self, raw: bytes, options: CaptureOptions) -> tuple[ResultEvent, bool]:
        """Captures the single event in `raw`. Returns the committed event, and whether it ships
        goods out of the consortium.

        Raises `EpcisProblem`, `Rejected`, `InvalidMessage`, `NoQuorum` or `Busy`. Raises `Recorded`
        if the event was rejected, but another was committed in its place to keep track of the
        goods.
        """
        (event,) = await self._chain.in_thread(
            lambda: self._composer.read(raw, options, single=True)
        )
        async with self._recording_if_refused([event]):
            await self._commit([event])
        (destination,) = await self._destinations([event])
        found = await self._find(event, destination)
        if found is not None:
            return found.as_result(differs=False), event.is_export
        raise Busy(
            "epcis.not_readable_yet",
            "the event was captured and need not be resent, but this node cannot read it yet; "
            "query for it shortly",
        )

    # Jobs.

    async def accept(
        self, caller: bytes, raw: bytes, behaviour: Behaviour, options: CaptureOptions
    ) -> Job:
        """Stores and queues a job that captures the events of the EPCIS document `raw`. `behaviour`
        says whether the job stops at a rejected event. Raises `EpcisProblem` for invalid input, or
        `Busy` if `caller` has too many unfinished jobs."""
        events = await self._chain.in_thread(lambda: self._composer.read(raw, options))
        if behaviour == "rollback":
            async with self._recording_if_refused(events):
                for each in transactions(events):
                    await self._chain.in_thread(partial(self._composer.check_fits, each))
        job = Job(
            self._chain.random(JOB_ID_BYTES),
            caller,
            self._chain.clock.wall_ms(),
            None,
            behaviour,
            events,
            0,
            (),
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
                captured, errors = await self._capture_job(job)
                record = job.to_do[0].record if await self._is_kept(job.to_do[0]) else None
            except Exception as error:  # noqa: BLE001 - one job that fails does not end the node
                kind = type(error).__name__
                _LOG.error("a capture job failed with an unexpected error: %s", kind)
                captured, errors, record = [], [_UNEXPECTED], None
            done = job.finished(self._chain.clock.wall_ms(), len(captured), tuple(errors))
            done = replace(done, exported=sum(each.is_export for each in captured), record=record)
            await run_with_retries(self._chain, lambda: self._storage.put(done))
            self._quota.give_back((job.caller,), _size(job))

    async def _capture_job(self, job: Job) -> tuple[list[PlannedEvent], list[JobError]]:
        """Commits a job's events. Returns the captured events, and errors for the others."""
        stops = job.behaviour == "rollback"
        captured, errors = list[PlannedEvent](), []
        for events in transactions(job.to_do) if stops else [[each] for each in job.to_do]:
            try:
                await _with_retries(partial(self._commit, with_file(job.to_do, events)))
            except _REJECTIONS as error:
                refused = job.to_do[len(captured) :] if stops else events
                recorded = await _with_retries(partial(self._record, refused, error.code))
                errors.append(replace(error_of(error, events), recorded=recorded))
                if stops:
                    break
            else:
                captured += events
        return captured, errors

    async def _is_kept(self, event: PlannedEvent) -> bool:
        """Returns whether `event` was imported from an outside supplier's file, and that file is
        already stored on the chain as a record."""
        record, state = event.record, decoded(self._chain.state)
        if record is None:
            return False
        return await self._chain.in_thread(lambda: RECORD.get(state, record) is not None)

    # Committing events.

    async def _commit(self, events: Sequence[PlannedEvent]) -> None:
        await self._chain.in_thread(lambda: self._composer.check_fits(events))
        await self._ensure_captured(events)

    @asynccontextmanager
    async def _recording_if_refused(self, events: Sequence[PlannedEvent]) -> AsyncIterator[None]:
        """If the ledger rejects `events` in the `with` body, tries to commit substitute events that
        keep track of the goods, for example for recalls. Then raises `Recorded` if a substitute was
        committed, and otherwise the original rejection."""
        try:
            yield
        except _REJECTIONS as error:
            if await self._record(events, error.code):
                raise Recorded(error) from None
            raise

    async def _record(self, events: Sequence[PlannedEvent], code: str) -> bool:
        """Commits substitute events in place of `events`, which the ledger rejected with the error
        `code`, so that a recall still finds the goods. Returns whether any was committed."""
        recorded = False
        for event in events:
            candidates = await self._chain.in_thread(
                partial(self._composer.recordings, event, code)
            )
            with suppress(EpcisProblem):  # A different event may have the same ID.
                if not candidates or (event.binding and not await self._uncommitted([event])):
                    continue
            for recording in candidates:
                try:
                    await self._commit([recording])
                except _REJECTIONS as error:
                    _LOG.info("a refused event was not recorded: %s", error.code)
                    recorded |= recording is candidates[-1] and error.code == EVENT_EXISTS
                else:
                    recorded = True
                    break
        return recorded

    async def _ensure_captured(self, events: Sequence[PlannedEvent]) -> None:
        """Commits, in one transaction, those of `events` that are not on the chain yet."""
        fresh = await self._uncommitted(events)
        while fresh:
            try:
                await self._write(fresh)
            except Rejected as error:
                # Another attempt, possibly from before a restart, may have captured some events.
                before, fresh = fresh, await self._uncommitted(events)
                if error.code != EVENT_EXISTS or fresh == before:
                    raise _renumbered(error, before) from None
            except InvalidMessage as error:
                raise _renumbered(error, fresh) from None
            else:
                return

    async def _write(self, events: Sequence[PlannedEvent]) -> None:
        destinations = await self._destinations(events)
        corrected = await self._corrected(events)
        await self._check_returns(events)
        owner, ourselves = self._chain.owner, (self._chain.member,)
        private = Destination(owner, readers_category("parties", ourselves), ourselves)
        record = None if await self._is_kept(events[0]) else events[0].record

        def compose(draft: Draft) -> list[CapturedEvent]:
            keys = map(draft.key, destinations)
            keyed = list(zip(events, keys, strict=True))
            added = self._composer.add(draft.builder, keyed, corrected)
            if record is not None:
                draft.put(private, events[0].file, record)
            return added

        written = await self._writer.write(destinations + [private] * bool(record), compose)
        sender, captured = (
            self._chain.wallet.principal,
            zip(events, written.outcome, strict=True),
        )
        await self._indexer.add([Committed(sender, it.key, each.binding) for each, it in captured])

    async def _check_returns(self, events: Sequence[PlannedEvent]) -> None:
        """Raises `InvalidMessage` if one of `events` takes goods back from an outside customer, but
        does not match what this organization shipped to that customer."""
        in_thread = self._chain.in_thread

        async def exports(name: str) -> AsyncIterator[tuple[Event | None, Amount | None]]:
            found = items.exports(self._chain.state, self._chain.member, name)
            for number, amount in await in_thread(lambda: list(found)):
                opened = await self._events.open([number])
                yield parse_document(opened[0].document).events[0] if opened else None, amount

        for index, each in enumerate(events):
            if await in_thread(partial(is_return, each)):
                event = await in_thread(each.parsed)
                try:
                    action = await in_thread(partial(self._composer.action_of, each))
                    await check_return(event, action, exports)
                except InvalidMessage as error:
                    field = f"actions[{index}].{error.field}"
                    raise InvalidMessage(error.code, field, error.cause) from None

    async def _corrected(self, events: Sequence[PlannedEvent]) -> dict[PlannedEvent, bytes]:
        """Maps each error declaration in `events` to the hash under which the ledger stores the
        event that it declares wrong.

        This applies only to events encrypted for their trading partners. The hash of such an event
        depends on the encryption key that was current at capture, so it must be looked up.
        """

        async def declares(document: bytes) -> bool:
            identity = await self._chain.in_thread(lambda: event_identity(document))
            return bool(identity.declaration)

        found = {}
        for event in events:
            ours = (self._chain.member, event.binding)
            if event.visibility == "parties" and await declares(event.document):
                for each in await self._events.existing(event.id):
                    is_ours = (each.entry.organization, each.entry.binding) == ours
                    if is_ours and not await declares(each.document):
                        found[event] = each.entry.event
        return found

    async def _destinations(self, events: Sequence[PlannedEvent]) -> list[Destination]:
        """Returns the record category of each event, which determines its encryption key."""
        return await self._chain.in_thread(lambda: list(map(self._composer.destination, events)))

    async def _uncommitted(self, events: Sequence[PlannedEvent]) -> list[PlannedEvent]:
        """Returns the events that are not on the chain yet. Raises `EpcisProblem` (409) if a
        different event has the same ID."""
        destinations = await self._destinations(events)
        return [
            each
            for each, destination in zip(events, destinations, strict=True)
            if await self._find(each, destination) is None
        ]

    async def _find(self, event: PlannedEvent, destination: Destination) -> Opened | None:
        """Returns the committed copy of `event` if this organization has already captured it, or
        else None. `destination` identifies the key that encrypts the event.

        Raises `EpcisProblem` (409) if it has captured a different event with the same ID.
        """
        key = None if destination.readers is None else await self._writer.last_key(destination)
        existing = await self._events.existing(event.id, key)
        return await self._chain.in_thread(lambda: self._same(event, existing))

    def _same(self, event: PlannedEvent, existing: Sequence[Opened]) -> Opened | None:
        ours = [each for each in existing if each.entry.organization == self._chain.member]
        if not ours:
            return None
        declaration = event_identity(event.document).declaration
        for binding in comparable(binding=event.binding):
            for each in ours:
                identity = event_identity(each.document)
                # An error declaration shares the ID of its event but is a separate event.
                if (each.entry.binding, identity.declaration) == (binding, declaration):
                    differs = compared(event, each.entry, identity)
                    if differs:
                        raise _exists(event, differs)
                    return each
        return None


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


def _exists(event: PlannedEvent, differs: str) -> EpcisProblem:
    return EpcisProblem(
        409,
        "ResourceAlreadyExistsException",
        EVENT_EXISTS,
        f"a different event with this ID is already on the chain: {differs}",
        field=event.pointer("eventID"),
        fix=REJECTIONS[EVENT_EXISTS].fix,
    )


def error_of(
    error: Rejected | InvalidMessage | EpcisProblem, events: Sequence[PlannedEvent]
) -> JobError:
    """Converts `error` to a `JobError` that says which of `events` failed, if that is known."""
    index, field = _event_at(error.field, events)
    found, title = to_problem(error), "Event rejected"
    return JobError(
        found.exception, found.code, title, found.cause, found.status, index, field, found.fix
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


def _event_at(field: str, events: Sequence[PlannedEvent]) -> tuple[int | None, str]:
    """Finds the event that an error's location `field`, such as `events[2]`, points to. Returns its
    index in the request (None if unknown), and `field` unchanged."""
    found = re.match(r"(?:/epcisBody/eventList/|events\[)(\d+)", field)
    if found is not None:
        return int(found[1]), field
    return (events[0].index if len(events) == 1 else None), field


def _renumbered(
    error: Rejected | InvalidMessage, events: Sequence[PlannedEvent]
) -> Rejected | InvalidMessage:
    """Rewrites an error's field from a path in the transaction, such as `actions[2].items`, to the
    position of the same event in the client's request."""
    found = _ACTION.match(error.field)
    if found is None or int(found[1]) >= len(events):
        return error
    field = events[int(found[1])].pointer(*re.findall(r"[^.\[\]]+", error.field[found.end() :]))
    if isinstance(error, Rejected):
        return Rejected(error.code, field)
    return InvalidMessage(error.code, field, error.cause)
