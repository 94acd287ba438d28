"""Messages about one person reach their chart, and doubtful ones are rejected."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from gateway.fhir.demographics import Demographics, contradictions, demographics_of, losses
from gateway.hl7v2.conversion import convert
from gateway.hl7v2.intake import Filing
from gateway.hl7v2.message import Rejected, parse
from ledger.ids import emergency_summary
from ledger.schema.discovery import DiscoverySet
from ledger.schema.record import RECORD
from node.operator.hl7_senders import Sender
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import ADT, LAB, MRN, Ward, adt, merge, open_ward, oru, pid

ANOTHER = "AE patient.another_person"
FORMER = "AA hl7v2.former_details"
NURSERY = replace(ADT, placeholder_names=("BABYGIRL", "Babygirl B"))


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def named(name: str) -> Demographics:
    person = demographics_of(
        {"resourceType": "Patient", "name": [{"family": name, "given": [name]}]}, 0
    )
    assert person is not None
    return person


@pytest.mark.parametrize(
    ("name", "spelling"),
    [
        ("Jürgen", "JUERGEN"),
        ("Jürgen", "JURGEN"),
        ("Ju\u0308rgen", "JUERGEN"),
        ("Özlem-Bärbel", "OEZLEM BAERBEL"),
        ("Søren", "SOEREN"),
        ("Åse", "AASE"),
    ],
)
def test_name_agrees_with_its_spelling_in_ascii(name: str, spelling: str) -> None:
    for first, second in ((name, spelling), (spelling, name)):
        assert contradictions(named(first), named(second)) == ()
        assert losses(named(first), named(second)) == ()


@pytest.mark.parametrize(("name", "twin"), [("Michaela", "Michala"), ("Mae", "Mary")])
def test_vowels_without_an_umlaut_tell_names_apart(name: str, twin: str) -> None:
    assert contradictions(named(name), named(twin)) == ("name", "name.given")


async def test_laboratory_may_spell_out_umlauts(ward: Ward) -> None:
    await ward.accept(adt("A01", 1, pid(name="Müller^Jürgen"), "V1"))
    await ward.accept(oru(2, pid(name="MUELLER^JUERGEN"), "O1", K="1"))
    assert await ward.send(oru(3, pid(name="MUELLER^JOERG"), "O2", K="2")) == ANOTHER
    assert len(await ward.stored("Observation")) == 1


async def test_result_with_a_former_birth_date_is_filed_with_a_warning(ward: Ward) -> None:
    corrected = pid(born="19700715")
    await ward.accept(adt("A01", 1, pid(), "V1"), adt("A31", 3, corrected))
    assert await ward.send(oru(2, pid(), "O1", K="6.9")) == FORMER
    for stranger in (pid(born="19700101"), pid(name="Ames^Berta"), pid(sex="M")):
        assert await ward.send(oru(4, stranger, "O2", K="4")) == ANOTHER
    (stored,) = await ward.stored("Patient")
    assert (stored["birthDate"], len(await ward.stored("Observation"))) == ("1970-07-15", 1)

    await ward.accept(adt("A28", 5, pid("2")))
    assert await ward.send(oru(6, pid(), "O3", K="4")) == ANOTHER, "it now fits another patient"


async def test_former_given_name_may_be_a_twins(ward: Ward) -> None:
    await ward.accept(adt("A01", 1, pid(), "V1"), adt("A31", 2, pid(name="Ames^Berta")))
    assert await ward.send(oru(3, pid(), "O1", K="1")) == ANOTHER


async def test_newborn_gets_a_name_and_keeps_it(ward: Ward) -> None:
    ward.intake.senders = {NURSERY.name: NURSERY, LAB.name: LAB}
    unnamed, olivia = pid(name="Smith^BABYGIRL"), pid(name="Jones^Olivia")
    assert await ward.send(adt("A01", 1, unnamed, "V1"), NURSERY) == "AA"
    assert await ward.send(oru(2, olivia, "O0", K="0")) == ANOTHER, "only the master names a baby"
    assert await ward.send(adt("A08", 3, olivia, "V1"), NURSERY) == "AA"
    await ward.accept(oru(4, olivia, "O1", K="1"))
    assert await ward.send(oru(5, unnamed, "O2", K="2")) == FORMER
    assert await ward.send(adt("A02", 6, unnamed, "V1"), NURSERY) == FORMER
    for twin in ("Jones^Emma", "Smith^BABYGIRL B"):
        assert await ward.send(oru(7, pid(name=twin), "O3", K="3")) == ANOTHER
    assert await ward.send(adt("A31", 8, pid(name="Jones^BABYGIRL B")), NURSERY) == ANOTHER
    (stored,) = await ward.stored("Patient")
    assert (stored["name"][0]["family"], stored["name"][0]["given"]) == ("Jones", ["Olivia"])


NATIONAL = replace(LAB, numbers={"": MRN, "HOSP": MRN, "NHS": "urn:nhs", "NBR^NMBR": "urn:nhs"})


@pytest.mark.parametrize(
    ("field", "expected"),
    [
        ("943^^^NHS^NH", [("urn:nhs", "943", False)]),
        ("943^^^NBR^NMBR", [("urn:nhs", "943", False)]),
        ("1^^^HOSP^MR~943^^^NHS^NH", [(MRN, "1", True), ("urn:nhs", "943", False)]),
        ("1^^^HOSP^MR~943^^^HOSP^NH~7^^^HOSP^AN~8^^^NBR^AN", [(MRN, "1", True)]),
        ("1~943^^^^NH", [(MRN, "1", True)]),
    ],
)
def test_numbers_that_identify_a_patient(field: str, expected: list[tuple[str, str, bool]]) -> None:
    (person,) = convert(parse(oru(1, pid(field), "O1", K="1")), NATIONAL).persons
    identifiers = person.patient.resource["identifier"]
    assert isinstance(identifiers, list)
    found = [
        (identifier["system"], identifier["value"], "type" in identifier)
        for identifier in identifiers
        if isinstance(identifier, dict)
    ]
    assert found == expected


async def test_national_number_alone_finds_the_patient(ward: Ward) -> None:
    sender = replace(LAB, numbers={"NHS": MRN})
    await ward.accept(adt("A28", 1, pid("9434765919")))
    assert await ward.send(oru(2, pid("9434765919^^^NHS^NH"), "O1", K="1"), sender) == "AA"
    assert await ward.send(oru(3, pid("7^^^NHS^AN"), "O2"), sender) == "AE hl7v2.no_patient_number"
    assert len(await ward.people("Patient", "Observation")) == 1


async def file_confirmed(ward: Ward, sender: Sender, data: bytes, patient: bytes) -> None:
    digest = ward.intake.history.hash_of(sender.name, data)
    conversion = convert(parse(data), sender)
    (person,) = conversion.persons
    filing = Filing(ward.intake, sender, digest, data, conversion, person, confirmed=patient)
    await filing.store_in(ward.intake.repository(digest))


async def test_confirmed_patient_is_neither_compared_nor_changed(ward: Ward) -> None:
    await ward.accept(adt("A28", 1, pid()))
    (before,) = await ward.stored("Patient")
    anna, renamed = before["person"], pid(name="Bell^Nancy")
    await file_confirmed(ward, LAB, oru(2, renamed, "O1", K="1"), anna)
    await file_confirmed(ward, ADT, adt("A01", 3, pid(name="Ames^Nancy"), "V1"), anna)
    for data, patient in (
        (adt("A01", 4, renamed, "V2"), bytes(16)),
        (adt("A01", 4, pid("9"), "V2"), anna),
        (merge(4, pid("2"), "1", "A47"), anna),
    ):
        with pytest.raises(Rejected) as rejection:
            await file_confirmed(ward, ADT, data, patient)
        assert rejection.value.problem.code == "patient.another_person"
    assert await ward.stored("Patient") == [before]
    assert [kept["person"] for kept in await ward.stored("Observation", "Encounter")] == [anna] * 2


async def test_emergency_summary_follows_the_feeds_corrections(ward: Ward) -> None:
    site = ward.harness.a
    chain = site.gateway.chain
    await ward.harness.submit(site.staff["administrator"], DiscoverySet(chain.owner, True))
    await ward.accept(adt("A01", 1, pid(), "V1"), adt("A08", 2, pid(born="19710517"), "V1"))
    (stored,) = (await site.get("/Patient?family=Ames")).resources
    patient = bytes.fromhex(stored["id"])[:16]
    with chain.snapshot() as state:
        (copy,) = (
            record
            for record, entry in RECORD.scan(state, patient)
            if entry.content and entry.content.category == emergency_summary(patient)
            if record not in ward.flags()
        )
    details = (await site.get(f"/Patient/{copy.hex()}")).document
    assert (details["birthDate"], "identifier" in details) == ("1971-05-17", False)
