"""The HTTP listener, which requires TLS except on loopback and limits headers and idle time."""

import asyncio
import datetime as dt
import functools
import logging
import socket as sockets
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from client.transfers import TCP_NOTSENT_LOWAT
from node.api.server.connection_limits import ConnectionLimiter, Slot
from node.api.server.dispatch import API
from node.api.server.limits import (
    CHUNK_S_MAX,
    CONNECTIONS_MAX,
    HEADER_LINE_BYTES_MAX,
    HEADER_LINES_MAX,
    IDLE_S_MAX,
    READ_BUFFER_BYTES,
    REQUEST_LINE_BYTES_MAX,
    SHUTDOWN_S_MAX,
    UNSENT_BYTES_MAX,
)
from node.api.server.problems import Problem
from node.operator.errors import InvalidSetting, TlsRequired, listen_error

_LOOPBACK_NAMES: Final = ("localhost", "127.0.0.1", "[::1]")
_LOG: Final = logging.getLogger("medlock.api")
_RENEW_BEFORE: Final = dt.timedelta(days=14)
_HTTPS_PORT: Final = 443
_BACKLOG: Final = 4_096
"""The length of the kernel's queue of new connections. If it is full, clients must retry."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The PEM files of the API's certificate chain and its private key."""

    certificate: Path
    key: Path


@dataclass(frozen=True, slots=True)
class Certificate:
    """A loaded TLS certificate with its key. `names` are the hosts for which it is valid, and
    `expires_s` is the Unix time at which it expires. `fingerprint` is its SHA-256 hash in hex.
    `key_path` is the file from which its key was read."""

    context: ssl.SSLContext
    names: Sequence[str]
    expires_s: float
    fingerprint: str
    key_path: Path


class Runner:
    """A running HTTP server. `url` has the host and the actual port that it listens on."""

    def __init__(
        self,
        web_runner: web.AppRunner,
        limiter: ConnectionLimiter,
        url: str,
        certificate: Certificate | None,
    ) -> None:
        self._web_runner = web_runner
        self._limiter = limiter
        self._encrypted_ports = [limiter]
        self.url = url
        self.certificate = certificate

    def add_port(
        self,
        listen: str,
        respond: Callable[[web.BaseRequest], Awaitable[web.Response]],
        connections_max: int,
    ) -> Coroutine[Any, Any, None]:
        """Opens `listen` ("host:port") for the request handler `respond`, with the API's TLS
        certificate unless the host is loopback. Returns a coroutine that serves the port until
        canceled. Raises `OperatorError` if the address is unavailable."""
        host, port = _split(listen)
        connect = functools.partial(_make_connection, web.Server(respond))
        limiter = ConnectionLimiter(open_port(host, port), connect, None, connections_max)
        if not _is_loopback(host):
            assert self.certificate is not None, "the configuration must require TLS for this port"
            limiter.context = self.certificate.context
            self._encrypted_ports.append(limiter)

        async def run() -> None:
            with closing(limiter):
                await limiter.run()

        return run()

    def renew(self, certificate: Certificate) -> None:
        """Uses `certificate` for new connections. Existing connections stay open."""
        assert self._limiter.context is not None, "enabling or disabling TLS requires a restart"
        self.certificate = certificate
        for limiter in self._encrypted_ports:
            limiter.context = certificate.context
        port = int(self.url.rpartition(":")[2])
        self._web_runner.app[API].origins = _origins("https", certificate.names, port)

    async def run(self) -> None:
        """Serves until canceled, then closes every connection."""
        await self._limiter.run()

    async def cleanup(self) -> None:
        """Stops accepting connections, gives requests time to finish, ends streams and closes the
        port. A second call has no effect."""
        self._limiter.close()
        await self._web_runner.cleanup()


async def serve(
    app: web.Application,
    listen: str,
    tls: TlsFiles | None,
    connections_max: int = CONNECTIONS_MAX,
) -> Runner:
    """Opens `listen` ("host:port"; port 0 picks a free one). Call `Runner.run` to start serving.

    Raises `OperatorError` if the address is unavailable, if it is reachable from the network
    without TLS, or if the TLS certificate is unusable.
    """
    host, port = _split(listen)
    is_exposed = tls is None and not _is_loopback(host)
    # A development node's settings allow this only with `api.without_tls`.
    if is_exposed and not app[API].development:
        raise TlsRequired(f"api.listen is {listen}, but TLS is not configured")
    certificate = None if tls is None else load_certificate(tls)
    # aiohttp applies this timeout twice before it cancels a request.
    web_runner = web.AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_S_MAX / 2)
    await web_runner.setup()
    try:
        socket = open_port(host, port)
    except BaseException:
        await web_runner.cleanup()
        raise
    bound_port = socket.getsockname()[1]
    names = (host, *_LOOPBACK_NAMES) if certificate is None else certificate.names
    scheme = "http" if certificate is None else "https"
    app[API].origins = _origins(scheme, names, bound_port)
    app[API].learns_origins = is_exposed
    web_server = web_runner.server
    assert web_server is not None, "the aiohttp runner must be set up before listening"
    limiter = ConnectionLimiter(
        socket,
        functools.partial(_make_connection, web_server),
        None if certificate is None else certificate.context,
        connections_max,
        app[API].trusted_proxies,
    )
    app[API].backend.tables.add(limiter.usage)
    return Runner(web_runner, limiter, f"{scheme}://{_bracketed(host)}:{bound_port}", certificate)


def open_port(host: str, port: int) -> sockets.socket:
    """Returns a nonblocking listening socket. Raises `OperatorError` if it cannot be opened."""
    try:
        address = sockets.getaddrinfo(host, port, type=sockets.SOCK_STREAM)[0]
        socket = sockets.create_server(address[4][:2], family=address[0], backlog=_BACKLOG)
    except OSError as error:
        raise listen_error(f"{host}:{port}", error) from None
    socket.setblocking(False)
    if hasattr(sockets, "TCP_USER_TIMEOUT"):
        # Connections inherit this option, which drops a client that stops reading a response.
        socket.setsockopt(sockets.IPPROTO_TCP, sockets.TCP_USER_TIMEOUT, round(1_000 * CHUNK_S_MAX))
        # Without this limit, the node produces megabytes of output for each such client.
        socket.setsockopt(sockets.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
    return socket


def _make_connection(web_server: web.Server) -> tuple[_Connection, _Connection]:
    connection = _Connection(
        web_server,
        loop=asyncio.get_running_loop(),
        access_log=None,  # None disables the access log.
        keepalive_timeout=IDLE_S_MAX,
        max_line_size=REQUEST_LINE_BYTES_MAX,
        max_field_size=HEADER_LINE_BYTES_MAX,
        max_headers=HEADER_LINES_MAX,
        read_bufsize=READ_BUFFER_BYTES,
        auto_decompress=False,
        lingering_time=1.0,
    )
    return connection, connection


class _Connection(web.RequestHandler):
    """An HTTP connection that never quotes a malformed request in its error response."""

    __slots__ = ("_ended", "slot")
    slot: Slot

    def __init__(self, web_server: web.Server, **options: Any) -> None:
        super().__init__(web_server, **options)
        self._ended = asyncio.Event()

    async def gone(self) -> None:
        await self._ended.wait()

    def connection_lost(self, exc: BaseException | None) -> None:
        super().connection_lost(exc)
        self._ended.set()

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        try:
            return await super().finish_response(request, resp, start_time)
        finally:
            self.slot.finish()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Responds to data that is not a valid HTTP request and so never reaches a route."""
        del exc, message
        if request.writer.output_size > 0:
            raise ConnectionError("the response has already started")
        problem = Problem(
            status if 400 <= status < 500 else 400,
            "http.malformed",
            "the request is not valid HTTP/1.1 or exceeds this server's limits",
            fix=f"keep header lines within {HEADER_LINE_BYTES_MAX} bytes",
        )
        response = problem.response()
        response.force_close()
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Suppresses aiohttp's logging, which would include the request."""


def _split(listen: str) -> tuple[str, int]:
    host, separator, port = listen.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not (separator and host and port.isascii() and port.isdigit() and int(port) < 1 << 16):
        raise InvalidSetting(f"invalid api.listen {listen!r}: expected host:port")
    return host, int(port)


def _is_loopback(host: str) -> bool:
    if host == "localhost":
        return True
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return False


def load_certificate(tls: TlsFiles) -> Certificate:
    """Loads the API's TLS certificate and key. Raises `OperatorError` if they are unusable."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_alpn_protocols(["http/1.1"])
    for setting, path in (("api.tls_certificate", tls.certificate), ("api.tls_key", tls.key)):
        try:
            path.open("rb").close()  # OpenSSL would not say which file it cannot read.
        except OSError as error:
            raise InvalidSetting(
                f"{setting}: cannot read {path}: {error.strerror}",
                fix=f"check the path of {setting}, and make the file readable by the node",
            ) from None
    try:
        context.load_cert_chain(tls.certificate, tls.key)
        leaf = x509.load_pem_x509_certificate(tls.certificate.read_bytes())
    except OSError, ValueError:  # TLS errors are OSError; encoding errors are ValueError.
        raise InvalidSetting(
            f"{tls.certificate} and {tls.key} are not a matching certificate and key",
            fix="use PEM files, and the key that belongs to the certificate",
        ) from None
    _check_dates(leaf)
    fingerprint = leaf.fingerprint(SHA256()).hex()
    names = _names(leaf) or _LOOPBACK_NAMES  # Even the node's own commands sign in at some name.
    return Certificate(context, names, leaf.not_valid_after_utc.timestamp(), fingerprint, tls.key)


def _check_dates(certificate: x509.Certificate) -> None:
    """Logs a message if the API certificate is not valid yet, has expired or expires soon."""
    now = dt.datetime.now(dt.UTC)
    begins, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if now < begins:
        _LOG.error("the API certificate is not valid yet", extra={"from": begins.isoformat()})
    elif now >= ends:
        _LOG.error("the API certificate has expired", extra={"on": ends.isoformat()})
    elif now >= ends - _RENEW_BEFORE:
        _LOG.warning("the API certificate expires soon", extra={"on": ends.isoformat()})


def _names(certificate: x509.Certificate) -> list[str]:
    """Returns the host names for which the API's TLS certificate is valid."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    addresses = names.get_values_for_type(x509.IPAddress)
    return [*names.get_values_for_type(x509.DNSName), *(str(address) for address in addresses)]


def _origins(scheme: str, hosts: Iterable[str], port: int) -> set[str]:
    origins = {f"{scheme}://{_bracketed(host)}:{port}" for host in hosts}
    if scheme == "https" and port == _HTTPS_PORT:
        origins |= {f"{scheme}://{_bracketed(host)}" for host in hosts}
    return origins


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host and not host.startswith("[") else host
