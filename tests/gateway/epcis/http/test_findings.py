"""A capture puts its events on the chain at once, and reports what the view says about them."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from chain.document import to_document
from chain.exact_json import canonical
from client.event_capture import NO_CONTENT
from client.models.findings import Check
from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.supply_fields import ItemGroup
from supply.epcis.document import parse_document
from supply.epcis.facts import capture_of
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import (
    EpcisClient,
    Reply,
    document,
    problem,
    receiving,
)
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market, read
from tests.support import outsiders
from tests.support.waiting import async_until

MAKER = "manufacturer"
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(3)]
UNKNOWN = names.pack(PRODUCT, "UNKNOWN")
LOT = names.lot(PRODUCT, "L1")
ANN = {"Medlock-Patient": "ann"}
FINAL = {"Medlock-Final": "true"}
CHECK = {"Medlock-Check": "true"}
WRONG = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
FIRST_ITEM = "/epcisBody/eventList/0/items/0/names/0"
with_grace = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)


async def post(client: EpcisClient, event: Any, **headers: str) -> Reply:
    return await client.post("/events", document(event), headers=headers)


async def make(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning(MAKER, PACKS, "L1", "2031-06-30", AT_MS))


async def deliver(market: Market, receiver: str = B) -> None:
    await make(market)
    await market.a.captured(events.shipping(MAKER, PACKS, receiver, AT_MS + 1))


def named(event: dict[str, Any], name: str) -> dict[str, Any]:
    return event | {"eventID": f"urn:example:{name}"}


def receipt(*packs: str) -> dict[str, Any]:
    return named(events.receiving(B, packs, AT_MS + 2), "receipt")


def dose(*packs: str) -> dict[str, Any]:
    return named(events.dispensing(B, packs, AT_MS + 3), "dose")


def now_ms(market: Market) -> int:
    return int(market.harness.clock.now_s * 1_000)


async def waiting(client: EpcisClient) -> list[Any]:
    items: list[Any] = (await read(client, "/v1/supply/waiting"))["items"]
    return items


async def patients(market: Market) -> list[str]:
    rows = await market.patients(await market.recall(LOT), ["ann"])
    return [row["patient"] for row in rows]


def steps_on_chain(market: Market, first: int) -> list[tuple[str, bool]]:
    """Returns the step of each event from the number `first` on, and whether it is binding."""
    entries = filter(None, map(market.entry, range(first, first + 20)))
    return [(entry.step, entry.binding) for entry in entries]


@with_grace
async def test_an_event_without_a_finding_succeeds(market: Market) -> None:
    await deliver(market)
    assert (await post(market.b, receipt(*PACKS))).status == 201
    job = await market.b.capture(dose(PACKS[0]), **ANN)
    assert (job["running"], job["success"], job["eventsCaptured"]) == (False, True, 1)
    assert await waiting(market.b) == []


@with_grace
async def test_an_event_waits_on_the_chain_until_the_missing_one_arrives(market: Market) -> None:
    await make(market)
    reply = await post(market.b, receipt(PACKS[0]))
    job = reply.document
    assert (reply.status, job["running"], job["eventsCaptured"]) == (202, True, 0)
    (wait,) = job["waiting"]
    assert (wait["code"], wait["goods"]) == ("supply.not_in_transit", PACKS[0])
    assert (wait["eventIndex"], wait["eventNumber"], wait["recorded"]) == (0, 2, True)
    (row,) = await waiting(market.b)
    assert (row["id"], row["job"], row["number"]) == ("urn:example:receipt", job["captureID"], 2)
    assert row["until_ms"] == market.entry(2).recorded_ms + EpcisSettings().grace_ms
    assert await waiting(market.a) == []

    await market.a.captured(events.shipping(MAKER, PACKS[:1], B, AT_MS + 1))
    assert await waiting(market.b) == []
    done = await market.b.finished(reply.headers["Location"])
    assert (done["running"], done["success"], done["eventsCaptured"]) == (False, True, 1)
    assert (await post(market.b, receipt(PACKS[0]))).status == 201
    assert steps_on_chain(market, 2) == [("receiving", True), ("shipping", True)]


@with_grace
async def test_a_waiting_job_fails_when_the_grace_period_ends(market: Market) -> None:
    await deliver(market)
    job = await market.b.capture(receipt(*PACKS), dose(PACKS[0], UNKNOWN), **ANN)
    assert (job["running"], job["success"], job["eventsCaptured"]) == (True, True, 1)
    await market.pass_grace_period()
    assert await waiting(market.b) == []
    (done,) = (await market.b.get("/capture")).document
    assert (done["running"], done["success"], done["eventsCaptured"]) == (False, False, 1)
    (error,) = done["errors"]
    assert (error["code"], error["status"], error["recorded"]) == ("supply.unknown_item", 422, True)
    assert error["field"] == "/epcisBody/eventList/1/items/0/names/1"
    assert (error["eventID"], error["goods"]) == ("urn:example:dose", UNKNOWN)
    assert (await post(market.b, dose(PACKS[0], UNKNOWN), **ANN)).status == 422


@with_grace
async def test_a_final_event_fails_at_once_and_stays_on_the_chain(market: Market) -> None:
    await make(market)
    for headers in (FINAL, {}):
        reply = await post(market.b, receipt(PACKS[0]), **headers)
        found = problem(reply)
        assert (reply.status, found["code"]) == (422, "supply.not_in_transit")
        assert (found["recorded"], found["eventNumber"], found["field"]) == (True, 2, FIRST_ITEM)
        assert "new eventID" in found["fix"]
    assert await waiting(market.b) == []
    assert steps_on_chain(market, 2) == [("receiving", True)]


@with_grace
async def test_a_finding_that_no_event_can_explain_does_not_wait(market: Market) -> None:
    await deliver(market)
    await market.recall(LOT)
    await market.pass_time(60)
    given = events.dispensing(B, PACKS[:1], now_ms(market))
    found = problem(await post(market.b, given, **ANN))
    assert (found["code"], found["recorded"]) == ("supply.recalled", True)


async def test_a_capture_reports_the_findings_that_it_gives_to_other_events(market: Market) -> None:
    await deliver(market)
    assert (await post(market.b, dose(PACKS[0]), **ANN)).status == 201
    destroyed = events.receiving(B, PACKS[:1], AT_MS + 2) | {"bizStep": "destroying"}
    found = problem(await post(market.b, destroyed))
    assert (found["code"], found["recorded"], found["field"]) == ("supply.final", True, FIRST_ITEM)
    assert "your event 3" in found["detail"]
    assert (await post(market.b, destroyed | WRONG)).status == 201
    assert (await post(market.b, dose(PACKS[0]), **ANN)).status == 201


@pytest.mark.parametrize("trouble", ["is_view_stuck", "is_view_unavailable"])
async def test_an_event_waits_while_the_view_cannot_confirm_it(
    market: Market, trouble: str
) -> None:
    await deliver(market)
    setattr(market.harness.solo, trouble, True)
    reply = await post(market.b, receipt(*PACKS), **FINAL)
    assert reply.status == 202
    assert [wait["code"] for wait in reply.document["waiting"]] == ["supply.behind"]
    assert steps_on_chain(market, 3) == [("receiving", True)]
    listed = await market.b.get(f"{market.b.hospital.runner.url}/v1/supply/waiting")
    if trouble == "is_view_stuck":
        assert [row["code"] for row in listed.document["items"]] == ["supply.behind"]
    else:
        assert (listed.status, listed.document["code"]) == (503, "supply.view_unavailable")
    setattr(market.harness.solo, trouble, False)
    done = await market.b.finished(reply.headers["Location"])
    assert (done["running"], done["success"], done["eventsCaptured"]) == (False, True, 1)


@pytest.mark.slow
async def test_a_parked_event_waits_until_the_view_has_run_it(market: Market) -> None:
    await market.register(PRODUCT)
    amount = {"quantityList": [{"epcClass": names.link(LOT), "quantity": 1}]}
    await market.a.captured(
        events.making(MAKER, LOT, "1000", "", "2031-06-30", AT_MS),
        events.shipping_of_amount(MAKER, LOT, "1000", "", B, AT_MS + 1),
    )
    late, *doses = (events.dispensing(B, [], AT_MS + 2 + index) | amount for index in range(300))
    assert (await market.b.capture(*doses, **ANN))["success"]
    market.harness.solo.keeps_parked = True
    reply = await post(market.b, late, **ANN, **FINAL)
    assert [wait["code"] for wait in reply.document["waiting"]] == ["supply.behind"]
    assert [(row["code"], row["until_ms"]) for row in await waiting(market.b)] == [
        ("supply.behind", None)
    ]
    market.harness.solo.keeps_parked = False
    done = await market.b.finished(reply.headers["Location"])
    assert (done["running"], done["success"]) == (False, True)


@with_grace
async def test_a_waiting_event_holds_back_no_later_one(market: Market) -> None:
    await deliver(market)
    assert (await post(market.b, receipt(PACKS[0], UNKNOWN))).status == 202
    assert (await post(market.b, dose(PACKS[0]), **ANN)).status == 201
    assert steps_on_chain(market, 3) == [("receiving", True), ("dispensing", True)]


async def test_only_a_customers_return_needs_the_view(market: Market) -> None:
    await make(market)
    await market.a.captured(outsiders.sale(MAKER, PACKS[:1]))
    market.harness.solo.is_view_unavailable = True
    back = outsiders.came_back(MAKER, PACKS[:1], outsiders.CUSTOMER)
    (error,) = (await market.a.capture(back))["errors"]
    assert (error["status"], error["code"]) == (503, "supply.view_unavailable")
    from_ward = receipt(UNKNOWN) | {"disposition": "returned"}
    assert (await post(market.b, from_ward)).status == 202
    market.harness.solo.is_view_unavailable = False
    assert (await post(market.a, back)).status == 201


async def test_a_queued_job_is_listed_after_the_waiting_events(market: Market) -> None:
    await deliver(market)
    market.harness.solo.is_view_stuck = True
    assert (await post(market.b, receipt(*PACKS))).status == 202
    market.harness.solo.is_ready = False
    reply = await market.b.post("/capture", document(dose(PACKS[0])), headers=ANN)
    first = await read(market.b, "/v1/supply/waiting", limit="1")
    second = await read(market.b, "/v1/supply/waiting", after=str(first["next"]))
    rows = [(row["code"], row["step"], row["recorded"]) for row in first["items"] + second["items"]]
    assert rows == [("supply.behind", "receiving", True), ("capture.queued", "dispensing", False)]
    market.harness.solo.is_view_stuck = False
    market.harness.solo.is_ready = True
    assert (await market.b.finished(reply.headers["Location"]))["success"]


async def test_the_node_refuses_a_fresh_shipping_of_recalled_goods(market: Market) -> None:
    await make(market)
    await market.recall(LOT)
    await market.pass_time(60)
    found = problem(await post(market.a, events.shipping(MAKER, PACKS, B, now_ms(market))))
    assert (found["code"], found["status"]) == ("supply.recalled", 422)
    assert found["field"].startswith("/epcisBody/eventList/0/items")
    assert "recorded" not in found
    assert steps_on_chain(market, 2) == []


async def test_a_declaration_says_which_event_depended_on_the_withdrawn_one(market: Market) -> None:
    await market.register(PRODUCT)
    made = events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS)
    await market.a.captured(made, events.shipping("manufacturer", PACKS, B, AT_MS + 1))
    wrong = made | {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
    (error,) = (await market.a.capture(wrong))["errors"]
    assert "has taken effect, but your event 2 depended" in error["detail"]


async def test_rollback_does_not_cover_findings(market: Market) -> None:
    await deliver(market)
    job = await market.b.capture(receipt(*PACKS), dose(UNKNOWN), **ANN)
    assert [(error["eventIndex"], error["recorded"]) for error in job["errors"]] == [(1, True)]
    assert steps_on_chain(market, 3) == [("receiving", True), ("dispensing", True)]


async def test_a_dose_is_recorded_if_consensus_rolls_its_document_back(market: Market) -> None:
    await deliver(market)
    foreign = events.making(B, names.lot(PRODUCT, "L9"), "5", "", "2031-06-30", AT_MS + 4)
    given = dose(PACKS[0])
    job = await market.b.capture(given, foreign, **{"Medlock-No-Patient": "true"})
    (error,) = job["errors"]
    assert (error["code"], error["eventIndex"]) == ("supply.not_manufacturer", 1)
    assert (error["recorded"], job["eventsCaptured"]) == (True, 0)
    assert steps_on_chain(market, 3) == [("dispensing", False)]
    assert await patients(market) == [None]


async def test_a_recall_follows_a_packing_that_was_rolled_back(market: Market) -> None:
    await deliver(market)
    kit = names.sscc(1, B)
    packed = events.packing(B, kit, PACKS[:1], AT_MS + 2)
    foreign = events.making(B, names.lot(PRODUCT, "L9"), "5", "", "2031-06-30", AT_MS + 4)
    assert not (await market.b.capture(packed, foreign))["success"]
    assert await market.b.ids("EQ_bizStep=packing") == []
    await post(market.b, dose(kit), **ANN)
    assert await patients(market) == ["ann"]


async def test_a_dose_is_recorded_if_consensus_refuses_its_form(market: Market) -> None:
    await deliver(market)
    vague = dose() | {"quantityList": [{"epcClass": names.link(LOT)}]}
    found = problem(await post(market.b, vague, **ANN))
    assert (found["code"], found["recorded"]) == ("facts.amount", True)
    assert await patients(market) == ["ann"]
    assert (await post(market.b, vague | WRONG, **ANN)).status == 201
    assert market.entry(3).error == 4
    assert problem(await post(market.b, vague, **ANN))["code"] == "epcis.withdrawn"


async def test_an_event_that_lacks_a_right_is_recorded_once_and_accepted_later(
    market: Market,
) -> None:
    await make(market)
    product = names.gtin(10_104)
    mixed = events.commissioning(MAKER, [], "MIX", "2031-06-30", AT_MS + 1)
    del mixed["action"], mixed["epcList"]
    mixed |= {
        "type": "TransformationEvent",
        "inputEPCList": [names.link(PACKS[0])],
        "outputEPCList": [names.link(names.pack(product, "1"))],
    }
    for _ in range(2):
        found = problem(await post(market.a, mixed))
        assert (found["code"], found["recorded"]) == ("supply.unknown_product", True)
    await market.register(product)
    assert (await post(market.a, mixed)).status == 201
    assert [is_binding for _, is_binding in steps_on_chain(market, 2)] == [False, True]


async def test_a_dose_stays_withdrawn_even_if_its_declaration_came_first(market: Market) -> None:
    await deliver(market)
    assert (await post(market.b, dose(PACKS[0]) | WRONG, **ANN)).status == 201
    reply = await post(market.b, dose(PACKS[0]), **ANN)
    assert (reply.status, problem(reply)["code"]) == (409, "epcis.withdrawn")


@with_grace
@pytest.mark.parametrize("behaviour", ["rollback", "proceed"])
async def test_a_check_refuses_the_whole_document_but_records_its_doses(
    market: Market, behaviour: str
) -> None:
    await deliver(market)
    seen = events.receiving(B, PACKS, AT_MS + 2)
    given = dose(PACKS[0], UNKNOWN)
    headers = CHECK | {"Medlock-No-Patient": "true"}
    job = await market.b.capture(seen, given, behaviour=behaviour, **headers)
    (error,) = job["errors"]
    assert (error["code"], error["recorded"]) == ("supply.unknown_item", True)
    assert error["field"] == "/epcisBody/eventList/1/items/0/names/1"
    assert (job["running"], job["eventsCaptured"]) == (False, 0)
    assert steps_on_chain(market, 3) == [("dispensing", False)]
    assert await patients(market) == [None]


async def test_a_check_lets_a_sound_document_pass_again_and_again(market: Market) -> None:
    await market.register(PRODUCT)
    made = events.commissioning(MAKER, PACKS, "L1", "2031-06-30", AT_MS)
    sent = events.shipping(MAKER, PACKS, B, AT_MS + 1)
    for _ in range(2):
        job = await market.a.capture(made, sent, **CHECK)
        assert (job["success"], job["eventsCaptured"]) == (True, 2)
    found = problem(await post(market.third, events.receiving(THIRD, PACKS, AT_MS + 2), **CHECK))
    assert (found["code"], "recorded" in found) == ("supply.not_receiver", False)
    assert steps_on_chain(market, 3) == []


async def test_a_check_refuses_what_the_view_cannot_try(market: Market) -> None:
    await deliver(market)
    market.harness.solo.is_view_unavailable = True
    found = problem(await post(market.b, dose(PACKS[0]), **ANN, **CHECK))
    assert (found["status"], found["code"]) == (503, "supply.view_unavailable")
    job = await market.b.capture(dose(PACKS[0]), **ANN, **CHECK)
    assert [(error["status"], error["recorded"]) for error in job["errors"]] == [(503, True)]
    assert steps_on_chain(market, 3) == [("dispensing", False)]


@pytest.mark.parametrize("market", [EpcisSettings(grace_ms=0, hosts=("127.0.0.1",))], indirect=True)
async def test_queries_and_subscriptions_include_an_event_with_a_finding(market: Market) -> None:
    await make(market)
    await market.b.post("/queries", {"name": "all", "query": {"EQ_bizStep": ["receiving"]}})
    async with receiving() as receiver:
        subscription = {"dest": receiver.url, "stream": True}
        assert (await market.b.post("/queries/all/subscriptions", subscription)).status == 201
        assert (await post(market.b, receipt(UNKNOWN))).status == 422
        await async_until(lambda: receiver.ids, "the delivery")
    assert receiver.ids == await market.b.ids("EQ_bizStep=receiving") == ["urn:example:receipt"]


async def test_a_voided_export_is_private_and_back_in_stock(market: Market) -> None:
    await make(market)
    sold = outsiders.sale(MAKER, PACKS[:1])
    await market.a.captured(sold)
    later = events.receiving(MAKER, [], outsiders.AT_MS + 100)["eventTime"]
    voided = named(sold, "void") | {"bizStep": "void_shipping", "eventTime": later}
    assert (await post(market.a, voided)).status == 201
    await market.settled()
    assert await market.third.ids("EQ_bizStep=void_shipping") == []
    await market.a.captured(events.shipping(MAKER, PACKS[:1], B, outsiders.AT_MS + 200))


@with_grace
async def test_any_member_can_ask_for_the_findings_of_events(market: Market) -> None:
    await make(market)
    await post(market.b, receipt(PACKS[0]))
    made, received = (await read(market.third, "/v1/supply/findings", events="1 2"))["events"]
    assert (made["number"], made["is_judged"], made["findings"]) == (1, True, [])
    assert received["findings"] == [
        {
            "event": 2,
            "code": "supply.not_in_transit",
            "goods": PACKS[0],
            "field": "items[0].names[0]",
            "waits_until_ms": market.entry(2).recorded_ms + EpcisSettings().grace_ms,
        }
    ]
    url = f"{market.third.hospital.runner.url}/v1/supply/findings"
    for wrong, status in (("3", 404), ("0", 400), ("one", 400), ("1 " * 32 + "1", 400)):
        assert (await market.third.get(url, params={"events": wrong})).status == status, wrong
    assert (await market.third.get(url)).status == 400


async def test_the_check_route_tries_actions_and_records_nothing(market: Market) -> None:
    await deliver(market)
    (parsed,) = parse_document(canonical(document(receipt(PACKS[0], UNKNOWN)))).events
    action = capture_of(parsed, bytes(32), NO_CONTENT, {}, binding=True)
    url = f"{market.b.hospital.runner.url}/v1/supply/check"
    replies = await asyncio.gather(
        *(market.b.post(url, to_document(Check((action,)))) for _ in range(2))
    )
    expected = {"index": 0, "code": "supply.unknown_item", "goods": UNKNOWN}
    for reply in replies:
        assert reply.document == {"findings": [expected | {"field": "items[0].names[1]"}]}
    repeated = replace(action, items=(ItemGroup(f"01/{PRODUCT}/21", ("S0", "S0")),))
    for wrong in (to_document(Check((repeated,))), {"actions": []}, "actions"):
        assert (await market.b.post(url, wrong)).status == 400
    assert steps_on_chain(market, 3) == []
