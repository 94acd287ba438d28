"""Tests that labels have a fixed length and that no content can make labeling fail."""

import json

import pytest

from client.crypto.label import LABEL_BYTES, NO_LABEL, label_of


def fields(**resource: object) -> list[str]:
    label = label_of(json.dumps(resource).encode())
    assert len(label) == LABEL_BYTES
    return label.rstrip(b"\0").decode().split("\n")


def test_label_has_kind_date_code_and_title() -> None:
    coding = {"system": "http://snomed.info/sct", "code": "185349003", "display": "Check\nup"}
    assert fields(
        resourceType="Encounter",
        type=[{"coding": [coding]}],
        period={"start": "2025-09-02T08:30:00+02:00"},
    ) == ["Encounter", "2025-09-02", "sct-185349003", "Check up"]


@pytest.mark.parametrize("start", ["", "x"])
def test_long_title_is_truncated_at_a_character_boundary(start: str) -> None:
    assert fields(resourceType="CarePlan", title=start + "ä" * 200)[3].endswith("ää…")


@pytest.mark.parametrize("unexpected", [7, [], [[]], {"coding": [None]}, {"text": {}, "start": 1}])
def test_ignores_fields_of_an_unexpected_type(unexpected: object) -> None:
    assert fields(resourceType="Basic", code=unexpected, period=unexpected, title=unexpected) == [
        "Basic",
        "",
        "",
        "",
    ]


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"[]",
        b"{}",
        b'{"resourceType":"\xff"}',
        b'{"resourceType":"\\ud800"}',
        b'{"code":' * 99_999,
    ],
    ids=range(6),
)
def test_non_fhir_content_has_no_label(content: bytes) -> None:
    assert label_of(content) == NO_LABEL
