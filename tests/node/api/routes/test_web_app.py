"""Serving the web app's files."""

from hashlib import sha256
from pathlib import Path

import pytest
from yarl import URL

from tests.node.api.conftest import Node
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
