"""What the gateway does not store goes to the inbox, and the patient's chart says so."""

import logging
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from gateway.hl7v2.intake import WAITING_RETRIED_MAX
from gateway.index import inbox
from ledger.ids import restricted_category
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import (
    ADT,
    LAB,
    MRN,
    Ward,
    adt,
    at,
    merge,
    message,
    open_ward,
    oru,
    pid,
    with_keys,
)
from tests.gateway.hl7v2.inbox_calls import call, listed, reject, retry, warned
from tests.gateway.http.harness import patient, served, transaction
from tests.gateway.http.helpers import erase
from tests.support.waiting import async_until

ROBERT, BOB = pid("1", "Ames^Robert", sex="M"), pid("1", "Ames^Bob", sex="M")
BOBS_RESULT = oru(2, BOB, "O1", K="6.9-secret")


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        ward.intake.senders = {ADT.name: ADT, LAB.name: LAB}
        yield ward


def faulty(number: str = "1", order: str = "O1") -> bytes:
    """Returns a result that is rejected for its status."""
    return oru(2, pid(number), order, K="6.9-secret").replace(b"||||||F", b"||||||?")


async def admitted(ward: Ward, person: str = ROBERT) -> bytes:
    before = await ward.people("Patient")
    await ward.accept(adt("A28", 1, person))
    (new,) = await ward.people("Patient") - before
    return new


async def values(ward: Ward) -> list[str]:
    return sorted(result["valueString"] for result in await ward.stored("Observation"))


async def test_bobs_result_is_one_retry_away(ward: Ward, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "medlock")
    robert, other = await admitted(ward), await admitted(ward, pid("2"))
    patients = await ward.stored("Patient")
    await reject(ward, BOBS_RESULT)
    (shown,) = (await call(ward, "GET", who="administrator")).document["items"]
    entry = shown.pop("id")
    assert shown.pop("time_ms") > 0
    assert shown == {
        "sender": "laboratory",
        "code": "patient.another_person",
        "format": "hl7v2",
        "content": "kept",
    }
    for path in (
        "",
        f"/Patient/{robert.hex()}/$everything",
        f"/Observation?patient.identifier={MRN}|1",
    ):
        assert await warned(ward, robert, path) == [entry]
        assert await warned(ward, robert, path, who="service") == [entry]
    summary = await ward.harness.a.get(f"/Patient/{robert.hex()}/$summary")
    assert b"1 message(s) about this patient need a check" in summary.body
    assert await warned(ward, other) == []

    opened = (await call(ward, "GET", f"/{entry}")).document
    assert b64decode(opened["data"]) == opened["text"].encode() == BOBS_RESULT
    assert opened["patients"] == [robert.hex()]
    details = {"numbers": ["1"], "family": "Ames", "birth_date": "1970-05-17", "sex": "male"}
    assert opened["written"] == [details | {"given": "Bob"}]
    assert opened["registered"] == [details | {"given": "Robert"}]

    again = {"is_closed": False, "code": "patient.another_person", "warnings": []}
    assert (await retry(ward, entry, who="service")).document == again
    assert (await retry(ward, entry, other)).document["code"] == "inbox.other_patient"
    assert (await retry(ward, entry, robert, who="service")).status == 403
    assert await values(ward) == []
    assert (await retry(ward, entry, robert)).document["is_closed"]
    assert (await values(ward), await ward.people("Observation")) == (["6.9-secret"], {robert})
    assert await ward.stored("Patient") == patients
    assert await listed(ward) == []
    assert await warned(ward, robert, f"/Condition?patient={robert.hex()}") == []
    assert "secret" not in caplog.text
    assert "Bob" not in caplog.text


async def test_a_confirmed_master_does_not_change_the_patient(ward: Ward) -> None:
    robert = await admitted(ward)
    patients = await ward.stored("Patient")
    await reject(ward, adt("A08", 2, pid("1", "Bell^Bo", "19990101"), "V1"))
    assert (await retry(ward, *await listed(ward), robert)).document["is_closed"]
    assert (await ward.stored("Patient"), await ward.people("Encounter")) == (patients, {robert})


async def test_a_twins_result_is_not_filed_by_a_plain_retry(ward: Ward) -> None:
    await admitted(ward)
    await reject(ward, oru(2, pid("1", "Ames^Rupert", sex="M"), "O1", K="4"))
    assert not (await retry(ward, *await listed(ward))).document["is_closed"]
    assert await values(ward) == []


@pytest.mark.parametrize(
    "data",
    [
        faulty(),
        oru(2, pid(), "O1", K="4").replace(at(2).encode(), b""),
        oru(2, pid(), "O1", K="4") + b"\xff",
        oru(2, pid(), "O1", K="4") + b"\rno segment",
        oru(2, pid(), "O1", K="4").replace(b"|2.5", b"|2.1"),
        oru(2, pid("2"), "O2", K="4") + b"\r" + oru(2, pid(), "O1", K="4"),
    ],
    ids=["status", "no times", "charset", "malformed", "version", "several"],
)
async def test_the_chart_warns_even_if_the_patient_comes_later(ward: Ward, data: bytes) -> None:
    await reject(ward, data)
    anna = await admitted(ward, pid())
    (entry,) = await listed(ward)
    assert await warned(ward, anna) == [entry]


@pytest.mark.parametrize("trigger", ["A40", "A47"])
async def test_the_chart_warns_of_a_former_number(ward: Ward, trigger: str) -> None:
    anna = await admitted(ward, pid())
    await reject(ward, faulty())
    if trigger == "A40":
        anna = await admitted(ward, pid("2"))
    await ward.accept(merge(3, pid("2"), "1", trigger))
    await reject(ward, faulty(order="O2"))
    assert len(await listed(ward)) == 2
    assert await warned(ward, anna) == sorted(await listed(ward))


async def test_a_rejected_fhir_dose_warns_until_it_is_stored(ward: Ward) -> None:
    hospital = ward.harness.a
    dose = {"resourceType": "Immunization", "status": "completed", "lotNumber": "secret"}
    dose |= {"occurrenceString": "May", "vaccineCode": {"text": "MMR"}}  # type: ignore[dict-item]
    by_id: Any = dose | {"patient": {"reference": "Patient/p"}}
    by_number: Any = dose | {"patient": {"reference": f"Patient?identifier={MRN}|1"}}
    assert (await hospital.post("/Immunization", by_id)).status >= 400
    assert (await hospital.post("", transaction(by_number))).status >= 400
    anna = patient("Ames", id="p", identifier=[{"system": MRN, "value": "1"}])
    assert (await hospital.put("/Patient/p", anna, who="service")).status == 201
    (person,) = await ward.people("Patient")
    entries = await warned(ward, person)
    assert len(entries) == 2
    for entry in entries:
        assert (await call(ward, "GET", f"/{entry}")).document["patients"] == [person.hex()]
        assert (await retry(ward, entry)).document["code"] == "inbox.not_retryable"
    assert (await hospital.post("/Immunization", by_id)).status == 201
    assert len(await warned(ward, person)) == 1


async def test_accepting_the_same_bytes_closes_the_entry(ward: Ward) -> None:
    robert = await admitted(ward)
    await reject(ward, BOBS_RESULT)
    height = ward.blocks
    await reject(ward, BOBS_RESULT)
    assert ward.blocks == height
    (rejected,) = await listed(ward)
    await ward.accept(adt("A31", 2, BOB))
    (renamed,) = set(await listed(ward)) - {rejected}
    assert (await call(ward, "POST", f"/{renamed}/dismiss")).status == 200
    await ward.accept(BOBS_RESULT)
    assert await warned(ward, robert, f"/Condition?patient={robert.hex()}") == []
    assert await listed(ward) == []


@pytest.mark.parametrize("denied", ["nothing", "everything", "restricted"])
async def test_opening_is_a_logged_read_by_a_clinician(ward: Ward, denied: str) -> None:
    harness, anna = ward.harness, await with_keys(ward)
    await reject(ward, faulty())
    (entry,) = await listed(ward)
    if denied != "nothing":
        categories = (restricted_category(anna),) if denied == "restricted" else ()
        builder = harness.builder(harness.wallet(anna))
        denial = Provision("deny", categories=categories)
        builder.grant_consent(anna, harness.a.staff["clinician"].principal, denial)
        await harness.finish(builder)
    outsiders = {"patient": harness.wallet(anna), "outsider": harness.b.staff["clinician"]}
    harness.a.staff = {**harness.a.staff, **outsiders}
    accesses = ward.accesses
    for who in ("service", "administrator", "auditor", *outsiders):
        assert (await call(ward, "GET", f"/{entry}", who=who)).status == 403
    for who in ("auditor", *outsiders):
        assert (await call(ward, "GET", who=who)).status == 403
        assert (await call(ward, "POST", f"/{entry}/dismiss", who=who)).status == 403
        assert (await retry(ward, entry, who=who)).status == 403
    assert (await call(ward, "GET", f"/{entry}", scope="system/Patient.rs")).status == 403
    assert ward.accesses == accesses
    reply = await call(ward, "GET", f"/{entry}")
    if denied == "nothing":
        assert (reply.status, ward.accesses > accesses) == (200, True)
    else:
        assert (reply.status, reply.document["code"]) == (403, "access.denied.consent.denies")
        assert (await retry(ward, entry, anna)).status == 403
    assert await warned(ward, anna) == ([] if denied == "everything" else [entry])
    assert await warned(ward, anna, hospital=harness.b) == []


def reading(minute: int, hour: int, value: str, status: str = "F", order: str = "F1") -> bytes:
    obx = f"OBX|1|NM|K^^LN||{value}|mmol/L|||||{status}|||{at(60 * hour)}"
    return message("ORU^R01", 720 + minute, pid(), f"OBR|1||{order}|P^^LN|||{at(60)}", obx)


async def test_an_unclear_message_is_retried_after_another_with_its_number(ward: Ward) -> None:
    await ward.accept(reading(1, 8, "4.1"), reading(2, 9, "4.2"))
    await reject(ward, reading(4, 10, "6.9", "C"))
    await ward.accept(reading(3, 10, "4.3", order="F2"), reading(3, 11, "4.4"))
    assert await listed(ward, "code") == ["hl7v2.unclear_target"]
    await ward.accept(reading(3, 10, "9.6"))
    assert await listed(ward) == []
    found = {result["valueQuantity"]["value"] for result in await ward.stored("Observation")}
    assert found == {4.1, 4.2, 4.3, 4.4, 6.9}


async def test_one_message_causes_only_a_few_retries(ward: Ward) -> None:
    await ward.accept(reading(1, 8, "4.1"), reading(2, 9, "4.2"))
    await reject(
        ward, *(reading(4 + late, 10, "6.9", "C") for late in range(WAITING_RETRIED_MAX + 1))
    )
    await ward.accept(reading(3, 10, "9.6"))
    assert len(await listed(ward)) == 1


async def test_what_an_older_message_cannot_change_stays_listed(ward: Ward) -> None:
    hospital, anna = ward.harness.a, await with_keys(ward)
    await ward.accept(oru(2, pid(), "O1", K="2"))
    path = f"/Observation/{(await ward.stored('Observation'))[0]['id']}"
    await hospital.put(path, (await hospital.get(path)).document | {"valueString": "edited"})
    await ward.accept(oru(4, pid(), "O1", K="4"))
    older = oru(3, pid(), "O1", K="3")
    await ward.accept(older)
    (entry,) = await warned(ward, anna)
    await ward.accept(older)
    assert not (await retry(ward, entry)).document["is_closed"]
    assert await listed(ward, "code") == ["hl7v2.not_applied"]
    await ward.restart(lose_database=True)
    await ward.accept(older)
    assert await listed(ward) == [entry]


DIAGNOSIS = "DG1|1||I26^Embolism^I10|||F"


@pytest.mark.parametrize(
    ("first", "later", "codes"),
    [
        ([DIAGNOSIS], [("A11", 2), ("A01", 3), ("A03", 4)], ["hl7v2.visit_resumed"]),
        (["OBX|1|NM|WT||80|kg"], [("A11", 2), ("A03", 3)], ["hl7v2.visit_resumed"]),
        ([DIAGNOSIS], [("A01", 3), ("A11", 2)], ["hl7v2.visit_resumed"]),
        ([DIAGNOSIS], [("A11", 2), ("A01", 3, DIAGNOSIS)], []),
        ([DIAGNOSIS], [("A11", 2), ("A08", 3)], []),
        ([], [("A11", 2), ("A01", 3)], []),
    ],
)
async def test_what_a_resumed_visit_has_lost_is_listed(
    ward: Ward, first: list[str], later: list[tuple[Any, ...]], codes: list[str]
) -> None:
    await ward.accept(adt("A04", 1, pid(), "V1", *first))
    for trigger, minute, *segments in later:
        await ward.accept(adt(trigger, minute, pid(), "V1", *segments))
    assert await listed(ward, "code") == codes


async def test_an_entry_outlives_the_database_until_it_is_dismissed(ward: Ward) -> None:
    await reject(ward, faulty(), faulty(order="O2"))
    dismissed, entry = await listed(ward)
    assert (await call(ward, "POST", f"/{dismissed}/dismiss")).status == 200
    await ward.restart()
    assert await listed(ward, "content") == ["kept"]
    await ward.restart(lose_database=True)
    assert (await listed(ward), await listed(ward, "content")) == ([entry], ["missing"])
    assert (await call(ward, "GET", f"/{entry}")).document["code"] == "inbox.no_content"
    assert (await call(ward, "GET", f"/{dismissed}")).status == 404


async def test_content_expires_but_the_entry_and_its_warning_stay(ward: Ward) -> None:
    anna = await admitted(ward, pid())
    await reject(ward, faulty())
    ward.wait_a_month()
    (entry,) = await warned(ward, anna)
    assert await listed(ward, "content") == ["expired"]
    assert (await call(ward, "GET", f"/{entry}")).status == 410
    assert (await retry(ward, entry)).status == 410
    await reject(ward, faulty())
    assert await listed(ward, "content") == ["kept"]


async def test_a_flood_stays_within_the_limits(ward: Ward, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbox, "CONTENT_BYTES_MAX", 35_000)
    monkeypatch.setattr(inbox, "ENTRIES_MAX", 7)
    flood = [faulty(order=f"O{order}") + b"\rNTE|1||" + b"x" * 10_000 for order in range(8)]
    for data in flood[:-1]:
        height, ward.harness.clock.now_s = ward.blocks, ward.harness.clock.now_s + 1
        await reject(ward, data)
        assert ward.blocks == height + 1
    assert await listed(ward, "content") == ["kept"] * 3 + ["expired"] * 4
    with pytest.raises((EOFError, ExceptionGroup, ConnectionError)):
        await ward.deliver(flood[-1])
    await ward.accept(oru(2, pid(), "O9", K="4"))
    paged, query = [], "?limit=3"
    while query:
        page = (await call(ward, "GET", query)).document
        paged += [entry["id"] for entry in page["items"]]
        query = page["next"] and f"?limit=3&after={page['next']}"
    assert paged == await listed(ward)


def contents(ward: Ward) -> list[bytes]:
    with ward.harness.a.gateway.database.reading() as rows:
        return [bytes(sealed) for (sealed,) in rows.all("SELECT sealed FROM inbox_content")]


async def test_content_is_erased_with_its_patient(
    hospitals: Hospitals, tmp_path: Path, engine: str
) -> None:
    async with served(hospitals, tmp_path, engine=engine) as harness, AsyncExitStack() as running:
        ward = Ward(harness, tmp_path, running)
        await reject(ward, faulty("N71"), faulty("N71^^^ELSEWHERE"))
        erased = contents(ward)
        anna = await with_keys(ward, "N71")
        harness.clock.now_s += 1
        await reject(ward, faulty("N710"), faulty("N710^^^ELSEWHERE"))
        assert b"secret" not in b"".join(contents(ward))
        await erase(harness, anna)
        await async_until(lambda: harness.a.gateway.heights()["erasure"] == ward.height)
        assert await listed(ward, "content") == ["kept", "kept", "erased", "erased"]
        assert set(erased).isdisjoint(contents(ward))
        if engine == "sqlite":
            with harness.a.gateway.database.reading() as rows:
                pages = rows.raw.serialize("main")  # type: ignore[attr-defined]
            assert contents(ward)[0][:64] in pages
            assert not any(sealed[:64] in pages for sealed in erased)
        await reject(ward, faulty("N71"), faulty("N71", "O2"))
        assert sorted(await listed(ward, "content")) == ["erased"] * 3 + ["kept"] * 2


async def test_erasing_one_record_erases_content_but_keeps_the_warning(ward: Ward) -> None:
    anna = await with_keys(ward)
    await ward.accept(oru(1, pid(), "O1", K="4"))
    await reject(ward, faulty())
    await erase(ward.harness, anna, bytes.fromhex((await ward.stored("Observation"))[0]["id"]))
    await async_until(lambda: not contents(ward))
    await reject(ward, faulty())
    assert await listed(ward, "content") == ["erased"]
    assert await warned(ward, anna) == await listed(ward)


async def test_an_ignored_dose_is_stored_by_a_retry_once_it_is_wanted(ward: Ward) -> None:
    ignoring = replace(ADT, ignore=("VXU",))
    dose = message("VXU^V04", 1, pid(), f"RXA|0|1|20230201||03{'|' * 10}L1|||||CP|A")
    assert await ward.send(dose.replace(b"L1", b""), ignoring) == "AA"
    assert await listed(ward) == []
    assert await ward.send(dose, ignoring) == "AA"
    assert await listed(ward, "code") == ["hl7v2.ignored"]
    assert (await retry(ward, *await listed(ward))).document["is_closed"]
    assert len(await ward.stored("Immunization")) == 1


async def test_a_confirmation_lasts_for_that_sender_patient_and_those_details(ward: Ward) -> None:
    robert = await admitted(ward)
    await admitted(ward, pid("2", "Ames^Carl", sex="M"))
    await reject(ward, oru(2, BOB, "O1", NA="118"))
    assert (await retry(ward, *await listed(ward), robert)).document["is_closed"]
    await ward.restart()
    correction = oru(3, BOB, "O1", NA="138").replace(b"||||||F", b"||||||C")
    assert await ward.send(correction) == "AA hl7v2.former_details"
    assert (await values(ward), await listed(ward)) == (["138"], [])
    for other in (
        oru(4, pid("1", "Ames^Bobby", sex="M"), "O2", K="1"),
        oru(4, pid("1", "Ames^Bob", "19700518", "M"), "O2", K="1"),
        oru(4, pid("2", "Ames^Bob", sex="M"), "O2", K="1"),
        adt("A01", 4, BOB, "V1"),
    ):
        assert await ward.send(other) == "AE patient.another_person"
    await admitted(ward, pid("3", "Ames^Bob", sex="M"))
    assert await ward.send(oru(5, BOB, "O3", K="1")) == "AE patient.another_person"


async def test_an_erasure_deletes_what_was_confirmed(ward: Ward) -> None:
    anna = await with_keys(ward)
    await reject(ward, BOBS_RESULT)
    await retry(ward, *await listed(ward), anna)

    def confirmations() -> int:
        with ward.harness.a.gateway.database.reading() as rows:
            return rows.value("SELECT count(*) FROM hl7_confirmed")

    assert confirmations() == 1
    await erase(ward.harness, anna)
    await async_until(lambda: not confirmations())


async def test_pages_of_the_list_come_in_either_order(ward: Ward) -> None:
    async def paged(order: str) -> list[str]:
        found, after = [], ""
        while after is not None:
            url = f"{ward.harness.a.runner.url}/v1/rejected-messages?order={order}&limit=2"
            page = (await ward.harness.a.ask("GET", url + (after and f"&after={after}"))).document
            found += [entry["time_ms"] for entry in page["items"]]
            after = page["next"]
        return found

    await ward.accept(adt("A28", 1, pid()))
    for number in range(5):
        ward.harness.clock.now_s += number % 2
        await reject(ward, oru(2, pid(name="Cole^Bob"), f"O{number}", K="4"))
    oldest = await paged("oldest")
    assert (len(oldest), oldest) == (5, sorted(oldest))
    assert await paged("newest") == oldest[::-1]
