"""Nodes of the saved 0.1.0rc1 network switch to version 2 only after the agreed block."""

import json
import os
import pty
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import Header
from client.errors import ApiError
from consensus.messages import PreparedCertificate
from consensus.votes import VOTE_RECORD, Accepted, VoteRecord
from node.assembly import begin_chain
from node.maintenance.versions import retired_tip
from node.operator.directory import Directory
from storage.integrity import create_store
from storage.votes import VoteStore
from testnet import processes
from tests.network.harness import NODES, Testnet, medlock
from tests.network.transcript import RunbookShell, runbook
from tests.support import zygote
from tests.support.file_hashes import file_hashes
from tests.support.waiting import TIMEOUT_S, async_until, until
from tests.upgrade.saved_network import CHAIN_EXPORT, load_answers, unpack

pytestmark = [pytest.mark.network, pytest.mark.slow, pytest.mark.gate]
ANSWERS = load_answers()
HEIGHT: int = ANSWERS["height"]
HASH: str = ANSWERS["block_hash"]
NEXT_BLOCK = b"n" * 32
REFUSED = 3
"""The exit code of a node that may not switch."""


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Testnet]:
    """The saved network, stopped."""
    saved = unpack(tmp_path / "testnet")
    yield saved
    saved.down()


@pytest.fixture
def node(network: Testnet) -> Directory:
    return Directory(network.path / "wholesaler")


def set_switch_after(node: Directory, block_hash: str) -> None:
    node.config_path.write_text(f'switch_after = "{block_hash}"\n{node.config_path.read_text()}')


def error_of(*arguments: object, exit_code: int = REFUSED) -> Any:
    output = medlock(*arguments, "--json", exit_code=exit_code)
    return json.loads(output.err.splitlines()[-1])["error"]


def refusal_of(node: Directory) -> Any:
    """Starts the node, which must refuse to run and change none of its data."""
    paths = (node.data_path, node.votes_path, node.attachments_path, node.path / "gateway")
    before = [file_hashes(path) for path in paths]
    error = error_of("run", "--dir", node.path)
    assert [file_hashes(path) for path in paths] == before
    return error


def save_vote(node: Directory, record: VoteRecord) -> None:
    """Stores `record` as the old release does."""
    with closing(VoteStore(node.votes_path)) as votes:
        votes.load()
        votes.save(VOTE_RECORD.encode(record), {})


def last_header(node: Directory) -> Header:
    header = retired_tip(node)
    assert header is not None
    return header


def rewind_to_genesis(node: Directory) -> None:
    """Turns the node into one that the old release stopped long ago."""
    for path in (node.data_path, node.votes_path, node.attachments_path, node.path / "gateway"):
        shutil.rmtree(path)
    with closing(create_store(node.data_path)) as store:
        begin_chain(store, node.genesis())
    VoteStore(node.votes_path).create()


def start_without(network: Testnet, absent: Directory) -> None:
    names = [name for name in NODES if name != absent.path.name]
    for name in names:
        set_switch_after(Directory(network.path / name), HASH)
    network.local.restart(*names)


def test_the_refusal_names_the_last_block(node: Directory) -> None:
    unset = refusal_of(node)
    assert unset["code"] == "software.switch_refused"
    assert f"block {HEIGHT}" in unset["cause"]
    assert f'switch_after = "{HASH}"' in unset["fix"]
    set_switch_after(node, "ab" * 32)
    other = refusal_of(node)
    assert HASH in other["cause"]
    for error in (unset, other):
        assert "run Medlock 0.1.0rc1" in error["fix"]
        assert "medlock chain import" in error["fix"]


def test_an_old_vote_above_the_last_block_is_refused(network: Testnet, node: Directory) -> None:
    set_switch_after(node, HASH)
    recovery = replace(last_header(node), height=HEIGHT + 1)
    for record in (
        VoteRecord(HEIGHT + 1, 0, accepted=Accepted(0, NEXT_BLOCK)),
        VoteRecord(HEIGHT + 1, 1, prepared=PreparedCertificate(0, NEXT_BLOCK, ())),
        VoteRecord(HEIGHT, 0, sealed=recovery),
        VoteRecord(HEIGHT + 2, 0),
    ):
        save_vote(node, record)
        assert "has voted" in refusal_of(node)["cause"], record
    before = file_hashes(network.path / "hospital-a")
    error = error_of("testnet", "up", "--upgrade", "--dir", network.path)
    assert "wholesaler has voted" in error["cause"]
    assert file_hashes(network.path / "hospital-a") == before


def test_a_node_without_blocks_must_import(node: Directory) -> None:
    set_switch_after(node, HASH)
    shutil.rmtree(node.data_path)
    error = error_of("run", "--dir", node.path)
    assert error["code"] == "software.too_new"
    assert "medlock chain import" in error["fix"]
    assert not node.data_path.exists()
    assert (
        "switch_after" in medlock("chain", "import", CHAIN_EXPORT, "--dir", node.path).out.decode()
    )
    assert last_header(node).hash.hex() == HASH


def test_testnet_up_without_a_terminal_names_the_flag(network: Testnet, node: Directory) -> None:
    before = file_hashes(node.path)
    error = error_of("testnet", "up", "--dir", network.path)
    assert "--upgrade" in error["fix"]
    assert file_hashes(node.path) == before


def answer_testnet_up(network: Testnet, answer: bytes) -> subprocess.CompletedProcess[str]:
    keyboard, terminal = pty.openpty()
    command = [zygote.program(), "testnet", "up", "--detach", "--no-samples", "--dir", network.path]
    try:
        os.write(keyboard, answer)
        return subprocess.run(
            command,
            stdin=terminal,
            capture_output=True,
            text=True,
            env=processes.environment(os.environ),
            timeout=2 * TIMEOUT_S,
            check=False,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)


async def test_testnet_up_asks_once_and_brings_along_a_node_that_is_behind(
    network: Testnet, node: Directory
) -> None:
    rewind_to_genesis(node)
    declined = answer_testnet_up(network, b"\n")
    assert declined.returncode == REFUSED
    assert "switch_after" not in node.config_path.read_text()
    agreed = answer_testnet_up(network, b"y\n")
    assert agreed.returncode == 0, agreed.stderr
    assert agreed.stderr.count("Upgrade it?") == 1
    await network.wait_for_agreement(await network.commit("wholesaler"))
    network.down()
    network.up()
    await network.wait_for_agreement(await network.commit("wholesaler"))
    network.down()
    assert retired_tip(node) is None
    inspected = medlock("inspect", "--deep", "--dir", node.path, "--json").document
    assert inspected["chain"]["height"] > HEIGHT


async def test_nodes_restart_after_voting_for_the_first_new_block(network: Testnet) -> None:
    """Two of four nodes can vote for a block, but cannot commit it."""
    directories = {name: Directory(network.path / name) for name in NODES}
    for directory in directories.values():
        set_switch_after(directory, HASH)
    # The last nodes to stop have asked for another view, which binds them to no block.
    save_vote(directories["wholesaler"], VoteRecord(HEIGHT + 1, 0))
    primary = last_header(directories["hospital-a"]).proposer
    pair = (primary, next(name for name in NODES if name != primary))
    network.local.restart(*pair)
    with pytest.raises(ApiError):
        await network.commit(primary, deadline_s=1)
    until((directories[primary].votes_path / "switch").exists, "a vote")
    network.local.kill(*pair)
    assert last_header(directories[primary]).height == HEIGHT
    network.up()
    await network.wait_for_agreement(await network.commit(primary))


async def test_survivors_recover_a_quorum_that_was_lost_at_the_switch(
    network: Testnet, tmp_path: Path
) -> None:
    survivors = [Directory(network.path / name) for name in ("hospital-a", "hospital-b")]
    for survivor in survivors:
        set_switch_after(survivor, HASH)
    network.local.restart("hospital-a", "hospital-b")

    async def hears_the_other_survivor() -> bool:
        seen = await network.why_stalled("hospital-a")
        heights = {voter["member"]: voter["height"] for voter in seen["validators"]}
        return bool(heights["hospital-b"] == HEIGHT)

    await async_until(hears_the_other_survivor)
    statement = tmp_path / "statement.json"
    gone = ("--gone", "manufacturer", "--gone", "wholesaler")
    medlock("quorum", "sign", statement, *gone, "--dir", survivors[0].path, "--yes")
    medlock("quorum", "sign", statement, "--dir", survivors[1].path, "--yes")
    for survivor in survivors:
        medlock("quorum", "install", statement, "--dir", survivor.path, "--yes")
    network.local.restart("hospital-a", "hospital-b")
    assert await network.commit("hospital-a") > HEIGHT + 1


async def test_a_node_that_names_an_earlier_block_stops_and_then_imports(
    network: Testnet, node: Directory, tmp_path: Path
) -> None:
    rewind_to_genesis(node)
    set_switch_after(node, last_header(node).hash.hex())
    start_without(network, node)
    height = await network.commit("hospital-a")
    error = error_of("run", "--dir", node.path)
    assert error["code"] == "software.switch_refused"
    assert "medlock chain import" in error["fix"]
    assert last_header(node).height == 0

    export = tmp_path / "chain.bin"
    network.run("chain", "export", "-o", export)
    verified = network.run("chain", "verify", export).out.decode()
    assert verified.startswith("VALID")
    assert "checked by their certificates" in verified
    shutil.rmtree(node.data_path)
    medlock("chain", "import", export, "--dir", node.path)
    network.up()
    await network.wait_for_agreement(await network.commit("wholesaler"))
    assert (await network.get("wholesaler"))["height"] > height


async def test_the_runbook_prints_the_documented_output(
    network: Testnet, node: Directory, tmp_path: Path
) -> None:
    network.secure()
    start_without(network, node)
    shell = RunbookShell(tmp_path)
    shell.variables |= {"DIR": str(node.path), "LAST_BLOCK": HASH}
    for block in runbook("Upgrade from 0.1.0rc1"):
        shell.check(block)
    assert (tmp_path / "stock-after.csv").read_text().count("\n") > 1
    await network.wait_for_agreement(await network.commit("wholesaler"))


def test_verify_finds_a_changed_block_or_state(node: Directory, tmp_path: Path) -> None:
    raw = CHAIN_EXPORT.read_bytes()
    block = raw.index(b"hospital-b", 4_096)
    state = raw.rindex(b"hospital-b")
    for position, cause in ((block, "block "), (state, "state")):
        changed = tmp_path / "changed.bin"
        changed.write_bytes(raw[:position] + b"hospital-c" + raw[position + 10 :])
        error = error_of("chain", "verify", changed, "--dir", node.path, exit_code=7)
        assert cause in error["cause"]
