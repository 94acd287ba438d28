"""Every generated search parameter finds its values, including composites and modifiers."""

from typing import Any

import pytest

from gateway.database import Database
from gateway.fhir.definitions import type_definition
from gateway.fhir.r4 import Path
from gateway.fhir.search.entry import ENTRY, ENTRY_BYTES_MAX
from gateway.fhir.search.extract import extract
from gateway.fhir.search.parameters import TYPES, parameters_of
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.text import soundex_codes
from tests.gateway.fhir.index.archive import Archive, query_of, value


def concept(code: str, system: str = "urn:s") -> dict[str, Any]:
    return {"coding": [{"system": system, "code": code}]}


def measured(code: str, number: int) -> dict[str, Any]:
    return {"code": concept(code), "valueQuantity": {"value": number, "unit": "mm"}}


SAMPLES: dict[str, Any] = {
    **dict.fromkeys(("code", "id", "string", "uri", "url", "canonical", "markdown"), "urn:a"),
    **dict.fromkeys(("date", "dateTime", "instant"), "2020"),
    **{each: {"value": 1} for each in ("Age", "Duration", "Money", "Quantity")},
    **dict.fromkeys(("decimal", "integer"), 1),
    "boolean": True,
    "Address": {"city": "a"},
    "CodeableConcept": concept("a"),
    "Coding": {"code": "a"},
    "ContactPoint": {"value": "a"},
    "Extension": {"valueDateTime": "2020"},
    "HumanName": {"given": ["a"]},
    "Identifier": {"value": "a"},
    "Period": {"end": "2020"},
    "Range": {"low": {"value": 1}},
    "Reference": {"reference": "urn:a"},
    "Timing": {"event": ["2020"]},
}


def with_value_at(kind: str, path: Path, depth: int = 0) -> Any:
    """Returns an object with a value at `path`, structured according to the type definitions."""
    if depth == len(path.elements):
        return SAMPLES[kind] | dict([path.where]) if path.where else SAMPLES[kind]
    element = type_definition(kind).elements[path.elements[depth]]
    inner = with_value_at(element.kind, path, depth + 1)
    return {element.name: [inner] if element.many else inner}


def test_every_path_of_every_parameter_yields_a_value() -> None:
    for kind in TYPES:
        for parameter in parameters_of(kind).values():
            for path in parameter.paths:
                entry = extract(value({"resourceType": kind} | with_value_at(kind, path)))
                kept = (
                    entry.tokens,
                    entry.dates,
                    entry.strings,
                    entry.references,
                    entry.quantities,
                )
                assert any(parameter.name in each for each in kept), (kind, path)


def test_both_parts_of_a_composite_must_match_in_the_same_element(database: Database) -> None:
    archive = Archive(database)
    archive.put("high", "Observation", component=[measured("sys", 150), measured("dia", 80)])
    archive.put("turned", "Observation", component=[measured("sys", 80), measured("dia", 150)])
    archive.put("single", "Observation", **measured("sys", 150))
    archive.put("mixed", "Observation", **measured("sys", 80), component=[measured("dia", 150)])
    archive.put("dated", "Observation", code=concept("a$b"), valueDateTime="2020-02")
    archive.put("said", "Observation", code=concept("note"), valueString="Pale")
    coloured = {"code": concept("eye"), "valueCodeableConcept": concept("blue")}
    archive.put("eye", "Observation", component=[coloured, {"code": concept("hair")}])
    for text, expected in {
        "code-value-quantity=sys$gt140": {"single"},
        "component-code-value-quantity=urn:s|SYS$gt140||mm": {"high"},
        "component-code-value-quantity=urn:other|sys$gt140": set(),
        "component-code-value-quantity=sys$gt140||kg": set(),
        "combo-code-value-quantity=sys$gt140": {"high", "single"},
        "combo-code-value-quantity=sys$lt70,dia$lt90": {"high"},
        "code-value-date=a\\$b$2020": {"dated"},
        "code-value-string=note$pa": {"said"},
        "combo-code-value-concept=eye$urn:s|blue": {"eye"},
        "combo-code-value-concept=hair$blue": set(),
    }.items():
        assert archive.found("Observation", text) == expected, text
    archive.put("liz", "Patient")
    has = "_has:Observation:patient:combo-code-value-quantity"
    assert archive.found("Patient", f"{has}=sys$150") == {"liz"}
    assert archive.found("Patient", f"{has}=sys$151") == set()


def test_finds_a_document_by_its_relationship_to_another(database: Database) -> None:
    archive = Archive(database)
    old, other = (archive.put(each, "DocumentReference") for each in ("old", "other"))
    relations = [
        {"code": code, "target": {"reference": f"DocumentReference/{target}"}}
        for code, target in (("replaces", old), ("appends", other))
    ]
    archive.put("new", "DocumentReference", relatesTo=relations)
    assert archive.found("DocumentReference", f"relationship={old}$replaces") == {"new"}
    assert archive.found("DocumentReference", f"relationship={other}$replaces") == set()


def test_type_and_value_must_belong_to_the_same_identifier(database: Database) -> None:
    archive = Archive(database)
    for name, numbers in (("a", {"MR": "1", "SS": "2"}), ("b", {"MR": "2", "SS": "3"})):
        identifiers = [{"type": concept(kind), "value": each} for kind, each in numbers.items()]
        archive.put(name, "Patient", identifier=identifiers)
    assert archive.found("Patient", "identifier:of-type=urn:s|MR|2") == {"b"}
    assert archive.found("Patient", "identifier:of-type=urn:other|MR|2") == set()
    assert archive.found("Patient", "identifier:of-type=urn:s|MR|3,urn:s|SS|2") == {"a"}


def test_finds_names_phonetically(database: Database) -> None:
    coded = soundex_codes("Ashcraft Tymczak Pfister Honeyman O'Hara 王")
    assert coded == ["a261", "t522", "p236", "h555", "o600", "王"]
    archive = Archive(database)
    archive.put("ann", "Patient", name=[{"family": "Meyer", "given": ["Ann"]}])
    archive.put("bob", "Patient", name=[{"family": "Maier", "given": ["Bob"]}])
    assert archive.found("Patient", "phonetic=Mayr") == {"ann", "bob"}
    assert archive.found("Patient", "phonetic=Anne Mayr") == {"ann"}


def test_finds_a_canonical_with_and_without_its_version(database: Database) -> None:
    archive = Archive(database)
    archive.put("a", "QuestionnaireResponse", questionnaire="urn:q|1")
    archive.put("b", "QuestionnaireResponse", questionnaire="urn:q|2")
    assert archive.found("QuestionnaireResponse", "questionnaire=urn:q") == {"a", "b"}
    assert archive.found("QuestionnaireResponse", "questionnaire=urn:q|2") == {"b"}


def test_answers_the_largest_allowed_queries(database: Database) -> None:
    archive = Archive(database)
    archive.put("a", "Observation", **measured("c63", 1))
    values = ",".join(f"c{each}$1" for each in range(64))
    assert archive.found("Observation", f"combo-code-value-quantity={values}") == {"a"}
    assert archive.found("Observation", "focus.identifier=a") == set()
    assert archive.found("Patient", "phonetic=" + "a+" * 255) == set()


@pytest.mark.parametrize(
    ("kind", "text", "code"),
    [
        ("Observation", "code-value-quantity=a$1$2", "wrong_composite"),
        ("Observation", "code-value-quantity=urn:s|$1", "wrong_composite"),
        ("Observation", "code-value-quantity=a$", "empty_value"),
        ("Observation", "code-value-quantity=a$b", "wrong_quantity"),
        ("Observation", "code-value-quantity:missing=true", "unsupported"),
        ("Observation", "_sort=code-value-quantity", "unknown_sort"),
        ("Observation", "code:of-type=a|b|c", "unsupported"),
        ("Observation", "&".join(["focus.identifier=a"] * 8), "too_many_values"),
        ("Patient", "identifier:of-type=MR|1", "wrong_token"),
        ("Patient", "identifier:of-type=a|MR|", "wrong_token"),
        ("Patient", "phonetic=Meyer,12", "empty_value"),
        ("Patient", "phonetic:exact=a", "unsupported"),
    ],
)
def test_rejects_invalid_values(kind: str, text: str, code: str) -> None:
    with pytest.raises(SearchProblem) as refused:
        query_of(kind, text)
    assert refused.value.code == f"search.{code}"


def test_entry_fits_the_size_limit_for_any_resource() -> None:
    wide = "\U00020000" * 512
    one = dict.fromkeys(("system", "code", "display", "reference", "unit", "value"), wide)
    one |= {"identifier": dict(one), "type": concept(wide, wide)}
    names = {
        path.elements[0] for each in parameters_of("Observation").values() for path in each.paths
    }
    many = {"coding": [{"code": f"{each}"} for each in range(2_000)]}
    for members in (
        dict.fromkeys(names, one)
        | {"category": [concept(wide[each:], wide[each:]) for each in range(200)]},
        {"component": [{"code": many, "valueCodeableConcept": many}]},
    ):
        raw = ENTRY.encode(extract(value({"resourceType": "Observation"} | members)))
        assert len(raw) <= ENTRY_BYTES_MAX
        assert ENTRY.decode(raw).cut
