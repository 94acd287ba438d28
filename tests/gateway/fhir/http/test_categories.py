"""Security labels restrict a record, and allergies and medication reach the emergency summary."""

import json
from dataclasses import replace
from typing import Any

import pytest

from client.builder import Provision
from gateway.fhir.categories import CategoryRules
from gateway.fhir.identity import provenance_id
from gateway.fhir.names import ACT_CODE, CATEGORY
from gateway.plugin import category_rules_of
from ledger.access.decision import target_of
from ledger.ids import derived_categories, new_case_id, restricted_category
from ledger.schema.care import HoldLift, HoldPlace
from ledger.state import decoded
from node.operator.config import NodeConfig
from node.operator.errors import InvalidSetting
from storage.errors import AttachmentErased
from tests.gateway.fhir.http.categorized import (
    CONFIDENTIALITY,
    ciphertexts,
    label,
    liz_of,
    located,
    patch,
    record_of,
)
from tests.gateway.fhir.http.subjects import SENSITIVE, TAGGED, about, entry, to, write
from tests.gateway.http.harness import Harness, patient, transaction

RXNORM = "http://www.nlm.nih.gov/research/umls/rxnorm"
METHADONE = {"coding": [{"system": RXNORM, "code": "6813"}]}
EMERGENCY = {"Purpose-Of-Use": "ETREAT"}
SUMMARY, RESTRICTED, GENERAL = "emergency-summary", "restricted", "general"


def categories(harness: Harness, *references: str) -> list[str]:
    found = []
    for each in references:
        target = target_of(decoded(harness.solo.store.state), record_of(each))
        assert target is not None
        names = {category: name for name, category in derived_categories(target.patient).items()}
        names[bytes.fromhex(SENSITIVE)] = SENSITIVE
        found.append(names.get(target.category, GENERAL))
    return found


def prescription(subject: Any, drug: str, **more: Any) -> Any:
    resource = about("MedicationRequest", subject, medicationReference=to(drug), **more)
    del resource["medicationCodeableConcept"]
    return resource


def configure(harness: Harness, **settings: Any) -> None:
    harness.a.gateway.resources.category_rules = replace(
        harness.a.gateway.resources.category_rules, **settings
    )


@pytest.mark.guarantee("P38")
async def test_allergies_and_active_medication_reach_the_emergency_summary(
    harness: Harness,
) -> None:
    pseudonym, wallet, liz = await liz_of(harness)
    written = await write(
        harness,
        about("AllergyIntolerance", liz),
        about("MedicationStatement", liz),
        prescription(liz, entry(3)),
        {"resourceType": "Medication", "code": {"text": "warfarin"}},
        about("MedicationStatement", liz, status="completed"),
        about("Condition", liz),
        about("AllergyIntolerance", liz, meta=TAGGED),
        about("AllergyIntolerance", liz, meta=label("R")),
    )
    assert categories(harness, *written) == [
        *[SUMMARY] * 4,
        GENERAL,
        GENERAL,
        SENSITIVE,
        RESTRICTED,
    ]
    everything = f"/Patient/{pseudonym.hex()}/$everything"
    builder = harness.builder(harness.b.staff["clinician"])
    note = builder.note("unconscious", pseudonym, (harness.b.gateway.chain.recipient,))
    builder.open_emergency(pseudonym, note)
    await harness.finish(builder)
    seen = await harness.b.get(everything, headers=EMERGENCY)
    assert sorted(f"{it['resourceType']}/{it['id']}" for it in seen.resources) == sorted(
        written[:4]
    )
    summary = await harness.b.get(f"/Patient/{pseudonym.hex()}/$summary", headers=EMERGENCY)
    composition, unnamed, _, *entries = summary.resources
    assert sorted(f"{it['resourceType']}/{it['id']}" for it in entries) == sorted(written[:4])
    assert unnamed["identifier"][0]["value"] == pseudonym.hex()
    for absent in (unnamed["name"][0], unnamed["_birthDate"]):
        assert absent["extension"][0]["url"].endswith("/data-absent-reason")
    assert all("only part of" in each["text"]["div"] for each in composition["section"])
    await harness.grant(wallet)
    found = [
        f"{it['resourceType']}/{it['id']}" for it in (await harness.b.get(everything)).resources
    ]
    assert [found.count(each) for each in written] == [1] * 7 + [0]


async def test_writer_can_keep_an_allergy_in_the_general_category(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    chosen = {"tag": [{"system": CATEGORY, "code": "general"}]}
    written = await write(harness, about("AllergyIntolerance", liz, meta=chosen))
    assert categories(harness, *written) == [GENERAL]


async def test_restricted_tag_wins_over_an_earlier_category_tag(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    tags = [{"system": CATEGORY, "code": each} for each in (SUMMARY, RESTRICTED)]
    old, new = await write(
        harness,
        about("Condition", liz, meta={"tag": tags[:1]}),
        about("Condition", liz, meta={"tag": tags}),
    )
    await patch(harness, old, meta={"tag": tags})
    assert categories(harness, old, new) == [RESTRICTED, RESTRICTED]


async def test_medication_enters_the_summary_when_it_becomes_active_and_stays(
    harness: Harness,
) -> None:
    _, _, liz = await liz_of(harness)
    order, drug, chosen = await write(
        harness,
        prescription(liz, entry(1), status="draft"),
        {"resourceType": "Medication", "code": {"text": "warfarin"}},
        about("MedicationRequest", liz, status="draft", meta=TAGGED),
    )
    assert categories(harness, order, drug) == [GENERAL, GENERAL]
    for status in ("active", "stopped"):
        await patch(harness, order, status=status)
        await patch(harness, chosen, status=status, meta=None)
        assert categories(harness, order, drug, chosen) == [SUMMARY, SUMMARY, SENSITIVE]
    assert (await harness.a.get(f"/{order}/_history")).document["total"] == 3


async def test_operator_chooses_the_types_the_sensitive_drugs_and_more_labels(
    harness: Harness,
) -> None:
    _, _, liz = await liz_of(harness)
    configure(
        harness,
        emergency_types=("Condition", "MedicationRequest"),
        sensitive_drugs=(f"{RXNORM}|6813",),
        restricted_labels=("urn:ward|psychiatry", f"{CONFIDENTIALITY}|M"),
    )
    drug = {"resourceType": "Medication", "code": METHADONE}
    _, stored = await write(harness, prescription(liz, entry(1), status="draft"), drug)
    cases = [
        (drug, GENERAL),
        (about("MedicationRequest", liz), SUMMARY),
        (about("Condition", liz), SUMMARY),
        (about("AllergyIntolerance", liz), GENERAL),
        (about("MedicationRequest", liz, medicationCodeableConcept=METHADONE), GENERAL),
        (prescription(liz, "#drug", contained=[drug | {"id": "drug"}]), GENERAL),
        (prescription(liz, entry(0)), GENERAL),
        (prescription(liz, stored), GENERAL),
        (about("Condition", liz, meta=label("psychiatry", "urn:ward")), RESTRICTED),
        (about("Condition", liz, meta=label("M")), RESTRICTED),
    ]
    written = await write(harness, *(resource for resource, _ in cases))
    assert categories(harness, *written) == [expected for _, expected in cases]
    await patch(harness, written[1], medicationCodeableConcept=METHADONE)
    assert categories(harness, written[1]) == [GENERAL]


def test_settings_become_rules_and_a_misspelled_type_stops_the_node() -> None:
    assert category_rules_of(NodeConfig()) == CategoryRules()
    config = NodeConfig(gateway_sensitive_drugs=("a|1",), gateway_restricted_labels=("b|2",))
    assert category_rules_of(config) == CategoryRules(
        sensitive_drugs=("a|1",), restricted_labels=("b|2",)
    )
    with pytest.raises(InvalidSetting) as caught:
        category_rules_of(NodeConfig(gateway_emergency_types=("AllergyIntolerence",)))
    assert "AllergyIntolerence" in caught.value.cause


async def test_every_emergency_result_carries_the_same_warning(harness: Harness) -> None:
    pseudonym, wallet, _ = await liz_of(harness)
    await harness.grant(wallet)
    for path in (
        f"/AllergyIntolerance?patient={pseudonym.hex()}",
        f"/Observation?patient={pseudonym.hex()}&_summary=count",
        f"/Patient/{pseudonym.hex()}/$everything",
        f"/Patient/{pseudonym.hex()}/_history",
        f"/DocumentReference/$docref?patient={pseudonym.hex()}",
    ):
        for hospital in (harness.a, harness.b):
            assert b"search.emergency" in (await hospital.get(path, headers=EMERGENCY)).body, path
        assert b"search.emergency" not in (await harness.b.get(path)).body, path


async def test_labels_restrict_wherever_they_are(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    restricting = [
        *map(label, ("R", "V", "n", "never-heard-of")),
        *(label(each, ACT_CODE) for each in ("ETH", "PSY", "HIV", "42CFRPart2", "NEW", "N")),
        label("R", "urn:oid:2.16.840.1.113883.5.25"),
        label("ETH", "http://hl7.org/fhir/v3/ActCode"),
        {"security": [{"code": "R"}]},
        {"security": [{"system": CONFIDENTIALITY}]},
        label("R") | TAGGED,
    ]
    harmless = [*map(label, "ULMN"), label("ENCRYPT", ACT_CODE), label("R", "urn:other")]
    inner = {"resourceType": "Medication", "id": "drug", "meta": label("ETH", ACT_CODE)}
    note = about("Composition", liz, id="note", confidentiality="R")
    hidden = [
        *(about("Condition", liz, meta=each) for each in restricting),
        about("DocumentReference", liz, securityLabel=[{"coding": label("R")["security"]}]),
        about("Composition", liz, confidentiality="V"),
        about("Binary", liz, meta=label("R")),
        about("Observation", liz, focus=[to("#note")], contained=[note]),
    ]
    assert set(categories(harness, *await write(harness, *hidden))) == {RESTRICTED}
    shared = [about("Condition", liz, meta=each) for each in harmless]
    assert set(categories(harness, *await write(harness, *shared))) == {GENERAL}
    alone = await harness.a.post("/Binary", about("Binary", liz, meta=label("R")))
    assert categories(harness, located(alone)) == [RESTRICTED]
    # FHIR forbids meta.security on contained resources, so nothing is stored.
    nested = await harness.a.post(
        "/MedicationRequest", prescription(liz, "#drug", contained=[inner])
    )
    assert (nested.status, nested.reason) == (422, "fhir.dom-5")
    public = await harness.a.post(
        "/Practitioner", {"resourceType": "Practitioner", "meta": label("R")}
    )
    assert (public.status, public.reason) == (422, "label.no_patient")


@pytest.mark.parametrize("kind", ["transaction", "batch"])
async def test_label_on_a_bundle_restricts_its_entries(harness: Harness, kind: str) -> None:
    _, _, liz = await liz_of(harness)
    bundle = transaction(about("AllergyIntolerance", liz), patient("Ann"), kind=kind)
    reply = await harness.a.post("", bundle | {"meta": label("R")})
    written = [each["response"]["location"] for each in reply.document["entry"]]
    assert categories(harness, *written) == [RESTRICTED, RESTRICTED]


@pytest.mark.guarantee("P37")
async def test_nothing_lifts_a_restriction(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    plain = about("AllergyIntolerance", liz, id="a-1")
    path = "/AllergyIntolerance/a-1"
    first = located(await harness.a.put(path, plain | {"meta": label("R")}))
    await patch(harness, first, meta=None)
    for meta in (label("N"), TAGGED):
        located(await harness.a.put(path, plain | {"meta": meta}))
    removal = {
        "resourceType": "Parameters",
        "parameter": [{"name": "meta", "valueMeta": label("R")}],
    }
    assert (await harness.a.post(f"{path}/$meta-delete", removal)).status in {404, 405}
    assert (await harness.a.delete(path)).status == 204
    second = located(await harness.a.put(path, plain))
    assert second != first
    assert categories(harness, first, second) == [RESTRICTED, RESTRICTED]


@pytest.mark.guarantee("G17", "P37")
async def test_later_label_reseals_every_version_and_erases_the_old_ciphertext(
    harness: Harness,
) -> None:
    pseudonym, wallet, liz = await liz_of(harness)
    (allergy,) = await write(harness, about("AllergyIntolerance", liz, criticality="low"))
    await patch(harness, allergy, criticality="high")
    await harness.grant(wallet)
    search = f"/AllergyIntolerance?patient={pseudonym.hex()}"
    assert (await harness.b.get(search)).document["total"] == 1
    old = ciphertexts(harness, allergy)
    await patch(harness, allergy, meta=label("R"))
    await harness.settled()
    for each in old:
        with pytest.raises(AttachmentErased):
            harness.solo.attachments.read(each)
    assert (await harness.b.get(search)).document["total"] == 0
    assert (await harness.b.get(f"/{allergy}/_history/1")).status == 404
    assert not (await harness.b.get("/AllergyIntolerance/_history", who="service")).resources
    consent = await harness.grant(wallet, categories=(restricted_category(pseudonym),))
    for hospital in (harness.a, harness.b):
        history = await hospital.get(f"/{allergy}/_history")
        assert [each["criticality"] for each in history.resources] == ["high", "high", "low"]
    everything = f"/Patient/{pseudonym.hex()}/$everything"
    assert (await harness.b.get(everything)).document["total"] == 3
    await harness.revoke(wallet, consent)
    assert (await harness.b.get(f"{search}&_summary=count")).document["total"] == 0
    assert (await harness.b.get(everything)).document["total"] == 2


async def test_legal_hold_postpones_the_erasure_but_not_the_restriction(harness: Harness) -> None:
    pseudonym, wallet, liz = await liz_of(harness)
    (condition,) = await write(harness, about("Condition", liz))
    (old,) = ciphertexts(harness, condition)
    hold, officer = (
        new_case_id(pseudonym, b"h" * 16, harness.a.staff["administrator"].principal),
        harness.a.staff["administrator"],
    )
    await harness.submit(officer, HoldPlace(hold, None, None))
    await harness.grant(wallet)
    await patch(harness, condition, meta=label("R"))
    assert (await harness.b.get(f"/{condition}/_history/1")).status == 404
    assert old in ciphertexts(harness, condition)
    await harness.submit(officer, HoldLift(hold))
    await patch(harness, condition, onsetString="2020")
    assert old not in ciphertexts(harness, condition)


async def test_binaries_follow_a_label_whenever_they_are_posted(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    (ann,) = await write(harness, patient("Ann"))

    async def upload(context: str) -> str:
        headers = {"Content-Type": "text/plain", "X-Security-Context": context}
        return located(await harness.a.ask("POST", "/Binary", data=b"notes", headers=headers))

    def document(*urls: str, **more: Any) -> Any:
        content = [{"attachment": {"url": each}} for each in urls]
        return about("DocumentReference", liz, content=content, **more)

    before, absolute, replaced, unrelated = [await upload(liz["reference"]) for _ in range(4)]
    foreign = await upload(ann)
    (later,) = await write(harness, document(replaced))
    dependent = await upload(later)
    old = ciphertexts(harness, before, absolute, replaced, dependent)
    urls = (before, f"{harness.a.base}/{absolute}/_history/1", foreign, entry(1))
    labeled, together = await write(
        harness, document(*urls, meta=label("R")), about("Binary", liz, meta=TAGGED)
    )
    after = await upload(labeled)
    await patch(harness, later, meta=label("R"), content=[{"attachment": {"title": "none"}}])
    followers = (before, absolute, together, after, replaced, dependent)
    assert categories(harness, *followers) == [RESTRICTED] * 6
    assert categories(harness, unrelated, foreign) == [GENERAL, GENERAL]
    assert set(old).isdisjoint(ciphertexts(harness, *followers))
    for each in (before, f"{dependent}/_history/1"):
        assert (await harness.a.get(f"/{each}")).body == b"notes"


@pytest.mark.guarantee("P37")
async def test_reader_without_permission_gets_no_sign_of_restricted_records(
    harness: Harness,
) -> None:
    pseudonym, wallet, liz = await liz_of(harness)
    await harness.grant(wallet)
    secret = restricted_category(pseudonym)
    (condition,) = await write(harness, about("Condition", liz, meta=label("ETH", ACT_CODE)))
    hidden, missing = condition.split("/")[1], pseudonym.hex() + "0" * 32
    everything = f"/Patient/{pseudonym.hex()}/$everything"
    for path in (f"/{condition}", everything):
        assert hidden in (await harness.a.get(path)).body.decode()
    builder = harness.builder(wallet)
    provision = Provision(categories=(secret,))
    builder.grant_consent(pseudonym, harness.a.gateway.chain.owner, provision)
    await harness.finish(builder)
    for path, total in (
        (everything, 2),
        (f"/Condition?patient={pseudonym.hex()}&_summary=count", 0),
        (f"/Patient?_id={pseudonym.hex()}&_revinclude=Condition:subject", 1),
        (f"/Provenance?patient={pseudonym.hex()}", 2),
        (f"/Consent?patient={pseudonym.hex()}", 1),
        (f"/AuditEvent?patient={pseudonym.hex()}", None),
    ):
        reply = await harness.b.get(path)
        assert total in {reply.document["total"], None}, path
        assert not any(each in reply.body.decode() for each in (hidden, secret.hex(), "warning"))
    await harness.commit_reads()
    events = f"/AuditEvent?patient={pseudonym.hex()}"
    ours, theirs = [(await each.get(events)).resources for each in (harness.a, harness.b)]
    about_it = [it for it in ours if hidden in json.dumps(it) or secret.hex() in json.dumps(it)]
    assert len(about_it) >= 2
    assert {it["id"] for it in ours} - {it["id"] for it in theirs} == {it["id"] for it in about_it}
    for method, path in (
        *(("GET", f"/Condition/{{}}{rest}") for rest in ("", "/_history", "/_history/1")),
        ("GET", "/Binary/{}"),
        ("GET", "/Provenance/{provenance}"),
        ("GET", "/Provenance?target=Condition/{}"),
        ("GET", "/Condition?_id={}"),
        ("DELETE", "/Condition/{}"),
    ):
        answers = []
        for each in (hidden, missing):
            url = path.format(each, provenance=provenance_id(bytes.fromhex(each), 1))
            reply = await harness.b.ask(method, url)
            answers.append((reply.status, reply.body.decode().replace(each, "")))
        assert answers[0] == answers[1], path
    citing = [
        await harness.b.post(
            "/Observation", about("Observation", liz, focus=[to(f"Condition/{it}")])
        )
        for it in (hidden, missing)
    ]
    assert (citing[0].status, citing[0].body) == (422, citing[1].body)


async def test_every_emergency_read_has_a_warning_header(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    allergy, binary = await write(harness, about("AllergyIntolerance", liz), about("Binary", liz))
    for path in (allergy, f"{allergy}/_history/1", binary):
        reply = await harness.a.get(f"/{path}", headers=EMERGENCY)
        assert (reply.status, reply.headers.get("Medlock-Warning")) == (200, "search.emergency")
        assert "Medlock-Warning" not in (await harness.a.get(f"/{path}")).headers
