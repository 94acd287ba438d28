"""Rewrites a resource's references to other entries of its bundle, and changes nothing else.

A server that assigns ids must update Reference, uri, url, oid, uuid and canonical elements, and
links and images in narratives (FHIR R4 §3.1.0.11.2). Type definitions identify these, so a string
that only looks like a URN, such as an Identifier's value, is left alone. Numbers keep their text,
and JSON fields keep their order.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from chain.exact_json import Value, compact
from gateway.fhir.definitions import Definition, Element, resource_definition, type_definition
from gateway.fhir.memo import ElementMemo
from gateway.fhir.outcome import Issue

Resource = dict[str, Value]

Use = Literal["reference", "uri", "link"]
"""Where a rewritable URL occurs: in Reference.reference, a URI element, or a narrative link."""

_URIS: Final = frozenset({"uri", "url", "oid", "uuid", "canonical"})
_LINKING: Final = _URIS | {"xhtml"}
"""The primitive types that can have a URL to rewrite."""
_SUFFIX: Final = re.compile(r"[#|]")
_LINK: Final = re.compile(
    r"""(<(?:a\b[^<>]*?\bhref|img\b[^<>]*?\bsrc)\s*=\s*)(["'])([^"'<>]*)\2""", re.IGNORECASE
)
"""Matches a link or image URL in a narrative. It stops at the next tag, to take linear time."""


@dataclass(frozen=True, slots=True)
class Target:
    """The new text for a rewritten reference, and the type of the resource that it points to."""

    text: str
    type: str


Replace = Callable[[str, Use, str], "Target | Issue | None"]
"""A function that takes a URL, the kind of element that has it, and its FHIRPath. It returns a
replacement, an issue, or None to keep the URL."""


@dataclass(slots=True)
class _Rewriting:
    replace: Replace
    unchanged: ElementMemo[None]
    issues: list[Issue] = field(default_factory=list)

    def object(self, value: Value, definition: Definition, path: str) -> Value:
        # References in a document Bundle resolve only within it, so they stay as they are.
        if not isinstance(value, dict) or definition.name == "Bundle":
            return value
        changed = {}
        for name, member in value.items():
            element = definition.fields.get(name)
            if element is None or (type(member) is str and element.kind not in _LINKING):
                continue
            if definition.is_resource:
                new = self.once(name, member, definition, path)
            else:
                new = self.member(name, member, element, path)
            if new is not member:
                changed[name] = new
        return value | changed if changed else value

    def once(self, name: str, member: Value, definition: Definition, path: str) -> Value:
        """Rewrites the field `name` of a resource, unless it is known to need no change."""
        raw = compact(member)
        key = (definition.name, name, raw)
        if key in self.unchanged:
            return member
        new = self.member(name, member, definition.fields[name], path)
        # `replace` must see every reference: it records them, and resolves them by their entry.
        if new is member and b'"reference"' not in raw:
            self.unchanged.remember(key, None)
        return new

    def member(self, name: str, member: Value, element: Element, path: str) -> Value:
        extends = name != element.name
        here = f"{path}.{element.path}"
        if not isinstance(member, list):
            return self.one(member, element, here, extends=extends)
        items = [
            self.one(child, element, f"{here}[{index}]", extends=extends)
            for index, child in enumerate(member)
        ]
        return member if items == member else items

    def one(self, member: Value, element: Element, path: str, *, extends: bool) -> Value:
        if extends:
            return self.object(member, type_definition("Element"), path)
        if element.primitive:
            return self.text(member, element, path) if isinstance(member, str) else member
        if element.kind == "Resource":
            return self.inner(member, path)
        value = self.object(member, type_definition(element.kind), path)
        return self.reference(value, element, path) if element.kind == "Reference" else value

    def inner(self, member: Value, path: str) -> Value:
        kind = member.get("resourceType") if isinstance(member, dict) else None
        definition = resource_definition(kind) if isinstance(kind, str) else None
        return member if definition is None else self.object(member, definition, path)

    def text(self, member: str, element: Element, path: str) -> str:
        if element.kind in _URIS:
            return self.replacement(member, "uri", path)
        if element.kind == "xhtml":
            return _LINK.sub(
                lambda found: (
                    f"{found.group(1)}{found.group(2)}"
                    f"{self.replacement(found.group(3), 'link', path)}{found.group(2)}"
                ),
                member,
            )
        return member

    def reference(self, value: Value, element: Element, path: str) -> Value:
        literal = value.get("reference") if isinstance(value, dict) else None
        if not isinstance(value, dict) or not isinstance(literal, str):
            return value
        here = f"{path}.reference"
        result = self.replace(literal, "reference", here)
        match result:
            case None:
                return value
            case Issue():
                self.issues.append(result)
                return value
            case Target():
                if element.targets and result.type not in element.targets:
                    self.issues.append(
                        Issue(
                            "value",
                            "fhir.wrong_target",
                            f"expected a reference to {' or '.join(element.targets)}",
                            (here,),
                        )
                    )
                return value if result.text == literal else {**value, "reference": result.text}

    def replacement(self, text: str, use: Use, path: str) -> str:
        result = self.replace(text, use, path)
        return result.text if isinstance(result, Target) else text


def rewrite(
    resource: Resource, path: str, replace: Replace, unchanged: ElementMemo[None] | None = None
) -> tuple[Resource, list[Issue]]:
    """Returns `resource` with each reference, URI and link passed through `replace`, and any
    issues. The original is not modified. `path` is its FHIRPath, for error locations.

    `unchanged` remembers the elements that need no change. Calls may share it if their `replace`
    functions treat URIs and links alike, and by their text alone. References are never skipped.
    """
    definition = resource_definition(str(resource.get("resourceType")))
    assert definition is not None, "a validated resource must have a known type"
    work = _Rewriting(replace, ElementMemo() if unchanged is None else unchanged)
    value = work.object(resource, definition, path)
    assert isinstance(value, dict)
    return value, work.issues


def split_suffix(text: str) -> tuple[str, str]:
    """Splits `text` into (URI, suffix), where the suffix is `#fragment`, `|version` or empty."""
    found = _SUFFIX.search(text)
    return (text, "") if found is None else (text[: found.start()], text[found.start() :])


def by_table(targets: Mapping[str, Target], text: str) -> Target | None:
    """Returns the replacement that `targets` has for the URL `text`, or None. A `#fragment` or
    `|version` suffix is ignored in the lookup and kept in the result."""
    name, suffix = split_suffix(text)
    found = targets.get(name)
    return None if found is None else Target(found.text + suffix, found.type)
