"""Property tests that compare the ledger with what physically happened, however it was reported
(invariant 14 in docs/ledger.md)."""

from bisect import insort
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from datetime import datetime
from typing import Any
from urllib.parse import quote

import pytest

from gateway.epcis.service.supply import EpcisSettings
from gateway.epcis.service.waiting import RECHECK_S
from ledger.state import decoded
from ledger.supply.histories import next_event
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, Reply, document, problem
from tests.gateway.epcis.http.market import Market
from tests.gateway.epcis.http.physical import (
    HOSPITAL,
    MANUFACTURER,
    MEMBERS,
    WHOLESALER,
    History,
    Report,
    lagging,
    shuffled,
)
from tests.support import campaign
from tests.support.randomness import rng

pytestmark = pytest.mark.slow
STEPS = 40
Order = Callable[[list[Report]], list[Report]]
with_grace_period = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])


async def begin(
    market: Market, number: int, suits: Callable[[History], object] = bool, **kinds: bool
) -> History:
    """Generates histories until one `suits` the test, and registers its products."""
    while not suits(history := History(number, STEPS, **kinds)):
        pass
    for product in history.products:
        await market.register(product)
    return history


def client_of(market: Market, member: str) -> EpcisClient:
    return {MANUFACTURER: market.a, WHOLESALER: market.third, HOSPITAL: market.b}[member]


async def read(market: Market, member: str, path: str, **query: str) -> Any:
    client = client_of(market, member)
    reply = await client.get(f"{client.hospital.runner.url}/v1/{path}", params=query)
    assert reply.status == 200, reply.body
    return reply.document


async def send(market: Market, report: Report) -> Reply:
    client = client_of(market, report.member)
    is_given = report.member == HOSPITAL and report.recipient
    headers = {"Medlock-Patient": report.recipient} if is_given else {}
    if report.event.get("bizStep") == "dispensing" and not is_given:
        headers = {"Medlock-No-Patient": "true"}
    return await client.post("/events", document(report.event), headers=headers)


async def found_by(market: Market, recall: str, history: History) -> tuple[set[str], set[str]]:
    """Returns all patients and customers that a recall lists, and the patients it is sure of."""
    everyone = sorted({"nobody"}.union(*history.reached.values()))
    rows = await market.patients(recall, everyone, limit=5)
    rows = [each for each in rows if "no_patient" not in each["dispensing"]["cautions"]]
    sure = {each["patient"] for each in rows if "lot_unknown" not in each["dispensing"]["cautions"]}
    return {each["patient"] for each in rows} | await market.customers(recall), sure


def untidy(reports: list[Report]) -> list[Report]:
    """Returns `reports` with some left out, late, repeated or by lot. Every handover to a patient
    or customer and every mixture is reported in the end, or nobody could know of it. The same goes
    for the packings of a container that has several, because each would seem to be complete."""
    lost, late = rng.choice((0.05, 0.3)), rng.choice((0.1, 0.5))
    packings = [it for it in reports if it.event.get("bizStep") == "packing"]
    parents = Counter(it.event["parentID"] for it in packings)
    shared = [it for it in packings if parents[it.event["parentID"]] > 1]
    kept = [
        each
        for each in reports
        if each.recipient or "outputEPCList" in each.event or rng.random() > lost or each in shared
    ]
    kept = [replace(it, event=it.by_lot) if it.by_lot and rng.random() < 0.3 else it for it in kept]
    sent = list(enumerate(kept))
    sent += rng.sample(sent, len(sent) // 10)
    sent.sort(key=lambda each: each[0] + (rng.randint(1, STEPS) if rng.random() < late else 0))
    return [report for _, report in sent]


@pytest.mark.parametrize("number", range(campaign.rounds(4)))
async def test_a_recall_finds_everyone_who_physically_got_the_goods(
    market: Market, number: int
) -> None:
    history = await begin(market, number, is_ambiguous=True)
    reports = untidy(history.reports)
    scopes = [*history.lots, *(f"01/{each}" for each in history.products)]
    # Some recalls overtake the events. The others are opened when all events have been sent.
    early = {rng.randrange(len(reports)): each for each in rng.sample(history.lots, 2)}
    recalls = []
    for position, report in enumerate(reports):
        if position in early:
            recalls.append((early[position], await market.recall(early[position])))
        reply = await send(market, report)
        if reply.status != 201 and report.recipient:
            assert problem(reply)["recorded"], reply.body
    recalls += [(each, await market.recall(each)) for each in scopes]
    for scope, recall in recalls:
        truth = {who for lot in history.lots if scope in lot for who in history.reached[lot]}
        listed, sure = await found_by(market, recall, history)
        assert truth <= listed, scope
        assert sure <= truth, scope
    assert any(history.reached.values())


# In history 13, a member counts a delivery whose receipt it does not report, and then ships it.
# In history 32, that delivery is a box.
@pytest.mark.parametrize("number", sorted({*range(campaign.rounds(3)), 13, 32}))
async def test_an_honest_history_without_implied_steps_is_accepted(
    market: Market, number: int
) -> None:
    history = await begin(market, number)
    left_out = 0.5 if number % 2 else 1
    for report in history.reports:
        if not report.implied or rng.random() > left_out:
            reply = await send(market, report)
            assert reply.status == 201, (report, reply.body)
    alerts = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
    assert alerts.document["attempts"] == []
    for lot in history.lots:
        listed, _ = await found_by(market, await market.recall(lot), history)
        assert listed == history.reached[lot], lot


@pytest.mark.parametrize("number", range(campaign.rounds(1)))
async def test_an_honest_history_by_lot_is_never_called_counterfeit(
    market: Market, number: int
) -> None:
    """The ledger refuses to ship serialized packs by lot, but knows that the lot is genuine."""
    history = await begin(market, number)
    for report in history.reports:
        if not report.implied:
            await send(market, replace(report, event=report.by_lot or report.event))
    alerts = await market.b.get(market.b.hospital.runner.url + "/v1/supply/alerts")
    assert "rejected.counterfeit" not in [each["kind"] for each in alerts.document["attempts"]]
    for lot in history.lots:
        listed, _ = await found_by(market, await market.recall(lot), history)
        assert history.reached[lot] <= listed, lot


async def arrive(market: Market, reports: list[Report], *refusals: str) -> None:
    for report in reports:
        reply = await send(market, report)
        assert reply.status in {201, 202} or problem(reply)["code"] in refusals, report
        if reply.status != 202:
            await market.retried()


async def is_approved(market: Market, pack: str) -> bool:
    verdict = await read(market, HOSPITAL, "supply/verdict", code=names.link(pack))
    return bool(verdict["dispensable"])


async def attempts(market: Market) -> set[tuple[str, str]]:
    """Returns each accused member with the goods in question."""
    page = await read(market, HOSPITAL, "supply/alerts")
    return {(each["organization"], it) for each in page["attempts"] for it in each["things"]}


async def check_reality(market: Market, history: History, suspects: Collection[str] = ()) -> None:
    for member in MEMBERS:
        rows = (await read(market, member, "stock"))["rows"]
        found = {it["id"]: (it["usable"], it["held"], it["on_the_way"]) for it in rows}
        for product in history.products:
            truth = sum(history.stock(member, lot) for lot in history.lots if product in lot)
            held = sum(product in it and history.place.get(it) == member for it in suspects)
            expected = truth - held, held, 0
            assert found.get(f"01/{product}", (0, 0, 0)) == expected, (member, product)
    for pack in history.lot_of:
        traced = await read(market, HOSPITAL, f"items/{quote(pack, safe='')}/trace")
        steps = [each["event"] for each in traced["trace"]["legs"][0]["steps"][1:]]
        journey = [each["event_time_ms"] for each in steps if each["kind"] != "aggregation"]
        assert journey == history.journeys[pack], pack
    for lot in history.lots:
        listed, sure = await found_by(market, await market.recall(lot), history)
        assert sure <= history.reached[lot] <= listed, lot


async def check_honest(market: Market, history: History, suspects: Collection[str] = ()) -> None:
    # No event may depend on the hourly retry, because the grace period can end before that.
    await market.retried()
    count = next_event(decoded(market.harness.solo.store.state))
    await market.pass_time(RECHECK_S + 1)
    assert next_event(decoded(market.harness.solo.store.state)) == count
    await market.pass_grace_period()
    assert await attempts(market) == set()
    await check_reality(market, history, suspects)


@with_grace_period
@pytest.mark.parametrize("order", [lagging, shuffled])
# In history 6, a member's return arrives after the pack's sale to an outside customer.
@pytest.mark.parametrize("number", sorted({*range(campaign.rounds(2)), 6}))
async def test_the_order_of_arrival_does_not_matter(
    market: Market, number: int, order: Order
) -> None:
    history = await begin(market, number)
    await arrive(market, order(history.reports))
    await check_honest(market, history)


@with_grace_period
@pytest.mark.parametrize("order", [lagging, shuffled])
@pytest.mark.parametrize("number", range(campaign.rounds(1)))
async def test_a_ward_can_share_compound_and_discard_its_packs(
    market: Market, number: int, order: Order
) -> None:
    def is_busy(history: History) -> bool:  # In many histories, no scanned pack reaches the ward.
        terms = {it.event.get(key) for it in history.reports for key in ("bizStep", "disposition")}
        return terms >= {"destroying", "partially_dispensed"}

    history = await begin(market, number, is_busy, has_busy_ward=True)
    await arrive(market, order(history.reports))
    await check_honest(market, history)


@with_grace_period
@pytest.mark.parametrize("order", [lagging, shuffled])
@pytest.mark.parametrize("number", range(campaign.rounds(2)))
async def test_damaged_packs_are_released_or_destroyed(
    market: Market, number: int, order: Order
) -> None:
    history = await begin(market, number, has_damage=True)
    # A dose that overtakes a release is refused, but leaves the stock.
    await arrive(market, order(history.reports), "supply.quarantined")
    await check_honest(market, history)


@with_grace_period
@pytest.mark.parametrize("number", range(campaign.rounds(2)))
async def test_suspect_reports_and_a_mistaken_recall_overtake_repeated_events(
    market: Market, number: int
) -> None:
    history = await begin(market, number, lambda it: HOSPITAL in map(it.place.get, it.lot_of))
    reports = shuffled(history.reports + rng.sample(history.reports, 10))
    start, end = sorted(rng.sample(range(len(reports) // 2), 2))
    await arrive(market, reports[:start])
    suspects = [it for it in history.lot_of if it in history.place]
    for pack in suspects:
        await market.suspect(client_of(market, history.place[pack]), pack)
    recall = await market.recall(rng.choice(history.lots))
    await arrive(market, reports[start:end], "supply.recalled", "supply.suspect")
    await market.lift(recall)
    await arrive(market, reports[end:], "supply.suspect")
    assert not [it for it in suspects if await is_approved(market, it)]
    await check_honest(market, history, suspects)


@with_grace_period
async def test_the_scanner_rejects_a_vial_whose_compounding_waits(market: Market) -> None:
    def mixes_a_vial(report: Report) -> bool:
        return bool(report.event.get("inputEPCList"))

    history = await begin(market, 0, lambda it: any(map(mixes_a_vial, it.reports)))
    mixing = next(filter(mixes_a_vial, history.reports))
    (vial,) = (it for it in history.lot_of if names.link(it) in mixing.event["inputEPCList"])
    await arrive(market, history.reports[: history.reports.index(mixing)])
    missing = names.pack(history.products[0], "missing")
    event = mixing.event | {"inputEPCList": [names.link(vial), names.link(missing)]}
    await arrive(market, [Report(WHOLESALER, event)])
    assert await is_approved(market, vial)
    await arrive(market, [Report(HOSPITAL, event)])
    assert not await is_approved(market, vial)
    error = {"errorDeclaration": {"declarationTime": event["eventTime"]}}
    await arrive(market, [Report(HOSPITAL, event | error)])
    assert await is_approved(market, vial)


@with_grace_period
# In history 13, the receipt of a copy disputes a pack that a late event took back.
# In history 26, a fraud is accepted because the ledger still has its pack in a delivered case.
@pytest.mark.parametrize("number", sorted({*range(campaign.rounds(2)), 13, 26}))
async def test_a_dishonest_member_is_caught(market: Market, number: int) -> None:
    history = await begin(market, number)
    frauds = history.frauds()
    # If the wholesaler ships one pack twice, the ledger believes whichever event arrives first.
    backdated = [it for pack, it in frauds.items() if WHOLESALER not in history.holders[pack]]
    await arrive(market, shuffled([*history.reports, *backdated]))
    await arrive(market, [each for each in frauds.values() if each not in backdated])
    # A pack can seem to have reached the wholesaler while the unpacking of its case is missing. The
    # ledger then cannot tell which of the two members is lying, and only raises an alert.
    taken = [it for it in frauds if market.item(it).custodian == WHOLESALER]
    for pack in frauds:
        if history.place.get(pack) != HOSPITAL and pack not in taken:
            receipt = Report(HOSPITAL, events.receiving(HOSPITAL, [pack], history.now + 500))
            assert (await send(market, receipt)).status == 202
            assert not await is_approved(market, pack), pack
    await market.pass_grace_period()
    alerts = (await read(market, HOSPITAL, "supply/alerts"))["alerts"]
    unbacked = [it["details"] for it in alerts if it["kind"] == "shipment.unbacked"]
    assert all(WHOLESALER in it for it in unbacked)
    accepted = {(WHOLESALER, it[-1]) for it in unbacked}
    assert await attempts(market) | accepted == {(WHOLESALER, pack) for pack in frauds}
    for _, pack in accepted:  # An accepted fraud stays in its pack's trace.
        claimed = datetime.fromisoformat(frauds[pack].event["eventTime"])
        insort(history.journeys[pack], round(claimed.timestamp() * 1000))
    # The hospital insists that it received the copies, which can put an original on hold.
    suspects = {it["details"][0] for it in alerts if it["kind"] == "suspect"}
    assert suspects <= set(frauds)
    if not taken:
        await check_reality(market, history, suspects)


@pytest.mark.parametrize("number", range(campaign.rounds(2)))
async def test_a_former_holder_cannot_backdate_a_sale_unnoticed(
    market: Market, number: int
) -> None:
    history = await begin(market, number, History.second_sales)
    await arrive(market, history.reports)
    for pack, sale in history.second_sales().items():
        reply = await send(market, sale)
        if reply.status != 201:
            is_accused = (WHOLESALER, pack) in await attempts(market)
            assert is_accused or problem(reply)["code"] == "supply.overtaken"
        elif market.item(pack).shipment is not None:
            assert pack not in history.given
            page = await read(market, history.place[pack], "supply/alerts")
            told = [(it["kind"], it["subject"], *it["details"]) for it in page["alerts"]]
            assert ("shipment.corrected", history.lot_of[pack], WHOLESALER) in told
    for lot in history.lots:
        listed, _ = await found_by(market, await market.recall(lot), history)
        assert history.reached[lot] <= listed, lot
