"""Capture jobs: their API representation (EPCIS 2.0 §12.6.1) and their encrypted storage."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal

from msgspec import Meta
from msgspec.structs import replace

from chain.codec import Codec
from chain.exact_json import Number, Value
from chain.types import Milliseconds, PrincipalId, RecordId, Unsigned
from client.capture.capture import Submission
from client.capture.committing import Captured
from client.capture.failures import KEEP_CAPTURED, CaptureFailed
from client.capture.judging import Judgment, Wait
from client.capture.planning import PlannedEvent
from client.event_capture import EVENTS_MAX as TRANSACTION_EVENTS
from client.redacted import Redacted
from gateway.core.changes import Changes
from gateway.database import Database, Primary
from gateway.epcis.model.documents import instant
from gateway.epcis.problem import EXCEPTION, to_problem
from supply.epcis.document import EVENTS_MAX

JOB_ID_BYTES: Final = 16
JOB_BYTES_MAX: Final = 64 << 20

Behaviour = Literal["rollback", "proceed"]
JobId = Annotated[bytes, Meta(min_length=JOB_ID_BYTES, max_length=JOB_ID_BYTES)]
JOBS_KEPT_MAX: Final = 10_000
"""Maximum number of capture jobs kept, apart from queued ones. The caller with the most jobs loses
their oldest first."""
SCHEMA: Final = Primary(
    "capture jobs",
    (
        (
            "CREATE TABLE capture_job (number {id}, id {bytes} NOT NULL UNIQUE, "
            "caller {bytes} NOT NULL, created_ms bigint NOT NULL, running bigint NOT NULL, "
            "sealed {bytes} NOT NULL)"
        ),
        "CREATE INDEX capture_job_by_time ON capture_job (caller, created_ms, id)",
        "CREATE INDEX capture_job_by_state ON capture_job (running, caller, number)",
    ),
)
_CONTEXT: Final = "capture job"
_FINISHED: Final = 0
_QUEUED: Final = 1
_WAITING: Final = 2
"""The values of the column `running`. All events of a waiting job are on the chain."""
_StoredWait = tuple[int, str, str, str, bool, bytes]


class JobError(Redacted, frozen=True):
    """The reason that an event did not succeed. `index` is its position in the request, or None if
    the error applies to all events, and `field` points to the cause. `recorded` is true if the
    chain has the event all the same, under this `number`, or the recordings that recalls need.
    `goods` is the item or lot of a finding."""

    exception: str
    code: str
    title: str
    detail: str
    status: Unsigned
    index: Unsigned | None
    field: str
    fix: str = ""
    recorded: bool = False
    number: Unsigned | None = None
    event_id: str = ""
    goods: str = ""

    @staticmethod
    def of(failure: CaptureFailed, event: PlannedEvent | None) -> JobError:
        """Converts `failure`, which concerns `event` or else all events."""
        problem = to_problem(failure)
        error = JobError(
            problem.exception,
            problem.code,
            "Event rejected",
            problem.cause,
            problem.status,
            None,
            problem.field,
            problem.fix,
            failure.recorded,
            failure.number,
            goods=failure.goods,
        )
        if event is None:
            return error
        return replace(error, index=event.index, event_id=event.id)

    def document(self) -> dict[str, Value]:
        """Returns the error in the JSON format of an API problem."""
        found: dict[str, Value] = {
            "type": f"{EXCEPTION}{self.exception}",
            "title": self.title,
            "status": Number(str(self.status)),
            "code": self.code,
            "detail": self.detail,
            "field": self.field,
            "fix": self.fix,
        }
        if self.recorded:
            found["recorded"] = True
        if self.index is not None:
            found["eventIndex"] = Number(str(self.index))
        if self.event_id:
            found["eventID"] = self.event_id
        if self.goods:
            found["goods"] = self.goods
        if self.number is not None:
            found["eventNumber"] = Number(str(self.number))
        return found


class Job(Redacted, frozen=True):
    """A background job that captures the events of one request.

    `to_do` has the events that have yet to be submitted, after a `check` against the view if the
    request asked for one. `sent` has those that are on the chain, until the job finishes.
    `captured` counts the events that have succeeded, and `exported` those of them that shipped
    goods out of the consortium. If the events came in a file from a supplier outside the
    consortium, `record` is the ID of the record that stores the file. The job stops if the `term`
    of its `caller` ends.

    The fields named `reserved` only keep their places in the jobs that 0.1.0rc1 stored.
    """

    id: JobId
    caller: PrincipalId
    created_ms: Milliseconds
    finished_ms: Milliseconds | None
    behaviour: Behaviour
    to_do: Annotated[tuple[PlannedEvent, ...], Meta(max_length=EVENTS_MAX)]
    captured: Unsigned
    errors: Annotated[tuple[JobError, ...], Meta(max_length=EVENTS_MAX)]
    exported: Unsigned = 0
    record: RecordId | None = None
    term: Unsigned = 0
    reserved_1: Annotated[tuple[_StoredWait, ...], Meta(max_length=EVENTS_MAX)] = ()
    reserved_2: Annotated[bytes, Meta(max_length=32)] = b""
    reserved_3: Unsigned = 0
    reserved_4: Unsigned = 0
    sent: Annotated[tuple[Captured, ...], Meta(max_length=EVENTS_MAX)] = ()
    check: bool = False

    @property
    def running(self) -> bool:
        return self.finished_ms is None

    @property
    def size(self) -> int:
        """The size in bytes of the events to submit, and of any supplier's file."""
        return sum(len(event.document) + len(event.file) for event in self.to_do)

    @property
    def next_events(self) -> tuple[PlannedEvent, ...]:
        """The next events to submit, which the ledger accepts or rejects together."""
        if self.behaviour == "rollback":
            return self.to_do
        return self.to_do[:1]

    @property
    def likely_accepted(self) -> tuple[PlannedEvent, ...]:
        """The next events that are worth trying together. The more have been refused, the fewer
        they are, because a refusal wastes the work on the events after it."""
        between_errors = (len(self.sent) + TRANSACTION_EVENTS) // (len(self.errors) + 1)
        return self.to_do[: min(between_errors + 1, TRANSACTION_EVENTS)]

    def after(self, submission: Submission, events: Sequence[PlannedEvent]) -> Job:
        """Returns the job after the `submission` of `events`, which are the first ones to do."""
        sent = (*self.sent, *map(_without_content, submission.captured))
        job = replace(self, sent=sent, record=submission.record or self.record)
        if self.behaviour == "rollback":
            # The submission includes the events that earlier attempts have counted.
            job = replace(job, captured=0, exported=0)
        if submission.failure is None:
            return replace(job, to_do=self.to_do[len(events) :])
        blamed = submission.failure.event
        if len(events) == 1:
            blamed = events[0]
        error = JobError.of(submission.failure, blamed)
        if submission.captured:
            error = replace(error, fix=f"{error.fix} {KEEP_CAPTURED}".lstrip())
        return job.without(events, error)

    def without(self, events: Sequence[PlannedEvent], error: JobError) -> Job:
        """Returns the job after `error` has stopped `events`, which are the first ones to do."""
        errors = self.errors
        if errors[-1:] != (error,):
            errors += (error,)
        return replace(self, to_do=self.to_do[len(events) :], errors=errors)

    def judged(self, judgment: Judgment) -> Job:
        """Returns the job with the view's `judgment` of its sent events added to its results."""
        errors = [JobError.of(failure, failure.event) for failure in judgment.failures]
        exported = sum(sent.event.is_export for sent in judgment.confirmed)
        return replace(
            self,
            sent=(),
            errors=(*self.errors, *errors),
            captured=self.captured + len(judgment.confirmed),
            exported=self.exported + exported,
        )

    def document(self, waits: Sequence[Wait] = ()) -> dict[str, Value]:
        """Returns the job's JSON as EPCIS defines it, plus extras such as its events' `waits`."""
        found: dict[str, Value] = {
            "captureID": self.id.hex(),
            "createdAt": instant(self.created_ms),
            "running": self.running,
            "success": not self.errors,
            "captureErrorBehaviour": self.behaviour,
            "errors": [error.document() for error in self.errors],
            "eventsCaptured": Number(str(self.captured)),
        }
        if waits:
            found["waiting"] = [_wait_document(wait) for wait in waits]
        if self.exported:
            found["eventsExported"] = Number(str(self.exported))
        if self.record is not None:
            found["intakeRecord"] = self.record.hex()
        if self.finished_ms is not None:
            found["finishedAt"] = instant(self.finished_ms)
        return found


def _without_content(captured: Captured) -> Captured:
    """Drops what the chain has, so that a waiting job is small and holds no patient tags."""
    event = replace(captured.event, document=b"", file=b"", tags=(), fallback_tags=(), labels=())
    return replace(captured, event=event)


def _wait_document(wait: Wait) -> dict[str, Value]:
    return {
        "eventIndex": Number(str(wait.captured.event.index)),
        "eventID": wait.captured.event.id,
        "eventNumber": Number(str(wait.captured.number)),
        "code": wait.code,
        "detail": wait.detail,
        "goods": wait.goods,
        "recorded": True,
    }


JOB: Final = Codec[Job](Job, name="capture_job", bytes_max=JOB_BYTES_MAX)
_DAMAGED: Final = JobError(
    "ImplementationException",
    "gateway.damaged_row",
    "The stored job is damaged",
    "the gateway cannot decode this job, so it does not know which events were captured",
    status=500,
    index=None,
    field="",
    fix="query the events, and capture the missing ones again",
)


class JobStore:
    """Encrypted storage for capture jobs. Thread-safe and blocking; raises `DatabaseProblem`."""

    def __init__(self, database: Database) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._keys = database.keys

    def add(self, job: Job, changes: Changes) -> None:
        """Durably adds a new capture job. If this raises, the job is not kept, since nothing would
        run it. Raises `InvalidMessage` if the job could not be loaded again."""
        JOB.encode_checked(job)

        def remove() -> None:
            with self._database.writing() as rows:
                rows.run("DELETE FROM capture_job WHERE id = ?", (job.id,))

        with changes.counted(undo=remove):
            self.put(job)

    def put(self, job: Job) -> None:
        caller = self._keys.tag(_CONTEXT, job.caller)
        sealed = self._keys.seal(JOB.encode(job), _CONTEXT, job.id, caller)
        state = _state_of(job)
        with self._database.writing() as rows:
            rows.run(
                "INSERT INTO capture_job (number, id, caller, created_ms, running, sealed) VALUES "
                "((SELECT coalesce(max(number), 0) + 1 FROM capture_job), ?, ?, ?, ?, ?) "
                "ON CONFLICT (id) DO UPDATE "
                "SET running = excluded.running, sealed = excluded.sealed",
                (job.id, caller, job.created_ms, state, sealed),
            )
            if state == _QUEUED:
                return
            kept = rows.all(
                "SELECT count(*), min(number) FROM capture_job WHERE running != ? "
                "GROUP BY caller ORDER BY 1 DESC, 2",
                (_QUEUED,),
            )
            if sum(count for count, _ in kept) > JOBS_KEPT_MAX:
                rows.run("DELETE FROM capture_job WHERE number = ?", (kept[0][1],))

    def running(self) -> list[Job]:
        """Returns the jobs that have events to submit, in the order in which they were accepted."""
        jobs = self._select(b"", "running = ? ORDER BY number + 0", _QUEUED)
        return [job for job in jobs if job.running]

    def waiting(self) -> list[Job]:
        """Returns the jobs that had waiting events when they were last read, oldest first."""
        return self._select(b"", "running = ? ORDER BY number + 0", _WAITING)

    def running_since(self) -> dict[bytes, int]:
        """Maps the ID of each job that has events to submit to the time when it was accepted."""
        with self._database.reading() as rows:
            sql = "SELECT id, created_ms FROM capture_job WHERE running = ?"
            return dict(rows.all(sql, (_QUEUED,)))

    def get(self, caller: bytes, name: bytes) -> Job | None:
        """Returns the capture job with the ID `name`, or None if `caller` has no such job."""
        found = self._select(
            caller, "id = ? AND caller = ?", name, self._keys.tag(_CONTEXT, caller)
        )
        return next((job for job in found if job.caller == caller), None)

    def page(self, caller: bytes, after: tuple[int, bytes] | None, count_max: int) -> list[Job]:
        """Returns a page of the caller's capture jobs, newest first. `after` is the (creation time,
        ID) of the last job on the previous page, or None for the first page."""
        return self._select(
            caller,
            "caller = ? AND (created_ms, id) < (?, ?) ORDER BY created_ms DESC, id DESC LIMIT ?",
            self._keys.tag(_CONTEXT, caller),
            *(after or (1 << 62, b"")),
            count_max,
        )

    def _select(self, caller: bytes, where: str, *arguments: bytes | int) -> list[Job]:
        """Returns the matching jobs. A damaged one becomes a failed job of `caller`."""
        sql = f"SELECT sealed, id, caller, created_ms FROM capture_job WHERE {where}"  # noqa: S608 - constant
        with self._database.reading() as rows:
            return [
                self._database.decode("capture_job", JOB.decode, sealed, _CONTEXT, name, tag)
                or Job(name, caller, at_ms, at_ms, "proceed", (), 0, (_DAMAGED,))
                for sealed, name, tag, at_ms in rows.all(sql, arguments)
            ]


def _state_of(job: Job) -> int:
    if not job.running:
        return _FINISHED
    if job.to_do:
        return _QUEUED
    return _WAITING
