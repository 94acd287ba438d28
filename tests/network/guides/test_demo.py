"""Plays the tutorials with `medlock testnet demo`, on real nodes with the sample data."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from testnet.transcript import Shell, console_blocks
from tests.network.harness import Testnet, medlock
from tests.network.transcript import ROOT
from tests.support import zygote
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.network


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    path = f"{zygote.program().parent}:{os.environ['PATH']}"
    yield Shell(tmp_path, path, timeout_s=5 * TIMEOUT_S)
    medlock("testnet", "down", "--dir", tmp_path / "net")


@pytest.mark.long
def test_each_demo_plays_its_tutorial_and_can_be_repeated(shell: Shell) -> None:
    assert "Try it as a patient" in shell.run("medlock testnet up --detach --dir net")
    for name, page in (("patient", "tutorial.md"), ("supply", "supply.md")):
        printed = shell.run(f"medlock testnet demo {name} --dir net")
        assert printed.endswith(" steps: passed\n"), printed
        again = json.loads(shell.run(f"medlock testnet demo {name} --dir net --json"))
        assert again["verdict"] == "passed", again["steps"][-1]
        documented = [
            each.command.split()[:2]
            for block in console_blocks((ROOT / "docs" / page).read_text("utf-8"))
            for each in block
            if not each.command.startswith("medlock testnet")
        ]
        played = [(each["step"], each["command"].split()[:2]) for each in again["steps"]]
        assert played == list(enumerate(documented, 1))
        assert all(each["description"] and each["as_expected"] for each in again["steps"])
    staff = (shell.folder / "net" / "hospital-b" / "staff.toml").read_text("utf-8")
    assert "Dr Noor Aziz" in staff, "the demo must keep the sample data"


def test_failing_demo_reports_the_step_and_exits_with_1(shell: Shell) -> None:
    """The tutorial reads through the wholesaler's node, which this network does not have."""
    shell.run("medlock testnet up -n 1 --no-samples --detach --dir net")
    printed = shell.run("medlock testnet demo --dir net; echo exit $?")
    assert printed.count("FAILED:") == 1
    assert "--node wholesaler\n    FAILED: error[" in printed
    assert printed.endswith(" steps: failed\nexit 1\n")


def test_demo_says_how_to_start_a_stopped_network(shell: Shell) -> None:
    Testnet(shell.folder / "net").make()
    assert "start it with medlock testnet up" in shell.run("medlock testnet demo --dir net")
