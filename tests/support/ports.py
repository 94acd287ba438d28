"""Hands out ports in turn to all test processes on this machine.

A port looks free until its node starts, and whenever the node is down. If each process chose at
random, one would now and then take the port of another's node.
"""

import fcntl
import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

COUNTER: Final = Path(tempfile.gettempdir(), f"medlock-test-ports-{os.getuid()}")


def take_turns(free_ports: Callable[..., list[int]]) -> None:
    """Makes `free_ports` of `testnet.plan` try the next port instead of a random one."""
    free_ports.__defaults__ = (_next_below,)


def _next_below(limit: int) -> int:
    with COUNTER.open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        number = (int(file.read() or 0) + 1) % limit
        file.truncate(0)
        file.write(str(number))
    return number
