"""Runs commands and nodes on the saved samples."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from testnet.processes import wait_until
from tests.cli.terminal import Terminal
from tests.compatibility.samples import request

PATIENT = "--dir node --as ./patient.wallet"


def ok(medlock: Terminal, command: str) -> str:
    outcome = medlock.run(*command.split())
    assert outcome.code == 0, outcome.err + outcome.out
    return outcome.out


@contextmanager
def running(medlock: Terminal, directory: str) -> Iterator[Callable[[str], Any]]:
    """Runs the node in `directory`, and yields a function that gets a path of its API."""
    # Without -P, the folder node/supply would hide the package of that name.
    command = [sys.executable, "-P", "-m", "medlock", "run", "--dir", directory]
    with subprocess.Popen(command) as node:
        try:
            log = Path(directory, "log/node.log")
            wait_until(
                lambda: node.poll() or (log.exists() and "node is up" in log.read_text()), 60
            )
            wait_until(lambda: not Path(directory, "recovering").exists(), 60)
            token = ok(
                medlock, f"wallet token --dir {directory} --as {directory}/keys/service.wallet"
            ).strip()
            yield lambda path: request(f"http://{os.environ['MEDLOCK_API_LISTEN']}{path}", token)
        finally:
            node.kill()


def agree_to_switch(medlock: Terminal, directory: str) -> None:
    """Sets `switch_after` to the node's last block. A later chain ignores the setting."""
    inspected = medlock.run("inspect", "--dir", directory, "--json").document
    config = Path(directory, "node.toml")
    config.write_text(f'switch_after = "{inspected["chain"]["block_hash"]}"\n{config.read_text()}')
