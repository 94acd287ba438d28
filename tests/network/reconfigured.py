"""A node of a test network with other settings, as its operator would give them."""

import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from node.operator.directory import Directory
from node.operator.tomlfile import node_toml
from tests.network.harness import Testnet, medlock, run
from tests.support.waiting import until

AT: Final = "hospital-b"


@contextmanager
def reconfigured(network: Testnet, table: str = "", lines: str = "") -> Iterator[Directory]:
    """`AT` with more `lines` in a table of its node.toml; as it was when the block ends."""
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


def write(directory: Directory, table: str, lines: str) -> None:
    """Puts `lines` into a table of node.toml, in place of what it says of the same keys."""
    tables = tomllib.loads(directory.config_path.read_text())
    tables.setdefault(table, {}).update(tomllib.loads(lines))
    flat = {
        f"{name}.{key}" if isinstance(value, dict) else name: each
        for name, value in tables.items()
        for key, each in (value.items() if isinstance(value, dict) else ((name, value),))
    }
    directory.config_path.write_text(node_toml(flat))


def restart(directory: Directory) -> None:
    if directory.running() is not None:
        medlock("stop", "--dir", directory.path)
    before = starts(directory)
    # By a process that ends: the node is the network's to stop, and no child of the tests.
    program = "import sys, testnet.processes as p; p.spawn(p.Directory(p.Path(sys.argv[1])))"
    assert run([sys.executable, "-c", program, str(directory.path)]).exit_code == 0
    until(lambda: starts(directory) > before)


def starts(directory: Directory) -> int:
    return log(directory).count("node is up")


def log(directory: Directory) -> str:
    return (directory.log_path / "node.log").read_text()
