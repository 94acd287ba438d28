"""Adds the patient's response (accepted, declined or has questions) to CarePlan resources.

The response is stored on the chain, not in the resource. The gateway adds it as an extension on
read, and strips that extension on write, because clients send back what they read. A plan that was
declined or replaced is read as `revoked`. `patient/plan-status.js` does the same in the browser.

The ledger identifies a plan by a hash that changes whenever the plan is encrypted again, as when a
security label is added. So that the response can still be found after such a change, the gateway
stores the original hash in the plan, in the same extension.
"""

from dataclasses import dataclass
from typing import Final, Literal

from chain.exact_json import Number, Value, canonical
from client.bundle import objects_at
from gateway.fhir.identity import case_id, instant
from gateway.fhir.names import EXTENSION, Party, Resource, extensions, part, reference_to
from ledger.schema.care import CarePlanEntry

PLAN: Final = "care-plan"
REVOKED: Final = "revoked"
_DOCUMENT: Final = "document"
_ENDED_BY_AUTHOR: Final = ("completed", "entered-in-error", REVOKED)


@dataclass(frozen=True, slots=True)
class Proposal:
    """A CarePlan on the ledger. `entry` has its version and the patient's response."""

    plan: bytes
    entry: CarePlanEntry
    is_replaced: bool

    @property
    def ended(self) -> Literal["declined", "replaced"] | None:
        if self.entry.answer == "decline":
            return "declined"
        return "replaced" if self.is_replaced else None


def with_status(resource: Resource, proposal: Proposal) -> Resource:
    """Returns the CarePlan `resource` with the status that its readers see."""
    if proposal.ended is None or resource.get("status") in _ENDED_BY_AUTHOR:
        return resource
    return resource | {"status": REVOKED}


def with_answer(resource: Resource, proposal: Proposal, answered_by: Party | None) -> Resource:
    """Returns the CarePlan `resource` with its status on the ledger, and an extension for the
    patient's response, which `answered_by` gave."""
    entry = proposal.entry
    parts = [
        part("plan", valueId=case_id(proposal.plan)),
        part("version", valuePositiveInt=Number(str(entry.version))),
        part("proposed", valueInstant=instant(entry.proposed_ms)),
    ]
    if entry.answer is not None:
        parts.append(part("answer", valueCode=entry.answer))
    if entry.answered_ms is not None:
        parts.append(part("answered", valueInstant=instant(entry.answered_ms)))
    if answered_by is not None:
        parts.append(part("answeredBy", valueReference=reference_to(answered_by)))
    if proposal.ended is not None:
        parts.append(part("ended", valueCode=proposal.ended))
    return _with_parts(with_status(resource, proposal), *parts)


def with_citation(resource: Resource, document: bytes) -> Resource:
    """Returns the CarePlan with an extension that cites `document`, the hash of an earlier version
    of the same plan. The ledger stores the patient's response under this hash."""
    return _with_parts(resource, part(_DOCUMENT, valueString=document.hex()))


def citations(resource: Resource) -> set[str]:
    """Returns the hashes, in hex, of the earlier versions that a CarePlan lists in an extension, if
    any. The ledger may store the patient's response to the plan under one of these hashes."""
    return {
        str(inner.get("valueString"))
        for _, outer in objects_at(resource, ("extension",))
        for _, inner in objects_at(outer, ("extension",))
        if (outer.get("url"), inner.get("url")) == (EXTENSION + PLAN, _DOCUMENT)
    }


def is_same_plan(first: Resource, second: Resource) -> bool:
    """Returns whether two CarePlans are equal, ignoring `id`, `meta` and the patient's response."""
    plans = (
        without_ledger_extensions(plan) | {"id": None, "meta": None} for plan in (first, second)
    )
    return len(set(map(canonical, plans))) == 1


def _with_parts(resource: Resource, *parts: Resource) -> Resource:
    bare = without_ledger_extensions(resource)
    present = bare.get("extension")
    theirs: list[Value] = present if isinstance(present, list) else []
    return {**bare, "extension": [*theirs, extensions(PLAN, *parts)]}


def without_ledger_extensions(resource: Resource) -> Resource:
    """Removes the extension that the gateway adds to show a patient's response to a care plan."""
    found = resource.get("extension")
    if not isinstance(found, list):
        return resource
    kept = [
        extension
        for extension in found
        if not (isinstance(extension, dict) and extension.get("url") == EXTENSION + PLAN)
    ]
    if len(kept) == len(found):
        return resource
    bare = {name: value for name, value in resource.items() if name != "extension"}
    return {**bare, "extension": kept} if kept else bare
