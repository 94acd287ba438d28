"""`$export` gives a listed service what patients permit, also after the job has finished."""

import gc
import json
import pickle
from base64 import b64encode
from collections import Counter
from typing import Any

import aiohttp
import pytest

from chain.exact_json import parse
from client.builder import Provision
from gateway.fhir import names
from gateway.fhir.identity import access_id, consent_id, provenance_id
from gateway.fhir.references import references
from gateway.fhir.validation import validate
from gateway.records.decrypting import Opened
from gateway.records.permissions import Requester
from gateway.records.read_claims import Listed
from gateway.repository.export import job as export_job
from gateway.repository.export import jobs
from ledger import queries
from ledger.access.decision import author_of
from ledger.access.patient_queries import accesses_of
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.consent import ACCESS
from ledger.schema.consortium import OrganizationSuspend
from ledger.schema.fields import Period
from ledger.schema.record import RECORD
from tests.gateway.harness import DAY_MS
from tests.gateway.http.exports import allow, download, enroll_at_b, exported, finished, manifest
from tests.gateway.http.harness import Harness, Hospital, hide, observation, patient
from tests.gateway.http.helpers import vote
from tests.gateway.http.patients import repaired

CONSENTING = "/Group/consenting/$export"
SERVICE: dict[str, Any] = {"who": "service"}
RESTRICTED = {"security": [{"code": "R"}]}


async def create(site: Hospital, resource: Any) -> str:
    """Stores `resource` and returns a reference to it."""
    reply = await site.post(f"/{resource['resourceType']}", resource)
    assert reply.status == 201, reply.body
    return f"{resource['resourceType']}/{reply.document['id']}"


async def note(site: Hospital, about: bytes, text: str, /, **more: Any) -> str:
    return await create(site, observation(f"Patient/{about.hex()}", code={"text": text}, **more))


async def register(harness: Harness, name: str, **provision: Any) -> tuple[bytes, bytes]:
    """Gives a new patient of A a note at each hospital. Returns the pseudonym, and the consent for
    B if there is a `provision`."""
    owner = bytes.fromhex((await create(harness.a, patient(name))).split("/")[1][:32])
    await note(harness.a, owner, f"{name} at A")
    await note(harness.b, owner, f"{name} at B")
    return owner, await harness.grant(harness.wallet(owner), **provision) if provision else b""


def notes(resources: list[Any]) -> list[str]:
    found = [each for each in resources if each["resourceType"] == "Observation"]
    return sorted(each["code"]["text"] for each in found)


def types(resources: list[Any]) -> dict[str, int]:
    return dict(Counter(each["resourceType"] for each in resources))


def assert_complete(resources: list[Any]) -> None:
    """Checks that each resource is valid and unique, and refers only to others in the export."""
    ids = [f"{each['resourceType']}/{each['id']}" for each in resources]
    assert len(set(ids)) == len(ids)
    assert {text for _, text in references(resources) if text[0] != "#"} <= set(ids)
    for each in resources:
        parsed = parse(json.dumps(each).encode())
        assert isinstance(parsed, dict)
        assert (error := validate(parsed)) is None, error.issues


@pytest.mark.guarantee("G5")
async def test_other_authors_records_need_a_permission_that_names_the_purpose(
    harness: Harness,
) -> None:
    async def with_warning(path: str) -> list[Any]:
        listed = await manifest(b, path)
        (warning,) = await download(b, listed["error"])
        assert warning["issue"][0]["details"]["coding"][0]["code"] == "search.incomplete"
        return await download(b, listed["output"])

    b = harness.b
    ann, _ = await register(harness, "Ann", purposes=("HOPERAT", "TREAT"))
    bea, _ = await register(harness, "Bea", purposes=())
    await register(harness, "Cem")
    await note(harness.a, ann, "Ann restricted", meta=RESTRICTED)
    await seal_at_b(harness, bea, patient("Bea"))
    allow(b, "HOPERAT")
    assert notes(await exported(b, CONSENTING)) == ["Ann at A", "Ann at B"]
    assert notes(await with_warning("/Group/registered/$export")) == ["Bea at B"]
    everyone = await with_warning("/Patient/$export")
    assert notes(everyone) == ["Ann at A", "Ann at B", "Bea at B"]
    assert_complete(everyone)
    assert {each.purpose for each in harness.accesses(ann)} == {"HOPERAT"}
    assert {it.author for each in harness.accesses(bea) for it in each.contents} == {
        b.gateway.chain.owner
    }
    allow(b, "TREAT")
    assert notes(await with_warning(CONSENTING)) == ["Ann at B"]
    allow(b, "HRESCH")
    assert await exported(b) == []


async def seal_at_b(harness: Harness, owner: bytes, resource: Any) -> None:
    """Has B write `resource` about `owner` as its own software could, without any checks."""
    record, entry = next(
        each
        for each in RECORD.scan(harness.solo.store.state, owner)
        if each[1].organization == "hospital-b"
    )
    assert entry.content is not None
    key = await harness.b.gateway.writer.key_for(record[:16], entry.content.category)
    builder = harness.b.gateway.chain.builder()
    builder.put(json.dumps(resource).encode(), key)
    await harness.finish(builder)


@pytest.mark.guarantee("G5")
async def test_research_files_do_not_lead_back_to_the_chain(harness: Harness) -> None:
    a, b = harness.a, harness.b
    owners = [(await register(harness, it, purposes=("HRESCH",)))[0] for it in "ABCDEF"]
    ann = owners[0]
    await seal_at_b(harness, ann, patient("A"))
    employer = await create(a, {"resourceType": "Organization", "name": "Employer"})
    issued = [{"code": {"text": "MD"}, "issuer": {"reference": employer}}]
    doctor = await create(a, {"resourceType": "Practitioner", "qualification": issued})
    await create(a, {"resourceType": "Practitioner", "active": False})
    earlier = await note(a, ann, "earlier")
    await a.get(f"/{earlier}")
    ((access, logged), *_) = accesses_of(harness.solo.store.state, ann, 1)
    category, sent = logged.contents[0].category.hex(), "ab" * 32
    label = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "N"}
    page = f'<a href="{a.base}/{earlier}">{ann.hex().upper()} %2F{ann.hex()}</a>'
    await note(
        a,
        ann,
        f"AuditEvent/{access_id(access)}",
        meta={"security": [label], "tag": [{"code": "tagged"}]},
        text={
            "status": "generated",
            "div": f'<div xmlns="http://www.w3.org/1999/xhtml">{page}</div>',
        },
        contained=[{"resourceType": "Device", "id": "d", "meta": {"tag": [{"code": "tagged"}]}}],
        device={"reference": "#d"},
        identifier=[{"system": names.TRANSACTION, "value": sent}, {"value": "cd" * 16}],
        category=[{"coding": [{"system": names.CATEGORY, "code": category}]}],
        extension=[names.extension("height", valueString="tagged")],
        _status={"extension": [names.extension("height", valueString="tagged")]},
        performer=[{"reference": doctor}],
        derivedFrom=[{"reference": f"{earlier}/_history/1"}],
    )
    allow(b, "HRESCH")
    found = await exported(b, CONSENTING)
    assert types(found) == {"Patient": 7, "Observation": 14, "Practitioner": 1, "Organization": 1}
    assert_complete(found)
    text = json.dumps(found)
    stored = [record for record, _ in RECORD.scan(harness.solo.store.state)]
    halves = [part.hex() for each in stored for part in (each[:16], each[16:])]
    for secret in (*halves, access_id(access), category, sent, "tagged", "lastupdated"):
        assert secret.lower() not in text.lower()
    assert [each["meta"] for each in found if "meta" in each] == [{"security": [label]}]
    assert "cd" * 16 in text, "other systems' ids are content"
    subjects = {it["code"]["text"]: it["subject"] for it in found if "subject" in it}
    assert subjects["A at A"] == subjects["A at B"] != subjects["B at B"]
    (second,) = (each for each in found if "link" in each)
    assert second["link"] == [{"other": subjects["A at A"], "type": "seealso"}]
    # Anyone can list the consenting pseudonyms in order, so the files must have another order.
    order = list(dict.fromkeys(it["name"][0]["family"] for it in found if "birthDate" in it))
    assert order != sorted("ABCDEF", key=lambda it: owners["ABCDEF".index(it)])
    assert await exported(b, CONSENTING) == found
    await enroll_at_b(harness, "study")
    allow(b, "HRESCH")
    others = await exported(b, CONSENTING, who="study")
    assert types(others) == types(found)
    assert not {each["id"] for each in others} & {each["id"] for each in found}


@pytest.mark.guarantee("G5")
async def test_research_files_resist_encoded_ids_chosen_ids_and_sorting(harness: Harness) -> None:
    a, b = harness.a, harness.b
    ann, consent = await register(harness, "Ann", purposes=("HRESCH",))
    eve, _ = await register(harness, "Eve", purposes=("HRESCH",))
    written = [await note(a, ann, str(number)) for number in range(9)]
    source = provenance_id(bytes.fromhex(written[0].split("/")[1]), 1)
    texts = (f"See Provenance/{source}.", f"Consent%2F{consent_id(consent)}", f"%2F{ann.hex()}b")
    await note(a, ann, " ".join((*texts, consent_id(consent), f"no-{source}")))
    hidden, plain = (b64encode(it.encode()).decode() for it in (f"Copy of {written[0]}", "Letter"))
    for data in (hidden, plain):
        content = [{"attachment": {"contentType": "text/plain", "data": data}}]
        about = {"status": "current", "subject": {"reference": f"Patient/{ann.hex()}"}}
        await create(a, {"resourceType": "DocumentReference", "content": content, **about})
    device = {"resourceType": "Device", "url": f"{names.EXTENSION}x", "patient": about["subject"]}
    await create(a, device)
    history = (await a.get(f"/{written[0]}/_history")).document["entry"][0]
    ledgers = (await a.get(f"/Provenance/{source}")).document
    entries = [history, {"resource": ledgers}]
    await seal_at_b(harness, ann, {"resourceType": "Bundle", "type": "history", "entry": entries})
    # Eve knows the chain, and would learn the hash of any ID that she writes into her own record.
    chosen = [{"system": names.RECORD, "value": written[0].split("/")[1]}]
    await note(
        a, eve, " ".join(written), identifier=chosen, method={"text": f"Patient/{ann.hex()}"}
    )
    await seal_at_b(harness, ann, "not FHIR")
    allow(b, "HRESCH")
    listed = await manifest(b, CONSENTING)
    found, (error,) = await download(b, listed["output"]), await download(b, listed["error"])
    text = json.dumps([found, error])
    leaks = [it for it in (ann.hex(), source[:21], hidden, ledgers["recorded"]) if it in text]
    (hers,) = (it for it in found if "method" in it)
    told = json.dumps([hers[name] for name in ("code", "identifier", "method")])
    leaks += [it["id"] for it in found if it["id"] in told]
    order = [it["code"]["text"] for it in found if it.get("code", {}).get("text", "").isdigit()]
    assert (leaks, plain in text) == ([], True)
    # In the order of their IDs, the records' sizes would be a fingerprint of the patient.
    assert order != sorted(order, key=lambda it: written[int(it)])
    assert error["issue"][0]["details"]["coding"][0]["code"] == "fhir.not_a_resource"


async def test_invented_references_take_no_memory(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, _ = await register(harness, "Ann", purposes=("HOPERAT",))
    doctor = await create(harness.a, {"resourceType": "Practitioner"})
    await note(harness.a, ann, " ".join([doctor, *(f"{doctor[:-4]}{it:04}" for it in range(99))]))
    current, wanted = export_job._Run._current, []

    def watched(run: Any, records: list[bytes]) -> Any:
        wanted.extend(records)
        return current(run, records)

    monkeypatch.setattr(export_job._Run, "_current", watched)
    allow(harness.b, "HOPERAT")
    assert (types(await exported(harness.b))["Practitioner"], len(wanted)) == (1, 1)


async def test_a_denial_under_a_merged_id_holds_until_it_is_revoked(harness: Harness) -> None:
    b = harness.b
    ann, _ = await register(harness, "Ann", purposes=("HRESCH",))
    old = bytes.fromhex((await create(harness.a, patient("Ann", "2"))).split("/")[1][:32])
    denial = await harness.grant(harness.wallet(old), effect="deny", purposes=("HRESCH",))
    allow(b, "HRESCH")
    files = (await manifest(b))["output"]
    merged = await repaired(harness, "merge", {"patient": old.hex(), "into": ann.hex()})
    assert merged.status == 200, merged.body
    assert await download(b, files) == []
    since = f"{CONSENTING}?_since={(await manifest(b, CONSENTING))['transactionTime']}"
    await harness.revoke(harness.wallet(old), denial)
    assert notes(await exported(b, since)) == ["Ann at A", "Ann at B"]


@pytest.mark.guarantee("G5")
@pytest.mark.parametrize("purpose", ["HRESCH", "HOPERAT"])
async def test_a_download_decides_again(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, purpose: Any
) -> None:
    a, b = harness.a, harness.b
    made = {it: await register(harness, it, purposes=(purpose,)) for it in ("Ann", "Bea", "Cem")}
    wallets = {name: harness.wallet(owner) for name, (owner, _) in made.items()}
    ann = made["Ann"][0]
    changed, hidden, deleted = [await note(a, ann, it) for it in ("old", "hidden", "deleted")]
    allow(b, purpose)
    listed = await manifest(b, f"{CONSENTING}?_type=Observation")
    assert listed["output"][0].keys() == {"type", "url"}
    logged = len(harness.accesses(ann))
    await harness.revoke(wallets["Cem"], made["Cem"][1])
    for path, change in ((changed, {"code": {"text": "new"}}), (hidden, {"meta": RESTRICTED})):
        assert (await a.put(f"/{path}", (await a.get(f"/{path}")).document | change)).status == 200
    await a.delete(f"/{deleted}")
    await note(a, ann, "later")
    left = ["Ann at A", "Ann at B", "Bea at A", "Bea at B", "old"]
    assert notes(await download(b, listed["output"])) == left
    assert [it for it in harness.accesses(ann)[logged:] if it.organization == b.member] == []

    # Both revoke once the first line is on its way.
    monkeypatch.setattr("gateway.records.decrypting.STREAM_CHUNK_BYTES", 1)
    confirm, calls = b.solo.confirm_current, iter(range(100))

    async def revoking() -> bool:
        if next(calls) == 1:
            for name in ("Ann", "Bea"):
                await harness.revoke(wallets[name], made[name][1])
        return await confirm()

    listed = await manifest(b, f"{CONSENTING}?_type=Observation")
    monkeypatch.setattr(b.gateway.chain, "confirm_current", revoking)
    assert len(await download(b, listed["output"])) == 1


@pytest.mark.guarantee("G5")
async def test_an_erasure_or_a_suspension_applies_to_a_finished_job(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    b = harness.b
    ann, _ = await register(harness, "Ann", purposes=("HRESCH",))
    await register(harness, "Bea", purposes=("HRESCH",))
    allow(b, "HRESCH")
    files = (await manifest(b))["output"]
    case = new_case_id(ann, bytes(16), ann)
    await harness.submit(harness.wallet(ann), ErasureRequest(case, None, ()))
    await harness.submit(harness.a.staff["administrator"], ErasureApprove(case))
    found = await download(b, files)
    assert (notes(found), types(found)["Patient"]) == (["Bea at A", "Bea at B"], 1)

    # A file that merely ended here would look complete.
    monkeypatch.setattr("gateway.records.decrypting.STREAM_CHUNK_BYTES", 1)
    calls = iter(range(100))

    async def suspending() -> bool:
        if next(calls) == 2:  # By then a line was sent, even if Ann's two come first.
            await vote(harness, OrganizationSuspend(b.member))
        return True

    monkeypatch.setattr(b.gateway.chain, "confirm_current", suspending)
    with pytest.raises(aiohttp.ClientPayloadError):
        await b.get(files[0]["url"], **SERVICE)


async def test_failures_are_reported_or_break_the_download_off(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    b = harness.b
    ann, _ = await register(harness, "Ann", purposes=("HOPERAT",))
    lost = (await note(harness.a, ann, "lost")).split("/")[1]
    await seal_at_b(harness, ann, "not FHIR")
    await harness.settled()
    entry = queries.record(harness.solo.store.state, bytes.fromhex(lost))
    assert entry is not None
    assert entry.content is not None
    allow(b, "HOPERAT")
    with monkeypatch.context() as patch:
        hide(harness, patch, entry.content.ciphertext)
        listed = await manifest(b, "/Patient/$export?_type=Observation")
    assert notes(await download(b, listed["output"])) == ["Ann at A", "Ann at B"]
    issues = {it["issue"][0]["severity"]: it for it in await download(b, listed["error"])}
    assert issues.keys() == {"error", "warning"}
    assert lost in json.dumps(issues["error"])

    url = (await manifest(b, "/Patient/$export?_type=Observation"))["output"][0]["url"]
    last = json.loads((await b.get(url, **SERVICE)).body.splitlines()[-1])["id"]
    entry = queries.record(harness.solo.store.state, bytes.fromhex(last))
    assert entry is not None
    assert entry.content is not None
    monkeypatch.setattr("gateway.records.decrypting.STREAM_CHUNK_BYTES", 1)
    with monkeypatch.context() as patch:
        hide(harness, patch, entry.content.ciphertext)
        with pytest.raises(aiohttp.ClientPayloadError):
            await b.get(url, **SERVICE)
    with monkeypatch.context() as patch:
        patch.setattr(b.solo, "is_ready", False)
        assert (await b.get(url, **SERVICE)).reason == "network.no_quorum"
    assert len((await b.get(url, **SERVICE)).body.splitlines()) == 3

    monkeypatch.setattr(export_job, "RECORDS_MAX", 2)
    failed = await finished(b, await b.get("/Patient/$export", **SERVICE))
    assert (failed.status, failed.reason) == (413, "export.too_large")


async def test_since_gives_changes_deletions_and_new_patients_in_full(harness: Harness) -> None:
    a, b = harness.a, harness.b
    ann, _ = await register(harness, "Ann", purposes=("HOPERAT",))
    bea, _ = await register(harness, "Bea")
    cem, _ = await register(harness, "Cem", purposes=("HOPERAT",))
    dan, _ = await register(harness, "Dan", purposes=("HOPERAT",))
    denial = await harness.grant(harness.wallet(dan), effect="deny", data_period=Period(0, 2**45))
    doctor = await create(a, {"resourceType": "Practitioner"})
    await note(a, cem, "seen", performer=[{"reference": doctor}])
    deleted = await note(a, ann, "deleted")
    allow(b, "HOPERAT")
    since = f"{CONSENTING}?_since={(await manifest(b, CONSENTING))['transactionTime']}"
    assert await exported(b, since) == []
    logged = len(harness.accesses(cem))
    await note(a, ann, "new")
    await a.delete(f"/{deleted}")
    await a.put(f"/{doctor}", (await a.get(f"/{doctor}")).document | {"active": True})
    await harness.grant(harness.wallet(bea), purposes=("HOPERAT",))
    await harness.revoke(harness.wallet(dan), denial)
    await harness.grant(harness.wallet(dan), purposes=("HOPERAT",))
    listed = await manifest(b, since)
    found = await download(b, listed["output"])
    assert notes(found) == ["Bea at A", "Bea at B", "Dan at A", "Dan at B", "new"]
    assert types(found) == {"Observation": 5, "Patient": 2, "Practitioner": 1}
    (bundle,) = await download(b, listed["deleted"])
    assert bundle["entry"] == [{"request": {"method": "DELETE", "url": deleted}}]
    assert len(harness.accesses(cem)) == logged
    assert not (await manifest(b, CONSENTING))["deleted"]


async def test_a_research_export_keeps_the_codes_of_its_warnings(harness: Harness) -> None:
    allow(harness.b, "HRESCH")
    listed = await manifest(harness.b, "/Patient/$export?_typeFilter=Patient")
    [warning] = await download(harness.b, listed["error"])
    assert warning["issue"][0]["details"]["coding"][0]["code"] == "export.type_filter"


async def test_a_data_period_limits_the_export(harness: Harness) -> None:
    ann, _ = await register(harness, "Ann")
    harness.clock.now_s += 10
    period = Period(harness.clock.now_ms, harness.clock.now_ms + DAY_MS)
    await harness.grant(harness.wallet(ann), purposes=("HRESCH",), data_period=period)
    await note(harness.a, ann, "within")
    allow(harness.b, "HRESCH")
    assert notes(await exported(harness.b)) == ["within"]


async def test_jobs_belong_to_one_service_for_a_day(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    b, path = harness.b, "/Patient/$export"
    await register(harness, "Ann", purposes=("HOPERAT",))
    await enroll_at_b(harness, "other")
    assert (await b.get(path, **SERVICE)).reason == "export.purpose"
    allow(b, "HOPERAT")
    assert (await b.get(path)).reason == "export.not_service", "people never export"
    for status, query, more in (
        (403, "", {"headers": {"Purpose-Of-Use": "ETREAT"}}),
        (403, "", {"who": "other"}),
        (403, "?_type=Patient", {"scope": "system/Observation.rs"}),
        (400, "?_type=Unicorn", {}),
        (400, "?_since=yesterday", {}),
        (400, "?_outputFormat=csv", {}),
        (400, "?patient=1", {}),
    ):
        assert (await b.get(path + query, **SERVICE | more)).status == status, query
    assert (await b.get("/Group/others/$export", **SERVICE)).status == 404
    narrow = await exported(b, scope="system/Observation.rs")
    assert types(narrow) == {"Observation": 2}

    with monkeypatch.context() as patch:
        patch.setattr(b.solo, "is_ready", False)
        patch.setattr(export_job, "RETRY_S", 0.01)
        sent = {
            "resourceType": "Parameters",
            "parameter": [{"name": "_type", "valueString": "Patient"}],
        }
        started = await b.post(path, sent, **SERVICE)
        second = await b.get(path, **SERVICE)
        assert (second.status, second.reason) == (429, "export.running")
        status = second.headers["Content-Location"]
        assert (await b.get(status, **SERVICE)).status == 202
        as_it_is = {"headers": {"Medlock-Behind": "true"}}
        assert (await b.get(f"{status}/Patient", **SERVICE | as_it_is)).status == 404
    (file,) = (await finished(b, started)).document["output"]
    for method, url in (("GET", status), ("GET", file["url"]), ("DELETE", status)):
        assert (await b.ask(method, url, who="other")).status == 404
    assert (await b.get(file["url"], scope="system/Observation.rs", **SERVICE)).status == 403
    assert (await b.delete(status, **SERVICE)).status == 202
    assert [(await b.get(it, **SERVICE)).status for it in (status, file["url"])] == [404, 404]

    (file,) = (await manifest(b, f"{path}?_type=Patient"))["output"]
    harness.clock.now_s += jobs.LIFETIME_MS / 1_000
    b.tokens.clear()
    assert (await b.get(file["url"], **SERVICE)).status == 404


async def test_an_access_opens_only_what_it_logged_for_that_reader(harness: Harness) -> None:
    b = harness.b
    ann, _ = await register(harness, "Ann", purposes=("HOPERAT", "HPAYMT"))
    allow(b, "HOPERAT")
    await manifest(b)
    state, reader = harness.solo.store.state, b.gateway.reader
    mine = Requester(b.staff["service"].principal, "HOPERAT")
    access, entry = accesses_of(state, ann, 1)[0]
    versions = {
        is_logged: Listed(record, 1, access)
        for record, each in RECORD.scan(state, ann)
        for is_logged in [author_of(record, each) == entry.contents[0].author]
    }

    async def opens(requester: Requester, listed: Listed) -> bool:
        _, opened = await reader.reopen(requester, [listed], lambda *_: True)
        return bool(opened)

    assert await opens(mine, versions[True])
    assert not await opens(mine, versions[False])
    assert not await opens(Requester(mine.principal, "HPAYMT"), versions[True])
    assert not await opens(Requester(b.staff["clinician"].principal, "HOPERAT"), versions[True])


@pytest.mark.long
async def test_1000_patients_are_logged_once_each_in_bounded_memory(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b, text = harness.a, harness.b, "x" * 8_000
    owners = [a.gateway.chain.builder().new_id() for _ in range(1_000)]
    for start in range(0, 1_000, 10):
        builder = a.gateway.chain.builder()
        for owner in owners[start : start + 10]:
            key = builder.register_without_keys(owner, a.gateway.chain.recipient)
            large = observation(f"Patient/{owner.hex()}", note=[{"text": text}])
            for each in (patient("Many", owner.hex()), large):
                builder.put(json.dumps(each).encode(), key)
        await harness.finish(builder)
    await harness.settled()
    expected = {(it, a.gateway.chain.owner): 1 for it in owners}
    for name in "ABC":  # These have two authors, of whom one has two categories.
        owner, _ = await register(harness, name)
        await note(a, owner, "restricted", meta=RESTRICTED)
        builder = harness.builder(harness.wallet(owner))
        builder.grant_consent(owner, a.gateway.chain.owner, Provision(purposes=("HOPERAT",)))
        await harness.finish(builder)
        expected |= {(owner, a.gateway.chain.owner): 2, (owner, b.gateway.chain.owner): 1}
    await harness.settled()
    allow(a, "HOPERAT")
    reopen, held = a.gateway.reader.reopen, list[int]()

    async def measuring(*arguments: Any) -> Any:
        result = await reopen(*arguments)
        # Searching the whole process is slow, and what accumulates shows in a sample too.
        live = result[1].values() if len(held) % 10 else gc.get_objects()
        held.append(sum(len(it.content) for it in live if type(it) is Opened))
        return result

    gc.collect()
    monkeypatch.setattr(a.gateway.reader, "reopen", measuring)
    assert types(await exported(a)) == {"Patient": 1_003, "Observation": 1_009}
    assert 0 < max(held) < 1_000 * len(text) / 2, "the most plaintext in the process at one time"
    job = pickle.dumps(a.gateway.exports.job_of(a.staff["service"].principal))
    assert len(job) < 2_000 * 150
    assert b"Many" not in job
    await harness.commit_reads()
    logged = Counter(
        (access[:16], each.author)
        for access, entry in ACCESS.scan(harness.solo.store.state)
        for each in entry.contents
        if entry.purpose == "HOPERAT"
    )
    assert logged == expected
