"""The limits of the campaigns on hosts. These tests start no campaign, and mount nothing."""

import itertools
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.network.harness import NODES
from tests.network.hosts import budget
from tests.network.hosts.consortium import Host
from tests.network.transcript import ROOT

STOPPED = "The campaign was stopped at its limit of 0.001 minutes."


@pytest.mark.parametrize(
    ("program", "limit_s", "failure"),
    [
        ("pass", 600, None),
        ("raise SystemExit(1)", 600, "The campaign failed."),
        ("import signal; signal.pause()", 0.06, STOPPED),
    ],
)
def test_a_run_ends_by_its_deadline(program: str, limit_s: float, failure: str | None) -> None:
    assert budget.run_within([sys.executable, "-c", program], limit_s) == failure


@pytest.mark.parametrize(("round_minutes", "expected"), [(5, 4), (6, 4), (12, 2), (45, 1)])
def test_repairs_count_toward_the_minutes(round_minutes: int, expected: int) -> None:
    clock = partial(next, itertools.chain([0], itertools.count(0, 60 * round_minutes)))
    assert list(budget.rounds_within(4, 20, clock)) == list(range(expected))


def test_a_full_disk_is_refused_with_the_folders_of_earlier_runs(tmp_path: Path) -> None:
    (tmp_path / "medlock-hosts-killed").mkdir()
    budget.check_free_space(tmp_path, 1)
    with pytest.raises(SystemExit, match=r"needs \d+ GiB.*medlock-hosts-killed"):
        budget.check_free_space(tmp_path, 1 << 62)


def test_memory_is_limited_and_the_history_outlasts_the_folder() -> None:
    assert [mount[4].partition("=")[0] for mount in budget.tmpfs_mounts()] == ["size"] * 2
    assert budget.history_path(Path("/tmp/medlock-hosts-1")).is_relative_to(ROOT / ".campaign")


def test_a_host_keeps_only_its_latest_snapshot(tmp_path: Path) -> None:
    host = Host(tmp_path, NODES[0], own_clock=False)
    host.directory.mkdir()
    command = [sys.executable, "-c", "import sys; sys.stdin.read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, process_group=0) as host.node:
        for name in ("first", "second"):
            (host.directory / name).touch()
            host.take_snapshot()
            (host.directory / name).unlink()
    assert [path.name for path in tmp_path.glob("*.snapshot*/*")] == ["second"]
