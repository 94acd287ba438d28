"""Finds the search parameters that repeat others, so that the index stores their values once.

Only the rows are shared. A resource's index entry has all the values of every parameter.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from gateway.fhir.r4 import Path
from gateway.fhir.search.parameters import TYPES, Parameter, parameters_of


def _extends(wider: Parameter, base: Parameter) -> bool:
    # Truncation keeps the first values, so only those of the first path are sure to be in both.
    return base.paths == wider.paths[:1] and wider == replace(
        base, name=wider.name, paths=wider.paths
    )


def _families() -> Iterator[tuple[str, list[str]]]:
    for resource_type in TYPES:
        by_paths: defaultdict[tuple[Path, ...], list[str]] = defaultdict(list)
        for parameter in parameters_of(resource_type).values():
            if parameter.kind == "reference":
                by_paths[parameter.paths].append(parameter.name)
        yield from ((resource_type, names) for names in by_paths.values() if len(names) > 1)


BASES: Final[Mapping[tuple[str, str], str]] = {
    (resource_type, wider.name): base.name
    for resource_type in TYPES
    for wider in parameters_of(resource_type).values()
    if wider.kind in {"token", "quantity"} and len(wider.paths) > 1
    for base in parameters_of(resource_type).values()
    if _extends(wider, base)
}
"""Maps (resource type, parameter) to the parameter that it extends, as `combo-code` extends `code`.
It has rows only for the values that this base lacks, and a search by it reads the rows of both."""

FAMILIES: Final[Mapping[tuple[str, str], list[str]]] = {
    (resource_type, name): names for resource_type, names in _families() for name in names
}
"""Maps (resource type, reference parameter) to all that read the same element, such as `patient`
and `subject`. They share rows, in which one bit per parameter says whether it has that value."""


def without_repeats[T](
    resource_type: str, values: Mapping[str, tuple[T, ...]]
) -> dict[str, tuple[T, ...]]:
    """Returns `values`, which are listed by search parameter, without those that its base has."""
    kept = dict(values)
    for name in values:
        if (resource_type, name) in BASES:
            repeated = set(values.get(BASES[resource_type, name], ()))
            if rest := tuple(value for value in kept.pop(name) if value not in repeated):
                kept[name] = rest
    return kept
