"""A member admitted after genesis can add a node and replace it after a loss, as a founder can."""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from testnet.ports import free_ports
from tests.cli.terminal import Terminal, forget_settings
from tests.network.tls import secure
from tests.support.installation import init_text
from tests.support.zygote import Fork

pytestmark = [pytest.mark.network, pytest.mark.long]


@dataclass
class Machine:
    """Runs commands in this process and nodes in their own processes."""

    terminal: Terminal
    nodes: dict[str, Fork] = field(default_factory=dict)

    def ok(self, command: str) -> Any:
        outcome = self.terminal.run(*command.split(), "--json")
        assert outcome.code == 0, outcome.err
        return outcome.document

    def init_node(self, options: str) -> tuple[str, str]:
        """Initializes a node, and returns its API URL and its peer address."""
        api, p2p = (f"127.0.0.1:{port}" for port in free_ports(2))
        made = self.ok(f"init {options} --api-listen {api} --p2p-listen {p2p}")
        return secure(Path(made["dir"])), p2p

    def start(self, name: str) -> None:
        self.nodes[name] = Fork(("run", "--dir", Path(name).resolve(), "--log-target", "file"))

    def kill(self, name: str) -> None:
        self.nodes.pop(name).kill()


@pytest.fixture
def machine(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Iterator[Machine]:
    monkeypatch.chdir(tmp_path)
    forget_settings(monkeypatch)
    monkeypatch.setenv("MEDLOCK_STORAGE_RESERVE_BYTES", "0")
    made = Machine(Terminal(capsys))
    yield made
    for name in list(made.nodes):
        made.kill(name)


def test_a_later_member_adds_a_node_and_replaces_it_after_a_loss(machine: Machine) -> None:
    api, _ = machine.init_node(f"--org a --role hospital {init_text('a')}")
    machine.ok(f"init --org b --role regulator {init_text('b')} --no-node")
    machine.ok("genesis create a/card.json b/card.json -o a/genesis.json")
    machine.start("a")
    machine.ok("status --dir a --wait")
    joining = "--org lab --genesis a/genesis.json"
    machine.ok(f"init {joining} --role clinic --no-node {init_text('lab')}")
    proposal = machine.ok("consortium organization admit lab/card.json --dir a")["proposal"]
    for founder in "ab":
        machine.ok(f"consortium proposal vote {proposal} for --dir {founder} --api {api}")
    assert len(machine.ok(f"principal list --dir lab --api {api}")["staff"]) == 2

    _, address = machine.init_node(f"{joining} --dir lab")
    machine.start("lab")
    alone = machine.terminal.run("node", "announce", "--dir", "lab", "--json")
    assert "pass --api with the URL" in alone.error["fix"]
    announced = machine.ok(f"node announce --dir lab --api {api}")
    assert announced["addresses"] == [address]
    assert machine.ok("status --dir lab --wait")["phase"] == "observing"

    machine.kill("lab")
    shutil.copytree("lab", "backup", ignore=shutil.ignore_patterns("node.keys", "votes", "data"))
    shutil.rmtree("lab")
    _, address = machine.init_node(f"{joining} --admitted --dir lab --new-passphrase-file new")
    machine.start("lab")
    wallet = "--as backup/keys/administrator.wallet"
    assert machine.ok(f"node announce --dir lab --api {api} {wallet}")["addresses"] == [address]
    assert machine.ok("status --dir lab --wait")["ready"]
    assert machine.ok(f"status --dir lab {wallet}")["phase"] == "observing"
