"""Route declarations. A node does not start if any route lacks an access rule."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import wraps
from types import NoneType
from typing import Any, Final, Literal

from aiohttp import web
from msgspec import structs

from chain.document import from_document
from client.endpoints import Endpoint, Operation
from client.models.paging import GoodsReport
from node.api.auth.access import Access
from node.api.server.bodies import read_document
from node.api.server.calls import JSON, MSGPACK, Call
from node.api.server.paging import with_product_names
from node.api.server.parameters import Parameter
from node.api.server.problems import Explain

type Handler[T] = Callable[[Call], Awaitable[T]]
Respond = Handler[web.StreamResponse]
type BodyHandler[B, R] = Callable[[Call, B], Awaitable[R]]
METHODS: Final = ("GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
Interface = Literal["fhir", "epcis"]
"""A standard API that the gateway serves, FHIR or EPCIS, each with its own error format."""
OBJECT: Final[dict[str, Any]] = {"type": "object"}
TEXT: Final[dict[str, Any]] = {"type": "string"}
BYTES: Final[dict[str, Any]] = {"type": "string", "contentMediaType": "application/octet-stream"}


@dataclass(frozen=True, slots=True)
class Media:
    """A media type and its `schema`: a Python type, a literal JSON Schema, or None for any."""

    media_type: str
    schema: Any = None


@dataclass(frozen=True, slots=True)
class ResponseSpec:
    """A response that is not an error, with the media types in which it is available."""

    status: int
    description: str
    media: Sequence[Media] = ()


def responds_with(
    schema: Any, description: str = "Success", status: int = 200
) -> tuple[ResponseSpec, ...]:
    """Declares a response that is available as JSON and as MessagePack."""
    if schema == dict[str, Any]:
        schema = OBJECT
    return (ResponseSpec(status, description, (Media(JSON, schema), Media(MSGPACK, schema))),)


def responds_as(media_type: str, schema: Any, description: str) -> tuple[ResponseSpec, ...]:
    """Declares a 200 response in a single media type."""
    return (ResponseSpec(200, description, (Media(media_type, schema),)),)


@dataclass(frozen=True, slots=True, eq=False)
class Route:
    """One operation of the API. `problems` lists the HTTP error statuses that it can return, in
    addition to those that any route can.

    `interface` is set if the route implements a standard such as FHIR. Such a route exists only on
    nodes with a gateway, uses that standard's error format, and parses its own query string.
    """

    method: str
    path: str
    name: str
    summary: str
    respond: Respond
    access: Access | None = None
    responses: Sequence[ResponseSpec] = ()
    parameters: Sequence[Parameter] = ()
    body: Sequence[Media] = ()
    problems: Sequence[int] = ()
    development: bool = False
    interface: Interface | None = None
    any_query: bool = False
    """Whether undeclared query parameters are ignored instead of causing an error."""
    aliases: Sequence[str] = ()
    head: bool = False
    description: str = ""

    @property
    def pattern(self) -> str:
        """The path in the syntax of aiohttp's router."""
        takes_rest = any(parameter.has_slashes for parameter in self.parameters)
        return self.path.removesuffix("}") + ":.*}" if takes_rest else self.path


class Router(list[Route]):
    """The routes of one module, collected by decorators.

    A handler's name becomes the OpenAPI operation ID (in camel case), the first paragraph of its
    docstring the summary, and the rest the description.
    """

    def get[T](
        self, endpoint: Endpoint[T], access: Access, *parameters: Parameter, **options: Any
    ) -> Callable[[Handler[T]], Handler[T]]:
        """Returns a decorator that registers a GET handler for `endpoint`, which defines the path
        and the response type for both client and server."""

        def register(handler: Handler[T]) -> Handler[T]:
            is_about_goods = hasattr(endpoint.response, "product_names")

            @wraps(handler)
            async def respond(call: Call) -> web.StreamResponse:
                found = await handler(call)
                if call.freshness != "current" and isinstance(found, GoodsReport):
                    found = structs.replace(found, current=False)
                return call.reply(
                    await with_product_names(call, found) if is_about_goods else found
                )

            responses = responds_with(endpoint.response)
            self.route(f"GET {endpoint.path}", access, responses, *parameters, **options)(respond)
            return handler

        return register

    def post[B, R](
        self, operation: Operation[B, R], access: Access, *parameters: Parameter, **options: Any
    ) -> Callable[[BodyHandler[B, R]], BodyHandler[B, R]]:
        """Returns a decorator that registers a POST handler for `operation`, which defines the path
        and the types for both client and server. The handler gets the decoded body."""

        def register(handler: BodyHandler[B, R]) -> BodyHandler[B, R]:
            @wraps(handler)
            async def with_body(call: Call) -> R:
                document = await read_document(call.request)
                return await handler(call, from_document(operation.body, document))

            self.post_unread(operation, access, *parameters, **options)(with_body)
            return handler

        return register

    def post_unread[R](
        self,
        operation: Operation[Any, R],
        access: Access,
        *parameters: Parameter,
        status: int = 200,
        success: str = "Success",
        **options: Any,
    ) -> Callable[[Handler[R]], Handler[R]]:
        """Works like `post`, for a handler that has no body to read, or reads it in its own way.
        `success` describes the response with the HTTP `status`."""

        def register(handler: Handler[R]) -> Handler[R]:
            @wraps(handler)
            async def respond(call: Call) -> web.StreamResponse:
                return call.reply(await handler(call), status)

            line = f"POST {operation.path}"
            responses = responds_with(operation.response, success, status)
            body = () if operation.body is NoneType else (Media(JSON, operation.body),)
            self.route(line, access, responses, *parameters, body=body, **options)(respond)
            return handler

        return register

    def route(
        self,
        request_line: str,
        access: Access,
        responses: Sequence[ResponseSpec],
        *parameters: Parameter,
        **options: Any,
    ) -> Callable[[Respond], Respond]:
        """Returns a decorator that registers a handler for `request_line` ("METHOD /path").

        The handler builds the HTTP response itself. Keyword arguments set the route's options.
        """
        method, path = request_line.split()
        if "{" in path:
            options["problems"] = (404, *options.get("problems", ()))

        def register(respond: Respond) -> Respond:
            name = re.sub("_(.)", lambda letter: letter[1].upper(), respond.__name__)
            paragraphs = (
                " ".join(paragraph.split()) for paragraph in (respond.__doc__ or "").split("\n\n")
            )
            summary = next(paragraphs).removesuffix(".")
            route = Route(method, path, name, summary, respond, access, responses, parameters)
            self.append(replace(route, description="\n\n".join(paragraphs), **options))
            return respond

        return register


@dataclass(frozen=True, slots=True)
class Extension:
    """The additions of a gateway to a node's API.

    `error_handlers` maps a path prefix to the function that formats errors below it. `attach`
    stores the objects that the gateway's handlers need in the aiohttp application. `reindex`
    rebuilds the gateway's indexes from the chain and returns their sizes or, with `wait=False`,
    its progress.
    """

    routes: Sequence[Route]
    error_handlers: Mapping[str, Callable[[Exception, Explain], web.StreamResponse]]
    attach: Callable[[web.Application], None]
    reindex: Callable[..., Awaitable[Mapping[str, object]]]


class InvalidRouteError(Exception):
    """A route is declared incorrectly, so the node must not start."""


def check_table(routes: Sequence[Route]) -> None:
    """Raises `InvalidRouteError` unless every route is unique, is fully described and has an access
    rule."""
    seen: set[tuple[str, str]] = set()
    names: set[str] = set()
    for route in routes:
        label = f"{route.method} {route.path}"
        access = route.access
        guarded = access is not None and bool(access.scopes or access.fhir)
        if access is None or not (access.public or guarded):
            raise InvalidRouteError(f"{label} has no access rule")
        if access.public and guarded:
            raise InvalidRouteError(f"{label} is public but requires scopes")
        if route.method not in METHODS or not route.responses or not route.summary:
            raise InvalidRouteError(f"{label} needs a valid method, a response and a summary")
        if (route.method, route.path) in seen or route.name in names:
            raise InvalidRouteError(f"{label} is declared twice")
        declared = {
            parameter.name for parameter in route.parameters if parameter.location == "path"
        }
        if declared != set(re.findall(r"\{(\w+)\}", route.path)):
            raise InvalidRouteError(f"{label} does not declare its path parameters")
        seen.add((route.method, route.path))
        names.add(route.name)
