"""Routes for a patient's source messages (docs/reference/hl7v2-sources.md)."""

from base64 import b64encode
from typing import Final

from client import endpoints
from client.models.gateway import Remapped, StoredMessage, StoredMessages
from gateway.core.errors import ReadError
from gateway.fhir.outcome import FhirProblem
from gateway.http.app_keys import CHAIN, REMAP, RESOURCES, SOURCES
from gateway.http.records import read_problem
from gateway.records.permissions import Requester
from gateway.records.sources import is_kept, sources_of, with_predecessors
from ledger.access.decision import Actor, decide, target_of
from ledger.identity.links import person_of
from ledger.schema.record import SourceEntry
from ledger.state import DecodedState
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.parameters import identifier, paginated
from node.api.server.problems import Problem
from node.api.server.routing import Router

MESSAGE_ROUTES: Final = Router()
_PATIENT: Final = identifier("owner", 16, "the patient's pseudonym")
_PAGE_BYTES: Final = 1 << 20
"""A page ends with the message that takes it past this size."""


@MESSAGE_ROUTES.get(
    endpoints.MESSAGES, scoped(Scope.RECORDS_READ), _PATIENT, *paginated(32), problems=(410, 422)
)
async def list_messages(call: Call) -> StoredMessages:
    """Lists the HL7 v2 messages that this organization has kept about a patient.

    Only the patient and the gateway's own service can read them. The service's request is decided
    and logged as a read of the records that the messages state.
    """
    app, caller = call.request.app, call.authenticated
    found = await app[CHAIN].in_thread(lambda: _readable(call))
    page, items, size = found[: call.arguments["limit"]], list[StoredMessage](), 0
    requester = Requester(caller.principal, "TREAT", reserve=call.held_response.reserve)
    try:
        for source, entry in page:
            if caller.kind != "patient":
                await app[RESOURCES].reader.open(requester, entry.records)
            sender, data = await app[SOURCES].open(source, entry)
            items.append(StoredMessage(source, sender, entry.stored_ms, b64encode(data).decode()))
            size += len(data)
            if size > _PAGE_BYTES:
                break
    except ReadError as error:
        raise read_problem(error, "path.owner") from None
    return StoredMessages(tuple(items), items[-1].id if found[len(items) :] else None)


def _readable(call: Call) -> list[tuple[bytes, SourceEntry]]:
    """Returns the kept sources after the request's cursor that the caller may read. Blocking."""
    chain, caller, patient = call.request.app[CHAIN], call.authenticated, call.arguments["owner"]

    def is_own(state: DecodedState, record: bytes) -> bool:
        actor, target = Actor(caller.principal, None), target_of(state, record)
        assert target is not None, "a source must state existing records"
        return decide(state, actor, target, "PATRQT", chain.next_block_ms()).basis == "patient"

    with chain.snapshot() as state:
        ids = person_of(state, patient).ids
        is_patient = caller.kind == "patient" and caller.principal in ids
        if not is_patient:
            _require_gateway(call)
        # A successor reads inherited records only with a consent, and none covers a message.
        authors = with_predecessors(chain) if is_patient else [chain.owner]
        return [
            (source, entry)
            for source, entry in sorted(sources_of(state, authors, *ids).items())
            if source > call.arguments["after"]
            and is_kept(state, entry)
            and (not is_patient or all(is_own(state, record) for record in entry.records))
        ]


@MESSAGE_ROUTES.post_unread(
    endpoints.REMAP, scoped(Scope.NODE_OPERATE), _PATIENT, problems=(409, 410, 422)
)
async def remap_messages(call: Call) -> Remapped:
    """Maps a patient's kept HL7 v2 messages again (the gateway's own service only)."""
    _require_gateway(call)
    try:
        return await call.request.app[REMAP](call.arguments["owner"])
    except (ReadError, FhirProblem) as error:
        raise read_problem(error, "path.owner") from None


def _require_gateway(call: Call) -> None:
    if call.authenticated.principal != call.request.app[CHAIN].wallet.principal:
        raise Problem(
            403,
            "hl7v2.not_gateway",
            "source messages can contain restricted details, so staff and proxies cannot use them",
            fix="use the gateway's service wallet or, to read them, the patient's own wallet",
        )
