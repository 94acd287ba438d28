"""Ties a test network to the process that owns it, so that no node outlives a test run.

The owner holds the only writing end of a named pipe in the network's directory, which the system
closes however the owner exits. Each node has a watcher that waits for this (see `processes.spawn`).
A fork of the owner closes its copy, because it may outlive the owner.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from node.operator.errors import DirectoryInUse
from testnet.network import take_down
from testnet.processes import OWNER_PIPE, kill
from testnet.state import Testnet, is_testnet, load_testnet


@contextmanager
def temporary_directory() -> Iterator[Path]:
    """Yields an empty directory, which is deleted afterward even if this process is killed."""
    path = Path(tempfile.mkdtemp(prefix="medlock-"))
    with _deleted_if_killed(path):
        try:
            yield path
        finally:
            if path.exists():
                shutil.rmtree(path)


@contextmanager
def owned(testnet: Testnet) -> Iterator[None]:
    """Kills the nodes of `testnet` when the block ends or this process dies, whichever process
    started them during the block. Raises `DirectoryInUse` if the network already has an owner."""
    pipe = testnet.path / OWNER_PIPE
    try:
        os.mkfifo(pipe, 0o600)
    except FileExistsError:
        raise DirectoryInUse(
            f"another test run is using the network in {testnet.path}",
            fix=f"choose another directory or, if that run has ended, delete {pipe}",
        ) from None
    with _deleted_if_killed(pipe), pipe.open("r+b", buffering=0) as held:
        os.register_at_fork(after_in_child=held.close)
        try:
            yield
        finally:
            if is_testnet(testnet.path):
                pipe.unlink()
                latest = load_testnet(testnet.path)  # It may have got replicas.
                for node in latest.nodes:
                    kill(latest.directory(node.name))
                take_down(latest)


@contextmanager
def _deleted_if_killed(path: Path) -> Iterator[None]:
    # The delay lets the nodes die first, so that they create no more files.
    with subprocess.Popen(  # noqa: S603 - a fixed script
        ["/bin/sh", "-c", 'read -r line; sleep 1; rm -rf "$1"', "medlock-watcher", path.absolute()],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={"PATH": os.defpath},
        start_new_session=True,
    ) as watcher:
        assert watcher.stdin is not None, "the watcher reads from a pipe"
        os.register_at_fork(after_in_child=watcher.stdin.close)
        try:
            yield
        finally:
            watcher.kill()
