"""The soak's measurements notice growth, and do not mistake a slower machine for it."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.network.hosts.usage import points, usage

LEAKING_CHILD = """
import os
input("started\\n")
if os.fork():
    os.wait()
else:
    leaked = b"x" * 30_000_000, [os.dup(0) for _ in range(50)]
    input("leaked\\n")
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_counts_what_a_child_process_leaks(tmp_path: Path) -> None:
    command, pipe = [sys.executable, "-c", LEAKING_CHILD], subprocess.PIPE
    samples = []
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as server:
        assert server.stdout is not None
        for _ in server.stdout:
            samples.append(usage(server.pid, tmp_path))
            print(file=server.stdin, flush=True)
    before, after = samples
    assert after["files"] - before["files"] >= 50
    assert after["memory_mb"] - before["memory_mb"] >= 29


def sample(minute: int, reads: int, cpu_s: int, verification_us: int) -> Any:
    return {
        "minute": minute,
        "operations": {"reads": reads},
        "verification_us": verification_us,
        "servers": {"node": {"cpu_s": cpu_s, "memory_mb": 1, "files": 1, "disk_bytes": {}}},
    }


def test_cost_depends_on_neither_the_rate_nor_the_speed_of_the_machine() -> None:
    first, usual = sample(0, 0, 5, 50), sample(1, 100, 6, 50)
    slow_machine, stalled = sample(2, 300, 10, 100), sample(3, 300, 11, 50)
    costly = sample(4, 400, 13, 50)
    found = points([first, usual, slow_machine, stalled, costly])
    costs = {minute: value for plot, _, minute, value in found if plot == "cost"}
    assert costs == {1: 200, 2: 200, 4: 400}
