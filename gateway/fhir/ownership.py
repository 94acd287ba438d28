"""Determines the owner of a resource: the patient that it is about, or the organization itself.

A record's id starts with its owner, and only that owner's category keys open it, so this is decided
before ids are assigned. A mistake would expose a record to the wrong patient or to every member, so
a resource with conflicting evidence is rejected. docs/reference/fhir-ownership.md describes the
rules.

The owner comes from a resource's subject. FHIR's patient compartment would also give a patient the
resources that they performed or wrote about other people. The organizations and practitioners in
one patient's bundle stay with that patient, so that one consent opens all of it. Unless they are
created conditionally, they are therefore stored once for each patient.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from client.bundle import objects_at
from gateway.fhir.bundles import Entry, Resource
from gateway.fhir.definitions import objects_in
from gateway.fhir.documents import several_patients, subject_of
from gateway.fhir.names import CATEGORY
from gateway.fhir.outcome import FhirProblem, Issue, problem
from gateway.fhir.references import (
    attachment_urls,
    conditional,
    stated_type,
    type_of,
)
from gateway.fhir.supported import TRAILS

SUBJECT_ELEMENTS: Final = ("subject", "patient", "beneficiary", "for")
"""The elements that FHIR R4 uses to identify the subject of a resource."""
PARTY_ELEMENTS: Final[Mapping[str, tuple[str, ...]]] = frozendict(
    {
        "Appointment": ("participant.actor",),
        "AppointmentResponse": ("actor",),
        "AuditEvent": ("entity.what",),
        "Binary": ("securityContext",),
        "Group": ("member.entity",),
        "List": ("entry.item",),
        "Provenance": ("target",),
        "ResearchSubject": ("individual",),
        "Schedule": ("actor",),
        "SupplyRequest": ("deliverTo",),
    }
)
"""Elements, by resource type, that name the resource's patient if they refer to a Patient."""
ADMINISTRATIVE_TYPES: Final = frozenset(
    {
        "CapabilityStatement",
        "CodeSystem",
        "DeviceDefinition",
        "Endpoint",
        "HealthcareService",
        "InsurancePlan",
        "Location",
        "Medication",
        "MedicationKnowledge",
        "Organization",
        "OrganizationAffiliation",
        "PlanDefinition",
        "Practitioner",
        "PractitionerRole",
        "Questionnaire",
        "ResearchStudy",
        "Slot",
        "StructureDefinition",
        "Substance",
        "ValueSet",
    }
)
"""Resource types that never have a patient as their subject, such as staff and places."""
SHAREABLE_TYPES: Final = ADMINISTRATIVE_TYPES | {"Device", "Group", "Schedule"}
"""The only types that can belong to an organization, whose records every member can read. All other
types need a patient."""
REVEALING_TYPES: Final = frozenset({"Device", "Medication"})
"""Resource types that can be specific to one patient without naming the patient. Such a resource
can belong to an organization only if it is tagged `public`."""
_PERSON_TYPES: Final = frozenset({"Patient", "Person", "RelatedPerson"})
PUBLIC: Final = "public"
PRIVATE: Final = "private"
"""The tag that assigns a resource of a shareable type to the patient whose resources refer to it.
Without the tag, one that is created with PUT is assumed to serve several patients."""
_PRIVATE_PLACES: Final = ("PTRES", "ACC", "WORK", "SCHOOL", "ho", "264362003")
"""The codes for a patient's residence, accident site, workplace and school (v3 RoleCode), a house
(`Location.physicalType`) and a home (SNOMED CT)."""


@dataclass(frozen=True, slots=True)
class NewPatient:
    """An owner who is a new patient, created by the bundle entry at `index`."""

    index: int


@dataclass(frozen=True, slots=True)
class KnownPatient:
    patient: bytes


@dataclass(frozen=True, slots=True)
class OwnOrganization:
    """The gateway's own organization as an owner. Every member can read its records."""


Owner = NewPatient | KnownPatient | OwnOrganization


class People(Protocol):
    """The patient lookups that are needed to decide whose record a FHIR resource is."""

    def person(self, owner: bytes) -> bytes | None:
        """Returns the patient's current pseudonym, or None if `owner` is an organization."""
        ...

    def numbered(self, system: str, value: str) -> Collection[int | bytes] | None:
        """Returns the patients who have this patient number, as bundle entry indexes or pseudonyms.
        Returns None if `system` is not configured as an issuer of patient numbers."""
        ...

    def described(self, patient: Resource, entry: Entry) -> Collection[int | bytes]:
        """Looks up `patient`, a Patient resource nested in `entry`, by its patient numbers. Returns
        the matching patients as bundle entry indexes or pseudonyms. Raises `FhirProblem` (409) if a
        number belongs to someone whose name, birth date or sex differs."""
        ...

    def duplicate_of(self, entry: Entry) -> tuple[str, bool] | None:
        """Returns (id, whether the caller may update it) for the stored Patient that `entry` would
        duplicate, or None if there is none."""
        ...


class Referent(NamedTuple):
    """The target of a reference: either a bundle entry, whose index is `entry`, or a stored record,
    whose owner ID is `stored`."""

    type: str | None
    entry: int | None = None
    stored: bytes | None = None


class PatientReference(NamedTuple):
    """A reference to a patient as written, and the FHIRPath `expression` that locates it."""

    reference: str
    expression: str


def subjects(resource: Resource) -> Iterator[PatientReference]:
    """Yields the references that may name the resource's patient, even URNs of unknown type."""
    for path, mention, _ in mentions(resource):
        text = mention.get("reference")
        if isinstance(text, str) and type_of(text) in {None, "Patient"}:
            yield PatientReference(text, f"{resource.get('resourceType')}.{path}.reference")


def mentions(resource: Resource) -> Iterator[tuple[str, Resource, bool]]:
    """Yields (path, Reference, whether it is the subject of `resource`) for each element that may
    refer to the resource's patient."""
    for path, subject in objects_at(resource, SUBJECT_ELEMENTS):
        yield path, subject, True
    parties = PARTY_ELEMENTS.get(str(resource.get("resourceType")), ())
    for path, party in objects_at(resource, parties):
        yield path, party, False
    for place, inner in objects_at(resource, ("contained",)):
        yield from ((f"{place}.{path}", mention, False) for path, mention, _ in mentions(inner))


def _contained(resource: Resource) -> Iterator[Resource]:
    """Yields the contained resources, and those in a contained Bundle or Parameters."""
    for _, inner in objects_at(resource, ("contained",)):
        yield inner
        yield from (
            nested for _, nested, element in objects_in(inner, "") if element.kind == "Resource"
        )


@dataclass(slots=True)
class _Evidence:
    """The references in one resource that indicate which patient it belongs to.

    Those in `binding`, such as its subject, determine the patient. `hints` are only checked for
    conflicts. `unclear` is true if the resource mentions an unidentified person.
    """

    binding: list[tuple[Referent, str]] = field(default_factory=list)
    hints: list[Referent] = field(default_factory=list)
    unclear: bool = False


class Ownership:
    """Determines the owners of the resources that one transaction writes."""

    def __init__(
        self,
        written: Mapping[int, Entry],
        stored: Mapping[int, bytes],
        kept: Collection[int],
        locate: Callable[[str, Entry], Referent],
        people: People,
    ) -> None:
        """Prepares to find the owners. `written` maps entry indexes to the bundle's create and
        update entries. `stored` maps entry indexes to the owner ids of existing resources. `kept`
        has the indexes of conditional creates that found a match. `locate` resolves a reference in
        an entry, and `people` looks up patients."""
        self._kept = kept
        self._persons: set[Owner | None] = set()
        """The people whom the bundle's Patients describe."""
        self._written, self._stored, self._locate, self._people = written, stored, locate, people
        self._owners = {index: self._stored_owner(owner) for index, owner in stored.items()}
        self._evidence: dict[int, _Evidence] = {}
        self._problems: dict[int, FhirProblem] = {}

    def owners(self, arriving: Collection[int]) -> dict[int, Owner]:
        """Returns each new resource's owner by entry index. `arriving` has the indexes of entries
        that create a Patient. Raises `FhirProblem` if an owner is ambiguous or would change."""
        for index in arriving:
            self._owners.setdefault(index, NewPatient(index))
        self._each(self._read, [i for i, e in self._written.items() if _type(e) != "Patient"])
        self._follow_references()
        self._follow_referrers()
        persons = {self._person(owner) for owner in self._owners.values()} - {OwnOrganization()}
        only = self._owners[min(arriving)] if arriving and len(persons) == 1 else None
        self._each(lambda index: self._guess(index, only), self._open())
        patients = (
            index for index, resource in self._written.items() if _type(resource) == "Patient"
        )
        self._persons = {self._person(self._owners[index]) for index in patients}
        self._each(self._check, [index for index in self._evidence if index in self._owners])
        if self._problems:
            found = [problem for _, problem in sorted(self._problems.items())]
            raise FhirProblem(
                found[0].status, *(issue for problem in found for issue in problem.issues)
            )
        return {index: self._owners[index] for index in self._written if index not in self._stored}

    def check_deleted(self, entry: Entry, owner: bytes) -> None:
        """Raises `FhirProblem` (409) if the conditional delete `entry` matched a resource whose
        `owner` is not one of the Patients in the bundle. Bundles without Patients and
        organization-owned resources always pass. The `owners` method must have run first."""
        person = self._person(self._stored_owner(owner))
        if self._persons and person not in {*self._persons, OwnOrganization()}:
            raise _matched_another(entry.request_expression("url"))

    def _each(self, work: Callable[[int], None], indexes: Collection[int]) -> None:
        for index in indexes:
            try:
                work(index)
            except FhirProblem as error:
                self._problems[index] = error

    def _open(self) -> list[int]:
        return [index for index in self._evidence if index not in self._owners]

    def _read(self, index: int) -> None:
        entry, evidence = self._written[index], _Evidence()
        assert entry.resource is not None, "an entry that writes must have a resource"
        if _type(entry) == "Bundle":
            evidence.binding += self._read_document(entry, entry.resource)
        for path, mention, is_subject in mentions(entry.resource):
            where = f"{entry.resource_expression}.{path}"
            found = self._mentioned(entry, mention, where)
            if self._is_personal(found):
                by = "reference" if "reference" in mention else "identifier"
                evidence.binding.append((found, f"{where}.{by}"))
            elif is_subject or found.type == "Patient":
                raise _no_patient(where)
            elif _type(entry) in TRAILS and found.type in REVEALING_TYPES:
                evidence.hints.append(found)
            elif found.type not in SHAREABLE_TYPES or _type(entry) == "Binary":
                evidence.unclear |= not _is_local(mention)
        self._read_nested(entry, entry.resource, evidence)
        if not evidence.binding:
            self._read_references(entry, entry.resource, evidence)
        self._evidence[index] = evidence

    def _read_document(self, entry: Entry, bundle: Resource) -> Iterator[tuple[Referent, str]]:
        where = entry.resource_expression
        patient, named = subject_of(bundle, where, mentions, self._is_numbered)
        numbered = [
            referents for mention in named if (referents := self._numbered(mention)) is not None
        ]
        found = [referent for referents in numbered for referent in referents.values()]
        found += map(_holder, self._people.described(patient, entry))
        if not found or not all(numbered):
            cause = "the document's subject has no patient number that is known on this server"
            fix = "create the Patient first, and give the document's Patient the same number"
            raise problem(412, "reference.not_identifying", cause, where, fix=fix)
        if not patient:  # The subject may also have the id of a Patient on this server.
            located = (self._locate(str(mention.get("reference")), entry) for mention in named)
            found += (referent for referent in located if referent.stored is not None)
        return ((referent, where) for referent in found)

    def _read_nested(self, entry: Entry, resource: Resource, evidence: _Evidence) -> None:
        """Looks inside each Bundle or Parameters that `resource` contains, and adds the known
        patients mentioned there to `evidence`, the clues to the resource's owner. Unresolvable
        references are ignored, because they may point within such a Bundle."""
        if "contained" not in resource:
            return
        direct = {id(contained) for _, contained in objects_at(resource, ("contained",))}
        for inner in _contained(resource):
            if id(inner) in direct:
                continue
            found = [*map(_holder, self._people.described(inner, entry))]
            named = [mention for _, mention, _ in mentions(inner)]
            evidence.unclear |= any(
                stated_type(mention) not in SHAREABLE_TYPES for mention in named
            )
            named += (
                nested for _, nested, _ in objects_in(inner, "") if stated_type(nested) == "Patient"
            )
            for mention in named:
                located = self._locate(str(mention.get("reference")), entry)
                if located.stored and self._is_personal(located):
                    found.append(located)
                found += (self._numbered(mention) or {}).values()
            where = f"{entry.resource_expression}.contained"
            evidence.binding += ((referent, where) for referent in found)

    def _read_references(self, entry: Entry, resource: Resource, evidence: _Evidence) -> None:
        for path, text in entry.references:
            found = self._locate(text, entry)
            if found.type in ADMINISTRATIVE_TYPES or text.startswith("#"):
                continue
            if found.entry is None and found.stored is None:
                evidence.unclear |= found.type not in SHAREABLE_TYPES
            elif found.type != "Patient" and self._is_personal(found):
                evidence.binding.append((found, f"{entry.resource_expression}.{path}"))
            else:
                # Only a hint: the performer may be a parent, and a pump serves many patients.
                evidence.hints.append(found)
        evidence.unclear |= any(
            contained["resourceType"] in _PERSON_TYPES for contained in _contained(resource)
        )

    def _mentioned(self, entry: Entry, mention: Resource, where: str) -> Referent:
        """Returns the bundle entry or stored record that the Reference `mention` in `entry` points
        to, using both its URL and its identifier. `where` is its FHIRPath, for errors."""
        text, kind = mention.get("reference"), mention.get("type")
        found = Referent(kind if isinstance(kind, str) else None)
        if isinstance(text, str):
            found = self._locate(text, entry)
        numbered = self._numbered(mention) if found.type in {None, "Patient"} else None
        if self._is_personal(found):
            if numbered and self._person(self._owner(found)) not in numbered:
                cause = "the reference and the identifier name different patients"
                raise problem(409, "patient.another_person", cause, f"{where}.identifier")
            return found
        if isinstance(text, str) and text.startswith("#"):
            return found
        if numbered is not None:
            if len(numbered) != 1:
                cause = "this patient number does not match exactly one patient"
                fix = "create the Patient first, or refer to it by id"
                raise problem(412, "reference.not_identifying", cause, where, fix=fix)
            return next(iter(numbered.values()))
        if found.type == "Patient" and text is not None:
            cause = "the Patient does not exist on this server"
            fix = "create the Patient first, or send it in the same transaction"
            where = f"{where}.reference"
            raise problem(400, "reference.unknown", cause, where, code="not-found", fix=fix)
        if found.type is None and str(text).startswith(("urn:uuid:", "urn:oid:")):
            cause, where = "no entry has this fullUrl", f"{where}.reference"
            raise problem(400, "bundle.unresolved_reference", cause, where, code="not-found")
        return found

    def _numbered(self, mention: Resource) -> dict[Owner | None, Referent] | None:
        """Returns the patients who have the patient number in the Reference `mention`, or None if
        its identifier is missing or is not a patient number."""
        match mention.get("identifier"):
            case {"system": str(system), "value": str(value)}:
                holders = self._people.numbered(system, value)
            case _:
                holders = None
        if holders is None:
            return None
        return {self._person(self._owner(referent)): referent for referent in map(_holder, holders)}

    def _follow_references(self) -> None:
        """Gives each ownerless resource the owner of a record that it is about, such as its subject
        or its Encounter, following chains of such references."""
        waiting: defaultdict[int | None, list[int]] = defaultdict(list)
        ready = self._open()
        for index in ready:
            for found, _ in self._evidence[index].binding:
                waiting[found.entry].append(index)
        while ready:
            index = ready.pop()
            if index in self._owners:
                continue
            owners = (self._owner(found) for found, _ in self._evidence[index].binding)
            if (owner := next(filter(None, owners), None)) is not None:
                self._owners[index] = owner
                ready += waiting.pop(index, ())

    def _follow_referrers(self) -> None:
        """Assigns each resource without an owner to the one patient whose resources refer to it."""
        wanting = {
            index
            for index in self._open()
            if (
                _type(self._written[index]) not in SHAREABLE_TYPES
                or is_revealing(self._written[index].resource or {})
            )
            and not _is_shared(self._written[index])
            and not self._evidence[index].unclear
        }
        if not wanting:
            return
        referrers: defaultdict[int | None, dict[Owner | None, Owner]] = defaultdict(dict)
        for index, entry in self._written.items():
            owner = self._owners.get(index)
            if isinstance(owner, NewPatient | KnownPatient):
                literal = (text for _, text in entry.references)
                for text in (*literal, *attachment_urls(entry.resource)):
                    referrers[self._locate(text, entry).entry][self._person(owner)] = owner
        for index in wanting:
            if len(referrers[index]) == 1:
                (self._owners[index],) = referrers[index].values()
        self._follow_references()

    def _guess(self, index: int, only: Owner | None) -> None:
        """Picks an owner for the bundle entry at `index`, which names no patient. The first choice
        is `only`, the bundle's patient if it has exactly one. The second is the organization, if it
        may own resources of this type. A PUT or conditional create of such a type skips the first
        choice, unless it is tagged `private`."""
        entry = self._written[index]
        if self._evidence[index].unclear:
            raise _no_patient(entry.resource_expression)
        if only is not None and not _is_shared(entry):
            self._owners[index] = only
        elif _type(entry) in SHAREABLE_TYPES:
            self._owners[index] = OwnOrganization()
        else:
            raise _no_patient(entry.resource_expression)

    def _check(self, index: int) -> None:
        evidence, person = self._evidence[index], self._person(self._owners[index])
        here, is_update = self._written[index].resource_expression, index in self._stored
        for found, where in evidence.binding:
            if self._person(self._owner(found)) not in {person, None}:
                if index in self._kept:
                    raise _matched_another(where)
                raise _owner_changed(where) if is_update else several_patients(where)
        if person != OwnOrganization() and _type(self._written[index]) not in ADMINISTRATIVE_TYPES:
            self._check_matches(index, person)
        if index in self._kept:
            return
        hinted = {self._person(self._owner(hint)) for hint in evidence.hints}
        others = hinted - {person, None, OwnOrganization()}
        if others and (not is_update or _type(self._written[index]) in TRAILS):
            raise several_patients(here) if evidence.binding else _no_patient(here)
        if is_update and person == OwnOrganization() and (others or evidence.unclear):
            raise _owner_changed(here)
        if person == OwnOrganization():
            self._check_shareable(self._written[index], is_update=is_update)

    def _check_shareable(self, entry: Entry, *, is_update: bool) -> None:
        """Raises `FhirProblem` (400) unless every member may read the resource in `entry`."""
        resource, here = entry.resource or {}, entry.resource_expression
        self._check_names_nobody(resource, here)
        for path, text in entry.references:
            # The id of a patient's record starts with their pseudonym.
            if isinstance(self._owner(self._locate(text, entry)), NewPatient | KnownPatient):
                raise _no_patient(f"{here}.{path}")
        # An import tags a resource PRIVATE if one patient uses it, but it may already be public.
        stays_public = is_update and has_tag(resource, PRIVATE) and not describes_person(resource)
        if is_revealing(resource) and not (has_tag(resource, PUBLIC) or stays_public):
            cause = "every member could read this resource, which may describe one patient"
            fix = f"send it with its patient's resources, or add the meta.tag {CATEGORY}|{PUBLIC}"
            raise problem(400, "record.not_public", cause, here, code="business-rule", fix=fix)
        if not describes_person(resource):  # Otherwise, its author has tagged a home as public.
            _check_no_home_contact(resource, here)

    def _check_names_nobody(self, resource: Resource, where: str) -> None:
        """Raises `FhirProblem` if `resource`, which every member can read, points to a patient or
        their data. Checks each reference's type and identifier, even in extensions."""
        for path, child, element in objects_in(resource, where):
            if element.name == "valueIdentifier" and self._is_numbered({"identifier": child}):
                raise _no_patient(path)
            if element.kind != "Reference" or (kind := stated_type(child)) in SHAREABLE_TYPES:
                continue
            may_be_patient = "Patient" in (element.targets or ("Patient",))
            is_patient = kind == "Patient" or element.targets == ("Patient",)
            is_typed = is_patient or (kind is not None and not _is_local(child))
            if is_typed or (may_be_patient and self._is_numbered(child)):
                raise _no_patient(path)

    def _is_numbered(self, mention: Resource) -> bool:
        return self._numbered(mention) is not None

    def _check_matches(self, index: int, person: Owner | None) -> None:
        """Raises `FhirProblem` (409) if a search has matched the wrong patient's resource. `person`
        owns the resource in bundle entry `index`. If only a search ties that entry to `person`,
        they must be one of the bundle's Patients, if it has any. The entry's conditional references
        may not match another patient's records. References by id are not checked."""
        entry = self._written[index]
        if self._is_bare_match(index) and self._persons and person not in self._persons:
            raise _matched_another(entry.resource_expression)
        for path, text in entry.references:
            is_conditional = conditional(text) is not None
            if not is_conditional and not self._stored:
                continue  # No search can have selected the target.
            found = self._locate(text, entry)
            is_match = is_conditional or self._is_bare_match(found.entry)
            owner = self._person(self._owner(found)) if is_match else None
            is_personal = found.type != "Patient" and found.type not in ADMINISTRATIVE_TYPES
            if is_personal and owner not in {person, None, OwnOrganization()}:
                raise _matched_another(f"{entry.resource_expression}.{path}")

    def _is_bare_match(self, index: int | None) -> bool:
        """Returns whether the bundle entry at `index` selected a stored resource by a search,
        without itself saying which patient the resource is about."""
        if index not in self._stored or index not in self._evidence:
            return False
        request = self._written[index].request
        assert request is not None, "a validated bundle entry must have a request"
        is_conditional = bool(request.if_none_exist or request.query)
        return request.matched or (is_conditional and not self._evidence[index].binding)

    def _is_personal(self, found: Referent) -> bool:
        """Returns whether a reference's target is a Patient, or a resource about one."""
        present = found.entry is not None or isinstance(self._owner(found), KnownPatient)
        return present and found.type not in SHAREABLE_TYPES

    def _owner(self, found: Referent) -> Owner | None:
        if found.entry is not None:
            return self._owners.get(found.entry)
        return None if found.stored is None else self._stored_owner(found.stored)

    def _stored_owner(self, owner: bytes) -> Owner:
        return OwnOrganization() if self._people.person(owner) is None else KnownPatient(owner)

    def _person(self, owner: Owner | None) -> Owner | None:
        """Returns `owner` with a patient's current pseudonym, so merged patients compare equal."""
        if isinstance(owner, KnownPatient):
            return KnownPatient(self._people.person(owner.patient) or owner.patient)
        return owner


def _holder(patient: int | bytes) -> Referent:
    return (
        Referent("Patient", patient)
        if isinstance(patient, int)
        else Referent("Patient", None, patient)
    )


def _type(entry: Entry) -> str:
    return str((entry.resource or {}).get("resourceType"))


def _is_local(mention: Resource) -> bool:
    """Returns whether a Reference starts with `#`, and so points within its own resource."""
    return str(mention.get("reference")).startswith("#")


def is_revealing(resource: Resource) -> bool:
    """Returns whether `resource` can reveal something about a patient without referring to one, so
    that an organization can own it only if it is tagged `public`."""
    kinds = {str(part.get("resourceType")) for part in (resource, *_contained(resource))}
    return bool(kinds & REVEALING_TYPES) or has_tag(resource, PRIVATE) or describes_person(resource)


def describes_person(resource: Resource) -> bool:
    """Returns whether `resource` is or contains what may be someone's home, or a comment on their
    booking. Unlike a drug, these stay personal even if several patients refer to them."""
    for part in (resource, *_contained(resource)):
        match part:
            case {"resourceType": "Location"} if _may_be_home(part):
                return True
            case {"resourceType": "Slot", "status": "busy" | "busy-tentative", "comment": _}:
                return True
    return False


def _check_no_home_contact(resource: Resource, where: str) -> None:
    """Raises `FhirProblem` (400) if `resource`, which every member can read, has a home address or
    phone number, even in an extension or a contained resource."""
    for path, value, element in objects_in(resource, where):
        if element.kind in {"Address", "ContactPoint"} and value.get("use") == "home":
            cause = "every member could read this home address or contact"
            fix = "remove it, or set its use to work if it is the person's place of work"
            raise problem(400, "record.not_public", cause, path, code="business-rule", fix=fix)


def is_facility(location: Resource) -> bool:
    """Returns whether a Location says that an organization runs it, that it is part of another
    Location, or that it stands for a kind of place."""
    return "managingOrganization" in location or "partOf" in location or _is_generic(location)


def _is_generic(location: Resource) -> bool:
    return location.get("mode") == "kind" and not _has_contact_details(location)


def _has_contact_details(location: Resource) -> bool:
    return any(name in location for name in ("address", "position", "telecom"))


def _may_be_home(location: Resource) -> bool:
    codings = objects_at(location, ("type.coding", "physicalType.coding"))
    if any(coding.get("code") in _PRIVATE_PLACES for _, coding in codings):
        return not _is_generic(location)
    if any(
        contact.get("use") == "home" for _, contact in objects_at(location, ("address", "telecom"))
    ):
        return True
    return _has_contact_details(location) and not is_facility(location)


def has_tag(resource: Resource, code: str) -> bool:
    """Returns whether `meta.tag` of `resource` has `code` in the code system for categories."""
    tags = objects_at(resource, ("meta.tag",))
    return any((tag.get("system"), tag.get("code")) == (CATEGORY, code) for _, tag in tags)


def _is_shared(entry: Entry) -> bool:
    """Returns whether a bundle entry is a PUT or conditional create of a type that an organization
    can own, and so may match a resource that is used for several patients."""
    request = entry.request
    assert request is not None, "a validated bundle entry must have a request"
    findable = request.if_none_exist is not None or request.method == "PUT"
    is_private = has_tag(entry.resource or {}, PRIVATE)
    return findable and _type(entry) in SHAREABLE_TYPES and not is_private


def _no_patient(where: str) -> FhirProblem:
    cause = "cannot determine which patient on this server the resource is about"
    fix = "set the resource's subject to the Patient, by id or by patient number"
    return FhirProblem(400, Issue("business-rule", "bundle.no_patient", cause, (where,), fix))


def _matched_another(where: str) -> FhirProblem:
    cause = "the condition matches a resource that does not belong to this patient"
    fix = "add the patient to the condition, or use an identifier that is not reused"
    return problem(409, "patient.another_person", cause, where, fix=fix)


def _owner_changed(where: str) -> FhirProblem:
    cause = "an update cannot change which patient or organization a resource belongs to"
    fix = "create a new resource for this patient"
    return problem(422, "record.owner_changed", cause, where, code="business-rule", fix=fix)
