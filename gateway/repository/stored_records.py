"""Looks up the stored records on which a write's category depends, or that must move with it."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from chain.exact_json import Value
from gateway.fhir.copies import (
    DOCUMENT_LINKS,
    DOCUMENT_TYPES,
    LINKED_TYPES,
    LINKS,
    DocumentName,
    has_label,
)
from gateway.fhir.identity import record_id, to_record
from gateway.fhir.outcome import problem
from gateway.fhir.planning import Step
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.extract import SECURITY_CONTEXT, extract
from gateway.index.outside_names import ClientId
from gateway.repository.addenda import NOTE, addenda_of
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.access.decision import is_restricted, target_of
from ledger.identity.links import person_of
from ledger.ids import owner_of, restricted_category
from ledger.schema.record import RECORD
from ledger.state import DecodedState

_FOLLOWERS: Final = (
    ("Binary", SECURITY_CONTEXT),
    ("Provenance", "target"),
    ("Provenance", "entity"),
    ("AuditEvent", "entity"),
)
"""The resources that are restricted along with a record that they refer to, as (resource type,
search parameter for that reference)."""


@dataclass(frozen=True, slots=True)
class StoredRecords:
    """Looks up stored records, to help choose a write's category. All methods are blocking."""

    store: ResourceStore
    state: DecodedState
    earlier: Mapping[ClientId, list[bytes]] = field(default_factory=dict)
    """Maps each new resource's (type, client-assigned id) to the deleted records that had it."""

    def category(self, record: bytes) -> bytes | None:
        target = target_of(self.state, record)
        general = self.store.writer.general_category(self.state, owner_of(record))
        return None if target is None or target.category == general else target.category

    def is_organization(self, owner: bytes) -> bool:
        return queries.organization_of_owner(self.state, owner) is not None

    def was_restricted(self, step: Step) -> bool:
        name = step.entry.request and step.entry.request.new_client_id
        earlier = self.earlier.get((step.type, name), ()) if name else ()
        return any(is_restricted(self.state, earlier_record) for earlier_record in earlier)

    def drug_codes(self, record: bytes) -> set[str]:
        entries = self.store.record_index.entries([record], "Medication").values()
        return {"|".join(code) for entry in entries for code in entry.tokens.get("code", ())}

    def is_restricted(self, record: bytes) -> bool:
        return is_restricted(self.state, record)

    def has_label(self, record: bytes) -> bool:
        if not self.is_restricted(record):
            return False
        entry = self.store.record_index.entries([record]).get(record)
        if entry is None:
            return False
        # The index has codes in lowercase, and HL7's labels are in uppercase.
        labels: list[Value] = [
            {"system": system, "code": code.upper()}
            for system, code in entry.tokens.get("_security", ())
        ]
        tags: list[Value] = [
            {"system": system, "code": code} for system, code in entry.tokens.get("_tag", ())
        ]
        configured = (
            label.rpartition("|") for label in self.store.category_rules.restricted_labels
        )
        more_labels = [f"{system}|{code.upper()}" for system, _, code in configured]
        return has_label({"meta": {"security": labels, "tag": tags}}, more_labels)

    def members(self, records: Collection[bytes]) -> dict[bytes, set[bytes]]:
        if not records:
            return {}
        found = {}
        for record, entry in self.store.record_index.entries(sorted(records)).items():
            for link in LINKS:
                if link.names_members and link.type == entry.type:
                    if link.parameter in entry.cut and not self.has_label(record):
                        text = f"the panel {record_id(record)} has too many members to index"
                        fix = "label that panel first, or in the same transaction"
                        raise problem(422, "search.partly_indexed", text, fix=fix)
                    found[record] = _named(entry, link.parameter)
        return found

    def copies(self, records: Collection[bytes], written: Mapping[bytes, Step]) -> set[bytes]:
        if not records:
            return set()
        index = self.store.record_index
        sources = index.entries(sorted(records))
        # A write may add an identifier to a document, or remove one.
        described = list(sources.items())
        for record in written.keys() & records:
            if written[record].type in DOCUMENT_TYPES:
                described.append((record, extract(written[record].resource or {})))
        notes = [(record, entry) for record, entry in described if entry.type == NOTE]
        found = set(addenda_of(self.store, self.state, notes))
        for record, entry in described:
            found.update(self._naming(entry, owner_of(record)))
        linked = {record for record, entry in sources.items() if entry.type in LINKED_TYPES}
        # In place of the references that did not fit, the index has their owners.
        for copy, entry in index.referring_to(*linked, *set(map(owner_of, linked))):
            for link in LINKS:
                if link.type != entry.type:
                    continue
                named = linked if link.parameter in entry.cut else _named(entry, link.parameter)
                if any(self.can_follow(copy, source) for source in named & linked):
                    found.add(copy)
        return found

    def documents(self, name: DocumentName, owner: bytes) -> list[bytes]:
        index = self.store.record_index
        owners = person_of(self.state, owner).ids
        return [record for named in owners for record in index.own_with_identifier(*name, named)]

    def _naming(self, document: Entry, owner: bytes) -> Iterator[bytes]:
        """Yields the documents that name a `document` of `owner` by one of its identifiers."""
        index = self.store.record_index
        for link in DOCUMENT_LINKS:
            if link.type != document.type:
                continue
            owners = person_of(self.state, owner).ids
            for system, value in document.tokens.get("identifier", ()):
                candidates = index.own_with_token(link.type, link.parameter, value, owners)
                for record, entry in index.entries(sorted(candidates)).items():
                    named = (entry.identifiers | entry.tokens).get(link.parameter, ())
                    if system and (system, value) in named:
                        yield record

    def versions(self, records: Iterable[bytes]) -> Iterator[tuple[bytes, int]]:
        """Yields (record, version) for each unrestricted version of each of `records`."""
        for record in records:
            last = queries.record(self.state, record)
            if not last:
                continue
            restricted = restricted_category(owner_of(record))
            for stored in queries.record_versions(self.state, record, last.version):
                if stored.content and stored.content.category != restricted:
                    yield record, stored.version

    def followers_of(self, records: Collection[bytes]) -> Iterator[tuple[bytes, bytes]]:
        """Yields (dependent record, record) for each stored resource that must become restricted
        along with one of `records`: a Binary whose securityContext is the record, or a Provenance
        or AuditEvent about it. If a resource has too many references to index, it is assumed to
        refer to every one of `records`."""
        owners = {
            patient_id
            for record in records
            for patient_id in person_of(self.state, owner_of(record)).ids
        }
        siblings = [sibling for owner in owners for sibling, _ in RECORD.scan(self.state, owner)]
        for kind, name in _FOLLOWERS:
            for follower, entry in self.store.record_index.entries(siblings, kind).items():
                named = {target for _, target in entry.references.get(name, ())}
                for record in records:
                    if record_id(record) in named or name in entry.cut:
                        yield follower, record

    def can_follow(self, part: bytes, record: bytes) -> bool:
        """Returns whether the record `part`, such as an attached Binary, can move to the category
        of `record`. That requires that this organization wrote `part`, that it is not deleted, and
        that both are about the same patient."""
        entry = queries.record(self.state, part)
        return (
            entry is not None
            and not entry.retracted
            and entry.organization == self.store.chain.member
            and owner_of(part) in person_of(self.state, owner_of(record)).ids
        )


def _named(entry: Entry, parameter: str) -> set[bytes]:
    """Returns the records that an indexed resource refers to in a search `parameter`."""
    named = (to_record(name) for _, name in entry.references.get(parameter, ()))
    return set(filter(None, named))
