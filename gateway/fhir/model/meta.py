"""Adds the server's elements to a resource on read, and removes them before sealing.

The server controls `id`, `meta.versionId` and `meta.lastUpdated` (FHIR R4 §2.26.3.1). Everything
else is kept exactly as the author wrote it, in the canonical form of `client.fhir_json`.
"""

from typing import Final

from chain.errors import InvalidMessage
from client.fhir_json import Value, canonical, parse
from gateway.fhir.model.identity import instant, version_id

Resource = dict[str, Value]

_SERVER_MANAGED: Final = ("versionId", "lastUpdated", "_versionId", "_lastUpdated")


def without_server_elements(resource: Resource) -> Resource:
    """Returns `resource` without `id`, `meta.versionId` and `meta.lastUpdated`."""
    kept = {name: value for name, value in resource.items() if name not in {"id", "_id"}}
    meta = kept.get("meta")
    if isinstance(meta, dict):
        theirs = {name: value for name, value in meta.items() if name not in _SERVER_MANAGED}
        if theirs:
            kept["meta"] = theirs
        else:
            del kept["meta"]
    return kept


def with_server_elements(resource: Resource, fhir_id: str, version: int, at_ms: int) -> Resource:
    """Returns `resource` with the server's id, version and commit time. This replaces any id that
    was sealed with it, for example by `record put`."""
    bare = without_server_elements(resource)
    meta = bare.get("meta")
    theirs = meta if isinstance(meta, dict) else {}
    return {
        **bare,
        "id": fhir_id,
        "meta": {**theirs, "versionId": version_id(version), "lastUpdated": instant(at_ms)},
    }


def read_form(content: bytes, fhir_id: str, version: int, at_ms: int) -> bytes:
    """Adds the id, version and timestamp to stored JSON. Raises `InvalidMessage` if malformed."""
    value = parse(content)
    if not isinstance(value, dict):
        raise InvalidMessage("fhir.not_a_resource", "", "expected an object")
    return canonical(with_server_elements(value, fhir_id, version, at_ms))
