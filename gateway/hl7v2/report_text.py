"""Tells the lines of a text from separate results. Senders put one line in each segment (OBX), and
use the sub-ID (OBX-4) to number either these lines or results such as the organisms of a culture.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

from chain.exact_json import canonical
from client.bundle import objects_at
from gateway.hl7v2 import codes
from gateway.hl7v2.datatypes import identity
from gateway.hl7v2.devices import goods_part
from gateway.hl7v2.message import Message, Segment
from gateway.hl7v2.resources import CORRECTED, PENDING, Converted

LINES: Final = ("TX", "FT")
"""The data types of a text that can have several lines."""
_FIRST_SUB_IDS: Final = ("", "0", "1")
_SECTIONS: Final = ("GDT", "IMP", "ADT")
"""The suffixes of a code (OBX-3) for a description, an impression and an addendum."""
_NARRATIVE_SUFFIXES: Final = ("&GDT", "&IMP")
_WITHOUT_RESULT: Final = ("cancelled", "entered-in-error")
Style: TypeAlias = Literal["prose", "specimens", "organisms", "values"] | None
"""What a department writes, if that is known."""
_Extent: TypeAlias = Literal["whole", "part", "single"] | None


@dataclass(frozen=True, slots=True)
class ReportText:
    """Reads the texts of one report."""

    report: Message
    style: Style
    parents: Collection[str]
    """The codes of the results that other reports in the message follow up."""

    def results(self) -> list[tuple[Message, _Extent]]:
        """Returns the segments of each result, and its `Fact.text`."""
        results: list[Message] = []
        for group in self.report.groups("OBX"):
            segments = group.all("OBX", "NTE", "PRT")
            if results and self._continues(results[-1].header, group.header):
                results[-1].segments.extend(segments)
            else:
                results.append(Message(segments))
        # Some senders number the lines through all sections, so only the first one starts at 1.
        sub_ids = (result.header.value(4) for result in results if self._is_prose(result.header))
        from_start = next(sub_ids, "") in _FIRST_SUB_IDS
        return [(result, self._extent(result.header, from_start=from_start)) for result in results]

    def _continues(self, first: Segment, obx: Segment) -> bool:
        if identity(first.field(3)) != identity(obx.field(3)) or not self._is_line(first):
            return False
        if not obx.value(2) and not obx.raw(5):
            return obx.value(11) in ("", first.value(11))  # A blank line needs no type.
        if not self._is_line(obx) or first.value(14) != obx.value(14):
            return False
        if (_status(first) in _WITHOUT_RESULT) != (_status(obx) in _WITHOUT_RESULT):
            return False
        return first.value(4) == obx.value(4) or self._is_prose(first)

    def _is_line(self, obx: Segment) -> bool:
        may_be_organism = self.style == "organisms" and obx.value(2) == "ST" and not obx.value(4)
        return _is_text(obx) and not may_be_organism

    def _is_prose(self, obx: Segment) -> bool:
        """Returns whether the sub-ID of `obx` numbers the lines of a text."""
        if not _is_text(obx) or obx.value(3) in self.parents or goods_part(obx):
            return False
        return self._is_known_prose(obx) or (self.style is None and obx.value(2) in LINES)

    def _is_known_prose(self, obx: Segment) -> bool:
        if self.style == "specimens" and not obx.value(4):
            return True
        return self.style == "prose" or obx.field(3).component(1, 2) in _SECTIONS

    def _extent(self, obx: Segment, *, from_start: bool) -> _Extent:
        if not self._is_line(obx):
            return None
        if self._is_prose(obx):
            # A text with a time of its own may be one of several notes under one order.
            may_be_note = obx.value(14) and not self._is_known_prose(obx)
            return "whole" if from_start and not may_be_note else "part"
        is_value = self.style in ("values", "organisms") and obx.value(2) not in LINES
        return "part" if obx.value(4) in _FIRST_SUB_IDS and not is_value else "single"


def stable_sub_id(obx: Segment, extent: _Extent) -> str:
    """Returns the sub-ID by which later messages find the result that starts with `obx`. The
    number of a section's first line changes with the length of the sections above it."""
    if extent == "whole" and obx.value(4) not in _FIRST_SUB_IDS:
        return "1"
    return obx.value(4)


def is_section(code: str) -> bool:
    """Returns whether a result with this code is the description or impression of a narrative."""
    return code.upper().endswith(_NARRATIVE_SUFFIXES)


def passage_of(result: Converted) -> bytes | None:
    """Returns what the results of one message share if they may be parts of one text: their report,
    their time, and their code unless they are sections. Returns None for any other result."""
    codings = objects_at(result.changes, ("code.coding",))
    is_narrative = any(is_section(str(coding.get("code"))) for _, coding in codings)
    if not result.fact.text or (result.fact.text == "whole" and not is_narrative):
        return None
    code = None if is_narrative else result.changes.get("code")
    return canonical([result.fact.report, result.changes.get("effectiveDateTime"), code])


def line_with_status(result: Message) -> Segment:
    """Returns the segment whose status (OBX-11) holds for all lines of `result`. A text is pending
    while any line is, and some senders mark only the changed line as corrected."""
    lines = result.all("OBX")
    pending = [line for line in lines if _status(line) in PENDING]
    corrected = [line for line in lines if _status(line) in CORRECTED]
    return (pending or corrected or lines)[0]


def _status(obx: Segment) -> str | None:
    return codes.RESULT_STATUSES.get(obx.value(11))


def _is_text(obx: Segment) -> bool:
    if obx.value(2) != "ST":
        return obx.value(2) in LINES
    # Reading the unit or range here would keep it from being reported as unmapped.
    is_measured = any(field.strip() for field in obx.fields[6:8])
    return not is_measured and not goods_part(obx)
