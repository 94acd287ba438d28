"""The context of a FHIR request, and helpers for building responses."""

import gzip
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from email.utils import formatdate
from functools import partial
from typing import Final
from urllib.parse import unquote

from aiohttp import web

from chain.exact_json import Value, canonical, parse
from client.wire import CORRECTION_HEADER, IDEMPOTENCY_HEADER, PATIENT_HEADER, USER_HEADER
from gateway.fhir.bundles import Entry
from gateway.fhir.identity import etag
from gateway.fhir.names import Resource, source_of
from gateway.fhir.outcome import from_denial, problem
from gateway.fhir.search.query import decode_pairs
from gateway.http.app_keys import RESOURCES
from gateway.http.fhir.negotiation import (
    CONTENT_TYPE,
    JSON_TYPES,
    Prefer,
    accepts_gzip,
    check_format,
    prefer_of,
    purpose_of,
)
from gateway.records.permissions import Requester
from gateway.repository.caller import Caller
from gateway.repository.limits import DOCUMENT_BYTES_MAX, GZIP_BYTES_MIN, SEARCH_FORM_BYTES_MAX
from gateway.repository.repository import Repository
from gateway.repository.store import ResourceStore
from gateway.signin.staff_names import NAME_LENGTH_MAX
from ledger import queries
from ledger.access.decision import APP_PURPOSE, EMERGENCY_PURPOSE, Decision
from node.api.server.bodies import in_utf8, read_bounded, read_pairs
from node.api.server.calls import Call
from node.backend import Busy

BASE: Final = "/fhir/R4"
_BODY: Final = web.RequestKey("fhir_body", bytes)


@dataclass(frozen=True, slots=True)
class RequestContext:
    """A FHIR request with validated headers, and its caller's repository. If `entry` is set, the
    query and body come from that bundle entry."""

    call: Call
    repository: Repository
    prefer: Prefer
    entry: Entry | None = None

    @property
    def caller(self) -> Caller:
        return self.repository.caller

    @property
    def store(self) -> ResourceStore:
        return self.repository.store

    @property
    def request(self) -> web.Request:
        return self.call.request

    @property
    def source(self) -> str:
        """The URI of this organization, which responses show as `meta.source` of a write."""
        return source_of(self.store.chain.member, self.caller.requester.principal)

    @property
    def path(self) -> str:
        """The URL path relative to the FHIR base."""
        entry_request = None if self.entry is None else self.entry.request
        return (
            self.request.path.removeprefix(BASE).rstrip("/")
            if entry_request is None
            else entry_request.path
        )

    @property
    def query(self) -> list[tuple[str, str]]:
        """The query parameters in order, excluding `_format` and `_pretty`."""
        entry_request = None if self.entry is None else self.entry.request
        pairs = (
            self.request.query.items()
            if entry_request is None
            else decode_pairs(entry_request.query or "")
        )
        return [pair for pair in pairs if pair[0] not in {"_format", "_pretty"}]

    @property
    def has_body(self) -> bool:
        return self.request.body_exists if self.entry is None else self.entry.resource is not None

    def for_entry(self, entry: Entry, arguments: Mapping[str, str]) -> RequestContext:
        """Returns the context for a bundle entry whose URL has the path parameters `arguments`."""
        call = replace(self.call, arguments=arguments)
        return RequestContext(call, self.repository.fresh(), self.prefer, entry)

    def for_read(self) -> RequestContext:
        """Returns the context for a read-only interaction, which counts toward the limits on
        responses and ends if its caller leaves. A write must do neither."""
        part = None if self.entry is None else self.entry.index
        reserve = partial(self.call.held_response.reserve, part=part)
        reserve(1)  # Without any room, not even the search should be logged.
        return replace(self, repository=self.repository.reserving(reserve))

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self.store.chain.in_thread(work)

    @property
    def warning_header(self) -> dict[str, str]:
        """For break-glass access, the HTTP header warning that only part of the patient's records
        is visible. Unlike a Bundle, a single resource has no place for a warning."""
        is_emergency = self.caller.requester.purpose == EMERGENCY_PURPOSE
        return {"Medlock-Warning": "search.emergency"} if is_emergency else {}

    async def body[T](
        self, use: Callable[[Value], T], media_types: tuple[str, ...] = JSON_TYPES
    ) -> T:
        """Parses the JSON body and passes it to `use`, in one trip to a thread. Its `Content-Type`
        must be one of `media_types`."""
        if self.entry is not None:
            return await self.in_thread(partial(use, self.entry.resource))
        raw = await self.raw_body(media_types)
        return await self.in_thread(lambda: use(parse(in_utf8(self.request, raw))))

    async def raw_body(self, media_types: tuple[str, ...] | None = None) -> bytes:
        """Returns the request's body, which is read only once."""
        if _BODY not in self.request:
            self.request[_BODY] = await read_bounded(self.request, media_types, DOCUMENT_BYTES_MAX)
        return self.request[_BODY]

    async def form(self) -> list[tuple[str, str]]:
        """Returns the URL's parameters followed by those of a posted form (FHIR R4 §3.1.0.8.1)."""
        if not self.has_body:
            return self.query
        if self.entry is not None:
            text = "a search in a bundle must have its parameters in the URL"
            raise problem(400, "bundle.resource", text, self.entry.resource_expression)
        fields = await read_pairs(self.request, SEARCH_FORM_BYTES_MAX)
        return self.query + [pair for pair in fields if pair[0] not in {"_format", "_pretty"}]


def as_resource(value: Value, *types: str) -> Resource:
    """Returns the request body `value`. Raises `FhirProblem` (400) unless it is a resource of one
    of the `types`."""
    if not isinstance(value, dict):
        raise problem(400, "fhir.not_a_resource", "expected a FHIR resource", "http.body")
    if value.get("resourceType") not in types:
        raise problem(
            400,
            "fhir.wrong_type",
            "the resource type does not match the URL",
            "http.body.resourceType",
            code="structure",
            fix=f"send {' or '.join(types)}",
        )
    return value


def base_of(call: Call) -> str:
    """Returns the FHIR base URL for the response to the API request `call`. Its host is always one
    of this node's own host names."""
    return f"{call.api.base_url(call.request)}{BASE}"


def as_handler(
    work: Callable[[RequestContext], Awaitable[web.StreamResponse | Resource]],
    check: Callable[[web.Request], None] = check_format,
    *,
    is_export: bool = False,
) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Wraps `work` in a route handler that first validates the response format (with `check`) and
    the purpose of use, and compresses responses that are not streamed. The purpose of an export
    (`is_export`) is checked when its job starts."""

    async def respond(call: Call) -> web.StreamResponse:
        check(call.request)
        store = call.request.app[RESOURCES]
        prefer = prefer_of(call.request)
        caller = _caller_of(call, prefer)
        if caller.is_service and not is_export:
            check_purpose(call, caller.requester)
        if caller.requester.is_app:
            # The ledger checks only the app's consents, so its approval must be checked here.
            if not await store.chain.is_current():
                cause = "this node cannot reach enough validators to confirm the app's connection"
                raise Busy("quorum.out_of_reach", cause)
            await call.recheck_access()
        if USER_HEADER in call.request.headers:
            caller = await _with_user(store, caller, call.request.headers.getall(USER_HEADER))
        context = RequestContext(call, Repository(store, caller), prefer)
        result = await work(context)
        response: web.StreamResponse
        if isinstance(result, dict):
            encoded = await context.in_thread(partial(canonical, result))
            response = raw_response(encoded)
        else:
            response = result
        if not response.prepared:
            response.headers.update(context.warning_header)
        if isinstance(response, web.Response) and isinstance(response.body, bytes):
            body = response.body
            response.headers["Vary"] = "Accept-Encoding"
            if len(body) >= GZIP_BYTES_MIN and accepts_gzip(call.request):
                response.body = await context.in_thread(lambda: compressed(body))
                response.headers["Content-Encoding"] = "gzip"
        return response

    return respond


def check_purpose(call: Call, requester: Requester) -> None:
    """Raises `FhirProblem` (403) if a service was not enrolled for the purpose of its request. The
    ledger would deny each record, but a search would then look empty."""
    entry = queries.principal(call.request.app[RESOURCES].chain.state, requester.principal)
    if entry is None or not entry.has_purpose(requester.purpose):
        denial = Decision(False, None, None, "reader.wrong_purpose", ())
        raise from_denial(denial, "http.purpose-of-use")


def treating_caller(call: Call) -> Caller:
    """Describes the caller of a request for treatment, whatever its headers say."""
    known = call.authenticated
    return Caller(Requester(known.principal, "TREAT"), known.kind == "service", known.scopes)


def _caller_of(call: Call, prefer: Prefer) -> Caller:
    """Describes the caller of an HTTP request. Raises `FhirProblem` (400) for an invalid header."""
    known, headers = call.authenticated, call.request.headers
    purpose = purpose_of(call.request) if known.consent is None else APP_PURPOSE
    correction = headers.get(CORRECTION_HEADER, "false")
    if correction not in {"true", "false"}:
        text, where = f"{CORRECTION_HEADER} must be true or false", "http.medlock-correction"
        raise problem(400, "http.correction", text, where, code="value")
    return Caller(
        Requester(known.principal, purpose, known.consent),
        is_service=known.kind == "service",
        scopes=known.scopes,
        base=base_of(call),
        idempotency_key=headers.get(IDEMPOTENCY_HEADER) or None,
        expected_patient=headers.get(PATIENT_HEADER),
        is_correcting=correction == "true",
        is_lenient=prefer.lenient,
        wants_demo_wallets=prefer.demo_wallet,
        wants_persons=prefer.person,
    )


async def _with_user(store: ResourceStore, caller: Caller, values: list[str]) -> Caller:
    """Returns `caller` with the user whom the `values` of its `Medlock-User` header name."""
    place, name = "http.medlock-user", unquote(values[0], errors="surrogateescape").strip()
    if not caller.is_service:
        text, fix = "only a service can read for a user", f"omit the {USER_HEADER} header"
        raise problem(400, "http.user", text, place, code="value", fix=fix)
    if len(values) > 1 or not 1 <= len(name) <= NAME_LENGTH_MAX or not name.isprintable():
        text = f"{USER_HEADER} must be one name of 1 to {NAME_LENGTH_MAX} printable characters"
        fix = "percent-encode the UTF-8 of characters outside ASCII"
        raise problem(400, "http.user", text, place, code="value", fix=fix)
    register = partial(store.users.register, caller.requester.principal, name)
    user = await store.chain.in_thread(register)
    if user is None:
        text = "this service has named too many different users"
        fix = "enroll a new service, and send the same name in all of a user's requests"
        raise problem(422, "http.user", text, place, code="too-costly", fix=fix)
    await store.shared.flush_if_possible()
    return replace(caller, requester=replace(caller.requester, user=user))


def compressed(body: bytes) -> bytes:
    """Compresses `body` with gzip at a fast level. Call this from a worker thread."""
    return gzip.compress(body, compresslevel=3, mtime=0)


def resource_response(
    resource: Resource, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    return raw_response(canonical(resource), status, headers)


def raw_response(
    body: bytes, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    """Returns a FHIR response whose body is already serialized."""
    return web.Response(
        status=status, body=body, headers={**(headers or {}), "Content-Type": CONTENT_TYPE}
    )


def version_headers(version: int, at_ms: int) -> dict[str, str]:
    """Returns the `ETag` and `Last-Modified` headers for a version committed at `at_ms`."""
    return {"ETag": etag(version), "Last-Modified": http_date(at_ms)}


def http_date(at_ms: int) -> str:
    return formatdate(at_ms / 1_000, usegmt=True)
