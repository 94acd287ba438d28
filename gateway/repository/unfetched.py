"""Finds out whether a list may lack a permitted record of another author.

Such a record is fetched only when a request names its patient, and a poll with `_since` misses it
if it was permitted later than it was written. Only records that the caller may read count, so the
answer reveals no others. All functions block.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from gateway.core.errors import Denied, Erased, TooLarge, Unknown
from gateway.records.permissions import Permissions
from gateway.repository.context import Context
from ledger.identity.links import person_of
from ledger.ids import OWNER_BYTES, owner_of
from ledger.schema.consent import ACTIVE_CONSENTS
from ledger.schema.record import RECORD

CONSENTS_MAX: Final = 256
"""With more pairs of a patient and a grantee on the ledger, a list warns without checking them."""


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
    own = context.store.chain.owner
    with context.store.reader.permissions_for(context.requester) as permissions:
        for linked in person_of(permissions.state, patient).ids:
            try:
                context.omitted.unfetched |= _has_opened_older(permissions, own, linked, since_ms)
            except TooLarge:
                context.omitted.unfetched = True


def note_unfetched(context: Context, since_ms: int = 0) -> None:
    """Adds a warning to the response unless it can list all records of other authors that were
    written or permitted at or after `since_ms`."""
    with context.store.reader.permissions_for(context.requester) as permissions:
        context.omitted.unfetched = _may_lack_records(context, permissions, since_ms)


def _may_lack_records(context: Context, permissions: Permissions, since_ms: int) -> bool:
    own, inventory = context.store.chain.owner, context.store.record_index.inventory
    keys = [key for key, _ in islice(ACTIVE_CONSENTS.scan(permissions.state), CONSENTS_MAX + 1)]
    if len(keys) > CONSENTS_MAX:
        return True
    # Only a consent opens another author's records, and every list in an emergency has a warning.
    patients: set[bytes] = set()
    for key in keys:
        if key[OWNER_BYTES:] in (own, context.requester.principal):
            patients.update(person_of(permissions.state, owner_of(key)).ids)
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
