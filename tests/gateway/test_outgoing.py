"""Every outgoing client trusts what curl trusts, and names the cause of a failure."""

import asyncio
import json
import logging
import socket
import ssl
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
from aiohttp import test_utils, web

from chain.keys import SigningKey
from client.api import connect
from client.errors import ApiError
from client.outgoing import failure_cause
from client.proxy import DIRECT
from client.transport import RetryPolicy
from gateway.core.webhooks import Webhooks
from gateway.patients.webhook import PatientWebhook
from gateway.repository.subscriptions.stored import TERMS
from gateway.signin.oidc.provider import ProviderError, _fetch
from node.clock import SystemClock
from storage.errors import ObjectStoreProblem
from storage.objects import ObjectStore
from testnet.ports import free_ports
from tests.support.certificates import Authority
from tests.support.object_store import route

pytestmark = [pytest.mark.slow, pytest.mark.gate]


async def api_client(url):
    once = RetryPolicy(deadline_s=30.0, backoff_base_s=90.0, backoff_s_max=90.0)
    try:
        async with connect(url, retry_policy=once) as api:
            await api.get_json("/")
    except ApiError as error:
        return error.cause


async def subscription(url):
    webhooks = Webhooks(SystemClock(0), ["localhost"], TERMS)
    async with webhooks.opened():
        fault = await webhooks.post(b"caller", url, (), b"{}")
    return fault and fault.detail


async def patient_webhook(url):
    chain = SimpleNamespace(wallet=SimpleNamespace(signing_key=SigningKey(bytes(32))))
    return await PatientWebhook(chain, url)._post(b"{}")


async def identity_provider(url):
    try:
        await _fetch(DIRECT, dict, "the configuration", url)
    except ProviderError as error:
        return str(error)


async def object_store(url):
    with closing(ObjectStore(f"{url}/bucket", "access", "secret", "a node", route())) as objects:
        try:
            await asyncio.to_thread(objects.check)
        except ObjectStoreProblem as problem:
            # This server is no object store, so its refusal shows that the request has arrived.
            return None if "responded with" in problem.cause else problem.cause


CLIENTS = (api_client, subscription, patient_webhook, identity_provider, object_store)


async def try_all(urls):
    """Runs in a process of its own, which reads `SSL_CERT_FILE` as a node does."""
    return [await asyncio.gather(*(client(url) for client in CLIENTS)) for url in urls]


def plain_authority(folder):
    """Makes an authority and a certificate as guides do, so without key usages."""
    folder.mkdir()
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for command in (
        f"req -x509 {key} -subj /CN=hospital -keyout ca.key -out ca.pem",
        f"req {key} -subj /CN=node -addext subjectAltName=DNS:localhost -keyout api.key -out csr",
        "x509 -req -in csr -CA ca.pem -CAkey ca.key -copy_extensions copy -out api.pem",
    ):
        subprocess.run(["openssl", *command.split()], cwd=folder, check=True, capture_output=True)
    return folder


async def respond(request):
    if request.path.startswith("/bucket"):
        return web.Response(
            status=403,
            text="<Error><Code>AccessDenied</Code></Error>",
            content_type="application/xml",
        )
    return web.json_response({})


async def test_each_client_verifies_like_curl(tmp_path, monkeypatch):
    plain = plain_authority(tmp_path / "plain")
    known, unknown = Authority(tmp_path / "known"), Authority(tmp_path / "unknown")
    roots = tmp_path / "roots.pem"
    roots.write_bytes((plain / "ca.pem").read_bytes() + known.root.read_bytes())
    monkeypatch.setenv("SSL_CERT_FILE", str(roots))
    certificates = {
        "": lambda _: None,
        "unable to get local issuer": lambda folder: unknown.issue(folder, "localhost"),
        "has expired": lambda folder: known.issue(folder, "localhost", days=(-2, -1)),
        "Hostname mismatch": lambda folder: known.issue(folder, "other.example"),
    }
    servers = []
    for issue in certificates.values():
        issue(plain)  # The first keeps the plain authority's certificate.
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(plain / "api.pem", plain / "api.key")
        servers.append(test_utils.RawTestServer(respond))
        await servers[-1].start_server(ssl=context)
    ports = [*(server.port for server in servers), *free_ports(1)]
    try:
        command = [sys.executable, "-m", __name__, *(f"https://localhost:{port}" for port in ports)]
        output = await asyncio.to_thread(subprocess.check_output, command)
    finally:
        await asyncio.gather(*(server.close() for server in servers))
    trusted, *untrusted, refused = json.loads(output)
    assert trusted == [None] * len(CLIENTS)
    for reason, causes in zip(list(certificates)[1:], untrusted, strict=True):
        assert all("certificate" in cause and reason in cause for cause in causes), causes
    assert all("the connection was refused" in cause for cause in refused), refused


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (socket.gaierror(socket.EAI_NONAME, "secret"), "the host name is unknown"),
        (TimeoutError("secret"), "the connection timed out"),
        (ValueError("https://user:secret@host"), "the connection failed or was lost"),
    ],
)
def test_the_cause_is_found_under_a_librarys_error_and_quotes_nothing(error, cause):
    wrapper = OSError("secret")
    wrapper.__cause__ = error
    assert failure_cause(wrapper) == cause


async def test_the_log_has_the_cause_of_a_failed_delivery(caplog):
    webhooks = Webhooks(SystemClock(0), ["127.0.0.1"], TERMS)
    async with webhooks.opened():
        fault = await webhooks.post(b"caller", f"https://127.0.0.1:{free_ports(1)[0]}", (), b"")
    with caplog.at_level(logging.INFO):
        await webhooks.back_off(b"subscription", fault)
    assert "the connection was refused" in caplog.text


if __name__ == "__main__":
    print(json.dumps(asyncio.run(try_all(sys.argv[1:]))))  # noqa: T201
