"""After new rules are activated, the previous release refuses a node's directory."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from ledger.schema.consortium import ACTIVATION
from ledger.schema.identity import PARAMETERS
from node.assembly import begin_chain
from node.operator.directory import Directory
from storage import keyspace
from storage.integrity import create_store
from storage.leveldb import LevelKeyValues
from tests.cli.terminal import Terminal
from tests.support.file_hashes import file_hashes
from tests.support.installation import init_text
from tests.support.waiting import TIMEOUT_S

ACTIVE = [4, "0.2.0", 0, 7]
RELEASE = "needs Medlock 0.2.0 or later from height 7"
RULES = "needs version 4 of the rules"


@pytest.fixture
def node(medlock: Terminal, tmp_path: Path) -> Directory:
    made = Directory(tmp_path / "node")
    for command in (
        f"init --org hospital-a --role hospital {init_text(made.path)}",
        f"genesis create {made.card_path} --chain-id rollback -o {made.genesis_path}",
    ):
        outcome = medlock.run(*command.split())
        assert outcome.code == 0, outcome.err
    with closing(create_store(made.data_path)) as store:
        begin_chain(store, made.genesis())
    return made


def activate(node: Directory, activation: list[Any] | None) -> None:
    """Stores what the next release would, including a parameter that this one cannot decode."""
    parameters = {"rules_version": 4, "bulletins_max": 5}
    with closing(LevelKeyValues.open(node.data_path)) as pairs:
        pairs.write_batch(
            (keyspace.STATE + key, b"\1" + msgpack.encode(entry))
            for key, entry in ((PARAMETERS.key(), parameters), (ACTIVATION.key(), activation))
            if entry is not None
        )


@pytest.mark.slow
def test_the_node_does_not_start(node: Directory) -> None:
    activate(node, ACTIVE)
    before = file_hashes(node.path)
    command = [sys.executable, "-m", "medlock", "run", "--dir", str(node.path)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert f"error[E037] this chain {RELEASE}" in ended.stderr
    assert "fix: upgrade Medlock" in ended.stderr
    assert file_hashes(node.path) == before


@pytest.mark.parametrize(
    ("activation", "needs"),
    [
        pytest.param(ACTIVE, RELEASE, id="active"),
        pytest.param([*ACTIVE, "new"], RULES, id="new field"),
        pytest.param([5, "0.3.0", 0, None], RULES, id="next scheduled"),
        pytest.param(None, RULES, id="next canceled"),
    ],
)
def test_a_command_does_not_open_the_store(
    medlock: Terminal, node: Directory, activation: list[Any] | None, needs: str
) -> None:
    activate(node, activation)
    before = file_hashes(node.path)
    assert needs in medlock.run("node", "rotate-key", "--dir", node.path, "--json").error["cause"]
    assert file_hashes(node.path) == before


def test_the_files_of_a_killed_check_are_removed(medlock: Terminal, node: Directory) -> None:
    (left := node.path / "medlock-versions-killed").mkdir()
    (left / "CURRENT").touch()
    assert medlock.run("node", "rotate-key", "--dir", node.path).code == 0
    assert not list(node.path.glob("medlock-*"))
