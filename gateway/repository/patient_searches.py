"""Decides which patients a search names, and logs an access to their records before it runs.

Even an empty result or a count reveals something about a record. A human user's search, including
its chains and includes, therefore covers only the patients whom it names, unless it just looks up a
Patient by name, birth date or number. A service may search all records that it may read, and an
access is logged for each patient whom it names by id or number. Human users' searches also go to
the node's log, with the user, resource types, parameter names (never values) and match count.
"""

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from gateway.core.errors import ReadError
from gateway.fhir.identity import to_owner
from gateway.fhir.outcome import problem
from gateway.fhir.ownership import ADMINISTRATIVE_TYPES, SHAREABLE_TYPES
from gateway.fhir.search.criteria import (
    Chain,
    Composite,
    Criterion,
    DateOperand,
    Filter,
    Has,
    Operand,
    ReferenceOperand,
    TextOperand,
    TokenOperand,
    by_number,
)
from gateway.fhir.search.parameters import ID, Parameter, parameters_of, unqualified
from gateway.fhir.search.query import Query
from gateway.index.record_index_view import View
from gateway.records.access_log import WAITING_MAX
from gateway.repository.context import Context
from ledger import queries
from ledger.state import DecodedState

_LOG: Final = logging.getLogger("medlock.gateway")
_OF_PEOPLE: Final = frozenset({"birthdate", "family", "given", "identifier", "name"})
_NAMING: Final[Mapping[str, frozenset[str]]] = frozendict(
    {"Patient": _OF_PEOPLE, "RelatedPerson": _OF_PEOPLE}
)
"""The search parameters that can identify a person, by resource type. For a type that is not
listed, only `identifier` can."""
_NAMING_MODIFIERS: Final = frozenset({"", "exact"})
_NUMBER: Final = parameters_of("Patient")["identifier"]
_SELECTING: Final = ("_has:", ID.name)
"""The node's log omits search parameters that start with `_`, except those with these prefixes."""
_DAY_MS_MAX: Final = 2 * 86_400_000
"""The longest date range that counts as one day. It exceeds 24 hours to allow for clock changes."""
_LETTERS_MIN: Final = 2
NAMED_PATIENTS_MAX: Final = 50
"""The maximum number of patients that a human user's search may identify, since a short name can
match many."""


async def named(context: Context, searches: Sequence[Query]) -> set[bytes]:
    """Returns the patients whom `searches` name. Pass them to `context.logged`, which logs an
    access to their records and returns the context in which the searches must run.

    Raises `FhirProblem` (403) if a human user names too many patients, or names none in a search of
    a clinical resource type.
    """
    return await context.in_search_thread(partial(named_in_index, context, searches))


def named_in_index(context: Context, searches: Sequence[Query]) -> set[bytes]:
    """Does the blocking work of `named`."""
    with context.view(logged_only=False) as view:
        return {patient for search in searches for patient in _patients(context, view, search)}


def is_indirect(query: Query) -> bool:
    """Returns whether `query` can reach a patient's records without giving the patient's id: by a
    chained search, `_has`, `_revinclude` or a patient number."""
    return bool(query.revincludes) or any(
        isinstance(criterion, Chain | Has)
        or (isinstance(criterion, Filter) and by_number(criterion))
        for criterion in query.criteria
    )


def follows_references(query: Query) -> bool:
    """Returns whether `query` has a reference parameter, a chained search, `_has` or an include."""
    references = (criterion for criterion in query.criteria if isinstance(criterion, Filter))
    is_referring = any(criterion.parameter.kind == "reference" for criterion in references)
    return is_referring or bool(query.includes) or is_indirect(query)


def note_unopened(context: Context, view: View, query: Query, opened: set[bytes]) -> None:
    """Adds a warning to the response if a search by name or other patient details may have missed
    records that are not indexed. This happens if, in the index snapshot `view`, the details match
    nobody, too many patients, or a patient with unindexed records. The patients in `opened` are
    known to be fully indexed. Blocking."""
    details = tuple(
        detail for criterion in query.criteria for detail in _details(query.type, criterion)
    )
    if not is_indirect(query) or not (details or query.type == "Patient"):
        return
    # A chained search does not follow a self-reported Patient to the hospitals' records.
    matching = partial(view.owners, reported=query.type == "Patient")
    owners = matching(Query("Patient", details), NAMED_PATIENTS_MAX + 1)
    alone = (matching(Query("Patient", (detail,)), 1) for detail in _alternatives(details))
    if len(owners) > NAMED_PATIENTS_MAX or not (query.type == "Patient" or (owners and all(alone))):
        context.omitted.unopened = True
        return
    for owner in context.linked(view.permissions, owners - opened):
        with suppress(ReadError):
            context.omitted.unopened |= bool(context.missing(owner))


def _alternatives(details: Iterable[Criterion]) -> Iterator[Criterion]:
    """Yields a separate criterion for each value in a list such as `identifier=a,b`, because each
    value can identify a different patient."""
    for detail in details:
        if isinstance(detail, Composite) and len(detail.alternatives) > 1:
            yield from (
                replace(detail, alternatives=(alternative,)) for alternative in detail.alternatives
            )
        elif isinstance(detail, Filter) and len(detail.operands) > 1:
            is_naming = unqualified(detail.parameter.name) in _OF_PEOPLE
            yield from (
                replace(detail, operands=(operand,)) for operand in detail.operands if is_naming
            )


def _details(resource_type: str, criterion: Criterion) -> Iterator[Criterion]:
    """Yields the parts of a search criterion that describe the patient, such as `name=x` in
    `Observation?patient.name=x`."""
    match criterion:
        case Chain():
            for kind, inner in (branches := _relevant_branches(criterion)):
                if kind != "Patient" or len(branches) == 1:
                    yield from _details(kind, inner)
        case Has(type=source, criterion=inner):
            yield from _details(source, inner)
        case Filter() if chain := by_number(criterion):
            yield from _details(resource_type, chain)
        case _ if resource_type == "Patient":
            yield criterion


def _patients(context: Context, view: View, query: Query) -> set[bytes]:
    is_person = not context.caller.is_service
    by_type = [replace(query, type=resource_type, types=()) for resource_type in query.types]
    if not by_type:
        by_type = [query]
    if context.requester.is_app and any(map(_lists_shared, by_type)):
        text = "an app cannot use _revinclude to list the resources that organizations own"
        fix = "name a clinical type in _revinclude, or search that type by patient"
        raise problem(403, "search.no_person", text, "http._revinclude", fix=fix)
    if not all(_names_patient(view.state, typed_query) for typed_query in by_type):
        if is_person:
            for typed_query in by_type:
                _check_administrative(context, typed_query)
        return set()
    if is_lookup(query) and not is_person:
        return set()
    found = {
        patient
        for typed_query in by_type
        for patient in _named(view, typed_query, is_person=is_person)
    }
    if is_person and len(found) > NAMED_PATIENTS_MAX:
        _log(context, query, "denied, too many patients match")
        raise problem(
            403,
            "search.many_patients",
            f"more than {NAMED_PATIENTS_MAX} patients match these details",
            "http.query",
            code="too-costly",
            fix="add the patient's birth date or number, or more of their name",
        )
    return set() if is_lookup(query) else found


def _lists_shared(query: Query) -> bool:
    """Returns whether `query` uses `_revinclude` to go from one organization-owned record to
    others, for example from a hospital to all of its PractitionerRoles."""
    return any(
        (query.type in SHAREABLE_TYPES or include.iterate)
        and include.source in {"", *SHAREABLE_TYPES}
        for include in query.revincludes
    )


def is_lookup(query: Query) -> bool:
    """Returns whether `query` only looks up a Patient by id, name, birth date or number."""
    return (
        (query.type, query.types, query.includes, query.revincludes) == ("Patient", (), (), ())
        and all(unqualified(order.parameter.name) in _OF_PEOPLE for order in query.sort)
        and bool(query.criteria)
        and all(
            isinstance(criterion, Filter) and _details_name("Patient", criterion)
            for criterion in query.criteria
        )
    )


def spans_patients(context: Context, state: DecodedState, query: Query) -> bool:
    """Returns whether `query` can match the records of any number of patients whom it does not
    name. That includes a lookup by name or birth date, because patients can share those."""
    if is_lookup(query):
        filters = [criterion for criterion in query.criteria if isinstance(criterion, Filter)]
        return not any(_is_by_id(wanted) or _is_by_number(wanted) for wanted in filters)
    if not context.caller.is_service or _names_patient(state, query):
        return False
    return is_indirect(query) or not ADMINISTRATIVE_TYPES.issuperset(query.types or (query.type,))


def depends_on_fetched(state: DecodedState, query: Query) -> bool:
    """Returns whether `query` names its patient only by a detail of the resource that it looks for,
    such as an identifier. It cannot tell whose records to fetch unless that resource is indexed."""
    if is_indirect(query) or not _names_patient(state, query):
        return False
    filters = [criterion for criterion in query.criteria if isinstance(criterion, Filter)]
    return not any(_is_by_id(wanted) and _names(state, query.type, wanted) for wanted in filters)


def is_unlogged(context: Context, query: Query) -> bool:
    """Returns whether `query` may match patients for whom no access is logged before it runs. This
    is true of Patient lookups, and of searches by a service, which need not name a patient."""
    return context.searchable is None or is_lookup(query)


def may_search(context: Context, view: View, query: Query) -> bool:
    """Returns whether the caller may run `query`. Only services may search without naming a
    patient. `view` is the caller's snapshot of the record index."""
    return context.caller.is_service or _names_patient(view.state, query)


def check_names_patient(context: Context, view: View, query: Query) -> None:
    """Raises `FhirProblem` (403) if a human user searches clinical data but names no patient.
    `view` is the user's snapshot of the record index."""
    if not may_search(context, view, query):
        _check_administrative(context, query)


def check_history(context: Context, types: Iterable[str]) -> None:
    """Raises `FhirProblem` (403) if a human user requests the history of a clinical type."""
    is_allowed = ADMINISTRATIVE_TYPES.issuperset(types) and not context.requester.is_app
    if not context.caller.is_service and not is_allowed:
        raise problem(
            403,
            "search.no_person",
            "only services may read history across all patients",
            "http.url",
            fix="request the history of one resource, or search by patient and _lastUpdated",
        )


def log_search(context: Context, query: Query, found: int) -> None:
    """Writes a human user's search and its number of matches to the node's log. Searches of every
    type are logged, because `_has` can reach patients from any type."""
    if not context.caller.is_service:
        _log(context, query, f"{found} found")


def _log(context: Context, query: Query, outcome: str) -> None:
    used = {name for name, _ in query.used}
    names = sorted(name for name in used if name[0] != "_" or name.startswith(_SELECTING))
    reader = context.requester.principal.hex()
    _LOG.info(
        "%s searched for %s by %s: %s",
        reader,
        ", ".join(query.types) or query.type,
        ", ".join(names),
        outcome,
    )


def _check_administrative(context: Context, query: Query) -> None:
    # An app may follow references to staff and places, but may not list them.
    if query.type in SHAREABLE_TYPES and not context.requester.is_app:
        return
    raise problem(
        403,
        "search.no_person",
        "this search must name a patient; only services may search across all patients",
        "http.query",
        code="required",
        fix="add name, family, given, birthdate (a full date), identifier or _id"
        if query.type == "Patient"
        else "add the patient parameter with the patient's id, or a chain such as patient.name",
    )


def _names_patient(state: DecodedState, query: Query) -> bool:
    return any(_names(state, query.type, criterion) for criterion in query.criteria)


def _named(view: View, query: Query, *, is_person: bool) -> set[bytes]:
    """Returns the patients whom `query` names by id or, failing that, whose details match it in the
    index snapshot `view`. For a service (`is_person` is false), details count only if they are
    patient numbers. Clinical criteria are ignored, so that the limit on named patients applies
    before them. Otherwise, `Condition?patient.name=mr&code=…` could list everyone with a rare
    diagnosis."""
    ids: list[Operand] = []
    by_types: defaultdict[tuple[str, ...], list[tuple[Filter, ...]]] = defaultdict(list)
    for criterion in query.criteria:
        if _names(view.state, query.type, criterion):
            types, filters = zip(*_filters(query.type, criterion), strict=True)
            if all(map(_is_by_id, filters)):
                ids += [operand for by_id in filters for operand in by_id.operands]
            elif is_person or ("Patient" in types and any(map(_is_by_number, filters))):
                by_types[types].append(filters)
    if ids:
        # The id is the second field of both a token and a reference.
        return {owner for operand in ids if (owner := to_owner(str(operand[1]))) is not None}
    owners: set[bytes] = set()
    limit = NAMED_PATIENTS_MAX + 1 if is_person else WAITING_MAX
    for types in sorted(by_types, key=lambda type_names: "Patient" not in type_names):
        owners = {
            owner
            for resource_type, *wanted in zip(types, *by_types[types], strict=True)
            for owner in view.owners(Query(resource_type, tuple(wanted)), limit)
        }
        if len(owners) < limit:
            break
    return owners


def _is_by_number(wanted: Filter) -> bool:
    return unqualified(wanted.parameter.name) == "identifier"


def _is_by_id(wanted: Filter) -> bool:
    return wanted.parameter is ID or (wanted.parameter.kind == "reference" and not wanted.modifier)


def _filters(resource_type: str, criterion: Criterion) -> Iterator[tuple[str, Filter]]:
    """Yields (resource type, filter) for each simple filter in `criterion`, following chained
    searches and `_has` to their ends."""
    match criterion:
        case Filter():
            yield resource_type, criterion
            if criterion.modifier == "identifier":
                yield "Patient", Filter(_NUMBER, "", criterion.operands)
        case Chain():
            for branch in _relevant_branches(criterion):
                yield from _filters(*branch)
        case Has(type=source, criterion=inner):
            yield from _filters(source, inner)
        case _:
            return


def _relevant_branches(chain: Chain) -> list[tuple[str, Criterion]]:
    """Returns the (target type, criterion) pairs of a chained search. If the chain follows the
    reference to a resource's patient, returns only the pair for Patient."""
    return [
        branch
        for branch in chain.branches
        if branch[0] == "Patient" or not chain.parameter.compartment
    ]


def _names(state: DecodedState, resource_type: str, criterion: Criterion) -> bool:
    """Returns whether `criterion` limits a search to specific patients, such as by id or name."""
    match criterion:
        case Filter():
            return _filter_names(state, resource_type, criterion)
        case Chain():
            branches = _relevant_branches(criterion)
            # A single ward or device can lead back to any number of patients.
            return bool(branches) and all(
                target not in SHAREABLE_TYPES and _names(state, target, inner)
                for target, inner in branches
            )
        case Has(type=source, criterion=inner):
            return _names(state, source, inner)
        case _:
            return False


def _filter_names(state: DecodedState, resource_type: str, wanted: Filter) -> bool:
    parameter, modifier = wanted.parameter, wanted.modifier
    if parameter.kind == "reference" and not modifier:
        return all(_is_about_patient(state, parameter, operand) for operand in wanted.operands)
    return _details_name(resource_type, wanted)


def _details_name(resource_type: str, wanted: Filter) -> bool:
    parameter, modifier = wanted.parameter, wanted.modifier
    if parameter is ID or (parameter.kind == "reference" and modifier == "identifier"):
        names = parameter is ID or parameter.compartment
    else:
        names = (
            resource_type not in ADMINISTRATIVE_TYPES
            and unqualified(parameter.name) in _NAMING.get(resource_type, {"identifier"})
            and modifier in _NAMING_MODIFIERS
        )
    return names and all(map(_is_narrow, wanted.operands))


def _is_about_patient(state: DecodedState, parameter: Parameter, operand: Operand) -> bool:
    """Returns whether the search value `operand` refers to a patient or a record about one. A
    Practitioner or Device never counts, because it may serve several patients."""
    if not isinstance(operand, ReferenceOperand):
        return False
    # An untyped id in a compartment parameter means a Patient.
    any_of = ("Patient",) if parameter.compartment else parameter.targets
    types = (operand.type,) if operand.type else any_of
    owner = to_owner(operand.name)
    return (
        bool(types)
        and SHAREABLE_TYPES.isdisjoint(types)
        and owner is not None
        and queries.organization_of_owner(state, owner) is None
    )


def _is_narrow(operand: Operand) -> bool:
    match operand:
        case TextOperand():
            return len(operand.folded) >= _LETTERS_MIN
        case TokenOperand():
            return bool(operand.code)
        case DateOperand():
            width_ms = operand.range.high - operand.range.low
            return operand.prefix == "eq" and width_ms <= _DAY_MS_MAX
        case _:
            return False
