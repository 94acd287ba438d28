"""Events that happened before a recall or quality hold, but are captured after it."""

from typing import Any

import pytest

from chain.ownership import owned
from chain.types import DAY_MS, MINUTE_MS
from client.wallets.wallet import card, new_wallet
from gateway.epcis.service.supply import EpcisSettings
from gateway.epcis.service.waiting import BATCH_BYTES_MIN
from ledger.schema.quality import QuarantinePlace, RecallOpen
from ledger.supply.quality.holds import HOLD_CODES
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document, problem
from tests.gateway.epcis.http.market import PRODUCT, THIRD, B, Market
from tests.support import outsiders
from tests.support.waiting import async_until

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

LOT, CASE, BAG = names.lot(PRODUCT, "L1"), names.sscc(1, B), "https://hospital.example/bag/1"
ONE, TWO = PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(2)]
BAGS, NEW = names.lot(PRODUCT, "L2"), names.pack(PRODUCT, "S2")


async def deliver(market: Market) -> int:
    """Gives the hospital two packs, five days ago. Returns the time an hour ago."""
    now_ms = int(market.harness.clock.now_s * 1_000)
    at_ms = now_ms - 5 * DAY_MS
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS, "L1", "2041-06-30", at_ms),
        events.shipping("manufacturer", PACKS, B, at_ms + 1),
    )
    await market.b.captured(events.receiving(B, PACKS, at_ms + 2))
    return now_ms - 60 * MINUTE_MS


async def hold(market: Market, kind: str, subject: str) -> None:
    member = market.harness.b if kind == "own quarantine" else market.harness.a
    sender = member.staff["administrator"]
    if kind == "recall":
        await market.recall(subject)
    elif kind == "recall without derived goods":
        name = owned(bytes(16), sender.principal)
        await market.harness.submit(sender, RecallOpen(name, (subject,), False, "I", None))
    else:
        await market.harness.submit(sender, QuarantinePlace(subject, "other", None))


async def read(client: EpcisClient, path: str) -> Any:
    return (await client.get(f"{client.hospital.runner.url}/v1/{path}")).document


async def stock(client: EpcisClient) -> list[tuple[int, int]]:
    return [(each["usable"], each["held"]) for each in (await read(client, "stock"))["rows"]]


async def send(client: EpcisClient, event: dict[str, Any], **headers: str) -> Any:
    reply = await client.post("/events", document(event), headers=headers)
    return reply.status if reply.status < 300 else problem(reply)["code"]


def mixing(at_ms: int, **fields: Any) -> dict[str, Any]:
    timed = events.receiving(B, [], at_ms)
    event = {name: timed[name] for name in ("eventTime", "eventTimeZoneOffset")}
    return event | {"type": "TransformationEvent", **fields}


def sale(at_ms: int) -> dict[str, Any]:
    return events.shipping(B, [TWO], B, at_ms) | outsiders.party("destination", outsiders.CUSTOMER)


@pytest.mark.parametrize("shipped", [ONE, CASE])
@pytest.mark.parametrize("subject", [LOT, ONE])
@pytest.mark.parametrize("kind", ["recall", "quarantine", "own quarantine"])
async def test_goods_arrive_on_hold(market: Market, kind: str, subject: str, shipped: str) -> None:
    at_ms = await deliver(market)
    receipt = events.receiving(THIRD, [shipped], at_ms + 2) | {"disposition": "available"}
    assert await send(market.third, receipt) == 202
    await hold(market, kind, subject)
    if shipped == CASE:
        assert await send(market.b, events.packing(B, CASE, [ONE], at_ms)) == 201
    assert await send(market.b, events.shipping(B, [shipped], THIRD, at_ms + 1)) == 201
    await market.pass_grace_period()
    assert await stock(market.third) == [(0, 1)]
    page = await read(market.third, "supply/alerts")
    assert page["attempts"] == []
    assert any("recall" in each["kind"] for each in page["alerts"]) == (kind == "recall")


async def test_a_quantity_arrives_on_hold(market: Market) -> None:
    at_ms, lot = await deliver(market), names.lot(PRODUCT, "L2")
    await market.a.captured(events.making("manufacturer", lot, "9", "", "2041-06-30", at_ms))
    await market.recall(lot)
    shipping = events.shipping_of_amount("manufacturer", lot, "4", "", THIRD, at_ms + 1)
    await market.a.captured(shipping)
    receipt = events.receiving(THIRD, [], at_ms + 2) | {"quantityList": shipping["quantityList"]}
    await market.third.captured(receipt)
    assert (await stock(market.a), await stock(market.third)) == ([(0, 5)], [(0, 4)])


@pytest.mark.parametrize("order", ["both", "input output", "output input"])
@pytest.mark.parametrize("scope", [[LOT], PACKS])
async def test_a_recall_follows_what_was_mixed_or_sold(
    market: Market, scope: list[str], order: str
) -> None:
    at_ms = await deliver(market)
    recall = await market.recall(*scope)
    used, made = {"inputEPCList": [names.link(ONE)]}, {"outputEPCList": [BAG]}
    batch = {"transformationID": "urn:example:batch:1"}
    parts: Any = {"both": used | made, "input": used | batch, "output": made | batch}
    for each in order.split():
        assert await send(market.b, mixing(at_ms, **parts[each])) == 201
    assert await send(market.b, sale(at_ms)) == 201
    given = events.dispensing(B, [], at_ms + 1) | {"epcList": [BAG]}
    assert await send(market.b, given, **{"Medlock-Patient": "Ann"}) == "supply.recalled"
    assert [each["patient"] for each in await market.patients(recall, ["Ann"])] == ["Ann"]
    assert len((await read(market.b, f"recalls/{recall}/dispensings?to=outside"))["items"]) == 1
    assert [market.item(each).status for each in PACKS] == ["consumed", "exported"]


@pytest.mark.parametrize("container", [TWO, CASE], ids=["kit", "case"])
async def test_the_scanner_rejects_a_container_whose_mixing_waits(
    market: Market, container: str
) -> None:
    async def findings() -> list[str]:
        found = [await read(market.b, f"supply/verdict?code={it}") for it in (container, ONE)]
        return [it["code"] for each in found for it in each["findings"]]

    at_ms = await deliver(market)
    await market.b.captured(events.packing(B, container, [ONE], at_ms - 1))
    inputs = [names.link(it) for it in (container, NEW)]
    mixed = mixing(at_ms, inputEPCList=inputs, outputEPCList=[BAG])
    assert (await send(market.b, mixed), await findings()) == (202, ["waiting"] * 2)
    await market.pass_grace_period()
    assert await findings() == ["consumed"] * 2
    await send(market.b, mixed | {"errorDeclaration": {"declarationTime": mixed["eventTime"]}})
    assert await findings() == []


@pytest.mark.parametrize("is_tried", [False, True])
async def test_the_scanner_rejects_what_a_pending_event_takes(
    market: Market, is_tried: bool
) -> None:
    at_ms = await deliver(market)
    packs = [names.pack(PRODUCT, f"P{it}") for it in range(8)]
    await market.a.captured(
        events.commissioning("manufacturer", packs, "L1", "2041-06-30", at_ms - 4),
        events.shipping("manufacturer", packs, B, at_ms - 3),
    )
    await market.b.captured(
        events.receiving(B, packs, at_ms - 2), events.packing(B, packs[0], [ONE], at_ms - 1)
    )
    seen = events.receiving(B, [], at_ms)
    pending = [
        mixing(at_ms, outputEPCList=[BAG]),
        sale(at_ms),
        events.shipping(B, [], THIRD, at_ms),
        *(seen | {"bizStep": it} for it in ("destroying", "decommissioning", "holding", "storing")),
    ]
    market.harness.b.solo.is_ready = is_tried
    for pack, event in zip(packs, pending, strict=False):
        field = "epcList" if "action" in event else "inputEPCList"
        listed = {field: [names.link(pack), names.link(f"{pack}-unknown")]}
        assert (await market.b.post("/capture", document(event | listed))).status == 202
    if is_tried:
        await waiting(market)
    found = [await read(market.b, f"supply/verdict?code={it}") for it in (ONE, *packs)]
    assert [it["dispensable"] for it in found] == [False] * 7 + [True] * 2


async def test_the_scanner_ignores_a_repeat_in_a_waiting_file(market: Market) -> None:
    at_ms = await deliver(market)
    shipping = events.shipping(B, [ONE], THIRD, at_ms)
    await market.b.captured(shipping)
    await market.third.captured(
        events.receiving(THIRD, [ONE], at_ms + 1), events.shipping(THIRD, [ONE], B, at_ms + 2)
    )
    await market.b.captured(events.receiving(B, [ONE], at_ms + 3))
    early = events.shipping(B, [TWO, NEW], THIRD, at_ms + 4)
    assert (await market.b.post("/capture", document(shipping, early))).status == 202
    await waiting(market)
    found = [await read(market.b, f"supply/verdict?code={it}") for it in PACKS]
    assert [it["dispensable"] for it in found] == [True, False]


@pytest.mark.parametrize("step", ["inspecting", "storing", "receiving", "shipping"])
@pytest.mark.parametrize("path", ["/events", "/capture"])
async def test_a_device_holds_but_never_releases(market: Market, path: str, step: str) -> None:
    async def post(*sent: dict[str, Any]) -> None:
        await market.b.post(path, document(*sent), who="device")
        await waiting(market)

    at_ms, harness = await deliver(market), market.harness
    wallet = new_wallet("device", B, harness.hospitals.random)
    harness.b.staff = {**harness.b.staff, "device": wallet}
    builder = harness.builder(harness.b.staff["administrator"])
    builder.enroll(card(wallet))
    await harness.finish(builder)
    alarm = {"sensorReport": [{"type": "Temperature", "exception": "ALARM_CONDITION"}]}
    shipping = events.shipping(B, [TWO], THIRD, at_ms)
    report = shipping if step == "shipping" else events.receiving(B, [TWO], at_ms)
    report |= {"bizStep": step, "disposition": "sellable_accessible", "sensorElementList": [alarm]}
    await market.b.captured(damage := finding(ONE, "damaged", at_ms))
    release = finding(ONE, "conformant", at_ms + 1)
    withdrawal = damage | {"errorDeclaration": {"declarationTime": damage["eventTime"]}}
    await post(release)
    reply = await market.b.post("/events", document(withdrawal), who="device")
    assert (reply.status, reply.document.get("code")) == (422, "sender.wrong_kind")
    await post(*[release, withdrawal] * (path == "/capture"), report)
    assert all(market.item(each).holds for each in PACKS)
    await market.b.captured(finding(ONE, "conformant", at_ms + 2))
    assert not market.item(ONE).holds


async def test_a_corrective_mixing_waits_for_its_declaration(market: Market) -> None:
    at_ms = await deliver(market)
    wrong, right = (
        mixing(at_ms, inputEPCList=[names.link(it)], outputEPCList=[BAG]) for it in PACKS
    )
    assert [await send(market.b, it) for it in (wrong, right)] == [201, 202]
    declaration = {"declarationTime": wrong["eventTime"], "reason": "incorrect_data"}
    assert await send(market.b, wrong | {"errorDeclaration": declaration}) == 201
    await market.pass_grace_period()
    assert [market.item(each).status for each in PACKS] == ["active", "consumed"]


@pytest.mark.parametrize("subject", [LOT, TWO])
@pytest.mark.parametrize("kind", ["quarantine", "recall without derived goods"])
async def test_backdating_sheds_no_hold(market: Market, kind: str, subject: str) -> None:
    at_ms = await deliver(market)
    await market.recall(LOT)
    await hold(market, kind, subject)
    goods = {"inputEPCList": [names.link(TWO)], "outputEPCList": [BAG]}
    refused = [
        each
        for it in (at_ms - 3 * DAY_MS, at_ms + 65 * MINUTE_MS)
        for each in (events.shipping(B, [TWO], THIRD, it), sale(it), mixing(it, **goods))
    ]
    for each in refused + [mixing(at_ms, **goods)] * (kind != "quarantine"):
        assert await send(market.b, each) in {"supply.recalled", "supply.quarantined"}
    assert await stock(market.b) == [(0, 2)]


@pytest.mark.parametrize("kind", ["quarantine", "own quarantine"])
async def test_a_quarantine_follows_what_was_mixed_or_sold(market: Market, kind: str) -> None:
    at_ms = await deliver(market)
    await hold(market, kind, LOT)
    mixed = mixing(at_ms, inputEPCList=[names.link(ONE)], outputEPCList=[BAG])
    await market.b.captured(mixed | {"disposition": "available"}, sale(at_ms))
    assert [market.item(each).status for each in PACKS] == ["consumed", "exported"]
    given = events.dispensing(B, [], at_ms + 1) | {"epcList": [BAG]}
    assert await send(market.b, given, **{"Medlock-Patient": "Ann"}) == "supply.quarantined"
    await market.pass_grace_period()
    assert await stock(market.b) == [(0, 0)]
    assert (await read(market.b, "supply/alerts"))["attempts"] == []


def finding(item: str, disposition: str, at_ms: int) -> dict[str, Any]:
    return events.receiving(B, [item], at_ms) | {
        "bizStep": "inspecting",
        "disposition": disposition,
    }


@pytest.mark.parametrize("is_released", [True, False])
@pytest.mark.parametrize(("held", "used"), [(ONE, ONE), (ONE, CASE), (CASE, ONE), (CASE, CASE)])
@pytest.mark.parametrize("use", ["shipping", "dispensing"])
async def test_a_release_can_lag(
    market: Market, use: str, held: str, used: str, *, is_released: bool
) -> None:
    at_ms = await deliver(market) + 59 * MINUTE_MS
    if CASE in {held, used}:
        await market.b.captured(events.packing(B, CASE, [ONE], at_ms))
    await market.b.captured(finding(held, "damaged", at_ms + 1))
    if use == "shipping":
        assert await send(market.b, events.shipping(B, [used], THIRD, at_ms + 3)) == 202
        assert await send(market.third, events.receiving(THIRD, [used], at_ms + 4)) == 202
    else:
        given = events.dispensing(B, [used], at_ms + 3)
        assert await send(market.b, given, **{"Medlock-Patient": "Ann"}) in HOLD_CODES
    await market.retried()
    assert not (await read(market.b, f"supply/verdict?code={names.link(ONE)}"))["dispensable"]
    if is_released:
        assert await send(market.b, finding(held, "conformant", at_ms + 2)) == 201
        await market.retried()
        assert await stock(market.b) == [(1, 0)]
        assert await stock(market.third) == [(1, 0)] * (use == "shipping")
    await market.pass_grace_period()
    assert (await read(market.b, "supply/waiting"))["items"] == []
    assert (await read(market.b, "supply/alerts"))["attempts"] == []
    rows = await market.patients(await market.recall(LOT), ["Ann"])
    assert [each["patient"] for each in rows] == ["Ann"] * (use == "dispensing")


async def test_a_held_dose_does_not_lose_the_rest_of_its_document(market: Market) -> None:
    at_ms = await deliver(market)
    await market.b.captured(finding(ONE, "damaged", at_ms))
    both = document(
        events.dispensing(B, [ONE], at_ms + 1), events.shipping(B, [TWO], THIRD, at_ms + 2)
    )
    accepted = await market.b.post("/capture", both, headers={"Medlock-Patient": "Ann"})

    async def finished() -> Any:
        job = (await market.b.get(f"/capture/{accepted.document['captureID']}")).document
        return None if job["running"] else job

    assert [it["code"] for it in (await async_until(finished))["errors"]] == ["supply.quarantined"]
    assert market.item(TWO).shipment is not None


async def test_a_later_release_does_not_queue_behind_the_held_event(market: Market) -> None:
    at_ms = await deliver(market)
    await market.b.captured(finding(ONE, "damaged", at_ms))
    assert await send(market.b, events.shipping(B, [ONE], THIRD, at_ms + 1)) == 202
    assert await send(market.b, finding(ONE, "conformant", at_ms + 2)) == 201


@pytest.mark.parametrize("subject", [LOT, ONE, CASE])
@pytest.mark.parametrize("kind", ["quarantine", "own quarantine"])
async def test_no_event_waits_for_a_person(market: Market, kind: str, subject: str) -> None:
    at_ms = await deliver(market)
    await market.b.captured(
        events.packing(B, CASE, PACKS, at_ms), finding(TWO, "damaged", at_ms + 1)
    )
    await hold(market, kind, subject)
    assert (
        await send(market.b, events.shipping(B, [CASE], THIRD, at_ms + 65 * MINUTE_MS))
        in HOLD_CODES
    )


@pytest.mark.parametrize("kind", ["recall", "quarantine"])
@pytest.mark.parametrize(
    ("held", "packs", "bags"),
    [(BAGS, [], "2"), (ONE, [ONE], "2"), (ONE, [ONE, NEW], ""), (BAGS, [NEW], "2")],
)
async def test_a_held_dose_waits_for_its_goods_and_then_leaves_the_stock(
    market: Market, kind: str, held: str, packs: list[str], bags: str
) -> None:
    at_ms = await deliver(market) + 61 * MINUTE_MS
    made_ms = at_ms - DAY_MS
    shipping = events.shipping_of_amount("manufacturer", BAGS, "5", "", B, made_ms + 1)
    await market.a.captured(
        events.making("manufacturer", BAGS, "9", "", "2041-06-30", made_ms),
        events.commissioning("manufacturer", [NEW], "L1", "2041-06-30", made_ms),
    )
    await hold(market, kind, held)
    amounts = [{"epcClass": names.link(BAGS), "quantity": int(bags)}] if bags else []
    given = events.dispensing(B, packs, at_ms) | {"quantityList": amounts}
    assert await send(market.b, given, **{"Medlock-Patient": "Ann"}) == 202
    await market.a.captured(shipping | {"epcList": [names.link(NEW)]})
    await market.retried()
    await market.b.captured(
        events.receiving(B, [NEW], made_ms + 2) | {"quantityList": shipping["quantityList"]}
    )
    await market.pass_grace_period()
    assert sum(map(sum, await stock(market.b))) == 8 - len(packs) - int(bags or 0)
    (attempt,) = (await read(market.b, "supply/alerts"))["attempts"]
    assert (attempt["kind"], attempt["things"]) == ("rejected.held", [held])


async def waiting(market: Market) -> list[str]:
    async def tried() -> Any:
        found = (await read(market.b, "supply/waiting"))["items"]
        return all(each["code"] != "capture.queued" for each in found) and [found]

    return [each["goods"] for each in (await async_until(tried))[0]]


@pytest.mark.parametrize("is_hidden", [False, True])
@pytest.mark.parametrize("arrivals", ["pack bags", "bags pack", "bags"])
@pytest.mark.parametrize("own", [[ONE], []])
async def test_a_report_holds_its_other_goods_when_they_arrive(
    market: Market, own: list[str], arrivals: str, *, is_hidden: bool
) -> None:
    at_ms = int(market.harness.clock.now_s * 1_000) - 60 * MINUTE_MS
    if is_hidden:
        await market.share(await market.hide(), B)
    else:
        await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", [*PACKS, NEW], "L1", "2041-06-30", at_ms),
        events.making("manufacturer", BAGS, "9", "", "2041-06-30", at_ms),
        events.shipping("manufacturer", PACKS, B, at_ms + 1),
    )
    await market.b.captured(events.receiving(B, PACKS, at_ms + 2))
    report = finding(NEW, "damaged", at_ms + 5) | {
        "epcList": [names.link(it) for it in (*own, NEW)],
        "quantityList": [{"epcClass": names.link(BAGS), "quantity": 2}],
    }
    for _ in range(2):
        assert await send(market.b, report) == (201 if own else 202)
        assert len(await waiting(market)) == 1
    assert await stock(market.b) == [(2 - len(own), len(own))]
    for each in arrivals.split():
        shipping = events.shipping("manufacturer", [NEW], B, at_ms + 3)
        if each == "bags":
            shipping = events.shipping_of_amount("manufacturer", BAGS, "5", "", B, at_ms + 3)
        listed = {it: shipping[it] for it in ("epcList", "quantityList") if it in shipping}
        await market.a.captured(shipping)
        await market.b.captured(events.receiving(B, [], at_ms + 4) | listed)
        await waiting(market)
        await market.retried()
    assert len(await waiting(market)) == (arrivals == "bags")
    await market.pass_grace_period()
    assert await stock(market.b) == [(5 - len(own), 2 + len(own) + ("pack" in arrivals))]
    assert (await waiting(market), (await read(market.b, "supply/alerts"))["attempts"]) == ([], [])


def report_of(packs: list[str], at_ms: int) -> dict[str, Any]:
    return finding(packs[0], "damaged", at_ms) | {"epcList": [names.link(it) for it in packs]}


@pytest.mark.parametrize("own", [[ONE], []])
@pytest.mark.parametrize("is_behind", [False, True])
async def test_a_waiting_report_holds_whichever_item_arrives(
    market: Market, own: list[str], *, is_behind: bool
) -> None:
    at_ms, lost = await deliver(market), names.pack(PRODUCT, "S10")
    await market.a.captured(
        events.commissioning("manufacturer", [lost, NEW], "L1", "2041-06-30", at_ms)
    )
    if is_behind:
        assert await send(market.b, report_of([lost], at_ms + 2)) == 202
    await send(market.b, report_of([*own, lost, NEW], at_ms + 3))
    await waiting(market)
    await market.retried()
    await market.a.captured(events.shipping("manufacturer", [NEW], B, at_ms + 1))
    await market.retried()
    assert market.item(NEW).holds


@pytest.mark.parametrize("shape", ["with a quantity", "receipt", "document"])
async def test_any_waiting_report_notices_each_of_its_goods(market: Market, shape: str) -> None:
    at_ms, lost = await deliver(market), names.pack(PRODUCT, "S10")
    await market.a.captured(
        events.commissioning("manufacturer", [lost, NEW], "L1", "2041-06-30", at_ms)
    )
    report, amounts = (
        report_of([lost, NEW], at_ms + 3),
        {"epcClass": names.link(BAGS), "quantity": 2},
    )
    sent = {
        "with a quantity": [report | {"quantityList": [amounts]}],
        "receipt": [report | {"bizStep": "receiving"}],
        "document": [events.receiving(B, [lost], at_ms + 2), report],
    }[shape]
    await market.b.post("/capture", document(*sent))
    await waiting(market)
    await market.retried()
    await market.a.captured(events.shipping("manufacturer", [NEW], B, at_ms + 1))
    await market.retried()
    assert market.item(NEW).holds


async def test_skipped_items_count_toward_the_limit_for_waiting_events(market: Market) -> None:
    at_ms = await deliver(market) + 65 * MINUTE_MS  # The scanner's clock is fast.
    queue = market.b.hospital.gateway.supply.captures.waiting
    queue.budget.total = queue.reserve.total = 2 * BATCH_BYTES_MIN
    reports = [report_of([ONE, names.pack(PRODUCT, it)], at_ms) for it in "XYZ"]
    assert [await send(market.b, it) for it in reports] == [201, 201, "epcis.waiting_full"]
    found = (await read(market.b, "supply/waiting"))["items"]
    assert [each["event_time_ms"] for each in found] == [at_ms, at_ms]


@pytest.mark.parametrize(
    ("step", "minutes", "is_usable"),
    [
        ("inspecting", 1, True),
        ("inspecting", -1, False),
        ("storing", 9, False),
        ("storing", 11, True),
    ],
)
async def test_a_late_report_yields_to_a_later_release(
    market: Market, step: str, minutes: int, *, is_usable: bool
) -> None:
    at_ms = await deliver(market)
    release = finding(ONE, "conformant", at_ms + minutes * MINUTE_MS) | {"bizStep": step}
    await market.b.captured(release)
    await market.b.captured(finding(ONE, "damaged", at_ms))
    assert await stock(market.b) == [(2, 0) if is_usable else (1, 1)]
    kinds = [each["kind"] for each in (await read(market.b, "supply/alerts"))["alerts"]]
    assert ("shipment.corrected" in kinds) == is_usable


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)])
@pytest.mark.parametrize("step", ["destroying", "decommissioning"])
async def test_the_rest_of_a_shared_vial_leaves_the_stock_once(
    market: Market, step: str, order: tuple[int, ...]
) -> None:
    at_ms, used = await deliver(market), [names.link(ONE)]
    ending = events.dispensing(B, [ONE], at_ms + 2) | {"bizStep": step}
    history = [
        (mixing(at_ms, inputEPCList=used, outputEPCList=[BAG]), {}),
        (events.dispensing(B, [], at_ms + 1) | {"epcList": [BAG]}, {"Medlock-Patient": "Ann"}),
        (ending, {}),
    ]
    for event, headers in (history[it] for it in order):
        assert await send(market.b, event, **headers) in {201, 202}
    await market.retried()
    assert (await waiting(market), await stock(market.b)) == ([], [(1, 0)])
    again = mixing(at_ms + 3, inputEPCList=used, outputEPCList=[f"{BAG}0"])
    assert await send(market.b, again, **{"Medlock-Final": "true"}) == "supply.final"
    rows = await market.patients(await market.recall(ONE), ["Ann"])
    assert [it["patient"] for it in rows] == ["Ann"]


PARTLY = {"action": "OBSERVE", "disposition": "partially_dispensed"}


@pytest.mark.parametrize(
    ("later", "minutes", "result"),
    [
        ("dose", 1, 201),
        ("dose dose", 1, 201),
        ("dispensing return", 1, 201),
        ("dose damage", 11, 201),
        ("damage", 11, 201),
        ("damage", 9, 202),
    ],
)
async def test_a_late_dose_from_a_shared_vial_does_not_wait(
    market: Market, later: str, minutes: int, result: int
) -> None:
    at_ms = await deliver(market)
    for number, each in enumerate(later.split(), 1):
        then_ms = at_ms + number * minutes * MINUTE_MS
        event = {
            "dose": events.dispensing(B, [ONE], then_ms) | PARTLY,
            "dispensing": events.dispensing(B, [ONE], then_ms),
            "return": events.receiving(B, [ONE], then_ms) | {"disposition": "returned"},
            "damage": finding(ONE, "damaged", then_ms),
        }[each]
        headers = {"Medlock-Patient": "Bob"} if each in {"dose", "dispensing"} else {}
        assert await send(market.b, event, **headers) == 201
    dose = events.dispensing(B, [ONE], at_ms) | PARTLY
    assert await send(market.b, dose, **{"Medlock-Patient": "Ann"}) == result
    assert await stock(market.b) == [(1, 1) if "damage" in later else (2, 0)]
    assert "Ann" in [
        it["patient"] for it in await market.patients(await market.recall(LOT), ["Ann"])
    ]
    await market.pass_grace_period()
    assert (await read(market.b, "supply/alerts"))["attempts"] == []
