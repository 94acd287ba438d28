"""Reads what a report (OBR) says about all its results: their category, specimen and organism."""

from collections import defaultdict
from typing import Final

from gateway.fhir.names import coding
from gateway.hl7v2 import codes, datatypes
from gateway.hl7v2.builder import Builder
from gateway.hl7v2.datatypes import Element, coded
from gateway.hl7v2.message import Field, Message, Rejected, Segment
from gateway.hl7v2.report_text import ReportText, Style

_NAME_LENGTH_MAX: Final = 1_024
_STYLES: Final[dict[str, Style]] = {
    **dict.fromkeys(("CP", "SP"), "specimens"),
    **dict.fromkeys(("MB", "MCB", "MYC", "VR"), "organisms"),
    **dict.fromkeys(("laboratory", "vital-signs"), "values"),
    "imaging": "prose",
}
"""What each department (OBR-24) writes, or else each category."""


class ReportContext:
    """Describes the reports of the results (ORU) `message`."""

    def __init__(self, builder: Builder, message: Message) -> None:
        self._builder = builder
        self._results: defaultdict[tuple[str, str, str], list[Segment]] = defaultdict(list)
        """The possible parent results by order number ("" for any), code and sub-ID."""
        self._parent_codes = {obr.field(26).component(1, 1) for obr in message.all("OBR")} - {""}
        for report in message.groups("OBR"):
            if not report.header.value(26):
                orders = {"", report.header.value(2), report.header.value(3)}
                for obx in report.all("OBX"):
                    for order in orders:
                        self._results[order, obx.value(3), obx.value(4)].append(obx)

    def elements(self, report: Message) -> tuple[Element, Element]:
        """Returns the FHIR elements for the DiagnosticReport, and those for each Observation."""
        obr, specimens = report.header, _specimens(report)
        category = self._category(obr)
        section = self._builder.one(obr, 24, _section)
        is_laboratory = category == "laboratory" and obr.value(24).upper() != "LAB"
        of_report = {
            "category": [section, coded("v2-0074", "LAB") if is_laboratory else None],
            "specimen": [{"display": specimen} for specimen in specimens],
        }
        of_results = {
            "category": [category and coded("observation-category", category)],
            # A report with several specimens does not say which one a result is from.
            "specimen": {"display": _limited(" or ".join(specimens), obr)},
        }
        if obr.value(26) or obr.value(26, 3):
            of_results["focus"] = [{"display": _limited(self._parent(obr), obr)}]
        return of_report, of_results

    def text(self, report: Message) -> ReportText:
        category = self._category(report.header)
        style = _STYLES.get(report.header.value(24).upper()) or _STYLES.get(category or "")
        return ReportText(report, style, self._parent_codes)

    def _category(self, obr: Segment) -> str | None:
        category = codes.RESULT_CATEGORIES.get(obr.value(24).upper())
        return category or self._builder.sender.result_category

    def _parent(self, obr: Segment) -> str:
        """Returns the name of the result that a report follows up, such as a culture's organism."""
        if name := obr.value(26, 3):
            return name
        order = obr.field(29).component(2, 1) or obr.field(29).component(1, 1)
        code, sub_id = obr.field(26).component(1, 1), obr.value(26, 2)
        match self._results[order, code, sub_id]:
            case [obx] if obx.value(2) in ("CE", "CWE", "CNE") and datatypes.label(obx.field(5)):
                return datatypes.label(obx.field(5))
            case [obx] if obx.value(2) != "ED" and obx.value(5):
                return obx.text(5)
        text = "the message has no single parent result, so only its ID was stored; "
        text += "send the organism's name in OBR-26.3"
        self._builder.warn(obr, 26, "hl7v2.left_out", text)
        return f"result {code} {sub_id}".strip()


def _section(field: Field) -> Element:
    code = field.component().upper()
    known = coding(f"{codes.TERMINOLOGY}v2-0074", code) if code in codes.RESULT_CATEGORIES else None
    return {"coding": [known], "text": datatypes.label(field)}


def _specimens(report: Message) -> list[str]:
    """Returns the type and body site of each specimen, as text."""
    specimens = [
        [
            datatypes.label(repetition) or repetition.component(9)
            for at in (4, 5, 8, 9)
            for repetition in spm.repetitions(at)
        ]
        for spm in report.all("SPM")
    ]
    if not any(specimens):  # Before version 2.5, the specimen is a field.
        old = report.header.field(15)
        specimens = [[old.component(at, 2) or old.component(at, 1) for at in (1, 3, 4, 5)]]
    return list(
        dict.fromkeys(", ".join(filter(None, labels)) for labels in specimens if any(labels))
    )


def _limited(name: str, obr: Segment) -> str:
    if len(name) > _NAME_LENGTH_MAX:  # Each result of the report stores a copy.
        text = f"the specimen or parent result has over {_NAME_LENGTH_MAX} characters; "
        text += "send a shorter name in SPM-4 or OBR-26.3"
        raise Rejected(obr.problem("hl7v2.too_large", text))
    return name
