"""A node's directory: its layout, permissions, and the lock that admits one process at a time.

Must not know the content of the files, except for the public ones (genesis.json, card.json,
address).
"""

import contextlib
import fcntl
import json
import os
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from chain.card import Card, check_card
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from client.files import write_atomically
from client.genesis_file import MemberList, load_card, load_genesis, load_members
from client.wallets.wallet import Wallet
from node.operator.config import Loaded, NodeConfig, load
from node.operator.errors import (
    AlreadyExists,
    DirectoryInUse,
    FileUnusable,
    InvalidGenesis,
    InvalidMemberCard,
    MalformedFile,
    OperatorError,
)
from node.operator.keys import (
    NODE_KEYS,
    PASSPHRASE,
    NodeKeys,
    find_passphrase,
    load_node_keys,
    load_service_wallet,
)

LOCK_TRIES_MAX: Final = 10
LOCK_PAUSE_S: Final = 0.02
"""A process that only checks whether a node runs holds the lock for a moment."""


@dataclass(frozen=True, slots=True)
class Running:
    """The process that uses the directory; `api` is the base URL of its HTTP API."""

    pid: int
    api: str


class Directory:
    """The layout. Only `create` and `complete` create anything."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.config_path = path / "node.toml"
        self.genesis_path = path / "genesis.json"
        self.card_path = path / "card.json"
        self.address_path = path / "address"
        self.members_path = path / "members.json"
        self.keys_path = path / "keys"
        self.votes_path = path / "votes"
        self.data_path = path / "data"
        self.attachments_path = path / "attachments"
        self.log_path = path / "log"
        self.reload_path = self.log_path / "reload.json"
        self.reserve_path = path / "reserve"
        self.clients_path = path / "clients"
        self.lock_path = path / "lock"

    def create(self) -> None:
        """Creates the directory and those in it that `init` fills. Refuses one that is not
        empty."""
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            if any(self.path.iterdir()):
                raise AlreadyExists(f"{self.path} already holds something")
            for below in (self.keys_path, self.attachments_path, self.log_path):
                below.mkdir(mode=0o700)
        except OSError as error:
            raise unusable(self.path, error) from None

    def has_node(self) -> bool:
        """False for the directory of a member without a node."""
        return (self.keys_path / NODE_KEYS).exists()

    def holds_member(self, org: str) -> bool:
        """True where `init --no-node` made this directory for `org`, and no node was added."""
        if not self.card_path.exists() or self.has_node():
            return False
        return self.card().id == org

    def complete(self) -> None:
        """Creates what a member's directory lacks for running a node."""
        try:
            for below in (self.keys_path, self.attachments_path, self.log_path):
                below.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise unusable(self.path, error) from None

    def load_config(self, flags: Mapping[str, object], environ: Mapping[str, str]) -> Loaded:
        """The configuration (see `node.operator.config.load`)."""
        return load(self.path, flags, environ)

    def genesis(self) -> Genesis:
        """The genesis of this directory's network; raises E006 if the file cannot be used."""
        return read_genesis(self.genesis_path)

    def load_keys(self, config: NodeConfig) -> NodeKeys:
        """The node's consensus and transport keys."""
        return load_node_keys(self.keys_path, self.passphrase(config))

    def load_wallet(self, config: NodeConfig) -> Wallet:
        """The wallet of the organization's service."""
        return load_service_wallet(self.keys_path, self.passphrase(config))

    def card(self) -> Card:
        """The card with which this member joined."""
        return read_card(self.card_path)

    def members(self) -> MemberList | None:
        """What `medlock node find-peers` has saved, if it was run; raises E018."""
        if not self.members_path.exists():
            return None
        try:
            return load_members(self.members_path)
        except InvalidMessage as refusal:
            cause = f"{self.members_path}: {sentence(refusal)}"
            raise MalformedFile(cause, fix="run medlock node find-peers again") from None

    def address(self) -> str | None:
        """The address for peers that `init` was given; it counts until the node is announced."""
        if not self.address_path.exists():
            return None
        return self.address_path.read_text("utf-8", errors="replace").strip()

    def save_address(self, address: str) -> None:
        """See `address`."""
        write_atomically(self.address_path, f"{address}\n".encode(), 0o644)

    @contextlib.contextmanager
    def lock(self, api: str) -> Iterator[None]:
        """Locks the directory for this process; raises E014, which names the process that uses
        it."""
        try:
            descriptor = os.open(self.lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise unusable(self.lock_path, error) from None
        try:
            self._acquire(descriptor)
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, json.dumps({"pid": os.getpid(), "api": api}).encode(), 0)
            yield
            os.ftruncate(descriptor, 0)
        finally:
            os.close(descriptor)

    def running(self) -> Running | None:
        """The process that uses the directory now, if any."""
        try:
            descriptor = os.open(self.lock_path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise unusable(self.lock_path, error) from None
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return _holder(descriptor)
        finally:
            os.close(descriptor)
        return None

    def has_passphrase(self, config: NodeConfig) -> bool:
        """False where the file of the passphrase is not there, such as an unmounted secret."""
        return (config.keys_passphrase_file or self.keys_path / PASSPHRASE).exists()

    def passphrase(self, config: NodeConfig) -> bytes:
        """The passphrase of the keys."""
        return find_passphrase(self.keys_path, config.keys_passphrase_file)

    def _acquire(self, descriptor: int) -> None:
        for _ in range(LOCK_TRIES_MAX):
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                time.sleep(LOCK_PAUSE_S)
            else:
                return
        holder = _holder(descriptor)
        who = f"process {holder.pid}" if holder else "another process"
        raise DirectoryInUse(
            f"data directory is in use by {who}",
            fix=f"medlock stop --dir {self.path}, or choose another --dir",
        )


def _holder(descriptor: int) -> Running | None:
    """What the other process wrote; None if it has not written it yet."""
    try:
        held = json.loads(os.pread(descriptor, 4_096, 0))
        return Running(int(held["pid"]), str(held["api"]))
    except (ValueError, KeyError, TypeError):
        return None


def read_genesis(path: Path) -> Genesis:
    """The checked genesis in `path`; E006 says what is wrong with it."""
    try:
        genesis = load_genesis(path)
        _ = genesis.validators
    except InvalidMessage as refusal:
        raise InvalidGenesis(f"{path}: {sentence(refusal)}") from None
    except OSError as error:
        raise InvalidGenesis(f"{path}: {error.strerror}") from None
    return genesis


def read_card(path: Path) -> Card:
    """The checked member card in `path`; E013 says what is wrong with it."""
    try:
        card = load_card(path)
        check_card(card, "card")
    except InvalidMessage as refusal:
        raise InvalidMemberCard(f"{path}: {sentence(refusal)}") from None
    except OSError as error:
        raise InvalidMemberCard(f"{path}: {error.strerror}") from None
    return card


def unusable(path: Path, error: OSError) -> OperatorError:
    """E016 with the operating system's message."""
    return FileUnusable(f"{path}: {error.strerror or type(error).__name__}")


def sentence(refusal: InvalidMessage) -> str:
    """Code, field and cause of an error in one line."""
    where = f" at {refusal.field}" if refusal.field else ""
    return f"{refusal.code}{where}" + (f" ({refusal.cause})" if refusal.cause else "")
