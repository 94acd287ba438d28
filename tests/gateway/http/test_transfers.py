"""Transfers and consent at the desk, through the API, FHIR and two hospitals' gateways."""

from collections.abc import AsyncIterator

import pytest

from chain.genesis import Parameters
from chain.ownership import owned
from chain.types import DAY_MS
from client.builder import Provision
from gateway.records.permitted_periods import ALWAYS, ANY_STAFF, GroupKey, PermittedPeriods
from ledger.ids import gateway_owner
from ledger.schema.care import EMERGENCY_SURGE
from ledger.schema.consent import ACCESS_REQUEST, ConsentRevoke
from ledger.state import decoded
from node.api.routes.alerts import SURGE, alerts_of
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, served
from tests.gateway.http.helpers import transfer
from tests.ledger import desk_harness
from tests.ledger.consent_harness import HOSPITAL_A
from tests.ledger.harness import GENERAL, person
from tests.support.waiting import async_until

INCOMING = "/v1/organizations/hospital-b/incoming-transfers"
SENT = "/v1/organizations/hospital-a/transfers"
TO_DO = "/v1/organizations/hospital-a/signed-requests"


@pytest.fixture
async def harness(tmp_path) -> AsyncIterator[Harness]:
    async with served(Hospitals(Parameters(transfer_days=14)), tmp_path) as opened:
        yield opened


async def listed(site, path, who):
    reply = await site.get(site.runner.url + path, who=who)
    assert reply.status == 200, reply.body
    return reply.document["items"]


async def without_keys(harness):
    builder = harness.a.gateway.chain.builder()
    patient = owned(harness.hospitals.random(16), gateway_owner("hospital-a"))
    key = builder.register_without_keys(patient, harness.a.gateway.chain.recipient)
    await harness.finish(builder)
    harness.a.gateway.vault.store_write_keys(key)
    return patient


async def test_t4_the_receivers_clinicians_list_open_transfers_and_names_are_logged(harness):
    liz, wallet = await harness.liz()
    other = await without_keys(harness)
    consents = {(await transfer(harness, patient)).hex() for patient in (liz, other)}
    assert {item["id"] for item in await listed(harness.b, INCOMING, "clinician")} == consents
    assert len(await listed(harness.b, f"{INCOMING}?limit=1", "clinician")) == 1
    doctor, gateway = (harness.b.staff[who].principal for who in ("clinician", "service"))
    await async_until(lambda: harness.accesses(liz))
    assert {entry.actor for entry in harness.accesses(liz)} == {gateway}
    reply = await harness.b.get(f"/Patient/{liz.hex()}", who="clinician")
    assert reply.document["name"][0]["family"] == "Liz"
    reads = [entry for entry in harness.accesses(liz) if entry.organization == "hospital-b"]
    assert {(entry.actor, entry.basis) for entry in reads} == {
        (doctor, "consent"),
        (gateway, "consent"),
    }
    assert (await harness.a.get(harness.a.runner.url + INCOMING, who="clinician")).status == 403
    harness.b.staff = {**harness.b.staff, "liz": wallet}
    own = INCOMING.replace("hospital-b", "hospital-a")
    assert (await harness.b.get(harness.b.runner.url + own, who="liz")).status == 403

    builder = harness.builder(wallet)
    builder.grant_consent(liz, harness.b.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)
    (left,) = await listed(harness.b, INCOMING, "clinician")
    assert left["id"].startswith(other.hex())
    harness.clock.now_s += 14 * DAY_MS // 1_000 + 1
    harness.b.tokens.clear()
    assert await listed(harness.b, INCOMING, "clinician") == []


async def test_t5_the_senders_officer_sees_who_transferred_and_ends_it(harness):
    liz, _ = await harness.liz()
    consent = await transfer(harness, liz)
    (item,) = await listed(harness.a, SENT, "auditor")
    assert item["consent"]["by_staff"]["clinician"] == harness.a.staff["clinician"].principal.hex()
    assert item["grantee"]["organization"] == "hospital-b"
    made_ms = item["consent"]["granted_ms"]
    for period in (f"from={made_ms + 1}", f"until={made_ms}"):
        assert await listed(harness.a, f"{SENT}?{period}", "auditor") == []
    assert (await harness.b.get(f"/Patient/{liz.hex()}")).status == 200
    await harness.submit(harness.a.staff["auditor"], ConsentRevoke(consent))
    assert (await harness.b.get(f"/Patient/{liz.hex()}")).status == 403
    (item,) = await listed(harness.a, f"{SENT}?from={made_ms}", "auditor")
    assert item["consent"]["revoked_by"] == harness.a.staff["auditor"].principal.hex()


async def test_the_patient_is_alerted_and_many_transfers_are_a_surge(harness):
    liz, _ = await harness.liz()
    builder = harness.builder(harness.a.staff["clinician"])
    for _ in range(EMERGENCY_SURGE):
        await transfer(harness, liz, builder)
    await harness.finish(builder)
    store = harness.solo.store
    header = store.tip().header
    block, results = store.block(header.height), store.results(header.height)
    alerts = [
        (alert.kind, alert.patient)
        for raw, result in zip(block.transactions, results, strict=True)
        for alert in alerts_of(raw, result, header.timestamp_ms, store.state)
    ]
    assert alerts == [("consent.grant", liz)] * EMERGENCY_SURGE + [(SURGE, liz)]


async def test_fhir_shows_who_recorded_a_consent(harness):
    otto = await without_keys(harness)
    doctor, officer = harness.b.staff["clinician"], harness.a.staff["auditor"]

    async def ask():
        builder = harness.builder(doctor)
        note = builder.note("Form 7, passport", otto, (harness.a.gateway.chain.recipient,))
        request = builder.request_access(otto, ("TREAT",), note=note, signed=True)
        await harness.finish(builder)
        return request

    async def shown(status):
        return (await harness.b.get(f"/Consent?patient={otto.hex()}&status={status}")).resources

    await ask()
    request = await ask()
    assert [item["id"] for item in await listed(harness.a, TO_DO, "auditor")] == [request.hex()]
    assert [len(await shown(status)) for status in ("proposed", "rejected")] == [1, 0]
    builder = harness.builder(officer)
    builder.approve_signed(request, ACCESS_REQUEST.get(decoded(harness.solo.store.state), request))
    await harness.finish(builder)
    await transfer(harness, otto)
    by_kind = {found["extension"][0]["valueCode"]: found for found in await shown("active")}
    (verification,) = by_kind["desk"]["verification"]
    assert verification["verifiedWith"] == {"reference": f"Patient/{otto.hex()}"}
    verifier = verification["extension"][0]["valueReference"]
    assert verifier["identifier"]["value"] == officer.principal.hex()
    assert by_kind["desk"]["performer"][1]["identifier"]["value"] == doctor.principal.hex()
    assert by_kind["transfer"]["verification"] == [{"verified": False}]
    for found in by_kind.values():
        actors = [
            actor["reference"]["identifier"]["value"] for actor in found["provision"]["actor"]
        ]
        assert actors == ["hospital-b", "hospital-a"]
    await ask()
    harness.clock.now_s += 30 * DAY_MS // 1_000 + 1
    harness.b.tokens.clear()
    assert await shown("proposed") == []


@pytest.mark.parametrize("order", [1, -1])
def test_the_search_index_tells_the_senders_records_from_other_authors(order):
    ledger, otto = desk_harness.with_otto(), person("otto")
    assert ledger.submit("doctor-a", desk_harness.transfer()).ok
    senders, others = GroupKey(otto, GENERAL, HOSPITAL_A), GroupKey(otto, GENERAL, person("clinic"))
    groups, state = [senders, others][::order], decoded(ledger.state)
    periods = PermittedPeriods(state, "hospital-b", ANY_STAFF, groups, ledger.timestamp_ms)
    assert periods.of("TREAT") == {senders: ALWAYS, others: ()}
