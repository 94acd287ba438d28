"""A message that is stored on a guess opens an inbox entry, so that the patient's chart warns."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gateway.hl7v2.datatypes import coded
from gateway.hl7v2.message import parse
from gateway.index.inbox import NAMED_MAX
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
from tests.gateway.hl7v2.messages import segment
from tests.gateway.http.helpers import erase

ANOTHER, BOTH = "AE patient.another_person", "AA hl7v2.kept_both"
CHANGED, UNDONE = "hl7v2.details_changed", "hl7v2.refutation_undone"
OTHER_FAMILY = "hl7v2.other_family_name"
PENICILLIN, EMBOLISM = "AL1|1|DA|PEN^Penicillin", "DG1|1||I26^Embolism^I10"
SAMPLES = Path(__file__).parents[3] / "configs" / "samples"


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        ward.intake.senders = {ADT.name: ADT, LAB.name: LAB}
        yield ward


async def doubts(ward: Ward) -> list[str]:
    """Returns the codes of the inbox's entries, after checking that the only chart warns of all."""
    (person,) = await ward.people("Patient")
    assert await warned(ward, person) == sorted(await listed(ward))
    return await listed(ward, "code")


def named(given: str, born: str = "19700517") -> str:
    return pid(name=f"Ames^{given}", born=born)


REPLACEMENTS = {
    "twin": (named("Ann"), named("Beth")),
    "longer name": (named("Ann"), named("Annabel")),
    "shorter name": (named("Annabel"), named("Ann")),
    "same middle name": (named("Ann^Marie"), named("Beth^Marie")),
    "same first name": (named("Maria^Luisa"), named("Maria^Jose")),
    "no given name": (named("Ann"), named("")),
    "birth date": (named("Ann"), named("Ann", "19700518")),
    "no birth date": (named("Ann"), named("Ann", '""')),
}


@pytest.mark.parametrize("case", REPLACEMENTS)
async def test_only_an_update_replaces_a_given_name_or_birth_date(ward: Ward, case: str) -> None:
    first, second = REPLACEMENTS[case]
    await ward.accept(adt("A01", 1, first, "V1"))
    before, patients = ward.versions(), await ward.stored("Patient")
    for data in (
        *(adt(trigger, 2, second, "V2", PENICILLIN) for trigger in ("A01", "A04", "A28")),
        merge(2, second, "9", "A47"),
        oru(2, second, "O1", K="4"),
    ):
        assert await ward.send(data, ADT) == ANOTHER, data
    assert ward.versions() == before
    await ward.accept(adt("A08", 3, second, "V1"))
    assert await ward.stored("Patient") != patients
    assert await doubts(ward) == [CHANGED]


async def test_a_late_message_about_a_twin_is_not_filed_silently(ward: Ward) -> None:
    await ward.accept(adt("A01", 5, named("Ann"), "V1"))
    assert await ward.send(adt("A01", 1, named("Beth"), "V2", PENICILLIN)) == ANOTHER
    await ward.accept(adt("A31", 2, named("Beth"), "", PENICILLIN))
    assert await doubts(ward) == [CHANGED]


@pytest.mark.parametrize(
    ("first", "second", "trigger"),
    [
        (pid(), pid(name="Bell^Anna"), "A08"),
        (named("A"), named("Ann"), "A01"),
        (named("Ann"), named("Ann^Marie"), "A01"),
        (named("Ann^Marie"), named("Ann"), "A01"),
        (named("Ann^M"), named("ANN^Marie"), "A01"),
        (named("Mary Ann"), named("Mary^Ann"), "A01"),
        (named("Jürgen"), named("JUERGEN"), "A01"),
        (named("Ann", "1970"), named("Ann"), "A01"),
        (pid(name="Trauma^Alpha", born="19000101"), pid(), "A02"),
        (named("Babygirl"), pid(name="Bell^Olivia"), "A02"),
    ],
)
async def test_other_changes_of_a_patient_warn_of_nothing(
    ward: Ward, first: str, second: str, trigger: str
) -> None:
    nursery = replace(ADT, placeholder_names=("Trauma", "Babygirl"))
    for data in (adt("A01", 1, first, "V1"), adt(trigger, 2, second, "V1")):
        assert await ward.send(data, nursery) == "AA"
    assert await doubts(ward) == []


@pytest.mark.parametrize(
    ("own", "other", "stated"),
    [
        ("Ames^Anna", "Ames^Annabel", "Ames^Annabel"),
        ("Ames^Annabel", "Ames^Anna", "Ames^Anna"),
        ("Ames^Anna", "Ames^Annabel^Marie", "Ames^Annabel"),
        ("Ames^Ann^Marie", "Ames^Beth^Marie", "Ames^Beth^Marie"),
        ("Ames^Maria", "Ames^Maria^Luisa", "Ames^Maria^Luisa"),
        ("Ames^Anna", "Bell^Anna", "Bell^Anna"),
    ],
)
async def test_a_result_with_the_details_of_another_patient_is_rejected(
    ward: Ward, own: str, other: str, stated: str
) -> None:
    await ward.accept(adt("A28", 1, pid("1", own)), adt("A28", 1, pid("2", other)))
    assert await ward.send(oru(2, pid("1", stated), "O1", K="6.9")) == ANOTHER
    assert await ward.stored("Observation") == []
    await ward.accept(oru(3, pid("1", own), "O2", K="4"), oru(3, pid("2", stated), "O1", K="6.9"))


async def test_a_duplicate_registration_rejects_nothing(ward: Ward) -> None:
    await ward.accept(adt("A28", 1, pid("1")), adt("A28", 1, pid("2")))
    await ward.accept(oru(2, pid("1"), "O1", K="4"), oru(2, named("A"), "O2", K="4"))
    await ward.accept(adt("A28", 3, pid("3", "Ames^Anna^Marie")))
    await ward.accept(merge(4, named("Anna^Marie"), "3"))


async def test_an_unknown_family_name_warns_but_a_former_one_does_not(ward: Ward) -> None:
    await ward.accept(adt("A28", 1, pid()), adt("A08", 2, pid(name="Bell^Anna"), "V1"))
    assert await ward.send(oru(3, pid(), "O1", K="4")) == "AA hl7v2.former_details"
    assert await doubts(ward) == []
    assert await ward.send(oru(4, pid(name="Cole^Anna"), "O2", K="5")) == f"AA {OTHER_FAMILY}"
    assert await doubts(ward) == [OTHER_FAMILY]
    assert len(await ward.stored("Observation")) == 2


async def edit(ward: Ward, kind: str, elements: Any) -> None:
    path = f"/{kind}/{(await ward.stored(kind))[0]['id']}"
    edited = (await ward.harness.a.get(path)).document | elements
    reply = await ward.harness.a.put(path, {name: edited[name] for name in edited if edited[name]})
    assert reply.status == 200, reply.body


def verification(system: str, code: str) -> Any:
    return {"verificationStatus": coded(system, code), "clinicalStatus": None}


ALLERGY = ("AllergyIntolerance", PENICILLIN, f"{PENICILLIN}|||20200101")
REFUTED = {"verificationStatus": coded("allergyintolerance-verification", "refuted")}
DIAGNOSIS = ("Condition", EMBOLISM, f"{EMBOLISM}||20200101")


@pytest.mark.parametrize(
    ("kind", "repeated", "dated", "elements"),
    [
        (*ALLERGY, REFUTED),
        (*ALLERGY, verification("allergyintolerance-verification", "entered-in-error")),
        (*ALLERGY, {"clinicalStatus": coded("allergyintolerance-clinical", "resolved")}),
        (*DIAGNOSIS, verification("condition-ver-status", "refuted")),
    ],
)
async def test_undoing_a_refutation_warns_but_a_repeat_does_not(
    ward: Ward, kind: str, repeated: str, dated: str, elements: Any
) -> None:
    await ward.accept(adt("A01", 1, pid(), "V1", repeated))
    await edit(ward, kind, elements)
    refuted = await ward.stored(kind)
    await ward.accept(adt("A08", 2, pid(), "V1", repeated))
    assert (await ward.stored(kind), await doubts(ward)) == (refuted, [])
    await ward.accept(adt("A08", 3, pid(), "V1", dated))
    assert await ward.stored(kind) != refuted
    assert await doubts(ward) == [UNDONE]


async def test_a_sender_may_withdraw_and_report_again_without_a_warning(ward: Ward) -> None:
    def allergy(minute: int, action: str) -> bytes:
        return message("ADT^A60", minute, pid(), f"IAM|1|DA|PEN^Penicillin|||{action}")

    await ward.accept(allergy(1, "A"))
    await edit(ward, "AllergyIntolerance", REFUTED)
    await ward.accept(allergy(2, "D"), allergy(3, "A"))
    lists = enumerate((EMBOLISM, "DG1|1||J18^Pneumonia^I10", EMBOLISM), 4)
    await ward.accept(*(adt("A08", minute, pid(), "V1", diagnosis) for minute, diagnosis in lists))
    assert await doubts(ward) == []


def order(minute: int, control: str, drug: str = "", person: str = pid()) -> bytes:
    encoded = [f"RXE||{drug}^{drug}^RXNORM"] if drug else []
    return message("RDE^O11", minute, person, f"ORC|{control}|7", *encoded)


def report(minute: int, drawn: int, status: str, *results: str, department: str = "") -> bytes:
    obr = segment("OBR", f3="F1", f4="P", f7=at(drawn), f24=department, f25=status)
    return message("ORU^R01", minute, pid(), obr, *results)


def dose(minute: int, lot: str, action: str) -> bytes:
    rxa = segment("RXA", f3="20230201", f5="03^^CVX", f15=lot, f21=action)
    return message("VXU^V04", minute, pid(), rxa)


WARFARIN, APIXABAN = order(1, "NW", "warfarin"), order(2, "NW", "apixaban")
POTASSIUM = report(10, 1, "F", "OBX|1|NM|K||6.9||||||F")
KEPT: dict[str, Sequence[bytes]] = {
    "reused number": (WARFARIN, APIXABAN),
    "stop without a drug": (WARFARIN, order(3, "DC"), order(2, "NW", "metformin")),
    "change of the drug": (WARFARIN, order(3, "XO", "insulin"), order(2, "NW", "metformin")),
    "canceled at another time": (POTASSIUM, report(11, 2, "X")),
    "result canceled at another time": (POTASSIUM, report(11, 2, "X", "OBX|1|NM|K||||||||X")),
    "unknown dose": (dose(1, "L1", "A"), dose(2, "L2", "D")),
}


@pytest.mark.parametrize("case", KEPT)
async def test_the_chart_warns_whenever_both_are_kept(ward: Ward, case: str) -> None:
    *earlier, last = KEPT[case]
    await ward.accept(*earlier)
    assert await doubts(ward) == []
    assert "hl7v2.kept_both" in await ward.deliver(last)
    assert await doubts(ward) == ["hl7v2.kept_both"]


def film(minute: int, status: str, texts: str, *more: str) -> bytes:
    lines = (
        segment("OBX", f2="TX", f3="FILM", f4=str(number), f5=text, f11=status)
        for number, text in enumerate(texts.split(), 1)
    )
    return report(minute, 1, status, *lines, *more, department="HM")


PRELIMINARY, FINAL = film(10, "P", "a b c"), film(11, "F", "d", "OBX|2|ST|PLT||9|/nL|||||F")


async def texts(ward: Ward) -> dict[str, bool]:
    """Returns whether each result is marked as no longer listed, by its value."""
    results = await ward.stored("Observation")
    return {found["valueString"]: "No longer listed" in str(found.get("note")) for found in results}


@pytest.mark.parametrize("arrivals", [(PRELIMINARY, FINAL), (FINAL, PRELIMINARY)])
async def test_lines_that_a_final_omits_are_kept_with_a_note(
    ward: Ward, arrivals: tuple[bytes, bytes]
) -> None:
    anna, harness = await with_keys(ward), ward.harness
    assert [await ward.send(data) for data in arrivals] == ["AA", BOTH]
    assert await texts(ward) == {"d": False, "b": True, "c": True, "9": False}
    assert await doubts(ward) == ["hl7v2.kept_both"]
    await harness.grant(harness.wallet(anna))
    shared = await harness.b.get(f"/Observation?patient={anna.hex()}")
    assert shared.body.count(b"No longer listed") == 2

    await ward.accept(film(12, "C", "d e f"))
    assert await texts(ward) == dict.fromkeys("def9", False)


async def test_an_older_shorter_text_puts_nothing_in_doubt(ward: Ward) -> None:
    await ward.accept(film(11, "F", "a b c"), film(10, "P", "d"))
    assert (await texts(ward), await doubts(ward)) == (dict.fromkeys("abc", False), [])


async def test_a_resent_message_neither_opens_nor_reopens_an_entry(ward: Ward) -> None:
    doubtful = order(2, "NW", "apixaban", pid(name="Cole^Anna"))
    await ward.accept(WARFARIN)
    height = ward.blocks
    assert await ward.send(doubtful, LAB) == f"AA {OTHER_FAMILY} hl7v2.kept_both"
    assert ward.blocks == height + 2, "all reasons share one entry"
    (entry,) = await listed(ward)
    error = (await call(ward, "GET", f"/{entry}")).document["error"]
    assert "another family name" in error
    assert "another collection time or drug" in error

    await ward.send(doubtful, LAB)
    stays = {"is_closed": False, "code": OTHER_FAMILY, "warnings": []}
    assert (await retry(ward, entry)).document == stays
    assert (await listed(ward), len(await ward.stored("MedicationRequest"))) == ([entry], 2)
    assert (await call(ward, "POST", f"/{entry}/dismiss")).status == 200
    await ward.send(doubtful, LAB)
    assert await doubts(ward) == []
    await ward.restart(lose_database=True)
    assert (await ward.send(doubtful, LAB)).startswith("AA")
    assert entry not in await listed(ward)


async def test_a_rejected_message_has_no_entry_that_calls_it_stored(ward: Ward) -> None:
    await ward.accept(adt("A28", 1, pid()), adt("A28", 1, pid("2", "Ames^Berta")))
    await reject(ward, adt("A31", 2, named("Berta")))
    assert await listed(ward, "code") == ["patient.another_person"]


async def test_a_retry_that_stores_on_a_guess_leaves_one_entry_for_the_check(ward: Ward) -> None:
    await ward.accept(WARFARIN)
    await reject(ward, order(2, "NW", "apixaban", named("Nancy")))
    (anna,) = await ward.people("Patient")
    stored = {"is_closed": True, "code": "", "warnings": ["hl7v2.kept_both"]}
    assert (await retry(ward, *await listed(ward), anna)).document == stored
    assert await doubts(ward) == ["hl7v2.kept_both"]


async def test_an_entry_does_not_keep_what_was_erased(ward: Ward) -> None:
    anna = await with_keys(ward)
    await ward.accept(adt("A31", 1, pid(), "", PENICILLIN))
    (allergy,) = await ward.stored("AllergyIntolerance")
    await erase(ward.harness, anna, bytes.fromhex(allergy["id"]))
    await ward.harness.settled()
    assert await ward.send(adt("A31", 2, named("Nancy"), "", PENICILLIN)) == "AA hl7v2.erased"
    assert (await doubts(ward), await listed(ward, "content")) == (["hl7v2.erased"], ["erased"])


@pytest.mark.slow
async def test_a_flood_of_doubtful_messages_gives_one_warning_and_loses_nothing(ward: Ward) -> None:
    anna, count = await with_keys(ward), NAMED_MAX + 5
    await ward.accept(adt("A28", 1, pid("2", "Bell^Bo")))
    for number in range(count):
        result = oru(2, pid(name="Cole^Anna"), f"O{number}", K=number)
        assert await ward.send(result) == f"AA {OTHER_FAMILY}"
    reply = await ward.harness.a.get(f"/Observation?patient={anna.hex()}&_count={count}")
    resources = [entry["resource"] for entry in reply.document["entry"]]
    issues = [issue for resource in resources for issue in resource.get("issue", ())]
    assert sum("inbox-entry" in str(issue) for issue in issues) == 1
    values = {int(found["valueString"]) for found in resources if "valueString" in found}
    assert values == set(range(count))
    assert await listed(ward, "content") == ["kept"] * count
    (other,) = await ward.people("Patient") - {anna}
    assert await warned(ward, other) == []


async def send_sample(ward: Ward, path: Path) -> str:
    """Sends a file as a master that accepts the authorities of its patient numbers."""
    data = path.read_bytes()  # noqa: ASYNC240 - a small file
    numbers = [
        number
        for found in parse(data).all("PID", "MRG")
        for number in found.repetitions(3 if found.name == "PID" else 1)
    ]
    authorities = {number.component(4, 1) for number in numbers}
    return await ward.send(data, replace(ADT, numbers=dict.fromkeys(authorities, MRN)))


@pytest.mark.long
async def test_an_ordinary_day_warns_of_nothing(ward: Ward, hl7v2: Path) -> None:
    """One sample has an unsupported type, and one has the number of another sample's patient. Only
    MLLP would put those into the inbox."""
    own = [SAMPLES / "admission.hl7", SAMPLES / "inbox" / "robert.hl7"]
    paths = [*own, *sorted(hl7v2.glob("*/*.hl7"))]  # noqa: ASYNC240 - a small folder
    answers = {path.stem: await send_sample(ward, path) for path in paths}
    refused = {name for name, answer in answers.items() if not answer.startswith("AA")}
    assert refused == {"DFT-P03-01", "LRI_2.0-NG_CBC_Typ_Message"}
    assert await listed(ward, "code") == []
    for person in await ward.people("Patient"):
        assert await warned(ward, person) == []
