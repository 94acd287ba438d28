"""Totals, pages, limits and hostile values, on both engines."""

from dataclasses import replace
from decimal import Decimal
from random import Random
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.database import Database
from gateway.fhir.search.index import Position, Version
from gateway.fhir.search.problem import SearchProblem
from gateway.index.search import matches, search
from gateway.index.search.index import PastVersion
from gateway.index.search.statements import ReaderFilter, exists
from gateway.index.search.tables import LISTS, Keys, first_id, sortable
from tests.gateway.fhir.index.archive import (
    BOB,
    EVERYTHING,
    GENERAL,
    HOSPITAL_A,
    HOSPITAL_B,
    LIZ,
    NOW_MS,
    Archive,
    query_of,
)
from tests.gateway.fhir.index.stored import Permissions

ONLY_LIZ = Permissions(lambda owner, *_: owner == LIZ)


@pytest.fixture
def archive(database: Database) -> Archive:
    """Seven Observations with equal and with missing values, in three blocks."""
    made = Archive(database)
    for number in range(7):
        values: dict[str, Any] = {"status": "ab"[number % 2], "valueString": "xyz"[number % 3]}
        values["effectiveDateTime"] = f"201{number % 2}"
        made.put(
            f"o{number}", "Observation", at_ms=NOW_MS + number // 3, **values if number > 1 else {}
        )
    return made


def paged(archive: Archive, text: str, *types: str, position: Position | None = None) -> list[str]:
    query, found = replace(query_of("Observation", text), types=types), list[str]()
    while True:
        page = archive.index.find(query, EVERYTHING, position)
        found += archive.names(page.matches)
        if (position := page.next) is None:
            return found


def test_large_totals_are_counted_only_on_request(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "TOTAL_MAX", 7)
    assert archive.ask("Observation", "_count=2").total == 7
    assert archive.ask("Observation", "_count=2&_total=none").total is None
    archive.put("one more", "Observation", BOB)
    assert archive.ask("Observation", "_count=2").total is None
    assert archive.ask("Observation", "_count=2", ONLY_LIZ).total == 7
    for text in ("_count=2&_total=accurate", "_summary=count"):
        assert archive.ask("Observation", text).total == 8


def test_rejects_sorting_many_matches_by_a_code(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(matches, "SORTED_ENTRIES_MAX", 7)
    archive.put("one more", "Observation", BOB)
    assert len(archive.search("Observation", "_sort=status", ONLY_LIZ)) == 7
    assert len(archive.search("Observation", "_sort=date")) == 8
    with pytest.raises(SearchProblem) as caught:
        archive.search("Observation", "_sort=status")
    assert (caught.value.code, caught.value.issue) == ("search.too_many_to_sort", "too-costly")


@pytest.mark.parametrize(
    "sort",
    ["-_lastUpdated", "_lastUpdated", "date", "-date,value-string", "-_id", "status,-date"],
)
def test_pages_are_complete_even_if_the_last_match_is_gone(archive: Archive, sort: str) -> None:
    whole, text = archive.search("Observation", f"_sort={sort}"), f"_sort={sort}&_count=2"
    assert paged(archive, text) == whole
    position = archive.ask("Observation", text).next
    archive.put("late", "Observation", at_ms=NOW_MS + 9)
    archive.index.remove(archive.records[whole[1]])
    assert paged(archive, text, position=position) == whole[2:]


def test_long_lists_notice_only_visible_resources_that_are_indexed_late(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "TOTAL_MAX", 2)
    monkeypatch.setattr(search, "STAMPED_MAX", 1)

    def notices(*owners: bytes, at_ms: int = NOW_MS + 2, status: str = "a") -> tuple[bool, bool]:
        query = query_of("Observation", "_count=1&status=a,b")
        with archive.index.search(ONLY_LIZ) as found:
            page, history = found.find(query), found.history(["Observation"], None, 1, None)
        for each in owners:
            archive.put(f"{len(archive.records)}", "Observation", each, at_ms=at_ms, status=status)
        with archive.index.search(ONLY_LIZ) as found:
            later = found.history(["Observation"], None, 1, history.next)
            return found.find(query, page.next).changed, later.changed

    assert notices() == notices(BOB, BOB) == (False, False)
    assert notices(LIZ) == (True, True)
    assert notices(LIZ, at_ms=NOW_MS - 1, status="c") == (False, False)
    assert notices(LIZ, LIZ, at_ms=NOW_MS - 1, status="c") == (True, True), "too many to examine"
    assert notices(LIZ, at_ms=NOW_MS + 9) == (False, False)


def test_merges_several_types_into_one_list(archive: Archive) -> None:
    before = archive.search("Observation")
    archive.put("first", "Condition", at_ms=NOW_MS - 1)
    archive.put("last", "Condition", at_ms=NOW_MS + 9)
    archive.put("other", "Patient")
    types, whole = ("Observation", "Condition"), ["last", *before, "first"]
    assert paged(archive, "_count=2", *types) == whole
    assert paged(archive, "_count=2&_sort=_tag", *types) == whole
    by_id = sorted(whole, key=archive.records.__getitem__)
    assert paged(archive, "_count=2&_sort=_id", *types) == by_id


def test_colliding_ids_lose_nothing_and_never_appear_in_tokens(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Keys, "place", lambda _, record, at_ms: first_id(at_ms + 1) - 4)
    pages = []
    for hidden in (0, 1, 3):
        archive = Archive(database)
        for number in range(hidden):
            archive.put(f"hidden{number}", "Observation", BOB)
        for name in "abc":
            archive.put(name, "Observation")
        pages.append(archive.ask("Observation", "_count=2", ONLY_LIZ))
        found = paged(archive, "_count=1&_lastUpdated=2023-11-14T22:13:20.000Z")
        assert sorted(found) == sorted(archive.records)
    assert pages[0] == pages[1]


@pytest.mark.guarantee("P59")
def test_history_lists_each_visible_version_once(archive: Archive) -> None:
    archive.put("bob", "Observation", BOB)
    archive.put("bob", "Observation", BOB, at_ms=NOW_MS + 5)
    archive.put("o0", "Observation", at_ms=NOW_MS + 5)
    records, index = archive.records, archive.index.index
    first = PastVersion(1, NOW_MS, deleted=False)
    with index.database.writing() as rows:
        index.set_history(rows, records["bob"], [first])
        index.set_history(rows, records["o0"], [first])
        index.withdraw(rows, index.known(rows, [records["o1"]])[records["o1"]])
        index.set_history(rows, records["o1"], [first, PastVersion(2, NOW_MS + 6, deleted=True)])
    with archive.index.search(ONLY_LIZ) as found:
        whole = found.history(["Observation", "Patient"], None, 50, None).versions
        pages = [found.history(["Observation"], None, 2, None)]
        while pages[-1].next is not None:
            pages.append(found.history(["Observation"], None, 2, pages[-1].next))
        assert found.history(["Observation"], NOW_MS + 5, 50, None).versions == whole[:2]
    assert tuple(each for page in pages for each in page.versions) == whole
    assert whole[:2] == (
        Version(records["o1"], 2, "Observation", deleted=True),
        Version(records["o0"], 2, "Observation", deleted=False),
    )
    assert sorted(archive.names(each.record for each in whole[2:])) == [f"o{n}" for n in range(7)]
    before_deletion = ReaderFilter(lambda table: f"{table}.id < {first_id(NOW_MS + 6)}")
    public = ReaderFilter(lambda it: exists("resource own", f"own.id = {it}.id AND own.public = 1"))
    for visible in (before_deletion, public):
        with index.database.reading() as rows:
            history = search.Search(index, rows, visible).history(["Observation"], None, 50, None)
        assert "o1" not in archive.names(each.record for each in history.versions)
    archive.index.remove_owner(LIZ)
    archive.index.remove_owner(BOB)
    assert not any(archive.index.sizes().values())


def test_regrouping_updates_every_row(archive: Archive) -> None:
    archive.put("measured", "Observation", valueQuantity={"value": 1})
    with archive.index.database.writing() as rows:
        archive.index.index.regroup(rows, LIZ, GENERAL, HOSPITAL_A, 77)
        for table in ("resource", *LISTS):
            assert rows.all(f"SELECT DISTINCT grp FROM {table}") == [(77,)], table


def test_author_cannot_hijack_a_reference_by_choosing_an_id(
    archive: Archive, evaluation: str
) -> None:
    visit = archive.put("visit", "Encounter", id="v", status="finished")
    for reference in ("urn:uuid:v", "Encounter/v", f"Encounter/{visit}"):
        archive.put(reference, "Condition", encounter={"reference": reference})
    for owner in (LIZ, HOSPITAL_B):
        for name in ("v", visit):
            fake = f"{owner.hex()} {name}"
            archive.put(fake, "Encounter", owner, author=HOSPITAL_B, id=name, status="cancelled")
    assert len(archive.found("Condition", "encounter.status=finished")) == 3
    assert archive.found("Condition", "encounter.status=cancelled") == set()
    assert archive.included("Condition", "_include=Condition:encounter") == {"visit"}


_INCOMPRESSIBLE = "".join(map(chr, Random(1).sample(range(0x20000, 0x2A000), 512)))


@pytest.mark.parametrize(
    "text",
    ["a\0b", "x' OR 1=1 --", "%s?%_", "\U0010ffff\U0010ffff", "\ufdfa" * 512, _INCOMPRESSIBLE],
    ids=["nul", "quote", "marks", "last", "expanding", "wide"],
)
def test_stores_and_finds_any_text(database: Database, evaluation: str, text: str) -> None:
    archive = Archive(database)
    for name, each in (("odd", text), ("plain", "plain")):
        values: dict[str, Any] = {
            "name": [{"family": each, "given": [each * 20]}],
            "identifier": [{"system": f"a:{each[:500]}", "value": each, "type": {"text": each}}],
        }
        archive.put(name, "Patient", id=each[:64], meta={"source": each}, **values)
    for name in (
        *("family", "given", "family:exact", "family:contains"),
        *("identifier", "identifier:text", "_source", "_source:below"),
    ):
        assert archive.found("Patient", f"{name}={quote(text)}&_sort=name") == {"odd"}, name


def test_indexes_thousands_of_values_and_extreme_values(archive: Archive) -> None:
    numbers = [1e300, -1e300, 1e-300, *range(2_000)]
    components = [{"valueQuantity": {"value": each}} for each in numbers]
    archive.put("many", "Observation", component=components, effectivePeriod={"start": "0001"})
    for text in ("gt9e299", "lt-9e299", "1e-300", "lt1e400", "ne1e-400"):
        assert archive.found("Observation", f"component-value-quantity={text}") == {"many"}
    dates = "date=gt9999&_lastUpdated=lt9999&_lastUpdated=gt0001"
    assert archive.found("Observation", dates) == {"many"}


def test_large_query_succeeds_or_is_too_costly(archive: Archive, evaluation: str) -> None:
    years = ",".join(str(1900 + each) for each in range(128))
    assert len(archive.found("Observation", "&".join([f"date={years}"] * 8))) == 5
    systems = ",".join(f"s{each}|c" for each in range(128))
    assert archive.found("Observation", f"encounter.patient.identifier={systems}") == set()
    assert archive.found("Observation", "focus._tag=a,b|c") == set()
    for text in ("&".join([f"focus={years}"] * 40), f"focus._tag={systems}"):
        with pytest.raises(SearchProblem) as caught:
            archive.found("Observation", text)
        assert (caught.value.code, caught.value.issue) == ("search.too_complex", "too-costly")


_DECIMALS = st.builds(
    lambda digits, exponent: Decimal(digits).scaleb(exponent),
    st.integers(-1_200, 1_200),
    st.sampled_from([-480, -2, -1, 0, 1, 400]),
)


@given(_DECIMALS, _DECIMALS)
def test_sortable_numbers_keep_their_order(one: Decimal, other: Decimal) -> None:
    assert (sortable(one) < sortable(other)) == (one < other)
    assert sortable(one) == sortable(one.normalize())
