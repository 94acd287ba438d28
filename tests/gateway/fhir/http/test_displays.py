"""The display of a reference does not reveal a restricted record."""

import json

import pytest

from client.builder import Provision
from ledger.ids import restricted_category
from tests.gateway.fhir.http.categorized import label, liz_of, located, patch, record_of
from tests.gateway.fhir.http.subjects import about, entry, to, write
from tests.gateway.http.apps import enroll_app
from tests.gateway.http.exports import allow, exported
from tests.gateway.http.harness import patient
from tests.gateway.http.helpers import read

SECRET = "HIV infection"
NARRATIVE = '<div xmlns="http://www.w3.org/1999/xhtml">Taken for <b>HIV</b> infection</div>'


async def prescribe(harness, subject, *, by_identifier=False, **diagnosis):
    """Stores a prescription for two diagnoses. Returns it and the first diagnosis."""
    number = {"system": "urn:diagnoses", "value": "1"}
    diagnosis["identifier"] = [number]
    reasons = []
    for text, more in ((SECRET, diagnosis), ("Asthma", {})):
        condition = {"resourceType": "Condition", "subject": subject, "code": {"text": text}}
        reference = located(await harness.a.post("/Condition", condition | more))
        reasons.append({"reference": reference, "display": text})
    first = reasons[0]["reference"]
    if by_identifier:
        reasons[0] = {"identifier": number, "display": SECRET}
    prescription = {
        "resourceType": "MedicationRequest",
        "status": "active",
        "intent": "order",
        "subject": subject,
        "text": {"status": "generated", "div": NARRATIVE},
        "medicationCodeableConcept": {"text": "Prednisone"},
        "reasonReference": reasons,
    }
    stored = located(await harness.a.post("/MedicationRequest", prescription))
    return stored, first


async def outputs(hospital, liz, prescription):
    """Returns the body of each kind of response that has the prescription."""
    paths = (
        f"/{prescription}",
        f"/{prescription}/_history",
        f"/{prescription}/_history/1",
        f"/MedicationRequest?patient={liz.hex()}",
        f"/Patient?_id={liz.hex()}&_revinclude=MedicationRequest:subject",
        f"/Patient/{liz.hex()}/$everything",
        f"/Patient/{liz.hex()}/$summary",
    )
    bodies = {path: (await hospital.get(path)).body for path in paths}
    history = await hospital.get("/MedicationRequest/_history", who="service")
    raw = await read(hospital, record_of(prescription))
    return bodies | {"history": history.body, "content": raw.body}


@pytest.mark.parametrize("case", ["labeled", "labeled later", "by identifier"])
async def test_only_readers_of_a_restricted_record_get_its_display(harness, case):
    liz, wallet, subject = await liz_of(harness)
    if case == "by identifier":
        prescription, _ = await prescribe(harness, subject, by_identifier=True, meta=label("R"))
    elif case == "labeled later":
        prescription, diagnosis = await prescribe(harness, subject)
        await patch(harness, diagnosis, meta=label("R"))
    else:
        prescription, _ = await prescribe(harness, subject, meta=label("R"))
    await harness.grant(wallet)
    for path, body in (await outputs(harness.b, liz, prescription)).items():
        assert b"Prednisone" in body, path
        assert b'"display":"Asthma"' in body, path
        assert b"HIV" not in body, path
    for criterion in ("_text=HIV", "_content=HIV", "subject:text=HIV", "code:text=HIV"):
        found = await harness.b.get(f"/MedicationRequest?patient={liz.hex()}&{criterion}")
        assert found.status == 400 or found.document["total"] == 0, criterion

    await harness.grant(wallet, categories=(restricted_category(liz),))
    for hospital in (harness.a, harness.b):
        for path, body in (await outputs(hospital, liz, prescription)).items():
            assert f'"display":"{SECRET}"'.encode() in body, path


async def test_an_emergency_does_not_reveal_the_display(harness):
    liz, _, subject = await liz_of(harness)
    prescription, _ = await prescribe(harness, subject, meta=label("R"))
    builder = harness.builder(harness.b.staff["clinician"])
    builder.open_emergency(liz, builder.note("coma", liz, (harness.b.gateway.chain.recipient,)))
    await harness.finish(builder)
    found = await harness.b.get(f"/{prescription}", headers={"Purpose-Of-Use": "ETREAT"})
    assert [each.get("display") for each in found.document["reasonReference"]] == [None, "Asthma"]


async def test_an_export_does_not_reveal_the_display(harness):
    _, wallet, subject = await liz_of(harness)
    await prescribe(harness, subject, meta=label("R"))
    await harness.grant(wallet, purposes=("HOPERAT",))
    allow(harness.b, "HOPERAT")
    text = str(await exported(harness.b))
    assert "Prednisone" in text
    assert "HIV" not in text


@pytest.mark.parametrize("by_identifier", [False, True])
@pytest.mark.parametrize("method", ["PUT", "PATCH"])
async def test_an_update_of_the_hidden_form_keeps_and_reveals_nothing_hidden(
    harness, method, by_identifier
):
    liz, wallet, subject = await liz_of(harness)
    prescription, _ = await prescribe(
        harness, subject, by_identifier=by_identifier, meta=label("R")
    )
    path = f"/{prescription}"
    before = (await harness.a.get(path)).document
    builder = harness.builder(wallet)
    denial = Provision("deny", categories=(restricted_category(liz),))
    builder.grant_consent(liz, harness.a.staff["clinician"].principal, denial)
    await harness.finish(builder)

    change = {"status": "stopped"}
    if method == "PUT":
        change = (await harness.a.get(path)).document | change
    headers = {"Prefer": "return=representation"}
    reply = await harness.a.ask(method, path, resource=change, headers=headers)
    assert (reply.document["status"], b"HIV" in reply.body) == ("stopped", False)
    after = (await harness.a.get(path, who="service")).document
    assert after == before | {"status": "stopped", "meta": after["meta"]}

    # Neither a patch's test nor an update that changes nothing confirms a guess.
    guess = json.dumps([{"op": "test", "path": "/reasonReference/0/display", "value": SECRET}])
    headers = {"Content-Type": "application/json-patch+json"}
    assert (await harness.a.ask("PATCH", path, data=guess, headers=headers)).status >= 400
    assert (await harness.a.put(path, after)).headers["ETag"] == 'W/"3"'


async def test_a_patients_app_gets_no_display_of_another_persons_record(harness, tmp_path):
    _, wallet, subject = await liz_of(harness)
    _, mothers = await write(harness, patient("Ames"), about("Condition", to(entry(0))))
    (own,) = await write(harness, about("Condition", subject))
    focus = [to(mothers) | {"display": SECRET}, to(own) | {"display": "Asthma"}]
    (result,) = await write(harness, about("Observation", subject, focus=focus))
    app = await enroll_app(harness, harness.a, tmp_path)
    tokens = await app.connect(wallet, await app.permit(wallet))
    seen = (await app.get(tokens, f"/{result}")).document
    assert [reference.get("display") for reference in seen["focus"]] == [None, "Asthma"]
