"""`medlock stop` and `medlock node reload` signal only a process that they know to be the node."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.operator.directory import Directory, Running
from tests.cli.terminal import Terminal

NODE = Directory(Path("node"))
API = "http://127.0.0.1:1"
OWN = Path("/proc/self/ns/pid").stat().st_ino
OTHER = OWN + 1
HOLD = """
import fcntl, sys
with open("node/lock", "w") as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    print("held", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def holder(medlock: Terminal) -> Iterator[subprocess.Popen[bytes]]:
    """A child process that has locked the directory, and exits when its input is closed."""
    NODE.path.mkdir()
    command = [sys.executable, "-c", HOLD]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        yield process


def record(pid: int, **more: int) -> None:
    """Writes the fields that 0.1.0rc2 writes, and `more`."""
    NODE.lock_path.write_text(json.dumps({"pid": pid, "api": API, "fingerprint": "", **more}))


@pytest.mark.parametrize("command", [("stop",), ("node", "reload")])
def test_a_number_from_another_namespace_is_not_signaled(
    medlock: Terminal, holder: subprocess.Popen[bytes], command: tuple[str, ...]
) -> None:
    record(holder.pid, pid_namespace=OTHER)
    outcome = medlock.run(*command, "--dir", NODE.path, "--json")
    holder.communicate()
    assert holder.returncode == 0
    assert (outcome.error["number"], "container" in outcome.error["fix"]) == ("E014", True)


@pytest.mark.parametrize("more", [{"pid_namespace": OWN}, {}], ids=["this release", "0.1.0rc2"])
def test_a_node_in_this_namespace_is_stopped(
    medlock: Terminal, holder: subprocess.Popen[bytes], more: dict[str, int]
) -> None:
    record(holder.pid, **more)
    assert medlock.run("stop", "--dir", NODE.path).code == 0
    assert holder.wait() == -signal.SIGTERM


@pytest.mark.parametrize(
    ("pid", "namespace", "expected"),
    [
        (1, OWN, True),
        (7, OWN, True),
        (7, None, True),
        (1, None, False),
        (1, OTHER, False),
        (7, OTHER, False),
        (0, OWN, False),
        (-1, OWN, False),
        (-7, None, False),
    ],
)
def test_which_numbers_name_the_node(pid: int, namespace: int | None, *, expected: bool) -> None:
    # No signal is sent here: if the check were broken, it would reach other processes.
    assert Running(pid, API, pid_namespace=namespace).is_known_here() == expected


def test_the_lock_file_keeps_the_fields_that_earlier_releases_read(tmp_path: Path) -> None:
    directory = Directory(tmp_path)
    with directory.lock(API):
        directory.record_certificate("ab")
        held = json.loads(directory.lock_path.read_bytes())
    assert held.pop("pid") > 0
    assert held == {"api": API, "fingerprint": "ab", "pid_namespace": OWN}
