"""Keeps a Patient's name, birth date and sex in the emergency summary, in the Patient's own write.

A clinician who has found a stranger at this hospital can then check the person. Only a member that
can be asked for its patients makes new copies. `recategorizing` restricts one with its Patient.
"""

from typing import Final, NamedTuple

from chain.exact_json import Value, canonical
from client.bundle import objects_at
from gateway.fhir.names import Resource, coding
from gateway.records.emergency_details import can_have_copy, copy_id
from gateway.records.writing import Destination, Draft
from gateway.repository.stored_records import StoredRecords
from ledger.access.decision import is_restricted
from ledger.access.hiding import is_on
from ledger.ids import emergency_summary, owner_of, restricted_category
from ledger.records.moves import is_unfinished_copy
from ledger.records.scopes import is_record_erased
from ledger.schema.person import MOVED
from ledger.schema.record import RECORD

_NAME_PARTS: Final = ("use", "text", "family", "given", "prefix", "suffix")
_FORMER_NAMES: Final = ("old", "maiden")
_SUBSETTED: Final = coding("http://terminology.hl7.org/CodeSystem/v3-ObservationValue", "SUBSETTED")


class DetailCopy(NamedTuple):
    """The next version of a copy. `patient` is the whole Patient, or None if that is deleted."""

    record: bytes
    version: int
    patient: Resource | None

    @property
    def destination(self) -> Destination | None:
        owner = owner_of(self.record)
        return None if self.patient is None else Destination(owner, emergency_summary(owner))

    def add_to(self, draft: Draft) -> None:
        # The gateway writes it, because the Patient's writer may be denied the summary.
        actor, draft.builder.actor = draft.builder.actor, None
        if self.patient is None or self.destination is None:
            draft.retract(self.record, self.version)
        elif self.version == 1:
            draft.put(self.destination, _details(self.patient), self.record)
        else:
            draft.amend(self.destination, self.record, self.version, _details(self.patient))
        draft.builder.actor = actor


def plan_copy(
    stored: StoredRecords, record: bytes, patient: Resource | None, category: bytes | None
) -> DetailCopy | None:
    """Returns what must happen to the copy when the Patient `record` becomes `patient`, or is
    deleted if that is None. `category` is the Patient's, or None for the general one. Blocking."""
    state, copy = stored.state, copy_id(record, stored.store.chain.owner)
    current = RECORD.get(state, copy)
    if current is None:
        is_due = patient is not None and category is None and _needs_copy(stored, record)
        return DetailCopy(copy, 1, patient) if is_due else None
    if current.retracted or is_record_erased(state, copy) or is_unfinished_copy(state, copy):
        return None
    is_hidden = category == restricted_category(owner_of(record)) or is_restricted(state, copy)
    if patient is not None and is_hidden:
        return None
    return DetailCopy(copy, current.version + 1, patient)


def _needs_copy(stored: StoredRecords, record: bytes) -> bool:
    state, chain, owner = stored.state, stored.store.chain, owner_of(record)
    if not is_on(state, chain.member) or not can_have_copy(record, chain.owner):
        return False
    if moved := MOVED.get(state, record):
        former = copy_id(moved.record, chain.owner)
        if RECORD.get(state, former) and not is_record_erased(state, former):
            return False  # The separation has yet to move the copy here.
    # A hospital may keep a Patient of its own choice in the summary.
    return emergency_summary(owner) not in stored.store.persons.categories(owner)


def _details(patient: Resource) -> bytes:
    details: Resource = {"resourceType": "Patient", "meta": {"tag": [_SUBSETTED]}}
    names: list[Value] = []
    for _, name in objects_at(patient, ("name",)):
        has_ended = any("end" in period for _, period in objects_at(name, ("period",)))
        parts: Resource = {part: name[part] for part in _NAME_PARTS if part in name}
        if parts and not has_ended and name.get("use") not in _FORMER_NAMES:
            names.append(parts)
    if names:
        details["name"] = names
    details |= {name: patient[name] for name in ("gender", "birthDate") if name in patient}
    return canonical(details)
