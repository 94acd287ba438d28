"""A page of events has a limit in bytes, and the next page continues where it ended."""

import pytest

from gateway.epcis.service import events
from node.api.server.dispatch import API
from tests.gateway.epcis.epcis_client import EpcisClient, event, event_id, events_in
from tests.gateway.http.harness import Harness

TEXT_BYTES = 30_000
RANKS = (3, 1, 5, 2, 4)


async def capture_large(harness: Harness) -> EpcisClient:
    client = EpcisClient(harness.a)
    text = {"own:text": "x" * TEXT_BYTES}
    await client.captured(*(event(n, **text, **{"own:rank": rank}) for n, rank in enumerate(RANKS)))
    await harness.settled()
    return client


async def test_pages_end_at_the_limit_and_lose_no_event(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await capture_large(harness)
    monkeypatch.setattr(events, "PAGE_BYTES", 2 * TEXT_BYTES)
    monkeypatch.setattr(events, "OPEN_BATCH_BYTES", TEXT_BYTES)
    for query, numbers in {
        "perPage=100": [0, 1, 2, 3, 4],
        "maxEventCount=5": [0, 1, 2, 3, 4],
        "orderBy=eventTime&eventCountLimit=3": [4, 3, 2],
        "orderBy=own:rank&orderDirection=ASC": [1, 3, 0, 4, 2],
    }.items():
        assert len(events_in(await client.get(f"/events?{query}"))) == 2, query
        assert await client.ids(query) == [*map(event_id, numbers)], query
    assert (await client.get("/events?maxEventCount=4")).status == 413


async def test_pages_count_toward_the_share_of_their_caller(harness: Harness) -> None:
    client = await capture_large(harness)
    budget = harness.a.runner._web_runner.app[API].response_memory.budget
    budget.take((harness.a.staff["service"].principal,), budget.total // 2)
    assert (await client.get("/events")).status == 429
