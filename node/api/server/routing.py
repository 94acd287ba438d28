"""What a route of the table declares. A route that does not say who may call it cannot start."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from aiohttp import web

from node.api.auth.access import Access
from node.api.server.calls import JSON, MSGPACK, Call
from node.api.server.parameters import Parameter

Respond = Callable[[Call], Awaitable[web.StreamResponse]]
METHODS: Final = ("GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
Interface = Literal["fhir", "epcis"]
"""What a gateway speaks, each with refusals of its own."""


@dataclass(frozen=True, slots=True)
class Media:
    """A media type with the shape in it: a `Record`, or a JSON Schema written out, or bytes."""

    media_type: str
    shape: Any = None


@dataclass(frozen=True, slots=True)
class ResponseSpec:
    """A status that means success (or another plain answer), and its forms."""

    status: int
    description: str
    media: Sequence[Media] = ()


def responds_with(
    shape: Any, description: str = "as asked", status: int = 200
) -> tuple[ResponseSpec, ...]:
    """A document in both of its forms."""
    return (ResponseSpec(status, description, (Media(JSON, shape), Media(MSGPACK, shape))),)


@dataclass(frozen=True, slots=True)
class Route:
    """One line of the table. `problems` are the refusals beside those that every route has.

    Where it belongs to an `interface` of the gateway, refusals are those of that standard, the
    query is the route's own to read, and there is such a route only at a node with a gateway.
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
    """Parameters that are not declared are ignored, not refused."""
    aliases: Sequence[str] = ()
    """Other spellings of `path`."""
    head: bool = False
    """HEAD is answered too: as GET, without the body."""

    @property
    def pattern(self) -> str:
        """`path` as aiohttp's router takes it."""
        is_open = any(each.has_slashes for each in self.parameters)
        return self.path.removesuffix("}") + ":.*}" if is_open else self.path


@dataclass(frozen=True, slots=True)
class Extension:
    """What a node answers beside its own API.

    `refusals` say whatever goes wrong below a path as it is said there; `attach` puts into the
    application what the routes answer from; `reindex` makes its indexes anew from the chain, and
    tells how many entries they have.
    """

    routes: Sequence[Route]
    error_handlers: Mapping[str, Callable[[Exception], web.StreamResponse]]
    attach: Callable[[web.Application], None]
    reindex: Callable[[], Awaitable[Mapping[str, int]]]


class InvalidRouteError(Exception):  # noqa: N818 - what it is
    """The table is wrong, and the node must not listen."""


def check_table(routes: Sequence[Route]) -> None:
    """Raises `InvalidRouteError` unless every route says who may call it, and what it takes."""
    seen: set[tuple[str, str]] = set()
    names: set[str] = set()
    for route in routes:
        here = f"{route.method} {route.path}"
        access = route.access
        guarded = access is not None and bool(access.scopes or access.fhir)
        if access is None or not (access.public or guarded):
            raise InvalidRouteError(f"{here} does not say who may call it")
        if access.public and guarded:
            raise InvalidRouteError(f"{here} is public and asks for scopes")
        if route.method not in METHODS or not route.responses or not route.summary:
            raise InvalidRouteError(
                f"{here} has no method, answer or summary that can be described"
            )
        if (route.method, route.path) in seen or route.name in names:
            raise InvalidRouteError(f"{here} is declared twice")
        declared = {each.name for each in route.parameters if each.place == "path"}
        if declared != set(_placeholders(route.path)):
            raise InvalidRouteError(f"{here} does not declare its path's parameters")
        seen.add((route.method, route.path))
        names.add(route.name)


def _placeholders(path: str) -> list[str]:
    return [part[1:-1] for part in path.split("/") if part.startswith("{")]
