"""Input parameters and paging links for operations and history."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Final
from urllib.parse import quote, urlencode

from client.fhir_json import Number, Value, canonical
from gateway.fhir.identity import to_milliseconds
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.search.index import Position
from gateway.fhir.search.paging import open_position, seal_position
from gateway.fhir.search.query import PAGE, PARAMETERS_MAX, QUERY_CHARACTERS_MAX
from gateway.fhir.search.ranges import DateRange, parse_date
from gateway.http.fhir.context import RequestContext
from gateway.http.fhir.reads import unknown_parameter
from gateway.http.fhir.searches import PAGE_KEY, requester_bytes

_LISTS: Final = frozenset({"_type", "_typeFilter", "type", "profile"})
"""Parameters that may be repeated, which is equivalent to a comma-separated list."""


@dataclass(frozen=True, slots=True, repr=False)
class Inputs:
    """The parameters of an operation or history request, as query-string values. The accessors
    raise `FhirProblem` (400) for invalid values."""

    context: RequestContext
    values: Mapping[str, str]

    @staticmethod
    async def of(context: RequestContext, known: Collection[str]) -> "Inputs":
        """Reads an operation's parameters from the URL and a posted Parameters resource, rejecting
        names not in `known`."""
        pairs = context.query
        if context.has_body:
            sent = (await context.resource("Parameters")).get("parameter", [])
            if not isinstance(sent, list) or len(sent) > PARAMETERS_MAX:
                raise _wrong_parameter(f"expected a list of at most {PARAMETERS_MAX} parameters")
            pairs += await context.in_thread(lambda: [_pair(each) for each in sent])
        if sum(len(value) for _, value in pairs) > QUERY_CHARACTERS_MAX:
            raise _wrong_parameter(f"the parameters exceed {QUERY_CHARACTERS_MAX} characters")
        values: dict[str, str] = {}
        for name, value in (each for each in pairs if each[1]):
            if name not in known:
                raise unknown_parameter()
            if name in values and name not in _LISTS:
                raise problem(400, "search.repeated", "repeated parameter", f"http.{name}")
            values[name] = f"{values[name]},{value}" if name in values else value
        return Inputs(context, values)

    def instant(self, name: str) -> int | None:
        """Returns the timestamp parameter `name` in Unix ms, or None if it is absent. A space
        counts as `+`, because clients often fail to escape the `+` of a UTC offset."""
        if name not in self.values:
            return None
        at_ms = to_milliseconds(self.values[name].replace(" ", "+"))
        if at_ms is None:
            raise _wrong(name, "expected an instant with a time zone")
        return at_ms

    def date(self, name: str) -> DateRange | None:
        """Parses the date parameter `name` as the period that it covers, such as a whole day. Uses
        the gateway's time zone unless the value has its own."""
        if name not in self.values:
            return None
        found = parse_date(self.values[name], self.context.gateway.time_zone)
        if found is None:
            raise _wrong(name, "expected a date")
        return found

    def count(self, most: int) -> int | None:
        """Returns the page size requested with `_count`, capped at `most`, or None if absent."""
        text = self.values.get("_count")
        if text is None:
            return None
        if not (text.isascii() and text.isdigit()) or len(text) > 9 or int(text) == 0:
            raise _wrong("_count", "expected a positive integer")
        return min(int(text), most)

    def position(self) -> Position | None:
        """Returns where the page starts, from the request's page token, or None for page one."""
        return open_position(self.values[PAGE], *self._binding()) if PAGE in self.values else None

    def links(self, following: Position | None) -> list[Value]:
        """Returns the paging links of the result Bundle: `self`, and `next` if there is a next
        page. `following` is the position at which that page starts."""
        pages = {"self": self.values.get(PAGE)}
        if following is not None:
            pages["next"] = seal_position(following, *self._binding())
        return [
            {"relation": name, "url": self.context.base + self._url(page)}
            for name, page in pages.items()
        ]

    def _url(self, page: str | None) -> str:
        pairs = sorted(each for each in self.values.items() if each[0] != PAGE)
        pairs += [] if page is None else [(PAGE, page)]
        query = urlencode(pairs, quote_via=quote, safe=",:|/")
        return f"{self.context.path}?{query}".removesuffix("?")

    def _binding(self) -> tuple[bytes, bytes, int, bytes]:
        gateway = self.context.gateway
        digest = sha256(self._url(None).encode()).digest()[:16]
        now_ms = gateway.chain.clock.wall_ms()
        return digest, gateway.vault.derive(PAGE_KEY), now_ms, requester_bytes(self.context)


def _pair(parameter: Value) -> tuple[str, str]:
    members = parameter if isinstance(parameter, dict) else {}
    name = members.get("name")
    values = [value for key, value in members.items() if key.startswith("value")]
    if not isinstance(name, str) or len(values) != 1:
        raise _wrong_parameter("each parameter needs a name and exactly one value")
    return name, _as_query_value(values[0])


def _as_query_value(value: Value) -> str:
    match value:
        case str(text) | {"reference": str(text)}:
            return text
        case Number() | bool():
            return canonical(value).decode()
        case {"system": str(system), "code": str(code)} | {
            "system": str(system),
            "value": str(code),
        }:
            return f"{system}|{code}"
        case {"coding": list(codings)}:
            return ",".join(map(_as_query_value, codings))
    raise _wrong_parameter("expected a primitive value, a reference, or codes with a system")


def _wrong_parameter(text: str) -> FhirProblem:
    return problem(400, "fhir.wrong_parameter", text, "Parameters.parameter", code="structure")


def _wrong(name: str, text: str) -> FhirProblem:
    return problem(400, f"search.wrong_{name.lstrip('_')}", text, f"http.{name}", code="value")
