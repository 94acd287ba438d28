"""A real S3 server for tests. Each process starts one SeaweedFS when it first needs one."""

import atexit
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import cache
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import pytest
import urllib3
from minio import Minio
from minio.error import MinioException

from client.outgoing import failure_cause, tls_context
from storage.objects import Route
from storage.packs import LARGE_BYTES_MIN
from testnet.ports import free_ports
from tests.support.waiting import TIMEOUT_S, until

ACCESS_KEY: Final = "MEDLOCKTESTACCESSKEY"
SECRET_KEY: Final = "secret-of-the-test-object-store"
NEEDS_SERVER: Final = [
    pytest.mark.long,
    pytest.mark.skipif(
        shutil.which("weed") is None,
        reason="weed is missing: micromamba install -c conda-forge seaweedfs",
    ),
]
_BUCKET: Final = "documents"


class Server:
    """A SeaweedFS server with its S3 API on `port`."""

    def __init__(self) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="medlock-seaweedfs-"))
        keys = {"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}
        identity = {"name": "test", "credentials": [keys], "actions": ["Admin", "Read", "Write"]}
        (self._folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        parts = ("s3", "master", "volume", "filer")
        names = [f"{part}.port{kind}" for part in parts for kind in ("", ".grpc")]
        ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.port, self._ports = ports["s3.port"], ports.values()
        options = [f"-{name}={port}" for name, port in ports.items()]
        options += ["-ip=127.0.0.1", "-dir=.", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
        options += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]
        options += ["-master.telemetry=false", "-master.peers=none"]
        log = self._folder / "log"
        environ = os.environ | {"WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"}
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                ["weed", "server", *options],
                cwd=self._folder,
                env=environ,
                stdout=output,
                stderr=output,
            )
        atexit.register(self._remove)
        http = urllib3.PoolManager(retries=False, timeout=TIMEOUT_S)
        self.admin = Minio(
            f"127.0.0.1:{self.port}", ACCESS_KEY, SECRET_KEY, secure=False, http_client=http
        )
        self._numbers = itertools.count()

        def accepts_objects() -> bool:
            assert self._process.poll() is None, log.read_text()
            with suppress(MinioException, urllib3.exceptions.HTTPError):
                if not self.admin.bucket_exists(_BUCKET):
                    self.admin.make_bucket(_BUCKET)
                for _ in range(2):  # The second write waits until the server has warmed up.
                    self.admin.put_object(_BUCKET, "probe", BytesIO(bytes(9_999)), 9_999)
                return True
            return False

        until(accepts_objects, f"SeaweedFS (see {log})")

    def new_prefix(self, *, own_bucket: bool = False, object_lock: bool = False) -> Prefix:
        """Returns an empty prefix. A test that changes the bucket's settings needs `own_bucket`."""
        name = f"test{next(self._numbers)}"
        if own_bucket:
            self.admin.make_bucket(name, object_lock=object_lock)
        return Prefix(self, name if own_bucket else _BUCKET, name)

    def _remove(self) -> None:
        self._process.kill()
        self._process.wait(TIMEOUT_S)
        shutil.rmtree(self._folder)
        for port in self._ports:
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink()


class Prefix:
    """A prefix as the object store's administrator sees it."""

    def __init__(self, server: Server, bucket: str, name: str) -> None:
        self._admin, self.bucket, self._name = server.admin, bucket, name
        self.path = f"/{bucket}/{name}"
        self.url = f"http://127.0.0.1:{server.port}{self.path}"

    def names(self) -> set[str]:
        listed = self._admin.list_objects(self.bucket, f"{self._name}/", recursive=True)
        return {entry.object_name.removeprefix(f"{self._name}/") for entry in listed}

    def hashes(self) -> set[bytes]:
        """Returns the hashes of the attachments that have an object."""
        return set(map(bytes.fromhex, self.names() - {"medlock-owner", "medlock-probe"}))

    def put(self, digest: bytes, raw: bytes) -> None:
        self._admin.put_object(self.bucket, f"{self._name}/{digest.hex()}", BytesIO(raw), len(raw))

    def delete(self, digest: bytes) -> None:
        self._admin.remove_object(self.bucket, f"{self._name}/{digest.hex()}")


class Relay(ThreadingHTTPServer):
    """Forwards requests to the server, and misbehaves as its `fault` says:

    - `stopped` closes each connection, and `silent` withholds responses until the fault changes.
    - `full` rejects uploads, and `keeping` confirms deletions without making them.
    - `altering` changes the content of attachments, and `dripping` sends it a byte at a time.
    - `garbage` responds with something other than XML, which contains the request's credentials.
    - `delaying` fails each upload of an attachment, and keeps it in `delayed` for later.
    - `overloaded` responds with 503 `SlowDown`.

    Its `dialect` changes what `If-Match` means in an upload:

    - `ceph` compares the header with the bare ETag, so a quoted one never matches.
    - `old minio` ignores the header if the object is missing.
    - `existing` only checks that the object exists, and `unconditional` checks nothing.
    - `unimplemented` responds with 501.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.fault = self.dialect = ""
        self.is_slowed: Callable[[str], bool] = lambda _: False
        """Selects single requests for a 503 `SlowDown`, by their path and query."""
        self.delayed: list[Callable[[], object]] = []
        self.withheld = 0
        """How many requests have met the fault `silent`."""
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def url_of(self, prefix: Prefix) -> str:
        return f"http://127.0.0.1:{self.server_port}{prefix.path}"

    def close(self) -> None:
        self.fault = ""
        self.shutdown()
        self.server_close()


class _Forwarder(BaseHTTPRequestHandler):
    server: Relay

    def forward(self) -> None:
        size = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size)
        if self.server.fault == "silent":
            self.server.withheld += 1
            until(lambda: self.server.fault != "silent")
        fault = self.server.fault
        if fault == "stopped" or len(body) < size:
            return
        status, kind, content = self._response(fault, body)
        is_content = status == 206 and not self.path.endswith("medlock-owner")
        if is_content and fault == "altering":
            content = bytes([content[0] ^ 1]) + content[1:]
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            while is_content and self.server.fault == "dripping":
                self.wfile.write(content[:1])
                content = content[1:]
                time.sleep(0.01)
            self.wfile.write(content)

    def _response(self, fault: str, body: bytes) -> tuple[int, str, bytes]:
        if fault == "garbage":
            return 502, "text/html", f"{self.path} {self.headers}".encode()
        if fault == "delaying" and len(body) >= LARGE_BYTES_MIN:
            self.server.delayed.append(lambda: self._response("", body))
            return 504, "text/plain", b""
        if fault == "overloaded" or self.server.is_slowed(self.path):
            return 503, "application/xml", b"<Error><Code>SlowDown</Code></Error>"
        if "If-Match" in self.headers and (status := self._apply_dialect()):
            return status, "text/plain", b""
        if status := {("full", "PUT"): 507, ("keeping", "DELETE"): 204}.get((fault, self.command)):
            return status, "text/plain", b""
        with closing(HTTPConnection("127.0.0.1", server().port, timeout=TIMEOUT_S)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            response = upstream.getresponse()
            return response.status, response.getheader("Content-Type", ""), response.read()

    def _apply_dialect(self) -> int | None:
        """Returns the status that refuses the upload, or leaves the header for the server."""
        dialect = self.server.dialect
        if dialect == "unimplemented":
            return 501
        if dialect == "ceph" and self.headers["If-Match"].startswith('"'):
            return 412
        bucket, _, name = urlsplit(self.path).path[1:].partition("/")
        exists = any(server().admin.list_objects(bucket, name))
        if dialect in {"unconditional", "existing" if exists else "old minio"}:
            del self.headers["If-Match"]
        return None

    do_GET = do_PUT = do_DELETE = forward  # noqa: N815 - names that http.server calls

    def log_message(self, *_: object) -> None:
        pass


def write_credentials(path: Path, secret_key: str = SECRET_KEY) -> Path:
    path.touch(0o600)
    path.write_text(f"{ACCESS_KEY}:{secret_key}\n")
    return path


@cache
def server() -> Server:
    return Server()


def route(*proxy: str) -> Route:
    return Route(tls_context(), failure_cause, *proxy)
