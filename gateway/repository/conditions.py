"""Runs the searches of conditional requests in a FHIR transaction. Such a search can refer to
another entry of the same bundle, as in `subject=urn:uuid:…`."""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final
from urllib.parse import urlencode

from gateway.fhir.bundles import Entry
from gateway.fhir.identity import RECORD_BYTES
from gateway.fhir.outcome import problem
from gateway.fhir.ownership import People
from gateway.fhir.planning import EntryNames, Lookup
from gateway.fhir.search.operands import split
from gateway.fhir.search.parameters import TYPES, find_parameter
from gateway.fhir.search.query import decode_pairs
from gateway.repository.context import Context
from gateway.repository.search_results import match_conditions

DEPTH_MAX: Final = 8
"""How deeply a bundle's conditional searches may depend on each other. Deeper ones get a 400."""
_NO_RECORD: Final = "00" * RECORD_BYTES
"""A record id that matches nothing. Searches use it for a resource that is not stored yet."""
_LINK: Final = re.compile(r"\.|_has:\w+:[\w-]+:")
_Found = Mapping[Lookup, Sequence[str]]


class _Unresolved(Exception):  # noqa: N818 - internal control flow
    """Raised if a search refers to a bundle entry whose own conditional search has not run yet."""


async def match_entries(
    context: Context,
    entries: Sequence[Entry],
    conditions: Mapping[Lookup, Entry],
    people: People,
) -> _Found:
    """Runs the searches of a bundle's conditional requests, and returns the ids found by each.

    `conditions` maps each search to its bundle entry, and `people` looks up existing patients. A
    search that refers to another entry runs after that entry's own search. Raises `FhirProblem` if
    such references form a cycle.
    """
    names, found = EntryNames(entries), dict[Lookup, Sequence[str]]()

    def target(source: Entry, name: str) -> str | None:
        entry = names.find(name, source)
        if entry is not None:
            return _stored_target(entry, found, people)
        if name.startswith("urn:uuid:"):
            text = "the condition names a fullUrl that no entry has"
            raise problem(400, "bundle.unresolved_reference", text, source.expression)
        return None

    def ready() -> dict[Lookup, Lookup]:
        searches = {}
        for condition, source in conditions.items():
            try:
                if condition not in found:
                    searches[condition] = with_ids(condition, names, partial(target, source))
            except _Unresolved:
                continue
        return searches

    for _ in range(DEPTH_MAX):
        searches = await context.in_thread(ready)
        matches = await match_conditions(context, list(searches.values()))
        found |= {condition: matches[search] for condition, search in searches.items()}
        if len(found) == len(conditions):
            return found
    text = f"the conditions name each other's entries in a circle, or more than {DEPTH_MAX} deep"
    where = next(
        source.expression for condition, source in conditions.items() if condition not in found
    )
    fix = "use an identifier as the condition"
    raise problem(400, "bundle.circular_condition", text, where, fix=fix)


def _stored_target(entry: Entry, found: _Found, people: People) -> str:
    """Returns the `Type/id` of the stored resource that a bundle entry matches. If there is none,
    the id is one that matches nothing. `found` has the results of the conditional searches run so
    far, and `people` is used to look up whether a Patient is already stored."""
    request = entry.request
    assert request is not None, "a validated bundle entry must have a request"
    fhir_id, query = request.id, request.if_none_exist or request.query
    if query is not None:
        if Lookup(request.type, query) not in found:
            raise _Unresolved
        fhir_id = next(iter(found[Lookup(request.type, query)]), None)
    is_patient = request.type == "Patient" and request.method != "PATCH"
    if fhir_id is None and is_patient and (known := people.duplicate_of(entry)):
        fhir_id = known[0]
    return f"{request.type}/{fhir_id or _NO_RECORD}"


def with_ids(search: Lookup, names: EntryNames, target: Callable[[str], str | None]) -> Lookup:
    """Rewrites the references to bundle entries in `search`. `names` has the entries' URLs and ids,
    and `target` maps each to the `Type/id` of a stored resource. Only reference parameters change,
    because an identifier often has the same URN as an entry's fullUrl."""
    pairs = decode_pairs(search.query)

    def resolved(value: str, types: set[str]) -> str:
        typed = (
            f"{resource_type}/{value}"
            for resource_type in sorted(types & names.types.get(value, set()))
        )
        return next(filter(None, map(target, (value, *typed))), value)

    replaced = tuple(
        (name, ",".join(resolved(operand, types) for operand in split(value, ",")))
        if (types := _target_types(search.type, name))
        else (name, value)
        for name, value in pairs
    )
    return search if replaced == pairs else Lookup(search.type, urlencode(replaced))


def _target_types(resource_type: str, name: str) -> set[str]:
    """Returns the resource types that the search parameter `name` can refer to. The set is empty
    unless it is a reference parameter."""
    *chain, last = _LINK.split(name)
    stem, _, modifier = last.partition(":")
    types = (resource_type,) if resource_type in TYPES and not chain else TYPES
    found = (find_parameter(resource_type, stem) for resource_type in types)
    references = (parameter for parameter in found if parameter and parameter.kind == "reference")
    targets = set[str]().union(*(parameter.targets or TYPES for parameter in references))
    return targets & {modifier} if modifier else targets
