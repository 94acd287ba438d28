"""Capture jobs, sealed in the gateway's database."""

from typing import Final

from gateway.database import Database, Schema
from gateway.epcis.service.jobs import JOB, Job

JOBS_KEPT_MAX: Final = 10_000
"""Maximum number of finished jobs kept. Beyond it, the caller with the most loses their oldest."""
SCHEMA: Final = Schema(
    "capture jobs",
    1,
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


class JobStore:
    """Encrypted storage for capture jobs. Methods are thread-safe, block, and raise
    `DatabaseProblem`."""

    def __init__(self, database: Database) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._keys = database.keys

    def put(self, job: Job) -> None:
        """Durably adds or replaces a job."""
        caller = self._keys.tag(_CONTEXT, job.caller)
        sealed = self._keys.seal(JOB.encode(job), _CONTEXT, job.id, caller)
        with self._database.writing() as rows:
            rows.run(
                "INSERT INTO capture_job VALUES "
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
        """Returns the unfinished jobs in the order in which they were accepted."""
        return self._select("running = 1 ORDER BY number + 0")

    def get(self, caller: bytes, name: bytes) -> Job | None:
        """Returns the job with the ID `name`, or None if it does not belong to `caller`."""
        return next((each for each in self._select("id = ?", name) if each.caller == caller), None)

    def page(self, caller: bytes, after: tuple[int, bytes] | None, count_max: int) -> list[Job]:
        """Returns a page of the caller's jobs, newest first, after the (time, ID) in `after`."""
        return self._select(
            "caller = ? AND (created_ms, id) < (?, ?) ORDER BY created_ms DESC, id DESC LIMIT ?",
            self._keys.tag(_CONTEXT, caller),
            *(after or (1 << 62, b"")),
            count_max,
        )

    def _select(self, where: str, *arguments: bytes | int) -> list[Job]:
        asked = f"SELECT sealed, id, caller FROM capture_job WHERE {where}"  # noqa: S608 - constant
        with self._database.reading() as rows:
            return [
                JOB.decode(self._keys.open(sealed, _CONTEXT, *place))
                for sealed, *place in rows.all(asked, arguments)
            ]
