"""The route that accepts many submissions in one streamed request, with one response line each.

The body is a sequence of frames, each a length (4 bytes, big-endian) and a canonically encoded
transaction with its attachments. The frames received so far are submitted as a group, so that
signatures are verified together and only one group is in memory. Reading pauses while the node
works, so TCP flow control slows down the sender.
"""

import asyncio
from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Final

import msgspec
from aiohttp import web

from chain.errors import InvalidMessage
from chain.transaction import SIGNED
from client.wire import SUBMISSION, Submission
from node.api.auth.access import SUBMITTERS
from node.api.server import problems
from node.api.server.bodies import check_stream, too_slow
from node.api.server.body_memory import HELD
from node.api.server.calls import MSGPACK, Call
from node.api.server.freshness import doubted
from node.api.server.limits import (
    BATCH_GROUP_BYTES_MAX,
    BATCH_GROUP_MAX,
    BATCH_RECHECK_S,
    CHUNK_S_MAX,
    SUBMISSION_BODY_BYTES_MAX,
)
from node.api.server.problems import Problem
from node.api.server.routing import BYTES, TEXT, Media, Router, responds_as
from node.backend import Busy

ROUTES: Final = Router()
NDJSON: Final = "application/x-ndjson"
LENGTH_BYTES: Final = 4
_ACCEPTED: Final = b'{"id":"%s","status":"accepted"}\n'


class Frames:
    """Splits a request body into frames, each a length followed by one submitted transaction.
    Buffers at most one frame and one chunk of the body."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._start = 0

    def feed(self, chunk: bytes) -> None:
        del self._buffer[: self._start]
        self._start = 0
        self._buffer += chunk

    def __iter__(self) -> Iterator[bytes]:
        """Yields each fully received submission. Raises `InvalidMessage` if one is too long."""
        while (frame := self._next()) is not None:
            yield frame

    @property
    def size(self) -> int:
        return len(self._buffer)

    @property
    def unfinished(self) -> bool:
        return len(self._buffer) > self._start

    def _next(self) -> bytes | None:
        body = self._start + LENGTH_BYTES
        if len(self._buffer) < body:
            return None
        size = int.from_bytes(self._buffer[self._start : body], "big")
        if size > SUBMISSION_BODY_BYTES_MAX:
            raise InvalidMessage(
                "batch.frame_too_large",
                "frame",
                "a transaction in the batch exceeds the size limit",
            )
        if len(self._buffer) < body + size:
            return None
        self._start = body + size
        return bytes(memoryview(self._buffer)[body : body + size])


class _ResponseLines:
    """The streamed response to a batch of transactions. Until its first line is sent, an error can
    still set a 4xx status."""

    def __init__(self, request: web.Request) -> None:
        self._request = request
        self._response = web.StreamResponse(headers={"Content-Type": NDJSON})

    @property
    def started(self) -> bool:
        return self._response.prepared

    async def write(self, lines: bytes) -> None:
        """Sends lines, and disconnects a client that does not read them in time."""
        try:
            async with asyncio.timeout(CHUNK_S_MAX):
                if not self.started:
                    await self._response.prepare(self._request)
                await self._response.write(lines)
        except TimeoutError:
            raise ConnectionResetError("the client is not reading the response") from None

    async def end(self) -> web.StreamResponse:
        if not self.started:
            await self._response.prepare(self._request)
        await self._response.write_eof()
        return self._response


@ROUTES.route(
    "POST /v1/transactions/batch",
    SUBMITTERS,
    responds_as(NDJSON, TEXT, "One line per transaction, in order"),
    body=(Media(MSGPACK, BYTES),),
    problems=(503,),
)
async def submit_batch(call: Call) -> web.StreamResponse:
    """Submits a stream of transactions, each prefixed with its length (4 bytes, big-endian).

    The response has one line per transaction, with its status or with an error's code and field.
    """
    check_stream(call.request, (MSGPACK,))
    output = _ResponseLines(call.request)
    try:
        await _pump(call, output)
    except (InvalidMessage, Problem) as error:
        if not output.started:
            raise
        # The lines already sent stay valid; the last line explains why reading stopped.
        await output.write(_error_line(None, error))
    return await output.end()


async def _pump(call: Call, output: _ResponseLines) -> None:
    content = call.request.content
    loop = asyncio.get_running_loop()
    recheck_at_s = loop.time() + BATCH_RECHECK_S
    frames = Frames()
    while True:
        try:
            async with asyncio.timeout(CHUNK_S_MAX):
                chunk = await content.readany()
        except TimeoutError:
            raise too_slow() from None
        if not chunk and content.at_eof():
            break
        if loop.time() >= recheck_at_s:
            await call.recheck_access()
            recheck_at_s = loop.time() + BATCH_RECHECK_S
        frames.feed(chunk)
        call.request[HELD].hold(2 * frames.size)  # Decoding needs a second copy.
        await _submit_arrived(call, frames, output)
    if frames.unfinished:
        raise InvalidMessage(
            "batch.cut_off", "frame", "the batch ends in the middle of a transaction"
        )


async def _submit_arrived(call: Call, frames: Frames, output: _ResponseLines) -> None:
    """Submits a batch's transactions that have fully arrived, even if a later one is unreadable."""
    group: list[bytes] = []
    group_bytes = 0
    unreadable: InvalidMessage | None = None
    try:
        for frame in frames:
            group.append(frame)
            group_bytes += len(frame)
            if len(group) >= BATCH_GROUP_MAX or group_bytes >= BATCH_GROUP_BYTES_MAX:
                full, group, group_bytes = group, [], 0
                await output.write(await _submit_group(call, full))
    except InvalidMessage as error:
        unreadable = error
    if group:
        await output.write(await _submit_group(call, group))
    if unreadable is not None:
        raise unreadable


async def _submit_group(call: Call, group: Sequence[bytes]) -> bytes:
    decoded = [_decode(frame) for frame in group]
    submissions = [
        (item.transaction, item.attachments) for item in decoded if isinstance(item, Submission)
    ]
    freshness = call.backend.freshness()
    outcomes = iter(await call.backend.submit_many(submissions) if submissions else ())
    lines = []
    for item in decoded:
        if isinstance(item, InvalidMessage):
            lines.append(_error_line(None, item))
            continue
        outcome = next(outcomes)
        if isinstance(outcome, bytes):
            lines.append(_ACCEPTED % outcome.hex().encode())
        else:
            error = doubted(outcome, call.backend, freshness)
            lines.append(_error_line(_id_of(item.transaction), error))
    return b"".join(lines)


def _decode(frame: bytes) -> Submission | InvalidMessage:
    try:
        return SUBMISSION.decode(frame)
    except InvalidMessage as error:
        return error


def _id_of(raw: bytes) -> str | None:
    try:
        return sha256(SIGNED.decode(raw).body).hexdigest()
    except InvalidMessage:
        return None


def _error_line(transaction_id: str | None, error: Exception) -> bytes:
    problem = problems.of(error)
    line: dict[str, object] = {
        "id": transaction_id,
        "code": problem.code,
        "field": problem.field,
        "detail": problem.cause,
    }
    if isinstance(error, Busy):
        line["retry_after_s"] = error.retry_after_s
    return msgspec.json.encode(line) + b"\n"
