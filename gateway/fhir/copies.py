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


class StoredLinks(Protocol):
    """The lookups in stored records that are needed to follow `LINKS`. Only records that this
    organization can move to another category are returned."""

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
    return any(any(objects_at(resource, (link.element,))) for link in _links_of(resource))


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
    for record, step in written.items():
        for source in _named(step):
            written_copies[source].add(record)
            if stored.is_restricted(source):
                pending.add(record)
    created = {record for record, step in written.items() if step.action == "create"}
    found: set[bytes] = set()
    while pending:
        found |= pending
        copies = stored.copies(pending - created, written)
        copies.update(*(written_copies[source] for source in pending))
        pending = copies - found
    return found


def _links_of(resource: Resource) -> list[Link]:
    return [link for link in LINKS if link.type == resource.get("resourceType")]


def _named(step: Step, *, members_only: bool = False) -> Iterator[bytes]:
    for link in _links_of(step.resource or {}):
        if link.names_members or not members_only:
            yield from records_at(step.resource, link.element)


def _with_label(step: Step) -> Step:
    return replace(step, resource=labeled(step.resource or {}))
