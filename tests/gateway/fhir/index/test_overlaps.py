"""Search parameters that share rows still find only their own values."""

from typing import Any

import pytest

from gateway.database import Database
from gateway.fhir.search.extract import REFERENCES_FACTOR, VALUES_MAX
from tests.gateway.fhir.index.archive import HOSPITAL_A, NOW_MS, Archive


@pytest.fixture
def archive(database: Database, evaluation: str) -> Archive:
    return Archive(database)


def measured(code: str, number: int = 1, system: str = "a:b") -> dict[str, Any]:
    coding = {"system": system, "code": code, "display": code}
    return {"code": {"coding": [coding]}, "valueQuantity": {"value": number}}


def test_repeated_values_are_stored_once(archive: Archive) -> None:
    subject = {"reference": f"Patient/{archive.put('liz', 'Patient')}"}
    archive.put("one", "Observation", subject=subject, component=[measured("y")], **measured("x"))
    sizes = archive.index.sizes()
    # Terms: two types, `deceased`, the target, two codes with systems, and y as a `combo-code`.
    assert [sizes[each] for each in ("terms", "refers", "displays")] == [9, 2, 3]


def test_combined_parameter_finds_each_resource_once(archive: Archive) -> None:
    for age, (name, whole, part) in enumerate(
        [
            ("part", measured("y", 2), measured("x")),
            ("whole", measured("x"), measured("y", 2)),
            ("both", measured("x"), measured("x", system="a:c")),
            ("neither", measured("y", 2), measured("z", 3)),
        ]
    ):
        archive.put(name, "Observation", at_ms=NOW_MS - age, component=[part], **whole)
    for query in ("code=x", "code=a:b|x", "code=x,w", "code:text=x", "value-quantity=1"):
        assert archive.search("Observation", f"combo-{query}") == ["part", "whole", "both"]
        assert archive.ask("Observation", f"combo-{query}&_count=1").total == 3
        assert archive.search("Observation", query) == ["whole", "both"]
    assert archive.search("Observation", "combo-code:not=x") == ["neither"]
    assert archive.search("Observation", "combo-code=a:c|") == ["both"]


def test_each_parameter_is_truncated_separately(archive: Archive) -> None:
    parts = [measured(str(each)) for each in range(VALUES_MAX)]
    archive.put("panel", "Observation", component=parts, **measured("x"))
    assert archive.found("Observation", f"component-code={VALUES_MAX - 1}")
    assert not archive.found("Observation", f"combo-code={VALUES_MAX - 1}")
    devices = [{"reference": f"Device/{each}"} for each in range(REFERENCES_FACTOR * VALUES_MAX)]
    archive.put("account", "Account", subject=[*devices, {"reference": "Patient/last"}])
    assert archive.found("Account", "patient=Patient/last")
    assert not archive.found("Account", "subject=Patient/last")


@pytest.mark.parametrize("stated", ["Practitioner", "RelatedPerson"])
@pytest.mark.parametrize("name", ["participant", "practitioner"])
def test_reference_is_followed_only_by_its_parameters(
    archive: Archive, name: str, stated: str
) -> None:
    doctor = archive.put("doctor", "Practitioner", HOSPITAL_A, id="1", active=True)
    individual = {"reference": "urn:uuid:1", "type": stated}
    archive.put("visit", "Encounter", status="planned", participant=[{"individual": individual}])
    found = [
        archive.found("Encounter", f"{name}={doctor}"),
        archive.found("Encounter", f"{name}:Practitioner.active=true"),
        archive.found("Practitioner", f"_has:Encounter:{name}:status=planned"),
        archive.included("Encounter", f"_include=Encounter:{name}"),
        archive.included("Practitioner", f"_revinclude=Encounter:{name}"),
    ]
    assert set(map(bool, found)) == {name == "participant" or stated == "Practitioner"}
