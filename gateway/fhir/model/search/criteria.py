"""Parsed search criteria. A filter's values are alternatives; all criteria must match."""

from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Literal, NamedTuple, TypeAlias

from gateway.fhir.model.search.parameters import Parameter
from gateway.fhir.model.search.ranges import DateRange, Prefix

Modifier: TypeAlias = Literal["", "exact", "contains", "not", "text", "identifier", "below"]


class TokenOperand(NamedTuple):
    """A token. `system` is None for any system and "" for none; `code` is folded, or None for
    any."""

    system: str | None
    code: str | None


class TextOperand(NamedTuple):
    """A string or uri, both as written and folded."""

    written: str
    folded: str


class DateOperand(NamedTuple):
    """A date. For the "ap" prefix, `range` has already been widened."""

    prefix: Prefix
    range: DateRange


class NumberOperand(NamedTuple):
    """A number or quantity. `unit` is a code or unit name. None matches any system or unit."""

    prefix: Prefix
    number: Decimal
    system: str | None
    unit: str | None


class ReferenceOperand(NamedTuple):
    """A reference. If `type` is "", `name` is a URI if it has a colon, or else an id of any
    type."""

    type: str
    name: str


Operand: TypeAlias = TokenOperand | TextOperand | DateOperand | NumberOperand | ReferenceOperand


@dataclass(frozen=True, slots=True)
class Filter:
    """Matches if any operand matches any of the resource's values, or, for "not", if none does."""

    parameter: Parameter
    modifier: Modifier
    operands: tuple[Operand, ...]


@dataclass(frozen=True, slots=True)
class Composite:
    """Matches if all filters of one of the `alternatives` match (FHIR R4 §3.1.1.4.17)."""

    parameter: Parameter
    alternatives: tuple[tuple[Filter, ...], ...]


@dataclass(frozen=True, slots=True)
class Missing:
    """Matches if the resource lacks the element or, when `absent` is false, has it."""

    parameter: Parameter
    absent: bool


@dataclass(frozen=True, slots=True)
class Chain:
    """Matches if the target of `parameter` has a branch's type and matches its criterion."""

    parameter: Parameter
    branches: tuple[tuple[str, "Criterion"], ...]


@dataclass(frozen=True, slots=True)
class Has:
    """Matches if a resource of `type` that matches `criterion` refers to this one by
    `parameter`."""

    type: str
    parameter: Parameter
    criterion: "Criterion"


Criterion: TypeAlias = Filter | Composite | Missing | Chain | Has


class SortKey(NamedTuple):
    parameter: Parameter
    descending: bool


class Include(NamedTuple):
    """Follows `parameter` (None for every reference) from resources of type `source` to those of
    type `target` ("" for any). `_revinclude` follows it backward."""

    source: str
    parameter: Parameter | None
    target: str
    iterate: bool


def depth(criterion: Criterion) -> int:
    """Returns the number of references between the resource and the compared value."""
    match criterion:
        case Filter() | Composite() | Missing():
            return 0
        case Chain(branches=branches):
            return 1 + max(depth(each) for _, each in branches)
        case Has(criterion=inner):
            return 1 + depth(inner)


def parameters(criterion: Criterion, resource_type: str) -> Iterator[tuple[str, Parameter]]:
    """Yields every (type, parameter) that `criterion` reads. The caller needs a scope for each."""
    match criterion:
        case Filter() | Composite() | Missing():
            yield resource_type, criterion.parameter
        case Chain(parameter=parameter, branches=branches):
            yield resource_type, parameter
            for each, inner in branches:
                yield from parameters(inner, each)
        case Has(type=source, parameter=parameter, criterion=inner):
            yield source, parameter
            yield from parameters(inner, source)
