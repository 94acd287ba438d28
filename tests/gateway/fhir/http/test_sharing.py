"""Another hospital reads through its own gateway, which checks and logs access before
decrypting."""

from unittest.mock import create_autospec

import pytest

from gateway.core.contents import Contents
from gateway.repository import everything
from ledger.ids import emergency_summary, restricted_category
from ledger.schema.fields import Period
from tests.gateway.fhir.http.subjects import about, to
from tests.gateway.http.harness import Harness, observation, transaction


async def test_denies_access_without_consent_and_gives_the_reason(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    own = await harness.a.get("/Observation", who="service")
    record = own.resources[0]["id"]
    for path in (f"/Observation/{record}", f"/Patient/{pseudonym.hex()}/$everything"):
        reply = await harness.b.get(path)
        assert (reply.status, reply.reason) == (403, "access.denied.nothing_permits")
        assert "valueQuantity" not in reply.body.decode()
    found = await harness.b.get(f"/Observation?patient={pseudonym.hex()}")
    assert (found.status, found.document["total"]) == (200, 0)
    (remark,) = found.document["entry"]
    assert remark["search"]["mode"] == "outcome"
    assert all(entry.organization == "hospital-a" for entry in harness.accesses(pseudonym))


async def test_consent_allows_reading_after_the_access_is_logged(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    consent = await harness.grant(wallet)
    reply = await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")
    assert reply.status == 200, reply.body
    assert [each["resourceType"] for each in reply.resources] == ["Patient", "Observation"]
    assert reply.document["total"] == 2
    last = harness.accesses(pseudonym)[-1]
    assert (last.organization, last.basis, last.cited) == ("hospital-b", "consent", consent)
    assert last.actor == harness.b.staff["clinician"].principal
    assert last.records == (), "one entry covers the whole category"
    record = reply.resources[1]["id"]
    read = await harness.b.get(f"/Observation/{record}")
    assert read.status == 200
    assert harness.accesses(pseudonym)[-1].records == (bytes.fromhex(record),)
    patient = await harness.b.get(f"/Patient/{pseudonym.hex()}")
    assert (patient.status, patient.document["id"]) == (200, reply.resources[0]["id"])


async def test_everything_says_if_the_access_covers_only_part(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()

    async def tags() -> list[str]:
        reply = await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")
        assert reply.status == 200, reply.body
        return [each["code"] for each in reply.document.get("meta", {}).get("tag", [])]

    await harness.grant(wallet, data_period=Period(0, 2**45))
    assert await tags() == ["partial"]
    await harness.grant(wallet)
    assert await tags() == []
    await harness.grant(wallet, effect="deny", categories=(restricted_category(pseudonym),))
    assert await tags() == []
    await harness.grant(wallet, effect="deny", categories=(emergency_summary(pseudonym),))
    assert await tags() == ["partial"], "the tag must not depend on whether anything is hidden"
    allergy = about("AllergyIntolerance", to(f"Patient/{pseudonym.hex()}"))
    assert (await harness.a.post("/AllergyIntolerance", allergy)).status == 201
    assert await tags() == ["partial"]


async def test_pages_of_everything_start_with_the_summary_and_are_one_read(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    pseudonym, wallet = await harness.liz()
    subject = f"Patient/{pseudonym.hex()}"
    added = (about("AllergyIntolerance", to(subject)), *[observation(subject)] * 6)
    assert (await harness.a.post("", transaction(*added))).status == 200
    consent = await harness.grant(wallet)
    monkeypatch.setattr(everything, "EVERYTHING_RECORDS_MAX", 4)
    decrypt = create_autospec(Contents.open, side_effect=Contents.open)
    monkeypatch.setattr(Contents, "open", decrypt)

    for readings in (1, 2):
        decrypt.reset_mock()
        page = await harness.b.get(f"/{subject}/$everything?_count=2")
        found = page.resources
        assert [each["resourceType"] for each in found] == ["Patient", "AllergyIntolerance"]
        # Only the first reading has to index the records.
        assert decrypt.call_count == (9 if readings == 1 else 2)
        following = page.link("next")
        assert following is not None
        while (url := page.link("next")) is not None:
            page = await harness.b.get(url)
            found += page.resources
        assert len({each["id"] for each in found}) == len(found) == 9
        log = [each for each in harness.accesses(pseudonym) if each.organization == "hospital-b"]
        assert sum(each.reads for each in log) == 2 * readings, "one for each category"
        assert all(each.records == () for each in log)
    unpaged = await harness.b.get(f"/{subject}/$everything")
    assert (len(unpaged.resources), unpaged.document["total"]) == (4, 9)
    await harness.revoke(wallet, consent)
    assert (await harness.b.get(following)).resources == []


async def test_later_page_logs_a_record_that_is_newer_than_the_first_page(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    subject = f"Patient/{pseudonym.hex()}"
    await harness.grant(wallet)
    page = await harness.b.get(f"/{subject}/$everything?_count=1")
    (old,) = (await harness.a.get(f"/Observation?patient={subject}")).resources
    changed = await harness.a.put(f"/Observation/{old['id']}", old | {"status": "amended"})
    assert changed.status == 200, changed.body
    # Another caller's read puts the new version into the index.
    assert (await harness.b.get(f"/{subject}/$everything", who="service")).status == 200
    while (url := page.link("next")) is not None:
        page = await harness.b.get(url)
    assert [each["status"] for each in page.resources] == ["amended"]
    log = [each for each in harness.accesses(pseudonym) if each.organization == "hospital-b"]
    assert [len(each.records) for each in log if each.records] == [1]


async def test_search_that_names_the_patient_finds_new_records(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet)
    path = f"/Observation?patient=Patient/{pseudonym.hex()}"
    assert (await harness.b.get(path)).document["total"] == 1
    made = await harness.a.post("/Observation", observation(f"Patient/{pseudonym.hex()}"))
    assert made.status == 201, made.body
    assert (await harness.b.get("/Observation", who="service")).document["total"] == 1, (
        "a search without a patient opens nothing"
    )
    assert (await harness.b.get(path)).document["total"] == 2
    assert (await harness.b.get("/Observation", who="service")).document["total"] == 2


async def test_revocation_hides_all_records(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    consent = await harness.grant(wallet)
    everything = await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")
    record = everything.resources[1]["id"]
    await harness.revoke(wallet, consent)
    logged = len(harness.accesses(pseudonym))
    assert (await harness.b.get(f"/Observation/{record}")).status == 403
    assert (await harness.b.get(f"/Observation/{record}/_history")).status == 403
    assert (await harness.b.get(f"/Observation/{record}/_history/1")).status == 403
    assert (await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")).status == 403
    for path in (
        "/Observation",
        "/Patient?name=liz",
        f"/Observation?_id={record}",
        "/Observation?subject:Patient.name=Liz",
        "/Patient?name=liz&_has:Observation:patient:code=8302-2",
        "/Patient?name=liz&_revinclude=Observation:patient",
        "/Observation?_summary=count",
    ):
        found = await harness.b.get(path, who="service")
        assert found.status == 200, found.body
        assert found.document["total"] == 0, path
        assert found.resources == []
    assert (await harness.b.get(f"/Provenance?target=Observation/{record}")).document["total"] == 0
    assert len(harness.accesses(pseudonym)) == logged


async def test_denies_purposes_outside_the_consent(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet, purposes=("HRESCH",))
    path = f"/Patient/{pseudonym.hex()}/$everything"
    assert (await harness.b.get(path)).status == 403
    allowed = await harness.b.get(path, headers={"Purpose-Of-Use": "HRESCH"})
    assert allowed.status == 200
    assert harness.accesses(pseudonym)[-1].purpose == "HRESCH"


async def test_contradicting_consents_deny_access_and_are_both_listed(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    await harness.grant(wallet, effect="deny")
    await harness.grant(wallet)
    reply = await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")
    assert (reply.status, reply.reason) == (403, "access.denied.consent.contradicted")
    named = [each["expression"][0] for each in reply.document["issue"][1:]]
    assert len(named) == 2
    for each in named:
        assert (await harness.b.get(f"/{each}")).status == 200


async def test_administrators_and_auditors_have_no_patient_scope(harness: Harness) -> None:
    for who in ("administrator", "auditor"):
        reply = await harness.a.get("/Patient", who=who)
        assert (reply.status, reply.reason) == (403, "auth.scope")
    assert (await harness.a.get("/Patient", who="service")).status == 200


async def test_includes_are_limited_to_the_tokens_types(harness: Harness) -> None:
    await harness.liz()
    path = "/Observation?_include=Observation:patient"
    whole = await harness.a.get(path, who="service")
    assert [each["resourceType"] for each in whole.resources] == ["Observation", "Patient"]
    narrow = await harness.a.get(path, who="service", scope="system/Observation.rs")
    assert [each["resourceType"] for each in narrow.resources] == ["Observation"]
    chained = await harness.a.get("/Observation?patient.name=Liz", scope="system/Observation.rs")
    assert (chained.status, chained.reason) == (403, "auth.scope")


async def test_every_member_can_read_an_organizations_own_records(harness: Harness) -> None:
    made = await harness.a.post(
        "/Organization", {"resourceType": "Organization", "name": "A Clinic"}
    )
    assert made.status == 201, made.body
    read = await harness.b.get(f"/Organization/{made.document['id']}")
    assert read.status == 200, read.body
    assert (await harness.b.get("/Organization?name=a clin")).document["total"] == 1


async def test_record_index_survives_a_restart_and_can_be_rebuilt(harness: Harness) -> None:
    await harness.a.post("", transaction({"resourceType": "Organization", "name": "A Clinic"}))
    await harness.liz()
    record_index = harness.a.gateway.record_index
    count = len(record_index)
    assert count == 3
    assert (await harness.a.gateway.rebuild.reindex())["records"] == count
    assert (await harness.a.get("/Observation", who="service")).document["total"] == 1
    fresh = type(record_index)(
        harness.a.gateway.chain, harness.a.gateway.vault, harness.a.gateway.keyring
    )
    assert len(fresh) == count
