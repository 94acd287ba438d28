"""The sections of an International Patient Summary, and the document that contains them.

The resources may come from any member's software, so no element is assumed to be well formed.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final
from uuid import UUID, uuid5

from chain.exact_json import Value
from client.bundle import objects_at
from gateway.fhir.current import NOT_CURRENT, dosages, is_current, statuses
from gateway.fhir.identity import instant, to_owner, to_record
from gateway.fhir.names import MEMBER, RECORD, Member, Resource, concept
from gateway.fhir.person_details import details_of
from gateway.fhir.references import relative
from gateway.repository.summary.text import dosage_lines, texts

IPS: Final = "http://hl7.org/fhir/uv/ips"
PROFILES: Final = tuple(
    f"{IPS}/StructureDefinition/{resource_type}-uv-ips"
    for resource_type in ("Bundle", "Composition")
)
_LOINC: Final = "http://loinc.org"
_EMPTY_REASON: Final = "http://terminology.hl7.org/CodeSystem/list-empty-reason"
_SEE_ENTRY: Final = "(see the entry)"
_UNAVAILABLE: Final = "(not available to the reader)"
_CELL_CHARACTERS_MAX: Final = 4_000
_ABSENT: Final[Resource] = {
    "extension": [
        {
            "url": "http://hl7.org/fhir/StructureDefinition/data-absent-reason",
            "valueCode": "unknown",
        }
    ]
}
_ALTERNATE: Final = "http://hl7.org/fhir/StructureDefinition/alternate-reference"
_USE_STATUSES: Final = {"active": "active", "inactive": "completed"}
_UNPRINTABLE: Final = re.compile("[\0-\x1f\x7f-\x9f\u2329\u232a\ufffe\uffff]")


@dataclass(frozen=True, slots=True)
class Section:
    """A summary section, with its LOINC `code`. `searches` find its entries, latest first."""

    title: str
    code: str
    searches: tuple[str, ...]
    is_required: bool = False


_NO_RESULTS: Final = ("vital-signs", "survey", "social-history", "activity")
DOCUMENTS: Final = Section(
    "Documents", "77599-9", ("DocumentReference?status=current&_sort=-date",)
)
SECTIONS: Final = (
    Section(
        "Problems", "11450-4", ("Condition?_sort=-recorded-date,-onset-date",), is_required=True
    ),
    Section(
        "Allergies and intolerances",
        "48765-2",
        ("AllergyIntolerance?_sort=-date",),
        is_required=True,
    ),
    Section(
        "Medications",
        "10160-0",
        ("MedicationRequest?_sort=-authoredon", "MedicationStatement?_sort=-effective"),
        is_required=True,
    ),
    Section("Immunizations", "11369-6", ("Immunization?_sort=-date",)),
    Section(
        "Results",
        "30954-2",
        (
            "DiagnosticReport?_sort=-date",
            "Observation?_sort=-date"
            + "".join(f"&category:not={category}" for category in _NO_RESULTS),
        ),
    ),
    Section("Procedures", "47519-4", ("Procedure?_sort=-date",)),
    Section("Medical devices", "46264-8", ("DeviceUseStatement", "Device")),
    DOCUMENTS,
)
_COLUMNS: Final = {
    "Name": ("code", "medication", "vaccineCode", "device", "type", "focus", "specimen"),
    "Details": (
        "value",
        "component",
        "conclusion",
        "dosage",
        "criticality",
        "reaction",
        "interpretation",
        "dataAbsentReason",
        "referenceRange",
        "bodySite",
        "note",
        "description",
    ),
    "Status": ("status", "intent", "clinicalStatus", "verificationStatus", "docStatus"),
    "Date": ("effective", "onset", "occurrence", "performed", "authoredOn", "timing", "date"),
}
"""Maps each column heading in a summary section's HTML table to name prefixes. The column shows the
elements whose names start with one of them, such as `valueQuantity` for `value`."""


@dataclass(frozen=True, slots=True, repr=False)
class Summary:
    """The content of a patient summary. `patient` is the Patient resource, and `pseudonyms` are all
    of that person's pseudonyms. `resources` maps record ids to resources. `sections` has each
    section's record ids, and its notes on what is missing."""

    patient: Resource
    pseudonyms: Sequence[bytes]
    resources: Mapping[str, Resource]
    sections: Mapping[Section, tuple[Sequence[str], Sequence[str]]]
    is_restricted: bool
    is_withheld: bool = False
    """Whether records under a linked pseudonym are withheld from the reader."""
    has_other_documents: bool = False
    """Whether the patient has Compositions or document Bundles, which no section lists."""

    def document(self, author: Member, now_ms: int, unique: UUID) -> Resource:
        """Returns the summary as a FHIR document Bundle, written by the member `author`. `unique`
        is a new UUID that identifies the document."""
        organization: Resource = {
            "resourceType": "Organization",
            "identifier": [{"system": MEMBER, "value": author.id}],
            "name": author.name or author.id,
        }
        content = {"patient": _identified(self.patient), "author": organization}
        content |= {name: _as_of(resource, now_ms) for name, resource in self.resources.items()}
        content |= self._device_uses()
        urls = {name: uuid5(unique, name).urn for name in ("composition", *content)}
        composition: Resource = {
            "resourceType": "Composition",
            "meta": {"profile": [PROFILES[1]]},
            "status": "final",
            "type": concept(_LOINC, "60591-5", "Patient summary Document"),
            "subject": {"reference": urls["patient"]},
            "date": instant(now_ms),
            "author": [{"reference": urls["author"]}],
            "title": "International Patient Summary",
            "confidentiality": "R" if self.is_restricted else "N",
            "section": [
                self._section(section, urls, now_ms)
                for section, (ids, _) in self.sections.items()
                if ids or section.is_required
            ],
        }
        linked = {name: self._linked(resource, urls) for name, resource in content.items()}
        return {
            "resourceType": "Bundle",
            "meta": {"profile": [PROFILES[0]]},
            "identifier": {"system": "urn:ietf:rfc:3986", "value": unique.urn},
            "type": "document",
            "timestamp": instant(now_ms),
            "entry": [
                {"fullUrl": urls[name], "resource": resource}
                for name, resource in {"composition": composition, **linked}.items()
            ],
        }

    @property
    def _bare_devices(self) -> list[str]:
        """The record IDs of the listed Devices that no listed DeviceUseStatement names."""
        listed = {
            fhir_id: self.resources[fhir_id] for ids, _ in self.sections.values() for fhir_id in ids
        }
        stated = {
            target[:2]
            for resource in listed.values()
            if resource.get("resourceType") == "DeviceUseStatement"
            for _, device in objects_at(resource, ("device",))
            if (target := relative(str(device.get("reference"))))
        }
        devices = (
            fhir_id
            for fhir_id, resource in listed.items()
            if resource.get("resourceType") == "Device"
        )
        return [fhir_id for fhir_id in devices if ("Device", fhir_id) not in stated]

    def _device_uses(self) -> dict[str, Resource]:
        """Returns a DeviceUseStatement, named `use/RECORD`, for each listed Device that has none.
        IPS does not allow a Device itself as a section's entry. A Device of unknown status gets no
        statement, because a statement's status is required and has no code for that."""
        return {
            f"use/{record}": {
                "resourceType": "DeviceUseStatement",
                "status": status,
                "note": [{"text": "Derived from the status of the Device."}],
                "subject": {"reference": f"Patient/{self.pseudonyms[0].hex()}"},
                "_timingDateTime": _ABSENT,
                "device": {"reference": f"Device/{record}"},
            }
            for record in self._bare_devices
            if (status := _USE_STATUSES.get(str(self.resources[record].get("status"))))
        }

    def _section(self, section: Section, urls: Mapping[str, str], now_ms: int) -> Resource:
        ids, notes = self.sections[section]
        found: Resource = {"title": section.title, "code": concept(_LOINC, section.code)}
        if ids:
            found["entry"] = list(self._entries(ids, urls))
            heads = "".join(f"<th>{column}</th>" for column in (*_COLUMNS, "Author"))
            rows = "".join(
                f"<tr>{self._row(self.resources[fhir_id], now_ms)}</tr>" for fhir_id in ids
            )
            body = f"<table><tr>{heads}</tr>{rows}</table>"
        elif self.is_withheld:
            found["emptyReason"] = concept(_EMPTY_REASON, "withheld")
            body = "<p>Part of this patient's record is withheld, and may have entries.</p>"
        else:
            # Never `nilknown`: there may be records that the caller cannot see.
            found["emptyReason"] = concept(_EMPTY_REASON, "unavailable")
            body = "<p>No information is available.</p>"
        if not ids:
            notes = [*self._unread_documents(), *notes]
        body += "".join(f"<p>Note: {escape(note)}.</p>" for note in notes)
        div = f'<div xmlns="http://www.w3.org/1999/xhtml">{body}</div>'
        return found | {"text": {"status": "generated", "div": div}}

    def _unread_documents(self) -> Iterator[str]:
        if self.sections[DOCUMENTS][0]:
            yield "the documents in the section Documents were not read, and may have entries"
        if self.has_other_documents:
            yield "the FHIR documents in this patient's record were not read, and may have entries"

    def _entries(self, ids: Sequence[str], urls: Mapping[str, str]) -> Iterator[Value]:
        bare = self._bare_devices
        for fhir_id in ids:
            link: Resource = {"reference": urls.get(f"use/{fhir_id}", urls[fhir_id])}
            if self.resources[fhir_id].get("resourceType") != "Device" or f"use/{fhir_id}" in urls:
                yield link
            elif fhir_id in bare:
                extension: Resource = {"url": _ALTERNATE, "valueReference": link}
                yield {"display": "A device whose status is unknown", "extension": [extension]}

    def _row(self, resource: Resource, now_ms: int) -> str:
        shown: Resource = resource | {"dosageInstruction": None}
        shown["dosage"] = "; ".join(dosage_lines(dosages(resource))) or None
        ranges = texts("", resource.get("referenceRange"))
        shown["referenceRange"] = f"reference range {' '.join(ranges)}" if ranges else None
        for name in ("focus", "specimen"):
            shown[name] = [
                reference.get("display") for _, reference in objects_at(resource, (name,))
            ]
        if NOT_CURRENT.isdisjoint(statuses(resource)) and not is_current(resource, now_ms):
            shown["status"] = "ended"
        cells = [self._cell(shown, column) for column in _COLUMNS.values()]
        match resource:
            case {"meta": {"source": str(source)}} if source.startswith(MEMBER):
                cells.append(source.removeprefix(f"{MEMBER}:"))
            case _:
                cells.append("the patient or a proxy")
        if writers := self._writers(resource):
            cells[-1] = f"{writers} ({cells[-1]})"
        limit = _CELL_CHARACTERS_MAX
        cells = [f"{cell[:limit]}… {_SEE_ENTRY}" if len(cell) > limit else cell for cell in cells]
        return "".join(f"<td>{escape(_UNPRINTABLE.sub(' ', cell))}</td>" for cell in cells)

    def _writers(self, resource: Resource) -> str:
        """Returns the names of those who wrote a document."""
        names = []
        for _, author in objects_at(resource, ("author",)):
            _, record, _ = relative(str(author.get("reference"))) or ("", "", None)
            target = self.resources.get(record, {})
            own_name = target.get("name")
            if not isinstance(own_name, str):
                own_name = details_of(target, (), 0).name
            names += texts("", author.get("display") or own_name or None)
        return ", ".join(names)

    def _cell(self, resource: Resource, prefixes: Sequence[str]) -> str:
        found = ["DO NOT GIVE"] if "status" in prefixes and resource.get("doNotPerform") else []
        for name in (name for prefix in prefixes for name in resource if name.startswith(prefix)):
            value = resource[name]
            if isinstance(value, dict) and isinstance(text := value.get("reference"), str):
                inner = {
                    f"#{contained.get('id')}": contained
                    for _, contained in objects_at(resource, ("contained",))
                }
                _, record, _ = relative(text) or ("", "", None)
                target = inner.get(text) or self.resources.get(record, {})
                unnamed = value.get("display", _SEE_ENTRY if target else _UNAVAILABLE)
                parts = objects_at(target, ("ingredient.itemCodeableConcept",))
                named = ", ".join(text for _, part in parts for text in texts("", part))
                mixture = named and f"contains {named} {_SEE_ENTRY}"
                value = target.get("code") or target.get("type") or mixture or unnamed
            found += texts(name, value)
        return ", ".join(found)

    def _linked(self, value: Value, urls: Mapping[str, str]) -> Value:
        """Returns `value` with each reference pointing to its target's URL in the summary, which
        `urls` gives by record id. A reference to anything outside the summary keeps only an
        identifier of its target, whether or not the caller may read that target."""
        if isinstance(value, list):
            return [self._linked(element, urls) for element in value]
        if not isinstance(value, dict):
            return value
        # In these two elements, `reference` is a URI and not a literal reference.
        kept = {"education", "valueExpression"}
        found = {
            key: member if key in kept else self._linked(member, urls)
            for key, member in value.items()
        }
        text = found.get("reference")
        if not isinstance(text, str) or text.startswith("#"):
            return found
        kind, name, _ = relative(text) or ("", "", None)
        if kind == "Patient" and to_owner(name) in self.pseudonyms:
            return found | {"reference": urls["patient"]}
        if self.resources.get(name, {}).get("resourceType") == kind:
            return found | {"reference": urls[name]}
        del found["reference"]
        identifier: Value = (
            {"system": RECORD, "value": name} if to_record(name) else {"value": text}
        )
        return {"identifier": identifier} | found


def _as_of(resource: Resource, now_ms: int) -> Resource:
    """Returns `resource`, or a `completed` copy if it is `active` although its period is over."""
    if resource.get("status") != "active" or is_current(resource, now_ms):
        return resource
    notes: list[Value] = [note for _, note in objects_at(resource, ("note",))]
    notes.append({"text": "The period of this entry is over. Its author last gave it as active."})
    kept = {name: member for name, member in resource.items() if name != "text"}
    return kept | {"status": "completed", "note": notes}


def _identified(patient: Resource) -> Resource:
    """Marks a missing name or birth date as unknown, because IPS requires both."""
    found: Resource = patient | {
        "name": patient.get("name") or [_ABSENT | {"text": "Not available"}]
    }
    return found if {"birthDate", "_birthDate"} & found.keys() else found | {"_birthDate": _ABSENT}
