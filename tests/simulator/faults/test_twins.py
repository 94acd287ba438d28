"""Enumerated Twins scenarios are safe, and live after healing."""

from collections import Counter

import pytest

from simulator.faults.twins import (
    LEADERS,
    PARTITIONS,
    SCENARIOS,
    main,
    run_twins,
    scenario,
)
from tests.simulator.regressions import switches


@pytest.mark.slow
def test_range_of_scenarios_violates_no_invariant(pytestconfig: pytest.Config) -> None:
    first, _, last = pytestconfig.getoption("--twins").partition("..")
    report = run_twins(int(first), int(last))
    assert not report.failures, str(report)
    assert report.rounds == 7 * (int(last) - int(first) + 1)
    assert report.rounds_decided > report.rounds / 10, "too many rounds made no progress"
    assert max(report.views) > 0


def test_scenario_space_is_four_leaders_by_sixteen_partitions_over_seven_rounds() -> None:
    assert len(set(PARTITIONS)) == 16
    assert SCENARIOS == 64**7
    seen = {scenario(number) for number in range(1, 2_001)}
    assert len(seen) == 2_000
    used = Counter((each.leader, each.apart) for rounds in seen for each in rounds)
    assert len(used) == len(LEADERS) * len(PARTITIONS)
    assert scenario(1) != scenario(SCENARIOS)


def test_scenario_number_determines_the_outcome() -> None:
    assert str(run_twins(7, 8)) == str(run_twins(7, 8))


def test_catches_a_forgotten_prepared_certificate(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Scenario 35 exposes a ViewChange that omits its certificate."""
    switches.forgets_prepared_certificate(monkeypatch)
    assert main(["35..35"]) == 1
    output = capsys.readouterr().out
    assert "S6" in output
    assert "a leads abc|a2d" in output
