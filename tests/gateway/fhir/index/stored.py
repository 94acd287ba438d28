"""A database-backed index that uses one transaction per call and functions as permissions."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from gateway.database import Database
from gateway.fhir.search.index import Group, Position, SearchItem, SearchResult
from gateway.fhir.search.query import Query
from gateway.index.search.index import Index
from gateway.index.search.search import Compartment, Search
from gateway.index.search.statements import ReaderFilter, one_of
from gateway.index.search.tables import SCHEMA


class Permissions(NamedTuple):
    """A reader's permissions, by (owner, category, author) and by record."""

    group: Callable[[bytes, bytes, bytes], bool]
    record: Callable[[bytes], bool] | None = None


class Stored:
    """An index that starts empty, whatever `database` contained before."""

    def __init__(self, database: Database, organization: bytes = b"") -> None:
        self.database = database
        self.index = Index(database, organization)
        self.groups: dict[Group, int] = {}
        empty = "TRUNCATE" if database.engine == "postgresql" else "DELETE FROM"
        with database.writing() as rows:
            for table in SCHEMA.tables:
                if rows.one(f"SELECT 1 FROM {table} LIMIT 1"):
                    rows.run(f"{empty} {table}")

    def add(self, *listings: SearchItem) -> None:
        for each in listings:
            self.groups.setdefault(each.group, len(self.groups) + 1)
        with self.database.writing() as rows:
            self.index.add(rows, listings, self.groups)

    def remove(self, record: bytes) -> None:
        with self.database.writing() as rows:
            self.index.remove(rows, [record])

    def remove_owner(self, owner: bytes) -> None:
        with self.database.writing() as rows:
            self.index.remove_owner(rows, owner)

    def version(self, record: bytes) -> int | None:
        with self.database.reading() as rows:
            known = self.index.known(rows, [record])
        return known[record].version if known else None

    def sizes(self) -> dict[str, int]:
        """Returns the number of rows in each table."""
        with self.database.reading() as rows:
            return {each: rows.value(f"SELECT count(*) FROM {each}") for each in SCHEMA.tables}

    @contextmanager
    def search(self, sees: Permissions) -> Iterator[Search]:
        with self.database.reading() as rows:
            groups = [number for group, number in self.groups.items() if sees.group(*group)]
            hidden = []
            if sees.record is not None:
                found = rows.all("SELECT id, record FROM resource")
                hidden = [number for number, record in found if not sees.record(record)]

            def condition(table: str) -> str:
                return f"{one_of(f'{table}.grp', groups)} AND NOT {one_of(f'{table}.id', hidden)}"

            yield Search(self.index, rows, ReaderFilter(condition))

    def find(
        self, query: Query, sees: Permissions, position: Position | None = None
    ) -> SearchResult:
        with self.search(sees) as search:
            return search.find(query, position)

    def compartment(
        self,
        owner: bytes,
        sees: Permissions,
        since_ms: int | None = None,
        types: Sequence[str] = (),
    ) -> tuple[bytes, ...]:
        with self.search(sees) as search:
            return search.compartment(Compartment((owner,), since_ms, types), 10_000).matches
