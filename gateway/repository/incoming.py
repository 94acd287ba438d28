"""Reads the details of the patients whose records staff have shared with this hospital.

The hospital's admission system registers such a patient under a number of its own. With the other
hospital's Patient in the index, that chart can point to the shared one (`other_patients.py`).
Nothing else is stored: at each start, the open consents say what is left to read.
"""

import asyncio
import logging
import sys
from functools import partial
from itertools import batched
from typing import Final

from gateway.core.errors import Denied, Erased, TooLarge, Unknown
from gateway.core.follower import READY_POLL_S, BlockReader, FollowedBlock
from gateway.core.on_demand import indexing_on_demand
from gateway.core.retry import backoff
from gateway.keys.rights import IDENTITY_ACTIONS, changes_in
from gateway.records.permissions import Requester
from gateway.repository.caller import Caller
from gateway.repository.context import Context
from gateway.repository.search_results import open_and_index
from gateway.repository.store import ResourceStore
from ledger.access.consents import listed_consents
from ledger.access.decision import first_written_ms
from ledger.actions import Action
from ledger.identity.links import person_of
from ledger.ids import grantee_of, owner_of
from ledger.schema.consent import ConsentGrant
from ledger.schema.record import RecordAmend, RecordPut
from ledger.state import DecodedState, decoded
from node.containment import in_short, is_local

_LOG: Final = logging.getLogger("medlock.gateway")
RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 60.0
BATCH_RECORDS: Final = 128
"""How many records are read in one step of the search for a Patient."""
READS_MAX: Final = 4
"""How many patients' records are fetched at once."""


def is_shared_by_staff(action: Action, receiver: bytes) -> bool:
    """Returns whether a committed `action` is a transfer or a desk consent for `receiver`."""
    if not isinstance(action, ConsentGrant) or grantee_of(action.consent) != receiver:
        return False
    return action.reason is not None or action.request is not None


class IncomingPatients:
    """Keeps the Patient of each open transfer and desk consent in the index."""

    def __init__(self, store: ResourceStore) -> None:
        self._store = store
        self._chain = store.chain
        kinds: frozenset[type[Action]] = frozenset({ConsentGrant, RecordPut, RecordAmend})
        self._blocks = BlockReader(store.chain, kinds | IDENTITY_ACTIONS)
        self._shared: dict[bytes, bytes] = {}
        """Maps each ID of a shared person to the ID that has the consent."""
        self._due: set[bytes] = set()
        self._running: set[bytes] = set()
        self._reads = asyncio.Semaphore(READS_MAX)

    async def run(self) -> None:
        """Follows the chain until canceled."""
        chain = self._chain
        start = chain.tip().height
        async with asyncio.TaskGroup() as tasks:
            due = await chain.in_thread(self._open_at_start)
            self._examine_soon(tasks, due)
            async for height in chain.heights(start):
                if fresh := chain.fresh(height):
                    block = self._blocks.from_memory(fresh)
                else:
                    block = await chain.in_thread(partial(self._blocks.read, height))
                self._examine_soon(tasks, self._affected(block))

    def _open_at_start(self) -> set[bytes]:
        permitters = self._store.record_index.permitters.of(self._chain.owner, sys.maxsize)
        with self._chain.snapshot() as state:
            return {patient for patient in permitters if self._is_open(state, patient)}

    def _is_open(self, state: DecodedState, patient: bytes) -> bool:
        at_ms = self._chain.next_block_ms()
        consents = listed_consents(state, patient, self._chain.owner).values()
        return any(consent.by_staff and consent.is_active(at_ms) for consent in consents)

    def _affected(self, block: FollowedBlock) -> set[bytes]:
        """Returns the patients whom `block` shares, or whose details it may have changed."""
        shared, changed = set[bytes](), set[bytes]()
        for followed in block.actions:
            match followed.action:
                case RecordPut(record=record) | RecordAmend(record=record):
                    changed.add(owner_of(record))
                case ConsentGrant() as grant if is_shared_by_staff(grant, self._chain.owner):
                    shared.add(owner_of(grant.consent))
        for patient in shared:
            self._store.unidentified.add(patient)
        if self._shared:
            for change in changes_in(decoded(self._chain.state), block).values():
                changed.update(change.patients)
        return shared | {self._shared[patient] for patient in changed if patient in self._shared}

    def _examine_soon(self, tasks: asyncio.TaskGroup, patients: set[bytes]) -> None:
        self._due |= patients
        for patient in patients - self._running:
            self._running.add(patient)
            self._shared[patient] = patient
            tasks.create_task(self._examine(patient))

    async def _examine(self, patient: bytes) -> None:
        """Reads what is needed of `patient`, and again if a block has changed them meanwhile."""
        pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
        while patient in self._due:
            self._due.remove(patient)
            try:
                await indexing_on_demand(partial(self._read, patient))
            except Exception as error:
                if is_local(error):
                    raise
                _LOG.warning("cannot read an incoming patient's details yet: %s", in_short(error))
                self._due.add(patient)
                await asyncio.sleep(next(pauses))
            else:
                self._store.unidentified.discard(patient)
        self._running.remove(patient)

    async def _read(self, patient: bytes) -> None:
        ids = await self._chain.in_thread(partial(self._ids_if_open, patient))
        self._shared |= dict.fromkeys(ids, patient)
        if not ids:
            self._shared = {key: value for key, value in self._shared.items() if value != patient}
        for linked in ids:
            await self._read_details(patient, linked)

    async def _read_details(self, patient: bytes, linked: bytes) -> None:
        """Reads the Patient under `linked`, which is one of the IDs of `patient`."""
        chain = self._chain
        gateway = Requester(chain.wallet.principal, "TREAT")
        context = Context(self._store, Caller(gateway, is_service=True))
        records, is_known = await chain.in_thread(partial(self._wanted, context, linked))
        if records and not is_known:
            self._store.unidentified.add(patient)
        for batch in batched(records, BATCH_RECORDS, strict=False):
            while not chain.can_commit():  # noqa: ASYNC110 - the node has no event for it
                await asyncio.sleep(READY_POLL_S)
            async with self._reads:
                await open_and_index(context, batch)
            context.omitted.raise_if_unavailable()
            if await chain.in_thread(partial(self._known, context, linked)):
                return

    def _ids_if_open(self, patient: bytes) -> tuple[bytes, ...]:
        with self._chain.snapshot() as state:
            return person_of(state, patient).ids if self._is_open(state, patient) else ()

    def _wanted(self, context: Context, patient: bytes) -> tuple[list[bytes], bool]:
        """Returns the records to read, and whether a Patient is known already. A record's type is
        encrypted, so until then any may be one, and the oldest is the likeliest. Blocking."""
        try:
            missing = context.missing(patient)
        except Denied, Erased, TooLarge, Unknown:
            return [], False
        if known := self._known(context, patient):
            return [record for record in missing if record in known], True
        with self._chain.snapshot() as state:
            return sorted(missing, key=partial(first_written_ms, state)), False

    def _known(self, context: Context, patient: bytes) -> set[bytes]:
        """Returns the other authors' Patients that the gateway has read and still may. Blocking."""
        records = (entry.record for entry in self._store.persons.others_of(patient))
        return set(filter(context.may_read, records))
