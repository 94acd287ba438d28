"""Floods a node's HTTP port with unauthenticated connections from 1,000 loopback addresses.

    python -m tests.network.overload.crowd HOST PORT STATE [PROXY [CERTIFICATE]]

Keeps `CONNECTIONS` connections in the given state until it is killed, and reopens those that the
node closes. Prints a line once each has connected. With PROXY, all connections come from that
address and name their caller as a reverse proxy would. With the node's CERTIFICATE, they send a
PROXY protocol header and then use TLS, and the line also waits for `HANDSHAKES`.
"""

import asyncio
import gc
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count

import uvloop

from node.operator.descriptors import raise_limit

CONNECTIONS = 5_000
ADDRESSES = 1_000
OPENING = 200
"""The number of connection attempts in progress at one time."""
HANDSHAKES = 600
"""The number of TLS connections that complete before the crowd is ready: more than a node keeps."""
RECONNECT_S = 0.1
"""The pause before a closed connection is reopened."""
DRIP_S = 0.5
IP_BIND_ADDRESS_NO_PORT = 24
HOST = b"Host: node.example\r\n"
FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"

Behavior = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


async def until_closed(reader: asyncio.StreamReader) -> None:
    while await reader.read(1 << 16):
        pass


def sending(data: bytes) -> Behavior:
    """Returns a behavior that sends `data` and then stays silent."""

    async def act(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(data)
        await until_closed(reader)

    return act


def dripping(head: bytes, chunk: bytes) -> Behavior:
    """Returns a behavior that sends `head` and then repeats `chunk` slowly, forever."""

    async def act(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(head)
        closed = asyncio.ensure_future(until_closed(reader))
        while not closed.done():
            writer.write(chunk)
            await asyncio.wait([closed], timeout=DRIP_S)
        await closed

    return act


def requesting(request: bytes) -> Behavior:
    """Returns a behavior that repeats `request` as fast as the node responds."""

    async def act(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            writer.write(request)
            if not await reader.read(1 << 16):
                return

    return act


async def never_reading(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Requests the largest response that the node has, and never reads it."""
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
STATES: dict[str, Behavior] = {
    "silent": sending(b""),
    "in the TLS handshake": sending(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"),
    "half a request line": sending(b"GET /heal"),
    "headers byte by byte": dripping(b"GET /healthz HTTP/1.1\r\n" + HOST + b"X: ", b"x"),
    "body byte by byte": dripping(POST + b"Content-Length: 10000\r\n\r\n", b"x"),
    "chunks without end": dripping(POST + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\nx\r\n"),
    "response not read": never_reading,
    "idle after a response": sending(get("/healthz")),
    "upgrade": sending(get("/healthz", UPGRADE + KEY) + b"\x81\x05hello"),
    "event stream": sending(get("/v1/events", b"Accept: text/event-stream\r\n")),
    "requests in a row": requesting(get("/healthz")),
    "rejected requests in a row": requesting(get("/v1/status", b"Authorization: Bearer x\r\n")),
    "sign-ins in a row": requesting(POST + b"Content-Length: 3\r\n\r\na=b"),
}
"""Every state of a connection, from the accepted socket to the response being read."""


FORWARDED: dict[str, Callable[[bytes], Behavior]] = {
    "body byte by byte": lambda by: dripping(POST + by + b"Content-Length: 10000\r\n\r\n", b"x"),
    "idle after a response": lambda by: sending(get("/healthz", by)),
    "requests in a row": lambda by: requesting(get("/healthz", by)),
}
"""The states behind a proxy, which connects only once it has all headers of a request."""


def proxy_header(caller: str) -> bytes:
    return f"PROXY TCP4 {caller} 127.0.0.1 50000 443\r\n".encode()


async def start_tls(writer: asyncio.StreamWriter, caller: str, context: ssl.SSLContext) -> None:
    """Sends a PROXY protocol header that names `caller`, then performs the TLS handshake."""
    writer.write(proxy_header(caller))
    await writer.start_tls(context, server_hostname="127.0.0.1")


async def connect(
    source: str, host: str, port: int
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Opens a connection from the address `source`."""
    with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as new:
        # Otherwise `bind` searches for milliseconds among the ports of recently closed connections.
        new.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        new.bind((source, 0))
        await asyncio.get_running_loop().sock_connect(new, (host, port))
        return await asyncio.open_connection(sock=socket.socket(fileno=new.detach()))


async def crowd(
    host: str, port: int, state: str, proxy: str | None = None, certificate: str | None = None
) -> None:
    context = ssl.create_default_context(cafile=certificate) if certificate else None
    if context is not None:
        # Some systems prefer a curve that makes each handshake five times as expensive.
        context.set_ecdh_curve("prime256v1")
    opening = asyncio.Semaphore(OPENING)
    arrived, everyone = count(1), asyncio.Event()
    handshakes, encrypted = count(1), asyncio.Event()

    async def hold(number: int) -> None:
        """Keeps one connection open, reconnecting forever."""
        address = f"127.{1 + number % ADDRESSES // 250}.0.{1 + number % 250}"
        forwarded_for = f"X-Forwarded-For: {address}\r\n".encode()
        act = FORWARDED[state](forwarded_for) if proxy else STATES[state]
        first = True
        while True:
            with suppress(OSError, RuntimeError):  # uvloop raises the latter for a late write.
                async with opening:
                    reader, writer = await connect(proxy or address, host, port)
                if first and next(arrived) == CONNECTIONS:
                    everyone.set()
                try:
                    if context is None:
                        await act(reader, writer)
                    elif first:
                        # The node counts the caller from this header. A handshake on each of the
                        # first connections would delay the start by 40 CPU seconds.
                        writer.write(proxy_header(address))
                    else:
                        await start_tls(writer, address, context)
                        if next(handshakes) == HANDSHAKES:
                            encrypted.set()
                        await act(reader, writer)
                finally:
                    first = False
                    writer.close()
            await asyncio.sleep(RECONNECT_S)

    async with asyncio.TaskGroup() as tasks:
        for number in range(CONNECTIONS):
            tasks.create_task(hold(number))
        await everyone.wait()
        if context is not None:
            await encrypted.wait()
        sys.stdout.write("crowded\n")
        sys.stdout.flush()


if __name__ == "__main__":
    raise_limit()
    gc.set_threshold(100 * CONNECTIONS)  # Each collection scans all the open connections.
    uvloop.run(crowd(sys.argv[1], int(sys.argv[2]), *sys.argv[3:]))
