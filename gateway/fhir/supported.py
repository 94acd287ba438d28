"""The supported resource types and interactions, for the REST API and the CapabilityStatement.

To add a type, add it here and run `scripts/definitions`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal, get_args

from gateway.fhir.outcome import problem

Interaction = Literal[
    "read",
    "vread",
    "update",
    "patch",
    "delete",
    "history-instance",
    "history-type",
    "create",
    "search-type",
]
SystemInteraction = Literal["transaction", "batch", "search-system", "history-system"]


@dataclass(frozen=True, slots=True)
class Support:
    """The interactions supported for a type. `note` explains differences from standard FHIR."""

    interactions: tuple[Interaction, ...]
    note: str = ""

    def allows(self, interaction: Interaction) -> bool:
        return interaction in self.interactions

    @property
    def conditional(self) -> bool:
        """Whether conditional create, update and delete (by search instead of id) are supported."""
        return self.allows("update") and self.allows("search-type")


_RECORD: Final[tuple[Interaction, ...]] = get_args(Interaction)

_RECORDS: Final = (
    "Account AdverseEvent AllergyIntolerance Appointment AppointmentResponse Basic BodyStructure "
    "CarePlan CareTeam ChargeItem Claim ClaimResponse ClinicalImpression CodeSystem Communication "
    "CommunicationRequest Composition Condition Contract Coverage CoverageEligibilityRequest "
    "CoverageEligibilityResponse DetectedIssue Device DeviceRequest DeviceUseStatement "
    "DiagnosticReport DocumentManifest DocumentReference Encounter Endpoint EpisodeOfCare "
    "ExplanationOfBenefit FamilyMemberHistory Flag Goal Group GuidanceResponse HealthcareService "
    "ImagingStudy Immunization ImmunizationEvaluation ImmunizationRecommendation Invoice List "
    "Location Media Medication MedicationAdministration MedicationDispense MedicationKnowledge "
    "MedicationRequest MedicationStatement NutritionOrder Observation Organization "
    "OrganizationAffiliation Patient Practitioner PractitionerRole Procedure Questionnaire "
    "QuestionnaireResponse RelatedPerson RequestGroup ResearchStudy ResearchSubject "
    "RiskAssessment Schedule ServiceRequest Slot Specimen Substance SupplyDelivery SupplyRequest "
    "Task ValueSet VisionPrescription "
)

SUPPORTED: Final[Mapping[str, Support]] = frozendict(
    {
        **{name: Support(_RECORD) for name in _RECORDS.split()},
        "AuditEvent": Support(
            _RECORD,
            "The ledger's access log, which is read-only, and other systems' events, which are "
            "stored as documents with the tag not-enforced.",
        ),
        "Binary": Support(
            ("read", "vread", "delete", "history-instance", "create"),
            "Streamed to and from encrypted attachments. Not searchable.",
        ),
        "Bundle": Support(
            _RECORD, "Documents only. The Composition's subject needs a known patient number."
        ),
        "Consent": Support(
            _RECORD,
            "The ledger owns the scope patient-privacy: such a Consent cannot be granted or "
            "revoked through FHIR, and posting one creates an access request. Other Consents are "
            "stored as documents with the tag not-enforced.",
        ),
        "Provenance": Support(
            _RECORD,
            "The ledger's Provenance of each version, which is read-only and signed with a "
            "receipt, and those that clients write, whose ids have 64 hex digits.",
        ),
    }
)
"""All types served under /fhir/R4. Others get a 404, but are allowed as contained resources."""

TRAILS: Final = frozenset({"AuditEvent", "Provenance"})
"""The types that report on other records. Such a resource is as restricted as the records that it
reports on, and affects neither their category nor whether they can be deleted."""

LASTING_TYPES: Final = frozenset(
    {"AllergyIntolerance", "FamilyMemberHistory", "List", "MedicationRequest"}
)
"""Types that `$everything` returns regardless of its date range, because their date records when an
ongoing fact was noted, rather than when care took place."""

DRUG_TYPES: Final = frozenset({"Medication", "Substance"})
USED_TYPES: Final = DRUG_TYPES | {"Device"}
USING_TYPES: Final = DRUG_TYPES | {
    *("AdverseEvent", "ChargeItem", "Claim", "Device", "DeviceUseStatement"),
    *("ExplanationOfBenefit", "Immunization", "MedicationAdministration", "MedicationDispense"),
    *("MedicationStatement", "Procedure", "SupplyDelivery", "Invoice"),
}
"""The types whose reference to a drug or device means that it was used, and not merely ordered."""
NOT_GIVEN: Final = frozenset({"cancelled", "declined", "entered-in-error", "not-done", "not-taken"})
"""The statuses with which those types say that it was not used after all."""
GOODS_TYPES: Final = USING_TYPES | {"Bundle", "Observation"}
"""The types in which goods are indexed."""

SYSTEM_INTERACTIONS: Final[tuple[SystemInteraction, ...]] = get_args(SystemInteraction)


def known_type(resource_type: str, expression: str = "http.type") -> str:
    """Returns `resource_type`, or raises `FhirProblem` (404) if the gateway does not support it.
    It raises 405 for Subscription, which has only the routes of its own."""
    if resource_type == "Subscription":
        text = "a Subscription can only be created, read, listed and deleted, and not in a bundle"
        fix = "to change one, create a new Subscription and delete the old one"
        raise problem(405, "fhir.unsupported_interaction", text, expression, fix=fix)
    if resource_type.startswith("$"):
        text, fix = "this gateway has no such operation on its base URL", "see /fhir/R4/metadata"
        if resource_type == "$export":
            fix = "use Patient/$export, Group/registered/$export or Group/consenting/$export"
        raise problem(404, "fhir.unknown_type", text, expression, code="not-supported", fix=fix)
    if resource_type not in SUPPORTED:
        raise problem(
            404,
            "fhir.unknown_type",
            "this gateway does not support this resource type",
            expression,
            code="not-supported",
            fix="see /fhir/R4/metadata",
        )
    return resource_type


def check_interaction(resource_type: str, interaction: Interaction, expression: str) -> None:
    """Raises `FhirProblem` (405) if the gateway does not support the interaction for this type."""
    support = SUPPORTED[resource_type]
    if not support.allows(interaction):
        raise problem(
            405,
            "fhir.unsupported_interaction",
            f"{interaction} is not supported for this type",
            expression,
            fix=support.note,
        )
