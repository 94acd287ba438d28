"""The routes about recalls that need the organization's keys, which its staff do not have."""

import logging
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from chain.codec import Record
from chain.document import from_document
from chain.errors import InvalidMessage
from client.crypto.note import open_note
from client.dispensing import patient_of, tag_keys
from client.errors import NotARecipient, Tampered
from client.redacted import Redacted
from gateway.http.app_key import gateway_of
from gateway.http.records import NoteDocument
from ledger.ids import organization_owner
from ledger.state import StateReader
from ledger.supply.queries import quality
from node.api.auth.access import Scope, fhir, scoped
from node.api.routes.supply_documents import DispensingDocument
from node.api.routes.supply_reads import dispensings_of
from node.api.routes.supply_routes import AFTER_DISPENSING, RECALL_ID
from node.api.server.bodies import parse_json, read_bounded
from node.api.server.calls import JSON, Call
from node.api.server.paging import or_404, read_state
from node.api.server.parameters import number
from node.api.server.routing import Media, Route, responds_with
from storage.errors import AttachmentErased, AttachmentMissing

_LOG: Final = logging.getLogger("medlock.gateway")
CANDIDATES_MAX: Final = 5_000
DISPENSINGS_MAX: Final = 50
"""A request costs one MAC for each pair of candidate and dispensing."""
_BODY_BYTES_MAX: Final = 1 << 20


class Candidates(Redacted, frozen=True):
    """The site's own names for its patients, spelled as when the goods were dispensed."""

    patients: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=256)], ...],
        Meta(min_length=1, max_length=CANDIDATES_MAX),
    ]


class MatchDocument(Redacted, frozen=True):
    """A dispensing, and which of the candidates got it: null if none did, or if the event is not
    `readable` here."""

    dispensing: DispensingDocument
    patient: str | None
    readable: bool


class MatchPage(Record, frozen=True):
    """`next` is the value for `after`, null on the last page."""

    matches: tuple[MatchDocument, ...]
    next: str | None


async def patients(call: Call) -> web.Response:
    """Which of the candidates got recalled goods from the organization. No name is kept."""
    gateway = gateway_of(call)
    body = await read_bounded(call.request, (JSON,), _BODY_BYTES_MAX)
    names = from_document(Candidates, parse_json(body)).patients
    page = await dispensings_of(call, gateway.submitter.member)
    opened = await gateway.supply.events.open([each.number for each in page.dispensings])
    keys = tag_keys(gateway.submitter.wallet)

    def search() -> dict[int, str | None]:
        return {
            each.number: patient_of(keys, each.entry.tag, str(each.event.get("eventID")), names)
            for each in opened
            if each.entry.tag is not None
        }

    found = await call.backend.in_thread(search)
    _LOG.info(
        "%s searched %d names for the patients of recall %s",
        call.authenticated.principal.hex(),
        len(names),
        call.arguments["id"].hex(),
    )
    matches = tuple(
        MatchDocument(each, found.get(each.number), each.number in found)
        for each in page.dispensings
    )
    return call.reply(MatchPage(matches, page.next))


async def note(call: Call) -> web.Response:
    """What the author of a recall wrote to the members."""
    submitter = gateway_of(call).submitter

    def opened(state: StateReader) -> str | None:
        recall = quality.recall(state, call.arguments["id"])
        if recall is None or recall.note is None:
            return None
        author = organization_owner(recall.organization)
        try:
            raw = call.backend.attachments.read(recall.note)
            return open_note(raw, submitter.network.chain_id, author, submitter.wallet.keyring())
        except (AttachmentMissing, AttachmentErased, NotARecipient, Tampered, InvalidMessage):
            return None

    return call.reply(NoteDocument(or_404(await read_state(call, opened), "note", "path.id")))


RECALL_ROUTES: Final = (
    Route(
        "POST",
        "/v1/recalls/{id}/patients",
        "findRecallPatients",
        "Which of the listed patients got recalled goods from the organization",
        patients,
        # The answer is about patients, so the right to query goods is not enough.
        fhir("rs", "Patient"),
        responds_with(MatchPage),
        (
            RECALL_ID,
            AFTER_DISPENSING,
            number("limit", 1, DISPENSINGS_MAX, "dispensings on a page", DISPENSINGS_MAX),
        ),
        (Media(JSON, Candidates),),
        (404,),
    ),
    Route(
        "GET",
        "/v1/recalls/{id}/note",
        "readRecallNote",
        "Open the note of a recall, for the organization's staff",
        note,
        scoped(Scope.EPCIS_QUERY),
        responds_with(NoteDocument),
        (RECALL_ID,),
        problems=(404,),
    ),
)
