"""Honest events of serialized goods give the same result in any order of arrival (ADR 0076).

A history is a list of lines such as "M shipping K H", in the order of their times.
"""

from itertools import permutations
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain.types import HOUR_MS
from ledger.state import decoded
from ledger.supply.queries.alerts import alerts
from ledger.supply.timeline import Timeline
from tests.ledger.supply.events.stories import Ledger, parse
from tests.ledger.supply.events.totes import INFUSION, ITEMS, MEMBERS, PACKS, Gateways, World
from tests.ledger.supply.harness import SupplyHarness, lot, pack, quantities
from tests.support.campaign import budget, examples


def check(lines: list[str], order: list[int], given: dict[str, set[int]] | None = None) -> None:
    in_order, shuffled = Gateways(lines), Gateways(lines)
    in_order.deliver(sorted(order))
    shuffled.deliver(order)
    for name in PACKS + INFUSION * any("compounding" in it for it in lines):
        (expected, tote), (found, found_tote) = in_order.result(name), shuffled.result(name)
        assert found == expected, (name, lines, order)
        assert shuffled.recalled(name) >= in_order.recalled(name), (name, lines, order)
        assert not given or in_order.recalled(name) == given[name], (name, lines)
        # No event reports that a tote was thrown away, so a pack may still be listed in one.
        assert not tote or found_tote == tote, (name, lines, order)


@pytest.mark.parametrize(
    ("start", "shuffled"),
    [
        (
            "M shipping K returned W",
            "W receiving K returned, W receiving a returned, W shipping K H",
        ),
        ("M shipping K H", "H receiving K, H receiving a, H dispensing K"),
        ("M shipping K H", "H receiving K, H receiving a, H dispensing K, H receiving K returned"),
        ("M shipping K W", "W receiving K, W receiving a b, W shipping K H, H dispensing a"),
        ("M shipping K W", "W receiving K, W receiving a, W shipping K H, H dispensing K"),
        (
            "M packing P K, M shipping P W",
            "W receiving P, W receiving K, W receiving a, W shipping P outside",
        ),
    ],
)
def test_packs_stay_in_a_received_tote_if_they_are_received_too(start: str, shuffled: str) -> None:
    lines = f"M packing K a b, {start}, {shuffled}".split(", ")
    known = len(lines) - len(shuffled.split(", "))
    for order in permutations(range(known, len(lines))):
        check(lines, [*range(known), *order])


@pytest.mark.parametrize("picking", [[], ["M unpacking K a", "M shipping a H"]])
def test_storing_a_pack_beside_its_tote_does_not_unpack_it(picking: list[str]) -> None:
    lines = ["M packing K a b", *picking, "M shipping K H", "H storing K a", "H dispensing K"]
    last = len(lines) - 1
    for order in permutations(range(1, last)):
        gateways = Gateways([*lines, "H dispensing a"])
        gateways.deliver([0, *order, last])
        assert gateways.refuses(last + 1) == (not picking), order


@pytest.mark.parametrize("arrival", [[], ["H receiving K"]])
@pytest.mark.parametrize(
    "shuffled",
    [
        "H receiving a, H inspecting a",
        "H receiving a, H inspecting a damaged, H inspecting a conformant",
        "H inspecting a damaged, H shipping a returned M",
    ],
)
def test_observing_a_pack_does_not_block_its_delivery(shuffled: str, arrival: list[str]) -> None:
    """Until its own shipping arrives, the pack seems to be in a case that comes later."""
    own = ["M packing K a b", "M shipping a H", *shuffled.split(", ")]
    lines = [*own, "M shipping K W", "W shipping K H", *arrival]
    for order in permutations(range(1, len(own))):
        check(lines, [0, *range(len(own), len(lines)), *order])


def test_observing_a_pack_does_not_block_the_delivery_of_its_case() -> None:
    story = "M packing L a, M packing K L b, M shipping L H, H receiving L, H inspecting a"
    lines = f"{story}, M shipping K W, W shipping K H, H receiving K".split(", ")
    for order in permutations((2, 3, 4)):
        check(lines, [0, 1, 5, 6, 7, *order])


def test_a_late_scan_that_is_marked_as_a_return_does_not_void_a_later_trip() -> None:
    lines = ["M packing K a b", "M shipping K H", "H receiving K", "H receiving a returned"]
    gateways = Gateways([*lines, "H shipping K W", "W receiving K"])
    gateways.deliver([0, 1, 2, 4, 3, 5])
    place, tote = gateways.result("a")
    assert (place[0], tote) == ("wholesaler", (ITEMS["K"],))


@pytest.mark.parametrize(
    "text",
    [
        "H dispensing i, H administering i",
        "H dispensing i, H receiving i returned",
        "H packing K i, H unpacking K, H shipping i W",
        "H shipping i W, H void_shipping i W",
        "H shipping i W, W receiving i, W shipping i H, H receiving i",
    ],
)
def test_the_output_of_a_transformation_moves_like_any_pack(text: str) -> None:
    lines = ["M shipping a H", "H compounding a i", *text.split(", ")]
    for order in permutations(range(1, len(lines))):
        check(lines, [0, *order])


def test_an_output_with_a_long_history_was_not_consumed_when_it_was_made() -> None:
    lines = ["M shipping a H", "H compounding a i", *["H inspecting i"] * 62]
    check([*lines, "H dispensing i", "H administering i"], [*range(64), 65, 64])


@pytest.mark.parametrize(
    "shuffled",
    [
        "H unpacking K a, H shipping a K W, W receiving a K",
        "H unpacking K, H shipping a K W, W receiving K",
        "H unpacking K a, H shipping a K W, W shipping a M",
        "H unpacking K a, H shipping a K W, H void_shipping a K W",
        "H unpacking K a, H dispensing a K, H receiving K returned",
        "H unpacking K a, H shipping a K outside",
        "H unpacking K a, H destroying a K",
        "H unpacking K a, H packing P a K, H shipping K W",
    ],
)
def test_a_picked_pack_goes_along_if_it_is_named_beside_its_case(shuffled: str) -> None:
    lines = f"M packing K a b, M shipping K H, H receiving K, {shuffled}".split(", ")
    for order in permutations(range(3, len(lines))):
        check(lines, [0, 1, 2, *order])


@pytest.mark.parametrize(
    "shuffled",
    [
        "H packing K b, H packing P K b, H shipping P b W",
        "H packing P K, H shipping P a b W, W receiving P K a b",
        "H packing K b, H shipping K a b W, W receiving K",
        "H packing K b, H shipping K b W, H void_shipping K a W",
        "H packing K b, H dispensing K a b, H receiving K returned",
        "H packing K b, H dispensing K b, H receiving K b returned",
        "H packing K b, H dispensing K b, H administering K b",
        "H packing K b, H destroying K b",
        "H packing K b, H shipping K b outside, H receiving b returned",
        "H shipping K a outside, H receiving K returned, H unpacking K a",
    ],
)
def test_packs_stay_in_a_tote_if_they_are_listed_beside_it(shuffled: str) -> None:
    lines = f"M packing K a, M shipping K b H, H receiving K b, {shuffled}".split(", ")
    for order in permutations(range(3, len(lines))):
        check(lines, [0, 1, 2, *order])


def test_a_pack_that_is_named_beside_its_case_stays_inside() -> None:
    lines = ["M packing K a", "M packing P a K", "M unpacking P K", "M shipping K H"]
    gateways = Gateways(lines)
    gateways.deliver([0, 1, 2, 3])
    assert gateways.result("a") == (("manufacturer", 3, "active", False, False, [3]), (ITEMS["K"],))


@pytest.mark.parametrize("step", ["shipping a K W", "dispensing a K", "packing P a K"])
def test_reversals_put_back_a_pack_that_was_beside_its_case(step: str) -> None:
    lines = ["M packing K a b", "M shipping K H", "H receiving K", "H unpacking K a", f"H {step}"]
    gateways = Gateways(lines)
    gateways.deliver([0, 1, 2, 4, 3])
    gateways.reverse(3)
    gateways.reverse(4)
    place, tote = gateways.result("a")
    assert (place[:3], tote) == (("hospital", None, "active"), (ITEMS["K"],))


@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
def test_a_reversal_puts_a_pack_back_despite_an_earlier_pick(order: tuple[int, int]) -> None:
    gateways = Gateways(["M packing K a b", "M packing P K", "M shipping a H", "M shipping b H"])
    gateways.deliver([0, 1, *order])
    gateways.reverse(3)
    assert gateways.result("b")[1] == (ITEMS["K"],)
    assert gateways.result("K")[1] == ()


@pytest.mark.parametrize("wrong", [(2,), (3,), (2, 3), (3, 2)])
@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
def test_a_case_returns_to_its_pallet_once_all_picks_are_reversed(
    order: tuple[int, int], wrong: tuple[int, ...]
) -> None:
    gateways = Gateways(["M packing K a b c", "M packing P K", "M destroying a", "M destroying b"])
    gateways.deliver([0, 1, *order])
    for each in wrong:
        gateways.reverse(each)
    assert gateways.result("K")[1] == (ITEMS["P"],) * (len(wrong) - 1)


@pytest.mark.parametrize("scan", ["H receiving b", "H storing K", "H dispensing b"])
@pytest.mark.parametrize("pick", ["M destroying a", "M unpacking K a", "M shipping a W"])
def test_a_backdated_pick_does_not_take_back_a_case_that_was_seen(pick: str, scan: str) -> None:
    ledger = Ledger()
    ledger.play(
        parse(f"0 M packing K a b c, 1 M packing P K, 3 M shipping P H, 4 H receiving P, 5 {scan}")
    )
    ledger.play(parse(f"2 {pick}"))
    assert ledger.custody(ITEMS["b"]).custodian == "hospital"


@pytest.mark.parametrize("scans", [14, 15, 40])
def test_a_pick_finds_its_place_in_a_long_history_of_its_case(scans: int) -> None:
    lines = ["M packing K a b", "M packing P K c", "M destroying a", *["M inspecting K"] * scans]
    check([*lines, "M shipping P H"], [0, *range(2, len(lines)), 1, len(lines)])


def test_putting_a_quantity_back_does_not_undo_a_pick(chain: SupplyHarness) -> None:
    member, at_ms, case, pallet = "manufacturer", chain.timestamp_ms - 900, "urn:K", "urn:P"
    bags = quantities((lot("B"), 4, 0, ""))
    assert chain.commission(member, pack("a"), pack("c"), event_time_ms=0).ok
    assert chain.commission(member, lot=None, quantities=bags, event_time_ms=0).ok
    assert chain.pack(member, case, pack("a"), quantities=bags, event_time_ms=at_ms).ok
    assert chain.pack(member, pallet, case, pack("c"), event_time_ms=at_ms + 1).ok
    assert chain.ship(member, "hospital", pack("a"), event_time_ms=at_ms + 2).ok
    assert chain.ship(member, None, pallet, event_time_ms=at_ms + 3).ok
    assert chain.ship(member, None, quantities=bags, event_time_ms=at_ms + 5).ok
    assert chain.unpack(member, case, event_time_ms=at_ms + 4).ok
    found = alerts(chain.state, member, chain.timestamp_ms, 99).alerts
    assert "shipment.unbacked" not in {it.kind for it in found}
    assert Timeline(decoded(chain.state)).openings(case, 0)


@pytest.mark.parametrize("is_picked", [False, True])
def test_a_tote_stays_off_its_pallet_for_a_pick_from_its_case(
    chain: SupplyHarness, is_picked: bool
) -> None:
    maker, member, at_ms = "manufacturer", "hospital", chain.timestamp_ms - 900
    bag, bags = (quantities((lot("B"), it, 0, "")) for it in (1, 3))
    assert chain.commission(maker, *map(pack, PACKS), event_time_ms=0).ok
    assert chain.commission(maker, lot=None, quantities=bags, event_time_ms=0).ok
    assert chain.pack(maker, "urn:K", pack("a"), pack("b"), quantities=bag, event_time_ms=at_ms).ok
    assert chain.pack(maker, "urn:L", "urn:K", event_time_ms=at_ms + 1).ok
    assert chain.pack(maker, "urn:P", "urn:L", pack("c"), event_time_ms=at_ms + 2).ok
    assert chain.ship(maker, member, "urn:P", event_time_ms=at_ms + 3).ok
    assert chain.receive(member, "urn:P", event_time_ms=at_ms + 6).ok
    assert not is_picked or chain.dispense(member, pack("a"), event_time_ms=at_ms + 7).ok
    assert chain.dispense(member, quantities=bag, event_time_ms=at_ms + 8).ok
    assert chain.ship(member, "wholesaler", "urn:P", event_time_ms=at_ms + 9).ok
    assert chain.ship(maker, member, quantities=bag, event_time_ms=at_ms + 4).ok
    assert chain.receive(member, quantities=bag, event_time_ms=at_ms + 5).ok
    assert chain.custody("urn:L").containers == (() if is_picked else ("urn:P",))


@pytest.mark.parametrize("order", [(0, 2, 1), (2, 0, 1), (0, 2, 1, 3), (2, 0, 1, 3)])
def test_a_case_joins_its_pallet_if_an_early_pick_is_reversed(order: tuple[int, ...]) -> None:
    lines = ["M packing K a b", "M packing P K c", "M destroying a", "M shipping P outside"]
    gateways = Gateways(lines)
    gateways.deliver(list(order))
    gateways.reverse(2)
    assert gateways.result("K")[1] == (ITEMS["P"],)
    assert gateways.recalled("b") == gateways.recalled("c")


def test_a_tote_joins_its_pallet_if_an_early_pick_is_reversed() -> None:
    lines = "M packing K a b, M packing L K c, M packing P L, M destroying a, M shipping P outside"
    gateways = Gateways(lines.split(", "))
    gateways.deliver([0, 1, 3, 2, 4])
    gateways.reverse(3)
    assert gateways.result("L")[1] == (ITEMS["P"],)
    assert gateways.recalled("b") == gateways.recalled("c") == {4}


def test_a_packing_that_a_pick_overtook_can_be_reversed() -> None:
    gateways = Gateways(["M packing K a b", "M packing P K c", "M destroying a"])
    gateways.deliver([0, 2, 1])
    gateways.reverse(1)
    assert gateways.result("K")[1] == gateways.result("c")[1] == ()


@pytest.mark.parametrize(("wrong", "other", "name"), [(2, 3, "a"), (3, 2, "b")])
def test_a_late_pick_can_be_reversed_after_another(wrong: int, other: int, name: str) -> None:
    lines = "M packing K a b c, M packing P K, M destroying a, M destroying b, M shipping K outside"
    gateways = Gateways(lines.split(", "))
    gateways.deliver([0, 1, 4, wrong, other])
    gateways.reverse(wrong)
    place, tote = gateways.result(name)
    assert (place[2], tote) == ("exported", (ITEMS["K"],))


@pytest.mark.parametrize("order", [(3, 4), (4, 3)])
@pytest.mark.parametrize("use", ["H dispensing K", "H shipping K outside"])
def test_reversing_the_returns_of_a_tote_and_its_pack_restocks_nothing(
    use: str, order: tuple[int, int]
) -> None:
    returns = ["H receiving K returned", "H receiving a returned"]
    gateways = Gateways(["M packing K a b", "M shipping K H", use, *returns])
    gateways.deliver([0, 1, 2, 4, 3])
    for index in order:
        gateways.reverse(index)
    (scanned, _), (other, _) = gateways.result("a"), gateways.result("b")
    assert scanned[:3] == other[:3] != ("hospital", None, "active")


@pytest.mark.parametrize("step", ["shipping K b W", "packing P K b"])
def test_a_pack_goes_beside_its_case_if_its_late_packing_is_reversed(step: str) -> None:
    lines = ["M packing K a", "M packing K b", f"M {step}"]
    gateways, unpacked = Gateways(lines), Gateways(lines)
    gateways.deliver([0, 2, 1])
    gateways.reverse(1)
    unpacked.deliver([0, 2])
    assert gateways.result("b") == unpacked.result("b")


@pytest.mark.parametrize("use", ["H dispensing K b", "H shipping K b outside"])
@pytest.mark.parametrize("copy", ["H dispensing b", "H shipping b W"])
def test_a_late_packing_does_not_free_a_pack_that_was_used(use: str, copy: str) -> None:
    lines = ["M packing K a", "M shipping K b H", "H packing K b", "H unpacking K b", use, copy]
    gateways = Gateways(lines)
    for index in (0, 1, 4, 2, 3):
        gateways.deliver([index])
        assert index < 2 or gateways.refuses(5), index
        assert index < 2 or gateways.recalled("b") == {4}, index


@pytest.mark.parametrize(
    ("count", "listed", "is_warned"), [(250, 0, False), (1000, 0, True), (300, 300, False)]
)
def test_a_late_receipt_warns_if_it_cannot_repack_everything(
    chain: SupplyHarness, count: int, listed: int, is_warned: bool
) -> None:
    packs, tote, at_ms = [pack(str(it)) for it in range(count)], ITEMS["K"], chain.timestamp_ms - 9
    assert chain.commission("manufacturer", *packs, event_time_ms=at_ms).ok
    assert chain.pack("manufacturer", tote, *packs, event_time_ms=at_ms + 1).ok
    assert chain.ship("manufacturer", "hospital", tote, event_time_ms=at_ms + 2).ok
    assert chain.receive("hospital", *packs, event_time_ms=at_ms + 4).ok
    assert chain.receive("hospital", tote, *packs[:listed], event_time_ms=at_ms + 3, heavy=True).ok
    found = alerts(chain.state, "hospital", chain.timestamp_ms, 99).alerts
    assert any(it.kind == "shipment.corrected" for it in found) == is_warned
    assert all(chain.custody(it).containers for it in packs) != is_warned


@pytest.mark.parametrize(
    "delivery",
    [
        "M unpacking K a, M shipping K H",
        "M packing L a, M shipping K H",
        "M unpacking K, M shipping K H",
        "M unpacking K, M packing K c, M shipping K H",
        "M unpacking K, M shipping K H, H unpacking K",
        "M unpacking P K, M shipping P H",
        "M unpacking P, M shipping P H",
        "M packing L K, M shipping P H",
    ],
)
@pytest.mark.parametrize("use", ["H shipping a W", "H shipping a outside", "H dispensing a"])
def test_using_a_pack_that_was_not_in_its_case_raises_an_alert(delivery: str, use: str) -> None:
    lines = ["M packing K a b", "M packing P K", *delivery.split(", "), use]
    gateways, order = Gateways(lines), [0, 1, *range(3, len(lines)), 2]
    gateways.deliver(order, unbacked=[("manufacturer", "hospital", ITEMS["a"])])
    for member in ("hospital", "regulator", *(["wholesaler"] if use.endswith("W") else [])):
        assert gateways.unbacked(member) == gateways.unbacked("manufacturer"), member


def ship_large_pallet(chain: SupplyHarness, count: int, at_ms: int) -> list[str]:
    """Ships `count` full cases to the hospital at `at_ms + 4`. Returns one pack of each."""
    cases = {f"urn:{case}": [pack(f"{case}-{it}") for it in range(1_000)] for case in range(count)}
    for case, packs in cases.items():
        assert chain.commission("manufacturer", *packs, event_time_ms=at_ms).ok
        assert chain.pack("manufacturer", case, *packs, event_time_ms=at_ms + 1).ok
    assert chain.pack("manufacturer", ITEMS["P"], *cases, event_time_ms=at_ms + 2).ok
    assert chain.ship("manufacturer", "hospital", ITEMS["P"], event_time_ms=at_ms + 4).ok
    return [packs[0] for packs in cases.values()]


@pytest.mark.long
def test_a_pallet_that_is_too_large_to_search_can_be_emptied_late(chain: SupplyHarness) -> None:
    pallet, at_ms = ITEMS["P"], chain.timestamp_ms - 9
    for first in ship_large_pallet(chain, 66, at_ms):
        assert chain.ship("hospital", "wholesaler", first, event_time_ms=at_ms + 5).ok
    assert chain.unpack("manufacturer", pallet, event_time_ms=at_ms + 3, heavy=True).ok
    found = alerts(chain.state, "hospital", chain.timestamp_ms, 99).alerts
    assert "shipment.unbacked" in {each.kind for each in found}
    for member in ("manufacturer", "hospital"):
        found = alerts(chain.state, member, chain.timestamp_ms, 99).alerts
        assert ("shipment.corrected", pallet) in {(it.kind, it.subject) for it in found}


@pytest.mark.slow
@pytest.mark.parametrize("step", ["storing", "receiving"])
def test_a_large_pallet_can_arrive_after_scans_of_its_packs(
    chain: SupplyHarness, step: str
) -> None:
    pallet, at_ms = ITEMS["P"], chain.timestamp_ms - 9
    scanned = ship_large_pallet(chain, 12, at_ms)
    assert chain.receive("hospital", *scanned, event_time_ms=at_ms + 6).ok
    assert chain.observe("hospital", step, pallet, event_time_ms=at_ms + 5, heavy=True).ok
    assert {chain.custody(it).outermost for it in scanned} == {pallet}


@pytest.mark.slow
def test_holds_in_a_large_pallet_block_only_what_they_concern(chain: SupplyHarness) -> None:
    for case in range(12):
        packs = [pack(f"{case}-{it}") for it in range(1_000)]
        assert chain.commission("manufacturer", *packs).ok
        assert chain.pack("manufacturer", f"urn:{case}", *packs).ok
        assert chain.pack("manufacturer", ITEMS["P"], f"urn:{case}").ok
        report = chain.event("object", "OBSERVE", "inspecting", packs[-1:], disposition="damaged")
        assert chain.capture("manufacturer", report).ok
    assert chain.ship("manufacturer", "hospital", ITEMS["P"]).code == "supply.held_inside"
    assert chain.ship("manufacturer", "hospital", pack("0-0")).ok


def test_dispensing_a_tote_that_was_shipped_since_raises_an_alert() -> None:
    trip = ["H dispensing K", "H shipping K W", "H receiving a returned"]
    gateways = Gateways(["M packing K a", "M shipping K H", *trip])
    gateways.deliver([0, 1, 3, 4, 2])
    assert gateways.unbacked("regulator") == [("hospital", ITEMS["K"])]


def test_a_pack_that_its_sender_kept_cannot_be_used_beside_its_case() -> None:
    lines = ["M packing K a b", "M unpacking K a", "M shipping K H", "H dispensing a K"]
    Gateways(lines).deliver([0, 2, 3, 1], [("manufacturer", "hospital", ITEMS["a"])])


def test_a_false_unpacking_of_a_used_tote_hides_no_copy() -> None:
    lines = ["M packing K a", "M shipping K H", "H dispensing K", "H unpacking P K"]
    Gateways([*lines, "H dispensing a"]).deliver([0, 1, 4, 2, 3], [("hospital", ITEMS["a"])])


def test_a_long_history_of_its_case_hides_no_copy() -> None:
    lines = ["M packing K a b", *["M inspecting K"] * 64, "M packing P K", "M unpacking P"]
    gateways = Gateways([*lines, "M shipping P H", "H dispensing a"])
    gateways.deliver([*range(66), 67, 68, 66], [("manufacturer", "hospital", ITEMS["a"])])


@pytest.mark.parametrize(
    ("use", "between"),
    [
        ("H dispensing K", "H inspecting b"),
        ("H dispensing K", "H receiving K"),
        ("H shipping K outside", "H inspecting b"),
        ("H shipping K outside", "H receiving K"),
    ],
)
def test_using_a_pack_after_its_tote_raises_an_alert(use: str, between: str) -> None:
    lines = ["M packing K a", "M packing K c", "M shipping K b H", "H receiving b", use, between]
    gateways = Gateways([*lines, "H dispensing a"])
    gateways.deliver([0, 1, 2, 3, 6, 5, 4], [("hospital", ITEMS["a"])])


@pytest.mark.parametrize("use", ["H dispensing K a", "H shipping K a outside"])
@pytest.mark.parametrize("booking", ["H receiving a", "M shipping a H"])
def test_a_later_booking_does_not_free_a_listed_pack(use: str, booking: str) -> None:
    gateways = Gateways(["M packing K a b", "M shipping K H", use, booking, "H dispensing a"])
    gateways.deliver([0, 1, 3, 2])
    assert gateways.refuses(4)


def test_a_scan_and_a_refill_hide_no_copy() -> None:
    lines = ["M packing K a", "M shipping K b H", "H shipping K a outside", "H receiving a"]
    gateways = Gateways([*lines, "H packing K b", "H dispensing a"])
    gateways.deliver([0, 1, 4, 3, 2, 5], [("hospital", ITEMS["a"])])


@pytest.mark.parametrize(
    ("text", "order", "named"),
    [
        ("M packing K a, M shipping K H, H dispensing K, M shipping a W", [0, 2, 3, 4, 1], "MH"),
        ("M shipping a H, H dispensing a, M destroying a", [0, 1, 3, 2], "HM"),
    ],
)
def test_a_pack_that_had_gone_to_a_patient_raises_an_alert(
    text: str, order: list[int], named: str
) -> None:
    gateways = Gateways(["M packing K b", *text.split(", ")])
    gateways.deliver(order, [(*(MEMBERS[it] for it in named), ITEMS["a"])])


def test_a_recall_of_a_pack_omits_the_patient_of_its_neighbor() -> None:
    lines = ["M packing K a b", "M packing P K", "M shipping P H", "H dispensing a"]
    check(lines, [3, 2, 1, 0], {"a": {3}, "b": set(), "c": set()})


@pytest.mark.parametrize("listing", [0, 0.5, 1])
@budget(8)
@given(seed=st.integers(0, 2**32), length=st.sampled_from((15, 25)))
def test_generated_histories_in_any_order(listing: float, seed: int, length: int) -> None:
    random = Random(seed)
    world = World(random, length, listing)
    check(world.lines, random.sample(range(len(world.lines)), len(world.lines)), world.given)


@pytest.mark.parametrize("quirk", ["stored", "split"])
@budget(8)
@given(seed=st.integers(0, 2**32), listing=st.sampled_from((0, 0.5, 1)))
def test_generated_histories_with_quirks(quirk: str, seed: int, listing: float) -> None:
    random = Random(seed)
    world = World(random, 12, listing, (quirk, "slow"))
    check(world.lines, random.sample(range(len(world.lines)), len(world.lines)), world.given)


@pytest.mark.parametrize("seed", sorted({*range(examples(10)), 160, 810, 958}))
def test_generated_histories_with_damage(seed: int) -> None:
    """With more examples, some fail. That measures the limits in docs/late-event-limits.md."""
    random = Random(seed)
    lines = World(random, 12, quirks=["damaged"]).lines
    check(lines, random.sample(range(len(lines)), len(lines)))


@pytest.mark.parametrize("seed", sorted({*range(examples(25)), 101}))
def test_holds_match_reality_while_damaged_goods_move(seed: int) -> None:
    random = Random(seed)
    world = World(random, 14, quirks=["held"])
    gateways = Gateways(world.lines, age_ms=HOUR_MS)
    gateways.deliver(random.sample(range(len(world.lines)), len(world.lines)))
    for name in PACKS:
        (_, _, status, _, is_held, _), _ = gateways.result(name)
        assert is_held == (status == "active" and world.is_held(name)), (name, world.lines)


HISTORIES = {
    "a listed pack's receipt seems to end its second trip": """
        0 M packing K a, 5 M packing K b, 1 M shipping K H, 2 H receiving K b, 6 H shipping K b M,
        3 M receiving K, 4 M shipping K b H""",
    "a listed pack's second trip looks like its first": """
        0 M packing K a b, 4 M shipping K W, 5 W receiving K, 1 W shipping K b H,
        6 H receiving a b, 7 H shipping b M, 8 M receiving b, 2 M shipping b W, 3 W receiving b""",
    "a pack is listed on a pallet that its case had yet to join": """
        0 M packing K b, 3 M packing P K, 1 M packing P c, 2 M shipping P b W""",
    "a listed pack seems to leave a case that was taken off its pallet": """
        0 M packing K a b, 1 M packing P K, 3 M unpacking P K, 4 M packing P K,
        2 M shipping P b H""",
    "a pallet seems to come back empty, without its listed pack": """
        0 M packing K b, 1 M packing P K, 4 M unpacking P K, 5 M shipping K outside,
        6 M packing P c, 2 M shipping P c W, 3 M receiving K returned""",
    "a listed pack seems to begin a trip of its own": """
        0 M packing K b, 5 M packing K a, 4 M shipping K a W, 1 W receiving K, 6 W unpacking K a,
        2 W shipping a M, 7 M receiving a, 3 M shipping a H""",
    "a listed pack's return overtakes its packing and sale": """
        1 M packing K a, 2 M shipping K a outside, 0 M receiving a returned""",
    "a voiding lists a pack whose packing is late": """
        5 M packing K a, 0 M shipping K W, 1 W receiving K, 2 W shipping K M,
        3 W void_shipping K a M, 6 W shipping K M, 7 M receiving K, 4 M unpacking K a""",
    "a pack had left before its tote went to a ward": """
        0 M packing K a, 6 M packing K b, 2 M unpacking K, 7 M packing K a, 1 M shipping K H,
        5 H receiving K, 4 H dispensing K, 3 H receiving K returned""",
    "a pack only seemed to stay with its tote's customer": """
        4 M packing K c, 6 M unpacking K, 0 M packing K a, 5 M shipping c outside,
        2 M receiving c returned, 1 M shipping K outside, 3 M packing K b""",
    "a refilled tote is delivered before its sale arrives": """
        0 M packing K a, 3 M shipping K outside, 4 M packing K b, 1 M shipping K H,
        2 H receiving K""",
    "a customer's return looks like a ward's": """
        0 M packing K a, 1 M shipping K b H, 2 H receiving K b, 3 H dispensing K, 5 H packing K b,
        6 H shipping K outside, 4 H receiving K returned""",
    "a tote's second sale overtakes its first": """
        0 M packing K b, 2 M shipping K outside, 3 M packing K c, 1 M shipping K outside""",
    "a return is matched with the wrong sale": """
        0 M packing K b, 2 M shipping K outside, 3 M packing K c, 4 M shipping K outside,
        1 M receiving K returned""",
    "a pack has moved on before the sale of its tote arrives": """
        0 M packing L b c, 2 M shipping L W, 3 W receiving L, 4 W shipping L outside,
        5 W receiving L returned, 6 W shipping L M, 7 M receiving b c, 1 M packing K c""",
    "a tote is emptied before its place on a sold pallet arrives": """
        0 M packing K b, 1 M packing P a, 6 M packing P K, 2 M shipping P outside,
        3 M receiving P returned, 4 M unpacking P K, 5 M unpacking K""",
    "a pack missed its tote's trip to a ward": """
        0 M packing K a b, 5 M unpacking K a, 1 M shipping K H, 2 H receiving K, 3 H dispensing K,
        4 H receiving K returned, 6 M shipping a W""",
    "a destruction overtakes a return": """
        0 M shipping a H, 2 H receiving a, 3 H shipping a M, 4 M receiving a, 1 M destroying a""",
    "a pack follows its tote by a detour": """
        0 M packing K a b, 7 M unpacking K b, 4 M shipping b H, 5 H receiving b, 1 M shipping K W,
        2 W receiving K, 6 H shipping b W, 3 W receiving b""",
    "a packing overtakes a voided shipping": """
        1 M shipping c W, 2 M void_shipping c W, 0 M packing L c""",
    "a receipt overtakes a corrected shipping": """
        0 M shipping c W, 2 M void_shipping c W, 3 M shipping c W, 1 W receiving c""",
    "a delivery overtakes the sender's observations": """
        2 M storing c, 0 M shipping c W, 3 M departing c, 1 W receiving c""",
    "a pack comes back unnamed and ships again": """
        2 M shipping c H, 3 H receiving c, 4 H packing P c, 5 H shipping P M, 6 M receiving P,
        7 M unpacking P, 0 M shipping c W, 1 W receiving c""",
    "a pack comes back unnamed and is sold": """
        2 M shipping c H, 3 H receiving c, 4 H packing P c, 5 H shipping P M, 6 M receiving P,
        7 M unpacking P, 0 M shipping c outside""",
    "the receipt that names a return waits for another pack": """
        0 M shipping a H, 1 H receiving a, 5 M shipping c H, 6 H receiving c, 7 H packing P c,
        2 H packing P a, 8 H shipping P M, 9 M receiving c a, 3 M shipping c W, 4 W receiving c""",
    "a scanned pack came without its tote": """
        0 M packing K a, 1 M packing K b, 2 M packing P K, 6 M unpacking P K, 7 M unpacking K a,
        8 M shipping a H, 3 M shipping P H, 4 H receiving P, 5 H receiving a""",
    "a scanned pack came without its two totes": """
        0 M packing K a b, 1 M packing L K, 2 M packing P L, 6 M unpacking P L, 7 M unpacking L K,
        8 M unpacking K a, 9 M packing P a, 3 M shipping P H, 4 H receiving P, 5 H receiving a""",
    "a scanned pack came beside its emptied tote": """
        0 M packing K a b, 4 M unpacking K, 5 M shipping a H, 1 M shipping K H, 2 H receiving K,
        3 H receiving a""",
    "a refill overtakes the return of a sold tote": """
        0 M packing K a, 1 M shipping K outside, 5 M receiving K returned, 2 M packing K b,
        3 M shipping K H, 4 H receiving K""",
    "a late refill looks like a repeat": """
        0 M packing K a, 3 M unpacking K, 2 M packing K a, 1 M packing L K""",
    "a pack had changed totes before a late emptying": """
        0 M packing K a, 1 M packing K b, 4 M unpacking K b, 5 M packing P b, 3 M unpacking K,
        6 M shipping P H, 7 H receiving P, 2 M packing K a""",
    "a tote's first use arrives while it is on its way back": """
        2 M shipping a W, 3 W receiving a, 4 W packing P a, 5 W unpacking P, 6 W packing P a,
        7 W shipping P M, 9 M receiving P, 0 M packing P c, 1 M shipping P W, 8 W receiving P""",
    "a returned pack goes back into its tote": """
        0 M packing K a, 3 M unpacking K a, 5 M shipping a outside, 2 M receiving a returned,
        4 M packing K a, 1 M shipping K W, 6 W receiving K""",
    "an emptying is the last link to a receipt": """
        3 M packing P a, 4 M shipping P W, 1 W receiving a, 5 W packing L a, 6 W shipping L M,
        7 M receiving L, 8 M unpacking L, 0 M shipping a W, 2 W receiving a""",
    "a customer's return looks like an undelivered tote": """
        0 M packing K a, 4 M packing K b, 1 M shipping K W, 7 W receiving a b, 5 W shipping a M,
        3 M receiving a, 6 M shipping a outside, 2 M receiving a returned""",
    "a tote's shipping is the last link to a further trip": """
        1 M shipping c W, 2 W receiving c, 5 W shipping c M, 6 M receiving c, 7 M packing L c,
        8 M shipping L W, 3 W receiving c, 4 W shipping c M, 0 M receiving c""",
    "an emptying is the last link to a shipping": """
        1 M packing K b, 2 M shipping K H, 3 H receiving K, 5 H unpacking K b, 4 H packing L b,
        6 H shipping L M, 7 M receiving L, 8 M unpacking L, 0 M shipping b H, 9 H receiving b""",
    "a tote's earlier trip on a pallet arrives after its refill": """
        5 M packing K a, 1 M packing P K, 9 M shipping P H, 10 H receiving P, 11 H unpacking P K,
        12 H shipping K M, 3 M receiving K, 6 M unpacking K, 0 M packing K c, 14 M packing L K,
        7 M unpacking L K, 13 M packing L K, 8 M unpacking L K, 15 M shipping K W,
        16 W receiving K, 17 W shipping K outside""",
    "a tote is refilled before its first packing arrives": """
        4 M packing K a, 5 M shipping K H, 3 H receiving K, 0 M shipping b H, 1 H receiving b,
        2 H packing K b""",
    "a return overtakes its sale and an emptying": """
        0 M packing K a, 4 M packing K b, 5 M unpacking K a, 6 M shipping a outside,
        2 M unpacking K, 3 M receiving a returned, 1 M packing K b""",
    "a sale is matched with a later delivery": """
        4 M shipping a W, 5 W receiving a, 1 W shipping a outside, 3 W receiving a returned,
        6 W packing P a, 2 W unpacking P a, 7 W shipping a M, 8 M receiving a, 0 M shipping a W,
        9 W receiving a""",
    "a pack makes its second trip in a tote": """
        0 M shipping b W, 6 W receiving b, 2 W shipping b M, 3 M receiving b, 4 M packing P b,
        5 M shipping P W, 1 W receiving b""",
    "a refill looks like a repeat": """
        0 M packing K b, 1 M packing L K, 3 M unpacking L K, 4 M unpacking K, 2 M packing K b""",
    "a pack comes back without its tote": """
        0 M packing K a, 1 M shipping K W, 4 W receiving K, 9 W unpacking K a, 6 W shipping a H,
        8 H receiving a, 3 M shipping c W, 5 W receiving c, 7 H shipping a returned M,
        2 M receiving a returned, 10 W packing K c""",
    "an inspection overtakes an unpacking": """
        0 M packing K a, 2 M unpacking K a, 1 M inspecting K""",
    "a destruction overtakes a voiding": """
        0 M shipping c W, 2 M void_shipping c W, 1 M destroying c""",
    "a voided shipment arrives by a detour": """
        0 M packing K b, 1 M shipping K H, 4 M void_shipping K H, 5 M shipping K returned W,
        6 W receiving K returned, 3 W shipping K returned H, 2 H receiving K returned""",
    "a voiding is part of a round trip": """
        0 M shipping c returned W, 2 W receiving c returned, 3 W shipping c H,
        4 W void_shipping c H, 5 W shipping c returned M, 1 M receiving c returned""",
    "a refill overtakes a voiding": """
        0 M packing K a, 1 M shipping K W, 4 W receiving K, 2 W shipping K H, 5 W void_shipping K H,
        6 W unpacking K a, 3 W packing K a""",
    "a tote's pallet turns out to have been on a ward": """
        0 M packing K b, 1 M packing P K, 2 M shipping P H, 3 H receiving P, 6 H dispensing P,
        4 H receiving P returned, 7 H unpacking P K, 5 H unpacking K b""",
    "a pack is packed late into a used tote": """
        0 M packing K a, 9 M packing K b, 1 M shipping K returned H, 5 H receiving K returned,
        6 H unpacking K a, 4 H dispensing a, 3 H dispensing K, 2 H receiving a returned,
        7 H receiving K returned, 8 H unpacking K""",
    "a sold pack seemed to come from a ward": """
        0 M packing K a, 1 M packing K b, 2 M shipping K H, 6 H receiving K, 7 H unpacking K a,
        5 H shipping a outside, 3 H dispensing K, 4 H receiving a returned""",
    "a tote's receipt overtakes its sale and refill": """
        6 M packing K a, 0 M packing K b, 5 M unpacking K b, 2 M shipping K outside,
        8 M packing K b, 4 M shipping K H, 7 H receiving K, 3 H shipping K M, 1 M receiving K""",
    "a sale seemed to include the wrong pack": """
        0 M packing K a, 4 M unpacking K a, 2 M packing K c, 3 M shipping K outside,
        5 M receiving K returned, 1 M unpacking K c""",
    "a tote was sold before its pallet went to a ward": """
        1 M packing K a, 8 M unpacking K a, 3 M packing K b, 6 M packing P K,
        7 M shipping P outside, 0 M packing P c, 2 M shipping P H, 9 H receiving P,
        4 H dispensing P, 5 H receiving P returned""",
    "a sold tote is packed before its return arrives": """
        1 M packing K b, 2 M shipping K outside, 4 M receiving K returned, 3 M packing P K,
        5 M unpacking P K, 0 M packing K a""",
    "a sender has observed the pack that it kept": """
        3 M packing K a, 1 M packing K b, 5 M unpacking K a, 2 M shipping K H, 4 H receiving K,
        0 M storing a""",
    "an observed pack came without its tote": """
        0 M packing K a, 1 M packing P K, 7 M unpacking P K, 6 M unpacking K a, 5 M packing P a,
        2 M shipping P H, 4 H receiving a, 3 H storing a""",
    "an unpacking overtakes a new tote's trip to a ward": """
        0 M packing K a, 1 M shipping K returned H, 2 H receiving K returned, 4 H packing L K,
        5 H dispensing L, 6 H receiving L returned, 3 H unpacking L K""",
    "a pack returns before its old tote goes to a ward": """
        0 M packing K a, 1 M packing K b, 2 M shipping K H, 3 H receiving K, 7 H unpacking K a,
        6 H shipping a outside, 5 H receiving a returned, 4 H dispensing K""",
    "a pack's receipt seems to deliver a voided tote": """
        1 M packing K b, 2 M shipping K W, 4 W receiving K, 3 W shipping K M, 6 W void_shipping K M,
        5 W unpacking K b, 7 W shipping b M, 0 M receiving b""",
    "a pack's observation overtakes its tote's receipt": """
        0 M packing K a, 1 M shipping K W, 3 W receiving K, 2 W storing a, 4 W shipping K H""",
    "an observed pack went to a ward in its tote": """
        0 M packing P c, 1 M shipping P H, 5 H receiving P, 2 H storing c, 3 H dispensing P,
        4 H receiving P returned""",
    "an observation overtakes a change of totes": """
        3 M packing K a, 0 M packing K b, 1 M shipping K W, 4 W receiving a b, 5 W packing L b,
        2 W storing b, 6 W shipping L H""",
    "a pack's receipt overtakes a change of totes": """
        0 M packing K b, 1 M shipping K H, 3 M void_shipping K H, 4 M unpacking K b,
        5 M packing P b, 6 M shipping P H, 7 H receiving P, 2 H receiving b, 8 H dispensing P""",
    "the return of a case's packs overtakes its trip on a pallet": """
        1 M packing K a b, 7 M packing P K, 2 M packing P c, 3 M shipping P W, 4 W receiving P,
        8 W unpacking P K, 9 W shipping K returned M, 0 M receiving a b returned, 5 W shipping P H,
        6 H receiving P""",
    "two members void their shippings": """
        0 M shipping a W, 3 M void_shipping a W, 4 M shipping a returned W,
        5 W receiving a returned, 6 W shipping a H, 2 W void_shipping a H, 1 W shipping a H,
        7 H receiving a""",
    "a tote is discarded before its return arrives": """
        1 M packing K a, 2 M shipping K W, 5 W receiving K, 7 W shipping K M, 4 M receiving K,
        6 M unpacking K, 3 M decommissioning K, 0 M shipping a W, 8 W receiving a""",
    "a second scan seems to end a later trip": """
        9 M packing K a, 0 M shipping K H, 1 H receiving K, 2 H receiving a,
        3 H shipping K returned M, 4 M receiving K returned, 5 M packing P K, 6 M unpacking P K,
        7 M unpacking K, 8 M shipping a returned H""",
    "a pack's unpacking follows its tote's return from a ward": """
        0 M packing K a, 1 M shipping K H, 9 H receiving K, 7 H receiving a, 8 H unpacking K a,
        11 H packing P a, 2 H dispensing K, 10 H unpacking P a, 3 H shipping a M, 4 M receiving a,
        5 M destroying a, 6 H receiving K returned""",
    "a second scan looks like an undelivered return": """
        0 M packing K a, 1 M shipping K returned W, 4 W receiving K returned,
        3 W shipping K returned M, 5 M receiving K returned, 2 M receiving a returned""",
    "a second scan hides the sale of its tote": """
        15 M packing K a, 0 M shipping K W, 1 W receiving K, 2 W receiving a,
        3 W shipping K outside, 4 W receiving K returned, 5 W unpacking K a, 6 W shipping a H,
        7 H receiving a, 8 H shipping a returned W, 9 W receiving a returned, 10 W shipping a M,
        11 W void_shipping a M, 12 W shipping a returned M, 14 M receiving a returned,
        13 M shipping a W""",
    "a voiding overtakes an unpacking and a trip to a ward": """
        0 M packing K a, 1 M packing P K, 2 M unpacking P K, 3 M shipping K H, 4 H receiving K,
        8 H unpacking K a, 9 H shipping a W, 5 H void_shipping a W, 6 H dispensing K,
        7 H receiving K returned""",
    "a pack's use seems to take its case off a pallet": """
        0 M packing K a b, 1 M shipping K H, 2 H receiving K, 5 H unpacking K a, 3 H packing P K,
        4 H dispensing a, 6 H shipping P W""",
    "a case stayed on a pallet that was sold": """
        0 M packing K a b, 4 M unpacking K a, 1 M packing P K, 2 M shipping a H,
        3 M shipping P outside""",
    "a case made a round trip on its pallet after all": """
        0 M packing K a b, 7 M unpacking K a, 1 M packing P K, 2 M packing L a, 3 M shipping P W,
        4 W shipping P M, 5 M unpacking P K, 6 M shipping K H""",
    "a pack's observation overtakes the receipt of its case from a pallet": """
        0 M packing K b, 1 M packing P K, 2 M shipping P returned W, 4 W receiving K returned,
        3 W storing b, 5 W shipping K H""",
    "a pack that was sent ahead seems to deliver a voided tote": """
        9 M packing K a, 0 M packing K b, 1 M packing P K, 2 M unpacking P K, 11 M unpacking K b,
        10 M shipping b W, 3 W receiving b, 4 M shipping K W, 5 M void_shipping K W,
        6 W shipping b H, 7 H receiving b, 8 M unpacking K a""",
    "a tote's destruction overtakes its voiding and emptying": """
        0 M packing K a b, 1 M shipping K H, 3 M void_shipping K H, 4 M unpacking K,
        2 M destroying K""",
    "a ward's return overtakes a round trip": """
        0 M packing K a, 1 M unpacking K a, 2 M packing L a, 3 M unpacking L a, 4 M shipping a H,
        16 H receiving a, 14 H shipping a W, 5 W receiving a, 6 M shipping K W, 7 W receiving K,
        8 W storing K, 18 W packing K a, 9 W shipping K M, 10 M receiving K, 11 M unpacking K a,
        12 M shipping a H, 17 H receiving a, 15 H dispensing a, 13 H receiving a returned""",
    "a pack's destruction overtakes its tote's round trip": """
        0 M packing K a, 1 M packing P K, 2 M shipping P W, 7 W receiving P, 6 W unpacking P,
        8 W shipping K M, 3 M receiving K, 4 M unpacking K a, 5 M destroying a""",
    "a long history follows a second scan": """
        19 M packing K a, 0 M shipping K W, 1 W receiving K, 2 W receiving a,
        3 W shipping K outside, 4 W receiving K returned, 5 W unpacking K a, 6 W shipping a H,
        7 H receiving a, 8 H shipping a returned W, 9 W receiving a returned, 10 W shipping a M,
        11 W void_shipping a M, 12 W shipping a returned M, 15 M receiving a returned,
        13 M shipping a W, 14 W receiving a, 16 W storing a, 17 W shipping a H, 18 H receiving a""",
    "a pack's destruction overtakes its tote's sale": """
        0 M packing K a, 1 M shipping K W, 6 W receiving K, 5 W shipping K outside,
        7 W receiving K returned, 4 W shipping K M, 2 M receiving a, 3 M destroying a""",
    "a pack's return overtakes its tote's dispensing": """
        0 M packing K a b, 1 M shipping K H, 3 H dispensing K, 2 H receiving a returned""",
    "a late unpacking shows that its case has arrived": """
        0 M packing K a b, 1 M shipping K H, 3 H unpacking K a, 2 H dispensing a""",
    "a repeated unpacking shows that its case has arrived": """
        0 M packing K a b, 1 M shipping K W, 3 W receiving a, 2 W unpacking K a""",
    "a voided pack is on its way again": """
        0 M shipping a W, 2 M void_shipping a W, 1 M shipping a W""",
    "a returned pack is on its way again": """
        0 M shipping a W, 2 W shipping a M, 1 M shipping a W""",
    "one pack of a voided case is sent again": """
        0 M packing K a b, 1 M shipping K H, 4 M void_shipping K H, 2 M unpacking K,
        3 M shipping a H""",
    "one pack of a returned case is sent again": """
        0 M packing K a, 1 M shipping K W, 3 W shipping K M, 2 M shipping a W, 4 W packing L a""",
    "a late pick takes its case off the pallet": """
        0 M packing K a b, 1 M packing P K, 4 M shipping a outside, 2 M shipping P W,
        3 W receiving P, 5 M shipping K H""",
    "a pack was scanned inside a tote that has been dispensed since": """
        0 M packing K a b, 1 M shipping K W, 7 W receiving K, 4 W receiving a, 2 W shipping K H,
        3 H receiving K, 5 H dispensing a, 6 H dispensing K""",
    "a case is opened after its pallet's shipping was voided": """
        0 M packing K a b, 1 M packing P K, 3 M shipping P W, 4 M void_shipping P W,
        2 M shipping a H, 5 M shipping P W""",
    "a pack's return overtakes its packing and its tote's sale": """
        1 M packing K a, 2 M shipping K outside, 0 M receiving a returned""",
    "a pack's return overtakes its packing and its tote's dispensing": """
        0 M packing K b, 1 M shipping K a H, 2 H receiving K a, 5 H packing K a, 4 H dispensing K,
        3 H receiving a returned""",
    "a returned pack is repacked before its tote's sale arrives": """
        0 M packing K a, 3 M shipping K outside, 2 M receiving a returned, 1 M packing P a""",
    "a tote's return overtakes that of its pack": """
        0 M packing K a, 1 M shipping K outside, 3 M receiving a returned,
        2 M receiving K returned""",
    "a refill overtakes a return that lists a pack": """
        0 M packing K a, 2 M shipping K a outside, 3 M receiving K a returned, 1 M packing K b""",
    "an observation overtakes a voiding and a detour": """
        0 M shipping a W, 2 M void_shipping a W, 3 M shipping a H, 4 H shipping a W,
        1 W storing a""",
    "an observation seems to deliver a voided tote": """
        0 M packing K a, 1 M shipping K W, 5 M void_shipping K W, 3 M unpacking K a,
        4 M shipping a W, 2 W storing a""",
    "a pack is only stored after its round trip": """
        1 M shipping a W, 2 W shipping a M, 0 M storing a""",
    "an observation seems to end a pack's second trip": """
        2 M shipping a W, 1 W storing a, 3 W shipping a M, 4 M receiving a, 0 M shipping a W""",
    "an observation overtakes a voided return": """
        1 M shipping a H, 2 H storing a, 3 H shipping a M, 4 H void_shipping a M, 5 H shipping a M,
        0 M storing a""",
    "a customer's return overtakes an observation": """
        0 M shipping b H, 2 H storing b, 3 H packing P b, 4 H shipping P outside,
        1 H receiving b returned""",
    "a pack's observation overtakes that of its tote": """
        0 M packing K a, 1 M shipping K W, 3 W storing K, 2 W storing a""",
    "a listed pack's receipt overtakes its unreceived return": """
        0 M packing K b, 1 M shipping a H, 4 H shipping a M, 5 M packing K a, 2 M shipping K H,
        3 H receiving K a""",
    "a tote is only stored before its next filling": """
        2 M packing K a, 1 M shipping c H, 3 M shipping K H, 4 H storing K, 0 H packing K c""",
    "a tote's round trip arrives after its sale and refill": """
        0 M packing K a, 5 M shipping K W, 6 W storing K, 7 W shipping K M, 3 M storing K,
        4 M shipping K outside, 1 M packing K b, 2 M packing P K""",
    "an observation seems to end a case's later trip on a pallet": """
        0 M packing K c, 5 M shipping K W, 4 W storing K, 6 W shipping K M, 7 M storing K,
        1 M packing L K, 2 M shipping L H, 3 H shipping L W""",
    "a listed case is opened before its pallet's sale arrives": """
        0 M packing K a b, 1 M packing P K, 2 M shipping P W, 5 M void_shipping P W,
        6 M shipping P K b outside, 3 M receiving P returned, 7 M unpacking P K,
        4 M unpacking K b""",
    "a listed pack's receipt seems to end its own later trip": """
        0 M packing K b, 2 M shipping K H, 3 H receiving K b, 4 H shipping K M, 5 M receiving b,
        1 M shipping b H""",
    "a ward's return seems to deliver a pack that was only stored": """
        0 M shipping a H, 4 H storing a, 2 H packing K a, 3 H dispensing K,
        1 H receiving a returned""",
    "a case's second scan seems to unpack its listed pack": """
        0 M packing K a, 1 M packing L K, 2 M shipping L W, 5 W receiving L K a, 3 W receiving K,
        4 W shipping L a H""",
    "a pack's second scans arrive in reverse": """
        0 M packing K a, 8 M shipping a H, 3 H shipping a M, 9 M packing K a, 4 M shipping K a H,
        6 H receiving K a, 7 H receiving a, 2 H shipping K a W, 5 W receiving K a,
        1 W receiving a""",
    "a listed pack's case seems to have stayed on its pallet": """
        0 M packing K a, 1 M packing P K, 4 M shipping P K a W, 5 W receiving P K a,
        6 W shipping P K a M, 3 M receiving K a, 2 M shipping K a W, 7 W storing K""",
    "an observation ends a late shipping's trip": """
        1 M shipping a H, 3 H storing a, 4 H shipping a M, 0 M storing a, 5 M shipping a H,
        2 H shipping a W""",
    "an inspection arrives while its pack is on its way back": """
        0 M packing K a b, 5 M shipping K a outside, 3 M receiving a returned,
        4 M receiving K returned, 1 M shipping K H, 6 M inspecting a, 7 M shipping a H,
        2 H shipping a M""",
    "a tote's sale seems to end its later trip": """
        0 M packing K a, 4 M packing K b, 3 M unpacking K a, 5 M shipping K H, 6 H receiving K b,
        2 H shipping K outside, 7 H receiving K b returned, 8 H shipping K M, 1 M shipping K H""",
    "a refill has a pack that its tote's sale lists": """
        0 M packing K a b, 2 M shipping K b outside, 3 M receiving b returned, 4 M packing K b,
        1 M shipping K b H""",
    "a pallet's return arrives after its refill and that of its case": """
        0 M packing K b, 1 M packing P K, 2 M shipping P outside, 5 M receiving P returned,
        6 M unpacking P K, 7 M unpacking K b, 4 M packing K a, 3 M packing P c""",
    "a listed pack's packing seems to end its later trip": """
        2 M packing K a, 1 M shipping K a W, 4 W packing P K a, 6 W unpacking P K,
        5 W shipping K a M, 3 M storing K, 7 M unpacking K a, 0 M shipping a W""",
    "a pack has been settled out of its tote when the sale arrives": """
        0 M packing K b, 2 M shipping K W, 4 W unpacking K b, 3 W packing L b, 5 W shipping L b M,
        6 M receiving L, 7 M shipping L outside, 8 M receiving b returned, 1 M shipping b W""",
    "a pack turns out to have left with the first of two sales of its tote": """
        4 M packing K b, 5 M shipping K a b outside, 6 M receiving a returned, 2 M packing K a,
        0 M shipping K a outside, 1 M receiving a returned, 3 M packing K a""",
    "a refill overtakes the returns of a pack and its tote": """
        0 M packing K b, 1 M shipping K outside, 3 M receiving b returned, 4 M receiving K returned,
        2 M packing K a""",
    "a ward's return seems to deliver a pack whose packing is late": """
        0 M packing K b, 1 M shipping K a H, 5 H receiving K a, 4 H packing K a, 3 H dispensing K,
        2 H receiving a returned""",
    "a case is topped up before its sale on a pallet arrives": """
        0 M packing K b, 3 M packing P K, 2 M shipping P outside, 5 M receiving P returned,
        6 M unpacking P K, 1 M packing K a, 4 M packing P c""",
    "a pack is stored after its old tote has gone to a ward": """
        0 M packing K b, 6 M unpacking K b, 5 M shipping b W, 4 W receiving b, 2 M shipping K H,
        8 H storing K, 3 H dispensing K, 7 W shipping b H, 1 H storing b""",
    "a pack is stored while its old tote is on its way back": """
        7 M packing K b, 4 M packing K c, 5 M shipping K H, 9 H storing K, 0 H unpacking K b,
        3 H shipping b M, 1 H shipping K W, 8 W receiving K, 2 W shipping K M, 6 M storing b""",
    "a stored pack seems to have been seen with its voided tote": """
        0 M packing K b, 6 M packing P K, 2 M unpacking P K, 4 M shipping K H, 10 H storing K,
        3 H shipping K M, 9 H void_shipping K M, 1 H unpacking K b, 8 H packing L b,
        11 H shipping L M, 7 M receiving L, 5 M storing b""",
    "an inspection seems to confirm a voided tote's delivery": """
        0 M packing K b, 5 M inspecting K, 3 M shipping K H, 9 H storing K, 2 H shipping K M,
        10 H void_shipping K M, 1 H unpacking K b, 8 H packing L b, 6 H shipping L M, 7 M storing L,
        4 M storing b""",
    "a stored pack missed its tote's trip to a ward": """
        0 M packing K b, 5 M shipping K H, 1 H storing K, 6 H unpacking K b, 8 H shipping b M,
        2 M storing b, 4 H dispensing K, 7 H receiving K returned, 3 M shipping b H""",
    "an observation after a voiding seems to end its tote's later trip": """
        8 M packing K a, 0 M packing K b, 4 M shipping K a H, 9 M void_shipping K H, 7 M storing a,
        1 M shipping K W, 6 W storing K, 5 W shipping K H, 3 H storing K, 2 H shipping K a M""",
    "an observation seems to end the trip of a pack that came back in a tote": """
        8 M packing K a, 0 M shipping K H, 9 H receiving K, 1 H storing a, 5 H shipping K M,
        4 M receiving K, 3 M packing P K, 2 M unpacking P K, 7 M unpacking K, 6 M shipping a H""",
    "an observation seems to be inside a tote that the pack has left": """
        0 M shipping a W, 6 W receiving a, 3 W shipping a H, 1 W void_shipping a H, 7 W packing L a,
        8 W unpacking L a, 9 W shipping a M, 5 M receiving a, 4 M shipping a W, 2 W storing a""",
    "a pack is stored before its old tote is shipped to the same member": """
        0 M packing K b, 6 M unpacking K b, 7 M shipping b H, 5 H storing b, 9 H shipping b W,
        2 W storing b, 8 M packing L K, 1 M unpacking L K, 4 M shipping K W, 3 W receiving K""",
    "a tote is stored after one of its packs": """
        0 M packing K a b, 1 M shipping K H, 3 H storing K, 2 H storing a, 4 H dispensing K""",
    "a listed pack's packing seems to end its later delivery": """
        0 M packing K a, 8 M packing K b, 6 M shipping K H, 1 H receiving K, 2 H packing P K b,
        5 H unpacking P K, 7 H shipping K M, 9 M receiving K, 3 M unpacking K, 4 M shipping b H""",
    "a listed pack's shipping seems to end its later delivery": """
        0 M packing K a, 10 M packing K b, 7 M shipping K W, 5 W storing K, 8 W shipping K b H,
        6 H receiving K, 4 H shipping K W, 3 W storing K, 1 W unpacking K, 9 W shipping b M,
        11 M receiving b, 2 M shipping b W""",
    "the returns of a pack and its tote overtake the dispensing": """
        0 M packing K b, 1 M shipping K H, 2 H receiving K, 5 H dispensing K,
        4 H receiving b returned, 3 H receiving K returned""",
    "a pack that was sent ahead seems to deliver its tote": """
        0 M packing K a, 3 M packing K b, 6 M unpacking K a, 5 M shipping a W, 1 W receiving a,
        4 M storing K, 2 M shipping K W""",
    "a pack's receipt seems to end the later trip of its old pallet": """
        0 M packing K b, 1 M packing P K, 11 M unpacking P K, 10 M shipping K W, 4 W storing K,
        12 W shipping K H, 9 H receiving b, 5 H shipping b M, 6 M receiving b, 7 M packing P b,
        2 M shipping P W, 8 W storing P, 3 W shipping P M""",
    "a stored pack seems to end its tote's second trip": """
        0 M packing K a, 6 M shipping K W, 1 W storing K, 2 W storing a, 5 W shipping K M,
        4 M storing K, 3 M shipping K W""",
    "a pack's second scan follows an earlier one that lists it": """
        6 M packing K a, 12 M packing K b, 7 M shipping K H, 11 H receiving K, 2 H shipping K M,
        0 M receiving K b, 4 M shipping K H, 8 H storing K, 1 H shipping K W, 9 W storing K,
        10 W shipping K b M, 3 M receiving K, 5 M receiving b""",
    "a pack's second scan overtakes its tote's return": """
        0 M packing P c, 1 M shipping P outside, 3 M receiving P returned,
        2 M receiving c returned""",
    "a late voiding leads to a shipping that only lists the pack": """
        0 M packing P c, 1 M shipping b W, 2 W storing b, 3 W shipping b M, 5 W void_shipping b M,
        8 W shipping b M, 7 M storing b, 6 M packing P b, 4 M shipping P b H""",
    "a pack's return and repacking overtake its tote's sale in reverse": """
        0 M shipping b H, 1 H storing b, 2 H packing L b, 5 H shipping L outside,
        4 H receiving b returned, 3 H packing L b""",
    "a pack was received beside a tote that went to a ward empty": """
        0 M packing K a b, 5 M unpacking K, 1 M shipping K H, 4 M shipping a H, 2 H receiving K a,
        3 H dispensing K""",
    "a case from a pallet is stored with its pack after its dispensing": """
        0 M packing K a b, 1 M packing P K, 2 M shipping P H, 4 H storing K a, 3 H dispensing K""",
    "a pack's destruction overtakes the voiding of its case": """
        0 M packing K a b, 1 M shipping K H, 3 M void_shipping K H, 2 M destroying b""",
    "a case's destruction overtakes the voiding of its pallet": """
        0 M packing K a b, 1 M packing P K c, 2 M shipping P H, 4 M void_shipping P H,
        3 M destroying K, 5 M shipping P outside""",
    "a pack's destruction overtakes the round trip of its case": """
        0 M packing K a b, 1 M shipping K H, 3 H receiving K, 4 H shipping K M, 5 M receiving K,
        2 M destroying b""",
    "a pack's return overtakes its tote's second trip to a ward": """
        0 M packing K a b, 1 M shipping K H, 2 H dispensing K, 3 H receiving K returned,
        5 H dispensing K, 4 H receiving a returned""",
    "a case's use overtakes the pick that took it off a sold pallet": """
        0 M packing K a b, 1 M packing P K c, 2 M shipping P H, 3 H receiving P, 5 H dispensing a,
        6 H shipping P outside, 4 H dispensing K""",
    "a case's use overtakes its unpacking on a destroyed pallet": """
        0 M packing K a b, 1 M packing P K c, 3 M unpacking K b, 4 M destroying P,
        2 M shipping K H""",
    "a case's new pallet overtakes the pick that took it off its old one": """
        0 M packing K a b, 1 M packing L K c, 3 M destroying a, 4 M shipping L outside,
        2 M packing P K""",
    "a pallet is stored after one of its cases was used": """
        0 M packing K a b, 1 M packing P K c, 2 M shipping P H, 5 H receiving P, 4 H dispensing K,
        3 H storing P""",
    "a pack's return and its case's shipping overtake its dispensing": """
        0 M shipping a b H, 1 H receiving a b, 3 H packing K a b, 5 H dispensing a,
        4 H shipping K W, 2 H receiving a returned""",
    "a pack's second dispensing overtakes its first, and its case has left in between": """
        0 M packing K a b, 1 M shipping K H, 2 H receiving K, 6 H dispensing a, 4 H shipping K W,
        5 W receiving K, 7 H receiving a returned, 3 H dispensing a""",
    "a pack's destruction overtakes its sale, and its case has left in between": """
        0 M packing K a b, 3 M shipping a outside, 2 M shipping K W, 4 M receiving a returned,
        1 M destroying a""",
    "a pick overtakes the packing of its case": """
        0 M packing K a b, 2 M packing P K c, 1 M destroying a, 3 M shipping P outside,
        4 M shipping K H""",
    "a pick overtakes the packings of its pack and its case": """
        1 M packing K a b, 2 M packing P K c, 0 M destroying a, 3 M shipping P outside,
        4 M shipping K H""",
    "an unpacking overtakes the packings of its pack and its case": """
        1 M packing K a b, 2 M packing P K c, 0 M unpacking K a, 3 M shipping P H""",
    "a pick and its case's sale overtake the case's packing": """
        0 M packing K a b, 3 M packing P K c, 1 M destroying a, 4 M shipping P H,
        2 M shipping K outside""",
    "a pick overtakes the packing of its tote": """
        0 M packing K a b, 1 M packing L K c, 3 M packing P L, 2 M destroying a,
        4 M shipping P H""",
    "a pack's destruction overtakes the voiding of its pallet": """
        0 M packing K a b, 1 M packing P K c, 2 M shipping P H, 4 M void_shipping P H,
        3 M destroying a, 5 M shipping P outside, 6 M shipping K W""",
    "a returned pack's destruction overtakes its pallet's dispensing": """
        0 M packing K a b, 1 M packing P K c, 2 M shipping P H, 3 H receiving P, 6 H dispensing P,
        4 H receiving b returned, 5 H destroying b""",
    "a case's use overtakes the pick after which its tote went back on the pallet": """
        0 M packing K a b, 1 M packing L K c, 2 M packing P L, 4 M destroying b, 6 M packing P L,
        3 M shipping K H, 5 M shipping P outside""",
    "a tote's sale overtakes the emptying of its former pallet": """
        0 M packing K a b, 1 M packing L K c, 2 M packing P L, 4 M packing P K, 5 M shipping P W,
        6 W receiving P, 7 W unpacking P, 3 M shipping L outside""",
    "a case that was taken off a sold pallet has a late shipping": """
        0 M packing K a b, 1 M packing P K c, 2 M destroying a, 3 M shipping P outside,
        6 M shipping K H, 4 M void_shipping K H, 5 M destroying K""",
    "a case's refill overtakes its unpacking on a pallet": """
        0 M packing K a, 1 M packing P K c, 3 M unpacking K a, 4 M shipping P outside,
        2 M packing K b""",
    "a case's return overtakes its unpacking and its sale": """
        0 M packing K a b, 1 M packing P K c, 5 M unpacking K a, 2 M shipping P H,
        3 M shipping K outside, 4 M receiving K returned""",
    "a case is stored after the pick that took it off a sold pallet": """
        0 M packing K a b, 1 M packing P K c, 2 M shipping P H, 6 H receiving P, 4 H destroying b,
        5 H shipping P outside, 3 H storing K""",
    "a case's emptying overtakes a pick and its packing": """
        0 M packing K a b, 1 M packing P c, 4 M packing P K, 3 M destroying b,
        5 M shipping P outside, 2 M unpacking K""",
    "a pack's shipping arrives after the damage and destruction of the tote that it had left": """
        0 M packing K a b, 1 M shipping K H, 2 H receiving K, 8 H unpacking K a, 7 H shipping a M,
        3 M receiving a, 6 H inspecting K damaged, 5 H shipping K returned M,
        9 M receiving K returned, 4 M destroying K""",
    "a case's damage overtakes the trip on which a pack was taken out of it": """
        0 M packing K a b, 2 M packing P K c, 3 M shipping P H, 4 H unpacking P K,
        5 H unpacking K a, 6 H shipping K returned M, 1 M inspecting K damaged, 7 M destroying K""",
    "another case's unpacking reveals that a pack was on a damaged pallet": """
        0 M packing K a b, 1 M packing L c, 4 M packing P K L, 6 M unpacking P L,
        5 M inspecting P damaged, 2 M unpacking K a, 3 M packing K a""",
    "a destroyed pack seems to have been in a damaged case": """
        1 M packing K a b, 3 M shipping a W, 2 M inspecting K damaged, 4 W inspecting a damaged,
        5 W shipping a returned M, 0 M destroying a""",
}
"""Each line starts with its place in the order of arrival."""


@pytest.mark.parametrize("name", HISTORIES)
def test_rare_orders(name: str) -> None:
    rows = [each.split(maxsplit=1) for each in HISTORIES[name].split(",")]
    check([line for _, line in rows], sorted(range(len(rows)), key=lambda it: int(rows[it][0])))
