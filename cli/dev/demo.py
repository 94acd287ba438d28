"""`medlock testnet demo`: plays the console blocks of a tutorial on a running test network.

A tutorial starts with an empty ledger. To work on any ledger, each run gives the tutorial's people
and goods new identifiers, and accepts other positions in the chain and additional output lines.
"""

import asyncio
import datetime as dt
import os
import re
import secrets
import shutil
import sys
import sysconfig
import tempfile
import textwrap
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

import click

from cli.connection import testnet_directory
from cli.output import json_option, print_document, print_line, wants_json
from node.operator.errors import Exit, NodeNotRunning
from supply.epcis.keys import check_digit
from testnet.goods.names import PREFIX
from testnet.network import node_statuses
from testnet.state import DEFAULT_DIRECTORY, Testnet, load_testnet
from testnet.transcript import Command, Shell, UnexpectedOutputError, introduced_blocks

_ROOT: Final = Path(__file__).resolve().parents[2]
_TUTORIALS: Final = {"patient": "tutorial.md", "supply": "supply.md"}
_TODAY: Final = dt.datetime.now(dt.UTC).date()
_POSITION: Final = re.compile(r"(height|├) +\d+")
"""Matches a block height, or the number of an event in a trace."""


@dataclass(frozen=True, slots=True)
class Step:
    """A command that has run. `description` is the paragraph that introduces its console block,
    and `outcome` is what it printed."""

    description: str
    command: str
    outcome: str
    as_expected: bool


@click.command()
@click.argument("name", type=click.Choice(tuple(_TUTORIALS)), default="patient")
@testnet_directory
@json_option
def demo(name: str, path: Path) -> None:
    """Play a tutorial on the running network.

    `patient` shows a patient's records and consents, and needs at least four nodes. `supply`
    follows medicines from the manufacturer to a patient. Exits with code 1 if a step fails.
    """
    network, run = load_testnet(path), secrets.randbits(32)
    tutorial = _renamed((_ROOT / "docs" / _TUTORIALS[name]).read_text("utf-8"), run)
    tutorial = tutorial.replace("4 of 4", f"{len(network.validators)} of {len(network.validators)}")
    steps: list[Step] = []
    with tempfile.TemporaryDirectory(prefix="medlock-demo-") as folder:
        for step in _play(tutorial, _shell(Path(folder), network, run)):
            if not wants_json():
                if not steps or steps[-1].description != step.description:
                    print_line(f"\n{step.description}\n")
                mark = "" if step.as_expected else "FAILED: "
                print_line(textwrap.indent(f"$ {step.command}\n{mark}{step.outcome}", "    "))
            steps.append(step)
    verdict = "passed" if steps[-1].as_expected else "failed"
    numbered = [{"step": number, **asdict(step)} for number, step in enumerate(steps, 1)]
    print_document({"steps": numbered, "verdict": verdict}, f"\n{len(steps)} steps: {verdict}")
    if verdict == "failed":
        sys.exit(Exit.CHECK_FAILED)


def _play(tutorial: str, shell: Shell) -> Iterator[Step]:
    """Runs the commands of `tutorial` until one fails, except those that manage the network."""
    for description, block in introduced_blocks(tutorial):
        for step in block:
            if step.command.startswith("medlock testnet "):
                continue
            try:
                printed = shell.check([_on_any_ledger(step)])
            except UnexpectedOutputError as error:
                outcome = f"{error.printed}The tutorial expects:\n" + "\n".join(step.output)
                yield Step(description, step.command, outcome, as_expected=False)
                return
            yield Step(description, step.command, printed.rstrip(), as_expected=True)


def _on_any_ledger(command: Command) -> Command:
    output = ["…"]
    for line in command.output:
        if line != "…":
            output += [_POSITION.sub(r"\1…", line), "…"]
    return replace(command, output=tuple(output))


def _shell(folder: Path, network: Testnet, run: int) -> Shell:
    """Returns a shell in `folder`, with `network` and the sample files where a tutorial expects
    them. Raises `NodeNotRunning` if no node responds."""
    statuses = asyncio.run(node_statuses(network))
    responding = tuple(status.node for status in statuses if status.height is not None)
    if not responding:
        raise NodeNotRunning(
            f"the network in {network.path} is not running",
            fix="start it with medlock testnet up and the same --dir",
        )
    (folder / DEFAULT_DIRECTORY).parent.mkdir()
    (folder / DEFAULT_DIRECTORY).symlink_to(network.path.resolve())
    for sample in _ROOT.glob("configs/samples/*/*.json"):
        copy = folder / sample.relative_to(_ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(_renamed(sample.read_text("utf-8"), run), "utf-8")
    # The tutorial must run this installation, even if its virtual environment is not active.
    program = shutil.which(sys.argv[0])
    programs = str(Path(program).absolute().parent) if program else sysconfig.get_path("scripts")
    path = os.pathsep.join((programs, *os.get_exec_path(), os.defpath))
    return Shell(folder, path, testnet=replace(network, nodes=responding))


def _renamed(text: str, run: int) -> str:
    """Replaces the identifiers in a tutorial or a sample file with ones that depend on `run`, and
    moves supply chain events to the last three days."""

    def renumbered(key: re.Match[str]) -> str:
        # This leaves the company prefix intact, and avoids the numbers of the sample data.
        body = str(int(key[0][:-1]) + 1_000 + run % 80_000).zfill(len(key[0]) - 1)
        return body + check_digit(body)

    text = re.sub(rf"\b[03]{PREFIX}\d+", renumbered, text)  # GTINs and SSCCs
    text = re.sub(r"\b(doctor|auditor)-[ab]\b", rf"\g<0>-{run:08x}", text)  # wallets
    # Only recent events count toward daily use.
    text = re.sub(
        r"2026-11-(1[678])T", lambda day: f"{_TODAY - dt.timedelta(19 - int(day[1]))}T", text
    )
    text = text.replace("DEMO-", f"DEMO-{run:08x}-")  # record numbers
    text = text.replace("5b1c7d52", f"{run:08x}")  # resource IDs
    # With the same date of birth, the patient's brother would be a duplicate of the last run's.
    return text.replace("1968-02-27", str(dt.date(1940, 1, 1) + dt.timedelta(run % 20_000)))
