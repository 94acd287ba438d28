"""Converts decrypted records to FHIR resources with the server's id, version and timestamp.

A CarePlan includes the patient's response from the ledger. Only a reader who can decrypt the plan
can work out which response belongs to it.
"""

from dataclasses import dataclass
from typing import Final, Literal

from chain.errors import InvalidMessage
from chain.exact_json import Value, canonical, parse
from client.bundle import objects_at
from client.crypto.content import content_id_of, reference_of
from client.displays import hide_displays
from gateway.core.contents import WHOLE_BYTES_MAX
from gateway.core.errors import Unreadable
from gateway.fhir.careplans import (
    Proposal,
    citations,
    is_same_plan,
    with_answer,
    with_citation,
    with_status,
    without_ledger_extensions,
)
from gateway.fhir.identity import record_id
from gateway.fhir.meta import with_server_elements
from gateway.fhir.names import SHARED_DRUG, Member, Party, Principal, Resource, part, source_of
from gateway.fhir.narrative import sanitize
from gateway.fhir.patient_links import with_links
from gateway.records.decrypting import Opened
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.access import patient_queries
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.records import careplans
from ledger.records.scopes import scope_of
from ledger.schema.care import CARE_PLAN
from ledger.state import StateReader, decoded

_Kind = Literal["clinician", "patient", "proxy", "device", "service", "other"]
_KINDS: Final[dict[str, _Kind]] = {
    "clinician": "clinician",
    "patient": "patient",
    "proxy": "proxy",
    "device": "device",
    "service": "service",
    "app": "service",
}


@dataclass(frozen=True, slots=True, repr=False)
class FoundVersion:
    """A version of a resource that the caller may see."""

    resource: Resource
    version: int
    updated_ms: int


class Parties:
    """Looks up the members and principals that resources refer to, and caches the results."""

    def __init__(self, state: StateReader) -> None:
        self._state = state
        self._known: dict[bytes, Party] = {}

    def party(self, named: bytes) -> Party:
        if named not in self._known:
            member = queries.organization_of_owner(self._state, named)
            if member is not None:
                self._known[named] = self.member(member)
            else:
                found = queries.principal(self._state, named)
                kind = "other" if found is None else _KINDS.get(found.kind, "other")
                self._known[named] = Principal(named, kind)
        return self._known[named]

    def member(self, member: str) -> Member:
        found = queries.organization(self._state, member)
        return Member(member, "" if found is None else found.name)


def with_drug_description(resource: Resource, parts: list[Value]) -> Resource:
    """Returns `resource` with the nested extensions `parts` as the description of its shared
    Medication (see `shared_drugs`). An empty list removes the description."""
    link, described = resource.get("medicationReference"), part(SHARED_DRUG, extension=parts)
    if not isinstance(link, dict):
        return resource
    kept: list[Value] = [
        extension
        for _, extension in objects_at(link, ("extension",))
        if extension.get("url") != described["url"]
    ]
    renewed = {name: value for name, value in link.items() if name != "extension"}
    if kept or parts:
        renewed["extension"] = [*kept, described] if parts else kept
    return resource | {"medicationReference": renewed or link}


def resource_of(opened: Opened, *, describes_drug: bool = False) -> Resource:
    """Parses a decrypted record, hides the displays that its reader may not see, and sanitizes its
    narrative. Blocking. Raises `Unreadable` if not FHIR.
    `describes_drug` keeps the description of a shared Medication, which not every scope covers."""
    try:
        value = parse(opened.content, bytes_max=WHOLE_BYTES_MAX)
    except InvalidMessage as error:
        raise Unreadable(error.code) from None
    if not isinstance(value, dict) or not isinstance(value.get("resourceType"), str):
        raise Unreadable("fhir.not_a_resource")
    hide_displays(value, opened.hides_display)
    # The name "div" can also be written with escapes such as \u0064.
    if b'"div"' in opened.content or b"\\u" in opened.content:
        value = {name: sanitize(member) for name, member in value.items()}
    if not describes_drug:
        value = with_drug_description(value, [])
    entry = opened.entry
    source = source_of(entry.organization, entry.actor)
    return with_server_elements(
        value, record_id(opened.record), entry.version, entry.timestamp_ms, source
    )


def to_response_resource(
    store: ResourceStore, opened: Opened, *, describes_drug: bool = False
) -> Resource:
    """Parses a decrypted record and adds ledger data: the patient's response to a CarePlan, or a
    Patient's links to other pseudonyms. Does blocking I/O."""
    resource = resource_of(opened, describes_drug=describes_drug)
    if resource["resourceType"] == "Patient":
        ledger = decoded(store.chain.state)
        owner = owner_of(opened.record)
        person = person_of(ledger, owner)
        others = (
            patient_id
            for patient_id in person.ids
            if patient_id != owner and not scope_of(ledger, patient_id).erased
        )
        return with_links(resource, person, owner, others)
    if resource["resourceType"] != "CarePlan":
        return resource
    if (found := _proposal(store, opened, resource)) is None:
        # An author with custom software could have sealed a forged response into the plan.
        return without_ledger_extensions(resource)
    parties, answered_by = Parties(store.chain.state), found.entry.answered_by
    by = None if answered_by is None else parties.party(answered_by)
    return with_answer(resource, found, by)


def _proposal(store: ResourceStore, opened: Opened, resource: Resource) -> Proposal | None:
    """Looks up a CarePlan on the ledger. `opened` is its decrypted record, and `resource` that
    record's parsed content. If the CarePlan was proposed more than once, the proposal with the
    patient's latest response is returned. It is replaced once its author has revised them all."""
    patient, proposals = owner_of(opened.record), []
    are_revised = []
    with store.chain.snapshot() as state:
        if not CARE_PLAN.page(state, patient, 1):
            return None
        named, carried = document_reference(store, opened), citations(resource)
        # Do not stop early. A clinician chooses a plan's ID and can cite any hash, so they could
        # hide the patient's response behind other proposals or revisions.
        for plan, current in CARE_PLAN.scan(state, patient):
            is_author = current.organization == opened.entry.organization
            versions = patient_queries.care_plan_versions(state, plan, current.version)
            for entry in reversed(versions):
                if entry.document != named and not (is_author and entry.document.hex() in carried):
                    continue
                proposals.append((plan, careplans.as_of(state, entry, store.chain.next_block_ms())))
                if is_author:
                    are_revised.append(entry.version < current.version)
    if not proposals:
        return None
    plan, entry = max(proposals, key=lambda proposal: proposal[1].answered_ms or 0)
    return Proposal(plan, entry, is_replaced=bool(are_revised) and all(are_revised))


def still_cited(store: ResourceStore, opened: Opened, content: bytes) -> bytes:
    """Returns the JSON to store when the record `opened` is updated to `content`. Blocking.

    The ledger ties a patient's response to a CarePlan to the hash of one version. If the update
    changes only the plan's metadata, that hash is added to the JSON, so the response still applies.
    """
    if b"CarePlan" not in opened.content:
        return content
    try:
        stored, new = parse(opened.content), parse(content)
    except InvalidMessage:
        return content
    if not (isinstance(stored, dict) and isinstance(new, dict)):
        return content
    if (found := _proposal(store, opened, stored)) is None:
        return content
    # A client sends back the status that it read, which must not outlast the patient's response.
    if "status" in stored and is_same_plan(with_status(stored, found), new):
        new["status"] = stored["status"]
    if not is_same_plan(stored, new):
        return content
    return canonical(with_citation(new, found.entry.document))


def with_hidden_displays(stored: Opened, content: bytes) -> bytes:
    """Returns the update `content` of the record `stored` with what was hidden from its writer,
    unless they have changed one of the top-level elements that it belongs in. Blocking."""
    whole, shown, new = parse(stored.content), parse(stored.content), parse(content)
    hide_displays(shown, stored.hides_display)
    if not (isinstance(whole, dict) and isinstance(shown, dict) and isinstance(new, dict)):
        return content
    hidden = {name: whole[name] for name in whole if whole[name] != shown[name]}
    # Restore all or nothing, because a narrative without its display would no longer be withheld.
    is_unchanged = all(new.get(name) == shown[name] for name in hidden)
    return canonical(new | hidden) if is_unchanged else content


def document_reference(store: ResourceStore, opened: Opened) -> bytes | None:
    """Returns the keyed hash by which the ledger's care plan entries refer to this record version,
    or None if the record's key is unavailable."""
    if (key := store.keyring.search(opened.name)) is None:
        return None
    chain_id = store.chain.network.chain_id
    content_id = content_id_of(key, chain_id, opened.record, opened.entry.version)
    return reference_of(opened.header, content_id, key)


def url_of(base: str, resource: Resource) -> str:
    return f"{base}/{resource['resourceType']}/{resource['id']}"
