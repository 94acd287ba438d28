"""What the planning of one write has found out so far."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from gateway.fhir.bundles import Entry
from gateway.fhir.identity import record_id
from gateway.fhir.names import Resource
from gateway.fhir.planning import Step
from gateway.records.writing import Destination
from gateway.repository.context import Context
from gateway.repository.detail_copies import DetailCopy
from gateway.repository.patient_entries import PatientEntries
from gateway.repository.targets import Targets
from ledger.schema.consent import AccessRequest


@dataclass(frozen=True, slots=True, repr=False)
class StepResult:
    """The result of one bundle entry. `resource` is as stored, for a create or update, or None."""

    step: Step
    status: int
    fhir_id: str | None
    version: int | None = None
    updated_ms: int | None = None
    resource: Resource | None = None


@dataclass(frozen=True, slots=True, repr=False)
class Change:
    """A pending write of one record version. `destination`, its owner and category, is None for a
    delete. `moves` is true for an update that changes the record's category."""

    step: Step
    record: bytes
    version: int
    destination: Destination | None
    content: bytes
    moves: bool = False
    may_be_cited: bool = False
    """Whether this updates a CarePlan to which the patient may have responded."""
    may_be_unchanged: bool = False
    """Whether this update must be compared with the stored content."""
    described: Resource | None = None
    """The resource as stored, if it may not be as posted."""
    copy: DetailCopy | None = None
    """For a Patient, the change of their details in the emergency summary."""


@dataclass(slots=True, repr=False)
class Attempt:
    """The state that the checks and adjustments of one attempt at a write share."""

    context: Context
    entries: Sequence[Entry]
    patients: PatientEntries
    targets: Targets
    is_stored: bool = False
    """Whether an earlier attempt with the same idempotency key has been committed."""
    results: dict[int, StepResult] = field(default_factory=dict)
    """The result of each entry so far, by its index."""
    requests: list[tuple[Step, AccessRequest]] = field(default_factory=list)
    """The entries that ask for a patient's consent, and store no record."""
    partly_hidden: set[bytes] = field(default_factory=set)
    """The updated records that refer to a record whose display the caller may not see."""
    restricted_again: list[Change] = field(default_factory=list)
    """The updates of restricted records that change nothing."""


def written_result(change: Change, updated_ms: int) -> StepResult:
    status = {"create": 201, "update": 200}.get(change.step.action, 204)
    resource = None if change.step.action == "delete" else change.step.resource
    fhir_id = record_id(change.record)
    return StepResult(change.step, status, fhir_id, change.version, updated_ms, resource)


def unwritten_result(step: Step) -> StepResult:
    """Returns the result of a bundle entry that writes nothing: a conditional create that found a
    match, a create or delete that has already happened, or a read, which is executed elsewhere."""
    return StepResult(step, 204 if step.action == "delete" else 200, step.id)
