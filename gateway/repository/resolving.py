"""Finds the record that a resource id stands for: a ledger id, a client's id or a pseudonym."""

from gateway.fhir.identity import to_pseudonym, to_record
from gateway.fhir.names import Resource
from gateway.records.decrypting import Opened
from gateway.repository.client_ids import is_client_id, readable_id
from gateway.repository.context import Context
from gateway.repository.errors import unknown, unsettled
from gateway.repository.resources import to_response_resource
from gateway.repository.search_results import open_missing


async def resolved_id(context: Context, resource_type: str, fhir_id: str) -> str:
    """Returns the ledger id for a client-assigned id, once the record index has caught up. Returns
    `fhir_id` itself if it is already a ledger id, is unknown, or is hidden from the caller."""
    if not is_client_id(fhir_id):
        return fhir_id
    await context.store.index_status.wait_until_complete(by_patient=True)
    return await context.in_thread(lambda: readable_id(context, resource_type, fhir_id))


async def resolve_record(
    context: Context, resource_type: str, fhir_id: str, *, own: bool = False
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


async def patient_record(context: Context, owner: bytes, *, own: bool = False) -> bytes:
    """Returns the id of the newest Patient record for the pseudonym `owner`, preferring those that
    an organization wrote. If `own` is true, only this organization's records count. Raises
    `ReadError` if the patient is unknown or erased, or the caller may read none of their
    records."""
    context = context.fresh()
    author = context.store.chain.owner if own else None

    def fetch() -> tuple[bytes, ...]:
        with context.view(logged_only=False) as view:
            return view.written_by(author).everything(owner, None, ("Patient",))

    async def attempt() -> tuple[bytes, ...]:
        await open_missing(context, owner)
        return await context.in_search_thread(fetch)

    records = await context.settled(attempt)
    if records:
        return records[0]
    context.omitted.raise_if_unavailable()
    if context.omitted.overtaken:
        raise unsettled()
    raise unknown()


def opened_resource(context: Context, resource_type: str, opened: Opened) -> Resource:
    """Parses a decrypted record. Raises `FhirProblem` (404) if it is not a `resource_type`.
    Blocking."""
    resource = to_response_resource(context.store, opened)
    if resource["resourceType"] != resource_type:
        raise unknown()
    return resource
