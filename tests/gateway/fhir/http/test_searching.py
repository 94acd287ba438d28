"""Searches by URL and form: paging, totals, links, summaries and restrictions on clinicians."""

import pytest

from gateway.repository import patient_searches
from tests.gateway.http.harness import Harness, observation, patient, transaction
from tests.support.patients import sample_patient


async def written(harness: Harness, count: int) -> None:
    made = [observation(effectiveDateTime=f"2020-01-{day + 1:02}") for day in range(count)]
    reply = await harness.a.post("", transaction(patient("Liz"), *made))
    assert reply.status == 200, reply.body


async def test_follows_next_links_to_the_last_page(harness: Harness) -> None:
    await written(harness, 7)
    url: str | None = "/Observation?patient.name=liz&_count=3&_sort=date"
    days: list[str] = []
    pages = 0
    while url is not None:
        reply = await harness.a.get(url)
        assert reply.document["total"] == 7
        assert reply.link("self") is not None
        days += [each["effectiveDateTime"] for each in reply.resources]
        url, pages = reply.link("next"), pages + 1
    assert days == sorted(days)
    assert (len(days), pages) == (7, 3)


async def test_page_link_works_only_for_its_caller(harness: Harness) -> None:
    await written(harness, 3)
    following = (await harness.a.get("/Observation?patient.name=liz&_count=1")).link("next")
    assert following is not None
    other = await harness.a.get(following, who="service")
    assert (other.status, other.reason) == (400, "search.wrong_page")
    assert (await harness.a.get(following)).status == 200


async def test_form_search_equals_url_search(harness: Harness) -> None:
    await written(harness, 2)
    reply = await harness.a.ask("POST", "/Observation/_search", data={"patient.name": "liz"})
    assert (reply.status, reply.document["total"]) == (200, 2)
    wrong = await harness.a.ask("POST", "/Observation/_search", json={"code": "8302-2"})
    assert wrong.status == 415
    assert wrong.issue["expression"] == ["http.content-type"]


NOT_UNDERSTOOD: tuple[tuple[str, int, str | None], ...] = (
    ("/Observation?colour=red", 400, "http.colour"),
    ("/Observation?date=yesterday", 400, "http.date"),
    ("/Observation?_count=many", 400, "http._count"),
    ("/Observation?_sort=colour", 400, "http._sort"),
    ("/Observation?_include=Observation", 400, "http._include"),
    ("/Observation?page=made-up", 400, None),
    ("/Imaginary", 404, "http.type"),
    ("/Binary", 405, "http.type"),
)


async def test_reports_unsupported_parameters(harness: Harness) -> None:
    for path, status, place in NOT_UNDERSTOOD:
        reply = await harness.a.get(path)
        assert reply.status == status, reply.body
        if place is not None:
            assert reply.issue["expression"] == [place]
        assert b"yesterday" not in reply.body


async def test_lenient_client_gets_results_and_a_warning(harness: Harness) -> None:
    await written(harness, 1)
    reply = await harness.a.get(
        "/Observation?colour=red&patient.name=liz", headers={"Prefer": "handling=lenient"}
    )
    assert reply.document["total"] == 1
    assert "colour" not in str(reply.link("self"))
    assert reply.document["entry"][-1]["search"]["mode"] == "outcome"


async def test_summary_and_elements_trim_results(harness: Harness) -> None:
    await written(harness, 1)
    count = await harness.a.get("/Observation?patient.name=liz&_summary=count")
    assert (count.document["total"], count.resources) == (1, [])
    cut = (await harness.a.get("/Observation?patient.name=liz&_elements=code")).resources[0]
    assert "valueQuantity" not in cut
    assert cut["meta"]["tag"][0]["code"] == "SUBSETTED"
    read = await harness.a.get(f"/Observation/{cut['id']}?_elements=code")
    assert "valueQuantity" not in read.document
    assert (await harness.a.get(f"/Observation/{cut['id']}?colour=red")).status == 400


async def test_everything_returns_a_whole_bundle_in_pages(harness: Harness) -> None:
    sent = sample_patient(0)
    reply = await harness.a.post("", sent)
    owner = reply.document["entry"][0]["response"]["location"].split("/")[1][:32]
    types = sorted(each["resource"]["resourceType"] for each in sent["entry"])
    whole = await harness.a.get(f"/Patient/{owner}/$everything")
    assert sorted(each["resourceType"] for each in whole.resources) == types
    url: str | None = f"/Patient/{owner}/$everything?_count=20"
    seen: list[str] = []
    while url is not None:
        page = await harness.a.get(url)
        seen += [each["id"] for each in page.resources]
        url = page.link("next")
    assert sorted(seen) == sorted(each["id"] for each in whole.resources)
    some = await harness.a.get(f"/Patient/{owner}/$everything?_type=Encounter,Claim")
    assert {each["resourceType"] for each in some.resources} == {"Encounter", "Claim"}
    late = await harness.a.get(f"/Patient/{owner}/$everything?_since=2999-01-01T00:00:00Z")
    assert late.document["total"] == 0
    for query in ("_since=yesterday", "_count=0", "start=yesterday", "_type=Imaginary"):
        assert (await harness.a.get(f"/Patient/{owner}/$everything?{query}")).status in {400, 404}
    encounter = next(each for each in whole.resources if each["resourceType"] == "Encounter")
    included = await harness.a.get(f"/Observation?encounter=Encounter/{encounter['id']}&_count=5")
    assert included.status == 200


@pytest.mark.guarantee("P27")
async def test_clinicians_must_name_a_patient(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    await harness.liz()
    for everybody in (
        *("", "?_count=5", "?active=true", "?name=l", "?name:missing=false", "?identifier=urn:x|"),
        *("?birthdate=gt1900-01-01", "?birthdate=1980", "?name:contains=li", "?_sort=name"),
    ):
        reply = await harness.a.get(f"/Patient{everybody}")
        assert (reply.status, reply.reason) == (403, "search.no_person"), everybody
        assert (await harness.a.get(f"/Patient{everybody}", who="service")).status == 200
    caplog.set_level("INFO", "medlock.gateway")
    reader = harness.a.staff["clinician"].principal.hex()
    for kind, query, found in (
        ("Patient", "name=liz", 1),
        ("Patient", "family=nobodyhere", 0),
        ("Patient", "birthdate=1980-02-03", 0),
        ("Observation", "patient.name=liz", 1),
        ("Organization", "_has:Patient:organization:name=liz", 0),
    ):
        reply = await harness.a.get(f"/{kind}?{query}")
        assert reply.document["total"] == found, reply.body
        name, value = query.split("=")
        assert f"{reader} searched for {kind} by {name}: {found} found" in caplog.messages
        assert not any(value in each for each in caplog.messages)
    condition = {"If-None-Exist": "family=liz"}
    assert (await harness.a.post("/Patient", patient("Liz"), headers=condition)).status == 200
    assert f"{reader} searched for Patient by family: 1 found" in caplog.messages


@pytest.mark.guarantee("P30")
async def test_no_type_chain_or_include_lists_all_patients(harness: Harness) -> None:
    """A clinician's search for one patient, or for none, reveals nothing about other patients."""
    clinic = {"resourceType": "Organization", "name": "A Clinic"}
    made = await harness.a.post("/Organization", clinic)
    at_clinic = {"managingOrganization": {"reference": f"Organization/{made.document['id']}"}}
    measured = {"performer": [{"reference": f"Organization/{made.document['id']}"}]}
    ids = {}
    for name in ("Liz", "Ann"):
        reply = await harness.a.post(
            "", transaction(patient(name, **at_clinic), observation(**measured))
        )
        assert reply.status == 200, reply.body
        ids[name] = reply.document["entry"][0]["response"]["location"].split("/")[1]
        await harness.grant(harness.wallet(bytes.fromhex(ids[name][:32])))

    # A Practitioner sent with a patient's records is stored under them, but treats others too.
    midwife = {"resourceType": "Practitioner", "name": [{"family": "Midwife"}]}
    reply = await harness.a.post("", transaction(patient("Eve"), midwife))
    treats = reply.document["entry"][1]["response"]["location"].partition("/_history")[0]
    assert not treats.startswith(f"Practitioner/{harness.a.gateway.chain.owner.hex()}")
    seen = observation(f"Patient/{ids['Ann']}", performer=[{"reference": treats}])
    assert (await harness.a.post("/Observation", seen)).status == 201

    for everybody in (
        *(f"Observation?performer={treats}", f"Observation?performer={treats.split('/')[1]}"),
        *("Observation", "Observation?code=8302-2", "Observation?_summary=count", "Consent"),
        *("Observation?_include=Observation:subject", "Observation?patient:missing=false"),
        *("Observation?patient.gender=female", "Observation?patient.name=l", "Encounter"),
        f"Observation?performer=Organization/{made.document['id']}",
        "Observation?performer:Organization.name=clinic",
        "Patient?_has:Observation:patient:code=8302-2",
        f"Patient?organization={made.document['id']}",
    ):
        reply = await harness.a.get(f"/{everybody}")
        assert (reply.status, reply.reason) == (403, "search.no_person"), (everybody, reply.body)
        assert (await harness.a.get(f"/{everybody}", who="service")).status == 200, everybody
    condition = {"If-None-Exist": "gender=female"}
    refused = await harness.a.post("/Patient", patient("Eve"), headers=condition)
    assert (refused.status, refused.reason) == (403, "search.no_person")

    back = "_revinclude=Patient:organization&_revinclude=Observation:performer"
    back_again = back.replace("_revinclude", "_revinclude:iterate")
    for query, patients in (
        (f"Organization?{back}", set()),
        (f"Organization?_id={made.document['id']}&{back}", set()),
        (f"Practitioner?_id={treats.split('/')[1]}&{back}", set()),
        (f"Patient?name=liz&_include=Patient:organization&{back_again}", {"Liz"}),
        (f"Observation?patient={ids['Ann']}&_include=Observation:performer&{back_again}", {"Ann"}),
        ("Observation?patient.identifier=Liz-1&_include=Observation:patient", {"Liz"}),
        ("Observation?subject.name=liz&_include=Observation:patient", {"Liz"}),
    ):
        reply = await harness.a.get(f"/{query}")
        assert reply.status == 200, (query, reply.body)
        revealed = {name for name, fhir_id in ids.items() if fhir_id[:32] in reply.body.decode()}
        assert revealed == patients, query
        if not patients:
            listed = await harness.a.get(f"/{query}", who="service")
            assert any(each[:32] in listed.body.decode() for each in ids.values()), query


@pytest.mark.guarantee("P27")
async def test_details_that_match_many_patients_are_denied(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert patient_searches.NAMED_PATIENTS_MAX == 50, (
        "the limit documented in docs/reference/safeguards.md"
    )
    monkeypatch.setattr(patient_searches, "NAMED_PATIENTS_MAX", 2)
    caplog.set_level("INFO", "medlock.gateway")
    for day, family in enumerate(("Ames", "Brook", "Cole"), start=1):
        name = [{"family": family, "prefix": ["Mrs."]}]
        person = patient(family, name=name, birthDate=f"1970-01-0{day}")
        seen = [observation(effectiveDateTime=f"2020-01-0{day}")] * 3
        if family == "Ames":
            seen.append({"resourceType": "Condition", "subject": seen[0]["subject"]})
        assert (await harness.a.post("", transaction(person, *seen))).status == 200
    for everybody in (
        "Patient?name=mr",
        "Patient?name=mr&_count=1",
        "Patient?name=mr&_summary=count",
        "Patient?family=am,br,co",
        "Patient?birthdate=1970-01-01,1970-01-02,1970-01-03",
        # These match one patient, but by their condition rather than by their identity.
        "Observation?patient.name=mr&date=2020-01-01",
        "Condition?patient.name=mr",
    ):
        caplog.clear()
        reply = await harness.a.get(f"/{everybody}")
        assert reply.status == 403, everybody
        assert reply.reason == "search.many_patients"
        assert any("searched for" in each and "denied" in each for each in caplog.messages)
        assert (await harness.a.get(f"/{everybody}", who="service")).status == 200
    for somebody, total in (
        ("Patient?family=am,br", 2),
        ("Patient?name=mr&birthdate=1970-01-02", 1),
        ("Observation?patient.name=mr&patient.family=cole", 3),
    ):
        assert (await harness.a.get(f"/{somebody}")).document["total"] == total, somebody


async def test_typed_identifier_names_a_patient_but_phonetic_does_not(harness: Harness) -> None:
    await written(harness, 1)
    number = "identifier:of-type=http://terminology.hl7.org/CodeSystem/v2-0203|MR|Liz-1"
    tall = "code-value-quantity=8302-2$gt170"
    for path in (f"/Patient?{number}", f"/Observation?patient.{number}&{tall}"):
        assert len((await harness.a.get(path)).resources) == 1, path
    for path in ("/Patient?phonetic=Lis", f"/Observation?{tall}"):
        assert (await harness.a.get(path)).reason == "search.no_person"
        assert len((await harness.a.get(path, who="service")).resources) == 1, path
