"""A stop signal ends the process, whatever hangs."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from node.operator.errors import StopTimeout
from tests.support.waiting import TIMEOUT_S

PROGRAM = """
import asyncio, ctypes, logging, threading
from node.operator import signals

def hang():
    while True:
        ctypes.CDLL(None).pause()

async def main():
    stopped = asyncio.Event()
    signals.STOP_S = {stop_s}
    signals.handle(stopped.set, print)
    {before}
    print(flush=True)
    {after}

asyncio.run(main())
"""
BLOCK_LOG = "logging.basicConfig(); logging.root.handlers[0].acquire()"


@pytest.mark.parametrize(
    ("before", "after", "exit_code"),
    [
        ("", "await stopped.wait()", 0),
        ("", "await asyncio.Event().wait()", StopTimeout.kind.exit_code),
        ("", "hang()", StopTimeout.kind.exit_code),
        (
            "threading.Thread(target=hang).start()",
            "await stopped.wait()",
            StopTimeout.kind.exit_code,
        ),
        (BLOCK_LOG, "hang()", -signal.SIGALRM),
    ],
    ids=["nothing", "a task", "the event loop", "a thread", "the log"],
)
def test_process_ends_whatever_hangs(before: str, after: str, exit_code: int) -> None:
    program = PROGRAM.format(before=before, after=after, stop_s=0.1 if exit_code else TIMEOUT_S)
    with subprocess.Popen(
        [sys.executable, "-c", program],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            process.terminate()
            _, log = process.communicate(timeout=TIMEOUT_S)
        finally:
            process.kill()
    assert process.returncode == exit_code
    assert (b"did not stop within" in log) == (exit_code > 0)
