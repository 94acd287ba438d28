"""The rules for outside names, which every write passes.

Only services set a name that routes data to a patient, a name in use cannot be shadowed, and an
erased name brings nothing back. All functions are blocking, and raise `FhirProblem`.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from chain.errors import Rejected
from gateway.fhir.bundles import Entry
from gateway.fhir.demographics import demographics_of
from gateway.fhir.identity import IMPORT_ID_DIGITS, to_record
from gateway.fhir.names import KEY_SYSTEM
from gateway.fhir.outcome import NEW_CARE, Issue, problem, problem_for
from gateway.fhir.planning import Step
from gateway.index.outside_names import (
    LISTED,
    REPORTED,
    ClientId,
    ErasedName,
    Identifier,
    identifiers,
    is_erased_record,
    patient_ids,
)
from gateway.repository.client_ids import VERSION_CONFLICT, is_current
from gateway.repository.context import Context
from gateway.repository.erased_care import ErasedCare, identifiers_of, reported_since
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.identity.links import person_of
from ledger.identity.persons import has_keys
from ledger.ids import owner_of
from ledger.state import DecodedState, decoded
from node.backend import Busy

IMPORTED_ID: Final = re.compile(f"[0-9a-f]{{{IMPORT_ID_DIGITS}}}")


def new_ids(entries: Iterable[Entry]) -> dict[ClientId, Entry]:
    """Maps each client-assigned id that a bundle creates to its bundle entry."""
    return {
        (entry.request.type, entry.request.new_client_id): entry
        for entry in entries
        if entry.request and entry.request.new_client_id
    }


def with_aliases(names: Iterable[ClientId]) -> set[ClientId]:
    """Returns `names` and the names that they could shadow."""
    return {spelling for name in names for spelling in patient_ids(name) or (name,)}


def check_unused(store: ResourceStore, entries: Sequence[Entry]) -> dict[ClientId, list[bytes]]:
    """Checks that the ids that `entries` create are available, and maps each to the deleted records
    that once had it. Raises `Rejected` if a concurrent request has taken one."""
    named, state = new_ids(entries), decoded(store.chain.state)
    # The index is read first, because an erasure moves a name from there to the erased ones.
    earlier = store.names.with_ids(named)
    erased: dict[ClientId, str] = {}
    for name, records in earlier.items():
        if any(is_erased_record(state, record) for record in records):
            if patient_ids(name) or name[0] in LISTED:
                raise Busy("gateway.behind", "the gateway is still erasing these records")
            erased[name] = "record.erased"
        elif any(is_current(store, record) for record in records):
            raise Rejected(VERSION_CONFLICT, "record")
    # An update could put the erased content in the place of a later report.
    written = named | {
        (entry.request.type, entry.request.own_id): entry
        for entry in entries
        if entry.resource
        and entry.request
        and entry.request.own_id
        and entry.request.type in LISTED
    }
    erased.update(_erased_ids(store, written))
    for name in filter(patient_ids, named):
        if erasures := _erasures_of_patient_id(store, name):
            # Without new care, planning could fail for a reason that hides the erasure.
            care = ErasedCare(store, None, (), erasures)
            if not any(care.is_dated_later(entry.resource or {}) for entry in entries):
                erased[name] = "patient.erased"
    _reject_erased((written[name], code) for name, code in erased.items())
    return earlier


def _erased_ids(
    store: ResourceStore, written: Mapping[ClientId, Entry]
) -> Iterator[tuple[ClientId, str]]:
    """Yields the erased ids of records among `written` that come without a later report, each with
    an error code."""
    found = store.names.erased_ids(name for name in written if not patient_ids(name))
    for name, erasure in found.items():
        resource = written[name].resource if name[0] in LISTED else None
        reported = reported_since(resource, erasure, store.time_zone) if resource else None
        if reported is None or store.names.is_erased_report(name, reported):
            yield name, erasure.code


def _erasures_of_patient_id(store: ResourceStore, name: ClientId) -> list[ErasedName]:
    """Returns the erasures of a Patient's id or alias, unless a returning patient has it again."""
    erased = store.names.erased_ids(patient_ids(name))
    return list(erased.values()) if erased and not store.names.with_ids(patient_ids(name)) else []


def check_not_erased(context: Context, state: DecodedState, steps: Sequence[Step]) -> None:
    """Rejects `steps` that bring back erased care, or an erased patient without new care."""
    by_patient = defaultdict(list)
    for step in steps:
        is_relevant = step.action == "create" or step.type == "Patient" or _replaces_report(step)
        if is_relevant and step.entry.resource and (record := to_record(step.id or "")):
            by_patient[owner_of(record)].append(step)
    patients = [
        owner for owner in by_patient if queries.organization_of_owner(state, owner) is None
    ]
    # Staff's writes without a name need no query. The others share one database transaction.
    if context.caller.is_service or any(map(_is_named, steps)):
        with context.store.vault.database.reading():
            found = [
                _erased_entries(context, state, patient, by_patient[patient])
                for patient in patients
            ]
        _reject_erased(erased for entries in found for erased in entries)


def _replaces_report(step: Step) -> bool:
    """Returns whether `step` is a conditional update that could overwrite a later report with an
    erased one. An undated allergy may have come back with a new visit instead."""
    request = step.entry.request
    if step.type == "AllergyIntolerance" and "recordedDate" not in (step.resource or ()):
        return False
    return step.action == "update" and step.type in REPORTED and bool(request and request.query)


def _is_named(step: Step) -> bool:
    return step.type == "Patient" or bool(step.resource and identifiers_of(step.resource))


def _erased_entries(
    context: Context, state: DecodedState, patient: bytes, steps: Sequence[Step]
) -> list[tuple[Entry, str]]:
    """Returns those of a patient's entries that must not be stored, each with an error code."""
    store, is_service = context.store, context.caller.is_service
    entries = {step.entry.index: step.entry for step in steps}
    ids = {name: entry for name, entry in new_ids(entries.values()).items() if patient_ids(name)}
    naming = {step.entry.index for step in steps if step.type == "Patient"} | {
        entry.index for entry in ids.values()
    }
    new = {index: entry.resource or {} for index, entry in entries.items() if index not in naming}
    erased_ids = [erasure for name in ids for erasure in _erasures_of_patient_id(store, name)]
    care = ErasedCare(
        store, patient, [entries[index].resource or {} for index in naming], erased_ids
    )
    is_unknown = queries.principal(state, patient) is None
    # Staff may write down the history that a returning patient tells them.
    erased = care.among(new, by_date=is_service or is_unknown)
    # A plain create is a deliberate registration. Any other form keeps a copy up to date.
    requests = (entries[index].request for index in naming)
    is_copy = is_service and any(
        request and (request.method != "POST" or request.if_none_exist) for request in requests
    )
    kept = (entry.resource or {} for index, entry in entries.items() if index not in erased)
    has_returned = any(map(care.is_dated_later, kept))
    if care.erasure and is_copy and (is_unknown or erased_ids) and not has_returned:
        return [(entries[index], "patient.erased") for index in sorted(naming)]
    return [(entries[index], error.code) for index, error in erased.items()]


def _reject_erased(erased: Iterable[tuple[Entry, str]]) -> None:
    text = "the resource was erased, or dates from before its patient's erasure"
    issues = (
        Issue("deleted", code, text, (entry.request_expression("url"),), NEW_CARE)
        for entry, code in erased
    )
    if (error := problem_for(410, issues)) is not None:
        raise error


def check_may_set(context: Context, state: DecodedState, changes: Mapping[bytes, Step]) -> None:
    """Rejects the `changes`, which are keyed by record, if they set a name that the caller may not
    set, or shadow a Patient's id with an alias or the reverse."""
    store = context.store
    if not context.caller.is_service:
        _check_staff_may_set(context, state, changes)
    named = new_ids(step.entry for step in changes.values() if step.action == "create")
    rivals = {
        spelling: named[name]
        for name in named
        for spelling in patient_ids(name)
        if spelling != name
    }
    used = store.names.with_ids(rivals)
    for name, entry in rivals.items():
        if name in named or any(is_current(store, record) for record in used.get(name, ())):
            text, fix = "this id already leads to a patient", "choose a different id"
            where = entry.request_expression("url")
            raise problem(409, "patient.other_id", text, where, code="conflict", fix=fix)


def _check_staff_may_set(
    context: Context, state: DecodedState, changes: Mapping[bytes, Step]
) -> None:
    for record, step in changes.items():
        if _changes_service_name(context.store, state, record, step):
            text = (
                "only a service may set or remove an id or key by which feeds and imports file data"
            )
            fix = "create the resource with POST, and leave HL7 v2 keys and aliases as they are"
            raise problem(
                403, "record.name_protected", text, step.entry.request_expression("url"), fix=fix
            )
        if step.type == "Patient" and not _may_number(context, state, record, step):
            text = "staff may only give an unused number to a patient whom they register"
            fix = "make the change in the hospital's admission system, or propose a merge"
            where = f"{step.entry.resource_expression}.identifier"
            raise problem(403, "patient.numbers_protected", text, where, fix=fix)


def _changes_service_name(
    store: ResourceStore, state: DecodedState, record: bytes, step: Step
) -> bool:
    """Returns whether `step` sets or changes a Patient's id, an alias, an import's id or a key."""
    keys = _hl7_keys(identifiers_of(step.resource)) if step.resource else set()
    if step.action == "create":
        ids = new_ids([step.entry])
        return bool(keys) or any(
            patient_ids(name) or IMPORTED_ID.fullmatch(name[1]) for name in ids
        )
    stored = None if step.type == "Patient" else store.record_index.entries([record]).get(record)
    if stored is None:
        return bool(keys)
    if stored.type == "Basic":  # Its id is hashed, so any that a service created may be an alias.
        creator = queries.principal(state, _creator(state, record))
        return bool(keys) or creator is None or creator.kind == "service"
    before = _hl7_keys(identifiers(stored.type, stored.tokens.get("identifier", ())))
    return step.action == "update" and keys != before


def _creator(state: DecodedState, record: bytes) -> bytes:
    (first,) = queries.record_versions(state, record, 1)
    return first.actor


def _hl7_keys(names: Iterable[Identifier]) -> set[Identifier]:
    return {name for name in names if name.system.startswith(KEY_SYSTEM)}


def _may_number(context: Context, state: DecodedState, record: bytes, step: Step) -> bool:
    """Returns whether a staff member may make the change that `step` makes to patient numbers.

    They may register a patient under unused numbers, and amend their own registration until the
    patient has keys. Anything more could send one person's data to another.
    """
    store, patient = context.store, owner_of(record)
    linked = person_of(state, patient)
    ids = linked.merged(patient)
    stored = dict(pair for patient_id in ids for pair in store.persons.patients_of(patient_id))
    changed = {other: person for other, person in stored.items() if other != record}
    if step.resource and (person := demographics_of(step.resource, store.chain.next_block_ms())):
        changed[record] = person
    before, after = store.names.numbers(stored.values()), store.names.numbers(changed.values())
    if any(store.names.holders(name) for name in after - before):
        return False
    current = [
        {number for person in people.values() for number in store.known_patients.numbers(person)}
        for people in (stored, changed)
    ]
    if step.action != "delete" and before == after and current[0] == current[1]:
        return True
    creators = {_creator(state, patient_record) for patient_record in stored}
    has_card = any(
        queries.principal(state, patient_id) and has_keys(state, patient_id)
        for patient_id in linked.ids
    )
    return creators <= {context.requester.principal} and not has_card
