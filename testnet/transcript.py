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
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from testnet.network import await_agreement
from testnet.state import Testnet

TIMEOUT_S: Final = 120
_BLOCK: Final = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_MARKUP: Final = re.compile(r"^#+ [\d. ]*|\[([^]]+)\]\([^)]+\)")
"""Matches the start of a heading, or a link and its text."""
_PART: Final = re.compile(r"(…|<[A-Z]+>| +)")


@dataclass(frozen=True)
class Command:
    """A documented command and its expected lines of output."""

    command: str
    output: tuple[str, ...]


class UnexpectedOutputError(Exception):
    """A command `printed` something other than its documented output."""

    def __init__(self, command: Command, printed: str) -> None:
        expected = "\n".join(command.output)
        super().__init__(
            f"$ {command.command}\nprinted:\n{printed}\nand should have printed:\n{expected}"
        )
        self.printed = printed


def console_blocks(text: str) -> list[list[Command]]:
    """Returns the commands of each console block."""
    return [block for _, block in introduced_blocks(text)]


def introduced_blocks(text: str) -> Iterator[tuple[str, list[Command]]]:
    """Yields each console block with the paragraph or heading before it, as plain text."""
    for match in _BLOCK.finditer(text):
        paragraph = text[: match.start()].rstrip().rpartition("\n\n")[2]
        yield _MARKUP.sub(r"\1", paragraph), _commands(match[1].splitlines())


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

    def check(self, block: list[Command]) -> str:
        """Runs each command, and returns what they printed. Raises `UnexpectedOutputError` if a
        command times out or its output differs from the documented output."""
        return "".join(map(self._check, block))

    def _check(self, command: Command) -> str:
        if self.testnet is not None:
            asyncio.run(await_agreement(self.testnet, 0, lambda _: None, TIMEOUT_S))
        try:
            printed = self.run(command.command)
        except subprocess.TimeoutExpired:
            raise UnexpectedOutputError(command, f"timed out after {self.timeout_s} s\n") from None
        match = output_pattern(command.output).fullmatch(printed)
        if match is None:
            raise UnexpectedOutputError(command, printed)
        self.variables |= match.groupdict()
        return printed

    def run(self, command: str) -> str:
        """Runs `command` and returns its combined stdout and stderr."""
        ours = {name: text for name, text in os.environ.items() if not name.startswith("MEDLOCK_")}
        done = subprocess.run(  # noqa: S603 - commands from our own documentation
            ["bash", "-c", command],  # noqa: S607 - its location varies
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
