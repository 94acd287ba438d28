"""Routes for the inbox of rejected writes (docs/inbox.md)."""

import logging
from base64 import b64encode
from typing import Final, NamedTuple

from chain.document import from_document
from client.inbox import (
    DISMISS_ENTRY,
    INBOX,
    INBOX_ENTRY,
    RETRY_ENTRY,
    Dismissal,
    InboxEntry,
    OpenedEntry,
    Retried,
    Retry,
)
from client.models.paging import Page
from client.supply.recall_records import MESSAGE_ID_BYTES
from gateway.core.errors import ReadError
from gateway.http.app_keys import RESOURCES, RETRY
from gateway.http.fhir.context import treating_caller
from gateway.http.records import read_problem
from gateway.index.inbox import Content, Place
from gateway.repository.context import Context
from gateway.repository.inbox_reading import log_opening, registered_details
from gateway.repository.store import ResourceStore
from node.api.auth.access import Access, Scope
from node.api.auth.fhir_scopes import FhirNeed
from node.api.server.bodies import parse_json, read_bounded
from node.api.server.calls import JSON, Call
from node.api.server.parameters import choice, identifier, paginated
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Router

_LOG: Final = logging.getLogger("medlock.gateway")
INBOX_ROUTES: Final = Router()
_STAFF: Final = Access(frozenset({Scope.NODE_OPERATE}), fhir=FhirNeed("cu", "Patient"))
_ENTRY: Final = identifier("id", MESSAGE_ID_BYTES, "the entry's ID")
_TIME_BYTES: Final = 8
_LATEST_MS: Final = 2**63 - 1
"""A page token has the time before this, so that tokens ascend while the list goes back in time."""
_RETRY_BYTES_MAX: Final = 1_024


class _Kept(NamedTuple):
    entry: InboxEntry
    label: str
    content: Content
    patients: list[bytes]


@INBOX_ROUTES.get(
    INBOX,
    _STAFF,
    choice("order", ("newest", "oldest"), "newest", "whether the newest or the oldest come first"),
    *paginated(_TIME_BYTES + MESSAGE_ID_BYTES),
    problems=(503,),
)
async def list_rejected_messages(call: Call) -> Page[InboxEntry]:
    """Lists the writes that were not stored or need a check. It names no patient."""
    inbox = (await _store(call)).inbox
    token, limit = call.arguments["after"], call.arguments["limit"]
    is_oldest_first = call.arguments["order"] == "oldest"

    def ascending(time_ms: int) -> int:
        """Converts a time to that in a page token, or back."""
        return time_ms if is_oldest_first else _LATEST_MS - time_ms

    token_ms = min(int.from_bytes(token[:_TIME_BYTES]), _LATEST_MS)
    after = Place(token[_TIME_BYTES:], ascending(token_ms))

    def page() -> Page[InboxEntry]:
        inbox.expire()
        places = (inbox.oldest_page if is_oldest_first else inbox.page)(after, limit + 1)
        entries = tuple(map(inbox.entry, places[:limit]))
        if len(places) <= limit:
            return Page(entries, None)
        last = entries[-1]
        return Page(entries, (ascending(last.time_ms).to_bytes(_TIME_BYTES) + last.id).hex())

    return await call.backend.in_thread(page)


@INBOX_ROUTES.get(
    INBOX_ENTRY, Access(fhir=FhirNeed("rs", "*")), _ENTRY, problems=(404, 410, 422, 503)
)
async def open_rejected_message(call: Call) -> OpenedEntry:
    """Shows an entry's content to a clinician, and logs that as a read of each patient it names."""
    _check_clinician(call)
    entry, label, content, patients = await _kept(call)
    call.held_response.reserve(3 * len(content.data))
    context = await _logged(call, patients)
    try:
        registered = [await registered_details(context, patient) for patient in patients]
    except ReadError as error:
        raise read_problem(error, "path.id") from None
    return await context.in_thread(
        lambda: OpenedEntry(
            entry=entry,
            label=content.request or label,
            error=content.error,
            patients=tuple(patients),
            registered=tuple(registered),
            written=content.written,
            text=content.text(),
            data=b64encode(content.data).decode(),
        )
    )


@INBOX_ROUTES.post_unread(DISMISS_ENTRY, _STAFF, _ENTRY)
async def dismiss_rejected_message(call: Call) -> Dismissal:
    """Deletes an entry, so that neither searches nor recalls warn of it any longer."""
    entry = call.arguments["id"]
    if not await (await _store(call)).inbox.dismiss([entry]):
        raise not_found("message", "path.id")
    _log(call, "dismissed")
    return Dismissal(entry)


@INBOX_ROUTES.post_unread(RETRY_ENTRY, _STAFF, _ENTRY, problems=(409, 410))
async def retry_rejected_message(call: Call) -> Retried:
    """Tries again to store an HL7 v2 message. A clinician can confirm who its patient is."""
    body = await read_bounded(call.request, (JSON,), _RETRY_BYTES_MAX)
    patient = from_document(Retry, parse_json(body)).patient
    if patient is not None:
        _check_clinician(call)
    entry, _, content, patients = await _kept(call)
    if patient is not None:
        await _logged(call, patients)
        if patient not in patients:
            cause = "the message does not have a number of this patient"
            fix = "confirm one of the entry's patients, or have the sender correct the number"
            raise Problem(409, "inbox.other_patient", cause, field="body.patient", fix=fix)
    _log(call, "retried" if patient is None else "confirmed the patient of")
    return await call.request.app[RETRY](entry, content.data, patient)


async def _store(call: Call) -> ResourceStore:
    store = call.request.app[RESOURCES]
    await store.index_status.wait_until_current()
    return store


async def _kept(call: Call) -> _Kept:
    """Returns the entry in the URL. Raises `Problem` if it is closed or has no content."""
    inbox = (await _store(call)).inbox

    def fetch() -> _Kept:
        inbox.expire()
        if (place := inbox.place_of(call.arguments["id"])) is None:
            raise not_found("message", "path.id")
        if (content := inbox.content(place.id)) is None:
            cause = "the entry's content has expired, was erased or was not kept"
            fix = "look the write up in the sending system, and then dismiss the entry"
            raise Problem(410, "inbox.no_content", cause, field="path.id", fix=fix)
        patients = inbox.names.patients(content.names)
        return _Kept(inbox.entry(place), inbox.message(place).label, content, patients)

    return await call.backend.in_thread(fetch)


def _check_clinician(call: Call) -> None:
    if call.authenticated.kind != "clinician":
        cause = "only a clinician may see an entry's content, or confirm its patient"
        raise Problem(403, "inbox.not_clinician", cause, fix="ask a clinician of this organization")


async def _logged(call: Call, patients: list[bytes]) -> Context:
    context = Context(call.request.app[RESOURCES], treating_caller(call))
    try:
        await log_opening(context, patients)
    except ReadError as error:
        raise read_problem(error, "path.id") from None
    _log(call, "opened")  # An entry without a registered patient is in no access log.
    return context


def _log(call: Call, verb: str) -> None:
    _LOG.info(
        "%s %s message %s", call.authenticated.principal.hex(), verb, call.arguments["id"].hex()
    )
