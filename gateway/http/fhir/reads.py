"""The read and versioned read interactions (FHIR R4 §3.1.0.2, §3.1.0.3).

Nothing is returned, not even 304 Not Modified, until the ledger has permitted the access and it is
logged.
"""

from contextlib import suppress
from dataclasses import dataclass, replace

from aiohttp import web

from gateway.database import DatabaseProblem
from gateway.fhir.identity import ID, is_ledger_id, to_pseudonym, to_record, to_version
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.search.query import Query, parse_query
from gateway.fhir.search.summary import subset
from gateway.fhir.supported import SUPPORTED, Interaction
from gateway.http.fhir.context import RequestContext, Resource, resource_response, version_headers
from gateway.http.fhir.negotiation import if_none_match
from gateway.records.reading import Opened
from gateway.repository import ledger_resources
from gateway.repository.client_ids import is_client_id, readable_id
from gateway.repository.errors import unknown
from gateway.repository.resources import to_response_resource
from gateway.repository.search_results import index_batch, open_missing


def known_type(resource_type: str, expression: str = "http.type") -> str:
    """Returns `resource_type`, or raises `FhirProblem` (404) if the gateway does not support it."""
    if resource_type not in SUPPORTED:
        raise problem(
            404,
            "fhir.unknown_type",
            "this gateway does not support this resource type",
            expression,
            code="not-supported",
            fix="see /fhir/R4/metadata",
        )
    return resource_type


def check_interaction(resource_type: str, interaction: Interaction, expression: str) -> None:
    """Raises `FhirProblem` (405) if the gateway does not support the interaction for this type."""
    support = SUPPORTED[resource_type]
    if not support.allows(interaction):
        raise problem(
            405,
            "fhir.unsupported_interaction",
            f"{interaction} is not supported for this type",
            expression,
            fix=support.note,
        )


def type_and_id(context: RequestContext) -> tuple[str, str]:
    """Returns the type and id in the path. Raises `FhirProblem` (404) if either is invalid."""
    resource_type = known_type(context.call.arguments["type"])
    fhir_id: str = context.call.arguments["id"]
    if not ID.match(fhir_id):
        raise unknown()
    return resource_type, fhir_id


@dataclass(frozen=True, slots=True, repr=False)
class FoundVersion:
    """A decrypted version of a resource. The read has already been authorized and logged."""

    resource: Resource
    version: int
    updated_ms: int


def version_response(context: RequestContext, found: FoundVersion) -> web.Response:
    """Returns the response with the resource version `found`, or 304 if the client has it."""
    headers = version_headers(found.version, found.updated_ms)
    if found.version in if_none_match(context.request):
        return web.Response(status=304, headers=headers)
    return resource_response(found.resource, headers=headers)


async def read(context: RequestContext) -> FoundVersion:
    """Handles `GET Type/id` and `GET Type/id/_history/version`."""
    resource_type, fhir_id = type_and_id(context)
    wanted = _wanted(context, resource_type)
    found = await read_version(context, resource_type, fhir_id, version_in_path(context))
    resource = {**found.resource, "id": fhir_id} if is_client_id(fhir_id) else found.resource
    return replace(found, resource=subset(resource, wanted.summary, wanted.elements))


def version_in_path(context: RequestContext) -> int | None:
    """Returns the version in the path, if any. Raises `FhirProblem` (404) if it is invalid."""
    if "version" not in context.call.arguments:
        return None
    number = to_version(context.call.arguments["version"])
    if number is None:
        raise unknown("http.version")
    return number


async def read_version(
    context: RequestContext, resource_type: str, fhir_id: str, number: int | None
) -> FoundVersion:
    """Reads version `number`, or the current version if it is None. Raises `ReadError` if the
    record is unknown, erased, unavailable or denied to the caller."""
    if is_ledger_id(resource_type, fhir_id):
        built = await ledger_resources.read(context, resource_type, fhir_id)
        if number is not None and number != built.version:
            raise unknown("http.version")
        return FoundVersion(built.resource, built.version, built.updated_ms)
    record = await resolve_record(context, resource_type, fhir_id)

    def parsed(opened: Opened) -> FoundVersion:
        resource = opened_resource(context, resource_type, opened)
        if number is None:
            with suppress(DatabaseProblem):  # The next search for this patient will index it.
                index_batch(context, [opened])
        return FoundVersion(resource, opened.entry.version, opened.entry.timestamp_ms)

    return await context.gateway.reader.open_with(context.requester, record, number, parsed)


async def resolved_id(context: RequestContext, resource_type: str, fhir_id: str) -> str:
    """Returns the ledger id for a client-assigned id, once the record index has caught up. Returns
    `fhir_id` itself if it is already a ledger id, is unknown, or is hidden from the caller."""
    if not is_client_id(fhir_id):
        return fhir_id
    await context.gateway.index_status.wait_until_complete()
    return await context.in_thread(lambda: readable_id(context, resource_type, fhir_id))


async def resolve_record(
    context: RequestContext, resource_type: str, fhir_id: str, *, own: bool = False
) -> bytes:
    """Returns the record id for `Type/id`, or raises `FhirProblem` (404). A pseudonym resolves to
    its newest Patient record (by this organization, if `own` is true). A record's type is
    encrypted, so callers can check `resource_type` only after they have read the record."""
    fhir_id = await resolved_id(context, resource_type, fhir_id)
    record = to_record(fhir_id)
    if record is None:
        owner = to_pseudonym(fhir_id) if resource_type == "Patient" else None
        if owner is None:
            raise unknown()
        return await patient_record(context, owner, own=own)
    return record


async def patient_record(context: RequestContext, owner: bytes, *, own: bool = False) -> bytes:
    """Returns the id of the newest Patient record for the pseudonym `owner`, preferring those that
    an organization wrote. If `own` is true, only this organization's records count. Raises
    `ReadError` if the patient is unknown or erased, or the caller may read none of their
    records."""
    context = context.fresh()
    await open_missing(context, owner)
    record_index = context.gateway.record_index

    def fetch() -> tuple[bytes, ...]:
        with record_index.view(context.requester) as view:
            author = context.gateway.chain.owner if own else None
            return view.written_by(author).everything(owner, None, ("Patient",))

    records = await context.in_search_thread(fetch)
    if not records:
        context.omitted.raise_if_unavailable()
        raise unknown()
    return records[0]


def opened_resource(context: RequestContext, resource_type: str, opened: Opened) -> Resource:
    """Parses a decrypted record. Raises `FhirProblem` (404) if it is not a `resource_type`.
    Blocking."""
    resource = to_response_resource(context.gateway, opened)
    if resource["resourceType"] != resource_type:
        raise unknown()
    return resource


def _wanted(context: RequestContext, resource_type: str) -> Query:
    """Parses `_summary` and `_elements`, the only parameters that a read accepts."""
    for name, _ in context.query:
        if name not in {"_summary", "_elements"}:
            raise unknown_parameter()
    return parse_query(resource_type, context.query, 0)


def unknown_parameter() -> FhirProblem:
    return problem(
        400,
        "fhir.unknown_parameter",
        "this interaction does not support the parameter",
        "http.query",
        code="not-supported",
    )
