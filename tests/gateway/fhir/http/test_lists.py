"""History, searches across types, and the operations that list a patient's records."""

from typing import Any

import pytest

from gateway.index import visibility
from gateway.index.visibility import RowFilter
from gateway.repository import patient_searches
from tests.gateway.http.harness import Harness, observation, patient, transaction
from tests.gateway.http.sample_resources import ABOUT_LIZ


async def entries(harness: Harness, url: str | None, **request: Any) -> list[Any]:
    """Returns the entries of all pages, requested as the service."""
    found = []
    while url is not None:
        reply = await harness.a.get(url, who="service", **request)
        assert reply.status == 200, reply.body
        found += reply.document.get("entry", [])
        url = reply.link("next")
    return found


async def test_history_pages_list_every_version(harness: Harness) -> None:
    liz = (await harness.a.post("/Patient", patient("Liz"))).document
    path = f"/Patient/{liz['id']}"
    second = (await harness.a.put(path, {**liz, "active": True})).document["meta"]["lastUpdated"]
    assert (await harness.a.delete(path, who="service")).status == 204
    for url in (f"{path}/_history", "/Patient/_history", "/_history"):
        for query, methods in (
            ("_count=1", ["DELETE", "PUT", "POST"]),
            (f"_since={second}", ["DELETE", "PUT"]),
            (f"_at={second}", ["PUT"]),
        ):
            found = await entries(harness, f"{url}?{query}")
            assert [each["request"]["method"] for each in found] == methods, (url, query)
        for wrong in ("_count=x", "_since=2020", "_at=x", "_page=x", "name=liz"):
            assert (await harness.a.get(f"{url}?{wrong}", who="service")).status == 400
    assert (await harness.b.get(f"{path}/_history?_count=1")).status == 403


@pytest.mark.guarantee("P31")
async def test_lists_enforce_scopes_and_require_people_to_name_a_patient(harness: Harness) -> None:
    liz = (await harness.liz())[0].hex()
    await harness.a.post("", transaction(patient("Ann"), observation()))
    scope = "system/Observation.rs"
    for url, everything, observations in (
        ("/_history", 4, 2),
        ("", 4, 2),
        (f"/Patient/{liz}/*", 1, 1),
    ):
        assert len(await entries(harness, f"{url}?_count=3")) == everything
        found = await entries(harness, url, scope=scope)
        assert [each["resource"]["resourceType"] for each in found] == [
            "Observation"
        ] * observations
    for url in ("?_type=Observation,Patient", "/Patient/_history", f"/Patient/{liz}/Goal"):
        assert (await harness.a.get(url, who="service", scope=scope)).reason == "auth.scope"
        entry = {"request": {"method": "GET", "url": url}}
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}
        assert (await harness.a.post("", bundle, who="service", scope=scope)).reason == "auth.scope"
    namesakes = (patient(f"Other{n}") for n in range(patient_searches.NAMED_PATIENTS_MAX))
    assert (await harness.a.post("", transaction(*namesakes))).status == 200
    for url, reason in (
        ("", "search.no_person"),
        ("/_history", "search.no_person"),
        ("/Patient/_history", "search.no_person"),
        ("?_type=Organization,Patient", "search.no_person"),
        ("?_type=RelatedPerson,Patient&name=anna", "search.many_patients"),
        ("?_type=Goal,Observation&patient.name=anna", "search.unsupported"),
        ("?_type=Goal,Consent", "search.unsupported"),
        ("?_type=Observation,Patient&code=x", "search.unknown_parameter"),
        (f"/Patient/{liz}/Organization", "search.unsupported"),
        (f"/Patient/{liz},x/Observation", "fhir.unknown_compartment"),
    ):
        assert (await harness.a.get(url)).reason == reason, url
    # This Practitioner is stored under the patient, so its id contains their pseudonym.
    await harness.a.post("", transaction(patient("Eve"), {"resourceType": "Practitioner"}))
    for who, count in (("service", 1), ("clinician", 0)):
        reply = await harness.a.get("/Practitioner/_history", who=who)
        assert (reply.status, len(reply.resources)) == (200, count)


async def test_operations_filter_by_date_of_care(harness: Harness) -> None:
    years = ("2018", "2019", "2020")
    allergy = {"resourceType": "AllergyIntolerance", **ABOUT_LIZ["AllergyIntolerance"]}
    document = {"resourceType": "DocumentReference", **ABOUT_LIZ["DocumentReference"]}
    bundle = transaction(
        patient("Liz"),
        {**allergy, "recordedDate": "2001"},
        *(observation(effectiveDateTime=each) for each in years),
        *(
            {
                **document,
                "date": f"{each}-06-01T00:00:00Z",
                "context": {"period": {"start": each, "end": each}},
            }
            for each in years
        ),
    )
    written = (await harness.a.post("", bundle)).document["entry"]
    ids = [each["response"]["location"].split("/")[1] for each in written]
    everything, docref = f"/Patient/{ids[0]}/$everything", "/DocumentReference/$docref"
    period = {"start": "2019-02-01", "end": "2019-03-01"}
    for url, values, expected in (
        (everything, {**period, "_count": "3"}, [0, 1, 3, 6]),
        (everything, {"start": "2019", "_type": "Observation"}, [3, 4]),
        (docref, {"patient": ids[0]}, [7]),
        (docref, {"patient": ids[0], **period}, [6]),
        (docref, {"patient": ids[0], "type": "urn:x|y"}, []),
    ):
        parameters = [{"name": name, "valueString": value} for name, value in values.items()]
        first = await harness.a.post(
            url, {"resourceType": "Parameters", "parameter": parameters}, who="service"
        )
        assert first.document.get("total") == len(expected), first.body
        found = first.document.get("entry", []) + await entries(harness, first.link("next"))
        assert sorted(ids.index(each["resource"]["id"]) for each in found) == expected
    for url in (everything, docref):
        for wrong in (7, [7], [{"name": "start"}], [{"name": "start", "valueDate": "x"}]):
            reply = await harness.a.post(url, {"resourceType": "Parameters", "parameter": wrong})
            assert reply.status == 400


async def test_history_reports_omitted_versions(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.liz()
    monkeypatch.setattr("gateway.records.read_decisions.WHOLE_BYTES_MAX", 0)
    monkeypatch.setattr(
        visibility, "RowFilter", lambda purpose, *_: RowFilter(purpose, incomplete=True)
    )
    found = await entries(harness, "/Patient/_history")
    codes = [each["response"]["outcome"]["issue"][0]["code"] for each in found]
    assert codes == ["too-costly", "incomplete"]


async def test_unusual_batch_urls_are_answered_or_rejected(harness: Harness) -> None:
    liz = f"Patient/{(await harness.liz())[0].hex()}"
    urls = (
        *("/", "?_type=", "?_sort=_id&_include=*", "$x", "Patient/$everything", "Patient//x"),
        *("_history?_since=0001-01-01T00:00:00Z&_at=9999", "_history?_page=%ff", "Patient?_id=%00"),
        *(
            f"{liz}/{each}"
            for each in ("Binary", "Group", "Patient", "Consent", "*?_type=Group,Goal")
        ),
        *(f"{liz}/$everything?start=0001&end=9999", f"?_type=Goal,Observation&subject={liz}"),
    )
    requested = [{"request": {"method": "GET", "url": each}} for each in urls]
    reply = await harness.a.post(
        "", {"resourceType": "Bundle", "type": "batch", "entry": requested}, who="service"
    )
    assert {each["response"]["status"][:3] for each in reply.document["entry"]} == {
        "200",
        "400",
        "404",
    }
    assert reply.document["entry"][-1]["resource"]["total"] == 1
