"""The three patch formats, with valid and hostile input."""

import json
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chain.exact_json import canonical, parse
from gateway.fhir.outcome import FhirProblem
from gateway.fhir.patches import OPERATIONS_MAX, patched
from tests.gateway.fhir.model.minimal import fhirpath

PHONE, EMAIL = {"system": "phone", "value": "Secret"}, {"system": "email", "value": "a@b"}
LIZ = {
    "resourceType": "Patient",
    "id": "1",
    "deceasedBoolean": False,
    "extension": [{"url": "urn:x", "valueString": "x"}],
    "maritalStatus": {"text": "single"},
    "name": [{"given": ["A", "B"], "_given": [None, {"id": "b"}]}],
    "telecom": [PHONE, EMAIL],
}


def applied(patch: Any, resource: Any = LIZ) -> Any:
    before, changes = (parse(json.dumps(each).encode()) for each in (resource, patch))
    assert isinstance(before, dict)
    return json.loads(canonical(patched(before, changes)))


@pytest.mark.parametrize(
    ("patch", "changed"),
    [
        ([{"op": "remove", "path": "/telecom/0"}], {"telecom": [EMAIL]}),
        (
            [{"op": "copy", "from": "/telecom/0", "path": "/telecom/-"}],
            {"telecom": [PHONE, EMAIL, PHONE]},
        ),
        (
            {"telecom": None, "maritalStatus": {"id": "m"}},
            {"telecom": None, "maritalStatus": {"id": "m", "text": "single"}},
        ),
        (fhirpath("add", "Patient", name="birthDate", value="1970"), {"birthDate": "1970"}),
        (
            fhirpath(
                "add",
                "Patient",
                name="contact",
                value={"part": [{"name": "telecom", "valueContactPoint": PHONE}]},
            ),
            {"contact": [{"telecom": [PHONE]}]},
        ),
        (
            fhirpath("delete", "Patient.telecom.where(system = 'phone' and value='Secret')"),
            {"telecom": [EMAIL]},
        ),
        (fhirpath("delete", "Patient.telecom.last()"), {"telecom": [PHONE]}),
        (fhirpath("delete", "Patient.birthDate"), {}),
        (fhirpath("delete", "Patient.maritalStatus.text"), {"maritalStatus": None}),
        (fhirpath("delete", "Patient.extension('urn:x')"), {"extension": None}),
        (
            fhirpath("delete", "name.given[0]"),
            {"name": [{"given": ["B"], "_given": [{"id": "b"}]}]},
        ),
        (
            fhirpath(
                "replace", "Patient.deceased.ofType(boolean)", value={"valueDateTime": "2020"}
            ),
            {"deceasedBoolean": None, "deceasedDateTime": "2020"},
        ),
        (
            fhirpath("insert", "Patient.telecom", index=0, value={"valueContactPoint": EMAIL}),
            {"telecom": [EMAIL, PHONE, EMAIL]},
        ),
        (fhirpath("move", "Patient.telecom", source=0, destination=1), {"telecom": [EMAIL, PHONE]}),
    ],
)
def test_patch_changes_only_its_target(patch: Any, changed: dict[str, Any]) -> None:
    expected = {name: each for name, each in (LIZ | changed).items() if each is not None}
    assert applied(patch) == expected


@pytest.mark.parametrize(
    ("patch", "status"),
    [
        ("Secret", 400),
        ([{"op": "append", "path": "/id", "value": "Secret"}], 400),
        ([{"op": "test", "path": "/telecom/0/value", "value": "x"}], 409),
        ([{"op": "remove", "path": "/Secret"}], 422),
        ([{"op": "replace", "path": "", "value": []}], 422),
        ({"id": "2"}, 422),
        ({"resourceType": "Group"}, 422),
        ([{"op": "copy", "from": "/telecom", "path": "/telecom/-"}] * 60, 413),
        ([{"op": "test", "path": "/id", "value": "1"}] * (OPERATIONS_MAX + 1), 413),
        (fhirpath("delete", "Patient.telecom"), 422),
        (fhirpath("delete", "Patient.Secret"), 422),
        (fhirpath("delete", "Patient"), 422),
        (fhirpath("delete", "Observation.id"), 400),
        (fhirpath("delete", "Patient.telecom.where(system != 'phone')"), 400),
        (fhirpath("add", "Patient", name="id", value="2"), 422),
        (fhirpath("replace", "Patient.maritalStatus"), 400),
        (fhirpath("move", "Patient.telecom", source=2, destination=0), 422),
    ],
)
def test_rejects_an_invalid_patch_without_quoting_content(patch: Any, status: int) -> None:
    with pytest.raises(FhirProblem) as caught:
        applied(patch)
    assert caught.value.status == status
    assert b"Secret" not in canonical(caught.value.document())


def test_path_evaluation_is_bounded() -> None:
    patch = fhirpath("delete", "Patient.telecom.where(system='fax')")
    patch["parameter"] *= OPERATIONS_MAX
    with pytest.raises(FhirProblem, match=r"patch\.too_costly"):
        applied(patch, {**LIZ, "telecom": [PHONE] * 100})


POINTERS = st.sampled_from(
    [
        "",
        "/",
        "x",
        "/id/0",
        "/telecom",
        "/telecom/-",
        "/telecom/-/x",
        "/telecom/9",
        "/~",
        "/deceasedBoolean/x",
    ]
)
OPERATIONS = st.fixed_dictionaries(
    {
        "op": st.sampled_from(["add", "remove", "replace", "move", "copy", "test"]),
        "path": POINTERS,
        "from": POINTERS,
        "value": st.sampled_from([None, 1, "x", [], {}]),
    }
)


@settings(max_examples=100)
@given(st.lists(OPERATIONS, max_size=3))
def test_unusual_pointers_are_rejected_without_crashing(patch: Any) -> None:
    with suppress(FhirProblem):
        assert applied(patch)["id"] == "1"


def test_copying_from_the_end_of_an_array_is_rejected() -> None:
    with pytest.raises(FhirProblem) as caught:
        applied([{"op": "copy", "from": "/telecom/-", "path": "/contact"}])
    assert caught.value.status == 422
