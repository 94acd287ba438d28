"""A posted Patient that cannot replace the stored one is rejected if it has anything new."""

from typing import Any

import pytest

from gateway.fhir.identity import IMPORT_ID_DIGITS
from tests.gateway.http.feeds import Feed, by, named, requesting, stub
from tests.gateway.http.harness import Harness, observation, transaction

IMPORTED = "a" * IMPORT_ID_DIGITS
PHONE = {"system": "phone", "value": "555"}
ANNA = named("1", "Anna Ames") | {
    "address": [{"city": "Ulm", "country": "DE"}],
    "telecom": [PHONE],
    "deceasedBoolean": False,
}
DEATH = {"deceasedDateTime": "2020-05-06"}
RESTRICTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
NEW: list[dict[str, Any]] = [
    DEATH,
    {"deceasedBoolean": True},
    {"active": False},
    {"telecom": [PHONE, PHONE | {"value": "556"}]},
    {"address": [{"city": "Rom"}]},
    {"name": [{"family": "Ames", "given": ["Anna", "Maria"]}]},
    {"name": [{"family": "Ames", "prefix": ["Dr."]}]},
    {"identifier": stub("1", "2")["identifier"]},
    {"identifier": [*stub("1")["identifier"], {"value": "7"}]},
    {"meta": {"security": [RESTRICTED]}},
    {"name": [{"family": "Ames", "use": "maiden"}]},
]


async def test_new_element_is_never_dropped_with_a_success(harness: Harness) -> None:
    feed = Feed(harness)
    anna = await feed.create(ANNA)
    for new in NEW:
        reply = await feed.send("POST", "Patient", named("1", "Anna Ames") | new)
        assert reply.status == 409, new
        assert reply.reason == "patient.not_replaced"
        assert reply.issue["expression"] == [f"Patient.{name}" for name in new]
    assert (
        await feed.send("POST", "", transaction(stub("1") | DEATH, observation()))
    ).status == 409
    assert await feed.version(anna) == "1"

    whole = {name: value for name, value in ANNA.items() if name != "deceasedBoolean"} | DEATH
    assert (await feed.send("POST", "Patient", whole)).status == 200
    assert DEATH.items() <= (await feed.send("GET", anna)).document.items()


async def test_patient_with_nothing_new_is_accepted(harness: Harness) -> None:
    feed = Feed(harness)
    anna = await feed.create(ANNA)
    for known in ({"telecom": [PHONE]}, {"address": [{"city": "Ulm"}]}, {"birthDate": "1990"}):
        assert (await feed.send("POST", "Patient", stub("1") | known)).status == 200, known
    labeled = {
        "identifier": [stub("1")["identifier"][0] | {"use": "usual", "type": {"text": "MRN"}}],
        "name": [{"family": "Ames", "use": "official"}],
    }
    assert (await feed.send("POST", "Patient", stub("1") | labeled)).status == 200
    # A conditional create asks for the stored Patient to be left alone.
    bundle = requesting(transaction(stub("1") | DEATH), 0, ifNoneExist=by("1").partition("?")[2])
    assert (await feed.send("POST", "", bundle)).status == 200
    assert await feed.version(anna) == "1"


async def test_second_patient_of_a_bundle_is_compared_with_the_first(harness: Harness) -> None:
    feed = Feed(harness)
    await feed.create(ANNA)
    moved = ANNA | {"address": [{"city": "Rom"}]}
    assert (await feed.send("POST", "", transaction(moved, ANNA))).status == 409
    assert (await feed.send("POST", "", transaction(moved, moved))).status == 200


async def test_conditional_create_of_an_import_names_what_is_new(harness: Harness) -> None:
    feed = Feed(harness)
    await feed.create(ANNA)
    for new in NEW:
        bundle = transaction(named("1", "Anna Ames") | new)
        reply = await feed.send("POST", "", requesting(bundle, 0, ifNoneExist=f"_id={IMPORTED}"))
        assert reply.status == 409, new
        assert reply.issue["expression"] == [f"Bundle.entry[0].resource.{name}" for name in new]


@pytest.mark.parametrize("request_", [{}, {"ifNoneExist": by("1").partition("?")[2]}])
async def test_naming_a_patient_keeps_what_is_known(harness: Harness, request_: Any) -> None:
    feed = Feed(harness)
    known = DEATH | {"telecom": [PHONE], "address": [{"city": "Ulm"}]}
    nameless = await feed.create(stub("1") | known)
    anna = named("1", "Anna Ames") | {"address": [{"city": "Rom"}]}
    reply = await feed.send("POST", "", requesting(transaction(anna), 0, **request_))
    assert reply.status == 200, reply.body
    # A conditional create asks for what is stored to be kept.
    expected = anna | known if request_ else known | anna
    assert expected.items() <= (await feed.send("GET", nameless)).document.items()
    assert len((await feed.send("GET", f"{by('1')}&death-date=2020")).resources) == 1
    assert await feed.refused("POST", "Patient", named("1", "Beth Bell", "1980-01-01"))


async def test_naming_a_patient_replaces_an_element_of_another_type(harness: Harness) -> None:
    feed = Feed(harness)
    nameless = await feed.create(stub("1") | {"deceasedBoolean": True, "telecom": [PHONE]})
    reply = await feed.send("POST", "Patient", named("1", "Anna Ames") | DEATH)
    stored = (await feed.send("GET", nameless)).document
    assert (DEATH | {"telecom": [PHONE]}).items() <= stored.items()
    assert "deceasedBoolean" not in stored
    assert reply.document == stored
