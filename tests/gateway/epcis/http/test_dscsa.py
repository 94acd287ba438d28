"""Follows a pack from GS1 US's example file through one consortium and into another."""

import re
from pathlib import Path
from typing import Any, ClassVar

from ledger.schema.goods import PartyRegister
from supply.epcis.document import parse_document
from testnet.goods import names
from tests.gateway.epcis.epcis_client import EpcisClient, encoded, event, problem, served
from tests.gateway.harness import Hospitals

B = "hospital-b"
XML = {"Content-Type": "application/xml"}
INTAKE = XML | {"Medlock-Intake": "true"}
DISTRIBUTOR, CUSTOMER = "0399999999991", "0614141000005"
GTIN = "00300010123455"
PALLET = "urn:epc:id:sscc:030001.41234567890"
SOLD, KEPT = (f"urn:epc:id:sgtin:030001.0012345.{serial}" for serial in (15, 16))


class Sellers(Hospitals):
    """B is the distributor to which the example is addressed."""

    roles: ClassVar[Any] = {B: "wholesaler"}
    prefixes: ClassVar[Any] = {B: ("039999",)}


class Buyers(Hospitals):
    prefixes: ClassVar[Any] = {B: ("0614141",)}


async def take_in(client: EpcisClient, raw: bytes) -> None:
    reply = await client.request("POST", "/capture", data=raw, headers=INTAKE)
    assert reply.status == 202, reply.body
    job = await client.finished(reply.headers["Location"])
    assert job["success"], job


async def look_up(client: EpcisClient, path: str, **query: str) -> Any:
    return (await client.get(f"{client.hospital.runner.url}/v1/{path}", params=query)).document


async def test_a_pack_of_the_example_is_sold_to_another_network(
    epcis: Path, tmp_path: Path
) -> None:
    example = (epcis / "xml/1.2/GS1_US_Pharma_Example_2_2_1_1.xml").read_bytes()
    example = example.replace(b"2025-03-27", b"2035-03-27")
    first, second = tmp_path / "sellers", tmp_path / "buyers"
    for folder in (first, second):
        folder.mkdir()

    async with served(Sellers(), first) as sellers:
        seller = EpcisClient(sellers.b)
        await sellers.submit(sellers.b.staff["service"], PartyRegister(DISTRIBUTOR))
        for _ in range(2):
            await take_in(seller, example)
        assert len(await seller.ids("")) == 8
        await seller.captured(event(1, bizStep="receiving", epcList=[PALLET]))
        sale = event(
            2,
            bizStep="shipping",
            epcList=[SOLD],
            sourceList=[{"type": "owning_party", "source": "urn:epc:id:sgln:039999.999999.0"}],
            destinationList=[
                {"type": "owning_party", "destination": "urn:epc:id:sgln:0614141.00000.0"}
            ],
        )
        await seller.captured(sale)
        assert (await look_up(seller, f"items/{encoded(SOLD)}"))["status"] == "exported"
        assert (await look_up(seller, f"items/{encoded(KEPT)}"))["status"] == "active"
        file = (await seller.get(f"/shipments/{encoded(sale['eventID'])}")).body
        suppliers = (await seller.ids("EQ_bizStep=shipping"))[0]
        assert (await seller.get(f"/shipments/{encoded(suppliers)}")).status == 404

    assert set(re.findall(r"urn:epc:id:(?:sgtin|sscc)[^<]*", file.decode())) == {SOLD}
    assert [each.biz_step for each in parse_document(file).events] == ["commissioning", "shipping"]

    async with served(Buyers(), second) as buyers:
        buyer = EpcisClient(buyers.b)
        await buyers.submit(buyers.b.staff["service"], PartyRegister(CUSTOMER))
        refused = problem(await buyer.request("POST", "/capture", data=example, headers=INTAKE))
        assert refused["code"] == "intake.not_for_you"
        line = example[: example.rindex(b"<ObjectEvent>")].count(b"\n") + 1
        assert refused["field"] == f"events[7] (line {line}, element ObjectEvent).destinationList"
        reply = await buyer.request("POST", "/capture", data=file, headers=XML)
        (error,) = (await buyer.finished(reply.headers["Location"]))["errors"]
        assert (error["code"], error["eventIndex"]) == ("supply.unknown_product", 0)
        assert re.match(r"events\[0\] \(line \d+, element ObjectEvent\)", error["field"])
        await take_in(buyer, file)
        await buyer.captured(event(3, bizStep="receiving", epcList=[SOLD]))
        verdict = await look_up(buyer, "supply/verdict", code=names.pack(GTIN, "15"))
        assert (verdict["dispensable"], verdict["vouched_by"]) == (True, [B])
        product = (await look_up(buyer, f"products/{GTIN}"))["product"]
        assert (product["name"], product["code"]) == ("Epcistra 100mg PILL", "0001-0123-45")
        assert (await look_up(buyer, f"items/{encoded(SOLD)}"))["lot"] == names.lot(GTIN, "A123")
