"""Runs a FHIR search and decrypts its results.

A search indexes the records that it needs, logs an access to the patients whom it names, and
queries the index. Reading the matches is logged separately, before they are decrypted. Permissions
are checked against one state snapshot. If a consent changes before the access is logged, the
request starts over, so a page never reveals records that are no longer visible.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from gateway.core.errors import Denied, Erased, Retracted, TooLarge, Unknown
from gateway.fhir.identity import record_id, to_pseudonym, to_record
from gateway.fhir.outcome import problem
from gateway.fhir.planning import Lookup
from gateway.fhir.search.criteria import (
    Chain,
    Criterion,
    Filter,
    Has,
    ReferenceOperand,
    TokenOperand,
    parameters,
)
from gateway.fhir.search.index import Position, SearchResult
from gateway.fhir.search.parameters import ID
from gateway.fhir.search.query import Query, decode_pairs
from gateway.index.record_index import BATCH_RECORDS_MAX, index_item
from gateway.index.record_index_view import View
from gateway.records.decrypting import Opened
from gateway.repository import patient_searches
from gateway.repository.client_ids import parse_search
from gateway.repository.context import Context
from gateway.repository.plan_status import note_ended_plans
from gateway.repository.unfetched import note_opened_older, note_unfetched, updated_since_ms
from ledger import queries
from ledger.access.decision import Decision
from ledger.identity.persons import survivor
from ledger.ids import owner_of
from ledger.schema.care import ERASED_RECORD
from ledger.schema.person import LINKS_MAX
from ledger.state import decoded


@dataclass(frozen=True, slots=True)
class Scope:
    """The owners and records that a query refers to by id. Before the search runs, any of these
    records or of these owners' records that are not indexed yet are decrypted and indexed."""

    owners: tuple[bytes, ...]
    records: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, repr=False)
class Page:
    """A page of decrypted search results. If the caller may not read any records of a patient whom
    the search names, `denials` has the decision that explains why."""

    found: SearchResult
    opened: Mapping[bytes, Opened]
    denials: tuple[Decision, ...]


def scope_of(query: Query) -> Scope:
    """Returns the owners and records that `query` names by id."""
    owners: dict[bytes, None] = {}
    records: dict[bytes, None] = {}
    for criterion in query.criteria:
        for resource_type, name in _ids(criterion):
            record, owner = to_record(name), to_pseudonym(name)
            if owner is not None and resource_type in {"", "Patient"}:
                owners[owner] = None
            elif record is not None and resource_type == "":
                records[record] = None
            elif record is not None:
                owners[owner_of(record)] = None
    if "Patient" in (query.type, *query.types):
        # A search by id must find the Patient even if only their other records are indexed.
        owners |= dict.fromkeys(owner_of(record) for record in records)
    return Scope(tuple(owners), tuple(records))


def _ids(criterion: Criterion) -> Iterable[tuple[str, str]]:
    """Yields (type, id) for each id that a search criterion names. The type is `""` for `_id`."""
    if not isinstance(criterion, Filter) or criterion.modifier:
        return
    parameter = criterion.parameter
    for operand in criterion.operands:
        match operand:
            case TokenOperand(code=str(code)) if parameter is ID:
                yield "", code
            case ReferenceOperand(type="" | "Patient", name=name) if parameter.compartment:
                yield "Patient", name
            case ReferenceOperand(type="", name=name) if to_pseudonym(name):
                yield "Patient", name
            # A Provenance's `target` stands for one resource, and not for the person.
            case ReferenceOperand(type="Patient", name=name) if parameter.name != "target":
                yield "Patient", name
            case _:
                pass


def check_scopes(context: Context, query: Query) -> None:
    """Raises `FhirProblem` (403) unless the caller's access token may search every type that
    `query` uses."""
    context.caller.require("s", query.type, "http.type")
    for criterion in query.criteria:
        for resource_type, parameter in parameters(criterion, query.type):
            context.caller.require("s", resource_type, f"http.{parameter.name}")


def check_patient_ids(context: Context, criteria: Iterable[Criterion]) -> None:
    """Raises `Erased` if a search, even a chained one, names the id of a Patient that a separation
    has moved to another pseudonym. Blocking."""
    for criterion in criteria:
        if isinstance(criterion, Chain):
            check_patient_ids(context, (inner for _, inner in criterion.branches))
        elif isinstance(criterion, Has):
            check_patient_ids(context, [criterion.criterion])
        for name in (name for kind, name in _ids(criterion) if kind == "Patient"):
            check_not_separated(context, name)


def check_not_separated(context: Context, patient_id: str) -> None:
    """Raises `Erased` if a separation has moved the Patient with this id. The id still starts with
    the old pseudonym, so a search by it would find another person's records. Blocking."""
    record, state = to_record(patient_id), decoded(context.store.chain.state)
    if record is None or (tombstone := ERASED_RECORD.get(state, record)) is None:
        return
    # The tombstone of a moved record has its new id, and that of an erased one has a case id.
    is_kept = owner_of(tombstone.erasure) == owner_of(record)
    if not is_kept and not context.permissions(state).hides(record):
        raise Erased


async def with_linked(context: Context, query: Query) -> Query:
    """Returns `query` with each reference to a patient extended to all pseudonyms that are linked
    with that patient, so that the search finds all of the person's records."""
    criteria: list[Criterion] = []
    for criterion in query.criteria:
        if isinstance(criterion, Filter) and criterion.parameter.kind == "reference":
            owners = await context.pseudonyms(scope_of(Query(query.type, (criterion,))).owners)
            linked = (ReferenceOperand("Patient", owner.hex()) for owner in owners)
            criteria.append(replace(criterion, operands=(*criterion.operands, *linked)))
        else:
            criteria.append(criterion)
    return replace(query, criteria=tuple(criteria))


async def open_missing(context: Context, owner: bytes) -> dict[bytes, Opened]:
    """Decrypts and indexes the visible records of `owner` that are not indexed yet, logging the
    reads. Raises `ReadError` if the owner is unknown or erased, or has only hidden records."""
    await context.store.record_index.coverage.include([owner])
    missing = await context.in_search_thread(partial(context.missing, owner))
    return await open_and_index(context, missing)


async def open_and_index(context: Context, records: Sequence[bytes]) -> dict[bytes, Opened]:
    """Decrypts and indexes the visible `records`. Those that cannot be decrypted are noted in
    `context`, so that the response can warn about them. Returns only as many as one read holds."""
    found: dict[bytes, Opened] = {}
    while records:
        outcomes = await context.store.reader.outcomes(context.requester, records)
        opened = context.omitted.keep_opened(zip(records, outcomes, strict=True))
        await index_opened(context, tuple(opened.values()))
        found = found or opened
        # Records that exceeded the size limit of one read are opened in the next round.
        pairs = list(zip(records, outcomes, strict=True))
        records = [record for record, outcome in pairs if isinstance(outcome, TooLarge)]
        if not opened:  # Only the owners who have not had their turn are worth another round.
            tried = {
                owner_of(record) for record, outcome in pairs if not isinstance(outcome, TooLarge)
            }
            if not tried:
                break
            records = [record for record in records if owner_of(record) not in tried]
    return found


async def index_opened(context: Context, opened: Sequence[Opened]) -> bool:
    """Adds decrypted records to the record index. Returns False if all were already indexed."""
    # Work in batches, so that writers can use the database and threads in between.
    added = False
    for start in range(0, len(opened), BATCH_RECORDS_MAX):
        part = opened[start : start + BATCH_RECORDS_MAX]
        added |= await context.in_thread(partial(index_batch, context, part))
    return added


def index_batch(context: Context, part: Sequence[Opened]) -> bool:
    """Adds `part`, a small batch of decrypted records, to the record index. Returns False if all
    were already indexed. Blocking."""
    record_index = context.store.record_index
    known = record_index.known([stored.record for stored in part])
    items = [
        index_item(stored.record, stored.entry, stored.content)
        for stored in part
        if stored.record not in known or known[stored.record].version != stored.entry.version
    ]
    record_index.add(items)
    return bool(items)


async def find(context: Context, query: Query, position: Position | None) -> Page:
    """Runs a search, then logs the read of the page after `position` and decrypts that page."""
    scope = scope_of(query)
    if not (scope.owners or scope.records):  # Without an id, missing records stay missing.
        await context.store.index_status.wait_until_resumed(by_patient=True)
    return await context.settled(partial(_find, context, query, position, scope))


async def _find(
    context: Context, query: Query, position: Position | None, scope: Scope
) -> Page | None:
    opened, denials = await opened_for(context, scope)
    named = await context.in_search_thread(partial(_named, context, query))
    if patient_searches.follows_references(query) and (others := named - set(scope.owners)):
        more, denied = await opened_for(context, Scope(tuple(sorted(others)), ()))
        opened, denials = opened | more, denials + denied
    logged = await context.logged(named)
    if patient_searches.is_unlogged(logged, query):
        await context.confirm_consents()
    found = await context.in_search_thread(partial(_found, logged, query, position, named))
    page = await read_page(context, (*found.matches, *found.included), opened)
    if page is None:
        return None
    matches = tuple(record for record in found.matches if record in page)
    included = tuple(record for record in found.included if record in page)
    if not matches and (found.matches or not found.total):
        context.omitted.check_empty_list()
    return Page(replace(found, matches=matches, included=included), page, denials)


async def opened_for(
    context: Context, scope: Scope
) -> tuple[dict[bytes, Opened], tuple[Decision, ...]]:
    """Decrypts and indexes the records that a search names (`scope`), unless they are indexed.
    Returns (the decrypted records by id, the access decision for each patient that was denied)."""
    context.watch.add(scope.records)
    missing: list[bytes] = []
    denials: list[Decision] = []
    for owner in await context.pseudonyms(scope.owners):
        try:
            missing += await context.in_search_thread(partial(context.missing, owner))
        except Denied as denied:
            denials.append(denied.decision)
        except Unknown, Erased:
            continue
    # One read covers all owners, because each read waits for its keys while an author is down.
    opened = await open_and_index(context, missing)
    missing = [record for record in scope.records if record not in opened]
    if missing:
        missing = await context.in_thread(partial(_not_current, context, missing))
    opened |= await open_and_index(context, missing)
    return opened, tuple(denials)


def _not_current(context: Context, records: Sequence[bytes]) -> list[bytes]:
    """Returns those `records` that the index lacks, or may be about to hide. Blocking."""
    known, state = context.store.record_index.known(records), decoded(context.store.chain.state)

    def is_current(record: bytes) -> bool:
        indexed, entry = known.get(record), queries.record(state, record)
        if indexed is None or entry is None:
            return False
        return indexed.searchable and indexed.version == entry.version

    return [record for record in records if not is_current(record)]


def _named(context: Context, query: Query) -> set[bytes]:
    """Returns the patients whom `query` names, after warning if the index may not know them all."""
    # Check first, or a record that another request fetches meanwhile would be missed silently.
    state = decoded(context.store.chain.state)
    if patient_searches.depends_on_fetched(state, query) and not patient_searches.is_lookup(query):
        note_unfetched(context)
    return patient_searches.named_in_index(context, [query])


def _found(
    context: Context, query: Query, position: Position | None, named: set[bytes]
) -> SearchResult:
    state, since_ms = decoded(context.store.chain.state), updated_since_ms(query)
    spans_patients = not named and patient_searches.spans_patients(context, state, query)
    if spans_patients:
        # A record that is too old to match may still be included, or decide a chained search.
        note_unfetched(context, 0 if patient_searches.follows_references(query) else since_ms)
    for patient in named:
        note_opened_older(context, patient, since_ms)
    found = _searched(context, query, position, named)
    if found.matches or found.total or spans_patients:
        return found
    # A patient number stands for one person, so only a lookup that finds nobody is in doubt.
    if patient_searches.is_lookup(query) and patient_searches.depends_on_fetched(state, query):
        note_unfetched(context)
        return _searched(context, query, position, named)  # They may have been fetched meanwhile.
    return found


def _searched(
    context: Context, query: Query, position: Position | None, named: set[bytes]
) -> SearchResult:
    with context.view(logged_only=not patient_searches.is_lookup(query)) as view:
        found = view.find(query, position)
        patient_searches.note_unopened(context, view, query, named)
        note_ended_plans(context, view, query, named)
        known = context.store.record_index.known(found.included)
    # Drop included resources of types that the token may not read.
    kept = tuple(record for record in found.included if context.caller.may("r", known[record].type))
    return replace(found, included=kept)


async def read_page(
    context: Context,
    records: Sequence[bytes],
    opened: Mapping[bytes, Opened],
    *,
    is_continued: bool = False,
) -> dict[bytes, Opened] | None:
    """Logs the read of `records`, a page of search results, and returns them decrypted, by id.

    Returns None if a record changed after the search. Skips those in `opened`, which are already
    decrypted, and those that this request has failed to read. Set `is_continued` if a logged access
    already covers the records, as in `$everything`. Oversized ones are then omitted, not an error.
    """
    omitted, reader = context.omitted, context.store.reader
    read = reader.continue_groups if is_continued else reader.outcomes
    wanted = [record for record in records if record not in opened and record not in omitted]
    outcomes = await read(context.requester, wanted) if wanted else ()
    if any(isinstance(outcome, Denied | Erased | Retracted | Unknown) for outcome in outcomes):
        return None
    if not is_continued and any(isinstance(outcome, TooLarge) for outcome in outcomes):
        raise TooLarge  # the client can request a smaller page
    fresh = omitted.keep_opened(zip(wanted, outcomes, strict=True))
    if await index_opened(context, tuple(fresh.values())):
        return None
    return {**opened, **fresh}


async def match_conditions(
    context: Context, conditions: Sequence[Lookup]
) -> dict[Lookup, tuple[str, ...]]:
    """Runs the searches of conditional requests (`conditions`) as the caller, and returns at most
    two matching ids for each. A Patient who was merged into another counts only if nothing else
    matches. Only this organization's records match, so that another member cannot redirect or
    suppress a write."""
    if not conditions:
        return {}
    # Other conditional writes are waiting, so do not queue behind the caller's own searches.
    context = replace(context.fresh(), is_urgent=True)
    queries = await context.in_search_thread(
        lambda: {condition: _query(context, condition) for condition in conditions}
    )
    logged = await context.logged(await patient_searches.named(context, list(queries.values())))
    context.omitted.raise_if_unavailable()

    def fetch() -> dict[Lookup, tuple[str, ...]]:
        found = {}
        for is_lookup in {patient_searches.is_lookup(query) for query in queries.values()}:
            with logged.view(logged_only=not is_lookup) as view:
                for condition, query in queries.items():
                    if patient_searches.is_lookup(query) == is_lookup:
                        found[condition] = _matches(context, view, query)
        return found

    search = partial(context.in_search_thread, fetch)
    return await context.store.index_status.while_complete(search, by_patient=True)


def _query(context: Context, lookup: Lookup) -> Query:
    query = parse_search(context, lookup.type, decode_pairs(lookup.query))
    if not query.criteria:
        raise problem(
            412,
            "condition.empty",
            "the condition has no criteria and would match every resource",
            "http.condition",
        )
    check_scopes(context, query)
    check_patient_ids(context, query.criteria)
    return replace(query, count=1 + LINKS_MAX, page=None, summary="false", total="none")


def _matches(context: Context, view: View, query: Query) -> tuple[str, ...]:
    view = view.written_by(context.store.chain.owner)
    result = view.find(query)
    if result.partly_indexed:
        text = "the condition cannot be checked because a resource has too many values to index"
        fix = "add a criterion that rules out that resource, such as the patient, or write by id"
        raise problem(412, "search.partly_indexed", text, "http.condition", fix=fix)
    found = result.matches
    if query.type == "Patient":
        used = [
            record for record in found if survivor(view.state, owner_of(record)) == owner_of(record)
        ]
        found = tuple(used) or found
    patient_searches.log_search(context, query, len(found[:2]))
    return tuple(record_id(record) for record in found[:2])
