"""An element that repeats in a bundle gets the same answer as if it occurred only once."""

from typing import Any

import pytest

from gateway.fhir.memo import ENTRIES_MAX, JSON_BYTES_MAX
from gateway.fhir.validation import DEPTH_MAX, ELEMENTS_MAX, BundleScope, Resource, validate
from tests.gateway.fhir.model.bundle_harness import (
    PATIENT,
    bundle,
    caught_problem,
    faults,
    patient,
    planned,
    post,
    weight,
)
from tests.gateway.fhir.model.minimal import resource

DEVICE = {"reference": "Device/1"}
ENCOUNTER = {"resourceType": "Encounter", "status": "finished", "class": {"code": "AMB"}}


def extensions(levels: int) -> list[dict[str, Any]]:
    content = {"extension": extensions(levels - 1)} if levels > 1 else {"valueCode": "a"}
    return [{"url": "urn:x", **content}]


def assert_rejected_after(earlier: Resource, invalid: Resource, reason: str) -> None:
    scope = BundleScope()
    validate(earlier, scope)
    alone, shared = validate(invalid), validate(invalid, scope)
    assert alone is not None
    assert shared is not None
    assert shared.issues == alone.issues
    assert reason in {each.reason for each in shared.issues}


@pytest.mark.parametrize(
    ("earlier", "invalid", "reason"),
    [
        (resource("Goal", note=[{}]), resource("Goal", note=[{}]), "fhir.empty"),
        (resource("Observation", subject=DEVICE), resource("Goal", subject=DEVICE),
         "fhir.wrong_target"),
        (resource("Observation", device=DEVICE), resource("Observation", specimen=DEVICE),
         "fhir.wrong_target"),
        (resource("Observation"), resource("Observation", contained=[patient(id="other")]),
         "fhir.nothing_contained"),
        (resource("Observation"), resource("Observation", subject=DEVICE), "fhir.dom-3"),
        (resource("Procedure", instantiatesUri=[None], _instantiatesUri=[{"id": "a"}]),
         resource("Procedure", instantiatesUri=[None]), "fhir.null"),
    ],
)  # fmt: skip
def test_an_earlier_resource_hides_no_issue(
    earlier: Resource, invalid: Resource, reason: str
) -> None:
    assert_rejected_after(earlier, invalid, reason)


def test_a_repeated_element_can_be_nested_too_deeply() -> None:
    deep = patient(id="p", extension=extensions(DEPTH_MAX))
    assert validate(deep) is None
    assert_rejected_after(deep, resource("Observation") | {"contained": [deep]}, "fhir.too_deep")


@pytest.mark.parametrize("order", [("name", "address"), ("address", "name")])
def test_a_repeated_element_counts_toward_the_size_limit(order: tuple[str, str]) -> None:
    parts = {"name": [{"given": ["A"] * 99}], "address": [{"line": ["B"] * (ELEMENTS_MAX - 50)}]}
    large = patient(**{name: parts[name] for name in order})
    assert_rejected_after(patient(name=parts["name"]), large, "fhir.too_large")


def test_a_bundle_cannot_grow_the_memo_without_limit() -> None:
    scope = BundleScope()
    validate(patient(maritalStatus={"text": "a" * JSON_BYTES_MAX}), scope)
    assert not scope.valid
    for number in range(ENTRIES_MAX + 1):
        assert validate(patient(maritalStatus={"text": str(number)}), scope) is None
    assert len(scope.valid) == ENTRIES_MAX


def test_a_repeated_uri_is_rewritten_in_every_entry() -> None:
    entry = post(weight(extension=[{"url": "urn:x", "valueUri": PATIENT}]))
    owner, *others = planned(bundle(post(patient(), PATIENT), entry, entry)).steps
    expected = [{"url": "urn:x", "valueUri": f"Patient/{owner.id}"}]
    assert [(each.resource or {})["extension"] for each in others] == [expected, expected]


def test_a_repeated_reference_is_resolved_against_each_full_url() -> None:
    observation = weight(encounter={"reference": "Encounter/1"})
    found = planned(
        bundle(
            post(patient(), PATIENT),
            post(observation, "https://a.example/Observation/1"),
            post(observation, "https://a.example/Observation/2"),
            post(observation, "https://b.example/Observation/1"),
            post(ENCOUNTER, "https://b.example/Encounter/1"),
        )
    )
    *_, last, encounter = found.steps
    assert [each.entry for each in found.external] == [1, 2]
    assert (last.resource or {})["encounter"] == {"reference": f"Encounter/{encounter.id}"}


def test_a_repeated_broken_reference_is_reported_in_every_entry() -> None:
    entry = post(weight(encounter={"reference": "urn:oid:1.2"}))
    error = caught_problem(lambda: planned(bundle(post(patient(), PATIENT), entry, entry)))
    assert [reason for reason, _ in faults(error)] == ["bundle.unresolved_reference"] * 2
