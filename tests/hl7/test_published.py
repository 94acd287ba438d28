"""Compares the gateway with HL7's published definitions, search parameters and examples."""

import json
from functools import cache
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, cast

import fhirpathpy
import pytest
from fhirpathpy.models import models

from chain.exact_json import Value, parse
from gateway.fhir.definitions import type_definition
from gateway.fhir.invariants import violations
from gateway.fhir.supported import GOODS_TYPES, SUPPORTED
from tests.gateway.fhir.index.archive import value
from tests.gateway.fhir.model.minimal import faults
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import served
from tests.hl7.constraints import constraints, for_fhirpathpy, invariants
from tests.hl7.generate import ELEMENTS_FILE, FILE, generate, generate_elements
from tests.hl7.package import INTEGRITY, Package, fetch, last, type_name
from tests.hl7.parameters import US_CORE
from tests.support.npm import verified

pytestmark = pytest.mark.long

UNSUPPORTED = {
    "_content": "needs a full-text index, which would be a second copy of every record",
    "_text": "needs a full-text index of narratives",
    "composition": "the entries of a document are not indexed; it is found by patient",
    "message": "messages are not stored",
    "_query": "the gateway has no named queries",
    "near": "needs a spatial index; Location has address-city and address-postalcode",
}
REJECTED_EXAMPLES = {
    "DeviceUseStatement-example": {"fhir.wrong_target"},  # a Procedure as the reason
    "OrganizationAffiliation-orgrole1": {"fhir.wrong_target"},  # a "Network" resource
    "MedicationRequest-medrx0301": {"fhir.wrong_target"},  # a Practitioner as the dispenser
    "Observation-clinical-gender": {"fhir.wrong_target"},  # an Encounter as the performer
}


@pytest.fixture(scope="module")
def package() -> Package:
    return fetch()


def test_committed_definitions_match_the_generated_ones(package: Package) -> None:
    assert FILE.read_text("utf-8").splitlines() == generate(package).splitlines()
    assert ELEMENTS_FILE.read_text("utf-8").splitlines() == generate_elements(package).splitlines()


def test_rejects_a_package_with_another_hash() -> None:
    with pytest.raises(ValueError, match="pinned hash"):
        verified(b"other", INTEGRITY)


async def test_capability_statement_has_every_r4_parameter(
    package: Package, tmp_path: Path
) -> None:
    async with served(Hospitals(), tmp_path) as harness:
        statement = (await harness.a.get("/metadata", who=None)).document
    announced = {
        (each["type"], one["name"], one["type"])
        for each in statement["rest"][0]["resource"]
        for one in each.get("searchParam", ())
    }
    published = {
        (kind, each["code"], each["type"])
        for each, kind in product(package.all("SearchParameter"), SUPPORTED.keys() - {"Binary"})
        if {kind, "Resource", "DomainResource"} & set(each["base"])
    }
    assert {name for _, name, _ in published - announced} == UNSUPPORTED.keys()
    assert announced - published == {each[:3] for each in US_CORE} | {
        ("Bundle", "patient", "reference"),
        *product(GOODS_TYPES, ("gtin", "lot", "serial"), ["token"]),
        ("ChargeItem", "status", "token"),
        ("DeviceUseStatement", "status", "token"),
        ("Procedure", "device", "reference"),
    }
    page = (Path(__file__).parents[2] / "docs" / "reference" / "fhir-search.md").read_text()
    assert [name for _, name, _ in published ^ announced if f"`{name}`" not in page] == []


def test_validator_knows_every_r4_element(package: Package) -> None:
    different = set()
    for path in package.reachable():
        published = {
            (
                member,
                element["max"] != "1",
                bool(element["min"]) and member == name,
                frozenset(map(last, of.get("targetProfile", ()))) - {"Resource"}
                if kind == "Reference"
                else frozenset(),
            )
            for name, element in package.children(path).items()
            for member, kind, of in package.members(element)
        }
        ours = {
            (
                each.name,
                each.many,
                each.required,
                frozenset(each.targets if each.kind == "Reference" else ()),
            )
            for each in type_definition(type_name(path)).elements.values()
        }
        different |= {(path, *each) for each in published ^ ours}
    assert not different, different


def test_hl7_examples_are_valid(package: Package) -> None:
    assert len(package.examples) > 400
    refused = {
        name: {reason for reason, _ in found}
        for name, raw in package.examples.items()
        if (found := faults(cast("dict[str, Value]", parse(raw))))
    }
    assert refused == REJECTED_EXAMPLES


_STAND_INS = {"boolean": True, "decimal": 1, "positiveInt": 1, "dateTime": "2020"}
"""Values for elements that no example has. For other types, only their presence matters."""


def test_invariants_agree_with_fhirpathpy(
    package: Package, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Evaluates each invariant on objects assembled from random members of HL7's examples."""
    monkeypatch.setattr(fhirpathpy, "parse", cache(fhirpathpy.parse))
    members: dict[str, dict[str, list[Any]]] = {}
    for _, raw in sorted(package.examples.items()):
        example = json.loads(raw)
        for path, found in package.objects(example["resourceType"], example):
            for name, member in found.items():
                members.setdefault(path, {}).setdefault(name, []).append(member)
    random, seen_broken, different = Random(0), set(), {}
    for path, known in members.items():
        checked = {each["key"] for each in invariants(package, path) if each["expression"]}
        for rule in constraints(package.element(path)):
            text = rule["expression"]
            if rule["key"] not in checked:
                continue
            if "<=" in text or "when in" in text:
                continue  # FHIRPath leaves some cases of these undefined; see test_invariants.py
            expression = for_fhirpathpy(rule, path)
            used = [
                [
                    (member, one)
                    for member, kind, _ in package.members(element)
                    for one in known.get(member) or [_STAND_INS.get(kind, "a")]
                ]
                for name, element in package.children(path).items()
                if name in text
            ]
            for _ in range(30):
                mixed = dict(random.choice(each) for each in used if random.random() < 0.6)
                reasons = {each.reason for each in violations(type_name(path), value(mixed), path)}
                is_broken = f"fhir.{rule['key']}" in reasons
                if is_broken != (
                    fhirpathpy.evaluate(mixed, expression, {}, models["r4"]) == [False]
                ):
                    different[rule["key"]] = mixed
                seen_broken |= reasons
    assert different == {}
    assert len(seen_broken) > 40
