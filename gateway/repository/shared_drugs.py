"""Describes a hospital's shared Medication in each resource that refers to it.

Patients cannot decrypt an organization's records, so their prescriptions would name no drug. The
description is an extension that every write renews. A `display` would keep the old name when a
client changes only the reference. The description also has the batch, so that a recall finds the
patient even after the Medication's author, who may be another member, has changed or deleted it.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from client.bundle import objects_at
from client.fhir_json import Value
from gateway.fhir.goods import as_used, goods_in
from gateway.fhir.identity import to_record
from gateway.fhir.names import Resource, part
from gateway.fhir.references import relative
from gateway.fhir.supported import USING_TYPES
from gateway.records.reading import Opened
from gateway.repository.context import Context
from gateway.repository.resources import resource_of, with_drug_description
from ledger import queries
from ledger.ids import owner_of

_COPIED: Final = {
    "code": "valueCodeableConcept",
    "form": "valueCodeableConcept",
    "itemCodeableConcept": "valueCodeableConcept",
    "strength": "valueRatio",
}
_GOODS_MAX: Final = 16


async def with_shared_drug(
    context: Context, resource: Resource, written: Mapping[bytes, Resource | None]
) -> Resource:
    """Returns `resource` with the description of its shared Medication, if it has one that the
    caller can read. `written` has the resources of the same transaction, by record."""
    link = resource.get("medicationReference")
    if not isinstance(link, dict):
        return resource
    drug = await _shared_drug(context, link, written) or {}
    goods = islice(goods_in(drug), _GOODS_MAX) if resource["resourceType"] in USING_TYPES else ()
    return with_drug_description(resource, [*_parts(drug), *map(as_used, goods)])


async def _shared_drug(
    context: Context, link: Resource, written: Mapping[bytes, Resource | None]
) -> Resource | None:
    reference = str(link.get("reference"))
    local = relative(reference)
    record = to_record(local[1]) if local and local[0] == "Medication" else None
    if not record or not queries.organization_of_owner(context.store.chain.state, owner_of(record)):
        return None
    version = reference.partition("/_history/")[2]
    if record in written and not version:
        return written[record]
    (stored,) = await context.read_stored([(record, int(version) if version.isdecimal() else None)])
    # Another member's outage must not block a prescription. The web app shows the gap.
    return resource_of(stored) if isinstance(stored, Opened) else None


def _parts(element: Resource) -> list[Value]:
    """Returns the nested extensions for a Medication or for one of its ingredients."""
    ingredients = (_parts(each) for _, each in objects_at(element, ("ingredient",)))
    return [
        *(part(name, **{key: element[name]}) for name, key in _COPIED.items() if name in element),
        *(part("ingredient", extension=each) for each in ingredients if each),
    ]
