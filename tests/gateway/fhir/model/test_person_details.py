"""The name and number that stand for a Patient."""

import pytest

from gateway.fhir.person_details import details_of

NOW_MS = 1_800_000_000_000
MEDICAL = {"coding": [{"system": "http://terminology.hl7.org/CodeSystem/v2-0203", "code": "MR"}]}
INSURER = {"system": "urn:insurer", "value": "INS-777"}
OWN = {"system": "urn:mrn", "value": "M|1"}
ANOTHER_HOSPITAL = {"system": "urn:other", "value": "B-2", "type": MEDICAL}


@pytest.mark.parametrize(
    ("names", "name", "index"),
    [
        ([{"use": "maiden", "family": "Schmidt"}, {"family": "Berg"}], "Berg", 1),
        ([{"use": "usual", "text": "Zo"}, {"use": "official", "given": ["Zoë"]}], "Zoë", 1),
        ([{"use": "official", "text": "Old", "period": {"end": "2020"}}, {"text": "N"}], "N", 1),
        ([{"use": "official"}, {"use": "old", "given": ["A", "B"], "family": "C"}], "A B C", 1),
        ([{"family": "First"}, {"family": "Second"}], "First", 0),
        ([{"use": [], "given": [None, {}], "family": 1}], "", 0),
        ("Berg", "", 0),
    ],
)
def test_the_official_name_stands_for_a_patient(names, name, index):
    details = details_of({"resourceType": "Patient", "name": names}, (), NOW_MS)
    assert (details.name, details.name_index) == (name, index)


@pytest.mark.parametrize(
    ("identifiers", "number"),
    [
        ([INSURER, ANOTHER_HOSPITAL, OWN], "M|1"),
        ([INSURER, ANOTHER_HOSPITAL], "B-2"),
        ([OWN | {"use": "old", "value": "M0"}, OWN], "M|1"),
        ([INSURER], ""),
        ([None, {"value": 1}], ""),
    ],
)
def test_the_hospitals_number_stands_for_a_patient(identifiers, number):
    patient = {"resourceType": "Patient", "identifier": identifiers}
    assert details_of(patient, ("urn:mrn",), NOW_MS).number == number
