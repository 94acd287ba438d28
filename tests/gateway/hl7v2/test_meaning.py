"""What a message says is stored with its meaning, or its acknowledgment says what is not."""

import base64
import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from chain.exact_json import canonical
from gateway.hl7v2.acknowledgment import acknowledge
from gateway.hl7v2.message import Rejected, read_header
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import LAB, Ward, adt, merge, message, open_ward, oru, pid, with_keys
from tests.gateway.hl7v2.messages import (
    OBR,
    PDF,
    PID,
    RESULT,
    TXA,
    Store,
    converted,
    frame,
    segment,
    sender_of,
)


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def test_a_susceptibility_names_its_organism() -> None:
    def panel(parent: str, value: str, order: str = "F1") -> tuple[str, str]:
        obr = segment("OBR", f3=f"S{order}", f4="MIC", f26=parent, f29=f"^{order}")
        return obr, f"OBX|1|ST|MEM^Meropenem||{value}"

    data = frame(
        "ORU^R01",
        *("OBR|1||F1|CUL", "OBX|1|CE|ORG|1|EC^E. coli", "OBX|2|ST|ORG|2|Klebsiella"),
        *("OBR|2||F2|CUL", "OBX|1|ST|ORG|1|Proteus"),
        *(*panel("ORG&Organism^1", "S"), *panel("ORG^2", "R"), *panel("ORG^1", "I", "F2")),
        *(*panel("ORG^3^Serratia", "S"), *panel("ORG^2", "R", "F9")),
    )
    names = ["E. coli", "Klebsiella", "Proteus", "Serratia", "result ORG 2"]
    assert [(it["code"]["text"], it.get("focus")) for it in Store(data).all("Observation")[3:]] == [
        (f"Meropenem ({name})", [{"display": name}]) for name in names
    ]
    assert [each.place for each in converted(data).warnings] == ["OBR[7]-26"]


@pytest.mark.parametrize(
    ("segments", "expected"),
    [
        ((OBR, RESULT, "SPM|1|||CSF^Cerebrospinal fluid"), "Cerebrospinal fluid"),
        ((OBR, RESULT, "SPM|1|||^Swab||||^Ear|^Left"), "Swab, Ear, Left"),
        ((segment("OBR", f3="F1", f15="UR&Urine^^^&Bladder"), RESULT), "Urine, Bladder"),
        ((OBR, RESULT, "SPM|1|||^Serum", "SPM|2|||^Urine"), "Serum or Urine"),
    ],
)
def test_a_result_names_its_specimen(segments: tuple[str, ...], expected: str) -> None:
    store = Store(frame("ORU^R01", *segments))
    assert store.one("Observation")["specimen"] == {"display": expected}
    assert (
        " or ".join(it["display"] for it in store.one("DiagnosticReport")["specimen"]) == expected
    )


@pytest.mark.parametrize(
    ("sent", "unit"),
    [
        *((each, each) for each in ("K/MM^3", "10^3/MM^3", "mg/M^2/day", "s^-1", "10^12/L")),
        ("bpm^1/min", "1/min"),
        ("K/uL^10^3/uL", "10^3/uL"),
    ],
)
def test_a_unit_keeps_its_powers(sent: str, unit: str) -> None:
    result = Store(frame("ORU^R01", OBR, f"{RESULT}|{sent}")).one("Observation")
    assert result["valueQuantity"]["unit"] == unit


def test_the_offset_of_the_header_is_the_default() -> None:
    store = Store(frame("ORU^R01", f"{OBR}|||202403010600", RESULT, at="202403011000-0500"))
    assert store.one("Observation")["effectiveDateTime"] == "2024-03-01T06:00:00-05:00"


def test_windows_punctuation_is_decoded() -> None:
    data = frame("ORU^R01", OBR, "OBX|1|ST|K||Crohn").replace(b"|2.5", b"|2.5||||||8859/1")
    assert Store(data + b"\x92s").one("Observation")["valueString"] == "Crohn\u2019s"


async def test_results_are_found_by_category(ward: Ward) -> None:
    await with_keys(ward)
    for section in ("CH", "CT", "local"):
        await ward.accept(
            message("ORU^R01", 1, pid(), segment("OBR", f3=section, f24=section), RESULT)
        )
    await ward.send(oru(2, pid(), "O1", HR=60), replace(LAB, result_category="vital-signs"))
    await ward.harness.settled()
    searches = [f"Observation?category={it}" for it in ("laboratory", "imaging", "vital-signs")]
    for search in (*searches, "DiagnosticReport?category=LAB"):
        found = await ward.harness.a.get(f"/{search}&patient.identifier=1")
        assert found.document["total"] == 1, search


async def test_the_names_of_version_2_3_are_understood(ward: Ward) -> None:
    for each in (
        message("RDE^O01", 1, pid("1^^^^PT"), "ORC|NW|P1", "RXE||^Warfarin"),
        adt("A01", 2, pid("2"), "V1"),
        merge(3, pid("2"), "1", "A34"),
    ):
        await ward.accept(each.replace(b"|2.5", b"|2.3"))
    assert await ward.people("MedicationRequest") == await ward.people("Encounter")


async def test_the_reply_to_a_huge_file_says_how_to_store_it(ward: Ward) -> None:
    data = message("MDM^T02", 1, pid(), TXA, "OBX|1|ED|R||^AP^PDF^Base64^")
    reply = await ward.deliver(data + base64.b64encode(b"%PDF" + bytes(20 << 20)))
    assert reply.startswith("AE")
    assert "POST /fhir/R4/Binary" in reply


@pytest.mark.parametrize(
    ("place", "event", "segments"),
    [
        ("ORC-1", "RDE^O11", ["ORC|ZZ|P1|||A", "RXE||A"]),
        ("ORC-1", "RDE^O11", ["ORC|UX|P1", "RXE||A"]),
        ("ORC-5", "RDE^O11", ["ORC|SC|P1|||ZZ", "RXE||A"]),
        ("OBR-25", "ORU^R01", [segment("OBR", f3="F1", f25="ZZ")]),
        ("OBX-11", "ORU^R01", [OBR, f"{RESULT}||||||ZZ"]),
        ("OBX-11", "MDM^T02", [TXA, f"{PDF}||||||ZZ"]),
        ("TXA-19", "MDM^T02", [f"{TXA}|||||||ZZ", PDF]),
        ("RXA-20", "VXU^V04", [segment("RXA", f3="20240101", f5="V", f20="ZZ")]),
        ("RXA-21", "VXU^V04", [segment("RXA", f3="20240101", f5="V", f21="ZZ")]),
        ("IAM-6", "ADT^A60", ["IAM|1||P|||d"]),
        ("IAM-17", "ADT^A60", [segment("IAM", f3="P", f17="ZZ")]),
        ("DG1-21", "ADT^A31", [segment("DG1", f3="P", f21="ZZ")]),
    ],
)
def test_an_unknown_status_is_rejected(place: str, event: str, segments: list[str]) -> None:
    with pytest.raises(Rejected, match="send one of") as caught:
        converted(frame(event, *segments))
    assert (caught.value.code, caught.value.problem.place) == ("hl7v2.unknown_code", place)


def test_an_order_that_states_no_status_is_not_assumed_active() -> None:
    order = Store(frame("RDE^O11", "ORC|SC|P1", "RXE||A")).one("MedicationRequest")
    assert order["status"] == "unknown"


DRUG = "RXE|{}|M^Methotrexate|15||mg||^with food"
WEEKLY, OLD_WEEKLY = "TQ1|1||Q1W||||20190101|20190301", "^Q1W^^20190101^20190301"


@pytest.mark.parametrize(
    "segments",
    [
        ("ORC|NW|P1", DRUG.format(""), WEEKLY),
        ("ORC|NW|P1", WEEKLY, DRUG.format("")),
        ("ORC|NW|P1", DRUG.format(OLD_WEEKLY)),
        (f"ORC|NW|P1|||||{OLD_WEEKLY}", DRUG.format("")),
    ],
)
def test_an_order_has_its_frequency_and_its_end(segments: tuple[str, ...]) -> None:
    (dosage,) = Store(frame("RDE^O11", *segments)).one("MedicationRequest")["dosageInstruction"]
    assert canonical(dosage["timing"]["repeat"]) == (
        b'{"boundsPeriod":{"end":"2019-03-01","start":"2019-01-01"},'
        b'"frequency":1,"period":1,"periodUnit":"wk"}'
    )
    assert "text" not in dosage, "readers show the text instead of the dose"
    assert dosage["additionalInstruction"] == [{"text": "with food"}]


@pytest.mark.parametrize(
    ("duration", "end"),
    [("3^D&day", "2019-01-04"), ("W2", "2019-01-15"), ("3^M", ""), ("X3", ""), ("0^d", "")],
)
def test_a_course_ends_after_its_duration(duration: str, end: str) -> None:
    timing = segment("TQ1", f6=duration, f7="20190101")
    order = Store(frame("RDE^O11", "ORC|NW|P1", "RXE||A", timing)).one("MedicationRequest")
    assert order["dosageInstruction"][0]["timing"]["repeat"]["boundsPeriod"].get("end", "") == end


async def test_the_summary_shows_the_dose_and_the_end_of_an_order(ward: Ward) -> None:
    await with_keys(ward)
    ended = ("ORC|NW|P2", "RXE||^Enoxaparin", WEEKLY)
    await ward.accept(message("RDE^O11", 1, pid(), "ORC|NW|P1", DRUG.format("^Q1W"), *ended))
    await ward.harness.settled()
    (patient,) = await ward.stored("Patient")
    summary = await ward.harness.a.get(f"/Patient/{patient['id']}/$summary")
    narrative = str(summary.document["entry"][0])
    assert re.search("15 mg.*once a week.*with food", narrative)
    assert "until 2019-03-01</td><td>ended" in narrative


@pytest.mark.parametrize(
    ("kind", "element", "system", "code"),
    [
        ("AllergyIntolerance", "verificationStatus", "allergyintolerance-verification", "refuted"),
        ("AllergyIntolerance", "clinicalStatus", "allergyintolerance-clinical", "resolved"),
        ("Condition", "verificationStatus", "condition-ver-status", "refuted"),
    ],
)
async def test_only_new_information_brings_back_what_staff_have_ended(
    ward: Ward, kind: str, element: str, system: str, code: str
) -> None:
    def update(minute: int, *segments: str) -> bytes:
        """Returns a message whose event follows the staff's edit."""
        return adt("A08", minute, pid(), "V1", *segments).replace(b"|2023", b"|2093")

    patient, listed = await with_keys(ward), ("AL1|1|DA|^Penicillin|MI|Rash", "DG1|1||J45^^I10")
    await ward.accept(adt("A01", 1, pid(), "V1", *listed))
    hospital, (stored,) = ward.harness.a, await ward.stored(kind)
    path = f"/{kind}/{stored['id']}"
    status = {"system": f"http://terminology.hl7.org/CodeSystem/{system}", "code": code}
    edited = (await hospital.get(path)).document | {element: {"coding": [status]}}
    edited.pop("reaction", None)
    assert (await hospital.put(path, edited)).status == 200
    ended = await ward.stored(kind)
    await ward.accept(update(2, *listed), update(3, "AL1|1||^Penicillin"))
    assert await ward.stored(kind) == ended
    await ward.accept(update(4, "AL1|1|DA|^Penicillin|SV|Anaphylaxis", f"{listed[1]}|||F"))
    await ward.harness.settled()
    summary = (await hospital.get(f"/Patient/{patient.hex()}/$summary")).body.decode()
    assert [each in summary for each in ("Anaphylaxis", "J45", code)] == [True, True, False]


async def test_the_summary_omits_no_known_allergies_once_it_has_ended(ward: Ward) -> None:
    path = f"/Patient/{(await with_keys(ward)).hex()}/$summary"
    names = ("No known allergies", "Penicillin")
    for minute, name in enumerate(names):
        await ward.accept(adt("A08", minute, pid(), "V1", f"AL1|1||^{name}"))
        await ward.harness.settled()
        summary = (await ward.harness.a.get(path)).body.decode()
        assert [each for each in names if each in summary] == [name]


async def test_a_list_ends_no_known_allergies_but_never_an_allergy(ward: Ward) -> None:
    none, drug, food = "|^No known allergies", "DA|^Penicillin", "FA|^Kiwi"
    stories: list[tuple[dict[int, list[str]], set[str]]] = [
        ({1: [none], 2: [drug]}, {"Penicillin"}),
        ({2: [drug], 1: [none]}, {"Penicillin"}),
        ({1: [drug], 2: [none], 3: [food]}, {"Penicillin", "Kiwi"}),
        ({1: [none], 2: []}, {"No known allergies"}),
        ({1: ["|^NKDA"], 2: [food]}, {"Kiwi"}),
        ({2: ["|^NKDA", food], 1: [food]}, {"NKDA", "Kiwi"}),
    ]
    seen: set[str] = set()
    for number, (lists, expected) in enumerate(stories):
        person = pid(str(number), born=f"195{number}0101")
        for minute, allergens in lists.items():
            listed = (f"AL1|1|{each}" for each in allergens)
            await ward.accept(adt("A08", minute, person, f"V{number}", *listed))
        new = [it for it in await ward.stored("AllergyIntolerance") if it["id"] not in seen]
        seen |= {it["id"] for it in new}
        active = [it for it in new if it["clinicalStatus"]["coding"][0]["code"] == "active"]
        assert {it["code"]["text"] for it in active} == expected, lists


def test_the_reply_names_all_that_is_not_mapped() -> None:
    local = [f"Z{each:02}" for each in range(12)]
    others = ("PR1|1||^Splenectomy", "NK1|1|Doe", *(f"{each}|1" for each in local))
    data = frame("ORU^R01", "NTE|1||Fasting", *others, "AL1|1||P", OBR, RESULT)
    reply = acknowledge(read_header(data), "AA", converted(data).warnings, 0).decode()
    assert ", ".join(("NTE-3", "PR1", "NK1", *local, "AL1-3")) in reply


@pytest.mark.parametrize(
    ("event", "drug", "places"),
    [
        ("RAS^O17", segment("RXA", f5="7", f15="L1"), ["MSH-9"]),
        ("RAS^O17", segment("RXA", f5="7", f25="09521141012345"), ["MSH-9"]),
        ("RAS^O17", segment("RXA", f5="7", f20="RE"), ["MSH-9"]),
        ("RAS^O17", segment("RXA", f5="7"), ["MSH-9", "RXA-15"]),
        ("RDS^O13", segment("RXD", f2="7", f18="L1"), ["MSH-9"]),
        ("RDS^O13", segment("RXD", f2="7", f18='""'), ["MSH-9", "RXD-18"]),
    ],
)
def test_the_reply_says_that_doses_are_left_out(event: str, drug: str, places: list[str]) -> None:
    warnings = converted(frame(event, drug)).warnings
    assert [each.place for each in warnings if each.code == "hl7v2.left_out"] == places


@pytest.mark.parametrize(
    ("value", "status", "is_warned"),
    [("L2", "F", False), ("L1", "W", False), ("L2", "C", True), ("", "D", True)],
)
def test_the_reply_says_that_an_earlier_lot_stays(
    value: str, status: str, *, is_warned: bool
) -> None:
    sent = frame("ADT^A08", f"OBX|1|ST|30959-1^^LN||{value}||||||{status}")
    codes = [each.code for each in converted(sent).warnings if each.place == "OBX-11"]
    assert codes == ["hl7v2.left_out"] * is_warned


def patient_with(**fields: str) -> bytes:
    known = {"f3": "7^^^HOSP^MR", "f5": "Doe^Ann", "f7": "19800101"}
    return frame("ADT^A31", pid=segment("PID", **known | fields))


def test_a_language_is_stored_until_it_is_deleted() -> None:
    assert converted(patient_with(f15="es^Spanish")).warnings == ()
    store = Store(patient_with(f15="es^Spanish"), patient_with())
    spanish = {"coding": [{"code": "es", "display": "Spanish"}], "text": "Spanish"}
    assert store.one("Patient")["communication"] == [{"language": spanish}]
    store.send(patient_with(f15='""'))
    assert "communication" not in store.one("Patient")


@pytest.mark.parametrize("position", [2, 4, 6, 9, 10, 12, *range(17, 25), 26, 27, 28, 32, 40])
def test_a_dropped_field_of_a_patient_is_named(position: int) -> None:
    (warning,) = converted(patient_with(**{f"f{position}": "X"})).warnings
    assert (warning.code, f" PID-{position};" in warning.text) == ("hl7v2.unmapped", True)


def test_fields_of_a_patient_that_are_used_are_not_named() -> None:
    assert converted(patient_with(f1="1", f29="20240101", f30="Y", f31="Y")).warnings == ()
    assert converted(frame("ADT^A01", pid=f"{PID}{'|' * 10}ACCOUNT")).warnings == ()


def test_the_character_set_unicode_is_utf_8() -> None:
    data = patient_with(f5="Müller^Jürgen").replace(b"|2.5", b"|2.5||||||UNICODE")
    assert Store(data).one("Patient")["name"][0]["family"] == "Müller"


CLINICAL = {
    "AL1": (3, 5),
    "DG1": (3, 4),
    "IAM": (3, 5, 9),
    "NTE": (3,),
    "OBR": (4, 13, 15, 31),
    "OBX": (3, 5, 6, 7, 8, 17, 20),
    "ORC": (16,),
    "PV2": (3, 12),
    "RXA": (5, 7, 15, 17, 18),
    "RXC": (2, 3, 4, 5, 6),
    "RXE": (2, 3, 4, 5, 6, 7, 10, 21, 23, 24, 25, 26, 27),
    "RXR": (1, 2, 3, 4),
    "SPM": (4, 7, 8, 14),
    "TQ1": (2, 3, 4, 6, 10, 11, 13),
    "TXA": (2,),
}
"""The fields with clinical values. In a segment that is not listed, every field counts."""
ADMINISTRATIVE = ("MSH", "SFT", "EVN", "PID", "PD1", "MRG", "ARV", "PV1")


def words_in(value: Any) -> set[str]:
    if isinstance(value, dict | list):
        return set().union(*map(words_in, value.values() if isinstance(value, dict) else value))
    text = value if isinstance(value, str) else canonical(value).decode()
    return set(re.findall(r"[\w.%]+", re.sub(r"\\(\.br|\w)\\", " ", text).replace("-", "")))


def test_each_clinical_value_of_a_sample_is_stored_or_named_in_a_warning(hl7v2: Path) -> None:
    files = [each for each in hl7v2.glob("*/*.hl7") if not each.name.startswith("DFT")]
    assert len(files) == 25
    lost = []
    for file in files:
        data = file.read_bytes()
        store = Store(data, sender=sender_of(data))
        texts = [base64.b64decode(each["data"]).decode() for each in store.all("Binary")]
        kept = words_in([store.resources, texts])
        reply = acknowledge(read_header(data), "AA", converted(data, store.sender).warnings, 0)
        named = {*ADMINISTRATIVE, *re.findall(r"(?<= )\w{3}(?:-\d+)?(?=[,;])", reply.decode())}
        for line in data.decode("utf-8-sig").splitlines():
            name, *fields = line.split("|")
            for position, field in enumerate(fields, 1):
                place = f"{name}-{position}"
                if position in CLINICAL.get(name, [position]) and not {name, place} & named:
                    for value in field.split("~"):
                        code_or_text = list(
                            filter(None, map(words_in, re.split("[&^]", value.lstrip("&"))[:2]))
                        )
                        if code_or_text and not any(each <= kept for each in code_or_text):
                            lost.append((file.name, place, value))
    assert lost == []
