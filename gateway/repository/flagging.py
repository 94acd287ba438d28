"""Tells a patient's other readers that a message about them is in this hospital's inbox.

Each such patient has one Flag in the emergency summary. It says nothing about the message. The
gateway derives what is due from the open entries, so it catches up after any outage.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

from chain.errors import MedlockError, Rejected
from chain.exact_json import canonical
from client.inbox_flags import FLAG_SUFFIXES, is_raised
from gateway.fhir.names import Resource
from gateway.fhir.outcome import CAUSES_URI
from gateway.records.inbox_flags import current_flag
from gateway.records.writing import Destination, Draft
from gateway.repository.store import ResourceStore
from ledger.access.decision import is_restricted
from ledger.ids import emergency_summary, owner_of
from ledger.schema.record import RecordEntry
from ledger.state import decoded

CHECK_S: Final = 15.0
"""How soon a patient gets their Flag if they are registered or merged after the entry opened."""
RETRY_S: Final = 1.0
_PAUSE_FACTOR: Final = 4
"""During a flood of entries, each pass is followed by a pause of this many times its planning."""
_LOG: Final = logging.getLogger("medlock.gateway")


class InboxFlags:
    """Raises and lowers this organization's Flags."""

    def __init__(self, store: ResourceStore) -> None:
        self._store, self._chain, self._inbox = store, store.chain, store.inbox
        self._names: set[str] = set()
        """What the open entries that may be shared call their patients."""
        self._last_number = 0
        self._raised: set[bytes] = set()
        """The patients whose Flag may be raised."""
        self._knows_all_raised = False

    async def run(self) -> None:
        """Keeps the Flags in step with the inbox, until canceled."""
        changed = asyncio.Event()
        loop = asyncio.get_running_loop()
        self._inbox.on_change = partial(loop.call_soon_threadsafe, changed.set)
        try:
            while True:
                await self._chain.siblings.until_first()
                changed.clear()
                try:
                    await self.update()
                except MedlockError as error:
                    _LOG.debug("the inbox's flags must wait: %s", error.code)
                    await asyncio.sleep(RETRY_S)
                    continue
                is_idle = self._knows_all_raised and not (self._names or self._raised)
                with suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), None if is_idle else CHECK_S)
        finally:
            self._inbox.on_change = lambda: None

    async def update(self) -> None:
        """Writes the Flags that are due. Raises `MedlockError` while the gateway cannot."""
        await self._store.index_status.wait_until_resumed(by_patient=True)
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        due = await self._chain.in_thread(self._due)
        planning_s = loop.time() - started_s
        for patient, record, version in due:
            try:
                await self._write(patient, record, version)
            except Rejected as error:  # One patient's erasure must not hold up the others.
                _LOG.warning("cannot flag an inbox entry for other members yet: %s", error.code)
        await asyncio.sleep(_PAUSE_FACTOR * planning_s)

    def _due(self) -> list[tuple[bytes, bytes, int]]:
        """Returns (patient, record, next version) for each Flag that is in the wrong state."""
        if not self._knows_all_raised and self._store.index_status.is_complete():
            self._raised.update(map(owner_of, self._store.record_index.with_suffix(FLAG_SUFFIXES)))
            self._knows_all_raised = True
        self._update_names()
        named = set(self._inbox.names.patients(self._names))
        due = []
        for patient in sorted(named | self._raised):
            flag = current_flag(decoded(self._chain.state), patient, self._chain.owner)
            if flag is None:
                continue
            record, entry = flag
            is_up = entry is not None and is_raised(entry)
            if is_up != self._is_wanted(patient, entry, is_named=patient in named):
                due.append((patient, record, 1 if entry is None else entry.version + 1))
                self._raised.add(patient)  # A write without an answer may still be committed.
            elif is_up:
                self._raised.add(patient)
            else:
                self._raised.discard(patient)
        return due

    def _update_names(self) -> None:
        last_number = self._inbox.last_number()
        self._names |= self._inbox.shared_names(self._last_number)
        self._last_number = last_number
        self._names = {name for name in self._names if self._inbox.shares([name])}

    def _is_wanted(self, patient: bytes, flag: RecordEntry | None, *, is_named: bool) -> bool:
        state = decoded(self._chain.state)
        patients = self._store.persons.patients_of(patient)
        if any(is_restricted(state, record) for record, _ in patients):
            return False
        if is_named:
            return True
        if flag is None or not is_raised(flag):
            return False
        # The entry's content may have expired. After a loss, any entry may be this patient's.
        names = self._inbox.names.of_patient(patient)
        return self._inbox.shares(names) or bool(self._inbox.about_anyone())

    async def _write(self, patient: bytes, record: bytes, version: int) -> None:
        destination = Destination(patient, emergency_summary(patient))
        content = canonical(_flag(patient, is_active=version % 2 == 1))

        def compose(draft: Draft) -> None:
            if version == 1:
                draft.put(destination, content, record)
            else:
                draft.amend(destination, record, version, content)

        await self._store.writer.write([destination], compose, has_room=True)


def _flag(patient: bytes, *, is_active: bool) -> Resource:
    """Returns the Flag's content, which matters only to software that does not know its ID."""
    text = "A message about this patient awaits a check at the hospital that wrote this flag."
    return {
        "resourceType": "Flag",
        "status": "active" if is_active else "inactive",
        "code": {"coding": [{"system": CAUSES_URI, "code": "unchecked"}], "text": text},
        "subject": {"reference": f"Patient/{patient.hex()}"},
    }
