"""Serving the web app's files."""

from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from yarl import URL

from node.api.server.app import make_app
from tests.node.api.conftest import Node, open_port
from web.libraries import STATIC


async def test_network_information_is_public(node: Node) -> None:
    network = (await node.get("/v1/network")).document
    assert network["genesis_hash"] == node.solo.genesis.hash.hex()
    assert (network["member"], network["token_endpoint"]) == (node.solo.me, node.audience)


async def test_files_are_served_unchanged(node: Node) -> None:
    assert (await node.get("/app")).body == (STATIC / "index.html").read_bytes()
    digests = (await node.get("/app/files.json")).document
    for path in filter(Path.is_file, STATIC.rglob("*")):
        name = path.relative_to(STATIC).as_posix()
        assert (await node.get(f"/app/{name}")).body == path.read_bytes()
        assert digests[name] == sha256(path.read_bytes()).hexdigest()


async def test_files_are_compressed_on_request_and_cacheable(node: Node) -> None:
    assert (await node.get("/app/app.js")).headers["Content-Encoding"] == "gzip"
    plain = await node.get("/app/app.js", headers={"Accept-Encoding": "identity"})
    assert "Content-Encoding" not in plain.headers
    for tag, status in ((f'W/"{sha256(plain.body).hexdigest()}"', 304), ('W/"older"', 200)):
        assert (await node.get("/app/app.js", headers={"If-None-Match": tag})).status == status


async def test_only_the_web_app_may_run_scripts(node: Node) -> None:
    pages = (await node.get("/app/")).headers["Content-Security-Policy"]
    assert pages.startswith("default-src 'none'; script-src 'self' ")
    assert "'unsafe-" not in pages
    assert "script" not in (await node.get("/v1/network")).headers["Content-Security-Policy"]


@pytest.mark.parametrize("path", ["../files.py", "%2e%2e%2ffiles.py", "/etc/passwd", "lib", "%00"])
async def test_other_paths_are_not_served(node: Node, path: str) -> None:
    async with node.session.get(URL(f"{node.runner.url}/app/{path}", encoded=True)) as response:
        assert response.status == 404


STRANGERS = (
    {"Host": "attacker.example"},  # DNS rebinding
    {"Host": "127.0.0.1.attacker.example:80"},
    {"Host": "attacker.example@127.0.0.1"},
    {"Origin": "https://app.example"},
    {"Sec-Fetch-Site": "cross-site"},
    {"Sec-Fetch-Site": "same-site"},  # another port of this machine
    {"Forwarded": "for=192.0.2.1"},
    {"X-Forwarded-For": "192.0.2.1"},
    {"X-Real-IP": "192.0.2.1"},
    {"Via": "1.1 proxy"},
)


@pytest.mark.guarantee("H11")
async def test_demo_keys_are_served_only_to_a_test_networks_own_page_on_this_machine(
    node: Node, tmp_path: Path
) -> None:
    file = tmp_path / "demo.json"

    async def statuses(*requests: dict[str, str], **settings: Any) -> set[int]:
        settings = {"development": True, "cors_origins": ["https://app.example"]} | settings
        app = make_app(replace(node.solo), clock=node.clock, demo_path=file, **settings)
        async with open_port(app) as runner:
            asking = replace(node, runner=runner)
            replies = [await asking.get("/app/demo.json", headers=each) for each in requests]
        for reply in replies:
            assert (b"secret" in reply.body) == (reply.status == 200)
            assert reply.headers["Cache-Control"] == "no-store"
        return {reply.status for reply in replies}

    assert await statuses({}) == {404}
    file.write_text('{"key": "secret"}')
    own = ({}, {"Sec-Fetch-Site": "same-origin"}, {"Host": "localhost:8000"}, {"Host": "[::1]"})
    assert await statuses(*own) == {200}
    assert await statuses(*own, development=False) == {404}
    assert await statuses(*STRANGERS) == {404}
    assert await statuses(*own, public_url="https://node.example") == {404}
    assert await statuses(*own, trusted_proxies=["127.0.0.1"]) == {404}


@pytest.mark.guarantee("H11")
async def test_demo_keys_are_not_served_to_another_machine(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "demo.json"
    file.write_text("{}")
    app = make_app(replace(node.solo), clock=node.clock, demo_path=file, development=True)
    async with open_port(app) as runner:
        for address, status in (("127.0.0.1", 200), ("192.0.2.1", 404), ("::1:80", 404)):
            monkeypatch.setattr(web.BaseRequest, "remote", address)
            assert (await replace(node, runner=runner).get("/app/demo.json")).status == status
