"""Finds the records that a restriction covers because they repeat a record or are a part of it.

Only the references in `LINKS` count. Following others would hide, say, the prescription for a
restricted diagnosis, and no restriction can be lifted.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from client.bundle import objects_at
from client.labels import is_labeled
from gateway.fhir.identity import to_record
from gateway.fhir.meta import labeled
from gateway.fhir.names import CATEGORY, Resource
from gateway.fhir.planning import Step
from gateway.fhir.references import relative
from ledger.ids import owner_of


class Link(NamedTuple):
    """An element, with its search parameter, in which a resource names records that it may repeat.
    The resource is restricted if one of them is. If they are its members, a label on the resource
    restricts them too."""

    type: str
    element: str
    parameter: str
    names_members: bool = False


LINKS: Final = (
    Link("DocumentReference", "relatesTo.target", "relatesto"),
    Link("Composition", "relatesTo.targetReference", "related-ref"),
    Link("Observation", "derivedFrom", "derived-from"),
    Link("Observation", "hasMember", "has-member", names_members=True),
    Link("DiagnosticReport", "result", "result", names_members=True),
)
LINKED_TYPES: Final = frozenset(link.type for link in LINKS).union(
    ("ImagingStudy", "Media", "MolecularSequence", "QuestionnaireResponse")
)
"""The resource types at either end of a link."""
DOCUMENT_LINKS: Final = (
    Link("DocumentReference", "relatesTo.target.identifier", "relatesto"),
    Link("Composition", "relatesTo.targetIdentifier", "related-id"),
)
"""The links in which a document names another of its type by an identifier."""
DOCUMENT_TYPES: Final = frozenset(link.type for link in DOCUMENT_LINKS)
DocumentName = tuple[str, str, str]
"""A document's (resource type, identifier system, identifier value)."""


class StoredLinks(Protocol):
    """The lookups in stored records that are needed to follow links."""

    def is_restricted(self, record: bytes) -> bool: ...

    def has_label(self, record: bytes) -> bool:
        """Returns whether the stored version of `record` has a restricting label of its own."""
        ...

    def members(self, records: Collection[bytes]) -> dict[bytes, set[bytes]]:
        """Maps each stored report or panel among `records` to its members."""
        ...

    def copies(self, records: Collection[bytes], written: Mapping[bytes, Step]) -> set[bytes]:
        """Returns the stored records that may repeat one of `records`."""
        ...

    def documents(self, name: DocumentName, owner: bytes) -> list[bytes]:
        """Returns the stored documents called `name` about the same person as `owner`."""
        ...

    def can_follow(self, part: bytes, record: bytes) -> bool:
        """Returns whether the stored `part` can move to the category of `record`."""
        ...


def has_label(resource: Resource, more_labels: Collection[str]) -> bool:
    """Returns whether `resource` has a restricting label, or the tag of the restricted category.
    `more_labels` lists further restricting labels, as `system|code`."""
    for _, tag in objects_at(resource, ("meta.tag",)):
        if (tag.get("system"), tag.get("code")) == (CATEGORY, "restricted"):
            return True
    return is_labeled(resource, more_labels)


def records_at(resource: Resource | None, element: str) -> Iterator[bytes]:
    """Yields the ids of the local non-Patient records that `element` of `resource` refers to."""
    for _, reference in objects_at(resource or {}, (element,)):
        local = relative(str(reference.get("reference")))
        if local is not None and local[0] != "Patient" and (record := to_record(local[1])):
            yield record


def has_links(resource: Resource) -> bool:
    kind = resource.get("resourceType")
    elements = tuple(link.element for link in LINKS if link.type == kind)
    return any(objects_at(resource, elements))


def is_report_or_panel(resource: Resource) -> bool:
    return resource.get("resourceType") == "DiagnosticReport" or "hasMember" in resource


def with_own_labels(
    written: Mapping[bytes, Step], more_labels: Collection[str], stored: StoredLinks
) -> dict[bytes, Step]:
    """Returns `written` with a label on each report or panel whose Bundle, stored version or own
    report has one. Without it, the members that a later update adds would not be restricted."""

    def needs_label(step: Step) -> bool:
        resource = step.resource or {}
        return is_report_or_panel(resource) and not has_label(resource, more_labels)

    steps = dict(written)
    for record, step in written.items():
        if needs_label(step):
            was_labeled = step.action == "update" and stored.has_label(record)
            if was_labeled or is_labeled(step.entry.bundle_meta, more_labels):
                steps[record] = _with_label(step)
    for member in members_of_labeled(steps, more_labels, stored):
        if member in steps and needs_label(steps[member]):
            steps[member] = _with_label(steps[member])
    return steps


def members_of_labeled(
    written: Mapping[bytes, Step], more_labels: Collection[str], stored: StoredLinks
) -> set[bytes]:
    """Returns the members of the `written` reports and panels that have a label of their own,
    including the members of panels among them."""
    holders = {
        record
        for record, step in written.items()
        if step.resource
        and is_report_or_panel(step.resource)
        and has_label(step.resource, more_labels)
    }
    found: set[bytes] = set()
    while holders:
        named = stored.members(holders - written.keys())
        for holder in holders & written.keys():
            named[holder] = set(_named(written[holder], members_only=True))
        members = {
            member
            for holder, theirs in named.items()
            for member in theirs
            if member in written or stored.can_follow(member, holder)
        }
        holders = members - found
        found |= members
    return found


def with_copies(
    hidden: Collection[bytes], written: Mapping[bytes, Step], stored: StoredLinks
) -> set[bytes]:
    """Returns the restricted records `hidden`, the `written` records that name a restricted one,
    and all records that repeat one of those, directly or not."""
    pending = set(hidden)
    written_copies: defaultdict[bytes, set[bytes]] = defaultdict(set)
    for record, source in _sources(written, stored):
        written_copies[source].add(record)
        if stored.is_restricted(source):
            pending.add(record)
    # Nothing stored can name a new record, except by a document's identifier.
    unnamed = {
        record
        for record, step in written.items()
        if step.action == "create" and step.type not in DOCUMENT_TYPES
    }
    found: set[bytes] = set()
    while pending:
        found |= pending
        copies = stored.copies(pending - unnamed, written)
        copies.update(*(written_copies[source] for source in pending))
        pending = copies - found
    return found


def _sources(written: Mapping[bytes, Step], stored: StoredLinks) -> Iterator[tuple[bytes, bytes]]:
    """Yields each `written` record with each record that it may repeat."""
    for record, step in written.items():
        yield from ((record, source) for source in _named(step))
    for link in DOCUMENT_LINKS:
        documents = {record: step for record, step in written.items() if step.type == link.type}
        called: defaultdict[DocumentName, list[bytes]] = defaultdict(list)
        for record, step in documents.items():
            for name in _names_at(step, "masterIdentifier", "identifier"):
                called[name].append(record)
        for record, step in documents.items():
            for name in _names_at(step, link.element):
                sources = (*called[name], *stored.documents(name, owner_of(record)))
                yield from ((record, source) for source in sources)


def _names_at(document: Step, *elements: str) -> Iterator[DocumentName]:
    for _, identifier in objects_at(document.resource or {}, elements):
        match identifier:
            case {"system": str(system), "value": str(value)}:
                yield document.type, system, value


def _named(step: Step, *, members_only: bool = False) -> Iterator[bytes]:
    for link in LINKS:
        if link.type == step.type and (link.names_members or not members_only):
            yield from records_at(step.resource, link.element)


def _with_label(step: Step) -> Step:
    return replace(step, resource=labeled(step.resource or {}))
