"""The HTTP connection to one node: sign-in, retries within a deadline, and error responses.

Reads, uploads by hash and transactions by ID are idempotent. After a lost connection or a busy
response, a request is therefore retried with jittered backoff, unless it is marked `once`.
"""

import asyncio
import json
import logging
import random
import re
import secrets
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any, Final, TypeAlias
from urllib.parse import urlencode

import aiohttp
import msgspec
from yarl import URL

from chain.errors import InvalidMessage
from chain.keys import SigningKey, without_suite
from chain.lineage import PROOF_BYTES_MAX
from client.crypto.content import CONTENT_BYTES_MAX, sealed_size
from client.errors import ApiError
from client.outgoing import failure_cause, tls_context
from client.proxy import DIRECT, ProxyFailed, proxy_from_environment
from client.transfers import PIECE_BYTES, REPLICATING, TRANSFER_S_MAX, Upload, arriving
from client.wire import (
    ASSERTION_TYPE,
    BEHIND,
    BEHIND_HEADER,
    DISCOVERY_PATH,
    OWN_AUDIENCE,
    TOKEN_PATH,
    to_base64url,
)
from limits.progress import BYTES_PER_S_MIN

_LOG: Final = logging.getLogger("medlock.client")
RESPONSE_BYTES_MAX: Final = 16 << 20
DOWNLOAD_BYTES_MAX: Final = sealed_size(CONTENT_BYTES_MAX)
"""The size of the largest possible record, when it is encrypted."""
PROBLEM_BYTES_MAX: Final = 1 << 16
PROBLEM_TEXT_MAX: Final = 512
RETRY_AFTER_S_MAX: Final = 10.0
ASSERTION_LIFE_S: Final = 120
"""The lifetime of a sign-in JWT. The SMART standard allows five minutes; the margin tolerates clock
skew."""
TOKEN_MARGIN_S: Final = 10.0
"""How long before its expiry a token is renewed."""
WARN_EVERY_S: Final = 60.0
"""How often a transport repeats its warning that the node may be behind."""

_SECONDS: Final = re.compile(r"[0-9]{1,6}\Z")
_TOKEN: Final = re.compile(r"[A-Za-z0-9._~+/-]+=*\Z")
"""The token syntax of RFC 6750 §2.1, which is safe in a header and in shell quotes."""
_HOST_AND_PORT: Final = re.compile(r"([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?/?\Z")
_TIMEOUT: Final = "api.timeout"
_CONNECTION_LOST: Final = "api.connection_lost"
_CONNECTION_ERRORS: Final = (
    aiohttp.ClientConnectionError,
    aiohttp.ClientPayloadError,
    TimeoutError,
)
_RETRY_STATUSES: Final = frozenset(
    {
        HTTPStatus.TOO_MANY_REQUESTS,
        HTTPStatus.BAD_GATEWAY,
        HTTPStatus.SERVICE_UNAVAILABLE,
        HTTPStatus.GATEWAY_TIMEOUT,
    }
)


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Time limits for a request, in seconds: in total, for one attempt, and between attempts."""

    deadline_s: float = 30.0
    attempt_s: float = 15.0
    backoff_base_s: float = 0.05
    backoff_s_max: float = 1.0


@dataclass(frozen=True, slots=True)
class Response:
    """A node's HTTP response. `attempts` is the number of requests sent, including retries."""

    status: int
    body: bytes
    attempts: int = 1
    retry_after_s: float = 0.0
    unread: aiohttp.ClientResponse | None = None
    """The open response, with its body not read yet, if the request asked for streaming."""

    def document(self) -> Any:
        """Parses the body as JSON. Raises `ApiError` if it is malformed."""
        try:
            return msgspec.json.decode(self.body)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise unusable("the response is not valid JSON") from None


Body: TypeAlias = bytes | Callable[[], AsyncIterator[bytes]]
"""A request body: bytes, or a function that creates a new stream for each attempt."""


@dataclass(frozen=True, slots=True)
class Request:
    """A request to a node. `path` is percent-encoded and relative to the base URL. Statuses in
    `expected` are returned like 2xx, without retrying or raising. If the response `has_proof`, a
    larger body is accepted, because a proof lists every change of the validator set. A request
    that is sent `once` is not retried."""

    method: str
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    body: Body | None = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict)
    expected: tuple[int, ...] = ()
    has_proof: bool = False
    streamed: bool = False
    once: bool = False


class _Retry(Exception):  # noqa: N818 - a signal inside this module
    """Raised when one attempt at a request fails for a reason that may be temporary."""

    def __init__(self, failure: ApiError, wait_s: float = 0.0) -> None:
        super().__init__(failure.code)
        self.failure = failure
        self.wait_s = wait_s


@dataclass(frozen=True, slots=True)
class Token:
    """A bearer token with its scopes and its expiry in Unix seconds."""

    text: str = field(repr=False)
    scopes: tuple[str, ...]
    expires_s: float


class Transport:
    """An HTTP connection to one node, either signed in as one principal or anonymous."""

    def __init__(
        self,
        base: str,
        session: aiohttp.ClientSession,
        identity: tuple[bytes, SigningKey] | None = None,
        retry_policy: RetryPolicy | None = None,
        *,
        tls: ssl.SSLContext | aiohttp.Fingerprint | None = None,
        public_url: str | None = None,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        """Creates a transport. Raises `ApiError` unless the URL `base` is HTTPS or local.

        `identity` is the principal ID and signing key to sign in with. `public_url` is the URL that
        the node advertises, if it differs from `base`. `now_s` returns the Unix time. If `tls` is
        a fingerprint, the node with that certificate is trusted to advertise any URL.
        """
        self._base = _checked_base(base)
        self._session = session
        self._identity = identity
        self.retry_policy = retry_policy or RetryPolicy()
        self._tls = tls
        self._sign_in_base = _checked_base(public_url or base)
        self._now_s = now_s
        self._token: Token | None = None
        self._signing_in = asyncio.Lock()
        self._next_warning_s = 0.0
        self._is_scheme_known = URL(self._base).scheme == "https"

    async def call(self, call: Request) -> Response:
        """Sends a request and returns its 2xx response. Raises `ApiError` for an error response.

        Retries until the deadline if the connection is lost or the node is busy.
        """
        response, attempts = await self._with_retries(partial(self._attempt, call))
        return replace(response, attempts=attempts)

    async def token(self, scope: str | None = None) -> Token:
        """Signs in and returns a new bearer token for use by another program. `scope` is a
        space-separated list of OAuth scopes, or None for all that the principal may have."""
        assert self._identity is not None, "signing in requires an identity"
        sign_in = partial(self._sign_in, *self._identity, scope=scope)
        return (await self._with_retries(sign_in))[0]

    async def _with_retries[T](self, attempt: Callable[[float], Awaitable[T]]) -> tuple[T, int]:
        """Calls `attempt(deadline)` until it succeeds. Returns its result and the attempt count.

        If the deadline cuts off the last attempt, raises the previous, more informative error.
        The deadline starts again whenever the node reports that it is copying attachments.
        """
        deadline_s = time.monotonic() + self.retry_policy.deadline_s
        latest_s = deadline_s + TRANSFER_S_MAX
        attempts = 0
        last_error: ApiError | None = None
        while True:
            attempts += 1
            try:
                return await attempt(deadline_s), attempts
            except _Retry as retry:
                failure, wait_s = retry.failure, max(retry.wait_s, self._backoff_s(attempts))
            except ApiError as error:
                error.attempts = attempts
                raise
            if failure.code == REPLICATING:
                deadline_s = min(time.monotonic() + self.retry_policy.deadline_s, latest_s)
            if failure.code != _TIMEOUT:
                last_error = failure
            elif last_error is not None:
                failure = last_error
            failure.attempts = attempts
            if time.monotonic() + wait_s >= deadline_s:
                raise failure
            await asyncio.sleep(wait_s)

    @asynccontextmanager
    async def stream(
        self, path: str, query: Mapping[str, str] | None = None
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Streams the response body at `path`. The caller must check that the body is complete.

        The request is retried until the body begins. After that, there is no time limit while the
        body keeps arriving. A lost connection or a stall raises `ApiError`.
        """
        request = Request("GET", path, query or {}, streamed=True)
        async with _unread(await self.call(request)) as response:
            yield self._chunks(response)

    async def download(
        self, path: str, query: Mapping[str, str] | None = None, bytes_max: int | None = None
    ) -> bytes:
        """Collects the stream at `path`, and starts over if the connection is lost before the
        deadline. Raises `InvalidMessage` if it exceeds `bytes_max`, which is 16 MiB by default."""
        request = Request("GET", path, query or {}, streamed=True)
        limit = RESPONSE_BYTES_MAX if bytes_max is None else bytes_max

        async def attempt(deadline_s: float) -> bytes | None:
            async with _unread(await self._attempt(request, deadline_s)) as response:
                try:
                    return await _collect(self._chunks(response), limit)
                except ApiError as error:
                    raise _Retry(error) from None

        body, _ = await self._with_retries(attempt)
        if body is None:
            # The author chose the size, so the error must not blame the node.
            raise InvalidMessage("attachment.too_large", "", f"the content exceeds {limit} bytes")
        return body

    async def _chunks(self, response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
        """Yields the body of `response`. The time that the caller takes is not part of a stall."""
        limit_s = self.retry_policy.deadline_s
        try:
            async for chunk in arriving(response.content, limit_s):
                yield chunk
        except TimeoutError:
            raise _stalled("download", limit_s) from None
        except _CONNECTION_ERRORS as error:
            raise _connection_error(error) from None

    async def _attempt(self, call: Request, deadline_s: float) -> Response:
        """Sends the request `call`. After a 401 response, signs in again and repeats it once."""
        token = await self._valid_token(deadline_s)
        response = await self._send(call, deadline_s, token)
        if response.status == HTTPStatus.UNAUTHORIZED and token is not None:
            response = await self._send(
                call, deadline_s, await self._valid_token(deadline_s, token)
            )
        is_success = HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES
        if is_success or response.status in call.expected:
            return response
        if response.status in _RETRY_STATUSES and not call.once:
            raise _Retry(_problem(response), response.retry_after_s)
        raise _problem(response)

    async def _send(self, call: Request, deadline_s: float, token: Token | None = None) -> Response:
        policy = self.retry_policy
        limit = asyncio.timeout(min(policy.attempt_s, deadline_s - time.monotonic()))
        body = call.body() if callable(call.body) else call.body
        upload = None
        if body is not None and (not isinstance(body, bytes) or len(body) > PIECE_BYTES):
            upload = Upload(body, limit, policy.deadline_s)
        bearer = {} if token is None else {"Authorization": f"Bearer {token.text}"}
        try:
            async with limit:
                try:
                    response = await self._session.request(
                        call.method,
                        self._url(call.path, call.query),
                        data=upload or body,
                        headers={**call.headers, **bearer},
                        allow_redirects=False,
                        ssl=self._trust,
                        middlewares=self._middlewares,
                    )
                finally:
                    if upload:
                        upload.limit = None
            self._is_scheme_known = True
            if response.status not in _RETRY_STATUSES and BEHIND_HEADER in response.headers:
                self._warn_of_old_answers()
            if call.streamed and response.status == HTTPStatus.OK:
                return Response(response.status, b"", unread=response)
            async with response:
                chunks = arriving(response.content, min(policy.attempt_s, policy.deadline_s))
                return await _read_response(
                    response, chunks, PROOF_BYTES_MAX if call.has_proof else RESPONSE_BYTES_MAX
                )
        except ProxyFailed as error:
            raise _proxy_error(error, once=call.once) from None
        except (aiohttp.ClientSSLError, aiohttp.ServerFingerprintMismatch) as error:
            raise _tls_error(error) from None
        except aiohttp.ClientResponseError:
            raise unusable("the response is not valid HTTP") from None
        except _CONNECTION_ERRORS as error:
            failure = _connection_error(error)
            if limit.expired() and upload and upload.is_sending:
                failure = _stalled("upload", policy.deadline_s)
            await self._check_scheme(failure, deadline_s)
            raise failure if call.once else _Retry(failure) from None

    @cached_property
    def _trust(self) -> ssl.SSLContext | aiohttp.Fingerprint | bool:
        if self._tls is not None:
            return self._tls
        # Loading the authorities is slow, and a local node does not need them.
        return tls_context() if URL(self._base).scheme == "https" else True

    @cached_property
    def _middlewares(self) -> tuple[aiohttp.ClientMiddlewareType, ...] | None:
        """What sends requests through the environment's proxy, or None if they go directly."""
        # A pinned certificate comes from the node's directory, so the node is on this machine.
        if isinstance(self._tls, aiohttp.Fingerprint):
            return None
        proxy = proxy_from_environment(self._base)
        return None if proxy is DIRECT else (proxy.route,)

    async def _check_scheme(self, failure: ApiError, deadline_s: float) -> None:
        """Raises `ApiError` if the cause of `failure` is that the port expects TLS. Such a port
        hangs up on plain HTTP, which looks like a crash."""
        if failure.code != _CONNECTION_LOST or self._is_scheme_known:
            return
        secure = URL(self._base).with_scheme("https")
        try:
            async with asyncio.timeout(deadline_s - time.monotonic()):
                # Any certificate will do, because no secret is sent and the response is not used.
                async with self._session.head(secure.with_path(DISCOVERY_PATH), ssl=False):
                    pass
        except aiohttp.ClientError, TimeoutError:
            return
        raise _wrong_url("the address starts with http://, but the node expects TLS", str(secure))

    def _warn_of_old_answers(self) -> None:
        if (now_s := time.monotonic()) >= self._next_warning_s:
            self._next_warning_s = now_s + WARN_EVERY_S
            _LOG.warning(
                "Warning: the node at %s is cut off or catching up, so its answers may be out of "
                "date. Ask again later, or at another node.",
                self._base,
            )

    async def _valid_token(self, deadline_s: float, rejected: Token | None = None) -> Token | None:
        """Returns an access token, or None for an anonymous client. Signs in again if the cached
        token is about to expire, or equals `rejected`, a token that the node has refused."""
        if self._identity is None:
            return None
        try:
            async with asyncio.timeout(deadline_s - time.monotonic()), self._signing_in:
                token = self._token
                if (
                    token is None
                    or token is rejected
                    or self._now_s() >= token.expires_s - TOKEN_MARGIN_S
                ):
                    self._token = None
                    token = self._token = await self._sign_in(*self._identity, deadline_s)
        except TimeoutError as error:
            raise _Retry(_connection_error(error)) from None
        return token

    async def _sign_in(
        self, principal: bytes, key: SigningKey, deadline_s: float, scope: str | None = None
    ) -> Token:
        """Signs in by exchanging a newly signed JWT for an access token (SMART Backend Services;
        RFC 7523)."""
        # Not cached, because another node may have taken over the address.
        audience = await self._token_endpoint(deadline_s)
        now_s = self._now_s()
        assertion = make_assertion(principal, key, audience, now_s, secrets.token_hex(16))
        form = {
            "grant_type": "client_credentials",
            "client_assertion_type": ASSERTION_TYPE,
            "client_assertion": assertion,
        } | ({} if scope is None else {"scope": scope})
        response = await self._send(
            Request(
                "POST",
                TOKEN_PATH,
                body=urlencode(form).encode(),
                headers={"Content-Type": "application/x-www-form-urlencoded"},
            ),
            deadline_s,
        )
        # A node that is behind does not know newer keys, and `medlock status` must not wait for it.
        if response.status in _RETRY_STATUSES and _problem(response).code != BEHIND:
            raise _Retry(_problem(response), response.retry_after_s)
        if response.status != HTTPStatus.OK:
            raise _problem(response)
        document = response.document()
        match document:
            case {
                "access_token": str(text),
                "expires_in": int(life_s),
                "scope": str(scopes),
            } if _TOKEN.match(text):
                return Token(text, tuple(scopes.split()), now_s + life_s)
        raise unusable("the response contains no token")

    async def _token_endpoint(self, deadline_s: float) -> str:
        """Discovers the node's token endpoint, to which sign-in JWTs are addressed.

        The endpoint's URL must start with the address that the user gave. Otherwise a malicious
        node could name another node's endpoint, and use the resulting JWT to sign in there.
        """
        response = await self._send(Request("GET", DISCOVERY_PATH), deadline_s)
        if response.status in _RETRY_STATUSES:
            raise _Retry(_problem(response), response.retry_after_s)
        if response.status != HTTPStatus.OK:
            raise _problem(response)
        match document := response.document():
            case {"token_endpoint": str(shared)}:
                # To accept the shared one, a replica would have to become its member's writer.
                endpoint = str(document.get(OWN_AUDIENCE, shared))
            case _:
                raise unusable("the response contains no token endpoint")
        is_pinned = isinstance(self._tls, aiohttp.Fingerprint)
        if not is_pinned and not _is_below(endpoint, self._sign_in_base + TOKEN_PATH):
            raise ApiError(
                "api.other_address",
                "the node accepts sign-ins only at a different address",
                (
                    "use the node's public address; behind a reverse proxy or with a wildcard "
                    "certificate, its operator must set api.public_url"
                ),
            )
        return endpoint

    def _url(self, path: str, query: Mapping[str, str] | None = None) -> URL:
        return URL(self._base + path, encoded=True).with_query(query or None)

    def _backoff_s(self, attempts: int) -> float:
        """Returns the seconds to wait before the next retry. The delay grows exponentially with
        `attempts`, and half of it is random."""
        retry_policy = self.retry_policy
        full_s = min(
            retry_policy.backoff_base_s * 2.0 ** min(attempts, 32), retry_policy.backoff_s_max
        )
        return full_s * (0.5 + random.random() / 2)  # noqa: S311 - not a secret


def make_assertion(principal: bytes, key: SigningKey, audience: str, now_s: float, jti: str) -> str:
    """Creates a single-use sign-in JWT for the token endpoint `audience` (RFC 7523, 8037). `now_s`
    is the current Unix time, and `jti` is a unique ID for the JWT."""
    claims = {
        "iss": principal.hex(),
        "sub": principal.hex(),
        "aud": audience,
        "iat": now_s,  # Fractional, because a node denies assertions issued before its start.
        "exp": int(now_s) + ASSERTION_LIFE_S,
        "jti": jti,
    }
    signing_input = f"{_jwt_segment({'alg': 'EdDSA', 'typ': 'JWT'})}.{_jwt_segment(claims)}"
    signature = without_suite(key.sign_raw(signing_input.encode("ascii")))
    return f"{signing_input}.{to_base64url(signature)}"


def _jwt_segment(document: Mapping[str, object]) -> str:
    return to_base64url(json.dumps(document, separators=(",", ":")).encode())


def unusable(cause: str) -> ApiError:
    """Returns the error for a response that this client cannot interpret."""
    return ApiError("api.unusable", cause, "check that the address belongs to a Medlock node")


def _unread(response: Response) -> aiohttp.ClientResponse:
    if response.unread is None:
        raise unusable("the response has no content")
    return response.unread


async def _collect(chunks: AsyncIterator[bytes], bytes_max: int) -> bytes | None:
    """Joins `chunks`. Returns None as soon as they exceed `bytes_max`."""
    body = bytearray()
    async for chunk in chunks:
        body += chunk
        if len(body) > bytes_max:
            return None
    return bytes(body)


async def _read_response(
    response: aiohttp.ClientResponse, chunks: AsyncIterator[bytes], bytes_max: int
) -> Response:
    body = await _collect(chunks, bytes_max)
    if body is None:
        raise unusable(f"the response exceeds {bytes_max} bytes")
    retry_after = response.headers.get("Retry-After", "")
    retry_after_s = float(retry_after) if _SECONDS.match(retry_after) else 0.0
    return Response(response.status, body, retry_after_s=min(retry_after_s, RETRY_AFTER_S_MAX))


def _problem(response: Response) -> ApiError:
    """Converts problem details (RFC 9457), or the first issue of a FHIR OperationOutcome, to an
    error with shortened, printable text."""
    try:
        document = msgspec.json.decode(response.body[:PROBLEM_BYTES_MAX])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        document = None
    details = document if isinstance(document, dict) else {}
    match details:
        case {
            "issue": [
                {
                    "details": {"coding": [dict(coding)], "text": text},
                    "expression": [field, *_],
                } as issue,
                *_,
            ]
        }:
            details = {**coding, "detail": text, "field": field, "fix": issue.get("diagnostics")}
    return ApiError(
        _printable(details, "code") or f"http.{response.status}",
        _printable(details, "detail") or f"the node responded with status {response.status}",
        _printable(details, "fix"),
        _printable(details, "field"),
        status=response.status,
    )


def _printable(document: dict[str, Any], name: str) -> str:
    text = document.get(name)
    if not isinstance(text, str):
        return ""
    return "".join(character for character in text[:PROBLEM_TEXT_MAX] if character.isprintable())


def _connection_error(error: BaseException) -> ApiError:
    if isinstance(error, aiohttp.ClientConnectorError):
        return ApiError(
            "api.unreachable",
            failure_cause(error),
            "check the address and that the node is running",
        )
    if isinstance(error, TimeoutError):
        return ApiError(_TIMEOUT, "the node did not respond in time", "try again")
    return ApiError(_CONNECTION_LOST, "the connection was lost", "try again")


def _proxy_error(error: ProxyFailed, *, once: bool) -> ApiError | _Retry:
    fix = "check HTTPS_PROXY and the proxy's rules, or add the node's host to NO_PROXY"
    failure = ApiError("api.proxy", str(error), fix)
    # With these statuses, the proxy is busy or cannot reach the node yet.
    if error.status in _RETRY_STATUSES and not once:
        return _Retry(failure)
    return failure


def _tls_error(error: aiohttp.ClientError) -> ApiError:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return ApiError(
            "api.tls",
            failure_cause(error),
            "use a host name that is in the certificate, and set SSL_CERT_FILE to the root of "
            "a private authority; the node must send a current certificate with its chain",
        )
    return ApiError(
        "api.tls",
        "the node's certificate is not trusted, or the node does not use TLS",
        "check the address and the certificate",
    )


def _stalled(what: str, limit_s: float) -> ApiError:
    return ApiError(
        _TIMEOUT,
        f"the {what} stalled for {limit_s:g} s, or stayed below {BYTES_PER_S_MIN >> 10} KiB/s",
        "check the connection to the node, and try again; on a slow link, use a longer timeout",
    )


def _checked_base(base: str) -> str:
    if _HOST_AND_PORT.match(base):
        advice = f"https://{base}, or http:// for a node on this machine that has no certificate"
        raise _wrong_url("the address does not start with https://", advice)
    try:
        url = URL(base)
        host = url.host or ""
    except ValueError:
        url, host = URL(), ""
    if not host or url.query_string or url.fragment or url.user or url.password:
        raise _wrong_url("the address is not a valid node URL")
    if url.scheme != "https" and not (url.scheme == "http" and _is_this_machine(host)):
        raise _wrong_url("connections without TLS are allowed only to this machine")
    return base.rstrip("/")


def _is_below(url: str, start: str) -> bool:
    """Returns whether `url` equals `start` or is a path below it, after normalizing both."""
    try:
        actual, base = str(URL(url)), str(URL(start))
    except ValueError:
        return False
    return actual == base or actual.startswith(f"{base}/")


def _wrong_url(cause: str, advice: str = "https://HOST:PORT, or http://127.0.0.1:PORT") -> ApiError:
    return ApiError("api.url", cause, f"use {advice}", "url")


def _is_this_machine(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
