"""Uploads and downloads of Binary (FHIR R4 §2.16), as a resource or as streamed raw bytes.

Even a raw upload is sealed as the Binary's canonical JSON, built and parsed in bounded memory, so
that the command line and other gateways can read it like any other record.
"""

import asyncio
import base64
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from hashlib import sha256
from typing import Final

from aiohttp import web

from chain.errors import InvalidMessage, Rejected
from client.crypto.category import CategoryKey
from client.crypto.content import DEK_BYTES, ContentSealer, DataKey, content_id_of, sealed_size
from client.crypto.label import encode_label
from gateway.core.chain import NoQuorum
from gateway.core.fence import FENCED
from gateway.fhir.bundles import Request, location
from gateway.fhir.identity import record_id
from gateway.fhir.meta import with_server_elements
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.references import relative
from gateway.http.fhir.binary_parts import BinaryParts, head_and_tail
from gateway.http.fhir.context import RequestContext, resource_response, version_headers
from gateway.http.fhir.negotiation import (
    CONTENT_TYPE,
    JSON_TYPES,
    check_conditions,
    if_none_match,
    wants_resource,
)
from gateway.http.fhir.reads import version_in_path
from gateway.http.fhir.writes import check_query, commit_body
from gateway.index.record_index import IndexItem
from gateway.index.used_keys import KeyUse
from gateway.records.writing import Destination, Draft
from gateway.repository.errors import unknown
from gateway.repository.limits import BINARY_BYTES_MAX, CHUNK_BYTES, CHUNK_S_MAX
from gateway.repository.resolving import resolve_record
from gateway.repository.store import Upload
from node.api.server.bodies import body_chunks
from node.api.server.body_memory import HELD
from node.api.server.limits import STREAM_BYTES
from node.backend import Busy
from node.blocks.admission import QUOTA_EXCEEDED
from storage.attachments import AttachmentWriter
from storage.errors import QuotaExceeded

SECURITY_CONTEXT: Final = "X-Security-Context"
"""The header that names the patient of a raw upload, as `Patient/…` (FHIR R4 §2.16.2)."""
_MEDIA_TYPE: Final = re.compile(
    r"[\w.+-]{1,100}/[\w.+-]{1,100}(;\s?[\w-]{1,40}=[\w.:+-]{1,60}){0,4}\Z"
)
_SANDBOX_HEADERS: Final = {
    "Content-Disposition": "attachment",
    "Content-Security-Policy": "sandbox; default-src 'none'; frame-ancestors 'none'",
}
"""Headers that disable active content: any member can upload HTML or SVG, and it is served from the
same origin as the web app."""
_BASE64_GROUP_BYTES: Final = 3 << 14
"""How many bytes are base64-encoded at a time. It is a multiple of three, to avoid padding."""


async def create(context: RequestContext) -> web.Response:
    """Handles `POST Binary`, which stores raw bytes or a FHIR Binary resource as a record."""
    # Medplum's client sends a file name, which a Binary cannot hold and its Attachment repeats.
    check_query(context, "_filename")
    check_conditions(context.request)
    media_type = context.request.headers.get("Content-Type", "").strip()
    if media_type.partition(";")[0].strip().lower() in JSON_TYPES:
        return await commit_body(context, Request("POST", "Binary"))
    return await _create_raw(context, media_type)


async def _create_raw(context: RequestContext, media_type: str) -> web.Response:
    if not _MEDIA_TYPE.match(media_type):
        raise problem(
            415,
            "http.media_type",
            "expected the media type of the uploaded bytes",
            "http.content-type",
        )
    if context.request.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise problem(
            415,
            "http.compressed_body",
            "compressed bodies are not supported",
            "http.content-encoding",
        )
    context.request[HELD].hold(STREAM_BYTES)
    context.call.api.check_writable(None)
    header = context.request.headers.get(SECURITY_CONTEXT, "")
    local = relative(header, context.caller.base)
    if local is None:
        raise _no_owner(422 if header else 400)
    rest: Resource = {
        "resourceType": "Binary",
        "securityContext": {"reference": f"{local[0]}/{local[1]}"},
    }
    try:
        rest, destination = await context.repository.plan_upload(rest)
    except FhirProblem:
        raise _no_owner(422) from None
    size = await _declared_size(context)
    find = partial(context.repository.upload_record, destination.owner)
    async with _claimed_key(context) as use:
        record, is_stored = await context.in_thread(find)
        if is_stored:
            context.store.uploads.pop(context.caller.requester.principal, record)
            return await _repeated(
                context, record, {"contentType": media_type, **rest}, await _body_hash(context)
            )
        if use is not None:
            is_used = await context.in_thread(partial(context.store.used_keys.is_stored, use))
            if is_used:  # The key's Binary is another patient's.
                raise _key_reused()
        return await _store(context, record, destination, (media_type, size, rest), use)


@asynccontextmanager
async def _claimed_key(context: RequestContext) -> AsyncIterator[KeyUse | None]:
    """Yields the upload's use of its idempotency key, if any, once no other attempt with that key
    can be committed. The body is not known yet, so only `_repeated` can compare it."""
    store, caller = context.store, context.caller
    if caller.idempotency_key is None:
        yield None
        return
    use = store.used_keys.use(caller.requester.principal, caller.idempotency_key, b"raw Binary")
    async with store.used_keys.claimed(use):
        await store.fence.token()
        yield use


async def _repeated(
    context: RequestContext, record: bytes, described: Resource, sent: bytes
) -> web.Response:
    """Answers a retry of the upload that created `record`. `sent` is the SHA-256 of its body.
    Comparing the two is a logged read."""
    stored = sha256()
    stream = await context.store.reader.stream(context.caller.requester, record, 1)
    parts = BinaryParts(stream.chunks, context.store.chain)
    await parts.open()
    is_same_type = parts.media_type == described["contentType"]
    async for chunk in parts.as_bytes():
        stored.update(chunk)
    if not is_same_type or sent != stored.digest():
        raise _key_reused()
    return _response(context, record, stream.entry.timestamp_ms, described, 200)


async def _body_hash(context: RequestContext) -> bytes:
    body = sha256()
    async for chunk in body_chunks(context.request):
        body.update(chunk)
    return body.digest()


def _key_reused() -> FhirProblem:
    return problem(
        422,
        "binary.key_reused",
        "a different Binary was uploaded with this Idempotency-Key",
        "http.idempotency-key",
        fix="use a new key for each upload",
    )


async def _store(
    context: RequestContext,
    record: bytes,
    destination: Destination,
    binary: tuple[str, int, Resource],
    use: KeyUse | None,
) -> web.Response:
    """Commits the body as `record`. `binary` is (its media type, its size, the other elements)."""
    media_type, size, rest = binary
    head, tail = head_and_tail(media_type, rest)
    key = await context.store.writer.key_for(destination.owner, destination.category)
    uploaded = await _upload_once(context, record, key, (head, size, tail))

    def compose(draft: Draft) -> None:
        if draft.key(destination).name != key.name:
            raise Busy(
                "category.rotated",
                "the category key was rotated during the upload; send the Binary again",
            )
        draft.builder.put_uploaded(uploaded.data_key, key, uploaded.digest, uploaded.size)
        if use:
            for action in store.used_keys.actions(use):
                draft.builder.add(action)

    store, caller = context.store, context.caller.requester.principal
    described: Resource = {"contentType": media_type, **rest}
    # Another write may have replaced the token during the upload, but none can have used the key.
    token = await store.fence.token() if use else None
    try:
        async with store.record_index.being_written([record]):
            written = await store.writer.write([destination], compose, actor=caller, token=token)
            store.uploads.pop(caller, record)
            if use:
                await context.in_thread(partial(store.used_keys.add, use.values))
            return await _created(context, record, written.committed.height, key, described)
    except Busy, asyncio.CancelledError:  # Either can be raised after the commit.
        store.index_status.note_missed_write()
        raise
    except (Rejected, InvalidMessage) as error:
        if error.code == FENCED:
            raise Busy("gateway.busy", "another write timed out; send the Binary again") from None
        store.uploads.pop(caller, record)
        raise


async def _upload_once(
    context: RequestContext, record: bytes, key: CategoryKey, parts: tuple[bytes, int, bytes]
) -> Upload:
    """Returns the upload of an earlier attempt if it is still usable, and otherwise a new one. See
    `_upload` for the arguments."""
    store, caller = context.store, context.caller.requester.principal
    earlier = store.uploads.get(caller, record)
    if (
        earlier is not None
        and earlier.key.name == key.name
        and await context.in_thread(partial(store.chain.is_fetched, earlier.digest))
    ):
        head, _, tail = parts
        if earlier.fingerprint != (head, await _body_hash(context), tail):
            raise _key_reused()
        return earlier
    if not store.chain.can_commit():  # The upload would only use up the quota.
        raise NoQuorum(submitted=False)
    upload = await _upload(context, record, key, parts)
    if context.caller.idempotency_key is not None:
        store.uploads.put(caller, record, upload)
    return upload


async def _declared_size(context: RequestContext) -> int:
    size = context.request.content_length
    if not size:
        raise problem(
            411,
            "http.length_required",
            "the request must declare its body size",
            "http.content-length",
            fix="send a Content-Length header instead of a chunked body",
        )
    parameters = await context.in_thread(context.store.chain.parameters)
    whole = sealed_size(4 * (size + 2) // 3 + 4 + 4_096)
    if size > BINARY_BYTES_MAX or whole > parameters.attachment_bytes_max:
        raise problem(
            413, "http.body_too_large", "the Binary is too large to store", "http.content-length"
        )
    return size


def _no_owner(status: int) -> FhirProblem:
    return problem(
        status,
        "binary.no_owner",
        "expected a reference to a Patient on this server, or to a resource about one",
        "http.x-security-context",
        code="required",
    )


async def _upload(
    context: RequestContext, record: bytes, key: CategoryKey, parts: tuple[bytes, int, bytes]
) -> Upload:
    """Encrypts the request body as it arrives, and writes it to the node's attachment store as the
    content of `record`. `key` is the category key. `parts` is (the Binary's JSON before the data,
    the body's size in bytes, the JSON after the data)."""
    chain = context.store.chain
    head, body_size, tail = parts
    content_size = len(head) + 4 * -(-body_size // 3) + len(tail)
    data_key = DataKey(
        content_id_of(key, chain.network.chain_id, record, 1),
        chain.random(DEK_BYTES),
        encode_label("Binary"),
    )
    sealer = ContentSealer(content_size, data_key, key, chain.random)
    size = sealed_size(content_size)
    try:
        writer = await context.in_thread(lambda: chain.attachment_writer(None, size, chain.account))
    except QuotaExceeded:
        raise Busy("attachment.quota", QUOTA_EXCEEDED) from None
    try:
        await context.in_thread(lambda: writer.write(sealer.update(head)))
        body_hash = await _copy_body(context, sealer, writer, body_size)
        digest = await context.in_thread(lambda: _finish_upload(sealer, writer, tail))
    finally:
        await context.in_thread(writer.close)
    chain.uploaded(digest, size)
    return Upload(data_key, key, digest, size, (head, body_hash, tail))


async def _copy_body(
    context: RequestContext, sealer: ContentSealer, writer: AttachmentWriter, size: int
) -> bytes:
    """Encrypts the body into `writer`, and returns the SHA-256 of the body."""
    buffer, seen, body = bytearray(), 0, sha256()

    def step(raw: bytes) -> None:
        body.update(raw)
        writer.write(sealer.update(base64.b64encode(raw)))

    async for chunk in body_chunks(context.request):
        buffer += chunk
        seen += len(chunk)
        if seen > size:
            raise _size_mismatch()
        whole = len(buffer) // _BASE64_GROUP_BYTES * _BASE64_GROUP_BYTES
        if whole:
            ready = bytes(buffer[:whole])
            del buffer[:whole]
            await context.in_thread(partial(step, ready))
    if seen != size:
        raise _size_mismatch()
    await context.in_thread(lambda: step(bytes(buffer)))
    return body.digest()


def _size_mismatch() -> FhirProblem:
    return problem(400, "http.cut_body", "the body size does not match Content-Length", "http.body")


def _finish_upload(sealer: ContentSealer, writer: AttachmentWriter, tail: bytes) -> bytes:
    writer.write(sealer.update(tail))
    for chunk in sealer.finish():
        writer.write(chunk)
    return writer.finish()


async def _created(
    context: RequestContext, record: bytes, height: int, key: CategoryKey, described: Resource
) -> web.Response:
    block = await context.in_thread(lambda: context.store.chain.block(height))
    assert block is not None, "a committed block is missing from the store"
    at_ms = block.header.timestamp_ms
    name = key.name
    item = IndexItem(record, 1, name.category, name.author, at_ms, described)
    await context.in_thread(lambda: context.store.record_index.add([item]))
    return _response(context, record, at_ms, described, 201)


def _response(
    context: RequestContext, record: bytes, at_ms: int, described: Resource, status: int
) -> web.Response:
    fhir_id = record_id(record)
    headers = {
        **version_headers(1, at_ms),
        "Location": f"{context.caller.base}/{location('Binary', fhir_id, 1)}",
    }
    if context.prefer.returns == "minimal":
        return web.Response(status=status, headers=headers)
    return resource_response(
        with_server_elements(described, fhir_id, 1, at_ms, context.source), status, headers
    )


async def read(context: RequestContext) -> web.StreamResponse:
    """Handles a read of a Binary. Returns its raw bytes unless the client asks for FHIR."""
    version = version_in_path(context)
    record = await resolve_record(context.repository, "Binary", str(context.call.arguments["id"]))
    stream = await context.store.reader.stream(context.caller.requester, record, version)
    known = await context.in_thread(lambda: context.store.record_index.type_of(record))
    if known not in {None, "Binary"}:
        raise unknown()
    entry = stream.entry
    headers = version_headers(entry.version, entry.timestamp_ms)
    if entry.version in if_none_match(context.request):
        return web.Response(status=304, headers=headers)
    parts = BinaryParts(stream.chunks, context.store.chain)
    await parts.open()
    if wants_resource(context.request, parts.media_type):
        chunks = parts.as_fhir(record_id(stream.record), entry)
        return await stream_response(context, {**headers, "Content-Type": CONTENT_TYPE}, chunks)
    headers |= {**_SANDBOX_HEADERS, "Content-Type": parts.media_type}
    return await stream_response(context, headers, parts.as_bytes())


async def stream_response(
    context: RequestContext, headers: dict[str, str], chunks: AsyncIterator[bytes]
) -> web.StreamResponse:
    """Streams `chunks` as the response body. An error before the first chunk produces a normal
    error response, and a later error resets the connection."""
    first = await anext(chunks, b"")
    response = web.StreamResponse(headers=headers | context.warning_header)
    if context.request.method == "HEAD":
        return response
    await response.prepare(context.request)
    try:
        async with asyncio.timeout(CHUNK_S_MAX):
            await response.write(first)
        async for chunk in chunks:
            for start in range(0, len(chunk), CHUNK_BYTES):
                async with asyncio.timeout(CHUNK_S_MAX):
                    await response.write(chunk[start : start + CHUNK_BYTES])
    except Exception as error:
        # Resetting the connection tells the client that the response is incomplete.
        raise ConnectionResetError("the download was interrupted") from error
    await response.write_eof()
    return response
