"""The parsed criteria of a FHIR search. Criteria are combined with AND, their values with OR."""

from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Literal, NamedTuple, TypeAlias

from gateway.fhir.search.parameters import Parameter, parameters_of
from gateway.fhir.search.ranges import DateRange, Prefix

Modifier: TypeAlias = Literal["", "exact", "contains", "not", "text", "identifier", "below"]


class TokenOperand(NamedTuple):
    """A code and its code system to search for (a FHIR token). A field that is None matches
    anything. A `system` of `""` matches only codes without a system."""

    system: str | None
    code: str | None


class TextOperand(NamedTuple):
    """A string or URI to search for, as written and with case and accents removed (`folded`)."""

    written: str
    folded: str


class DateOperand(NamedTuple):
    """A date range to search for. For the `ap` (approximately) prefix, it is already widened."""

    prefix: Prefix
    range: DateRange


class NumberOperand(NamedTuple):
    """A number or quantity. `unit` is a code or unit name. Fields set to None match anything."""

    prefix: Prefix
    number: Decimal
    system: str | None
    unit: str | None


class ReferenceOperand(NamedTuple):
    """A reference `type/name`. If `type` is `""`, `name` is a URI or the id of any resource."""

    type: str
    name: str


Operand: TypeAlias = TokenOperand | TextOperand | DateOperand | NumberOperand | ReferenceOperand


@dataclass(frozen=True, slots=True)
class Filter:
    """A search criterion that matches if any value of `parameter` matches any of `operands`."""

    parameter: Parameter
    modifier: Modifier
    operands: tuple[Operand, ...]


@dataclass(frozen=True, slots=True)
class Composite:
    """A search criterion on paired values, such as a code and a quantity (FHIR R4 §3.1.1.4.17). It
    matches if all filters in one of the `alternatives` match."""

    parameter: Parameter
    alternatives: tuple[tuple[Filter, ...], ...]


@dataclass(frozen=True, slots=True)
class Missing:
    """A search with the `:missing` modifier. `absent` is true for `:missing=true`."""

    parameter: Parameter
    absent: bool


@dataclass(frozen=True, slots=True)
class Chain:
    """A chained search such as `subject.name=x`. `branches` has a criterion per target type."""

    parameter: Parameter
    branches: tuple[tuple[str, Criterion], ...]


@dataclass(frozen=True, slots=True)
class Has:
    """A `_has` search. It finds the resources that are referred to, through `parameter`, by a
    resource of `type` that matches `criterion`."""

    type: str
    parameter: Parameter
    criterion: Criterion


Criterion: TypeAlias = Filter | Composite | Missing | Chain | Has


class SortKey(NamedTuple):
    parameter: Parameter
    descending: bool


class Include(NamedTuple):
    """An `_include` or `_revinclude`, which follows the search `parameter` (None for all) from
    resources of type `source` to those of type `target`. A type of `""` means any type."""

    source: str
    parameter: Parameter | None
    target: str
    iterate: bool


def by_number(wanted: Filter) -> Chain | None:
    """Converts a `patient:identifier=x` filter to the chained search `patient.identifier=x`, and
    returns None for other filters. Searches try both, because the filter alone misses the records
    that refer to their Patient by id."""
    if wanted.modifier != "identifier" or not wanted.parameter.compartment:
        return None
    number = Filter(parameters_of("Patient")["identifier"], "", wanted.operands)
    return Chain(wanted.parameter, (("Patient", number),))


def depth(criterion: Criterion) -> int:
    """Returns how many references a chained or `_has` criterion follows, or 0 for a plain one."""
    match criterion:
        case Filter() | Composite() | Missing():
            return 0
        case Chain(branches=branches):
            return 1 + max(depth(branch) for _, branch in branches)
        case Has(criterion=inner):
            return 1 + depth(inner)


def parameters(criterion: Criterion, resource_type: str) -> Iterator[tuple[str, Parameter]]:
    """Yields every (resource type, search parameter) that `criterion` reads. The caller's access
    token must permit searching each of those types."""
    match criterion:
        case Filter() if chain := by_number(criterion):
            yield from parameters(chain, resource_type)
        case Filter() | Composite() | Missing():
            yield resource_type, criterion.parameter
        case Chain(parameter=parameter, branches=branches):
            yield resource_type, parameter
            for branch_type, inner in branches:
                yield from parameters(inner, branch_type)
        case Has(type=source, parameter=parameter, criterion=inner):
            yield source, parameter
            yield from parameters(inner, source)
