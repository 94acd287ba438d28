"""A member's own damaged goods stay on hold, whichever other holds are withdrawn, and whenever."""

from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS, MINUTE_MS
from ledger.schema.goods import SupplyCapture
from ledger.schema.quality import QuarantineLift
from ledger.state import Overlay, decoded
from ledger.supply.hold_log import HoldLog
from ledger.supply.queries.alerts import alerts
from tests.ledger.supply.bags import begin, usable
from tests.ledger.supply.harness import SupplyHarness, lot
from tests.support import campaign

START = "H shipping 4 P, P receiving 4, P inspecting 2 damaged"
ENDINGS = (
    "P inspecting 2 conformant",
    "P destroying 2",
    "P shipping 2 returned W",
    "P shipping 2 damaged W",
)
WITHDRAWALS = {
    "refusal": "P shipping 2 H, H void_shipping 2 from P",
    "return": "H inspecting 2 damaged, H inspecting 2 conformant, H shipping 2 returned P, "
    "P receiving 2 from H",
    "shipping": "H shipping 2 damaged P, H void_shipping 2 P, H shipping 2 P, P receiving 2 from H",
    "guess": "H inspecting 6 damaged, H inspecting 6 conformant, H shipping 2 P, "
    "P receiving 2 from H",
}
"""The pharmacy gets a hold on 2 bags. The second event withdraws it by arriving last, or by being
declared an error if it is a refusal."""


def held(chain: SupplyHarness) -> int:
    return HoldLog(Overlay(decoded(chain.state)), lot(), "pharmacy").held() // 10**6


@pytest.mark.parametrize("lags", [False, True])
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["refusal", "return", "shipping"])
def test_a_release_of_withdrawn_goods_ends_no_other_hold(
    chain: SupplyHarness, kind: str, ending: str, lags: bool
) -> None:
    start = START.replace("4", "6")
    *story, end, (who, release) = begin(
        chain, f"{start}, {WITHDRAWALS[kind]}, {ending}, {ENDINGS[0]}"
    )
    withdrawal = (chain.declare, story[4]) if kind == "refusal" else (chain.capture, story.pop(4))
    assert all(chain.capture(*each).ok for each in story)
    assert held(chain) == 4
    for send, event in [(chain.capture, end), withdrawal][:: -1 if lags else 1]:
        assert send(*event).ok
    assert held(chain) == 2
    found = alerts(chain.state, who, chain.timestamp_ms, 99).alerts
    assert "shipment.corrected" in {it.kind for it in found}
    assert chain.capture(who, replace(release, event_time_ms=chain.timestamp_ms + 1)).ok
    assert held(chain) == 0


@pytest.mark.parametrize("place", range(4))
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_a_backlog_ends_its_own_holds_in_any_order(
    chain: SupplyHarness, kind: str, ending: str, place: int
) -> None:
    """The pharmacy acted well before the ledger had the hospital's hold, so it meant its own."""
    story = begin(chain, f"{START.replace('4', '6')}, {WITHDRAWALS[kind]}, {ending}")
    withdrawal = story.pop(4)
    story.insert(len(story) - place, withdrawal)
    chain.pass_time(11 * MINUTE_MS)
    assert all(chain.capture(*each).ok for each in story)
    assert held(chain) == 0


@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_an_earlier_delivery_does_not_date_a_new_hold(chain: SupplyHarness, kind: str) -> None:
    earlier = "H shipping 4 damaged P, P receiving 4, P inspecting 2 conformant"
    story = begin(chain, f"{earlier}, {WITHDRAWALS[kind]}, {ENDINGS[0]}")
    assert all(chain.capture(*each).ok for each in story[:3])
    chain.pass_time(11 * MINUTE_MS)
    assert all(chain.capture(*story[it]).ok for it in (3, 5, 6, 7, 4))
    assert held(chain) == 0


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_a_release_cannot_mean_a_hold_that_arrives_after_it(
    chain: SupplyHarness, kind: str, ending: str
) -> None:
    story = begin(chain, f"{START.replace('4', '6')}, {WITHDRAWALS[kind]}, {ending}")
    assert all(chain.capture(*story[it]).ok for it in (0, 1, 2, 7, 3, 5, 6, 4))
    assert held(chain) == 0


@pytest.mark.parametrize("slow_ms", [9 * MINUTE_MS, DAY_MS // 2])
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_a_slow_clock_ends_no_other_hold_unnoticed(
    chain: SupplyHarness, kind: str, ending: str, slow_ms: int
) -> None:
    story = begin(chain, f"{START.replace('4', '6')}, {WITHDRAWALS[kind]}, {ending}")
    chain.pass_time(slow_ms)
    assert all(chain.capture(*story[it]).ok for it in (0, 1, 2, 3, 5, 6, 7, 4))
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert "shipment.corrected" in {it.kind for it in found}
    assert held(chain) == (2 if slow_ms < 10 * MINUTE_MS else 0)


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("ending", ENDINGS[::2])
@pytest.mark.parametrize("kind", ["refusal", "return", "shipping"])
def test_a_members_own_report_may_lag_too(
    chain: SupplyHarness, kind: str, ending: str, order: tuple[int, ...]
) -> None:
    *story, end = begin(chain, f"{START.replace('4', '6')}, {WITHDRAWALS[kind]}, {ending}")
    withdrawal = (chain.declare, story[4]) if kind == "refusal" else (chain.capture, story.pop(4))
    late = [withdrawal, (chain.capture, end), (chain.capture, story.pop(2))]
    assert all(chain.capture(*each).ok for each in story)
    for send, event in (late[it] for it in order):
        # A refusal cannot be withdrawn once nothing is on hold.
        assert send(*event).code in {"ok", "supply.not_undoable"}
    assert held(chain) == 2


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_the_unpacking_of_the_damaged_goods_may_arrive_last(
    chain: SupplyHarness, kind: str, order: tuple[int, ...]
) -> None:
    start = "H packing case 6, H shipping case P, P receiving case, P unpacking case"
    story = begin(chain, f"{start}, P inspecting 2 damaged, {WITHDRAWALS[kind]}, {ENDINGS[0]}")
    late = [story.pop(it) for it in (-1, 6, 4, 3)]
    assert all(chain.capture(*each).ok for each in [*story, *(late[it] for it in (*order, 3))])
    assert (held(chain), usable(chain, "pharmacy")) == (2, 6)


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("ending", ENDINGS[::2])
@pytest.mark.parametrize(
    ("kind", "receipt"),
    [
        *((it, "P receiving 6") for it in ("refusal", "return", "shipping")),
        ("refusal", "P receiving 6, P dispensing 4, P receiving 4 returned ward"),
    ],
)
def test_the_receipt_of_the_damaged_goods_may_arrive_last(
    chain: SupplyHarness, kind: str, receipt: str, ending: str, order: tuple[int, ...]
) -> None:
    start = f"H shipping 6 P, {receipt}, P inspecting 2 damaged"
    *story, end = begin(chain, f"{start}, {WITHDRAWALS[kind]}, {ending}")
    at = start.count(",")
    withdrawal = (
        (chain.declare, story[-1]) if kind == "refusal" else (chain.capture, story.pop(at + 2))
    )
    late = [withdrawal, *((chain.capture, it) for it in (end, story.pop(at), story.pop(at - 1)))]
    assert all(chain.capture(*each).ok for each in story)
    waiting = [(send, it) for send, it in (late[it] for it in (*order, 3)) if not send(*it).ok]
    assert all(send(*it).code in {"ok", "supply.not_undoable"} for send, it in waiting)
    assert held(chain) == 2


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_a_third_members_hold_stays_too(
    chain: SupplyHarness, kind: str, order: tuple[int, ...]
) -> None:
    start = "H shipping 2 W, W receiving 2, W shipping 2 damaged P, P receiving 2 from W"
    story = begin(chain, f"{start}, {WITHDRAWALS[kind]}, {ENDINGS[0]}")
    late = [story.pop(it) for it in (-1, 5, 3)]
    assert all(chain.capture(*each).ok for each in [*story, *(late[it] for it in order)])
    assert (held(chain), usable(chain, "pharmacy")) == (2, 2)
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert "quarantine" in {it.kind for it in found}


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_a_later_return_takes_the_renewed_hold(
    chain: SupplyHarness, order: tuple[int, ...]
) -> None:
    *story, receipt = begin(
        chain, f"{START}, {WITHDRAWALS['return']}, {ENDINGS[0]}, {ENDINGS[2]}, W receiving 2"
    )
    late = [story.pop(it) for it in (-1, -1, 4)]
    assert all(chain.capture(*each).ok for each in [*story, *(late[it] for it in order), receipt])
    assert (usable(chain, "pharmacy"), usable(chain, "wholesaler")) == (4, 0)


@pytest.mark.parametrize("is_reversed_first", [True, False])
@pytest.mark.parametrize("damaged", [1, 2, 4])
@pytest.mark.parametrize("kind", ["return", "shipping"])
def test_a_reversed_receipt_of_withdrawn_goods_ends_no_other_hold(
    chain: SupplyHarness, kind: str, damaged: int, is_reversed_first: bool
) -> None:
    story = begin(chain, f"{START.replace('2', str(damaged))}, {WITHDRAWALS[kind]}")
    late = [(chain.declare, story[-1]), (chain.capture, story.pop(4))]
    assert all(chain.capture(*each).ok for each in story)
    assert all(send(*it).ok for send, it in late[:: 1 if is_reversed_first else -1])
    assert held(chain) == damaged


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_hold_that_comes_again_was_known_before(chain: SupplyHarness, ending: str) -> None:
    lies = "H inspecting 2 damaged, H inspecting 2 conformant"
    story = begin(chain, f"{START}, {lies}, {WITHDRAWALS['return']}, {ending}")
    assert all(chain.capture(*story[it]).ok for it in (0, 1, 2, 3, 7, 8, 9, 4, 5, 6))
    assert held(chain) == 2


@pytest.mark.parametrize("own", ["P inspecting 2 damaged", "H shipping 2 damaged P, P receiving 2"])
def test_a_members_own_withdrawal_has_an_alert_too(chain: SupplyHarness, own: str) -> None:
    """The last release is meant for the hold that came back, and is dated by a slow clock."""
    trip = "P shipping 2 returned outside, P receiving 2 returned intake"
    story = begin(chain, f"{START}, {ENDINGS[0]}, {trip}, {own}, {ENDINGS[0]}")
    chain.pass_time(11 * MINUTE_MS)
    story.append(story.pop(3))
    assert all(chain.capture(*each).ok for each in story)
    found = alerts(chain.state, "pharmacy", chain.timestamp_ms, 99).alerts
    assert "shipment.corrected" in {it.kind for it in found}


def test_each_withdrawn_refusal_takes_its_own_hold_back(chain: SupplyHarness) -> None:
    lines = [START.replace("4", "6"), *[WITHDRAWALS["refusal"]] * 2, *[ENDINGS[0]] * 2]
    story = begin(chain, ", ".join(lines))
    assert all(chain.capture(*each).ok for each in story[:7])
    assert all(chain.declare(*story[it]).ok for it in (6, 4))
    assert all(chain.capture(*each).ok for each in story[7:])
    assert (held(chain), usable(chain, "pharmacy")) == (2, 0)


def test_a_replay_keeps_a_renewed_hold_whose_receipt_is_missing(chain: SupplyHarness) -> None:
    story = begin(chain, f"{START}, {WITHDRAWALS['return']}, {ENDINGS[0]}")
    assert all(chain.capture(*story[it]).ok for it in (0, 3, 5, 6, 4, 2, 7, 1))
    assert held(chain) == 2


def test_a_hold_may_move_to_a_later_receipt_before_it_is_withdrawn(chain: SupplyHarness) -> None:
    sent, got = "H shipping 1 returned P", "P receiving 1 from H"
    story = begin(
        chain,
        f"{START}, {sent}, H inspecting 1 damaged, H inspecting 1 conformant, {sent}, {got}, "
        f"P shipping 1 returned W, {got}",
    )
    late = [story.pop(5), story.pop(-2)]
    assert all(chain.capture(*each).ok for each in story + late)
    assert held(chain) == 2


@pytest.mark.parametrize("seed", range(campaign.examples(12)))
def test_false_dates_and_lagging_releases_free_no_damaged_goods(
    chain: SupplyHarness, seed: int
) -> None:
    """The hospital misdates and reverses its events. The pharmacy deals with the holds that it
    sees, apart from its own, in a system that lags."""
    rng, ending = Random(seed), ENDINGS[seed % len(ENDINGS)]
    steps = ", ".join(rng.choices(list(WITHDRAWALS.values()), k=2)).split(", ")
    lines = rng.choices([*steps, ending, ending], k=30)
    story = begin(chain, ", ".join([START, *lines]))
    assert all(chain.capture(*each).ok for each in story[:3])
    lies, lagging, start_ms = list[SupplyCapture](), list[SupplyCapture](), chain.timestamp_ms
    for line, (who, event) in zip(lines, story[3:], strict=True):
        now_ms = chain.timestamp_ms
        at_ms = rng.choice([now_ms, rng.randint(start_ms, now_ms)]) if line[0] == "H" else now_ms
        dated = replace(event, event_time_ms=at_ms)
        if line == ending:
            lagging += [dated] if held(chain) - 2 * len(lagging) >= 4 else []
        elif line[0] == "H" and lies and rng.random() < 0.3:
            chain.declare(who, lies.pop())
        elif chain.capture(who, dated).ok and line[0] == "H":
            lies.append(dated)
        assert held(chain) >= 2 or not usable(chain, "pharmacy")
    for event in rng.sample(lagging, len(lagging)):
        chain.capture("pharmacy", event)
        assert held(chain) >= 2 or not usable(chain, "pharmacy")


@pytest.mark.parametrize("days", [0, 4])
@pytest.mark.parametrize(
    ("leaving", "after", "back"),
    [
        ("P stock_taking 1", 7, "P stock_taking 6"),
        ("P dispensing 6", 7, "P receiving 6 returned ward"),
        ("P shipping 6 W", 1, "P void_shipping 6 W"),
        ("P shipping 6 W", 1, "W receiving 6"),
        ("P packing case 4", 3, "P unpacking case"),
        ("P dispensing 4", 3, "P receiving 4 returned ward"),
    ],
)
def test_a_renewed_hold_outlasts_a_shortage(
    chain: SupplyHarness, leaving: str, after: int, back: str, days: int
) -> None:
    """A count misses the damaged bags, or an event takes them in spite of their hold."""
    lines = f"{START}, {WITHDRAWALS['return']}, {ENDINGS[0]}, {back}".split(", ")
    lines.insert(after + 1, leaving)
    *story, (who, last) = begin(chain, ", ".join(lines))
    taking, withdrawal = story.pop(after + 1), story.pop(4)
    taking = taking[0], replace(taking[1], despite_hold=leaving == "P dispensing 6")
    assert all(chain.capture(*each).ok for each in [*story, withdrawal, taking])
    chain.pass_time(days * DAY_MS)
    assert chain.capture(who, replace(last, event_time_ms=chain.timestamp_ms)).ok
    assert usable(chain, who) == 4


@pytest.mark.parametrize("lifts", [False, True])
def test_ending_a_renewed_hold_makes_no_room_for_more(chain: SupplyHarness, lifts: bool) -> None:
    start = f"{START.replace('4', '6')}, P packing case 1, {WITHDRAWALS['refusal']}, {ENDINGS[0]}"
    *story, end, count, (who, release), (_, sighting) = begin(
        chain, f"{start}, P stock_taking 2, P inspecting 1 conformant, P storing 1"
    )
    packing = story.pop(3)
    assert all(chain.capture(*each).ok for each in story)
    assert chain.declare(*story[-1]).ok
    assert all(chain.capture(*each).ok for each in (count, packing, end))
    assert held(chain)
    if lifts:
        assert chain.submit("pharmacy-admin", QuarantineLift(lot(), who)).ok
    else:
        assert chain.capture(who, replace(release, event_time_ms=chain.timestamp_ms)).ok
    assert chain.capture(who, replace(sighting, event_time_ms=chain.timestamp_ms)).ok
    assert held(chain) == 0
