"""Input parameters and paging links for operations and history."""

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from urllib.parse import quote, urlencode

from chain.exact_json import Value
from gateway.fhir.identity import to_milliseconds
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.search.index import Position
from gateway.fhir.search.paging import open_position, seal_position
from gateway.fhir.search.query import PAGE
from gateway.fhir.search.ranges import DateRange, parse_date
from gateway.repository.context import Context
from gateway.repository.searchsets import PAGE_KEY, requester_bytes


@dataclass(frozen=True, slots=True, repr=False)
class Inputs:
    """The parameters of an operation or history request, as query-string values. The accessors
    raise `FhirProblem` (400) for invalid values."""

    context: Context
    path: str
    """The URL path relative to the FHIR base, which paging links repeat."""
    values: Mapping[str, str]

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
        found = parse_date(self.values[name], self.context.store.time_zone)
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
            {"relation": name, "url": self.context.caller.base + self._url(page)}
            for name, page in pages.items()
        ]

    def _url(self, page: str | None) -> str:
        pairs = sorted(pair for pair in self.values.items() if pair[0] != PAGE)
        if page is not None:
            pairs.append((PAGE, page))
        query = urlencode(pairs, quote_via=quote, safe=",:|/")
        return f"{self.path}?{query}".removesuffix("?")

    def _binding(self) -> tuple[bytes, bytes, int, bytes]:
        store = self.context.store
        digest = sha256(self._url(None).encode()).digest()[:16]
        now_ms = store.chain.clock.wall_ms()
        return digest, store.vault.derive(PAGE_KEY), now_ms, requester_bytes(self.context)


def _wrong(name: str, text: str) -> FhirProblem:
    return problem(400, f"search.wrong_{name.lstrip('_')}", text, f"http.{name}", code="value")
