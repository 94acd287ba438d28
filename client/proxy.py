"""Decides which outgoing requests use an HTTP proxy, and sends them through it.

aiohttp's `trust_env` is no substitute: it also sends passwords from `.netrc`, and proxies loopback.
"""

from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.request import getproxies_environment

import aiohttp
from yarl import URL

from client.errors import ApiError
from client.outgoing import failure_cause


class ProxyFailed(Exception):  # noqa: N818 - names the condition
    """The proxy has opened no tunnel, so the request was not sent. The message names the proxy, and
    `status` is its HTTP status, or 0 without a response."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True, slots=True)
class Proxy:
    """The proxy at `url`, if any, for all hosts but loopback and the `exceptions`. Each of those is
    a host or domain with an optional port, an IP address or network, or `*` for all."""

    url: str = ""
    exceptions: tuple[str, ...] = ()
    credentials: str | None = field(default=None, repr=False)
    """USER:PASSWORD, for Basic authentication."""

    def serves(self, url: str | URL) -> bool:
        """Returns whether a request for `url` goes through the proxy."""
        if not self.url:
            return False
        return not _is_excepted(URL(url), self.exceptions)

    async def route(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """Sends `request` the right way, as an aiohttp middleware. Raises `ProxyFailed`."""
        if not self.serves(request.url):
            return await send(request)
        request.proxy = URL(self.url)
        if self.credentials is not None:
            user, _, password = self.credentials.partition(":")
            request.proxy = request.proxy.with_user(user).with_password(password)
        # aiohttp's errors are dropped, because they can contain the credentials.
        try:
            return await send(request)
        except aiohttp.ClientHttpProxyError as error:
            what = f"refused a connection to {request.host} with HTTP {error.status}"
            raise ProxyFailed(f"the proxy {self.url} {what}", error.status) from None
        except aiohttp.ClientError as error:
            has_tunnel = request.response is not None
            if isinstance(error, aiohttp.ClientConnectorError):
                has_tunnel = (error.host, error.port) == (request.host, request.port)
            if has_tunnel:
                raise
            what = f"cannot be used: {failure_cause(error)}"
            raise ProxyFailed(f"the proxy {self.url} {what}") from None


DIRECT: Final = Proxy()


def proxy_from_environment(url: str) -> Proxy:
    """Returns the proxy that `HTTPS_PROXY` and `NO_PROXY` select for `url`. Raises `ApiError` if
    `url` needs a proxy that is malformed or of another kind."""
    variables = getproxies_environment()
    exceptions = tuple(variables.get("no", "").replace(",", " ").split())
    value = variables.get("https")
    if value is None or _is_excepted(URL(url), exceptions):
        return DIRECT
    if "://" not in value:
        value = f"http://{value}"
    try:
        address = URL(value)
    except ValueError:
        address = URL()
    if address.scheme not in {"http", "https"} or not address.host:
        fix = "set it to http://[USER:PASSWORD@]HOST:PORT, or add the node's host to NO_PROXY"
        raise ApiError("api.proxy", "HTTPS_PROXY is not the URL of an HTTP proxy", fix)
    credentials = None
    if address.user is not None:
        credentials = f"{address.user}:{address.password or ''}"
    return Proxy(str(address.origin()), exceptions, credentials)


def _is_excepted(url: URL, exceptions: tuple[str, ...]) -> bool:
    # To a proxy, loopback is its own machine.
    rules = ("localhost", "127.0.0.0/8", "::1", "::ffff:127.0.0.0/104", *exceptions)
    return any(_matches(url, rule) for rule in rules)


def _matches(url: URL, rule: str) -> bool:
    if rule == "*":
        return True
    host = (url.raw_host or "").removesuffix(".")
    try:
        return ip_address(host) in ip_network(rule.strip("[]"), strict=False)
    except ValueError:
        suffix = "." + rule.lower().lstrip("*.")
        return f".{host}".endswith(suffix) or f".{host}:{url.port}".endswith(suffix)
