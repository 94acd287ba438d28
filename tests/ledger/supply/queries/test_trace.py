"""The way of a thing, over histories as the ledger keeps them."""

from ledger.supply.queries.trace import LEGS_MAX, STEPS_MAX, Trace, trace
from tests.ledger.supply.queries.trace_state import TraceState


def numbers(found: Trace) -> list[int]:
    return [each.number for each in found.legs[0].steps]


def tree(found: Trace) -> dict[str, tuple[str, str]]:
    """Of each leg but the first: which way, on what it hangs."""
    return {each.subject: (each.way, found.legs[each.of].subject) for each in found.legs[1:]}


def test_nothing_is_told_of_what_nobody_knows() -> None:
    state = TraceState()
    assert trace(state, "pack", state.action_at) is None


def test_a_pack_moves_with_the_pallet_that_its_case_is_on() -> None:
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


def test_what_a_container_went_through_before_and_after_is_no_step_of_its_content() -> None:
    state = TraceState()
    state.add_event("commissioning", "pack", action="ADD")
    state.add_event("inspecting", "case")
    boxed = state.pack("case", "pack")
    seen = state.add_event("inspecting", "case")
    out = state.unpack("case", "pack")
    state.add_event("inspecting", "case")
    given = state.add_event("dispensing", "pack")
    assert numbers(state.trace("pack")) == [1, boxed, seen, out, given]


def test_what_came_out_when_all_came_out_is_not_followed_any_more() -> None:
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


def test_a_case_taken_off_its_pallet_leaves_its_packs_in_it() -> None:
    state = TraceState()
    boxed = state.pack("case", "pack")
    stacked = state.pack("pallet", "case")
    state.add_event("shipping", "pallet")
    off = state.empty("pallet")
    state.add_event("shipping", "pallet")
    carried = state.add_event("shipping", "case")
    assert numbers(state.trace("pack")) == [boxed, stacked, 3, off, carried]


def test_other_packs_that_go_into_a_case_are_no_step_unless_it_was_measured_meanwhile() -> None:
    state = TraceState()
    boxed = state.pack("case", "pack")
    state.pack("case", "another")
    warm = state.add_event(
        "packing", "third", "case", kind="aggregation", action="ADD", parent="case",
        items=("third",), min_mc=9_000, max_mc=12_000,
    )  # fmt: skip
    assert numbers(state.trace("pack")) == [boxed, warm]


def test_an_event_that_was_taken_back_packs_nothing() -> None:
    state = TraceState()
    state.add_event("packing", "pack", "case", kind="aggregation", action="ADD", parent="case",
              items=("pack",), error=2)  # fmt: skip
    state.add_event("packing", "pack", "case", kind="aggregation", action="ADD", parent="case",
              items=("pack",), declares_error=True, error=1)  # fmt: skip
    state.add_event("shipping", "case")
    assert numbers(state.trace("pack")) == [1, 2]


def test_what_is_only_recorded_moves_nothing() -> None:
    state = TraceState()
    state.add_event("packing", "pack", "case", kind="aggregation", action="ADD", parent="case",
              items=("pack",), binding=False)  # fmt: skip
    state.add_event("shipping", "case")
    assert numbers(state.trace("pack")) == [1]


def test_a_transformation_leads_back_to_what_went_in_and_on_to_what_came_out() -> None:
    state = TraceState()
    state.add_event("commissioning", "powder", action="ADD")
    state.transform(("powder", "water"), ("syrup",))
    state.transform(("syrup",), ("bottle-1", "bottle-2"))
    state.add_event("shipping", "bottle-1")
    assert tree(state.trace("bottle-1")) == {
        "syrup": ("origin", "bottle-1"),
        "powder": ("origin", "syrup"),
        "water": ("origin", "syrup"),
    }, "what came out beside it is not its way"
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


def test_a_lot_is_traced_like_a_thing() -> None:
    state = TraceState()
    state.add_event("commissioning", "01/09521141101018/10/L7", action="ADD")
    state.add_event("shipping", "01/09521141101018/10/L7")
    assert numbers(state.trace("01/09521141101018/10/L7")) == [1, 2]


def test_a_chain_of_transformations_is_cut_where_it_goes_too_far() -> None:
    state = TraceState()
    for number in range(20):
        state.transform((f"thing-{number}",), (f"thing-{number + 1}",))
    found = state.trace("thing-0")
    assert [each.subject for each in found.legs] == [f"thing-{number}" for number in range(9)]
    assert found.cut
    assert [each.cut for each in found.legs] == [False] * 8 + [True]


def test_what_has_very_many_ingredients_is_cut_with_a_mark() -> None:
    state = TraceState()
    state.transform(tuple(f"part-{number:03}" for number in range(300)), ("machine",))
    found = state.trace("machine")
    assert (len(found.legs), found.cut, found.legs[0].cut) == (LEGS_MAX, True, True)


def test_a_ring_of_transformations_ends() -> None:
    state = TraceState()
    state.transform(("a",), ("b",))
    state.transform(("b",), ("a",))
    assert list(tree(state.trace("a"))) == ["b"]


def test_a_long_way_is_cut_with_a_mark_and_goes_on_from_there() -> None:
    state = TraceState()
    for _ in range(STEPS_MAX + 100):
        state.add_event("inspecting", "pump")
    found = state.trace("pump")
    assert (len(found.legs[0].steps), found.cut, found.after) == (STEPS_MAX, True, STEPS_MAX)
    rest = state.trace("pump", STEPS_MAX)
    assert (numbers(rest), rest.cut) == (list(range(STEPS_MAX + 1, STEPS_MAX + 101)), False)


def test_a_reused_crate_costs_what_the_pack_saw_of_it_and_not_its_whole_life() -> None:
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
    assert state.reads < 700, "pages are searched, and a bounded number of events looked back at"
