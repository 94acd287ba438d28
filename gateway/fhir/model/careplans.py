"""Adds ledger data to CarePlan resources.

The resource is sealed as its author wrote it. The patient's response (accepted, declined or has
questions) is on the chain, and is added as an extension on read. The extension is stripped on
write, because clients send back what they read.
"""

from typing import Final

from client.fhir_json import Number, Value
from gateway.fhir.model.identity import case_id, instant
from gateway.fhir.model.names import EXTENSION, Party, Resource, extensions, part, reference_to
from ledger.schema.care import CarePlanEntry

PLAN: Final = "care-plan"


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
    bare = without_ledger_extensions(resource)
    present = bare.get("extension")
    theirs: list[Value] = present if isinstance(present, list) else []
    return {**bare, "extension": [*theirs, extensions(PLAN, *parts)]}


def without_ledger_extensions(resource: Resource) -> Resource:
    """Removes the extension that reads add from the ledger: the patient's response."""
    found = resource.get("extension")
    if not isinstance(found, list):
        return resource
    kept = [
        each
        for each in found
        if not (isinstance(each, dict) and each.get("url") == EXTENSION + PLAN)
    ]
    if len(kept) == len(found):
        return resource
    bare = {name: value for name, value in resource.items() if name != "extension"}
    return {**bare, "extension": kept} if kept else bare
