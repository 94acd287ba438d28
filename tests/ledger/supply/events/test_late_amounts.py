"""Quantities add up in any order of arrival, and backdating creates no usable goods (ADR 0077)."""

from collections import Counter
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.types import DAY_MS, MINUTE_MS
from ledger.schema.goods import (
    DISPENSING,
    EVENT,
    EXPORT,
    HOLDING,
    ProductRegister,
    ProductShare,
    RegisterAssign,
    SupplyCapture,
)
from ledger.schema.stock import (
    CARD,
    CARD_LINES_MAX,
    DEBTS,
    DEBTS_MAX,
    DELIVERY_LINES_MAX,
    DOSE_LINES_MAX,
    DRAWS_MAX,
    HOLD_LINES_MAX,
    HOLD_LOG,
    ROUTE_LINES_MAX,
    UNMATCHED,
    HoldLine,
    HoldLogEntry,
)
from ledger.state import decoded
from ledger.supply import cards, packed_amounts, timeline
from ledger.supply.amounts import millionths
from ledger.supply.custody import has_quarantined
from ledger.supply.events import delivering
from ledger.supply.holdings import Moves, free_at, loose_at
from ledger.supply.late import draws, fillings, recounting, sources
from ledger.supply.naming import product_name
from ledger.supply.queries import items, recalled
from ledger.supply.queries.alerts import alerts
from ledger.supply.queries.daily_use import Recent
from ledger.supply.queries.dry_run import dispensing_rejections
from ledger.supply.queries.evidence import attempts_of, may_be_innocent
from node.api.routes.stock_list import stock_list
from tests.ledger.governance_harness import leave
from tests.ledger.harness import DictState, digest
from tests.ledger.supply.bags import (
    CASES,
    CONTAINERS,
    COUNTS,
    ENDINGS,
    HOLDS,
    ITEMS,
    LOOSE,
    LOSSES,
    MEMBERS,
    PALLETS,
    REFUSALS,
    RETURNS,
    RIVALS,
    SIGHTINGS,
    VOIDS,
    WARDS,
    WRITE_OFFS,
    Bags,
    Story,
    begin,
    history,
    usable,
)
from tests.ledger.supply.harness import (
    GTIN,
    PREFIXES,
    ROLES,
    SupplyHarness,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality_harness import quarantine, quarantine_lift, recall
from tests.support import campaign


def debtors(chain: SupplyHarness, who: str = "manufacturer") -> list[str]:
    found = alerts(chain.state, who, chain.timestamp_ms, 99).alerts
    return [it for each in found if each.kind == "shipment.unbacked" for it in each.details]


def correctors(chain: SupplyHarness, who: str) -> list[str]:
    found = alerts(chain.state, who, chain.timestamp_ms, 99).alerts
    return [it for each in found if each.kind == "shipment.corrected" for it in each.details]


def faults(
    chain: SupplyHarness,
    lines: list[str],
    order: list[int],
    real: Bags,
    *,
    waits_end: bool = False,
    late_ms: int = 0,
) -> list[str]:
    """Captures events in `order` after `late_ms`, with a gateway's retries. Returns how the ledger
    is wrong. If `waits_end`, the events that are left are sent once more, as final."""
    story, waiting = begin(chain, ", ".join(lines)), dict[int, str]()
    chain.pass_time(late_ms)
    for turn, arrival in enumerate([*order, *(sorted(order) if waits_end else ())]):
        if turn >= len(order):
            if arrival not in waiting:
                continue
            story[arrival] = story[arrival][0], replace(story[arrival][1], may_wait=False)
        queue = [arrival]
        while queue:
            at = queue.pop(0)
            waiting[at] = (result := chain.capture(*story[at])).code
            if result.ok:
                del waiting[at]
                queue = sorted(waiting)
    found = [f"{code}: {lines[at]}" for at, code in sorted(waiting.items())]
    for who, member in MEMBERS.items():
        for place, locations in (
            (who, [member]),
            (f">{who}", [f"{it}>{member}" for it in MEMBERS.values()]),
            (f"{who} outside", [f"{member}!exported"]),
            (f"{who} lost", [f"{member}!decommissioned"]),
        ):
            count = sum(Moves().after(decoded(chain.state), lot(), it)[0] for it in locations)
            if count != real.total(place) * 10**6:
                found.append(f"stock: {place} has {count / 10**6}, not {real.total(place)}")
        if (free := usable(chain, member)) != real.total(who) - real.damaged[who]:
            found.append(f"usable: {who} has {free}")
    found += [f"uncertain: {it}" for it in uncertain(chain)]
    return found + [f"debt: {it}" for it in debtors(chain)]


@pytest.mark.parametrize(
    ("text", "order"),
    [
        ("H shipping 9 outside, H receiving 4 returned intake, H shipping 2 P", "201"),
        ("H shipping 6 outside, H receiving 6 returned intake, " * 2 + "H shipping 9 P", "03412"),
        (
            "H shipping 10 outside, H receiving 10 returned intake, " * 3 + "H shipping 10 P",
            "6420135",
        ),
        (
            (
                "H shipping 10 P, P receiving 10, P dispensing 10, P receiving 10 returned, "
                "P shipping 10 H, H receiving 10, H shipping 10 W"
            ),
            "6012345",
        ),
        ("H packing case 4, H packing case 6, H dispensing case", "120"),
        (
            (
                "H packing tote 9, H unpacking tote, H packing case 3, H dispensing tote, "
                "H dispensing case, H administering 1, H receiving 1 returned"
            ),
            "0536241",
        ),
        (
            (
                "H dispensing 10, H receiving 10 returned, H packing case 10, H dispensing case, "
                "H administering 1, H receiving 9 returned"
            ),
            "045231",
        ),
        ("H shipping 5 P, P receiving 1, P shipping 1 outside", "021"),
        (
            (
                "H shipping 9 P, H void_shipping 9 P, H inspecting 4 damaged, H shipping 6 P, "
                "P receiving 6"
            ),
            "04123",
        ),
        (
            (
                "H packing case 8, H shipping case W, W receiving case, W stock_taking 8, "
                "W unpacking case 8, W inspecting 3 damaged"
            ),
            "014352",
        ),
        ("H packing case 10, H unpacking case, H packing case 8, H shipping case P", "2301"),
        ("H dispensing 9, H packing case 1, H unpacking case 1, H shipping 1 W", "3102"),
        (
            (
                "H dispensing 2, H packing case 8, H packing pallet case, H shipping pallet P, "
                "H receiving 2 returned, H shipping 2 W"
            ),
            "012534",
        ),
        (
            (
                "H packing case 9, H packing case 1, H stock_taking 10, H shipping case P, "
                "P receiving case, P stock_taking 10, P unpacking case"
            ),
            "0234561",
        ),
        (
            (
                "H packing case 10, H shipping case W, W receiving case, W stock_taking 10, "
                "W shipping case H, H receiving case, H shipping case W, W receiving case, "
                "W unpacking case 10"
            ),
            "068312475",
        ),
        (
            (
                "H packing case 9, H shipping case P, P receiving case, P stock_taking 9, "
                "P packing pallet case, P shipping pallet H, H receiving pallet, "
                "H unpacking pallet case"
            ),
            "07145623",
        ),
        (
            (
                "H shipping 10 P, P receiving 10, P packing tote 10, P shipping tote H, "
                "H receiving tote, H stock_taking 10, H unpacking tote 10, H packing tote 9"
            ),
            "05741236",
        ),
        (
            ("H shipping 2 P, H packing tote 2, H shipping tote P, P receiving 2, P dispensing 2"),
            "12403",
        ),
        (
            (
                "H shipping 1 P, P receiving 1, P administering 1, H packing tote 8, "
                "H packing pallet tote, H shipping pallet P, P receiving pallet, "
                "P shipping pallet H, H receiving pallet"
            ),
            "345267018",
        ),
        (
            (
                "H packing tote 10, H unpacking tote, H shipping tote P, H shipping 10 P, "
                "P receiving 10, P dispensing 10, P receiving tote"
            ),
            "0256134",
        ),
        (
            (
                "H packing tote 10, H shipping tote W, W receiving tote, W unpacking tote 10, "
                "W packing case 10, W shipping case H, W shipping tote H, H receiving case, "
                "H unpacking case 10, H shipping 10 P, H receiving tote"
            ),
            "90a12345678",
        ),
        (
            (
                "H packing tote 10, H unpacking tote 10, H shipping tote P, H shipping 10 P, "
                "P receiving 8, P receiving tote, P packing tote 1"
            ),
            "3465021",
        ),
        (
            (
                "H packing case 10, H unpacking case, H packing case 10, H shipping case P, "
                "P receiving case, P unpacking case 10"
            ),
            "203541",
        ),
        (
            (
                "H packing tote 10, H unpacking tote, H shipping 9 P, H shipping tote W, "
                "P receiving 4, P receiving 4, P shipping 7 W"
            ),
            "0324561",
        ),
        (
            (
                "H shipping 1 P, P receiving 1, P packing case 1, P unpacking case 1, "
                "P stock_taking 1, P shipping 1 H, P packing pallet case, P shipping pallet H"
            ),
            "05264731",
        ),
        (
            (
                "H shipping 4 outside, H shipping 4 P, P receiving 4, P packing case 1, "
                "P unpacking case, P shipping case H, H receiving case, P shipping 4 H, "
                "H receiving 4, H shipping 4 P"
            ),
            "1235690478",
        ),
        (
            (
                "H packing case 4, H packing tote 4, H shipping tote P, H shipping case P, "
                "P receiving tote, P stock_taking 4, P unpacking tote 2, P administering 1, "
                "P administering 1"
            ),
            "103758246",
        ),
        (
            (
                "H shipping 7 P, H packing tote 3, H shipping tote P, P receiving 3, "
                "P packing case 3, P stock_taking 3, P unpacking case, P shipping 3 outside"
            ),
            "05371246",
        ),
        (
            (
                "H packing tote 10, H unpacking tote 5, H shipping 5 W, H shipping tote P, "
                "W receiving 5, W shipping 5 P, P receiving 5, P compounding 1, P stock_taking 4, "
                "P compounding 1"
            ),
            "2401378956",
        ),
        (
            (
                "H shipping 10 P, P receiving 10, P shipping 10 H, H receiving 1, H receiving 9, "
                "H packing tote 10, H unpacking tote 10, H dispensing 1, H shipping 9 P, "
                "H shipping tote P, P receiving tote"
            ),
            "759a8234601",
        ),
        (
            (
                "H shipping 6 W, H inspecting 4 damaged, W receiving 5, W shipping 5 H, "
                "H receiving 4, H administering 1"
            ),
            "510423",
        ),
        (
            (
                "H dispensing 6, H packing tote 4, H shipping tote P, P receiving tote, "
                "P unpacking tote, P compounding 1, P shipping 3 H, H receiving 2, "
                "H packing case 1, H packing pallet case"
            ),
            "1890234567",
        ),
    ],
)
def test_a_difficult_order_gives_the_true_stock(
    chain: SupplyHarness, text: str, order: str
) -> None:
    lines, real = text.split(", "), Bags()
    assert all(map(real.happen, lines))
    assert not faults(chain, lines, [int(it, 16) for it in order], real)


@pytest.mark.parametrize("step", ["dispensing", "destroying", "shipping"])
def test_a_case_that_is_named_beside_its_pallet_leaves_too(chain: SupplyHarness, step: str) -> None:
    text = "H packing case 6, H packing pallet case 1, H unpacking pallet case"
    story = begin(chain, f"{text}, H {step} case pallet")
    assert all(chain.capture(*story[it]).ok for it in (0, 1, 3, 2))
    assert usable(chain, MEMBERS["H"]) == 3


PARAGRAPHS = Path(__file__).with_name("rare_orders.txt").read_text().split("\n\n")
RARE_ORDERS = [each for each in PARAGRAPHS if not each.startswith("#")]


@pytest.mark.parametrize("number", range(len(RARE_ORDERS)))
def test_a_rare_order_gives_the_true_stock(chain: SupplyHarness, number: int) -> None:
    text, *expected = map(str.strip, RARE_ORDERS[number].split(";"))
    rows = [each.strip().split(maxsplit=1) for each in text.split(",")]
    arrivals = sorted((int(place), at) for at, (place, _) in enumerate(rows) if place != "-")
    lines, real = [line for _, line in rows], Bags()
    assert all(map(real.happen, lines))
    order, waits_end = [at for _, at in arrivals], "final" in expected
    late_ms = DAY_MS if "outage" in expected else 0
    found = faults(chain, lines, order, real, waits_end=waits_end, late_ms=late_ms)
    assert found == [it for it in expected if it not in {"final", "outage"}], text


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("P stock_taking 7, P shipping 7 W", 0),
        ("P stock_taking 7, P shipping case W", 1),
        ("P stock_taking 6, P shipping 6 W", 0),
        ("P stock_taking 3, P shipping tote W", 1),
        ("P stock_taking 9, P unpacking case, P shipping tote W, P shipping 7 W", 0),
        ("P stock_taking 2, P unpacking tote", 4),
        ("P stock_taking 7, P receiving case", 13),
    ],
)
def test_a_surplus_is_a_case_whose_receipt_is_not_reported(
    chain: SupplyHarness, text: str, left: int
) -> None:
    sent = "H shipping 1 P, P receiving 1, H packing case 6, H packing tote 2"
    for who, event in begin(chain, f"{sent}, H shipping case tote P, {text}"):
        assert chain.capture(who, replace(event, may_wait=False)) == OK
    assert (usable(chain, "pharmacy"), debtors(chain)) == (left, [])


COUNTED_CASE = (
    "H shipping 1 P, P receiving 1, H packing case 6, H shipping case P, P stock_taking 8"
)


def test_a_withdrawn_count_puts_its_case_back_on_the_way(chain: SupplyHarness) -> None:
    story = [(who, replace(it, may_wait=False)) for who, it in begin(chain, COUNTED_CASE)]
    assert all(chain.capture(*each).ok for each in story)
    assert chain.declare(*story[-1]) == OK
    assert usable(chain, "pharmacy") == 1


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_count_does_not_block_a_voiding(chain: SupplyHarness, is_earlier: bool) -> None:
    *lines, count = COUNTED_CASE.split(", ")
    ending = [count, "H void_shipping case P"][:: -1 if is_earlier else 1]
    story = begin(chain, ", ".join(lines + ending))
    for who, event in sorted(story, key=lambda it: it[1].step == "void_shipping"):
        assert chain.capture(who, replace(event, may_wait=False)) == OK
    assert (usable(chain, "pharmacy"), debtors(chain)) == (8, [])


def test_a_case_that_was_counted_before_its_shipping_arrived_can_be_sold(
    chain: SupplyHarness,
) -> None:
    text = "H shipping 1 P, P receiving 1, H packing case 6, H shipping case P, P stock_taking 7"
    *story, late, count, (who, sale) = begin(chain, f"{text}, P shipping 5 W")
    assert all(chain.capture(*each).ok for each in (*story, count, late))
    assert chain.capture(who, replace(sale, may_wait=False)) == OK
    assert (usable(chain, who), debtors(chain)) == (2, [])


def uncertain(chain: SupplyHarness) -> str:
    """Returns the letters of the members that are asked to count again."""
    return "".join(
        letter
        for letter, member in MEMBERS.items()
        for it in alerts(chain.state, member, chain.timestamp_ms, 99).alerts
        if (it.kind, it.subject) == ("stock.uncertain", lot())
    )


@pytest.mark.parametrize("shipped", ["case", "tote"])
@pytest.mark.parametrize("used", [1, 5])
def test_stock_is_uncertain_if_either_case_may_have_been_opened(
    chain: SupplyHarness, shipped: str, used: int
) -> None:
    """The events are the same whether the shipped container is full or not."""
    text = f"H packing case 5, H packing tote 5, H dispensing {used}, H shipping {shipped} P"
    first, second, use, shipping, (who, count) = begin(chain, f"{text}, H stock_taking 5")
    assert chain.capture(*first) == chain.capture(*second) == OK
    start = dict(chain.state.scan(b""))
    for order in permutations((use, shipping)):
        chain.state = DictState(dict(start))
        assert [(chain.capture(*it), uncertain(chain)) for it in order] == [(OK, ""), (OK, "H")]
        assert (chain.capture(who, count), uncertain(chain)) == (OK, "")


@pytest.mark.parametrize("shipped", ["case", "tote"])
@pytest.mark.parametrize("order", ["01234", "01243", "01342"])
def test_a_later_use_shows_which_case_was_opened(
    chain: SupplyHarness, shipped: str, order: str
) -> None:
    text = f"H packing case 5, H packing tote 5, H dispensing 3, H shipping {shipped} P"
    story = begin(chain, f"{text}, H dispensing 5, P receiving {shipped}, H dispensing 1")
    assert all(chain.capture(*story[int(at)]).ok for at in f"{order}5")
    assert chain.capture(*story[6]).code == "supply.not_enough"
    assert (usable(chain, "hospital"), usable(chain, "pharmacy"), debtors(chain)) == (0, 2, [])


@pytest.mark.parametrize(
    ("text", "order"),
    [
        ("P receiving 2, P receiving case, P stock_taking 8", "01352 4"),
        ("P receiving 2, P stock_taking 2", "0412 3"),
        ("P receiving 2, P stock_taking 2, P stock_taking 2", "04512 3"),
        ("P receiving 2, P receiving case, P stock_taking 8, P unpacking case", "012365 4"),
        ("P receiving case, P receiving 2, P dispensing 1, P shipping case W", "012356 4"),
        ("P receiving case, P dispensing 1, P shipping case W, P receiving 2", "01245 36"),
    ],
)
def test_stock_is_uncertain_while_a_receipt_could_change_it(
    chain: SupplyHarness, text: str, order: str
) -> None:
    story = begin(chain, f"H shipping 2 P, H packing case 6, H shipping case P, {text}")
    for part, asked in zip(order.split(), ("P", ""), strict=True):
        assert all(chain.capture(*story[int(at)]).ok for at in part)
        assert uncertain(chain) == asked


@pytest.mark.parametrize(("limit", "asked"), [(1, "P"), (2, "")])
@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_a_count_of_too_many_cases_is_uncertain(
    chain: SupplyHarness,
    monkeypatch: pytest.MonkeyPatch,
    limit: int,
    asked: str,
    is_withdrawn: bool,
) -> None:
    text = "H packing case 6, H packing tote 2, H shipping case tote P, P stock_taking 8"
    story = [(who, replace(it, may_wait=False)) for who, it in begin(chain, text)]
    assert all(chain.capture(*each).ok for each in (story if is_withdrawn else story[:-1]))
    monkeypatch.setattr(draws, "MOVED_MAX", limit)
    assert (chain.declare if is_withdrawn else chain.capture)(*story[-1]) == OK
    assert uncertain(chain) == asked


@pytest.mark.parametrize(("extra", "asked"), [(-1, ""), (1, "H")])
@pytest.mark.parametrize("serialized", [False, True])
def test_an_event_whose_counterpart_is_forgotten_asks_for_a_count(
    chain: SupplyHarness, serialized: bool, extra: int, asked: str
) -> None:
    if serialized:
        text, limit = "H storing a, H dispensing 1, H administering 1", DOSE_LINES_MAX
        churn = ", H dispensing a, H receiving a returned"
    else:
        text, limit = "H shipping 2 P, H void_shipping 2 P", ROUTE_LINES_MAX
        churn = ", H shipping 1 P, H void_shipping 1 P"
    text += churn * (limit // 2 + extra) + ", H stock_taking 3"
    first, late, *rest, count = begin(chain, text, serialized=serialized)
    assert all(chain.capture(*each).ok for each in (first, *rest, late))
    assert uncertain(chain) == asked
    if serialized and asked:  # The dose has left the stock twice.
        one = quantities((lot(), 1, 0, ""))
        assert chain.receive("hospital", quantities=one, disposition="returned") == OK
    assert (chain.capture(*count), uncertain(chain)) == (OK, "")


def test_a_surplus_may_be_a_tote_whose_trip_was_late(chain: SupplyHarness) -> None:
    story = begin(
        chain,
        "H packing tote 10, H shipping tote P, P shipping tote W, W receiving tote, "
        "W shipping tote P, P receiving tote, P shipping tote H, H stock_taking 10, "
        "H shipping tote P",
    )
    waiting = [story[int(at)] for at in "085267431"]
    for _ in story:
        waiting = [each for each in waiting if not chain.capture(*each).ok]
    assert (waiting, uncertain(chain)) == ([], "H")


def fill_card(chain: SupplyHarness, who: str, event: SupplyCapture) -> None:
    """Repeats an event with a tiny quantity until its member's card has no earlier lines."""
    for number in range(CARD_LINES_MAX):
        new = replace(event, event=digest(f"line {number}"), event_time_ms=chain.timestamp_ms)
        assert chain.capture(who, replace(new, quantities=quantities((lot(), 1, -2, "")))) == OK


def test_a_doubt_outlasts_its_line(chain: SupplyHarness) -> None:
    text = "H shipping 4 P, H void_shipping 4 P, P dispensing 4, P administering 1"
    shipping, voiding, use, dose = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (shipping, use, voiding))
    fill_card(chain, *dose)
    assert uncertain(chain) == "P"


def test_a_late_repeat_takes_no_case_off_its_pallet(chain: SupplyHarness) -> None:
    text = "H packing case 9, H packing pallet case, H shipping pallet P, H shipping case P"
    *story, repeat, receipt = begin(chain, f"{text}, P receiving pallet")
    assert all(chain.capture(*each).ok for each in (*story, receipt))
    chain.capture(*repeat)
    assert usable(chain, "pharmacy") == 9


TRIP = (
    "H packing case 4, H shipping case P, P receiving case, H stock_taking 5, P shipping case H, "
    "H receiving case, H unpacking case 1, H unpacking case 1, H unpacking case 1"
)
DOSES = "H dispensing 1, H dispensing 1, H dispensing 1"
LIMITS = {
    "containers": ((recounting, "CONTAINERS_MAX", 0), TRIP, "036781245", "H"),
    "count last": ((recounting, "CONTAINERS_MAX", 0), TRIP, "067812453", "H"),
    "moved": ((recounting, "MOVED_MAX", 0), TRIP, "036781245", "H"),
    "history": ((timeline, "LOOK_BACK_MAX", 3), TRIP, "012465783", "H"),
    "fillings": ((fillings, "FILLINGS_MAX", 2), TRIP, "036781245", "H"),
    "late filling": (
        (fillings, "FILLINGS_MAX", 2),
        "H packing case 1, H packing case 2, H unpacking case, H packing case 1, H packing case 3",
        "02341",
        "H",
    ),
    "shipped draws": (
        (draws, "DRAWS_MAX", 2),
        f"H packing case 5, H packing tote 5, H shipping case P, {DOSES}, P receiving case",
        "0134526",
        "HP",
    ),
    "loan": (
        (sources, "DRAWS_MAX", 0),
        (
            "H packing case 5, H packing tote 5, H unpacking case 2, H shipping case tote P, "
            "P receiving case tote, P unpacking case, P dispensing 5"
        ),
        "0134562",
        "HP",
    ),
    "spare draws": (
        (draws, "DRAWS_MAX", 2),
        f"H packing case 5, H dispensing 5, H receiving 5 returned, {DOSES}",
        "013452",
        "H",
    ),
}


@pytest.mark.parametrize("name", LIMITS)
def test_a_limit_asks_for_a_count(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    limit, text, order, expected = LIMITS[name]
    *story, (who, count) = begin(chain, f"{text}, H stock_taking 10")
    start, late = dict(chain.state.scan(b"")), [story[int(at)] for at in order]

    def asked_after(events: Story) -> str:
        chain.state = DictState(dict(start))
        assert [chain.capture(*each) for each in events] == [OK] * len(events)
        return uncertain(chain)

    assert not asked_after(late)
    monkeypatch.setattr(*limit)
    assert not asked_after(story)
    assert asked_after(late) == expected
    count = replace(count, event_time_ms=chain.timestamp_ms)
    assert chain.capture(who, count) == OK
    assert uncertain(chain) == expected.replace("H", "")
    assert chain.declare(who, count) == OK
    assert uncertain(chain) == expected


@pytest.mark.parametrize(("is_full", "is_late"), [(False, True), (True, False), (True, True)])
def test_a_full_card_asks_for_a_count(chain: SupplyHarness, is_full: bool, is_late: bool) -> None:
    *story, dose, (who, count) = begin(chain, f"{TRIP}, H dispensing 1, H stock_taking 9")
    early, late = ("03678", "1245") if is_late else ("012345678", "")
    assert all(chain.capture(*story[int(at)]).ok for at in early)
    if is_full:
        fill_card(chain, *dose)
    assert all(chain.capture(*story[int(at)]).ok for at in late)
    expected = "H" * (is_full and is_late)
    assert uncertain(chain) == expected
    count = replace(count, event_time_ms=chain.timestamp_ms)
    assert (chain.capture(who, count), uncertain(chain)) == (OK, "")
    assert (chain.declare(who, count), uncertain(chain)) == (OK, expected)


@pytest.mark.parametrize("pallet", ["urn:pallet", "urn:rack"])
def test_a_late_pallet_leaves_with_every_lot(chain: SupplyHarness, pallet: str) -> None:
    maker, names = "manufacturer", [f"L{it:02}" for it in range(DRAWS_MAX + 1)]
    for name in names:
        for case in ("urn:case", "urn:tote"):
            bag = quantities((lot(name), 1, 0, ""))
            assert chain.commission(maker, lot=name, quantities=bag).ok
            assert chain.pack(maker, case, quantities=bag).ok
    assert chain.pack(maker, "urn:pallet", "urn:case").ok
    assert chain.pack(maker, "urn:rack", "urn:tote").ok
    at_ms = chain.timestamp_ms
    assert chain.observe(maker, "storing", "urn:rack").ok
    for name in names:
        assert chain.ship(maker, "pharmacy", quantities=quantities((lot(name), 1, 0, ""))).ok
    assert chain.ship(maker, "hospital", pallet, event_time_ms=at_ms, heavy=True) == OK
    ((_, shipment),) = items.shipments_to(chain.state, "hospital", 9)
    assert len(shipment.shipped) == len(names)


def test_a_lot_that_has_left_a_busy_pallet_is_not_overlooked(chain: SupplyHarness) -> None:
    loading = "H packing case 4, H packing pallet case, " + "H storing pallet, " * 64
    trip = "H shipping pallet P, H stock_taking 6, P shipping pallet H, H receiving pallet"
    *story, out, count, back, receipt, last = begin(
        chain, f"{loading}H receiving pallet, {trip}, H unpacking pallet case"
    )
    assert all(chain.capture(*each).ok for each in (*story, count, receipt, last, out, back))
    assert usable(chain, "hospital") == 10 or "H" in uncertain(chain)


def test_a_late_pallet_leaves_with_what_was_drawn_from_it(chain: SupplyHarness) -> None:
    text = "H packing case 6, H packing tote 4, H packing pallet case tote, H unpacking pallet tote"
    *packings, off, shipping, dose = begin(chain, f"{text}, H shipping pallet P, H dispensing 3")
    assert all(chain.capture(*each).ok for each in (*packings, dose, off, shipping))
    assert usable(chain, "hospital") == 1


def test_a_sender_cannot_take_back_what_was_counted(chain: SupplyHarness) -> None:
    text = "H packing case 10, H unpacking case 1, H shipping case P, P unpacking case 10"
    packing, late, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (packing, *rest))
    who, event = late
    assert chain.capture(who, replace(event, may_wait=False)).code == "supply.overtaken"
    assert chain.capture(who, event) == OK
    assert (usable(chain, "hospital"), usable(chain, "pharmacy")) == (0, 10)


@pytest.mark.parametrize("use", ["P dispensing 10", "P unpacking case, P dispensing 10"])
def test_a_sender_gains_nothing_by_unpacking_what_was_used(chain: SupplyHarness, use: str) -> None:
    text = f"H packing case 10, H unpacking case 4, H shipping case P, {use}, H shipping 4 W"
    packing, late, *rest, sale = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (packing, *rest))
    before = items.holders(chain.state, lot(), limit=9)
    assert chain.capture(*late) == OK
    assert items.holders(chain.state, lot(), limit=9) == before
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert "shipment.corrected" in [it.kind for it in found]
    assert chain.capture(*sale) == OK
    assert debtors(chain) == debtors(chain, "wholesaler") == ["hospital"]


def test_taking_back_a_used_tote_makes_no_debtor_of_its_receiver(chain: SupplyHarness) -> None:
    text = "H packing tote 10, H packing pallet tote, H unpacking pallet tote, H shipping pallet P"
    story = begin(chain, f"{text}, P receiving pallet, P shipping 6 W, W receiving 6")
    assert all(chain.capture(*story[at]).ok for at in (0, 1, 3, 4, 5, 6, 2))
    assert (debtors(chain), usable(chain, "hospital"), usable(chain, "wholesaler")) == ([], 4, 6)


def test_a_receipt_closes_the_shipment_of_the_sender_that_it_names(chain: SupplyHarness) -> None:
    text = "H shipping 4 W, H shipping 4 P, W shipping 4 P, P receiving 4, P dispensing 3"
    first, *story = begin(chain, text)
    story[2] = "pharmacy", replace(story[2][1], shipper="wholesaler")
    assert chain.capture(*first) == OK
    start = dict(chain.state.scan(b""))
    for order in permutations(story):
        chain.state, waiting = DictState(dict(start)), list(order)
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        senders = [it.sender for _, it in items.shipments_to(chain.state, "pharmacy", 9)]
        assert (waiting, senders, usable(chain, "pharmacy")) == ([], ["hospital"], 1)


def test_a_late_shipping_takes_a_later_hold_along(chain: SupplyHarness) -> None:
    text = "H shipping 4 P, P receiving 4, H inspecting 9 damaged, H shipping 1 P"
    late, receipt, hold, after = begin(chain, text)
    assert chain.capture(*hold) == chain.capture(*late) == chain.capture(*receipt) == OK
    assert (usable(chain, "hospital"), usable(chain, "pharmacy")) == (0, 1)
    assert chain.capture(*after).code == "supply.quarantined"


@pytest.mark.parametrize(("cause", "left"), [("", 8), ("person", 0), ("vague report", 0)])
def test_a_late_unpacking_narrows_a_quarantine_without_another_cause(
    chain: SupplyHarness, cause: str, left: int
) -> None:
    packing, late, hold = begin(chain, "H packing case 10, H unpacking case, H holding 2")
    assert chain.capture(*packing) == chain.capture(*hold) == OK
    assert usable(chain, "hospital") == 0
    if cause == "person":
        assert chain.submit("hospital-nurse", quarantine(lot())) == OK
    elif cause:
        assert chain.observe("hospital", "holding", quantities=quantities((lot(), 1, 0, "LTR"))).ok
    assert chain.capture(*late) == OK
    assert usable(chain, "hospital") == left


@pytest.mark.parametrize("step", ["destroying", "decommissioning"])
@pytest.mark.parametrize("position", range(3))
def test_goods_that_come_back_from_a_write_off_keep_a_late_hold(
    chain: SupplyHarness, step: str, position: int
) -> None:
    hold, end, back = begin(chain, f"H holding 2, H {step} 2, H receiving 2 returned")
    undo = (chain.declare, end) if step == "destroying" else (chain.capture, back)
    steps: list[Any] = [(chain.capture, end), undo]
    steps.insert(position, (chain.capture, hold))
    assert all(submit(*event).ok for submit, event in steps)
    assert usable(chain, "hospital") == 8


@pytest.mark.parametrize("seed", range(8))
def test_no_order_frees_damaged_goods(chain: SupplyHarness, seed: int) -> None:
    rng = Random(seed)
    lines, real = history(rng, LOOSE + (HOLDS + WRITE_OFFS) * 2, 14)
    found = faults(chain, lines, rng.sample(range(len(lines)), len(lines)), real)
    if not any(it.startswith("supply.quarantined") for it in found):
        assert all(it.startswith("usable") for it in found), lines
        for who, member in MEMBERS.items():
            assert usable(chain, member) <= real.total(who) - real.damaged[who], lines


@pytest.mark.parametrize("seed", range(campaign.examples(6)))
def test_a_timely_return_takes_damaged_goods_first(chain: SupplyHarness, seed: int) -> None:
    lines, real = history(Random(seed), RETURNS + VOIDS + HOLDS * 2, 12)
    assert not faults(chain, lines, list(range(len(lines))), real), lines
    assert not any(correctors(chain, it) for it in MEMBERS.values()), lines


OUTSIDE = "H shipping 10 returned outside, H receiving 10 returned intake"
RETURN = "H shipping 5 returned W, W receiving 5 returned from H"


@pytest.mark.parametrize(
    "text",
    [
        f"H inspecting 3 damaged, {RETURN}",
        f"H inspecting 8 damaged, {RETURN}",
        "H inspecting 3 damaged, H shipping 10 returned W, W receiving 10",
        "H inspecting 6 damaged, H shipping 9 returned W, H inspecting 1 damaged",
        f"H inspecting 3 damaged, {RETURN}, W shipping 4 returned P, P receiving 4",
        f"H shipping 2 P, P void_shipping 2 from H, {RETURN}",
        "H shipping 10 P, P void_shipping 10 from H, H shipping 10 returned P, P receiving 10",
        f"H inspecting 3 damaged, H inspecting 2 conformant, {RETURN}",
        f"H inspecting 3 damaged, H destroying 3, {RETURN}",
        f"H inspecting 3 damaged, {RETURN}, W inspecting 3 conformant",
        "H inspecting 3 damaged, H shipping 2 returned P, H shipping 5 returned W, P receiving 2",
        "H inspecting 3 damaged, H shipping 2 returned outside, H shipping 5 outside",
        "H inspecting 3 damaged, H inspecting 2 conformant, H shipping 10 returned outside",
        "H inspecting 3 damaged, H shipping 5 returned outside, H receiving 5 returned intake",
        f"H inspecting 3 damaged, {RETURN}, W shipping 4 returned outside",
        f"H inspecting 3 damaged, {OUTSIDE}, H shipping 10 returned P, P receiving 10",
        f"H inspecting 3 damaged, H inspecting 2 conformant, {OUTSIDE}",
        f"H inspecting 3 damaged, {OUTSIDE}, H inspecting 3 conformant",
        f"H inspecting 3 damaged, {OUTSIDE}, {OUTSIDE}",
        f"H shipping 9 outside, H receiving 9 returned intake, H inspecting 4 damaged, {OUTSIDE}",
        f"H dispensing 10, H receiving 10 returned ward, H inspecting 4 damaged, {OUTSIDE}",
    ],
)
def test_a_return_takes_damaged_goods_first_in_any_order(chain: SupplyHarness, text: str) -> None:
    lines, real, start = text.split(", "), Bags(), dict(chain.state.scan(b""))
    assert all(map(real.happen, lines))
    for order in permutations(range(len(lines))):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, list(order), real), order


@pytest.mark.parametrize("seed", sorted({*range(campaign.examples(6)), 110, 151, 156, 215, 20098}))
def test_shuffled_returns_free_no_damaged_goods(chain: SupplyHarness, seed: int) -> None:
    kinds = RETURNS[:2] * 3 + RETURNS[2:4] + HOLDS[:1] * 2 + HOLDS[1:] + REFUSALS[:1]
    rng = Random(seed)
    lines, real = history(rng, kinds + WRITE_OFFS[:1], 12)
    faults(chain, lines, rng.sample(range(len(lines)), len(lines)), real, waits_end=True)
    for who, member in MEMBERS.items():
        assert usable(chain, member) <= real.total(who) - real.damaged[who], lines


@pytest.mark.parametrize(
    ("text", "late_ms"),
    [
        (f"H inspecting 3 damaged, {RETURN}", 3 * DAY_MS),
        ("H inspecting 3 damaged, H shipping 5 W, W receiving 5", 0),
        (f"P inspecting 2 damaged, {RETURN}", 0),
    ],
)
def test_a_late_report_reaches_only_its_members_recent_returns(
    chain: SupplyHarness, text: str, late_ms: int
) -> None:
    story = begin(chain, f"H shipping 2 P, P receiving 2, {text}")
    report = story.pop(2)
    assert all(chain.capture(*each).ok for each in story)
    chain.pass_time(late_ms)
    assert (chain.capture(*report), correctors(chain, "wholesaler")) == (OK, [])
    assert usable(chain, "wholesaler") == 5


def test_a_final_report_of_returned_goods_cannot_exceed_the_stock(chain: SupplyHarness) -> None:
    text = "H inspecting 11 damaged, H shipping 10 returned W, W receiving 10"
    (who, report), *story = begin(chain, text)
    assert all(chain.capture(*each).ok for each in story)
    assert chain.capture(who, replace(report, may_wait=False)).code == "supply.not_enough"


@pytest.mark.parametrize("use", ["shipping 5 P", "packing case 5", "shipping 5 outside"])
def test_a_late_hold_stays_with_its_sender_if_the_return_is_gone(
    chain: SupplyHarness, use: str
) -> None:
    report, *story = begin(chain, f"H inspecting 3 damaged, {RETURN}, W {use}")
    assert all(chain.capture(*each).ok for each in (*story, report))
    assert (usable(chain, "hospital"), correctors(chain, "wholesaler")) == (2, ["hospital"])
    assert correctors(chain, "pharmacy") == (["wholesaler"] if use.endswith("P") else [])


@pytest.mark.parametrize(
    "text",
    [
        f"{RETURN}, W shipping 5 outside",
        "H shipping 5 returned W, W shipping 5 outside",
        RETURN + ", H shipping 1 W, W receiving 1, W shipping 1 H, H receiving 1" * 33,
    ],
    ids=["goods have left", "receipt is missing", "return is forgotten"],
)
def test_a_surrogate_lasts_while_its_hold_has_no_goods(chain: SupplyHarness, text: str) -> None:
    """The last event changes the hospital's holds, so the ledger checks the surrogate again."""
    report, *story, last = begin(chain, f"H inspecting 3 damaged, {text}, H shipping 1 returned P")
    chain.pass_time(1_000)  # The story is longer than the time that `begin` allows for it.
    assert all(chain.capture(*each).ok for each in (*story, report, last))
    assert usable(chain, "hospital") == 2


def test_the_holds_of_other_members_do_not_make_a_dispensing_heavy(chain: SupplyHarness) -> None:
    *story, use = begin(chain, "H inspecting 1 damaged, H inspecting 1 conformant, H dispensing 1")
    assert all(chain.capture(*each).ok for each in story)
    lines = tuple(HoldLine(it, (-1) ** it) for it in range(HOLD_LINES_MAX))
    full = HOLD_LOG.encode(HoldLogEntry(lines))
    others = {HOLD_LOG.key(lot(), f"member-{it}"): full for it in range(300)}
    chain.state = DictState(dict(chain.state.scan(b"")) | others)
    assert chain.capture(*use) == OK


@pytest.mark.parametrize(
    "packing", ["H packing pallet case", "H packing tote case, H packing pallet tote"]
)
@pytest.mark.parametrize("step", ["dispensing pallet", "shipping pallet outside"])
def test_a_recall_follows_a_case_that_was_not_taken_off_its_pallet(
    chain: SupplyHarness, step: str, packing: str
) -> None:
    """The last event seems to need the case, until the receipt of its own goods arrives."""
    sent = f"H packing case 8, {packing}, H shipping pallet P"
    text = f"{sent}, P receiving pallet, P {step}, H shipping 2 P, P receiving 2, P destroying 1"
    lines, real, start = text.split(", "), Bags(), dict(chain.state.scan(b""))
    assert all(map(real.happen, lines))
    opened, index = recall(lot()), DISPENSING if "dispensing" in step else EXPORT
    *first, arrival, ending, shipping, receipt, use = range(len(lines))
    for order in permutations((arrival, ending, shipping, use)):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, [*first, *order, receipt], real), order
        assert chain.submit("regulator-admin", opened) == OK
        found = recalled.dispensings(chain.state, opened.recall, "pharmacy", 9, index=index)
        assert len(found.dispensings) == 1, order


def test_a_receiver_is_told_if_a_late_shipping_ends_its_case(chain: SupplyHarness) -> None:
    """The shipping may be false, and the case may really have been taken off the pallet."""
    sent = "H packing case 6, H packing pallet case, H shipping pallet P, H shipping 2 P"
    story = begin(chain, f"{sent}, P dispensing 2, P receiving pallet, P destroying pallet")
    late = story.pop(3)
    assert all(chain.capture(*each).ok for each in (*story, late))
    assert usable(chain, "pharmacy") == 0
    assert "hospital" in correctors(chain, "pharmacy")


@pytest.mark.parametrize(
    "ending", ["P decommissioning pallet", "P dispensing pallet, P receiving case returned"]
)
def test_a_case_that_has_outlasted_its_pallet_stays_in_stock(
    chain: SupplyHarness, ending: str
) -> None:
    sent = "H packing case 6, H packing pallet case, H shipping pallet P"
    text = f"{sent}, H shipping 2 P, P receiving 2, P dispensing 2, P receiving pallet, {ending}"
    story = begin(chain, text)
    late, receipt = story.pop(3), story.pop(3)
    assert all(
        chain.capture(*each).ok for each in (*story[:4], *story[5:], story[4], late, receipt)
    )
    assert usable(chain, "pharmacy") == 6


def test_a_late_unpacking_inherits_only_the_quarantine_of_its_own_lot(chain: SupplyHarness) -> None:
    packing, late, *delivery = begin(
        chain, "H packing case 10, H unpacking case 4, H shipping case P, P receiving case"
    )
    other = quantities((lot("L2"), 5, 0, ""))
    assert chain.commission("manufacturer", quantities=other, event_time_ms=0).ok
    assert chain.ship("manufacturer", "hospital", quantities=other, event_time_ms=1).ok
    assert chain.receive("hospital", quantities=other, event_time_ms=2).ok
    mixed = replace(packing[1], quantities=(*packing[1].quantities, *other))
    assert all(chain.capture(*each).ok for each in (("hospital", mixed), *delivery))
    assert chain.submit("pharmacy-admin", quarantine(lot("L2"))) == chain.capture(*late) == OK
    assert usable(chain, "hospital") == 4


@pytest.mark.parametrize("seed", [8, 18, 39, 42, 80, 88, 104, 105, 112, 116, 122, 133, 292])
def test_shuffled_returns_to_outsiders_hold_the_damaged_goods(
    chain: SupplyHarness, seed: int
) -> None:
    kinds = (
        "shipping {n} returned outside",
        "shipping {n} outside",
        "receiving {n} returned intake",
    )
    rng = Random(f"j{seed}")
    lines, real = history(rng, kinds * 2 + HOLDS[:1] * 2 + HOLDS[1:] + RETURNS[:2], 12)
    assert not faults(chain, lines, rng.sample(range(len(lines)), len(lines)), real, waits_end=True)


@pytest.mark.parametrize("order", ["012", "120", "102"])
def test_an_intake_at_the_time_of_its_export_holds_no_more(
    chain: SupplyHarness, order: str
) -> None:
    story = begin(chain, f"H inspecting 3 damaged, {OUTSIDE}")
    at_ms = story[0][1].event_time_ms
    for who, event in (story[int(at)] for at in order):
        assert chain.capture(who, replace(event, event_time_ms=at_ms)) == OK
    assert usable(chain, "hospital") == 7


def test_a_reversed_export_keeps_the_holds_of_goods_that_a_count_lost(chain: SupplyHarness) -> None:
    text = "H stock_taking 5, H holding 6, H shipping 3 returned outside, H inspecting 2 damaged"
    count, hold, export, report = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (hold, report, count, export))
    assert chain.declare(*export) == OK
    assert sum(millionths(it.held) for _, it in HOLDING.scan(chain.state) if it.held) == 8 * 10**6


@pytest.mark.parametrize("order", ["0123", "1230", "1203"])
def test_a_reversed_intake_takes_its_hold_out_again(chain: SupplyHarness, order: str) -> None:
    story = begin(chain, f"H inspecting 3 damaged, {OUTSIDE}, H receiving 10 returned intake")
    for at in map(int, order):
        assert chain.capture(*story[at]) == OK
        assert at != 2 or chain.declare(*story[at]) == OK
    assert usable(chain, "hospital") == 7


@pytest.mark.parametrize("mark", ["returned", "damaged"])
@pytest.mark.parametrize("is_reversed", [False, True])
def test_a_return_to_an_outsider_takes_its_hold_out_and_back(
    chain: SupplyHarness, mark: str, is_reversed: bool
) -> None:
    start = dict(chain.state.scan(b""))
    for order in (1, -1):
        chain.state = DictState(dict(start))
        *story, intake = begin(
            chain,
            f"H inspecting 3 damaged, H shipping 3 {mark} outside, H receiving 3 returned intake",
        )
        assert all(chain.capture(*each).ok for each in story[::order])
        assert usable(chain, "hospital") == 7
        assert (chain.declare(*story[1]) if is_reversed else chain.capture(*intake)).ok
        assert (usable(chain, "hospital"), loose_at(decoded(chain.state), lot(), "hospital")) == (
            7,
            10**7,
        )


@pytest.mark.parametrize("is_tied", [False, True])
@pytest.mark.parametrize("then", ["P dispensing 5", "P receiving 5"])
def test_a_refusal_that_is_dated_before_its_return_holds_the_goods(
    chain: SupplyHarness, then: str, *, is_tied: bool
) -> None:
    text = f"H shipping 5 P, {then}, P void_shipping 3 from H, H shipping 3 returned P"
    *story, refusal, shipping = begin(chain, text)
    if is_tied:
        refusal = refusal[0], replace(refusal[1], event_time_ms=shipping[1].event_time_ms)
    assert all(chain.capture(*each).ok for each in (*story, shipping, refusal))
    assert usable(chain, "hospital") == 2


@pytest.mark.parametrize("is_placed", [False, True])
def test_lifting_a_quarantine_frees_no_return(chain: SupplyHarness, *, is_placed: bool) -> None:
    text = f"H packing case 5, H inspecting 7 damaged, {RETURN}, H destroying 1"
    *story, write_off = begin(chain, text)
    assert all(chain.capture(*each).ok for each in story)
    if is_placed:
        assert chain.submit("hospital-admin", quarantine(lot())) == OK
    assert chain.submit("hospital-admin", quarantine_lift(lot(), "hospital")) == OK
    assert chain.capture(*write_off) == OK
    assert (usable(chain, "hospital"), usable(chain, "wholesaler")) == (4, 0)


TWINS = "H shipping 5 returned W, H shipping 5 returned W, W receiving 10"


@pytest.mark.parametrize(
    ("text", "order", "is_tied", "left"),
    [
        (f"H holding 7, {TWINS}", "1 2 3 0", True, [0, 3]),
        (f"H holding 3, {TWINS}", "1 2 3 0", True, [0, 7]),
        (f"H holding 3, {TWINS[:-2]}5", "1 2 -2 3 0", True, [5, 2]),
        (f"H holding 3, {TWINS[:-2]}5", "0 1 2 -1 3", True, [5, 2]),
        (f"H holding 3, H inspecting 3 conformant, {RETURN}", "0 1 2 3 -1", True, [5, 2]),
        (f"H holding 3, H storing 1, {RETURN}", "1 2 3 -1 0", True, [5, 2]),
        (f"H holding 3, H destroying 3, {RETURN}", "0 1 2 3 -1", False, [5, 2]),
        (f"H holding 3, H destroying 3, {RETURN}", "0 2 3 1 -1", False, [5, 2]),
        (f"H holding 3, H destroying 3, {RETURN}", "1 2 3 0 -1", False, [5, 2]),
        (f"H holding 3, H decommissioning 2, {RETURN}", "0 2 3 1 -1", False, [5, 2]),
        (f"H holding 3, H decommissioning 2, {TWINS}", "2 3 4 0 1 -1", False, [0, 7]),
        (f"H holding 3, H shipping 2 returned P, {RETURN}", "0 1 2 3 -1", False, [5, 2]),
    ],
)
def test_a_return_keeps_its_holds_among_simultaneous_and_reversed_events(
    chain: SupplyHarness, text: str, order: str, is_tied: bool, left: list[int]
) -> None:
    """If `is_tied`, events 1 and 2 have the same time. A minus sign reverses an event."""
    story = begin(chain, text)
    if is_tied:
        story[2] = story[2][0], replace(story[2][1], event_time_ms=story[1][1].event_time_ms)
    for at in map(int, order.split()):
        assert (chain.declare if at < 0 else chain.capture)(*story[abs(at)]) == OK
    assert [usable(chain, MEMBERS[it]) for it in "HW"] == left


@pytest.mark.parametrize(
    ("text", "left"),
    [
        (f"H holding 3, {RETURN}", [5, 2]),
        (f"H holding 7, {RETURN}", [3, 0]),
        ("H holding 3, H shipping 10 returned W, W receiving 10", [0, 7]),
        (f"H holding 7, {RETURN}, H shipping 1 returned W, W receiving 1", [3, 0]),
    ],
)
def test_a_return_takes_the_hold_of_a_simultaneous_report(
    chain: SupplyHarness, text: str, left: list[int]
) -> None:
    (who, report), *story = begin(chain, text)
    story.append((who, replace(report, event_time_ms=story[0][1].event_time_ms)))
    start = dict(chain.state.scan(b""))
    for order in permutations(story):
        chain.state, waiting = DictState(dict(start)), list(order)
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        found = waiting, [usable(chain, MEMBERS[it]) for it in "HW"]
        assert found == ([], left), [story.index(it) for it in order]


@pytest.mark.parametrize(
    ("lies", "own", "left"),
    [
        ("H holding 2, H inspecting 2 conformant, " * 4, ", P holding 1, P destroying 1", 9),
        (
            "H holding 2, H inspecting 2 conformant, " * 4,
            ", P holding 1, P shipping 1 returned W",
            9,
        ),
        (
            "H holding 1, " + "H holding 0, " * HOLD_LINES_MAX + "H inspecting 2 conformant, ",
            "",
            10,
        ),
    ],
    ids=["write-off", "return", "full log"],
)
def test_a_sender_cannot_pile_up_holds_on_its_return(
    chain: SupplyHarness, lies: str, own: str, left: int
) -> None:
    """A quantity of 0 stands for a tiny one."""
    others = "H shipping 8 M, M receiving 8, M shipping 8 P, P receiving 8"
    story = begin(chain, f"{others}, {lies}H shipping 2 returned P, P receiving 2 from H{own}")
    end = 4 + lies.count(",")
    for who, event in (*story[:4], *story[end:], *story[4:end]):
        tiny = not event.quantities[0].amount.mantissa
        sizes = quantities((lot(), 1, -2, "")) if tiny else event.quantities
        assert chain.capture(who, replace(event, quantities=sizes)) == OK
    assert usable(chain, "pharmacy") == left


def test_an_old_report_reaches_a_recent_return(chain: SupplyHarness) -> None:
    report, *story = begin(chain, f"H holding 3, {RETURN}")
    chain.pass_time(4 * DAY_MS)
    for who, event in story:
        assert chain.capture(who, replace(event, event_time_ms=chain.timestamp_ms)) == OK
    assert chain.capture(*report) == OK
    assert [usable(chain, MEMBERS[it]) for it in "HW"] == [5, 2]


def test_a_circle_of_misdated_returns_does_not_burden_a_late_report(chain: SupplyHarness) -> None:
    (who, report), *story, receipt, circle = begin(
        chain, f"H holding 1, {RETURN}, W receiving 5 from W, W shipping 5 returned W"
    )
    assert all(chain.capture(*each).ok for each in (*story, circle, receipt))
    assert chain.capture(who, replace(report, quantities=quantities((lot(), 1, -3, "")))) == OK
    assert [usable(chain, MEMBERS[it]) for it in "HW"] == [5, 4.999]


def test_many_returns_cannot_block_a_late_report(chain: SupplyHarness) -> None:
    who, lots, count = "manufacturer", [lot(f"L{it}") for it in range(16)], HOLD_LINES_MAX - 2
    at_ms = chain.timestamp_ms - 1_000
    one, made = (quantities(*((it, size, 0, "") for it in lots)) for size in (1, count))
    assert chain.commission(who, quantities=made, lot=None, event_time_ms=at_ms).ok
    for _ in range(count):
        assert chain.ship(who, "wholesaler", quantities=one, disposition="returned").ok
    fields: dict[str, Any] = {"disposition": "damaged", "event_time_ms": at_ms + 1, "heavy": True}
    assert chain.observe(who, "inspecting", quantities=made, **fields) == OK
    found = alerts(chain.state, "wholesaler", chain.timestamp_ms, 99).alerts
    told = {it.subject for it in found if it.kind == "shipment.corrected"}
    routes = {it: HOLDING.get(decoded(chain.state), it, f"{who}>wholesaler") for it in lots}
    held = {name for name, it in routes.items() if it and it.held == it.amount}
    assert held
    assert held | told == set(lots)


TRIPS = [
    "H shipping 10 outside, H receiving 10 returned intake",
    "H dispensing 10, H receiving 10 returned",
    "H packing case 10, H unpacking case",
]


@pytest.mark.parametrize(
    "text",
    [
        *(f"{trip}, H inspecting {count} damaged" for trip in TRIPS for count in (3, 10)),
        f"H shipping 5 outside, {TRIPS[0].replace('10', '5', 1)}, H inspecting 10 damaged",
        "H packing case 10, H dispensing case, H receiving 8 returned, H inspecting 8 damaged",
        "H inspecting 3 damaged, H dispensing 5, H receiving 5 returned, H dispensing 7",
        f"{TRIPS[2]}, H inspecting 3 damaged, H shipping case P",
    ],
)
def test_goods_that_came_back_are_held_in_every_order(chain: SupplyHarness, text: str) -> None:
    lines, real, start = text.split(", "), Bags(), dict(chain.state.scan(b""))
    if "dispensing case" in text:  # The model does not take returns out of cases.
        real.bags["H"] = real.damaged["H"] = 8
    else:
        assert all(map(real.happen, lines))
    for order in permutations(range(len(lines))):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, list(order), real), order


@pytest.mark.parametrize("trip", TRIPS)
@pytest.mark.parametrize("held", [10, 11])
def test_a_backdated_use_of_held_goods_is_unbacked(
    chain: SupplyHarness, trip: str, held: int
) -> None:
    use, back = trip.split(", ")
    late, hold, back_later, dose = begin(chain, f"{use}, H holding {held}, {back}, H dispensing 1")
    assert chain.capture(*hold) == chain.capture(*late) == OK
    for _ in range(2):  # Goods that come back after the report cannot have been its subject.
        owing = [] if "packing" in use and held == 10 else ["hospital"]  # It still has a case.
        assert debtors(chain) == debtors(chain, "regulator") == owing
        assert (usable(chain, "hospital"), chain.capture(*dose).ok) == (0, False)
        chain.capture(*back_later)
    assert chain.submit("hospital-admin", quarantine_lift(lot(), "hospital")) == OK
    assert (usable(chain, "hospital"), debtors(chain)) == (10, [])


@pytest.mark.parametrize("use", ["H dispensing 4", "H shipping 4 outside", "H packing tote 4"])
def test_a_report_about_packed_goods_makes_no_debtor(chain: SupplyHarness, use: str) -> None:
    story = begin(chain, f"H packing case 6, {use}, H holding 5")
    start = dict(chain.state.scan(b""))
    for order in permutations(story):
        chain.state = DictState(dict(start))
        assert all(chain.capture(*each).ok for each in order)
        assert (usable(chain, "hospital"), debtors(chain)) == (0, [])


def test_held_goods_are_unbacked_once_their_case_is_dispensed(chain: SupplyHarness) -> None:
    packing, use, hold = begin(chain, "H packing case 10, H dispensing case, H holding 3")
    assert chain.capture(*hold) == chain.capture(*packing) == chain.capture(*use) == OK
    assert debtors(chain) == ["hospital"]


def test_held_goods_are_unbacked_again_once_their_return_is_withdrawn(chain: SupplyHarness) -> None:
    text = "H packing case 4, H dispensing 6, H receiving 2 returned, H holding 6"
    packing, use, back, hold = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (hold, packing, use, back))
    assert (debtors(chain), chain.declare(*back), debtors(chain)) == ([], OK, ["hospital"])


def test_no_use_passes_an_earlier_report_about_packed_goods(chain: SupplyHarness) -> None:
    text = "H shipping 4 W, H packing case 6, H holding 2, H dispensing 1, W shipping 4 H"
    *story, use, back, receipt = begin(chain, f"{text}, H receiving 4")
    assert all(chain.capture(*each).ok for each in (*story, back, receipt))
    assert chain.capture(*use).code == "supply.quarantined"


def test_a_deferred_hold_does_not_share_its_goods(chain: SupplyHarness) -> None:
    use, shipping, hold = begin(chain, "H dispensing 6, H shipping 6 W, H holding 6")
    assert chain.capture(*hold) == chain.capture(*shipping) == chain.declare(*shipping) == OK
    assert (chain.capture(*use), debtors(chain)) == (OK, ["hospital"])


@pytest.mark.parametrize("trip", TRIPS)
def test_a_withdrawn_late_use_restores_the_hold(chain: SupplyHarness, trip: str) -> None:
    late, _, hold = begin(chain, f"{trip}, H holding 3")
    assert chain.capture(*hold) == chain.capture(*late) == chain.declare(*late) == OK
    assert (usable(chain, "hospital"), debtors(chain)) == (7, [])


@pytest.mark.parametrize(
    ("text", "order", "left"),
    [
        ("H packing case 1, H holding 5, H inspecting 2 conformant, H dispensing 7", "23100", 0),
        ("H dispensing 1, H holding 5, H inspecting 5 conformant", "2001", 10),
        ("H holding 8, H inspecting 6 conformant", "011", 2),
        ("H holding 8, H inspecting 6 conformant", "110", 2),
        ("H holding 8, H inspecting 6 conformant, H dispensing 5", "0121", 0),
        ("H holding 8, H destroying 6", "110", 2),
    ],
)
def test_an_error_declaration_takes_back_only_its_own_release(
    chain: SupplyHarness, text: str, order: str, left: int
) -> None:
    """The second time that an event is in `order`, it is declared an error."""
    story = begin(chain, text)
    for turn, at in enumerate(order):
        assert (chain.declare if at in order[:turn] else chain.capture)(*story[int(at)]) == OK
    assert not has_quarantined(decoded(chain.state), "hospital", lot())
    assert (usable(chain, "hospital"), debtors(chain)) == (left, [])


@pytest.mark.parametrize("trip", TRIPS)
@pytest.mark.parametrize("cause", ["hospital", "manufacturer", "regulator", "final", "old"])
def test_no_late_use_passes_other_holds(chain: SupplyHarness, trip: str, cause: str) -> None:
    (who, late), back, hold = begin(chain, f"{trip}, H holding 3")
    assert chain.capture(*hold) == OK
    if cause == "old":
        chain.timestamp_ms += timeline.LATE_MS
    elif cause != "final":
        assert chain.submit(f"{cause}-admin", quarantine(lot())) == OK
    result = chain.capture(who, late := replace(late, may_wait=cause != "final"))
    if late.step == "packing" and cause in {"manufacturer", "regulator"}:
        assert (result, usable(chain, who)) == (OK, 0)  # These holds cover containers too.
    elif late.step == "shipping" and cause == "hospital":  # The hold goes along, and comes back.
        assert (result, chain.capture(*back), usable(chain, who)) == (OK, OK, 0)
        assert free_at(decoded(chain.state), lot(), who) == 0
    else:
        assert result.code == "supply.quarantined"
        assert may_be_innocent(decoded(chain.state), who, {0: late}, result) == late.may_wait


@pytest.mark.parametrize(
    ("finding", "left"),
    [
        ("P storing 4", 4),
        ("P holding 3", 1),
        ("P destroying 1", 3),
        ("P inspecting 1 conformant", 4),
        ("P holding 4, P inspecting 1 conformant", 1),
        ("P holding 4, P shipping 4 returned W, W receiving 4 returned", 0),
    ],
)
def test_a_provisional_hold_ends_without_the_receivers_own(
    chain: SupplyHarness, finding: str, left: int
) -> None:
    text = "H packing case 6, H unpacking case, H shipping 4 P, H holding 5, P receiving 4"
    packing, late, *rest = begin(chain, f"{text}, {finding}")
    assert all(chain.capture(*each).ok for each in (packing, *rest, late))
    assert [usable(chain, MEMBERS[it]) for it in "HPW"] == [1, left, 0]


RESENDS = (*COUNTS, "shipping {n} {to}", "void_shipping 2 {to}", "dispensing 2", "destroying 2")
LIES = (*LOOSE, *CASES, *PALLETS, *ENDINGS, *VOIDS, *RETURNS, *WRITE_OFFS, "holding {n}")
EXCUSES = (*COUNTS * 2, "decommissioning {n}", "decommissioning {n} unknown", "packing case {n}")
DELIVERIES = (
    *("shipping {n} returned {to}", "shipping 3 returned {to}", "shipping 2 {to}", "receiving 2"),
    *("receiving {n}", "receiving 3 from {to}", "void_shipping 3 {to}", "dispensing 2"),
    *("destroying 1", "packing case 2", "receiving 1 damaged", "shipping 2 damaged {to}"),
)
DELIVERY_SEEDS = (58, 92, 113, 150, 334, 341, 630, 700, 752, 954, 1412, 1462, 2453, 2873, 3072)
CIRCLE_SEEDS = (442, 3110, 4022, 4870, 5163, 5204, 8124, 8560, 8567, 50014, 70018, 70414, 70518)


@pytest.mark.parametrize("seed", sorted({*range(campaign.examples(20)), 1414, 1464, 11299, 11631}))
def test_lies_free_no_held_goods(chain: SupplyHarness, seed: int) -> None:
    check_lies(chain, seed, LIES, RESENDS)


@pytest.mark.parametrize(
    "seed",
    [*DELIVERY_SEEDS, *CIRCLE_SEEDS, 787, 1464, 2139, 2427, 2489, 2820, 3175, 4122, 7273, 21962],
)
def test_false_deliveries_free_no_held_goods(chain: SupplyHarness, seed: int) -> None:
    check_lies(chain, seed, DELIVERIES, DELIVERIES[1:4])


EXPORTS = (
    *("shipping {n} returned outside", "shipping 3 returned outside", "shipping 2 outside"),
    *("shipping {n} outside", "shipping 2 damaged outside", "receiving {n} returned intake"),
    *("receiving 2 returned intake", "receiving 3 returned intake", "shipping {n} returned {to}"),
    *("receiving 2", "dispensing 2", "packing case 2", "destroying 1"),
)


@pytest.mark.parametrize("seed", [*range(10), 182, 230, 378, 382, 458, 9142, 9434])
def test_false_exports_free_no_held_goods(chain: SupplyHarness, seed: int) -> None:
    check_lies(chain, seed, EXPORTS, EXPORTS[1:3] + EXPORTS[6:8])


def check_lies(
    chain: SupplyHarness, seed: int, lies: tuple[str, ...], common: tuple[str, ...]
) -> None:
    """Events that never happened come in any order, and some are postdated or reversed."""
    rng, lines, accepted = Random(seed), list[str](), Story()
    for kind in rng.choices([*rng.sample(lies, 8), *(EXCUSES if seed % 2 else common * 3)], k=40):
        who, to = rng.choice([("H", "P"), ("H", "P"), ("P", "H")])
        case = rng.choice(CONTAINERS[:2])
        lines.append(f"{who} {kind}".format(n=rng.randint(1, 10), to=to, case=case))
    story, has_invented = begin(chain, ", ".join([*lines[:20], "H holding 6", *lines[20:]])), False
    deferred = Counter[str]()
    assert chain.capture(*story.pop(20)) == OK
    for who, event in rng.sample(story, len(story)):
        at_ms = event.event_time_ms + rng.choice([0, 0, 0, 60_000])
        lie = replace(event, event_time_ms=at_ms, may_wait=event.vouched or rng.random() < 0.7)
        if accepted and rng.random() < 0.1:
            chain.declare(*accepted.pop(rng.randrange(len(accepted))))
        elif chain.capture(who, lie).ok:
            accepted.append((who, lie))
        found = dict(HOLDING.scan(chain.state))
        unverified = sum(card.unverified for _, card in CARD.scan(chain.state))
        amounts = {key: millionths(it.amount) for key, it in found.items() if it.amount}
        held = {key: millionths(it.held) for key, it in found.items() if it.held}
        assert sum(amounts.values()) == 10 * 10**6 + unverified
        free = sum(amounts[it] - held.get(it, 0) for it in amounts if b"destroyed" not in it)
        has_invented = has_invented or unverified > 0  # A hold can vanish with such goods.
        # A quarantine of the member's whole stock stands in for a hold that awaits its goods.
        deferred = deferred_holds(chain, deferred)
        assert has_invented or free <= 4 * 10**6 + deferred.total()
        # Only a member that is known as a debtor can have used or sold those goods.
        owing = {it.debtor for _, each in DEBTS.scan(chain.state) for it in each.debts}
        owing |= {it for _, each in DEBTS.scan(chain.state) for it in each.pledgers}
        ends = (b"dispensed", b"administered", b"consumed", b"exported")
        used = sum(amounts[it] - held.get(it, 0) for it in amounts if it.endswith(ends))
        assert has_invented or used <= 4 * 10**6 + sum(deferred[it] for it in owing)


def deferred_holds(chain: SupplyHarness, before: Counter[str]) -> Counter[str]:
    """Returns how much of their holds the members' quarantines stand in for."""
    state, found = decoded(chain.state), Counter[str]()
    for member in [it for it in MEMBERS.values() if has_quarantined(state, it, lot())]:
        # A vague report makes a quarantine last, and the ledger then forgets its other causes.
        found[member] = before[member]
        if known := UNMATCHED.get(state, lot(), member):
            events = ((it, EVENT.get(state, it.caused_by or 0)) for it in known.lines)
            found[member] = sum(
                it.change for it, cause in events if cause and not cause.holds_stock
            )
    return found


@pytest.mark.parametrize(
    ("text", "order"),
    [
        ("H void_shipping 2 damaged P, H shipping 2 returned P, H shipping 8 returned P", "3201"),
        (
            (
                "H shipping 4 returned P, H packing case 2, H holding 6, "
                "H void_shipping 2 damaged P, H shipping 3 P"
            ),
            "24013",
        ),
    ],
)
def test_a_damaged_voiding_frees_no_held_goods(chain: SupplyHarness, text: str, order: str) -> None:
    story = begin(chain, f"{text}, H holding 6")
    assert all(chain.capture(*story[int(at)]).ok for at in order)
    held = sum(millionths(it.held) for _, it in HOLDING.scan(chain.state) if it.held)
    assert held >= 6 * 10**6 or has_quarantined(decoded(chain.state), "hospital", lot())


def test_a_late_write_off_ends_no_more_holds_than_it_takes_goods(chain: SupplyHarness) -> None:
    story = begin(
        chain,
        "H shipping 2 returned P, H dispensing 4, H holding 6, H void_shipping 2 P, "
        "H destroying 2, H stock_taking 2, H stock_taking 4",
    )
    assert all(chain.capture(*story[int(at)]).ok for at in "2105346")
    assert usable(chain, "hospital") == 0


@pytest.mark.parametrize("step", ["destroying", "decommissioning"])
def test_written_off_goods_get_the_hold_of_a_late_delivery(chain: SupplyHarness, step: str) -> None:
    text = f"H shipping 4 P, P receiving 4, H shipping 3 damaged P, P receiving 3, P {step} 3"
    *story, late, write_off = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (*story, write_off, late))
    assert usable(chain, "pharmacy") == 4
    assert (chain.declare(*write_off), usable(chain, "pharmacy")) == (OK, 4)


DAMAGED = "H shipping 3 damaged P"


@pytest.mark.parametrize(
    ("text", "left"),
    [
        (f"{DAMAGED}, P receiving 3 damaged, P destroying 3", 4),
        (f"{DAMAGED}, P receiving 1, P receiving 2 damaged", 4),
        (f"{DAMAGED}, H shipping 2 P, P receiving 5 damaged", 4),
        (f"{DAMAGED}, H shipping 3 P, P receiving 3 damaged, P receiving 3", 4),
        (f"{DAMAGED}, P receiving 3, H shipping 3 P, P receiving 3 damaged", 4),
        (f"{DAMAGED}, P receiving 3 damaged, H shipping 3 P, P receiving 3", 7),
        (f"H shipping 3 P, P receiving 3, {DAMAGED}, P receiving 3 damaged", 7),
        (f"H shipping 2 P, H holding 3, {DAMAGED}, P receiving 5", 6),
    ],
)
def test_goods_that_are_reported_twice_are_held_once(
    chain: SupplyHarness, text: str, left: int
) -> None:
    shipping, receipt, *story = begin(chain, f"H shipping 4 P, P receiving 4, {text}")
    assert chain.capture(*shipping) == chain.capture(*receipt) == OK
    start, found = dict(chain.state.scan(b"")), {}
    for order in permutations(range(len(story))):
        chain.state = DictState(dict(start))
        if all(chain.capture(*story[at]).ok for at in order):
            found["".join(map(str, order))] = usable(chain, "pharmacy")
    assert set(found.values()) == {left}, found


@pytest.mark.parametrize(
    ("text", "left"),
    [
        (f"{DAMAGED}, P receiving 3, H shipping 3 P", 0),
        (f"{DAMAGED}, W shipping 3 P, P receiving 3", 0),
        (f"W shipping 3 P, {DAMAGED}, P receiving 3", 0),
        (f"{DAMAGED}, H shipping 3 P, H void_shipping 3 P, P receiving 3", 0),
        (f"W shipping 3 P, {DAMAGED}, P receiving 3 damaged, P receiving 3", 0),
        (f"H shipping 3 P, P receiving 3 damaged, {DAMAGED}, P receiving 3, W shipping 3 P", 0),
        (f"{DAMAGED}, P receiving 3, H shipping 3 P, P receiving 3 damaged, W shipping 3 P", 0),
        (f"{DAMAGED}, W shipping 3 P, P receiving 3 from W", 3),
        (f"W shipping 2 P, P receiving 2 from W, {DAMAGED}, P receiving 1, W shipping 1 P", 2),
    ],
)
def test_no_order_frees_a_damaged_delivery(chain: SupplyHarness, text: str, left: int) -> None:
    shipping, receipt, *story = begin(chain, f"H shipping 3 W, W receiving 3, {text}")
    assert chain.capture(*shipping) == chain.capture(*receipt) == OK
    start, found = dict(chain.state.scan(b"")), {}
    for order in permutations(range(len(story))):
        chain.state = DictState(dict(start))
        if all(chain.capture(*story[at]).ok for at in order):
            found[order] = usable(chain, "pharmacy")
    assert set(found.values()) == {left}, found


@pytest.mark.parametrize(("source", "left"), [("", 4), (" from H", 5)])
@pytest.mark.parametrize("limit", [2, DELIVERY_LINES_MAX])
def test_backdated_shippings_hold_only_what_may_be_theirs(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch, source: str, left: int, limit: int
) -> None:
    monkeypatch.setattr(delivering, "DELIVERY_LINES_MAX", limit)
    text = "H shipping 3 W, W receiving 3, H shipping 5 P" + ", W shipping 1 damaged P" * 2
    story = begin(chain, text + ", P receiving 2 from H" * 2 + f", P receiving 1{source}")
    assert all(chain.capture(*story[int(at)]).ok for at in "01256734")
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert usable(chain, "pharmacy") == left
    assert any(it.kind == "shipment.corrected" for it in found) == (not source)
    assert uncertain(chain) == ("P" if limit == 2 else "")


@pytest.mark.parametrize("seed", range(campaign.examples(12)))
def test_deliveries_hold_the_same_amount_in_any_order(chain: SupplyHarness, seed: int) -> None:
    """Bags overtake each other, and each member may report damage that the other does not."""
    rng, lines, underway, good = Random(seed), list[str](), list[tuple[str, str]](), 0
    for sender in rng.sample("HHHWWW", 5):
        underway.append((sender, mark := rng.choice(["", "damaged"])))
        lines.append(f"{sender} shipping 1 {mark} P")
        while underway and rng.random() < 0.5:
            _, mark = underway.pop(rng.randrange(len(underway)))
            finding = rng.choice(["", "", "damaged"])
            lines.append(f"P receiving 1 {finding}")
            good += not (mark or finding)
    start, found = dict(chain.state.scan(b"")), set()
    for _ in range(4):
        chain.state = DictState(dict(start))
        shipping, receipt, *story = begin(
            chain, ", ".join(["H shipping 3 W, W receiving 3", *lines])
        )
        waiting = [shipping, receipt, *rng.sample(story, len(story))]
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        assert not waiting
        found.add(usable(chain, "pharmacy"))
    assert found == {min(*found, good)}, lines


@pytest.mark.parametrize(
    "ending", ["P inspecting 3 conformant", "P destroying 3", "P shipping 3 returned W"]
)
def test_a_withdrawn_hold_frees_none_of_the_receivers_own(
    chain: SupplyHarness, ending: str
) -> None:
    text = f"H shipping 3 P, P receiving 3 damaged, {DAMAGED}, H void_shipping 3 P, H shipping 3 P"
    story = begin(chain, f"{text}, P receiving 3, {ending}")
    voiding = story.pop(3)
    assert all(chain.capture(*each).ok for each in story)
    before = usable(chain, "pharmacy")
    assert chain.capture(*voiding) == OK
    assert (usable(chain, "pharmacy"), usable(chain, "hospital")) == (before, 1)


@pytest.mark.parametrize(
    ("text", "order"),
    [
        pytest.param(
            "H inspecting 10 damaged, H shipping 10 returned P, P receiving 7 returned from H, "
            "P inspecting 7 conformant, P shipping 7 H, H receiving 1 from P",
            "134502",
            id="a release ends a surrogate",
        ),
        pytest.param(
            "H shipping 2 outside, H shipping 8 W, W receiving 1, W receiving 7, "
            "W inspecting 8 damaged, W inspecting 8 conformant, W shipping 2 H, H receiving 2, "
            "H inspecting 2 damaged",
            "146802375",
            id="the end of a guess matches a report",
        ),
        pytest.param(
            "H inspecting 10 damaged, H shipping 6 returned P, P receiving 1 returned from H, "
            "P receiving 5 returned from H, P inspecting 4 conformant, P inspecting 2 conformant, "
            "P shipping 6 returned H, H shipping 4 returned P, H receiving 6 returned from P, "
            "H inspecting 4 damaged",
            "2345067891",
            id="a released hold needs no surrogate",
        ),
    ],
)
def test_released_goods_become_usable(chain: SupplyHarness, text: str, order: str) -> None:
    lines, real = text.split(", "), Bags()
    assert all(map(real.happen, lines))
    assert not faults(chain, lines, [int(it, 16) for it in order], real)


MANY_HOLDS = (
    RETURNS + HOLDS * 2,
    RETURNS[:2] * 3 + RETURNS[2:4] + HOLDS * 2,
    RETURNS + HOLDS * 2 + VOIDS + REFUSALS,
    RETURNS + HOLDS * 2 + WRITE_OFFS[:1] + CASES,
    LOOSE + HOLDS * 3,
)


@pytest.mark.parametrize("late_ms", [0, 15 * MINUTE_MS], ids=["at once", "backlog"])
@pytest.mark.parametrize("seed", range(campaign.examples(len(MANY_HOLDS))))
def test_a_shuffled_history_with_many_holds(chain: SupplyHarness, seed: int, late_ms: int) -> None:
    """With more examples, some fail. That measures the limits in docs/late-event-limits.md."""
    random = Random(seed)
    lines, real = history(random, MANY_HOLDS[seed % len(MANY_HOLDS)], 14)
    order = random.sample(range(len(lines)), len(lines))
    assert not faults(chain, lines, order, real, waits_end=True, late_ms=late_ms), (lines, order)


@pytest.mark.parametrize(
    ("text", "order"),
    [
        pytest.param(
            "H inspecting 3 damaged, H shipping 7 W, H inspecting 3 conformant, "
            "H shipping 3 returned P, P receiving 3 returned from H, H packing case 3, "
            "H shipping case P, P unpacking case",
            "0345678912",
            id="a delivered hold",
        ),
        pytest.param(
            "H packing case 3, H unpacking case 3, H shipping case P, H inspecting 10 damaged, "
            "H inspecting 10 conformant, P unpacking case, H shipping 3 P, P receiving 3 from H",
            "0253678914",
            id="a provisional hold",
        ),
    ],
)
def test_a_sender_frees_no_hold_by_shrinking_its_receivers_past_stock(
    chain: SupplyHarness, text: str, order: str
) -> None:
    """The pharmacy's release is meant for the hospital's hold. The hospital withdraws that hold
    while its second event, which it then reverses, takes the case's bags from the pharmacy."""
    story = begin(chain, f"{text}, P inspecting 3 damaged, P inspecting 3 conformant")
    story = [(who, replace(event, may_wait=False)) for who, event in story]
    assert all(chain.capture(*story[int(it)]).ok for it in order)
    assert chain.declare(*story[1]) == OK
    assert usable(chain, "pharmacy") == 3


def test_a_renewed_hold_has_an_alert_until_it_is_released(chain: SupplyHarness) -> None:
    """The pharmacy's first release may be meant for the hold that the hospital then withdraws."""
    story = begin(
        chain,
        "H inspecting 3 damaged, H inspecting 3 conformant, H shipping 7 returned P, "
        "P receiving 7 returned from H, P inspecting 3 damaged" + ", P inspecting 3 conformant" * 2,
    )
    for order, expected in (("023451", (4, True)), ("6", (7, False))):
        assert all(chain.capture(*story[int(at)]).ok for at in order)
        found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
        assert (usable(chain, "pharmacy"), "quarantine" in {it.kind for it in found}) == expected


@pytest.mark.parametrize(
    "ending", ["inspecting 2 conformant", "destroying 2", "shipping 2 returned W"]
)
def test_a_withdrawn_refusal_leaves_the_senders_own_hold(chain: SupplyHarness, ending: str) -> None:
    """The hospital has already dealt with the refused bags, so only its own are still on hold."""
    story = begin(
        chain, f"H inspecting 3 damaged, H shipping 2 P, P void_shipping 2 from H, H {ending}"
    )
    assert all(chain.capture(*each).ok for each in story)
    before = usable(chain, "hospital")
    assert chain.declare(*story[2]) == OK
    assert usable(chain, "hospital") == before - 2


def test_a_renewed_hold_outlasts_goods_that_leave_and_come_back(chain: SupplyHarness) -> None:
    """The release is meant for the hold that the voiding withdraws."""
    story = begin(
        chain,
        "H shipping 3 P, P receiving 3, P dispensing 3, P receiving 3 returned ward, "
        "P inspecting 3 damaged, H shipping 3 damaged P, H void_shipping 3 P, H shipping 3 P, "
        "P receiving 3, P inspecting 3 conformant, P dispensing 3",
    )
    assert all(chain.capture(*story[int(at, 16)]).ok for at in "01457896a")
    for each in story[2:4]:
        chain.capture(*each)
    assert usable(chain, "pharmacy") == 0


@pytest.mark.parametrize("packed", [0, 4])
def test_a_senders_hold_neither_quarantines_nor_indebts_its_receiver(
    chain: SupplyHarness, packed: int
) -> None:
    """The wholesaler claims that its bag was damaged, once the pharmacy has dispensed it."""
    *story, late, claim, sending, receipt, use = begin(
        chain,
        "H packing case 4, H shipping case P, P receiving case, "
        * bool(packed)
        + "H shipping 1 W, W receiving 1, H shipping 1 P, P receiving 1 from H, P dispensing 1, "
        "W inspecting 1 damaged, W shipping 1 returned P, P receiving 1 from W, P dispensing 1",
    )
    assert all(chain.capture(*each).ok for each in (*story, sending, receipt, use, claim))
    chain.capture(*late)
    assert (usable(chain, "pharmacy"), debtors(chain)) == (packed, [])


def test_a_senders_hold_takes_only_its_own_goods_while_a_receipt_is_missing(
    chain: SupplyHarness,
) -> None:
    """The pharmacy's return seems to need the bag that it dispensed earlier."""
    *story, late, _, _, returned, claim, sending, receipt, supply, arrival = begin(
        chain,
        "H shipping 1 W, W receiving 1, H shipping 1 P, P receiving 1 from H, P dispensing 1, "
        "H shipping 1 P, P receiving 1 from H, P shipping 1 H, W inspecting 1 damaged, "
        "W shipping 1 returned P, P receiving 1 from W, H shipping 7 P, P receiving 7 from H",
    )
    assert all(chain.capture(*each).ok for each in (*story, returned, sending, receipt, claim))
    is_waiting = not chain.capture(*late).ok
    assert all(chain.capture(*each).ok for each in (supply, arrival, *[late] * is_waiting))
    assert (usable(chain, "pharmacy"), debtors(chain)) == (6, [])


def test_a_slow_clock_does_not_indebt_a_member_that_sends_goods_back(chain: SupplyHarness) -> None:
    """The hospital reports no receipt, and dates its shipping before the pharmacy's."""
    first, again, back = begin(chain, "H shipping 10 P, H shipping 7 P, P shipping 10 H")
    assert all(chain.capture(*each).ok for each in (first, back, again))
    assert debtors(chain) == []


def test_releasing_one_delivery_does_not_free_the_next(chain: SupplyHarness) -> None:
    text = f"H shipping 3 P, {DAMAGED}, P receiving 3, P inspecting 3 conformant, P receiving 3"
    assert all(chain.capture(*each).ok for each in begin(chain, text))
    assert usable(chain, "pharmacy") == 3


def test_a_receivers_voiding_holds_all_of_its_shipments(chain: SupplyHarness) -> None:
    *story, (who, voiding) = begin(chain, "H shipping 2 P, H shipping 3 P, P void_shipping 5 P")
    assert all(chain.capture(*each).ok for each in story)
    assert chain.capture(who, replace(voiding, shipper="hospital")) == OK
    assert usable(chain, "hospital") == 5


@pytest.mark.parametrize(("slow_ms", "is_renewed"), [(0, 1), (9 * MINUTE_MS, 1), (DAY_MS // 2, 0)])
def test_a_guessed_hold_has_an_alert_until_it_is_released(
    chain: SupplyHarness, slow_ms: int, is_renewed: int
) -> None:
    """The first release is meant for the guess, although a slow clock dates it before that. A very
    slow clock cannot be told from a backlog, so its member is only asked to check its goods."""
    story = begin(
        chain,
        "H packing case 10, H unpacking case 6, H inspecting 2 damaged, H shipping 4 P, "
        "P receiving 4, P inspecting 3 damaged" + ", P inspecting 3 conformant" * 2,
    )
    chain.pass_time(slow_ms)
    for order, is_held in (("0234561", is_renewed), ("7", False)):
        assert all(chain.capture(*story[int(at)]).ok for at in order)
        found = [it.kind for it in alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts]
        assert usable(chain, "pharmacy") == 4 - is_held
        assert found == ["quarantine"] * is_held + ["shipment.corrected"]


@pytest.mark.parametrize(
    ("text", "order", "free"),
    [
        ("H shipping 2 P, H inspecting 6 damaged", "013254", 6),
        (
            (
                "P inspecting 2 damaged, H packing case 4, H unpacking case, H shipping 2 P, "
                "H inspecting 2 damaged"
            ),
            "012365874",
            4,
        ),
    ],
    ids=["guess stands", "guess is withdrawn"],
)
def test_a_release_that_arrives_before_its_receipt_can_mean_a_guessed_hold(
    chain: SupplyHarness, text: str, order: str, free: int
) -> None:
    """The receiver can see the guess on its delivery before the ledger has the receipt."""
    ending = "P receiving 2, P inspecting 2 conformant"
    story = begin(chain, f"H shipping 4 P, P receiving 4, {text}, {ending}")
    assert all(chain.capture(*story[int(at)]).ok for at in order)
    assert usable(chain, "pharmacy") == free


def test_a_damaged_receipt_leaves_the_hold_of_the_next_delivery(chain: SupplyHarness) -> None:
    story = begin(chain, f"H shipping 3 P, P receiving 3 damaged, {DAMAGED}, P receiving 3")
    assert all(chain.capture(*story[at]).ok for at in (0, 2, 1, 3))
    assert usable(chain, "pharmacy") == 0


def test_a_corrected_guess_takes_no_goods_unnoticed(chain: SupplyHarness) -> None:
    late, sent, receipt, *rest = begin(
        chain,
        "H shipping 1 P, H shipping 3 P, P receiving 3, H packing case 5, H shipping case P, "
        "P receiving case, P dispensing 3, P shipping case W",
    )
    assert all(chain.capture(*each).ok for each in (sent, *rest))
    # The quarantine keeps the ledger from putting the dispensed bags back into the case at once.
    assert chain.submit("pharmacy-admin", quarantine(lot())) == chain.capture(*receipt) == OK
    assert chain.submit("pharmacy-admin", quarantine_lift(lot(), "pharmacy")) == OK
    assert usable(chain, "pharmacy") == 3
    assert chain.capture(*late) == OK
    assert usable(chain, "pharmacy") == 0
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert "shipment.corrected" in {it.kind for it in found}


def test_a_packing_that_changes_too_much_of_the_past_is_rejected(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    packing, late, emptying = begin(chain, "H packing case 2, H packing case 3, H unpacking case")
    monkeypatch.setattr(packed_amounts, "PACKED_CHANGES_MAX", 1)
    assert chain.capture(*packing) == chain.capture(*emptying) == OK
    assert chain.capture(*late).code == "supply.overtaken"
    monkeypatch.setattr(packed_amounts, "PACKED_CHANGES_MAX", 2)
    assert chain.capture(*late) == OK


@pytest.mark.parametrize("use", ["P dispensing 10", "P shipping 10 outside"])
def test_a_backdated_use_leaves_the_debt(chain: SupplyHarness, use: str) -> None:
    *late, sale = begin(chain, f"H shipping 10 P, {use}, H shipping 10 W")
    assert all(chain.capture(*each).ok for each in (sale, *late))
    assert debtors(chain) == debtors(chain, "pharmacy") == ["hospital"]


@pytest.mark.parametrize("has_left", [False, True])
def test_a_debt_alerts_a_new_manufacturer(chain: SupplyHarness, has_left: bool) -> None:
    late, sale = begin(chain, "H shipping 10 P, H shipping 10 W")
    assert chain.capture(*sale) == chain.capture(*late) == OK
    assert debtors(chain, "rival") == []
    if has_left:
        leave(chain, "manufacturer", "rival")
    else:
        offer = RegisterAssign(GTIN, "rival"), ProductShare(GTIN, "rival", digest("sealed"))
        assert chain.submit("manufacturer-admin", *offer).ok
        taken = ProductRegister(GTIN, None, 0, None, False, None, None)
        assert chain.submit("rival-admin", taken).ok
    assert debtors(chain, "rival") == debtors(chain, "regulator") == ["hospital"]


@pytest.mark.parametrize("seed", range(campaign.examples(12)))
@pytest.mark.parametrize(
    "kinds",
    [
        LOOSE + LOSSES,
        LOOSE + CASES + LOSSES,
        LOOSE + CASES + PALLETS,
        LOOSE + (CASES + ENDINGS) * 2,
    ],
    ids=len,
)
def test_a_shuffled_history_gives_the_true_stock(
    chain: SupplyHarness, kinds: tuple[str, ...], seed: int
) -> None:
    rng = Random(seed)
    lines, real = history(rng, kinds + COUNTS, 14)
    order = rng.sample(range(len(lines)), len(lines))
    assert not faults(chain, lines, order, real), (lines, order)


@pytest.mark.parametrize("seed", range(campaign.examples(30)))
def test_a_shuffled_history_of_a_pallet_gives_the_true_stock(
    chain: SupplyHarness, seed: int
) -> None:
    """Random events rarely nest containers, so these histories start with a pallet on its way."""
    start = ("H packing case 7", "H packing pallet case", "H shipping pallet P", "H shipping 2 P")
    endings = ("shipping pallet outside", "dispensing pallet", "destroying pallet")
    kinds = (*RETURNS[2:], "administering 1", "destroying 1", *CASES, *PALLETS * 2, *endings * 2)
    lines, real = history(rng := Random(seed), kinds, 11, start)
    order = [*range(3), *rng.sample(range(3, len(lines)), len(lines) - 3)]
    assert not faults(chain, lines, order, real, waits_end=True), (lines, order)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(
    "kinds", [LOOSE + WRITE_OFFS + SIGHTINGS, RETURNS + VOIDS, RIVALS * 3], ids=len
)
def test_shuffled_mishaps_give_the_true_stock(
    chain: SupplyHarness, kinds: tuple[str, ...], seed: int
) -> None:
    rng = Random(seed)
    lines, real = history(rng, kinds + CASES, 14)
    order = rng.sample(range(len(lines)), len(lines))
    assert not faults(chain, lines, order, real), (lines, order)


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    "kinds", [LOOSE[6:10] * 2 + HOLDS + CASES[:3], RETURNS[2:4] + REFUSALS, WARDS], ids=len
)
def test_shuffled_returns_give_the_true_stock_once_their_waits_end(
    chain: SupplyHarness, kinds: tuple[str, ...], seed: int
) -> None:
    rng = Random(seed)
    lines, real = history(rng, kinds, 8)
    order = rng.sample(range(len(lines)), len(lines))
    assert not faults(chain, lines, order, real, waits_end=True), (lines, order)


@pytest.mark.parametrize("turn", range(campaign.rounds(6)))
@pytest.mark.parametrize(
    "kinds",
    [
        WARDS * 2 + CASES[1:3],
        WARDS * 2 + CASES + LOOSE[:2] + ("administering 1", "unpacking pallet case"),
        RETURNS[2:4] * 3 + HOLDS * 2,
        LOOSE + HOLDS * 3,
    ],
    ids=["wards", "wards and deliveries", "holds on round trips", "holds and unnamed receipts"],
)
def test_shuffled_wards_and_holds_add_up_once_their_waits_end(
    chain: SupplyHarness, kinds: tuple[str, ...], turn: int
) -> None:
    rng = Random(f"{campaign.seed()} {turn}")
    lines, real = history(rng, kinds, 12)
    order = rng.sample(range(len(lines)), len(lines))
    # Within a day, a release may have been meant for a guessed hold (docs/late-event-limits.md).
    late_ms = DAY_MS if HOLDS[0] in kinds else 0
    assert not faults(chain, lines, order, real, waits_end=True, late_ms=late_ms), (lines, order)


@pytest.mark.parametrize(
    "text",
    [
        "H shipping 10 P, P receiving 2, P destroying 1",
        "H packing case 10, H unpacking case 2, H destroying 1",
        "H shipping 10 P, H void_shipping 4 P, H destroying 1",
        "H shipping 10 P, H void_shipping 10 P, H shipping 10 P, P receiving 8",
        "H shipping 8 P, H void_shipping 8 P, H stock_taking 10, H shipping 1 P",
        "H packing tote 2, H shipping tote P, H void_shipping tote P, H shipping tote W",
        "H shipping 7 returned P, P receiving 5 returned from H, P shipping 4 H",
        "H destroying 1, H inspecting 6 damaged, H destroying 4, H inspecting 1 conformant",
        "H inspecting 10 damaged, H destroying 10",
        "H shipping 2 returned P, H inspecting 3 damaged",
        "H shipping 10 P, P receiving 8, P inspecting 2 damaged, P destroying 1",
        "H compounding 1, H inspecting 2 damaged, H destroying 1, H stock_taking 8",
        "H shipping 6 P, P receiving 5, P inspecting 2 damaged, P shipping 1 H, H receiving 1",
        "H shipping 10 P, P receiving 3, P shipping 2 H, H receiving 2, H inspecting 2 damaged",
        "H inspecting 6 damaged, H inspecting 6 conformant, H dispensing 8, H stock_taking 2",
        "H inspecting 6 damaged, H destroying 2, H dispensing 4, H destroying 2, H stock_taking 2",
        "H storing 10, H packing case 4, H inspecting case, H shipping case P",
    ],
)
def test_a_mishap_gives_the_true_stock_in_every_order(chain: SupplyHarness, text: str) -> None:
    lines, real, start = text.split(", "), Bags(), dict(chain.state.scan(b""))
    assert all(map(real.happen, lines))
    for order in permutations(range(len(lines))):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, list(order), real), order


@pytest.mark.parametrize(
    ("packings", "text", "left"),
    [
        ("case 9", "H unpacking case 9, H dispensing 5", 9),
        ("case 9", "H unpacking case, H dispensing 10", 4),
        ("case 9, pallet case", "H unpacking pallet, H unpacking case 9, H dispensing 5", 9),
        ("case 9", "H dispensing case", 5),
        ("tote 5, case 5", "H dispensing tote", 9),
    ],
)
def test_a_case_that_came_back_did_not_supply_a_later_return(
    chain: SupplyHarness, packings: str, text: str, left: int
) -> None:
    packed = [f"H packing {it}" for it in packings.split(", ")]
    outer, start, real = packed[-1].split()[2], dict(chain.state.scan(b"")), Bags()
    lines = [*packed, f"H dispensing {outer}", f"H receiving {outer} ward returned"]
    lines += [*text.split(", "), "H receiving 4 ward returned"]
    real.bags["H"], first = left, len(packed) + 1
    for order in permutations(range(first, len(lines))):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, [*range(first), *order], real), order


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("H compounding tote 1", 2),
        ("H destroying tote 1", 2),
        ("H dispensing tote 3, H administering tote 3", 0),
        ("H dispensing tote 3, H receiving tote 1 ward returned", 3),
    ],
)
def test_an_item_and_a_quantity_go_to_a_ward_and_back_together(
    chain: SupplyHarness, text: str, left: int
) -> None:
    trip = "H packing tote 2, H dispensing tote 7, H receiving tote 2 ward returned"
    count, start = len(text.split(", ")) + 3, dict(chain.state.scan(b""))
    for order in permutations(range(1, count)):
        chain.state = DictState(dict(start))
        story = begin(chain, f"{trip}, {text}")
        waiting = [story[it] for it in (0, *order)]
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        assert (waiting, usable(chain, "hospital"), uncertain(chain)) == ([], left, ""), order


@pytest.mark.parametrize(("first", "left"), [("H storing 1", 1), ("H dispensing 1", 0)])
def test_a_return_that_awaits_its_dispensing_can_be_withdrawn(
    chain: SupplyHarness, first: str, left: int
) -> None:
    trip = "H packing tote 2, H dispensing tote 7, H receiving tote 2 ward returned"
    *start, dispensing, back, end = begin(chain, f"{first}, {trip}, H destroying tote")
    assert all(chain.capture(*each).ok for each in (*start, end, back))
    assert chain.declare(*back) == chain.declare(*end) == chain.capture(*dispensing) == OK
    assert (usable(chain, "hospital"), uncertain(chain)) == (left, "")


def test_the_destruction_of_several_lots_waits_for_their_return(chain: SupplyHarness) -> None:
    there, back, (who, waste) = begin(chain, "H shipping 10 P, H void_shipping 6 P, H destroying 6")
    other = quantities((lot("L2"), 1, 0, ""))
    assert chain.commission("manufacturer", quantities=other, lot="L2", event_time_ms=0).ok
    delivery: dict[str, Any] = {"quantities": other, "receiver": who, "event_time_ms": 1}
    assert chain.capture(
        "manufacturer", chain.event("object", "OBSERVE", "shipping", **delivery)
    ).ok
    waste = replace(waste, quantities=waste.quantities + other)
    codes = [chain.capture(*it).code for it in (there, (who, waste), back, (who, waste))]
    assert codes == ["ok", "supply.not_enough", "ok", "ok"]
    assert not has_quarantined(decoded(chain.state), who, lot())
    assert usable(chain, who) == 0


def test_an_outdated_count_of_packs_can_be_withdrawn(chain: SupplyHarness) -> None:
    made = quantities((lot("L2"), 10, 0, ""))
    found = quantities((lot(), 1, 0, ""), (lot("L2"), 1, 0, ""))
    assert chain.commission("manufacturer", pack("a"), event_time_ms=0).ok
    assert chain.commission("manufacturer", quantities=made, lot="L2", event_time_ms=0).ok
    assert chain.ship("manufacturer", "hospital", pack("a")) == chain.receive("hospital", pack("a"))
    count = chain.event("object", "OBSERVE", "stock_taking", disposition="completeness_verified")
    at_ms = chain.timestamp_ms - 3_600_000
    count = replace(count, event_time_ms=at_ms, quantities=found)
    assert (chain.capture("manufacturer", count), usable(chain, "manufacturer")) == (OK, 1)
    assert (chain.declare("manufacturer", count), usable(chain, "manufacturer")) == (OK, 10)


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("H dispensing 4, {returns}", 9),
        ("H dispensing 4, {returns}, H unpacking case 6", 9),
        ("H dispensing 4, {returns}, H administering 3", 7),
        ("H packing tote 4, H dispensing tote, {returns}", 9),
    ],
)
def test_a_case_is_full_if_other_goods_supplied_an_earlier_return(
    chain: SupplyHarness, text: str, left: int
) -> None:
    text = text.format(returns="H receiving 3 ward returned, H receiving case ward returned")
    lines = ["H packing case 6", "H dispensing case", *text.split(", ")]
    start, real = dict(chain.state.scan(b"")), Bags()
    real.bags["H"] = left
    for order in permutations(range(2, len(lines))):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, [0, 1, *order], real), order


PALLET = "H packing case 6, H packing pallet case, H dispensing pallet"


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("H packing case 6, H dispensing case, H receiving 3 {back}, H receiving case {back}", 7),
        (f"{PALLET}, H receiving 3 {{back}}, H receiving pallet {{back}}", 7),
        (f"{PALLET}, H dispensing 4, H receiving 3 {{back}}, H receiving pallet {{back}}", 9),
        (
            (
                "H packing case 2, H packing tote case 4, H dispensing tote, H dispensing 4, "
                "H receiving 3 {back}, H receiving tote {back}"
            ),
            9,
        ),
    ],
)
def test_a_wards_returns_add_up_once_their_waits_end(
    chain: SupplyHarness, text: str, left: int
) -> None:
    lines, real = text.format(back="returned ward").split(", "), Bags()
    start, first, real.bags["H"] = dict(chain.state.scan(b"")), len(lines) - 4, left
    for order in permutations(range(first, len(lines))):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, [*range(first), *order], real, waits_end=True), order


def test_a_held_case_is_full_if_other_goods_supplied_an_earlier_return(
    chain: SupplyHarness,
) -> None:
    text = "H packing case 6, H dispensing case, H dispensing 4, H receiving 3 returned ward"
    story = begin(chain, f"{text}, H receiving case returned ward, H inspecting case damaged")
    assert all(chain.capture(*story[int(at)]).ok for at in "013452")
    assert (
        Moves().after(decoded(chain.state), lot(), "hospital")[0],
        usable(chain, "hospital"),
    ) == (
        9 * 10**6,
        3,
    )


def test_use_follows_an_unpacking_that_is_not_marked_as_late(chain: SupplyHarness) -> None:
    text = "H packing case 4, H dispensing case, H unpacking case, H receiving case ward returned"
    *story, (who, unpacking), back = begin(chain, text)
    for each in (*story, back, (who, replace(unpacking, may_wait=False))):
        assert chain.capture(*each) == OK
        chain.recent(who)  # This compares a running node with a restarted one.


def test_a_later_dispensing_does_not_refill_a_case(chain: SupplyHarness) -> None:
    text = "H packing case 6, H dispensing case, H receiving 3 ward returned, H dispensing 4"
    story = begin(chain, f"{text}, H receiving case ward returned")
    assert all(chain.capture(*each).ok for each in story)
    assert usable(chain, "hospital") == 3


@pytest.mark.parametrize("is_busy", [False, True], ids=["large lot", "busy card"])
def test_a_late_return_refills_its_case_beyond_the_limits(
    chain: SupplyHarness, is_busy: bool
) -> None:
    text = "H packing case 6, H dispensing case, H receiving case returned ward, H packing case 1"
    packing, use, back, refill, dose = begin(chain, f"{text}, H administering 1")
    assert all(chain.capture(*each).ok for each in (packing, use, refill))
    if is_busy:
        fill_card(chain, dose[0], replace(dose[1], step="dispensing"))
    else:
        bag, count = quantities((lot(), 1, 0, "")), recounting.CONTAINERS_MAX
        assert chain.commission("manufacturer", quantities=quantities((lot(), count, 0, ""))).ok
        for number in range(count):
            assert chain.pack("manufacturer", f"urn:box:{number}", quantities=bag).ok
    before = usable(chain, "hospital")
    assert chain.capture(*back) == OK
    assert usable(chain, "hospital") == pytest.approx(before + 6)


def test_a_late_return_refills_its_case_if_the_card_has_lost_the_sale(chain: SupplyHarness) -> None:
    text = "H packing case 4, H retail_selling case, H receiving case returned, H packing case 1"
    story = begin(chain, f"{text}, H receiving 1 returned, H retail_selling 1")
    packing, sale, (who, back), *later, dose = story
    assert chain.capture(*packing) == chain.capture(*sale) == OK
    fill_card(chain, *dose)
    back = replace(back, event_time_ms=chain.timestamp_ms)
    chain.pass_time(60_000)
    for _, event in later:
        assert chain.capture(who, replace(event, event_time_ms=chain.timestamp_ms)) == OK
    before = usable(chain, who)
    assert chain.capture(who, back) == OK
    assert usable(chain, who) == pytest.approx(before + 4)


@pytest.mark.parametrize(
    ("trip", "is_quarantined", "expected"),
    [
        ("dispensing case", False, ("ok", ["hospital"])),
        ("dispensing case", True, ("supply.overtaken", [])),
        ("shipping case P", False, ("supply.overtaken", [])),
    ],
)
def test_a_backdated_packing_frees_no_held_goods_unnoticed(
    chain: SupplyHarness, trip: str, is_quarantined: bool, expected: tuple[str, list[str]]
) -> None:
    text = f"H packing case 1, H packing case 9, H {trip}, H inspecting 9 damaged"
    first, late, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (first, *rest))
    if is_quarantined:
        assert chain.submit("hospital-admin", quarantine(product_name(GTIN))) == OK
    assert (chain.capture(*late).code, debtors(chain)) == expected


def test_a_case_that_comes_back_late_frees_no_held_return(chain: SupplyHarness) -> None:
    text = "H packing case 10, H dispensing case, H receiving case ward returned"
    story = begin(chain, f"{text}, H receiving 8 ward returned, H inspecting 8 damaged")
    assert all(chain.capture(*story[int(at)]).ok for at in "01342")
    assert usable(chain, "hospital") == 0


SHIPPINGS = {"8": "H shipping 8 P", "case": "H packing case 8, H shipping case P"}


@pytest.mark.parametrize("goods", SHIPPINGS)
def test_a_backdated_voiding_of_used_goods_creates_no_stock(
    chain: SupplyHarness, goods: str
) -> None:
    text = f"{SHIPPINGS[goods]}, H void_shipping {goods} P, P dispensing 3"
    *shipping, voiding, use = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (*shipping, use, voiding))
    assert (usable(chain, "hospital"), debtors(chain)) == (7, [])
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert "shipment.corrected" in [it.kind for it in found]


@pytest.mark.parametrize("goods", SHIPPINGS)
@pytest.mark.parametrize(
    "text",
    [
        "P dispensing 3, {void}",
        "{void}, P dispensing 3, P receiving {goods}",
        "{void}, P receiving {goods}, H shipping 2 W, W shipping 2 P, P dispensing 3",
        "{void}, P dispensing 2, H inspecting 2 damaged",
    ],
)
def test_a_voiding_cannot_undo_a_receipt_an_earlier_use_or_a_hold(
    chain: SupplyHarness, goods: str, text: str
) -> None:
    text = text.format(void=f"H void_shipping {goods} P", goods=goods)
    story = begin(chain, f"{SHIPPINGS[goods]}, {text}")
    *others, voiding = sorted(story, key=lambda it: it[1].step == "void_shipping")
    assert all(chain.capture(*each).ok for each in others)
    chain.capture(*voiding)  # The voiding of a received case only joins its history.
    assert usable(chain, "hospital") <= 2
    assert not cards.card_of(decoded(chain.state), "pharmacy", lot()).loans


@pytest.mark.parametrize("hold", ["returned", "damaged"])
@pytest.mark.parametrize("is_reversed", [False, True])
def test_a_voiding_of_received_goods_moves_nothing_while_their_receipt_stands(
    chain: SupplyHarness, hold: str, is_reversed: bool
) -> None:
    text = f"H shipping 4 W, H inspecting 4 damaged, H shipping 4 {hold} P, H void_shipping 4 P"
    *story, voiding, receipt, late = begin(chain, f"{text}, P receiving 4, W shipping 4 P")
    assert all(chain.capture(*each).ok for each in (*story, receipt))
    before = items.holders(chain.state, lot(), limit=9)
    assert chain.capture(*voiding) == OK
    assert (uncertain(chain), items.holders(chain.state, lot(), limit=9)) == ("HP", before)
    assert chain.capture(*late) == OK
    if is_reversed:
        assert chain.declare(*receipt) == OK
    stock = Moves().after(decoded(chain.state), lot(), "hospital")[0] // 10**6
    assert (stock, uncertain(chain)) == ((6, "") if is_reversed else (2, "HP"))
    assert (usable(chain, "hospital"), usable(chain, "pharmacy")) == (2, 0)


SUPPLIED = "H shipping 5 W, W receiving 5 from H"


@pytest.mark.parametrize(
    "text",
    [
        "H void_shipping 5 P, W shipping 5 P, P receiving 5 from W unnamed",
        "W shipping 5 P, P receiving 5 from W unnamed, H void_shipping 5 P",
        "W shipping 3 P, H void_shipping 4 P, P receiving 3 from W unnamed",
        (
            "H void_shipping 5 P, H shipping 5 W, W receiving 5 from H, W shipping 9 P, "
            "P receiving 9 from W unnamed"
        ),
    ],
)
def test_a_receipt_can_have_meant_another_senders_goods(chain: SupplyHarness, text: str) -> None:
    lines = f"{SUPPLIED}, H shipping 5 P, {text}".split(", ")
    start, real = dict(chain.state.scan(b"")), Bags()
    assert all(map(real.happen, lines))
    for order in permutations(range(max(len(lines) - 5, 2), len(lines))):
        chain.state, first = DictState(dict(start)), range(min(order))
        assert not faults(chain, lines, [*first, *order], real), order


REFUSED = "H shipping 10 P, P void_shipping 10 from H"


@pytest.mark.parametrize(
    "text",
    [
        "H inspecting 10 conformant, H shipping 10 P, P receiving 10",
        "H inspecting 10 conformant, H packing case 4, H shipping case 6 P, P receiving 6",
        "H shipping 10 returned P, P receiving 10, P inspecting 10 conformant",
    ],
)
def test_a_refused_delivery_can_be_sent_again(chain: SupplyHarness, text: str) -> None:
    lines, start, real = f"{REFUSED}, {text}".split(", "), dict(chain.state.scan(b"")), Bags()
    # The model does not ship a case with a quantity.
    real.bags = Counter({"P": 6, ">P": 4} if "case" in text else {"P": 10})
    for order in permutations(range(len(lines))[-5:]):
        chain.state = DictState(dict(start))
        assert not faults(chain, lines, [*range(min(order)), *order], real), order


def test_a_false_refusal_costs_only_its_receiver(chain: SupplyHarness) -> None:
    shipping, voiding, *rest = begin(chain, f"{REFUSED}, P receiving 10, P shipping 10 W")
    assert all(chain.capture(*each).ok for each in (shipping, *rest, voiding))
    assert (usable(chain, "hospital"), uncertain(chain), debtors(chain)) == (0, "P", ["pharmacy"])


# A campaign would find the few orders that still go wrong (docs/late-event-limits.md).
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize(
    "kinds", [REFUSALS * 3 + CASES, REFUSALS * 2 + VOIDS + CASES, REFUSALS * 2 + VOIDS[:1]], ids=len
)
def test_shuffled_refusals_add_up_once_their_waits_end(
    chain: SupplyHarness, kinds: tuple[str, ...], seed: int
) -> None:
    rng = Random(seed)
    lines, real = history(rng, RETURNS[2:4] * 2 + kinds, 12)
    order = rng.sample(range(len(lines)), len(lines))
    assert not faults(chain, lines, order, real, waits_end=True), (lines, order)


@pytest.mark.parametrize(
    ("late", "use"),
    [
        ("H shipping 10 W", "W shipping 10 outside"),
        ("H packing case 10", "H dispensing case"),
        ("H packing case 10", "H dispensing 1"),
        ("H packing case 10", "H shipping case W"),
    ],
)
@pytest.mark.parametrize("may_wait", [False, True])
def test_refused_goods_stay_unusable_after_a_backdated_event(
    chain: SupplyHarness, late: str, use: str, may_wait: bool
) -> None:
    text = f"{late}, {REFUSED}, {use}, H inspecting 10 conformant"
    backdated, *refusal, (who, event), release = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (*refusal, backdated))
    assert debtors(chain) == (["hospital"] if late.endswith("W") else [])
    code = chain.capture(who, replace(event, may_wait=may_wait)).code
    assert code in {"supply.unverified", "supply.quarantined"}
    assert (chain.capture(*release), debtors(chain)) == (OK, [])
    assert usable(chain, "hospital") == (0 if late.endswith("W") else 10)


@pytest.mark.parametrize(
    ("late", "is_lifted", "expected"),
    [
        ("H packing case 10", False, (0, 10)),
        ("H packing case 4", False, (0, 10)),
        ("H packing case 10", True, (10, 0)),
        ("H shipping 10 W", True, (0, 0)),
    ],
)
def test_the_stock_list_and_the_scanner_agree_on_refused_goods(
    chain: SupplyHarness, late: str, is_lifted: bool, expected: tuple[int, int]
) -> None:
    backdated, *refusal = begin(chain, f"{late}, {REFUSED}")
    assert all(chain.capture(*each).ok for each in (*refusal, backdated))
    if is_lifted:
        assert chain.submit("hospital-admin", quarantine_lift(lot(), "hospital")) == OK
    state, now_ms = chain.state, chain.timestamp_ms
    rows = stock_list(state, "hospital", now_ms, Recent(0, 0, False, {}))
    assert (sum(it.usable for it in rows), sum(it.held for it in rows)) == expected
    for name in (lot(), ITEMS["case"]):
        assert bool(dispensing_rejections(state, "hospital", name, now_ms)) != bool(expected[0])


@pytest.mark.parametrize(
    ("text", "order", "left"),
    [
        (
            (
                "H shipping 10 W, H holding 6, H shipping 2 P, P void_shipping 2 from H, "
                "H inspecting 1 conformant"
            ),
            "12304",
            3,
        ),
        (
            (
                "H shipping 10 W, W void_shipping 6 from H, H shipping 10 P, "
                "P void_shipping 10 from H"
            ),
            "2301",
            0,
        ),
    ],
)
def test_a_backdated_shipping_frees_no_refused_goods(
    chain: SupplyHarness, text: str, order: str, left: int
) -> None:
    *story, (who, receipt) = begin(chain, f"{text}, W receiving 10")
    assert all(chain.capture(*story[int(at)]).ok for at in order)
    underway = Moves().after(decoded(chain.state), lot(), "hospital>wholesaler")[0] // 10**6
    receipt = replace(receipt, quantities=quantities((lot(), underway, 0, "")))
    assert (chain.capture(who, receipt), usable(chain, who)) == (OK, left)
    assert debtors(chain) == ["hospital"]


def test_lost_goods_do_not_back_a_shipping_of_refused_ones(chain: SupplyHarness) -> None:
    text = "H stock_taking 6, H shipping 4 P, H shipping 4 W, P void_shipping 2 from H"
    story = begin(chain, f"{text}, H inspecting 2 conformant")
    assert all(chain.capture(*story[int(at)]).ok for at in "0132")
    assert debtors(chain) == ["hospital"]
    assert (chain.capture(*story[4]), debtors(chain), usable(chain, "hospital")) == (OK, [], 0)


def test_a_refusal_from_a_slow_clock_frees_no_damaged_goods(chain: SupplyHarness) -> None:
    (who, refusal), shipping = begin(chain, "P void_shipping 4 from H, H shipping 4 damaged P")
    assert chain.capture(*shipping) == chain.capture(who, replace(refusal, may_wait=False)) == OK
    assert usable(chain, "hospital") == 6


def test_a_lifted_refusal_doubles_no_goods(chain: SupplyHarness) -> None:
    late, *refusal, use = begin(chain, f"H shipping 10 W, {REFUSED}, H dispensing 10")
    assert all(chain.capture(*each).ok for each in (*refusal, late))
    assert chain.submit("hospital-admin", quarantine_lift(lot(), "hospital")) == OK
    assert chain.capture(use[0], replace(use[1], may_wait=False)).code == "supply.not_enough"


@pytest.mark.parametrize("mark", ["", "damaged "])
def test_goods_come_back_once_if_both_members_void_them(chain: SupplyHarness, mark: str) -> None:
    shipping, (who, refusal), voiding = begin(chain, f"{REFUSED}, H void_shipping 10 {mark}P")
    assert chain.capture(*shipping) == chain.capture(*voiding) == OK
    assert chain.capture(who, replace(refusal, may_wait=False)).code == "supply.not_in_transit"


@pytest.mark.parametrize("between", ["H shipping 4 damaged P", "P dispensing 4"])
def test_a_backdated_receipt_takes_no_refused_goods(chain: SupplyHarness, between: str) -> None:
    text = f"H shipping 4 damaged P, P receiving 4 from H, {between}, P void_shipping 4 from H"
    shipping, (who, receipt), late, refusal = begin(chain, text)
    assert chain.capture(*shipping) == chain.capture(*refusal) == OK
    chain.capture(who, replace(receipt, may_wait=False))
    chain.capture(*late)
    used, _ = Moves().after(decoded(chain.state), lot(), "pharmacy!dispensed")
    assert (usable(chain, who), used) == (0, 0)


def test_a_repeated_refusal_can_be_reversed(chain: SupplyHarness) -> None:
    shipping, (who, first), second = begin(chain, f"{REFUSED}, P void_shipping 10 from H")
    assert chain.capture(*shipping) == chain.capture(*second) == OK
    assert chain.capture(who, replace(first, may_wait=False)) == chain.declare(*second) == OK
    stock = Moves().after(decoded(chain.state), lot(), "hospital")[0] // 10**6
    assert (stock, usable(chain, "hospital"), uncertain(chain), debtors(chain)) == (10, 0, "", [])


AT_ODDS = ["hospital", "pharmacy"]
"""Either the voiding or the second receipt is false."""


@pytest.mark.parametrize("source", ["", " from W"])
@pytest.mark.parametrize(
    ("excuse", "exposed"),
    [
        ("H storing 5", []),
        ("H dispensing 5", []),
        ("H packing case 5", []),
        ("H shipping 5 M", AT_ODDS),
        ("H shipping 5 outside", AT_ODDS),
        ("H stock_taking 5, H shipping 5 M", AT_ODDS),
    ],
)
def test_a_false_voiding_ends_when_the_other_delivery_arrives(
    chain: SupplyHarness, source: str, excuse: str, exposed: list[str]
) -> None:
    text = f"{SUPPLIED}, H shipping 5 P, H void_shipping 5 P, W shipping 5 P, P receiving 5"
    *story, (who, receipt), use = begin(
        chain, f"{text}, {excuse}, P receiving 5{source}, P dispensing 10"
    )
    story.insert(5, story.pop(3))
    assert all(chain.capture(*each).ok for each in story)
    assert correctors(chain, "pharmacy") == correctors(chain, "wholesaler") == ["hospital"]
    # The receipt may be that of a third shipping, until its wait ends.
    assert chain.capture(who, receipt).code == "supply.not_in_transit"
    assert chain.capture(who, replace(receipt, may_wait=False)) == chain.capture(*use) == OK
    assert (usable(chain, "hospital"), uncertain(chain)[-1:], debtors(chain)) == (0, "P", exposed)
    more = quantities((lot(), 1, 0, ""))
    assert chain.receive(who, quantities=more).code == "supply.not_in_transit"


def swap(chain: SupplyHarness, text: str) -> Story:
    """Has a late voiding take the wholesaler's shipment. Returns the events in `text`, as final."""
    voiding = "H shipping 4 P, H void_shipping 4 P, W shipping 4 P, P receiving 4"
    story = begin(chain, f"H shipping 4 W, W receiving 4, {voiding}, {text}")
    assert all(chain.capture(*story[int(at)]).ok for at in "012453")
    return [(who, replace(it, may_wait=False)) for who, it in story[6:]]


def test_a_dose_from_a_held_case_does_not_protect_a_false_voiding(chain: SupplyHarness) -> None:
    text = "H packing case 1, H shipping 5 M, H dispensing 1, P receiving 4"
    packing, sale, (who, dose), receipt = swap(chain, text)
    assert chain.capture(*packing) == chain.submit("hospital-admin", quarantine(ITEMS["case"]))
    assert chain.capture(*sale) == chain.capture(who, replace(dose, despite_hold=True)) == OK
    assert (chain.capture(*receipt), usable(chain, "pharmacy")) == (OK, 8)


@pytest.mark.parametrize(("days", "is_received"), [(29, True), (31, False)])
def test_a_busy_receiver_can_end_a_false_voiding(
    chain: SupplyHarness, days: int, is_received: bool
) -> None:
    dose, (who, receipt) = swap(chain, "P dispensing 1, P receiving 4")
    fill_card(chain, *dose)
    receipt = replace(receipt, event_time_ms=chain.timestamp_ms)
    chain.timestamp_ms += days * DAY_MS
    assert chain.capture(who, receipt).ok == is_received


def test_many_debts_do_not_protect_a_false_voiding(monkeypatch: pytest.MonkeyPatch) -> None:
    receivers, traders = [it for it in ROLES if it != "pharmacy"], [*"abcdefghijk"]
    for number, name in enumerate(traders, 10):
        monkeypatch.setitem(ROLES, name, "wholesaler")
        monkeypatch.setitem(PREFIXES, name, f"95212{number}")
    chain = SupplyHarness()
    sale, receipt = swap(chain, "H shipping 6 M, P receiving 4")
    assert chain.capture(*sale) == OK
    at_ms, one, six = chain.timestamp_ms, *(quantities((lot(), it, 0, "")) for it in (1, 6))
    for name in traders:
        assert chain.commission("manufacturer", quantities=six, event_time_ms=at_ms).ok
        assert chain.ship("manufacturer", name, quantities=six, event_time_ms=at_ms + 1).ok
        assert chain.receive(name, quantities=six, event_time_ms=at_ms + 2).ok
        assert chain.ship(name, None, quantities=six).ok
    ways = [(name, to) for name in traders for to in receivers]
    codes = [chain.ship(*it, quantities=one, event_time_ms=at_ms + 3).code for it in ways]
    assert codes == ["ok"] * DEBTS_MAX + ["supply.unverified"] * 2
    assert (chain.capture(*receipt), usable(chain, "pharmacy")) == (OK, 8)
    assert chain.receive("rival", quantities=one) == OK
    assert chain.ship(*ways[-1], quantities=one, event_time_ms=at_ms + 3).code == codes[-1]


def test_a_receipt_from_a_third_sender_undoes_no_voiding(chain: SupplyHarness) -> None:
    (receipt,) = swap(chain, "P receiving 4 from M")
    assert (chain.capture(*receipt).code, usable(chain, "hospital")) == ("supply.not_in_transit", 6)


def test_a_sender_whose_shipment_a_voiding_took_is_not_blamed(chain: SupplyHarness) -> None:
    voiding, (who, sale) = swap(chain, "W void_shipping 4 P, W shipping 4 M")
    assert not chain.capture(*voiding).ok
    found = attempts_of(decoded(chain.state), who, {0: sale}, chain.capture(who, sale))
    assert [it.kind for it in found] == ["rejected.disputed"]


@pytest.mark.parametrize("is_resent", [False, True])
def test_a_voiding_gives_a_shipment_back_once_it_has_its_own(
    chain: SupplyHarness, is_resent: bool
) -> None:
    text = "H shipping 5 P, H void_shipping 5 P, H shipping 5 P, W shipping 5 P, P receiving 5"
    *story, last = begin(chain, f"{SUPPLIED}, {text}, H dispensing 5, W void_shipping 5 P")
    assert all(chain.capture(*story[int(at)]).ok for at in "012563")
    if is_resent:
        assert chain.capture(*story[4]) == OK
    else:
        assert chain.capture(*story[7]) == chain.declare(*story[6]) == OK
    assert [it.sender for _, it in items.shipments_to(chain.state, "pharmacy", 9)] == ["wholesaler"]
    assert (chain.capture(*last), usable(chain, "wholesaler"), debtors(chain)) == (OK, 5, [])


def test_undoing_a_voiding_backs_no_other_goods(chain: SupplyHarness) -> None:
    text = (
        "H shipping 1 W, W receiving 1, H shipping 1 P, W shipping 1 P, P receiving 1, "
        "H void_shipping 1 P, H shipping 9 W, H shipping 9 M, W receiving 9, W shipping 9 P, "
        "P receiving 10"
    )
    story = begin(chain, text)
    for who, event in (story[int(at, 16)] for at in "0123457689a"):
        assert chain.capture(who, event).ok or chain.capture(who, replace(event, may_wait=False)).ok
    assert usable(chain, "pharmacy") == 2


def test_members_cannot_create_goods_by_swapping_shipments(chain: SupplyHarness) -> None:
    """Each voiding lets the pharmacy report one more receipt of goods that do not exist."""
    turn = "H shipping 10 P, P receiving 10, P shipping 10 W, W receiving 10, W shipping 10 P"
    story = begin(chain, ", ".join([f"{turn}, H void_shipping 10 P"] * 3))
    for who, event in story[4::6]:
        backdated = replace(event, event_time_ms=event.event_time_ms - 3)
        story[story.index((who, event))] = who, backdated
    assert [chain.capture(*each).ok for each in story] == [True] * 17 + [False]


def test_the_goods_of_a_damaged_voiding_are_held(chain: SupplyHarness) -> None:
    text = "H shipping 5 P, H void_shipping 5 damaged P, W shipping 5 P, P receiving 5"
    shipping, receipt, *story = begin(chain, f"{SUPPLIED}, {text}")
    assert chain.capture(*shipping) == chain.capture(*receipt) == OK
    start = dict(chain.state.scan(b""))
    for order in permutations(story):
        chain.state, waiting = DictState(dict(start)), list(order)
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        assert (waiting, usable(chain, "hospital"), usable(chain, "pharmacy")) == ([], 0, 5)


@pytest.mark.parametrize("damaged", "HW")
def test_a_false_voiding_frees_no_damaged_delivery(chain: SupplyHarness, damaged: str) -> None:
    text = f"{SUPPLIED}, H shipping 5 P, H void_shipping 5 P, W shipping 5 P"
    text = text.replace(f"{damaged} shipping 5 P", f"{damaged} shipping 5 damaged P")
    *story, (who, receipt) = begin(chain, f"{text}, P receiving 5, P receiving 5")
    assert all(chain.capture(*story[int(at)]).ok for at in "012453")
    assert usable(chain, "pharmacy") == 0
    assert chain.capture(who, replace(receipt, may_wait=False)) == OK
    assert (usable(chain, "hospital"), usable(chain, "pharmacy")) == (0, 5)


@pytest.mark.parametrize(
    ("text", "code", "asked"),
    [
        ("H void_shipping 5 P, P receiving 5, W shipping 5 P", "ok", "HP"),
        ("H void_shipping 5 P, W shipping 5 P, P receiving 5 from H", "ok", "HP"),
        ("H void_shipping 6 P, W shipping 5 P, P receiving 5", "supply.not_in_transit", ""),
        ("P receiving 5, W shipping 5 P, H void_shipping 5 P", "supply.not_in_transit", ""),
        (
            "P receiving 5, W shipping 5 P, P receiving 1, H void_shipping 4 P",
            "supply.not_in_transit",
            "",
        ),
        (
            "W shipping 5 P, P receiving 5 from H, P receiving 1, H void_shipping 4 P",
            "supply.not_in_transit",
            "",
        ),
    ],
)
@pytest.mark.parametrize("may_wait", [False, True])
def test_a_voiding_moves_nothing_that_a_receipt_must_have_meant(
    chain: SupplyHarness, text: str, code: str, asked: str, may_wait: bool
) -> None:
    story = begin(chain, f"{SUPPLIED}, H shipping 5 P, {text}")
    *others, (who, voiding) = sorted(story, key=lambda it: it[1].step == "void_shipping")
    assert all(chain.capture(*each).ok for each in others)
    before = items.holders(chain.state, lot(), limit=9)
    assert chain.capture(who, replace(voiding, may_wait=may_wait)).code == code
    assert (uncertain(chain), items.holders(chain.state, lot(), limit=9)) == (asked, before)


@pytest.mark.parametrize(
    ("text", "order", "asked"),
    [
        ("H shipping 10 outside, H receiving 4 returned intake, H dispensing 3", "201", "H"),
        ("H shipping 10 outside, H dispensing 3, H stock_taking 1", "102", "H"),
        ("H shipping 8 P, H void_shipping 8 P, H shipping 2 P, P dispensing 2", "0312", "P"),
    ],
)
def test_stock_is_uncertain_while_used_goods_have_no_source(
    chain: SupplyHarness, text: str, order: str, asked: str
) -> None:
    story = begin(chain, text)
    *first, last = (story[int(at)] for at in order)
    assert all(chain.capture(*each).ok for each in first)
    assert uncertain(chain) == asked
    assert chain.capture(*last) == OK
    assert not uncertain(chain)


@pytest.mark.parametrize("use", ["P dispensing 10", "P unpacking case 10"])
def test_a_backdated_shipping_takes_nothing_that_was_used(chain: SupplyHarness, use: str) -> None:
    text = f"H packing case 10, H shipping 4 W, H shipping case P, {use}, W receiving 4"
    packing, late, *rest, receipt = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (packing, *rest, late, receipt))
    assert cards.kept_by(decoded(chain.state), Moves(), "pharmacy", lot()) == 10 * 10**6
    assert (debtors(chain), usable(chain, "wholesaler")) == (["hospital"], 0)


def test_a_second_shipping_before_the_receipt_is_unbacked(chain: SupplyHarness) -> None:
    text = "H shipping 10 P, H shipping 10 P, H shipping 10 W, P receiving 10, P dispensing 11"
    first, second, elsewhere, receipt, use = begin(chain, text)
    assert chain.capture(*first) == chain.capture(*receipt) == OK
    assert chain.capture(*elsewhere).code == "supply.not_enough"
    assert chain.capture(*second) == OK
    assert (chain.capture(*use).code, debtors(chain)) == ("supply.unverified", ["hospital"])


@pytest.mark.parametrize(
    "text",
    [
        "H shipping 10 P, P receiving 10, P dispensing 1",
        "H shipping 10 outside, H receiving 4 returned intake",
    ],
)
def test_a_declaration_that_lacks_its_goods_is_not_published(
    chain: SupplyHarness, text: str
) -> None:
    story = begin(chain, text)
    assert all(chain.capture(*each).ok for each in story)
    who, wrong = story[-2]
    assert chain.declare(who, wrong).code == "supply.not_enough"  # Another may be on its way.
    assert chain.declare(who, replace(wrong, may_wait=False)).code == "supply.not_undoable"


def test_a_receiver_cannot_void_a_pack_that_it_has_received(chain: SupplyHarness) -> None:
    text = "H shipping a P, P receiving a, P void_shipping a from H"
    *story, voiding = begin(chain, text, serialized=True)
    assert all(chain.capture(*each).ok for each in story)
    assert chain.capture(*voiding).code == "supply.not_in_transit"


ROUND_TRIP = "H shipping a P, P shipping a H, H receiving a"
WARD_CASE = "H packing case a b, H dispensing case"


@pytest.mark.parametrize("is_late", [False, True])
def test_a_dose_and_the_dispensing_of_its_case_can_be_reversed(
    chain: SupplyHarness, is_late: bool
) -> None:
    packing, *story = begin(chain, f"{WARD_CASE}, H administering a partly", serialized=True)
    assert all(chain.capture(*each).ok for each in (packing, *story[:: -1 if is_late else 1]))
    assert all(chain.declare(*each).ok for each in reversed(story))
    assert usable(chain, "hospital") == 4
    assert chain.custody(ITEMS["a"]).containers == (ITEMS["case"],)


def test_packs_that_return_in_their_case_did_not_go_to_a_ward_by_lot(chain: SupplyHarness) -> None:
    trip = "H shipping case P, P shipping case H, H receiving case a b returned"
    story = begin(chain, f"H packing case a b, H dispensing 2, {trip}, {trip}", serialized=True)
    waiting: Story = []
    for at in "01345627":
        waiting.append(story[int(at)])
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
    assert (waiting, usable(chain, "hospital")) == ([], 2)
    assert chain.receive("hospital", ITEMS["a"], disposition="returned") == OK
    assert usable(chain, "hospital") == 2


@pytest.mark.parametrize("line", ["receiving a returned", "destroying a", "compounding a"])
@pytest.mark.parametrize("packed", ["a b", "c d"])
def test_naming_a_pack_that_went_to_a_ward_by_lot_can_be_reversed(
    chain: SupplyHarness, line: str, packed: str
) -> None:
    text = f"H packing case {packed}, H dispensing 2, H {line} ward_stock"
    packing, issue, (who, last) = begin(chain, text, serialized=True)
    named = who, replace(last, may_wait=False)
    assert chain.capture(*packing) == chain.capture(*issue) == chain.capture(*named) == OK
    assert usable(chain, "hospital") == 2 + ("returned" in line)
    assert (chain.declare(*named), usable(chain, "hospital")) == (OK, 2)
    assert (chain.declare(*issue), usable(chain, "hospital")) == (OK, 4)


@pytest.mark.parametrize(
    ("serialized", "text", "left"),
    [
        (False, "H shipping 10 W, W shipping 10 H, H receiving 10, H dispensing 10", 0),
        (False, "H shipping 10 W, W shipping 10 H, H receiving 10, H shipping 9 P", 1),
        (False, "H dispensing 10, H receiving 8 returned, H shipping 7 P", 1),
        (False, "H packing case 8, H shipping 7 P", 3),
        (
            False,
            "H packing case 8, H shipping case W, W shipping 8 H, H receiving 8, H shipping 7 P",
            3,
        ),
        (True, "H retail_selling a, H administering 1", 2),
        (True, "H administering 1, H dispensing 1, H dispensing a", 1),
        (True, "H dispensing a, H administering 1, H dispensing 1, H administering b", 2),
        (True, "H dispensing 1, H dispensing a, H administering a", 2),
        (True, "H dispensing a, H administering 1, H administering a", 2),
        (True, "H dispensing a, H administering a partly, H dispensing 1, H administering a", 2),
        (True, f"{WARD_CASE}, H administering a partly", 2),
        (True, f"{WARD_CASE}, H receiving case returned, H administering a partly", 4),
        (True, f"{WARD_CASE}, H dispensing 1, H administering a, H receiving case returned", 2),
        (True, "H retail_selling 1, H dispensing 1, H administering 1, H receiving 1 returned", 3),
        (True, "H dispensing 4, H receiving a b returned", 2),
        (True, "H dispensing 1, H receiving a returned, H receiving a returned", 4),
        (True, "H dispensing 2, H receiving a returned, H receiving a returned", 3),
        (True, "H dispensing 1, H dispensing a, H receiving a returned", 3),
        (True, "H dispensing 2, H receiving a returned, H administering 1, H dispensing a", 2),
        (True, "H dispensing 2, H destroying a ward_stock, H compounding b ward_stock", 2),
        (True, "H dispensing 1, H dispensing a, H destroying a ward_stock", 2),
        (True, "H dispensing 2, H compounding a ward_stock, H compounding a ward_stock", 2),
        (True, "H dispensing 2, H destroying a", 1),
        (True, "H dispensing 2, H receiving a returned, H destroying a ward_stock", 2),
        (True, "H dispensing 2, H shipping a P, H void_shipping a P, H receiving a returned", 2),
        (True, f"{ROUND_TRIP}, H dispensing 2, H receiving a returned", 3),
    ],
)
def test_every_order_gives_the_true_stock(
    chain: SupplyHarness, serialized: bool, text: str, left: int
) -> None:
    story, results = begin(chain, text, serialized=serialized), []
    start = dict(chain.state.scan(b""))
    for order in permutations(story):
        chain.state, waiting = DictState(dict(start)), list(order)
        for _ in story:
            waiting = [each for each in waiting if not chain.capture(*each).ok]
        holders = items.holders(chain.state, lot(), limit=9)
        results.append([(place, it.pieces, it.amount) for place, it in holders])
        found = len(waiting), results[-1], debtors(chain), usable(chain, "hospital")
        assert found == (0, results[0], [], left), [story.index(it) for it in order]


@pytest.mark.parametrize(
    "way",
    ["H shipping 10 P", "H packing case 10, H shipping case P", "H shipping 10 M, M shipping 10 P"],
)
@pytest.mark.parametrize("use", ["P dispensing 1", "P administering 1", "P shipping 1 outside"])
def test_goods_that_are_sold_twice_cannot_be_used(chain: SupplyHarness, way: str, use: str) -> None:
    goods = "case" if "case" in way else "10"
    text = f"{way}, P receiving {goods}, H shipping 10 W, W receiving 10, {use}, P destroying 10"
    *backdated, sale, receipt, using, destroying = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (sale, receipt, *backdated))
    assert (usable(chain, "wholesaler"), usable(chain, "pharmacy")) == (10, 0)
    assert chain.capture(*using).code == "supply.unverified"
    assert chain.capture(*destroying) == OK
    assert (debtors(chain, "pharmacy"), debtors(chain, "wholesaler")) == (["hospital"], [])


def test_unbacked_goods_do_not_block_a_real_delivery(chain: SupplyHarness) -> None:
    text = "H shipping 10 P, H shipping 10 W, W shipping 4 P, P dispensing 4, P dispensing 1"
    backdated, sale, delivery, dose, extra = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (sale, backdated, delivery, dose))
    assert chain.capture(*extra).code == "supply.unverified"


def test_backdated_exports_wait_until_returns_have_paid_the_debt(chain: SupplyHarness) -> None:
    text = "H shipping 1 W, W receiving 1, " + "W shipping 1 outside, " * 9
    delivery, receipt, *sales, back = begin(chain, f"{text}W receiving 1 returned intake")
    assert chain.capture(*delivery) == chain.capture(*receipt) == OK
    codes = [chain.capture(*each).code for each in reversed(sales)]
    assert codes == ["ok"] * 3 + ["supply.unverified"] * 6
    assert debtors(chain, "regulator") == ["wholesaler"]
    assert [chain.capture(*each).ok for each in (back, sales[1], sales[0])] == [True, True, False]


def test_an_overdraft_is_limited_and_reversible(chain: SupplyHarness) -> None:
    too_much, late, sale = begin(chain, "H shipping 11 P, H shipping 10 P, H shipping 10 W")
    assert chain.capture(*sale) == OK
    before = items.holders(chain.state, lot(), limit=9)
    assert chain.capture(*too_much).code == "supply.not_enough"
    assert chain.capture(*late) == chain.declare(*late) == OK
    assert (items.holders(chain.state, lot(), limit=9), debtors(chain)) == (before, [])


@pytest.mark.parametrize("order", [(0, 4, 5, 2, 3, 1), (0, 5, 2, 3, 1, 4)])
def test_a_later_receipt_may_take_an_earlier_delivery(
    chain: SupplyHarness, order: tuple[int, ...]
) -> None:
    trips = "H shipping 10 P, P receiving 10, P shipping 10 H, H shipping 4 P"
    story = begin(chain, f"{trips}, P receiving 4, P dispensing 4")
    assert [chain.capture(*story[at]) for at in order] == [OK] * 6
    assert (usable(chain, "pharmacy"), debtors(chain)) == (0, [])


@pytest.mark.parametrize(
    ("text", "order", "left"),
    [
        (
            (
                "H shipping 10 P, P shipping 10 H, H receiving 10, H shipping 10 W, "
                "W shipping 8 H, H receiving 8, H stock_taking 8"
            ),
            "6301245",
            8,
        ),
        (
            (
                "H shipping 10 P, P receiving 10, P dispensing 9, P stock_taking 1, "
                "P receiving 9 returned, P shipping 10 H, H receiving 10, H shipping 7 W"
            ),
            "70132456",
            3,
        ),
    ],
)
def test_a_count_does_not_block_a_round_trip(
    chain: SupplyHarness, text: str, order: str, left: int
) -> None:
    story = begin(chain, text)
    assert [chain.capture(*story[int(at)]) for at in order] == [OK] * len(story)
    assert (usable(chain, "hospital"), usable(chain, "pharmacy"), debtors(chain)) == (left, 0, [])


def test_a_trip_to_the_ward_does_not_back_goods(chain: SupplyHarness) -> None:
    text = (
        "H shipping 10 P, P receiving 10, P dispensing 9, P stock_taking 1, "
        "P receiving 9 returned, H shipping 10 W, P shipping 1 outside"
    )
    *story, export = begin(chain, text)
    assert all(chain.capture(*story[at]).ok for at in (5, 0, 1, 3, 2, 4))
    assert (usable(chain, "pharmacy"), debtors(chain)) == (0, ["hospital"])
    assert chain.capture(*export).code == "supply.unverified"


def test_reversing_one_overdraft_does_not_back_another(chain: SupplyHarness) -> None:
    text = "H shipping 1 W, H shipping 1 P, H shipping 10 P, P dispensing 10, P dispensing 1"
    decoy, copy, genuine, given, extra = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (genuine, copy, given, decoy))
    assert chain.declare(*decoy) == OK
    assert chain.capture(*extra).code == "supply.unverified"


@pytest.mark.parametrize("excuse", ["H unpacking case 5", "H stock_taking 15"])
def test_a_reversed_event_does_not_free_damaged_goods(chain: SupplyHarness, excuse: str) -> None:
    packing, late, report = begin(chain, f"H packing case 10, {excuse}, H inspecting 5 damaged")
    assert all(chain.capture(*each).ok for each in (packing, report, late))
    chain.declare(*late)
    assert usable(chain, "hospital") <= 5


@pytest.mark.parametrize("ahead_ms", [0, 60_000])
@pytest.mark.parametrize("use", ["dispensing {}", "compounding {}", "shipping {} outside"])
def test_a_count_does_not_free_damaged_goods(chain: SupplyHarness, use: str, ahead_ms: int) -> None:
    text = f"H inspecting 6 damaged, H {use.format(5)}, H {use.format(4)}, H stock_taking 1"
    hold, too_much, the_rest, (who, count) = begin(chain, text)
    count = replace(count, event_time_ms=count.event_time_ms + ahead_ms)
    assert chain.capture(*hold) == chain.capture(who, count) == OK
    assert chain.capture(*too_much).code == "supply.quarantined"
    assert chain.capture(*the_rest) == OK


def test_a_shipping_does_not_release_an_earlier_one(chain: SupplyHarness) -> None:
    story = begin(chain, "H shipping 3 damaged P, H shipping 3 conformant P, P receiving 6")
    assert all(chain.capture(*each).ok for each in story)
    assert usable(chain, "pharmacy") == 3


def test_a_sender_cannot_free_what_was_unpacked_into_quarantine(chain: SupplyHarness) -> None:
    text = "H packing case 10, H unpacking case 10, H shipping case P, P unpacking case"
    packing, late, *delivery = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (packing, *delivery))
    assert chain.submit("pharmacy-admin", quarantine(lot())) == chain.capture(*late) == OK
    assert usable(chain, "hospital") == usable(chain, "pharmacy") == 0


@pytest.mark.parametrize("unpacking", ["H unpacking case 4", "H unpacking case"])
@pytest.mark.parametrize(
    ("placer", "trip", "is_accepted"),
    [
        ("pharmacy-admin", "H shipping case P, P receiving case", True),
        ("regulator-admin", "H shipping case P, P receiving case", False),
        ("hospital-admin", "H packing pallet case", False),
        ("hospital-admin", "H shipping case P", False),
        ("hospital-admin", "H shipping case P, H void_shipping case P", False),
    ],
)
def test_only_a_later_custodians_quarantine_lets_a_late_unpacking_pass(
    chain: SupplyHarness, unpacking: str, placer: str, trip: str, *, is_accepted: bool
) -> None:
    packing, late, *later = begin(chain, f"H packing case 10, {unpacking}, {trip}")
    assert all(chain.capture(*each).ok for each in (packing, *later))
    assert chain.submit(placer, quarantine(ITEMS["case"])) == OK
    assert chain.capture(*late).ok == is_accepted
    assert usable(chain, "hospital") == usable(chain, "pharmacy") == 0


def test_a_packing_before_a_forgotten_emptying_is_rejected(chain: SupplyHarness) -> None:
    churn = ", H packing case 1, H unpacking case 1" * 16
    text = f"H packing case 1, H packing case 1, H unpacking case, H packing case 2{churn}"
    first, late, *rest = begin(chain, text)
    assert all(chain.capture(*each).ok for each in (first, *rest))
    assert chain.capture(*late).code == "supply.overtaken"


def test_guesses_that_never_settle_end_in_an_alert(chain: SupplyHarness) -> None:
    text = "H packing case 4, H compounding 2, H stock_taking 1, H unpacking case, H stock_taking 2"
    story = begin(chain, text)
    for (who, event), after_ms in zip(story, (0, 10, 20, 20, 0), strict=True):
        at_ms = story[0][1].event_time_ms + after_ms
        final = replace(event, event_time_ms=at_ms, may_wait=False, heavy=True)
        assert chain.capture(who, final) == OK
    assert uncertain(chain)


def test_a_misdated_packing_gives_the_receiver_no_surplus(chain: SupplyHarness) -> None:
    text = "H shipping case P, P receiving case, P shipping 5 W, H packing case 5"
    story = begin(chain, f"{text}, P shipping case H")
    assert chain.capture(*story.pop(3)) == OK
    for who, event in story:
        assert chain.capture(who, replace(event, may_wait=False)) == OK
    assert (usable(chain, "pharmacy"), debtors(chain)) == (0, [])


@pytest.mark.parametrize(
    ("text", "who", "count"),
    [
        ("H packing case a, H packing case b, H dispensing case", "H", 2),
        ("H packing case a b, H unpacking case b, H dispensing case", "H", 1),
        ("H packing case 2, H packing case 3, H dispensing case", "H", 5),
        ("H packing case a b, H unpacking case b, H shipping case P, P dispensing case", "P", 1),
        ("H packing case 5, H unpacking case 3, H shipping case W, W shipping case P", "W", 2),
    ],
)
def test_use_counts_what_a_case_held_at_the_time(text: str, who: str, count: int) -> None:
    for order in permutations(range(text.count(",") + 1)):
        chain = SupplyHarness()
        story, waiting = begin(chain, text, serialized=" a" in text), set[int]()
        for arrival in order:
            waiting.add(arrival)
            while done := [at for at in sorted(waiting) if chain.capture(*story[at]).ok]:
                waiting.difference_update(done)
                chain.recent(MEMBERS[who])  # A node keeps the totals that it has reported.
        (product,) = chain.recent(MEMBERS[who]).products.values()
        assert (waiting, product.used) == (set(), {(lot(), ""): count * 10**6}), order
