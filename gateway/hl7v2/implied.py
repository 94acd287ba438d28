"""Works out what an HL7 v2 message says about the records that it does not name.

A visit holds its diagnoses and measurements, a report its results, and a list its allergies. A
message that cancels the holder, or lists its members anew, is also about the members that it omits.
"""

from dataclasses import replace
from typing import Final

from client.bundle import objects_at
from gateway.fhir import allergy_lists
from gateway.fhir.goods import goods_in
from gateway.fhir.names import Resource
from gateway.hl7v2.datatypes import coded
from gateway.hl7v2.resources import NOT_LISTED, Converted, Fact, is_withdrawn

HOLDERS: Final = ("Encounter", "DiagnosticReport", "AllergyIntolerance")
_IN_ERROR: Final = "entered-in-error"
_WRONG_DIAGNOSIS: Final[Resource] = {
    "verificationStatus": coded("condition-ver-status", _IN_ERROR),
    "clinicalStatus": None,
}
ENDED_DENIAL: Final[Resource] = {"clinicalStatus": coded("allergyintolerance-clinical", "inactive")}


def is_canceled(resource: Resource) -> bool:
    return resource.get("status") == "cancelled"


def holds(holder: Converted, member: Converted) -> bool:
    """Returns whether `member` belongs to the visit, report or allergy list of `holder`."""
    if holder.type == "Encounter":
        return member.changes.get("encounter") == {"reference": holder.placeholder}
    if holder.type == "DiagnosticReport":
        return member.fact.report == holder.fact.series
    return holder.type == member.type == "AllergyIntolerance"


def implied(holder: Converted, name: str, member: Resource) -> Converted | None:
    """Returns what `holder` says about its `member`, which the message omits, or None if it says
    nothing. `name` is the member's reference."""
    if is_withdrawn(member):
        return None
    if holder.type == "DiagnosticReport":
        changes = _by_report(holder)
    elif holder.fact.text:  # The member is a line of the text that this one replaces.
        changes = {"status": "cancelled"}
    elif not _has_key_of(holder, member):  # A sender's lists cover only what it has reported.
        return None
    elif holder.type == "Encounter":
        changes = _by_visit(holder, member)
    else:
        changes = _by_allergy_list(holder, member)
    return _statement(holder, name, member, changes) if changes else None


def omitted_line(text: Converted, name: str, line: Resource) -> Converted:
    """Returns the note for a `line` that `text` omits, and may or may not replace."""
    return _statement(text, name, line, _not_listed("this report's texts"))


def _statement(holder: Converted, name: str, member: Resource, changes: Resource) -> Converted:
    return replace(
        holder,
        type=str(member["resourceType"]),
        placeholder=name,
        key="",
        changes=changes,
        defaults={},
        fact=Fact(is_implied=True),
        is_restricted=False,
        parent="",
        readings=(),
        binaries={},
    )


def _has_key_of(holder: Converted, member: Resource) -> bool:
    identifiers = objects_at(member, ("identifier",))
    return any(identifier.get("system") == holder.key_system for _, identifier in identifiers)


def _by_report(report: Converted) -> Resource:
    return {"status": "cancelled"} if is_canceled(report.changes) else {}


def _by_visit(visit: Converted, member: Resource) -> Resource:
    is_diagnosis = member["resourceType"] == "Condition"
    if is_canceled(visit.changes):
        if is_diagnosis:
            return _WRONG_DIAGNOSIS
        # A recall must find an implant, even if its visit was canceled.
        return {} if any(map(any, goods_in(member))) else {"status": _IN_ERROR}
    if is_diagnosis and visit.fact.is_whole_list:
        return _WRONG_DIAGNOSIS | _not_listed("diagnoses of this visit")
    return {}


def _by_allergy_list(listed: Converted, allergy: Resource) -> Resource:
    if not listed.fact.is_whole_list:
        return {}
    if allergy_lists.denied_category(allergy):
        return ENDED_DENIAL
    # The list may come from a desk that did not ask, so the allergy stays active.
    return _not_listed("allergies") if allergy_lists.is_active(allergy) else {}


def _not_listed(subject: str) -> Resource:
    text = f"No longer listed: the reporting system's latest list of {subject} omits it."
    return {"note": [{"id": NOT_LISTED, "text": text}]}
