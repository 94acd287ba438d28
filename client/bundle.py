"""Parses a FHIR bundle or single resource exported by a hospital's own system.

Clinical content is not validated and never appears in errors, which only point to a position such
as `entry[3].resource.id`.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from types import MappingProxyType
from typing import Final

from chain.errors import InvalidMessage
from client.fhir_json import Value, below, canonical, parse

ENTRIES_MAX: Final = 512
RESOURCE_BYTES_MAX: Final = 8 << 20

_BUNDLE_TYPES: Final = ("transaction", "collection")
"""The accepted Bundle types. A batch is excluded because it is not stored atomically."""
_METHODS: Final = ("POST", "PUT")
_TYPE_NAME: Final = re.compile(r"[A-Z][A-Za-z]{1,63}\Z")
_ID: Final = re.compile(r"[A-Za-z0-9\-.]{1,64}\Z")
"""Matches a valid FHIR resource ID (FHIR R4 §2.24.0.1)."""
SUBJECT_ELEMENTS: Final = ("subject", "patient", "beneficiary", "for")
"""The elements that FHIR R4 uses to identify the subject of a resource."""
PARTY_ELEMENTS: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {
        "Appointment": ("participant.actor",),
        "Binary": ("securityContext",),
        "Group": ("member.entity",),
        "List": ("entry.item",),
    }
)
"""Elements, by resource type, that name the resource's patient if they refer to a Patient."""
_RELATIVE: Final = re.compile(
    r"(Patient/[A-Za-z0-9\-.]{1,64})(?:/_history/[A-Za-z0-9\-.]{1,64})?\Z"
)
_CONDITIONAL: Final = "Patient?identifier="
_PSEUDONYM: Final = re.compile(r"Patient/([0-9a-f]{32})(?:[0-9a-f]{32})?\Z")
"""Matches a Patient reference whose ID is a pseudonym, or a record ID that starts with one."""
_DISTINGUISHING: Final = ("resourceType", "identifier", "name", "gender", "birthDate")
_ONE_PATIENT: Final = "a file may contain only one patient; split it into one file per patient"
ADMINISTRATIVE_TYPES: Final = frozenset(
    {
        "CapabilityStatement",
        "CodeSystem",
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
        "StructureDefinition",
        "Substance",
        "ValueSet",
    }
)
"""Resource types that never describe a patient. Only these can be stored as organization-owned
records, because every member can read those. All other types need a patient."""
_RECORD_NUMBER: Final[Value] = {
    "coding": [{"system": "http://terminology.hl7.org/CodeSystem/v2-0203", "code": "MR"}]
}


@dataclass(frozen=True, slots=True, repr=False)
class Resource:
    """One resource of a FHIR file. `content` is its canonical JSON and `pointer` its position."""

    type: str
    id: str | None
    full_url: str | None
    value: dict[str, Value]
    content: bytes
    pointer: str

    def content_for(self, patient: bytes) -> bytes:
        """Returns the resource's JSON, with `Patient?identifier=` references set to the
        pseudonym."""
        reference = f"Patient/{patient.hex()}"
        members = {
            name: _referring(value, reference) if name in SUBJECT_ELEMENTS else value
            for name, value in self.value.items()
        }
        return self.content if members == self.value else canonical(members)

    def __repr__(self) -> str:
        return f"Resource({self.pointer or 'file'})"


@dataclass(frozen=True, slots=True, repr=False)
class Bundle:
    """The resources of a file, in order. They all have the same owner.

    `patient` is the Patient among them. If there is none, `subject` identifies the patient that
    they refer to. If both are None, the resources belong to the organization.
    """

    resources: tuple[Resource, ...]
    patient: Resource | None
    subject: str | None

    @property
    def pseudonym(self) -> bytes | None:
        """The patient's pseudonym, if the bundle's resources use it to refer to the patient."""
        named = _PSEUDONYM.match(self.subject or "")
        return None if named is None else bytes.fromhex(named.group(1))

    def identity(self) -> dict[str, Value] | None:
        """Returns a Patient resource with only the details that identify the bundle's patient, or
        None if the bundle has none.
        """
        if self.patient is not None:
            members = self.patient.value
            return {name: members[name] for name in _DISTINGUISHING if name in members}
        system, bar, value = (self.subject or "").rpartition("|")
        if not bar:
            return None
        number: Value = {"type": _RECORD_NUMBER, "system": system, "value": value}
        return {"resourceType": "Patient", "identifier": [number]}

    @property
    def digest(self) -> bytes:
        """A hash of the bundle's content that ignores formatting. Keep it private: anyone who has
        it can confirm a guess about the content.
        """
        seen = sha256()
        for each in self.resources:
            seen.update(sha256(each.content).digest())
        return seen.digest()

    def __repr__(self) -> str:
        return f"Bundle({len(self.resources)} resources)"


def read_bundle(raw: bytes) -> Bundle:
    """Parses `raw` as a bundle. A single resource is treated as a bundle with one entry.

    Raises `InvalidMessage` (`json.*`, `bundle.*`) with a pointer. A transaction has one owner, so
    several patients are rejected, as are clinical resources that name no patient.
    """
    document = _object(parse(raw), "")
    if document.get("resourceType") == "Bundle":
        resources = tuple(_entries(document))
    else:
        resources = (_resource(document, None, ""),)
    patients = [each for each in resources if each.type == "Patient"]
    if len(patients) > 1:
        raise InvalidMessage("bundle.several_patients", patients[1].pointer, _ONE_PATIENT)
    if patients:
        _check_all_about(patients[0], resources)
        return Bundle(resources, patients[0], None)
    return Bundle(resources, None, _common_subject(resources))


def _check_all_about(patient: Resource, resources: tuple[Resource, ...]) -> None:
    """Rejects resources about other patients, because `patient` can decrypt the whole bundle."""
    names = set(_names_of(patient))
    others = {each.full_url for each in resources if each is not patient}
    for resource in resources:
        for pointer, subject in _subjects(resource):
            if subject not in names and subject not in others:
                raise InvalidMessage("bundle.several_patients", pointer, _ONE_PATIENT)


def _common_subject(resources: tuple[Resource, ...]) -> str | None:
    """Returns the patient that all resources are about, or None if all are administrative."""
    found = [each for resource in resources for each in _subjects(resource)]
    for pointer, subject in found:
        if subject != found[0][1]:
            raise InvalidMessage("bundle.several_patients", pointer, _ONE_PATIENT)
    if found:
        return found[0][1]
    for resource in resources:
        if resource.type not in ADMINISTRATIVE_TYPES:
            raise InvalidMessage(
                "bundle.no_patient",
                resource.pointer,
                "this resource type needs a patient; include a Patient or a reference to one",
            )
    return None


def _entries(document: dict[str, Value]) -> Iterator[Resource]:
    if document.get("type") not in _BUNDLE_TYPES:
        raise InvalidMessage(
            "bundle.unsupported_type", "type", "expected a transaction or collection Bundle"
        )
    entries = document.get("entry")
    if not isinstance(entries, list) or not entries:
        raise InvalidMessage("bundle.no_entries", "entry", "expected an array of resources")
    if len(entries) > ENTRIES_MAX:
        raise InvalidMessage(
            "bundle.too_many", "entry", f"at most {ENTRIES_MAX} resources are allowed"
        )
    seen: set[str] = set()
    for index, each in enumerate(entries):
        here = f"entry[{index}]"
        entry = _object(each, here)
        _check_request(entry, here)
        full_url = _text(entry, "fullUrl", here)
        if "resource" not in entry:
            raise InvalidMessage("bundle.no_resource", f"{here}.resource", "missing")
        if full_url is not None and full_url in seen:
            raise InvalidMessage(
                "bundle.repeated_url", f"{here}.fullUrl", "an earlier entry has the same fullUrl"
            )
        seen.add(full_url or "")
        yield _resource(
            _object(entry["resource"], f"{here}.resource"), full_url, f"{here}.resource"
        )


def _check_request(entry: dict[str, Value], field: str) -> None:
    if "request" not in entry:
        return
    here = f"{field}.request"
    if _object(entry["request"], here).get("method") not in _METHODS:
        raise InvalidMessage("bundle.unsupported_method", f"{here}.method", "expected POST or PUT")


def _resource(value: dict[str, Value], full_url: str | None, field: str) -> Resource:
    kind = value.get("resourceType")
    if not isinstance(kind, str) or not _TYPE_NAME.match(kind):
        raise InvalidMessage(
            "bundle.no_type", below(field, "resourceType"), "expected a resource type name"
        )
    if kind == "Bundle":
        raise InvalidMessage("bundle.nested", field, "bundles cannot be nested")
    resource_id = _text(value, "id", field)
    if resource_id is not None and not _ID.match(resource_id):
        raise InvalidMessage(
            "bundle.wrong_id",
            below(field, "id"),
            "expected 1 to 64 letters, digits, hyphens or dots",
        )
    content = canonical(value)
    if len(content) > RESOURCE_BYTES_MAX:
        raise InvalidMessage(
            "bundle.resource_too_large", field, f"at most {RESOURCE_BYTES_MAX} bytes are allowed"
        )
    return Resource(kind, resource_id, full_url, value, content, field)


def _names_of(patient: Resource) -> Iterator[str]:
    """Yields every reference by which other resources in the bundle can refer to `patient`."""
    if patient.id:
        yield f"Patient/{patient.id}"
    if patient.full_url:
        yield patient.full_url
    identifiers = patient.value.get("identifier")
    for each in identifiers if isinstance(identifiers, list) else ():
        if isinstance(each, dict) and isinstance(each.get("value"), str):
            yield f"{each.get('system', '')}|{each['value']}"


def _referring(value: Value, reference: str) -> Value:
    """Replaces each `Patient?identifier=` reference in `value` with `reference`."""
    if isinstance(value, list):
        return [_referring(each, reference) for each in value]
    text = value.get("reference") if isinstance(value, dict) else None
    if isinstance(value, dict) and isinstance(text, str) and text.startswith(_CONDITIONAL):
        return {**value, "reference": reference}
    return value


def _subjects(resource: Resource) -> Iterator[tuple[str, str]]:
    """Yields the element path and the reference of each patient that `resource` is about."""
    for element in (*SUBJECT_ELEMENTS, *PARTY_ELEMENTS.get(resource.type, ())):
        for _, reference in objects_at(resource.value, (element,)):
            target = reference.get("reference")
            subject = _patient_name(target) if isinstance(target, str) else None
            # In `PARTY_ELEMENTS`, a URN can point to any entry of the file, not only a patient.
            if subject and (element in SUBJECT_ELEMENTS or not str(target).startswith("urn:")):
                yield below(resource.pointer, element.partition(".")[0]), subject


def objects_at(
    value: dict[str, Value], paths: Iterable[str]
) -> Iterator[tuple[str, dict[str, Value]]]:
    """Yields each object at `paths` (`entry.item`) with its position (`entry[2].item`)."""
    for path in paths:
        name, _, rest = path.partition(".")
        member = value.get(name)
        for index, each in enumerate(member if isinstance(member, list) else [member]):
            if not isinstance(each, dict):
                continue
            place = f"{name}[{index}]" if isinstance(member, list) else name
            if rest:
                yield from ((f"{place}.{at}", inner) for at, inner in objects_at(each, (rest,)))
            else:
                yield place, each


def _patient_name(reference: str) -> str | None:
    """Returns the patient that `reference` points to, or None if the target is not a patient.

    The reference may be relative, absolute, within the bundle, or conditional (FHIR R4 §2.3.0.5).
    """
    if match := _RELATIVE.match(reference):
        return match.group(1)
    if reference.startswith(_CONDITIONAL):
        return reference.removeprefix(_CONDITIONAL)
    if reference.startswith("urn:") or "/Patient/" in reference:
        return reference
    return None


def _object(value: Value, field: str) -> dict[str, Value]:
    if not isinstance(value, dict):
        raise InvalidMessage("bundle.wrong_type", field, "expected an object")
    return value


def _text(value: dict[str, Value], key: str, field: str) -> str | None:
    text = value.get(key)
    if text is not None and not isinstance(text, str):
        raise InvalidMessage("bundle.wrong_type", below(field, key), "expected a string")
    return text
