"""`Patient/{id}/$everything`, which returns all of a patient's records that the caller may see.

The first request logs one access per category and author before decrypting anything. Filters and
later pages are served from the record index, like a search, and count as the same read.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from chain.exact_json import Number, Value
from gateway.core.errors import Denied, Erased, TooLarge, Unknown
from gateway.fhir.identity import to_owner
from gateway.fhir.names import Resource
from gateway.fhir.search.criteria import Criterion
from gateway.fhir.search.index import Position, SearchResult
from gateway.fhir.search.parameters import parameters_of
from gateway.fhir.search.query import PAGE
from gateway.fhir.supported import LASTING_TYPES, SUPPORTED, known_type
from gateway.index.search.search import Compartment
from gateway.records.decrypting import Opened
from gateway.records.permissions import Permissions
from gateway.repository.client_ids import parse_search
from gateway.repository.context import Context
from gateway.repository.errors import unknown
from gateway.repository.inputs import Inputs
from gateway.repository.limits import EVERYTHING_RECORDS_MAX
from gateway.repository.public_records import public_records
from gateway.repository.resolving import resolved_id
from gateway.repository.resources import to_response_resource
from gateway.repository.search_results import (
    Scope,
    check_not_separated,
    index_opened,
    open_and_index,
    opened_for,
    read_page,
)
from gateway.repository.searchsets import (
    TOO_MANY_INCLUDED,
    Included,
    search_entry,
    warning_entries,
)
from gateway.repository.unfetched import note_opened_older
from ledger import queries
from ledger.identity.links import person_of
from ledger.identity.persons import hospital_of
from ledger.schema.consent import CONSENT
from ledger.schema.record import RECORD

PARAMETERS: Final = ("start", "end", "_since", "_type", "_count", PAGE)
_CARE_DATES: Final = (
    "period",
    "date",
    "effective-time",
    "started",
    "whenhandedover",
    "collected",
    "authored",
    "created",
)
"""The date search parameters by which `$everything` filters, in order of preference."""


@dataclass(frozen=True, slots=True)
class _Parameters:
    """The parsed parameters of `$everything`. `outside` is a FHIR date search value that matches
    the records to exclude. For a range starting in 2024, it is `eb2024` (ends before 2024)."""

    owner: bytes
    since_ms: int | None
    types: tuple[str, ...]
    count: int
    outside: str


@dataclass(frozen=True, slots=True, repr=False)
class _Page:
    """One page of decrypted records. `total` is the number of records on all pages.
    `access` has the codes of the Bundle's tags."""

    records: tuple[bytes, ...]
    opened: Mapping[bytes, Opened]
    total: int
    following: Position | None
    access: tuple[str, ...]


async def everything(context: Context, fhir_id: str, inputs: Inputs) -> Resource:
    """Returns a page of the records of the Patient `fhir_id`, as a Bundle."""
    owner = await patient_of(context, fhir_id)
    values = inputs.values
    ends = (("start", "eb"), ("end", "sa"))
    parameters = _Parameters(
        owner,
        inputs.instant("_since"),
        tuple(map(known_type, values["_type"].split(","))) if "_type" in values else (),
        inputs.count(EVERYTHING_RECORDS_MAX) or EVERYTHING_RECORDS_MAX,
        ",".join(prefix + values[name] for name, prefix in ends if inputs.date(name)),
    )
    page = await context.settled(partial(_page, context, parameters, inputs.position()))
    if parameters.since_ms is not None:
        await context.in_thread(partial(note_opened_older, context, owner, parameters.since_ms))
    records = [page.opened[record] for record in page.records]
    included = await public_records(context, records, parameters.types)
    links = inputs.links(page.following)
    return await context.in_thread(partial(_bundle, context, page, included, links))


async def patient_of(context: Context, name: str) -> bytes:
    """Returns the pseudonym of the Patient with the id `name`. Raises `FhirProblem` (404), or
    `Erased` if the patient was erased."""
    fhir_id = await resolved_id(context, "Patient", name)
    owner = to_owner(fhir_id)
    if owner is None or queries.organization_of_owner(context.store.chain.state, owner):
        raise unknown()
    await context.in_thread(partial(check_not_separated, context, fhir_id))
    return owner


async def _page(
    context: Context, parameters: _Parameters, position: Position | None
) -> _Page | None:
    if position is None:
        opened = await open_patient(context, parameters.owner, parameters.count)
    else:  # The index may have been rebuilt, or a consent given, since the first page.
        opened, _ = await opened_for(context, Scope((parameters.owner,), ()))
    logged = await context.logged([parameters.owner])
    found, access = await context.in_search_thread(partial(_records, logged, parameters, position))
    read = await read_page(context, found.matches, opened, is_continued=True)
    if read is None:
        return None
    context.omitted.changed = found.changed
    page = tuple(record for record in found.matches if record in read)
    if not page:
        context.omitted.check_empty_list()
    return _Page(page, read, found.at_least, found.next, access)


async def open_patient(context: Context, patient: bytes, count: int) -> dict[bytes, Opened]:
    """Decrypts and indexes every record of the patient that the caller may see, including those
    under linked pseudonyms. Logs one access per category and author. If there are more records than
    the page size `count`, decrypts only those that are not indexed yet."""

    def needed(owner: bytes) -> tuple[bytes, ...] | None:
        with context.store.chain.snapshot() as state:
            is_long = len(RECORD.page(state, owner, count + 1)) > count
        return context.missing(owner) if is_long else None

    reader, covering = context.store.reader, context.store.record_index.inventory.covering
    persons = await context.pseudonyms([patient])
    opened: list[Opened] = []
    denied: list[Denied | Erased] = []
    for patient_id in persons:
        try:
            only = await context.in_search_thread(partial(needed, patient_id))
            outcomes = await reader.open_groups(context.requester, patient_id, only, covering)
            rest = {record for record, outcome in outcomes.items() if isinstance(outcome, TooLarge)}
            fitting = (
                (record, outcome) for record, outcome in outcomes.items() if record not in rest
            )
            opened += context.omitted.keep_opened(fitting).values()
            if rest:  # One read has a size limit, but later pages need every record in the index.
                missing = await context.in_search_thread(partial(context.missing, patient_id))
                await open_and_index(context, [record for record in missing if record in rest])
        except Unknown:
            raise unknown() from None
        except (Denied, Erased) as error:
            denied.append(error)
    if len(denied) == len(persons):
        # A person counts as erased only if all of their pseudonyms are.
        raise next((error for error in denied if isinstance(error, Denied)), denied[0])
    await index_opened(context, opened)
    return {stored.record: stored for stored in opened}


def _records(
    context: Context, parameters: _Parameters, position: Position | None
) -> tuple[SearchResult, tuple[str, ...]]:
    outside = dict(_outside(context, parameters)) if parameters.outside else {}
    with context.view() as view:
        owners, may_read = (
            person_of(view.state, parameters.owner).ids,
            partial(context.caller.may, "r"),
        )
        wanted = Compartment(owners, parameters.since_ms, parameters.types, outside, may_read)
        access = tuple(dict.fromkeys(_access_codes(context, view.permissions, owners)))
        found = view.compartment(wanted, parameters.count, position)
        entries = [queries.record(view.state, record) for record in found.matches]
        count = context.store.reader.decider.count_fitting(entries)
        if count < len(entries):
            found = view.compartment(wanted, count, position)
        return found, access


def _access_codes(
    context: Context, permissions: Permissions, owners: Sequence[bytes]
) -> Iterator[str]:
    """Yields `partial` if the caller's access covers only part of the record. A caller who prefers
    `person` also gets what permits the read, and `elsewhere` if another member knows the person."""
    if not all(map(permissions.covers_whole_record, owners)):
        yield "partial"
    if not context.caller.wants_persons:
        return
    for owner in owners:
        if hospital_of(permissions.state, owner) != context.store.chain.member:
            yield "elsewhere"
        for group in permissions.groups(owner):
            decision = group.decision
            if decision is None or decision.basis is None:
                continue
            cited = decision.cited if decision.basis == "consent" else None
            consent = CONSENT.get(permissions.state, cited) if cited else None
            yield consent.by_staff.kind if consent and consent.by_staff else decision.basis


def _outside(context: Context, parameters: _Parameters) -> Iterator[tuple[str, Criterion]]:
    """Yields (resource type, search criterion) pairs that match the resources to exclude from
    `$everything`, because their clinical date is not between the request's `start` and `end`."""
    for resource_type in set(parameters.types or SUPPORTED) - LASTING_TYPES:
        known = parameters_of(resource_type)
        name = next((name for name in _CARE_DATES if name in known), None)
        if name is not None and "patient" in known:
            yield (
                resource_type,
                parse_search(context, resource_type, [(name, parameters.outside)]).criteria[0],
            )


def _bundle(context: Context, page: _Page, included: Included, links: list[Value]) -> Resource:
    bundle: Resource = {
        "resourceType": "Bundle",
        "type": "searchset",
        "total": Number(str(page.total)),
        "link": links,
    }
    if page.access:
        tags: list[Value] = [{"system": "urn:medlock:access", "code": code} for code in page.access]
        bundle["meta"] = {"tag": tags}
    sees_drugs = context.caller.may("r", "Medication")
    entries: list[Value] = [
        search_entry(
            context,
            to_response_resource(context.store, page.opened[record], describes_drug=sees_drugs),
            "match",
        )
        for record in page.records
    ]
    entries += [
        search_entry(context, to_response_resource(context.store, opened), "include")
        for opened in included.opened
    ]
    issues = [TOO_MANY_INCLUDED] if included.truncated else []
    entries += warning_entries(context, *issues)
    return {**bundle, "entry": entries} if entries else bundle
