"""A resource type is declared once, in `supported.py`, and everything else is generated."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

from gateway.fhir.definitions import type_definition
from gateway.fhir.ownership import (
    ADMINISTRATIVE_TYPES,
    PARTY_ELEMENTS,
    SHAREABLE_TYPES,
    SUBJECT_ELEMENTS,
)
from gateway.fhir.r4 import R4
from gateway.fhir.search.parameters import TYPES, code_first, parameters_of
from gateway.fhir.supported import SUPPORTED

ROOT = Path(__file__).parents[4]


def test_every_supported_type_has_definitions() -> None:
    assert R4.resources.keys() == SUPPORTED.keys(), "run scripts/definitions"
    assert set(TYPES) == {name for name, each in SUPPORTED.items() if each.allows("search-type")}


def test_no_other_code_lists_the_types() -> None:
    """A type without special rules is named in one place only. The web app has headings and labels
    for some types, and shows the rest under "Other entries"."""
    ordinary = re.compile(r"\b(?:SupplyDelivery|GuidanceResponse)\b")
    naming = [
        file.relative_to(ROOT).as_posix()
        for package in ("cli", "client", "gateway", "ledger", "node", "testnet", "web")
        for file in (ROOT / package).rglob("*")
        if file.suffix in {".py", ".js"} and "node_modules" not in file.parts
        if ordinary.search(file.read_text("utf-8"))
    ]
    assert naming == ["gateway/fhir/supported.py"]


def patient_elements(kind: str, above: tuple[str, ...] = ()) -> Iterator[str]:
    """Yields the paths in a type that may refer to a Patient, except through an extension."""
    for each in type_definition(kind).members:
        if each.kind == "Reference" and "Patient" in (each.targets or ("Patient",)):
            yield each.name
        elif not each.primitive and each.kind not in {kind, *above, "Extension", "Resource"}:
            yield from (f"{each.name}.{it}" for it in patient_elements(each.kind, (kind, *above)))


def test_organization_types_name_patients_only_where_ownership_looks() -> None:
    """Every member reads these records. The exceptions are authors and coded values, and a literal
    reference to a patient in one of them still keeps the resource from the organization."""
    unchecked = {
        f"{kind}.{path}"
        for kind in SHAREABLE_TYPES & SUPPORTED.keys()
        for path in patient_elements(kind)
        if path not in (*SUBJECT_ELEMENTS, *PARTY_ELEMENTS.get(kind, ()))
    }
    assert unchecked == {
        "Device.note.authorReference",
        "Group.characteristic.valueReference",
        "Questionnaire.item.answerOption.valueReference",
        "Questionnaire.item.enableWhen.answerReference",
        "Questionnaire.item.initial.valueReference",
        "ResearchStudy.note.authorReference",
    }


def test_web_app_names_every_type_in_every_language() -> None:
    """The types without a name always have a title, and are listed under their own heading."""
    titled = {"AllergyIntolerance", "Condition", "Immunization", "Medication", "Observation"}
    for file in (ROOT / "web" / "static" / "locales").glob("*.common.json"):
        named = json.loads(file.read_text("utf-8"))["fhir"]["kinds"]
        unnamed = SUPPORTED.keys() - named.keys() - ADMINISTRATIVE_TYPES
        assert unnamed <= titled | {"Procedure"}, file.name


def test_index_can_store_every_parameter() -> None:
    for kind in TYPES:
        table = parameters_of(kind)
        assert len(table) <= 62, "the bits of a bigint, for :missing"
        assert set(R4.resources[kind].compartment) <= table.keys()
        for pair in (one for each in table.values() for one in each.pairs):
            coded, valued = sorted((table[name] for name in pair.names), key=code_first)
            assert coded.kind == "token"
            assert not pair.within or valued.kind in {"token", "reference", "quantity"}
