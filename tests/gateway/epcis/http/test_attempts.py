"""Attempts and the state of the view, as the routes for alerts and stock show them."""

from functools import partial
from types import SimpleNamespace

import pytest

from chain.document import from_document
from client import endpoints
from client.api import Client
from gateway.epcis.service.supply import EpcisSettings
from node.api.alerts.attempts import LIMITS
from testnet.goods import events, names
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market

ALERTS = endpoints.SUPPLY_ALERTS.path
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(2)]
LOT = names.lot(PRODUCT, "Lot7")
EXPIRY = "2031-06-30"


async def get(market: Market, path: str, **query):
    return await market.b.get(market.b.hospital.runner.url + path, params=query)


async def read(market: Market, path: str, **query):
    reply = await get(market, path, **query)
    assert reply.status == 200, reply.body
    return reply.document


async def attempts(market: Market, **query):
    found = (await read(market, ALERTS, **query))["attempts"]
    return [(row["organization"], row["kind"], row["code"], *row["things"]) for row in found]


async def make(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "Lot7", EXPIRY, AT_MS))


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_a_finding_is_an_attempt_from_the_end_of_its_wait_until_it_is_explained(market):
    await make(market)
    await market.b.capture(events.shipping(B, PACKS, THIRD, AT_MS + 9))
    assert await attempts(market) == []
    await market.pass_grace_period()
    assert await attempts(market) == [(B, "rejected.wrong_party", "supply.not_custodian", *PACKS)]
    (attempt,) = (await read(market, ALERTS))["attempts"]
    place = market.harness.solo.store.find_transaction(bytes.fromhex(attempt["transaction"]))
    assert (attempt["height"], attempt["index"]) == place
    assert attempt["field"].endswith("].items")
    assert await attempts(market, **{"from": attempt["height"] + 1}) == []
    await market.a.captured(events.shipping("manufacturer", PACKS, B, AT_MS + 1))
    assert await attempts(market) == []


async def test_only_a_use_after_its_recall_is_an_attempt(market):
    await make(market)
    await market.a.captured(events.shipping("manufacturer", PACKS, B, AT_MS + 1))
    recall = await market.recall(LOT)
    await market.pass_time(60)
    for pack, at_ms in zip(PACKS, (AT_MS + 2, market.harness.clock.now_ms), strict=True):
        await market.b.capture(events.dispensing(B, [pack], at_ms), **{"Medlock-Patient": "P"})
    expected = [(B, "rejected.held", "supply.recalled", PACKS[1])]
    assert await attempts(market) == await attempts(market, **{"from": 0}) == expected
    alerts = (await read(market, ALERTS))["alerts"]
    assert (alerts[0]["kind"], alerts[0]["subject"]) == ("recall.dispensed", recall)
    await market.lift(recall)
    assert await attempts(market) == []


@pytest.mark.slow
async def test_one_members_flood_hides_no_other_attempt_and_can_be_paged(market):
    await make(market)
    await market.third.capture(events.shipping(THIRD, PACKS[:1], B, AT_MS + 1))
    flood = [names.pack(PRODUCT, f"F{number}") for number in range(LIMITS.attempts + 10)]
    for start in range(0, len(flood), 70):
        shippings = [events.shipping(B, [pack], A, AT_MS) for pack in flood[start : start + 70]]
        await market.b.capture(*shippings, behaviour="proceed")
    await market.third.capture(events.shipping(THIRD, PACKS[1:], B, AT_MS + 1))
    page = await read(market, ALERTS)
    members = [attempt["organization"] for attempt in page["attempts"]]
    assert members == [THIRD, *[B] * LIMITS.attempts, THIRD]
    assert (page["truncated"], page["next"]) == (True, None)

    requests = []

    async def fetch(endpoint, *, from_, **query):
        requests.append(from_)
        given = {key: value for key, value in (query | {"from": from_}).items() if value}
        return from_document(endpoint.response, await read(market, endpoint.path, **given))

    whole = await Client.supply_alerts(SimpleNamespace(get=fetch), page["from_height"])
    assert sorted(attempt.things[0] for attempt in whole.attempts) == sorted([*flood, *PACKS])
    assert (len(requests), whole.truncated) == (2, False)


async def test_stock_is_searched_by_lot(market):
    await make(market)
    search = partial(read, market, endpoints.STOCK.path, organization=A)
    for text, expected in (("lot7", [LOT]), ("T7", [LOT]), (LOT, [LOT]), (PRODUCT, [])):
        rows = (await search(lot=text))["rows"]
        assert [lot["id"] for row in rows for lot in row["lots"]] == expected
    assert (await get(market, endpoints.STOCK.path, lot="a b")).status == 400


async def test_no_answer_passes_as_complete_while_the_view_is_not(market):
    await make(market)
    solo, notices = market.harness.solo, endpoints.NOTICES.path
    reports = (ALERTS, endpoints.STOCK.path, f"{endpoints.STOCK.path}/01%2F{PRODUCT}")
    assert [(await read(market, path))["current"] for path in reports] == [True] * 3
    solo.is_view_stuck = True
    await market.recall(LOT)
    assert [(await read(market, path))["current"] for path in reports] == [False] * 3
    assert (await get(market, notices)).status == 503
    solo.is_view_unavailable = True
    assert [(await get(market, path)).status for path in reports] == [503] * 3
