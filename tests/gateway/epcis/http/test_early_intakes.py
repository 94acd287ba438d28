"""An intake that brings back goods waits for their sale to the outside company."""

from itertools import permutations
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.supply_fields import Amount
from ledger.supply.queries import items
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient
from tests.gateway.epcis.http.market import PRODUCT, THIRD, B, Market
from tests.support import outsiders
from tests.support.outsiders import AT_MS, FOREIGN, SUPPLIER
from tests.support.waiting import async_until

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

INTAKE = {"Medlock-Intake": "true"}


async def send(client: EpcisClient, listed: list[Any], headers: dict[str, str]) -> Any:
    """Starts a job, and returns it once it has finished or is waiting."""
    reply = await client.post("/capture", outsiders.supplier_file(*listed), headers=headers)
    assert reply.status == 202, reply.body

    async def tried() -> Any:
        job = (await client.get(reply.headers["Location"])).document
        return job if job.get("waiting") or not job["running"] else None

    return await async_until(tried)


async def stock(market: Market, product: str, lot: str, *, has_serials: bool) -> tuple[Any, Any]:
    """Gives the wholesaler one unit. Returns its commissioning, and the fields that name it."""
    pack = names.pack(product, lot)
    amount = [{"epcClass": names.link(names.lot(product, lot)), "quantity": 1}]
    goods: Any = {} if has_serials else {"quantityList": amount}
    goods["epcList"] = [names.link(pack)] if has_serials else []
    made = events.commissioning("manufacturer", [], lot, "2031-06-30", AT_MS) | goods
    if product == FOREIGN:
        assert (await send(market.third, [made], INTAKE))["success"]
    else:
        await market.a.captured(made, events.shipping("manufacturer", [], THIRD, AT_MS + 1) | goods)
        await market.third.captured(events.receiving(THIRD, [], AT_MS + 2) | goods)
    return made | {"eventID": f"urn:supplier:{lot}"}, goods


async def complaints(client: EpcisClient) -> list[str]:
    page = (await client.get(client.hospital.runner.url + "/v1/supply/alerts")).document
    kinds = [each["kind"] for each in page["attempts"] + page["alerts"]]
    return [each for each in kinds if each not in {"export.taken_in", "stock.low"}]


@pytest.mark.parametrize(
    ("product", "form"),
    [(PRODUCT, "pack"), (PRODUCT, "amount"), (PRODUCT, "case"), (FOREIGN, "pack")],
)
@pytest.mark.parametrize(("buyer", "has_source"), [(B, True), (THIRD, True), (THIRD, False)])
async def test_a_sale_its_intake_and_the_receipt_may_arrive_in_any_order(
    market: Market, buyer: str, has_source: bool, product: str, form: str
) -> None:
    await market.register(PRODUCT)
    has_serials = form != "amount"
    client = market.b if buyer == B else market.third
    for number, order in enumerate(permutations(range(3))):
        made, goods = await stock(market, product, f"L{number}", has_serials=has_serials)
        history = [made]
        if form == "case":
            case, packs = f"urn:case:{number}", [names.pack(product, f"L{number}")]
            packing = events.packing(THIRD, names.sscc(1), packs, AT_MS + 3) | {"parentID": case}
            await market.third.captured(packing)
            history.append(packing | {"eventID": f"{case}:packed"})
            goods = {"epcList": [case]}
        back = goods | outsiders.party("source", SUPPLIER)
        story: Any = (
            (market.third, [outsiders.sale(THIRD, []) | goods], {}),
            (client, [*history, events.shipping(buyer, [], buyer, AT_MS + 6) | back], INTAKE),
            (
                client,
                [events.receiving(buyer, [], AT_MS + 7) | (back if has_source else goods)],
                {},
            ),
        )
        for step in order:
            await send(*story[step])
        await market.retried()
        for each in (market.b, market.third):
            jobs = (await each.get("/capture")).document
            assert [it["errors"] for it in jobs if it["running"] or it["errors"]] == [], order
        lot = names.lot(product, f"L{number}")
        page = items.holders(market.harness.solo.store.state, lot, limit=9)
        found = [(at, it.pieces, it.amount) for at, it in page if it.status == "active"]
        assert found == [(buyer, 1, None) if has_serials else (buyer, 0, Amount(1, 0, ""))], order
    assert await complaints(client) == []


@pytest.mark.parametrize(
    ("product", "complaint"), [(PRODUCT, "rejected.counterfeit"), (FOREIGN, "intake.contested")]
)
async def test_a_copy_is_caught_if_no_sale_arrives(
    market: Market, product: str, complaint: str
) -> None:
    await market.register(PRODUCT)
    made, _ = await stock(market, product, "L", has_serials=True)
    job = await send(market.b, [made], INTAKE)
    assert [each["code"] for each in job["waiting"]] == ["supply.not_sold"]
    assert await complaints(market.third) == []
    await market.pass_grace_period()
    assert await complaints(market.third) == [complaint]
    assert market.item(names.pack(product, "L")).custodian == THIRD
