"""Saving checkpoints, and using them with the commands that start from genesis."""

import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from chain.document import to_document
from client.genesis_file import load_history, save_genesis, write_document
from node.assembly import begin_chain
from node.operator.directory import Directory
from storage.integrity import create_store
from tests.cli.member_commands import (
    MemberCommands,
    StaffedConsortium,
    save_wallets,
    serve_node,
    settings,
)
from tests.cli.terminal import Outcome, Terminal
from tests.node.chain_builder import GENESIS, History


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A genesis file, a checkpoint at height 3, and genuine and forged receipts and exports."""
    path = tmp_path_factory.mktemp("proofs")
    real, forged = History(path, ".a."), History(path, ".xxx")
    save_genesis(path / "genesis.json", GENESIS)
    write_document(path / "members.json", to_document(real.members_at(3)))
    for name, history in (("real", real), ("forged", forged)):
        (path / f"{name}.receipt").write_bytes(history.receipts[history.height])
        (path / f"{name}.chain").write_bytes(history.export().read())
    return path


@pytest.mark.guarantee("L2")
@pytest.mark.parametrize("group", ["receipt", "chain"])
def test_verifier_admits_what_it_cannot_know_and_uses_a_checkpoint(
    medlock: Terminal, files: Path, group: str
) -> None:
    def verify(name: str, *options: object) -> Any:
        return medlock.run(group, "verify", files / f"{name}.{group}", *options)

    genesis = ("--genesis", files / "genesis.json")
    unaware = verify("forged", *genesis).out
    assert "Signed by hospital-a, hospital-b" in unaware
    assert "cannot know whether these validators were replaced" in unaware
    for options in ((*genesis, "--checkpoint", files / "members.json"), ("--dir", files)):
        failure = verify("forged", *options, "--json")
        assert failure.code == 7
        assert "contradicts the checkpoint at height 3" in failure.error["cause"]
        assert verify("real", *options, "--json").document["confirmed"] is True


@pytest.mark.guarantee("G8", "L3")
@pytest.mark.parametrize("group", ["receipt", "chain"])
def test_history_proof_tells_an_old_block_from_a_forgery_of_its_validators(
    medlock: Terminal, tmp_path: Path, group: str
) -> None:
    real, old, forged = (History(tmp_path, script) for script in ("....a.", "..", ".t"))
    save_genesis(tmp_path / "genesis.json", GENESIS)
    write_document(tmp_path / "members.json", to_document(real.members_at(6)))

    def verify(chain: History, proof: Any = None) -> Outcome:
        file, saved = tmp_path / "file", tmp_path / "history.json"
        file.write_bytes(chain.receipts[2] if group == "receipt" else chain.export().read())
        options = ()
        if proof is not None:
            write_document(saved, to_document(proof))
            options = ("--history", saved)
        return medlock.run(group, "verify", file, "--dir", tmp_path, *options, "--json")

    prove = real.stores[0].history_proof
    found = verify(old, prove(2, 6)).document
    assert (found["confirmed"], found["assumption"]) == (True, None)
    for chain, proof, cause in (
        (forged, prove(2, 6), "contradicts the checkpoint"),
        (forged, replace(prove(2, 6), block_hash=forged.stores[0].header(2).hash), "does not lead"),
        (old, prove(3, 6), "is for block 3, not for block 2"),
        (old, prove(2, 5), "leads to block 5, not to block 6"),
        (old, GENESIS, "is not a history proof"),
    ):
        failure = verify(chain, proof)
        assert (failure.code, cause in failure.error["cause"]) == (7, True)
    for chain in (old, forged):
        unproven = verify(chain).document
        assert unproven["confirmed"] is False
        assert "medlock chain history 2" in unproven["assumption"]


@pytest.mark.parametrize(
    ("fields", "cut", "code"),
    [
        ({"genesis_hash": "0" * 64}, None, "checkpoint.other_network"),
        ({"lineage": []}, None, "checkpoint.broken_lineage"),
        ({"header": None}, None, "document.wrong_type"),
        ({}, -99, "document.malformed"),
        ({}, 0, "document.malformed"),
    ],
)
def test_unusable_checkpoint_is_rejected_with_its_reason(
    medlock: Terminal, files: Path, tmp_path: Path, fields: Any, cut: int | None, code: str
) -> None:
    document = json.loads((files / "members.json").read_text())
    document["checkpoint"] |= fields
    (tmp_path / "bad").write_text(json.dumps(document)[:cut])
    options = ("--dir", files, "--checkpoint", tmp_path / "bad", "--json")
    failure = medlock.run("receipt", "verify", files / "real.receipt", *options).error
    assert (failure["number"], code in failure["cause"]) == ("E038", True)
    assert "medlock chain checkpoint" in failure["fix"]


@dataclass
class Source(MemberCommands):
    """A serving node, and the directory `own` of another node that asks it for a checkpoint."""

    own: Directory

    def find_peers(self) -> Outcome:
        wallet = self.path / "wallets" / "hospital-a.wallet"
        return self.run("node", "find-peers", "--dir", self.own.path, "--as", wallet, "--json")

    def copy_first_block(self) -> None:
        """Gives `own` a store that has this node's first block."""
        genesis, theirs = self.command_node.genesis, self.command_node.store
        store = create_store(self.own.data_path)
        begin_chain(store, genesis)
        store.commit(theirs.block(1), theirs.certificate(1), (), {}, store.stage({}), None)
        store.close()


@pytest.fixture
def serving(
    staffed_consortium: StaffedConsortium,
    medlock: Terminal,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> Callable[[str], AbstractContextManager[Source]]:
    """Serves a new history of one network, with one block, each time that it is called."""
    own = Directory(tmp_path)
    save_genesis(own.genesis_path, staffed_consortium.genesis)
    (tmp_path / "node.toml").touch()

    @contextmanager
    def serve(name: str) -> Iterator[Source]:
        path = tmp_path / name
        path.mkdir()
        save_wallets(path, staffed_consortium)
        with serve_node(staffed_consortium, path) as (node, address), settings(path, address):
            monkeypatch.setenv("MEDLOCK_PASSPHRASE_FILE", str(path / "wallets" / "passphrase"))
            source = Source(medlock, path, node, own)
            node.commit()
            yield source

    return serve


def test_both_commands_save_the_same_verifiable_checkpoint(serving: Any) -> None:
    with serving("real") as real:
        real.copy_first_block()
        real.command_node.commit()
        made = real.ok(
            "chain", "checkpoint", "--as", "hospital-a", "-o", real.path / "checkpoint.json"
        )
        assert real.find_peers().document["block_hash"] == made["block_hash"]
        assert real.own.members().checkpoint.header == real.command_node.store.header(2)
        assert real.own.members_path.read_bytes() == (real.path / "checkpoint.json").read_bytes()


def test_history_proof_is_saved_only_if_it_leads_to_the_checkpoint(
    serving: Any, tmp_path: Path
) -> None:
    checkpoint, saved = tmp_path / "checkpoint.json", tmp_path / "history.json"
    options = ("--as", "hospital-a", "--checkpoint", checkpoint, "-o", saved, "--json")
    with serving("real") as real:
        real.command_node.commit()
        real.command_node.commit()
        real.ok("chain", "checkpoint", "--as", "hospital-a", "-o", checkpoint)
        real.command_node.commit()
        assert "does not precede" in real.run("chain", "history", 3, *options).error["cause"]
        assert real.run("chain", "history", 1, *options).code == 0
        expected = real.command_node.store.history_proof(1, 3)
    with serving("forged") as forged:
        for code in ("block.unknown", "history.wrong_path"):
            assert forged.run("chain", "history", 1, *options).error["code"] == code
            forged.command_node.commit()
    assert load_history(saved) == expected


def test_find_peers_rejects_a_history_that_contradicts_the_store(serving: Any) -> None:
    with serving("real") as real:
        real.copy_first_block()
    with serving("forged") as forged:
        failure = forged.find_peers().error
    assert (failure["number"], "block 1 contradicts" in failure["cause"]) == ("E038", True)
    assert forged.own.members() is None


def test_find_peers_keeps_a_checkpoint_that_the_new_one_does_not_continue(serving: Any) -> None:
    with serving("real") as real:
        real.command_node.commit()
        assert real.find_peers().code == 0
    before = real.own.members_path.read_bytes()
    with serving("forged") as forged:
        for _ in range(5):
            assert "checkpoint.contradicted" in forged.find_peers().error["cause"]
            forged.command_node.commit()
    assert real.own.members_path.read_bytes() == before
