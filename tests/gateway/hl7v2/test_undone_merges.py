"""Staff decide about the records that were written while two people were taken for one."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from gateway.records.reading import AuditedReader
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import MRN, Ward, adt, merge, open_ward, oru, pid, with_keys
from tests.gateway.http.harness import observation
from tests.gateway.http.patients import ROUTES, approve, repair, repaired

EVE = pid("802", "Sample^Eve", "19750601")
UNIDENTIFIED = pid("803", "Trauma^Alpha", "") + "|" * 23 + "Y"
BLOOD_GROUP = oru(4, UNIDENTIFIED, "B803", ABO="O NEG")


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


async def merge_wrongly(ward: Ward) -> tuple[str, str]:
    """Returns the IDs of the Patients with the numbers 802 and 803."""
    await ward.accept(adt("A01", 1, EVE, "V802"), adt("A01", 2, UNIDENTIFIED, "V803"))
    await ward.accept(merge(3, EVE, "803"))
    ids = {kept["identifier"][0]["value"]: kept["id"] for kept in await ward.stored("Patient")}
    return ids["802"], ids["803"]


async def doubtful(ward: Ward, patient: str, other: str) -> list[Any]:
    hospital = ward.harness.a
    reply = await hospital.get(
        f"{hospital.runner.url}{ROUTES}/{patient[:32]}/doubtful/{other[:32]}"
    )
    assert reply.status == 200, reply.body
    return list(reply.document["records"])


def numbers(record: Any) -> str:
    found = (number for named in record["named"] for number in named["numbers"])
    return " ".join(sorted(number.removeprefix(f"{MRN}|") for number in found))


async def separate(ward: Ward, patient: str, other: str, *records: str) -> None:
    body = {"patient": patient[:32], "other": other[:32], "records": records}
    assert (await repaired(ward.harness, "separate", body)).status == 200


async def test_undone_merge_lists_what_each_number_got_and_staff_move_it(ward: Ward) -> None:
    eve, stranger = await merge_wrongly(ward)
    await ward.accept(BLOOD_GROUP, oru(5, EVE, "K802", K="4.1"), adt("A03", 6, EVE, "V803"))
    await separate(ward, eve, stranger)
    await ward.accept(oru(7, EVE, "later", K="4.2"))
    await ward.restart(lose_database=True)

    accesses = ward.accesses
    listed = await doubtful(ward, eve, stranger)
    assert ward.accesses > accesses
    assert sorted((numbers(record), record["type"]) for record in listed) == [
        ("802", "DiagnosticReport"),
        ("802", "Observation"),
        ("802 803", "Encounter"),
        ("803", "DiagnosticReport"),
        ("803", "Observation"),
    ]

    misfiled = [record["record"] for record in listed if numbers(record) == "803"]
    await separate(ward, eve, stranger, *misfiled)
    left = [record for record in listed if record["record"] not in misfiled]
    assert await doubtful(ward, eve, stranger) == left
    (result,) = (await ward.harness.a.get(f"/Observation?patient={stranger}")).resources
    assert result["valueString"] == "O NEG"
    assert result["subject"] == {"reference": f"Patient/{stranger}"}
    assert b"O NEG" not in (await ward.harness.a.get(f"/Patient/{eve}/$everything")).body

    await ward.accept(BLOOD_GROUP, BLOOD_GROUP.replace(b"|1|P|", b"|2|P|"))
    await ward.accept(oru(8, UNIDENTIFIED, "B803", ABO="O POS"))
    (result,) = (await ward.harness.a.get(f"/Observation?patient={stranger}")).resources
    assert result["valueString"] == "O POS"


async def test_a_record_that_moves_while_it_is_listed_is_left_out(ward: Ward, monkeypatch) -> None:
    eve, stranger = await merge_wrongly(ward)
    await ward.accept(BLOOD_GROUP, oru(5, EVE, "K802", K="4.1"))
    await separate(ward, eve, stranger)
    listed = await doubtful(ward, eve, stranger)
    misfiled = [record["record"] for record in listed if numbers(record) == "803"]
    read = AuditedReader.versions

    async def move_and_read(*arguments):
        monkeypatch.undo()
        await separate(ward, eve, stranger, *misfiled)
        return await read(*arguments)

    monkeypatch.setattr(AuditedReader, "versions", move_and_read)
    assert [numbers(record) for record in await doubtful(ward, eve, stranger)] == ["802", "802"]


PENICILLIN, PNEUMONIA = "AL1|1|DA|PEN^Penicillin", "DG1|1||J18^Pneumonia^I10"


@pytest.mark.parametrize(
    ("before", "during", "expected"),
    [
        ([adt("A28", 0, EVE, "", PENICILLIN)], [(UNIDENTIFIED,)], "802 803"),
        ([adt("A28", 0, EVE, "", PENICILLIN)], [(UNIDENTIFIED, PNEUMONIA)], "802 803"),
        ([], [(UNIDENTIFIED,), (EVE,)], "802 803"),
        ([], [(UNIDENTIFIED,), (UNIDENTIFIED, PNEUMONIA)], "803"),
    ],
)
async def test_a_record_that_a_message_only_repeated_is_listed(
    ward: Ward, before: list[bytes], during: list[tuple[str, ...]], expected: str
) -> None:
    await ward.accept(*before)
    eve, stranger = await merge_wrongly(ward)
    for minute, (person, *segments) in enumerate(during, 4):
        await ward.accept(adt("A31", minute, person, "", PENICILLIN, *segments))
    await separate(ward, eve, stranger)
    (allergy,) = await ward.stored("AllergyIntolerance")
    listed = await doubtful(ward, eve, stranger)
    (repeated,) = (record for record in listed if record["type"] != "Condition")
    assert (repeated["record"], repeated["type"]) == (allergy["id"], "AllergyIntolerance")
    assert numbers(repeated) == expected


async def test_fhir_writes_are_listed_under_the_patient_that_they_named(ward: Ward) -> None:
    eve, stranger = await merge_wrongly(ward)
    by_number = {"identifier": {"system": MRN, "value": "803"}}
    expected = {}
    for subject, number in (
        ({"reference": f"Patient/{eve}"}, "802"),
        ({"reference": f"Patient/{stranger}"}, "803"),
        ({"reference": f"Patient/{stranger[:32]}"}, "803"),
        ({"reference": f"Patient?identifier={MRN}|803"}, "803"),
        (by_number, "803"),
        (by_number | {"reference": f"Patient/{eve}"}, "802 803"),
    ):
        reply = await ward.harness.a.post("/Observation", observation("") | {"subject": subject})
        expected[reply.document["id"]] = number
    again: Any = {
        "resourceType": "Patient",
        "identifier": [by_number["identifier"]],
        "gender": "female",
    }
    again |= {"birthDate": "1975-06-01", "name": [{"family": "Sample", "given": ["Eve"]}]}
    posted = (await ward.harness.a.post("/Patient", again)).document["id"]
    assert posted[:32] == eve[:32]
    reply = await ward.harness.a.post("/Observation", observation(f"Patient/{posted}"))
    expected |= {posted: "803", reply.document["id"]: "803"}
    await separate(ward, eve, stranger)
    listed = await doubtful(ward, eve, stranger)
    assert {record["record"]: numbers(record) for record in listed} == expected


async def test_records_that_a_feed_writes_during_a_separation_are_listed(ward: Ward) -> None:
    await ward.accept(adt("A01", 1, pid(), "V1"))
    (patient,) = await ward.stored("Patient")
    body = {"patient": patient["id"][:32], "other": None, "records": [patient["id"]]}
    proposed = (await repair(ward.harness, "separate", body)).document
    await ward.accept(oru(2, pid(), "O1", K="6.9"))
    await approve(ward.harness, proposed["change"])
    await ward.harness.settled()
    await ward.accept(oru(3, pid(), "O2", K="4.0"))

    other = proposed["other"]
    listed = await doubtful(ward, patient["id"], other)
    assert sorted(record["type"] for record in listed) == ["DiagnosticReport", "Observation"]
    for record in listed:
        assert record["named"] == [{"patient": other, "numbers": [f"{MRN}|1"]}]
    await separate(ward, patient["id"], other, *(record["record"] for record in listed))
    assert await doubtful(ward, patient["id"], other) == []
    assert {record[:16].hex() for record in ward.versions()} == {other}
    await ward.accept(oru(4, pid(), "O1", K="7.0"))


async def test_undone_merge_ends_the_permission_that_one_gave_for_both(ward: Ward) -> None:
    harness = ward.harness
    signer, other = await with_keys(ward, "1"), await with_keys(ward, "2")
    written = await harness.a.post("/Observation", observation(f"Patient/{other.hex()}"))
    await repaired(harness, "merge", {"patient": other.hex(), "into": signer.hex()})
    await harness.grant(harness.wallet(signer), effect="permit")
    path = f"/Observation/{written.document['id']}"
    assert (await harness.b.get(path)).status == 200
    await separate(ward, signer.hex(), other.hex())
    assert (await harness.b.get(path)).status == 403


async def test_record_written_while_a_separation_selects_its_records_is_listed(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    await ward.accept(adt("A28", 1, pid()))
    (patient,) = await ward.stored("Patient")
    reader = ward.harness.a.gateway.reader
    read = reader.versions

    async def read_while_the_feed_writes(*arguments: Any, **options: Any) -> Any:
        await ward.accept(adt("A01", 2, pid(), "V1"))
        return await read(*arguments, **options)

    monkeypatch.setattr(reader, "versions", read_while_the_feed_writes)
    body = {"patient": patient["id"][:32], "other": None, "records": [patient["id"]]}
    proposed = (await repair(ward.harness, "separate", body)).document
    assert proposed["unclear"] == [visit["id"] for visit in await ward.stored("Encounter")] != []


async def test_list_tells_a_denied_clinician_only_what_the_chain_shows(ward: Ward) -> None:
    harness = ward.harness
    signer, other = await with_keys(ward, "1"), await with_keys(ward, "2")
    await repaired(harness, "merge", {"patient": other.hex(), "into": signer.hex()})
    await ward.accept(oru(1, pid("2", "Ames", "", ""), "O1", K="1"))
    builder = harness.builder(harness.wallet(signer))
    clinician = harness.hospitals.staff["hospital-a"]["clinician"].principal
    builder.grant_consent(signer, clinician, Provision(effect="deny"))
    await harness.finish(builder)
    listed = await doubtful(ward, signer.hex(), other.hex())
    assert [(record["type"], record["named"]) for record in listed] == [(None, [])] * 2

    url = f"{harness.a.runner.url}{ROUTES}/{signer.hex()}/doubtful/{other.hex()}"
    assert (await harness.a.get(url, who="auditor")).status == 403
