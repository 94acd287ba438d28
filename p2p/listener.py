"""Accepts inbound connections and performs TLS and the HTTP upgrade under a deadline.

Clients without a member's certificate fail the TLS handshake. Unfinished handshakes are limited in
number and duration.
"""

import asyncio
import logging
import socket as sockets
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from ssl import SSLContext
from typing import Final, Literal, cast

from aiohttp import ClientError, web

from p2p.dialer import PATH, REPLICA_PATH
from p2p.limits import Limits
from p2p.mesh import Channel

_LOG: Final = logging.getLogger("medlock.p2p")
_BACKLOG: Final = 256
_OUT_OF_DESCRIPTORS_PAUSE_S: Final = 0.2

ServerSocket = web.WebSocketResponse[Literal[False]]


@dataclass(frozen=True, slots=True)
class Arrival:
    """An inbound WebSocket after TLS and the HTTP upgrade, with the peer's certificate."""

    socket: ServerSocket
    certificate_der: bytes | None
    channel: Channel
    address: str


Serve = Callable[[], Awaitable[None]]
Handshake = Callable[[Arrival], Awaitable[Serve | None]]
"""Performs a handshake. Returns the function that serves the connection, or None if rejected."""


class Listener:
    """Owns the listening socket and all inbound sockets that are still in the handshake."""

    def __init__(
        self, listen: tuple[str, int], limits: Limits, context: Callable[[], SSLContext]
    ) -> None:
        """`listen` is the (host, port) to bind. `context` returns the current TLS context, so that
        membership changes apply at once."""
        self.refused_count = 0
        self._listen = listen
        self._limits = limits
        self._context = context
        self._socket: sockets.socket | None = None
        self._requests: dict[object, asyncio.Future[web.BaseRequest]] = {}
        self._finished: dict[object, asyncio.Future[web.StreamResponse]] = {}
        self._handshakes: OrderedDict[asyncio.Task[None], None] = OrderedDict()
        self._unstarted: dict[asyncio.Task[None], sockets.socket] = {}
        self._web = web.Server(self._requested, access_log=None, keepalive_timeout=0)

    @property
    def address(self) -> tuple[str, int]:
        """The bound host and port. If port 0 was requested, this is the assigned one."""
        assert self._socket is not None, "not open"
        host, port = self._socket.getsockname()[:2]
        return host, port

    def open(self) -> None:
        """Binds the socket. Raises `OSError`."""
        family = sockets.AF_INET6 if ":" in self._listen[0] else sockets.AF_INET
        self._socket = sockets.create_server(self._listen, family=family, backlog=_BACKLOG)
        self._socket.setblocking(False)

    async def close(self) -> None:
        """Stops listening and drops all inbound sockets."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None
        await self._web.shutdown(timeout=self._limits.close_s)

    async def run(self, handshake: Handshake) -> None:
        """Accepts connections until canceled, and passes each upgraded WebSocket to `handshake`."""
        assert self._socket is not None, "not open"
        async with asyncio.TaskGroup() as tasks:
            while True:
                await readable(self._socket)
                try:
                    accepted, address = self._socket.accept()
                except BlockingIOError, ConnectionAbortedError:
                    continue  # the client has disconnected
                except OSError as error:
                    _LOG.warning("cannot accept a peer connection: %s", error.strerror)
                    await asyncio.sleep(_OUT_OF_DESCRIPTORS_PAUSE_S)
                    continue
                if len(self._handshakes) >= self._limits.handshakes_max:
                    self._evict_oldest()
                name = f"{address[0]}:{address[1]}"
                task = tasks.create_task(self._inbound(accepted, name, handshake))
                self._handshakes[task] = None
                self._unstarted[task] = accepted
                task.add_done_callback(self._forget)

    def _evict_oldest(self) -> None:
        """Drops the oldest unfinished handshake. Honest peers finish within milliseconds."""
        oldest, _ = self._handshakes.popitem(last=False)
        oldest.cancel()
        self.refused_count += 1

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)
        accepted = self._unstarted.pop(task, None)
        if accepted is not None:  # canceled before it ran, so nothing else closes it
            accepted.close()

    async def _inbound(self, accepted: sockets.socket, address: str, handshake: Handshake) -> None:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        assert task is not None
        del self._unstarted[task]
        protocol = self._web()
        finished = self._finished[protocol] = loop.create_future()
        self._requests[protocol] = loop.create_future()
        transport: asyncio.BaseTransport | None = None
        response: web.StreamResponse = web.Response(status=400)
        serve: Serve | None = None
        try:
            async with asyncio.timeout(self._limits.handshake_s):
                transport, _ = await loop.connect_accepted_socket(
                    lambda: protocol, accepted, ssl=self._context()
                )
                arrival = await self._upgraded(protocol, transport, address)
                response = arrival.socket
                serve = await handshake(arrival)
        except (OSError, ClientError, web.HTTPException) as error:
            self.refused_count += 1
            _LOG.debug("refused a connection from %s: %s", address, type(error).__name__)
        else:
            self._forget(task)
            if serve is not None:
                await serve()
        finally:
            del self._requests[protocol], self._finished[protocol]
            finished.set_result(response)
            if transport is not None:
                abort(transport)

    async def _upgraded(
        self, protocol: object, transport: asyncio.BaseTransport, address: str
    ) -> Arrival:
        request = await self._requests[protocol]
        channel = _channel_of(request.path)
        socket: ServerSocket = web.WebSocketResponse(
            timeout=self._limits.close_s,
            max_msg_size=self._limits.frame_bytes_max(channel) + 1,
            autoping=False,
            compress=False,
            decode_text=False,
        )
        await socket.prepare(request)
        tls = transport.get_extra_info("ssl_object")
        certificate = tls.getpeercert(binary_form=True) if tls else None
        return Arrival(socket, certificate, channel, address)

    async def _requested(self, request: web.BaseRequest) -> web.StreamResponse:
        """Passes a peer's HTTP upgrade request to the task that accepted its socket, and returns
        the response once that task has finished."""
        waiting = self._requests.get(request.protocol)
        if waiting is None or waiting.done():
            return web.Response(status=400)
        finished = self._finished[request.protocol]
        waiting.set_result(request)
        with suppress(asyncio.InvalidStateError):
            return await asyncio.shield(finished)
        return web.Response(status=400)


def abort(transport: asyncio.BaseTransport) -> None:
    """Drops a connection, which may already be closed, without sending its buffered data."""
    # uvloop's transports do not subclass those of asyncio.
    cast("asyncio.WriteTransport", transport).abort()


async def readable(socket: sockets.socket) -> None:
    """Waits for an inbound connection without accepting it. `sock_accept` would leak the accepted
    socket if it were canceled."""
    loop = asyncio.get_running_loop()
    arrived = asyncio.Event()
    loop.add_reader(socket, arrived.set)
    try:
        await arrived.wait()
    finally:
        loop.remove_reader(socket)


def _channel_of(path: str) -> Channel:
    for channel in Channel:
        if path in {PATH + channel.value, REPLICA_PATH + channel.value}:
            return channel
    raise web.HTTPNotFound
