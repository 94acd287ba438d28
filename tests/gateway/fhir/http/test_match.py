"""`POST Patient/$match`: a clinician of hospital B asks other hospitals for a person."""

import asyncio
import json

import pytest
from fhirpy import AsyncFHIRClient

from chain.errors import Rejected
from chain.genesis import Parameters
from client.builder import Provision
from client.crypto.category import Recipient
from client.wallets.wallet import recipient
from client.writing import organization_recipient
from gateway.fhir.names import CATEGORY
from gateway.repository.discovery import asking
from ledger import queries
from ledger.access import patient_queries
from ledger.schema.discovery import QUESTION, DiscoveryAnswer, DiscoveryAsk, DiscoverySet, Hit
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import NO_WAITING, hospital, patient, served, transaction
from tests.gateway.http.helpers import erase
from tests.support.waiting import async_until

A, B, C = "hospital-a", "hospital-b", "pharmacy"
ANNA = {
    "resourceType": "Patient",
    "name": [{"family": "Berg", "given": ["Anna"]}],
    "birthDate": "1970-05-17",
}
RESTRICTED = {"meta": {"tag": [{"system": CATEGORY, "code": "restricted"}]}}
NOBODY = {"resourceType": "Bundle", "type": "searchset", "total": 0}


class ThreeHospitals(Hospitals):
    """C is a hospital here. It has no gateway, so it never answers."""

    names = (A, B, C, "wholesaler")


@pytest.fixture
async def harness(tmp_path):
    async with served(ThreeHospitals(Parameters(discoveries_max=30)), tmp_path) as harness:
        for member in (A, B):
            await turn(harness, member, on=True)
        yield harness


@pytest.fixture
def short_wait(monkeypatch):
    monkeypatch.setattr(asking, "ANSWERS_S", 1.0)


async def turn(harness, member, *, on):
    staff = harness.hospitals.staff[member]
    await harness.submit(staff["administrator"], DiscoverySet(staff["service"].author, on))


async def admit(harness, number="1", *, visit=(), prefer="", **elements):
    """Registers Anna Berg at hospital A with a visit, and returns her pseudonym."""
    resources = [patient("Berg", number, **elements)]
    if visit is not None:
        subject = {"reference": "urn:uuid:00000000-0000-4000-8000-000000000000"}
        encounter = {"status": "finished", "class": {"code": "AMB"}, "subject": subject}
        resources.append({"resourceType": "Encounter", **encounter, **dict(visit)})
    reply = await harness.a.post("", transaction(*resources), headers={"Prefer": prefer})
    assert reply.status == 200, reply.body
    return bytes.fromhex(reply.document["entry"][0]["response"]["location"].split("/")[1])[:16]


async def match(harness, resource=ANNA, members=(A,), purpose="TREAT", more=(), **request):
    parameters = [{"name": "resource", "resource": resource}, *more]
    parameters += [{"name": "member", "valueString": member} for member in members]
    body = {"resourceType": "Parameters", "parameter": parameters}
    headers = {"Purpose-Of-Use": purpose}
    return await harness.b.post("/Patient/$match", body, headers=headers, **request)


def hits(reply):
    assert reply.status == 200, reply.body
    return {
        bytes.fromhex(entry["resource"]["id"]): entry["search"]["extension"][0]["valueCode"]
        for entry in reply.document.get("entry", ())
        if entry["search"]["mode"] == "match"
    }


def missing(reply):
    """Returns the members that did not answer, and checks that no total hides them."""
    assert reply.status == 200, reply.body
    issues = reply.document.get("entry", [{}])[-1].get("resource", {}).get("issue", [])
    assert all(issue["details"]["coding"][0]["code"] == "search.incomplete" for issue in issues)
    assert ("total" in reply.document) == (not issues)
    return [issue["extension"][0]["valueIdentifier"]["value"] for issue in issues]


def questions(harness):
    return dict(QUESTION.scan(harness.solo.store.state))


async def ask_by_hand(harness, text):
    """Commits a question of hospital B to hospital A that no request waits for."""
    builder = harness.b.gateway.chain.builder()
    question = builder.new_id()
    reader = organization_recipient(queries.organization(harness.solo.store.state, A))
    note = builder.note(text, question, (reader,))
    clinician = harness.b.staff["clinician"].principal
    builder.add(DiscoveryAsk(question, clinician, "TREAT", (A,), note))
    await harness.finish(builder)
    return question


async def test_a_hit_adds_the_name_of_an_earlier_patient_to_their_summary(harness):
    await turn(harness, A, on=False)
    anna = await admit(harness)
    await turn(harness, A, on=True)
    for _ in range(2):
        assert hits(await match(harness)) == {anna: "probable"}
    builder = harness.builder(harness.b.staff["clinician"])
    builder.open_emergency(anna, builder.note("why", anna, (recipient(builder.sender),)))
    await harness.finish(builder)
    reply = await harness.b.get(f"/Patient?_id={anna.hex()}", headers={"Purpose-Of-Use": "ETREAT"})
    (details,) = reply.resources
    assert (details["name"], details["birthDate"]) == (ANNA["name"], ANNA["birthDate"])
    assert (details["meta"]["versionId"], "identifier" in details) == ("1", False)


async def test_a_hit_has_only_an_id_and_is_logged_and_its_question_erased(harness):
    anna = await admit(harness)
    reply = await match(harness)
    (entry,) = reply.document["entry"]
    assert entry["resource"] == {
        "resourceType": "Patient",
        "id": anna.hex(),
        "managingOrganization": {
            "type": "Organization",
            "identifier": {"system": "urn:medlock:organization", "value": A},
            "display": "Hospital-A",
        },
    }
    assert (hits(reply), missing(reply)) == ({anna: "probable"}, [])
    assert (entry["search"]["score"], reply.document["total"]) == (0.8, 1)
    ((_, access),) = patient_queries.accesses_of(harness.solo.store.state, anna, 10)
    assert (access.basis, access.actor) == ("discovery", harness.b.staff["clinician"].principal)
    (question,) = questions(harness).values()
    assert question.closed_ms is not None
    assert (await harness.b.get(f"/Patient/{anna.hex()}")).status == 403


async def test_f1_only_clinicians_of_a_member_that_is_on_ask_and_only_to_treat(harness):
    for who in ("service", "administrator", "auditor"):
        assert (await match(harness, who=who)).status == 403
    for purpose in ("HPAYMT", "HRESCH"):
        reply = await match(harness, purpose=purpose)
        assert (reply.status, reply.reason) == (403, "discovery.wrong_purpose")
    await turn(harness, B, on=False)
    reply = await match(harness)
    assert (reply.status, reply.reason) == (403, "discovery.off")
    assert not questions(harness)


async def test_f2_a_question_needs_a_birth_date_and_a_name_or_identifier(harness):
    for vague in ({"birthDate": "1970-05"}, {"name": [{"family": "Berg"}]}):
        reply = await match(harness, ANNA | vague)
        assert (reply.status, reply.reason) == (422, "match.question")
    assert not questions(harness)


async def test_f3_routine_care_asks_only_the_named_members(harness):
    await turn(harness, C, on=True)
    assert (await match(harness)).document == NOBODY
    assert [question.members for question in questions(harness).values()] == [(A,)]
    for members in ((B,), ("wholesaler",), ("no such member",), (A, C, "d", "e")):
        assert (await match(harness, members=members)).status == 422
    assert len(questions(harness)) == 1


async def test_f4_an_emergency_asks_all_other_members_that_are_on(harness):
    anna = await admit(harness)
    assert hits(await match(harness, members=(), purpose="ETREAT")) == {anna: "probable"}
    assert [question.members for question in questions(harness).values()] == [(A,)]
    await turn(harness, A, on=False)
    reply = await match(harness, members=(), purpose="ETREAT")
    assert (reply.status, reply.reason) == (422, "match.members")


async def test_f5_a_clinician_who_searches_all_day_is_stopped(harness):
    assert [(await match(harness)).status for _ in range(4)] == [200, 200, 200, 429]
    assert (await match(harness, purpose="ETREAT")).status == 200
    await admit(harness)


async def test_f6_a_trusted_number_is_certain(harness):
    anna, _ = await admit(harness), await admit(harness, "2")
    reply = await match(harness, patient("Berg"))
    assert hits(reply) == {anna: "certain"}
    assert reply.document["entry"][0]["search"]["score"] == 1


async def test_f8_twins_are_not_mixed(harness):
    anna = await admit(harness)
    await admit(harness, "2", name=[{"family": "Berg", "given": ["Annabel"]}])
    assert hits(await match(harness)) == {anna: "probable"}
    assert (await match(harness, ANNA | {"gender": "male"})).document == NOBODY


async def test_f9_namesakes_are_possible_and_too_many_get_no_answer(harness, monkeypatch):
    four = [await admit(harness, number) for number in "1234"]
    await admit(harness, "without a visit", visit=None)
    assert hits(await match(harness)) == dict.fromkeys(four, "possible")
    await admit(harness, "5")
    monkeypatch.setattr(asking, "ANSWERS_S", 1.0)
    reply = await match(harness)
    assert (hits(reply), missing(reply)) == ({}, [A])


@pytest.mark.parametrize("record", [{"visit": None}, {"visit": RESTRICTED}, RESTRICTED])
async def test_f10_only_an_unrestricted_patient_and_visit_count_as_care(harness, record):
    await admit(harness, **record)
    assert (await match(harness, patient("Berg"))).document == NOBODY


async def test_f10_merged_ids_are_one_hit_under_the_id_in_use(harness):
    old = await admit(harness, prefer="no-demo-wallet")
    anna = await admit(harness, "2", visit=None, prefer="no-demo-wallet")
    harness.a.gateway.identity_feeds.add(harness.a.staff["service"].principal)
    pair = {"patient": old.hex(), "into": anna.hex()}
    url = f"{harness.a.runner.url}/v1/gateway/patients/merge"
    assert (await harness.a.ask("POST", url, json=pair, who="service")).status < 300
    assert hits(await match(harness, patient("Berg"))) == {anna: "certain"}


@pytest.mark.parametrize("reason", ["hidden", "denied the clinician", "denied the hospital"])
async def test_f11_a_patient_who_objects_looks_like_a_stranger(harness, reason):
    anna = await admit(harness)
    builder = harness.builder(harness.wallet(anna))
    if reason == "hidden":
        builder.add(DiscoverySet(anna, False))
    elif reason == "denied the clinician":
        builder.grant_consent(anna, harness.b.staff["clinician"].principal, Provision("deny"))
    else:
        builder.grant_consent(anna, harness.b.gateway.chain.owner, Provision("deny"))
    await harness.finish(builder)
    assert (await match(harness)).document == NOBODY
    in_emergency = {anna: "probable"} if reason == "denied the hospital" else {}
    assert hits(await match(harness, purpose="ETREAT")) == in_emergency


async def test_f11_an_erased_patient_looks_like_a_stranger(harness):
    await erase(harness, await admit(harness))
    assert (await match(harness, purpose="ETREAT")).document == NOBODY


@pytest.mark.slow
async def test_f12_a_member_that_is_down_is_named_beside_the_other_hits(harness, monkeypatch):
    anna = await admit(harness)
    await turn(harness, C, on=True)
    reply = await match(harness, members=(), purpose="ETREAT")
    assert (hits(reply), missing(reply)) == ({anna: "probable"}, [C])
    monkeypatch.setattr(asking, "ANSWERS_S", 0.1)
    reply = await match(harness, members=(C,))
    assert (hits(reply), missing(reply)) == ({}, [C])
    assert all(question.closed_ms for question in questions(harness).values())


async def test_f12_a_member_whose_index_is_behind_does_not_answer(harness, short_wait):
    anna = await admit(harness)
    await harness.settled()
    (record,) = harness.a.gateway.record_index.own_of_type([anna], "Patient")
    # The index waits for a write of this record that does not finish.
    async with harness.a.gateway.record_index.being_written([record]):
        changed = patient("Berg", id=record.hex(), active=True)
        assert (await harness.a.put(f"/Patient/{record.hex()}", changed)).status == 200
        reply = await match(harness)
    assert (hits(reply), missing(reply)) == ({}, [A])


async def test_f12_a_member_that_cannot_open_its_own_records_does_not_say_no(harness, short_wait):
    builder = harness.a.gateway.chain.builder()
    wrong_reader = Recipient(harness.a.gateway.chain.owner, harness.b.gateway.chain.recipient.key)
    key = builder.register_without_keys(builder.new_id(), wrong_reader)
    builder.put(json.dumps(ANNA).encode(), key)
    await harness.finish(builder)
    assert missing(await match(harness)) == [A]


@pytest.mark.parametrize("text", ["Berg", "[]", json.dumps(ANNA | {"birthDate": "1970"})])
async def test_f12_an_unusable_question_gets_no_answer_and_harms_nothing(harness, text, caplog):
    caplog.set_level("DEBUG", "medlock")
    anna, question = await admit(harness), await ask_by_hand(harness, text)
    assert hits(await match(harness)) == {anna: "probable"}
    assert questions(harness)[question].missing == (A,)
    assert not len(harness.a.gateway.failures)
    assert "Berg" not in caplog.text


async def test_f13_without_a_quorum_nobody_is_asked(harness):
    await harness.b.token("clinician")
    harness.b.solo.is_ready = False
    reply = await match(harness)
    assert (reply.status, reply.reason) == (503, "network.no_quorum")
    assert not questions(harness)


async def test_a_forged_answer_is_not_shown(harness):
    anna = await admit(harness)
    await turn(harness, C, on=True)
    request = asyncio.create_task(match(harness, members=(C,)))
    (question,) = await async_until(lambda: questions(harness))
    forged = DiscoveryAnswer(question, (Hit(anna, "certain"),))
    for sender, code in ((A, "discovery.not_awaited"), (C, "discovery.not_findable")):
        with pytest.raises(Rejected, match=code):
            await harness.submit(harness.hospitals.staff[sender]["service"], forged)
    await harness.submit(harness.hospitals.staff[C]["service"], DiscoveryAnswer(question, ()))
    assert (await request).document == NOBODY


async def test_a_question_is_closed_at_startup(harness, tmp_path):
    await harness.b.stop()
    question = await ask_by_hand(harness, json.dumps(ANNA))
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, NO_WAITING
    ):
        await async_until(lambda: questions(harness)[question].closed_ms)


async def test_a_question_that_commits_after_its_request_is_closed(short_wait, harness):
    await harness.settled()
    question = await ask_by_hand(harness, json.dumps(ANNA))
    await async_until(lambda: questions(harness)[question].closed_ms)


async def test_filters_change_only_the_response(harness):
    both = [await admit(harness, number) for number in "12"]
    reply = await match(harness, more=[{"name": "count", "valueInteger": 1}])
    assert (len(hits(reply)), reply.document["total"]) == (1, 2)
    reply = await match(harness, more=[{"name": "onlyCertainMatches", "valueBoolean": True}])
    assert hits(reply) == {}
    assert [len(harness.accesses(anna)) for anna in both] == [2, 2]


async def test_other_parameters_are_refused(harness):
    for parameter in (
        {"name": "resource", "resource": ANNA},
        {"name": "count", "valueInteger": 0},
        {"name": "count", "valueInteger": 1.5},
        {"name": "member", "valueString": 7},
        {"name": "onlyCertainMatches", "valueBoolean": "true"},
        {"name": "address", "valueString": "Lund"},
        "member",
    ):
        reply = await match(harness, more=[parameter])
        assert (reply.status, reply.reason) == (400, "fhir.wrong_parameter"), parameter
    assert (await harness.b.post("/Patient/$match", {"resourceType": "Parameters"})).status == 422
    assert (await harness.b.post("/Patient/$match", {"resourceType": "Basic"})).status == 400
    assert (await harness.b.post("/Patient/$match?count=1", {})).status == 400
    assert not questions(harness)


def called(*names):
    return {"name": [{"given": [given], "family": family} for given, family in names]}


async def test_near_misses_are_possible_and_a_hidden_patient_stays_hidden(harness):
    cole = await admit(harness, **called(("Katherine", "Cole Soto")))
    number = {"identifier": patient("Berg")["identifier"]}
    near = [
        ANNA | called(("Catherine", "Cole Soto")),
        ANNA | called(("Cole Soto", "Katherine")),
        ANNA | called(("Katherine", "Cole")),
        ANNA | called(("Katherine", "Young")) | number,
    ]
    headers = {"Medlock-User": "Registration"}
    for resource in near:
        reply = await harness.b.post("/Patient/$match", resource, headers=headers, who="service")
        assert hits(reply) == {cole: "possible"}
    assert (await match(harness, ANNA | called(("Katherine", "Soto Ruiz")))).document == NOBODY
    await harness.submit(harness.wallet(cole), DiscoverySet(cole, False))
    assert (await match(harness, near[0])).document == NOBODY


async def test_a_client_that_knows_only_fhir_asks_through_a_service(harness):
    anna = await admit(harness)
    client = AsyncFHIRClient(
        f"{harness.b.runner.url}/fhir/R4",
        authorization=f"Bearer {await harness.b.token('service')}",
        extra_headers={"Medlock-User": "Dr. Ito"},
    )
    resource = ANNA | called(("Anna", "Holm"), ("Anna", "Berg"))
    body = {"resourceType": "Parameters", "parameter": [{"name": "resource", "resource": resource}]}
    (entry,) = (await client.execute("Patient/$match", "post", body))["entry"]
    assert (entry["resource"]["id"], entry["search"]["score"]) == (anna.hex(), 0.8)
    ((_, access),) = patient_queries.accesses_of(harness.solo.store.state, anna, 10)
    assert harness.b.gateway.resources.users.name_of(access.actor, access.user) == "Dr. Ito"


async def test_names_that_were_left_out_are_no_confident_nobody(harness):
    anna = await admit(harness)
    others = [("Anna", f"Holm{number}") for number in range(49)]
    first = await match(harness, ANNA | called(("Anna", "Berg"), *others))
    last = await match(harness, ANNA | called(*others, ("Anna", "Berg")))
    assert (hits(first), hits(last), "total" in last.document) == ({anna: "probable"}, {}, False)
    for reply in (first, last):
        (issue,) = reply.document["entry"][-1]["resource"]["issue"]
        assert issue["details"]["coding"][1]["code"] == "left-out"


async def test_without_members_at_most_three_are_asked_routinely(tmp_path):
    class FiveHospitals(Hospitals):
        names = (A, B, C, "wholesaler", "manufacturer")
        roles = {}  # noqa: RUF012

    async with served(FiveHospitals(Parameters(discoveries_max=30)), tmp_path) as harness:
        for member in FiveHospitals.names:
            await turn(harness, member, on=True)
        reply = await match(harness, members=())
        assert (reply.status, reply.reason) == (422, "match.members")


async def test_before_the_vote_a_service_is_told_and_one_name_is_sent(tmp_path):
    hospitals = Hospitals(Parameters(rules_version=2, discoveries_max=30))
    async with served(hospitals, tmp_path) as harness:
        for member in (A, B):
            await turn(harness, member, on=True)
        anna = await admit(harness)
        headers = {"Medlock-User": "Dr. Ito"}
        reply = await harness.b.post("/Patient/$match", ANNA, headers=headers, who="service")
        assert (reply.status, reply.reason) == (403, "match.rules_not_active")
        both = [("Anna", "Berg"), ("Anna", "Holm")]
        assert hits(await match(harness, ANNA | called(*both))) == {anna: "probable"}
        assert hits(await match(harness, ANNA | called(*both[::-1]))) == {}
