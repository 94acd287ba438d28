"""Campaign reports: JUnit output, merging, and worker failures or interrupts."""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from click.testing import CliRunner

from cli.dev import simulate as command_line
from cli.dev.simulate import simulate
from simulator import worker_pool
from simulator.checks.coverage_goals import COVERAGE_GOALS, SEEDS_FOR_GOALS
from simulator.command import parse_seeds, plan_runs
from simulator.reports.report import ExitCode, Report, merged, to_ranges
from simulator.run import Outcome
from simulator.scenarios.scenario import InvalidInput
from simulator.worker_pool import WorkerFailure
from tests.simulator.reports.worker_tasks import (
    die,
    nothing,
    square,
    square_or_die,
    square_or_sleep,
)
from tests.support.waiting import until

SCENARIOS = Path(__file__).parents[3] / "configs" / "scenarios"
SCENARIO = SCENARIOS / "primary-crash.toml"


def report(*outcomes: Outcome, commit: str = "c0ffee") -> Report:
    seeds = [each.seed for each in outcomes]
    made = Report(min(seeds), max(seeds), commit)
    for outcome in outcomes:
        made.add(outcome)
    return made


def passed(seed: int, **fields: Any) -> Outcome:
    rest: dict[str, Any] = {"n": 4, "virtual_s": 36.0, "faults": Counter(crash=2), "views": [0, 1]}
    return Outcome(
        seed, **rest | {"goals": list(COVERAGE_GOALS), "heights": 5, "wall_s": 0.25} | fields
    )


def failed(seed: int, **fields: Any) -> Outcome:
    rest = {"invariant": "S1", "violation": "S1 at a: two <blocks> & more", "last": ["1.0 commit"]}
    return passed(seed, **rest | fields)


# JUnit, checked against the schema shared by Jenkins, GitLab and others

CHILDREN = {
    "testsuites": {"testsuite"},
    "testsuite": {"properties", "testcase"},
    "properties": {"property"},
    "property": set(),
    "testcase": {"failure", "error"},
    "failure": set(),
    "error": set(),
}
REQUIRED = {
    "testsuites": {"tests", "failures", "errors", "time", "name"},
    "testsuite": {"tests", "failures", "errors", "time", "name", "skipped"},
    "property": {"name", "value"},
    "testcase": {"name", "classname", "time"},
    "failure": {"type", "message"},
    "error": {"type", "message"},
}


def suite(text: str) -> ET.Element:
    """Parses JUnit XML, checks it against the schema and returns the test suite."""
    root = ET.fromstring(text)
    assert root.tag == "testsuites"
    for element in root.iter():
        assert {child.tag for child in element} <= CHILDREN[element.tag]
        assert set(element.attrib) == REQUIRED.get(element.tag, set())
        for name in {"tests", "failures", "errors", "skipped"} & set(element.attrib):
            assert int(element.attrib[name]) >= 0
        if "time" in element.attrib:
            assert float(element.attrib["time"]) >= 0
    found = root[0]
    for outer in (root, found):
        assert int(outer.attrib["tests"]) == len(found.findall("testcase"))
        assert int(outer.attrib["failures"]) == len(found.findall("testcase/failure"))
        assert int(outer.attrib["errors"]) == len(found.findall("testcase/error"))
    return found


def test_each_seed_is_a_test_case_and_failures_show_how_to_reproduce_them() -> None:
    found = suite(report(passed(5), failed(6), passed(7)).junit())
    cases = {case.attrib["name"]: case for case in found.findall("testcase")}
    assert list(cases) == ["seed 5", "seed 6", "seed 7"]
    assert cases["seed 5"].attrib["time"] == "0.250"
    failure = cases["seed 6"].find("failure")
    assert failure is not None
    assert failure.text is not None
    assert failure.attrib == {"type": "S1", "message": "S1 at a: two <blocks> & more"}
    assert "reproduce: medlock simulate --repro 6" in failure.text
    assert "1.0 commit" in failure.text
    assert "commit c0ffee" in failure.text


def test_simulator_error_is_a_junit_error_and_nondeterminism_a_failure() -> None:
    found = suite(
        report(
            Outcome(1, harness_error="the worker process died (signal 9)"),
            passed(2, trace_hash="aa", other_hash="bb"),
        ).junit()
    )
    assert [each.attrib["type"] for each in found.findall("testcase/error")] == ["harness"]
    assert [each.attrib for each in found.findall("testcase/failure")] == [
        {"type": "nondeterminism", "message": "trace hashes differ: aa and bb"}
    ]


def test_replaces_characters_that_xml_cannot_represent() -> None:
    found = suite(report(failed(1, violation="\x00 \x1b[31m \ud800 ]]> \U0001f600")).junit())
    failure = found.find("testcase/failure")
    assert failure is not None
    assert failure.attrib["message"] == "\ufffd \ufffd[31m \ufffd ]]> \U0001f600"


def test_goals_are_test_cases_given_enough_seeds() -> None:
    all_but_one = list(COVERAGE_GOALS)[1:]
    made = report(*(passed(seed, goals=all_but_one) for seed in range(SEEDS_FOR_GOALS)))
    found = suite(made.junit())
    assert len(found.findall("testcase")) == SEEDS_FOR_GOALS + len(COVERAGE_GOALS)
    assert [each.attrib["type"] for each in found.findall("testcase/failure")] == ["goal"]
    few = suite(report(*(passed(seed, goals=[]) for seed in range(5))).junit())
    assert len(few.findall("testcase")) == 5


def test_each_scenario_run_is_a_test_case(tmp_path: Path) -> None:
    junit = tmp_path / "junit.xml"
    bad = tmp_path / "late.toml"
    bad.write_text(
        'title = "x"\nnodes = 2\nseconds = 1\n[expect]\nheight_at_least = 9\n', encoding="utf-8"
    )
    arguments = [str(SCENARIO), str(bad), "--junit", str(junit), "--seeds", "2..3", "--jobs", "1"]
    run = CliRunner().invoke(simulate, arguments, standalone_mode=False)
    assert run.return_value == 1
    found = suite(junit.read_text(encoding="utf-8"))
    verdicts = {
        case.attrib["name"]: [child.tag for child in case] for case in found.findall("testcase")
    }
    assert verdicts == {
        f"{SCENARIO}, seed 2": [],
        f"{SCENARIO}, seed 3": [],
        f"{bad}, seed 2": ["failure"],
        f"{bad}, seed 3": ["failure"],
    }
    assert f"reproduce: medlock simulate {bad} --repro 2" in run.stdout
    assert f"{SCENARIO}: passed" in run.stdout
    assert f"{bad}: 2 of 2 failed" in run.stdout


# Seed ranges and merging


def test_parses_and_formats_seed_ranges() -> None:
    assert parse_seeds("3") == [1, 2, 3]
    assert parse_seeds("5..7,9..9, 11..12") == [5, 6, 7, 9, 11, 12]
    assert to_ranges([9, 5, 7, 6, 11, 12]) == [[5, 7], [9, 9], [11, 12]]
    assert plan_runs([], None)[-1].seed == 100
    assert [each.seed for each in plan_runs([SCENARIO], None)] == [1]


@pytest.mark.parametrize("text", ["", "x", "9..1", "0", "1..5,5..9", "1..", "-3", "1..99999999999"])
def test_rejects_invalid_seed_ranges(text: str) -> None:
    with pytest.raises(InvalidInput, match="--seeds"):
        parse_seeds(text)


def in_json(made: Report) -> Any:
    return json.loads(json.dumps(made.document()))


def test_merges_reports_of_two_ranges() -> None:
    half = SEEDS_FOR_GOALS // 2
    goals = list(COVERAGE_GOALS)
    one = report(*(passed(seed, goals=goals[:3]) for seed in range(half)))
    other = report(*(passed(seed, goals=goals[3:]) for seed in range(half, 2 * half)), failed(999))
    whole = merged([("a.json", in_json(one)), ("b.json", in_json(other))])
    assert (whole.first, whole.last, whole.seeds) == (0, 999, 2 * half + 1)
    assert whole.unreached == [], "goals count across both reports"
    assert whole.virtual_s == pytest.approx(one.virtual_s + other.virtual_s)
    assert whole.faults == one.faults + other.faults
    assert whole.exit_code is ExitCode.VIOLATION
    assert "reproduce: medlock simulate --repro 999" in "\n".join(whole.lines())
    assert len(suite(whole.junit()).findall("testcase/failure")) == 1
    again = merged([("c.json", in_json(whole))])
    assert again.document() == whole.document()


def test_goal_unreached_in_the_merged_report_fails() -> None:
    half = SEEDS_FOR_GOALS // 2
    parts = [report(*(passed(seed, goals=[]) for seed in range(at, at + half))) for at in (0, half)]
    assert [each.exit_code for each in parts] == [ExitCode.PASS, ExitCode.PASS]
    whole = merged([(str(index), in_json(each)) for index, each in enumerate(parts)])
    assert whole.exit_code is ExitCode.UNREACHED


def test_remaining_seeds_complete_an_interrupted_report() -> None:
    early = report(passed(1), passed(2))
    early.missing, early.interrupted = [3, 5], True
    rest = report(passed(3), passed(5))
    assert "to resume: medlock simulate --seeds 3..3,5..5" in "\n".join(early.lines())
    assert merged([("a", in_json(early))]).exit_code is ExitCode.INTERRUPTED
    assert merged([("a", in_json(early)), ("b", in_json(rest))]).exit_code is ExitCode.PASS


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"commit": "another"}, "b: this report is for commit another, not c0ffee"),
        ({}, "b: seeds 2..2 are already in an earlier report"),
        ({"ranges": [[7, 9]]}, "b: not a valid simulation report .*do not match the number"),
        ({"scenarios": {"x.toml": 1}}, "b: not a valid simulation report .*scenario files"),
        ({"faults": 7}, "b: not a valid simulation report"),
        ({"failures": [{"bogus": 1}]}, "b: not a valid simulation report"),
    ],
)
def test_rejects_reports_that_cannot_be_merged(change: dict[str, Any], cause: str) -> None:
    one, other = in_json(report(passed(1), passed(2))), in_json(report(passed(2)))
    with pytest.raises(InvalidInput, match=cause):
        merged([("a", one), ("b", {**other, **change})])


@pytest.mark.parametrize("text", ["", "[]", "{}", "null", '{"seeds": 3}'])
def test_invalid_report_file_exits_with_4(text: str, tmp_path: Path) -> None:
    file = tmp_path / "report.json"
    file.write_text(text, encoding="utf-8")
    run = CliRunner().invoke(simulate, ["--merge", str(file)], standalone_mode=False)
    assert run.return_value == 4
    assert str(file) in run.stderr


def test_command_merges_partial_campaigns(tmp_path: Path) -> None:
    files = [str(tmp_path / name) for name in ("a.json", "b.json")]
    for file, seeds in zip(files, ("6..7", "8..8"), strict=True):
        CliRunner().invoke(simulate, ["--seeds", seeds, "--jobs", "1", "--report", file])
    run = CliRunner().invoke(simulate, ["--merge", *files, "--table"], standalone_mode=False)
    assert run.return_value == 0
    table = run.stdout.splitlines()
    assert table[1] == "|---|---|"
    assert "| seeds | 3 (6..8) |" in table
    assert any(line.startswith("| virtual time | ") for line in table)
    assert all(line.count("|") == 3 for line in table)


# Worker failures and interrupts


def test_workers_run_each_task_once() -> None:
    done = list(worker_pool.results(range(9), square, jobs=3, prepare=nothing, seconds_max=60))
    assert sorted(map(str, done)) == sorted(str(square(each)) for each in range(9))


def test_killed_worker_loses_only_its_own_task() -> None:
    done = list(
        worker_pool.results(range(6), square_or_die, jobs=2, prepare=nothing, seconds_max=60)
    )
    assert [each for each in done if isinstance(each, WorkerFailure)] == [
        WorkerFailure(3, "the worker process died (signal 9)")
    ]
    assert sorted(each for each in done if isinstance(each, int)) == [0, 1, 4, 16, 25]


def test_hung_worker_is_killed() -> None:
    done = list(
        worker_pool.results(range(5), square_or_sleep, jobs=2, prepare=nothing, seconds_max=2)
    )
    assert [each for each in done if isinstance(each, WorkerFailure)] == [
        WorkerFailure(3, "the worker was killed after 2 wall-clock seconds")
    ]


def test_every_task_is_reported_when_all_workers_die(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_pool, "DEATHS_IN_A_ROW_MAX", 2)
    done = list(worker_pool.results(range(5), square, jobs=2, prepare=die, seconds_max=60))
    cause = "the worker process died (exit code 7)"
    assert {each.cause for each in done if isinstance(each, WorkerFailure)} == {cause}
    assert sorted(
        each.task for each in done if isinstance(each, WorkerFailure) and each.task is not None
    ) == [*range(5)]


def test_worker_that_dies_idle_fails_the_campaign() -> None:
    made = report(passed(1))
    made.worker_errors.append("the worker process died (signal 9), before its first run")
    assert made.exit_code is ExitCode.HARNESS
    assert merged([("a.json", in_json(made))]).exit_code is ExitCode.HARNESS
    assert [each.attrib["type"] for each in suite(made.junit()).findall("testcase/error")] == [
        "harness"
    ]
    assert made.worker_errors[0] in made.lines()


def children_of(process: int) -> list[int]:
    text = Path(f"/proc/{process}/task/{process}/children").read_text(encoding="ascii")
    return [int(each) for each in text.split()]


@contextmanager
def campaign(seeds: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Starts a campaign, and kills it with its workers if the test leaves it running."""
    with subprocess.Popen(
        [sys.executable, "-m", "cli", "simulate", "--seeds", seeds, *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def is_worker(pid: int) -> bool:
    try:
        return b"spawn_main" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return False  # The campaign also runs `git`, which can exit at any time.


def busy_workers(process: subprocess.Popen[str]) -> list[int]:
    """Waits until two workers are running and returns their PIDs."""

    def workers() -> list[int]:
        found = list(filter(is_worker, children_of(process.pid)))
        return found if len(found) == 2 else []

    return list(until(workers, "two workers"))


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="finds workers in Linux's /proc")
def test_killed_worker_fails_the_campaign() -> None:
    """The worker may or may not have had a run at that point."""
    with campaign("1..6", "--jobs", "2", "--json") as process:
        os.kill(busy_workers(process)[0], signal.SIGKILL)
        out, _ = process.communicate(timeout=120)
    document = json.loads(out)
    assert process.returncode == 4
    assert document["result"] == "harness"
    assert document["seeds"]["run"] == 6, "the other seeds should have run"
    (messages,) = [
        *document["worker_errors"],
        *(each["harness_error"] for each in document["failures"]),
    ]
    assert messages.startswith("the worker process died (signal 9)")


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="finds workers in Linux's /proc")
def test_interrupt_prints_a_partial_report(tmp_path: Path) -> None:
    file = tmp_path / "report.json"
    with campaign("1..5000", "--jobs", "2", "--report", str(file)) as process:
        ours = busy_workers(process)
        os.killpg(process.pid, signal.SIGINT)
        out, error = process.communicate(timeout=60)
    assert process.returncode == 130, error
    assert "Traceback" not in error
    assert "interrupted; to resume: medlock simulate --seeds " in out
    document = json.loads(file.read_text(encoding="utf-8"))
    assert document["result"] == "interrupted"
    left = sum(last - first + 1 for first, last in document["missing"])
    assert document["seeds"]["run"] + left == 5_000
    assert not any(Path(f"/proc/{each}").exists() for each in ours), "a worker was left running"


def test_progress_is_a_bar_on_a_terminal_and_lines_elsewhere(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    messages: list[tuple[int, str]] = []

    class Watched:
        def to(self, done: int, label: str) -> None:
            messages.append((done, label))

    made = report(passed(1), failed(2))
    for wall_s in (8.0, 16.0, 17.0):
        made.wall_s = wall_s
        make_callback = partial(command_line._progress, Watched(), 10)  # type: ignore[arg-type]
        make_callback()(made)
    assert messages[0] == (2, "2 of 10, 0.2 per second, 1 failed")
    assert capsys.readouterr().err.count("2 of 10 seeds") == 2, (
        "no line is due in the first ten seconds"
    )
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    made.wall_s = 99.0
    command_line._progress(Watched(), 10)(made)  # type: ignore[arg-type]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    "arguments",
    [
        ["--trace", "run.html"],
        ["--seeds", "1..2", "--trace", "run.html"],
        [str(SCENARIO), "--seeds", "1..2", "--trace", "run.html"],
        [str(SCENARIO), str(SCENARIO), "--shrink", "1"],
        ["--repro", "-3"],
        ["--repro", "3", "--trace", "/nowhere/at/all/run.html"],
        ["--seeds", "1..1", "--jobs", "1", "--junit", "/nowhere/at/all/junit.xml"],
        ["--shrink", "1", "--within", "0"],
        ["--merge"],
        ["/nowhere/at/all.toml"],
    ],
)
def test_invalid_command_line_exits_with_4(arguments: list[str]) -> None:
    run = CliRunner().invoke(simulate, arguments, standalone_mode=False)
    assert 4 in {run.return_value, run.exit_code}
    assert "error[E080]" in run.stderr


def test_simulator_failure_is_not_reported_as_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def breaks(*_: object, **__: object) -> None:
        raise TypeError

    monkeypatch.setattr("simulator.command.run", breaks)
    run = CliRunner().invoke(simulate, ["--seeds", "1", "--json"], standalone_mode=False)
    assert run.return_value == 4
    assert json.loads(run.stderr)["error"]["exit_code"] == 4


@pytest.mark.parametrize("option", [["--report"], ["--json"], ["--json="]])
def test_writes_the_report_to_a_file(tmp_path: Path, option: list[str]) -> None:
    path = str(tmp_path / "report.json")
    given = [f"{option[0]}{path}"] if option[0].endswith("=") else [*option, path]
    run = CliRunner().invoke(simulate, [*given, "--seeds", "1..1", "--jobs", "1"])
    assert run.exit_code == 0
    assert json.loads(Path(path).read_text(encoding="utf-8"))["seeds"]["run"] == 1


def test_json_option_does_not_consume_a_scenario_path() -> None:
    run = CliRunner().invoke(simulate, ["--json", str(SCENARIO), "--jobs", "1"])
    assert run.exit_code == 0
    assert json.loads(run.stdout)["result"] == "pass"
