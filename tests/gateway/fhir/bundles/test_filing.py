"""`$everything` and `$summary` give another system all that it needs to file a record."""

from gateway.fhir.validation import validate
from gateway.repository import public_records
from tests.gateway.fhir.http.outcomes import warnings
from tests.gateway.http.harness import transaction


async def written(harness, resource):
    if "subject" not in resource:
        resource["meta"] = {"tag": [{"system": "urn:medlock:category", "code": "public"}]}
    reply = await harness.a.post(f"/{resource['resourceType']}", resource)
    assert reply.status == 201, reply.body
    return {"reference": f"{resource['resourceType']}/{reply.document['id']}"}


def about(patient, kind, **elements):
    return {"resourceType": kind, "subject": {"reference": f"Patient/{patient.hex()}"}, **elements}


def included(reply):
    assert reply.status == 200, reply.body
    entries = [entry for entry in reply.document["entry"] if entry["search"]["mode"] == "include"]
    return sorted(entry["resource"]["resourceType"] for entry in entries)


async def test_everything_has_the_public_resources_that_its_page_refers_to(harness, monkeypatch):
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    maker = await written(harness, {"resourceType": "Organization", "name": "Maker"})
    doctor = await written(harness, {"resourceType": "Practitioner", "active": True})
    salt = await written(harness, {"resourceType": "Substance", "code": {"text": "Sodium"}})
    elements = {"code": {"text": "Saline"}, "manufacturer": maker}
    elements["ingredient"] = [{"itemReference": salt}]
    drug = await written(harness, {"resourceType": "Medication", **elements})
    await written(harness, {"resourceType": "Medication", "code": {"text": "Unused"}})
    order = {
        "status": "active",
        "intent": "order",
        "medicationReference": drug,
        "requester": doctor,
    }
    for _ in range(2):
        await written(harness, about(liz, "MedicationRequest", **order))

    path = f"/Patient/{liz.hex()}/$everything"
    for site in (harness.a, harness.b):
        reply = await site.get(path)
        assert included(reply) == ["Medication", "Practitioner", "Substance"]
        assert (reply.document["total"], warnings(reply)) == (4, [])
    for types, expected in (("MedicationRequest,Medication", ["Medication"]), ("Patient", [])):
        assert included(await harness.b.get(f"{path}?_type={types}")) == expected
    scope = "system/Patient.rs system/MedicationRequest.rs system/Practitioner.rs"
    assert included(await harness.b.get(path, who="service", scope=scope)) == ["Practitioner"]
    monkeypatch.setattr(public_records, "INCLUDED_MAX", 1)
    reply = await harness.b.get(path)
    assert (len(included(reply)), warnings(reply)) == (1, ["search.truncated"])


async def sections_of(site, patient):
    reply = await site.get(f"/Patient/{patient.hex()}/$summary")
    assert reply.status == 200, reply.body
    composition = reply.document["entry"][0]["resource"]
    assert validate(composition) is None
    return {section["title"]: section for section in composition["section"]}


async def test_a_summary_names_the_latest_documents_and_says_that_they_were_not_read(harness):
    liz, _ = await harness.liz()
    before = await sections_of(harness.a, liz)
    assert "Documents" not in before
    assert "document" not in before["Allergies and intolerances"]["text"]["div"]
    name = [{"given": ["Bo"], "family": "Lind"}]
    doctor = await written(harness, {"resourceType": "Practitioner", "name": name})
    letters = [
        about(
            liz,
            "DocumentReference",
            status="superseded" if day == 23 else "current",
            type={"text": "<b>Discharge letter</b>"},
            date=f"2020-01-{day:02}T10:00:00Z",
            author=[doctor],
            content=[{"attachment": {"contentType": "text/plain", "data": "QWxsZXJneQ=="}}],
        )
        for day in range(1, 24)
    ]
    assert (await harness.a.post("", transaction(*letters))).status == 200
    sections = await sections_of(harness.a, liz)
    listed = sections["Documents"]["text"]["div"]
    assert len(sections["Documents"]["entry"]) == 20
    assert listed.count("&lt;b&gt;Discharge letter") == listed.count("Bo Lind (hospital-a)") == 20
    assert listed.index("2020-01-22") < listed.index("2020-01-03") < listed.index("some older")
    assert "were not read" in sections["Allergies and intolerances"]["text"]["div"]
    assert "were not read" not in sections["Results"]["text"]["div"]


async def test_a_summary_says_that_a_composition_was_not_read(harness):
    liz, _ = await harness.liz()
    elements = {"status": "final", "type": {"text": "Letter"}, "title": "Letter"}
    elements |= {"date": "2020-01-01", "author": [{"display": "Bo Lind"}]}
    await written(harness, about(liz, "Composition", **elements))
    assert "were not read" in (await sections_of(harness.a, liz))["Problems"]["text"]["div"]


async def test_a_summary_says_whose_records_were_searched(harness):
    liz, wallet = await harness.liz()
    own = (await sections_of(harness.a, liz))["Problems"]["text"]["div"]
    assert "only Hospital-A&#x27;s records were searched" in own
    await harness.grant(wallet)
    assert "searched" not in (await sections_of(harness.b, liz))["Problems"]["text"]["div"]
