"""FHIRPath Patch (FHIR R4, fhirpatch.html): add, insert, delete, replace and move.

A patch needs the positions of elements, but FHIRPath libraries return only values. This module
therefore evaluates the subset that patches use: names, `[n]`, `first()`, `last()`, `ofType(type)`,
`extension('url')` and `where(path = 'text' and …)`. Anything else is rejected.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

from chain.exact_json import Number, Value
from gateway.fhir.definitions import Element, resource_definition, type_definition
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.primitives import is_primitive

PATH_LENGTH_MAX: Final = 1_024
PARTS_MAX: Final = 256
VISITS_MAX: Final = 50_000
"""The maximum number of elements that the paths of one patch may visit."""
_EQUALITY: Final = r"\s*([\w.]+|\$this)\s*=\s*'([^'\\]*)'"
_STEP: Final = (
    r"\[(?P<index>\d{1,6})\]"
    r"|\.(?P<end>first|last)\(\)"
    r"|\.ofType\((?P<type>\w+)\)"
    r"|\.extension\('(?P<url>[^'\\]*)'\)"
    rf"|\.where\((?P<where>{_EQUALITY}(?:\s+and\s{_EQUALITY})*)\s*\)"
    r"|\.`?(?P<name>\w++)`?(?!\()"
)


def malformed(text: str) -> FhirProblem:
    """Returns the error for a syntactically invalid patch, with the message `text`."""
    return problem(400, "patch.malformed", text, code="structure")


def not_applicable(text: str) -> FhirProblem:
    """Returns the error for a patch that does not fit the resource, with the message `text`."""
    return problem(422, "patch.not_applicable", text)


def too_costly(text: str) -> FhirProblem:
    """Returns the error for a patch that exceeds a limit, with the message `text`."""
    return problem(413, "patch.too_costly", text, code="too-costly", fix="use PUT instead")


@dataclass(frozen=True, slots=True, repr=False, eq=False)
class _Node:
    """A value of FHIR type `kind` inside the resource being patched, with its location."""

    value: Value
    kind: str
    parent: _Node | None = None
    element: Element | None = None
    index: int = 0

    def elements(self, name: str) -> list[Element]:
        """Returns the definitions of the child element `name`: one per type if it is a choice."""
        if not isinstance(self.value, dict) or is_primitive(self.kind):
            return []
        definition = (
            resource_definition(str(self.value.get("resourceType")))
            if self.kind == "Resource"
            else type_definition(self.kind)
        )
        known = () if definition is None else definition.elements.values()
        return [element for element in known if name in (element.name, element.choice)]

    def items(self, element: Element) -> list[tuple[Value, Value]]:
        """Returns (value, extras) for each repetition of a child element. The extras are a
        primitive's id and extensions, from the JSON field with a leading underscore."""
        assert isinstance(self.value, dict), "only a JSON object has child elements"
        values, extras = (_listed(self.value.get(at + element.name)) for at in ("", "_"))
        return list(zip_longest(values, extras))

    def store(self, element: Element, items: list[tuple[Value, Value]]) -> None:
        """Replaces the values of the child `element`. Each item is a pair: a value, and the object
        with a primitive value's id and extensions."""
        assert isinstance(self.value, dict), "only a JSON object has child elements"
        for column, name in enumerate((element.name, f"_{element.name}")):
            values = [pair[column] for pair in items]
            if all(value is None for value in values):
                self.value.pop(name, None)
            else:
                self.value[name] = values if element.many else values[0]

    def place(self) -> tuple[_Node, Element]:
        """Returns this value's parent object, and the definition of the element that has it."""
        if self.parent is None or self.element is None:
            raise not_applicable("the path selects the whole resource instead of an element")
        return self.parent, self.element


class FhirPathPatch:
    """Applies FHIRPath Patch operations to one resource, in place."""

    def __init__(self, resource: Resource) -> None:
        self._root = _Node(resource, "Resource")
        self._type = str(resource["resourceType"])
        self._visits = 0

    def apply(self, operation: Value) -> None:
        """Applies one operation, an item of Parameters.parameter. Raises `FhirProblem` if it is
        malformed (400), exceeds a limit (413) or does not fit the resource (422)."""
        if not isinstance(operation, dict) or operation.get("name") != "operation":
            raise malformed("each parameter must be named operation")
        parts = dict(_parts(operation))
        found = self._evaluate(_text(parts, "path"))
        match _text(parts, "type"):
            case "add":
                _add(_single(found), _text(parts, "name"), parts.get("value", {}))
            case "delete":
                if found:
                    _delete(_single(found))
            case "replace":
                _replace(_single(found), parts.get("value", {}))
            case "insert":
                parent, element, items = _list_of(found)
                _, value = _value([element], parts.get("value", {}))
                items.insert(_index(parts, "index", len(items)), (value, None))
                parent.store(element, items)
            case "move":
                parent, element, items = _list_of(found)
                moved = items.pop(_index(parts, "source", len(items) - 1))
                items.insert(_index(parts, "destination", len(items)), moved)
                parent.store(element, items)
            case _:
                raise malformed("the type must be add, insert, delete, replace or move")

    def _evaluate(self, path: str) -> list[_Node]:
        if len(path) > PATH_LENGTH_MAX:
            raise too_costly(f"a path may have at most {PATH_LENGTH_MAX} characters")
        rest = path.removeprefix(self._type) if path[:1].isupper() else f".{path}"
        nodes = [self._root]
        while rest:
            step = re.match(_STEP, rest, re.ASCII)
            if step is None:
                raise malformed(
                    "expected a path in this resource type that uses only names, [n], first(), "
                    "last(), ofType(), extension() and where(path = 'text')"
                )
            self._visit(len(nodes))
            nodes, rest = self._step(nodes, step), rest[step.end() :]
        return nodes

    def _step(self, nodes: list[_Node], step: re.Match[str]) -> list[_Node]:
        if step["name"]:
            return self._children(nodes, step["name"])
        if step["index"]:
            return nodes[int(step["index"]) :][:1]
        if step["end"]:
            return nodes[:1] if step["end"] == "first" else nodes[-1:]
        if step["type"]:
            return [node for node in nodes if node.kind == step["type"]]
        if step["where"]:
            tests = re.findall(_EQUALITY, step["where"])
        else:
            nodes, tests = self._children(nodes, "extension"), [("url", step["url"])]
        return [node for node in nodes if all(self._equals(node, *test) for test in tests)]

    def _equals(self, node: _Node, path: str, text: str) -> bool:
        nodes = [node]
        for name in path.split("."):
            self._visit(1)
            if name != "$this":
                nodes = self._children(nodes, name)
        return [node.value for node in nodes] == [text]

    def _children(self, nodes: list[_Node], name: str) -> list[_Node]:
        found: list[_Node] = []
        for node in nodes:
            elements = node.elements(name)
            if not elements:
                raise not_applicable("the path names an unknown or unsupported element")
            for element in elements:
                items = node.items(element)
                self._visit(len(items))
                found += [
                    _Node(value, element.kind, node, element, index)
                    for index, (value, _) in enumerate(items)
                ]
        return found

    def _visit(self, count: int) -> None:
        self._visits += count
        if self._visits > VISITS_MAX:
            raise too_costly(f"the paths of a patch may visit at most {VISITS_MAX} elements")


def _add(parent: _Node, name: str, part: Resource) -> None:
    element, value = _value(parent.elements(name), part)
    items = parent.items(element)
    if items and not element.many:
        raise not_applicable("the element already has a value; use replace")
    parent.store(element, [*items, (value, None)])


def _delete(node: _Node) -> None:
    parent, element = node.place()
    items = parent.items(element)
    del items[node.index]
    parent.store(element, items)
    if not parent.value:  # FHIR does not allow empty elements
        _delete(parent)


def _replace(node: _Node, part: Resource) -> None:
    parent, before = node.place()
    element, value = _value(parent.elements(before.path), part)
    items = parent.items(before)
    items[node.index] = (value, None)
    parent.store(before, [])
    parent.store(element, items)


def _single(nodes: list[_Node]) -> _Node:
    if len(nodes) != 1:
        raise not_applicable("the path must select exactly one element")
    return nodes[0]


def _list_of(nodes: list[_Node]) -> tuple[_Node, Element, list[tuple[Value, Value]]]:
    places = {node.place() for node in nodes}
    if len(places) == 1:
        parent, element = places.pop()
        items = parent.items(element)
        if element.many and len(items) == len(nodes):
            return parent, element, items
    raise not_applicable("the path must select one whole list")


def _value(elements: list[Element], part: Resource) -> tuple[Element, Value]:
    """Parses `part`, the Parameters part with a patch operation's new value. Returns (element,
    value), where the element is the one among `elements` that accepts the value's type."""
    kind, value = _typed(part)
    fitting = [
        element
        for element in elements
        if len(elements) == 1 or element.kind.lower() == kind.lower()
    ]
    if not fitting:
        raise not_applicable("no element with this name accepts a value of this type")
    element = fitting[0]
    if value is not None:
        return element, value
    if "part" not in part:
        raise malformed("a value in the operation is missing or empty")
    built = _Node({}, element.kind)
    for name, inner in _parts(part):
        _add(built, name, inner)
    return element, built.value


def _parts(parameter: Resource) -> Iterator[tuple[str, Resource]]:
    parts = _listed(parameter.get("part"))
    if len(parts) > PARTS_MAX:
        raise too_costly(f"a parameter may have at most {PARTS_MAX} parts")
    for part in parts:
        if not isinstance(part, dict) or not isinstance(name := part.get("name"), str):
            raise malformed("each part needs a name")
        yield name, part


def _typed(part: Resource) -> tuple[str, Value]:
    for name, value in part.items():
        if name.startswith("value"):
            return name.removeprefix("value"), value
    return "Resource", part.get("resource")


def _text(parts: dict[str, Resource], name: str) -> str:
    _, value = _typed(parts.get(name, {}))
    if not isinstance(value, str):
        raise malformed(f"the {name} part is missing or is not a string")
    return value


def _index(parts: dict[str, Resource], name: str, last: int) -> int:
    _, value = _typed(parts.get(name, {}))
    if not isinstance(value, Number) or not value.text.isdigit():
        raise malformed(f"the {name} part is missing or is not a non-negative integer")
    if int(value.text) > last:
        raise not_applicable(f"{name} is past the end of the list")
    return int(value.text)


def _listed(value: Value) -> list[Value]:
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
