"""Stale IDs, indirect references and what patients claim never make a list silently wrong."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from client.builder import Provision
from client.wallets.wallet import recipient
from gateway.core import index_status
from gateway.core.follower import FollowedBlock
from gateway.epcis.service.supply import DEFAULTS
from gateway.index.record_index_follower import RecordIndexUpdater
from gateway.repository import ledger_resources
from tests.gateway.fhir.http.subjects import about, owner, to, write
from tests.gateway.http.harness import Harness, hospital, observation, patient
from tests.gateway.http.patients import repaired


async def permit_a(harness: Harness, person: str) -> None:
    wallet = harness.wallet(bytes.fromhex(owner(person)))
    builder = harness.builder(wallet)
    builder.grant_consent(wallet.principal, harness.a.gateway.chain.owner, Provision())
    await harness.finish(builder)


@pytest.mark.parametrize("who", ["clinician", "service"])
async def test_search_by_any_reference_fetches_other_hospitals_records(
    harness: Harness, who: str
) -> None:
    (liz,) = await write(harness, patient("Liz"))
    (visit,) = await write(harness, about("Encounter", to(liz)))
    await permit_a(harness, liz)
    await harness.grant(harness.wallet(bytes.fromhex(owner(liz))))
    paths = [f"/Observation?encounter={visit}", "/Observation?_id={}&_include=*"]
    for path in paths + ([f"/Observation?performer={owner(liz)}"] if who == "service" else []):
        written = observation(liz, encounter=to(visit), performer=[to(liz)])
        part = (await harness.b.post("/Observation", written)).document["id"]
        panel = observation(liz, hasMember=[to(f"Observation/{part}")])
        made = (await harness.b.post("/Observation", panel)).document["id"]
        found = (await harness.a.get(path.format(made), who=who)).resources
        assert part in [each["id"] for each in found], path


async def test_id_of_a_separated_patient_does_not_list_the_other_person(harness: Harness) -> None:
    (stale,), site = await write(harness, patient("Liz")), harness.a
    body = {"patient": owner(stale), "other": None, "records": [stale.partition("/")[2]]}
    assert (await repaired(harness, "separate", body)).status == 200
    assert (await site.post("/Observation", observation(f"Patient/{owner(stale)}"))).status == 201
    paths = [f"/{stale}/{each}" for each in ("$summary", "$everything", "Observation")]
    paths += [f"/{each}?patient={stale}" for each in ("Observation", "Consent")]
    paths += [f"/Observation?encounter.patient={stale}"]
    assert [(await site.get(each)).status for each in paths] == [410] * 6
    assert (await site.delete(f"/Observation?patient={stale}")).status == 410


async def test_organization_has_no_patient_summary(harness: Harness) -> None:
    (doctor,) = await write(harness, {"resourceType": "Practitioner", "active": True})
    for operation in ("$summary", "$everything"):
        path = f"/Patient/{doctor.partition('/')[2]}/{operation}"
        assert (await harness.a.get(path)).status == 404


async def test_details_that_a_patient_reports_identify_nobody(harness: Harness) -> None:
    liz, _ = await harness.liz()
    (mallory,) = await write(harness, patient("Mallory"))
    await permit_a(harness, mallory)
    numbers = [*patient("Liz")["identifier"], {"system": "urn:hospital-b", "value": "7"}]
    claimed = patient("Alias", identifier=numbers)
    wallet = harness.wallet(bytes.fromhex(owner(mallory)))
    builder, readers = (
        harness.builder(wallet),
        (recipient(wallet), harness.a.gateway.chain.recipient),
    )
    builder.put(json.dumps(claimed).encode(), builder.open_category(wallet.principal, readers))
    await harness.finish(builder)
    assert b"Alias" in (await harness.a.get(f"/Patient/{owner(mallory)}/$everything")).body
    summary = await harness.a.get("/Patient/$summary?identifier=urn:hospital-a|Liz-1")
    assert (summary.status, liz.hex().encode() in summary.body) == (200, True)
    assert (await harness.a.get("/Patient/$summary?identifier=urn:hospital-b|7")).status == 404
    for detail in ("identifier=urn:hospital-b|7", "family=Alias"):
        reply = await harness.a.get(f"/AllergyIntolerance?patient.{detail}")
        assert b"search.incomplete" in reply.body, detail


async def test_hidden_accesses_do_not_cut_off_the_access_log(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    (liz,) = await write(harness, patient("Liz"))
    secrets = await write(harness, *[observation(liz, meta={"security": [{"code": "R"}]})] * 4)
    await harness.grant(harness.wallet(bytes.fromhex(owner(liz))))
    for each in (*secrets, liz):
        assert (await harness.a.get(f"/{each}")).status == 200
        await harness.commit_reads()
        harness.clock.now_s += 1
    path = f"/AuditEvent?patient={liz}&_total=accurate"
    await harness.b.get(path)  # The first search opens the records, which is an access too.
    whole = (await harness.b.get(path)).resources
    monkeypatch.setattr(ledger_resources, "LEDGER_SCAN_MAX", len(whole))
    reply = await harness.b.get(path)
    assert (reply.status, reply.resources) == (200, whole)
    # The error for too many entries advises a date range, so that must help.
    assert (await harness.a.get(path)).reason == "search.too_many"
    recent = await harness.a.get(f"{path}&date=ge{whole[0]['recorded']}".replace("+", "%2B"))
    assert recent.status == 200


async def test_restored_index_answers_only_by_patient_id_until_it_has_caught_up(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    await write(harness, patient("Bob"))
    await harness.settled()
    await harness.a.stop()
    folder, backup = tmp_path / "hospital-a" / "gateway", tmp_path / "backup"
    shutil.copytree(folder, backup)
    restart = (harness.hospitals, tmp_path, harness.solo, "hospital-a", harness.a.session, DEFAULTS)
    async with hospital(*restart) as harness.a:
        liz, _ = await harness.liz()
    shutil.rmtree(folder)
    backup.rename(folder)
    consume, may_index = RecordIndexUpdater.consume, asyncio.Event()

    async def held(updater: RecordIndexUpdater, block: FollowedBlock) -> None:
        await may_index.wait()
        await consume(updater, block)

    monkeypatch.setattr(RecordIndexUpdater, "consume", held)
    number = "identifier=urn:hospital-a|Liz-1"
    paths = (f"/Patient?{number}", f"/Patient/$summary?{number}", "/Observation", "/_history")
    async with hospital(*restart) as site:
        await site.gateway.index_status.wait_until_complete()
        with monkeypatch.context() as patch:
            patch.setattr(index_status, "WAIT_S", 0)
            assert [(await site.get(it, who="service")).status for it in paths] == [503] * 4
            assert (await site.get(f"/Observation?patient={liz.hex()}")).document["total"] == 1
        may_index.set()
        for path in paths:
            assert liz.hex().encode() in (await site.get(path, who="service")).body, path
