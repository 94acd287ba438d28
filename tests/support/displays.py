"""References without a record ID, for the tests of `client/displays.py` and its browser twin."""

from typing import Any

NUMBER = {"identifier": {"system": "urn:example", "value": "7"}}
WITHOUT_RECORD_ID: list[tuple[str, dict[str, Any], bool]] = [
    ("reasonReference", NUMBER, False),
    ("reasonReference", NUMBER | {"type": "Condition"}, False),
    ("reasonReference", {"type": "Condition"}, False),
    ("reasonReference", {"reference": "https://ehr.example/fhir/Condition/1"}, False),
    ("reasonReference", {"reference": "urn:oid:1.2"}, False),
    ("valueReference", NUMBER, False),
    ("performer", NUMBER | {"type": "CareTeam"}, False),
    ("performer", NUMBER, True),
    ("location", NUMBER, True),
    ("medicationReference", NUMBER, True),
    ("subject", NUMBER | {"type": "Patient"}, True),
    ("focus", NUMBER | {"type": "http://hl7.org/fhir/StructureDefinition/Location"}, True),
    ("focus", {"reference": "https://ehr.example/Api/Practitioner/1/_history/2"}, True),
    ("focus", {"reference": "#contained"}, True),
    ("focus", {}, True),
    ("specimen", {}, True),
    ("coding", {"system": "urn:example", "code": "7"}, True),
    ("relatedArtifact", {"type": "citation"}, True),
    ("encounter", NUMBER | {"display": "Encounter that was not imported"}, True),
    ("result", NUMBER | {"display": "More readings, which are not listed here"}, True),
]
"""An element, its value, and whether a reader without restricted records gets the display."""
