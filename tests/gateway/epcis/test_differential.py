"""The index in the database gives the same candidates as the one in memory."""

import random
from dataclasses import replace
from itertools import product

import pytest

from gateway.database import Database
from gateway.epcis.facets import LISTED
from gateway.epcis.query import from_url
from gateway.supply import event_index
from tests.gateway.epcis.test_index import ASKER, QUESTIONS, _as_read, _index, _listing, some_event


def test_both_agree(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(1)
    events = {n: _as_read(some_event(chance, chance.randrange(40) * 15)) for n in range(1, 300, 2)}
    listings = [
        replace(_listing(n, each, differs=n % 7 == 0), recorded_ms=n // 9 * 1_000)
        for n, each in events.items()
    ]
    old, new = _index(listings), event_index.EventIndex(database)
    new.add(
        [
            new.listing(
                it.number, events[it.number], it.event_ms, it.recorded_ms, differs=it.differs
            )
            for it in listings
        ]
    )
    assert (new.bound(), new.progress().indexed) == (old.bound(), len(old))
    for facet in LISTED:
        assert new.listed(facet, (), 0, 99) == old.listed(facet)
    recorded = (
        ("GE_recordTime", "1970-01-01T00:00:03Z"),
        ("LT_recordTime", "1970-01-01T00:00:20Z"),
    )
    orders = [
        (),
        *(
            (("orderBy", by), ("orderDirection", way))
            for by in ("eventTime", "recordTime")
            for way in ("ASC", "DESC")
        ),
    ]
    for few, question, order, times in product((1, 999), QUESTIONS, orders, ((), recorded)):
        monkeypatch.setattr(event_index, "FEW_EVENTS", few)
        monkeypatch.setattr(event_index, "PERIOD_EVENTS_MAX", few)
        query, position = from_url((*question, *order, *times), ASKER), None
        while True:
            page = new.find(query, position, 280, 37)
            assert page == old.find(query, position, 280, 37)  # type: ignore[arg-type, comparison-overlap]
            if not page:
                break
            position = page[-1].position
