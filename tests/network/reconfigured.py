"""Changes the settings of one node of a test network, as its operator would."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from node.operator.directory import Directory
from testnet.processes import CONSOLE
from tests.network.harness import Testnet, medlock, run
from tests.support.settings import write
from tests.support.waiting import until
from tests.support.zygote import Fork

AT: Final = "hospital-b"


@contextmanager
def reconfigured(network: Testnet, table: str = "", lines: str = "") -> Iterator[Directory]:
    """Restarts `AT` with `lines` added to a table of node.toml, and restores the file afterward."""
    directory = Directory(network.path / AT)
    before = directory.config_path.read_text()
    if table:
        write(directory, table, lines)
    try:
        restart(directory)
        yield directory
    finally:
        directory.config_path.write_text(before)
        restart(directory)


def restart(directory: Directory, *, forked: bool = True) -> None:
    """Restarts a node, as a fork of the zygote or else in a new interpreter."""
    if directory.running() is not None:
        medlock("stop", "--dir", directory.path)
    before = starts(directory)
    if forked:
        with (directory.log_path / CONSOLE).open("w") as console:
            streams = (0, console.fileno(), console.fileno())
            Fork(("run", "--dir", directory.path), streams, new_session=True).detach()
    else:
        # Start it from a process that exits. As a child of the tests it would have to be reaped.
        program = "import sys, testnet.processes as p; p.spawn(p.Directory(p.Path(sys.argv[1])))"
        assert run([sys.executable, "-c", program, str(directory.path)]).exit_code == 0
    until(lambda: starts(directory) > before)


def starts(directory: Directory) -> int:
    return log(directory).count("node is up")


def log(directory: Directory) -> str:
    return (directory.log_path / "node.log").read_text()
