"""A node behind a reverse proxy with a different host name and port."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from testnet.ports import free_ports
from tests.network.gateways import Gateways
from tests.network.harness import Testnet, medlock
from tests.network.reconfigured import AT, reconfigured
from tests.support.randomness import random_bytes

pytestmark = [pytest.mark.network, pytest.mark.long]
HOP = frozenset(("connection", "host", "keep-alive", "transfer-encoding", "content-length"))


class ProxiedTestnet(Testnet):
    """The network as seen by a client that can reach it only through the proxy."""

    public = ""

    def base(self, name: str) -> str:
        return self.public


@asynccontextmanager
async def proxy(port: int, node: str) -> AsyncIterator[list[str]]:
    """Forwards a loopback port to `node` and rewrites `Host`, as proxies do by default. Yields a
    growing list of the requested paths."""
    requested: list[str] = []

    async def forward(request: web.Request) -> web.Response:
        requested.append(request.path)
        headers = {name: text for name, text in request.headers.items() if name.lower() not in HOP}
        headers["X-Forwarded-For"] = request.remote or ""
        url = node + request.raw_path
        body = await request.read()
        async with session.request(
            request.method, url, headers=headers, data=body or None, allow_redirects=False
        ) as response:
            kept = {
                name: text for name, text in response.headers.items() if name.lower() not in HOP
            }
            return web.Response(status=response.status, headers=kept, body=await response.read())

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", forward)
    runner = web.AppRunner(app)
    await runner.setup()
    async with aiohttp.ClientSession(auto_decompress=False) as session:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        try:
            yield requested
        finally:
            await runner.cleanup()


async def test_sign_in_and_links_work_behind_a_proxy(faulty_network: Testnet) -> None:
    (port,), node = free_ports(1), faulty_network.base(AT)
    outside = ProxiedTestnet(faulty_network.path)
    outside.public = f"http://localhost:{port}"
    lines = f'public_url = "{outside.public}"\ntrusted_proxies = ["127.0.0.1"]\n'
    with reconfigured(faulty_network, "api", lines) as directory:
        await faulty_network.wait_for_readiness(AT)
        async with proxy(port, node) as requested:
            gateways = Gateways(outside)
            await fhir_pages(gateways)
            await epcis_links(gateways)
            assert "/auth/token" in requested
            wallet, passphrase = (
                faulty_network.path / "wallets" / each for each in (f"{AT}.wallet", "passphrase")
            )
            command = ("status", "--json", "--api", outside.public, "--as", wallet)
            environ = {"MEDLOCK_PASSPHRASE_FILE": str(passphrase)}
            outcome = await asyncio.to_thread(medlock, *command, environ=environ)
            assert outcome.document["node"] == AT
        # On the node's machine, the command reads the public URL from the node's directory.
        assert medlock("status", "--json", "--dir", directory.path).document["node"] == AT
        rejected = medlock("status", "--api", node, "--as", wallet, environ=environ, exit_code=2)
        assert "api.public_url" in rejected.err


async def fhir_pages(gateways: Gateways) -> None:
    """Checks the links in a search for three patients with one result per page."""
    made = set()
    for _ in range(3):
        family = random_bytes(8).hex()
        resource = {"resourceType": "Patient", "name": [{"family": family}]}
        made.add((await gateways.create(AT, resource)).hex())
    found: set[str] = set()
    link: str | None = "/Patient?_count=1"
    while link is not None:
        reply = await gateways.get(AT, link)
        assert reply.status == 200, reply.body
        page = reply.document
        matches = [entry for entry in page["entry"] if entry["search"]["mode"] == "match"]
        urls = [each["url"] for each in page["link"]] + [match["fullUrl"] for match in matches]
        assert all(each.startswith(gateways.network.base(AT)) for each in urls), urls
        found |= {match["resource"]["id"] for match in matches}
        link = next((each["url"] for each in page["link"] if each["relation"] == "next"), None)
    assert made <= found


async def epcis_links(gateways: Gateways) -> None:
    """Checks that a new named query is found at its `Location` header."""
    base = gateways.network.base(AT)
    name = random_bytes(4).hex()
    body = json.dumps({"name": name, "query": {"eventType": ["ObjectEvent"]}}).encode()
    headers = {"Content-Type": "application/json"}
    made = await gateways.request(AT, "POST", f"{base}/epcis/queries", data=body, headers=headers)
    assert made.status == 201, made.body
    assert made.headers["Location"].startswith(base)
    assert (await gateways.get(AT, made.headers["Location"])).document["name"] == name
