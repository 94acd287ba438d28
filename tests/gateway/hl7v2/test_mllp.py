"""The MLLP port: acknowledgments, TLS and hostile clients, with a stand-in for the intake."""

import asyncio
import logging
import socket
import ssl
import threading
import tracemalloc
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from chain.errors import Kind
from gateway.core import follower, retry
from gateway.database import DatabaseProblem
from gateway.hl7v2 import mllp
from gateway.hl7v2.credentials import Credentials
from gateway.hl7v2.message import MESSAGE_BYTES_MAX, Message, Problem, Rejected, parse
from gateway.hl7v2.mllp import END, START, TRANSFER_S_MAX, MllpServer
from node.api.server.listener import TlsFiles, open_port
from node.backend import Busy
from node.clock import SystemClock
from node.operator.errors import OperatorError
from node.operator.hl7_senders import Sender
from node.workers import ThreadWorkers
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import ADT, adt, open_ward, pid
from tests.support.certificates import certificate_for
from tests.support.waiting import TIMEOUT_S, async_until

CONNECTIONS = 8
SECRET = "Zebulon"
SENDERS = (Sender("ward", application="WARD"), Sender("lab", application="LAB"))


def message(application: str = "WARD", control: str = "1", rest: str = "P|2.5") -> bytes:
    header = f"MSH|^~\\&|{application}|HOSP|MEDLOCK|NODE|20260101||ADT^A01|{control}|{rest}"
    return f"{header}\rPID|1||7||{SECRET}\r".encode()


def large(size: int, application: str = "WARD") -> bytes:
    return (message(application) + b"NTE|1||").ljust(size, b"x")


class Link(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def reply(self) -> list[str]:
        """Returns the segments of the next ACK, or none if the connection is closed."""
        with suppress(EOFError, ConnectionError, ssl.SSLError):
            frame = await self.reader.readuntil(END)
            assert frame.startswith(START)
            return frame[1:-2].decode().split("\r")[:-1]
        return []

    async def send(self, data: bytes) -> list[str]:
        """Sends a frame and returns the segments of its ACK that follow the MSH."""
        self.writer.write(START + data + END)
        return (await self.reply())[1:]


class Port:
    """A running server, its clients and the intake's stand-in."""

    def __init__(self) -> None:
        self.accepted: list[tuple[str, bytes]] = []
        self.result: Sequence[Problem] | Exception = ()
        self.may_commit = asyncio.Event()
        self.may_commit.set()
        self.workers = ThreadWorkers(2)
        self.links: list[Link] = []

    def start(self, credentials: Credentials | None = None, *, development: bool = False) -> None:
        self.server = MllpServer(
            socket=open_port("127.0.0.1", 0),
            credentials=credentials or Credentials(SENDERS, Path(), None),
            accept=self.accept,
            workers=self.workers,
            clock=SystemClock(),
            connections_max=CONNECTIONS,
            development=development,
        )
        self.address = self.server.socket.getsockname()
        self.task = asyncio.create_task(self.server.run())

    async def accept(self, sender: Sender, data: bytes, _: Message) -> Sequence[Problem]:
        self.accepted.append((sender.name, data))
        await self.may_commit.wait()
        if isinstance(self.result, Exception):
            raise self.result
        return self.result

    async def connect(self, certificate: TlsFiles | None = None, **options: Any) -> Link:
        if certificate is not None:
            options["ssl"] = anonymous_tls()
            options["ssl"].load_cert_chain(certificate.certificate, certificate.key)
        self.links.append(Link(*await asyncio.open_connection(*self.address, **options)))
        return self.links[-1]

    async def send(self, data: bytes, certificate: TlsFiles | None = None) -> list[str]:
        return await (await self.connect(certificate)).send(data)

    async def until_open(self, senders: int, strangers: int) -> None:
        await async_until(lambda: [it.used for it in self.server.usage()] == [senders, strangers])


def anonymous_tls() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.fixture
async def port(caplog: pytest.LogCaptureFixture) -> AsyncIterator[Port]:
    caplog.set_level(logging.DEBUG, "medlock")
    made = Port()
    yield made
    made.task.cancel()
    with suppress(asyncio.CancelledError):
        await made.task
    for link in made.links:
        link.writer.transport.abort()
    made.server.socket.close()
    made.workers.close()
    await asyncio.sleep(0)
    assert not any(SECRET in each.getMessage() for each in caplog.get_records("call"))
    assert SECRET not in str(made.server.traffic.document())


@pytest.fixture
async def skip_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """A function that moves the event loop's clock forward by some seconds."""
    loop = asyncio.get_running_loop()
    real_time, skipped = loop.time, list[float]()
    monkeypatch.setattr(loop, "time", lambda: real_time() + sum(skipped))
    return skipped.append


async def test_acknowledges_only_after_the_commit_and_one_message_at_a_time(port: Port) -> None:
    port.start()
    port.may_commit.clear()
    first, second = await port.connect(), await port.connect()
    first.writer.write(START + message() + END)
    reply = asyncio.create_task(first.reply())
    await async_until(lambda: port.accepted)
    repeated = asyncio.create_task(second.send(message(control="2")))
    await port.until_open(1, 0)
    assert (reply.done(), port.accepted) == (False, [("ward", message())])
    port.may_commit.set()
    header, result = await reply
    fields = header.split("|")
    assert fields[:6] == ["MSH", "^~\\&", "MEDLOCK", "NODE", "WARD", "HOSP"]
    assert (fields[8], fields[10:], result) == ("ACK^A01^ACK", ["P", "2.5"], "MSA|AA|1")
    assert await repeated == ["MSA|AA|2"]


async def test_codes_follow_the_outcome_and_msh_15(port: Port) -> None:
    port.start()
    link, problem = await port.connect(), Problem("hl7v2.x", "a|b", "PID", 3, 1)
    for mode, codes in {
        "": "AA AE AR",
        "NE": "AA AE AR",
        "AL": "CA CE CR",
        "ER": "AA CE CR",
        "SU": "CA AE AR",
    }.items():
        results = ([problem], Rejected(problem), Rejected(problem, Kind.UNSUPPORTED))
        for port.result, code in zip(results, codes.split(), strict=True):
            severity = "0^^HL70357|W" if code[1] == "A" else "207^^HL70357|E"
            assert await link.send(message(rest=f"P|2.5|||{mode}")) == [
                f"MSA|{code}|1",
                f"ERR||PID^1^3|{severity}|hl7v2.x|||a\\F\\b",
            ]
    assert (await link.send(message(rest="P|2.3")))[1].startswith("ERR|PID^1^3^hl7v2.x|")
    assert (await link.send(message().replace(b"|", b"#")))[0] == "MSA#AR#1"
    assert (await link.send(message(control="7\x1c")))[0] == "MSA|AE|7"
    port.result = [problem] * 1_000
    assert len(await link.send(message())) == 11


@pytest.mark.parametrize(("development", "code"), [(False, "AR"), (True, "AA")])
async def test_only_a_test_network_accepts_test_messages(
    port: Port, code: str, *, development: bool
) -> None:
    port.start(development=development)
    for processing in ("T", "D", ""):
        assert (await port.send(message(rest=f"{processing}|2.5")))[0] == f"MSA|{code}|1"
    assert bool(port.accepted) == development


async def test_a_fault_of_the_node_gets_no_ack_and_a_defect_fails_only_its_message(
    port: Port,
) -> None:
    port.start()
    for port.result in (Busy("network.no_quorum", "no quorum"), OSError("the disk is full")):
        assert await port.send(message()) == []
    link = await port.connect()
    port.result = KeyError(SECRET)
    reply = await link.send(message())
    assert (reply[0], "hl7v2.defect" in reply[1], SECRET in reply[1]) == ("MSA|AE|1", True, False)
    port.result = ()
    assert await link.send(message()) == ["MSA|AA|1"]
    ward = port.server.traffic.document()["ward"]
    assert ward["counts"] == {"accepted": 1, "error": 1, "rejected": 0, "unanswered": 2}
    assert ward["rejections"][0]["code"] == "network.no_quorum"


@pytest.mark.long
async def test_database_outage_closes_the_connection_and_the_resend_is_stored_once(
    port: Port, hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "RETRY_S_MAX", 0.01)
    monkeypatch.setattr(follower, "RETRY_S_MAX", 0.01)
    async with open_ward(hospitals, tmp_path) as ward:
        monkeypatch.setattr(port, "accept", ward.intake.accept)
        port.start(Credentials([replace(ADT, application="APP")], Path(), None))
        gateway, admission = ward.harness.a.gateway, adt("A01", 1, pid(name=SECRET), "V1")
        failing = Mock(side_effect=DatabaseProblem("database.unreachable"))
        before_commit, after_commit = (gateway.database, "_begin"), (gateway.message_history, "add")
        for point, stored in ((before_commit, 0), (after_commit, 2)):
            link = await port.connect()
            with monkeypatch.context() as outage:
                outage.setattr(*point, failing)
                link.writer.write(START + admission + END)
                assert await link.reply() == []
            await ward.harness.settled()
            await async_until(lambda: gateway.database.problem is None)
            assert len(ward.versions()) == stored
        assert await port.send(admission) == ["MSA|AA|1"]
        assert list(ward.versions().values()) == [1, 1]


async def test_status_and_metrics_stay_bounded_whatever_the_senders_claim(port: Port) -> None:
    port.start()
    link = await port.connect()
    for number in range(25):
        reply = await link.send(message(f"APP{number}", str(number)))
        assert (reply[0], "hl7v2.unknown_sender" in reply[1]) == (f"MSA|AR|{number}", True)
    status = port.server.traffic.document()
    assert {name: each["last_message_ms"] is None for name, each in status.items()} == {
        "ward": True,
        "lab": True,
        "(unknown)": False,
    }
    controls = [each["control_id"] for each in status["(unknown)"]["rejections"]]
    assert (controls, port.accepted) == (list(map(str, range(5, 25))), [])
    registry = CollectorRegistry()
    registry.register(port.server.traffic)
    assert b'_total{outcome="rejected",sender="(unknown)"} 25.0' in generate_latest(registry)


async def test_frames_are_found_however_the_bytes_arrive(port: Port) -> None:
    port.start()
    link = await port.connect()
    frames = [START + message(control=str(number)) + END for number in range(3)]
    for byte in b"noise\r\n" + frames[0]:
        link.writer.write(bytes([byte]))
        await asyncio.sleep(0)
    unfinished = frames[0][:-9] + frames[0]
    link.writer.write(END + b"\0" + frames[1] + b"\n" + START + END + unfinished + frames[2])
    link.writer.write_eof()
    replies = [(await link.reply())[1] for _ in range(5)]
    assert replies == ["MSA|AA|0", "MSA|AA|1", "MSA|AR", "MSA|AE|0", "MSA|AA|2"]
    assert len(port.accepted) == 3


@pytest.mark.guarantee("H8")
@pytest.mark.parametrize(
    "before", [b"POST / HTTP/1.1\r\n\r\n", b"x" * 100_000], ids=["web", "long"]
)
async def test_a_web_page_or_endless_noise_cannot_send_a_message(port: Port, before: bytes) -> None:
    port.start()
    link = await port.connect()
    link.writer.write(before)
    assert (await link.send(message()), port.accepted) == ([], [])


async def test_the_largest_frame_is_accepted_and_one_more_byte_is_not(port: Port) -> None:
    port.start()
    link, largest = await port.connect(), large(MESSAGE_BYTES_MAX)
    assert "hl7v2.too_large" in (await link.send(largest + b"x"))[1]
    assert "hl7v2.unknown_sender" in (await link.send(large(200_000, "OTHER")))[1]
    assert await link.send(largest) == ["MSA|AA|1"]
    assert port.accepted == [("ward", largest)]


@pytest.mark.guarantee("H10")
@pytest.mark.threads
async def test_frames_without_an_end_take_bounded_memory(
    port: Port, skip_time: Callable[[float], None]
) -> None:
    port.start()
    flood = memoryview(b"x" * 3 * MESSAGE_BYTES_MAX)

    def send_without_end(client: socket.socket, application: str) -> None:
        with client, suppress(ConnectionError):
            client.sendall(START + message(application))
            client.sendall(flood)
            sent.append(application)
            client.recv(1)

    sent: list[str] = []
    threads = [
        threading.Thread(target=send_without_end, args=(socket.create_connection(port.address), it))
        for it in ("WARD", "WARD", "WARD", "OTHER", "OTHER")
    ]
    tracemalloc.start()
    try:
        for each in threads:
            each.start()
        await async_until(lambda: len(sent) >= 3)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * MESSAGE_BYTES_MAX
    assert await port.send(message("LAB")) == ["MSA|AA|1"]
    while any(each.is_alive() for each in threads):
        skip_time(TRANSFER_S_MAX)
        await asyncio.sleep(0.01)
    assert await port.send(message()) == ["MSA|AA|1"]


async def test_half_a_frame_times_out_but_an_idle_sender_does_not(
    port: Port, skip_time: Callable[[float], None]
) -> None:
    port.start()
    silent, idle = await port.connect(), await port.connect()
    silent.writer.write(START + message())
    assert await idle.send(message(control="2")) == ["MSA|AA|2"]
    skip_time(TRANSFER_S_MAX)
    assert await silent.reply() == []
    assert await idle.send(message(control="3")) == ["MSA|AA|3"]
    assert len(port.accepted) == 2


async def test_a_sender_that_never_reads_is_paused_and_then_dropped(
    port: Port, skip_time: Callable[[float], None]
) -> None:
    port.start()
    port.server.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    port.result = [Problem("hl7v2.x", "x" * 50_000)] * 20
    deaf = await port.connect()
    # Otherwise the kernel may enlarge the buffer until it holds a whole ACK.
    deaf.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
    deaf.writer.write((START + message() + END) * 100)
    await async_until(lambda: port.server.traffic.document()["ward"]["last_message_ms"])
    port.result = ()
    assert await port.send(message()) == ["MSA|AA|1"]
    skip_time(TRANSFER_S_MAX)
    await port.until_open(1, 0)
    assert len(port.accepted) == 2


@pytest.mark.guarantee("H10")
async def test_a_thousand_connections_evict_neither_a_sender_nor_a_commit(port: Port) -> None:
    port.start()
    lab = await port.connect()
    assert await lab.send(message("LAB")) == ["MSA|AA|1"]
    port.may_commit.clear()
    committing = asyncio.create_task(port.send(message(control="2")))
    await async_until(lambda: len(port.accepted) == 2)
    flood: list[socket.socket] = []
    for number in range(1_000):
        flood.append(socket.create_connection(port.address))
        flood[-1].sendall(b"" if number % 20 else START + message() + END)
        await asyncio.sleep(0)
        if number >= 400:  # The test's own sockets must fit within a limit of 1,024.
            flood.pop(0).close()
    await port.until_open(CONNECTIONS, CONNECTIONS)
    for each in flood:
        each.close()
    assert len(port.accepted) == 2
    port.may_commit.set()
    assert await committing == ["MSA|AA|2"]
    assert await lab.send(message("LAB")) == await port.send(message()) == ["MSA|AA|1"]


@pytest.mark.threads
async def test_a_slow_parse_holds_up_neither_the_event_loop_nor_other_senders(
    port: Port, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_started, may_end = threading.Event(), threading.Event()

    def slow_parse(data: bytes, charset: str) -> Message:
        if b"WARD" in data:
            has_started.set()
            may_end.wait(TIMEOUT_S)
        return parse(data, charset)

    monkeypatch.setattr(mllp, "parse", slow_parse)
    port.start()
    slow = asyncio.create_task(port.send(message()))
    await async_until(has_started.is_set)
    await port.send(message("LAB"))
    may_end.set()
    await slow
    assert [name for name, _ in port.accepted] == ["lab", "ward"]


@pytest.fixture
def keys(tmp_path: Path) -> dict[str, TlsFiles]:
    """Self-signed certificates. Those of two senders have the same subject."""
    owners = {"node": "node", "twin": "node", "ward": "node", "lab": "lab", "stranger": "other"}
    for name in owners:
        (tmp_path / name).mkdir()
    return {name: certificate_for(tmp_path / name, "a", owner=it) for name, it in owners.items()}


def pinned(folder: Path, keys: dict[str, TlsFiles]) -> Credentials:
    senders = [Sender("ward", "ward/api.pem", "WARD"), Sender("lab", "lab/api.pem")]
    return Credentials([Sender("twin", "twin/api.pem"), *senders], folder, keys["node"])


@pytest.mark.guarantee("H7")
async def test_with_tls_only_the_pinned_certificate_identifies_a_sender(
    port: Port, tmp_path: Path, keys: dict[str, TlsFiles]
) -> None:
    port.start(pinned(tmp_path, keys))
    issued = certificate_for(tmp_path, "a", owner="issued", issuer=keys["lab"])
    assert await port.send(message()) == []
    assert await (await port.connect(ssl=anonymous_tls())).send(message()) == []
    assert await port.send(message(), keys["stranger"]) == []
    assert await port.send(message(), issued) == []
    assert (await port.send(message("LAB"), keys["ward"]))[0] == "MSA|AR|1"
    assert port.accepted == []
    assert port.server.traffic.document()["(unknown)"]["counts"]["unanswered"] == 4
    for name in ("ward", "lab"):
        assert await port.send(message("WARD"), keys[name]) == ["MSA|AA|1"]
    assert [name for name, _ in port.accepted] == ["ward", "lab"]


async def test_stalled_handshakes_are_dropped_and_hold_up_no_sender(
    port: Port, tmp_path: Path, keys: dict[str, TlsFiles], skip_time: Callable[[float], None]
) -> None:
    port.start(pinned(tmp_path, keys))
    ward = await port.connect(keys["ward"])
    await port.until_open(1, 0)
    for _ in range(3 * CONNECTIONS):
        (await port.connect()).writer.write(b"\x16\x03\x01")
    assert await ward.send(message()) == await port.send(message(), keys["lab"]) == ["MSA|AA|1"]
    skip_time(mllp.HANDSHAKE_S_MAX)
    assert [await each.reply() for each in port.links[1:-1]] == [[]] * 3 * CONNECTIONS


async def test_a_replaced_certificate_takes_effect_without_a_restart(
    port: Port, tmp_path: Path, keys: dict[str, TlsFiles]
) -> None:
    port.start(pinned(tmp_path, keys))
    former = await port.connect(keys["lab"])
    assert await former.send(message()) == ["MSA|AA|1"]
    (tmp_path / "issued").mkdir()
    renewed = certificate_for(tmp_path / "issued", "a", owner="lab", issuer=keys["stranger"])
    keys["lab"].certificate.unlink()
    assert await port.send(message(), keys["ward"]) == ["MSA|AA|1"]
    keys["lab"].certificate.write_bytes(renewed.certificate.read_bytes())
    assert await port.send(message(), renewed) == ["MSA|AA|1"]
    assert (await former.send(message()))[0] == "MSA|AR|1"


async def test_a_certificate_that_cannot_be_looked_at_does_not_stop_the_port(
    port: Port, tmp_path: Path, keys: dict[str, TlsFiles]
) -> None:
    port.start(pinned(tmp_path, keys))
    keys["lab"].certificate.unlink()
    keys["lab"].certificate.symlink_to("x" * 300)  # Unlike a permission, this also stops root.
    assert await port.send(message(), keys["ward"]) == ["MSA|AA|1"]


def test_senders_must_be_distinct_and_their_certificates_readable(
    tmp_path: Path, keys: dict[str, TlsFiles]
) -> None:
    with pytest.raises(OperatorError, match="a and b cannot be told apart"):
        Credentials([Sender(name, application="X") for name in "ab"], tmp_path, None)
    with pytest.raises(OperatorError, match="a and b cannot be told apart"):
        Credentials([Sender(name, "lab/api.pem") for name in "ab"], tmp_path, keys["node"])
    for path in ("lab/api.key", "missing.pem"):
        with pytest.raises(OperatorError, match="cannot read"):
            Credentials([Sender("a", path)], tmp_path, keys["node"])


async def test_released_senders_are_disconnected_between_messages(port: Port) -> None:
    port.start()
    idle, busy = await port.connect(), await port.connect()
    assert await idle.send(message()) == ["MSA|AA|1"]
    port.may_commit.clear()
    waiting = asyncio.create_task(busy.send(message("LAB", "2")))
    await async_until(lambda: len(port.accepted) == 2)
    port.server.release_senders()
    assert await idle.reply() == []
    port.may_commit.set()
    assert (await waiting, await busy.reply()) == (["MSA|AA|2"], [])
    again = await port.connect()
    assert [await again.send(message()) for _ in range(2)] == [["MSA|AA|1"]] * 2
