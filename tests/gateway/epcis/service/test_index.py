"""Tests that the event index finds exactly what a full scan finds."""

import json
import random
from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Any
from urllib.parse import parse_qsl

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chain.exact_json import canonical, parse
from gateway.database import Database
from gateway.epcis.model.facets import DEPTH_MAX, facets_of, number, time_ms
from gateway.epcis.model.query import QueryContext, from_url
from gateway.epcis.service import event_index
from gateway.epcis.service.event_index import EventIndex, Listing, Progress
from tests.gateway.epcis.epcis_client import NAMESPACE, event

QUERY_CONTEXT = QueryContext(2026, {"own": NAMESPACE})
STEPS = ("shipping", "receiving", "storing", "urn:own:step:weighing")
PLACES = ("urn:epc:id:sgln:9521141.00001.0", "urn:epc:id:sgln:9521141.00001.A7")


def some_event(rng: random.Random, index: int) -> dict[str, Any]:
    more: dict[str, Any] = {
        "bizStep": rng.choice(STEPS),
        "readPoint": {"id": rng.choice(PLACES)},
        "epcList": [
            f"urn:epc:id:sgtin:9521141.00123{rng.randrange(3)}.{rng.randrange(9)}"
            for _ in range(rng.randrange(1, 4))
        ],
        "quantityList": [
            {
                "epcClass": f"urn:epc:class:lgtin:9521141.001234.L{rng.randrange(3)}",
                "quantity": rng.randrange(5),
                "uom": "KGM",
            }
        ],
        "own:note": {"own:depth": rng.randrange(4)},
        "@context": [{"own": NAMESPACE}],
    }
    if rng.random() < 0.5:
        more["disposition"] = rng.choice(("damaged", "in_transit"))
    if rng.random() < 0.2:
        more["errorDeclaration"] = {"declarationTime": "2023-11-14T12:00:00Z"}
    if rng.random() < 0.5:
        more["sensorElementList"] = [
            {"sensorReport": [{"type": "Temperature", "value": rng.randrange(9), "uom": "CEL"}]}
        ]
    return event(index % 600, **more)


QUESTIONS: tuple[tuple[tuple[str, str], ...], ...] = (
    (),
    (("EQ_bizStep", "shipping"),),
    (("EQ_bizStep", "shipping|urn:own:step:weighing"), ("EQ_disposition", "damaged")),
    (("MATCH_epc", "urn:epc:id:sgtin:9521141.001231.5"),),
    (("MATCH_epc", "urn:epc:idpat:sgtin:9521141.001232.*"),),
    (("MATCH_anyEPC", "urn:epc:idpat:sgtin:9521141.*.*"), ("EQ_bizStep", "storing")),
    (("MATCH_epcClass", "urn:epc:class:lgtin:9521141.001234.L1"),),
    (("EQ_readPoint", PLACES[0]),),
    (("WD_readPoint", PLACES[0]),),
    (("GE_quantity_KGM", "3"),),
    (("EQ_quantity", "2"), ("EXISTS_errorDeclaration", "")),
    (("EQ_INNER_own:depth", "2"),),
    (("EXISTS_own:note", ""),),
    (("EXISTS_own:absent", ""),),
    (("GT_value_CEL", "4"), ("EQ_type", "gs1:Temperature")),
    (("LT_errorDeclaration_Time", "2023-11-14T12:00:01Z"),),
    (("GE_eventTime", "2023-11-14T12:00:00Z"), ("LT_eventTime", "2023-11-14T13:00:00Z")),
)


ORDERS = (
    (),
    (("orderBy", "eventTime"), ("orderDirection", "ASC")),
    (("orderBy", "eventTime"),),
    (("orderBy", "recordTime"),),
    (("GE_recordTime", "1970-01-01T00:00:03Z"), ("LT_recordTime", "1970-01-01T00:00:09Z")),
)


def test_filtered_candidates_equal_a_full_scan(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Covers every query plan and sort order, equal timestamps, and pagination."""
    rng, index, bound = random.Random(1), EventIndex(database), 190
    events = {n: _as_read(some_event(rng, rng.randrange(40) * 15)) for n in range(1, 200, 2)}
    facets = {n: facets_of(each) for n, each in events.items()}
    listings = [_listing(index, *each) for each in events.items()]
    index.add(listings)
    for few, question, order in product((1, 1_000), QUESTIONS, ORDERS):
        for name in ("FEW_EVENTS", "PERIOD_EVENTS_MAX"):
            monkeypatch.setattr(event_index, name, few)
        query = from_url((*question, *order), QUERY_CONTEXT)
        matching = {n for n in events if all(one.met(facets[n]) for one in query.criteria)}
        sign = -1 if query.descending else 1
        expected = sorted(
            (sign * {"eventTime": at_ms, "recordTime": recorded_ms}.get(query.order_by or "", 0), n)
            for n, at_ms, recorded_ms, *_ in listings
            if n in matching and n <= bound
            if query.event_times.contains(at_ms) and query.record_times.contains(recorded_ms)
        )
        candidates = index.find(query, None, bound, 13)
        if candidates:
            candidates += index.find(query, candidates[-1].position, bound, 100)
        assert [at for at, _ in candidates if at.number in matching] == expected, (question, order)
        if all(name.startswith(("EQ_", "MATCH_epc")) for name, _ in question):
            assert len(candidates) == len(expected), "the index alone is exact for this query"


def _as_read(sent: dict[str, Any]) -> dict[str, Any]:
    read = parse(json.dumps(sent).encode())
    assert isinstance(read, dict)
    return read


def _listing(
    index: EventIndex, number: int, read: dict[str, Any], *, differs: bool = False
) -> Listing:
    at_ms = time_ms(read["eventTime"])
    assert at_ms is not None
    return index.listing(number, read, at_ms, number // 9 * 1_000, differs=differs)


def test_stores_list_members_and_the_contradiction_flag(database: Database) -> None:
    first = event(1, bizStep="cbv:BizStep-shipping", readPoint={"id": PLACES[0]})
    same = event(2, bizStep="shipping", readPoint={"id": "https://id.gs1.org/414/9521141000014"})
    index = EventIndex(database)
    index.add([_listing(index, 1, first), _listing(index, 2, same, differs=True)])
    assert index.listed("bizStep", ("z", "a", "b", "zz"), 1, 3) == ["b", "shipping", "z"]
    assert index.listed("readPoint", (), 0, 9) == [PLACES[0]]
    assert index.known(["bizStep"], ["shipping", "storing"]) == {"shipping"}
    assert not index.known(["bizStep"], ["shipping"], bound=0)
    found = index.find(from_url([], QUERY_CONTEXT), None, None, 9)
    assert [each.differs for each in found] == [False, True]
    assert (index.bound(), index.absent([2, 3])) == (2, [3])


def test_rows_and_cursor_change_atomically(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    index = EventIndex(database)
    one, two, three = (_listing(index, each, event(each)) for each in (1, 2, 3))
    assert index.add([one, three], seen=[1, 2, 3], awaited=[2]) == Progress(3, 1, 2)
    with monkeypatch.context() as patch:
        patch.setattr(index, "progress", lambda: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            index.add([two], seen=[2, 4])
    assert (index.progress(), index.absent([2])) == (Progress(3, 1, 2), [2])
    assert index.add([one, two], seen=[2]) == Progress(3, 3, 3)


def test_stores_any_value(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_index, "TERMS_MAX", 100)
    index = EventIndex(database)
    texts = ("a\0b", "\ud800", "%s?'", random.Random(1).randbytes(9_000).hex(), "9e999")
    for at, text in enumerate(texts, 1):
        fields = {f"own:{text}": [text, *map(str, range(500))]}
        listing = _listing(index, at, event(at, bizStep=text, readPoint={"id": text}, **fields))
        assert 100 < len(listing.keys) < 110, "a few more keys mark the fields that were cut"
        index.add([listing])
    assert index.known(["bizStep"], texts) == set(texts)
    assert index.listed("readPoint", (), 0, 9) == ["%s?'", "9e999", "?", "a\0b"]


def test_long_prefix_does_not_multiply_the_index_size() -> None:
    context = {"@context": {"own": "urn:" + "x" * 100_000}}
    found = facets_of(event(1, **context, **{f"own:{each}": "" for each in range(100)}))
    assert sum(len(facet) + len(value) for facet, value in found.pairs()) < 100_000


COMMON, RARE = "EQ_action=OBSERVE", f"EQ_eventID={event(2)['eventID']}"
PLANNED = (
    "",
    COMMON,
    f"{COMMON}&{RARE}",
    f"{COMMON}&{RARE}&orderBy=eventTime",
    f"{COMMON}&EQ_bizStep=inspecting|storing",
    f"{COMMON}&EQ_bizStep=shipping",
    f"{COMMON}&orderBy=eventTime",
    "orderBy=recordTime&orderDirection=ASC",
    f"{COMMON}&GE_recordTime=1970-01-01T00:00:05Z",
    f"{COMMON}&GE_eventTime=1970-01-01T00:00:09Z&LT_eventTime=1970-01-01T00:00:09.020Z",
)


def test_page_costs_less_than_a_scan(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """Counts the engine's work: rows on PostgreSQL and instructions on SQLite."""
    monkeypatch.setattr(event_index, "FEW_EVENTS", 50)
    index, count = EventIndex(database), 10_000
    with database.writing() as rows:
        rows.run(
            "INSERT INTO event WITH RECURSIVE s(n) AS "
            "(SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < ?) SELECT n, n, n, 0 FROM s",
            (count,),
        )
        for key in index._keys([("action", "OBSERVE"), ("bizStep", "inspecting")]):
            rows.run("INSERT INTO event_term SELECT ?, number FROM event", (key,))
    index.add([_listing(index, count, event(2, bizStep="storing"))])
    # PostgreSQL eventually gathers statistics itself, so check with and without them.
    for statement in ("", "ANALYZE event, event_term")[: 1 if database.engine == "sqlite" else 2]:
        if statement:
            with database.writing() as rows:
                rows.run(statement)
        for text in PLANNED:
            query = from_url(parse_qsl(text), QUERY_CONTEXT)
            work = _work(database, partial(index.find, query, None, count, 10))
            assert 0 < work < count // 2, (text, statement)


def _work(database: Database, search: Callable[[], object]) -> int:
    with database.reading() as rows:
        if database.engine == "sqlite":
            steps: list[int] = []
            raw = vars(rows)["raw"]
            raw.set_progress_handler(lambda: steps.append(1) or False, 1, id="test")  # type: ignore[func-returns-value]
            search()
            raw.set_progress_handler(None, id="test")
            return len(steps)
        read = (
            "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class "
            "WHERE relnamespace = current_schema()::regnamespace"
        )
        before = rows.value(read)
        search()
        return int(rows.value(read) - before)


@settings(max_examples=50)
@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-9, 9) | st.text(max_size=8),
        lambda inner: (
            st.lists(inner, max_size=3)
            | st.dictionaries(
                st.sampled_from(["own:a", "type", "epcList", "readPoint", "id", "ilmd", "@context"])
                | st.text(max_size=5),
                inner,
                max_size=4,
            )
        ),
        max_leaves=20,
    )
)
def test_extracts_facets_from_any_json(value: Any) -> None:
    read = parse(
        json.dumps(
            {
                "type": "ObjectEvent",
                "x": value,
                "epcList": value,
                "ilmd": value,
                "sensorElementList": value,
                "readPoint": value,
                "errorDeclaration": value,
                "@context": value,
            }
        ).encode()
    )
    assert isinstance(read, dict)
    found = facets_of(read)
    assert all(isinstance(facet, str) for facet, _ in found.pairs())
    assert canonical(read)


def test_limits_the_depth_of_fields() -> None:
    leaf = ("/inner/own#a", "leaf")
    for depth, is_found in ((DEPTH_MAX, True), (DEPTH_MAX + 1, False), (60, False)):
        value: Any = "leaf"
        for _ in range(depth):
            value = {"own:a": value}
        found = facets_of({"type": "ObjectEvent", "own:a": value})
        assert (leaf in found.pairs()) == is_found, depth


@pytest.mark.parametrize(
    ("text", "at_ms"),
    [
        ("1970-01-01T00:00:00Z", 0),
        ("1970-01-01T01:00:00.5+01:00", 500),
        ("1969-12-31T23:59:59.9999Z", -1),
        ("1970-01-01", None),
        ("1970-01-01T25:00:00Z", None),
        ("", None),
    ],
)
def test_parses_times(text: str, at_ms: int | None) -> None:
    assert time_ms(text) == at_ms


def test_parses_numbers() -> None:
    assert number("1e3") == 1000
    assert number("abc") is None
    assert number(True) is None
    assert number("1" * 100) is None
