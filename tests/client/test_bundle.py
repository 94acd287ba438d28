"""Reading the entries of a FHIR file."""

import json
from pathlib import Path
from typing import Any

import pytest

from chain.errors import InvalidMessage
from chain.exact_json import canonical
from client.bundle import read_entries

PATIENT = {
    "resourceType": "Patient",
    "id": "p-1",
    "identifier": [
        {"system": "urn:ssn", "value": "999"},
        {"type": {"coding": [{"code": "MR"}]}, "system": "urn:hospital", "value": "4711"},
    ],
}
URL = "urn:uuid:8c7f4dd7-96ec-4f0d-8c0c-3f1f6e1f0001"


def observation(reference: str | None = "Patient/p-1", **fields: Any) -> dict[str, Any]:
    subject = {} if reference is None else {"subject": {"reference": reference}}
    return {"resourceType": "Observation", **subject, **fields}


def bundle(*resources: Any, **fields: Any) -> dict[str, Any]:
    entries = [
        {"fullUrl": URL[:-1] + str(i), "resource": each, "request": {"method": "POST"}}
        for i, each in enumerate(resources, 1)
    ]
    return {"resourceType": "Bundle", "type": "transaction", "entry": entries, **fields}


def read(document: Any) -> Any:
    return read_entries(json.dumps(document).encode())


def refused(document: Any) -> tuple[str, str]:
    with pytest.raises(InvalidMessage) as caught:
        read(document)
    return caught.value.code, caught.value.field


def test_every_file_becomes_the_entries_of_a_transaction() -> None:
    created = {"request": {"method": "POST", "url": "Patient"}, "resource": PATIENT}
    collection = bundle(type="collection", entry=[{"resource": PATIENT}])
    assert read(PATIENT) == read(collection) == [(created, PATIENT)]
    transaction = bundle(PATIENT, observation())
    assert [entry for entry, _ in read(transaction)] == transaction["entry"]


@pytest.mark.parametrize(
    ("document", "code", "field"),
    [
        ([], "bundle.wrong_type", ""),
        ("text", "bundle.wrong_type", ""),
        (
            {"resourceType": "Consent", "scope": {"coding": [{"code": "patient-privacy"}]}},
            "bundle.consent",
            "resourceType",
        ),
        ({}, "bundle.no_type", "resourceType"),
        (bundle(PATIENT, type="searchset"), "bundle.unsupported_type", "type"),
        (bundle(PATIENT, entry=[]), "bundle.no_entries", "entry"),
        (bundle(PATIENT, entry={"resource": {}}), "bundle.no_entries", "entry"),
        (bundle(PATIENT, entry=[7]), "bundle.wrong_type", "entry[0]"),
        (bundle(PATIENT, entry=[{"fullUrl": "x"}]), "bundle.wrong_type", "entry[0].resource"),
        (bundle(PATIENT, entry=[{"resource": []}]), "bundle.wrong_type", "entry[0].resource"),
    ],
)
def test_rejects_invalid_bundles_with_a_pointer(document: Any, code: str, field: str) -> None:
    assert refused(document) == (code, field)


@pytest.mark.parametrize("method", ["DELETE", "PATCH", "GET", None, 7])
def test_accepts_only_methods_that_create(method: object) -> None:
    document = bundle(PATIENT)
    document["entry"][0]["request"]["method"] = method
    assert refused(document) == ("bundle.unsupported_method", "entry[0].request.method")


def test_preserves_decimals_in_real_bundles(fhir: Path) -> None:
    raw = (fhir / "Liz_Conn.json").read_bytes()
    written: list[str] = []
    json.loads(raw, parse_float=lambda text: written.append(text) or 0.0)  # type: ignore[func-returns-value]
    kept: list[str] = []
    for _, each in read_entries(raw):
        json.loads(canonical(each), parse_float=lambda text: kept.append(text) or 0.0)  # type: ignore[func-returns-value]
    assert len(written) > 50
    assert sorted(kept) == sorted(written)
