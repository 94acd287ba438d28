"""`Patient/$summary` returns a complete document of what the caller may read, or says otherwise."""

from typing import Any

import pytest

from chain.exact_json import parse
from client.wallets.wallet import recipient
from gateway.fhir.names import CATEGORY
from gateway.fhir.references import references
from gateway.fhir.validation import validate
from gateway.repository.summary import operation
from tests.gateway.http.harness import Harness, Reply, observation, patient, synthea, transaction

CLINICAL = "http://terminology.hl7.org/CodeSystem/condition-clinical"
VERIFICATION = "http://terminology.hl7.org/CodeSystem/condition-ver-status"
RESTRICTED = {"meta": {"security": [{"code": "R"}]}}
REQUIRED = ["Problems", "Allergies and intolerances", "Medications"]
OVER = {"timing": {"repeat": {"boundsPeriod": {"end": "2019-03-10"}}}}


def sections(reply: Reply) -> dict[str, Any]:
    """Checks that `reply` is a valid document without outside references. Returns its sections."""
    assert reply.status == 200, reply.body
    entries = reply.document["entry"]
    bundle = parse(reply.body)
    assert isinstance(bundle, dict)
    assert (error := validate(bundle)) is None, error.issues
    used = {text for _, text in references(entries) if not text.startswith("#")}
    assert used == {each["fullUrl"] for each in entries[1:]}
    found = {each["title"]: each for each in entries[0]["resource"]["section"]}
    assert list(found)[:3] == REQUIRED
    return found


def texts(reply: Reply) -> dict[str, str]:
    return {title: each["text"]["div"] for title, each in sections(reply).items()}


def about(pseudonym: bytes, kind: str, **more: Any) -> dict[str, Any]:
    return {"resourceType": kind, "subject": {"reference": f"Patient/{pseudonym.hex()}"}, **more}


@pytest.mark.usefixtures("fhir")
@pytest.mark.parametrize("name", ["Liz_Conn", "Buster_Hoeger", "Clemente_Kreiger"])
async def test_synthea_patients_give_valid_documents(harness: Harness, name: str) -> None:
    for each in ("hospitalInformation", "practitionerInformation", name):
        stored = await harness.a.post("", synthea(f"{each}.json"), who="service")
        assert stored.status == 200, stored.body
    place = stored.document["entry"][0]["response"]["location"].partition("/_history")[0]
    found = sections(await harness.a.get(f"/{place}/$summary"))
    assert found["Immunizations"]["entry"]


async def test_summary_covers_both_hospitals_but_nothing_hidden_or_withdrawn(
    harness: Harness,
) -> None:
    liz, wallet = await harness.liz()
    path = f"/Patient/{liz.hex()}/$summary"
    refuted = {"coding": [{"system": VERIFICATION, "code": "refuted"}]}
    drug = {"resourceType": "Medication", "code": {"text": "Warfarin"}}
    order = about(liz, "MedicationRequest", status="active", intent="order")
    written = transaction(
        drug,
        order | {"medicationReference": {"reference": transaction(drug)["entry"][0]["fullUrl"]}},
        order | {"status": "stopped", "medicationCodeableConcept": {"text": "Withdrawn"}},
        about(liz, "Condition", code={"text": "Withdrawn"}, verificationStatus=refuted),
        about(liz, "Observation", code={"text": "Withdrawn"}, status="entered-in-error"),
        about(liz, "DeviceUseStatement", device={"display": "Pacemaker"}, status="active"),
        about(liz, "Condition", code={"text": "<script>Asthma\x85"}),
    )
    assert (await harness.a.post("", written)).status == 200
    assert (await harness.b.get(path)).status == 403
    await harness.b.post("/Observation", observation(f"Patient/{liz.hex()}"))
    await harness.grant(wallet)
    await harness.settled()
    reply = await harness.b.get(path)
    before = texts(reply)
    assert b"Withdrawn" not in reply.body
    assert "&lt;script&gt;Asthma" in before["Problems"]
    assert "Pacemaker" in before["Medical devices"]
    assert "Warfarin" in before["Medications"]
    assert [before["Results"].count(f"<td>hospital-{it}</td>") for it in "ab"] == [1, 1]
    assert sections(reply)[REQUIRED[1]]["emptyReason"]["coding"][0]["code"] == "unavailable"

    await harness.a.post("/Condition", about(liz, "Condition", code={"text": "HIV"}, **RESTRICTED))
    after = await harness.b.get(path)
    assert (texts(after), after.resources[0]["confidentiality"]) == (before, "N")
    assert len(after.resources) == len(reply.resources)
    own = await harness.a.get(path)
    assert ("HIV" in texts(own)["Problems"], own.resources[0]["confidentiality"]) == (True, "R")
    narrow = await harness.a.get(path, scope="system/Patient.rs")
    assert "does not cover Condition" in texts(narrow)["Problems"]
    assert [each["resourceType"] for each in narrow.resources[1:]] == ["Patient", "Organization"]


async def test_long_record_gives_a_bounded_summary_that_says_so(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operation, "MATCHES_MAX", 2)
    liz, _ = await harness.liz()

    def condition(status: str) -> dict[str, Any]:
        coded = {"coding": [{"system": CLINICAL, "code": status}]}
        return about(liz, "Condition", clinicalStatus=coded)

    await harness.a.post("/Condition", condition("active"))
    pulse = observation(f"Patient/{liz.hex()}", category=[{"coding": [{"code": "vital-signs"}]}])
    await harness.a.post("", transaction(*[condition("resolved"), pulse] * 3))
    found = texts(await harness.a.get(f"/Patient/{liz.hex()}/$summary"))
    assert [found["Problems"].count(it) for it in ("active", "resolved", "older")] == [1, 2, 1]
    assert [found["Results"].count(it) for it in ("170.1 cm", "older")] == [1, 0]


async def test_finds_the_patient_by_identifier(harness: Harness) -> None:
    await harness.liz()
    number = {"name": "identifier", "valueIdentifier": patient("Liz")["identifier"][0]}
    for reply in (
        await harness.a.get("/Patient/$summary?identifier=urn:hospital-a|Liz-1"),
        await harness.a.post(
            "/Patient/$summary", {"resourceType": "Parameters", "parameter": [number]}
        ),
    ):
        assert "170.1 cm" in texts(reply)["Results"]
        assert reply.resources[1]["name"][0]["family"] == "Liz"
    await harness.a.post("/Patient", patient("Ann"))
    for query, status in (
        ("", 400),
        ("identifier=urn:hospital-a|", 400),
        ("identifier=urn:hospital-a|Liz-1&profile=urn:other", 400),
        ("identifier=urn:hospital-a|Nobody-1", 404),
        ("identifier=urn:hospital-a|Liz-1,urn:hospital-a|Ann-1", 412),
    ):
        assert (await harness.a.get(f"/Patient/$summary?{query}")).status == status, query
    assert (await harness.a.get(f"/Patient/{'1' * 32}/$summary")).status == 404


async def test_says_so_if_a_record_does_not_open(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    builder = harness.builder(harness.a.staff["service"])
    builder.put(b"{}", builder.open_category(liz, (recipient(wallet),)))
    await harness.finish(builder)
    found = texts(await harness.a.get(f"/Patient/{liz.hex()}/$summary"))
    assert all("1 record(s) omitted" in each for each in found.values())


async def test_past_entries_do_not_displace_current_ones(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operation, "MATCHES_MAX", 2)
    liz, _ = await harness.liz()

    def entries(text: str, problem: str, allergy: str, order: str) -> list[dict[str, Any]]:
        code, system = {"text": text}, CLINICAL.replace("condition", "allergyintolerance")
        return [
            about(liz, "Condition", code=code)
            | {"clinicalStatus": {"coding": [{"system": CLINICAL, "code": problem}]}},
            {
                "resourceType": "AllergyIntolerance",
                "patient": {"reference": f"Patient/{liz.hex()}"},
                "clinicalStatus": {"coding": [{"system": system, "code": allergy}]},
                "reaction": [{"substance": code, "manifestation": [{"text": "Hives"}]}],
            },
            about(liz, "MedicationRequest", status=order, intent="proposal")
            | {"medicationCodeableConcept": code},
        ]

    current = entries("Current", "relapse", "active", "on-hold")
    past = entries("Past", "resolved", "inactive", "completed")
    for each in (current, past * 3):
        assert (await harness.a.post("", transaction(*each))).status == 200
        harness.clock.now_s += 1
    found = texts(await harness.a.get(f"/Patient/{liz.hex()}/$summary"))
    for title in REQUIRED:
        assert [found[title].count(it) for it in ("Current", "Past", "older")] == [1, 2, 1], title
    assert "proposal" in found["Medications"], "a proposal must not look like a prescription"


async def test_names_a_drug_that_is_not_indexed_yet_or_says_that_it_cannot(
    harness: Harness,
) -> None:
    liz, wallet = await harness.liz()
    public = {"tag": [{"system": CATEGORY, "code": "public"}]}
    drug = {"resourceType": "Medication", "meta": public, "code": {"text": "Warfarin"}}
    name = (await harness.a.post("/Medication", drug)).document["id"]
    order = about(liz, "MedicationRequest", status="active", intent="order")
    order["medicationReference"] = {"reference": f"Medication/{name}/_history/1"}
    assert (await harness.a.post("/MedicationRequest", order)).status == 201
    await harness.grant(wallet)
    await harness.settled()
    record, path = bytes.fromhex(name), f"/Patient/{liz.hex()}/$summary"
    harness.b.gateway.record_index.forget(record[:16], record=record)  # as if indexing lagged
    reply = await harness.b.get(path)
    assert drug["code"] in [each.get("code") for each in reply.resources]
    assert "Warfarin" in texts(reply)["Medications"]
    narrow = await harness.b.get(path, scope="system/Patient.rs system/MedicationRequest.rs")
    assert b"Warfarin" not in narrow.body
    assert "(not available to the reader)" in texts(narrow)["Medications"]
    path = path.replace("$summary", "$everything")
    assert b"Warfarin" in (await harness.b.get(path)).body
    narrow = await harness.b.get(path, scope="system/Patient.rs system/MedicationRequest.rs")
    assert (narrow.status, b"Warfarin" in narrow.body) == (200, False)


async def test_references_to_other_types_do_not_crowd_out_a_drug(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operation, "SUPPORTING_MAX", 1)
    liz, _ = await harness.liz()
    result = (await harness.a.post("/Observation", observation(f"Patient/{liz.hex()}"))).document
    public = {"tag": [{"system": CATEGORY, "code": "public"}]}
    drug = {"resourceType": "Medication", "meta": public, "code": {"text": "Warfarin"}}
    name = (await harness.a.post("/Medication", drug)).document["id"]
    evidence = [{"detail": [{"reference": f"Observation/{result['id']}"}]}]
    active = {"coding": [{"system": CLINICAL, "code": "active"}]}
    problem = about(liz, "Condition", clinicalStatus=active, evidence=evidence)
    order = about(liz, "MedicationRequest", status="active", intent="order")
    order["medicationReference"] = {"reference": f"Medication/{name}"}
    for each in (problem, order):
        assert (await harness.a.post(f"/{each['resourceType']}", each)).status == 201
    assert "Warfarin" in texts(await harness.a.get(f"/Patient/{liz.hex()}/$summary"))["Medications"]


def prescribed(liz: bytes, name: str, status: str = "active", **more: Any) -> dict[str, Any]:
    order = about(liz, "MedicationRequest", status=status, intent="order", **more)
    return order | {"medicationCodeableConcept": {"text": name}}


async def summary_with(harness: Harness, liz: bytes, *resources: Any) -> Reply:
    stored = await harness.a.post("", transaction(*resources))
    assert stored.status == 200, stored.body
    return await harness.a.get(f"/Patient/{liz.hex()}/$summary")


async def test_frequent_code_does_not_displace_a_rare_one_in_any_section(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operation, "MATCHES_MAX", 2)
    monkeypatch.setattr(operation, "CANDIDATES_MAX", 3)
    liz, _ = await harness.liz()
    hers = {"patient": {"reference": f"Patient/{liz.hex()}"}}
    system = CLINICAL.replace("condition", "allergyintolerance")
    active = {"clinicalStatus": {"coding": [{"system": system, "code": "active"}]}}

    def entries(name: str, year: str) -> list[dict[str, Any]]:
        code = {"text": name}
        shot = {"status": "completed", "vaccineCode": code, "occurrenceDateTime": year}
        return [
            about(liz, "Condition", code=code, recordedDate=year),
            {"resourceType": "AllergyIntolerance", "code": code, **active, **hers},
            prescribed(liz, name, authoredOn=year),
            {"resourceType": "Immunization", **shot, **hers},
            about(liz, "DiagnosticReport", code=code, status="final", effectiveDateTime=year),
            about(liz, "Procedure", code=code, status="completed", performedDateTime=year),
            {"resourceType": "Device", "type": code, **hers},
        ]

    await summary_with(harness, liz, *entries("Rare", "2001"))
    harness.clock.now_s += 1
    later = [it for year in ("2004", "2002", "2003") for it in entries("Frequent", year)]
    found = texts(await summary_with(harness, liz, *later))
    assert len(found) == 7
    for title, text in found.items():
        counts = [text.count(it) for it in ("Rare", "Frequent", "older", "2002", "2003")]
        assert counts == [1, 1, 1, 0, 0], title


async def test_monitor_does_not_displace_laboratory_results(harness: Harness) -> None:
    liz, _ = await harness.liz()

    def result(code: str, year: str, **more: Any) -> dict[str, Any]:
        coded = {"coding": [{"system": "urn:lab", "code": code}]}
        return about(liz, "Observation", status="final", code=coded, effectiveDateTime=year, **more)

    results = [result("Potassium", "2001"), *[result("Pulse", "2002")] * 210]
    results += [result("Meropenem", "2001", focus=[{"display": it}]) for it in ("E. coli", "MRSA")]
    text = texts(await summary_with(harness, liz, *results))["Results"]
    latest = "".join(text.split("<tr>")[2:7])
    assert all(it in latest for it in ("Potassium", "Pulse", "Meropenem, E. coli", "MRSA"))


async def test_course_whose_period_is_over_has_ended(harness: Harness) -> None:
    liz, _ = await harness.liz()
    orders = prescribed(liz, "Enoxaparin", dosageInstruction=[OVER]), prescribed(liz, "Warfarin")
    reply = await summary_with(harness, liz, *orders)
    assert [it["status"] for it in reply.resources if "intent" in it] == ["active", "completed"]
    *_, first, last = texts(reply)["Medications"].split("<tr>")
    assert "Warfarin" in first
    assert "until 2019-03-10</td><td>ended, order" in last


async def test_dosage_text_does_not_hide_the_dose(harness: Harness) -> None:
    liz, _ = await harness.liz()
    dosage = {
        "text": "with food",
        "doseAndRate": [{"doseQuantity": {"value": 15, "unit": "mg"}}],
        "timing": {"repeat": {"period": 1, "periodUnit": "wk", "dayOfWeek": ["mon"]}},
    }
    steps = [dosage | {"sequence": each} for each in range(1, 7)]
    reply = await summary_with(harness, liz, prescribed(liz, "MTX", dosageInstruction=steps))
    assert "Step 6: 15 mg, once a week, on Monday, with food" in texts(reply)["Medications"]


async def test_emergency_shows_every_current_medication_with_its_status(harness: Harness) -> None:
    liz, _ = await harness.liz()
    orders = [prescribed(liz, "Warfarin", it) for it in ("on-hold", "unknown", "draft")]
    await summary_with(harness, liz, *orders, prescribed(liz, "Heparin", dosageInstruction=[OVER]))
    builder = harness.builder(harness.b.staff["clinician"])
    builder.open_emergency(liz, builder.note("coma", liz, (harness.b.gateway.chain.recipient,)))
    await harness.finish(builder)
    path = f"/Patient/{liz.hex()}/$summary"
    text = texts(await harness.b.get(path, headers={"Purpose-Of-Use": "ETREAT"}))["Medications"]
    assert [text.count(it) for it in ("on-hold", "unknown", "draft", "Heparin")] == [1, 1, 0, 0]


async def test_each_device_is_listed_through_one_use_statement(harness: Harness) -> None:
    liz, _ = await harness.liz()
    device = {"resourceType": "Device", "patient": {"reference": f"Patient/{liz.hex()}"}}
    first = {"reference": transaction(device)["entry"][0]["fullUrl"]}
    use = about(liz, "DeviceUseStatement", status="stopped", device=first)
    others = [device | {"status": it} for it in ("active", "inactive", "unknown")]
    reply = await summary_with(harness, liz, device, use, *others)
    by_url = {it["fullUrl"]: it["resource"] for it in reply.document["entry"]}
    entries = sections(reply)["Medical devices"]["entry"]
    listed = [by_url[it["reference"]] for it in entries if "reference" in it]
    assert {it["resourceType"] for it in listed} == {"DeviceUseStatement"}
    assert sorted(it["status"] for it in listed) == ["active", "completed", "stopped"]
    ((unknown,),) = (it["extension"] for it in entries if "reference" not in it)
    assert by_url[unknown["valueReference"]["reference"]]["status"] == "unknown"


async def test_narrative_has_what_qualifies_an_entry(harness: Harness) -> None:
    liz, _ = await harness.liz()
    words = "Left", "Clotted", "3 to 5", "Unit: ng/mL", "Morphine"
    site, reason, normal, note, drug = ({"text": each} for each in words)
    result = about(liz, "Observation", status="final", code={"text": "K"}, bodySite=site)
    result |= {"dataAbsentReason": reason, "referenceRange": [normal], "note": [note]}
    mix = {"resourceType": "Medication", "id": "m", "ingredient": [{"itemCodeableConcept": drug}]}
    order = about(liz, "MedicationRequest", status="active", intent="order", contained=[mix])
    order["medicationReference"] = {"reference": "#m"}
    narrative = str(texts(await summary_with(harness, liz, result, order)))
    assert [each for each in words if each not in narrative] == []
