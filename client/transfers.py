"""Sends and receives HTTP bodies for as long as they make progress (ADR 0069)."""

import asyncio
import socket as sockets
import sys
from collections.abc import AsyncIterator
from typing import Final, cast

from aiohttp import Payload, StreamReader
from aiohttp.abc import AbstractStreamWriter
from aiohttp.http import StreamWriter

from limits.progress import Progress

PIECE_BYTES: Final = 32 << 10
"""How much of an upload is written at a time."""
TCP_NOTSENT_LOWAT: Final[int] = getattr(sockets, "TCP_NOTSENT_LOWAT", 25)
"""Some builds of Python lack this socket option's name, so its number on Linux is the default."""
COPIED_BYTES_PER_S: Final = 16 << 10
"""The rate that is assumed where progress cannot be seen, or a limit has to be set in advance."""
TRANSFER_S_MAX: Final = 3_000
"""Leaves room for a transaction's usual validity within the hour that every network allows."""
REPLICATING: Final = "transaction.replicating"
"""The error code for a pending transaction whose attachments the validators are still copying."""


def transfer_s(size: int) -> int:
    """Returns how many seconds to allow for copying `size` bytes to the validators."""
    return min(size // COPIED_BYTES_PER_S, TRANSFER_S_MAX)


async def arriving(body: StreamReader, pause_s_max: float) -> AsyncIterator[bytes]:
    """Yields `body` as it arrives. Raises `TimeoutError` if it stops making `Progress`. The time
    that the caller takes does not count."""
    now_s, progress = asyncio.get_running_loop().time, Progress(pause_s_max)
    while not body.at_eof():
        began_s = now_s()
        async with asyncio.timeout(progress.left_s):
            chunk = await body.readany()
        progress.record(len(chunk), now_s() - began_s)
        if chunk:
            yield chunk


class Upload(Payload):
    """A request body that postpones its request's time `limit` while it makes `Progress`."""

    _autoclose = True

    def __init__(
        self, body: bytes | AsyncIterator[bytes], limit: asyncio.Timeout, pause_s_max: float
    ) -> None:
        super().__init__(body)
        self.limit: asyncio.Timeout | None = limit
        """Set this to None when the wait ends, because a node may respond before the body ends."""
        self.is_sending = False
        self._size = len(body) if isinstance(body, bytes) else None
        self._pause_s_max = pause_s_max

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:  # noqa: ARG002
        """Raises `TypeError`, as aiohttp expects of a body that is not text."""
        raise TypeError("an upload cannot be decoded")

    async def write(self, writer: AbstractStreamWriter) -> None:
        """Sends the body. aiohttp calls this in a task of its own."""
        if transport := cast("StreamWriter", writer).transport:
            _shrink_buffers(transport)
        now_s, progress, size = asyncio.get_running_loop().time, Progress(self._pause_s_max), 0
        self.is_sending = True
        async for piece in _pieces(self._value):
            began_s = now_s()
            self._postpone(began_s + progress.left_s)
            await writer.write(piece)
            await writer.drain()
            progress.record(len(piece), now_s() - began_s)
            size += len(piece)
        self.is_sending = False
        # A proxy may still hold the body, and a gateway is silent while the validators copy it.
        self._postpone(now_s() + self._pause_s_max + transfer_s(size))

    def _postpone(self, until_s: float) -> None:
        if self.limit is not None and not self.limit.expired():
            self.limit.reschedule(until_s)


async def _pieces(body: bytes | AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    if isinstance(body, bytes):
        for start in range(0, len(body), PIECE_BYTES):
            yield body[start : start + PIECE_BYTES]
    else:
        async for chunk in body:
            async for piece in _pieces(chunk):
                yield piece


def _shrink_buffers(transport: asyncio.Transport) -> None:
    """Keeps TLS and the kernel from taking megabytes at once, which would hide all progress."""
    transport.set_write_buffer_limits(PIECE_BYTES)
    if sys.platform == "linux" and (socket := transport.get_extra_info("socket")):
        socket.setsockopt(sockets.IPPROTO_TCP, TCP_NOTSENT_LOWAT, PIECE_BYTES)
