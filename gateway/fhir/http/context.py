"""One FHIR request: its caller and purpose, the gateway, and how responses are built."""

import gzip
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from functools import partial
from typing import Final, TypeVar

from aiohttp import web

from client.fhir_json import Value, canonical, parse
from gateway.fhir.http.left_out import OmittedRecords
from gateway.fhir.http.limits import DOCUMENT_BYTES_MAX, GZIP_BYTES_MIN, SEARCH_FORM_BYTES_MAX
from gateway.fhir.http.negotiation import (
    CONTENT_TYPE,
    JSON_TYPES,
    Prefer,
    accepts_gzip,
    check_format,
    prefer_of,
    purpose_of,
)
from gateway.fhir.model.bundles import Entry
from gateway.fhir.model.identity import etag
from gateway.fhir.model.outcome import problem
from gateway.fhir.model.search.query import decode_pairs
from gateway.gateway import Gateway
from gateway.http.app_key import gateway_of
from gateway.records.permissions import Requester
from gateway.records.record_index_view import View
from node.api.server.bodies import read_bounded, read_pairs
from node.api.server.calls import Call

T = TypeVar("T")
BASE: Final = "/fhir/R4"
Resource = dict[str, Value]


@dataclass(frozen=True, slots=True)
class RequestContext:
    """A request whose headers have been checked. `requester` is the caller with the stated purpose
    of use. With `entry`, query and body are those of this entry of a bundle."""

    call: Call
    gateway: Gateway
    requester: Requester
    prefer: Prefer
    omitted: OmittedRecords = field(default_factory=OmittedRecords)
    entry: Entry | None = None

    @property
    def request(self) -> web.Request:
        """The HTTP request."""
        return self.call.request

    @property
    def base(self) -> str:
        """See `base_of`."""
        return base_of(self.call)

    @property
    def path(self) -> str:
        """The URL below the base, without the query."""
        asked = None if self.entry is None else self.entry.request
        return self.request.path.removeprefix(BASE).rstrip("/") if asked is None else asked.path

    @property
    def query(self) -> list[tuple[str, str]]:
        """The URL's parameters in their order, without those for the format."""
        asked = None if self.entry is None else self.entry.request
        pairs = self.request.query.items() if asked is None else decode_pairs(asked.query or "")
        return [pair for pair in pairs if pair[0] not in {"_format", "_pretty"}]

    @property
    def has_body(self) -> bool:
        """False for a GET, and for a POST that says everything in its URL."""
        return self.request.body_exists if self.entry is None else self.entry.resource is not None

    def for_entry(self, entry: Entry, arguments: Mapping[str, str]) -> "RequestContext":
        """The exchange for an entry of this bundle, whose URL has `arguments` in its path."""
        return replace(self.fresh(), call=replace(self.call, arguments=arguments), entry=entry)

    def fresh(self) -> "RequestContext":
        """The same with nothing left out so far: the entries of a batch share one exchange."""
        return replace(self, omitted=OmittedRecords())

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Runs `work` outside of the event loop."""
        return await self.call.backend.in_thread(work)

    async def in_search_thread(self, work: Callable[[], T]) -> T:
        """Runs `work`, which searches, in a thread when it is the caller's turn."""
        return await self.gateway.search_executor.run(self.requester.principal, work)

    @contextmanager
    def view(self) -> Iterator[View]:
        """`RecordIndex.view` for an answer that lists resources, and so has to say if it is
        incomplete. Blocks."""
        with self.gateway.record_index.view(self.requester) as view:
            self.omitted.undecided |= view.row_filter.incomplete
            yield view

    def may(self, permissions: str, resource_type: str) -> bool:
        """True if the token's scopes permit it."""
        return self.call.authenticated.has_fhir_scope(permissions, resource_type)

    def require(self, permissions: str, resource_type: str, expression: str) -> None:
        """Raises `FhirProblem` (403) unless the token's scopes permit it."""
        if not self.may(permissions, resource_type):
            raise problem(
                403,
                "auth.scope",
                "the token does not allow this",
                expression,
                fix=f"ask for system/{resource_type}.{permissions}",
            )

    async def body(self, media_types: tuple[str, ...] = JSON_TYPES) -> Value:
        """The JSON document in the body, exactly as it was written."""
        if self.entry is not None:
            return self.entry.resource
        raw = await read_bounded(self.request, media_types, DOCUMENT_BYTES_MAX)
        return await self.in_thread(lambda: parse(raw))

    async def resource(self, *types: str) -> Resource:
        """The resource in the body; raises `FhirProblem` unless it is of one of `types`."""
        value = await self.body()
        if not isinstance(value, dict):
            raise problem(400, "fhir.not_a_resource", "a resource expected", "http.body")
        if value.get("resourceType") not in types:
            raise problem(
                400,
                "fhir.wrong_type",
                "the type of the resource differs from that in the path",
                "http.body.resourceType",
                code="structure",
                fix=f"send {' or '.join(types)}",
            )
        return value

    async def form(self) -> list[tuple[str, str]]:
        """The fields of a search form, after those of the URL (FHIR R4 §3.1.0.8.1)."""
        if not self.has_body:
            return self.query
        if self.entry is not None:
            text = "a search in a bundle has its parameters in the URL"
            raise problem(400, "bundle.resource", text, self.entry.resource_expression)
        fields = await read_pairs(self.request, SEARCH_FORM_BYTES_MAX)
        return self.query + [pair for pair in fields if pair[0] not in {"_format", "_pretty"}]


def base_of(call: Call) -> str:
    """The base of the URLs in responses; only host names that are this node's own."""
    return f"{call.api.base_url(call.request)}{BASE}"


def as_handler(
    work: Callable[[RequestContext], Awaitable[web.StreamResponse | Resource]],
    check: Callable[[web.Request], None] = check_format,
) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Turns `work` into a route that checks the format and the purpose of use first, and
    compresses the response unless it is streamed."""

    async def respond(call: Call) -> web.StreamResponse:
        check(call.request)
        requester = Requester(call.authenticated.principal, purpose_of(call.request))
        context = RequestContext(call, gateway_of(call), requester, prefer_of(call.request))
        result = await work(context)
        response = (
            raw_response(await context.in_thread(partial(canonical, result)))
            if isinstance(result, dict)
            else result
        )
        if isinstance(response, web.Response) and isinstance(body := response.body, bytes):
            response.headers["Vary"] = "Accept-Encoding"
            if len(body) >= GZIP_BYTES_MIN and accepts_gzip(call.request):
                response.body = await context.in_thread(lambda: compressed(body))
                response.headers["Content-Encoding"] = "gzip"
        return response

    return respond


def compressed(body: bytes) -> bytes:
    """`body` in gzip, at a level that is quick. Blocks."""
    return gzip.compress(body, compresslevel=3, mtime=0)


def resource_response(
    resource: Resource, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    """A response with `resource` as its body."""
    return raw_response(canonical(resource), status, headers)


def raw_response(
    body: bytes, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    """A response with canonical JSON as its body."""
    return web.Response(
        status=status, body=body, headers={**(headers or {}), "Content-Type": CONTENT_TYPE}
    )


def version_headers(version: int, at_ms: int) -> dict[str, str]:
    """`ETag` and `Last-Modified` of a version committed at `at_ms`."""
    return {"ETag": etag(version), "Last-Modified": http_date(at_ms)}


def http_date(at_ms: int) -> str:
    """RFC 9110 §5.6.7."""
    return formatdate(at_ms / 1_000, usegmt=True)
