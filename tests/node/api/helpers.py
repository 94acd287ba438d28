"""Helpers shared by the API tests: setting up patients, and reading lists and event streams."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp

from client.builder import Provision, TransactionBuilder
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.ids import organization_owner
from tests.node.api.conftest import Node
from tests.support.waiting import TIMEOUT_S

HOSPITAL_B = organization_owner("hospital-b")
PROXY_HEADER = b"PROXY TCP4 192.0.2.1 192.0.2.2 56324 443\r\n"


async def with_a_record(node: Node) -> tuple[str, bytes]:
    """Registers the patient with a record. Returns their ID in hex and the record's ID."""
    registration, (record,) = node.transactions.register(node.cast.patient, b"1")
    assert (await node.solo.committed_now(registration)).ok
    return node.cast.patient.principal.hex(), record


async def granted(node: Node, grantee: bytes, provision: Provision) -> bytes:
    builder = node.transactions.builder(node.cast.patient)
    consent = builder.grant_consent(node.cast.patient.principal, grantee, provision)
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    return consent


async def enrolled_at_b(node: Node) -> bytes:
    """Enrolls a clinician of hospital B and returns their ID."""
    rng = node.solo.consortium.random
    clinician = new_wallet("clinician", "hospital-b", rng)
    builder = node.transactions.builder(node.cast.other_administrator)
    builder.enroll(card(clinician))
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok
    return clinician.principal


async def pages(node: Node, path: str) -> list[Any]:
    items: list[Any] = []
    query = "?limit=1"
    while True:
        page = (await node.get(path + query, node.cast.clinician)).document
        assert len(page["items"]) <= 1
        items += page["items"]
        if page["next"] is None:
            return items
        query = f"?limit=1&after={page['next']}"


async def committed(node: Node, builder: TransactionBuilder) -> None:
    result = await node.solo.committed_now(node.transactions.finish(builder))
    assert result.ok, result


@dataclass
class Event:
    id: str
    kind: str
    document: Any


class Stream:
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self.response = response

    async def next(self) -> Event | None:
        """Returns the next event, or None at the end of the stream."""
        async with asyncio.timeout(TIMEOUT_S):
            return await self._next()

    async def _next(self) -> Event | None:
        fields: dict[str, str] = {}
        while True:
            line = (await self.response.content.readline()).decode()
            if not line:
                return None
            name, _, value = line.rstrip("\n").partition(": ")
            if name:
                fields[name] = value
            elif "event" in fields:
                return Event(fields.get("id", ""), fields["event"], json.loads(fields["data"]))

    async def take(self, count: int) -> list[Event]:
        found = [await self.next() for _ in range(count)]
        return [each for each in found if each is not None]


@asynccontextmanager
async def listening(
    node: Node, query: str = "", last_event_id: str | None = None, wallet: Wallet | None = None
) -> AsyncIterator[Stream]:
    headers = {"Authorization": f"Bearer {await node.token(wallet or node.cast.administrator)}"}
    if last_event_id is not None:
        headers["Last-Event-ID"] = last_event_id
    async with node.session.get(node.runner.url + "/v1/events" + query, headers=headers) as found:
        assert found.status == 200, await found.read()
        assert found.headers["Content-Type"] == "text/event-stream"
        yield Stream(found)
