"""The routes for scans, items, lots and shipments, also while the supply view cannot answer."""

import pytest

from chain.types import DAY_MS
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import encoded
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, B, Market, read
from tests.node.api.helpers import Stream

MAKER = "manufacturer"
LOT, OTHER = names.lot(PRODUCT, "L1"), names.pack(PRODUCT, "OTHER")
CASE, SECOND_CASE = names.sscc(1), names.sscc(2)
LABEL = f"(01){PRODUCT}(21)SERIAL00471(10)L1(17)310630"


async def deliver_one_of_two_cases(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning(MAKER, [PACK, OTHER], "L1", "2031-06-30", AT_MS - 9),
        events.packing(MAKER, CASE, [PACK], AT_MS - 8),
        events.packing(MAKER, SECOND_CASE, [OTHER], AT_MS - 8),
        events.shipping(MAKER, [CASE, SECOND_CASE], B, AT_MS - 7),
    )
    await market.b.captured(events.receiving(B, [CASE], AT_MS - 6))


async def advice(market: Market, code: str) -> tuple[list[str], str]:
    verdict = await read(market.b, "/v1/supply/verdict", code=code)
    assert verdict["dispensable"] == (not verdict["findings"])
    return [finding["code"] for finding in verdict["findings"]], verdict["next_step"]["code"]


async def status(market: Market, path: str) -> int:
    return (await market.b.get(market.b.hospital.runner.url + path)).status


async def test_a_pack_of_a_missing_case_has_not_been_received(market: Market) -> None:
    await deliver_one_of_two_cases(market)
    assert await advice(market, LABEL) == ([], "dispense")
    assert await advice(market, OTHER) == (["not_received"], "receive_first")
    await market.b.captured(events.receiving(B, [SECOND_CASE], AT_MS - 5))
    assert await advice(market, OTHER) == ([], "compare_label")


async def test_a_recalled_pack_is_not_approved(market: Market) -> None:
    await deliver_one_of_two_cases(market)
    await market.recall(LOT)
    assert await advice(market, LABEL) == (["recalled"], "follow_recall")


async def test_a_dropped_separator_gets_a_hint_about_the_scanner(market: Market) -> None:
    await deliver_one_of_two_cases(market)
    for fields in ("10L121SERIAL00471", "10L117310630", "21OTHER10L117310630"):
        assert await advice(market, f"01{PRODUCT}{fields}") == (["unknown"], "check_scanner")


@pytest.mark.parametrize("switch", ["is_view_stuck", "is_view_unavailable"])
async def test_without_a_current_view_nothing_is_approved_but_recalls_show(
    market: Market, switch: str
) -> None:
    await deliver_one_of_two_cases(market)
    setattr(market.harness.solo, switch, True)
    await market.register(names.gtin(10_104))
    for code in (LABEL, LOT, names.pack(PRODUCT, "UNKNOWN")):
        found, _ = await advice(market, code)
        assert "behind" in found
        assert "unknown" not in found
    assert await advice(market, LABEL) == (["behind"], "scan_again")
    recall = await market.recall(LOT)
    assert await advice(market, LABEL) == (["recalled", "behind"], "follow_recall")
    verdict = await read(market.b, "/v1/supply/verdict", code=LABEL)
    assert [reason["recall"] for reason in verdict["reasons"]] == [recall]
    assert not verdict["current"]


async def test_other_answers_say_that_the_view_is_behind(market: Market) -> None:
    await deliver_one_of_two_cases(market)
    item = f"/v1/items/{encoded(PACK)}"
    reports = (item, f"{item}/trace", f"/v1/lots/{encoded(LOT)}/holders")
    lists = ("/v1/shipments", f"{item}/exports", f"/v1/supply/containers?items={encoded(PACK)}")
    unknown = f"/v1/items/{encoded(names.pack(PRODUCT, 'UNKNOWN'))}"
    assert [(await read(market.b, path))["current"] for path in reports] == [True] * 3
    assert [await status(market, path) for path in (*lists, unknown)] == [200, 200, 200, 404]
    market.harness.solo.is_view_stuck = True
    await market.register(names.gtin(10_104))
    assert [(await read(market.b, path))["current"] for path in reports] == [False] * 3
    assert [await status(market, path) for path in (*lists, unknown)] == [503] * 4
    market.harness.solo.is_view_unavailable = True
    assert [await status(market, path) for path in reports] == [503] * 3


async def test_details_holders_and_shipments_agree(market: Market) -> None:
    await deliver_one_of_two_cases(market)
    (shipment,) = (await read(market.b, "/v1/shipments", to=B))["items"]
    entry = shipment["shipment"]
    assert [part["pieces"] for part in (*entry["shipped"], *entry["open"])] == [2, 1]
    assert (entry["items"], entry["received"]) == (1, [5])
    assert entry["due_ms"] == entry["shipped_ms"] + 7 * DAY_MS
    missing, here = await market.item(OTHER), await market.item(PACK)
    assert (missing["custodian"], missing["shipment"]) == (None, shipment)
    assert (here["custodian"], here["containers"], here["status"]) == (B, [CASE], "active")
    lot = await read(market.b, f"/v1/lots/{encoded(LOT)}/holders", limit="1")
    rest = await read(market.b, f"/v1/lots/{encoded(LOT)}/holders", after=lot["next"])
    rows = [(row["outcome"], row["pieces"]) for row in (*lot["holders"], *rest["holders"])]
    assert (lot["lot"]["pieces"], rows) == (2, [("in transit", 1), ("in hand", 1)])
    trace = (await read(market.b, f"/v1/items/{encoded(PACK)}/trace"))["trace"]
    steps = [(step["event"]["step"], step["level"]) for step in trace["legs"][0]["steps"]]
    assert steps == [("commissioning", 0), ("packing", 0), ("shipping", 1), ("receiving", 1)]
    assert (await read(market.b, "/v1/shipments", state="overdue"))["items"] == []
    await market.pass_time(8 * 86_400)
    assert (await read(market.b, "/v1/shipments", state="overdue"))["items"] == [shipment]


async def test_the_event_stream_has_an_alert_for_a_finding(market: Market) -> None:
    await deliver_one_of_two_cases(market)
    resale = events.shipping(THIRD, [PACK], "hospital-a", AT_MS - 5)
    await market.third.capture(resale)
    site = market.b.hospital
    headers = {"Authorization": f"Bearer {await site.token(market.b.who)}"}
    url = f"{site.runner.url}/v1/events?after={market.harness.solo.store.tip().header.height - 1}"
    async with site.session.get(url, headers=headers) as response:
        alert, transaction = await Stream(response).take(2)
    assert (alert.kind, transaction.kind) == ("alert", "transaction")
    found = [alert.document[field] for field in ("kind", "code", "things", "organization")]
    assert found == ["rejected.wrong_party", "supply.not_custodian", [PACK], THIRD]
