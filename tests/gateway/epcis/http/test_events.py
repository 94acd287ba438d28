"""Tests queries while events arrive, at other members, and for events that contradict the
ledger."""

import asyncio
import json
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from client.event_capture import EventToCapture, add_event
from gateway.epcis.model.query import Query
from gateway.epcis.service import events
from gateway.records.writing import Destination
from ledger.ids import event_category
from ledger.schema.consortium import OrganizationReinstate, OrganizationSuspend
from supply.epcis.document import parse_document
from supply.epcis.facts import capture_of
from supply.epcis.vocabulary import BIZ_STEPS
from tests.gateway.epcis.epcis_client import (
    NAMESPACE,
    EpcisClient,
    Harness,
    capture_samples,
    encoded,
    event,
    event_id,
    events_in,
    members_in,
    next_link,
)
from tests.gateway.http.helpers import vote
from tests.support.waiting import async_until

SECRET = "blood-of-anna"


async def test_pagination_excludes_events_captured_after_the_first_page(harness: Harness) -> None:
    client = await capture_samples(harness)
    first = await client.get("/events?perPage=2")
    await client.captured(event(9))
    second = await client.get(next_link(first) or "")
    assert [each["eventID"] for each in events_in(second)] == [event_id(3)]
    assert next_link(second) is None
    assert len(await client.ids("")) == 4


async def test_other_members_can_read_consortium_events(harness: Harness) -> None:
    await capture_samples(harness)
    await harness.settled()
    neighbor = EpcisClient(harness.b)
    assert sorted(await neighbor.ids("")) == [event_id(1), event_id(2), event_id(3)]
    for each in ("inspecting", "packing", "storing"):
        assert events_in(await neighbor.get(f"/bizSteps/{each}/events"))


@pytest.mark.guarantee("P9", "P44")
@pytest.mark.threads
async def test_suspended_member_gets_no_events_until_reinstated(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await vote(harness, OrganizationSuspend("hospital-b"))
    await EpcisClient(harness.a).captured(event(1))
    await harness.settled()
    neighbor = EpcisClient(harness.b)
    for path in ("/events", f"/events/{encoded(event_id(1))}", "/epcs", "/readPoints"):
        refused = await neighbor.get(path)
        assert (refused.status, refused.document.get("code")) == (403, "organization.suspended")

    theirs = harness.b.gateway.supply.events
    asked = AsyncMock(wraps=theirs.is_suspended)
    monkeypatch.setattr(theirs, "is_suspended", asked)
    monkeypatch.setattr(events, "RETRY_S", 0.01)
    async with asyncio.TaskGroup() as tasks:
        subscriber = tasks.create_task(theirs.next_for_subscriber(b"caller", Query(()), 0, 1, 10))
        await async_until(lambda: subscriber.done() or asked.await_count > 1)
        assert not subscriber.done()
        await vote(harness, OrganizationReinstate("hospital-b"))
    assert len(subscriber.result().events) == 1
    assert await neighbor.ids("") == [event_id(1)]


async def test_flags_events_that_contradict_the_ledger(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    """Hospital A's transaction has a different business step than its document."""
    gateway = harness.a.gateway
    (parsed,) = parse_document(_document(event(1))).events
    place = Destination(gateway.chain.owner, event_category())

    def facts(named: bytes, content: Any) -> Any:
        truth = capture_of(parsed, named, content, {}, binding=False)
        return replace(truth, step="storing")

    def compose(draft: Any) -> None:
        reported = EventToCapture(event_id(1), _document(event(1)), facts)
        add_event(draft.builder, reported, draft.key(place))

    await gateway.writer.write([place], compose)
    await EpcisClient(harness.a).captured(event(2))
    await harness.settled()
    for there in (harness.a, harness.b):
        reply = await EpcisClient(there).get("/events")
        assert len(events_in(reply)) == 2
        assert reply.document["medlock:differsFromLedger"] == [event_id(1)]
        assert {"medlock": "urn:medlock:epcis:"} in reply.document["@context"]
        one = await EpcisClient(there).get(f"/events/{encoded(event_id(2))}")
        assert "medlock:differsFromLedger" not in one.document
    assert "contradicts the ledger" in caplog.text


async def test_lists_use_the_clients_prefixes(harness: Harness) -> None:
    client, step = EpcisClient(harness.a), f"{NAMESPACE}steps/weighing"
    await client.captured(event(1, bizStep=step), event(2, bizStep="own:steps/weighing"))
    assert members_in(await client.get("/bizSteps?perPage=100")) == sorted({*BIZ_STEPS.words, step})
    declared = {
        "GS1-Extensions": f"own={NAMESPACE}, steps={NAMESPACE}steps/, gs1=https://gs1.org/voc/"
    }
    reply = await client.get("/bizSteps?perPage=100", headers=declared)
    assert {"steps:weighing", "packing"} <= set(members_in(reply))
    assert reply.document["@context"][1:] == [{"steps": f"{NAMESPACE}steps/"}]
    found = await client.get("/bizSteps/steps:weighing/events", headers=declared)
    assert [each["eventID"] for each in events_in(found)] == [event_id(1), event_id(2)]


async def test_digital_link_is_returned_unchanged(harness: Harness) -> None:
    client, pack = (
        EpcisClient(harness.a),
        "https://shop.example.org/01/09521141012345/21/7?linkType=all",
    )
    await client.captured(event(1, epcList=[pack]))
    (found,) = events_in(await client.get("/events"))
    assert found["epcList"] == [pack]
    assert members_in(await client.get("/epcs")) == [pack]


def _document(each: Any) -> bytes:
    context = ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"]
    return json.dumps({"@context": context, **each}, sort_keys=True).encode()


async def test_events_are_not_stored_in_plaintext(harness: Harness, tmp_path: Path) -> None:
    client = EpcisClient(harness.a)
    await client.captured(event(1, **{"own:note": SECRET}))
    query = {"name": "mine", "query": {"EQ_bizStep": ["urn:own:secret-step"]}}
    assert (await client.post("/queries", query)).status == 201
    for path in (tmp_path / "hospital-a" / "gateway").rglob("*"):
        if path.is_file():
            raw = path.read_bytes()
            assert SECRET.encode() not in raw
            assert b"09521141012345" not in raw
            assert b"secret-step" not in raw
