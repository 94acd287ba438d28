"""One small valid resource of each type that is about a patient."""

from typing import Any

LIZ = {"reference": "urn:uuid:00000000-0000-4000-8000-000000000000"}
"""A reference to the first entry of a bundle built by `harness.transaction`."""
_SAID = {"text": "x"}
_CLAIM = {
    "status": "active",
    "type": _SAID,
    "use": "claim",
    "patient": LIZ,
    "created": "2020-02-03",
    "provider": {"display": "A Clinic"},
    "insurance": [{"sequence": 1, "focal": True, "coverage": {"display": "A Policy"}}],
}

ABOUT_LIZ: dict[str, dict[str, Any]] = {
    "Patient": {"name": [{"family": "Liz"}]},
    "AllergyIntolerance": {
        "patient": LIZ,
        "clinicalStatus": {
            "coding": [
                {
                    "system": "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical",
                    "code": "active",
                }
            ]
        },
    },
    "Appointment": {"status": "proposed", "participant": [{"actor": LIZ, "status": "accepted"}]},
    "CarePlan": {"status": "active", "intent": "plan", "subject": LIZ},
    "CareTeam": {"subject": LIZ},
    "Claim": {**_CLAIM, "priority": _SAID},
    "Composition": {
        "status": "final",
        "type": _SAID,
        "subject": LIZ,
        "date": "2020",
        "author": [{"display": "A Clinic"}],
        "title": "x",
    },
    "Condition": {"subject": LIZ},
    "Coverage": {"status": "active", "beneficiary": LIZ, "payor": [{"display": "An Insurer"}]},
    "Device": {"patient": LIZ},
    "DiagnosticReport": {"status": "final", "code": _SAID, "subject": LIZ},
    "DocumentReference": {
        "status": "current",
        "subject": LIZ,
        "type": {"coding": [{"system": "http://loinc.org", "code": "34133-9"}]},
        "content": [{"attachment": {"title": "x"}}],
    },
    "Encounter": {
        "status": "finished",
        "class": {"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": "AMB"},
        "subject": LIZ,
    },
    "ExplanationOfBenefit": {
        **_CLAIM,
        "insurer": {"display": "An Insurer"},
        "outcome": "complete",
        "insurance": [{"focal": True, "coverage": {"display": "A Policy"}}],
    },
    "FamilyMemberHistory": {"status": "completed", "patient": LIZ, "relationship": _SAID},
    "Goal": {"lifecycleStatus": "active", "description": _SAID, "subject": LIZ},
    "Group": {"type": "person", "actual": True, "member": [{"entity": LIZ}]},
    "ImagingStudy": {"status": "available", "subject": LIZ},
    "Immunization": {
        "status": "completed",
        "vaccineCode": _SAID,
        "patient": LIZ,
        "occurrenceDateTime": "2020",
    },
    "List": {"status": "current", "mode": "working", "subject": LIZ},
    "Media": {"status": "completed", "subject": LIZ, "content": {"title": "x"}},
    "MedicationAdministration": {
        "status": "completed",
        "medicationCodeableConcept": _SAID,
        "subject": LIZ,
        "effectiveDateTime": "2020",
    },
    "MedicationDispense": {
        "status": "completed",
        "medicationCodeableConcept": _SAID,
        "subject": LIZ,
    },
    "MedicationRequest": {
        "status": "active",
        "intent": "order",
        "medicationCodeableConcept": _SAID,
        "subject": LIZ,
    },
    "MedicationStatement": {"status": "active", "medicationCodeableConcept": _SAID, "subject": LIZ},
    "Observation": {"status": "final", "code": _SAID, "subject": LIZ},
    "Procedure": {"status": "completed", "subject": LIZ},
    "QuestionnaireResponse": {"status": "completed", "subject": LIZ},
    "RelatedPerson": {"patient": LIZ},
    "ServiceRequest": {"status": "active", "intent": "order", "subject": LIZ},
    "Specimen": {"subject": LIZ},
    "SupplyDelivery": {"patient": LIZ},
    "Task": {"status": "requested", "intent": "order", "for": LIZ},
}


def resources(marked: str) -> list[dict[str, Any]]:
    """Returns all sample resources, the Patient first, each tagged with the code `marked`."""
    meta = {"tag": [{"system": "urn:test", "code": marked}]}
    return [{"resourceType": kind, "meta": meta, **each} for kind, each in ABOUT_LIZ.items()]
