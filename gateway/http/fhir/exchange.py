"""One FHIR request: its caller and purpose, the gateway, and how responses are built."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from typing import Final, TypeVar

from aiohttp import web

from client.fhir_json import Value, canonical, parse
from gateway.fhir.identity import etag
from gateway.fhir.outcome import problem
from gateway.gateway import Gateway
from gateway.http.app_key import gateway_of
from gateway.http.fhir.left_out import LeftOut
from gateway.http.fhir.limits import DOCUMENT_BYTES_MAX, SEARCH_FORM_BYTES_MAX
from gateway.http.fhir.negotiation import (
    CONTENT_TYPE,
    JSON_TYPES,
    Prefer,
    check_format,
    prefer_of,
    purpose_of,
)
from gateway.records.permissions import Requester
from node.api.bodies import read_bounded, read_pairs
from node.api.calls import Call

T = TypeVar("T")
BASE: Final = "/fhir/R4"
Resource = dict[str, Value]


@dataclass(frozen=True, slots=True)
class Exchange:
    """A request whose headers have been checked. `requester` is the caller with the stated purpose
    of use."""

    call: Call
    gateway: Gateway
    requester: Requester
    prefer: Prefer
    left_out: LeftOut = field(default_factory=LeftOut)

    @property
    def request(self) -> web.Request:
        """The HTTP request."""
        return self.call.request

    @property
    def base(self) -> str:
        """See `base_of`."""
        return base_of(self.call)

    @property
    def query(self) -> list[tuple[str, str]]:
        """The URL's parameters in their order, without those for the format."""
        return [
            pair for pair in self.request.query.items() if pair[0] not in {"_format", "_pretty"}
        ]

    def afresh(self) -> "Exchange":
        """The same with nothing left out so far: the entries of a batch share one exchange."""
        return replace(self, left_out=LeftOut())

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Runs `work` outside of the event loop."""
        return await self.call.backend.in_thread(work)

    def may(self, permissions: str, resource_type: str) -> bool:
        """True if the token's scopes permit it."""
        return self.call.authenticated.may_fhir(permissions, resource_type)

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

    async def body(self) -> Value:
        """The JSON document in the body, exactly as it was written."""
        raw = await read_bounded(self.request, JSON_TYPES, DOCUMENT_BYTES_MAX)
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
        fields = await read_pairs(self.request, SEARCH_FORM_BYTES_MAX)
        return self.query + [pair for pair in fields if pair[0] not in {"_format", "_pretty"}]


def base_of(call: Call) -> str:
    """The base of the URLs in responses; only host names that are this node's own."""
    return f"{call.api.base_url(call.request)}{BASE}"


def served(
    work: Callable[[Exchange], Awaitable[web.StreamResponse]],
) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Turns `work` into a route that checks the format and the purpose of use first."""

    async def respond(call: Call) -> web.StreamResponse:
        check_format(call.request)
        requester = Requester(call.authenticated.principal, purpose_of(call.request))
        return await work(Exchange(call, gateway_of(call), requester, prefer_of(call.request)))

    return respond


def answer(
    resource: Resource, status: int = 200, headers: Mapping[str, str] | None = None
) -> web.Response:
    """A response with `resource` as its body."""
    return raw_answer(canonical(resource), status, headers)


def raw_answer(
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
