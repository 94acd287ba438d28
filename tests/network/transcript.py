"""Runs the console blocks of a document, and compares their output with the documented output.

`…` matches any text within a line, or any number of lines if it is alone on its line. `<NAME>`
captures a word that later commands can use as `$NAME`. Consecutive spaces count as one, so that
columns need not be as wide as real ids.
"""

import asyncio
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from testnet.network import await_agreement
from testnet.state import Testnet, load_testnet
from tests.support import zygote
from tests.support.waiting import TIMEOUT_S

ROOT = Path(__file__).parents[2]
_BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_PART = re.compile(r"(…|<[A-Z]+>| +)")


@dataclass(frozen=True)
class Command:
    """A documented command and its expected lines of output."""

    command: str
    output: tuple[str, ...]


def console_blocks(text: str) -> list[list[Command]]:
    """Returns the commands of each console block."""
    return [list(_commands(match[1].splitlines())) for match in _BLOCK.finditer(text)]


def runbook(title: str) -> list[list[Command]]:
    """Returns the console blocks, indented or not, of a runbook."""
    text = (ROOT / "docs" / "runbooks.md").read_text("utf-8").split(f"\n## {title}\n")[1]
    return console_blocks(re.sub(r"(?m)^    ", "", re.split(r"\n##+ ", text)[0]))


def _commands(lines: list[str]) -> list[Command]:
    found: list[Command] = []
    for line in lines:
        if line.startswith("$ "):
            found.append(Command(line[2:], ()))
        else:
            assert found, f"output without a command: {line!r}"
            found[-1] = Command(found[-1].command, (*found[-1].output, line))
    return found


def output_pattern(output: tuple[str, ...]) -> re.Pattern[str]:
    """Returns a pattern that matches the whole output of a command."""
    return re.compile("".join(map(_line, output)), re.DOTALL)


def _line(line: str) -> str:
    if line.strip() == "…":
        return r"(?:[^\n]*\n)*?"
    return "".join(map(_part, _PART.split(line.rstrip()))) + r" *\n"


def _part(part: str) -> str:
    if part == "…":
        return r"[^\n]*?"
    if part.startswith("<") and part.endswith(">"):
        return rf"(?P<{part[1:-1]}>\S+)"
    return r" +" if part.isspace() else re.escape(part)


@dataclass
class Shell:
    """A shell that runs commands in `folder`."""

    folder: Path
    path: str
    variables: dict[str, str] = field(default_factory=dict)
    timeout_s: float = TIMEOUT_S
    testnet: Testnet | None = None
    """If set, each command first waits for these nodes to agree, as they do while a reader
    types."""

    def check(self, block: list[Command]) -> None:
        """Runs each command and asserts that it prints the documented output."""
        for each in block:
            if self.testnet is not None:
                asyncio.run(await_agreement(self.testnet, 0, lambda _: None, TIMEOUT_S))
            printed = self.run(each.command)
            match = output_pattern(each.output).fullmatch(printed)
            assert match is not None, (
                f"$ {each.command}\nprinted:\n{printed}\nand should have printed:\n"
                + "\n".join(each.output)
            )
            self.variables |= match.groupdict()

    def run(self, command: str) -> str:
        """Runs `command` and returns its combined stdout and stderr."""
        ours = {name: text for name, text in os.environ.items() if not name.startswith("MEDLOCK_")}
        done = subprocess.run(
            ["bash", "-c", command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=ours | self.variables | {"PATH": self.path},
            cwd=self.folder,
            check=False,
            timeout=self.timeout_s,
        )
        text = done.stdout.decode()
        return text if not text or text.endswith("\n") else text + "\n"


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
