"""A node's directory: its layout, its public files, and the lock that allows only one process."""

import contextlib
import fcntl
import json
import os
import signal
import time
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

from chain.card import Card, check_card
from chain.document import to_document
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import Checkpoint
from client.files import write_atomically
from client.genesis_file import (
    MemberList,
    load_card,
    load_draft,
    load_genesis,
    load_members,
    write_document,
)
from client.wallets.wallet import Wallet
from node.operator.config import Loaded, NodeConfig, load
from node.operator.errors import (
    AlreadyExists,
    DirectoryInUse,
    FileUnusable,
    InvalidCheckpoint,
    InvalidGenesis,
    InvalidMemberCard,
    InvalidSetting,
    KeysUnavailable,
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
from node.operator.passphrase_command import run_passphrase_command

STAFF_FILE: Final = "staff.toml"
APPS_FILE: Final = "apps.toml"
SALVAGE_FILE: Final = "local.salvage"
"""The file name prefix of old local logs whose lines must still be copied into the current log."""
LOCK_TRIES_MAX: Final = 10
LOCK_PAUSE_S: Final = 0.02
"""The pause between attempts to lock a node's directory. Locking is retried because a process that
checks for a running node holds the lock briefly."""


@dataclass(frozen=True, slots=True)
class Running:
    """The process that has locked a node directory. `api` is the base URL of its HTTP API, and
    `fingerprint` is the SHA-256 hash, in hex, of the TLS certificate that the API presents.
    `pid_namespace` is the namespace in which the process has the number `pid`, if that is known."""

    pid: int
    api: str
    fingerprint: str = field(default="", compare=False)
    pid_namespace: int | None = None

    def is_known_here(self) -> bool:
        """Returns whether `pid` names this process for the caller too. The lock of a node in a
        container is visible from outside, where its number belongs to another process."""
        if self.pid_namespace == _own_pid_namespace():
            return self.pid >= 1  # Lower numbers stand for groups of processes.
        # Releases up to 0.1.0rc2 record no namespace. In their image, the node is process 1.
        return self.pid_namespace is None and self.pid > 1

    def send_signal(self, number: signal.Signals) -> None:
        """Signals the process, unless it has exited. Raises `OperatorError` if it is out of
        reach."""
        if not self.is_known_here():
            raise DirectoryInUse(
                f"the lock file names process {self.pid}, which is not the node's number here",
                why="in another container or PID namespace, a signal would reach another process",
                fix="run this command in the node's container, or signal the container itself",
            )
        try:
            os.kill(self.pid, number)
        except ProcessLookupError:
            return
        except PermissionError:
            raise FileUnusable(f"process {self.pid} belongs to another user") from None


class Directory:
    """The paths in a node's directory. Only `create` and `complete` create subdirectories."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.config_path = path / "node.toml"
        self.genesis_path = path / "genesis.json"
        self.staff_path = path / STAFF_FILE
        self.apps_path = path / APPS_FILE
        self.demo_path = path / "demo.json"
        self.card_path = path / "card.json"
        self.address_path = path / "address"
        self.members_path = path / "members.json"
        self.keys_path = path / "keys"
        self.votes_path = path / "votes"
        self.data_path = path / "data"
        self.recovering_path = path / "recovering"
        self.attachments_path = path / "attachments"
        self.objects_path = path / "objects"
        self.supply_path = path / "supply"
        self.log_path = path / "log"
        self.reload_path = self.log_path / "reload.json"
        self.reserve_path = path / "reserve"
        self.clients_path = path / "clients"
        self.expiry_path = path / "assertion-expiry"
        self.last_backup_path = path / "last-backup.json"
        self.lock_path = path / "lock"
        self._printed: dict[tuple[str, ...], bytes] = {}

    def create(self) -> None:
        """Creates the node's directory tree. Raises `AlreadyExists` if it already has files."""
        self.check_empty()
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            for below in (self.keys_path, self.attachments_path, self.log_path):
                below.mkdir(mode=0o700)
        except OSError as error:
            raise file_error(self.path, error) from None

    def check_empty(self) -> None:
        """Raises `AlreadyExists` if the directory exists and has files."""
        try:
            if self.path.is_dir() and self.contents():
                raise AlreadyExists(f"{self.path} is not empty")
        except OSError as error:
            raise file_error(self.path, error) from None

    def contents(self) -> list[Path]:
        """Returns the paths in the directory, except for `lost+found`, which even a new disk
        has."""
        return [path for path in self.path.iterdir() if path.name != "lost+found"]

    def contains(self, path: Path) -> bool:
        """Returns whether `path`, after following all links, is in this directory."""
        return path.resolve().is_relative_to(self.path.resolve())

    def has_node(self) -> bool:
        """Returns whether the directory has node keys. Some members do not run a node."""
        return (self.keys_path / NODE_KEYS).exists()

    def is_member_without_node(self, org: str) -> bool:
        """Returns whether the directory has the member card of `org` but no node keys."""
        if not self.card_path.exists() or self.has_node():
            return False
        return self.card().id == org

    def complete(self) -> None:
        """Adds the subdirectories that a member's directory needs to run a node."""
        try:
            for below in (self.keys_path, self.attachments_path, self.log_path):
                below.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise file_error(self.path, error) from None

    def load_config(self, flags: Mapping[str, object], environ: Mapping[str, str]) -> Loaded:
        return load(self.path, flags, environ)

    def genesis(self) -> Genesis:
        """Returns the network's genesis. Raises `InvalidGenesis` if the file is unusable."""
        return read_genesis(self.genesis_path)

    def load_keys(self, config: NodeConfig) -> NodeKeys:
        """Decrypts the node's consensus and transport keys. Raises `OperatorError`, also if they do
        not suit the node's replica number."""
        keys = load_node_keys(self.keys_path, self.passphrase(config))
        if bool(keys.consensus) == bool(config.replica_number):
            has = "has a" if keys.consensus else "has no"
            raise InvalidSetting(
                f"replica.number is {config.replica_number}, but {NODE_KEYS} {has} consensus key",
                why="only a member's own node, which is number 0, has the key with which it votes",
                fix="restore the setting, and create replicas only with medlock replica install",
            )
        return keys

    def load_wallet(self, config: NodeConfig) -> Wallet:
        """Decrypts the organization's service wallet."""
        return load_service_wallet(self.keys_path, self.passphrase(config))

    def card(self) -> Card:
        """Returns the member card that this organization joined with."""
        return read_card(self.card_path)

    def members(self) -> MemberList | None:
        """Returns the saved member list or installed recovery statement, if any."""
        if not self.members_path.exists():
            return None
        return read_members(self.members_path, self.genesis())

    def save_members(self, members: MemberList) -> None:
        """Atomically replaces the saved member list. Raises `InvalidCheckpoint` unless the new
        checkpoint extends the saved one, and `FileUnusable` if the file cannot be replaced."""
        path = self.members_path
        try:
            if path.exists():
                check_extends(members.checkpoint, load_draft(path).checkpoint)
            write_document(path, to_document(members))
        except InvalidMessage as error:
            raise InvalidCheckpoint(f"{path}: {describe_invalid(error)}", origin=error) from None
        except OSError as error:
            raise file_error(path, error) from None

    def address(self) -> str | None:
        """Returns the address at which peers can reach this node, as given to `medlock init`, or
        None. It is used until the node announces an address on the chain."""
        if not self.address_path.exists():
            return None
        return self.address_path.read_text("utf-8", errors="replace").strip()

    def save_address(self, address: str) -> None:
        write_atomically(self.address_path, f"{address}\n".encode(), 0o644)

    def mark_recovering(self) -> None:
        """Durably notes that the chain may be older than one that this node has served. The node
        then serves no data until a quorum has confirmed that it is up to date."""
        try:
            write_atomically(self.recovering_path, b"")
        except OSError as error:
            raise file_error(self.recovering_path, error) from None

    @contextlib.contextmanager
    def lock(self, api: str) -> Iterator[None]:
        """Locks the directory for this process, and records `api`, the base URL of its HTTP API, in
        the lock file. Raises `DirectoryInUse` if another process has the lock."""
        try:
            descriptor = os.open(self.lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise file_error(self.lock_path, error) from None
        try:
            self._acquire(descriptor)
            os.ftruncate(descriptor, 0)
            holder = Running(os.getpid(), api, pid_namespace=_own_pid_namespace())
            os.pwrite(descriptor, json.dumps(asdict(holder)).encode(), 0)
            yield
            os.ftruncate(descriptor, 0)
        finally:
            os.close(descriptor)

    def record_certificate(self, fingerprint: str) -> None:
        """Adds the API certificate's fingerprint to the lock file, which this process must have
        locked. The certificate's own file cannot tell, since it may be renewed before a reload."""
        try:
            with self.lock_path.open("r+b") as file:
                holder = _holder(file.fileno())
                assert holder is not None, "the directory must be locked"
                file.write(json.dumps(asdict(replace(holder, fingerprint=fingerprint))).encode())
        except OSError as error:
            raise file_error(self.lock_path, error) from None

    def check_owner(self) -> None:
        """Raises `FileUnusable` if the directory or its keys belong to another user, whose node
        could not open the files that this process creates. Root can open them all."""
        for path in (self.path, self.keys_path):
            if path.exists() and (owner := path.stat().st_uid) not in {0, os.geteuid()}:
                user = f"'#{owner}'"
                with contextlib.suppress(KeyError):  # A container's user may have no name.
                    user = path.owner()
                raise FileUnusable(
                    f"{path} belongs to another user, {user}",
                    why="the node could not open the files that this command may write",
                    fix=f"run the command as that user: sudo -u {user} medlock ...",
                )

    def running(self) -> Running | None:
        """Returns the process that has locked the directory, if any."""
        try:
            descriptor = os.open(self.lock_path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise file_error(self.lock_path, error) from None
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return _holder(descriptor)
        finally:
            os.close(descriptor)
        return None

    def has_passphrase(self, config: NodeConfig) -> bool:
        """Returns whether the keys' passphrase has a source. A file may be on an unmounted
        volume."""
        file = config.keys_passphrase_file or self.keys_path / PASSPHRASE
        return bool(config.keys_passphrase_command) or file.exists()

    def passphrase(self, config: NodeConfig) -> bytes:
        """Returns the passphrase that encrypts the keys. A passphrase command runs only once."""
        command = config.keys_passphrase_command
        if not command:
            return find_passphrase(self.keys_path, config.keys_passphrase_file)
        if command not in self._printed:
            self._check_may_run_command()
            self._printed[command] = run_passphrase_command(command)
        return self._printed[command]

    def _check_may_run_command(self) -> None:
        """Keeps the node's user from choosing a command that root runs with `medlock status`."""
        for path in (self.path, self.config_path):
            if path.exists() and (owner := path.stat().st_uid) not in {0, os.geteuid()}:
                raise KeysUnavailable(
                    f"{path} belongs to another user, so keys.passphrase_command was not run",
                    why="that user could make you run any program",
                    fix=f"run the command as that user: sudo -u '#{owner}' medlock ...",
                )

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
            fix=f"run medlock stop --dir {self.path}, or choose another --dir",
        )


def _holder(descriptor: int) -> Running | None:
    """Returns the process that is recorded in the open lock file `descriptor`, or None if the file
    has not been written yet."""
    try:
        held = json.loads(os.pread(descriptor, 4_096, 0))
        return Running(
            int(held["pid"]), str(held["api"]), str(held["fingerprint"]), held.get("pid_namespace")
        )
    except ValueError, KeyError, TypeError:
        return None


def _own_pid_namespace() -> int | None:
    """Returns the inode of this process's PID namespace, or None on a system without /proc."""
    try:
        return Path("/proc/self/ns/pid").stat().st_ino
    except FileNotFoundError:
        return None


def read_genesis(path: Path) -> Genesis:
    """Reads a genesis file. Raises `InvalidGenesis` if it is unreadable or invalid."""
    try:
        genesis = load_genesis(path)
        _ = genesis.validators
    except InvalidMessage as error:
        raise InvalidGenesis(f"{path}: {describe_invalid(error)}", origin=error) from None
    except OSError as error:
        raise InvalidGenesis(f"{path}: {error.strerror}") from None
    return genesis


def read_members(path: Path, genesis: Genesis) -> MemberList:
    """Reads a member list file. Raises `InvalidCheckpoint` if it fails verification."""
    try:
        return load_members(path, genesis)
    except InvalidMessage as error:
        raise InvalidCheckpoint(f"{path}: {describe_invalid(error)}", origin=error) from None


def check_extends(checkpoint: Checkpoint, saved: Checkpoint) -> None:
    """Raises `InvalidCheckpoint` if `checkpoint` is older than the `saved` one or contradicts it.
    An older one would let the validators that were replaced in between mislead the node again."""
    if checkpoint.header.height < saved.header.height:
        raise InvalidCheckpoint(
            f"the node already has a later checkpoint, at height {saved.header.height}",
            why="a checkpoint can only be replaced by one that extends it",
            fix="restart the node with the checkpoint that it has, or get a more recent one",
        )
    try:
        saved.check_history(checkpoint.header, checkpoint.lineage)
    except InvalidMessage as error:
        raise InvalidCheckpoint(
            f"the new checkpoint's {error.cause}",
            why="the two checkpoints belong to different histories",
            fix="compare both with other members; only if DIR/members.json is wrong, move it away",
        ) from None


def read_card(path: Path) -> Card:
    """Reads and validates a member card. Raises `InvalidMemberCard`."""
    try:
        card = load_card(path)
        check_card(card, "card")
    except InvalidMessage as error:
        raise InvalidMemberCard(f"{path}: {describe_invalid(error)}", origin=error) from None
    except OSError as error:
        raise InvalidMemberCard(f"{path}: {error.strerror}") from None
    return card


def file_error(path: Path, error: OSError) -> OperatorError:
    """Converts an operating system error on `path` to an `OperatorError`."""
    return FileUnusable(f"{path}: {error.strerror or type(error).__name__}")


def describe_invalid(error: InvalidMessage) -> str:
    """Formats an error's code, field and cause as one line."""
    where = f" at {error.field}" if error.field else ""
    return f"{error.code}{where}" + (f" ({error.cause})" if error.cause else "")
