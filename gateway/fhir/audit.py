"""Converts a logged access to a read-only FHIR AuditEvent (R4 §6.4).

The chain has only record ids and opaque category ids, so a record's type is shown only to callers
who may read that record.
"""

from collections.abc import Callable
from typing import Final

from chain.exact_json import Value
from gateway.fhir.identity import (
    CONSENT_BYTES,
    access_id,
    case_id,
    consent_id,
    instant,
    record_id,
)
from gateway.fhir.names import (
    ACT_REASON,
    CATEGORY,
    RECORD,
    Member,
    Party,
    Resource,
    coding,
    concept,
    extension,
    extensions,
    part,
    patient_reference,
    reference_to,
    source_of,
)
from ledger.ids import logged_ms, owner_of
from ledger.schema.consent import AccessEntry, DisputeEntry

_EVENT_TYPE: Final = "http://terminology.hl7.org/CodeSystem/audit-event-type"
_INTERACTION: Final = "http://hl7.org/fhir/restful-interaction"
_ENTITY_TYPE: Final = "http://terminology.hl7.org/CodeSystem/audit-entity-type"
_OBJECT_ROLE: Final = "http://terminology.hl7.org/CodeSystem/object-role"
SUCCESS: Final = "0"

TypeOf = Callable[[bytes], str | None]
"""A function that returns a record's resource type, or None if the requester may not know it."""


def audit_event(  # noqa: PLR0913 - one parameter for each source
    access: bytes,
    entry: AccessEntry,
    actor: Party,
    observer: Member,
    *,
    signer: Party | None = None,
    dispute: DisputeEntry | None = None,
    type_of: TypeOf = lambda _: None,
    user_name: str | None = None,
) -> Resource:
    """Returns the AuditEvent for the access log `entry` with the id `access`.

    `actor` is the person or service that read. `observer` is the actor's organization, or this
    node's if a patient read their own records. `signer` is listed too if it signed on behalf of
    `actor`. `dispute` is any complaint about the read, and `type_of` looks up a record's type.
    `user_name` is the name of the user for whom a service read, if the caller may see it.
    """
    at_ms = logged_ms(access)
    found: Resource = {
        "resourceType": "AuditEvent",
        "id": access_id(access),
        "meta": {
            "versionId": "1" if dispute is None else "2" if dispute.outcome is None else "3",
            "lastUpdated": instant(_changed_ms(at_ms, dispute)),
            "source": source_of(entry.organization, entry.actor),
        },
        "type": coding(_EVENT_TYPE, "rest", "RESTful Operation"),
        "subtype": [coding(_INTERACTION, "read", "read")],
        "action": "R",
        "recorded": instant(at_ms),
        "outcome": SUCCESS,
        "purposeOfEvent": [concept(ACT_REASON, entry.purpose)],
        "agent": [*_agents(entry, actor, observer, signer), *_user(entry, user_name)],
        "source": {"observer": reference_to(observer)},
        "entity": [_patient_entity(access, entry), *_entities(entry, type_of)],
    }
    extended = list[Value]()
    if entry.deferred is not None:
        accessed = instant(entry.deferred.accessed_ms)
        if entry.deferred.repeats is None:
            found["period"] = {"start": accessed, "end": accessed}
            extended.append(extension("deferred", valueInstant=accessed))
        else:
            found["period"] = {"start": accessed}
            first: Resource = {"reference": f"AuditEvent/{access_id(entry.deferred.repeats)}"}
            extended.append(extension("repeats", valueReference=first))
    if entry.flagged:
        extended.append(extension("flagged", valueBoolean=True))
    if dispute is not None:
        extended.append(_dispute(dispute))
    return {**found, "extension": extended} if extended else found


def _agents(
    entry: AccessEntry, actor: Party, observer: Member, signer: Party | None
) -> tuple[Resource, ...]:
    """Returns the AuditEvent agents: the reader (`actor`), their organization (`observer`), and the
    principal who signed for them (`signer`)."""
    reason: list[Value] = [concept(ACT_REASON, entry.purpose)]
    agents: list[Resource] = [
        {"who": reference_to(actor), "requestor": True, "purposeOfUse": reason}
    ]
    if entry.organization is not None:
        agents.append({"who": reference_to(observer), "requestor": False})
    if signer is not None and signer != actor:
        agents.append({"who": reference_to(signer), "requestor": False})
    return tuple(agents)


def _user(entry: AccessEntry, name: str | None) -> tuple[Resource, ...]:
    """Returns the agent for the user for whom a service read, if it named one."""
    if entry.user is None:
        return ()
    agent: Resource = {"altId": entry.user.hex(), "requestor": False}
    return (agent if name is None else {**agent, "name": name},)


def _patient_entity(access: bytes, entry: AccessEntry) -> Resource:
    detail: list[Value] = [{"type": "basis", "valueString": entry.basis}]
    if entry.cited is not None:
        cited = (
            f"Consent/{consent_id(entry.cited)}"
            if len(entry.cited) == CONSENT_BYTES
            else case_id(entry.cited)
        )
        detail.append({"type": entry.basis, "valueString": cited})
    # Use the records' owner, because the access may since have been moved to another patient's log.
    patient = owner_of(entry.records[0] if entry.records else access)
    return {
        "what": patient_reference(patient),
        "type": coding(_ENTITY_TYPE, "1", "Person"),
        "role": coding(_OBJECT_ROLE, "1", "Patient"),
        "detail": detail,
    }


def _entities(entry: AccessEntry, type_of: TypeOf) -> tuple[Resource, ...]:
    """Returns the AuditEvent entities for the access log `entry`: one per record or, if it lists no
    records, one per category and author. `type_of` looks up a record's resource type."""
    kind, role = coding(_ENTITY_TYPE, "2", "System Object"), coding(_OBJECT_ROLE, "4")
    if entry.records:
        return tuple(
            {"what": _record(record, type_of), "type": kind, "role": role}
            for record in entry.records
        )
    return tuple(
        {
            "what": {"identifier": {"system": CATEGORY, "value": content.category.hex()}},
            "type": kind,
            "role": role,
            "detail": [{"type": "author", "valueString": content.author.hex()}],
        }
        for content in entry.contents
    )


def _record(record: bytes, type_of: TypeOf) -> Resource:
    named, fhir_id = type_of(record), record_id(record)
    if named is not None:
        return {"reference": f"{named}/{fhir_id}"}
    return {"identifier": {"system": RECORD, "value": fhir_id}}


def _changed_ms(at_ms: int, dispute: DisputeEntry | None) -> int:
    if dispute is None:
        return at_ms
    return dispute.disputed_ms if dispute.resolved_ms is None else dispute.resolved_ms


def _dispute(dispute: DisputeEntry) -> Resource:
    parts = [part("disputed", valueInstant=instant(dispute.disputed_ms))]
    if dispute.outcome is not None:
        parts.append(part("outcome", valueCode=dispute.outcome))
    if dispute.resolved_ms is not None:
        parts.append(part("resolved", valueInstant=instant(dispute.resolved_ms)))
    return extensions("dispute", *parts)
