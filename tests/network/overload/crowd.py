"""Callers without a token who crowd the HTTP port of a node, from a thousand addresses of loopback.

    python -m tests.network.overload.crowd HOST PORT STATE [PROXY [CERTIFICATE]]

Holds `CONNECTIONS` in one state, makes each anew that the node ends, and prints a line when all
were there once. Goes on until it is killed. With PROXY, all connections come from that address,
and each names its caller as a reverse proxy does. With the CERTIFICATE of the node, they use TLS
after a header of the PROXY protocol.
"""

import asyncio
import asyncio.sslproto
import ssl
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count

from node.operator.descriptors import raise_limit

CONNECTIONS = 5_000
ADDRESSES = 1_000
OPENING = 200
"""Connections that are being made at a time."""
AGAIN_S = 0.1
"""Between the end of a connection and the next attempt."""
DRIP_S = 0.5
HOST = b"Host: node.example\r\n"
FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"

Act = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


async def until_closed(reader: asyncio.StreamReader) -> None:
    while await reader.read(1 << 16):
        pass


def saying(data: bytes) -> Act:
    """Says something that is no whole request, and then nothing."""

    async def act(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        await until_closed(reader)

    return act


def dripping(head: bytes, chunk: bytes) -> Act:
    """Always goes on, one piece at a time."""

    async def act(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(head)
        closed = asyncio.ensure_future(until_closed(reader))
        while not closed.done():
            writer.write(chunk)
            await asyncio.wait([closed], timeout=DRIP_S)
        await closed

    return act


def asking(request: bytes) -> Act:
    """One valid request after the other, as fast as they are answered."""

    async def act(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            writer.write(request)
            if not await reader.read(1 << 16):
                return

    return act


async def reading_nothing(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Asks for the largest answers that there are and takes none."""
    writer.transport.pause_reading()  # type: ignore[attr-defined]
    while not writer.is_closing():
        writer.write(get("/docs"))
        await writer.drain()
        await asyncio.sleep(DRIP_S)


def get(path: str, more: bytes = b"") -> bytes:
    return f"GET {path} HTTP/1.1\r\n".encode() + HOST + more + b"\r\n"


UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
KEY = b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
POST = b"POST /auth/token HTTP/1.1\r\n" + HOST + FORM
STATES: dict[str, Act] = {
    "silent": saying(b""),
    "in the TLS handshake": saying(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"),
    "half a request line": saying(b"GET /heal"),
    "headers byte by byte": dripping(b"GET /healthz HTTP/1.1\r\n" + HOST + b"X: ", b"x"),
    "body byte by byte": dripping(POST + b"Content-Length: 10000\r\n\r\n", b"x"),
    "chunks without end": dripping(POST + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\nx\r\n"),
    "answer not read": reading_nothing,
    "idle after an answer": saying(get("/healthz")),
    "upgrade": saying(get("/healthz", UPGRADE + KEY) + b"\x81\x05hello"),
    "event stream": saying(get("/v1/events", b"Accept: text/event-stream\r\n")),
    "requests in a row": asking(get("/healthz")),
    "refused requests in a row": asking(get("/v1/status", b"Authorization: Bearer x\r\n")),
    "sign-ins in a row": asking(POST + b"Content-Length: 3\r\n\r\na=b"),
}
"""Every state of a connection, from the accepted socket to the answer that is being read."""


FORWARDED: dict[str, Callable[[bytes], Act]] = {
    "body byte by byte": lambda by: dripping(POST + by + b"Content-Length: 10000\r\n\r\n", b"x"),
    "idle after an answer": lambda by: saying(get("/healthz", by)),
    "requests in a row": lambda by: asking(get("/healthz", by)),
}
"""States behind a proxy, which connects only when it has all headers of a request."""


async def start_tls(writer: asyncio.StreamWriter, caller: str, context: ssl.SSLContext) -> None:
    """Names the caller by the PROXY protocol, and shakes hands."""
    writer.write(f"PROXY TCP4 {caller} 127.0.0.1 50000 443\r\n".encode())
    await writer.start_tls(context, server_hostname="127.0.0.1")


async def crowd(
    host: str, port: int, state: str, proxy: str | None = None, certificate: str | None = None
) -> None:
    context = ssl.create_default_context(cafile=certificate) if certificate else None
    # asyncio allocates this much for each connection: by default, over a gigabyte for all.
    asyncio.sslproto.SSLProtocol.max_size = 1 << 12
    opening = asyncio.Semaphore(OPENING)
    arrived, everyone = count(1), asyncio.Event()

    async def hold(number: int) -> None:
        """One of them, for ever."""
        address = f"127.{1 + number % ADDRESSES // 250}.0.{1 + number % 250}"
        forwarded_for = f"X-Forwarded-For: {address}\r\n".encode()
        act = FORWARDED[state](forwarded_for) if proxy else STATES[state]
        first = True
        while True:
            with suppress(OSError):
                async with opening:
                    reader, writer = await asyncio.open_connection(
                        host, port, local_addr=(proxy or address, 0), limit=1 << 16
                    )
                if first and next(arrived) == CONNECTIONS:
                    everyone.set()
                first = False
                try:
                    if context is not None:
                        await start_tls(writer, address, context)
                    await act(reader, writer)
                finally:
                    writer.close()
            await asyncio.sleep(AGAIN_S)

    async with asyncio.TaskGroup() as tasks:
        for number in range(CONNECTIONS):
            tasks.create_task(hold(number))
        await everyone.wait()
        sys.stdout.write("crowded\n")
        sys.stdout.flush()


if __name__ == "__main__":
    raise_limit()
    asyncio.run(crowd(sys.argv[1], int(sys.argv[2]), *sys.argv[3:]))
