"""Runs an export job: selects patients, logs the accesses, and sorts their records into files.

A record's type and references are encrypted, so the job decrypts each record once to learn them. It
does not keep the plaintext.
"""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from gateway.core.errors import ReadError, TooLarge, Unavailable, Unreadable
from gateway.fhir.meta import is_ledgers
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.supported import SUPPORTED
from gateway.records.decrypting import Opened
from gateway.records.inbox_flags import flagging_members
from gateway.records.permissions import Permissions, ReadPlan
from gateway.records.read_claims import Listed
from gateway.repository.errors import to_problem
from gateway.repository.export.jobs import File, Job
from gateway.repository.export.outdated import (
    FULL_EXPORT_NEEDED,
    ChangesSince,
    has_changed_category,
)
from gateway.repository.omitted import OTHER_AUTHORS, unchecked_at
from gateway.repository.public_records import public_ids
from gateway.repository.resources import resource_of
from gateway.repository.store import ResourceStore
from gateway.repository.unfetched import has_others_record
from ledger import queries
from ledger.identity.links import person_of
from ledger.ids import OWNER_BYTES, owner_of
from ledger.schema.consent import ACTIVE_CONSENTS
from ledger.schema.identity import OWNER
from ledger.schema.record import RECORD
from node.backend import Busy

GROUPS: Final = ("consenting", "registered")
DELETED: Final = "deleted"
RECORDS_MAX: Final = 5_000_000
"""The maximum number of records in one export job. Each record takes 44 bytes of memory."""
BATCH_PATIENTS_MAX: Final = 32
BATCH_RECORDS: Final = 4_096
"""An export logs its accesses in batches of patients. A batch is full at this many records."""
RETRY_S: Final = 1.0
_LOG: Final = logging.getLogger("medlock.gateway")


def is_included(job: Job, permissions: Permissions, owner: bytes) -> bool:
    """Returns whether the records of `owner`, a patient or an organization, belong in `job`.
    `permissions` decides what the exporting service may read."""
    is_public = queries.organization_of_owner(permissions.state, owner) is not None
    return is_public or owner in job.registered or permissions.names_purpose(owner)


async def run_job(store: ResourceStore, job: Job) -> None:
    """Selects the records for each file of an export job. On error, sets the job's `failure`."""
    try:
        await _Run(store, job).run()
    except FhirProblem as failure:
        job.failure = failure
    except Exception as error:  # noqa: BLE001 - the client learns of it from the job's status
        # After a 503, a client would keep polling a job that has ended.
        cause = replace(to_problem(error).issues[0], code="exception", fix="start a new export")
        _LOG.error("an export failed: %s", cause.reason)
        job.failure = FhirProblem(500, cause)
    if job.failure is not None:
        job.files.clear()
    job.is_complete = True


class _Run:
    def __init__(self, store: ResourceStore, job: Job) -> None:
        self._store, self._job, self._chain = store, job, store.chain
        self._since_ms = -1 if job.since_ms is None else job.since_ms
        self._waiting: list[bytes] = []
        """The patients who are still to be exported. The next one is at the end."""
        self._new: set[bytes] = set()
        """The patients who are exported in full despite `_since`."""
        self._organizations: set[bytes] = set()
        self._shared: set[bytes] = set()
        """The organizations' records that belong in the export."""
        self._closed: list[bytes] = []
        """The records that were updated since `_since`, and that the service may not export."""
        self._flagging: set[str] = set()
        """The members whose inbox has an entry about an exported patient."""
        self._count = 0

    async def run(self) -> None:
        await self._confirm_current()
        tip = self._chain.tip()
        self._job.at_ms = tip.timestamp_ms
        while "registered" in self._job.groups and not await self._is_indexed():
            self._job.progress = "waiting for the record index"
        await self._chain.in_thread(self._select)
        total, reader = len(self._waiting), self._store.reader
        while self._waiting:
            await self._confirm_current()
            self._job.progress = f"{total - len(self._waiting)} of {total} patients"
            listed, failed = await reader.log_export(self._job.requester, self._next_batch)
            for line, error in failed.items():
                self._omit(line, error)
            await self._sort(listed)
        if self._flagging:
            text = "messages about some of these patients await a check"
            self._job.notices.append(replace(unchecked_at(self._flagging), text=text))
        if self._closed and FULL_EXPORT_NEEDED not in self._job.notices:
            await self._chain.in_thread(self._note_closed)
        done: set[bytes] = set()
        while records := await self._chain.in_thread(lambda: sorted(self._shared - done)):
            done.update(records)
            await self._sort(await self._chain.in_thread(partial(self._current, records)))

    async def _confirm_current(self) -> None:
        while not await self._chain.confirm_current():
            self._job.progress = "waiting for a quorum"
            await asyncio.sleep(RETRY_S)

    async def _is_indexed(self) -> bool:
        try:
            await self._store.index_status.wait_until_current()
        except Busy:
            await asyncio.sleep(RETRY_S)
            return False
        return True

    def _select(self) -> None:
        job, patients = self._job, set[bytes]()
        own = self._store.record_index.own_patients() if "registered" in job.groups else []
        with self._store.reader.decider.permissions_for(job.requester) as permissions:
            state = permissions.state
            self._organizations = {owner for owner, _ in OWNER.scan(state)}
            for record in own:
                ids = person_of(state, owner_of(record)).ids
                job.registered.update(ids)
                first = queries.record_version(state, record, 1)
                if first is not None and first.timestamp_ms > self._since_ms:
                    self._new.update(ids)
            if "consenting" in job.groups:
                grantees = (self._store.chain.owner, job.requester.principal)
                keys = (key for key, _ in ACTIVE_CONSENTS.scan(state))
                named = {owner_of(key) for key in keys if key[OWNER_BYTES:] in grantees}
                patients = {
                    patient_id for patient in named for patient_id in person_of(state, patient).ids
                }
            self._waiting = sorted(patients | job.registered, reverse=True)
            if job.since_ms is not None:
                changes = ChangesSince(state, self._chain, job.requester, job.since_ms)
                if changes.need_full_export():
                    job.notices.append(FULL_EXPORT_NEEDED)
                # An unchanged record may refer to a Practitioner or Location that has changed.
                for owner in self._organizations:
                    for record, entry in RECORD.scan(state, owner):
                        if entry.version > 1 and entry.timestamp_ms > self._since_ms:
                            self._shared.add(record)

    def _next_batch(self, permissions: Permissions) -> list[tuple[ReadPlan, int]]:
        batch: list[tuple[ReadPlan, int]] = []
        for _ in range(BATCH_PATIENTS_MAX):
            if self._waiting and len(batch) < BATCH_RECORDS:
                patient = self._waiting.pop()
                try:
                    batch += self._plans(permissions, patient)
                except TooLarge as error:  # One oversized patient must not stop the export.
                    record, _ = next(RECORD.scan(permissions.state, patient))
                    self._omit(Listed(record, 0, b""), error)
        return batch

    def _plans(self, permissions: Permissions, patient: bytes) -> list[tuple[ReadPlan, int]]:
        """Returns a (`ReadPlan`, current version number) pair for each record of `patient` that
        `permissions` allows exporting. The list is empty if no record has changed or become
        readable since the export's `_since` time. Otherwise it includes unchanged records, because
        the exported references need the ID of the Patient resource, which may be one of them."""
        if not is_included(self._job, permissions, patient):
            return []
        self._flagging |= flagging_members(permissions, patient)
        if permissions.widened_ms(patient) > self._since_ms:
            self._new.add(patient)
        plans, left_out, is_changed = [], [], patient in self._new
        for record, entry in RECORD.scan(permissions.state, patient):
            is_recent = entry.timestamp_ms > self._since_ms
            if entry.retracted and not (is_recent and self._job.since_ms is not None):
                continue
            if (plan := permissions.export_plan(record, entry.version)) is not None:
                plans.append((plan, entry.version))
                is_changed |= is_recent
            else:
                left_out.append(record)
                if is_recent and entry.version > 1 and self._job.since_ms is not None:
                    self._closed.append(record)
        if left_out and OTHER_AUTHORS not in self._job.notices:
            self._note_left_out(permissions, patient, left_out)
        return plans if is_changed else []

    def _note_left_out(
        self, permissions: Permissions, patient: bytes, left_out: list[bytes]
    ) -> None:
        """Warns if the service may read a record that it may not export, as for treatment."""
        since_ms = 0 if patient in self._new else self._since_ms + 1
        if has_others_record(permissions, self._chain.owner, patient, left_out, since_ms):
            self._job.notices.append(OTHER_AUTHORS)

    def _note_closed(self) -> None:
        """Warns if the service may have a record that has since moved out of its reach."""
        with self._chain.snapshot() as state:
            if has_changed_category(state, self._closed, self._since_ms):
                self._job.notices.append(FULL_EXPORT_NEEDED)

    def _current(self, records: Sequence[bytes]) -> list[Listed]:
        entries = ((record, queries.record(self._chain.state, record)) for record in records)
        return [
            Listed(record, entry.version, b"")
            for record, entry in entries
            if entry is not None and (self._job.since_ms is not None or not entry.retracted)
        ]

    async def _sort(self, listed: list[Listed]) -> None:
        job = self._job
        await self._chain.in_thread(lambda: listed.sort(key=lambda line: job.rank(line.record)))
        while listed:
            count, outcomes = await self._store.reader.reopen(
                job.requester, listed, partial(is_included, job)
            )
            await self._chain.in_thread(partial(self._file_all, outcomes))
            del listed[:count]

    def _file_all(self, outcomes: dict[Listed, Opened | ReadError]) -> None:
        for line, outcome in outcomes.items():
            try:
                if isinstance(outcome, ReadError):
                    raise outcome
                self._file(line, outcome)
            except ReadError as error:
                self._omit(line, error)

    def _file(self, line: Listed, opened: Opened) -> None:
        job, owner, resource = self._job, owner_of(line.record), resource_of(opened)
        kind, is_deleted = str(resource["resourceType"]), opened.entry.version != line.version
        is_public = owner in self._organizations
        # Another member's software may have stored an invalid or forged resource.
        if kind not in SUPPORTED or is_ledgers(resource) or (is_public and kind == "Patient"):
            raise Unreadable("fhir.not_a_resource")
        if not is_deleted:
            is_own = opened.name.author == self._store.chain.owner
            if kind == "Patient" and (is_own or owner not in job.patients):
                job.patients[owner] = line.record
            if not (is_public or owner in self._new or opened.entry.timestamp_ms > self._since_ms):
                return
            public = public_ids(self._chain.state, [opened]) - self._shared
            self._shared.update(
                record for record in public if queries.record(self._chain.state, record)
            )
        if kind in job.types:
            self._add(job.files.setdefault(DELETED if is_deleted else kind, File()), line)

    def _omit(self, line: Listed, error: ReadError) -> None:
        # An error makes a client run the export again, which helps only if the cause is temporary.
        issue = to_problem(error).issues[0]
        issue = issue if isinstance(error, Unavailable) else replace(issue, severity="warning")
        self._add(self._job.omitted.setdefault(issue, File()), line)

    def _add(self, file: File, line: Listed) -> None:
        self._count += 1
        if self._count > RECORDS_MAX:
            text = f"the export has more than {RECORDS_MAX:,} resources"
            raise problem(413, "export.too_large", text, "http._type", fix="export fewer types")
        file.add(line)
