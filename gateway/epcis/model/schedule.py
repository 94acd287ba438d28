"""Query schedules, which determine when a subscription is due, in UTC (EPCIS 2.0 §8.2.5.3).

Each field has comma-separated numbers, ranges (`[1-5]`) or steps (`0/30`). An omitted field matches
every value if a smaller time unit is given, and otherwise only its first value. For example,
`hour=1, minute=5` runs every day at 01:05:00.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from gateway.epcis.problem import EpcisProblem

FIELDS: Final[Mapping[str, range]] = frozendict(
    {
        "second": range(60),
        "minute": range(60),
        "hour": range(24),
        "dayOfMonth": range(1, 32),
        "month": range(1, 13),
        "dayOfWeek": range(1, 8),
    }
)
"""The valid values of each schedule field, finest first. Day 1 of the week is Monday."""
FIELD_CHARACTERS_MAX: Final = 256
DAYS_AHEAD_MAX: Final = 366 * 9
"""How many days ahead to look for a schedule's next run. If there is none, it never runs."""
_ELEMENT: Final = re.compile(r"(\d{1,2})\Z|\[(\d{1,2})-(\d{1,2})\]\Z|(\d{1,2})/(\d{1,2})\Z")


@dataclass(frozen=True, slots=True)
class Schedule:
    """A parsed query schedule. `fits` has the allowed values of each time field, such as `hour`."""

    fits: Mapping[str, frozenset[int]]

    def after(self, at_ms: int) -> int | None:
        """Returns the first scheduled time after `at_ms` in Unix ms, or None if there is none."""
        start = datetime.fromtimestamp(at_ms // 1_000 + 1, UTC)
        for days in range(DAYS_AHEAD_MAX):
            day = start.date() + timedelta(days=days)
            if not self._day_fits(day.day, day.month, day.isoweekday()):
                continue
            earliest = (start.hour, start.minute, start.second) if days == 0 else (0, 0, 0)
            time = self._time_from(earliest)
            if time is not None:
                at = datetime(day.year, day.month, day.day, *time, tzinfo=UTC)
                return int(at.timestamp()) * 1_000
        return None

    def _day_fits(self, day: int, month: int, weekday: int) -> bool:
        return (
            day in self.fits["dayOfMonth"]
            and month in self.fits["month"]
            and weekday in self.fits["dayOfWeek"]
        )

    def _time_from(self, earliest: tuple[int, int, int]) -> tuple[int, int, int] | None:
        """Returns the first matching time of day at or after `earliest`, or None."""
        for hour in sorted(self.fits["hour"]):
            if hour < earliest[0]:
                continue
            for minute in sorted(self.fits["minute"]):
                if (hour, minute) < earliest[:2]:
                    continue
                for second in sorted(self.fits["second"]):
                    if (hour, minute, second) >= earliest:
                        return hour, minute, second
        return None


def schedule_of(fields: Mapping[str, object], where: str) -> Schedule:
    """Parses a schedule. Raises `EpcisProblem` if invalid; `where` is its path in the request."""
    if not fields or not set(fields) <= set(FIELDS):
        raise invalid_controls(f"one or more of {', '.join(FIELDS)}", where)
    given = {name: _values(name, fields[name], f"{where}.{name}") for name in fields}
    fits: dict[str, frozenset[int]] = {}
    finer = False
    for name, all_values in FIELDS.items():
        beginning = frozenset(all_values if finer or name == "dayOfWeek" else all_values[:1])
        fits[name] = given.get(name, beginning)
        finer = finer or name in given
    if "dayOfWeek" in given and "dayOfMonth" not in given:
        # A weekday alone matches any day of the month and any month.
        fits["dayOfMonth"] = frozenset(FIELDS["dayOfMonth"])
        fits["month"] = given.get("month", frozenset(FIELDS["month"]))
    return Schedule(fits)


def _values(name: str, text: object, where: str) -> frozenset[int]:
    allowed = FIELDS[name]
    expected = f"numbers or [ranges] from {allowed[0]} to {allowed[-1]}"
    if not isinstance(text, str) or not 0 < len(text) <= FIELD_CHARACTERS_MAX:
        raise invalid_controls(expected, where)
    found: set[int] = set()
    for element in text.split(","):
        match = _ELEMENT.match(element.strip())
        if match is None:
            raise invalid_controls(expected, where)
        found |= _element(match, allowed)
    if not found or not found <= set(allowed):
        raise invalid_controls(expected, where)
    return frozenset(found)


def _element(match: re.Match[str], allowed: range) -> set[int]:
    if match[1] is not None:
        return {int(match[1])}
    if match[2] is not None:
        return set(range(int(match[2]), int(match[3]) + 1))
    start, step = int(match[4]), int(match[5])
    return set(range(start, allowed.stop, step)) if step else set()


def invalid_controls(expected: str, where: str) -> EpcisProblem:
    """Returns the 400 error for an invalid subscription option, such as its schedule. `expected`
    describes a valid value, and `where` is the option's path in the request."""
    return EpcisProblem(
        400,
        "SubscriptionControlsException",
        "epcis.subscription_controls",
        f"expected {expected}",
        field=where,
    )
