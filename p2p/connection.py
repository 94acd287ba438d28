"""One open connection: reads frames, writes its outbox and detects a dead peer.

It exists from the completed handshake until the socket closes, and does not interpret frames.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, Literal

from aiohttp import ClientError, ClientWebSocketResponse, WSMsgType, web
from aiohttp.http_websocket import WebSocketError

from chain.errors import InvalidMessage
from limits.progress import Progress
from p2p import frames, versions
from p2p.faults import Throttle
from p2p.limits import CLOCK_BYTES, PING_TOKEN_BYTES, Limits
from p2p.mesh import Channel
from p2p.outbox import Outbox
from p2p.rate import Bucket

Socket = web.WebSocketResponse[Literal[False]] | ClientWebSocketResponse[Literal[False]]
"""Either end of an aiohttp WebSocket, with text left undecoded."""

FRAME_COST_BYTES: Final = 256
"""The bytes that each received frame counts toward the rate limit, in addition to its size."""
LONG_S: Final = 0.001
"""If handling a frame takes more seconds than this, the connection lets other tasks run."""
CLOSE_GOING_AWAY: Final = 1001
CLOSE_POLICY: Final = 1008


class Connection:
    """An open connection. Call `serve` exactly once; all other methods are non-blocking."""

    def __init__(  # noqa: PLR0913 - constructed in one place
        self,
        socket: Socket,
        *,
        member: str,
        channel: Channel,
        dialer: str,
        instance: bytes,
        version: int,
        address: str,
        limits: Limits,
        clock: Callable[[], float],
        wall_ms: Callable[[], int],
        frame: Callable[[Connection, int, bytes], Awaitable[None] | None],
    ) -> None:
        """`dialer` is the member that opened the connection. `instance` is a random ID that changes
        whenever the peer restarts, and `version` is the wire version. `frame` handles each received
        frame; it may raise `InvalidMessage` or return an awaitable."""
        self.member = member
        self.channel = channel
        self.dialer = dialer
        self.instance = instance
        self.version = version
        self.address = address
        self.since = self.last_heard = clock()
        self.bytes_in = self.bytes_out = 0
        self.rtt_s: float | None = None
        self.clock_offset_ms: int | None = None
        """How far the peer's wall clock is ahead of this node's, according to its last reply to a
        ping."""
        self.ended: str | None = None
        self.fault: InvalidMessage | None = None
        self.throttle: Throttle | None = None
        """Simulates a silent or narrow link, for development."""
        self.outbox = Outbox(limits.queue_bytes_max(channel))
        self.joiner = frames.Joiner(limits.frame_bytes_max(channel), version)
        self._progress = Progress(limits.silence_s)
        self._socket = socket
        self._limits = limits
        self._clock = clock
        self._wall_ms = wall_ms
        self._frame = frame
        self._work = Bucket(limits.work_share, self.since)
        self._wake = asyncio.Event()
        self._closing = asyncio.Event()
        self._close_code = CLOSE_GOING_AWAY
        self._ping_sent = self.since
        self._ping_open = False
        self._ping_count = 0
        self._delay_s = 0.0
        self._probe_from: float | None = None
        self._writing_since: float | None = None

    def send(self, frame: frames.Frame, *, droppable: bool) -> bool:
        """Queues a frame. Returns False if the connection is closing or its queue is full."""
        frame = frame[0], versions.outgoing(self.version, *frame)
        size = len(frame[1]) + frames.HEADER_BYTES
        assert size <= self._limits.frame_bytes_max(self.channel), "the frame is too large"
        if self.ended is not None:
            return False
        if not self.outbox.put(frame, self._queued_s(), droppable=droppable):
            if self.channel is Channel.CONSENSUS:
                self.close("queue full")
            return False
        self._wake.set()
        return True

    def close(self, reason: str, *, fault: InvalidMessage | None = None) -> None:
        """Starts closing the connection. `fault` is the peer's protocol violation, if that is the
        cause. Only the first call has an effect."""
        if self.ended is None:
            self.ended = reason
            self.fault = fault
            self._close_code = CLOSE_POLICY if fault else CLOSE_GOING_AWAY
        self._closing.set()

    def delay(self, seconds: float) -> None:
        """Sets an artificial delay for outgoing frames, including those that are being delayed."""
        self._delay_s = seconds
        self._wake.set()

    def probe(self) -> None:
        """Pings the peer to test the connection, which is closed if nothing arrives in time."""
        if self._probe_from is None:
            self._probe_from = self._clock()
            self._ping()

    def tick(self) -> None:
        """Sends pings and closes a silent or stalled connection. Called every `Limits.tick_s`."""
        now = self._clock()
        limits = self._limits
        if self._probe_from is not None and self.last_heard > self._probe_from:
            self._probe_from = None
        if now - self.last_heard > self._progress.left_s:
            self.close("silent")
        elif self._probe_from is not None and now - self._probe_from > limits.probe_s:
            self.close("the peer did not respond to a ping")
        elif self._writing_since is not None and now - self._writing_since > limits.stalled_write_s:
            self.close("write stalled")
        elif now - self._ping_sent >= limits.ping_s:
            # The last pong may be behind a large message, whose sender must still hear this node.
            self._ping()

    async def serve(self) -> None:
        """Runs until the connection closes. The attributes `ended` and `fault` then say why."""
        try:
            async with asyncio.TaskGroup() as tasks:
                parts = [
                    tasks.create_task(self._close_on_error(self._read())),
                    tasks.create_task(self._close_on_error(self._write())),
                ]
                await self._closing.wait()
                for part in parts:
                    part.cancel()
        finally:
            self.close("cancelled")
            await self._close_socket()

    async def _close_on_error(self, part: Coroutine[Any, Any, None]) -> None:
        try:
            await part
        except InvalidMessage as fault:
            self.close(fault.code, fault=fault)
        except (ClientError, OSError) as error:
            self.close(f"lost: {type(error).__name__}")

    async def _close_socket(self) -> None:
        reason = (self.ended or "").encode()[:100]
        with suppress(ClientError, OSError):  # includes TimeoutError
            async with asyncio.timeout(self._limits.close_s):
                await self._socket.close(code=self._close_code, message=reason)

    async def _read(self) -> None:
        loop = asyncio.get_running_loop()
        bucket = Bucket(self._limits.receive_bytes_per_s(self.channel), loop.time())
        while self.ended is None:
            message = await self._socket.receive()
            if message.type is not WSMsgType.BINARY:
                self._end_of_reading(message.type, message.data)
                return
            size, now = len(message.data), self._clock()
            waited_s, self.last_heard = now - self.last_heard, now
            self.bytes_in += size
            if (raw := self.joiner.add(message.data)) is None:
                self._progress.record(size, waited_s)
                continue
            self._progress = Progress(self._limits.silence_s)
            received = frames.decode(raw, self._limits.batch_frames_max, self.version)
            for kind, payload in received:
                await self._received(kind, payload)
            wait_s = bucket.take(len(raw) + FRAME_COST_BYTES * len(received), loop.time())
            if wait_s:
                await asyncio.sleep(wait_s)

    async def _received(self, kind: int, payload: bytes) -> None:
        if kind == frames.PING:
            pong = payload + self._wall_ms().to_bytes(CLOCK_BYTES, "big")
            if not self.outbox.put_control((frames.PONG, pong), self._queued_s()):
                self.close("queue full")
            self._wake.set()
        elif kind == frames.PONG:
            self._pong(payload)
        elif self.ended is None:
            began_s = self._clock()
            pending = self._frame(self, kind, versions.incoming(self.version, kind, payload))
            took_s = self._clock() - began_s
            if pending is not None:
                await pending
            wait_s = self._work.take(took_s, began_s)
            if wait_s or took_s > LONG_S:
                await asyncio.sleep(wait_s)

    def _end_of_reading(self, kind: WSMsgType, content: object) -> None:
        if kind in {WSMsgType.CLOSE, WSMsgType.CLOSING, WSMsgType.CLOSED}:
            self.close("closed by the peer")
        elif kind is WSMsgType.ERROR and isinstance(content, WebSocketError):
            too_large = content.code == 1009
            code = "frame.too_large" if too_large else "frame.malformed"
            raise InvalidMessage(code, "frame", "the WebSocket frame is malformed or too large")
        elif kind is WSMsgType.ERROR:
            self.close(f"lost: {type(content).__name__}")
        else:
            raise InvalidMessage("frame.not_binary", "frame", "expected a binary message")

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        limits = self._limits
        while self.ended is None:
            until_s = loop.time() - self._delay_s
            ready = self.outbox.take(until_s, limits.batch_bytes_max, limits.batch_frames_max)
            if ready:
                for raw in frames.split(frames.encode(ready, self.version), self.version):
                    if self.throttle is not None and self.throttle.is_active:
                        await self.throttle.admit(len(raw))
                    self._writing_since = self._clock()
                    await self._socket.send_bytes(raw)
                    self.bytes_out += len(raw)
                self._writing_since = None
                continue
            self._wake.clear()
            oldest_s = self.outbox.oldest_s()
            if oldest_s is None:
                await self._wake.wait()
            else:
                timer = loop.call_at(oldest_s + self._delay_s, self._wake.set)
                await self._wake.wait()
                timer.cancel()

    def _ping(self) -> None:
        self._ping_count += 1
        token = self._ping_count.to_bytes(PING_TOKEN_BYTES, "big")
        if self.outbox.put_control((frames.PING, token), self._queued_s()):
            self._ping_sent = self._clock()
            self._ping_open = True
            self._wake.set()

    def _pong(self, payload: bytes) -> None:
        token, remote = payload[:PING_TOKEN_BYTES], payload[PING_TOKEN_BYTES:]
        latest = self._ping_count.to_bytes(PING_TOKEN_BYTES, "big")
        if not self._ping_open or token > latest:
            raise InvalidMessage(
                "frame.unasked_pong", "frame", "the peer sent a pong without a ping"
            )
        if token == latest:
            self.rtt_s = self._clock() - self._ping_sent
            remote_ms = int.from_bytes(remote, "big") + round(500 * self.rtt_s)
            self.clock_offset_ms = remote_ms - self._wall_ms()
            self._ping_open = False

    def _queued_s(self) -> float:
        return asyncio.get_running_loop().time() if self._delay_s else 0.0
