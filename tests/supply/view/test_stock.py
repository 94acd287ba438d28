"""A stock list reads its lots together, and finds what it would find for each alone."""

from supply.view.answers.stock import Shelves
from tests.ledger.supply.harness import GTIN, lot
from tests.supply.view.telling import MAKER, Chain, decide, make, ms, recall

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
