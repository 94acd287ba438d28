"""Source messages: who reads them, when they are erased, and what mapping them again changes."""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from shutil import rmtree
from typing import Any

import pytest

from client.builder import ProxyScope
from client.wallets.wallet import card, new_wallet, recipient
from gateway.core.errors import Unreadable
from gateway.keys.vault import KEY_BYTES, save_vault_key
from gateway.records.sources import SourceMessage
from ledger.access.patient_queries import attestations
from ledger.ids import new_case_id, restricted_category
from ledger.schema.care import ErasureApprove, HoldLift, HoldPlace
from ledger.schema.identity import OrganizationRekey
from ledger.schema.record import RECORD, SOURCE
from storage.errors import AttachmentErased
from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.harness import SECRET, FourNodes, Hospitals
from tests.gateway.hl7v2.feeds import (
    ADT,
    LAB,
    Ward,
    adt,
    ask,
    merge,
    message,
    open_ward,
    oru,
    pid,
    with_keys,
)
from tests.gateway.http.apps import enroll_app
from tests.gateway.http.decision_table import Person
from tests.gateway.http.exports import exported
from tests.gateway.http.harness import settled
from tests.gateway.http.helpers import approve_parts, erase, save_wallets
from tests.gateway.http.patients import repaired

ADMISSION = adt("A01", 1, pid(), "V1", "PR1|1||^Splenectomy")
RESULT = oru(2, pid(), "O1", K="high", NA="low")
CODES = "urn:example:lab"


def with_file(minute: int, size: int) -> bytes:
    file = b64encode(b"%PDF-" + bytes(size))
    return oru(minute, pid(), "O1") + b"\rOBX|1|ED|PDF^^L||^AP^PDF^Base64^" + file + b"||||||F"


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        ward.intake.senders = {each.name: each for each in (ADT, LAB)}
        yield ward


async def send(ward: Ward, *messages: bytes) -> None:
    for each in messages:
        assert (await ward.send(each)).startswith("AA")


async def readable(ward: Ward, patient: bytes, who: str = "service") -> set[bytes]:
    await ward.harness.settled()
    return {b64decode(it["data"]) for it in (await ask(ward, patient, who)).document["items"]}


async def copies(ward: Ward) -> int:
    """Returns the number of messages whose ciphertext is still in the attachment store."""
    await settled(*(it for it in (ward.harness.a, ward.harness.b) if it.following))
    hashes = [it.ciphertext for _, it in SOURCE.scan(ward.state) if it.ciphertext]
    contents, count = await ward.harness.b.gateway.chain.obtain(hashes), len(hashes)
    for each in hashes:
        try:
            contents.raw(each)
        except AttachmentErased:
            count -= 1
    return count


async def result(ward: Ward, value: str) -> Any:
    return next(it for it in await ward.stored("Observation") if it.get("valueString") == value)


async def edit(ward: Ward, record: str, **changes: str) -> None:
    a, path = ward.harness.a, f"/Observation/{record}"
    assert (await a.put(path, (await a.get(path)).document | changes)).status == 200


async def test_only_the_gateway_and_the_patient_read_messages(ward: Ward) -> None:
    harness, patient, other = ward.harness, await with_keys(ward), await with_keys(ward, "2")
    harness.a.staff |= {"patient": harness.wallet(patient), "other": harness.wallet(other)}
    harness.a.staff["partner"] = harness.b.staff["service"]
    await harness.grant(harness.wallet(patient))
    await send(ward, ADMISSION, RESULT, RESULT)
    assert await copies(ward) == 2
    assert await readable(ward, patient, "patient") == {ADMISSION, RESULT}
    assert not ward.accesses
    assert await readable(ward, patient) == {ADMISSION, RESULT}
    assert ward.accesses
    for who in ("clinician", "administrator", "auditor", "other", "partner"):
        for verb in ("messages", "remap"):
            assert (await ask(ward, patient, who, verb)).status == 403, who
    assert (await ask(ward, patient, "patient", "remap")).status == 403


async def test_no_other_right_to_the_records_covers_a_message(tmp_path: Path) -> None:
    async with open_ward(FourNodes(), tmp_path) as ward:
        harness, a, staff = ward.harness, ward.harness.a, ward.harness.hospitals.staff
        await harness.name_custodians()
        wallet = harness.wallet(patient := await with_keys(ward))
        proxy = new_wallet("proxy", None, harness.hospitals.random)
        builder, scope = harness.builder(wallet), ProxyScope(("consent", "erasure", "read"))
        builder.appoint_proxy(card(proxy), proxy.signing_key, scope, new=True)
        await harness.finish(builder)
        builder = harness.builder(a.staff["clinician"])
        builder.open_emergency(patient, builder.note("why", patient, (recipient(wallet),)))
        await harness.finish(builder)
        await harness.grant(wallet)
        await send(ward, ADMISSION)
        app = await enroll_app(harness, a, tmp_path)
        tokens = await app.connect(wallet, await app.permit(wallet))
        path = f"/v1/gateway/patients/{patient.hex()}/messages"
        assert (await app.get(tokens, a.runner.url + path)).status == 403
        a.staff |= {"proxy": proxy, "custodian": staff["wholesaler"]["service"]}
        for who, purpose in (("proxy", "PATRQT"), ("custodian", "TREAT"), ("clinician", "ETREAT")):
            reply = await a.get(a.runner.url + path, who=who, headers={"Purpose-Of-Use": purpose})
            assert reply.status == 403, who
        a.export_purpose = "TREAT"
        resources = await exported(a, who="service")
        assert {each["resourceType"] for each in resources} == {"Patient", "Encounter"}
        assert "Splenectomy" not in str(resources)
        # A member with a consent has the ciphertext and the category keys, and can skip any check.
        b, ((source, entry),) = harness.b, SOURCE.scan(ward.state, patient + a.gateway.chain.owner)
        assert (await b.get(f"/Patient/{(await ward.stored('Patient'))[0]['id']}")).status == 200
        assert (await b.get(b.runner.url + path, who="service")).document["items"] == []
        with pytest.raises(Unreadable):
            await b.gateway.intake.sources.open(source, entry)


@pytest.mark.parametrize("how", ["record", "category", "patient"])
async def test_no_member_attests_before_the_messages_are_erased(ward: Ward, how: str) -> None:
    harness, patient = ward.harness, await with_keys(ward)
    await send(ward, oru(2, pid(), "O1", K="high", secret=True))
    record = bytes.fromhex((await result(ward, "high"))["id"]) if how == "record" else None
    category = restricted_category(patient) if how == "category" else None
    await harness.a.stop()
    erasure = await erase(harness, patient, record, category)
    assert await copies(ward) == 0
    assert not any(attestation for _, attestation in attestations(ward.state, erasure))
    await ward.restart()
    assert await readable(ward, patient) == set()
    assert dict(attestations(ward.state, erasure))["hospital-a"]


async def test_messages_outlast_the_replacement_of_keys(tmp_path: Path) -> None:
    async with open_ward(Hospitals(), tmp_path) as ward:
        harness, patient = ward.harness, await with_keys(ward)
        await send(ward, RESULT)

        def replace_both_secrets() -> None:
            rmtree(tmp_path / "hospital-a/gateway")
            random = harness.hospitals.random
            save_vault_key(tmp_path / "hospital-a/keys", random(KEY_BYTES), SECRET, random)

        await ward.restart(meanwhile=replace_both_secrets)
        officer = harness.a.staff["administrator"]
        key = await harness.a.gateway.service_keys.prepare_organization_key(officer.principal)
        await harness.submit(officer, OrganizationRekey(key, 0))
        await send(ward, ADMISSION)
        assert await readable(ward, patient) == {ADMISSION, RESULT}
        ward.intake.senders = {ADT.name: ADT, LAB.name: replace(LAB, code_systems={"L": CODES})}
        assert len((await ask(ward, patient, verb="remap")).document["changed"]) == 3
        await erase(harness, patient, bytes.fromhex((await result(ward, "high"))["id"]))
        assert await copies(ward) == 1


async def test_each_pair_of_a_merge_is_kept_with_its_own_patient(ward: Ward) -> None:
    one, two = await with_keys(ward), await with_keys(ward, "2")
    parts = [merge(1, pid("1"), "7"), merge(1, pid("2"), "8\rZPI|Zoë"), merge(1, pid("1"), "9")]
    whole = b"\r".join([parts[0], *(each.partition(b"\r")[2] for each in parts[1:])])
    await send(ward, whole, whole)
    assert await readable(ward, one) == {parts[0], parts[2]}
    await erase(ward.harness, one)
    assert (await readable(ward, two), await copies(ward)) == ({parts[1]}, 1)


async def test_a_file_is_erased_from_every_message_that_repeats_it(ward: Ward) -> None:
    patient = await with_keys(ward)
    await send(ward, with_file(1, 10), with_file(2, 10))
    (file,) = [it for _, each in RECORD.scan(ward.state) for it in each.content.files]
    await erase(ward.harness, patient, file)
    assert await copies(ward) == 0
    await send(ward, with_file(3, 10))
    assert await copies(ward) == 0


@pytest.mark.parametrize(
    "how", ["record", "category", "patient", "moved", "deleted", "edited", "withdrawn"]
)
async def test_messages_go_with_anything_that_they_state(ward: Ward, how: str) -> None:
    harness, patient = ward.harness, await with_keys(ward)
    unchanged = oru(3, pid(), "O1", K="high", secret=how == "category")
    await send(ward, ADMISSION, RESULT, unchanged)
    record = (await result(ward, "high"))["id"]
    match how:
        case "record":
            await erase(harness, patient, bytes.fromhex(record))
            await harness.settled()
            assert "hl7v2.erased" in await ward.send(oru(4, pid(), "O1", K="high", CL="new"))
        case "category":
            await erase(harness, patient, category=restricted_category(patient))
        case "patient":
            await erase(harness, patient)
        case "moved":
            body = {"patient": patient.hex(), "other": None, "records": [record]}
            assert (await repaired(harness, "separate", body)).status == 200
        case "deleted":
            (report,) = await ward.stored("DiagnosticReport")
            assert (await harness.a.delete(f"/DiagnosticReport/{report['id']}")).status < 300
        case "edited":
            await edit(ward, record, status="entered-in-error")
        case _:
            await send(ward, oru(4, pid(), "O1", K="high")[:-1] + b"W")
    left = set() if how in {"category", "patient"} else {ADMISSION}
    assert await copies(ward) == len(left)
    assert await readable(ward, patient) == left


async def test_a_hold_keeps_a_withdrawn_message_unreadable_until_it_ends(ward: Ward) -> None:
    harness, patient = ward.harness, await with_keys(ward)
    officer = harness.a.staff["administrator"]
    hold = new_case_id(patient, bytes(16), officer.principal)
    await send(ward, RESULT)
    await harness.submit(officer, HoldPlace(hold, None, None))
    await edit(ward, (await result(ward, "high"))["id"], status="entered-in-error")
    assert (await readable(ward, patient), await copies(ward)) == (set(), 1)
    await harness.submit(officer, HoldLift(hold))
    assert await copies(ward) == 0


async def test_an_erasure_that_a_hold_divides_covers_earlier_messages(ward: Ward) -> None:
    harness, patient = ward.harness, await with_keys(ward)
    officer = harness.a.staff["administrator"]
    hold = new_case_id(patient, bytes(16), officer.principal)
    await send(ward, RESULT, oru(3, pid(), "O2", K="held", secret=True))
    await harness.submit(officer, HoldPlace(hold, restricted_category(patient), None))
    erasure = await erase(harness, patient)
    await harness.submit(officer, ErasureApprove(erasure))
    await approve_parts(harness, erasure)
    await send(ward, ADMISSION)
    assert (await readable(ward, patient), await copies(ward)) == ({ADMISSION}, 2)
    await harness.submit(officer, HoldLift(hold))
    assert await copies(ward) == 1


async def test_the_same_mapping_changes_nothing(ward: Ward) -> None:
    patient = await with_keys(ward)
    letter = message("MDM^T02", 5, pid(), f"TXA|1|DS{'|' * 10}D1", "OBX|1|TX|N^^L||Dear colleague")
    canceled = message("ORU^R01", 7, pid(), f"OBR|1||O1|PANEL^^L{'|' * 21}X")
    await send(ward, ADMISSION, RESULT, letter, canceled, oru(6, pid(), "O1", CL="late"))
    await send(ward, oru(8, pid(), "O2", K="1", secret=True), oru(9, pid(), "O2", K="2"))
    await send(ward, adt("A03", 11, pid(), "V1", "AL1|1|DA|^Latex"), adt("A02", 10, pid(), "V1"))
    before = ward.versions()
    assert (await ask(ward, patient, verb="remap")).document["changed"] == []
    ward.intake.senders = {ADT.name: ADT, LAB.name: replace(LAB, numbers={"OTHER": CODES})}
    rejected = (await ask(ward, patient, verb="remap")).document["rejected"]
    assert [each["code"] for each in rejected] == ["hl7v2.no_patient_number"] * 5
    ward.intake.senders = {}
    assert (await ask(ward, patient, verb="remap")).status == 409
    assert ward.versions() == before


async def test_remapping_repairs_all_but_edited_and_incomplete_facts(
    ward: Ward, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    harness, a, patient = ward.harness, ward.harness.a, await with_keys(ward)
    await send(ward, RESULT, oru(3, pid(), "O1", K="corrected")[:-1] + b"C")
    await send(ward, oru(4, pid(), "O2", K="old"), oru(5, pid(), "O2", K="new", HIV="secret"))
    await edit(ward, (await result(ward, "low"))["id"], valueString="edited")
    await erase(harness, patient, bytes.fromhex((await result(ward, "secret"))["id"]))
    await harness.settled()
    ward.intake.senders = {LAB.name: replace(LAB, code_systems={"L": CODES})}
    harness.clock.follow_real_time()
    (folder := tmp_path / "commands").mkdir()
    save_wallets(folder, harness, [Person("service", a, a.staff["service"])])

    async def run(verb: str) -> Any:
        words = ("hl7", verb, patient.hex(), "--as", "service", "--json")
        with settings(folder, a.runner.url):
            done = await asyncio.to_thread(Terminal(capsys).run, *words)
        assert done.code == 0, done.err
        return done.document

    before, report = ward.versions(), await run("remap")
    repaired_codes = {
        it["valueString"]: CODES in str(it) for it in await ward.stored("Observation")
    }
    assert repaired_codes == {"corrected": True, "edited": False, "new": False}
    assert ward.versions() == {it: n + (it.hex() in report["changed"]) for it, n in before.items()}
    assert (report["messages"], report["missing"], len(report["skipped"])) == (3, 1, 3)
    assert (await run("remap"))["changed"] == []
    assert b64decode((await run("messages"))["messages"][0]["data"]) == RESULT
    ward.intake.senders = {LAB.name: LAB}
    assert (await run("remap"))["changed"] == report["changed"]


async def test_a_newly_mapped_fact_is_created_and_takes_its_message_along(ward: Ward) -> None:
    patient, chain = await with_keys(ward), ward.harness.a.gateway.chain
    builder, stored = chain.builder(), SourceMessage(LAB.name, RESULT)
    # An earlier mapping has found nothing but the Patient in this message.
    ward.intake.sources.add(builder, patient + bytes(16), ward.versions(), stored)
    await chain.commit(builder)
    assert len((await ask(ward, patient, verb="remap")).document["changed"]) == 3
    assert (await ask(ward, patient, verb="remap")).document["changed"] == []
    await erase(ward.harness, patient, bytes.fromhex((await result(ward, "high"))["id"]))
    assert await copies(ward) == 0


@pytest.mark.long
async def test_a_large_message_is_kept_whole_or_rejected(ward: Ward) -> None:
    patient = await with_keys(ward)
    height, refusal = ward.blocks, await ward.deliver(with_file(1, 20 << 20))
    assert refusal.startswith("AE")
    assert "POST /fhir/R4/Binary" in refusal
    assert ward.blocks == height + 1  # Only the mark of its entry in the inbox.
    assert await readable(ward, patient) == set()
    await send(ward, large := with_file(1, 300_000))
    assert await readable(ward, patient) == {large}


async def test_added_storage(ward: Ward) -> None:
    await send(ward, RESULT)
    ((key, raw),) = ward.harness.solo.store.state.scan(SOURCE.prefix)
    digest = SOURCE.decode(raw).ciphertext or b""
    contents = await ward.harness.a.gateway.chain.obtain([digest])
    assert (len(contents.raw(digest)), len(key + raw)) == (2_257, 333)
