"""Describes a hospital's shared Medication in each resource that refers to it.

Patients cannot decrypt an organization's records, so their prescriptions would name no drug. The
description is an extension that every write renews. A `display` would keep the old name when a
client changes only the reference. The description also has the batch, so that a recall finds the
patient even after the Medication's author, who may be another member, has changed or deleted it.
Earlier batches therefore stay in the description until the reference changes.

An import gives a Medication to the first patient who gets it, and that patient may have it erased.
Its batch is therefore copied too, but not its text, which may be about that patient.
"""

from collections.abc import Mapping
from functools import partial
from itertools import islice
from typing import Final

from client.bundle import objects_at
from client.fhir_json import Number, Value, canonical
from gateway.core.errors import ReadError, Unreadable
from gateway.fhir.goods import as_used, goods_copied, goods_in, goods_named
from gateway.fhir.identity import to_record
from gateway.fhir.names import SHARED_DRUG, Resource, part
from gateway.fhir.references import relative
from gateway.fhir.search.extract import CODE_CHARACTERS_MAX, VALUES_MAX
from gateway.fhir.supported import USING_TYPES
from gateway.records.reading import Opened
from gateway.repository.context import Context
from gateway.repository.resources import resource_of, with_drug_description
from ledger import queries
from ledger.access.decision import is_restricted
from ledger.ids import owner_of
from ledger.state import StateReader, decoded

_CODING: Final = dict.fromkeys(("system", "version", "code", "display"), str)
_CONCEPT: Final = {"coding": [_CODING], "text": str}
_QUANTITY: Final = {"value": Number} | dict.fromkeys(("comparator", "unit", "system", "code"), str)
_RATIO: Final = {"numerator": _QUANTITY, "denominator": _QUANTITY}
_COPIED: Final = {
    "code": _CONCEPT,
    "form": _CONCEPT,
    "ingredient": [{"itemCodeableConcept": _CONCEPT, "strength": _RATIO}],
}
"""What is copied. Anything else, such as nested extensions, could make the copy unreadable."""
_DESCRIPTION_BYTES_MAX: Final = 64 << 10
_GOODS_MAX: Final = VALUES_MAX + 1
"""One more than the index takes, so that a recall knows if goods are missing."""


def keeps_batches(state: StateReader, record: bytes, resource: Resource) -> bool:
    """Returns whether `resource`, the content of `record`, records a shared Medication's use."""
    link = resource.get("medicationReference")
    is_use = isinstance(link, dict) and resource["resourceType"] in USING_TYPES
    return is_use and _shared_record(state, record, resource) is not None


async def with_shared_drug(
    context: Context,
    record: bytes,
    resource: Resource,
    written: Mapping[bytes, Resource | None],
    stored: Opened | ReadError | None,
) -> Resource:
    """Returns `resource` with the description of its shared Medication, if it has one that the
    caller can read. `written` has the resources of the same transaction, by record, and `stored`
    is the version of `record` that `resource` replaces."""
    if not isinstance(resource.get("medicationReference"), dict):
        return resource
    state = context.store.chain.state
    shared = _shared_record(state, record, resource)
    drug = (shared and await _shared_drug(context, shared, _reference(resource), written)) or {}
    parts = _description(drug) if shared and _belongs_to_organization(state, shared) else []
    if not keeps_batches(state, record, resource):
        return with_drug_description(resource, parts)
    return await context.in_thread(partial(_with_batches, resource, drug, parts, stored))


def _with_batches(
    resource: Resource, drug: Resource, parts: list[Value], stored: Opened | ReadError | None
) -> Resource:
    kept = list[Resource]()
    if isinstance(stored, Opened) and SHARED_DRUG.encode() in stored.content:
        earlier = resource_of(stored, describes_drug=True)
        kept = goods_copied(earlier) if _reference(earlier) == _reference(resource) else []
        unchanged = with_drug_description(resource, [*parts, *kept])
        if canonical(unchanged) == stored.content:
            return unchanged
    current = [
        as_used((gtin, lot[:CODE_CHARACTERS_MAX], serial[:CODE_CHARACTERS_MAX]))
        for gtin, lot, serial in islice(goods_in(drug), _GOODS_MAX)
    ]
    # The earlier goods come first, or the drug's author could push them out with new ones.
    goods = kept + [it for it in current if it not in kept and any(goods_named(it))]
    return with_drug_description(resource, [*parts, *goods[:_GOODS_MAX]])


def _reference(resource: Resource) -> str:
    link = resource.get("medicationReference")
    return str(link.get("reference")) if isinstance(link, dict) else ""


def _shared_record(state: StateReader, user: bytes, resource: Resource) -> bytes | None:
    """Returns the shared Medication that `resource`, the content of record `user`, refers to."""
    local = relative(_reference(resource))
    if not (record := to_record(local[1]) if local and local[0] == "Medication" else None):
        return None
    if _belongs_to_organization(state, record):
        return record
    # A merged patient counts as another one, because a merge can be undone.
    if owner_of(record) == owner_of(user) or resource["resourceType"] not in USING_TYPES:
        return None
    return None if is_restricted(decoded(state), record) else record


def _belongs_to_organization(state: StateReader, record: bytes) -> bool:
    return queries.organization_of_owner(state, owner_of(record)) is not None


async def _shared_drug(
    context: Context, record: bytes, reference: str, written: Mapping[bytes, Resource | None]
) -> Resource | None:
    version = reference.partition("/_history/")[2]
    if record in written and not version:
        return written[record]
    wanted = record, int(version) if version.isdecimal() else None
    # `read_stored` would skip authorization for an HL7 v2 message, but the drug may not be ours.
    (stored,) = await context.store.reader.versions(context.requester, [wanted])
    # Another member's outage or mistake must not block a prescription. The web app shows the gap.
    try:
        return resource_of(stored) if isinstance(stored, Opened) else None
    except Unreadable:
        return None


def _description(drug: Resource) -> list[Value]:
    """Returns the nested extensions that describe a Medication, or none if they are too large."""
    known = _pruned(drug, _COPIED)
    parts = _parts(known) if isinstance(known, dict) else []
    return parts if len(canonical(parts)) <= _DESCRIPTION_BYTES_MAX else []


def _pruned(value: Value, shape: object) -> Value:
    """Returns `value` without the members that `shape` lacks or gives another type."""
    if isinstance(shape, dict) and isinstance(value, dict):
        members = ((name, _pruned(value.get(name), it)) for name, it in shape.items())
        return {name: it for name, it in members if it} or None
    if isinstance(shape, list) and isinstance(value, list):
        return [it for each in value if (it := _pruned(each, shape[0]))]
    return value if type(value) is shape else None


def _parts(element: Resource) -> list[Value]:
    """Returns the nested extensions for a Medication or for one of its ingredients."""
    ingredients = objects_at(element, ("ingredient",))
    return [
        *(
            part(name, **{"valueRatio" if name == "strength" else "valueCodeableConcept": value})
            for name, value in element.items()
            if name != "ingredient"
        ),
        *(part("ingredient", extension=_parts(each)) for _, each in ingredients),
    ]
