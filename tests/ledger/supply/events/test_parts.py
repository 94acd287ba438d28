"""The parts of a divided event act as one event, and nothing else can pass for such a part."""

from itertools import permutations
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.schema.goods import DISPENSING, EXPORT, HOLDING, SupplyCapture
from ledger.state import decoded
from ledger.supply.queries.recalled import indexed
from ledger.supply.queries.trace import Trace, trace
from ledger.supply.timeline import Timeline
from tests.ledger.supply.harness import TAG, SupplyHarness, groups, lot, pack

PACKS = (pack("1"), pack("2"), pack("3"))
CASE, PALLET, TRUCK = "urn:case", "urn:pallet", "urn:truck"
WHOLE = bytes(32)


def stock(chain: SupplyHarness) -> int:
    """Gives the hospital a pallet. Returns a later time that is still in the past."""
    then = {"event_time_ms": chain.timestamp_ms - 1_000}
    assert chain.commission("manufacturer", *PACKS, lot="L1", expires_ms=None, **then).ok
    assert chain.pack("manufacturer", CASE, *PACKS, **then).ok
    assert chain.pack("manufacturer", PALLET, CASE, **then).ok
    assert chain.ship("manufacturer", "hospital", PALLET, **then).ok
    assert chain.receive("hospital", PALLET, **then).ok
    return then["event_time_ms"] + 100


def build(chain: SupplyHarness, step: str, at_ms: int, *items: str) -> SupplyCapture:
    steps: dict[str, dict[str, Any]] = {
        "export": {},
        "ship": {"receiver": "wholesaler"},
        "dispense": {"step": "dispensing", "tag": TAG},
        "destroy": {"step": "destroying"},
        "load": {"kind": "aggregation", "action": "ADD", "step": "packing", "parent": TRUCK},
        "pick": {
            "kind": "aggregation",
            "action": "DELETE",
            "parent": CASE,
            "items": groups(PACKS[:1]),
        },
        "return": {"step": "receiving", "disposition": "returned"},
        "void": {"step": "void_shipping", "receiver": "wholesaler"},
        "leave": {"items": groups([TRUCK])},
    }
    event = chain.event("object", "OBSERVE", "shipping", items, event_time_ms=at_ms, may_wait=True)
    return replace(event, **steps[step])


def play(steps: tuple[tuple[int, str], ...], *, is_divided: bool) -> list[Any]:
    """Captures `steps`, with retries. One that ends in "*" lists the pallet's contents too."""
    chain, waiting = SupplyHarness(), list[list[SupplyCapture]]()
    start_ms = stock(chain)
    for place, word in steps:
        lists = [[PALLET, CASE, *PACKS] if word.endswith("*") else [PALLET]]
        whole = bytes([place]) * 32 if is_divided and word.endswith("*") else None
        if whole:
            lists = [[PALLET], [CASE, PACKS[2]], [*PACKS[:2]]]
        parts = (build(chain, word.rstrip("*"), start_ms + place, *it) for it in lists)
        waiting.append([replace(it, part_of=whole) for it in parts])
        for left in waiting * len(waiting):
            while left and chain.capture("hospital", left[0]).ok:
                del left[0]
    places = map(chain.custody, (PALLET, CASE, *PACKS))
    return [
        [bool(it) for it in waiting],
        [(it.status, it.containers, not it.shipment) for it in places],
        {key: it.pieces for key, it in HOLDING.scan(chain.state)},
        [
            sum(it.pieces for _, it in index.scan(chain.state, lot().encode()))
            for index in (DISPENSING, EXPORT)
        ],
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "story",
    [
        "pick export*",
        "pick dispense*",
        "pick destroy*",
        "pick ship*",
        "pick load* leave",
        "export* return pick",
        "export* return* dispense*",
        "dispense* return* destroy*",
        "ship* void* export*",
        "load* pick leave",
    ],
)
def test_have_the_result_of_the_whole_event_in_any_order(story: str) -> None:
    for steps in permutations(enumerate(story.split())):
        assert play(steps, is_divided=True) == play(steps, is_divided=False), steps


@pytest.mark.parametrize(
    ("who", "change"),
    [
        ("wholesaler", {}),
        ("hospital", {"part_of": None}),
        ("hospital", {"part_of": b"x" * 32}),
        ("hospital", {"receiver": "wholesaler"}),
        ("hospital", {"step": "dispensing", "tag": TAG}),
    ],
)
def test_no_other_event_can_join(chain: SupplyHarness, who: str, change: dict[str, Any]) -> None:
    stock(chain)
    at_ms = chain.timestamp_ms + 60_000  # With a fast clock, the parts count as of their arrival.
    first, rest = (
        replace(build(chain, "export", at_ms, it), part_of=WHOLE) for it in (PALLET, CASE)
    )
    assert chain.capture("hospital", first).ok
    assert not chain.capture(who, replace(rest, **change)).ok
    assert chain.capture("hospital", rest).ok
    assert chain.declare("hospital", replace(first, part_of=None)).code == "supply.only_a_part"
    assert chain.declare("hospital", first).ok
    last, around = Timeline(decoded(chain.state)).locate(CASE, at_ms)
    assert (last and last.status, around) == ("active", [PALLET])


def traced(chain: SupplyHarness, item: str) -> Trace:
    found = trace(chain.state, item, lambda *at: chain.captures[at])
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("story", "shown", "listed"),
    [
        ("pallet case pack", 1, 1),
        ("pallet pack pack", 2, 1),
        ("dose dose", 2, 2),
        ("pack return pack", 2, 2),
        ("pallet return pack", 2, 2),
    ],
)
def test_hide_no_second_use(chain: SupplyHarness, story: str, shown: int, listed: int) -> None:
    at_ms, item = stock(chain), ""
    for word in story.split():
        item = {"pallet": PALLET, "case": CASE, "return": item}.get(word, PACKS[0])
        part = build(chain, word if word == "return" else "dispense", at_ms, item)
        part = replace(part, disposition="partially_dispensed") if word == "dose" else part
        assert chain.capture("hospital", replace(part, part_of=WHOLE, may_wait=False)).ok
    steps = [it.event.step for it in traced(chain, PACKS[0]).legs[0].steps]
    rows = list(indexed(chain.state, DISPENSING, PACKS[0], "hospital"))
    assert (steps.count("dispensing"), len(rows)) == (shown, listed)


@pytest.mark.parametrize("shared", [None, WHOLE])
def test_make_nothing_that_escapes_a_recall(chain: SupplyHarness, shared: bytes | None) -> None:
    same: Any = {"event_time_ms": stock(chain), "part_of": WHOLE, "transformation": shared}
    for item, made in ((PALLET, "urn:first"), (PACKS[0], "urn:second")):
        part = chain.event("transformation", None, "x", [item], outputs=groups([made]), **same)
        chain.capture("hospital", part)
    chain.recall(lot())
    code = "supply.recalled" if shared else "supply.unknown_item"
    assert chain.dispense("hospital", "urn:second").code == code


def test_are_traced_in_full(chain: SupplyHarness) -> None:
    packs = [pack(str(it)) for it in range(24)]
    assert chain.commission("manufacturer", *packs).ok
    same: Any = {"event_time_ms": chain.timestamp_ms, "part_of": WHOLE, "transformation": WHOLE}
    for goods in (*({"items": [it]} for it in packs), {"outputs": groups([CASE])}):
        part = chain.event("transformation", None, "x", **same | goods)
        assert chain.capture("manufacturer", part).ok
    found = traced(chain, CASE)
    assert (len(found.legs), found.cut) == (25, False)
