"""The patient numbers that prove identity, and the details that contradict it."""

from typing import Any

import pytest

from gateway.fhir.demographics import (
    NUMBERS_MAX,
    Demographics,
    contradictions,
    demographics_of,
    identity_conflicts,
    issued_by,
)

TODAY_MS = 1_800_000_000_000
"""15 January 2027."""
TYPES = "http://terminology.hl7.org/CodeSystem/v2-0203"
OURS = frozenset({"urn:mrn", "Mercy Hospital"})
MERCY = {"display": "Mercy Hospital"}


def number(value: str = "7", code: str = "MR", **more: Any) -> dict[str, Any]:
    kind = {"coding": [{"system": TYPES, "code": code}]}
    return {"type": kind, "system": "urn:mrn", "value": value} | more


def person(*identifiers: Any, **more: Any) -> Demographics:
    found = demographics_of(
        {"resourceType": "Patient", "identifier": [*identifiers]} | more, TODAY_MS
    )
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("identifier", "proves"),
    [
        (number(), True),
        (number(code="PI"), True),
        (number(use="official"), True),
        (number(period={"end": "2027-01-15"}), True),
        (number(period={"end": "2027"}), True),
        (number(system=None, assigner={"display": "Mercy Hospital"}), True),
        (number(system=None, assigner={"identifier": {"value": "urn:mrn"}}), True),
        (number(type=None), True),
        (number(system=None, assigner=MERCY, code="SS"), False),
        (number(system=None, assigner=MERCY, code="DL"), False),
        (number(system=None, assigner=MERCY, type=None), False),
        (number(system=None, assigner=MERCY, type={"coding": [{"code": "MR"}]}), False),
        (number(system=None, assigner=MERCY, type={"text": "MR"}), False),
        (number(system=None), False),
        (number(system="http://insurer.example/policy"), False),
        (number(value=" "), False),
        (number(value="7" * 600), False),
        (number(use="old"), False),
        (number(use="temp"), False),
        (number(period={"end": "2026-12-31"}), False),
        ("7", False),
    ],
)
def test_which_identifiers_prove_identity(identifier: Any, proves: bool) -> None:
    assert bool(issued_by(person(identifier).numbers, OURS)) == proves


def test_value_cannot_imitate_another_issuers_number() -> None:
    sly = person(number("mrn|7", system="urn"))
    assert not issued_by(sly.numbers, {"urn|mrn", "urn:mrn"})


def test_accepts_many_numbers_and_ignores_other_resource_types() -> None:
    assert len(person(*(number(str(each)) for each in range(999))).numbers) == NUMBERS_MAX
    assert demographics_of({"resourceType": "Person", "identifier": [number()]}, TODAY_MS) is None
    assert person(identifier="7", name=7, birthDate=[], gender={}) == Demographics(
        (), (), (), "", "", (), ("birthDate", "gender", "identifier", "name")
    )


@pytest.mark.parametrize(
    ("one", "other", "differs"),
    [
        ({"birthDate": "1970-05-17"}, {"birthDate": "1970"}, ()),
        ({"birthDate": "1970-05-17"}, {"birthDate": "1970-06"}, ("birthDate",)),
        ({"birthDate": "1970-05-17"}, {}, ()),
        ({"gender": "female"}, {"gender": "unknown"}, ()),
        ({"gender": "female"}, {"gender": "male"}, ("gender",)),
        ({"name": [{"family": "O'Brien"}]}, {"name": [{"family": "OBRIEN"}]}, ()),
        ({"name": [{"family": "Müller"}]}, {"name": [{"family": "muller"}]}, ()),
        (
            {"name": [{"family": "Ames"}, {"use": "maiden", "family": "Brook"}]},
            {"name": [{"family": "Brook"}]},
            (),
        ),
        ({"name": [{"family": "Ames"}]}, {"name": [{"family": "Brook"}]}, ("name",)),
        ({"name": [{"family": "Ames"}]}, {"name": [{"text": "A. Brook"}]}, ()),
        ({"name": [{"family": "Sørensen"}]}, {"name": [{"family": "Sorensen"}]}, ()),
        ({"name": [{"given": ["Anna"]}]}, {"name": [{"given": ["Berta"]}]}, ("name.given",)),
        ({"name": [{"given": ["Twin A"]}]}, {"name": [{"given": ["Twin B"]}]}, ("name.given",)),
        ({"name": [{"given": ["Anna"]}]}, {"name": [{"given": ["A."]}]}, ()),
        ({"name": [{"given": ["Alexandra"]}]}, {"name": [{"given": ["ALEX"]}]}, ()),
        ({"name": [{"given": ["Anna", "Maria"]}]}, {"name": [{"given": ["Maria"]}]}, ()),
    ],
)
def test_contradicting_details(one: Any, other: Any, differs: tuple[str, ...]) -> None:
    pair = person(**one), person(**other)
    assert contradictions(*pair) == contradictions(*reversed(pair)) == differs


def test_update_must_keep_a_number_or_every_detail() -> None:
    def found(new: Demographics, *, correcting: bool = False) -> tuple[str, ...]:
        return identity_conflicts(current, new, OURS, changes_max=int(correcting))

    details = {"birthDate": "1970-05-17", "gender": "female"}
    current = person(number(), **details)
    assert found(person(number(), number("8"), **details)) == ()
    assert found(person(number())) == ("birthDate", "gender")
    assert found(person(**details)) == ("identifier",)
    assert found(person(number("8"))) == ("identifier",)
    assert found(person(number("8")), correcting=True) == ("identifier",)
    assert found(person(number("8"), number(use="old"), **details)) == ()
    assert found(person(number(), birthDate="2001-01-01", gender="female")) == ("birthDate",)
    assert found(person(number(), birthDate="2001-01-01", gender="female"), correcting=True) == ()
    both = person(number(), birthDate="2001-01-01", gender="male")
    assert found(both, correcting=True) == ("birthDate", "gender")
