"""Deliveries, holders, manifests, the causes of holds, labels, and the states of items."""

import pytest

from chain.types import DAY_MS
from supply.view.answers import causes, deliveries, holders, item_states, labels
from supply.view.answers.excursions import excursions_of
from supply.view.answers.manifests import manifest_of
from supply.view.answers.orders import Orders, in_force
from supply.view.facts import ONE, Quantity
from tests.ledger.supply.harness import GTIN, lot, pack
from tests.supply.view.telling import (
    BAG,
    CASE,
    CASE_2,
    COLD_PACK,
    HOSPITAL,
    HOUR_MS,
    LOT,
    MAKER,
    PHARMACY,
    UNIT_DOSES,
    WHOLESALER,
    A,
    B,
    C,
    Chain,
    decide,
    declare_error,
    deliver,
    dispense,
    fill,
    inspect,
    make,
    ms,
    read_logger,
    recall,
    receive,
    ship,
    take_in,
    take_stock,
    transform,
    unpack,
)


def test_open_deliveries_go_by_due_date_and_know_what_is_missing():
    chain = Chain(
        make(A, B, C, (LOT, 10)),
        ship(MAKER, "01:00", HOSPITAL, A, B, (LOT, 10), sent="02:00"),
        ship(MAKER, "03:00", PHARMACY, C, due_ms=ms("1d 00:00")),
        receive(HOSPITAL, "04:00", A, (LOT, 4)),
    )
    soon, late = chain.ask(deliveries.open_deliveries)
    assert (soon.event, soon.due_ms, soon.is_incomplete) == (3, ms("1d 00:00"), False)
    assert (late.event, late.due_ms, late.is_incomplete) == (2, ms("02:00") + 7 * DAY_MS, True)
    assert chain.ask(deliveries.shipped_in, late.delivery) == [(LOT, 2, 10 * ONE, "")]
    assert chain.ask(deliveries.contents_of, late.delivery) == [(LOT, 1, 6 * ONE, "")]
    assert chain.ask(deliveries.items_in, late.delivery) == [B]
    assert chain.ask(deliveries.receipts_of, late.delivery) == [4]
    assert chain.ask(deliveries.open_deliveries, MAKER, HOSPITAL) == [late]
    assert chain.ask(deliveries.open_deliveries, HOSPITAL) == []
    chain.commit(receive(PHARMACY, "05:00", C))
    assert chain.ask(deliveries.open_deliveries) == [late]


def test_holdings_account_for_all_that_was_made():
    other = lot("L2")
    chain = Chain(
        make(A, B, (LOT, 100)),
        make(A),
        make((other, 7), lot_number="L2"),
        fill(MAKER, "00:05", CASE, B, (LOT, 20)),
        ship(MAKER, "00:10", PHARMACY, CASE, (LOT, 5)),
        *deliver(HOSPITAL, (LOT, 30)),
        inspect(HOSPITAL, "04:00", "damaged", (LOT, 2)),
        dispense(HOSPITAL, "05:00", (LOT, 3)),
        take_stock("06:00", 28),
    )
    found = {
        (holding.place.member, holding.place.state, holding.sender): (
            holding.pieces,
            *(amount // ONE for amount in holding[4:]),
        )
        for holding in chain.ask(holders.holdings, LOT)
    }
    assert found == {
        (MAKER, "active", ""): (1, 45, 0, 0, 0),
        (PHARMACY, "way", MAKER): (1, 25, 0, 20, 0),
        (HOSPITAL, "active", ""): (0, 28, 2, 0, 1),
        (HOSPITAL, "dispensed", ""): (0, 3, 0, 0, 0),
    }
    assert chain.ask(holders.made_of, LOT) == (2, 100 * ONE)
    assert {holding.lot for holding in chain.ask(holders.holdings, f"01/{GTIN}")} == {LOT, other}


def test_a_manifest_has_the_tree_just_after_the_shipping():
    shipping = ship(MAKER, "03:00", HOSPITAL, CASE_2, A)
    chain = Chain(
        make(A, B, (LOT, 9)),
        fill(MAKER, "01:00", CASE, A, B, (LOT, 9)),
        fill(MAKER, "02:00", CASE_2, CASE),
        shipping,
        unpack(HOSPITAL, "04:00", CASE),
    )
    manifest = chain.ask(manifest_of, [4])
    assert manifest.loads == [
        ("", (CASE_2,), (), (4,)),
        (CASE_2, (CASE,), (), (3,)),
        (CASE, (A, B), (Quantity(LOT, 9 * ONE),), (2,)),
    ]
    assert (manifest.origins[A].event, manifest.origins[LOT].event) == (1, 1)
    assert not manifest.is_uncertain
    assert chain.ask(manifest_of, [4, 99]) is None
    chain.commit(unpack(MAKER, "01:30", CASE, B))
    corrected = chain.ask(manifest_of, [4])
    assert (corrected.loads[-1].items, corrected.is_uncertain) == ((A,), True)


@pytest.mark.parametrize(
    "before",
    [
        [fill(MAKER, "01:00", CASE, A, pack("unknown"))],
        [fill(MAKER, "01:00", CASE, A), inspect(MAKER, "01:10", "damaged", A)],
        [fill(MAKER, "01:00", CASE, A), unpack(MAKER, "01:10", CASE)],
    ],
    ids=["packing with a finding", "shipping with a finding", "empty container"],
)
def test_a_manifest_says_when_it_is_uncertain(before):
    shipping = ship(MAKER, "02:00", HOSPITAL, CASE)
    chain = Chain(make(A), *before, shipping)
    assert chain.ask(manifest_of, [chain.number(shipping)]).is_uncertain


def causes_of(snapshot, name):
    tree = snapshot.tree(HOSPITAL)
    orders = in_force(Orders(snapshot, tree).on_item(name, HOSPITAL))
    found = causes.item_causes(snapshot, tree, tree.location(name), orders, ms("12:00"))
    return [(cause.hold, cause.subject, cause.member, cause.source) for cause in found]


@pytest.mark.parametrize(
    ("story", "name", "expected"),
    [
        ([], A, []),
        ([dispense(HOSPITAL, "04:00", A)], A, []),
        ([inspect(HOSPITAL, "04:00", "damaged", CASE)], A, [("quarantined", CASE, HOSPITAL, None)]),
        ([decide(MAKER, "04:00", "suspect", A)], A, [("suspect", A, MAKER, None)]),
        ([ship(MAKER, "04:00", PHARMACY, A)], A, [("suspect", A, None, None)]),
        (
            [decide(MAKER, "04:00", "amend", LOT, expires_ms=ms("05:00")), recall("05:00", LOT)],
            CASE,
            [("recalled", LOT, MAKER, None), ("expired", LOT, None, None)],
        ),
        (
            [inspect(HOSPITAL, "04:00", "damaged", (LOT, 5))],
            A,
            [("quarantined", LOT, HOSPITAL, None)],
        ),
        (
            [transform("04:00", [A], [pack("U", UNIT_DOSES[3:17])]), recall("05:00", LOT)],
            pack("U", UNIT_DOSES[3:17]),
            [("recalled", UNIT_DOSES[:17], MAKER, LOT)],
        ),
    ],
)
def test_causes_say_who_holds_what(story, name, expected):
    chain = Chain(make(A), fill(MAKER, "00:05", CASE, A), *deliver(HOSPITAL, CASE), *story)
    assert chain.ask(causes_of, name) == expected


def test_a_pack_has_its_own_date_and_a_quantity_those_of_all_importers():
    gtin = "09520000000011"
    first, second, imported = pack("1", gtin), pack("2", gtin), lot("L1", gtin)
    wrong = take_in(PHARMACY, (imported, 1), expires="9d 00:00")
    chain = Chain(
        take_in(HOSPITAL, first, expires="5d 00:00"),
        take_in(WHOLESALER, second, expires="6d 00:00"),
        wrong,
        declare_error(wrong, "00:30"),
        decide(WHOLESALER, "01:00", "amend", imported, expires_ms=ms("7d 00:00")),
    )

    def dates_of(snapshot, name):
        return labels.item_dates(snapshot, snapshot.tree().item(name), HOSPITAL)

    assert chain.ask(dates_of, first) == ((ms("5d 00:00"),), None)
    assert chain.ask(dates_of, second).given_ms == (ms("6d 00:00"), ms("7d 00:00"))
    of_lot = chain.ask(labels.lot_dates, imported, HOSPITAL)
    assert of_lot == ((ms("5d 00:00"), ms("6d 00:00"), ms("7d 00:00")), None)
    assert chain.ask(labels.importers_of, imported) == [HOSPITAL, WHOLESALER]


def test_a_case_from_outside_is_vouched_for_and_an_own_one_is_not():
    first, second = pack("1", "09520000000011"), pack("2", "09520000000011")
    chain = Chain(
        take_in(HOSPITAL, first, second),
        fill(HOSPITAL, "00:01", CASE, first, vouched=True),
        fill(HOSPITAL, "00:02", CASE_2, second),
    )
    with chain.view.snapshot() as snapshot:
        items = map(snapshot.tree().item, (first, CASE, CASE_2))
        assert [labels.voucher_of(snapshot, item) for item in items] == [HOSPITAL, HOSPITAL, None]


def test_an_output_without_a_gtin_has_the_lot_number_of_its_transformation():
    made = make(lot_number="MIX1").action.lot
    chain = Chain(make(A), *deliver(HOSPITAL, A), transform("04:00", [A], [BAG], lot=made))
    with chain.view.snapshot() as snapshot:
        assert labels.lot_number_of(snapshot, snapshot.tree().item(BAG)) == "MIX1"


def test_an_item_has_its_doses_its_warm_time_and_its_end():
    dose = {"disposition": "partially_dispensed"}
    logger = read_logger("04:00", CASE, "01:00", "03:00")
    chain = Chain(
        make(COLD_PACK),
        fill(MAKER, "00:05", CASE, COLD_PACK),
        *deliver(HOSPITAL, CASE),
        logger,
        dispense(HOSPITAL, "05:00", COLD_PACK, **dose),
        dispense(PHARMACY, "05:30", COLD_PACK, **dose),
        dispense(HOSPITAL, "06:00", COLD_PACK),
    )
    with chain.view.snapshot() as snapshot:
        tree = snapshot.tree()
        location = tree.location(COLD_PACK)
        assert item_states.doses_from(snapshot, COLD_PACK) == 1
        assert item_states.exposure_ms(tree, location) == 2 * HOUR_MS
        (cause,) = causes.item_causes(snapshot, tree, location, (), ms("07:00"))
        assert (cause.hold, cause.since_ms) == ("excursion", ms("01:00"))
        assert item_states.ending_of(snapshot, location).at_ms == ms("06:00")
        assert item_states.temperature_range(tree, COLD_PACK) == (2_000, 8_000)
        assert item_states.temperature_range(tree, CASE) is None
        assert excursions_of(snapshot, snapshot.chain_event(chain.number(logger))) == [CASE]
