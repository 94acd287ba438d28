"""Document Bundles, and the Provenances, Consents and AuditEvents that clients write."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from gateway.fhir import planning
from gateway.fhir.ownership import ADMINISTRATIVE_TYPES
from gateway.fhir.supported import SUPPORTED
from gateway.repository import write_decisions
from ledger.access.decision import target_of
from ledger.ids import restricted_category
from ledger.state import decoded
from tests.gateway.fhir.http.subjects import SENSITIVE, TAGGED, about, entry, owner, to, write
from tests.gateway.http.harness import Harness, Hospital, Reply, observation, patient, transaction
from tests.gateway.http.sample_resources import LIZ, advance_directive, document, proposed

RESTRICTED = {"security": [{"code": "R"}]}
NOT_ENFORCED = {"system": "urn:medlock:origin", "code": "not-enforced"}
WHO = {"display": "A Ward System"}


def provenance(*targets: str) -> dict[str, Any]:
    found = {"recorded": "2020-02-03T10:00:00Z", "agent": [{"who": WHO}]}
    return {"resourceType": "Provenance", "target": [to(each) for each in targets], **found}


def audit_event(about: str) -> dict[str, Any]:
    return {
        "resourceType": "AuditEvent",
        "type": {"code": "rest"},
        "recorded": "2020-02-03T10:00:00Z",
        "agent": [{"who": WHO, "requestor": True}],
        "source": {"observer": WHO},
        "entity": [{"what": to(about)}],
    }


def category(harness: Harness, reference: str) -> str:
    target = target_of(decoded(harness.solo.store.state), bytes.fromhex(reference[-64:]))
    assert target is not None
    is_restricted = target.category == restricted_category(target.patient)
    return "restricted" if is_restricted else target.category.hex()


async def listed(hospital: Hospital, path: str) -> list[str]:
    """Returns the references of all results, page by page, and checks each page's total."""
    await pages(hospital, path)  # Reading a stored AuditEvent can add one to the ledger's.
    found = await pages(hospital, f"{path}&_total=accurate")
    counted = {page.document["total"] for page in found}
    listing = references(found)
    assert counted == {len(listing)} == {len(set(listing))}
    # Without a total, AuditEvents are paged in another way.
    assert sorted(references(await pages(hospital, path))) == sorted(listing)
    return listing


def references(found: list[Reply]) -> list[str]:
    return [
        f"{resource['resourceType']}/{resource['id']}"
        for page in found
        for resource in page.resources
    ]


async def pages(hospital: Hospital, path: str) -> list[Reply]:
    found = []
    link: str | None = f"{path}&_count=2"
    while link is not None:
        page = await hospital.get(link)
        assert page.status == 200, page.body
        found.append(page)
        link = page.link("next")
    return found


@pytest.mark.slow
async def test_provenance_of_a_whole_bundle_is_found_beside_the_ledgers(harness: Harness) -> None:
    shared = {"resourceType": "Organization", "identifier": [{"system": "urn:o", "value": "1"}]}
    (clinic,) = await write(harness, shared)
    whole = provenance(entry(0), entry(1), entry(2), entry(3), clinic)
    bundle = transaction(
        patient("Liz"), shared, {"resourceType": "Practitioner"}, observation(), whole
    )
    bundle["entry"][1]["request"]["ifNoneExist"] = "identifier=urn:o|1"
    reply = await harness.a.post("", bundle)
    assert reply.status == 200, reply.body
    liz, _, _, height, ours = (
        each["response"]["location"].partition("/_history")[0] for each in reply.document["entry"]
    )
    assert owner(ours) == owner(liz)
    assert (await harness.a.get(f"/{ours}")).document["agent"] == whole["agent"]
    await harness.grant(harness.wallet(bytes.fromhex(owner(liz))))
    for side in (harness.b, harness.a):
        for order in ("", "&_sort=recorded"):
            found = await listed(side, f"/Provenance?patient={liz}{order}")
            assert (len(found), found.count(ours)) == (5, 1)
        assert found[0] == ours
    both = await listed(harness.a, f"/Provenance?target={height}")
    assert (len(both), both.count(ours)) == (2, 1)
    assert await listed(harness.a, f"/Provenance?_id={ours[-64:]}") == [ours]
    assert await listed(harness.a, f"/Provenance?target={height}&recorded=2020") == [ours]
    reply = await harness.a.get(f"/Observation?patient={liz}&_revinclude=Provenance:target")
    assert {f"Provenance/{each['id']}" for each in reply.resources[1:]} == set(both)

    bob, pump = await write(harness, patient("Bob"), about("Device", LIZ))
    for other in (bob, pump):
        reply = await harness.a.post("/Provenance", provenance(height, other))
        assert (reply.status, reply.reason) == (400, "bundle.several_patients")
    reply = await harness.a.post("", transaction(provenance(clinic)))
    assert (reply.status, reply.reason) == (400, "bundle.no_patient")
    (ledgers,) = set(both) - {ours}
    reply = await harness.a.put(f"/{ledgers}", provenance(height) | {"id": ledgers[11:]})
    assert (reply.status, reply.reason) == (405, "fhir.ledger_only")
    assert (await harness.a.delete(f"/{height}")).status == 204, "a Provenance blocks no deletion"
    bundle["entry"] = [{"request": {"method": "DELETE", "url": "TestScript/1"}}]
    assert (await harness.a.post("", bundle)).issue["expression"] == ["Bundle.entry[0].request.url"]


@pytest.mark.parametrize("trail", [provenance, audit_event])
async def test_provenance_and_audit_event_are_as_hidden_as_their_targets(
    harness: Harness, trail: Any
) -> None:
    metas = ({"meta": RESTRICTED}, {"meta": TAGGED}, {})
    liz, secret, tagged, plain, *trails = await write(
        harness,
        patient("Liz"),
        *(observation(**each) for each in metas),
        *(trail(entry(each)) for each in (1, 2, 3)),
    )
    general = category(harness, plain)
    assert [category(harness, each) for each in trails] == ["restricted", SENSITIVE, general]
    later = await write(harness, trail(secret), provenance(tagged, plain))
    assert [category(harness, each) for each in later] == ["restricted"] * 2
    await harness.grant(harness.wallet(bytes.fromhex(owner(liz))))
    search = f"/{trails[0].partition('/')[0]}?patient={liz}"
    assert set(await listed(harness.b, search)) & {*trails, *later} == set(trails[1:])
    assert (await harness.a.ask("PATCH", f"/{plain}", resource={"meta": RESTRICTED})).status == 200
    assert category(harness, trails[2]) == "restricted"
    assert (await harness.b.get(f"/{trails[2]}")).status == 404


async def test_restricted_provenance_leaves_its_other_targets_alone(harness: Harness) -> None:
    drug, file = {"resourceType": "Medication"}, about("Binary", LIZ)
    whole = provenance(*map(entry, range(4)))
    liz, _, *parts, ours = await write(
        harness, patient("Liz"), observation(meta=RESTRICTED), drug, file, whole
    )
    later = await write(harness, provenance(*parts) | {"meta": RESTRICTED})
    assert {category(harness, each) for each in (ours, *later)} == {"restricted"}
    assert {category(harness, each) for each in parts} == {category(harness, liz)}


@pytest.mark.slow
async def test_every_target_of_a_large_provenance_is_indexed(harness: Harness) -> None:
    whole = provenance(*map(entry, range(301)))
    *_, last, ours = await write(harness, patient("Liz"), *[observation()] * 300, whole)
    assert ours in await listed(harness.a, f"/Provenance?target={last}")


async def test_other_systems_consents_and_audit_events_are_not_the_ledgers(
    harness: Harness,
) -> None:
    pseudonym, wallet = await harness.liz()
    liz, request = f"Patient/{pseudonym.hex()}", proposed(pseudonym)
    order = advance_directive(pseudonym)
    stored = await write(harness, order, audit_event(liz))
    assert (await harness.b.get(f"/{stored[0]}")).status == 403, "the Consent permits nothing"
    assert await listed(harness.b, f"/Consent?patient={liz}") == []
    await harness.grant(wallet)
    for each in stored:
        kind = each.partition("/")[0]
        assert len(await listed(harness.b, f"/{kind}?patient={liz}")) > 1
        assert await listed(harness.b, f"/{kind}?patient={liz}&_tag=not-enforced") == [each]
        read = (await harness.a.get(f"/{each}")).document
        again = await harness.a.put(f"/{each}", read)
        assert again.document["meta"]["tag"] == [NOT_ENFORCED]
    (granted,) = await listed(harness.a, f"/Consent?patient={liz}&scope=patient-privacy")
    shouted = {
        "coding": [*order["scope"]["coding"], {"system": "urn:x", "code": "Patient-Privacy"}]
    }
    for name, changes in (
        (stored[0], {"scope": request["scope"]}),
        (stored[0], {"scope": shouted}),
        (stored[0], {"policy": request["policy"]}),
        ("Consent/own-1", {"scope": request["scope"], "status": "proposed"}),
        (granted, {}),
    ):
        reply = await harness.a.put(f"/{name}", order | changes | {"id": name[8:]})
        assert (reply.status, reply.reason) == (405, "fhir.ledger_only"), changes
    assert (await harness.a.delete(f"/{granted}")).status == 405


async def test_document_is_stored_unchanged_under_its_patient(harness: Harness) -> None:
    liz, _ = await write(harness, patient("Liz"), patient("Bob"))
    drug = {"contained": [{"resourceType": "Medication", "id": "m"}], "focus": [to("#m")]}
    result = observation(performer=[to("Practitioner/elsewhere")], **drug)
    letter = document(patient("Liz"), result, section=[{"entry": [to(entry(1))]}])
    by_number = document(
        {"resourceType": "Device"}, subject={"identifier": patient("Liz")["identifier"][0]}
    )
    # The entries of the transaction have the same fullUrls as those of the documents.
    _, *stored = await write(harness, patient("New"), letter, by_number)
    assert set(map(owner, stored)) == {owner(liz)}
    read = (await harness.a.get(f"/{stored[0]}")).document
    assert {name: read[name] for name in read.keys() - {"id", "meta"}} == letter
    for query in (
        "identifier=urn:letters|L-1",
        f"patient={liz}&type=document&timestamp=2020",
        "patient.identifier=urn:hospital-a|Liz-1",
    ):
        assert sorted(await listed(harness.a, f"/Bundle?{query}")) == sorted(stored)
    assert await listed(harness.a, f"/Bundle?patient={liz}&timestamp=2021") == []
    new, own = await write(harness, patient("Newer"), document(patient("Newer")))
    assert owner(own) == owner(new)
    labeled = (
        document(patient("Liz"), confidentiality="R"),
        document(patient("Liz", meta=RESTRICTED)),
    )
    assert {category(harness, each) for each in await write(harness, *labeled)} == {"restricted"}
    moved = await harness.a.put(f"/{stored[0]}", document(patient("Bob")) | {"id": read["id"]})
    assert (moved.status, moved.reason) == (422, "record.owner_changed")


async def test_rejects_a_document_that_is_not_about_one_known_patient(harness: Harness) -> None:
    liz = patient("Liz")
    _, bob = await write(harness, liz, patient("Bob"))
    bobs = {"identifier": patient("Bob")["identifier"][0]}
    hidden = observation(contained=[patient("Bob", id="p")], performer=[to("#p")])
    several = 400, "bundle.several_patients"
    letter, device = document(liz), {"resourceType": "Device"}
    for bad, expected in (
        (letter | {"entry": letter["entry"][1:]}, (422, "fhir.bdl-11")),
        ({k: v for k, v in letter.items() if k != "entry"}, (422, "fhir.bdl-11")),
        (letter | {"identifier": {"value": "1"}}, (422, "fhir.bdl-9")),
        (letter | {"type": "collection"}, (400, "bundle.unsupported_type")),
        (document(liz, observation(status="?")), (422, "fhir.wrong_code")),
        (document(liz, patient("Bob")), several),
        (document(liz, hidden), several),
        (document(liz, observation(bob)), several),
        (document(liz, about("Condition", bobs)), several),
        (document(liz, subject=to(bob)), (400, "bundle.no_patient")),
        (document(device, subject=to(bob) | {"identifier": liz["identifier"][0]}), several),
        (document(liz, subject=LIZ | bobs), several),
        (document(liz | {"identifier": [*liz["identifier"], bobs["identifier"]]}), several),
        (document(liz, subject={"display": "Liz"}), (400, "bundle.no_patient")),
        (document(liz | {"birthDate": "1931"}), (409, "patient.another_person")),
        (document(patient("Nobody")), (412, "reference.not_identifying")),
        (document({"resourceType": "Patient"}), (412, "reference.not_identifying")),
    ):
        for path, body in (("/Bundle", bad), ("", transaction(patient("New"), bad))):
            reply = await harness.a.post(path, body)
            assert reply.status >= 400, bad
            assert (reply.status, reply.reason) == expected, bad


async def test_further_types_are_stored_searched_and_contained(harness: Harness) -> None:
    form = {"resourceType": "Questionnaire", "status": "active"}
    plan = {"resourceType": "PlanDefinition", "status": "active", "id": "q"}
    assert plan["resourceType"] in ADMINISTRATIVE_TYPES - SUPPORTED.keys()
    liz, risk, bill, *_ = await write(
        harness,
        patient("Liz"),
        about("RiskAssessment", LIZ, prediction=[{"probabilityDecimal": 0.8}]),
        about("Invoice", LIZ, totalNet={"value": 40, "currency": "EUR"}),
        about("QuestionnaireResponse", LIZ, contained=[form | {"id": "q"}], questionnaire="#q"),
        about("CarePlan", LIZ, contained=[plan], instantiatesCanonical=["#q"]),
    )
    for query, expected in (
        ("RiskAssessment?probability=gt0.5", [risk]),
        ("RiskAssessment?probability=lt0.5", []),
        ("Invoice?totalnet=40|urn:iso:std:iso:4217|EUR", [bill]),
        ("Invoice?totalnet=40||USD", []),
    ):
        assert await listed(harness.a, f"/{query}&patient={liz}") == expected
    slot = {"resourceType": "Slot", "status": "free", "schedule": to(entry(1))}
    slot |= dict.fromkeys(("start", "end"), "2020-02-03T10:00:00Z")
    room = about("Schedule", to(entry(0)))
    shared = await write(harness, {"resourceType": "Location"}, room, slot, form)
    assert set(map(owner, shared)) == {harness.a.gateway.chain.owner.hex()}
    reply = await harness.a.post("", transaction(form, about("Schedule", to(liz)), slot))
    assert (reply.status, reply.reason) == (400, "bundle.no_patient"), "the Slot would be public"


async def test_patient_named_by_number_stays_out_of_organization_records(harness: Harness) -> None:
    await write(harness, patient("Liz"))
    number = patient("Liz")["identifier"][0]
    liz, foreign = {"identifier": number}, {"identifier": {"system": "urn:x", "value": "7"}}
    room = {"resourceType": "Location", "name": "Isolation"}
    form = {"resourceType": "Questionnaire", "status": "active"}
    item = {"linkId": "1", "type": "reference", "initial": [{"valueReference": liz}]}
    slot = {"resourceType": "Slot", "status": "busy", "schedule": to("#s")}
    slot |= dict.fromkeys(("start", "end"), "2020-02-03T10:00:00Z")

    def extended(**value: Any) -> dict[str, Any]:
        return {"extension": [{"url": "urn:occupant", **value}]}

    (stored,) = await write(harness, room | extended(valueReference=foreign))
    accepted = []
    for bad in (
        room | extended(valueReference=liz),
        room | {"_name": extended(valueIdentifier=number)},
        room | extended(valueReference={"type": "Patient", "display": "Liz"}),
        room | extended(valueReference=foreign | {"type": "Encounter"}),
        form | {"item": [{"linkId": "0", "type": "group", "item": [item]}]},
        slot | {"contained": [about("Schedule", foreign, id="s")]},
    ):
        reply = await harness.a.post("", transaction(bad))
        accepted += [] if reply.status == 400 and reply.reason == "bundle.no_patient" else [bad]
    assert accepted == []
    update = room | extended(valueReference=liz) | {"id": stored[-64:]}
    assert (await harness.a.put(f"/{stored}", update)).reason == "bundle.no_patient"
    (hers,) = await write(harness, slot | {"contained": [about("Schedule", liz, id="s")]})
    assert owner(hers) != owner(stored)


async def test_second_patient_cannot_hide_in_a_document(harness: Harness) -> None:
    liz = patient("Liz")
    _, bob = await write(harness, liz, patient("Bob"))
    bobs, local = {"identifier": patient("Bob")["identifier"][0]}, {"system": "urn:x", "value": "7"}
    part = {"name": "a", "part": [{"name": "b", "resource": patient("Bob")}]}
    masked = document(liz, observation("https://x.example/Patient/2"), {"resourceType": "Device"})
    masked["entry"][-1]["fullUrl"] = "https://x.example/Patient/2"
    accepted = []
    for index, bad in enumerate(
        (
            document(liz, {"resourceType": "Parameters", "parameter": [part]}),
            document(liz, section=[{"focus": to(bob), "entry": [LIZ]}]),
            document(liz, observation(focus=[bobs])),
            document(liz, about("Condition", {"display": "Bob"})),
            document(liz, about("Condition", {"identifier": local})),
            masked,
        )
    ):
        reply = await harness.a.post("/Bundle", bad)
        is_rejected = reply.status == 400 and reply.reason == "bundle.several_patients"
        accepted += [] if is_rejected else [(index, reply.status)]
    assert accepted == []
    known = liz | {"identifier": [*liz["identifier"], local]}
    known["link"] = [{"other": to("Patient/old"), "type": "replaces"}]
    result = observation(performer=[{"display": "Dr. Who"}])
    await write(harness, document(known, about("Condition", {"identifier": local}), result))


def collection(*resources: Any) -> dict[str, Any]:
    entries = [{"resource": each} for each in resources]
    return {"resourceType": "Bundle", "type": "collection", "entry": entries}


def containing(resource: Any, inner: Any) -> Any:
    link = {"url": "urn:x", "valueReference": to("#c") | {"type": inner["resourceType"]}}
    return resource | {"contained": [inner | {"id": "c"}], "extension": [link]}


async def test_organization_record_can_contain_whatever_names_no_patient(harness: Harness) -> None:
    form = {"resourceType": "Questionnaire", "status": "active"}
    library = {"resourceType": "Library", "status": "active", "type": {"text": "x"}}
    mapping = {"resourceType": "ConceptMap", "status": "active"}
    allowed = (library, mapping, provenance("#"), collection(library))
    shared = await write(harness, *(containing(form, each) for each in allowed))
    assert set(map(owner, shared)) == {harness.a.gateway.chain.owner.hex()}
    for named in (
        patient("Nobody"),
        {"resourceType": "Person", "name": [{"family": "Liz"}]},
        {"resourceType": "EnrollmentRequest", "candidate": {"display": "Liz"}},
        about("Condition", {"display": "Liz"}),
    ):
        for inner in (named, collection(named)):
            reply = await harness.a.post("/Questionnaire", containing(form, inner))
            assert (reply.status, reply.reason) == (400, "bundle.no_patient"), inner


@pytest.mark.parametrize("kind", ["Bundle", "DocumentReference"])
async def test_second_patient_cannot_hide_in_a_contained_bundle(
    harness: Harness, kind: str
) -> None:
    liz, bob = await write(harness, patient("Liz"), patient("Bob"))

    def around(inner: Any) -> Any:
        if kind == "Bundle":
            return document(patient("Liz"), containing(observation(), inner))
        return containing(about(kind, to(liz)), inner)

    for inner in (
        collection(observation(bob)),
        collection(collection(observation(bob))),
        collection(about("Condition", {"identifier": patient("Bob")["identifier"][0]})),
        collection(observation(performer=[to(bob)])),
        document(patient("Bob")),
    ):
        reply = await harness.a.post(f"/{kind}", around(inner))
        assert reply.status == 400, inner
        assert reply.reason == "bundle.several_patients"
    own = collection(observation()) if kind == "Bundle" else document(patient("Liz"), observation())
    assert (await harness.a.post(f"/{kind}", around(own))).status == 201


async def test_own_advance_directive_is_found_without_a_quorum(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    (order,) = await write(harness, advance_directive(liz))
    search = f"/Consent?patient={liz.hex()}"
    await harness.grant(wallet)
    assert order in await listed(harness.b, search)
    for side in (harness.a, harness.b):
        monkeypatch.setattr(side.gateway.chain, "confirm_current", AsyncMock(return_value=False))
        monkeypatch.setattr(side.gateway.chain, "can_commit", lambda: False)
    for who in ("clinician", "service"):
        assert (await harness.a.get(f"/{order}", who=who)).status == 200
        reply = await harness.a.get(search, who=who)
        assert reply.status == 200
        assert [each["id"] for each in reply.resources] == [order[-64:]]
        assert b"search.incomplete" in reply.body
        assert (await harness.b.get(search, who=who)).reason == "network.no_quorum"


async def test_consent_search_says_when_records_were_withheld(harness: Harness) -> None:
    liz, _ = await harness.liz()
    await write(harness, advance_directive(liz))
    kinds = ("Flag", "Consent")
    usual, found = [(await harness.b.get(f"/{it}?patient={liz.hex()}")).document for it in kinds]
    assert found.get("entry") == usual["entry"]


async def test_forged_record_is_not_found_as_the_ledgers(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    search = f"/Consent?patient={liz.hex()}"
    granted = await listed(harness.b, search)
    tags = [{"system": "urn:x", "code": str(each)} for each in range(300)]
    await write(harness, advance_directive(liz) | {"meta": {"tag": tags}})
    with monkeypatch.context() as patch:  # A member with its own software seals what it likes.
        patch.setattr(planning, "without_server_elements", lambda resource: resource)
        patch.setattr(write_decisions, "is_ledgers", lambda _: False)
        await write(harness, advance_directive(liz), proposed(liz) | {"status": "active"})
    for only in ("_tag:not=not-enforced", "scope=patient-privacy"):
        assert await listed(harness.b, f"{search}&{only}") == granted
    copied, *_ = (await harness.a.get(f"/Provenance?patient={liz.hex()}")).resources
    for mark in ("entity", "signature"):
        forged = provenance(f"Patient/{liz.hex()}") | {mark: copied[mark]}
        assert (await harness.a.post("/Provenance", forged)).status == 405


async def test_provenance_follows_its_source_into_restriction(harness: Harness) -> None:
    derived = provenance(entry(0)) | {"entity": [{"role": "source", "what": to(entry(1))}]}
    _, source, trail = await write(harness, patient("Liz"), observation(), derived)
    assert (await harness.a.ask("PATCH", f"/{source}", resource={"meta": RESTRICTED})).status == 200
    assert category(harness, trail) == "restricted"
