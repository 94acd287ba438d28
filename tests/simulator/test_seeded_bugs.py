"""How we know that the checkers see: each finds what it is for, planted, and nothing where there is
nothing.

`python -m tests.simulator.seeded_bugs` searches for all bugs from seed 0; here are the pinned seeds.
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
"""What the shipped code makes of a simulation and a seed: several bugs share them."""


def run_unpatched(play: Play, seed: int) -> Outcome:
    if (play, seed) not in _unpatched:
        _unpatched[play, seed] = play(seed)
    return _unpatched[play, seed]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
@pytest.mark.long
def test_a_planted_bug_is_caught_and_its_seed_passes_without(bug: Bug) -> None:
    found = search(bug, range(bug.seed, bug.seed + SEEDS_NEAR))
    assert found.caught is not None, f"first noticed: {found.noticed_by or 'nothing'}"

    baseline = run_unpatched(bug.play, found.caught)
    assert baseline.passed, baseline.violation


@pytest.mark.parametrize("checker", CHECKERS)
def test_each_checker_is_the_first_to_report_some_bug(checker: str) -> None:
    assert checker in {bug.caught_by for bug in BUGS}


def test_the_bank_is_what_it_promises() -> None:
    assert len(BUGS) >= 20
    assert len({bug.name for bug in BUGS}) == len(BUGS)
    assert all(0 <= bug.seed < SEEDS_MAX for bug in BUGS)


@pytest.mark.parametrize("control", CONTROLS, ids=lambda control: control.name)
def test_more_traitors_than_promised_are_noticed_and_no_fewer(control: Control) -> None:
    assert control.too_many(control.seed).invariant == control.caught_by

    allowed = control.allowed(control.seed)
    assert allowed.passed, allowed.violation


def test_a_quorum_of_2f_plus_1_really_decides_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    """Celo's and IBFT's bug, seen by its harm: S5 alone would report it sooner."""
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
def test_a_large_record_commits_over_narrow_links(kilobytes_per_s: int) -> None:
    assert commits_a_large_record(NetworkConditions(link_ms_per_mb=1e6 / kilobytes_per_s))


def test_a_bug_that_shows_only_where_work_takes_time() -> None:
    """The bank catches it on slow processors; the same run passes where work is free."""
    assert replace(CHECKED_AGAIN, play=slowed(work_ms_per_mb=0)).run(CHECKED_AGAIN.seed).passed


def test_a_bug_that_shows_only_where_bytes_take_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer whose answer came too late is asked for as much again."""
    narrow = NetworkConditions(link_ms_per_mb=25_000)
    assert commits_a_large_record(narrow)

    monkeypatch.setattr("node.network.source.Source._ask_for_less", lambda *_: None)
    assert not commits_a_large_record(narrow)
    assert commits_a_large_record(NetworkConditions(delay_ms_max=200))
