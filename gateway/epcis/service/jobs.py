"""Capture jobs: their API representation (EPCIS 2.0 §12.6.1) and their encrypted storage."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal

from msgspec import Meta
from msgspec.structs import replace

from chain.codec import Codec
from chain.types import Milliseconds, PrincipalId, RecordId, Unsigned
from client.epcis.capture import Outcome
from client.epcis.document import EVENTS_MAX
from client.epcis.planning import PlannedEvent
from client.fhir_json import Number, Value
from client.redacted import Redacted
from gateway.database import Database, Primary
from gateway.epcis.model.documents import instant
from gateway.epcis.problem import EXCEPTION
from gateway.epcis.service.watches import FINGERPRINT_BYTES

JOB_ID_BYTES: Final = 16
JOB_BYTES_MAX: Final = 64 << 20

Behaviour = Literal["rollback", "proceed"]
JobId = Annotated[bytes, Meta(min_length=JOB_ID_BYTES, max_length=JOB_ID_BYTES)]
JOBS_KEPT_MAX: Final = 10_000
"""Maximum number of finished capture jobs kept. The caller with the most jobs loses their oldest
first."""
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


class JobError(Redacted, frozen=True):
    """The reason that an event was not captured. `index` is its position in the request, or None if
    the error applies to all events, and `field` points to the cause. `recorded` is true if the
    gateway committed another event in its place, to keep track of the goods."""

    exception: str
    code: str
    title: str
    detail: str
    status: Unsigned
    index: Unsigned | None
    field: str
    fix: str = ""
    recorded: bool = False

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
        return found


class Wait(Redacted, frozen=True):
    """Why the event at position `index` of the request is waiting: the rejection `code` of its
    latest attempt, and the item or lot that it concerns (`goods`), which may be empty.
    `fingerprint` tells after a restart whether those goods have changed since."""

    index: Unsigned
    code: str
    detail: str
    goods: str
    recorded: bool
    fingerprint: Annotated[bytes, Meta(max_length=FINGERPRINT_BYTES)]

    def document(self) -> dict[str, Value]:
        return {
            "eventIndex": Number(str(self.index)),
            "code": self.code,
            "detail": self.detail,
            "goods": self.goods,
            "recorded": self.recorded,
        }


class Job(Redacted, frozen=True):
    """A background job that captures the events of one request. `to_do` has those that are untried
    or waiting. `captured` counts the committed events, and `exported` those that shipped
    goods out of the consortium. If the events came in a file from a supplier outside the
    consortium, `record` is the ID of the record that stores the file. The job stops if the `term`
    of its `caller` ends. Once all events have been tried, `waits` has one entry for each of the
    remaining `batches`. `digest` identifies the request, so that a repeat is recognized.
    `waited_ms` is how much of the grace period the job had used when it was saved. The events on
    the chain up to the number `after_event` were there before the job was accepted."""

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
    waits: Annotated[tuple[Wait, ...], Meta(max_length=EVENTS_MAX)] = ()
    digest: Annotated[bytes, Meta(max_length=32)] = b""
    waited_ms: Unsigned = 0
    after_event: Unsigned = 0

    @property
    def running(self) -> bool:
        return self.finished_ms is None

    @property
    def size(self) -> int:
        """The size in bytes of the job's events and any supplier's file, or 0 once it finishes."""
        return sum(len(each.document) + len(each.file) for each in self.to_do)

    @property
    def batches(self) -> list[tuple[PlannedEvent, ...]]:
        """The events to do, in the groups that succeed, fail or wait together."""
        return [self.to_do] if self.behaviour == "rollback" else [(each,) for each in self.to_do]

    def with_outcome(self, outcome: Outcome, refused: Sequence[int]) -> "Job":
        """Adds what an attempt has found on the chain. Of that, the events at the positions
        `refused` are errors instead. An attempt at a `rollback` document also reports the events
        that earlier attempts captured."""
        unreported = {*refused}.difference(it.index for it in self.errors) if refused else ()
        errors = (*self.errors, *(replace(_REFUSED, index=it) for it in sorted(unreported)))
        captured = len(outcome.captured) - len(refused)
        exported = sum(it.event.is_export for it in outcome.captured)
        if self.behaviour == "proceed":
            captured, exported = captured + self.captured, exported + self.exported
        elif captured < self.captured:
            return replace(self, errors=errors)
        return replace(
            self, captured=captured, errors=errors, exported=exported, record=outcome.record
        )

    def with_error(self, error: JobError) -> "Job":
        is_repeat = self.errors[-1:] == (error,)
        return self if is_repeat else replace(self, errors=(*self.errors, error))

    def document(self) -> dict[str, Value]:
        """Returns the job's JSON as EPCIS defines it, plus extras such as the count of events."""
        found: dict[str, Value] = {
            "captureID": self.id.hex(),
            "createdAt": instant(self.created_ms),
            "running": self.running,
            "success": not self.errors,
            "captureErrorBehaviour": self.behaviour,
            "errors": [each.document() for each in self.errors],
            "eventsCaptured": Number(str(self.captured)),
        }
        if self.waits:
            found["waiting"] = [each.document() for each in self.waits]
        if self.exported:
            found["eventsExported"] = Number(str(self.exported))
        if self.record is not None:
            found["intakeRecord"] = self.record.hex()
        if self.finished_ms is not None:
            found["finishedAt"] = instant(self.finished_ms)
        return found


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
_REFUSED: Final = JobError(
    "ValidationException",
    "epcis.refused",
    "Event rejected",
    "the goods were on a quality hold, but they have left the stock because they were given out",
    status=422,
    index=None,
    field="",
    fix="scan the goods to see the hold, and check on the patient",
    recorded=True,
)


class JobStore:
    """Encrypted storage for capture jobs. Thread-safe and blocking; raises `DatabaseProblem`."""

    def __init__(self, database: Database) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._keys = database.keys

    def add(self, job: Job) -> None:
        """Durably adds a new capture job. If this raises, the job is not kept, since nothing would
        run it. Raises `InvalidMessage` if the job could not be loaded again."""
        JOB.encode_checked(job)

        def remove() -> None:
            with self._database.writing() as rows:
                rows.run("DELETE FROM capture_job WHERE id = ?", (job.id,))

        with self._database.writing(undo=remove):
            self.put(job)

    def put(self, job: Job) -> None:
        caller = self._keys.tag(_CONTEXT, job.caller)
        sealed = self._keys.seal(JOB.encode(job), _CONTEXT, job.id, caller)
        with self._database.writing() as rows:
            rows.run(
                "INSERT INTO capture_job (number, id, caller, created_ms, running, sealed) VALUES "
                "((SELECT coalesce(max(number), 0) + 1 FROM capture_job), ?, ?, ?, ?, ?) "
                "ON CONFLICT (id) DO UPDATE "
                "SET running = excluded.running, sealed = excluded.sealed",
                (job.id, caller, job.created_ms, int(job.running), sealed),
            )
            if job.running:
                return
            kept = rows.all(
                "SELECT count(*), min(number) FROM capture_job WHERE running = 0 "
                "GROUP BY caller ORDER BY 1 DESC, 2"
            )
            if sum(count for count, _ in kept) > JOBS_KEPT_MAX:
                rows.run("DELETE FROM capture_job WHERE number = ?", (kept[0][1],))

    def running(self) -> list[Job]:
        """Returns the unfinished capture jobs in the order in which they were accepted."""
        return [it for it in self._select(b"", "running = 1 ORDER BY number + 0") if it.running]

    def running_since(self) -> dict[bytes, int]:
        """Maps the ID of each unfinished capture job to the time at which it was accepted."""
        with self._database.reading() as rows:
            return dict(rows.all("SELECT id, created_ms FROM capture_job WHERE running = 1"))

    def get(self, caller: bytes, name: bytes) -> Job | None:
        """Returns the capture job with the ID `name`, or None if `caller` has no such job."""
        found = self._select(
            caller, "id = ? AND caller = ?", name, self._keys.tag(_CONTEXT, caller)
        )
        return next((each for each in found if each.caller == caller), None)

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
