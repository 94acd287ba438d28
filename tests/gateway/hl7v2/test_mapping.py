"""Tests the HL7 v2 parser and the mapping to FHIR, which are pure functions."""

import base64
import re
import tracemalloc
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from chain.exact_json import Number, canonical
from client.labels import is_labeled
from gateway.fhir.goods import goods_used
from gateway.hl7v2.conversion import MERGES
from gateway.hl7v2.message import Rejected, read_header
from gateway.hl7v2.resources import Conversion
from node.operator.hl7_senders import NEVER_IGNORED
from tests.gateway.hl7v2.messages import (
    MRN,
    OBR,
    PDF,
    PID,
    RESULT,
    SENDER,
    TXA,
    Store,
    converted,
    frame,
    segment,
    sender_of,
)
from tests.support.randomness import rng


@pytest.fixture(scope="module")
def real(hl7v2: Path) -> dict[str, bytes]:
    files = sorted(hl7v2.glob("*/*.hl7"))
    return {each.stem: each.read_bytes() for each in files}


def test_every_sample_converts_keeps_its_values_and_changes_nothing_when_repeated(
    real: dict[str, bytes],
) -> None:
    assert len(real) == 26
    for name, data in real.items():
        store = Store(sender=sender_of(data))
        if name.startswith("DFT"):
            with pytest.raises(Rejected) as caught:
                store.send(data)
            assert caught.value.kind.acknowledgment == "AR"
            continue
        assert "Patient" in store.send(data)
        assert store.send(data) == []
        texts = [base64.b64decode(each["data"]).decode() for each in store.all("Binary")]
        values = [
            value
            for each in store.all("Observation")
            for element, value in each.items()
            if element.startswith("value")
        ]
        texts += [each if isinstance(each, str) else canonical(each).decode() for each in values]
        found = "\n".join(texts)
        for kind, raw in re.findall(r"OBX\|\d*\|(\w*)\|[^|]*\|[^|]*\|([^|\r\n]*)", data.decode()):
            sent = raw.split("^")[:2] if kind in {"CE", "CWE", "SN"} else raw.split("\\.br\\")
            if kind == "DT":
                sent = [f"{raw[:4]}-{raw[4:6]}-{raw[6:]}"]
            assert all(each in found for each in sent), (name, raw)


def test_a_preliminary_and_a_final_report_end_alike_in_any_order(real: dict[str, bytes]) -> None:
    first, final = real["LAB-ORU-1"], real["LAB-ORU-2"]
    one = Store(first, final, first, sender=sender_of(first))
    other = Store(final, first, final, sender=sender_of(first))
    assert [each["status"] for each in one.all("Observation")].count("final") == 10
    assert len(one.all("DiagnosticReport")) == 2
    for name, resource in one.resources.items():
        assert resource | {"extension": 0} == other.resources[name] | {"extension": 0}


def amount(text: str) -> dict[str, Any]:
    return {"value": Number(text)}


@pytest.mark.parametrize(
    ("kind", "sent", "expected"),
    [
        ("NM", "4.10", amount("4.10")),
        ("NM", "+007.50", amount("7.50")),
        ("NM", "-.5", amount("-0.5")),
        ("NM", "0", amount("0")),
        ("SN", "<=^0.10", amount("0.10") | {"comparator": "<="}),
        ("SN", "^1^-^2.0", {"low": amount("1"), "high": amount("2.0")}),
        ("SN", "^1^:^128", {"numerator": amount("1"), "denominator": amount("128")}),
        ("DTM", "202407011200", "2024-07-01T12:00:00+02:00"),
        ("TX", "a\\F\\b\\.br\\ c~d\\X41\\\\E\\F\\E\\", "a|b\n c\ndA\\F\\"),
        *(("NM", each, each) for each in ("1,5", "1e3", "<5,1", "1~2", "1^2", ".", "٣", "9" * 70)),
        *(("SN", each, each) for each in ("<>^x", "^2^+^1", "^2^-^1", ">^1^-^8", "^1^-^2^3")),
        *(("DT", each, each) for each in ("20240230", "2024010125", "20240101^x")),
        *(
            ("ST", each, each)
            for each in ("1\\2 tablet", "head & neck^", "~5", "\\.sp99999999\\", "\\X00\\", "a\nb")
        ),
        ("ED", "^AP^PDF^Base64^no!", "^AP^PDF^Base64^no!"),
    ],
)
def test_a_value_is_never_changed(kind: str, sent: str, expected: object) -> None:
    result = Store(frame("ORU^R01", OBR, f"OBX|1|{kind}|K||{sent}|")).one("Observation")
    assert [value for name, value in result.items() if name.startswith("value")] == [expected]


def test_results_are_updated_by_key_and_stay_listed() -> None:
    sodium, potassium = "OBX|1|NM|NA||140|mmol/L||H|||P", "OBX|2|NM|K||4.0"
    store = Store(frame("ORU^R01", OBR, sodium, potassium, "OBX|3|TX|T||a", "OBX|4|TX|T|| b"))
    store.send(frame("ORU^R01", OBR, "OBX|9|NM|NA||lysed|mmol/L|||||C", at="20240301110000"))
    store.send(frame("ORU^R01", OBR, sodium, "OBX|2|NM|CL||99", at="20240301090000"))
    first, _, text, _ = store.all("Observation")
    assert (first["valueString"], first["status"]) == ("lysed", "corrected")
    assert first["note"] == [{"text": "Unit: mmol/L"}]
    assert not {"valueQuantity", "interpretation"} & first.keys()
    assert text["valueString"] == "a\n b"
    assert len(store.one("DiagnosticReport")["result"]) == 4


def test_a_new_value_does_not_inherit_the_unit_of_a_text() -> None:
    sent = (frame("ORU^R01", OBR, f"OBX|1|NM|GLU||{each}") for each in ("high|mmol/L", "540|mg/dL"))
    assert "note" not in Store(*sent).one("Observation")


def test_a_deleted_value_takes_its_flag_along() -> None:
    sent = (frame("ORU^R01", OBR, f"OBX|1|NM|NA||{each}") for each in ("160|||H", '""'))
    assert not {"valueQuantity", "interpretation"} & Store(*sent).one("Observation").keys()


@pytest.mark.parametrize(
    ("stored_at", "sent_at", "is_applied"),
    [
        ("20240301100000", "20240301095959", False),
        ("20240301100000+0000", "20240301103000", False),
        ("20240301100030", "202403011000", True),
        ("20240301100000", "20240301", True),
        ("20241027025000", "20241027021000", True),  # The clocks went back in between.
        ("20241027031000", "20241027025000", False),
    ],
)
def test_only_a_message_that_is_surely_older_is_skipped(
    stored_at: str, sent_at: str, is_applied: bool
) -> None:
    store = Store(frame("ORU^R01", OBR, "OBX|1|NM|K||1", at=stored_at))
    assert bool(store.send(frame("ORU^R01", OBR, "OBX|1|NM|K||2", at=sent_at))) == is_applied


@pytest.mark.parametrize("final", "FC")
@pytest.mark.parametrize(
    ("final_at", "preliminary_at", "is_applied"),
    [
        ("", "", False),
        ("20240301090000", "", False),
        ("20240301090000", "20240301090000", False),
        ("20240301090000", "20240301", False),
        ("20240301090000", "20240301110000", True),
    ],
)
def test_only_a_later_event_makes_a_final_status_preliminary(
    final: str, final_at: str, preliminary_at: str, is_applied: bool
) -> None:
    def report(status: str, event: str, sent: str) -> bytes:
        obr = segment("OBR", f3="F1", f22=event, f25=status)
        return frame("ORU^R01", obr, f"OBX|1|ST|K||{status}||||||{status}", at=sent)

    def document(status: str, event: str, sent: str) -> bytes:
        return frame("MDM^T02", f"EVN||{event}", f"{TXA}|||||{status}", PDF, at=sent)

    for build, first, second, count in ((report, final, "P", 2), (document, "AU", "PA", 1)):
        store = Store(build(first, final_at, "20240301100000"))
        written = store.send(build(second, preliminary_at, "20240301110000"))
        assert len(written) == (count if is_applied else 0)


@pytest.mark.parametrize("event", ["", "20240301090000"])
@pytest.mark.parametrize("statuses", ["PF", "FC"])
def test_status_decides_between_messages_about_one_event(event: str, statuses: str) -> None:
    def report(status: str, sent: str) -> bytes:
        obr = segment("OBR", f3="F1", f22=event, f25=status)
        return frame("ORU^R01", obr, f"OBX|1|ST|K||{status}||||||{status}", at=sent)

    resent, later = report(statuses[0], "20240301110000"), report(statuses[1], "20240301100000")
    assert not Store(later).send(resent)
    store = Store(resent)
    assert len(store.send(later)) == 2
    assert not store.send(resent)


def test_a_visit_follows_its_events() -> None:
    def event(trigger: str, hour: int, **fields: str) -> list[str]:
        visit = segment("PV1", f19="V1", **fields)
        return store.send(frame(f"ADT^{trigger}", f"EVN||20240301{hour}0000", visit))

    store = Store()
    event("A01", 10, f2="I", f3="ICU^1", f44="20240301")
    assert event("A08", 11) == []
    event("A03", 12, f45="20240302")
    assert event("A01", 10, f2="I") == []
    event("A08", 13, f3='""')
    visit = store.one("Encounter")
    assert (visit["status"], visit["class"]["code"]) == ("finished", "IMP")
    assert visit["period"] == {"start": "2024-03-01", "end": "2024-03-02"}
    assert "location" not in visit
    event("A13", 14)
    visit = store.one("Encounter")
    assert (visit["status"], visit["period"]) == ("in-progress", {"start": "2024-03-01"})


def test_an_empty_field_keeps_a_detail_and_a_null_deletes_it() -> None:
    def update(**fields: str) -> Any:
        store.send(frame("ADT^A31", pid=segment("PID", f3="7^^^HOSP", **fields)))
        return store.one("Patient")

    store = Store()
    update(f5="Doe^Ann", f11="1&Elm St^^Ulm", f13="111", f14="222", f29="20240101")
    patient = update(f13='""', f30="Y")
    assert patient["address"] == [{"line": ["1 Elm St"], "city": "Ulm"}]
    assert [each["value"] for each in patient["telecom"]] == ["222"]
    assert patient["deceasedDateTime"] == "2024-01-01"
    assert update(f5="Trauma^One", f7="19000101") == patient
    assert "address" not in update(f11='""')


@pytest.mark.parametrize("fields", [{"f5": "TRAUMA^One"}, {"f5": "Doe^One", "f31": "Y"}])
def test_an_unidentified_patient_has_no_invented_details(fields: dict[str, str]) -> None:
    pid = segment("PID", f3="1^^^HOSP^SS~2^^^OTHER^MR~3^^^HOSP&1.2^PI", f7="19000101", **fields)
    (person,) = converted(frame("ADT^A28", pid=pid)).persons
    patient: Any = person.patient.resource
    assert person.numbers == ((MRN, "3"),)
    assert (list(patient["name"][0]), patient.get("birthDate")) == (["text"], None)


def test_allergies_are_neither_lost_nor_doubled() -> None:
    penicillin = "|DA|P^Penicillin^L"
    free_text = ("AL1|3||0^Latex", "AL1|4||0^Kiwi")
    listed = frame("ADT^A31", f"AL1|1{penicillin}||Rash", f"AL1|2{penicillin}||Hives", *free_text)
    store = Store(listed, frame("ADT^A60", f"IAM|1{penicillin}|||D"))
    assert "clinicalStatus" not in store.all("AllergyIntolerance")[0]
    store.send(listed)
    first, _, _ = store.all("AllergyIntolerance")
    assert (len(first["reaction"]), first.get("verificationStatus")) == (2, None)


def test_a_binary_is_written_only_when_its_content_is_new() -> None:
    store = Store(frame("MDM^T02", TXA, PDF, "OBX|2|TX|T||Dear colleague"))
    assert [each["contentType"][:10] for each in store.all("Binary")] == [
        "applicatio",
        "text/plain",
    ]
    edited = frame("MDM^T08", TXA, PDF, "OBX|2|TX|T||Dear Ann")
    assert store.send(edited) == ["DocumentReference", "Binary"]
    assert Store().send(frame("ORU^R01", OBR, PDF)) == ["Patient", "DiagnosticReport", "Binary"]


@pytest.mark.parametrize(
    "first",
    [
        frame("ORU^R01", segment("OBR", f3="F1", f22="20420301100000"), "OBX|1|ST|K||old"),
        frame("ORU^R01", "EVN||20240401080000", "OBR|1||F1", "OBX|1|ST|K||old"),
    ],
    ids=range(2),
)
def test_a_time_in_the_future_does_not_block_later_messages(first: bytes) -> None:
    later = ("EVN||20240301100000", "OBR|1||F1", "OBX|1|ST|K||new")
    store = Store(first, frame("ORU^R01", *later, at="20240301100500"))
    assert store.one("Observation")["valueString"] == "new"


@pytest.mark.parametrize("unit", ["10^9/L", "x10^3/uL", "kg/m^2", "/mm^3", "10^-3"])
def test_an_unescaped_exponent_stays_in_its_unit(unit: str) -> None:
    results = (f"OBX|1|NM|A||4|{unit}", f"OBX|2|NM|B||4|{unit}^UCUM", f"OBX|3|ST|C||few|{unit}")
    *numbers, text = Store(frame("ORU^R01", OBR, *results)).all("Observation")
    assert [each["valueQuantity"] for each in numbers] == [amount("4") | {"unit": unit}] * 2
    assert text["note"] == [{"text": f"Unit: {unit}"}]


@pytest.mark.parametrize(
    ("event", "txa", "expected"),
    [
        ("T11", [TXA], {"status": "entered-in-error"}),
        ("T10", ["TXA|1|DS||||||||||D2|D1", PDF], {"status": "superseded"}),
        ("T09", ["TXA|1|DS||||||||||D2|D1"], {"status": "superseded"}),
        ("T10", [f"{TXA}|D1", PDF], {"status": "current"}),
        ("T06", ["TXA|1|DS||||||||||D2|D1", PDF], {"status": "current"}),
        ("T03", [f"{TXA}|||||LA"], {"status": "current", "docStatus": "final"}),
    ],
)
def test_a_document_follows_its_events_in_any_order(
    event: str, txa: list[str], expected: dict[str, str]
) -> None:
    original = frame("MDM^T02", f"{TXA}|||||PA||AV", PDF)
    change = frame(f"MDM^{event}", *txa, at="20240301110000")
    for store in (Store(original, change), Store(change, original)):
        documents = store.all("DocumentReference")
        (first,) = (each for each in documents if each["masterIdentifier"]["value"] == "D1")
        assert expected.items() <= first.items()
        assert first["content"][0]["attachment"]["url"] in store.resources
        assert store.send(original) == store.send(change) == []


@pytest.mark.parametrize("value", [PDF.rpartition("|")[2], "", '""'])
def test_a_withdrawn_file_is_no_longer_current(value: str) -> None:
    withdrawn = f"OBX|1|ED|REP^Report||{value}||||||D"
    store = Store(frame("ORU^R01", PDF, OBR, PDF), frame("ORU^R01", withdrawn, OBR, withdrawn))
    assert store.one("DocumentReference")["status"] == "entered-in-error"
    assert "presentedForm" not in store.one("DiagnosticReport")
    assert store.all("Observation") == []


def contents(store: Store) -> list[bytes]:
    links = (each["attachment"]["url"] for each in store.one("DocumentReference")["content"])
    return [base64.b64decode(store.resources[each]["data"]) for each in links]


@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        (["|^^^Base64^YWJjZ", "|^^^Base64^GVm", "|Z2hp"], [b"abcdefghi"]),
        (["1|^AP^PDF^Base64^JVBERi0=", "2|^AP^PDF^Base64^YWJj"], [b"%PDF-abc"]),
        (["|^AP^PDF^Base64^JVBERi0x", "|^AP^PDF^Base64^JVBERi0y"], [b"%PDF-1", b"%PDF-2"]),
        (["|^AP^PDF^Base64^JVBERi0x", "|^TEXT^plain^Base64^YWJj"], [b"%PDF-1", b"abc"]),
        (["1|^^^Base64^YWJj", "2|^^^Base64^ZGVm"], [b"abc", b"def"]),
        (["|^^^Base64^YQ==", "|^^^Base64^Yg=="], [b"a", b"b"]),
    ],
)
def test_a_split_file_is_joined(parts: list[str], expected: list[bytes]) -> None:
    segments = [f"OBX|1|ED|REP|{each}" for each in parts]
    assert contents(Store(frame("MDM^T02", TXA, *segments))) == expected
    report = Store(frame("ORU^R01", OBR, *segments))
    assert [base64.b64decode(each["data"]) for each in report.all("Binary")] == expected


@pytest.mark.parametrize("txa", [TXA, f"{TXA}|D1"])
def test_an_addendum_with_the_number_of_its_document_adds_to_it(txa: str) -> None:
    sent = [
        frame(f"MDM^{event}", txa, f"OBX|1|TX|T||{text}", at=f"20240301{hour}0000")
        for event, text, hour in (("T02", "text", 10), ("T06", "a", 11), ("T06", "b", 12))
    ]
    for order in permutations(sent):
        store = Store(*order)
        first, *addenda = contents(store)
        assert (first, sorted(addenda)) == (b"text", [b"a", b"b"])
        assert not any(map(store.send, sent))
        store.send(frame("MDM^T08", txa, "OBX|1|TX|T||edited", at="20240301130000"))
        assert contents(store) == [b"edited", *addenda]


def test_a_vaccine_dose_that_is_not_a_number_is_kept_as_text() -> None:
    sent = [frame("VXU^V04", f"RXA|0|1|20240101||V|{each}|mL") for each in ("1", "0,5")]
    dose = Store(*sent).one("Immunization")["doseQuantity"]
    assert "value" not in dose
    assert (dose["extension"][0]["valueString"], dose["unit"]) == ("0,5", "mL")
    assert [each.code for each in converted(sent[1]).warnings] == ["hl7v2.kept_as_text"]


def test_a_refused_vaccination_and_a_canceled_preadmission_did_not_happen() -> None:
    refused = segment("RXA", f3="20240101", f5="03^MMR^CVX", f18="00^Parental decision")
    assert Store(frame("VXU^V04", refused)).one("Immunization")["status"] == "not-done"
    store = Store(*(frame(f"ADT^{each}", segment("PV1", f19="V1")) for each in ("A05", "A38")))
    assert store.one("Encounter")["status"] == "cancelled"


def test_a_prescription_keeps_what_limits_its_dose() -> None:
    drug = segment("RXE", f2="M^Morphine", f3="2", f5="mg", f6="^Retard", f19="20^mg", f22="H1")
    timing = segment("TQ1", f9="S~PRN", f14="6")
    order = Store(frame("RDE^O11", "ORC|NW|P1", drug, timing)).one("MedicationRequest")
    assert [each["text"] for each in order["dosageInstruction"][0]["additionalInstruction"]] == [
        *("Priority: S", "Priority: PRN", "Total occurrences: 6"),
        *("Form: Retard", "Total daily dose: 20 mg", "Dose per: H1"),
    ]


def test_a_prescription_keeps_a_dose_that_is_not_a_number() -> None:
    drug = segment("RXE", f1="1^BID", f2="A^Aspirin", f3="1-2", f5="tablet", f25="81", f26="mg")
    store = Store(frame("RDE^O11", "ORC|NW|P1", drug))
    order = store.one("MedicationRequest")
    assert (order["status"], order["medicationCodeableConcept"]["text"]) == ("active", "Aspirin")
    details = [each["text"] for each in order["dosageInstruction"][0]["additionalInstruction"]]
    assert details == ["Quantity: 1", "Dose: 1-2 tablet", "Strength: 81 mg"]


SECRET_ORDER = segment("ORC", f2="P1", f28="V")
VISIT = (segment("PV1", f19="V1"), "AL1|1||P", "DG1|1||X")


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (frame("ORU^R01", SECRET_ORDER, OBR, RESULT, "ORC|RE", OBR, RESULT), "RR--"),
        (frame("ORU^R01", segment("ORC", f28="U"), OBR, RESULT), "--"),
        (frame("ORU^R01", "ARV|1|A|HIV", OBR, RESULT), "RR"),
        (frame("RDE^O11", SECRET_ORDER, "RXE||A", RESULT), "RR"),
        (frame("VXU^V04", SECRET_ORDER, "RXA|0|1|20240101||V", RESULT), "RR"),
        (frame("MDM^T02", f"{TXA}||||||r", PDF), "R"),
        (frame("MDM^T02", SECRET_ORDER, TXA, PDF), "R"),
        (frame("ADT^A01", *VISIT, segment("DG1", f3="Y", f18="Y")), "---R"),
        (frame("ADT^A01", *VISIT, segment("PV2", f22="Y")), "R-R"),
        (frame("ADT^A01", segment("PD1", f12="Y"), *VISIT), "R-R"),
        (frame("ADT^A01", "\n".join((*VISIT, "ARV|1|A|PSY"))), "RRR"),
        (frame("MDM^T03", f"{TXA}||||||V"), "R"),
    ],
    ids=range(12),
)
def test_what_a_message_restricts_gets_a_security_label(data: bytes, expected: str) -> None:
    conversion = converted(data)
    labels = [is_labeled(each.resource, ()) for each in conversion.resources]
    assert "".join("R" if each else "-" for each in labels) == expected
    assert not is_labeled(conversion.persons[0].patient.resource, ())


@pytest.mark.parametrize(
    ("time", "code"),
    [
        ("20241027023000", "ambiguous_time"),
        ("20240331023000", "ambiguous_time"),
        ("20240231100000", "left_out"),
        ("20240301100000+2500", "left_out"),
    ],
)
def test_a_doubtful_time_gets_a_warning(time: str, code: str) -> None:
    (warning,) = converted(frame("ORU^R01", f"{OBR}|||{time}")).warnings
    assert (warning.code, warning.segment, warning.field) == (f"hl7v2.{code}", "OBR", 7)


VALID = frame("ORU^R01", OBR, RESULT)
REJECTED = {
    "AR malformed": [
        *(b"", b"PID|1", VALID.replace(b"^~", b"^^", 1), VALID.replace(b"|", b"a")),
        b"BHS|^~\\&\r" + VALID,
    ],
    "AE malformed": [VALID + b"\r" + each for each in (b"second line", b"ADD|0.5", b"DSC|1")],
    "AE charset": [VALID + b"\xe4", VALID + b"\x00", VALID.replace(b"2.5", b"2.5||||||EBCDIC")],
    "AE several_messages": [VALID + joint + VALID for joint in (b"\r", b"\n", b"")],
    "AE several_patients": [VALID + joint + PID.encode() for joint in (b"\r", b"\n", b"\r\n ")],
    "AE too_large": [
        frame("ORU^R01", OBR, *[RESULT] * 999),
        frame("ADT^A28", pid=PID + "~F" * 100),
        frame("ORU^R01", OBR, *[f"{RESULT}|||{'H~' * 99}"] * 102),
        frame("RDE^O11", *["ORC|NW|P1", "RXE||A", *["TQ1|1"] * 100] * 11),
    ],
    "AE invalid": [frame("ORU^R01", OBR, "OBX|1|TX|K||" + "x" * (1 << 20) + "x")],
    "AE no_patient_number": [
        VALID.replace(b"HOSP", b""),
        frame("ADT^A40"),
        frame("ADT^A01", pid=""),
    ],
    "AE no_time": [frame("ADT^A28", at="20241301")],
    "AE no_key": [frame("ORU^R01", "OBR|1"), frame("MDM^T02", PDF), frame("RDE^O11", "RXE||A")],
    "AE no_content": [frame("MDM^T02", TXA)],
    "AR unsupported_type": [frame("ADT^A20")],
    "AR unsupported_version": [VALID.replace(b"2.5", b"2.2")],
}


@pytest.mark.parametrize("expected", REJECTED)
def test_a_faulty_message_is_rejected(expected: str) -> None:
    for data in REJECTED[expected]:
        assert read_header(data).name == "MSH"
        with pytest.raises(Rejected) as caught:
            converted(data)
        code = caught.value.problem.code.removeprefix("hl7v2.")
        assert f"{caught.value.kind.acknowledgment} {code}" == expected


def test_an_event_that_moves_records_cannot_be_ignored() -> None:
    sender = replace(SENDER, ignore=("ADT",))
    assert converted(frame("ADT^A20"), sender) == Conversion("ADT^A20")
    older = (f"ADT^A{each}" for each in (18, 23, 24, 30, 35, 36, 39, 46, 48, 49, 50, 51))
    for event in (*NEVER_IGNORED.difference(MERGES), *older):
        with pytest.raises(Rejected) as caught:
            converted(frame(event), sender)
        assert "use `medlock " in caught.value.problem.text


def test_ignoring_a_type_does_not_ignore_its_merges() -> None:
    sender = replace(SENDER, ignore=("ADT",))
    for event in MERGES:
        assert converted(frame(event, "MRG|8^^^HOSP"), sender).persons


def test_other_delimiters_and_character_sets_give_the_same_resources() -> None:
    data = frame("ORU^R01", OBR, "OBX|1|TX|K||ä\\.br\\b~c")
    other = data.decode().translate(str.maketrans("|^~\\&", "*[]$-")).encode("latin-1")
    latin = replace(SENDER, charset="8859/1")
    assert Store(other, sender=latin).resources == Store(data).resources


@pytest.mark.parametrize("flood", [b"|", b"^", b"~", b"\\F\\", b"\rZZZ", b"\r", b"\n"])
def test_a_flood_of_delimiters_takes_bounded_memory(flood: bytes) -> None:
    data = VALID + flood * (8_000_000 // len(flood)) + b"x"
    tracemalloc.start()
    try:
        with pytest.raises(Rejected):
            converted(data)
        assert tracemalloc.get_traced_memory()[1] < 6 * len(data)
    finally:
        tracemalloc.stop()


def test_repeating_a_key_does_not_repeat_the_validation(monkeypatch: pytest.MonkeyPatch) -> None:
    validated: list[object] = []
    monkeypatch.setattr("gateway.hl7v2.builder.validate", lambda it, _: validated.append(it))
    converted(frame("ADT^A31", *["AL1|1||P||Rash"] * 50))
    assert len(validated) == 2


ODD_VALUES = (
    *("", '""', " ", "^", "~", "&", "^^^&~", "\\", "\\X0D\\", "\\XFF\\", "\xa0", "\u2003a\u2003b"),
    *("0", "-1", "D", "Y", "E", "ED", "SN", "NM", "CWE", "TS", "^1^-^0", "a  b^^UCUM", '^""'),
    *("18000101000000", "89991231235959.9-1459", "2024", "20241027023000", "secret", "x^secret"),
)


@pytest.mark.parametrize("rounds", [2, pytest.param(30, marks=pytest.mark.long)])
def test_damaged_samples_convert_or_are_rejected_without_revealing_a_value(
    real: dict[str, bytes], rounds: int
) -> None:
    for data in real.values():
        store = Store(sender=sender_of(data))
        for _ in range(rounds):
            lines = [each.split("|") for each in data.decode("utf-8-sig").splitlines() if each]
            for _ in range(rng.choice((3, 30))):
                fields = rng.choice(lines[1:])
                fields += [""] * (46 - len(fields))
                fields[rng.randrange(1, rng.choice((8, 46)))] = rng.choice(ODD_VALUES)
            lines.insert(rng.randint(1, len(lines)), rng.choice(lines[1:]))
            damaged = "\r".join(map("|".join, lines)).encode()
            try:
                problems = converted(damaged, store.sender).warnings
                store.send(damaged)
            except Rejected as error:
                problems = (error.problem,)
            assert "hl7v2.invalid" not in [each.code for each in problems]
            assert "secret" not in repr(problems)


def test_devices_are_stored_once_and_stay_restricted() -> None:
    udi = "(01)09521141012345(10)L1"
    prt, rxa = f"PRT{'|' * 10}{udi}", f"RXA|0|1|20230201||03^^CVX{'|' * 20}{udi}"
    store, data = Store(), frame("VXU^V04", f"ORC{'|' * 28}R", prt, rxa, prt)
    store.send(data)
    assert store.send(data) == []
    for kind in ("Immunization", "Observation"):
        (stored,) = store.all(kind)
        assert canonical([*goods_used(stored)]).count(udi.encode()) == 1
        assert is_labeled(stored, ())


@pytest.mark.parametrize(
    ("obx", "line", "warnings"),
    [
        ("CWE|AC^On anticoagulants^L||Y^Yes^HL70136", "On anticoagulants: Yes", []),
        ("CE|S^Symptoms||C^Cough^L~F", "Symptoms: Cough; F", []),
        ("DT|D^Last dose||20240301", "Last dose: 20240301", []),
        ("NM|W^Weight||70|kg", "Weight: 70 kg", []),
        ("TX|T^Letter||Dear colleague", "Dear colleague", []),
        ("ED|R^Scan||^AP^PDF^Base64^JVBER", "Scan: ^AP^PDF^Base64^JVBER", ["hl7v2.kept_as_text"]),
    ],
)
def test_a_document_names_each_value_that_is_not_text(obx, line, warnings) -> None:
    data = frame("MDM^T02", TXA, f"OBX|1|{obx}")
    assert contents(Store(data)) == [line.encode()]
    assert [warning.code for warning in converted(data).warnings] == warnings


def test_a_short_text_is_named_unless_the_whole_document_is_that_text() -> None:
    lines = ["OBX|1|ST|L^Letter||Dear colleague", "OBX|2|ST|L^Letter||She is well."]
    assert contents(Store(frame("MDM^T02", TXA, *lines))) == [b"Dear colleague\nShe is well."]
    form = frame("MDM^T02", TXA, *lines, "OBX|3|ST|P^Pregnant||No")
    assert contents(Store(form)) == [b"Letter: Dear colleague\nShe is well.\nPregnant: No"]
