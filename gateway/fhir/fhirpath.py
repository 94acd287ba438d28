"""Evaluates the subset of FHIRPath (normative release 1) that HL7's FHIR invariants use.

Expressions come already parsed from `gateway.fhir.r4`, never from a client. Every result is a
list, and an empty list means "unknown". An expression reads only inside its input, so it takes time
linear in the input's size. The JSON may be invalid; incomparable values yield unknown.

The `fhirpathpy` library serves only as a comparison in tests. It is much slower, and HL7's own
expression for dom-3 visits the whole resource once per contained resource, which a client could
abuse.
"""

from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Final, TypeAlias

from chain.exact_json import Number, Value
from gateway.fhir.identity import to_milliseconds
from gateway.fhir.primitives import fault
from gateway.fhir.r4 import Expression

Items: TypeAlias = list[Value]
"""A FHIRPath collection. None represents a primitive with extensions but no value."""
Evaluate: TypeAlias = Callable[[Value], Items]


def compiled(expression: Expression) -> Evaluate:
    """Compiles `expression` to a function. Raises `KeyError` for an unsupported operation."""
    name, *operands = expression
    if name == "this":
        return lambda this: [this]
    if name in _LITERALS:
        constant = [_LITERALS[name](operands[0])]
        return lambda _: constant
    left = compiled(operands[0])
    if name == "member":
        names = _json_names(operands[1:])
        return lambda this: _members(left(this), names)
    if len(operands) == 1:
        unary = _UNARY[name]
        return lambda this: unary(left(this))
    [right] = map(compiled, operands[1:])
    return _combined(name, left, right)


def _combined(name: str, left: Evaluate, right: Evaluate) -> Evaluate:
    if name == "or":
        return lambda this: first if (first := left(this)) == [True] else _or(first, right(this))
    if name == "where":
        return lambda this: [node for node in left(this) if right(node) == [True]]
    binary = _BINARY[name]
    return lambda this: binary(left(this), right(this))


def fields_read(expression: Expression) -> frozenset[str] | None:
    """Returns the JSON fields of its input that `expression` may read, or None if it may read the
    input as a whole."""
    name, *operands = expression
    if name == "this":
        return None
    if name == "member" and operands[0] == ["this"]:
        return _json_names(operands[1:])
    parts = [fields_read(operand) for operand in operands if isinstance(operand, list)]
    return None if None in parts else frozenset().union(*filter(None, parts))


def _json_names(elements: list[str]) -> frozenset[str]:
    return frozenset(prefix + name for name in elements for prefix in ("", "_"))


def _members(objects: Items, names: frozenset[str]) -> Items:
    found: Items = []
    for parent in objects:
        if not isinstance(parent, dict):
            continue
        for name in names.intersection(parent):
            member = parent[name]
            if name[0] == "_":
                if name[1:] not in parent:
                    found.append(None)
            elif isinstance(member, list):
                found += member
            else:
                found += (member,)
    return found


def _not(items: Items) -> Items:
    return [items == [False]] if items else []


def _or(left: Items, right: Items) -> Items:
    if [True] in (left, right):
        return [True]
    return [False] if left and right else []


def _known(test: Callable[[Items, Items], bool]) -> Callable[[Items, Items], Items]:
    return lambda left, right: [test(left, right)] if left and right and None not in left else []


def _on_text(test: Callable[[str, str], bool]) -> Callable[[Items, Items], Items]:
    return lambda left, right: [test(text, str(right[0])) for text in left if isinstance(text, str)]


def _ordered(*evidence: int) -> Callable[[Items, Items], Items]:
    def compare(left: Items, right: Items) -> Items:
        sign = _sign(left[0], right[0]) if left and right else None
        return [] if sign is None else [sign in evidence]

    return compare


def _sign(left: Value, right: Value) -> int | None:
    """Compares two numbers, dates or same-unit quantities. Returns -1, 0 or 1 if `left` is less
    than, equal to or greater than `right`, or None if they cannot be compared."""
    match left, right:
        case Number(text=a), Number(text=b) if not (
            fault("decimal", left) or fault("decimal", right)
        ):
            return int(Decimal(a).compare(Decimal(b)))
        case str(a), str(b):
            a_ms, b_ms = to_milliseconds(a), to_milliseconds(b)
            if a_ms is not None and b_ms is not None:
                return (a_ms > b_ms) - (a_ms < b_ms)
            # Dates of different precision are compared at the lower one.
            width = min(len(a), len(b), len("YYYY-MM-DD"))
            return (a[:width] > b[:width]) - (a[:width] < b[:width])
        case dict(low), dict(high) if _unit(low) == _unit(high):
            return _sign(low.get("value"), high.get("value"))
        case _:
            return None


def _unit(quantity: dict[str, Value]) -> tuple[Value, Value]:
    return quantity.get("system"), quantity.get("code", quantity.get("unit"))


def _sum(left: Items, right: Items) -> Items:
    """Implements FHIRPath addition for integers, which is all that FHIR's validation rules need."""
    return [Number(str(sum(int(term.text) for term in left + right if isinstance(term, Number))))]


_LITERALS: Final[Mapping[str, Callable[[str], Value]]] = {
    "string": str,
    "number": Number,
    "boolean": lambda text: text == "true",
}
_UNARY: Final[Mapping[str, Callable[[Items], Items]]] = {
    "count": lambda items: [Number(str(len(items)))],
    "empty": lambda items: [not items],
    "exists": lambda items: [bool(items)],
    "hasValue": lambda items: [len(items) == 1 and items[0] is not None],
    "not": _not,
    "toString": lambda items: [node.text if isinstance(node, Number) else node for node in items],
}
_BINARY: Final[Mapping[str, Callable[[Items, Items], Items]]] = {
    "and": lambda left, right: _not(_or(_not(left), _not(right))),
    "implies": lambda left, right: _or(_not(left), right),
    "xor": _known(lambda left, right: left != right),
    "=": _known(lambda left, right: left == right),
    "!=": _known(lambda left, right: left != right),
    # tim-9 has several values on the left, an error in FHIRPath. It means "any of them".
    "in": _known(lambda left, right: any(node in right for node in left)),
    "|": lambda left, right: left + right,
    "+": _sum,
    "<=": _ordered(-1, 0),
    ">=": _ordered(0, 1),
    ">": _ordered(1),
    "contains": _on_text(lambda text, part: part in text),
    "startsWith": _on_text(str.startswith),
}
