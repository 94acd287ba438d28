"""No limit hides a member's goods, and an event that does more work has to weigh more."""

from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from ledger.rules import weight_of
from ledger.schema.goods import SupplyCapture
from ledger.schema.stock import CARD, CARD_LINES_MAX, CardLine
from ledger.state import Overlay
from ledger.supply.queries.recalled import unapplied_use
from tests.ledger.harness import DictState
from tests.ledger.supply.harness import GTIN, SupplyHarness, groups, lot, pack, quantities
from tests.ledger.supply.large_goods import loading, long_lots
from tests.ledger.supply.quality_harness import quarantine, suspect_report
from tests.support.calls import count_calls

ONE = quantities((lot(), 1, 0, ""))
PALLET = "urn:pallet:1"


def capture_all(chain: SupplyHarness, events: Sequence[SupplyCapture]) -> None:
    for start in range(0, len(events), 50):
        assert chain.submit("manufacturer-service", *events[start : start + 50]) == OK


def totes_of(chain: SupplyHarness, count: int) -> list[str]:
    """Returns totes that each have 64 lots with the longest names and amounts."""
    totes = [f"urn:tote:{number:02}" for number in range(count)]
    for number, tote in enumerate(totes):
        capture_all(chain, list(loading(chain, tote, long_lots(64 * number))))
    return totes


def test_a_member_finds_its_own_cases_among_many(chain: SupplyHarness) -> None:
    cases = [f"urn:case:{number:04}" for number in range(1_054)]
    assert chain.commission("manufacturer", quantities=quantities((lot(), 1_054, 0, ""))) == OK
    packing = partial(chain.event, "aggregation", "ADD", "packing", quantities=ONE)
    capture_all(chain, [packing(parent=each) for each in cases])
    assert chain.pack("manufacturer", PALLET, *cases[-3:]) == OK
    assert chain.ship("manufacturer", "hospital", PALLET, cases[1_050]) == OK
    give = partial(chain.dispense, "hospital", quantities=ONE)
    assert give() == give() == chain.receive("hospital", PALLET) == give() == OK
    assert chain.unpack("hospital", PALLET) == give() == OK
    assert give().code == "supply.not_enough"
    assert chain.ship("manufacturer", "hospital", quantities=ONE) == OK


@pytest.mark.parametrize(("count", "code"), [(70, "ok"), (257, "supply.heavy_event")])
def test_a_receipt_draws_on_all_deliveries(chain: SupplyHarness, count: int, code: str) -> None:
    everything = quantities((lot(), count, 0, ""))
    assert chain.commission("manufacturer", quantities=everything) == OK
    ship = partial(chain.event, "object", "OBSERVE", "shipping", receiver="pharmacy")
    capture_all(chain, [ship(quantities=ONE) for _ in range(count)])
    assert chain.receive("pharmacy", quantities=everything).code == code
    assert code == "ok" or chain.receive("pharmacy", quantities=everything, heavy=True) == OK


def test_a_product_with_many_lots_can_be_quarantined_on_its_way(chain: SupplyHarness) -> None:
    totes_of(chain, 17)
    assert chain.commission("manufacturer", quantities=ONE) == OK
    assert chain.ship("manufacturer", "hospital", quantities=ONE) == OK
    assert chain.submit("hospital-admin", quarantine(f"01/{GTIN}")) == OK


def test_suspect_reports_of_other_goods_do_not_make_a_shipping_heavy(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", pack("1"), pack("2")) == OK
    contents = [pack("1"), *totes_of(chain, 19)]
    for level in range(7):
        assert chain.pack("manufacturer", f"urn:level:{level}", *contents, heavy=True) == OK
        contents = [f"urn:level:{level}"]
    assert chain.submit("hospital-nurse", suspect_report(pack("1"))) == OK
    assert chain.ship("manufacturer", "hospital", pack("2")) == OK
    assert chain.ship("manufacturer", "hospital", *contents, heavy=True) == OK
    assert chain.custody(pack("1")).holds


def test_recordings_of_other_members_do_not_slow_the_scanner(chain: SupplyHarness) -> None:
    vials, fields = [pack("1")], {"binding": False, "may_wait": True, "outputs": groups(["urn:b"])}
    mixing = partial(chain.event, "transformation", None, "commissioning", vials, **fields)
    assert chain.capture("hospital", mixing()) == OK

    def scan() -> object:
        return unapplied_use(chain.state, "hospital", vials, lambda *at: chain.captures[at])

    use, calls = count_calls(scan)
    capture_all(chain, [mixing() for _ in range(20)])
    assert use is not None
    assert scan() == use
    assert count_calls(scan)[1] < 1.2 * calls


def test_the_fullest_pallet_moves_only_in_heavy_events(chain: SupplyHarness) -> None:
    extra, *totes = totes_of(chain, 33)
    assert chain.pack("manufacturer", PALLET, *totes).code == "supply.heavy_event"
    assert chain.pack("manufacturer", PALLET, *totes, heavy=True) == OK
    assert chain.pack("manufacturer", PALLET, extra).code == "supply.too_many_lots"
    ship = partial(chain.event, "object", "OBSERVE", "shipping", receiver="hospital", heavy=True)
    assert chain.capture("manufacturer", ship([PALLET], heavy=False)).code == "supply.heavy_event"
    assert chain.capture("manufacturer", ship([PALLET, extra])).code == "supply.too_many_lots"
    mistake = ship([PALLET])
    assert chain.capture("manufacturer", mistake) == chain.declare("manufacturer", mistake) == OK
    assert chain.capture("manufacturer", ship([PALLET])) == OK
    assert chain.receive("hospital", *totes, heavy=True) == OK


def test_long_stock_cards_make_an_event_heavy(chain: SupplyHarness) -> None:
    totes, lines = totes_of(chain, 3), tuple(map(CardLine, range(1, CARD_LINES_MAX)))

    def lengthen(state: Overlay) -> None:
        for key, card in CARD.scan(chain.state):
            state.write(CARD.prefix + key, CARD, replace(card, lines=(*lines[1:], *card.lines)))

    chain.change(lengthen)
    assert chain.ship("manufacturer", "hospital", *totes).code == "supply.heavy_event"
    assert chain.ship("manufacturer", "hospital", *totes, heavy=True) == OK


def test_a_long_chain_of_refilled_totes_can_be_read(chain: SupplyHarness) -> None:
    """Each tote was sold inside the next one, so its history depends on all the others."""
    assert chain.commission("manufacturer", quantities=quantities((lot(), 2_000, 0, ""))) == OK
    totes = [f"urn:tote:{number}" for number in range(400)]
    fill = partial(chain.event, "aggregation", "ADD", "packing", quantities=ONE)
    events = [fill(parent=totes[0])]
    for inner, outer in pairwise(totes):
        sale = chain.event("object", "OBSERVE", "shipping", [outer])
        events += (fill([inner], parent=outer), sale, fill(parent=outer), fill(parent=inner))
    dated = [replace(it, event_time_ms=at) for at, it in enumerate(events, chain.timestamp_ms)]
    chain.timestamp_ms += len(dated)
    capture_all(chain, dated)
    late = fill(parent=totes[0], event_time_ms=chain.timestamp_ms - 1)
    assert chain.ship("manufacturer", "hospital", totes[0]) == OK
    assert chain.capture("manufacturer", late) == chain.receive("hospital", totes[0]) == OK


def test_searching_a_long_card_is_metered(chain: SupplyHarness) -> None:
    start_ms = chain.timestamp_ms
    made = quantities((lot(), 110, 0, ""))
    assert chain.commission("manufacturer", quantities=made, event_time_ms=start_ms - 1) == OK
    for number in range(10):
        assert chain.pack("manufacturer", f"urn:case:{number}", quantities=ONE) == OK
    for _ in range(100):
        assert chain.ship("manufacturer", "hospital", quantities=ONE) == OK
    late = partial(chain.ship, "manufacturer", "pharmacy", quantities=made, event_time_ms=start_ms)
    assert late(heavy=True) == OK
    assert late(quantities=ONE, event_time_ms=start_ms - 1).code == "supply.heavy_event"


@pytest.mark.parametrize(("packs", "moves"), [(10, 60), (100, 20), (1_000, 2)])
def test_the_work_of_a_late_event_is_bounded_by_its_weight(
    chain: SupplyHarness, packs: int, moves: int
) -> None:
    """An event that names one tote can concern the histories of all the packs that were in it."""
    names, at_ms = [pack(f"p{number}") for number in range(packs)], chain.timestamp_ms - 900
    assert chain.commission("manufacturer", *names, event_time_ms=0) == OK
    for move in range(moves):
        tote = f"urn:tote:{move}"
        assert chain.pack("manufacturer", tote, *names, event_time_ms=at_ms + 10 * move) == OK
    late = partial(chain.event, items=["urn:tote:0"], event_time_ms=at_ms + 5, may_wait=True)
    start = dict(chain.state.scan(b""))
    for event in (
        late("aggregation", "ADD", "packing", parent=PALLET),
        late("aggregation", "ADD", "packing", parent=PALLET, items=names),
        late("aggregation", "DELETE", "unpacking", parent="urn:tote:0", items=[]),
        late("object", "OBSERVE", "shipping", receiver="hospital"),
        late("object", "OBSERVE", "shipping"),
    ):
        chain.state = DictState(dict(start))
        result, calls = count_calls(partial(chain.capture, "manufacturer", event))
        assert calls < 10_000 * weight_of(event)
        if result.code == "supply.heavy_event":
            result = chain.capture("manufacturer", replace(event, heavy=True))
        assert result == OK


def test_a_late_return_from_a_ward_does_not_check_each_item_for_each_lot() -> None:
    def calls(packs: int, lots: int) -> int:
        chain, names = SupplyHarness(), [pack(f"p{number}") for number in range(packs)]
        bags = quantities(*((lot(f"A{number}"), 1, 0, "") for number in range(lots)))
        early: dict[str, Any] = {"quantities": bags, "event_time_ms": 0, "heavy": True}
        assert chain.commission("manufacturer", *names, event_time_ms=0) == OK
        assert chain.commission("manufacturer", lot=None, **early) == OK
        assert chain.ship("manufacturer", "hospital", *names, **early) == OK
        assert chain.receive("hospital", *names, **early) == OK
        assert chain.pack("hospital", PALLET, **early) == OK
        use = partial(chain.dispense, "hospital", PALLET, *names, heavy=True)
        back = partial(
            chain.receive, "hospital", PALLET, *names, disposition="returned", heavy=True
        )
        at_ms = chain.timestamp_ms - 100
        for step, offset in ((use, 0), (back, 3), (use, 4)):
            assert step(event_time_ms=at_ms + offset) == OK
        result, count = count_calls(partial(back, event_time_ms=at_ms + 1))
        assert result == OK
        return count

    assert calls(101, 21) - calls(101, 1) - calls(1, 21) + calls(1, 1) < 100 * 20 * 8


def load_pallet(chain: SupplyHarness, at_ms: int) -> dict[str, list[str]]:
    """Packs 12,000 packs on `PALLET`, and returns them by case."""
    maker = "manufacturer"
    cases = {f"urn:case:{it}": [pack(f"{it}x{at}") for at in range(150)] for it in range(80)}
    for case, packs in cases.items():
        assert chain.commission(maker, *packs, event_time_ms=0) == OK
        assert chain.pack(maker, case, *packs, event_time_ms=at_ms) == OK
    assert chain.pack(maker, PALLET, *cases, event_time_ms=at_ms + 1) == OK
    return cases


def test_a_pallet_of_12000_packs_takes_late_events(chain: SupplyHarness) -> None:
    maker, at_ms = "manufacturer", chain.timestamp_ms - 900
    cases = load_pallet(chain, at_ms)
    ship, picked = partial(chain.ship, heavy=True, may_wait=True), [it[0] for it in cases.values()]
    assert ship(maker, "wholesaler", PALLET, event_time_ms=at_ms + 9) == OK
    assert ship(maker, "hospital", *picked, event_time_ms=at_ms + 5) == OK
    assert chain.receive("hospital", *picked) == OK


def test_a_full_pallet_can_be_dispensed_before_a_packs_destruction(chain: SupplyHarness) -> None:
    at_ms = chain.timestamp_ms - 900
    picked = [it[0] for it in load_pallet(chain, at_ms).values()]
    assert chain.ship("manufacturer", "hospital", PALLET, event_time_ms=at_ms + 2) == OK
    assert chain.observe("manufacturer", "destroying", *picked, event_time_ms=at_ms + 9) == OK
    assert chain.dispense("hospital", PALLET, heavy=True, event_time_ms=at_ms + 5) == OK


def test_each_case_of_a_full_pallet_takes_several_late_picks(chain: SupplyHarness) -> None:
    at_ms = chain.timestamp_ms - 900
    cases = load_pallet(chain, at_ms)
    sell = partial(chain.ship, "manufacturer", None, heavy=True, may_wait=True)
    for number in range(7):
        picked = [it[number] for it in cases.values()]
        assert sell(*picked, event_time_ms=at_ms + 50 - number) == OK
        assert number or sell(PALLET, event_time_ms=at_ms + 60) == OK


@pytest.mark.parametrize("count", [1, 100])
def test_a_full_pallets_packing_can_follow_its_picks(chain: SupplyHarness, count: int) -> None:
    maker, at_ms = "manufacturer", chain.timestamp_ms - 900
    cases = load_pallet(chain, at_ms)
    assert chain.unpack(maker, PALLET, *cases, event_time_ms=at_ms + 2) == OK
    for packs in cases.values():
        assert chain.ship(maker, None, *packs[:count], event_time_ms=at_ms + 9) == OK
    assert chain.pack(maker, "urn:truck", *cases, heavy=True, event_time_ms=at_ms + 5) == OK
    # The search for picks ends early if there are too many.
    assert sum(not chain.custody(it).containers for it in cases) >= (80 if count == 1 else 40)


def test_repacking_nested_cases_does_not_multiply_the_search_for_picks() -> None:
    def play(rounds: int) -> None:
        chain, maker, member = SupplyHarness(), "manufacturer", "hospital"
        cases = [f"urn:case:{it}" for it in range(7)]
        packs = [pack(f"p{it}") for it in range(rounds)]
        clock = iter(range(chain.timestamp_ms - 900, chain.timestamp_ms))
        bags = quantities((lot(), 3, 0, ""))
        assert chain.commission(maker, *packs, quantities=bags, event_time_ms=0) == OK
        assert chain.pack(maker, cases[0], quantities=ONE, event_time_ms=next(clock)) == OK
        for each in (*packs, None):
            assert not each or chain.pack(maker, cases[0], each, event_time_ms=next(clock)) == OK
            for inner, outer in pairwise(cases):
                assert chain.pack(maker, outer, inner, event_time_ms=next(clock)) == OK
            assert not each or chain.ship(maker, None, each, event_time_ms=next(clock)) == OK
        assert chain.ship(maker, member, cases[-1], event_time_ms=next(clock)) == OK
        sent_ms, received_ms = next(clock), next(clock)
        assert chain.dispense(member, quantities=ONE, event_time_ms=next(clock)) == OK
        assert not chain.custody(cases[0]).containers
        assert chain.ship(maker, member, quantities=ONE, event_time_ms=sent_ms, heavy=True) == OK
        assert chain.receive(member, quantities=ONE, event_time_ms=received_ms, heavy=True) == OK
        assert chain.custody(cases[0]).containers == tuple(cases[1:])

    few, many = (count_calls(partial(play, it))[1] for it in (3, 6))
    assert many < 4 * few
