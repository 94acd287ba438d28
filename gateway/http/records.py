"""Routes that let staff read records and notes that are sealed to their organization.

The gateway has the key. For a clinician, it checks access, logs the read in their name and decrypts
the record, exactly as for a FHIR read. For a privacy officer, it decrypts notes, such as the reason
for an emergency or a dispute, which are sealed to the reviewing organization. Other staff can only
read patients' responses to the organization's care plans.
"""

from http import HTTPStatus
from typing import Final, get_args

from aiohttp import web

from chain.codec import Record
from chain.errors import InvalidMessage
from client.crypto.note import open_note
from client.displays import without_displays
from client.errors import NotARecipient, Tampered
from gateway.core.errors import ReadError
from gateway.fhir.outcome import FhirProblem
from gateway.http.app_keys import CHAIN, INHERITANCE, RESOURCES
from gateway.records.decrypting import Opened
from gateway.records.permissions import Requester
from gateway.repository import errors
from gateway.repository.resources import document_reference
from ledger.access.care_relationships import may_read_responses
from ledger.access.decision import Actor, is_suspended
from ledger.access.patient_queries import care_plan_versions
from ledger.ids import organization_owner
from ledger.schema.care import CARE_PLAN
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
from node.api.server.routing import Media, ResponseSpec, Router, responds_with
from storage.errors import AttachmentErased
from storage.protocols import StateSnapshot

OCTETS: Final = "application/octet-stream"
_NOT_GRANTED: Final = "key.not_granted"
_CONTENT: Final = Media(OCTETS, {"type": "string"})
_READING: Final = (
    identifier("id", 32, "the record ID"),
    number("version", 1, 2**32 - 1, "the version to read (default: the current version)"),
    choice("purpose", get_args(Purpose), "TREAT", "the purpose of the read (HL7 v3 PurposeOfUse)"),
)
RECORD_ROUTES: Final = Router()


class NoteDocument(Record, frozen=True):
    text: str


class ReferenceDocument(Record, frozen=True):
    """A keyed hash that identifies a record. The actions `careplan.propose` and `goal.report` cite
    a record by putting this value in their `document` field."""

    reference: Reference


# The resource type is not known until the record is decrypted.
@RECORD_ROUTES.route(
    "GET /v1/records/{id}/content",
    fhir("r", ANY_TYPE),
    (ResponseSpec(200, "the content as written, but without restricted displays", (_CONTENT,)),),
    *_READING,
    problems=(410, 413, 422, 424, 503),
)
async def read_content(call: Call) -> web.Response:
    """Logs an access and returns the decrypted content of a record."""
    opened = await _read_record(call)
    body = await call.backend.in_thread(
        lambda: without_displays(opened.content, opened.hides_display)
    )
    return web.Response(body=body, content_type=OCTETS)


@RECORD_ROUTES.route(
    "GET /v1/records/{id}/reference",
    fhir("r", ANY_TYPE),
    responds_with(ReferenceDocument),
    *_READING,
    problems=(410, 413, 422, 424, 503),
)
async def read_reference(call: Call) -> web.Response:
    """Returns the keyed hash with which care plans cite a record.

    Only the record's readers may learn this hash, so the request is logged as a read.
    """
    opened = await _read_record(call)
    found = await call.backend.in_thread(
        lambda: document_reference(call.request.app[RESOURCES], opened)
    )
    return call.reply(ReferenceDocument(or_404(found, "record", "path.id")))


async def _read_record(call: Call) -> Opened:
    reader = call.request.app[RESOURCES].reader
    principal, purpose = call.authenticated.principal, call.arguments["purpose"]
    requester = Requester(principal, purpose, reserve=call.held_response.reserve)
    record: bytes = call.arguments["id"]
    version: int | None = call.arguments["version"]
    try:
        if version is None:
            (opened,) = await reader.open(requester, [record])
        else:
            opened = await reader.open_version(requester, record, version)
    except ReadError as error:
        raise read_problem(error, "path.id") from None
    return opened


@RECORD_ROUTES.route(
    "GET /v1/patients/{owner}/notes/{hash}",
    Access(frozenset({Scope.LEDGER_AUDIT}), fhir=FhirNeed("r", "CarePlan")),
    responds_with(NoteDocument),
    identifier("owner", 16, "the patient ID"),
    identifier("hash", 32, "the hash of the note"),
)
async def read_note(call: Call) -> web.Response:
    """Decrypts a note.

    Privacy officers may read any note, other staff only care plan responses, and suspended callers
    none.
    """
    chain, inheritance = call.request.app[CHAIN], call.request.app[INHERITANCE]
    patient, digest = call.arguments["owner"], call.arguments["hash"]
    if not call.may(Scope.LEDGER_AUDIT) and not await _is_care_plan_response(call, patient, digest):
        raise not_found("note", "path.hash")
    reader = Actor(call.authenticated.principal, call.authenticated.member)
    if await read_state(call, lambda state: is_suspended(decoded(state), reader)):
        raise not_found("note", "path.hash")

    chain_id = chain.network.chain_id
    contents = await chain.obtain([digest])

    def opened() -> str | None:
        # Another member's privacy officers must not read notes sealed to this organization.
        is_ours = call.authenticated.member == chain.member
        if not is_ours or chain.state.get(NOTE.key(patient, digest)) is None:
            return None
        try:
            raw = contents.raw(digest)
            try:
                return open_note(raw, chain_id, patient, chain.wallet.keyring())
            except NotARecipient:
                # A successor reviews its predecessors' open cases, so it needs their notes.
                return open_note(raw, chain_id, patient, inheritance.keyring())
        except AttachmentErased, NotARecipient, Tampered, InvalidMessage:
            return None

    text = await call.backend.in_thread(opened)
    return call.reply(NoteDocument(or_404(text, "note", "path.hash")))


async def _is_care_plan_response(call: Call, patient: bytes, digest: bytes) -> bool:
    """Returns whether the note with the hash `digest` is the response of `patient` to a care plan
    from the caller's organization, and the patient has not blocked the caller."""
    member = call.authenticated.member
    reader = Actor(call.authenticated.principal, member)

    def is_response(state: StateSnapshot) -> bool:
        if not may_read_responses(decoded(state), reader, patient, call.next_block_ms(state)):
            return False
        return any(
            (version.organization, version.note) == (member, digest)
            for plan, current in CARE_PLAN.scan(state, patient)
            for version in care_plan_versions(state, plan, current.version)
        )

    return await read_state(call, is_response) and await may_see(
        call, patient, author=organization_owner(member)
    )


def read_problem(error: ReadError | FhirProblem, field: str) -> Problem:
    """Converts a read error to a problem response with the same text that FHIR clients get."""
    found = errors.to_problem(error)
    # Not 503: clients retry that status, and every retry would log another access.
    waits = error.code == _NOT_GRANTED
    status = HTTPStatus.FAILED_DEPENDENCY if waits else HTTPStatus(found.status)
    first = found.issues[0]
    return Problem(
        status, first.reason, first.text, field=field, fix=first.fix, headers=found.headers
    )
