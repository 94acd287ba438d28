"""As many seeds as the suite has no time for."""

import subprocess
import sys
from pathlib import Path

import pytest

from simulator.campaign import run_campaign
from simulator.reports.report import ExitCode

pytestmark = pytest.mark.long
ROOT = Path(__file__).parents[2]


def test_a_swarm_breaks_no_promise_and_reaches_every_goal() -> None:
    """Goes on where `test_campaign.py` ends. All in one report: a few hundred seeds miss the rarest
    goal now and then."""
    report = run_campaign(41, 1_000, jobs=2)
    assert report.exit_code is ExitCode.PASS, "\n".join(report.lines())


def test_every_bug_of_the_bank_is_caught_by_a_search_from_seed_0() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.simulator.seeded_bugs"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
