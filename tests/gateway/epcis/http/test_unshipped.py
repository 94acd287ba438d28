"""What a supplier's file makes and does not ship is not usable."""

from typing import Any

import pytest

from testnet.goods import names
from tests.gateway.epcis.http.market import AT_MS, Market, stock
from tests.gateway.epcis.http.stories import IMPORT, WRONG, event

INTAKE = {"Medlock-Intake": "true"}
MADE = "commissioning 100"
SHIPPED = "shipping 60 <supplier >H"


def file_of(*lines: str, start_ms: int = AT_MS) -> list[dict[str, Any]]:
    return [event(f"H {line}", IMPORT, start_ms + at) for at, line in enumerate(lines)]


async def take_in(market: Market, file: list[dict[str, Any]]) -> None:
    job = await market.b.capture(*file, **INTAKE)
    assert (job["success"], job["running"], job["eventsCaptured"]) == (True, False, len(file)), job


async def test_only_the_shipped_quantity_is_usable(market: Market) -> None:
    for _ in range(2):
        await take_in(market, file_of(MADE, SHIPPED))
        assert await stock(market.b) == (0, 0, 60)
    await market.b.captured(*file_of("receiving 60 <supplier", start_ms=AT_MS + 9))
    assert await stock(market.b) == (60, 0, 0)


# The usable and held goods, and those on the way.
FILES = {
    "opening stock": ((MADE, "commissioning #ab"), (102, 0, 0)),
    "all is shipped": (("commissioning 60", SHIPPED), (0, 0, 60)),
    "two commissionings": ((MADE, "commissioning 5", SHIPPED), (0, 0, 60)),
    "two shippings": ((MADE, SHIPPED, "shipping 10 >H"), (0, 0, 70)),
    "the rest is destroyed": ((MADE, "destroying 40 DELETE", SHIPPED), (0, 0, 60)),
    "a pack stays": (("commissioning #abc", "shipping #ab >H"), (0, 1, 2)),
    "a case stays": (
        ("commissioning #abc", "packing case #ab", "packing tote #c", "shipping case >H"),
        (0, 1, 2),
    ),
    "a pallet is shipped": (
        ("commissioning #ab", "packing case #ab", "packing pallet case", "shipping pallet >H"),
        (0, 0, 2),
    ),
    "a pack is taken out": (
        ("commissioning #ab", "packing case #ab", "unpacking case #b", "shipping case >H"),
        (0, 1, 1),
    ),
    "a quantity is packed": (
        (MADE, "packing case 60", "packing tote 30", "shipping case >H"),
        (0, 30, 60),
    ),
    "a case is emptied": (
        (MADE, "commissioning #a", "packing case 70 #a", "unpacking case", SHIPPED),
        (0, 1, 60),
    ),
}


@pytest.mark.parametrize("name", FILES)
async def test_sets_aside_what_is_not_shipped(market: Market, name: str) -> None:
    lines, expected = FILES[name]
    await take_in(market, file_of(*lines))
    assert await stock(market.b) == expected


@pytest.mark.parametrize("repeated", [1, 2])
async def test_a_later_file_ships_more_of_the_same_goods(market: Market, repeated: int) -> None:
    first = file_of(MADE, SHIPPED)
    second = first[:repeated] + file_of("shipping 30 >H", start_ms=AT_MS + 9)
    for file in (first, second, first, second):
        await take_in(market, file)
    assert await stock(market.b) == (0, 0, 90)


async def test_a_later_file_also_makes_more(market: Market) -> None:
    first = file_of(MADE, "commissioning #ab", "shipping 60 #a >H")
    more = file_of("commissioning 50", "commissioning #cd", "shipping 70 #c >H", start_ms=AT_MS + 9)
    for file in (first, first[:2] + more, first + more, more):
        await take_in(market, file)
    assert await stock(market.b) == (0, 2, 132)


async def test_a_later_file_does_not_hold_the_packs_of_an_earlier_one(market: Market) -> None:
    first = file_of("commissioning #ab", "shipping #a >H")
    await take_in(market, first)
    await market.b.captured(*file_of("receiving #a", start_ms=AT_MS + 5))
    await market.b.captured(*file_of("inspecting #b conformant", start_ms=AT_MS + 6))
    await take_in(market, first[:1] + file_of("shipping #b >H", start_ms=AT_MS + 9))
    assert await stock(market.b) == (1, 0, 1)


@pytest.mark.parametrize(
    "shipping", [("shipping #b >H",), ("packing case #b", "shipping case >H")], ids=len
)
async def test_a_later_file_releases_the_held_packs_that_it_ships(
    market: Market, shipping: tuple[str, ...]
) -> None:
    first = file_of("commissioning #abc", "shipping #a >H")
    second = file_of(*shipping, start_ms=AT_MS + 9)
    for file in (first, first[:1] + second, first, first + second):
        await take_in(market, file)
    await market.b.captured(*file_of("receiving #ab", start_ms=AT_MS + 20))
    assert await stock(market.b) == (2, 1, 0)


async def test_a_later_file_does_not_release_a_damaged_pack(market: Market) -> None:
    first = file_of("commissioning #ab", "shipping #a >H")
    await take_in(market, first)
    await market.b.captured(*file_of("inspecting #b damaged", start_ms=AT_MS + 5))
    second = file_of("shipping #b >H", start_ms=AT_MS + 9)
    await market.b.capture(first[0], *second, **INTAKE)
    await market.b.captured(*file_of("receiving #ab", start_ms=AT_MS + 20))
    assert await stock(market.b) == (1, 1, 0)


async def test_a_withdrawn_shipping_holds_its_packs_again(market: Market) -> None:
    first = file_of("commissioning #ab", "shipping #a >H")
    (second,) = file_of("shipping #b >H", start_ms=AT_MS + 9)
    for file in (first, [first[0], second], [second | WRONG]):
        await take_in(market, file)
    assert await stock(market.b) == (0, 1, 1)


async def test_a_withdrawn_file_takes_its_write_off_along(market: Market) -> None:
    await take_in(market, file_of("commissioning 500", start_ms=AT_MS - 9))
    wrong = file_of(MADE, SHIPPED)
    await take_in(market, wrong)
    for _ in range(2):
        await take_in(market, [sent | WRONG for sent in wrong])
        assert await stock(market.b) == (500, 0, 0)


async def test_a_refused_commissioning_writes_nothing_off(market: Market) -> None:
    await take_in(market, file_of("commissioning 500"))
    job = await market.b.capture(*file_of(MADE, SHIPPED), **INTAKE)
    assert [error["code"] for error in job["errors"]] == ["supply.event_exists"]
    assert await stock(market.b) == (500, 0, 0)


@pytest.mark.slow
async def test_holds_more_packs_than_fit_into_one_event(market: Market) -> None:
    made, shipped = file_of("commissioning #a", "shipping #a >H")
    made["epcList"] += [names.link(names.pack(IMPORT, str(serial))) for serial in range(2_500)]
    job = await market.b.capture(made, shipped, **INTAKE)
    assert job["success"], job
    assert await stock(market.b) == (0, 2_500, 1)
