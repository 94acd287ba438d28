"""The view agrees with the physical models (invariants 7 to 10 and 13 of docs/internals/ledger.md).

The suite runs the first few seeds. `CAMPAIGN_ROUNDS=100` runs those for which `MAY_FAIL` holds.
"""

import pytest

from tests.supply.view.trials import TRIALS
from tests.support import campaign
from tests.support.randomness import rng

pytestmark = pytest.mark.slow

MAY_FAIL = {"skewed": 8, "bags_rivals": 1, "implied": 1}
"""How many of the seeds 0 to 99 fail by convention (docs/reference/supply-rules.md, "Out of
scope").

- `skewed`: goods move on or are counted in less time than the clocks differ.
- `implied`: a member that reports no receipts has too much until its next count.
- `bags_rivals`: an unnamed receipt closes a delivery that is then voided.
"""
SEEDS = range(min(campaign.rounds(8), 100))


@pytest.mark.parametrize("name", TRIALS)
def test_the_view_agrees_with_the_model(name):
    failed = {}
    for seed in SEEDS:
        rng.seed(f"{name} {seed}")
        if faults := list(TRIALS[name]()):
            failed[seed] = faults
    allowed = -(-MAY_FAIL.get(name, 0) * len(SEEDS) // 100)
    assert len(failed) <= allowed, failed
