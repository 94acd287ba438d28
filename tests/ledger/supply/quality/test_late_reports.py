"""Readings and reports of problems reach the goods that they concern, in any order of arrival.

A history lists events such as "M shipping K H", which are 25 minutes apart. Goods may be warm for
an hour. `logging` reports the manufacturer's logger, and `measuring` a thermometer. Both cover the
last 25 minutes for each `warm` or `cool`, and `pause` skips that much time. `mixing` makes its last
item of the other goods, and `declaring 2` withdraws the event two before. The name of `z` is too
long for links. A number is a quantity of bags, and `_BY_CLASS` has the other quantities. An
event that ends with `meanwhile` has the time of the one before it.
"""

from collections.abc import Iterable
from functools import partial
from itertools import pairwise, permutations
from random import Random
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from chain.types import DAY_MS, MINUTE_MS
from ledger.schema.goods import RECENT_EVENTS_MAX, ProductRegister, SupplyCapture
from ledger.schema.quality import LIFTS_MAX, QuarantineLift
from ledger.schema.stock import DEPARTURE, DepartureEntry
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, LotFacts, Reading
from ledger.state import decoded
from ledger.supply.custody import custody_of, holds_in
from ledger.supply.holdings import free_at, loose_at
from ledger.supply.queries.alerts import SupplyAlert, alerts
from ledger.supply.queries.dry_run import dispensing_rejections
from ledger.supply.queries.items import holders
from ledger.supply.queries.recalled import dispensings
from ledger.supply.queries.summaries import item_summary
from ledger.supply.timeline import LOOK_BACK_MAX
from ledger.supply.usage import PIECE
from tests.ledger.harness import DictState, digest, person
from tests.ledger.supply.events.totes import MEMBERS, World
from tests.ledger.supply.harness import (
    COLD,
    GTIN,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality_harness import RECALL, quarantine, recall, suspect_report
from tests.ledger.supply.stock_reference import check_blocked
from tests.support.campaign import budget

STEP_MS = 25 * MINUTE_MS
VACCINE = "09521141012369"
"""Has a temperature range, but may go unmonitored. `m` may not, and `x` needs no cooling."""
BAGS = f"01/{VACCINE}/10/B1"
PACKS = {it: pack(it, VACCINE) for it in "abc"} | {"m": pack("m", COLD), "x": pack("x", GTIN)}
ITEMS = PACKS | {it: f"urn:{it}" for it in "KLPij"} | {"z": "urn:".ljust(160, "z")}
LOGGER = person("manufacturer-logger")
_CELSIUS = {"warm": 12_000, "cool": 5_000, "pause": None}
_NESTING = {"packing": "ADD", "attaching": "ADD", "unpacking": "DELETE", "detaching": "DELETE"}
_BY_CLASS = {
    "lot": (lot(gtin=VACCINE), 1, 0, ""),
    "product": (f"01/{VACCINE}", 1, 0, ""),
    "kilogram": (BAGS, 1, 0, "KGM"),
}
_DISPOSITIONS = ("damaged", "conformant", "returned", "dispensed", "partially_dispensed")


class Trip(SupplyHarness):
    """A ledger on which the events of a `history` have happened, but have not been reported."""

    def __init__(self, history: str) -> None:
        super().__init__()
        product = ProductRegister(
            VACCINE, (2_000, 8_000), 3_600_000, None, False, 10**9, digest("")
        )
        assert self.submit("manufacturer-service", product).ok
        for each in PACKS.values():
            assert self.commission("manufacturer", each).ok
        assert self.commission("manufacturer", quantities=_bags(10), lot=None).ok
        self.lines, self._at_ms = history.split(", "), self.timestamp_ms
        self.actions = list[SupplyCapture]()
        for line in self.lines:
            self.actions.append(self._action(*line.split()[1:]))
        self.pass_time(self._at_ms - self.timestamp_ms + 2 * STEP_MS)

    def _action(self, step: str, *words: str) -> SupplyCapture:
        if step == "declaring":
            return replace(self.actions[-int(words[0])], declaration=digest(f"{len(self.actions)}"))
        temperatures = [_CELSIUS[it] for it in words if it in _CELSIUS]
        start_ms, device = self._at_ms, LOGGER if step == "logging" else None
        self._at_ms += STEP_MS * max(len(temperatures), "meanwhile" not in words)
        times = range(self._at_ms, start_ms, -STEP_MS)
        fields: dict[str, Any] = {
            "event_time_ms": self._at_ms,
            "receiver": MEMBERS.get(words[-1]),
            "disposition": next((it for it in words if it in _DISPOSITIONS), None),
            "tag": TAG if step in {"dispensing", "administering"} else None,
            "quantities": next((_bags(int(it)) for it in words if it.isdigit()), ())
            or quantities(*(_BY_CLASS[it] for it in words if it in _BY_CLASS)),
            "devices": (LOGGER,) if step.endswith("taching") else (),
            "readings": tuple(
                Reading(device, to_ms - STEP_MS, to_ms, it, it)
                for to_ms, it in zip(reversed(times), temperatures, strict=False)
                if it is not None
            ),
        }
        named = [ITEMS[it] for it in words if it in ITEMS]
        if step == "mixing":
            made = groups(named[-1:])
            return self.event("transformation", None, "other", named[:-1], outputs=made, **fields)
        if step not in _NESTING:
            step = "sensor_reporting" if device else step
            is_new = step == "commissioning"
            return self.event("object", "ADD" if is_new else "OBSERVE", step, named, **fields)
        kind: Any = "association" if fields["devices"] else "aggregation"
        action: Any = _NESTING[step]
        return self.event(kind, action, step, named[1:], parent=named[0], **fields)

    def accepts(self, index: int, *, may_wait: bool = True, heavy: bool = False) -> bool:
        action = replace(self.actions[index], may_wait=may_wait, heavy=heavy)
        return self.capture(MEMBERS[self.lines[index][0]], action).ok

    def play(self, order: Iterable[int], *, waits_end: bool = True) -> list[str]:
        """Captures events in `order`, retries those that wait, and returns the rejected ones."""
        waiting = list[int]()
        for index in order:
            waiting = sorted([*waiting, index])
            while accepted := [it for it in waiting if self.accepts(it)]:
                waiting = [it for it in waiting if it not in accepted]
        return [self.lines[it] for it in waiting if not self.accepts(it, may_wait=not waits_end)]

    def held(self) -> str:
        """Returns the packs that are on hold, and then the number of bags if the hospital has any
        that it can use. Packs that had an excursion are in upper case."""
        holds = {it: holds_in(self.custody(name).holds) for it, name in PACKS.items()}
        found = [it.upper() if "excursion" in holds[it] else it for it in PACKS if holds[it]]
        return "".join(found) + str(free_at(decoded(self.state), BAGS, "hospital") // PIECE or "")

    def alerted(self, member: str) -> set[str]:
        return {it.kind for it in alerts(self.state, member, self.timestamp_ms, 10**6).alerts}


def _bags(count: int) -> Any:
    return quantities((BAGS, count, 0, ""))


SENT = "M packing K a b, M attaching K, M shipping K H"
BULK = "M packing K 10, M attaching K, M shipping K H"
PALLET = "M packing K a b, M packing L c, M packing P K L, M attaching P, M shipping P H"
EMPTY = "M packing K c, M unpacking K c"
WARM = "warm warm warm"
CASE, DAMAGED, RELEASED = "M packing K a b", "M inspecting K damaged", "M inspecting K conformant"

# Each row has the events that arrive in order, those that arrive in any order, and what is held.
HISTORIES = [
    (SENT, f"M logging K {WARM}, H receiving K, H unpacking K, H detaching K", "AB"),
    (SENT, f"M logging K {WARM}, H receiving K, H detaching K, H unpacking K a", "AB"),
    (SENT, "M logging K warm warm cool, H receiving K, H unpacking K, H detaching K", ""),
    (SENT, f"M logging K {WARM}, H receiving K, H unpacking K, H decommissioning K", "AB"),
    (SENT, f"M logging K {WARM}, H receiving K, H packing L K, H unpacking K a", "AB"),
    (PALLET, f"M logging P {WARM}, H receiving P, H unpacking P, H unpacking K a", "ABC"),
    (PALLET, f"M logging P {WARM}, H receiving P, H unpacking K a, H packing L a", "ABC"),
    (
        "M packing K a x, M attaching K, M shipping K H",
        f"M logging K {WARM}, H receiving K, H unpacking K a",
        "AX",
    ),
    ("M packing K a b", f"M attaching K, M shipping K H, M logging K {WARM}, H receiving K", "AB"),
    (
        "M packing K a b, M attaching K, M shipping K W, W receiving K",
        "W detaching K, W shipping K H, H receiving K, M attaching c",
        "",
    ),
    (
        "M packing K a, M packing L b",
        "M attaching K, M detaching K, M attaching L, M logging L warm warm warm",
        "B",
    ),
    ("M packing K a b, M shipping K H", "M measuring K warm, H receiving K, H unpacking K", "ab"),
    ("M packing K a b, M shipping K H", "H receiving K warm, H unpacking K a, H storing K", "ab"),
    ("M packing K a b, M shipping K H", "H receiving K damaged, H unpacking K", "ab"),
    ("M packing K a b, M shipping K H", "M transporting K cool, H receiving K, H unpacking K", ""),
    ("M shipping a b W, W receiving a b", "W inspecting a damaged, W shipping a b returned H", "a"),
    ("M packing K a b", "M inspecting K damaged, M shipping K returned H, H receiving K", "ab"),
    ("M packing K 10, M shipping K H", "H receiving K damaged, H unpacking K 4", ""),
    ("M packing K 10, M shipping K H", "M measuring K warm, H receiving K, H unpacking K", ""),
    (EMPTY, "M packing K a, M inspecting K damaged, M unpacking K", "a"),
    (EMPTY, "M packing K 10, M shipping K H, H receiving K damaged, H unpacking K", ""),
    (
        "M shipping 10 c H, H receiving 10 c, H packing K c, H unpacking K c",
        "H packing K 3, H inspecting K damaged, H unpacking K",
        "7",
    ),
    (
        f"{EMPTY}, M packing P b",
        "M packing K a, M packing P K, M inspecting P damaged, M unpacking P K",
        "ab",
    ),
    (BULK, "M logging K warm warm, H receiving K, H unpacking K", "10"),
    *(
        (CASE, order.format(taking), held)
        for taking in ("M unpacking K a", "M packing L a", "M shipping a returned H")
        for order, held in (
            (f"{{}}, {DAMAGED}", "b"),
            (f"{DAMAGED}, {{}}, {RELEASED}", "a"),
            (f"{DAMAGED}, {RELEASED}, {{}}", ""),
        )
    ),
    (CASE, f"M shipping a H, {DAMAGED}", "b"),
    (CASE, "M inspecting a damaged, M inspecting a conformant, M shipping K H, H receiving K", ""),
    (CASE, f"{DAMAGED}, {RELEASED}, M shipping K returned H, H unpacking K", ""),
    (CASE, f"{DAMAGED}, M packing K c, M unpacking K c, {RELEASED}", "c"),
    (CASE, f"{DAMAGED}, M unpacking K, M inspecting b conformant", "a"),
    (CASE, f"{DAMAGED}, M unpacking K a, M packing K a, {RELEASED}", "a"),
    (CASE, f"M unpacking K, {DAMAGED}", ""),
    (CASE, f"{DAMAGED}, M unpacking K, {RELEASED}", "ab"),
    (CASE, f"{DAMAGED}, M unpacking K a, {RELEASED}, M unpacking K", "a"),
    (CASE, f"{DAMAGED}, M inspecting a damaged, {RELEASED}, M unpacking K", "a"),
    (CASE, f"{DAMAGED}, {RELEASED}, M shipping K H, H receiving K", ""),
    ("M packing K b", f"M packing K a, {DAMAGED}, M unpacking K a, {RELEASED}", "a"),
    (
        f"{CASE}, M packing P K",
        "M inspecting P damaged, M packing L a, M inspecting P conformant",
        "ab",
    ),
    (
        "M packing K 10, M shipping K H, H receiving K",
        "H inspecting K damaged, H unpacking K 4, H inspecting K conformant",
        "",
    ),
]


@pytest.mark.parametrize(("start", "shuffled", "held"), HISTORIES)
def test_any_order_holds_the_same_goods(start: str, shuffled: str, held: str) -> None:
    known, count = len(start.split(", ")), len(shuffled.split(", "))
    for order in permutations(range(known, known + count)):
        trip = Trip(f"{start}, {shuffled}")
        assert trip.play([*range(known), *order]) == [], order
        assert trip.held() == held, order


DELIVERED = "M packing K a b, M shipping K W, W receiving K"
PASSED_ON = "W shipping K H, H receiving K, H unpacking K a"
REFILLED = "H receiving K, H unpacking K, H shipping K M, M receiving K, M packing K c"
LOADED, ARRIVED = "M packing K a b, M shipping K W", f"W receiving K, {PASSED_ON}"
REUSED = "M packing K b, M logging K warm"
FILLED, EMPTIED = "M packing K a, M packing P b, *M packing P K", "M unpacking K"
OPENED, WAS_COLD = f"M unpacking P, {EMPTIED}", f"M packing K a, {EMPTIED}"
STACKED = f"{CASE}, M packing P K"
STOCKED = "M shipping a b H, H receiving a b"
SPOILED = f"{STOCKED}, *H inspecting a damaged"
BAGGED = "M shipping a 10 H, H receiving a 10, H packing K a 5, H inspecting K damaged"


# The more "*" an event begins with, the later it arrives.
@pytest.mark.parametrize(
    ("history", "held"),
    [
        (f"{SENT}, *M logging K {WARM}, {REFILLED}", "AB"),
        (f"{SENT}, *M logging K {WARM}, {REFILLED}, M detaching K, M attaching L", "AB"),
        (f"M packing K a b, M shipping K H, *M measuring K warm, {REFILLED}", "abc"),
        (f"{SENT}, *M logging K warm warm, H receiving K, H unpacking K a, *M logging K warm", "B"),
        (f"{SENT}, H receiving K, H unpacking K, *M logging K {WARM}", ""),
        (f"{SENT}, H receiving K, H detaching K, *M logging K cool {WARM}", None),
        (f"{SENT}, *M logging K {WARM}, H receiving K, H dispensing a", "AB"),
        (f"{BULK}, *M logging K {WARM}, H unpacking K", ""),
        (f"*M packing K a x, M attaching K, M shipping K H, M logging K {WARM}", "ax"),
        ("*M packing K a, M attaching K, M shipping K H, M logging K cool cool", ""),
        (f"M attaching K, M logging K {WARM}, *M packing K a", ""),
        ("M packing K a, M attaching K, *M packing K b, M logging K warm", ""),
        (f"M packing K x, *M packing K a, M packing P K, M attaching P, M logging P {WARM}", "a"),
        (f"{BULK}, M logging K warm warm, *M logging K warm, H unpacking K 6", ""),
        (f"{DELIVERED}, *W unpacking K a damaged, W shipping a returned H, H receiving a", "ab"),
        ("M shipping a W, *W packing L a damaged, W shipping a returned H, H receiving a", "a"),
        ("M packing K m, M attaching K, *M unpacking K, M inspecting a, M inspecting a", ""),
        ("M packing K m, M attaching K, M inspecting a, *M unpacking K", "M"),
        (f"{DELIVERED}, *W inspecting K damaged, {PASSED_ON}", "ab"),
        (f"{DELIVERED}, *W inspecting K damaged, *W inspecting K conformant, {PASSED_ON}", ""),
        (f"{DELIVERED}, *W inspecting K damaged, W inspecting K conformant, {PASSED_ON}", ""),
        (f"{DELIVERED}, *W inspecting K damaged, {PASSED_ON}, H inspecting a conformant", "ab"),
        (f"{DELIVERED}, *W inspecting a damaged, *W inspecting K conformant, {PASSED_ON}", "a"),
        (f"{DELIVERED}, *W inspecting a conformant, {PASSED_ON}, H inspecting a damaged", "a"),
        (f"{DELIVERED}, *W inspecting K conformant, W measuring K warm", "ab"),
        (f"{DELIVERED}, {PASSED_ON}, *W inspecting K damaged", None),
        (f"{DELIVERED}, *H inspecting K damaged, {PASSED_ON}", "ab"),
        (f"{DELIVERED}, *M inspecting K damaged, {PASSED_ON}", None),
        (f"{LOADED}, *W unloading K damaged, *M unloading K conformant, {ARRIVED}", "ab"),
        (f"{SENT}, H unpacking K, *M logging K {WARM}, H packing K a", ""),
        (f"{PALLET}, *M logging P warm warm, H unpacking P, H unpacking K a, H packing L a", ""),
        (f"M packing K a, *M packing K b, M attaching K, M logging K {WARM}, {EMPTIED}", "AB"),
        (f"M packing K a, *M packing K b, M attaching K, M logging K warm warm, {EMPTIED}", ""),
        (f"{FILLED}, M attaching P, M logging P {WARM}, M unpacking P, {EMPTIED}", "AB"),
        (f"{FILLED}, M attaching P, M logging P warm, M unpacking P b, M logging P {WARM}", "a"),
        (f"*M packing K a, M attaching K, *M logging K {WARM}, M shipping a H", "A"),
        (f"*M packing K a, M attaching K, M logging K {WARM}, {EMPTIED}, {REUSED}", "a"),
        (f"{FILLED}, M inspecting P damaged, M unpacking P, {EMPTIED}", "ab"),
        (f"{FILLED}, M inspecting P damaged, M inspecting P conformant, M unpacking P", ""),
        (f"{FILLED}, M unpacking P K, M attaching P, M logging P {WARM}", "B"),
        (f"M packing K a, *{BULK}, M logging K {WARM}, H unpacking K", "A"),
        (f"{FILLED}, M inspecting a conformant, M inspecting P damaged, {OPENED}", "ab"),
        (f"{FILLED}, M inspecting P damaged, {OPENED}, M inspecting a conformant", "b"),
        ("*M packing K a, M inspecting a conformant, M attaching K, M logging K warm", "a"),
        (f"{WAS_COLD}, M packing K x, M attaching P, *M packing P K, M logging P warm", ""),
        (f"{CASE}, M measuring K warm, *{RELEASED}, {EMPTIED}", ""),
        (f"{CASE}, {DAMAGED}, *{RELEASED}, {EMPTIED}, M inspecting a damaged", "a"),
        (f"{CASE}, {DAMAGED}, *{RELEASED}, M shipping K returned H, H unpacking K", ""),
        (f"{CASE}, *M unpacking K a, M shipping K H, H receiving K damaged", "b"),
        (f"{CASE}, *M unpacking K a, M shipping K H, H receiving K damaged, H packing L a", "ab"),
        *(
            (f"{CASE}, {forged}, M shipping P H, H receiving P damaged, H packing L a", held)
            for forged, held in (
                ("*M unpacking K a, M packing P K", "ab"),
                ("M packing P K, *M unpacking P K", "a"),
            )
        ),
        (
            (
                f"{CASE}, M shipping K H, H inspecting K damaged, *M void_shipping K, *{RELEASED}, "
                "H receiving K"
            ),
            "ab",
        ),
        (
            (
                f"M packing K b, **M packing K a, *{DAMAGED}, M shipping K c H, H receiving K c, "
                "H packing K c, H unpacking K"
            ),
            "ab",
        ),
        (f"{CASE}, *{DAMAGED}, **{RELEASED}, {EMPTIED}, M mixing a i", ""),
        (
            (
                f"{CASE}, {DAMAGED}, *M shipping a meanwhile H, M shipping K returned H, "
                "H packing L a, H inspecting a conformant"
            ),
            "b",
        ),
        (f"{CASE}, {DAMAGED}, M unpacking K a, {RELEASED} meanwhile", "a"),
        (f"{CASE}, *M unpacking K a, {DAMAGED}, {EMPTIED}, *M declaring 3", "ab"),
        (
            (
                f"{CASE}, M packing P K, *M shipping a outside, M inspecting P damaged, "
                "M unpacking P, *M declaring 3"
            ),
            "ab",
        ),
        (
            f"{CASE}, {DAMAGED}, *{RELEASED}, M unpacking K b, M unpacking K b damaged, {EMPTIED}",
            "ab",
        ),
        (f"{BAGGED}, *H unpacking K 2, *H unpacking K 1 meanwhile, H storing K conformant", "5"),
        (f"{BAGGED}, H unpacking K 2, *H unpacking K a meanwhile, H storing K conformant", "a5"),
        (f"{CASE}, *M destroying a, {DAMAGED}, {RELEASED}, *M declaring 3", ""),
        (f"{CASE}, {DAMAGED}, *M packing L a conformant, {RELEASED}", ""),
        (f"{CASE}, *{EMPTIED}, {DAMAGED}, M packing K a, {EMPTIED} meanwhile", "a"),
        (
            (
                f"{CASE}, M packing P K c, M inspecting P damaged, *M packing K a, "
                "M shipping P returned W, W receiving P"
            ),
            "abc",
        ),
        (
            "*W inspecting a damaged, *M inspecting a conformant, M shipping a W, W shipping a H",
            "a",
        ),
        (f"{CASE}, M packing P K, *M shipping a outside, M destroying b, *M declaring 2", ""),
        (f"{CASE}, *{RELEASED}, M packing P K, M inspecting P damaged, M unpacking P", "ab"),
        (f"M packing K a, *M packing K b, M packing P K b, {DAMAGED}, M packing L b", "ab"),
        (
            (
                f"{CASE}, M shipping K H, *H receiving K, H receiving a, "
                "H storing K damaged, H packing L a"
            ),
            "ab",
        ),
        *(
            (
                (
                    f"{CASE}, *M inspecting a damaged, *M inspecting a conformant, "
                    f"M shipping K H, H receiving K, {then}"
                ),
                held,
            )
            for then, held in (
                ("H inspecting a damaged, H inspecting a conformant", ""),
                ("H inspecting K damaged, H inspecting K conformant", ""),
                ("H unpacking K a, H inspecting K damaged", "b"),
                ("H inspecting K damaged, H unpacking K a, H inspecting K conformant", "a"),
            )
        ),
        (
            (
                f"{CASE}, M shipping K H, *H receiving K, H receiving a, "
                "H packing P b damaged, H packing L a"
            ),
            "b",
        ),
        (
            (
                f"{CASE}, **{RELEASED}, M packing P K, M shipping P W, W receiving P, "
                "*W inspecting K damaged, *W packing L b conformant, W shipping K H, H receiving K"
            ),
            "a",
        ),
        (
            (
                f"{CASE}, ***M inspecting a conformant, M shipping K W, **M void_shipping a, "
                "W receiving K, *W inspecting K damaged, W shipping K H, H receiving K, "
                "*H packing L a"
            ),
            "ab",
        ),
        (f"{STACKED}, *{DAMAGED}, M packing L b conformant", "a"),
        (
            f"{CASE}, *{DAMAGED}, M shipping K c H, H receiving K c, H unpacking K, H packing K c",
            "ab",
        ),
        (
            (
                f"{STACKED}, M shipping P H, H receiving P, *H dispensing P K a dispensed, "
                "H receiving P returned"
            ),
            "",
        ),
        (f"{STACKED}, {DAMAGED}, *{RELEASED}, M packing L b damaged", "b"),
        (f"{STACKED}, *{DAMAGED}, *{RELEASED}, M shipping P H, H dispensing a dispensed", ""),
        (
            (
                "M packing K x, *M packing K a, **M inspecting a conformant, M shipping K H, "
                "H receiving K, H measuring K warm, H unpacking K"
            ),
            "a",
        ),
        (f"{CASE}, M shipping K H, H receiving K, *H dispensing a dispensed, H holding K", "b"),
        (f"{SPOILED}, H dispensing a", "a"),
        (f"{SPOILED}, H shipping a outside", "a"),
        (f"{SPOILED}, H mixing a i", "a"),
        (f"{SPOILED}, *H inspecting a conformant, H dispensing a", ""),
        (f"{STOCKED}, H packing K a b, *H inspecting K damaged, H dispensing K", "ab"),
    ],
)
def test_a_late_report_concerns_the_goods_of_its_time(history: str, held: str | None) -> None:
    trip, lines = Trip(history.replace("*", "")), history.split(", ")
    order = sorted(range(len(lines)), key=lambda it: lines[it].count("*"))
    assert (bool(trip.play(order)), trip.held()) == (held is None, held or "")


@pytest.mark.parametrize(
    ("history", "lifted", "held"),
    [
        (f"{CASE}, {DAMAGED}, *M unpacking K a", "K", "a"),
        (f"{CASE}, *M unpacking K a, {DAMAGED}", "K", ""),
        (f"{CASE}, {DAMAGED}, *M storing K, {EMPTIED}", "a", "b"),
        (f"{CASE}, {DAMAGED}, *M unpacking K a, M packing L a", "a", "b"),
        (f"{CASE}, {DAMAGED}, *M inspecting K damaged, {EMPTIED}", "a", "ab"),
    ],
)
def test_a_person_lifts_the_known_holds_from_then_on(history: str, lifted: str, held: str) -> None:
    trip = Trip(history.replace("*", ""))
    late = history[: history.index("*")].count(",")
    assert trip.play(it for it in range(len(trip.lines)) if it != late) == []
    assert trip.submit("manufacturer-admin", QuarantineLift(ITEMS[lifted], "manufacturer")).ok
    assert (trip.play([late]), trip.held()) == ([], held)
    for each in held:
        summary = item_summary(trip.state, PACKS[each], trip.timestamp_ms)
        assert summary is not None
        assert {(it.reason, it.organization) for it in summary.reasons} == {
            ("damaged", "manufacturer")
        }


def test_a_carrier_cannot_undo_the_lift_of_an_opened_case() -> None:
    trip = Trip(
        f"{CASE}, M packing P K, M transporting K conformant, M shipping a outside, "
        "M inspecting P damaged"
    )
    assert trip.play([0, 1, 4, 3]) == []
    assert trip.submit("manufacturer-admin", QuarantineLift(ITEMS["K"], "manufacturer")).ok
    assert (trip.capture("carrier", trip.actions[2]).ok, trip.held()) == (True, "")


def test_a_forgotten_lift_brings_no_hold_back() -> None:
    trip = Trip("M packing K a, M transporting a conformant")
    assert trip.accepts(0)
    for count in range(LIFTS_MAX + 1):
        assert trip.observe("manufacturer", "inspecting", ITEMS["K"], disposition="damaged").ok
        assert trip.submit("manufacturer-admin", QuarantineLift(ITEMS["K"], "manufacturer")).ok
        trip.pass_time(MINUTE_MS)
        assert count or trip.pack("manufacturer", ITEMS["L"], ITEMS["a"]).ok
        trip.pass_time(MINUTE_MS)
    assert (trip.capture("carrier", trip.actions[1]).ok, trip.held()) == (True, "")


@pytest.mark.parametrize(
    ("history", "held"),
    [
        (f"*M packing K c, {DAMAGED}, {EMPTIED}, {RELEASED}", "abc"),
        (f"{DAMAGED}, *M unpacking K a, {RELEASED}", "a"),
        (f"*M unpacking K a damaged, {EMPTIED}", "ab"),
        (f"{DAMAGED}, {RELEASED}, *M declaring 1", "ab"),
    ],
)
def test_goods_are_held_if_their_history_is_too_long_to_replay(history: str, held: str) -> None:
    trip = Trip(f"{CASE}, {history.replace('*', '')}")
    _lengthen_history(trip)
    late = history[: history.index("*")].count(",") + 1
    order = sorted(range(len(trip.lines)), key=lambda it: it == late)
    assert (trip.play(order), trip.held()) == ([], held)


def _lengthen_history(trip: Trip) -> None:
    """Gives `K` a longer chain of former containers than the ledger replays."""
    totes = [*(f"urn:{it}" for it in range(2 * NESTED_LEVELS_MAX + 1)), ITEMS["K"]]
    for index, (outer, inner) in enumerate(pairwise(totes)):
        for step, (parent, child) in enumerate(((inner, ITEMS["x"]), (outer, inner))):
            assert trip.pack("manufacturer", parent, child, event_time_ms=4 * index + step).ok
        assert trip.unpack("manufacturer", outer, inner, event_time_ms=4 * index + 2).ok
        assert trip.unpack("manufacturer", inner, ITEMS["x"], event_time_ms=4 * index + 3).ok


@pytest.mark.parametrize("is_long", [False, True])
def test_a_pack_that_may_have_missed_a_hold_raises_an_alert(is_long: bool) -> None:
    trip = Trip(f"{CASE}, {DAMAGED}, M packing K c, M unpacking K c, M shipping c H, H receiving c")
    if is_long:
        _lengthen_history(trip)
    assert trip.play([0, 2, 3, 4, 5, 1]) == []
    assert is_long or trip.held() == "abc"
    assert corrected(trip) == {lot(gtin=VACCINE)}


@pytest.mark.parametrize("is_lifted", [False, True])
@pytest.mark.parametrize(("case", "busy"), ["KK", "PP", "PK"])
@pytest.mark.parametrize("taking", ["M unpacking K a", "M packing L a"])
def test_a_busy_container_hides_no_hold_that_has_ended(
    taking: str, case: str, busy: str, is_lifted: bool
) -> None:
    noise = f", M storing {busy} meanwhile" * LOOK_BACK_MAX
    release = f"M inspecting {case}" + " conformant" * (not is_lifted)
    trip = Trip(f"{STACKED}, M inspecting {case} damaged{noise}, {taking}, {release}")
    *earlier, late, last = range(len(trip.lines))
    assert trip.play([*earlier, last]) == []
    if is_lifted:
        assert trip.submit("manufacturer-admin", QuarantineLift(ITEMS[case], "manufacturer")).ok
    assert (trip.play([late]), trip.held()) == ([], "a" if case == "K" else "ab")


@pytest.mark.parametrize(("count", "code"), [(1, "ok"), (120, "supply.heavy_event")])
def test_a_late_release_pays_for_replaying_reports(count: int, code: str) -> None:
    reports = f"{DAMAGED} meanwhile, " * count
    trip = Trip(f"{CASE}, M storing K, {reports}M inspecting K conformant, {EMPTIED}")
    packs = [pack(f"{it}", VACCINE) for it in range(120)]
    assert trip.commission("manufacturer", *packs, event_time_ms=0).ok
    trip.actions[0] = replace(trip.actions[0], items=groups(packs))
    *earlier, release, emptying = range(len(trip.lines))
    assert trip.play([*earlier, emptying]) == []
    assert trip.capture("manufacturer", trip.actions[release]).code == code
    assert code == "ok" or trip.accepts(release, heavy=True)
    assert not any(trip.custody(it).holds for it in packs)


@pytest.mark.parametrize("scans", [1, LOOK_BACK_MAX])
def test_a_case_that_may_have_left_its_pallet_raises_an_alert(scans: int) -> None:
    noise = ", M storing K meanwhile" * scans
    trip = Trip(f"{STACKED}{noise}, M shipping a H")
    assert trip.play([0, *range(2, len(trip.lines)), 1]) == []
    is_told = "shipment.corrected" in trip.alerted("manufacturer")
    assert is_told == bool(trip.custody(ITEMS["K"]).containers) == (scans > 1)


def _is_told_about(trip: Trip, name: str) -> bool:
    found = alerts(trip.state, "manufacturer", trip.timestamp_ms, 99).alerts
    return ("shipment.corrected", ITEMS[name]) in {(it.kind, it.subject) for it in found}


@pytest.mark.parametrize("scans", [1, LOOK_BACK_MAX])
def test_a_pick_that_is_out_of_reach_raises_an_alert(scans: int) -> None:
    noise = ", M storing K meanwhile" * scans
    trip = Trip(f"M packing K c{noise}, M unpacking K, {STACKED}, M shipping a H")
    *earlier, stacking, pick = range(len(trip.lines))
    assert trip.play([*earlier, pick, stacking]) == []
    assert _is_told_about(trip, "P") == bool(trip.custody(ITEMS["K"]).containers) == (scans > 1)


@pytest.mark.parametrize("count", [1, 420])
def test_a_pallet_with_too_much_to_read_raises_an_alert(count: int) -> None:
    scans = ", M inspecting b meanwhile" * 60
    trip = Trip(f"{CASE}, M packing L c, M packing P K L, M shipping a c H{scans}")
    packs = [pack(f"{it}", VACCINE) for it in range(count)]
    assert trip.commission("manufacturer", *packs, event_time_ms=0).ok
    trip.actions[0] = replace(trip.actions[0], items=groups([*packs, PACKS["a"]]))
    trip.actions[4:] = [replace(it, items=groups(packs)) for it in trip.actions[4:]]
    assert trip.play([0, 1, *range(3, len(trip.lines))]) == []
    assert trip.accepts(2, heavy=True)
    assert _is_told_about(trip, "P") == bool(trip.custody(ITEMS["L"]).containers) == (count > 1)


@pytest.mark.parametrize("scans", [LOOK_BACK_MAX, pytest.param(4_096, marks=pytest.mark.slow)])
def test_a_report_that_is_out_of_reach_raises_an_alert(scans: int) -> None:
    noise = ", M storing K meanwhile" * scans
    trip = Trip(f"{CASE}, {DAMAGED}{noise}, M unpacking K a, M inspecting K conformant")
    *earlier, late, release = range(len(trip.lines))
    assert trip.play(earlier) == []
    assert all(trip.accepts(it, heavy=True) for it in (release, late))
    assert _is_told_about(trip, "K") == (scans > LOOK_BACK_MAX)
    assert _is_told_about(trip, "K") or trip.held() == "a"


@pytest.mark.parametrize("step", ["inspecting {}", "storing {}", "shipping {} H"])
def test_the_readings_of_a_device_always_apply(step: str) -> None:
    trip = Trip("M " + step.format("a warm conformant"))
    assert trip.submit("manufacturer-logger", trip.actions[0]).ok
    assert trip.held() == "a"


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
@pytest.mark.parametrize(("goods", "held", "free"), [("c 3", "c", 7), ("K", "ab", 10)])
def test_a_device_releases_nothing(goods: str, held: str, free: int, order: Any) -> None:
    checks = f"M inspecting {goods} damaged, M inspecting {goods} conformant"
    trip = Trip(f"{CASE}, {checks}, M declaring 2, M stock_taking 10, M declaring 3")
    *_, withdrawal, count, correction = trip.actions
    for index in (0, *order):
        assert trip.submit("manufacturer-logger", trip.actions[index]).ok
    for action in (withdrawal, replace(count, disposition="completeness_verified")):
        assert trip.submit("manufacturer-logger", action).code == "sender.wrong_kind"
    assert trip.held() == held
    assert free_at(decoded(trip.state), BAGS, "manufacturer") == free * PIECE
    assert trip.capture("manufacturer", correction).ok


def _overtaken(line: str, subject: str, placer: str, order: Any) -> Trip:
    """Returns a trip whose last event, `line`, is missing when `placer` holds the `subject`."""
    trip = Trip(f"{CASE}, M shipping K c 10 H, H receiving K c 10, {line}")
    assert trip.play(range(3)) == []
    assert trip.submit(f"{placer}-admin", order(ITEMS.get(subject, subject))).ok
    return trip


@pytest.mark.parametrize("order", [quarantine, suspect_report])
@pytest.mark.parametrize("placer", ["hospital", "manufacturer", "regulator"])
@pytest.mark.parametrize(("subject", "used"), ["cc", "aa", "Ka", "KK", (BAGS, "4")])
@pytest.mark.parametrize("line", ["H mixing {} i", "H shipping {}"])
def test_a_hold_follows_an_earlier_export_or_mixing(
    line: str, subject: str, used: str, placer: str, order: Any
) -> None:
    def is_usable(name: str) -> bool:
        return not dispensing_rejections(trip.state, "hospital", name, trip.timestamp_ms)

    trip = _overtaken(line.format(used), subject, placer, order)
    event, goods = trip.actions[-1], ITEMS.get(used, BAGS)
    assert not trip.capture("hospital", replace(event, event_time_ms=trip.timestamp_ms)).ok
    assert trip.accepts(3)
    assert loose_at(decoded(trip.state), BAGS, "hospital") == (6 if used == "4" else 10) * PIECE
    assert used == "4" or trip.custody(goods).status in {"consumed", "exported"}
    is_own_stock = (placer, subject) == ("hospital", BAGS)
    decider = placer if order is quarantine or is_own_stock else "manufacturer"
    assert "shipment.corrected" in trip.alerted("hospital") & trip.alerted(decider)
    assert not is_usable(goods)
    if "mixing" in line:
        for member in dict.fromkeys(["hospital", decider]):
            assert not is_usable(ITEMS["i"])
            trip.submit(f"{member}-admin", QuarantineLift(ITEMS["i"], member))
        assert is_usable(ITEMS["i"])
    assert trip.capture("hospital", replace(event, declaration=digest("error"))).ok
    assert not is_usable(goods)
    check_blocked(trip)


def test_a_quarantine_follows_a_series_of_mixings() -> None:
    trip = _overtaken("H mixing c i, H mixing i j", "c", "manufacturer", quarantine)
    assert trip.play([4, 3]) == []
    assert not trip.submit("hospital-admin", QuarantineLift(ITEMS["j"], "hospital")).ok
    assert trip.dispense("hospital", ITEMS["j"]).code == "supply.quarantined"


def test_a_maker_cannot_turn_held_goods_into_a_lot() -> None:
    trip = Trip("M mixing a i")
    assert trip.submit("regulator-admin", quarantine(PACKS["a"])).ok
    for event in (
        replace(trip.actions[0], outputs=(), output_quantities=_bags(1)),
        replace(trip.actions[0], transformation=digest("batch")),
    ):
        assert trip.capture("manufacturer", event).code == "supply.quarantined"


@pytest.mark.parametrize("order", [quarantine, suspect_report])
@pytest.mark.parametrize(
    ("subject", "history"),
    [
        ("L", "H packing L 4, H mixing L i late"),
        ("P", "H packing L 4, H packing P L, H shipping P late"),
        ("c", "H mixing c L late, H packing L a, H shipping L W, W receiving L"),
        ("c", "H mixing c L late, H packing L a, H mixing L j"),
        (BAGS, "H mixing 4 i late, H inspecting 10 warm"),
    ],
)
def test_a_hold_that_cannot_follow_rejects_the_event(
    subject: str, history: str, order: Any
) -> None:
    trip = Trip(f"M shipping a c 10 H, H receiving a c 10, {history}")
    *others, late = sorted(range(len(trip.lines)), key=lambda it: "late" in trip.lines[it])
    assert trip.play(others) == []
    assert trip.submit("regulator-admin", order(ITEMS.get(subject, subject))).ok
    code = trip.capture("hospital", trip.actions[late]).code
    assert code in {"supply.quarantined", "supply.suspect"}


@pytest.mark.parametrize(
    ("placer", "order"), [("manufacturer", quarantine), ("regulator", suspect_report)]
)
def test_a_regulator_learns_of_a_sale_that_no_one_else_decides_on(placer: str, order: Any) -> None:
    trip = Trip("M shipping a")
    assert trip.submit(f"{placer}-admin", order(PACKS["a"])).ok
    assert trip.accepts(0)
    assert "shipment.corrected" in trip.alerted("regulator")


@pytest.mark.parametrize(("subject", "sale"), [("K", "K returned"), (BAGS, "K")])
@pytest.mark.parametrize("intake", ["K 10", "K, H commissioning 10"])
def test_an_intake_frees_nothing_from_a_held_case(intake: str, subject: str, sale: str) -> None:
    bought = "M packing K 10, M shipping K W, W receiving K"
    trip = Trip(f"{bought}, W shipping {sale}, H commissioning {intake}")
    assert trip.play(range(3)) == []
    assert trip.submit("wholesaler-admin", quarantine(ITEMS.get(subject, subject))).ok
    assert trip.accepts(3)
    assert all(trip.capture("hospital", replace(it, vouched=True)).ok for it in trip.actions[4:])
    assert (loose_at(decoded(trip.state), BAGS, "hospital"), trip.held()) == (10 * PIECE, "")


@pytest.mark.parametrize("order", [quarantine, partial(suspect_report, name="second")])
@pytest.mark.parametrize("first", [quarantine, suspect_report])
@pytest.mark.parametrize("subject", "aK")
def test_a_second_hold_hides_no_earlier_one(subject: str, first: Any, order: Any) -> None:
    trip = _overtaken("H shipping a", subject, "manufacturer", first)
    event = replace(trip.actions[-1], event_time_ms=trip.timestamp_ms)
    trip.pass_time(STEP_MS)
    assert trip.submit("hospital-admin", order(PACKS["a"])).ok
    assert trip.capture("hospital", event).code in {"supply.quarantined", "supply.suspect"}


@pytest.mark.parametrize("pick", ["M shipping a H", "M packing L a", "M destroying a"])
def test_a_pick_takes_a_case_off_its_pallet_in_any_order(pick: str) -> None:
    for order in permutations(range(1, 4)):
        trip = Trip(f"M packing K b, M packing K a, M packing P K, {pick}")
        assert (trip.play([0, *order]), trip.custody(ITEMS["K"]).containers) == ([], ()), order


@pytest.mark.parametrize("scan", ["receiving K", "storing K", "receiving b", "inspecting b"])
def test_a_backdated_packing_takes_no_scanned_case_back(scan: str) -> None:
    trip = Trip(
        "M packing K b, M packing K a, M packing P K c, M shipping a H, M shipping P W, "
        f"W receiving P, W {scan}"
    )
    assert trip.play([0, *range(2, 7), 1]) == []
    assert trip.custody(PACKS["b"]).custodian == "wholesaler"


@pytest.mark.parametrize(("then", "holder"), [("K", "wholesaler"), ("a", "manufacturer")])
def test_a_scan_protects_a_pack_only_until_its_member_ships_it(then: str, holder: str) -> None:
    trip = Trip(
        f"{CASE}, M inspecting a, M shipping K W, W receiving K, W unpacking K a, W inspecting a, "
        f"W shipping K M, M receiving K, M inspecting {then}"
    )
    trip.play([*range(4), *range(5, 9), 4])
    assert trip.custody(PACKS["a"]).custodian == holder


@pytest.mark.parametrize(
    ("late", "last", "held"), [("conformant", "damaged", "a"), ("damaged", "conformant", "")]
)
def test_the_last_verdict_stands_once_it_is_too_late_to_replay(
    late: str, last: str, held: str
) -> None:
    trip = Trip(f"M inspecting a {late}, M inspecting a {last}")
    assert trip.accepts(1)
    trip.pass_time(4 * DAY_MS)
    assert (trip.play([0]), trip.held()) == ([], held)


@pytest.mark.parametrize("goods", "aK")
@pytest.mark.parametrize(
    "history",
    [
        "M inspecting a damaged, W void_shipping {} damaged W, W declaring 1",
        "M inspecting a damaged, W inspecting {} damaged, W declaring 1",
        "W inspecting a damaged, M inspecting {} damaged, M declaring 1",
    ],
)
def test_a_withdrawal_does_not_end_another_members_hold(history: str, goods: str) -> None:
    for order in permutations(range(2, 5)):
        trip = Trip(f"{CASE}, M shipping {goods} W, {history.format(goods)}")
        trip.play([0, 1, *order])
        assert "a" in trip.held(), order


def test_a_late_release_replays_a_reused_case_once() -> None:
    trips = "M packing P K, M inspecting P damaged, M inspecting P conformant, M unpacking P K, "
    trip = Trip(f"{CASE}, {trips * 30}{DAMAGED}, M inspecting K conformant, {EMPTIED}")
    *earlier, release, emptying = range(len(trip.lines))
    assert (trip.play([*earlier, emptying, release]), trip.held()) == ([], "")


def test_a_carrier_cannot_bring_back_an_inherited_hold() -> None:
    trip = Trip(
        f"{CASE}, {DAMAGED}, {EMPTIED}, M transporting K conformant meanwhile, "
        "M inspecting K a conformant"
    )
    assert trip.play([0, 1, 2, 4]) == []
    assert (trip.capture("carrier", trip.actions[3]).ok, trip.held()) == (True, "b")


def test_a_late_packing_does_not_read_a_busy_logger_for_each_pack() -> None:
    noise = ", M storing K meanwhile" * 200
    trip = Trip(f"{CASE}, M packing K c, {DAMAGED}, M inspecting K conformant{noise}")
    packs = [pack(f"{it}", VACCINE) for it in range(40)]
    assert trip.commission("manufacturer", *packs, event_time_ms=0).ok
    assert trip.play([0, *range(2, len(trip.lines))]) == []
    for each in packs:
        trip.pass_time(MINUTE_MS)
        assert trip.observe("manufacturer", "shipping", each, receiver="hospital").ok
    assert trip.capture("manufacturer", replace(trip.actions[1], items=groups(packs))).ok


def test_the_reason_for_a_hold_is_not_that_of_a_picked_pack() -> None:
    trip = Trip(f"{STACKED}, {DAMAGED}, M destroying a")
    assert trip.play(range(4)) == []
    summary = item_summary(trip.state, ITEMS["K"], trip.timestamp_ms)
    assert summary is not None
    assert [it.reason for it in summary.reasons] == ["damaged"]


def test_an_earlier_holder_cannot_lift_a_late_hold() -> None:
    trip = Trip(
        "M packing K a b, M inspecting a damaged, M inspecting a conformant, M shipping K W, "
        "W receiving K, W inspecting K damaged, W shipping K H, H receiving K, H unpacking K"
    )
    assert (trip.play([0, 3, 4, 6, 7, 5, 8, 1, 2]), trip.held()) == ([], "ab")
    assert "shipment.corrected" in trip.alerted("hospital")


@pytest.mark.parametrize("is_held", [True, False])
def test_a_late_release_does_not_follow_a_case_once_for_each_pack(is_held: bool) -> None:
    trip = Trip(f"{CASE}, {DAMAGED}, M inspecting K conformant")
    packs = [pack(f"{it}", VACCINE) for it in range(60)]
    assert trip.commission("manufacturer", *packs, event_time_ms=0).ok
    packing, report, release = (replace(it, items=groups(packs)) for it in trip.actions)
    for each in (packing, report) if is_held else (packing,):
        assert trip.capture("manufacturer", each).ok
    for tote in (f"urn:{it}" for it in range(14)):
        for parent, child in ((tote, "urn:K"), *((f"{tote}-{it}", tote) for it in range(14))):
            trip.pass_time(MINUTE_MS)
            assert trip.pack("manufacturer", parent, child).ok
    assert trip.capture("manufacturer", release).ok
    assert not any(trip.custody(it).holds for it in packs)


@pytest.mark.parametrize(
    "rest",
    [
        "M shipping K H, H receiving K damaged, H unpacking K",
        "M shipping K H, H storing K damaged, H unpacking K",
        "M packing P c, M packing P K, M inspecting P damaged, M unpacking P, M unpacking K",
    ],
)
def test_a_report_is_no_move_of_the_goods_that_it_holds(rest: str) -> None:
    trip = Trip(f"M packing K a b, M unpacking K a, M packing L a, {rest}")
    assert trip.play([0, 3, *range(5, len(trip.lines)), 4, 1, 2]) == []
    assert trip.custody(PACKS["a"]).containers == (ITEMS["L"],)
    assert "shipment.unbacked" not in trip.alerted("manufacturer")


def test_a_late_hold_does_not_keep_a_mistake_from_being_reversed() -> None:
    trip = Trip(
        "M packing K a b, M shipping K H, H receiving K damaged, H unpacking K, H packing L a"
    )
    assert trip.play([0, 1, 3, 4, 2]) == []
    assert (trip.declare("hospital", trip.actions[4]).ok, trip.held()) == (True, "ab")


@pytest.mark.parametrize(
    ("given", "then", "rejected"),
    [
        ("H dispensing a", "H administering a", True),
        ("H dispensing a", "H receiving a returned", False),
        ("H packing L a, H dispensing L", "H receiving L returned", False),
    ],
)
def test_a_late_report_holds_a_pack_on_a_ward(given: str, then: str, rejected: bool) -> None:
    trip = Trip(
        f"M packing K a b, M shipping K H, M measuring K warm, H unpacking K, {given}, {then}"
    )
    last = len(trip.lines) - 1
    assert (trip.play([0, 1, *range(3, last), 2, last]), trip.held()) == ([then] * rejected, "ab")
    check_blocked(trip)


def test_a_backdated_logger_holds_no_goods_of_a_totes_earlier_trip() -> None:
    trip = Trip(
        f"M packing K a b, W attaching K, M logging K {WARM}, M unpacking K, M shipping K W, "
        "W receiving K"
    )
    assert trip.play([0, 3, 4, 5, 1]) == []
    trip.play([2])
    assert trip.held() == ""


def test_a_removal_dated_before_the_shipping_hides_no_gap() -> None:
    trip = Trip("M packing K m, M attaching K, H detaching K, M shipping K H, H receiving K")
    assert (trip.play([0, 1, 3, 4, 2]), trip.held()) == ([], "M")


@pytest.mark.parametrize(("then", "is_undone"), [("M storing K", True), ("M shipping K H", False)])
def test_only_the_holder_can_reverse_a_late_removal(then: str, is_undone: bool) -> None:
    trip = Trip(f"M packing K a, M attaching K, M detaching K, M packing K b, {then}")
    assert trip.play([0, 1, 3, 4, 2]) == []
    assert trip.declare("manufacturer", trip.actions[2]).ok == is_undone


def test_a_busy_logger_hides_no_report() -> None:
    logged = ", ".join(["M logging K cool"] * LOOK_BACK_MAX)
    trip = Trip(f"{SENT}, H receiving K, H inspecting K damaged, H unpacking K, {logged}")
    order = sorted(range(len(trip.lines)), key=lambda it: it == 4)
    assert (trip.play(order), trip.held()) == ([], "ab")


SOLD = "H shipping i W, W receiving i"


@pytest.mark.parametrize(
    ("history", "told"),
    [
        (f"{SENT}, *M logging K {WARM}, H receiving K, H dispensing K", "H"),
        (f"{SENT}, *M logging K {WARM}, H receiving K, H mixing K i, {SOLD}", "HW"),
        (f"{SENT}, *M logging K {WARM}, H receiving K, H mixing a i, {SOLD}", "HW"),
        (f"{SPOILED}, H administering a", "H"),
        (f"{SPOILED}, H destroying a", ""),
        (f"{SPOILED}, H inspecting a conformant, H mixing a i", ""),
        (f"{SPOILED}, H mixing a j, H mixing b i, {SOLD}", "H"),
        (f"{SPOILED}, H mixing a j, H mixing a i, {SOLD}", "HW"),
        (f"{SPOILED}, H mixing a j, H mixing j i, H shipping i W", "HW"),
        (f"{SPOILED}, H packing K a, H mixing K i, {SOLD}", "HW"),
        (f"{SPOILED}, H packing K a, H mixing K i, H packing K b, {SOLD}", "HW"),
        (f"{SPOILED}, H commissioning z, H mixing a z i, {SOLD}", "HW"),
        (f"{SPOILED}, H mixing a j, H commissioning z, H mixing a z i, {SOLD}", "HW"),
        (f"{SPOILED}, H packing z a, H mixing z i, {SOLD}", "HW"),
        (f"{SPOILED}, H packing z a, H mixing z j, H packing K b, H mixing K i, {SOLD}", "H"),
        (f"{SPOILED}, H mixing a i, H decommissioning i, H commissioning i, {SOLD}", "H"),
        (f"{STOCKED}, H inspecting a damaged, *H packing b a, H mixing b i, {SOLD}", "HW"),
        (f"{STOCKED}, H packing K b, H inspecting a damaged, *H packing K a, H dispensing K", "H"),
        ("M shipping a H, *H receiving a damaged, H mixing a i", "H"),
        ("M shipping 10 H, *H receiving 10 damaged, H mixing 4 i", "H"),
        ("M shipping 10 H, *H receiving 4 damaged, H receiving 6, H administering 6", ""),
        ("M shipping 10 H, *H receiving 10 damaged, H destroying 10", ""),
    ],
)
def test_members_learn_that_goods_were_spoiled_before_their_use(history: str, told: str) -> None:
    trip, lines = Trip(history.replace("*", "")), history.split(", ")
    assert trip.play(sorted(range(len(lines)), key=lambda it: "*" in lines[it])) == []
    assert "".join(it for it in "HW" if "shipment.corrected" in trip.alerted(MEMBERS[it])) == told
    if "H shipping i W" in history:
        assert bool(trip.custody(ITEMS["i"]).holds) == ("W" in told)


def outcome(trip: Trip) -> dict[str, Any]:
    """Returns where the goods are, their lots and holds, and whom a recall of `a` would list."""
    check_blocked(trip)
    found: dict[str, Any] = {}
    for name in "abij":
        it = custody_of(decoded(trip.state), ITEMS[name])
        if it and it.status != "undone":
            stock = [(place, each.pieces) for place, each in holders(trip.state, it.entry.lot, 9)]
            found[name] = it.custodian, it.status, it.containers, bool(it.holds), stock
    assert trip.submit("regulator-admin", recall(PACKS["a"])).ok
    listed = (dispensings(trip.state, RECALL, it, 9).dispensings for it in ("hospital", "pharmacy"))
    return found | {"patients": {it.event.event_time_ms for each in listed for it in each}}


@pytest.mark.parametrize(
    "history",
    [
        "H mixing a i, H attaching i, H administering i",
        "H mixing a i, H packing i b, H packing K i, H dispensing K",
        "H mixing a i, H packing i b, H mixing i j, H administering j",
        "H mixing a i, H packing i b, H dispensing i, H receiving i returned",
        "H mixing a i damaged, H packing i b, H shipping i returned W",
        "H mixing a i, H attaching i, H decommissioning i",
        "H mixing a i | H declaring 1, H mixing b i",
        "H mixing a i | H declaring 1, H mixing a b i",
        "H mixing a i, H mixing a j, H declaring 2, H administering j",
        "H mixing a i, H mixing a j, H declaring 2, H declaring 2",
        "H mixing a i, H mixing a j, H inspecting a damaged, H administering j",
        "H mixing a i | H inspecting a damaged, H inspecting a conformant",
        "H mixing a i, H inspecting a damaged, H inspecting a conformant, H inspecting a damaged",
    ],
)
def test_compounding_has_one_result_in_any_order(history: str) -> None:
    check_every_order(history, may_alert=True)


def check_every_order(history: str, *, may_alert: bool) -> None:
    text, first = f"{STOCKED}, {history.replace(' |', ',')}", 2 + history.count("|")
    results = []
    for order in permutations(range(first, len(text.split(", ")))):
        trip = Trip(text)
        assert trip.play([*range(first), *order], waits_end=False) == [], order
        assert may_alert or trip.alerted("hospital") == trip.alerted("manufacturer") == set(), order
        results.append(outcome(trip))
        assert results[-1] == results[0], order


DOSE = "H dispensing a partially_dispensed"
RELEASED = "H inspecting a damaged | H inspecting a conformant"


@pytest.mark.parametrize(
    "history",
    [
        "H mixing a i, H mixing a j, H destroying a",
        "H mixing a i, H decommissioning a, H decommissioning a",
        "H mixing a i, H destroying a, H decommissioning a",
        "H dispensing a, H mixing a i, H mixing a j, H destroying a",
        f"H mixing a i, {DOSE}, H mixing a j",
        f"{DOSE}, H mixing a i, {DOSE}, H destroying a",
        "H mixing a i, H inspecting a damaged, H destroying a",
        f"{RELEASED}, H mixing a i, H destroying a",
        f"{RELEASED}, {DOSE}, H inspecting a damaged",
        f"{RELEASED}, H mixing a i, H inspecting a damaged",
        "H mixing a i, H destroying a b, H declaring 1",
        "H mixing a i, H destroying a, H declaring 1, H mixing a j",
        "H mixing a i, H destroying a, H declaring 2",
        "H mixing a i, H destroying a, H declaring 2, H declaring 2",
        "H mixing a i, H mixing a j, H destroying a, H declaring 3",
    ],
)
def test_the_rest_of_a_shared_vial_ends_in_any_order(history: str) -> None:
    check_every_order(history, may_alert=False)


def test_held_goods_can_be_shipped_with_readings_that_hold_them() -> None:
    trip = Trip(f"{STOCKED}, H inspecting a damaged, H shipping a warm W, W receiving a")
    assert (trip.play(range(len(trip.actions))), trip.held()) == ([], "a")


def test_a_vial_can_have_more_doses_than_the_ledger_puts_in_order() -> None:
    doses = ", ".join([DOSE] * (LOOK_BACK_MAX + 1))
    trip = Trip(f"{STOCKED}, H mixing a i, {doses}, H destroying a, {DOSE}")
    assert trip.play(range(len(trip.actions))) == [DOSE]
    assert trip.alerted("hospital") == set()


def test_a_use_after_the_end_of_a_vial_raises_an_alert_if_it_arrives_first() -> None:
    trip = Trip(f"{STOCKED}, H mixing a i, H destroying a, H mixing a j")
    assert trip.play([0, 1, 2, 4, 3]) == []
    assert "shipment.unbacked" in trip.alerted("manufacturer")


@pytest.mark.parametrize("ending", ["destroying", "decommissioning", "administering"])
def test_a_report_stops_a_late_use_of_a_vial_that_has_ended(ending: str) -> None:
    trip = Trip(f"{STOCKED}, H inspecting a damaged, H mixing a i, H {ending} a")
    assert trip.play([0, 1, 4, 2, 3]) == ["H mixing a i"]


@pytest.mark.parametrize("is_open", [False, True])
def test_a_vial_stays_ended_after_three_days(is_open: bool) -> None:
    trip = Trip(f"{STOCKED}, H mixing a i, H mixing a j, H destroying a")
    assert trip.play([0, 1, 2, 4] if is_open else [0, 1, 4]) == []
    trip.pass_time(4 * DAY_MS)
    assert trip.play([3]) == ["H mixing a j"]


@pytest.mark.parametrize(
    ("history", "rejected"),
    [
        ("H mixing a i, H destroying a, H mixing a j", "H mixing a j"),
        ("*H mixing a i, H decommissioning a, *H mixing a j", "H mixing a j"),
        (f"H mixing a i, H destroying a, {DOSE}", DOSE),
        ("H mixing a i, H dispensing a", "H dispensing a"),
        ("H mixing a i, H administering a", "H administering a"),
        ("*H mixing a i, H administering a", "H mixing a i"),
        ("H mixing a i, H destroying a, H declaring 2, H mixing a j", "H mixing a j"),
        (f"H holding a, *{DOSE}, H inspecting a conformant, H holding a", DOSE),
        (f"H holding a, H inspecting a conformant, H holding a, *{DOSE}, H holding a", DOSE),
        ("H mixing a i, W destroying a", "W destroying a"),
        ("*W mixing a i, H destroying a", "W mixing a i"),
        (f"H mixing a i, H inspecting a damaged, {DOSE}", DOSE),
        (f"H mixing a i, {DOSE}, H declaring 2, H shipping a W", "H shipping a W"),
        ("H mixing a i, H inspecting a damaged, H mixing a j", "H mixing a j"),
        ("H mixing a i, W inspecting a damaged", "W inspecting a damaged"),
        (
            "*M holding c, M shipping c H, H mixing c i, *H inspecting c conformant",
            "H inspecting c conformant",
        ),
        ("*H mixing a i, H measuring a warm", "H mixing a i"),
        (
            "H packing K a, H inspecting K damaged, H unpacking K, *H mixing a i, H holding a",
            "H mixing a i",
        ),
        ("*H mixing a i, H commissioning i, H packing i b", "H mixing a i"),
        ("*H mixing a i, M packing i c, M shipping i H", "H mixing a i"),
        (
            "*H mixing a i, H packing i b, H shipping i W, W packing i b, W attaching i",
            "H mixing a i",
        ),
        ("*H mixing a i, H attaching i, H dispensing i, H packing i b", "H mixing a i"),
        ("H packing i b, H mixing a i", "H mixing a i"),
        ("H mixing a i, H mixing b i", "H mixing b i"),
    ],
)
def test_compounding_sheds_no_hold_and_takes_no_label(history: str, rejected: str) -> None:
    lines = f"{STOCKED}, {history}".split(", ")
    trip = Trip(", ".join(lines).replace("*", ""))
    assert trip.play(sorted(range(len(lines)), key=lambda it: "*" in lines[it])) == [rejected]


@pytest.mark.parametrize("is_recalled", [False, True])
def test_a_label_outlasts_its_late_making_but_keeps_a_recall(is_recalled: bool) -> None:
    trip = Trip("M mixing a i, M packing i b, M shipping i H, M declaring 3")
    assert trip.play([1, 2, 0]) == []
    assert not is_recalled or trip.submit("regulator-admin", recall(PACKS["a"])).ok
    assert trip.accepts(3) != is_recalled
    assert bool(trip.custody(ITEMS["i"]).entry.lot) == is_recalled
    assert trip.receive("hospital", ITEMS["i"]).ok


def test_a_late_making_stands_once_it_is_too_late_to_correct_it() -> None:
    trip = Trip("M mixing a i, M packing i b, M shipping i H, M declaring 3")
    assert trip.play([1, 2, 0]) == []
    trip.pass_time(4 * DAY_MS)
    assert trip.capture("manufacturer", trip.actions[3]).code == "supply.not_undoable"


@pytest.mark.parametrize("days", [2, 4])
@pytest.mark.parametrize(
    "problem",
    [
        "*H inspecting a damaged",
        "H inspecting a damaged, H inspecting a conformant, *H declaring 1",
    ],
)
def test_a_vial_holds_other_members_products_for_three_days(problem: str, days: int) -> None:
    lines = f"{STOCKED}, {problem}, H mixing a i, H mixing a j, H shipping i W".split(", ")
    lines.append("W receiving i")
    trip = Trip(", ".join(lines).replace("*", ""))
    *early, last = sorted(range(len(lines)), key=lambda it: "*" in lines[it])
    assert trip.play(early) == []
    trip.pass_time(days * DAY_MS)
    assert trip.accepts(last)
    assert [bool(trip.custody(ITEMS[it]).holds) for it in "aij"] == [True, days == 2, True]
    assert "shipment.corrected" in trip.alerted("wholesaler")


OBSERVED = "M holding a, *M transporting a conformant, M inspecting a conformant"


@pytest.mark.parametrize("observer", ["carrier", "regulator"])
@pytest.mark.parametrize(
    ("history", "held"),
    [
        ("*M transporting a damaged, *M transporting a conformant, *M declaring 1", ""),
        (f"{OBSERVED}, *M declaring 2", ""),
        (f"{OBSERVED}, M declaring 1", "a"),
    ],
)
def test_an_observers_release_neither_restores_nor_ends_a_hold(
    observer: str, history: str, held: str
) -> None:
    trip = Trip(history)
    for line, action in zip(trip.lines, trip.actions, strict=True):
        assert trip.capture(observer if "*" in line else "manufacturer", action).ok
    assert trip.held() == held


@pytest.mark.parametrize("item", ["a", "K"])
def test_a_former_holder_restores_a_hold_only_once(item: str) -> None:
    prepared = ", ".join([f"M holding {item}, M inspecting {item} conformant"] * 2)
    history = f"M packing K a, {prepared}, M shipping K H, H receiving K, M declaring 3"
    trip = Trip(f"{history}, H inspecting {item} conformant, M declaring 7")
    assert (trip.play(range(8)), trip.held()) == ([], "a")
    assert (trip.play([8]), trip.held()) == ([], "")
    trip.pass_time(10 * DAY_MS)
    assert (trip.play([9]), trip.held()) == ([], "")
    assert "shipment.corrected" in trip.alerted("hospital")


@pytest.mark.parametrize("user", ["hospital", "pharmacy"])
def test_a_recall_blocks_the_label_of_a_rejected_mixing(user: str) -> None:
    trip = Trip("M shipping 10 H, H mixing 5 i, H attaching i, H inspecting 10 damaged")
    assert trip.play([0, 2, 3, 1]) == ["H mixing 5 i"]
    assert trip.capture("hospital", replace(trip.actions[1], binding=False, was_refused=True)).ok
    if user == "pharmacy":
        assert trip.ship("hospital", user, ITEMS["i"]).ok
        assert all(trip.observe(user, "storing", ITEMS["i"]).ok for _ in range(LOOK_BACK_MAX))
    assert dispensing_rejections(trip.state, user, ITEMS["i"], trip.timestamp_ms) == []
    assert trip.submit("regulator-admin", recall(BAGS)).ok
    found = dispensing_rejections(trip.state, user, ITEMS["i"], trip.timestamp_ms)
    assert found == ["supply.recalled"]


def test_reports_do_not_prolong_an_open_vial() -> None:
    trip = Trip("M shipping a H, H mixing a i, H mixing a j")
    assert trip.play([0, 1]) == []
    trip.pass_time(28 * DAY_MS)
    for disposition in ("damaged", "conformant"):
        assert trip.observe("hospital", "inspecting", PACKS["a"], disposition=disposition).ok
    assert trip.alerted("hospital") == set()
    again = replace(trip.actions[2], event_time_ms=trip.timestamp_ms)
    assert trip.capture("hospital", again).code == "supply.final"


@pytest.mark.parametrize("named", ["", "a "])
@pytest.mark.parametrize("use", ["mixing 10 i", "administering 10", "shipping 10"])
def test_a_report_of_a_used_up_lot_alerts_until_its_release(named: str, use: str) -> None:
    reports = f"H inspecting {named}10 damaged, H inspecting {named}10 conformant"
    trip = Trip(f"M shipping a 10 H, H receiving a 10, {reports}, H {use}")
    assert trip.play([0, 1, 4, 2], waits_end=False) == []
    assert "quarantine" in trip.alerted("hospital")
    assert trip.accepts(3)
    assert "quarantine" not in trip.alerted("hospital")


@pytest.mark.parametrize("rest", ["", "M shipping c H, H receiving c, "])
@pytest.mark.parametrize(
    ("packing", "goods", "report"),
    [
        ("M storing a", "a", "lot"),
        ("M storing a", "a", "product"),
        ("M packing K a b", "K", "lot"),
        ("M packing K 10", "K", "2"),
        ("M storing a", "10", "kilogram"),
        ("M storing a", "10", "product"),
    ],
)
def test_goods_that_a_report_does_not_identify_are_held_or_their_receiver_is_told(
    packing: str, goods: str, report: str, rest: str
) -> None:
    start = f"{rest}{packing}, M shipping {goods} H, H receiving {goods}"
    returning = f"H shipping {goods} returned W, W receiving {goods} returned"
    known = len(start.split(", "))
    for order in permutations(range(known, known + 3)):
        trip = Trip(f"{start}, H inspecting {report} damaged, {returning}")
        assert trip.play([*range(known), *order], waits_end=report == "2") == [], order
        assert "quarantine" in trip.alerted("hospital"), order
        if goods in ITEMS:
            is_held = bool(trip.custody(ITEMS[goods]).holds)
        else:
            is_held = not free_at(decoded(trip.state), BAGS, "wholesaler")
        assert is_held or "shipment.corrected" in trip.alerted("wholesaler"), order
        assert "shipment.corrected" not in trip.alerted("manufacturer"), order


@pytest.mark.parametrize(
    ("history", "days"),
    [
        ("H shipping a W, H inspecting lot damaged", 0),
        ("H inspecting lot damaged, H shipping a W", 4),
    ],
)
def test_a_report_by_lot_alerts_no_earlier_receiver(history: str, days: int) -> None:
    trip = Trip(f"{STOCKED}, {history}")
    assert trip.play([0, 1, 3 if days else 2]) == []
    trip.pass_time(days * DAY_MS)
    assert trip.accepts(2 if days else 3)
    assert "shipment.corrected" not in trip.alerted("wholesaler")


@pytest.mark.parametrize(
    ("before", "report"),
    [("inspecting product damaged", "inspecting 10 damaged"), ("storing K", "measuring 10 warm")],
)
def test_a_delivery_before_an_unmatched_report_is_held_for_an_earlier_problem(
    before: str, report: str
) -> None:
    start = f"M shipping 10 H, H receiving 10, H packing K 5, H {before}"
    trip = Trip(f"{start}, H shipping K W, W receiving K, H {report}")
    since_ms, last = trip.actions[3].event_time_ms, trip.actions[6]
    readings = tuple(replace(it, from_ms=since_ms) for it in last.readings)
    trip.actions[6] = replace(last, readings=readings)
    assert trip.play([0, 1, 2, 3, 6, 4, 5]) == []
    assert trip.custody(ITEMS["K"]).holds


def _shipped(trip: Trip, at_ms: int, count: int) -> None:
    """Adds the hospital's shippings of `count` lots."""
    rows = {}
    for name in (lot(f"{it}", VACCINE) for it in range(count)):
        key = DEPARTURE.key("hospital", f"01/{VACCINE}", at_ms, 1, name)
        rows[key] = DEPARTURE.encode(DepartureEntry(name, at_ms, 1, "pharmacy", is_loose=False))
    trip.state = DictState(dict(trip.state.scan(b"")) | rows)


@pytest.mark.parametrize("is_by_lot", [False, True])
def test_alerts_do_not_read_all_shippings_for_each_reported_lot(*, is_by_lot: bool) -> None:
    trip, names = Trip(STOCKED), [lot(f"N{it}", VACCINE) for it in range(64)]
    assert trip.play([0, 1]) == []
    goods, at_ms = quantities(*((it, 1, 0, "") for it in names)), trip.timestamp_ms
    assert trip.commission("manufacturer", quantities=goods, lot=None, heavy=True).ok
    sent = {"quantities": goods, "event_time_ms": at_ms + 2, "heavy": True}
    assert trip.ship("manufacturer", "hospital", **sent).ok
    named = [(it, 1, 0, "KGM") for it in names] if is_by_lot else [_BY_CLASS["product"]]
    found = {"quantities": quantities(*named), "event_time_ms": at_ms + 1, "heavy": True}
    assert trip.observe("manufacturer", "inspecting", disposition="damaged", **found).ok
    _shipped(trip, at_ms + 3, 1_000)
    # The hospital's 1,000 shippings would fill several pages if each lot had to read them.
    page = alerts(trip.state, "hospital", trip.timestamp_ms, 1_000)
    assert [it.subject for it in page.alerts if it.kind == "shipment.corrected"] == sorted(names)
    assert page.next is None
    paged, after = list[SupplyAlert](), b""
    for _ in page.alerts:
        each = alerts(trip.state, "hospital", trip.timestamp_ms, 7, after)
        paged += each.alerts
        if (after := each.next or b"") == b"":
            break
    assert tuple(paged) == page.alerts


def test_a_report_by_lot_does_not_pay_for_its_members_shippings() -> None:
    trip = Trip(f"{STOCKED}, H inspecting product damaged")
    assert trip.play([0, 1]) == []
    _shipped(trip, trip.timestamp_ms, 16_000)
    assert trip.accepts(2)
    assert trip.alerted("hospital") == {"quarantine"}


def test_a_report_of_goods_that_have_left_skips_old_shippings() -> None:
    trip = Trip(f"{STOCKED}, H inspecting product damaged, H shipping a b W, W receiving a b")
    assert trip.play([0, 1, 3, 4]) == []
    _shipped(trip, trip.timestamp_ms - 4 * DAY_MS, 16_000)
    assert trip.accepts(2)
    assert "shipment.corrected" in trip.alerted("wholesaler")


@pytest.mark.parametrize(
    ("start", "onward", "last"),
    [
        (STOCKED, "H shipping a returned W, W shipping a returned M, M receiving a returned", "M"),
        (STOCKED, "H shipping a b returned W, W receiving a b, W shipping a returned M", "M"),
        (
            f"{STOCKED}, H packing K a b",
            "H shipping K returned W, W unpacking K, W shipping a returned M",
            "M",
        ),
        (
            STOCKED,
            "H shipping a returned W, W shipping a returned M, M shipping a returned W",
            "W",
        ),
        (
            f"{STOCKED}, H packing K a",
            "H shipping K returned W, W shipping K returned H, H shipping K returned M",
            "M",
        ),
    ],
)
@pytest.mark.parametrize("report", ["lot", "product"])
def test_a_report_by_lot_reaches_the_last_holder(
    start: str, onward: str, last: str, report: str
) -> None:
    known = len(start.split(", "))
    for order in permutations(range(known, known + 4)):
        trip = Trip(f"{start}, H inspecting {report} damaged, {onward}")
        assert trip.play([*range(known), *order]) == [], order
        is_told = "shipment.corrected" in trip.alerted(MEMBERS[last])
        assert is_told or trip.custody(PACKS["a"]).holds, order


@pytest.mark.parametrize(
    ("history", "order", "told"),
    [
        ("*, H shipping a W, W shipping a M", "120", "WM"),
        ("*, H shipping a W, W receiving a, W shipping a M", "1203", "WM"),
        ("*, H shipping a W, W shipping c M", "120", "W"),  # W has not touched `a`.
        ("*, H shipping a W, H void_shipping a W, W shipping c M", "1230", "W"),
        ("*, H shipping a W, H declaring 1, W shipping c M", "1230", ""),
        ("*, W shipping c M, H shipping a W, W receiving a", "1230", "W"),
        ("*, H shipping a W, W receiving a, W shipping x M", "1230", "W"),
        ("*, H shipping a returned W, W receiving a, W shipping c M", "0123", ""),  # `a` is held.
        ("H shipping a W, *, W receiving a, W shipping a M", "0231", "WM"),
        ("H shipping a W, W receiving a, *, W shipping a M", "0132", ""),
        ("*, H shipping a", "10", "h"),
        ("*, H shipping a returned", "01", "h"),
        ("H shipping a, *", "01", ""),
        ("*, H shipping a W, W shipping a", "120", "Ww"),
        ("*, H shipping a W, W receiving a, W shipping a", "1203", "Ww"),
    ],
)
def test_who_is_told_of_a_report_by_lot(history: str, order: str, told: str) -> None:
    """`*` is the report. Members in lower case must tell their outside customers."""
    history = history.replace("*", "H inspecting lot damaged")
    trip = Trip(f"{STOCKED}, M shipping c x W, W receiving c x, {history}")
    assert trip.play([0, 1, 2, 3, *(4 + int(it) for it in order)]) == []
    for days, expected in ((0, told), (30, "")):
        trip.pass_time(days * DAY_MS)
        found = {it: trip.alerted(name) for it, name in MEMBERS.items()}
        got = {it for it in found if "shipment.corrected" in found[it]}
        assert got | {it.lower() for it in found if "export.reported" in found[it]} == {*expected}
    assert not trip.custody(PACKS["c"]).holds


@pytest.mark.parametrize(
    ("history", "order", "member"),
    [
        ("H packing K a, *, H shipping K W, W receiving K, W shipping K M", "20341", "M"),
        ("H packing K a, *, H shipping K W, W receiving K, W shipping K M", "23041", "M"),
        (
            "H packing K a, *, H shipping K W, W unpacking K a, W shipping K H, H receiving K",
            "054321",
            "W",
        ),
    ],
)
def test_a_report_by_lot_follows_other_late_events(history: str, order: str, member: str) -> None:
    history = history.replace("*", "H inspecting lot damaged")
    trip = Trip(f"M shipping a b x H, H receiving a b x, H packing K x, {history}")
    assert trip.play([0, 1, 2, *(3 + int(it) for it in order)]) == []
    found = alerts(trip.state, MEMBERS[member], trip.timestamp_ms, 10).alerts
    assert ("shipment.corrected", lot(gtin=VACCINE), trip.timestamp_ms, ("hospital",)) in found


@pytest.mark.parametrize(("days", "is_told"), [(2, True), (4, False)])
def test_a_receiver_passes_a_reports_alert_on_for_three_days(days: int, is_told: bool) -> None:
    trip = Trip(f"{STOCKED}, H inspecting lot damaged, H shipping a W, W receiving a")
    assert trip.play([0, 1, 3, 4, 2]) == []
    trip.pass_time(days * DAY_MS)
    sent = trip.event("object", "OBSERVE", "shipping", [PACKS["a"]], receiver="pharmacy")
    assert trip.capture("wholesaler", replace(sent, event_time_ms=trip.timestamp_ms)).ok
    assert ("shipment.corrected" in trip.alerted("pharmacy")) == is_told


def test_repeating_a_report_by_lot_adds_no_alerts() -> None:
    trip = Trip(f"{STOCKED}, H inspecting lot damaged, H inspecting lot damaged, H shipping a W")
    assert trip.play([0, 1, 4, 2, 3]) == []
    found = alerts(trip.state, "wholesaler", trip.timestamp_ms, 10).alerts
    assert [it.details for it in found if it.kind == "shipment.corrected"] == [("hospital",)]


def test_a_report_that_is_matched_alerts_no_receiver_of_cases() -> None:
    start = "M packing K 5, M shipping K H, H receiving K, M shipping 5 H, H receiving 5"
    trip = Trip(f"{start}, H inspecting 5 damaged, H shipping K W")
    assert trip.play([0, 1, 2, 6, 5], waits_end=True) == []
    assert "shipment.corrected" in trip.alerted("wholesaler")
    assert trip.play([3, 4]) == []
    assert "shipment.corrected" not in trip.alerted("wholesaler")


def test_a_products_label_cannot_block_a_report() -> None:
    relabeling = "H mixing a i, H decommissioning i, W commissioning i"
    trip = Trip(f"{STOCKED}, H inspecting a damaged, {relabeling}")
    assert trip.play([0, 1, 3, 4, 5]) == []
    assert trip.declare("wholesaler", trip.actions[5]).ok
    assert trip.accepts(2)


def test_repeated_reports_leave_a_products_events_reversible() -> None:
    reports = ", ".join(["H inspecting a damaged"] * RECENT_EVENTS_MAX)
    trip = Trip(f"{STOCKED}, {reports}, H mixing a i, {SOLD}, W mixing i j, W packing K j")
    assert trip.play(sorted(range(len(trip.lines)), key=lambda it: "dam" in trip.lines[it])) == []
    assert trip.declare("wholesaler", trip.actions[-1]).ok
    assert trip.custody(ITEMS["j"]).holds


def corrected(trip: Trip) -> set[str]:
    found = alerts(trip.state, "hospital", trip.timestamp_ms, 10**6).alerts
    return {it.subject for it in found if it.kind == "shipment.corrected"}


def test_a_report_reaches_all_transformations_of_a_lot() -> None:
    trip = Trip("M inspecting a damaged")
    packs = [pack(f"p{it}") for it in range(LOOK_BACK_MAX + 1)]
    fields: dict[str, Any] = {"transformation": digest("batch"), "lot": LotFacts("R", None)}
    for used, made in (([PACKS["a"]], packs[0]), *(([], it) for it in packs[1:])):
        event = trip.event("transformation", None, "other", used, outputs=groups([made]), **fields)
        assert trip.capture("manufacturer", event).ok
    assert trip.accepts(0)
    assert all(trip.custody(it).holds for it in packs)


def test_a_large_batch_of_products_loses_no_report() -> None:
    trip = Trip(f"{STOCKED}, H inspecting a damaged")
    assert trip.play([0, 1]) == []
    batches = [[f"urn:{it}-{n}" for n in range(1_000)] for it in range(13)]
    for bags in batches:
        event = trip.event("transformation", None, "other", [PACKS["a"]], outputs=groups(bags))
        assert trip.capture("hospital", event).ok
    assert (trip.accepts(2), trip.accepts(2, heavy=True)) == (False, True)
    assert [bool(trip.custody(batches[it][0]).holds) for it in (0, -1)] == [False, True]
    assert corrected(trip) >= {PACKS["a"], *(trip.custody(it[0]).entry.lot for it in batches)}


def test_a_file_follows_a_pack_that_was_inside_twice() -> None:
    trip = Trip(
        "M packing K a, M attaching K, M logging K warm, M unpacking K a, M packing K a, "
        "M logging K warm warm, M unpacking K a, M packing K b, M logging K warm"
    )
    assert trip.play([0, 1, 3, 4, 6, 7]) == []
    readings = tuple(it for index in (2, 5, 8) for it in trip.actions[index].readings)
    assert trip.capture("manufacturer", replace(trip.actions[8], readings=readings)).ok
    assert trip.held() == "A"


def test_a_file_reaches_back_to_the_start_of_a_long_trip() -> None:
    rest = " pause" * (4 * DAY_MS // STEP_MS)
    trip = Trip(f"{SENT}, M logging K {WARM}{rest}, H receiving K, H unpacking K a")
    assert (trip.play([0, 1, 2, 4, 5, 3]), trip.held()) == ([], "AB")


def test_an_old_report_holds_only_the_members_own_goods() -> None:
    trip = Trip(
        "M packing K a, M inspecting K x damaged, M shipping K H, H unpacking K, H packing K a"
    )
    assert trip.play([0, 2, 3, 4]) == []
    trip.pass_time(3 * DAY_MS + 1)
    assert trip.unpack("hospital", ITEMS["K"]).ok
    assert (trip.play([1]), trip.held()) == ([], "x")


@pytest.mark.parametrize("order", [[[1, 2, 3, 4]], [[1], [2], [3], [4]], [[4], [3], [2], [1]]])
@pytest.mark.parametrize(("rest", "held"), [("warm warm", "AB"), ("cool cool", "")])
def test_a_backlog_counts_after_a_later_reading(
    order: list[list[int]], rest: str, held: str
) -> None:
    trip = Trip(f"{SENT}, M logging K cool warm warm {rest} cool")
    assert trip.play(range(3)) == []
    instants = [replace(it, from_ms=it.to_ms) for it in trip.actions[3].readings]
    for indexes in ([0], [5], *order, *order):
        readings = tuple(instants[it] for it in indexes)
        assert trip.observe("manufacturer", "sensor_reporting", ITEMS["K"], readings=readings).ok
    assert trip.held() == held


@pytest.mark.parametrize("report", [f"M logging K {WARM}", "M measuring K warm"])
def test_a_former_holder_can_report_for_three_days(report: str) -> None:
    trip = Trip(f"{SENT}, {report}, H receiving K, H detaching K, H unpacking K a")
    assert trip.play([0, 1, 2, 4, 5, 6]) == []
    trip.pass_time(3 * DAY_MS + 1)
    assert (trip.play([3]), trip.held()) == ([report], "")


@pytest.mark.parametrize("is_logged", [False, True])
@budget(20)
@given(seed=st.integers(0, 2**32))
@example(seed=192)  # The logger's case is dispensed inside another container.
def test_a_late_report_holds_what_its_tote_contained(is_logged: bool, seed: int) -> None:
    random = Random(seed)
    lines = World(random, 12).lines
    position = random.randrange(1, len(lines))
    before = Trip(", ".join(lines[:position]))
    assert before.play(range(position)) == []
    found = [before.custody(PACKS[it]) for it in "abc"]
    tote = next((it for it in reversed(found) if it.containers and it.status == "active"), None)
    if tote is None or tote.shipment is not None:
        return
    member, name = tote.custodian[0].upper(), tote.outermost[-1]
    report = f"M logging {name} {WARM}" if is_logged else f"{member} inspecting {name} damaged"
    trip = Trip(
        ", ".join([*lines[:position], f"{member} attaching {name}", report, *lines[position:]])
    )
    order = sorted(range(len(trip.lines)), key=lambda it: it == position + 1)
    assert trip.play(order) == [], trip.lines
    # As in time order, the hold also reaches what the reporter goes on to put into those totes.
    reached = {it for it in "abcKLP" if name in _chain(before, it)}
    clean = Trip(", ".join(lines))
    for index, line in enumerate(() if is_logged else lines):
        assert clean.play([index]) == []
        who, step, parent, *added = line.split()
        if index >= position and (who, step) == (member, "packing") and parent in reached:
            reached |= {it for it in "abcKLP" if _chain(clean, it) & {*added}}
    for each in found:
        now = trip.custody(each.item)
        if each.outermost == tote.outermost and now.status == "active":
            assert now.holds, (each.item, trip.lines)
        elif now.status == "active" and not now.containers and each.item[-1] not in reached:
            assert not now.holds, (each.item, trip.lines)


def _chain(trip: Trip, name: str) -> set[str]:
    """Returns the letters of an item and of the containers around it."""
    found = custody_of(decoded(trip.state), ITEMS[name])
    return {name, *(it[-1] for it in (found.containers if found else ()))}


def test_a_report_pays_for_each_unpacked_quantity() -> None:
    trip = Trip("M packing K a, M inspecting K damaged")
    full, part = (quantities(*((f"{BAGS}-{it}", n, 0, "") for it in range(32))) for n in (25, 1))
    assert trip.commission("manufacturer", quantities=full, lot=None, event_time_ms=0).ok
    assert trip.pack("manufacturer", ITEMS["K"], quantities=full, event_time_ms=1, heavy=True).ok
    for _ in range(25):
        trip.pass_time(MINUTE_MS)
        assert trip.unpack("manufacturer", ITEMS["K"], quantities=part).ok
    assert (trip.accepts(1), trip.accepts(1, heavy=True)) == (False, True)


@pytest.mark.parametrize(("cases", "is_reached"), [(4, True), (80, False)])
def test_a_large_pallet_loses_no_report(cases: int, is_reached: bool) -> None:
    trip = Trip(f"M attaching P, M shipping P H, M logging P {WARM}, H receiving P, H unpacking P")
    names = {f"urn:{it}": [pack(f"{it}-{n}", VACCINE) for n in range(250)] for it in range(cases)}
    for case, packs in names.items():
        assert trip.commission("manufacturer", *packs, event_time_ms=0).ok
        assert trip.pack("manufacturer", case, *packs, event_time_ms=1).ok
    assert trip.pack("manufacturer", ITEMS["P"], *names, event_time_ms=2).ok
    assert trip.play([0, 1, 3, 4]) == []
    assert all(trip.unpack("hospital", it).ok for it in names)
    assert not trip.accepts(2)
    assert trip.accepts(2, heavy=True)
    assert all(trip.custody(it).holds for each in names.values() for it in each) == is_reached
    assert ("shipment.corrected" in trip.alerted("hospital")) != is_reached


@pytest.mark.parametrize("ending", ["destroying K", "shipping K returned"])
@pytest.mark.parametrize("is_backdated", [False, True])
def test_a_case_that_left_on_hold_backs_no_shipping(ending: str, *, is_backdated: bool) -> None:
    bought = "M packing K 10, M shipping K H, H receiving K"
    sold = "H shipping 4 W, W receiving 4, W shipping 4"
    trip = Trip(f"{bought}, H {ending}, H stock_taking 4, {sold}")
    *_, gone, count, shipping, _, _ = trip.actions
    assert trip.play(range(3)) == []
    assert trip.submit("regulator-admin", quarantine(ITEMS["K"])).ok
    assert trip.accepts(3)
    if is_backdated:
        assert trip.capture("hospital", replace(shipping, event_time_ms=gone.event_time_ms - 1)).ok
        assert trip.play([6, 7]) == ["W shipping 4"]
        assert "shipment.unbacked" in trip.alerted("regulator")
    else:
        assert trip.capture("hospital", replace(count, disposition="completeness_verified")).ok
        assert trip.capture("hospital", shipping).code == "supply.unverified"


@pytest.mark.parametrize("order", [quarantine, suspect_report, None])
@pytest.mark.parametrize("ending", ["shipping K", "mixing K i", "dispensing K"])
@pytest.mark.parametrize("reuse", ["", ", H packing K b"])
@pytest.mark.parametrize(("goods", "subject"), [("c", "c"), ("4", BAGS)])
def test_held_goods_that_leave_by_a_late_packing_are_followed(
    goods: str, subject: str, ending: str, reuse: str, order: Any
) -> None:
    bought = "M packing K a, M shipping K b c 10 H, H receiving K b c 10"
    trip = Trip(f"{bought}, H packing K {goods}, H {ending}{reuse}")
    assert trip.play([0, 1, 2, *range(4, len(trip.lines))]) == []
    assert not order or trip.submit("regulator-admin", order(ITEMS.get(subject, subject))).ok
    assert trip.accepts(3)
    assert ("shipment.corrected" in trip.alerted("regulator")) == bool(order)
    assert "mixing" not in ending or bool(trip.custody(ITEMS["i"]).holds) == bool(order)


@pytest.mark.parametrize(("goods", "subject"), [("c", "c"), ("4", BAGS)])
def test_held_goods_that_were_unpacked_in_time_spoil_no_product(goods: str, subject: str) -> None:
    bought = "M packing K b, M shipping K a c 10 H, H receiving K a c 10"
    trip = Trip(f"{bought}, H packing K {goods}, H unpacking K, H packing K a, H mixing K i")
    assert trip.play([0, 1, 2, 4, 5, 6]) == []
    assert trip.submit("regulator-admin", quarantine(ITEMS.get(subject, subject))).ok
    assert trip.accepts(3)
    assert not trip.custody(ITEMS["i"]).holds
    assert "shipment.corrected" not in trip.alerted("regulator")


@pytest.mark.parametrize("order", [quarantine, suspect_report])
@pytest.mark.parametrize("case", ["K", "P"])
@pytest.mark.parametrize(
    ("ending", "counted"),
    [
        ("H storing P", 14),
        *(
            (ending, counted)
            for ending in (
                "H destroying P",
                "H unpacking P, H destroying K",
                "H shipping P returned",
                "H shipping P returned M, M receiving P",
            )
            for counted in (4, 0)
        ),
    ],
)
def test_a_surplus_that_may_be_from_a_held_case_raises_an_alert(
    ending: str, counted: int, case: str, order: Any
) -> None:
    """The surplus comes from a count, or from a compounding that is dated before the ending."""
    bought = "M packing K 10, M packing P K, M shipping P H, H receiving P"
    trip = Trip(f"{bought}, H mixing 4 i, {ending}, H stock_taking {counted or 1}")
    assert trip.play(range(4)) == []
    assert trip.submit("regulator-admin", order(ITEMS[case])).ok
    assert trip.play(range(5, len(trip.lines) - 1)) == []

    def told() -> list[str]:
        return [
            it for it in (*MEMBERS.values(), "regulator") if "shipment.unbacked" in trip.alerted(it)
        ]

    assert told() == []
    count = replace(trip.actions[-1], disposition="completeness_verified")
    lie = count if counted else trip.actions[4]
    assert trip.capture("hospital", lie).ok
    assert "regulator" in told()
    assert "wholesaler" not in told()
    page = partial(alerts, trip.state, "regulator", trip.timestamp_ms)
    pages = [page(1)]
    while after := pages[-1].next:
        pages.append(page(1, after))
    unbacked = [it for each in pages for it in each.alerts if it.kind == "shipment.unbacked"]
    assert [(it.subject, *it.details) for it in unbacked] == [(BAGS, "hospital", ITEMS[case])]
    assert trip.capture("hospital", replace(lie, declaration=digest("wrong"))).ok
    assert told() == []


@pytest.mark.parametrize(
    "packed", ["M packing K 10, M packing P K", "M packing P 9, M packing P 1"]
)
def test_refilling_a_held_case_does_not_hide_a_surplus(packed: str) -> None:
    bought = f"{packed}, M shipping P c H, H receiving P c"
    trip = Trip(f"{bought}, H stock_taking 14, H shipping P returned, H packing P c")
    trip.actions[4] = replace(trip.actions[4], disposition="completeness_verified")
    assert trip.play(range(4)) == []
    assert trip.submit("regulator-admin", quarantine(ITEMS["P"])).ok
    assert trip.play(range(4, 7)) == []
    assert "shipment.unbacked" in trip.alerted("regulator")


@pytest.mark.slow
@pytest.mark.parametrize("in_cases", [False, True])
def test_a_held_truckload_raises_no_alert_about_its_custodian(*, in_cases: bool) -> None:
    trip = Trip("M storing a")
    pallet, cases = ITEMS["P"], [f"urn:{it}" for it in range(250)]

    def move(action: Any, parent: str, items: list[str]) -> None:
        event = trip.event("aggregation", action, "other", items, parent=parent)
        assert trip.capture("manufacturer", event).ok

    for number, case in enumerate(cases):
        packs = [pack(f"{number}x{it}") for it in range(1 if in_cases else 160)]
        assert trip.commission("manufacturer", *packs).ok
        move("ADD", case if in_cases else pallet, packs)
    if in_cases:
        move("ADD", pallet, cases)
    assert trip.submit("regulator-admin", quarantine(pallet)).ok
    move("DELETE", pallet, [])
    assert "shipment.corrected" not in trip.alerted("regulator")
