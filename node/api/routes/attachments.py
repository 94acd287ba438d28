"""Routes that upload and download attachments by hash, streaming in bounded memory.

Attachments are encrypted, but a reader can keep hashes and keys after their access has ended. A
patient or proxy must therefore name what an attachment belongs to, and still be allowed to see it.
"""

import asyncio
import struct
from collections.abc import AsyncIterator, Iterator
from typing import Final

from aiohttp import web

from client.models.blocks import StoredAttachment
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import owner_of
from ledger.records.moves import is_unfinished_copy
from ledger.schema.identity import PROXY_KINDS
from ledger.schema.record import KEY_GRANT, NOTE, RecordContent
from ledger.state import StateReader, decoded
from node.api.auth.access import PATIENT_DATA, SUBMITTERS
from node.api.auth.visibility import is_or_acts_for, may_see
from node.api.server.bodies import body_chunks, check_stream
from node.api.server.calls import Call
from node.api.server.limits import ATTACHMENT_CHUNK_BYTES, CHUNK_S_MAX
from node.api.server.paging import read_state
from node.api.server.parameters import cursor, identifier, number
from node.api.server.problems import Problem, not_found
from node.api.server.routing import BYTES, Media, Router, responds_as, responds_with
from node.backend import Busy
from node.blocks.admission import QUOTA_EXCEEDED, account_of
from storage.attachments import AttachmentStore, AttachmentWriter
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMismatch,
    AttachmentMissing,
    QuotaExceeded,
)

ROUTES: Final = Router()
OCTETS: Final = "application/octet-stream"
QUOTA_RETRY_S: Final = 10
_KEY_NAME: Final = struct.Struct(">16s16s16sI")
_HASH: Final = identifier("hash", 32, "the SHA-256 of the attachment, with its sender's owner tag")


@ROUTES.route(
    "PUT /v1/attachments/{hash}",
    SUBMITTERS,
    (
        *responds_with(StoredAttachment, "Already stored"),
        *responds_with(StoredAttachment, "Stored", 201),
    ),
    _HASH,
    body=(Media(OCTETS, BYTES),),
    problems=(409, 411, 422, 503),
)
async def put_attachment(call: Call) -> web.Response:
    """Uploads an attachment, which expires unless a transaction that uses it is committed."""
    check_stream(call.request, (OCTETS,))
    digest: bytes = call.arguments["hash"]
    store = call.backend.attachments
    size = await _announced_size(call)
    call.api.check_writable(size)
    try:
        known = await call.backend.in_thread(lambda: store.has(digest))
        owner = account_of(call.authenticated.member, call.authenticated.principal)
        writer = await call.backend.in_thread(lambda: store.writer(digest, size, owner))
        try:
            await _receive(call, writer)
        finally:
            await call.backend.in_thread(writer.close)
    except AttachmentErased:
        raise Problem(
            409,
            "attachment.erased",
            "this attachment was erased and cannot be uploaded again",
            field="path.hash",
        ) from None
    except AttachmentMismatch:
        raise Problem(
            422,
            "attachment.mismatch",
            "the content does not match the hash or Content-Length",
            field="body",
            fix="send the whole attachment, with its hash in the path",
        ) from None
    except QuotaExceeded:
        raise Busy("attachment.quota", QUOTA_EXCEEDED, QUOTA_RETRY_S) from None
    call.backend.uploaded(digest, size)
    return call.reply(StoredAttachment(digest, size), status=200 if known else 201)


@ROUTES.route(
    "GET /v1/attachments/{hash}",
    PATIENT_DATA,
    responds_as(OCTETS, BYTES, "The attachment"),
    _HASH,
    cursor("record", 32, "for a record's content, the record's ID"),
    number("version", 1, 2**32 - 1, "the version of that record", 1),
    cursor("key", _KEY_NAME.size, "for a sealed key, its owner, category, author and 4-byte epoch"),
    cursor("patient", 16, "for a note, the ID of the patient whom it is about"),
)
async def get_attachment(call: Call) -> web.StreamResponse:
    """Downloads an attachment. The last chunk is sent only if the content matches its hash.

    A patient or proxy must name the `record`, `key` or `patient` that the attachment belongs to,
    and gets 404 unless they may currently see it.
    """
    digest: bytes = call.arguments["hash"]
    if call.authenticated.kind in PROXY_KINDS and not await _may_download(call, digest):
        raise not_found("attachment", "path.hash")
    store = call.backend.attachments
    await call.backend.obtain([digest])
    try:
        size, chunks = await call.backend.in_thread(lambda: _open(store, digest))
        first = await _next(call, chunks)
    except AttachmentErased:
        raise Problem(
            410,
            "attachment.erased",
            "the content has been erased",
            field="path.hash",
            fix="do not retry, because an erasure is permanent",
        ) from None
    except AttachmentMissing:
        if await call.backend.in_thread(lambda: store.committed([digest])):
            raise
        raise not_found("attachment", "path.hash") from None
    response = web.StreamResponse(headers={"Content-Type": OCTETS, "Content-Length": str(size)})
    await response.prepare(call.request)
    try:
        async for chunk in _chunks(call, first, chunks):
            async with asyncio.timeout(CHUNK_S_MAX):
                await response.write(chunk)
    except AttachmentMissing, AttachmentErased, AttachmentDamaged, TimeoutError:
        # The body is shorter than its Content-Length, so the client notices the failure.
        raise ConnectionResetError("response aborted") from None
    await response.write_eof()
    return response


async def _may_download(call: Call, digest: bytes) -> bool:
    """Returns whether the attachment belongs to what the query names, and the caller sees that."""
    if record := call.arguments["record"]:
        content = await read_state(
            call, lambda state: _content(state, record, call.arguments["version"])
        )
        return (
            content is not None
            and content.ciphertext == digest
            and await may_see(call, owner_of(record), category=content.category)
        )
    if key := call.arguments["key"]:
        owner, category, _, _ = name = _KEY_NAME.unpack(key)
        copies = await read_state(
            call, lambda state: _seals(state, name, call.authenticated.principal)
        )
        return digest in copies and await may_see(call, owner, category=category)
    if patient := call.arguments["patient"]:
        note = await read_state(call, lambda state: NOTE.get(decoded(state), patient, digest))
        return note is not None and await is_or_acts_for(call, patient)
    return False


def _content(state: StateReader, record: bytes, version: int) -> RecordContent | None:
    entry = queries.record_version(state, record, version)
    return None if entry is None or is_unfinished_copy(decoded(state), record) else entry.content


def _seals(state: StateReader, name: tuple[bytes, bytes, bytes, int], reader: bytes) -> list[bytes]:
    """Returns the hashes of a category key's original seals and of its grants to `reader`."""
    epoch = patient_queries.epoch(state, *name)
    hashes = [] if epoch is None else [epoch.seals]
    if (grant := KEY_GRANT.get(decoded(state), *name, reader)) is not None:
        hashes += [share.sealed for share in grant.shares]
        if grant.sealed is not None:
            hashes.append(grant.sealed)
    return hashes


async def _announced_size(call: Call) -> int:
    size = call.request.content_length
    if size is None:
        raise Problem(
            411,
            "http.length_required",
            "Content-Length is required",
            field="header.content-length",
            fix="send Content-Length instead of a chunked body",
        )
    parameters = await call.backend.in_thread(lambda: queries.parameters(call.backend.store.state))
    if size > parameters.attachment_bytes_max:
        raise Problem(
            413,
            "http.body_too_large",
            f"the attachment exceeds {parameters.attachment_bytes_max} bytes",
            field="body",
            fix="split the content",
        )
    return size


async def _receive(call: Call, writer: AttachmentWriter) -> None:
    buffered = bytearray()
    async for chunk in body_chunks(call.request):
        buffered += chunk
        if len(buffered) >= ATTACHMENT_CHUNK_BYTES:
            await _write(call, writer, bytes(buffered))
            buffered.clear()
    await _write(call, writer, bytes(buffered))
    await call.backend.in_thread(writer.finish)


async def _write(call: Call, writer: AttachmentWriter, chunk: bytes) -> None:
    await call.backend.in_thread(lambda: writer.write(chunk))


def _open(store: AttachmentStore, digest: bytes) -> tuple[int, Iterator[bytes]]:
    return store.size(digest), store.stream(digest, ATTACHMENT_CHUNK_BYTES)


async def _next(call: Call, chunks: Iterator[bytes]) -> bytes | None:
    with call.backend.reading([call.arguments["hash"]]):
        return await call.backend.in_thread(lambda: next(chunks, None))


async def _chunks(call: Call, first: bytes | None, chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    chunk = first
    while chunk is not None:
        yield chunk
        chunk = await _next(call, chunks)
