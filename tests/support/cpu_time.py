"""Measures CPU time, which depends much less on the machine's load than elapsed time does."""

import os
import time
import timeit
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

from nacl.signing import SigningKey


def cpu_s(action: Callable[[], object], runs: int = 1) -> float:
    """Returns the CPU seconds that this thread spends on `action`: the minimum of `runs` runs.

    `timeit` switches the garbage collector off. One full collection in a process that has run
    thousands of tests can take longer than anything that is measured.
    """
    return min(timeit.repeat(action, timer=time.thread_time, repeat=runs, number=1))


@cache
def verification_s() -> float:
    """Returns the CPU seconds of one Ed25519 verification: a unit that scales with the machine."""
    return measure_verification_s(100)


def measure_verification_s(count: int) -> float:
    """Returns the CPU seconds that one of `count` Ed25519 verifications takes right now."""
    key = SigningKey(bytes(32))
    signed = key.sign(b"")
    return cpu_s(lambda: [key.verify_key.verify(signed) for _ in range(count)], runs=3) / count


def process_cpu_s(pid: int) -> float:
    """Returns the CPU seconds used so far by a process and the children that it has waited for."""
    return _parent_and_cpu_s(pid)[1]


def own_cpu_s() -> float:
    """Returns the CPU seconds used so far by this process and the children that have ended."""
    return sum(os.times()[:4])


def total_cpu_s() -> float:
    """Returns the CPU seconds used so far by this process and all its descendants.

    Descendants that are still running are counted only on systems that have `/proc`.
    """
    children = defaultdict(list)
    with suppress(FileNotFoundError):
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208
            with suppress(OSError):  # The process has exited.
                parent, used_s = _parent_and_cpu_s(pid)
                children[parent].append((pid, used_s))
    total_s, pending = own_cpu_s(), [os.getpid()]
    while pending:
        for pid, used_s in children.pop(pending.pop(), ()):
            total_s += used_s
            pending.append(pid)
    return total_s


def _parent_and_cpu_s(pid: int) -> tuple[int, float]:
    """Reads `ppid`, and the sum of `utime`, `stime`, `cutime` and `cstime`; see proc(5)."""
    fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    return int(fields[1]), sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
