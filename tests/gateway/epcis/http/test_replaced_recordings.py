"""A dose that had to wait counts once, whatever has changed by the time that it is accepted."""

from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.identity import OrganizationRekey
from testnet.goods import names
from tests.gateway.epcis.epcis_client import EpcisClient, document
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, Market, attempts, read
from tests.gateway.epcis.http.stories import WRONG, event

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

LOT, ID = names.lot(PRODUCT, "L1"), {"eventID": "urn:example:dose"}


async def rotate(market: Market, member: EpcisClient) -> None:
    new = await member.hospital.gateway.service_keys.prepare_organization_key(bytes(16))
    await market.harness.submit(member.hospital.staff["administrator"], OrganizationRekey(new, 0))
    await market.settled()


async def make(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(event("M commissioning #ab 10", PRODUCT, AT_MS))


async def ship(market: Market) -> None:
    await market.a.captured(event("M shipping #ab 10 >H", PRODUCT, AT_MS + 1))
    await market.retried()


async def give(
    market: Market, goods: str, visibility: str, patient: str = "Ann", **more: Any
) -> int:
    dose = event(f"H dispensing {goods}", PRODUCT, AT_MS + 2) | ID | more
    headers = {"Medlock-Patient": patient, "Medlock-Visibility": visibility}
    return (await market.b.post("/events", document(dose), headers=headers)).status


async def listed(market: Market) -> list[tuple[str, list[str]]]:
    rows = await market.patients(recall := await market.recall(LOT), ["Ann", "Bob"])
    await market.lift(recall)
    return sorted((it["patient"], it["dispensing"]["cautions"]) for it in rows)


async def is_approved(market: Market, serial: str) -> bool:
    code = names.link(names.pack(PRODUCT, serial))
    return not (await read(market.b, "/v1/supply/verdict", code=code))["findings"]


@pytest.mark.parametrize("visibility", ["consortium", "parties"])
@pytest.mark.parametrize("goods", ["#a", "3"])
@pytest.mark.parametrize("member", ["a", "b"])
@pytest.mark.parametrize("steps", ["rotate ship", "rotate resend ship", "ship rotate", "rotate"])
async def test_a_new_key_neither_doubles_a_dose_nor_prevents_its_reversal(
    market: Market, visibility: str, goods: str, member: str, steps: str
) -> None:
    await make(market)
    assert await give(market, goods, visibility) == 202
    for step in steps.split():
        if step == "rotate":
            await rotate(market, getattr(market, member))
        elif step == "resend":
            # As after a restore, the gateway plans the event anew.
            assert await give(market, goods, visibility) == 202
        else:
            await ship(market)
    assert await listed(market) == [("Ann", [] if "ship" in steps else ["refused"])]
    await market.settled()
    found = (await market.b.get(f"/events/{ID['eventID']}")).document
    assert len(found["epcisBody"]["queryResults"]["resultsBody"]["eventList"]) == 1
    assert await give(market, goods, visibility, **WRONG) == 201
    if "ship" not in steps:
        await ship(market)
    assert await listed(market) == []
    assert await is_approved(market, "a")
    assert await give(market, goods, visibility, "Bob", eventID="urn:example:other") == 201
    assert await attempts(market) == []


@pytest.mark.parametrize(("wrong", "right"), [("#a", "#b"), ("30", "3")])
async def test_a_waiting_dose_is_corrected_by_a_declaration_and_a_new_id(
    market: Market, wrong: str, right: str
) -> None:
    await make(market)
    assert await give(market, wrong, "consortium") == 202
    assert await give(market, wrong, "consortium", **WRONG) == 201
    assert await give(market, right, "consortium", eventID="urn:example:other") == 202
    await ship(market)
    assert await listed(market) == [("Ann", [])]
    assert await is_approved(market, "a")
