"""The time and disk space that a campaign on hosts may use, and where it keeps its evidence."""

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.network.harness import NODES
from tests.network.transcript import ROOT

FOLDER_PREFIX = "medlock-hosts-"
SPARE_MINUTES = 20
"""The time for founding the consortium, and for the checks at the end."""
NODE_BYTES_MAX = 1 << 30
"""Each node's `storage.quota_bytes`. A soak of 45 minutes uses up to a quarter of it."""
FREE_BYTES_MIN = (2 * len(NODES) + 2) * NODE_BYTES_MAX
"""Room for each node and its snapshot, and for the environments, the logs and PostgreSQL."""
TMPFS_SIZES = {"/run/netns": "1m", "/dev/shm": "256m"}
"""The folders in which named namespaces and libfaketime would leave files."""


def time_limit_s(minutes: int) -> int:
    """Returns the limit of a whole run with `minutes` of load. Repairs may take as long again."""
    return 60 * (2 * minutes + SPARE_MINUTES)


def run_within(command: Sequence[str], limit_s: float) -> str | None:
    """Runs `command`, and kills it after `limit_s`. Returns why it failed, or None if it passed."""
    try:
        done = subprocess.run(command, timeout=limit_s, check=False)
    except subprocess.TimeoutExpired:
        return f"The campaign was stopped at its limit of {limit_s / 60:g} minutes."
    return None if done.returncode == 0 else "The campaign failed."


def rounds_within(
    count: int, minutes: int, clock: Callable[[], float] = time.monotonic
) -> Iterator[int]:
    """Yields the numbers of up to `count` rounds. None begins after `minutes`, repairs included."""
    end_s = clock() + 60 * minutes
    for number in range(count):
        if clock() >= end_s:
            return
        yield number


def check_free_space(parent: Path, needed_bytes: int = FREE_BYTES_MIN) -> None:
    """Exits unless there is room for a campaign's folder in `parent`."""
    free_bytes = shutil.disk_usage(parent).free
    if free_bytes >= needed_bytes:
        return
    problem = f"The campaign needs {needed_bytes >> 30} GiB, but {parent} has {free_bytes >> 30}."
    if earlier := sorted(parent.glob(f"{FOLDER_PREFIX}*")):
        problem += f" Earlier runs have left these folders: {', '.join(map(str, earlier))}"
    sys.exit(problem)


def tmpfs_mounts() -> Iterator[list[str]]:
    """Yields the commands that give the campaign its own temporary folders in memory."""
    for path, size in TMPFS_SIZES.items():
        yield ["mount", "--types", "tmpfs", "--options", f"size={size}", "tmpfs", path]


def history_path(folder: Path) -> Path:
    """Returns the log of the run in `folder`, which a restart of the machine may delete."""
    return ROOT / ".campaign" / folder.name / "history.log"
