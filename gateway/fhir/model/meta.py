"""The elements that the server sets: added when a resource is read, removed before it is sealed.

`id`, `meta.versionId` and `meta.lastUpdated` are the server's (FHIR R4 §2.26.3.1); everything else
is the author's and is kept byte for byte, in the canonical spelling of `client.fhir_json`.
"""

from typing import Final

from chain.errors import InvalidMessage
from client.fhir_json import Value, canonical, parse
from gateway.fhir.model.identity import instant, version_id

Resource = dict[str, Value]

_OURS: Final = ("versionId", "lastUpdated", "_versionId", "_lastUpdated")


def without_server_elements(resource: Resource) -> Resource:
    """`resource` for sealing: without `id` and the server's elements of `meta`."""
    kept = {name: value for name, value in resource.items() if name not in {"id", "_id"}}
    meta = kept.get("meta")
    if isinstance(meta, dict):
        theirs = {name: value for name, value in meta.items() if name not in _OURS}
        if theirs:
            kept["meta"] = theirs
        else:
            del kept["meta"]
    return kept


def with_server_elements(resource: Resource, fhir_id: str, version: int, at_ms: int) -> Resource:
    """`resource` for a response: with its id on this server, its version, and its commit time.

    Replaces an id that was sealed with it (as `record put` does).
    """
    bare = without_server_elements(resource)
    meta = bare.get("meta")
    theirs = meta if isinstance(meta, dict) else {}
    return {
        **bare,
        "id": fhir_id,
        "meta": {**theirs, "versionId": version_id(version), "lastUpdated": instant(at_ms)},
    }


def seal_form(resource: Resource) -> bytes:
    """The bytes to seal."""
    return canonical(without_server_elements(resource))


def read_form(content: bytes, fhir_id: str, version: int, at_ms: int) -> bytes:
    """The bytes for a response, from the bytes that were sealed.

    Raises `InvalidMessage` if the author sealed something that is not a JSON object.
    """
    value = parse(content)
    if not isinstance(value, dict):
        raise InvalidMessage("fhir.not_a_resource", "", "an object expected")
    return canonical(with_server_elements(value, fhir_id, version, at_ms))
