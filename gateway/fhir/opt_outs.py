"""Carries a patient's denial over from another system, as far as Medlock can without their keys.

An import replaces a privacy Consent that denies with a marker, a Basic resource. The gateway hides
the patient from searches in the transaction that stores the marker, and so only once.
"""

from typing import Final

from chain.exact_json import Value
from client.bundle import is_privacy_consent, objects_at
from gateway.fhir.names import Resource

_CODING: Final[Resource] = {"system": "urn:medlock:origin", "code": "imported-denial"}
_NOT_IN_FORCE: Final = ("draft", "proposed", "inactive", "entered-in-error")
_OPT_OUTS: Final = ("OPTOUT", "OPTOUTE")


def denies(resource: Resource) -> bool:
    """Returns whether `resource` is a privacy Consent that denies anything, or that the patient
    rejected. Whom and what it denies is ignored, because those are another system's names."""
    status = resource.get("status")
    if not is_privacy_consent(resource) or status in _NOT_IN_FORCE:
        return False
    rules = [coding.get("code") for _, coding in objects_at(resource, ("policyRule.coding",))]
    if status == "rejected" or any(rule in _OPT_OUTS for rule in rules):
        return True
    provisions = [resource]
    for parent in provisions:
        provisions += [child for _, child in objects_at(parent, ("provision",))]
    return any(provision.get("type") == "deny" for provision in provisions)


def denial_marker(patient: Value) -> Resource:
    """Returns the marker for the patient to whom the Reference `patient` points."""
    text = "The previous system had a privacy Consent that denies access"
    code: Resource = {"coding": [dict(_CODING)], "text": text}
    return {"resourceType": "Basic", "code": code, "subject": patient}


def is_denial_marker(resource: Resource) -> bool:
    if resource.get("resourceType") != "Basic":
        return False
    return any(coding == _CODING for _, coding in objects_at(resource, ("code.coding",)))
