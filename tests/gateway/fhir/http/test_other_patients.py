"""Hospital B's own chart of a transferred patient points to hospital A's record."""

from shutil import rmtree

import pytest

from chain.genesis import Parameters
from chain.types import DAY_MS
from client.builder import Provision
from gateway.fhir.identity import consent_id
from gateway.patients import unidentified
from gateway.repository import incoming
from ledger.schema.consent import ACCESS_REQUEST, ConsentRevoke
from ledger.state import decoded
from tests.gateway.epcis.epcis_client import receiving
from tests.gateway.fhir.http.outcomes import causes
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import (
    NO_WAITING,
    hospital,
    observation,
    patient,
    served,
    transaction,
)
from tests.gateway.http.helpers import erase, transfer
from tests.support.waiting import async_until

OTHER_PATIENT = "urn:medlock:extension:other-patient"


@pytest.fixture
async def harness(tmp_path, monkeypatch):
    monkeypatch.setattr(unidentified, "WAIT_S", 30.0)  # The machine may be busy.
    async with served(Hospitals(Parameters(transfer_days=14)), tmp_path) as opened:
        yield opened


async def register(site, number="1", given="Grace", **elements):
    resource = patient("Okafor", number, name=[{"family": "Okafor", "given": [given]}], **elements)
    keyless = {"Prefer": "no-demo-wallet"} if number == "keyless" else {}
    reply = await site.post("/Patient", resource, headers=keyless)
    assert reply.status == 201, reply.body
    return reply.document


def pseudonym(resource):
    return bytes.fromhex(resource["id"])[:16]


async def pointed_to(harness, own, path="/AllergyIntolerance?patient={}", **request):
    reply = await harness.b.get(path.format(own["id"]), **request)
    assert reply.status == 200, reply.body
    return {
        bytes.fromhex(extension["valueString"])
        for entry in reply.document.get("entry", ())
        for issue in entry["resource"].get("issue", ())
        for extension in issue.get("extension", ())
        if extension["url"] == OTHER_PATIENT
    }


def again(harness, path, member):
    arguments = (harness.solo, member, harness.b.session, NO_WAITING)
    return hospital(harness.hospitals, path, *arguments)


@pytest.mark.parametrize("is_registered_first", [True, False])
async def test_every_way_to_the_chart_names_the_transferred_id(harness, is_registered_first):
    grace = pseudonym(await register(harness.a))
    if is_registered_first:
        own = await register(harness.b, "B-77")
        assert await pointed_to(harness, own) == set()
    await transfer(harness, grace)
    if not is_registered_first:
        own = await register(harness.b, "B-77")
    by_number = "/AllergyIntolerance?patient.identifier=urn:hospital-a|Okafor-B-77"
    for path in ("/Condition?patient={}", by_number, "/Patient/{}/$everything"):
        for who in ("clinician", "service"):
            assert await pointed_to(harness, own, path, who=who) == {grace}
    assert causes(await harness.b.get(by_number)) == ["other-patient"]
    assert grace.hex().encode() in (await harness.b.get(f"/Patient/{own['id']}/$summary")).body
    both = f"/AllergyIntolerance?patient={{}},{grace.hex()}"
    assert await pointed_to(harness, own, both) == set()
    (read,) = [entry for entry in harness.accesses(grace)[:1] if entry.organization == "hospital-b"]
    assert read.actor == harness.b.staff["service"].principal


async def test_a_consent_at_the_desk_counts_too(harness):
    grace = pseudonym(await register(harness.a, "keyless"))
    own = await register(harness.b)
    builder = harness.builder(harness.b.staff["clinician"])
    note = builder.note("Form C-7", grace, (harness.a.gateway.chain.recipient,))
    request = builder.request_access(grace, ("TREAT",), note=note, signed=True)
    await harness.finish(builder)
    assert await pointed_to(harness, own) == set()
    builder = harness.builder(harness.a.staff["auditor"])
    builder.approve_signed(request, ACCESS_REQUEST.get(decoded(harness.solo.store.state), request))
    await harness.finish(builder)
    assert await pointed_to(harness, own) == {grace}


async def test_namesakes_are_both_named_and_nobody_else_is(harness):
    namesakes = [await register(harness.a, number) for number in "12"]
    others = [
        await register(harness.a, "twin", given="Hope"),
        await register(harness.a, "twin with a longer name", given="Gracelyn"),
        await register(harness.a, "man", gender="male"),
        await register(harness.a, "older", birthDate="1950-05-17"),
    ]
    await register(harness.a, "not transferred")
    for resource in (*namesakes, *others):
        await transfer(harness, pseudonym(resource))
    own = await register(harness.b)
    assert await pointed_to(harness, own) == set(map(pseudonym, namesakes))
    everything = await harness.b.get(f"/Patient/{own['id']}/$everything")
    assert [resource["id"] for resource in everything.resources] == [own["id"]]


@pytest.mark.parametrize("end", ["withdrawn", "expired", "erased", "reader denied"])
async def test_a_reader_who_may_no_longer_read_her_is_not_told(harness, end):
    grace, own = pseudonym(await register(harness.a)), await register(harness.b)
    consent = await transfer(harness, grace)
    assert await pointed_to(harness, own) == {grace}
    if end == "withdrawn":
        await harness.submit(harness.a.staff["auditor"], ConsentRevoke(consent))
    elif end == "expired":
        harness.clock.now_s += 15 * DAY_MS // 1_000
        harness.b.tokens.clear()
    elif end == "erased":
        await erase(harness, grace)
        await async_until(lambda: not harness.b.gateway.persons.others_of(grace))
    else:
        builder = harness.builder(harness.wallet(grace))
        builder.grant_consent(grace, harness.b.staff["clinician"].principal, Provision("deny"))
        await harness.finish(builder)
    assert causes(await harness.b.get(f"/AllergyIntolerance?patient={own['id']}")) == []


async def test_a_part_of_the_family_name_is_enough(harness):
    name = [{"family": "Okafor Adeyemi", "given": ["Grace"]}]
    grace = pseudonym((await harness.a.post("/Patient", patient("Okafor", name=name))).document)
    await transfer(harness, grace)
    assert await pointed_to(harness, await register(harness.b)) == {grace}


async def test_an_emergency_read_of_the_own_chart_is_warned_too(harness):
    grace, own = pseudonym(await register(harness.a)), await register(harness.b)
    await transfer(harness, grace)
    assert await pointed_to(harness, own, headers={"Purpose-Of-Use": "ETREAT"}) == {grace}
    assert await pointed_to(harness, own, headers={"Purpose-Of-Use": "HPAYMT"}) == set()


async def test_the_gateway_stops_reading_a_long_chart_at_its_patient(harness):
    grace, own = pseudonym(await register(harness.a)), await register(harness.b)
    harness.clock.now_s += 1
    results = [observation(f"Patient/{grace.hex()}")] * 3 * incoming.BATCH_RECORDS
    assert (await harness.a.post("", transaction(*results))).status == 200
    await transfer(harness, grace)
    assert await pointed_to(harness, own) == {grace}
    assert len(harness.accesses(grace)) == 1


async def test_a_name_that_is_corrected_after_the_transfer_counts(harness):
    unknown, own = await register(harness.a, given="Jane"), await register(harness.b)
    await transfer(harness, pseudonym(unknown))
    assert await pointed_to(harness, own) == set()
    named = unknown | {"name": own["name"]}
    headers = {"Medlock-Correction": "true"}
    assert (await harness.a.put(f"/Patient/{named['id']}", named, headers=headers)).status == 200
    assert await async_until(lambda: pointed_to(harness, own)) == {pseudonym(unknown)}


@pytest.mark.parametrize("loses_database", [False, True])
async def test_a_transfer_during_an_outage_is_caught_up(harness, tmp_path, loses_database):
    grace, own = pseudonym(await register(harness.a)), await register(harness.b)
    await harness.b.stop()
    await transfer(harness, grace)
    if loses_database:
        rmtree(tmp_path / "hospital-b")
    async with again(harness, tmp_path, "hospital-b") as harness.b:
        await harness.settled()
        assert await async_until(lambda: pointed_to(harness, own)) == {grace}


@pytest.mark.slow
async def test_charts_say_so_while_her_details_cannot_be_read(harness, tmp_path, monkeypatch):
    monkeypatch.setattr(unidentified, "WAIT_S", 0.1)
    monkeypatch.setattr(incoming, "RETRY_S_MAX", 0.2)
    grace, own = pseudonym(await register(harness.a)), await register(harness.b)
    await harness.a.stop()
    await transfer(harness, grace)
    assert causes(await harness.b.get(f"/Condition?patient={own['id']}")) == ["unidentified"]
    async with again(harness, tmp_path, "hospital-a") as harness.a:
        assert await async_until(lambda: pointed_to(harness, own)) == {grace}


async def test_a_subscriber_hears_of_a_transfer_even_after_an_outage(harness, tmp_path):
    liz, wallet = await harness.liz()
    async with receiving() as receiver:
        channel = {"type": "rest-hook", "endpoint": receiver.url}
        sent = {"resourceType": "Subscription", "status": "requested", "reason": "Transfers"}
        sent |= {"criteria": "Consent?", "channel": channel}
        narrow = await harness.b.post("/Subscription", sent, who="service", scope="system/Task.s")
        assert narrow.status == 403
        made = await harness.b.post("/Subscription", sent, who="service")
        assert made.status == 201, made.body
        await harness.b.stop()
        await harness.grant(wallet)  # The patient's own consent is no transfer.
        harness.clock.now_s += 1
        consent = await transfer(harness, liz)
        async with again(harness, tmp_path, "hospital-b") as harness.b:
            ((headers, _),) = await async_until(lambda: receiver.received)
            found = await harness.b.get(f"/Consent?patient={liz.hex()}", who="service")
            (opened,) = [each for each in found.resources if each["id"] == consent_id(consent)]
            assert headers["Medlock-Since"] == opened["meta"]["lastUpdated"]
            path = f"/Subscription/{made.document['id']}"
            assert (await harness.b.delete(path, who="service")).status == 204
