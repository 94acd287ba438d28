"""Converts StructureDefinition constraints to the JSON of `gateway.fhir.r4.Invariant`.

fhirpathpy parses the expressions, and choices of types are resolved here, so that the gateway needs
neither a parser nor a model to evaluate them.
"""

from collections.abc import Iterator
from typing import Any

from fhirpathpy.parser import parse

from gateway.fhir.fhirpath import compiled
from tests.hl7.package import Json, Package, last

IN_CODE = {"ctm-1", "dom-2", "dom-3", "ele-1", "obs-7", "ref-1", "txt-1", "txt-2"}
"""Constraints that look outside their element or at XHTML. `gateway.fhir.validation` and
`gateway.fhir.invariants` check them by hand, in linear time."""
_CORRECTIONS = {
    "'no-show'": "'noshow'",  # app-4: use the code from the value set
    "'something'": "'http://terminology.hl7.org/CodeSystem/consentscope'",  # ppc-2 to ppc-5
}
_AT_FAULT = {"obs-6": "dataAbsentReason", "dom-4": "contained", "dom-5": "contained"}
_THIS = ["this"]


def constraints(element: Json) -> Iterator[Json]:
    """Yields the constraints to generate for an ElementDefinition, with R4's errata corrected."""
    for each in element.get("constraint", ()):
        if each["severity"] == "error" and each["key"] not in IN_CODE:
            expression = each["expression"]
            for wrong, right in _CORRECTIONS.items():
                expression = expression.replace(wrong, right)
            yield each | {"expression": expression}


def for_fhirpathpy(constraint: Json, path: str) -> Json:
    """Adapts a constraint for `fhirpathpy.evaluate`, which lacks hasValue(). That differs from
    exists() only for a primitive that has extensions but no value."""
    text = constraint["expression"].replace(f"{path}.", "").replace("hasValue()", "exists()")
    return {"base": path, "expression": text}


def invariants(package: Package, path: str) -> Iterator[Json]:
    """Yields the invariants of a type or backbone element, including those on its members. One that
    the gateway cannot evaluate has the expression None."""
    if path.startswith("Bundle"):
        return  # `gateway.fhir.bundles` and `invariants` check what the gateway needs.
    for each in constraints(package.element(path)):
        yield _invariant(each, _compile(package, each, path), _AT_FAULT.get(each["key"], ""))
    for name, element in package.children(path).items():
        for member, kind, of in package.members(element):
            if kind not in package.structures:
                continue
            inherited = {each["key"] for each in constraints(_root(package, kind))}
            profiles = [_root(package, last(each)) for each in of.get("profile", ())]
            for each in (one for source in (element, *profiles) for one in constraints(source)):
                if each["key"] not in inherited:
                    holds = _compile(package, each, kind)
                    failing = ["where", ["member", _THIS, member], ["not", holds]]
                    yield _invariant(each, holds and ["empty", failing], name)


def _root(package: Package, name: str) -> Json:
    return package.structures[name]["snapshot"]["element"][0]


def _invariant(constraint: Json, expression: list[Any] | None, element: str) -> Json:
    found = {"key": constraint["key"], "text": constraint["human"], "expression": expression}
    return found | ({"element": element} if element else {})


def _compile(package: Package, constraint: Json, context: str) -> list[Any] | None:
    try:
        found = _node(package, parse(constraint["expression"]), context)[0]
        compiled(found)
    except IndexError, KeyError, ValueError:
        return None
    return found


def _node(package: Package, node: Json, context: str) -> tuple[list[Any], str]:
    """Returns the converted expression, and its result type if that type has elements."""
    kind, children = node.get("type", ""), node.get("children", [])
    if kind == "LiteralTerm":
        return [children[0]["type"].removesuffix("Literal").lower(), node["text"].strip("'")], ""
    if kind == "ExternalConstantTerm":
        name = children[0]["children"][0]["text"]
        return ["string", {"ucum": "http://unitsofmeasure.org"}[name]], ""
    if kind == "InvocationTerm":
        return _invocation(package, children[0], _THIS, context)
    if kind == "InvocationExpression":
        return _invocation(package, children[1], *_node(package, children[0], context))
    if kind in {"", "EntireExpression", "TermExpression", "ParenthesizedTerm"}:
        return _node(package, children[0], context)
    [operator] = node["terminalNodeText"]
    return [operator, *(_node(package, each, context)[0] for each in children)], ""


def _invocation(package: Package, node: Json, focus: list[Any], of: str) -> tuple[list[Any], str]:
    [inner] = node["children"]
    if node["type"] == "FunctionInvocation":
        name, *lists = inner["children"]
        arguments = [_node(package, one, of)[0] for each in lists for one in each["children"]]
        return [name["text"], focus, *arguments], of
    if inner["text"] == of:
        return focus, of
    members = list(package.members(package.children(of)[inner["text"]]))
    return ["member", focus, *(member for member, _, _ in members)], members[0][1]
