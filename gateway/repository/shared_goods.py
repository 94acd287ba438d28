"""Copies what a resource needs to know about the shared drugs and devices that it refers to.

Patients cannot decrypt an organization's records, so their prescriptions would name no drug. The
description of such a Medication is an extension that every write renews. A `display` would keep the
old name when a client changes only the reference.

A record of a use also gets the GTINs, lots and serial numbers, so that a recall finds the patient
even after their source has been changed, deleted or erased. An import gives a drug or device to the
first patient who gets it, so that source can be another patient's record. Its text is then not
copied, because that may be about its owner. Earlier copies stay until the reference changes.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final, TypeAlias

from client.bundle import objects_at
from client.fhir_json import Value, canonical
from gateway.core.errors import ReadError
from gateway.fhir.goods import as_copied, contains_use, goods_copied, goods_in, source_of_copy
from gateway.fhir.identity import to_record
from gateway.fhir.names import COPIED_GOODS, Resource, part, with_extensions
from gateway.fhir.references import references, relative
from gateway.fhir.search.extract import CODE_CHARACTERS_MAX, VALUES_MAX
from gateway.fhir.supported import DRUG_TYPES, USING_TYPES
from gateway.records.reading import Opened
from gateway.repository.context import Context
from gateway.repository.resources import as_stored, resource_of, with_drug_description
from ledger import queries
from ledger.access.decision import is_restricted
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.state import StateReader, decoded

Sources: TypeAlias = Mapping[str, tuple[bytes, int | None]]
"""The record and version of each reference to shared goods. None stands for the latest version."""

_COPIED: Final = {
    "code": "valueCodeableConcept",
    "form": "valueCodeableConcept",
    "itemCodeableConcept": "valueCodeableConcept",
    "strength": "valueRatio",
}
_GOODS_MAX: Final = VALUES_MAX + 1
"""One more than the index takes, so that a recall knows if goods are missing."""
_LEVELS_MAX: Final = 4
"""How many references in a row are followed, as from a dose to a mixture to its ingredient."""


def is_use(resource: Resource) -> bool:
    """Returns whether a recall follows the references of `resource` to drugs and devices."""
    return resource["resourceType"] in USING_TYPES or (
        "contained" in resource and contains_use(resource)
    )


def shared_sources(state: StateReader, record: bytes, resource: Resource) -> Sources:
    """Returns the shared goods that `resource` needs copies of, if it is used by the owner of
    `record`. Blocking."""
    has_used = is_use(resource)
    texts = [it for _, it in references(resource)] if has_used else [_drug_reference(resource)]
    found = {}
    for text in filter(None, dict.fromkeys(texts)):
        kind, name, version = relative(text) or ("", "", None)
        if kind not in {*DRUG_TYPES, "Device"} or not (source := to_record(name)):
            continue
        if _belongs_to_organization(state, source):
            is_shared = kind != "Device"  # A ward's equipment would be copied for every use.
        else:
            is_shared = has_used and _is_of_another_patient(state, source, owner_of(record))
        if is_shared:
            found[text] = source, int(version) if version and version.isdecimal() else None
    return found


async def with_shared_goods(
    context: Context,
    record: bytes,
    resource: Resource,
    sources: Sources,
    written: Mapping[bytes, Resource | None],
    stored: Opened | ReadError | None,
) -> Resource:
    """Returns `resource` with the copies of those `sources` that the caller can read. `written` has
    the resources of the same transaction by record, with None for those that must not be copied.
    `stored` is the version of `record` that `resource` replaces."""
    state = context.store.chain.state
    found = await _read(context, sources, written)
    drug = _drug_reference(resource)
    if drug in found and _belongs_to_organization(state, sources[drug][0]):
        resource = with_drug_description(resource, _parts(found[drug]))
    if not is_use(resource):
        return resource
    links: dict[str, Sources] = {}
    for _ in range(_LEVELS_MAX - 1):
        links |= await context.in_thread(partial(_new_links, state, record, found, links))
        wanted = {it: each[it] for each in links.values() for it in each if it not in found}
        room = max(len(sources) + VALUES_MAX - len(found), 0)
        if not (more := await _read(context, dict(islice(wanted.items(), room)), written)):
            break
        found |= more
    current = (it for source in sources for it in _copies(source, found, links))
    return await context.in_thread(partial(_with_copies, resource, sources, current, stored))


def _new_links(
    state: StateReader, record: bytes, found: Mapping[str, Resource], known: Mapping[str, Sources]
) -> dict[str, Sources]:
    return {it: shared_sources(state, record, found[it]) for it in found if it not in known}


def _copies(
    source: str, found: Mapping[str, Resource], links: Mapping[str, Sources]
) -> Iterator[Resource]:
    """Yields the goods that the reference `source` leads to, directly or through others."""
    seen = {source}
    for reference in (pending := [source]):
        resource = found.get(reference, {})
        for gtin, lot, serial in goods_in(resource):
            # The serial number of an implant identifies its patient, who may have it erased.
            number = "" if "patient" in resource else serial[:CODE_CHARACTERS_MAX]
            if gtin or lot or number:
                yield as_copied(source, (gtin, lot[:CODE_CHARACTERS_MAX], number))
        pending += [it for it in links.get(reference, ()) if it in found and it not in seen]
        seen.update(links.get(reference, ()))


def _with_copies(
    resource: Resource,
    sources: Sources,
    current: Iterator[Resource],
    stored: Opened | ReadError | None,
) -> Resource:
    kept = list[Resource]()
    if isinstance(stored, Opened) and COPIED_GOODS.encode() in stored.content:
        kept = [it for it in goods_copied(as_stored(stored)) if source_of_copy(it) in sources]
        unchanged = with_extensions(resource, COPIED_GOODS, *kept)
        if canonical(unchanged) == stored.content:
            return unchanged
    copies = list(islice(current, _GOODS_MAX))
    copies += [it for it in kept if it not in copies]
    return with_extensions(resource, COPIED_GOODS, *copies[:_GOODS_MAX])


def _drug_reference(resource: Resource) -> str:
    link = resource.get("medicationReference")
    return str(link.get("reference")) if isinstance(link, dict) else ""


def _is_of_another_patient(state: StateReader, record: bytes, user: bytes) -> bool:
    """Returns whether `record` is unrestricted, and does not belong to the person `user`."""
    if owner_of(record) == user:
        return False
    view = decoded(state)
    is_own = owner_of(record) in person_of(view, user).merged(user)
    return not is_own and not is_restricted(view, record)


def _belongs_to_organization(state: StateReader, record: bytes) -> bool:
    return queries.organization_of_owner(state, owner_of(record)) is not None


async def _read(
    context: Context, sources: Sources, written: Mapping[bytes, Resource | None]
) -> dict[str, Resource]:
    """Returns the resources of those `sources` that can be read."""
    found = {
        it: written[at] for it, (at, version) in sources.items() if at in written and not version
    }
    if others := [it for it in sources if it not in found]:
        read = await context.read_stored([sources[it] for it in others])
        # Another member's outage must not block a prescription. The web app shows the gap.
        pairs = zip(others, read, strict=True)
        found |= {it: resource_of(each) for it, each in pairs if isinstance(each, Opened)}
    return {it: each for it, each in found.items() if each}


def _parts(element: Resource) -> list[Value]:
    """Returns the nested extensions for a Medication or for one of its ingredients."""
    ingredients = (_parts(each) for _, each in objects_at(element, ("ingredient",)))
    return [
        *(part(name, **{key: element[name]}) for name, key in _COPIED.items() if name in element),
        *(part("ingredient", extension=each) for each in ingredients if each),
    ]
