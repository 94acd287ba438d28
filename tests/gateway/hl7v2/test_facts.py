"""A message changes only the fact that it is about, however that fact arrived."""

from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import LAB, Ward, adt, at, message, open_ward, pid, with_keys

UNCLEAR = "AE hl7v2.unclear_target"
BOTH = "AA hl7v2.kept_both"
RXNORM = "http://www.nlm.nih.gov/research/umls/rxnorm"


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def obr(hour: int = 0, status: str = "F", numbers: str = "|F1") -> str:
    return f"OBR|1|{numbers}|P^^LN|||{at(60 * hour) if hour else ''}{'|' * 18}{status}"


def obx(value: str, hour: int = 0, status: str = "F") -> str:
    return f"OBX|1|ST|K^^LN||{value}||||||{status}|||{at(60 * hour) if hour else ''}"


def twin(value: str, status: str = "F") -> str:
    """Returns a result whose unit shows that it is no line of a text."""
    return f"OBX|1|ST|K^^LN||{value}|mmol/L|||||{status}"


def lot(hour: int, value: str, status: str = "F") -> bytes:
    return report(hour, obr(8), obx(value, 0, status).replace("K^^LN", "30959-1^^LN"))


def report(hour: int, *segments: str, person: str = pid()) -> bytes:
    return message("ORU^R01", 60 * hour, person, *segments)


def order(minute: int, control: str, drug: str = "", system: str = "RXNORM") -> bytes:
    encoded = [f"RXE||{drug}^{drug}^{system}"] if drug else []
    return message("RDE^O11", minute, pid(), f"ORC|{control}|7", *encoded)


async def chart(ward: Ward) -> str:
    """Returns each value or drug, followed by its status unless that is final or active."""
    found = (
        f"{it.get('valueString') or it.get('medicationCodeableConcept', {}).get('text', '')}"
        + ("" if it["status"] in ("final", "active") else f":{it['status']}")
        for it in await ward.stored("Observation", "MedicationRequest")
    )
    return " ".join(sorted(found))


CURVE = report(11, obr(8), obx("a", 8), obx("b", 9), obx("c", 10))
SINGLE = report(11, obr(8), obx("a"))
TIMED = report(11, obr(8), obx("a", 9))
RETIMED = report(12, obr(8), obx("d", 10, "C"))
TWINS = report(11, obr(8), twin("a"), twin("b"))
DRAWS = [report(it + 1, obr(it, numbers="P1|"), obx(f"k{it}")) for it in (1, 3, 5)]
REUSED = [order(1, "NW", "a"), order(2, "NW", "b")]
CHANGED = [REUSED[0], order(2, "XO", "b")]
CASES: dict[str, tuple[Any, ...]] = {
    "standing order": (DRAWS, "k1 k3 k5"),
    "monitor": ([report(it, obr(1), obx(f"r{it}", it)) for it in (1, 3, 2)], "r1 r2 r3"),
    "one of three": ([CURVE, report(12, obr(8), obx("d", 10, "C"))], "a b d:corrected"),
    "none of three": ([CURVE, report(12, obr(8), obx("d", 7, "C"))], UNCLEAR),
    "only result, corrected": ([TIMED, RETIMED], "d:corrected"),
    "only result, withdrawn": (
        [TIMED, report(12, obr(8), obx("a", 10, "W"))],
        "a:entered-in-error",
    ),
    "only result, corrected first": ([RETIMED, TIMED], UNCLEAR),
    "only result, repeated": ([TIMED, RETIMED, TIMED + b"|"], "d:corrected"),
    "only result, next reading": ([RETIMED, report(13, obr(8), obx("e", 11))], "d:corrected e"),
    "only result, next one failed": (
        [TIMED, report(12, obr(8), obx("b", 10, "X"))],
        "a b:cancelled",
        BOTH,
    ),
    "only omitted result": (
        [CURVE, report(12, obr(8), obx("a", 8), obx("b", 9), obx("d", 7, "C"))],
        UNCLEAR,
    ),
    "another draw of a standing order": (
        [DRAWS[0], report(9, obr(3, "C", "P1|"), obx("d", 0, "C"))],
        "d:corrected k1",
        BOTH,
    ),
    "report's time, three results": ([CURVE, report(12, obr(8), obx("d", 0, "C"))], UNCLEAR),
    "report's time, one result": (
        [report(11, obr(8), obx("a", 9)), report(12, obr(8), obx("d", 0, "C"))],
        "d:corrected",
    ),
    "report's time, unlisted reading": (
        [
            report(9, obr(8), obx("a"), *(f"OBX|1|ST|T{it}||x" for it in range(50))),
            report(10, obr(8), obx("b", 9)),
            report(12, obr(8), obx("d", 0, "C")),
        ],
        UNCLEAR,
    ),
    "any time": ([CURVE, report(12, obr(), obx("d", 0, "C"))], UNCLEAR),
    "one twin": ([TWINS, report(12, obr(8), twin("d", "C"))], UNCLEAR),
    "both twins": ([TWINS, report(12, obr(8), twin("a"), twin("d", "C"))], "a d:corrected"),
    "new time": ([SINGLE, report(12, obr(9), obx("d", 0, "C"))], "d:corrected"),
    "overtaking correction": (
        [SINGLE, report(13, obr(9), obx("d", 0, "C")), report(12, obr(9), obx("b"))],
        UNCLEAR,
    ),
    "overtaking withdrawal": (
        [SINGLE, report(13, obr(8), obx("b", 9, "W")), report(12, obr(8), obx("b", 9))],
        UNCLEAR,
    ),
    "untimed correction": ([DRAWS[0], report(9, obr(0, "C", "P1|"), obx("d", 0, "C"))], UNCLEAR),
    "two for one": (
        [report(11, obr(), obx("a")), report(12, obr(), obx("d", 6, "C"), obx("e", 7, "C"))],
        UNCLEAR,
    ),
    "correction of the only final": (
        [
            report(9, obr(8, "P"), obx("a", 8, "P")),
            report(11, obr(8), obx("b", 10)),
            report(12, obr(8), obx("d", 11, "C")),
        ],
        "a:preliminary d:corrected",
    ),
    "final at another time": (
        [report(9, obr(8, "P"), obx("a", 8, "P")), report(11, obr(8), obx("b", 10))],
        "a:preliminary b",
    ),
    "pending": ([report(7, obr(0, "I"), obx("", 0, "I")), SINGLE], "a"),
    "pending, late": ([SINGLE, report(7, obr(0, "I"), obx("", 0, "I"))], "a"),
    "next is pending": ([SINGLE, report(12, obr(0, "I"), obx("", 0, "I"))], ":registered a"),
    "canceled draw": ([*DRAWS, report(9, obr(3, "X", "P1|"))], "k1 k3:cancelled k5"),
    "missed draw": ([SINGLE, report(12, obr(9, "X"))], "a", BOTH),
    "any draw": ([*DRAWS, report(9, obr(0, "X", "P1|"))], UNCLEAR),
    "untimed draws": ([report(it, obr(numbers="P1|"), obx(f"k{it}")) for it in (1, 2)], UNCLEAR),
    "second lot": ([lot(11, "L1"), lot(12, "L2")], UNCLEAR),
    "second lot, late": ([lot(12, "L2"), lot(11, "L1")], UNCLEAR),
    "added lot": ([lot(11, "L1"), lot(12, "L1,L2")], "L1,L2"),
    "added lot, late": ([lot(12, "L1,L2"), lot(11, "L1")], "L1,L2"),
    "corrected lot": ([lot(11, "L1"), lot(12, "L2", "C"), lot(11, "L1")], "L2:corrected"),
    "second lot, no status": ([lot(11, "L1", ""), lot(12, "L2", "")], UNCLEAR),
    "second lot, preliminary": ([lot(11, "L1", "P"), lot(12, "L2", "P")], UNCLEAR),
    "final lot": ([lot(11, "L1", "P"), lot(12, "L2")], "L2"),
    "lot supplied": ([lot(11, "pending"), lot(12, "L2")], "L2"),
    "reused number": ([*REUSED, order(3, "DC", "a")], "a:stopped b"),
    "either drug": ([*REUSED, order(3, "DC")], UNCLEAR),
    "other drug": ([REUSED[0], order(3, "DC", "b")], UNCLEAR),
    "other drug, other codes": (
        [order(1, "NW", "Insulin glargine"), order(2, "DC", "Insulin lispro", "NDC")],
        UNCLEAR,
    ),
    "same drug, other codes": (
        [order(1, "NW", "Metformin ER"), order(2, "DC", "METFORMIN ER", "NDC")],
        "METFORMIN ER:stopped",
    ),
    "stopped first": ([order(3, "DC"), REUSED[0], order(4, "NW", "b")], "a:stopped b", BOTH),
    "stopped before reuse": ([order(1, "DC"), REUSED[1]], "Unnamed:stopped b", BOTH),
    "held first": ([order(3, "HD"), REUSED[0], order(2, "RL")], "a:on-hold"),
    "changed drug": ([*CHANGED, order(3, "DC")], "b:stopped"),
    "changed first": (CHANGED[::-1], UNCLEAR),
    "changed and stopped first": ([order(3, "DC", "b"), REUSED[0]], UNCLEAR),
    "changed, then repeated": ([*CHANGED, REUSED[0] + b"|"], "b"),
    "former drug stopped": ([*CHANGED, order(3, "DC", "a")], UNCLEAR),
    "former drug ordered": ([*CHANGED, order(3, "NW", "a")], UNCLEAR),
    "reused, in reverse": ([order(3, "DC", "b"), *REUSED[::-1]], "a b:stopped", BOTH),
}


@pytest.mark.parametrize("case", CASES)
async def test_message_finds_its_target_or_changes_nothing(ward: Ward, case: str) -> None:
    (*earlier, last), expected, *warned = CASES[case]
    for each in earlier:
        assert await ward.send(each) in ("AA", BOTH)
    answer = BOTH if warned else "AA"
    outcome = (UNCLEAR, await chart(ward)) if expected == UNCLEAR else (answer, expected)
    assert (await ward.send(last), await chart(ward)) == outcome


async def test_correction_inherits_nothing(ward: Ward) -> None:
    first = report(9, obr(8), "OBX|1|NM|GLU||99|mg/dL|70-110|N|||F|||||7^Lee", "NTE|1||Hemolyzed")
    await ward.accept(first, report(10, obr(), "OBX|1|NM|GLU||5.5|mmol/L|||||C"))
    (result,) = await ward.stored("Observation")
    assert not result.keys() & {"referenceRange", "note", "interpretation", "performer"}
    assert result["valueQuantity"] == {"value": 5.5, "unit": "mmol/L"}
    assert "T08:00" in result["effectiveDateTime"]
    assert len(await ward.stored("DiagnosticReport")) == 1


@pytest.mark.parametrize("status", "XC")
async def test_withdrawn_result_is_filed_for_the_right_patient(ward: Ward, status: str) -> None:
    right = report(13, obr(8), obx("a"), person=pid("2", "Bell^Bo"))
    await ward.accept(SINGLE)
    assert await ward.send(right) == "AE hl7v2.key_of_another_patient"
    await ward.accept(report(12, obr(8, status), obx("a", 0, "W")), right)
    await ward.accept(SINGLE + b"|")
    assert await ward.not_applied() == 1
    assert (await chart(ward), len(await ward.people("Observation"))) == ("a a:entered-in-error", 2)


async def test_another_sender_stops_an_order(ward: Ward) -> None:
    await ward.accept(order(1, "NW", "a") + b"|5||mg")
    assert await ward.send(order(2, "DC"), replace(LAB, name="pharmacy")) == "AA"
    assert await chart(ward) == "a:stopped"
    assert "dosageInstruction" in (await ward.stored("MedicationRequest"))[0]


def coded(system: str, code: str) -> Any:
    return {"coding": [{"system": system, "code": code}]}


NUMBER = {"system": "urn:example:numbers", "value": "7"}
WRITTEN: dict[str, tuple[Any, bytes, str]] = {
    "MedicationRequest": (
        {"status": "active", "intent": "order", "medicationReference": {"display": "Warfarin"}},
        order(1, "DC"),
        "stopped",
    ),
    "Observation": (
        {
            "status": "final",
            "code": coded("http://loinc.org", "K"),
            "effectivePeriod": {"start": "2023-03-01", "end": "2023-03-01"},
        },
        report(9, obr(8, numbers="7|F1"), obx("", 0, "W")),
        "entered-in-error",
    ),
    "Encounter": (
        {"status": "in-progress", "class": {"code": "IMP"}},
        adt("A03", 1, pid(), "7"),
        "finished",
    ),
    "DocumentReference": (
        {"status": "current", "content": [{"attachment": {"title": "Letter"}}]},
        message("MDM^T11", 1, pid(), f"TXA|1|DS{'|' * 10}7"),
        "entered-in-error",
    ),
    "Immunization": (
        {
            "status": "completed",
            "vaccineCode": coded("http://hl7.org/fhir/sid/cvx", "03"),
            "occurrenceDateTime": "2023-02-01T12:00:00Z",
        },
        message("VXU^V04", 1, pid(), f"RXA|0|1|20230201||03^^CVX{'|' * 16}D"),
        "entered-in-error",
    ),
    "AllergyIntolerance": (
        {
            "code": coded(RXNORM, "7980"),
            "clinicalStatus": coded(
                "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical", "active"
            ),
        },
        message("ADT^A60", 1, pid(), "IAM|1|DA|7980^^RXNORM|||D"),
        "entered-in-error",
    ),
}


@pytest.mark.parametrize("kind", WRITTEN)
async def test_message_updates_what_a_fhir_client_wrote(ward: Ward, kind: str) -> None:
    elements, sent, status = WRITTEN[kind]
    link = "patient" if kind in ("Immunization", "AllergyIntolerance") else "subject"
    resource = {"resourceType": kind, "identifier": [NUMBER], **elements}
    resource[link] = {"reference": f"Patient/{(await with_keys(ward)).hex()}"}
    reply = await ward.harness.a.post(f"/{kind}", resource)
    assert reply.status == 201, reply.body
    await ward.accept(sent)
    (stored,) = await ward.stored(kind)
    assert status in str(stored.get("status") or stored["verificationStatus"])
    assert NUMBER in stored["identifier"]


@pytest.mark.long
async def test_monitor_keeps_every_reading_of_one_order(ward: Ward) -> None:
    readings = [
        f"OBX|1|NM|HR||{it}||||||F|||2023020100{it // 60:02}{it % 60:02}" for it in range(1_560)
    ]
    await ward.accept(*(report(1, obr(), *readings[it : it + 120]) for it in range(0, 1_560, 120)))
    await ward.accept(report(2, obr(), readings[0].replace("|F|", "|C|")))
    stored = await ward.stored("Observation")
    assert sorted(each["valueQuantity"]["value"] for each in stored) == list(range(1_560))


@pytest.mark.parametrize("controls", ["XO HD", "HD XO", "DC XO", "HD XO RL", "XO HD XO"])
async def test_changes_of_an_order_arrive_in_any_sequence(ward: Ward, controls: str) -> None:
    """A change (XO) has a dose but no status, and the other controls have only a status."""
    sent = list(enumerate(controls.split(), 2))
    dose = max(minute for minute, control in sent if control == "XO")
    status = {"HD": "on-hold", "DC": "stopped", "RL": "active"}[
        controls.replace("XO", "").split()[-1]
    ]
    for number, sequence in enumerate(permutations(sent)):
        for minute, control in ((1, "NW"), *sequence, sequence[-1]):
            encoded = [f"RXE||a^a^RXNORM|{minute}||mg"] if control in ("NW", "XO") else []
            raw = message("RDE^O11", minute, pid(), f"ORC|{control}|{number}", *encoded)
            assert await ward.send(raw) == "AA"
        assert [
            (it["status"], it["dosageInstruction"][0]["doseAndRate"][0]["doseQuantity"]["value"])
            for it in await ward.stored("MedicationRequest")
        ] == [(status, dose)] * (number + 1), sequence
