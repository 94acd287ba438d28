"""Small valid resources for tests, including one of each type that is about a patient."""

from typing import Any

LIZ = {"reference": "urn:uuid:00000000-0000-4000-8000-000000000000"}
"""A reference to the first entry of a bundle built by `harness.transaction`."""
_CONCEPT = {"text": "x"}
_NAMED = {"display": "x"}
_INSURED = {"status": "active", "patient": LIZ, "created": "2020", "insurer": _NAMED}
_CLAIM = {
    "status": "active",
    "type": _CONCEPT,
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
    "Claim": {**_CLAIM, "priority": _CONCEPT},
    "Composition": {
        "status": "final",
        "type": _CONCEPT,
        "subject": LIZ,
        "date": "2020",
        "author": [{"display": "A Clinic"}],
        "title": "x",
    },
    "Condition": {"subject": LIZ},
    "Coverage": {"status": "active", "beneficiary": LIZ, "payor": [{"display": "An Insurer"}]},
    "Device": {"patient": LIZ},
    "DiagnosticReport": {"status": "final", "code": _CONCEPT, "subject": LIZ},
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
    "FamilyMemberHistory": {"status": "completed", "patient": LIZ, "relationship": _CONCEPT},
    "Goal": {"lifecycleStatus": "active", "description": _CONCEPT, "subject": LIZ},
    "Group": {"type": "person", "actual": True, "member": [{"entity": LIZ}]},
    "ImagingStudy": {"status": "available", "subject": LIZ},
    "Immunization": {
        "status": "completed",
        "vaccineCode": _CONCEPT,
        "patient": LIZ,
        "occurrenceDateTime": "2020",
    },
    "List": {"status": "current", "mode": "working", "subject": LIZ},
    "Media": {"status": "completed", "subject": LIZ, "content": {"title": "x"}},
    "MedicationAdministration": {
        "status": "completed",
        "medicationCodeableConcept": _CONCEPT,
        "subject": LIZ,
        "effectiveDateTime": "2020",
    },
    "MedicationDispense": {
        "status": "completed",
        "medicationCodeableConcept": _CONCEPT,
        "subject": LIZ,
    },
    "MedicationRequest": {
        "status": "active",
        "intent": "order",
        "medicationCodeableConcept": _CONCEPT,
        "subject": LIZ,
    },
    "MedicationStatement": {
        "status": "active",
        "medicationCodeableConcept": _CONCEPT,
        "subject": LIZ,
    },
    "Observation": {"status": "final", "code": _CONCEPT, "subject": LIZ},
    "Procedure": {"status": "completed", "subject": LIZ},
    "QuestionnaireResponse": {"status": "completed", "subject": LIZ},
    "RelatedPerson": {"patient": LIZ},
    "ServiceRequest": {"status": "active", "intent": "order", "subject": LIZ},
    "Specimen": {"subject": LIZ},
    "SupplyDelivery": {"patient": LIZ},
    "Task": {"status": "requested", "intent": "order", "for": LIZ},
    "Account": {"status": "active", "subject": [LIZ]},
    "AdverseEvent": {"actuality": "actual", "subject": LIZ},
    "AppointmentResponse": {"appointment": _NAMED, "actor": LIZ, "participantStatus": "accepted"}
    | {"participantType": [_CONCEPT]},
    "Basic": {"code": _CONCEPT, "subject": LIZ},
    "BodyStructure": {"patient": LIZ},
    "ChargeItem": {"status": "billable", "code": _CONCEPT, "subject": LIZ},
    "ClaimResponse": {**_INSURED, "type": _CONCEPT, "use": "claim", "outcome": "complete"},
    "ClinicalImpression": {"status": "completed", "subject": LIZ},
    "Communication": {"status": "completed", "subject": LIZ},
    "CommunicationRequest": {"status": "active", "subject": LIZ},
    "Contract": {"status": "executed", "subject": [LIZ]},
    "CoverageEligibilityRequest": {**_INSURED, "purpose": ["benefits"]},
    "CoverageEligibilityResponse": _INSURED
    | {"purpose": ["benefits"], "request": _NAMED, "outcome": "complete"},
    "DetectedIssue": {"status": "final", "patient": LIZ},
    "DeviceRequest": {"intent": "order", "codeCodeableConcept": _CONCEPT, "subject": LIZ},
    "DeviceUseStatement": {"status": "active", "device": _NAMED, "subject": LIZ},
    "DocumentManifest": {"status": "current", "content": [_NAMED], "subject": LIZ},
    "EpisodeOfCare": {"status": "active", "patient": LIZ},
    "Flag": {"status": "active", "code": _CONCEPT, "subject": LIZ},
    "GuidanceResponse": {"status": "success", "moduleCodeableConcept": _CONCEPT, "subject": LIZ},
    "ImmunizationEvaluation": {"status": "completed", "patient": LIZ, "doseStatus": _CONCEPT}
    | {"targetDisease": _CONCEPT, "immunizationEvent": _NAMED},
    "ImmunizationRecommendation": {
        "patient": LIZ,
        "date": "2020",
        "recommendation": [{"targetDisease": _CONCEPT, "forecastStatus": _CONCEPT}],
    },
    "Invoice": {"status": "issued", "subject": LIZ},
    "NutritionOrder": {"status": "active", "intent": "order", "patient": LIZ, "dateTime": "2020"},
    "RequestGroup": {"status": "active", "intent": "order", "subject": LIZ},
    "ResearchSubject": {"status": "on-study", "study": _NAMED, "individual": LIZ},
    "RiskAssessment": {"status": "final", "subject": LIZ},
    "Schedule": {"actor": [LIZ]},
    "SupplyRequest": {"itemCodeableConcept": _CONCEPT, "quantity": {"value": 1}, "deliverTo": LIZ},
    "VisionPrescription": {
        "status": "active",
        "created": "2020",
        "dateWritten": "2020",
        "patient": LIZ,
        "prescriber": _NAMED,
        "lensSpecification": [{"product": _CONCEPT, "eye": "left"}],
    },
}


def document(person: Any, *more: Any, **composition: Any) -> dict[str, Any]:
    """Returns a document Bundle about the Patient `person`, who is `LIZ` within it."""
    first = {"resourceType": "Composition", **ABOUT_LIZ["Composition"], **composition}
    return {
        "resourceType": "Bundle",
        "type": "document",
        "identifier": {"system": "urn:letters", "value": "L-1"},
        "timestamp": "2020-02-03T10:00:00Z",
        "entry": [
            {"fullUrl": f"urn:uuid:00000000-0000-4000-8000-{index:012}", "resource": each}
            for index, each in zip((99, *range(99)), (first, person, *more), strict=False)
        ],
    }


def resources(marked: str) -> list[dict[str, Any]]:
    """Returns all sample resources, the Patient first, each tagged with the code `marked`."""
    meta = {"tag": [{"system": "urn:test", "code": marked}]}
    return [{"resourceType": kind, "meta": meta, **each} for kind, each in ABOUT_LIZ.items()]


def proposed(pseudonym: bytes, **more: Any) -> dict[str, Any]:
    return {
        "resourceType": "Consent",
        "status": "proposed",
        "scope": {
            "coding": [
                {
                    "system": "http://terminology.hl7.org/CodeSystem/consentscope",
                    "code": "patient-privacy",
                }
            ]
        },
        "category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}],
        "policy": [{"uri": "urn:medlock:policy:ledger"}],
        "patient": {"reference": f"Patient/{pseudonym.hex()}"},
        "provision": {
            "type": "permit",
            "purpose": [
                {
                    "system": "http://terminology.hl7.org/CodeSystem/v3-ActReason",
                    "code": "TREAT",
                }
            ],
        },
        **more,
    }


def advance_directive(pseudonym: bytes) -> dict[str, Any]:
    request = proposed(pseudonym)
    scope = {"coding": [{**request["scope"]["coding"][0], "code": "adr"}]}
    return request | {"status": "active", "scope": scope, "policy": [{"uri": "urn:law"}]}


def plan(pseudonym: bytes) -> dict[str, Any]:
    return {
        "resourceType": "CarePlan",
        "status": "active",
        "intent": "plan",
        "subject": {"reference": f"Patient/{pseudonym.hex()}"},
    }


def bare(resource: Any) -> Any:
    """Returns a resource without server-assigned elements and references."""
    if isinstance(resource, dict):
        return {
            name: bare(value)
            for name, value in resource.items()
            if name not in {"id", "meta", "reference"}
        }
    return [bare(each) for each in resource] if isinstance(resource, list) else resource


_RECORDED = "2020-02-03T10:00:00Z"
FROM_OTHER_SYSTEMS: dict[str, dict[str, Any]] = {
    "AuditEvent": {
        "type": {"code": "rest"},
        "recorded": _RECORDED,
        "agent": [{"requestor": True}],
        "source": {"observer": _NAMED},
        "entity": [{"what": LIZ}],
    },
    "Consent": advance_directive(bytes(16)) | {"patient": LIZ},
    "Provenance": {"target": [LIZ], "recorded": _RECORDED, "agent": [{"who": _NAMED}]},
}
"""The required elements of the types that both clients and the ledger create."""
