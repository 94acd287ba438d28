"""The stock of a lot without serial numbers agrees with a real shelf (convention 7)."""

from random import Random

import pytest

from tests.supply.view.asking import stock_in
from tests.supply.view.models.shelf import QUIRKS, Shelf
from tests.supply.view.telling import HOSPITAL, LOT, PHARMACY, Chain
from tests.support import campaign

SEEDS = range(600 * campaign.rounds(0) or 50)
"""A campaign tries 600 histories in each of its rounds."""
MAY_FAIL_PERCENT = 2
"""A surplus or a wrong clock can confuse two deliveries (docs/reference/supply-rules.md, "Out of
scope")."""


def broken_promises(seed):
    rng = Random(seed)
    shelf = Shelf(rng, {quirk for quirk in QUIRKS if rng.random() < 0.5})
    chain = Chain(*shelf.entries)
    chain.assert_equals_fold()
    if chain.ask(lambda snapshot: snapshot.tree(HOSPITAL).is_stopped(LOT)):
        total = sum(chain.ask(stock_in, HOSPITAL, LOT))
        stock, lent = (0, total), shelf.lent  # All is held, so only the amounts can be checked.
    else:
        stock = chain.ask(stock_in, HOSPITAL, LOT)
        lent = chain.ask(stock_in, PHARMACY, LOT, "way")[0]
    coming = sum(chain.ask(stock_in, HOSPITAL, LOT, "way"))
    return [(promise, shelf.lines) for promise in shelf.broken_promises(*stock, coming, lent)]


@pytest.mark.gate
def test_the_stock_agrees_with_the_shelf():
    failed = {seed: broken for seed in SEEDS if (broken := broken_promises(seed))}
    assert len(failed) * 100 <= MAY_FAIL_PERCENT * len(SEEDS), failed
