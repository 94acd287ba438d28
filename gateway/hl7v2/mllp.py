"""Receives HL7 v2 messages over the Minimal Lower Layer Protocol (MLLP) and acknowledges them.

Each connection first buffers only about 64 KiB of a message. A sender's connections then take turns
reading the rest, so memory use depends on the number of configured senders and not on what clients
send.
"""

import asyncio
import logging
import socket as sockets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final, cast

from chain.errors import MedlockError
from gateway.hl7v2.acknowledgment import acknowledge
from gateway.hl7v2.credentials import Credentials
from gateway.hl7v2.message import (
    MESSAGE_BYTES_MAX,
    Message,
    Problem,
    Rejected,
    Segment,
    parse,
    read_header,
)
from gateway.hl7v2.traffic import UNKNOWN, Traffic
from ledger.codes import explanation_of
from limits.progress import Progress
from limits.table import FairTable
from limits.usage import Producer, Usage
from node.api.server.addresses import party_of
from node.api.server.lost_response import LOST_RESPONSE
from node.clock import Clock
from node.containment import is_local
from node.operator.hl7_senders import Sender
from node.workers import Workers
from p2p.listener import abort, readable

_LOG: Final = logging.getLogger("medlock.hl7v2")
START: Final = b"\x0b"
END: Final = b"\x1c\r"
HEAD_BYTES: Final = 64 << 10
HANDSHAKE_S_MAX: Final = 10.0
TRANSFER_S_MAX: Final = 60.0
"""The most time allowed for reading each `HEAD_BYTES` of a message, and for sending the reply."""
_UNKNOWN_SENDER: Final = Problem(
    "hl7v2.unknown_sender",
    "the sending application is unknown; add it to [hl7v2.senders] in node.toml",
    "MSH",
    3,
    1,
)
_NOT_PRODUCTION: Final = Problem(
    "hl7v2.not_production", "the processing ID is not P; use a test network for tests", "MSH", 11, 1
)
_DEFECT: Final = Problem("hl7v2.defect", "internal error; report it with the node's log")

Accept = Callable[[Sender, bytes, Message], Awaitable[Sequence[Problem]]]
"""A function that commits a message and returns its warnings, or raises `Rejected` or `Busy`."""
_Connections = FairTable[str, asyncio.Task[None], asyncio.Task[None]]


@dataclass(slots=True)
class _Place:
    """A connection's entry in `table`, which limits the number of open connections. `owner` names
    the client whose share of the limit this connection uses."""

    task: asyncio.Task[None]
    table: _Connections
    owner: str

    def enter(self, table: _Connections, owner: str) -> None:
        self.leave()
        self.table, self.owner = table, owner
        if (evicted := table.put(owner, self.task, self.task)) is not None:
            evicted.cancel()

    def leave(self) -> None:
        self.table.pop(self.owner, self.task)


class MllpServer:
    """Serves the listening `socket`, with up to `connections_max` connections from senders and as
    many from unrecognized clients. Only a `development` node accepts test messages.
    `note_rejected` is awaited before a rejection is sent, and raises `Busy` to withhold it."""

    def __init__(  # noqa: PLR0913 - all are passed by name
        self,
        *,
        socket: sockets.socket,
        credentials: Credentials,
        accept: Accept,
        workers: Workers,
        clock: Clock,
        connections_max: int,
        development: bool,
        note_rejected: Callable[[Sender, bytes, Problem], Awaitable[None]] | None = None,
    ) -> None:
        self.socket = socket
        self.traffic = Traffic(sender.name for sender in credentials.senders)
        self._credentials = credentials
        self._accept, self._note_rejected = accept, note_rejected
        self._workers = workers
        self._clock = clock
        self._development = development
        self._turns = {sender.name: asyncio.Lock() for sender in credentials.senders}
        # The tables are separate, so that no flood of strangers can evict a sender.
        self._strangers: _Connections = FairTable(connections_max)
        self._senders: _Connections = FairTable(connections_max)
        self._idle: set[asyncio.StreamWriter] = set()
        self._release_count = 0

    def release_senders(self) -> None:
        """Closes each open connection between two messages, so that its sender connects anew. A
        load balancer can then choose the replica that writes."""
        self._release_count += 1
        for writer in self._idle:
            writer.close()

    def usage(self) -> Iterator[Usage]:
        """Yields the number of open connections and their limits."""
        tables = {"MLLP senders": self._senders, "MLLP strangers": self._strangers}
        for name, table in tables.items():
            yield Usage(name, Producer.SENDERS, len(table), table.entries_max, table.entries_max)

    async def run(self) -> None:
        """Serves until canceled, and then closes every connection."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await readable(self.socket)
                try:
                    accepted, address = self.socket.accept()
                except OSError:  # The client has left, or the process has no file descriptors.
                    await asyncio.sleep(0.01)
                    continue
                task = tasks.create_task(self._serve(accepted, party_of(address[0])))
                task.add_done_callback(lambda _, accepted=accepted: accepted.close())  # type: ignore[misc]

    async def _serve(self, accepted: sockets.socket, party: str) -> None:
        loop, reader = asyncio.get_running_loop(), asyncio.StreamReader(HEAD_BYTES)
        protocol, context = asyncio.StreamReaderProtocol(reader), self._credentials.context()
        place = _Place(cast("asyncio.Task[None]", asyncio.current_task()), self._strangers, party)
        place.enter(self._strangers, party)
        writer, failure = None, "hl7v2.tls"
        try:
            async with asyncio.timeout(HANDSHAKE_S_MAX):
                transport, _ = await loop.connect_accepted_socket(
                    lambda: protocol, accepted, ssl=context
                )
            writer, fingerprint = asyncio.StreamWriter(transport, protocol, reader, loop), b""
            if (tls := transport.get_extra_info("ssl_object")) is not None:
                fingerprint = sha256(tls.getpeercert(binary_form=True)).digest()
                if not self._credentials.is_pinned(fingerprint):
                    raise ConnectionRefusedError
                place.enter(self._senders, fingerprint.hex())
            failure, release_count = "", self._release_count
            while await self._exchange(reader, writer, fingerprint, place):
                if release_count != self._release_count:
                    writer.close()  # An abort could discard the acknowledgment.
                    await asyncio.wait_for(writer.wait_closed(), HANDSHAKE_S_MAX)
                    break
        except (OSError, EOFError, asyncio.LimitOverrunError) as error:  # Includes timeouts.
            _LOG.debug("closed an MLLP connection from %s: %s", party, type(error).__name__)
            if failure:
                self.traffic.count(UNKNOWN, "", failure, "", self._clock.wall_ms())
        finally:
            place.leave()
            if writer is not None:
                abort(writer.transport)

    async def _exchange(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        fingerprint: bytes,
        place: _Place,
    ) -> bool:
        """Receives and acknowledges a message. Returns False if the connection must be closed.
        `fingerprint` is the hash of the client's TLS certificate, and `place` tracks which
        connection limit the connection counts against."""
        await asyncio.sleep(0)  # Buffered frames would otherwise keep other tasks waiting.
        self._idle.add(writer)
        try:
            before = await reader.readuntil(START)
        finally:
            self._idle.remove(writer)
        # Any web page can make a browser post a frame to a port on loopback.
        if before.startswith(b"POST "):
            return False
        async with asyncio.timeout(TRANSFER_S_MAX):
            head, is_whole = await _read_piece(reader)
        header = read_header(head)
        sender = self._credentials.sender(fingerprint, header.value(3))
        if sender is None:
            if not is_whole:
                await _read_rest(reader, head, 0)
            outcome, problems = "AR", [_UNKNOWN_SENDER]
        else:
            place.enter(self._senders, sender.name)
            async with self._turns[sender.name]:
                data = head if is_whole else await _read_rest(reader, head, MESSAGE_BYTES_MAX)
                # An eviction now would let a repeat of this message overtake its commit.
                place.leave()
                outcome, problems = await self._handle(sender, header, data)
                del data
            place.enter(self._senders, sender.name)
        name, now_ms = UNKNOWN if sender is None else sender.name, self._clock.wall_ms()
        code = problems[0].code if problems else ""
        self.traffic.count(name, outcome, code, header.value(10), now_ms)
        if outcome == "AA" and LOST_RESPONSE.take("an HL7 v2 message"):
            return False
        if outcome:
            writer.write(START + acknowledge(header, outcome, problems, now_ms) + END)
            async with asyncio.timeout(TRANSFER_S_MAX):
                await writer.drain()
        return bool(outcome)

    async def _handle(
        self, sender: Sender, header: Segment, data: bytes
    ) -> tuple[str, list[Problem]]:
        """Parses and stores one message. Returns the acknowledgment code and any warnings or
        errors. The code is AA (accepted), AE (error), AR (rejected), or "" to send no
        acknowledgment, so that the sender repeats the message."""
        if header.sequence and header.value(11) != "P" and not self._development:
            return "AR", [_NOT_PRODUCTION]

        async def store() -> Sequence[Problem]:
            message = await self._workers.run(lambda: parse(data, sender.charset))
            return await self._accept(sender, data, message)

        outcome, problems = await self._outcome(sender, store())
        if outcome in ("AE", "AR") and self._note_rejected is not None:
            # A sender does not repeat a rejected message, so it must be in the inbox first.
            noted = await self._outcome(sender, self._note_rejected(sender, data, problems[0]))
            return (outcome, problems) if noted[0] else noted
        return outcome, problems

    async def _outcome(
        self, sender: Sender, work: Awaitable[Sequence[Problem] | None]
    ) -> tuple[str, list[Problem]]:
        try:
            return "AA", list(await work or ())
        except Rejected as rejected:
            return rejected.kind.acknowledgment, [rejected.problem]
        except Exception as error:  # noqa: BLE001 - a message must not stop the node
            if isinstance(error, MedlockError) and not error.is_private:
                text = error.cause or explanation_of(error).rule
                return error.kind.acknowledgment, [Problem(error.code, text)]
            _LOG.exception("failed on an HL7 v2 message", extra={"sender": sender.name})
            return "" if is_local(error) else "AE", [_DEFECT]


async def _read_piece(reader: asyncio.StreamReader) -> tuple[bytes, bool]:
    """Returns the next bytes of the incoming message, and whether the message ends with them."""
    try:
        return (await reader.readuntil(END)).removesuffix(END), True
    except asyncio.LimitOverrunError as overrun:
        return await reader.readexactly(overrun.consumed), False


async def _read_rest(reader: asyncio.StreamReader, head: bytes, bytes_max: int) -> bytes:
    """Reads the rest of the message that starts with `head`, and returns the whole message. An
    oversized one is cut off soon after `bytes_max`."""
    pieces, size, is_last = [head], len(head), False
    now_s, progress = asyncio.get_running_loop().time, Progress(TRANSFER_S_MAX)
    while not is_last:
        began_s = now_s()
        async with asyncio.timeout(progress.left_s):
            piece, is_last = await _read_piece(reader)
        # Discarded bytes earn no time, or a message could go on forever.
        progress.record(len(piece) if size <= bytes_max else 0, now_s() - began_s)
        if size <= bytes_max:
            pieces.append(piece)
            size += len(piece)
    return b"".join(pieces)
