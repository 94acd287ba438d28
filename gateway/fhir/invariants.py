"""Checks the FHIR R4 invariants of severity `error`, and reports them under their IDs in the
standard, such as `dom-3`.

Most are evaluated from HL7's FHIRPath expressions. Those that look outside their own element are
written by hand here, because HL7's expressions for them would take quadratic time.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Final

from msgspec import json

from chain.exact_json import Value, canonical
from client.bundle import objects_at
from gateway.fhir import narrative
from gateway.fhir.fhirpath import compiled, fields_read
from gateway.fhir.names import Resource
from gateway.fhir.outcome import Issue
from gateway.fhir.r4 import R4, Invariant
from gateway.fhir.references import type_of

_LOCAL_LINK: Final = re.compile(r"""["'](#[A-Za-z0-9\-.]{1,64})["']""")


class _Rule:
    """An invariant that is evaluated from HL7's expression."""

    def __init__(self, invariant: Invariant) -> None:
        self.invariant = invariant
        self.evaluate = compiled(invariant.expression)
        holds_if_empty = self.evaluate({}) != [False]
        self.triggers = fields_read(invariant.expression) if holds_if_empty else None
        """An object needs one of these fields to violate the invariant. If None, any object can."""


@cache
def has_invariants(kind: str) -> bool:
    return kind in _WRITTEN or bool(_generated(kind))


def violations(kind: str, value: Resource, path: str) -> Iterator[Issue]:
    """Yields an issue for each invariant of the FHIR type `kind` that `value` violates. Skips those
    that cannot be evaluated, such as low <= high for a Range with two different units."""
    for rule in _generated(kind):
        applies = rule.triggers is None or not rule.triggers.isdisjoint(value)
        if applies and rule.evaluate(value) == [False]:
            invariant = rule.invariant
            where = f"{path}.{invariant.element}" if invariant.element else path
            yield _issue(invariant.key, invariant.text, where)
    if kind in _WRITTEN:
        yield from _WRITTEN[kind](value, path)


def unused_contained(resource: Resource, path: str) -> Iterator[Issue]:
    """Yields an issue for each contained resource that is neither referenced nor refers to its
    container (FHIR invariant dom-3)."""
    contained = _objects(resource.get("contained"))
    used = set(_local_references(resource)) if contained else set()
    for index, inner in enumerate(contained):
        if f"#{inner.get('id')}" not in used and "#" not in _local_references(inner):
            text = "nothing refers to this contained resource; refer to it by #id or remove it"
            yield _issue("dom-3", text, f"{path}.contained[{index}]")


@cache
def _generated(kind: str) -> tuple[_Rule, ...]:
    found = json.decode(R4.invariants.get(kind, b"[]"), type=list[Invariant])
    return tuple(map(_Rule, found))


def _issue(key: str, text: str, path: str) -> Issue:
    return Issue("invariant", f"fhir.{key}", text, (path,))


def _objects(value: Value) -> list[Resource]:
    items = value if isinstance(value, list) else [value]
    return [member for member in items if isinstance(member, dict)]


def _local_references(resource: Resource) -> Iterator[str]:
    waiting: list[Value] = [resource]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict):
            waiting += value.values()
            if isinstance(div := value.get("div"), str):
                yield from _LOCAL_LINK.findall(div)
        elif isinstance(value, list):
            waiting += value
        elif isinstance(value, str) and value.startswith("#"):
            yield value


def _narrative(value: Resource, path: str) -> Iterator[Issue]:
    div = value.get("div")
    if isinstance(div, str) and (wrong := narrative.fault(div)) is not None:
        yield _issue(wrong[0], wrong[1], f"{path}.div")


def _observation(value: Resource, path: str) -> Iterator[Issue]:
    components = _objects(value.get("component"))
    if components and any(name.startswith(("value", "_value")) for name in value):
        own = _codings(value)
        if any(own & _codings(component) for component in components):
            text = (
                "a component has the same code as the Observation; give the value only in "
                "the component"
            )
            yield _issue("obs-7", text, path)


def _codings(value: Resource) -> set[bytes]:
    concepts = _objects(value.get("code"))
    return {canonical(coding) for concept in concepts for coding in _objects(concept.get("coding"))}


def _care_team_participant(value: Resource, path: str) -> Iterator[Issue]:
    match value:
        case {"onBehalfOf": _, "member": {"reference": str(member)}}:
            if type_of(member) not in {None, "Practitioner"}:
                yield _issue("ctm-1", "only a Practitioner can have onBehalfOf", path)
        case _:
            pass


def _document(value: Resource, path: str) -> Iterator[Issue]:
    if value.get("type") != "document":
        return
    identifier = value.get("identifier")
    if not isinstance(identifier, dict) or not {"system", "value"} <= identifier.keys():
        text = "a document needs an identifier with a system and a value"
        yield _issue("bdl-9", text, f"{path}.identifier")
    if "timestamp" not in value:
        yield _issue("bdl-10", "a document needs a timestamp", f"{path}.timestamp")
    first = dict(objects_at(value, ("entry.resource",))).get("entry[0].resource", {})
    if first.get("resourceType") != "Composition":
        yield _issue("bdl-11", "a document must start with a Composition", f"{path}.entry[0]")


_WRITTEN: Final[Mapping[str, Callable[[Resource, str], Iterator[Issue]]]] = {
    "Bundle": _document,
    "CareTeamParticipant": _care_team_participant,
    "Narrative": _narrative,
    "Observation": _observation,
}
