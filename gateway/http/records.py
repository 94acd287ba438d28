"""The routes by which staff read with their own wallets what is sealed to their organization.

The gateway has the key. For a clinician it decides, logs the access in their name and opens the
record, exactly as for a FHIR read. For a privacy officer it opens notes: the reason of an emergency
and of a dispute is sealed to the organization that has to judge it. The only notes that it opens
for others are patients' answers to the organization's care plans.
"""

from http import HTTPStatus
from typing import Final, get_args

from aiohttp import web

from chain.codec import Record
from chain.errors import InvalidMessage
from client.crypto.note import open_note
from client.errors import NotARecipient, Tampered
from gateway.errors import ReadError
from gateway.fhir.http import errors
from gateway.fhir.http.resources import CARE_PLANS_MAX, document_reference
from gateway.http.app_key import gateway_of
from gateway.records.permissions import Requester
from gateway.records.reading import Opened
from ledger.access.decision import Actor, is_suspended
from ledger.access.patient_queries import care_plans_of
from ledger.schema.fields import Purpose, Reference
from ledger.schema.record import NOTE
from ledger.state import decoded
from node.api.auth.access import Access, Scope, fhir
from node.api.auth.fhir_scopes import ANY_TYPE, FhirNeed
from node.api.auth.visibility import may_see
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_state
from node.api.server.parameters import choice, identifier, number
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Media, ResponseSpec, Route, responds_with
from storage.errors import AttachmentErased, AttachmentMissing


class NoteDocument(Record, frozen=True):
    """What somebody wrote about a patient, in words."""

    text: str


class ReferenceDocument(Record, frozen=True):
    """What `careplan.propose` and `goal.report` name as their `document`."""

    reference: Reference


OCTETS: Final = "application/octet-stream"
_NOT_RELEASED: Final = "key.not_released"


async def content(call: Call) -> web.Response:
    """The content of a record, byte for byte as its author sealed it."""
    return web.Response(body=(await _opened(call)).content, content_type=OCTETS)


async def reference(call: Call) -> web.Response:
    """The keyed hash by which the chain names a record. Only its readers may know it."""
    opened = await _opened(call)
    found = await call.backend.in_thread(lambda: document_reference(gateway_of(call), opened))
    return call.reply(ReferenceDocument(or_404(found, "record", "path.id")))


async def _opened(call: Call) -> Opened:
    reader = gateway_of(call).reader
    requester = Requester(call.authenticated.principal, call.arguments["purpose"])
    record: bytes = call.arguments["id"]
    version: int | None = call.arguments["version"]
    try:
        if version is None:
            (opened,) = await reader.open(requester, [record])
        else:
            opened = await reader.open_version(requester, record, version)
    except ReadError as refusal:
        raise _problem(refusal) from None
    return opened


async def note(call: Call) -> web.Response:
    """The text of a sealed note about a patient. Suspended readers get none."""
    submitter, inheritance = gateway_of(call).submitter, gateway_of(call).inheritance
    patient, digest = call.arguments["owner"], call.arguments["hash"]
    if not call.may(Scope.LEDGER_AUDIT) and not await _answers_own_plan(call, patient, digest):
        raise not_found("note", "path.hash")
    reader = Actor(call.authenticated.principal, call.authenticated.member)
    if await read_state(call, lambda state: is_suspended(decoded(state), reader)):
        raise not_found("note", "path.hash")

    chain_id = submitter.network.chain_id

    def opened() -> str | None:
        # What is sealed to one member is not for the privacy officers of another.
        is_ours = call.authenticated.member == submitter.member
        if not is_ours or submitter.backend.store.state.get(NOTE.key(patient, digest)) is None:
            return None
        try:
            raw = submitter.backend.attachments.read(digest)
            try:
                return open_note(raw, chain_id, patient, submitter.wallet.keyring())
            except NotARecipient:
                # A successor judges the open cases of its predecessors, and needs their reasons.
                return open_note(raw, chain_id, patient, inheritance.keyring())
        except (AttachmentMissing, AttachmentErased, NotARecipient, Tampered, InvalidMessage):
            return None

    text = await call.backend.in_thread(opened)
    return call.reply(NoteDocument(or_404(text, "note", "path.hash")))


async def _answers_own_plan(call: Call, patient: bytes, digest: bytes) -> bool:
    """True if the note came with the answer to a care plan of the caller's organization, and the
    caller may know of the patient."""
    plans = await read_state(call, lambda state: care_plans_of(state, patient, CARE_PLANS_MAX))
    wanted = (call.authenticated.member, digest)
    is_answer = any((plan.organization, plan.note) == wanted for _, plan in plans)
    return is_answer and await may_see(call, patient)


def _problem(refusal: ReadError) -> Problem:
    """What a FHIR client is told, as a problem document."""
    found = errors.to_problem(refusal)
    # Clients repeat what failed with 503, and each time would log another access.
    waits = refusal.code == _NOT_RELEASED
    status = HTTPStatus.FAILED_DEPENDENCY if waits else HTTPStatus(found.status)
    first = found.issues[0]
    return Problem(
        status, first.reason, first.text, field="path.id", fix=first.fix, headers=found.headers
    )


_READING: Final = (
    identifier("id", 32, "the record's id"),
    number("version", 1, 2**32 - 1, "that version; the current one where left out"),
    choice("purpose", get_args(Purpose), "TREAT", "what for (HL7 v3 PurposeOfUse)"),
)
RECORD_ROUTES: Final = (
    Route(
        "GET",
        "/v1/records/{id}/content",
        "readContent",
        "Open a record for the caller; the access is logged first",
        content,
        # Which type of resource it is turns out when it is open.
        fhir("r", ANY_TYPE),
        (ResponseSpec(200, "as its author sealed it", (Media(OCTETS, {"type": "string"}),)),),
        _READING,
        problems=(404, 410, 413, 422, 424, 503),
    ),
    Route(
        "GET",
        "/v1/records/{id}/reference",
        "readReference",
        "The reference by which a care plan names a record; decided and logged as a read",
        reference,
        fhir("r", ANY_TYPE),
        responds_with(ReferenceDocument),
        _READING,
        problems=(404, 410, 413, 422, 424, 503),
    ),
    Route(
        "GET",
        "/v1/patients/{owner}/notes/{hash}",
        "readNote",
        "Open a note to the organization: any for privacy officers, else answers to its care plans",
        note,
        Access(frozenset({Scope.LEDGER_AUDIT}), fhir=FhirNeed("r", "CarePlan")),
        responds_with(NoteDocument),
        (identifier("owner", 16, "the patient"), identifier("hash", 32, "the note's hash")),
        problems=(404,),
    ),
)
