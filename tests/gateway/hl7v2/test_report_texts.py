"""A report's text is one value that later messages replace whole, and results keep their order."""

import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, at, message, open_ward, pid, with_keys
from tests.gateway.hl7v2.messages import SENDER, Store, frame, segment

UNCLEAR = "AE hl7v2.unclear_target"
CHEST = (
    "IMPRESSION: There is no evidence of",
    "pulmonary embolism. There is a new",
    "mass in the left upper lobe. No",
    "pleural effusion.",
)


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def obr(department: str = "") -> str:
    return segment("OBR", f3="F1", f4="CT", f7=at(0), f24=department)


def lines(kind: str, texts: str, status: str = "F", code: str = "T", time: str = "") -> list[str]:
    """Returns an OBX for each word of `texts`, such as `2:b` for the text b with the sub-ID 2."""
    parts = (word.rpartition(":") for word in texts.split())
    return [
        segment("OBX", f2=kind, f3=code, f4=sub_id, f5=text, f11=status, f14=time)
        for sub_id, _, text in parts
    ]


@pytest.mark.parametrize(
    ("department", "segments", "values"),
    [
        ("", lines("ST", "1:a 1:b"), ["a\nb"]),
        ("MB", lines("ST", "1:a 1:b 2:c"), ["a\nb", "c"]),
        ("", lines("TX", "1:a 2:b 3:c"), ["a\nb\nc"]),
        ("", lines("ST", "1:a 2:b", code="&GDT"), ["a\nb"]),
        ("RAD", lines("ST", "1:a 2:b"), ["a\nb"]),
        ("SP", lines("ST", "1:a 1:b 2:c"), ["a\nb", "c"]),
        ("SP", lines("ST", "a b"), ["a\nb"]),
        ("MB", lines("ST", "a b"), ["a", "b"]),
        ("", [*lines("ST", "a"), "OBX|||T", *lines("FT", "b")], ["a\n\nb"]),
        ("", lines("ST", "1:a 2:b"), ["a", "b"]),
        ("MB", lines("TX", "1:a 2:b"), ["a", "b"]),
        ("", [*lines("TX", "1:a 2:b"), segment("OBR", f3="F2", f26="T^2")], ["a", "b"]),
        ("RAD", [*lines("TX", "a"), *lines("TX", "b", code="U")], ["a", "b"]),
        ("RAD", [*lines("TX", "a"), *lines("TX", "b", "D")], ["a", "b"]),
        ("RAD", ["OBX||ST|T||1|cm", "OBX||ST|T||2|mm"], ["1", "2"]),
        ("RAD", lines("ST", "L1 L2", code="30959-1^^LN"), ["L1", "L2"]),
    ],
)
def test_lines_are_joined_and_results_are_not(
    department: str, segments: list[str], values: list[str]
) -> None:
    results = Store(frame("ORU^R01", obr(department), *segments)).all("Observation")
    assert [result.get("valueString") for result in results] == values


@pytest.mark.parametrize(
    ("category", "kind", "count"), [("imaging", "ST", 1), ("laboratory", "TX", 2)]
)
def test_the_category_of_a_sender_stands_for_a_missing_department(
    category: str, kind: str, count: int
) -> None:
    sender = replace(SENDER, result_category=category)  # type: ignore[arg-type]
    store = Store(frame("ORU^R01", obr(), *lines(kind, "1:a 2:b")), sender=sender)
    assert len(store.all("Observation")) == count


@pytest.mark.parametrize(("statuses", "expected"), [("FCF", "corrected"), ("FCP", "preliminary")])
def test_a_text_has_the_status_and_flags_of_all_its_lines(statuses: str, expected: str) -> None:
    segments = [
        segment("OBX", f2="ST", f3="T", f5="a", f8=flag, f11=status)
        for status, flag in zip(statuses, ("", "A", "A"), strict=True)
    ]
    result = Store(frame("ORU^R01", obr(), *segments)).one("Observation")
    flags = [flag["coding"][0]["code"] for flag in result["interpretation"]]
    assert (result["status"], flags) == (expected, ["A"])


def sections(texts: str, status: str = "F") -> list[str]:
    """Returns an OBX for each word such as `IMP:a`, and numbers them through all sections."""
    parts = enumerate((word.split(":") for word in texts.split()), 1)
    return [
        segment("OBX", f2="ST", f3=f"&{section}", f4=str(number), f5=text, f11=status)
        for number, (section, text) in parts
    ]


SIGNED_REPORT = "GDT:a IMP:b GDT:c"
NUMBERED, ORGANISMS = lines("TX", "1:a 2:b 3:c"), lines("ST", "1:a 2:b")
# A value with a star is kept with a note, and the answer then warns.
STORIES: dict[str, tuple[str, list[str], list[str], list[str] | str]] = {
    "shorter final": ("", lines("ST", "1:a 1:b 1:c", "P"), lines("ST", "1:d 1:e"), ["d\ne"]),
    "one line for three": ("", NUMBERED, lines("TX", "1:d", "C"), ["d"]),
    "no sub-ID": ("", NUMBERED, lines("TX", "d", "C"), ["d"]),
    "only a later line": ("", NUMBERED, lines("TX", "2:d", "C"), ["a\nb\nc*", "d"]),
    "signed later": (
        "RAD",
        lines("ST", "1:a 2:b", "P", time=at(1)),
        lines("ST", "1:d", time=at(2)),
        ["d"],
    ),
    "addendum": ("RAD", lines("TX", "a", time=at(1)), lines("TX", "b", time=at(2)), ["a", "b"]),
    "corrected later": (
        "RAD",
        lines("TX", "a", time=at(1)),
        lines("TX", "b", "C", time=at(2)),
        ["b"],
    ),
    "first specimen corrected": ("SP", NUMBERED, lines("TX", "1:d", "C"), ["b*", "c*", "d"]),
    "pathologist's final": (
        "SP",
        lines("TX", "a b", "P", time=at(1)),
        lines("TX", "d", time=at(2)),
        ["d"],
    ),
    "unnumbered organisms": ("MB", lines("ST", "a b"), lines("ST", "d", "C"), UNCLEAR),
    "sections move up": (
        "RAD",
        [*lines("TX", "1:a 2:b", "P"), *lines("TX", "3:c", "P", "U")],
        [*lines("TX", "1:d"), *lines("TX", "2:e", code="U")],
        ["d", "e"],
    ),
    "a longer body moves the signature": (
        "RAD",
        sections(SIGNED_REPORT, "P"),
        sections("GDT:a GDT:d IMP:e GDT:c"),
        ["a\nd", "c", "e"],
    ),
    "an addendum on top": (
        "RAD",
        sections(SIGNED_REPORT),
        sections(f"ADT:d {SIGNED_REPORT}", "C"),
        ["a", "b", "c", "d"],
    ),
    "only an addendum": ("RAD", sections("GDT:a IMP:b"), sections("ADT:d", "C"), ["a", "b", "d"]),
    "only the body corrected": (
        "RAD",
        sections("GDT:a IMP:b"),
        sections("GDT:d", "C"),
        ["b*", "d"],
    ),
    "only the body final": ("RAD", sections("GDT:a IMP:b", "P"), sections("GDT:d"), ["b*", "d"]),
    "impression follows": ("RAD", sections("GDT:a"), sections("IMP:b"), ["a", "b"]),
    "next note": ("", lines("TX", "a", time=at(1)), lines("TX", "b", time=at(2)), ["a", "b"]),
    "first note, late": (
        "",
        lines("TX", "b", time=at(1)),
        lines("TX", "a", time=at(0)),
        ["a", "b"],
    ),
    "next rhythm": ("EC", lines("ST", "a", time=at(1)), lines("ST", "b", time=at(2)), ["a", "b"]),
    "one of two comments": (
        "CH",
        [*lines("ST", "a"), *lines("NM", "5", code="K"), *lines("ST", "b")],
        lines("ST", "d", "C"),
        UNCLEAR,
    ),
    "one of two specimens": (
        "SP",
        [*lines("TX", "1:a"), *lines("TX", "1:b", code="U"), *lines("TX", "2:c")],
        lines("TX", "1:d", "C"),
        ["b", "c*", "d"],
    ),
    "comment on a number": ("", lines("NM", "1:5"), lines("TX", "b"), ["", "b"]),
    "number or its comment": (
        "",
        [*lines("TX", "a"), *lines("NM", "5")],
        lines("TX", "b"),
        UNCLEAR,
    ),
    "second organism found": ("", ORGANISMS[:1], ORGANISMS[1:], ["a", "b"]),
    "second organism corrected": ("", ORGANISMS, lines("ST", "2:d", "C"), ["a", "d"]),
    "first organism corrected": ("MB", ORGANISMS, lines("ST", "1:d", "C"), ["b", "d"]),
    "first organism or whole text": ("", ORGANISMS, lines("ST", "1:d", "C"), ["b*", "d"]),
    "laboratory's text": ("LAB", NUMBERED, lines("TX", "1:d", "C"), ["b*", "c*", "d"]),
}


def report(minute: int, department: str, *segments: str) -> bytes:
    return message("ORU^R01", minute, pid(), obr(department), *segments)


async def current_values(ward: Ward) -> list[str]:
    results = await ward.stored("Observation")
    current = (result for result in results if result["status"] != "cancelled")
    return sorted(result.get("valueString", "") + star(result) for result in current)


def star(result: object) -> str:
    return "*" if "No longer listed" in str(result) else ""


@pytest.mark.parametrize("story", STORIES)
async def test_a_later_text_replaces_the_whole_or_nothing(ward: Ward, story: str) -> None:
    department, first, second, expected = STORIES[story]
    await ward.accept(report(10, department, *first))
    answer = "AA hl7v2.kept_both" if "*" in str(expected) else "AA"
    outcome = (UNCLEAR, await current_values(ward)) if expected == UNCLEAR else (answer, expected)
    reply = await ward.send(report(11, department, *second))
    assert (reply, await current_values(ward)) == outcome


async def test_a_late_preliminary_impression_is_marked_too(ward: Ward) -> None:
    await ward.accept(report(11, "RAD", *sections("GDT:d")))
    assert await ward.send(report(10, "RAD", *sections("GDT:a IMP:b", "P"))) == "AA hl7v2.kept_both"
    assert await current_values(ward) == ["b*", "d"]


@pytest.mark.parametrize(("kind", "texts"), [("ST", "a b c"), ("TX", "1:a 2:b 3:c")])
@pytest.mark.parametrize(("status", "label"), [("F", ""), ("C", "ARV|1|A|HIV")])
async def test_a_text_replaces_lines_that_were_stored_apart(
    ward: Ward, kind: str, texts: str, status: str, label: str
) -> None:
    """Version 0.1.0rc1 stored such lines apart. A unit still has that effect."""
    apart = [line.replace("||||||", "|cm|||||") for line in lines("ST", texts, "P")]
    apart.insert(2, "OBX||NM|T||||||||P")  # A blank line has no value.
    await ward.accept(report(10, "", *apart))
    assert await current_values(ward) == ["", "a", "b", "c"]
    shorter = lines(kind, texts.replace("a", "d").rpartition(" ")[0], status)
    for minute in (11, 12):
        await ward.accept(report(minute, "", *shorter, label))
        assert await current_values(ward) == ["d\nb"]


async def results_in_summary(ward: Ward, patient: bytes) -> list[str]:
    await ward.harness.settled()
    summary = await ward.harness.a.get(f"/Patient/{patient.hex()}/$summary")
    narrative = summary.document["entry"][0]["resource"]["section"][-1]["text"]["div"]
    return re.findall("<tr><td>[^<]*</td><td>([^<]+)", narrative)


async def test_the_summary_has_a_report_as_one_text(ward: Ward) -> None:
    patient = await with_keys(ward)
    segments = (f"OBX|1|ST|&GDT|1|{line}||||||F" for line in CHEST)
    assert (await ward.deliver(report(1, "RAD", *segments))).startswith("AA")
    assert await results_in_summary(ward, patient) == [" ".join(CHEST)]


async def test_results_keep_their_order_when_one_is_corrected(ward: Ward) -> None:
    patient, values = await with_keys(ward), list("abcdefgh")
    codes = zip("TTUVTWXY", values, strict=True)
    segments = [f"OBX||CE|{code}|{value}|{value}||||||F" for code, value in codes]
    await ward.accept(report(1, "", *segments), report(2, "", segments[5].replace("|F", "|C")))
    assert await results_in_summary(ward, patient) == values
