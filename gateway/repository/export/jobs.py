"""Keeps bulk export jobs in memory, at most one per enrolled service. A restart ends them all."""

import asyncio
import struct
from collections.abc import Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Final

from gateway.fhir.outcome import FhirProblem, Issue
from gateway.records.permissions import Requester
from gateway.records.read_claims import Listed
from gateway.repository.export.research import hashed
from ledger.ids import OWNER_BYTES, owner_of
from node.clock import Clock

LIFETIME_MS: Final = 24 * 3_600_000
SWEEP_S: Final = 60.0
_LINE: Final = struct.Struct("16sI24s")
"""The packed form of one exported record: its ID, its version, and the ID of the access log entry
for its export. Both IDs omit the owner ID with which they start."""


class File:
    """One file of a bulk export. It stores only a list of record versions, grouped by owner. The
    records are decrypted when the file is downloaded."""

    def __init__(self) -> None:
        self.owners: dict[bytes, bytearray] = {}

    def add(self, line: Listed) -> None:
        packed = _LINE.pack(line.record[OWNER_BYTES:], line.version, line.access[OWNER_BYTES:])
        self.owners.setdefault(owner_of(line.record), bytearray()).extend(packed)

    def lines(self, owner: bytes) -> Iterator[Listed]:
        for record, version, access in _LINE.iter_unpack(self.owners[owner]):
            yield Listed(owner + record, version, owner + access)


@dataclass(slots=True, repr=False)
class Job:
    """One bulk export, which includes every change up to the block time `at_ms`. `url` is the
    request that started it. `files` has a file per resource type, and under `deleted`, one that
    lists the deleted resources."""

    id: str
    requester: Requester
    key: bytes
    """The key that hashes ledger ids in the export. Each exporting service has its own."""
    url: str
    groups: tuple[str, ...]
    types: frozenset[str]
    since_ms: int | None
    ends_ms: int
    term: int
    """The service's term at the start, so that the job does not outlast a block."""
    at_ms: int = 0
    progress: str = "starting"
    is_complete: bool = False
    failure: FhirProblem | None = None
    registered: set[bytes] = field(default_factory=set)
    """The organization's own patients, if the request is `Patient/$export` or
    `Group/registered/$export`. The records that it may read are included even without consent."""
    patients: dict[bytes, bytes] = field(default_factory=dict)
    """Maps each pseudonym to the record ID of the Patient that represents it in the export."""
    files: dict[str, File] = field(default_factory=dict)
    omitted: dict[Issue, File] = field(default_factory=dict)
    """The records left out because they could not be logged, decrypted or parsed, by cause."""
    notices: list[Issue] = field(default_factory=list)

    def rank(self, named: bytes) -> str:
        """Returns a sort key for the owner ID or record ID `named`. The key is a hash, so that the
        order of an export's lines does not reveal the order of the IDs on the chain."""
        return hashed(self.key, named.hex())


class Exports:
    """Tracks the running and finished bulk export jobs. Use this class from the event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._jobs: dict[bytes, tuple[Job, asyncio.Task[None]]] = {}

    def job_of(self, service: bytes) -> Job | None:
        job, _ = self._jobs.get(service, (None, None))
        return job if job is not None and self._clock.wall_ms() < job.ends_ms else None

    def start(self, job: Job, work: Coroutine[None, None, None]) -> None:
        """Runs the coroutine `work` for `job`, and ends the requester's earlier export, if any."""
        self.end(job.requester.principal)
        self._jobs[job.requester.principal] = job, asyncio.create_task(work)

    def end(self, service: bytes) -> None:
        if service in self._jobs:
            self._jobs.pop(service)[1].cancel()

    async def run(self) -> None:
        """Frees expired jobs until canceled, and then stops all jobs."""
        try:
            while True:
                await asyncio.sleep(SWEEP_S)
                for service in [
                    principal for principal in self._jobs if self.job_of(principal) is None
                ]:
                    self.end(service)
        finally:
            tasks = [task for _, task in self._jobs.values()]
            for service in list(self._jobs):
                self.end(service)
            await asyncio.gather(*tasks, return_exceptions=True)
