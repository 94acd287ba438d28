"""One search in several types (FHIR R4 §3.1.1.2): by the parameters that all of them have."""

from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from gateway.fhir.model.search.criteria import Criterion, Filter, Missing
from gateway.fhir.model.search.parameters import Parameter
from gateway.fhir.model.search.problem import SearchProblem
from gateway.fhir.model.search.query import Query


def combined(queries: Sequence[Query]) -> Query:
    """Merges one search, parsed for each of several types, into one query (FHIR R4 §3.1.1.2).
    Raises `SearchProblem` unless its parameters mean the same for all types."""
    first, *others = queries
    if not others:
        return first
    if any(each.used != first.used for each in others):
        raise _not_common("query")
    for keys in zip(*(each.sort for each in queries), strict=True):
        _parameter([each.parameter for each in keys])
    types = tuple(each.type for each in queries)
    return replace(
        first,
        types=types,
        criteria=tuple(map(_criterion, zip(*(each.criteria for each in queries), strict=True))),
        includes=tuple(dict.fromkeys(one for each in queries for one in each.includes)),
        used=(("_type", ",".join(types)), *first.used),
    )


def _criterion(criteria: Sequence[Criterion]) -> Criterion:
    first = criteria[0]
    if not isinstance(first, Filter | Missing):
        raise _not_common(first.parameter.name)
    if isinstance(first, Filter):
        # A client-assigned id resolves to a different ledger id for each type.
        operands = (one for each in criteria if isinstance(each, Filter) for one in each.operands)
        others = dict.fromkeys(each for each in operands if each not in first.operands)
        first = replace(first, operands=(*first.operands, *others))
    return replace(first, parameter=_parameter([each.parameter for each in criteria]))


def _parameter(parameters: Sequence[Parameter]) -> Parameter:
    first = parameters[0]
    if len({(each.kind, each.compartment) for each in parameters}) > 1:
        raise _not_common(first.name)
    targets = {each.targets for each in parameters}
    if len(targets) == 1:
        return first
    return structs.replace(
        first, targets=() if () in targets else tuple(sorted(set().union(*targets)))
    )


def _not_common(name: str) -> SearchProblem:
    cause = "a search across types supports only simple shared parameters; search each type alone"
    return SearchProblem("search.unsupported", name, cause, "not-supported")
