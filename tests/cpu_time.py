"""What a function costs, whatever the tests before it have left in the process."""

import time
import timeit
from collections.abc import Callable


def cpu_s(action: Callable[[], object], runs: int = 1) -> float:
    """Processor seconds of this thread for `action`, the least of `runs`: a busy machine only adds.

    `timeit` switches the garbage collector off. One full collection in a process that has run
    thousands of tests can take longer than anything that is measured.
    """
    return min(timeit.repeat(action, timer=time.thread_time, repeat=runs, number=1))
