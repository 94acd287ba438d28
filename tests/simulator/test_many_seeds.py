"""Random runs of the first seeds, and a pinned seed for each coverage goal.

`scripts/campaign` runs thousands of seeds.
"""

from functools import cache

import pytest

from simulator.campaign import run_checked
from simulator.checks.coverage_goals import COVERAGE_GOALS
from simulator.faults.swarm import SIZES
from simulator.reports.report import ExitCode, Report
from simulator.run import Outcome, Run

pytestmark = pytest.mark.long

PINNED_SEEDS = {
    "committed": 26,
    "view 1": 27,
    "view 3": 12,
    "re-proposal": 67,
    "empty block": 22,
    "torn write": 23,
    "evidence": 3,
    "catch-up": 6,
    "abstention": 23,
    "abstention ends": 23,
    "failed start": 115,
    "ban": 22,
    "attachment": 86,
    "newcomer": 66,
    "removed": 88,
    "rotated": 127,
    "change after view 0": 141,
    "change during partition": 88,
    "quorum recovery": 12,
    "chain ahead": 120,
    "hours later": 101,
}
"""A product change can alter what a seed does. To pin another, look for the goal in the output of
`medlock simulate --seeds N..N`."""


@cache
def outcome_of(seed: int) -> Outcome:
    """Runs a seed as a campaign does, but only once for all tests."""
    return run_checked(Run(seed))


@pytest.mark.gate
def test_twenty_seeds_violate_no_invariant() -> None:
    report = Report(1, 20, "commit")
    for seed in range(1, 21):
        report.add(outcome_of(seed))
    assert report.exit_code is ExitCode.PASS, "\n".join(report.lines())
    assert report.seeds == 20
    assert set(report.sizes) == set(SIZES) == {1, 2, 3, 4, 5, 6, 7, 10, 13}


@pytest.mark.parametrize("goal", COVERAGE_GOALS)
def test_pinned_seed_reaches_its_coverage_goal(goal: str) -> None:
    outcome = outcome_of(PINNED_SEEDS[goal])
    assert outcome.passed, outcome.violation
    assert goal in outcome.goals
