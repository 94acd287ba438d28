"""Routes that capture a document as a job, or one event synchronously (EPCIS 2.0 §12.6)."""

import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import quote

from aiohttp import web

from chain.errors import InvalidMessage
from chain.exact_json import Value
from client.capture.failures import CaptureFailed
from client.capture.planning import CaptureTooLarge
from gateway.epcis.model.documents import single_event
from gateway.epcis.problem import EpcisProblem, not_found, to_problem
from gateway.epcis.service.captures import JobStatus
from gateway.epcis.service.jobs import JOB_ID_BYTES
from gateway.http.epcis import tokens
from gateway.http.epcis.context import JSON_TYPES, RequestContext, json_response
from gateway.http.epcis.lists import per_page
from gateway.http.epcis.rejections import note_invalid
from node.api.server.bodies import in_utf8, read_bounded
from node.api.server.body_memory import HELD
from node.api.server.problems import Problem
from supply.epcis.document import DOCUMENT_BYTES_MAX, EVENTS_MAX
from supply.epcis.faults import Fault, InvalidDocument
from supply.epcis.xml import NODES_MAX, is_xml

LIMIT_HEADERS: Final = {
    "GS1-EPCIS-Capture-Limit": str(EVENTS_MAX),
    "GS1-EPCIS-Capture-File-Size-Limit": str(DOCUMENT_BYTES_MAX),
}

CAPTURE_TYPES: Final = (*JSON_TYPES, "application/xml", "text/xml")

_XML_NODE_BYTES: Final = 400
"""The bytes of memory that an XML element or attribute takes while its document is parsed."""
_VIEW_WAIT_S: Final = 2.0
"""How long the request for one job waits for the view. A list of jobs does not wait."""
_NAME: Final = struct.Struct(">QQ")
"""Converts between a 16-byte capture job ID and the two integers that a pagination token stores."""


async def capture(context: RequestContext) -> web.Response:
    """Handles `POST /capture` by creating a job that continues after the response."""
    try:
        async with _document(context) as raw:
            behaviour, options = context.behaviour(), context.capture_options()
            if options.intake:  # Later events must not ship what an earlier one failed to bring in.
                behaviour = "rollback"
            job = await context.supply.captures.accept(context.caller, raw, behaviour, options)
    except (CaptureFailed, CaptureTooLarge) as error:
        problem = to_problem(error)
        if problem.status == 413:
            problem.headers.update(LIMIT_HEADERS)
        raise problem from None
    return _accepted(context, JobStatus(job))


def _accepted(context: RequestContext, status: JobStatus) -> web.Response:
    job = status.job
    location = f"{context.base}/capture/{job.id.hex()}"
    headers = {"Location": location, "GS1-Capture-Error-Behaviour": job.behaviour, **LIMIT_HEADERS}
    return json_response(context, job.document(status.waits), 202, headers)


async def jobs(context: RequestContext) -> web.Response:
    """Handles `GET /capture` by listing the caller's own jobs, newest first."""
    page = per_page(context)
    store, after = context.supply.jobs, _after(context)
    rest = await context.in_thread(lambda: store.page(context.caller, after, page + 1))
    more = rest[page - 1 : page + 1]
    last = more[0] if len(more) == 2 else None
    place = None if last is None else (last.created_ms, *_NAME.unpack(last.id))
    headers = tokens.next_link(context, place)
    documents: list[Value] = []
    for stored in rest[:page]:
        status = await context.supply.captures.status(stored, wait_s=0)
        documents.append(status.job.document(status.waits))
    return json_response(context, documents, headers=headers)


async def job(context: RequestContext) -> web.Response:
    text: str = context.call.arguments["captureID"]
    try:
        name = bytes.fromhex(text)
    except ValueError:
        name = b""
    if len(name) != JOB_ID_BYTES or name.hex() != text:
        raise not_found("capture_job", "path.captureID")
    store = context.supply.jobs
    found = await context.in_thread(lambda: store.get(context.caller, name))
    if found is None:
        raise not_found("capture_job", "path.captureID")
    status = await context.supply.captures.status(found, _VIEW_WAIT_S)
    headers = {"GS1-Capture-Error-Behaviour": found.behaviour}
    return json_response(context, status.job.document(status.waits), headers=headers)


async def capture_event(context: RequestContext) -> web.Response:
    """Handles `POST /events` by capturing one event and returning it once the view has confirmed
    it, or a job if it waits."""
    async with _document(context) as raw:
        options = context.capture_options()
        result = await context.supply.captures.capture(context.caller, raw, options)
    if isinstance(result, JobStatus):
        return _accepted(context, result)
    captured, is_export = result
    location = f"{context.base}/events/{quote(captured.id, safe='')}"
    headers = {"Location": location, "GS1-EPC-Format": "Never_Translates"}
    if is_export:
        headers["Medlock-Export"] = "true"
    return json_response(context, single_event(captured), 201, headers)


@asynccontextmanager
async def _document(context: RequestContext) -> AsyncIterator[bytes]:
    """Reads a document to capture. If it or a header turns out to be invalid, it goes to the inbox
    first. A sender does not repeat such a request, so it gets 503 instead while that fails."""
    try:
        raw = await read_bounded(context.request, CAPTURE_TYPES, DOCUMENT_BYTES_MAX)
    except Problem as error:
        if error.status == 413:
            error.headers.update(LIMIT_HEADERS)
            error.fix = "send fewer events per request"
        raise
    try:
        document = in_utf8(context.request, raw)
        _check_format(context.request, document)
        yield document
    except (InvalidMessage, CaptureTooLarge, EpcisProblem) as error:
        await note_invalid(context, raw, error)
        raise


def _check_format(request: web.Request, raw: bytes) -> None:
    """Checks that the format agrees with the media type, and reserves the memory to parse XML."""
    sent_as = "json" if request.content_type in JSON_TYPES else "xml"
    if is_xml(raw) != (sent_as == "xml"):
        cause = f"the Content-Type says {sent_as.upper()}, but the body has another format"
        raise InvalidDocument((Fault(f"{sent_as}.malformed", "", cause),))
    if sent_as == "xml":
        nodes = min(raw.count(b"<") + raw.count(b"="), NODES_MAX)
        request[HELD].hold(len(raw) + _XML_NODE_BYTES * nodes)


def _after(context: RequestContext) -> tuple[int, bytes] | None:
    text = dict(context.query).get("nextPageToken")
    if text is None:
        return None
    created_ms, *name = tokens.read(context, text, 3)
    return created_ms, _NAME.pack(*name)
