"""Posts to the URLs that subscribers name, for EPCIS and FHIR subscriptions alike."""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import aiohttp

from chain.errors import InvalidMessage
from client.outgoing import failure_cause, tls_context
from client.proxy import DIRECT, ProxyFailed
from limits.budget import FairBudget
from node.clock import Clock

_LOG: Final = logging.getLogger("medlock.gateway")
TARGET_CHARACTERS_MAX: Final = 2_048
CONNECTIONS_MAX: Final = 32
"""Maximum number of concurrent webhook connections, shared fairly among subscribers."""
RESPONSE_TIMEOUT_S: Final = 10.0
RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 600.0


class Terms(NamedTuple):
    """What one kind of subscription calls things in its errors: the `setting` that lists the hosts,
    the `field` that has the URL, and the error codes. The HTTP status is appended to `refused`."""

    setting: str
    field: str
    target: str
    refused: str
    slow: str
    unreachable: str


class Fault(NamedTuple):
    """Why one attempt to deliver has failed."""

    code: str
    detail: str


@dataclass(frozen=True, slots=True)
class DeliveryError:
    """The error of a failing webhook delivery. `next_ms` is the time of the next attempt."""

    fault: Fault
    attempts: int
    since_ms: int
    next_ms: int


class Webhooks:
    """Delivers the requests of one kind of subscription, and only to `hosts`."""

    def __init__(self, clock: Clock, hosts: Collection[str], terms: Terms) -> None:
        self._clock = clock
        self._hosts = hosts
        self._terms = terms
        self._session: aiohttp.ClientSession | None = None
        self._connections = FairBudget(CONNECTIONS_MAX)
        self._disconnected = asyncio.Condition()
        self.proxy = DIRECT
        """The node's outgoing proxy. The checks of a URL are the same with or without one."""
        self.errors: dict[bytes, DeliveryError] = {}
        """The subscriptions whose delivery is failing, by ID. Their owner removes them."""

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Keeps the pool of connections that `post` needs."""
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=CONNECTIONS_MAX),
            timeout=aiohttp.ClientTimeout(total=RESPONSE_TIMEOUT_S),
            cookie_jar=aiohttp.DummyCookieJar(),
            trust_env=False,
            middlewares=(self.proxy.route,),
        )
        async with self._session:
            yield

    async def post(
        self, caller: bytes, url: str, headers: Sequence[tuple[str, str]], body: bytes
    ) -> Fault | None:
        """Posts `body` once for the subscriber `caller`. Returns None if the receiver accepts."""
        assert self._session is not None, "webhooks are posted only while they are opened"
        terms = self._terms
        try:
            check_target(url, self._hosts, terms)
            async with (
                self._connection(caller),
                self._session.post(
                    url, data=body, headers=headers, allow_redirects=False, ssl=tls_context()
                ) as reply,
            ):
                if 200 <= reply.status < 300:
                    return None
                detail = f"the receiver returned HTTP {reply.status}; redirects are not followed"
                return Fault(f"{terms.refused}{reply.status}", detail)
        except InvalidMessage:
            return Fault(terms.target, "this node's configuration does not allow the webhook's URL")
        except ProxyFailed as error:
            _LOG.warning("a webhook was not delivered: %s; check [outgoing] in node.toml", error)
            return Fault(terms.unreachable, str(error))
        except TimeoutError:
            return Fault(terms.slow, f"no response within {RESPONSE_TIMEOUT_S:g} s")
        except (aiohttp.ClientError, OSError, ValueError) as error:
            return Fault(terms.unreachable, f"cannot reach the receiver: {failure_cause(error)}")

    async def back_off(self, subscription: bytes, fault: Fault) -> None:
        """Notes a failed attempt, and waits for the next. The pause doubles with each failure."""
        now_ms = self._clock.wall_ms()
        last = self.errors.get(subscription) or DeliveryError(fault, 0, now_ms, now_ms)
        pause_s = min(RETRY_S_MIN * 2 ** min(last.attempts, 32), RETRY_S_MAX)
        next_ms = now_ms + int(pause_s * 1_000)
        self.errors[subscription] = DeliveryError(fault, last.attempts + 1, last.since_ms, next_ms)
        _LOG.info("a webhook delivery failed and will be retried: %s: %s", *fault)
        await asyncio.sleep(pause_s)

    @asynccontextmanager
    async def _connection(self, caller: bytes) -> AsyncIterator[None]:
        """Holds one of the outgoing webhook connections that `caller` may use, waiting if none is
        free. Each caller has a limit, so that one caller's slow webhooks delay no one else's."""
        path = (caller,)
        async with self._disconnected:
            await self._disconnected.wait_for(lambda: self._connections.available(path) > 0)
            self._connections.take(path, 1)
        try:
            yield
        finally:
            self._connections.give_back(path, 1)
            async with self._disconnected:
                self._disconnected.notify_all()


def check_target(url: str, hosts: Collection[str], terms: Terms) -> None:
    """Raises `InvalidMessage` unless `url` is on one of `hosts` and uses HTTPS or a loopback IP.

    The node runs inside a hospital network, so a client's URL must not make it connect to internal
    machines (server-side request forgery). Unlike a denylist, an allowlist cannot be bypassed with
    another address notation or a DNS name. Redirects are never followed.
    """

    def invalid(expected: str) -> InvalidMessage:
        return InvalidMessage(terms.target, terms.field, f"expected {expected}")

    if len(url) > TARGET_CHARACTERS_MAX or not url.isascii() or not url.isprintable():
        raise invalid(f"at most {TARGET_CHARACTERS_MAX} printable characters")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise invalid("a URL") from None
    if parts.username is not None or parts.password is not None or parts.fragment or port == 0:
        raise invalid("a URL without a user name, password or fragment")
    if parts.scheme != "https" and not (parts.scheme == "http" and _is_loopback(host)):
        raise invalid("an https URL")
    if host not in hosts:
        raise invalid(f"a host listed in [gateway] {terms.setting}")


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
