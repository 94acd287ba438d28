"""Reads and writes `testnet.json`, which stores a test network's state between commands."""

import json
import os
import shlex
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from chain.types import PrincipalKind
from client.files import write_atomically
from client.wallets.wallet import Wallet, load_wallet, new_wallet, save_wallet
from node.operator.config import split_address
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, NoTestnet, UnknownNode
from node.operator.keys import RANDOM_PASSPHRASE
from testnet.ports import HOST

STATE_FILE: Final = "testnet.json"
WALLETS: Final = "wallets"
PASSPHRASE: Final = "passphrase"  # noqa: S105 - a file's name
DEFAULT_DIRECTORY: Final = Path(".medlock/testnet")


@dataclass(frozen=True, slots=True)
class TestnetNode:
    """A node of a test network. `pid` is the last process started, which may have exited, or
    None while the network is down. A replica has a name such as `hospital-a/1`."""

    __test__ = False

    name: str
    org: str
    role: str
    api: str
    p2p: str
    mllp: str | None = None
    """The address for HL7 v2 messages, which only hospitals have."""
    pid: int | None = None

    @property
    def api_url(self) -> str:
        return self.api

    @property
    def fhir_url(self) -> str:
        return f"{self.api}/fhir/R4"

    @property
    def epcis_url(self) -> str:
        return f"{self.api}/epcis"

    @property
    def mllp_address(self) -> tuple[str, int]:
        """The host and port for HL7 v2 messages. Raises `InvalidArgument` if there are none."""
        if self.mllp is None:
            raise InvalidArgument(
                f"{self.name} does not receive HL7 v2 messages",
                fix="use a hospital's node whose gateway.patient_systems is not empty",
            )
        return split_address(self.mllp)


@dataclass(frozen=True, slots=True)
class Testnet:
    """A test network stored in `path`. `organizations` includes members that have no node.

    `launcher` is a shell-style command prefix for starting nodes; `{node}` is replaced by the name.
    """

    __test__ = False

    path: Path
    chain_id: str
    genesis_hash: str
    seed: int | None
    latency_ms: int
    organizations: tuple[str, ...]
    nodes: tuple[TestnetNode, ...]
    launcher: str = ""
    port_conflict: str | None = None
    """Why the network did not get the default ports, if it asked for them."""
    listen: str | None = None
    """The address on which the APIs and MLLP ports listen, if it is not the default."""

    @property
    def dir_option(self) -> str:
        """The option that points a command to this network, quoted for a shell."""
        return f"--dir {shlex.quote(str(self.path))}"

    @property
    def ports(self) -> list[int]:
        """The loopback ports that the nodes listen on."""
        addresses = [address for node in self.nodes for address in (node.api, node.p2p, node.mllp)]
        return [
            int(address.rpartition(":")[2])
            for address in addresses
            if address and f"{HOST}:" in address
        ]

    @property
    def validators(self) -> tuple[TestnetNode, ...]:
        """The members' own nodes, without their replicas."""
        return tuple(node for node in self.nodes if node.name == node.org)

    @property
    def wallets(self) -> Path:
        """The directory of the demo wallets and their passphrase."""
        return self.path / WALLETS

    @property
    def no_samples_path(self) -> Path:
        """The file that exists if the network is not meant to have the sample data."""
        return self.path / "no-samples"

    @property
    def genesis(self) -> Path:
        return self.path / "genesis.json"

    def directory(self, name: str) -> Directory:
        return Directory(self.path / self.node(name).name.replace("/", "."))

    def node(self, name: str) -> TestnetNode:
        """Returns the node called `name`. Raises `UnknownNode` if there is none."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise UnknownNode(
            f"unknown node {name!r}; the nodes are {names}", fix="use one of these names"
        )

    def launcher_of(self, name: str) -> list[str]:
        """Returns the command prefix for starting node `name`."""
        return [word.replace("{node}", name) for word in shlex.split(self.launcher)]

    def wallet(self, name: str) -> Path | None:
        """Returns the path of the demo wallet `name`, or None if it does not exist."""
        path = self.wallets / f"{name}.wallet"
        return path if path.is_file() else None

    def load_wallet(self, name: str) -> Wallet:
        """Unlocks the demo wallet `name`. Raises `InvalidArgument` if it does not exist."""
        if (path := self.wallet(name)) is None:
            names = sorted(wallet_file.stem for wallet_file in self.wallets.glob("*.wallet"))
            staff = ", ".join(name for name in names if not name.startswith("patient-"))
            raise InvalidArgument(
                f"no demo wallet named {name!r}", fix=f"use patient-ID or one of {staff}"
            )
        return load_wallet(path, self._passphrase())

    def new_wallet(self, name: str, kind: PrincipalKind, member: str | None) -> Wallet:
        """Creates the demo wallet `name`, without enrolling its principal."""
        wallet, path = new_wallet(kind, member, os.urandom), self.wallets / f"{name}.wallet"
        save_wallet(path, wallet, self._passphrase(), os.urandom, RANDOM_PASSPHRASE)
        return wallet

    def _passphrase(self) -> bytes:
        return (self.wallets / PASSPHRASE).read_bytes().strip()


def is_testnet(path: Path) -> bool:
    return (path / STATE_FILE).is_file()


def load_testnet(path: Path) -> Testnet:
    """Loads the network in `path`. Raises `NoTestnet` if it is missing or damaged."""
    if not is_testnet(path):
        raise NoTestnet(f"no test network in {path}")
    try:
        document = json.loads((path / STATE_FILE).read_bytes())
        nodes = tuple(TestnetNode(**fields) for fields in document.pop("nodes"))
        organizations = tuple(document.pop("organizations"))
        return Testnet(path=path, organizations=organizations, nodes=nodes, **document)
    except (ValueError, TypeError, KeyError) as error:
        raise NoTestnet(f"{path / STATE_FILE} is damaged ({type(error).__name__})") from None


def save_testnet(testnet: Testnet) -> None:
    document = asdict(testnet)
    del document["path"]
    text = json.dumps(document, indent=2)
    write_atomically(testnet.path / STATE_FILE, f"{text}\n".encode(), 0o644)
