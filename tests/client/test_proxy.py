"""Which requests use a proxy, and how the client and the commands follow `HTTPS_PROXY`."""

import os
import socket
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import aiohttp
import pytest
from aiohttp import test_utils, web
from yarl import URL

from client.api import Client, connect, http_session
from client.errors import ApiError
from client.proxy import DIRECT, Proxy, proxy_from_environment
from client.transport import RetryPolicy, Transport
from tests.network.harness import run
from tests.support import zygote
from tests.support.proxy import CREDENTIALS, HOST, ProxyServer, proxy_server

ONCE = RetryPolicy(deadline_s=30.0, backoff_base_s=90.0, backoff_s_max=90.0)


@pytest.fixture(autouse=True)
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


def with_credentials(url: str) -> str:
    user, _, password = CREDENTIALS.partition(":")
    return str(URL(url).with_user(user).with_password(password))


@pytest.fixture
def proxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProxyServer]:
    with proxy_server(tmp_path) as server:
        monkeypatch.setenv("HTTPS_PROXY", with_credentials(server.url))
        yield server


@pytest.fixture
async def node() -> AsyncIterator[str]:
    """The URL of a server that returns a request's headers, and hangs up at `/lost`."""

    async def echo(request: web.BaseRequest) -> web.Response:
        if request.path == "/lost":
            assert request.transport is not None
            request.transport.close()
        return web.json_response(dict(request.headers))

    async with test_utils.RawTestServer(echo) as server:
        yield str(server.make_url(""))


async def failure(url: str, policy: RetryPolicy | None = None, path: str = "/") -> ApiError:
    with pytest.raises(ApiError) as raised:
        async with connect(url, retry_policy=policy) as api:
            await api.get_json(path)
    assert "canary" not in f"{raised.value} {raised.value.fix}"
    return raised.value


@pytest.mark.parametrize(
    ("host", "exception", "is_served"),
    [
        ("a.example", "b.example", True),
        ("a.example", "*", False),
        ("A.example.", "a.EXAMPLE", False),
        ("s3.a.example", "a.example", False),
        ("s3.a.example", ".a.example", False),
        ("s3.a.example", "*.a.example", False),
        ("mega.example", "a.example", True),
        ("a.example.org", "a.example", True),
        ("a.example", "a.example:443", False),
        ("a.example:8443", "a.example:443", True),
        ("192.0.2.7", "192.0.2.0/24", False),
        ("192.0.2.7", "192.0.2.7:443", False),
        ("192.0.2.7", "192.0.2.8", True),
        ("[2001:db8::1]", "[2001:db8::1]", False),
        ("localhost:8443", "b.example", False),
        ("127.0.0.2", "b.example", False),
        ("[::1]", "b.example", False),
        ("[::ffff:127.0.0.1]", "b.example", False),
        ("localhost.example", "b.example", True),
    ],
)
def test_exceptions_and_loopback_go_direct(host: str, exception: str, *, is_served: bool) -> None:
    assert Proxy("http://proxy.example:3128", (exception,)).serves(f"https://{host}/") == is_served
    assert not DIRECT.serves(f"https://{host}/")


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, DIRECT),
        ({"HTTPS_PROXY": ""}, DIRECT),
        ({"HTTP_PROXY": "http://p.example:1"}, DIRECT),
        ({"HTTPS_PROXY": "p.example:1"}, Proxy("http://p.example:1")),
        ({"https_proxy": "https://u:p%40@p.example:1/"}, Proxy("https://p.example:1", (), "u:p@")),
        ({"HTTPS_PROXY": "socks5://p.example:1", "NO_PROXY": "b.example, a.example"}, DIRECT),
    ],
)
def test_variables_select_the_proxy(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], expected: Proxy
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert proxy_from_environment("https://a.example") == expected


@pytest.mark.parametrize("value", ["socks5://u:canary@p.example:1", "http://u:canary@p:x", "://"])
@pytest.mark.usefixtures("proxy")
async def test_unusable_variable_matters_only_where_it_applies(
    monkeypatch: pytest.MonkeyPatch, node: str, value: str
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", value)
    error = await failure(f"https://{HOST}", ONCE)
    assert (error.code, "HTTPS_PROXY" in str(error)) == ("api.proxy", True)
    async with connect(node) as api:
        assert await api.get_json("/")


async def test_client_uses_the_proxy_but_not_for_loopback_and_sends_no_other_password(
    proxy: ProxyServer, node: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "netrc").write_text("default login someone password canary\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    for url in (node, proxy.publish(node)):
        async with connect(url, retry_policy=ONCE) as api:
            headers = await api.get_json("/")
        assert not {"Authorization", "Proxy-Authorization"} & set(headers)
    assert proxy.requests == [headers["Host"]]
    assert (await failure(proxy.publish(node), ONCE, "/lost")).code == "api.connection_lost"


async def test_a_nodes_own_commands_go_direct(proxy: ProxyServer, node: str) -> None:
    pinned = aiohttp.Fingerprint(bytes(32))
    async with http_session() as session:
        api = Client(Transport(proxy.publish(node), session, None, ONCE, tls=pinned))
        with pytest.raises(ApiError, match=r"api\.unreachable"):
            await api.get_json("/")
    assert proxy.requests == []


@pytest.mark.parametrize("status", [403, 407, None])
async def test_refusal_names_the_proxy_and_is_not_retried(
    proxy: ProxyServer, node: str, status: int | None
) -> None:
    proxy.status = status
    error = await failure(proxy.publish(node), RetryPolicy(deadline_s=3.0))
    assert (error.code, error.attempts, proxy.url in str(error)) == ("api.proxy", 1, True)


@pytest.mark.slow
def test_command_names_the_proxy_that_refuses(proxy: ProxyServer) -> None:
    proxy.status = 403
    result = run([str(zygote.program()), "status", "--api", f"https://{HOST}"])
    assert f"the proxy {proxy.url} refused a connection to {HOST} with HTTP 403" in result.err
    assert "canary" not in result.err
    assert proxy.requests == [f"{HOST}:443"]


@pytest.mark.usefixtures("proxy")
async def test_stopped_proxy_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setenv("HTTPS_PROXY", with_credentials(url))
        error = await failure(f"https://{HOST}", ONCE)
    assert (error.code, url in str(error)) == ("api.proxy", True)


async def test_client_waits_for_a_node_that_the_proxy_cannot_reach_yet(
    proxy: ProxyServer, node: str
) -> None:
    proxy.statuses = [502, 503]
    async with connect(proxy.publish(node), retry_policy=RetryPolicy(deadline_s=10.0)) as api:
        assert await api.get_json("/")
    assert len(proxy.requests) == 3
