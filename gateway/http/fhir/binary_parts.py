"""Splits a streamed Binary resource into its media type, its data and its other JSON fields.

Canonical JSON sorts fields by name, so a Binary almost always starts with `contentType` and `data`.
A Binary that starts differently cannot be streamed, and is read into memory. This module knows
nothing about HTTP.
"""

import base64
import binascii
import re
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from chain.errors import InvalidMessage
from chain.exact_json import Value, canonical, parse
from gateway.core.chain import Chain
from gateway.core.errors import Unreadable
from gateway.fhir.meta import with_server_elements
from gateway.fhir.names import source_of
from gateway.repository.limits import DOCUMENT_BYTES_MAX
from ledger.schema.record import RecordEntry

_DATA: Final = b'"data":"'
_HEAD: Final = re.compile(rb'\{"contentType":"([ !#-\[\]-~]{1,255})",' + _DATA)
_WHITE_SPACE: Final = (b" ", b"\\n", b"\\r", b"\\t")
"""The whitespace that FHIR allows in base64 data, as it is escaped in a JSON string."""
_MEDIA_TYPE: Final = re.compile(r"[ -~]{1,255}\Z")
_FALLBACK: Final = "application/octet-stream"

Resource = dict[str, Value]


def head_and_tail(media_type: str, rest: Resource) -> tuple[bytes, bytes]:
    """Returns the JSON text that comes before and after a Binary's base64 data. `rest` has the
    Binary's fields other than `contentType` and `data`."""
    before, _, after = canonical({"contentType": media_type, "data": "", **rest}).partition(
        _DATA + b'"'
    )
    return before + _DATA, b'"' + after


class BinaryParts:
    """Parses one streamed Binary. Call `open`, then either `as_bytes` or `as_fhir` once."""

    def __init__(self, chunks: AsyncIterator[bytes], chain: Chain) -> None:
        self._chunks = chunks
        self._chain = chain
        self._members: Resource = {}
        """The Binary's JSON fields that have been parsed so far, except its streamed data."""
        self._first_data: bytes | None = None
        """The first chunk of the data, or None if the whole Binary was read into memory."""

    async def open(self) -> None:
        """Reads the JSON up to its `data` value. Raises `Unreadable` if it is not a Binary."""
        first = await anext(self._chunks, b"")
        head = _HEAD.match(first)
        if head is None:
            await self._read_members(first)
        else:
            self._members, self._first_data = {"contentType": head[1].decode()}, first[head.end() :]

    @property
    def media_type(self) -> str:
        named = self._members.get("contentType")
        return named if isinstance(named, str) and _MEDIA_TYPE.match(named) else _FALLBACK

    async def as_bytes(self) -> AsyncIterator[bytes]:
        """Yields the decoded data in chunks."""
        remainder = b""
        async for text in self._data():
            decoded, remainder = await self._chain.in_thread(partial(_decoded, remainder + text))
            yield decoded
        if remainder:
            raise Unreadable("fhir.not_base64")

    async def as_fhir(self, fhir_id: str, entry: RecordEntry) -> AsyncIterator[bytes]:
        """Yields the Binary's JSON in chunks, with `fhir_id` as its id. Its `meta` comes from
        `entry`, the record's ledger entry."""
        opening = b"{"
        if self._first_data is not None:
            yield canonical(self._members)[:-1] + b"," + _DATA
            async for text in self._data():
                yield text
            opening = b'",'
        source = source_of(entry.organization, entry.actor)
        whole = with_server_elements(
            self._members, fhir_id, entry.version, entry.timestamp_ms, source
        )
        yield opening + (await self._chain.in_thread(lambda: canonical(whole)))[1:]

    async def _data(self) -> AsyncIterator[bytes]:
        """Yields the Binary's data as JSON-escaped base64, then parses the JSON fields after it."""
        chunk = self._first_data
        if chunk is None:
            data = self._members.get("data")
            yield canonical(data)[1:-1] if isinstance(data, str) else b""
            return
        while chunk is not None:
            text, quote, after = chunk.partition(b'"')
            yield text
            if quote:
                after = after or await anext(self._chunks, b"")
                await self._read_members(b"{" + after.removeprefix(b","))
                return
            chunk = await anext(self._chunks, None)
        raise Unreadable("fhir.not_a_binary")

    async def _read_members(self, beginning: bytes) -> None:
        text = bytearray(beginning)
        async for more in self._chunks:
            text += more
            if len(text) > DOCUMENT_BYTES_MAX:
                raise Unreadable("fhir.not_a_binary")
        try:
            value = await self._chain.in_thread(lambda: parse(bytes(text)))
        except InvalidMessage as error:
            raise Unreadable(error.code) from None
        if not isinstance(value, dict) or value.get("resourceType") != "Binary":
            raise Unreadable("fhir.not_a_binary")
        self._members = value


def _decoded(text: bytes) -> tuple[bytes, bytes]:
    """Decodes JSON-escaped base64. Returns the bytes and any incomplete text left at the end."""
    for space in _WHITE_SPACE:
        text = text.replace(space, b"")
    text = text.replace(b"\\/", b"/")
    size = len(text.removesuffix(b"\\")) // 4 * 4
    try:
        return base64.b64decode(text[:size], validate=True), text[size:]
    except binascii.Error:
        raise Unreadable("fhir.not_base64") from None
