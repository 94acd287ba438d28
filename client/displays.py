"""Removes the `display` of references, which would tell a reader what a restricted record says."""

import re
from collections.abc import Callable
from typing import Final

from chain.errors import InvalidMessage
from chain.exact_json import Value, compact, parse

Object = dict[str, Value]

UNIDENTIFIED: Final = bytes(32)
"""Stands for the target of a reference without a record ID, which may be any restricted record."""
_RECORD: Final = re.compile(r"/([0-9a-f]{64})(?:[/#]|\Z)")
"""A record ID is unique, so it identifies its record under any base URL and in any version."""
_TYPE_IN_URL: Final = re.compile(r"(?:\A|/)([A-Z][A-Za-z]+)/[^/]+(?:/_history/[^/]+)?\Z")
_TYPE: Final = re.compile(r"(?:\A|/)([A-Z][A-Za-z]+)\Z")
_PLACEHOLDER: Final = re.compile(
    r"\w+ that was not imported|More readings, which are not listed here"
)
"""The displays with which an import or the HL7 v2 intake marks a gap. They describe no record."""
_WITHHELD: Final = '<div xmlns="http://www.w3.org/1999/xhtml">This text is withheld.</div>'
_NOT_CLINICAL_NAMES: Final = """
CapabilityStatement CodeSystem DeviceDefinition Endpoint HealthcareService InsurancePlan Location
Medication MedicationKnowledge Organization OrganizationAffiliation Patient PlanDefinition
Practitioner PractitionerRole Questionnaire ResearchStudy Slot StructureDefinition Substance
ValueSet actor additive additiveReference asserter assessor assigner associatedMedication
authenticator author authorReference authority beneficiary careManager collector contributor
costCenter coverageArea custodian definition deliverFrom deliverTo destination domain endpoint
enterer entity expressedBy facility generalPractitioner healthcareService individual
informationSource insurer interpreter issuer location locationReference managingEntity
managingOrganization manufacturer medicationReference member network observer onBehalfOf operator
orderer organization origin other owner participant participatingOrganization party patient payor
performer performingOrganization policyHolder practitioner prescriber principalInvestigator
productReference protocol providedBy provider publisher receiver recipient recorder referrer
regulatoryAuthority reportedReference requester requestingOrganization requestor responsible
responsibleParty resultsInterpreter sender serviceProvider site slot source sourcePatientInfo
sponsor study subject subscriber substanceReference supplier usedReference verifiedWith who
"""
_NOT_CLINICAL: Final = frozenset(_NOT_CLINICAL_NAMES.split())
"""The resource types for people, places, drugs and catalogs, and the elements that name them."""


def hide_displays(document: Value, is_hidden: Callable[[bytes], object]) -> bool:
    """Removes, in place, the display of each reference to a record for which `is_hidden` is true.
    That record can be `UNIDENTIFIED`. Returns whether there was one. Narratives often repeat
    displays, so they are then withheld."""
    has_hidden = False
    references, narratives = _parts(document)
    for element, reference in references:
        if "display" not in reference and "_display" not in reference:
            continue
        record = _target(document, element, reference)
        if record is not None and is_hidden(record):
            reference.pop("display", None)
            reference.pop("_display", None)  # It can have translations.
            has_hidden = True
    if has_hidden:
        for narrative in narratives:
            narrative["div"] = _WITHHELD
    return has_hidden


def has_unidentified(document: Value) -> bool:
    """Returns whether `document` refers to an `UNIDENTIFIED` record, with or without a display."""
    references, _ = _parts(document)
    for element, reference in references:
        if _target(document, element, reference) == UNIDENTIFIED:
            return True
    return False


def _parts(document: Value) -> tuple[list[tuple[str, Object]], list[Object]]:
    """Returns the objects that may be references, with their elements, and the narratives."""
    references, narratives = [], []
    values = [("", document)]
    for element, value in values:  # This visits every value, because the list grows.
        if type(value) is list:
            values += [(element, item) for item in value]
        elif type(value) is dict:
            values += value.items()
            if "div" in value:
                narratives.append(value)
            if "reference" in value or "identifier" in value or "type" in value:
                references.append((element, value))
    return references, narratives


def _target(document: Value, element: str, reference: Object) -> bytes | None:
    """Returns the record that `reference` names in `element` of `document`, or `UNIDENTIFIED` if it
    may name a clinical record in another way than by its ID, or else None."""
    url, stated = reference.get("reference"), reference.get("type")
    kind = _TYPE.search(stated) if isinstance(stated, str) else None
    if isinstance(url, str):
        if named := _RECORD.search(url):
            return bytes.fromhex(named[1])
        # Such a URL names a part of the same record.
        is_bundle = isinstance(document, dict) and document.get("resourceType") == "Bundle"
        if is_bundle or url.startswith("#"):
            return None
        kind = _TYPE_IN_URL.search(url) or kind
    elif kind is None and not isinstance(reference.get("identifier"), dict):
        return None
    name = element if kind is None else kind[1]
    if name in _NOT_CLINICAL or _PLACEHOLDER.fullmatch(str(reference.get("display"))):
        return None
    return UNIDENTIFIED


def without_displays(content: bytes, is_hidden: Callable[[bytes], object]) -> bytes:
    """Applies `hide_displays` to a record's `content`, which need not be JSON."""
    try:
        document = parse(content, bytes_max=len(content))
    except InvalidMessage:
        return content
    return compact(document) if hide_displays(document, is_hidden) else content
