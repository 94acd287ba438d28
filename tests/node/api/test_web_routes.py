"""How a node serves the files of the pages."""

from hashlib import sha256
from pathlib import Path

import pytest
from yarl import URL

from tests.node.api.conftest import Node
from web.libraries import STATIC


async def test_anybody_learns_which_network_it_is(node: Node) -> None:
    network = (await node.get("/v1/network")).document
    assert network["genesis_hash"] == node.solo.genesis.hash.hex()
    assert (network["member"], network["token_endpoint"]) == (node.solo.me, node.audience)


async def test_files_are_served_as_they_are_written(node: Node) -> None:
    assert (await node.get("/app")).body == (STATIC / "index.html").read_bytes()
    digests = (await node.get("/app/files.json")).document
    for path in filter(Path.is_file, STATIC.rglob("*")):
        name = path.relative_to(STATIC).as_posix()
        assert (await node.get(f"/app/{name}")).body == path.read_bytes()
        assert digests[name] == sha256(path.read_bytes()).hexdigest()


async def test_files_are_compressed_on_request_and_sent_once(node: Node) -> None:
    assert (await node.get("/app/app.js")).headers["Content-Encoding"] == "gzip"
    plain = await node.get("/app/app.js", headers={"Accept-Encoding": "identity"})
    assert "Content-Encoding" not in plain.headers
    for tag, status in ((f'W/"{sha256(plain.body).hexdigest()}"', 304), ('W/"older"', 200)):
        assert (await node.get("/app/app.js", headers={"If-None-Match": tag})).status == status


async def test_scripts_run_in_the_pages_only(node: Node) -> None:
    pages = (await node.get("/app/")).headers["Content-Security-Policy"]
    assert pages.startswith("default-src 'none'; script-src 'self' ")
    assert "'unsafe-" not in pages
    assert "script" not in (await node.get("/v1/network")).headers["Content-Security-Policy"]


@pytest.mark.parametrize("path", ["../files.py", "%2e%2e%2ffiles.py", "/etc/passwd", "lib", "%00"])
async def test_nothing_else_is_served(node: Node, path: str) -> None:
    async with node.session.get(URL(f"{node.runner.url}/app/{path}", encoded=True)) as response:
        assert response.status == 404
