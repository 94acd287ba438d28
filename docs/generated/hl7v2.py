"""The HL7 v2 codes that the gateway translates."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from docs.generated import table
from gateway.hl7v2 import codes

SOURCE: Final = "gateway/hl7v2/codes.py"

TRANSLATIONS: Final[dict[str, dict[str, Mapping[str, str]]]] = {
    "Patients": {
        "PID-8 sets `gender`.": codes.SEXES,
        "PID-5.7 sets `name.use`.": codes.NAME_USES,
        "PID-11.7 sets `address.use`.": codes.ADDRESS_USES,
    },
    "Visits": {
        "PV1-2 sets `class`. Any other code is kept as it is.": codes.PATIENT_CLASSES,
        "The event sets `status`. A visit with an end time (PV1-45) is `finished` instead, except "
        "after A11, A13 or A38.": codes.VISIT_STATUSES,
    },
    "Allergies": {
        "AL1-2 or IAM-2 sets `category`.": codes.ALLERGY_CATEGORIES,
        "AL1-4 or IAM-4 sets the `severity` of the reaction.": codes.ALLERGY_SEVERITIES,
        "IAM-17 sets `verificationStatus`. The code `I` makes the allergy `inactive`.": (
            codes.ALLERGY_VERIFICATIONS
        ),
    },
    "Diagnoses": {"DG1-6 sets `verificationStatus`.": codes.DIAGNOSIS_VERIFICATIONS},
    "Reports and results": {
        "OBR-25 sets the `status` of a report.": codes.REPORT_STATUSES,
        "OBX-11 sets the `status` of a result.": codes.RESULT_STATUSES,
        "OBR-24 sets the `category` of the report's results.": codes.RESULT_CATEGORIES,
    },
    "Documents": {
        "TXA-17 sets `docStatus`.": codes.DOCUMENT_STATUSES,
        "TXA-19 sets `status`.": codes.DOCUMENT_AVAILABILITIES,
    },
    "Vaccinations": {"RXA-20 sets `status`.": codes.VACCINATION_STATUSES},
    "Prescriptions": {
        "These codes in ORC-1 set `status`.": codes.ORDER_CONTROLS,
        "With any other accepted code in ORC-1, ORC-5 sets `status`.": codes.ORDER_STATUSES,
        "The other accepted codes in ORC-1 set `status` only if the order has none.": (
            codes.IMPLIED_STATUSES
        ),
    },
    "Coding systems": {
        "These names set a code's `system`. A sender's `code_systems` setting takes precedence.": (
            codes.SYSTEMS
        ),
    },
    "Files": {
        "The subtype of an ED value sets `contentType`. Any other subtype gives "
        "`application/octet-stream`.": codes.MEDIA_TYPES,
    },
}
"""For each section, the introduction of each code table."""

RESTRICTS: Final = {
    "MSH": "The whole message",
    "ARV": "The whole message",
    "PD1": "The whole message, except allergies",
    "PV2": "The whole message, except allergies",
    "DG1": "The diagnosis",
    "ORC": "The order, with its results and files",
    "TXA": "The document, with its results and files",
}
"""What the confidentiality field of each segment restricts."""


def page() -> Iterator[str]:
    yield "# HL7 v2 codes"
    yield "The gateway translates these codes in its [HL7 v2 mapping](hl7v2-mapping.md)."
    for title, translations in TRANSLATIONS.items():
        yield f"## {title}"
        for introduction, translation in translations.items():
            yield introduction
            yield _translation_table(translation)
    yield "## Abnormal flags"
    yield "These codes in OBX-8 keep their meaning in `interpretation`. Others are stored as text."
    yield _listed(codes.INTERPRETATIONS)
    yield from _statuses()
    yield from _confidentiality()


def _statuses() -> Iterator[str]:
    yield "## Accepted status and action codes"
    yield "Any other code in these fields gets `AE` with `hl7v2.unknown_code`."
    yield "RAS, RDS and RGV messages may have any code."
    rows = []
    for segment, fields in codes.STATUS_FIELDS.items():
        for position, accepted in fields.items():
            rows.append((f"{segment}-{position}", _listed(sorted(accepted))))
    yield table("Field | Accepted codes", rows)


def _confidentiality() -> Iterator[str]:
    yield "## Confidentiality"
    yield "Any other code in these fields puts resources into the patient's restricted category."
    rows = []
    for segment, (position, harmless) in codes.CONFIDENTIALITY.items():
        rows.append((f"{segment}-{position}", _listed(harmless), RESTRICTS[segment]))
    yield table("Field | Codes that do not restrict | What it restricts", rows)


def _translation_table(translation: Mapping[str, str]) -> str:
    """Returns a table with one row for each FHIR value."""
    by_value: defaultdict[str, list[str]] = defaultdict(list)
    for code, value in translation.items():
        by_value[value].append(code)
    rows = [(_listed(v2_codes), f"`{value}`") for value, v2_codes in by_value.items()]
    return table("HL7 v2 | FHIR", rows)


def _listed(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)
