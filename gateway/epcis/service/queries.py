"""Named queries, which are stored until they are deleted (EPCIS 2.0 §12.7)."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from chain.exact_json import Value, canonical
from gateway.core.chain import Chain
from gateway.core.locks import TimedSemaphore
from gateway.core.shared_map import SharedMap
from gateway.epcis.model.query import Query, QueryContext, from_document
from gateway.epcis.problem import EpcisProblem, not_found
from gateway.epcis.service.stored_queries import (
    NAME,
    NAMED_QUERY,
    QUERY_BYTES_MAX,
    RESERVED,
    NamedQuery,
)
from limits.budget import FairBudget
from limits.usage import Producer, Usage

QUERIES_MAX: Final = 1_000


class Queries:
    """The gateway's named queries, cached in memory and stored in the database."""

    def __init__(self, chain: Chain, storage: SharedMap) -> None:
        self._chain = chain
        self._storage = storage
        self._queries: dict[str, NamedQuery] = {}
        self._changing = TimedSemaphore()
        self.has_damaged = False
        """Whether a stored query could not be loaded."""

    async def load(self) -> None:
        """Loads the stored queries. Must be called before any other method."""
        async with self._changing:
            stored, count = await self._chain.in_thread(
                lambda: (self._storage.values(NAMED_QUERY.decode), len(self._storage))
            )
            self._queries = {query.name: query for query in stored}
        self.has_damaged = len(stored) < count

    def usage(self) -> Usage:
        return self._quota().usage("named queries", Producer.CALLERS)

    def _quota(self) -> FairBudget:
        return FairBudget.among(QUERIES_MAX, (query.caller for query in self._queries.values()))

    async def create(self, caller: bytes, document: Mapping[str, Value]) -> NamedQuery:
        """Durably creates a query from `{"name": …, "query": {…}}`. Raises `EpcisProblem` if it is
        invalid, its name is taken, or `caller` has too many queries."""
        name, definition = document.get("name"), document.get("query")
        if not isinstance(name, str) or not re.match(NAME, name) or name in RESERVED:
            raise _invalid("a name of 1 to 64 letters, digits and ._~-", "name")
        if not isinstance(definition, dict):
            raise _invalid("an object of query parameters", "query")
        if not set(document) <= {"name", "query", "@context"}:
            raise _invalid("only the fields name and query", "body")
        if "@context" in document and "@context" not in definition:
            definition = {"@context": document["@context"], **definition}
        from_document(definition, QueryContext(self.this_year()))
        raw = canonical(definition)
        if len(raw) > QUERY_BYTES_MAX:
            raise _invalid(f"a query of at most {QUERY_BYTES_MAX} bytes", "query")
        query = NamedQuery(name, caller, self._chain.clock.wall_ms(), raw)
        async with self._changing:
            self._check_capacity(query)
            await self._storage.shared.change(
                lambda: self._storage.add(name.encode(), NAMED_QUERY.encode_checked(query))
            )
            self._queries[name] = query
        return query

    def _check_capacity(self, query: NamedQuery) -> None:
        if query.name in self._queries:
            raise EpcisProblem(
                409,
                "ResourceAlreadyExistsException",
                "epcis.query_exists",
                "a query with this name already exists",
                field="name",
                fix="choose another name, or delete that query first",
            )
        if self._quota().available((query.caller,)) < 1:
            raise EpcisProblem(
                429,
                "ImplementationException",
                "epcis.too_many_queries",
                f"you have used your share of this gateway's {QUERIES_MAX} named queries",
                fix="delete one of your queries first",
            )

    def get(self, name: str) -> NamedQuery:
        """Returns the query called `name`. Raises `EpcisProblem` (404) if there is none."""
        found = self._queries.get(name)
        if found is None:
            raise not_found("query", "path.queryName")
        return found

    def find(self, name: str) -> NamedQuery | None:
        return self._queries.get(name)

    def parsed(self, name: str) -> Query:
        return self.get(name).query(self.this_year())

    def all(self) -> list[NamedQuery]:
        return [self._queries[name] for name in sorted(self._queries)]

    async def delete(self, name: str) -> None:
        async with self._changing:
            self.get(name)
            await self._storage.shared.change(lambda: self._storage.remove(name.encode()))
            del self._queries[name]

    def this_year(self) -> int:
        return datetime.fromtimestamp(self._chain.clock.wall_ms() / 1_000, UTC).year


def _invalid(expected: str, where: str) -> EpcisProblem:
    return EpcisProblem(
        400, "ValidationException", "epcis.wrong_query", f"expected {expected}", field=where
    )
