"""Whose hold a lift ends, and counts that must free nothing (conventions 7, 17 and 18)."""

import pytest

from supply.view.answers.holds import holds_before
from supply.view.answers.own_holds import proposed_lift
from supply.view.names import product_of
from tests.supply.view.asking import approved, findings, refused, stock, wrong_answers
from tests.supply.view.parts import node_answers
from tests.supply.view.telling import (
    CASE,
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    REGULATOR,
    A,
    Chain,
    decide,
    deliver,
    event,
    fill,
    inspect,
    lift,
    make,
    recall,
    take_stock,
)

PACK = (make(A), *deliver(HOSPITAL, A))
STOLEN = (*PACK, inspect(MAKER, "04:00", "stolen", A))
BAGS = (make((LOT, 100)), *deliver(HOSPITAL, (LOT, 100)))
DAMAGED = (*BAGS, inspect(HOSPITAL, "04:00", "damaged", (LOT, 10)))
QUARANTINED = (*DAMAGED, decide(HOSPITAL, "05:00", "quarantine", LOT))
CASE_OF_BAGS = (make((LOT, 50)), fill(MAKER, "00:01", CASE, (LOT, 50)), *deliver(HOSPITAL, CASE))
DAMAGED_IN_CASE = (
    make(A),
    fill(MAKER, "00:01", CASE, A),
    *deliver(HOSPITAL, CASE),
    inspect(HOSPITAL, "04:00", "damaged", A),
)
CONTAINER, PART = [("container", "")], [("part", "")]
UNKNOWN_LOT = f"{LOT}X"


def count(goods):
    return event(HOSPITAL, "06:00", "stock_taking", goods, disposition="completeness_verified")


CASES = {
    "the holder lifts the manufacturer's report": (
        (*STOLEN, lift("05:00", A)),
        [refused(HOSPITAL, A), node_answers(lift("06:00", A), "quarantine.unknown")],
    ),
    "the manufacturer lifts its report": (
        (*STOLEN, decide(MAKER, "05:00", "lift", A)),
        [approved(HOSPITAL, A)],
    ),
    "a regulator lifts the manufacturer's report": (
        (*STOLEN, decide(REGULATOR, "05:00", "lift", A)),
        [approved(HOSPITAL, A)],
    ),
    "a regulator lifts the holder's report, and not the manufacturer's": (
        (
            *STOLEN,
            inspect(HOSPITAL, "04:30", "damaged", A),
            decide(REGULATOR, "05:00", "lift", A, organization=HOSPITAL),
        ),
        [refused(HOSPITAL, A), node_answers(lift("06:00", A), "quarantine.unknown")],
    ),
    "a stranger lifts the holder's report": (
        (*PACK, inspect(HOSPITAL, "04:00", "damaged", A), decide(PHARMACY, "05:00", "lift", A)),
        [refused(HOSPITAL, A)],
    ),
    "a stranger lifts a lot": (
        QUARANTINED,
        [node_answers(decide(PHARMACY, "06:00", "lift", LOT), "quarantine.unknown")],
    ),
    "a manufacturer's suspect report does not use up its lift": (
        (
            make((LOT, 100)),
            inspect(MAKER, "04:00", "damaged", (LOT, 10)),
            decide(MAKER, "05:00", "suspect", LOT),
            decide(MAKER, "06:00", "lift", LOT),
            decide(MAKER, "07:00", "genuine", LOT, is_from_quality_unit=True),
        ),
        [stock(MAKER, 100)],
    ),
    "one lift ends the quarantine": (
        (*QUARANTINED, lift("06:00", LOT)),
        [stock(HOSPITAL, 90, held=10)],
    ),
    "a second lift ends the report": (
        (*QUARANTINED, lift("06:00", LOT), lift("06:01", LOT)),
        [stock(HOSPITAL, 100)],
    ),
    "a count of zero": ((*DAMAGED, take_stock("06:00", 0)), [stock(HOSPITAL, 0)]),
    "a count of zero is corrected": (
        (*DAMAGED, take_stock("06:00", 0), take_stock("06:01", 100)),
        [stock(HOSPITAL, 90, held=10)],
    ),
    "a count of an unknown lot": (
        (*DAMAGED, count((UNKNOWN_LOT, 5))),
        [stock(HOSPITAL, 0, of=UNKNOWN_LOT), findings(HOSPITAL, "unknown_item")],
    ),
    "a count in another unit": (
        (*DAMAGED, count((LOT, 5, "KGM"))),
        [stock(HOSPITAL, 90, held=10), findings(HOSPITAL, "unit_differs")],
    ),
    "more is damaged than arrived": (
        (*BAGS, inspect(HOSPITAL, "04:00", "damaged", (LOT, 120))),
        [stock(HOSPITAL, 0, held=100)],
    ),
}


@pytest.mark.parametrize("title", CASES)
def test_a_hold_ends_only_on_purpose(title):
    entries, expect = CASES[title]
    chain = Chain(*entries)
    chain.assert_equals_fold()
    assert not wrong_answers(chain, expect)


@pytest.mark.parametrize(
    ("entries", "subject", "liftable", "others"),
    [
        (BAGS, LOT, [], []),
        (QUARANTINED, LOT, ["quarantine", "reported"], []),
        ((*QUARANTINED, lift("06:00", LOT)), LOT, ["reported"], []),
        (
            (*DAMAGED, decide(MAKER, "05:00", "quarantine", LOT)),
            LOT,
            ["reported"],
            [("quarantine", MAKER)],
        ),
        ((*DAMAGED, recall("05:00", LOT)), LOT, ["reported"], [("recall", MAKER)]),
        ((*BAGS, decide(HOSPITAL, "05:00", "suspect", LOT)), LOT, ["quarantine"], []),
        ((*CASE_OF_BAGS, decide(HOSPITAL, "05:00", "quarantine", CASE)), LOT, [], CONTAINER),
        ((*CASE_OF_BAGS, inspect(HOSPITAL, "05:00", "damaged", CASE)), LOT, [], CONTAINER),
        (CASE_OF_BAGS, CASE, [], []),
        (DAMAGED_IN_CASE, CASE, [], PART),
        (DAMAGED_IN_CASE, LOT, [], PART),
        (DAMAGED, product_of(LOT), [], PART),
        ((*BAGS, decide(HOSPITAL, "05:00", "quarantine", LOT)), product_of(LOT), [], PART),
        (BAGS, product_of(LOT), [], []),
        (STOLEN, A, [], [("reported", MAKER)]),
        (
            (*STOLEN, decide(HOSPITAL, "05:00", "quarantine", A)),
            A,
            ["quarantine"],
            [("reported", MAKER)],
        ),
    ],
)
def test_the_holds_are_listed_in_the_order_of_their_lifts(entries, subject, liftable, others):
    chain = Chain(*entries)
    proposed = chain.ask(proposed_lift, HOSPITAL, subject, chain.now_ms)
    assert chain.ask(holds_before, proposed) == (liftable, others)
