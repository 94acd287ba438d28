"""Adds the server's elements to a resource on read, and removes them before sealing.

The server controls `id`, `meta.versionId` and `meta.lastUpdated` (FHIR R4 §2.26.3.1), and names the
author in `meta.source`. Everything else is kept exactly as the author wrote it.
"""

from datetime import datetime
from typing import Final

from chain.exact_json import Value
from client.bundle import is_privacy_consent, objects_at
from gateway.fhir.identity import instant, version_id
from gateway.fhir.names import LEDGER_POLICY, MEMBER, NOT_ENFORCED, SOURCE_UPDATED, TRANSACTION
from gateway.fhir.provenance import RECEIPT_FORMAT

Resource = dict[str, Value]

RESTRICTED: Final[Resource] = {
    "system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality",
    "code": "R",
}
_LEDGER_MARKS: Final = {
    "AuditEvent": [("source.observer.identifier", "system", MEMBER)],
    "Consent": [("policy", "uri", LEDGER_POLICY)],
    "Provenance": [
        ("entity.what.identifier", "system", TRANSACTION),
        ("signature", "sigFormat", RECEIPT_FORMAT),
    ],
}
"""How to recognize a resource that the gateway built from the ledger, by resource type. Each item
is (path to an object in the resource, field of that object, value that the field has)."""
_SERVER_MANAGED: Final = (
    "versionId",
    "lastUpdated",
    "source",
    "_versionId",
    "_lastUpdated",
    "_source",
)


def labeled(resource: Resource) -> Resource:
    """Returns `resource` with the security label that puts it in the restricted category."""
    meta = next((meta for _, meta in objects_at(resource, ("meta",))), {})
    labels: list[Value] = [label for _, label in objects_at(meta, ("security",))]
    if RESTRICTED not in labels:
        labels.append(RESTRICTED)
    return {**resource, "meta": {**meta, "security": labels}}


def without_server_elements(resource: Resource) -> Resource:
    """Returns `resource` without the elements that the server controls, even in the `meta` of
    contained resources. A Consent or AuditEvent is tagged as not enforced by the ledger."""
    kept = {name: value for name, value in resource.items() if name not in {"id", "_id"}}
    if isinstance(contained := kept.get("contained"), list):
        kept["contained"] = [
            _without_server_meta(inner) if isinstance(inner, dict) else inner for inner in contained
        ]
    return _without_server_meta(with_origin(kept))


def with_origin(resource: Resource) -> Resource:
    """Adds the `not-enforced` tag to a client-written Consent or AuditEvent, to distinguish it from
    those built from the ledger. Other resources are returned unchanged. The tag is put first,
    because only a limited number of tags are indexed."""
    if resource.get("resourceType") not in ("AuditEvent", "Consent"):
        return resource
    tags = [tag for _, tag in objects_at(resource, ("meta.tag",)) if tag != NOT_ENFORCED]
    return with_meta(resource, tag=[dict(NOT_ENFORCED), *tags])


def is_ledgers(resource: Resource) -> bool:
    """Returns whether `resource` looks like a Consent, AuditEvent or Provenance that the gateway
    builds from the ledger. Clients may not store such a resource as a record."""
    marks = _LEDGER_MARKS.get(str(resource.get("resourceType")))
    if marks is None:
        return False
    return is_privacy_consent(resource) or any(
        label.get(name) == mark
        for path, name, mark in marks
        for _, label in objects_at(resource, (path,))
    )


def _without_server_meta(resource: Resource) -> Resource:
    kept = dict(resource)
    meta = kept.get("meta")
    if isinstance(meta, dict):
        theirs = {name: value for name, value in meta.items() if name not in _SERVER_MANAGED}
        if theirs:
            kept["meta"] = theirs
        else:
            del kept["meta"]
    return kept


def with_server_elements(
    resource: Resource, fhir_id: str, version: int, at_ms: int, source: str
) -> Resource:
    """Returns `resource` with the server's id, version, commit time and author URI (`source`).
    These replace any stored values, which an author with its own software could have forged."""
    ours = {"versionId": version_id(version), "lastUpdated": instant(at_ms), "source": source}
    return {**with_meta(without_server_elements(resource), **ours), "id": fhir_id}


def source_time(time: str) -> Resource:
    """Returns the extension that says when the source of an import had a resource."""
    return {"url": SOURCE_UPDATED, "valueInstant": time}


def with_source_time(resource: Resource, export_time: str | None) -> Resource:
    """Copies `meta.lastUpdated`, which the server replaces, into an extension that it stores. A
    resource without one gets `export_time`, if that is known."""
    time = export_time
    match resource:
        case {"meta": {"lastUpdated": str(updated)}} if last_updated_ms(resource) is not None:
            time = updated
    if time is None:
        return resource
    return with_meta(resource, extension=[*_other_extensions(resource), source_time(time)])


def without_source_time(resource: Resource) -> Resource:
    """Returns `resource` for a comparison that ignores what `with_source_time` has added."""
    return with_meta(resource, extension=_other_extensions(resource))


def _other_extensions(resource: Resource) -> list[Value]:
    extensions = (extension for _, extension in objects_at(resource, ("meta.extension",)))
    return [other for other in extensions if other.get("url") != SOURCE_UPDATED]


def source_time_ms(stored: Resource) -> float | None:
    """Returns the time that `with_source_time` has kept, if any."""
    for _, extension in objects_at(stored, ("meta.extension",)):
        if extension.get("url") == SOURCE_UPDATED:
            return _milliseconds(extension.get("valueInstant"))
    return None


def last_updated_ms(resource: Resource | None) -> float | None:
    match resource:
        case {"meta": {"lastUpdated": updated}}:
            return _milliseconds(updated)
    return None


def _milliseconds(time: Value) -> float | None:
    try:
        return datetime.fromisoformat(str(time)).timestamp() * 1_000
    except ValueError:  # FHIR allows leap seconds.
        return None


def with_meta(resource: Resource, **elements: Value) -> Resource:
    meta = resource.get("meta")
    return {**resource, "meta": {**(meta if isinstance(meta, dict) else {}), **elements}}
