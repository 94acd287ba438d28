"""Determinism of seeds, a short campaign, and the exit codes of `medlock simulate`."""

import gc
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from node.blocks.engine import Engine
from simulator import campaign
from simulator.campaign import run_all, run_checked, run_guarded
from simulator.checks.coverage_goals import COVERAGE_GOALS, SEEDS_FOR_GOALS
from simulator.cluster import Violation
from simulator.faults.adversaries import ADDED_ADVERSARIES
from simulator.faults.swarm import SIZES, TWINS, draw
from simulator.reports.report import ExitCode, Report
from simulator.run import Outcome, Run, run_seed
from simulator.runtime.signatures import KeyedHashes
from simulator.runtime.trace import Event, Trace
from simulator.scenarios.scenario import swarm_rates
from simulator.simulation import Simulation
from tests.cli import terminal
from tests.simulator.reports.worker_tasks import die

Simulate = Callable[..., terminal.Outcome]


@pytest.fixture
def simulate(capsys: pytest.CaptureFixture[str]) -> Simulate:
    """Runs `medlock simulate` through the command line's entry point."""
    return partial(terminal.Terminal(capsys).run, "simulate")


@pytest.mark.slow
def test_first_seeds_violate_no_invariant() -> None:
    """`test_many_seeds.py` runs 200 seeds, and `scripts/campaign` thousands."""
    report = run_all([Run(seed) for seed in range(1, 6)], jobs=1)
    assert report.exit_code is ExitCode.PASS, "\n".join(report.lines())
    assert report.seeds == 5


@pytest.mark.long
def test_trace_is_independent_of_the_hash_seed() -> None:
    """Covers one seed with validator changes and one without."""
    assert not draw(11).membership
    assert draw(20).membership
    code = (
        "from simulator.run import run_seed\n"
        "print(*(run_seed(seed).trace_hash for seed in (11, 20)))"
    )
    hashes = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("0", "1", "31337")
    }
    hashes.add(f"{run_seed(11).trace_hash} {run_seed(20).trace_hash}\n")
    assert len(hashes) == 1


def test_different_seeds_have_different_traces() -> None:
    assert run_seed(3).trace_hash != run_seed(12).trace_hash


@pytest.mark.slow
def test_real_signatures_give_the_same_result_as_keyed_hashes() -> None:
    outcome = run_seed(11, real_signatures=True)
    assert outcome.passed
    assert outcome.acknowledged == run_seed(11).acknowledged


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["--seeds", "--repro"])
def test_scenario_can_use_real_signatures(
    simulate: Simulate, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, mode: str
) -> None:
    monkeypatch.delattr(KeyedHashes, "crypto_sign")
    scenario = tmp_path / "idle.toml"
    text = 'title = "Idle"\nnodes = 4\nseconds = 1\n[expect]\nlive = true\n'
    scenario.write_text(text, encoding="utf-8")
    outcome = simulate(mode, "1", str(scenario), "--real-signatures", "--jobs", "1")
    assert outcome.code == 0, outcome


def test_twenty_seeds_cover_every_size() -> None:
    assert {draw(seed).n for seed in range(100, 120)} == set(SIZES)


def test_hundred_seeds_cover_every_kind_of_fault() -> None:
    drawn = [draw(seed) for seed in range(100, 200)]
    assert {
        name for name in swarm_rates() if not any(getattr(each, name) for each in drawn)
    } == set()
    assert {kind for each in drawn for kind in each.byzantine.values()} >= {
        *ADDED_ADVERSARIES,
        TWINS,
    }
    assert {each.n for each in drawn if each.bursts and each.conditions.work_ms_per_mb} >= {
        4,
        10,
        13,
    }


def test_trace_hash_covers_every_event() -> None:
    one, other = Trace(), Trace()
    for trace, height in ((one, 1), (other, 2)):
        trace.add(Event(5, "commit", "a", height=height))
    assert one.hash != other.hash


@pytest.mark.slow
def test_trace_file_has_one_event_per_line(simulate: Simulate, tmp_path: Path) -> None:
    file = tmp_path / "trace.jsonl"
    outcome = simulate("--repro", "3", "--trace", str(file))
    assert outcome.code == 0, outcome.err
    events = [json.loads(line) for line in file.read_text().splitlines()]
    assert {"start", "send", "deliver", "persist", "commit"} <= {each["kind"] for each in events}
    assert [each["at_us"] for each in events] == sorted(each["at_us"] for each in events)


@pytest.mark.slow
def test_passing_campaign_exits_with_0_and_writes_reports(
    simulate: Simulate, tmp_path: Path
) -> None:
    junit, report = tmp_path / "junit.xml", tmp_path / "report.json"
    outcome = simulate(
        "--seeds", "1..4", "--jobs", "2", "--json", "--junit", str(junit), "--report", str(report)
    )
    assert outcome.code == 0, outcome.err
    document = json.loads(outcome.out)
    assert document == json.loads(report.read_text())
    assert document["seeds"] == {"first": 1, "last": 4, "run": 4}
    assert document["result"] == "pass"
    suite = ET.fromstring(junit.read_text())
    assert suite.attrib["failures"] == "0"


@pytest.mark.parametrize("arguments", [("--seeds", "none"), ("--seeds", "9..1"), ("--bogus",)])
def test_invalid_input_exits_with_4(simulate: Simulate, arguments: tuple[str, ...]) -> None:
    outcome = simulate(*arguments)
    assert outcome.code == 4
    assert outcome.err


def test_invalid_scenario_exits_with_4(simulate: Simulate, tmp_path: Path) -> None:
    path = tmp_path / "scenario.toml"
    path.write_text('title = "x"\nnodes = 4\n', encoding="utf-8")
    outcome = simulate(str(path))
    assert outcome.code == 4
    assert f"{path}:1: no expectation" in outcome.err


def test_violation_exits_with_1_and_prints_how_to_reproduce_it(
    simulate: Simulate, tmp_path: Path
) -> None:
    path = tmp_path / "scenario.toml"
    path.write_text(
        'title = "x"\nnodes = 4\nseconds = 2\n[expect]\nheight_at_least = 5\n', encoding="utf-8"
    )
    outcome = simulate(str(path), "--seeds", "7..7")
    assert outcome.code == 1
    assert "seed 7 (4 nodes), commit" in outcome.out
    assert "height_at_least = 5" in outcome.out
    assert f"medlock simulate {path} --repro 7" in outcome.out
    assert " start " in outcome.out, "the last transitions are printed"


def report(*outcomes: Outcome) -> Report:
    made = Report(1, len(outcomes), "commit")
    for outcome in outcomes:
        made.add(outcome)
    return made


def test_unreached_goal_exits_with_2_given_enough_seeds() -> None:
    all_but_one = list(COVERAGE_GOALS)[:-1]
    few = report(*(Outcome(seed, goals=all_but_one) for seed in range(SEEDS_FOR_GOALS - 1)))
    assert few.exit_code is ExitCode.PASS
    few.add(Outcome(0, goals=all_but_one))
    assert few.exit_code is ExitCode.UNREACHED
    assert few.unreached == list(COVERAGE_GOALS)[-1:]


def test_most_serious_result_determines_the_exit_code() -> None:
    assert report(Outcome(1, violation="x")).exit_code is ExitCode.VIOLATION
    assert (
        report(Outcome(1, violation="x"), Outcome(2, harness_error="y")).exit_code
        is ExitCode.HARNESS
    )
    twice = report(Outcome(1, violation="x"))
    twice.nondeterministic.append("seed 1")
    assert twice.exit_code is ExitCode.NONDETERMINISM


def test_detects_a_different_trace_hash_on_the_second_run(monkeypatch: pytest.MonkeyPatch) -> None:
    hashes = iter("ab")
    monkeypatch.setattr(
        campaign, "run_seed", lambda seed, **_: Outcome(seed, trace_hash=next(hashes))
    )
    found = report(run_checked(Run(50)))
    assert found.exit_code is ExitCode.NONDETERMINISM
    assert found.nondeterministic == ["seed 50: trace hashes differ: a and b"]


@pytest.mark.slow
def test_dead_worker_fails_the_campaign(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "prepare_worker", die)
    monkeypatch.setattr("simulator.worker_pool.DEATHS_IN_A_ROW_MAX", 2)
    made = run_all([Run(1), Run(2), Run(3)], jobs=2)
    assert made.seeds == 3
    assert made.exit_code is ExitCode.HARNESS
    assert {each.harness_error for each in made.failures} == {
        "the worker process died (exit code 7)"
    }


def test_simulator_error_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(seed: int, **_: object) -> Outcome:
        raise ZeroDivisionError("ours")

    monkeypatch.setattr(campaign, "run_seed", fail)
    assert run_guarded(3).harness_error == "ZeroDivisionError: ours"


def test_run_that_never_ends_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def hang(seed: int, **_: object) -> Outcome:
        while True:
            signal.pause()

    monkeypatch.setattr(campaign, "run_seed", hang)
    monkeypatch.setattr("simulator.run.SEED_S_MAX", 1)
    assert "did not finish in 1" in run_guarded(3).harness_error


def test_catches_votes_that_are_never_persisted(monkeypatch: pytest.MonkeyPatch) -> None:

    async def forget(self: Engine, effect: object) -> None:
        """Persists nothing."""

    monkeypatch.setattr(Engine, "_persist", forget)
    outcome = run_seed(4)
    assert outcome.invariant == "S7"
    assert outcome.last
    assert isinstance(Violation("S7", "a", 1, "x"), Exception)


def test_a_single_job_keeps_no_finished_simulation() -> None:
    def simulations() -> int:
        return sum(isinstance(found, Simulation) for found in gc.get_objects())

    gc.collect()
    before, kept = simulations(), []
    gc.disable()  # Otherwise, the result would depend on when a collection happens to start.
    try:
        run_all([Run(26), Run(27)], jobs=1, progress=lambda _: kept.append(simulations()))
    finally:
        gc.enable()
    assert kept == [before, before]
