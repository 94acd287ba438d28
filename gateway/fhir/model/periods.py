"""Converts between FHIR's Period, which includes its end, and the ledger's, which does not.

In FHIR, an end date includes that whole day (R4 §2.24.0.11), and dates without a time are local.
The ledger uses UTC milliseconds. Many systems write the year 9999 for an open end, so that is
treated as no end.
"""

from datetime import UTC, tzinfo

from client.fhir_json import Value
from gateway.fhir.model.identity import FOREVER_MS, instant
from gateway.fhir.model.names import Resource
from gateway.fhir.model.search.ranges import DateRange, parse_date


def period(start_ms: int | None, end_ms: int | None) -> Resource:
    """Returns the Period for [`start_ms`, `end_ms`). A bound that is None or extreme is open."""
    found: Resource = {}
    if start_ms:
        found["start"] = instant(start_ms)
    if end_ms is not None and end_ms < FOREVER_MS:
        found["end"] = instant(end_ms - 1)
    return found


def start_of(value: Value, zone: tzinfo = UTC) -> int | None:
    """Returns the first millisecond of a valid Period, or None if it has no start."""
    text = value.get("start") if isinstance(value, dict) else None
    return _range(text, zone).low if isinstance(text, str) else None


def end_of(value: Value, zone: tzinfo = UTC) -> int | None:
    """Returns the first millisecond after a valid Period, or None if it has no end."""
    text = value.get("end") if isinstance(value, dict) else None
    if not isinstance(text, str) or text.startswith("9999"):
        return None
    return _range(text, zone).high


def _range(text: str, zone: tzinfo) -> DateRange:
    found = parse_date(text, zone)
    assert found is not None, "the resource was validated"
    return found
