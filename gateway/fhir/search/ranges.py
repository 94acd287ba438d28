"""FHIR dates and numbers as ranges whose width is their precision.

A date is [low, high) in Unix milliseconds, so `"2013"` is a whole year (FHIR R4 §3.1.1.4.7). A date
without a time zone is in the server's. A number in a query extends half a unit of its last digit
each way (§3.1.1.4.6). A number in a resource is exact, unless it is a range or has a comparator.
"""

import re
from calendar import monthrange
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Context, Decimal, InvalidOperation
from functools import cache
from hashlib import sha256
from typing import Final, Literal, NamedTuple, TypeAlias, cast, get_args

Prefix: TypeAlias = Literal["eq", "ne", "gt", "lt", "ge", "le", "sa", "eb", "ap"]
PREFIXES: Final[tuple[Prefix, ...]] = get_args(Prefix)

OPEN_LOW_MS: Final = -(1 << 62)
OPEN_HIGH_MS: Final = 1 << 62
"""The timestamp that stands for the missing end of an open period."""
DIGITS_MAX: Final = 40
EXPONENT_MAX: Final = 400
_DAY_MS: Final = 86_400_000
_EPOCH_DAYS: Final = date(1970, 1, 1).toordinal()
_MILLISECOND: Final = timedelta(milliseconds=1)
_LOCAL_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - a local time, in any zone
_LAST_LOCAL_MS: Final = (date.max.toordinal() + 1 - _EPOCH_DAYS) * _DAY_MS - 1
_FINGERPRINT_DAYS: Final = range(-70 * 365, 90 * 365)
"""The days, counted from 1970, on which a time zone's UTC offset is sampled to notice that its
rules have changed. They cover 1900 to 2060."""
_DATE: Final = re.compile(
    r"(\d{4})(?:-(\d\d)(?:-(\d\d)(?:T(\d\d):(\d\d)(?::(\d\d)(?:\.(\d+))?)?"
    r"(Z|[+\- ]\d\d:\d\d)?)?)?)?\Z",
    re.ASCII,
)
_NUMBER: Final = re.compile(r"[+-]?\d{1,40}(?:\.\d{1,40})?(?:[eE][+-]?\d{1,4})?\Z", re.ASCII)
_EXACT: Final = Context(prec=2 * DIGITS_MAX)
_TENTH: Final = Decimal("0.1")


class DateRange(NamedTuple):
    """The range [low, high) in Unix milliseconds."""

    low: int
    high: int


class NumberRange(NamedTuple):
    low: Decimal
    high: Decimal


def parse_date(text: str, zone: tzinfo = UTC) -> DateRange | None:
    """Returns the range of a date, dateTime or instant, or None if `text` is invalid.

    `zone` applies if `text` has no UTC offset, so a day may last 23 or 25 hours. An ambiguous local
    time means its first occurrence. A space before the offset is read as a URL-decoded plus sign.
    """
    match = _DATE.match(text)
    if match is None or "00" in match.group(2, 3):
        return None
    year, month, day = map(int, match.groups("0")[:3])
    try:
        first = date(year, month or 1, day or 1).toordinal() - _EPOCH_DAYS
    except ValueError:
        return None
    low = first * _DAY_MS
    if match.group(4) is None:
        low, high = _utc_ms(low, zone), _utc_ms(low + _days(year, month, day) * _DAY_MS, zone)
        # Countries that moved across the date line have skipped whole days.
        return DateRange(low, max(high, low + 1))
    return _time_range(low, match, zone)


@cache
def zone_fingerprint(zone: tzinfo) -> str:
    """Returns a fingerprint of the time zone's UTC offsets, to detect stale indexed dates.

    The zone's name would not work: its rules change over time, and the system zone may be unnamed.
    """
    days = _FINGERPRINT_DAYS if zone.utcoffset(None) is None else (0,)
    starts = [_utc_ms(day * _DAY_MS, zone) for day in days]
    return sha256(str(starts).encode()).hexdigest()[:16]


def _utc_ms(local_ms: int, zone: tzinfo) -> int:
    offset = zone.utcoffset(_LOCAL_EPOCH + min(local_ms, _LAST_LOCAL_MS) * _MILLISECOND)
    assert offset is not None, "the time zone has no UTC offset for this time"
    return local_ms - offset // _MILLISECOND


def _days(year: int, month: int, day: int) -> int:
    if day:
        return 1
    if month:
        return monthrange(year, month)[1]
    return 366 if monthrange(year, 2)[1] == 29 else 365


def _time_range(low: int, match: re.Match[str], zone: tzinfo) -> DateRange | None:
    hour, minute, second = map(int, match.groups("0")[3:6])
    if hour > 23 or minute > 59 or second > 60:
        return None
    width = 60_000 if match.group(6) is None else 1_000
    low += (hour * 60 + minute) * 60_000 + second * 1_000
    if fraction := match.group(7):
        low += int(fraction[:3].ljust(3, "0"))
        width = 10 ** (3 - min(len(fraction), 3))
    offset = _offset_ms(match.group(8)) if match.group(8) else low - _utc_ms(low, zone)
    return None if offset is None else DateRange(low - offset, low - offset + width)


def _offset_ms(zone: str) -> int | None:
    """Returns an offset such as `+01:00` in ms, or None if it exceeds 14 hours (R4 §2.24.0.1)."""
    if zone == "Z":
        return 0
    hours, minutes = int(zone[1:3]), int(zone[4:6])
    if minutes > 59 or hours * 60 + minutes > 14 * 60:
        return None
    east = (hours * 60 + minutes) * 60_000
    return -east if zone[0] == "-" else east


def approximate(wanted: DateRange, now_ms: int) -> DateRange:
    """Widens the date range `wanted` on both sides by 10% of its distance from now, for a search
    with the `ap` (approximately) prefix (FHIR R4 §3.1.1.4.5)."""
    margin = max(abs(now_ms - wanted.low), abs(now_ms - wanted.high)) // 10
    return DateRange(wanted.low - margin, wanted.high + margin)


def parse_number(text: str) -> Decimal | None:
    """Parses a number, or returns None if it is invalid, or too large or small to index."""
    if not _NUMBER.match(text):
        return None
    try:
        number = _EXACT.create_decimal(text)
    except InvalidOperation:  # pragma: no cover - the pattern and its limits rule it out
        return None
    return None if abs(number.adjusted()) > EXPONENT_MAX else number


def implied(number: Decimal) -> NumberRange:
    """Returns the range that a number's precision implies, such as 1.45 to 1.55 for 1.5."""
    half = Decimal(5).scaleb(cast("int", number.as_tuple().exponent) - 1, _EXACT)
    return NumberRange(_EXACT.subtract(number, half), _EXACT.add(number, half))


def nearby(number: Decimal) -> NumberRange:
    """Returns the range for the `ap` prefix: within 10% of `number` (§3.1.1.4.6)."""
    margin = _EXACT.multiply(abs(number), _TENTH)
    return NumberRange(_EXACT.subtract(number, margin), _EXACT.add(number, margin))
