"""A stock list reads its lots together, and says why each held amount is held."""

import pytest

from supply.view.answers.balances import Balances
from supply.view.answers.stock import Shelves
from supply.view.facts import ONE
from tests.ledger.supply.harness import GTIN, lot
from tests.supply.view.telling import (
    CASE,
    CASE_2,
    COLD_PACK,
    HOSPITAL,
    LOT,
    MAKER,
    A,
    B,
    C,
    Chain,
    decide,
    deliver,
    fill,
    inspect,
    lift,
    make,
    ms,
    read_logger,
    recall,
    receive,
    ship,
    take_stock,
    unpack,
)

NOW_MS = ms("12:00")


def with_lots(count, *more):
    made = [make((lot(f"L{number}"), 10), lot_number=f"L{number}") for number in range(count)]
    return Chain(*made, *more)


def statements_for_stock(chain):
    statements = []

    def count(_cursor, statement, _values):
        statements.append(statement)
        return True

    with chain.view.snapshot() as snapshot:
        snapshot.database.exec_trace = count
        listed = Shelves(snapshot, MAKER, NOW_MS).lots()
        snapshot.database.exec_trace = None
    return len(listed), len(statements)


def test_more_lots_take_no_more_statements():
    _, for_two = statements_for_stock(with_lots(2))
    assert statements_for_stock(with_lots(40)) == (40, for_two)


def test_lots_that_are_read_together_keep_their_holds():
    orders = recall("01:00", lot("L1")), decide(MAKER, "02:00", "quarantine", lot("L2"))
    chain = with_lots(12, *orders)
    for held in ({lot("L1"), lot("L2")}, {lot(f"L{number}") for number in range(12)}):
        with chain.view.snapshot() as snapshot:
            listed = Shelves(snapshot, MAKER, NOW_MS).lots()
            for stock in listed:
                assert stock.terms == Shelves(snapshot, MAKER, NOW_MS).terms(stock.lot)
        assert {stock.lot for stock in listed if not stock.usable} == held
        chain.commit(recall("03:00", f"01/{GTIN}"))


PACKED = (
    make(A, B, C),
    fill(MAKER, "00:02", CASE, A, B),
    fill(MAKER, "00:03", CASE_2, CASE, C),
    *deliver(HOSPITAL, CASE_2),
)
LOOSE = (make((LOT, 20)), *deliver(HOSPITAL, (LOT, 10)))
COOLED = (make(COLD_PACK), fill(MAKER, "00:02", CASE, COLD_PACK), *deliver(HOSPITAL, CASE))


def quarantine(name):
    return decide(HOSPITAL, "04:00", "quarantine", name)


@pytest.mark.parametrize(
    ("story", "reasons"),
    [
        (PACKED, {}),
        ((*PACKED, quarantine(A)), {"quarantined": 1}),
        ((*PACKED, quarantine(CASE)), {"quarantined": 2}),
        ((*PACKED, quarantine(CASE), unpack(HOSPITAL, "05:00", CASE, A)), {"quarantined": 2}),
        ((*PACKED, quarantine(CASE), lift("05:00", CASE)), {}),
        ((*PACKED, quarantine(LOT)), {"quarantined": 3}),
        (
            (*PACKED, quarantine(A), inspect(HOSPITAL, "05:00", "damaged", C), recall("06:00", B)),
            {"quarantined": 1, "reported": 1, "recalled": 1},
        ),
        ((*COOLED, read_logger("04:00", CASE, "00:20", "03:00")), {"excursion": 1}),
        ((*LOOSE, inspect(HOSPITAL, "05:00", "damaged", (LOT, 4))), {"reported": 4}),
        ((*LOOSE, recall("05:00", LOT)), {"recalled": 10}),
        (
            (
                make((LOT, 20)),
                ship(MAKER, "01:00", HOSPITAL, (LOT, 10)),
                receive(HOSPITAL, "02:00", (LOT, 11)),
            ),
            {"unbacked": 1},
        ),
    ],
)
def test_each_held_amount_has_its_reason(story, reasons):
    with Chain(*story).view.snapshot() as snapshot:
        shelves = Shelves(snapshot, HOSPITAL, NOW_MS)
        (stock,) = shelves.lots()
        assert shelves.held_for(stock) == {reason: ONE * count for reason, count in reasons.items()}


def test_a_backdated_count_shows_in_the_stock_after_each_step():
    late, early, none = take_stock("08:00", 7), take_stock("06:00", 4), take_stock("09:00", 0)
    chain = Chain(*LOOSE, late, early, none)
    with chain.view.snapshot() as snapshot:
        balances = Balances(snapshot, LOT)
        events = [snapshot.chain_event(chain.number(it)) for it in (LOOSE[2], early, late, none)]
        found = [[each.get("", 0) // ONE for each in balances.of(event)] for event in events]
    assert found == [[10, 10], [4, 4], [7, 7], [0, 0]]
