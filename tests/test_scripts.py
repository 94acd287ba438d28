"""The tiers, verdicts and exit codes of `scripts/test`."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from docs.generated.evidence import marked_tests
from tests.support.waiting import TIMEOUT_S, until

ROOT = Path(__file__).parents[1]
CHECKS = ("ruff", "mypy", "lint-imports")
ENVIRONMENT = """
install() { :; }
step() { :; }
install_lowest() { mkdir -p "$1" && mv .venv/bin "$1"; }
"""


def start(path: Path, tools: dict[str, str], *arguments: str) -> subprocess.Popen[str]:
    """Starts a copy of the script in `path`. Each tool runs its code in `tools`, or succeeds."""
    (path / "scripts").mkdir()
    shutil.copy(ROOT / "scripts" / "test", path / "scripts")
    (path / "scripts" / "environment.bash").write_text(ENVIRONMENT)
    (path / ".venv" / "bin").mkdir(parents=True)
    for name in ("pytest", *CHECKS):
        tool = path / ".venv" / "bin" / name
        tool.write_text(f"#!/bin/sh\necho {name} ran\n{tools.get(name, '')}\n")
        tool.chmod(0o755)
    return subprocess.Popen(
        ["scripts/test", *arguments],
        cwd=path,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )


@pytest.mark.parametrize("tier", [("gate",), ("full",), ("all",)], ids=str)
@pytest.mark.parametrize(
    ("tools", "code"),
    [
        ({}, 0),
        *(({tool: "exit 1"}, 1) for tool in ("pytest", *CHECKS)),
        ({"pytest": "exit 5", "mypy": "exit 1"}, 5),
        ({"pytest": "touch done", "mypy": "until [ -e done ]; do sleep 0.01; done; exit 1"}, 1),
    ],
)
def test_any_failure_fails_the_run_and_every_tool_still_runs(
    tmp_path: Path, tier: tuple[str, ...], tools: dict[str, str], code: int
) -> None:
    process = start(tmp_path, tools, *tier)
    output, _ = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == code, output
    assert all(f"{tool} ran" in output for tool in ("pytest", *CHECKS)), output
    assert output.splitlines()[-1].startswith("FAILED: " if code else "PASSED: ")


@pytest.mark.parametrize(
    ("failing", "verdict"),
    [
        ((), "PASSED: the tests and the static checks passed."),
        (("ruff",), "FAILED: the tests passed, but a static check failed."),
        (("lint-imports",), "FAILED: the tests passed, but a static check failed."),
        (("pytest",), "FAILED: the static checks passed, but the tests did not."),
        (("pytest", "ruff"), "FAILED: the tests and a static check failed."),
    ],
)
def test_the_default_runs_the_quick_tier_without_mypy_and_ends_with_its_verdict(
    tmp_path: Path, failing: tuple[str, ...], verdict: str
) -> None:
    process = start(tmp_path, dict.fromkeys(failing, "exit 1"))
    output, _ = process.communicate(timeout=TIMEOUT_S)
    assert (process.returncode, output.splitlines()[-1]) == (1 if failing else 0, verdict)
    assert "--tier quick" in output
    assert [tool for tool in ("pytest", *CHECKS) if f"{tool} ran" not in output] == ["mypy"]


def test_lowest_runs_the_quick_tier_in_its_own_environment(tmp_path: Path) -> None:
    process = start(tmp_path, {"pytest": 'echo "$0 $*"'}, "lowest", "-n", "0")
    output, _ = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 0, output
    (command,) = [line for line in output.splitlines() if line.startswith("build/lowest/bin/")]
    assert command.endswith("--tier quick -n 0")


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_stops_both_tests_and_checks(
    tmp_path: Path, number: signal.Signals, code: int
) -> None:
    tools = {tool: f"echo $$ >{tool}; exec sleep 600" for tool in ("pytest", "mypy")}
    process, pids = start(tmp_path, tools, "full"), [tmp_path / tool for tool in tools]
    until(lambda: all(each.exists() and each.read_text() for each in pids))
    os.killpg(process.pid, number)
    process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == code
    until(lambda: not any(Path(f"/proc/{each.read_text().strip()}").exists() for each in pids))


def run_pytest(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments],
        cwd=ROOT,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )


def collect(*arguments: str) -> subprocess.CompletedProcess[str]:
    return run_pytest("--collect-only", *arguments)


@pytest.mark.long
@pytest.mark.gate
def test_every_guarantee_has_a_test_in_the_gate() -> None:
    evidence = marked_tests()
    files = {test.partition("::")[0] for tests in evidence.values() for test in tests}
    done = collect("--tier", "gate", *sorted(files))
    assert done.returncode == pytest.ExitCode.OK, done.stdout + done.stderr
    in_gate = {line.partition("[")[0] for line in done.stdout.splitlines()}
    lacking = [number for number, tests in evidence.items() if in_gate.isdisjoint(tests)]
    assert not lacking, "mark the cheapest test of each of these guarantees as `gate`"


@pytest.mark.long
@pytest.mark.parametrize(
    ("tier", "allowed", "outcome"),
    [
        ("gate", "", "1 error"),
        ("all", "weed,test,", "1 error"),
        ("gate", "weed, chromium-headless-shell", "1 skipped"),
    ],
)
def test_a_missing_program_fails_the_run_unless_that_is_allowed(
    tmp_path: Path, tier: str, allowed: str, outcome: str
) -> None:
    test = "tests/web/test_tutorial.py"
    done = run_pytest("--tier", tier, test, PATH=str(tmp_path), ALLOWED_SKIPS=allowed)
    assert outcome in done.stdout.splitlines()[-1], done.stdout
    assert "apt-get install chromium-headless-shell" in done.stdout


@pytest.mark.long
@pytest.mark.parametrize("tier", ["gate", "all"])
def test_missing_test_data_ends_the_run_before_it_starts(tmp_path: Path, tier: str) -> None:
    done = run_pytest("--tier", tier, MEDLOCK_TEST_DATA=str(tmp_path), ALLOWED_SKIPS="")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR, done.stdout
    assert f"test data not found: {tmp_path / 'fhir'}. Set MEDLOCK_TEST_DATA" in done.stderr


@pytest.mark.long
def test_the_quick_tier_finds_its_tests() -> None:
    """Nothing else in continuous integration would notice that one of its files was renamed."""
    done = collect("--tier", "quick")
    assert done.returncode == pytest.ExitCode.OK, done.stdout + done.stderr
    assert "tests/network/guides/test_tutorial.py::" in done.stdout
    assert "tests/simulator/" not in done.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("tier", "tests", "runs"),
    [
        ("quick", "tests/fuzz/test_principals.py", True),
        ("full", "tests/fuzz/test_principals.py", True),
        ("full", "tests/network/test_wheel.py", False),
        ("full", "tests/gateway/fhir/http/test_us_core.py", False),  # It needs third-party files.
        ("gate", "tests/gateway/fhir/http/test_us_core.py", False),
        ("gate", "tests/network/test_wheel.py", True),
        ("all", "tests/network/test_wheel.py", True),
    ],
)
def test_selecting_no_test_of_the_tier_is_a_failure(tier: str, tests: str, runs: bool) -> None:
    done = collect("--tier", tier, tests)
    nothing = pytest.ExitCode.NO_TESTS_COLLECTED
    assert done.returncode == (pytest.ExitCode.OK if runs else nothing), done.stdout
