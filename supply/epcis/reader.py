"""Reads typed values from EPCIS JSON.

An invalid value is recorded as an error and read as empty, so that one pass finds all errors. See
EPCIS 2.0 section 7.3 (value types), its JSON schema, and JSON-LD 1.1 section 4.1.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal, InvalidOperation
from typing import Final

from chain.errors import InvalidMessage
from chain.exact_json import Number, Value
from supply.epcis.faults import Faults, child_pointer
from supply.epcis.identifiers import URI_CHARS_MAX, is_uri, parse_identifier
from supply.epcis.keys import Identifier
from supply.epcis.vocabulary import Vocabulary

DECIMAL_DIGITS_MAX: Final = 32
"""Maximum number of digits on each side of the decimal point, after applying the exponent."""

_OFFSET: Final = "Z|([+-])((?:0[0-9]|1[0-3]):[0-5][0-9]|14:00)"
_TIME: Final = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2})(?:\.([0-9]{1,12}))?"
    rf"(?:{_OFFSET})\Z"
)
_DATE: Final = re.compile(rf"([0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}})(?:{_OFFSET})?\Z")
"""An XML Schema date. Its time zone does not change the day that is printed on a label."""
_ZONE: Final = re.compile(r"([+-])(0[0-9]|1[0-3]|14):([0-5][0-9])\Z")
_UOM: Final = re.compile(r"[A-Z0-9]{2,3}\Z")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_IRI_SCHEMES: Final = frozenset({"http", "https", "urn"})

_Object = dict[str, Value]


class FieldReader:
    """Reads typed values from EPCIS JSON, and records validation errors instead of raising them."""

    def __init__(self, faults: Faults, prefixes: Mapping[str, str]) -> None:
        self.faults = faults
        self.prefixes = prefixes

    def text(self, value: Value, at: str) -> str:
        if not isinstance(value, str):
            self.faults.add("epcis.type", at, "expected a string")
            return ""
        if not value.strip():
            self.faults.add("epcis.empty", at, "expected a non-empty string")
        return value

    def uri(self, value: Value, at: str) -> str:
        text = self.text(value, at)
        if text.strip() and (len(text) > URI_CHARS_MAX or not is_uri(text)):
            self.faults.add("identifier.not_a_uri", at, "expected a URI")
        return text

    def identifier(self, value: Value, at: str) -> Identifier | None:
        """Reads the identifier at JSON pointer `at`. It must be a URI, not a canonical name."""
        text = self.text(value, at)
        if not text.strip():
            return None
        if not is_uri(text):
            self.faults.add("identifier.not_a_uri", at, "expected a URI")
            return None
        return self._attempt(lambda: parse_identifier(text, at))

    def word(self, vocabulary: Vocabulary, value: Value, at: str) -> str:
        """Reads `value`, at JSON pointer `at`, as a term of `vocabulary`. Returns a standard term
        without its prefix, or the URI of a user-defined term."""
        text = self.text(value, at)
        return (self._attempt(lambda: vocabulary.normalize(text, at)) or "") if text.strip() else ""

    def time(self, value: Value, at: str) -> int:
        """Reads the timestamp at JSON pointer `at`, and returns it in Unix milliseconds."""
        text = self.text(value, at)
        milliseconds = epoch_ms(text)
        if milliseconds is None and text.strip():
            self.faults.add(
                "epcis.time", at, "expected an ISO 8601 date and time with a UTC offset"
            )
        return milliseconds or 0

    def day(self, value: Value, at: str) -> date | None:
        text = self.text(value, at)
        if match := _DATE.match(text):
            try:
                return date.fromisoformat(match[1])
            except ValueError:
                pass
        if text.strip():
            self.faults.add("epcis.date", at, "expected a date in the format YYYY-MM-DD")
        return None

    def zone(self, value: Value, at: str) -> int:
        """Reads the UTC offset at JSON pointer `at`, and returns it in minutes. It may be at most
        14:00 (EPCIS 2.0 section 7.4.1)."""
        match = _ZONE.match(value) if isinstance(value, str) else None
        minutes = 60 * int(match[2]) + int(match[3]) if match else -1
        if match is None or minutes > 14 * 60:
            self.faults.add(
                "epcis.zone_offset", at, "expected an offset such as +02:00, up to 14:00"
            )
            return 0
        return -minutes if match[1] == "-" else minutes

    def uom(self, value: Value, at: str) -> str:
        """Reads the UN/CEFACT unit code at JSON pointer `at`, checking only its format."""
        text = self.text(value, at)
        if text.strip() and not _UOM.match(text):
            self.faults.add("epcis.uom", at, "expected a UN/CEFACT Recommendation 20 unit code")
        return text

    def decimal(self, value: Value, at: str) -> Decimal | None:
        """Reads the number at JSON pointer `at` without losing precision."""
        if not isinstance(value, Number):
            self.faults.add("epcis.type", at, "expected a number")
            return None
        number = _exact(value.text)
        if number is None:
            self.faults.add(
                "epcis.number", at, f"more than {DECIMAL_DIGITS_MAX} integer or decimal digits"
            )
        return number

    def object(self, value: Value, at: str) -> _Object:
        if not isinstance(value, dict):
            self.faults.add("epcis.type", at, "expected an object")
            return {}
        return value

    def items(self, value: Value, at: str, items_max: int) -> Iterator[tuple[Value, str]]:
        """Yields the items of the list at JSON pointer `at`, each with its own pointer."""
        if not isinstance(value, list):
            self.faults.add("epcis.type", at, "expected a list")
            return
        if len(value) > items_max:
            self.faults.add("epcis.too_many", at, f"the list has more than {items_max} entries")
            return
        for index, item in enumerate(value):
            yield item, f"{at}/{index}"

    def require(self, found: _Object, at: str, *names: str) -> None:
        """Records an error for each required field that the object `found`, at JSON pointer `at`,
        lacks. The remaining arguments name the required fields."""
        for name in names:
            if name not in found:
                self.faults.add("epcis.missing_field", f"{at}/{name}", "this field is required")

    def known_fields(
        self, found: _Object, at: str, known: Collection[str], *, extensible: bool
    ) -> None:
        """Records an error for each field of the object `found`, at JSON pointer `at`, that is not
        in `known`. If `extensible`, extension fields with a declared prefix are allowed too, and
        their contents are not checked."""
        for name in found:
            if name in known:
                continue
            here = child_pointer(at, name)
            if not extensible or ":" not in name:
                self.faults.add("epcis.unknown_field", here, "this field is not allowed here")
            elif name.split(":", 1)[0] not in (_IRI_SCHEMES | self.prefixes.keys()):
                self.faults.add(
                    "epcis.undeclared_prefix", here, "the prefix is not declared in @context"
                )

    def _attempt[T](self, read: Callable[[], T]) -> T | None:
        try:
            return read()
        except InvalidMessage as error:
            self.faults.take(error)
            return None


def _exact(text: str) -> Decimal | None:
    """Parses a decimal number. Returns None if it has more digits than `DECIMAL_DIGITS_MAX`."""
    try:
        number = Decimal(text)
    except InvalidOperation:
        return None
    fraction = -int(number.as_tuple().exponent)
    if number.adjusted() >= DECIMAL_DIGITS_MAX or fraction > DECIMAL_DIGITS_MAX:
        return None
    return number


def epoch_ms(text: str) -> int | None:
    """Parses an xsd:dateTimeStamp to Unix milliseconds, or returns None if it is invalid.

    The fourth fractional digit decides the rounding (CBV 2.0 section 8.9).
    """
    match = _TIME.match(text)
    if match is None:
        return None
    try:
        timestamp = datetime.fromisoformat(match[1]).replace(tzinfo=UTC)
    except ValueError:
        return None
    seconds = (timestamp - _EPOCH) // timedelta(seconds=1)
    if match[3]:
        hours, minutes = match[4].split(":")
        offset = 60 * (60 * int(hours) + int(minutes))
        if match[3] == "-":
            seconds += offset
        else:
            seconds -= offset
    digits = (match[2] or "").ljust(4, "0")
    return 1_000 * seconds + int(digits[:3]) + (digits[3] >= "5")
