"""The supported resource types and interactions, for the REST API and the CapabilityStatement.

To add a type, add it here and run `scripts/definitions`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final, Literal, get_args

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
_LEDGER: Final[tuple[Interaction, ...]] = ("read", "search-type")

_RECORDS: Final = (
    "AllergyIntolerance",
    "Appointment",
    "CarePlan",
    "CareTeam",
    "Claim",
    "Composition",
    "Condition",
    "Coverage",
    "Device",
    "DiagnosticReport",
    "DocumentReference",
    "Encounter",
    "Endpoint",
    "ExplanationOfBenefit",
    "FamilyMemberHistory",
    "Goal",
    "Group",
    "ImagingStudy",
    "Immunization",
    "List",
    "Location",
    "Media",
    "Medication",
    "MedicationAdministration",
    "MedicationDispense",
    "MedicationRequest",
    "MedicationStatement",
    "Observation",
    "Organization",
    "Patient",
    "Practitioner",
    "PractitionerRole",
    "Procedure",
    "QuestionnaireResponse",
    "RelatedPerson",
    "ServiceRequest",
    "Specimen",
    "SupplyDelivery",
    "Task",
)

SUPPORTED: Final[Mapping[str, Support]] = MappingProxyType(
    {
        **{name: Support(_RECORD) for name in _RECORDS},
        "AuditEvent": Support(_LEDGER, "The ledger's access log. Read-only."),
        "Binary": Support(
            ("read", "vread", "delete", "history-instance", "create"),
            "Streamed to and from encrypted attachments. Not searchable.",
        ),
        "Consent": Support(
            ("read", "create", "search-type"),
            (
                "The ledger's consents. Only the patient can grant or revoke consent; posting a "
                "Consent creates an access request for the patient to answer."
            ),
        ),
        "Provenance": Support(
            _LEDGER,
            "The author and time of each version, with the ledger's receipt as its signature.",
        ),
    }
)
"""All types served under /fhir/R4. Others are rejected with 404, not-supported."""

LASTING_TYPES: Final = frozenset(
    {"AllergyIntolerance", "FamilyMemberHistory", "List", "MedicationRequest"}
)
"""Types whose date records when an ongoing fact was noted, rather than when care took place."""

KNOWN_TYPES: Final = frozenset(SUPPORTED) | {
    "Basic",
    "ClinicalImpression",
    "Communication",
    "EpisodeOfCare",
    "HealthcareService",
    "OperationOutcome",
    "Parameters",
    "Substance",
}
"""The types that can be validated, and can therefore be contained in other resources."""

SYSTEM_INTERACTIONS: Final[tuple[SystemInteraction, ...]] = get_args(SystemInteraction)
