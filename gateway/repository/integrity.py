"""Keeps a write from breaking the references between resources."""

from collections.abc import Sequence
from functools import partial

from gateway.fhir.identity import is_ledger_id, record_id, to_pseudonym, to_record
from gateway.fhir.outcome import Issue, problem, problem_for
from gateway.fhir.planning import ExternalReference, Plan
from gateway.fhir.references import references, relative
from gateway.fhir.search.extract import referenced_records
from gateway.records.decrypting import Opened
from gateway.repository import ledger_resources
from gateway.repository.attempt import Attempt, Change
from gateway.repository.resources import resource_of
from ledger import queries
from ledger.ids import owner_of
from ledger.state import DecodedState

type Dangling = dict[bytes, list[ExternalReference]]
"""The references without a target in the update of each record."""


def check_external_references(attempt: Attempt, state: DecodedState, planned: Plan) -> Dangling:
    """Rejects a new resource that refers to a nonexistent one. Returns the updates that do."""
    dangling: Dangling = {}
    updates = {step.entry.index: step for step in planned.steps if step.action == "update"}
    missing = []
    for reference in planned.external:
        if _target_exists(attempt, state, reference):
            continue
        update = updates.get(reference.entry)
        record = None if update is None else attempt.targets.record_of(update)
        if record:
            dangling.setdefault(record, []).append(reference)
        else:
            missing.append(reference)
    _reject_unknown(missing)
    return dangling


def _target_exists(attempt: Attempt, state: DecodedState, external: ExternalReference) -> bool:
    if is_ledger_id(external.type, external.id):
        return ledger_resources.exists(state, external.type, external.id)
    owner = to_pseudonym(external.id)
    if owner is not None and external.type == "Patient":
        found = queries.principal(state, owner)
        return found is not None and found.kind == "patient"
    record = to_record(external.id)
    entry = attempt.targets.entry_of(state, record)
    if record is None or entry is None or entry.retracted:
        return False
    if external.version is not None and int(external.version) > entry.version:
        return False
    return not attempt.targets.has_other_type(record, external.type)


async def check_dangling(attempt: Attempt, dangling: Dangling) -> None:
    """Rejects an update that adds a reference to a nonexistent resource. A broken reference
    that the stored version already has may stay, because another member can delete its target.
    Reading the stored version is logged."""
    if not dangling:
        return
    missing: list[ExternalReference] = []
    versions = await attempt.context.read_stored([(record, None) for record in dangling])
    for wanted, stored in zip(dangling.values(), versions, strict=True):
        if not isinstance(stored, Opened):
            raise stored
        kept = await attempt.context.in_thread(partial(_stored_references, stored))
        missing += [
            reference
            for reference in wanted
            if (reference.type, reference.id, reference.version) not in kept
        ]
    _reject_unknown(missing)


def check_deletions(attempt: Attempt, changes: Sequence[Change]) -> None:
    """Rejects deleting a record that this organization's records would still refer to. Records
    that the caller may not read do not count, because the rejection would reveal them."""
    deletions = [change for change in changes if change.step.action == "delete"]
    if not deletions:
        return
    changed = {change.record for change in changes}
    used: set[str] = set()
    for change in changes:
        used.update(referenced_records(change.step.resource))
    author = attempt.context.store.chain.owner
    limit = len(changed) + 1
    with attempt.context.store.record_index.view(attempt.context.requester) as view:
        for deletion in deletions:
            fhir_id = record_id(deletion.record)
            where = deletion.step.entry.request_expression("url")
            stored = view.referrers(fhir_id, author, limit)
            if fhir_id in used or not changed.issuperset(stored):
                text = "other resources of this organization refer to the resource"
                fix = "update or delete them first, or in the same transaction"
                raise problem(409, "reference.in_use", text, where, code="conflict", fix=fix)
            possible = view.referrers(owner_of(deletion.record).hex(), author, limit)
            other = next((referrer for referrer in possible if referrer not in changed), None)
            if other:
                name = record_id(other)
                text = f"the resource {name} has too many references to rule out this one"
                fix = "split, update or delete that resource in the same transaction"
                raise problem(409, "reference.in_use", text, where, code="conflict", fix=fix)


def _stored_references(stored: Opened) -> set[tuple[str, str, str | None] | None]:
    return {relative(text) for _, text in references(resource_of(stored))}


def _reject_unknown(missing: Sequence[ExternalReference]) -> None:
    text = "the referenced resource does not exist on this server"
    issues = [
        Issue("not-found", "reference.unknown", text, (reference.expression,))
        for reference in missing
    ]
    if (error := problem_for(422, issues)) is not None:
        raise error
