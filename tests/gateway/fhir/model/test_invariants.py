"""The FHIR R4 invariants. `tests/hl7` compares the generated ones with fhirpathpy."""

import json
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.fhirpath import fields_read
from gateway.fhir.invariants import violations
from gateway.fhir.r4 import R4
from tests.gateway.fhir.index.archive import value
from tests.gateway.fhir.model.minimal import faults, resource
from tests.support.calls import count_calls

UCUM = "http://unitsofmeasure.org"
CODE = {"coding": [{"system": "urn:s", "code": "a"}]}
ABSENT = {"extension": [{"url": "urn:absent", "valueCode": "unknown"}]}
CANCELLED = {"start": "2020", "end": "2020", "cancelationReason": CODE}
PRIVACY = {
    "system": "http://terminology.hl7.org/CodeSystem/consentscope",
    "code": "patient-privacy",
}


@pytest.mark.parametrize(
    ("key", "kind", "wrong", "correction"),
    [
        ("ait-1", "AllergyIntolerance", {}, {"clinicalStatus": CODE}),
        ("age-1", "Age", {"value": 0, "code": "a", "system": UCUM}, {"value": 0.1}),
        ("app-4", "Appointment", CANCELLED | {"status": "booked"}, {"status": "noshow"}),
        ("cnt-3", "Count", {"value": 1.5, "code": "1", "system": UCUM}, {"value": 2}),
        ("ctm-1", "CareTeamParticipant", {"onBehalfOf": {}, "member": {"reference": "Patient/1"}},
         {"member": {"reference": "Practitioner/1"}}),
        ("dom-4", "Patient", {"contained": [{"meta": {"versionId": "1"}}]}, {"contained": [{}]}),
        ("obs-7", "Observation", {"code": CODE, "valueString": "a", "component": [{"code": CODE}]},
         {"code": {"text": "b"}}),
        ("org-1", "Organization", {}, {"_name": ABSENT}),
        ("org-2", "Organization", {"name": "a", "address": [{"use": "work"}, {"use": "home"}]},
         {"address": [{"city": "b"}]}),
        ("per-1", "Period", {"start": "2020-01-01T10:00:00Z", "end": "2020-01-01T10:30:00+01:00"},
         {"end": "2020-01-01"}),
        ("ppc-2", "Consent", {"policyRule": CODE, "scope": {"coding": [PRIVACY]}}, {"patient": {}}),
        ("rng-2", "Range", {"low": {"value": 10}, "high": {"value": 9}}, {"low": {"value": 9.0}}),
        ("rng-2", "Range", {"low": {"value": 500, "unit": "g"}, "high": {"value": 1, "unit": "g"}},
         {"high": {"value": 1, "unit": "kg"}}),
        ("sqty-1", "Range", {"low": {"comparator": "<"}}, {"low": {"value": 1}}),
        ("tim-9", "TimingRepeat", {"offset": 5, "when": ["AC", "CM"]}, {"when": ["AC", "PC"]}),
        ("trd-3", "TriggerDefinition", {"type": "data-added"}, {"data": [{}]}),
    ],
)  # fmt: skip
def test_reports_an_invariant_until_it_is_corrected(
    key: str, kind: str, wrong: dict[str, Any], correction: dict[str, Any]
) -> None:
    assert [each.reason for each in violations(kind, value(wrong), kind)] == [f"fhir.{key}"]
    assert list(violations(kind, value(wrong | correction), kind)) == []


def test_contained_resource_must_be_referenced_or_refer_back() -> None:
    device = {"resourceType": "Device", "id": "d"}
    assert faults(resource("Patient", contained=[device])) == [
        ("fhir.dom-3", "Patient.contained[0]")
    ]
    for members in (
        {"contained": [device | {"patient": {"reference": "#"}}]},
        {"extension": [{"url": "urn:a", "valueUri": "#d"}]},
        {"text": {"status": "generated", "div": "<div><a href='#d'>a</a></div>"}},
    ):
        assert faults(resource("Patient", **{"contained": [device]} | members)) == []


def test_rejects_an_element_with_only_an_id() -> None:
    assert faults(resource("Patient", name=[{"id": "a"}])) == [("fhir.ele-1", "Patient.name[0]")]


def _names(expression: Any) -> set[str]:
    return {expression} if isinstance(expression, str) else set().union(*map(_names, expression))


def test_invariants_never_raise_on_arbitrary_json() -> None:
    pieces = (None, "", "T", "0001-01-01T00:00:00+14:00", 1e308, True, [], [[1]], {"value": {}})
    for kind, invariants in R4.invariants.items():
        names = _names([each["expression"] for each in json.loads(bytes(invariants))])
        for piece in pieces:
            issues = violations(kind, value(dict.fromkeys(names, piece)), kind)
            assert all(each.code == "invariant" for each in issues)


def _calls(members: dict[str, Any]) -> int:
    """Counts the function calls in a validation, which unlike time is the same on every machine."""
    checked = resource("Observation", **members)
    faults(checked)  # loads the types
    return count_calls(lambda: faults(checked))[1]


def test_validation_work_is_linear_in_size() -> None:
    def large(count: int) -> dict[str, Any]:
        return {
            "code": {"coding": [{"code": f"a{each}"} for each in range(count)]},
            "component": [{"code": CODE}] * count,
            "contained": [{"resourceType": "Device", "id": f"d{each}"} for each in range(count)],
            "focus": [{"reference": f"#d{each}"} for each in range(count)],
        }

    assert _calls(large(200)) < 4 * _calls(large(50))


def test_skips_invariants_for_values_not_counted_toward_the_size_limit() -> None:
    few, many = ({"referenceRange": [{"low": [{}] * count}]} for count in (1, 5_000))
    assert _calls(many) < 2 * _calls(few)


def test_project_sample_resources_are_valid() -> None:
    checked = 0
    for file in (Path(__file__).parents[4] / "configs").rglob("*.json"):
        document = json.loads(file.read_bytes())
        if "resourceType" in document:
            for entry in document.get("entry", [{"resource": document}]):
                assert faults(value(entry["resource"])) == [], file.name
                checked += 1
    assert checked > 10


def test_an_expression_reads_the_fields_of_all_its_operands() -> None:
    low, high = ["member", ["member", ["this"], "low"], "value"], ["member", ["this"], "high"]
    assert fields_read(["<=", low, high]) == {"low", "_low", "high", "_high"}
    assert fields_read(["<=", low, ["count", ["this"]]]) is None
