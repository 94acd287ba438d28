"""Describes a hospital's shared Medication in each resource that refers to it.

Patients cannot decrypt an organization's records, so their prescriptions would name no drug. The
description is an extension that every write renews. A `display` would keep the old name when a
client changes only the reference. It has no batch, because recalls follow the reference itself.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from chain.exact_json import Number, Value, canonical
from client.bundle import objects_at
from gateway.core.errors import Unreadable
from gateway.fhir.identity import to_record
from gateway.fhir.names import Resource, part
from gateway.fhir.references import relative
from gateway.records.decrypting import Opened
from gateway.repository.attempt import Attempt, Change
from gateway.repository.context import Context
from gateway.repository.resources import resource_of, with_drug_description
from gateway.repository.unchanged import compared_by_size
from ledger import queries
from ledger.ids import owner_of
from ledger.state import StateReader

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


async def describe_shared_drugs(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes` with a description of each shared drug that they refer to."""
    written = {change.record: change.step.resource for change in changes}
    state = attempt.context.store.chain.state
    described = list(changes)
    for index, original in enumerate(changes):
        posted = original.step.resource
        if not posted:
            continue
        resource = await _with_shared_drug(attempt.context, posted, written)
        if resource == posted:
            continue
        change = replace(original, content=canonical(resource), described=resource)
        stored = queries.record(state, change.record)
        if stored is not None:
            compare = partial(compared_by_size, attempt, change, stored)
            change = await attempt.context.in_thread(compare)
        described[index] = change
    return described


async def _with_shared_drug(
    context: Context, resource: Resource, written: Mapping[bytes, Resource | None]
) -> Resource:
    """Returns `resource` with the description of its shared Medication, if it has one that the
    caller can read. `written` has the resources of the same transaction, by record."""
    if not isinstance(resource.get("medicationReference"), dict):
        return resource
    shared = _shared_record(context.store.chain.state, resource)
    drug = shared and await _shared_drug(context, shared, _reference(resource), written)
    return with_drug_description(resource, _description(drug) if drug else [])


def _reference(resource: Resource) -> str:
    link = resource.get("medicationReference")
    return str(link.get("reference")) if isinstance(link, dict) else ""


def _shared_record(state: StateReader, resource: Resource) -> bytes | None:
    """Returns the shared Medication that `resource` refers to."""
    local = relative(_reference(resource))
    if not (record := to_record(local[1]) if local and local[0] == "Medication" else None):
        return None
    return record if queries.organization_of_owner(state, owner_of(record)) else None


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
        members = (
            (name, _pruned(value.get(name), member_shape)) for name, member_shape in shape.items()
        )
        return {name: member for name, member in members if member} or None
    if isinstance(shape, list) and isinstance(value, list):
        return [pruned for element in value if (pruned := _pruned(element, shape[0]))]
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
        *(part("ingredient", extension=_parts(ingredient)) for _, ingredient in ingredients),
    ]
