"""Measures the processor time of a function, unaffected by earlier tests in the same process."""

import time
import timeit
from collections.abc import Callable


def cpu_s(action: Callable[[], object], runs: int = 1) -> float:
    """The processor seconds that this thread spends on `action`: the minimum of `runs` runs.

    `timeit` switches the garbage collector off. One full collection in a process that has run
    thousands of tests can take longer than anything that is measured.
    """
    return min(timeit.repeat(action, timer=time.thread_time, repeat=runs, number=1))
