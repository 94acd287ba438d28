"""Finds the runbooks, and sets up shells for the console blocks of the documentation."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from node.operator.directory import Directory
from testnet.state import DEFAULT_DIRECTORY, load_testnet
from testnet.transcript import Command, Shell, console_blocks
from tests.network.harness import Testnet
from tests.network.tls import secure, trust
from tests.support import zygote

ROOT = Path(__file__).parents[2]
NOT_IN_A_CLONE = (".*", "__pycache__", "*.egg-info", "build", "dist", "node_modules", "vendor")
RUNBOOK_PAGES = (
    "monitoring.md",
    "backups.md",
    "reference/runbooks.md",
    "reference/disasters.md",
    "reference/lost-quorum.md",
    "reference/upgrade-from-rc1.md",
)


def runbook(title: str) -> list[list[Command]]:
    """Returns the console blocks, indented or not, of a runbook."""
    pages = "\n".join((ROOT / "docs" / page).read_text("utf-8") for page in RUNBOOK_PAGES)
    _, text = pages.split(f"\n## {title}\n")
    return console_blocks(re.sub(r"(?m)^    ", "", re.split(r"\n##+ ", text)[0]))


@dataclass
class RunbookShell(Shell):
    """An operator's shell, in which every node below `folder` uses TLS as in production.

    A new node gets its certificate before the next command. A node that runs without one fails the
    test.
    """

    path: str = field(default_factory=lambda: f"{zygote.program().parent}:{os.environ['PATH']}")

    def __post_init__(self) -> None:
        self.variables |= trust()

    def nodes(self) -> list[Directory]:
        """Returns the node directories, whether or not their nodes run."""
        files = (each for depth in (1, 2, 3) for each in self.folder.glob("*/" * depth + "keys"))
        return [node for each in files if (node := Directory(each.parent)).has_node()]

    def run(self, command: str) -> str:
        for node in self.nodes():
            if process := node.running():
                assert not process.api.startswith("http:"), f"{node.path} runs without TLS"
            elif node.load_config({}, {}).config.api_tls_certificate is None:
                secure(node.path)
        return super().run(command)


@contextmanager
def document_shell(
    blocks: list[list[Command]], folder: Path, program: Path | None = None, *, tls: bool = True
) -> Iterator[Shell]:
    """Yields a shell in the empty `folder`, set up like a checkout.

    The first of `blocks` runs before and the last one after, and the test network is always
    stopped. `program` is the `medlock` executable, by default the zygote's. Turn `tls` off only
    for a tutorial, which nobody follows in production.
    """
    (folder / "configs").symlink_to(ROOT / "configs")
    network = Testnet(folder / DEFAULT_DIRECTORY)
    if tls:
        network.make()
        network.secure()
    kind = RunbookShell if tls else Shell
    shell = kind(folder, f"{(program or zygote.program()).parent}:{os.environ['PATH']}")
    try:
        shell.check(blocks[0])
        shell.testnet = load_testnet(network.path)
        yield shell
        shell.check(blocks[-1])
    finally:
        shell.run("medlock testnet down")
