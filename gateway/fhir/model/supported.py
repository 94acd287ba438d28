"""The types that the gateway supports, with their interactions.

The CapabilityStatement and the REST interface use this table. To add a type, add its row and run
`scripts/definitions`.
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
    """What the gateway supports for a type. `note` says what differs from plain FHIR."""

    interactions: tuple[Interaction, ...]
    note: str = ""

    def allows(self, interaction: Interaction) -> bool:
        """True if the gateway supports this interaction for the type."""
        return interaction in self.interactions

    @property
    def conditional(self) -> bool:
        """True if it can be created, updated and deleted conditionally."""
        return self.allows("update") and self.allows("search-type")


_RECORD: Final[tuple[Interaction, ...]] = (
    "read",
    "vread",
    "update",
    "patch",
    "delete",
    "history-instance",
    "history-type",
    "create",
    "search-type",
)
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
        "AuditEvent": Support(
            _LEDGER,
            "The ledger's access log. Nobody writes to it but the ledger.",
        ),
        "Binary": Support(
            ("read", "vread", "delete", "history-instance", "create"),
            "Streamed from and to sealed attachments; never searched.",
        ),
        "Consent": Support(
            ("read", "create", "search-type"),
            "The ledger's consents. Only the patient grants and revokes; what is posted here is a "
            "request for access that the patient answers.",
        ),
        "Provenance": Support(
            _LEDGER,
            "Who wrote which version and when, with the ledger's receipt as signature.",
        ),
    }
)
"""Every type below /fhir/R4; others are refused with 404, not-supported."""

LASTING_TYPES: Final = frozenset(
    {"AllergyIntolerance", "FamilyMemberHistory", "List", "MedicationRequest"}
)
"""Their date says when something was noted that goes on being true, not when care took place."""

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
"""The types that can be validated, and so may be contained in others."""

SYSTEM_INTERACTIONS: Final[tuple[SystemInteraction, ...]] = get_args(SystemInteraction)
