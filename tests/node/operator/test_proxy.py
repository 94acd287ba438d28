"""The [outgoing] settings, and the object store's use of them."""

import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from node.blocks.objects import connect
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import InvalidSetting
from node.operator.proxy import outgoing_proxy
from storage.errors import ObjectStoreProblem
from tests.network.harness import NODES, Testnet
from tests.support.object_store import write_credentials
from tests.support.proxy import HOST, proxy_server


@pytest.mark.parametrize(
    ("settings", "credentials", "cause"),
    [
        ({"outgoing_proxy": None}, "user:canary", "no proxy"),
        ({"outgoing_proxy": "http://proxy.example:99999"}, "user:canary", "host or port"),
        ({"outgoing_proxy": "http://[proxy:3128"}, "user:canary", "host or port"),
        ({"outgoing_proxy_exceptions": ("https://a.example",)}, "user:canary", "invalid entry"),
        ({"outgoing_proxy_exceptions": ("10.*",)}, "user:canary", "invalid entry"),
        ({}, "canary", "malformed"),
        ({}, "user:canary\nuser:other", "malformed"),
    ],
)
def test_unusable_settings_are_refused(
    tmp_path: Path, settings: dict[str, Any], credentials: str, cause: str
) -> None:
    path = tmp_path / "credentials"
    path.touch(mode=0o600)
    path.write_text(credentials)
    config = NodeConfig(outgoing_proxy="http://p.example:1", outgoing_proxy_credentials_file=path)
    with pytest.raises(InvalidSetting, match=cause) as raised:
        outgoing_proxy(replace(config, **settings))
    assert "canary" not in str(raised.value)


class _Denying(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = b"<Error><Code>AccessDenied</Code></Error>"
        self.send_response_only(403)
        self.send_header("Content-Type", "application/xml")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def bucket() -> Iterator[str]:
    """The URL of a bucket whose store denies everything, which shows that it was reached."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Denying) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/documents"
        server.shutdown()


def test_object_store_follows_the_settings(tmp_path: Path, bucket: str) -> None:
    network = Testnet(tmp_path / "testnet", NODES[:1])
    network.make()

    def problem(url: str, **settings: Any) -> str:
        path = write_credentials(tmp_path / "s3")
        config = NodeConfig(storage_objects=url, storage_objects_credentials_file=path, **settings)
        objects = connect(Directory(network.path / NODES[0]), config, NODES[0])
        assert objects is not None
        with closing(objects), pytest.raises(ObjectStoreProblem) as raised:
            objects.check()
        return raised.value.cause

    with proxy_server(tmp_path) as proxy:
        outside, settings = proxy.publish(bucket), proxy.settings()
        assert "AccessDenied" in problem(bucket, **settings)
        assert "failed" in problem(outside, **settings, outgoing_proxy_exceptions=(HOST,))
        assert proxy.requests == []
        assert "AccessDenied" in problem(outside, **settings)
        refusal = problem(outside, outgoing_proxy=proxy.url)
        assert (proxy.url in refusal, "407" in refusal) == (True, True)
        proxy.status = None
        assert proxy.url in problem(outside, **settings)
