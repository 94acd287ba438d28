"""Adds the name to the emergency summary of a patient who was stored before finding was turned on.

That happens at their first hit, when a clinician first needs it. Doing it for all patients at once
would take a write and a logged read for each.
"""

from collections.abc import Iterable
from functools import partial

from chain.exact_json import parse
from gateway.records.emergency_details import copy_id
from gateway.records.permissions import Requester
from gateway.repository.detail_copies import DetailCopy, plan_copy
from gateway.repository.store import ResourceStore
from gateway.repository.stored_records import StoredRecords


async def add_missing_copies(store: ResourceStore, patients: Iterable[bytes]) -> None:
    """Copies the details of those Patients of `patients` that have no copy yet. Raises `ReadError`,
    or the errors of `RecordWriter.write`."""
    chain = store.chain
    gateway = Requester(chain.wallet.principal, "TREAT")
    for record in await chain.in_thread(partial(_without_copy, store, patients)):
        (opened,) = await store.reader.open(gateway, [record])
        patient = parse(opened.content)
        assert isinstance(patient, dict), "an indexed Patient must be a resource"
        copy = DetailCopy(copy_id(record, chain.owner), 1, patient)
        assert copy.destination is not None, "a new copy must have a destination"
        await store.writer.write([copy.destination], copy.add_to, has_room=True)


def _without_copy(store: ResourceStore, patients: Iterable[bytes]) -> list[bytes]:
    records = []
    with store.chain.snapshot() as state:
        stored = StoredRecords(store, state)
        for patient in patients:
            for record, _ in store.persons.patients_of(patient):
                planned = plan_copy(stored, record, {}, stored.category(record))
                if planned is not None and planned.version == 1:
                    records.append(record)
    return records
