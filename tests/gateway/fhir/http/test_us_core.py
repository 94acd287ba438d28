"""The gateway supports every search that US Core requires (SHALL) or recommends (SHOULD).

Each parameter's path is written by hand here, as a check on the generated definitions.
"""

import json
from typing import Any, NamedTuple

import pytest

from gateway.fhir.definitions import type_definition
from tests.gateway.http.harness import Harness, patient, transaction
from tests.gateway.http.sample_resources import ABOUT_LIZ, LIZ
from tests.support.samples import FHIR

SEARCHES = FHIR / "us-core-searches.json"
TERMINOLOGY = "http://terminology.hl7.org/CodeSystem"


class Case(NamedTuple):
    """A search for `requested` must match `right` at `path`, but not `wrong`."""

    path: str
    requested: str
    right: Any
    wrong: Any


def plain(path: str, right: str = "right", wrong: str = "wrong") -> Case:
    return Case(path, right, right, wrong)


def coded(path: str, right: str = "right", wrong: str = "wrong", system: str = "urn:s") -> Case:
    codings = ({"system": system, "code": each} for each in (right, wrong))
    return Case(f"{path}.coding", f"{system}|{right}", *codings)


def dated(path: str) -> Case:
    return Case(path, "lt2020-06-01", "2020-02-03T10:00:00Z", "2021-02-03T10:00:00Z")


def linked(path: str, kind: str) -> Case:
    return plain(path, f"https://example.org/{kind}/1", f"https://example.org/{kind}/2")


def status(right: str) -> Case:
    return plain("status", right, "entered-in-error")


def asserted(day: str) -> dict[str, str]:
    url = "http://hl7.org/fhir/StructureDefinition/condition-assertedDate"
    return {"url": url, "valueDateTime": day}


CASES = {
    "abatement-date": dated("abatementDateTime"),
    "address": plain("address.line", "Elm Street"),
    "address-city": plain("address.city"),
    "address-postalcode": plain("address.postalCode"),
    "address-state": plain("address.state"),
    "asserted-date": Case("extension", "2020", asserted("2020-02-03"), asserted("2021-02-03")),
    "authored": dated("authored"),
    "authoredon": dated("authoredOn"),
    "birthdate": plain("birthDate", "1970-05-17", "1970-05-18"),
    "category": coded("category"),
    "class": plain("class.code", "AMB", "IMP"),
    "code": coded("code"),
    "date": dated("effectiveDateTime"),
    "death-date": dated("deceasedDateTime"),
    "description": coded("description"),
    "discharge-disposition": coded("hospitalization.dischargeDisposition"),
    "encounter": linked("encounter.reference", "Encounter"),
    "family": plain("name.family"),
    "identifier": plain("identifier.value"),
    "intent": plain("intent", "order", "plan"),
    "lifecycle-status": plain("lifecycleStatus", "active", "cancelled"),
    "location": linked("location.location.reference", "Location"),
    "name": plain("name.given", "Zoe"),
    "onset-date": dated("onsetDateTime"),
    "period": dated("context.period.start"),
    "practitioner": linked("practitioner.reference", "Practitioner"),
    "questionnaire": linked("questionnaire", "Questionnaire"),
    "recorded-date": dated("recordedDate"),
    "role": coded("participant.role"),
    "specialty": coded("specialty"),
    "status": status("active"),
    "target-date": plain("target.dueDate", "2020-02-03", "2020-02-04"),
    "type": coded("type"),
    "AllergyIntolerance?clinical-status": coded(
        "clinicalStatus", "active", "resolved", f"{TERMINOLOGY}/allergyintolerance-clinical"
    ),
    "CarePlan?date": dated("period.start"),
    "Condition?clinical-status": coded(
        "clinicalStatus", "inactive", "resolved", f"{TERMINOLOGY}/condition-clinical"
    ),
    "DiagnosticReport?status": status("final"),
    "DocumentReference?date": dated("date"),
    "DocumentReference?status": status("current"),
    "Encounter?date": dated("period.start"),
    "Encounter?status": status("finished"),
    "FamilyMemberHistory?code": coded("condition.code"),
    "Immunization?date": dated("occurrenceDateTime"),
    "Immunization?status": status("completed"),
    "Location?name": plain("name"),
    "MedicationDispense?status": status("completed"),
    "Observation?status": status("final"),
    "Organization?name": plain("name"),
    "Procedure?date": dated("performedDateTime"),
    "Procedure?status": status("completed"),
    "QuestionnaireResponse?status": status("completed"),
    "ServiceRequest?authored": dated("authoredOn"),
}
NOT_CONTENT = {"patient", "_id", "_lastUpdated"}


def put(kind: str, into: dict[str, Any], path: str, value: Any) -> None:
    name, _, rest = path.partition(".")
    element = type_definition(kind).elements[name]
    if rest:
        inner = into.setdefault(name, [{}] if element.many else {})
        put(element.kind, inner[0] if element.many else inner, rest, value)
    else:
        into[name] = [value] if element.many else value


def made(kind: str, cases: dict[str, Case], differing: str, subject: str) -> dict[str, Any]:
    """Returns a resource that matches all `cases` except the one named `differing`."""
    found = json.loads(json.dumps(ABOUT_LIZ.get(kind, {})).replace(LIZ["reference"], subject))
    for name, case in cases.items():
        put(kind, found, case.path, case.wrong if name == differing else case.right)
    if kind == "Location":
        found["managingOrganization"] = {"display": "Hospital A"}
    return {"resourceType": kind, **found}


async def created(harness: Harness, *resources: Any) -> list[str]:
    reply = await harness.a.post("", transaction(*resources), who="service")
    assert reply.status == 200, reply.body
    return [each["response"]["location"].split("/")[1] for each in reply.document["entry"]]


@pytest.mark.usefixtures("fhir")
async def test_each_search_finds_exactly_its_matches(harness: Harness) -> None:
    searches = json.loads(SEARCHES.read_bytes())
    assert len(searches) == 110
    liz, bob = await created(harness, patient("Liz"), patient("Bob"))
    for kind in sorted({each["type"] for each in searches}):
        combinations = [each["parameters"] for each in searches if each["type"] == kind]
        names = set().union(*combinations)
        cases = {each: CASES.get(f"{kind}?{each}") or CASES[each] for each in names - NOT_CONTENT}
        variants = ["", *sorted(names - {"_lastUpdated"})]
        resources = (
            made(kind, cases, each, f"Patient/{bob if each == 'patient' else liz}")
            for each in variants
        )
        ids = dict(zip(variants, await created(harness, *resources), strict=True))
        requested = {name: case.requested for name, case in cases.items()}
        requested |= {"patient": liz, "_id": ids[""], "_lastUpdated": "gt2000"}
        for combination in combinations:
            query = {each: requested[each] for each in combination}
            matching = {""} if "_id" in query else ids.keys() - query.keys()
            assert await found(harness, kind, query) == {ids[each] for each in matching}, query
            if "_lastUpdated" in query:
                assert await found(harness, kind, query | {"_lastUpdated": "lt2000"}) == set()


async def found(harness: Harness, kind: str, query: dict[str, str]) -> set[str]:
    reply = await harness.a.get(f"/{kind}", params=query, who="service")
    assert reply.status == 200, reply.body
    return {each["id"] for each in reply.resources}
