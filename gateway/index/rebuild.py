"""Refills the record index from the ledger's state, while the gateway serves patients.

An upgrade can empty the index. The rebuild then adds Patient resources and shared records first,
and the other records one patient after another. A patient whom a request needs does not wait for
their turn. The index's block consumer skips to the tip, and handles only what is written meanwhile.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final
from weakref import WeakValueDictionary

from gateway.core.chain import Chain
from gateway.core.follower import BUSY_S_MAX, RETRY_S_MAX, RETRY_S_MIN
from gateway.core.index_status import FIRST_LIVE, IndexStatus
from gateway.core.on_demand import Rebuilding
from gateway.core.retry import backoff
from gateway.database import Database, DatabaseProblem, cursors
from gateway.database.errors import DamagedRow
from gateway.index.coverage import Stage
from gateway.index.outside_names import OutsideNames
from gateway.index.record_index import RecordIndex
from gateway.index.search.tables import CURSOR
from ledger import queries
from ledger.ids import owner_of
from ledger.schema.care import ERASURE
from ledger.schema.record import RECORD
from ledger.state import DecodedState
from node.backend import Busy
from node.containment import failing, in_short

STEP_RECORDS: Final = 32
"""How many records one database transaction indexes. Other writes wait for that long."""
STEP_EXAMINED: Final = 512
"""How many records one step may look at, most of which can be other members'."""
_AFTER_ALL_RECORDS: Final = b"\xff" * 17
"""Appended to an owner's ID, sorts after the IDs of all their records."""
_LOG: Final = logging.getLogger("medlock.gateway")


class Rebuild:
    """The gateway's one rebuild, whether an upgrade or an operator has started it."""

    def __init__(
        self,
        chain: Chain,
        database: Database,
        index: RecordIndex,
        status: IndexStatus,
        reindex_events: Callable[[], Awaitable[int]],
        count_events: Callable[[], int],
    ) -> None:
        self._chain = chain
        self._database = database
        self._index = index
        self._status = status
        self._reindex_events = reindex_events
        self._count_events = count_events
        self._coverage = index.coverage
        self._coverage.wait_for = self._wait_for
        self._coverage.index_people = self.index_people
        self._unfinished: dict[Stage, bytes] = {}
        self._problem: Busy | None = None
        self._sizes: dict[str, int] | None = None
        """The sizes of the indexes when the last rebuild ended."""
        self._paused_s = 0.0
        """How long the current stage has waited for records."""
        self._is_loaded = False
        self._outlasted: set[Stage] = set()
        self._owner_locks = WeakValueDictionary[bytes, asyncio.Lock]()
        self._changed = asyncio.Condition()

    def load(self) -> None:
        """Resumes a rebuild, or starts one if an upgrade has emptied the index. Blocking. Call it
        before the block consumers start."""
        with self._database.writing() as rows:
            is_empty = not cursors.height(rows, CURSOR) and not cursors.height(rows, FIRST_LIVE)
            # A database that was lost has no cursor at all, and needs every block again anyway.
            if is_empty and cursors.height(rows, OutsideNames.name):
                cursors.advance(rows, CURSOR, self._chain.tip().height)
                self._coverage.note_stage(Stage.PATIENTS, b"")
                self._coverage.note_stage(Stage.RECORDS, b"")
                self._coverage.note_stage(Stage.REFRESH, None)
            self._unfinished = self._coverage.unfinished()
        self._coverage.may_have_gaps = Stage.RECORDS in self._unfinished

    def document(self) -> dict[str, Any] | None:
        """Returns the progress for the node's status, or None if no rebuild has run."""
        if not self._unfinished:
            return self._sizes and {"stage": "done", **self._sizes}
        stage, passed = min(self._unfinished.items())
        # Owners' IDs are random, so the position among all IDs estimates the share that is done.
        percent = 100 * int.from_bytes(passed[:2].ljust(2, b"\0")) // (1 << 16)
        problem = None if self._problem is None else self._problem.cause
        return {"stage": stage.name.lower(), "percent": percent, "problem": problem}

    async def reindex(self, *, wait: bool = True) -> dict[str, Any]:
        """Starts to reindex everything, unless a rebuild is running. With `wait`, returns the sizes
        of the indexes at its end, or raises `Busy` if it has to pause. It continues regardless."""
        async with self._changed:
            if not self._is_loaded:
                raise Busy("gateway.behind", "the gateway is still starting")
            if not self._unfinished:
                await self._chain.in_thread(partial(self._coverage.note_stage, Stage.REFRESH, b""))
                self._unfinished[Stage.REFRESH] = b""
                self._changed.notify_all()
            if not wait:
                return self.document() or {}
            await self._changed.wait_for(lambda: self._problem or not self._unfinished)
        if self._problem is not None:
            raise Busy(self._problem.code, self._problem.cause)
        return self._sizes or {}

    async def index_people(self, patients: Collection[bytes]) -> None:
        """Indexes the records under all IDs of `patients` now, unless the index has them. Raises
        `Busy` if this node has not downloaded one yet."""
        if Stage.RECORDS not in self._unfinished:
            return
        for owner in await self._chain.in_thread(partial(self._coverage.missing, patients)):
            # A chart sends many requests at once. All but the first find nothing left to do.
            async with self._owner_locks.setdefault(owner, asyncio.Lock()):
                await self._add(await self._chain.in_thread(partial(self._records_of, owner)))
                await self._chain.in_thread(partial(self._coverage.note_owner, owner))

    def start(self) -> Coroutine[None, None, None]:
        """Makes requests respect the loaded rebuild, and returns the work, which never ends."""
        self._report()
        self._is_loaded = True
        return self._run()

    async def _run(self) -> None:
        while True:
            async with self._changed:
                await self._changed.wait_for(lambda: self._unfinished)
            self._paused_s = 0.0
            for pause_s in backoff(RETRY_S_MIN, RETRY_S_MAX):
                try:
                    await self._run_stage(min(self._unfinished))
                    break
                except Busy as busy:
                    _LOG.warning("the rebuild of the index is waiting: %s", busy.code)
                    await self._note(busy)
                await asyncio.sleep(pause_s)
                self._paused_s += pause_s
            await self._note(None)

    async def _run_stage(self, stage: Stage) -> None:
        in_thread = self._chain.in_thread
        # An erasure needs the names in the records, which cannot be decrypted once it is approved.
        await self.index_people(await in_thread(self._awaiting_erasure))
        while await self._step(stage):
            self._problem = None
        if stage is Stage.REFRESH:
            await self._reindex_events()
        if stage is not Stage.PATIENTS:
            records_count = await in_thread(self._index.__len__)
            self._sizes = {"records": records_count, "events": self._count_events()}
        await in_thread(partial(self._coverage.note_stage, stage, None))
        del self._unfinished[stage]
        _LOG.info("the rebuild of the index has finished its stage `%s`", stage.name.lower())

    async def _step(self, stage: Stage) -> bool:
        """Indexes the next few records, and returns whether `stage` has more."""
        records, passed = await self._chain.in_thread(partial(self._next, stage))
        await self._add(records, force=stage is Stage.REFRESH)
        if passed is None:
            return False
        await self._chain.in_thread(partial(self._coverage.note_stage, stage, passed))
        self._unfinished[stage] = passed
        return True

    async def _add(self, records: Sequence[bytes], *, force: bool = False) -> None:
        """Indexes `records` in small steps. One that hits a defect is logged and skipped. So is
        another member's that stays unavailable, or any member could halt the rebuild."""
        passing = DatabaseProblem if self._paused_s >= BUSY_S_MAX else Busy
        index = partial(self._index.index, force=force)
        for start in range(0, len(records), STEP_RECORDS):
            part = records[start : start + STEP_RECORDS]
            for (record,), error in await failing(index, part, passing=(passing,)):
                entry = queries.record(self._chain.state, record)
                if isinstance(error, Busy) and entry and entry.organization == self._chain.member:
                    raise error
                _LOG.error("cannot index a record: %s", in_short(error))

    def _next(self, stage: Stage) -> tuple[list[bytes], bytes | None]:
        """Returns the records of the next step, and the ID that `stage` has then passed, which is
        None at its end."""
        passed = self._unfinished[stage]
        records: list[bytes] = []
        examined = 0
        with self._chain.snapshot() as state:
            while len(records) < STEP_RECORDS and examined < STEP_EXAMINED:
                page = list(islice(RECORD.scan(state, after=passed), STEP_RECORDS))
                if not page:
                    return records, None
                examined += len(page)
                owner = owner_of(page[0][0])
                if stage is Stage.PATIENTS:
                    if patients := self._patient_records(state, owner):
                        records += patients
                        passed = owner + _AFTER_ALL_RECORDS
                        continue
                    # This owner has shared records, or may have a Patient that was never indexed.
                    page = [found for found in page if owner_of(found[0]) == owner]
                for record, entry in page:
                    if stage is Stage.REFRESH or self._index.is_ours(state, record, entry):
                        records.append(record)
                passed = page[-1][0]
        return records, passed

    def _patient_records(self, state: DecodedState, owner: bytes) -> list[bytes]:
        """Returns this organization's Patient records for `owner`, as known before the upgrade."""
        if queries.organization_of_owner(state, owner) is None:
            with suppress(DamagedRow):  # Indexing all of the owner's records repairs the row.
                return [record for record, _ in self._index.persons.patients_of(owner)]
        return []

    def _records_of(self, owner: bytes) -> list[bytes]:
        with self._chain.snapshot() as state:
            return [record for record, _ in RECORD.scan(state, owner)]

    def _awaiting_erasure(self) -> set[bytes]:
        with self._chain.snapshot() as state:
            erasures = ERASURE.scan(state)
            return {owner_of(erasure) for erasure, entry in erasures if entry.status != "erased"}

    async def _wait_for(self, stage: Stage) -> None:
        # Once a wait has failed, the rebuild is a long one. A batch would wait for every entry.
        if stage in self._outlasted and stage in self._unfinished:
            raise Rebuilding
        try:
            await self._status.wait_until_complete(by_patient=stage is Stage.PATIENTS)
        except DatabaseProblem:
            raise
        except Busy:
            self._outlasted.add(stage)
            raise Rebuilding from None

    async def _note(self, problem: Busy | None) -> None:
        self._problem = problem
        self._report()
        async with self._changed:
            self._changed.notify_all()

    def _report(self) -> None:
        self._status.note_rebuild(
            has_patients=Stage.PATIENTS not in self._unfinished,
            has_records=Stage.RECORDS not in self._unfinished,
        )
