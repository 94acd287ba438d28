"""The code systems, identifier systems and extensions used in the gateway's resources.

Standard FHIR names are used where they exist; the rest are URNs, listed in the FHIR guide. Members
and principals are referenced by identifier (FHIR R4 §2.3.0.3), because the chain does not know a
hospital's Organization and Practitioner resources.
"""

from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from chain.exact_json import Value
from client.wire import CATEGORY_SYSTEM
from gateway.fhir.identity import pseudonym

Resource: TypeAlias = dict[str, Value]

MEMBER: Final = "urn:medlock:organization"
"""The identifier system for consortium members, such as `hospital-a`."""
PRINCIPAL: Final = "urn:medlock:principal"
"""The identifier system for people, devices and services on the chain (32 hex digits)."""
RECORD: Final = "urn:medlock:record"
"""The identifier system for record ids (64 hex digits), in references without a resource type."""
SENDER_TAG: Final = "urn:medlock:hl7v2-sender"
"""The system of the `meta.tag` that names the HL7 v2 sender who last changed a resource."""
NAMED_TAG: Final = "urn:medlock:hl7v2-patient"
"""The system of the `meta.tag` that a message gives a merged patient's resource. Its code is the id
of the Patient whose number the message had, in case the merge is undone."""
IMPORTED: Final = "urn:medlock:import:"
"""With the name of an import's source, the identifier system for its unresolved references."""
CATEGORY: Final = CATEGORY_SYSTEM
"""The code system for a patient's categories, which are deliberately opaque (32 hex digits)."""
TRANSACTION: Final = "urn:medlock:transaction"
"""The identifier system for ledger transactions (64 hex digits)."""
NOT_ENFORCED: Final[Resource] = {"system": "urn:medlock:origin", "code": "not-enforced"}
"""The tag of a Consent or AuditEvent that a client stored as an ordinary record. Such a resource
has no effect on permissions or the access log."""
LEDGER_POLICY: Final = "urn:medlock:policy:ledger"
"""The policy URI in every Consent that is built from the ledger. It stands for its rules."""

EXTENSION: Final = "urn:medlock:extension:"
"""The URL prefix of Medlock's extensions."""

ACT_REASON: Final = "http://terminology.hl7.org/CodeSystem/v3-ActReason"
ACT_CODE: Final = "http://terminology.hl7.org/CodeSystem/v3-ActCode"
DATA_OPERATION: Final = "http://terminology.hl7.org/CodeSystem/v3-DataOperation"
PARTICIPATION: Final = "http://terminology.hl7.org/CodeSystem/v3-ParticipationType"


@dataclass(frozen=True, slots=True)
class Member:
    """A member organization of the consortium. `name` is its display name on the ledger."""

    id: str
    name: str = ""


@dataclass(frozen=True, slots=True)
class Principal:
    """A person, device or service on the chain."""

    id: bytes
    kind: Literal["clinician", "patient", "proxy", "device", "service", "other"]


Party: TypeAlias = Member | Principal

_TYPES: Final = {
    "clinician": "Practitioner",
    "device": "Device",
    "other": "Practitioner",
    "proxy": "RelatedPerson",
    "service": "Device",
}
KEY_SYSTEM: Final = "urn:medlock:hl7v2:"
"""A resource from HL7 v2 gets an identifier by which later messages find it. That identifier's
system is this prefix followed by the sender's name."""
PARENT: Final = ":parent"
"""The suffix of the identifier system that names a document's original or a reading's report."""
EVENT_TIME: Final = f"{EXTENSION}event-time"
GOODS_USED: Final = f"{EXTENSION}goods-used"
SHARED_DRUG: Final = f"{EXTENSION}shared-medication"
SOURCE_UPDATED: Final = f"{EXTENSION}source-updated"
"""The extension of `meta` that keeps the `lastUpdated` that an imported resource came with."""
RETURNED: Final = f"{EXTENSION}returned"
"""The extension of a Patient that gives the date on which they came back after an erasure."""


def reference_to(party: Party) -> Resource:
    """Returns a Reference to a member or principal: by URL for a patient, or else by identifier."""
    match party:
        case Member(member, name):
            reference: Resource = {
                "type": "Organization",
                "identifier": {"system": MEMBER, "value": member},
            }
            return {**reference, "display": name} if name else reference
        case Principal(principal, "patient"):
            return patient_reference(principal)
        case Principal(principal, kind):
            return {
                "type": _TYPES[kind],
                "identifier": {"system": PRINCIPAL, "value": principal.hex()},
            }


def source_of(organization: str | None, principal: bytes) -> str:
    """Returns the URI of a record's author, for `meta.source`. The author is `organization` or, if
    that is None, `principal`, who is then a patient or proxy."""
    return f"{PRINCIPAL}:{principal.hex()}" if organization is None else f"{MEMBER}:{organization}"


def patient_reference(patient: bytes) -> Resource:
    return {"reference": f"Patient/{pseudonym(patient)}"}


def coding(system: str, code: str, display: str = "") -> Resource:
    found: Resource = {"system": system, "code": code}
    return {**found, "display": display} if display else found


def concept(system: str, code: str, display: str = "") -> Resource:
    return {"coding": [coding(system, code, display)]}


def extension(name: str, **value: Value) -> Resource:
    """Returns a Medlock extension. Pass its value as a keyword, such as `valueCode="accept"`."""
    return {"url": EXTENSION + name, **value}


def extensions(name: str, *parts: Resource) -> Resource:
    """Returns the Medlock extension `name`, with any further arguments as its nested extensions."""
    return {"url": EXTENSION + name, "extension": list(parts)}


def part(name: str, **value: Value) -> Resource:
    """Returns a part of a complex FHIR extension. Pass its value as a keyword, as in `valueId=`."""
    return {"url": name, **value}
