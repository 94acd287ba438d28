"""Whatever happens to a pack in a hospital, its events agree with reality in any order."""

import json
from collections.abc import Iterator
from itertools import permutations
from string import ascii_lowercase
from typing import NamedTuple

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.state import decoded
from ledger.supply.custody import custody_of
from testnet.goods import names
from tests.gateway.epcis.http.market import PRODUCT, Market, read
from tests.gateway.epcis.http.stories import WRONG, event
from tests.support import campaign
from tests.support.randomness import rng

pytestmark = pytest.mark.slow

BACK, UNDO = "receiving returned", "undo"
HEADERS = {
    "dispensing": {"Medlock-No-Patient": "true"},
    "administering": {"Medlock-Patient": "4711"},
}
STEP_MS = 900_000


class Pack(NamedTuple):
    """The real state of a pack. Its `status` is the ledger's, or `shipped`."""

    status: str = "active"
    is_damaged: bool = False
    is_used: bool = False


class Life(NamedTuple):
    steps: tuple[str, ...]
    order: tuple[int, ...]
    end: Pack


def next_steps(pack: Pack) -> Iterator[tuple[str, Pack]]:
    """Yields what an honest hospital can do with a pack, and the result."""
    status, is_damaged, is_used = pack
    if status == "exported":
        yield f"{BACK} <customer", pack._replace(status="active")
    if status == "administered":  # The pack is empty.
        yield "destroying", pack
        yield "decommissioning inactive", pack
    if status not in {"active", "dispensed", "decommissioned"}:
        return
    verdict = "conformant" if is_damaged else "damaged"
    yield f"inspecting {verdict}", pack._replace(is_damaged=not is_damaged)
    yield "destroying", Pack("destroyed")
    if status == "active":
        yield "shipping returned >M", Pack("shipped")
    else:
        yield BACK, pack._replace(status="active")
    if not is_damaged:
        yield "administering", Pack("administered")
    if status == "decommissioned":
        yield "decommissioning inactive", pack  # Another system reports that too.
        return
    yield "decommissioning damaged", Pack("decommissioned", True, is_used)
    if not is_damaged:
        yield "decommissioning inactive", pack._replace(status="decommissioned")
        yield "decommissioning unknown", pack._replace(status="decommissioned")
    if status == "active" and not is_damaged:
        yield "dispensing", Pack("dispensed", is_used=True)
        if not is_used:
            yield "shipping >W", Pack("shipped")
            yield "shipping >customer", Pack("exported")


def stories(pack: Pack, length: int) -> Iterator[tuple[tuple[str, ...], Pack]]:
    if not length:
        yield (), pack
        return
    for step, after in next_steps(pack):
        yield from (((step, *rest), end) for rest, end in stories(after, length - 1))


def lives(pack: Pack, length: int) -> list[Life]:
    orders = list(permutations(range(length)))
    return [Life(steps, it, end) for steps, end in stories(pack, length) for it in orders]


def mistakes(length: int) -> list[Life]:
    """Returns lives whose last event never happened, and is declared an error. They omit reports,
    whose holds would stay, and repeated steps, which must be declared first."""
    return [
        Life((*steps, mistake, UNDO), (*order, length + 1), end)
        for steps, end in stories(Pack(), length)
        for mistake, _ in next_steps(end)
        if not ("damaged" in mistake or "inspecting" in mistake or ">" in mistake)
        if all(it.split()[0] not in {"inspecting", mistake.split()[0]} for it in steps)
        for order in permutations(range(length + 1))
    ]


async def check(market: Market, start: str, batch: list[Life]) -> None:
    """Captures the story `start` of some packs, and then gives each pack one of the lives."""
    serials = ascii_lowercase[: len(batch)]
    await market.register(PRODUCT)
    await market.pass_time(7_200)
    start_ms = int(market.harness.clock.now_s * 1_000) - 7_000_000
    for at, line in enumerate(start.replace("#", f"#{serials}").split(", ")):
        client, headers = market.a if line[0] == "M" else market.b, HEADERS.get(line.split()[1], {})
        assert (await client.capture(event(line, PRODUCT, start_ms + at), **headers))["success"]
    for turn in range(len(batch[0].order)):
        for at, (serial, life) in enumerate(zip(serials, batch, strict=True)):
            is_undo = life.steps[life.order[turn]] == UNDO
            position = life.order[turn] - is_undo
            step, at_ms = life.steps[position], start_ms + (1 + position) * STEP_MS + at
            sent = event(f"H {step} #{serial}", PRODUCT, at_ms) | (WRONG if is_undo else {})
            await market.b.capture(sent, **HEADERS.get(step, {}))
        await market.retried()
    await market.pass_grace_period()
    published = json.dumps((await read(market.b, "/v1/supply/alerts"))["attempts"])
    wrong = []
    for serial, life in zip(serials, batch, strict=True):
        name = names.pack(PRODUCT, serial)
        found = custody_of(decoded(market.harness.solo.store.state), name)
        assert found is not None
        status = "shipped" if found.shipment else found.status
        known = Pack(status, bool(found.holds), bool(found.entry.uses))
        # A hold or a use shows only while the pack is in stock, and a hold also on a ward.
        shown = {"active": 3, "dispensed": 2}.get(status, 1)
        if known[:shown] != life.end[:shown] or name in published:
            wrong.append((life, known, name in published))
    assert wrong == []


LOOSE = "M commissioning #, M shipping # >H, H receiving #"
PACKED = "M commissioning #, M packing case #, M shipping case >H, H receiving case"
STARTS = {
    "loose": (LOOSE, Pack()),
    "packed": (PACKED, Pack()),
    "ward": (f"{PACKED}, H dispensing case", Pack("dispensed", is_used=True)),
}
BATCH = len(ascii_lowercase)
SHORT = {
    f"{kind}-{first}": found[first : first + BATCH]
    for kind, found in (("true", lives(Pack(), 3)), ("second", mistakes(1)), ("third", mistakes(2)))
    for first in range(0, len(found), BATCH)
}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])
@pytest.mark.parametrize("batch", SHORT)
async def test_every_short_life(market: Market, batch: str) -> None:
    await check(market, LOOSE, SHORT[batch])


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])
@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("_round", range(campaign.rounds(1)))
async def test_longer_lives(market: Market, start: str, _round: int) -> None:
    story, pack = STARTS[start]
    await check(market, story, rng.sample(lives(pack, 4), BATCH))


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=[""])
@pytest.mark.parametrize("start", ["loose", "packed"])
@pytest.mark.parametrize(
    "steps",
    [
        ("dispensing", "decommissioning unknown", BACK, "dispensing"),
        ("decommissioning damaged", "inspecting conformant", "administering", "destroying"),
    ],
    ids=["missing", "empty"],
)
async def test_a_waiting_write_off_leaves_no_hold(
    market: Market, start: str, steps: tuple[str, ...]
) -> None:
    await check(market, STARTS[start][0], [it for it in lives(Pack(), 4) if it.steps == steps])
