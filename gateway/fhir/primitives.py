"""Validates the JSON type and format of each FHIR R4 primitive type (§2.24.0.1)."""

import binascii
import re
from collections.abc import Callable, Mapping
from datetime import date
from typing import Final, NamedTuple

from chain.exact_json import Number, Value

STRING_LENGTH_MAX: Final = 1 << 20
DECIMAL_EXPONENT_MAX: Final = 400
"""The largest exponent allowed in a decimal. Larger ones overflow in many clients."""

_YEAR: Final = r"([0-9]{4})"
_MONTH: Final = r"(0[1-9]|1[0-2])"
_DAY: Final = r"(0[1-9]|[12][0-9]|3[01])"
_CLOCK: Final = r"(?:[01][0-9]|2[0-3]):[0-5][0-9]:(?:[0-5][0-9]|60)(?:\.[0-9]{1,9})?"
_ZONE: Final = r"(?:Z|[+-](?:(?:0[0-9]|1[0-3]):[0-5][0-9]|14:00))"

_DATE: Final = re.compile(rf"{_YEAR}(?:-{_MONTH}(?:-{_DAY})?)?\Z")
_DATE_TIME: Final = re.compile(rf"{_YEAR}(?:-{_MONTH}(?:-{_DAY}(?:T{_CLOCK}{_ZONE})?)?)?\Z")
_INSTANT: Final = re.compile(rf"{_YEAR}-{_MONTH}-{_DAY}T{_CLOCK}{_ZONE}\Z")
_TIME: Final = re.compile(rf"{_CLOCK}\Z")
_ID: Final = re.compile(r"[A-Za-z0-9\-.]{1,64}\Z")
_WORD: Final = r"[^\s\x00-\x1f\x7f]+"
_CODE: Final = re.compile(rf"{_WORD}(?: {_WORD})*\Z")
_URI: Final = re.compile(rf"{_WORD}\Z")
_OID: Final = re.compile(r"urn:oid:[0-2](?:\.(?:0|[1-9][0-9]*))+\Z")
_UUID: Final = re.compile(r"urn:uuid:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_WHITE: Final = re.compile(r"[ \t\r\n]+")
_DECIMAL: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE]([+-]?[0-9]{1,4}))?\Z")
_INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,9})\Z")


class Fault(NamedTuple):
    """The reason why a value is invalid. `json_type` is true if its JSON type is wrong."""

    json_type: bool
    text: str


def fault(kind: str, value: Value) -> Fault | None:
    """Returns why `value` is invalid for the FHIR primitive type `kind`, or None if it is valid."""
    if kind == "boolean":
        valid = isinstance(value, bool)
        return None if valid else Fault(json_type=True, text="expected true or false")
    if kind in _NUMBERS:
        if not isinstance(value, Number):
            return Fault(json_type=True, text="expected a number")
        text = _NUMBERS[kind](value.text)
    elif not isinstance(value, str):
        return Fault(json_type=True, text="expected a string")
    elif not value or value.isspace():
        text = "empty strings are not allowed; omit the element"
    else:
        text = _TEXTS[kind](value)
    return None if text is None else Fault(json_type=False, text=text)


def is_primitive(kind: str) -> bool:
    return kind == "boolean" or kind in _NUMBERS or kind in _TEXTS


def _string(text: str) -> str | None:
    if len(text) > STRING_LENGTH_MAX:
        return f"the string exceeds {STRING_LENGTH_MAX} characters"
    if _CONTROL.search(text):
        return "control characters are not allowed"
    return None


def _matching(pattern: re.Pattern[str], expected: str) -> Callable[[str], str | None]:
    def check(text: str) -> str | None:
        if len(text) > STRING_LENGTH_MAX or not pattern.match(text):
            return f"expected {expected}"
        return None

    return check


def _dated(pattern: re.Pattern[str], expected: str) -> Callable[[str], str | None]:
    def check(text: str) -> str | None:
        parts = pattern.match(text)
        if parts is None:
            return f"expected {expected}"
        year, month, day = parts.groups()
        if int(year) == 0:
            return "there is no year 0"
        try:
            date(int(year), int(month or 1), int(day or 1))
        except ValueError:
            return "the month does not have this day"
        return None

    return check


def _base64(text: str) -> str | None:
    try:
        binascii.a2b_base64(_WHITE.sub("", text).encode("ascii"), strict_mode=True)
    except binascii.Error, UnicodeEncodeError:
        return "expected Base64 (RFC 4648 §4)"
    return None


def _decimal(text: str) -> str | None:
    parts = _DECIMAL.match(text)
    if parts is None:
        return "expected a decimal number"
    exponent = parts.group(1)
    if exponent is not None and abs(int(exponent)) > DECIMAL_EXPONENT_MAX:
        return f"the exponent exceeds {DECIMAL_EXPONENT_MAX}"
    return None


def _between(lowest: int, highest: int) -> Callable[[str], str | None]:
    def check(text: str) -> str | None:
        if not _INTEGER.match(text) or not lowest <= int(text) <= highest:
            return f"expected an integer from {lowest} to {highest}"
        return None

    return check


_NUMBERS: Final[Mapping[str, Callable[[str], str | None]]] = frozendict(
    {
        "decimal": _decimal,
        "integer": _between(-(2**31), 2**31 - 1),
        "positiveInt": _between(1, 2**31 - 1),
        "unsignedInt": _between(0, 2**31 - 1),
    }
)
_TEXTS: Final[Mapping[str, Callable[[str], str | None]]] = frozendict(
    {
        "base64Binary": _base64,
        "canonical": _matching(_URI, "a URI without whitespace"),
        "code": _matching(_CODE, "a code without leading, trailing or repeated whitespace"),
        "date": _dated(_DATE, "a date as YYYY, YYYY-MM or YYYY-MM-DD"),
        "dateTime": _dated(_DATE_TIME, "a date, or a date and time with seconds and a time zone"),
        "id": _matching(_ID, "1 to 64 characters from A-Z a-z 0-9 - ."),
        "instant": _dated(_INSTANT, "a date and time with seconds and a time zone"),
        "markdown": _string,
        "oid": _matching(_OID, "an OID as urn:oid:…"),
        "string": _string,
        "time": _matching(_TIME, "a time as hh:mm:ss"),
        "uri": _matching(_URI, "a URI without whitespace"),
        "url": _matching(_URI, "a URL without whitespace"),
        "uuid": _matching(_UUID, "a lowercase UUID as urn:uuid:…"),
        "xhtml": _string,
    }
)
