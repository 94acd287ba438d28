"""HTTP to one node: tokens, retries within a deadline, problem documents. Knows only the token
route.

Everything sent here may be sent twice: reads, uploads under their hash, transactions under their
id. So after a lost connection, or if the node is busy, the request is retried with jittered
back-off.
"""

import asyncio
import random
import re
import secrets
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import urlencode

import aiohttp
import msgspec
from yarl import URL

from chain.keys import SigningKey
from client.assertion import make_assertion
from client.errors import ApiError
from client.wire import ASSERTION_TYPE, DISCOVERY_PATH, TOKEN_PATH

T = TypeVar("T")
RESPONSE_BYTES_MAX: Final = 16 << 20
PROBLEM_BYTES_MAX: Final = 1 << 16
PROBLEM_TEXT_MAX: Final = 512
RETRY_AFTER_S_MAX: Final = 10.0
TOKEN_MARGIN_S: Final = 10.0
"""A token is renewed this long before it expires."""

_SECONDS: Final = re.compile(r"[0-9]{1,6}\Z")
_TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/-]+=*\Z")
"""RFC 6750 §2.1: what can stand in a header and in a shell's quotes."""
_TIMEOUT: Final = "api.timeout"
_LOST: Final = (aiohttp.ClientConnectionError, aiohttp.ClientPayloadError, TimeoutError)
_TRY_AGAIN: Final = frozenset(
    {
        HTTPStatus.TOO_MANY_REQUESTS,
        HTTPStatus.BAD_GATEWAY,
        HTTPStatus.SERVICE_UNAVAILABLE,
        HTTPStatus.GATEWAY_TIMEOUT,
    }
)


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Limits in seconds: for all attempts of a call, for one attempt, and between attempts."""

    deadline_s: float = 30.0
    attempt_s: float = 15.0
    backoff_base_s: float = 0.05
    backoff_s_max: float = 1.0


@dataclass(frozen=True, slots=True)
class Response:
    """A node's response. `attempts` counts the requests that it took."""

    status: int
    body: bytes
    attempts: int = 1
    retry_after_s: float = 0.0

    def document(self) -> Any:
        """The body as JSON; raises `ApiError` if it is not JSON."""
        try:
            return msgspec.json.decode(self.body)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            raise unusable("the answer is not JSON") from None


Body: TypeAlias = bytes | Callable[[], AsyncIterator[bytes]]
"""What to send; a stream is created again for every attempt."""


@dataclass(frozen=True, slots=True)
class Request:
    """A request. `path` is below the node's base URL, percent-encoded. `expected` are statuses
    beside 2xx that answer the question, and so are neither retried nor raised."""

    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    body: Body | None = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict)
    expected: tuple[int, ...] = ()


class _Retry(Exception):  # noqa: N818 - a signal inside this module
    """The attempt failed for a reason that may be temporary."""

    def __init__(self, refusal: ApiError, wait_s: float = 0.0) -> None:
        super().__init__(refusal.code)
        self.refusal = refusal
        self.wait_s = wait_s


@dataclass(frozen=True, slots=True)
class Token:
    """A bearer token, the scopes that it has, and when it expires, in seconds since 1970."""

    text: str = field(repr=False)
    scopes: tuple[str, ...]
    expires_s: float


class Transport:
    """The node at `base`, used by one principal, or without authentication."""

    def __init__(  # noqa: PLR0913 - what differs from a caller's defaults is named
        self,
        base: str,
        session: aiohttp.ClientSession,
        identity: tuple[bytes, SigningKey] | None = None,
        retry_policy: RetryPolicy | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        public_url: str | None = None,
        now_s: Callable[[], float] = time.time,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        """`identity`: principal id and signing key, for a token. `jitter` returns 0 ≤ x < 1.
        `public_url`: the address for which the node accepts sign-ins, where `base` is another way
        to reach it.

        Raises `ApiError` (`api.url`) for anything except https, or http to this machine.
        """
        self._base = _checked_base(base)
        self._session = session
        self._identity = identity
        self.retry_policy = retry_policy or RetryPolicy()
        self._tls: ssl.SSLContext | bool = True if tls is None else tls
        self._sign_in_base = _checked_base(public_url or base)
        self._now_s = now_s
        self._jitter = jitter
        self._token: Token | None = None
        self._audience = ""
        self._signing_in = asyncio.Lock()

    async def call(self, call: Request) -> Response:
        """The node's response if it is 2xx; otherwise raises `ApiError` with the node's message.

        Retries within the deadline if the connection is lost or the node is busy.
        """
        answer, attempts = await self._repeated(partial(self._attempt, call))
        return replace(answer, attempts=attempts)

    async def token(self, scope: str | None = None) -> Token:
        """A new token, for requests that others make. `scope`: scopes with spaces between them, or
        None for all that the principal can get. Retries like `call`."""
        assert self._identity is not None, "only a principal gets a token"
        sign_in = partial(self._sign_in, *self._identity, scope=scope)
        return (await self._repeated(sign_in))[0]

    async def _repeated(self, attempt: Callable[[float], Awaitable[T]]) -> tuple[T, int]:
        """The outcome of `attempt`, which is given the deadline, and how many it took.

        If the deadline cuts off the last attempt, the error of the attempt before it is raised,
        which says more.
        """
        deadline_s = time.monotonic() + self.retry_policy.deadline_s
        attempts = 0
        told: ApiError | None = None
        while True:
            attempts += 1
            try:
                return await attempt(deadline_s), attempts
            except _Retry as retry:
                refusal, wait_s = retry.refusal, max(retry.wait_s, self._backoff_s(attempts))
            except ApiError as error:
                error.attempts = attempts
                raise
            if refusal.code != _TIMEOUT:
                told = refusal
            elif told is not None:
                refusal = told
            refusal.attempts = attempts
            if time.monotonic() + wait_s >= deadline_s:
                raise refusal
            await asyncio.sleep(wait_s)

    @asynccontextmanager
    async def stream(self, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """The body at `path` in pieces, without retries; the caller has to check that it is
        complete."""
        deadline_s = time.monotonic() + self.retry_policy.deadline_s
        try:
            headers = await self._authorization(deadline_s)
        except _Retry as retry:
            raise retry.refusal from None
        try:
            async with self._session.get(
                self._url(path), headers=headers, allow_redirects=False, ssl=self._tls
            ) as response:
                if response.status != HTTPStatus.OK:
                    raise _problem(await _answer(response, PROBLEM_BYTES_MAX))
                yield response.content.iter_any()
        except _LOST as error:
            raise _lost(error) from None

    async def _attempt(self, call: Request, deadline_s: float) -> Response:
        """One request; a second one at once if the token had expired."""
        answer = await self._authorized(call, deadline_s)
        if answer.status == HTTPStatus.UNAUTHORIZED and self._token is not None:
            self._token = None
            answer = await self._authorized(call, deadline_s)
        is_success = HTTPStatus.OK <= answer.status < HTTPStatus.MULTIPLE_CHOICES
        if is_success or answer.status in call.expected:
            return answer
        if answer.status in _TRY_AGAIN:
            raise _Retry(_problem(answer), answer.retry_after_s)
        raise _problem(answer)

    async def _authorized(self, call: Request, deadline_s: float) -> Response:
        headers = await self._authorization(deadline_s)
        return await self._once(replace(call, headers={**call.headers, **headers}), deadline_s)

    async def _once(self, call: Request, deadline_s: float) -> Response:
        left_s = min(self.retry_policy.attempt_s, deadline_s - time.monotonic())
        body = call.body() if callable(call.body) else call.body
        try:
            async with (
                asyncio.timeout(left_s),
                self._session.request(
                    call.method,
                    self._url(call.path, call.query),
                    data=body,
                    headers=call.headers,
                    allow_redirects=False,
                    ssl=self._tls,
                ) as response,
            ):
                return await _answer(response, RESPONSE_BYTES_MAX)
        except aiohttp.ClientSSLError:
            raise ApiError(
                "api.tls",
                "the node's certificate is not trusted, or the node does not use TLS",
                "check the address and the certificate",
            ) from None
        except _LOST as error:
            raise _Retry(_lost(error)) from None

    async def _authorization(self, deadline_s: float) -> dict[str, str]:
        if self._identity is None:
            return {}
        async with self._signing_in:
            token = self._token
            if token is None or self._now_s() >= token.expires_s - TOKEN_MARGIN_S:
                token = self._token = await self._sign_in(*self._identity, deadline_s)
        return {"Authorization": f"Bearer {token.text}"}

    async def _sign_in(
        self, principal: bytes, key: SigningKey, deadline_s: float, scope: str | None = None
    ) -> Token:
        """A token for an assertion (SMART Backend Services; RFC 7523)."""
        if not self._audience:
            self._audience = await self._token_endpoint(deadline_s)
        now_s = self._now_s()
        assertion = make_assertion(principal, key, self._audience, now_s, secrets.token_hex(16))
        form = {
            "grant_type": "client_credentials",
            "client_assertion_type": ASSERTION_TYPE,
            "client_assertion": assertion,
        } | ({} if scope is None else {"scope": scope})
        answer = await self._once(
            Request(
                "POST",
                TOKEN_PATH,
                body=urlencode(form).encode(),
                headers={"Content-Type": "application/x-www-form-urlencoded"},
            ),
            deadline_s,
        )
        if answer.status in _TRY_AGAIN:
            raise _Retry(_problem(answer), answer.retry_after_s)
        if answer.status != HTTPStatus.OK:
            raise _problem(answer)
        document = answer.document()
        match document:
            case {
                "access_token": str(text),
                "expires_in": int(life_s),
                "scope": str(scopes),
            } if _TOKEN.match(text):
                return Token(text, tuple(scopes.split()), now_s + life_s)
        raise unusable("the answer holds no token")

    async def _token_endpoint(self, deadline_s: float) -> str:
        """What the node says that an assertion for it has to name.

        Only an address below the one that the user has given: a node that named another one could
        sign in there with the assertion.
        """
        answer = await self._once(Request("GET", DISCOVERY_PATH), deadline_s)
        if answer.status in _TRY_AGAIN:
            raise _Retry(_problem(answer), answer.retry_after_s)
        if answer.status != HTTPStatus.OK:
            raise _problem(answer)
        match answer.document():
            case {"token_endpoint": str(endpoint)}:
                pass
            case _:
                raise unusable("the answer names no token endpoint")
        if not _is_below(endpoint, self._sign_in_base + TOKEN_PATH):
            raise ApiError(
                "api.other_address",
                "the node signs callers in under another address than this one",
                "use the node's public address; behind a proxy, its operator sets api.public_url",
            )
        return endpoint

    def _url(self, path: str, query: Mapping[str, str] | None = None) -> URL:
        return URL(self._base + path, encoded=True).with_query(query or None)

    def _backoff_s(self, attempts: int) -> float:
        """Doubles from the base up to the maximum; half of it is fixed, the other half random."""
        retry_policy = self.retry_policy
        full_s = min(
            retry_policy.backoff_base_s * 2.0 ** min(attempts, 32), retry_policy.backoff_s_max
        )
        return full_s * (0.5 + self._jitter() / 2)


def unusable(cause: str) -> ApiError:
    """The node's response cannot be used by this client."""
    return ApiError("api.unusable", cause, "check that the address is that of a Medlock node")


async def _answer(response: aiohttp.ClientResponse, bytes_max: int) -> Response:
    body = bytearray()
    async for piece in response.content.iter_any():
        body += piece
        if len(body) > bytes_max:
            raise unusable(f"an answer of more than {bytes_max} bytes")
    retry_after = response.headers.get("Retry-After", "")
    retry_after_s = float(retry_after) if _SECONDS.match(retry_after) else 0.0
    return Response(
        response.status, bytes(body), retry_after_s=min(retry_after_s, RETRY_AFTER_S_MAX)
    )


def _problem(answer: Response) -> ApiError:
    """The node's error message (RFC 9457), shortened and printable."""
    try:
        document = msgspec.json.decode(answer.body[:PROBLEM_BYTES_MAX])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        document = None
    words = document if isinstance(document, dict) else {}
    return ApiError(
        _words(words, "code") or f"http.{answer.status}",
        _words(words, "detail") or f"the node answered {answer.status}",
        _words(words, "fix"),
        _words(words, "field"),
        status=answer.status,
    )


def _words(document: dict[str, Any], name: str) -> str:
    text = document.get(name)
    if not isinstance(text, str):
        return ""
    return "".join(each for each in text[:PROBLEM_TEXT_MAX] if each.isprintable())


def _lost(error: BaseException) -> ApiError:
    if isinstance(error, aiohttp.ClientConnectorError):
        return ApiError(
            "api.unreachable",
            "the connection was refused, or the address is unknown",
            "check the address, start the node",
        )
    if isinstance(error, TimeoutError):
        return ApiError(_TIMEOUT, "the node did not answer in time", "try again")
    return ApiError("api.connection_lost", "the connection was lost", "try again")


def _checked_base(base: str) -> str:
    try:
        url = URL(base)
        host = url.host or ""
    except ValueError:
        url, host = URL(), ""
    if not host or url.query_string or url.fragment or url.user or url.password:
        raise _wrong_url("the address is not that of a node")
    if url.scheme != "https" and not (url.scheme == "http" and _is_this_machine(host)):
        raise _wrong_url("only connections to this machine may be made without TLS")
    return base.rstrip("/")


def _is_below(url: str, start: str) -> bool:
    """Whether `url` is `start`, or a path below it, however host and port are spelled."""
    try:
        there, here = str(URL(url)), str(URL(start))
    except ValueError:
        return False
    return there == here or there.startswith(f"{here}/")


def _wrong_url(cause: str) -> ApiError:
    return ApiError("api.url", cause, "use https://HOST:PORT, or http://127.0.0.1:PORT", "url")


def _is_this_machine(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
