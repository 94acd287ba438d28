"""Client-assigned ids: `PUT Patient/p-17` creates a resource with `p-17` as an alias.

The record still gets a ledger id, which ends in a keyed hash of the type and the alias. Nothing
extra is stored, and the alias is not visible on the chain. An alias is valid only at this gateway,
for records that its organization wrote. Aliases in references are replaced by ledger ids before a
resource is stored, so reassigning an alias cannot redirect a reference.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import Final

from client.crypto.sealing import Random
from gateway.core.on_demand import NotIndexed
from gateway.fhir.bundles import Entry
from gateway.fhir.identity import (
    ID,
    PATIENT_ALIAS,
    is_ledger_id,
    record_id,
    to_owner,
    to_pseudonym,
    to_record,
)
from gateway.fhir.outcome import problem
from gateway.fhir.references import relative
from gateway.fhir.rewriting import Target, Use, rewrite
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.query import Query, parse_query
from gateway.repository.context import Context
from gateway.repository.errors import ledger_only
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.ids import SUFFIX_BYTES, new_record_id, owner_of
from ledger.records.scopes import is_record_erased
from ledger.state import decoded

VERSION_CONFLICT: Final = "record.version_out_of_order"
"""The ledger's rejection code for a write that lost a race with another write."""
_LOOKUPS_MAX: Final = 1_024
"""The maximum number of client-assigned ids that one search may look up."""


def is_client_id(fhir_id: str) -> bool:
    """Returns whether `fhir_id` is a valid id that does not look like a record id or pseudonym."""
    return bool(ID.match(fhir_id)) and to_record(fhir_id) is None and to_pseudonym(fhir_id) is None


def ledger_id(store: ResourceStore, resource_type: str, fhir_id: str) -> str:
    """Returns the ledger id for the client-assigned id `fhir_id`, or `fhir_id` itself if it is
    unknown. If several records have had that id, prefers one that is not deleted. Blocking."""
    if not is_client_id(fhir_id):
        return fhir_id
    records = store.names.with_ids([(resource_type, fhir_id)]).get((resource_type, fhir_id))
    return record_id(max(records, key=partial(is_current, store))) if records else fhir_id


def readable_id(context: Context, resource_type: str, fhir_id: str) -> str:
    """Returns the ledger id for the client-assigned id `fhir_id`. If the caller may not read the
    record, returns `fhir_id` unchanged, because resolving it would reveal the record's type. The id
    of a Patient always resolves, just as a lookup by patient number does."""
    found = ledger_id(context.store, resource_type, fhir_id)
    if found == fhir_id or resource_type == "Patient":
        return found
    return found if context.may_read(bytes.fromhex(found)) else fhir_id


def exists(store: ResourceStore, resource_type: str, own_id: str) -> bool:
    """Returns whether a non-deleted resource has the client-assigned id `own_id`. Blocking."""
    record = to_record(ledger_id(store, resource_type, own_id))
    return record is not None and is_current(store, record)


def new_record(
    store: ResourceStore, owner: bytes, resource_type: str, own_id: str, random: Random
) -> bytes:
    """Returns a new record id that encodes the client-assigned id `own_id`. It is partly random,
    because a client may reuse `own_id` after a delete, but a record id can be used only once."""
    fresh = random(16 - SUFFIX_BYTES)
    return new_record_id(
        owner, fresh + store.names.suffix((resource_type, own_id)), store.chain.owner
    )


def is_current(store: ResourceStore, record: bytes) -> bool:
    """Returns whether `record` is neither deleted nor erased. Blocking."""
    state = decoded(store.chain.state)
    entry = queries.record(state, record)
    return entry is not None and not entry.retracted and not is_record_erased(state, record)


def require_patients(context: Context, entries: Sequence[Entry]) -> None:
    """Raises `NotIndexed` if a rebuild lacks a patient whom `entries` refer to. Their records are
    the likeliest to have the entries' other client-assigned ids. Blocking."""
    coverage = context.store.record_index.coverage
    if not coverage.may_have_gaps:
        return
    names = set()
    for entry in entries:
        for _, text in entry.references:
            target = relative(text, context.caller.base)
            if target is not None and target[0] == "Patient":
                names.add(target[1])
    patients = set()
    for name in names:
        with suppress(NotIndexed):  # The name may be that of another entry.
            patients.add(to_owner(_target_id(context.store, "Patient", name)))
    coverage.require(filter(None, patients))


def resolve_urls(context: Context, entries: Sequence[Entry]) -> list[Entry]:
    """Replaces client-assigned ids with ledger ids in the request URLs of bundle `entries`. A PUT
    that creates a resource has no ledger id yet, so its id becomes None. Blocking."""
    store, resolved, seen = context.store, [], set()
    requests = (entry.request for entry in entries if entry.request)
    used = store.names.with_ids(
        (request.type, request.id)
        for request in requests
        if request.id and is_client_id(request.id)
    )
    for entry in entries:
        request = entry.request
        if request is not None and request.method != "POST":
            name = request.id or str((entry.resource or {}).get("id"))
            if is_ledger_id(request.type, name):
                raise ledger_only(entry.request_expression("url"))
        if request is not None and request.id is not None and is_client_id(request.id):
            records = used.get((request.type, request.id), ())
            found = (
                next((record_id(record) for record in records if is_current(store, record)), None)
                if request.method == "PUT"
                else readable_id(context, request.type, request.id)
            )
            request = replace(request, id=found, own_id=request.id)
        elif request is not None and request.method == "PUT" and request.query is not None:
            claimed = (entry.resource or {}).get("id")
            if isinstance(claimed, str):
                request = replace(request, claimed_id=ledger_id(store, request.type, claimed))
                # If nothing matches, the resource is created with this id (FHIR R4 §3.1.0.4.3).
                if is_client_id(claimed) and not exists(store, request.type, claimed):
                    request = replace(request, own_id=claimed)
        if request is not None and request.own_id is not None:
            if (request.type, request.own_id, request.rest) in seen:
                text, place = "another entry has the same target", entry.request_expression("url")
                raise problem(400, "bundle.repeated_target", text, place, code="duplicate")
            seen.add((request.type, request.own_id, request.rest))
        resolved.append(entry if request is entry.request else replace(entry, request=request))
    return resolved


def resolve_references(context: Context, entries: Sequence[Entry]) -> list[Entry]:
    """Replaces client-assigned ids with ledger ids in references to stored resources. Blocking."""
    base, look_up = context.caller.base, cache(partial(_target_id, context.store))
    inside = {
        (entry.resource["resourceType"], entry.resource.get("id"))
        for entry in entries
        if entry.resource
    }
    urls = {entry.full_url for entry in entries}

    def target(text: str, use: Use, _: str) -> Target | None:
        local = relative(text, base) if use == "reference" else None
        if local is None or local[:2] in inside:
            return None
        kind, name, version = local
        if not urls.isdisjoint((f"{kind}/{name}", f"{base}/{kind}/{name}")):
            return None
        found = look_up(kind, name)
        history = "" if version is None else f"/_history/{version}"
        return None if found == name else Target(f"{kind}/{found}{history}", kind)

    def resolved(entry: Entry) -> Entry:
        if entry.resource is None or _is_from_elsewhere(entry, base):
            return entry
        if not any(target(text, "reference", "") for _, text in entry.references):
            return entry
        # Issues are ignored here, because the planner rewrites the resource again and reports them.
        return replace(entry, resource=rewrite(entry.resource, "", target)[0])

    return [resolved(entry) for entry in entries]


def _target_id(store: ResourceStore, resource_type: str, fhir_id: str) -> str:
    """Returns the ledger id for `fhir_id`, a client-assigned id in a reference, or `fhir_id` itself
    if it is unknown. Also resolves the additional ids that imports give to existing Patients."""
    found = ledger_id(store, resource_type, fhir_id)
    if found != fhir_id or resource_type != "Patient" or not is_client_id(fhir_id):
        return found
    alias = to_record(ledger_id(store, "Basic", PATIENT_ALIAS + fhir_id))
    if alias is None or not is_current(store, alias):
        return fhir_id
    patients = store.persons.patients_of(owner_of(alias))
    return min((record_id(record) for record, _ in patients), default=owner_of(alias).hex())


def _is_from_elsewhere(entry: Entry, base: str) -> bool:
    """Returns whether a bundle entry's `fullUrl` is outside this server's URL, `base`."""
    url = entry.full_url or ""
    return "://" in url and not url.startswith(f"{base}/")


def parse_search(
    context: Context,
    resource_type: str,
    pairs: Sequence[tuple[str, str]],
    *,
    lenient: bool = False,
) -> Query:
    """Parses a search, replacing client-assigned ids in its criteria with ledger ids. Blocking.

    If `lenient`, unknown parameters are ignored. Paging links keep the client's ids, because a
    ledger id reveals the patient's pseudonym.
    """
    store = context.store
    look_up = cache(partial(readable_id, context))

    def id_of(kind: str, name: str) -> str:
        if look_up.cache_info().currsize > _LOOKUPS_MAX:
            cause = (
                "the search has too many client-assigned ids to look up; write them as Type/id, "
                "or split the search"
            )
            raise SearchProblem("search.too_complex", "query", cause, "too-costly")
        return look_up(kind, name) if is_client_id(name) else name

    return parse_query(
        resource_type,
        pairs,
        store.chain.clock.wall_ms(),
        lenient=lenient,
        base=context.caller.base,
        zone=store.time_zone,
        id_of=id_of,
    )
