"""English phrases about goods, shared by the command line and the API's check of a scanned pack."""

import datetime as dt
from typing import Final

from chain.types import DAY_MS
from client.models.lots import Amendment

HOLDS: Final = {
    "recalled": "the goods are recalled",
    "expired": "the goods have expired",
    "suspect": "the goods are reported as suspect",
    "excursion": (
        "the goods were outside their temperature range, and the manufacturer has not released them"
    ),
    "quarantined": "the goods are in quarantine",
}
"""The explanation of each kind of quality hold, a condition that blocks the use of goods."""
CHECK_SCANNER: Final = "correct the scanner's settings, or type the code"
_SPANS: Final = ((DAY_MS, "day"), (3_600_000, "hour"), (60_000, "minute"))
_LAST_S: Final = 253_402_300_799
"""The last Unix second that Python's dates support (year 9999). Ledger expiries can be later."""


def format_expiry(expires_ms: int | None) -> str:
    """Formats an expiry as on a label, with only the date if it is the end of a day."""
    if expires_ms is None:
        return "no expiry date"
    if expires_ms % DAY_MS == 0:
        return f"good until the end of {_time(expires_ms - DAY_MS).date()}"
    return f"good until {_time(expires_ms).isoformat()}"


def format_amendment(amendment: Amendment, expires_ms: int) -> str:
    """Describes `amendment`, a change of a lot's expiry date to `expires_ms`: who made it, why, and
    whether it extended or shortened the shelf life."""
    first_ms = amendment.earlier_ms[0] if amendment.earlier_ms else expires_ms
    change = "shortened to" if expires_ms < first_ms else "expiry date set to"
    if expires_ms > first_ms:
        change = "extended until"
    last_day = _time(max(expires_ms - 1, 0)).date()
    return f"{change} {last_day} by {amendment.organization}: {amendment.reason}"


def format_time_ago(then_ms: int, now_ms: int) -> str:
    """Formats a past time as "3 hours ago", or as a date if it is at least two days ago."""
    if now_ms - then_ms >= 2 * DAY_MS:
        return f"on {_time(then_ms).date()}"
    for span, unit in _SPANS:
        count = (now_ms - then_ms) // span
        if count > 0:
            return f"{count} {unit}{'' if count == 1 else 's'} ago"
    return "less than a minute ago"


def _time(at_ms: int) -> dt.datetime:
    return dt.datetime.fromtimestamp(min(at_ms // 1_000, _LAST_S), dt.UTC)
