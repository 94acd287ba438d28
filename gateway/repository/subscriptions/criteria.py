"""Parses a subscription's criteria, and runs them as a search among new records."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

from gateway.core.chain import NoQuorum
from gateway.core.errors import ReadError
from gateway.fhir.identity import RECORD_BYTES, record_id, to_owner
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.ownership import ADMINISTRATIVE_TYPES
from gateway.fhir.search.criteria import (
    Criterion,
    Filter,
    ReferenceOperand,
    TokenOperand,
    by_number,
    depth,
)
from gateway.fhir.search.parameters import ID
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.query import Pairs, Query, decode_pairs
from gateway.fhir.supported import SUPPORTED
from gateway.repository.context import Context
from gateway.repository.ledger_resources import LEDGER_TYPES
from gateway.repository.search_results import find
from gateway.repository.searchsets import checked_query
from ledger import queries
from ledger.identity.links import person_of
from ledger.ids import owner_of

RECORDS_MAX: Final = 64
"""How many records one search examines."""
CONSENTS: Final = "Consent?"
"""The criteria that stand for the transfers and desk consents that name the subscriber's member."""
_TYPES: Final = SUPPORTED.keys() - ADMINISTRATIVE_TYPES - LEDGER_TYPES - {"Binary"}
_PEOPLE: Final = frozenset({"Patient", "RelatedPerson"})
type _Search = Callable[[Sequence[bytes]], Query]


class WrittenVersion(NamedTuple):
    record: bytes
    version: int


class Criteria:
    """A subscription's `text`, parsed as a search by the caller of `context`. Blocking. Raises
    `SearchProblem`, `FhirProblem`, or `Erased` if the patient's id now belongs to nobody."""

    def __init__(self, context: Context, text: str) -> None:
        self._context = context
        self.types, self.pairs = _split(text)
        # The search among records adds the last criterion, which must also fit the limits.
        self.parsed = self.among([bytes(RECORD_BYTES)]).criteria[:-1]
        self.patients = {owner for part in self.parsed for owner in _owners(part)}
        """The patients to whom the criteria are limited, if any. None stands for an unknown id."""

    def among(self, records: Sequence[bytes]) -> Query:
        """Returns the search that counts the matches among `records`. Blocking."""
        ids = ",".join(map(record_id, records))
        pairs = (*self.pairs, (ID.name, ids), ("_summary", "count"))
        return checked_query(self._context, self.types, pairs)

    def of_types(self, records: Sequence[bytes]) -> Query:
        """Returns the search that counts the `records` with one of the types. Blocking."""
        pairs = ((ID.name, ",".join(map(record_id, records))), ("_summary", "count"))
        return checked_query(self._context, self.types, pairs)


def with_mark(text: str) -> str:
    """Returns the criteria `text` with the question mark that a bare type lacks."""
    return text if "?" in text else f"{text}?"


def check_criteria(context: Context, text: str) -> tuple[bytes, ...]:
    """Returns the patients whom the criteria `text` name. Raises `FhirProblem` unless the caller
    may subscribe to them. Blocking."""
    if text == CONSENTS:
        context.caller.require("s", "Consent", "Subscription.criteria")
        return ()
    try:
        criteria = Criteria(context, text)
    except (SearchProblem, ReadError) as error:
        raise _unsupported(f"a valid search ({error.cause})") from None
    if len(criteria.parsed) != len(criteria.pairs) or any(map(depth, criteria.parsed)):
        raise _unsupported("plain parameters with values, without chains, _has or result options")
    # An erasure finds a subscription by the patient's id, and would miss a name or a number.
    is_of_people = not _PEOPLE.isdisjoint(criteria.types)
    for criterion in criteria.parsed:
        is_by_id = criterion.parameter is ID or criterion.parameter.kind == "reference"
        if (is_of_people and not is_by_id) or (
            isinstance(criterion, Filter) and by_number(criterion)
        ):
            raise _unsupported("a patient's id instead of their number, name or other details")
    if None in criteria.patients:
        raise _unsupported("an id that this gateway knows")
    return tuple(sorted(filter(None, criteria.patients)))


def _split(text: str) -> tuple[list[str], Pairs]:
    name, _, query = text.partition("?")
    types, pairs = [name], decode_pairs(query)
    if not name:
        lists = [value for key, value in pairs if key == "_type"]
        types = list(dict.fromkeys(",".join(lists).split(",")))
        pairs = tuple(pair for pair in pairs if pair[0] != "_type")
    if not _TYPES.issuperset(types):
        raise _unsupported(
            "Type?… or ?_type=A,B&…, with types of patients' stored resources, or just Consent?"
        )
    return types, pairs


def _owners(criterion: Criterion) -> Iterator[bytes | None]:
    """Yields the patients to whose records `criterion` limits a search, if it does."""
    if not isinstance(criterion, Filter) or criterion.modifier:
        return
    names = []
    for operand in criterion.operands:
        match operand:
            case TokenOperand(code=str(name)) if criterion.parameter is ID:
                names.append(name)
            case ReferenceOperand("" | "Patient", name) if criterion.parameter.compartment:
                names.append(name)
            case _:
                return
    yield from map(to_owner, names)


def _unsupported(expected: str) -> FhirProblem:
    text, fix = f"expected {expected}", "see docs/reference/fhir-subscriptions.md"
    return problem(422, "subscription.criteria", text, "Subscription.criteria", fix=fix)


async def earliest_match(
    context: Context, criteria: Criteria, versions: Sequence[WrittenVersion]
) -> int | None:
    """Returns the earliest `lastUpdated` of those `versions` that match, or None if none does. A
    version that has been replaced cannot be searched, so it matches if its record's type does.

    Opens and indexes all that may match, so that the subscriber's own search finds them. Raises
    `ReadError` if one cannot be opened.
    """
    index, records = context.store.record_index, [written.record for written in versions]
    updated = await context.in_thread(partial(_readable, context, criteria, records))
    if not updated:
        return None
    # This learns the types of own records without a logged read, and hides replaced versions.
    await index.index(list(updated))
    for record, known in (await context.in_thread(partial(index.known, list(updated)))).items():
        if known.type and known.type not in criteria.types:
            del updated[record]
    current_ms = await _earliest(context, criteria.among, updated)
    # This comes last, because a version can also be replaced during the search.
    readable = [written for written in versions if written.record in updated]
    replaced = await context.in_thread(partial(_replaced, context, readable))
    replaced_ms = await _earliest(context, criteria.of_types, replaced)
    return min(filter(None, (current_ms, replaced_ms)), default=None)


async def _earliest(context: Context, search: _Search, updated: Mapping[bytes, int]) -> int | None:
    """Returns the earliest time in `updated` whose record `search` finds."""
    if not updated or not await _matches(context, search, list(updated)):
        return None
    # A count does not say which records match, so each block's are searched apart.
    ordered = sorted(updated, key=updated.__getitem__)
    latest_ms = updated[ordered[-1]]
    for at_ms, group in groupby(ordered, key=updated.__getitem__):
        if at_ms < latest_ms and await _matches(context, search, list(group)):
            return at_ms
    return latest_ms


def _replaced(context: Context, versions: Sequence[WrittenVersion]) -> dict[bytes, int]:
    """Returns when the earliest replaced one of each record's `versions` was written. Blocking."""
    written_ms: dict[bytes, int] = {}
    with context.store.chain.snapshot() as state:
        for record, version in versions:
            current = queries.record(state, record)
            if current is None or current.version == version:
                continue
            if entry := queries.record_version(state, record, version):
                written_ms.setdefault(record, entry.timestamp_ms)
    return written_ms


def _readable(context: Context, criteria: Criteria, records: Sequence[bytes]) -> dict[bytes, int]:
    """Returns when each of `records` was last updated, if the subscriber may read it, and an
    organization wrote it about a patient whom the criteria can match. Blocking."""
    updated = {}
    with context.store.reader.decider.permissions_for(context.requester) as permissions:
        wanted = set[bytes]()
        for patient in filter(None, criteria.patients):
            wanted.update(person_of(permissions.state, patient).ids)
        for record in records:
            if criteria.patients and owner_of(record) not in wanted:
                continue
            if permissions.omits(record):
                continue
            with suppress(ReadError):  # It is denied, deleted or erased.
                plan = permissions.plan(record)
                if plan.basis is not None and plan.entry.organization is not None:
                    updated[record] = plan.entry.timestamp_ms
    return updated


async def _matches(context: Context, search: _Search, records: Sequence[bytes]) -> bool:
    context = context.fresh()
    query = await context.in_search_thread(partial(search, records))
    found = (await find(context, query, None)).found
    context.omitted.check_empty_list()
    context.omitted.raise_if_unopened(records)
    if context.omitted.unconfirmed:
        raise NoQuorum(submitted=False)
    # If the search is unsure, the subscriber's own search will say so.
    return bool(found.total) or found.partly_indexed or context.omitted.undecided
