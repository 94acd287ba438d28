"""Parses GS1 element strings from scanners and printed labels.

Accepts the raw form (`]d20109521141012345212017␝10LOT`, with the field separator FNC1 as ASCII 29
and an optional prefix that names the barcode type) and the human-readable form
(`(01)09521141012345(21)2017`). See GS1 General Specifications 3 (application identifiers), 5
(barcode types), 7.8 (element strings) and 7.12 (the century of a date).

Only the elements that identify the item and its expiry are validated. Barcodes have two-digit
years, so callers must pass the current year.
"""

import calendar
import re
from dataclasses import dataclass
from datetime import date
from functools import lru_cache
from typing import Final

lazy from biip import ParseError
lazy from biip.gs1_application_identifiers import GS1ApplicationIdentifier

from chain.errors import InvalidMessage
from supply.epcis.keys import SERIAL_CHARS_MAX, Identifier, from_elements

ELEMENT_STRING_CHARS_MAX: Final = 512

SEPARATOR: Final = "\x1d"
"""The FNC1 character that scanners send between the fields of a GS1 barcode."""

_SYMBOLOGIES: Final = ("]C1", "]d2", "]Q3", "]e0", "]J1")
_BRACKETED: Final = re.compile(r"\(([0-9]{2,4})\)")
_AI_DIGITS_MAX: Final = 4

_KEYS: Final = (
    ("00",),
    ("8006", "22", "10", "21"),
    ("01", "22", "10", "21", "235"),
    ("8003",),
    ("8004",),
    ("8010", "8011"),
    ("8017",),
    ("8018",),
    ("253",),
    ("255",),
    ("401",),
    ("402",),
    ("414", "254"),
    ("417",),
)
"""The GS1 keys to look for in a barcode, with their qualifiers. The first one found identifies the
barcode, so keys for items are listed before those for locations."""
_LOT_AND_EXPIRY: Final = ("10", "17", "7003")
"""Application identifiers for an item's lot and expiry, which are validated along with its GTIN or
other GS1 key."""

_Elements = list[tuple[str, str, int]]
"""A barcode's parsed fields, as (application identifier, value, offset)."""


@dataclass(frozen=True, slots=True)
class ElementString:
    """A parsed barcode. `item` is the most specific thing it identifies, such as a pack or lot."""

    elements: tuple[tuple[str, str], ...]
    item: Identifier
    lot: str
    expiry: date | None

    def value(self, ai: str) -> str:
        """Returns the value for the application identifier `ai`, or an empty string."""
        return dict(self.elements).get(ai, "")


def read_barcode(text: str, this_year: int) -> ElementString:
    """Parses the barcode `text`, using `this_year` to find the century of two-digit years.

    Raises `InvalidMessage` (`barcode.*`, `identifier.*`), whose field gives the application
    identifier and its character offset in `text`.
    """
    if len(text) > ELEMENT_STRING_CHARS_MAX:
        raise InvalidMessage(
            "barcode.too_long", "", f"the barcode exceeds {ELEMENT_STRING_CHARS_MAX} characters"
        )
    is_bracketed = text.startswith("(", _data_start(text))
    return read_fields(_bracketed(text) if is_bracketed else _raw(text), this_year)


def read_fields(found: _Elements, this_year: int, *, any_lot: bool = False) -> ElementString:
    """Like `read_barcode`, for a list of (application identifier, value, offset). With `any_lot`, a
    lot number is not limited to GS1's characters."""
    values = {ai: value for ai, value, _ in reversed(found)}
    key = next((key for key in _KEYS if key[0] in values), None)
    if key is None:
        raise InvalidMessage("barcode.no_key", "", "the barcode does not identify an item")
    for ai, value, offset in found:
        if ai in {*key, *_LOT_AND_EXPIRY}:
            _check(ai, value, values[ai], f"({ai}) at {offset}")
    expiry = _expiry(found, this_year)
    item = _item(key, values, found, any_lot=any_lot)
    return ElementString(tuple(values.items()), item, values.get("10", ""), expiry)


def _check(ai: str, value: str, first: str, where: str) -> None:
    if value != first:
        raise InvalidMessage(
            "barcode.contradiction",
            where,
            "an application identifier appears twice with different values",
        )
    if ai in {"10", "21"} and len(value) > SERIAL_CHARS_MAX:
        raise InvalidMessage(
            "barcode.no_separator",
            where,
            f"the value exceeds {SERIAL_CHARS_MAX} characters, so the separator (FNC1) after it "
            "is missing; check the scanner's settings",
        )


def is_well_formed(barcode: ElementString) -> bool:
    """Returns whether every field has a value in the format of its application identifier."""
    for ai, value in barcode.elements:
        known = _known(ai)
        if not value or known is None or re.match(known.pattern, ai + value) is None:
            return False
    return True


def read_date(digits: str, this_year: int, where: str = "") -> date:
    """Parses a YYMMDD date, where day 00 means the last day of the month.

    The century is chosen so that the date is at most 49 years before or 50 years after `this_year`
    (GS1 General Specifications 7.12). `where` names the input in errors.
    """
    if re.fullmatch("[0-9]{6}", digits):
        year = int(digits[:2]) + this_year // 100 * 100
        distance = year - this_year
        if distance > 50:
            year -= 100
        elif distance < -49:
            year += 100
        month, day = int(digits[2:4]), int(digits[4:])
        try:
            return date(year, month, day or calendar.monthrange(year, month)[1])
        except ValueError:
            pass
    raise InvalidMessage("barcode.date", where, "not a valid date")


def _expiry(found: _Elements, this_year: int) -> date | None:
    """Returns the expiry date (application identifier 17 or 7003) in the barcode fields `found`."""
    days = {
        ai: (read_date if ai == "17" else _read_minute)(value, this_year, f"({ai}) at {offset}")
        for ai, value, offset in found
        if ai in {"17", "7003"}
    }
    return days.get("17") or days.get("7003")


def _read_minute(digits: str, this_year: int, where: str) -> date:
    """Returns the date of a YYMMDDhhmm timestamp."""
    if not re.fullmatch("[0-9]{4}(?!00)[0-9]{2}([01][0-9]|2[0-3])[0-5][0-9]", digits):
        raise InvalidMessage("barcode.date", where, "not a valid time")
    return read_date(digits[:6], this_year, where)


def _data_start(text: str) -> int:
    """Returns the offset of the first field, which follows any barcode type and separator."""
    at = 0
    if text.startswith("]"):
        if text[:3] not in _SYMBOLOGIES:
            raise InvalidMessage("barcode.symbology", "at 0", "this is not a GS1 barcode type")
        at = 3
    return at + text.startswith(SEPARATOR, at)


def _raw(text: str) -> _Elements:
    at = _data_start(text)
    found: _Elements = []
    while at < len(text):
        ai = _known(text[at : at + _AI_DIGITS_MAX])
        if ai is None:
            raise InvalidMessage("barcode.unknown_ai", f"at {at}", "unknown application identifier")
        end = text.find(SEPARATOR, at)
        end = len(text) if end < 0 else end
        start = at + len(ai)
        if not ai.separator_required:
            # An AI that needs no separator has a fixed-length format, such as N2+N6.
            end = min(end, start + int(ai.format.rpartition("N")[2]))
        found.append((ai.ai, text[start:end], at))
        at = end + text.startswith(SEPARATOR, end)
    return found


def _bracketed(text: str) -> _Elements:
    """Parses the `(01)…(21)…` form of a barcode. Parentheses around an unknown application
    identifier count as data."""
    marks = [mark for mark in _BRACKETED.finditer(text) if str(_known(mark[1])) == mark[0]]
    if not marks or marks[0].start() != _data_start(text):
        raise InvalidMessage("barcode.unknown_ai", "at 0", "unknown application identifier")
    ends = [mark.start() for mark in marks[1:]] + [len(text)]
    return [
        (mark[1], text[mark.end() : end].strip(f" {SEPARATOR}"), mark.start())
        for mark, end in zip(marks, ends, strict=True)
    ]


@lru_cache(maxsize=1_024)
def _known(digits: str) -> GS1ApplicationIdentifier | None:
    """Returns the application identifier that `digits` starts with, or None."""

    try:
        return GS1ApplicationIdentifier.extract(digits)
    except ParseError:
        return None


def _item(
    key: tuple[str, ...], values: dict[str, str], found: _Elements, *, any_lot: bool
) -> Identifier:
    places = {ai: f"({ai}) at {offset}" for ai, _, offset in reversed(found)}
    given = [ai for ai in key if ai in values]
    elements = [(ai, values[ai]) for ai in given]
    # Add one element at a time, so that an error points to the invalid one.
    for count, ai in enumerate(given[:-1], start=1):
        from_elements(elements[:count], places[ai], any_lot=any_lot)
    return from_elements(elements, places[given[-1]], any_lot=any_lot)
