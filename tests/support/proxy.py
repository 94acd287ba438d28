"""An HTTP proxy on loopback, which is the only way to reach the made-up host `HOST`."""

import select
import socket
import ssl
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.network.tls import authority

HOST = "outside.invalid"
CREDENTIALS = "ward\\medlock:canary:p@ss/%41"


class ProxyServer(ThreadingHTTPServer):
    """Serves the URLs that `publish` returns. It ends TLS itself, so plain servers will do."""

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self._folder = folder
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.status: int | None = 200
        """The answer to a request with `CREDENTIALS`. None closes the connection instead."""
        self.statuses: list[int] = []
        """The answers to the next requests, before `status` applies again."""
        self.requests: list[str] = []
        self.ports: dict[str, int | None] = {}
        files = authority().issue(folder, HOST)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(files.certificate, files.key)

    def publish(self, url: str) -> str:
        """Returns the HTTPS URL on `HOST` that leads to the loopback `url`."""
        parts = urlsplit(url)
        self.ports[f"{HOST}:{parts.port}"] = parts.port
        return f"https://{HOST}:{parts.port}{parts.path}"

    def settings(self) -> dict[str, Any]:
        """Returns the fields of a `NodeConfig` that uses this proxy."""
        path = self._folder / "proxy-credentials"
        path.touch(mode=0o600)
        path.write_text(f"{CREDENTIALS}\n")
        return {"outgoing_proxy": self.url, "outgoing_proxy_credentials_file": path}


class _Tunnel(BaseHTTPRequestHandler):
    server: ProxyServer

    def do_CONNECT(self) -> None:
        self.server.requests.append(self.path)
        status = self.server.statuses.pop(0) if self.server.statuses else self.server.status
        if status is None:
            return
        expected = f"Basic {b64encode(CREDENTIALS.encode()).decode()}"
        if self.headers["Proxy-Authorization"] != expected:
            status = 407
        self.send_response_only(status)
        self.end_headers()
        if status == 200:
            with suppress(OSError):  # Either side may hang up.
                self._relay(self.server.ports[self.path])

    def _relay(self, port: int | None) -> None:
        with (
            self.server.tls.wrap_socket(self.connection, server_side=True) as client,
            socket.create_connection(("127.0.0.1", port)) as target,
        ):
            other = {client: target, target: client}
            while True:
                source = select.select(list(other), [], [])[0][0]
                chunk = source.recv(1 << 16)
                if not chunk:
                    return
                other[source].sendall(chunk)


@contextmanager
def proxy_server(folder: Path) -> Iterator[ProxyServer]:
    """Runs a proxy. Meanwhile, this process trusts `HOST` and looks up no name but localhost."""
    resolve = socket.getaddrinfo

    def resolve_locally(host: str, *arguments: Any, **options: Any) -> Any:
        if host not in {"127.0.0.1", "localhost"}:
            raise socket.gaierror(socket.EAI_NONAME, "the test resolves no such name")
        return resolve(host, *arguments, **options)

    with ProxyServer(folder) as server, pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", resolve_locally)
        patch.setenv("SSL_CERT_FILE", str(authority().root))
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
