"""Converts between FHIR's Period, which includes its end, and the ledger's, which does not.

FHIR R4 §2.24.0.11: an end given as a day includes all of that day. The ledger counts UTC
milliseconds from `start_ms` up to, but excluding, `end_ms`. Dates without a time are local days.
An end in the year 9999, which many systems write for an open period, counts as none.
"""

from datetime import UTC, tzinfo

from client.fhir_json import Value
from gateway.fhir.model.identity import FOREVER_MS, instant
from gateway.fhir.model.names import Resource
from gateway.fhir.model.search.ranges import DateRange, parse_date


def period(start_ms: int | None, end_ms: int | None) -> Resource:
    """The Period from `start_ms` up to, but excluding, `end_ms`; each may be None, or so far away
    that it counts as open."""
    found: Resource = {}
    if start_ms:
        found["start"] = instant(start_ms)
    if end_ms is not None and end_ms < FOREVER_MS:
        found["end"] = instant(end_ms - 1)
    return found


def start_of(value: Value, zone: tzinfo = UTC) -> int | None:
    """The first millisecond of a valid Period; None if it has no start."""
    text = value.get("start") if isinstance(value, dict) else None
    return _range(text, zone).low if isinstance(text, str) else None


def end_of(value: Value, zone: tzinfo = UTC) -> int | None:
    """The first millisecond after a valid Period; None if it has no end."""
    text = value.get("end") if isinstance(value, dict) else None
    if not isinstance(text, str) or text.startswith("9999"):
        return None
    return _range(text, zone).high


def _range(text: str, zone: tzinfo) -> DateRange:
    found = parse_date(text, zone)
    assert found is not None, "the resource was validated"
    return found
