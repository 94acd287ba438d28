"""Patients see who found them and hide, and privacy officers see every question."""

import asyncio
import json

import pytest

from client.errors import UsageError
from client.wallet_client import connect
from ledger.access import patient_queries
from ledger.ids import logged_ms
from ledger.schema.discovery import DiscoverySet
from node.api.routes.alerts import PatientAlert, alerts_of
from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import patient, transaction
from tests.gateway.http.helpers import save_wallets

ANNA = {"name": [{"family": "Berg", "given": ["Anna"]}], "birthDate": "1970-05-17"}


@pytest.fixture
async def anna(harness):
    """Turns both hospitals on, and returns the wallet of a patient who has been to hospital A."""
    harness.clock.follow_real_time()
    for site in (harness.a, harness.b):
        turned_on = DiscoverySet(site.gateway.chain.owner, True)
        await harness.submit(site.staff["administrator"], turned_on)
    subject = {"reference": "urn:uuid:00000000-0000-4000-8000-000000000000"}
    visit = {"status": "finished", "class": {"code": "AMB"}, "subject": subject}
    bundle = transaction(patient("Berg"), {"resourceType": "Encounter", **visit})
    location = (await harness.a.post("", bundle)).document["entry"][0]["response"]["location"]
    return harness.wallet(bytes.fromhex(location.split("/")[1])[:16])


@pytest.fixture
def command(harness, tmp_path_factory, capsys):
    async def run(wallet, line):
        path = tmp_path_factory.mktemp("commands")
        save_wallets(path, harness, [Person("me", harness.a, wallet)])
        arguments = (*line.split(), "--api", harness.a.runner.url, "--as", "me", "--json")
        with settings(path, harness.a.runner.url):
            return await asyncio.to_thread(Terminal(capsys).run, *arguments)

    return run


async def found(harness):
    """Counts the hits when a clinician of hospital B asks hospital A for Anna."""
    parameters = [
        {"name": "resource", "resource": {"resourceType": "Patient", **ANNA}},
        {"name": "member", "valueString": "hospital-a"},
    ]
    body = {"resourceType": "Parameters", "parameter": parameters}
    return (await harness.b.post("/Patient/$match", body)).document["total"]


async def api(site, path, who):
    return await site.get(f"{site.runner.url}/v1/{path}", who=who)


async def test_a_hit_appears_wherever_an_access_does(harness, anna, command):
    clinician = harness.b.staff["clinician"].principal
    harness.b.gateway.staff_names.keep(clinician, "Dr Bo Lind")
    assert await found(harness) == 1
    await harness.settled()
    store = harness.solo.store
    ((hit, _),) = patient_queries.accesses_of(store.state, anna.principal, 10)

    (row,) = (await command(anna, "access log")).document["accesses"]
    assert (row["basis"], row["name"]) == ("discovery", "Dr Bo Lind")
    assert row["what"] == "no records: a search found the patient"
    (event,) = (
        await harness.a.get(f"/AuditEvent?patient={hit[:16].hex()}", who="auditor")
    ).resources
    assert event["entity"][0]["detail"] == [{"type": "basis", "valueString": "discovery"}]
    staff = await api(harness.b, "organizations/hospital-b/accesses", "auditor")
    assert [item["id"] for item in staff.document["items"]] == [hit.hex()]
    counts = await api(harness.b, "organizations/hospital-b/access-counts", "auditor")
    assert [item["basis"] for item in counts.document["items"]] == ["discovery"]
    assert (await api(harness.b, f"patients/{hit[:16].hex()}/accesses", "clinician")).status == 404

    blocks = (store.block(height) for height in range(1, store.tip().header.height + 1))
    (block,) = (block for block in blocks if block.header.timestamp_ms == logged_ms(hit))
    (result,) = store.results(block.header.height)
    alerts = alerts_of(block.transactions[0], result, logged_ms(hit), store.state)
    assert list(alerts) == [PatientAlert("discovery.answer", anna.principal, hit)]
    assert (await command(anna, f"access dispute {hit.hex()}")).code == 0


async def test_commands_hide_and_unhide(harness, anna, command):
    staff, pseudonym = harness.a.staff, anna.principal.hex()
    assert (await command(staff["clinician"], f"patient hide --patient {pseudonym}")).code == 0
    state = (await api(harness.a, f"patients/{pseudonym}/findable", "clinician")).document
    assert (state["findable"], state["hidden_by"]) == (False, staff["clinician"].principal.hex())
    assert (await api(harness.b, f"patients/{pseudonym}/findable", "clinician")).status == 404
    assert await found(harness) == 0
    refused = await command(staff["auditor"], f"patient unhide --patient {pseudonym}")
    assert "Only the patient" in json.dumps(refused.error)
    assert (await command(anna, "patient unhide")).document["findable"] is True
    assert await found(harness) == 1


async def test_python_hides_and_unhides(harness, anna):
    async with connect(harness.a.runner.url, anna, harness.hospitals.genesis) as client:
        with pytest.raises(UsageError):
            await client.set_findable("no")
        await client.set_findable(False)
        assert await found(harness) == 0
        await client.set_findable(True, patient=anna.principal)
        assert await found(harness) == 1


async def test_officers_of_members_that_take_part_see_every_question(harness, anna, command):
    administrator, officer = harness.a.staff["administrator"], harness.a.staff["auditor"]
    await found(harness)
    await harness.submit(anna, DiscoverySet(anna.principal, False))
    await found(harness)
    off = await command(administrator, "consortium organization discovery off")
    assert (off.code, "Warning" in off.err) == (0, False)
    members = await api(harness.a, "discovery/members", "clinician")
    assert members.document == {"members": ["hospital-b"]}

    first, second = (await command(officer, "patient discoveries")).document["discoveries"]
    assert (first["hits"], second["hits"], first["purpose"]) == (1, 0, "TREAT")
    assert (first["members"], first["missing"]) == (["hospital-a"], [])
    assert first["clinician"] == harness.b.staff["clinician"].principal.hex()
    assert anna.principal.hex() not in json.dumps(first)
    for query, expected in (("from", second), ("until", first)):
        page = await api(harness.a, f"discovery/questions?{query}={second['asked_ms']}", "auditor")
        assert page.document == {"items": [expected], "next": None}
    assert (await command(administrator, "patient discoveries")).code != 0

    on = await command(administrator, "consortium organization discovery on")
    assert "every hospital that is asked learns the name" in on.err


async def test_officers_of_a_member_that_never_took_part_see_no_questions(harness):
    turned_off = DiscoverySet(harness.a.gateway.chain.owner, False)
    await harness.submit(harness.a.staff["administrator"], turned_off)
    assert (await api(harness.a, "discovery/questions", "auditor")).status == 403
