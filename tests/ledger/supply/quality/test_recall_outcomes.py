"""Recalls reach derived goods across any number of steps, members and names (invariant 14 of
docs/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger.schema.supply_fields import LotFacts
from ledger.state import DecodedState
from ledger.supply.outcomes import LINKS_MAX
from ledger.supply.quality import recalls
from ledger.supply.queries import quality, recalled
from ledger.supply.queries.recalled import covered_lots, dispensings
from ledger.supply.queries.summaries import item_summary
from tests.ledger.harness import digest
from tests.ledger.supply.harness import (
    COLD,
    RIVALS,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality_harness import PRODUCT, RECALL, closing, recall, sold_to

API = lot("API")
BAG = "urn:example:bag:1"


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    """Sets up five kilograms of an ingredient at the manufacturer."""
    assert chain.commission("manufacturer", quantities=quantities((API, 5, 0, "KGM"))) == OK
    return chain


def mix(
    chain: SupplyHarness,
    *inputs: str,
    into: str = "",
    name: str = "L1",
    who: str = "manufacturer",
    kilograms: int = 0,
    **fields: object,
) -> Result:
    """Transforms `inputs`, or some of the ingredient, into one item of the lot `name`."""
    used = quantities((API, kilograms, 0, "KGM")) if kilograms else ()
    event = chain.event(
        *("transformation", None, "commissioning", inputs),
        quantities=used,
        outputs=groups([into] if into else []),
        lot=LotFacts(name, None),
        **fields,
    )
    return chain.capture(who, event)


def lots(chain: SupplyHarness) -> set[str]:
    return {each for _, each in covered_lots(chain.state, RECALL)}


def test_recall_reaches_patients_through_several_transformations(
    made: SupplyHarness,
) -> None:
    """The chain is: ingredient, pack, another manufacturer's pack, bag mixed by a hospital."""
    first, second = pack("1", COLD), pack("2", RIVALS)
    assert mix(made, into=first, kilograms=1) == OK
    sold_to(made, "rival", first)
    assert mix(made, first, into=second, who="rival") == OK
    sold_to(made, "hospital", second, manufacturer="rival")
    assert mix(made, second, into=BAG, who="hospital") == OK
    assert made.dispense("hospital", BAG) == OK
    assert made.submit("manufacturer-admin", recall(API)) == OK
    (found,) = dispensings(made.state, RECALL, "hospital", 9).dispensings
    assert (found.event.tag, found.pieces) == (TAG, 1)
    assert {API, lot(gtin=COLD), lot(gtin=RIVALS)} < lots(made)


def test_derived_goods_are_rejected_with_their_source(
    made: SupplyHarness,
) -> None:
    item, other = pack("1", COLD), pack("2", COLD)
    assert mix(made, into=item, kilograms=1) == OK
    assert made.commission("manufacturer", other, lot="clean") == OK
    sold_to(made, "pharmacy", item, other)
    assert made.submit("manufacturer-admin", recall(API)) == OK
    assert made.dispense("pharmacy", item).code == "supply.recalled"
    assert made.dispense("pharmacy", other) == OK
    found = item_summary(made.state, item, made.timestamp_ms)
    assert found is not None
    (reason,) = found.reasons
    assert (reason.subject, reason.source, reason.recall) == (lot(gtin=COLD), API, RECALL)


def test_recall_can_exclude_derived_goods(made: SupplyHarness) -> None:
    item = pack("1", COLD)
    assert mix(made, into=item, kilograms=1) == OK
    assert made.submit("manufacturer-admin", recall(API, outcomes=False)) == OK
    assert lots(made) == {API}
    assert made.ship("manufacturer", "pharmacy", item) == OK


def test_product_recall_covers_goods_derived_from_any_lot(made: SupplyHarness) -> None:
    item, later = pack("1", COLD), pack("2", RIVALS)
    assert mix(made, into=item, kilograms=1) == OK
    assert made.submit("manufacturer-admin", recall(PRODUCT)) == OK
    assert lots(made) == {PRODUCT, API, lot(gtin=COLD)}
    assert made.commission("rival", later) == OK
    assert made.ship("rival", "pharmacy", later) == OK


def test_large_recall_continues_with_the_same_action(
    made: SupplyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recalls, "FOLLOWED_MAX", 3)
    names = [f"L{number}" for number in range(4)]
    for name in names:
        assert mix(made, into=pack(name, COLD), name=name, kilograms=1) == OK
    action = recall(API)
    assert made.submit("manufacturer-admin", action) == OK
    steps = 1
    while (entry := quality.recall(made.state, RECALL)) and entry.ahead is not None:
        assert made.submit("regulator-admin", action).code == "recall.exists", (
            "another organization's recall"
        )
        assert made.submit("manufacturer-admin", action) == OK
        steps += 1
    assert steps > 1
    assert lots(made) == {API, *(lot(name, COLD) for name in names)}
    assert made.submit("manufacturer-admin", action).code == "recall.unchanged"


def test_lifting_a_recall_frees_all_covered_goods(made: SupplyHarness) -> None:
    item = pack("1", COLD)
    assert mix(made, into=item, kilograms=1) == OK
    made.submit("manufacturer-admin", recall(API))
    made.submit("manufacturer-admin", closing())
    assert made.ship("manufacturer", "pharmacy", item).code == "supply.recalled"
    made.submit("manufacturer-admin", closing(lift=True))
    assert made.ship("manufacturer", "pharmacy", item) == OK


def test_reversed_transformation_is_not_followed(made: SupplyHarness) -> None:
    event = made.event(
        *("transformation", None, "commissioning"),
        quantities=quantities((API, 1, 0, "KGM")),
        outputs=groups([pack("1", COLD), BAG]),
    )
    assert made.capture("manufacturer", event) == OK
    assert made.declare("manufacturer", event) == OK
    assert made.commission("manufacturer", pack("1", COLD), lot=None) == OK
    assert made.submit("manufacturer-admin", recall(API)) == OK
    assert lots(made) == {API}
    assert made.ship("manufacturer", "pharmacy", pack("1", COLD)) == OK


@pytest.mark.parametrize("inputs_first", [True, False])
def test_transformation_can_span_several_events(made: SupplyHarness, inputs_first: bool) -> None:
    """EPCIS 2.0, 7.4.6: events with one transformationID."""
    shared = {"transformation": digest("batch 7")}
    item = pack("1", COLD)
    for inputs in (inputs_first, not inputs_first):
        result = mix(made, kilograms=1, **shared) if inputs else mix(made, into=item, **shared)
        assert result == OK
    assert made.submit("manufacturer-admin", recall(API)) == OK
    assert lot(gtin=COLD) in lots(made)
    late = mix(made, into=pack("2", COLD), name="late", **shared)
    assert late == Result("supply.recalled", "actions[0].transformation")


@pytest.mark.parametrize("is_recalled_first", [False, True])
@pytest.mark.parametrize(
    ("steps", "is_listed", "is_blocked"),
    [
        ("record mix", True, True),
        ("record withdraw mix", False, False),
        ("label record", True, False),
        ("mix assemble", True, True),
    ],
)
def test_recall_finds_a_bag_whose_ingredient_was_reported_out_of_order(
    made: SupplyHarness, steps: str, is_listed: bool, is_blocked: bool, is_recalled_first: bool
) -> None:
    """The recalled `vial` is recorded as an input of the bag, or packed into an input of it."""
    vial, other = pack("vial"), pack("other", RIVALS)
    assert made.commission("manufacturer", vial) == made.commission("rival", other) == OK
    sold_to(made, "hospital", vial)
    sold_to(made, "hospital", other, manufacturer="rival")
    recording = made.event("transformation", None, "other", [vial], outputs=groups([BAG]))
    recording, before_ms = replace(recording, binding=False, was_refused=True), made.timestamp_ms
    made.pass_time(1_000)
    actions = {
        "record": lambda: made.capture("hospital", recording),
        "withdraw": lambda: made.declare("hospital", recording),
        "mix": lambda: mix(made, other, into=BAG, who="hospital"),
        "label": lambda: made.pack("hospital", BAG, other),
        "assemble": lambda: made.pack("hospital", other, vial, event_time_ms=before_ms),
        "recall": lambda: made.submit("manufacturer-admin", recall(lot())),
    }
    for step in (f"recall {steps}" if is_recalled_first else f"{steps} recall").split():
        assert actions[step]() == OK, step
    assert made.dispense("hospital", BAG, despite_hold=is_blocked) == OK
    assert bool(dispensings(made.state, RECALL, "hospital", 9).dispensings) == is_listed


def test_list_of_derived_lots_respects_its_limit(made: SupplyHarness) -> None:
    for name in "ABC":
        assert mix(made, into=pack(name, COLD), name=name, kilograms=1) == OK
    state = DecodedState(made.state)
    everything = {lot(name, COLD) for name in "ABC"}
    assert set(recalls.all_outcomes(state, [API], 3)[0]) == everything
    assert not recalls.all_outcomes(state, [PRODUCT], 3)[1]
    found, cut = recalls.all_outcomes(state, [API], 2)
    assert (len(found), cut) == (2, True)
    assert recalls.all_outcomes(state, [lot("A", COLD)], 9) == ([], False)


@pytest.mark.parametrize("name", [PRODUCT, lot(), *(pack(it) for it in "abc"), lot("A", COLD)])
def test_a_preview_lists_the_lots_that_the_recall_then_covers(
    chain: SupplyHarness, name: str
) -> None:
    case = "urn:example:tote:1"
    assert chain.commission("manufacturer", *map(pack, "abc")) == OK
    assert chain.pack("manufacturer", case, pack("b")) == OK
    assert mix(chain, pack("a"), into=pack("A", COLD), name="A") == OK
    assert mix(chain, case, into=pack("B", COLD), name="B") == OK
    assert mix(chain, pack("A", COLD), into=pack("C", COLD), name="C") == OK
    shown, _ = recalls.all_outcomes(DecodedState(chain.state), [name], 9)
    assert chain.submit("manufacturer-admin", recall(name)) == OK
    assert shown == [it.item_class for _, it in recalled.covered(chain.state, RECALL) if it.source]
    assert shown or name == pack("c")


def test_links_per_event_are_limited(chain: SupplyHarness) -> None:
    """Linking 16 lots and their product to 16 others exceeds `LINKS_MAX`."""
    assert 17 * 16 > LINKS_MAX > 17 * 15
    sources = [(lot(f"S{number}"), 1, 0, "KGM") for number in range(16)]
    assert chain.commission("manufacturer", quantities=quantities(*sources)) == OK
    for many, result in ((16, "supply.too_many_lots"), (15, "ok")):
        results = [(lot(f"R{number}", COLD), 1, 0, "KGM") for number in range(many)]
        event = chain.event(
            *("transformation", None, "commissioning"),
            quantities=quantities(*sources),
            output_quantities=quantities(*results),
        )
        assert chain.capture("manufacturer", event).code == result


def test_covered_goods_can_be_read_from_any_position(made: SupplyHarness) -> None:
    assert mix(made, into=pack("1", COLD), kilograms=1) == OK
    made.submit("manufacturer-admin", recall(API, lot("other")))
    found = list(recalled.covered(made.state, RECALL))
    assert [position for position, _ in found] == [0, 1, 2]
    assert list(recalled.covered(made.state, RECALL, 2)) == found[2:]
