"""A pack that a sender took back with a backdated event is held once its true holder claims it."""

from typing import Any

import pytest

from chain.ownership import owned
from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.quality import SuspectReport, VerificationRequest, VerificationRespond
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market
from tests.support.randomness import random_bytes

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

MAKER = "manufacturer"
TAKEN, KEPT, REMOVED, LOOSE = PACKS = [names.pack(PRODUCT, each) for each in "TKRL"]
CASE, PALLET = names.sscc(1), names.sscc(2)


def unpacking(parent: str, child: str, at_ms: int) -> dict[str, Any]:
    return events.unpacking(THIRD, parent, at_ms) | {"childEPCs": [names.link(child)]}


LIES = {
    "pack": unpacking(CASE, TAKEN, AT_MS + 6),
    "contents": events.unpacking(THIRD, CASE, AT_MS + 6),
    "case": unpacking(PALLET, CASE, AT_MS + 6),
    "all cases": events.unpacking(THIRD, PALLET, AT_MS + 6),
}
CLAIMS = {
    "dispensing": events.dispensing(B, [TAKEN], AT_MS + 20),
    "receiving": events.receiving(B, PACKS, AT_MS + 20),
    "stocking": events.receiving(B, [TAKEN], AT_MS + 20) | {"bizStep": "stocking"},
    "unpacking": unpacking(CASE, TAKEN, AT_MS + 20),
}


async def take_back(market: Market, lie: str, *, is_received: bool = True) -> None:
    """The wholesaler ships goods to the hospital, and then reports an earlier unpacking."""
    outer = PALLET if "case" in lie else CASE
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning(MAKER, PACKS, "L1", "2031-06-30", AT_MS),
        events.packing(MAKER, CASE, [TAKEN, KEPT, REMOVED], AT_MS + 1),
        unpacking(CASE, REMOVED, AT_MS + 2),
        events.packing(MAKER, PALLET, [CASE], AT_MS + 3),
        events.shipping(MAKER, [PALLET, REMOVED, LOOSE], THIRD, AT_MS + 4),
    )
    await market.third.captured(
        events.receiving(THIRD, [PALLET, REMOVED, LOOSE], AT_MS + 5),
        events.shipping(THIRD, [outer], B, AT_MS + 7),
    )
    if is_received:
        await market.b.captured(events.receiving(B, [outer], AT_MS + 8))
    await market.third.captured(LIES[lie])


async def claim(market: Market, step: str) -> None:
    headers = {"Medlock-Patient": "Ann"} if step == "dispensing" else {}
    reply = await market.b.post("/events", document(CLAIMS[step]), headers=headers)
    assert reply.status == 202, reply.body


async def read(client: EpcisClient, path: str, **query: str) -> Any:
    url = f"{client.hospital.runner.url}/v1/supply/{path}"
    return (await client.get(url, params=query)).document


async def suspects(client: EpcisClient) -> list[str]:
    alerts = (await read(client, "alerts"))["alerts"]
    return [each["details"][0] for each in alerts if each["kind"] == "suspect"]


def held(market: Market) -> list[str]:
    return [each for each in PACKS if market.item(each).holds]


@pytest.mark.parametrize("step", CLAIMS)
async def test_a_rejected_claim_holds_the_copy_until_its_release(market: Market, step: str) -> None:
    await take_back(market, "pack")
    await market.third.captured(events.shipping(THIRD, [TAKEN], MAKER, AT_MS + 9))
    await market.a.captured(events.receiving(MAKER, [TAKEN], AT_MS + 10))
    await claim(market, step)
    await market.pass_grace_period()
    assert held(market) == [TAKEN]
    for each in (market.a, market.b, market.third):
        assert await suspects(each) == [TAKEN]
    assert "suspect" in str(await read(market.a, "verdict", code=TAKEN))
    sale = events.shipping(MAKER, [TAKEN], THIRD, int(market.harness.clock.now_s + 60) * 1_000)
    assert [it["code"] for it in (await market.a.capture(sale))["errors"]] == ["supply.suspect"]

    officer = market.harness.a.staff["administrator"]
    name = owned(random_bytes(16), officer.principal)
    await market.harness.submit(
        officer, VerificationRequest(name, TAKEN, None), VerificationRespond(name, "genuine", None)
    )
    await claim(market, step)
    await market.pass_grace_period()
    assert held(market) == await suspects(market.third) == []


async def test_a_pack_that_came_separately_is_not_held(market: Market) -> None:
    await take_back(market, "pack")
    await claim(market, "dispensing")
    await market.third.captured(events.shipping(THIRD, [TAKEN], B, AT_MS + 9))
    await market.pass_grace_period()
    assert held(market) == await suspects(market.b) == []
    assert market.item(TAKEN).status == "dispensed"


@pytest.mark.parametrize(
    ("lie", "is_received", "flood"),
    [("pack", False, 0), ("contents", True, 0), ("case", True, 70), ("all cases", False, 0)],
)
async def test_a_report_holds_only_what_the_member_lost(
    market: Market, lie: str, is_received: bool, flood: int
) -> None:
    await take_back(market, lie, is_received=is_received)
    scans = (events.receiving(THIRD, [TAKEN], AT_MS + 9 + each) for each in range(flood))
    await market.third.captured(
        *(each | {"bizStep": "inspecting"} for each in scans),
        events.shipping(THIRD, [TAKEN], MAKER, AT_MS + 99),
    )
    reporter = market.harness.b.staff["service"]
    for pack in (TAKEN, REMOVED, LOOSE):
        name = owned(random_bytes(16), reporter.principal)
        await market.harness.submit(reporter, SuspectReport(name, pack, "counterfeit", None))
    assert held(market) == [TAKEN]
