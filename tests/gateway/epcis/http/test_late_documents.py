"""Tests of `rollback` documents that wait for each other."""

from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from gateway.epcis.service.supply import EpcisSettings
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, B, Market
from tests.gateway.http.harness import hospital

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

LOT = names.lot(PRODUCT, "L1")
PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(5)]
START_MS = AT_MS - 9_000_000
MEMBERS = {"M": "manufacturer", "m": "manufacturer", "W": THIRD, "H": B, "h": B}
"""A lowercase letter is a second system of the same member. X is not a member."""
GOODS = dict(zip("abcde", PACKS, strict=True)) | {"t": names.sscc(1)}
FOR_WARD = {"Medlock-No-Patient": "true"}
SWAP = "W gets a, W ships a H, H gets a, H gets b, H ships b W, W gets b"
RING = "M ships c W, W gets c, W ships a H, H gets a, H ships b M, M gets b"


def event(line: str, at_ms: int) -> dict[str, Any]:
    """Reads `W ships a H` or `H gets a`. A number is an amount, whose receipt may name a sender.
    `M makes d` commissions a pack, `M packs d` puts it into the tote `t`, and `H gives b` dispenses
    one. `H returns b` takes it back from a ward."""
    who, verb, goods, *others = (MEMBERS.get(each, each) for each in line.split())
    packs = [GOODS[goods]] if goods in GOODS else []
    found = events.receiving(who, packs, at_ms)
    if others == ["X"]:
        found = events.shipping(who, packs, who, at_ms)
        found["destinationList"][0]["destination"] = "https://id.gs1.org/417/4012345000009"
    elif verb == "ships":
        found = events.shipping(who, packs, others[0], at_ms)
    elif verb == "makes":
        found = events.commissioning(who, packs, "L1", "2031-06-30", at_ms)
    elif verb == "packs":
        found = events.packing(who, GOODS["t"], packs, at_ms)
    elif verb == "returns":
        found["disposition"] = "returned"
    elif verb == "gives":
        found = events.dispensing(who, packs, at_ms)
    elif others:
        source = f"https://id.gs1.org/417/{names.gln(others[0])}"
        found["sourceList"] = [{"type": "possessing_party", "source": source}]
    if not packs:
        amount = {"epcClass": names.link(LOT), "quantity": int(goods)}
        found["childQuantityList" if verb == "packs" else "quantityList"] = [amount]
    return found


def client(market: Market, who: str) -> EpcisClient:
    return {"M": market.a, "W": market.third, "H": market.b}[who.upper()]


async def supply(market: Market) -> None:
    """Gives W the pack a, and H the pack b. M keeps the pack c and an amount."""
    await market.register(PRODUCT)
    await market.a.captured(
        events.commissioning("manufacturer", PACKS[:3], "L1", "2031-06-30", START_MS),
        events.making("manufacturer", LOT, "9", "", "2031-06-30", START_MS),
        event("M ships a W", START_MS + 1),
        event("M ships b H", START_MS + 2),
    )
    await market.pass_time(1)


async def send(market: Market, story: str, senders: str, behaviour: str = "rollback") -> None:
    """Each of `senders` sends its lines of `story` as one document."""
    for who in senders:
        lines = enumerate(story.split(", "), 1)
        own = [event(it, START_MS + at * 900_000) for at, it in lines if it[0] == who]
        headers = FOR_WARD if any(it["bizStep"] == "dispensing" for it in own) else {}
        await client(market, who).capture(*own, behaviour=behaviour, **headers)
        await market.retried()


async def published(market: Market) -> list[str]:
    alerts = await market.b.get(f"{market.b.hospital.runner.url}/v1/supply/alerts")
    return [each["code"] for each in alerts.document["attempts"]]


async def results(market: Market, senders: str) -> list[tuple[str, int]]:
    """Returns the state of each sender's latest job, and how many events it has captured."""
    found = []
    for who in senders:
        jobs = (await client(market, who).get("/capture")).document
        job = jobs[sum(it.upper() == who.upper() for it in senders.partition(who)[2])]
        state = "waiting" if job["running"] else "done" if job["success"] else "failed"
        found.append((state, job["eventsCaptured"]))
    return found


@pytest.mark.parametrize(
    ("story", "senders"),
    [
        (story, "".join(order))
        for story in (
            SWAP,
            RING,
            "W ships a H, H ships b W, H gets a, W gets b",
            "W ships a H, H gets a, H ships a W, W gets a, W ships a H, H gets a",
            "M ships c W, W gets c, W ships c H, H gets c, H ships c M, M gets c",
            "M ships 5 W, W gets 5 M, W ships 2 M, M gets 2 W",
            "W ships a M, M gets a, M ships 5 W, W gets 5",
            "W ships a H, H ships b W, H ships a M, W ships b M",
            "W ships a M, M ships c W, M packs a, W gets c",
            "M ships 5 W, W ships a M, W ships 2 H, M packs a",
            "M makes d, m makes e, M ships e W, m ships d H",
            "M makes d, m packs d, M ships t W",
            "M makes d, m makes e, M packs e, m ships t W, m ships d H",
            "H ships b W, W ships b H, H ships b M",
            "M makes d, m ships d W, W gets d, W ships a M, M gets a",
        )
        for order in permutations(sorted({it[0] for it in story.split(", ")}))
    ],
)
async def test_documents_that_wait_for_each_other_are_captured(
    market: Market, story: str, senders: str
) -> None:
    await supply(market)
    for who in senders:
        await send(market, story, who)
        await market.pass_time(10_000)
    assert await results(market, senders) == [("waiting", 0)] * len(senders)
    for _ in range(6):
        await market.pass_time(10_000)
    sizes = [sum(it[0] == who for it in story.split(", ")) for who in senders]
    assert await results(market, senders) == [("done", each) for each in sizes]
    assert await published(market) == []


@pytest.mark.parametrize("goods", ["c", "2"])
async def test_documents_can_wait_for_each_other_through_a_container(
    market: Market, goods: str
) -> None:
    await supply(market)
    packing = event(f"M packs {goods}", START_MS + 3)
    await market.a.captured(packing, event("M ships t H", START_MS + 4))
    await market.b.capture(event("H gives t", START_MS + 5), **FOR_WARD)
    await market.pass_time(10)
    for who in "Hh":
        await send(market, f"H gets b, h gives b, h returns t, H gives {goods}", who)
        await market.pass_time(10)
    assert await results(market, "Hh") == [("waiting", 0)] * 2
    await market.pass_time(50_000)
    assert await results(market, "Hh") == [("done", 2)] * 2


async def test_resending_completes_a_document_whose_partner_came_too_late(market: Market) -> None:
    story = "W ships a H, H ships b W, W ships b H, H ships b M, H ships a W, W ships a M"
    await supply(market)
    await send(market, story, "W")
    for _ in range(2):
        await market.pass_time(50_000)
    await send(market, story, "H")
    await market.pass_time(10)
    await send(market, story, "W")
    await market.pass_time(50_000)
    assert await results(market, "WH") == [("done", 3), ("done", 3)]


async def test_divided_document_survives_a_restart(market: Market, tmp_path: Path) -> None:
    story, harness = "H ships b W, W gets b, W ships a H, H gets a", market.harness
    await supply(market)
    await send(market, story, "H")
    await market.pass_time(50_000)
    assert await results(market, "H") == [("waiting", 1)]
    await harness.b.stop()
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        await send(market, story, "H")
        assert await results(market, "H") == [("waiting", 1)]
        await send(market, story, "W")
        assert await results(market, "HW") == [("done", 2), ("done", 2)]
        assert len((await market.b.get("/capture")).document) == 1
        await market.settled()
        assert len(await market.b.ids("EQ_bizStep=shipping")) == 4
        assert await published(market) == []


@pytest.mark.parametrize(
    ("story", "captured", "attempts"),
    [
        ("H gets b, H gets a", 0, ["supply.not_receiver"]),
        ("H gets b, H gets a, H ships b W", 0, ["supply.not_receiver"]),
        ("H ships b W, H ships b M", 1, []),
        ("H ships b W, H ships c W", 1, ["supply.not_custodian"]),
        ("H ships c W, H ships b W", 0, ["supply.not_custodian"]),
        ("H ships b X, H gets a", 0, ["supply.not_receiver"]),
        ("H gets b, h gets c, H gets a", 0, ["supply.not_receiver"]),
        ("H gets b, h gets a, H gets a", 0, ["supply.not_receiver"] * 2),
        ("H gets b, h gives b, H gets a", 0, ["supply.not_receiver"]),
        ("H gets b, h gives b, h gives 3, H ships 9 W", 0, ["supply.not_enough"]),
        ("H gets b, H gets a, h ships b W", 0, ["supply.not_receiver"]),
        ("H ships b W, H gets a, H gets c", 1, ["supply.not_receiver"]),
    ],
)
async def test_wrong_document_is_divided_only_if_it_holds_back_a_shipping(
    market: Market, story: str, captured: int, attempts: list[str]
) -> None:
    await supply(market)
    senders = "".join(sorted({it[0] for it in story.split(", ")}))
    for who in senders:
        await send(market, story, who)
        await market.pass_time(1)
    for _ in range(2):
        await market.pass_time(50_000)
    assert (await results(market, senders))[0] == ("failed", captured)
    assert await published(market) == attempts


async def test_divided_document_withdraws_a_waiting_event(market: Market) -> None:
    await supply(market)
    wrong = event("H gets c", START_MS + 100) | {"eventID": "urn:own:1"}
    declaration = wrong | {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
    sent = event("H ships b W", START_MS + 900_000), event("H gets a", START_MS + 1_800_000)
    await market.b.capture(*sent, declaration)
    await market.pass_time(50_000)
    await market.b.capture(wrong)
    await market.pass_time(10)
    await market.third.capture(event("W ships a H", START_MS + 1_000_000))
    await market.pass_time(10)
    jobs = (await market.b.get("/capture")).document
    assert {(it["running"], it["eventsCaptured"]) for it in jobs} == {(False, 3), (False, 0)}
