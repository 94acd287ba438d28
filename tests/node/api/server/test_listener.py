"""The HTTP listener: loopback or TLS, connection limits, and malformed or slow input."""

import asyncio
import inspect
import socket
import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from prometheus_client import CollectorRegistry

from node.api.server import connection_limits, dispatch, listener
from node.api.server.app import make_app
from node.api.server.limits import UNSENT_BYTES_MAX
from node.api.server.listener import Runner, TlsFiles, serve
from node.member import DRAIN_S
from node.operator.errors import OperatorError
from node.operator.signals import STOP_S
from tests.node.api.conftest import Node, open_port
from tests.node.api.helpers import PROXY_HEADER
from tests.node.api.solo import Clock, Consortium, Solo
from tests.support.certificates import certificate_for
from tests.support.waiting import TIMEOUT_S, async_until


@pytest.fixture
async def solo(consortium: Consortium, tmp_path: Path) -> AsyncIterator[Solo]:
    solo = Solo(consortium, tmp_path, Clock())
    yield solo
    solo.close()


async def raw(node: Node, *pieces: bytes) -> bytes:
    """Sends raw bytes and returns everything received until the connection closes."""
    host, port = node.runner.url.removeprefix("http://").split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    for piece in pieces:
        writer.write(piece)
        await writer.drain()
    answer = await asyncio.wait_for(reader.read(), TIMEOUT_S)
    writer.close()
    await writer.wait_closed()
    return answer


@pytest.mark.parametrize("listen", ["0.0.0.0:0", "[::]:0", "10.0.0.1:0", "example.org:0"])
async def test_requires_tls_except_on_loopback(solo: Solo, listen: str) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    with pytest.raises(OperatorError, match="E012"):
        await serve(app, listen, None)


@pytest.mark.parametrize("listen", ["", "localhost", ":1", "localhost:x", "localhost:70000"])
async def test_rejects_malformed_listen_address(solo: Solo, listen: str) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    with pytest.raises(OperatorError, match="E004"):
        await serve(app, listen, None)


async def test_reports_address_in_use(node: Node, solo: Solo) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    with pytest.raises(OperatorError, match="E011"):
        await serve(app, node.runner.url.removeprefix("http://"), None)


@pytest.mark.guarantee("P1", "C9")
async def test_audience_over_tls_is_a_name_in_the_certificate(solo: Solo, tmp_path: Path) -> None:
    files = certificate_for(tmp_path, "node.example", "127.0.0.1")
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app, files) as runner:
        port = runner.url.rpartition(":")[2]
        path = f"/auth/token/{solo.genesis.hash[:16].hex()}/{solo.me}"
        assert app[dispatch.API].audiences == {
            f"https://node.example:{port}{path}",
            f"https://127.0.0.1:{port}{path}",
        }
        context = ssl.create_default_context(cafile=str(files.certificate))
        async with (
            aiohttp.ClientSession() as session,
            session.get(runner.url + "/healthz", ssl=context) as response,
        ):
            assert response.status == 200
            assert "Strict-Transport-Security" in response.headers
        with pytest.raises(aiohttp.ClientError):
            async with aiohttp.ClientSession() as session:
                await session.get(runner.url.replace("https", "http") + "/healthz")


async def test_rejects_key_that_does_not_match_the_certificate(solo: Solo, tmp_path: Path) -> None:
    files = certificate_for(tmp_path, "node.example")
    (tmp_path / "other").mkdir()
    other = certificate_for(tmp_path / "other", "node.example")
    app = make_app(solo, development=False, clock=solo.clock)
    for wrong in (TlsFiles(files.certificate, other.key), TlsFiles(tmp_path / "none", files.key)):
        with pytest.raises(OperatorError, match="E004"):
            await serve(app, "127.0.0.1:0", wrong)


async def test_denies_audience_with_another_port(node: Node) -> None:
    elsewhere = "http://127.0.0.1:1/auth/token"
    reply = await node.sign_in(node.assertion(node.cast.clinician, audience=elsewhere))
    assert reply.code == "auth.audience"
    local = node.audience.replace("127.0.0.1", "localhost")
    assert (await node.sign_in(node.assertion(node.cast.clinician, audience=local))).status == 200


@pytest.mark.parametrize(
    "request_bytes",
    [
        b"tellmenot\r\n\r\n",
        b"GET / tellmenot/9\r\n\r\n",
        b"FOO /tellmenot HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\ntell menot: 1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\na: " + b"tellmenot" * 2_000 + b"\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\n" + b"tellmenot: 1\r\n" * 100 + b"\r\n",
        b"GET /" + b"tellmenot" * 2_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
        b"POST /auth/token HTTP/1.1\r\nHost: x\r\nContent-Length: tellmenot\r\n\r\n",
        b"POST /auth/token HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03tellmenot\r\n\r\n",
    ],
)
async def test_malformed_http_is_rejected_without_an_echo(
    node: Node, request_bytes: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    answer = await raw(node, request_bytes)
    assert answer.startswith((b"HTTP/1.1 4", b"HTTP/1.0 4"))
    assert b"http.malformed" in answer
    assert b"tellmenot" not in answer
    assert "tellmenot" not in caplog.text
    assert (await node.get("/healthz")).status == 200


async def test_broken_chunked_body_times_out_like_any_other(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.api.server.bodies.BODY_S_MAX", 0.05)
    head = (
        b"POST /auth/token HTTP/1.1\r\nHost: x\r\n"
        b"Content-Type: application/x-www-form-urlencoded\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    for pieces in ((b"5\r\nhello\r\nzz\r\n",), (b"5\r\nhel", b"zzzz\r\n")):
        # The status is 408 if the parser finds the fault only after the request has started.
        assert (await raw(node, head, *pieces)).split()[1] in {b"400", b"408"}


async def test_endless_headers_time_out(solo: Solo, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "IDLE_S_MAX", 0.05)
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app) as runner:
        reader, writer = await connect(runner)
        for piece in (b"GET / HT", b"TP/1.1\r\n", b"Host: x\r\n"):
            writer.write(piece)
            await writer.drain()
        assert await asyncio.wait_for(reader.read(), TIMEOUT_S) == b""
        writer.close()


TOKEN_HEAD = (
    b"POST /auth/token HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\nExpect: 100-continue\r\n"
    b"Content-Type: application/x-www-form-urlencoded\r\n\r\n"
)


async def test_missing_body_times_out(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.api.server.bodies.BODY_S_MAX", 0.05)
    head = (
        b"POST /auth/token HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n"
        b"Content-Type: application/x-www-form-urlencoded\r\n\r\nab"
    )
    answer = await raw(node, head)
    assert answer.startswith(b"HTTP/1.1 408")


HEALTH = b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"


async def test_idle_connections_are_evicted_for_active_ones(solo: Solo) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app, connections_max=1) as runner:
        silent = [await connect(runner) for _ in range(5)]
        reader, writer = await connect(runner)
        writer.write(HEALTH)
        assert (await asyncio.wait_for(reader.readline(), TIMEOUT_S)).startswith(b"HTTP/1.1 200")
        for each, _ in silent[:4]:
            assert await asyncio.wait_for(each.read(), TIMEOUT_S) == b""
        for _, each in (*silent, (reader, writer)):
            each.close()


async def test_burst_of_infrequent_clients_gets_into_a_full_port(solo: Solo) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app, connections_max=64) as runner:
        streams = [await connect(runner) for _ in range(64)]
        streams[-1][1].write(HEALTH)
        await streams[-1][0].readline()
        address = ("127.0.0.1", int(runner.url.rpartition(":")[2]))
        # Connect synchronously, so that all of them are in the backlog together.
        arrived = [socket.create_connection(address, 5, (f"127.9.0.{n}", 0)) for n in range(1, 9)]
        streams += [await asyncio.open_connection(sock=each) for each in arrived]
        try:
            for reader, writer in streams[64:]:
                writer.write(HEALTH)
                assert (await reader.readline()).startswith(b"HTTP/1.1 200")
        finally:
            for _, each in streams:
                each.close()


async def test_connections_with_an_unfinished_handshake_are_closed_for_new_ones(
    solo: Solo, tmp_path: Path
) -> None:
    files = certificate_for(tmp_path, "127.0.0.1")
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app, files, connections_max=1) as runner:
        silent = [await connect(runner) for _ in range(5)]
        context = ssl.create_default_context(cafile=str(files.certificate))
        async with (
            aiohttp.ClientSession() as session,
            session.get(runner.url + "/healthz", ssl=context) as response,
        ):
            assert response.status == 200
        for _, each in silent:
            each.close()


async def test_other_tasks_run_between_a_few_handshakes(
    solo: Solo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = certificate_for(tmp_path, "127.0.0.1")
    app = make_app(solo, development=False, clock=solo.clock)
    loop, wake, turns = asyncio.get_running_loop(), connection_limits._wake, [0]

    def counting(turn: asyncio.Future[None]) -> None:
        if inspect.stack(0)[1].function == "_next_handshakes":
            turns[-1] += 1
            loop.call_soon(turns.append, 0)
        wake(turn)

    monkeypatch.setattr(connection_limits, "_wake", counting)
    async with open_port(app, files) as runner:
        writers = [(await connect(runner))[1] for _ in range(8)]
        for each in writers:
            each.write(b"\x16")  # The first byte of a handshake.
        await async_until(lambda: sum(turns) == len(writers))
        for each in writers:
            each.close()
    assert max(turns) == 2


async def test_slow_body_does_not_block_other_clients(solo: Solo) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app, connections_max=1) as runner:
        slow, writer = await connect(runner)
        writer.write(TOKEN_HEAD + b"ab")
        assert await asyncio.wait_for(slow.readline(), TIMEOUT_S) == b"HTTP/1.1 100 Continue\r\n"
        reader, other = await connect(runner)
        other.write(HEALTH)
        assert (await asyncio.wait_for(reader.readline(), TIMEOUT_S)).startswith(b"HTTP/1.1 200")
        assert (await asyncio.wait_for(slow.read(), TIMEOUT_S)).strip() == b""
        for each in (writer, other):
            each.close()


async def test_anonymous_clients_cannot_evict_authenticated_ones(node: Node) -> None:
    node.solo.registry = CollectorRegistry()
    app = make_app(node.solo, development=True, clock=node.clock)
    async with open_port(app, connections_max=4) as runner:
        there = replace(node, runner=runner, tokens={})
        assert (await there.get("/v1/members", node.cast.clinician)).status == 200
        silent = [await connect(runner) for _ in range(20)]
        connections = node.session.connector._conns  # type: ignore[union-attr]
        before = {each for pool in connections.values() for each, _ in pool}
        assert (await there.get("/v1/members", node.cast.clinician)).status == 200
        assert {each for pool in connections.values() for each, _ in pool} == before
        for _, each in silent:
            each.close()


async def test_a_burst_of_requests_loses_no_connection(node: Node) -> None:
    node.solo.registry = CollectorRegistry()
    app = make_app(node.solo, development=True, clock=node.clock)
    async with open_port(app, connections_max=16) as runner:
        token = await replace(node, runner=runner, tokens={}).token(node.cast.clinician)
        head = f"Host: x\r\nAuthorization: Bearer {token}\r\nContent-Length: 2\r\n"
        request = (
            f"POST /v1/transactions HTTP/1.1\r\n{head}Content-Type: application/json\r\n\r\n{{"
        )
        streams = [await connect(runner) for _ in range(14)]
        try:
            for _, writer in streams:
                writer.write(request.encode())
            answers = [asyncio.create_task(reader.readline()) for reader, _ in streams]
            await async_until(lambda: sum(answer.done() for answer in answers) >= 10)
            for _, writer in streams:
                writer.write(b"}")
            statuses = sorted(line[9:12] for line in await asyncio.gather(*answers))
            assert statuses == [b"400"] * 4 + [b"429"] * 10
        finally:
            for _, writer in streams:
                writer.close()


async def connect(runner: Runner) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, port = runner.url.partition("://")[2].split(":")
    return await asyncio.open_connection(host, int(port))


async def test_requests_of_one_client_are_bounded(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatch, "CALLER_REQUESTS_MAX", 2)
    first, second, third = (
        node.transactions.enroll(node.transactions.newcomer()) for _ in range(3)
    )
    await node.token(node.cast.clinician)
    async with asyncio.TaskGroup() as tasks:
        waiting = [
            tasks.create_task(node.submit(each.raw, query="?wait=committed"))
            for each in (first, second)
        ]
        while not (node.solo.pending(first.id) and node.solo.pending(second.id)):  # noqa: ASYNC110
            await asyncio.sleep(0)  # Lets both requests run.
        failure_of = await node.submit(third.raw)
        assert (failure_of.status, failure_of.code) == (429, "http.too_many_requests")
        assert (await node.get("/v1/members", node.cast.device)).status == 200
        node.solo.commit()
    assert [each.result().status for each in waiting] == [200, 200]
    assert (await node.submit(third.raw)).status == 202


async def test_a_waiting_request_cannot_outlast_a_clean_stop(node: Node) -> None:
    request_s = 2 * node.runner._web_runner._shutdown_timeout  # aiohttp waits twice.
    assert DRAIN_S + request_s < STOP_S


async def test_cleanup_is_idempotent(node: Node) -> None:
    await node.runner.cleanup()
    await node.runner.cleanup()
    with pytest.raises(aiohttp.ClientError):
        await node.get("/healthz")


@pytest.mark.parametrize(
    ("trusted", "header", "is_answered"),
    [
        ("127.0.0.1", PROXY_HEADER, True),
        ("127.0.0.1", b"", True),
        ("127.0.0.2", PROXY_HEADER, False),
    ],
)
async def test_only_a_trusted_proxy_may_use_the_proxy_protocol(
    solo: Solo, tmp_path: Path, trusted: str, header: bytes, *, is_answered: bool
) -> None:
    files = certificate_for(tmp_path, "127.0.0.1")
    context = ssl.create_default_context(cafile=files.certificate)
    runner = await serve(
        make_app(solo, development=False, clock=solo.clock, trusted_proxies=[trusted]),
        "127.0.0.1:0",
        files,
    )
    serving = asyncio.create_task(runner.run())
    reader, writer = await asyncio.open_connection("127.0.0.1", runner.url.rpartition(":")[2])
    try:
        writer.write(header)
        await writer.start_tls(context, server_hostname="127.0.0.1")
        writer.write(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        answer = await reader.readline()
    except OSError:
        answer = b""
    finally:
        writer.transport.abort()
        await runner.cleanup()
        await serving
    assert (b" 200 " in answer) == is_answered
    assert runner._limiter._recent.of("192.0.2.1") == (bool(header) and is_answered)


async def test_many_idle_one_time_clients_do_not_lock_others_out(solo: Solo) -> None:
    app = make_app(solo, development=False, clock=solo.clock)
    runner = await serve(app, "127.0.0.1:0", None, connections_max=2)
    serving = asyncio.create_task(runner.run())
    port, writers = runner.url.rpartition(":")[2], []
    try:
        # The last one has connected more often than the idle ones.
        for party in (1, 2, 3, 4, 5, 1):
            source = (f"127.9.0.{party}", 0)
            reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=source)
            writers.append(writer)
            writer.write(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
            assert b" 200 " in await reader.readline()
    finally:
        for writer in writers:
            writer.transport.abort()
        await runner.cleanup()
        await serving


@pytest.mark.guarantee("P1", "C9")
async def test_requires_tls_1_3(solo: Solo, tmp_path: Path) -> None:
    files = certificate_for(tmp_path, "127.0.0.1")
    context = ssl.create_default_context(cafile=files.certificate)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    app = make_app(solo, development=False, clock=solo.clock)
    async with open_port(app, files) as runner, aiohttp.ClientSession() as session:
        with pytest.raises(aiohttp.ClientConnectorError):
            await session.get(runner.url + "/healthz", ssl=context)


async def test_drops_a_client_that_does_not_read_its_responses(
    solo: Solo, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "CHUNK_S_MAX", 0.2)
    ended = asyncio.Event()

    async def endless(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        try:
            while True:
                await response.write(bytes(1 << 16))
        finally:
            ended.set()

    app = make_app(solo, development=False, clock=solo.clock)
    app.router.add_get("/endless", endless)
    async with open_port(app) as runner, asyncio.timeout(TIMEOUT_S):
        with socket.create_connection(("127.0.0.1", int(runner.url.rpartition(":")[2]))) as client:
            client.sendall(b"GET /endless HTTP/1.1\r\nHost: localhost\r\n\r\n")
            await ended.wait()


def test_the_kernel_keeps_little_output_for_a_client_that_does_not_read() -> None:
    with listener.open_port("127.0.0.1", 0) as port, socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        client.connect(port.getsockname())
        port.setblocking(True)
        with port.accept()[0] as accepted:
            assert accepted.send(bytes(8 << 20), socket.MSG_DONTWAIT) < 2 * UNSENT_BYTES_MAX
