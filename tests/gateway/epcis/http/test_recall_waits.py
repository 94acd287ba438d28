"""A recall waits for a member until its answer covers its whole list."""

import asyncio

import pytest

from gateway.index.record_index_follower import RecordIndexUpdater
from gateway.repository.recalls.watch import RecallWatch
from ledger.schema.quality import RecallAcknowledge, RecallClose, RecallOpen
from testnet.goods import events, names
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, A, B, Market, commissioning, read
from tests.gateway.following import paused
from tests.gateway.http.harness import patient, transaction
from tests.support.waiting import TIMEOUT_S

LOT = names.lot(PRODUCT, "L1")
DOSE = {
    "resourceType": "Immunization",
    "status": "completed",
    "patient": {"reference": "urn:uuid:00000000-0000-4000-8000-000000000000"},
    "vaccineCode": {"coding": [{"system": "https://www.gs1.org/gtin", "code": PRODUCT}]},
    "occurrenceString": "May",
    "lotNumber": "L1",
}


async def vaccinate(market: Market, family: str = "Ames") -> None:
    reply = await market.harness.b.post("", transaction(patient(family), DOSE))
    assert reply.status == 200, reply.body


async def reject_a_dose(market: Market) -> None:
    reply = await market.harness.b.post("/Immunization", DOSE | {"status": "given"})
    assert reply.status in (400, 422), reply.body


async def dispense(market: Market) -> None:
    await market.b.capture(events.dispensing(B, [PACK], AT_MS), **{"Medlock-Patient": "bed 1"})


async def answer(market: Market, recall: str, client=None) -> None:
    market.harness.clock.now_s += 1
    sender = (client or market.b).hospital.staff["service"]
    await market.harness.submit(sender, RecallAcknowledge(bytes.fromhex(recall), (), (), 0, 0))
    market.harness.clock.now_s += 1


async def extend(market: Market, recall: str, lot: str) -> None:
    action = RecallOpen(bytes.fromhex(recall), (names.lot(PRODUCT, lot),), True, "I", None)
    await market.harness.submit(market.harness.a.staff["administrator"], action)


async def awaited(client, recall: str) -> list[str]:
    rows = (await read(client, f"/v1/recalls/{recall}"))["progress"]
    return [row["organization"] for row in rows if row["awaited"]]


async def until_others_wait(market: Market, recall: str) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while await awaited(market.third, recall) != [B]:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.fixture
async def recall(market: Market) -> str:
    """A recall that B's gateway has checked and reported, and that B has answered."""
    await market.register(PRODUCT)
    await vaccinate(market, "First")
    opened = await market.recall(LOT)
    assert await awaited(market.b, opened) == [B]
    await until_others_wait(market, opened)
    await answer(market, opened)
    assert await awaited(market.b, opened) == await awaited(market.third, opened) == []
    return opened


@pytest.mark.parametrize(
    ("grow", "seen_by_others"), [(vaccinate, []), (reject_a_dose, []), (dispense, [B])]
)
async def test_waits_again_when_the_list_grows(market, recall, grow, seen_by_others) -> None:
    await grow(market)
    await market.harness.settled()
    assert await awaited(market.b, recall) == [B]
    # A write never triggers a check, or its time would point at the patient.
    assert await awaited(market.third, recall) == seen_by_others
    await answer(market, recall)
    assert await awaited(market.b, recall) == []


async def test_an_extension_is_checked_at_once(market, recall) -> None:
    await extend(market, recall, "L2")
    await until_others_wait(market, recall)
    await market.harness.submit(
        market.harness.a.staff["administrator"], RecallClose(bytes.fromhex(recall), lift=False)
    )
    assert await awaited(market.b, recall) == []


@pytest.mark.parametrize(("interval_s", "later"), [(86_400, []), (1, ["Bell"])])
async def test_checks_at_startup_and_then_by_the_clock(market, recall, interval_s, later) -> None:
    gateway = market.harness.b.gateway
    await vaccinate(market)
    watch = RecallWatch(
        gateway.resources, gateway.supply.load, gateway.supply.products.key, interval_s
    )
    running = asyncio.create_task(watch.run())
    try:
        await until_others_wait(market, recall)
        for family in later:
            await answer(market, recall)
            await vaccinate(market, family)
            await until_others_wait(market, recall)
    finally:
        running.cancel()
        await asyncio.wait([running])


async def test_stock_is_answered_until_the_recall_is_extended(market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    recall = await market.recall(names.lot(PRODUCT, "L0"))
    await answer(market, recall, market.a)
    await extend(market, recall, "L1")
    assert await awaited(market.third, recall) == [A]
    await answer(market, recall, market.a)
    assert await awaited(market.third, recall) == []


async def test_an_incomplete_index_is_never_green(market, recall, monkeypatch) -> None:
    monkeypatch.setattr("gateway.core.index_status.WAIT_S", 0.01)
    with paused(RecordIndexUpdater):
        assert (await market.harness.b.post("/Patient", {"resourceType": "Patient"})).status == 201
        market.harness.b.gateway.index_status.note_missed_write()
        assert await awaited(market.b, recall) == [B]
        await until_others_wait(market, await market.recall(names.lot(PRODUCT, "L9")))


async def test_keeps_waiting_after_an_incomplete_answer(market, recall) -> None:
    action = RecallAcknowledge(bytes.fromhex(recall), (), (), 1, 1, incomplete=True)
    await market.harness.submit(market.b.hospital.staff["service"], action)
    assert await awaited(market.b, recall) == await awaited(market.third, recall) == [B]
    await answer(market, recall)
    assert await awaited(market.b, recall) == await awaited(market.third, recall) == []
