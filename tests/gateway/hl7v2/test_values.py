"""A value keeps its meaning, and the acknowledgment names what is dropped."""

import base64
from pathlib import Path
from typing import Any

import pytest

from chain.exact_json import Number
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import message, open_ward, pid, with_keys
from tests.gateway.hl7v2.messages import OBR, Store, converted, frame, segment

PANEL = (
    "OBX|1|NM|K^Potassium^L||7.4|mmol/L|3.5-5.1||||F",
    "OBX|2|NM|TROP^Troponin T^L||>1000|ng/L|||||F",
    "OBX|3|SN|PROT^Urine protein^L||^2^+||||||F",
    "OBX|4|CE|ORG^Organism^L||A^Proteus^L~B^Klebsiella^L||||||F",
    "OBX|5|CE|RPT^Report^L||^LIS^application/pdf^Base64^JVBERi0xLjQKJSVFT0YK||||||F",
)


def result_of(obx: str) -> tuple[Any, list[str]]:
    """Returns the Observation for a segment, and the codes of its warnings."""
    data = frame("ORU^R01", OBR, obx)
    return Store(data).one("Observation"), [warning.code for warning in converted(data).warnings]


@pytest.mark.parametrize(
    ("sent", "limits"),
    [
        ("3.5-5.1", {"low": "3.5", "high": "5.1"}),
        ("3.5 - 5.10 mmol/L", {"low": "3.5", "high": "5.10"}),
        ("4 to 6", {"low": "4", "high": "6"}),
        ("-3--1", {"low": "-3", "high": "-1"}),
        ("-2-+2", {"low": "-2", "high": "2"}),
        ("<0.10", {"high": "0.10"}),
        (">= 60", {"low": "60"}),
        *((text, {}) for text in ("5-3", "3,5-5,1", "1-2 mg/dL", "1-2-3", "-5", "<1:8", "M: 1-2")),
        *((text, {}) for text in ("1-2~3-4", "70_105", "<1,000", "negative")),
    ],
)
def test_only_a_plain_reference_range_gets_limits(sent: str, limits: dict[str, str]) -> None:
    result, warnings = result_of(f"OBX|1|NM|K||7.4|mmol/L|{sent}")
    ends = {end: {"value": Number(limit), "unit": "mmol/L"} for end, limit in limits.items()}
    assert (result["referenceRange"], warnings) == ([{"text": sent, **ends}], [])
    assert "interpretation" not in result, "only the laboratory assesses a result"


@pytest.mark.parametrize("comparator", ["<", "<=", ">", ">="])
@pytest.mark.parametrize("space", ["", " "])
def test_a_number_keeps_its_comparator(comparator: str, space: str) -> None:
    result, warnings = result_of(f"OBX|1|NM|TROP||{comparator}{space}1000|ng/L")
    expected = {"value": Number("1000"), "unit": "ng/L", "comparator": comparator}
    assert (result.get("valueQuantity"), result.get("note"), warnings) == (expected, None, [])


@pytest.mark.parametrize(
    ("kind", "sent", "text", "is_warned"),
    [
        ("SN", "^2^+", "2+", False),
        ("SN", ">=^2^+^", ">=2+", False),
        ("SN", ">^1^:^8", ">1:8", False),
        ("SN", "<>^1", "<>1", False),
        ("SN", "^1^2", "^1^2", True),
        ("SN", "^2^-^1", "^2^-^1", True),
        ("CE", "A^Proteus^L~B^Klebsiella^L", "Proteus; Klebsiella", True),
        ("CWE", "A~^^^^^^^^Yeast", "A; Yeast", True),
    ],
)
def test_a_value_without_a_fhir_type_reads_as_people_write_it(
    kind: str, sent: str, text: str, *, is_warned: bool
) -> None:
    result, warnings = result_of(f"OBX|1|{kind}|K||{sent}")
    assert (result["valueString"], warnings) == (text, ["hl7v2.kept_as_text"] * is_warned)


def test_coded_lots_keep_their_codes() -> None:
    result, _ = result_of("OBX|1|CE|30959-1^^LN||L1^First~L2^Second")
    assert result["valueString"] == "L1^First~L2^Second"


def test_a_file_that_is_declared_as_a_code_is_a_file() -> None:
    store = Store(frame("ORU^R01", OBR, PANEL[-1]))
    file = store.one("Binary")
    assert file["contentType"] == "application/pdf"
    assert base64.b64decode(file["data"]) == b"%PDF-1.4\n%%EOF\n"
    assert store.all("Observation") == []
    assert result_of("OBX|1|CE|RPT||^LIS^PDF^Base64^no!")[1] == ["hl7v2.kept_as_text"]


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        (
            r"Ampicillin\.sk5\R\.br\Gentamicin\.sk5\S\.br\HIV screen\.sk5\N\.br\End",
            "Ampicillin     R\nGentamicin     S\nHIV screen     N\nEnd",
        ),
        *((rf"a\.sk 2\{letter}\.br\b", f"a  {letter}\nb") for letter in "FTEH"),
        (r"a\.sp2\b\.sp\c\.ce\d", "a\n\nb\nc\nd"),
        (r"\.nf\\.in+2\a\.br\\.ti-2\R\.fi\b", "  a\nRb"),
        (r"a\.sk999\b", "a        b"),
        (r"a\P\b", "a#b"),
        (r"a\Zlocal\R\.br\b", "a\\Zlocal\\R\nb"),
        (r"a\C2842\S\.br\b", "a\\C2842\\S\nb"),
        (r"a\.xy\N\.br\b", "a\\.xy\\N\nb"),
        (r"1\2 tablet\.br\b", "1\\2 tablet\nb"),
    ],
)
def test_formatting_never_swallows_text(sent: str, text: str) -> None:
    assert result_of(f"OBX|1|FT|T||{sent}")[0]["valueString"] == text


@pytest.mark.parametrize("disposition", ["02", "20"])
def test_a_discharge_says_how_the_visit_ended(disposition: str) -> None:
    visit = segment("PV1", f4="E", f10="SUR^Surgery", f19="V1", f36=disposition, f37="St. Ann")
    discharge = frame("ADT^A03", visit)
    store = Store(discharge)
    assert store.one("Encounter")["serviceType"]["text"] == "Surgery"
    assert store.one("Encounter")["hospitalization"] == {
        "dischargeDisposition": {"coding": [{"code": disposition}]},
        "destination": {"display": "St. Ann"},
    }
    (warning,) = converted(discharge).warnings
    assert (warning.code, "content of PV1-4;" in warning.text) == ("hl7v2.unmapped", True)
    store.send(frame("ADT^A13", visit, at="20240301110000"))
    assert "hospitalization" not in store.one("Encounter")


async def test_a_panel_is_searched_and_summarized_by_its_meaning(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        patient = (await with_keys(ward)).hex()
        reply = await ward.deliver(message("ORU^R01", 1, pid(), OBR, *PANEL))
        assert (reply[:2], reply.count("ERR|"), "OBX^4^5" in reply) == ("AA", 1, True)
        await ward.harness.settled()
        found = await ward.harness.a.get(f"/Observation?patient={patient}&value-quantity=gt100")
        assert [result["code"]["text"] for result in found.resources] == ["Troponin T"]
        summary = await ward.harness.a.get(f"/Patient/{patient}/$summary")
        narrative = str(summary.document["entry"][0])
        for text in ("&gt;1000 ng/L", "<td>2+</td>", "<td>Proteus; Klebsiella</td>"):
            assert text in narrative
        assert "JVBER" not in narrative
