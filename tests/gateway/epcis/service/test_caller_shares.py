"""Tests that each caller can fill only its own share of the gateway's EPCIS resources."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from gateway.core import webhooks
from gateway.epcis.service import captures, jobs, queries, subscriptions
from gateway.epcis.service.supply import EpcisSettings
from tests.gateway.epcis.epcis_client import (
    EpcisClient,
    Harness,
    Reply,
    document,
    event,
    problem,
    receiving,
    served,
)
from tests.gateway.harness import Hospitals
from tests.support.waiting import async_until

LIMIT = 4
SHARE = LIMIT // 2
GREEDY, OTHER = "service", "clinician"
Add = Callable[[EpcisClient, int], Awaitable[Reply]]


async def capture(client: EpcisClient, number: int) -> Reply:
    return await client.post("/capture", document(event(number)))


async def name_query(client: EpcisClient, number: int) -> Reply:
    return await client.post("/queries", {"name": f"q{number}", "query": {}})


async def subscribe(client: EpcisClient, _: int) -> Reply:
    await client.post("/queries", {"name": "all", "query": {}})
    body = {"dest": "http://127.0.0.1:1/hook", "stream": True}
    return await client.post("/queries/all/subscriptions", body)


@pytest.mark.parametrize(
    ("limited", "add", "created", "refused", "fix"),
    [
        (
            (captures, "JOB_BYTES_MIN", captures.RUNNING_BYTES_MAX // LIMIT),
            capture,
            202,
            (503, "epcis.jobs_full"),
            (
                "the request is not at fault: ask this node's operator to run medlock status, and "
                "retry later or at another node"
            ),
        ),
        (
            (queries, "QUERIES_MAX", LIMIT),
            name_query,
            201,
            (429, "epcis.too_many_queries"),
            "delete one of your queries first",
        ),
        (
            (subscriptions, "SUBSCRIPTIONS_MAX", LIMIT),
            subscribe,
            201,
            (429, "epcis.too_many_subscriptions"),
            "delete one of your subscriptions first",
        ),
    ],
    ids=["capture jobs", "named queries", "subscriptions"],
)
async def test_caller_over_quota_gets_an_error_and_others_are_served(
    harness: Harness,
    monkeypatch: pytest.MonkeyPatch,
    limited: tuple[Any, str, int],
    add: Add,
    created: int,
    refused: tuple[int, str],
    fix: str,
) -> None:
    monkeypatch.setattr(*limited)
    harness.a.solo.is_ready = False  # Keeps the capture jobs unfinished.
    greedy, other = EpcisClient(harness.a, GREEDY), EpcisClient(harness.a, OTHER)
    for number in range(SHARE):
        assert (await add(greedy, number)).status == created
    reply = await add(greedy, SHARE)
    found = problem(reply)
    assert (reply.status, found["code"], found["fix"]) == (*refused, fix)
    assert (await add(other, SHARE + 1)).status == created
    harness.a.solo.is_ready = True


async def test_finished_jobs_do_not_evict_another_callers(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs, "JOBS_KEPT_MAX", LIMIT)
    greedy, other = EpcisClient(harness.a, GREEDY), EpcisClient(harness.a, OTHER)
    await other.captured(event(0))
    for number in range(1, 2 * LIMIT):
        await greedy.captured(event(number))
        harness.clock.now_s += 1
    assert len((await other.get("/capture")).document) == 1
    kept = (await greedy.get("/capture")).document
    assert len(kept) == LIMIT - 1
    assert kept == sorted(kept, key=lambda each: each["createdAt"], reverse=True)


async def test_slow_receivers_do_not_delay_another_caller(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The slow receivers keep their connections open and never respond."""
    monkeypatch.setattr(webhooks, "CONNECTIONS_MAX", LIMIT)
    monkeypatch.setattr(webhooks, "RESPONSE_TIMEOUT_S", 3_600.0)
    held = 0

    async def never(_: web.Request) -> web.StreamResponse:
        nonlocal held
        held += 1
        await asyncio.Event().wait()
        raise AssertionError

    async def subscribed(client: EpcisClient, url: str) -> None:
        body = {"dest": f"{url}/hook", "stream": True}
        reply = await client.post("/queries/all/subscriptions", body)
        assert reply.status == 201, reply.body

    async with (
        receiving() as slow,
        receiving() as quick,
        served(
            hospitals, tmp_path, epcis=EpcisSettings(binding=False, hosts=("127.0.0.1",))
        ) as harness,
    ):
        slow.answer = never
        greedy, other = EpcisClient(harness.a, GREEDY), EpcisClient(harness.a, OTHER)
        await greedy.post("/queries", {"name": "all", "query": {}})
        for _ in range(2 * LIMIT):
            await subscribed(greedy, slow.url)
        harness.clock.now_s += 1
        await greedy.captured(event(1))
        await async_until(lambda: held >= SHARE)
        await subscribed(other, quick.url)
        harness.clock.now_s += 1
        await greedy.captured(event(2))
        await async_until(lambda: bool(quick.ids))
        assert held == SHARE
