"""Tests that waiting events are tried again in time, even among a flood of unrelated ones."""

import asyncio
from functools import partial
from itertools import count, islice
from pathlib import Path

import pytest

from gateway.epcis.service.supply import EpcisSettings
from gateway.epcis.service.waiting import RECHECK_S, may_be_awaited
from ledger.schema.identity import PrincipalBlock
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market
from tests.gateway.epcis.http.stories import event
from tests.gateway.http.harness import hospital
from tests.support.calls import count_calls, counting_calls
from tests.support.waiting import async_until

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

ONE, TWO, *OTHERS = PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(152)]
CASE = names.sscc(1)


async def make(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS))


async def wait(market: Market, *packs: str, after_ms: int = 3) -> None:
    receipts = [events.receiving(B, [each], AT_MS + after_ms) for each in packs]
    assert len((await market.b.capture(*receipts, behaviour="proceed"))["waiting"]) == len(packs)
    await market.retried()


async def ship(market: Market, goods: str) -> None:
    await market.a.captured(events.shipping("manufacturer", [goods], B, AT_MS + 1))


async def received(market: Market, pack: str) -> None:
    """Waits for the gateway's own background task, without the work of polling."""
    async for _ in market.harness.solo.heights(0):
        if market.item(pack).custodian == B:
            return


async def stop_watching() -> None:
    """Ends the gateways' background tasks for waiting events, so that a test can run each pass."""
    tasks = [each for each in asyncio.all_tasks() if each.get_name() == "waiting events"]
    assert tasks
    for each in tasks:
        each.cancel()
    await asyncio.wait(tasks)


async def run_pass(market: Market) -> None:
    await market.b.hospital.gateway.supply.captures.retry_due()


async def test_waking_costs_the_same_among_unrelated_events(market: Market) -> None:
    async def cost(pack: str) -> int:
        await wait(market, pack)
        await run_pass(market)
        await ship(market, pack)
        # Other background tasks, such as indexing, may run during the pass.
        with counting_calls(asyncio.current_task()) as count:
            await run_pass(market)
        assert market.item(pack).custodian == B
        return count()

    await make(market)
    await stop_watching()
    alone = await cost(ONE)
    await wait(market, *OTHERS, after_ms=2)
    assert await cost(TWO) < 1.25 * alone


async def test_one_pass_captures_events_that_wait_for_each_other(market: Market) -> None:
    await make(market)
    await stop_watching()
    goods = [ONE, *(names.sscc(number, B) for number in range(5))]
    packings = [events.packing(B, goods[at + 1], [goods[at]], AT_MS + 2 + at) for at in range(5)]
    await market.b.capture(*packings, behaviour="proceed")
    await market.retried()
    await ship(market, ONE)
    await run_pass(market)
    assert not market.b.hospital.gateway.supply.captures.waiting


async def test_a_packs_former_case_wakes_its_receipt(market: Market) -> None:
    """The pack has moved on, so the late shipping of its case leaves it unchanged."""
    await market.register(PRODUCT)
    await market.pass_time(60)
    story = (
        "M commissioning #ab, M packing case #ab, M shipping case >H, H receiving #a, "
        "H shipping #a >M, M receiving #a, M shipping #a >W, W receiving #a"
    )
    lines, clients = story.split(", "), {"M": market.a, "H": market.b, "W": market.third}
    for at in (0, 1, 6, 7, 3, 2):
        await clients[lines[at][0]].capture(event(lines[at], PRODUCT, AT_MS + at))
        await market.retried()
    assert not market.b.hospital.gateway.supply.captures.waiting


async def test_a_packs_long_history_does_not_stop_the_waking(market: Market) -> None:
    await make(market)
    await market.pass_time(60)
    boxes, times = map(names.sscc, count(1)), count(AT_MS + 1)
    inner, outer = list(islice(boxes, 6)), list(islice(boxes, 6 * 6))
    packings = []
    for at, box in enumerate(inner):
        packings.append(events.packing("manufacturer", box, [ONE], next(times)))
        packings += (events.packing("manufacturer", it, [box], next(times)) for it in outer[at::6])
    sale = events.shipping("manufacturer", [ONE], THIRD, AT_MS + 2_000)
    assert (await market.a.capture(*packings, sale, behaviour="proceed"))["success"]
    await wait(market, ONE, TWO, after_ms=1_000)
    for at in range(62):
        storing = events.receiving("manufacturer", outer, AT_MS + 3_000 + at)
        await market.a.captured(storing | {"bizStep": "storing"})
    await ship(market, TWO)
    await market.retried()
    assert market.item(TWO).custodian == B


@pytest.mark.parametrize("is_shipped_first", [False, True])
async def test_event_goes_ahead_of_the_retries_after_a_restart(
    market: Market, tmp_path: Path, is_shipped_first: bool
) -> None:
    harness = market.harness
    await make(market)
    await market.a.captured(events.packing("manufacturer", CASE, [ONE], AT_MS))
    await wait(market, *OTHERS, after_ms=2)
    await wait(market, ONE)
    await harness.b.stop()
    before = len(harness.solo.groups)
    if is_shipped_first:
        await ship(market, CASE)
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        if not is_shipped_first:
            # Without a quorum, the retries cannot get ahead while the shipping is captured.
            harness.b.solo.is_ready = False
            await harness.b.gateway.supply.load()
            await ship(market, CASE)
            harness.b.solo.is_ready = True
        await received(market, ONE)
        assert len(harness.solo.groups) - before < len(OTHERS) // 5


@pytest.mark.parametrize("is_overdue", [False, True])
async def test_report_does_not_queue_behind_another_callers_flood(
    market: Market, is_overdue: bool
) -> None:
    await make(market)
    await stop_watching()
    lot, solo = names.lot(PRODUCT, "BULK"), market.harness.solo
    await market.a.captured(events.making("manufacturer", lot, "9000", "", "2031-06-30", AT_MS))
    flood = [events.shipping_of_amount(B, lot, "900", "", THIRD, AT_MS + at) for at in range(2, 62)]
    for each in flood:
        assert (await market.b.post("/events", document(each), who="clinician")).status == 202
    await market.b.capture(events.receiving(B, [ONE], AT_MS + 99) | {"disposition": "damaged"})
    await market.retried()
    if is_overdue:
        market.harness.clock.now_s += market.b.hospital.gateway.supply.captures.grace_ms / 1_000
        market.a.hospital.tokens.clear()
    before = len(solo.groups)
    await market.a.captured(
        events.shipping_of_amount("manufacturer", lot, "1", "", B, AT_MS + 1),
        events.shipping("manufacturer", [ONE], B, AT_MS + 1),
    )
    running = asyncio.create_task(run_pass(market))
    await received(market, ONE)
    assert len(solo.groups) - before < len(flood) * 3 // 4
    await running


async def test_search_for_deadlocks_is_linear_in_the_waiting_documents(market: Market) -> None:
    await make(market)
    await stop_watching()
    gateway, costs = market.b.hospital.gateway, dict[int, int]()
    captures = gateway.supply.captures
    for packs in (OTHERS[:4], OTHERS[4:40]):
        for first, second in zip(packs[::2], packs[1::2], strict=True):
            await ship(market, first)
            await market.b.capture(
                *(events.receiving(B, [it], AT_MS + 2) for it in (first, second))
            )
        await market.pass_time(RECHECK_S)
        market.harness.clock.now_s += RECHECK_S
        for batch in captures.waiting.in_order():
            with gateway.chain.snapshot() as state:
                search = partial(may_be_awaited, state, batch, captures.waiting.waits())
                _, costs[len(captures.waiting)] = count_calls(search)
            await captures.retry([batch])
        await market.pass_time(0)
    assert costs[20] < 2 * costs[2]


async def test_background_task_divides_and_rejects_a_document_in_time(market: Market) -> None:
    captures, clock = market.b.hospital.gateway.supply.captures, market.harness.clock
    await make(market)
    await ship(market, ONE)
    await market.b.capture(
        events.shipping(B, [ONE], THIRD, AT_MS + 2), events.receiving(B, [TWO], AT_MS + 3)
    )
    (batch,) = captures.waiting.in_order()
    for has_happened in (lambda: batch.progress.job.captured, lambda: not batch.is_waiting):
        # Stop short of the limit, so that the hourly retry cannot stand in for it.
        await market.pass_time(captures.grace_ms / 2_000 - 10)
        assert not has_happened()
        clock.now_s += 11
        await async_until(has_happened)


async def test_woken_events_share_transactions(market: Market) -> None:
    await make(market)
    await stop_watching()
    await wait(market, *OTHERS[:30])
    await wait(market, *OTHERS[30:60])
    await market.a.captured(events.shipping("manufacturer", OTHERS, B, AT_MS + 1))
    before = len(market.harness.solo.groups)
    await run_pass(market)
    assert {market.item(each).custodian for each in OTHERS[:60]} == {B}
    assert len(market.harness.solo.groups) - before < 10
    jobs = (await market.b.get("/capture")).document
    assert [(it["running"], it["eventsCaptured"]) for it in jobs] == [(False, 30)] * 2


async def test_rejections_among_woken_events_concern_only_their_own(market: Market) -> None:
    await make(market)
    await stop_watching()
    packs, now_ms = OTHERS[:20], market.b.hospital.gateway.chain.clock.wall_ms()
    recalled, elsewhere = packs[5], packs[11]
    await market.recall(recalled)
    for at, pack in enumerate(packs):
        dose = events.dispensing(B, [pack], now_ms + 60_000 + at)
        await market.b.capture(dose, behaviour="proceed", **{"Medlock-Patient": pack})
    await market.a.captured(events.shipping("manufacturer", [elsewhere], THIRD, AT_MS + 1))
    others = [each for each in packs if each != elsewhere]
    await market.a.captured(events.shipping("manufacturer", others, B, AT_MS + 1))
    await run_pass(market)
    jobs = (await market.b.get("/capture")).document
    assert [it["goods"] for job in jobs for it in job.get("waiting", ())] == [elsewhere]
    assert [it["code"] for job in jobs for it in job["errors"]] == ["supply.recalled"]
    assert sum(job["eventsCaptured"] for job in jobs) == len(packs) - 2
    alerts = await market.b.get(f"{market.b.hospital.runner.url}/v1/supply/alerts")
    assert [each["things"] for each in alerts.document["attempts"]] == [[recalled]]
    listed = await market.patients(await market.recall(f"01/{PRODUCT}"), packs)
    assert sorted(each["patient"] for each in listed) == sorted(packs)


async def test_resending_a_large_job_does_not_wait_for_all_of_it(market: Market) -> None:
    await make(market)
    await stop_watching()
    receipts = [events.receiving(B, [each], AT_MS + 3) for each in OTHERS[:20]]
    first = await market.b.capture(*receipts, behaviour="proceed")
    await market.a.captured(events.shipping("manufacturer", OTHERS, B, AT_MS + 1))
    again = await market.b.capture(*receipts, behaviour="proceed")
    assert (again["captureID"], again["running"]) == (first["captureID"], True)
    await run_pass(market)
    assert {market.item(each).custodian for each in OTHERS[:20]} == {B}


async def test_resending_a_job_ends_the_backoff_of_all_its_events(market: Market) -> None:
    async def deliver(units: int) -> None:
        shipping = events.shipping_of_amount("manufacturer", lot, str(units), "", B, AT_MS + units)
        await market.a.captured(shipping)

    await make(market)
    await stop_watching()
    lot, headers = names.lot(PRODUCT, "BULK"), {"Medlock-Patient": "Ann"}
    await market.a.captured(events.making("manufacturer", lot, "9000", "", "2031-06-30", AT_MS))
    amount = {"quantityList": [{"epcClass": names.link(lot), "quantity": 200}]}
    doses = [events.dispensing(B, [], AT_MS + 9_000 + at) | amount for at in range(10)]
    await market.b.capture(*doses, behaviour="proceed", **headers)
    for units in range(1, 15):
        await deliver(units)
        await market.retried()
    await deliver(5_000)
    await market.b.capture(*doses, behaviour="proceed", **headers)
    await run_pass(market)
    assert not market.b.hospital.gateway.supply.captures.waiting


async def test_caller_is_blocked_while_its_events_wait_for_a_request(market: Market) -> None:
    await make(market)
    await stop_watching()
    packs, staff, solo = OTHERS[:3], market.b.hospital.staff, market.b.hospital.solo
    receipts = [document(events.receiving(B, [each], AT_MS + 3)) for each in packs]
    for each in receipts:
        assert (await market.b.post("/events", each, who="clinician")).status == 202
    await market.retried()
    await market.a.captured(events.shipping("manufacturer", packs, B, AT_MS + 1))
    # Another system reports the first receipt, and its request for the second awaits a block.
    await market.b.post("/events", receipts[0])
    solo.autocommit = False
    request = asyncio.create_task(market.b.post("/events", receipts[1]))
    await async_until(lambda: solo._pool)

    async def has_ended_a_job() -> bool:
        jobs = (await market.b.get("/capture", who="clinician")).document
        return not all(each["running"] for each in jobs)

    # The pass ends the first job, and then the other two wait together for the request.
    running = asyncio.create_task(run_pass(market))
    await async_until(has_ended_a_job)
    solo.autocommit = True
    block = PrincipalBlock(staff["clinician"].principal, blocked=True)
    await market.harness.submit(staff["administrator"], block)
    await asyncio.gather(request, running)
    assert [market.item(each).custodian == B for each in packs] == [True, True, False]
