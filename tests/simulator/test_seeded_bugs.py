"""The checkers catch each seeded bug at its pinned seed, and report nothing without the bug.

`python -m tests.simulator.seeded_bugs` searches from seed 0 instead.
"""

from dataclasses import replace

import pytest

from simulator.checks.invariants import OneBlockPerHeight
from simulator.run import Outcome
from simulator.runtime.network import NetworkConditions
from simulator.simulation import Simulation
from tests.simulator.seeded_bugs.agreement import small_quorum
from tests.simulator.seeded_bugs.bug import SEEDS_MAX, SEEDS_NEAR, Bug, Play, search
from tests.simulator.seeded_bugs.catalog import BUGS, CHECKERS
from tests.simulator.seeded_bugs.controls import CONTROLS, Control, split
from tests.simulator.seeded_bugs.scripts import slowed
from tests.simulator.seeded_bugs.stress import CHECKED_AGAIN

_unpatched: dict[tuple[Play, int], Outcome] = {}
"""Outcomes of unpatched runs, cached because several bugs share a run."""


def run_unpatched(play: Play, seed: int) -> Outcome:
    if (play, seed) not in _unpatched:
        _unpatched[play, seed] = play(seed)
    return _unpatched[play, seed]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
@pytest.mark.long
def test_seeded_bug_is_caught_and_its_seed_passes_unpatched(bug: Bug) -> None:
    found = search(bug, range(bug.seed, bug.seed + SEEDS_NEAR))
    assert found.caught is not None, f"first noticed: {found.noticed_by or 'nothing'}"

    baseline = run_unpatched(bug.play, found.caught)
    assert baseline.passed, baseline.violation


@pytest.mark.parametrize("checker", CHECKERS)
def test_each_checker_is_first_to_catch_some_bug(checker: str) -> None:
    assert checker in {bug.caught_by for bug in BUGS}


def test_bugs_have_unique_names_and_valid_seeds() -> None:
    assert len(BUGS) >= 20
    assert len({bug.name for bug in BUGS}) == len(BUGS)
    assert all(0 <= bug.seed < SEEDS_MAX for bug in BUGS)


@pytest.mark.parametrize("control", CONTROLS, ids=lambda control: control.name)
def test_more_than_f_faults_are_detected_and_f_faults_pass(control: Control) -> None:
    assert control.too_many(control.seed).invariant == control.caught_by

    allowed = control.allowed(control.seed)
    assert allowed.passed, allowed.violation


def test_quorum_of_2f_plus_1_forks_the_chain(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shows the fork caused by Celo's and IBFT's bug, with S5 off because it would fire first."""
    play = split(6, "a", "bc", "def", invariants=(OneBlockPerHeight,))
    assert play(0).passed

    small_quorum(monkeypatch)
    assert play(0).invariant == "S1"


def commits_a_large_record(conditions: NetworkConditions) -> bool:
    with Simulation(4, conditions=conditions) as simulation:
        simulation.start()
        simulation.advance(1)
        submission = simulation.submit("b", attachment_bytes=300_000)
        end_s = simulation.now_s + 120
        simulation.until(
            lambda: submission.state == "acknowledged" or simulation.now_s >= end_s, 130
        )
        return submission.state == "acknowledged"


@pytest.mark.parametrize("kilobytes_per_s", [10, 20])
def test_large_record_commits_over_slow_links(kilobytes_per_s: int) -> None:
    assert commits_a_large_record(NetworkConditions(link_ms_per_mb=1e6 / kilobytes_per_s))


def test_repeated_verification_is_invisible_without_cpu_costs() -> None:
    assert replace(CHECKED_AGAIN, play=slowed(work_ms_per_mb=0)).run(CHECKED_AGAIN.seed).passed


def test_fixed_time_limit_is_visible_only_with_bandwidth_limits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The bug ignores a slow response's progress, and never reduces the request size."""
    narrow = NetworkConditions(link_ms_per_mb=25_000)
    assert commits_a_large_record(narrow)

    monkeypatch.setattr("node.network.source.Source._ask_for_less", lambda *_: None)
    monkeypatch.setattr("limits.progress.BYTES_PER_S_MIN", float("inf"))
    assert not commits_a_large_record(narrow)
    assert commits_a_large_record(NetworkConditions(delay_ms_max=200))
