"""Adds ledger data to CarePlan and Goal resources.

The resource is sealed as its author wrote it. The patient's response (accepted, declined or has
questions) is on the chain, and is added as an extension on read. The extension is stripped on
write, because clients send back what they read.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from client.fhir_json import Number, Value
from gateway.fhir.model.identity import case_id, instant
from gateway.fhir.model.names import EXTENSION, Party, Resource, extensions, part, reference_to
from ledger.schema.care import CarePlanEntry, GoalReportEntry

PLAN: Final = "care-plan"
REPORT: Final = "goal-report"
_SERVER_MANAGED: Final = (EXTENSION + PLAN, EXTENSION + REPORT)
"""The URLs of the extensions that the server adds. It is a tuple, since input may be unhashable."""


@dataclass(frozen=True, slots=True)
class Report:
    """A progress report on a goal. `document` is a FHIR reference to its content, if readable."""

    entry: GoalReportEntry
    reported_by: Party
    document: str | None


def with_answer(
    resource: Resource, plan: bytes, entry: CarePlanEntry, answered_by: Party | None
) -> Resource:
    """Adds the plan's ledger id and version to a CarePlan, and the patient's response, if any."""
    parts = [
        part("plan", valueId=case_id(plan)),
        part("version", valuePositiveInt=Number(str(entry.version))),
        part("proposed", valueInstant=instant(entry.proposed_ms)),
    ]
    if entry.answer is not None:
        parts.append(part("answer", valueCode=entry.answer))
    if entry.answered_ms is not None:
        parts.append(part("answered", valueInstant=instant(entry.answered_ms)))
    if answered_by is not None:
        parts.append(part("answeredBy", valueReference=reference_to(answered_by)))
    return _extended(resource, extensions(PLAN, *parts))


def with_reports(resource: Resource, reports: Sequence[Report]) -> Resource:
    """Returns the Goal with one extension added for each progress report on the ledger, in
    order.
    """
    return _extended(resource, *(_report(each) for each in reports))


def without_ledger_extensions(resource: Resource) -> Resource:
    """Removes the extensions that reads add from the ledger: patient responses and progress
    reports.
    """
    found = resource.get("extension")
    if not isinstance(found, list):
        return resource
    kept = [
        each
        for each in found
        if not (isinstance(each, dict) and each.get("url") in _SERVER_MANAGED)
    ]
    if len(kept) == len(found):
        return resource
    bare = {name: value for name, value in resource.items() if name != "extension"}
    return {**bare, "extension": kept} if kept else bare


def _report(report: Report) -> Resource:
    parts = [
        part("planVersion", valuePositiveInt=Number(str(report.entry.plan_version))),
        part("reported", valueInstant=instant(report.entry.reported_ms)),
        part("reportedBy", valueReference=reference_to(report.reported_by)),
    ]
    if report.document is not None:
        parts.append(part("document", valueReference={"reference": report.document}))
    return extensions(REPORT, *parts)


def _extended(resource: Resource, *added: Resource) -> Resource:
    bare = without_ledger_extensions(resource)
    if not added:
        return bare
    present = bare.get("extension")
    theirs: list[Value] = list(present) if isinstance(present, list) else []
    return {**bare, "extension": [*theirs, *added]}
