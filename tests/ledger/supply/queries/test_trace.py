"""Tracing an item through the ledger's histories."""

from functools import partial
from typing import Any

import pytest

from chain.block import OK
from ledger.schema.goods import RECENT_EVENTS_MAX
from ledger.schema.supply_fields import READINGS_MAX, Reading
from ledger.supply.events.facts import facts_of, key_of
from ledger.supply.queries.items import exports
from ledger.supply.queries.quality import temperature_range
from ledger.supply.queries.trace import LEGS_MAX, STEPS_MAX, Trace, trace
from ledger.supply.timeline import LOOK_BACK_MAX
from tests.ledger.supply.harness import COLD, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import CASE, PALLET
from tests.ledger.supply.queries.trace_state import TraceState


def numbers(found: Trace) -> list[int]:
    return [each.number for each in found.legs[0].steps]


def tree(found: Trace) -> dict[str, tuple[str, str]]:
    """Maps each leg but the first to its direction and its parent's subject."""
    return {each.subject: (each.way, found.legs[each.of].subject) for each in found.legs[1:]}


def test_unknown_item_has_no_trace() -> None:
    state = TraceState()
    assert trace(state, "pack", state.action_at) is None


def test_trace_includes_the_events_of_outer_containers() -> None:
    state = TraceState()
    made = state.add_event("commissioning", "pack", action="ADD")
    boxed = state.pack("case", "pack")
    stacked = state.pack("pallet", "case")
    moved = [state.add_event(step, "pallet") for step in ("shipping", "receiving")]
    state.add_event("shipping", "other pallet")
    found = state.trace("pack")
    assert numbers(found) == [made, boxed, stacked, *moved]
    steps = [(each.level, each.subject) for each in found.legs[0].steps]
    assert steps == [(0, "pack"), (0, "pack"), (1, "case"), (2, "pallet"), (2, "pallet")]


def test_excludes_container_events_outside_the_items_stay() -> None:
    state = TraceState()
    state.add_event("commissioning", "pack", action="ADD")
    state.add_event("inspecting", "case")
    boxed = state.pack("case", "pack")
    seen = state.add_event("inspecting", "case")
    out = state.unpack("case", "pack")
    state.add_event("inspecting", "case")
    given = state.add_event("dispensing", "pack")
    assert numbers(state.trace("pack")) == [1, boxed, seen, out, given]


def test_an_event_that_is_too_far_out_of_order_cuts_the_trace() -> None:
    state = TraceState()
    stay = [state.pack("case", "pack"), state.unpack("case", "pack")]
    for _ in range(LOOK_BACK_MAX + 1):
        state.add_event("inspecting", "case")
    assert not state.trace("pack").cut
    state.add_event("inspecting", "case", event_time_ms=1)
    found = state.trace("pack")
    assert (numbers(found), found.cut, found.legs[0].cut, found.after) == (stay, True, True, None)


def test_later_events_do_not_hide_an_export(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", pack("1")).ok
    seen_ms = chain.timestamp_ms + 1
    chain.timestamp_ms += 2
    assert chain.ship("manufacturer", None, pack("1")).ok
    for _ in range(RECENT_EVENTS_MAX):
        seen = chain.event("object", "OBSERVE", "inspecting", [pack("1")], event_time_ms=seen_ms)
        assert chain.capture("manufacturer", seen) == OK
    assert list(exports(chain.state, "manufacturer", pack("1"))) == [(2, None)]


def test_item_that_is_only_seen_stays_in_its_container() -> None:
    state = TraceState()
    state.pack("case", "pack")
    state.add_event("inspecting", "pack")
    state.add_event("shipping", "case", "pack", kind="aggregation", parent="case", items=("pack",))
    state.add_event("receiving", "case")
    assert numbers(state.trace("pack")) == [1, 2, 3, 4]
    assert numbers(state.trace("pack", after=3)) == [4]


def test_case_that_is_opened_for_one_pack_leaves_its_pallet(chain: SupplyHarness) -> None:
    one, two, box = pack("1"), pack("2"), "00/095211410000000034"
    assert chain.commission("manufacturer", one, two).ok
    assert chain.pack("manufacturer", CASE, one, two).ok
    assert chain.pack("manufacturer", PALLET, CASE).ok
    repacked = chain.event("aggregation", "ADD", "packing", [one], parent=box)
    assert chain.capture("manufacturer", repacked).ok
    for each in (PALLET, box, CASE):
        assert chain.ship("manufacturer", "pharmacy", each).ok
    for item, expected in ((one, [1, 2, 3, 4, 6]), (two, [1, 2, 3, 7])):
        found = trace(chain.state, item, lambda *_: repacked)
        assert found is not None
        assert numbers(found) == expected


def test_stops_following_an_emptied_container() -> None:
    state = TraceState()
    boxed = state.pack("case", "pack")
    emptied = state.empty("case")
    state.add_event("inspecting", "case")
    found = state.trace("pack")
    assert numbers(found) == [boxed, emptied]
    assert state.trace("pack").legs[0].steps[-1].subject == "case"
    again = state.pack("box", "pack")
    moved = state.add_event("shipping", "box")
    assert numbers(state.trace("pack")) == [boxed, emptied, again, moved]


def test_case_taken_off_a_pallet_keeps_its_packs() -> None:
    state = TraceState()
    boxed = state.pack("case", "pack")
    stacked = state.pack("pallet", "case")
    state.add_event("shipping", "pallet")
    off = state.empty("pallet")
    state.add_event("shipping", "pallet")
    carried = state.add_event("shipping", "case")
    assert numbers(state.trace("pack")) == [boxed, stacked, 3, off, carried]


def test_excludes_packing_of_other_items_unless_it_has_readings() -> None:
    state = TraceState()
    boxed = state.pack("case", "pack")
    state.pack("case", "another")
    warm = state.add_event(
        "packing", "third", "case", kind="aggregation", action="ADD", parent="case",
        items=("third",), min_mc=9_000, max_mc=12_000,
    )  # fmt: skip
    assert numbers(state.trace("pack")) == [boxed, warm]


def test_steps_list_each_reading_of_the_container(chain: SupplyHarness) -> None:
    cold = pack("1", COLD)
    readings = (Reading(None, 1, 2, 3_000, 4_000), Reading(None, 3, 3, 7_000, 7_000))
    assert chain.commission("manufacturer", cold).ok
    assert chain.pack("manufacturer", CASE, cold).ok
    report = chain.event("object", "OBSERVE", "sensor_reporting", (CASE,), readings=readings)
    assert chain.capture("manufacturer", report).ok
    found = trace(chain.state, cold, lambda *_: report)
    assert found is not None
    assert [each.readings for each in found.legs[0].steps] == [(), (), readings]
    for name in (cold, CASE, lot(gtin=COLD)):
        assert temperature_range(chain.state, name) == (2_000, 8_000)
    assert temperature_range(chain.state, lot()) is None


def test_trace_continues_on_another_page_after_too_many_readings(chain: SupplyHarness) -> None:
    cold, readings = pack("1", COLD), (Reading(None, 1, 2, 3_000, 4_000),) * READINGS_MAX
    assert chain.commission("manufacturer", cold).ok
    for _ in range(70):
        report = chain.event("object", "OBSERVE", "sensor_reporting", (cold,), readings=readings)
        assert chain.capture("manufacturer", report).ok
    first = trace(chain.state, cold, lambda *_: report)
    assert first is not None
    assert sum(len(each.readings) for each in first.legs[0].steps) == 4_096
    assert (first.cut, first.after) == (True, 65)
    rest = trace(chain.state, cold, lambda *_: report, after=65)
    assert rest is not None
    assert numbers(first) + numbers(rest) == list(range(1, 72))
    assert not rest.cut


def test_reversed_event_packs_nothing() -> None:
    state = TraceState()
    state.add_event("packing", "pack", "case", kind="aggregation", action="ADD", parent="case",
              items=("pack",), error=2)  # fmt: skip
    state.add_event("packing", "pack", "case", kind="aggregation", action="ADD", parent="case",
              items=("pack",), declares_error=True, error=1)  # fmt: skip
    state.add_event("shipping", "case")
    assert numbers(state.trace("pack")) == [1, 2]


def test_non_binding_event_moves_nothing() -> None:
    state = TraceState()
    state.add_event("packing", "pack", "case", kind="aggregation", action="ADD", parent="case",
              items=("pack",), binding=False)  # fmt: skip
    state.add_event("shipping", "case")
    assert numbers(state.trace("pack")) == [1]


def test_follows_transformations_in_both_directions() -> None:
    state = TraceState()
    state.add_event("commissioning", "powder", action="ADD")
    state.transform(("powder", "water"), ("syrup",))
    state.transform(("syrup",), ("bottle-1", "bottle-2"))
    state.add_event("shipping", "bottle-1")
    assert tree(state.trace("bottle-1")) == {
        "syrup": ("origin", "bottle-1"),
        "powder": ("origin", "syrup"),
        "water": ("origin", "syrup"),
    }, "sibling outputs are not included"
    assert tree(state.trace("powder")) == {
        "syrup": ("outcome", "powder"),
        "bottle-1": ("outcome", "syrup"),
        "bottle-2": ("outcome", "syrup"),
    }
    assert tree(state.trace("syrup")) == {
        "powder": ("origin", "syrup"),
        "water": ("origin", "syrup"),
        "bottle-1": ("outcome", "syrup"),
        "bottle-2": ("outcome", "syrup"),
    }
    (bottle,) = (each for each in state.trace("syrup").legs if each.subject == "bottle-1")
    assert [each.number for each in bottle.steps] == [3, 4]


def test_lot_is_traced_like_an_item() -> None:
    state = TraceState()
    state.add_event("commissioning", "01/09521141101018/10/L7", action="ADD")
    state.add_event("shipping", "01/09521141101018/10/L7")
    assert numbers(state.trace("01/09521141101018/10/L7")) == [1, 2]


def test_truncates_a_long_chain_of_transformations() -> None:
    state = TraceState()
    for number in range(20):
        state.transform((f"thing-{number}",), (f"thing-{number + 1}",))
    found = state.trace("thing-0")
    assert [each.subject for each in found.legs] == [f"thing-{number}" for number in range(9)]
    assert found.cut
    assert [each.cut for each in found.legs] == [False] * 8 + [True]


def test_truncates_and_marks_too_many_inputs() -> None:
    state = TraceState()
    state.transform(tuple(f"part-{number:03}" for number in range(300)), ("machine",))
    found = state.trace("machine")
    assert (len(found.legs), found.cut, found.legs[0].cut) == (LEGS_MAX, True, True)


def test_transformation_cycle_terminates() -> None:
    state = TraceState()
    state.transform(("a",), ("b",))
    state.transform(("b",), ("a",))
    assert list(tree(state.trace("a"))) == ["b"]


def test_long_trace_is_truncated_and_can_be_continued() -> None:
    state = TraceState()
    for _ in range(STEPS_MAX + 100):
        state.add_event("inspecting", "pump")
    found = state.trace("pump")
    assert (len(found.legs[0].steps), found.cut, found.after) == (STEPS_MAX, True, STEPS_MAX)
    rest = state.trace("pump", STEPS_MAX)
    assert (numbers(rest), rest.cut) == (list(range(STEPS_MAX + 1, STEPS_MAX + 101)), False)


def test_cost_of_a_reused_crate_depends_only_on_the_items_stay() -> None:
    state = TraceState()
    for _ in range(2_000):
        state.add_event("inspecting", "crate")
    boxed = state.pack("crate", "pack")
    moved = state.add_event("shipping", "crate")
    out = state.unpack("crate", "pack")
    for _ in range(2_000):
        state.add_event("inspecting", "crate")
    state.reads = 0
    assert numbers(state.trace("pack")) == [boxed, moved, out]
    assert state.reads < 700, "pages use binary search, and the look-back ends at the packing"


def test_a_later_page_finds_the_container_after_many_observations() -> None:
    state = TraceState()
    state.pack("crate", "pack")
    seen = [state.add_event("inspecting", "pack") for _ in range(300)]
    moved = state.add_event("shipping", "crate")
    assert numbers(state.trace("pack", after=seen[-1])) == [moved]


@pytest.mark.parametrize(
    ("step", "fields", "is_shown"),
    [
        ("holding", {"disposition": "damaged"}, False),
        ("holding", {"disposition": "stolen"}, True),
        ("holding", {"conditions": ("expired",)}, True),
        ("inspecting", {"disposition": "conformant"}, True),
        ("repairing", {}, True),
    ],
)
def test_a_false_stand_in_stays_in_the_trace(
    chain: SupplyHarness, step: str, fields: dict[str, Any], is_shown: bool
) -> None:
    assert chain.commission("manufacturer", pack("1")).ok
    seen = partial(chain.event, "object", "OBSERVE", event_time_ms=chain.timestamp_ms)
    report = seen("inspecting", [pack("1")], disposition="damaged")
    other = seen(step, [pack("1")], stands_for=key_of(report.event, facts_of(report)), **fields)
    assert [chain.capture("manufacturer", it) for it in (report, other)] == [OK, OK]
    found = trace(chain.state, pack("1"), lambda *_: None)
    assert found is not None
    assert numbers(found) == [1, 2, 3][: 2 + is_shown]
