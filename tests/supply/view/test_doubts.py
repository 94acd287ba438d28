"""Goods that may be recalled, spoiled or used are treated as if they were."""

import pytest

from ledger.supply.naming import gtin_of, packaging_levels
from supply.view.answers.recalls import Scope, covered_by, reach_of
from tests.ledger.supply.harness import TAG, lot, pack
from tests.supply.view.asking import (
    approved,
    listed,
    recall_lists,
    refused,
    stock,
    wrong_answers,
)
from tests.supply.view.orders import other_orders
from tests.supply.view.telling import (
    CASE,
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    TOTE,
    UNIT_GTIN,
    VACCINE,
    WHOLESALER,
    A,
    Chain,
    administer,
    declare_error,
    deliver,
    dispense,
    event,
    fill,
    lift,
    make,
    read_logger,
    recall,
    register,
    ship,
    take_in,
    unpack,
)

OTHER_LOT = lot("L2")
BOXES = packaging_levels(lot("l1"))[1]
BOXED = (register(gtin_of(BOXES)), make(A))
TRAY, TRAYS = pack("T", UNIT_GTIN), lot("T1", UNIT_GTIN)
TWO_LOTS = (
    take_in(HOSPITAL, (OTHER_LOT, 5), lot_number="L2"),
    make((LOT, 5)),
    *deliver(HOSPITAL, (LOT, 5)),
    fill(HOSPITAL, "04:00", TOTE, (OTHER_LOT, 5)),
)
PACKING = fill(HOSPITAL, "04:30", TOTE, (LOT, 5))
DOSE = dispense(HOSPITAL, "05:00", TOTE)

UNPACKED = (
    make((VACCINE, 100)),
    fill(MAKER, "00:01", CASE, (VACCINE, 10)),
    *deliver(HOSPITAL, CASE),
    unpack(HOSPITAL, "04:00", CASE),
)
LENT = deliver(PHARMACY, (VACCINE, 4), sender=HOSPITAL, shipped="05:00", received="05:30")
WARM = read_logger("08:00", CASE, "01:00", "02:23")
INFUSING = event(HOSPITAL, "05:00", "other", A, tag=TAG)

STORIES = {
    "a packing is dated after the dose": (
        (*TWO_LOTS, DOSE, fill(HOSPITAL, "1d 04:59", TOTE, (LOT, 5))),
        [recall_lists(1)],
    ),
    "a packing is dated over a day after the dose": (
        (*TWO_LOTS, DOSE, fill(HOSPITAL, "1d 05:01", TOTE, (LOT, 5))),
        [recall_lists(0)],
    ),
    "a member withdraws its own packing": (
        (*TWO_LOTS, PACKING, declare_error(PACKING, "04:40"), DOSE),
        [recall_lists(1)],
    ),
    "a member unpacks the lot before the dose": (
        (*TWO_LOTS, PACKING, unpack(HOSPITAL, "04:40", TOTE, (LOT, 5)), DOSE),
        [recall_lists(0)],
    ),
    "a lot is recalled in another case": (
        (make(A, (LOT, 5)), *deliver(HOSPITAL, A, (LOT, 5)), recall("04:00", lot("l1"))),
        [refused(HOSPITAL, LOT, "recalled"), refused(HOSPITAL, A, "recalled")],
    ),
    "the same, at another packaging level": (
        (*BOXED, *deliver(HOSPITAL, A), recall("04:00", BOXES)),
        [refused(HOSPITAL, A, "recalled")],
    ),
    "the lot has one letter, which is not ASCII": (
        (make(A, lot_number="%C3%A4"), *deliver(HOSPITAL, A), recall("04:00", lot("%C3%84"))),
        [refused(HOSPITAL, A, "recalled")],
    ),
    "a lot of one character is not part of another": (
        (make(A), *deliver(HOSPITAL, A), recall("04:00", lot("1"), lot("l"))),
        [approved(HOSPITAL, A)],
    ),
    "warm doses were lent": (
        (*UNPACKED, *LENT, WARM),
        [
            refused(PHARMACY, VACCINE),
            stock(PHARMACY, 0, held=4, of=VACCINE),
            stock(HOSPITAL, 0, held=6, of=VACCINE),
            stock(MAKER, 90, of=VACCINE),
        ],
    ),
    "they were passed on in a tote, and back": (
        (
            *UNPACKED,
            *LENT,
            fill(PHARMACY, "05:40", TOTE, (VACCINE, 2)),
            *deliver(WHOLESALER, TOTE, sender=PHARMACY, shipped="06:00", received="06:30"),
            ship(WHOLESALER, "07:00", HOSPITAL, (VACCINE, 1)),
            WARM,
        ),
        [stock(WHOLESALER, 0, held=1, of=VACCINE)],
    ),
    "the borrower had shipped its own before": (
        (
            *UNPACKED,
            *deliver(PHARMACY, (VACCINE, 20)),
            *deliver(WHOLESALER, (VACCINE, 5), sender=PHARMACY, shipped="04:30", received="04:40"),
            *LENT,
            WARM,
        ),
        [stock(WHOLESALER, 5, of=VACCINE), stock(PHARMACY, 0, held=19, of=VACCINE)],
    ),
    "other doses were lent before the unpacking": (
        (
            *UNPACKED,
            *deliver(HOSPITAL, (VACCINE, 4)),
            *deliver(PHARMACY, (VACCINE, 4), sender=HOSPITAL, shipped="03:40", received="05:30"),
            WARM,
        ),
        [approved(PHARMACY, VACCINE)],
    ),
    "the lender lifts its own stop": (
        (*UNPACKED, *LENT, WARM, lift("09:00", VACCINE)),
        [approved(HOSPITAL, VACCINE), refused(PHARMACY, VACCINE)],
    ),
    "a pack is given with a custom step": (
        (make(A), *deliver(HOSPITAL, A), INFUSING),
        [refused(HOSPITAL, A), stock(HOSPITAL, 0), recall_lists(1)],
    ),
    "a quantity is given with a custom step": (
        (
            make((LOT, 5)),
            *deliver(HOSPITAL, (LOT, 5)),
            event(HOSPITAL, "05:00", "other", (LOT, 2), tag=TAG),
        ),
        [stock(HOSPITAL, 3)],
    ),
    "a custom step names no patient": (
        (make(A), *deliver(HOSPITAL, A), event(HOSPITAL, "05:00", "other", A)),
        [approved(HOSPITAL, A)],
    ),
}


@pytest.mark.parametrize("title", STORIES)
def test_story(title):
    entries, expect = STORIES[title]
    chain = Chain(*entries)
    chain.assert_equals_fold()
    assert not wrong_answers(chain, expect)


def test_a_stop_follows_lent_goods_in_any_order_of_commits():
    entries, expect = STORIES["warm doses were lent"]
    for ordered in other_orders(entries):
        assert not wrong_answers(Chain(*ordered), expect)


@pytest.mark.parametrize("goods", [A, (LOT, 1)])
def test_what_was_ever_in_a_recalled_kit_is_doubtful(goods):
    by_lot = administer("06:00", (LOT, 1))
    chain = Chain(
        make(A, (LOT, 5)),
        *deliver(HOSPITAL, A, (LOT, 5)),
        make(TRAY, lot_number="T1", by=HOSPITAL),
        fill(HOSPITAL, "04:00", TRAY, goods),
        unpack(HOSPITAL, "05:00", TRAY),
        by_lot,
    )
    assert chain.ask(reach_of, Scope((TRAYS,))).doubtful_lots == {LOT}
    assert chain.ask(listed, TRAYS) == {chain.number(by_lot): False}


def test_a_recall_counts_another_case_at_another_packaging_level():
    assert LOT in Chain(*BOXED).ask(covered_by, Scope((BOXES,))).lots
