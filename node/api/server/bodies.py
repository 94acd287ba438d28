"""Reads request bodies, with limits on size and time. Compressed bodies are not accepted."""

from codecs import BOM_UTF8
from collections.abc import AsyncIterator
from typing import Final
from urllib.parse import parse_qsl

import msgspec
from aiohttp import web

from chain import charsets
from chain.document import from_document
from chain.errors import InvalidMessage
from chain.exact_json import VALUES_MAX, check_values, values_at_most
from client.transfers import arriving
from client.wire import SUBMISSION, Submission
from node.api.server.body_memory import HELD
from node.api.server.calls import JSON, MSGPACK
from node.api.server.limits import (
    BODY_S_MAX,
    DOCUMENT_BODY_BYTES_MAX,
    FORM_BODY_BYTES_MAX,
    JSON_VALUE_BYTES,
    STREAM_BYTES,
    SUBMISSION_BODY_BYTES_MAX,
)
from node.api.server.problems import Problem

FORM: Final = "application/x-www-form-urlencoded"
FIELDS_MAX: Final = 64


async def read_submission(request: web.Request) -> Submission:
    """Reads a signed transaction with its attachments, as MessagePack or JSON."""
    media_type = _media_type(request, (MSGPACK, JSON))
    raw = await _read(request, SUBMISSION_BODY_BYTES_MAX, is_json=media_type == JSON)
    if media_type == MSGPACK:
        return SUBMISSION.decode(raw)
    return from_document(Submission, parse_json(in_utf8(request, raw)))


async def read_document(request: web.Request) -> object:
    """Reads a small JSON body."""
    _media_type(request, (JSON,))
    raw = await _read(request, DOCUMENT_BODY_BYTES_MAX, is_json=True)
    return parse_json(in_utf8(request, raw))


async def read_bounded(
    request: web.Request, media_types: tuple[str, ...] | None, bytes_max: int
) -> bytes:
    """Reads a body of at most `bytes_max` bytes in one of `media_types`. With None, it expects
    JSON, whatever the headers say."""
    is_json = media_types is None or _media_type(request, media_types).endswith("json")
    return await _read(request, bytes_max, is_json=is_json)


async def read_pairs(request: web.Request, bytes_max: int) -> list[tuple[str, str]]:
    """Returns the (name, value) pairs of a URL-encoded form body, in order."""
    _media_type(request, (FORM,))
    raw = await _read(request, bytes_max)

    def decoded(field: str) -> str:
        return charsets.decode(field.encode("latin-1"), request.charset or charsets.UTF_8)

    try:
        # Latin-1 keeps each escaped byte as it is, for `decoded`.
        pairs = parse_qsl(
            raw.decode("ascii"),
            keep_blank_values=True,
            encoding="latin-1",
            max_num_fields=FIELDS_MAX,
        )
        return [(decoded(name), decoded(value)) for name, value in pairs]
    except InvalidMessage as error:
        cause = error.cause
    except ValueError:
        cause = f"the body is not a percent-encoded form, or has more than {FIELDS_MAX} fields"
    raise Problem(400, "http.malformed_form", cause, field="body", extra=_OAUTH_ERROR)


async def read_form(request: web.Request) -> dict[str, str]:
    """Reads the fields of a form. Repeated fields are an error (RFC 6749 §3.2)."""
    pairs = await read_pairs(request, FORM_BODY_BYTES_MAX)
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise Problem(
            400, "http.malformed_form", "a field is repeated", field="body", extra=_OAUTH_ERROR
        )
    return fields


_OAUTH_ERROR: Final = {"error": "invalid_request"}


def in_utf8(request: web.Request, raw: bytes) -> bytes:
    """Converts the body `raw` to UTF-8 if `Content-Type` declares another character set. It then
    gets a byte order mark, which overrules the declaration in an XML document (RFC 7303 §3.2).

    Raises `InvalidMessage` if the body is not in the declared set.
    """
    charset = request.charset
    if not charset or charsets.codec_of(charset) == charsets.UTF_8:
        return raw
    try:
        return BOM_UTF8 + charsets.decode(raw, charset).encode()
    except InvalidMessage as error:
        cause = f"{error.cause}; correct the charset in Content-Type"
        raise InvalidMessage(error.code, "body", cause) from None


def parse_json(raw: bytes) -> object:
    """Parses UTF-8 JSON. Raises `InvalidMessage` if it is malformed, too deep or too large."""
    try:
        check_values(raw)
    except InvalidMessage as error:
        raise InvalidMessage("document.malformed", "body", error.cause) from None
    try:
        return msgspec.json.decode(raw.removeprefix(BOM_UTF8))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise InvalidMessage("document.malformed", "body", "not valid UTF-8 JSON") from None


def check_stream(request: web.Request, media_types: tuple[str, ...]) -> None:
    """Checks the media type and encoding of a streamed body, and reserves memory for it."""
    _media_type(request, media_types)
    request[HELD].hold(STREAM_BYTES)


def _media_type(request: web.Request, accepted: tuple[str, ...]) -> str:
    if request.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise Problem(
            415,
            "http.compressed_body",
            "compressed bodies are not supported",
            field="header.content-encoding",
            fix="send the body uncompressed",
        )
    media_type = request.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    if media_type not in accepted:
        raise Problem(
            415,
            "http.media_type",
            "this route does not support the media type",
            field="header.content-type",
            fix=f"send {' or '.join(accepted)}",
        )
    return media_type


async def _read(request: web.Request, bytes_max: int, *, is_json: bool = False) -> bytes:
    """Reads the body, and reserves memory for it and its parsed JSON until the request ends."""
    if (request.content_length or 0) > bytes_max:
        raise _too_large(bytes_max)
    body, held = bytearray(), request[HELD]
    async for chunk in body_chunks(request):
        body += chunk
        if len(body) > bytes_max:
            raise _too_large(bytes_max)
        held.hold(len(body))
    raw = bytes(body)
    if is_json:
        held.hold(len(raw) + JSON_VALUE_BYTES * min(values_at_most(raw), VALUES_MAX))
    return raw


async def body_chunks(request: web.Request) -> AsyncIterator[bytes]:
    """Yields the body as it arrives. Raises a 408 `Problem` if it stops making progress."""
    try:
        async for chunk in arriving(request.content, BODY_S_MAX):
            yield chunk
    except TimeoutError:
        raise too_slow() from None


def too_slow() -> Problem:
    """Returns the 408 error for a request body that does not arrive in time."""
    return Problem(
        408,
        "http.body_too_slow",
        "the upload stalled before the end of the body",
        fix="check the connection, and send the request again",
        field="body",
        headers={"Connection": "close"},
    )


def _too_large(bytes_max: int) -> Problem:
    return Problem(
        413,
        "http.body_too_large",
        f"the body exceeds {bytes_max} bytes",
        field="body",
        fix="send less; upload a transaction's large attachments with PUT /v1/attachments/{hash}",
    )
