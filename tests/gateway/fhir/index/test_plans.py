"""Searches use the intended database index, regardless of table statistics."""

import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any, cast

import pytest

from gateway.database import Database, Rows
from gateway.fhir.search.extract import extract
from gateway.fhir.search.index import Position, SearchItem
from gateway.index import visibility
from gateway.index.search import matches, search
from gateway.index.search.search import Search
from gateway.index.search.stamps import latest_stamp
from gateway.index.search.statements import ReaderFilter
from testnet.bench.hospital import LOINC, pseudonym, records_of
from tests.gateway.fhir.index.archive import NOW_MS, query_of
from tests.gateway.fhir.index.stored import Stored
from tests.support.databases import new_database

INDEXES = {
    "terms_pkey": "PRIMARY KEY (key=?",
    "refers_pkey": "PRIMARY KEY (param=? AND key=?",
    "dates_pkey": "PRIMARY KEY (id=?",
    "resource_pkey": "INTEGER PRIMARY KEY (rowid=?",
}
"""SQLite's descriptions of the indexes that only PostgreSQL gives a name."""
IN_ORDER = {
    f"Observation?code={LOINC}|7-0": "terms_pkey",
    "Observation?code=7-0": "terms_pkey",
    "Observation?combo-code=7-0": "terms_pkey",
    "Observation?subject=Group/1": "refers_pkey",
    "Observation?code:not=7-0": "terms_pkey",
    "Observation?specimen:missing=true": "terms_pkey resource_pkey",
    "Observation?_lastUpdated=gt2023-11-14T22:13:25Z&_sort=_lastUpdated": "terms_pkey",
    "Patient?identifier=1": "terms_pkey",
}
"""Searches that read one page of a list and need no sorting."""
SEARCHES = IN_ORDER | {
    f"Observation?patient={pseudonym(1).hex()}&date=gt2001&_sort=-date": "refers_pkey dates_pkey",
    "Patient?family=family001": "texts_value",
    "Patient?birthdate=1970-01-01": "dates_low",
    "Encounter?date=ge2021": "dates_high",
    "Observation?value-quantity=7.5": "numbers_low numbers_high",
    "Observation?value-quantity=gt199": "numbers_low numbers_high",
    "Observation?value-quantity=ap1": "numbers_low numbers_high",
    "Condition?patient.family=family001": "texts_value names_id refers_pkey",
    "Patient?_has:Observation:patient:code=7-0": "terms_pkey refers_id",
}


class Explaining:
    """Records the query plan of each statement."""

    def __init__(self, rows: Rows, engine: str) -> None:
        self.rows = rows
        self.value = rows.value
        self.explain = "EXPLAIN QUERY PLAN" if engine == "sqlite" else "EXPLAIN"
        self.plans: dict[str, str] = {}

    def all(self, sql: str, arguments: Sequence[Any]) -> list[tuple[Any, ...]]:
        lines = self.rows.all(f"{self.explain} {sql}", arguments)
        self.plans[sql] = "\n".join(each[-1] for each in lines)
        return self.rows.all(sql, arguments)


@pytest.fixture(scope="module", params=[0, 12], ids=["empty", "full"])
def stored(request: pytest.FixtureRequest, database: Database) -> Iterator[Stored]:
    # Use a separate database, because rows left by another test would change the estimates.
    with closing(new_database(database.engine)) as own:
        yield filled(own, request.param)


def filled(database: Database, patients: int) -> Stored:
    database.declare(visibility.SCHEMA)
    made = Stored(database)
    listings = [
        SearchItem(it.record, 1, it.category, it.author, it.updated_ms, extract(it.resource))
        for number in range(patients)
        for it in records_of(number)
        if it.resource is not None
    ]
    with database.writing() as rows:
        made.index.add(rows, listings, {each.group: 0 for each in listings})
        if listings and database.engine == "postgresql":
            rows.run("ANALYZE resource, terms, refers, names, texts, dates")
    return made


def plan_of_page(stored: Stored, url: str) -> str:
    """Returns the plans of the page queries, after checking that no statement scans a table."""
    with stored.database.reading() as rows:
        noted = Explaining(rows, stored.database.engine)
        found = Search(
            stored.index, cast("Rows", noted), ReaderFilter(visibility.RowFilter(1).condition)
        )
        found.find(query_of(*f"{url}&_count=2&_include=*".split("?")))
    for plan in noted.plans.values():
        assert not re.search(r"Seq Scan|SCAN ([vfnr]|t\d+|vp|resource|names|dates)\b", plan), plan
    return "\n".join(
        plan for sql, plan in noted.plans.items() if "ORDER BY" in sql and "GROUP BY" not in sql
    )


def assert_uses(stored: Stored, plan: str, indexes: str) -> None:
    for each in indexes.split():
        assert (INDEXES.get(each, each) if stored.database.engine == "sqlite" else each) in plan, (
            plan
        )


@pytest.mark.parametrize("url", SEARCHES)
def test_plan_uses_the_expected_index(stored: Stored, url: str) -> None:
    plan = plan_of_page(stored, url)
    assert_uses(stored, plan, SEARCHES[url])
    assert url not in IN_ORDER or not re.search("Sort|TEMP B-TREE", plan), plan


def test_has_starts_from_the_patients_if_the_inner_list_is_long(
    stored: Stored, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(matches, "PROBED_ROWS_MAX", 0)
    plan = plan_of_page(stored, "Patient?_has:Observation:patient:code=7-0")
    assert_uses(stored, plan, "terms_pkey names_id refers_pkey")
    assert not re.search("Sort|FOR ORDER BY", plan), plan


def test_later_pages_of_a_long_list_examine_only_what_was_stamped(
    stored: Stored, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "TOTAL_MAX", -1)
    with stored.database.reading() as rows:
        noted = Explaining(rows, stored.database.engine)
        visible = ReaderFilter(visibility.RowFilter(1).condition)
        found = Search(stored.index, cast("Rows", noted), visible)
        position = Position(NOW_MS, 1, bytes(32), NOW_MS, checksum=1, stamp=latest_stamp(rows))
        found.find(query_of("Observation", "_count=2"), position)
        found.history(["Observation"], None, 2, position)
    plans = [plan for sql, plan in noted.plans.items() if ".stamp >" in sql]
    assert len(plans) == 4
    for plan in plans:
        assert re.search("resource_stamp|stamped_group_stamp", plan), plan
        assert not re.search(r"Seq Scan|SCAN [rg]\b", plan), plan


@pytest.mark.parametrize(("parameter", "first"), [("code", "r"), ("identifier", "t")])
def test_a_patients_code_is_not_sought_among_all_patients(parameter: str, first: str) -> None:
    with closing(new_database("sqlite")) as database:
        index = filled(database, 2).index
        with database.reading() as rows:
            noted = Explaining(rows, "sqlite")
            index.with_token(cast("Rows", noted), "Condition", parameter, "7-0", pseudonym(1))
    (plan,) = noted.plans.values()
    assert plan.startswith(f"SEARCH {first} "), plan


def test_one_patients_references_are_stored_next_to_each_other(stored: Stored) -> None:
    keys, owner = stored.index.keys, pseudonym(1)
    records = [item.record.hex() for item in records_of(1)]
    hashes = [keys.compartment(owner), keys.literal("Patient", owner.hex())]
    for record in records:
        hashes += [keys.literal("Observation", record), keys.target(record)]
        hashes.append(keys.chosen("Observation", record, owner, owner))
    assert len(set(hashes)) == len(hashes)
    assert max(hashes) - min(hashes) < 1 << 47
    urls = [keys.literal("", f"https://hospital.example.org/fhir/R4/{name}") for name in records]
    assert max(urls) - min(urls) > 1 << 47
