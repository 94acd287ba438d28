"""Creates supply chain data on a running network, so that every operation has something to find."""

import asyncio
import json
import time
from typing import Any

import requests

from client.builder import TransactionBuilder
from ledger.schema.consortium import OrganizationSuspend
from ledger.schema.goods import PartyRegister
from ledger.schema.quality import RecallOpen
from testnet.bench.supply import MANUFACTURER, Goods
from testnet.goods import events, names
from testnet.state import load_testnet
from tests.network.harness import Testnet, in_half_an_hour_ms
from tests.support.randomness import random_bytes
from tests.support.waiting import until

LOT, EXPIRY = "FUZZED", "2031-12-31"
LOCATION = names.link("414/9521143000012")
HOOK_HOST = "hook.example.com"


def create_goods(network: Testnet) -> dict[str, list[str]]:
    """Creates a pack with its lot, product, party and recall, and a proposal. Returns their ids by
    path parameter."""
    return asyncio.run(_create_goods(network))


async def _create_goods(network: Testnet) -> dict[str, list[str]]:
    goods = await Goods.open(load_testnet(network.path))
    pack = names.pack(goods.product, "1")
    event = events.commissioning(MANUFACTURER, [pack], LOT, EXPIRY, time.time_ns() // 1_000_000)
    await goods.commit(MANUFACTURER, goods.capture(MANUFACTURER, event).sign(in_half_an_hour_ms()))
    officer = network.wallet(f"{MANUFACTURER}-administrator")
    builder = TransactionBuilder(network.network, officer, random_bytes)
    recall, lot = builder.new_id(), names.lot(goods.product, LOT)
    builder.add(PartyRegister(names.gln(MANUFACTURER)))
    builder.add(RecallOpen(recall, (lot,), True, "II", None))
    proposal = builder.open_proposal(OrganizationSuspend("pharmacy"))
    await goods.commit(MANUFACTURER, builder.sign(in_half_an_hour_ms()))
    return {
        "class": [lot.replace("/", "%2F")],
        "gtin": [goods.product],
        "group": [lot.replace("/", "%2F")],
        "gln": [names.gln(MANUFACTURER)],
        "goods_id": [recall.hex(), proposal.hex()],
    }


def create_events(
    base: str, headers: dict[str, str], number: int, query_name: str
) -> dict[str, list[str]]:
    """Captures logistic unit `number` at the gateway `base`, and creates a query and a
    subscription. Returns their ids by path parameter."""
    document = json.dumps(commissioning_document(names.sscc(number, "hospital-a"))).encode()
    job = _post(f"{base}/epcis/capture", headers, document).headers["Location"].rpartition("/")[2]
    query = {"name": query_name, "query": {"EQ_bizStep": ["commissioning"]}}
    _post(f"{base}/epcis/queries", headers, json.dumps(query).encode())
    where = f"{base}/epcis/queries/{query_name}/subscriptions"
    made = _post(where, headers, json.dumps(subscription()).encode())
    found = until(lambda: _find_events(base, headers), "the captured event")
    return {
        "epc": [names.sscc(number, "hospital-a").replace("/", "%2F")],
        "captureID": [job],
        "eventID": [found[0]["eventID"].replace("/", "%2F").replace("?", "%3F")],
        "eventType": ["ObjectEvent"],
        "bizStep": ["commissioning"],
        "disposition": ["active"],
        "readPoint": [LOCATION.replace("/", "%2F")],
        "bizLocation": [LOCATION.replace("/", "%2F")],
        "queryName": [query_name],
        "subscriptionID": [made.json()["subscriptionID"]],
        "token": ["AAAA"],
        "number": ["2"],  # The first event of this gateway, after that of `create_goods`.
    }


def commissioning_document(unit: str) -> dict[str, Any]:
    """Returns an EPCIS document that commissions the logistic unit at a location."""
    labeled = {
        "type": "ObjectEvent",
        "action": "ADD",
        "bizStep": "commissioning",
        "disposition": "active",
        "eventTime": "2026-01-02T03:04:05Z",
        "eventTimeZoneOffset": "+00:00",
        "epcList": [names.link(unit)],
        "readPoint": {"id": LOCATION},
        "bizLocation": {"id": LOCATION},
    }
    return events.document([labeled], time.time_ns() // 1_000_000)


def subscription() -> dict[str, Any]:
    """Returns a subscription whose destination is a reserved example host."""
    return {"dest": f"https://{HOOK_HOST}/epcis", "signatureToken": "t" * 32, "stream": True}


def _find_events(base: str, headers: dict[str, str]) -> list[dict[str, Any]]:
    response = requests.get(
        f"{base}/epcis/events?EQ_bizLocation={LOCATION}", headers=headers, timeout=30
    )
    response.raise_for_status()
    listed: list[dict[str, Any]] = response.json()["epcisBody"]["queryResults"]["resultsBody"][
        "eventList"
    ]
    return listed


def _post(url: str, headers: dict[str, str], body: bytes) -> requests.Response:
    response = requests.post(
        url, data=body, headers={**headers, "Content-Type": "application/json"}, timeout=30
    )
    assert response.ok, (url, response.status_code, response.text)
    return response
