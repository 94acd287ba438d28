"""Path and query parameters, validated before a handler runs.

Each value has one canonical form. Undeclared and repeated parameters are errors.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from aiohttp import web

from chain.types import MEMBER_ID_PATTERN
from node.api.server.limits import QUERY_TEXT_MAX, RECORDS_PAGE_MAX, STATE_KEY_BYTES_MAX
from node.api.server.problems import Problem

_DECIMAL: Final = "(0|[1-9][0-9]{0,18})"
Location = Literal["path", "query"]


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter of a route. `parse` raises ValueError for invalid text, or `InvalidMessage` if it
    has a more specific reason. `schema` documents the same constraints."""

    name: str
    location: Location
    parse: Callable[[str], Any]
    schema: Mapping[str, Any]
    description: str
    default: Any = None
    has_slashes: bool = False
    """Whether this parameter matches all the rest of the URL path, which may be empty."""


def identifier(name: str, size: int, description: str) -> Parameter:
    """Declares a URL path parameter for an ID or hash of exactly `size` bytes, in lowercase hex."""
    schema = {"type": "string", "pattern": f"^[0-9a-f]{{{2 * size}}}$"}
    return Parameter(name, "path", lambda text: _hex(text, size, size), schema, description)


def cursor(name: str, size: int, description: str) -> Parameter:
    """Declares a query parameter for an ID or page token: `size` bytes in hex, empty by default."""
    return replace(identifier(name, size, description), location="query", default=b"")


def number(
    name: str, minimum: int, maximum: int, description: str, default: int | None = None
) -> Parameter:
    """Declares a query parameter that takes a decimal integer."""
    schema: dict[str, Any] = {"type": "integer", "minimum": minimum, "maximum": maximum}
    if default is not None:
        schema["default"] = default
    return Parameter(
        name, "query", lambda text: _number(text, minimum, maximum), schema, description, default
    )


def choice(name: str, choices: Sequence[str], default: str, description: str) -> Parameter:
    """Declares a query parameter that takes one of `choices`."""
    schema = {"type": "string", "enum": list(choices), "default": default}
    parse = matching("|".join(map(re.escape, choices)))
    return Parameter(name, "query", parse, schema, description, default)


def named(
    name: str, parse: Callable[[str], str], description: str, location: Location = "query"
) -> Parameter:
    """Declares a path or query parameter whose text `parse` converts to its canonical form."""
    schema = {"type": "string", "minLength": 1, "maxLength": QUERY_TEXT_MAX}
    default = "" if location == "query" else None
    return Parameter(name, location, parse, schema, description, default)


def matching(pattern: str) -> Callable[[str], str]:
    """Returns a parser that accepts text only if all of it matches `pattern`."""

    def parse(text: str) -> str:
        if re.fullmatch(pattern, text) is None:
            raise ValueError
        return text

    return parse


def paginated(cursor_bytes: int) -> tuple[Parameter, Parameter]:
    """Declares the parameters `after` (a page token, `cursor_bytes` bytes long) and `limit`."""
    return cursor("after", cursor_bytes, NEXT), LIMIT


def read(
    declared: Sequence[Parameter], request: web.Request, *, whole_query: bool = True
) -> dict[str, Any]:
    """Returns the values of a request's `declared` parameters by name. With `whole_query`, a query
    parameter that is not declared is an error."""
    known = {parameter.name for parameter in declared if parameter.location == "query"}
    if whole_query and not known.issuperset(request.query):
        raise _invalid("query", "this route has no such parameter", "unknown_parameter")
    return {parameter.name: _read(parameter, request) for parameter in declared}


def _read(parameter: Parameter, request: web.Request) -> Any:
    if parameter.location == "path":
        texts = [request.match_info[parameter.name]]
    else:
        texts = request.query.getall(parameter.name, [])
    if not texts:
        return parameter.default
    field = f"{parameter.location}.{parameter.name}"
    if len(texts) > 1 or len(texts[0]) > QUERY_TEXT_MAX:
        raise _invalid(field, "the value is too long or given more than once", "wrong_parameter")
    try:
        return parameter.parse(texts[0])
    except ValueError:
        raise _invalid(field, f"expected: {parameter.description}", "wrong_parameter") from None


def _invalid(field: str, detail: str, code: str) -> Problem:
    return Problem(400, f"http.{code}", detail, field=field, fix="see /openapi.json")


def _hex(text: str, bytes_min: int, bytes_max: int) -> bytes:
    raw = bytes.fromhex(text)
    if raw.hex() != text or not bytes_min <= len(raw) <= bytes_max:
        raise ValueError
    return raw


def _number(text: str, minimum: int, maximum: int) -> int:
    value = int(matching(_DECIMAL)(text))
    if not minimum <= value <= maximum:
        raise ValueError
    return value


def _block(text: str) -> int | bytes | None:
    if text == "latest":
        return None
    return _hex(text, 32, 32) if len(text) == 64 else _number(text, 0, 2**63 - 1)


NEXT: Final = "the `next` value of the previous page"
LIMIT: Final = number("limit", 1, RECORDS_PAGE_MAX, "the maximum number of items on a page", 50)
AFTER_VERSION: Final = number("after", 0, 2**32 - 1, NEXT, 0)
PATIENT: Final = identifier("owner", 16, "a patient's ID, or an organization's owner ID")
MEMBER: Final = Parameter(
    "member",
    "path",
    matching(MEMBER_ID_PATTERN),
    {"type": "string", "pattern": f"^{MEMBER_ID_PATTERN}$"},
    "the organization's ID",
)
HEIGHT: Final = replace(number("height", 0, 2**63 - 1, "a block's height"), location="path")
BLOCK: Final = Parameter(
    "block",
    "path",
    _block,
    {"type": "string", "pattern": f"^(latest|{_DECIMAL}|[0-9a-f]{{64}})$"},
    "a height, a block hash in hex, or `latest`",
)
STATE_KEY: Final = Parameter(
    "key",
    "path",
    lambda text: _hex(text, 1, STATE_KEY_BYTES_MAX),
    {"type": "string", "pattern": f"^([0-9a-f]{{2}}){{1,{STATE_KEY_BYTES_MAX}}}$"},
    "a state key in hex",
)
