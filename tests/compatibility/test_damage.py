"""Damage to a copy of the sample node, which has no peers, is reported with its file and with
advice that keeps the only copy."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from storage.leveldb import LevelKeyValues
from tests.cli.terminal import Outcome, Terminal
from tests.compatibility.commands import PATIENT, agree_to_switch, ok, running
from tests.compatibility.samples import VERSIONS, unpack
from tests.support.randomness import random_bytes


@pytest.fixture(autouse=True)
def ids(medlock: Terminal, request: pytest.FixtureRequest) -> Any:
    found = unpack(getattr(request, "param", VERSIONS[-1]), Path())
    agree_to_switch(medlock, "node")
    return found


def refusal_to_run() -> Any:
    command = [sys.executable, "-P", "-m", "medlock", "run", "--dir", "node", "--json"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    return Outcome(ended.returncode, ended.stdout, ended.stderr).error


def advised_commands(fix: str) -> list[str]:
    return re.findall(r"`(.*?)`", fix)


def hashes(folder: str) -> dict[str, int]:
    return {file.name: hash(file.read_bytes()) for file in Path(folder).iterdir()}


@pytest.mark.gate
@pytest.mark.parametrize("cut_bytes", [4_096, None])
@pytest.mark.parametrize(
    ("database", "part"), [("data", "chain"), ("attachments/index", "attachments")]
)
def test_truncated_table_is_named(
    medlock: Terminal, database: str, part: str, cut_bytes: int | None
) -> None:
    folder = Path("node", database)
    with closing(LevelKeyValues.open(folder)) as pairs:
        pairs.write_batch([(b"zz", random_bytes(8_192))])
    LevelKeyValues.open(folder).close()  # Opening moves the log into a table.
    table = max(folder.glob("*.ldb"))
    os.truncate(table, table.stat().st_size - cut_bytes if cut_bytes else 0)
    damaged = folder.parts[1]
    move = f"mv -T node/{damaged} node/{damaged}.damaged"

    inspected = medlock.run("inspect", "--deep", "--dir", "node")
    assert inspected.code == 7
    assert f"{part}: {table} is truncated" in inspected.out
    assert advised_commands(inspected.out) == [move]

    error = refusal_to_run()
    assert error["number"] == "E051"
    assert f"{table} is truncated" in error["cause"]
    assert advised_commands(error["fix"]) == [move]


# The state of 0.1.0rc2's sample fits into one bucket, which a running node keeps in memory.
@pytest.mark.gate
@pytest.mark.parametrize("ids", ["0.1.0rc1"], indirect=True)
def test_single_node_reports_a_truncated_tree_and_is_repaired(medlock: Terminal, ids: Any) -> None:
    # An import saves the tree to a file, which otherwise takes 32,768 changes.
    shutil.rmtree("node/data")
    ok(medlock, "chain import chain.bin --dir node")
    tree = max(Path("node/data").glob("tree-*"))
    with running(medlock, "node") as get:
        get("/readyz")
        os.truncate(tree, 0)
        with pytest.raises(AssertionError) as refused:
            get(f"/v1/state/{b'parameters'.hex()}?proof=1")
        problem = json.loads(refused.value.args[0])
        assert (problem["status"], problem["code"]) == (500, "store.damaged")
        assert f"in data/{tree.name};" in problem["detail"]
        status = medlock.run("status", "--dir", "node", "--json").document
        (reason,) = status["reasons"]
        assert reason["code"] == "store.damaged"
        assert reason["cause"].endswith(f"in data/{tree.name}")
    assert "a bug in Medlock" not in Path("node/log/node.log").read_text()

    error = refusal_to_run()
    assert error["number"] == "E051"
    assert f"{tree} is truncated" in error["cause"]
    move, rebuild = advised_commands(error["fix"])
    subprocess.run(move.split(), check=True)
    before = hashes("node/data.damaged")
    ok(medlock, rebuild.removeprefix("medlock "))
    assert hashes("node/data.damaged") == before
    ok(medlock, "inspect --deep --dir node")
    Path("node/log/node.log").unlink()
    with running(medlock, "node") as get:
        assert get(f"/v1/state/{b'parameters'.hex()}?proof=1")["proof"]
        assert "Asthma" in ok(medlock, f"record get {ids['record']} {PATIENT}")


def test_folder_with_a_wrong_state_is_not_imported(medlock: Terminal) -> None:
    Path("node/data").rename("copy")
    with closing(LevelKeyValues.open(Path("copy"))) as pairs:
        pairs.write_batch([(b"sitem/unknown", b"\1")])
    assert medlock.run("chain", "import", "copy", "--dir", "node", "--json").code == 7
    assert not Path("node/data").exists()
