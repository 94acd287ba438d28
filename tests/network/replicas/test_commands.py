"""An operator adds, installs, updates and removes a replica through the command line."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from client.files import write_atomically
from node.operator.config import read_settings
from node.operator.directory import Directory
from node.operator.tomlfile import node_toml
from testnet import processes
from testnet.ports import free_ports
from tests.network.harness import NODES, CommandResult, Testnet, medlock, running
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.long]
A = NODES[0]


@dataclass
class Operator:
    network: Testnet
    folder: Path
    ports: list[int]

    @property
    def own(self) -> Path:
        return self.network.path / A

    @property
    def replica(self) -> Path:
        return self.folder / "replica"

    def with_file(self, *words: object, at: Path, exit_code: int = 0) -> CommandResult:
        options = ("--dir", at, "--passphrase-file", self.folder / "passphrase")
        return medlock(*words, *options, exit_code=exit_code)

    def add_and_install(self, name: str) -> None:
        file, address = self.folder / name, f"127.0.0.1:{self.ports[0]}"
        self.with_file("replica", "add", 1, file, "--address", address, at=self.own)
        self.with_file("replica", "install", file, at=self.replica)
        self.configure({"api.listen": f"127.0.0.1:{self.ports[1]}"}, without="hl7v2.listen")

    def configure(self, changes: dict, without: str = "") -> None:
        path = self.replica / "node.toml"
        settings = read_settings(path) | changes
        settings.pop(without, None)
        path.write_text(node_toml(settings))

    @contextmanager
    def running(self) -> Iterator[None]:
        with processes.spawn(Directory(self.replica)) as process:
            try:
                medlock("status", "--wait", "--timeout", 120, "--dir", self.replica)
                yield
            finally:
                process.kill()

    def states(self) -> list[str]:
        listed = medlock("replica", "list", "--json", "--dir", self.own).document
        return [replica["state"] for replica in listed["replicas"]]

    def metrics(self) -> bytes:
        local = self.network.local
        headers = {"Authorization": f"Bearer {local.token(A)}"}
        with urlopen(Request(f"{local.node(A).api_url}/metrics", headers=headers)) as response:
            return response.read()

    def codes(self, path: Path) -> set[str]:
        found = medlock("doctor", "--json", "--dir", path, exit_code=1).document["findings"]
        return {finding["code"] for finding in found} - {"config.development"}


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    write_atomically(tmp_path / "passphrase", b"a passphrase for replicas")
    with running(tmp_path / "testnet") as network:
        yield Operator(network, tmp_path, free_ports(2))


def test_the_life_of_a_replica(operator: Operator) -> None:
    own = ("--dir", operator.own)
    (operator.own / "keys" / "node.keys").copy(operator.own / "keys" / "node.keys.old")
    operator.add_and_install("first")
    keys = {path.name for path in (operator.replica / "keys").iterdir()}
    assert keys == {"gateway.key", "node.keys", "passphrase", "service.wallet"}
    until(lambda: operator.codes(operator.own) == {"replica.down"})
    with operator.running():
        until(lambda: operator.states() == ["ready", "ready"])
        assert operator.codes(operator.own) == operator.codes(operator.replica) == set()
        until(lambda: b'medlock_replica_ready{replica="1"} 1.0' in operator.metrics())
        assert b"gateway.restored" not in medlock("inbox", "list", "--dir", operator.replica).out
        assert (
            "replica.running"
            in medlock("replica", "remove", 1, "--destroyed", *own, exit_code=1).err
        )
        medlock("principal", "rotate-key", "--gateway", *own)
        until(lambda: operator.states() == ["ready", "replica.keys_outdated"])
        assert "replica.keys_outdated" in operator.codes(operator.replica)
    operator.add_and_install("second")
    with operator.running():
        until(lambda: operator.states() == ["ready", "ready"])
        medlock("node", "rotate-certificate", *own)
        medlock("node", "announce", *own)
        until(lambda: "replica.keys_outdated" in operator.codes(operator.replica))
    operator.network.local.restart(A)
    operator.add_and_install("third")
    with operator.running():
        until(lambda: operator.states() == ["ready", "ready"])

    operator.network.local.kill(A)
    assert "has replicas" in medlock("gateway", "rotate-key", *own, exit_code=2).err
    operator.network.local.restart(A)
    assert "--destroyed" in medlock("replica", "remove", 1, *own, exit_code=2).err
    medlock("replica", "remove", 1, "--destroyed", *own)
    assert operator.states() == ["ready"]


def test_a_replica_and_the_members_own_node_are_not_mixed_up(operator: Operator) -> None:
    operator.add_and_install("file")
    file, backup, new = (operator.folder / name for name in ("file", "backup", "new"))
    operator.with_file("backup", "create", backup, at=operator.own)
    for words, at, cause in [
        (("replica", "install", backup), new, "is the backup of a member's own node"),
        (("replica", "install", file), operator.own, "has another node"),
        (("backup", "restore", file), new, "is the file of a replica"),
        (("backup", "create", new), operator.replica, "this is replica 1"),
        (("replica", "add", 2, new, "--address", "a:1"), operator.replica, "this is replica 1"),
    ]:
        assert cause in operator.with_file(*words, at=at, exit_code=2).err
    assert not new.exists()
    for command in ("node rotate-key", "node rotate-certificate", "gateway rotate-key"):
        refused = medlock(*command.split(), "--dir", operator.replica, exit_code=2)
        assert "this is replica 1" in refused.err
    with (operator.replica / "node.toml").open("a") as settings:
        settings.write('[hl7v2.senders.radiology]\napplication = "RADIOLOGY"\n')
        settings.write('numbers = { HOSP = "urn:example:hospital-a:mrn" }\n')
    assert "radiology" in Directory(operator.replica).load_config({}, {}).config.hl7v2_senders
    assert operator.codes(operator.replica) == set()
    operator.network.local.kill(A)
    (operator.own / "gateway").copy_into(operator.replica)
    assert "config.invalid_setting" in operator.codes(operator.replica)
    operator.configure({"replica.number": 0})
    assert "has no consensus key" in medlock("run", "--dir", operator.replica, exit_code=3).err
