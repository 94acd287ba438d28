"""Resources are trimmed to the requested elements and tagged SUBSETTED."""

from gateway.fhir.search.summary import SUBSETTED, subset
from tests.gateway.fhir.index.archive import value

LIZ = value(
    {
        "resourceType": "Patient",
        "id": "1",
        "meta": {"versionId": "3", "tag": [{"code": "mine"}]},
        "text": {"div": "<div/>"},
        "contained": [{"resourceType": "Organization"}],
        "name": [{"family": "Conn"}],
        "_birthDate": {"extension": []},
        "birthDate": "1980",
        "maritalStatus": {"text": "married"},
    }
)
HEIGHT = value(
    {
        "resourceType": "Observation",
        "id": "2",
        "text": {"div": "<div/>"},
        "status": "final",
        "code": {"text": "Height"},
        "valueQuantity": {"value": 1.50},
        "note": [{"text": "tall"}],
    }
)


def test_summary_modes() -> None:
    assert subset(LIZ, "false") is LIZ
    assert set(subset(LIZ, "true")) == {
        "resourceType",
        "id",
        "meta",
        "name",
        "birthDate",
        "_birthDate",
    }
    assert set(subset(HEIGHT, "text")) == {"resourceType", "id", "meta", "text", "status", "code"}
    assert set(subset(LIZ, "data")) == set(LIZ) - {"text"}
    assert "text" not in subset(value({"resourceType": "Basic", "text": {}, "code": {}}), "true")


def test_elements_parameter() -> None:
    assert set(subset(HEIGHT, "false", ("value",))) == {
        "resourceType",
        "id",
        "meta",
        "status",
        "code",
        "valueQuantity",
    }
    assert set(subset(LIZ, "false", ("birthDate", "name"))) == {
        "resourceType",
        "id",
        "meta",
        "name",
        "birthDate",
        "_birthDate",
    }
    assert "note" not in subset(HEIGHT, "true", ("note", "value"))


def test_tags_the_subset_and_leaves_the_original_unchanged() -> None:
    meta = subset(LIZ, "true")["meta"]
    assert meta == {"versionId": "3", "tag": [{"code": "mine"}, SUBSETTED]}
    assert LIZ["meta"] == {"versionId": "3", "tag": [{"code": "mine"}]}


def test_keeps_a_mandatory_choice() -> None:
    taken = value({"resourceType": "MedicationStatement", "medicationReference": {}, "note": []})
    assert set(subset(taken, "false", ("status",))) == {
        "resourceType",
        "meta",
        "medicationReference",
    }
