"""A recall's routes say when the supply view may lack some of its patients."""

from testnet.goods import names
from tests.gateway.epcis.epcis_client import encoded
from tests.gateway.epcis.http.market import PACK, PRODUCT, Market, read
from tests.gateway.epcis.http.recorded_goods import recall_a_dose

LOT = names.lot(PRODUCT, "L1")


async def gaps_of(market: Market, recall: str) -> list[list[str]]:
    url = market.b.hospital.runner.url
    answers = [await read(market.b, recall + route) for route in ("", "/dispensings", "/records")]
    answers.append((await market.b.post(f"{url}{recall}/patients", {"patients": ["ann"]})).document)
    return [answer["gaps"] for answer in answers]


async def test_a_view_that_is_behind_lists_what_it_has(market: Market) -> None:
    recall = await recall_a_dose(market)
    assert await gaps_of(market, recall) == [[]] * 4
    outcomes = f"/v1/lots/{encoded(LOT)}/outcomes"
    assert (await read(market.b, outcomes))["current"]
    market.harness.solo.is_view_stuck = True
    later = await market.recall(PACK)
    assert await gaps_of(market, recall) == [["behind"]] * 4
    assert not (await read(market.b, outcomes))["current"]
    assert len((await read(market.b, f"{recall}/dispensings"))["items"]) == 1
    reply = await market.b.get(f"{market.b.hospital.runner.url}/v1/recalls/{later}/dispensings")
    assert (reply.status, reply.document["code"]) == (503, "supply.view_unavailable")


async def test_only_the_list_of_recalls_is_answered_without_a_view(market: Market) -> None:
    recall = await recall_a_dose(market)
    market.harness.solo.is_view_unavailable = True
    assert len((await read(market.b, "/v1/recalls"))["items"]) == 1
    for route in ("", "/dispensings", "/records"):
        reply = await market.b.get(market.b.hospital.runner.url + recall + route)
        assert (reply.status, reply.document["code"]) == (503, "supply.view_unavailable")
