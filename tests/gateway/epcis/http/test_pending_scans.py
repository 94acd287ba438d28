"""A scan gives the same answer while events are pending as after they have taken effect."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.types import MINUTE_MS
from client.wallets.wallet import card, new_wallet
from gateway.epcis.service.supply import EpcisSettings
from ledger.ids import device_of
from ledger.schema.goods import ProductRegister
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market
from tests.support.waiting import async_until

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

MAKER, MADE_MS, LOGGER = "manufacturer", AT_MS - 600 * MINUTE_MS, names.asset(1)
PACKS = {it: names.pack(PRODUCT, it) for it in ("kit", "one", "two", "loose")}
SCANNED = PACKS | {"bags": names.lot(PRODUCT, "L2")}
GOODS = SCANNED | {
    "case": names.sscc(1, B),
    "tote": names.sscc(2, B),
    "lot": names.lot(PRODUCT, "L1"),
    "product": f"01/{PRODUCT}",
}
LATE = names.pack(PRODUCT, "late")
FIELDS = {
    "damaged": {"bizStep": "inspecting", "disposition": "damaged"},
    "administering": {"bizStep": "https://hospital.example/administering"},
    "counted": {"bizStep": "stock_taking", "disposition": "completeness_verified"},
    "lost": {"bizStep": "decommissioning", "disposition": "unknown"},
    "dispensing": {"disposition": "dispensed"},
}


def event(text: str, at_ms: int) -> dict[str, Any]:
    """Returns the event for a step and its goods. A number is a quantity of bags."""
    step, *words = text.split()
    items = [GOODS[it] for it in words if it in {*PACKS, "case", "tote"}]
    bags = names.link(GOODS["bags"])
    amounts = [{"epcClass": bags, "quantity": int(it)} for it in words if it.isdigit()]
    amounts += [{"epcClass": names.link(GOODS[it])} for it in {"bags", "lot", "product"} & {*words}]
    if step == "packing":
        return events.packing(B, items[0], items[1:], at_ms) | {"childQuantityList": amounts}
    if step == "unpacking":
        return events.unpacking(B, items[0], at_ms)
    if step.startswith("logged"):
        span_ms = MADE_MS + MINUTE_MS, MADE_MS + 80 * MINUTE_MS
        return events.measuring(B, items[0], LOGGER, (step[6:], step[6:]), span_ms)
    if step == "shipping":
        return events.shipping(B, items, THIRD, at_ms) | {"quantityList": amounts}
    seen = events.receiving(B, items, at_ms) | {"bizStep": step, "quantityList": amounts}
    if step.startswith("at"):
        reports = [{"type": "Temperature", "value": int(step[2:]), "uom": "CEL"}]
        return seen | {"bizStep": "inspecting", "sensorElementList": [{"sensorReport": reports}]}
    return seen | FIELDS.get(step, {})


def story(text: str, at_ms: int) -> list[dict[str, Any]]:
    return [event(it, at_ms + n * MINUTE_MS) for n, it in enumerate(text.split(",")) if it]


async def deliver(market: Market) -> None:
    """Gives the hospital ten bags, a loose pack, and a kit with two packs and a logger."""
    harness, packs, bags = market.harness, list(PACKS.values()), GOODS["bags"]
    product = ProductRegister(PRODUCT, (2_000, 8_000), 60 * MINUTE_MS, None, False, None, None)
    await harness.submit(harness.a.staff["service"], product)
    wallet = new_wallet("device", B, harness.hospitals.random)
    builder = harness.builder(harness.b.staff["administrator"])
    builder.enroll(card(replace(wallet, principal=device_of(LOGGER, B))))
    await harness.finish(builder)
    await market.a.captured(
        events.commissioning(MAKER, [*packs, LATE], "L1", "2041-06-30", MADE_MS),
        events.making(MAKER, bags, "10", "", "2041-06-30", MADE_MS),
        events.shipping(MAKER, packs, B, MADE_MS + 1),
        events.shipping_of_amount(MAKER, bags, "10", "", B, MADE_MS + 1),
    )
    await market.b.captured(
        event("receiving kit one two loose 10", MADE_MS + 2),
        event("packing kit one two", MADE_MS + 3),
        events.attaching(B, GOODS["kit"], LOGGER, MADE_MS + 4),
    )


async def read(market: Market, path: str) -> Any:
    return (await market.b.get(f"{market.b.hospital.runner.url}/v1/supply/{path}")).document


async def refused(market: Market) -> str:
    found = {name: await read(market, f"verdict?code={it}") for name, it in SCANNED.items()}
    return " ".join(name for name, it in found.items() if not it["dispensable"])


async def post(market: Market, sent: list[dict[str, Any]]) -> None:
    is_dose = any(it["bizStep"].endswith(("dispensing", "administering", "selling")) for it in sent)
    headers = {"Medlock-Patient": "Ann"} if is_dose else {}
    assert (await market.b.post("/capture", document(*sent), headers=headers)).status == 202


async def tried(market: Market) -> None:
    async def is_done() -> bool:
        return all(
            it["code"] != "capture.queued" for it in (await read(market, "waiting"))["items"]
        )

    await async_until(is_done)


async def scans(market: Market, pending: list[dict[str, Any]]) -> dict[str, str]:
    """Returns the refused goods while the events are queued, waiting and captured."""
    market.harness.b.solo.is_ready = False
    sent = [events.receiving(B, [LATE], MADE_MS + 5), *pending]
    for _ in range(2):  # An event that is sent twice counts once.
        await post(market, sent)
    found = {"queued": await refused(market)}
    market.harness.b.solo.is_ready = True
    await tried(market)
    found["waiting"] = await refused(market)
    await market.a.captured(events.shipping(MAKER, [LATE], B, MADE_MS + 1))
    await market.retried()
    assert (await read(market, "waiting"))["items"] == []
    found["captured"] = await refused(market)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("captured", "pending", "expected"),
    [
        ("", "damaged one", "kit one"),
        ("", "damaged kit", "kit one two"),
        ("", "damaged loose", "loose"),
        ("", "dispensing one", "one"),
        ("", "packing case loose 10,packing tote case,shipping tote", "loose bags"),
        ("", "packing case loose 10", ""),
        ("", "packing case loose 10,damaged case", "loose bags"),
        ("", "packing case loose 10,packing tote case,at0 tote", "loose bags"),
        ("damaged kit", "packing kit 10", "kit one two bags"),
        ("", "packing kit 10,damaged kit", "kit one two bags"),
        ("packing tote loose,unpacking tote", "packing tote loose 10,at0 tote", "loose bags"),
        ("", "packing kit loose,damaged loose", "kit loose"),
        ("damaged loose", "packing kit loose", "kit loose"),
        ("damaged kit", "packing kit loose", "kit one two loose"),
        ("", "logged25 kit", "kit one two"),
        ("", "logged25 one", "kit one two"),
        ("", "logged5 kit,at5 loose 10", ""),
        ("unpacking kit", "logged25 kit", "kit one two"),
        ("", "at0 one 10", "kit one bags"),
        ("", "dispensing 4,dispensing 5", ""),
        ("", "dispensing 4,dispensing 6", "bags"),
        ("", "damaged 3,shipping 7", "bags"),
        ("", "damaged 4,destroying 4,dispensing 1", ""),
        ("", "destroying 10", "bags"),
        ("damaged 4", "destroying 4", ""),
        ("dispensing 6", "administering 9", ""),
        ("", "dispensing 6,administering 6", ""),
        ("dispensing 6", "administering 10", "bags"),
        ("", "counted 3,dispensing 3", "bags"),
        ("", "dispensing 3,counted 3", ""),
        ("packing case 6", "dispensing 9", ""),
        ("packing case 6,damaged 1", "dispensing 3", "bags"),
        ("packing case 6", "shipping 4", ""),
        ("packing case 6", "shipping case 4", "bags"),
        ("packing case 6,damaged case", "dispensing 4", "bags"),
        ("", "packing kit 6,damaged 10", "kit bags"),
        ("", "packing kit 6,damaged 3", ""),
        ("", "packing case 6,at0 6", "bags"),
        ("", "packing case 6,damaged 6", "bags"),
        ("", "packing case 6,at0 3", ""),
        ("packing kit 6", "damaged 3", ""),
        ("packing kit 6", "damaged 4", "bags"),
        ("packing kit 6", "damaged 10", "kit bags"),
        ("", "destroying lot", "kit one two loose"),
        ("", "retail_selling 6,administering 4", "bags"),
        ("damaged 6", "lost 4", "bags"),
        ("packing kit 6", "damaged bags", "kit bags"),
        ("", "damaged lot", "kit one two loose"),
        ("", "damaged product", "kit one two loose bags"),
    ],
)
async def test_a_scan_anticipates_pending_events(
    market: Market, captured: str, pending: str, expected: str
) -> None:
    await deliver(market)
    for each in story(captured, AT_MS - 90 * MINUTE_MS):
        await post(market, [each])
        await tried(market)
    found = await scans(market, story(pending, AT_MS - 60 * MINUTE_MS))
    assert found == dict.fromkeys(found, expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("captured", "voided", "expected"),
    [
        ("", "loose 10", "loose bags"),
        ("", "kit 9", "kit one"),
        ("receiving 1", "9", ""),
    ],
)
async def test_a_scan_rejects_a_delivery_whose_refusal_is_pending(
    market: Market, captured: str, voided: str, expected: str
) -> None:
    harness, packs, bags = market.harness, list(PACKS.values()), GOODS["bags"]
    product = ProductRegister(PRODUCT, None, 0, None, False, None, None)
    await harness.submit(harness.a.staff["service"], product)
    sent = [it for it in packs if it != PACKS["one"]]
    await market.a.captured(
        events.commissioning(MAKER, [*packs, LATE], "L1", "2041-06-30", MADE_MS),
        events.making(MAKER, bags, "10", "", "2041-06-30", MADE_MS),
        events.packing(MAKER, PACKS["kit"], [PACKS["one"]], MADE_MS + 1),
        events.shipping(MAKER, sent, B, MADE_MS + 2),
        events.shipping_of_amount(MAKER, bags, "10", "", B, MADE_MS + 2),
    )
    for each in story(captured, MADE_MS + 3):
        await market.b.captured(each)
    assert await refused(market) == ""
    goods = event(f"void_shipping {voided}", MADE_MS + 6)
    voiding = events.shipping(MAKER, [], B, MADE_MS + 6) | goods
    found = await scans(market, [voiding])
    assert found == dict.fromkeys(found, expected)


@pytest.mark.slow
async def test_too_many_reports_stop_only_the_scans_that_need_them(market: Market) -> None:
    await deliver(market)
    market.harness.b.solo.is_ready = False
    packs = [names.link(names.pack(PRODUCT, f"X{it}")) for it in range(4_000)]
    for step, expected in (("shipping", ""), ("damaged", "kit")):
        for number in range(2):
            await post(market, [event(step, AT_MS - number) | {"epcList": packs[number::2]}])
        assert await refused(market) == expected
    (finding,) = (await read(market, f"verdict?code={PACKS['kit']}"))["findings"]
    assert "too many" in finding["message"]


@pytest.mark.slow
async def test_readings_of_a_tote_concern_only_what_was_inside_at_their_time(
    market: Market,
) -> None:
    await deliver(market)
    await market.b.captured(*story("packing tote loose,unpacking tote", MADE_MS + 5))
    market.harness.b.solo.is_ready = False
    for times in (range(it, it + 1_000) for it in range(AT_MS - 4_000, AT_MS, 1_000)):
        sent = document(*(event("at20 tote", it) for it in times))
        headers = {"GS1-Capture-Error-Behaviour": "proceed"}
        assert (await market.b.post("/capture", sent, headers=headers)).status == 202
    assert await refused(market) == ""
    await post(market, [event("at0 tote", MADE_MS + 6)])
    assert await refused(market) == "loose"


@pytest.mark.slow
async def test_the_items_of_a_queued_job_count_toward_its_callers_memory(market: Market) -> None:
    market.harness.b.solo.is_ready = False
    captures = market.harness.b.gateway.supply.captures
    items = [f"urn:{it}" for it in range(20_000)]
    sent = document(event("shipping", AT_MS) | {"epcList": items})
    headers = {"GS1-Capture-Error-Behaviour": "proceed"}
    assert (await market.b.post("/capture", sent, headers=headers)).status == 202
    assert captures.usage().used > 150 * len(items)
