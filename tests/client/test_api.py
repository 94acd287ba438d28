"""The client's retries, sign-in, error reporting, pagination and response validation."""

import asyncio
import socket
import traceback
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from unittest.mock import AsyncMock

import aiohttp
import pytest
from aiohttp import web

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.keys import SigningKey
from client import cosigning, endpoints, files
from client.api import AHEAD_MS_MAX, Client, connect
from client.builder import BuiltTransaction, TransactionBuilder
from client.crypto.category import Recipient
from client.crypto.sealing import Random
from client.errors import ApiError, Tampered
from client.transfers import PIECE_BYTES
from client.transport import RetryPolicy, Transport
from client.wallets.wallet import new_wallet
from client.writing import organization_recipient
from ledger.ids import organization_owner
from tests.client.harness import (
    VALID_UNTIL_MS,
    Consortium,
    Interruption,
    Ledger,
    Node,
    problem,
)
from tests.support.waiting import TIMEOUT_S

QUICK = RetryPolicy(deadline_s=8.0, attempt_s=8.0, backoff_base_s=0.0, backoff_s_max=0.0)
ONCE = RetryPolicy(deadline_s=5.0, attempt_s=5.0, backoff_base_s=60.0, backoff_s_max=60.0)
"""A policy that allows only one attempt, because the first backoff would exceed the deadline."""


@pytest.fixture
async def node(ledger: Ledger) -> AsyncIterator[Node]:
    node = Node(ledger)
    async with node.serving():
        yield node


@pytest.fixture
def identity(consortium: Consortium) -> tuple[bytes, SigningKey]:
    wallet = consortium.wallets["hospital-a"]
    return wallet.principal, wallet.signing_key


@pytest.fixture
async def api(node: Node, identity: tuple[bytes, SigningKey]) -> AsyncIterator[Client]:
    async with connect(node.base, identity, QUICK) as api:
        yield api


@pytest.fixture
def built(consortium: Consortium, rng: Random) -> BuiltTransaction:
    builder = TransactionBuilder(consortium.network, consortium.wallets["hospital-a"], rng)
    owner = organization_owner("hospital-a")
    key = builder.open_category(owner, (_recipient(consortium),))
    builder.put(b"content", key)
    return builder.sign(VALID_UNTIL_MS)


def _recipient(consortium: Consortium) -> Recipient:
    return organization_recipient(consortium.members[0])


def answering(status: int, code: str = "node.busy", **headers: str) -> Interruption:
    return lambda request: problem(status, code, **headers)


def hang_up(request: web.Request) -> None:
    """Closes the connection without responding."""
    assert request.transport is not None
    request.transport.abort()


def commit_and_hang_up(node: Node) -> Interruption:
    """Commits the transaction, then closes the connection without responding."""

    def interrupt(request: web.Request) -> None:
        node._submit(node.bodies[-1])
        hang_up(request)

    return interrupt


async def failure_of(awaited: object) -> ApiError:
    with pytest.raises(ApiError) as caught:
        await awaited  # type: ignore[misc]
    return caught.value


def posts(node: Node) -> int:
    return sum(each.startswith("POST /v1/transactions") for each in node.requests)


async def test_submits_transaction_with_its_attachments(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    submitted = await api.submit(built.raw, built.attachments)
    assert (submitted.id, submitted.status, submitted.height) == (built.id, "committed", 1)
    assert submitted.result is not None
    assert submitted.result.ok
    assert submitted.receipt == b"receipt"
    assert len(node.ledger.attachments) == 2
    assert node.requests == ["POST /auth/token", "POST /v1/transactions?wait=committed"]


async def test_uploads_large_attachments_first(
    node: Node, identity: tuple[bytes, SigningKey], built: BuiltTransaction
) -> None:
    async with connect(node.base, identity, QUICK, inline_bytes_max=100) as api:
        assert (await api.submit(built.raw, built.attachments)).status == "committed"
    uploads = [each for each in node.requests if each.startswith("PUT ")]
    assert uploads == [f"PUT /v1/attachments/{each.hex()}" for each in built.hashes]


async def test_uploads_attachments_first_if_the_inline_limit_was_lowered(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    node.interruptions.append(answering(400, "transaction.attachments_too_large"))
    assert (await api.submit(built.raw, built.attachments)).status == "committed"
    assert len([each for each in node.requests if each.startswith("PUT ")]) == len(
        built.attachments
    )


@pytest.mark.parametrize("status", [429, 502, 503, 504])
async def test_retries_when_the_node_is_busy(
    api: Client, node: Node, built: BuiltTransaction, status: int
) -> None:
    node.interruptions += [answering(status), answering(status)]
    assert (await api.submit(built.raw, built.attachments)).status == "committed"
    sent = [body for body, line in zip(node.bodies, node.requests, strict=True) if "/v1/" in line]
    assert posts(node) == 3
    assert len(set(sent)) == 1


async def test_lost_response_does_not_submit_twice(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    node.interruptions.append(commit_and_hang_up(node))
    submitted = await api.submit(built.raw, built.attachments)
    assert submitted.status == "committed"
    assert posts(node) == 2
    assert len(node.ledger.committed) == 1


async def test_checks_status_when_a_retry_fails_after_a_lost_response(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    """The node may call the transaction expired or repeated although the first attempt committed
    it."""
    node.interruptions += [commit_and_hang_up(node), answering(400, "transaction.expired")]
    submitted = await api.submit(built.raw, built.attachments)
    assert (submitted.status, submitted.receipt) == ("committed", b"receipt")


async def test_raises_the_error_if_nothing_was_committed(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    node.interruptions += [answering(503), answering(400, "transaction.expired")]
    error = await failure_of(api.submit(built.raw, built.attachments))
    assert error.code == "transaction.expired"


async def test_already_committed_transaction_is_not_an_error(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    await api.submit(built.raw, built.attachments)
    node.interruptions.append(answering(409, "transaction.committed"))
    assert (await api.submit(built.raw, built.attachments)).status == "committed"


async def test_error_has_the_nodes_message_and_is_not_retried(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    node.interruptions.append(answering(422, "record.exists"))
    error = await failure_of(api.submit(built.raw, built.attachments))
    assert (error.code, error.cause, error.fix, error.field, error.status) == (
        "record.exists",
        "the cause",
        "the fix",
        "body",
        422,
    )
    assert posts(node) == 1


async def test_stops_retrying_at_the_deadline(
    node: Node, identity: tuple[bytes, SigningKey], built: BuiltTransaction
) -> None:
    node.interruptions += [answering(503, "node.no_quorum")] * 1_000
    retry_policy = RetryPolicy(deadline_s=1.5, attempt_s=1.5, backoff_base_s=0.2, backoff_s_max=0.2)
    async with connect(node.base, identity, retry_policy) as api:
        error = await failure_of(api.submit(built.raw, built.attachments))
    assert (error.code, error.status) == ("node.no_quorum", 503)
    assert 1 < error.attempts < 60


async def test_outlasts_the_deadline_while_the_node_replicates(
    node: Node, identity: tuple[bytes, SigningKey], built: BuiltTransaction
) -> None:
    node.interruptions += [answering(504, "transaction.replicating")] * 30
    policy = RetryPolicy(deadline_s=1.5, backoff_base_s=0.15, backoff_s_max=0.15)
    async with connect(node.base, identity, policy) as api:
        assert (await api.submit(built.raw, built.attachments)).status == "committed"


async def test_timeout_reports_the_previous_error(
    node: Node, identity: tuple[bytes, SigningKey]
) -> None:
    """The deadline cuts off the last attempt; the earlier "no quorum" error is more useful."""
    silent = asyncio.Event()
    node.interruptions.append(answering(503, "node.no_quorum"))
    node.silence = silent
    retry_policy = RetryPolicy(deadline_s=1.0, attempt_s=5.0, backoff_base_s=0.0, backoff_s_max=0.0)
    async with connect(node.base, identity, retry_policy) as api:
        error = await failure_of(api.members())
    silent.set()
    assert (error.code, error.attempts) == ("node.no_quorum", 2)


async def test_gives_up_if_retry_after_exceeds_the_deadline(
    node: Node, identity: tuple[bytes, SigningKey]
) -> None:
    node.interruptions.append(answering(503, **{"Retry-After": "9"}))
    async with connect(node.base, identity, QUICK) as api:
        error = await failure_of(api.members())
    assert error.attempts == 1


async def test_distinguishes_unreachable_from_unresponsive_node(unused_port: int) -> None:
    async with connect(f"http://127.0.0.1:{unused_port}", None, ONCE) as api:
        assert (await failure_of(api.members())).code == "api.unreachable"

    with socket.create_server(("127.0.0.1", 0)) as silent:  # The kernel accepts connections.
        base = f"http://127.0.0.1:{silent.getsockname()[1]}"
        async with connect(base, None, replace(ONCE, attempt_s=0.1)) as api:
            assert (await failure_of(api.members())).code == "api.timeout"


@pytest.fixture
async def unused_port() -> int:
    server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0)
    port: int = server.sockets[0].getsockname()[1]
    server.close()
    await server.wait_closed()
    return port


async def test_one_token_serves_many_requests(api: Client, node: Node) -> None:
    await asyncio.gather(*(api.members() for _ in range(5)))
    assert node.requests.count("POST /auth/token") == 1


async def test_a_token_is_renewed_before_it_expires(
    node: Node, identity: tuple[bytes, SigningKey]
) -> None:
    async with aiohttp.ClientSession() as session:
        node.now_s, node.token_life_s = 1_000_000, 300

        def now_s() -> float:
            assert node.now_s is not None
            return node.now_s

        api = Client(Transport(node.base, session, identity, QUICK, now_s=now_s))
        await api.members()
        node.now_s += 289
        await api.members()
        assert node.requests.count("POST /auth/token") == 1
        node.now_s += 1
        await api.members()
    assert node.requests.count("POST /auth/token") == 2


async def test_replaces_a_forgotten_token_once(api: Client, node: Node) -> None:
    await api.members()
    node.tokens.clear()
    await api.members()
    assert node.requests.count("POST /auth/token") == 2
    node.interruptions += [answering(401, "auth.ended")] * 2
    assert (await failure_of(api.members())).code == "auth.ended"


async def test_an_unknown_principal_gets_no_token(node: Node, rng: Random) -> None:
    outsider = new_wallet("clinician", "hospital-a", rng)
    async with connect(node.base, (outsider.principal, outsider.signing_key), QUICK) as api:
        error = await failure_of(api.members())
    assert (error.code, error.status) == ("auth.not_verified", 401)


@pytest.mark.parametrize(
    "url",
    [
        "",
        "127.0.0.1:80",
        "ftp://127.0.0.1",
        "http://node.example",
        "http://127.0.0.1.example",
        "https://",
        "https://user:secret@node.example",
        "https://node.example/?a=b",
        "http://[::1",
        "http://127.0.0.1:99999",
    ],
)
async def test_requires_tls_for_remote_nodes(url: str) -> None:
    with pytest.raises(ApiError) as caught:
        async with connect(url):
            pass
    assert caught.value.code == "api.url"
    assert "secret" not in "".join(traceback.format_exception(caught.value))


async def test_accepts_loopback_and_tls_addresses() -> None:
    for url in ("http://localhost:1/", "http://[::1]:1", "https://node.example/base/"):
        async with connect(url):
            pass


async def test_detects_attachment_with_wrong_hash(api: Client, node: Node) -> None:
    digest = await api.put_attachment(b"ciphertext", bytes(16))
    assert await api.attachment(digest) == b"ciphertext"
    node.ledger.attachments[digest] = b"other bytes"
    with pytest.raises(Tampered):
        await api.attachment(digest)
    with pytest.raises(Tampered):
        [piece async for piece in api.attachment_chunks(digest)]
    assert (await failure_of(api.attachment(bytes(32)))).code == "attachment.unknown"


async def test_large_attachments_are_streamed_both_ways(
    api: Client, node: Node, tmp_path: Path, rng: Random
) -> None:
    raw = rng(1_000_000)
    path = tmp_path / "image"
    path.write_bytes(raw)
    node.interruptions += [answering(503)]
    await api.put_attachment_file(path, sha256(raw).digest())
    pieces = [piece async for piece in api.attachment_chunks(sha256(raw).digest())]
    assert b"".join(pieces) == raw
    assert len(pieces) > 1


async def test_a_redirect_is_not_followed(api: Client, node: Node) -> None:
    def elsewhere(request: web.Request) -> web.StreamResponse:
        return web.Response(status=307, headers={"Location": f"{node.base}/v1/other"})

    node.interruptions.append(elsewhere)
    assert (await failure_of(api.members())).status == 307
    assert not any("other" in each for each in node.requests)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"<html>",
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b'{"members": 7}',
        b'{"members": [{"id": "A"}]}',
        b'{"other": []}',
    ],
)
async def test_malformed_response_raises_api_error(api: Client, node: Node, body: bytes) -> None:
    node.interruptions.append(lambda request: web.Response(body=body))
    assert (await failure_of(api.members())).code == "api.unusable"


async def test_response_that_is_not_http_raises_api_error(api: Client, node: Node) -> None:
    def other_protocol(request: web.Request) -> web.Response:
        assert request.transport is not None
        request.transport.write(b"SSH-2.0-OpenSSH\r\n\r\n")
        return web.Response()

    node.interruptions.append(other_protocol)
    assert (await failure_of(api.members())).code == "api.unusable"


async def test_aborts_oversize_response(
    api: Client, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("client.transport.RESPONSE_BYTES_MAX", 1_000)
    node.interruptions.append(lambda request: web.Response(body=b" " * 1_001))
    assert (await failure_of(api.members())).code == "api.unusable"


async def test_download_is_bounded(api: Client) -> None:
    digest = await api.put_attachment(b"content", bytes(16))
    assert await api.attachment(digest, 7) == b"content"
    with pytest.raises(InvalidMessage, match=r"attachment\.too_large"):
        await api.attachment(digest, 6)


@pytest.mark.slow
async def test_download_starts_over_and_outlasts_the_deadline_while_it_progresses() -> None:
    content, counts = bytes(12 * PIECE_BYTES), [1, 12]

    async def send(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(content))
        for _ in range(counts.pop(0)):
            await asyncio.sleep(0.2)
            writer.write(bytes(PIECE_BYTES))
        writer.close()

    async with await asyncio.start_server(send, "127.0.0.1", 0) as server:
        base = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with connect(base, None, replace(QUICK, deadline_s=2)) as api:
            assert await api.attachment(sha256(content).digest()) == content


@pytest.mark.parametrize("body", [b"", b"[]", b'{"code": 7, "detail": ["x"]}', b"\xff" * 70_000])
async def test_error_without_details_keeps_its_status(api: Client, node: Node, body: bytes) -> None:
    node.interruptions.append(lambda request: web.Response(status=400, body=body))
    error = await failure_of(api.members())
    assert (error.code, error.status) == ("http.400", 400)


async def test_error_text_is_shortened_and_printable(api: Client, node: Node) -> None:
    words = {"code": "c", "detail": "\x1b[2J" + "d" * 10_000}
    node.interruptions.append(lambda request: web.json_response(words, status=400))
    error = await failure_of(api.members())
    assert "\x1b" not in error.cause
    assert len(error.cause) < 600


async def test_items_follows_all_pages(
    api: Client, node: Node, built: BuiltTransaction, consortium: Consortium, rng: Random
) -> None:
    await api.submit(built.raw, built.attachments)
    node.page_max = 2
    builder = TransactionBuilder(consortium.network, consortium.wallets["hospital-a"], rng)
    owner = organization_owner("hospital-a")
    key = builder.open_category(owner, (_recipient(consortium),))
    ids = {builder.put(b"content", key) for _ in range(6)}
    more = builder.sign(VALID_UNTIL_MS)
    await api.submit(more.raw, more.attachments)
    listed = [each.id async for each in api.items(endpoints.RECORDS, owner)]
    assert len(listed) == 7
    assert ids < set(listed)
    assert [each async for each in api.items(endpoints.RECORDS, bytes(16))] == []


async def test_items_stops_if_the_cursor_does_not_advance(api: Client, node: Node) -> None:
    page = {"items": [], "next": "00" * 32}
    node.interruptions += [lambda request: web.json_response(page)] * 3
    with pytest.raises(ApiError):
        [each async for each in api.items(endpoints.RECORDS, bytes(16))]


async def test_members_and_principals_are_typed(
    api: Client, consortium: Consortium, identity: tuple[bytes, SigningKey]
) -> None:
    members = await api.members()
    assert [each.id for each in members] == ["hospital-a", "hospital-b", "wholesaler"]
    assert members[0].encryption_key == consortium.members[0].encryption_key
    entry = await api.principal(identity[0])
    assert entry.organization == "hospital-a"
    assert (await failure_of(api.principal(bytes(16)))).status == 404


async def test_errors_and_reprs_do_not_show_the_token(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    await api.members()
    token = next(iter(node.tokens))
    node.interruptions.append(answering(422, "record.exists"))
    error = await failure_of(api.submit(built.raw, built.attachments))
    shown = "".join(traceback.format_exception(error)) + repr(api._transport._token)
    assert token not in shown


@pytest.mark.parametrize(
    ("ahead_ms", "counts_from_ms"),
    [
        (-3_600_000, 0),
        (0, 0),
        (3_600_000, 3_600_000),
        (AHEAD_MS_MAX, AHEAD_MS_MAX),
        (AHEAD_MS_MAX + 1, AHEAD_MS_MAX),
    ],
)
async def test_validity_counts_from_chain_time_up_to_a_limit(
    api: Client, node: Node, ahead_ms: int, counts_from_ms: int
) -> None:
    node.ledger.tip_ms = VALID_UNTIL_MS + ahead_ms
    assert await api.signing_ms(VALID_UNTIL_MS) == VALID_UNTIL_MS + counts_from_ms


@pytest.mark.parametrize("claimed", ["1", -1, None, 1.5, True])
async def test_invalid_chain_time_raises_api_error(
    api: Client, node: Node, claimed: object
) -> None:
    node.ledger.tip_ms = claimed  # type: ignore[assignment]
    with pytest.raises(ApiError) as caught:
        await api.signing_ms(0)
    assert caught.value.code == "api.unusable"


async def test_ignores_fields_that_a_newer_node_adds(api: Client, node: Node) -> None:
    members = [to_document(each) | {"motto": "new"} for each in await api.members()]
    newer = {"members": members, "suspended": [], "validators": [], "quorum": 3}
    node.interruptions.append(lambda request: web.json_response(newer))
    assert await api.members() == await api.members()


CALLERS = 50


async def download(api: Client, digest: bytes) -> bytes:
    return b"".join([each async for each in api.attachment_chunks(digest)])


async def test_many_callers_share_one_renewal_of_a_forgotten_token(api: Client, node: Node) -> None:
    digest = await api.put_attachment(b"content", bytes(16))
    node.tokens.clear()
    calls = [api.attachment(digest) if n % 2 else download(api, digest) for n in range(CALLERS)]
    assert set(await asyncio.gather(*calls)) == {b"content"}
    assert node.requests.count("POST /auth/token") == 2


async def test_many_callers_continue_at_another_node_behind_the_same_address(
    api: Client, node: Node
) -> None:
    await api.members()
    node.tokens.clear()
    node.token_endpoint = f"{node.base}/auth/token/net/hospital-b"
    assert len(set(await asyncio.gather(*(api.members() for _ in range(CALLERS))))) == 1
    assert node.requests.count("POST /auth/token") == 2


async def test_many_callers_recover_from_a_restart(
    api: Client, node: Node, built: BuiltTransaction
) -> None:
    digest = await api.put_attachment(b"content", bytes(16))
    node.tokens.clear()
    node.interruptions += [hang_up] * CALLERS + [answering(503)] * CALLERS
    async with asyncio.TaskGroup() as tasks:
        callers = range(CALLERS // 2)
        downloads = [tasks.create_task(download(api, digest)) for _ in callers]
        submissions = [tasks.create_task(api.submit(built.raw, built.attachments)) for _ in callers]
    assert {each.result() for each in downloads} == {b"content"}
    assert {each.result().height for each in submissions} == {1}
    assert node.requests.count("POST /auth/token") == 2


async def test_caller_does_not_outwait_its_deadline_behind_another_sign_in(
    node: Node, identity: tuple[bytes, SigningKey]
) -> None:
    async with aiohttp.ClientSession() as session, asyncio.timeout(TIMEOUT_S):
        transport = Transport(node.base, session, identity, replace(ONCE, deadline_s=0.05))
        async with transport._signing_in:
            assert (await failure_of(Client(transport).members())).code == "api.timeout"


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"])
async def test_download_from_a_node_that_falls_silent_times_out(sent: bytes) -> None:
    closed = asyncio.Event()

    async def fall_silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(sent)
        await reader.read(-1)
        writer.close()
        closed.set()

    async with await asyncio.start_server(fall_silent, "127.0.0.1", 0) as server:
        base = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with (
            connect(base, None, replace(ONCE, deadline_s=0.5)) as api,
            asyncio.timeout(TIMEOUT_S),
        ):
            assert (await failure_of(download(api, bytes(32)))).code == "api.timeout"
            await closed.wait()


async def test_cosigning_ends_even_if_the_node_keeps_the_session_open(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cosigning, "STEP_S_MAX", 0.01)
    monkeypatch.setattr(cosigning.CosigningApi, "read", AsyncMock())
    remote = cosigning.CosigningApi(AsyncMock(), bytes(16))
    async with asyncio.timeout(TIMEOUT_S):
        assert (await failure_of(remote.wait_for(lambda _: None))).code == "api.timeout"


def test_wait_for_a_wallet_lock_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "LOCK_S_MAX", 0.01)
    path = tmp_path / "wallet"
    with ThreadPoolExecutor(1) as thread, files.locked(path):
        error = thread.submit(files.locked(path).__enter__).exception(TIMEOUT_S)
    assert isinstance(error, TimeoutError)
    assert "another medlock process" in str(error)
