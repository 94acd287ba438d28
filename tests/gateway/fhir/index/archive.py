"""A small search index whose resources have short names, queried in URL syntax."""

import json
from collections.abc import Iterable
from hashlib import sha256
from typing import Any

from chain.exact_json import Value, parse
from gateway.database import Database
from gateway.fhir.search.extract import extract
from gateway.fhir.search.index import Position, SearchItem, SearchResult
from gateway.fhir.search.query import Query, decode_pairs, parse_query
from tests.gateway.fhir.index.stored import Permissions, Stored

NOW_MS = 1_700_000_000_000
"""14 November 2023."""


def named(name: str) -> bytes:
    """Returns the 16-byte id for a name."""
    return sha256(name.encode()).digest()[:16]


LIZ, BOB = named("liz"), named("bob")
HOSPITAL_A, HOSPITAL_B = named("hospital-a"), named("hospital-b")
GENERAL, SENSITIVE = named("general"), named("sensitive")
EVERYTHING = Permissions(lambda owner, category, author: True)


def value(resource: dict[str, Any]) -> dict[str, Value]:
    """Parses a resource as the gateway does, so that numbers keep their text."""
    read = parse(json.dumps(resource).encode())
    assert isinstance(read, dict)
    return read


def query_of(resource_type: str, text: str = "", **options: Any) -> Query:
    return parse_query(resource_type, decode_pairs(text), NOW_MS, **options)


class Archive:
    """An index that stores resources under short names and returns results as those names."""

    def __init__(self, database: Database) -> None:
        self.index = Stored(database, HOSPITAL_A)
        self.records: dict[str, bytes] = {}
        self.listings: dict[str, SearchItem] = {}
        self._names: dict[bytes, str] = {}

    def put(
        self,
        name: str,
        resource_type: str,
        owner: bytes = LIZ,
        /,
        author: bytes = HOSPITAL_A,
        category: bytes = GENERAL,
        at_ms: int = NOW_MS,
        record_id: str | None = None,
        **elements: Any,
    ) -> str:
        """Creates or updates `name`, and returns its FHIR id."""
        record = self.records.setdefault(name, owner + named(name))
        self._names[record] = name
        before = self.index.version(record) or 0
        entry = extract(value({"resourceType": resource_type, **elements}))
        public = record.startswith(author)
        listing = SearchItem(record, before + 1, category, author, at_ms, entry, record_id, public)
        self.listings[name] = listing
        self.index.add(listing)
        return record_id or record.hex()

    def ask(
        self,
        resource_type: str,
        text: str = "",
        visible: Permissions = EVERYTHING,
        position: Position | None = None,
    ) -> SearchResult:
        return self.index.find(query_of(resource_type, text), visible, position)

    def names(self, records: Iterable[bytes]) -> list[str]:
        return [self._names[each] for each in records]

    def search(
        self, resource_type: str, text: str = "", visible: Permissions = EVERYTHING
    ) -> list[str]:
        """Returns the names of the matches on the first page, in order."""
        return self.names(self.ask(resource_type, text, visible).matches)

    def found(self, resource_type: str, text: str = "") -> set[str]:
        return set(self.search(resource_type, text))

    def included(
        self, resource_type: str, text: str, visible: Permissions = EVERYTHING
    ) -> set[str]:
        return set(self.names(self.ask(resource_type, text, visible).included))
