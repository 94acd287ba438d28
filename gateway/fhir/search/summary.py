"""Trims resources for `_summary` (FHIR R4 §3.1.1.5.8) and `_elements` (§3.1.1.5.9)."""

from typing import Final

from chain.exact_json import Value
from gateway.fhir.r4 import R4, ResourceType
from gateway.fhir.search.query import Summary

SUBSETTED: Final[dict[str, Value]] = {
    "system": "http://terminology.hl7.org/CodeSystem/v3-ObservationValue",
    "code": "SUBSETTED",
}
"""The tag that marks an incomplete resource, which must not be used for an update."""


_ALWAYS: Final = frozenset({"resourceType", "id", "meta", "implicitRules"})
_UNKNOWN: Final = ResourceType(frozenset(), frozenset(), {}, (), ())


def subset(
    resource: dict[str, Value], summary: Summary, elements: tuple[str, ...] = ()
) -> dict[str, Value]:
    """Returns the part of `resource` that a search's `_summary` and `_elements` parameters request.
    If they request only a part, the result is tagged `SUBSETTED`.

    Mandatory elements always stay. For unsupported types, a summary omits only the narrative.
    """
    if summary == "false" and not elements:
        return resource
    known = R4.resources.get(str(resource.get("resourceType")), _UNKNOWN)
    left = {
        name: value
        for name, value in resource.items()
        if _stays(name.removeprefix("_"), summary, elements, known)
    }
    left["meta"] = _tagged(left.get("meta"))
    return left


def _stays(name: str, summary: Summary, elements: tuple[str, ...], known: ResourceType) -> bool:
    if name in _ALWAYS or name in known.mandatory:
        return True
    if elements and name not in elements and known.choices.get(name) not in elements:
        return False
    match summary:
        case "true":
            return name in known.summary if known.summary else name != "text"
        case "text":
            return name == "text"
        case "data":
            return name != "text"
        case "count" | "false":
            return True


def _tagged(meta: Value) -> dict[str, Value]:
    members = dict(meta) if isinstance(meta, dict) else {}
    tags = members.get("tag")
    members["tag"] = [*(tags if isinstance(tags, list) else []), dict(SUBSETTED)]
    return members
