"""Finds out whether a list may lack a permitted record of another author.

Such a record is fetched only when a request names its patient, and a poll with `_since` or
`_lastUpdated` misses it if it was permitted later than it was written. Only records that the caller
may read count, so the answer reveals no others. All functions block.
"""

from collections.abc import Iterable
from typing import Final

from gateway.core.errors import Denied, Erased, TooLarge, Unknown
from gateway.fhir.search.criteria import DateOperand, Filter, Operand
from gateway.fhir.search.parameters import LAST_UPDATED
from gateway.fhir.search.query import Query
from gateway.records.permissions import Permissions
from gateway.repository.context import Context
from ledger.identity.links import person_of
from ledger.schema.record import RECORD

CONSENTS_MAX: Final = 256
"""If more patients have a consent for the caller or their organization, a list warns unchecked."""


def updated_since_ms(query: Query) -> int:
    """Returns the time before which `_lastUpdated` rules out every record in `query`, or 0."""
    bounds = [
        min(map(_earliest_ms, criterion.operands))
        for criterion in query.criteria
        if isinstance(criterion, Filter) and criterion.parameter is LAST_UPDATED
    ]
    return max([0, *bounds])


def _earliest_ms(operand: Operand) -> int:
    if not isinstance(operand, DateOperand) or operand.prefix in {"lt", "le", "eb", "ne"}:
        return 0
    if operand.prefix in {"gt", "sa"}:
        return operand.range.high
    return operand.range.low


def has_others_record(
    permissions: Permissions, own: bytes, patient: bytes, absent: Iterable[bytes], since_ms: int
) -> bool:
    """Returns whether the requester may read one of the `absent` records of `patient` that was
    written at or after `since_ms`, by another author than `own`."""
    if not permissions.sees_any(patient):
        return False
    plans = permissions.plans_of(patient, absent)
    return any(plan.author != own and plan.entry.timestamp_ms >= since_ms for plan in plans)


def _has_opened_older(permissions: Permissions, own: bytes, patient: bytes, since_ms: int) -> bool:
    """Returns whether the requester's access to `patient` has grown at or after `since_ms`, and
    covers an older record of another author than `own`. No poll lists it, even once it is fetched.
    """
    if not since_ms or permissions.widened_ms(patient) < since_ms:
        return False
    records = RECORD.scan(permissions.state, patient)
    older = (record for record, entry in records if entry.timestamp_ms < since_ms)
    return has_others_record(permissions, own, patient, older, 0)


def note_opened_older(context: Context, patient: bytes, since_ms: int) -> None:
    """Adds a warning to the response if a permission since `since_ms` may have opened older records
    of the person with the ID `patient`."""
    if not since_ms:
        return
    own = context.store.chain.owner
    with context.store.reader.decider.permissions_for(context.requester) as permissions:
        for linked in person_of(permissions.state, patient).ids:
            try:
                context.omitted.unfetched |= _has_opened_older(permissions, own, linked, since_ms)
            except Denied, Erased, Unknown:
                continue
            except TooLarge:
                context.omitted.unfetched = True


def note_unfetched(context: Context, since_ms: int = 0) -> None:
    """Adds a warning to the response unless it can list all records of other authors that were
    written or permitted at or after `since_ms`."""
    context.watch.add_everyone()
    with context.store.reader.decider.permissions_for(context.requester) as permissions:
        context.omitted.unfetched = _may_lack_records(context, permissions, since_ms)


def _may_lack_records(context: Context, permissions: Permissions, since_ms: int) -> bool:
    own, inventory = context.store.chain.owner, context.store.record_index.inventory
    # Only a consent opens another author's records, and every list in an emergency has a warning.
    permitters = [
        patient
        for grantee in (own, context.requester.principal)
        for patient in context.store.record_index.permitters.of(grantee, CONSENTS_MAX + 1)
    ]
    if len(permitters) > CONSENTS_MAX:
        return True
    patients = {*person_of(permissions.state, patient).ids for patient in permitters}
    for patient in sorted(patients):
        try:
            absent = inventory.missing(permissions, patient)
        except Denied, Erased, Unknown:
            continue
        except TooLarge:
            return True
        if has_others_record(permissions, own, patient, absent, since_ms):
            return True
        if _has_opened_older(permissions, own, patient, since_ms):
            return True
    return False
