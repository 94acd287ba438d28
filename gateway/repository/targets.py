"""Finds the stored records that a write names, without revealing one unlogged."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache

from chain.errors import Rejected
from gateway.core.errors import Denied, Erased
from gateway.fhir.identity import to_pseudonym, to_record
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.planning import Step
from gateway.records.emergency_details import is_derived
from gateway.repository.context import Context
from gateway.repository.errors import unknown
from ledger import queries
from ledger.ids import owner_of
from ledger.schema.record import RecordEntry
from ledger.state import DecodedState


class Targets:
    """The lookups of one attempt at a write."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._store = context.store
        self._type_of = cache(context.store.record_index.type_of)
        self._revealed: list[bytes] = []
        """The records whose type a rejection would reveal."""

    @asynccontextmanager
    async def logging_rejections(self) -> AsyncIterator[None]:
        """Logs an access to the records whose type a rejection reveals."""
        try:
            yield
        except FhirProblem, Rejected, Denied, Erased:
            if self._context.read_unlogged is None:
                await self._context.logged({owner_of(record) for record in self._revealed})
                self._context.omitted.raise_if_unavailable()
            raise

    def has_other_type(self, record: bytes, resource_type: str) -> bool:
        """Returns whether `record` is known not to be a `resource_type`. A record's type is
        confidential, so it is revealed only to a caller who may read the record, and that read is
        logged."""
        known = self._type_of(record)
        if known in {None, resource_type} or not self._context.may_read(record):
            return False
        self._revealed.append(record)
        return True

    def existing_record(self, state: DecodedState, step: Step) -> tuple[bytes, RecordEntry]:
        """Returns the id and ledger entry of the record that the planned `step` updates or deletes.
        Raises `FhirProblem` unless it exists and this organization wrote it, and `Denied` unless
        the caller may read it."""
        assert step.id is not None, "an update or delete must have a resource id"
        record = self.record_of(step)
        entry = self.entry_of(state, record)
        url = step.entry.request_expression("url")
        if record is None or entry is None or is_derived(state, record, entry):
            if step.action == "update":
                text = "ids of 32 or 64 hex digits are reserved for the server"
                fix = "create the resource with POST, or choose a different id"
                raise problem(405, "fhir.update_as_create", text, url, fix=fix)
            raise unknown(url)
        if entry.organization != self._store.chain.member:
            text = "only the organization that wrote this resource may change it"
            raise problem(403, "record.not_author", text, url)
        # The ledger decides too, but the remaining checks would reveal the type and content first.
        decision = self._context.permissions(state).decision(record)
        if decision is not None and not decision.permit:
            raise Erased if decision.why == "scope.erased" else Denied(decision)
        # A deleted record has no content whose read could be logged, so its type is not compared.
        if not entry.retracted:
            if self.has_other_type(record, step.type):
                raise unknown(url)
            self._revealed.append(record)  # Any later rejection confirms the type.
        return record, entry

    def entry_of(self, state: DecodedState, record: bytes | None) -> RecordEntry | None:
        """Returns a record's ledger entry, or None if it is unknown or hidden from the caller."""
        if record is None or self._context.permissions(state).hides(record):
            return None
        return queries.record(state, record)

    def record_of(self, step: Step) -> bytes | None:
        owner = to_pseudonym(step.id or "")
        if owner is None or step.type != "Patient":
            return to_record(step.id or "")
        with self._store.record_index.view(self._context.requester) as view:
            found = view.written_by(self._store.chain.owner).everything(owner, None, ("Patient",))
        return found[0] if found else None
