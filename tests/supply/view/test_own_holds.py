"""Which holds the scanner offers to place and to lift."""

import pytest

from supply.view.answers.own_holds import liftable, may_hold
from tests.supply.view.telling import (
    CASE,
    HOSPITAL,
    LOT,
    MAKER,
    PHARMACY,
    A,
    B,
    Chain,
    decide,
    deliver,
    dispense,
    fill,
    inspect,
    lift,
    make,
    ms,
)

DELIVERED = (make(A, B), fill(MAKER, "00:05", CASE, A, B), *deliver(HOSPITAL, CASE))
OWN_QUARANTINE = decide(HOSPITAL, "04:00", "quarantine", A)


@pytest.mark.parametrize(
    ("later", "member", "can_hold", "can_lift"),
    [
        ((), HOSPITAL, [A, LOT], []),
        ((), PHARMACY, [], []),
        ((dispense(HOSPITAL, "04:00", A),), HOSPITAL, [LOT], []),
        ((OWN_QUARANTINE,), HOSPITAL, [LOT], [A]),
        ((OWN_QUARANTINE,), PHARMACY, [], []),
        ((OWN_QUARANTINE, lift("05:00", A)), HOSPITAL, [A, LOT], []),
        ((decide(HOSPITAL, "04:00", "quarantine", LOT),), HOSPITAL, [A], [LOT]),
        ((decide(MAKER, "04:00", "quarantine", A),), HOSPITAL, [A, LOT], []),
        ((inspect(HOSPITAL, "04:00", "damaged", CASE),), HOSPITAL, [A, LOT], [A, CASE]),
    ],
)
def test_offers_only_what_the_member_can_do(later, member, can_hold, can_lift):
    chain = Chain(*DELIVERED, *later)
    assert [name for name in (A, LOT) if chain.ask(may_hold, member, name)] == can_hold
    assert chain.ask(liftable, member, (A, CASE, LOT), ms("09:00")) == can_lift
