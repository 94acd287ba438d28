"""Finds the runbooks, and sets up shells for the console blocks of the documentation."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from testnet.state import load_testnet
from testnet.transcript import Command, Shell, console_blocks
from tests.support import zygote

ROOT = Path(__file__).parents[2]
NOT_IN_A_CLONE = (".*", "__pycache__", "*.egg-info", "build", "dist", "node_modules", "vendor")


def runbook(title: str) -> list[list[Command]]:
    """Returns the console blocks, indented or not, of a runbook."""
    text = (ROOT / "docs" / "runbooks.md").read_text("utf-8").split(f"\n## {title}\n")[1]
    return console_blocks(re.sub(r"(?m)^    ", "", re.split(r"\n##+ ", text)[0]))


@contextmanager
def document_shell(
    blocks: list[list[Command]], folder: Path, program: Path | None = None
) -> Iterator[Shell]:
    """Yields a shell in the empty `folder`, set up like a checkout.

    The first of `blocks` runs before and the last one after, and the test network is always
    stopped. `program` is the `medlock` executable, by default the zygote's.
    """
    (folder / "configs").symlink_to(ROOT / "configs")
    shell = Shell(folder, f"{(program or zygote.program()).parent}:{os.environ['PATH']}")
    try:
        shell.check(blocks[0])
        shell.testnet = load_testnet(folder / ".medlock" / "testnet")
        yield shell
        shell.check(blocks[-1])
    finally:
        shell.run("medlock testnet down")
