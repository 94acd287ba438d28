"""Tests named queries and their webhook and WebSocket subscriptions."""

import asyncio
import base64
import hmac
import json
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from gateway.backup import NAMESPACES, Backup, restore_entries
from gateway.database.encrypted_map import EncryptedMap
from gateway.epcis.service import subscriptions
from gateway.epcis.service.indexing import EventIndexer
from gateway.epcis.service.stored_queries import SUBSCRIPTION, NamedQuery
from gateway.epcis.service.supply import SUBSCRIPTIONS_NAMESPACE, EpcisSettings
from tests.gateway.epcis.epcis_client import (
    STORED,
    EpcisClient,
    Harness,
    Receiver,
    event,
    event_id,
    events_in,
    next_link,
    problem,
    stored,
    subscribed,
)
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Hospital, hospital, served
from tests.support.waiting import TIMEOUT_S, async_until

TOKEN = "a secret of the receiver's"
URN = "urn:epc:id:sgtin:9521141.001234.3"


# Named queries.


async def test_named_query_life_cycle(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    await client.captured(stored(1), event(2), stored(3))
    reply = await client.post("/queries", STORED)
    assert (reply.status, reply.headers["Location"]) == (201, f"{client.base}/queries/stored")
    assert reply.document == {**reply.document, **STORED}
    assert (await client.get("/queries/stored")).document == reply.document
    found, link = [], "/queries/stored/events?perPage=1"
    while link is not None:
        page = await client.get(link)
        assert page.document["epcisBody"]["queryResults"]["queryName"] == "stored"
        found += [each["eventID"] for each in events_in(page)]
        link = next_link(page)  # type: ignore[assignment]
    assert found == [event_id(1), event_id(3)]
    again = await client.post("/queries", STORED)
    assert (again.status, problem(again)["type"]) == (
        409,
        "epcisException:ResourceAlreadyExistsException",
    )
    for number in range(3):
        await client.post("/queries", {"name": f"q{number}", "query": {}})
    names, link = [], "/queries?perPage=2"
    while link is not None:
        page = await client.get(link)
        names += [each["name"] for each in page.document]
        link = next_link(page)  # type: ignore[assignment]
    assert names == ["q0", "q1", "q2", "stored"]
    assert (await client.delete("/queries/stored")).status == 204
    for path in ("/queries/stored", "/queries/stored/events", "/queries/stored/subscriptions"):
        gone = await client.get(path)
        assert (gone.status, problem(gone)["type"]) == (404, "epcisException:NoSuchNameException")


@pytest.mark.parametrize(
    "body",
    [
        {},
        [],
        {"name": "x"},
        {"name": "", "query": {}},
        {"name": "../x", "query": {}},
        {"name": "SimpleEventQuery", "query": {}},
        {"name": "x" * 65, "query": {}},
        {"name": "x", "query": []},
        {"name": "x", "query": {"EQ_nonsense": 1}},
        {"name": "x", "query": {"GE_eventTime": "yesterday"}},
        {"name": "x", "query": {}, "more": 1},
    ],
)
async def test_rejects_invalid_named_queries(harness: Harness, body: Any) -> None:
    reply = await EpcisClient(harness.a).post("/queries", body)
    assert reply.status == 400
    assert problem(reply)["field"]


async def test_only_the_creator_or_an_operator_can_delete_a_query(harness: Harness) -> None:
    clinician, service = EpcisClient(harness.a, "clinician"), EpcisClient(harness.a, "service")
    await service.post("/queries", STORED)
    refused = await clinician.delete("/queries/stored")
    assert (refused.status, problem(refused)["type"]) == (403, "epcisException:SecurityException")
    assert (await clinician.get("/queries/stored")).status == 200
    await clinician.post("/queries", {"name": "mine", "query": {}})
    assert (await clinician.delete("/queries/mine")).status == 204
    await clinician.post("/queries", {"name": "mine", "query": {}})
    assert (await service.delete("/queries/mine")).status == 204


# Webhooks.


async def test_webhook_receives_new_events(harness: Harness, receiver: Receiver) -> None:
    client = EpcisClient(harness.a)
    await client.captured(stored(1))
    await harness.settled()
    location = await subscribed(client, receiver, signatureToken=TOKEN)
    harness.clock.now_s += 1
    await client.captured(event(2), stored(3))
    await client.captured(stored(4))
    await async_until(lambda: len(receiver.ids) == 2)
    assert receiver.ids == [event_id(3), event_id(4)]
    headers, body = receiver.received[0]
    assert (
        headers["GS1-Signature"]
        == base64.b64encode(hmac.new(TOKEN.encode(), body, sha256).digest()).decode()
    )
    results = json.loads(body)["epcisBody"]["queryResults"]
    assert results["queryName"] == "stored"
    assert results["subscriptionID"] == location.rpartition("/")[2]
    shown = await client.get(location)
    assert shown.document["stream"] is True
    assert TOKEN.encode() not in shown.body
    listed = await client.get("/queries/stored/subscriptions")
    assert listed.document == [shown.document]
    assert (await client.delete(location)).status == 204
    assert (await client.get(location)).status == 404
    await client.captured(stored(5))
    await harness.settled()
    assert receiver.ids == [event_id(3), event_id(4)]


@pytest.mark.parametrize(
    ("asked", "reported", "pack"),
    [
        (None, "Always_GS1_Digital_Link", "https://id.gs1.org/01/09521141012345/21/3"),
        ("Always_EPC_URN", "Always_EPC_URN", URN),
        ("No_Preference", "Never_Translates", URN),
    ],
)
async def test_webhook_uses_the_requested_epc_format(
    harness: Harness, receiver: Receiver, asked: str | None, reported: str, pack: str
) -> None:
    client = EpcisClient(harness.a)
    await client.post("/queries", STORED)
    reply = await client.post(
        "/queries/stored/subscriptions",
        {"dest": receiver.url, "stream": True},
        headers={} if asked is None else {"GS1-EPC-Format": asked},
    )
    assert reply.document["epcFormat"] == reported
    assert "lastNotifiedAt" not in reply.document
    harness.clock.now_s += 1
    await client.captured(event(3, bizStep="storing", epcList=[URN]))
    await async_until(lambda: len(receiver.received) == 1)
    results = receiver.documents[0]["epcisBody"]["queryResults"]
    assert [each["epcList"] for each in results["resultsBody"]["eventList"]] == [[pack]]

    async def notified() -> Any:
        shown = (await client.get(reply.headers["Location"])).document
        return "lastNotifiedAt" in shown and shown

    shown = await async_until(notified)
    assert shown["lastNotifiedAt"] > shown["createdAt"]


async def test_initial_record_time_delivers_earlier_events(
    harness: Harness, receiver: Receiver
) -> None:
    client = EpcisClient(harness.a)
    await client.captured(stored(1))
    await harness.settled()
    await subscribed(client, receiver, initialRecordTime="2020-01-01T00:00:00Z")
    await async_until(lambda: receiver.ids == [event_id(1)])


async def test_failed_delivery_is_retried(harness: Harness, receiver: Receiver) -> None:
    client = EpcisClient(harness.a)
    location = await subscribed(client, receiver)

    async def broken(_: web.Request) -> web.StreamResponse:
        return web.Response(status=500)

    receiver.answer = broken
    harness.clock.now_s += 1
    await client.captured(stored(1))

    async def repeated_error() -> Any:
        found = (await client.get(location)).document.get("deliveryError")
        return found is not None and int(found["attempts"]) > 1 and found

    assert (await async_until(repeated_error))["code"] == "epcis.receiver_500"
    assert [each.code for each in harness.a.gateway.warnings()] == ["gateway.subscriptions"]
    receiver.answer = None
    await async_until(lambda: receiver.ids == [event_id(1)])
    await client.captured(stored(2))
    await async_until(lambda: receiver.ids == [event_id(1), event_id(2)])
    assert list(harness.a.gateway.warnings()) == []
    assert "deliveryError" not in (await client.get(location)).document


async def test_redirects_are_not_followed(harness: Harness, receiver: Receiver) -> None:
    client = EpcisClient(harness.a)
    location = await subscribed(client, receiver)
    led: list[str] = []

    async def redirecting(request: web.Request) -> web.StreamResponse:
        led.append(request.path)
        raise web.HTTPTemporaryRedirect(receiver.url + "/inside")

    receiver.answer = redirecting
    harness.clock.now_s += 1
    await client.captured(stored(1))
    await async_until(lambda: len(led) > 1)
    assert set(led) == {"/hook"}
    found = (await client.get(location)).document["deliveryError"]
    assert found["code"] == "epcis.receiver_307"


async def test_batch_is_split_after_a_413(harness: Harness, receiver: Receiver) -> None:
    client = EpcisClient(harness.a)
    await subscribed(client, receiver)
    sizes: list[int] = []

    async def choosy(request: web.Request) -> web.StreamResponse:
        events = json.loads(await request.read())
        events = events["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
        sizes.append(len(events))
        return web.Response(status=413 if len(events) > 1 else 200)

    receiver.answer = choosy
    harness.clock.now_s += 1
    await client.captured(*(stored(number) for number in range(4)))
    await async_until(lambda: sizes.count(1) == 4)
    assert max(sizes) > 1


async def test_scheduled_delivery(harness: Harness, receiver: Receiver) -> None:
    """Block times come from the test clock, which only the test advances."""
    client = EpcisClient(harness.a)
    await subscribed(client, receiver, stream=None, schedule={"minute": "0/10"}, reportIfEmpty=True)
    harness.clock.now_s += 1
    await client.captured(stored(1))
    await harness.settled()
    assert receiver.received == []
    harness.clock.now_s += 600
    await async_until(lambda: len(receiver.received) == 1)
    assert receiver.ids == [event_id(1)]
    harness.clock.now_s += 600
    await async_until(lambda: len(receiver.received) == 2)
    assert receiver.ids == [event_id(1)]


def has_stored_a_delivery(node: Hospital) -> bool:
    ((_, raw),) = EncryptedMap(node.gateway.database, SUBSCRIPTIONS_NAMESPACE).items()
    return SUBSCRIPTION.decode(raw).notified_ms is not None


@pytest.mark.parametrize("events", [1, 3])
async def test_subscription_from_another_history_skips_no_event(
    hospitals: Hospitals, tmp_path: Path, receiver: Receiver, events: int
) -> None:
    """The backup has delivered two events that the members have lost since."""
    recording = EpcisSettings(binding=False, hosts=("127.0.0.1",))
    async with served(hospitals, tmp_path / "lost", epcis=recording) as lost:
        await subscribed(EpcisClient(lost.b), receiver)
        lost.clock.now_s += 1
        await EpcisClient(lost.b).captured(stored(8), stored(9))
        await async_until(lambda: has_stored_a_delivery(lost.b))
        database = lost.b.gateway.database
        entries = {each: EncryptedMap(database, each).items() for each in NAMESPACES}
        later_s = lost.clock.now_s + 10
    receiver.received.clear()
    async with served(hospitals, tmp_path / "kept", epcis=recording) as harness:
        solo, session = harness.b.solo, harness.b.session
        harness.clock.now_s = later_s
        await EpcisClient(harness.b).captured(*map(stored, range(events)))
        restore_entries(harness.b.gateway.database, Backup(0, {}, b"", entries, {}))
        await harness.b.stop()
        async with hospital(hospitals, tmp_path / "kept", solo, "hospital-b", session, recording):
            await async_until(lambda: bool(receiver.ids))
            assert receiver.ids == [event_id(each) for each in range(events)]


async def test_scheduled_delivery_repeats_nothing_after_the_index_is_rebuilt(
    hospitals: Hospitals, tmp_path: Path, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    consume, due = EventIndexer.consume, asyncio.Queue[None]()

    async def consume_after_a_due_time(*arguments: Any) -> None:
        await async_until(due.empty)
        await consume(*arguments)

    monkeypatch.setattr(subscriptions, "until", lambda *_: due.get())
    monkeypatch.setattr(EventIndexer, "consume", consume_after_a_due_time)
    recording = EpcisSettings(binding=False, hosts=("127.0.0.1",))
    async with served(hospitals, tmp_path, epcis=recording) as harness:
        client, solo, session = EpcisClient(harness.b), harness.b.solo, harness.b.session
        await subscribed(
            client, receiver, stream=None, schedule={"minute": "0"}, reportIfEmpty=True
        )
        harness.clock.now_s += 1
        await client.captured(stored(1))
        await harness.settled()
        due.put_nowait(None)
        await async_until(lambda: has_stored_a_delivery(harness.b))
        with harness.b.gateway.database.writing() as rows:
            rows.run("UPDATE derived SET fingerprint = 'earlier'")
        await harness.b.stop()
        due.put_nowait(None)
        async with hospital(
            hospitals, tmp_path, solo, "hospital-b", session, recording
        ) as harness.b:
            await harness.settled()
            due.put_nowait(None)
            await async_until(lambda: len(receiver.received) == 3)
    assert receiver.ids == [event_id(1)]


async def test_subscription_resumes_when_its_damaged_query_is_created_again(
    hospitals: Hospitals, tmp_path: Path, receiver: Receiver
) -> None:
    recording = EpcisSettings(binding=False, hosts=("127.0.0.1",))
    async with served(hospitals, tmp_path, epcis=recording) as harness:
        client, solo, session = EpcisClient(harness.b), harness.b.solo, harness.b.session
        await subscribed(client, receiver)
        name = (await client.get("/queries")).document[0]["name"]
        with harness.b.gateway.database.writing() as rows:
            rows.run("UPDATE item SET sealed = ? WHERE namespace = 'queries'", (b"damaged",))
        await harness.b.stop()
        async with hospital(
            hospitals, tmp_path, solo, "hospital-b", session, recording
        ) as harness.b:
            client = EpcisClient(harness.b)
            harness.clock.now_s += 1
            await client.captured(stored(1))
            assert (await client.post("/queries", {"name": name, "query": {}})).status == 201
            assert len((await client.get(f"/queries/{name}/subscriptions")).document) == 1
            await async_until(lambda: receiver.ids == [event_id(1)])


async def test_subscription_survives_a_restart(
    hospitals: Hospitals, tmp_path: Path, receiver: Receiver
) -> None:
    recording = EpcisSettings(binding=False, hosts=("127.0.0.1",))
    async with served(hospitals, tmp_path, epcis=recording) as harness:
        solo, session = harness.b.solo, harness.b.session
        location = await subscribed(EpcisClient(harness.b), receiver)
        harness.clock.now_s += 1
        await EpcisClient(harness.b).captured(stored(1))
        # A restart before the confirmation is stored would correctly resend the event.
        await async_until(lambda: has_stored_a_delivery(harness.b))
        assert receiver.ids == [event_id(1)]
        await harness.settled()
        await harness.b.stop()
        await EpcisClient(harness.a).captured(stored(2))
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, recording) as again:
            await async_until(lambda: len(receiver.ids) > 1)
            assert receiver.ids == [event_id(1), event_id(2)]
            path = location.partition("/epcis")[2]
            assert (await EpcisClient(again).get(path)).status == 200
            assert (await EpcisClient(again).delete("/queries/stored")).status == 204
            assert (await EpcisClient(again).get(path)).status == 404
            await again.stop()
        async with hospital(hospitals, tmp_path, solo, "hospital-b", session, recording) as again:
            assert (await EpcisClient(again).get("/queries")).document == []


@pytest.mark.parametrize(
    "change",
    [
        {"dest": None},
        {"dest": 5},
        {"dest": "ftp://example.org/"},
        {"dest": "nonsense"},
        {"dest": "http://user:password@example.org/"},
        {"dest": "http://"},
        {"stream": None},
        {"stream": False},
        {"stream": "true"},
        {"schedule": {"hour": "1"}},
        {"stream": None, "schedule": {}},
        {"stream": None, "schedule": {"hour": "25"}},
        {"stream": None, "schedule": {"month": "2", "dayOfMonth": "30"}},
        {"reportIfEmpty": "yes"},
        {"initialRecordTime": "yesterday"},
        {"initialRecordTime": "9999-12-31T23:59:59-01:00"},
        {"signatureToken": 5},
        {"secret": "x"},
    ],
)
async def test_rejects_invalid_subscriptions(harness: Harness, change: dict[str, Any]) -> None:
    client = EpcisClient(harness.a)
    await client.post("/queries", STORED)
    body = {"dest": "http://127.0.0.1:1/", "stream": True, **change}
    reply = await client.post(
        "/queries/stored/subscriptions",
        {name: value for name, value in body.items() if value is not None},
    )
    assert reply.status == 400, reply.body
    assert problem(reply)["field"]
    assert (await client.get("/queries/stored/subscriptions")).document == []


async def test_rejects_hosts_that_the_operator_has_not_listed(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with served(hospitals, tmp_path, epcis=EpcisSettings(binding=False)) as harness:
        client = EpcisClient(harness.a)
        await client.post("/queries", STORED)
        for target in ("https://127.0.0.1/", "https://10.0.0.7/", "http://example.org/"):
            reply = await client.post(
                "/queries/stored/subscriptions", {"dest": target, "stream": True}
            )
            assert (reply.status, problem(reply)["code"]) == (400, "epcis.target")


# WebSockets.


async def listening(client: EpcisClient, query: str) -> aiohttp.ClientWebSocketResponse:
    token = await client.hospital.token(client.who)
    return await client.hospital.session.ws_connect(
        f"{client.base}/queries/stored/events?{query}",
        headers={"Authorization": f"Bearer {token}"},
    )


async def test_websocket_receives_new_events(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    await client.post("/queries", STORED)
    await client.captured(stored(1))
    await harness.settled()
    async with await listening(client, "stream=true") as socket:
        await client.captured(event(2), stored(3))
        heard = json.loads((await socket.receive(timeout=TIMEOUT_S)).data)
        results = heard["epcisBody"]["queryResults"]
        assert [each["eventID"] for each in results["resultsBody"]["eventList"]] == [event_id(3)]
        assert (await client.delete("/queries/stored")).status == 204
        assert (await socket.receive(timeout=TIMEOUT_S)).type is aiohttp.WSMsgType.CLOSE


async def test_websocket_receives_earlier_events(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    await client.post("/queries", STORED)
    await client.captured(stored(1))
    await harness.settled()
    query = "stream=true&initialRecordTime=2020-01-01T00:00:00Z"
    async with await listening(client, query) as socket:
        heard = json.loads((await socket.receive(timeout=TIMEOUT_S)).data)
        assert event_id(1) in json.dumps(heard)


@pytest.mark.parametrize(
    "query",
    [
        "",
        "stream=false",
        "stream=true&minute=5",
        "minute=77",
        "nonsense=1",
        "stream=true&stream=true",
    ],
)
async def test_rejects_invalid_websocket_parameters(harness: Harness, query: str) -> None:
    client = EpcisClient(harness.a)
    await client.post("/queries", STORED)
    with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
        await listening(client, query)
    assert refused.value.status == 400


async def test_says_why_a_stored_query_is_not_valid(harness: Harness, receiver: Receiver) -> None:
    client = EpcisClient(harness.a)
    assert (await client.get("/events?EQ_bizStep=cbv:shipping")).status == 400
    subscription = await subscribed(client, receiver)
    accepted_earlier = NamedQuery("stored", bytes(16), 0, b'{"EQ_bizStep":["cbv:shipping"]}')
    harness.a.gateway.supply.queries._queries["stored"] = accepted_earlier
    await client.captured(stored(1))

    async def delivery_error() -> Any:
        return (await client.get(subscription)).document.get("deliveryError")

    assert "cbv:BizStep-" in (await async_until(delivery_error, "the error"))["detail"]
    assert (await client.get("/queries/stored/events")).status == 400
