"""Decides whether an allergy, condition, medication or device may still apply to a patient.

An entry is current unless it says that it is not, so a missing or unfamiliar status never hides
it. The web app follows the same rule, and `tests/vectors/current.json` keeps the two in agreement.
"""

from datetime import timedelta, timezone
from typing import Final

from client.bundle import objects_at
from gateway.fhir.names import Resource
from gateway.fhir.search.ranges import parse_date

WITHDRAWN: Final = frozenset(
    {"entered-in-error", "refuted", "stopped", "cancelled", "declined", "not-taken", "not-done"}
)
"""The statuses of an entry that was wrong or was called off."""
NOT_CURRENT: Final = WITHDRAWN | {"completed", "draft", "inactive", "resolved", "remission"}
_LAST_ZONE: Final = timezone(timedelta(hours=-12))
"""A date has no time zone, so it is over only when it is over everywhere."""


def is_current(resource: Resource, now_ms: int) -> bool:
    """Returns whether `resource`, which may be malformed, can still apply at `now_ms` (Unix ms)."""
    return NOT_CURRENT.isdisjoint(statuses(resource)) and not _has_ended(resource, now_ms)


def statuses(resource: Resource) -> set[str]:
    """Returns the codes of a resource's status, clinical status and verification status."""
    codings = objects_at(resource, ("clinicalStatus.coding", "verificationStatus.coding"))
    codes = [resource.get("status"), *(coding.get("code") for _, coding in codings)]
    return {code for code in codes if isinstance(code, str)}


def dosages(resource: Resource) -> list[Resource]:
    """Returns the Dosages of a prescription or a medication statement."""
    return [dosage for _, dosage in objects_at(resource, ("dosageInstruction", "dosage"))]


def _has_ended(resource: Resource, now_ms: int) -> bool:
    # A result's period says when it was measured, and not how long it applies.
    if not str(resource.get("resourceType")).startswith(("Medication", "Device")):
        return False
    if (end_ms := _end_ms(resource, "effectivePeriod", "timingPeriod")) is not None:
        return end_ms <= now_ms
    ends = [_end_ms(dosage, "timing.repeat.boundsPeriod") for dosage in dosages(resource)]
    return bool(ends) and all(end_ms is not None and end_ms <= now_ms for end_ms in ends)


def _end_ms(element: Resource, *paths: str) -> int | None:
    for _, period in objects_at(element, paths):
        if isinstance(end := period.get("end"), str) and (found := parse_date(end, _LAST_ZONE)):
            return found.high
    return None
