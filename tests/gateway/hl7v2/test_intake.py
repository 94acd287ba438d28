"""The intake files each message once, under the right person, whatever arrives before or after."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from itertools import count
from json import dumps
from pathlib import Path
from shutil import copytree
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from chain.genesis import TESTNET_PARAMETERS, Parameters
from client.builder import Provision
from gateway.core import follower, index_status, retry
from gateway.database import DatabaseProblem
from gateway.fhir.names import SENDER_TAG
from gateway.hl7v2 import intake
from gateway.hl7v2.message import parse
from gateway.index import record_index_follower
from gateway.repository.caller import Caller
from ledger import queries
from ledger.access import patient_queries
from ledger.access.task_queries import identity_changes, identity_changes_open
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from node.backend import Busy
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import (
    ADT,
    LAB,
    MRN,
    Ward,
    adt,
    merge,
    message,
    open_ward,
    oru,
    pid,
    with_keys,
)
from tests.gateway.http.patients import agree, approve, repaired
from tests.support.waiting import async_until

ANOTHER = "AE patient.another_person"


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


async def erase(ward: Ward, person: bytes) -> None:
    case, harness = new_case_id(person, bytes(16), person), ward.harness
    await harness.submit(harness.wallet(person), ErasureRequest(case, None, ()))
    while (entry := patient_queries.erasure(ward.state, case)) and entry.status != "erased":
        await harness.submit(harness.a.staff["administrator"], ErasureApprove(case))
    await harness.settled()


async def values(ward: Ward) -> list[str]:
    return sorted(each["valueString"] for each in await ward.stored("Observation"))


@pytest.mark.long
async def test_message_costs_one_block_and_another_hospital_reads_it_by_consent(ward: Ward) -> None:
    anna, harness = await with_keys(ward), ward.harness
    await harness.settled()
    for each in (
        adt("A01", 1, pid(), "V1", ward="East"),
        adt("A02", 2, pid(), "V1", ward="West"),
        oru(3, pid(), "O1", K="high"),
        adt("A01", 4, pid("2", "Bell^Bo"), "V2", "AL1|1|DA|PEN^Penicillin"),
    ):
        before = ward.height
        await ward.accept(each)
        await harness.settled()
        assert ward.height == before + 1
    before = ward.height
    await ward.accept(oru(5, pid(), "O2", secret=True, HIV="positive"))
    await harness.settled()
    assert ward.height == before + 1, "the same transaction opens the category"
    assert ward.accesses == 0
    by_lab = await harness.a.get(f"/Observation?_tag={SENDER_TAG}|{LAB.name}", who="service")
    assert len(by_lab.resources) == 2
    search = f"/Observation?patient={anna.hex()}"
    assert not (await harness.b.get(search)).resources
    await harness.grant(harness.wallet(anna))
    assert [it["valueString"] for it in (await harness.b.get(search)).resources] == ["high"]


async def test_only_the_master_corrects_and_only_one_detail(ward: Ward) -> None:
    await ward.accept(oru(9, pid(name="Ames", born=""), "O0", K="0"), adt("A01", 1, pid(), "V1"))
    married = pid(name="Bell^Anna")
    assert await ward.send(oru(10, married, "O1", K="1")) == "AA hl7v2.other_family_name"
    for other in (pid(name="Ames^Berta"), pid(born="19700518"), pid(sex="M")):
        assert await ward.send(oru(11, other, "O2", K="2")) == ANOTHER
    for other in (pid(name="Bell^Anna", sex="M"), pid(name="Bell^Anna", born='""')):
        assert await ward.send(adt("A08", 12, other, "V9")) == ANOTHER
    (stored,) = await ward.stored("Patient")
    assert (stored["name"][0]["family"], stored["birthDate"]) == ("Ames", "1970-05-17")
    await ward.accept(adt("A31", 13, married), adt("A31", 2, pid()))
    (stored,) = await ward.stored("Patient")
    assert stored["name"][0]["family"] == "Bell"
    assert (await values(ward), len(await ward.stored("Encounter"))) == (["0", "1"], 1)


@pytest.mark.long
async def test_no_message_turns_one_known_patient_into_another(ward: Ward) -> None:
    twin = "Ames^Berta"
    await ward.accept(adt("A01", 1, pid(), "V1"), adt("A01", 1, pid("2", twin), "V2"))
    await ward.accept(oru(2, pid(), "O1", K="1"))
    before = ward.versions()
    for each in (
        adt("A31", 3, pid("1", twin)),
        adt("A31", 3, pid("1~2")),
        merge(3, pid(), "2"),
        merge(3, pid(), "2", "A47"),
        merge(3, pid("3", twin), "1", "A47"),
    ):
        assert await ward.send(each) == ANOTHER, each
    for each in (adt("A02", 3, pid("2", twin), "V1"), oru(3, pid("3", "Cole^Cy"), "O1", K="2")):
        assert await ward.send(each) == "AE hl7v2.key_of_another_patient"
    assert await ward.send(merge(3, pid(), "9"), LAB) == "AE hl7v2.not_master"
    assert ward.versions() == before


@pytest.mark.long
async def test_placeholder_gets_its_real_details_and_keeps_them(ward: Ward) -> None:
    unknown = pid(name="Trauma^Alpha", born="19000101")
    await ward.accept(adt("A01", 1, unknown, "V1"), oru(2, pid(), "O1", K="1"))
    await ward.accept(adt("A31", 3, pid()), adt("A02", 4, unknown, "V1"))
    (stored,) = await ward.stored("Patient")
    assert (stored["name"][0]["family"], stored["birthDate"]) == ("Ames", "1970-05-17")


@pytest.mark.long
async def test_merge_files_both_numbers_and_earlier_visits_with_one_person(ward: Ward) -> None:
    allergy = "AL1|1|DA|PEN^Penicillin"
    await ward.accept(adt("A01", 1, pid("1"), "V1", allergy), adt("A28", 2, pid("2")))
    await ward.accept(merge(3, pid("2"), "1"))
    before = ward.versions()
    await ward.accept(merge(4, pid("2"), "1"), adt("A01", 5, pid("2"), "V1", allergy))
    assert ward.versions() == before
    await ward.accept(adt("A03", 6, pid("1"), "V1"), oru(7, pid("1"), "O1", K="1"))
    assert await ward.send(adt("A01", 8, pid("1", "Ames^Berta"), "V2")) == ANOTHER
    await ward.accept(merge(9, pid("3"), "1", "A47"), adt("A31", 10, pid("3")))
    (person,) = await ward.people("Patient")
    visit, _, result = [
        each
        for kind in ("Encounter", "AllergyIntolerance", "Observation")
        for each in await ward.stored(kind)
    ]
    assert (visit["status"], result["id"][:32]) == ("finished", person.hex())
    assert ward.accesses == 0


@pytest.mark.parametrize(("survivor", "prior"), [("1", "2"), ("2", "1")])
@pytest.mark.long
async def test_merge_of_a_patient_with_keys_waits_for_the_officer(
    ward: Ward, survivor: str, prior: str
) -> None:
    anna = await with_keys(ward)
    await ward.accept(adt("A28", 1, pid("2")))
    for minute in (2, 3):
        assert await ward.send(merge(minute, pid(survivor), prior)) == "AA hl7v2.merge_proposed"
    ((_, change, _),) = identity_changes_open(ward.state, "hospital-a", 9)
    await ward.accept(oru(4, pid("2"), "O1", K="1"))
    assert anna not in await ward.people("Observation")
    await approve(ward.harness, change.hex())
    await agree(ward.harness, change.hex())
    await ward.accept(merge(5, pid(survivor), prior), oru(6, pid("2"), "O1", K="2", N="3"))
    assert (await ward.people("Patient", "Observation"), await values(ward)) == ({anna}, ["2", "3"])


@pytest.mark.parametrize(
    ("trigger", "known"), [("A47", "1"), ("A40", "1"), ("A40", "2"), ("A47", "")]
)
@pytest.mark.long
async def test_new_number_keeps_the_other_as_old(ward: Ward, trigger: str, known: str) -> None:
    async def numbers() -> dict[str, bool]:
        (stored,) = await ward.stored("Patient")
        return {each["value"]: each.get("use") == "old" for each in stored["identifier"]}

    await ward.accept(*(adt("A28", 5, pid(each)) for each in known))
    await ward.accept(merge(2, pid("2"), "1", trigger), oru(3, pid("1"), "O1", K="1"))
    await ward.accept(adt("A31", 6, pid("1")))
    assert await ward.send(adt("A31", 7, pid("1", "Ames^Berta"))) == ANOTHER
    assert await numbers() == {"1": True, "2": False}
    await ward.accept(merge(8, pid("1"), "2", "A47"), merge(4, pid("2"), "1", "A47"))
    assert await numbers() == {"1": False, "2": True}


@pytest.mark.long
async def test_late_message_does_not_undo_one_that_made_no_version(ward: Ward) -> None:
    await ward.accept(adt("A01", 1, pid(), "V1", ward="East"))
    before = ward.versions()
    await ward.accept(
        adt("A02", 3, pid(), "V1", ward="East"), adt("A02", 2, pid(), "V1", ward="West")
    )
    assert ward.versions() == before


async def test_damaged_event_time_falls_back_to_the_record(ward: Ward) -> None:
    await ward.accept(oru(2, pid(), "O1", K="2"))
    with ward.harness.a.gateway.database.writing() as rows:
        assert rows.run("UPDATE hl7_event SET times = 'damaged'")
    await ward.accept(oru(1, pid(), "O1", K="1"))
    assert await values(ward) == ["2"]


async def test_resending_changes_nothing_even_after_a_month(ward: Ward) -> None:
    same_second = [oru(2, pid(), "O1", K=value) for value in ("first", "second")]
    sent = [adt("A01", 1, pid(), "V1"), *same_second, adt("A03", 3, pid(), "V1")]
    await ward.accept(*sent)
    (visit,) = (await ward.harness.a.get("/Encounter", who="service")).resources
    edited = await ward.harness.a.put(f"/Encounter/{visit['id']}", visit | {"status": "cancelled"})
    assert edited.status == 200
    before = ward.versions()
    await ward.accept(*sent)
    ward.wait_a_month()
    await ward.accept(*reversed(sent), adt("A31", 4, pid()))
    assert (ward.versions(), await values(ward)) == (before, ["second"])


@pytest.mark.parametrize("marked", [0, 1, 2])
@pytest.mark.long
async def test_one_restricted_message_restricts_the_whole_report(ward: Ward, marked: int) -> None:
    reports = [
        (2, {"A": "1", "B": "2"}),
        (3, {"A": "3"}),
        (1, {"A": "0"}),
        (4, {"A": "4", "C": "5"}),
    ]
    for index, (minute, results) in enumerate(reports):
        await ward.accept(oru(minute, pid(), "O1", secret=index == marked, **results))
        stored = await ward.stored("DiagnosticReport", "Observation")
        assert {each["restricted"] for each in stored} == {index >= marked}
    assert (await values(ward), ward.accesses) == (["2", "4", "5"], 0)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.long
async def test_canceled_report_cancels_its_results(ward: Ward, order: int) -> None:
    obr, reason = f"OBR|1||O1|PANEL^^L{'|' * 21}X", "OBX|1|ST|WHY||clotted||||||F"
    sent = [oru(1, pid(), "O1", K="1"), message("ORU^R01", 3, pid(), obr, reason)]
    await ward.accept(*sent[::order], oru(2, pid(), "O1", K="1"))
    results = await ward.stored("Observation")
    found = {each["valueString"]: (each["status"], each["restricted"]) for each in results}
    assert found == {"1": ("cancelled", False), "clotted": ("final", False)}
    await ward.accept(oru(4, pid(), "O1", K="1"))
    assert {each["status"] for each in await ward.stored("Observation")} == {"final"}


async def test_restricting_a_document_restricts_its_content(ward: Ward) -> None:
    def document(minute: int, mark: str, text: str) -> bytes:
        txa = f"TXA|1|DS{'|' * 10}D1{'|' * 5}AU|{mark}"
        return message("MDM^T02", minute, pid(), txa, f"OBX|1|TX|NOTE||{text}||||||F")

    await ward.accept(document(1, "", "one"), document(2, "R", "two"), document(3, "", "three"))
    stored = await ward.stored("DocumentReference", "Binary")
    assert ([each["restricted"] for each in stored], ward.accesses) == ([True] * 4, 0)


@pytest.mark.parametrize("trigger", ["T06", "T10"])
@pytest.mark.long
async def test_addendum_or_replacement_inherits_a_restriction(ward: Ward, trigger: str) -> None:
    def document(event: str, numbers: str) -> bytes:
        txa = f"TXA|1|DS{'|' * 10}{numbers}"
        return message(f"MDM^{event}", 1, pid(), txa, f"OBX|1|TX|T||{numbers}")

    await ward.accept(document("T02", "D1||||||R"), document("T02", "E1"))
    await ward.accept(*(document(trigger, each) for each in ("D2|D1", "D3|D2", "E2|E1")))
    documents = await ward.stored("DocumentReference")
    hidden = {each["masterIdentifier"]["value"] for each in documents if each["restricted"]}
    assert hidden == {"D1", "D2", "D3"}
    assert sum(each["restricted"] for each in await ward.stored("Binary")) == 3
    await ward.accept(document(trigger, "E3|E2"), document("T02", "F1"))
    await ward.accept(document("T04", "E1||||||R"))
    await ward.accept(document("T06", "G2|G1"), document("T02", "G1||||||R"))
    documents = await ward.stored("DocumentReference")
    assert [it["masterIdentifier"]["value"] for it in documents if not it["restricted"]] == ["F1"]
    assert sum(not each["restricted"] for each in await ward.stored("Binary")) == 1


@pytest.mark.guarantee("P63")
@pytest.mark.long
@pytest.mark.gate
async def test_patient_who_denies_the_hospital_is_still_treated(ward: Ward) -> None:
    anna, harness = await with_keys(ward), ward.harness
    await ward.accept(oru(1, pid(), "O1", secret=True, K="1"))
    builder = harness.builder(harness.wallet(anna))
    builder.grant_consent(anna, harness.a.gateway.chain.owner, Provision("deny"))
    await harness.finish(builder)
    await ward.accept(oru(2, pid(), "O1", K="2"), adt("A01", 3, pid(name="Bell^Anna"), "V1"))
    assert (await values(ward), ward.accesses) == (["2"], 0)


@pytest.mark.guarantee("P63")
@pytest.mark.long
@pytest.mark.parametrize(
    "hospitals", [Hospitals(Parameters(duty_to_treat=0, **TESTNET_PARAMETERS))]
)
async def test_answer_does_not_confirm_a_guess_that_the_hospital_may_not_read(ward: Ward) -> None:
    anna, harness = await with_keys(ward), ward.harness
    await ward.accept(oru(1, pid(), "O1", HIV="positive"))
    builder = harness.builder(harness.wallet(anna))
    builder.grant_consent(anna, harness.a.gateway.chain.owner, Provision("deny"))
    await harness.finish(builder)
    wrong, right = [
        await ward.deliver(oru(2, pid(), "O1", HIV=it)) for it in ("negative", "positive")
    ]
    assert (right, wrong[:2]) == (wrong, "AE")
    await ward.accept(oru(3, pid(), "O2", K="1"))


@pytest.mark.long
async def test_erased_patient_stays_erased_and_new_care_gets_a_new_pseudonym(ward: Ward) -> None:
    anna, harness, admission = await with_keys(ward), ward.harness, adt("A01", 1, pid(), "V1")
    await ward.accept(admission)
    await erase(ward, anna)
    with harness.a.gateway.database.reading() as rows:
        assert rows.value("SELECT count(*) FROM hl7_event") == 0
    ward.wait_a_month()
    await ward.accept(adt("A28", 1, pid("2", "Bell^Bo")))
    other = await ward.people("Patient")
    await ward.accept(admission)
    assert await ward.people("Patient") == other
    await ward.accept(adt("A01", 2, pid(), "V2").replace(b"20230301", b"20231201"))
    (person,) = await ward.people("Patient", "Encounter") - other
    assert person != anna


@pytest.mark.long
async def test_old_message_that_registered_an_erased_patient_leaves_no_trace(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    admission = adt("A01", 1, pid(), "V1")
    with monkeypatch.context() as patch:  # Only a patient with keys can request an erasure.
        patch.setattr(intake, "Caller", partial(Caller, wants_demo_wallets=True))
        await ward.accept(admission)
    await erase(ward, *await ward.people("Patient"))
    await ward.restart(lose_database=True)
    await ward.harness.a.gateway.fence.token()  # A new token takes a block of its own.
    before = ward.height
    await ward.accept(admission)
    with ward.harness.a.gateway.database.reading() as rows:
        assert (ward.height, rows.value("SELECT count(*) FROM hl7_event")) == (before, 0)


@pytest.mark.parametrize("kinds", ["DiagnosticReport", "DiagnosticReport Observation Patient"])
@pytest.mark.long
async def test_repeated_message_does_not_bring_back_what_staff_deleted(
    ward: Ward, kinds: str
) -> None:
    report = oru(1, pid(), "O1", K="1")
    await ward.accept(report)
    for kind in kinds.split():
        (found,) = (await ward.harness.a.get(f"/{kind}", who="service")).resources
        assert (await ward.harness.a.delete(f"/{kind}/{found['id']}", who="service")).status == 204
    before = ward.versions()
    await ward.restart(lose_database=True)
    await ward.accept(report)
    assert ward.versions() == before


@pytest.mark.long
async def test_time_in_the_future_does_not_make_later_messages_late(ward: Ward) -> None:
    def mistyped(data: bytes) -> bytes:
        return data.replace(b"|20230301", b"|22230301")

    await ward.accept(mistyped(oru(1, pid(), "O1", K="1")), oru(2, pid(), "O1", K="2"))
    assert await values(ward) == ["2"]
    await ward.accept(mistyped(oru(3, pid(), "O1", K="2")), oru(4, pid(), "O1", K="4"))
    assert await values(ward) == ["4"]
    await ward.accept(mistyped(oru(5, pid(), "O1", K="5")), oru(7, pid(), "O1", K="5"))
    await ward.accept(oru(6, pid(), "O1", K="6"))
    assert await values(ward) == ["5"]
    ward.wait_a_month()
    await ward.accept(mistyped(oru(1, pid(), "O1", K="1")))
    assert await values(ward) == ["5"]


@pytest.mark.parametrize("is_edited", [False, True])
async def test_messages_are_not_late_after_fast_clocks_are_corrected(
    ward: Ward, is_edited: bool
) -> None:
    clock, jump_s = ward.harness.clock, 3_650 * 86_400
    clock.now_s += jump_s
    await ward.accept(oru(1, pid(), "O1", K="1").replace(b"|20230301", b"|20330301"))
    clock.now_s -= jump_s
    if is_edited:
        (found,) = (await ward.harness.a.get("/Observation", who="service")).resources
        edited = found | {"note": [{"text": "seen"}]}
        assert (await ward.harness.a.put(f"/Observation/{found['id']}", edited)).status == 200
    await ward.accept(oru(2, pid(), "O1", K="2"))
    assert await values(ward) == ["2"]


@pytest.mark.long
async def test_moved_visit_belongs_to_the_other_person(ward: Ward) -> None:
    await ward.accept(adt("A01", 1, pid(), "V1"))
    (visit,) = await ward.stored("Encounter")
    body = {"patient": visit["id"][:32], "other": None, "records": [visit["id"]]}
    assert (await repaired(ward.harness, "separate", body)).status == 200
    assert await ward.send(adt("A03", 2, pid(), "V1")) == "AE hl7v2.key_of_another_patient"


@pytest.mark.threads
async def test_two_senders_register_one_number_at_once(ward: Ward) -> None:
    stub = oru(5, pid(name="Bell"), "O1", K="1")
    answers = await asyncio.gather(ward.send(stub), ward.send(adt("A01", 1, pid(), "V1")))
    assert all(each.startswith("AA") for each in answers), answers
    (stored,) = await ward.stored("Patient")
    assert (stored["name"][0]["family"], stored["name"][0]["given"]) == ("Ames", ["Anna"])
    assert await ward.people("Encounter", "Observation") == {stored["person"]}


@pytest.mark.long
@pytest.mark.threads
async def test_transaction_that_commits_after_a_restart_is_not_doubled(ward: Ward) -> None:
    solo, admission = ward.harness.a.solo, adt("A01", 1, pid(), "V1")
    await ward.harness.a.gateway.fence.token()  # The first token takes a block of its own.
    await ward.harness.settled()
    solo.autocommit, submitted = False, len(solo.groups)
    first = asyncio.create_task(ward.send(admission))
    await async_until(lambda: len(solo.groups) > submitted)
    first.cancel()
    await asyncio.gather(first, return_exceptions=True)
    await ward.restart()
    await ward.accept(admission)  # Its transaction is in the same block as the first.
    assert len(ward.versions()) == 2


@pytest.mark.long
async def test_is_unavailable_until_it_knows_what_is_stored(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    admission, discharge = adt("A01", 1, pid(), "V1"), adt("A03", 2, pid(), "V1")
    with monkeypatch.context() as patch:
        full = Mock(side_effect=DatabaseProblem("database.full"))
        patch.setattr(ward.harness.a.gateway.message_history, "add", full)
        with pytest.raises(Busy):
            await ward.send(admission)
    before = ward.versions()
    ward.harness.a.solo.is_ready = False
    with pytest.raises(Busy, match="no_quorum"):
        await ward.send(admission)
    with monkeypatch.context() as patch:
        patch.setattr(index_status, "WAIT_S", 0.02)
        patch.setattr(index_status.IndexStatus, "start", lambda _: asyncio.Event().wait())
        await ward.restart(lose_database=True)
        with pytest.raises(Busy, match="behind"):
            await ward.send(discharge)
    await ward.restart(lose_database=True)
    await ward.accept(admission)
    assert (ward.versions(), len(before)) == (before, 2)


@pytest.mark.long
async def test_database_outage_at_any_moment_rejects_and_doubles_nothing(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "RETRY_S_MAX", 0.01)
    monkeypatch.setattr(follower, "RETRY_S_MAX", 0.01)
    database = ward.harness.a.gateway.database
    begin, turns = database._begin, iter(())

    def begin_or_fail(*, writes: bool) -> Any:
        if next(turns, None) is None:
            raise DatabaseProblem("database.unreachable")
        return begin(writes=writes)

    for number in count():
        report, turns = oru(1, pid(f"{number}"), f"O{number}", K="1"), iter(range(number))
        with monkeypatch.context() as outage, suppress(Busy):
            outage.setattr(database, "_begin", begin_or_fail)
            await ward.accept(report)
            break
        await ward.harness.settled()
        await async_until(lambda: database.problem is None)
        await ward.accept(report)
    assert number > 3
    assert len(ward.versions()) == 3 * (number + 1)


@pytest.mark.long
async def test_restored_database_doubles_nothing_and_sets_nothing_back(
    ward: Ward, tmp_path: Path
) -> None:
    sent = [oru(1, pid(), "O1", K="1"), oru(3, pid(), "O1", K="3"), adt("A01", 4, pid("2"), "V1")]
    folder, backup = tmp_path / ward.harness.a.member, tmp_path / "backup"
    await ward.accept(sent[0])
    await ward.restart(meanwhile=lambda: copytree(folder, backup))
    await ward.accept(*sent)
    before = ward.versions()
    await ward.restart(lose_database=True, meanwhile=lambda: backup.rename(folder))
    await ward.accept(*reversed(sent), oru(2, pid(), "O1", K="2"))
    assert (ward.versions(), await values(ward)) == (before, ["3"])


def sample(path: Path) -> tuple[bytes, Any]:
    """Returns a sample message, and a master who accepts the authorities of its patient numbers."""
    data = path.read_bytes()
    lists = [(each, 3 if each.name == "PID" else 1) for each in parse(data).all("PID", "MRG")]
    names = {it.component(4, 1) for each, field in lists for it in each.repetitions(field)}
    return data, replace(ADT, numbers=dict.fromkeys(names, MRN))


@pytest.mark.long
async def test_each_sample_is_accepted_alone_and_its_results_are_found(
    hospitals: Hospitals, tmp_path: Path, hl7v2: Path
) -> None:
    paths = sorted(hl7v2.glob("*/*.hl7"))  # noqa: ASYNC240 - no node runs yet
    assert paths
    for path in paths:
        data, sender = sample(path)
        (folder := tmp_path / path.stem).mkdir()
        async with open_ward(hospitals, folder) as ward:
            answer = await ward.send(data, sender)
            assert answer[:2] == ("AR" if path.name.startswith("DFT") else "AA"), (path, answer)
            assert not await ward.intake.store.inbox.has_entries(), path
            await ward.restart(lose_database=True)
            await ward.harness.a.gateway.fence.token()  # A new token takes a block of its own.
            before = ward.height
            assert ((await ward.send(data, sender))[:2], ward.height) == (answer[:2], before), path
            if b"|ORU^" in data:
                await check_results(ward, data)


async def check_results(ward: Ward, data: bytes) -> None:
    (person,) = await ward.people("Patient")
    everything = await ward.harness.a.get(f"/Patient/{person.hex()}/$everything?_count=1000")
    found = everything.body.decode()
    for obx in parse(data).all("OBX"):
        for value in obx.repetitions(5):
            text = value.component(2 if obx.value(2) == "SN" else 1)
            assert dumps(text, ensure_ascii=False)[1:-1] in found, (obx.sequence, text)


@pytest.mark.parametrize("order", ["1212", "2121"])
@pytest.mark.long
async def test_preliminary_and_final_reports_end_the_same_in_any_order(
    ward: Ward, order: str, hl7v2: Path
) -> None:
    for each in order:
        data, sender = sample(hl7v2 / "microsoft" / f"LAB-ORU-{each}.hl7")
        assert (await ward.send(data, sender)).startswith("AA")
        ward.lose_hashes()
    results, reports = await ward.stored("Observation"), await ward.stored("DiagnosticReport")
    # Six preliminary results have another collection time than the final ones.
    assert sorted(each["status"] for each in results) == ["final"] * 10 + ["preliminary"] * 6
    listed = sorted(it["reference"] for each in reports for it in each["result"])
    assert (len(reports), listed) == (2, sorted(f"Observation/{it['id']}" for it in results))


@pytest.mark.long
async def test_late_original_of_a_replaced_document_stays_superseded(ward: Ward) -> None:
    def document(trigger: str, minute: int, numbers: str, *more: str) -> bytes:
        return message(f"MDM^{trigger}", minute, pid(), f"TXA|1|DS{'|' * 10}{numbers}", *more)

    await ward.accept(
        document("T10", 2, "D2|D1", "OBX|1|TX|T||second"),
        document("T02", 1, "D1|||||||AV", "OBX|1|TX|T||first"),
        document("T11", 3, "D2||||||R"),
    )
    found = {
        each["masterIdentifier"]["value"]: (each["status"], each["restricted"])
        for each in await ward.stored("DocumentReference")
        if each["content"][0]["attachment"]["url"].startswith("Binary/")
    }
    assert found == {"D1": ("superseded", False), "D2": ("entered-in-error", True)}
    assert sorted(each["restricted"] for each in await ward.stored("Binary")) == [False, True]


@pytest.mark.parametrize("who", ["clinician", "service"])
@pytest.mark.long
async def test_resend_after_a_lost_database_does_not_undo_an_edit(ward: Ward, who: str) -> None:
    async def edit(kind: str, **elements: Any) -> None:
        (found,) = (await ward.harness.a.get(f"/{kind}", who="service")).resources
        edited = {name: it for name, it in (found | elements).items() if it is not None}
        path, current = f"/{kind}/{found['id']}", f'W/"{found["meta"]["versionId"]}"'
        reply = await ward.harness.a.put(path, edited, who=who, headers={"If-Match": current})
        assert reply.status == 200, reply.body

    sent = [
        adt("A01", 1, pid(), "V1", ward="East"),
        adt("A02", 2, pid(), "V1", ward="West"),
        adt("A08", 3, pid(), "V1", ward="West"),  # This one makes no version.
        oru(4, pid(), "O1", K="1"),
    ]
    await ward.accept(*sent)
    await edit("Patient", name=[{"family": "Bell", "given": ["Anna"]}])
    await edit("Encounter", location=[{"location": {"display": "North"}}], extension=None)
    for value in ("2", "3"):
        await edit("Observation", valueString=value)
    before = ward.versions()
    await ward.restart(lose_database=True)
    assert [(await ward.send(each))[:2] for each in sent] == ["AA"] * 4
    assert ward.versions() == before
    # News is still stored, and so is the old value if it is reported again after the edit.
    tomorrow = datetime.fromtimestamp(ward.harness.clock.now_s + 86_400, UTC).strftime("%Y%m%d")
    again = oru(0, pid(name="Bell^Anna"), "O1", K="1").replace(b"20230301", tomorrow.encode())
    await ward.accept(adt("A02", 5, pid(name="Bell^Anna"), "V1", ward="East"), again)
    (visit,) = await ward.stored("Encounter")
    assert (visit["location"][0]["location"]["display"], await values(ward)) == ("East", ["1"])


async def test_rejects_a_message_from_before_the_edits_that_are_examined(ward: Ward) -> None:
    late, hospital = oru(1, pid(), "O1", K="1"), ward.harness.a
    await ward.accept(late)
    (found,) = (await hospital.get("/Observation", who="service")).resources
    for version in range(1, 18):
        edited, current = found | {"valueString": f"v{version}"}, {"If-Match": f'W/"{version}"'}
        await hospital.put(f"/Observation/{found['id']}", edited, who="service", headers=current)
    answer = await ward.send(oru(2, pid(), "O1", K="1"))
    assert (answer[:2], await values(ward)) == ("AE", ["v17"])
    tomorrow = datetime.fromtimestamp(ward.harness.clock.now_s + 86_400, UTC).strftime("%Y%m%d")
    await ward.accept(oru(3, pid(), "O1", K="1").replace(b"20230301", tomorrow.encode()))
    assert await values(ward) == ["1"]


async def test_late_message_waits_for_the_version_that_an_edit_replaced(ward: Ward) -> None:
    await ward.accept(oru(1, pid(), "O1", K="1"))
    hospital = ward.harness.a
    (found,) = (await hospital.get("/Observation", who="service")).resources
    path, edited = f"/Observation/{found['id']}", found | {"valueString": "2"}
    assert (await hospital.put(path, edited, headers={"If-Match": 'W/"1"'})).status == 200
    first = queries.record_version(ward.state, bytes.fromhex(found["id"]), 1)
    assert first is not None
    assert first.content is not None
    ward.harness.solo.attachments._unlist([first.content.ciphertext], marker=None)
    with pytest.raises(Busy):
        await ward.send(oru(1, pid(), "O1", K="1").replace(b"|1|P|", b"|2|P|"))
    assert await values(ward) == ["2"]


@pytest.mark.parametrize("first", ["pending", "lost", "committed"])
async def test_two_senders_register_one_number_as_the_quorum_is_lost(
    ward: Ward, monkeypatch: pytest.MonkeyPatch, first: str
) -> None:
    node, sent = ward.harness.a.solo, (adt("A01", 1, pid(), "V1"), oru(2, pid(), "O1", K="1"))
    await ward.harness.a.gateway.fence.token()  # The first token takes a block of its own.
    await ward.harness.settled()
    node.autocommit = first == "committed"
    with monkeypatch.context() as patch:
        patch.setattr(node, "committed", AsyncMock(return_value=None))
        for each in sent:
            with pytest.raises(Busy):
                await ward.send(each)
    if first == "lost":
        node._pool.clear()
    node.autocommit = True
    await ward.accept(*reversed(sent))
    stored = await ward.stored("Patient", "Encounter", "Observation")
    assert (len(stored), len({each["person"] for each in stored})) == (3, 1)


async def test_restart_during_a_lost_quorum_registers_a_number_once(ward: Ward) -> None:
    node, admission = ward.harness.a.solo, adt("A01", 1, pid(), "V1")
    await ward.harness.a.gateway.fence.token()  # The first token takes a block of its own.
    await ward.harness.settled()
    node.autocommit = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "committed", AsyncMock(return_value=None))
        with pytest.raises(Busy):
            await ward.send(admission)
    await ward.restart()
    await ward.accept(oru(2, pid(), "O1", K="1"), adt("A03", 3, pid(), "V1"), admission)
    stored = await ward.stored("Patient", "Encounter", "Observation")
    assert (len(stored), len({each["person"] for each in stored})) == (3, 1)


@pytest.mark.guarantee("H9", "P65")
@pytest.mark.parametrize("is_restored", [False, True])
async def test_chain_remembers_the_messages_that_a_database_has_lost(
    ward: Ward, tmp_path: Path, *, is_restored: bool
) -> None:
    folder, backup = tmp_path / ward.harness.a.member, tmp_path / "backup"
    anna, other = await with_keys(ward), pid("2", "Bell^Bo")
    await ward.restart(meanwhile=lambda: copytree(folder, backup))
    erased = [adt("A01", 1, pid(), "V1"), adt("A08", 2, pid(), "V1")]  # A08 makes no version.
    same_second = [oru(3, other, "O1", K=value) for value in ("first", "second")]
    await ward.accept(*erased, *same_second)
    await erase(ward, anna)
    before = ward.versions()
    await ward.restart(lose_database=True, meanwhile=lambda: is_restored and backup.rename(folder))
    for each in reversed(erased + same_second):
        assert (await ward.deliver(each)).startswith("AA")
    assert (ward.versions(), await values(ward)) == (before, ["second"])


EAST_EAST_WEST = ((1, "East"), (3, "East"), (2, "West"))


@pytest.mark.parametrize(
    ("first", "confirmation", "late"),
    [
        [adt("A02", minute, pid(), "V1", ward=ward) for minute, ward in EAST_EAST_WEST],
        [adt("A08", minute, pid() + f"|||{street}", "V1") for minute, street in EAST_EAST_WEST],
        [oru(minute, pid(), "O1", NA="140", K=value) for minute, value in EAST_EAST_WEST],
    ],
    ids=["visit", "patient", "result"],
)
async def test_chain_remembers_the_time_of_a_message_that_made_no_version(
    ward: Ward, first: bytes, confirmation: bytes, late: bytes
) -> None:
    await ward.accept(first, confirmation)
    await ward.restart(lose_database=True)
    await ward.accept(late)
    assert "West" not in str(await ward.stored("Patient", "Encounter", "Observation"))


@pytest.mark.guarantee("H9")
async def test_marks_cannot_be_linked_and_count_only_from_the_gateway(ward: Ward) -> None:
    history, admission = ward.harness.a.gateway.message_history, adt("A01", 1, pid(), "V1")
    first, second = (history.marks.of(history.hash_of(ADT.name, admission)) for _ in range(2))
    assert {first.mark[:16], first.mark[16:]}.isdisjoint((second.mark[:16], second.mark[16:]))
    await ward.harness.b.gateway.chain.commit_actions(first)
    assert (await ward.deliver(admission)).startswith("AA")
    assert len(ward.versions()) == 2


async def test_throttled_indexing_of_a_large_write_does_not_hold_up_a_message(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_index_follower, "BATCH_RECORDS", 1)
    monkeypatch.setattr(record_index_follower, "THROTTLE_FACTOR", 1 << 40)
    await ward.accept(oru(1, pid(), "O1", K="1"), oru(2, pid(), "O2", K="2"))


async def test_merge_that_timed_out_is_proposed_once(ward: Ward) -> None:
    node, both = ward.harness.a.solo, merge(2, pid(), "2")
    await with_keys(ward)
    await ward.accept(adt("A01", 1, pid("2"), "V1"))
    node.autocommit = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node, "committed", AsyncMock(return_value=None))
        with pytest.raises(Busy):
            await ward.send(both)
    node.autocommit = True
    assert await ward.send(both) == "AA hl7v2.merge_proposed"
    proposed = (identity_changes(node.store.state, it, 9) for it in await ward.people("Patient"))
    assert len({change for each in proposed for _, change, it in each if it.kind == "merge"}) == 1
