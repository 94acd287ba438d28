"""An EPCIS test client, sample events, and a webhook receiver."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from aiohttp import web
from aiohttp.test_utils import TestServer

from supply.epcis.keys import check_digit
from tests.gateway.http.harness import Harness, Hospital, Reply, served
from tests.support.waiting import async_until

__all__ = ["Harness", "Hospital", "Reply", "served"]

BASE = "/epcis"
CONTEXT = "https://ref.gs1.org/standards/epcis/epcis-context.jsonld"
NAMESPACE = "https://example.org/own/"
AS_SENT = {"GS1-EPC-Format": "Never_Translates"}
STORED = {"name": "stored", "query": {"EQ_bizStep": ["storing"]}}
_SSCC = "09521141012345678"
PALLET = f"https://id.gs1.org/00/{_SSCC}{check_digit(_SSCC)}"


class EpcisClient:
    """Sends EPCIS requests to one hospital."""

    def __init__(self, there: Hospital, who: str = "service") -> None:
        self.hospital = there
        self.who = who

    @property
    def base(self) -> str:
        return self.hospital.runner.url + BASE

    async def request(self, method: str, path: str, **request: Any) -> Reply:
        headers = dict(request.pop("headers", {}))
        if "body" in request:
            request["data"] = json.dumps(request.pop("body")).encode()
        if "data" in request:
            headers.setdefault("Content-Type", "application/json")
        url = path if path.startswith("http") else self.base + path
        who = request.pop("who", self.who)
        return await self.hospital.ask(method, url, who=who, headers=headers, **request)

    async def get(self, path: str, **request: Any) -> Reply:
        return await self.request("GET", path, **request)

    async def post(self, path: str, body: Any, **request: Any) -> Reply:
        return await self.request("POST", path, body=body, **request)

    async def delete(self, path: str, **request: Any) -> Reply:
        return await self.request("DELETE", path, **request)

    async def capture(self, *events: Any, behaviour: str = "rollback", **headers: str) -> Any:
        """Captures a document with `events` and returns the job once it has finished or waits."""
        headers["GS1-Capture-Error-Behaviour"] = behaviour
        reply = await self.post("/capture", document(*events), headers=headers)
        assert reply.status == 202, reply.body
        return await self.finished(reply.headers["Location"])

    async def finished(self, job: str) -> Any:
        async def result() -> Any:
            reply = await self.get(job)
            assert reply.status == 200, reply.body
            found = reply.document
            return None if found["running"] and "waiting" not in found else found

        # Polling the gateway's memory first is much cheaper than polling over HTTP.
        captures = self.hospital.gateway.supply.captures
        await async_until(lambda: not captures.usage().used, "the capture jobs", poll_s=0.002)
        return await async_until(result)

    async def captured(self, *events: Any) -> None:
        job = await self.capture(*events)
        assert (job["success"], job["running"]) == (True, False), job

    async def ids(self, query: str) -> list[str]:
        """Returns the eventIDs that a query finds, across all pages."""
        found, link = [], f"/events?{query}"
        while link is not None:
            reply = await self.get(link)
            assert reply.status == 200, reply.body
            found += [each["eventID"] for each in events_in(reply)]
            link = next_link(reply)
        return found


def events_in(reply: Reply) -> list[Any]:
    found: list[Any] = reply.document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    return found


def members_in(reply: Reply) -> list[str]:
    """Returns the members of a top-level collection."""
    assert set(reply.document) == {"@context", "type", "member"}, reply.body
    assert reply.document["type"] == "Collection"
    found: list[str] = reply.document["member"]
    return found


def next_link(reply: Reply) -> str | None:
    link = reply.headers.get("Link")
    return None if link is None else link.partition(">")[0].removeprefix("<")


def problem(reply: Reply) -> Any:
    """Returns the body of an error response after checking that it is a standard problem."""
    assert reply.headers["Content-Type"] == "application/problem+json", reply.body
    found = reply.document
    assert found["type"].startswith("epcisException:"), found
    assert found["status"] == reply.status
    assert found["title"]
    return found


# Sample documents and events.


def document(*events: Any, **more: Any) -> dict[str, Any]:
    return {
        "@context": [CONTEXT, {"own": NAMESPACE}],
        "type": "EPCISDocument",
        "schemaVersion": "2.0",
        "creationDate": "2023-11-14T20:00:00Z",
        "epcisBody": {"eventList": list(events)},
        **more,
    }


def event(number: int = 1, **more: Any) -> dict[str, Any]:
    """Returns an ObjectEvent about one pack. Fields set to None are omitted."""
    whole = {
        "type": "ObjectEvent",
        "eventID": f"urn:uuid:00000000-0000-4000-8000-{number:012}",
        "eventTime": f"2023-11-14T{10 + number // 60:02}:{number % 60:02}:00.000Z",
        "eventTimeZoneOffset": "+00:00",
        "action": "OBSERVE",
        "bizStep": "inspecting",
        "epcList": [epc(number)],
        **more,
    }
    return {name: value for name, value in whole.items() if value is not None}


def commissioned(number: int) -> dict[str, Any]:
    """Returns an event that commissions a pallet, which any member may do."""
    return event(number, action="ADD", bizStep="commissioning", epcList=[PALLET])


def unpacking(number: int) -> dict[str, Any]:
    """Returns an event that unpacks a container that was never packed."""
    return event(
        number,
        type="AggregationEvent",
        action="DELETE",
        bizStep="unpacking",
        parentID=PALLET,
        childEPCs=[epc(number)],
        epcList=None,
    )


def foreign(number: int) -> dict[str, Any]:
    """Returns an event that consensus rejects, because no member has registered its product."""
    return event(number, action="ADD", bizStep="commissioning")


def event_id(number: int) -> str:
    return str(event(number)["eventID"])


def epc(number: int) -> str:
    return f"https://id.gs1.org/01/09521141012345/21/{number}"


def encoded(text: str) -> str:
    return quote(text, safe="")


def bare(sent: Mapping[str, Any]) -> dict[str, Any]:
    """Returns an event without the fields that the repository adds."""
    return {name: value for name, value in sent.items() if name not in {"recordTime", "eventID"}}


async def capture_samples(harness: Harness) -> EpcisClient:
    """Captures three varied events at hospital A and returns its client."""
    client = EpcisClient(harness.a)
    await client.captured(
        event(
            1,
            disposition="in_transit",
            readPoint={"id": "urn:epc:id:sgln:9521141.00001.0"},
            bizLocation={"id": "https://id.gs1.org/414/9521141000014/254/A7"},
            bizTransactionList=[{"type": "po", "bizTransaction": "urn:own:po:1"}],
            sourceList=[{"type": "owning_party", "source": "urn:epc:id:pgln:9521141.00001"}],
            **{"own:note": "fragile", "own:rank": 2},
        ),
        event(
            2,
            type="AggregationEvent",
            action="ADD",
            bizStep="packing",
            parentID="urn:epc:id:sscc:9521141.0123456789",
            childEPCs=[epc(2)],
            childQuantityList=[
                {
                    "epcClass": "urn:epc:class:lgtin:9521141.001234.L7",
                    "quantity": 12,
                    "uom": "KGM",
                }
            ],
            persistentDisposition={"set": ["completeness_verified"]},
            epcList=None,
            **{"own:rank": 1},
        ),
        event(
            3,
            bizStep="storing",
            ilmd={"own:grade": "A"},
            action="ADD",
            sensorElementList=[
                {
                    "sensorMetadata": {"time": "2023-11-14T09:00:00Z"},
                    "sensorReport": [
                        {
                            "type": "Temperature",
                            "value": 5.5,
                            "uom": "CEL",
                            "deviceID": "urn:epc:id:giai:9521141.probe",
                        }
                    ],
                }
            ],
        ),
    )
    return client


# Webhook receivers.


@dataclass
class Receiver:
    """A webhook that records its requests, unless `answer` is set to handle them instead."""

    url: str = ""
    received: list[tuple[Mapping[str, str], bytes]] = field(default_factory=list)
    answer: Callable[[web.Request], Awaitable[web.StreamResponse]] | None = None

    async def take(self, request: web.Request) -> web.StreamResponse:
        body = await request.read()
        if self.answer is not None:
            return await self.answer(request)
        self.received.append((request.headers, body))
        return web.Response()

    @property
    def documents(self) -> list[Any]:
        return [json.loads(body) for _, body in self.received]

    @property
    def ids(self) -> list[str]:
        return [
            each["eventID"]
            for document in self.documents
            for each in document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
        ]


@asynccontextmanager
async def receiving() -> AsyncIterator[Receiver]:
    receiver = Receiver()
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", receiver.take)
    async with TestServer(app) as server:
        receiver.url = str(server.make_url("")).rstrip("/")
        yield receiver


def stored(number: int) -> dict[str, Any]:
    return event(number, bizStep="storing")


async def subscribed(client: EpcisClient, receiver: Receiver, **more: Any) -> str:
    """Subscribes `receiver` to the query "stored" and returns the subscription's URL."""
    await client.post("/queries", STORED)
    body = {"dest": receiver.url + "/hook", "stream": True, **more}
    reply = await client.post(
        "/queries/stored/subscriptions",
        {name: value for name, value in body.items() if value is not None},
    )
    assert reply.status == 201, reply.body
    return reply.headers["Location"]
