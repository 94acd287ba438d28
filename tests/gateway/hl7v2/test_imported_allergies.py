"""A feed continues the allergies that were imported before it, and loses nothing of them."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.current import statuses
from gateway.fhir.validation import validate
from gateway.hl7v2.datatypes import coded
from gateway.hl7v2.resources import apply
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, message, open_ward, pid, with_keys
from tests.gateway.hl7v2.messages import converted, frame

RXNORM = {"system": "http://www.nlm.nih.gov/research/umls/rxnorm", "code": "7980"}
SNOMED = {"system": "http://snomed.info/sct", "code": "764146007"}
ANAPHYLAXIS = {"manifestation": [{"text": "Anaphylaxis"}], "severity": "severe"}
IMPORTED: dict[str, Any] = {
    "resourceType": "AllergyIntolerance",
    "clinicalStatus": coded("allergyintolerance-clinical", "active"),
    "verificationStatus": coded("allergyintolerance-verification", "confirmed"),
    "category": ["biologic"],
    "criticality": "high",
    "code": {"coding": [RXNORM, SNOMED], "text": "Penicillins"},
    "onsetString": "As a child",
    "recordedDate": "2001-02-03",
    "note": [{"text": "Needed adrenaline"}],
    "reaction": [ANAPHYLAXIS],
}
LISTED = "AL1|1|DA|7980^Penicillin G^RXNORM|MI|Hives|20200101"
DELETION = message("ADT^A60", 9, pid(), "IAM|1|DA|7980^^RXNORM|||D")


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


async def store_allergies(ward: Ward, *allergies: dict[str, Any]) -> None:
    patient = {"reference": f"Patient/{(await with_keys(ward)).hex()}"}
    for allergy in allergies:
        reply = await ward.harness.a.post("/AllergyIntolerance", allergy | {"patient": patient})
        assert reply.status == 201, reply.body


async def test_an_imported_allergy_is_repeated_and_then_deleted(ward: Ward) -> None:
    await store_allergies(ward, IMPORTED)
    await ward.accept(adt("A08", 1, pid(), "V1", LISTED))
    (allergy,) = await ward.stored("AllergyIntolerance")
    assert (allergy["criticality"], allergy["reaction"][0]) == ("high", ANAPHYLAXIS)
    before = ward.versions()
    await ward.accept(adt("A08", 2, pid(), "V1", LISTED))
    assert ward.versions() == before
    await ward.accept(DELETION)
    (allergy,) = await ward.stored("AllergyIntolerance")
    assert statuses(allergy) == {"entered-in-error"}


REFUTED = IMPORTED | {"verificationStatus": coded("allergyintolerance-verification", "refuted")}
OTHER = IMPORTED | {"code": {"coding": [RXNORM | {"system": "urn:example:drugs"}]}}


@pytest.mark.parametrize(
    ("imported", "listed", "entries"),
    [
        pytest.param([IMPORTED, IMPORTED], [LISTED], 2, id="two entries fit"),
        pytest.param([IMPORTED], [LISTED, "AL1|2|DA|764146007^^SCT"], 2, id="two segments fit"),
        pytest.param([REFUTED, IMPORTED], [LISTED], 2, id="one of two is refuted"),
        pytest.param([REFUTED, OTHER], [LISTED], 3, id="refuted or in another system"),
    ],
)
async def test_a_list_adopts_at_most_one_current_entry_for_each_allergen(
    ward: Ward, imported: list[dict[str, Any]], listed: list[str], entries: int
) -> None:
    await store_allergies(ward, *imported)
    await ward.accept(adt("A01", 1, pid(), "V1", *listed), adt("A08", 2, pid(), "V1", *listed))
    stored = await ward.stored("AllergyIntolerance")
    assert len(stored) == entries
    assert sum("identifier" in allergy for allergy in stored) == len(listed)
    assert sum("refuted" in statuses(allergy) for allergy in stored) == imported.count(REFUTED)


def after(imported: dict[str, Any], *segments: str) -> Any:
    """Returns the allergy `imported` after a message for each of `segments`."""
    allergy: Any = imported
    for segment in segments:
        (sent,) = converted(frame("ADT^A60", segment)).resources
        allergy = apply(sent, allergy, {}).get(sent.placeholder, allergy)
        assert validate(allergy) is None
    return allergy


@pytest.mark.parametrize(
    "later",
    [
        LISTED,
        "AL1|1|DA|7980^^RXNORM|MO|Rash",
        'AL1|1|""|7980^^RXNORM|""|""|""',
        "IAM|1|DA|7980^^RXNORM|MI|Rash|U|||||20190101||||||U",
    ],
)
def test_messages_only_add_to_an_imported_allergy(later: str) -> None:
    allergy = after(IMPORTED, LISTED, later)
    hives = {"manifestation": [{"text": "Hives"}], "severity": "mild"}
    assert allergy["reaction"][:2] == [ANAPHYLAXIS, hives]
    assert len(allergy["reaction"]) == 2 + ("Rash" in later)
    assert allergy["category"] == ["biologic", "medication"]
    for name in IMPORTED.keys() - {"reaction", "category"}:
        assert allergy[name] == IMPORTED[name], name


def test_a_message_raises_the_criticality_and_adds_a_code() -> None:
    imported = IMPORTED | {"criticality": "low", "code": {"coding": [RXNORM]}}
    allergy = after(imported, "AL1|1|DA|7980^Penicillin G^RXNORM^764146007^^SCT|SV")
    assert allergy["criticality"] == "high"
    assert allergy["code"] == {"coding": [RXNORM, SNOMED]}


def test_an_imported_denial_does_not_hide_an_exception() -> None:
    code = {"coding": [SNOMED | {"code": "409137002"}], "text": "NKDA"}
    denial = {"resourceType": "AllergyIntolerance", "code": code}
    allergy = after(denial, "AL1|1|DA|409137002^NKDA except penicillin^SCT")
    assert allergy["code"]["text"] == "NKDA except penicillin"
