"""The route that finds an event's ID and sources by its number."""

from testnet.goods import events, names
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, B, Market, commissioning, read


async def test_only_an_events_own_organization_gets_its_identifiers(market: Market) -> None:
    await market.register(PRODUCT)
    shipping = events.shipping("manufacturer", [PACK], B, AT_MS + 1) | {"eventID": "urn:example:1"}
    await market.a.captured(commissioning(), shipping)
    await market.settled()
    (shipment,) = (await read(market.b, "/v1/shipments"))["items"]
    number = shipment["number"]
    found = await read(market.a, f"/v1/supply/events/{number}/identifiers")
    assert found == {"id": "urn:example:1", "sources": [names.gln("manufacturer")]}
    for client, asked, status in (
        (market.b, number, 404),
        (market.a, number + 1, 404),
        (market.a, 0, 400),
        (market.a, "first", 400),
    ):
        url = f"{client.hospital.runner.url}/v1/supply/events/{asked}/identifiers"
        assert (await client.get(url)).status == status
