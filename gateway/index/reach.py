"""Works out whose records a search can match, so that a partly rebuilt index can answer it."""

from collections.abc import Callable
from typing import Final

from gateway.fhir.identity import to_owner
from gateway.fhir.search.criteria import (
    Chain,
    Criterion,
    Filter,
    Has,
    ReferenceOperand,
    TokenOperand,
)
from gateway.fhir.search.parameters import ID
from gateway.fhir.search.query import Query

EVERYONE: Final = frozenset({b""})
PATIENTS_MAX: Final = 50
"""A search that finds more patients by their details counts as one across all patients."""
FindOwners = Callable[[Query, int], set[bytes]]
"""A function that returns the owners of a search's matches, up to a limit."""


def reach(query: Query, find_owners: FindOwners) -> frozenset[bytes]:
    """Returns the owners whose records decide the matches of `query`, besides Patient resources and
    shared records. Returns `EVERYONE` if in doubt. `_include` is not considered."""
    # Any patient's record can refer to any other record.
    if query.revincludes or not all(map(_stays_with_patient, query.criteria)):
        return EVERYONE
    if query.type == "Patient" and not query.types:
        return frozenset()
    for criterion in query.criteria:
        if (owners := _named(criterion, find_owners)) is not None:
            return frozenset(owners)
    return EVERYONE


def _stays_with_patient(criterion: Criterion) -> bool:
    """Returns whether `criterion` reads only the resource itself and Patient resources."""
    if isinstance(criterion, Chain):
        return all(
            target == "Patient" and _stays_with_patient(inner)
            for target, inner in criterion.branches
        )
    return not isinstance(criterion, Has)


def _named(criterion: Criterion, find_owners: FindOwners) -> set[bytes] | None:
    """Returns the only owners whose records can match `criterion`, or None if anyone's can.

    The index drops the references of a compartment parameter to patients other than the owner.
    """
    if isinstance(criterion, Filter) and not criterion.modifier:
        return _named_by_id(criterion)
    if not isinstance(criterion, Chain) or not criterion.parameter.compartment:
        return None
    owners: set[bytes] = set()
    for _, inner in criterion.branches:
        owners |= find_owners(Query("Patient", (inner,)), PATIENTS_MAX + 1)
    return owners if len(owners) <= PATIENTS_MAX else None


def _named_by_id(wanted: Filter) -> set[bytes] | None:
    owners = set()
    for operand in wanted.operands:
        match operand:
            case TokenOperand(code=str(name)) if wanted.parameter is ID:
                owner = to_owner(name)
            case ReferenceOperand(type="" | "Patient", name=name) if wanted.parameter.compartment:
                owner = to_owner(name)
            case _:
                owner = None
        if owner is None:
            return None
        owners.add(owner)
    return owners
