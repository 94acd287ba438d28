"""Decides which record versions the entries of a write make.

`fhir.planning` works out the steps. This module checks their ids, owners, authors and versions
against the state, so that invalid requests are rejected before anything is submitted.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from chain.errors import Rejected
from chain.exact_json import canonical
from gateway.fhir.bundles import Entry
from gateway.fhir.categories import categories
from gateway.fhir.copies import with_own_labels
from gateway.fhir.identity import record_id, to_pseudonym
from gateway.fhir.meta import is_ledgers
from gateway.fhir.outcome import Issue, problem, problem_for
from gateway.fhir.ownership import KnownPatient, NewPatient, Owner, OwnOrganization
from gateway.fhir.planning import Lookup, Step, plan
from gateway.fhir.search.extract import VALUES_MAX, extract
from gateway.records.writing import Destination
from gateway.repository import client_ids, ledger_resources, naming
from gateway.repository.attempt import Attempt, Change, unwritten_result
from gateway.repository.client_ids import VERSION_CONFLICT
from gateway.repository.detail_copies import plan_copy
from gateway.repository.hidden_displays import may_hide
from gateway.repository.integrity import Dangling, check_deletions, check_external_references
from gateway.repository.stale_imports import check_not_deleted
from gateway.repository.stored_records import StoredRecords
from gateway.repository.unchanged import compared_by_size
from gateway.repository.write_locks import WriteLocks
from ledger import queries
from ledger.access.decision import target_of
from ledger.identity.links import person_of
from ledger.ids import new_record_id, owner_of
from ledger.schema.care import CARE_PLAN
from ledger.state import DecodedState, decoded


class WriteDecider:
    """Decides one `attempt`. With `expects_new`, a Patient who exists already is a lost race."""

    def __init__(self, attempt: Attempt, locks: WriteLocks, *, expects_new: bool) -> None:
        self._attempt = attempt
        self._context = attempt.context
        self._store = attempt.context.store
        self._entries = attempt.entries
        self._patients = attempt.patients
        self._locks = locks
        self._expects_new = expects_new
        self._is_repeatable = attempt.context.caller.idempotency_key is not None

    def decide(self, found: Mapping[Lookup, Sequence[str]]) -> tuple[list[Change], Dangling]:
        """Returns the changes, given the ids that each condition has `found`, and the references
        that `check_dangling` must still check. Blocking."""
        # Names and patients come from the index. The snapshot follows, so that it has them all.
        earlier = naming.check_unused(self._store, self._entries)
        check_not_deleted(self._context, self._locks.names, earlier)
        if found:
            for entry in self._entries:
                self._patients.check_references(entry, found)
        planned = plan(
            self._entries, found, self._assign, self._patients, self._context.caller.base
        )
        with self._store.chain.snapshot() as state:
            naming.check_not_erased(self._context, state, planned.steps)
            dangling = check_external_references(self._attempt, state, planned)
            stored = StoredRecords(self._store, state, earlier)
            changes = self._changes_of(stored, planned.steps)
            steps_by_record = {change.record: change.step for change in changes}
            naming.check_may_set(self._context, state, steps_by_record)
        self._check_expected_patient(changes)
        check_deletions(self._attempt, changes)
        _check_identifiers(changes)
        for step in planned.steps:
            self._attempt.results[step.entry.index] = unwritten_result(step)
        return changes, dangling

    def _assign(self, entry: Entry, owner: Owner) -> str:
        """Returns a new resource's record id, whose prefix is the id of `owner`. If an earlier
        request with the same idempotency key has stored the resource, returns the existing id."""
        chosen = self._owner(entry, owner)
        new = self._new_record(entry, chosen)
        if self._is_repeatable:
            state = decoded(self._store.chain.state)
            # The patient may have been merged since.
            for patient_id in person_of(state, chosen).merged(chosen):
                record = new if patient_id == chosen else self._new_record(entry, patient_id)
                if queries.record(state, record) is not None:
                    return record_id(record)
        return record_id(new)

    def _new_record(self, entry: Entry, owner: bytes) -> bytes:
        request = entry.request
        random = self._locks.random_for(entry, owner)
        if request is not None and request.new_client_id is not None:
            name = (request.type, request.new_client_id)
            return client_ids.new_record(self._store, owner, *name, random)
        return new_record_id(owner, random(16), self._store.chain.owner)

    def _owner(self, entry: Entry, owner: Owner) -> bytes:
        match owner:
            case NewPatient():
                if owner.index == entry.index:
                    return self._patients.assign(entry)
                return self._patients.pseudonym(owner.index)
            case KnownPatient():
                # `check_external_references` verifies that the patient exists.
                return owner.patient
            case OwnOrganization():
                return self._store.chain.owner

    def _changes_of(self, stored: StoredRecords, steps: tuple[Step, ...]) -> list[Change]:
        """Returns the changes that `steps` make, and adds their access requests to the attempt."""
        state = stored.state
        rules = self._store.category_rules
        written = self._steps_by_written_record(steps)
        written = with_own_labels(written, rules.restricted_labels, stored)
        labeled = {step.entry.index: step for step in written.values()}
        steps = tuple(labeled.get(step.entry.index, step) for step in steps)
        now_ms = self._store.chain.clock.wall_ms()
        chosen = categories(written, rules, stored, now_ms)
        _check_put_creates(steps)
        changes: list[Change] = []
        for step in steps:
            if step.resource is not None and is_ledgers(step.resource):
                request = ledger_resources.to_access_request(self._context, step)
                self._attempt.requests.append((step, request))
            elif step.action == "create":
                created = self._creation(step, chosen)
                if not self._is_repeatable or queries.record(state, created.record) is None:
                    changes.append(created)
            elif step.action == "keep":
                self._patients.check_found(step)
                if self._expects_new:
                    raise Rejected("principal.exists", "principal")
            elif step.action in {"update", "delete"} and step.id is not None:
                change = self._revision(state, step, chosen)
                if change is not None:
                    changes.append(change)
        return [_with_copy(stored, change, chosen) for change in changes]

    def _steps_by_written_record(self, steps: Sequence[Step]) -> dict[bytes, Step]:
        written: dict[bytes, Step] = {}
        for step in steps:
            if step.action in {"create", "update"}:
                record = self._attempt.targets.record_of(step)
                if record:
                    written[record] = step
        return written

    def _check_expected_patient(self, changes: Sequence[Change]) -> None:
        """Rejects a write for anyone but the patient whom the caller expects, if any."""
        named = self._context.caller.expected_patient
        if named is None:
            return
        patient = to_pseudonym(named)
        expected = None if patient is None else self._patients.person(patient)
        for change in changes:
            if expected is None or self._patients.person(owner_of(change.record)) != expected:
                text = "the resource does not belong to the patient whom the request names"
                fix = "correct the resource's subject or the patient's pseudonym"
                where = change.step.entry.resource_expression
                raise problem(409, "patient.another_person", text, where, fix=fix)

    def _creation(self, step: Step, chosen: Mapping[bytes, bytes | None]) -> Change:
        assert step.id is not None, "a new resource must have an id"
        assert step.resource is not None, "a new resource must have content"
        record = bytes.fromhex(step.id)
        destination = Destination(owner_of(record), chosen[record])
        return Change(step, record, 1, destination, canonical(step.resource))

    def _revision(
        self, state: DecodedState, step: Step, chosen: Mapping[bytes, bytes | None]
    ) -> Change | None:
        """Returns the new record version that an update or delete `step` writes, or None if the
        step deletes an already deleted record. `chosen` maps record ids to their new categories."""
        record, entry = self._attempt.targets.existing_record(state, step)
        if entry.retracted:
            if step.action == "update":
                raise problem(
                    410,
                    "record.retracted",
                    "the resource has been deleted",
                    step.entry.request_expression("url"),
                )
            return None
        request = step.entry.request
        assert request is not None, "a validated bundle entry must have a request"
        # A stored write has changed the version itself, and its repeat changes nothing.
        if request.if_match not in {None, entry.version} and not self._attempt.is_stored:
            raise problem(
                412,
                "record.other_version",
                "the resource has changed since the version in If-Match",
                step.entry.request_expression("ifMatch"),
                fix="read the resource again and apply your change to the current version",
            )
        if request.based_on not in {None, entry.version}:
            raise Rejected(VERSION_CONFLICT, "version")
        if step.action == "delete":
            return Change(step, record, entry.version + 1, None, b"")
        assert step.resource is not None, "an update must have content"
        self._patients.check_update(step, record, entry.version)
        if self._context.read_unlogged is None and may_hide(
            self._context, state, record, step.resource
        ):
            self._attempt.partly_hidden.add(record)
        target = target_of(state, record)
        assert target is not None, "a committed record is missing from the state"
        stays = chosen[record] == StoredRecords(self._store, state).category(record)
        destination = Destination(owner_of(record), target.category if stays else chosen[record])
        content = canonical(step.resource)
        is_plan = step.type == "CarePlan" and bool(CARE_PLAN.page(state, owner_of(record), 1))
        update = Change(
            step,
            record,
            entry.version + 1,
            destination,
            content,
            moves=not stays,
            may_be_cited=is_plan,
        )
        return compared_by_size(self._attempt, update, entry)


def _check_put_creates(steps: Sequence[Step]) -> None:
    """Raises `FhirProblem` if a PUT with an unused client-assigned id has an If-Match header, or
    describes a patient who is already stored under another id."""
    known = []
    for step in steps:
        request = step.entry.request
        place = step.entry.request_expression
        assert request is not None, "a validated bundle entry must have a request"
        if request.new_client_id is not None and step.action != "create":
            text = "a Patient with this patient number already exists under a different id"
            fix = "update that Patient with PUT Patient?identifier=system|value"
            known.append(Issue("conflict", "patient.other_id", text, (place("url"),), fix))
        if step.action == "create" and request.if_match is not None:
            text = "the resource does not exist"
            raise problem(412, "record.other_version", text, place("ifMatch"))
    if (error := problem_for(409, known)) is not None:
        raise error


def _check_identifiers(changes: Sequence[Change]) -> None:
    """Rejects a resource with more identifiers than are indexed. It could match any identifier, so
    it would block every such condition on its type."""
    for change in changes:
        # Counting braces spares most writes the extraction.
        is_large = change.content.count(b"{") > VALUES_MAX
        if is_large and "identifier" in extract(change.step.resource or {}).cut:
            text = "the resource has too many identifiers to index"
            fix = f"keep at most {VALUES_MAX}, or fewer if they are long or have several types"
            where = f"{change.step.entry.resource_expression}.identifier"
            raise problem(422, "search.partly_indexed", text, where, fix=fix)


def _with_copy(
    stored: StoredRecords, change: Change, chosen: Mapping[bytes, bytes | None]
) -> Change:
    if change.step.type != "Patient":
        return change
    patient = change.step.resource if change.destination else None
    copy = plan_copy(stored, change.record, patient, chosen.get(change.record))
    return replace(change, copy=copy)
